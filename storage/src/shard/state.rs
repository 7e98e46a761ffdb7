//! The content of one shard under one generation: its series, its samples in memory and on disk, its exemplars.
//!
//! When a snapshot is installed the whole state is replaced by another; readers that hold the old one
//! finish on it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::cancellation::NEVER;
use crate::exemplar::Metadata;
use crate::exemplars::ExemplarsAndMetadata;
use crate::fault::{Result, StorageError};
use crate::head::{Head, HeadSamples};
use crate::histogram::{EncodedSamples, Reread};
use crate::index::{DAY_MS, Index, IndexLoader, day_of};
use crate::labels::SeriesId;
use crate::rocks::Rocks;
use crate::series_map::{SeriesMap, SeriesMapLoader};
use crate::series_set::SeriesSet;
use crate::shard::applied::AppliedState;
use crate::shard::changes::Changes;
use crate::shard::locks::{Rank, Ranked};
use crate::shard::seal_numbers::SealNumbers;
use crate::shard::series::ShardSeries;
use crate::shard::tables::ShardTables;
use crate::state_db::StateDb;
use crate::state_db::catalog::{self, CatalogRecord};
use crate::state_db::dense_series::WantedTimes;
use crate::state_db::keys::{ChunkKind, ChunkPosition, FAMILY_RAW_PREFIX, Owner, TableKey, TimeBucket, bucket_start, day_of_bucket};
use crate::state_db::rollups::{self, DayBytes, RolledDays};
use crate::state_db::sorted_table::{SortedTable, TableList};
use crate::state_db::window::{Entries, Fetching, TableChunks, Window};
use crate::tombstones::Tombstones;
use crate::waiting::Mutex;

/// The read-ahead limit of a reader with a cache, while there are few readers.
const CACHED_READER_BYTES_MAX: usize = 64 << 20;

/// The content of one shard. Its fields are private to this folder; each has its own lock, taken in the order of `locks`.
pub(crate) struct ShardState {
    pub(super) db: Arc<StateDb>,
    pub(super) owner: Owner,
    /// The series and their index.
    pub(super) series: ShardSeries,
    /// Samples in memory.
    pub(super) head: Head,
    /// Samples on disk.
    pub(super) tables: ShardTables,
    pub(super) exemplars: Ranked<Mutex<ExemplarsAndMetadata>>,
    /// The last seal number that was assigned, and the last that is durable.
    pub(super) seals: SealNumbers,
    /// Held while a seal is persisted.
    pub(super) sealing: Ranked<Mutex<Sealing>>,
    /// Changes to activity and tombstones that the next seal makes durable.
    pub(super) unsaved: Ranked<Mutex<Unsaved>>,
    /// Recent changes, which invalidate cached results.
    pub(super) changes: Changes,
    pub(super) digest_view: Ranked<Mutex<Option<DigestView>>>,
    /// Incremented before finished rollups are changed in place, which invalidates running exports and digests.
    pub(super) rollup_rewrites: AtomicU64,
    /// Days that were measured because disk space is short. No other lock is taken while this one is held.
    pub(super) measured_days: Mutex<BTreeMap<i64, DayBytes>>,
    /// Whether the aggregates of a pending day do not fit on the disk, or are being measured.
    pub(super) is_roll_up_postponed: AtomicBool,
    /// No other lock is taken while this one is held.
    pub(super) postponed_seal: Mutex<Option<PostponedSeal>>,
    /// The day of the last expiry, and the first series that was created on it or after loading. No other lock is taken while this one is held.
    pub(super) first_new_series: Mutex<(Option<i64>, SeriesId)>,
    /// Whether a newer state has replaced this one. Damage that its remaining readers find is then not reported for the shard.
    is_replaced: AtomicBool,
}

/// Changes to activity and tombstones that no seal has written yet.
#[derive(Default)]
pub(crate) struct Unsaved {
    /// Days whose set of active series has changed.
    pub days: BTreeSet<i64>,
    /// Whether tombstones were added or removed.
    pub tombstones: bool,
}

/// State that is kept between seals.
#[derive(Default)]
pub(crate) struct Sealing {
    /// A hint for the encoder per series.
    pub hints: Vec<crate::chunk::Hint>,
    /// Tables of a seal that a crash or an error interrupted. They are never read, and the next seal removes them.
    pub uncommitted: Vec<TableKey>,
    /// Whether committing a seal has failed.
    pub is_in_doubt: bool,
}

/// The last seal, if it did not fit on the disk. Its samples stay in the head, and the next seal includes them.
#[derive(Clone, Copy)]
pub(super) struct PostponedSeal {
    pub number: u64,
    /// The free space without which another attempt would fail too.
    pub needed_bytes: u64,
    /// The last deletion before it. A later one may have made it smaller.
    pub last_tombstone: u64,
}

/// Some series as of one log entry; see `digest`.
pub(super) struct DigestView {
    pub index: u64,
    pub series: Vec<SeriesView>,
    pub tables: Arc<TableList>,
    pub pending_days: BTreeSet<i64>,
    pub rollup_rewrites: u64,
}

/// One series of a [`DigestView`].
pub(super) struct SeriesView {
    pub id: SeriesId,
    /// A hash of its number and labels.
    pub seed: u64,
    pub head: HeadSamples,
}

/// Sizes of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Series in the index.
    pub series: u64,
    /// Samples applied since the last freeze.
    pub head_samples: u64,
    /// Memory of these samples, in bytes.
    pub head_bytes: u64,
    /// Memory of the index and the table of hashes, in bytes, roughly.
    pub index_bytes: u64,
    /// The same with the head.
    pub memory_bytes: u64,
    /// Tables on disk.
    pub tables: u64,
    /// The start of the oldest day that has tables, in Unix milliseconds.
    pub oldest_day_ms: Option<i64>,
    /// Exemplars kept.
    pub exemplars: u64,
    /// Deletions whose samples are still in files.
    pub tombstones: u64,
}

impl ShardState {
    pub fn stats(&self) -> ShardStats {
        // Taken separately: apply holds this lock while it waits for others.
        let exemplars = self.exemplars.lock().exemplars.len() as u64;
        let index_bytes = self.series.memory_bytes() as u64;
        let tables = self.tables.list();
        ShardStats {
            series: u64::from(self.series.live()),
            head_samples: self.head.open_samples(),
            head_bytes: self.head.open_bytes(),
            index_bytes,
            memory_bytes: index_bytes + self.head.memory_bytes() as u64,
            tables: tables.all().count() as u64,
            oldest_day_ms: tables.days().first().map(|day| day.saturating_mul(DAY_MS)),
            exemplars,
            tombstones: tables.tombstones.len() as u64,
        }
    }

    /// See [`crate::Shard::metadata`]. Every write needs the lock, so it is released between a few metrics.
    pub fn metadata(&self, metric: Option<&str>) -> Vec<Arc<Metadata>> {
        if let Some(metric) = metric {
            return self.exemplars.lock().metadata.entries(metric);
        }
        let mut all: Vec<Arc<Metadata>> = Vec::new();
        loop {
            let next = self.exemplars.lock().metadata.entries_after(all.last().map(|last| &*last.metric), 256, usize::MAX);
            if next.is_empty() {
                return all;
            }
            all.extend(next);
        }
    }

    /// Loads what is on disk for this owner; nothing, for a new one.
    pub fn load(db: Arc<StateDb>, owner: Owner) -> Result<Self> {
        let times_max = catalog::read_times_max(&db.rocks, owner)?;
        let (index, ids) = load_series(&db, owner, times_max.len())?;
        let applied = match catalog::read_record(&db.rocks, owner, CatalogRecord::Applied)? {
            Some(bytes) => AppliedState::decode(&bytes)?,
            None => AppliedState::default(),
        };
        let count = index.len();
        let mut head = Head::default();
        head.reserve(count);
        restore_times_max(&mut head, &index, &times_max[..times_max.len().min(count as usize)]);
        head.remove_series(index.removed());
        let rolled = match catalog::read_record(&db.rocks, owner, CatalogRecord::RolledDays)? {
            Some(bytes) => RolledDays::decode(&bytes)?,
            None => RolledDays::default(),
        };
        let number_max = rolled.number_max();
        let mut tables = load_tables(&db, owner, rolled)?;
        if let Some(bytes) = catalog::read_record(&db.rocks, owner, CatalogRecord::Tombstones)? {
            tables.tombstones = Tombstones::decode(&bytes)?;
        }
        let mut exemplars = match catalog::read_record(&db.rocks, owner, CatalogRecord::ExemplarsAndMetadata)? {
            Some(bytes) => ExemplarsAndMetadata::decode(&bytes)?,
            None => ExemplarsAndMetadata::default(),
        };
        exemplars.forget_series(index.removed());
        // Tables and tombstones may have a greater seal number than the seal record, or may all be gone.
        let met = tables.all().map(|table| u64::from(table.key.seal)).max().unwrap_or(0);
        // Above every tombstone's bound, so that all tombstones on disk count as durable.
        let met = met.max(tables.tombstones.bound_max() + u64::from(!tables.tombstones.is_empty())).max(u64::from(number_max));
        let seals = SealNumbers::restore(catalog::read_record(&db.rocks, owner, CatalogRecord::Seal)?.as_deref(), met)?;
        tables.sealed = u64::from(seals.given());
        let uncommitted: Vec<TableKey> = tables.all().map(|table| table.key).filter(|key| key.seal > seals.durable()).collect();
        tables.remove(&uncommitted);
        Ok(Self {
            db,
            owner,
            series: ShardSeries::loaded(index, ids, applied),
            head,
            tables: ShardTables::loaded(tables),
            exemplars: Ranked::mutex(Rank::Exemplars, exemplars),
            seals,
            sealing: Ranked::mutex(Rank::Sealing, Sealing { uncommitted, ..Sealing::default() }),
            unsaved: Ranked::mutex(Rank::Unsaved, Unsaved::default()),
            changes: Changes::default(),
            digest_view: Ranked::mutex(Rank::DigestView, None),
            rollup_rewrites: AtomicU64::new(0),
            is_roll_up_postponed: AtomicBool::new(false),
            postponed_seal: Mutex::default(),
            measured_days: Mutex::default(),
            first_new_series: Mutex::new((None, count)),
            is_replaced: AtomicBool::new(false),
        })
    }

    /// The shard and generation of this content.
    pub fn owner(&self) -> Owner {
        self.owner
    }

    pub fn set_replaced(&self) {
        self.is_replaced.store(true, Ordering::SeqCst);
    }

    /// Grows with every durable seal and whenever the content is replaced; 0 before the first. After a restart it must not be smaller than
    /// the stamp in the marker.
    pub fn stamp(&self) -> u64 {
        SealNumbers::stamp(self.owner.generation, self.seals.durable())
    }

    /// Records the error if it indicates damage on this disk.
    pub fn record_damage<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(error) = &result
            && !self.is_replaced.load(Ordering::SeqCst)
        {
            self.db.damages.report(self.owner.shard, error);
        }
        result
    }

    /// Whether there is something that no seal has written, beside samples and definitions.
    pub fn has_unsaved(&self) -> bool {
        let by_deletions = {
            let unsaved = self.unsaved.lock();
            unsaved.tombstones || !unsaved.days.is_empty()
        };
        by_deletions || self.exemplars.lock().is_changed()
    }

    /// Forgets tombstones that hide nothing any more.
    pub fn forget_tombstones(&self) {
        if self.tables.forget_tombstones(|| self.head.oldest_frozen()) {
            self.unsaved.lock().tombstones = true;
        }
    }

    /// Removes the tables that end before this bucket; returns their number.
    pub fn remove_before(&self, bucket: TimeBucket) -> usize {
        let removed = self.tables.remove_before(bucket);
        if removed > 0 {
            self.changes.note(i64::MIN);
        }
        removed
    }

    /// Returns when no seal is being written.
    pub fn wait_for_seal(&self) {
        drop(self.sealing.lock());
    }

    /// Releases the tables of a digest that was never requested.
    pub fn forget_digest_view(&self) {
        *self.digest_view.lock() = None;
    }

    /// Removes the files of replaced tables that nobody reads any more.
    pub fn remove_retired(&self) -> Result<()> {
        self.tables.remove_retired(&self.db.rocks)
    }

    /// How a reader fetches from disk. `next` are the series that it will read after the current one, if known.
    pub fn fetching<'a>(&'a self, is_cached: bool, next: Option<&'a [SeriesId]>) -> Fetching<'a> {
        let own_max = if is_cached { CACHED_READER_BYTES_MAX } else { self.db.options.read_ahead_bytes };
        let readers = Arc::strong_count(&self.db.readers) - 1;
        Fetching {
            windows: 1,
            reader_bytes: own_max.min(self.db.options.all_read_ahead_bytes >> readers.next_power_of_two().ilog2()),
            rocks: &self.db.rocks,
            cache: is_cached.then_some(&self.db.chunk_cache),
            next,
            metrics: &self.series,
            cancellation: &NEVER,
        }
    }

    /// Appends the wanted histograms that a table has on disk of the series at `first`.
    pub fn read_histograms(
        &self,
        (table, window, disk): (&SortedTable, &mut Window, Fetching),
        first: ChunkPosition,
        wanted: WantedTimes,
        histograms: &mut EncodedSamples,
    ) -> Result<()> {
        let (chunks, base_ms) = (TableChunks { table, kind: ChunkKind::Histograms }, bucket_start(table.key.bucket));
        window.each_wanted(disk, &chunks, first, wanted, |part, record| {
            let reread = self.reread(histograms, &chunks, ChunkPosition { part, ..first }, record);
            wanted.add_histograms(record, base_ms, reread, histograms)
        })
    }

    /// How to read the record at `place` again, if `samples` should not hold that many more bytes.
    pub fn reread(&self, samples: &EncodedSamples, entries: &impl Entries, place: ChunkPosition, record: &[u8]) -> Option<Reread> {
        if samples.held_bytes() + record.len() <= self.db.options.spill_bytes / 8 {
            return None;
        }
        let (db, family, key) = (Arc::clone(&self.db), entries.family(), entries.key(place));
        Some(Box::new(move || db.rocks.get(&family, &key)))
    }

    /// Keeps what tables hold in memory within its budget: the oldest buckets of this shard go first.
    pub fn limit_table_memory(&self) {
        if !self.db.table_memory.is_over_limit() {
            return;
        }
        let (retired, list) = (self.tables.retired(), self.tables.list());
        let tables = retired.iter().chain(list.all());
        model::heap::uncounted(|| tables.take_while(|_| self.db.table_memory.is_over_limit()).for_each(|table| table.forget()));
    }
}

/// How many series are checked for activity at once.
const TIMES_AT_ONCE: SeriesId = 4096;

/// Restores the newest timestamp of each series. A deletion may have removed the series from that day's active set, so its next sample must
/// add it again. If the day has no active set at all, the timestamp is set to the day's end instead.
fn restore_times_max(head: &mut Head, index: &Index, times_max: &[i64]) {
    for (number, times_max) in (0..).zip(times_max.chunks(TIMES_AT_ONCE as usize)) {
        let first = number * TIMES_AT_ONCE;
        // Cached, because most series share the day of their newest sample and are all active on it.
        let mut known: Option<(Range<i64>, Option<&SeriesSet>, bool)> = None;
        for (series, &time_max) in (first..).zip(times_max).filter(|(_, time_max)| **time_max != i64::MIN) {
            let (day, active, is_all_active) = known.take().filter(|(day, ..)| day.contains(&time_max)).unwrap_or_else(|| {
                let start = day_of(time_max).saturating_mul(DAY_MS);
                let active = index.active(day_of(time_max));
                let is_all = active.is_some_and(|active| active.contains_range(first..first + times_max.len() as SeriesId));
                (start..start.saturating_add(DAY_MS), active, is_all)
            });
            match active {
                Some(active) => {
                    head.restore_time_max(series, time_max);
                    if !is_all_active && !active.contains(series) {
                        head.mark_again(series);
                    }
                }
                None => head.restore_time_max(series, day.end.saturating_sub(1)),
            }
            known = Some((day, active, is_all_active));
        }
    }
}

/// `expected` is the approximate number of series: presized tables fill in half the time.
fn load_series(db: &StateDb, owner: Owner, expected: usize) -> Result<(Index, SeriesMap)> {
    let (mut loader, mut ids) = (IndexLoader::with_capacity(expected), SeriesMapLoader::with_capacity(expected));
    let removed = catalog::read_removed(&db.rocks, owner)?;
    catalog::read_segments(&db.rocks, owner, 0, |first, segment| {
        if first != loader.len() {
            return Err(StorageError::corrupt("series definitions", format!("{owner:?}: {first} follows {}", loader.len())));
        }
        let is_removed = |series| !removed.is_empty() && removed.contains(series);
        loader.push(segment, is_removed, |hash, series| ids.push(hash, series));
        Ok(true)
    })?;
    let mut index = loader.finish();
    catalog::read_active(&db.rocks, owner, |day, mut series| {
        // Activity may be newer than the definitions if a crash came between; replay marks it again.
        series.truncate(index.len());
        index.restore_active(day, series);
    })?;
    index.settle_activity();
    Ok((index, ids.finish()))
}

/// All tables on disk, of any owner, with their bytes. Each is one file or several, and no file is read.
pub(crate) fn tables_on_disk(rocks: &Rocks) -> Result<BTreeMap<TableKey, u64>> {
    let mut tables = BTreeMap::new();
    for (first, last, bytes) in rocks.tables(FAMILY_RAW_PREFIX)? {
        *tables.entry(TableKey::parse(&first)?).or_default() += bytes;
        tables.entry(TableKey::parse(&last)?).or_default();
    }
    Ok(tables)
}

/// Finds the tables of an owner. Tables that a compaction or a rollup has replaced, but that a crash left, are removed.
fn load_tables(db: &StateDb, owner: Owner, rolled: RolledDays) -> Result<TableList> {
    let mut tables = tables_on_disk(&db.rocks)?;
    tables.retain(|table, _| table.owner == owner);
    // Keys rise with (seal, level) within a bucket, so the newest compaction stays in each map.
    let (mut of_day, mut of_bucket) = (BTreeMap::new(), BTreeMap::new());
    for table in tables.keys().filter(|table| table.level > 0) {
        match table.is_day() {
            true => of_day.insert(day_of_bucket(table.bucket), (table.seal, table.level)),
            false => of_bucket.insert(table.bucket, (table.seal, table.level)),
        };
    }
    let mut list = TableList::default();
    for (table, bytes) in tables {
        let day = day_of_bucket(table.bucket);
        let merged = of_day.get(&day).max(of_bucket.get(&table.bucket).filter(|_| !table.is_day()));
        let is_merged = merged.is_some_and(|merged| (table.seal, table.level) < *merged);
        if is_merged || rolled.0.get(&day).is_some_and(|day| table.seal <= day.sealed) {
            db.rocks.remove_files(&table.family(), &table.prefix(), &table.end())?;
        } else {
            list.add(Arc::new(SortedTable::on_disk(table, bytes, db.table_memory.clone())));
        }
    }
    list.rolled = Arc::new(rolled);
    Ok(list)
}

/// Removes everything stored for an owner.
pub(crate) fn remove_content(db: &StateDb, owner: Owner) -> Result<()> {
    for family in db.rocks.families(FAMILY_RAW_PREFIX)? {
        db.rocks.remove_files(&family, &owner.prefix(), &owner.end())?;
    }
    // Rollups go before the records, because a later start finds leftover rollups through the records.
    rollups::remove(&db.rocks, owner, None)?;
    catalog::remove_records(&db.rocks, owner)
}

/// The last millisecond of a bucket.
pub(crate) fn bucket_last(bucket: i64) -> i64 {
    bucket_start(bucket.saturating_add(1)).saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use crate::{Engine, EngineOptions, MemoryDisk};

    #[test]
    fn all_readers_share_one_limit_for_reading_ahead() {
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions { all_read_ahead_bytes: 128 << 20, ..Default::default() });
        let shard = engine.unwrap().open_shard(0).unwrap();
        let mib_beside = |count: usize| {
            let readers = Vec::from_iter((0..count).map(|_| shard.reader()));
            [true, false].map(|is_cached| readers[0].state.fetching(is_cached, None).reader_bytes >> 20)
        };
        assert_eq!([1, 4, 100, 1].map(mib_beside), [[64, 16], [32, 16], [1, 1], [64, 16]]);
    }
}
