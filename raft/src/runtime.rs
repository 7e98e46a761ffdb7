//! Where the tasks of a node run, and how they reach disks and other nodes.
//!
//! In production a process is one node: tasks run on tokio, disk work on blocking threads, and connections use the network. A simulation
//! runs several nodes on one thread under a simulated clock (ARCHITECTURE.md, decision 21). Each of them is a [`Host`], which a task
//! inherits from the task that spawned it. So the simulation can end all tasks of one node at once, like a power failure, or pause them,
//! like SIGSTOP.
//!
//! Everything of this crate starts tasks through this module, and so does openraft ([`NodeRuntime`]).

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use openraft::{AsyncRuntime, Instant, OptionalSend};
use openraft_rt_tokio::{TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime, TokioWatch};
use tokio::task::{AbortHandle, JoinError, JoinHandle, JoinSet};
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic::codegen::http::{Request, Response};
use tower::util::BoxCloneSyncService;

/// The services of a node, as its peers call them.
pub type Served = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;
/// A connection to the services of another node.
pub type Dialled = BoxCloneSyncService<Request<Body>, Response<Body>, StdError>;

/// One node of a simulation, as far as its tasks can see it.
pub trait Host: Send + Sync {
    /// Whether the node's tasks may run now. If not, they are woken when they may.
    fn poll_running(&self, context: &mut Context<'_>) -> Poll<()>;

    /// Registers a task that must end when the node does.
    fn adopt(&self, task: AbortHandle);

    /// How long the next piece of disk work takes.
    fn disk_delay(&self, work: DiskWork) -> Duration;

    /// A connection to whichever node listens at this address at the time of a call.
    fn dial(&self, address: &str) -> Dialled;

    /// Serves calls at this address until the node ends.
    fn serve(&self, address: SocketAddr, services: Served);

    /// What the node's clock shows, in milliseconds since 1970. It may be wrong.
    fn clock_ms(&self) -> i64;

    /// The node's process ends, at once.
    fn end(&self, reason: &str);
}

/// What the disk is asked to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskWork {
    /// One sync of the log.
    SyncLog,
    /// Anything that would be done on a thread that may block.
    Blocking,
}

thread_local! {
    static HOST: RefCell<Option<Arc<dyn Host>>> = const { RefCell::new(None) };
}

/// The simulated node whose task is running; none in production.
pub fn host() -> Option<Arc<dyn Host>> {
    HOST.with_borrow(Clone::clone)
}

/// How many threads a long computation should use.
pub fn threads() -> usize {
    match host() {
        None => std::thread::available_parallelism().map_or(1, usize::from),
        Some(_) => 1,
    }
}

/// Starts a task of the present node.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    match host() {
        None => tokio::spawn(future),
        Some(host) => spawn_on(&host, future),
    }
}

/// Starts a task of a simulated node.
pub fn spawn_on<F>(host: &Arc<dyn Host>, future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    let handle = tokio::spawn(hosted(host, future));
    host.adopt(handle.abort_handle());
    handle
}

/// Starts a task of the present node that belongs to a set.
pub fn spawn_in(tasks: &mut JoinSet<()>, future: impl Future<Output = ()> + Send + 'static) {
    match host() {
        None => drop(tasks.spawn(future)),
        Some(host) => host.adopt(tasks.spawn(hosted(&host, future))),
    }
}

fn hosted<F: Future + Send + 'static>(host: &Arc<dyn Host>, future: F) -> Hosted<F> {
    Hosted { host: Arc::clone(host), future: Box::pin(future) }
}

/// Runs work on a blocking thread.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    match host() {
        None => tokio::task::spawn_blocking(work).await,
        Some(host) => {
            tokio::time::sleep(host.disk_delay(DiskWork::Blocking)).await;
            Ok(work())
        }
    }
}

/// This node's wall clock, in milliseconds since 1970. It may be wrong, so never use it to decide what to delete.
pub fn clock_ms() -> i64 {
    match host() {
        None => SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64),
        Some(host) => host.clock_ms(),
    }
}

/// Ends the process, because its further answers could not be trusted.
pub fn end_process(reason: &str) {
    match host() {
        None => std::process::abort(),
        Some(host) => host.end(reason),
    }
}

/// A task of a simulated node.
struct Hosted<F> {
    host: Arc<dyn Host>,
    future: Pin<Box<F>>,
}

impl<F: Future> Future for Hosted<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        std::task::ready!(self.host.poll_running(context));
        let _present = Present::enter(Arc::clone(&self.host));
        self.future.as_mut().poll(context)
    }
}

/// Makes a host the current one until it is dropped.
struct Present {
    before: Option<Arc<dyn Host>>,
}

impl Present {
    fn enter(host: Arc<dyn Host>) -> Self {
        Self { before: HOST.replace(Some(host)) }
    }
}

impl Drop for Present {
    fn drop(&mut self) {
        HOST.set(self.before.take());
    }
}

/// The interval between the shared ticks of all groups; see [`NodeRuntime::timeout_at`].
static TICK_MICROS: AtomicU64 = AtomicU64::new(1);

/// Shorter than any tick.
const SHORT_WAIT: Duration = Duration::from_millis(1);

/// Call before groups are opened. A heartbeat waits for the next tick; with four ticks per interval, two heartbeats still fit into an
/// election timeout.
pub fn set_heartbeat_interval(heartbeat_interval: Duration) {
    TICK_MICROS.store(heartbeat_interval.as_micros() as u64 / 4, Ordering::Relaxed);
}

/// Tokio for openraft, whose tasks have a host like all others.
pub struct NodeRuntime(TokioRuntime);

impl std::fmt::Debug for NodeRuntime {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(formatter)
    }
}

impl AsyncRuntime for NodeRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = TokioMpsc;
    type Watch = TokioWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: TokioInstant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    /// openraft's heartbeat and election timers wait with this. Deadlines are rounded up to shared ticks, so that an idle node wakes less
    /// often and heartbeats to one peer are sent together. A deadline that is already due is not rounded: openraft uses those to collect
    /// proposals without waiting.
    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: TokioInstant, future: F) -> Self::Timeout<R, F> {
        static FIRST: OnceLock<TokioInstant> = OnceLock::new();
        if deadline.saturating_duration_since(TokioInstant::now()) < SHORT_WAIT {
            return TokioRuntime::timeout_at(deadline, future);
        }
        let first = *FIRST.get_or_init(TokioInstant::now);
        let period = TICK_MICROS.load(Ordering::Relaxed).max(1);
        let behind = deadline.saturating_duration_since(first).as_micros() as u64 % period;
        TokioRuntime::timeout_at(deadline + Duration::from_micros((period - behind) % period), future)
    }

    fn is_panic(join_error: &JoinError) -> bool {
        join_error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ticks_share_their_moments_and_short_waits_stay_short() {
        set_heartbeat_interval(Duration::from_millis(100));
        let sleep_until = async |deadline| NodeRuntime::timeout_at(deadline, std::future::pending::<()>()).await.unwrap_err();
        let wait = async |duration: Duration| {
            let begun = TokioInstant::now();
            sleep_until(begun + duration).await;
            TokioInstant::now().saturating_duration_since(begun)
        };
        wait(Duration::from_millis(20)).await;
        // Tokio's own clock counts milliseconds.
        assert!(wait(Duration::from_micros(1)).await <= Duration::from_millis(1));
        let ends = futures::future::join_all([3, 9, 17, 22].map(|ms| async move {
            sleep_until(TokioInstant::now() + Duration::from_millis(ms)).await;
            TokioInstant::now()
        }));
        let ends = ends.await;
        assert!(ends.iter().all(|end| *end == ends[0]), "{ends:?}");
    }
}
