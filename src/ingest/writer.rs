//! The write gateway: turns the body of one request into an acknowledged write on every shard that it touches.
//!
//! Decompressing, decoding and routing run as one job on a blocking thread, encoding as another (inline for small requests). At most one job
//! runs per core, so that parsing cannot starve other work. Then all shards are written in parallel, and their outcomes merged into one report.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use formats::columns::SampleColumns;
use formats::decode_error::DecodeError;
use futures::future::join_all;
use parking_lot::Mutex;
use raft::{Node, Space, Written};
use storage::batch::{BatchBuilder, ConflictPolicy, Deletion};
use storage::labels::ShardId;
use storage::{HashKey, PartOutcome};
use tokio::runtime::Handle;

use crate::clock;
use crate::config::{BySelector, IngestSettings};
use crate::fairness::{Client, FairSemaphore, Permit};
use crate::ingest::budget::{ByteBudget, Reservation};
use crate::ingest::origin::Origins;
use crate::ingest::refusal_log::RefusalLog;
use crate::ingest::router::{Bounds, Routed, ShardLookup, Topology};
use crate::ingest::sent_metadata::SentMetadata;
use crate::ingest::series_cache::SeriesCache;
use crate::ingest::series_limit::SeriesLimits;
use crate::ingest::shard_encoder::{ShardBatch, by_shard};
use crate::ingest::stage::Stage;
use crate::ingest::write_report::{ShardEntry, WriteFailure, WriteReport, is_accounted, merge, unaccounted, unavailable};
use crate::peers::Peers;
use crate::self_metrics::SelfMetrics;
use crate::system::inline_pause::InlinePause;

/// Limit on the bytes of all `SampleColumns` that are pooled for reuse.
const POOLED_BYTES_MAX: usize = 64 << 20;
/// Limit on the number of pooled `SampleColumns`.
const POOLED_MAX: usize = 64;
/// Queue length per slot. One client may use three quarters of the queue.
const WAITING_FACTOR: usize = 14;
/// Timeout for looking up series ids on another node. On timeout the series are sent with their labels.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// The memory that routing needs for each series that is not in the cache: indexes, keys, hashes.
const ROUTING_BYTES: usize = 64;
/// If a request has more new series than this, their ids are left for the next request to look up on a blocking thread.
const REMEMBERED_MAX: usize = 4096;
/// A request that holds more memory is encoded on a blocking thread: it would take milliseconds.
const ENCODED_INLINE_BYTES_MAX: usize = 2 << 20;

const DISK_FULL: &str = "the disk of this node is nearly full (storage.free_bytes_min); try again, or another node";

/// How a protocol's writes are handled. Under all rules, valid samples are stored even if others are rejected.
#[derive(Clone, Copy, Debug)]
pub struct WriteRules {
    pub conflicts: ConflictPolicy,
    /// Whether a second value for one timestamp counts as a lost sample. It does not where a scrape or an evaluation may be repeated.
    pub reports_conflicts: bool,
    /// Whether the sender may be one of an HA pair (`ingest.dedup_interval`).
    pub has_pairs: bool,
}

/// How long samples are kept.
pub struct Retention {
    /// Older samples are rejected.
    pub longest: Duration,
    /// Series with a shorter retention. Their older samples are dropped without an error.
    pub by_selector: Vec<BySelector<Duration>>,
}

fn too_many_writes() -> WriteFailure {
    WriteFailure::Unavailable("too many writes under way (ingest.concurrency); try again".to_string())
}

/// The write gateway; one per node.
pub struct Writer {
    node: Arc<Node>,
    peers: Peers,
    settings: IngestSettings,
    retention: Retention,
    metrics: Arc<SelfMetrics>,
    cache: SeriesCache,
    limits: Arc<SeriesLimits>,
    sent_metadata: SentMetadata,
    /// A per-process key, so that senders cannot construct collisions of the raw label hash.
    secret: u64,
    columns: Mutex<Vec<SampleColumns>>,
    budget: Arc<ByteBudget>,
    /// The write slots. A client's small and large requests queue separately.
    places: Arc<FairSemaphore<(Client, Stage)>>,
    /// Limits concurrent parse jobs.
    parsers: Arc<FairSemaphore<Client>>,
    /// The same for small requests, during a `pause`.
    small_parsers: Arc<FairSemaphore<Client>>,
    /// The runtime whose blocking threads parse. The query threads have a lower priority, which would slow writes by a tenth.
    parser_runtime: Handle,
    pause: InlinePause,
    refusals: Arc<RefusalLog>,
}

impl Writer {
    pub fn new(
        node: Arc<Node>,
        peers: Peers,
        settings: IngestSettings,
        limits: Arc<SeriesLimits>,
        retention: Retention,
        refusals: Arc<RefusalLog>,
        parser_runtime: Handle,
    ) -> Writer {
        let metrics = Arc::clone(refusals.metrics());
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        Writer {
            cache: SeriesCache::new(settings.series_cache_entries),
            budget: ByteBudget::new(settings.bytes_in_flight_max),
            sent_metadata: SentMetadata::new(),
            places: FairSemaphore::new(settings.concurrency, settings.concurrency * WAITING_FACTOR),
            // Only requests that have a slot wait here.
            parsers: FairSemaphore::new(cores, usize::MAX),
            small_parsers: FairSemaphore::new(cores, usize::MAX),
            parser_runtime,
            pause: InlinePause::default(),
            secret: rand::random(),
            refusals,
            columns: Mutex::new(Vec::new()),
            node,
            limits,
            peers,
            settings,
            retention,
            metrics,
        }
    }

    /// The memory budget of all write requests. Bodies count against it before they reach the writer.
    pub fn budget(&self) -> &Arc<ByteBudget> {
        &self.budget
    }

    /// The record of rejected samples, for callers that reject samples before they reach the writer.
    pub fn refusals(&self) -> &Arc<RefusalLog> {
        &self.refusals
    }

    /// Writes one request and records its rejected samples. `parse` decodes the raw body into columns and returns the uncompressed body,
    /// which the columns point into. `claimed_bytes` is the uncompressed size, if the body declares it.
    pub async fn write<P>(
        self: &Arc<Self>,
        origins: Origins,
        body: Bytes,
        claimed_bytes: Option<usize>,
        rules: WriteRules,
        parse: P,
    ) -> Result<WriteReport, WriteFailure>
    where
        P: FnOnce(Bytes, &mut SampleColumns) -> Result<Bytes, DecodeError> + Send + 'static,
    {
        self.metrics.ingest.requests.add(1);
        let _in_flight = self.metrics.ingest.in_flight.enter();
        if self.node.space() != Space::Ample {
            self.metrics.ingest.requests_unavailable.add(1);
            return Err(WriteFailure::Unavailable(DISK_FULL.to_string()));
        }
        let deadline = Instant::now() + self.settings.timeout;
        let stage = Stage::of(claimed_bytes);
        let _place = self.place(origins.client(), stage, deadline).await?;
        let result = self.write_in_place(&origins, body, claimed_bytes, rules, parse, deadline).await;
        match (&result, origins.all()) {
            (Ok(report), origins) => self.refusals.record(origins, &report.refusals),
            // The sender retries, and rejections are recorded then.
            (Err(WriteFailure::Unavailable(_)), _) => self.metrics.ingest.requests_unavailable.add(1),
            (Err(WriteFailure::Decode(error)), [origin]) => self.refusals.record_request(origin, error.cause(), &error.to_string()),
            (Err(_), _) => {}
        }
        result
    }

    async fn place(&self, client: &Client, stage: Stage, deadline: Instant) -> Result<Permit<(Client, Stage)>, WriteFailure> {
        match tokio::time::timeout_at(deadline.into(), self.places.acquire((client.clone(), stage))).await {
            Ok(Ok(place)) => Ok(place),
            _ => Err(too_many_writes()),
        }
    }

    async fn write_in_place<P>(
        self: &Arc<Self>,
        origins: &Origins,
        body: Bytes,
        claimed_bytes: Option<usize>,
        rules: WriteRules,
        parse: P,
        deadline: Instant,
    ) -> Result<WriteReport, WriteFailure>
    where
        P: FnOnce(Bytes, &mut SampleColumns) -> Result<Bytes, DecodeError> + Send + 'static,
    {
        let topology = self.topology()?;
        let (mut routed, foreign, reservation) = self.parse_and_route(origins, body, claimed_bytes, topology, rules, parse).await?;
        let silent = self.look_up_elsewhere(&mut routed, &foreign).await;
        let rules = if routed.columns().must_not_replace { WriteRules { conflicts: ConflictPolicy::Reject, ..rules } } else { rules };
        let (writer, is_large) = (Arc::clone(self), reservation.bytes() > ENCODED_INLINE_BYTES_MAX);
        let encode = move || (writer.encode(&mut routed, &silent, topology, rules), routed, reservation);
        let ((batches, exemplars), mut routed, _reservation) =
            if is_large { self.aside(&self.parsers, origins.client(), encode).await? } else { encode() };
        let report = self.commit(&routed, batches, &exemplars, rules, deadline).await;
        if report.is_ok() {
            self.sent_metadata.remember(&routed.columns().metadata);
            if routed.cache_misses() <= REMEMBERED_MAX {
                routed.remember_new(&self.cache, |shard, hashes, ids| {
                    self.node.replica_for_lookups(shard).map(|replica| replica.lookup(hashes, ids)).is_some()
                });
            }
        }
        self.keep(routed.into_columns());
        report
    }

    /// Rejects what may not be stored. Returns the batches, and the number of exemplars for each shard.
    fn encode(&self, routed: &mut Routed, silent: &[ShardId], topology: Topology, rules: WriteRules) -> (Vec<ShardBatch>, Vec<u64>) {
        if self.limits.has_selectors() && routed.cache_misses() > 0 {
            let mut rooms = self.limits.rooms(|shard| self.node.replica(shard), topology.shards);
            routed.limit_newcomers(silent, |shard, hash, canonical| rooms.enter(shard, hash, canonical).map_err(str::to_owned));
        }
        let start = Instant::now();
        routed.refuse_out_of_bounds();
        let exemplars = routed.refuse_exemplars(topology);
        let batches = routed.encode(rules.conflicts, topology, |metadata| !self.sent_metadata.knows(metadata));
        self.metrics.ingest.route.observe_since(start);
        (batches, exemplars)
    }

    /// Runs `job` on a blocking thread once the client has one of `parsers`, which it holds until it ends, even if the client disconnects.
    async fn aside<T: Send + 'static>(
        &self,
        parsers: &Arc<FairSemaphore<Client>>,
        client: &Client,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WriteFailure> {
        let parser = parsers.acquire(client.clone()).await.map_err(|_| too_many_writes())?;
        let job = self.parser_runtime.spawn_blocking(move || {
            let _parser = parser;
            job()
        });
        job.await.map_err(|error| WriteFailure::Internal(format!("parse or encode a write: {error}")))
    }

    async fn parse_and_route<P>(
        self: &Arc<Self>,
        origins: &Origins,
        body: Bytes,
        claimed_bytes: Option<usize>,
        topology: Topology,
        rules: WriteRules,
        parse: P,
    ) -> Result<(Routed, Vec<ShardLookup>, Reservation), WriteFailure>
    where
        P: FnOnce(Bytes, &mut SampleColumns) -> Result<Bytes, DecodeError> + Send + 'static,
    {
        let (client, part_starts) = (origins.client(), origins.part_starts());
        let mut reservation = self.budget.reservation(client.clone());
        let (is_small, begun) = (Stage::of(claimed_bytes) == Stage::Here, Instant::now());
        if is_small && !self.pause.is_on(begun) {
            let routed = self.parse_and_route_now(reservation, body, part_starts, topology, rules, parse);
            self.pause.record(begun, Instant::now());
            return routed;
        }
        let writer = Arc::clone(self);
        let job = move || {
            // Reserve the decompressed size before decompressing.
            reservation.grow(claimed_bytes.unwrap_or(0).min(writer.settings.decompressed_bytes))?;
            writer.parse_and_route_now(reservation, body, part_starts, topology, rules, parse)
        };
        self.aside(if is_small { &self.small_parsers } else { &self.parsers }, client, job).await?
    }

    fn parse_and_route_now<P>(
        &self,
        mut reservation: Reservation,
        body: Bytes,
        part_starts: Vec<usize>,
        topology: Topology,
        rules: WriteRules,
        parse: P,
    ) -> Result<(Routed, Vec<ShardLookup>, Reservation), WriteFailure>
    where
        P: FnOnce(Bytes, &mut SampleColumns) -> Result<Bytes, DecodeError>,
    {
        let start = Instant::now();
        let mut columns = self.columns.lock().pop().unwrap_or_default();
        let body = match parse(body, &mut columns) {
            Ok(body) => body,
            Err(error) => {
                self.keep(columns);
                return Err(error.into());
            }
        };
        let parsed = Instant::now();
        self.metrics.ingest.parse.observe(parsed - start);
        let body_bytes = body.len();
        let needed = |columns: &SampleColumns| body_bytes + columns.bytes() + columns.series_count() * ROUTING_BYTES;
        // Columns are accounted for after decoding: few requests are parsed at once, and each decoder has its own limits.
        if let Err(error) = reservation.grow_to(needed(&columns)) {
            self.keep(columns);
            return Err(error.into());
        }
        let dedup = Some(&self.settings.dedup).filter(|dedup| rules.has_pairs && !dedup.interval.is_zero());
        dedup.inspect(|dedup| columns.leave_out(Arc::clone(&dedup.label)));
        let mut routed = Routed::new(columns, body, self.bounds(), &self.cache, self.secret)?;
        routed.begin_refusals(part_starts);
        dedup.inspect(|dedup| routed.find_ha_replicas(dedup.interval));
        // A request that was decoded again may need more.
        if let Err(error) = reservation.grow_to(needed(routed.columns())) {
            self.keep(routed.into_columns());
            return Err(error.into());
        }
        let foreign = routed.resolve(&self.cache, topology, |shard, hashes, ids| {
            let Some(replica) = self.node.replica_for_lookups(shard) else { return false };
            self.limits.look_up(&replica, topology.shards, hashes, ids);
            true
        });
        routed.leave_out_expired(&self.retention.by_selector, clock::earliest_now_ms());
        self.metrics.ingest.route.observe_since(parsed);
        let misses = routed.cache_misses() as u64;
        if misses > 0 && self.cache.is_crowded() {
            self.cache.make_room(self.living_series(topology));
        }
        self.metrics.ingest.series_cache_misses.add(misses);
        self.metrics.ingest.series_cache_hits.add(routed.columns().series_count() as u64 - misses);
        Ok((routed, foreign, reservation))
    }

    /// Estimates the number of series in the cluster from the local replicas: series are spread evenly over the shards.
    fn living_series(&self, topology: Topology) -> usize {
        let replicas: Vec<_> = (0..topology.shards).filter_map(|shard| self.node.replica(shard)).collect();
        let series: u64 = replicas.iter().map(|replica| replica.series_count()).sum();
        match replicas.len() {
            // Without a local replica there is no estimate.
            0 => self.settings.series_cache_entries,
            // Each server of an HA pair sends its own label sets.
            known => series as usize * topology.shards as usize / known * if self.settings.dedup.interval.is_zero() { 1 } else { 2 },
        }
    }

    /// Looks up ids for all remote shards in parallel, and returns the shards that did not respond. Their series are sent with labels.
    async fn look_up_elsewhere(&self, routed: &mut Routed, foreign: &[ShardLookup]) -> Vec<ShardId> {
        let lookups = foreign.iter().map(|part| tokio::time::timeout(LOOKUP_TIMEOUT, self.peers.lookup(part.shard, &part.hashes)));
        let answers = join_all(lookups).await;
        let mut silent = Vec::new();
        for (part, answer) in foreign.iter().zip(answers) {
            match answer {
                Ok(Ok(ids)) => {
                    routed.learn(&self.cache, part, &ids);
                    continue;
                }
                Ok(Err(error)) => tracing::debug!(shard = part.shard, %error, "look up series at another node"),
                Err(_) => tracing::debug!(shard = part.shard, "no node answered a series lookup in time"),
            }
            silent.push(part.shard);
        }
        silent
    }

    /// `exemplars` has the number that is sent to each shard.
    async fn commit(
        &self,
        routed: &Routed,
        batches: Vec<ShardBatch>,
        exemplars: &[u64],
        rules: WriteRules,
        deadline: Instant,
    ) -> Result<WriteReport, WriteFailure> {
        let start = Instant::now();
        let histograms = batches.iter().map(|batch| batch.histograms).sum();
        let shards = by_shard(batches);
        let outcomes = join_all(shards.into_iter().map(|part| self.commit_shard(routed, part, rules, deadline))).await;
        self.metrics.ingest.commit.observe_since(start);
        let mut report = WriteReport { refusals: routed.refusals.clone(), histograms, ..WriteReport::default() };
        let mut failure: Option<WriteFailure> = None;
        for outcome in outcomes {
            match outcome {
                Ok((mut outcome, entry)) => {
                    if !rules.reports_conflicts {
                        outcome.duplicates += std::mem::take(&mut outcome.conflicts);
                        outcome.first_replacing = None;
                    }
                    if let Some(ShardEntry { shard, .. }) = entry {
                        routed.explain(shard, &outcome, exemplars[shard as usize], &mut report.refusals);
                    }
                    merge(&mut report.outcome, outcome);
                    report.entries.extend(entry);
                }
                Err(error) => {
                    failure = Some(match failure {
                        None => error,
                        Some(first) => first.and(error),
                    })
                }
            }
        }
        self.count(&report.outcome);
        failure.map_or(Ok(report), Err)
    }

    /// Deletes samples on all shards; it affects writes that precede it in the log. If some shards are unreachable, the others have already
    /// deleted, and retrying is safe.
    pub async fn delete(&self, deletions: &[Deletion]) -> Result<(), WriteFailure> {
        let deadline = Instant::now() + self.settings.timeout;
        let topology = self.topology()?;
        let mut builder = BatchBuilder::new(ConflictPolicy::LastWriteWins);
        deletions.iter().for_each(|deletion| builder.push_deletion(deletion));
        let payload = Bytes::from(builder.encode());
        let outcomes = join_all((0..topology.shards).map(|shard| {
            let payload = payload.clone();
            async move {
                let outcome = self.node.write(shard, payload, deadline.into()).await.map_err(unavailable)?.outcome;
                if outcome.first_problem.is_some() { Err(unaccounted(shard, &outcome)) } else { Ok(()) }
            }
        }));
        outcomes.await.into_iter().collect()
    }

    /// Commits a shard's batches in order, so that the later sample of a request wins. Returns the log entry of the last batch.
    async fn commit_shard(
        &self,
        routed: &Routed,
        batches: Vec<ShardBatch>,
        rules: WriteRules,
        deadline: Instant,
    ) -> Result<(PartOutcome, Option<ShardEntry>), WriteFailure> {
        let (mut total, mut last) = (PartOutcome::default(), None);
        for batch in batches {
            let shard = batch.shard;
            let Written { outcome, entry } = self.commit_batch(batch, deadline).await?;
            if outcome.unknown_series == 0 {
                merge(&mut total, outcome);
                last = Some(ShardEntry { shard, entry });
                continue;
            }
            // The shard does not know some of the cached ids: their series were removed.
            self.metrics.ingest.unknown_series_retries.add(1);
            self.cache.clear();
            let mut again = PartOutcome::default();
            for batch in routed.encode_with_labels(shard, rules.conflicts) {
                let Written { outcome, entry } = self.commit_batch(batch, deadline).await?;
                if outcome.unknown_series > 0 {
                    return Err(unaccounted(shard, &outcome));
                }
                merge(&mut again, outcome);
                last = Some(ShardEntry { shard, entry });
            }
            // The shard's whole part was resent, so only this outcome counts.
            return Ok((again, last));
        }
        Ok((total, last))
    }

    async fn commit_batch(&self, batch: ShardBatch, deadline: Instant) -> Result<Written, WriteFailure> {
        let ShardBatch { shard, samples, payload, .. } = batch;
        self.metrics.ingest.batch_bytes.add(payload.len() as u64);
        let written = self.node.write(shard, payload, deadline.into()).await.map_err(unavailable)?;
        match is_accounted(&written.outcome, samples) {
            true => Ok(written),
            false => Err(unaccounted(shard, &written.outcome)),
        }
    }

    /// Counts the stored samples in the metrics.
    fn count(&self, outcome: &PartOutcome) {
        let metrics = &self.metrics.ingest;
        metrics.samples_accepted.add(outcome.accepted);
        metrics.samples_duplicate.add(outcome.duplicates);
        metrics.series_created.add(outcome.new_series);
    }

    fn topology(&self) -> Result<Topology, WriteFailure> {
        let map = self.node.shard_map();
        if map.shard_count() == 0 {
            return Err(WriteFailure::Unavailable("the cluster is still forming; try again".to_string()));
        }
        Ok(Topology { hash_key: HashKey(self.node.meta().hash_key), shards: map.shard_count() })
    }

    /// The timestamps that are accepted now.
    pub fn bounds(&self) -> Bounds {
        let ms = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        Bounds {
            oldest_ms: clock::earliest_now_ms().saturating_sub(ms(self.retention.longest)),
            newest_ms: clock::latest_now_ms().saturating_add(ms(self.settings.future_limit)),
        }
    }

    fn keep(&self, mut columns: SampleColumns) {
        columns.clear();
        let mut pool = self.columns.lock();
        if pool.len() < POOLED_MAX && pool.iter().chain([&columns]).map(SampleColumns::capacity_bytes).sum::<usize>() <= POOLED_BYTES_MAX {
            pool.push(columns);
        }
    }
}
