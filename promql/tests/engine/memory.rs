//! The memory of a query is bounded wherever it goes: into series, groups, lists of values, pairs, results.

use std::sync::atomic::{AtomicUsize, Ordering};

use model::histogram::{CounterResetHint, FloatHistogram, Span};
use model::labels::Labels;
use model::sample::SampleValue;
use promql::engine::{Engine, EngineOptions, QueryError, QueryOptions};
use promql::memory_source::MemorySource;
use promql::{ParserOptions, parse};

const SERIES: usize = 100;

fn source() -> MemorySource {
    let mut source = MemorySource::new().with_partitions(4);
    for number in 0..SERIES {
        for name in ["a", "b", "h_bucket"] {
            let labels = Labels::from_pairs([("__name__", name.to_owned()), ("n", number.to_string()), ("le", number.to_string())]);
            (0..300).for_each(|sample| source.push(&labels, sample * 10_000, (sample * 7 + number as i64) as f64));
        }
    }
    source
}

/// Over 300 steps, so that a series takes about 2.5 kB.
fn run(memory_bytes_max: usize, query: &str) -> Result<(), QueryError> {
    let expr = parse(query, ParserOptions::default()).unwrap_or_else(|error| panic!("{query}: {error}"));
    let engine = Engine::new(EngineOptions { memory_bytes_max, ..EngineOptions::default() });
    engine.range(&source(), &expr, 0, 2_990_000, 10_000, &QueryOptions::default()).map(drop)
}

#[test]
fn what_holds_much_is_refused() {
    for query in [
        "a",
        "sum by (n)(a)",
        "avg by (n)(a)",
        "stddev by (n)(a)",
        "quantile(0.5, a)",
        "count_values(\"v\", a)",
        "topk(99, a)",
        "a * on (n) b",
        "a and b",
        "a @ end()",
        "max_over_time(sum by (n)(a)[10s:1s])",
        "label_replace(a, \"x\", \"$1\", \"n\", \"(.*)\")",
        "histogram_quantile(0.5, h_bucket)",
        "sort(a)",
    ] {
        let error = run(100_000, query).expect_err(query);
        assert_eq!(error.to_string(), "query processing would take too much memory in query execution", "{query}");
        run(100_000_000, query).expect(query);
    }
}

/// Each would take gigabytes.
#[test]
fn what_has_an_entry_for_each_step_is_refused() {
    for query in [
        r#"max_over_time(count_values("v", vector(time()))[1d:1s])"#,
        "max_over_time(vector(time() ^ time() ^ time() ^ time() ^ time() ^ time() ^ time())[1000000s:1s])",
        "max_over_time((vector(1) + time() + time() + time() + time() + time() + time())[1000000s:1s])",
        "max_over_time(rate(a[5m])[50000s:1ms])",
        "sum_over_time(histogram_quantile(time(), vector(1))[50000s:1ms])",
    ] {
        let error = run(90_000_000, query).expect_err(query);
        assert_eq!(error.to_string(), "query processing would take too much memory in query execution", "{query}");
    }
}

/// A histogram of 100 buckets that shares none with those of other numbers.
fn disjoint(number: usize) -> SampleValue {
    let (positive_spans, positive_buckets) = (vec![Span { offset: 100 * number as i32, length: 100 }], vec![1.0; 100]);
    let counter_reset_hint = CounterResetHint::Unknown;
    let histogram = FloatHistogram { schema: 8, count: 100.0, counter_reset_hint, positive_spans, positive_buckets, ..Default::default() };
    SampleValue::Histogram(histogram.into())
}

#[test]
fn a_sum_of_histograms_is_charged_for_the_buckets_of_all() {
    for (partitions, query) in [(1, "sum(h)"), (1, "avg(h)"), (50, "sum(h)"), (50, "avg(h)")] {
        let mut source = MemorySource::new().with_partitions(partitions);
        for number in 0..50 {
            source.push_sample(&Labels::from_pairs([("__name__", "h".to_owned()), ("n", number.to_string())]), 0, 0, disjoint(number));
        }
        // The totals of 100 steps take 8 MB; the result, which must fit, half of that.
        let run = |memory_bytes_max| {
            let engine = Engine::new(EngineOptions { memory_bytes_max, ..EngineOptions::default() });
            engine.range(&source, &parse(query, ParserOptions::default()).unwrap(), 0, 99_000, 1000, &QueryOptions::default()).map(drop)
        };
        assert!(matches!(run(6_000_000), Err(QueryError::TooMuchMemory(_))), "{query} in {partitions} parts");
        run(30_000_000).expect(query);
    }
}

/// Three series with three samples each, of 60 000 buckets that no other sample has.
fn wide_histograms() -> MemorySource {
    let mut source = MemorySource::new();
    for number in 0..9 {
        let (positive_spans, positive_buckets) = (vec![Span { offset: 60_000 * number, length: 60_000 }], vec![1.0; 60_000]);
        let histogram = FloatHistogram { schema: 8, count: 60_000.0, positive_spans, positive_buckets, ..Default::default() };
        let labels = Labels::from_pairs([("__name__", "h".to_owned()), ("n", (number / 3).to_string())]);
        source.push_sample(&labels, i64::from(number % 3) * 1000, 0, SampleValue::Histogram(histogram.into()));
    }
    source
}

#[test]
fn a_computed_histogram_has_at_most_twice_the_buckets_of_a_stored_one() {
    let source = wide_histograms();
    let run = |query| Engine::default().instant(&source, &parse(query, ParserOptions::default()).unwrap(), 2000, &QueryOptions::default());
    for query in ["sum(h)", "avg(h)", "sum_over_time(h[1m])", "avg_over_time(h[1m])", r#"sum(h{n="0"}) + sum(h{n="1"}) - sum(h{n="2"})"#] {
        assert!(run(query).is_err_and(|error| error.to_string().starts_with("a histogram would have more than 131072 buckets")), "{query}");
    }
    run(r#"sum(h{n!="0"})"#).expect("two fit");
}

#[test]
fn a_histogram_that_loses_its_buckets_frees_their_memory() {
    let source = wide_histograms();
    for query in ["h / 0", "h * 0", "h - h", "h </ 0", "h >/ Inf"] {
        let output = Engine::default().instant(&source, &parse(query, ParserOptions::default()).unwrap(), 2000, &QueryOptions::default());
        let promql::value::Value::Vector(samples) = output.expect(query).value else { panic!("{query} gives no vector") };
        let histogram = samples[0].value.histogram().expect(query);
        assert!(histogram.memory_bytes() <= 2 * 16 * histogram.size_in_samples(), "{query}: {} bytes", histogram.memory_bytes());
    }
}

#[test]
fn a_window_of_histograms_checks_the_deadline_as_its_sum_grows() {
    static CHECKS: AtomicUsize = AtomicUsize::new(0);
    let mut source = MemorySource::new();
    (0..200).for_each(|number| source.push_sample(&Labels::from_pairs([("__name__", "h")]), 1000 * number as i64, 0, disjoint(number)));
    let checkpoint: fn(std::time::Instant) = |_| CHECKS.store(CHECKS.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    let options = QueryOptions { checkpoint: Some(checkpoint), ..QueryOptions::default() };
    for query in ["sum_over_time(h[5m])", "avg_over_time(h[5m])", "increase(h[5m])"] {
        Engine::default().instant(&source, &parse(query, ParserOptions::default()).unwrap(), 200_000, &options).expect(query);
        assert!(CHECKS.swap(0, Ordering::Relaxed) >= 190, "{query}");
    }
}

#[test]
fn series_without_a_valid_bucket_label_check_the_deadline() {
    static CHECKS: AtomicUsize = AtomicUsize::new(0);
    let mut source = MemorySource::new();
    (0..5000).for_each(|number| source.push(&Labels::from_pairs([("__name__", "h"), ("le", &format!("x{number}"))]), 0, 1.0));
    let checkpoint: fn(std::time::Instant) = |_| _ = CHECKS.fetch_add(1, Ordering::Relaxed);
    let options = QueryOptions { checkpoint: Some(checkpoint), ..QueryOptions::default() };
    let checks = |query: &str| {
        Engine::default().instant(&source, &parse(query, ParserOptions::default()).unwrap(), 0, &options).expect(query);
        CHECKS.swap(0, Ordering::Relaxed)
    };
    assert!(checks("histogram_quantile(1, h)") >= checks("h") + 30);
}

#[test]
fn many_operators_on_scalars_check_the_deadline_although_the_steps_are_few() {
    static CHECKS: AtomicUsize = AtomicUsize::new(0);
    let checkpoint: fn(std::time::Instant) = |_| CHECKS.store(CHECKS.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    let options = QueryOptions { checkpoint: Some(checkpoint), ..QueryOptions::default() };
    let query = parse(&format!("time(){}", " atan2 time()".repeat(50)), ParserOptions::default()).unwrap();
    Engine::default().instant(&MemorySource::new(), &query, 0, &options).unwrap();
    assert!(CHECKS.load(Ordering::Relaxed) >= 50);
}

#[test]
fn nested_operators_check_the_deadline_before_and_after_their_operand() {
    static CHECKS: AtomicUsize = AtomicUsize::new(0);
    let checkpoint: fn(std::time::Instant) = |_| CHECKS.store(CHECKS.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    let options = QueryOptions { checkpoint: Some(checkpoint), ..QueryOptions::default() };
    for operator in ["sort(", "sum without (z) (", "timestamp(", "abs("] {
        let query = parse(&format!("{}vector(1){}", operator.repeat(20), ")".repeat(20)), ParserOptions::default()).unwrap();
        Engine::default().instant(&MemorySource::new(), &query, 0, &options).unwrap();
        assert!(CHECKS.swap(0, Ordering::Relaxed) >= 40, "{operator}");
    }
}

#[test]
fn a_label_that_doubles_ends_at_the_budget_or_at_one_mebibyte() {
    let doubled = |inner: String, _| format!(r#"label_join({inner}, "x", "", "x", "x")"#);
    let query = (0..36).fold(r#"label_replace(vector(1), "x", "a", "", "")"#.to_owned(), doubled);
    assert!(matches!(run(500_000, &query), Err(QueryError::TooMuchMemory(_))));
    assert!(run(90_000_000, &query).is_err_and(|error| error.to_string().starts_with("a label of 1048577 bytes")));
}

#[test]
fn what_is_read_series_by_series_holds_little() {
    for query in ["sum(a)", "max(rate(a[1m]))", "count(a > 5)", "sum(a) / sum(b)", "absent(a)"] {
        run(80_000, query).expect(query);
    }
}

#[test]
fn info_checks_the_deadline_during_a_long_match() {
    static CHECKS: AtomicUsize = AtomicUsize::new(0);
    let doubled = |inner: String, _| format!(r#"label_join({inner}, "__name__", "", "__name__", "__name__")"#);
    let query = format!(r#"info({}, {{__name__=~`a*\d\w{{1000}}`}})"#, (0..19).fold(r#"a{n="1"}"#.to_owned(), doubled));
    let expr = parse(&query, ParserOptions { experimental_functions: true, ..ParserOptions::default() }).unwrap();
    let checkpoint: fn(std::time::Instant) = |_| _ = CHECKS.fetch_add(1, Ordering::Relaxed);
    Engine::default().instant(&source(), &expr, 0, &QueryOptions { checkpoint: Some(checkpoint), ..QueryOptions::default() }).unwrap();
    assert!(CHECKS.load(Ordering::Relaxed) >= 10_000);
}

#[test]
fn patterns_that_a_query_makes_wait_for_the_scheduler() {
    thread_local! {
        static LONG_STEPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
    }
    model::matcher::schedule_compiling_with(|is_long, _, step| {
        LONG_STEPS.set(LONG_STEPS.get() + usize::from(is_long));
        step();
    });
    let long = "a".repeat(100_000);
    let made = format!(r#"info(label_replace(vector(1), "job", "{long}", "", ""))"#);
    for query in [made, format!(r#"label_replace(vector(1), "x", "", "", "{long}")"#)] {
        let expr = parse(&query, ParserOptions::experimental()).unwrap();
        Engine::default().instant(&source(), &expr, 0, &QueryOptions::default()).unwrap();
        assert_eq!(LONG_STEPS.take(), 1, "{}", &query[..13]);
    }
}

#[test]
fn functions_of_long_labels_check_the_deadline_within_one_call() {
    static CHECKS: AtomicUsize = AtomicUsize::new(0);
    let (mut source, long) = (MemorySource::new(), "1a".repeat(10_000));
    (0..100).for_each(|number| source.push(&Labels::from_pairs([("__name__", "m"), ("long", &long), ("n", &number.to_string())]), 0, 1.0));
    let checkpoint: fn(std::time::Instant) = |_| _ = CHECKS.fetch_add(1, Ordering::Relaxed);
    let options = QueryOptions { checkpoint: Some(checkpoint), ..QueryOptions::default() };
    let checks = |query: &str| {
        let parsed = parse(query, ParserOptions { experimental_functions: true, ..ParserOptions::default() }).unwrap();
        Engine::default().instant(&source, &parsed, 0, &options).expect(query);
        CHECKS.swap(0, Ordering::Relaxed)
    };
    assert!(checks(r#"sort_by_label(m, "long")"#) >= checks("sort(m)") + 90);
    let product = format!(r#"label_join(m{{n="1"}}, "x", ""{}) * on () group_left "#, r#", "long""#.repeat(20));
    let partners = |labels| format!(r#"({labels} count_values("v", vector(time())))"#);
    let over_steps = |operand: String| checks(&format!("count_over_time({operand}[100s:1s] offset -100s)"));
    assert!(over_steps(partners(product.as_str())) >= over_steps(partners(r#"m{n="1"} * on () group_left "#)) + 90);
    assert!(checks(r#"label_replace(m{n="1"}, "x", "$2", "long", "(.*)1(.*)")"#) >= 1000);
}

#[test]
fn an_operation_on_one_long_series_checks_the_deadline_midway() {
    static CHECKS: AtomicUsize = AtomicUsize::new(0);
    let checkpoint: fn(std::time::Instant) = |_| _ = CHECKS.fetch_add(1, Ordering::Relaxed);
    let options = QueryOptions { checkpoint: Some(checkpoint), ..QueryOptions::default() };
    let checks = |query: &str| {
        Engine::default().range(&MemorySource::new(), &parse(query, ParserOptions::default()).unwrap(), 0, 500_000, 1, &options).unwrap();
        CHECKS.swap(0, Ordering::Relaxed)
    };
    for query in ["time() % 7", "vector(time()) % 7", "vector(time()) % vector(7)", "tan(vector(time()))", "year(vector(time()))"] {
        assert!(checks(query) >= 50, "{query}");
    }
}
