//! Sealing: writes the head to disk.
//!
//! The steps, in order:
//! 1. `freeze` (between two applies, cheap): the open generation becomes frozen. Readers still see it.
//! 2. `persist` (any thread): series by series, samples are sorted, cut at bucket borders, encoded, and written as one SST file per bucket,
//!    which RocksDB ingests. A backfilled day becomes one file (`Frozen::whole_days`). Then definitions, newest times and activity are
//!    written and flushed. Everything is now durable, and readable from both memory and disk.
//! 3. The caller records durably up to which log entry this image reaches.
//! 4. `release`: the frozen generation is dropped.
//!
//! One atomic write at the end of step 2 commits the seal and records the last entry in the image; entries up to it are not applied again.
//! An image must be exactly the log up to one entry, because replaying over newer samples would change the outcome for stale markers, HA
//! pairs and rollups. So the tables of an uncommitted seal are ignored after a crash. Its definitions stay, and get the numbers they had.
//!
//! A seal that does not fit on the disk is *postponed*: it stops before its commit and removes its tables.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use model::histogram::Histogram;

use crate::chunk::{Encoder, Hint};
use crate::disk::space::DiskJob;
use crate::fault::{Result, StorageError};
use crate::head::{FrozenHead, HeadSamples};
use crate::histogram::{self, Encoded};
use crate::index::MetricId;
use crate::shard::seal_numbers::SealNumbers;
use crate::shard::series::SeriesImage;
use crate::shard::state::{PostponedSeal, Sealing, ShardState};
use crate::state_db::catalog::{self, CatalogRecord, CatalogWriter, times_max_block};
use crate::state_db::keys::{LEVEL_DAY, TableKey, TimeBucket, bucket_of, bucket_start, buckets_of_day, day_of_bucket};
use crate::state_db::sorted_table::SortedTable;
use crate::state_db::table_writer::{SharedTimesBudget, TableWriter};
use crate::time_order::merge;

/// A pass over the head collects this many chunks, or three for each series. In a sparse backfill every sample is a chunk, which takes
/// twenty times its memory in the head.
const PASS_CHUNKS_MAX: usize = 1 << 20;
/// Floats are spilled only beyond this many bytes for each series: an ordinary head's chunks take half of that, however many series it has.
const UNSPILLED_SERIES_BYTES: usize = 128;
/// The disk space of the smallest file, with its record in the manifest.
const FILE_BYTES_MIN: u64 = 8 << 10;
/// The disk space that is asked for a commit, which cannot be undone, beyond the series' definitions and newest times.
const COMMIT_BYTES: u64 = 512 << 10;

/// Everything that a shard applied up to one log entry, ready to be written to disk.
pub struct Frozen {
    state: Arc<ShardState>,
    head: FrozenHead,
    series: SeriesImage,
    last_tombstone: u64,
}

impl ShardState {
    /// See [`crate::Shard::check_seal_space`].
    pub fn check_seal_space(&self) -> Result<()> {
        let postponed = *self.postponed_seal.lock();
        let unchanged = postponed.filter(|seal| seal.last_tombstone == self.tables.list().tombstones.last);
        unchanged.map_or(Ok(()), |seal| self.db.space.check(seal.needed_bytes))
    }

    fn remove_uncommitted(&self, sealing: &mut Sealing) -> Result<()> {
        for table in sealing.uncommitted.iter().filter(|table| self.db.rocks.has_family(&table.family())) {
            self.db.rocks.remove_files(&table.family(), &table.prefix(), &table.end())?;
        }
        sealing.uncommitted.clear();
        Ok(())
    }
}

impl Frozen {
    /// Ends the open generation and returns everything that has not been released, including what an abandoned `Frozen` held; so its marker
    /// can always be the last applied entry. `None` when everything is durable. No apply may run concurrently.
    pub(crate) fn freeze(state: &Arc<ShardState>) -> Option<Self> {
        let series = state.series.present();
        let seal = state.seals.next();
        let head = state.head.freeze(u64::from(seal));
        let image = state.series.image();
        if head.is_none() && image.applied.index >= series.applied.index && !state.has_unsaved() && state.postponed_seal.lock().is_none() {
            return None;
        }
        state.seals.give(seal);
        let head = head.unwrap_or_else(|| FrozenHead::empty(u64::from(seal)));
        Some(Self { state: state.clone(), head, series, last_tombstone: state.tables.list().tombstones.last })
    }

    /// [`Self::freeze`], unless a postponed seal still does not fit: each attempt would add a generation to the head.
    pub(crate) fn freeze_if_space(state: &Arc<ShardState>) -> Result<Option<Self>> {
        state.check_seal_space().map(|()| Self::freeze(state))
    }

    /// Samples to be written.
    pub fn samples(&self) -> u64 {
        self.head.samples()
    }

    /// Writes everything to disk, where it is durable and readable on return. Call it once, on any thread.
    ///
    /// Errors: after `NoSpace` the shard stays usable. Drop this seal, and freeze again later.
    pub fn persist(&self) -> Result<()> {
        self.state.record_damage(self.write())
    }

    fn write(&self) -> Result<()> {
        let state = &self.state;
        let mut sealing = state.sealing.lock();
        if sealing.is_in_doubt {
            return Err(StorageError::Refused("an earlier seal failed while it was committed".into()));
        }
        let last_seal = state.tables.list().sealed;
        if last_seal >= self.head.seal {
            // A later seal finished first and included all of this one.
            return Ok(());
        }
        let postponed = *state.postponed_seal.lock();
        if let Some(later) = postponed.filter(|seal| seal.number > self.head.seal) {
            // This seal would overwrite a part of the definitions that the later one has left.
            return Err(StorageError::NoSpace { missing_bytes: later.needed_bytes.saturating_sub(state.db.space.bytes()).max(1) });
        }
        state.remove_uncommitted(&mut sealing)?;
        let job = state.db.space.job(state.db.headroom());
        let result = self.write_after(last_seal, &job, &mut sealing);
        if result.as_ref().is_err_and(StorageError::is_no_space) {
            // It grows with each attempt, in case that the files are larger than they were counted.
            let before = postponed.filter(|seal| seal.last_tombstone == self.last_tombstone).map_or(0, |seal| seal.needed_bytes);
            let needed_bytes = job.needed_bytes().max(before.saturating_add(before / 8));
            *state.postponed_seal.lock() =
                Some(PostponedSeal { number: self.head.seal, needed_bytes, last_tombstone: self.last_tombstone });
            tracing::error!(shard = state.owner.shard, needed_bytes, "too little free disk space; the seal is postponed");
            state.remove_uncommitted(&mut sealing)?;
        }
        result.map(|()| *state.postponed_seal.lock() = None)
    }

    /// Writes and commits the generations after `last_seal`.
    fn write_after(&self, last_seal: u64, job: &DiskJob<'_>, sealing: &mut Sealing) -> Result<()> {
        let (state, db) = (&self.state, &self.state.db);
        let (whole_days, mut encoder) = (self.whole_days(), Encoder::new());
        let (head, mut buckets) = (self.head.after(last_seal), TimeBucket::MIN..TimeBucket::MAX);
        let mut tables: Vec<Arc<SortedTable>> = Vec::new();
        while !buckets.is_empty() {
            // Only the newest chunks stay in memory.
            tables.iter().for_each(|table| table.forget());
            for (key, writer) in self.encode(&head, &mut buckets, &whole_days, job, sealing)? {
                sealing.uncommitted.push(key);
                let bytes = writer.file_bytes() + FILE_BYTES_MIN;
                tables.push(Arc::new(job.write(bytes, || writer.finish(&db.rocks, &mut encoder, &db.files, &db.table_memory))?));
            }
            buckets = buckets.end..TimeBucket::MAX;
        }
        let mut days = std::mem::take(&mut *state.unsaved.lock()).days;
        state.series.optimize_activity(&days);
        days.extend(tables.iter().map(|table| day_of_bucket(table.key.bucket)));
        let commit = self.prepare_commit(&days, job).inspect_err(|_| state.unsaved.lock().days.extend(&days))?;
        // After an error here the seal may or may not be on disk. Later seals fail, and the process exits at Raft's next attempt.
        sealing.is_in_doubt = true;
        self.commit(commit, job)?;
        (sealing.is_in_doubt, sealing.uncommitted) = (false, Vec::new());
        state.tables.publish(tables, self.head.seal);
        state.limit_table_memory();
        Ok(())
    }

    /// Persists and releases without a marker: entries that the image has are skipped when the log is replayed.
    pub fn seal(self) -> Result<()> {
        self.persist().map(|()| self.release())
    }

    pub(crate) fn release(self) {
        self.state.head.release(self.head.seal);
        self.state.forget_tombstones();
    }

    /// The days that are written directly as a day table, instead of twelve tables that would soon be merged. Such a day has no tables yet,
    /// and both adjacent days have more than half as many series: it is being backfilled, and is most likely complete.
    fn whole_days(&self) -> BTreeSet<i64> {
        let mut days = self.state.unsaved.lock().days.clone();
        let list = self.state.tables.list();
        days.retain(|day| list.in_day(*day).next().is_none() && !self.state.db.is_expired(*buckets_of_day(*day).start()));
        let index = self.state.series.index();
        let series_in = |day: i64| index.active(day).map_or(0, |active| active.len());
        days.retain(|day| 2 * series_in(day - 1).min(series_in(day + 1)) > series_in(*day));
        days
    }

    /// Encodes the tables that begin in `buckets`. Lowers `buckets.end` if they would have too many chunks.
    fn encode(
        &self,
        head: &FrozenHead,
        buckets: &mut Range<TimeBucket>,
        whole_days: &BTreeSet<i64>,
        job: &DiskJob<'_>,
        sealing: &mut Sealing,
    ) -> Result<BTreeMap<TableKey, TableWriter>> {
        let key_at = |time_ms: i64| {
            let key = TableKey { owner: self.state.owner, bucket: bucket_of(time_ms), seal: self.head.seal as u32, level: 0 };
            let day = day_of_bucket(key.bucket);
            if whole_days.contains(&day) { TableKey { bucket: *buckets_of_day(day).start(), level: LEVEL_DAY, ..key } } else { key }
        };
        // Day tables get the thorough encoder. Other tables get the fast one, because compaction encodes their chunks again.
        let mut encoders = [Encoder::fast(), Encoder::new()];
        let metrics: Vec<MetricId> = self.state.series.index().metrics().to_vec();
        // A generation of an abandoned seal is written under this seal's number, which existing tombstones do not cover.
        let tombstones = self.state.tables.list().tombstones.before(head.seal);
        sealing.hints.resize(self.series.count as usize, Hint::default());
        let mut writers: BTreeMap<TableKey, TableWriter> = BTreeMap::new();
        let (mut samples, spill_bytes) = (HeadSamples::default(), self.state.db.options.spill_bytes);
        let shared_times = SharedTimesBudget::new(spill_bytes);
        let new_writer = |key: &TableKey| TableWriter::new(*key, spill_bytes, shared_times.clone());
        let chunks_max = PASS_CHUNKS_MAX.max(3 * self.series.count as usize);
        let mut read = |number: usize, series, writers: &mut BTreeMap<TableKey, TableWriter>, samples: &mut HeadSamples| {
            while number.is_multiple_of(64) && writers.len() > 1 && writers.values().map(TableWriter::chunks).sum::<usize>() > chunks_max {
                buckets.end = writers.pop_last().map_or(buckets.end, |(key, _)| key.bucket);
            }
            samples.clear();
            head.read(series, &tombstones.of_series(series), samples);
            merge(&mut samples.timestamps, &mut samples.values);
            let buckets = buckets.clone();
            move |key: &TableKey| buckets.contains(&key.bucket) && !self.state.db.is_expired(key.last_bucket())
        };
        let (mut with_histograms, mut order) = (Vec::new(), Vec::from_iter(head.series(self.series.count)));
        let unspilled_max = spill_bytes.max(UNSPILLED_SERIES_BYTES * self.series.count as usize);
        // The head's order is the fastest. But floats too can take several times their memory in the head; then they start over in the
        // order of their keys, in which they can be spilled.
        'orders: for is_sorted in [false, true] {
            let mut held_bytes = 0;
            for (number, &series) in order.iter().enumerate() {
                if held_bytes > unspilled_max && !is_sorted {
                    order.sort_unstable_by_key(|&series| (metrics[series as usize], series));
                    (writers, with_histograms) = Default::default();
                    continue 'orders;
                }
                let (is_wanted, metric) = (read(number, series, &mut writers, &mut samples), metrics[series as usize]);
                if !samples.histograms.is_empty() && !take_histograms(&mut samples).is_empty() {
                    with_histograms.push((metric, series));
                }
                let HeadSamples { timestamps, values, .. } = &samples;
                for (key, part) in by_table(timestamps, |time| *time, key_at).filter(|(key, _)| is_wanted(key)) {
                    let (encoder, hint) = (&mut encoders[usize::from(key.is_day())], &mut sealing.hints[series as usize]);
                    let writer = writers.entry(key).or_insert_with_key(new_writer);
                    let before = writer.held_bytes();
                    writer.push(encoder, metric, series, &timestamps[part.clone()], &values[part], hint);
                    held_bytes += writer.held_bytes() - before;
                }
                if held_bytes > spill_bytes && is_sorted {
                    self.spill_largest(&mut writers, job)?;
                    held_bytes = writers.values().map(TableWriter::held_bytes).sum();
                }
            }
            break;
        }
        // Chunks of histograms can take ten times their memory in the head. In the order of their keys they can be spilled.
        with_histograms.sort_unstable();
        for (number, (metric, series)) in with_histograms.into_iter().enumerate() {
            let is_wanted = read(number, series, &mut writers, &mut samples);
            let histograms = take_histograms(&mut samples).into_iter();
            histogram::in_batches(histograms.map(|(time, place)| Ok((time, Histogram::decode(&samples.histograms[place])?))), |batch| {
                for (key, part) in by_table(batch, |sample| sample.0, key_at).filter(|(key, _)| is_wanted(key)) {
                    let writer = writers.entry(key).or_insert_with_key(new_writer);
                    writer.push_histograms(&mut encoders[usize::from(key.is_day())], metric, series, &batch[part]);
                }
                self.spill_largest(&mut writers, job)
            })?;
        }
        Ok(writers)
    }

    fn spill_largest(&self, writers: &mut BTreeMap<TableKey, TableWriter>, job: &DiskJob<'_>) -> Result<()> {
        let db = &self.state.db;
        while writers.values().map(TableWriter::held_bytes).sum::<usize>() > db.options.spill_bytes
            && let Some(largest) = writers.values_mut().max_by_key(|writer| writer.held_bytes())
        {
            job.write(largest.file_bytes(), || largest.spill(&db.rocks, &db.files))?;
        }
        Ok(())
    }

    fn prepare_commit(&self, days: &BTreeSet<i64>, job: &DiskJob<'_>) -> Result<Commit<'_>> {
        let state = &self.state;
        let mut times_max = catalog::read_times_max(&state.db.rocks, state.owner)?;
        let known_before = times_max.len();
        times_max.resize(known_before.max(self.series.count as usize), i64::MIN);
        let mut changed: BTreeSet<usize> = (times_max_block(known_before)..=times_max_block(times_max.len())).collect();
        for (series, time_max) in self.head.times_max() {
            if let Some(known) = times_max.get_mut(series as usize).filter(|known| **known != time_max) {
                // Not the maximum of both: a deletion may have removed the newest sample.
                *known = time_max;
                changed.insert(times_max_block(series as usize));
            }
        }
        let mut writer = CatalogWriter::new(&state.db.rocks, state.owner);
        let image = state.series.image();
        let mut canonical = Vec::new();
        let key = state.db.hash_key()?;
        // Removed series are written with their labels too; the commit records them as removed.
        for series in image.count..self.series.count {
            // Locked for one series at a time: new series wait for the index, and queries wait behind them.
            let index = state.series.index();
            canonical.clear();
            index.canonical(series, &mut canonical);
            let metric = index.metric(series);
            // RocksDB can stall a write for seconds.
            drop(index);
            writer.put_definition(&key, series, metric, &canonical)?;
            if let bytes @ 1.. = writer.take_added_bytes() {
                job.write(bytes, || Ok(()))?;
            }
        }
        writer.end_definitions();
        let index = state.series.index();
        for &day in days {
            if let Some(active) = index.active(day) {
                let mut active = active.clone();
                active.truncate(self.series.count);
                writer.put_active(day, &active);
            }
        }
        drop(index);
        writer.put_times_max(&times_max, |block| changed.contains(&block));
        writer.put_record(CatalogRecord::Tombstones, &state.tables.list().tombstones.before(self.head.seal).encode());
        writer.put_record(CatalogRecord::Seal, &SealNumbers::record(self.head.seal as u32));
        let changed = state.exemplars.lock().encode_changed();
        let exemplar_changes = changed.map(|(bytes, changes)| {
            writer.put_record(CatalogRecord::ExemplarsAndMetadata, &bytes);
            changes
        });
        let applied = self.series.applied.encode();
        let bytes = writer.take_added_bytes() + (applied.len() + self.series.removed.to_bytes().len()) as u64;
        job.write(bytes + COMMIT_BYTES, || Ok(Commit { writer, applied, exemplar_changes }))
    }

    fn commit(&self, Commit { mut writer, applied, exemplar_changes }: Commit<'_>, job: &DiskJob<'_>) -> Result<()> {
        let (state, image) = (&self.state, self.state.series.image());
        let (index, durable) = (self.series.applied.index, image.applied.index);
        assert!(index >= durable, "the image would go back from entry {durable} to {index}");
        let mut gone = self.series.removed.clone();
        gone.subtract(&image.removed);
        writer.commit(&applied, &self.series.removed)?;
        writer.drop_labels(&self.series.removed, &gone, |bytes| job.write(bytes, || Ok(())).is_ok())?;
        writer.finish()?;
        if let Some(changes) = exemplar_changes {
            state.exemplars.lock().is_durable(changes);
        }
        state.series.set_image(self.series.clone());
        state.seals.set_durable(self.head.seal as u32);
        Ok(())
    }
}

/// The records that end a seal. The disk has room for them.
struct Commit<'a> {
    writer: CatalogWriter<'a>,
    applied: Vec<u8>,
    exemplar_changes: Option<u64>,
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
