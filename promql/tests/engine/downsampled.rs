//! Query results over downsampled data, compared with those over the raw samples.

use model::labels::Labels;
use model::rollup::RollupBucket;
use promql::engine::{Engine, QueryOptions};
use promql::memory_source::MemorySource;
use promql::value::Value;
use promql::{ParserOptions, parse};

const WIDTH_MS: i64 = 300_000;
const SCRAPE_MS: i64 = 15_000;
/// Samples before this are gone.
const KEPT_FROM_MS: i64 = 6 * 3_600_000;
const END_MS: i64 = 8 * 3_600_000;

/// A counter that is reset every 50 minutes, and a gauge.
fn series() -> [(Labels, Vec<(i64, f64)>); 2] {
    let times = || (1..=END_MS / SCRAPE_MS).map(|at| (at, at * SCRAPE_MS - 4_000));
    [
        (Labels::from_pairs([("__name__", "c_total")]), times().map(|(at, time)| (time, (at % 200 * 3) as f64)).collect()),
        (Labels::from_pairs([("__name__", "g")]), times().map(|(at, time)| (time, ((at * 7919) % 100) as f64 / 4.0 + at as f64)).collect()),
    ]
}

fn bucket(samples: &[(i64, f64)]) -> RollupBucket {
    let values = || samples.iter().map(|sample| sample.1);
    let pairs = || samples.windows(2).map(|pair| (pair[0].1, pair[1].1));
    RollupBucket {
        first_ms: samples[0].0,
        last_ms: samples[samples.len() - 1].0,
        count: samples.len() as u64,
        sum: values().sum(),
        min: values().fold(f64::INFINITY, f64::min),
        max: values().fold(f64::NEG_INFINITY, f64::max),
        first: samples[0].1,
        last: samples[samples.len() - 1].1,
        increase: pairs().map(|(before, after)| if after < before { after } else { after - before }).sum(),
        resets: pairs().filter(|(before, after)| after < before).count() as u64,
    }
}

/// Everything as samples, and the old part as buckets.
fn sources() -> (MemorySource, MemorySource) {
    let (mut whole, mut rolled) = (MemorySource::new(), MemorySource::new());
    for (labels, samples) in series() {
        samples.iter().for_each(|(time, value)| whole.push(&labels, *time, *value));
        let (old, new): (Vec<_>, Vec<_>) = samples.into_iter().partition(|sample| sample.0 <= KEPT_FROM_MS);
        for samples in old.chunk_by(|left, right| (left.0 - 1) / WIDTH_MS == (right.0 - 1) / WIDTH_MS) {
            rolled.push_bucket(&labels, bucket(samples));
        }
        new.iter().for_each(|(time, value)| rolled.push(&labels, *time, *value));
    }
    (whole, rolled)
}

fn range(source: &MemorySource, query: &str, (start_ms, end_ms, step_ms): (i64, i64, i64)) -> Vec<(i64, f64)> {
    let expr = parse(query, ParserOptions::default()).expect("valid query");
    let output = Engine::default().range(source, &expr, start_ms, end_ms, step_ms, &QueryOptions::default()).expect("evaluates");
    let Value::Matrix(matrix) = output.value else { panic!("{query} is no matrix") };
    matrix.into_iter().flat_map(|series| series.floats).collect()
}

/// The greatest difference, as a share of the greatest value.
fn difference(query: &str, times: (i64, i64, i64)) -> f64 {
    let (whole, rolled) = sources();
    let (expected, got) = (range(&whole, query, times), range(&rolled, query, times));
    let steps = |samples: &[(i64, f64)]| samples.iter().map(|sample| sample.0).collect::<Vec<_>>();
    assert!(!expected.is_empty() && steps(&expected) == steps(&got), "{query}: {} steps, {} expected", got.len(), expected.len());
    let greatest = expected.iter().map(|sample| sample.1.abs()).fold(0.0, f64::max);
    expected.iter().zip(&got).map(|(expected, got)| (expected.1 - got.1).abs() / greatest).fold(0.0, f64::max)
}

#[test]
fn windows_that_end_where_buckets_end_lose_nothing() {
    let times = (3_600_000, END_MS, 900_000);
    for function in ["count", "sum", "avg", "min", "max", "last", "first", "present"] {
        for range in ["5m", "15m", "1h"] {
            let query = format!("{function}_over_time(g[{range}])");
            assert!(difference(&query, times) < 1e-12, "{query}: {}", difference(&query, times));
        }
    }
    for query in
        ["rate(c_total[5m])", "increase(c_total[1h])", "delta(g[30m])", "resets(c_total[1h])", "sum(rate(c_total[15m]))", "g", "c_total"]
    {
        let allowed = if query.len() < 10 { 0.05 } else { 1e-12 };
        assert!(difference(query, times) <= allowed, "{query}: {}", difference(query, times));
    }
}

#[test]
fn windows_that_cut_buckets_or_are_shorter_have_values_too() {
    let times = (3_600_000 + 77_000, END_MS, 407_000);
    for (query, allowed) in [
        ("rate(c_total[1m])", 0.35),
        ("rate(c_total[5m])", 0.1),
        ("rate(c_total[1h])", 0.01),
        ("increase(c_total[20m])", 0.03),
        ("avg_over_time(g[1h])", 0.01),
        ("sum_over_time(g[1h])", 0.01),
        ("count_over_time(g[10m])", 0.03),
        ("max_over_time(g[30m])", 0.02),
        ("g", 0.05),
        ("deriv(g[1h])", 0.5),
        ("max_over_time(rate(c_total[5m])[1h:5m])", 0.1),
    ] {
        assert!(difference(query, times) <= allowed, "{query}: {}", difference(query, times));
    }
}

#[test]
fn a_series_that_ended_is_not_held_for_longer_than_any_other() {
    let mut source = MemorySource::new();
    let (labels, samples) = &series()[1];
    source.push_bucket(labels, bucket(&samples[..20]));
    let last_ms = samples[19].0;
    let values = range(&source, "g", (0, 3_600_000, 60_000));
    assert!(values.iter().all(|(time, _)| *time < last_ms + 300_000) && values.len() == 9, "{values:?}");
    assert!(range(&source, "rate(g[5m])", (last_ms + 300_000, 3_600_000, 60_000)).is_empty());
}

/// Samples that lie exactly where windows begin and end: recording rules and imports have such.
#[test]
fn aligned_samples_are_counted_as_they_were() {
    let labels = Labels::from_pairs([("__name__", "r")]);
    let (mut whole, mut rolled) = (MemorySource::new(), MemorySource::new());
    let samples: Vec<(i64, f64)> = (1..=240).map(|minute| (minute * 60_000, 10.0)).collect();
    samples.iter().for_each(|(time, value)| whole.push(&labels, *time, *value));
    samples.chunks(60).for_each(|hour| rolled.push_bucket(&labels, bucket(hour)));
    for function in ["count", "sum", "avg", "min", "max", "last", "first", "present"] {
        for range_minutes in [1, 5, 7, 60] {
            let query = format!("{function}_over_time(r[{range_minutes}m])");
            let times = (60 * 60_000, 240 * 60_000, 60_000);
            let close = |values: Vec<(i64, f64)>| -> Vec<(i64, i64)> {
                values.into_iter().map(|(time, value)| (time, (value * 1e6).round() as i64)).collect()
            };
            assert_eq!(close(range(&rolled, &query, times)), close(range(&whole, &query, times)), "{query}");
        }
    }
}
