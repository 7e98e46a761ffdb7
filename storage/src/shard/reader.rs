//! Reads the samples of many series, one after the other.
//!
//! When series are read in the order in which `select` returns them, a reader moves forward through every table: chunks of recent tables
//! come from memory, others are fetched from RocksDB a window at a time.
//!
//! Sources are merged from old to new: tables by bucket and seal, frozen generations, the open one. At equal times the newest wins. Deleted
//! samples are dropped from each table or frozen generation before the merge.

use std::sync::{Arc, Weak};

use model::histogram::Histogram;
use model::needs::Needs;
use model::rollup::{DownsampledRange, RollupBucket, RollupBuckets};

use crate::cancellation::{Cancellation, IsCanceled};
use crate::fault::Result;
use crate::head::HeadSamples;
use crate::histogram::chunk::Outline;
use crate::histogram::{self, Encoded, EncodedSamples};
use crate::index::day_of;
use crate::labels::SeriesId;
use crate::rocks::Rocks;
use crate::rollup::Resolution;
use crate::shard::found_histograms::{FoundHistograms, HISTOGRAM_COPIES_BYTES, OutlineValue, SAMPLE_BYTES};
use crate::shard::rolled_samples::RolledSamples;
use crate::shard::state::ShardState;
use crate::state_db::dense_series::WantedTimes;
use crate::state_db::keys::{ChunkKind, ChunkPosition, bucket_start};
use crate::state_db::sorted_table::{RecentChunks, SortedTable, TableList};
use crate::state_db::window::{Fetching, NextSeries, TableChunks, Window};
use crate::time_order::{merge, rises};
use crate::tombstones::DeletedIntervals;

/// Between reads, a reader's buffers keep room for this many samples.
const IDLE_SAMPLES_MAX: usize = 1 << 16;

/// Reads the samples of one shard. Not shared between threads; make one for each.
pub struct Reader {
    pub(super) state: Arc<ShardState>,
    skips_damage: bool,
    is_cached: bool,
    next: NextSeries,
    pub(super) cancellation: Cancellation,
    tables: Arc<TableList>,
    /// The range that `sources` was made for.
    range: Option<(i64, i64)>,
    /// Tables that may hold samples of the range, from old to new.
    sources: Vec<(Arc<SortedTable>, Source)>,
    head: HeadSamples,
    found: FoundHistograms,
    sealed_histograms: EncodedSamples,
    histograms: Vec<(u32, Histogram)>,
    rolled: Option<RolledSamples>,
    /// See [`Self::read_at`].
    only_at: Option<Vec<i64>>,
    /// See [`Self::set_only_newest`].
    only_newest: Option<usize>,
    _counted: Arc<()>,
}

/// Where a table's chunks come from.
enum Source {
    /// A reader may live for an hour, so it must not keep chunks that their table has freed.
    Memory(Weak<RecentChunks>),
    /// Floats, and histograms if the table has some.
    Disk(Window, Option<Window>),
}

impl Reader {
    /// With `skips_damage`, damaged data is skipped instead of failing the read.
    pub(crate) fn new(state: Arc<ShardState>, skips_damage: bool) -> Self {
        let tables = state.tables.list();
        let (is_cached, next, cancellation, range, sources, head, found, sealed_histograms, histograms, rolled, only_at) =
            Default::default();
        Self {
            _counted: Arc::clone(&state.db.readers),
            state,
            skips_damage,
            is_cached,
            next,
            cancellation,
            tables,
            range,
            sources,
            head,
            found,
            sealed_histograms,
            histograms,
            rolled,
            only_at,
            only_newest: None,
        }
    }

    /// For [`Self::read_with_head_copy`].
    pub(super) fn of_tables(state: Arc<ShardState>, tables: Arc<TableList>) -> Self {
        Self { tables, ..Self::new(state, false) }
    }

    /// As [`Self::read`], with samples that were copied from the head when the reader's tables were current.
    pub(super) fn read_with_head_copy(
        &mut self,
        series: SeriesId,
        head: &HeadSamples,
        (start_ms, end_ms): (i64, i64),
        timestamps: &mut Vec<i64>,
        values: &mut Vec<f64>,
    ) -> Result<()> {
        self.head.clear();
        self.head.histograms.clone_from(&head.histograms);
        for (time_ms, value) in head.timestamps.iter().zip(&head.values).filter(|(time_ms, _)| (start_ms..=end_ms).contains(*time_ms)) {
            self.head.timestamps.push(*time_ms);
            self.head.values.push(*value);
        }
        self.state.limit_table_memory();
        self.merge_all(series, start_ms, end_ms, timestamps, values)
    }

    /// Makes `read` return a float in place of each histogram. It holds one histogram at a time.
    pub(super) fn histograms_as(mut self, as_float: fn(&Histogram) -> f64) -> Self {
        self.found.as_float = Some(as_float);
        self
    }

    /// With [`Self::histograms_as`]: a histogram is not decoded if `value_of` returns a float for it. Unchanging histograms are tiny
    /// on disk, but can take seconds to decode.
    pub(super) fn outlines_as(mut self, value_of: Box<OutlineValue>) -> Self {
        self.found.of_outline = Some(value_of);
        self
    }

    /// Makes `read` fail before a series takes much more memory than this. Size on disk is no bound: constant samples take almost none.
    pub fn at_most(mut self, bytes: usize) -> Self {
        self.set_bytes_max(bytes);
        self
    }

    /// With a count, only so many of the newest samples that `read` returns are valid. Older histograms are not decoded.
    pub fn set_only_newest(&mut self, count: Option<usize>) {
        self.only_newest = count;
    }

    /// Caches the chunks that are read from disk. For queries, which dashboards repeat; not for checks or exports.
    pub fn cached(mut self) -> Self {
        self.is_cached = true;
        self
    }

    /// Makes `read` fail with `Canceled` once this returns true. It is called for about each megabyte that is read or decoded.
    pub fn cancel_when(&mut self, is_canceled: &IsCanceled) {
        self.cancellation.is_canceled = Some(Arc::clone(is_canceled));
    }

    /// Reads ahead only the chunks of these series.
    pub fn read_ahead(&mut self, next: NextSeries) {
        self.next = next;
    }

    /// Changes the limit of [`Self::at_most`].
    pub fn set_bytes_max(&mut self, bytes: usize) {
        self.found.bytes_max = Some(bytes);
        self.head.samples_max = Some(bytes / SAMPLE_BYTES);
    }

    /// Makes `read` include rollups, in this resolution where it is kept. Rolled-up histograms are returned as samples, with the nearest
    /// ones outside the range; [`Self::buckets`] returns the aggregates of floats.
    pub fn with_rollups(mut self, resolution: Resolution) -> Self {
        self.rolled = Some(RolledSamples::new(resolution));
        self
    }

    /// After [`Self::with_rollups`]: no histograms outside the range are read, so a shorter range takes less memory.
    pub fn without_neighbours(mut self) -> Self {
        self.rolled.iter_mut().for_each(|rolled| rolled.reach_ms = 0);
        self
    }

    /// After [`Self::with_rollups`]: decodes only the needed aggregates. The other fields of the buckets are unspecified.
    pub fn needing(mut self, needs: Needs) -> Self {
        self.rolled.iter_mut().for_each(|rolled| rolled.needs = needs);
        self
    }

    /// Swaps [`Self::buckets`] with `buckets`, whose memory the next `read` reuses.
    pub fn swap_buckets(&mut self, buckets: &mut RollupBuckets) {
        buckets.clear();
        self.rolled.iter_mut().for_each(|rolled| std::mem::swap(&mut rolled.buckets, buckets));
    }

    /// The rollup buckets that overlap the range of the last `read`, in time order.
    pub fn buckets(&self) -> Vec<RollupBucket> {
        self.rolled.iter().flat_map(|rolled| rolled.buckets.iter()).collect()
    }

    /// [`Self::buckets`] without a copy; `None` if there are none.
    pub fn bucket_columns(&self) -> Option<&RollupBuckets> {
        self.rolled.as_ref().map(|rolled| &rolled.buckets).filter(|buckets| !buckets.is_empty())
    }

    /// The time ranges, in or next to the range of the last `read`, in which histograms were downsampled.
    pub fn downsampled(&self) -> &[DownsampledRange] {
        self.rolled.as_ref().map_or(&[], RolledSamples::downsampled)
    }

    /// Replaces the columns by the samples of a series in `start_ms..=end_ms`: times rise strictly. An
    /// unknown series has none. The values at the positions in [`Self::histograms`] are placeholders.
    ///
    /// Errors: `Corrupt`, `Format` or `Database` when this replica's disk cannot be trusted or read. `SeriesTooLarge`: see
    /// [`Self::at_most`].
    pub fn read(&mut self, series: SeriesId, start_ms: i64, end_ms: i64, timestamps: &mut Vec<i64>, values: &mut Vec<f64>) -> Result<()> {
        let range = (start_ms, end_ms);
        let read = self.read_head(series, range).and_then(|_| self.merge_with_tables(series, range, timestamps, values));
        self.free_buffers();
        read
    }

    /// Frees what the last series has left beside the result: a reader can be idle for an hour, and nobody counts it then.
    fn free_buffers(&mut self) {
        self.head.clear();
        self.head.timestamps.shrink_to(IDLE_SAMPLES_MAX);
        self.head.values.shrink_to(IDLE_SAMPLES_MAX);
        self.found.histograms.clear();
        self.found.histograms.shrink_to(IDLE_SAMPLES_MAX);
        self.sealed_histograms.clear();
        self.rolled.iter_mut().for_each(|rolled| rolled.histograms.clear());
    }

    /// The first half of [`Self::read`]. Returns the number of samples in the head; the others are in [`Self::tables`].
    pub(super) fn read_head(&mut self, series: SeriesId, (start_ms, end_ms): (i64, i64)) -> Result<usize> {
        self.head.clear();
        let kept_bytes = if self.found.as_float.is_none() { size_of::<Histogram>() + HISTOGRAM_COPIES_BYTES } else { 0 };
        self.head.histograms_max = self.found.bytes_max.and_then(|bytes_max| bytes_max.checked_div(kept_bytes));
        let released = self.state.head.read(series, start_ms, end_ms, &mut self.head);
        self.found.bytes = self.head.histograms.len() * kept_bytes;
        self.found.check_fits(self.head.timestamps.len())?;
        // Checked after reading the head: a deletion that removed something from it has been counted by then.
        if released > self.tables.sealed || self.state.tables.deletions() > self.tables.tombstones.last {
            // Samples were released or deleted meanwhile: the current list has their tables and tombstones.
            self.tables = self.state.tables.list();
            self.range = None;
        }
        Ok(self.head.timestamps.len())
    }

    pub(super) fn tables(&self) -> &Arc<TableList> {
        &self.tables
    }

    /// The second half of [`Self::read`].
    pub(super) fn merge_with_tables(
        &mut self,
        series: SeriesId,
        range: (i64, i64),
        times: &mut Vec<i64>,
        values: &mut Vec<f64>,
    ) -> Result<()> {
        let read = self.merge_all(series, range.0, range.1, times, values);
        // Decoded timestamps stay cached for the next series, so enforce the cache's limit.
        self.state.limit_table_memory();
        self.state.record_damage(read)
    }

    /// As [`Self::read`] without the head. The result is valid only at the `wanted` times, which must be sorted.
    /// Other chunks are not decoded: two hours can have millions of samples.
    pub(super) fn read_at(
        &mut self,
        series: SeriesId,
        (start_ms, end_ms): (i64, i64),
        wanted: Vec<i64>,
        timestamps: &mut Vec<i64>,
        values: &mut Vec<f64>,
    ) -> Result<()> {
        self.only_at = Some(wanted);
        let read = self.read_with_head_copy(series, &HeadSamples::default(), (start_ms, end_ms), timestamps, values);
        self.only_at = None;
        self.state.record_damage(read)
    }

    fn merge_all(&mut self, series: SeriesId, start_ms: i64, end_ms: i64, timestamps: &mut Vec<i64>, values: &mut Vec<f64>) -> Result<()> {
        timestamps.clear();
        values.clear();
        self.found.histograms.clear();
        self.found.bytes = 0;
        self.histograms.clear();
        if self.range != Some((start_ms, end_ms)) {
            self.range = Some((start_ms, end_ms));
            let rocks = &self.state.db.rocks;
            let sources = self.tables.between(start_ms, end_ms).map(|table| match Source::of(table, rocks) {
                Err(error) if self.skips_damage && error.is_damage() => Ok((table.clone(), Source::Disk(Window::default(), None))),
                source => Ok((table.clone(), source?)),
            });
            self.sources = sources.collect::<Result<_>>()?;
        }
        let deleted = self.tables.tombstones.of_series(series);
        if let Some(rolled) = self.rolled.as_mut().filter(|_| !self.tables.rolled.0.is_empty()) {
            let from = Fetching { cancellation: &self.cancellation, ..self.state.fetching(self.is_cached, self.next.after(series)) };
            rolled.histograms.bytes_max = self.found.bytes_max;
            let read = rolled.read(&self.state, from, &self.tables, series, (start_ms, end_ms), &deleted);
            read.or_else(|error| {
                if self.skips_damage && error.is_damage() { self.state.record_damage(Err(error)).or(Ok(())) } else { Err(error) }
            })?;
            self.found.append(&rolled.histograms, timestamps, values, &self.cancellation)?;
        }
        deleted.cut_parts(&self.head.parts, &mut self.head.timestamps, &mut self.head.values);
        if let Some(count) = self.only_newest.filter(|_| !self.head.histograms.is_empty()) {
            merge(&mut self.head.timestamps, &mut self.head.values);
            keep_last(&mut self.head.timestamps, count);
            keep_last(&mut self.head.values, count);
        }
        let sealed_rise = self.read_sealed(series, start_ms, end_ms, &deleted, timestamps, values)?;
        let sealed = timestamps.len();
        self.found.check_fits(sealed + self.head.timestamps.len())?;
        timestamps.extend_from_slice(&self.head.timestamps);
        values.extend_from_slice(&self.head.values);
        if !self.head.histograms.is_empty() {
            let from = values.len() - self.head.values.len();
            self.take_from_head(series, &mut values[from..])?;
        }
        if !sealed_rise || !rises(&timestamps[sealed.saturating_sub(1)..]) {
            merge(timestamps, values);
        }
        if let Some(rolled) = self.rolled.as_ref().filter(|rolled| rolled.last_day().is_some()) {
            leave_out_covered(rolled, timestamps, values);
        }
        if !self.found.histograms.is_empty() {
            let places = values.iter().enumerate().filter_map(|(at, value)| Some((at, histogram::place_of_mark(*value)?)));
            self.histograms.extend(places.filter_map(|(at, place)| Some((at as u32, self.found.histograms.get_mut(place)?.take()?))));
        }
        Ok(())
    }

    /// The histograms among the samples of the last `read`, with their positions in increasing order.
    pub fn histograms(&mut self) -> &mut Vec<(u32, Histogram)> {
        &mut self.histograms
    }

    /// Decodes the head's histograms; `values` are those that came from the head.
    fn take_from_head(&mut self, series: SeriesId, values: &mut [f64]) -> Result<()> {
        for (time_ms, value) in self.head.timestamps.iter().zip(values) {
            let Some(encoded) = histogram::place_of_mark(*value).map(|place| &self.head.histograms[place]) else { continue };
            let mut outline = || Ok(Outline { sum: histogram::sum_of(encoded)?, bytes_min: encoded.len() });
            let known = self.found.of_outline.as_ref().map_or(Ok(None), |value_of| value_of(series, *time_ms, &mut outline))?;
            *value = known.map_or_else(|| self.found.add(Histogram::decode(encoded)?, &self.cancellation), Ok)?;
        }
        Ok(())
    }

    /// Appends the samples of all tables, and returns whether the times are known to increase strictly, as they do within one table.
    fn read_sealed(
        &mut self,
        series: SeriesId,
        start_ms: i64,
        end_ms: i64,
        deleted: &DeletedIntervals,
        timestamps: &mut Vec<i64>,
        values: &mut Vec<f64>,
    ) -> Result<bool> {
        let state = &self.state;
        let wanted = self.only_at.as_deref().map_or(WantedTimes::Range(start_ms, end_ms), WantedTimes::At);
        // For floats and for histograms.
        let windows = 2 * self.sources.len();
        let disk = Fetching { cancellation: &self.cancellation, windows, ..state.fetching(self.is_cached, self.next.after(series)) };
        let sealed_end_ms = self.sources.last().map_or(i64::MIN, |(table, _)| bucket_start(table.key.last_bucket().saturating_add(1)));
        let (mut rise, mut metric) = (timestamps.is_empty(), None);
        for (table, source) in &mut self.sources {
            let from = timestamps.len();
            let histograms = &mut self.sealed_histograms;
            histograms.clear();
            histograms.bytes_max = self.found.bytes_max;
            if let Some(chunks) = source.in_memory(table, &state.db.rocks)? {
                chunks.read(series, wanted, disk.cancellation, timestamps, values)?;
                chunks.read_histograms(series, wanted, disk.cancellation, histograms)?;
            } else if let Source::Disk(floats, more) = source {
                let metric = *metric.get_or_insert_with(|| state.series.metric(series));
                let rocks = &state.db.rocks;
                let first = ChunkPosition { metric, series, part: 0 };
                let chunks = TableChunks { table, kind: ChunkKind::Floats };
                let mut outcome = floats.each_wanted(disk, &chunks, first, wanted, |_, chunk| {
                    table.decode(rocks, chunk, wanted, timestamps, values)?;
                    self.found.check_fits(timestamps.len())
                });
                if let (Ok(()), Some(more)) = (&outcome, &mut *more) {
                    outcome = state.read_histograms((table, more, disk), first, wanted, histograms);
                }
                if let Err(error) = outcome {
                    timestamps.truncate(from);
                    values.truncate(from);
                    histograms.clear();
                    if !rocks.has_family(&table.key.family()) {
                        // The day expired while it was read.
                        continue;
                    }
                    if !self.skips_damage || !error.is_damage() {
                        return Err(error);
                    }
                    let _ = state.record_damage::<()>(Err(error));
                    // Read the series on its own, so that a damaged block affects only the series that have chunks in it.
                    skip_damage(table.read_one(rocks, metric, series, start_ms..=end_ms, timestamps, values))?;
                    skip_damage(table.read_one_histograms(rocks, metric, series, start_ms..=end_ms, histograms))?;
                }
            }
            if let Some(wanted) = &self.only_at {
                histograms.rows.retain(|row| wanted.binary_search(&row.time_ms).is_ok());
            }
            if let Some(count) = self.only_newest {
                deleted.retain_visible(table.key.seal.into(), &mut histograms.rows, |row| row.time_ms);
                keep_last(&mut histograms.rows, count);
            }
            rise &= histograms.rows.is_empty() && rises(&timestamps[from.saturating_sub(1)..timestamps.len().min(from + 1)]);
            self.found.check_fits(timestamps.len())?;
            if from == 0 {
                reserve_until(end_ms.min(sealed_end_ms), timestamps, values);
            }
            if !histograms.rows.is_empty() {
                // Large series are read from disk again, unless the day has expired meanwhile.
                let appended = self.found.append_sealed(series, histograms, timestamps, values, disk.cancellation);
                appended.or_else(|error| if state.db.rocks.has_family(&table.key.family()) { Err(error) } else { Ok(()) })?;
            }
            deleted.cut(u64::from(table.key.seal), from..timestamps.len(), timestamps, values);
        }
        Ok(rise)
    }
}

impl Source {
    fn of(table: &SortedTable, rocks: &Rocks) -> Result<Self> {
        Ok(match table.chunks() {
            Some(chunks) => Self::Memory(Arc::downgrade(&chunks)),
            None => {
                let histograms = table.has_histograms(rocks)?.then(Window::default);
                Self::Disk(Window::default(), histograms)
            }
        })
    }

    /// The chunks, while they are in memory. Once they are freed, this becomes [`Self::Disk`].
    fn in_memory(&mut self, table: &SortedTable, rocks: &Rocks) -> Result<Option<Arc<RecentChunks>>> {
        let Self::Memory(chunks) = self else { return Ok(None) };
        let chunks = chunks.upgrade();
        if chunks.is_none() {
            *self = Self::of(table, rocks)?;
        }
        Ok(chunks)
    }
}

fn keep_last<T>(items: &mut Vec<T>, count: usize) {
    items.drain(..items.len().saturating_sub(count));
}

/// Drops raw floats that a rollup bucket covers. These arrived after their day was rolled up.
fn leave_out_covered(rolled: &RolledSamples, timestamps: &mut Vec<i64>, values: &mut Vec<f64>) {
    let old = timestamps.partition_point(|time| Some(day_of(*time)) <= rolled.last_day());
    let mut kept = 0;
    for at in 0..old {
        if histogram::place_of_mark(values[at]).is_some() || !rolled.covers(timestamps[at]) {
            (timestamps[kept], values[kept]) = (timestamps[at], values[at]);
            kept += 1;
        }
    }
    if kept < old {
        timestamps.drain(kept..old);
        values.drain(kept..old);
    }
}

/// Reserves capacity for samples up to `end_ms`, assuming the same interval as so far, so that the columns are not reallocated repeatedly.
fn reserve_until(end_ms: i64, timestamps: &mut Vec<i64>, values: &mut Vec<f64>) {
    const SAMPLES_MAX: i64 = 1 << 17;
    if let [first_ms, .., last_ms] = timestamps[..] {
        let distance_ms = (last_ms.saturating_sub(first_ms) / (timestamps.len() - 1) as i64).max(1);
        let more = (end_ms.saturating_sub(last_ms) / distance_ms).clamp(0, SAMPLES_MAX) as usize;
        timestamps.reserve(more + more / 16);
        values.reserve(more + more / 16);
    }
}

/// Ignores an error that is damage; the samples read before it are kept.
fn skip_damage(read: Result<()>) -> Result<()> {
    read.or_else(|error| if error.is_damage() { Ok(()) } else { Err(error) })
}
