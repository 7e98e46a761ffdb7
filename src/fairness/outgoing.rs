//! Shares out what outgoing requests cost: threads for look-ups of names, and the time of async threads.
//!
//! Whoever adds targets chooses their number, names, certificates and responses. So each job or namespace has one quota, like each client.
//! The namespaces of a cluster also share one quota.

use std::cell::Cell;
use std::io;
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::future::OptionFuture;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::semaphore::{FairSemaphore, with_reserved};
use super::usage::Usage;
use crate::system::blocking::spawn_blocking;
use crate::system::memory_limiter;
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
static THREADS: LazyLock<usize> = LazyLock::new(memory_limiter::cores);

thread_local! {
    /// Whether the task that was just polled waits in [`without_turns`].
    static NEEDS_NO_TURN: Cell<bool> = const { Cell::new(false) };
}

/// The share of a client, or of the targets of one job or namespace.
pub struct OutgoingQuota {
    /// Random.
    pub id: u64,
    /// The memory that its requests may take beside their bodies.
    pub connection_memory: Usage,
    /// That of its cluster, if it belongs to a namespace.
    whole: Option<Arc<OutgoingQuota>>,
    all_look_ups: Arc<FairSemaphore<u64>>,
    /// By domain, so that one that is down does not stop the others. For a cluster, by namespace.
    look_ups: Arc<FairSemaphore<String>>,
    /// For polling a task.
    turns: Semaphore,
    /// For a namespace of this cluster that sits out a round; see [`Self::next_turn_in`].
    sitting_out: Semaphore,
    /// The time of its polls, less a [`QUANTUM`] for each round that it has sat out.
    used: Mutex<Duration>,
}

impl Default for OutgoingQuota {
    fn default() -> OutgoingQuota {
        OutgoingQuota {
            id: rand::random(),
            connection_memory: Usage::default(),
            whole: None,
            all_look_ups: Arc::clone(&LOOK_UPS),
            look_ups: FairSemaphore::new(LOOK_UPS_PER_QUOTA, usize::MAX),
            turns: Semaphore::new(*THREADS),
            sitting_out: Semaphore::new(*THREADS),
            used: Mutex::default(),
        }
    }
}

impl OutgoingQuota {
    pub fn for_scrapes() -> Arc<OutgoingQuota> {
        Arc::new(OutgoingQuota { all_look_ups: Arc::clone(&LOOK_UPS_OF_SCRAPES), ..OutgoingQuota::default() })
    }

    /// For all namespaces of a cluster together. It has a few more look-ups than one of them can take.
    pub fn for_cluster() -> Arc<OutgoingQuota> {
        let look_ups = FairSemaphore::new(with_reserved(LOOK_UPS_PER_QUOTA), usize::MAX);
        Arc::new(OutgoingQuota { all_look_ups: Arc::clone(&LOOK_UPS_OF_SCRAPES), look_ups, ..OutgoingQuota::default() })
    }

    /// For a namespace of this cluster.
    pub fn part(self: &Arc<Self>) -> Arc<OutgoingQuota> {
        let (all_look_ups, connection_memory) = (Arc::clone(&self.all_look_ups), self.connection_memory.part());
        Arc::new(OutgoingQuota { connection_memory, whole: Some(Arc::clone(self)), all_look_ups, ..OutgoingQuota::default() })
    }

    /// Runs `ask` on a blocking thread, once this quota and `domain` have their turn. A caller that is cancelled leaves the queue.
    pub async fn look_up<T: Send + 'static>(&self, domain: String, ask: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let of_domain = self.look_ups.acquire(domain).await.ok();
        let asking = async {
            let of_whole = OptionFuture::from(self.whole.as_ref().map(|whole| whole.look_ups.acquire(self.id.to_string()))).await;
            let of_node = self.all_look_ups.acquire(self.whole.as_deref().unwrap_or(self).id).await.ok();
            let ask = move || {
                let (began, found) = (Instant::now(), ask());
                // So that many that are down do not take all turns together.
                if found.is_err() && began.elapsed() > SILENT_AFTER {
                    of_domain.into_iter().chain(of_whole.and_then(Result::ok)).for_each(|permit| permit.charge(began.elapsed()));
                    of_node.into_iter().for_each(|permit| permit.charge(began.elapsed()));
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
            let turns = match &self.whole {
                _ if !needs_turn => [None, None],
                Some(whole) => self.next_turn_in(whole).await,
                None => [self.next_turn().await, None],
            };
            NEEDS_NO_TURN.set(false);
            let began = Instant::now();
            let polled = futures::poll!(&mut task);
            let took = began.elapsed().min(POLL_MAX);
            std::iter::once(self).chain(self.whole.as_deref()).for_each(|quota| *quota.used.lock() += took);
            needs_turn = !NEEDS_NO_TURN.take();
            drop(turns);
            match polled {
                Poll::Ready(output) => return output,
                Poll::Pending => futures::pending!(),
            }
        }
    }

    /// Rounds are sat out before a poll: after it, that would swallow the task's wakeup.
    async fn next_turn(&self) -> Option<SemaphorePermit<'_>> {
        let turn = self.turns.acquire().await.ok();
        while *self.used.lock() > QUANTUM {
            self.sit_out_round().await;
        }
        turn
    }

    /// The turns of a namespace and of its cluster. Only a few namespaces pay off their time in each round, and only while the cluster
    /// has time left. Otherwise a costly namespace would be ready as soon as its cluster, and others would get one poll per costly poll.
    async fn next_turn_in<'a>(&'a self, whole: &'a OutgoingQuota) -> [Option<SemaphorePermit<'a>>; 2] {
        let turn = self.turns.acquire().await.ok();
        while *self.used.lock() > QUANTUM {
            let _round = whole.sitting_out.acquire().await;
            drop(whole.next_turn().await);
            self.sit_out_round().await;
        }
        [turn, whole.next_turn().await]
    }

    async fn sit_out_round(&self) {
        tokio::task::yield_now().await;
        let mut used = self.used.lock();
        *used = used.saturating_sub(QUANTUM);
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

    #[tokio::test]
    async fn the_look_ups_of_many_namespaces_stop_no_other_job() {
        let (silence, cluster) = (Arc::new(tokio::sync::RwLock::new(0)), OutgoingQuota::for_cluster());
        let silent = silence.write().await;
        for _ in 0..200 {
            let silence = Arc::clone(&silence);
            assert!(cluster.part().look_up("down".to_owned(), move || Ok(*silence.blocking_read())).now_or_never().is_none());
        }
        assert!(
            tokio::time::timeout(Duration::from_secs(60), OutgoingQuota::for_scrapes().look_up("up".to_owned(), || Ok(()))).await.is_ok()
        );
        drop(silent);
    }

    #[tokio::test]
    async fn many_costly_tasks_delay_one_of_another_quota_by_a_few_of_their_polls() {
        let (job, cluster) = (OutgoingQuota::for_scrapes(), OutgoingQuota::for_cluster());
        assert_is_not_delayed(|| Arc::clone(&job), Arc::default()).await;
        assert_is_not_delayed(|| cluster.part(), Arc::default()).await;
        let namespace = cluster.part();
        assert_is_not_delayed(|| Arc::clone(&namespace), cluster.part()).await;
    }

    #[tokio::test]
    async fn namespaces_share_their_cluster_by_time_and_not_by_polls() {
        for costly_namespaces in [1, 20] {
            let (cluster, done) = (OutgoingQuota::for_cluster(), Arc::new(AtomicUsize::new(0)));
            let (namespaces, mut costly) = (Vec::from_iter((0..costly_namespaces).map(|_| cluster.part())), tokio::task::JoinSet::new());
            for namespace in namespaces.iter().cycle().take(400) {
                let (namespace, done) = (Arc::clone(namespace), Arc::clone(&done));
                let task = async move { (std::thread::sleep(5 * QUANTUM), done.fetch_add(1, Ordering::Relaxed)) };
                costly.spawn(async move { namespace.run(Box::pin(task)).await });
            }
            let light = cluster.part();
            let cheap = |light: Arc<OutgoingQuota>| tokio::spawn(async move { light.run(Box::pin(async {})).await });
            assert!(futures::future::try_join_all(std::iter::repeat_n(light, 2000).map(cheap)).await.is_ok());
            assert!(done.load(Ordering::Relaxed) < 100, "{done:?} beside {costly_namespaces}");
        }
    }

    /// Each task uses `lock` first, which is then released while they all wait for it.
    async fn assert_is_not_delayed(costly: impl Fn() -> Arc<OutgoingQuota>, other: Arc<OutgoingQuota>) {
        let (done, lock) = (Arc::new(AtomicUsize::new(0)), Arc::new(Semaphore::new(0)));
        let spawn = |quota: Arc<OutgoingQuota>, cost| {
            let (done, lock) = (Arc::clone(&done), Arc::clone(&lock));
            let task = async move {
                without_turns(Box::pin(async { drop(lock.acquire().await) })).await;
                std::thread::sleep(cost);
                done.fetch_add(1, Ordering::Relaxed)
            };
            tokio::spawn(async move { quota.run(Box::pin(task)).await })
        };
        let tasks = Vec::from_iter((0..200).map(|_| spawn(costly(), 2 * QUANTUM)));
        let other = spawn(other, Duration::ZERO);
        tokio::time::sleep(Duration::from_millis(100)).await;
        lock.add_permits(1);
        let before = other.await.unwrap();
        assert!(before < 50, "{before}");
        assert!(futures::future::try_join_all(tasks).await.is_ok());
    }
}
