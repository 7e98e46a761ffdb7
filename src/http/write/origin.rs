//! Identifies the sender of each write request, and records requests that are rejected before their samples reach the writer.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use formats::decode_error::excerpt;

use crate::fairness::Client;
use crate::http::transport::answer::with_body;
use crate::ingest::origin::{Origin, Protocol};
use crate::ingest::refusal_log::RefusalLog;
use crate::ingest::refusals::RefusalCause;

/// Middleware, inside the gate, for every handler that takes an `Upload`.
pub async fn track(log: Arc<RefusalLog>, protocol: Protocol, mut request: Request, next: Next) -> Response {
    let Some(client) = request.extensions().get::<Client>().cloned() else { return next.run(request).await };
    let user_agent = request.headers().get(header::USER_AGENT).map_or_else(String::new, |value| excerpt(value.as_bytes()));
    let origin = Arc::new(Origin::new(protocol, client, user_agent));
    request.extensions_mut().insert(Arc::clone(&origin));
    let response = next.run(request).await;
    let status = response.status();
    // Senders retry after 408 and 429.
    let is_final = status.is_client_error() && ![StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status);
    if !is_final || origin.last_refusal(Duration::MAX).is_some() {
        return response;
    }
    let (response, body) = with_body(response).await;
    let cause = if status == StatusCode::PAYLOAD_TOO_LARGE { RefusalCause::TooLarge } else { RefusalCause::Malformed };
    log.record_request(&origin, cause, &format!("{status}: {}", String::from_utf8_lossy(&body).trim()));
    response
}
