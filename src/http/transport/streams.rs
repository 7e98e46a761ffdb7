//! Limits the resources of HTTP/2 streams: an HTTP/1 connection has one request and one response at a time, an HTTP/2 connection a hundred.
//!
//! Each stream is a task, and tasks run in the order in which they became ready. So a connection needs a permit to start streams, or a
//! health check would wait behind the streams of all connections. With one permit (a *turn*) it reads only a few frames, because some take
//! long to decode and start no stream. An HTTP/1 connection needs a permit only for pipelined requests, long heads and chunked bodies.
//!
//! The read budget cannot bound unsent responses: a refusal is a response too. So a client that has too many gets its next stream reset.
//! A few responses per connection are exempt, so that clients that never read cannot shut out others.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::Poll;

use axum::http::{HeaderMap, HeaderValue};
use futures::future::Either;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::fairness::{Client, FairSemaphore, Permit};
use crate::http::transport::activity::Activity;
use crate::http::transport::read_budget::REQUEST_BYTES;
use crate::http::transport::release::on_release;
use crate::ingest::budget::{ByteBudget, OverBudget, Reservation};
use crate::system::mutex::Mutex;

/// Enough for 4 096 responses.
static BUDGET: LazyLock<Arc<ByteBudget>> = LazyLock::new(|| ByteBudget::new(32 << 20));
/// For streams that wait for a busy thread: enough for about a thousand.
static WAITING_BUDGET: LazyLock<Arc<ByteBudget>> = LazyLock::new(|| ByteBudget::new(32 << 20));
/// Longer header values get their own reservation.
const SHORT_BYTES_MAX: usize = 512;

/// The unsent responses of a connection that do not count against the budget.
pub const OWN_RESPONSES: usize = 4;

/// How many connections may have streams that have not begun to run.
pub const TURNS: usize = 16;
/// How much a connection reads in one turn.
const TURN_BYTES: usize = 16 << 10;

/// The permit that a connection holds while it is polled. Each new stream keeps a clone until it begins to run.
pub type Turn = Mutex<Option<Arc<Permit<IpAddr>>>>;

/// Polls `connection` only while it holds a permit from `turns`.
pub async fn take_turns<F: Future>(
    turns: &Arc<FairSemaphore<IpAddr>>,
    address: IpAddr,
    turn: &Turn,
    activity: &Activity,
    connection: F,
) -> F::Output {
    let mut connection = pin!(connection);
    loop {
        let permit = turns.acquire(address).await;
        // Yield while holding the permit, so that the runtime runs out of tasks and polls the other sockets. Before a first turn too:
        // hundreds of connections can become ready together.
        tokio::task::yield_now().await;
        activity.begin_turn(TURN_BYTES);
        *turn.lock() = permit.ok().map(Arc::new);
        let polled = futures::poll!(&mut connection);
        *turn.lock() = None;
        match polled {
            Poll::Ready(output) => return output,
            Poll::Pending if activity.is_turn_over() => {}
            Poll::Pending => futures::pending!(),
        }
    }
}

/// Polls an HTTP/1 `connection`. When it has more to do than fits into one turn, it waits for a permit from `turns` before it goes on.
pub async fn take_turns_if_busy<F: Future>(
    turns: &Arc<FairSemaphore<IpAddr>>,
    address: IpAddr,
    activity: &Activity,
    connection: F,
) -> F::Output {
    let mut connection = pin!(connection);
    loop {
        activity.begin_turn(TURN_BYTES);
        match futures::poll!(&mut connection) {
            Poll::Ready(output) => return output,
            Poll::Pending if activity.is_turn_over() => {
                let _permit = turns.acquire(address).await;
                tokio::task::yield_now().await;
            }
            Poll::Pending => futures::pending!(),
        }
    }
}

/// Permits for TLS handshakes: one per worker thread. More would not sign faster, and would delay other connections.
pub fn handshake_turns() -> Arc<FairSemaphore<IpAddr>> {
    FairSemaphore::new(Handle::current().metrics().num_workers(), usize::MAX)
}

/// Reserves memory for a stream that waits for a busy thread. If its address has used up its share, the stream keeps `turn` instead, as
/// backpressure; it fails if other addresses need the turns. Hold the result while the stream waits.
pub fn count_waiting(address: IpAddr, bytes: usize, turn: Option<Arc<Permit<IpAddr>>>) -> Result<impl Send, OverBudget> {
    let mut reservation = WAITING_BUDGET.reservation(Client::Remote { address, account: None });
    match reservation.grow(bytes) {
        Ok(()) => Ok(Either::Left(reservation)),
        Err(full) => turn.filter(|turn| !turn.is_reserve_used()).map(Either::Right).ok_or(full),
    }
}

/// Reserves memory for a response, from `connection_permits` if any is left; its body must hold the result. Fails if the address has used
/// up its share.
pub fn count(
    connection_permits: Arc<Semaphore>,
    address: IpAddr,
    headers: &mut HeaderMap,
) -> Result<Either<OwnedSemaphorePermit, Reservation>, OverBudget> {
    let reserve = |bytes| {
        let mut reservation = BUDGET.reservation(Client::Remote { address, account: None });
        reservation.grow(bytes).map(|()| reservation)
    };
    // Headers can outlive an empty body in the connection's queue.
    for value in headers.values_mut().filter(|value| value.len() > SHORT_BYTES_MAX) {
        let reservation = reserve(value.len())?;
        if let Ok(counted) = HeaderValue::from_maybe_shared(on_release(value.clone(), move || drop(reservation))) {
            *value = counted;
            // Otherwise HPACK's table would keep it after it is sent.
            value.set_sensitive(true);
        }
    }
    connection_permits.try_acquire_owned().map(Either::Left).or_else(|_| reserve(REQUEST_BYTES).map(Either::Right))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::http::transport::timeouts::{TimedStream, Timeouts};

    #[tokio::test]
    async fn a_connection_that_always_has_bytes_reads_them_in_turns() {
        let (activity, hour, bytes) = (Activity::begin(), Duration::from_secs(3600), vec![0_u8; 3 * TURN_BYTES]);
        let mut stream = TimedStream::new(&bytes[..], Arc::clone(&activity), Timeouts { head: hour, idle: hour, write: hour });
        let (turns, turn, read) = (FairSemaphore::new(1, usize::MAX), Turn::default(), AtomicUsize::new(0));
        let connection = async {
            while stream.read_exact(&mut [0; 1024]).await.is_ok() {
                read.fetch_add(1024, Ordering::Relaxed);
            }
        };
        let mut serving = pin!(take_turns(&turns, IpAddr::from([192, 0, 2, 7]), &turn, &activity, connection));
        for turns_taken in 0..3 {
            assert!(futures::poll!(&mut serving).is_pending());
            assert_eq!(read.load(Ordering::Relaxed), turns_taken * TURN_BYTES);
        }
        serving.await;
        assert_eq!(read.load(Ordering::Relaxed), bytes.len());
    }

    #[tokio::test]
    async fn a_handshake_does_not_wait_for_all_those_of_another_address() {
        let (turns, done) = (FairSemaphore::new(1, usize::MAX), Arc::new(AtomicUsize::new(0)));
        let start = |host: u8| {
            let (turns, done) = (Arc::clone(&turns), Arc::clone(&done));
            let handshake = async move { done.fetch_add(1, Ordering::Relaxed) };
            tokio::spawn(async move { tls::in_turns(|| turns.acquire(IpAddr::from([192, 0, 2, host])), handshake).await })
        };
        let _flood: Vec<_> = (0..200).map(|_| start(1)).collect();
        let before = start(2).await.unwrap();
        assert!(before < 100, "{before} handshakes came first");
    }

    #[tokio::test]
    async fn few_handshakes_run_between_two_steps_of_another_task() {
        let (turns, done) = (handshake_turns(), Arc::new(AtomicUsize::new(0)));
        for _ in 0..200 {
            let (turns, done) = (Arc::clone(&turns), Arc::clone(&done));
            let handshake = async move { done.fetch_add(1, Ordering::Relaxed) };
            tokio::spawn(async move { tls::in_turns(|| turns.acquire(IpAddr::from([192, 0, 2, 1])), handshake).await });
        }
        let other = tokio::spawn(async move {
            let mut most = 0;
            while let before @ 0..200 = done.load(Ordering::Relaxed) {
                tokio::task::yield_now().await;
                most = (done.load(Ordering::Relaxed) - before).max(most);
            }
            most
        });
        let most = other.await.unwrap();
        assert!(most <= 4, "{most} handshakes ran in between");
    }

    #[test]
    fn a_connection_is_served_although_its_address_has_no_room_left() {
        let address = IpAddr::from([192, 0, 2, 7]);
        let respond = |connection_permits: &Arc<Semaphore>| count(Arc::clone(connection_permits), address, &mut HeaderMap::new()).ok();
        let [unread, other] = [(); 2].map(|()| Arc::new(Semaphore::new(OWN_RESPONSES)));
        let held: Vec<_> = std::iter::from_fn(|| respond(&unread)).collect();
        assert!(held.len() > OWN_RESPONSES && respond(&other).is_some());
    }

    #[tokio::test]
    async fn a_task_does_not_wait_for_the_first_turns_of_all_connections() {
        let (turns, order) = (FairSemaphore::new(TURNS, usize::MAX), Arc::new(Mutex::new(Vec::new())));
        let mut tasks = tokio::task::JoinSet::new();
        for is_connection in (0..=400).map(|number| number < 400) {
            let (turns, order) = (Arc::clone(&turns), Arc::clone(&order));
            tasks.spawn(async move {
                let work = async { order.lock().push(is_connection) };
                match is_connection {
                    true => take_turns(&turns, IpAddr::from([127, 0, 0, 1]), &Turn::default(), &Activity::begin(), work).await,
                    false => work.await,
                }
            });
        }
        tasks.join_all().await;
        let before = order.lock().iter().take_while(|is_connection| **is_connection).count();
        assert!(before <= 2 * TURNS, "{before} connections were served first");
    }
}
