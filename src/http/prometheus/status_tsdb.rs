//! `/api/v1/status/tsdb` and `/api/v1/status/tsdb/blocks`: cardinality and block statistics.
//!
//! The lists and series counts cover the whole cluster (shards without a local replica are queried on peers). The head statistics
//! (`chunkCount`, `minTime`, `maxTime`) and the blocks are this node's. Both endpoints work without a quorum.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use formats::time_text::{EARLIEST_MS, LATEST_MS, parse_time};
use serde_json::{Value, json};
use storage::TableInfo;
use storage::index::DAY_MS;

use crate::config::Consistency;
use crate::http::App;
use crate::http::admission::Read;
use crate::http::enforced_matchers;
use crate::http::failure::Failure;
use crate::http::params::Params;
use crate::http::prometheus::envelope::{ResponseAnnotations, small, success, write_array};
use crate::http::request;
use crate::query::label_queries::Scope;
use crate::query::top_series::HeadTotals;

/// The length of each list.
const TOP_DEFAULT: usize = 10;
const TOP_MAX: usize = 10_000;

/// `GET /api/v1/status/tsdb`. Accepts Prometheus' `limit`, and VictoriaMetrics' `topN`, `date`, `match[]` and `focusLabel`.
pub async fn tsdb(State(app): State<Arc<App>>, read: Read, params: Params) -> Result<Response, Failure> {
    let limit = limit(&params)?;
    let (start_ms, end_ms) = day(&params)?;
    let mut selectors = request::selectors(&app, &params)?;
    if selectors.len() > 1 {
        return Err(Failure::parameter("match[]", "one selector can be counted at a time"));
    }
    enforced_matchers::enforce(&mut selectors, &app, &params)?;
    let focus = params.get("focusLabel").map(str::to_string);
    let is_focused = focus.is_some();
    let scope = Scope { selectors, start_ms, end_ms, consistency: Consistency::Eventual };
    let top = app.queries.top_series(scope, &read.admitted, limit, focus).await?;
    // These are about the series of all tenants.
    let head = if enforced_matchers::is_restricted(&params) { HeadTotals::default() } else { HeadTotals::collect(&app.node) };
    let (oldest_ms, newest_ms) = head.range_ms.unwrap_or((i64::MAX, i64::MIN));
    let head_stats = json!({
        "numSeries": top.series,
        "numLabelPairs": top.label_pairs,
        "chunkCount": head.pieces,
        "minTime": oldest_ms,
        "maxTime": newest_ms,
    });
    let mut lists = vec![
        ("seriesCountByMetricName", top.series_by_metric),
        ("labelValueCountByLabelName", top.values_by_label),
        ("memoryInBytesByLabelName", top.bytes_by_label),
        ("seriesCountByLabelValuePair", top.series_by_pair),
    ];
    lists.extend(is_focused.then_some(("seriesCountByFocusLabelValue", top.series_by_focus_value)));
    success(read, ResponseAnnotations::default(), lists.len() * limit, move |out| {
        let _counted = &top.memory;
        write!(out, r#"{{"headStats":{head_stats}"#)?;
        for (field, entries) in &lists {
            write!(out, r#","{field}":"#)?;
            write_array(out, entries.iter().map(|(name, value)| json!({"name": name.concat(), "value": value})))?;
        }
        out.write_all(b"}")
    })
    .await
}

fn limit(params: &Params) -> Result<usize, Failure> {
    let Some(text) = params.get("limit").or_else(|| params.get("topN")) else { return Ok(TOP_DEFAULT) };
    match text.parse::<usize>() {
        Ok(limit) if limit > TOP_MAX => Err(Failure::bad_data(format!("limit must not exceed {TOP_MAX}"))),
        Ok(limit) if limit > 0 => Ok(limit),
        _ => Err(Failure::bad_data("limit must be a positive number")),
    }
}

/// `date=2026-11-26`: the series that received samples on that day, in UTC.
fn day(params: &Params) -> Result<(i64, i64), Failure> {
    let Some(date) = params.get("date") else { return Ok((EARLIEST_MS, LATEST_MS)) };
    let start_ms = parse_time(&format!("{date}T00:00:00Z"));
    let start_ms = start_ms.ok_or_else(|| Failure::parameter("date", format!("cannot parse {date:?}; write YYYY-MM-DD")))?;
    Ok((start_ms, start_ms + DAY_MS - 1))
}

/// `GET /api/v1/status/tsdb/blocks`: the sealed tables of this node's replicas.
pub async fn blocks(State(app): State<Arc<App>>) -> Response {
    let blocks: Vec<Value> = app.engine.shards().iter().flat_map(|shard| shard.tables()).map(|table| block_json(&table)).collect();
    small(&json!({"blocks": blocks}))
}

fn block_json(table: &TableInfo) -> Value {
    let id = block_id(table);
    let stats = match table.content {
        Some((chunks, series)) => json!({"numSeries": series, "numChunks": chunks}),
        None => json!({}),
    };
    json!({
        "ulid": id,
        "minTime": table.start_ms,
        "maxTime": table.end_ms,
        "stats": stats,
        "compaction": {"level": table.level + 1, "sources": [id]},
        "version": 1,
    })
}

/// A table's id as a ULID: 48 bits for the start time of its samples, and 80 bits for the rest of its identity.
fn block_id(table: &TableInfo) -> String {
    const DIGITS: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
    let time = u128::from(table.start_ms.max(0).unsigned_abs() & ((1 << 48) - 1));
    let rest = u128::from(table.shard & 0xffff) << 64 | u128::from(table.generation & 0xff_ffff) << 40 | u128::from(table.seal) << 8;
    let number = time << 80 | rest | u128::from(table.level);
    (0..26).rev().map(|digit| char::from(DIGITS[(number >> (5 * digit)) as usize & 31])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_a_positive_number_within_bounds() {
        let limit = |query| limit(&Params::from_query(query)).map_err(|failure| failure.text);
        assert_eq!(limit(""), Ok(10));
        assert_eq!(limit("limit=10000"), Ok(10_000));
        assert_eq!(limit("topN=3"), Ok(3));
        assert_eq!(limit("limit=10001"), Err("limit must not exceed 10000".to_string()));
        for wrong in ["limit=0", "limit=-1", "limit=x"] {
            assert_eq!(limit(wrong), Err("limit must be a positive number".to_string()), "{wrong}");
        }
    }

    #[test]
    fn a_date_is_a_whole_day() {
        let (start_ms, end_ms) = day(&Params::from_query("date=2026-11-26")).expect("a date");
        assert_eq!((start_ms, end_ms - start_ms), (1_795_651_200_000, DAY_MS - 1));
        assert!(day(&Params::from_query("date=today")).is_err());
    }

    #[test]
    fn blocks_have_ids_of_their_own() {
        let table = TableInfo { shard: 3, generation: 7, seal: 9, level: 1, start_ms: 1_700_000_000_000, end_ms: 0, content: None };
        let id = block_id(&table);
        assert_eq!((id.len(), &id[..10]), (26, "01HF7YAT00"), "the time of a ULID of that millisecond");
        for other in [
            TableInfo { shard: 4, ..table },
            TableInfo { generation: 8, ..table },
            TableInfo { seal: 10, ..table },
            TableInfo { level: 2, ..table },
        ] {
            assert_ne!(block_id(&other), id);
        }
        assert_eq!(block_json(&table)["compaction"], json!({"level": 2, "sources": [id]}));
    }
}
