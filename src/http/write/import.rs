//! `POST /api/v1/import` and `/api/v1/import/csv`: imports exported data and data from other systems.
//!
//! The body may be of any length. It is processed in blocks of whole lines, each acknowledged by every shard before the next is read, so
//! memory is bounded and a slow cluster applies backpressure. Rejected lines are reported at the end. If a block fails, earlier blocks stay
//! written, and resending everything is safe.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use formats::columns::SampleColumns;
use formats::compression::Encoding;
use formats::csv::decode::{RowFormat, decode as decode_csv};
use formats::decode_error::DecodeError;
use formats::json_lines;
use formats::line_blocks::{Block, LineBlocks, Quotes};
use formats::stream_decompression::StreamDecompressor;

use crate::clock;
use crate::http::App;
use crate::http::failure::Failure;
use crate::http::failure::native::NativeFailure;
use crate::http::params::Params;
use crate::http::transport::body::{BodyError, Upload};
use crate::http::write::extra_labels::extra_labels;
use crate::http::write::log_entries;
use crate::http::write::request::{LAST_WINS, content_encoding};
use crate::ingest::origin::Origin;
use crate::ingest::raw_body::RawBody;
use crate::ingest::refusals::RefusalCause;
use crate::ingest::write_report::WriteReport;

const JSON_HINT: &str = "send lines of {\"metric\":{\"__name__\":\"up\"},\"values\":[1],\"timestamps\":[1700000000000]}";
const CSV_HINT: &str = "send rows, and say what their columns hold: ?format=1:label:host,2:metric:load,3:time:unix_s";

/// The largest zstd window, plus the output of one decompression job.
const DECOMPRESSOR_BYTES: usize = 10 << 20;
const INLINE_FORMAT_BYTES_MAX: usize = 1 << 10;

/// Decodes a block of lines into columns. The number is the line number of the block's first line.
type DecodeBlock = Arc<dyn Fn(&[u8], usize, &mut SampleColumns) -> Result<(), DecodeError> + Send + Sync>;

/// `POST /api/v1/import`
pub async fn json(State(app): State<Arc<App>>, headers: HeaderMap, uri: Uri, body: Upload) -> Result<Response, Response> {
    let labels = extra_labels(&Params::from_query(uri.query().unwrap_or(""))).map_err(refused_early)?;
    let decode = Arc::new(json_lines::decode::decode);
    let format = Format { decode, labels, quotes: Quotes::MeanNothing, may_be_inline: true, hint: JSON_HINT };
    stream(&app, &headers, body, format).await.map_err(refused_early)
}

/// `POST /api/v1/import/csv?format=`
pub async fn csv(State(app): State<Arc<App>>, headers: HeaderMap, uri: Uri, body: Upload) -> Result<Response, Response> {
    let params = Params::from_query(uri.query().unwrap_or(""));
    let labels = extra_labels(&params).map_err(refused_early)?;
    let described = params.get("format").unwrap_or("");
    let refused = |problem| refused_early(NativeFailure::bad_request(format!("format: {problem}"), CSV_HINT));
    let rows = RowFormat::parse(described).map_err(refused)?;
    let confirmed = app.writer.confirm_time(clock::Unconfirmed::now()).await;
    confirmed.map_err(|failure| refused_early(NativeFailure::of_write(failure.into(), CSV_HINT)))?;
    let now_ms = clock::now_ms();
    let decode =
        Arc::new(move |lines: &[u8], first_line: usize, columns: &mut SampleColumns| decode_csv(lines, first_line, &rows, now_ms, columns));
    let format = Format {
        decode,
        labels,
        quotes: Quotes::HoldLineBreaks,
        may_be_inline: described.len() <= INLINE_FORMAT_BYTES_MAX,
        hint: CSV_HINT,
    };
    stream(&app, &headers, body, format).await.map_err(refused_early)
}

/// Responds before the body is fully read, and closes the connection: the unread rest would be parsed as the next request.
fn refused_early(failure: NativeFailure) -> Response {
    let mut response = failure.into_response();
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// A format that is read line by line.
struct Format {
    decode: DecodeBlock,
    labels: Vec<(String, String)>,
    quotes: Quotes,
    /// Whether a small block is sure to be decoded quickly. The cost of a CSV row grows with the columns in `format=`.
    may_be_inline: bool,
    hint: &'static str,
}

/// Imports a body block by block. A disconnect is noticed only when what has arrived before it is imported.
async fn stream(app: &App, headers: &HeaderMap, mut upload: Upload, format: Format) -> Result<Response, NativeFailure> {
    let origin = Arc::clone(&upload.origin);
    let abort = |failure: Failure, hint: &'static str| {
        // Otherwise `origin::track` would see an earlier block's rejection and not record this failure.
        origin.forget_refusal();
        NativeFailure::of_write(failure, hint)
    };
    let failed = |error: DecodeError| abort(error.into(), format.hint);
    let interrupted = |error: BodyError| abort(error.into(), "what came before is written; send all again");
    let encoding = Encoding::from_header(content_encoding(headers)).map_err(failed)?;
    let working_bytes = if encoding == Encoding::Identity { 0 } else { DECOMPRESSOR_BYTES };
    upload.hold(working_bytes).map_err(interrupted)?;
    let mut decompressor = StreamDecompressor::new(encoding).map_err(failed)?;
    let (mut lines, mut report) = (LineBlocks::new(format.quotes), WriteReport::default());
    while let Some(piece) = upload.next_piece().await.map_err(interrupted)? {
        let mut rest = piece.clone();
        while !rest.is_empty() {
            // A growing buffer briefly exists twice, and so does a block that is split off.
            upload.hold(working_bytes + 2 * (lines.pending().len() + piece.len())).map_err(interrupted)?;
            if encoding == Encoding::Identity {
                lines.pending().extend_from_slice(&std::mem::take(&mut rest));
            } else {
                let decompressed = app.writer.decompress_piece(&origin.client, decompressor, &mut rest, lines.pending()).await;
                decompressor = decompressed.map_err(|failure| abort(failure.into(), format.hint))?;
            }
            while let Some(block) = lines.next_block().transpose() {
                match block {
                    Ok(block) => report.extend(write_block(app, &origin, block, &format).await?),
                    Err(long_line) => {
                        app.writer.refusals().record_samples(&origin, RefusalCause::TooLarge, 1, &long_line.to_string());
                        report.refusals.add(RefusalCause::TooLarge, 0, 1, || long_line.to_string());
                    }
                }
            }
            tokio::task::yield_now().await;
        }
    }
    decompressor.finish(lines.pending()).map_err(failed)?;
    if let Some(block) = lines.last_block() {
        report.extend(write_block(app, &origin, block, &format).await?);
    }
    Ok(log_entries::answer(&report, format.hint))
}

async fn write_block(app: &App, origin: &Arc<Origin>, block: Block, format: &Format) -> Result<WriteReport, NativeFailure> {
    let Block { first_line, bytes } = block;
    let (decode, labels) = (Arc::clone(&format.decode), format.labels.clone());
    let claimed_bytes = format.may_be_inline.then_some(bytes.len());
    let parse = move |body: Bytes, columns: &mut SampleColumns| {
        decode(&body, first_line, columns)?;
        columns.set_labels(&body, &labels)?;
        Ok(body)
    };
    let body = RawBody { bytes: bytes.into(), claimed_bytes, ..RawBody::default() };
    match app.writer.write(origin.into(), body, LAST_WINS, parse).await {
        Ok(report) => Ok(report),
        Err(failure) => {
            let mut failure = Failure::from(failure);
            if first_line > 1 {
                failure.text = format!("{} (in the block from line {first_line} on; what stands before it is written)", failure.text);
            }
            Err(NativeFailure::of_write(failure, format.hint))
        }
    }
}
