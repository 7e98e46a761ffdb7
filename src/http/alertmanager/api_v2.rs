//! Alertmanager's API version 2, for amtool, Grafana and Prometheus servers that send alerts. `alerting::manager::api` implements the
//! calls.

use std::sync::Arc;

use axum::extract::{Extension, Path, RawQuery, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use proto::alerting::{ApiAnswer, ApiCall};
use serde_json::json;

use crate::fairness::Client;
use crate::http::App;
use crate::http::failure::add_retry_after;
use crate::http::other_systems;
use crate::http::transport::body::Received;

/// `GET /api/v2/…`
pub async fn read(
    State(app): State<Arc<App>>,
    Path(path): Path<String>,
    Extension(client): Extension<Client>,
    RawQuery(query): RawQuery,
) -> Response {
    let call = ApiCall { method: "GET".to_string(), path: format!("/{path}"), query: query.unwrap_or_default(), ..ApiCall::default() };
    answer(&app, ApiCall { sender: client.to_string(), ..call }).await
}

/// Every other method.
pub async fn write(
    State(app): State<Arc<App>>,
    Path(path): Path<String>,
    Extension(client): Extension<Client>,
    method: Method,
    headers: HeaderMap,
    body: Received,
) -> Response {
    let body = body.bytes().clone();
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).map(str::to_string);
    let random = rand::random::<[u8; 16]>().to_vec().into();
    let sender = client.to_string();
    let (method, path) = (method.to_string(), format!("/{path}"));
    answer(&app, ApiCall { method, path, content_type, body, random, sender, ..ApiCall::default() }).await
}

async fn answer(app: &App, call: ApiCall) -> Response {
    // InfluxDB's API also uses `/api/v2`.
    if let Some(advice) = other_systems::known_advice(&format!("/api/v2{:.100}", call.path)) {
        return refusal(StatusCode::NOT_FOUND, advice);
    }
    let mut response = app.alertmanager.call(call).await.map_or_else(|cause| refusal(StatusCode::SERVICE_UNAVAILABLE, &cause), response);
    if response.status() == StatusCode::SERVICE_UNAVAILABLE {
        add_retry_after(&mut response);
    }
    response
}

fn response(answer: ApiAnswer) -> Response {
    let status = u16::try_from(answer.status).ok().and_then(|status| StatusCode::from_u16(status).ok());
    let mut response = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(allow) = answer.allow.and_then(|allow| HeaderValue::try_from(allow).ok()) {
        headers.insert(header::ALLOW, allow);
    }
    if let Some(body) = answer.body {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        *response.body_mut() = body.into();
    }
    response
}

fn refusal(status: StatusCode, message: &str) -> Response {
    let body = json!({"code": status.as_u16(), "message": message}).to_string();
    response(ApiAnswer { status: status.as_u16().into(), body: Some(body.into()), allow: None })
}
