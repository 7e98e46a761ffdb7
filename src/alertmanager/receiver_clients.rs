//! Sends the HTTP requests of receivers. Receivers with the same `http_config` share a client, with its connections and its token.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use alerting::manager::receivers::exchange::{self, HttpResponse, IDEMPOTENCY_HEADER, ReceiverResponse};
use alerting::manager::receivers::secrets::{SEARCHED_BYTES, Secrets};
use futures::FutureExt;
use hyper::Method;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, USER_AGENT};
use percent_encoding::percent_decode_str;
use scraping::prometheus_config::HttpConfig;

use super::secret_files::SecretFiles;
use crate::fairness::OutgoingQuota;
use crate::system::mutex::Mutex;
use crate::web_client::answer::{self, Response, is_redirected, read_beginning};
use crate::web_client::destinations::Destinations;
use crate::web_client::request::{Request, header_map};
use crate::web_client::{Limits, WebClient};

/// How much of a response is read. Receivers respond with a short message or an id.
const ANSWER_BYTES_MAX: usize = 1 << 20;
const CLIENTS_MAX: usize = 256;
/// The TCP-level timeout: a receiver may respond slowly, but its host must acknowledge data within this time.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);

/// A cache of recently used clients.
pub struct ReceiverClients {
    limits: Limits,
    /// For URLs from templates: an alert's labels may choose their hosts.
    templated: Arc<OutgoingQuota>,
    /// The most recently used one is last.
    clients: Mutex<Vec<(HttpConfig, Arc<WebClient>)>>,
}

impl ReceiverClients {
    pub fn new(destinations: Destinations) -> ReceiverClients {
        let limits = Limits { destinations, connect_timeout: TCP_TIMEOUT, silence_timeout: TCP_TIMEOUT, ..Limits::default() };
        ReceiverClients { limits, templated: Arc::default(), clients: Mutex::default() }
    }

    /// Sends one request. Errors do not contain its URL. `may_send` is checked after fetching a token; if it is false, the result is
    /// `None`.
    pub async fn send(
        &self,
        http: &HttpConfig,
        files: &SecretFiles,
        request: &exchange::Request,
        timeout: Duration,
        may_send: impl Fn() -> bool,
    ) -> Option<ReceiverResponse> {
        let exchange = async {
            let client = self.client(files.http_config(http)?);
            client.credentials().await?;
            let mut outgoing = for_client(request)?;
            outgoing.quota = request.is_url_templated.then(|| Arc::clone(&self.templated));
            if !may_send() {
                return Ok(None);
            }
            read(client.send(outgoing).await?, request).await.map(Some)
        };
        let exchange = pin!(exchange);
        let exchange = if request.is_url_templated { self.templated.run(exchange).left_future() } else { exchange.right_future() };
        match tokio::time::timeout(timeout, exchange).await {
            Ok(Ok(answer)) => answer.map(ReceiverResponse::Http),
            Ok(Err(cause)) => Some(ReceiverResponse::NoAnswer(cause)),
            Err(_) => Some(ReceiverResponse::NoAnswer(format!("no answer within {timeout:?}"))),
        }
    }

    fn client(&self, config: HttpConfig) -> Arc<WebClient> {
        let mut clients = self.clients.lock();
        let client = match clients.iter().rposition(|(known, _)| *known == config) {
            Some(place) => clients.remove(place).1,
            None => Arc::new(WebClient::with_limits(&config, self.limits)),
        };
        if clients.len() >= CLIENTS_MAX {
            clients.remove(0);
        }
        clients.push((config, Arc::clone(&client)));
        client
    }
}

/// Services use custom headers for keys, so all headers are treated as secrets except for known harmless ones.
fn for_client(request: &exchange::Request) -> Result<Request, String> {
    let method = Method::from_bytes(request.method.as_bytes()).map_err(|error| error.to_string())?;
    let mut headers = header_map(request.headers.iter().map(|(name, value)| (name, value)))?;
    for name in [CONTENT_TYPE.as_str(), USER_AGENT.as_str(), IDEMPOTENCY_HEADER] {
        if let Some(value) = headers.get_mut(name) {
            value.set_sensitive(false);
        }
    }
    Ok(Request::new(method, &request.url)?.with_headers(headers).with_body(request.body.clone()))
}

/// What an error must not quote of the `response` to this request.
fn secrets(request: &exchange::Request, response: &Response) -> Secrets {
    // After a redirect it may be a page that only this node can reach.
    if request.is_url_templated || is_redirected(response) {
        return Secrets::UNKNOWN;
    }
    let Ok(sent) = Request::new(Method::GET, &request.url) else { return Secrets::UNKNOWN };
    // A server may repeat the target as it was sent, or decoded.
    let sent = &sent.target()[1..];
    let (decoded, headers) = (percent_decode_str(sent).decode_utf8_lossy(), answer::secrets(response));
    let in_target = [sent].into_iter().chain((decoded != sent).then_some(&*decoded)).flat_map(|target| {
        target.split('?').chain(target.split(['?', '&']).skip(1).filter_map(|parameter| Some(parameter.split_once('=')?.1)))
    });
    Secrets::new(in_target.chain(request.secrets.iter().chain(&headers).map(String::as_str)))
}

async fn read(mut response: Response, request: &exchange::Request) -> Result<HttpResponse, String> {
    let text = |(name, value): (&HeaderName, &HeaderValue)| Some((name.as_str().to_string(), value.to_str().ok()?.to_string()));
    let (status, headers) = (response.status(), response.headers().iter().filter_map(text).collect());
    let secrets = secrets(request, &response);
    // The body of a failure is only needed for its error.
    let bytes_max = match status.is_success() {
        true => ANSWER_BYTES_MAX,
        false if secrets == Secrets::UNKNOWN => 0,
        false => SEARCHED_BYTES,
    };
    Ok(HttpResponse { status: status.as_u16(), headers, body: read_beginning(&mut response, bytes_max).await?, secrets })
}

#[cfg(test)]
mod tests {
    use scraping::prometheus_config::http_config::{OAuth2, ProxyConfig, TlsConfig};
    use scraping::prometheus_config::{FilePath, WebUrl};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::exchange::Request;
    use super::*;

    /// Responds to one request with this text, and returns the request.
    async fn serve_once(answer: &'static str) -> (String, tokio::task::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let served = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut asked = vec![0; 4096];
            let length = stream.read(&mut asked).await.expect("a request");
            stream.write_all(answer.as_bytes()).await.expect("written");
            String::from_utf8_lossy(&asked[..length]).into_owned()
        });
        (address, served)
    }

    async fn send(http: &HttpConfig, request: &Request) -> ReceiverResponse {
        let clients = ReceiverClients::new(Destinations::Notifications { allow_link_local: false });
        clients.send(http, &SecretFiles::Refused, request, Duration::from_secs(60), || true).await.expect("allowed")
    }

    #[tokio::test]
    async fn a_request_arrives_and_its_answer_comes_back() {
        let (address, served) = serve_once("HTTP/1.1 429 Slow Down\r\nRetry-After: 7\r\nContent-Length: 2\r\n\r\nno").await;
        let request = Request::json("POST", format!("http://{address}/secret"), &serde_json::json!({})).with_header("X-A", "b");
        let ReceiverResponse::Http(answer) = send(&HttpConfig::default(), &request).await else { panic!("an answer") };
        assert_eq!((answer.status, answer.headers["retry-after"].as_str(), &answer.body[..]), (429, "7", &b"no"[..]));
        let asked = served.await.expect("served");
        assert!(asked.starts_with("POST /secret HTTP/1.1\r\n") && asked.contains("X-A: b\r\n"), "{asked}");
    }

    #[tokio::test]
    async fn no_way_leads_to_guarded_addresses() {
        let (address, _served) =
            serve_once("HTTP/1.1 307 There\r\nLocation: http://169.254.169.254/secret\r\nContent-Length: 0\r\n\r\n").await;
        for url in ["http://169.254.169.254/".to_string(), "http://2852039166/".to_string(), format!("http://{address}/")] {
            let ReceiverResponse::NoAnswer(cause) = send(&HttpConfig::default(), &Request::new("GET", url.clone())).await else {
                panic!("{url}")
            };
            assert!(cause.contains("alertmanager.allow_link_local") && !cause.contains("secret"), "{url}: {cause}");
        }
    }

    #[tokio::test]
    async fn proxies_and_servers_of_tokens_are_guarded_too() {
        let oauth2 = OAuth2 { token_url: WebUrl("http://169.254.169.254/".to_owned()), ..OAuth2::default() };
        let proxy = ProxyConfig { proxy_url: WebUrl("http://169.254.169.254".to_owned()), ..ProxyConfig::default() };
        for http in [HttpConfig { oauth2: Some(oauth2), ..HttpConfig::default() }, HttpConfig { proxy, ..HttpConfig::default() }] {
            let ReceiverResponse::NoAnswer(cause) = send(&http, &Request::new("GET", "http://127.0.0.1:1/")).await else {
                panic!("no answer")
            };
            assert!(cause.contains("alertmanager.allow_link_local"), "{cause}");
        }
    }

    #[tokio::test]
    async fn a_configuration_that_came_over_http_names_no_files() {
        let oauth2 = OAuth2 { client_secret_file: FilePath("/etc/passwd".into()), ..OAuth2::default() };
        let tls = TlsConfig { key_file: FilePath("/etc/passwd".into()), ..TlsConfig::default() };
        for http in [HttpConfig { oauth2: Some(oauth2), ..HttpConfig::default() }, HttpConfig { tls_config: tls, ..HttpConfig::default() }]
        {
            let ReceiverResponse::NoAnswer(cause) = send(&http, &Request::new("GET", "https://127.0.0.1:1/")).await else {
                panic!("no answer")
            };
            assert!(cause.contains("cannot name files"), "{cause}");
        }
    }

    #[tokio::test]
    async fn errors_do_not_show_the_address() {
        let ReceiverResponse::NoAnswer(cause) = send(&HttpConfig::default(), &Request::new("GET", "http://127.0.0.1:1/secret")).await
        else {
            panic!("nobody listens there")
        };
        assert!(cause.contains("refused") && !cause.contains("secret"), "{cause}");
    }

    #[tokio::test]
    async fn an_error_page_does_not_repeat_the_secrets_of_its_request() {
        let (address, _served) =
            serve_once("HTTP/1.1 404 No\r\nContent-Length: 42\r\n\r\nCannot POST /hook/abc with hunter2 hunter3").await;
        let request =
            Request::new("POST", format!("http://{address}/hook/abc?key=hunter3&a=b")).with_header("Authorization", "Bearer hunter2");
        let ReceiverResponse::Http(answer) = send(&HttpConfig::default(), &request).await else { panic!("an answer") };
        assert_eq!(answer.shown(), "Cannot POST /xxxxx with xxxxx xxxxx");
    }

    #[tokio::test]
    async fn neither_a_success_nor_an_answer_that_is_not_http_repeats_the_secrets_of_its_request() {
        for text in ["HTTP/1.1 200 OK\r\nContent-Length: 19\r\n\r\nlog in to /hook/abc", "unknown command: POST /hook/abc"] {
            let (address, _served) = serve_once(text).await;
            let shown = match send(&HttpConfig::default(), &Request::new("POST", format!("http://{address}/hook/abc"))).await {
                ReceiverResponse::Http(answer) => answer.shown(),
                other => format!("{other:?}"),
            };
            assert!((shown == "log in to /xxxxx" || shown.contains("not valid HTTP")) && !shown.contains("hook"), "{shown}");
        }
    }

    #[tokio::test]
    async fn the_secrets_of_a_url_are_found_however_it_is_written() {
        for target in ["?key=hünter3", "/?key=h%C3%BCnter3"] {
            let (address, _served) = serve_once("HTTP/1.1 404 No\r\nContent-Length: 24\r\n\r\nh%C3%BCnter3 or hünter3").await;
            let request = Request::new("POST", format!("http://{address}{target}"));
            let ReceiverResponse::Http(answer) = send(&HttpConfig::default(), &request).await else { panic!("an answer") };
            assert_eq!(answer.shown(), "xxxxx or xxxxx", "{target}");
        }
    }

    /// A label in the template of a rule's `__notify__` can add one.
    #[tokio::test]
    async fn a_fragment_is_not_sent_and_so_no_part_of_the_secret() {
        let (address, _served) = serve_once("HTTP/1.1 404 No\r\nContent-Length: 13\r\n\r\nno /hook/abc/").await;
        let request = Request::new("POST", format!("http://{address}/hook/abc/#"));
        let ReceiverResponse::Http(answer) = send(&HttpConfig::default(), &request).await else { panic!("an answer") };
        assert_eq!(answer.shown(), "no /xxxxx");
    }

    #[tokio::test]
    async fn only_the_beginning_of_an_error_page_is_kept() {
        let page = format!("HTTP/1.1 500 No\r\nContent-Length: 50000\r\n\r\n{}", "x".repeat(50_000));
        let (address, _served) = serve_once(page.leak()).await;
        let request = Request::new("POST", format!("http://{address}/"));
        let ReceiverResponse::Http(answer) = send(&HttpConfig::default(), &request).await else { panic!("an answer") };
        assert_eq!(answer.body.len(), SEARCHED_BYTES);
    }

    /// Labels can choose a key, and so one that overlaps another secret.
    #[tokio::test]
    async fn an_error_page_does_not_repeat_the_secrets_of_the_body() {
        let (address, _served) = serve_once("HTTP/1.1 400 No\r\nContent-Length: 33\r\n\r\nno such key: s3cret-1 or s3cret-2").await;
        let secrets = ["no such key: s", "s3cret-1", "s3cret-2", "or"].map(String::from).to_vec();
        let request = Request { secrets, ..Request::new("POST", format!("http://{address}/")) };
        let ReceiverResponse::Http(answer) = send(&HttpConfig::default(), &request).await else { panic!("an answer") };
        assert_eq!(answer.shown(), "xxxxx or xxxxx");
    }

    #[tokio::test]
    async fn an_error_page_does_not_repeat_the_password_of_its_url() {
        let (address, _served) = serve_once("HTTP/1.1 400 No\r\nContent-Length: 25\r\n\r\ndTpodW50ZXIy is u:hunter2").await;
        let request = Request::new("POST", format!("http://u:hunter2@{address}/"));
        let ReceiverResponse::Http(answer) = send(&HttpConfig::default(), &request).await else { panic!("an answer") };
        assert_eq!(answer.shown(), "xxxxx is u:xxxxx");
    }

    #[tokio::test]
    async fn an_error_page_is_not_shown_if_alerts_could_keep_its_secrets_from_being_found() {
        for (path, is_url_templated) in [("label".to_owned(), true), ("a-segment-that-is-long/".repeat(64), false)] {
            let (address, _served) = serve_once("HTTP/1.1 404 No\r\nContent-Length: 19\r\n\r\nCannot POST /secret").await;
            let request = Request { is_url_templated, ..Request::new("POST", format!("http://{address}/secret/{path}")) };
            let ReceiverResponse::Http(answer) = send(&HttpConfig::default(), &request).await else { panic!("an answer") };
            assert_eq!((answer.status, answer.shown()), (404, String::new()));
        }
    }
}
