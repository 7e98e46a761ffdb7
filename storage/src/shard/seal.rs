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

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::chunk::{Encoder, Hint};
use crate::disk::space::DiskJob;
use crate::fault::{Result, StorageError};
use crate::head::FrozenHead;
use crate::shard::seal_numbers::SealNumbers;
use crate::shard::seal_pass::SealInput;
use crate::shard::series::SeriesImage;
use crate::shard::state::{PostponedSeal, Sealing, ShardState};
use crate::state_db::catalog::{self, CatalogRecord, CatalogWriter, times_max_block};
use crate::state_db::keys::{TimeBucket, buckets_of_day, day_of_bucket};
use crate::state_db::sorted_table::SortedTable;

/// The disk space of the smallest file, with its record in the manifest.
const FILE_BYTES_MIN: u64 = 8 << 10;
/// The disk space of a column family's options.
const FAMILY_BYTES: u64 = 8 << 10;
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
        let (head, whole_days, count) = (self.head.after(last_seal), self.whole_days(), self.series.count as usize);
        let metrics = state.series.index().metrics()[..count].to_vec();
        // A generation of an abandoned seal is written under this seal's number, which existing tombstones do not cover.
        let tombstones = state.tables.list().tombstones.before(head.seal);
        let input = SealInput { state, head: &head, seal: self.head.seal as u32, metrics, tombstones, whole_days, job };
        sealing.hints.resize(count, Hint::default());
        let (mut buckets, mut encoder) = (TimeBucket::MIN..TimeBucket::MAX, Encoder::new());
        let mut tables: Vec<Arc<SortedTable>> = Vec::new();
        while !buckets.is_empty() {
            // Only the newest chunks stay in memory.
            tables.iter().for_each(|table| table.forget());
            let writers = input.encode(&mut buckets, &mut sealing.hints)?;
            let missing = BTreeSet::from_iter(writers.keys().map(|key| key.family()).filter(|family| !db.rocks.has_family(family)));
            if missing.len() > 1 {
                let names = Vec::from_iter(missing.iter().map(String::as_str));
                job.write(names.len() as u64 * FAMILY_BYTES, || db.rocks.create_families(&names))?;
            }
            let (mut writers, mut of_day) = (writers.into_iter().peekable(), Vec::new());
            while let Some((key, writer)) = writers.next() {
                sealing.uncommitted.push(key);
                let bytes = writer.file_bytes() + FILE_BYTES_MIN;
                let (table, mut files) = job.write(bytes, || writer.write(&db.rocks, &mut encoder, &db.files, &db.table_memory))?;
                tables.push(Arc::new(table));
                of_day.append(&mut files);
                // Each ingestion syncs several files, and visits all column families.
                if writers.peek().is_none_or(|(next, _)| day_of_bucket(next.bucket) != day_of_bucket(key.bucket)) {
                    db.rocks.create_family(&key.family())?;
                    db.rocks.ingest(&key.family(), std::mem::take(&mut of_day))?;
                }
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
