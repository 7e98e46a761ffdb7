//! Filters samples that are stored or not depending on their neighbours: those of HA pairs, and stale markers.
//!
//! Both are compared with the samples that a query would see, which are the same on all replicas. That is done series by series, wherever a
//! sample is in its batch.
//!
//! Of an HA pair the first sample of each scrape is stored, from either server. Electing one server, as Mimir does, cannot fill its gaps,
//! and a wrong clock could silence the pair.

use std::collections::BTreeSet;
use std::ops::{RangeBounds, RangeInclusive};
use std::sync::Arc;

use model::sample::STALE_MARKER_BITS;

use crate::batch::{Columns, HaReplicas};
use crate::fault::Result;
use crate::histogram::{self, Histogram};
use crate::labels::SeriesId;
use crate::shard::applied::ha_tracker::{HaTracker, INTERVAL_MS_MAX};
use crate::shard::reader::Reader;
use crate::shard::state::ShardState;

/// How far from a sample of an HA pair its neighbours are looked for, in milliseconds.
pub(super) const HA_REACH_MS: i64 = 2 * INTERVAL_MS_MAX as i64;
/// The neighbours of many samples are read at once, so that a backfill reads little twice: up to a gap of ten minutes, and for two hours.
const READ_GAP_MS: u64 = 600_000;
const READ_SPAN_MS: i64 = 7_200_000;

/// The times of the current series' samples, stored or kept of this batch.
#[derive(Default)]
struct Neighbours {
    values: BTreeSet<i64>,
    stale_markers: BTreeSet<i64>,
}

impl Neighbours {
    fn of_kind(&mut self, is_stale: bool) -> &mut BTreeSet<i64> {
        if is_stale { &mut self.stale_markers } else { &mut self.values }
    }

    fn has_any(&self, range_ms: impl RangeBounds<i64> + Clone) -> bool {
        self.values.range(range_ms.clone()).chain(self.stale_markers.range(range_ms)).next().is_some()
    }

    fn forget_before(&mut self, time_ms: i64) {
        *self = Self { values: self.values.split_off(&time_ms), stale_markers: self.stale_markers.split_off(&time_ms) };
    }
}

/// Filters the samples of one batch.
pub(super) struct Filter<'a> {
    state: &'a ShardState,
    columns: &'a Columns,
    reader: Reader,
    neighbours: Neighbours,
    timestamps: Vec<i64>,
    values: Vec<f64>,
}

impl<'a> Filter<'a> {
    pub fn new(state: &'a Arc<ShardState>, columns: &'a Columns) -> Self {
        let (neighbours, timestamps, values) = Default::default();
        // The sum of a stale histogram is the stale marker of floats.
        let reader = Reader::new(Arc::clone(state), false).histograms_as(|histogram| histogram.sum);
        let reader = reader.outlines_as(Box::new(|_, _, outline| Some(outline.sum)));
        Self { state, columns, reader, neighbours, timestamps, values }
    }

    /// For each sample, whether it is newer than all stored ones of its series.
    pub fn only_newest(mut self) -> Result<Vec<bool>> {
        let mut kept = vec![true; self.columns.len()];
        for at in self.by_series(|_| true) {
            self.neighbours = Neighbours::default();
            self.add_stored(self.columns.targets[at], self.columns.timestamps[at]..=i64::MAX, None)?;
            kept[at] = !self.neighbours.has_any(..);
        }
        Ok(kept)
    }

    /// For each sample, whether it is the first of its scrape. Samples without a replica always are.
    pub fn deduplicate(mut self, replicas: &HaReplicas, tracker: &mut HaTracker) -> Result<Vec<bool>> {
        let Columns { targets, timestamps, .. } = self.columns;
        let (replica_of, is_marker) = (replicas.by_sample(targets.len()), stale_markers(self.columns));
        let mut kept = vec![true; targets.len()];
        for samples in self.by_series(|at| replica_of[at] != 0).chunk_by(|left, right| targets[*left] == targets[*right]) {
            let (series, last_ms) = (targets[samples[0]], timestamps[samples[samples.len() - 1]]);
            // Neighbours are known for intervals up to `loaded_ms`, and for samples up to `loaded_until_ms`.
            let (mut loaded_ms, mut loaded_until_ms, mut searched_ms) = (0, i64::MIN, i64::MIN);
            self.neighbours = Neighbours::default();
            for (number, &at) in samples.iter().enumerate() {
                let (time_ms, replica) = (timestamps[at], replica_of[at]);
                let senders = tracker.senders(series, time_ms);
                if senders.is_new() {
                    let batch_ms = if loaded_ms > 0 { last_ms.saturating_add(2 * loaded_ms) } else { time_ms };
                    let until_ms = batch_ms.max(time_ms.saturating_add(INTERVAL_MS_MAX.into()));
                    // Later samples exist: this is an import from the second server, long after that of the first.
                    if self.has_later(series, time_ms..=until_ms, &mut searched_ms)? {
                        senders.assume_peer();
                    }
                }
                if !is_marker[at] {
                    senders.observe(replica, time_ms);
                }
                let interval_ms = match senders.interval_ms(replica, replicas.interval_ms) {
                    // Trust the elected server that a series has ended, even one that had a single sample.
                    interval_ms if is_marker[at] && senders.is_elected(replica) => interval_ms.min(replicas.interval_ms.into()),
                    interval_ms => interval_ms,
                };
                if interval_ms > loaded_ms {
                    loaded_ms = if samples.len() > 2 { (2 * interval_ms).min(INTERVAL_MS_MAX.into()) } else { interval_ms };
                    loaded_until_ms = i64::MIN;
                }
                if time_ms > loaded_until_ms {
                    loaded_until_ms = end_of_run(time_ms, samples[number..].iter().map(|at| timestamps[*at]));
                    self.neighbours.forget_before(time_ms.saturating_sub(INTERVAL_MS_MAX.into()));
                    let from_ms = time_ms.saturating_sub(takeover_ms(loaded_ms));
                    self.add_stored(series, from_ms..=loaded_until_ms.saturating_add(2 * loaded_ms), Some(&samples[number..]))?;
                }
                // Within a gap both neighbours are there, and the sample only has to fit between them.
                let fills_gap = self.neighbours.has_any(time_ms..=time_ms.saturating_add(2 * interval_ms));
                let before_ms =
                    if senders.is_elected(replica) || fills_gap { same_scrape_ms(interval_ms) } else { takeover_ms(interval_ms) };
                let near = time_ms.saturating_sub(before_ms)..=time_ms.saturating_add(same_scrape_ms(interval_ms));
                // A stale marker does not suppress a sample: one server has lost the target, and the other still has it.
                let of_any_kind = if is_marker[at] { near.clone() } else { time_ms..=time_ms };
                kept[at] = self.neighbours.values.range(near).next().is_none() && !self.neighbours.has_any(of_any_kind);
                if kept[at] {
                    let previous = self.neighbours.values.range(..=time_ms).next_back();
                    let is_apart = previous.is_none_or(|previous_ms| time_ms.saturating_sub(*previous_ms) > same_scrape_ms(interval_ms));
                    assert!(is_apart, "invariant: series {series} keeps two samples of one scrape: {previous:?} and {time_ms}");
                    self.neighbours.of_kind(is_marker[at]).insert(time_ms);
                    if !is_marker[at] {
                        senders.elect(replica);
                    }
                }
            }
        }
        Ok(kept)
    }

    /// Positions of the wanted samples by series and time. Those of unknown series are left to the head, which reports them.
    fn by_series(&self, is_wanted: impl Fn(usize) -> bool) -> Vec<usize> {
        let Columns { targets, timestamps, .. } = self.columns;
        let index = self.state.series.index();
        let exists = |series: SeriesId| series < index.len() && !index.removed().contains(series);
        let mut order: Vec<usize> = (0..targets.len()).filter(|&at| is_wanted(at) && exists(targets[at])).collect();
        order.sort_by_key(|&at| (targets[at], timestamps[at]));
        order
    }

    /// Whether the range has a sample. `searched_ms` is where the last search without a result has ended.
    fn has_later(&mut self, series: SeriesId, range_ms: RangeInclusive<i64>, searched_ms: &mut i64) -> Result<bool> {
        let (start_ms, end_ms) = (*range_ms.start(), self.state.head.time_max(series).min(*range_ms.end()));
        let is_found = |neighbours: &Neighbours| neighbours.has_any(start_ms..);
        while !is_found(&self.neighbours) && start_ms <= end_ms && *searched_ms < end_ms {
            let from_ms = start_ms.max(*searched_ms);
            let until_ms = end_ms.min(from_ms.saturating_add(READ_SPAN_MS));
            self.add_stored(series, from_ms..=until_ms, None)?;
            if !is_found(&self.neighbours) {
                *searched_ms = until_ms;
            }
        }
        Ok(is_found(&self.neighbours))
    }

    /// Adds stored samples of the range to the neighbours: those of each kind that are nearest to the batch's samples `around`, which are
    /// sorted by time, or else only the first. A range can have millions.
    fn add_stored(&mut self, series: SeriesId, range_ms: RangeInclusive<i64>, around: Option<&[usize]>) -> Result<()> {
        if self.state.head.time_max(series) < *range_ms.start() {
            return Ok(());
        }
        self.reader.read(series, *range_ms.start(), *range_ms.end(), &mut self.timestamps, &mut self.values)?;
        let count = if around.is_some() { usize::MAX } else { 1 };
        for is_stale in [false, true] {
            let stored = self.timestamps.iter().zip(&self.values).take(count);
            let of_kind = stored.filter(|(_, value)| (value.to_bits() == STALE_MARKER_BITS) == is_stale).map(|(time_ms, _)| *time_ms);
            let around = around.unwrap_or_default().iter().map(|at| self.columns.timestamps[*at]);
            add_nearest(of_kind, around, self.neighbours.of_kind(is_stale));
        }
        Ok(())
    }
}

/// Adds the last of `times` before each of `around`, the first from it on, and the last of all. Both are sorted.
fn add_nearest(times: impl Iterator<Item = i64>, around: impl Iterator<Item = i64>, nearest: &mut BTreeSet<i64>) {
    let (mut around, mut previous) = (around.peekable(), None);
    for time_ms in times {
        while around.next_if(|around_ms| *around_ms <= time_ms).is_some() {
            nearest.extend(previous.into_iter().chain([time_ms]));
        }
        previous = Some(time_ms);
    }
    nearest.extend(previous);
}

/// The last of the sorted `times` whose neighbours are read together with those of `first_ms`.
fn end_of_run(first_ms: i64, times: impl Iterator<Item = i64>) -> i64 {
    let mut last_ms = first_ms;
    for time_ms in times {
        if time_ms.abs_diff(last_ms) > READ_GAP_MS || time_ms > first_ms.saturating_add(READ_SPAN_MS) {
            break;
        }
        last_ms = time_ms;
    }
    last_ms
}

/// Samples at most this far apart count as one scrape. Those of one server are never this close; with two servers, some always are.
fn same_scrape_ms(interval_ms: i64) -> i64 {
    (interval_ms * 3 / 5 - 1).max(0)
}

/// Another server takes over when the last stored sample is older than this: a whole interval, less some jitter.
fn takeover_ms(interval_ms: i64) -> i64 {
    interval_ms - interval_ms / 100 - 1
}

/// For each sample, whether it is a stale marker, of a float or of a histogram.
fn stale_markers(columns: &Columns) -> Vec<bool> {
    let mut histograms = columns.histograms.iter();
    let is_stale = |value: &f64| match histogram::is_marker(value.to_bits()) {
        true => histograms.next().and_then(|encoded| Histogram::decode(encoded).ok()).is_some_and(|histogram| histogram.is_stale()),
        false => value.to_bits() == STALE_MARKER_BITS,
    };
    columns.values.iter().map(is_stale).collect()
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_the_nearest_times_are_kept(times in btree_set(0..99i64, 0..60), around in btree_set(0..99i64, 0..9)) {
            let mut kept = BTreeSet::new();
            add_nearest(times.iter().copied(), around.iter().copied(), &mut kept);
            prop_assert!(kept.len() <= 2 * around.len() + 1);
            for time_ms in around {
                prop_assert_eq!(kept.range(..time_ms).next_back(), times.range(..time_ms).next_back());
                prop_assert_eq!(kept.range(time_ms..).next(), times.range(time_ms..).next());
            }
        }
    }
}
