//! Starts work on blocking threads of low priority, without making the threads that answer HTTP wait for it.
//!
//! Tokio guards its pool with one mutex, and holds it while it wakes or starts a thread. Blocking threads take that mutex too, and have a
//! lower priority ([`super::priority`]). Under load, one that is preempted while holding it would stall `/-/healthy` (priority inversion).
//! So the HTTP threads hand their work to a dedicated thread, which waits for the mutex instead.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::{LazyLock, mpsc};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::task::JoinError;

use super::priority;
use super::throttle::{self, Owner};

type Start = Box<dyn FnOnce() + Send>;

thread_local! {
    static HANDS_OVER: Cell<bool> = const { Cell::new(false) };
    /// `None` for the pool of the current runtime.
    static POOL: Cell<Option<BlockingPool>> = const { Cell::new(None) };
}

/// `None` when the system has no thread left for it.
static STARTER: LazyLock<Option<mpsc::Sender<Start>>> = LazyLock::new(|| {
    let (sender, starts) = mpsc::channel::<Start>();
    let thread = std::thread::Builder::new().name("tern-starter".to_owned());
    thread.spawn(move || starts.into_iter().for_each(|start| start())).ok().map(|_| sender)
});

/// Threads of low priority for [`spawn_blocking`]; it lasts as long as the process. A runtime's own pool cannot serve for that:
/// `block_in_place` turns its threads into async workers, and a thread cannot raise its priority again.
#[derive(Clone, Copy)]
pub struct BlockingPool(&'static Runtime);

impl BlockingPool {
    pub fn new() -> std::io::Result<BlockingPool> {
        BlockingPool::with(priority::lower_this_thread)
    }

    fn with(set_priority: fn()) -> std::io::Result<BlockingPool> {
        let runtime = Builder::new_current_thread().thread_name("tern-blocking").on_thread_start(set_priority).build()?;
        Ok(BlockingPool(Box::leak(Box::new(runtime))))
    }

    /// From now on, the calling thread starts its blocking work in this pool, and never waits for the pool's mutex.
    pub fn use_on_this_thread(self) {
        POOL.set(Some(self));
        HANDS_OVER.set(true);
    }
}

/// Like `tokio::task::spawn_blocking`: the work starts whether or not the result is awaited, and an error means that it panicked.
pub fn spawn_blocking<T, W>(work: W) -> BlockingJob<T>
where
    T: Send + 'static,
    W: FnOnce() -> T + Send + 'static,
{
    spawn_in(POOL.get(), HANDS_OVER.get(), Owner::current(), work)
}

/// Like [`spawn_blocking`], for what a `client` of another node has asked for. Its calls arrive on the Raft threads, whose own pool has
/// normal priority: there it would outweigh this node's queries, and compete with heartbeats.
pub fn spawn_for_peer<T, W>(client: u64, work: W) -> BlockingJob<T>
where
    T: Send + 'static,
    W: FnOnce() -> T + Send + 'static,
{
    static FOR_PEERS: LazyLock<Option<BlockingPool>> = LazyLock::new(|| BlockingPool::new().ok());
    spawn_in(*FOR_PEERS, true, Owner::Client(client), work)
}

/// Like [`spawn_blocking`], for the query of a rule: see [`priority::lower_this_thread_for_rules`]. Only a few of those may run at once.
pub fn spawn_for_rule<T, W>(work: W) -> BlockingJob<T>
where
    T: Send + 'static,
    W: FnOnce() -> T + Send + 'static,
{
    static FOR_RULES: LazyLock<Option<BlockingPool>> = LazyLock::new(|| BlockingPool::with(priority::lower_this_thread_for_rules).ok());
    spawn_in(*FOR_RULES, true, Owner::Node, work)
}

fn spawn_in<T, W>(pool: Option<BlockingPool>, hands_over: bool, owner: Owner, work: W) -> BlockingJob<T>
where
    T: Send + 'static,
    W: FnOnce() -> T + Send + 'static,
{
    let (runtime, (started, job)) = (Handle::current(), oneshot::channel());
    // The caller waits for the result and not for the start, so that it is woken once.
    let (finished, result) = oneshot::channel();
    let threads = pool.map_or(&runtime, |pool| pool.0.handle()).clone();
    let work = move || {
        POOL.set(pool);
        let _for_tasks_and_timers = runtime.enter();
        drop(finished.send(owner.sync_scope(|| throttle::run(work))));
    };
    let start: Start = Box::new(move || drop(started.send(threads.spawn_blocking(work))));
    match hands_over.then(|| STARTER.as_ref()).flatten() {
        Some(starter) => starter.send(start).unwrap_or_else(|unsent| unsent.0()),
        None => start(),
    }
    BlockingJob(Box::pin(async move {
        if let Ok(value) = result.await {
            return Ok(value);
        }
        match job.await {
            Ok(job) => Err(job.await.expect_err("work that has ended without a result has panicked or was cancelled")),
            // Tokio panics when it has no thread and cannot start one.
            Err(_) => std::panic::resume_unwind(Box::new("no thread could be started")),
        }
    }))
}

/// A permit for work that itself waits for other blocking work. It gets at most half of tokio's 512 threads, so that the other work can run.
pub struct WaitingThread(Option<SemaphorePermit<'static>>);

impl WaitingThread {
    /// For work that is known not to wait.
    pub const NEVER_WAITS: WaitingThread = WaitingThread(None);

    pub async fn acquire() -> WaitingThread {
        static THREADS: Semaphore = Semaphore::const_new(256);
        WaitingThread(THREADS.acquire().await.ok())
    }

    /// Like [`spawn_blocking`]. The work keeps the permit until it ends, even if the caller is cancelled.
    pub fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> BlockingJob<T> {
        spawn_blocking(move || {
            let _permit = self.0;
            work()
        })
    }
}

/// Like [`spawn_blocking`], once one of `slots` is free. A caller that is cancelled leaves the queue, but work that has begun keeps its slot.
pub async fn run_in_slot<T: Send + 'static>(slots: &'static Semaphore, work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    let permit = slots.acquire().await.ok();
    let work = move || {
        let _permit = permit;
        work()
    };
    spawn_blocking(work).await
}

/// Parses the rules or the configuration of a request. That may take seconds and a hundred megabytes, so one request parses at a time.
pub async fn parse_one_at_a_time<T: Send + 'static>(parse: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<T, String> {
    static SLOT: Semaphore = Semaphore::const_new(1);
    run_in_slot(&SLOT, parse).await.unwrap_or_else(|error| Err(error.to_string()))
}

/// The result of [`spawn_blocking`]. Dropping it does not cancel the work.
pub struct BlockingJob<T>(BoxFuture<'static, Result<T, JoinError>>);

impl<T> Future for BlockingJob<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(context)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test]
    async fn work_that_is_handed_over_answers_panics_and_runs_unawaited() {
        BlockingPool::new().unwrap().use_on_this_thread();
        assert_eq!(spawn_blocking(|| 7).await.ok(), Some(7));
        assert!(spawn_blocking(|| panic!("on purpose")).await.is_err_and(|error| error.is_panic()));
        let (done, is_done) = oneshot::channel();
        drop(spawn_blocking(move || done.send(())));
        assert_eq!(is_done.await, Ok(()));
    }

    #[tokio::test]
    async fn work_and_the_work_that_it_starts_have_the_owner_of_their_task() {
        let nested = || Handle::current().block_on(spawn_blocking(Owner::current)).ok();
        assert_eq!(Owner::Client(7).scope(async { spawn_blocking(nested).await }).await.ok(), Some(Some(Owner::Client(7))));
        assert_eq!(spawn_blocking(nested).await.ok(), Some(Some(Owner::Node)));
    }

    #[tokio::test]
    async fn abandoned_work_keeps_its_slot_if_it_has_begun_and_is_dropped_if_not() {
        static SLOTS: Semaphore = Semaphore::const_new(1);
        let ((end, may_end), (ran, has_run)) = (oneshot::channel::<()>(), oneshot::channel::<()>());
        assert!(run_in_slot(&SLOTS, move || may_end.blocking_recv()).now_or_never().is_none());
        assert!(run_in_slot(&SLOTS, move || ran.send(())).now_or_never().is_none());
        assert!(has_run.await.is_err());
        drop(end);
        assert_eq!(run_in_slot(&SLOTS, || 7).await.ok(), Some(7));
    }

    #[tokio::test]
    async fn abandoned_work_that_waits_leaves_threads_for_other_work() {
        let end = CancellationToken::new();
        let _ends = end.clone().drop_guard();
        for _ in 0..600 {
            let end = end.clone();
            let job = async { WaitingThread::acquire().await.run(move || Handle::current().block_on(end.cancelled())).await };
            assert!(tokio::task::unconstrained(job).now_or_never().is_none());
        }
        assert!(tokio::time::timeout(Duration::from_secs(60), spawn_blocking(|| ())).await.is_ok());
    }
}
