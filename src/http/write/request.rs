//! The common path of all non-streaming writes: read the body, decompress, decode, write.

use axum::http::{HeaderMap, header};
use bytes::Bytes;
use formats::columns::SampleColumns;
use formats::compression;
use formats::decode_error::DecodeError;
use storage::batch::ConflictPolicy;

use crate::http::App;
use crate::http::failure::Failure;
use crate::http::params::Params;
use crate::http::transport::body::Upload;
use crate::http::write::extra_labels::extra_labels;
use crate::ingest::raw_body::RawBody;
use crate::ingest::write_report::WriteReport;
use crate::ingest::writer::WriteRules;

/// The last write of a sample wins.
pub const LAST_WINS: WriteRules = WriteRules { conflicts: ConflictPolicy::LastWriteWins, ..FIRST_WINS };

/// A different value for an existing timestamp is rejected.
pub const FIRST_WINS: WriteRules =
    WriteRules { conflicts: ConflictPolicy::Reject, reports_conflicts: true, may_be_ha_pair: true, has_linear_cost: false };

/// Writes one request. `decode` fills the columns and returns the bytes that they point into. Every series gets the labels of
/// `extra_label`, with which a proxy keeps tenants apart.
pub async fn write<D>(app: &App, encoding: &str, mut upload: Upload, rules: WriteRules, decode: D) -> Result<WriteReport, Failure>
where
    D: FnOnce(Bytes, &mut SampleColumns) -> Result<Bytes, DecodeError> + Send + 'static,
{
    let settings = &app.settings.ingest;
    let labels = labels_of(&upload)?;
    // The caller has read the clock already.
    let reading = crate::clock::Unconfirmed::now();
    let body = upload.read(settings.body_bytes).await?;
    app.writer.confirm_time(reading).await?;
    let claimed_bytes = compression::claimed_bytes(encoding, &body);
    let parse = move |body: Bytes, columns: &mut SampleColumns| {
        let body = decode(body, columns)?;
        columns.set_labels(&body, &labels)?;
        Ok(body)
    };
    let origins = (&upload.origin).into();
    let body = RawBody { bytes: body, encoding: Some(encoding.to_owned()), claimed_bytes, reservation: Some(upload.into_reservation()) };
    Ok(app.writer.write(origins, body, rules, parse).await?)
}

/// The labels of `extra_label`.
pub fn labels_of(upload: &Upload) -> Result<Vec<(String, String)>, Failure> {
    extra_labels(&Params::from_query(&upload.query)).map_err(|failure| Failure::bad_data(failure.error))
}

/// The header `Content-Encoding`; empty without one.
pub fn content_encoding(headers: &HeaderMap) -> &str {
    headers.get(header::CONTENT_ENCODING).map_or("", |value| value.to_str().unwrap_or("?"))
}
