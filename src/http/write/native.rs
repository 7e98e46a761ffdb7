//! `POST /ingest/metrics`: writes of the native API.

use std::sync::Arc;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use formats::native_json;

use crate::clock;
use crate::http::App;
use crate::http::failure::native::NativeFailure;
use crate::http::transport::body::Upload;
use crate::http::write::log_entries;
use crate::http::write::request::{LAST_WINS, content_encoding, write};

const HINT: &str =
    r#"send a JSON array or lines of {"name": "http_requests", "labels": {"service": "auth"}, "timestamp": 1700000000, "value": 1}"#;

pub async fn metrics(State(app): State<Arc<App>>, headers: HeaderMap, body: Upload) -> Result<Response, NativeFailure> {
    let now_ms = clock::now_ms();
    let written = write(&app, content_encoding(&headers), body, LAST_WINS, move |body, columns| {
        native_json::decode(&body, now_ms, columns)?;
        Ok(body)
    });
    let report = written.await.map_err(|failure| NativeFailure::of_write(failure, HINT))?;
    Ok(log_entries::answer(&report, HINT))
}
