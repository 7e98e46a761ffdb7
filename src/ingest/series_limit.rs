//! Limits on the cluster's series: in total, new per day, by selector, and by memory. If a sender puts a request id into a label, its new
//! series are rejected and existing series are unaffected.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft::Node;
use storage::labels::{SeriesHash, SeriesId, ShardId};
use storage::{Shard, UNKNOWN_SERIES};

use crate::clock;
use crate::config::{BySelector, SeriesLimitSettings};
use crate::ingest::origin::Origins;
use crate::ingest::series_reserve::{Allowances, FREE_PART, Reserve, ReserveLevel};
use crate::system::cpu_time::CpuTimer;
use crate::system::memory_limiter;
use crate::system::mutex::Mutex;

/// The id that marks a new series beyond the limits. No shard has this many series.
pub const OVER_LIMIT: SeriesId = UNKNOWN_SERIES - 1;

/// The [`Reserve`] is `ingest.series_bytes_max` divided by this.
const RESERVE_DIVISOR: usize = 4;
/// A sender's allowance is `ingest.series_bytes_max`, or its default if that is less, divided by this.
const ALLOWANCE_DIVISOR: usize = 64;
/// After a leader or another replica has refused a batch for its new series, this node counts as full for so long: its own
/// replicas may take less. Senders retry much sooner, and then store their known series.
const FULL_ELSEWHERE_TIME: Duration = Duration::from_secs(60);
/// A series with a sample within this time is active. The time is widened to the UTC days that it touches.
const ACTIVE_WINDOW_MS: i64 = 3_600_000;
/// A selector's count that takes more CPU time is not repeated for each write.
const QUICK_COUNT: Duration = Duration::from_millis(5);
/// It is used for this multiple of that time.
const COUNT_REUSE_FACTOR: u32 = 50;

/// The position of a selector's limit, and a shard.
type QuotaKey = (usize, ShardId);

/// For limits that are slow to count: how many more series each allows, and when to count again.
#[derive(Default)]
struct SlowCounts(Mutex<HashMap<QuotaKey, (usize, Instant)>>);

impl SlowCounts {
    /// `count` returns what remains, and its CPU time. While one write counts again, the others use the previous result.
    fn remaining(&self, key: QuotaKey, now: Instant, count: impl FnOnce() -> (usize, Duration)) -> usize {
        const COUNT_TIME_MAX: Duration = Duration::from_secs(60);
        if let Some((remaining, until)) = self.0.lock().get_mut(&key) {
            if now < *until {
                return *remaining;
            }
            *until = now + COUNT_TIME_MAX;
        }
        let (remaining, took) = count();
        let mut counts = self.0.lock();
        _ = if took > QUICK_COUNT { counts.insert(key, (remaining, now + took * COUNT_REUSE_FACTOR)) } else { counts.remove(&key) };
        remaining
    }

    fn take_one(&self, key: QuotaKey) {
        self.0.lock().entry(key).and_modify(|(remaining, _)| *remaining = remaining.saturating_sub(1));
    }
}

/// The series limits. Each shard gets an equal share of each, because series are spread evenly.
pub struct SeriesLimits {
    slow_counts: SlowCounts,
    allowances: Arc<Allowances>,
    /// See [`FULL_ELSEWHERE_TIME`].
    full_elsewhere_at: Mutex<Option<Instant>>,
    settings: SeriesLimitSettings,
}

impl SeriesLimits {
    pub fn new(settings: SeriesLimitSettings) -> SeriesLimits {
        let allowance = memory_limiter::capped(settings.series_bytes_max, 3) / ALLOWANCE_DIVISOR;
        let (slow_counts, full_elsewhere_at) = Default::default();
        SeriesLimits { slow_counts, allowances: Arc::new(Allowances::new(allowance)), full_elsewhere_at, settings }
    }

    /// Where a shard's leader refuses new series that have no allowance. Writes in progress may exceed the limit a little.
    pub fn bytes_max_without_allowance(&self) -> usize {
        let free_bytes = ((self.settings.series_bytes_max / RESERVE_DIVISOR) as f64 * FREE_PART) as usize;
        self.settings.series_bytes_max.saturating_add(memory_limiter::capped(64 << 20, 256).max(free_bytes))
    }

    /// Records that a batch was refused because a leader or replica has no memory for its series.
    pub fn set_full_elsewhere(&self) {
        *self.full_elsewhere_at.lock() = Some(Instant::now());
    }

    /// Marks the new series in the result of a lookup as [`OVER_LIMIT`] if that was recently. Not for answers to other nodes, or it
    /// would spread.
    pub fn limit_if_full_elsewhere(&self, ids: &mut [SeriesId]) {
        if ids.contains(&UNKNOWN_SERIES) && self.is_full_elsewhere() {
            ids.iter_mut().filter(|id| **id == UNKNOWN_SERIES).for_each(|id| *id = OVER_LIMIT);
        }
    }

    fn is_full_elsewhere(&self) -> bool {
        self.full_elsewhere_at.lock().is_some_and(|at| at.elapsed() < FULL_ELSEWHERE_TIME)
    }

    /// Fills `ids` with the ids of a shard's series, in the order of `hashes`: [`UNKNOWN_SERIES`] for a new series, [`OVER_LIMIT`] for one
    /// beyond the cluster-wide limits.
    pub fn look_up(&self, node: &Node, replica: &Shard, shards: u32, hashes: &[SeriesHash], ids: &mut Vec<SeriesId>) {
        replica.lookup(hashes, ids);
        if !ids.contains(&UNKNOWN_SERIES) {
            return;
        }
        let remaining = if self.excess_bytes(node).is_none() { self.remaining_count(replica, shards) } else { 0 };
        if remaining >= ids.len() {
            return;
        }
        // A series may occur in a request many times.
        let mut entered = HashSet::new();
        for (id, hash) in ids.iter_mut().zip(hashes).filter(|(id, _)| **id == UNKNOWN_SERIES) {
            if entered.len() < remaining {
                entered.insert(*hash);
            } else if !entered.contains(hash) {
                *id = OVER_LIMIT;
            }
        }
    }

    /// How many more series the cluster-wide limits on their number allow in a shard.
    fn remaining_count(&self, replica: &Shard, shards: u32) -> usize {
        let SeriesLimitSettings { series_max, new_series_max, .. } = self.settings;
        let (share, now_ms, mut remaining) = (|limit| share_of(limit, shards), clock::now_ms(), usize::MAX);
        if series_max > 0 {
            remaining = share(series_max).saturating_sub(replica.count(&[], now_ms - ACTIVE_WINDOW_MS, now_ms) as usize);
        }
        if new_series_max > 0
            && let Some(new_series) = replica.new_series_count(now_ms)
        {
            remaining = remaining.min(share(new_series_max).saturating_sub(new_series as usize));
        }
        remaining
    }

    /// By how much this node's series exceed `ingest.series_bytes_max`; `None` while they are within it. A node that
    /// [`memory_limiter::is_exhausted`] has reached it, whatever they are estimated to take.
    pub fn excess_bytes(&self, node: &Node) -> Option<usize> {
        node.series_bytes().checked_sub(self.settings.series_bytes_max).or(memory_limiter::is_exhausted().then_some(0))
    }

    /// Whether samples may be older than [`crate::ingest::bounds::Bounds::while_full`] allows.
    pub fn takes_backfill(&self, node: &Node) -> bool {
        node.series_bytes() < self.settings.series_bytes_max && !self.is_full_elsewhere()
    }

    /// The reserve for a write, at this node's level.
    pub fn reserve(&self, node: &Node, shards: u32, origins: &Arc<Origins>) -> Reserve {
        Reserve { allowances: Arc::clone(&self.allowances), origins: Arc::clone(origins), level: self.reserve_level(node, shards), shards }
    }

    /// What is left of this node's reserve.
    pub fn reserve_level(&self, node: &Node, shards: u32) -> ReserveLevel {
        let excess = self.excess_bytes(node).or(self.is_full_elsewhere().then_some(0));
        let of_series = excess.unwrap_or(0) as f64 / (self.settings.series_bytes_max / RESERVE_DIVISOR).max(1) as f64;
        let used = match (memory_limiter::is_above_hard_limit(), memory_limiter::is_exhausted() || self.is_full_elsewhere()) {
            (true, _) => 1.0,
            (_, true) => of_series.max(FREE_PART),
            _ => of_series,
        };
        // With memory left, it is a limit on the number of series that was reached.
        let replicas = (0..shards).filter_map(|shard| excess.and_then(|_| node.replica(shard)));
        let remaining_count = replicas.map(|replica| self.remaining_count(&replica, shards)).min().unwrap_or(0);
        ReserveLevel { used, remaining_count }
    }

    /// Whether there are limits by selector.
    pub fn has_selectors(&self) -> bool {
        !self.settings.by_selector.is_empty()
    }

    /// What each selector's limit still allows, for one request. A shard without a local replica is assumed to be as full as a local one.
    pub fn selector_quotas<'a>(&'a self, replica_of: impl Fn(ShardId) -> Option<Arc<Shard>> + 'a, shards: u32) -> SelectorQuotas<'a> {
        let any = move |shard| replica_of(shard).or_else(|| (0..shards).find_map(&replica_of));
        SelectorQuotas {
            limits: &self.settings.by_selector,
            slow_counts: &self.slow_counts,
            replica_of: Box::new(any),
            shards,
            remaining: HashMap::new(),
            entered: HashSet::new(),
        }
    }
}

/// Where a shard's leader refuses all new series, whatever their sender has checked: beyond the reserve, and the writes in progress.
pub fn leader_bytes_max(settings: &SeriesLimitSettings) -> usize {
    settings.series_bytes_max.saturating_add(settings.series_bytes_max / RESERVE_DIVISOR + memory_limiter::capped(64 << 20, 64))
}

/// One shard's share of a cluster-wide limit; at least one.
fn share_of(limit: usize, shards: u32) -> usize {
    (limit / shards.max(1) as usize).max(1)
}

/// How many more series each selector's limit allows, during one request.
pub struct SelectorQuotas<'a> {
    limits: &'a [BySelector<usize>],
    replica_of: Box<dyn Fn(ShardId) -> Option<Arc<Shard>> + 'a>,
    shards: u32,
    slow_counts: &'a SlowCounts,
    remaining: HashMap<QuotaKey, usize>,
    entered: HashSet<SeriesHash>,
}

impl SelectorQuotas<'_> {
    /// Counts a new series, once. Fails with the selector whose limit is reached.
    pub fn enter(&mut self, shard: ShardId, hash: SeriesHash, canonical: &[u8]) -> Result<(), &str> {
        if self.entered.contains(&hash) {
            return Ok(());
        }
        let covering = Vec::from_iter(BySelector::covering(self.limits, canonical));
        for &(at, limit) in &covering {
            let (replica_of, shards) = (&self.replica_of, self.shards);
            let count = || {
                let (now_ms, timer) = (clock::now_ms(), CpuTimer::start());
                let living =
                    replica_of(shard).map_or(0, |replica| replica.count_with_new(&limit.matchers, now_ms - ACTIVE_WINDOW_MS, now_ms));
                (share_of(limit.value, shards).saturating_sub(living as usize), timer.elapsed())
            };
            let remaining =
                self.remaining.entry((at, shard)).or_insert_with(|| self.slow_counts.remaining((at, shard), Instant::now(), count));
            match remaining.checked_sub(1) {
                Some(left) => *remaining = left,
                None => return Err(&limit.selector),
            }
        }
        covering.iter().for_each(|(at, _)| self.slow_counts.take_one((*at, shard)));
        self.entered.insert(hash);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_count_is_reused_and_one_write_repeats_it() {
        let (counts, key, start, slow) = (SlowCounts::default(), (0, 0), Instant::now(), 2 * QUICK_COUNT);
        let counted = [(9, QUICK_COUNT), (8, slow), (0, slow)].map(|count| counts.remaining(key, start, || count));
        assert_eq!(counted, [9, 8, 8]);
        counts.take_one(key);
        let later = start + slow * COUNT_REUSE_FACTOR;
        let count = || {
            assert_eq!(counts.remaining(key, later, || (0, slow)), 7);
            (3, slow)
        };
        assert_eq!(counts.remaining(key, later, count), 3);
    }
}
