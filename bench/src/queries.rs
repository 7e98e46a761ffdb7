//! What dashboards ask: ten queries over the last hour in steps of a minute, two of one moment, and the look-ups behind menus and completion.
//! Of a load of weeks: queries over a day and over twelve days. Of a year: queries over 360 days, so that windows begin within the data.
//!
//! Results are compared with those of the first system. Prometheus is the reference; VictoriaMetrics computes `rate` differently by design,
//! so its differences are not errors.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;
use tern_jepsen::client::{Answer, Client, parse_sample, parse_samples};

const HOUR_SECONDS: i64 = 3600;
const DAY_SECONDS: i64 = 24 * HOUR_SECONDS;
/// A quick question is asked again and again for so long: what a few milliseconds show depends on how busy the machine is just then.
const ASKED_FOR: Duration = Duration::from_millis(400);
/// Relative difference below which two values are the same: summation order may differ.
const TOLERANCE: f64 = 1e-9;

/// One request of the Prometheus API.
#[derive(Clone, Copy, Debug)]
pub enum Question {
    /// `query_range` over the last hour.
    Range(&'static str),
    /// `query_range` over the last days.
    Days { query: &'static str, days: i64, step_seconds: i64 },
    /// `query` at the end of the load.
    Instant(&'static str),
    /// Names of labels of the last hour.
    LabelNames,
    /// Values of a label in the last hour, of the series that a selector matches, if there is one.
    LabelValues(&'static str, Option<&'static str>),
    /// Label sets of the last hour.
    Series(&'static str),
}

impl std::fmt::Display for Question {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Question::Range(query) | Question::Instant(query) => write!(formatter, "{query}"),
            Question::Days { query, days, step_seconds } => write!(formatter, "{query}, {days}d in steps of {step_seconds}s"),
            Question::LabelNames => write!(formatter, "/api/v1/labels"),
            Question::LabelValues(name, None) => write!(formatter, "/api/v1/label/{name}/values"),
            Question::LabelValues(name, Some(selector)) => write!(formatter, "/api/v1/label/{name}/values?match[]={selector}"),
            Question::Series(selector) => write!(formatter, "/api/v1/series?match[]={selector}"),
        }
    }
}

/// Questions with their names.
pub type Questions = &'static [(&'static str, Question)];

pub const OF_AN_HOUR: Questions = &[
    ("cpu by dc", Question::Range("sum by (dc) (rate(node_cpu_seconds_total[5m]))")),
    ("cpu busy", Question::Range(r#"100 - avg by (instance) (rate(node_cpu_seconds_total{mode="idle"}[5m])) * 100"#)),
    ("top network", Question::Range("topk(10, sum by (instance) (rate(node_network_receive_bytes_total[5m])))")),
    ("latency p99", Question::Range("histogram_quantile(0.99, sum by (le, path) (rate(http_request_duration_seconds_bucket[5m])))")),
    ("load", Question::Range("avg by (env) (node_load1)")),
    ("memory share", Question::Range("node_memory_MemAvailable_bytes / node_memory_MemTotal_bytes")),
    ("disk reads", Question::Range(r#"sum by (device) (increase(node_disk_read_bytes_total{dc="dc1"}[15m]))"#)),
    ("hottest", Question::Range("max by (instance) (max_over_time(node_hwmon_temp_celsius[10m]))")),
    ("full disks", Question::Range("count by (dc) (node_filesystem_free_bytes / node_filesystem_size_bytes < 0.5)")),
    (
        "packets p95",
        Question::Range(r#"quantile by (dc) (0.95, rate(node_network_transmit_packets_total{instance=~"node-00[0-4].*"}[5m]))"#),
    ),
    ("cpu now", Question::Instant("sum by (dc) (rate(node_cpu_seconds_total[5m]))")),
    ("one series now", Question::Instant(r#"node_load1{instance="node-0003.example.net:9100"}"#)),
    ("label names", Question::LabelNames),
    ("metric names", Question::LabelValues("__name__", None)),
    ("instances", Question::LabelValues("instance", None)),
    ("instances of a metric", Question::LabelValues("instance", Some("node_load1"))),
    ("series of a metric", Question::Series("node_cpu_seconds_total")),
];

const CPU_BUSY: &str = r#"100 - avg by (instance) (rate(node_cpu_seconds_total{mode="idle"}[10m])) * 100"#;
const CPU_BY_MODE: &str = "sum by (mode) (rate(node_cpu_seconds_total[1h]))";

pub const OF_WEEKS: Questions = &[
    ("cpu busy, an hour", Question::Range(CPU_BUSY)),
    ("cpu busy, a day", Question::Days { query: CPU_BUSY, days: 1, step_seconds: 60 }),
    ("cpu by mode, a day", Question::Days { query: CPU_BY_MODE, days: 1, step_seconds: 300 }),
    (
        "cpu now and a week ago",
        Question::Instant("sum(rate(node_cpu_seconds_total[5m])) / sum(rate(node_cpu_seconds_total[5m] offset 7d))"),
    ),
    ("cpu busy", Question::Days { query: CPU_BUSY, days: 12, step_seconds: 600 }),
    ("cpu by mode", Question::Days { query: CPU_BY_MODE, days: 12, step_seconds: 3600 }),
    ("load", Question::Days { query: "node_load1", days: 12, step_seconds: 600 }),
    ("highest load", Question::Instant("max_over_time(node_load1[12d])")),
    ("load p95", Question::Instant("quantile_over_time(0.95, node_load1[12d])")),
    ("top network", Question::Instant("topk(5, increase(node_network_receive_bytes_total[12d]))")),
    ("memory share", Question::Instant("avg_over_time((node_memory_MemAvailable_bytes / node_memory_MemTotal_bytes)[12d:5m])")),
];

pub const OF_A_YEAR: Questions = &[
    ("load", Question::Days { query: "avg_over_time(node_load1[1h])", days: 360, step_seconds: 3600 }),
    ("cpu busy", Question::Days { query: r#"1 - avg(rate(node_cpu_seconds_total{mode="idle"}[1h]))"#, days: 360, step_seconds: 3600 }),
    ("cpu by mode", Question::Days { query: CPU_BY_MODE, days: 360, step_seconds: 3600 }),
    (
        "traffic a day",
        Question::Days { query: "sum(increase(node_network_receive_bytes_total[1d]))", days: 360, step_seconds: DAY_SECONDS },
    ),
    ("highest load", Question::Instant("max_over_time(node_load1[360d])")),
    ("requests of a month", Question::Instant("sum by (path) (increase(http_request_duration_seconds_bucket[30d]))")),
    ("requests", Question::Instant("sum by (path) (increase(http_request_duration_seconds_bucket[360d]))")),
    ("all series", Question::Instant(r#"sum by (dc) (last_over_time({job="node"}[360d]))"#)),
];

/// Series by their labels, as text.
type Matrix = BTreeMap<String, Vec<(i64, f64)>>;

/// The result of one query and how long it took.
#[derive(Clone, Debug, Default)]
pub struct QueryAnswer {
    /// `None` if the query failed.
    pub median: Option<Duration>,
    /// How long it took the first time.
    pub first: Option<Duration>,
    matrix: Matrix,
}

impl QueryAnswer {
    pub fn series(&self) -> usize {
        self.matrix.len()
    }
}

/// Asks the systems in turns, so that all see the same machine, each at least `runs` times. What is refused is told, and the other systems
/// are asked all the same.
pub async fn ask_in_turns(addresses: &[String], (name, question): (&str, Question), end_ms: i64, runs: usize) -> Vec<QueryAnswer> {
    let clients: Vec<Client> = addresses.iter().map(|address| Client::new(address)).collect();
    for client in &clients {
        // Opens the connection.
        let _ = client.instant("1", 0.0).await;
    }
    let mut asked: Vec<_> = clients.iter().map(|_| Ok((Vec::new(), None))).collect();
    let (began, mut rounds) = (Instant::now(), 0);
    while rounds < runs.max(1) || runs > 1 && began.elapsed() < ASKED_FOR * clients.len() as u32 {
        rounds += 1;
        for (client, asked) in clients.iter().zip(&mut asked) {
            let Ok((times, last)) = asked else { continue };
            match ask(client, question, end_ms).await {
                Ok((took, answer)) => {
                    times.push(took);
                    *last = Some(answer);
                }
                Err(error) => *asked = Err(error),
            }
        }
    }
    let answer = |asked: anyhow::Result<(Vec<Duration>, Option<Answer>)>| {
        let (mut times, last) = asked?;
        let first = times.first().copied();
        times.sort_unstable();
        anyhow::Ok(QueryAnswer { first, median: Some(times[times.len() / 2]), matrix: matrix_of(&last.context("not asked")?.data()?)? })
    };
    asked.into_iter().map(|asked| answer(asked).inspect_err(|error| eprintln!("query {name:?}: {error:#}")).unwrap_or_default()).collect()
}

async fn ask(client: &Client, question: Question, end_ms: i64) -> anyhow::Result<(Duration, Answer)> {
    // On whole minutes, since VictoriaMetrics moves the ends of the range there.
    let end = end_ms / 60_000 * 60;
    let (span_seconds, step_seconds) = match question {
        Question::Days { days, step_seconds, .. } => (days * DAY_SECONDS, step_seconds),
        _ => (HOUR_SECONDS, 60),
    };
    let (start_text, end_text, step_text) = ((end - span_seconds).to_string(), end.to_string(), step_seconds.to_string());
    let range = [("start", start_text.as_str()), ("end", &end_text)];
    let (path, parameters) = match question {
        Question::Range(query) | Question::Days { query, .. } => ("/api/v1/query_range".to_owned(), {
            // Both Tern and VictoriaMetrics remember answers, and that would tell nothing about evaluating them.
            [&range[..], &[("query", query), ("step", &step_text), ("nocache", "1")]].concat()
        }),
        Question::Instant(query) => ("/api/v1/query".to_owned(), vec![("query", query), ("time", end_text.as_str())]),
        Question::LabelNames => ("/api/v1/labels".to_owned(), range.to_vec()),
        Question::LabelValues(name, selector) => {
            let selector = selector.map(|selector| ("match[]", selector));
            (format!("/api/v1/label/{name}/values"), range.into_iter().chain(selector).collect())
        }
        Question::Series(selector) => ("/api/v1/series".to_owned(), [&range[..], &[("match[]", selector)]].concat()),
    };
    let began = Instant::now();
    let answer = client.get(&path, &parameters).await?;
    ensure!(answer.status == 200, "status {}: {:.300}", answer.status, answer.text());
    Ok((began.elapsed(), answer))
}

/// Series with their points; for look-ups the items, without points.
fn matrix_of(data: &Value) -> anyhow::Result<Matrix> {
    if let Some(items) = data.as_array() {
        return Ok(items.iter().map(|item| (item.to_string(), Vec::new())).collect());
    }
    let series = data["result"].as_array().context("result is not a list")?;
    let points = |one: &Value| match one.get("values") {
        Some(values) => parse_samples(values),
        None => Ok(vec![parse_sample(&one["value"])?]),
    };
    series.iter().map(|one| Ok((one["metric"].to_string(), points(one)?))).collect()
}

/// For each query: `None` when both results are the same, or what differs first.
pub fn differences(reference: &[QueryAnswer], answers: &[QueryAnswer]) -> Vec<Option<String>> {
    reference.iter().zip(answers).map(|(expected, got)| difference(&expected.matrix, &got.matrix)).collect()
}

fn difference(expected: &Matrix, got: &Matrix) -> Option<String> {
    if expected.len() != got.len() {
        return Some(format!("{} series instead of {}", got.len(), expected.len()));
    }
    for ((expected_labels, expected_points), (labels, points)) in expected.iter().zip(got) {
        if expected_labels != labels {
            return Some(format!("{labels} instead of {expected_labels}"));
        }
        if expected_points.len() != points.len() {
            return Some(format!("{labels}: {} points instead of {}", points.len(), expected_points.len()));
        }
        for (expected_point, point) in expected_points.iter().zip(points) {
            if expected_point.0 != point.0 || !same(expected_point.1, point.1) {
                return Some(format!("{labels}: {point:?} instead of {expected_point:?}"));
            }
        }
    }
    None
}

fn same(expected: f64, got: f64) -> bool {
    expected == got || (expected.is_nan() && got.is_nan()) || (expected - got).abs() <= TOLERANCE * expected.abs().max(got.abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matrix(points: &[(i64, f64)]) -> Matrix {
        BTreeMap::from([("{}".to_owned(), points.to_vec())])
    }

    #[test]
    fn rounding_is_no_difference() {
        assert_eq!(difference(&matrix(&[(1, 0.1 + 0.2)]), &matrix(&[(1, 0.3)])), None);
    }

    #[test]
    fn another_value_another_time_and_a_missing_point_are_differences() {
        let expected = matrix(&[(1, 1.0), (2, 2.0)]);
        for got in [matrix(&[(1, 1.0), (2, 2.1)]), matrix(&[(1, 1.0), (3, 2.0)]), matrix(&[(1, 1.0)]), Matrix::new()] {
            assert!(difference(&expected, &got).is_some(), "{got:?}");
        }
    }
}
