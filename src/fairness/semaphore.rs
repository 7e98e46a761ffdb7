//! A semaphore with a queue for each client.
//!
//! A free permit goes to the waiting client that holds the fewest; ties are served round-robin. Work may hold a permit for minutes, so an
//! extra 25% of permits is reserved for clients that hold none: they need not wait for another client's work to end.
//!
//! Where work is usually short, the holder reports the time that it took ([`Permit::charge`]). After long work a client has a lower
//! priority for a multiple of that time, and gets no reserved permit. So clients with long work cannot take all permits, however many they
//! are.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::ops::DerefMut;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::system::mutex::Mutex;

/// One permit is reserved per this many, rounded up.
const PERMITS_PER_RESERVED: usize = 4;
/// A client may fill this multiple of the queue's free places, and may always queue one request.
const QUEUE_MULTIPLE: usize = 3;
/// With [`Policy::LeavesRoom`] a client gets another permit only while it holds less than this multiple of the free ones.
const HELD_MULTIPLE: usize = 3;
/// Work that takes longer than this lowers its client's priority.
const TURN: Duration = Duration::from_millis(100);
/// The priority stays lower for this multiple of the work's duration.
const GIVE_WAY_FACTOR: u32 = 20;
const SEQUENCE_BITS: u32 = 56;

/// How many can hold one of this many `permits` at once. A semaphore behind that one needs as many, so that it is not what they wait for.
pub const fn with_reserved(permits: usize) -> usize {
    permits + permits.div_ceil(PERMITS_PER_RESERVED)
}

/// Bounds how much work runs at once. `K` identifies a client.
pub struct FairSemaphore<K> {
    permits: usize,
    queue_max: usize,
    policy: Policy,
    state: Mutex<State<K>>,
}

/// The order of a client's own requests. `LeavesRoom` serves the oldest first, and also limits how many permits a client holds.
/// `HasSpare` serves the oldest first too; see [`FairSemaphore::with_spare`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Policy {
    OldestFirst,
    NewestFirst,
    LeavesRoom,
    HasSpare,
}

struct State<K> {
    held: usize,
    waiting: usize,
    /// Grows with every arrival and every grant.
    sequence: u64,
    clients: HashMap<K, Queue>,
    /// Until when each client has a lower priority. Entries remain after the client's requests end.
    giving_way: HashMap<K, Instant>,
}

impl<K: Hash + Eq> State<K> {
    fn forget_past(&mut self) {
        if !self.giving_way.is_empty() {
            let now = Instant::now();
            self.giving_way.retain(|_, until| *until > now);
        }
    }
}

#[derive(Default)]
struct Queue {
    held: usize,
    /// The arrival of the one among them that does not count in [`State::held`]; see [`Permit::step_aside`].
    aside: Option<u64>,
    /// When the client arrived or was last served, as [`State::sequence`].
    turn: u64,
    /// By their arrival: a rank above a sequence number.
    waiters: BTreeMap<u64, oneshot::Sender<()>>,
}

/// The client's share of the queue is full.
#[derive(Debug, PartialEq, Eq)]
pub struct QueueFull;

/// Dropping it gives the permit back.
pub struct Permit<K: Hash + Eq> {
    semaphore: Arc<FairSemaphore<K>>,
    client: K,
    arrival: u64,
}

impl<K: Hash + Eq + Clone> FairSemaphore<K> {
    /// `permits` for all clients together, without the reserved ones; `queue_max` requests may wait.
    pub fn new(permits: usize, queue_max: usize) -> Arc<Self> {
        Self::with_policy(permits, queue_max, Policy::OldestFirst)
    }

    /// Like [`Self::new`], but a client's newest request goes first, so that it does not wait for that client's backlog.
    pub fn newest_first(permits: usize, queue_max: usize) -> Arc<Self> {
        Self::with_policy(permits, queue_max, Policy::NewestFirst)
    }

    /// For work that can hang for minutes. A client gets at most three quarters of the permits that others leave, so that the next one
    /// has more than a reserved permit. Any number of requests may wait.
    pub fn leaving_room(permits: usize) -> Arc<Self> {
        Self::with_policy(permits, usize::MAX, Policy::LeavesRoom)
    }

    /// For work that is often long also for ordinary clients. There is one more permit for a client that holds none, even if its priority is
    /// lower. Any number of requests may wait.
    pub fn with_spare(permits: usize) -> Arc<Self> {
        Self::with_policy(permits, usize::MAX, Policy::HasSpare)
    }

    fn with_policy(permits: usize, queue_max: usize, policy: Policy) -> Arc<Self> {
        let state = State { held: 0, waiting: 0, sequence: 0, clients: HashMap::new(), giving_way: HashMap::new() };
        Arc::new(FairSemaphore { permits, queue_max, policy, state: Mutex::new(state) })
    }

    /// Waits for a permit. Dropping the future leaves the queue.
    pub async fn acquire(self: &Arc<Self>, client: K) -> Result<Permit<K>, QueueFull> {
        self.acquire_with_rank(client, 0).await
    }

    /// The same, but among the client's own requests it counts as newer than all with a lower `rank`.
    pub async fn acquire_with_rank(self: &Arc<Self>, client: K, rank: u8) -> Result<Permit<K>, QueueFull> {
        let (arrival, granted) = self.arrive(&client, rank)?;
        let permit = Permit { semaphore: Arc::clone(self), client, arrival };
        if let Some(granted) = granted {
            // Cannot fail: the sender is dropped only by a grant, or by the permit.
            let _ = granted.await;
        }
        Ok(permit)
    }

    /// Whether the client holds a permit.
    pub fn is_held_by(&self, client: &K) -> bool {
        self.state.lock().clients.get(client).is_some_and(|queue| queue.held > 0)
    }

    /// Whether a client that holds no permit waits for one.
    pub fn is_awaited(&self) -> bool {
        self.state.lock().clients.values().any(|queue| queue.held == 0)
    }

    /// Whether it is fair to take a permit from `holder`: it waits for another one itself, or a client with fewer waits.
    pub fn is_wanted_from(&self, holder: &K) -> bool {
        let clients = &self.state.lock().clients;
        let held = clients.get(holder).map_or(0, |queue| queue.held);
        clients.iter().any(|(client, queue)| !queue.waiters.is_empty() && (client == holder || queue.held < held))
    }

    /// Takes a permit or joins the queue. It overtakes no waiter, because `release` has served all that could take a permit.
    fn arrive(&self, client: &K, rank: u8) -> Result<(u64, Option<oneshot::Receiver<()>>), QueueFull> {
        let state = &mut *self.state.lock();
        state.forget_past();
        let (own_held, own_waiting) = state.clients.get(client).map_or((0, 0), |queue| (queue.held, queue.waiters.len()));
        let is_free = self.has_permit(state.held, own_held, state.giving_way.contains_key(client));
        let own_max = self.queue_max.saturating_sub(state.waiting).saturating_mul(QUEUE_MULTIPLE).max(self.queue_max.min(1));
        if !is_free && own_waiting >= own_max {
            return Err(QueueFull);
        }
        state.sequence += 1;
        let (turn, arrival) = (state.sequence, u64::from(rank) << SEQUENCE_BITS | state.sequence);
        let queue = state.clients.entry(client.clone()).or_insert_with(|| Queue { turn, ..Queue::default() });
        if is_free {
            queue.held += 1;
            state.held += 1;
            return Ok((arrival, None));
        }
        let (sender, receiver) = oneshot::channel();
        queue.waiters.insert(arrival, sender);
        state.waiting += 1;
        Ok((arrival, Some(receiver)))
    }
}

impl<K: Hash + Eq> FairSemaphore<K> {
    fn has_permit(&self, held: usize, own_held: usize, gives_way: bool) -> bool {
        let reserved = if own_held == 0 && !gives_way { self.permits.div_ceil(PERMITS_PER_RESERVED) } else { 0 };
        let spare = usize::from(own_held == 0 && self.policy == Policy::HasSpare);
        let free = (self.permits + reserved + spare).saturating_sub(held);
        if self.policy == Policy::LeavesRoom { own_held < free.saturating_mul(HELD_MULTIPLE) } else { free > 0 }
    }

    fn release(&self, client: &K, arrival: u64) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let Some(queue) = state.clients.get_mut(client) else { return };
        if queue.waiters.remove(&arrival).is_some() {
            state.waiting -= 1;
        } else {
            queue.held -= 1;
            state.held -= usize::from(queue.aside.take_if(|aside| *aside == arrival).is_none());
        }
        if queue.held == 0 && queue.waiters.is_empty() {
            state.clients.remove(client);
        }
        self.grant_all(guard);
    }

    fn grant_all(&self, mut guard: impl DerefMut<Target = State<K>>) {
        let granted = Vec::from_iter(std::iter::from_fn(|| self.grant(&mut guard)));
        // Unlock first: a woken thread may preempt this one, and would then block on the lock.
        drop(guard);
        // A waiter that has just left gives the permit back when it is dropped.
        granted.into_iter().for_each(|waiter| waiter.send(()).unwrap_or(()));
    }

    /// Gives a permit to one waiter, if any can have one. The caller wakes it.
    fn grant(&self, state: &mut State<K>) -> Option<oneshot::Sender<()>> {
        if state.waiting == 0 || !self.has_permit(state.held, 0, false) {
            return None;
        }
        state.forget_past();
        let waiting = state.clients.iter_mut().filter(|(_, queue)| !queue.waiters.is_empty());
        let waiting = waiting.map(|(client, queue)| (queue, state.giving_way.get(client)));
        let ready = waiting.filter(|(queue, until)| self.has_permit(state.held, queue.held, until.is_some()));
        let (queue, _) = ready.min_by_key(|(queue, until)| (queue.held, *until, queue.turn))?;
        let next = match self.policy {
            Policy::OldestFirst | Policy::LeavesRoom | Policy::HasSpare => queue.waiters.pop_first(),
            Policy::NewestFirst => queue.waiters.pop_last(),
        };
        let (_, waiter) = next?;
        state.sequence += 1;
        queue.turn = state.sequence;
        queue.held += 1;
        state.held += 1;
        state.waiting -= 1;
        Some(waiter)
    }
}

impl<K: Hash + Eq + Clone + Send + 'static> Permit<K> {
    /// Releases the permit, and lowers the client's priority if the work `took` long.
    pub fn charge(self, took: Duration) {
        self.lower_priority(took);
    }

    /// [`Self::charge`] without the release.
    pub fn lower_priority(&self, took: Duration) {
        if took > TURN {
            let until = Instant::now() + took * GIVE_WAY_FACTOR;
            let mut state = self.semaphore.state.lock();
            state.giving_way.entry(self.client.clone()).and_modify(|earlier| *earlier = until.max(*earlier)).or_insert(until);
            // From then on its waiters may take a reserved permit, and no release need follow.
            let semaphore = Arc::clone(&self.semaphore);
            let _ = Handle::try_current().map(|runtime| {
                runtime.spawn(async move {
                    tokio::time::sleep_until(until.into()).await;
                    semaphore.grant_all(semaphore.state.lock());
                })
            });
        }
    }
}

impl<K: Hash + Eq> Permit<K> {
    /// Releases the permit, and ends the effect of earlier calls of [`Self::charge`].
    pub fn restore_priority(self) {
        self.semaphore.state.lock().giving_way.remove(&self.client);
    }

    /// Frees its place for others while the work only waits, unless another permit of the client has done so. The client still counts as
    /// a holder, and so gets no reserved permit. The limit is exceeded by one for each client at most.
    pub fn step_aside(&self) {
        let mut state = self.semaphore.state.lock();
        let Some(queue) = state.clients.get_mut(&self.client).filter(|queue| queue.aside.is_none()) else { return };
        queue.aside = Some(self.arrival);
        state.held -= 1;
        self.semaphore.grant_all(state);
    }

    /// Whether some client holds one of the reserved permits.
    pub fn is_reserve_used(&self) -> bool {
        self.semaphore.state.lock().held > self.semaphore.permits
    }

    /// How many permits its client holds, including this one.
    pub fn held_by_client(&self) -> usize {
        self.semaphore.state.lock().clients.get(&self.client).map_or(0, |queue| queue.held)
    }

    /// Who holds it.
    pub fn client(&self) -> &K {
        &self.client
    }
}

impl<K: Hash + Eq> Drop for Permit<K> {
    fn drop(&mut self) {
        self.semaphore.release(&self.client, self.arrival);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use proptest::prelude::*;

    use super::*;

    type Waiter = BoxFuture<'static, Result<Permit<u8>, QueueFull>>;

    fn ask(semaphore: &Arc<FairSemaphore<u8>>, client: u8) -> Waiter {
        let semaphore = Arc::clone(semaphore);
        async move { semaphore.acquire(client).await }.boxed()
    }

    fn take(semaphore: &Arc<FairSemaphore<u8>>, client: u8) -> Permit<u8> {
        ask(semaphore, client).now_or_never().expect("no wait").expect("a permit")
    }

    #[test]
    fn a_waiter_is_woken_after_unlocking() {
        let semaphore = FairSemaphore::new(1, 1);
        let (held, mut waiter) = (take(&semaphore, 1), ask(&semaphore, 1));
        let (waker, was_locked) = crate::system::mutex::watching_waker(move || semaphore.state.is_locked());
        assert!(waiter.poll_unpin(&mut std::task::Context::from_waker(&waker)).is_pending());
        drop(held);
        assert_eq!(*was_locked.lock(), Some(false));
    }

    fn queue(semaphore: &Arc<FairSemaphore<u8>>, client: u8) -> Waiter {
        let mut waiter = ask(semaphore, client);
        assert!((&mut waiter).now_or_never().is_none(), "it has to wait");
        waiter
    }

    #[test]
    fn a_permit_is_not_wanted_for_a_client_that_has_more() {
        let semaphore = FairSemaphore::new(2, 100);
        let _held = [1, 1, 2].map(|client| take(&semaphore, client));
        let wanted = || [1, 2].map(|holder| semaphore.is_wanted_from(&holder));
        assert_eq!(wanted(), [false, false]);
        let _backlog = queue(&semaphore, 1);
        assert_eq!(wanted(), [true, false]);
        let _third = queue(&semaphore, 3);
        assert_eq!(wanted(), [true, true]);
    }

    #[test]
    fn a_client_without_a_permit_goes_before_another_clients_backlog() {
        let semaphore = FairSemaphore::new(2, 100);
        let mut held = vec![take(&semaphore, 1), take(&semaphore, 1)];
        let mut backlog: Vec<_> = (0..10).map(|_| queue(&semaphore, 1)).collect();
        let _reserved = take(&semaphore, 2);
        let third = queue(&semaphore, 3);
        held.pop();
        let _third = third.now_or_never().expect("served first").expect("a permit");
        assert!(backlog.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
    }

    #[test]
    fn a_client_cannot_fill_the_queue() {
        let semaphore = FairSemaphore::new(1, 40);
        let _held = [take(&semaphore, 1), take(&semaphore, 2)];
        let _backlog: Vec<_> = (0..30).map(|_| queue(&semaphore, 1)).collect();
        assert!(matches!(ask(&semaphore, 1).now_or_never(), Some(Err(QueueFull))));
        let _one_each: Vec<_> = (3..100).map(|client| queue(&semaphore, client)).collect();
    }

    #[test]
    fn the_order_within_a_client_is_as_chosen() {
        for (semaphore, first) in [(FairSemaphore::new(1, 10), 0), (FairSemaphore::newest_first(1, 10), 1)] {
            let held = take(&semaphore, 1);
            let mut waiters = [queue(&semaphore, 1), queue(&semaphore, 1)];
            drop(held);
            assert!((&mut waiters[1 - first]).now_or_never().is_none());
            assert!((&mut waiters[first]).now_or_never().is_some());
        }
    }

    #[test]
    fn clients_whose_work_took_long_give_way() {
        let semaphore = FairSemaphore::new(1, 100);
        for (client, minutes) in [(1, 1), (2, 3), (3, 2)] {
            take(&semaphore, client).charge(Duration::from_secs(60 * minutes));
        }
        let held = take(&semaphore, 1);
        let (mut longest, mut long) = (queue(&semaphore, 2), queue(&semaphore, 3));
        take(&semaphore, 4).charge(TURN);
        let (reserved, short) = (take(&semaphore, 4), queue(&semaphore, 5));
        drop((held, reserved));
        assert!((&mut long).now_or_never().is_none());
        drop(short.now_or_never().expect("served first"));
        assert!((&mut longest).now_or_never().is_none() && long.now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_waiter_gets_a_reserved_permit_when_it_no_longer_gives_way() {
        let semaphore = FairSemaphore::new(1, 100);
        let _held = take(&semaphore, 1);
        take(&semaphore, 2).charge(TURN + Duration::from_millis(1));
        assert!(tokio::time::timeout(Duration::from_secs(60), queue(&semaphore, 2)).await.is_ok());
    }

    proptest! {
        /// Requests arrive and leave at any moment, waiting or served.
        #[test]
        fn permits_are_bounded_and_none_is_lost(steps in prop::collection::vec((0..5u8, any::<bool>(), any::<usize>()), 0..200)) {
            let semaphore = FairSemaphore::new(4, 20);
            let mut requests = Vec::new();
            for (client, arrives, which) in steps {
                if arrives || requests.is_empty() {
                    let mut request = futures::future::maybe_done(ask(&semaphore, client));
                    let _ = (&mut request).now_or_never();
                    requests.push(request);
                } else {
                    requests.swap_remove(which % requests.len());
                }
                let state = semaphore.state.lock();
                prop_assert!(state.held <= 5 && state.waiting <= 20 + 5);
                prop_assert!(state.waiting == 0 || state.held >= 4, "a permit is free while requests wait");
            }
            drop(requests);
            let state = semaphore.state.lock();
            prop_assert_eq!((state.held, state.waiting, state.clients.len()), (0, 0, 0));
        }
    }

    #[test]
    fn permits_that_step_aside_leave_the_reserved_ones_to_clients_without_any() {
        let semaphore = FairSemaphore::new(4, 100);
        let at_once = |client: u32| futures::FutureExt::now_or_never(semaphore.acquire(client)).map(Result::unwrap);
        let mut held = Vec::new();
        for client in (0..50).chain(0..50) {
            held.extend(at_once(client).inspect(Permit::step_aside));
        }
        assert_eq!(held.len(), 50 + 4);
        assert!(at_once(99).is_some());
        drop(held);
        assert_eq!(Vec::from_iter((0..50).filter_map(at_once)).len(), 5);
    }
}
