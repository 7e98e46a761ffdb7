//! Compaction: the tables that several seals left in one past bucket become one table of long chunks, and later those of a whole day.
//!
//! Longer chunks take fewer bytes a sample, and a reader has one table to visit instead of many. The new table is ingested first, and the
//! old ones are removed once no reader holds them. In between, also after a crash, samples exist twice, which changes no result.
//!
//! Late samples keep adding tables to past buckets. A bucket is rewritten only when enough of it is new, or when it has many tables;
//! otherwise a trickle of late samples would cause a full rewrite after each seal.
//!
//! A bucket that is not past yet is merged too if seals leave many tables in it. Each late sample is looked up in all of them while its
//! entry is applied, so their number must not grow with the frequency of seals.
//!
//! For a query over weeks, opening a table (a file, an iterator) and a chunk (a checksum, a header) costs more than decoding two hours of
//! samples. So a past day becomes one *day table*. Late samples stay in tables of their buckets, until there are enough to rewrite the day.
//! The price: each sample is written once more, a short range of a past day reads chunks of the whole day, and a day expires as a whole.
//!
//! Tombstones are applied to each input table by its own seal number, because the new table gets the newest one.
//! So a bucket with a single table is rewritten too when its tombstones are to be removed.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::chunk::{Encoder, Hint};
use crate::disk::space::DiskJob;
use crate::fault::{Result, StorageError};
use crate::histogram::{self, EncodedSamples};
use crate::index::{DAY_MS, MetricId};
use crate::labels::SeriesId;
use crate::rocks::{Caching, Rocks};
use crate::shard::state::{ShardState, bucket_last};
use crate::state_db::dense_series::WantedTimes;
use crate::state_db::keys::{
    ChunkKind, ChunkPosition, LEVEL_DAY, TableEntry, TableKey, TimeBucket, bucket_of, bucket_start, buckets_of_day, day_of_bucket,
};
use crate::state_db::sorted_table::{SortedTable, TableList};
use crate::state_db::table_writer::{SharedTimesBudget, TableWriter};
use crate::state_db::window::TableChunks;
use crate::time_order::merge;
use crate::tombstones::Tombstones;

/// A bucket is compacted this long after its end, so that late samples have arrived.
const SETTLED_MS: i64 = 15 * 60 * 1000;
/// A day is merged when it is this long past, so that dashboards of the last hours never read chunks of a whole day.
const DAY_SETTLED_MS: i64 = 6 * 3_600_000;
/// A day that expires sooner than this is not worth merging.
const DAY_LIFE_MS_MIN: i64 = DAY_MS;
/// A day is not merged if one series has more samples in it: they are held in memory, 16 bytes a sample.
const DAY_SERIES_SAMPLES_MAX: usize = 4 << 20;
/// From so many histograms of one series on, replaced and deleted ones are dropped between two tables.
const HISTOGRAM_ROWS_MAX: usize = 1 << 14;
/// Tables are merged when all but the largest make up at least `1 / NEW_SHARE_MIN` of their total bytes.
const NEW_SHARE_MIN: u64 = 4;
/// A past bucket with more tables than this is merged too: a reader visits each of them.
const TABLES_MAX: usize = 12;
/// [`TABLES_MAX`] also applies to a bucket that is not past, if its tables average less than this: rewriting them costs little.
const SMALL_TABLE_BYTES: u64 = 4 << 20;
/// A bucket with more tables than this is always merged, so that those of three shards fit into the 512 files that RocksDB keeps open.
const LARGE_TABLES_MAX: usize = 160;
/// With more tombstones than this, tables are rewritten to remove them, since every reader checks them all.
const TOMBSTONES_MAX: usize = 64;
/// What a merge reads ahead in all its tables together, and in one of them.
const AHEAD_BYTES_MAX: usize = 32 << 20;
const TABLE_AHEAD_BYTES_MAX: usize = 512 << 10;
/// What a chunk that was read ahead takes beside its bytes.
const AHEAD_CHUNK_BYTES: usize = 64;

impl ShardState {
    /// Buckets that are worth merging, oldest first. With many tombstones, it includes past buckets that hold deleted samples.
    pub fn compactable(&self, now_ms: i64) -> Vec<TimeBucket> {
        let list = self.tables.list();
        let past = |bucket: TimeBucket| bucket_last(bucket).saturating_add(SETTLED_MS) < now_ms;
        let clean = list.tombstones.len() > TOMBSTONES_MAX;
        let wanted = |bucket: &TimeBucket| {
            let tables = list.in_bucket(*bucket);
            has_too_many(tables) || past(*bucket) && (tables.len() > TABLES_MAX || is_much_new(tables) || clean && list.is_unclean(tables))
        };
        list.buckets().map(|(bucket, _)| bucket).filter(wanted).collect()
    }

    /// Those of [`Self::compactable`] that have too many tables to wait, oldest first.
    pub fn with_too_many_tables(&self) -> Vec<TimeBucket> {
        let list = self.tables.list();
        list.buckets().map(|(bucket, _)| bucket).filter(|bucket| has_too_many(list.in_bucket(*bucket))).collect()
    }

    /// Past days that are worth merging, newest first. With many tombstones, it includes days whose day table holds deleted samples.
    pub fn compactable_days(&self, now_ms: i64, bytes_max: u64) -> Vec<i64> {
        let list = self.tables.list();
        let clean = list.tombstones.len() > TOMBSTONES_MAX;
        let wanted = |day: &i64| {
            let tables: Vec<_> = list.in_day(*day).cloned().collect();
            let age_ms = now_ms.saturating_sub(bucket_last(*buckets_of_day(*day).end()));
            let is_due = age_ms > DAY_SETTLED_MS && age_ms < self.db.options.retention_ms.saturating_sub(DAY_LIFE_MS_MIN);
            let is_worth_it = if list.day_table(*day).is_some() { is_much_new(&tables) } else { tables.len() > 1 };
            let fits = tables.iter().map(|table| table.bytes).sum::<u64>() <= bytes_max;
            fits && (is_due && is_worth_it || clean && list.is_unclean(list.day_table(*day)))
        };
        list.days().into_iter().rev().filter(wanted).collect()
    }

    /// Buckets with hidden samples in files, oldest first.
    pub fn unclean(&self) -> Vec<TimeBucket> {
        let list = self.tables.list();
        list.buckets().map(|(bucket, _)| bucket).filter(|bucket| list.is_unclean(list.in_bucket(*bucket))).collect()
    }

    /// Days whose day table holds hidden samples, oldest first.
    pub fn unclean_days(&self) -> Vec<i64> {
        let list = self.tables.list();
        list.days().into_iter().filter(|day| list.is_unclean(list.day_table(*day))).collect()
    }

    /// Merges all tables of a bucket into one, without deleted samples. Returns the samples written; 0 when there was nothing to do.
    pub fn compact(&self, bucket: TimeBucket) -> Result<u64> {
        let _one_at_a_time = self.tables.compacting();
        let list = self.tables.list();
        let tables = list.in_bucket(bucket);
        let Some(newest) = tables.last().filter(|_| tables.len() > 1 || list.is_unclean(tables)) else {
            return Ok(0);
        };
        // The new table must sort after all that it replaces. The next seal begins at level 0 again, so a bucket never runs out of levels.
        let level = newest.key.level + 1;
        if level >= LEVEL_DAY {
            return Ok(0);
        }
        let samples = self.merge_tables(&list, tables, TableKey { level, ..newest.key }, usize::MAX, &|| true)?;
        drop(list);
        self.remove_replaced()?;
        Ok(samples.unwrap_or(0))
    }

    /// Merges all tables of a day into a day table, without deleted samples. Returns the samples written; 0 when there was nothing to do,
    /// or when `should_continue` returned false.
    pub fn compact_day(&self, day: i64, should_continue: &dyn Fn() -> bool) -> Result<u64> {
        let mut dense_days = self.tables.compacting();
        let mut samples = None;
        if !dense_days.contains(&day) {
            let list = self.tables.list();
            samples = self.merge_day(&list, &list.in_day(day).cloned().collect::<Vec<_>>(), DAY_SERIES_SAMPLES_MAX, should_continue)?;
        }
        if samples.is_none() && should_continue() {
            dense_days.insert(day);
            // The day is too dense to merge, but deleted samples must still be removed from its day table, if it has one.
            let list = self.tables.list();
            samples = self.merge_day(&list, list.day_table(day).cloned().as_slice(), usize::MAX, should_continue)?;
        }
        self.remove_replaced()?;
        Ok(samples.unwrap_or(0))
    }

    /// `tables` are all tables of a day up to some seal, in the order of the list.
    fn merge_day(
        &self,
        list: &TableList,
        tables: &[Arc<SortedTable>],
        samples_max: usize,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<Option<u64>> {
        let Some(newest) = tables.iter().map(|table| table.key).max_by_key(|key| key.seal) else { return Ok(Some(0)) };
        let level = match newest.is_day() {
            // Nothing is newer than the day table. It is written again under the next level, as long as there is one.
            true => newest.level.checked_add(1).filter(|_| list.is_unclean(tables)),
            false => Some(LEVEL_DAY),
        };
        let Some(level) = level else { return Ok(Some(0)) };
        let bucket = *buckets_of_day(day_of_bucket(newest.bucket)).start();
        self.merge_tables(list, tables, TableKey { bucket, level, ..newest }, samples_max, should_continue)
    }

    /// Replaces `tables` with one table and returns its number of samples. Returns `None` and changes nothing when a series has more than
    /// `samples_max` samples or `should_continue` returns false. Fails unless the table leaves as much disk space free as it takes.
    fn merge_tables(
        &self,
        list: &TableList,
        tables: &[Arc<SortedTable>],
        key: TableKey,
        samples_max: usize,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<Option<u64>> {
        let (db, tombstones) = (&self.db, list.durable_tombstones());
        // After a deletion the new table may be tiny, and compacting it is how a full disk is freed.
        if !list.is_unclean(tables) {
            let bytes: u64 = tables.iter().map(|table| table.bytes).sum();
            db.space.check(bytes + bytes.max(db.options.free_bytes_min))?;
        }
        let job = db.space.job(u64::MAX);
        let mut hints = self.sealing.lock().hints.clone();
        let spill_bytes = db.options.spill_bytes;
        let (mut writer, mut encoder) = (TableWriter::new(key, spill_bytes, SharedTimesBudget::new(spill_bytes)), Encoder::new());
        let mut merged = MergedTables::open(self, tables, &tombstones, samples_max)?;
        loop {
            let (metric, series) = match merged.read_next()? {
                Next::Series(series) if should_continue() => series,
                Next::Series(_) | Next::TooLarge(_) => return Ok(None),
                Next::End => break,
            };
            let mut fresh = Hint::default();
            let hint = hints.get_mut(series as usize).unwrap_or(&mut fresh);
            writer.push(&mut encoder, metric, series, &merged.samples.timestamps, &merged.samples.values, hint);
            merged.samples.histograms.in_batches(|batch| {
                writer.push_histograms(&mut encoder, metric, series, batch);
                self.spill_if_large(&mut writer, &job)
            })?;
            self.spill_if_large(&mut writer, &job)?;
        }
        drop(merged);
        let (samples, bytes) = (writer.samples(), writer.file_bytes());
        let finish = || writer.finish(&db.rocks, &mut encoder, &db.files, &db.table_memory);
        let table = match samples {
            0 => None,
            _ => Some(job.write(bytes, finish)?.without_hidden(tombstones.last)),
        };
        self.tables.replace(&tables.iter().map(|table| table.key).collect::<Vec<_>>(), table);
        Ok(Some(samples))
    }

    /// Moves the collected chunks to a file when they are large, so that a bucket of any size can be compacted.
    fn spill_if_large(&self, writer: &mut TableWriter, job: &DiskJob<'_>) -> Result<()> {
        if writer.held_bytes() < self.db.options.spill_bytes {
            return Ok(());
        }
        job.write(writer.file_bytes(), || writer.spill(&self.db.rocks, &self.db.files))
    }

    /// Frees the files, memory and tombstones that only replaced tables needed. The caller holds no list of tables.
    fn remove_replaced(&self) -> Result<()> {
        self.remove_retired()?;
        self.limit_table_memory();
        self.forget_tombstones();
        Ok(())
    }
}

/// Whether a bucket has too many tables to wait until it is past.
fn has_too_many(tables: &[Arc<SortedTable>]) -> bool {
    let total: u64 = tables.iter().map(|table| table.bytes).sum();
    tables.len() > LARGE_TABLES_MAX || tables.len() > TABLES_MAX && total < tables.len() as u64 * SMALL_TABLE_BYTES
}

fn is_much_new(tables: &[Arc<SortedTable>]) -> bool {
    let total: u64 = tables.iter().map(|table| table.bytes).sum();
    let largest = tables.iter().map(|table| table.bytes).max().unwrap_or(0);
    tables.len() > 1 && (total - largest) * NEW_SHARE_MIN >= total
}

/// The series of several tables in key order, without deleted samples. At equal times the later table wins.
pub(super) struct MergedTables<'a> {
    state: &'a ShardState,
    cursors: Vec<TableCursor<'a>>,
    tombstones: &'a Tombstones,
    samples_max: usize,
    /// The samples of the series that was read last.
    pub samples: SeriesSamples,
}

/// What [`MergedTables::read_next`] has found.
pub(super) enum Next {
    /// A series that has samples.
    Series((MetricId, SeriesId)),
    /// A series with more samples than may be held. See [`MergedTables::read_again`].
    TooLarge((MetricId, SeriesId)),
    End,
}

impl<'a> MergedTables<'a> {
    pub fn open(state: &'a ShardState, tables: &'a [Arc<SortedTable>], tombstones: &'a Tombstones, samples_max: usize) -> Result<Self> {
        let (rocks, mut cursors) = (&state.db.rocks, Vec::new());
        let ahead_bytes_max = TABLE_AHEAD_BYTES_MAX.min(AHEAD_BYTES_MAX / (2 * tables.len()).max(1));
        for table in tables {
            let histograms = table.has_histograms(rocks)?.then_some(ChunkKind::Histograms);
            for kind in [ChunkKind::Floats].into_iter().chain(histograms) {
                let mut cursor = TableCursor { table, kind, ahead: VecDeque::new(), ahead_bytes_max, unread: None };
                cursor.seek(rocks, ChunkPosition::default())?;
                cursors.push(cursor);
            }
        }
        Ok(Self { state, cursors, tombstones, samples_max, samples: SeriesSamples::default() })
    }

    /// Replaces `samples` by those of the next series.
    pub fn read_next(&mut self) -> Result<Next> {
        loop {
            let places = self.cursors.iter().filter_map(TableCursor::place).map(|place| (place.metric, place.series));
            let Some(series) = places.min() else { return Ok(Next::End) };
            if !self.read(series, i64::MIN..=i64::MAX, self.samples_max)? {
                return Ok(Next::TooLarge(series));
            }
            if !self.samples.timestamps.is_empty() || !self.samples.histograms.rows.is_empty() {
                return Ok(Next::Series(series));
            }
        }
    }

    /// Replaces `samples` by those in a range of the series that was too large. Afterwards [`Self::read_next`] continues after it.
    pub fn read_again(&mut self, (metric, series): (MetricId, SeriesId), range: RangeInclusive<i64>) -> Result<()> {
        for cursor in &mut self.cursors {
            let key = cursor.table.key;
            let overlaps = bucket_of(*range.start()) <= key.last_bucket() && key.bucket <= bucket_of(*range.end());
            // No series has `u16::MAX` parts in a day, so seeking there skips it.
            let from = ChunkPosition { metric, series, part: if overlaps { 0 } else { u16::MAX } };
            cursor.seek(&self.state.db.rocks, from)?;
        }
        self.read((metric, series), range, usize::MAX).map(drop)
    }

    /// Reads a series from the cursors that are at it. False when it has more than `samples_max` samples.
    fn read(&mut self, series: (MetricId, SeriesId), range: RangeInclusive<i64>, samples_max: usize) -> Result<bool> {
        let samples = &mut self.samples;
        samples.timestamps.clear();
        samples.values.clear();
        samples.histograms.clear();
        let (deleted, mut rows_max) = (self.tombstones.of_series(series.1), HISTOGRAM_ROWS_MAX);
        for cursor in &mut self.cursors {
            let from = samples.timestamps.len();
            cursor.take_series(self.state, series, &range, samples_max, samples)?;
            if samples.timestamps.len() > samples_max {
                return Ok(false);
            }
            if !deleted.is_empty() {
                let here = from..samples.timestamps.len();
                deleted.cut(u64::from(cursor.table.key.seal), here, &mut samples.timestamps, &mut samples.values);
            }
            // Deduplicate early: any number of tables may have the same timestamps.
            if samples.timestamps.len() > from.max(DAY_SERIES_SAMPLES_MAX) || samples.histograms.rows.len() > rows_max {
                samples.drop_replaced();
                rows_max = HISTOGRAM_ROWS_MAX + samples.histograms.rows.len() * 3 / 2;
            }
        }
        // The decoded timestamps of a whole day can exceed the memory limit for tables.
        self.state.limit_table_memory();
        samples.merge();
        Ok(true)
    }
}

/// All samples of one series.
#[derive(Default)]
pub(super) struct SeriesSamples {
    pub timestamps: Vec<i64>,
    /// Until the merge, a histogram's value encodes its position in `histograms`.
    pub values: Vec<f64>,
    pub histograms: EncodedSamples,
}

impl SeriesSamples {
    /// Sorts the samples, and frees those that were replaced or cut from the columns.
    fn drop_replaced(&mut self) {
        merge(&mut self.timestamps, &mut self.values);
        let found = std::mem::take(&mut self.histograms.rows);
        for value in &mut self.values {
            if let Some(row) = histogram::place_of_mark(*value).and_then(|place| found.get(place)) {
                *value = histogram::mark_of_place(self.histograms.rows.len());
                self.histograms.rows.push(*row);
            }
        }
        self.histograms.drop_unused_chunks();
    }

    /// Merges all samples. Only floats are left in the columns.
    fn merge(&mut self) {
        merge(&mut self.timestamps, &mut self.values);
        if self.histograms.rows.is_empty() {
            return;
        }
        let found = std::mem::take(&mut self.histograms.rows);
        let mut kept = 0;
        for at in 0..self.values.len() {
            match histogram::place_of_mark(self.values[at]) {
                Some(place) => self.histograms.rows.extend(found.get(place)),
                None => {
                    (self.timestamps[kept], self.values[kept]) = (self.timestamps[at], self.values[at]);
                    kept += 1;
                }
            }
        }
        self.timestamps.truncate(kept);
        self.values.truncate(kept);
    }
}

/// A position among the chunks of one kind in one table.
///
/// It keeps no scan open. Each would hold a file and a block, which has over a megabyte with wide histograms, and writers decide how many
/// tables a day has.
struct TableCursor<'a> {
    table: &'a SortedTable,
    kind: ChunkKind,
    /// Copies of the next chunks.
    ahead: VecDeque<(ChunkPosition, Box<[u8]>)>,
    ahead_bytes_max: usize,
    /// The chunk after those; `None` at the end of the table.
    unread: Option<ChunkPosition>,
}

impl TableCursor<'_> {
    fn place(&self) -> Option<ChunkPosition> {
        self.ahead.front().map(|(place, _)| *place).or(self.unread)
    }

    /// Moves to the first chunk at or after `from`.
    fn seek(&mut self, rocks: &Rocks, from: ChunkPosition) -> Result<()> {
        self.read_ahead(rocks, from, 0)
    }

    /// Like [`Self::seek`], and copies `chunks_min` chunks however large they are.
    fn read_ahead(&mut self, rocks: &Rocks, from: ChunkPosition, chunks_min: usize) -> Result<()> {
        let (table, mut bytes) = (self.table.key, 0);
        let mut scan = rocks.scan(&table.family(), &table.chunk(self.kind, from), Some(&table.chunks_end(self.kind)), Caching::Bypass)?;
        (self.ahead, self.unread) = (VecDeque::new(), None);
        while let Some((key, chunk)) = scan.item()? {
            let TableEntry::Chunk(_, place) = TableEntry::parse(key)? else {
                return Err(StorageError::corrupt("table", format!("{table:?} is out of order")));
            };
            bytes += chunk.len() + AHEAD_CHUNK_BYTES;
            if bytes > self.ahead_bytes_max && self.ahead.len() >= chunks_min {
                self.unread = Some(place);
                break;
            }
            self.ahead.push_back((place, chunk.into()));
            scan.advance();
        }
        Ok(())
    }

    /// Returns the chunk at `place`, where the cursor is, and advances past it.
    fn take_chunk(&mut self, rocks: &Rocks, place: ChunkPosition) -> Result<Box<[u8]>> {
        if self.ahead.is_empty() {
            self.read_ahead(rocks, place, 1)?;
        }
        let chunk = self.ahead.pop_front().filter(|(found, _)| *found == place).map(|(_, chunk)| chunk);
        chunk.ok_or_else(|| StorageError::Refused("a table expired while it was merged".into()))
    }

    /// Appends the series' samples in the range if the cursor is at that series, and advances past it. Stops at more than `samples_max`.
    fn take_series(
        &mut self,
        state: &ShardState,
        series: (MetricId, SeriesId),
        range: &RangeInclusive<i64>,
        samples_max: usize,
        samples: &mut SeriesSamples,
    ) -> Result<()> {
        while let Some(place) = self.place().filter(|place| (place.metric, place.series) == series)
            && samples.timestamps.len() <= samples_max
        {
            let chunk = self.take_chunk(&state.db.rocks, place)?;
            match self.kind {
                ChunkKind::Floats => {
                    let wanted = WantedTimes::Range(*range.start(), *range.end());
                    self.table.decode(&state.db.rocks, &chunk, wanted, &mut samples.timestamps, &mut samples.values)?;
                }
                ChunkKind::Histograms => {
                    let from = samples.histograms.rows.len();
                    let reread = state.reread(&samples.histograms, &TableChunks { table: self.table, kind: self.kind }, place, &chunk);
                    samples.histograms.add(&chunk, bucket_start(self.table.key.bucket), range.clone(), reread)?;
                    for place in from..samples.histograms.rows.len() {
                        samples.timestamps.push(samples.histograms.rows[place].time_ms);
                        samples.values.push(histogram::mark_of_place(place));
                    }
                }
            }
        }
        Ok(())
    }
}
