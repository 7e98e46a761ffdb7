//! Errors of the native API: `{"error": …, "hint": …}`.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::http::failure::{Failure, Kind, add_retry_after};

/// What went wrong and what to do about it.
#[derive(Debug)]
pub struct NativeFailure {
    pub status: StatusCode,
    pub error: String,
    pub hint: String,
}

impl NativeFailure {
    pub fn new(status: StatusCode, error: impl Into<String>, hint: impl Into<String>) -> NativeFailure {
        NativeFailure { status, error: super::shortened(error.into()), hint: hint.into() }
    }

    pub fn bad_request(error: impl Into<String>, hint: impl Into<String>) -> NativeFailure {
        NativeFailure::new(StatusCode::BAD_REQUEST, error, hint)
    }

    /// The error of a write; `hint` shows an example body.
    pub fn of_write(failure: Failure, hint: &str) -> NativeFailure {
        let hint = match failure.kind {
            Kind::Unavailable => "send the same request again after Retry-After seconds; repeating samples with timestamps is harmless",
            Kind::Internal => "see the server's log",
            _ => hint,
        };
        NativeFailure::new(failure.kind.status(), failure.text, hint)
    }
}

impl From<Failure> for NativeFailure {
    fn from(failure: Failure) -> NativeFailure {
        let hint = match failure.kind {
            Kind::BadData => "see deploy/README.md, \"The native API\", for an example of each call",
            Kind::Execution => "the expression is valid but cannot be evaluated over these data",
            Kind::Unavailable => "try again after Retry-After seconds, or ask with consistency=eventual",
            Kind::Timeout => "ask for fewer series or a shorter range, or raise timeout=",
            _ => "see the server's log",
        };
        // An invalid expression is a client error, whatever its type in the Prometheus API.
        let status = if failure.kind == Kind::Execution { StatusCode::BAD_REQUEST } else { failure.kind.status() };
        NativeFailure::new(status, failure.text, hint)
    }
}

impl IntoResponse for NativeFailure {
    fn into_response(self) -> Response {
        let error = serde_json::Value::from(self.error);
        let hint = serde_json::Value::from(self.hint);
        let body = format!("{{\"error\":{error},\"hint\":{hint}}}\n");
        let mut response = (self.status, [(header::CONTENT_TYPE, "application/json")], body).into_response();
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            add_retry_after(&mut response);
        }
        response
    }
}
