//! URLs as Go reads them. The `url` crate follows browsers: it refuses `[fe80::1%eth0]` and names such as `web.1`, and rewrites paths.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use url::{Host, Url};

/// Characters that are not allowed in a request line.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// A server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Origin {
    /// In lower case.
    pub scheme: String,
    /// A name in lower case, or an IP address in its usual form, without brackets.
    pub host: String,
    /// The interface of a link-local IPv6 address.
    pub zone: Option<String>,
    written_port: Option<u16>,
}

/// A whole URL. Never printed.
#[derive(Clone, Default)]
pub struct Address {
    pub origin: Origin,
    /// Name and password, unescaped.
    pub user: Option<(String, String)>,
    /// With the query; begins with a slash.
    pub path: String,
}

impl Origin {
    pub fn is_tls(&self) -> bool {
        self.scheme == "https"
    }

    pub fn port(&self) -> u16 {
        self.written_port.unwrap_or(match self.scheme.as_str() {
            "https" => 443,
            "socks5" | "socks5h" => 1080,
            _ => 80,
        })
    }

    /// The value of the header `Host`: the port only where it was written, and never the zone.
    pub fn authority(&self) -> String {
        if self.written_port.is_some() { self.host_and_port() } else { self.bracketed_host() }
    }

    pub fn host_and_port(&self) -> String {
        format!("{}:{}", self.bracketed_host(), self.port())
    }

    /// The IP address that is known without a look-up.
    pub fn literal(&self) -> Option<IpAddr> {
        if self.host == "localhost" { Some(Ipv4Addr::LOCALHOST.into()) } else { self.host.parse().ok() }
    }

    fn bracketed_host(&self) -> String {
        if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() }
    }
}

impl Address {
    /// Accepts any scheme. Errors do not quote the URL.
    pub fn parse(text: &str) -> Result<Address, &'static str> {
        let (scheme, rest) = text.trim().split_once("://").ok_or("it must begin with http:// or https://")?;
        let rest = rest.split('#').next().unwrap_or_default();
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (user, server) = authority.rsplit_once('@').map_or((None, authority), |(user, server)| (Some(user), server));
        let (host, port) = server.rsplit_once(':').filter(|(_, port)| !port.contains(']')).unwrap_or((server, ""));
        let written_port = (!port.is_empty()).then(|| port.parse()).transpose().map_err(|_| "the port is no number up to 65535")?;
        let host = if host.is_empty() && written_port.is_some() { "localhost" } else { host };
        let (host, zone) = read_host(host).ok_or("the host is neither a name nor an IP address (IPv6 stands in brackets)")?;
        let unescaped = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let user = user.map(|user| user.split_once(':').unwrap_or((user, "")));
        Ok(Address {
            origin: Origin { scheme: scheme.to_ascii_lowercase(), host, zone, written_port },
            user: user.map(|(name, password)| (unescaped(name), unescaped(password))),
            path: format!("{}{}", if path.starts_with('/') { "" } else { "/" }, utf8_percent_encode(path, ESCAPED)),
        })
    }

    /// Accepts only `http` and `https`.
    pub fn parse_http(text: &str) -> Result<Address, &'static str> {
        let address = Address::parse(text)?;
        if ["http", "https"].contains(&address.origin.scheme.as_str()) {
            Ok(address)
        } else {
            Err("it must begin with http:// or https://")
        }
    }

    /// Resolves a `Location` header against this address.
    pub fn join(&self, location: &str) -> Result<Address, &'static str> {
        if location.starts_with("//") {
            return Address::parse_http(&format!("{}:{location}", self.origin.scheme));
        }
        if location.split(['/', '?', '#']).next().is_some_and(|first| first.contains(':')) {
            return Address::parse_http(location);
        }
        let joined = Url::parse(&format!("http://host{}", self.path)).and_then(|base| base.join(location));
        let joined = joined.map_err(|_| "it is no URL")?;
        Ok(Address { path: joined[url::Position::BeforePath..url::Position::AfterQuery].to_owned(), ..self.clone() })
    }
}

/// Host and zone. `2852039166` and `0x7f.1` become the addresses that they stand for, so that those are checked also behind a proxy.
fn read_host(text: &str) -> Option<(String, Option<String>)> {
    // A name in DNS has at most 253 characters, and Punycode takes quadratic time.
    if text.len() > 4 * 253 {
        return None;
    }
    if let Some(inner) = text.strip_prefix('[') {
        let inner = inner.strip_suffix(']')?;
        // RFC 6874 requires `%25` before the zone, but a plain `%` is common.
        let (address, zone) = inner.split_once('%').map_or((inner, None), |(address, zone)| (address, Some(zone)));
        let zone = zone.map(|zone| zone.strip_prefix("25").filter(|rest| !rest.is_empty()).unwrap_or(zone).to_owned());
        return Some((address.parse::<Ipv6Addr>().ok()?.to_string(), zone));
    }
    if text.parse::<Ipv4Addr>().is_ok() {
        return Some((text.to_owned(), None));
    }
    let is_plain_name = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let host = Host::parse(text).ok().map(|host| host.to_string());
    Some((host.or_else(|| is_plain_name.then(|| text.to_ascii_lowercase()))?, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(address: &Address) -> String {
        let Address { origin, path, .. } = address;
        format!("{} {} {} {path}", origin.authority(), origin.zone.as_deref().unwrap_or("-"), origin.port())
    }

    #[test]
    fn addresses_are_read_as_go_reads_them() {
        for (text, expected) in [
            ("http://[fe80::1%eth0]:9100/metrics", "[fe80::1]:9100 eth0 9100 /metrics"),
            ("https://[FE80::1%25eth0]", "[fe80::1] eth0 443 /"),
            ("http://Web.1:80?a='b c'#d", "web.1:80 - 80 /?a='b%20c'"),
            ("HTTP://u:p@q@bücher.test/a/../b//c", "xn--bcher-kva.test - 80 /a/../b//c"),
            ("http://:9100/metrics", "localhost:9100 - 9100 /metrics"),
            ("http://2852039166:/", "169.254.169.254 - 80 /"),
        ] {
            assert_eq!(shown(&Address::parse_http(text).expect(text)), expected);
        }
        assert_eq!(Address::parse("http://u%40:p@q@h").expect("valid").user, Some(("u@".to_owned(), "p@q".to_owned())));
        for text in ["h:1", "ftp://h", "http://", "http://h:70000", "http://::1:80", "http://a b", "http://a\r\nb", "http://[h]"] {
            assert!(Address::parse_http(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_location_is_relative_to_the_address() {
        let base = Address::parse("https://[fe80::1%eth0]:1/a/b?c").expect("valid");
        for (location, expected) in [
            ("d?e=http://f", "[fe80::1]:1 eth0 1 /a/d?e=http://f"),
            ("../d", "[fe80::1]:1 eth0 1 /d"),
            ("//other/d", "other - 443 /d"),
            ("http://other", "other - 80 /"),
        ] {
            assert_eq!(shown(&base.join(location).expect(location)), expected);
        }
        assert!(base.join("file:///etc/passwd").is_err());
    }

    #[test]
    fn a_host_that_no_name_server_can_know_is_refused() {
        assert!(read_host(&"bücher.".repeat(20)).is_some() && read_host(&"bücher.".repeat(200)).is_none());
    }
}
