//! Limits on the cluster's series: in total, new per day, by selector, and by memory. If a sender puts a request id into a label, its new
//! series are rejected and existing series are unaffected.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use raft::Node;
use storage::labels::{SeriesHash, SeriesId, ShardId};
use storage::{Shard, UNKNOWN_SERIES};

use crate::clock;
use crate::config::{BySelector, SeriesLimitSettings};
use crate::system::process_stats::memory_limit_bytes;

/// The id that marks a new series beyond the limits. No shard has this many series.
pub const OVER_LIMIT: SeriesId = UNKNOWN_SERIES - 1;

/// A series with a sample within this time is active. The time is widened to the UTC days that it touches.
const ACTIVE_WINDOW_MS: i64 = 3_600_000;

/// The series limits. Each shard gets an equal share of each, because series are spread evenly.
#[derive(Debug)]
pub struct SeriesLimits {
    settings: SeriesLimitSettings,
}

impl SeriesLimits {
    pub fn new(mut settings: SeriesLimitSettings) -> SeriesLimits {
        if settings.series_bytes_max == 0 {
            settings.series_bytes_max = memory_limit_bytes().map_or(usize::MAX, |bytes| bytes as usize / 2);
        }
        SeriesLimits { settings }
    }

    /// Fills `ids` with the ids of a shard's series, in the order of `hashes`: [`UNKNOWN_SERIES`] for a new series, [`OVER_LIMIT`] for one
    /// beyond the cluster-wide limits.
    pub fn look_up(&self, node: &Node, replica: &Shard, shards: u32, hashes: &[SeriesHash], ids: &mut Vec<SeriesId>) {
        replica.lookup(hashes, ids);
        let SeriesLimitSettings { series_max, new_series_max, .. } = self.settings;
        if !ids.contains(&UNKNOWN_SERIES) {
            return;
        }
        let share = |limit| share_of(limit, shards);
        let now_ms = clock::now_ms();
        let mut remaining = if self.excess_bytes(node).is_none() { usize::MAX } else { 0 };
        if series_max > 0 {
            remaining = remaining.min(share(series_max).saturating_sub(replica.count(&[], now_ms - ACTIVE_WINDOW_MS, now_ms) as usize));
        }
        if new_series_max > 0
            && let Some(new_series) = replica.new_series_count(now_ms)
        {
            remaining = remaining.min(share(new_series_max).saturating_sub(new_series as usize));
        }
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

    /// `ingest.series_bytes_max`, with its default resolved.
    pub fn bytes_max(&self) -> usize {
        self.settings.series_bytes_max
    }

    /// By how much this node's series exceed `ingest.series_bytes_max`; `None` while they are within it.
    pub fn excess_bytes(&self, node: &Node) -> Option<usize> {
        let replicas = (0..node.shard_map().shard_count()).filter_map(|shard| node.replica_for_lookups(shard));
        replicas.map(|local| local.series_bytes()).sum::<usize>().checked_sub(self.settings.series_bytes_max)
    }

    /// Whether this node's series exceed `ingest.series_bytes_max` by more than a quarter, which is the reserve for series that are exempt
    /// from the limits.
    pub fn is_reserve_used_up(&self, node: &Node) -> bool {
        self.excess_bytes(node).is_some_and(|excess| excess > self.settings.series_bytes_max / 4)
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
            replica_of: Box::new(any),
            shards,
            remaining: HashMap::new(),
            entered: HashSet::new(),
        }
    }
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
    /// By limit and shard.
    remaining: HashMap<(usize, ShardId), usize>,
    entered: HashSet<SeriesHash>,
}

impl SelectorQuotas<'_> {
    /// Counts a new series, once. Fails with the selector whose limit is reached.
    pub fn enter(&mut self, shard: ShardId, hash: SeriesHash, canonical: &[u8]) -> Result<(), &str> {
        if self.entered.contains(&hash) {
            return Ok(());
        }
        for (at, limit) in BySelector::covering(self.limits, canonical) {
            let (replica_of, shards) = (&self.replica_of, self.shards);
            let remaining = self.remaining.entry((at, shard)).or_insert_with(|| {
                let now_ms = clock::now_ms();
                let living =
                    replica_of(shard).map_or(0, |replica| replica.count_with_new(&limit.matchers, now_ms - ACTIVE_WINDOW_MS, now_ms));
                share_of(limit.value, shards).saturating_sub(living as usize)
            });
            match remaining.checked_sub(1) {
                Some(left) => *remaining = left,
                None => return Err(&limit.selector),
            }
        }
        self.entered.insert(hash);
        Ok(())
    }
}
