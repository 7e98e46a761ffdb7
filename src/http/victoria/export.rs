//! `GET`, `POST /api/v1/export` and `/api/v1/export/csv`: exports whole series in VictoriaMetrics' formats.
//! `GET /api/v1/export/digest` is Tern's own: `tern backup` uses it to check whether an export would differ from the last one.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use formats::csv::encode::RowFields;
use formats::json_lines::encode::{ROWS_DEFAULT, write_series};
use formats::stored_series::StoredSeries;
use formats::time_text::EARLIEST_MS;
use serde_json::json;
use storage::histogram::Encoded;
use storage::index::DAY_MS;
use xxhash_rust::xxh3::Xxh3;

use crate::clock;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::enforced_matchers;
use crate::http::failure::Failure;
use crate::http::params::Params;
use crate::http::request;
use crate::http::transport::answer;
use crate::query::failure::QueryFailure;
use crate::query::whole_series::SeriesStream;

/// The keep-alive interval of a digest response. A large day takes many minutes, and `tern backup` and proxies time out sooner.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// `match[]`, `start`, `end`, `max_rows_per_line`. (`reduce_mem_usage` changes nothing: memory is always bounded.)
pub async fn json_lines(State(app): State<Arc<App>>, read: Read, headers: HeaderMap, params: Params) -> Result<Response, Failure> {
    let rows_max = params.limit("max_rows_per_line")?.unwrap_or(ROWS_DEFAULT);
    export(&app, read, &headers, &params, "application/stream+json", each(move |out, series| Ok(write_series(out, series, rows_max)?)))
        .await
}

/// The same parameters, and `format`: the fields of a row.
pub async fn csv(State(app): State<Arc<App>>, read: Read, headers: HeaderMap, params: Params) -> Result<Response, Failure> {
    let format =
        params.get("format").ok_or_else(|| Failure::parameter("format", "is missing, e.g. __name__,job,__value__,__timestamp__"))?;
    let fields = RowFields::parse(format).map_err(|problem| Failure::parameter("format", problem))?;
    let write = each(move |out, series| {
        series.require_floats("CSV").map_err(|problem| QueryFailure::Execution(problem.to_string()))?;
        Ok(fields.write_series(out, series)?)
    });
    export(&app, read, &headers, &params, "text/csv; charset=utf-8", write).await
}

/// `match[]`, `start`, `end`. Reads the same data as an export, and returns `samples`, a `hash` over labels, times and values, `aged`:
/// whether retention has dropped or rolled up samples from `start` on, according to this node's replicas, `refilled`: whether the day of
/// `start` is within the raw retention and has raw samples on disk, and `historyMs`: the longest retention.
pub async fn digest(State(app): State<Arc<App>>, read: Read, headers: HeaderMap, params: Params) -> Result<Response, Failure> {
    let start_ms = params.time("start")?.unwrap_or(EARLIEST_MS);
    let (engine, history_ms) = (Arc::clone(&app.engine), app.settings.storage.history().as_millis() as i64);
    let retention_ms = app.settings.storage.retention.as_millis() as i64;
    let write = move |out: &mut dyn Write, mut selected: SeriesStream| {
        // Floats and histograms have a hash each, so that it makes no difference where a long series is cut into pieces.
        let (mut hash, mut floats, mut histograms) = (Xxh3::new(), Xxh3::new(), Xxh3::new());
        let (mut samples, mut bytes, mut last_sent) = (0, Vec::new(), Instant::now());
        while let Some(series) = selected.next()? {
            keep_alive(out, &mut last_sent, Instant::now())?;
            samples += series.timestamps.len() + series.histograms.len();
            bytes.clear();
            for (time_ms, value) in series.timestamps.iter().zip(&series.values) {
                bytes.extend(time_ms.to_le_bytes());
                bytes.extend(value.to_le_bytes());
            }
            floats.update(&bytes);
            for (time_ms, histogram) in &series.histograms {
                histograms.update(&time_ms.to_le_bytes());
                histograms.update(&histogram.encoded());
            }
            if !selected.continues(&series) {
                hash.update(format!("{}{:x} {:x}", series.labels, floats.digest128(), histograms.digest128()).as_bytes());
                floats.reset();
                histograms.reset();
            }
        }
        // Checked last, because samples may have expired during the read.
        let oldest_ms = engine.expired_ms().max(clock::now_ms().saturating_sub(history_ms));
        let aged = start_ms < oldest_ms || engine.shards().iter().any(|shard| shard.has_rollups_since(start_ms));
        let refilled = start_ms >= clock::now_ms().saturating_sub(retention_ms)
            && engine.shards().iter().any(|shard| shard.raw_bytes(start_ms.div_euclid(DAY_MS)) > 0);
        let hash = format!("{:032x}", hash.digest128());
        let data = json!({"samples": samples, "hash": hash, "aged": aged, "refilled": refilled, "historyMs": history_ms});
        Ok(write!(out, "{}", json!({"status": "success", "data": data}))?)
    };
    export(&app, read, &headers, &params, "application/json", write).await
}

/// Sends a space, which JSON ignores, if nothing was sent for [`SILENCE_MAX`].
fn keep_alive(out: &mut dyn Write, last_sent: &mut Instant, now: Instant) -> io::Result<()> {
    if now.duration_since(*last_sent) < SILENCE_MAX {
        return Ok(());
    }
    *last_sent = now;
    out.write_all(b" ")?;
    out.flush()
}

/// Writes one series after the other.
fn each(
    write: impl Fn(&mut dyn Write, &StoredSeries) -> Result<(), QueryFailure>,
) -> impl Fn(&mut dyn Write, SeriesStream) -> Result<(), QueryFailure> {
    move |out, mut selected| {
        while let Some(series) = selected.next()? {
            write(out, &series)?;
        }
        Ok(())
    }
}

async fn export(
    app: &App,
    read: Read,
    headers: &HeaderMap,
    params: &Params,
    content_type: &'static str,
    write: impl Fn(&mut dyn Write, SeriesStream) -> Result<(), QueryFailure> + Send + 'static,
) -> Result<Response, Failure> {
    let mut selectors = request::selectors(app, params)?;
    if selectors.is_empty() {
        return Err(Failure::bad_data("no match[] parameter provided"));
    }
    let start_ms = params.time("start")?.unwrap_or(EARLIEST_MS);
    let end_ms = params.time("end")?.unwrap_or_else(clock::now_ms);
    if end_ms < start_ms {
        return Err(Failure::parameter("end", "end timestamp must not be before start time"));
    }
    enforced_matchers::enforce(&mut selectors, app, params)?;
    let consistency = request::consistency(app, params, headers)?;
    let series = app.queries.whole_series(consistency, read.admitted).await?;
    let mut head = [(header::CONTENT_TYPE, content_type)].into_response();
    answer::add_warnings(&mut head, &series.warnings);
    let written = answer::respond(read.delivery, head, move |out| {
        let selected = series.select(&selectors, start_ms, end_ms, &out.deadline)?;
        write(out, selected)
    });
    Ok(written.await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_digest_sends_a_space_now_and_then() {
        let (mut out, start) = (io::BufWriter::new(Vec::<u8>::new()), Instant::now());
        let mut last_sent = start;
        for second in 0..70 {
            keep_alive(&mut out, &mut last_sent, start + Duration::from_secs(second)).expect("written");
        }
        assert_eq!(out.get_ref().as_slice(), b"   ");
    }
}
