//! Shares out what outgoing requests cost: threads for look-ups of names, and the time of async threads.
//!
//! Whoever adds targets chooses their number, names, certificates and responses. So each job or namespace has one quota, like each client.

use std::cell::Cell;
use std::io;
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

use super::semaphore::FairSemaphore;
use crate::system::blocking::spawn_blocking;
use crate::system::mutex::Mutex;

/// Concurrent look-ups, by quota. Each takes a thread and cannot be cancelled, for ten seconds or more if a name server is silent.
static LOOK_UPS: LazyLock<Arc<FairSemaphore<u64>>> = LazyLock::new(|| FairSemaphore::new(64, usize::MAX));
/// Scrapes have their own, because there are any number of jobs and namespaces.
static LOOK_UPS_OF_SCRAPES: LazyLock<Arc<FairSemaphore<u64>>> = LazyLock::new(|| FairSemaphore::new(112, usize::MAX));
const LOOK_UPS_PER_QUOTA: usize = 40;
/// A look-up that fails after this long had no answer, as opposed to the answer that the name does not exist.
const SILENT_AFTER: Duration = Duration::from_secs(2);
/// What the tasks of a quota may take on each thread before other tasks get a round.
const QUANTUM: Duration = Duration::from_millis(2);
/// A longer poll counts as this: its thread was probably stopped.
const POLL_MAX: Duration = Duration::from_millis(100);
static THREADS: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(2, usize::from));

thread_local! {
    /// Whether the task that was just polled waits in [`without_turns`].
    static NEEDS_NO_TURN: Cell<bool> = const { Cell::new(false) };
}

/// The share of a client, or of the targets of one job or namespace.
pub struct OutgoingQuota {
    /// Random.
    pub id: u64,
    all_look_ups: Arc<FairSemaphore<u64>>,
    /// By domain, so that one that is down does not stop the others.
    look_ups: Arc<FairSemaphore<String>>,
    /// For polling a task.
    turns: Semaphore,
    /// The time of its polls, less a [`QUANTUM`] for each round that it has sat out.
    used: Mutex<Duration>,
}

impl Default for OutgoingQuota {
    fn default() -> OutgoingQuota {
        OutgoingQuota {
            id: rand::random(),
            all_look_ups: Arc::clone(&LOOK_UPS),
            look_ups: FairSemaphore::new(LOOK_UPS_PER_QUOTA, usize::MAX),
            turns: Semaphore::new(*THREADS),
            used: Mutex::default(),
        }
    }
}

impl OutgoingQuota {
    pub fn for_scrapes() -> Arc<OutgoingQuota> {
        Arc::new(OutgoingQuota { all_look_ups: Arc::clone(&LOOK_UPS_OF_SCRAPES), ..OutgoingQuota::default() })
    }

    /// Runs `ask` on a blocking thread, once this quota and `domain` have their turn. A caller that is cancelled leaves the queue.
    pub async fn look_up<T: Send + 'static>(&self, domain: String, ask: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let of_domain = self.look_ups.acquire(domain).await.ok();
        let asking = async {
            let of_quota = self.all_look_ups.acquire(self.id).await.ok();
            let ask = move || {
                let (began, found) = (Instant::now(), ask());
                // So that many that are down do not take all turns together.
                if let Some((of_domain, of_quota)) = of_domain.zip(of_quota).filter(|_| found.is_err() && began.elapsed() > SILENT_AFTER) {
                    of_domain.charge(began.elapsed());
                    of_quota.charge(began.elapsed());
                }
                found
            };
            spawn_blocking(ask).await?
        };
        without_turns(Box::pin(asking)).await
    }

    /// Runs one of the quota's tasks. Tokio polls all ready tasks in a round, so thousands of one quota would make each round take seconds.
    /// Once they have used their quantum, they wait here instead of in the runtime's queue (deficit round robin). On an idle thread a round
    /// takes microseconds. `task` must not call this again for the same quota, and must use shared locks [`without_turns`].
    pub async fn run<F: Future + Unpin>(&self, mut task: F) -> F::Output {
        let mut needs_turn = true;
        loop {
            let turn = if needs_turn { self.turns.acquire().await.ok() } else { None };
            // Before the poll, or it would swallow the task's wakeup.
            while needs_turn && *self.used.lock() > QUANTUM {
                tokio::task::yield_now().await;
                let mut used = self.used.lock();
                *used = used.saturating_sub(QUANTUM);
            }
            NEEDS_NO_TURN.set(false);
            let began = Instant::now();
            let polled = futures::poll!(&mut task);
            *self.used.lock() += began.elapsed().min(POLL_MAX);
            needs_turn = !NEEDS_NO_TURN.take();
            drop(turn);
            match polled {
                Poll::Ready(output) => return output,
                Poll::Pending => futures::pending!(),
            }
        }
    }
}

/// For the part of a task in [`OutgoingQuota::run`] that takes a lock or permit which other quotas need too. If it then waited for its turn,
/// so would they (priority inversion). It must be cheap, and the task must do nothing else meanwhile.
pub async fn without_turns<F: Future + Unpin>(mut part: F) -> F::Output {
    if let Poll::Ready(output) = futures::poll!(&mut part) {
        return output;
    }
    loop {
        NEEDS_NO_TURN.set(true);
        futures::pending!();
        if let Poll::Ready(output) = futures::poll!(&mut part) {
            // What follows needs a turn again.
            tokio::task::yield_now().await;
            return output;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn silent_name_servers_take_few_threads_and_stop_no_other_quota_or_domain() {
        let (silence, begun) = (Arc::new(tokio::sync::RwLock::new(())), Arc::new(AtomicUsize::new(0)));
        let silent = silence.write().await;
        let [with_many_domains, with_one] = [(); 2].map(|()| OutgoingQuota::for_scrapes());
        for number in 0..1000 {
            for (quota, domain) in [(&with_many_domains, format!("down{number}")), (&with_one, "down".to_owned())] {
                let (silence, begun) = (Arc::clone(&silence), Arc::clone(&begun));
                let ask = move || Ok((begun.fetch_add(1, Ordering::Relaxed), drop(silence.blocking_read())));
                assert!(quota.look_up(domain, ask).now_or_never().is_none());
            }
        }
        for quota in [with_one, OutgoingQuota::for_scrapes(), Arc::default()] {
            assert!(tokio::time::timeout(Duration::from_secs(60), quota.look_up("up".to_owned(), || Ok(()))).await.is_ok());
        }
        assert!(begun.load(Ordering::Relaxed) <= 100);
        drop(silent);
    }

    /// Each task uses `lock` first, which is then released while they all wait for it.
    #[tokio::test]
    async fn many_costly_tasks_delay_one_of_another_quota_by_a_few_of_their_polls() {
        let (costly, done, lock) = (Arc::new(OutgoingQuota::default()), Arc::new(AtomicUsize::new(0)), Arc::new(Semaphore::new(0)));
        let spawn = |quota: Arc<OutgoingQuota>, cost| {
            let (done, lock) = (Arc::clone(&done), Arc::clone(&lock));
            let task = async move {
                without_turns(Box::pin(async { drop(lock.acquire().await) })).await;
                std::thread::sleep(cost);
                done.fetch_add(1, Ordering::Relaxed)
            };
            tokio::spawn(async move { quota.run(Box::pin(task)).await })
        };
        let tasks = Vec::from_iter((0..200).map(|_| spawn(Arc::clone(&costly), 2 * QUANTUM)));
        let other = spawn(Arc::default(), Duration::ZERO);
        tokio::time::sleep(Duration::from_millis(100)).await;
        lock.add_permits(1);
        let before = other.await.unwrap();
        assert!(before < 50, "{before}");
        assert!(futures::future::try_join_all(tasks).await.is_ok());
    }
}
