//! The names of this node, against DNS rebinding: a site whose name is pointed at the node's address after its page was loaded is the
//! node's own site to a browser. etcd has `--host-whitelist` for the same reason.
//!
//! With accounts or TLS no list is needed: a browser has no credentials for that other name, and the certificate does not hold it.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, Uri, header};

use super::App;

/// `HOST[:PORT]` as the client has named it. HTTP/2 has it in the address.
pub fn asked<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> Option<&'a str> {
    headers.get(header::HOST).and_then(|host| host.to_str().ok()).or(uri.authority().map(Authority::as_str))
}

/// The name that the client has used, if it is none of this node's.
pub fn unknown(app: &App, uri: &Uri, headers: &HeaderMap) -> Option<String> {
    let (name, settings) = (name_in(asked(uri, headers)?), &app.settings);
    let is_known = name.parse::<IpAddr>().is_ok()
        || name.rsplit('.').next() == Some("localhost")
        || settings.tls.web.is_some()
        || settings.web.hosts.iter().any(|known| known == "*" || *known == name)
        || settings.web.external_url.as_ref().is_some_and(|url| name_in(url) == name)
        || name_in(&settings.advertise_http) == name
        || app.node.meta().members.values().any(|member| name_in(&member.http) == name)
        || std::fs::read_to_string("/proc/sys/kernel/hostname").is_ok_and(|own| own.trim().eq_ignore_ascii_case(&name));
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
