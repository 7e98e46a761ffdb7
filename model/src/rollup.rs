//! What replaces old samples: aggregates of floats, and a few of the histograms (ARCHITECTURE.md, decision 14).

use crate::kahan::KahanSum;
use crate::sample::is_stale;

/// A time range in which histograms were downsampled to a few samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thinned {
    /// Inclusive.
    pub from_ms: i64,
    /// Exclusive.
    pub until_ms: i64,
    /// The maximum interval between them.
    pub distance_ms: i64,
}

impl Thinned {
    /// The range that contains a time.
    pub fn at(stretches: &[Thinned], time_ms: i64) -> Option<Thinned> {
        stretches.iter().find(|thinned| (thinned.from_ms..thinned.until_ms).contains(&time_ms)).copied()
    }

    /// The end of the run of adjacent ranges that starts with this one.
    pub fn end_ms(&self, stretches: &[Thinned]) -> i64 {
        let follow = |until_ms: i64, next: &Thinned| if next.from_ms == until_ms { next.until_ms } else { until_ms };
        stretches.iter().fold(self.until_ms, follow)
    }
}

/// The aggregates of one series' float samples in a time range. Stale markers are not samples and are left out.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct RollupBucket {
    /// The time of the first sample.
    pub first_ms: i64,
    /// The time of the last sample.
    pub last_ms: i64,
    /// The number of samples, at least one.
    pub count: u64,
    /// Their sum.
    pub sum: f64,
    /// The least value; NaN only when all are NaN.
    pub min: f64,
    /// The greatest value; NaN only when all are NaN.
    pub max: f64,
    /// The first value.
    pub first: f64,
    /// The last value.
    pub last: f64,
    /// How much a counter grew between first and last: `last - first`, plus the value before each reset. Where there are resets, a
    /// `first` or `last` that is not finite counts as 0, so that they are not lost with it.
    pub increase: f64,
    /// Times a value was smaller than the one before.
    pub resets: u64,
}

impl RollupBucket {
    /// Folds samples in time order; `None` when there is nothing but stale markers. Sums are compensated, so that those of decimals are
    /// decimals again.
    pub fn of(timestamps: &[i64], values: &[f64]) -> Option<Self> {
        let mut samples = timestamps.iter().copied().zip(values.iter().copied()).filter(|(_, value)| !is_stale(*value));
        let (first_ms, first) = samples.next()?;
        let mut bucket = Self { first_ms, last_ms: first_ms, count: 1, min: first, max: first, first, last: first, ..Self::default() };
        let mut sum = KahanSum { sum: first, compensation: 0.0 };
        let mut increase = KahanSum::default();
        for (time_ms, value) in samples {
            bucket.count += 1;
            sum.add(value);
            bucket.min = bucket.min.min(value);
            bucket.max = bucket.max.max(value);
            if value < bucket.last {
                bucket.resets += 1;
                increase.add(bucket.last);
            }
            (bucket.last_ms, bucket.last) = (time_ms, value);
        }
        bucket.sum = total(sum, []);
        let finite_ends = [bucket.last, -first].into_iter().filter(|end| end.is_finite());
        bucket.increase = if bucket.resets == 0 { bucket.last - first } else { total(increase, finite_ends) };
        Some(bucket)
    }

    /// Appends a later bucket of the same series.
    pub fn merge(&mut self, later: &Self) {
        let from = |sum| KahanSum { sum, compensation: 0.0 };
        self.count += later.count;
        self.sum = total(from(self.sum), [later.sum]);
        self.min = self.min.min(later.min);
        self.max = self.max.max(later.max);
        let reset = later.first < self.last;
        self.resets += later.resets + u64::from(reset);
        self.increase = total(from(self.increase), [later.increase, later.first, if reset { 0.0 } else { -self.last }]);
        (self.last_ms, self.last) = (later.last_ms, later.last);
    }
}

/// `sum` plus `terms`. A NaN keeps its bits, which adding its compensation might change.
fn total(mut sum: KahanSum, terms: impl IntoIterator<Item = f64>) -> f64 {
    terms.into_iter().for_each(|term| sum.add(term));
    if sum.sum.is_finite() { sum.value() } else { sum.sum }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::STALE_MARKER;

    /// The bucket of samples one millisecond apart.
    fn bucket_from(first_ms: i64, values: &[f64]) -> Option<RollupBucket> {
        RollupBucket::of(&Vec::from_iter((first_ms..).take(values.len())), values)
    }

    #[test]
    fn resets_and_stale_markers_are_seen() {
        let bucket = bucket_from(0, &[STALE_MARKER, 10.0, 15.0, 3.0, STALE_MARKER, 4.0]).unwrap();
        assert_eq!((bucket.first_ms, bucket.last_ms, bucket.count), (1, 5, 4));
        assert_eq!(bucket.sum, 32.0);
        assert_eq!((bucket.min, bucket.max), (3.0, 15.0));
        assert_eq!((bucket.first, bucket.last), (10.0, 4.0));
        assert_eq!((bucket.increase, bucket.resets), (9.0, 1));
        assert_eq!(bucket_from(0, &[STALE_MARKER]), None);
    }

    #[test]
    fn sums_of_decimals_are_decimals() {
        let tenths: Vec<f64> = (0..1000).map(|index| f64::from(index % 10) / 10.0).collect();
        assert_eq!(bucket_from(0, &tenths).unwrap().sum, 450.0);
        assert_eq!(bucket_from(0, &[f64::INFINITY, 1.0]).unwrap().sum, f64::INFINITY);
    }

    #[test]
    fn parts_merge_to_the_whole() {
        let values = [5.0, 7.5, 2.0, 2.0, 9.0, 1.0, 4.0];
        let whole = bucket_from(0, &values).unwrap();
        for cut in 1..values.len() {
            let mut merged = bucket_from(0, &values[..cut]).unwrap();
            merged.merge(&bucket_from(cut as i64, &values[cut..]).unwrap());
            assert_eq!(merged, whole, "cut at {cut}");
        }
    }

    #[test]
    fn a_nan_does_not_hide_the_extremes() {
        let bucket = bucket_from(0, &[f64::NAN, 1.0, 2.0]).unwrap();
        assert_eq!((bucket.min, bucket.max), (1.0, 2.0));
        assert!(bucket.sum.is_nan());
    }
}
