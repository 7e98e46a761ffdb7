//! Admission control for reads: before a read is parsed, it gets a slot and a deadline.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use model::heap::ReadMemory;
use model::matcher::{Matcher, RegexDeadline};
use promql::source::SourceError;
use tokio::sync::oneshot;

use crate::fairness::{Client, FairSemaphore, Permit};
use crate::query::failure::QueryFailure;
use crate::system::mutex::Mutex;
use crate::system::throttle;

/// Queue length per slot.
const WAITING_FACTOR: usize = 500;
/// How many reads may hold much memory at once. One more is reserved for a client that has none.
const LARGE_READS: usize = 2;
/// How long the regular expressions of a [`ListFilter`] may run in all.
const LIST_PATTERNS_TIME_MAX: Duration = Duration::from_secs(3);
/// While reads are queued, a slot is taken from a stalled client at this interval.
const EVICTION_INTERVAL: Duration = Duration::from_millis(20);
/// A read is preempted each time that clients without a slot have waited for so many of these intervals.
const PREEMPTION_INTERVALS: u32 = 12;
/// But not if a slot was granted within this time: then their turn will come, and the read would lose its work for little.
const PREEMPTION_PAUSE: Duration = Duration::from_secs(2);
/// An attempt that holds its slot for longer lowers its client's priority. Those that are cancelled as too slow do.
const ATTEMPT_HELD_MAX: Duration = Duration::from_millis(60);
/// It counts as this many times longer, up to [`ATTEMPT_CHARGE_MAX`]: the priority must stay low until hundreds of clients have had a turn.
const ATTEMPT_CHARGE_FACTOR: u32 = 15;
const ATTEMPT_CHARGE_MAX: Duration = Duration::from_secs(3);
/// How often a read that waits checks whether its client has disconnected.
const CANCEL_INTERVAL: Duration = Duration::from_millis(50);

/// Limits the number of concurrent reads and their duration. Slots are shared fairly among clients; see [`FairSemaphore`].
pub struct Admission {
    slots: Arc<FairSemaphore<Client>>,
    large_reads: Arc<FairSemaphore<u64>>,
    timeout: Duration,
    /// The queue's name for error messages: `queries (query.concurrency)`.
    name: &'static str,
    /// See [`Slot`].
    held_max: Duration,
    /// When the next eviction is due. One queued read holds the lock: if each had a timer, thousands would keep the async workers busy.
    /// Beside it, for how many intervals clients without a slot have waited.
    next_eviction: tokio::sync::Mutex<(Instant, u32)>,
    last_grant: Mutex<Instant>,
    /// The reads that wait for [`Self::preemption`], oldest first.
    preemptible: Mutex<Vec<(Client, oneshot::Sender<()>)>>,
}

/// If it is held for longer than `held_max`, its client gets no reserved slot for a while; see [`Permit::lower_priority`].
struct Slot {
    permit: Permit<Client>,
    since: Instant,
    held_max: Duration,
}

impl Drop for Slot {
    fn drop(&mut self) {
        let held = self.since.elapsed();
        if held > self.held_max {
            self.permit.lower_priority(held.max(ATTEMPT_CHARGE_MAX.min(held * ATTEMPT_CHARGE_FACTOR)));
        }
    }
}

/// An admitted read. Its slot is released when the last clone is dropped, so every task that works for the read keeps one.
#[derive(Clone)]
pub struct Admitted {
    slot: Arc<Slot>,
    /// See [`Self::watch_release`].
    watched: Option<Arc<oneshot::Sender<()>>>,
    /// [`Admission::name`], or see [`Self::in_queue`].
    queue: &'static str,
    /// Permits to hold much memory, by [`Self::queue_id`]. Each [`Admission`] has its own, so that no read waits for those of another queue.
    pub large_reads: Arc<FairSemaphore<u64>>,
    /// What its parsed parameters take, above all their regular expressions; or the result of its query, if that is more.
    pub memory: Arc<ReadMemory>,
    began: Instant,
    pub waited: Duration,
    timeout: Duration,
}

impl Admission {
    pub fn new(name: &'static str, concurrency: usize, timeout: Duration) -> Admission {
        let slots = FairSemaphore::new(concurrency, concurrency * WAITING_FACTOR);
        Admission {
            slots,
            large_reads: FairSemaphore::new(LARGE_READS, usize::MAX),
            timeout,
            name,
            held_max: Duration::MAX,
            next_eviction: (Instant::now(), 0).into(),
            last_grant: Mutex::new(Instant::now()),
            preemptible: Mutex::default(),
        }
    }

    /// Slots for short attempts at reads that are queued in an [`Admission`] of this `concurrency`. A client's newest read goes first.
    pub fn for_attempts(name: &'static str, concurrency: usize, timeout: Duration) -> Admission {
        let slots = FairSemaphore::newest_first(concurrency.div_ceil(4), concurrency * WAITING_FACTOR);
        Admission { slots, held_max: ATTEMPT_HELD_MAX, ..Admission::new(name, concurrency, timeout) }
    }

    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Whether the client holds a slot.
    pub fn is_held_by(&self, client: &Client) -> bool {
        self.slots.is_held_by(client)
    }

    /// Waits for a slot, up to the read's timeout. Fails at once if the client's share of the queue is full.
    pub async fn enter(&self, client: &Client) -> Result<Admitted, QueryFailure> {
        let began = Instant::now();
        let granted = async { self.slots.acquire(client.clone()).await.inspect(|_| *self.last_grant.lock() = Instant::now()) };
        match tokio::time::timeout(self.timeout, granted).await {
            Ok(Ok(permit)) => Ok(Admitted {
                slot: Arc::new(Slot { permit, since: Instant::now(), held_max: self.held_max }),
                watched: None,
                queue: self.name,
                large_reads: Arc::clone(&self.large_reads),
                memory: Arc::default(),
                began,
                waited: began.elapsed(),
                timeout: self.timeout,
            }),
            Ok(Err(_)) => Err(QueryFailure::Unavailable(format!("too many {} are waiting; try again", self.name))),
            Err(_) => Err(QueryFailure::Timeout("query timed out in query queue".to_string())),
        }
    }

    /// See [`FairSemaphore::is_wanted_from`].
    pub fn is_wanted_from(&self, holder: &Client) -> bool {
        self.slots.is_wanted_from(holder)
    }

    /// Like [`Self::enter`]. Meanwhile one of the queued reads calls its `evict` at intervals, which may free a slot, and
    /// triggers [`Self::preemption`] when that is due.
    pub async fn enter_evicting(&self, client: &Client, evict: impl Fn()) -> Result<Admitted, QueryFailure> {
        let evicting = async {
            let (next, awaited) = &mut *self.next_eviction.lock().await;
            loop {
                tokio::time::sleep_until((*next).into()).await;
                *next = Instant::now() + EVICTION_INTERVAL;
                evict();
                *awaited = if self.slots.is_awaited() { *awaited % PREEMPTION_INTERVALS + 1 } else { 0 };
                if *awaited == PREEMPTION_INTERVALS && self.last_grant.lock().elapsed() > PREEMPTION_PAUSE {
                    self.preempt();
                }
            }
        };
        tokio::select! {
            biased;
            admitted = self.enter(client) => admitted,
            never = evicting => never,
        }
    }

    /// For a read that holds a slot. Returns when it must give up the slot, because a client without one is waiting.
    /// That is the newest read of the client with the most; a client's oldest read is never preempted.
    pub async fn preemption(&self, client: &Client) {
        let (sender, receiver) = oneshot::channel();
        {
            let mut reads = self.preemptible.lock();
            reads.retain(|(_, sender)| !sender.is_closed());
            reads.push((client.clone(), sender));
        }
        let _ = receiver.await;
    }

    fn preempt(&self) {
        let mut reads = self.preemptible.lock();
        reads.retain(|(_, sender)| !sender.is_closed());
        let older = |index: &usize| reads[..*index].iter().filter(|(client, _)| *client == reads[*index].0).count();
        if let Some(index) = (0..reads.len()).max_by_key(older).filter(|index| older(index) > 0) {
            reads.remove(index);
        }
    }
}

impl Admitted {
    /// A future that ends when this value, and all clones made from now on, are dropped.
    pub fn watch_release(&mut self) -> impl Future<Output = ()> + use<> {
        let (sender, receiver) = oneshot::channel();
        self.watched = Some(Arc::new(sender));
        async move { drop(receiver.await) }
    }

    /// When the read began to wait.
    pub fn began(&self) -> Instant {
        self.began
    }

    /// For a read that starts again, and keeps the deadline of the one that `began` earlier.
    pub fn restarting(self, began: Instant) -> Admitted {
        Admitted { began, waited: began.elapsed(), ..self }
    }

    /// Who asks.
    pub fn client(&self) -> &Client {
        self.slot.permit.client()
    }

    /// Equal for reads of the same client and kind through any node, so that another node can queue their work by client too.
    pub fn queue_id(&self) -> u64 {
        self.client().queue_id(self.queue)
    }

    /// For a read that other nodes queue apart from the others of its [`Admission`].
    pub fn in_queue(self, queue: &'static str) -> Admitted {
        Admitted { queue, ..self }
    }

    /// The deadline of the read.
    pub fn deadline(&self) -> Instant {
        self.began + self.timeout
    }

    /// The limits for filtering a list, from now on.
    pub fn list_filter(&self) -> ListFilter {
        ListFilter { deadline: self.deadline(), patterns_deadline: self.deadline().min(Instant::now() + LIST_PATTERNS_TIME_MAX) }
    }

    /// The same slot, with a deadline that is at most `time` from now.
    pub fn for_at_most(&self, time: Duration) -> Admitted {
        Admitted { timeout: self.timeout.min(self.began.elapsed().saturating_add(time)), ..self.clone() }
    }

    /// The deadline, shortened to the client's timeout if that is lower.
    pub fn deadline_within(&self, asked: Option<Duration>) -> Instant {
        self.began + asked.map_or(self.timeout, |asked| asked.min(self.timeout))
    }
}

/// Filters a list of rules, targets or metrics for a client. Its regular expressions could take hours, and such a request keeps one of few
/// slots even after its client has left.
pub struct ListFilter {
    deadline: Instant,
    patterns_deadline: Instant,
}

impl ListFilter {
    /// The items for which `wanted` is true. Errors: those of `wanted`, and `Timeout` at the deadline of the read.
    pub fn select<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        wanted: impl Fn(&T) -> Result<bool, QueryFailure>,
    ) -> Result<Vec<T>, QueryFailure> {
        let mut found = Vec::new();
        for item in items {
            if Instant::now() >= self.deadline {
                return Err(QueryFailure::Timeout("query timed out while filtering; use fewer filters".to_owned()));
            }
            if wanted(&item)? {
                found.push(item);
            }
        }
        Ok(found)
    }

    /// Whether all matchers pass the values that `value_of` gives for their names.
    ///
    /// Errors: `Timeout` if a regular expression might not end in time. A match cannot be interrupted, so its worst case counts.
    pub fn all_match<'v>(&self, matchers: &[Matcher], value_of: impl Fn(&str) -> &'v str) -> Result<bool, QueryFailure> {
        for matcher in matchers {
            let value = value_of(&matcher.name);
            if let Some(regex) = matcher.regex() {
                let time_max = if matcher.runs_pattern() { regex.match_time_max(value) } else { Duration::ZERO };
                if Instant::now() + time_max >= self.patterns_deadline {
                    return Err(QueryFailure::Timeout("query timed out while matching; use a simpler regular expression".to_owned()));
                }
            }
            if !matcher.matches(value) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// When the work for a read must stop: at a time, or as soon as its client has disconnected.
#[derive(Clone)]
pub struct QueryDeadline {
    pub at: Instant,
    pub is_canceled: Arc<AtomicBool>,
}

impl QueryDeadline {
    /// A deadline that is never canceled.
    pub fn at(at: Instant) -> QueryDeadline {
        QueryDeadline { at, is_canceled: Arc::default() }
    }

    /// Fails if the work must stop. `doing` completes "query timed out while …". It may sleep, see [`throttle::checkpoint`].
    pub fn check(&self, doing: &str) -> Result<(), SourceError> {
        let now = Instant::now();
        if self.is_canceled.load(Ordering::Relaxed) || now >= self.at {
            return Err(self.error(doing));
        }
        throttle::checkpoint(now);
        Ok(())
    }

    /// A stable sort that ends when the read must stop.
    pub fn sort<T>(&self, items: &mut [T], compare: impl Fn(&T, &T) -> std::cmp::Ordering) -> Result<(), SourceError> {
        const COMPARISONS_PER_CHECK: usize = 256;
        let mut comparisons = 0_usize;
        model::sort::try_sort_by(items, |left, right| {
            comparisons += 1;
            if comparisons.is_multiple_of(COMPARISONS_PER_CHECK) {
                self.check("sorting series")?;
            }
            Ok(compare(left, right))
        })
    }

    /// Waits for `work`, and drops it as soon as the read must stop.
    pub async fn wait_for<T>(&self, doing: &str, work: impl Future<Output = T>) -> Result<T, SourceError> {
        let mut work = pin!(work);
        while !self.is_canceled.load(Ordering::Relaxed) && Instant::now() < self.at {
            let next_check = self.at.min(Instant::now() + CANCEL_INTERVAL);
            if let Ok(done) = tokio::time::timeout_at(next_check.into(), work.as_mut()).await {
                return Ok(done);
            }
        }
        Err(self.error(doing))
    }

    pub fn for_patterns(&self) -> Arc<RegexDeadline> {
        RegexDeadline::new(self.at, Some(Arc::clone(&self.is_canceled)), throttle::checkpoint)
    }

    /// The error for work that timed out or was canceled.
    pub fn error(&self, doing: &str) -> SourceError {
        match self.is_canceled.load(Ordering::Relaxed) {
            true => SourceError::Canceled(format!("query was canceled while {doing}")),
            false => SourceError::Timeout(format!("query timed out while {doing}")),
        }
    }
}

/// Cancels its deadlines when it is dropped. Keep it in the handler's future or the response body: both are dropped when the client
/// disconnects.
#[derive(Default)]
pub struct Cancel(Arc<AtomicBool>);

impl Cancel {
    pub fn deadline(&self, at: Instant) -> QueryDeadline {
        QueryDeadline { at, is_canceled: Arc::clone(&self.0) }
    }
}

impl Drop for Cancel {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slot_is_free_when_all_tasks_of_the_read_are_done() {
        let admission = Admission::new("queries", 1, Duration::from_millis(50));
        let mut first = admission.enter(&Client::Node).await.expect("free");
        let mut released = pin!(first.watch_release());
        let worker = first.clone();
        drop(first);
        assert!(futures::FutureExt::now_or_never(released.as_mut()).is_none());
        let second = admission.enter(&Client::Node).await.err();
        assert_eq!(second, Some(QueryFailure::Timeout("query timed out in query queue".to_string())));
        drop(worker);
        released.await;
        let third = admission.enter(&Client::Node).await.expect("free again");
        assert!(third.deadline_within(Some(Duration::ZERO)) < third.deadline());
        assert_eq!(third.deadline_within(Some(Duration::MAX)), third.deadline());
    }

    #[tokio::test]
    async fn a_client_is_the_same_through_every_node() {
        let queues = ["queries", "queries", "exports"].map(|name| Admission::new(name, 2, Duration::from_secs(60)));
        let id = async |queue: usize, client| queues[queue].enter(&Client::numbered(client)).await.expect("free").queue_id();
        assert_eq!(id(0, 1).await, id(1, 1).await);
        assert_ne!(id(0, 1).await, id(0, 2).await);
        assert_ne!(id(0, 1).await, id(2, 1).await);
        assert_eq!([id(0, 1).await, id(2, 1).await].map(Client::id_in), [Client::numbered(1).id(); 2], "it has one share of the memory");
    }

    #[tokio::test]
    async fn one_queued_read_evicts_for_all_and_the_next_takes_over() {
        let admission = Admission::new("queries", 1, Duration::from_secs(60));
        let stalled = std::cell::RefCell::new(admission.enter(&Client::Node).await.ok());
        let calls = std::cell::RefCell::new(Vec::new());
        let read = async |number: usize| {
            let evict = || {
                calls.borrow_mut().push(number);
                stalled.borrow_mut().take_if(|_| calls.borrow().len() % 2 == 0);
            };
            let admitted = admission.enter_evicting(&Client::Node, evict).await;
            stalled.replace(admitted.ok());
        };
        futures::future::join_all((0..3).map(read)).await;
        assert_eq!(*calls.borrow(), [0, 0, 1, 1, 2, 2]);
    }

    #[tokio::test]
    async fn large_reads_wait_only_for_those_of_their_own_queue() {
        use futures::FutureExt;

        let [exports, federations] = ["exports", "federations"].map(|name| Admission::new(name, 10, Duration::from_secs(60)));
        let turn = |read: Admitted| read.large_reads.acquire(1).now_or_never();
        let _held = [turn(exports.enter(&Client::Node).await.expect("free")), turn(exports.enter(&Client::Node).await.expect("free"))];
        assert!(turn(exports.enter(&Client::Node).await.expect("free")).is_none());
        assert!(turn(federations.enter(&Client::Node).await.expect("free")).is_some());
    }

    #[test]
    fn dropping_a_query_half_way_cancels_it() {
        let cancel = Cancel::default();
        let deadline = cancel.deadline(Instant::now() + Duration::from_secs(3600));
        assert!(deadline.check("testing").is_ok());
        assert!(matches!(cancel.deadline(Instant::now()).check("testing"), Err(SourceError::Timeout(_))));
        drop(cancel);
        assert!(matches!(deadline.check("testing"), Err(SourceError::Canceled(_))));
    }

    #[test]
    fn the_newest_read_of_the_client_with_the_most_is_preempted_but_never_its_last() {
        use futures::FutureExt;

        let (admission, clients) = (Admission::new("queries", 5, Duration::from_secs(60)), [1, 1, 1, 2, 2, 3].map(Client::numbered));
        let mut reads = clients.each_ref().map(|client| Box::pin(admission.preemption(client).fuse()));
        let preempted = [(); 5].map(|()| {
            admission.preempt();
            reads.iter_mut().position(|read| read.now_or_never().is_some())
        });
        assert_eq!(preempted, [None, Some(2), Some(4), Some(1), None]);
    }

    #[tokio::test]
    async fn after_an_attempt_that_was_too_slow_its_client_leaves_the_reserved_slot_to_others() {
        use futures::FutureExt;

        let attempts = Admission::for_attempts("queries", 4, Duration::from_secs(60));
        let enter = |client| attempts.enter(&Client::numbered(client)).now_or_never();
        let (_shared, mut reserved) = (enter(1), enter(2).expect("free").expect("admitted"));
        Arc::get_mut(&mut reserved.slot).expect("no clone").since -= Duration::from_millis(100);
        drop(reserved);
        assert!(enter(2).is_none() && enter(3).is_some());
    }
}
