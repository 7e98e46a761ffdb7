//! Range functions over downsampled data, where old samples were replaced by buckets of a few aggregates.
//!
//! A window that is aligned with the buckets gets the same result as from raw samples: exactly for `count`, `min`, `max` and
//! `last_over_time`, for `delta`, and for `rate` and `increase` without a reset in a bucket; otherwise up to rounding. A bucket that a window
//! cuts counts in proportion, assuming that the series grows and is sampled evenly within it. So even a window shorter than a bucket has a value.

use std::collections::VecDeque;

use model::kahan::KahanSum;
use model::rollup::RollupBucket;
use model::vectorized;

use super::extrapolation::{RateKind, Reach};
use super::over_time::Extreme;
use super::rate::resets_of;
use super::window::{Bounds, Samples, SplitSeries};
use crate::function_signatures::Function;

/// A window that moves forward over a series with buckets. Counts and counter resets are noted as buckets enter it, so that a rate
/// visits only the resets and the first and last bucket.
pub struct SlidingBuckets<'a> {
    series: &'a SplitSeries,
    is_counter: bool,
    buckets: Bounds,
    floats: Bounds,
    /// The number of samples in `buckets`.
    count: u64,
    /// The resets in and between `buckets`, with the value that each took from the counter. Position 2n is the one before bucket n, and
    /// 2n + 1 those in it.
    resets: VecDeque<(usize, f64)>,
    /// The values before the resets among `floats`.
    resets_of_floats: Vec<f64>,
}

impl<'a> SlidingBuckets<'a> {
    pub fn new(series: &'a SplitSeries, function: Function) -> Self {
        let is_counter = matches!(function, Function::Rate | Function::Irate | Function::Increase);
        let (buckets, floats, count, resets, resets_of_floats) = Default::default();
        Self { series, is_counter, buckets, floats, count, resets, resets_of_floats }
    }

    /// Moves to the window after `start_ms` up to and including `end_ms`. `None` once that is past all buckets. `of_samples` is the
    /// function's value for the window's samples alone.
    #[inline]
    pub fn advance(&mut self, start_ms: i64, end_ms: i64, of_samples: f64) -> Option<Downsampled<'_>> {
        let (all, Bounds { from, to }) = (self.series.buckets.as_slice(), &mut self.buckets);
        while let Some(bucket) = all.get(*to).filter(|bucket| bucket.first_ms <= end_ms) {
            self.count += bucket.count;
            if self.is_counter && *to > 0 && bucket.first < all[*to - 1].last {
                self.resets.push_back((2 * *to, all[*to - 1].last));
            }
            if self.is_counter && bucket.resets > 0 {
                self.resets.push_back((2 * *to + 1, bucket.increase - (finite(bucket.last) - finite(bucket.first))));
            }
            *to += 1;
        }
        while *from < *to && all[*from].last_ms <= start_ms {
            self.count -= all[*from].count;
            *from += 1;
        }
        while self.resets.pop_front_if(|(position, _)| *position <= 2 * *from).is_some() {}
        let (from, to) = (*from, *to);
        if from == all.len() {
            return None;
        }
        // The floats come after all buckets, so a window with a bucket has them from the first on.
        if to == all.len() {
            let new = self.floats.advance(&self.series.floats.times, start_ms, end_ms);
            if self.is_counter {
                let values = &self.series.floats.values[new.from.saturating_sub(1)..new.to];
                self.resets_of_floats.extend(vectorized!(resets_of(values)).into_iter().map(|reset| values[reset - 1]));
            }
        }
        let (buckets, samples) = (&all[from..to], self.series.floats_view(self.floats));
        Some(Downsampled { buckets, samples, of_samples, sliding: self, start_ms, end_ms })
    }
}

/// The part of a series within one window: buckets, then samples.
#[derive(Clone, Copy)]
pub struct Downsampled<'a> {
    /// Those that touch the window, by their time. Functions need at least one.
    pub buckets: &'a [RollupBucket],
    samples: Samples<'a, f64>,
    /// The function's value for the samples alone; NaN where there are none.
    of_samples: f64,
    sliding: &'a SlidingBuckets<'a>,
    /// Exclusive.
    start_ms: i64,
    /// Inclusive.
    end_ms: i64,
}

/// How a series grew over some time.
#[derive(Clone, Copy)]
struct Growth {
    first: (i64, f64),
    last: (i64, f64),
    /// Ends that are not finite count as 0.
    increase: f64,
}

impl Downsampled<'_> {
    /// The value of a function; the outer `None` for functions that need single samples, see [`add_ends`].
    #[inline]
    pub fn evaluate(&self, function: Function) -> Option<Option<f64>> {
        let kind = match function {
            // The last two samples are unknown, so `irate` is approximated by `rate`.
            Function::Rate | Function::Irate => RateKind::Rate,
            Function::Increase => RateKind::Increase,
            Function::Delta => RateKind::Delta,
            Function::CountOverTime => return Some(self.of_some(|| self.count())),
            Function::SumOverTime => return Some(self.of_some(|| self.sum())),
            Function::AvgOverTime => return Some(self.of_some(|| self.average())),
            Function::MinOverTime => return Some(self.of_some(|| self.extreme(Extreme::Min, |bucket| bucket.min))),
            Function::MaxOverTime => return Some(self.of_some(|| self.extreme(Extreme::Max, |bucket| bucket.max))),
            Function::FirstOverTime => return Some(self.of_some(|| self.buckets[0].first)),
            Function::LastOverTime => return Some(self.of_some(|| self.last())),
            Function::PresentOverTime | Function::AbsentOverTime => return Some(self.of_some(|| 1.0)),
            Function::Resets => return Some(self.of_some(|| self.resets())),
            _ => return None,
        };
        Some(self.growth(kind))
    }

    /// `value()`, or `None` if the window has no samples.
    fn of_some(&self, value: impl FnOnce() -> f64) -> Option<f64> {
        (!self.samples.is_empty() || self.samples_within().any(|(_, samples)| samples > 0.0)).then(value)
    }

    /// Each bucket with the number of its samples that lie in the window.
    fn samples_within(&self) -> impl Iterator<Item = (&RollupBucket, f64)> {
        self.buckets.iter().map(|bucket| (bucket, self.samples_of(bucket)))
    }

    /// The number of a bucket's samples that lie in the window, if they are equally far apart.
    #[inline]
    fn samples_of(&self, bucket: &RollupBucket) -> f64 {
        if self.start_ms < bucket.first_ms && bucket.last_ms <= self.end_ms || bucket.first_ms == bucket.last_ms {
            return bucket.count as i64 as f64;
        }
        let intervals = bucket.count.saturating_sub(1) as f64;
        let distance = (bucket.last_ms - bucket.first_ms) as f64 / intervals.max(1.0);
        // Samples up to a time, the first one included. The cast rounds down.
        let upto = |time_ms: i64| (((time_ms - bucket.first_ms) as f64 / distance + 1e-9).clamp(-1.0, intervals) + 1.0) as i64 as f64;
        upto(self.end_ms) - upto(self.start_ms)
    }

    /// The last value. For a bucket that the window cuts, its first value is used.
    fn last(&self) -> f64 {
        let of_bucket = |bucket: &RollupBucket| if self.end_ms < bucket.last_ms { bucket.first } else { bucket.last };
        let last = self.samples.values.last().copied();
        last.or_else(|| self.buckets.last().map(of_bucket)).unwrap_or(f64::NAN)
    }

    /// The part of a bucket's time that lies in the window.
    fn cut(&self, bucket: &RollupBucket) -> (i64, i64) {
        (bucket.first_ms.max(self.start_ms), bucket.last_ms.min(self.end_ms))
    }

    #[inline]
    fn count(&self) -> f64 {
        // Only the first and the last bucket can be cut.
        let outside = |bucket: &RollupBucket| bucket.count as i64 as f64 - self.samples_of(bucket);
        let outside = match self.buckets {
            [first, .., last] => outside(first) + outside(last),
            one => one.iter().map(outside).sum(),
        };
        (self.sliding.count + self.sliding.series.omitted + self.samples.len() as u64) as i64 as f64 - outside
    }

    fn sum_of_buckets(&self) -> f64 {
        let mut sum = KahanSum { sum: 0.0, compensation: 0.0 };
        self.samples_within().for_each(|(bucket, samples)| sum.add(bucket.sum * (samples / bucket.count as f64)));
        if sum.sum.is_infinite() { sum.sum } else { sum.value() }
    }

    fn sum(&self) -> f64 {
        self.sum_of_buckets() + if self.samples.is_empty() { 0.0 } else { self.of_samples }
    }

    fn average(&self) -> f64 {
        let sum = if self.samples.is_empty() { 0.0 } else { self.of_samples * self.samples.len() as f64 };
        (self.sum_of_buckets() + sum) / self.count()
    }

    /// For functions that need single samples, when a window holds neither the first nor the last one of a bucket.
    pub fn between_ends(&self, function: Function) -> Option<f64> {
        self.of_some(|| match function {
            Function::Changes | Function::StddevOverTime | Function::StdvarOverTime | Function::MadOverTime => 0.0,
            Function::QuantileOverTime => self.sum_of_buckets() / self.count(),
            Function::Deriv => {
                self.growth(RateKind::Delta).map_or(f64::NAN, |growth| growth * 1000.0 / (self.end_ms - self.start_ms) as f64)
            }
            _ => f64::NAN,
        })
        .filter(|value| !value.is_nan())
    }

    fn extreme(&self, extreme: Extreme, of_bucket: impl Fn(&RollupBucket) -> f64) -> f64 {
        let values = self.buckets.iter().map(of_bucket).chain((!self.samples.is_empty()).then_some(self.of_samples));
        values.fold(f64::NAN, |best, value| if extreme.is_beyond(value, best) || best.is_nan() { value } else { best })
    }

    fn resets(&self) -> f64 {
        let share = |(bucket, samples): (&RollupBucket, f64)| (bucket.resets as f64 * samples / bucket.count as f64).round();
        let within: f64 = self.samples_within().map(share).sum();
        let next = self.buckets.iter().skip(1).map(|bucket| bucket.first).chain(self.samples.values.first().copied());
        let between = self.buckets.iter().zip(next).filter(|(bucket, next)| *next < bucket.last).count();
        within + between as f64 + if self.samples.is_empty() { 0.0 } else { self.of_samples }
    }

    /// As `rate` of samples: the increase from the first to the last known time, extrapolated to the edges of the window.
    #[inline]
    fn growth(&self, kind: RateKind) -> Option<f64> {
        let is_cut = |at: usize| self.cut(&self.buckets[at]) != (self.buckets[at].first_ms, self.buckets[at].last_ms);
        let (count, from) = (self.buckets.len(), usize::from(is_cut(0)));
        let to = count - usize::from(count > from && is_cut(count - 1));
        let step = |before: f64, after: f64| if kind.is_counter() { counter_step(before, after) } else { finite(after) - finite(before) };
        let join = |before: Option<Growth>, after: Option<Growth>| match (before, after) {
            (Some(before), Some(after)) => {
                Some(Growth { last: after.last, increase: before.increase + step(before.last.1, after.first.1) + after.increase, ..before })
            }
            _ => before.or(after),
        };
        let mut growth = self.growth_of_whole(from, to, kind);
        if from > 0 {
            growth = join(Some(self.growth_of_cut(&self.buckets[0], kind)), growth);
        }
        if to < count {
            growth = join(growth, Some(self.growth_of_cut(&self.buckets[to], kind)));
        }
        let Growth { first: (first_ms, first), last: (last_ms, last), mut increase } = growth?;
        if !(first.is_finite() && last.is_finite()) {
            increase += (last - finite(last)) - (first - finite(first));
        }
        if last_ms <= first_ms {
            return None;
        }
        let samples = (self.count() as i64).max(2) as usize;
        let reach = Reach::new((first_ms, last_ms), samples, (self.start_ms, self.end_ms));
        let reach = if kind.is_counter() { reach.not_below_zero(increase, first) } else { reach };
        Some(increase * (reach.factor() / kind.divisor(self.end_ms - self.start_ms)))
    }

    /// Of the buckets `from..to`, which the window does not cut, and the samples after them. It is computed as Prometheus does: the last
    /// value minus the first, plus the value before each reset.
    #[inline]
    fn growth_of_whole(&self, from: usize, to: usize, kind: RateKind) -> Option<Growth> {
        let (whole, sample) = (&self.buckets[from..to], |(time_ms, value): (i64, &f64)| (time_ms, *value));
        let first = whole.first().map(|bucket| (bucket.first_ms, bucket.first)).or(self.samples.first().map(sample))?;
        let last = self.samples.last().map(sample).or(whole.last().map(|bucket| (bucket.last_ms, bucket.last)))?;
        let mut increase = finite(last.1) - finite(first.1);
        if kind.is_counter() {
            let SlidingBuckets { buckets, resets, resets_of_floats, .. } = self.sliding;
            let within = 2 * (buckets.from + from) + 1..2 * (buckets.from + to);
            resets.iter().filter(|(position, _)| within.contains(position)).for_each(|(_, value)| increase += value);
            if let Some((bucket, _)) = whole.last().zip(self.samples.values.first()).filter(|(bucket, next)| **next < bucket.last) {
                increase += bucket.last;
            }
            resets_of_floats.iter().for_each(|value| increase += value);
        }
        Some(Growth { first, last, increase })
    }

    /// Of the part of a bucket that lies in the window.
    fn growth_of_cut(&self, bucket: &RollupBucket, kind: RateKind) -> Growth {
        let ((from_ms, to_ms), bucket) = (self.cut(bucket), with_finite_ends(bucket));
        let increase = if kind.is_counter() && bucket.resets > 0 { bucket.increase } else { finite(bucket.last) - finite(bucket.first) };
        let share = |duration_ms: i64| increase * (duration_ms as f64 / (bucket.last_ms - bucket.first_ms).max(1) as f64);
        let first = if from_ms > bucket.first_ms { bucket.first + share(from_ms - bucket.first_ms) } else { bucket.first };
        Growth { first: (from_ms, first), last: (to_ms, bucket.last), increase: share(to_ms - from_ms) }
    }
}

/// In Prometheus an increase is the last value minus the first, plus the value before each reset, so a NaN in between has no effect.
/// Here increases are summed piecewise, so a value that is not finite counts as 0 to cancel out.
fn finite(value: f64) -> f64 {
    if value.is_finite() { value } else { 0.0 }
}

/// For interpolating within a bucket: an end that is not finite is taken from the other samples, as if they rose.
fn with_finite_ends(bucket: &RollupBucket) -> RollupBucket {
    let pick = |values: [f64; 3]| values.into_iter().find(|value| value.is_finite()).unwrap_or(values[0]);
    let (min, max) = if bucket.resets == 0 { (bucket.min, bucket.max) } else { (bucket.max, bucket.min) };
    let (first, last) = (pick([bucket.first, min, bucket.last]), pick([bucket.last, max, bucket.first]));
    let increase = bucket.increase + (finite(last) - finite(bucket.last)) - (finite(first) - finite(bucket.first));
    RollupBucket { first, last, increase, ..*bucket }
}

fn counter_step(before: f64, after: f64) -> f64 {
    if after < before { finite(after) + (before - finite(before)) } else { finite(after) - finite(before) }
}

/// Returns the series with each bucket replaced by its first and last sample, for functions that need individual samples.
pub fn add_ends(series: &SplitSeries) -> SplitSeries {
    let ends = |bucket: &RollupBucket| {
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

/// The value of a series at an instant, from the last bucket that has begun: (timestamp, value). A bucket's first sample applies until its
/// last one, which then applies for the usual lookback.
#[inline]
pub fn holding(bucket: &RollupBucket, time_ms: i64, lookback_ms: i64) -> Option<(i64, f64)> {
    if time_ms < bucket.last_ms {
        return Some((bucket.first_ms, bucket.first));
    }
    (bucket.last_ms > time_ms - lookback_ms).then_some((bucket.last_ms, bucket.last))
}
