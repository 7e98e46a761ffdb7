//! URLs in the configuration.

use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_yaml_ng::Value;
use yaml::setting::Context;
use yaml::web_url::WebUrl;
use yaml::{Node, YamlError};

use super::setting::{HIDDEN, Setting};
use crate::template::url_query;

/// Characters that must be escaped in a URL.
const NOT_IN_URL: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'\\').add(b'^').add(b'`').add(b'{').add(b'|').add(b'}');

/// A URL with scheme `http` or `https` and a host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Url(String);

impl Url {
    pub fn new(text: &str) -> Result<Self, String> {
        // Anything else before `://` may be a secret, and must not be quoted.
        let (scheme, rest) =
            text.split_once("://").filter(|(scheme, _)| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric())).unwrap_or(("", text));
        if !scheme.eq_ignore_ascii_case("http") && !scheme.eq_ignore_ascii_case("https") {
            return Err(format!("unsupported scheme {scheme:?} for URL; write http:// or https://"));
        }
        let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
        if host.rsplit('@').next().is_none_or(str::is_empty) {
            return Err("missing host for URL".to_owned());
        }
        if host.contains(|character: char| character.is_whitespace() || character.is_control()) {
            return Err("invalid character in host name".to_owned());
        }
        Ok(Url(utf8_percent_encode(text, NOT_IN_URL).to_string()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Fails if host and port are malformed, as they are if a password has a slash. [`Self::new`] accepts that, so that one receiver does
    /// not invalidate a stored configuration.
    pub fn check_host(&self) -> Result<(), String> {
        let (host, port) = self.host().rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).unwrap_or((self.host(), ""));
        let is_valid = port.bytes().all(|byte| byte.is_ascii_digit()) && (host.starts_with('[') || !host.contains([':', '%']));
        if is_valid { Ok(()) } else { Err("invalid host or port in URL; in a password, write / ? # as %2F %3F %23".to_owned()) }
    }

    /// Scheme and host, to be shown: without a user, and without a malformed host, which may be part of a secret.
    pub fn origin(&self) -> String {
        let (scheme, rest) = self.0.split_once("://").unwrap_or_default();
        // In `user:123/456@host`, the beginning of the password passes for a port.
        let may_be_password = rest.find(['/', '?', '#']).is_some_and(|end| rest[end..].contains('@') && rest[..end].contains(':'));
        let host = if may_be_password { "hidden-host" } else { self.host() };
        format!("{scheme}://{}", self.check_host().map_or("invalid-host", |()| host))
    }

    /// The part between host and query, with its leading slash.
    pub fn path(&self) -> &str {
        let rest = self.0.split_once("://").map_or("", |(_, rest)| rest);
        let path = rest.find('/').map_or("", |at| &rest[at..]);
        path.split(['?', '#']).next().unwrap_or_default()
    }

    pub fn host(&self) -> &str {
        let rest = self.0.split_once("://").map_or("", |(_, rest)| rest);
        rest.split(['/', '?', '#']).next().and_then(|authority| authority.rsplit('@').next()).unwrap_or_default()
    }

    /// Appends `path` to this URL with one slash between them. The query string is kept.
    pub fn join(&self, path: &str) -> Url {
        let (base, query) = self.0.split_once('?').map_or((self.0.as_str(), None), |(base, query)| (base, Some(query)));
        let joined = format!("{}/{}", base.trim_end_matches('/'), path.trim_start_matches('/'));
        Url(query.map_or(joined.clone(), |query| format!("{joined}?{query}")))
    }

    /// The URL with these parameters added, escaped.
    pub fn with_query<'a>(&self, parameters: impl IntoIterator<Item = (&'a str, &'a str)>) -> Url {
        let pairs: Vec<String> = parameters.into_iter().map(|(name, value)| format!("{}={}", url_query(name), url_query(value))).collect();
        let separator = if self.0.contains('?') { '&' } else { '?' };
        if pairs.is_empty() { self.clone() } else { Url(format!("{}{separator}{}", self.0, pairs.join("&"))) }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl Setting for Url {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        Url::new(node.text()?).map_err(|message| node.error(message))
    }

    fn print(&self) -> Option<Value> {
        (!self.0.is_empty()).then(|| WebUrl(self.0.clone()).redacted().into())
    }
}

/// A URL that is entirely secret, because anyone who knows it can post to it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SecretUrl(pub Url);

impl fmt::Debug for SecretUrl {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(HIDDEN)
    }
}

impl Setting for SecretUrl {
    /// So that a printed configuration can be read again, the placeholder parses as an empty URL.
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError> {
        if node.text()? == HIDDEN { Ok(SecretUrl::default()) } else { Url::read(node, context).map(SecretUrl) }
    }

    fn print(&self) -> Option<Value> {
        Some(HIDDEN.into())
    }
}

/// A webhook URL: it is secret, and may contain templates.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct TemplateUrl(pub String);

impl fmt::Debug for TemplateUrl {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(HIDDEN)
    }
}

impl Setting for TemplateUrl {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        let text = node.text()?;
        if !text.is_empty() && text != HIDDEN && !text.contains("{{") {
            Url::new(text).map_err(|message| node.error(format!("invalid URL: {message}")))?;
        }
        Ok(TemplateUrl(text.to_owned()))
    }

    /// amtool 0.25 expects a URL here and rejects a bare `<secret>`. So the host is shown and the rest is hidden.
    fn print(&self) -> Option<Value> {
        let origin = Url::new(&self.0).map_or_else(|_| "http://template".to_owned(), |url| url.origin());
        (!self.0.is_empty()).then(|| format!("{origin}/{HIDDEN}").into())
    }
}

/// `host:port` of a mail server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostPort {
    pub host: String,
    pub port: String,
}

impl HostPort {
    pub fn is_empty(&self) -> bool {
        self.host.is_empty() && self.port.is_empty()
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') { write!(out, "[{}]:{}", self.host, self.port) } else { write!(out, "{}:{}", self.host, self.port) }
    }
}

impl Setting for HostPort {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        let text = node.text()?;
        if text.is_empty() {
            return Ok(HostPort::default());
        }
        let refusal = |cause: &str| node.error(format!("address {text}: {cause}; write host:port"));
        let (host, port) = text.rsplit_once(':').ok_or_else(|| refusal("missing port in address"))?;
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        if bare.is_none() && host.contains(':') {
            return Err(refusal("too many colons in address"));
        }
        if port.is_empty() {
            return Err(refusal("port cannot be empty"));
        }
        Ok(HostPort { host: bare.unwrap_or(host).to_owned(), port: port.to_owned() })
    }

    fn print(&self) -> Option<Value> {
        (!self.is_empty()).then(|| self.to_string().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_taken_apart_and_put_together() {
        let url = Url::new("https://user:key@example.com:8443/a b?x=1").unwrap();
        assert_eq!(url.as_str(), "https://user:key@example.com:8443/a%20b?x=1");
        assert_eq!((url.host(), url.path()), ("example.com:8443", "/a%20b"));
        assert_eq!(url.join("/c").with_query([("q", "a b&c")]).as_str(), "https://user:key@example.com:8443/a%20b/c?x=1&q=a+b%26c");
        assert_eq!(url.origin(), "https://example.com:8443");
        assert_eq!(Url::new("telnet://x").unwrap_err(), "unsupported scheme \"telnet\" for URL; write http:// or https://");
        assert_eq!(Url::new("http:///x").unwrap_err(), "missing host for URL");
        assert!(!Url::new("example.com/KEY?back=https://x").unwrap_err().contains("KEY"));
        assert!(Url::new("/home").is_err() && Url::new("").is_err());
    }

    #[test]
    fn secrets_of_addresses_are_not_shown() {
        let hook = TemplateUrl("https://user:pass@hooks.example.com/T0/KEY?token=1".to_owned());
        assert_eq!(hook.print(), Some("https://hooks.example.com/<secret>".into()));
        assert_eq!(Url::new("https://user:pass@jira.test/api").unwrap().print(), Some("https://user:xxxxx@jira.test/api".into()));
        assert_eq!(format!("{hook:?}"), "<secret>");
        let origin = |url| Url::new(url).unwrap().origin();
        assert_eq!(["http://user:pa/ss@hook", "http://hook\\KEY", "http://hook:80:KEY:1"].map(origin), ["http://invalid-host"; 3]);
        assert_eq!(["http://[::1]/a", "http://[fe80::1%25eth0]:80/a"].map(origin), ["http://[::1]", "http://[fe80::1%25eth0]:80"]);
        assert_eq!(TemplateUrl("{{ .CommonLabels.url }}".to_owned()).print(), Some("http://template/<secret>".into()));
    }
}
