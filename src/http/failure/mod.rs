//! Request errors: a kind, a message, and the status code of each kind.

pub mod native;
pub mod plain;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use formats::decode_error::DecodeError;

use crate::ingest::write_report::WriteFailure;
use crate::query::failure::QueryFailure;

/// Seconds a sender should wait before retrying when a shard has no quorum: about one election.
pub const RETRY_AFTER_SECONDS: u32 = 2;

const TEXT_BYTES_MAX: usize = 8 << 10;

/// The error types of the Prometheus API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A parameter is missing or wrong.
    BadData,
    /// The expression is valid but cannot be evaluated over these data.
    Execution,
    /// The client disconnected.
    Canceled,
    /// The query timed out.
    Timeout,
    /// An internal error of this node.
    Internal,
    /// No quorum, or overload; retry later.
    Unavailable,
    /// `Unavailable` in the search API; see [`Failure::for_search`].
    SearchUnavailable,
    /// The body is too large, before or after decompression.
    TooLarge,
    /// The content encoding or content type is not supported.
    UnsupportedMediaType,
    /// The body came too slowly.
    SlowBody,
    /// The search API is disabled. Prometheus gives that the error type `unavailable`, but status 500.
    Disabled,
    /// A setting forbids an admin call. Prometheus' error type, but not its status 500, which would count as a fault of the node.
    Forbidden,
    NotFound,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::BadData | Kind::TooLarge | Kind::UnsupportedMediaType | Kind::SlowBody => "bad_data",
            Kind::Execution => "execution",
            Kind::Canceled => "canceled",
            Kind::Timeout | Kind::SearchUnavailable => "timeout",
            Kind::Internal => "internal",
            Kind::Unavailable | Kind::Disabled | Kind::Forbidden => "unavailable",
            Kind::NotFound => "not_found",
        }
    }

    /// Maps failures to status codes, for all protocols.
    pub fn status(self) -> StatusCode {
        match self {
            Kind::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Kind::UnsupportedMediaType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Kind::SlowBody => StatusCode::REQUEST_TIMEOUT,
            Kind::BadData => StatusCode::BAD_REQUEST,
            Kind::Execution => StatusCode::UNPROCESSABLE_ENTITY,
            // nginx's "client closed request"; it has no name in the registry.
            Kind::Canceled => StatusCode::from_u16(499).unwrap_or(StatusCode::BAD_REQUEST),
            Kind::Timeout | Kind::Unavailable | Kind::SearchUnavailable => StatusCode::SERVICE_UNAVAILABLE,
            Kind::Internal | Kind::Disabled => StatusCode::INTERNAL_SERVER_ERROR,
            Kind::Forbidden => StatusCode::FORBIDDEN,
            Kind::NotFound => StatusCode::NOT_FOUND,
        }
    }
}

/// A request error. It is sent in Prometheus' JSON envelope; other protocols convert it to their own format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub kind: Kind,
    pub text: String,
}

impl Failure {
    pub fn new(kind: Kind, text: impl Into<String>) -> Failure {
        Failure { kind, text: shortened(text.into()) }
    }

    pub fn bad_data(text: impl Into<String>) -> Failure {
        Failure::new(Kind::BadData, text)
    }

    /// A fault of this node.
    pub fn internal(cause: impl std::fmt::Display) -> Failure {
        Failure::new(Kind::Internal, cause.to_string())
    }

    /// Grafana reads the error type `unavailable` from the search API as "not supported" and does not retry until the page is reloaded. So
    /// a temporary failure there gets the error type of Prometheus' own 503.
    pub fn for_search(self) -> Failure {
        if self.kind == Kind::Unavailable { Failure { kind: Kind::SearchUnavailable, ..self } } else { self }
    }

    /// `invalid parameter "time": …`, the form clients match on.
    pub fn parameter(name: &str, cause: impl std::fmt::Display) -> Failure {
        Failure::bad_data(format!("invalid parameter {name:?}: {cause}"))
    }
}

impl From<QueryFailure> for Failure {
    fn from(failure: QueryFailure) -> Failure {
        match failure {
            QueryFailure::BadQuery(text) => Failure::parameter("query", text),
            QueryFailure::Execution(text) => Failure::new(Kind::Execution, text),
            QueryFailure::Unavailable(text) => Failure::new(Kind::Unavailable, text),
            QueryFailure::Timeout(text) => Failure::new(Kind::Timeout, text),
            QueryFailure::Canceled(text) => Failure::new(Kind::Canceled, text),
            QueryFailure::Internal(text) => Failure::new(Kind::Internal, text),
        }
    }
}

impl From<DecodeError> for Failure {
    fn from(error: DecodeError) -> Failure {
        let kind = match error {
            DecodeError::TooLarge { .. } | DecodeError::TooManySeries(_) => Kind::TooLarge,
            DecodeError::UnknownEncoding(_) => Kind::UnsupportedMediaType,
            _ => Kind::BadData,
        };
        Failure::new(kind, error.to_string())
    }
}

impl From<WriteFailure> for Failure {
    fn from(failure: WriteFailure) -> Failure {
        match failure {
            WriteFailure::Decode(error) => error.into(),
            WriteFailure::Unavailable(reason) => Failure::new(Kind::Unavailable, reason),
            WriteFailure::Internal(reason) => Failure::new(Kind::Internal, reason),
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let text = serde_json::Value::from(self.text);
        let body = format!("{{\"status\":\"error\",\"errorType\":\"{}\",\"error\":{text}}}", self.kind.name());
        let mut response = (self.kind.status(), [(header::CONTENT_TYPE, "application/json")], body).into_response();
        if matches!(self.kind, Kind::Unavailable | Kind::SearchUnavailable) {
            add_retry_after(&mut response);
        }
        response
    }
}

/// Truncates an error message: it may quote a request of several megabytes.
fn shortened(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        text = format!("{}…", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
    }
    text
}

/// Whether errors of this path have the form of the native API.
pub fn is_native(path: &str) -> bool {
    ["/ingest/", "/query/", "/alerts/"].iter().any(|start| path.starts_with(start))
}

/// Tells senders to retry the request soon.
pub fn add_retry_after(response: &mut Response) {
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(RETRY_AFTER_SECONDS));
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    #[tokio::test]
    async fn a_wrong_parameter_is_400_in_the_envelope() {
        let response = Failure::parameter("query", "1:8: parse error: unexpected end of input").into_response();
        assert_eq!(response.status(), 400);
        let body = response.into_body().collect().await.expect("in memory").to_bytes();
        let body: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        assert_eq!(body["errorType"], "bad_data");
        assert_eq!(body["error"], "invalid parameter \"query\": 1:8: parse error: unexpected end of input");
    }

    #[test]
    fn every_kind_has_its_code() {
        let codes = [
            (Kind::BadData, "bad_data", 400),
            (Kind::Execution, "execution", 422),
            (Kind::Canceled, "canceled", 499),
            (Kind::Timeout, "timeout", 503),
            (Kind::Internal, "internal", 500),
            (Kind::Unavailable, "unavailable", 503),
            (Kind::SearchUnavailable, "timeout", 503),
            (Kind::Disabled, "unavailable", 500),
            (Kind::Forbidden, "unavailable", 403),
            (Kind::NotFound, "not_found", 404),
            (Kind::TooLarge, "bad_data", 413),
            (Kind::UnsupportedMediaType, "bad_data", 415),
            (Kind::SlowBody, "bad_data", 408),
        ];
        for (kind, name, code) in codes {
            assert_eq!((kind.name(), kind.status().as_u16()), (name, code));
        }
    }

    #[test]
    fn only_unavailable_invites_a_retry() {
        assert!(Failure::new(Kind::Unavailable, "no quorum").into_response().headers().contains_key(header::RETRY_AFTER));
        let canceled = Failure::new(Kind::Canceled, "gone").into_response();
        assert_eq!(canceled.status().as_u16(), 499);
        assert!(!canceled.headers().contains_key(header::RETRY_AFTER));
    }
}
