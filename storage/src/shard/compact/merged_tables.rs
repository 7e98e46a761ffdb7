//! Reads several tables as one, series by series, for a compaction or a rollup. A dense series is read in pieces.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::fault::{Result, StorageError};
use crate::histogram::{self, EncodedSamples, partition_point};
use crate::index::MetricId;
use crate::labels::SeriesId;
use crate::rocks::{Caching, Rocks};
use crate::shard::state::ShardState;
use crate::state_db::dense_series::WantedTimes;
use crate::state_db::keys::{ChunkKind, ChunkPosition, TableEntry, bucket_of, bucket_start};
use crate::state_db::sorted_table::SortedTable;
use crate::state_db::window::TableChunks;
use crate::time_order::merge;
use crate::tombstones::Tombstones;

/// The memory of a sample while it is merged, at most: a histogram may be a chunk of its own. A piece takes up to `spill_bytes`.
const SAMPLE_BYTES: usize = 128;
/// The bounds of that limit, whatever `spill_bytes` is.
const PIECE_SAMPLES_MIN: usize = 1 << 16;
const PIECE_SAMPLES_MAX: usize = 1 << 20;
/// From so many histograms of one series on, replaced and deleted ones are dropped between two tables.
const HISTOGRAM_ROWS_MAX: usize = 1 << 14;
/// What a merge reads ahead in all its tables together, and in one of them.
const AHEAD_BYTES_MAX: usize = 32 << 20;
const TABLE_AHEAD_BYTES_MAX: usize = 512 << 10;
/// What a chunk that was read ahead takes beside its bytes.
const AHEAD_CHUNK_BYTES: usize = 64;
/// No series has this part in a day, so seeking there skips it.
const AFTER_ALL_PARTS: u16 = u16::MAX;

/// The series of several tables in key order, without deleted samples. At equal times the later table wins.
pub(in crate::shard) struct MergedTables<'a> {
    state: &'a ShardState,
    cursors: Vec<TableCursor<'a>>,
    tombstones: &'a Tombstones,
    samples_max: usize,
    /// The samples of the series that was read last.
    pub samples: SeriesSamples,
}

/// What [`MergedTables::read_next`] has found.
#[derive(Clone, Copy)]
pub(in crate::shard) struct Next {
    pub series: (MetricId, SeriesId),
    /// False if it has more samples than may be held. Then [`MergedTables::read_in_pieces`] must follow.
    pub is_whole: bool,
}

impl<'a> MergedTables<'a> {
    pub fn open(state: &'a ShardState, tables: &'a [Arc<SortedTable>], tombstones: &'a Tombstones) -> Result<Self> {
        let samples_max = (state.db.options.spill_bytes / SAMPLE_BYTES).clamp(PIECE_SAMPLES_MIN, PIECE_SAMPLES_MAX);
        let (rocks, mut cursors) = (&state.db.rocks, Vec::new());
        let ahead_bytes_max = TABLE_AHEAD_BYTES_MAX.min(model::heap::reduced_if_scarce(AHEAD_BYTES_MAX) / (2 * tables.len()).max(1));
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

    /// Replaces `samples` by those of the next series that has any.
    pub fn read_next(&mut self) -> Result<Option<Next>> {
        loop {
            let places = self.cursors.iter().filter_map(TableCursor::place).map(|place| (place.metric, place.series));
            let Some(series) = places.min() else { return Ok(None) };
            let is_whole = self.read(series, i64::MIN..=i64::MAX, self.samples_max)?;
            if !is_whole || !self.samples.timestamps.is_empty() || !self.samples.histograms.rows.is_empty() {
                return Ok(Some(Next { series, is_whole }));
            }
        }
    }

    /// Calls `take` with the samples in a range of the series that was too large, piece by piece in the order of time. Stops when that
    /// returns false, and returns false too. Otherwise [`Self::read_next`] continues after the series.
    pub fn read_in_pieces(
        &mut self,
        series: (MetricId, SeriesId),
        range: RangeInclusive<i64>,
        take: &mut dyn FnMut(&SeriesSamples) -> Result<bool>,
    ) -> Result<bool> {
        let (start_ms, end_ms) = (*range.start(), *range.end());
        self.cursors.iter_mut().try_for_each(|cursor| cursor.seek_range(&self.state.db.rocks, series, &range))?;
        // A short range has more samples only until those of several tables are deduplicated.
        let samples_max = if end_ms.abs_diff(start_ms) < self.samples_max as u64 { usize::MAX } else { self.samples_max };
        if self.read(series, range, samples_max)? {
            return take(&self.samples);
        }
        let middle_ms = start_ms.midpoint(end_ms);
        Ok(self.read_in_pieces(series, start_ms..=middle_ms, take)? && self.read_in_pieces(series, middle_ms + 1..=end_ms, take)?)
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
            if samples.timestamps.len() > from.max(self.samples_max) || samples.histograms.rows.len() > rows_max {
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
pub(in crate::shard) struct SeriesSamples {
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

    /// Moves to the first chunk of a series that may have a sample in the range, or past the series.
    fn seek_range(&mut self, rocks: &Rocks, (metric, series): (MetricId, SeriesId), range: &RangeInclusive<i64>) -> Result<()> {
        let (key, place) = (self.table.key, |part: usize| ChunkPosition { metric, series, part: part as u16 });
        if bucket_of(*range.start()) > key.last_bucket() || key.bucket > bucket_of(*range.end()) {
            let after = place(AFTER_ALL_PARTS.into());
            return if self.place().is_some_and(|place| place < after) { self.seek(rocks, after) } else { Ok(()) };
        }
        let begun =
            partition_point(0..AFTER_ALL_PARTS.into(), |part| match rocks.get(&key.family(), &key.chunk(self.kind, place(part)))? {
                Some(chunk) => Ok(self.table.first_time(rocks, self.kind, &chunk)? <= *range.start()),
                None => Ok(false),
            })?;
        self.seek(rocks, place(begun.saturating_sub(1)))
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
            if *range.end() < i64::MAX && self.table.first_time(&state.db.rocks, self.kind, &chunk)? > *range.end() {
                return self.seek(&state.db.rocks, ChunkPosition { part: AFTER_ALL_PARTS, ..place });
            }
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
