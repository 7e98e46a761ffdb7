//! Authentication, authorization and protection against cross-site request forgery, checked before a request reaches its handler.
//!
//! With `auth.file` every request needs credentials, and each group of paths requires a role. Independently of that, a state-changing
//! request is rejected when the browser reports that another site sent it (`Sec-Fetch-Site`, `Origin`): a browser runs any page's requests
//! with its stored credentials and from its own machine. Other clients send neither header and need no CSRF token. `hosts` decides which
//! host names belong to this node.

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};

use super::App;
use crate::auth::{self, AuthFailure, Authenticator, Identity, Role};
use crate::fairness::Client;
use crate::http::failure::native::NativeFailure;
use crate::http::failure::plain::PlainFailure;
use crate::http::failure::{add_retry_after, is_native};
use crate::http::hosts;
use crate::http::params::Params;
use crate::http::transport::client::PeerAddress;
use crate::web_client::{REDIRECTED, UNPRIVILEGED};

/// The permission that a group of paths requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Any account.
    Account,
    Role(Role),
}

/// Identifies the client, or returns the error response. Adds an [`Identity`] to the request's extensions.
pub async fn check(app: &App, need: Need, request: &mut Request) -> Result<Client, Box<Response>> {
    let peer = request.extensions().get::<PeerAddress>().copied().unwrap_or(PeerAddress(([0, 0, 0, 0], 0).into()));
    let changes_something = matches!(need, Need::Role(Role::Write | Role::Admin)) && !request.method().is_safe();
    if changes_something && !may_change(request.method(), request.uri(), request.headers(), app) {
        return Err(refusal(request.uri(), Refused::OtherSite).into());
    }
    let address = peer.client(request.headers(), &app.settings.web.trusted_proxies);
    let Some(accounts) = &app.accounts else {
        if request.headers().contains_key(REDIRECTED) {
            return Err(refusal(request.uri(), Refused::Redirected).into());
        }
        if need == Need::Role(Role::Admin) && request.headers().contains_key(UNPRIVILEGED) {
            return Err(refusal(request.uri(), Refused::Unprivileged).into());
        }
        // Local admin reads are rejected for unknown host names even without browser headers: a script can hide that it runs in a browser.
        let is_local_only = need == Need::Role(Role::Admin) && request.method().is_safe() && peer.0.ip().to_canonical().is_loopback();
        if (is_local_only || is_same_origin_browser(request))
            && let Some(host) = hosts::unknown(app, request.uri(), request.headers())
        {
            return Err(refusal(request.uri(), Refused::UnknownHost(host)).into());
        }
        return Ok(Client::Remote { address, account: None });
    };
    match permit(accounts, need, address, request.uri(), request.headers()).await {
        Ok(identity) => {
            let account = Some(identity.name.as_str().into());
            request.extensions_mut().insert(identity);
            Ok(Client::Remote { address, account })
        }
        Err(refused) => {
            log_auth_failure(request, &refused, app);
            Err(refusal(request.uri(), refused).into())
        }
    }
}

/// Whether a browser sent the request from a page of the requested host. Browsers send `Origin` with every method but GET and HEAD. Grafana
/// forwards its user's `Sec-Fetch-Site` to a data source, but with its own `User-Agent`.
fn is_same_origin_browser(request: &Request) -> bool {
    let headers = request.headers();
    let is_agent = |name: &str| headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(name.as_bytes()));
    let is_browser = headers.contains_key(header::ORIGIN)
        || (headers.contains_key("sec-fetch-site") && !is_agent("Grafana/"))
        || (request.method().is_safe() && is_agent("Mozilla/"));
    let origin = headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok());
    // A page that sends no referrer has the origin `null`, also for its own host.
    is_browser && (origin == Some("null") || is_same_site(request.uri(), headers, origin))
}

/// Why a request is denied.
#[derive(Debug)]
enum Refused {
    Unknown(AuthFailure),
    /// The account is valid but lacks the role.
    Role {
        identity: Identity,
        role: Role,
    },
    OtherSite,
    UnknownHost(String),
    /// See [`REDIRECTED`].
    Redirected,
    /// See [`UNPRIVILEGED`].
    Unprivileged,
}

async fn permit(accounts: &Authenticator, need: Need, address: IpAddr, uri: &Uri, headers: &HeaderMap) -> Result<Identity, Refused> {
    let in_address = influx_authorization(uri);
    let authorization = in_address.as_deref().map(str::as_bytes).or(headers.get(header::AUTHORIZATION).map(HeaderValue::as_bytes));
    let identity = accounts.identify(address, authorization).await.map_err(Refused::Unknown)?;
    match need {
        Need::Role(role) if !identity.roles.allow(role) => Err(Refused::Role { identity, role }),
        _ => Ok(identity),
    }
}

/// Converts `u=USER&p=PASSWORD`, or `p=TOKEN` alone, as InfluxDB 1 clients send them, to an `Authorization` value. URLs end up in proxy
/// logs, so these parameters are accepted on InfluxDB's paths only; Tern logs only the path of a URL.
fn influx_authorization(uri: &Uri) -> Option<String> {
    let path = uri.path().strip_prefix("/influx").unwrap_or(uri.path());
    let query = uri.query().filter(|_| matches!(path, "/write" | "/api/v2/write" | "/query" | "/ping" | "/health"))?;
    // The request's memory is not accounted for yet, so other parameters are not copied.
    let parameter = |name: &str| {
        let field = query.split('&').find(|field| field.split_once('=').is_some_and(|(found, _)| found == name))?;
        Params::from_query(field).get(name).filter(|value| !value.is_empty()).map(str::to_owned)
    };
    let secret = parameter("p")?;
    Some(parameter("u").map_or_else(|| format!("Bearer {secret}"), |user| auth::basic(&user, &secret)))
}

/// Logs wrong credentials, rate-limited.
fn log_auth_failure(request: &Request, refused: &Refused, app: &App) {
    if matches!(refused, Refused::Unknown(AuthFailure::Wrong)) && app.wrong_credentials.is_due() {
        let peer = request.extensions().get::<PeerAddress>().map(|peer| peer.0.to_string()).unwrap_or_default();
        tracing::warn!(peer, path = request.uri().path(), "authentication failed: wrong credentials");
    }
}

fn refusal(uri: &Uri, refused: Refused) -> Response {
    let (status, text, hint) = match &refused {
        Refused::Unknown(failure @ AuthFailure::Busy) => (StatusCode::SERVICE_UNAVAILABLE, failure.to_string(), "try again later"),
        Refused::Unknown(failure) => (StatusCode::UNAUTHORIZED, failure.to_string(), "see deploy/README.md, \"Securing it\""),
        Refused::Role { identity, role } => {
            let text = format!("this needs the role {role}; {} has {}", identity.name, identity.roles);
            (StatusCode::FORBIDDEN, text, "ask with another account, or give this one the role in auth.file")
        }
        Refused::OtherSite => {
            let text = "a page of another site sent this request".to_string();
            (StatusCode::FORBIDDEN, text, "send it from a program, or name the page's origin in web.cors_origin")
        }
        Refused::Redirected => {
            // Not 403, after which `remote_write` would drop its samples.
            let text = "a node without accounts takes no request of Tern that another server has redirected to it".to_string();
            (StatusCode::LOOP_DETECTED, text, "configure this node's address itself")
        }
        Refused::Unprivileged => {
            let text = "a node without accounts takes no admin call from a scrape or a notification".to_string();
            (StatusCode::FORBIDDEN, text, "use tern admin, or an account with the role admin")
        }
        Refused::UnknownHost(host) => {
            let text = format!("{host:?} is not known as a name of this node");
            (StatusCode::FORBIDDEN, text, "add it to web.hosts (--web-hosts), or use the node's IP address")
        }
    };
    let mut response = if is_native(uri.path()) {
        NativeFailure::new(status, text, hint).into_response()
    } else {
        PlainFailure::new(status, format!("{text}; {hint}")).into_response()
    };
    match status {
        StatusCode::UNAUTHORIZED => {
            for challenge in [r#"Basic realm="tern", charset="UTF-8""#, r#"Bearer realm="tern""#] {
                response.headers_mut().append(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
            }
        }
        StatusCode::SERVICE_UNAVAILABLE => add_retry_after(&mut response),
        _ => {}
    }
    // The unread rest of the body would be parsed as the next request.
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Whether the request comes from no web page, from a page of this server, or from an origin that `web.cors_origin` allows.
fn may_change(method: &Method, uri: &Uri, headers: &HeaderMap, app: &App) -> bool {
    debug_assert!(!method.is_safe());
    let allowed = &app.settings.web.cors_origin;
    let origin = headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok());
    let is_named = allowed.pattern() != ".*" && origin.is_some_and(|origin| allowed.is_match(origin));
    is_named || is_same_site(uri, headers, origin)
}

fn is_same_site(uri: &Uri, headers: &HeaderMap, origin: Option<&str>) -> bool {
    match headers.get("sec-fetch-site").map(HeaderValue::as_bytes) {
        Some(b"same-origin" | b"none") => return true,
        Some(_) => return false,
        None => {}
    }
    // For older browsers, and for all browsers over plain HTTP.
    if !headers.contains_key(header::ORIGIN) {
        return true;
    }
    let from = origin.and_then(|origin| origin.split_once("://")).map(|(_, host)| host);
    from.is_some() && from == hosts::asked(uri, headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn same_site(pairs: &[(&'static str, &'static str)]) -> bool {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.insert(*name, HeaderValue::from_static(value));
        }
        let origin = headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok()).map(str::to_string);
        is_same_site(&Uri::from_static("/-/quit"), &headers, origin.as_deref())
    }

    #[test]
    fn programs_and_own_pages_are_told_from_other_sites() {
        assert!(same_site(&[]), "curl");
        assert!(same_site(&[("sec-fetch-site", "same-origin"), ("origin", "http://tern:9201"), ("host", "tern:9201")]));
        assert!(same_site(&[("sec-fetch-site", "none")]), "typed by hand");
        assert!(same_site(&[("origin", "http://tern:9201"), ("host", "tern:9201")]), "an older browser");
        for other in [
            &[("sec-fetch-site", "cross-site")][..],
            &[("sec-fetch-site", "same-site"), ("origin", "http://tern:9201"), ("host", "tern:9201")],
            &[("origin", "http://tern:9202"), ("host", "tern:9201")],
            &[("origin", "null"), ("host", "tern:9201")],
            &[("origin", "http://evil.example")],
        ] {
            assert!(!same_site(other), "{other:?}");
        }
    }

    #[test]
    fn refusals_have_the_form_of_their_path() {
        let native = refusal(&Uri::from_static("/ingest/metrics"), Refused::Unknown(AuthFailure::Missing));
        assert_eq!(native.headers()[header::CONTENT_TYPE], "application/json");
        assert_eq!(native.headers().get_all(header::WWW_AUTHENTICATE).iter().count(), 2);
        let plain = refusal(&Uri::from_static("/api/v1/query"), Refused::Unknown(AuthFailure::Busy));
        assert!(plain.headers().contains_key(header::RETRY_AFTER));
        assert_eq!(plain.headers().get_all(header::RETRY_AFTER).iter().count(), 1);
    }
}
