//! A table: the chunks of one seal (or compaction) in one bucket, or one whole day, of one shard.
//!
//! A table is one SST file (several if it is large), written once and removed as a whole. The chunks of recent tables also stay in memory,
//! encoded as they are on disk, so that dashboards over the last hours never touch RocksDB.

use std::collections::BTreeMap;
use std::ops::{Deref, RangeInclusive};
use std::sync::{Arc, OnceLock};

use hashbrown::HashMap;
use model::heap;
use parking_lot::{Mutex, RwLock};

use crate::cancellation::{Cancellation, NEVER};
use crate::chunk::{ChunkView, TimesLocation, TimesView, positions_of};
use crate::fault::{Result, StorageError};
use crate::histogram::{EncodedSamples, first_time_ms};
use crate::labels::{SeriesId, ShardId};
use crate::rocks::{Caching, Rocks};
use crate::state_db::cache::CacheId;
use crate::state_db::chunk_table::ChunkTable;
use crate::state_db::dense_series::WantedTimes;
use crate::state_db::empty_ranges::{EmptyMonthRanges, EmptyRanges};
use crate::state_db::keys::{
    ChunkKind, ChunkPosition, LEVEL_DAY, TableEntry, TableKey, TimeBucket, bucket_of, bucket_start, buckets_of_day, day_of_bucket,
};
use crate::state_db::rollups::RolledDays;
use crate::state_db::table_memory::TableMemory;
use crate::tombstones::{Tombstone, Tombstones};

/// A table that is on disk.
pub(crate) struct SortedTable {
    pub key: TableKey,
    /// Unlike the key, it is never reused.
    pub id: CacheId,
    /// Its size on disk, roughly.
    pub bytes: u64,
    memory: TableMemory,
    /// Its chunks, while they are kept in memory.
    recent: RwLock<Option<Arc<RecentChunks>>>,
    /// Shared timestamps, decoded when first needed.
    times: Mutex<HashMap<u32, Arc<Vec<i64>>>>,
    /// Whether there are histograms in it, once that is known.
    has_histograms: OnceLock<bool>,
    pub without_histograms: Arc<EmptyRanges>,
    /// The samples that tombstones up to this number hide were removed from it.
    cleaned: u64,
}

/// What is known about a table without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableInfo {
    /// With the fields that follow, this identifies the table on this node.
    pub shard: ShardId,
    pub generation: u32,
    pub seal: u32,
    /// The compaction level: how often its newest samples were merged into longer chunks; 0 for a seal.
    pub level: u8,
    /// Its samples lie in `start_ms..end_ms`.
    pub start_ms: i64,
    pub end_ms: i64,
    /// Chunks and the series they belong to, while they are kept in memory.
    pub content: Option<(u64, u64)>,
}

impl SortedTable {
    /// See `TableInfo`.
    pub fn info(&self) -> TableInfo {
        let TableKey { owner, bucket, seal, level } = self.key;
        TableInfo {
            shard: owner.shard,
            generation: owner.generation,
            seal,
            level: if self.key.is_day() { level - LEVEL_DAY + 2 } else { level },
            start_ms: bucket_start(bucket),
            end_ms: bucket_start(self.key.last_bucket().saturating_add(1)),
            content: self.chunks().map(|chunks| chunks.count()),
        }
    }

    /// A table found on disk.
    pub fn on_disk(key: TableKey, bytes: u64, memory: TableMemory) -> Self {
        Self::new(key, bytes, memory, None, OnceLock::new())
    }

    /// A table just written, with its chunks still in memory.
    pub fn recent(key: TableKey, bytes: u64, chunks: RecentChunks, memory: TableMemory) -> Self {
        memory.add(chunks.memory_bytes());
        let has_histograms = OnceLock::from(!chunks.histograms.is_empty());
        Self::new(key, bytes, memory, Some(Arc::new(chunks)), has_histograms)
    }

    fn new(key: TableKey, bytes: u64, memory: TableMemory, recent: Option<Arc<RecentChunks>>, has_histograms: OnceLock<bool>) -> Self {
        Self {
            key,
            id: CacheId::default(),
            bytes,
            memory,
            recent: RwLock::new(recent),
            times: Mutex::default(),
            has_histograms,
            without_histograms: Arc::default(),
            cleaned: 0,
        }
    }

    /// Records that the table holds no samples that tombstones up to this number hide.
    pub fn without_hidden(mut self, cleaned: u64) -> Self {
        self.cleaned = cleaned;
        self
    }

    /// Whether it may hold samples that a tombstone hides.
    pub fn may_hold_deleted(&self, tombstone: &Tombstone) -> bool {
        let overlaps = bucket_of(tombstone.start_ms) <= self.key.last_bucket() && self.key.bucket <= bucket_of(tombstone.end_ms);
        u64::from(self.key.seal) <= tombstone.bound && self.cleaned < tombstone.number && overlaps
    }

    /// Whether it has histograms. Most tables have none; the result is cached.
    pub fn has_histograms(&self, rocks: &Rocks) -> Result<bool> {
        if let Some(known) = self.has_histograms.get() {
            return Ok(*known);
        }
        let family = self.key.family();
        if !rocks.has_family(&family) {
            return Ok(false);
        }
        let from = self.key.chunks_end(ChunkKind::Floats);
        let found = rocks.scan(&family, &from, Some(&self.key.chunks_end(ChunkKind::Histograms)), Caching::Fill)?.item()?.is_some();
        Ok(*self.has_histograms.get_or_init(|| found))
    }

    /// The chunks in memory, if they are kept.
    pub fn chunks(&self) -> Option<Arc<RecentChunks>> {
        self.recent.read().clone()
    }

    /// Frees the chunks and timestamps in memory.
    pub fn forget(&self) {
        let times: u64 = std::mem::take(&mut *self.times.lock()).values().map(times_bytes).sum();
        let chunks = self.recent.write().take().map_or(0, |chunks| chunks.memory_bytes());
        self.memory.subtract(times + chunks);
    }

    /// Shared timestamps by number.
    pub fn times(&self, rocks: &Rocks, id: u32) -> Result<Arc<Vec<i64>>> {
        if let Some(times) = self.times.lock().get(&id) {
            return Ok(times.clone());
        }
        let family = self.key.family();
        let bytes = rocks.get(&family, &self.key.times(id))?;
        let bytes = bytes.ok_or_else(|| StorageError::corrupt("table", format!("{:?} lacks timestamps {id}", self.key)))?;
        let mut decoded = Vec::new();
        let mut decode = || TimesView::parse(&bytes, bucket_start(self.key.bucket))?.decode_into(&mut decoded);
        // Memory is freed only between series, and one series can have gigabytes of timestamps.
        if self.memory.is_over_limit() {
            decode()?;
            return Ok(Arc::new(decoded));
        }
        heap::uncounted(decode)?;
        let decoded = Arc::new(decoded);
        self.memory.add(times_bytes(&decoded));
        if let Some(same) = self.times.lock().insert(id, decoded.clone()) {
            self.memory.subtract(times_bytes(&same));
        }
        Ok(decoded)
    }

    /// Appends the wanted samples of one chunk of this table on disk.
    pub fn decode(&self, rocks: &Rocks, chunk: &[u8], wanted: WantedTimes, timestamps: &mut Vec<i64>, values: &mut Vec<f64>) -> Result<()> {
        decode(self.key.bucket, chunk, |id| self.times(rocks, id), wanted, timestamps, values)
    }

    /// The time of the first sample in one record of this table on disk.
    pub fn first_time(&self, rocks: &Rocks, kind: ChunkKind, record: &[u8]) -> Result<i64> {
        match kind {
            ChunkKind::Floats => first_time_of_floats(self.key.bucket, record, |id| self.times(rocks, id)),
            ChunkKind::Histograms => first_time_ms(record, bucket_start(self.key.bucket)),
        }
    }

    /// Appends one series' samples in the range, from memory or from disk.
    pub fn read_one(
        &self,
        rocks: &Rocks,
        metric: u32,
        series: SeriesId,
        range: RangeInclusive<i64>,
        timestamps: &mut Vec<i64>,
        values: &mut Vec<f64>,
    ) -> Result<()> {
        let wanted = WantedTimes::Range(*range.start(), *range.end());
        if let Some(chunks) = self.chunks() {
            return chunks.read(series, wanted, &NEVER, timestamps, values);
        }
        self.scan_one(rocks, ChunkKind::Floats, metric, series, |chunk| self.decode(rocks, chunk, wanted, timestamps, values))
    }

    /// Appends one series' histograms in the range, from memory or from disk.
    pub fn read_one_histograms(
        &self,
        rocks: &Rocks,
        metric: u32,
        series: SeriesId,
        range: RangeInclusive<i64>,
        samples: &mut EncodedSamples,
    ) -> Result<()> {
        if !self.has_histograms(rocks)? {
            return Ok(());
        }
        match self.chunks() {
            Some(chunks) => chunks.read_histograms(series, WantedTimes::Range(*range.start(), *range.end()), &NEVER, samples),
            None => self.scan_one(rocks, ChunkKind::Histograms, metric, series, |chunk| {
                samples.add(chunk, bucket_start(self.key.bucket), range.clone(), None)
            }),
        }
    }

    /// Calls `each` with every chunk of one kind that a series has on disk.
    fn scan_one(
        &self,
        rocks: &Rocks,
        kind: ChunkKind,
        metric: u32,
        series: SeriesId,
        mut each: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        let family = self.key.family();
        if !rocks.has_family(&family) {
            return Ok(());
        }
        let from = self.key.chunk(kind, ChunkPosition { metric, series, part: 0 });
        let mut scan = rocks.scan(&family, &from, Some(&self.key.chunks_end(kind)), Caching::Fill)?;
        while let Some((key, value)) = scan.item()? {
            match TableEntry::parse(key)? {
                TableEntry::Chunk(_, place) if place.series == series && place.metric == metric => each(value)?,
                _ => break,
            }
            scan.advance();
        }
        Ok(())
    }
}

impl Drop for SortedTable {
    fn drop(&mut self) {
        self.forget();
    }
}

/// Memory of a decoded block of timestamps, with its entry in the table of blocks.
fn times_bytes(times: &Arc<Vec<i64>>) -> u64 {
    (times.capacity() * size_of::<i64>()) as u64 + 80
}

/// The time of a chunk's first sample. `times` returns shared timestamps by number.
fn first_time_of_floats<T: Deref<Target = Vec<i64>>>(
    bucket: TimeBucket,
    chunk: &[u8],
    times: impl FnOnce(u32) -> Result<T>,
) -> Result<i64> {
    match ChunkView::parse(chunk, bucket_start(bucket))?.times() {
        TimesLocation::Inline { first_ms, .. } => Ok(first_ms),
        // Cannot fail: a block has at least one timestamp.
        TimesLocation::Shared(id) => Ok(times(id)?[0]),
    }
}

/// Appends the wanted samples of a chunk; none if it is damaged. `times` returns shared timestamps by number.
#[inline]
fn decode<T: Deref<Target = Vec<i64>>>(
    bucket: TimeBucket,
    chunk: &[u8],
    times: impl FnOnce(u32) -> Result<T>,
    wanted: WantedTimes,
    timestamps: &mut Vec<i64>,
    values: &mut Vec<f64>,
) -> Result<()> {
    let view = ChunkView::parse(chunk, bucket_start(bucket))?;
    let from = timestamps.len();
    let decoded = match view.times() {
        TimesLocation::Inline { first_ms, last_ms } => {
            let Some((start_ms, end_ms)) = wanted.of_chunk(first_ms, last_ms) else { return Ok(()) };
            view.decode_range_into(start_ms, end_ms, timestamps, values)
        }
        TimesLocation::Shared(id) => {
            let times = times(id)?;
            if times.len() != view.count() {
                let detail = format!("bucket {bucket}: {} timestamps for {} values", times.len(), view.count());
                return Err(StorageError::corrupt("chunk", detail));
            }
            // Cannot fail: a chunk has at least one sample.
            let Some((start_ms, end_ms)) = wanted.of_chunk(times[0], times[times.len() - 1]) else { return Ok(()) };
            let positions = positions_of(&times, start_ms, end_ms);
            timestamps.extend_from_slice(&times[positions.clone()]);
            view.decode_values_at(positions, values)
        }
    };
    if decoded.is_err() {
        // A time without its value would shift all that come after it.
        timestamps.truncate(from);
        values.truncate(from);
    }
    if let WantedTimes::At(wanted) = wanted {
        keep_wanted(wanted, from, timestamps, values);
    }
    Ok(decoded?)
}

/// Of the samples from position `from` on, keeps those at the `wanted` times. A few late samples may span millions of stored ones.
fn keep_wanted(wanted: &[i64], from: usize, timestamps: &mut Vec<i64>, values: &mut Vec<f64>) {
    let Some((first_ms, last_ms)) = timestamps.get(from).copied().zip(timestamps.last().copied()) else { return };
    let (mut kept, mut next) = (from, from);
    for &time_ms in &wanted[positions_of(wanted, first_ms, last_ms)] {
        next += timestamps[next..].partition_point(|stored_ms| *stored_ms < time_ms);
        if timestamps.get(next) == Some(&time_ms) {
            (timestamps[kept], values[kept]) = (time_ms, values[next]);
            (kept, next) = (kept + 1, next + 1);
        }
    }
    timestamps.truncate(kept);
    values.truncate(kept);
}

/// Encoded chunks of one table in memory, in the order they have on disk.
pub(crate) struct RecentChunks {
    floats: ChunkTable,
    histograms: ChunkTable,
    /// Shared timestamps by number.
    times: Vec<Vec<i64>>,
    bucket: TimeBucket,
}

impl RecentChunks {
    /// Takes encoded chunks, and the shared timestamps by number.
    pub fn new(bucket: TimeBucket, floats: ChunkTable, histograms: ChunkTable, times: Vec<Vec<i64>>) -> Self {
        Self { floats, histograms, times, bucket }
    }

    /// Appends the wanted float samples of a series.
    pub fn read(
        &self,
        series: SeriesId,
        wanted: WantedTimes,
        cancellation: &Cancellation,
        timestamps: &mut Vec<i64>,
        values: &mut Vec<f64>,
    ) -> Result<()> {
        let times = |id: u32| {
            let known = self.times.get(id as usize);
            known.ok_or_else(|| StorageError::corrupt("chunk", format!("there are no timestamps {id}")))
        };
        let first_time = |chunk: &[u8]| first_time_of_floats(self.bucket, chunk, times);
        wanted.each_of(self.floats.of_series(series), first_time, |chunk| {
            cancellation.count(chunk.len())?;
            decode(self.bucket, chunk, times, wanted, timestamps, values)
        })
    }

    /// Appends the wanted histograms of a series.
    pub fn read_histograms(
        &self,
        series: SeriesId,
        wanted: WantedTimes,
        cancellation: &Cancellation,
        samples: &mut EncodedSamples,
    ) -> Result<()> {
        let (records, base_ms) = (self.histograms.of_series(series), bucket_start(self.bucket));
        let add = |record: &[u8]| cancellation.count(record.len()).and_then(|()| wanted.add_histograms(record, base_ms, None, samples));
        wanted.each_of(records, |record| first_time_ms(record, base_ms), add)
    }

    /// How many chunks there are, and of how many series; one that has both kinds counts twice.
    fn count(&self) -> (u64, u64) {
        let (floats, histograms) = (self.floats.count(), self.histograms.count());
        (floats.0 + histograms.0, floats.1 + histograms.1)
    }

    /// Bytes of memory.
    pub fn memory_bytes(&self) -> u64 {
        let times: usize = self.times.iter().map(|times| times.capacity() * 8 + 24).sum();
        (self.floats.memory_bytes() + self.histograms.memory_bytes() + times) as u64
    }
}

/// The tables of a shard as of one moment. Never changed: a new list replaces it.
///
/// A day table is older than all other tables of its day, so it stands first in the day's first bucket.
#[derive(Clone, Default)]
pub(crate) struct TableList {
    buckets: BTreeMap<TimeBucket, Vec<Arc<SortedTable>>>,
    /// Everything sealed under this number and before is in the list.
    pub sealed: u64,
    /// The tombstones for the tables of this list. They are dropped together with the tables that needed them, so a reader with an old list
    /// still has them.
    pub tombstones: Tombstones,
    /// Days whose samples were rolled up. The tables that went into them are not in the list.
    pub rolled: Arc<RolledDays>,
    /// Changes with `rolled`, which is set after every change of the rollups on disk.
    pub rolled_id: CacheId,
    /// Valid for one `rolled_id`.
    pub without_rolled_histograms: EmptyMonthRanges,
}

impl TableList {
    /// Adds a table; those of a bucket stay sorted by seal and level.
    pub fn add(&mut self, table: Arc<SortedTable>) {
        let tables = self.buckets.entry(table.key.bucket).or_default();
        tables.push(table);
        tables.sort_by_key(|table| (table.key.seal, table.key.level));
    }

    /// Tables that may hold samples of the range, oldest bucket first, within a bucket the oldest table first.
    pub fn between(&self, start_ms: i64, end_ms: i64) -> impl Iterator<Item = &Arc<SortedTable>> {
        let first = bucket_of(start_ms);
        let earlier = self.day_table(day_of_bucket(first)).filter(|table| table.key.bucket < first);
        earlier.into_iter().chain(self.buckets.range(first..=bucket_of(end_ms.max(start_ms))).flat_map(|(_, tables)| tables))
    }

    /// All tables, oldest first.
    pub fn all(&self) -> impl Iterator<Item = &Arc<SortedTable>> {
        self.buckets.values().flatten()
    }

    /// Tables of one bucket, oldest first, without the day table.
    pub fn in_bucket(&self, bucket: TimeBucket) -> &[Arc<SortedTable>] {
        let tables = self.buckets.get(&bucket).map_or(&[][..], Vec::as_slice);
        &tables[tables.iter().take_while(|table| table.key.is_day()).count()..]
    }

    /// The table into which a day was merged.
    pub fn day_table(&self, day: i64) -> Option<&Arc<SortedTable>> {
        self.buckets.get(buckets_of_day(day).start())?.first().filter(|table| table.key.is_day())
    }

    /// Tables of one day, oldest first.
    pub fn in_day(&self, day: i64) -> impl Iterator<Item = &Arc<SortedTable>> {
        self.buckets.range(buckets_of_day(day)).flat_map(|(_, tables)| tables)
    }

    /// Days that have tables, oldest first.
    pub fn days(&self) -> Vec<i64> {
        let mut days: Vec<i64> = self.buckets.keys().map(|bucket| day_of_bucket(*bucket)).collect();
        days.dedup();
        days
    }

    /// Buckets with their number of tables.
    pub fn buckets(&self) -> impl Iterator<Item = (TimeBucket, usize)> {
        self.buckets.iter().map(|(bucket, tables)| (*bucket, tables.len()))
    }

    /// The tombstones that are part of the image. Only these may remove samples from files.
    pub fn durable_tombstones(&self) -> Tombstones {
        self.tombstones.before(self.sealed)
    }

    /// Whether one of these tables may hold samples that a durable tombstone hides.
    pub fn is_unclean<'t>(&self, tables: impl IntoIterator<Item = &'t Arc<SortedTable>>) -> bool {
        tables.into_iter().any(|table| self.tombstones.iter().any(|it| it.bound < self.sealed && table.may_hold_deleted(it)))
    }

    /// Removes the tables that `replaced` names, and returns them.
    pub fn remove(&mut self, replaced: &[TableKey]) -> Vec<Arc<SortedTable>> {
        let mut gone = Vec::new();
        for key in replaced {
            let Some(tables) = self.buckets.get_mut(&key.bucket) else { continue };
            gone.extend(tables.extract_if(.., |table| table.key == *key));
            if tables.is_empty() {
                self.buckets.remove(&key.bucket);
            }
        }
        gone
    }

    /// Removes the tables that end before this bucket, and returns them.
    pub fn remove_before(&mut self, bucket: TimeBucket) -> Vec<Arc<SortedTable>> {
        let keys = self.buckets.range(..bucket).flat_map(|(_, tables)| tables).map(|table| table.key);
        let ended: Vec<TableKey> = keys.filter(|key| key.last_bucket() < bucket).collect();
        self.remove(&ended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::{Encoder, Hint};

    #[test]
    fn only_the_samples_at_the_wanted_times_are_kept() {
        let stored: Vec<i64> = (0..1000).map(|at| 10 * at).collect();
        let stored_values: Vec<f64> = stored.iter().map(|time_ms| *time_ms as f64).collect();
        let mut bytes = Vec::new();
        Encoder::new().encode(bucket_start(0), &stored, &stored_values, &mut Hint::default(), &mut bytes);
        let chunks = vec![(0, bytes.len() as u32)];
        let table = RecentChunks::new(0, ChunkTable::new(bytes, chunks), ChunkTable::default(), Vec::new());

        let (mut timestamps, mut values) = (vec![7_i64], vec![7.0_f64]);
        table.read(0, WantedTimes::At(&[-1, 0, 0, 15, 5000, 9990, 9991]), &NEVER, &mut timestamps, &mut values).expect("an intact chunk");
        assert_eq!(timestamps, [7, 0, 5000, 9990]);
        assert_eq!(values, [7.0, 0.0, 5000.0, 9990.0]);
    }
}
