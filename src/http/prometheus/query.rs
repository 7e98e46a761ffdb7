//! `/api/v1/query`, `/api/v1/query_range`, `/api/v1/format_query`, `/api/v1/parse_query`.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Extension, State};
use axum::http::HeaderMap;
use axum::response::Response;
use model::heap::{self, ReadMemory};
use promql::annotations::Annotations;
use promql::ast::Expr;
use promql::engine::StatsDetail;
use promql::value::Value;

use crate::clock;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::enforced_matchers;
use crate::http::failure::{Failure, Kind};
use crate::http::params::Params;
use crate::http::prometheus::envelope::{self, ResponseAnnotations};
use crate::http::prometheus::query_json::{values, write_result};
use crate::http::prometheus::query_stats::{Stats, write_stats};
use crate::http::prometheus::{followed, freshness, largest};
use crate::http::request;
use crate::http::transport::client::PeerAddress;
use crate::http::transport::encoding::Encoding;
use crate::query::admission::Cancel;
use crate::query::progress::Progress;
use crate::query::runner::{Query, Times};
use crate::system::blocking::spawn_blocking;

/// The cost of formatting a query is proportional to its length times its depth.
const PRINTED_BYTES_MAX: usize = 64 << 10;

/// `GET`, `POST /api/v1/query`
pub async fn instant(
    State(app): State<Arc<App>>,
    peer: Option<Extension<PeerAddress>>,
    read: Read,
    headers: HeaderMap,
    params: Params,
) -> Result<Response, Failure> {
    let limit = params.limit("limit")?;
    let time_ms = params.time("time")?.unwrap_or_else(clock::now_ms);
    answer(app, Call { peer, read, headers, params }, Times::At(time_ms), limit).await
}

/// `GET`, `POST /api/v1/query_range`
pub async fn range(
    State(app): State<Arc<App>>,
    peer: Option<Extension<PeerAddress>>,
    read: Read,
    headers: HeaderMap,
    params: Params,
) -> Result<Response, Failure> {
    let limit = params.limit("limit")?;
    let times = range_times(&params, app.settings.query.points_max)?;
    answer(app, Call { peer, read, headers, params }, times, limit).await
}

/// `GET`, `POST /api/v1/format_query`
pub async fn format(State(app): State<Arc<App>>, params: Params) -> Result<Response, Failure> {
    /// In a deeply nested query, an argument of two bytes is printed on its own line, indented by 500 spaces.
    const PRINTED_BYTES_PER_BYTE: usize = 256;
    let expression = parse_to_print(&app, &params, PRINTED_BYTES_PER_BYTE)?;
    Ok(envelope::small(&promql::pretty(&expression).into()))
}

/// `GET`, `POST /api/v1/parse_query`
pub async fn parse(State(app): State<Arc<App>>, params: Params) -> Result<Response, Failure> {
    /// A selector and an operator take two bytes, and 4 KB as JSON values.
    const JSON_BYTES_PER_BYTE: usize = 2 << 10;
    let expression = parse_to_print(&app, &params, JSON_BYTES_PER_BYTE)?;
    Ok(envelope::small(&promql::ast_json(&expression)))
}

/// Parses the query, and reserves so many bytes for each of its own.
fn parse_to_print(app: &App, params: &Params, bytes_per_byte: usize) -> Result<Arc<Expr>, Failure> {
    let text = params.get("query").unwrap_or("");
    if text.len() > PRINTED_BYTES_MAX {
        return Err(Failure::parameter(
            "query",
            format!("only queries of up to {PRINTED_BYTES_MAX} bytes are formatted or shown as a tree"),
        ));
    }
    let expression = app.queries.parse(text)?;
    if !heap::request_may_allocate(bytes_per_byte * text.len()) {
        return Err(Failure::new(Kind::Unavailable, ReadMemory::REFUSAL));
    }
    Ok(expression)
}

fn range_times(params: &Params, points_max: usize) -> Result<Times, Failure> {
    let start_ms = params.required_time("start")?;
    let end_ms = params.required_time("end")?;
    if end_ms < start_ms {
        return Err(Failure::parameter("end", "end timestamp must not be before start time"));
    }
    let step_ms = params.required_duration_ms("step")?;
    if step_ms <= 0 {
        let text = "zero or negative query resolution step widths are not accepted. Try a positive integer";
        return Err(Failure::parameter("step", text));
    }
    if ((end_ms - start_ms) / step_ms) as usize > points_max {
        let most = thousands(points_max);
        return Err(Failure::bad_data(format!(
            "exceeded maximum resolution of {most} points per timeseries. Try decreasing the query resolution (?step=XX)"
        )));
    }
    Ok(Times::Range { start_ms, end_ms, step_ms })
}

/// `11,000`.
fn thousands(number: usize) -> String {
    let digits = number.to_string();
    let groups: Vec<&str> = digits.as_bytes().rchunks(3).rev().map(|group| std::str::from_utf8(group).unwrap_or("")).collect();
    groups.join(",")
}

/// The parts of a query request.
struct Call {
    peer: Option<Extension<PeerAddress>>,
    read: Read,
    headers: HeaderMap,
    params: Params,
}

/// Runs the query, with progress reports if the client asked for them.
async fn answer(app: Arc<App>, mut call: Call, times: Times, limit: Option<usize>) -> Result<Response, Failure> {
    let progress = Arc::<Progress>::default();
    if !followed::is_wanted(&call.headers) {
        return run(&app, call, times, limit, progress).await;
    }
    // The response becomes one line of a stream, so it must not be compressed separately.
    call.read.delivery.encoding = Encoding::Identity;
    let (followed, shared, client) = (Arc::clone(&progress), Arc::clone(&app), call.read.delivery.client.clone());
    let preemption = async move { shared.lanes.query.preemption(&client).await };
    Ok(followed::follow(preemption, call.read.clone(), followed, async move { run(&app, call, times, limit, progress).await }).await)
}

/// Parameters are validated in Prometheus' order, so that a request with several mistakes gets the same error.
async fn run(app: &App, call: Call, times: Times, limit: Option<usize>, progress: Arc<Progress>) -> Result<Response, Failure> {
    let Call { peer, read, headers, params } = &call;
    let timeout = params.duration_ms("timeout")?.map(|ms| Duration::from_millis(ms.max(0).unsigned_abs()));
    let lookback_ms = params.plain_duration_ms("lookback_delta");
    let lookback_ms = lookback_ms.map_err(|cause| Failure::bad_data(format!("error parsing lookback delta duration: {cause}")))?;
    let consistency = request::consistency(app, params, headers)?;
    let text = params.get("query").unwrap_or("").to_string();
    let (stats, stats_warning) = Stats::read(params);
    let columns = params.flag("columns").map_err(|_| Failure::parameter("columns", "must be true or false"))?;
    let column_step_ms = match times {
        Times::Range { step_ms, .. } if columns == Some(true) => Some(step_ms),
        _ => None,
    };
    let query = Query {
        text: text.clone(),
        expression: app.queries.parse(&text)?,
        conditions: enforced_matchers::enforced(app, params)?,
        times,
        consistency,
        timeout,
        lookback_ms: lookback_ms.filter(|&ms| ms > 0),
        count_first_value: request::count_first_value(params)?,
        stats: if stats == Stats::PerStep { StatsDetail::PerStep } else { StatsDetail::Totals },
        // VictoriaMetrics' name for it.
        no_cache: stats != Stats::No || params.flag("nocache").is_ok_and(|flag| flag == Some(true)),
        client: peer.as_ref().map(|Extension(peer)| peer.0),
    };
    let mut answer = app.queries.run_followed(query, read.admitted.clone(), Arc::clone(&progress)).await?;
    let is_changed = limit.is_some() || params.get("round_digits").is_some();
    let is_quick = answer.output.annotations.is_empty() && (!is_changed || values(&answer.output.value) <= envelope::INLINE_VALUES_MAX);
    let (params, admitted, cancel) = (call.params, call.read.admitted.clone(), Cancel::default());
    let deadline = cancel.deadline(admitted.deadline_within(timeout));
    let finish = move || {
        let _held = admitted;
        enforced_matchers::round(&mut answer.output.value, &params, &deadline)?;
        let is_reduced = largest::keep(&mut answer.output.value, &params, limit)?;
        let truncated = limit.is_some_and(|limit| truncate(&mut answer.output.value, limit)) || is_reduced;
        let annotations = annotations(&answer.warnings, &answer.output.annotations, &text, truncated);
        Ok::<_, Failure>((answer, annotations))
    };
    // This handler may be on an async worker.
    let (answer, mut annotations) = match is_quick {
        true => finish()?,
        false => spawn_blocking(finish).await.map_err(Failure::internal)??,
    };
    annotations.warnings.extend(stats_warning);
    let values = if stats == Stats::PerStep { usize::MAX } else { values(&answer.output.value) };
    let write = move |out: &mut dyn Write| {
        out.write_all(b"{")?;
        write_result(out, &answer.output.value, column_step_ms)?;
        if stats != Stats::No {
            out.write_all(b",\"stats\":")?;
            write_stats(out, &answer, progress.buckets())?;
        }
        out.write_all(b"}")
    };
    let mut response = envelope::success(call.read, annotations, values, write).await?;
    freshness::set_header(&mut response, app, consistency).await;
    Ok(response)
}

/// Truncates the result to `limit` series; returns whether any were dropped.
fn truncate(value: &mut Value, limit: usize) -> bool {
    let (before, after) = match value {
        Value::Vector(samples) => {
            let before = samples.len();
            samples.truncate(limit);
            (before, samples.len())
        }
        Value::Matrix(series) => {
            let before = series.len();
            series.truncate(limit);
            (before, series.len())
        }
        _ => return false,
    };
    before > after
}

/// The warnings and infos of the response.
pub fn annotations(warnings: &[String], annotations: &Annotations, query: &str, truncated: bool) -> ResponseAnnotations {
    let mut all = ResponseAnnotations { warnings: warnings.to_vec(), infos: annotations.infos(query, 0) };
    all.warnings.extend(annotations.warnings(query, 0));
    if truncated {
        all.warnings.push("results truncated due to limit".to_string());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(query: &str) -> String {
        range_times(&Params::from_query(query), 11_000).expect_err("wrong").text
    }

    #[test]
    fn ranges_are_checked_as_upstream() {
        assert!(range_times(&Params::from_query("start=0&end=660000&step=60"), 11_000).is_ok());
        assert_eq!(
            failure("start=0&end=660060&step=60"),
            "exceeded maximum resolution of 11,000 points per timeseries. Try decreasing the query resolution (?step=XX)"
        );
        assert_eq!(failure("start=10&end=9&step=1"), "invalid parameter \"end\": end timestamp must not be before start time");
        assert!(failure("start=0&end=9&step=0").contains("zero or negative query resolution step widths"));
        assert!(failure("start=0&end=9&step=-1").contains("Try a positive integer"));
        assert_eq!(failure("end=9&step=1"), "invalid parameter \"start\": cannot parse \"\" to a valid timestamp");
        assert_eq!(failure("start=0&end=9"), "invalid parameter \"step\": cannot parse \"\" to a valid duration");
    }

    #[test]
    fn thousands_are_grouped() {
        assert_eq!([thousands(5), thousands(999), thousands(11_000), thousands(1_234_567)], ["5", "999", "11,000", "1,234,567"]);
    }
}
