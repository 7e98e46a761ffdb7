//! Follows redirects (RFC 9110, 15.4), as far as the configuration and [`Destinations`] allow.

use std::net::IpAddr;

use bytes::Bytes;
use hyper::Method;
use hyper::header::{self, HeaderName, HeaderValue};

use super::address::{Address, Origin};
use super::answer::{Provenance, Response};
use super::destinations::{Destinations, Failure, is_guarded, is_this_machine};
use super::read_ahead::OUT_OF_MEMORY;
use super::request::Request;
use super::transport::Transport;

/// Marks a request that a redirect has sent to another server. Nodes without accounts refuse it: they trust whoever can reach them, and the
/// server that chose the address may be unable to.
pub const REDIRECTED: HeaderName = HeaderName::from_static("tern-redirected");
/// Marks every request but those of `tern admin` and of a node that joins. Service discovery or an alert's label may have chosen its
/// address, so nodes without accounts take it for no admin call, not even from loopback.
pub const UNPRIVILEGED: HeaderName = HeaderName::from_static("tern-unprivileged");
const REDIRECTS_MAX: usize = 10;
/// The path and query of a redirect, percent-encoded. A connection keeps a buffer of that size, and nginx accepts no more either.
const PATH_BYTES_MAX: usize = 8 << 10;

/// Sends a request, follows redirects, and returns the last response with its body unread.
pub async fn follow(transport: &Transport, mut request: Request) -> Result<Response, String> {
    let allowed = transport.limits.destinations;
    if !transport.limits.is_admin {
        request.headers.insert(UNPRIVILEGED, HeaderValue::from_static("1"));
    }
    let mut response = transport.send(&request, allowed, false).await.map_err(|failure| failure.to_string())?;
    if !transport.follows_redirects || location(&response).is_none() {
        return Ok(response);
    }
    let configured = request.address.origin.clone();
    let mut servers = Vec::new();
    while let Some(location) = location(&response) {
        servers.push(response.extensions().get::<Provenance>().and_then(|provenance| provenance.server));
        if servers.len() > REDIRECTS_MAX {
            return Err(format!("more than {REDIRECTS_MAX} redirects"));
        }
        let next = request.address.join(&location).map_err(|problem| format!("the address of a redirect is not valid: {problem}"))?;
        if next.path.len() > PATH_BYTES_MAX {
            return Err(format!("the address of a redirect has more than {PATH_BYTES_MAX} bytes"));
        }
        let destinations = allowed.after_redirect(destinations(&configured, &servers, &next.origin));
        redirect(&mut request, response.status().as_u16(), next);
        if !is_same_server(&configured, &request.address.origin) {
            request.headers.insert(REDIRECTED, HeaderValue::from_static("1"));
        }
        drop(response);
        response = transport.send(&request, destinations, request.address.origin != configured).await.map_err(without_quotes)?;
        response.extensions_mut().get_or_insert_default::<Provenance>().is_redirected = true;
    }
    Ok(response)
}

/// The same origin, or its upgrade from port 80 to 443.
fn is_same_server(configured: &Origin, next: &Origin) -> bool {
    configured == next || configured.host == next.host && (configured.port(), next.port()) == (80, 443)
}

/// None for a response that is no redirect.
fn location(response: &Response) -> Option<String> {
    let is_redirect = matches!(response.status().as_u16(), 301..=303 | 307 | 308);
    let location = response.headers().get(header::LOCATION).filter(|_| is_redirect)?;
    Some(String::from_utf8_lossy(location.as_bytes()).into_owned())
}

/// The allowed destinations for `next`, after redirects by these `servers`. The configured host may have any address, but a name that first
/// resolved to an ordinary address must not resolve to a link-local or metadata address later. After a redirect by another machine, this
/// applies only to the configured port.
fn destinations(configured: &Origin, servers: &[Option<IpAddr>], next: &Origin) -> Destinations {
    let server = servers.first().copied().flatten();
    if next != configured && servers.iter().any(|later| *later != server && !later.is_some_and(is_this_machine)) {
        return Destinations::RedirectFromElsewhere;
    }
    let is_configured_host = (&next.host, &next.zone) == (&configured.host, &configured.zone);
    if is_configured_host && (next.literal().is_some() || server.is_some_and(is_guarded)) {
        return Destinations::Any;
    }
    if server.is_some_and(is_this_machine) { Destinations::RedirectFromThisMachine } else { Destinations::RedirectFromElsewhere }
}

/// Rewrites a request to follow a redirect. Credentials are not sent to another server.
fn redirect(request: &mut Request, status: u16, next: Address) {
    let (from, to) = (&request.address.origin, &next.origin);
    let is_other_host = from.host != to.host;
    let is_upgrade = !from.is_tls() && to.is_tls();
    let is_other_server = is_other_host || (from.port() != to.port() && !is_upgrade) || (from.is_tls() && !to.is_tls());
    let loses_body = status == 303 || (status < 303 && request.method == Method::POST);
    let stays_behind = |name: &HeaderName, value: &HeaderValue| {
        (is_other_host && value.is_sensitive())
            || (is_other_server && [header::AUTHORIZATION, header::COOKIE, header::HOST].contains(name))
            || (loses_body && [header::CONTENT_TYPE, header::CONTENT_ENCODING, header::CONTENT_LENGTH].contains(name))
    };
    let kept = request.headers.iter().filter(|(name, value)| !stays_behind(name, value));
    request.headers = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    if loses_body {
        (request.method, request.body) = (Method::GET, Bytes::new());
    }
    let user = next.user.or(request.address.user.take().filter(|_| !is_other_server));
    request.address = Address { user, ..next };
}

/// Omits the causes, which may quote the server, for example its certificate.
fn without_quotes(failure: Failure) -> String {
    match failure {
        Failure::Forbidden(rule) => rule.to_owned(),
        Failure::Failed(cause) if cause.ends_with(OUT_OF_MEMORY) => OUT_OF_MEMORY.to_owned(),
        Failure::Failed(_) => "the address that a redirect led to did not answer; configure that address itself to see why".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::web_client::request::header_value;

    fn address(url: &str) -> Address {
        Address::parse(url).expect(url)
    }

    /// Whether a redirect may lead to `next`, if that is at `found`.
    fn is_allowed(configured: &str, server: &str, next: &str, found: &str) -> bool {
        let destinations = destinations(&address(configured).origin, &[server.parse().ok()], &address(next).origin);
        destinations.check(found.parse().expect("an address")).is_ok()
    }

    #[test]
    fn after_a_redirect_this_node_is_still_blamed_for_its_own_lack_of_memory() {
        assert_eq!(without_quotes(Failure::Failed(format!("http2 error: {OUT_OF_MEMORY}"))), OUT_OF_MEMORY);
    }

    #[test]
    fn a_remote_target_leads_neither_to_metadata_nor_to_this_machine() {
        for server in ["10.0.0.1", "behind a proxy"] {
            for next in
                ["http://169.254.169.254/", "http://2852039166/", "http://0x7f.1:9201/", "http://[::1]/", "http://0/", "http://localhost/"]
            {
                let literal = address(next).origin.literal().expect(next);
                assert!(!is_allowed("http://app/", server, next, &literal.to_string()), "{next}");
            }
            for next in ["http://other/", "http://app:9201/"] {
                assert!(is_allowed("http://app/", server, next, "10.0.0.2") && !is_allowed("http://app/", server, next, "127.0.0.1"));
            }
        }
    }

    #[test]
    fn a_target_at_a_link_local_address_may_lead_to_itself() {
        for configured in ["http://169.254.20.10/metrics", "http://dns-cache/metrics"] {
            assert!(is_allowed(configured, "169.254.20.10", configured, "169.254.20.10"));
            assert!(!is_allowed(configured, "169.254.20.10", "http://169.254.169.254/", "169.254.169.254"));
        }
    }

    #[test]
    fn a_remote_server_in_the_middle_does_not_lead_to_this_machine() {
        let (near, far) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([10, 0, 0, 1]));
        let configured = address("http://127.0.0.1:9100/").origin;
        let allows = |servers: &[Option<IpAddr>], next: &str| destinations(&configured, servers, &address(next).origin).check(near).is_ok();
        for next in ["http://127.0.0.1:9201/", "http://localhost:9201/"] {
            assert!(allows(&[Some(near), Some(near)], next), "{next}");
            assert!(!allows(&[Some(near), Some(far)], next) && !allows(&[Some(near), None, Some(near)], next), "{next}");
        }
        assert!(allows(&[Some(near), Some(far)], "http://127.0.0.1:9100/back"));
    }

    #[test]
    fn secrets_do_not_follow_to_another_server() {
        let mut request = Request::new(Method::POST, "http://name:password@a/").expect("valid");
        for name in ["x-consul-token", "authorization"] {
            request.headers.insert(name, header_value("secret").expect("a value"));
        }
        for (status, next, expected) in [
            (307, "https://a:8443/", (Method::POST, 2, true)),
            (307, "https://a:1/", (Method::POST, 1, false)),
            (302, "https://b/", (Method::GET, 0, false)),
        ] {
            redirect(&mut request, status, address(next));
            assert_eq!((request.method.clone(), request.headers.len(), request.address.user.is_some()), expected, "{next}");
        }
    }

    #[test]
    fn only_a_receiver_on_this_machine_leads_a_notification_to_loopback() {
        for allow_link_local in [false, true] {
            for (server, may_reach_loopback) in [("10.0.0.1", false), ("127.0.0.1", true)] {
                let of_redirect = destinations(&address("http://hook/").origin, &[server.parse().ok()], &address("http://other/").origin);
                let allowed = Destinations::Notifications { allow_link_local }.after_redirect(of_redirect);
                let found = [[127, 0, 0, 1], [169, 254, 1, 1], [10, 0, 0, 2]].map(|address: [u8; 4]| allowed.check(address.into()).is_ok());
                assert_eq!(found, [may_reach_loopback, allow_link_local, true], "{server}");
            }
        }
    }
}
