//! `POST /api/v1/import/prometheus`: the text format, read as one request.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, Uri, header};
use axum::response::Response;
use formats::text_import;
use scraping::exposition::protocol::format_of_answer;

use crate::clock;
use crate::http::App;
use crate::http::failure::native::NativeFailure;
use crate::http::params::Params;
use crate::http::transport::body::Upload;
use crate::http::write::log_entries;
use crate::http::write::request::{LAST_WINS, content_encoding, write};

const HINT: &str = "send lines of the Prometheus text format: http_requests{service=\"auth\"} 1 1700000000000";

/// `POST /api/v1/import/prometheus`: the text format, or OpenMetrics or protobuf by its content type.
pub async fn prometheus(State(app): State<Arc<App>>, headers: HeaderMap, uri: Uri, body: Upload) -> Result<Response, NativeFailure> {
    let params = Params::from_query(uri.query().unwrap_or(""));
    write_text(&app, &headers, body, &params, Vec::new()).await
}

/// Imports a body once; every series of it gets `labels`.
pub async fn write_text(
    app: &App,
    headers: &HeaderMap,
    body: Upload,
    params: &Params,
    labels: Vec<(String, String)>,
) -> Result<Response, NativeFailure> {
    let now_ms = match params.get("timestamp") {
        Some(text) => text.parse().map_err(|_| NativeFailure::bad_request(format!("timestamp {text:?} is not milliseconds"), HINT))?,
        None => clock::now_ms(),
    };
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let declared = format_of_answer(content_type, None).ok();
    let written = write(app, content_encoding(headers), body, LAST_WINS, move |body, columns| {
        let format = declared.unwrap_or_else(|| text_import::guess_format(&body));
        text_import::decode(format, &body, now_ms, columns)?;
        columns.set_labels(&body, &labels)?;
        Ok(body)
    });
    let report = written.await.map_err(|failure| NativeFailure::of_write(failure, HINT))?;
    Ok(log_entries::answer(&report, HINT))
}
