//! Range functions over downsampled data, where old samples were replaced by buckets of a few aggregates.
//!
//! A window that is aligned with the buckets gets the same result as from raw samples: exactly for `count`, `min`, `max` and
//! `last_over_time`, for `delta`, and for `rate` and `increase` without a reset in a bucket; otherwise up to rounding. A bucket that a window
//! cuts counts in proportion, assuming that the series grows and is sampled evenly within it. So even a window shorter than a bucket has a value.
//!
//! A *position* counts the values that are known: 2n is the first one of bucket n, and 2n + 1 its last. The samples follow the buckets.

use model::kahan::KahanSum;
use model::rollup::{RollupBucket, RollupBuckets};
use model::simd;

use super::super::column::ABSENT;
use super::extrapolation::{RateKind, Reach};
use super::over_time::Extreme;
use super::rate::resets_of;
use super::window::{Bounds, EvenSearch, SplitSeries};
use crate::function_signatures::Function;

/// The windows that touch buckets. They depend only on times and counts, so they are reused like [`super::windows::Windows`]. One belongs
/// to one function on one grid.
#[derive(Debug, Default)]
pub struct BucketWindows {
    /// What they were found for: the first and last times and the counts of the buckets, and the times of the samples.
    known: [Vec<i64>; 4],
    omitted: u64,
    windows: Vec<BucketWindow>,
    /// One for each window, or none for a function that is no rate.
    rates: Vec<RateWindow>,
}

/// The part of a series within one window: at least one bucket, then samples.
#[derive(Clone, Copy, Debug)]
pub struct BucketWindow {
    pub step: usize,
    pub buckets: Bounds,
    /// The number of floats. They come after all buckets, so the window has them from the first on.
    floats: usize,
    /// The number of samples, in buckets or not.
    count: f64,
    /// The share of its samples that the first and the last bucket have in the window.
    shares: [f64; 2],
}

/// What a rate needs to know of a window's times.
#[derive(Clone, Copy, Debug)]
struct RateWindow {
    /// The first and the last position in the window. In a window within one bucket the first is the greater one.
    positions: (usize, usize),
    /// The share of the first bucket's time that lies before the window.
    before: f64,
    /// The share of its time that the first and the last bucket have in the window, if it cuts them. Otherwise 0.
    shares: [f64; 2],
    reach: Reach,
}

impl BucketWindows {
    /// Finds the windows of a series. `ranges` gives the exclusive start and inclusive end of each step's window.
    pub fn find(&mut self, series: &SplitSeries, is_rate: bool, ranges: impl Iterator<Item = (i64, i64)>) {
        let (RollupBuckets { first_ms, last_ms, count, .. }, times) = (&series.buckets, &series.floats.times);
        let columns = [first_ms, last_ms, count, times];
        if self.omitted == series.omitted && self.known.each_ref() == columns {
            return;
        }
        self.known.iter_mut().zip(columns).for_each(|(known, column)| known.clone_from(column));
        self.omitted = series.omitted;
        self.windows.clear();
        self.rates.clear();
        let (mut from, mut to, mut floats) = (EvenSearch::default(), EvenSearch::default(), EvenSearch::default());
        let (mut buckets, mut in_buckets) = (Bounds::default(), 0i64);
        for (step, range @ (start_ms, end_ms)) in ranges.enumerate() {
            let before =
                std::mem::replace(&mut buckets, Bounds { from: from.first_after(last_ms, start_ms), to: to.first_after(first_ms, end_ms) });
            if buckets.from == first_ms.len() {
                break;
            }
            in_buckets += count[before.to..buckets.to].iter().sum::<i64>() - count[before.from..buckets.from].iter().sum::<i64>();
            if buckets.from >= buckets.to {
                continue;
            }
            let floats = if buckets.to == first_ms.len() { floats.first_after(times, end_ms) } else { 0 };
            // Only the first and the last bucket can be cut.
            let edges = [buckets.from, buckets.to - 1].map(|at| (samples_within((first_ms[at], last_ms[at]), count[at], range), count[at]));
            let outside: i64 = edges.iter().take(buckets.len()).map(|(within, all)| all - within).sum();
            let count = (in_buckets - outside + series.omitted as i64 + floats as i64) as f64;
            let shares = if is_rate { [0.0; 2] } else { edges.map(|(within, all)| within as f64 / all as f64) };
            let window = BucketWindow { step, buckets, floats, count, shares };
            self.rates.extend(is_rate.then(|| RateWindow::of(&window, series, range)));
            self.windows.push(window);
        }
    }

    /// In the order of their steps.
    pub fn windows(&self) -> &[BucketWindow] {
        &self.windows
    }

    /// Calls `found` with each window and its rate, which may be absent.
    pub fn rates<E>(
        &self,
        series: &SplitSeries,
        kind: RateKind,
        range_ms: i64,
        mut found: impl FnMut(&BucketWindow, f64) -> Result<(), E>,
    ) -> Result<(), E> {
        let floats = self.windows.last().map_or(0, |window| window.floats);
        let resets = if kind.is_counter() { resets_by_position(&series.buckets, &series.floats.values[..floats]) } else { Vec::new() };
        let (mut resets, divisor) = (resets.as_slice(), kind.divisor(range_ms));
        for (window, rate) in self.windows.iter().zip(&self.rates) {
            while resets.first().is_some_and(|(position, _)| *position <= rate.positions.0) {
                resets = &resets[1..];
            }
            found(window, rate.extrapolated(window, series, kind, resets, divisor))?;
        }
        Ok(())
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
            reach: Reach::new((first_ms[first].max(start_ms), until_ms), (window.count as i64).max(2) as usize, (start_ms, end_ms)),
        }
    }

    /// As `rate` of samples: the increase from the first to the last known time, extrapolated to the edges of the window. `resets` begin
    /// after the window's first position.
    #[inline(always)]
    fn extrapolated(&self, window: &BucketWindow, series: &SplitSeries, kind: RateKind, resets: &[(usize, f64)], divisor: f64) -> f64 {
        if self.reach.sampled <= 0.0 {
            return ABSENT;
        }
        let (buckets, (from, to)) = (&series.buckets, self.positions);
        let edges = [(window.buckets.from, from % 2 == 1), (window.buckets.to - 1, window.floats == 0 && to % 2 == 0)];
        let [first, last] = edges.map(|(at, is_cut)| {
            let (first, last) = (buckets.first[at], buckets.last[at]);
            let is_simple = !is_cut || (last - first).is_finite() && buckets.resets.get(at).is_none_or(|resets| *resets == 0);
            if is_simple { Ends { first, last, increase: last - first } } else { Ends::to_interpolate(buckets.get(at), kind) }
        });
        let last_value = match window.floats {
            0 if edges[1].1 => last.first,
            0 => last.last,
            floats => series.floats.values[floats - 1],
        };
        // Between positions it is computed as Prometheus does: the last value minus the first, plus the value before each reset.
        let mut increase = if from > to { 0.0 } else { last_value - if edges[0].1 { first.last } else { first.first } };
        resets.iter().take_while(|(position, _)| *position <= to).for_each(|(_, lost)| increase += lost);
        let mut first_value = first.first;
        if edges[0].1 {
            increase += first.increase * self.shares[0];
            first_value += first.increase * self.before;
        }
        if edges[1].1 {
            increase += last.increase * self.shares[1];
        }
        let reach = if kind.is_counter() { self.reach.not_below_zero(increase, first_value) } else { self.reach };
        increase * (reach.factor() / divisor)
    }
}

/// How a series grew in one bucket.
#[derive(Clone, Copy)]
struct Ends {
    first: f64,
    last: f64,
    increase: f64,
}

impl Ends {
    /// An end that is not finite is taken from the other samples, as if they rose.
    #[cold]
    fn to_interpolate(bucket: RollupBucket, kind: RateKind) -> Self {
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

/// The counter resets in order: the position after each, and the value that it took from the counter.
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
    /// The value of a function that is no rate, which may be absent. `None` for functions that need single samples, see [`add_ends`].
    /// `of_samples` is the function's value for the window's samples alone.
    #[inline]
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

    /// For functions that need single samples, when a window holds neither the first nor the last one of a bucket.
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

    /// Without those among the samples.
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
