//! Limits hold, also when several threads read.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Condvar, Mutex};
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use model::labels::Labels;
use promql::engine::{Engine, EngineOptions, QueryError, QueryOptions, QueryOutput, StatsDetail, ThreadScope};
use promql::memory_source::MemorySource;
use promql::source::{SelectRequest, SeriesBuffer, SeriesCursor, Source, SourceError};
use promql::{ParserOptions, parse};

fn many_series() -> MemorySource {
    let mut source = MemorySource::new().with_partitions(4);
    for number in 0..400 {
        let labels = Labels::from_pairs([("__name__", "a_total".to_owned()), ("n", number.to_string())]);
        (0..100).for_each(|sample| source.push(&labels, sample * 10_000, sample as f64));
    }
    source
}

fn run(options: EngineOptions, query: &str, query_options: &QueryOptions) -> Result<QueryOutput, QueryError> {
    let expr = parse(query, ParserOptions::default()).expect("valid query");
    Engine::new(options).range(&many_series(), &expr, 0, 1_000_000, 5_000, query_options)
}

#[test]
fn a_query_may_not_hold_too_many_samples() {
    let options = EngineOptions { samples_max: 20_000, ..EngineOptions::default() };
    let error = run(options.clone(), "a_total", &QueryOptions::default()).expect_err("holds 80 000 samples");
    assert_eq!(error.to_string(), "query processing would load too many samples into memory in query execution");
    let output = run(options, "sum(a_total)", &QueryOptions::default()).expect("holds one series at a time");
    assert!(output.stats.peak_samples < 20_000, "{:?}", output.stats);
}

#[test]
fn a_query_ends_when_canceled_or_late() {
    let canceled = QueryOptions { cancel: Some(Arc::new(AtomicBool::new(true))), ..QueryOptions::default() };
    let error = run(EngineOptions::default(), "sum(a_total)", &canceled).expect_err("canceled");
    assert_eq!(error.to_string(), "query was canceled in query execution");
    let late = QueryOptions { deadline: Some(Instant::now() - Duration::from_millis(1)), ..QueryOptions::default() };
    let error = run(EngineOptions::default(), "sum(rate(a_total[1m]))", &late).expect_err("late");
    assert_eq!(error.to_string(), "query timed out in query execution");
}

/// One series with so many samples that a function over all of them at every step would take minutes.
#[test]
fn a_query_ends_in_the_middle_of_a_series() {
    let mut source = MemorySource::new();
    let labels = Labels::from_pairs([("__name__", "a_total")]);
    (0..50_000).for_each(|sample| source.push(&labels, sample * 1_000, sample as f64));
    let expr = parse("deriv(a_total[50000s])", ParserOptions::default()).expect("valid query");
    let options = QueryOptions { deadline: Some(Instant::now() + Duration::from_millis(200)), ..QueryOptions::default() };
    let start = Instant::now();
    let error = Engine::new(EngineOptions::default()).range(&source, &expr, 25_000_000, 50_000_000, 1_000, &options).expect_err("late");
    assert_eq!(error.to_string(), "query timed out in expression evaluation");
    assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
}

#[test]
fn samples_are_counted_for_every_step() {
    let per_step = QueryOptions { stats: StatsDetail::PerStep, ..QueryOptions::default() };
    let output = run(EngineOptions::default(), "sum(count_over_time(a_total[20s]))", &per_step).expect("valid query");
    let steps = output.stats.samples_per_step.expect("asked for");
    assert_eq!(steps[..4], [(0, 400), (5_000, 400), (10_000, 800), (15_000, 800)]);
    assert_eq!(output.stats.total_samples, steps.iter().map(|(_, samples)| samples).sum::<u64>());
}

#[test]
fn a_subquery_of_too_many_steps_is_refused_before_it_takes_memory() {
    let query = "max_over_time(vector(1)[50y:1ms])";
    let error = run(EngineOptions::default(), query, &QueryOptions::default()).expect_err("more than a trillion steps");
    assert_eq!(error, QueryError::TooManySamples("query execution"));
}

#[test]
fn names_are_dropped_while_streaming_and_clashes_are_found() {
    let mut source = many_series();
    let other = Labels::from_pairs([("__name__", "b_total"), ("n", "7")]);
    (0..100).for_each(|sample| source.push(&other, sample * 10_000, 1.0));
    let engine = Engine::new(EngineOptions { delayed_name_removal: false, ..EngineOptions::default() });
    let run = |query: &str| {
        let expr = parse(query, ParserOptions::default()).expect("valid query");
        engine.instant(&source, &expr, 500_000, &QueryOptions::default()).map(|output| output.value)
    };
    for query in ["sum(rate({n=\"7\"}[1m]))", "rate({n=\"7\"}[1m])", "sum(abs({n=\"7\"}))", "sum(-{n=\"7\"})", "{n=\"7\"} + 1"] {
        let error = run(query).expect_err(query);
        assert_eq!(error.to_string(), "vector cannot contain metrics with the same labelset", "{query}");
    }
    for query in ["sum(rate(a_total[1m]))", "sum by (__name__) ({n=\"7\"})", "last_over_time({n=\"7\"}[1m])"] {
        assert!(run(query).is_ok(), "{query}");
    }
}

/// Two cursors, each of which proceeds only after the other was read too.
#[derive(Default)]
struct Rendezvous {
    asked: Mutex<usize>,
    changed: Condvar,
}

struct Waiting<'a>(&'a Rendezvous);

impl Source for Rendezvous {
    fn select<'a>(&'a self, _: &SelectRequest) -> Result<Vec<Box<dyn SeriesCursor + Send + 'a>>, SourceError> {
        Ok(vec![Box::new(Waiting(self)), Box::new(Waiting(self))])
    }
}

impl SeriesCursor for Waiting<'_> {
    fn next(&mut self, _: &mut SeriesBuffer) -> Result<bool, SourceError> {
        let mut asked = self.0.asked.lock().expect("no panic");
        *asked += 1;
        self.0.changed.notify_all();
        let (asked, _) = self.0.changed.wait_timeout_while(asked, Duration::from_secs(20), |asked| *asked < 2).expect("no panic");
        if *asked < 2 { Err(SourceError::Failed("one part was read after the other".into())) } else { Ok(false) }
    }
}

#[test]
fn parts_are_read_at_the_same_time() {
    let expr = parse("sum(a)", ParserOptions::default()).expect("valid query");
    let engine = Engine::new(EngineOptions { threads_max: 2, ..EngineOptions::default() });
    engine.range(&Rendezvous::default(), &expr, 0, 1_000_000, 5_000, &QueryOptions::default()).expect("both were read");
}

#[test]
fn a_further_thread_runs_in_the_scope_that_the_first_has_made() {
    static MADE_AND_RUN_BY: Mutex<Vec<ThreadId>> = Mutex::new(Vec::new());
    fn note() {
        MADE_AND_RUN_BY.lock().expect("no panic").push(std::thread::current().id());
    }
    fn scope() -> ThreadScope {
        note();
        Box::new(|work| {
            note();
            work();
        })
    }
    let expr = parse("sum(a)", ParserOptions::default()).expect("valid query");
    let engine = Engine::new(EngineOptions { threads_max: 2, ..EngineOptions::default() });
    let options = QueryOptions { thread_scope: Some(scope), ..QueryOptions::default() };
    engine.range(&Rendezvous::default(), &expr, 0, 1_000_000, 5_000, &options).expect("both were read");
    assert_eq!(
        Vec::from_iter(MADE_AND_RUN_BY.lock().expect("no panic").iter().map(|id| *id == std::thread::current().id())),
        [true, false]
    );
}

/// One series holds this many samples, and a query may hold but a few more.
const SAMPLES: i64 = 5_000;

/// Parts of one large series each.
struct LargeSeries;

struct OneLarge(Option<usize>);

impl Source for LargeSeries {
    fn select<'a>(&'a self, _: &SelectRequest) -> Result<Vec<Box<dyn SeriesCursor + Send + 'a>>, SourceError> {
        Ok((0..4).map(|part| Box::new(OneLarge(Some(part))) as Box<dyn SeriesCursor + Send>).collect())
    }
}

impl SeriesCursor for OneLarge {
    fn next(&mut self, buffer: &mut SeriesBuffer) -> Result<bool, SourceError> {
        buffer.clear();
        let Some(part) = self.0.take() else { return Ok(false) };
        buffer.labels = Labels::from_pairs([("__name__", "a".to_owned()), ("part", part.to_string())]);
        buffer.timestamps.extend((0..SAMPLES).map(|sample| sample * 100));
        buffer.values.extend((0..SAMPLES).map(|sample| sample as f64));
        Ok(true)
    }
}

#[test]
fn what_one_thread_can_answer_several_can_too() {
    let expr = parse("sum(count_over_time(a[5m]))", ParserOptions::default()).expect("valid query");
    for threads_max in [1, 4] {
        let options = EngineOptions { threads_max, samples_max: SAMPLES as usize * 3 / 2, ..EngineOptions::default() };
        for _ in 0..20 {
            let answer = Engine::new(options.clone()).range(&LargeSeries, &expr, 0, 500_000, 5_000, &QueryOptions::default());
            answer.unwrap_or_else(|error| panic!("{threads_max} threads: {error}"));
        }
    }
}

/// The last series is the largest, and one thread holds all others while it reads it.
#[test]
fn whether_a_query_fits_does_not_depend_on_threads() {
    let mut source = MemorySource::new();
    for number in 0..40 {
        let labels = Labels::from_pairs([("__name__", "a".to_owned()), ("n", format!("{number:02}"))]);
        let interval_ms = if number == 39 { 100 } else { 10_000 };
        (0..=500_000 / interval_ms).for_each(|sample| source.push(&labels, sample * interval_ms, 1.0));
    }
    let expr = parse("a", ParserOptions::default()).expect("valid query");
    let fits = |limits: &EngineOptions, threads_max| {
        let engine = Engine::new(EngineOptions { threads_max, thread_values: 1, slice_series: 1, ..limits.clone() });
        engine.range(&source, &expr, 0, 500_000, 5_000, &QueryOptions::default()).is_ok()
    };
    let of_samples = |number: usize| EngineOptions { samples_max: number * 500, ..EngineOptions::default() };
    let of_bytes = |number: usize| EngineOptions { memory_bytes_max: number * 8_000, ..EngineOptions::default() };
    for limits in [&of_samples as &dyn Fn(usize) -> EngineOptions, &of_bytes] {
        let least = (0..40).find(|number| fits(&limits(*number), 1)).expect("enough for all");
        for number in [least - 1, least].repeat(20) {
            assert_eq!(fits(&limits(number), 4), number == least, "{:?}", limits(number));
        }
    }
}

/// The first part fails; the second would be read for ever.
struct Endless;

struct EndlessPart(bool);

impl Source for Endless {
    fn select<'a>(&'a self, _: &SelectRequest) -> Result<Vec<Box<dyn SeriesCursor + Send + 'a>>, SourceError> {
        Ok(vec![Box::new(EndlessPart(true)), Box::new(EndlessPart(false))])
    }
}

impl SeriesCursor for EndlessPart {
    fn next(&mut self, buffer: &mut SeriesBuffer) -> Result<bool, SourceError> {
        buffer.clear();
        if self.0 { Err(SourceError::Failed("a damaged part".into())) } else { Ok(true) }
    }
}

#[test]
fn a_part_that_fails_ends_the_others() {
    let expr = parse("sum(a)", ParserOptions::default()).expect("valid query");
    let engine = Engine::new(EngineOptions { threads_max: 2, ..EngineOptions::default() });
    let error = engine.range(&Endless, &expr, 0, 1_000_000, 5_000, &QueryOptions::default()).expect_err("one part failed");
    assert_eq!(error.to_string(), "expanding series: a damaged part");
}

/// The second series fails at once, the first one after a while.
#[test]
fn of_several_errors_the_first_series_decides() {
    let mut source = MemorySource::new();
    let labels = |n: &str| Labels::from_pairs([("__name__", "a"), ("n", n)]);
    (0..200_000).for_each(|sample| source.push(&labels("1"), 500_000 + sample, 1.0));
    (0..3).for_each(|sample| source.push(&labels("2"), 30_000 + sample, 1.0));
    let expr = parse("double_exponential_smoothing(a[1m], time(), 0.5)", ParserOptions::experimental()).expect("valid query");
    let error = |threads_max| {
        let engine = Engine::new(EngineOptions { threads_max, thread_values: 1, slice_series: 1, ..EngineOptions::default() });
        engine.range(&source, &expr, 60_000, 660_000, 60_000, &QueryOptions::default()).expect_err("a wrong factor").to_string()
    };
    (0..20).for_each(|_| assert_eq!(error(4), error(1)));
}
