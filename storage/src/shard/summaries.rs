//! Reads one long window, such as that of `increase(x[30d])` in a rule, from cached summaries (ARCHITECTURE.md, decision 13).
//!
//! A *summary* holds only the samples and rollup buckets that a function [`Needs`]. The window is cut into parts, of which up to two are
//! summarized: the whole days that are compacted or rolled up, and the whole two-hour buckets after them. The rest is read in full. A
//! summary is made by an ordinary [`Reader`]. Its cache key is a hash of the tables, tombstones and rollups that it depends on, so late
//! samples, deletions and compactions need no explicit invalidation.
//!
//! Summaries are not stored on disk: that would make every chunk larger, and speed up only the first query.

use std::hash::Hash;
use std::sync::Arc;

use model::needs::{KEPT_MAX, Needs};
use model::rollup::RollupBuckets;
use xxhash_rust::xxh3::Xxh3;

use crate::cancellation::IsCanceled;
use crate::fault::Result;
use crate::index::DAY_MS;
use crate::labels::SeriesId;
use crate::rollup::Resolution;
use crate::shard::reader::Reader;
use crate::shard::state::ShardState;
use crate::state_db::cache::{CacheId, Summary};
use crate::state_db::keys::{BUCKET_MS, bucket_start};
use crate::state_db::sorted_table::TableList;
use crate::state_db::window::NextSeries;

/// Shorter parts are not summarized: decoding them is about as fast as a cache lookup.
const SUMMARIZED_MS_MIN: i64 = 6 * 3_600_000;

/// Reads what a function needs of one window, series after series.
pub struct SummaryReader {
    state: Arc<ShardState>,
    needs: Needs,
    resolution: Resolution,
    /// Identifies the set of rolled-up days at the time the window was cut into parts.
    rolled_id: CacheId,
    /// In the order of time, without gaps.
    parts: Vec<Part>,
    timestamps: Vec<i64>,
    values: Vec<f64>,
}

struct Part {
    /// Both ends are inclusive.
    range: (i64, i64),
    reader: Reader,
    is_summarized: bool,
    /// The cache key of its summaries, and the table list that the key was computed from.
    key: Option<(u128, Arc<TableList>)>,
}

impl SummaryReader {
    /// See [`crate::Shard::summary_reader`].
    pub(super) fn new(state: Arc<ShardState>, range: (i64, i64), needs: Needs, resolution: Resolution) -> Option<Self> {
        if needs.every_sample() || range.1.saturating_sub(range.0) < SUMMARIZED_MS_MIN {
            return None;
        }
        let part = |(range, is_summarized): ((i64, i64), bool)| {
            let reader = Reader::new(Arc::clone(&state), false).with_rollups(resolution).needing(needs);
            // The chunks of a summary are not cached: they are not read again soon.
            Part { range, reader: if is_summarized { reader } else { reader.cached() }, is_summarized, key: None }
        };
        let tables = state.tables.list();
        let parts: Vec<Part> = cut(&tables, range).into_iter().map(part).collect();
        let (timestamps, values) = Default::default();
        parts.iter().any(|part| part.is_summarized).then_some(Self {
            state,
            needs,
            resolution,
            rolled_id: tables.rolled_id,
            parts,
            timestamps,
            values,
        })
    }

    /// See [`Reader::cancel_when`].
    pub fn cancel_when(&mut self, is_canceled: &IsCanceled) {
        self.parts.iter_mut().for_each(|part| part.reader.cancel_when(is_canceled));
    }

    /// Limits each part of a series; see [`Reader::at_most`]. Three parts that are read in full and the input of one summary can be in
    /// memory at once.
    pub fn set_part_bytes_max(&mut self, bytes: usize) {
        self.parts.iter_mut().for_each(|part| part.reader.set_bytes_max(bytes));
    }

    /// See [`Reader::read_ahead`].
    pub fn read_ahead(&mut self, next: &NextSeries) {
        self.parts.iter_mut().for_each(|part| part.reader.read_ahead(next.clone()));
    }

    /// Replaces the columns and `buckets` with the needed data of a series, and returns how many samples were omitted. Returns `None` if
    /// the series has histograms, or late samples that are not compacted yet. Then the output is unspecified, and the caller must use a
    /// [`Reader`].
    ///
    /// Errors: those of [`Reader::read`].
    pub fn read(
        &mut self,
        series: SeriesId,
        timestamps: &mut Vec<i64>,
        values: &mut Vec<f64>,
        buckets: &mut RollupBuckets,
    ) -> Result<Option<u64>> {
        let omitted = self.read_parts(series, timestamps, values, buckets)?;
        // If a day was rolled up meanwhile, two parts may have returned the same rollup bucket.
        Ok(omitted.filter(|_| self.parts.iter().all(|part| part.reader.tables().rolled_id == self.rolled_id)))
    }

    fn read_parts(
        &mut self,
        series: SeriesId,
        timestamps: &mut Vec<i64>,
        values: &mut Vec<f64>,
        buckets: &mut RollupBuckets,
    ) -> Result<Option<u64>> {
        timestamps.clear();
        values.clear();
        buckets.clear();
        let mut omitted = 0;
        for at in 0..self.parts.len() {
            let Part { range, reader, is_summarized, .. } = &mut self.parts[at];
            if *is_summarized {
                let cached = self.summary(at, series)?;
                let Some(Some(summary)) = cached.as_deref() else { return Ok(None) };
                timestamps.extend(summary.samples.iter().map(|sample| sample.0));
                values.extend(summary.samples.iter().map(|sample| sample.1));
                buckets.extend(summary.buckets.iter().copied());
                omitted += summary.omitted;
                continue;
            }
            reader.read(series, range.0, range.1, &mut self.timestamps, &mut self.values)?;
            if !reader.histograms().is_empty() {
                return Ok(None);
            }
            timestamps.extend_from_slice(&self.timestamps);
            values.extend_from_slice(&self.values);
            if buckets.is_empty() {
                reader.swap_buckets(buckets);
            } else if let Some(more) = reader.bucket_columns() {
                buckets.extend(more.iter());
            }
        }
        Ok(Some(omitted))
    }

    /// The summary of a part, cached or new. `None` if the head has samples in the part; an inner `None` if it cannot be summarized.
    fn summary(&mut self, at: usize, series: SeriesId) -> Result<Option<Arc<Option<Summary>>>> {
        let Self { state, needs, resolution, parts, timestamps, values, .. } = self;
        let Part { range, reader, key, .. } = &mut parts[at];
        if reader.read_head(series, *range)? > 0 {
            return Ok(None);
        }
        let tables = reader.tables();
        let known = key.take().filter(|(_, known)| Arc::ptr_eq(known, tables));
        let (key, _) = key.insert(known.unwrap_or_else(|| (key_of(tables, *range, (*needs, *resolution)), Arc::clone(tables))));
        if let Some(cached) = state.db.summary_cache.get(&(*key, series)) {
            return Ok(Some(cached));
        }
        reader.merge_with_tables(series, *range, timestamps, values)?;
        let make = || {
            let buckets = reader.bucket_columns().map_or_else(Vec::new, |buckets| needs.merge_buckets(buckets));
            let is_mixed = buckets.last().zip(timestamps.first()).is_some_and(|(bucket, first_ms)| *first_ms <= bucket.last_ms);
            if is_mixed || !reader.histograms().is_empty() {
                return Ok(None);
            }
            let omitted = needs.omit_samples(timestamps, values);
            let samples = timestamps.iter().copied().zip(values.iter().copied());
            let is_small = timestamps.len() + buckets.len() <= KEPT_MAX;
            Ok(is_small.then(|| Summary { samples: samples.collect(), omitted, buckets: buckets.into() }))
        };
        state.db.summary_cache.get_or_make((*key, series), make).map(Some)
    }
}

/// A hash of everything that the summaries of a range depend on.
fn key_of(tables: &TableList, (start_ms, end_ms): (i64, i64), how: (Needs, Resolution)) -> u128 {
    let mut hasher = Xxh3::new();
    (start_ms, end_ms, how, tables.tombstones.last, tables.rolled_id).hash(&mut hasher);
    tables.between(start_ms, end_ms).for_each(|table| table.id.hash(&mut hasher));
    hasher.digest128()
}

/// The parts of a range, and whether each is summarized. Rolled-up days are cut only at midnight, which no rollup bucket spans.
fn cut(tables: &TableList, (start_ms, end_ms): (i64, i64)) -> Vec<((i64, i64), bool)> {
    let merged_ms = tables.all().filter(|table| table.key.is_day()).last().map(|table| bucket_start(table.key.last_bucket() + 1));
    let rolled_ms = tables.rolled.0.keys().next_back().map(|day| (day + 1).saturating_mul(DAY_MS));
    let days_end_ms = merged_ms.max(rolled_ms).unwrap_or(i64::MIN);
    // The newest bucket changes with every seal.
    let buckets_end_ms = tables.buckets().last().map_or(i64::MIN, |(bucket, _)| bucket_start(bucket));
    let floor = |time_ms: i64, width_ms: i64| time_ms.saturating_sub(time_ms.rem_euclid(width_ms));
    let whole = |from_ms: i64, until_ms: i64, width_ms: i64| {
        (from_ms.max(floor(start_ms.saturating_add(width_ms - 1), width_ms)), until_ms.min(floor(end_ms.saturating_add(1), width_ms)))
    };
    let (mut parts, mut next_ms) = (Vec::new(), start_ms);
    for (from_ms, until_ms) in [whole(i64::MIN, days_end_ms, DAY_MS), whole(days_end_ms, buckets_end_ms, BUCKET_MS)] {
        if until_ms.saturating_sub(from_ms) >= SUMMARIZED_MS_MIN {
            parts.extend((next_ms < from_ms).then(|| ((next_ms, from_ms - 1), false)));
            parts.push(((from_ms, until_ms - 1), true));
            next_ms = until_ms;
        }
    }
    parts.extend((next_ms <= end_ms).then_some(((next_ms, end_ms), false)));
    parts
}
