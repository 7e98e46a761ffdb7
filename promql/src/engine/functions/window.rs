//! The samples of one series that a range covers at one step.

use std::sync::Arc;

use model::histogram::FloatHistogram;
use model::labels::Labels;
use model::rollup::{DownsampledRange, RollupBucket, RollupBuckets};
use model::sample::is_stale;
use model::simd;

use crate::annotations::{AnnotationKind, excerpt};
use crate::ast::Extension;
use crate::position::PositionRange;
use crate::source::SeriesBuffer;

use super::super::budget::Budget;
use super::super::notes::Notes;

/// The samples of a series without staleness markers, with floats and histograms separated. Reused from series to series.
#[derive(Debug, Default)]
pub struct SplitSeries {
    pub floats: SampleList<f64>,
    /// How many float samples the source has omitted. Nonzero only if there is a single window.
    pub omitted: u64,
    pub histograms: SampleList<Arc<FloatHistogram>>,
    /// For each position in `histograms`, the size in samples of all before it.
    sizes: Vec<usize>,
    /// The aggregates of older, downsampled floats.
    pub buckets: RollupBuckets,
    /// The ranges in which histograms were downsampled.
    pub downsampled: Vec<DownsampledRange>,
}

/// Samples of one kind in three parallel lists.
#[derive(Debug)]
pub struct SampleList<T> {
    pub times: Vec<i64>,
    pub values: Vec<T>,
    /// Start times of the counters, 0 for unknown; empty when the series has none.
    pub starts: Vec<i64>,
}

impl<T> Default for SampleList<T> {
    fn default() -> Self {
        SampleList { times: Vec::new(), values: Vec::new(), starts: Vec::new() }
    }
}

impl<T> SampleList<T> {
    fn clear(&mut self) {
        self.times.clear();
        self.values.clear();
        self.starts.clear();
    }

    fn push(&mut self, time: i64, value: T, start: Option<&i64>) {
        self.times.push(time);
        self.values.push(value);
        self.starts.extend(start);
    }

    fn view(&self, from: usize, to: usize) -> Samples<'_, T> {
        let starts = if self.starts.is_empty() { &[][..] } else { &self.starts[from..to] };
        Samples { times: &self.times[from..to], values: &self.values[from..to], starts }
    }
}

impl SplitSeries {
    /// Takes over the samples of `buffer`. Start times are dropped unless wanted.
    pub fn fill(&mut self, buffer: &mut SeriesBuffer, start_times: StartTimes) {
        self.floats.clear();
        self.histograms.clear();
        self.sizes.clear();
        self.omitted = buffer.omitted;
        std::mem::swap(&mut self.buckets, &mut buffer.buckets);
        std::mem::swap(&mut self.downsampled, &mut buffer.downsampled);
        if start_times == StartTimes::Ignore {
            buffer.start_timestamps.clear();
        }
        if buffer.histograms.is_empty() && !simd::any(&buffer.values, is_stale) {
            // The usual case: nothing to filter or separate.
            std::mem::swap(&mut self.floats.times, &mut buffer.timestamps);
            std::mem::swap(&mut self.floats.values, &mut buffer.values);
            std::mem::swap(&mut self.floats.starts, &mut buffer.start_timestamps);
            self.put_old_floats_into_buckets();
            return;
        }
        let mut histograms = buffer.histograms.iter().peekable();
        let mut size = 0;
        for (position, (time, value)) in buffer.timestamps.iter().zip(&buffer.values).enumerate() {
            let start = buffer.start_timestamps.get(position);
            if let Some((_, histogram)) = histograms.next_if(|(at, _)| *at as usize == position) {
                if !is_stale(histogram.sum) {
                    self.histograms.push(*time, Arc::clone(histogram), start);
                    self.sizes.push(size);
                    size += histogram.size_in_samples();
                }
            } else if !is_stale(*value) {
                self.floats.push(*time, *value, start);
            }
        }
        self.sizes.push(size);
        self.put_old_floats_into_buckets();
    }

    /// Converts floats that are older than some bucket to buckets, so that all buckets come first. Such floats are rare.
    fn put_old_floats_into_buckets(&mut self) {
        let Some(last_ms) = self.buckets.last_ms.last().copied() else { return };
        let old = self.floats.times.partition_point(|time_ms| *time_ms <= last_ms);
        if old == 0 {
            return;
        }
        self.floats.starts.clear();
        let mut buckets = Vec::from_iter(self.buckets.iter());
        for (time_ms, value) in self.floats.times.drain(..old).zip(self.floats.values.drain(..old)) {
            let (first_ms, last_ms, count) = (time_ms, time_ms, 1);
            let (sum, min, max, first, last) = (value, value, value, value, value);
            buckets.push(RollupBucket { first_ms, last_ms, count, sum, min, max, first, last, increase: 0.0, resets: 0 });
        }
        buckets.sort_by_key(|bucket| bucket.first_ms);
        self.buckets.clear();
        self.buckets.extend(buckets);
    }

    pub fn is_empty(&self) -> bool {
        self.floats.times.is_empty() && self.histograms.times.is_empty() && self.buckets.is_empty()
    }

    /// How many samples it counts as.
    pub fn size(&self) -> usize {
        self.buckets.len() + self.floats.times.len() + self.sizes.last().copied().unwrap_or(0)
    }

    pub fn floats_view(&self, bounds: Bounds) -> Samples<'_, f64> {
        self.floats.view(bounds.from, bounds.to)
    }

    pub fn histograms_view(&self, bounds: Bounds) -> Samples<'_, Arc<FloatHistogram>> {
        self.histograms.view(bounds.from, bounds.to)
    }

    /// How many samples the histograms within `bounds` count as.
    pub fn histogram_size(&self, bounds: Bounds) -> usize {
        if bounds.from == bounds.to { 0 } else { self.sizes[bounds.to] - self.sizes[bounds.from] }
    }
}

/// Whether functions see the start times of counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartTimes {
    Use,
    Ignore,
}

/// Positions in a list of samples that a window covers. Windows move forward only, so each step continues where the last
/// one stood: O(samples + steps) for a whole series.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    pub from: usize,
    pub to: usize,
}

impl Bounds {
    /// The samples after `after_ms` up to and including `until_ms`.
    pub fn find(times: &[i64], after_ms: i64, until_ms: i64) -> Bounds {
        let from = times.partition_point(|time| *time <= after_ms);
        Bounds { from, to: times.partition_point(|time| *time <= until_ms).max(from) }
    }

    /// Moves to the window of samples after `after_ms` up to and including `until_ms`. Returns the part of the window that was not in the
    /// previous one.
    #[inline]
    pub fn advance(&mut self, times: &[i64], after_ms: i64, until_ms: i64) -> Bounds {
        let known = self.to;
        self.to = first_after(times, self.to, until_ms);
        self.from = first_after(&times[..self.to], self.from, after_ms);
        Bounds { from: known.max(self.from), to: self.to }
    }

    pub fn len(&self) -> usize {
        self.to - self.from
    }
}

/// The first position at or after `from` whose time is later than `time_ms`, or the length. `times` must be sorted. Uses exponential
/// search, so that a step of an hour does not visit each of its samples.
#[inline]
pub fn first_after(times: &[i64], mut from: usize, time_ms: i64) -> usize {
    const STRIDE_MIN: usize = 8;
    let mut stride = STRIDE_MIN;
    while times.get(from + stride - 1).is_some_and(|time| *time <= time_ms) {
        from += stride;
        stride *= 2;
    }
    while stride > STRIDE_MIN {
        stride /= 2;
        if times.get(from + stride - 1).is_some_and(|time| *time <= time_ms) {
            from += stride;
        }
    }
    while times.get(from).is_some_and(|time| *time <= time_ms) {
        from += 1;
    }
    from
}

/// [`first_after`] for evenly spaced steps. It first guesses that a step passes as many samples as the previous one did.
#[derive(Default)]
pub struct EvenSearch {
    position: usize,
    stride: usize,
}

impl EvenSearch {
    /// `times` must be the same in every call, and `time_ms` must not decrease.
    #[inline(always)]
    pub fn first_after(&mut self, times: &[i64], time_ms: i64) -> usize {
        let guess = self.position + self.stride;
        if !matches!(times.get(guess.wrapping_sub(1)..guess + 1), Some(&[before, after]) if before <= time_ms && time_ms < after) {
            self.stride = first_after(times, self.position, time_ms) - self.position;
        }
        self.position += self.stride;
        self.position
    }
}

/// Samples of one kind within a window.
#[derive(Debug)]
pub struct Samples<'a, T> {
    pub times: &'a [i64],
    pub values: &'a [T],
    /// Empty when there are none.
    pub starts: &'a [i64],
}

impl<T> Clone for Samples<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Samples<'_, T> {}

impl<'a, T> Samples<'a, T> {
    pub fn len(&self) -> usize {
        self.times.len()
    }

    pub fn is_empty(&self) -> bool {
        self.times.is_empty()
    }

    /// The last sample's time and value.
    pub fn last(&self) -> Option<(i64, &'a T)> {
        Some((*self.times.last()?, self.values.last()?))
    }

    pub fn first(&self) -> Option<(i64, &'a T)> {
        Some((*self.times.first()?, self.values.first()?))
    }
}

/// What a range function looks at for one step.
#[derive(Clone, Copy, Debug)]
pub struct Window<'a> {
    pub floats: Samples<'a, f64>,
    pub histograms: Samples<'a, Arc<FloatHistogram>>,
    /// The range without its extension; exclusive.
    pub start_ms: i64,
    /// Inclusive.
    pub end_ms: i64,
    /// The time of the step.
    pub time_ms: i64,
    pub extension: Extension,
}

impl Window<'static> {
    /// A window without samples.
    pub fn empty(start_ms: i64, end_ms: i64, time_ms: i64, extension: Extension) -> Window<'static> {
        let floats = Samples { times: &[], values: &[], starts: &[] };
        let histograms = Samples { times: &[], values: &[], starts: &[] };
        Window { floats, histograms, start_ms, end_ms, time_ms, extension }
    }
}

/// The series and query position that annotations refer to, and the limits of the query.
#[derive(Clone, Copy)]
pub struct Subject<'a> {
    pub labels: &'a Labels,
    pub position: PositionRange,
    pub budget: &'a Budget,
}

impl Subject<'_> {
    /// Whether the query may go on. Call it before each addition of histograms: the sum may grow with each, so one window could take hours
    /// and gigabytes. Once it is false, the function may return any value, because its caller checks the budget before using it.
    pub fn may_add_to(&self, total: &FloatHistogram) -> bool {
        self.budget.may_add_to(total)
    }

    pub fn metric(&self) -> String {
        excerpt(self.labels.metric_name())
    }

    pub fn mixed_floats_histograms(&self, notes: &mut Notes) {
        notes.push(AnnotationKind::MixedFloatsHistograms { metric: self.metric() }, self.position);
    }

    pub fn mixed_schemas(&self, notes: &mut Notes) {
        notes.push(AnnotationKind::MixedExponentialCustomHistograms { metric: self.metric() }, self.position);
    }

    pub fn not_a_counter(&self, notes: &mut Notes) {
        notes.push(AnnotationKind::NativeHistogramNotCounter { metric: self.metric() }, self.position);
    }

    pub fn not_a_gauge(&self, notes: &mut Notes) {
        notes.push(AnnotationKind::NativeHistogramNotGauge { metric: self.metric() }, self.position);
    }

    pub fn ignored_histograms(&self, notes: &mut Notes) {
        notes.push(AnnotationKind::HistogramIgnoredInMixedRange { metric: self.metric() }, self.position);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strides_end_where_single_steps_do() {
        let times: Vec<i64> = (0..150).map(|at| 2 * at).collect();
        for from in 0..=times.len() {
            for time_ms in -1..302 {
                assert_eq!(first_after(&times, from, time_ms), times.partition_point(|time| *time <= time_ms).max(from));
            }
        }
    }

    #[test]
    fn an_even_search_finds_what_a_binary_search_finds_across_gaps() {
        // Every subset of ten times.
        for present in 0..1u32 << 10 {
            let times: Vec<i64> = (0..10).filter(|bit| present >> bit & 1 == 1).map(|bit| bit * 3).collect();
            for step in 1..12 {
                let mut search = EvenSearch::default();
                for time_ms in (-5..40).step_by(step) {
                    assert_eq!(search.first_after(&times, time_ms), times.partition_point(|time| *time <= time_ms), "{times:?} {time_ms}");
                }
            }
        }
    }
}
