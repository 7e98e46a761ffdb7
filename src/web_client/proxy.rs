//! Which proxy a request goes through: `proxy_url`, `no_proxy` and `proxy_from_environment`.
//!
//! Source: <https://pkg.go.dev/golang.org/x/net/http/httpproxy>, which Prometheus uses.

use std::net::IpAddr;

use hyper::header::{HeaderMap, HeaderValue};
use ipnet::IpNet;
use scraping::prometheus_config::http_config::ProxyConfig;

use super::address::{Address, Origin};
use super::request::{header_map, header_value};
use crate::auth;

/// The proxies of one `http_config`.
pub struct Proxies {
    /// A configuration error is reported only when a request needs this proxy.
    http: Option<Result<Proxy, String>>,
    https: Option<Result<Proxy, String>>,
    /// In lower case. None: every request goes through the proxy, also one to this machine.
    exceptions: Option<String>,
}

/// One proxy: `http`, `https`, `socks5` or `socks5h`.
pub struct Proxy {
    pub address: Address,
    /// For `CONNECT` alone.
    pub connect_headers: HeaderMap,
    /// The value of `Proxy-Authorization`, from name and password in the address.
    pub authorization: Option<HeaderValue>,
}

impl Proxies {
    /// `variable` looks up an environment variable.
    pub fn new(config: &ProxyConfig, variable: impl Fn(&str) -> Option<String>) -> Proxies {
        let either =
            |name: &str| [name.to_uppercase(), name.to_owned()].iter().filter_map(|name| variable(name)).find(|set| !set.is_empty());
        let written = |text: &String| (!text.is_empty()).then(|| text.clone());
        let (http, https, exceptions) = match config.proxy_from_environment {
            true => (either("http_proxy"), either("https_proxy"), Some(either("no_proxy").unwrap_or_default())),
            false => (written(&config.proxy_url.0), written(&config.proxy_url.0), written(&config.no_proxy)),
        };
        let [http, https] = [http, https].map(|url| url.map(|url| Proxy::new(&url, config)));
        Proxies { http, https, exceptions: exceptions.map(|list| list.to_lowercase()) }
    }

    /// None: the server is reached directly.
    pub fn to(&self, server: &Origin) -> Result<Option<&Proxy>, String> {
        let Some(proxy) = (if server.is_tls() { &self.https } else { &self.http }) else { return Ok(None) };
        let is_local = server.literal().is_some_and(|address| address.to_canonical().is_loopback());
        let is_exempt = |list: &String| is_local || list.split(',').any(|exception| matches(exception.trim(), server));
        if self.exceptions.as_ref().is_some_and(is_exempt) { Ok(None) } else { proxy.as_ref().map(Some).map_err(String::clone) }
    }
}

impl Proxy {
    fn new(url: &str, config: &ProxyConfig) -> Result<Proxy, String> {
        let address = if url.contains("://") { Address::parse(url) } else { Address::parse(&format!("http://{url}")) };
        let address = address.map_err(|problem| format!("the address of the proxy is not valid: {problem}"))?;
        if !["http", "https", "socks5", "socks5h"].contains(&address.origin.scheme.as_str()) {
            return Err("the address of the proxy must begin with http://, https:// or socks5://".to_owned());
        }
        let pairs = config.proxy_connect_header.iter().flat_map(|(name, values)| values.iter().map(move |value| (name, &value.0)));
        let connect_headers = header_map(pairs).map_err(|error| format!("proxy_connect_header: {error}"))?;
        let authorization = address.user.as_ref().map(|(name, password)| header_value(&auth::basic(name, password))).transpose()?;
        Ok(Proxy { address, connect_headers, authorization })
    }

    pub fn is_socks(&self) -> bool {
        self.address.origin.scheme.starts_with("socks")
    }
}

/// An exception is `*`, a network, or an address or a domain with or without a port. With a dot in front a domain stands only for the
/// names below it.
fn matches(exception: &str, server: &Origin) -> bool {
    let address = server.host.parse::<IpAddr>().ok();
    if let Ok(network) = exception.parse::<IpNet>() {
        return address.is_some_and(|address| network.contains(&address));
    }
    let with_port = exception.rsplit_once(':').filter(|_| exception.parse::<IpAddr>().is_err() && !exception.ends_with(']'));
    let (host, port) = with_port.unwrap_or((exception, ""));
    if host.is_empty() || (!port.is_empty() && port.parse() != Ok(server.port())) {
        return false;
    }
    if let Ok(exempt) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
        return address == Some(exempt);
    }
    let domain = host.strip_prefix('*').filter(|rest| rest.starts_with('.')).unwrap_or(host);
    let is_within = |front: &str| domain.starts_with('.') || front.is_empty() || front.ends_with('.');
    exception == "*" || (address.is_none() && server.host.strip_suffix(domain).is_some_and(is_within))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy_of(proxies: &Proxies, url: &str) -> Option<String> {
        let proxy = proxies.to(&Address::parse(url).expect(url).origin).expect(url);
        proxy.map(|proxy| proxy.address.origin.host_and_port())
    }

    #[test]
    fn the_environment_is_read_as_go_reads_it() {
        let variables = [
            ("HTTP_PROXY", ""),
            ("http_proxy", "plain:3128"),
            ("HTTPS_PROXY", "socks5://secure"),
            ("no_proxy", "A.test, .b.test,*.c.test,d.test:81,10.0.0.0/8,192.168.0.1:81,fd00::1,"),
        ];
        let variable = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
        let proxies = Proxies::new(&ProxyConfig { proxy_from_environment: true, ..ProxyConfig::default() }, variable);
        let direct = "localhost:1 127.0.0.9 [::1] a.test x.a.test x.b.test x.c.test d.test:81 10.1.1.1 192.168.0.1:81 [fd00::1]:1";
        for host in direct.split(' ') {
            assert_eq!(proxy_of(&proxies, &format!("http://{host}")), None, "{host}");
        }
        for host in ["xa.test", "b.test", "c.test", "d.test", "11.0.0.1", "192.168.0.1", "[fd00::2]"] {
            assert_eq!(proxy_of(&proxies, &format!("http://{host}")).as_deref(), Some("plain:3128"), "{host}");
        }
        assert_eq!(proxy_of(&proxies, "https://other").as_deref(), Some("secure:1080"));
        assert_eq!(proxy_of(&Proxies::new(&ProxyConfig::default(), variable), "http://other"), None);
    }

    #[test]
    fn proxy_url_alone_holds_for_this_machine_too() {
        let mut config = ProxyConfig::default();
        config.proxy_url.0 = "http://p".to_owned();
        assert_eq!(proxy_of(&Proxies::new(&config, |_| None), "http://localhost").as_deref(), Some("p:80"));
        config.no_proxy = "other".to_owned();
        assert_eq!(proxy_of(&Proxies::new(&config, |_| None), "http://localhost"), None);
    }
}
