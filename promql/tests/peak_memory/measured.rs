//! Memory that no operator has reserved is limited too, by what the allocator reports.

use std::cell::Cell;
use std::sync::Mutex;

use model::heap::{self, ReadMemory};
use model::histogram::{CounterResetHint, FloatHistogram, Span};
use model::labels::Labels;
use model::sample::SampleValue;
use promql::engine::{Engine, EngineOptions, QueryError, QueryOptions};
use promql::memory_source::MemorySource;
use promql::source::{SelectRequest, SeriesBuffer, SeriesCursor, Source, SourceError};
use promql::{ParserOptions, parse};

use super::{BUDGET_BYTES, allocator};

const PARTS: usize = 4;
const SERIES_A_PART: usize = 50;

/// What becomes of the mebibyte that [`Wasteful`] allocates for each series.
#[derive(Clone, Copy)]
enum Until {
    EndOfQuery,
    EndOfPart,
    /// It goes into a cache.
    Eviction,
}

/// Stands for any code under a query that allocates without asking.
struct Wasteful {
    until: Until,
    kept: Mutex<Vec<Vec<u8>>>,
}

struct WastefulCursor<'a> {
    source: &'a Wasteful,
    numbers: std::ops::Range<usize>,
    kept: Vec<Vec<u8>>,
}

impl Source for Wasteful {
    fn select<'a>(&'a self, _: &SelectRequest) -> Result<Vec<Box<dyn SeriesCursor + Send + 'a>>, SourceError> {
        let series = if matches!(self.until, Until::EndOfPart) { 5 } else { SERIES_A_PART };
        let cursor = |part| WastefulCursor { source: self, numbers: part * series..(part + 1) * series, kept: Vec::new() };
        Ok((0..PARTS).map(|part| Box::new(cursor(part)) as Box<dyn SeriesCursor + Send + 'a>).collect())
    }
}

impl SeriesCursor for WastefulCursor<'_> {
    fn next(&mut self, buffer: &mut SeriesBuffer) -> Result<bool, SourceError> {
        let Some(number) = self.numbers.next() else { return Ok(false) };
        let keep = || self.source.kept.lock().unwrap().push(vec![0; 1 << 20]);
        match self.source.until {
            Until::EndOfQuery => keep(),
            Until::EndOfPart => self.kept.push(vec![0; 1 << 20]),
            Until::Eviction => heap::uncounted(keep),
        }
        buffer.clear();
        buffer.labels = Labels::from_pairs([("__name__", "a"), ("x", &number.to_string())]);
        buffer.timestamps.push(0);
        buffer.values.push(1.0);
        Ok(true)
    }
}

/// The outcome of `query`, and the mebibytes that were allocated for good.
fn run(query: &str, until: Until, threads_max: usize) -> (Result<(), QueryError>, usize) {
    heap::measure_with(measure);
    let engine = Engine::new(EngineOptions { memory_bytes_max: BUDGET_BYTES, threads_max, ..EngineOptions::default() });
    let (source, query) = (Wasteful { until, kept: Mutex::default() }, parse(query, ParserOptions::default()).expect("valid"));
    let outcome = engine.instant(&source, &query, 0, &QueryOptions::default()).map(drop);
    (outcome, source.kept.into_inner().unwrap().len())
}

#[test]
fn what_all_threads_allocate_without_asking_ends_the_query() {
    for threads in [1, PARTS] {
        let (outcome, kept_mib) = run("count(a)", Until::EndOfQuery, threads);
        assert!(matches!(outcome, Err(QueryError::TooMuchMemory(_))), "{threads} threads: {outcome:?}");
        assert!((32..=40).contains(&kept_mib), "{threads} threads: {kept_mib} MiB");
    }
}

#[test]
fn what_was_freed_or_cached_does_not_count() {
    for threads in [1, PARTS] {
        assert_eq!(run(&["count(a)"; 30].join(" + "), Until::EndOfPart, threads), (Ok(()), 0));
        assert_eq!(run("count(a)", Until::Eviction, threads), (Ok(()), PARTS * SERIES_A_PART));
    }
}

thread_local! {
    /// The last measurement, and the largest growth from one to the next.
    static MEASURED: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

fn measure() -> isize {
    let ((last, growth), now) = (MEASURED.get(), allocator::used());
    MEASURED.set((now, growth.max(now - last)));
    now
}

/// Concurrent queries keep to the node's memory only if each asks often. A copy of an operand for all steps takes 3 MB or more here.
#[test]
fn no_call_allocates_much_between_two_measurements() {
    heap::measure_with(measure);
    let (engine, mut source) = (Engine::new(EngineOptions { threads_max: 1, ..EngineOptions::default() }), super::source());
    let (positive_spans, counter_reset_hint) = (vec![Span { offset: 0, length: 4000 }], CounterResetHint::NotReset);
    let hinted = FloatHistogram { counter_reset_hint, positive_spans, positive_buckets: vec![1.0; 4000], ..FloatHistogram::default() };
    source.push_sample(&Labels::from_pairs([("__name__", "hinted")]), 0, 0, SampleValue::Histogram(hinted.into()));
    for number in 0..100 {
        source.push(&Labels::from_pairs([("__name__", "long_jobs"), ("job", &format!("{number:.<16000}"))]), 0, 1.0);
    }
    let calls = super::calls("a").into_iter().map(|call| call.replace(super::HOLE, "hinted"));
    let others = ["info(long_jobs)", "large smoothed", "last_over_time(hinted[2s:2s])", "sum(sum_over_time(moving[5m]))"];
    let breaches = Vec::from_iter(calls.chain(others.map(String::from)).filter(|query| {
        let expr = parse(query, ParserOptions::experimental()).unwrap();
        MEASURED.set((allocator::used(), 0));
        let _output = engine.range(&source, &expr, 1000, super::END_MS, 2000, &QueryOptions::default());
        measure();
        MEASURED.get().1 > 1 << 20
    }));
    assert!(breaches.is_empty(), "{breaches:#?}");
}

/// What is allocated and freed between two checks is never measured, so it must be small or reserved.
#[test]
fn patterns_windows_and_errors_take_little_more_than_was_reserved() {
    thread_local!(static RESERVED: Cell<usize> = const { Cell::new(0) });
    heap::measure_with(measure);
    go_regex::set_search_cache_bytes_max(0);
    let checkpoint: fn(std::time::Instant) = |_| RESERVED.set(RESERVED.get().max(ReadMemory::all()));
    let options = QueryOptions { checkpoint: Some(checkpoint), ..QueryOptions::default() };
    let patterns = ["()".repeat(900), format!("{}a{}{{0,30}}", "(".repeat(200), ")".repeat(200)), r"\pL{1000}".to_owned()];
    let searches = patterns.map(|pattern| format!("label_replace(vector(1), 'a', 'x', 'none', `{pattern}`)"));
    let two = "label_replace(vector(1), 'z', '1', '', '') or label_replace(vector(1), 'z', '2', '', '')";
    let two = format!("label_replace({two}, 'l', '{}', '', '')", "\x01".repeat(16 << 10));
    let two = (0..100).fold(two, |inner, number| format!("label_join({inner}, 'l{number}', '', 'l')"));
    let run = move || {
        let engine = Engine::new(EngineOptions { threads_max: 1, ..EngineOptions::default() });
        let (mut source, dense) = (MemorySource::new(), Labels::from_pairs([("__name__", "dense")]));
        (-600_000..0).for_each(|time_ms| source.push(&dense, time_ms, -time_ms as f64));
        let windows = ["max_over_time(", "ts_of_max_over_time(", "mad_over_time(", "quantile_over_time(0.5, "];
        let windows = windows.map(|call| format!("{call}dense[1h])"));
        let breaches = searches.into_iter().chain(windows).chain([format!("vector(1) + ignoring (z) {two}")]).filter_map(|query| {
            let expr = parse(&query, ParserOptions::experimental()).expect("valid");
            let peak = allocator::peak_of(|| engine.range(&source, &expr, 0, 5, 1, &options));
            let excess = peak.saturating_sub(RESERVED.take());
            (excess > 4 << 20).then(|| format!("{query:.60}: {} MiB", excess >> 20))
        });
        Vec::from_iter(breaches)
    };
    let breaches = std::thread::Builder::new().stack_size(64 << 20).spawn(run).expect("a thread").join().expect("no panic");
    assert!(breaches.is_empty(), "{breaches:#?}");
}
