//! Limits running groups and their steps on blocking threads, where templates may take minutes and hundreds of megabytes.
//!
//! What a step holds counts against `rules.memory_bytes`. It ends soon after its group was changed or deleted. And once it is slow, another
//! group may run in its place, so that up to [`SLOW_STEPS_MAX`] slow groups do not delay the alerts of others. Further ones give their
//! permits back between two rules, and while they wait for a slot for slow queries.

use std::cell::{Cell, OnceCell, RefCell};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use model::heap;
use promql::value::{Sample, Value};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;

use super::memory::{EvaluationBudget, out_of_memory};
use crate::fairness::{Flow, FlowPermit, Lease, VirtualTimeQueue};
use crate::system::throttle;

/// Concurrent groups per concurrent query. Groups mostly wait for disks and other nodes.
const GROUPS_PER_QUERY: usize = 16;
/// So many more per concurrent query are reserved for groups whose last iteration was not slow.
const RESERVED_PER_QUERY: usize = 4;
/// The steps of a group that has run for this long let another group start.
pub const SLOW: Duration = Duration::from_millis(500);
/// How many steps and slow queries may do so at once. Each step has a thread.
const SLOW_STEPS_MAX: usize = 64;
/// The results of all queries in one rendering of a template.
const TEMPLATE_QUERIES_BYTES_MAX: usize = 64 << 20;
/// A template gets a histogram as text. Each sample of its size stands for two buckets, of three numbers each.
const HISTOGRAM_TEXT_BYTES: usize = 160;
/// A rendering is charged in multiples of this, rounded down: most take far less, and need not touch the shared counter.
const CHARGED_AT_ONCE: usize = 64 << 10;
const TOO_MANY_SLOW: &str = "the templates of too many rules are slow at once; simplify them, or raise rules.concurrency";
const CANCELED: &str = "the group was changed, or has moved to another node";

/// Limits how many groups are evaluated at once.
pub struct GroupPermits {
    groups: Arc<Semaphore>,
    reserved: Semaphore,
    /// For slow steps beyond [`SLOW_STEPS_MAX`], which keep their permits. Further ones fail, so that some permits keep changing hands.
    kept_by_steps: Semaphore,
    slow_steps: Arc<Semaphore>,
    /// Decides which group gets the next permit.
    order: VirtualTimeQueue,
    /// For compiling the regular expressions of templates' queries, whose memory can only be counted afterwards.
    compilations: Semaphore,
}

/// While it exists, one more group may run.
struct ExtraPermit<'a> {
    groups: &'a Arc<Semaphore>,
    slow_step: Option<OwnedSemaphorePermit>,
}

impl GroupPermits {
    /// `queries` is `rules.concurrency`.
    pub fn new(queries: usize) -> GroupPermits {
        GroupPermits {
            groups: Arc::new(Semaphore::new(queries * GROUPS_PER_QUERY)),
            reserved: Semaphore::new(queries * RESERVED_PER_QUERY),
            kept_by_steps: Semaphore::new(queries * GROUPS_PER_QUERY),
            slow_steps: Arc::new(Semaphore::new(SLOW_STEPS_MAX)),
            order: VirtualTimeQueue::new(1, 0),
            compilations: Semaphore::new(queries + 1),
        }
    }

    /// Waits until one more group may run. Groups whose last [`RunningGroup::run_time`] was short go first; `None` if there was none.
    pub async fn acquire(&self, run_time: Option<Duration>) -> Option<SemaphorePermit<'_>> {
        let in_order = async {
            let mut flow = Flow::default();
            flow.charge(run_time.unwrap_or_default());
            let _is_next = self.order.acquire(&mut flow, false).await;
            self.groups.acquire().await
        };
        tokio::select! {
            biased;
            permit = in_order => permit.ok(),
            permit = self.reserved.acquire(), if run_time.is_some_and(|time| time < SLOW) => permit.ok(),
        }
    }

    /// Lets one more group run, unless too many are slow already.
    fn try_add(&self) -> Option<ExtraPermit<'_>> {
        Some(self.add(Some(Arc::clone(&self.slow_steps).try_acquire_owned().ok()?)))
    }

    fn add(&self, slow_step: Option<OwnedSemaphorePermit>) -> ExtraPermit<'_> {
        self.groups.add_permits(1);
        ExtraPermit { slow_step, groups: &self.groups }
    }

    /// [`Self::try_add`] for a holder that keeps at most one.
    fn add_once<'a>(&'a self, held: &OnceLock<ExtraPermit<'a>>) {
        if held.get().is_none()
            && let Some(extra) = self.try_add()
        {
            held.get_or_init(|| extra);
        }
    }
}

impl Drop for ExtraPermit<'_> {
    /// Removes a permit as soon as one is free. Until then it counts against [`SLOW_STEPS_MAX`].
    fn drop(&mut self) {
        let (groups, slow_step) = (Arc::clone(self.groups), self.slow_step.take());
        tokio::spawn(async move {
            let _slow_step = slow_step;
            groups.acquire().await.map(SemaphorePermit::forget)
        });
    }
}

/// The time that a group has used in the slots for quick and for slow queries. It lasts from one iteration to the next.
#[derive(Default)]
pub struct GroupFlows {
    quick: Flow,
    pub slow: Flow,
    /// Whether a write took over [`SLOW`] in the last iteration that wrote.
    wrote_slowly: Arc<AtomicBool>,
}

impl GroupFlows {
    /// See [`Flow::resume`].
    pub fn resume(&self) -> GroupFlows {
        GroupFlows { quick: self.quick.resume(), slow: self.slow.resume(), wrote_slowly: Arc::clone(&self.wrote_slowly) }
    }
}

/// The queries and writes of one iteration of a group. Once they have waited and run for [`SLOW`] together, another group may run in its place.
pub struct RunningGroup<'a> {
    pub began: Instant,
    /// How long its queries and templates have run, with an estimate for queries that got no slot.
    pub run_time: Duration,
    pub flows: GroupFlows,
    permits: &'a GroupPermits,
    until_slow: Duration,
    /// `None` before the first write.
    writes_alone: Option<bool>,
    extra_permit: OnceLock<ExtraPermit<'a>>,
    /// Permits also bound threads, so the queries of a step cannot give theirs back.
    is_in_step: bool,
}

impl<'a> RunningGroup<'a> {
    pub fn new(permits: &'a GroupPermits, flows: &GroupFlows) -> RunningGroup<'a> {
        let (run_time, writes_alone, extra_permit, is_in_step) = Default::default();
        let (began, flows) = (Instant::now(), flows.resume());
        RunningGroup { began, run_time, flows, permits, until_slow: SLOW, writes_alone, extra_permit, is_in_step }
    }

    /// For the queries of templates.
    pub fn in_step(permits: &'a GroupPermits, flows: &GroupFlows) -> RunningGroup<'a> {
        RunningGroup { is_in_step: true, ..RunningGroup::new(permits, flows) }
    }

    /// Call it between two rules. If the group is slow, waiting ones may go first.
    pub async fn yield_if_slow(&mut self) {
        if self.run_time > SLOW {
            self.queue_again(self.free_permit()).await;
        }
    }

    /// Waits for a slot for a slow query. Another group runs in its place meanwhile.
    pub async fn slow_slot<'q>(&mut self, slots: &'q VirtualTimeQueue) -> FlowPermit<'q> {
        let freed = self.free_permit();
        let slot = slots.acquire(&mut self.flows.slow, false).await;
        self.queue_again(freed).await;
        slot
    }

    /// Gives way for good if it can. Otherwise it returns its freed permit, for [`Self::queue_again`].
    fn free_permit(&self) -> Option<ExtraPermit<'a>> {
        self.give_way();
        (!self.is_in_step && self.extra_permit.get().is_none()).then(|| self.permits.add(None))
    }

    async fn queue_again(&self, freed: Option<ExtraPermit<'a>>) {
        if freed.is_some()
            && let Some(permit) = Box::pin(self.permits.acquire(Some(self.run_time.max(SLOW)))).await
        {
            // They cancel each other out.
            std::mem::forget((freed, permit));
        }
    }

    /// Waits for a slot for a quick query.
    pub async fn slot<'q>(&mut self, slots: &'q VirtualTimeQueue, is_cheap: bool) -> FlowPermit<'q> {
        let (began, mut acquiring) = (tokio::time::Instant::now(), pin!(slots.acquire(&mut self.flows.quick, is_cheap)));
        let early = tokio::time::timeout(self.until_slow, &mut acquiring).await;
        self.until_slow = self.until_slow.saturating_sub(began.elapsed());
        if self.until_slow.is_zero() {
            self.permits.add_once(&self.extra_permit);
        }
        match early {
            Ok(slot) => slot,
            Err(_) => acquiring.await,
        }
    }

    /// Records how long a query has held that slot.
    pub fn charge(&mut self, took: Duration) {
        self.flows.quick.charge(took);
        self.run_time += took;
        self.until_slow = self.until_slow.saturating_sub(took);
    }

    /// Runs a query that has a slot for slow ones, and returns how long it took.
    pub async fn run_slow<F: Future>(&mut self, query: F) -> (F::Output, Duration) {
        let (began, output) = (tokio::time::Instant::now(), query.await);
        self.flows.slow.charge(began.elapsed());
        self.run_time += began.elapsed();
        (output, began.elapsed())
    }

    /// Whether the next write must not be shared with other groups, because a recent one was slow.
    pub fn writes_alone(&mut self) -> bool {
        *self.writes_alone.get_or_insert_with(|| self.flows.wrote_slowly.swap(false, Ordering::Relaxed))
    }

    /// Waits for a write.
    pub async fn write<F: Future>(&mut self, write: F) -> F::Output {
        let (began, mut write) = (tokio::time::Instant::now(), pin!(write));
        let output = match tokio::time::timeout(self.until_slow, &mut write).await {
            Ok(output) => output,
            Err(_) => {
                self.give_way();
                write.await
            }
        };
        self.until_slow = self.until_slow.saturating_sub(began.elapsed());
        if began.elapsed() > SLOW {
            self.writes_alone = Some(true);
            self.flows.wrote_slowly.store(true, Ordering::Relaxed);
        }
        output
    }

    /// Lets another group run in its place from now on.
    pub fn give_way(&self) {
        self.permits.add_once(&self.extra_permit);
    }
}

/// One step of one rule. It belongs to the blocking thread that runs the step.
pub struct RunningStep<'a> {
    /// For the rule's new state, which outlasts the step.
    budget: &'a EvaluationBudget,
    permits: &'a GroupPermits,
    extra_permit: OnceLock<ExtraPermit<'a>>,
    kept_permit: RefCell<Option<SemaphorePermit<'a>>>,
    canceled: CancellationToken,
    /// When the evaluation of the group began.
    began: Instant,
    step_began: Instant,
    /// For the result of the rule's query.
    result: RefCell<Lease>,
    /// For the template that is being rendered.
    template: RefCell<Lease>,
    /// [`heap::held_by_thread`] before that template.
    heap_before: Cell<isize>,
    /// The results of its queries, which other threads have allocated. Variables can hold them until the template ends.
    queries_bytes: Cell<usize>,
    /// Why a template did not fit, or may not go on. That fails the step: as the text of a label, it would make a different alert.
    refusal: OnceCell<String>,
}

impl<'a> RunningStep<'a> {
    pub fn new(budget: &'a EvaluationBudget, permits: &'a GroupPermits, began: Instant, canceled: CancellationToken) -> RunningStep<'a> {
        RunningStep {
            budget,
            permits,
            extra_permit: OnceLock::new(),
            kept_permit: RefCell::default(),
            canceled,
            began,
            step_began: Instant::now(),
            result: budget.lease().into(),
            template: budget.lease().into(),
            heap_before: heap::held_by_thread().into(),
            queries_bytes: Cell::new(0),
            refusal: OnceCell::new(),
        }
    }

    /// Charges the result of the rule's query until the step ends.
    pub fn hold_result(&self, result: Value) -> Result<Value, String> {
        let unpaid = copied_bytes(&result).saturating_sub(self.budget.result_bytes_paid());
        self.result.borrow_mut().grow(unpaid).map_err(out_of_memory).map(|()| result)
    }

    /// Parses a template's query that has regular expressions, and charges them before the next step may compile its own.
    pub fn compile<T>(&self, parse: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        self.check(0)?;
        if self.permits.compilations.available_permits() == 0 {
            self.permits.add_once(&self.extra_permit);
        }
        let _turn = Handle::current().block_on(self.canceled.run_until_cancelled(self.permits.compilations.acquire())).ok_or(CANCELED)?;
        let parsed = parse()?;
        self.measure(0).map(|()| parsed)
    }

    /// Runs a template's query, and charges its result until the template ends.
    pub fn query(&self, query: impl Future<Output = Result<Value, String>>) -> Result<Value, String> {
        self.checkpoint(0)?;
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
            self.permits.add_once(&self.extra_permit);
            if now - self.step_began > SLOW {
                self.keep_permit()?;
            }
            throttle::checkpoint(now);
        }
        self.budget.reserve(bytes)
    }

    /// Fails if it has no extra permit, and too many steps have none.
    fn keep_permit(&self) -> Result<(), String> {
        let mut kept = self.kept_permit.borrow_mut();
        if self.extra_permit.get().is_some() {
            *kept = None;
        } else if kept.is_none() {
            let refuse = |_| self.refusal.get_or_init(|| TOO_MANY_SLOW.to_owned()).clone();
            *kept = Some(self.permits.kept_by_steps.try_acquire().map_err(refuse)?);
        }
        Ok(())
    }
}

/// The size of a histogram in samples; 0 for a float.
pub fn histogram_size(sample: &Sample) -> usize {
    sample.value.histogram().map_or(0, |histogram| histogram.size_in_samples())
}

/// About the memory that a query's result takes in a template.
pub fn copied_bytes(value: &Value) -> usize {
    let Value::Vector(samples) = value else { return 0 };
    let labels = samples.iter().flat_map(|sample| sample.labels.iter()).map(|label| 64 + label.name.len() + label.value.len());
    labels.chain(samples.iter().map(|sample| HISTOGRAM_TEXT_BYTES * histogram_size(sample))).sum()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use model::labels::Labels;

    use super::*;
    use crate::fairness::FairBudget;
    use crate::rules::memory::GroupMemory;

    #[tokio::test(start_paused = true)]
    async fn a_group_with_a_slow_write_lets_another_run_and_then_writes_alone() {
        let (permits, flows) = (GroupPermits::new(1), GroupFlows::default());
        let mut iterations = Vec::new();
        for seconds in [[0, 0], [5, 0], [0, 5], [0, 0], [0, 0]] {
            let mut running = RunningGroup::new(&permits, &flows);
            let mut alone = Vec::new();
            for seconds in seconds {
                alone.push(running.writes_alone());
                running.write(tokio::time::sleep(Duration::from_secs(seconds))).await;
            }
            iterations.push((alone == [true, true], running.extra_permit.get().is_some()));
        }
        assert_eq!(iterations, [(false, false), (false, true), (true, true), (true, false), (false, false)]);
    }

    #[test]
    fn a_step_holds_its_result_and_ends_with_its_group() {
        let (memory, permits, canceled) = (FairBudget::new(1 << 20, "setting"), GroupPermits::new(1), CancellationToken::new());
        let budget = GroupMemory::new(&memory).allow(0, Duration::ZERO);
        let result = || {
            let labels = Labels::from_pairs([("long", "x".repeat(500_000))]);
            Value::Vector(vec![Sample { labels, time_ms: 0, value: model::sample::SampleValue::Float(1.0) }])
        };
        // Never slow, so that it needs no runtime.
        let step = RunningStep::new(&budget, &permits, Instant::now() + Duration::from_secs(3600), canceled.clone());
        assert!(step.hold_result(result()).is_ok() && step.hold_result(result()).is_err());
        assert_eq!(step.reserve(0), Ok(()));
        canceled.cancel();
        assert_eq!(step.reserve(0), Err(CANCELED.to_owned()));
        drop(step);
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn a_rule_that_has_all_the_memory_of_its_group_can_be_evaluated_again() {
        let (mut memory, permits) = (GroupMemory::new(&FairBudget::new(1 << 20, "setting")), GroupPermits::new(1));
        let first = memory.allow(0, Duration::ZERO);
        while first.reserve(1000).is_ok() {}
        memory.keep(0, first, None);
        let second = memory.allow(0, Duration::ZERO);
        let labels = Labels::from_pairs([("long", "x".repeat(100_000))]);
        let result = Value::Vector(vec![Sample { labels, time_ms: 0, value: model::sample::SampleValue::Float(1.0) }]);
        assert!(RunningStep::new(&second, &permits, Instant::now(), CancellationToken::new()).hold_result(result).is_ok());
        assert_eq!(second.reserve(700_000), Ok(()));
    }

    #[test]
    fn slow_and_new_groups_leave_permits_to_quick_ones() {
        let permits = GroupPermits::new(1);
        let take_all = |run_time| Vec::from_iter(std::iter::from_fn(|| permits.acquire(run_time).now_or_never().flatten()));
        let taken = [Some(SLOW), None, Some(SLOW / 2)].map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [GROUPS_PER_QUERY, 0, RESERVED_PER_QUERY]);
    }

    #[tokio::test]
    async fn an_extra_permit_is_taken_back() {
        let permits = GroupPermits::new(1);
        let free = || Vec::from_iter(std::iter::from_fn(|| permits.acquire(None).now_or_never().flatten()));
        let (running, extra) = (free(), permits.try_add());
        let in_its_place = free();
        assert_eq!((running.len(), in_its_place.len()), (GROUPS_PER_QUERY, 1));
        drop(extra);
        tokio::task::yield_now().await;
        assert_eq!(permits.slow_steps.available_permits(), SLOW_STEPS_MAX - 1, "one group too many still runs");
        drop((running, in_its_place));
        tokio::task::yield_now().await;
        assert_eq!(free().len(), GROUPS_PER_QUERY);
    }
}
