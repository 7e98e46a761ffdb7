//! The way of every write whose body is read as a whole: take the body, uncompress it, decode it, write it.

use axum::http::{HeaderMap, header};
use bytes::Bytes;
use formats::columns::SampleColumns;
use formats::compression;
use formats::decode_error::DecodeError;
use storage::batch::ConflictPolicy;

use crate::http::App;
use crate::http::failure::Failure;
use crate::http::transport::body::Upload;
use crate::ingest::write_report::WriteReport;
use crate::ingest::writer::WriteRules;

/// The newest write of a sample counts.
pub const LAST_WINS: WriteRules = WriteRules { conflicts: ConflictPolicy::LastWriteWins, reports_conflicts: true, has_pairs: true };

/// Another value at a known time is refused.
pub const FIRST_WINS: WriteRules = WriteRules { conflicts: ConflictPolicy::Reject, reports_conflicts: true, has_pairs: true };

/// A compressed body up to this size is uncompressed where it arrived if it stays small: a hop to another thread would cost more, and
/// there it would wait behind large ones.
const SMALL_BYTES: usize = 4 << 10;
const SMALL_DECOMPRESSED_BYTES: usize = 64 << 10;

/// Writes one request. `decode` fills the columns and answers with the bytes that they point into.
pub async fn write<D>(app: &App, encoding: &str, mut upload: Upload, rules: WriteRules, decode: D) -> Result<WriteReport, Failure>
where
    D: FnOnce(Bytes, &mut SampleColumns) -> Result<Bytes, DecodeError> + Send + 'static,
{
    let settings = &app.settings.ingest;
    let body = upload.read(settings.body_bytes).await?;
    let (encoding, body) = decompress_small(encoding, body);
    let claimed_bytes = compression::claimed_bytes(&encoding, &body);
    let decompressed_max = settings.decompressed_bytes;
    let parse =
        move |body: Bytes, columns: &mut SampleColumns| decode(compression::decompress(&encoding, body, decompressed_max)?, columns);
    Ok(app.writer.write((&upload.origin).into(), body, claimed_bytes, rules, parse).await?)
}

/// The body with its encoding, which is none when it was uncompressed here.
fn decompress_small(encoding: &str, body: Bytes) -> (String, Bytes) {
    if body.len() <= SMALL_BYTES
        && let Ok(plain) = compression::decompress(encoding, body.clone(), SMALL_DECOMPRESSED_BYTES)
    {
        return (String::new(), plain);
    }
    (encoding.to_string(), body)
}

/// The header `Content-Encoding`; empty without one.
pub fn content_encoding(headers: &HeaderMap) -> &str {
    headers.get(header::CONTENT_ENCODING).map_or("", |value| value.to_str().unwrap_or("?"))
}
