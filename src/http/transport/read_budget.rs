//! A limit on the memory that a node uses for incoming requests and unsent responses. Each client has a share of it (see [`Shares`]). Write
//! bodies have a separate budget.
//!
//! The queues of unsent responses are kept here so that one can be dropped when a client needs memory: the one that has stalled longest,
//! among those of that client and of clients that use more. So clients that do not read their responses cannot block others.
//!
//! Large responses that are complete before they are sent have shares of their own, because one needs up to half of a budget at once.
//!
//! HTTP threads share the lock with writers of low priority. So no thread is woken and no response is freed while it is held.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use axum::extract::Request;
use bytes::Bytes;
use model::heap::{self, ReadMemory};

use crate::fairness::{Client, Shares};
use crate::http::transport::release::on_release;
use crate::query::failure::QueryFailure;
use crate::system::memory_limiter;
use crate::system::mutex::Mutex;

/// Memory overhead of a request or response: its task and its stream state.
pub const REQUEST_BYTES: usize = 8 << 10;
/// How much of one response may be queued before its writer blocks. Typical responses fit, so their writer finishes before the client has
/// read them.
const UNSENT_BYTES_MAX: usize = 16 << 20;
/// A response whose client reads nothing for this long is dropped when others need the memory. The kernel accepts 64 KiB at a time
/// (`socket_buffers::UNSENT_BYTES_MAX`), so a client must read about 32 KiB per second.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// A waiting writer is woken only when a piece of its own response is sent. It also looks for free memory and for stalled clients, after as
/// long as it has already waited, within these bounds.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// The length of a request's headers. HTTP/2 has the host in the URI, so that counts as one.
pub fn header_bytes(request: &Request) -> usize {
    let host_bytes = request.uri().authority().map_or(0, |authority| authority.as_str().len());
    host_bytes + request.headers().iter().map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>()
}

/// The budget; one per node.
pub struct ReadBudget {
    /// What limits it, for errors.
    name: &'static str,
    state: Mutex<State>,
}

struct State {
    shares: Shares,
    /// See [`ReadBudget::hold_body`].
    bodies: Shares,
    answers: HashMap<u64, Unsent>,
    last_id: u64,
}

/// A response that is being sent.
struct Unsent {
    client: Client,
    /// The name of the slot pool in which its writer holds a slot.
    slot_pool: &'static str,
    /// Whether a piece was queued.
    has_begun: bool,
    pieces: VecDeque<Bytes>,
    /// The size of `pieces`, plus the pieces that the connection has taken but not sent.
    bytes: usize,
    /// When the client last read something.
    taken: Instant,
    end: Option<Result<(), QueryFailure>>,
    reader: Option<Waker>,
    /// The thread that waits to queue a piece.
    writer: Option<Thread>,
}

/// A response that was removed from the budget. Drop it after unlocking: that frees its pieces and wakes both ends.
struct Removed(Unsent);

impl Drop for Removed {
    fn drop(&mut self) {
        self.0.reader.take().into_iter().for_each(Waker::wake);
        self.0.writer.iter().for_each(Thread::unpark);
    }
}

/// The budget is used up by other requests; retry later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this client's requests and unread answers need more than its share of {0} bytes ({1}); try again")]
pub struct OverReadBudget(usize, &'static str);

impl From<OverReadBudget> for QueryFailure {
    fn from(error: OverReadBudget) -> QueryFailure {
        QueryFailure::Unavailable(error.to_string())
    }
}

/// Bytes reserved for a request until this is dropped.
pub struct HeldBytes {
    budget: Arc<ReadBudget>,
    client: Client,
    bytes: usize,
}

/// Bytes reserved for a large response until this is dropped.
pub struct HeldBody {
    budget: Arc<ReadBudget>,
    client: Client,
    bytes: usize,
}

impl ReadBudget {
    /// The budget of `query.bytes_in_flight_max`.
    pub fn new(bytes_max: usize) -> Arc<ReadBudget> {
        ReadBudget::named("query.bytes_in_flight_max", bytes_max)
    }

    /// A budget that errors call `name`.
    pub fn named(name: &'static str, bytes_max: usize) -> Arc<ReadBudget> {
        let state = State { shares: Shares::new(bytes_max), bodies: Shares::new(bytes_max), answers: HashMap::new(), last_id: 0 };
        Arc::new(ReadBudget { name, state: Mutex::new(state) })
    }

    /// Bytes held now.
    pub fn used(&self) -> usize {
        let state = self.state.lock();
        state.shares.used() + state.bodies.used()
    }

    /// Bytes that `client` holds now.
    pub fn used_by(&self, client: &Client) -> usize {
        self.state.lock().shares.of(client)
    }

    /// An empty reservation; enlarge it with [`HeldBytes::grow`].
    pub fn held(self: &Arc<Self>, client: &Client) -> HeldBytes {
        HeldBytes { budget: Arc::clone(self), client: client.clone(), bytes: 0 }
    }

    /// Accounts for a large response of `bytes` that is in memory already. Only others of its kind can keep it out. It counts as half the
    /// budget at most: so one of any size fits, two such do not, and smaller ones have room beside it.
    ///
    /// A refusal aborts a stalled response of a client that holds as much of them, so that a retry finds room.
    pub fn hold_body(self: &Arc<Self>, client: &Client, bytes: usize) -> Result<HeldBody, OverReadBudget> {
        let mut state = self.state.lock();
        let capacity = state.bodies.capacity();
        let bytes = bytes.min(capacity / 2);
        if state.bodies.fits(client, 0, bytes) {
            state.bodies.add(client, bytes);
            return Ok(HeldBody { budget: Arc::clone(self), client: client.clone(), bytes });
        }
        let own = state.bodies.of(client).max(1);
        let _removed = state.give_up_stalled(|answer, state| answer.end.is_none() && state.bodies.of(&answer.client) >= own);
        drop(state);
        Err(OverReadBudget(capacity, self.name))
    }

    /// Accounts for a small response until it is sent. Fails if the client's share has no room for it. A response of up to
    /// [`REQUEST_BYTES`] reuses the reservation of its request.
    pub fn count(self: &Arc<Self>, client: &Client, answer: Bytes) -> Result<Bytes, OverReadBudget> {
        let mut held = self.held(client);
        if answer.len() > REQUEST_BYTES {
            held.grow(answer.len())?;
        } else {
            held.bytes = REQUEST_BYTES;
            self.state.lock().shares.add(client, held.bytes);
        }
        Ok(on_release(answer, move || drop(held)))
    }

    /// Starts a streamed response: the handler writes to the sender, and the connection reads from the receiver.
    pub fn answer(self: &Arc<Self>, client: &Client, slot_pool: &'static str) -> (AnswerSender, AnswerReceiver) {
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        let unsent = Unsent {
            client: client.clone(),
            slot_pool,
            has_begun: false,
            pieces: VecDeque::new(),
            bytes: 0,
            taken: Instant::now(),
            end: None,
            reader: None,
            writer: None,
        };
        state.answers.insert(id, unsent);
        (AnswerSender { budget: Arc::clone(self), id, still_fits: Box::new(|| true) }, AnswerReceiver { budget: Arc::clone(self), id })
    }

    /// Frees a slot in the pool `slot_pool` by dropping a stalled response that is still being written, if there is one whose client
    /// `may_lose` a slot.
    pub fn give_up_stalled_writer(&self, slot_pool: &'static str, may_lose: impl Fn(&Client) -> bool) {
        let holds_slot = |answer: &Unsent| answer.end.is_none() && answer.slot_pool == slot_pool;
        let _removed = self.state.lock().give_up_stalled(|answer, _| holds_slot(answer) && may_lose(&answer.client));
    }

    fn sent(&self, id: u64, client: &Client, bytes: usize) {
        let mut state = self.state.lock();
        state.shares.remove(client, bytes);
        let Some(answer) = state.answers.get_mut(&id) else { return };
        answer.bytes -= bytes;
        answer.taken = Instant::now();
        let writer = answer.writer.take();
        drop(state);
        writer.iter().for_each(Thread::unpark);
    }
}

impl State {
    /// Drops a stalled response of this client, or of a client that uses more.
    fn evict_stalled_for(&mut self, client: &Client) -> Option<Removed> {
        let own = self.shares.of(client);
        self.give_up_stalled(|answer, state| state.shares.of(&answer.client) >= own)
    }

    fn give_up_stalled(&mut self, which: impl Fn(&Unsent, &State) -> bool) -> Option<Removed> {
        let now = Instant::now();
        let is_stalled = |answer: &Unsent| answer.bytes > 0 && now - answer.taken >= STALLED_AFTER;
        let stalled = self.answers.iter().filter(|(_, answer)| is_stalled(answer) && which(answer, self));
        let (&id, _) = stalled.min_by_key(|(_, answer)| answer.taken)?;
        self.remove(id)
    }

    /// Drops a response. Pieces that the connection has already taken stay counted until they are sent.
    fn remove(&mut self, id: u64) -> Option<Removed> {
        let answer = self.answers.remove(&id)?;
        self.shares.remove(&answer.client, answer.pieces.iter().map(Bytes::len).sum());
        Some(Removed(answer))
    }
}

/// The writing end of a response. If it is dropped without [`AnswerSender::end`], the writer has died and the response is aborted.
pub struct AnswerSender {
    budget: Arc<ReadBudget>,
    id: u64,
    still_fits: Box<dyn Fn() -> bool + Send + Sync>,
}

impl AnswerSender {
    /// Aborts the response if it has to wait when the memory of its read no longer `fits`. That is called under the budget's lock.
    pub fn waiting_only_if(mut self, fits: impl Fn() -> bool + Send + Sync + 'static) -> AnswerSender {
        self.still_fits = Box::new(fits);
        self
    }

    /// Queues a piece. Blocks until there is room, the deadline passes, or the node needs the writer's memory.
    pub fn send(&self, piece: Vec<u8>, deadline: Instant) -> Result<(), QueryFailure> {
        let (length, piece, since) = (piece.len(), Bytes::from(piece), Instant::now());
        loop {
            let mut state = self.budget.state.lock();
            let State { shares, answers, .. } = &mut *state;
            let Some(answer) = answers.get_mut(&self.id).filter(|answer| answer.end.is_none()) else { return Err(gone()) };
            let is_full = shares.used() > 0 && !shares.fits(&answer.client, answer.bytes, length);
            // A response that has started may always have one piece in flight; otherwise it might never finish.
            if (answer.has_begun && answer.bytes == 0) || (!is_full && answer.bytes + length <= UNSENT_BYTES_MAX) {
                if answer.bytes == 0 {
                    // The client had nothing to read until now.
                    answer.taken = Instant::now();
                }
                answer.has_begun = true;
                answer.bytes += length;
                answer.pieces.push_back(piece);
                shares.add(&answer.client, length);
                let reader = answer.reader.take();
                drop(state);
                reader.into_iter().for_each(Waker::wake);
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(QueryFailure::Timeout("the client took longer than the read may".to_string()));
            }
            if memory_limiter::must_end_reads() || !(self.still_fits)() {
                return Err(QueryFailure::Unavailable(ReadMemory::REFUSAL.to_owned()));
            }
            // By now all stalled responses have been dropped.
            if !answer.has_begun && since.elapsed() > 2 * STALLED_AFTER {
                return Err(OverReadBudget(shares.capacity(), self.budget.name).into());
            }
            answer.writer = Some(thread::current());
            let client = answer.client.clone();
            let removed = if is_full { state.evict_stalled_for(&client) } else { None };
            drop(state);
            if removed.is_none() {
                let interval = since.elapsed().clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
                thread::park_timeout(interval.min(deadline.saturating_duration_since(Instant::now())));
            }
        }
    }

    /// Ends the response, as complete or aborted. Only the first call has an effect.
    pub fn end(&self, outcome: Result<(), QueryFailure>) {
        let mut state = self.budget.state.lock();
        let Some(answer) = state.answers.get_mut(&self.id).filter(|answer| answer.end.is_none()) else { return };
        answer.end = Some(outcome);
        let reader = answer.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
    }
}

impl Drop for AnswerSender {
    fn drop(&mut self) {
        self.end(Err(QueryFailure::Internal("the read ended before its time, see the server's log".to_string())));
    }
}

/// The reading end of a response. It is dropped when the client disconnects.
pub struct AnswerReceiver {
    budget: Arc<ReadBudget>,
    id: u64,
}

impl AnswerReceiver {
    /// The next piece, which counts against the budget until it is sent and dropped; `None` at the end. An error means the response is
    /// incomplete.
    pub fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, QueryFailure>>> {
        let mut state = self.budget.state.lock();
        let Some(answer) = state.answers.get_mut(&self.id) else { return Poll::Ready(Some(Err(gone()))) };
        if let Some(piece) = answer.pieces.pop_front() {
            let (budget, id, client, bytes) = (Arc::clone(&self.budget), self.id, answer.client.clone(), piece.len());
            drop(state);
            return Poll::Ready(Some(Ok(on_release(piece, move || budget.sent(id, &client, bytes)))));
        }
        match answer.end.take() {
            Some(Ok(())) => {
                answer.end = Some(Ok(()));
                Poll::Ready(None)
            }
            Some(Err(failure)) => {
                answer.end = Some(Ok(()));
                Poll::Ready(Some(Err(failure)))
            }
            None => {
                answer.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Returns the rest of the response if it is at most `bytes_max`, otherwise `None`; or why it has failed. Pending until that is known.
    pub fn poll_rest(&mut self, bytes_max: usize, context: &mut Context<'_>) -> Poll<Result<Option<Vec<u8>>, QueryFailure>> {
        let mut state = self.budget.state.lock();
        let Some(answer) = state.answers.get_mut(&self.id) else { return Poll::Ready(Err(gone())) };
        let waiting: usize = answer.pieces.iter().map(Bytes::len).sum();
        match &answer.end {
            _ if waiting > bytes_max => Poll::Ready(Ok(None)),
            Some(Ok(())) => {
                let pieces = Vec::from_iter(answer.pieces.iter().cloned());
                drop(state);
                Poll::Ready(Ok(Some(pieces.concat())))
            }
            Some(Err(failure)) => Poll::Ready(Err(failure.clone())),
            None => {
                answer.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl Drop for AnswerReceiver {
    fn drop(&mut self) {
        let _removed = self.budget.state.lock().remove(self.id);
    }
}

impl HeldBytes {
    /// Whether the process still has room for it. All clients that have more than their minimum count together.
    pub fn fits(&self) -> bool {
        let shares = &self.budget.state.lock().shares;
        shares.of(&self.client) <= shares.minimum() || heap::may_hold(shares.used(), 0)
    }

    /// Fails if the budget is exhausted. A request that is the budget's only user always succeeds, so that it is not rejected forever.
    pub fn grow(&mut self, bytes: usize) -> Result<(), OverReadBudget> {
        loop {
            let mut state = self.budget.state.lock();
            if state.shares.fits(&self.client, self.bytes, bytes) || state.shares.used() <= self.bytes {
                state.shares.add(&self.client, bytes);
                self.bytes += bytes;
                return Ok(());
            }
            let _removed = state.evict_stalled_for(&self.client).ok_or(OverReadBudget(state.shares.capacity(), self.budget.name))?;
            drop(state);
        }
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        self.budget.state.lock().shares.remove(&self.client, self.bytes);
    }
}

impl Drop for HeldBody {
    fn drop(&mut self) {
        self.budget.state.lock().bodies.remove(&self.client, self.bytes);
    }
}

fn gone() -> QueryFailure {
    QueryFailure::Canceled("the client has gone, or took nothing while others waited".to_string())
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    async fn next(receiver: &mut AnswerReceiver) -> Option<Result<Bytes, QueryFailure>> {
        poll_fn(|context| receiver.poll_piece(context)).await
    }

    #[tokio::test]
    async fn a_piece_counts_until_it_is_sent() {
        let budget = ReadBudget::new(100);
        let (sender, mut receiver) = budget.answer(&Client::Node, "queries");
        sender.send(vec![1; 60], soon()).expect("fits");
        let piece = next(&mut receiver).await.expect("a piece").expect("good");
        assert_eq!((piece.len(), budget.used()), (60, 60));
        drop(piece);
        assert_eq!(budget.used(), 0);
        sender.end(Ok(()));
        assert!(next(&mut receiver).await.is_none());
    }

    #[tokio::test]
    async fn a_writer_that_dies_is_no_end() {
        let budget = ReadBudget::new(100);
        let (sender, mut receiver) = budget.answer(&Client::Node, "queries");
        drop(sender);
        assert!(matches!(next(&mut receiver).await, Some(Err(QueryFailure::Internal(_)))));
    }

    #[test]
    fn who_does_not_read_makes_room_for_others() {
        let budget = ReadBudget::new(100);
        let (stalled, _receiver) = budget.answer(&Client::Node, "queries");
        stalled.send(vec![1; 90], soon()).expect("fits");
        let mut request = budget.held(&Client::Node);
        assert_eq!(request.grow(50), Err(OverReadBudget(100, "query.bytes_in_flight_max")), "it may be reading");
        let (other, _other_receiver) = budget.answer(&Client::Node, "queries");
        other.send(vec![1; 5], soon()).expect("the first piece");
        // Waits until the first client counts as stalled.
        other.send(vec![1; 50], soon()).expect("fits");
        assert_eq!(stalled.send(vec![1], soon()), Err(gone()));
        assert_eq!(budget.used(), 55);
    }

    #[test]
    fn the_reader_of_a_dropped_response_is_woken_after_unlocking() {
        let (budget, client) = (ReadBudget::new(100), Client::Node);
        let evictions: [&dyn Fn(); 2] =
            [&|| budget.give_up_stalled_writer("queries", |_| true), &|| assert!(budget.held(&client).grow(50).is_err())];
        for evict in evictions {
            let (watched, (sender, mut receiver)) = (Arc::clone(&budget), budget.answer(&client, "queries"));
            let (waker, was_locked) = crate::system::mutex::watching_waker(move || watched.state.is_locked());
            sender.send(vec![1; 90], soon()).expect("fits");
            let _unsent = receiver.poll_piece(&mut Context::from_waker(&waker));
            assert!(receiver.poll_piece(&mut Context::from_waker(&waker)).is_pending());
            budget.state.lock().answers.values_mut().for_each(|answer| answer.taken -= STALLED_AFTER);
            evict();
            assert_eq!(*was_locked.lock(), Some(false));
        }
    }

    #[tokio::test]
    async fn a_client_that_reads_wakes_its_writer() {
        let budget = ReadBudget::new(100);
        let (sender, mut receiver) = budget.answer(&Client::Node, "queries");
        sender.send(vec![1; 90], soon()).expect("fits");
        // Unlike a real writer this one does not poll, so a lost wakeup would hang the test.
        let writer = thread::spawn(thread::park);
        budget.state.lock().answers.values_mut().for_each(|answer| answer.writer = Some(writer.thread().clone()));
        drop(next(&mut receiver).await);
        writer.join().expect("woken");
    }

    #[test]
    fn at_the_deadline_a_writer_gives_up() {
        let budget = ReadBudget::new(100);
        let (sender, _receiver) = budget.answer(&Client::Node, "queries");
        sender.send(vec![1; 90], soon()).expect("fits");
        let late = sender.send(vec![1; 90], Instant::now() + Duration::from_millis(10));
        assert!(matches!(late, Err(QueryFailure::Timeout(_))));
    }

    #[test]
    fn a_writer_does_not_wait_with_memory_that_others_need() {
        let (sender, _receiver) = ReadBudget::new(100).answer(&Client::Node, "queries");
        let sender = sender.waiting_only_if(|| false);
        sender.send(vec![1; 90], soon()).expect("it need not wait");
        assert_eq!(sender.send(vec![1; 90], soon()), Err(QueryFailure::Unavailable(ReadMemory::REFUSAL.to_owned())));
    }

    #[test]
    fn small_answers_that_are_not_read_stop_only_their_client() {
        let budget = ReadBudget::new(1 << 20);
        let (deaf, mut unread) = (Client::numbered(1), Vec::new());
        // Requests that were admitted together end together.
        unread.extend((0..100).filter_map(|_| budget.count(&deaf, vec![1; 100_000].into()).ok()));
        while budget.held(&deaf).grow(REQUEST_BYTES).is_ok() {
            unread.push(budget.count(&deaf, vec![1; 1000].into()).expect("within the budget of its request"));
        }
        assert!(budget.used() <= 1 << 20, "{}", budget.used());
        budget.held(&Client::numbered(2)).grow(REQUEST_BYTES).expect("room for others");
        drop(unread);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn a_slow_client_loses_its_answer_only_when_that_helps_a_smaller_one() {
        let budget = ReadBudget::new(1 << 20);
        let (slow, _receiver) = budget.answer(&Client::numbered(1), "exports");
        slow.send(vec![1; 100_000], soon()).expect("fits");
        budget.state.lock().answers.values_mut().for_each(|answer| answer.taken -= STALLED_AFTER);
        let mut greedy = budget.held(&Client::numbered(2));
        greedy.grow(600_000).expect("fits");
        assert!(greedy.grow(300_000).is_err());
        budget.give_up_stalled_writer("queries", |_| true);
        budget.give_up_stalled_writer("exports", |client| *client != Client::numbered(1));
        assert_eq!(budget.used(), 700_000);
        budget.give_up_stalled_writer("exports", |_| true);
        assert_eq!(budget.used(), 600_000);
    }

    #[test]
    fn a_large_body_that_is_refused_aborts_one_that_stalls() {
        let budget = ReadBudget::new(1 << 20);
        let [(export, _exported), (list, _listed)] = [1, 2].map(|client| budget.answer(&Client::numbered(client), "lists"));
        let held = budget.hold_body(&Client::numbered(2), 2 << 20).expect("the only one");
        [&export, &list].iter().for_each(|sender| sender.send(vec![1], soon()).expect("fits"));
        budget.state.lock().answers.values_mut().for_each(|answer| answer.taken -= STALLED_AFTER);
        assert!(budget.hold_body(&Client::numbered(3), 2 << 20).is_err());
        assert_eq!([export.send(vec![1], soon()), list.send(vec![1], soon())], [Ok(()), Err(gone())]);
        drop(held);
        assert!(budget.hold_body(&Client::numbered(3), 2 << 20).is_ok());
    }

    #[test]
    fn everything_is_given_back() {
        let budget = ReadBudget::new(100);
        let (sender, receiver) = budget.answer(&Client::Node, "queries");
        sender.send(vec![1; 90], soon()).expect("fits");
        let mut request = budget.held(&Client::Node);
        request.grow(10).expect("fits");
        drop((receiver, request));
        assert_eq!(budget.used(), 0);
        assert_eq!(sender.send(vec![1], soon()), Err(gone()));
    }
}
