//! `X-Tern-Freshness`: reports in machine-readable form how up to date a query result is. It is a header because Prometheus' API
//! specification allows no additional fields in the body.

use std::sync::Arc;

use axum::http::HeaderValue;
use axum::response::Response;
use raft::ShardId;
use tokio::sync::Semaphore;

use crate::config::Consistency;
use crate::http::App;
use crate::query::replicas;
use crate::query::top_series::HeadTotals;
use crate::system::blocking::run_in_slot;

pub const HEADER: &str = "x-tern-freshness";

/// `strong`, or `eventual; incomplete=2,5; newest=1795442400123`: the shards that may lack samples, and the timestamp of this node's newest
/// sample.
pub async fn set_header(response: &mut Response, app: &App, consistency: Consistency) {
    let text = match consistency {
        Consistency::Strong => "strong".to_string(),
        Consistency::Eventual => {
            let incomplete = replicas::incomplete(&app.node);
            let newest_ms = if incomplete.is_empty() { None } else { newest_here(app).await };
            eventual(&incomplete, newest_ms)
        }
    };
    if let Ok(value) = HeaderValue::try_from(text) {
        response.headers_mut().insert(HEADER, value);
    }
}

/// Scans every series in the head. A scan keeps its slot when the client disconnects.
async fn newest_here(app: &App) -> Option<i64> {
    static SLOTS: Semaphore = Semaphore::const_new(2);
    let node = Arc::clone(&app.node);
    let totals = run_in_slot(&SLOTS, move || HeadTotals::collect(&node)).await.ok()?;
    totals.range_ms.map(|(_, newest_ms)| newest_ms)
}

fn eventual(incomplete: &[ShardId], newest_ms: Option<i64>) -> String {
    if incomplete.is_empty() {
        return "eventual".to_string();
    }
    let shards: Vec<String> = incomplete.iter().map(ShardId::to_string).collect();
    let newest = newest_ms.map_or(String::new(), |newest_ms| format!("; newest={newest_ms}"));
    format!("eventual; incomplete={}{newest}", shards.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_without_a_leader_are_named() {
        assert_eq!(eventual(&[], Some(1)), "eventual");
        assert_eq!(eventual(&[2, 5], Some(17)), "eventual; incomplete=2,5; newest=17");
        assert_eq!(eventual(&[0], None), "eventual; incomplete=0");
    }
}
