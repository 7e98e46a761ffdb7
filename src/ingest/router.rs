//! Decides where the samples of a decoded request go, and which are rejected before they reach a shard. It owns what outlives a request:
//! the series cache, the series limits and the metadata that was sent. The work on one request is in [`routed`].

mod series_cache;
mod sent_metadata;
mod routed;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use formats::columns::SampleColumns;
use futures::future::join_all;
use raft::Node;
use storage::batch::ConflictPolicy;
use storage::labels::{SeriesHash, SeriesId, ShardId};

use crate::clock;
use crate::config::{BySelector, IngestSettings};
use crate::ingest::bounds::Bounds;
use crate::ingest::budget::{OverBudget, WriteMemory};
use crate::ingest::origin::Origins;
use crate::ingest::series_limit::{self, OVER_LIMIT, SeriesLimits};
use crate::ingest::series_reserve::ReserveLevel;
use crate::ingest::shard_encoder::ShardBatch;
use crate::ingest::topology::Topology;
use crate::ingest::write_report::WriteFailure;
use crate::peers::Peers;
use crate::self_metrics::SelfMetrics;
use routed::WithLabels;
pub use routed::{Admission, Routed};
use sent_metadata::SentMetadata;
use series_cache::{KeyHasher, SeriesCache};

/// Timeout for looking up series ids on another node. On timeout the series are sent with their labels.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// The memory that routing needs for each series that is not in the cache: indexes, keys, hashes.
const ROUTING_BYTES: usize = 64;
/// If a request has more new series than this, their ids are left for the next request to look up on a blocking thread.
const REMEMBERED_MAX: usize = 4096;

/// How long samples are kept.
pub struct Retention {
    /// Older samples are rejected.
    pub longest: Duration,
    /// Series with a shorter retention. Their older samples are dropped without an error.
    pub by_selector: Vec<BySelector<Duration>>,
}

/// The shards that had no room for the new series of a write, and what they get instead.
#[derive(Clone)]
pub struct FullShards {
    pub shards: Vec<ShardId>,
    /// See [`series_limit::ration`].
    pub reserve_used: f64,
    /// Whether they take only what [`Bounds::while_full`] allows.
    pub refuses_backfill: bool,
}

/// One per node. The writer calls [`Router::route`], [`Router::look_up_elsewhere`] and [`Router::encode`]: three calls, because the second
/// waits for other nodes, and the others may need a blocking thread. Depending on the shards' answers, the commit calls
/// [`Router::encode_again`], the same three steps for [`FullShards`], and [`Router::remember`].
pub struct Router {
    node: Arc<Node>,
    peers: Peers,
    settings: IngestSettings,
    limits: Arc<SeriesLimits>,
    retention: Retention,
    metrics: Arc<SelfMetrics>,
    cache: Arc<SeriesCache>,
    sent_metadata: SentMetadata,
    hasher: KeyHasher,
}

impl Router {
    pub fn new(
        node: Arc<Node>,
        peers: Peers,
        settings: IngestSettings,
        limits: Arc<SeriesLimits>,
        retention: Retention,
        metrics: Arc<SelfMetrics>,
    ) -> Router {
        let (cache, sent_metadata) = (Arc::new(SeriesCache::new(settings.series_cache_entries)), SentMetadata::new());
        Router { node, peers, settings, limits, retention, metrics, cache, sent_metadata, hasher: KeyHasher::random() }
    }

    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Finds the shard of each series, and its id if the cache or a local replica has it. `body` is what the columns point into,
    /// and `may_be_ha_pair` whether a sender may be one of an HA pair. The request's memory is counted in `memory`.
    ///
    /// Errors: the budget is used up, or the request turns out to be malformed.
    pub fn route(
        &self,
        (mut columns, body): (SampleColumns, Bytes),
        topology: Topology,
        origins: &Arc<Origins>,
        may_be_ha_pair: bool,
        memory: &WriteMemory,
    ) -> Result<Routed, WriteFailure> {
        let (start, body_bytes) = (Instant::now(), body.len());
        let needed = |columns: &SampleColumns| body_bytes + columns.bytes() + columns.series_count() * ROUTING_BYTES;
        // Releases the decoder's temporary memory. Fails if the decoder was refused any memory.
        memory.resize(needed(&columns))?;
        let dedup = Some(&self.settings.dedup).filter(|dedup| may_be_ha_pair && !dedup.interval.is_zero());
        dedup.inspect(|dedup| columns.leave_out(Arc::clone(&dedup.label)));
        let recent = Bounds::while_full(self.retention.longest, &self.settings);
        let bounds = if self.limits.takes_backfill(&self.node) { Bounds::now(self.retention.longest, &self.settings) } else { recent };
        let mut routed = Routed::new(columns, body, topology, bounds, &self.cache, &self.hasher)?;
        let old = bounds.oldest_ms..recent.oldest_ms;
        routed.is_backfill = !old.is_empty() && routed.columns().timestamps.iter().any(|time| old.contains(time));
        routed.begin_refusals(origins.part_starts());
        dedup.inspect(|dedup| routed.find_ha_replicas(dedup.interval));
        // A request that was decoded again may need more.
        memory.resize(needed(routed.columns()))?;
        routed.reserve = (routed.cache_misses() > 0).then(|| self.limits.reserve(topology.shards, origins));
        routed.resolve(&self.cache, memory, |shard, hashes, ids| self.look_up_here(shard, hashes, ids))?;
        routed.leave_out_expired(&self.retention.by_selector, clock::earliest_now_ms());
        self.metrics.ingest.route.observe_since(start);
        let misses = routed.cache_misses() as u64;
        if misses > 0 && self.cache.needs_growth() {
            self.cache.grow_to_fit(self.live_series(topology));
        }
        self.metrics.ingest.series_cache_misses.add(misses);
        self.metrics.ingest.series_cache_hits.add(routed.columns().series_count() as u64 - misses);
        Ok(routed)
    }

    fn look_up_here(&self, shard: ShardId, hashes: &[SeriesHash], ids: &mut Vec<SeriesId>) -> Option<ReserveLevel> {
        let replica = self.node.replica_for_lookups(shard)?;
        Some(self.limits.look_up(&self.node, &replica, self.node.shard_map().shard_count(), hashes, ids))
    }

    /// `None` if no replica answers in time.
    async fn look_up_at_peer(&self, shard: ShardId, hashes: &[SeriesHash]) -> Option<(Vec<SeriesId>, ReserveLevel)> {
        match tokio::time::timeout(LOOKUP_TIMEOUT, self.peers.lookup(shard, hashes)).await {
            Ok(Ok((ids, answer))) => {
                return Some((ids, ReserveLevel { used: answer.reserve_used, remaining_count: answer.remaining_count as usize }));
            }
            Ok(Err(error)) => tracing::debug!(shard, %error, "look up series at another node"),
            Err(_) => tracing::debug!(shard, "no node answered a series lookup in time"),
        }
        None
    }

    /// Looks up ids for all shards without a local replica, in parallel. Series of shards that do not respond are sent with labels.
    /// Returns whether all have responded.
    pub async fn look_up_elsewhere(&self, routed: &mut Routed, full: Option<&FullShards>) -> bool {
        let parts = std::mem::take(&mut routed.open_lookups);
        let answers = join_all(parts.iter().map(|part| self.look_up_at_peer(part.shard, &part.hashes))).await;
        for (part, answer) in parts.into_iter().zip(answers) {
            match answer {
                Some((mut ids, level)) => {
                    let level = full.map_or(level, |full| series_limit::ration(&mut ids, level, full.reserve_used));
                    routed.learn(&self.cache, &part, &ids, level);
                }
                None => routed.open_lookups.push(part),
            }
        }
        routed.open_lookups.is_empty()
    }

    /// Whether another node's replica of the shard has room for a new series. `None` if none answers in time.
    pub async fn has_room_elsewhere(&self, shard: ShardId) -> Option<bool> {
        const NEW_SERIES: [SeriesHash; 1] = [0];
        Some(self.look_up_at_peer(shard, &NEW_SERIES).await?.0 != [OVER_LIMIT])
    }

    /// Whether [`Self::encode`] may count series in the index, which can take long however small the request is.
    pub fn checks_selector_limits(&self, routed: &Routed) -> bool {
        self.limits.has_selectors() && routed.cache_misses() > 0
    }

    /// Applies the selector limits and time bounds, and returns batches of the remaining samples, ordered by shard.
    pub fn encode(&self, routed: &mut Routed, conflicts: ConflictPolicy, memory: &WriteMemory) -> Result<Vec<ShardBatch>, OverBudget> {
        if self.checks_selector_limits(routed) {
            let mut quotas = self.limits.selector_quotas(|shard| self.node.replica(shard), routed.topology.shards);
            routed.limit_new_series(|shard, hash, canonical| quotas.enter(shard, hash, canonical).map_err(str::to_owned));
        }
        let start = Instant::now();
        routed.refuse_out_of_bounds();
        routed.refuse_exemplars();
        let batches = routed.encode(conflicts, memory, |metadata| !self.sent_metadata.knows(metadata));
        self.metrics.ingest.route.observe_since(start);
        batches
    }

    /// Encodes a shard's part with labels, after the shard has reported unknown ids: their series were removed.
    pub fn encode_again(
        &self,
        routed: &Routed,
        shard: ShardId,
        conflicts: ConflictPolicy,
        memory: &WriteMemory,
    ) -> Result<Vec<ShardBatch>, OverBudget> {
        self.metrics.ingest.unknown_series_retries.add(1);
        storage::block_in_place(|| {
            self.cache.clear();
            routed.encode_shard(shard, WithLabels::All, conflicts, memory)
        })
    }

    /// Rations the new series of full shards. Like [`Self::route`], it may leave lookups for [`Self::look_up_elsewhere`].
    pub fn route_for_full_shards(&self, routed: &mut Routed, full: &FullShards) {
        routed.resolve_again(&self.cache, &full.shards, |shard, hashes, ids| {
            let level = self.look_up_here(shard, hashes, ids)?;
            Some(series_limit::ration(ids, level, full.reserve_used))
        });
    }

    /// Returns the batches of each of the shards, with all of its part that is not rejected.
    pub fn encode_for_full_shards(
        &self,
        routed: &mut Routed,
        full: &FullShards,
        conflicts: ConflictPolicy,
        memory: &WriteMemory,
    ) -> Result<Vec<Vec<ShardBatch>>, OverBudget> {
        if full.refuses_backfill {
            routed.refuse_backfill(&full.shards, Bounds::while_full(self.retention.longest, &self.settings));
        }
        full.shards.iter().map(|shard| routed.encode_shard(*shard, WithLabels::New, conflicts, memory)).collect()
    }

    /// Caches the metadata and the new series ids of a committed request.
    pub fn remember(&self, routed: &mut Routed) {
        self.sent_metadata.remember(&routed.columns().metadata);
        if routed.cache_misses() <= REMEMBERED_MAX {
            routed.remember_new(&self.cache, |shard, hashes, ids| {
                self.node.replica_for_lookups(shard)?.lookup(hashes, ids);
                Some(ReserveLevel::default())
            });
        }
    }

    /// Estimates the number of series in the cluster from the local replicas: series are spread evenly over the shards.
    fn live_series(&self, topology: Topology) -> usize {
        let replicas: Vec<_> = (0..topology.shards).filter_map(|shard| self.node.replica(shard)).collect();
        let series: u64 = replicas.iter().map(|replica| replica.series_count()).sum();
        match replicas.len() {
            // Without a local replica there is no estimate.
            0 => self.settings.series_cache_entries,
            // Each server of an HA pair sends its own label sets.
            known => series as usize * topology.shards as usize / known * if self.settings.dedup.interval.is_zero() { 1 } else { 2 },
        }
    }
}
