//! A URL in the configuration. A password in it is never shown.

use super::error::YamlError;
use super::node::Node;
use super::setting::{Context, Setting};

/// A URL as it was written; empty if it was not.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct WebUrl(pub String);

impl WebUrl {
    /// The part before `://`, if it has the form of a scheme.
    pub fn scheme(&self) -> Option<&str> {
        let (scheme, _) = self.0.split_once("://")?;
        scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.')).then_some(scheme)
    }

    /// Host and port.
    pub fn authority(&self) -> &str {
        let rest = self.0.split_once("://").map_or("", |(_, rest)| rest);
        let authority = &rest[..rest.find(['/', '?', '#']).unwrap_or(rest.len())];
        authority.rsplit_once('@').map_or(authority, |(_, host)| host)
    }

    /// Whether it is `http` or `https` and has a host.
    pub fn is_http(&self) -> bool {
        matches!(self.scheme(), Some("http" | "https")) && !self.authority().is_empty()
    }

    /// With `xxxxx` for a password.
    pub fn redacted(&self) -> String {
        let (scheme, rest) = self.0.split_at(self.0.find("://").map_or(0, |at| at + 3));
        let authority = &rest[..rest.find(['/', '?', '#']).unwrap_or(rest.len())];
        // A password with an unescaped `/`, `?` or `#` ends the authority early, and its beginning can pass for a port.
        let may_be_cut = !authority.starts_with('[') && authority.contains(':');
        let password = if may_be_cut { rest } else { authority }.rsplit_once('@').and_then(|(user, _)| user.split_once(':'));
        match password {
            Some((user, password)) => format!("{scheme}{user}:xxxxx{}", &rest[user.len() + 1 + password.len()..]),
            None => self.0.clone(),
        }
    }
}

impl std::fmt::Debug for WebUrl {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{:?}", self.redacted())
    }
}

impl Setting for WebUrl {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        let text = node.as_text().ok_or_else(|| node.error("expected a URL"))?;
        let is_fine = !text.contains(|character: char| character.is_control() || character == ' ');
        if is_fine { Ok(WebUrl(text.to_owned())) } else { Err(node.error("a URL must have no blanks; write %20")) }
    }

    fn zero() -> Self {
        Self::default()
    }

    fn is_zero(&self) -> bool {
        self.0.is_empty()
    }

    fn write(&self) -> Node {
        Node::from_text(self.redacted())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_hidden() {
        let shown = |url: &str| WebUrl(url.to_owned()).redacted();
        assert_eq!(shown("http://a:b@c:1/d"), "http://a:xxxxx@c:1/d");
        assert_eq!(shown("http://a:p@q@c"), "http://a:xxxxx@c");
        assert_eq!(shown("a:b@c"), "a:xxxxx@c");
        assert_eq!(["http://a:12/q@c", "http://a:p?q@c", "http://a:#q@c", "http://a:p@q/r@c"].map(shown), ["http://a:xxxxx@c"; 4]);
        assert_eq!(["http://c:80/d", "http://[::1]/d@e"].map(shown), ["http://c:80/d", "http://[::1]/d@e"]);
        assert_eq!(shown("https://c/x:y@z"), "https://c/x:y@z");
        assert_eq!(WebUrl("http://a:b@c:1/d".into()).authority(), "c:1");
    }
}
