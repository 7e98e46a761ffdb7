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

pub(super) mod merged_tables;

use std::sync::Arc;

use crate::chunk::{Encoder, Hint};
use crate::disk::space::DiskJob;
use crate::fault::Result;
use crate::index::DAY_MS;
use crate::shard::state::{ShardState, bucket_last};
use crate::state_db::keys::{LEVEL_DAY, TableKey, TimeBucket, bucket_start, buckets_of_day, day_of_bucket};
use crate::state_db::sorted_table::{SortedTable, TableList};
use crate::state_db::table_writer::{SharedTimesBudget, TableWriter};
use merged_tables::{MergedTables, SeriesSamples};

/// A bucket is compacted this long after its end, so that late samples have arrived.
const SETTLED_MS: i64 = 15 * 60 * 1000;
/// A day is merged when it is this long past, so that dashboards of the last hours never read chunks of a whole day.
const DAY_SETTLED_MS: i64 = 6 * 3_600_000;
/// A day that expires sooner than this is not worth merging.
const DAY_LIFE_MS_MIN: i64 = DAY_MS;
/// A day is not merged if one series has more samples in it: its chunks are long enough already.
const DAY_SERIES_SAMPLES_MAX: usize = 4 << 20;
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
        let mut merged = MergedTables::open(self, tables, &tombstones)?;
        while let Some(next) = merged.read_next()? {
            let ((metric, series), samples_before, mut fresh) = (next.series, writer.samples(), Hint::default());
            let hint = hints.get_mut(series as usize).unwrap_or(&mut fresh);
            let mut push = |samples: &SeriesSamples| {
                let count = (writer.samples() - samples_before) as usize + samples.timestamps.len() + samples.histograms.rows.len();
                if count > samples_max || !should_continue() {
                    return Ok(false);
                }
                writer.push(&mut encoder, metric, series, &samples.timestamps, &samples.values, hint);
                samples.histograms.in_batches(|batch| {
                    writer.push_histograms(&mut encoder, metric, series, batch);
                    self.spill_if_large(&mut writer, &job)
                })?;
                self.spill_if_large(&mut writer, &job).map(|()| true)
            };
            let range = bucket_start(key.bucket)..=bucket_last(key.last_bucket());
            if !if next.is_whole { push(&merged.samples)? } else { merged.read_in_pieces(next.series, range, &mut push)? } {
                return Ok(None);
            }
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
        if writer.held_bytes() < self.db.options.spill_bytes_now() {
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
