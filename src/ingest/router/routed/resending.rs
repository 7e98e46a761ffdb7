//! Prepares a shard's part to be sent again: after the shard has reported unknown ids, or its leader has no memory for series.

use std::collections::BTreeMap;

use storage::UNKNOWN_SERIES;
use storage::batch::ConflictPolicy;
use storage::labels::{self, ShardId};

use super::exemplars::Exemplars;
use super::{LocalLookup, Routed};
use crate::ingest::bounds::Bounds;
use crate::ingest::budget::{OverBudget, WriteMemory};
use crate::ingest::refusals::RefusalCause;
use crate::ingest::router::series_cache::SeriesCache;
use crate::ingest::shard_encoder::{ShardBatch, ShardEncoder};

/// Which series are sent with their labels.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WithLabels {
    New,
    All,
}

impl Routed {
    /// Looks up the new series of these shards again: earlier batches may have created some.
    pub(in crate::ingest::router) fn resolve_again(&mut self, cache: &SeriesCache, shards: &[ShardId], lookup: impl LocalLookup) {
        self.open_lookups = self.look_up(cache, |shard, hashes, ids| shards.contains(&shard).then(|| lookup(shard, hashes, ids)).flatten());
        self.open_lookups.retain(|part| shards.contains(&part.shard));
    }

    /// Rejects the samples of these shards that are older than `recent` allows. No other shard may be sent a batch afterwards.
    pub(in crate::ingest::router) fn refuse_backfill(&mut self, shards: &[ShardId], recent: Bounds) {
        if !std::mem::take(&mut self.is_backfill) {
            return;
        }
        let mut oldest = BTreeMap::from_iter(self.kept_shorter.iter().copied());
        for series in 0..self.columns.series_count() {
            let bounds = self.bounds_of(series);
            let is_too_old = |t| t < recent.oldest_ms && bounds.contain(t);
            if shards.contains(&self.locations[series].shard)
                && self.refuse_times(RefusalCause::TooOld, series, is_too_old, recent.too_old_reason)
            {
                oldest.insert(series as u32, recent.oldest_ms);
            }
        }
        self.kept_shorter = Vec::from_iter(oldest);
    }

    /// Encodes all of a shard's part that is not rejected.
    pub(in crate::ingest::router) fn encode_shard(
        &self,
        shard: ShardId,
        with_labels: WithLabels,
        policy: ConflictPolicy,
        memory: &WriteMemory,
    ) -> Result<Vec<ShardBatch>, OverBudget> {
        let mut encoder = ShardEncoder::new(shard, self.topology.shards, policy, memory);
        let (exemplars, mut pairs, mut canonical) = (Exemplars::new(self), Vec::new(), Vec::new());
        for (series, location) in self.locations.iter().enumerate().filter(|(_, location)| location.shard == shard) {
            canonical.clear();
            if with_labels == WithLabels::New && location.series != UNKNOWN_SERIES {
                self.append(&mut encoder, series, None, true, &exemplars);
            } else if self.columns.labels(&self.body, series, &mut pairs).is_ok()
                && labels::canonicalize(&mut pairs, &mut canonical).is_ok()
            {
                self.append(&mut encoder, series, Some(&canonical), true, &exemplars);
            }
        }
        // It may have been in a batch that was not sent.
        let metadata = self.columns.metadata.iter().filter(|metadata| self.topology.shard_of_metric(&metadata.metric) == Some(shard));
        metadata.for_each(|metadata| encoder.push_metadata(metadata));
        encoder.finish()
    }
}
