//! Limits how many queries and templates of rules run at once, so that slow ones do not delay quick ones: a multilevel feedback queue.
//!
//! There are slots for cheap, quick, slow and very slow work. Work begins at the level that its last duration calls for, and new work at
//! the first. If it outlasts the limit of its level, it moves to the next; if no slot is free there, it is cancelled and starts again in
//! one. So however many rules become slow at once, each holds a slot of the first level only briefly, and those that never finish wait
//! only for each other. Within a level, groups share the time.
//!
//! Templates wait for queries, but never the reverse. A group holds no slot while it waits for anything else.

use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, timeout_at};

use crate::fairness::{Flow, VirtualTimeQueue};
use crate::system::mutex::Mutex;

/// Work that takes less returns to the first level. It is far below that level's limit, because more run at once there.
const CHEAP: Duration = Duration::from_millis(40);
/// Work that takes longer is slow.
pub const SLOW: Duration = Duration::from_millis(500);
/// How long work may have run at each level but the last.
const LIMITS: [Duration; 3] = [Duration::from_millis(100), SLOW, Duration::from_secs(3)];
const LEVELS: usize = LIMITS.len() + 1;
/// From this level on, work is slow, and its wait for a slot counts against its timeout.
const SLOW_LEVEL: usize = 2;
/// Slow work that gets no slot is tried as quick work once, and again after so many timeouts.
const TIMEOUTS_PER_TRIAL: u32 = 16;
/// Writes up to this size need no slot: they cost about as much as their queries.
const SMALL_WRITE_BYTES: usize = 4 << 10;
/// A write is charged by its size, beforehand: its duration is mostly that of the writes before it.
const WRITTEN_BYTES_PER_MICROSECOND: usize = 20;
/// Levels are forgotten when they are this many. Templates can make any number of queries.
const REMEMBERED_MAX: usize = 100_000;

/// The slots of one kind of work.
pub struct Slots {
    levels: [VirtualTimeQueue; LEVELS],
    /// By key, for work that does not begin at the first level.
    history: Mutex<HashMap<u64, History>>,
}

#[derive(Clone, Copy, Default)]
struct History {
    /// Where it begins the next time.
    level: usize,
    /// How often it has timed out in the queue for slow slots since it last was not slow.
    timeouts: u32,
}

/// The time that a group has used at each level of one [`Slots`].
#[derive(Default)]
pub struct Flows([Flow; LEVELS]);

impl Flows {
    /// See [`Flow::resume`].
    pub fn resume(&self) -> Flows {
        Flows(self.0.each_ref().map(Flow::resume))
    }
}

impl Slots {
    /// `concurrency` is `rules.concurrency`. Two at least at the slow levels, so that one that runs until its timeout does not stop the others.
    pub fn for_queries(concurrency: usize) -> Slots {
        Slots::new([concurrency.max(8), concurrency, concurrency.max(2), concurrency.max(2)])
    }

    /// Each slot has a thread. They are many, because templates may wait for queries; [`crate::system::throttle`] shares the cores.
    pub fn for_templates() -> Slots {
        Slots::new([32, 32, 32, 64])
    }

    fn new(slots: [usize; LEVELS]) -> Slots {
        Slots { levels: slots.map(VirtualTimeQueue::new), history: Mutex::default() }
    }

    /// The number of slots of all levels.
    pub fn count(&self) -> usize {
        self.levels.iter().map(VirtualTimeQueue::permits).sum()
    }

    /// Calls `work` up to once for each level, with the time by which it should end; dropping its future must cancel it. `prepare` runs
    /// before that in the same slot, and does not make the work count as slow. `key` identifies it in later calls. The `timeout` begins with
    /// the slot, but the wait for a slow one counts too: `None` if none became free.
    pub async fn run<P: Future, F: Future>(
        &self,
        (key, flows): (u64, &mut Flows),
        timeout: Duration,
        prepare: impl Fn() -> P,
        work: impl Fn(P::Output, Instant) -> F,
    ) -> Option<F::Output> {
        let History { level: first, timeouts } = self.history.lock().get(&key).copied().unwrap_or_default();
        let mut level = first;
        loop {
            let (acquiring, deadline) = (self.levels[level].acquire(&mut flows.0[level]), Instant::now() + timeout);
            let (mut slot, deadline) = if level < SLOW_LEVEL {
                (acquiring.await, Instant::now() + timeout)
            } else if let Ok(slot) = timeout_at(deadline, acquiring).await {
                (slot, deadline)
            } else {
                // Perhaps it was slow only because the machine was busy. Each such trial takes a quick slot, so they are rare.
                let timeouts = timeouts.saturating_add(u32::from(first == level));
                let is_tried = first == level && (timeouts == 1 || timeouts % TIMEOUTS_PER_TRIAL == 0);
                self.remember(key, if is_tried { SLOW_LEVEL - 1 } else { level }, timeouts);
                return None;
            };
            let (mut running, began) = (Box::pin(work(prepare().await, deadline)), Instant::now());
            loop {
                let output = match LIMITS.get(level) {
                    Some(limit) => timeout_at(began + *limit, &mut running).await.ok(),
                    None => Some((&mut running).await),
                };
                let took = began.elapsed();
                flows.0[level].charge(took);
                drop(slot);
                if output.is_some() {
                    let limits = [if level == 0 { LIMITS[0] } else { CHEAP }, LIMITS[1], LIMITS[2]];
                    // If the wait has left it too little time, its duration says nothing.
                    let needed = if Instant::now() < deadline { limits.partition_point(|limit| took > *limit) } else { level };
                    self.remember(key, needed, if needed >= SLOW_LEVEL { timeouts } else { 0 });
                    return output;
                }
                level += 1;
                self.remember(key, level, timeouts);
                let Some(next) = self.levels[level].acquire(&mut flows.0[level]).now_or_never() else { break };
                slot = next;
            }
        }
    }

    /// Whether the work of this `key` has last taken over [`SLOW`].
    pub fn is_slow(&self, key: u64) -> bool {
        self.history.lock().get(&key).is_some_and(|history| history.level >= SLOW_LEVEL)
    }

    fn remember(&self, key: u64, level: usize, timeouts: u32) {
        let mut history = self.history.lock();
        if history.len() >= REMEMBERED_MAX {
            history.clear();
        }
        _ = if level == 0 { history.remove(&key) } else { history.insert(key, History { level, timeouts }) };
    }
}

/// What a group has cost. It lasts from one iteration to the next.
#[derive(Default)]
pub struct GroupUsage {
    pub queries: Flows,
    pub templates: Flows,
    writes: Flow,
    /// Whether a write took over [`SLOW`] in the last iteration that wrote.
    wrote_slowly: bool,
    /// `None` before the first write of an iteration.
    writes_alone: Option<bool>,
}

impl GroupUsage {
    pub fn begin_iteration(&mut self) {
        (self.queries, self.templates, self.writes) = (self.queries.resume(), self.templates.resume(), self.writes.resume());
        self.writes_alone = None;
    }

    /// Whether the next write must not be shared with other groups, because a recent one was slow.
    pub fn writes_alone(&mut self) -> bool {
        *self.writes_alone.get_or_insert_with(|| std::mem::take(&mut self.wrote_slowly))
    }

    /// Runs a write of so many `bytes` in one of `slots`, because it is served in order of arrival from there on. A slow one goes on
    /// without its slot.
    pub async fn write<F: Future>(&mut self, slots: &VirtualTimeQueue, bytes: usize, write: F) -> F::Output {
        self.writes.charge(Duration::from_micros((bytes / WRITTEN_BYTES_PER_MICROSECOND) as u64));
        let slot = if bytes > SMALL_WRITE_BYTES { Some(slots.acquire(&mut self.writes).await) } else { None };
        let (began, mut write) = (Instant::now(), pin!(write));
        let output = timeout_at(began + SLOW, &mut write).await;
        drop(slot);
        if let Ok(output) = output {
            return output;
        }
        (self.wrote_slowly, self.writes_alone) = (true, Some(true));
        write.await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);
    const TINY: Duration = Duration::from_millis(1);

    /// How long work that needs `time` takes, with its waiting.
    async fn took(slots: &Slots, key: u64, time: Duration) -> Option<Duration> {
        let began = Instant::now();
        slots.run((key, &mut Flows::default()), 5 * MINUTE, async || (), |(), _| sleep(time)).await.map(|()| began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_work_delays_cheap_work_briefly_and_not_at_all_once_it_is_known() {
        let slots = Slots::for_queries(1);
        for delay in [LIMITS[0], Duration::ZERO] {
            let slow = join_all((0..8).map(|key| took(&slots, key, MINUTE)));
            let (slow, cheap) = tokio::join!(biased; slow, took(&slots, 100, Duration::ZERO));
            assert_eq!(cheap, Some(delay));
            assert!(slow.iter().all(Option::is_some) && slow.iter().max() >= Some(&Some(4 * MINUTE)), "two at a time: {slow:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn work_is_not_started_again_while_slots_are_free() {
        let (slots, starts) = (Slots::for_queries(1), Cell::new(0));
        slots.run((0, &mut Flows::default()), MINUTE, async || starts.update(|starts| starts + 1), |(), _| sleep(2 * SLOW)).await;
        assert_eq!((starts.get(), slots.is_slow(0), slots.is_slow(1)), (1, true, false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_preparation_does_not_make_work_slow() {
        let slots = Slots::for_queries(1);
        slots.run((0, &mut Flows::default()), MINUTE, || sleep(2 * SLOW), |(), _| sleep(TINY)).await;
        assert!(slots.history.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_was_slow_once_times_out_behind_slow_work_only_once() {
        let slots = Slots::for_queries(1);
        took(&slots, 0, MINUTE).await;
        let _others = join_all([(); 2].map(async |()| slots.levels[LIMITS.len()].acquire(&mut Flow::default()).await)).await;
        assert_eq!(took(&slots, 0, Duration::ZERO).await, None);
        assert_eq!(took(&slots, 0, Duration::ZERO).await, Some(Duration::ZERO));
        assert_eq!(took(&slots, 1, MINUTE).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_backlog_of_cheap_work_is_late_but_does_not_time_out() {
        let slots = Slots::for_queries(1);
        let work = |(), deadline| timeout_at(deadline, sleep(CHEAP));
        let all = (0..1000).map(async |key| slots.run((key, &mut Flows::default()), SLOW, async || (), work).await);
        assert!(join_all(all).await.iter().all(|output| matches!(output, Some(Ok(())))));
    }

    /// Evaluates a group every 15 s for ten minutes. Its rules take a millisecond in the first minute, and then `time`.
    /// Returns how long each iteration took; `Duration::MAX` if a rule has timed out.
    async fn iterations(slots: &Slots, group: u64, offset: Duration, rules: u64, time: Duration) -> Vec<Duration> {
        let (start, mut usage, mut all) = (Instant::now(), GroupUsage::default(), Vec::new());
        sleep(offset).await;
        while start.elapsed() < 10 * MINUTE {
            let (began, mut is_complete) = (Instant::now(), true);
            usage.begin_iteration();
            for rule in 0..rules {
                let work = |(), deadline| timeout_at(deadline, sleep(if start.elapsed() < MINUTE { TINY } else { time }));
                is_complete &=
                    matches!(slots.run((group << 32 | rule, &mut usage.queries), MINUTE / 4, async || (), work).await, Some(Ok(())));
            }
            all.push(if is_complete { began.elapsed() } else { Duration::MAX });
            tokio::time::sleep_until(began + MINUTE / 4).await;
        }
        all
    }

    /// `own` is the number of rules and their time. The other groups are spread over `spread`.
    async fn beside(slots: &Slots, (groups, rules, ms): (u32, u64, u64), spread: Duration, own: (u64, Duration)) -> Vec<Duration> {
        let others = (0..groups).map(|at| iterations(slots, at.into(), spread * at / groups, rules, Duration::from_millis(ms)));
        let (others, own) = tokio::join!(join_all(others), iterations(slots, groups.into(), TINY * 50, own.0, own.1));
        assert!(rules * ms > 10_000 || others.iter().all(|times| times.len() > 5), "one starves");
        own
    }

    #[tokio::test(start_paused = true)]
    async fn groups_that_become_slow_together_delay_a_light_one_briefly() {
        let shapes = [(20, 100, 100), (70, 3, 300), (70, 30, 40), (200, 1, 300), (200, 3, 600_000), (120, 1000, 100), (120, 100, 5000)];
        for (others, spread) in shapes.into_iter().flat_map(|shape| [(shape, Duration::ZERO), (shape, MINUTE / 4)]) {
            let light = beside(&Slots::for_queries(1), others, spread, (6, TINY)).await;
            assert!(light.iter().all(|time| time.as_secs() < 3), "{others:?} over {spread:?}: {light:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn groups_that_always_time_out_leave_the_other_slots_free() {
        for (own_ms, seconds_max) in [(60, 3), (150, 6)] {
            let own = beside(&Slots::for_queries(1), (40, 1, 600_000), MINUTE / 4, (20, Duration::from_millis(own_ms))).await;
            let late = own.iter().filter(|time| time.as_secs() >= seconds_max).count();
            assert!(late < own.len() / 4, "{own_ms} ms: {own:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn groups_that_always_time_out_leave_slots_to_a_slow_one() {
        for (groups, spread) in [(4, Duration::ZERO), (4, MINUTE / 4), (20, Duration::ZERO), (20, MINUTE / 4)] {
            let own = beside(&Slots::for_queries(1), (groups, 1, 600_000), spread, (1, Duration::from_secs(1))).await;
            assert!(own[12..].iter().all(|time| time.as_secs() < 5), "{groups} over {spread:?}: {own:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_of_several_queries_is_not_starved_by_groups_of_one() {
        for (groups, their_ms, own_ms, seconds_max) in [(50, 400, 100, 25), (70, 800, 30, 15)] {
            let own = beside(&Slots::for_queries(1), (groups, 1, their_ms), MINUTE / 4, (3, Duration::from_millis(own_ms))).await;
            assert!(own[8..].iter().all(|time| time.as_secs() < seconds_max), "{groups}: {own:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_with_a_slow_write_writes_alone_until_an_iteration_had_none() {
        let (slots, mut usage, mut alone) = (VirtualTimeQueue::new(1), GroupUsage::default(), Vec::new());
        for writes in [[0, 0], [5, 0], [0, 5], [0, 0], [0, 0]] {
            usage.begin_iteration();
            for seconds in writes {
                alone.push(usage.writes_alone());
                usage.write(&slots, 1, sleep(Duration::from_secs(seconds))).await;
            }
        }
        assert_eq!(alone, [[false, false], [false, true], [true, true], [true, true], [false, false]].concat());
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_write_overtakes_large_ones_and_slow_ones_give_up_their_slots() {
        let (slots, in_order) = (VirtualTimeQueue::new(4), tokio::sync::Mutex::new(()));
        let write = async |bytes| {
            let began = Instant::now();
            GroupUsage::default().write(&slots, bytes, async { drop((in_order.lock().await, sleep(CHEAP).await)) }).await;
            began.elapsed()
        };
        let small = async { (sleep(SLOW).await, write(100).await, write(20_000).await) };
        let (_, (_, tiny, small)) = tokio::join!(join_all((0..1000).map(|_| write(1 << 20))), small);
        assert!(tiny <= 5 * CHEAP && small <= 7 * CHEAP, "{tiny:?} {small:?}");
        let slow = join_all((0..4).map(async |_| GroupUsage::default().write(&slots, 1 << 20, sleep(MINUTE)).await));
        assert_eq!(tokio::join!(biased; slow, write(1 << 20)).1, SLOW + CHEAP);
    }
}
