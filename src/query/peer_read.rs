//! Bounds the work that this node does for the reads of other nodes.
//!
//! The caller's slot does not bound it: that is free as soon as the caller gives up, while reading one series cannot be interrupted. So the
//! work takes a slot here too. It holds the slot and a thread only while it computes, never while it waits for the caller. A caller reads its
//! streams in any order, so an unread stream would otherwise block the one that the caller waits for.
//!
//! Work may keep a slot for as long as its read may take. So a client that has no slot, and gets none soon, may use one of a few
//! for attempts. Work that takes long there is cancelled as soon as yet another client needs one.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use futures::Stream;
use model::heap::ReadMemory;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use crate::fairness::{Client, FairSemaphore};
use crate::query::admission::{Cancel, QueryDeadline};
use crate::query::shards::remote::status;
use crate::system::blocking::{spawn_blocking, spawn_for_peer};
use crate::system::memory_limiter;
use crate::system::mutex::Mutex;

/// How long a client without a slot waits for one before it makes an attempt, and how long that may take at least.
const ATTEMPT_AFTER: Duration = Duration::from_millis(200);
const ATTEMPT_TIME: Duration = Duration::from_secs(1);
/// After this time, the rest of a stream may be dropped for lack of memory.
const UNREAD_AFTER: Duration = Duration::from_secs(1);
static ATTEMPTS: LazyLock<Arc<FairSemaphore<u64>>> = LazyLock::new(|| FairSemaphore::new(2, usize::MAX));

pub type FrameStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Each call returns the next frame, and whether it is the last.
pub type Frames<T> = Box<dyn FnMut() -> Result<(T, bool), Status> + Send>;

/// One call of another node. Dropping it cancels its deadline.
pub struct PeerRead {
    slots: Arc<FairSemaphore<u64>>,
    pub client: u64,
    pub deadline: QueryDeadline,
    _cancel: Cancel,
}

impl PeerRead {
    pub fn new(slots: Arc<FairSemaphore<u64>>, client: u64, deadline: Instant) -> PeerRead {
        let cancel = Cancel::default();
        PeerRead { slots, client, deadline: cancel.deadline(deadline), _cancel: cancel }
    }

    /// Runs `work` on a blocking thread when a slot is free. The slot is held until the work ends, even if the caller has gone.
    pub async fn run<T, W>(&self, work: W) -> Result<T, Status>
    where
        T: Send + 'static,
        W: FnOnce() -> Result<T, Status> + Send + 'static,
    {
        let attempt = async {
            tokio::time::sleep(ATTEMPT_AFTER).await;
            while self.slots.is_held_by(&self.client) {
                tokio::time::sleep(ATTEMPT_AFTER).await;
            }
            ATTEMPTS.acquire(self.client).await
        };
        let (slot, is_attempt) = tokio::select! {
            biased;
            slot = self.slots.acquire(self.client) => (slot, false),
            slot = attempt => (slot, true),
            () = tokio::time::sleep_until(self.deadline.at.into()) => return Err(Status::deadline_exceeded("query timed out in query queue")),
        };
        let busy = || Status::unavailable("too many queries are waiting (query.concurrency)");
        let (slot, deadline) = (slot.map_err(|_| busy())?, self.deadline.clone());
        let job = spawn_for_peer(Client::id_in(self.client), move || {
            let _slot = slot;
            deadline.check("reading for another node").map_err(status)?;
            work()
        });
        let displaced = async {
            tokio::time::sleep(ATTEMPT_TIME).await;
            while !ATTEMPTS.is_awaited() {
                tokio::time::sleep(ATTEMPT_AFTER).await;
            }
            self.deadline.is_canceled.store(true, Ordering::Relaxed);
        };
        tokio::select! {
            biased;
            done = job => done.map_err(|error| Status::internal(error.to_string()))?,
            () = displaced, if is_attempt => Err(busy()),
        }
    }

    /// Streams the frames that `open` returns. Each is computed in [`Self::run`], when the connection has room for it.
    pub fn stream<T, F>(self, open: F) -> FrameStream<T>
    where
        T: Send + 'static,
        F: FnOnce() -> Result<Frames<T>, Status> + Send + 'static,
    {
        let open: Open<T> = Box::new(open);
        Box::pin(futures::stream::try_unfold((self, Some(open)), |(read, open)| async move {
            let Some(open) = open else { return Ok::<_, Status>(None) };
            let (frame, rest) = read.run(move || next_frame(open)).await?;
            Ok(Some((frame, (read, rest.map(|rest| dropped_when(rest, memory_is_needed()))))))
        }))
    }
}

/// Returns the frames that are left.
type Open<T> = Box<dyn FnOnce() -> Result<Frames<T>, Status> + Send>;

/// Returns when a stream has been unread for a while, and the node must end reads that wait.
async fn memory_is_needed() {
    tokio::time::sleep(UNREAD_AFTER).await;
    memory_limiter::while_it_fits(std::future::pending::<()>(), || !memory_limiter::must_end_reads()).await;
}

/// Frees the frames if `event` comes before they are opened; opening them then fails. Nothing polls an unread stream, so a task does that.
fn dropped_when<T: 'static>(open: Open<T>, event: impl Future<Output = ()> + Send + 'static) -> Open<T> {
    let kept = Arc::new(Mutex::new(Some(open)));
    let watched = Arc::downgrade(&kept);
    let watcher = AbortOnDropHandle::new(tokio::spawn(async move {
        event.await;
        drop(watched.upgrade().and_then(|kept| kept.lock().take()));
    }));
    Box::new(move || {
        drop(watcher);
        let open = kept.lock().take();
        open.ok_or_else(|| Status::unavailable(ReadMemory::REFUSAL))?()
    })
}

fn next_frame<T: 'static>(open: Open<T>) -> Result<(T, Option<Open<T>>), Status> {
    let mut frames = open()?;
    let (frame, is_last) = frames()?;
    if is_last {
        return Ok((frame, None));
    }
    let unread = Unread(Some(frames));
    let rest: Open<T> = Box::new(move || unread.resume());
    Ok((frame, Some(rest)))
}

/// Frames that are freed on a blocking thread: they may hold the labels of millions of series, and streams are dropped on the threads that
/// carry heartbeats.
struct Unread<T: 'static>(Option<Frames<T>>);

impl<T: 'static> Unread<T> {
    fn resume(mut self) -> Result<Frames<T>, Status> {
        self.0.take().ok_or_else(|| Status::internal("the frames were read before"))
    }
}

impl<T: 'static> Drop for Unread<T> {
    fn drop(&mut self) {
        if let Some(frames) = self.0.take()
            && Handle::try_current().is_ok()
        {
            drop(spawn_blocking(move || drop(frames)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::{FutureExt, StreamExt};
    use tokio::sync::oneshot;

    use super::*;

    fn read(slots: &Arc<FairSemaphore<u64>>) -> PeerRead {
        PeerRead::new(Arc::clone(slots), 7, Instant::now() + Duration::from_secs(60))
    }

    fn count_to(last: u32) -> Result<Frames<u32>, Status> {
        let mut number = 0;
        Ok(Box::new(move || {
            number += 1;
            Ok((number, number == last))
        }))
    }

    #[tokio::test]
    async fn the_work_has_the_low_priority_of_local_queries() {
        let is_lowered = read(&FairSemaphore::new(1, usize::MAX)).run(|| Ok(crate::system::priority::is_lowered())).await;
        assert_eq!(is_lowered.ok(), Some(true));
    }

    #[tokio::test]
    async fn unread_streams_hold_no_slot_and_no_thread() {
        let slots = FairSemaphore::new(1, usize::MAX);
        // More than tokio has blocking threads.
        let mut streams: Vec<_> = (0..600).map(|_| read(&slots).stream(|| count_to(100))).collect();
        for stream in &mut streams {
            assert_eq!(stream.next().await.and_then(Result::ok), Some(1));
        }
        let numbers: Vec<_> = read(&slots).stream(|| count_to(3)).map(Result::ok).collect().await;
        assert_eq!(numbers, [Some(1), Some(2), Some(3)]);
    }

    #[tokio::test]
    async fn abandoned_work_is_canceled_and_keeps_its_slot_until_it_ends() {
        let slots = FairSemaphore::new(1, usize::MAX);
        let ((began, has_begun), (end, may_end)) = (oneshot::channel::<()>(), oneshot::channel::<()>());
        let abandoned = read(&slots);
        let deadline = abandoned.deadline.clone();
        let mut stream = abandoned.stream(move || {
            let _ = began.send(());
            let _ = may_end.blocking_recv();
            count_to(2)
        });
        assert!(stream.next().now_or_never().is_none());
        has_begun.await.expect("it has a slot");
        drop(stream);
        assert!(deadline.check("testing").is_err());
        assert!(slots.acquire(7).now_or_never().is_none());
        drop(end);
        assert!(read(&slots).run(|| Ok(())).await.is_ok());
    }

    #[tokio::test]
    async fn a_client_without_a_slot_gets_an_attempt_even_if_others_take_long_with_theirs() {
        let slots = FairSemaphore::new(1, usize::MAX);
        let _all = [slots.acquire(1).await.expect("free"), slots.acquire(2).await.expect("reserved")];
        let of_client = |client| PeerRead::new(Arc::clone(&slots), client, Instant::now() + Duration::from_secs(60));
        let endless = async |client| {
            let read = of_client(client);
            let deadline = read.deadline.clone();
            let work = move || -> Result<(), Status> {
                loop {
                    deadline.check("testing").map_err(status)?;
                    std::thread::sleep(Duration::from_millis(10));
                }
            };
            read.run(work).await.map_err(|failure| failure.code())
        };
        let small = async {
            tokio::time::sleep(ATTEMPT_AFTER).await;
            of_client(6).run(|| Ok(7)).await.ok()
        };
        let displaced = futures::future::select_all([3, 4, 5].map(|client| Box::pin(endless(client))));
        let ((displaced, ..), small) = tokio::join!(displaced, small);
        assert_eq!((displaced, small), (Err(tonic::Code::Unavailable), Some(7)));
    }

    #[tokio::test]
    async fn unread_frames_are_freed_when_their_memory_is_needed() {
        let frames =
            |held: oneshot::Sender<()>| -> Open<u8> { Box::new(move || Ok(Box::new(move || Ok((u8::from(held.is_closed()), true))))) };
        let ((first, _first_alive), (second, second_alive)) = (oneshot::channel(), oneshot::channel());
        let (kept, dropped) = (dropped_when(frames(first), std::future::pending()), dropped_when(frames(second), async {}));
        assert!(second_alive.await.is_err());
        assert!(dropped().is_err_and(|status| status.message() == ReadMemory::REFUSAL));
        assert!(kept().is_ok());
    }
}
