//! Compaction: the tables that several seals left in one past bucket become one table of long chunks.
//!
//! Longer chunks take fewer bytes a sample, and a reader has one table to visit instead of many. The new table is ingested first, and the
//! old ones are removed once no reader holds them. In between, also after a crash, samples exist twice, which changes no result.
//!
//! Late samples make new tables in past buckets again and again. A bucket is written anew only when enough of it is new, or when it has come to
//! many tables: else a trickle of late samples would have everything written after each seal.
//!
//! What deletions hide is left out, from each table by its own seal, because the new table stands under the
//! newest one's. So a bucket of one table is written anew as well when its tombstones are to go.

use std::sync::Arc;

use crate::chunk::{Encoder, Hint};
use crate::fault::{Result, StorageError};
use crate::histogram::{self, chunk::Sample};
use crate::index::MetricId;
use crate::labels::SeriesId;
use crate::rocks::{Caching, Rocks, Scan};
use crate::shard::reader::merge;
use crate::shard::state::{ShardState, bucket_last};
use crate::state_db::keys::{ChunkKind, ChunkPlace, TableEntry, TableKey, TimeBucket};
use crate::state_db::sorted_table::SortedTable;
use crate::state_db::table_writer::TableWriter;
use crate::tombstones::Tombstones;

/// A bucket is compacted when its last millisecond is this long past, so that late samples have come.
const SETTLED_MS: i64 = 15 * 60 * 1000;
/// Tables of a bucket are merged when all but the largest are together at least this part of it,
const NEW_SHARE_MIN: u64 = 4;
/// or when there are more than this: a reader visits each of them.
const TABLES_MAX: usize = 12;
/// With more tombstones than this, tables are rewritten to remove them, since every reader checks them all.
const TOMBSTONES_MAX: usize = 64;

impl ShardState {
    /// Past buckets that are worth merging, oldest first; with many tombstones, those that hold hidden samples too.
    pub fn compactable(&self, now_ms: i64) -> Vec<TimeBucket> {
        let tables = self.tables.list();
        let past = |bucket: TimeBucket| bucket_last(bucket).saturating_add(SETTLED_MS) < now_ms;
        let clean = tables.tombstones.len() > TOMBSTONES_MAX;
        let wanted =
            |bucket: &TimeBucket| past(*bucket) && (is_worth_merging(tables.in_bucket(*bucket)) || clean && tables.is_unclean(*bucket));
        tables.buckets().map(|(bucket, _)| bucket).filter(wanted).collect()
    }

    /// Buckets with hidden samples in files, oldest first.
    pub fn unclean(&self) -> Vec<TimeBucket> {
        let tables = self.tables.list();
        tables.buckets().map(|(bucket, _)| bucket).filter(|bucket| tables.is_unclean(*bucket)).collect()
    }

    /// Merges all tables of a bucket into one, without deleted samples. Returns the samples written; 0 when there was nothing to do.
    pub fn compact(&self, bucket: TimeBucket) -> Result<u64> {
        let _one_at_a_time = self.tables.compacting();
        let list = self.tables.list();
        let tables = list.in_bucket(bucket);
        let Some(newest) = tables.last().filter(|_| tables.len() > 1 || list.is_unclean(bucket)) else {
            return Ok(0);
        };
        // A table must never take the name of one that it replaces: after 255 times the bucket stays as it is.
        let Some(level) = tables.iter().map(|table| table.key.level).max().unwrap_or(0).checked_add(1) else {
            return Ok(0);
        };
        let key = TableKey { level, ..newest.key };
        let mut encoder = Encoder::new();
        let tombstones = list.durable_tombstones();
        let writer = self.merge_tables(tables, &tombstones, key, &mut encoder)?;
        let samples = writer.samples();
        let merged = match samples {
            0 => None,
            _ => Some(writer.finish(&self.db.rocks, &mut encoder, &self.db.files, &self.db.table_memory)?.without_hidden(tombstones.last)),
        };
        let replaced: Vec<TableKey> = tables.iter().map(|table| table.key).collect();
        self.tables.replace(bucket, &replaced, merged);
        self.limit_table_memory();
        drop(list);
        self.remove_retired()?;
        self.forget_tombstones();
        Ok(samples)
    }

    fn merge_tables(
        &self,
        tables: &[Arc<SortedTable>],
        tombstones: &Tombstones,
        key: TableKey,
        encoder: &mut Encoder,
    ) -> Result<TableWriter> {
        let mut hints = self.sealing.lock().hints.clone();
        let mut writer = TableWriter::new(key);
        self.each_series(tables, tombstones, |(metric, series), timestamps, values, histograms| {
            let mut fresh = Hint::default();
            let hint = hints.get_mut(series as usize).unwrap_or(&mut fresh);
            writer.push(encoder, metric, series, timestamps, values, hint);
            writer.push_histograms(encoder, metric, series, histograms);
            writer.spill_if_large(&self.db.rocks, &self.db.files, self.db.options.spill_bytes)
        })?;
        Ok(writer)
    }

    /// Calls `each` with (metric, series), times, values and histograms of all series in these tables, without what is hidden.
    pub(super) fn each_series(
        &self,
        tables: &[Arc<SortedTable>],
        tombstones: &Tombstones,
        mut each: impl FnMut((MetricId, SeriesId), &[i64], &[f64], &[Sample]) -> Result<()>,
    ) -> Result<()> {
        let rocks = &self.db.rocks;
        let mut cursors = Vec::new();
        for table in tables {
            cursors.push(TableCursor::open(rocks, table, ChunkKind::Floats)?);
            if table.has_histograms(rocks)? {
                cursors.push(TableCursor::open(rocks, table, ChunkKind::Histograms)?);
            }
        }
        let mut samples = SeriesSamples::default();
        loop {
            let places = cursors.iter().filter_map(|cursor| cursor.place).map(|place| (place.metric, place.series));
            let Some((metric, series)) = places.min() else { return Ok(()) };
            let veil = tombstones.of_series(series);
            for cursor in &mut cursors {
                let from = samples.timestamps.len();
                cursor.take_series(rocks, metric, series, &mut samples)?;
                let here = from..samples.timestamps.len();
                veil.cut(u64::from(cursor.table.key.seal), here, &mut samples.timestamps, &mut samples.values);
            }
            if samples.timestamps.is_empty() {
                samples.histograms.clear();
                continue;
            }
            let histograms = samples.take_histograms();
            each((metric, series), &samples.timestamps, &samples.values, &histograms)?;
            samples.timestamps.clear();
            samples.values.clear();
        }
    }
}

fn is_worth_merging(tables: &[Arc<SortedTable>]) -> bool {
    let total: u64 = tables.iter().map(|table| table.bytes).sum();
    let largest = tables.iter().map(|table| table.bytes).max().unwrap_or(0);
    tables.len() > TABLES_MAX || tables.len() > 1 && (total - largest) * NEW_SHARE_MIN >= total
}

/// All samples of one series.
#[derive(Default)]
struct SeriesSamples {
    timestamps: Vec<i64>,
    /// That of a histogram is the mark of its place in `histograms`.
    values: Vec<f64>,
    histograms: Vec<Sample>,
}

impl SeriesSamples {
    /// Merges all samples, keeps the floats and returns the histograms.
    fn take_histograms(&mut self) -> Vec<Sample> {
        merge(&mut self.timestamps, &mut self.values);
        if self.histograms.is_empty() {
            return Vec::new();
        }
        let mut found: Vec<Option<Sample>> = self.histograms.drain(..).map(Some).collect();
        let mut newest = Vec::new();
        let mut kept = 0;
        for at in 0..self.values.len() {
            match histogram::place_of_mark(self.values[at]) {
                Some(place) => newest.extend(found.get_mut(place).and_then(Option::take)),
                None => {
                    (self.timestamps[kept], self.values[kept]) = (self.timestamps[at], self.values[at]);
                    kept += 1;
                }
            }
        }
        self.timestamps.truncate(kept);
        self.values.truncate(kept);
        newest
    }
}

/// A position among the chunks of one kind in one table.
struct TableCursor<'a> {
    table: &'a SortedTable,
    kind: ChunkKind,
    scan: Scan<'a>,
    place: Option<ChunkPlace>,
}

impl<'a> TableCursor<'a> {
    fn open(rocks: &'a Rocks, table: &'a SortedTable, kind: ChunkKind) -> Result<Self> {
        let first = ChunkPlace { metric: 0, series: 0, part: 0 };
        let scan = rocks.scan(&table.key.family(), &table.key.chunk(kind, first), Some(&table.key.chunks_end(kind)), Caching::Bypass)?;
        let mut cursor = Self { table, kind, scan, place: None };
        cursor.load()?;
        Ok(cursor)
    }

    fn load(&mut self) -> Result<()> {
        self.place = match self.scan.item()? {
            None => None,
            Some((key, _)) => match TableEntry::parse(key)? {
                TableEntry::Chunk(_, place) => Some(place),
                TableEntry::Times(_) => return Err(StorageError::corrupt("table", format!("{:?} is out of order", self.table.key))),
            },
        };
        Ok(())
    }

    /// Appends the series' samples if the cursor is at that series, and advances past it.
    fn take_series(&mut self, rocks: &Rocks, metric: u32, series: u32, samples: &mut SeriesSamples) -> Result<()> {
        while self.place.is_some_and(|place| place.metric == metric && place.series == series) {
            if let Some((_, chunk)) = self.scan.item()? {
                match self.kind {
                    ChunkKind::Floats => {
                        self.table.decode(rocks, chunk, i64::MIN, i64::MAX, &mut samples.timestamps, &mut samples.values)?;
                    }
                    ChunkKind::Histograms => {
                        let from = samples.histograms.len();
                        self.table.decode_histograms(chunk, i64::MIN..=i64::MAX, &mut samples.histograms)?;
                        for place in from..samples.histograms.len() {
                            samples.timestamps.push(samples.histograms[place].0);
                            samples.values.push(histogram::mark_of_place(place));
                        }
                    }
                }
            }
            self.scan.advance();
            self.load()?;
        }
        Ok(())
    }
}
