//! Memory that no operator has reserved is limited too, by what the allocator reports.

use std::sync::Mutex;

use model::heap;
use model::labels::Labels;
use promql::engine::{Engine, EngineOptions, QueryError, QueryOptions};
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
    heap::measure_with(allocator::used);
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
