//! Makes the requests of receivers as their `http_config` says.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use alerting::manager::config::http::{Http, Tls};
use alerting::manager::receivers::exchange::{Answer, HttpAnswer, Request};
use parking_lot::Mutex;
use reqwest::header::{HeaderName, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::{Client, ClientBuilder, Method, Url};

use super::secret_files::SecretFiles;
use crate::web_client::connections::{GivenProxy, GivenTls, described, header_map};
use crate::web_client::destinations::{Destinations, Resolver};

/// What is read of an answer. Receivers answer with a few words, or an id.
const ANSWER_BYTES_MAX: usize = 1 << 20;
const REDIRECTS_MAX: usize = 5;
/// A client is made anew after this time, so that new certificates are noticed.
const CLIENT_KEPT: Duration = Duration::from_secs(60);
const CLIENTS_MAX: usize = 64;
/// A receiver may take its time to answer, its machine may not: what is sent must be acknowledged within this time.
const MACHINE_TIMEOUT: Duration = Duration::from_secs(10);

/// Clients with their open connections, one for each way to make requests.
pub struct WebClients {
    destinations: Destinations,
    clients: Mutex<Vec<KnownClient>>,
}

struct KnownClient {
    http: Http,
    files: SecretFiles,
    /// The host that is reached under the name of `tls_config.server_name`.
    host: Option<String>,
    client: Client,
    made: Instant,
}

impl WebClients {
    pub fn new(destinations: Destinations) -> WebClients {
        WebClients { destinations, clients: Mutex::default() }
    }

    /// Makes one request. Its address is in no error.
    pub async fn send(&self, http: &Http, files: &SecretFiles, request: &Request, timeout: Duration) -> Answer {
        match tokio::time::timeout(timeout, self.exchange(http, files, request)).await {
            Ok(Ok(answer)) => Answer::Http(answer),
            Ok(Err(cause)) => Answer::NoAnswer(cause),
            Err(_) => Answer::NoAnswer(format!("no answer within {timeout:?}")),
        }
    }

    async fn exchange(&self, http: &Http, files: &SecretFiles, request: &Request) -> Result<HttpAnswer, String> {
        let mut url = Url::parse(&request.url).map_err(|error| format!("the address is not valid: {error}"))?;
        let host = url.host_str().unwrap_or_default().to_string();
        self.destinations.check_host(&host)?;
        let mut headers = header_map(request.headers.iter().map(|(name, value)| (name, value)))?;
        let server_name = http.tls_config.as_ref().map(|tls| tls.server_name.as_str()).filter(|name| !name.is_empty());
        let alias = server_name.filter(|name| url.scheme() == "https" && !name.eq_ignore_ascii_case(&host));
        if let Some(name) = alias {
            // The client checks the certificate against the address, so that gets the name, and the resolver leads it to the host.
            let authority = url.port().map_or(host.clone(), |port| format!("{host}:{port}"));
            headers.insert(reqwest::header::HOST, HeaderValue::from_str(&authority).map_err(|_| "the host fits no header")?);
            url.set_host(Some(name)).map_err(|error| format!("tls_config.server_name: {error}"))?;
        }
        let client = self.client(http, files, alias.map(|_| host)).await?;
        let method = Method::from_bytes(request.method.as_bytes()).map_err(|error| error.to_string())?;
        let sent = client.request(method, url).headers(headers).body(request.body.clone()).send().await;
        read(sent.map_err(described)?).await
    }

    async fn client(&self, http: &Http, files: &SecretFiles, host: Option<String>) -> Result<Client, String> {
        {
            let mut clients = self.clients.lock();
            clients.retain(|known| known.made.elapsed() < CLIENT_KEPT);
            let same = |known: &&KnownClient| known.http == *http && known.host == host && known.files == *files;
            if let Some(known) = clients.iter().find(same) {
                return Ok(known.client.clone());
            }
        }
        let (destinations, http, files) = (self.destinations, http.clone(), files.clone());
        // It reads files with certificates.
        let made = tokio::task::spawn_blocking(move || {
            let client = make(&http, &files, host.clone(), destinations)?;
            Ok::<_, String>(KnownClient { http, files, host, client, made: Instant::now() })
        });
        let made = made.await.map_err(|error| error.to_string())??;
        let client = made.client.clone();
        let mut clients = self.clients.lock();
        if clients.len() >= CLIENTS_MAX {
            clients.remove(0);
        }
        clients.push(made);
        Ok(client)
    }
}

fn make(http: &Http, files: &SecretFiles, host: Option<String>, destinations: Destinations) -> Result<Client, String> {
    let server_name = http.tls_config.as_ref().map(|tls| tls.server_name.clone()).unwrap_or_default();
    let is_renamed = host.is_some();
    let resolver = Resolver { destinations, alias: host.map(|host| (server_name, host)) };
    let mut builder = Client::builder()
        .dns_resolver(Arc::new(resolver))
        .redirect(redirects(http.follow_redirects && !is_renamed, destinations))
        .connect_timeout(MACHINE_TIMEOUT)
        .tcp_user_timeout(MACHINE_TIMEOUT)
        .tcp_keepalive(MACHINE_TIMEOUT / 2);
    if !http.enable_http2 || is_renamed {
        builder = builder.http1_only();
    }
    builder = with_proxy(builder, http)?;
    builder = with_tls(builder, &http.tls_config.clone().unwrap_or_default(), files)?;
    builder.build().map_err(described)
}

/// Addresses are checked again wherever an answer leads.
fn redirects(follow: bool, destinations: Destinations) -> Policy {
    if !follow {
        return Policy::none();
    }
    Policy::custom(move |attempt| {
        let refusal = attempt.url().host_str().and_then(|host| destinations.check_host(host).err());
        match refusal {
            Some(refusal) => attempt.error(refusal),
            None if attempt.previous().len() > REDIRECTS_MAX => attempt.error("too many redirects"),
            None => attempt.follow(),
        }
    })
}

fn with_proxy(builder: ClientBuilder, http: &Http) -> Result<ClientBuilder, String> {
    let pairs = http.proxy_connect_header.iter().flat_map(|(name, values)| values.iter().map(move |value| (name, &value.0)));
    let proxy = GivenProxy { url: &http.proxy_url.0, no_proxy: &http.no_proxy, from_environment: http.proxy_from_environment };
    proxy.add_to(builder, header_map(pairs)?)
}

fn with_tls(builder: ClientBuilder, tls: &Tls, files: &SecretFiles) -> Result<ClientBuilder, String> {
    let given = GivenTls {
        authorities: files.either(&tls.ca, &tls.ca_file)?,
        certificate: files.either(&tls.cert, &tls.cert_file)?,
        key: files.either(&tls.key.0, &tls.key_file)?,
        min_version: &tls.min_version,
        max_version: &tls.max_version,
        trusts_all: tls.insecure_skip_verify,
    };
    given.add_to(builder)
}

async fn read(mut answer: reqwest::Response) -> Result<HttpAnswer, String> {
    let status = answer.status().as_u16();
    let text = |(name, value): (&HeaderName, &HeaderValue)| Some((name.as_str().to_string(), value.to_str().ok()?.to_string()));
    let headers: BTreeMap<String, String> = answer.headers().iter().filter_map(text).collect();
    let mut body = Vec::new();
    while body.len() < ANSWER_BYTES_MAX {
        let Some(piece) = answer.chunk().await.map_err(described)? else { break };
        body.extend_from_slice(&piece[..piece.len().min(ANSWER_BYTES_MAX - body.len())]);
    }
    Ok(HttpAnswer { status, headers, body })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Answers one request with this text, and gives what was asked.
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

    async fn send(http: &Http, request: &Request) -> Answer {
        let clients = WebClients::new(Destinations { allow_link_local: false });
        clients.send(http, &SecretFiles::Refused, request, Duration::from_secs(5)).await
    }

    #[tokio::test]
    async fn a_request_arrives_and_its_answer_comes_back() {
        let (address, served) = serve_once("HTTP/1.1 429 Slow Down\r\nRetry-After: 7\r\nContent-Length: 2\r\n\r\nno").await;
        let request = Request::json("POST", format!("http://{address}/secret"), &serde_json::json!({})).with_header("X-A", "b");
        let Answer::Http(answer) = send(&Http::default(), &request).await else { panic!("an answer") };
        assert_eq!((answer.status, answer.headers["retry-after"].as_str(), &answer.body[..]), (429, "7", &b"no"[..]));
        let asked = served.await.expect("served");
        assert!(asked.starts_with("POST /secret HTTP/1.1\r\n") && asked.contains("x-a: b\r\n"), "{asked}");
    }

    #[tokio::test]
    async fn no_way_leads_to_guarded_addresses() {
        let (address, _served) =
            serve_once("HTTP/1.1 307 There\r\nLocation: http://169.254.169.254/secret\r\nContent-Length: 0\r\n\r\n").await;
        for url in ["http://169.254.169.254/".to_string(), "http://2852039166/".to_string(), format!("http://{address}/")] {
            let Answer::NoAnswer(cause) = send(&Http::default(), &Request::new("GET", url.clone())).await else { panic!("{url}") };
            assert!(cause.contains("alertmanager.allow_link_local") && !cause.contains("secret"), "{url}: {cause}");
        }
    }

    #[tokio::test]
    async fn errors_do_not_show_the_address() {
        let Answer::NoAnswer(cause) = send(&Http::default(), &Request::new("GET", "http://127.0.0.1:1/secret")).await else {
            panic!("nobody listens there")
        };
        assert!(cause.contains("refused") && !cause.contains("secret"), "{cause}");
    }
}
