//! `tern top`: the current activity of the nodes, refreshed every few seconds.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::admin_client::ClusterClient;
use crate::operator::table::table;

/// Lines of each list.
const LIST_MAX: usize = 10;
/// Characters of a query that are shown.
const QUERY_MAX: usize = 120;
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// `tern top`
#[derive(Clone, Debug)]
pub struct Top {
    pub interval: Duration,
    /// The number of refreshes. `None`: until interrupted.
    pub rounds: Option<u64>,
}

/// What a node has counted since its start, by metric.
type Counters = BTreeMap<String, f64>;

/// One node at one time.
struct Reading {
    at: Instant,
    counters: Counters,
    /// From `/api/v1/status/active_queries`.
    queries: Vec<Value>,
}

/// By node id: the address, and the reading if the node responded.
type Readings = BTreeMap<u64, (String, Option<Reading>)>;

impl Top {
    pub async fn run(&self, cluster: &ClusterClient) -> anyhow::Result<()> {
        let mut before = read(cluster).await?;
        let mut round = 0;
        while self.rounds.is_none_or(|rounds| round < rounds) {
            tokio::time::sleep(self.interval).await;
            let now = read(cluster).await?;
            let series = cluster.data(&format!("/api/v1/status/tsdb?limit={LIST_MAX}")).await.unwrap_or_default();
            let screen = screen(&before, &now, &series);
            let clear = if std::io::stdout().is_terminal() { CLEAR_SCREEN } else { "" };
            // The reader may have closed the pipe: `tern top | head`.
            if writeln!(std::io::stdout(), "{clear}{screen}").is_err() {
                return Ok(());
            }
            (before, round) = (now, round + 1);
        }
        Ok(())
    }
}

/// Reads the counters and active queries of every member.
async fn read(cluster: &ClusterClient) -> anyhow::Result<Readings> {
    let status = cluster.data("/api/v1/status/cluster?nodes=all").await?;
    let scheme = if cluster.addresses.iter().any(|address| address.starts_with("https://")) { "https://" } else { "" };
    let mut readings = Readings::new();
    for node in status["nodes"].as_array().into_iter().flatten() {
        let (id, address) = (node["id"].as_u64().unwrap_or(0), node["http"].as_str().unwrap_or_default());
        let reading = match node["answers"] == true {
            true => {
                let node = cluster.at(format!("{scheme}{address}"));
                tokio::time::timeout(NODE_TIMEOUT, read_node(&node)).await.ok().and_then(Result::ok)
            }
            false => None,
        };
        readings.insert(id, (address.to_owned(), reading));
    }
    Ok(readings)
}

async fn read_node(node: &ClusterClient) -> anyhow::Result<Reading> {
    let wanted = utf8_percent_encode("(tern_(ingest|query)_.+_total|tern_query_total|process_.+)", NON_ALPHANUMERIC);
    let families = node.data(&format!("/api/v1/status/self_metrics?metric_name_pattern={wanted}")).await?;
    let queries = node.data("/api/v1/status/active_queries").await?;
    Ok(Reading { at: Instant::now(), counters: counters(&families), queries: queries.as_array().cloned().unwrap_or_default() })
}

/// The sum of each family's samples.
fn counters(families: &Value) -> Counters {
    let sum = |family: &Value| {
        let samples = family["metric"].as_array().into_iter().flatten();
        samples.filter_map(|sample| ["counter", "gauge"].iter().find_map(|kind| sample[kind]["value"].as_f64())).sum::<f64>()
    };
    families.as_array().into_iter().flatten().filter_map(|family| Some((family["name"].as_str()?.to_owned(), sum(family)))).collect()
}

const HEADER: [&str; 7] = ["NODE", "ADDRESS", "SAMPLES/S", "NEW SERIES/S", "QUERIES/S", "CPU", "MEMORY"];

fn screen(before: &Readings, now: &Readings, series: &Value) -> String {
    let row = |(id, (address, reading)): (&u64, &(String, Option<Reading>))| {
        let earlier = before.get(id).and_then(|(_, reading)| reading.as_ref());
        let Some(reading) = reading else {
            return [id.to_string(), address.clone(), "silent".to_owned(), String::new(), String::new(), String::new(), String::new()];
        };
        let value = |name: &str| reading.counters.get(name).copied().unwrap_or(0.0);
        // A node that has restarted counts from zero.
        let rate = |name: &str| {
            let grown = earlier.map(|earlier| (value(name) - earlier.counters.get(name).unwrap_or(&0.0), reading.at - earlier.at));
            grown.filter(|(grown, _)| *grown >= 0.0).map(|(grown, time)| grown / time.as_secs_f64().max(0.001))
        };
        let shown = |name: &str| rate(name).map_or_else(|| "-".to_owned(), |rate| format!("{rate:.0}"));
        [
            id.to_string(),
            address.clone(),
            shown("tern_ingest_samples_total"),
            shown("tern_ingest_series_created_total"),
            shown("tern_query_total"),
            rate("process_cpu_seconds_total").map_or_else(|| "-".to_owned(), |share| format!("{:.0} %", share * 100.0)),
            format!("{:.2} GB", value("process_resident_memory_bytes") / 1e9),
        ]
    };
    let mut text = table(HEADER, now.iter().map(row));
    let mut running: Vec<(f64, u64, String)> = Vec::new();
    for (id, (_, reading)) in now {
        for query in reading.iter().flat_map(|reading| &reading.queries) {
            let seconds = query["duration"].as_str().and_then(|text| text.trim_end_matches('s').parse().ok()).unwrap_or(0.0);
            let text: String = query["query"].as_str().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ");
            running.push((seconds, *id, text.chars().take(QUERY_MAX).collect()));
        }
    }
    running.sort_by(|one, other| other.0.total_cmp(&one.0));
    let rows = running.iter().take(LIST_MAX).map(|(seconds, id, query)| [format!("{seconds:.3} s"), id.to_string(), query.clone()]);
    text.push_str(&format!("\n{}", table(["RUNNING", "NODE", "QUERY"], rows)));
    let metrics = series["seriesCountByMetricName"].as_array().into_iter().flatten();
    let rows = metrics.map(|metric| [metric["value"].to_string(), metric["name"].as_str().unwrap_or_default().to_owned()]);
    text.push_str(&format!("\n{}", table(["SERIES", "METRIC"], rows)));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn reading(at: Instant, samples: f64, cpu: f64, queries: &[Value]) -> Reading {
        let families = json!([
            {"name": "tern_ingest_samples_total", "metric": [{"counter": {"value": samples}}, {"counter": {"value": 10.0}}]},
            {"name": "process_cpu_seconds_total", "metric": [{"counter": {"value": cpu}}]},
            {"name": "process_resident_memory_bytes", "metric": [{"gauge": {"value": 5e8}}]},
        ]);
        Reading { at, counters: counters(&families), queries: queries.to_vec() }
    }

    #[test]
    fn rates_are_of_the_time_between_two_readings() {
        let start = Instant::now();
        let nodes = |first: Reading| Readings::from([(1, ("n1:9201".to_owned(), Some(first))), (2, ("n2:9201".to_owned(), None))]);
        let before = nodes(reading(start, 100.0, 1.0, &[]));
        let query = json!({"duration": "1.250s", "query": "sum(\n  up\n)"});
        let now = nodes(reading(start + Duration::from_secs(2), 700.0, 2.0, &[query]));
        let series = json!({"seriesCountByMetricName": [{"name": "up", "value": 12}]});
        let shown = screen(&before, &now, &series);
        let lines: Vec<&str> = shown.lines().collect();
        assert_eq!(lines[1], "1     n1:9201  300        0             0          50 %  0.50 GB", "{shown}");
        assert_eq!((lines[2], lines[5], lines[8]), ("2     n2:9201  silent", "1.250 s  1     sum( up )", "12      up"), "{shown}");
        // It was started anew in between.
        assert!(screen(&now, &before, &series).contains("n1:9201  -  "));
    }
}
