//! The client against servers that send exactly the given bytes. Prometheus 3.5 takes and refuses the same.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use hyper::header::HeaderMap;
use scraping::prometheus_config::setting::Context;
use scraping::prometheus_config::{HttpConfig, Setting};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::WebClient;
use super::answer::{read_beginning, read_whole};
use super::connection::Limits;
use super::request::Request;
use super::tunnel::Stream;
use crate::system::mutex::Mutex;

const PAGE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\npage";

fn client(config: &str) -> WebClient {
    WebClient::new(&HttpConfig::read(&yaml::parse(config).expect("YAML"), &Context::default()).expect("an http_config"))
}

async fn get(client: &WebClient, url: &str) -> Result<String, String> {
    let body = read_whole(client.get(url, None, HeaderMap::new()).await?, 1000).await?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// Gives every connection to `handle`; answers with the address.
async fn serve<F: Future<Output = Option<()>> + Send + 'static>(handle: impl Fn(TcpStream) -> F + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(handle(stream));
        }
    });
    address
}

/// Head and body of the next request.
async fn request(stream: &mut impl Stream) -> Option<String> {
    let (mut stream, mut text) = (BufReader::new(stream), String::new());
    while !text.ends_with("\r\n\r\n") {
        stream.read_line(&mut text).await.ok().filter(|length| *length > 0)?;
    }
    let length = text.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok()).unwrap_or(0);
    stream.take(length).read_to_string(&mut text).await.ok()?;
    Some(text)
}

/// Reads a request, and answers it.
async fn answer(stream: &mut impl Stream, text: &str) -> Option<()> {
    request(stream).await?;
    stream.write_all(text.as_bytes()).await.ok()?;
    stream.flush().await.ok()
}

/// Answers a request with itself.
async fn echo(stream: &mut impl Stream) -> Option<()> {
    let asked = request(stream).await?;
    stream.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{asked}").as_bytes()).await.ok()
}

async fn answered_with(text: &str) -> Result<String, String> {
    let text: Arc<str> = text.into();
    let address = serve(move |mut stream| {
        let text = Arc::clone(&text);
        async move { answer(&mut stream, &text).await }
    });
    get(&client("{}"), &format!("http://{}/", address.await)).await
}

#[tokio::test]
async fn a_zone_is_ignored_unless_the_address_is_link_local() {
    // Nothing listens there, and the machine may have no IPv6: it is enough that a connection is tried.
    let error = get(&client("{}"), "http://[::1%25lo]:1/").await.expect_err("no server");
    assert!(error.contains("connect: "), "{error}");
}

#[tokio::test]
async fn heads_are_read_as_devices_write_them() {
    let many = format!("HTTP/1.1 200 OK\r\n{}\r\n", "A: b\r\n".repeat(300));
    for head in [
        "HTTP/1.0 200 OK\n\n",
        "HTTP/2.0 200 OK\r\n\r\n",
        "HTTP/1.1 200\r\n\r\n",
        "HTTP/1.1   200 OK\r\n\r\n",
        "HTTP/1.1 200 OK\r\nA: b,\r\n c\r\n\r\n",
        "HTTP/1.1 200 OK\r\nServer : x\r\nMy Header: y\r\n\r\n",
        &many,
    ] {
        assert_eq!(answered_with(&format!("{head}page")).await.as_deref(), Ok("page"), "{head}");
    }
}

#[tokio::test]
async fn the_read_buffer_bounds_the_head() {
    for (bytes, fits) in [(30_000, true), (100_000, false)] {
        let text = format!("HTTP/1.0 200 OK\r\nA: {0}\r\nB: {0}\r\n\r\npage", "a".repeat(bytes / 2));
        assert_eq!(answered_with(&text).await.is_ok(), fits, "{bytes}");
    }
}

#[tokio::test]
async fn headers_are_not_kept_while_the_body_is_read() {
    let address = serve(|mut stream| async move { answer(&mut stream, PAGE).await }).await;
    let mut response = client("{}").get(&format!("http://{address}/"), None, HeaderMap::new()).await.expect("a response");
    assert_eq!(response.headers().len(), 1);
    assert_eq!(read_beginning(&mut response, 2).await.expect("its body"), b"pa");
    assert_eq!(response.headers().capacity(), 0);
}

#[tokio::test]
async fn what_is_no_whole_answer_fails_and_is_quoted() {
    for (text, words) in [
        ("a_metric 1\n", "it begins with \"a_metric 1\\n\""),
        ("\x15\x03\x01\x00\x02\x02", "speaks TLS"),
        ("", "without an answer"),
        ("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\npage", "end of file"),
    ] {
        let error = answered_with(text).await.expect_err(text);
        assert!(error.contains(words), "{error}");
    }
}

#[tokio::test]
async fn a_server_may_answer_before_it_is_asked() {
    let (ours, mut theirs) = tokio::io::duplex(1000);
    theirs.write_all(PAGE.as_bytes()).await.expect("written");
    let stream = hyper_util::rt::TokioIo::new(super::first_bytes::FirstBytes::default().watch(ours));
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.expect("a connection");
    tokio::spawn(connection);
    tokio::task::yield_now().await;
    assert!(sender.send_request(hyper::Request::new(String::new())).await.is_ok());
}

#[tokio::test]
async fn only_a_get_is_repeated_when_its_kept_connection_ends_without_an_answer() {
    for (farewell, is_repeated) in [("", true), ("HTTP/1.1 408 Timeout\r\n\r\n", true), ("HTTP/1.1 2", false)] {
        let address = serve(move |mut stream| async move {
            answer(&mut stream, PAGE).await?;
            answer(&mut stream, farewell).await
        });
        let (client, url) = (client("{}"), format!("http://{}/", address.await));
        assert!(get(&client, &url).await.is_ok());
        assert_eq!(get(&client, &url).await.is_ok(), is_repeated, "{farewell}");
        let posted = client.post(&url, HeaderMap::new(), b"once".to_vec()).await;
        assert_eq!(posted.is_ok_and(|response| response.status() == 200), !is_repeated, "only a new connection is answered");
    }
}

#[tokio::test]
async fn an_error_does_not_quote_credentials() {
    let address = serve(|mut stream| async move { answer(&mut stream, "HTTP/1.0 401 No\r\n\r\nthe token\n hunter2 is unknown").await });
    let url = format!("http://{}/", address.await);
    let error = client("bearer_token: hunter2").get_list(&url, None, HeaderMap::new(), 10).await.expect_err("refused");
    assert_eq!(error, "the server answered with status 401: the token xxxxx is unknown");
}

#[tokio::test]
async fn an_error_does_not_quote_the_beginning_of_a_token_that_is_longer_than_what_is_read() {
    let token = || "k".repeat(20_000);
    let address = serve(move |mut stream| async move { answer(&mut stream, &format!("HTTP/1.0 401 No\r\n\r\n{}", token())).await });
    let url = format!("http://{}/", address.await);
    let error = client(&format!("bearer_token: {}", token())).get_list(&url, None, HeaderMap::new(), 10).await.expect_err("refused");
    assert_eq!(error, "the server answered with status 401");
}

#[tokio::test]
async fn a_socks_proxy_is_given_password_and_name() {
    let proxy = serve(|mut stream| async move {
        let conversation: [(&[u8], &[u8]); 3] = [
            (b"\x05\x02\0\x02", b"\x05\x02"),
            (b"\x01\x01u\x02p@", b"\x01\0"),
            (b"\x05\x01\0\x03\x05web.1\0\x50", b"\x05\0\0\x03\x01x\0\0"),
        ];
        for (expected, reply) in conversation {
            let mut found = vec![0; expected.len()];
            stream.read_exact(&mut found).await.ok().filter(|_| found == expected)?;
            stream.write_all(reply).await.ok()?;
        }
        echo(&mut stream).await
    });
    let asked = get(&client(&format!("proxy_url: socks5://u:p%40@{}", proxy.await)), "http://web.1/a").await.expect("an answer");
    assert!(asked.starts_with("GET /a HTTP/1.1\r\nHost: web.1\r\n") && !asked.contains("Authorization"), "{asked}");
}

#[tokio::test]
async fn an_http_proxy_is_given_the_whole_address() {
    let proxy = serve(|mut stream| async move { echo(&mut stream).await }).await;
    let asked = get(&client(&format!("proxy_url: http://u:p@{proxy}")), "http://a:b@web:1/a").await.expect("an answer");
    for line in ["GET http://web:1/a HTTP/1.1", "Proxy-Authorization: Basic dTpw", "Authorization: Basic YTpi"] {
        assert!(asked.lines().any(|found| found == line), "{asked}");
    }
}

/// For the name `web`, and the path of its certificate.
fn tls_server(folder: &Path) -> (Arc<tls::WebTls>, PathBuf) {
    let now = Duration::from_millis(crate::clock::now_ms().unsigned_abs());
    let issued = tls::Authority::create("test", now).and_then(|(authority, _)| authority.issue("web", vec!["web".to_owned()]));
    let (issued, certificate, key) = (issued.expect("issued"), folder.join("certificate"), folder.join("key"));
    std::fs::write(&certificate, issued.certificate).and(std::fs::write(&key, issued.key)).expect("written");
    (Arc::new(tls::WebTls::open(certificate.clone(), key, None).expect("usable")), certificate)
}

#[tokio::test]
async fn tls_goes_through_a_tunnel_and_may_end_without_close_notify() {
    let folder = tempfile::tempdir().expect("a folder");
    let (server, certificate) = tls_server(folder.path());
    let proxy = serve(move |mut stream| {
        let server = Arc::clone(&server);
        async move {
            request(&mut stream).await.filter(|asked| asked.starts_with("CONNECT ") && asked.contains("x-key: k\r\n"))?;
            stream.write_all(b"HTTP/1.0 200 Connection established\r\n\r\n").await.ok()?;
            answer(&mut server.accept(stream).await.ok()?, "HTTP/1.0 200 OK\r\n\r\npage").await
        }
    });
    let config = format!("proxy_url: http://{}\nproxy_connect_header: {{X-Key: [k]}}\nenable_http2: false\n", proxy.await);
    let with = |tls: &str| client(&format!("{config}tls_config: {{ca_file: {}, {tls}}}", certificate.display()));
    assert_eq!(get(&with(""), "https://web/").await.as_deref(), Ok("page"));
    assert_eq!(get(&with("server_name: web"), "https://10.0.0.1/").await.as_deref(), Ok("page"));
    assert!(get(&with(""), "https://other/").await.expect_err("another name").contains("not valid for other"));
}

/// A client whose server of tokens wants the secret in the form, and the requests that this server gets. `/` echoes, `/no` refuses.
async fn with_tokens(expires_in: &'static str) -> (WebClient, String, Arc<Mutex<Vec<String>>>) {
    let all = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&all);
    let address = serve(move |mut stream| {
        let noted = Arc::clone(&noted);
        async move {
            let asked = request(&mut stream).await?;
            let (status, body) = if asked.starts_with("GET / ") {
                (200, asked.lines().find_map(|line| line.strip_prefix("Authorization: "))?.to_owned())
            } else if asked.ends_with("client_id=c&client_secret=s%26&grant_type=client_credentials") {
                (200, format!(r#"{{"access_token": "t{}", "token_type": "bearer", "expires_in": {expires_in}}}"#, noted.lock().len()))
            } else {
                (401, String::new())
            };
            noted.lock().extend(asked.starts_with("POST").then_some(asked));
            stream.write_all(format!("HTTP/1.0 {status} x\r\n\r\n{body}").as_bytes()).await.ok()
        }
    });
    let url = format!("http://{}/", address.await);
    (client(&format!("oauth2: {{client_id: c, client_secret: 's&', token_url: '{url}token'}}")), url, all)
}

async fn let_pass(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn one_token_serves_until_shortly_before_its_end() {
    for expires_in in ["3600", "\"3600\""] {
        let (client, url, asked) = with_tokens(expires_in).await;
        let answers = futures::future::join_all((0..5).map(|_| get(&client, &url))).await;
        assert!(answers.iter().all(|answer| answer.as_deref() == Ok("Bearer t1")), "{answers:?}");
        let_pass(3000).await;
        assert_eq!(get(&client, &url).await.as_deref(), Ok("Bearer t1"));
        let_pass(595).await;
        assert_eq!(get(&client, &url).await.as_deref(), Ok("Bearer t2"));
        assert_eq!(asked.lock().len(), 3, "the header is tried once");
    }
}

#[tokio::test]
async fn an_error_of_the_token_server_is_shown_without_the_client_secret() {
    let address = serve(|mut stream| async move {
        request(&mut stream).await?;
        stream.write_all(b"HTTP/1.0 401 x\r\n\r\n{\"error\": \"unknown s3c&ret or s3c%26ret\"}").await.ok()
    });
    let url = format!("http://{}/", address.await);
    let client = client(&format!("oauth2: {{client_id: c, client_secret: 's3c&ret', token_url: '{url}'}}"));
    let error = get(&client, &url).await.expect_err("no token");
    assert!(error.contains("unknown") && !error.contains("s3c"), "{error}");
}

#[tokio::test]
async fn a_refused_token_is_replaced_unless_it_is_new() {
    let (client, url, _) = with_tokens("1e30").await;
    for (seconds, expected) in [(0, "Bearer t1"), (60, "Bearer t2")] {
        let_pass(seconds).await;
        assert!(get(&client, &format!("{url}no")).await.is_ok());
        assert_eq!(get(&client, &url).await.as_deref(), Ok(expected));
    }
}

#[tokio::test]
async fn connections_are_kept_to_a_limited_number_of_servers() {
    let (client, (closed, mut was_closed)) = (client("{}"), tokio::sync::mpsc::unbounded_channel());
    for number in 0..65 {
        let closed = closed.clone();
        let address = serve(move |mut stream| {
            let closed = closed.clone();
            async move {
                while answer(&mut stream, PAGE).await.is_some() {}
                closed.send(number).ok()
            }
        });
        assert_eq!(get(&client, &format!("http://{}/", address.await)).await.as_deref(), Ok("page"));
    }
    assert_eq!(tokio::time::timeout(Duration::from_secs(60), was_closed.recv()).await, Ok(Some(0)));
}

#[tokio::test]
async fn a_body_that_the_server_never_reads_is_freed_with_the_answer() {
    struct Body(Vec<u8>, #[expect(dead_code)] oneshot::Sender<()>);
    impl AsRef<[u8]> for Body {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    let address = serve(|mut stream| async move {
        stream.read_u8().await.ok()?;
        stream.write_all(PAGE.replace("200 OK", "503 Busy").as_bytes()).await.ok()?;
        std::future::pending().await
    });
    let client = WebClient::with_limits(&HttpConfig::default(), Limits { silence_timeout: Duration::from_secs(3600), ..Limits::default() });
    let (held, mut freed) = oneshot::channel();
    let request = Request::new(Method::POST, &format!("http://{}/", address.await)).expect("an address");
    let response = client.send(request.with_body(Bytes::from_owner(Body(vec![0; 64 << 20], held)))).await.expect("an answer");
    assert_eq!(freed.try_recv(), Err(oneshot::error::TryRecvError::Empty), "the body was copied or sent: this tests nothing");
    assert_eq!(read_whole(response, 10).await.expect("its body"), b"page");
    assert!(tokio::time::timeout(Duration::from_secs(60), freed).await.is_ok(), "the body is still in memory");
}

#[tokio::test]
async fn a_server_that_accepts_before_it_reads_gets_the_whole_body() {
    let (lengths, mut read) = tokio::sync::mpsc::unbounded_channel();
    let address = serve(move |mut stream| {
        let lengths = lengths.clone();
        async move {
            stream.read_u8().await.ok()?;
            stream.write_all(PAGE.as_bytes()).await.ok()?;
            lengths.send(request(&mut stream).await.map(|text| text.matches('#').count())).ok()
        }
    });
    let url = format!("http://{}/", address.await);
    assert_eq!(client("{}").post(&url, HeaderMap::new(), vec![b'#'; 32 << 20]).await.expect("an answer").status(), 200);
    assert_eq!(read.recv().await, Some(Some(32 << 20)));
}

#[tokio::test]
async fn a_redirect_to_a_very_long_address_is_not_followed() {
    let answer = format!("HTTP/1.1 302 Found\r\nLocation: /{}\r\nContent-Length: 0\r\n\r\n", "ä".repeat(2000));
    assert_eq!(answered_with(&answer).await.unwrap_err(), "the address of a redirect has more than 8192 bytes");
}

/// Answers every request over HTTP/2 with `count` frames of a `kind` and `size` bytes, in one write. Returns when the client closes the
/// connection.
async fn answer_in_frames(stream: &mut impl Stream, kind: u8, count: usize, size: u16) -> Option<()> {
    stream.read_exact(&mut [0; 24]).await.ok()?;
    // SETTINGS, and the acknowledgement of the client's, which opens its windows.
    stream.write_all(&[[0, 0, 0, 4, 0, 0, 0, 0, 0], [0, 0, 0, 4, 1, 0, 0, 0, 0]].concat()).await.ok()?;
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.ok()?;
        stream.read_exact(&mut vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize]).await.ok()?;
        let frame = |length: u16, kind: u8, flags: u8, fill: u8| {
            [&[0][..], &length.to_be_bytes(), &[kind, flags], &head[5..], &vec![fill; length.into()]].concat()
        };
        if head[3] == 1 {
            // HEADERS with status 200, the frames, and DATA that ends the stream.
            let frames = [frame(1, 1, 4, 0x88), frame(size, kind, 0, b'x').repeat(count), frame(0, 0, 1, 0)].concat();
            stream.write_all(&frames).await.and(stream.flush().await).ok()?;
        }
    }
}

#[tokio::test]
async fn an_http2_connection_is_kept_unless_its_frames_were_very_many() {
    let folder = tempfile::tempdir().expect("a folder");
    let (server, certificate) = tls_server(folder.path());
    for (count, size, connections) in [(100, 4000, 1), (5000, 1, 6)] {
        let (server, opened, (closed, mut was_closed)) =
            (Arc::clone(&server), Arc::new(Mutex::new(0)), tokio::sync::mpsc::unbounded_channel());
        let counted = Arc::clone(&opened);
        let address = serve(move |stream| {
            let (server, closed) = (Arc::clone(&server), closed.clone());
            *counted.lock() += 1;
            async move { closed.send(answer_in_frames(&mut server.accept(stream).await.ok()?, 0, count, size).await).ok() }
        });
        let (client, url) = (
            client(&format!("tls_config: {{ca_file: {}, server_name: web}}", certificate.display())),
            format!("https://{}/", address.await),
        );
        for _ in 0..6 {
            let response = client.get(&url, None, HeaderMap::new()).await.expect("an answer");
            assert_eq!(read_whole(response, 2 << 20).await.expect("its body").len(), count * usize::from(size));
            if connections > 1 {
                assert!(tokio::time::timeout(Duration::from_secs(20), was_closed.recv()).await.is_ok(), "it is still open");
            }
        }
        assert_eq!(*opened.lock(), connections, "{count} frames of {size} bytes");
    }
}

#[tokio::test]
async fn a_little_overhead_is_accepted_and_much_ends_the_request() {
    const CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    let answers: [fn(usize) -> String; 3] = [
        |count| "HTTP/1.1 102 Processing\r\n\r\n".repeat(count) + PAGE,
        |count| format!("HTTP/1.0 {}200 OK\r\n\r\npage", " ".repeat(100 * count)),
        |count| format!("{CHUNKED}4{}\r\npage\r\n0\r\n\r\n", " ".repeat(100 * count)),
    ];
    for answer in answers {
        assert_eq!(answered_with(&answer(30)).await.as_deref(), Ok("page"), "{}", answer(1));
        let error = answered_with(&answer(4000)).await.expect_err(&answer(1));
        assert!(error.contains("too much that is not a body"), "{error}");
    }
    let bytewise =
        serve(|mut stream| async move { answer(&mut stream, &format!("{CHUNKED}{}0\r\n\r\n", "1\r\nx\r\n".repeat(100_000))).await });
    let response = client("{}").get(&format!("http://{}/", bytewise.await), None, HeaderMap::new()).await.expect("an answer");
    assert_eq!(read_whole(response, 1 << 20).await.map(|body| body.len()), Ok(100_000));
}

#[tokio::test]
async fn frames_of_an_http2_extension_are_overhead() {
    let folder = tempfile::tempdir().expect("a folder");
    let (server, certificate) = tls_server(folder.path());
    let client = client(&format!("tls_config: {{ca_file: {}, server_name: web}}", certificate.display()));
    for (count, fits) in [(10, true), (500, false)] {
        let server = Arc::clone(&server);
        let address = serve(move |stream| {
            let server = Arc::clone(&server);
            async move { answer_in_frames(&mut server.accept(stream).await.ok()?, 0xf0, count, 10_000).await }
        });
        let answer = get(&client, &format!("https://{}/", address.await)).await;
        assert!(answer.as_ref().map_or_else(|error| !fits && error.contains("not a body"), |_| fits), "{count}: {answer:?}");
    }
}

#[tokio::test]
async fn a_kept_connection_serves_only_the_quota_that_has_opened_it() {
    let connections = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&connections);
    let address = serve(move |mut stream| {
        *counted.lock() += 1;
        async move {
            loop {
                answer(&mut stream, PAGE).await?;
            }
        }
    });
    let (client, url, quotas) = (client("{}"), format!("http://{}/", address.await), [Arc::default(), Arc::default()]);
    for quota in quotas.iter().cycle().take(6) {
        let request = Request { quota: Some(Arc::clone(quota)), ..Request::new(Method::GET, &url).expect("a URL") };
        read_whole(client.send(request).await.expect("a response"), 100).await.expect("a body");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(*connections.lock() >= 2);
}
