//! Limits how many queries of rules run at once, so that slow ones do not delay quick ones.
//!
//! A query begins in a slot for quick queries. If it is still running after [`SLOW`], it moves to a slot for slow ones; if none is free,
//! it is cancelled and starts again in one. A query that was slow the last time waits for such a slot at once. Those that were [`CHEAP`]
//! the last time have their own queue for quick slots.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

use super::running_step::{GroupPermits, SLOW};
use crate::fairness::FairSemaphore;
use crate::system::mutex::Mutex;

/// Most queries of rules take less.
const CHEAP: Duration = Duration::from_millis(50);
/// At least two, so that one query that runs until its timeout does not stop those that take a second.
const SLOW_SLOTS_MIN: usize = 2;
/// Slow or cheap queries are forgotten when they are this many. Templates can make any number of texts.
const REMEMBERED_MAX: usize = 100_000;

/// One per node.
pub struct QuerySlots {
    /// By whether the query was cheap the last time.
    quick: Arc<FairSemaphore<bool>>,
    slow: Semaphore,
    /// Hashes of the texts of the queries that were slow the last time.
    were_slow: Mutex<HashSet<u64>>,
    were_cheap: Mutex<HashSet<u64>>,
}

impl QuerySlots {
    /// `concurrency` is `rules.concurrency`.
    pub fn new(concurrency: usize) -> QuerySlots {
        QuerySlots {
            quick: FairSemaphore::new(concurrency, usize::MAX),
            slow: Semaphore::new(concurrency.max(SLOW_SLOTS_MIN)),
            were_slow: Mutex::default(),
            were_cheap: Mutex::default(),
        }
    }

    /// The number of slots of both kinds, with those that a [`FairSemaphore`] reserves.
    pub fn count(concurrency: usize) -> usize {
        concurrency + concurrency.div_ceil(4) + concurrency.max(SLOW_SLOTS_MIN)
    }

    /// Whether this query was slow the last time, and so will not take a slot for quick ones.
    pub fn was_slow(&self, text: &str) -> bool {
        let hash = xxh3_64(text.as_bytes());
        self.were_slow.lock().contains(&hash)
    }

    /// Calls `query` up to twice. While it is slow, another group may run in the place of its own. `None` if no slot was free before the
    /// `deadline`.
    pub async fn run<F: Future>(&self, text: &str, groups: &GroupPermits, deadline: Instant, query: impl Fn() -> F) -> Option<F::Output> {
        let hash = xxh3_64(text.as_bytes());
        let was_slow = self.was_slow(text);
        if !was_slow {
            let was_cheap = self.were_cheap.lock().contains(&hash);
            let quick = timeout_at(deadline, self.quick.acquire(was_cheap)).await.ok()?;
            let (began, mut running) = (Instant::now(), Box::pin(query()));
            if let Ok(output) = timeout(SLOW, &mut running).await {
                self.record(hash, began.elapsed().min(SLOW));
                return Some(output);
            }
            self.record(hash, Duration::MAX);
            drop(quick);
            if let Ok(_slow) = self.slow.try_acquire() {
                let _other_group = groups.try_add();
                return Some(running.await);
            }
        }
        let _other_group = groups.try_add();
        let Ok(_slow) = timeout_at(deadline, self.slow.acquire()).await else {
            // Perhaps it was slow only because the machine was busy.
            set_member(&self.were_slow, hash, !was_slow);
            return None;
        };
        let (began, output) = (Instant::now(), Box::pin(query()).await);
        self.record(hash, began.elapsed());
        Some(output)
    }

    fn record(&self, hash: u64, took: Duration) {
        set_member(&self.were_slow, hash, took > SLOW);
        set_member(&self.were_cheap, hash, took < CHEAP);
    }
}

fn set_member(hashes: &Mutex<HashSet<u64>>, hash: u64, is_member: bool) {
    let mut hashes = hashes.lock();
    if hashes.len() >= REMEMBERED_MAX {
        hashes.clear();
    }
    _ = if is_member { hashes.insert(hash) } else { hashes.remove(&hash) };
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::super::running_step::RunningGroup;
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// How long a query that needs `time` takes, with its waiting.
    async fn took(slots: &QuerySlots, text: &str, time: Duration) -> Option<Duration> {
        let (began, groups) = (Instant::now(), GroupPermits::new(1));
        slots.run(text, &groups, began + 5 * MINUTE, || tokio::time::sleep(time)).await.map(|()| began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_queries_delay_a_quick_one_briefly_and_less_once_they_are_known() {
        let slots = QuerySlots::new(1);
        for delay in [4 * SLOW, Duration::ZERO] {
            let slow = join_all(["a", "b", "c", "d"].map(|text| took(&slots, text, MINUTE)));
            let (slow, quick) = tokio::join!(biased; slow, took(&slots, "up", Duration::ZERO));
            assert_eq!(quick, Some(delay));
            assert!(slow.iter().all(Option::is_some) && slow[3] >= Some(2 * MINUTE), "two at a time: {slow:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_query_that_was_slow_once_times_out_behind_slow_ones_only_once() {
        let slots = QuerySlots::new(1);
        took(&slots, "up", MINUTE).await;
        let _others = slots.slow.acquire_many(2).await;
        assert_eq!(took(&slots, "up", Duration::ZERO).await, None);
        assert_eq!(took(&slots, "up", Duration::ZERO).await, Some(Duration::ZERO));
        assert_eq!(took(&slots, "slow", MINUTE).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn groups_of_many_quick_queries_delay_another_group_briefly() {
        let (slots, permits) = (&QuerySlots::new(1), &GroupPermits::new(1));
        let group = |after: Duration, queries: usize, time: Duration| async move {
            tokio::time::sleep(after).await;
            let (began, _permit, running) = (Instant::now(), permits.acquire().await, RunningGroup::new(permits));
            for _ in 0..queries {
                running.query(took(slots, "query", time)).await.expect("no timeout");
                running.record(time);
            }
            began.elapsed()
        };
        let busy = join_all((0..20).map(|_| group(Duration::ZERO, 100, SLOW / 5)));
        let (_, quick) = tokio::join!(busy, group(MINUTE, 1, Duration::ZERO));
        assert!(quick < SLOW, "{quick:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_query_that_was_cheap_does_not_wait_for_others() {
        let slots = QuerySlots::new(1);
        took(&slots, "a", SLOW / 2).await;
        took(&slots, "up", Duration::ZERO).await;
        let slow = join_all(["a", "b", "c", "d"].map(|text| took(&slots, text, MINUTE)));
        assert_eq!(tokio::join!(biased; slow, took(&slots, "up", Duration::ZERO)).1, Some(Duration::ZERO));
    }
}
