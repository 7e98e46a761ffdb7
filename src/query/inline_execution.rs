//! Runs very short work inline, where switching to a blocking thread and back would cost more than the work.
//!
//! Work counts as quick if it succeeded quickly the last time. Inline it gets a short deadline, and is restarted on a blocking thread if it
//! fails.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::fairness::Client;
use crate::query::failure::QueryFailure;
use crate::system::blocking::{spawn_blocking, spawn_for_rule};
use crate::system::inline_pause::InlinePause;

/// Work that took longer is not run inline next time. This is a few times the cost of two thread switches.
const QUICK: Duration = Duration::from_millis(1);
/// How long inline work may block the async worker.
const INLINE_TIME_MAX: Duration = Duration::from_millis(10);
/// The size of the hash table of quick work. A colliding entry replaces the old one.
const SLOTS: usize = 4096;

/// Remembers which work was quick the last time; one per node.
pub struct InlineExecution {
    hasher: RandomState,
    /// Hashes of names; 0 for none.
    slots: Box<[AtomicU64]>,
    pause: InlinePause,
}

impl Default for InlineExecution {
    fn default() -> InlineExecution {
        InlineExecution {
            hasher: RandomState::new(),
            slots: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(),
            pause: InlinePause::default(),
        }
    }
}

impl InlineExecution {
    /// The hash that identifies a piece of work.
    pub fn hash(&self, name: impl Hash) -> u64 {
        self.hasher.hash_one(name)
    }

    /// Runs `work` inline if `may` is set and work with this hash was quick the last time, otherwise on a blocking thread. `work` receives
    /// the time at which it must fail with [`QueryFailure::Timeout`], and whether it runs inline. After an inline error it is retried on a
    /// blocking thread, if time remains. `client` is who asks, see [`InlinePause`].
    pub async fn run<T, F>(&self, hash: u64, client: &Client, may: bool, deadline: Instant, mut work: F) -> Result<T, QueryFailure>
    where
        T: Send + 'static,
        F: FnMut(Instant, bool) -> Result<T, QueryFailure> + Send + 'static,
    {
        let begun = Instant::now();
        if may && self.was_quick(hash) && !self.pause.is_on(client, begun) {
            let answer = work(deadline.min(begun + INLINE_TIME_MAX), true);
            self.learn(hash, answer.is_ok() && begun.elapsed() <= QUICK);
            self.pause.record(client, begun, Instant::now());
            let is_cut_short = answer.is_err() && Instant::now() < deadline;
            if !is_cut_short {
                return answer;
            }
        }
        let timed = move || {
            let begun = Instant::now();
            (work(deadline, false), begun.elapsed())
        };
        let job = if client.is_remote() { spawn_blocking(timed) } else { spawn_for_rule(timed) };
        let (answer, took) = job.await.map_err(|error| QueryFailure::Internal(format!("evaluate: {error}")))?;
        self.learn(hash, answer.is_ok() && took <= QUICK);
        answer
    }

    fn was_quick(&self, hash: u64) -> bool {
        hash != 0 && self.slot(hash).load(Ordering::Relaxed) == hash
    }

    fn learn(&self, hash: u64, is_quick: bool) {
        match is_quick {
            true => self.slot(hash).store(hash, Ordering::Relaxed),
            // An entry of other work is left unchanged.
            false => drop(self.slot(hash).compare_exchange(hash, 0, Ordering::Relaxed, Ordering::Relaxed)),
        }
    }

    fn slot(&self, hash: u64) -> &AtomicU64 {
        &self.slots[hash as usize % SLOTS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread::{self, ThreadId};

    const LONG: Duration = Duration::from_secs(60);
    const CLIENT: &Client = &Client::Node;

    async fn thread_of(inline: &InlineExecution, name: &str, may: bool) -> ThreadId {
        inline.run(inline.hash(name), CLIENT, may, Instant::now() + LONG, |_, _| Ok(thread::current().id())).await.expect("no failure")
    }

    #[tokio::test]
    async fn what_was_quick_stays_on_its_thread() {
        let (inline, here) = (InlineExecution::default(), thread::current().id());
        assert_ne!(thread_of(&inline, "a", true).await, here, "unknown");
        assert_eq!(thread_of(&inline, "a", true).await, here);
        assert_ne!(thread_of(&inline, "a", false).await, here);
        assert_ne!(thread_of(&inline, "b", true).await, here);
    }

    #[tokio::test]
    async fn the_query_of_a_rule_has_a_higher_priority_than_that_of_a_client() {
        crate::system::blocking::BlockingPool::new().unwrap().use_on_this_thread();
        let inline = InlineExecution::default();
        let niceness =
            async |client| inline.run(1, &client, false, Instant::now() + LONG, |_, _| Ok(crate::system::priority::lowered_by())).await;
        let (rule, client) = (niceness(Client::Node).await.unwrap(), niceness(Client::numbered(1)).await.unwrap());
        assert!(0 < rule && rule < client, "{rule}, {client}");
    }

    #[tokio::test]
    async fn what_was_long_leaves_the_next_time() {
        let (inline, here) = (InlineExecution::default(), thread::current().id());
        thread_of(&inline, "a", true).await;
        let slow = |_, _| {
            thread::sleep(QUICK * 2);
            Ok(thread::current().id())
        };
        assert_eq!(inline.run(inline.hash("a"), CLIENT, true, Instant::now() + LONG, slow).await, Ok(here));
        assert_ne!(thread_of(&inline, "a", true).await, here);
    }

    #[tokio::test]
    async fn slow_work_pauses_its_own_client_only() {
        let (inline, other) = (InlineExecution::default(), Client::numbered(1));
        let runs_inline = |client| {
            inline.learn(inline.hash("a"), true);
            inline.run(inline.hash("a"), client, true, Instant::now() + LONG, |_, is_inline| Ok(is_inline))
        };
        inline.learn(inline.hash("slow"), true);
        let slow = |_, is_inline| {
            thread::sleep(INLINE_TIME_MAX * 10);
            Ok(is_inline)
        };
        assert_eq!(inline.run(inline.hash("slow"), CLIENT, true, Instant::now() + LONG, slow).await, Ok(true));
        assert_eq!((runs_inline(CLIENT).await, runs_inline(&other).await), (Ok(false), Ok(true)));
    }

    #[tokio::test]
    async fn what_does_not_end_in_time_here_is_done_elsewhere() {
        let (inline, here) = (InlineExecution::default(), thread::current().id());
        thread_of(&inline, "a", true).await;
        let deadline = Instant::now() + LONG;
        let patient = move |until: Instant, _| match until < deadline {
            true => Err(QueryFailure::Timeout("here".to_owned())),
            false => Ok(thread::current().id()),
        };
        assert_ne!(inline.run(inline.hash("a"), CLIENT, true, deadline, patient).await.expect("done"), here);
    }

    #[tokio::test]
    async fn at_the_deadline_nothing_is_begun_again() {
        let inline = InlineExecution::default();
        thread_of(&inline, "a", true).await;
        let answer: Result<(), _> =
            inline.run(inline.hash("a"), CLIENT, true, Instant::now(), |_, _| Err(QueryFailure::Timeout("late".to_owned()))).await;
        assert_eq!(answer, Err(QueryFailure::Timeout("late".to_owned())));
    }

    #[tokio::test]
    async fn failing_at_once_is_not_being_quick() {
        let inline = InlineExecution::default();
        let failed =
            inline.run(inline.hash("a"), CLIENT, true, Instant::now(), |_, _| Err::<(), _>(QueryFailure::Timeout("late".to_owned()))).await;
        assert!(failed.is_err() && !inline.was_quick(inline.hash("a")));
    }
}
