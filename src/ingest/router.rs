//! Routes one parsed request: assigns each series a shard and an id, and appends each sample to its shard's batch. It makes three tight
//! passes over the whole request, so that the CPU cache misses of consecutive series overlap:
//!
//! 1. *cache*: hash each series' raw label bytes, look it up;
//! 2. *resolve*, for cache misses only: sort and validate the labels, compute the canonical hash and the shard, and look up the ids in bulk
//!    in the local replica. New series are sent with their labels;
//! 3. *append*: samples into one [`ShardEncoder`] per shard, each batch encoded once.

mod exemplars;
mod outcomes;

use std::time::Duration;

use bytes::Bytes;
use formats::columns::SampleColumns;
use formats::decode_error::DecodeError;
use formats::label_forms::METRIC_NAME;
use formats::remote_write::v1;
use storage::batch::ConflictPolicy;
use storage::labels::{self, HashKey, SeriesHash, SeriesId, ShardId};
use storage::{Metadata, UNKNOWN_SERIES};

use crate::config::BySelector;
use crate::ingest::refusals::{RefusalCause, Refusals};
use crate::ingest::series_cache::{SeriesCache, SeriesLocation};
use crate::ingest::series_limit::NO_ROOM;
use crate::ingest::shard_encoder::{ShardBatch, ShardEncoder};
use exemplars::Exemplars;

/// Series that are prefetched together: about as many memory loads as a core can have outstanding.
const FETCHED_AT_ONCE: usize = 16;

const TOO_OLD: &str = "out of bounds: the timestamp is older than retention (storage.retention)";
const TOO_FAR_IN_FUTURE: &str = "out of bounds: the timestamp is too far in the future (ingest.future_limit)";
const EXPIRED: &str = "older than this series is kept (storage.retention_by_selector)";

/// The entry in `locations` for a rejected series.
const REFUSED: SeriesLocation = SeriesLocation { shard: u32::MAX, series: UNKNOWN_SERIES };

/// The inclusive range of timestamps that a request may contain.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub oldest_ms: i64,
    pub newest_ms: i64,
}

/// Canonical labels of the request's series that the cache did not know.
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
    /// Series with a shorter retention, in series order, each with its oldest accepted timestamp.
    kept_shorter: Vec<(u32, i64)>,
    /// For each series, the HA replica that sent it, or 0; empty without deduplication.
    ha_replicas: Vec<u32>,
    ha_interval_ms: u32,
    pub refusals: Refusals,
}

/// Hashes of series whose shard has no local replica, for a lookup on a node that has one.
pub struct ShardLookup {
    pub shard: ShardId,
    pub hashes: Vec<SeriesHash>,
    /// Positions in `Resolved`.
    at: Vec<usize>,
}

/// A snapshot of the cluster state that routing needs.
#[derive(Clone, Copy)]
pub struct Topology {
    pub hash_key: HashKey,
    pub shards: u32,
}

impl Topology {
    /// The shard that stores the metadata of a metric; `None` for an invalid name.
    pub fn shard_of_metric(&self, metric: &str) -> Option<ShardId> {
        let mut canonical = Vec::new();
        labels::canonicalize(&mut vec![(METRIC_NAME, metric)], &mut canonical).ok()?;
        Some(labels::shard_of(labels::hash(&self.hash_key, &canonical), self.shards))
    }
}

impl Routed {
    /// Pass 1. Fails if a request with new series turns out to be malformed.
    pub fn new(columns: SampleColumns, body: Bytes, bounds: Bounds, cache: &SeriesCache, secret: u64) -> Result<Routed, DecodeError> {
        let (locations, resolved, kept_shorter, ha_replicas, refusals) = Default::default();
        let mut routed = Routed { columns, body, locations, resolved, bounds, kept_shorter, ha_replicas, ha_interval_ms: 0, refusals };
        routed.look_into_cache(cache, secret);
        if routed.presumes_too_much() {
            v1::decode_again(&routed.body, &mut routed.columns)?;
            routed.locations.clear();
            routed.resolved = Resolved::default();
            routed.look_into_cache(cache, secret);
        }
        Ok(routed)
    }

    /// Initializes the rejections with those of the decoder. See [`Refusals::with_parts`].
    pub fn begin_refusals(&mut self, part_starts: Vec<usize>) {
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
        let samples = self.columns.samples(series);
        let described = || describe(&self.columns, &self.body, series, samples.start, &reason());
        self.refusals.add(cause, series, samples.len() as u64, described);
    }

    /// Rejects the samples of a series whose timestamps are `is_wrong`, and returns whether there were any.
    fn refuse_times(&mut self, cause: RefusalCause, series: usize, is_wrong: impl Fn(i64) -> bool, reason: &str) -> bool {
        let mut wrong = self.columns.samples(series).filter(|sample| is_wrong(self.columns.timestamps[*sample]));
        let Some(first) = wrong.next() else { return false };
        self.refusals.add(cause, series, 1 + wrong.count() as u64, || describe(&self.columns, &self.body, series, first, reason));
        true
    }

    /// Reads the replica label of every series, which the columns leave out. `interval` is `ingest.dedup_interval`.
    pub fn find_ha_replicas(&mut self, interval: Duration) {
        let replica = |value: &str| if value.is_empty() { 0 } else { xxhash_rust::xxh3::xxh3_64(value.as_bytes()) as u32 | 1 };
        self.ha_replicas = self.columns.left_out_values(&self.body).map(replica).collect();
        self.ha_interval_ms = u32::try_from(interval.as_millis()).unwrap_or(u32::MAX);
    }

    #[inline]
    fn name_ha_replica(&self, series: usize, encoder: &mut ShardEncoder) {
        if let Some(replica) = self.ha_replicas.get(series) {
            encoder.set_ha_replica(*replica, self.ha_interval_ms);
        }
    }

    /// Whether the decoder wrongly presumed that a key contains only labels. Keys found in the cache need no check.
    fn presumes_too_much(&self) -> bool {
        let key = |series: &u32| self.columns.key(&self.body, *series as usize);
        self.columns.presumes() && !self.resolved.series.iter().map(key).all(v1::are_labels)
    }

    /// Pass 2. `lookup` queries the local replica of a shard and returns whether there is one.
    pub fn resolve(
        &mut self,
        cache: &SeriesCache,
        topology: Topology,
        lookup: impl Fn(ShardId, &[SeriesHash], &mut Vec<SeriesId>) -> bool,
    ) -> Vec<ShardLookup> {
        self.canonicalize_unknown(topology);
        self.look_up(cache, lookup)
    }

    fn look_into_cache(&mut self, cache: &SeriesCache, secret: u64) {
        let view = cache.view();
        let count = self.columns.series_count();
        self.locations.reserve_exact(count);
        let mut keys = [0; FETCHED_AT_ONCE];
        for first in (0..count).step_by(FETCHED_AT_ONCE) {
            let keys = &mut keys[..FETCHED_AT_ONCE.min(count - first)];
            for (series, key) in (first..).zip(keys.iter_mut()) {
                let seed = secret ^ self.columns.key_seed(series);
                *key = xxhash_rust::xxh3::xxh3_128_with_seed(self.columns.key(&self.body, series), seed);
            }
            view.fetch(keys);
            for (series, &key) in (first..).zip(keys.iter()) {
                let location = view.get(key).unwrap_or_else(|| {
                    self.resolved.series.push(series as u32);
                    self.resolved.keys.push(key);
                    REFUSED
                });
                self.locations.push(location);
            }
        }
    }

    fn canonicalize_unknown(&mut self, topology: Topology) {
        let mut pairs = Vec::new();
        for at in 0..self.resolved.series.len() {
            let series = self.resolved.series[at] as usize;
            let start = self.resolved.bytes.len();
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
    }

    fn look_up(&mut self, cache: &SeriesCache, lookup: impl Fn(ShardId, &[SeriesHash], &mut Vec<SeriesId>) -> bool) -> Vec<ShardLookup> {
        let mut foreign = Vec::new();
        let mut ids = Vec::new();
        for part in self.unknown_by_shard() {
            ids.clear();
            if lookup(part.shard, &part.hashes, &mut ids) {
                self.learn(cache, &part, &ids);
            } else {
                foreign.push(part);
            }
        }
        foreign
    }

    /// Caches the ids of the series that this request created, as far as `lookup` knows them by now, so that the next request need not sort
    /// their labels again.
    pub fn remember_new(&mut self, cache: &SeriesCache, lookup: impl Fn(ShardId, &[SeriesHash], &mut Vec<SeriesId>) -> bool) {
        let is_new = |series: &u32| self.locations[*series as usize].series == UNKNOWN_SERIES;
        if self.resolved.series.iter().any(is_new) {
            self.look_up(cache, lookup);
        }
    }

    fn unknown_by_shard(&self) -> Vec<ShardLookup> {
        let mut parts: Vec<ShardLookup> = Vec::new();
        for (at, &series) in self.resolved.series.iter().enumerate() {
            let SeriesLocation { shard, .. } = self.locations[series as usize];
            if shard == REFUSED.shard {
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
    pub fn learn(&mut self, cache: &SeriesCache, part: &ShardLookup, ids: &[SeriesId]) {
        let mut learnt = Vec::with_capacity(ids.len());
        for (&at, &series_id) in part.at.iter().zip(ids) {
            let series = self.resolved.series[at] as usize;
            match series_id {
                UNKNOWN_SERIES => {}
                NO_ROOM if self.columns.is_exempt_from_limits(series) => {}
                NO_ROOM => {
                    let reason = || "new, and the cluster takes no more series now (ingest.series_max, ingest.new_series_max)".to_owned();
                    self.refuse(RefusalCause::SeriesLimit, series, reason);
                }
                _ => {
                    let location = SeriesLocation { shard: part.shard, series: series_id };
                    self.locations[series] = location;
                    learnt.push((self.resolved.keys[at], location));
                }
            }
        }
        cache.insert(learnt);
    }

    /// Rejects new series for which `enter` fails with the limit that was reached. Series of the `silent` shards, whose lookup failed, are
    /// skipped: they may already exist.
    pub fn limit_newcomers(&mut self, silent: &[ShardId], mut enter: impl FnMut(ShardId, SeriesHash, &[u8]) -> Result<(), String>) {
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

    /// Rejects samples outside the bounds. Runs after everything that rejects whole series, so that no sample is counted twice.
    pub fn refuse_out_of_bounds(&mut self) {
        let Bounds { oldest_ms, newest_ms } = self.bounds;
        // One branch-free pass over the column; the offending samples are located only in the rare request that has any.
        let in_bounds = self.columns.timestamps.iter().fold(true, |all, &t| all & (t >= oldest_ms) & (t <= newest_ms));
        if in_bounds {
            return;
        }
        for series in 0..self.columns.series_count() {
            if self.locations[series].shard != REFUSED.shard {
                self.refuse_times(RefusalCause::TooOld, series, |t| t < oldest_ms, TOO_OLD);
                self.refuse_times(RefusalCause::TooFarInFuture, series, |t| t > newest_ms, TOO_FAR_IN_FUTURE);
            }
        }
    }

    /// Drops samples that are older than their series' retention (`storage.retention_by_selector`): if they arrived after their day was
    /// deleted, nothing would delete them. Labels are read only for series with samples that may be too old.
    pub fn leave_out_expired(&mut self, rules: &[BySelector<Duration>], now_ms: i64) {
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
            let Some(oldest_ms) = rules.iter().filter(|rule| rule.covers(&canonical)).map(oldest_ms).max() else { continue };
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
    /// which `is_news` is true.
    pub fn encode(&self, policy: ConflictPolicy, topology: Topology, is_news: impl Fn(&Metadata) -> bool) -> Vec<ShardBatch> {
        let mut encoders: Vec<ShardEncoder> = (0..topology.shards).map(|shard| ShardEncoder::new(shard, policy)).collect();
        let check = [RefusalCause::TooOld, RefusalCause::TooFarInFuture].into_iter().any(|cause| self.refusals.has(cause))
            || !self.kept_shorter.is_empty();
        let exemplars = Exemplars::new(self);
        let mut next_resolved = 0;
        for (series, &location) in self.locations.iter().enumerate() {
            let is_resolved = self.resolved.series.get(next_resolved).is_some_and(|&at| at as usize == series);
            let at = next_resolved;
            next_resolved += usize::from(is_resolved);
            // A rejected series has a shard number beyond the last.
            let Some(encoder) = encoders.get_mut(location.shard as usize) else { continue };
            self.name_ha_replica(series, encoder);
            let range = self.columns.samples(series);
            let bounds = self.bounds_of(series);
            let is_new = location.series == UNKNOWN_SERIES;
            if self.columns.has_histograms(&range) {
                let kept = self.columns.mixed(range).filter(|(t, _)| bounds.contain(*t));
                if is_new {
                    encoder.push_new_mixed(self.resolved.labels(at), kept);
                } else {
                    encoder.push_known_mixed(location.series, kept);
                }
            } else {
                let samples = self.columns.timestamps[range.clone()].iter().zip(&self.columns.values[range]);
                let kept = samples.filter(|(t, _)| !check || bounds.contain(**t));
                if is_new {
                    encoder.push_new(self.resolved.labels(at), kept);
                } else {
                    encoder.push_known(location.series, kept);
                }
            }
            if self.columns.exemplars.is_empty() {
                continue;
            }
            if is_new {
                encoder.push_new_exemplars(self.resolved.labels(at), exemplars.of(series));
            } else {
                encoder.push_known_exemplars(location.series, exemplars.of(series));
            }
        }
        for metadata in self.columns.metadata.iter().filter(|metadata| is_news(metadata)) {
            if let Some(encoder) = topology.shard_of_metric(&metadata.metric).and_then(|shard| encoders.get_mut(shard as usize)) {
                encoder.push_metadata(metadata);
            }
        }
        encoders.into_iter().flat_map(ShardEncoder::finish).collect()
    }

    /// Encodes a shard's part again with the labels of every series, after the shard reported unknown ids.
    pub fn encode_with_labels(&self, shard: ShardId, policy: ConflictPolicy) -> Vec<ShardBatch> {
        let mut encoder = ShardEncoder::new(shard, policy);
        let exemplars = Exemplars::new(self);
        let mut pairs = Vec::new();
        let mut canonical = Vec::new();
        for (series, &location) in self.locations.iter().enumerate() {
            if location.shard != shard || self.columns.labels(&self.body, series, &mut pairs).is_err() {
                continue;
            }
            canonical.clear();
            if labels::canonicalize(&mut pairs, &mut canonical).is_ok() {
                self.name_ha_replica(series, &mut encoder);
                let (range, bounds) = (self.columns.samples(series), self.bounds_of(series));
                let samples = self.columns.timestamps[range.clone()].iter().zip(&self.columns.values[range.clone()]);
                if self.columns.has_histograms(&range) {
                    encoder.push_new_mixed(&canonical, self.columns.mixed(range).filter(|(t, _)| bounds.contain(*t)));
                } else {
                    encoder.push_new(&canonical, samples.filter(|(t, _)| bounds.contain(**t)));
                }
                encoder.push_new_exemplars(&canonical, exemplars.of(series));
            }
        }
        encoder.finish()
    }

    pub fn cache_misses(&self) -> usize {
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

impl Bounds {
    fn contain(&self, timestamp_ms: i64) -> bool {
        (self.oldest_ms..=self.newest_ms).contains(&timestamp_ms)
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

fn label_cause(problem: &formats::label_forms::LabelProblem) -> RefusalCause {
    match problem {
        formats::label_forms::LabelProblem::Malformed => RefusalCause::Malformed,
        _ => RefusalCause::InvalidLabels,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use formats::columns::KeyForm;
    use storage::batch::{BatchReader, Columns as BatchColumns};
    use storage::{Exemplar, SeriesMatcher};

    const BOUNDS: Bounds = Bounds { oldest_ms: 1_000, newest_ms: 2_000 };
    const TOPOLOGY: Topology = Topology { hash_key: HashKey([7; 16]), shards: 3 };

    /// A request of `name` lines in the text form, one sample each.
    fn request(lines: &[(&str, i64, f64)]) -> (SampleColumns, Bytes) {
        let mut columns = SampleColumns::new();
        let mut body = Vec::new();
        for (key, t, v) in lines {
            let start = body.len();
            body.extend_from_slice(key.as_bytes());
            columns.begin_series(KeyForm::Text, start, body.len()).expect("few");
            columns.push_sample(*t, *v);
        }
        (columns, Bytes::from(body))
    }

    fn route(lines: &[(&str, i64, f64)], cache: &SeriesCache, known: &[(SeriesHash, SeriesId)]) -> Routed {
        let (columns, body) = request(lines);
        let lookup = |_: ShardId, hashes: &[SeriesHash], ids: &mut Vec<SeriesId>| {
            ids.extend(hashes.iter().map(|hash| known.iter().find(|(of, _)| of == hash).map_or(UNKNOWN_SERIES, |(_, id)| *id)));
            true
        };
        let mut routed = Routed::new(columns, body, BOUNDS, cache, 1).expect("nothing is presumed");
        let foreign = routed.resolve(cache, TOPOLOGY, lookup);
        assert!(foreign.is_empty());
        routed.refuse_out_of_bounds();
        routed
    }

    fn hash_of(pairs: &[(&str, &str)]) -> SeriesHash {
        let mut out = Vec::new();
        labels::canonicalize(&mut pairs.to_vec(), &mut out).expect("valid labels");
        labels::hash(&TOPOLOGY.hash_key, &out)
    }

    fn decoded(batches: &[ShardBatch]) -> (usize, BatchColumns) {
        let mut all = BatchColumns::default();
        let mut definitions = 0;
        for batch in batches {
            let reader = BatchReader::parse(&batch.payload).expect("a good batch");
            definitions += reader.definitions().len();
            let mut columns = BatchColumns::default();
            reader.decode_into(&mut columns).expect("good columns");
            all.targets.extend(columns.targets);
            all.timestamps.extend(columns.timestamps);
            all.values.extend(columns.values);
        }
        (definitions, all)
    }

    #[test]
    fn exemplars_go_with_their_series_and_metadata_to_the_shard_of_its_metric() {
        let exemplar = |timestamp_ms| Exemplar { timestamp_ms, value: 1.0, labels: vec![("trace_id".into(), "a".into())] };
        let mut columns = SampleColumns::new();
        let body = Bytes::from_static(b"newfar");
        columns.begin_series(KeyForm::Text, 0, 3).expect("few");
        columns.push_sample(1_500, 1.0);
        columns.push_exemplar(&exemplar(1_500));
        columns.push_exemplar(&exemplar(3_000));
        columns.begin_series(KeyForm::Text, 3, 6).expect("few");
        columns.push_sample(9_000, 1.0);
        columns.push_exemplar(&exemplar(1_600));
        for metric in ["new", "told", "up"] {
            columns.push_metadata(Metadata { metric: metric.into(), ..Metadata::default() });
        }
        let cache = SeriesCache::new(1024);
        let mut routed = Routed::new(columns, body, BOUNDS, &cache, 1).expect("nothing is presumed");
        routed.resolve(&cache, TOPOLOGY, |_, _, _| false);
        let batches = routed.encode(ConflictPolicy::Reject, TOPOLOGY, |metadata| metadata.metric != "told");
        let mut exemplars = Vec::new();
        let mut metadata = Vec::new();
        for batch in &batches {
            let reader = BatchReader::parse(&batch.payload).expect("a good batch");
            exemplars.extend(reader.exemplars().iter().map(|(target, exemplar)| (*target, exemplar.timestamp_ms)));
            metadata.extend(reader.metadata().iter().map(|entry| (entry.metric.clone(), Some(batch.shard))));
        }
        assert_eq!(exemplars.len(), 1, "one is out of bounds, and one series has no sample within them");
        assert_eq!(exemplars[0].1, 1_500);
        metadata.sort();
        let location = |metric: &str| (metric.to_string(), TOPOLOGY.shard_of_metric(metric));
        assert_eq!(metadata, [location("new"), location("up")]);
    }

    #[test]
    fn a_sample_is_left_out_when_its_series_is_not_kept_for_so_long() {
        let rule = |env: &str, ms| BySelector {
            selector: format!("{{env=\"{env}\"}}"),
            matchers: vec![SeriesMatcher::equal("env", env)],
            value: Duration::from_millis(ms),
        };
        let cache = SeriesCache::new(1024);
        let lines = [
            ("a{env=\"dev\"}", 1_400, 1.0),
            ("a{env=\"dev\"}", 1_500, 2.0),
            ("a{env=\"prod\"}", 1_400, 3.0),
            ("a{env=\"ci\"}", 1_650, 4.0),
        ];
        // Now is 2 000. The second round knows all series by their ids.
        for _ in 0..2 {
            let known = [("dev", 7), ("prod", 8), ("ci", 9)].map(|(env, id)| (hash_of(&[("__name__", "a"), ("env", env)]), id));
            let mut routed = route(&lines, &cache, &known);
            routed.leave_out_expired(&[rule("dev", 500), rule("ci", 300)], 2_000);
            let mut values = decoded(&routed.encode(ConflictPolicy::Reject, TOPOLOGY, |_| true)).1.values;
            values.sort_by(f64::total_cmp);
            assert_eq!(values, [2.0, 3.0]);
            assert_eq!((routed.refusals.errors(), routed.refusals.summary(|_| true).map(|expired| expired.samples)), (None, Some(2)));
        }
    }

    #[test]
    fn a_series_travels_with_labels_until_a_replica_knows_its_id() {
        let cache = SeriesCache::new(1024);
        let lines = [("up{job=\"a\"}", 1_500, 1.0), ("up{job=\"b\"}", 1_500, 0.0)];
        let (definitions, columns) = decoded(&route(&lines, &cache, &[]).encode(ConflictPolicy::Reject, TOPOLOGY, |_| true));
        assert_eq!((definitions, columns.values.len()), (2, 2));

        let known = [(hash_of(&[("__name__", "up"), ("job", "a")]), 17)];
        let (definitions, columns) = decoded(&route(&lines, &cache, &known).encode(ConflictPolicy::Reject, TOPOLOGY, |_| true));
        assert_eq!(definitions, 1);
        assert!(columns.targets.contains(&17));

        let mut again = route(&lines, &cache, &[]);
        assert_eq!(again.cache_misses(), 1, "the known one came from the cache");
        assert!(decoded(&again.encode(ConflictPolicy::Reject, TOPOLOGY, |_| true)).1.targets.contains(&17));

        again.remember_new(&cache, |_, hashes, ids| {
            ids.extend(hashes.iter().map(|_| 18));
            true
        });
        assert_eq!(route(&lines, &cache, &[]).cache_misses(), 0, "the other one has been written meanwhile");
    }

    #[test]
    fn label_order_of_the_sender_does_not_make_two_series() {
        let cache = SeriesCache::new(1024);
        let known = [(hash_of(&[("__name__", "x"), ("a", "1"), ("b", "2")]), 5)];
        let lines = [("x{a=\"1\",b=\"2\"}", 1_100, 1.0), ("x{b=\"2\",a=\"1\"}", 1_200, 2.0)];
        let (definitions, columns) = decoded(&route(&lines, &cache, &known).encode(ConflictPolicy::Reject, TOPOLOGY, |_| true));
        assert_eq!((definitions, columns.targets), (0, vec![5, 5]));
    }

    #[test]
    fn samples_out_of_bounds_and_bad_labels_are_refused_with_their_place() {
        let cache = SeriesCache::new(1024);
        let lines = [("a", 999, 1.0), ("b{x=\"1\",x=\"2\"}", 1_500, 1.0), ("c", 1_500, 3.0), ("d", 2_001, 4.0)];
        let routed = route(&lines, &cache, &[]);
        let found: Vec<_> = routed.refusals.groups().map(|(_, cause, group)| (cause, group.samples)).collect();
        assert_eq!(found, [(RefusalCause::InvalidLabels, 1), (RefusalCause::TooOld, 1), (RefusalCause::TooFarInFuture, 1)]);
        let reasons = routed.refusals.errors().expect("three").reasons;
        assert!(reasons.starts_with(r#"line 1: duplicate label name "x": b{x="1", x="2"} 1 at 1970-01-01T00:00:01.5Z; "#), "{reasons}");
        let (definitions, columns) = decoded(&routed.encode(ConflictPolicy::Reject, TOPOLOGY, |_| true));
        assert_eq!((definitions, columns.values), (1, vec![3.0]), "only the good one is written");
    }

    /// `formats` describes what the decoder presumes about a request, and when it must be decoded again.
    #[test]
    fn a_new_series_with_two_samples_keeps_both() {
        // "x" with the samples (1500, 1.0) and one of 2023, whose last looks like the only one of a series.
        let time = 1_700_000_000_000;
        let mut series = b"\x0a\x0d\x0a\x08__name__\x12\x01x\x12\x0c\x09".to_vec();
        series
            .extend([&1f64.to_le_bytes()[..], b"\x10\xdc\x0b\x12\x10\x09", &2f64.to_le_bytes(), b"\x10\x80\xd0\x95\xff\xbc\x31"].concat());
        let request = |count: usize| Bytes::from([&[0x0a, series.len() as u8], &series[..]].concat().repeat(count));
        let cache = SeriesCache::new(1024);
        let bounds = Bounds { oldest_ms: 0, newest_ms: time };
        for _ in 0..2 {
            let mut columns = SampleColumns::new();
            v1::decode_presuming(&request(2), &mut columns).expect("a request");
            assert!(columns.presumes());
            let mut routed = Routed::new(columns, request(2), bounds, &cache, 1).expect("a request");
            routed.resolve(&cache, TOPOLOGY, |_, hashes, ids| {
                ids.extend(hashes.iter().map(|_| 5));
                true
            });
            let columns = decoded(&routed.encode(ConflictPolicy::Reject, TOPOLOGY, |_| true)).1;
            assert_eq!((columns.timestamps, columns.values), (vec![1_500, time, 1_500, time], vec![1.0, 2.0, 1.0, 2.0]));
        }
        let mut columns = SampleColumns::new();
        let malformed = Bytes::from([&request(1)[..], &[0x0a, 20, 0x0a, 99], &series[series.len() - 18..]].concat());
        v1::decode_presuming(&malformed, &mut columns).expect("its end looks good");
        assert!(Routed::new(columns, malformed, bounds, &cache, 1).is_err());
    }

    #[test]
    fn a_shards_part_can_be_sent_again_with_labels() {
        let cache = SeriesCache::new(1024);
        let hash = hash_of(&[("__name__", "up"), ("job", "a")]);
        let routed = route(&[("up{job=\"a\"}", 1_500, 1.0)], &cache, &[(hash, 9)]);
        let shard = labels::shard_of(hash, TOPOLOGY.shards);
        let (definitions, columns) = decoded(&routed.encode_with_labels(shard, ConflictPolicy::Reject));
        assert_eq!((definitions, columns.values), (1, vec![1.0]));
        assert!(routed.encode_with_labels(shard + 1, ConflictPolicy::Reject).is_empty());
    }

    #[test]
    fn series_of_a_shard_without_a_replica_are_asked_for_elsewhere() {
        let cache = SeriesCache::new(1024);
        let (columns, body) = request(&[("up", 1_500, 1.0)]);
        let mut routed = Routed::new(columns, body, BOUNDS, &cache, 1).expect("nothing is presumed");
        let foreign = routed.resolve(&cache, TOPOLOGY, |_, _, _| false);
        assert_eq!(foreign.len(), 1);
        routed.learn(&cache, &foreign[0], &[3]);
        assert_eq!(decoded(&routed.encode(ConflictPolicy::Reject, TOPOLOGY, |_| true)).1.targets, [3]);
    }

    /// Measures the cost per sample of each pass when all series are known: `cargo test --release -p tern router::tests::speed -- --ignored
    /// --nocapture`.
    #[test]
    #[ignore = "prints figures, checks nothing"]
    fn speed() {
        const SERIES: usize = 1_000_000;
        const A_REQUEST: usize = 10_000;
        let cache = SeriesCache::new(4_000_000);
        let key = |number: usize| {
            format!(
                "node_cpu_seconds_total{{cpu=\"{}\",mode=\"user\",instance=\"host-{:06}:9100\",job=\"node\",dc=\"eu-1\",rack=\"r{}\",env=\"prod\"}}",
                number % 64,
                number / 64,
                number % 40
            )
        };
        let requests: Vec<(SampleColumns, Bytes)> = (0..SERIES / A_REQUEST)
            .map(|request| {
                let keys: Vec<String> = (0..A_REQUEST).map(|at| key(request * A_REQUEST + at)).collect();
                let lines: Vec<(&str, i64, f64)> = keys.iter().map(|key| (key.as_str(), 1_500, key.len() as f64)).collect();
                self::request(&lines)
            })
            .collect();
        let ids = std::cell::Cell::new(0);
        let lookup = |_: ShardId, hashes: &[SeriesHash], out: &mut Vec<SeriesId>| {
            out.extend(hashes.iter().map(|_| {
                ids.set(ids.get() + 1);
                ids.get()
            }));
            true
        };
        let mut requests = requests;
        for round in ["first", "second", "third"] {
            let (mut routing, mut encoding, mut bytes, mut misses) = (0u128, 0u128, 0, 0);
            for (columns, body) in &mut requests {
                let start = std::time::Instant::now();
                let mut routed = Routed::new(std::mem::take(columns), body.clone(), BOUNDS, &cache, 1).expect("nothing is presumed");
                routed.resolve(&cache, TOPOLOGY, lookup);
                routing += start.elapsed().as_nanos();
                let start = std::time::Instant::now();
                let batches = routed.encode(ConflictPolicy::Reject, TOPOLOGY, |_| true);
                encoding += start.elapsed().as_nanos();
                bytes += batches.iter().map(|batch| batch.payload.len()).sum::<usize>();
                misses += routed.cache_misses();
                *columns = routed.into_columns();
            }
            let each = |total: u128| total / SERIES as u128;
            println!(
                "{round}: route {} ns, encode {} ns, {:.2} bytes a sample, {misses} misses",
                each(routing),
                each(encoding),
                bytes as f64 / SERIES as f64
            );
        }
    }
}
