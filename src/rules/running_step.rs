//! The step of a rule on a blocking thread, where templates may take minutes and hundreds of megabytes.
//!
//! What a step holds counts against `rules.memory_bytes`. It ends soon after it was cancelled.

use std::cell::{Cell, OnceCell, RefCell};
use std::time::{Duration, Instant};

use alerting::rules::{Rule, RuleKind, RuleState, Selection};
use model::heap;
use promql::value::{Sample, Value};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::memory::{EvaluationBudget, out_of_memory};
use super::slots::SLOW;
use crate::fairness::Lease;
use crate::system::throttle::{self, Owner};

/// The results of all queries in one rendering of a template.
const TEMPLATE_QUERIES_BYTES_MAX: usize = 64 << 20;
/// A template gets a histogram as text. Each sample of its size stands for two buckets, of three numbers each.
const HISTOGRAM_TEXT_BYTES: usize = 160;
/// A rendering is charged in multiples of this, rounded down: most take far less, and need not touch the shared counter.
const CHARGED_AT_ONCE: usize = 64 << 10;
/// Results up to this size are processed on the async thread, larger ones on a blocking thread.
pub const INLINE_SAMPLES_MAX: usize = 200;
pub const INLINE_BYTES_MAX: usize = 1 << 20;
const CANCELED: &str = "the group was changed, or has moved to another node";

/// One step of one rule. It belongs to the blocking thread that runs the step.
pub struct RunningStep<'a> {
    /// For the rule's new state, which outlasts the step.
    budget: &'a EvaluationBudget,
    /// For compiling the regular expressions of templates' queries, whose memory can only be counted afterwards.
    compilations: &'a Semaphore,
    canceled: CancellationToken,
    began: Instant,
    /// For the template that is being rendered.
    template: RefCell<Lease>,
    /// [`heap::held_by_thread`] before that template.
    heap_before: Cell<isize>,
    /// The results of its queries, which other threads have allocated. Variables can hold them until the template ends.
    queries_bytes: Cell<usize>,
    has_queried: Cell<bool>,
    /// Why a template did not fit. That fails the step: as the text of a label, it would make a different alert.
    refusal: OnceCell<String>,
}

impl<'a> RunningStep<'a> {
    pub fn new(budget: &'a EvaluationBudget, compilations: &'a Semaphore, canceled: CancellationToken) -> RunningStep<'a> {
        RunningStep {
            budget,
            compilations,
            canceled,
            began: Instant::now(),
            template: budget.lease().into(),
            heap_before: heap::held_by_thread().into(),
            queries_bytes: Cell::new(0),
            has_queried: Cell::new(false),
            refusal: OnceCell::new(),
        }
    }

    /// Parses a template's query that has regular expressions, and charges them before the next step may compile its own.
    pub fn compile<T>(&self, parse: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        self.check(0)?;
        let _turn = Handle::current().block_on(self.canceled.run_until_cancelled(self.compilations.acquire())).ok_or(CANCELED)?;
        let parsed = parse()?;
        self.measure(0).map(|()| parsed)
    }

    /// Runs a template's query, and charges its result until the template ends.
    pub fn query(&self, query: impl Future<Output = Result<Value, String>>) -> Result<Value, String> {
        self.checkpoint(0)?;
        self.has_queried.set(true);
        let answer = Handle::current().block_on(self.canceled.run_until_cancelled(query)).ok_or(CANCELED)??;
        self.queries_bytes.set(self.queries_bytes.get() + copied_bytes(&answer));
        if self.queries_bytes.get() > TEMPLATE_QUERIES_BYTES_MAX {
            return Err(format!(
                "the queries of this template return more than {} MiB; select fewer series",
                TEMPLATE_QUERIES_BYTES_MAX >> 20
            ));
        }
        self.measure(0).map(|()| answer)
    }

    /// See [`alerting::rules::Iteration::has_no_time_for_queries`]. They have `allowed`, but leave half of the step's timeout.
    pub fn has_no_time_for_queries(&self, allowed: Duration) -> bool {
        self.has_queried.get() && self.began.elapsed() > allowed.min(self.budget.timeout / 2)
    }

    /// See [`alerting::rules::Iteration::checkpoint`]. A slow step may sleep here, or end.
    pub fn checkpoint(&self, more: usize) -> Result<(), String> {
        self.check(0).and_then(|()| self.measure(more))
    }

    /// Charges what the current template holds, and `more` bytes.
    fn measure(&self, more: usize) -> Result<(), String> {
        let allocated = usize::try_from(heap::held_by_thread().wrapping_sub(self.heap_before.get())).unwrap_or(0);
        let bytes = allocated + self.queries_bytes.get() + more;
        if bytes < CHARGED_AT_ONCE {
            return Ok(());
        }
        let resized = self.template.borrow_mut().resize(bytes - bytes % CHARGED_AT_ONCE);
        resized
            .map_err(|full| self.refusal.get_or_init(|| format!("{full}; let the templates make less text, or raise the setting")).clone())
    }

    /// See [`alerting::rules::Iteration::reserve`]. It is called after every template, whose memory is free by then.
    pub fn reserve(&self, bytes: usize) -> Result<(), String> {
        self.template.borrow_mut().resize(0).map_err(out_of_memory)?;
        self.heap_before.set(heap::held_by_thread());
        self.queries_bytes.set(0);
        self.check(bytes)
    }

    fn check(&self, bytes: usize) -> Result<(), String> {
        if let Some(refusal) = self.refusal.get() {
            return Err(refusal.clone());
        }
        if self.canceled.is_cancelled() {
            return Err(CANCELED.to_owned());
        }
        let now = Instant::now();
        if now - self.began > SLOW {
            Owner::Templates.sync_scope(|| throttle::checkpoint(now));
        }
        self.budget.reserve(bytes)
    }
}

/// Charges the result of an alerting rule's query, which stays in memory while its templates wait and run.
fn hold_result(budget: &EvaluationBudget, bytes: usize) -> Result<Lease, String> {
    let mut lease = budget.lease();
    lease.grow(bytes.saturating_sub(budget.result_bytes_paid())).map_err(out_of_memory)?;
    Ok(lease)
}

/// The same for as much of the result as fits. Also returns why the rest does not. This runs outside all slots, so its time must not
/// depend on the lengths of labels.
pub fn hold_what_fits(budget: &EvaluationBudget, result: Value) -> Result<(Value, Lease, Option<String>), String> {
    let (refusal, samples) = match (hold_result(budget, copied_bytes(&result)), result) {
        (Ok(lease), result) => return Ok((result, lease, None)),
        (Err(refusal), Value::Vector(samples)) => (refusal, samples),
        (Err(refusal), _) => return Err(refusal),
    };
    let mut selection = Selection::new(samples.iter().map(|sample| (0, &sample.labels, sample_bytes(sample))));
    while selection.shrink() && selection.bytes() > 0 {
        if let Ok(lease) = hold_result(budget, selection.bytes()) {
            return Ok((Value::Vector(selection.positions().map(|position| samples[position].clone()).collect()), lease, Some(refusal)));
        }
    }
    Err(refusal)
}

/// The labels and annotations that a rule copies for each series of its result.
pub fn added_bytes(rule: &Rule) -> usize {
    let annotations = if let RuleKind::Alert { annotations, .. } = &rule.definition.kind { annotations.bytes() } else { 0 };
    rule.definition.labels.bytes() + annotations
}

/// The texts of a rule's alerts, which are copied when they are sent.
pub fn alert_bytes(state: &RuleState) -> usize {
    let labels = state.alerts.iter().flat_map(|alert| alert.labels.iter()).map(|label| label.name.len() + label.value.len());
    labels.chain(state.alerts.iter().map(|alert| alert.annotations.bytes())).sum()
}

/// The size of a query's result. A histogram counts as many samples.
pub fn size_in_samples(value: &Value) -> usize {
    let Value::Vector(samples) = value else { return 1 };
    samples.iter().map(|sample| histogram_size(sample).max(1)).sum()
}

/// The size of a histogram in samples; 0 for a float.
fn histogram_size(sample: &Sample) -> usize {
    sample.value.histogram().map_or(0, |histogram| histogram.size_in_samples())
}

/// About the memory that a query's result takes in a template.
pub fn copied_bytes(value: &Value) -> usize {
    let Value::Vector(samples) = value else { return 0 };
    samples.iter().map(sample_bytes).sum()
}

fn sample_bytes(sample: &Sample) -> usize {
    let labels = sample.labels.iter().map(|label| 64 + label.name.len() + label.value.len());
    labels.sum::<usize>() + HISTOGRAM_TEXT_BYTES * histogram_size(sample)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::histogram::{FloatHistogram, Span};
    use model::labels::Labels;
    use model::sample::SampleValue;

    use super::*;
    use crate::rules::memory::{GroupMemory, RulesMemory};

    #[test]
    fn a_step_holds_its_result_and_ends_with_its_group() {
        let (memory, compilations, canceled) = (RulesMemory::new(1 << 20), Semaphore::new(1), CancellationToken::new());
        let mut budget = GroupMemory::new(&memory).allow(0, Duration::ZERO);
        let held = [(); 2].map(|()| hold_result(&budget, 500_000).ok());
        assert_eq!(held.each_ref().map(Option::is_some), [true, false]);
        let step = RunningStep::new(&budget, &compilations, canceled.clone());
        assert_eq!(step.reserve(1000), Ok(()));
        canceled.cancel();
        assert_eq!(step.reserve(0), Err(CANCELED.to_owned()));
        drop((step, held));
        budget.roll_back();
        assert_eq!(memory.budget.used(), 0);
    }

    #[test]
    fn of_a_result_that_does_not_fit_the_small_targets_are_held() {
        let sample = |instance: &str, bytes| {
            let labels = Labels::from_pairs([("instance", instance), ("long", "x".repeat(bytes).as_str())]);
            Sample { labels, time_ms: 0, value: SampleValue::Float(1.0) }
        };
        let budget = GroupMemory::new(&RulesMemory::new(1 << 20)).allow(0, Duration::ZERO);
        let result = Value::Vector([vec![sample("large", 10_000); 200], vec![sample("small", 1)]].concat());
        let Ok((Value::Vector(held), _, Some(_))) = hold_what_fits(&budget, result) else { panic!("a part fits") };
        assert!(held.len() <= 100 && held[0].labels.get("instance") == "small");
    }

    #[test]
    fn a_rule_that_has_all_the_memory_of_its_group_can_be_evaluated_again() {
        let mut memory = GroupMemory::new(&RulesMemory::new(1 << 20));
        let mut first = memory.allow(0, Duration::ZERO);
        while first.reserve(1000).is_ok() {}
        memory.keep(0, &mut first, None);
        let second = memory.allow(0, Duration::ZERO);
        assert!(hold_result(&second, 100_000).is_ok());
        assert_eq!(second.reserve(700_000), Ok(()));
    }

    #[test]
    fn a_histogram_counts_with_its_buckets() {
        let result = |value: SampleValue| Value::Vector(vec![Sample { labels: Labels::empty(), time_ms: 0, value }]);
        let histogram = FloatHistogram {
            schema: 8,
            positive_spans: vec![Span { offset: 0, length: 1000 }],
            positive_buckets: vec![1.0 / 3.0; 1000],
            ..FloatHistogram::default()
        };
        let text_bytes = histogram.to_string().len();
        let wide = result(SampleValue::Histogram(Arc::new(histogram)));
        assert!(size_in_samples(&wide) > INLINE_SAMPLES_MAX);
        assert!((text_bytes..2 * text_bytes).contains(&copied_bytes(&wide)), "{text_bytes}");
        assert_eq!(size_in_samples(&result(SampleValue::Float(1.0))), 1);
    }
}
