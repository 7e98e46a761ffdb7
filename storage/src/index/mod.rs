//! The index of one shard: which series there are, and which of them a set of matchers selects.
//!
//! Everything lives in memory and is rebuilt from the stored label sets when the shard opens. Series are
//! numbered densely in log order; labels are interned as pairs; every pair has a posting; every UTC day
//! has the set of series that received a sample in it, which keeps yesterday's churn out of today's
//! selections.
//!
//! Invariants: postings hold only numbers below `len`; a number is never reused, also not that of a series
//! that was removed; pairs of a series are stored in canonical (name) order.

mod pairs;
mod series_interner;
mod regex_cache;
mod select;
mod listing;
pub(crate) mod definitions;
mod loader;
mod label_table;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use hashbrown::HashMap;
use model::labels::{Label, Labels, METRIC_NAME};

use crate::error::Result;
use crate::labels::SeriesId;
use crate::series_set::SeriesSet;
use pairs::{LabelPairs, PairId};
use regex_cache::RegexCache;
use series_interner::SeriesInterner;

pub use label_table::LabelTable;
pub(crate) use loader::IndexLoader;
pub(crate) use pairs::allocated_bytes;
pub(crate) use select::matching_in_steps;

/// Milliseconds of a UTC day.
pub const DAY_MS: i64 = 86_400_000;

/// The UTC day of a timestamp, counted from 1970-01-01.
pub fn day_of(timestamp_ms: i64) -> i64 {
    timestamp_ms.div_euclid(DAY_MS)
}

/// Number of a metric (a value of `__name__`) in a shard, from 1; 0 for series without a name. Sealed
/// chunks are sorted by it, so that one metric is one contiguous scan. It is stored with every series.
pub type MetricId = u32;

/// The most that a new series with these canonical label bytes adds to [`crate::Shard::series_bytes`]: if all its label names are new.
pub fn new_series_bytes_max(canonical: &[u8]) -> usize {
    const SERIES_BYTES: usize = 256;
    const LABEL_BYTES: usize = 640;
    SERIES_BYTES + LABEL_BYTES * crate::labels::count(canonical) + canonical.len() * 3 / 2
}

/// The inverted index of one shard.
#[derive(Default)]
pub(crate) struct Index {
    pairs: LabelPairs,
    /// Where each series' pairs end in `lists`; they begin where the previous series' end.
    ends: Vec<u32>,
    lists: Vec<PairId>,
    metric_of: Vec<MetricId>,
    metrics: HashMap<PairId, MetricId>,
    metric_next: MetricId,
    active: BTreeMap<i64, SeriesSet>,
    /// The memory of `active` when it was last measured.
    active_bytes: usize,
    /// Whether some series may have no active day; these are then left out of selections over all days.
    has_inactive: bool,
    /// Removed series; only their numbers remain.
    removed: SeriesSet,
    /// Removed series whose labels are still in memory, until the index is rebuilt.
    stale: SeriesSet,
    /// How often it was rebuilt. Each time, names and pairs get other ids.
    rebuilds: u64,
    regexes: RegexCache,
    interner: SeriesInterner,
}

impl Index {
    /// How many series there ever were; also the next series' number.
    pub fn len(&self) -> u32 {
        self.ends.len() as u32
    }

    /// How many series there are.
    pub fn live(&self) -> u32 {
        self.len() - self.removed.len() as u32
    }

    /// Series that were removed.
    pub fn removed(&self) -> &SeriesSet {
        &self.removed
    }

    /// The removed series whose labels are still in memory.
    pub fn stale(&self) -> &SeriesSet {
        &self.stale
    }

    /// Series that are active in no day.
    pub fn inactive(&self) -> SeriesSet {
        if !self.has_inactive {
            return SeriesSet::default();
        }
        let mut inactive = SeriesSet::below(self.len());
        inactive.subtract(&self.removed);
        self.active.values().for_each(|series| inactive.subtract(series));
        inactive
    }

    /// Removes series; their labels stay in memory until the index is rebuilt.
    pub fn remove(&mut self, series: &SeriesSet) {
        self.removed.unite_with(series);
        self.stale.unite_with(series);
        self.active.values_mut().for_each(|active| active.subtract(series));
        self.forget_metrics_of(series);
        self.settle_activity();
    }

    /// A metric without series gets a new number when it returns, even if its labels are still in memory, so that all replicas sort alike.
    fn forget_metrics_of(&mut self, removed: &SeriesSet) {
        let mut pairs: Vec<PairId> = removed.to_vec().into_iter().filter_map(|series| self.metric_pair(series)).collect();
        pairs.sort_unstable();
        pairs.dedup();
        for pair in pairs {
            let mut left = self.pairs.pair(pair).posting.to_set();
            left.subtract(&self.removed);
            if left.is_empty() {
                self.metrics.remove(&pair);
            }
        }
    }

    fn metric_pair(&self, series: SeriesId) -> Option<PairId> {
        let is_metric = |pair: &PairId| &*self.pairs.name(self.pairs.pair(*pair).name).text == METRIC_NAME;
        self.pair_list(series)?.iter().copied().find(is_metric)
    }

    /// Adds the next series, which was removed.
    pub fn restore_removed(&mut self, metric: MetricId) {
        self.removed.insert(self.len());
        self.metric_next = self.metric_next.max(metric);
        self.ends.push(self.lists.len() as u32);
        self.push_metric(metric);
    }

    /// Continues to build this index as a copy of another one, up to the series `end`, without those in `gone`.
    pub fn copy_series(&mut self, from: &Self, end: SeriesId, gone: &SeriesSet) {
        let mut canonical = Vec::new();
        let mut adder = self.adder();
        for series in adder.index.len()..end {
            if gone.contains(series) {
                adder.index.restore_removed(from.metric(series));
                continue;
            }
            canonical.clear();
            from.canonical(series, &mut canonical);
            let (names, pairs) = (adder.index.pairs.names().len(), adder.index.pairs.len());
            adder.restore(&canonical, from.metric(series));
            adder.index.pairs.share_texts(&from.pairs, names, pairs);
        }
    }

    /// The names and values of a series that `copy` has left out, but that a reader still holds.
    pub fn texts_not_in(&self, copy: &Self, series: SeriesId) -> impl Iterator<Item = &Arc<str>> {
        self.pair_list(series).unwrap_or_default().iter().flat_map(move |&pair| self.pairs.texts_not_in(&copy.pairs, pair))
    }

    /// Finishes a copy by taking over the state that is not per series.
    pub fn finish_copy(&mut self, from: &mut Self, gone: &SeriesSet) {
        self.rebuilds = from.rebuilds + 1;
        self.metric_next = from.metric_next;
        self.active = std::mem::take(&mut from.active);
        self.removed = std::mem::take(&mut from.removed);
        self.stale = self.removed.clone();
        self.stale.subtract(gone);
        self.forget_metrics_of(&self.stale.clone());
        self.settle_activity();
    }

    pub fn adder(&mut self) -> Adder<'_> {
        Adder { index: self }
    }

    fn restore_metric(&mut self, pair: PairId, metric: MetricId) {
        self.metric_next = self.metric_next.max(metric);
        self.metrics.insert(pair, metric);
    }

    /// Begins the next series with its labels; `push_metric` ends it. Returns the pair of its metric name.
    fn push_labels(&mut self, canonical: &[u8]) -> Result<Option<PairId>> {
        let series = self.len();
        let labels = self.interner.read(&mut self.pairs, canonical, series)?;
        self.lists.extend(labels.iter().map(|label| label.pair));
        self.ends.push(self.lists.len() as u32);
        Ok(labels.iter().find(|label| label.is_metric).map(|label| label.pair))
    }

    fn push_metric(&mut self, metric: MetricId) {
        self.metric_of.push(metric);
    }

    /// The metric's number of a series.
    pub fn metric(&self, series: SeriesId) -> MetricId {
        self.metric_of[series as usize]
    }

    /// The metric numbers of all series, by series number.
    pub fn metrics(&self) -> &[MetricId] {
        &self.metric_of
    }

    /// The labels of a series, or `None` when there is no such series.
    pub fn labels(&self, series: SeriesId) -> Option<Labels> {
        let labels = self.labels_iter(series)?.map(|(name, value)| Label { name: name.clone(), value: value.clone() });
        Some(Labels::from_sorted(labels.collect()))
    }

    /// Name and value of each label of a series, by name.
    pub fn labels_iter(&self, series: SeriesId) -> Option<impl ExactSizeIterator<Item = (&Arc<str>, &Arc<str>)>> {
        Some(self.pair_list(series)?.iter().map(|&pair| self.text_of(pair)))
    }

    fn text_of(&self, pair: PairId) -> (&Arc<str>, &Arc<str>) {
        let pair = self.pairs.pair(pair);
        (&self.pairs.name(pair.name).text, &pair.value)
    }

    /// Appends the canonical label bytes of a series.
    pub fn canonical(&self, series: SeriesId, out: &mut Vec<u8>) {
        for &id in self.pair_list(series).unwrap_or_default() {
            let pair = self.pairs.pair(id);
            for text in [&self.pairs.name(pair.name).text, &pair.value] {
                crate::encoding::varint::put_bytes(out, text.as_bytes());
            }
        }
    }

    /// The bytes of a series' label names and values. Series share them in the index, but not in [`Self::canonical`].
    pub fn label_bytes(&self, series: SeriesId) -> usize {
        self.labels_iter(series).into_iter().flatten().map(|(name, value)| name.len() + value.len()).sum()
    }

    fn pair_list(&self, series: SeriesId) -> Option<&[PairId]> {
        let end = *self.ends.get(series as usize)? as usize;
        let start = if series == 0 { 0 } else { self.ends[series as usize - 1] as usize };
        // Only a removed series has no labels.
        Some(&self.lists[start..end]).filter(|pairs| !pairs.is_empty())
    }

    /// Records that series received a sample in a day.
    pub fn mark_active(&mut self, day: i64, series: Range<SeriesId>) {
        self.active.entry(day).or_default().insert_range(series);
    }

    /// Shrinks the sets of these days. A set that began with a range takes four bytes for each scattered series until then.
    pub fn optimize_activity(&mut self, days: &BTreeSet<i64>) {
        self.active.iter_mut().filter(|(day, _)| days.contains(day)).for_each(|(_, series)| series.optimize());
        self.measure_activity();
    }

    fn measure_activity(&mut self) {
        self.active_bytes = self.active.values().map(SeriesSet::memory_bytes).sum();
    }

    /// Adds stored activity, which may be older than the removal of a series.
    pub fn restore_active(&mut self, day: i64, mut series: SeriesSet) {
        series.subtract(&self.removed);
        self.active.entry(day).or_default().unite_with(&series);
    }

    /// The series that were active in a day.
    pub fn active(&self, day: i64) -> Option<&SeriesSet> {
        self.active.get(&day)
    }

    /// How many series are active in a day and were not in the day before; `None` when the day before has no active series.
    pub fn new_series_count(&self, day: i64) -> Option<u64> {
        let before = self.active.get(&(day - 1)).filter(|before| !before.is_empty())?;
        Some(self.active.get(&day).map_or(0, |active| active.count_without(before) as u64))
    }

    /// Each day with the series that were active in it.
    pub fn active_days(&self) -> impl Iterator<Item = (i64, &SeriesSet)> {
        self.active.iter().map(|(day, series)| (*day, series))
    }

    /// Updates whether some series have no active day.
    pub fn settle_activity(&mut self) {
        let mut active = SeriesSet::default();
        self.active.values().for_each(|series| active.unite_with(series));
        self.has_inactive = active.len() < self.live() as usize || !self.stale.is_empty();
        self.measure_activity();
    }

    /// Clears the activity of some series on the days that lie wholly in `start_ms..=end_ms`; returns the days on which any of them was
    /// active.
    pub fn clear_active(&mut self, series: &SeriesSet, start_ms: i64, end_ms: i64) -> Vec<i64> {
        let is_whole = |day: i64| {
            let first_ms = day.saturating_mul(DAY_MS);
            start_ms <= first_ms && first_ms.saturating_add(DAY_MS - 1) <= end_ms
        };
        let mut changed = Vec::new();
        for (&day, active) in self.active.iter_mut().filter(|(day, _)| is_whole(**day)) {
            if active.intersects(series) {
                active.subtract(series);
                changed.push(day);
            }
        }
        self.has_inactive |= !changed.is_empty();
        changed
    }

    /// Drops the activity before a day; returns whether there was any.
    pub fn forget_days_before(&mut self, day: i64) -> bool {
        let kept = self.active.split_off(&day);
        let any = !std::mem::replace(&mut self.active, kept).is_empty();
        self.has_inactive |= any;
        any
    }

    /// Bytes of memory, roughly. Every request for `/metrics` asks for it, so it does not visit the postings.
    pub fn memory_bytes(&self) -> usize {
        let postings = self.lists.len() * size_of::<u16>();
        let lists = (self.ends.capacity() + self.lists.capacity() + self.metric_of.capacity()) * 4;
        let days: usize = self.active.values().map(SeriesSet::memory_bytes).sum();
        self.pairs.label_bytes() + postings + lists + days
    }

    /// An estimate in constant time, which includes what the node keeps for each series outside of the index.
    pub fn series_bytes(&self) -> usize {
        /// One label of one series: its entries in `lists` and in a posting.
        const LABEL_BYTES: usize = 6;
        /// Its entries in the table of hashes (24 to 48 bytes), the router's cache (26 to 51) and the head (16, and 16 during a seal).
        const SERIES_BYTES: usize = 128;
        /// What stays of a removed series too: its entries in `ends` and `metric_of`, and in the lists that a seal makes of all series.
        const NUMBER_BYTES: usize = 20;
        let series = self.live() as usize * SERIES_BYTES + self.len() as usize * NUMBER_BYTES;
        self.pairs.label_bytes() + self.lists.len() * LABEL_BYTES + series + self.active_bytes
    }
}

/// Adds series to an index. Postings are complete once it is dropped.
pub(crate) struct Adder<'i> {
    index: &'i mut Index,
}

impl Adder<'_> {
    /// Adds the next series by its canonical label bytes, and returns its number.
    pub fn add(&mut self, canonical: &[u8]) -> SeriesId {
        let index = &mut *self.index;
        let metric = labels_of(index, canonical).map_or(0, |pair| {
            *index.metrics.entry(pair).or_insert_with(|| {
                index.metric_next += 1;
                index.metric_next
            })
        });
        index.push_metric(metric);
        index.len() - 1
    }

    /// Adds the next series as it was stored, with the metric number it had.
    fn restore(&mut self, canonical: &[u8], metric: MetricId) {
        if let Some(pair) = labels_of(self.index, canonical) {
            self.index.restore_metric(pair, metric);
        }
        self.index.push_metric(metric);
    }
}

impl Drop for Adder<'_> {
    fn drop(&mut self) {
        self.index.interner.finish(&mut self.index.pairs);
    }
}

fn labels_of(index: &mut Index, canonical: &[u8]) -> Option<PairId> {
    // Invariant: the readers of batches and snapshots accept only canonical bytes.
    index.push_labels(canonical).expect("canonical labels")
}
