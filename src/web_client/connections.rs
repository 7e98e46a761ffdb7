//! Connections as the fields of an `http_config` say: TLS, proxies, redirects, HTTP/2.
//!
//! A client keeps its connections, and is made anew when a file with certificates has changed.

use std::collections::HashMap;
use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{self, HeaderMap, HeaderName, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::tls::Version;
use reqwest::{Certificate, Client, ClientBuilder, Identity, Method, NoProxy, Proxy, Request, RequestBuilder, Response, Url};
use scraping::prometheus_config::http_config::{HttpConfig, ProxyConfig, TlsConfig, TlsVersion};
use scraping::prometheus_config::{FilePath, Setting};

use super::destinations::{RedirectRefused, Redirects};
use crate::version;

/// Authorities that the machine trusts, on Debian and its kin.
const MACHINE_AUTHORITIES: &str = "/etc/ssl/certs/ca-certificates.crt";
const REDIRECTS_MAX: usize = 10;
/// How long an unused connection stays open.
const IDLE: Duration = Duration::from_secs(300);
/// How often files with certificates are looked at.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// Ways to reach targets that need a client of their own; beyond it all are made anew.
const CLIENTS_MAX: usize = 4096;

/// The clients of one `http_config`.
pub struct Connections {
    config: HttpConfig,
    clients: Mutex<HashMap<Way, Made>>,
}

/// What a client can do only for one destination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Way {
    /// A path to connect to instead of the URL's host.
    pub unix_socket: Option<String>,
    /// The host that is reached under the name of `tls_config.server_name`.
    pub alias_of: Option<String>,
    /// For requests that follow a redirect: the addresses that names may lead to.
    pub redirects: Option<Redirects>,
}

/// Marks a response that a redirect has led to.
#[derive(Clone, Copy)]
struct Redirected;

/// Whether a redirect has led to this response. Then nothing of it may be quoted in an error: the server has chosen it, and it may be a
/// page that only this node can reach.
pub fn is_redirected(response: &Response) -> bool {
    response.extensions().get::<Redirected>().is_some()
}

struct Made {
    client: Client,
    looked: Instant,
    files: Vec<Option<Stamp>>,
}

/// Tells one state of a file from the next; swapped links have another inode.
type Stamp = (i64, i64, u64, u64);

impl Connections {
    pub fn new(config: &HttpConfig) -> Connections {
        Connections { config: config.clone(), clients: Mutex::default() }
    }

    /// Sends the request that `build` makes, and follows redirects as far as the configuration and [`Redirects`] allow. Errors never show
    /// a URL.
    pub async fn send(&self, way: Way, build: impl FnOnce(&Client) -> RequestBuilder) -> Result<Response, String> {
        let client = self.client(way.clone()).await?;
        let mut request = build(&client).build().map_err(described)?;
        let mut response = client.execute(copy(&request)?).await.map_err(described)?;
        if !self.config.follow_redirects || way.alias_of.is_some() {
            return Ok(response);
        }
        let (configured, server) = (response.url().clone(), response.remote_addr().map(|address| address.ip()));
        for _ in 0..=REDIRECTS_MAX {
            let Some(url) = location(&response) else { return Ok(response) };
            let redirects = self.redirects(&configured, server, &url).map_err(|refused| refused.to_string())?;
            let client = self.client(Way { redirects, ..way.clone() }).await?;
            redirect(&mut request, response.status().as_u16(), url);
            response = client.execute(copy(&request)?).await.map_err(described_after_redirect)?;
            response.extensions_mut().insert(Redirected);
        }
        Err(format!("more than {REDIRECTS_MAX} redirects"))
    }

    /// The rules for the name in `next`; None where it is the configured host, which is allowed. `server` is the address that answered
    /// the first request. Errs when `next` holds an address that is not allowed.
    fn redirects(&self, configured: &Url, server: Option<IpAddr>, next: &Url) -> Result<Option<Redirects>, RedirectRefused> {
        // A Unix socket takes every request, whatever its host.
        let Some(server) = server else { return Ok(None) };
        let of_server = Redirects::from_server(server);
        if next.host() == configured.host() && (literal_address(next).is_some() || of_server.check(server).is_err()) {
            return Ok(None);
        }
        // Behind a proxy `server` is the proxy, which says nothing about the target. The proxy looks names up itself.
        let has_proxy = !self.config.proxy.proxy_url.0.is_empty() || self.config.proxy.proxy_from_environment;
        let of_target = match has_proxy {
            true => literal_address(configured).map_or(Redirects::FromElsewhere, Redirects::from_server),
            false => of_server,
        };
        literal_address(next).map_or(Ok(()), |address| of_target.check(address))?;
        Ok(Some(of_server))
    }

    /// A client for a way; cheap to copy. It follows no redirects.
    pub async fn client(&self, way: Way) -> Result<Client, String> {
        if let Some(client) = self.known(&way) {
            return Ok(client);
        }
        let (config, made_for) = (self.config.clone(), way.clone());
        // It reads and parses certificates.
        let making = tokio::task::spawn_blocking(move || {
            let files = stamps(&config.tls_config);
            Ok::<_, String>(Made { client: make(&config, &made_for)?, looked: Instant::now(), files })
        });
        let made = making.await.map_err(|error| error.to_string())??;
        let client = made.client.clone();
        let mut clients = self.clients.lock();
        if clients.len() >= CLIENTS_MAX {
            clients.clear();
        }
        clients.insert(way, made);
        Ok(client)
    }

    fn known(&self, way: &Way) -> Option<Client> {
        let mut clients = self.clients.lock();
        let made = clients.get_mut(way)?;
        if made.looked.elapsed() >= LOOK_INTERVAL {
            if made.files != stamps(&self.config.tls_config) {
                return None;
            }
            made.looked = Instant::now();
        }
        Some(made.client.clone())
    }
}

fn copy(request: &Request) -> Result<Request, String> {
    request.try_clone().ok_or_else(|| "the body of a request must be whole before it is sent".to_owned())
}

/// The address that a URL names without a look-up.
fn literal_address(url: &Url) -> Option<IpAddr> {
    match url.host_str()? {
        "localhost" => Some(IpAddr::from([127, 0, 0, 1])),
        host => host.trim_matches(['[', ']']).parse().ok(),
    }
}

/// Where a redirect leads; None for other responses.
fn location(response: &Response) -> Option<Url> {
    let is_redirect = matches!(response.status().as_u16(), 301..=303 | 307 | 308);
    let location = response.headers().get(header::LOCATION).filter(|_| is_redirect)?;
    response.url().join(location.to_str().ok()?).ok()
}

/// Makes a request the one that follows a redirect (RFC 9110, 15.4). Credentials stay with the server that they were meant for.
fn redirect(request: &mut Request, status: u16, url: Url) {
    let is_other_host = url.host() != request.url().host();
    let is_other_server = is_other_host || url.port_or_known_default() != request.url().port_or_known_default();
    let loses_body = status == 303 || (status < 303 && request.method() == Method::POST);
    let stays_behind = |name: &HeaderName, value: &HeaderValue| {
        (is_other_host && value.is_sensitive())
            || (is_other_server && [header::AUTHORIZATION, header::COOKIE, header::HOST].contains(name))
            || (loses_body && [header::CONTENT_TYPE, header::CONTENT_ENCODING, header::CONTENT_LENGTH].contains(name))
    };
    let kept = request.headers().iter().filter(|(name, value)| !stays_behind(name, value));
    *request.headers_mut() = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    if loses_body {
        *request.method_mut() = Method::GET;
        *request.body_mut() = None;
    }
    *request.url_mut() = url;
}

/// Causes are left out: they may quote what answered, its certificate for example.
fn described_after_redirect(error: reqwest::Error) -> String {
    let refused = RedirectRefused.to_string();
    match described(error).contains(&refused) {
        true => refused,
        false => "the address that a redirect led to did not answer; configure that address itself to see why".to_owned(),
    }
}

/// A value that is shown nowhere.
pub fn header_value(value: &str) -> Result<HeaderValue, String> {
    let mut value = HeaderValue::from_str(value).map_err(|_| "the value of a header has characters that fit none".to_owned())?;
    value.set_sensitive(true);
    Ok(value)
}

/// Headers of which no value is shown anywhere.
pub fn header_map<'a>(pairs: impl Iterator<Item = (&'a String, &'a String)>) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for (name, value) in pairs {
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| format!("{name:?} is no name of a header"))?;
        headers.append(name, header_value(value)?);
    }
    Ok(headers)
}

/// What the files with certificates are now. Without any there is nothing to look at.
fn stamps(tls: &TlsConfig) -> Vec<Option<Stamp>> {
    let files = [&tls.ca_file, &tls.cert_file, &tls.key_file].into_iter().filter(|file| !file.is_zero());
    files.map(|file| std::fs::metadata(&file.0).ok().map(|found| (found.mtime(), found.mtime_nsec(), found.ino(), found.size()))).collect()
}

fn make(config: &HttpConfig, way: &Way) -> Result<Client, String> {
    let mut builder = Client::builder().user_agent(format!("Tern/{}", version::TERN)).pool_idle_timeout(IDLE).pool_max_idle_per_host(1);
    // Bodies are unpacked by the caller, within its limits.
    builder = builder.no_gzip().redirect(Policy::none());
    if !config.enable_http2 || way.alias_of.is_some() {
        builder = builder.http1_only();
    }
    builder = with_proxy(builder, &config.proxy)?;
    if let Some(host) = &way.alias_of {
        builder = builder.dns_resolver(Arc::new(Alias(host.clone())));
    }
    if let Some(redirects) = way.redirects {
        builder = builder.dns_resolver(Arc::new(redirects));
    }
    if let Some(path) = &way.unix_socket {
        builder = builder.unix_socket(path.as_str());
    }
    with_tls(builder, &config.tls_config)?.build().map_err(described)
}

fn with_proxy(builder: ClientBuilder, config: &ProxyConfig) -> Result<ClientBuilder, String> {
    let pairs = config.proxy_connect_header.iter().flat_map(|(name, values)| values.iter().map(move |value| (name, &value.0)));
    let proxy = GivenProxy { url: &config.proxy_url.0, no_proxy: &config.no_proxy, from_environment: config.proxy_from_environment };
    proxy.add_to(builder, header_map(pairs).map_err(|error| format!("proxy_connect_header: {error}"))?)
}

/// The proxy that a configuration names; none where `url` is empty.
pub struct GivenProxy<'a> {
    pub url: &'a str,
    pub no_proxy: &'a str,
    pub from_environment: bool,
}

impl GivenProxy<'_> {
    /// The headers are for the proxy alone.
    pub fn add_to(&self, builder: ClientBuilder, headers: HeaderMap) -> Result<ClientBuilder, String> {
        if self.url.is_empty() {
            return Ok(if self.from_environment { builder } else { builder.no_proxy() });
        }
        let proxy = Proxy::all(self.url).map_err(|_| "proxy_url is not valid")?;
        Ok(builder.proxy(proxy.no_proxy(NoProxy::from_string(self.no_proxy)).headers(headers)))
    }
}

fn with_tls(builder: ClientBuilder, tls: &TlsConfig) -> Result<ClientBuilder, String> {
    let given = GivenTls {
        authorities: text_or_file(&tls.ca, &tls.ca_file)?,
        certificate: text_or_file(&tls.cert, &tls.cert_file)?,
        key: text_or_file(&tls.key.0, &tls.key_file)?,
        min_version: tls.min_version.map_or("", TlsVersion::as_str),
        max_version: tls.max_version.map_or("", TlsVersion::as_str),
        trusts_all: tls.insecure_skip_verify,
    };
    given.add_to(builder)
}

/// A `tls_config` with what its files hold, as PEM.
pub struct GivenTls<'a> {
    /// Those that the machine trusts where none are given.
    pub authorities: Option<Vec<u8>>,
    pub certificate: Option<Vec<u8>>,
    pub key: Option<Vec<u8>>,
    /// `TLS12` or `TLS13`; empty for any.
    pub min_version: &'a str,
    pub max_version: &'a str,
    pub trusts_all: bool,
}

impl GivenTls<'_> {
    pub fn add_to(self, mut builder: ClientBuilder) -> Result<ClientBuilder, String> {
        // A machine without the file reaches others without TLS all the same.
        let authorities = self.authorities.unwrap_or_else(|| std::fs::read(MACHINE_AUTHORITIES).unwrap_or_default());
        for certificate in Certificate::from_pem_bundle(&authorities).map_err(|_| "tls_config: the authority (ca) holds no certificates")? {
            builder = builder.add_root_certificate(certificate);
        }
        if let (Some(certificate), Some(key)) = (self.certificate, self.key) {
            let both = [certificate, b"\n".to_vec(), key].concat();
            builder = builder.identity(Identity::from_pem(&both).map_err(|_| "tls_config: certificate and key are not usable together")?);
        }
        // Older versions are not spoken at all.
        if self.min_version == "TLS13" {
            builder = builder.min_tls_version(Version::TLS_1_3);
        }
        match self.max_version {
            "TLS12" => builder = builder.max_tls_version(Version::TLS_1_2),
            "TLS10" | "TLS11" => return Err("tls_config.max_version: only TLS12 and TLS13 are spoken here".to_owned()),
            _ => {}
        }
        Ok(builder.danger_accept_invalid_certs(self.trusts_all))
    }
}

fn text_or_file(text: &str, file: &FilePath) -> Result<Option<Vec<u8>>, String> {
    if !text.is_empty() {
        return Ok(Some(text.as_bytes().to_vec()));
    }
    let read = |path: &Path| std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()));
    if file.is_zero() { Ok(None) } else { read(&file.0).map(Some) }
}

/// Leads every name to one host.
struct Alias(String);

impl Resolve for Alias {
    fn resolve(&self, _: Name) -> Resolving {
        let host = self.0.trim_matches(['[', ']']).to_owned();
        Box::pin(async move {
            let found: Vec<SocketAddr> = tokio::net::lookup_host((host, 0)).await?.collect();
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}

/// An error with its causes, without the address, which may hold a password.
pub fn described(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let inner_text = inner.to_string();
        if !text.ends_with(&inner_text) {
            text = format!("{text}: {inner_text}");
        }
        cause = inner.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_allowed(config: &HttpConfig, configured: &str, server: &str, next: &str) -> Result<Option<Redirects>, RedirectRefused> {
        let url = |text: &str| Url::parse(text).expect("a URL");
        Connections::new(config).redirects(&url(configured), server.parse().ok(), &url(next))
    }

    #[test]
    fn a_remote_target_leads_neither_to_metadata_nor_to_this_machine() {
        let plain = HttpConfig::default();
        let from_remote = |next| is_allowed(&plain, "http://app:80/metrics", "10.0.0.1", next);
        for next in
            ["http://169.254.169.254/", "http://2852039166/", "http://0x7f.1:9201/", "http://[::1]/", "http://0/", "http://localhost/"]
        {
            assert!(from_remote(next).is_err(), "{next}");
        }
        for next in ["http://10.0.0.2/", "http://other/", "http://app:9201/"] {
            assert_eq!(from_remote(next).ok(), Some(Some(Redirects::FromElsewhere)), "{next}: its name is checked when it is looked up");
        }
        let mut proxied = HttpConfig::default();
        proxied.proxy.proxy_from_environment = true;
        assert!(is_allowed(&proxied, "http://app/", "127.0.0.1", "http://127.0.0.1:9201/").is_err());
    }

    #[test]
    fn a_target_at_a_link_local_address_may_lead_to_itself() {
        let plain = HttpConfig::default();
        for host in ["169.254.20.10", "dns-cache"] {
            let configured = format!("http://{host}/metrics");
            assert_eq!(is_allowed(&plain, &configured, "169.254.20.10", &format!("{configured}/")).ok(), Some(None));
            assert!(is_allowed(&plain, &configured, "169.254.20.10", "http://169.254.169.254/").is_err());
        }
    }

    #[test]
    fn secrets_do_not_follow_to_another_host() {
        let mut request = Request::new(Method::POST, Url::parse("http://a/").expect("a URL"));
        request.headers_mut().insert("x-consul-token", header_value("secret").expect("a value"));
        redirect(&mut request, 307, Url::parse("https://a/").expect("a URL"));
        assert_eq!((request.method(), request.headers().len()), (&Method::POST, 1));
        redirect(&mut request, 302, Url::parse("https://b/").expect("a URL"));
        assert_eq!((request.method(), request.headers().len()), (&Method::GET, 0));
    }
}
