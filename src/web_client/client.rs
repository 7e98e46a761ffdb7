//! Makes requests as an `http_config` says, to targets and to places where targets are found.

use std::path::Path;

use anyhow::Context as _;
use reqwest::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName};
use reqwest::{Client, Method, Response, Url};
use scraping::prometheus_config::setting::Context;
use scraping::prometheus_config::{HttpConfig, Setting};

use super::answer::read_whole;
use super::connections::{Connections, Way, header_value, is_redirected};
use super::credentials::{Credentials, read_secret};

/// Reads a file that holds an `http_config`, as promtool takes it (`--http.config.file`). Paths in it are taken from its folder.
pub fn read_http_config(path: &Path) -> anyhow::Result<HttpConfig> {
    let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    let context = Context { folder: path.parent().unwrap_or(Path::new("")).to_owned(), ..Context::default() };
    let read = yaml::parse(&text).and_then(|tree| HttpConfig::read(&tree, &context));
    read.map_err(|error| anyhow::anyhow!("{}:{}: {}", path.display(), error.position.line, error.message))
}

/// Everything of one `http_config`.
pub struct WebClient {
    config: HttpConfig,
    credentials: Credentials,
    connections: Connections,
}

impl WebClient {
    pub fn new(config: &HttpConfig) -> WebClient {
        WebClient { config: config.clone(), credentials: Credentials::new(config), connections: Connections::new(config) }
    }

    /// Sends a GET and answers with the head of the response. Errors never show the URL, which may hold a password. The caller minds the
    /// time.
    pub async fn get(&self, url: &str, unix_socket: Option<&str>, headers: HeaderMap) -> Result<Response, String> {
        self.request(Method::GET, url, unix_socket, headers, None).await
    }

    /// The same with a POST.
    pub async fn post(&self, url: &str, headers: HeaderMap, body: Vec<u8>) -> Result<Response, String> {
        self.request(Method::POST, url, None, headers, Some(body)).await
    }

    /// The same with any method.
    pub async fn send(&self, method: Method, url: &str, body: Vec<u8>) -> Result<Response, String> {
        self.request(method, url, None, HeaderMap::new(), Some(body)).await
    }

    async fn request(
        &self,
        method: Method,
        url: &str,
        unix_socket: Option<&str>,
        mut headers: HeaderMap,
        body: Option<Vec<u8>>,
    ) -> Result<Response, String> {
        let mut url = Url::parse(url).map_err(|error| format!("the address is not valid: {error}"))?;
        self.add_headers(&mut headers).await?;
        let mut way = Way { unix_socket: unix_socket.map(str::to_owned), ..Way::default() };
        let server_name = &self.config.tls_config.server_name;
        let host = url.host_str().unwrap_or_default().to_owned();
        if url.scheme() == "https" && !server_name.is_empty() && !server_name.eq_ignore_ascii_case(&host) {
            // The client checks the certificate against the address, so that gets the name, and the resolver leads it to the host.
            let authority = url.port().map_or(host.clone(), |port| format!("{host}:{port}"));
            headers.insert(HOST, header_value(&authority)?);
            url.set_host(Some(server_name)).map_err(|error| format!("tls_config.server_name: {error}"))?;
            way.alias_of = Some(host);
        }
        let build = |client: &Client| {
            let request = client.request(method, url).headers(headers);
            match body {
                Some(body) => request.body(body),
                None => request,
            }
        };
        self.connections.send(way, build).await
    }

    /// Asks for a list of at most `bytes_max` bytes; only status 200 will do.
    pub async fn get_list(&self, url: &str, unix_socket: Option<&str>, headers: HeaderMap, bytes_max: usize) -> Result<Vec<u8>, String> {
        let response = self.get(url, unix_socket, headers).await?;
        let status = response.status().as_u16();
        if status != 200 && is_redirected(&response) {
            return Err(format!("the server that a redirect led to answered with status {status}"));
        }
        let body = read_whole(response, bytes_max).await?;
        if status == 200 {
            return Ok(body);
        }
        let words: String = String::from_utf8_lossy(&body).trim().chars().take(200).collect();
        Err(format!("the server answered with status {status}: {words}"))
    }

    async fn add_headers(&self, headers: &mut HeaderMap) -> Result<(), String> {
        if let Some(value) = self.credentials.header().await? {
            headers.insert(AUTHORIZATION, value);
        }
        for (name, given) in &self.config.http_headers {
            let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| format!("http_headers: {name:?} is no name of a header"))?;
            let mut values = given.values.clone();
            values.extend(given.secrets.iter().map(|secret| secret.0.clone()));
            for file in &given.files {
                values.push(read_secret(&file.0).await?);
            }
            for value in values {
                headers.append(name.clone(), header_value(&value)?);
            }
        }
        Ok(())
    }
}
