//! Range functions over downsampled data, where old samples were replaced by buckets of a few aggregates.
//!
//! A window that is aligned with the buckets gets the same result as from raw samples: exactly for `count`, `sum`, `avg`, `min`, `max` and
//! `last_over_time`, and up to rounding for `rate`, `increase` and `delta`. A bucket that a window cuts counts in proportion, assuming that
//! the series grows and is sampled evenly within it. So even a window shorter than a bucket has a value.

use model::kahan::KahanSum;
use model::rollup::RollupBucket;

use super::extrapolation::{RateKind, Reach};
use super::over_time::Extreme;
use super::window::{Samples, SplitSeries};
use crate::function_signatures::Function;

/// The part of a series within one window: buckets, then samples.
#[derive(Clone, Copy)]
pub struct Downsampled<'a> {
    /// Those that touch the window, by their time; at least one.
    pub buckets: &'a [RollupBucket],
    pub samples: Samples<'a, f64>,
    /// The function's value for the samples alone; NaN where there are none.
    pub of_samples: f64,
    /// How much the samples alone grew as a counter.
    pub grown: f64,
    /// Exclusive.
    pub start_ms: i64,
    /// Inclusive.
    pub end_ms: i64,
}

impl Downsampled<'_> {
    /// The value of a function; the outer `None` for functions that need single samples, see [`add_ends`].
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

    /// The value of a window that has samples.
    fn of_some(&self, value: impl FnOnce() -> f64) -> Option<f64> {
        (!self.samples.is_empty() || self.samples_within().any(|(_, samples)| samples > 0.0)).then(value)
    }

    /// Each bucket with the number of its samples that lie in the window, if they are equally far apart.
    fn samples_within(&self) -> impl Iterator<Item = (&RollupBucket, f64)> {
        self.buckets.iter().map(|bucket| {
            if self.start_ms < bucket.first_ms && bucket.last_ms <= self.end_ms || bucket.first_ms == bucket.last_ms {
                return (bucket, bucket.count as f64);
            }
            let intervals = bucket.count.saturating_sub(1) as f64;
            let distance = (bucket.last_ms - bucket.first_ms) as f64 / intervals.max(1.0);
            // Samples up to a time, the first one included.
            let upto = |time_ms: i64| ((time_ms - bucket.first_ms) as f64 / distance + 1e-9).floor().clamp(-1.0, intervals) + 1.0;
            (bucket, upto(self.end_ms) - upto(self.start_ms))
        })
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

    fn count(&self) -> f64 {
        self.samples_within().map(|(_, samples)| samples).sum::<f64>() + self.samples.len() as f64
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
    fn growth(&self, kind: RateKind) -> Option<f64> {
        let step = |before: f64, after: f64| if kind.is_counter() { counter_step(before, after) } else { finite(after) - finite(before) };
        let mut growth = 0.0;
        let mut first: Option<(i64, f64)> = None;
        let mut last: Option<(i64, f64)> = None;
        for bucket in self.buckets {
            let (from_ms, to_ms) = self.cut(bucket);
            let bucket = if (from_ms, to_ms) == (bucket.first_ms, bucket.last_ms) { *bucket } else { with_finite_ends(bucket) };
            let increase =
                if kind.is_counter() && bucket.resets > 0 { bucket.increase } else { finite(bucket.last) - finite(bucket.first) };
            // Only the first and the last bucket can be cut, and then nothing lies before or after the cut.
            let length = (bucket.last_ms - bucket.first_ms).max(1) as f64;
            let from = if from_ms > bucket.first_ms {
                bucket.first + increase * ((from_ms - bucket.first_ms) as f64 / length)
            } else {
                bucket.first
            };
            growth += last.map_or(0.0, |(_, before)| step(before, from));
            growth += if (from_ms, to_ms) == (bucket.first_ms, bucket.last_ms) {
                increase
            } else {
                increase * ((to_ms - from_ms) as f64 / length)
            };
            first = first.or(Some((from_ms, from)));
            last = Some((to_ms, bucket.last));
        }
        if let (Some((from_ms, from)), Some((to_ms, to))) = (self.samples.first(), self.samples.last()) {
            growth += last.map_or(0.0, |(_, before)| step(before, *from)) + if kind.is_counter() { self.grown } else { step(*from, *to) };
            first = first.or(Some((from_ms, *from)));
            last = Some((to_ms, *to));
        }
        let ((first_ms, first), (last_ms, last)) = (first?, last?);
        growth += (last - finite(last)) - (first - finite(first));
        if last_ms <= first_ms {
            return None;
        }
        let samples = (self.count() as usize).max(2);
        let reach = Reach::new((first_ms, last_ms), samples, (self.start_ms, self.end_ms));
        let reach = if kind.is_counter() { reach.not_below_zero(growth, first) } else { reach };
        Some(growth * (reach.factor() / kind.divisor(self.end_ms - self.start_ms)))
    }
}

/// In Prometheus an increase is the last value minus the first, plus the value before each reset, so a NaN in between does no harm. To
/// cancel out in a sum of steps as well, it counts as 0 there.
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

/// How much a counter has grown since its first sample, at each of them.
pub fn growth_up_to(values: &[f64]) -> Vec<f64> {
    let mut grown = 0.0;
    let step = |at: usize| if at == 0 { 0.0 } else { counter_step(values[at - 1], values[at]) };
    let sums = (0..values.len()).map(|at| {
        grown += step(at);
        grown
    });
    sums.collect()
}

/// Makes samples of the buckets' first and last ones, for functions that look at single samples.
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
