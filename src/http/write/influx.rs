//! InfluxDB's write API, versions 1 and 2, and the other calls that its clients make.
//!
//! Valid points are stored even if others are invalid. The response is then 400 with InfluxDB's message `partial write: … dropped=N`, which
//! tells clients not to retry the batch. Errors use the format of the API version: `{"error": …}` for 1, `{"code": …, "message": …}` for 2.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use formats::influx;
use serde_json::{Value, json};

use crate::clock;
use crate::http::App;
use crate::http::failure::{Failure, add_retry_after};
use crate::http::params::Params;
use crate::http::transport::body::Upload;
use crate::http::write::log_entries;
use crate::http::write::request::{LAST_WINS, content_encoding, write};
use crate::ingest::write_report::WriteReport;
use crate::version;

/// The version reported to clients, some of which check it before they write.
const INFLUX_VERSION: &str = "1.8.0";
const DATABASE_BYTES_MAX: usize = 255;

/// Which error form the client reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Api {
    One,
    Two,
}

impl Api {
    fn failure(self, status: StatusCode, text: &str) -> Response {
        let body = match self {
            Api::One => json!({"error": text}),
            Api::Two => json!({"code": code(status), "message": text}),
        };
        let mut response = (status, [(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response();
        if status == StatusCode::SERVICE_UNAVAILABLE {
            add_retry_after(&mut response);
        }
        response
    }
}

/// InfluxDB 2's names of errors.
fn code(status: StatusCode) -> &'static str {
    match status {
        StatusCode::PAYLOAD_TOO_LARGE => "request too large",
        StatusCode::SERVICE_UNAVAILABLE => "unavailable",
        status if status.is_client_error() => "invalid",
        _ => "internal error",
    }
}

/// `POST /write?db=&precision=`
pub async fn write_v1(State(app): State<Arc<App>>, uri: Uri, headers: HeaderMap, body: Upload) -> Response {
    handle(&app, Api::One, &uri, &headers, body).await
}

/// `POST /api/v2/write?org=&bucket=&precision=`; organisation and bucket are ignored.
pub async fn write_v2(State(app): State<Arc<App>>, uri: Uri, headers: HeaderMap, body: Upload) -> Response {
    handle(&app, Api::Two, &uri, &headers, body).await
}

async fn handle(app: &App, api: Api, uri: &Uri, headers: &HeaderMap, body: Upload) -> Response {
    match try_write(app, uri, headers, body).await {
        Ok(report) => match report.refusals.errors() {
            Some(refused) => {
                api.failure(StatusCode::BAD_REQUEST, &format!("partial write: {} dropped={}", refused.reasons, refused.samples))
            }
            None => {
                let mut response = StatusCode::NO_CONTENT.into_response();
                log_entries::name(&mut response, &report);
                response
            }
        },
        Err(failure) => api.failure(failure.kind.status(), &failure.text),
    }
}

async fn try_write(app: &App, uri: &Uri, headers: &HeaderMap, body: Upload) -> Result<WriteReport, Failure> {
    let params = Params::from_query(uri.query().unwrap_or(""));
    let precision = params.get("precision").unwrap_or("");
    let precision = influx::Precision::parse(precision)
        .ok_or_else(|| Failure::bad_data(format!("invalid precision {precision:?}; use n, u, ms, s, m or h")))?;
    let database = params.get("db").unwrap_or("").to_string();
    // It is copied for every line.
    if database.len() > DATABASE_BYTES_MAX {
        return Err(Failure::parameter("db", format!("may have {DATABASE_BYTES_MAX} bytes at most")));
    }
    let separator = app.settings.influx.separator.clone();
    let now_ms = clock::now_ms();
    let written = write(app, content_encoding(headers), body, LAST_WINS, move |body, columns| {
        influx::decode(&body, influx::Options { precision, database: &database, separator: &separator, now_ms }, columns)?;
        Ok(body)
    });
    written.await
}

/// `/query?q=`: clients list databases and create theirs before they write. No other statement is supported.
pub async fn query(State(app): State<Arc<App>>, params: Params) -> Response {
    let statement = params.get("q").unwrap_or("").trim().trim_end_matches(';').to_ascii_uppercase();
    let words: Vec<&str> = statement.split_whitespace().collect();
    let result = match words.as_slice() {
        ["SHOW", "DATABASES"] => {
            let values: Vec<Value> = app.settings.influx.databases.iter().map(|name| json!([name])).collect();
            json!({"statement_id": 0, "series": [{"name": "databases", "columns": ["name"], "values": values}]})
        }
        ["CREATE", "DATABASE", ..] => json!({"statement_id": 0}),
        _ => {
            let text = "only SHOW DATABASES and CREATE DATABASE are answered; query with PromQL at /api/v1/query";
            return Api::One.failure(StatusCode::BAD_REQUEST, text);
        }
    };
    ([(header::CONTENT_TYPE, "application/json")], json!({"results": [result]}).to_string()).into_response()
}

/// `/ping`
pub async fn ping() -> Response {
    (StatusCode::NO_CONTENT, [("x-influxdb-version", INFLUX_VERSION), ("x-influxdb-build", "Tern")]).into_response()
}

/// `/health`
pub async fn health() -> Response {
    let body = json!({"name": "tern", "message": "ready for queries and writes", "status": "pass", "checks": [], "version": version::TERN});
    ([(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;

    #[tokio::test]
    async fn errors_have_the_form_of_the_version() {
        for (api, status, expected) in [
            (Api::One, StatusCode::BAD_REQUEST, json!({"error": "line 2: x"})),
            (Api::Two, StatusCode::BAD_REQUEST, json!({"code": "invalid", "message": "line 2: x"})),
            (Api::Two, StatusCode::SERVICE_UNAVAILABLE, json!({"code": "unavailable", "message": "line 2: x"})),
        ] {
            let response = api.failure(status, "line 2: x");
            assert_eq!(response.status(), status);
            assert_eq!(response.headers().contains_key(header::RETRY_AFTER), status == StatusCode::SERVICE_UNAVAILABLE);
            let body = response.into_body().collect().await.expect("whole").to_bytes();
            assert_eq!(serde_json::from_slice::<Value>(&body).expect("JSON"), expected);
        }
    }
}
