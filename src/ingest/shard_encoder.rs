//! Encodes one shard's part of a request as one batch, or several if it is large: other writes to the shard wait while a batch is applied.

use bytes::Bytes;
use formats::columns::Staged;
use storage::batch::{BatchBuilder, ConflictPolicy, NewSeries};
use storage::labels::{SeriesId, ShardId};
use storage::{Exemplar, Metadata};

use crate::ingest::budget::{OverBudget, WriteMemory};
use crate::system::memory_limiter;
use crate::system::mutex::Mutex;

/// A larger part of a request becomes several batches. A sample that replaces another takes microseconds to apply.
const BATCH_SAMPLES_MAX: usize = 64 << 10;

/// The same for label sets of new series, in bytes.
const BATCH_LABEL_BYTES_MAX: usize = 512 << 10;

/// The same for the memory that they may take in the index. For short labels that is over a hundred times their size. The batches that
/// are under way when the limit on series is reached must leave most of its reserve, and each shard may have one.
fn batch_series_bytes_max(shards: u32) -> usize {
    memory_limiter::capped(12 << 20, 256 * shards.max(3) as usize / 3)
}

/// The same for exemplars and metadata, in bytes.
const BATCH_EXEMPLAR_BYTES_MAX: usize = 1 << 20;

/// The same for histograms, in bytes.
const BATCH_HISTOGRAM_BYTES_MAX: usize = 1 << 20;

/// The same for their number.
const BATCH_HISTOGRAMS_MAX: u64 = 1024;
/// How many samples a histogram counts as in [`ShardBatch::weight`].
const HISTOGRAM_WEIGHT: u64 = 16;
/// The same for an exemplar, and for each of its labels: they are allocated one by one, however short.
const EXEMPLAR_WEIGHT: u64 = 4;
/// The same for the metadata of a metric.
const METADATA_WEIGHT: u64 = 16;

/// Builders for reuse, of up to 5 MiB each. Fresh memory is faulted in page by page, which takes as long as filling it.
static SPARE_BUILDERS: Mutex<Vec<BatchBuilder>> = Mutex::new(Vec::new());
const SPARE_BUILDERS_MAX: usize = 6;

/// One shard's part, encoded.
pub struct ShardBatch {
    pub shard: ShardId,
    pub samples: u64,
    /// How many of the samples are histograms.
    pub histograms: u64,
    /// The part of [`Self::weight`] that is due to exemplars and metadata.
    pub record_weight: u64,
    /// The size of the label sets of new series.
    pub label_bytes: usize,
    /// Whether they may take much of the index.
    pub has_many_labels: bool,
    pub payload: Bytes,
}

impl ShardBatch {
    /// What it may cost to apply, in float samples.
    pub fn weight(&self) -> u64 {
        self.samples + (HISTOGRAM_WEIGHT - 1) * self.histograms + self.record_weight
    }

    /// Whether it may take more than some milliseconds to apply. The batches of Prometheus and vmagent usually do not.
    pub fn is_large(&self) -> bool {
        (self.samples + self.record_weight) as usize > BATCH_SAMPLES_MAX / 16
            || self.payload.len() > BATCH_LABEL_BYTES_MAX / 8
            || self.has_many_labels
            || self.histograms >= BATCH_HISTOGRAMS_MAX
    }
}

fn weight_of(exemplar: &Exemplar) -> u64 {
    EXEMPLAR_WEIGHT * (1 + exemplar.labels.len() as u64)
}

/// Groups batches by shard. They must be sorted by shard.
pub fn by_shard(batches: Vec<ShardBatch>) -> Vec<Vec<ShardBatch>> {
    let mut parts: Vec<Vec<ShardBatch>> = Vec::new();
    for batch in batches {
        match parts.last_mut().filter(|part| part[0].shard == batch.shard) {
            Some(part) => part.push(batch),
            None => parts.push(vec![batch]),
        }
    }
    parts
}

/// Collects one shard's batches.
pub struct ShardEncoder<'m> {
    shard: ShardId,
    /// Counts all batches but the last. They can be far larger than their request: each repeats the labels of its new series.
    memory: &'m WriteMemory,
    builder: BatchBuilder,
    label_bytes: usize,
    series_bytes: usize,
    series_bytes_max: usize,
    histograms: u64,
    record_weight: u64,
    done: Vec<ShardBatch>,
}

impl<'m> ShardEncoder<'m> {
    /// For `shard`, one of so many `shards`.
    pub fn new(shard: ShardId, shards: u32, policy: ConflictPolicy, memory: &'m WriteMemory) -> ShardEncoder<'m> {
        let mut builder = SPARE_BUILDERS.lock().pop().unwrap_or_else(|| BatchBuilder::new(policy));
        builder.restart(policy);
        let series_bytes_max = batch_series_bytes_max(shards);
        ShardEncoder {
            shard,
            memory,
            builder,
            label_bytes: 0,
            series_bytes: 0,
            series_bytes_max,
            histograms: 0,
            record_weight: 0,
            done: Vec::new(),
        }
    }

    /// See [`BatchBuilder::set_ha_replica`].
    pub fn set_ha_replica(&mut self, replica: u32, interval_ms: u32) {
        self.builder.set_ha_replica(replica, interval_ms);
    }

    /// Reserves memory for this many samples of known series.
    pub fn reserve(&mut self, samples: usize) {
        self.builder.reserve(samples.min(BATCH_SAMPLES_MAX));
    }

    /// One sample of a series whose id is known.
    #[inline(always)]
    pub fn push(&mut self, series: SeriesId, timestamp_ms: i64, value: f64) {
        self.builder.push(series, timestamp_ms, value);
        if self.builder.len() >= BATCH_SAMPLES_MAX {
            self.flush();
        }
    }

    /// Samples of a series whose id is known.
    pub fn push_known<'a>(&mut self, series: SeriesId, samples: impl Iterator<Item = (&'a i64, &'a f64)>) {
        samples.for_each(|(&t, &v)| self.push(series, t, v));
    }

    /// Appends samples of a new series, which this batch defines.
    pub fn push_new<'a>(&mut self, labels: &[u8], samples: impl Iterator<Item = (&'a i64, &'a f64)>) {
        let mut defined = None;
        for (&t, &v) in samples {
            let series = *defined.get_or_insert_with(|| self.define(labels));
            self.builder.push_defined(series, t, v);
            if self.builder.len() >= BATCH_SAMPLES_MAX {
                self.flush();
                defined = None;
            }
        }
        self.flush_if_full();
    }

    /// Appends float and histogram samples of a series whose id is known.
    pub fn push_known_mixed<'a>(&mut self, series: SeriesId, samples: impl Iterator<Item = (i64, Staged<'a>)>) {
        for (timestamp_ms, value) in samples {
            match value {
                Staged::Float(value) => self.builder.push(series, timestamp_ms, value),
                Staged::Histogram(encoded) => {
                    self.histograms += 1;
                    self.builder.push_histogram(series, timestamp_ms, encoded);
                }
            }
            self.flush_if_full();
        }
    }

    /// Appends float and histogram samples of a new series, which this batch defines.
    pub fn push_new_mixed<'a>(&mut self, labels: &[u8], samples: impl Iterator<Item = (i64, Staged<'a>)>) {
        let mut defined = None;
        for (timestamp_ms, value) in samples {
            let series = *defined.get_or_insert_with(|| self.define(labels));
            match value {
                Staged::Float(value) => self.builder.push_defined(series, timestamp_ms, value),
                Staged::Histogram(encoded) => {
                    self.histograms += 1;
                    self.builder.push_defined_histogram(series, timestamp_ms, encoded);
                }
            }
            if self.flush_if_full() {
                defined = None;
            }
        }
    }

    fn define(&mut self, labels: &[u8]) -> NewSeries {
        self.label_bytes += labels.len();
        self.series_bytes += storage::new_series_bytes_max(labels);
        self.builder.define(labels)
    }

    fn flush_if_full(&mut self) -> bool {
        let is_full = self.builder.len() + self.record_weight as usize >= BATCH_SAMPLES_MAX
            || self.builder.histogram_bytes() >= BATCH_HISTOGRAM_BYTES_MAX
            || self.histograms >= BATCH_HISTOGRAMS_MAX
            || self.builder.record_bytes() >= BATCH_EXEMPLAR_BYTES_MAX
            || self.label_bytes >= BATCH_LABEL_BYTES_MAX
            || self.series_bytes >= self.series_bytes_max;
        if is_full {
            self.flush();
        }
        is_full
    }

    /// Exemplars of a series whose id is known.
    pub fn push_known_exemplars<'a>(&mut self, series: SeriesId, exemplars: impl Iterator<Item = &'a Exemplar>) {
        for exemplar in exemplars {
            self.builder.push_exemplar(series, exemplar);
            self.record_weight += weight_of(exemplar);
            self.flush_if_full();
        }
    }

    /// Appends exemplars of a new series whose samples were appended before, in this batch or an earlier one.
    pub fn push_new_exemplars<'a>(&mut self, labels: &[u8], exemplars: impl Iterator<Item = &'a Exemplar>) {
        let mut defined = None;
        for exemplar in exemplars {
            let series = *defined.get_or_insert_with(|| self.define(labels));
            self.builder.push_defined_exemplar(series, exemplar);
            self.record_weight += weight_of(exemplar);
            if self.flush_if_full() {
                defined = None;
            }
        }
    }

    /// Appends the metadata of a metric.
    pub fn push_metadata(&mut self, metadata: &Metadata) {
        self.builder.push_metadata(metadata);
        self.record_weight += METADATA_WEIGHT;
        self.flush_if_full();
    }

    /// Ends a full batch. Without memory for it, it is dropped, and [`Self::finish`] fails.
    fn flush(&mut self) {
        let batch = self.take_batch();
        self.done.extend(self.memory.grow(batch.payload.len()).is_ok().then_some(batch));
    }

    fn take_batch(&mut self) -> ShardBatch {
        let (payload, samples) = (Bytes::from(self.builder.encode()), self.builder.len() as u64);
        self.builder.clear();
        let (label_bytes, series_bytes) = (std::mem::take(&mut self.label_bytes), std::mem::take(&mut self.series_bytes));
        let (histograms, record_weight) = (std::mem::take(&mut self.histograms), std::mem::take(&mut self.record_weight));
        let has_many_labels = label_bytes > BATCH_LABEL_BYTES_MAX / 32 || series_bytes > self.series_bytes_max / 2;
        ShardBatch { shard: self.shard, samples, histograms, record_weight, label_bytes, has_many_labels, payload }
    }

    /// Errors: the write was refused memory.
    pub fn finish(mut self) -> Result<Vec<ShardBatch>, OverBudget> {
        if !self.builder.is_empty() {
            let last = self.take_batch();
            self.done.push(last);
        }
        let mut spare = SPARE_BUILDERS.lock();
        if spare.len() < SPARE_BUILDERS_MAX && !self.builder.has_held_more_than_floats() {
            spare.push(self.builder);
        }
        self.memory.check().map(|()| self.done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_label_bytes_make_several_batches_and_lose_nothing() {
        let memory = WriteMemory::unlimited();
        let mut encoder = ShardEncoder::new(3, 5, ConflictPolicy::Reject, &memory);
        let value = "v".repeat(10_000);
        for number in 0..1_000 {
            let mut canonical = Vec::new();
            let name = format!("metric_{number}");
            storage::labels::canonicalize(&mut vec![("__name__", name.as_str()), ("long", value.as_str())], &mut canonical).expect("valid");
            encoder.push_new(&canonical, [(&1_000, &1.0), (&2_000, &2.0)].into_iter());
        }
        let batches = encoder.finish().expect("no limit");
        assert_eq!(batches.iter().map(|batch| batch.samples).sum::<u64>(), 2_000);
        assert!((18..=20).contains(&batches.len()), "{} batches", batches.len());
        assert!(batches.iter().all(|batch| batch.shard == 3 && batch.payload.len() < 2 * BATCH_LABEL_BYTES_MAX));
    }

    #[test]
    fn a_long_series_is_defined_again_in_its_next_batch() {
        let memory = WriteMemory::unlimited();
        let samples = BATCH_SAMPLES_MAX + 1;
        let timestamps: Vec<i64> = (0..samples as i64).collect();
        let mut canonical = Vec::new();
        storage::labels::canonicalize(&mut vec![("__name__", "long")], &mut canonical).expect("valid");
        let mut encoder = ShardEncoder::new(0, 3, ConflictPolicy::Reject, &memory);
        encoder.push_new(&canonical, timestamps.iter().zip(std::iter::repeat(&1.0)));
        let batches = encoder.finish().expect("no limit");
        let definitions = |batch: &ShardBatch| storage::batch::BatchReader::parse(&batch.payload).expect("good").definitions().len();
        assert_eq!(
            batches.iter().map(|batch| (batch.samples, definitions(batch))).collect::<Vec<_>>(),
            [(BATCH_SAMPLES_MAX as u64, 1), (1, 1)]
        );
    }

    #[test]
    fn tiny_histograms_fill_a_batch_by_their_number() {
        let memory = WriteMemory::unlimited();
        use storage::histogram::Encoded;
        let (mut encoder, encoded) =
            (ShardEncoder::new(0, 3, ConflictPolicy::Reject, &memory), model::histogram::Histogram::stale().encoded());
        encoder.push_known_mixed(7, (0..2500).map(|time_ms| (time_ms, Staged::Histogram(&encoded))));
        let batches = encoder.finish().expect("no limit");
        assert_eq!(batches.iter().map(|batch| batch.histograms).collect::<Vec<_>>(), [1024, 1024, 452]);
        assert_eq!(batches[0].weight(), 1024 * HISTOGRAM_WEIGHT);
        assert!(batches[0].is_large() && !batches[2].is_large());
    }

    #[test]
    fn short_metadata_fill_a_batch_by_their_number() {
        let memory = WriteMemory::unlimited();
        let mut encoder = ShardEncoder::new(0, 3, ConflictPolicy::Reject, &memory);
        (0..5000).for_each(|number| encoder.push_metadata(&Metadata { metric: format!("m{number}"), ..Metadata::default() }));
        let batches = encoder.finish().expect("no limit");
        assert_eq!(Vec::from_iter(batches.iter().map(|batch| batch.weight() / METADATA_WEIGHT)), [4096, 904]);
        assert!(batches.iter().all(ShardBatch::is_large));
    }

    #[test]
    fn batches_of_one_shard_stay_together_and_in_order() {
        let batch = |shard, samples| ShardBatch {
            shard,
            samples,
            histograms: 0,
            record_weight: 0,
            label_bytes: 0,
            has_many_labels: false,
            payload: Bytes::new(),
        };
        let parts = by_shard(vec![batch(0, 1), batch(0, 2), batch(2, 3)]);
        let shown: Vec<Vec<u64>> = parts.iter().map(|part| part.iter().map(|batch| batch.samples).collect()).collect();
        assert_eq!(shown, [vec![1, 2], vec![3]]);
    }

    #[test]
    fn the_labels_of_exemplars_fill_a_batch_too() {
        let memory = WriteMemory::unlimited();
        let (mut encoder, mut canonical) = (ShardEncoder::new(0, 3, ConflictPolicy::Reject, &memory), Vec::new());
        storage::labels::canonicalize(&mut vec![("__name__", &"m".repeat(10_000))], &mut canonical).expect("valid");
        for timestamp_ms in 0..500 {
            encoder.push_new_exemplars(&canonical, [Exemplar { timestamp_ms, value: 1.0, labels: Vec::new() }].iter());
        }
        assert!(encoder.finish().expect("no limit").iter().all(|batch| batch.payload.len() < 2 * BATCH_LABEL_BYTES_MAX));
    }

    #[test]
    fn batches_that_repeat_long_labels_count_against_the_budget() {
        use crate::fairness::Client;
        use storage::histogram::Encoded;
        let budget = crate::ingest::budget::ByteBudget::new(4 << 20);
        let mut other = budget.reservation(Client::Node);
        other.grow(1).expect("empty");
        let (mut canonical, value) = (Vec::new(), "v".repeat(15_000));
        storage::labels::canonicalize(&mut vec![("__name__", "h"), ("long", value.as_str())], &mut canonical).expect("valid");
        let encoded = model::histogram::Histogram::stale().encoded();
        let encode = |histograms: i64| {
            let memory = WriteMemory::new(budget.reservation(Client::Node), 0);
            let mut encoder = ShardEncoder::new(0, 3, ConflictPolicy::Reject, &memory);
            encoder.push_new_mixed(&canonical, (0..histograms).map(|time_ms| (time_ms, Staged::Histogram(&encoded))));
            encoder.finish().map(|batches| batches.len())
        };
        assert_eq!((encode(10 << 10).ok(), encode(400 << 10).ok()), (Some(10), None));
    }

    #[test]
    fn exemplars_weigh_by_the_number_of_their_labels() {
        let batches = |labels: u8, count: usize| {
            let memory = WriteMemory::unlimited();
            let mut encoder = ShardEncoder::new(0, 3, ConflictPolicy::Reject, &memory);
            let labels = (0..labels).map(|number| (char::from(b'0' + number).to_string(), "v".to_owned())).collect();
            encoder.push_known_exemplars(7, std::iter::repeat_n(&Exemplar { timestamp_ms: 0, value: 1.0, labels }, count));
            Vec::from_iter(encoder.finish().expect("no limit").iter().map(ShardBatch::is_large))
        };
        assert_eq!((batches(2, 200), batches(63, 200), batches(63, 512)), (vec![false], vec![true], vec![true, true]));
    }
}
