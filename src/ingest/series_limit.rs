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
/// During a [`memory_limiter::shortage`], series may grow by `memory_limit` divided by this, so that a peak does not refuse ordinary churn.
const SHORTAGE_DIVISOR: usize = 64;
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
    /// The last [`memory_limiter::shortage`] that a write has met, and the bytes of all series at that moment.
    before_shortage: Mutex<(u64, usize)>,
    settings: SeriesLimitSettings,
}

impl SeriesLimits {
    pub fn new(settings: SeriesLimitSettings) -> SeriesLimits {
        let allowance = memory_limiter::capped(settings.series_bytes_max, 3) / ALLOWANCE_DIVISOR;
        let (slow_counts, before_shortage) = Default::default();
        SeriesLimits { slow_counts, allowances: Arc::new(Allowances::new(allowance)), before_shortage, settings }
    }

    fn reserve_bytes(&self) -> f64 {
        (self.settings.series_bytes_max / RESERVE_DIVISOR).max(1) as f64
    }

    /// Where a shard's leader refuses new series that have no allowance.
    pub fn bytes_max_without_allowance(&self) -> usize {
        self.settings.series_bytes_max.saturating_add((self.reserve_bytes() * FREE_PART) as usize)
    }

    /// Fills `ids` with the ids of a shard's series, in the order of `hashes`: [`UNKNOWN_SERIES`] for a new series, [`OVER_LIMIT`] for one
    /// beyond the cluster-wide limits. Returns what the reserve has left for the latter.
    pub fn look_up(&self, node: &Node, replica: &Shard, shards: u32, hashes: &[SeriesHash], ids: &mut Vec<SeriesId>) -> ReserveLevel {
        replica.lookup(hashes, ids);
        if !ids.contains(&UNKNOWN_SERIES) {
            return ReserveLevel::default();
        }
        let remaining_count = self.remaining_count(replica, shards);
        if let Some(used) = self.reserve_used(node) {
            mark_new_series(ids);
            return ReserveLevel { used, remaining_count };
        }
        if remaining_count < ids.len() {
            // A series may occur in a request many times.
            let mut entered = HashSet::new();
            for (id, hash) in ids.iter_mut().zip(hashes).filter(|(id, _)| **id == UNKNOWN_SERIES) {
                if entered.len() < remaining_count {
                    entered.insert(*hash);
                } else if !entered.contains(hash) {
                    *id = OVER_LIMIT;
                }
            }
        }
        ReserveLevel::default()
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

    /// See [`ReserveLevel::used`]. `None` while this node's series are within `ingest.series_bytes_max`, and the process has memory.
    pub fn reserve_used(&self, node: &Node) -> Option<f64> {
        let bytes = node.series_bytes();
        let used = bytes.checked_sub(self.settings.series_bytes_max).map(|excess| excess as f64 / self.reserve_bytes());
        match (memory_limiter::admits_no_series(), memory_limiter::is_exhausted() || self.have_outgrown_shortage(bytes)) {
            (true, _) => Some(1.0),
            (_, true) => Some(used.unwrap_or(0.0).max(FREE_PART)),
            _ => used,
        }
    }

    /// Series stay until they expire. So on a node that other stores have filled they stop early, and leave memory for seals and the log.
    fn have_outgrown_shortage(&self, bytes: usize) -> bool {
        let Some(shortage) = memory_limiter::shortage() else { return false };
        let mut before = self.before_shortage.lock();
        if before.0 != shortage {
            *before = (shortage, bytes);
        }
        bytes.saturating_sub(before.1) > memory_limiter::limit() / SHORTAGE_DIVISOR
    }

    /// Whether samples may be older than [`crate::ingest::bounds::Bounds::while_full`] allows.
    pub fn takes_backfill(&self, node: &Node) -> bool {
        node.series_bytes() < self.settings.series_bytes_max
    }

    /// The reserve for a write.
    pub fn reserve(&self, shards: u32, origins: &Arc<Origins>) -> Reserve {
        Reserve { allowances: Arc::clone(&self.allowances), origins: Arc::clone(origins), shards }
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

fn mark_new_series(ids: &mut [SeriesId]) {
    ids.iter_mut().filter(|id| **id == UNKNOWN_SERIES).for_each(|id| *id = OVER_LIMIT);
}

/// Corrects the result of [`SeriesLimits::look_up`] for a shard whose leader has refused the write for lack of memory: the replica may lag,
/// or count less than the leader. All new series then need the reserve, of which at least the part `used` counts as used.
pub fn ration(ids: &mut [SeriesId], level: ReserveLevel, used: f64) -> ReserveLevel {
    let remaining_count = if ids.contains(&OVER_LIMIT) { level.remaining_count } else { usize::MAX };
    mark_new_series(ids);
    ReserveLevel { used: level.used.max(used), remaining_count }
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
    fn rationing_lifts_no_limit_on_the_number_of_series() {
        let rationed = |mut ids: [SeriesId; 2]| {
            let level = ration(&mut ids, ReserveLevel::default(), FREE_PART);
            (ids, level.used, level.remaining_count)
        };
        assert_eq!(rationed([7, UNKNOWN_SERIES]), ([7, OVER_LIMIT], FREE_PART, usize::MAX));
        assert_eq!(rationed([OVER_LIMIT, UNKNOWN_SERIES]), ([OVER_LIMIT; 2], FREE_PART, 0));
    }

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
