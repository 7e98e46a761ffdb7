//! `POST /v1/metrics`: OpenTelemetry metrics over HTTP, as protobuf or JSON; and the same over gRPC.
//!
//! Responses follow <https://opentelemetry.io/docs/specs/otlp/#otlphttp-response>: `ExportMetricsServiceResponse` with 200, in the
//! request's encoding, and a `Status` with every error. Points that cannot be stored are dropped and reported as a partial success; when
//! none could be stored the status is 400. Only 503 asks the sender to retry.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use formats::otlp;
use prost::Message;
use serde_json::json;

use crate::http::App;
use crate::http::failure::plain::PlainFailure;
use crate::http::failure::{Failure, add_retry_after};
use crate::http::transport::body::Upload;
use crate::http::write::request::{FIRST_WINS, content_encoding, labels_of, write};
use crate::ingest::bounds::Bounds;
use crate::ingest::write_report::WriteReport;

/// The encoding of a request and its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Protobuf,
    Json,
}

/// `ExportMetricsServiceResponse`
#[derive(Clone, PartialEq, Message)]
struct Success {
    #[prost(message, optional, tag = "1")]
    partial: Option<Partial>,
}

/// `ExportMetricsPartialSuccess`
#[derive(Clone, PartialEq, Message)]
struct Partial {
    #[prost(int64, tag = "1")]
    rejected_data_points: i64,
    #[prost(string, tag = "2")]
    error_message: String,
}

/// `google.rpc.Status`, whose code the protocol does not use.
#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
}

impl Form {
    fn negotiate(headers: &HeaderMap) -> Result<Form, String> {
        let value = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
        match value.split(';').next().unwrap_or("").trim() {
            "application/x-protobuf" => Ok(Form::Protobuf),
            "application/json" => Ok(Form::Json),
            _ => Err(format!("unsupported content type: {value}, supported: [application/json, application/x-protobuf]")),
        }
    }

    fn content_type(self) -> &'static str {
        match self {
            Form::Protobuf => "application/x-protobuf",
            Form::Json => "application/json",
        }
    }

    fn respond(self, status: StatusCode, body: Vec<u8>) -> Response {
        (status, [(header::CONTENT_TYPE, self.content_type())], body).into_response()
    }

    fn success(self, partial: Option<Partial>) -> Response {
        let body = match self {
            Form::Protobuf => Success { partial }.encode_to_vec(),
            Form::Json => match partial {
                None => b"{}".to_vec(),
                // 64-bit integers are strings in protobuf's JSON.
                Some(Partial { rejected_data_points, error_message }) => {
                    let rejected = rejected_data_points.to_string();
                    json!({"partialSuccess": {"rejectedDataPoints": rejected, "errorMessage": error_message}}).to_string().into_bytes()
                }
            },
        };
        self.respond(StatusCode::OK, body)
    }

    fn failure(self, status: StatusCode, message: String) -> Response {
        let body = match self {
            Form::Protobuf => Status { message }.encode_to_vec(),
            Form::Json => json!({"message": message}).to_string().into_bytes(),
        };
        let mut response = self.respond(status, body);
        if status == StatusCode::SERVICE_UNAVAILABLE {
            add_retry_after(&mut response);
        }
        response
    }
}

pub async fn metrics(State(app): State<Arc<App>>, headers: HeaderMap, body: Upload) -> Response {
    let form = match Form::negotiate(&headers) {
        Ok(form) => form,
        Err(text) => return (StatusCode::UNSUPPORTED_MEDIA_TYPE, text).into_response(),
    };
    match try_write(&app, form, content_encoding(&headers), body).await {
        Ok(report) => answer(form, &report),
        Err(failure) => form.failure(failure.kind.status(), failure.text),
    }
}

/// `MetricsService/Export`. The listener converts the response to gRPC (`transport::grpc`).
pub async fn export(State(app): State<Arc<App>>, headers: HeaderMap, mut body: Upload) -> Result<Response, PlainFailure> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    if !matches!(text("content-type"), Some("application/grpc" | "application/grpc+proto")) {
        let text = "this path takes gRPC with protobuf; send OTLP over HTTP to /v1/metrics";
        return Err(PlainFailure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
    }
    let is_compressed = body.begin_grpc_message().await.map_err(Failure::from)?;
    let encoding = text("grpc-encoding").filter(|_| is_compressed).unwrap_or("");
    let report = try_write(&app, Form::Protobuf, encoding, body).await?;
    Ok(Form::Protobuf.success(partial_success(&report).map_err(PlainFailure::bad_request)?))
}

async fn try_write(app: &App, form: Form, encoding: &str, body: Upload) -> Result<WriteReport, Failure> {
    let translation = app.settings.otlp.clone();
    let lookback = app.settings.query.lookback;
    let bounds = Bounds::now(app.settings.storage.retention, &app.settings.ingest);
    let start_times = app.otlp_start_times.with_labels(&labels_of(&body)?);
    let written = write(app, encoding, body, FIRST_WINS, move |body, columns| {
        let body = match form {
            Form::Protobuf => body,
            Form::Json => Bytes::from(otlp::json::to_protobuf_for(&body, columns)?),
        };
        otlp::translate::decode(&body, &translation, lookback, bounds.oldest_ms..=bounds.newest_ms, &start_times, columns)?;
        // The columns hold copies of the labels; nothing points into the body.
        Ok(Bytes::new())
    });
    written.await
}

fn answer(form: Form, report: &WriteReport) -> Response {
    match partial_success(report) {
        Ok(partial) => form.success(partial),
        Err(message) => form.failure(StatusCode::BAD_REQUEST, message),
    }
}

/// The partial success to report; without rejected points it is a warning. Fails with the reasons if nothing was stored.
fn partial_success(report: &WriteReport) -> Result<Option<Partial>, String> {
    let Some(refused) = report.refusals.summary(|_| true) else { return Ok(None) };
    if report.stored() == 0 && report.refusals.errors().is_some_and(|errors| errors.samples > 0) {
        return Err(refused.reasons);
    }
    let rejected_data_points = i64::try_from(refused.samples).unwrap_or(i64::MAX);
    Ok(Some(Partial { rejected_data_points, error_message: refused.reasons }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::refusals::{RefusalCause, Refusals};
    use http_body_util::BodyExt;
    use storage::PartOutcome;

    async fn answered(form: Form, report: &WriteReport) -> (u16, Bytes) {
        let response = answer(form, report);
        (response.status().as_u16(), response.into_body().collect().await.expect("whole").to_bytes())
    }

    #[tokio::test]
    async fn a_whole_success_is_an_empty_message() {
        let report = WriteReport { outcome: PartOutcome { accepted: 1, ..PartOutcome::default() }, ..WriteReport::default() };
        assert_eq!(answered(Form::Protobuf, &report).await, (200, Bytes::new()));
        assert_eq!(answered(Form::Json, &report).await, (200, Bytes::from_static(b"{}")));
        assert_eq!(answered(Form::Json, &WriteReport::default()).await.0, 200);
    }

    #[tokio::test]
    async fn what_was_left_out_is_counted_and_named_once() {
        let mut refusals = Refusals::default();
        for (series, samples, reason) in [(0, 2, "too old"), (1, 1, "no name"), (2, 3, "too old")] {
            refusals.add(RefusalCause::InvalidLabels, series, samples, || reason.to_string());
        }
        refusals.add(RefusalCause::Conflict, 0, 1, || "duplicate sample for timestamp".to_string());
        let outcome = PartOutcome { accepted: 1, conflicts: 1, ..PartOutcome::default() };
        let mut report = WriteReport { outcome, refusals, ..WriteReport::default() };
        let expected = "too old; no name; duplicate sample for timestamp";
        let (status, body) = answered(Form::Json, &report).await;
        let body: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        assert_eq!((status, &body), (200, &json!({"partialSuccess": {"rejectedDataPoints": "7", "errorMessage": expected}})));
        let (_, body) = answered(Form::Protobuf, &report).await;
        let partial = Success::decode(body).expect("protobuf").partial.expect("partial");
        assert_eq!((partial.rejected_data_points, partial.error_message.as_str()), (7, expected));
        report.outcome.accepted = 0;
        let (status, body) = answered(Form::Protobuf, &report).await;
        assert_eq!((status, Status::decode(body).expect("protobuf").message.as_str()), (400, expected));
    }

    #[test]
    fn the_content_type_may_have_parameters() {
        let form = |content_type: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static(content_type));
            Form::negotiate(&headers)
        };
        assert_eq!(form("application/json; charset=utf-8"), Ok(Form::Json));
        assert_eq!(form("application/x-protobuf"), Ok(Form::Protobuf));
        let error = form("text/plain").unwrap_err();
        assert_eq!(error, "unsupported content type: text/plain, supported: [application/json, application/x-protobuf]");
    }
}
