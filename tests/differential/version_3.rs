//! Queries that only Prometheus 3 supports: native histograms, calculated durations, its newer functions, and ranges with samples on their
//! edges.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tern_jepsen::client::{Client, RemoteWriteVersion};
use tern_jepsen::remote_write_messages::{self as messages, BucketSpan, Count, Histogram, TimeSeries, WriteRequest, compressed};

use super::{Query, Times, data, templates};
use crate::support::*;

/// Later versions have some of these on by themselves, and only warn of their names.
pub const FEATURES: &str = "--enable-feature=native-histograms,promql-duration-expr,promql-experimental-functions";
const SPACING_MS: i64 = 15_000;
const SAMPLES: i64 = 120;

#[rustfmt::skip]
const TEMPLATES: &[&str] = &[
    // Native histograms.
    "latency", "latency[1m]", "latency * 2", "latency / 4", "2 / latency", "latency + 1", "latency == latency", "latency != latency offset 1m", "latency <set> latency{pod=\"a\"}",
    "latency{pod=\"a\"} + ignoring (pod) latency{pod=\"b\"}", "latency{pod=\"c\"} - ignoring (pod) latency{pod=\"a\"}", "latency + latency offset <offset>", "<aggregate>(latency)", "<aggregate> by (pod) (latency)",
    "<rate>(latency[<span>])", "<instant_rate>(latency[<span>])", "sum(rate(latency[<span>]))", "<over_time>_over_time(latency[<span>])", "resets(latency[<span>])", "changes(latency[<span>])", "rate(latency[5m:20s])",
    "histogram_count(latency)", "histogram_sum(rate(latency[<span>]))", "histogram_avg(sum(rate(latency[<span>])))", "histogram_count(increase(latency[<span>]))", "histogram_stddev(latency)", "histogram_stdvar(rate(latency[<span>]))",
    "histogram_quantile(<quantile>, latency)", "histogram_quantile(<quantile>, sum(rate(latency[<span>])))", "histogram_fraction(0, <quantile>, rate(latency[5m]))", "histogram_fraction(1.5, Inf, latency)",
    "<math>(latency)", "timestamp(latency)", "absent(latency)", "scalar(latency{pod=\"a\"})", "<pick>(1, latency)", "label_replace(latency, \"copy\", \"$1\", \"pod\", \"(.*)\")",
    // Durations.
    "<rate>(app_jobs_total[2 * <span>])", "<rate>(app_jobs_total[<span> + 30s])", "count_over_time(app_level[<span> / 2])", "app_level offset (<offset> - 10s)", "app_level offset -(<offset> * 0.5)",
    "count_over_time(app_level[5m * 2:30s + 15s])", "count_over_time(app_level[90])", "count_over_time(app_level[1m - 2m])", "count_over_time(app_level[1m / 0])",
    // Functions and names.
    "absent(absent_over_time(app_flapping[<span>]))", "absent(absent_over_time(no_such_metric[5m]))", "mad_over_time(app_level[<span>])", "double_exponential_smoothing(demo_disk_usage_bytes[<span>], 0.5, 0.25)",
    "sort_by_label(app_level, \"rack\", \"zone\")", "count(limitk(2, app_level))", "ts_of_max_over_time(demo_disk_usage_bytes[<span>])", "ts_of_last_over_time(app_sparse[<span>])", "histogram_fraction(0.01, <quantile>, demo_api_request_duration_seconds_bucket)",
    "{\"app_level\", \"zone\"=\"a\"}", "sum by (\"zone\") (app_level)", "label_replace(app_limit, \"a.b/c\", \"$1\", \"zone\", \"(.*)\")",
];

/// Three counters of different resolutions; two of them restart now and then. They start well above zero: only since 3.6 does
/// Prometheus stop extrapolating a histogram where it would become negative (#16828), which would hide other differences in `rate`.
pub async fn write_histograms(end_second: i64, databases: [&Client; 2]) -> TestResult {
    let mut random = StdRng::seed_from_u64(1);
    for (pod, schema, restart_every) in [("a", 0, 23), ("b", 2, 37), ("c", 1, SAMPLES)] {
        let mut buckets = [0_i64; 5];
        let histograms = (0..SAMPLES).map(|number| {
            buckets = buckets.map(|count| if number % restart_every == 0 { 3 } else { count } + random.random_range(1..4));
            let count: i64 = buckets.iter().sum();
            Histogram {
                count: Some(Count::Integer(count as u64)),
                sum: count as f64 * 1.25,
                schema,
                positive_spans: vec![BucketSpan { offset: -1, length: 3 }, BucketSpan { offset: 2, length: 2 }],
                positive_deltas: buckets.iter().scan(0, |before, count| Some(count - std::mem::replace(before, *count))).collect(),
                timestamp: end_second * 1000 - (SAMPLES - number) * SPACING_MS + data::FRACTION_MS,
                ..Histogram::default()
            }
        });
        let labels = messages::labels(&[("__name__", "latency"), ("pod", pod)]);
        let timeseries = vec![TimeSeries { labels, histograms: histograms.collect(), ..TimeSeries::default() }];
        let request = compressed(&WriteRequest { timeseries, metadata: Vec::new() });
        for database in databases {
            expect_status(&database.remote_write(RemoteWriteVersion::V1, request.clone()).await?, 204);
        }
    }
    Ok(())
}

/// Adds the templates above, and the common ones at the times of samples.
pub fn add_queries(queries: &mut Vec<Query>, end_second: i64) {
    let end_ms = (end_second - 60) * 1000 + data::FRACTION_MS;
    let at = format!("{:.3}", (end_ms - 400_000) as f64 / 1000.0);
    let range = Times::Range { start_ms: end_ms - 600_000, end_ms, step_seconds: 15 };
    queries.extend(templates::queries(&at).into_iter().map(|text| Query { text, times: range }));
    for text in templates::queries_of(TEMPLATES, &at) {
        queries.extend([Times::At(end_ms), range].map(|times| Query { text: text.clone(), times }));
    }
}
