//! Range functions over downsampled data, where old samples were replaced by rollups: *buckets* of time with a few aggregates.
//!
//! A window that is aligned with the buckets gets the same result as from raw samples: exactly for `count`, `min`, `max` and
//! `last_over_time`, for `delta`, and for `rate` and `increase` without a reset in a bucket; otherwise up to rounding. A bucket that a
//! window cuts counts in proportion, assuming that the series grows and is sampled evenly within it. So even a window shorter than a bucket
//! has a value.
//!
//! A *position* numbers the known values: 2n is the first value of bucket n, and 2n + 1 its last. Raw samples come after all buckets.

use model::kahan::KahanSum;
use model::rollup::{RollupBucket, RollupBuckets};
use model::simd;

use super::super::budget::Ticker;
use super::super::column::{ABSENT, Column};
use super::super::error::QueryError;
use super::extrapolation::{Extrapolation, RateKind};
use super::over_time::Extreme;
use super::rate::resets_of;
use super::window::{Bounds, EvenSearch, SplitSeries};
use crate::function_signatures::Function;

/// The windows that overlap buckets. They depend only on timestamps and counts, so they are reused from series to series, like
/// [`super::windows::Windows`]. Use one instance per function call and grid.
#[derive(Debug, Default)]
pub struct BucketWindows {
    /// The cache key: the first and last timestamps and the counts of the buckets, and the timestamps of the raw samples.
    known: [Vec<i64>; 4],
    omitted: u64,
    windows: Vec<BucketWindow>,
    /// For each step up to the last window, the number of its buckets.
    counts: Vec<u64>,
    /// One per window; empty unless the function is `rate`, `increase` or `delta`.
    rates: Vec<PlainRate>,
}

/// The part of a series within one window: at least one bucket, then samples.
#[derive(Clone, Copy, Debug)]
pub struct BucketWindow {
    pub step: usize,
    pub buckets: Bounds,
    /// The number of raw samples. They come after all buckets, so they are the first `floats` of the series.
    floats: usize,
    /// The total number of samples, raw or aggregated in buckets.
    count: f64,
    /// For the first and the last bucket, the fraction of its samples that lie in the window.
    shares: [f64; 2],
}

/// The inputs of a rate that depend only on a window's timestamps.
#[derive(Clone, Copy, Debug)]
struct RateWindow {
    /// The first and the last position in the window. In a window within one bucket the first is the greater one.
    positions: (usize, usize),
    /// The fraction of the first bucket's duration that lies before the window.
    before: f64,
    /// For the first and the last bucket, the fraction of its duration that lies in the window; 0 if the window does not cut it.
    shares: [f64; 2],
    reach: Extrapolation,
}

/// A compact [`RateWindow`] for the common case: no raw samples, no resets, finite values, and a counter that does not extrapolate to below
/// zero. It is small so that a year of windows fits into the CPU cache.
#[derive(Clone, Copy, Debug)]
struct PlainRate {
    step: u32,
    /// As in [`RateWindow`].
    positions: (u32, u32),
    shares: [f64; 2],
    /// A counter cannot extrapolate to below zero if its first value exceeds its increase times this.
    increases_to_zero: f32,
    /// Multiplies the increase to give the result. NaN if the window has raw samples, or has no rate.
    factor: f64,
}

impl BucketWindows {
    /// The memory per step, in units of eight bytes.
    pub const STEP_NUMBERS: usize = 1 + (size_of::<BucketWindow>() + size_of::<PlainRate>()) / 8;

    /// Finds the windows of a series. `ranges` gives the exclusive start and inclusive end of each step's window.
    pub fn find(&mut self, series: &SplitSeries, rate: Option<RateKind>, ranges: impl Iterator<Item = (i64, i64)>) {
        let (RollupBuckets { first_ms, last_ms, count, .. }, times) = (&series.buckets, &series.floats.times);
        let columns = [first_ms, last_ms, count, times];
        if self.omitted == series.omitted && self.known.each_ref() == columns {
            return;
        }
        self.known.iter_mut().zip(columns).for_each(|(known, column)| known.clone_from(column));
        self.omitted = series.omitted;
        self.windows.clear();
        self.counts.clear();
        self.rates.clear();
        let steps = ranges.size_hint().0;
        self.windows.reserve_exact(steps);
        self.counts.reserve_exact(steps);
        self.rates.reserve_exact(rate.map_or(0, |_| steps));
        let (mut from, mut to, mut floats) = (EvenSearch::default(), EvenSearch::default(), EvenSearch::default());
        let (mut buckets, mut in_buckets) = (Bounds::default(), 0i64);
        for (step, range @ (start_ms, end_ms)) in ranges.enumerate() {
            let before =
                std::mem::replace(&mut buckets, Bounds { from: from.first_after(last_ms, start_ms), to: to.first_after(first_ms, end_ms) });
            if buckets.from == first_ms.len() {
                break;
            }
            in_buckets += count[before.to..buckets.to].iter().sum::<i64>() - count[before.from..buckets.from].iter().sum::<i64>();
            self.counts.push(buckets.len() as u64);
            if buckets.len() == 0 {
                continue;
            }
            let floats = if buckets.to == first_ms.len() { floats.first_after(times, end_ms) } else { 0 };
            // Only the first and the last bucket can be cut.
            let (first, last) = (buckets.from, buckets.to - 1);
            let of_first = samples_within((first_ms[first], last_ms[first]), count[first], range);
            let of_last = samples_within((first_ms[last], last_ms[last]), count[last], range);
            let outside = count[first] - of_first + if first < last { count[last] - of_last } else { 0 };
            let shares = [of_first as f64 / count[first] as f64, of_last as f64 / count[last] as f64];
            let count = (in_buckets - outside + series.omitted as i64 + floats as i64) as f64;
            let window = BucketWindow { step, buckets, floats, count, shares };
            self.rates.extend(rate.map(|kind| PlainRate::of(&window, series, kind, range)));
            self.windows.push(window);
        }
    }

    /// In the order of their steps.
    pub fn windows(&self) -> &[BucketWindow] {
        &self.windows
    }

    /// The number of buckets in each step's window. Steps after the last bucket are left out.
    pub fn counts(&self) -> &[u64] {
        &self.counts
    }

    /// Sets the rate of each window, unless its step has a histogram. `range_at` gives the range of a step.
    pub fn rates(
        &self,
        series: &SplitSeries,
        kind: RateKind,
        range_at: impl Fn(usize) -> (i64, i64),
        column: &mut Column,
        ticker: &mut Ticker,
    ) -> Result<(), QueryError> {
        let floats = self.windows.last().map_or(0, |window| window.floats);
        let resets = if kind.is_counter() { resets_by_position(&series.buckets, &series.floats.values[..floats]) } else { Vec::new() };
        let (mut resets, firsts, lasts) = (resets.as_slice(), series.buckets.first.as_slice(), series.buckets.last.as_slice());
        for (at, rate) in self.rates.iter().enumerate() {
            let (step, from, to) = (rate.step as usize, rate.positions.0 as usize, rate.positions.1 as usize);
            // Skip the resets before the window, but not those inside its first bucket, even if that is cut.
            while resets.first().is_some_and(|(position, _)| *position <= from & !1) {
                resets = &resets[1..];
            }
            let has_reset = resets.first().is_some_and(|(position, _)| *position <= to | 1);
            let value = match rate.value(firsts, lasts, kind).filter(|_| !has_reset) {
                Some(value) => value,
                None => {
                    let (window, range) = (&self.windows[at], range_at(step));
                    ticker.tick(window.buckets.len() + window.floats)?;
                    RateWindow::of(window, series, range).extrapolated(window, series, kind, resets, kind.divisor(range.1 - range.0))
                }
            };
            if column.histogram(step).is_none() {
                column.floats[step] = value;
            }
        }
        Ok(())
    }
}

impl PlainRate {
    #[inline]
    fn of(window: &BucketWindow, series: &SplitSeries, kind: RateKind, range: (i64, i64)) -> Self {
        let RateWindow { positions: (from, to), shares, reach, .. } = RateWindow::of(window, series, range);
        let is_plain = window.floats == 0 && reach.sampled > 0.0;
        Self {
            step: window.step as u32,
            positions: (from as u32, to.min(2 * window.buckets.to - 1) as u32),
            shares,
            // Doubled, as a margin for rounding errors.
            increases_to_zero: (2.0 * reach.to_start / reach.sampled) as f32,
            factor: if is_plain { reach.factor() / kind.divisor(range.1 - range.0) } else { f64::NAN },
        }
    }

    /// The same result as [`RateWindow::extrapolated`], bit for bit, provided that the window has no reset. `None` outside the common case.
    #[inline(always)]
    fn value(&self, firsts: &[f64], lasts: &[f64], kind: RateKind) -> Option<f64> {
        let (from, to) = (self.positions.0 as usize, self.positions.1 as usize);
        let (first, last) = ((firsts[from / 2], lasts[from / 2]), (firsts[to / 2], lasts[to / 2]));
        let (cuts_first, cuts_last) = (from % 2 == 1, to % 2 == 0);
        let mut increase =
            if from > to { 0.0 } else { (if cuts_last { last.0 } else { last.1 }) - if cuts_first { first.1 } else { first.0 } };
        if cuts_first {
            increase += (first.1 - first.0) * self.shares[0];
        }
        if cuts_last {
            increase += (last.1 - last.0) * self.shares[1];
        }
        let is_far_from_zero = !kind.is_counter() | (increase <= 0.0) | (first.0 > increase * f64::from(self.increases_to_zero));
        Some(increase * self.factor).filter(|value| value.is_finite() & is_far_from_zero)
    }
}

impl RateWindow {
    #[inline]
    fn of(window: &BucketWindow, series: &SplitSeries, (start_ms, end_ms): (i64, i64)) -> Self {
        let (RollupBuckets { first_ms, last_ms, .. }, first, last) = (&series.buckets, window.buckets.from, window.buckets.to - 1);
        let (cuts_first, cuts_last) = (first_ms[first] < start_ms, end_ms < last_ms[last]);
        let share = |at: usize, duration_ms: i64| duration_ms as f64 / (last_ms[at] - first_ms[at]) as f64;
        let within = |at: usize| share(at, last_ms[at].min(end_ms) - first_ms[at].max(start_ms));
        let (last_position, until_ms) = match window.floats {
            0 => (2 * last + usize::from(!cuts_last), last_ms[last].min(end_ms)),
            floats => (2 * last + 1 + floats, series.floats.times[floats - 1]),
        };
        let positions = (2 * first + usize::from(cuts_first), last_position);
        Self {
            positions,
            before: if cuts_first { share(first, start_ms - first_ms[first]) } else { 0.0 },
            shares: [
                if cuts_first { within(first) } else { 0.0 },
                if cuts_last && positions.0 <= positions.1 { within(last) } else { 0.0 },
            ],
            reach: Extrapolation::new((first_ms[first].max(start_ms), until_ms), (window.count as i64).max(2) as usize, (start_ms, end_ms)),
        }
    }

    /// Like `rate` of raw samples: the increase from the first to the last known time, extrapolated to the edges of the window. `resets`
    /// may include resets before the window.
    fn extrapolated(&self, window: &BucketWindow, series: &SplitSeries, kind: RateKind, resets: &[(usize, f64)], divisor: f64) -> f64 {
        if self.reach.sampled <= 0.0 {
            return ABSENT;
        }
        let (buckets, (from, to)) = (&series.buckets, self.positions);
        let (cuts_first, cuts_last) = (from % 2 == 1, window.floats == 0 && to % 2 == 0);
        let first = Ends::of(buckets.get(window.buckets.from), cuts_first, kind);
        let last = Ends::of(buckets.get(window.buckets.to - 1), cuts_last, kind);
        let last_value = match window.floats {
            0 if cuts_last => last.first,
            0 => last.last,
            floats => series.floats.values[floats - 1],
        };
        // Between positions it is computed as Prometheus does: the last value minus the first, plus the value before each reset.
        let mut increase = if from > to { 0.0 } else { last_value - if cuts_first { first.last } else { first.first } };
        let within = resets.iter().skip_while(|(position, _)| *position <= from).take_while(|(position, _)| *position <= to);
        within.for_each(|(_, lost)| increase += lost);
        let mut first_value = first.first;
        if cuts_first {
            increase += first.increase * self.shares[0];
            first_value += first.increase * self.before;
        }
        if cuts_last {
            increase += last.increase * self.shares[1];
        }
        let reach = if kind.is_counter() { self.reach.not_below_zero(increase, first_value) } else { self.reach };
        increase * (reach.factor() / divisor)
    }
}

/// A bucket's first and last value and its increase. `increase` is set only if the window cuts the bucket.
#[derive(Clone, Copy)]
struct Ends {
    first: f64,
    last: f64,
    increase: f64,
}

impl Ends {
    /// If the window cuts the bucket, a non-finite first or last value is estimated from the bucket's other aggregates.
    #[inline]
    fn of(bucket: RollupBucket, is_cut: bool, kind: RateKind) -> Self {
        if !is_cut {
            return Self { first: bucket.first, last: bucket.last, increase: 0.0 };
        }
        let pick = |values: [f64; 3]| values.into_iter().find(|value| value.is_finite()).unwrap_or(values[0]);
        let (min, max) = if bucket.resets == 0 { (bucket.min, bucket.max) } else { (bucket.max, bucket.min) };
        let (first, last) = (pick([bucket.first, min, bucket.last]), pick([bucket.last, max, bucket.first]));
        let increase = match kind.is_counter() && bucket.resets > 0 {
            true => bucket.increase + (last - finite(bucket.last)) - (first - finite(bucket.first)),
            false => last - first,
        };
        Self { first, last, increase }
    }
}

/// See [`RollupBucket::increase`].
fn finite(value: f64) -> f64 {
    if value.is_finite() { value } else { 0.0 }
}

/// The counter resets in order: the position after each, and the counter's value before it (summed for resets inside one bucket).
fn resets_by_position(buckets: &RollupBuckets, floats: &[f64]) -> Vec<(usize, f64)> {
    let RollupBuckets { first, last, increase, resets, .. } = buckets;
    let mut found = Vec::new();
    if simd::any_pair(last, &first[1..], |before, after| after < before) {
        found.extend((1..first.len()).filter(|at| first[*at] < last[at - 1]).map(|at| (2 * at, last[at - 1])));
    }
    let within = resets.iter().enumerate().filter(|(_, resets)| **resets > 0);
    found.extend(within.map(|(at, _)| (2 * at + 1, increase[at] - (finite(last[at]) - finite(first[at])))));
    found.sort_by_key(|(position, _)| *position);
    let (first_float, last) = (2 * first.len(), last[last.len() - 1]);
    found.extend(floats.first().filter(|value| **value < last).map(|_| (first_float, last)));
    found.extend(resets_of(floats).into_iter().map(|at| (first_float + at, floats[at - 1])));
    found
}

/// The number of a bucket's samples that lie in a window, if they are equally far apart.
#[inline]
fn samples_within((first_ms, last_ms): (i64, i64), count: i64, (start_ms, end_ms): (i64, i64)) -> i64 {
    if start_ms < first_ms && last_ms <= end_ms || first_ms == last_ms {
        return count;
    }
    let intervals = (count - 1).max(0) as f64;
    let distance = (last_ms - first_ms) as f64 / intervals.max(1.0);
    // Samples up to a time, the first one included. The cast rounds down.
    let upto = |time_ms: i64| (((time_ms - first_ms) as f64 / distance + 1e-9).clamp(-1.0, intervals) + 1.0) as i64;
    upto(end_ms) - upto(start_ms)
}

impl BucketWindow {
    /// Evaluates a function other than a rate; the value may be `ABSENT`. `None` for functions that need individual samples, see
    /// [`add_ends`]. `of_samples` is the function's value for the window's raw samples alone.
    #[inline(always)]
    pub fn evaluate(&self, function: Function, series: &SplitSeries, end_ms: i64, of_samples: f64) -> Option<f64> {
        let (buckets, of_samples) = (&series.buckets, (self.floats > 0).then_some(of_samples));
        let extreme = |extreme: Extreme, column: &[f64]| {
            let values = column[self.buckets.from..self.buckets.to].iter().copied().chain(of_samples);
            values.fold(f64::NAN, |best, value| if extreme.is_beyond(value, best) || best.is_nan() { value } else { best })
        };
        let last = self.buckets.to - 1;
        let value = match function {
            Function::CountOverTime => self.count,
            Function::SumOverTime => self.sum(buckets) + of_samples.unwrap_or(0.0),
            Function::AvgOverTime => (self.sum(buckets) + of_samples.map_or(0.0, |mean| mean * self.floats as f64)) / self.count,
            Function::MinOverTime => extreme(Extreme::Min, &buckets.min),
            Function::MaxOverTime => extreme(Extreme::Max, &buckets.max),
            Function::FirstOverTime => buckets.first[self.buckets.from],
            // Of a bucket that the window cuts, the first value is used.
            Function::LastOverTime => {
                of_samples.unwrap_or(if end_ms < buckets.last_ms[last] { buckets.first[last] } else { buckets.last[last] })
            }
            Function::PresentOverTime | Function::AbsentOverTime => 1.0,
            Function::Resets => self.resets(series) + of_samples.unwrap_or(0.0),
            _ => return None,
        };
        Some(if self.count > 0.0 { value } else { ABSENT })
    }

    /// The fallback for functions that need individual samples, when the buckets' first and last samples give no result.
    pub fn between_ends(&self, function: Function, series: &SplitSeries, range: (i64, i64)) -> Option<f64> {
        let value = match function {
            Function::Changes | Function::StddevOverTime | Function::StdvarOverTime | Function::MadOverTime => 0.0,
            Function::QuantileOverTime => self.sum(&series.buckets) / self.count,
            Function::Deriv => {
                let seconds = (range.1 - range.0) as f64 / 1000.0;
                RateWindow::of(self, series, range).extrapolated(self, series, RateKind::Delta, &[], seconds)
            }
            _ => f64::NAN,
        };
        (self.count > 0.0 && !value.is_nan()).then_some(value)
    }

    /// The share of a bucket's samples that lie in the window.
    #[inline]
    fn share(&self, at: usize) -> f64 {
        if at == self.buckets.from {
            self.shares[0]
        } else if at + 1 == self.buckets.to {
            self.shares[1]
        } else {
            1.0
        }
    }

    #[inline]
    fn sum(&self, buckets: &RollupBuckets) -> f64 {
        let mut sum = KahanSum::default();
        (self.buckets.from..self.buckets.to).for_each(|at| sum.add(buckets.sum[at] * self.share(at)));
        if sum.sum.is_infinite() { sum.sum } else { sum.value() }
    }

    /// The resets in and between the buckets, and up to the first raw sample. Resets among the raw samples are not counted.
    fn resets(&self, series: &SplitSeries) -> f64 {
        let (RollupBuckets { first, last, resets, .. }, Bounds { from, to }) = (&series.buckets, self.buckets);
        let within: f64 = (from..to.min(resets.len())).map(|at| (resets[at] as f64 * self.share(at)).round()).sum();
        let next = first[from + 1..to].iter().chain(series.floats.values[..self.floats].first());
        within + last[from..to].iter().zip(next).filter(|(last, next)| next < last).count() as f64
    }
}

/// Returns the series with each bucket replaced by its first and last sample, for functions that need individual samples.
pub fn add_ends(series: &SplitSeries) -> SplitSeries {
    let ends = |bucket: RollupBucket| {
        let last = (bucket.count > 1).then_some((bucket.last_ms, bucket.last));
        std::iter::once((bucket.first_ms, bucket.first)).chain(last)
    };
    let mut samples: Vec<(i64, f64)> = series.buckets.iter().flat_map(ends).collect();
    samples.extend(series.floats.times.iter().copied().zip(series.floats.values.iter().copied()));
    samples.sort_by_key(|sample| sample.0);
    samples.dedup_by_key(|sample| sample.0);
    let mut with_ends = SplitSeries::default();
    (with_ends.floats.times, with_ends.floats.values) = samples.into_iter().unzip();
    with_ends
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::super::budget::Budget;
    use super::super::super::options::EngineOptions;
    use super::*;

    /// A sample every `interval_ms`; all but the last ten are in buckets of seven.
    fn series_of(changes: &[f64], interval_ms: i64) -> SplitSeries {
        let mut level = 0.0;
        let next = |change: &f64| {
            level = if change.is_finite() { f64::max(level + change, 0.0) } else { level };
            if change.is_finite() { level } else { *change }
        };
        let (values, times) =
            (Vec::from_iter(changes.iter().map(next)), Vec::from_iter((0..changes.len() as i64).map(|at| at * interval_ms)));
        let (mut series, old) = (SplitSeries::default(), changes.len() - 10);
        series
            .buckets
            .extend(times[..old].chunks(7).zip(values[..old].chunks(7)).filter_map(|(times, values)| RollupBucket::of(times, values)));
        (series.floats.times, series.floats.values) = (times[old..].to_vec(), values[old..].to_vec());
        series
    }

    proptest! {
        #[test]
        fn plain_rates_of_reused_windows_have_the_bits_of_the_general_ones(
            all in prop::collection::vec(
                (prop::collection::vec(prop_oneof![40 => 0.0..9.0, 9 => Just(0.0), 1 => Just(-1e3), 1 => Just(f64::NAN)], 80), 999i64..1001),
                1..5,
            ),
            kind in prop::sample::select(vec![RateKind::Rate, RateKind::Increase, RateKind::Delta]),
            range_ms in 1i64..30_000,
            step_ms in prop_oneof![Just(1000i64), 500i64..9000],
        ) {
            let (budget, steps) = (Budget::new(&EngineOptions::default()), (100_000 / step_ms) as usize);
            let range_at = |step: usize| (step as i64 * step_ms - range_ms, step as i64 * step_ms);
            let mut reused = BucketWindows::default();
            for (changes, interval_ms) in all {
                let (series, mut column) = (series_of(&changes, interval_ms), Column::empty(Default::default(), steps));
                reused.find(&series, Some(kind), (0..steps).map(range_at));
                reused.rates(&series, kind, range_at, &mut column, &mut budget.ticker()).unwrap();
                let (mut fresh, mut expected) = (BucketWindows::default(), vec![ABSENT; steps]);
                fresh.find(&series, None, (0..steps).map(range_at));
                let resets = if kind.is_counter() { resets_by_position(&series.buckets, &series.floats.values) } else { Vec::new() };
                for window in fresh.windows() {
                    let rate = RateWindow::of(window, &series, range_at(window.step));
                    expected[window.step] = rate.extrapolated(window, &series, kind, &resets, kind.divisor(range_ms));
                }
                let bits = |values: Vec<f64>| Vec::from_iter(values.into_iter().map(f64::to_bits));
                prop_assert_eq!(bits(column.floats), bits(expected));
            }
        }
    }
}
