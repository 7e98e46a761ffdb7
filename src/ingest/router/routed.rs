//! The routing of one decoded request: assigns each series a shard and an id, and appends each sample to its shard's batch. It makes three tight
//! passes over the whole request, so that the CPU cache misses of consecutive series overlap:
//!
//! 1. *cache*: hash each series' raw label bytes, look it up; a scraped series has a reference instead;
//! 2. *resolve*, for cache misses only: sort and validate the labels, compute the canonical hash and the shard, and look up the ids in bulk
//!    in the local replica. New series are sent with their labels;
//! 3. *append*: samples into one [`ShardEncoder`] per shard, each batch encoded once.

mod exemplars;
mod outcomes;
mod resending;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use formats::columns::{KeyCheck, SampleColumns};
use formats::decode_error::DecodeError;
use storage::batch::ConflictPolicy;
use storage::labels::{self, SeriesHash, SeriesId, ShardId};
use storage::{Metadata, UNKNOWN_SERIES};

use crate::config::BySelector;
use crate::ingest::bounds::Bounds;
use crate::ingest::budget::{OverBudget, WriteMemory};
use crate::ingest::refusals::{RefusalCause, Refusals};
use crate::ingest::router::series_cache::{KeyHasher, SeriesCache, SeriesLocation};
use crate::ingest::series_limit::OVER_LIMIT;
use crate::ingest::series_reserve::{Reserve, ReserveLevel};
use crate::ingest::shard_encoder::{ShardBatch, ShardEncoder};
use crate::ingest::topology::Topology;
use exemplars::Exemplars;
pub use outcomes::Admission;
use outcomes::label_cause;
pub(super) use resending::WithLabels;

/// Series whose cache entries are prefetched together, so that hashing hides the memory latency.
const FETCHED_AT_ONCE: usize = 64;
/// The labels of series that are not in the cache are counted in steps of this size.
const COUNTED_LABEL_BYTES: usize = 256 << 10;

const TOO_FAR_IN_FUTURE: &str = "out of bounds: the timestamp is too far in the future (ingest.future_limit)";
const EXPIRED: &str = "older than this series is kept (storage.retention_by_selector)";

/// The entry in `locations` for a rejected series.
const REFUSED: SeriesLocation = SeriesLocation { shard: u32::MAX, series: UNKNOWN_SERIES };

/// Fills in the ids of a shard's series, as `SeriesLimits::look_up` does. `None` without a local replica.
pub(super) trait LocalLookup: Fn(ShardId, &[SeriesHash], &mut Vec<SeriesId>) -> Option<ReserveLevel> {}
impl<F: Fn(ShardId, &[SeriesHash], &mut Vec<SeriesId>) -> Option<ReserveLevel>> LocalLookup for F {}

/// Canonical labels of the request's series that were not in the cache.
#[derive(Default)]
struct Resolved {
    series: Vec<u32>,
    keys: Vec<u128>,
    hashes: Vec<SeriesHash>,
    shards: Vec<ShardId>,
    /// The end offset of each series' canonical bytes in `bytes`.
    ends: Vec<u32>,
    bytes: Vec<u8>,
}

/// One request, routed to its shards. Keeps enough to resend a shard's part with labels.
pub struct Routed {
    columns: SampleColumns,
    body: Bytes,
    locations: Vec<SeriesLocation>,
    resolved: Resolved,
    bounds: Bounds,
    /// Series with a shorter retention or in a full shard, in series order, each with its oldest accepted timestamp.
    kept_shorter: Vec<(u32, i64)>,
    /// For each series, the HA replica that sent it, or 0; empty without deduplication.
    ha_replicas: Vec<u32>,
    ha_interval_ms: u32,
    /// For each shard, the number of exemplars that are sent to it.
    exemplars_sent: Vec<u64>,
    pub(super) topology: Topology,
    /// The lookups that no replica has answered yet.
    pub(super) open_lookups: Vec<ShardLookup>,
    /// For new series beyond the limits.
    pub(super) reserve: Option<Reserve>,
    admissions: Vec<(ShardId, Admission)>,
    /// Whether samples outside the bounds are already counted as rejected.
    has_checked_bounds: bool,
    /// Whether it has samples that a full node would reject as too old.
    pub is_backfill: bool,
    pub refusals: Refusals,
}

/// Hashes of series whose shard has no local replica, for a lookup on a node that has one.
pub(super) struct ShardLookup {
    pub shard: ShardId,
    pub hashes: Vec<SeriesHash>,
    /// Positions in `Resolved`.
    at: Vec<usize>,
}

impl Routed {
    /// Pass 1. Fails if a request with new series turns out to be malformed.
    pub(super) fn new(
        columns: SampleColumns,
        body: Bytes,
        topology: Topology,
        bounds: Bounds,
        cache: &SeriesCache,
        hasher: &KeyHasher,
    ) -> Result<Routed, DecodeError> {
        let (locations, resolved, kept_shorter, ha_replicas, ha_interval_ms, exemplars_sent, open_lookups, refusals) = Default::default();
        let mut routed = Routed {
            columns,
            body,
            locations,
            resolved,
            bounds,
            kept_shorter,
            ha_replicas,
            ha_interval_ms,
            exemplars_sent,
            topology,
            open_lookups,
            reserve: None,
            admissions: Vec::new(),
            has_checked_bounds: false,
            is_backfill: false,
            refusals,
        };
        routed.look_up_in_cache(cache, hasher);
        // Keys that are in the cache were checked before.
        if routed.columns.check_keys(&routed.body, &routed.resolved.series)? == KeyCheck::DecodedAgain {
            routed.locations.clear();
            routed.resolved = Resolved::default();
            routed.look_up_in_cache(cache, hasher);
        }
        Ok(routed)
    }

    /// Initializes the rejections with those of the decoder. See [`Refusals::with_parts`].
    pub(super) fn begin_refusals(&mut self, part_starts: Vec<usize>) {
        self.refusals = Refusals::with_parts(part_starts);
        for refused in &self.columns.refused {
            self.refusals.add(refused.cause, 0, refused.samples as u64, || refused.reason.clone());
        }
        if let count @ 1.. = self.columns.exemplars_refused {
            let reason =
                || format!("{count} exemplars are left out: their labels are invalid or over 128 characters, or they are too many");
            self.refusals.add(RefusalCause::InvalidExemplar, 0, count as u64, reason);
        }
    }

    /// Rejects a whole series.
    fn refuse(&mut self, cause: RefusalCause, series: usize, reason: impl FnOnce() -> String) {
        self.locations[series] = REFUSED;
        let (samples, bounds) = (self.columns.samples(series), self.bounds_of(series));
        let count = self.columns.timestamps[samples.clone()].iter().filter(|t| !self.has_checked_bounds || bounds.contain(**t)).count();
        self.refusals.add(cause, series, count as u64, || describe(&self.columns, &self.body, series, samples.start, &reason()));
    }

    /// Rejects the samples of a series whose timestamps are `is_wrong`, and returns whether there were any.
    fn refuse_times(&mut self, cause: RefusalCause, series: usize, is_wrong: impl Fn(i64) -> bool, reason: &str) -> bool {
        let mut wrong = self.columns.samples(series).filter(|sample| is_wrong(self.columns.timestamps[*sample]));
        let Some(first) = wrong.next() else { return false };
        self.refusals.add(cause, series, 1 + wrong.count() as u64, || describe(&self.columns, &self.body, series, first, reason));
        true
    }

    /// Reads the replica label of every series, which the columns leave out. `interval` is `ingest.dedup_interval`.
    pub(super) fn find_ha_replicas(&mut self, interval: Duration) {
        let replica = |value: &str| if value.is_empty() { 0 } else { xxhash_rust::xxh3::xxh3_64(value.as_bytes()) as u32 | 1 };
        self.ha_replicas = self.columns.left_out_values(&self.body).map(replica).collect();
        self.ha_interval_ms = u32::try_from(interval.as_millis()).unwrap_or(u32::MAX);
    }

    /// Pass 2.
    pub(super) fn resolve(&mut self, cache: &SeriesCache, memory: &WriteMemory, lookup: impl LocalLookup) -> Result<(), OverBudget> {
        self.canonicalize_unknown(memory)?;
        self.open_lookups = self.look_up(cache, lookup);
        Ok(())
    }

    fn look_up_in_cache(&mut self, cache: &SeriesCache, hasher: &KeyHasher) {
        let view = cache.view();
        let count = self.columns.series_count();
        self.locations.reserve_exact(count);
        let mut keys = [0; FETCHED_AT_ONCE];
        while self.locations.len() < count {
            let first = self.locations.len();
            self.locations.extend(self.columns.references(first).map_while(|reference| view.get_reference(reference)));
            if self.locations.len() > first {
                continue;
            }
            let keys = &mut keys[..FETCHED_AT_ONCE.min(count - first)];
            for (series, key) in (first..).zip(keys.iter_mut()).filter(|(series, _)| self.columns.reference(*series).is_none()) {
                *key = hasher.key(&self.columns, &self.body, series);
                view.prefetch(*key);
            }
            for (series, &key) in (first..).zip(keys.iter()) {
                let cached = match self.columns.reference(series) {
                    Some(reference) => view.get_reference(reference),
                    None => view.get(key),
                };
                let location = cached.unwrap_or_else(|| {
                    self.resolved.series.push(series as u32);
                    self.resolved.keys.push(key);
                    REFUSED
                });
                self.locations.push(location);
            }
        }
    }

    fn canonicalize_unknown(&mut self, memory: &WriteMemory) -> Result<(), OverBudget> {
        let (topology, mut pairs, mut counted) = (self.topology, Vec::new(), 0);
        for at in 0..self.resolved.series.len() {
            let series = self.resolved.series[at] as usize;
            let start = self.resolved.bytes.len();
            if start >= counted + COUNTED_LABEL_BYTES {
                memory.grow(start - std::mem::replace(&mut counted, start))?;
            }
            let canonical = self
                .columns
                .labels(&self.body, series, &mut pairs)
                .map_err(|problem| (label_cause(&problem), problem.to_string()))
                .and_then(|()| {
                    labels::canonicalize(&mut pairs, &mut self.resolved.bytes)
                        .map_err(|problem| (RefusalCause::InvalidLabels, problem.to_string()))
                });
            let hash = labels::hash(&topology.hash_key, &self.resolved.bytes[start..]);
            self.resolved.hashes.push(hash);
            self.resolved.shards.push(labels::shard_of(hash, topology.shards));
            self.resolved.ends.push(self.resolved.bytes.len() as u32);
            match canonical {
                Ok(()) => self.locations[series] = SeriesLocation { shard: self.resolved.shards[at], series: UNKNOWN_SERIES },
                Err((cause, reason)) => {
                    let samples = self.columns.samples(series);
                    let described = || describe(&self.columns, &self.body, series, samples.start, &reason);
                    self.refusals.add(cause, series, samples.len() as u64, described);
                }
            }
        }
        Ok(())
    }

    fn look_up(&mut self, cache: &SeriesCache, lookup: impl LocalLookup) -> Vec<ShardLookup> {
        let mut foreign = Vec::new();
        let mut ids = Vec::new();
        for part in self.unknown_by_shard() {
            ids.clear();
            match lookup(part.shard, &part.hashes, &mut ids) {
                Some(level) => self.learn(cache, &part, &ids, level),
                None => foreign.push(part),
            }
        }
        foreign
    }

    /// Caches the ids of the series that this request created, if `lookup` already finds them, so that the next request need not sort
    /// their labels again.
    pub(super) fn remember_new(&mut self, cache: &SeriesCache, lookup: impl LocalLookup) {
        let is_new = |series: &u32| self.locations[*series as usize].series == UNKNOWN_SERIES;
        if self.resolved.series.iter().any(is_new) {
            self.look_up(cache, lookup);
        }
    }

    fn unknown_by_shard(&self) -> Vec<ShardLookup> {
        let mut parts: Vec<ShardLookup> = Vec::new();
        for (at, &series) in self.resolved.series.iter().enumerate() {
            let SeriesLocation { shard, series: id } = self.locations[series as usize];
            if shard == REFUSED.shard || id != UNKNOWN_SERIES {
                continue;
            }
            let part = match parts.iter().position(|part| part.shard == shard) {
                Some(found) => &mut parts[found],
                None => {
                    parts.push(ShardLookup { shard, hashes: Vec::new(), at: Vec::new() });
                    let last = parts.len() - 1;
                    &mut parts[last]
                }
            };
            part.hashes.push(self.resolved.hashes[at]);
            part.at.push(at);
        }
        parts
    }

    /// Records the ids that a replica returned, in the order of `part.hashes`.
    pub(super) fn learn(&mut self, cache: &SeriesCache, part: &ShardLookup, ids: &[SeriesId], level: ReserveLevel) {
        let (view, mut learnt, mut from_reserve) = (cache.view(), Vec::new(), HashSet::new());
        self.admissions.push((part.shard, Admission::of(ids, level)));
        for (&at, &series_id) in part.at.iter().zip(ids) {
            let series = self.resolved.series[at] as usize;
            match series_id {
                UNKNOWN_SERIES => {}
                OVER_LIMIT if self.takes_reserve(at, level, &mut from_reserve) => {}
                OVER_LIMIT => {
                    let limits = "ingest.series_max, ingest.new_series_max, ingest.series_bytes_max, memory_limit";
                    let reason = || format!("new, and the cluster takes no more series now ({limits})");
                    self.refuse(RefusalCause::SeriesLimit, series, reason);
                }
                _ => {
                    let location = SeriesLocation { shard: part.shard, series: series_id };
                    self.locations[series] = location;
                    match self.columns.reference(series) {
                        Some(reference) => view.set_reference(reference, location),
                        None => learnt.push((self.resolved.keys[at], location)),
                    }
                }
            }
        }
        cache.insert(learnt);
    }

    /// Rejects new series for which `enter` fails with the limit that was reached. Series of shards whose lookup is still open are
    /// skipped: they may already exist.
    pub(super) fn limit_new_series(&mut self, mut enter: impl FnMut(ShardId, SeriesHash, &[u8]) -> Result<(), String>) {
        let silent: Vec<ShardId> = self.open_lookups.iter().map(|part| part.shard).collect();
        for at in 0..self.resolved.series.len() {
            let series = self.resolved.series[at] as usize;
            let SeriesLocation { shard, series: id } = self.locations[series];
            if id != UNKNOWN_SERIES || shard == REFUSED.shard || silent.contains(&shard) || self.columns.is_exempt_from_limits(series) {
                continue;
            }
            if let Err(selector) = enter(shard, self.resolved.hashes[at], self.resolved.labels(at)) {
                let reason =
                    || format!("new, and the cluster has as many series of {selector} as it takes (ingest.series_max_by_selector)");
                self.refuse(RefusalCause::SeriesLimit, series, reason);
            }
        }
    }

    /// Rejects samples outside the bounds. Those of rejected series are not counted twice.
    pub(super) fn refuse_out_of_bounds(&mut self) {
        self.has_checked_bounds = true;
        let Bounds { oldest_ms, newest_ms, too_old_reason } = self.bounds;
        // One branch-free pass over the column; the offending samples are located only in the rare request that has any.
        let in_bounds = self.columns.timestamps.iter().fold(true, |all, &t| all & (t >= oldest_ms) & (t <= newest_ms));
        if in_bounds {
            return;
        }
        for series in 0..self.columns.series_count() {
            if self.locations[series].shard != REFUSED.shard {
                self.refuse_times(RefusalCause::TooOld, series, |t| t < oldest_ms, too_old_reason);
                self.refuse_times(RefusalCause::TooFarInFuture, series, |t| t > newest_ms, TOO_FAR_IN_FUTURE);
            }
        }
    }

    /// Drops samples that are older than their series' retention (`storage.retention_by_selector`): if they arrived after their day was
    /// deleted, nothing would delete them. Labels are read only for series with samples that may be too old.
    pub(super) fn leave_out_expired(&mut self, rules: &[BySelector<Duration>], now_ms: i64) {
        let oldest_ms = |rule: &BySelector<Duration>| now_ms.saturating_sub(rule.value.as_millis() as i64);
        let Some(earliest_ms) = rules.iter().map(oldest_ms).max() else { return };
        let (bounds, mut canonical) = (self.bounds, Vec::new());
        for series in 0..self.columns.series_count() {
            let timestamps = &self.columns.timestamps[self.columns.samples(series)];
            if self.locations[series].shard == REFUSED.shard || timestamps.iter().all(|&t| t >= earliest_ms) {
                continue;
            }
            canonical.clear();
            let mut pairs = Vec::new();
            if self.columns.labels(&self.body, series, &mut pairs).is_err() || labels::canonicalize(&mut pairs, &mut canonical).is_err() {
                continue;
            }
            let Some(oldest_ms) = BySelector::covering(rules, &canonical).map(|(_, rule)| oldest_ms(rule)).max() else { continue };
            // Samples beyond the global retention are rejected separately.
            if self.refuse_times(RefusalCause::Expired, series, |t| t < oldest_ms && bounds.contain(t), EXPIRED) {
                self.kept_shorter.push((series as u32, oldest_ms));
            }
        }
    }

    fn bounds_of(&self, series: usize) -> Bounds {
        match self.kept_shorter.binary_search_by_key(&(series as u32), |(series, _)| *series) {
            Ok(at) => Bounds { oldest_ms: self.kept_shorter[at].1, ..self.bounds },
            Err(_) => self.bounds,
        }
    }

    /// Pass 3: encodes everything that was not rejected, in one batch per shard, or several if it is large. Includes only the metadata for
    /// which `should_send` is true.
    pub(super) fn encode(
        &self,
        policy: ConflictPolicy,
        memory: &WriteMemory,
        should_send: impl Fn(&Metadata) -> bool,
    ) -> Result<Vec<ShardBatch>, OverBudget> {
        let shards = self.topology.shards;
        let mut encoders: Vec<ShardEncoder> = (0..shards).map(|shard| ShardEncoder::new(shard, shards, policy, memory)).collect();
        let share = self.columns.sample_count().saturating_sub(self.cache_misses()) / encoders.len();
        encoders.iter_mut().for_each(|encoder| encoder.reserve(share + share / 4));
        let check = [RefusalCause::TooOld, RefusalCause::TooFarInFuture].into_iter().any(|cause| self.refusals.has(cause))
            || !self.kept_shorter.is_empty();
        let exemplars = Exemplars::new(self);
        let mut next_resolved = 0;
        let is_plain = !check && self.ha_replicas.is_empty() && self.columns.exemplars.is_empty() && self.columns.histogram_count() == 0;
        for (series, &location) in self.locations.iter().enumerate() {
            let is_resolved = self.resolved.series.get(next_resolved).is_some_and(|&at| at as usize == series);
            let at = next_resolved;
            next_resolved += usize::from(is_resolved);
            // A rejected series has a shard number beyond the last.
            let Some(encoder) = encoders.get_mut(location.shard as usize) else { continue };
            let samples = self.columns.samples(series);
            // Fast path: Prometheus and scrapes nearly always send one float sample of a known series.
            if is_plain && !is_resolved && samples.len() == 1 {
                encoder.push(location.series, self.columns.timestamps[samples.start], self.columns.values[samples.start]);
                continue;
            }
            let labels = (location.series == UNKNOWN_SERIES).then(|| self.resolved.labels(at));
            self.append(encoder, series, labels, check, &exemplars);
        }
        for metadata in self.columns.metadata.iter().filter(|metadata| should_send(metadata)) {
            if let Some(encoder) = self.topology.shard_of_metric(&metadata.metric).and_then(|shard| encoders.get_mut(shard as usize)) {
                encoder.push_metadata(metadata);
            }
        }
        encoders.into_iter().try_fold(Vec::new(), |mut batches, encoder| {
            batches.extend(encoder.finish()?);
            Ok(batches)
        })
    }

    /// Appends the samples and exemplars of a series, with its canonical `labels` if given, else with its id. Unless `check` is set, all
    /// floats are known to be within the bounds.
    #[inline(always)]
    fn append(&self, encoder: &mut ShardEncoder, series: usize, labels: Option<&[u8]>, check: bool, exemplars: &Exemplars<'_>) {
        if let Some(replica) = self.ha_replicas.get(series) {
            encoder.set_ha_replica(*replica, self.ha_interval_ms);
        }
        let (id, range, bounds) = (self.locations[series].series, self.columns.samples(series), self.bounds_of(series));
        if self.columns.has_histograms(&range) {
            let kept = self.columns.mixed(range).filter(|(t, _)| bounds.contain(*t));
            match labels {
                Some(labels) => encoder.push_new_mixed(labels, kept),
                None => encoder.push_known_mixed(id, kept),
            }
        } else {
            let samples = self.columns.timestamps[range.clone()].iter().zip(&self.columns.values[range]);
            let kept = samples.filter(|(t, _)| !check || bounds.contain(**t));
            match labels {
                Some(labels) => encoder.push_new(labels, kept),
                None => encoder.push_known(id, kept),
            }
        }
        match labels {
            _ if self.columns.exemplars.is_empty() => {}
            Some(labels) => encoder.push_new_exemplars(labels, exemplars.of(series)),
            None => encoder.push_known_exemplars(id, exemplars.of(series)),
        }
    }

    pub(super) fn cache_misses(&self) -> usize {
        self.resolved.series.len()
    }

    pub fn columns(&self) -> &SampleColumns {
        &self.columns
    }

    /// Returns the columns for reuse by the next request.
    pub fn into_columns(self) -> SampleColumns {
        self.columns
    }
}

impl Resolved {
    fn labels(&self, at: usize) -> &[u8] {
        let start = if at == 0 { 0 } else { self.ends[at - 1] as usize };
        &self.bytes[start..self.ends[at] as usize]
    }
}

/// `line 3: reason: name{label="value"} 17 at TIME`
fn describe(columns: &SampleColumns, body: &[u8], series: usize, sample: usize, reason: &str) -> String {
    format!("{}{reason}: {}", columns.describe_place(body, series), columns.describe_sample(body, series, sample))
}
