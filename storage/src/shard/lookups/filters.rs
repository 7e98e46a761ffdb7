//! Filters the samples whose acceptance depends on their neighbours: those of HA pairs, and stale markers.
//!
//! Both are compared with the samples that a query would see, which are the same on all replicas. That is done series by series, wherever a
//! sample is in its batch.
//!
//! Of an HA pair the first sample of each scrape is stored, from either server. Electing one server, as Mimir does, cannot fill its gaps,
//! and a wrong clock could silence the pair.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use model::sample::STALE_MARKER_BITS;

use crate::batch::{Columns, HaReplicas};
use crate::cancellation::IsCanceled;
use crate::fault::Result;
use crate::histogram;
use crate::labels::SeriesId;
use crate::shard::applied::ha_tracker::{HaTracker, INTERVAL_MS_MAX};
use crate::shard::reader::Reader;
use crate::shard::state::ShardState;

/// How far from a sample of an HA pair its neighbours are looked for, in milliseconds.
pub const HA_REACH_MS: i64 = 2 * INTERVAL_MS_MAX as i64;
/// Two hours of a series can have millions of samples, and most searches end at the first sample. So the first read is short, and each
/// further one is twice as long.
const READ_SPAN_MS_MIN: i64 = 1 << 17;
const READ_SPAN_MS_MAX: i64 = 7_200_000;

/// The samples of a series that are near those of the batch. Stored ones are read when a search needs them, and only once.
#[derive(Default)]
struct Neighbours<'a> {
    series: SeriesId,
    /// Positions of the batch's samples from the current one on, sorted by time.
    coming: &'a [usize],
    /// The times of the samples that are kept of this batch, and of the stored ones in `read_ms` that are nearest to `coming`.
    values: BTreeSet<i64>,
    stale_markers: BTreeSet<i64>,
    read_ms: Range<i64>,
    /// The length of the last read, and the time up to which searches are expected.
    span_ms: i64,
    horizon_ms: i64,
}

impl Neighbours<'_> {
    fn of_kind(&mut self, is_stale: bool) -> &mut BTreeSet<i64> {
        if is_stale { &mut self.stale_markers } else { &mut self.values }
    }

    fn has(&self, wanted: Wanted, range_ms: &RangeInclusive<i64>) -> bool {
        let is_in = |times: &BTreeSet<i64>| times.range(range_ms.clone()).next().is_some();
        is_in(&self.values) || (wanted == Wanted::Any && is_in(&self.stale_markers))
    }
}

/// Whether stale markers count in a search.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Value,
    Any,
}

/// Filters the samples of one batch.
pub struct Filter<'a> {
    state: &'a ShardState,
    columns: &'a Columns,
    reader: Reader,
    /// Buffers for reads.
    timestamps: Vec<i64>,
    values: Vec<f64>,
    /// See [`Self::beside_apply`].
    is_beside_apply: bool,
    /// See [`Self::without_reads`].
    skipped_read: Option<&'a mut bool>,
}

impl<'a> Filter<'a> {
    pub fn new(state: &'a Arc<ShardState>, columns: &'a Columns) -> Self {
        let (timestamps, values) = Default::default();
        // The sum of a stale histogram is the stale marker of floats.
        let reader = Reader::new(Arc::clone(state), false).histograms_as(|histogram| histogram.sum);
        let reader = reader.outlines_as(Box::new(|_, _, outline| Ok(Some(outline()?.sum))));
        Self { state, columns, reader, timestamps, values, is_beside_apply: false, skipped_read: None }
    }

    /// For a dry run: samples may be stored between two reads, so the result can be wrong.
    pub fn beside_apply(mut self, is_canceled: Option<&IsCanceled>) -> Self {
        is_canceled.into_iter().for_each(|is_canceled| self.reader.cancel_when(is_canceled));
        Self { is_beside_apply: true, ..self }
    }

    /// Sets `skipped` instead of reading stored samples. If it is set, discard the result.
    pub fn without_reads(self, skipped: &'a mut bool) -> Self {
        Self { skipped_read: Some(skipped), ..self.beside_apply(None) }
    }

    /// For each sample, whether it is newer than all stored ones of its series.
    pub fn only_newest(mut self) -> Result<Vec<bool>> {
        let mut kept = vec![true; self.columns.len()];
        for at in self.by_series(|_| true) {
            let (series, time_ms) = (self.columns.targets[at], self.columns.timestamps[at]);
            // There may be millions of later samples. The newest is enough, unless it was deleted.
            let newest_ms = self.state.head.time_max(series).max(time_ms);
            self.read(series, newest_ms..=i64::MAX)?;
            if self.timestamps.is_empty() && newest_ms > time_ms {
                self.read(series, time_ms..=i64::MAX)?;
            }
            kept[at] = self.timestamps.is_empty();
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
            let mut neighbours = Neighbours { series, ..Neighbours::default() };
            // At least the longest interval so far.
            let mut reach_ms = 0;
            for (number, &at) in samples.iter().enumerate() {
                let (time_ms, replica) = (timestamps[at], replica_of[at]);
                neighbours.coming = &samples[number..];
                let senders = tracker.senders(series, time_ms);
                if senders.is_new() {
                    let batch_ms = if reach_ms > 0 { last_ms.saturating_add(2 * reach_ms) } else { time_ms };
                    let until_ms = batch_ms.max(time_ms.saturating_add(INTERVAL_MS_MAX.into()));
                    // Later samples exist: this is an import from the second server, long after that of the first.
                    if self.search(&mut neighbours, Wanted::Any, time_ms..=until_ms)? {
                        senders.assume_peer();
                    }
                }
                if !is_marker[at] {
                    senders.observe(replica, time_ms);
                }
                let interval_ms = match senders.interval_ms(replica, replicas.interval_ms) {
                    // Accept the elected server's stale marker, even for a series that had a single sample.
                    interval_ms if is_marker[at] && senders.is_elected(replica) => interval_ms.min(replicas.interval_ms.into()),
                    interval_ms => interval_ms,
                };
                if interval_ms > reach_ms {
                    reach_ms = if samples.len() > 2 { (2 * interval_ms).min(INTERVAL_MS_MAX.into()) } else { interval_ms };
                    neighbours.horizon_ms = last_ms.saturating_add(2 * reach_ms);
                }
                let mut has = |wanted, before_ms: i64, after_ms: i64| {
                    self.search(&mut neighbours, wanted, time_ms.saturating_sub(before_ms)..=time_ms.saturating_add(after_ms))
                };
                // A stale marker does not suppress a sample: one server has lost the target, and the other still has it.
                let (wanted, same_ms) = (if is_marker[at] { Wanted::Any } else { Wanted::Value }, same_scrape_ms(interval_ms));
                let is_new_scrape = !has(wanted, same_ms, same_ms)? && !has(Wanted::Any, 0, 0)?;
                // Within a gap both neighbours are there, and the sample only has to fit between them.
                kept[at] = is_new_scrape
                    && (senders.is_elected(replica) || has(Wanted::Any, 0, 2 * interval_ms)? || !has(wanted, takeover_ms(interval_ms), 0)?);
                if kept[at] {
                    let previous = neighbours.values.range(..=time_ms).next_back();
                    let is_apart = previous.is_none_or(|previous_ms| time_ms.saturating_sub(*previous_ms) > same_ms);
                    assert!(
                        is_apart || self.is_beside_apply,
                        "invariant: series {series} keeps two samples of one scrape: {previous:?} and {time_ms}"
                    );
                    neighbours.of_kind(is_marker[at]).insert(time_ms);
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

    /// Whether there is a wanted sample in a range around the current one.
    fn search(&mut self, neighbours: &mut Neighbours, wanted: Wanted, range_ms: RangeInclusive<i64>) -> Result<bool> {
        let newest_ms = self.state.head.time_max(neighbours.series);
        // Usually the other server has just sent the same scrape. By the time of `apply` that sample may be sealed or not the newest, so an
        // estimate relies on it only if the reads that it saves are short.
        let before_ms = range_ms.start().saturating_sub_unsigned(range_ms.end().abs_diff(*range_ms.start()) / 2);
        if range_ms.contains(&newest_ms)
            && self.state.head.has_open_value(neighbours.series, newest_ms, self.is_beside_apply.then_some(before_ms))
        {
            return Ok(true);
        }
        let (start_ms, end_ms) = (*range_ms.start(), newest_ms.min(*range_ms.end()).min(i64::MAX - 1));
        if neighbours.read_ms.is_empty() || neighbours.read_ms.end < start_ms {
            neighbours.read_ms = start_ms..start_ms;
        }
        while start_ms <= end_ms && !neighbours.has(wanted, &range_ms) && self.skipped_read.as_deref() != Some(&true) {
            let read_ms = neighbours.read_ms.clone();
            let next_ms = if start_ms < read_ms.start {
                neighbours.read_ms.start = start_ms;
                start_ms..=read_ms.start - 1
            } else if read_ms.end <= end_ms {
                neighbours.span_ms = (2 * neighbours.span_ms).clamp(READ_SPAN_MS_MIN, READ_SPAN_MS_MAX);
                // A dry run sees only a part of the batch, so it does not know how far `apply` will read ahead.
                let horizon_ms = if self.is_beside_apply { i64::MAX } else { neighbours.horizon_ms };
                let until_ms = read_ms.end.saturating_add(neighbours.span_ms).min(horizon_ms.max(*range_ms.end()));
                neighbours.read_ms.end = until_ms.saturating_add(1);
                read_ms.end..=until_ms
            } else {
                break;
            };
            self.read(neighbours.series, next_ms)?;
            for is_stale in [false, true] {
                let stored = self.timestamps.iter().zip(&self.values);
                let of_kind = stored.filter(|(_, value)| (value.to_bits() == STALE_MARKER_BITS) == is_stale).map(|(time_ms, _)| *time_ms);
                let around = neighbours.coming.iter().map(|at| self.columns.timestamps[*at]);
                add_nearest(of_kind, around, neighbours.of_kind(is_stale));
            }
        }
        Ok(neighbours.has(wanted, &range_ms))
    }

    /// Replaces the buffers by the stored samples of the range.
    fn read(&mut self, series: SeriesId, range_ms: RangeInclusive<i64>) -> Result<()> {
        self.timestamps.clear();
        if self.state.head.time_max(series) < *range_ms.start() {
            return Ok(());
        }
        if let Some(skipped) = &mut self.skipped_read {
            **skipped = true;
            return Ok(());
        }
        self.reader.read(series, *range_ms.start(), *range_ms.end(), &mut self.timestamps, &mut self.values)
    }
}

/// For each of `around`, adds the nearest of `times` before it and the nearest at or after it. Also adds the last of `times`. Both inputs
/// are sorted.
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

/// Samples at most this far apart count as one scrape. Two scrapes of one server are never this close, but each has a scrape of the other
/// server within this distance.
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
    let is_stale = |value: &f64| match histogram::is_placeholder(value.to_bits()) {
        true => histograms.next().and_then(|encoded| histogram::sum_of(encoded).ok()).is_some_and(|sum| sum.to_bits() == STALE_MARKER_BITS),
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
