//! `count_first_value`: a counter that appears on a known target gives the results of one that was initialised with zero.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use model::histogram::{FloatHistogram, Span};
use model::labels::Labels;
use model::sample::SampleValue;
use promql::engine::{Engine, QueryOptions};
use promql::memory_source::MemorySource;
use promql::value::Value;
use promql::{ParserOptions, parse};

const MINUTE_MS: i64 = 60_000;

fn labels(name: &str, instance: &str) -> Labels {
    Labels::from_pairs([("__name__", name), ("job", "api"), ("instance", instance)])
}

fn push(source: &mut MemorySource, labels: &Labels, minutes: impl IntoIterator<Item = i64>, value: f64) {
    minutes.into_iter().for_each(|minute| source.push(labels, minute * MINUTE_MS, value));
}

/// The values at `minute`.
fn ask(source: &MemorySource, query: &str, minute: i64, options: &QueryOptions) -> Vec<f64> {
    let expr = parse(query, ParserOptions::default()).expect(query);
    let output = Engine::default().instant(source, &expr, minute * MINUTE_MS, options).expect(query);
    let Value::Vector(samples) = output.value else { panic!("{query} is a vector") };
    samples.into_iter().map(|sample| if let SampleValue::Float(value) = sample.value { value } else { f64::NAN }).collect()
}

fn counting() -> QueryOptions {
    QueryOptions { count_first_value: true, ..QueryOptions::default() }
}

#[test]
fn a_new_counter_answers_as_an_initialised_one() {
    let (mut source, mut initialised) = (MemorySource::new().with_partitions(3), MemorySource::new());
    let errors = labels("errors_total", "a").with("code", "500");
    // The target is down in minute 99, so the counter was last known to be zero in minute 98.
    push(&mut source, &labels("up", "a"), 0..99, 1.0);
    push(&mut source, &labels("up", "a"), [99], 0.0);
    push(&mut source, &labels("up", "a"), 100..120, 1.0);
    push(&mut source, &errors, 100..120, 3.0);
    push(&mut initialised, &errors, [98], 0.0);
    push(&mut initialised, &errors, 100..120, 3.0);
    for query in ["increase(errors_total[5m])", "sum(rate(errors_total{job=\"api\"}[4m] offset 1m))", "irate(errors_total[5m])"] {
        for minute in 95..110 {
            let expected = ask(&initialised, query, minute, &QueryOptions::default());
            assert_eq!(ask(&source, query, minute, &counting()), expected, "{query} at {minute}");
        }
    }
    assert_eq!(ask(&source, "increase(errors_total[5m])", 100, &counting()), [3.0]);
    assert_eq!(ask(&source, "increase(errors_total[5m])", 101, &QueryOptions::default()), [0.0]);
    assert_eq!(ask(&source, "count_over_time(errors_total[5m])", 100, &counting()), [1.0]);
}

#[test]
fn counters_of_unknown_age_do_not_count() {
    let mut source = MemorySource::new();
    push(&mut source, &labels("up", "new-target"), 100..120, 1.0);
    push(&mut source, &labels("up", "collector-failed"), 0..120, 1.0);
    push(&mut source, &labels("errors_total", "collector-failed"), 0..50, 1e6);
    push(&mut source, &labels("up", "relabelled").with("zone", "before"), 0..100, 1.0);
    push(&mut source, &labels("up", "relabelled"), 100..120, 1.0);
    for instance in ["new-target", "collector-failed", "relabelled", "pushed"] {
        push(&mut source, &labels("errors_total", instance), 100..120, 1e6);
    }
    assert_eq!(ask(&source, "increase(errors_total[5m])", 102, &counting()), vec![0.0; 4]);
}

#[test]
fn a_new_histogram_counts_too() {
    let mut source = MemorySource::new();
    push(&mut source, &labels("up", "a"), 0..20, 1.0);
    let (positive_spans, positive_buckets) = (vec![Span { offset: 1, length: 1 }], vec![4.0]);
    let histogram = FloatHistogram { schema: 3, count: 4.0, sum: 4.2, positive_spans, positive_buckets, ..FloatHistogram::default() };
    source.push_sample(&labels("latency", "a"), 10 * MINUTE_MS, 0, SampleValue::Histogram(Arc::new(histogram)));
    for query in ["histogram_count(increase(latency[5m]))", "histogram_count(increase(latency[5m]) </ 2)"] {
        assert_eq!(ask(&source, query, 10, &counting()), [4.0], "{query}");
    }
}

#[test]
fn comparing_a_counter_with_many_wide_targets_checks_the_deadline() {
    static CHECKS: AtomicUsize = AtomicUsize::new(0);
    let checkpoint: fn(std::time::Instant) = |_| _ = CHECKS.fetch_add(1, Ordering::Relaxed);
    let checks = |instance: &str| {
        let wide = |name, instance| (0..200).fold(labels(name, instance), |labels, number| labels.with(format!("l{number}"), "v"));
        let mut source = MemorySource::new();
        (0..100).for_each(|zone| push(&mut source, &wide("up", "a").with("zone", zone.to_string()), 98..102, 1.0));
        push(&mut source, &wide("errors_total", instance), 100..102, 3.0);
        ask(&source, "increase(errors_total[5m])", 101, &QueryOptions { checkpoint: Some(checkpoint), ..counting() });
        CHECKS.swap(0, Ordering::Relaxed)
    };
    assert!(checks("a") >= checks("without-targets") + 50);
}
