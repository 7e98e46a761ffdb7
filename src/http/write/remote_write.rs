//! `POST /api/v1/write`: Prometheus remote write 1.0 and 2.0, with the headers and status codes senders rely on.
//!
//! Differences from Prometheus that a sender can see: samples out of order are accepted; when a sample conflicts with a stored one (same
//! time, other value) the status is 400 but its other samples stay written, because the log that replicates them is not rolled back.
//! Retrying any request is safe.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use formats::columns::SampleColumns;
use formats::decode_error::DecodeError;
use formats::remote_write::{v1, v2};

use crate::http::App;
use crate::http::failure::Failure;
use crate::http::failure::plain::PlainFailure;
use crate::http::transport::body::Upload;
use crate::http::write::log_entries;
use crate::http::write::request::{FIRST_WINS, write};
use crate::ingest::refusals::{RefusalCause, is_error};
use crate::ingest::write_report::WriteReport;
use crate::ingest::writer::WriteRules;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

impl Version {
    /// The protocol version from the content type; 1.0 if there is none.
    fn negotiate(headers: &HeaderMap) -> Option<Version> {
        let Some(value) = headers.get(header::CONTENT_TYPE) else { return Some(Version::One) };
        let mut parts = value.to_str().ok()?.split(';').map(str::trim);
        match parts.next()? {
            "" | "application/x-protobuf" => {}
            _ => return None,
        }
        // As in Prometheus, every parameter is checked: one that is not NAME=VALUE makes the content type invalid.
        parts.try_fold(Version::One, |version, part| {
            let (name, value) = part.split_once('=').filter(|(_, value)| !value.contains('='))?;
            match (name, value.trim_matches('"')) {
                ("proto", "prometheus.WriteRequest") => Some(Version::One),
                ("proto", "io.prometheus.write.v2.Request") => Some(Version::Two),
                ("proto", _) => None,
                _ => Some(version),
            }
        })
    }

    fn decode(self, body: &[u8], may_get_labels: bool, columns: &mut SampleColumns) -> Result<(), DecodeError> {
        match self {
            // `decode_presuming` may have to decode the request again, which would lose the added labels.
            Version::One if may_get_labels => v1::decode(body, columns),
            Version::One => v1::decode_presuming(body, columns),
            Version::Two => v2::decode(body, columns),
        }
    }
}

/// What the 2.0 headers report as written.
#[derive(Clone, Copy, Debug, Default)]
struct Written {
    samples: u64,
    histograms: u64,
    exemplars: u64,
}

pub async fn handle(State(app): State<Arc<App>>, headers: HeaderMap, body: Upload) -> Response {
    let Some(version) = Version::negotiate(&headers) else {
        let text = "content type must be application/x-protobuf with proto=prometheus.WriteRequest or proto=io.prometheus.write.v2.Request";
        return (StatusCode::UNSUPPORTED_MEDIA_TYPE, text).into_response();
    };
    let (mut response, written) = match write_as(&app, version, &headers, body).await {
        Ok(report) => {
            let (mut response, written) = answer(version, &report);
            log_entries::name(&mut response, &report);
            (response, written)
        }
        Err(response) => (response, Written::default()),
    };
    if version == Version::Two {
        let headers = response.headers_mut();
        headers.insert("x-prometheus-remote-write-samples-written", HeaderValue::from(written.samples));
        headers.insert("x-prometheus-remote-write-histograms-written", HeaderValue::from(written.histograms));
        headers.insert("x-prometheus-remote-write-exemplars-written", HeaderValue::from(written.exemplars));
    }
    response
}

async fn write_as(app: &App, version: Version, headers: &HeaderMap, body: Upload) -> Result<WriteReport, Response> {
    let encoding = encoding_of(headers).map_err(|text| (StatusCode::UNSUPPORTED_MEDIA_TYPE, text).into_response())?;
    let may_get_labels = !body.query.is_empty();
    // In 2.0, series refer to labels that the request has only once.
    let rules = WriteRules { has_linear_cost: version == Version::One && !may_get_labels, ..FIRST_WINS };
    let written = write(app, encoding, body, rules, move |body, columns| {
        version.decode(&body, may_get_labels, columns)?;
        Ok(body)
    });
    written.await.map_err(|failure| PlainFailure::from(failure).into_response())
}

/// Snappy by default, the only encoding in the specification. zstd is accepted because vmagent prefers it.
fn encoding_of(headers: &HeaderMap) -> Result<&'static str, String> {
    match headers.get(header::CONTENT_ENCODING).map(HeaderValue::as_bytes) {
        None | Some(b"" | b"snappy") => Ok("snappy"),
        Some(b"zstd") => Ok("zstd"),
        Some(other) => Err(format!("content encoding {:?} is not supported; send snappy", String::from_utf8_lossy(other))),
    }
}

fn answer(version: Version, report: &WriteReport) -> (Response, Written) {
    let stored = report.stored();
    // The shards do not report which samples conflicted; without conflicts this is exact.
    let histograms = report.histograms.min(stored);
    let written = Written { samples: stored - histograms, histograms, exemplars: report.outcome.exemplars };
    // 1.0 senders expect success even if some series have invalid labels, as with Prometheus; `X-Tern-Warning` reports those series.
    let is_told = |cause| is_error(cause) && (version == Version::Two || cause != RefusalCause::InvalidLabels);
    let mut reasons = Vec::from_iter(report.partial_write(is_error).filter(|_| report.refusals.summary(is_told).is_some()));
    if version == Version::Two && report.outcome.exemplars_out_of_order > 0 {
        reasons.push(format!("{} exemplars out of order", report.outcome.exemplars_out_of_order));
    }
    if reasons.is_empty() {
        return (StatusCode::NO_CONTENT.into_response(), written);
    }
    ((StatusCode::BAD_REQUEST, Failure::bad_data(reasons.join("; ")).text).into_response(), written)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingest::refusals::Refusals;
    use storage::PartOutcome;

    fn negotiated(content_type: Option<&str>) -> Option<Version> {
        let mut headers = HeaderMap::new();
        if let Some(text) = content_type {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_str(text).expect("header"));
        }
        Version::negotiate(&headers)
    }

    #[test]
    fn the_content_type_chooses_the_message() {
        assert_eq!(negotiated(None), Some(Version::One));
        assert_eq!(negotiated(Some("application/x-protobuf")), Some(Version::One));
        assert_eq!(negotiated(Some("application/x-protobuf;proto=prometheus.WriteRequest")), Some(Version::One));
        assert_eq!(negotiated(Some("application/x-protobuf; proto=io.prometheus.write.v2.Request")), Some(Version::Two));
        assert_eq!(negotiated(Some("application/x-protobuf;proto=other")), None);
        assert_eq!(negotiated(Some("application/json")), None);
        assert_eq!(negotiated(Some("application/x-protobuf; charset=utf-8; proto=io.prometheus.write.v2.Request")), Some(Version::Two));
        for odd in ["application/x-protobuf;proto", "application/x-protobuf;", "application/x-protobuf; a=b=c"] {
            assert_eq!(negotiated(Some(odd)), None, "{odd}");
        }
    }

    #[test]
    fn only_snappy_and_zstd_are_accepted() {
        let with = |encoding: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static(encoding));
            encoding_of(&headers).map(str::to_string)
        };
        assert_eq!(with("snappy").as_deref(), Ok("snappy"));
        assert_eq!(with("zstd").as_deref(), Ok("zstd"));
        assert!(with("gzip").is_err());
        assert!(with("deflate").is_err());
    }

    fn reported(outcome: PartOutcome) -> WriteReport {
        WriteReport { outcome, ..WriteReport::default() }
    }

    #[test]
    fn a_conflict_is_400_and_a_duplicate_is_not() {
        let mut report = reported(PartOutcome { accepted: 2, duplicates: 1, ..PartOutcome::default() });
        let (response, written) = answer(Version::One, &report);
        assert_eq!((response.status().as_u16(), written.samples), (204, 3));
        report.refusals.add(RefusalCause::Conflict, 0, 1, || "duplicate sample".to_string());
        assert_eq!(answer(Version::One, &report).0.status(), 400);
    }

    #[test]
    fn what_was_left_out_is_told_as_the_version_tells_it() {
        let mut refusals = Refusals::default();
        refusals.add(RefusalCause::InvalidLabels, 0, 1, || "no name".to_string());
        let report = |refusals: &Refusals| WriteReport {
            refusals: refusals.clone(),
            ..reported(PartOutcome { accepted: 1, ..PartOutcome::default() })
        };
        assert_eq!(answer(Version::One, &report(&refusals)).0.status(), 204, "as Prometheus does it");
        assert_eq!(answer(Version::Two, &report(&refusals)).0.status(), 400);
        refusals.add(RefusalCause::TooFarInFuture, 1, 1, || "in the future".to_string());
        assert_eq!(answer(Version::One, &report(&refusals)).0.status(), 400);
    }

    #[test]
    fn an_exemplar_out_of_order_is_an_error_of_version_two_alone() {
        let report = reported(PartOutcome { exemplars: 2, exemplars_out_of_order: 1, ..PartOutcome::default() });
        assert_eq!(answer(Version::One, &report).0.status(), 204);
        let (response, written) = answer(Version::Two, &report);
        assert_eq!((response.status().as_u16(), written.exemplars), (400, 2));
    }
}
