//! What a query may use: samples, memory and time. Checked by all threads of the query.
//!
//! Memory is limited twice. Operators reserve what they are about to hold, by an estimate, which fails early and in the same way on every
//! node. And at every check, what the query's threads have really allocated is measured, which covers whatever an operator has left out.
//! Between two checks, an operator may make a few histograms, or the floats of one series at all steps ([`Budget::keep_free`]).
//! The measure is too low by what a query has received from other nodes: it frees those frames, but other threads allocated them.

use std::cell::Cell;
use std::cmp;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use model::heap::{self, ReadMemory};
use model::histogram::{BUCKETS_MAX, FloatHistogram};
use model::matcher::{compile_bytes_max, compile_in_turn};

use super::column::{Column, SAMPLE_BYTES, is_absent};
use super::error::QueryError;
use super::options::{EngineOptions, QueryOptions, ThreadScope};
use crate::source::SourceError;

/// In which part of the engine a limit is hit.
const EVALUATION: &str = QueryError::EVALUATION;
const EXECUTION: &str = QueryError::EXECUTION;

/// A query may allocate this many times its budget, because lists grow by doubling and a result stands beside its input for a moment.
const ALLOCATED_FACTOR: usize = 2;
/// And this much more, for what does not depend on the budget: automata of regular expressions, buffers of the source.
const ALLOCATED_EXTRA_BYTES: usize = 32 << 20;
/// A rule does not compete with other reads for memory, unless it needs more than this kept free: half a million steps.
const RULE_KEPT_FREE_MAX: usize = 32 << 20;
/// A thread reports only changes of at least this size, so that threads do not contend for the counter.
const REPORT_BYTES_MIN: usize = 64 << 10;

thread_local! {
    /// [`heap::held_by_thread`] when this thread last reported to its query, or began to work for it.
    static REPORTED: Cell<isize> = const { Cell::new(0) };
    /// The samples that this thread has passed to [`Budget::check_work`] since that last checked.
    static UNCHECKED: Cell<usize> = const { Cell::new(0) };
}

/// The limits of one query and how much of them is used.
#[derive(Debug)]
pub struct Budget {
    samples_max: usize,
    bytes_max: usize,
    deadline: Option<Instant>,
    cancel: Option<Arc<AtomicBool>>,
    checkpoint: Option<fn(Instant)>,
    thread_scope: Option<fn() -> ThreadScope>,
    samples: AtomicUsize,
    samples_peak: AtomicUsize,
    bytes: AtomicUsize,
    /// Measured bytes, of all threads.
    allocated: AtomicIsize,
    /// See [`Self::keep_free`].
    kept_free: AtomicUsize,
    read_memory: ReadMemory,
    is_rule: bool,
    /// See [`Self::may_add_to`].
    failure: OnceLock<QueryError>,
}

/// The memory that a thread needs per step, regardless of the number of series: counts of samples, the column of the present series, its
/// windows.
const STEP_BYTES: usize = 64;

/// Fails for a sum or difference with far more buckets than a stored histogram may have. Work on one histogram, such as a quantile or its
/// text, can be neither interrupted nor counted beforehand.
pub fn check_buckets(histogram: &FloatHistogram) -> Result<(), QueryError> {
    const COMPUTED_BUCKETS_MAX: usize = 2 * BUCKETS_MAX;
    match histogram.positive_buckets.len() + histogram.negative_buckets.len() {
        ..=COMPUTED_BUCKETS_MAX => Ok(()),
        _ => Err(QueryError::execution(format!(
            "a histogram would have more than {COMPUTED_BUCKETS_MAX} buckets; add fewer histograms whose buckets differ"
        ))),
    }
}

/// How many samples are processed between checks for timeout and cancellation.
const SAMPLES_BETWEEN_CHECKS: usize = 10_000;

/// Checks the deadline every few thousand samples, so that a long window cannot outlive its query.
#[derive(Debug)]
pub struct Ticker<'b> {
    budget: &'b Budget,
    samples: usize,
}

impl Ticker<'_> {
    /// Accounts for `samples` samples that are about to be processed.
    #[inline]
    pub fn tick(&mut self, samples: usize) -> Result<(), QueryError> {
        self.samples += samples;
        if self.samples < SAMPLES_BETWEEN_CHECKS {
            return Ok(());
        }
        self.samples = 0;
        self.budget.check()
    }

    /// Replaces the value of each step that has one. A subquery can have millions of steps, and `%` or `tan` can take 200 ns.
    #[inline]
    pub fn map_floats(&mut self, floats: &mut [f64], change: impl Fn(usize, f64) -> f64) -> Result<(), QueryError> {
        for (number, chunk) in floats.chunks_mut(SAMPLES_BETWEEN_CHECKS).enumerate() {
            self.tick(chunk.len())?;
            for (at, value) in chunk.iter_mut().enumerate().filter(|(_, value)| !is_absent(**value)) {
                *value = change(number * SAMPLES_BETWEEN_CHECKS + at, *value);
            }
        }
        Ok(())
    }
}

/// A reservation of samples and bytes, released on drop.
#[derive(Debug)]
pub struct Charge<'b> {
    budget: &'b Budget,
    samples: usize,
    bytes: usize,
}

impl Budget {
    /// The engine's limits, without a deadline. What this thread allocates from now on counts against them.
    pub fn new(engine: &EngineOptions) -> Budget {
        REPORTED.set(heap::held_by_thread());
        UNCHECKED.set(0);
        Budget {
            samples_max: engine.samples_max,
            bytes_max: engine.memory_bytes_max,
            deadline: None,
            cancel: None,
            checkpoint: None,
            thread_scope: None,
            samples: AtomicUsize::new(0),
            samples_peak: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            allocated: AtomicIsize::new(0),
            kept_free: AtomicUsize::new(0),
            read_memory: ReadMemory::default(),
            is_rule: false,
            failure: OnceLock::new(),
        }
    }

    /// The limits of one query.
    pub fn of(engine: &EngineOptions, query: &QueryOptions) -> Budget {
        let timeout = Instant::now().checked_add(engine.timeout);
        let deadline = query.deadline.into_iter().chain(timeout).min();
        let QueryOptions { is_rule, checkpoint, thread_scope, .. } = *query;
        Budget { deadline, is_rule, cancel: query.cancel.clone(), checkpoint, thread_scope, ..Budget::new(engine) }
    }

    pub fn samples_max(&self) -> usize {
        self.samples_max
    }

    /// What a new thread calls to do `work` for this query.
    pub fn for_other_thread(&self, work: impl Fn() + Send) -> impl FnOnce() + Send {
        let scope = self.thread_scope.map(|make| make());
        move || {
            REPORTED.set(heap::held_by_thread());
            scope.map_or_else(&work, |scope| scope(&work));
            self.report_allocated(0);
        }
    }

    /// Adds what this thread has allocated or freed since its last report, if that is at least `bytes_min`. Returns the total.
    fn report_allocated(&self, bytes_min: usize) -> isize {
        let held = heap::held_by_thread();
        let change = held.wrapping_sub(REPORTED.get());
        if change.unsigned_abs() < bytes_min {
            return self.allocated.load(Ordering::Relaxed);
        }
        REPORTED.set(held);
        // Never below zero: freeing memory that others allocated must not raise the limit for later.
        let add = |total: isize| (total + change).max(0);
        add(self.allocated.try_update(Ordering::Relaxed, Ordering::Relaxed, |total| Some(add(total))).unwrap_or_else(|total| total))
    }

    /// Fails unless the node has room for `bytes` that may be allocated between two checks. Until the query ends, other reads must
    /// leave the largest such amount free.
    pub fn keep_free(&self, bytes: usize) -> Result<(), QueryError> {
        if bytes > self.kept_free.load(Ordering::Relaxed) {
            self.check_allocated_with(bytes)?;
            self.kept_free.fetch_max(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Like [`Self::keep_free`], for what each thread may allocate for its own series: it lasts until the result is dropped, and adds up.
    pub fn reserve(&self, bytes: usize) -> Result<Option<ReadMemory>, QueryError> {
        let Some(memory) = (bytes > ReadMemory::SMALL_BYTES).then(ReadMemory::default) else { return Ok(None) };
        if !memory.resize(bytes.saturating_mul(heap::FREE_MULTIPLE)) {
            return Err(SourceError::Unavailable(ReadMemory::REFUSAL.to_owned()).into());
        }
        self.check_time().map(|()| Some(memory))
    }

    /// Calls `compile` for a regular expression that is compiled during the evaluation, once the node has the memory and a core for that.
    pub fn compile<T>(&self, pattern: &str, compile: impl Fn() -> T) -> Result<T, QueryError> {
        self.keep_free(go_regex::parse_bytes_max(pattern))?;
        // The estimate is far too high for most patterns, so it is reserved only until the next check, and fails no rule.
        if !self.is_rule {
            self.check_allocated_with(compile_bytes_max(pattern).max(self.kept_free.load(Ordering::Relaxed)))?;
        }
        let compiled = compile_in_turn(pattern, || self.is_overdue(), compile);
        self.check()?;
        compiled.ok_or(QueryError::Canceled(EVALUATION))
    }

    fn check_allocated(&self) -> Result<(), QueryError> {
        self.check_allocated_with(self.kept_free.load(Ordering::Relaxed))
    }

    fn check_allocated_with(&self, kept_free: usize) -> Result<(), QueryError> {
        let reserved = kept_free.saturating_mul(heap::FREE_MULTIPLE);
        let allocated_max = self.bytes_max.saturating_mul(ALLOCATED_FACTOR).saturating_add(ALLOCATED_EXTRA_BYTES);
        let fits = |bytes| match self.is_rule && kept_free <= RULE_KEPT_FREE_MAX {
            true => heap::may_hold(bytes, 0),
            false => self.read_memory.resize(bytes),
        };
        match usize::try_from(self.report_allocated(REPORT_BYTES_MIN)) {
            Ok(allocated) if allocated > allocated_max => Err(QueryError::TooMuchMemory(EXECUTION)),
            Ok(allocated) if !fits(allocated.saturating_add(reserved)) => {
                Err(SourceError::Unavailable(ReadMemory::REFUSAL.to_owned()).into())
            }
            _ => Ok(()),
        }
    }

    /// Fails if the query was canceled, has timed out, or has allocated too much. Called at least once per series.
    pub fn check(&self) -> Result<(), QueryError> {
        self.check_time()?;
        self.check_allocated()
    }

    /// Fails if the query was canceled or has timed out. Unlike [`Self::check`], it then fails every time.
    pub fn check_time(&self) -> Result<(), QueryError> {
        self.check_time_in(EVALUATION)
    }

    /// Whether another histogram may be added to `total`. After false, every check fails.
    pub fn may_add_to(&self, total: &FloatHistogram) -> bool {
        check_buckets(total).map_err(|error| self.failure.set(error)).is_ok() && self.check_time().is_ok()
    }

    /// [`Self::check_time`] before a query begins.
    pub fn check_begin(&self) -> Result<(), QueryError> {
        self.check_time_in(EXECUTION)
    }

    /// Whether [`Self::check_time`] would fail. Unlike that, it never sleeps.
    fn is_overdue(&self) -> bool {
        self.cancel.as_ref().is_some_and(|cancel| cancel.load(Ordering::Relaxed)) || self.deadline.is_some_and(|at| Instant::now() >= at)
    }

    fn check_time_in(&self, phase: &'static str) -> Result<(), QueryError> {
        if self.cancel.as_ref().is_some_and(|cancel| cancel.load(Ordering::Relaxed)) {
            return Err(QueryError::Canceled(phase));
        }
        if let Some(error) = self.failure.get() {
            return Err(error.clone());
        }
        let Some(deadline) = self.deadline else { return Ok(()) };
        let now = Instant::now();
        if now >= deadline {
            return Err(QueryError::Timeout(phase));
        }
        self.checkpoint.inspect(|checkpoint| checkpoint(now));
        Ok(())
    }

    /// A stable sort that ends when the query does, or at the first error of `compare`. The order of `items` is then unspecified.
    pub fn sort<T>(&self, items: &mut [T], mut compare: impl FnMut(&T, &T) -> Result<cmp::Ordering, QueryError>) -> Result<(), QueryError> {
        const SAMPLES_PER_COMPARISON: usize = 100;
        let mut ticker = self.ticker();
        model::sort::try_sort_by(items, |left, right| ticker.tick(SAMPLES_PER_COMPARISON).and_then(|()| compare(left, right)))
    }

    /// Like [`Ticker::tick`], for work that adds up across operators and series.
    pub fn check_work(&self, samples: usize) -> Result<(), QueryError> {
        let mut ticker = Ticker { budget: self, samples: UNCHECKED.get() };
        let result = ticker.tick(samples);
        UNCHECKED.set(ticker.samples);
        result
    }

    /// [`Self::check_work`] for all values of a series. One histogram can be as much work as thousands of floats.
    pub fn check_column(&self, column: &Column) -> Result<(), QueryError> {
        if column.histograms.is_empty() { self.check_work(column.floats.len() + column.labels.len()) } else { self.check() }
    }

    /// Reserves the per-step memory of `threads` threads. Fails if there are so many steps that a single series would exceed the limit.
    pub fn hold_steps(&self, steps: usize, threads: usize) -> Result<Charge<'_>, QueryError> {
        if steps / 2 > self.samples_max {
            return Err(QueryError::TooManySamples(EXECUTION));
        }
        let mut charge = self.charge();
        charge.add_bytes(steps.saturating_mul(STEP_BYTES * threads))?;
        self.keep_free(charge.bytes)?;
        Ok(charge)
    }

    /// Reserves `lists` lists of one number per step, which are held while something else is evaluated. Checks the deadline even
    /// for few steps, because a query may have thousands of operators.
    pub fn hold_numbers(&self, steps: usize, lists: usize) -> Result<Charge<'_>, QueryError> {
        self.check_time()?;
        let mut charge = self.charge();
        charge.add_bytes(steps * lists * size_of::<f64>())?;
        Ok(charge)
    }

    /// A ticker that counts the work between deadline checks.
    pub fn ticker(&self) -> Ticker<'_> {
        Ticker { budget: self, samples: 0 }
    }

    /// An empty reservation.
    pub fn charge(&self) -> Charge<'_> {
        Charge { budget: self, samples: 0, bytes: 0 }
    }

    /// Fails if a series of `samples` samples would not fit in addition to what is held now.
    pub fn check_fits(&self, samples: usize) -> Result<(), QueryError> {
        if self.samples.load(Ordering::Relaxed) + samples > self.samples_max {
            return Err(QueryError::TooManySamples(EXECUTION));
        }
        self.check_bytes(samples * SAMPLE_BYTES)
    }

    /// Fails if `bytes` would not fit in addition to what is held now.
    pub fn check_bytes(&self, bytes: usize) -> Result<(), QueryError> {
        if self.bytes.load(Ordering::Relaxed).saturating_add(bytes) > self.bytes_max {
            return Err(QueryError::TooMuchMemory(EXECUTION));
        }
        Ok(())
    }

    /// Fails when a series could not have a copy of its largest histogram at every step. Functions and operators make such copies of a
    /// whole series before it is charged.
    pub fn check_histograms<'h>(&self, histograms: impl Iterator<Item = &'h Arc<FloatHistogram>>, steps: usize) -> Result<(), QueryError> {
        let largest = histograms.map(|histogram| histogram.size_in_samples()).max();
        largest.map_or(Ok(()), |samples| self.check_bytes(steps.saturating_mul(samples * SAMPLE_BYTES)))
    }

    pub fn samples_peak(&self) -> usize {
        self.samples_peak.load(Ordering::Relaxed)
    }
}

impl<'b> Charge<'b> {
    /// See [`Budget::ticker`].
    pub fn ticker(&self) -> Ticker<'b> {
        self.budget.ticker()
    }

    /// Reserves `samples` more.
    pub fn add(&mut self, samples: usize) -> Result<(), QueryError> {
        let total = self.budget.samples.fetch_add(samples, Ordering::Relaxed) + samples;
        self.samples += samples;
        self.budget.samples_peak.fetch_max(total, Ordering::Relaxed);
        if total > self.budget.samples_max {
            return Err(QueryError::TooManySamples(EXECUTION));
        }
        Ok(())
    }

    /// Reserves `bytes` more.
    pub fn add_bytes(&mut self, bytes: usize) -> Result<(), QueryError> {
        let total = self.budget.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        self.bytes += bytes;
        if total > self.budget.bytes_max { Err(QueryError::TooMuchMemory(EXECUTION)) } else { self.budget.check_allocated() }
    }

    /// Reserves one more series.
    pub fn add_column(&mut self, column: &Column) -> Result<(), QueryError> {
        self.add(column.memory_in_samples())?;
        self.add_bytes(column.bytes())
    }

    /// Replaces the reservation with one of `samples`.
    pub fn replace(&mut self, samples: usize) -> Result<(), QueryError> {
        self.release();
        self.add(samples)?;
        self.add_bytes(samples * SAMPLE_BYTES)
    }

    /// Gives back the bytes, and keeps the samples.
    pub fn release_bytes(&mut self) {
        self.budget.bytes.fetch_sub(std::mem::take(&mut self.bytes), Ordering::Relaxed);
    }

    fn release(&mut self) {
        self.budget.samples.fetch_sub(self.samples, Ordering::Relaxed);
        self.budget.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        (self.samples, self.bytes) = (0, 0);
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_dropped_may_be_used_again() {
        let budget = Budget::new(&EngineOptions { samples_max: 10, ..EngineOptions::default() });
        let mut first = budget.charge();
        first.add(6).unwrap();
        let mut second = budget.charge();
        assert_eq!(second.add(5), Err(QueryError::TooManySamples("query execution")));
        drop(second);
        drop(first);
        let mut third = budget.charge();
        third.add(10).unwrap();
        assert_eq!(budget.samples_peak(), 11);
    }

    #[test]
    fn bytes_are_bounded_and_given_back() {
        let budget = Budget::new(&EngineOptions { memory_bytes_max: 1000, ..EngineOptions::default() });
        let column = Column { floats: vec![1.0; 100], ..Column::default() };
        let mut first = budget.charge();
        first.add_column(&column).unwrap();
        let mut second = budget.charge();
        let error = second.add_column(&column).unwrap_err();
        assert_eq!(error.to_string(), "query processing would take too much memory in query execution");
        drop(first);
        drop(second);
        budget.charge().add_bytes(1000).unwrap();
        assert_eq!(budget.charge().add_bytes(1001), Err(QueryError::TooMuchMemory("query execution")));
    }

    #[test]
    fn a_canceled_query_ends() {
        let cancel = Arc::new(AtomicBool::new(false));
        let budget = Budget { cancel: Some(Arc::clone(&cancel)), ..Budget::new(&EngineOptions::default()) };
        assert_eq!(budget.check(), Ok(()));
        cancel.store(true, Ordering::Relaxed);
        assert_eq!(budget.check().unwrap_err().to_string(), "query was canceled in expression evaluation");
    }

    #[test]
    fn freeing_the_memory_of_others_is_no_credit() {
        let budget = Budget::new(&EngineOptions { memory_bytes_max: 1 << 20, ..EngineOptions::default() });
        heap::give_away(1 << 30);
        assert_eq!(budget.check(), Ok(()));
        heap::give_away(-(100 << 20));
        assert_eq!(budget.check(), Err(QueryError::TooMuchMemory(EXECUTION)));
    }

    #[test]
    fn small_pieces_of_work_add_up_to_a_check() {
        let budget = Budget { cancel: Some(Arc::new(AtomicBool::new(true))), ..Budget::new(&EngineOptions::default()) };
        assert_eq!((1..=20).find(|_| budget.check_work(SAMPLES_BETWEEN_CHECKS / 10).is_err()), Some(10));
    }

    #[test]
    fn a_sort_ends_soon_after_its_query_is_canceled() {
        let cancel = Arc::new(AtomicBool::new(false));
        let budget = Budget { cancel: Some(Arc::clone(&cancel)), ..Budget::new(&EngineOptions::default()) };
        let (mut items, mut comparisons) = (Vec::from_iter((0..10_000).map(|number| number.to_string())), 0);
        let sorted = budget.sort(&mut items, |left, right| {
            comparisons += 1;
            cancel.store(comparisons >= 1000, Ordering::Relaxed);
            Ok(left.cmp(right))
        });
        assert_eq!(sorted, Err(QueryError::Canceled(EVALUATION)));
        assert!(comparisons <= 1100, "{comparisons}");
    }
}
