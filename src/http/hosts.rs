//! The allowed host names of this node, as protection against DNS rebinding: if a site points its name at the node's address after its page
//! has loaded, the browser treats the node as same-origin. etcd has `--host-whitelist` for the same reason.
//!
//! With accounts or TLS no list is needed: the browser has no credentials for the attacker's name, and the certificate does not cover it.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, Uri, header};

use super::App;
use crate::system::process_stats::hostname;

/// The `HOST[:PORT]` that the client requested. HTTP/2 has it in the URI.
pub fn asked<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> Option<&'a str> {
    headers.get(header::HOST).and_then(|host| host.to_str().ok()).or(uri.authority().map(Authority::as_str))
}

/// The requested host name, if it is not one of this node's.
pub fn unknown(app: &App, uri: &Uri, headers: &HeaderMap) -> Option<String> {
    let (name, settings) = (name_in(asked(uri, headers)?), &app.settings);
    let is_known = name.parse::<IpAddr>().is_ok()
        || name.rsplit('.').next() == Some("localhost")
        || settings.tls.web.is_some()
        || settings.web.hosts.iter().any(|known| known == "*" || *known == name)
        || settings.web.external_url.as_ref().is_some_and(|url| name_in(url) == name)
        || name_in(&settings.advertise_http) == name
        || app.node.meta().members.values().any(|member| name_in(&member.http) == name)
        || hostname().eq_ignore_ascii_case(&name);
    (!is_known).then_some(name)
}

/// The host of `[SCHEME://]HOST[:PORT][/PATH]`, in lower case, without brackets or a final dot.
fn name_in(address: &str) -> String {
    let uri = address.parse::<Uri>().ok();
    let host = uri.as_ref().and_then(Uri::host).unwrap_or(address);
    host.trim_start_matches('[').trim_end_matches([']', '.']).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_compared_without_scheme_port_and_case() {
        for (address, name) in
            [("Tern.Example.:9201", "tern.example"), ("https://a.example/tern", "a.example"), ("[::1]:1", "::1"), ("x", "x")]
        {
            assert_eq!(name_in(address), name);
        }
    }
}
