//! Limits how many queries of rules run at once, so that slow ones do not delay quick ones.
//!
//! A query begins in a slot for quick queries. If it is still running after [`SLOW`], it moves to a slot for slow ones; if none is free,
//! it is cancelled and starts again in one. A query that was slow the last time waits for such a slot at once.
//!
//! Groups share the time of both kinds of slots. A quarter more quick ones are reserved for queries that were [`CHEAP`] the last time.

use std::collections::HashSet;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, timeout, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

use super::running_step::{RunningGroup, SLOW};
use crate::fairness::VirtualTimeQueue;
use crate::system::mutex::Mutex;

/// Most queries of rules take less.
const CHEAP: Duration = Duration::from_millis(50);
/// At least two, so that one query that runs until its timeout does not stop those that take a second.
const SLOW_SLOTS_MIN: usize = 2;
/// Slow or cheap queries are forgotten when they are this many. Templates can make any number of texts.
const REMEMBERED_MAX: usize = 100_000;

/// One per node.
pub struct QuerySlots {
    quick: VirtualTimeQueue,
    slow: VirtualTimeQueue,
    /// Hashes of the texts of the queries that were slow the last time.
    were_slow: Mutex<HashSet<u64>>,
    were_cheap: Mutex<HashSet<u64>>,
}

impl QuerySlots {
    /// `concurrency` is `rules.concurrency`.
    pub fn new(concurrency: usize) -> QuerySlots {
        QuerySlots {
            quick: VirtualTimeQueue::new(concurrency, concurrency.div_ceil(4)),
            slow: VirtualTimeQueue::new(concurrency.max(SLOW_SLOTS_MIN), 0),
            were_slow: Mutex::default(),
            were_cheap: Mutex::default(),
        }
    }

    /// The number of slots of both kinds, with the reserved ones.
    pub fn count(concurrency: usize) -> usize {
        concurrency + concurrency.div_ceil(4) + concurrency.max(SLOW_SLOTS_MIN)
    }

    /// Calls `query` up to twice. While it is slow, another group may run in the place of its own. `None` if no slot was free before the
    /// `deadline`.
    pub async fn run<F: Future>(
        &self,
        text: &str,
        group: &mut RunningGroup<'_>,
        deadline: Instant,
        query: impl Fn() -> F,
    ) -> Option<F::Output> {
        let hash = xxh3_64(text.as_bytes());
        let was_slow = self.were_slow.lock().contains(&hash);
        if !was_slow {
            let was_cheap = self.were_cheap.lock().contains(&hash);
            let Ok(quick) = timeout_at(deadline, group.slot(&self.quick, was_cheap)).await else {
                group.run_time += if was_cheap { CHEAP } else { SLOW };
                return None;
            };
            let (began, mut running) = (Instant::now(), Box::pin(query()));
            let output = timeout(SLOW, &mut running).await;
            group.charge(began.elapsed());
            if let Ok(output) = output {
                self.record(hash, began.elapsed().min(SLOW));
                return Some(output);
            }
            self.record(hash, Duration::MAX);
            drop(quick);
            let free = self.slow.acquire(&mut group.flows.slow, false).now_or_never();
            if let Some(_slow) = free {
                group.give_way();
                return Some(group.run_slow(running).await.0);
            }
        }
        let Ok(_slow) = timeout_at(deadline, group.slow_slot(&self.slow)).await else {
            group.run_time += SLOW;
            // Perhaps it was slow only because the machine was busy.
            set_member(&self.were_slow, hash, !was_slow);
            return None;
        };
        let (output, took) = group.run_slow(Box::pin(query())).await;
        self.record(hash, took);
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

    use super::super::running_step::{GroupFlows, GroupPermits};
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// How long a query that needs `time` takes, with its waiting.
    async fn took(slots: &QuerySlots, text: &str, time: Duration) -> Option<Duration> {
        let (began, groups) = (Instant::now(), GroupPermits::new(1));
        slots
            .run(text, &mut RunningGroup::new(&groups, &GroupFlows::default()), began + 5 * MINUTE, || tokio::time::sleep(time))
            .await
            .map(|()| began.elapsed())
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
        let _others = join_all([(); 2].map(async |()| slots.slow.acquire(&mut GroupFlows::default().slow, false).await)).await;
        assert_eq!(took(&slots, "up", Duration::ZERO).await, None);
        assert_eq!(took(&slots, "up", Duration::ZERO).await, Some(Duration::ZERO));
        assert_eq!(took(&slots, "slow", MINUTE).await, None);
    }

    /// Evaluates a group every 15 s for ten minutes. Its queries take a millisecond in the first minute, and then `time`.
    /// Returns how long each iteration took; `Duration::MAX` if a query waited for 15 s.
    async fn iterations(slots: &QuerySlots, permits: &GroupPermits, offset: Duration, queries: usize, time: Duration) -> Vec<Duration> {
        let (start, mut last, mut all) = (Instant::now(), None, Vec::new());
        let flows = GroupFlows::default();
        tokio::time::sleep(offset).await;
        while start.elapsed() < 10 * MINUTE {
            let (began, permit, mut group) = (Instant::now(), permits.acquire(last).await, RunningGroup::new(permits, &flows));
            let mut is_complete = true;
            for query in 0..queries {
                group.yield_if_slow().await;
                let run = || tokio::time::sleep(if start.elapsed() < MINUTE { Duration::from_millis(1) } else { time });
                is_complete &= slots.run(&format!("{offset:?} {query}"), &mut group, Instant::now() + MINUTE / 4, run).await.is_some();
            }
            last = Some(group.run_time);
            drop((permit, group));
            all.push(if is_complete { began.elapsed() } else { Duration::MAX });
            tokio::time::sleep_until(began + MINUTE / 4).await;
        }
        all
    }

    /// Not in the first two iterations of the overload: until a query has run, its cost is unknown.
    #[tokio::test(start_paused = true)]
    async fn groups_that_overload_the_slots_delay_a_light_one_briefly() {
        for (groups, queries, ms) in [(20, 100, 100), (70, 3, 300), (70, 30, 40), (300, 1, 300)] {
            let (slots, permits) = (&QuerySlots::new(1), &GroupPermits::new(1));
            let heavy = (0..groups).map(|at| iterations(slots, permits, MINUTE / 4 * at / groups, queries, Duration::from_millis(ms)));
            let (heavy, light) = tokio::join!(join_all(heavy), iterations(slots, permits, MINUTE / 7 + SLOW, 6, Duration::from_millis(1)));
            assert!(light[6..].iter().all(|time| time.as_secs() < 3), "{groups} x {queries}: {light:?}");
            assert!(heavy.iter().all(|times| times.len() > 5), "one starves");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_group_does_not_wait_for_long_iterations_to_end() {
        for (queries, ms) in [(1000, 100), (100, 5000)] {
            let (slots, permits) = (&QuerySlots::new(1), &GroupPermits::new(1));
            let heavy = (0..120).map(|at| iterations(slots, permits, MINUTE / 4 * at / 120, queries, Duration::from_millis(ms)));
            let new = async {
                for _ in 0..3 {
                    tokio::time::sleep(3 * MINUTE).await;
                    assert!(timeout(MINUTE / 4, permits.acquire(None)).await.is_ok(), "{queries} x {ms} ms");
                }
            };
            tokio::select! {
                biased;
                () = new => {}
                _ = join_all(heavy) => panic!("they have ended too early"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_of_several_queries_is_not_starved_by_groups_of_one() {
        for (groups, their_ms, own_ms, seconds_max) in [(50, 400, 100, 25), (70, 800, 20, 15)] {
            let (slots, permits) = (&QuerySlots::new(1), &GroupPermits::new(1));
            let others = (0..groups).map(|at| iterations(slots, permits, MINUTE / 4 * at / groups, 1, Duration::from_millis(their_ms)));
            let (_, own) = tokio::join!(join_all(others), iterations(slots, permits, MINUTE / 7 + SLOW, 3, Duration::from_millis(own_ms)));
            assert!(own[8..].iter().all(|time| time.as_secs() < seconds_max), "{groups}: {own:?}");
        }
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
