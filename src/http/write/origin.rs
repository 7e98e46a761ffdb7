//! Identifies the sender of each write request, and records requests that are rejected before their samples reach the writer.

use std::sync::Arc;
use std::time::Duration;

use axum::body::HttpBody;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use formats::decode_error::excerpt;

use crate::fairness::Client;
use crate::http::transport::answer::with_body;
use crate::http::transport::client::PeerAddress;
use crate::http::{App, other_systems};
use crate::ingest::origin::{Origin, Protocol};
use crate::ingest::refusals::RefusalCause;

/// A write path is still recognised after a wrong prefix of fewer than this many segments.
const PREFIX_SEGMENTS_MAX: usize = 8;

/// Marks the response to a request that has passed the gate.
#[derive(Clone)]
struct Admitted;

/// Middleware, inside the gate, for every handler that takes an `Upload`.
pub async fn track(State(app): State<Arc<App>>, mut request: Request, next: Next) -> Response {
    let protocol = protocol_of(request.uri().path()).filter(|_| !request.method().is_safe());
    let (Some(protocol), Some(client)) = (protocol, request.extensions().get::<Client>()) else { return next.run(request).await };
    let origin = Arc::new(Origin::new(protocol, client.clone(), user_agent(request.headers())));
    request.extensions_mut().insert(Arc::clone(&origin));
    let mut response = next.run(request).await;
    response.extensions_mut().insert(Admitted);
    if !is_final(response.status()) || origin.last_refusal(Duration::MAX).is_some() {
        return response;
    }
    let cause = match response.status() {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => RefusalCause::Denied,
        StatusCode::PAYLOAD_TOO_LARGE => RefusalCause::TooLarge,
        _ => RefusalCause::Malformed,
    };
    record(&app, &origin, cause, response).await
}

/// Middleware around all routes: records the writes that do not pass the gate, for example because of wrong credentials or an unknown
/// tenant.
pub async fn track_denied(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    let (method, path) = (request.method(), request.uri().path());
    if method.is_safe() && request.body().is_end_stream() {
        return next.run(request).await;
    }
    let routed = protocol_of(other_systems::own_path(method, path).as_deref().unwrap_or(path));
    let protocol = routed.or_else(|| intended_protocol(path, request.headers()).filter(|_| method != "DELETE"));
    let (Some(protocol), Some(peer)) = (protocol, request.extensions().get::<PeerAddress>()) else { return next.run(request).await };
    let address = peer.client(request.headers(), &app.settings.web.trusted_proxies);
    let origin = Origin::new(protocol, Client::Remote { address, account: None }, user_agent(request.headers()));
    let response = next.run(request).await;
    // Another route may have a name in its path that looks like a write.
    let is_write = routed.is_some() || protocol == Protocol::RemoteWrite || matches!(response.status().as_u16(), 401 | 403..=405);
    if !is_write || !is_final(response.status()) || response.extensions().get::<Admitted>().is_some() {
        return response;
    }
    // Any client can cause these. The refusal log counts them all as one client's, so that they do not evict other senders' entries.
    record(&app, &origin, RefusalCause::Denied, response).await
}

/// The protocol of a request that seems to send samples to a wrong address.
fn intended_protocol(path: &str, headers: &HeaderMap) -> Option<Protocol> {
    let (path, agent) = (path.trim_end_matches('/'), headers.get(header::USER_AGENT).map_or(&[][..], |agent| agent.as_bytes()));
    if headers.contains_key("x-prometheus-remote-write-version") {
        return Some(Protocol::RemoteWrite);
    }
    if agent.starts_with(b"OTel") || agent.starts_with(b"OpenTelemetry") {
        let is_other_signal = ["logs", "trace", "profiles"].iter().any(|signal| path.contains(signal));
        return (!is_other_signal).then_some(Protocol::Otlp);
    }
    let path = path.strip_suffix("_lp").unwrap_or(path);
    path.match_indices('/').take(PREFIX_SEGMENTS_MAX).find_map(|(at, _)| protocol_of(&path[at..]))
}

/// The protocol of each route that takes samples.
fn protocol_of(path: &str) -> Option<Protocol> {
    const PUSHES: [&str; 3] = ["/metrics/job/", "/metrics/job@base64/", "/api/v1/import/prometheus/"];
    Some(match path {
        "/ingest/metrics" => Protocol::Native,
        "/api/v1/import" => Protocol::JsonLines,
        "/api/v1/import/csv" => Protocol::Csv,
        "/api/v1/import/prometheus" => Protocol::Text,
        "/api/v1/write" => Protocol::RemoteWrite,
        "/api/v1/otlp/v1/metrics" | "/otlp/v1/metrics" | "/opentelemetry/v1/metrics" | "/v1/metrics" => Protocol::Otlp,
        "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export" => Protocol::Otlp,
        "/write" | "/api/v2/write" | "/influx/write" | "/influx/api/v2/write" => Protocol::Influx,
        _ if PUSHES.iter().any(|start| path.starts_with(start)) => Protocol::Push,
        _ => return None,
    })
}

fn user_agent(headers: &HeaderMap) -> String {
    headers.get(header::USER_AGENT).map_or_else(String::new, |value| excerpt(value.as_bytes()))
}

/// Whether senders drop the request. Prometheus and OTLP exporters retry only after 429 and 5xx, not after 408.
fn is_final(status: StatusCode) -> bool {
    status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS
}

/// Records a request with the text of its response as the example.
async fn record(app: &App, origin: &Origin, cause: RefusalCause, response: Response) -> Response {
    let status = response.status();
    let (response, body) = with_body(response).await;
    app.writer.refusals().record_request(origin, cause, &format!("{status}: {}", String::from_utf8_lossy(&body).trim()));
    response
}
