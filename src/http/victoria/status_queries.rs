//! `/api/v1/status/active_queries` and `/api/v1/status/top_queries`: this node's running queries, its most expensive recent ones, and which
//! metrics are queried. The fields are VictoriaMetrics'.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use formats::time_text::{EARLIEST_MS, LATEST_MS};
use model::matcher::{MatchOp, Matcher};
use model::time_text::format_duration_ms;
use serde_json::{Value, json};

use crate::config::Consistency;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::failure::Failure;
use crate::http::params::Params;
use crate::http::prometheus::envelope::{ResponseAnnotations, success, write_array};
use crate::query::label_queries::{LabelQuery, Scope};
use crate::query::runner::Times;
use crate::query::tracking::active::ActiveQuery;
use crate::query::tracking::history::QueryTotals;
use crate::query::tracking::name_use::Use;

const TOP_DEFAULT: usize = 20;
const LIFETIME_DEFAULT_MS: i64 = 600_000;
const NAMES_DEFAULT: usize = 1000;

/// `GET /api/v1/status/active_queries`
pub async fn active(State(app): State<Arc<App>>, read: Read) -> Result<Response, Failure> {
    let queries = app.queries.active().list();
    success(read, ResponseAnnotations::default(), queries.len(), move |out| write_array(out, queries.iter().map(active_json))).await
}

fn active_json(query: &ActiveQuery) -> Value {
    let (start_ms, end_ms, step_ms) = match query.times {
        Times::At(time_ms) => (time_ms, time_ms, 0),
        Times::Range { start_ms, end_ms, step_ms } => (start_ms, end_ms, step_ms),
    };
    json!({
        "duration": format!("{:.3}s", query.start.elapsed().as_secs_f64()),
        "id": format!("{:016X}", query.id),
        "remote_addr": query.client.map_or(String::new(), |client| client.to_string()),
        "query": &*query.text,
        "start": start_ms,
        "end": end_ms,
        "step": step_ms,
    })
}

/// `GET /api/v1/status/top_queries?topN=20&maxLifetime=10m`
pub async fn top(State(app): State<Arc<App>>, read: Read, params: Params) -> Result<Response, Failure> {
    let count = params.limit("topN")?.unwrap_or(TOP_DEFAULT);
    let lifetime_ms = params.duration_ms("maxLifetime")?.unwrap_or(LIFETIME_DEFAULT_MS).max(0);
    let capacity = app.queries.history().capacity();
    let heavy = app.queries.history().since(Duration::from_millis(lifetime_ms.unsigned_abs()));
    success(read, ResponseAnnotations::default(), heavy.len().min(count), move |out| {
        let lifetime = format_duration_ms(lifetime_ms);
        write!(out, r#"{{"topN":{count},"maxLifetime":"{lifetime}","search.queryStats.lastQueriesCount":{capacity},"topByCount":"#)?;
        write_array(out, largest(&heavy, count, |heavy| heavy.count).map(heavy_json))?;
        for (list, field, duration) in [
            ("topByAvgDuration", "avgDurationSeconds", QueryTotals::average as fn(&QueryTotals) -> Duration),
            ("topBySumDuration", "sumDurationSeconds", |heavy| heavy.total),
        ] {
            let entry = |heavy| {
                let mut entry = heavy_json(heavy);
                entry[field] = duration(heavy).as_secs_f64().into();
                entry
            };
            write!(out, r#","{list}":"#)?;
            write_array(out, largest(&heavy, count, duration).map(entry))?;
        }
        out.write_all(b"}")
    })
    .await
}

/// `GET /api/v1/status/metric_names_stats?limit=1000&le=N&match_pattern=`: all metric names, with how often each was queried on this node
/// since startup, least queried first.
pub async fn metric_names(State(app): State<Arc<App>>, read: Read, params: Params) -> Result<Response, Failure> {
    let limit = params.limit("limit")?.unwrap_or(NAMES_DEFAULT);
    let requests_max = params.limit("le")?.map(|requests| requests as u64);
    let requests_max = if params.get("le") == Some("0") { Some(0) } else { requests_max };
    let pattern = params.get("match_pattern").map(|pattern| Matcher::new(MatchOp::Regex, "__name__", pattern)).transpose();
    let pattern = pattern.map_err(|error| Failure::parameter("match_pattern", error))?;
    let selectors = pattern.into_iter().map(|pattern| vec![pattern]).collect();
    let scope = Scope { selectors, start_ms: EARLIEST_MS, end_ms: LATEST_MS, consistency: Consistency::Eventual };
    let found = app.queries.labels(scope, &read.admitted, LabelQuery::Values("__name__".to_string()), usize::MAX).await?;
    let mut records: Vec<_> = found.answer.iter().map(|name| (app.queries.names().of(name), Arc::clone(name))).collect();
    records.retain(|(uses, _)| requests_max.is_none_or(|most| uses.requests <= most));
    records.sort_by(|left, right| left.0.requests.cmp(&right.0.requests).then_with(|| left.1.cmp(&right.1)));
    let total = records.len();
    records.truncate(limit);
    let since = app.started_ms / 1000;
    success(read, ResponseAnnotations::default(), records.len(), move |out| {
        let _counted = &found;
        let record = |(uses, name): &(Use, Arc<str>)| {
            json!({"metricName": &**name, "queryRequestsCount": uses.requests, "lastRequestTimestamp": uses.last_ms / 1000})
        };
        write!(out, r#"{{"statsCollectedSince":{since},"statsCollectedRecordsTotal":{total},"records":"#)?;
        write_array(out, records.iter().map(record))?;
        out.write_all(b"}")
    })
    .await
}

fn largest<K: Ord>(heavy: &[QueryTotals], count: usize, key: impl Fn(&QueryTotals) -> K) -> impl Iterator<Item = &QueryTotals> {
    let mut sorted: Vec<&QueryTotals> = heavy.iter().collect();
    sorted.sort_unstable_by_key(|heavy| (Reverse(key(heavy)), &*heavy.text, heavy.range_seconds));
    sorted.into_iter().take(count)
}

fn heavy_json(heavy: &QueryTotals) -> Value {
    json!({"query": &*heavy.text, "timeRangeSeconds": heavy.range_seconds, "count": heavy.count})
}
