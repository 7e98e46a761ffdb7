//! Sends requests with the settings of an `http_config`.

use std::path::Path;
use std::pin::pin;

use anyhow::Context as _;
use hyper::header::HeaderMap;
use hyper::{Method, StatusCode};
use scraping::prometheus_config::setting::Context;
use scraping::prometheus_config::{HttpConfig, Setting};

use super::answer::{QUOTED_BYTES, Response, quote, read_beginning, read_whole};
use super::connection::Limits;
use super::credentials::Credentials;
use super::redirects::follow;
use super::request::Request;
use super::transport::Transport;
use crate::fairness::without_turns;

/// Reads a file that holds an `http_config`, as promtool takes it (`--http.config.file`). Paths in it are taken from its folder.
pub fn read_http_config(path: &Path) -> anyhow::Result<HttpConfig> {
    let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    let context = Context { folder: path.parent().unwrap_or(Path::new("")).to_owned(), ..Context::default() };
    let read = yaml::parse(&text).and_then(|tree| HttpConfig::read(&tree, &context));
    read.map_err(|error| anyhow::anyhow!("{}:{}: {}", path.display(), error.position.line, error.message))
}

/// The client for one `http_config`: its connections, certificates and token. Creating one reads no file and cannot fail.
pub struct WebClient {
    credentials: Credentials,
    transport: Transport,
}

impl WebClient {
    pub fn new(config: &HttpConfig) -> WebClient {
        WebClient::with_limits(config, Limits::default())
    }

    pub fn with_limits(config: &HttpConfig, limits: Limits) -> WebClient {
        WebClient { credentials: Credentials::new(config, limits), transport: Transport::new(config, limits) }
    }

    /// Sends a request and returns the response with its body unread, whatever its status. Errors never show the URL, which may hold a
    /// password. The caller sets the timeout.
    pub async fn send(&self, mut request: Request) -> Result<Response, String> {
        without_turns(pin!(self.credentials.add_to(&mut request.headers))).await?;
        let response = follow(&self.transport, request).await?;
        if let (Some(tokens), StatusCode::UNAUTHORIZED) = (&self.credentials.tokens, response.status()) {
            tokens.record_refusal();
        }
        Ok(response)
    }

    /// [`WebClient::send`] for a GET.
    pub async fn get(&self, url: &str, unix_socket: Option<&str>, headers: HeaderMap) -> Result<Response, String> {
        let mut request = Request::new(Method::GET, url)?.with_headers(headers);
        request.unix_socket = unix_socket.map(str::to_owned);
        self.send(request).await
    }

    /// [`WebClient::send`] for a POST.
    pub async fn post(&self, url: &str, headers: HeaderMap, body: Vec<u8>) -> Result<Response, String> {
        self.send(Request::new(Method::POST, url)?.with_headers(headers).with_body(body)).await
    }

    /// Sends a GET and returns the body. Fails if the status is not 200 or the body exceeds `bytes_max`.
    pub async fn get_list(&self, url: &str, unix_socket: Option<&str>, headers: HeaderMap, bytes_max: usize) -> Result<Vec<u8>, String> {
        read_whole(self.get_ok(url, unix_socket, headers).await?, bytes_max).await
    }

    /// Like [`Self::get`], but fails if the status is not 200.
    pub async fn get_ok(&self, url: &str, unix_socket: Option<&str>, headers: HeaderMap) -> Result<Response, String> {
        let mut response = self.get(url, unix_socket, headers).await?;
        if response.status() == StatusCode::OK {
            return Ok(response);
        }
        let body = read_beginning(&mut response, QUOTED_BYTES).await.unwrap_or_default();
        let words = quote(&response, &body);
        Err(format!("the server answered with status {}{}{words}", response.status().as_u16(), if words.is_empty() { "" } else { ": " }))
    }

    /// The headers that the configuration adds to requests. It renews the token of `oauth2` if needed, so the next request need not wait.
    pub async fn credentials(&self) -> Result<HeaderMap, String> {
        let mut headers = HeaderMap::new();
        without_turns(pin!(self.credentials.add_to(&mut headers))).await?;
        Ok(headers)
    }
}
