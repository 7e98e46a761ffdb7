//! The Pushgateway API: `PUT`, `POST` and `DELETE /metrics/job/JOB/NAME/VALUE/…`, and the same under `/api/v1/import/prometheus`, where
//! VictoriaMetrics has them. There a body with timestamps is imported as it is, and no group is created.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{self, HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use formats::url_labels::grouping_labels;
use percent_encoding::percent_decode_str;
use scraping::exposition::Format;
use scraping::exposition::protocol::format_of_answer;

use crate::http::App;
use crate::http::failure::plain::PlainFailure;
use crate::http::failure::{Failure, Kind};
use crate::http::params::Params;
use crate::http::prometheus::labels::unescape_name;
use crate::http::transport::body::Upload;
use crate::http::write::extra_labels::extra_labels;
use crate::http::write::request::content_encoding;
use crate::http::write::text::write_text;
use crate::push::{Body, Grouping, Method, PushFailure, Request};

const IMPORT_PREFIX: &str = "/api/v1/import/prometheus";

/// Responds with 200 to a push and 202 to a deletion, the only statuses that client libraries accept as success. Errors are plain text.
pub async fn change(
    State(app): State<Arc<App>>,
    method: http::Method,
    headers: HeaderMap,
    uri: Uri,
    mut upload: Upload,
) -> Result<Response, PlainFailure> {
    let params = Params::from_query(uri.query().unwrap_or(""));
    let below_import = uri.path().strip_prefix(IMPORT_PREFIX);
    let grouping = grouping(below_import.unwrap_or(uri.path()), &params)?;
    let method = match method {
        http::Method::PUT => Method::Put,
        http::Method::DELETE => Method::Delete,
        _ => Method::Post,
    };
    let request = Request { origin: Arc::clone(&upload.origin), method, grouping: grouping.clone(), expire: expire(&params)? };
    if method == Method::Delete {
        // So that its body is not kept while the deletion waits.
        drop(upload);
        app.pushes.change(request, None).await.map_err(failure)?;
        return Ok(StatusCode::ACCEPTED.into_response());
    }
    let bytes = upload.read_counted(app.settings.ingest.body_bytes).await.map_err(Failure::from)?;
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let format = format_of_answer(content_type, None).unwrap_or(Format::Text);
    let body =
        Body { bytes: bytes.clone(), encoding: content_encoding(&headers).to_owned(), format, may_be_import: below_import.is_some() };
    let pushed = match body.may_be_import && params.get("timestamp").is_some() {
        true => Err(PushFailure::IsImport),
        false => app.pushes.change(request, Some(body)).await,
    };
    if pushed == Err(PushFailure::IsImport) {
        upload.put_back(bytes);
        let labels = grouping.labels().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let imported = write_text(&app, &headers, upload, &params, labels).await;
        let mut response = imported.map_err(|failure| PlainFailure::new(failure.status, failure.error))?;
        if response.status().is_success() {
            *response.status_mut() = StatusCode::OK;
        }
        return Ok(response);
    }
    pushed.map_err(failure)?;
    Ok(StatusCode::OK.into_response())
}

/// The grouping key from the raw path, in which an encoded slash is part of a value. Labels from `extra_label` are added to the key and
/// take precedence, the first of each name winning: a proxy uses them to isolate its tenants' groups.
fn grouping(path: &str, params: &Params) -> Result<Grouping, PlainFailure> {
    let decoded = path.trim_matches('/').split('/').map(|part| percent_decode_str(part).decode_utf8().map(|part| part.into_owned()));
    let parts: Vec<String> = decoded.collect::<Result<_, _>>().map_err(|error| PlainFailure::bad_request(format!("the path: {error}")))?;
    let mut labels = grouping_labels(&parts).map_err(PlainFailure::bad_request)?;
    for (name, _) in &mut labels {
        if let Some(unescaped) = unescape_name(name) {
            *name = unescaped;
        }
        if name.starts_with("__") {
            return Err(PlainFailure::bad_request(format!("improper label name {name:?}: names that begin with __ are reserved")));
        }
    }
    let extra = extra_labels(params).map_err(|failure| PlainFailure::bad_request(failure.error))?;
    Grouping::new(labels.into_iter().chain(extra.into_iter().rev())).map_err(PlainFailure::bad_request)
}

fn expire(params: &Params) -> Result<Option<Duration>, Failure> {
    let duration = |ms| u64::try_from(ms).map(Duration::from_millis).map_err(|_| Failure::parameter("expire", "it must not be negative"));
    params.duration_ms("expire")?.map(duration).transpose()
}

fn failure(failure: PushFailure) -> Failure {
    match failure {
        PushFailure::Decode(error) => error.into(),
        PushFailure::Invalid(_) | PushFailure::IsImport => Failure::bad_data(failure.to_string()),
        PushFailure::Unavailable(reason) => Failure::new(Kind::Unavailable, reason),
        PushFailure::Internal(reason) => Failure::new(Kind::Internal, reason),
    }
}
