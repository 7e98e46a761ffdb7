//! One pass of a seal over the frozen head: encodes its samples into tables, within a bound on memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use model::histogram::Histogram;

use crate::chunk::{Encoder, Hint};
use crate::disk::space::DiskJob;
use crate::fault::Result;
use crate::head::{FrozenHead, HeadSamples};
use crate::histogram::{self, Encoded};
use crate::index::MetricId;
use crate::labels::SeriesId;
use crate::shard::state::ShardState;
use crate::state_db::keys::{LEVEL_DAY, TableKey, TimeBucket, bucket_of, bucket_start, buckets_of_day, day_of_bucket};
use crate::state_db::table_writer::{SharedTimesBudget, TableWriter};
use crate::time_order::merge;
use crate::tombstones::Tombstones;

/// A pass over the head collects this many chunks, or three for each series. In a sparse backfill every sample is a chunk, which takes
/// twenty times its memory in the head.
const PASS_CHUNKS_MAX: usize = 1 << 20;
/// Floats are spilled only beyond this many bytes for each series: an ordinary head's chunks take half of that, however many series it has.
const UNSPILLED_SERIES_BYTES: usize = 128;

/// What all passes of one seal read.
pub(super) struct SealInput<'a> {
    pub state: &'a ShardState,
    pub head: &'a FrozenHead,
    /// The seal's number.
    pub seal: u32,
    /// The metric of each series that the seal covers.
    pub metrics: Vec<MetricId>,
    pub tombstones: Tombstones,
    /// The days that become one table each.
    pub whole_days: BTreeSet<i64>,
    pub job: &'a DiskJob<'a>,
}

impl SealInput<'_> {
    /// Encodes the tables that begin in `buckets`. Lowers `buckets.end` if they would have too many chunks. `hints` are by series.
    pub fn encode(&self, buckets: &mut Range<TimeBucket>, hints: &mut [Hint]) -> Result<BTreeMap<TableKey, TableWriter>> {
        let mut order = Vec::from_iter(self.head.series(self.metrics.len() as u32));
        // The head's order is the fastest. But chunks can take several times their memory in the head, and can be spilled only in the
        // order of their keys.
        let mut pass = Pass::new(self, buckets.clone());
        if !pass.try_floats_in_memory(&order, hints) {
            pass = Pass::new(self, pass.buckets);
            self.sort_by_key(&mut order);
            pass.floats_with_spills(&order, hints)?;
        }
        pass.histograms()?;
        *buckets = pass.buckets;
        Ok(pass.writers)
    }

    fn sort_by_key(&self, series: &mut [SeriesId]) {
        series.sort_unstable_by_key(|&series| (self.metrics[series as usize], series));
    }

    fn key_at(&self, time_ms: i64) -> TableKey {
        let key = TableKey { owner: self.state.owner, bucket: bucket_of(time_ms), seal: self.seal, level: 0 };
        let day = day_of_bucket(key.bucket);
        if self.whole_days.contains(&day) { TableKey { bucket: *buckets_of_day(day).start(), level: LEVEL_DAY, ..key } } else { key }
    }

    fn spill_bytes(&self) -> usize {
        self.state.db.options.spill_bytes
    }
}

struct Pass<'a> {
    input: &'a SealInput<'a>,
    buckets: Range<TimeBucket>,
    writers: BTreeMap<TableKey, TableWriter>,
    shared_times: SharedTimesBudget,
    /// The thorough one is for day tables. Other tables get the fast one, because compaction encodes their chunks again.
    encoders: [Encoder; 2],
    /// Those of the series that was read last.
    samples: HeadSamples,
    reads: usize,
    with_histograms: Vec<SeriesId>,
}

impl<'a> Pass<'a> {
    fn new(input: &'a SealInput<'a>, buckets: Range<TimeBucket>) -> Self {
        let (shared_times, encoders) = (SharedTimesBudget::new(input.spill_bytes()), [Encoder::fast(), Encoder::new()]);
        let (writers, samples, with_histograms) = Default::default();
        Self { input, buckets, writers, shared_times, encoders, samples, reads: 0, with_histograms }
    }

    /// False as soon as their chunks take too much memory. Nothing was written to disk.
    fn try_floats_in_memory(&mut self, order: &[SeriesId], hints: &mut [Hint]) -> bool {
        let bytes_max = self.input.spill_bytes().max(UNSPILLED_SERIES_BYTES * self.input.metrics.len());
        let mut held_bytes = 0;
        order.iter().all(|&series| {
            held_bytes += self.push_floats(series, &mut hints[series as usize]);
            held_bytes <= bytes_max
        })
    }

    /// `order` must be that of the keys.
    fn floats_with_spills(&mut self, order: &[SeriesId], hints: &mut [Hint]) -> Result<()> {
        let mut held_bytes = 0;
        for &series in order {
            held_bytes += self.push_floats(series, &mut hints[series as usize]);
            if held_bytes > self.input.spill_bytes() {
                held_bytes = self.spill_largest()?;
            }
        }
        Ok(())
    }

    /// Returns the bytes that the writers hold more. A series with histograms is noted for [`Self::histograms`].
    fn push_floats(&mut self, series: SeriesId, hint: &mut Hint) -> usize {
        self.read(series);
        if !self.samples.histograms.is_empty() && !take_histograms(&mut self.samples).is_empty() {
            self.with_histograms.push(series);
        }
        let (input, samples, mut added_bytes) = (self.input, std::mem::take(&mut self.samples), 0);
        for (key, part) in by_table(&samples.timestamps, |time| *time, |time| input.key_at(time)) {
            let Some((writer, encoder)) = self.writer(key) else { continue };
            let before = writer.held_bytes();
            writer.push(encoder, input.metrics[series as usize], series, &samples.timestamps[part.clone()], &samples.values[part], hint);
            added_bytes += writer.held_bytes() - before;
        }
        self.samples = samples;
        added_bytes
    }

    /// Always with spills: chunks of histograms can take ten times their memory in the head.
    fn histograms(&mut self) -> Result<()> {
        let (input, mut order) = (self.input, std::mem::take(&mut self.with_histograms));
        input.sort_by_key(&mut order);
        for series in order {
            self.read(series);
            let mut samples = std::mem::take(&mut self.samples);
            let histograms = take_histograms(&mut samples).into_iter();
            histogram::in_batches(histograms.map(|(time, place)| Ok((time, Histogram::decode(&samples.histograms[place])?))), |batch| {
                for (key, part) in by_table(batch, |sample| sample.0, |time| input.key_at(time)) {
                    let Some((writer, encoder)) = self.writer(key) else { continue };
                    writer.push_histograms(encoder, input.metrics[series as usize], series, &batch[part]);
                }
                self.spill_largest().map(drop)
            })?;
            self.samples = samples;
        }
        Ok(())
    }

    /// Fills `samples`. Now and then it first leaves the newest tables to a later pass, if there are too many chunks.
    fn read(&mut self, series: SeriesId) {
        let chunks_max = PASS_CHUNKS_MAX.max(3 * self.input.metrics.len());
        while self.reads.is_multiple_of(64)
            && self.writers.len() > 1
            && self.writers.values().map(TableWriter::chunks).sum::<usize>() > chunks_max
            && let Some((key, _)) = self.writers.pop_last()
        {
            self.buckets.end = key.bucket;
        }
        self.reads += 1;
        self.samples.clear();
        self.input.head.read(series, &self.input.tombstones.of_series(series), &mut self.samples);
        merge(&mut self.samples.timestamps, &mut self.samples.values);
    }

    /// `None` for a table of another pass, and for an expired one.
    fn writer(&mut self, key: TableKey) -> Option<(&mut TableWriter, &mut Encoder)> {
        if !self.buckets.contains(&key.bucket) || self.input.state.db.is_expired(key.last_bucket()) {
            return None;
        }
        let writer = self.writers.entry(key).or_insert_with(|| TableWriter::new(key, self.input.spill_bytes(), self.shared_times.clone()));
        Some((writer, &mut self.encoders[usize::from(key.is_day())]))
    }

    /// Returns the bytes that the writers still hold.
    fn spill_largest(&mut self) -> Result<usize> {
        let db = &self.input.state.db;
        loop {
            let held_bytes = self.writers.values().map(TableWriter::held_bytes).sum();
            let largest = self.writers.values_mut().max_by_key(|writer| writer.held_bytes());
            let Some(largest) = largest.filter(|_| held_bytes > db.options.spill_bytes_now()) else { return Ok(held_bytes) };
            self.input.job.write(largest.file_bytes(), || largest.spill(&db.rocks, &db.files))?;
        }
    }
}

/// Cuts samples in the order of time at the borders of tables. Returns each table with the positions of its samples.
fn by_table<T>(
    samples: &[T],
    time: impl Fn(&T) -> i64,
    key_at: impl Fn(i64) -> TableKey,
) -> impl Iterator<Item = (TableKey, Range<usize>)> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let (start, key) = (end, key_at(time(samples.get(end)?)));
        let next_start = bucket_start(key.last_bucket() + 1);
        end += samples[start..].partition_point(|sample| time(sample) < next_start).max(1);
        Some((key, start..end))
    })
}

/// Leaves only the floats in the columns. Returns the time of each histogram, and its position in `samples.histograms`.
fn take_histograms(samples: &mut HeadSamples) -> Vec<(i64, usize)> {
    let (mut histograms, mut kept) = (Vec::new(), 0);
    for at in 0..samples.values.len() {
        let (time, value) = (samples.timestamps[at], samples.values[at]);
        match histogram::place_of_mark(value).filter(|place| *place < samples.histograms.len()) {
            Some(place) => histograms.push((time, place)),
            None => {
                (samples.timestamps[kept], samples.values[kept]) = (time, value);
                kept += 1;
            }
        }
    }
    samples.timestamps.truncate(kept);
    samples.values.truncate(kept);
    histograms
}
