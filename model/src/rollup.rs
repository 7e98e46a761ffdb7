//! Rollups, which replace old samples: aggregates of floats, and downsampled histograms (ARCHITECTURE.md, decision 14).

use crate::kahan::KahanSum;
use crate::sample::is_stale;

/// A time range in which histograms were downsampled to a few samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DownsampledRange {
    /// Inclusive.
    pub from_ms: i64,
    /// Exclusive.
    pub until_ms: i64,
    /// The maximum interval between the remaining samples.
    pub distance_ms: i64,
}

impl DownsampledRange {
    /// The range that contains a time.
    pub fn at(ranges: &[DownsampledRange], time_ms: i64) -> Option<DownsampledRange> {
        ranges.iter().find(|range| (range.from_ms..range.until_ms).contains(&time_ms)).copied()
    }

    /// The end of the run of adjacent ranges that starts with this one.
    pub fn end_ms(&self, ranges: &[DownsampledRange]) -> i64 {
        let follow = |until_ms: i64, next: &DownsampledRange| if next.from_ms == until_ms { next.until_ms } else { until_ms };
        ranges.iter().fold(self.until_ms, follow)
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
    /// How much a counter grew between first and last: `last - first`, plus the value before each reset. If there are resets, a non-finite
    /// `first` or `last` counts as 0, so that the values before the resets can still be recovered.
    pub increase: f64,
    /// The number of counter resets: values smaller than the previous one.
    pub resets: u64,
}

impl RollupBucket {
    /// Aggregates samples that are in time order; `None` if all are stale markers. Uses Kahan summation, so that a sum of decimals stays
    /// close to a decimal and compresses well.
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
}

/// The buckets of one series in time order, column by column: a year has tens of thousands, and a function reads few of their aggregates.
/// The columns are the fields of [`RollupBucket`].
///
/// The first five columns have an entry for each bucket. The others may end early, where an aggregate is not needed or there are no resets.
#[derive(Debug, Clone, Default)]
pub struct RollupBuckets {
    pub first_ms: Vec<i64>,
    pub last_ms: Vec<i64>,
    pub count: Vec<i64>,
    pub first: Vec<f64>,
    pub last: Vec<f64>,
    pub sum: Vec<f64>,
    pub min: Vec<f64>,
    pub max: Vec<f64>,
    /// As long as `resets`.
    pub increase: Vec<f64>,
    pub resets: Vec<i64>,
}

impl RollupBuckets {
    /// The number of buckets.
    #[inline]
    pub fn len(&self) -> usize {
        self.first_ms.len()
    }

    /// Whether there are none.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.first_ms.is_empty()
    }

    /// The bucket at a position below [`Self::len`]. Beyond the end of its column an aggregate is 0, and `increase` is `last - first`.
    #[inline]
    pub fn get(&self, at: usize) -> RollupBucket {
        let (first, last) = (self.first[at], self.last[at]);
        let or_zero = |column: &[f64]| column.get(at).copied().unwrap_or(0.0);
        RollupBucket {
            first_ms: self.first_ms[at],
            last_ms: self.last_ms[at],
            count: self.count[at] as u64,
            sum: or_zero(&self.sum),
            min: or_zero(&self.min),
            max: or_zero(&self.max),
            first,
            last,
            increase: self.increase.get(at).copied().unwrap_or(last - first),
            resets: self.resets.get(at).map_or(0, |resets| *resets as u64),
        }
    }

    /// All buckets, as [`Self::get`] returns them.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = RollupBucket> {
        (0..self.len()).map(|at| self.get(at))
    }

    /// Pads `increase` and `resets` to `count` entries, so that those of the next bucket can be appended.
    pub fn fill_up_resets(&mut self, count: usize) {
        self.increase.extend((self.increase.len()..count).map(|at| self.last[at] - self.first[at]));
        self.resets.resize(count, 0);
    }

    /// Reserves capacity for `count` more buckets in the first five columns.
    pub fn reserve(&mut self, count: usize) {
        [&mut self.first_ms, &mut self.last_ms, &mut self.count].into_iter().for_each(|column| column.reserve_exact(count));
        [&mut self.first, &mut self.last].into_iter().for_each(|column| column.reserve_exact(count));
    }

    /// Keeps the first `count` buckets. The capacity is unchanged.
    pub fn truncate(&mut self, count: usize) {
        let (integers, floats) = self.columns();
        integers.into_iter().for_each(|column| column.truncate(count));
        floats.into_iter().for_each(|column| column.truncate(count));
    }

    /// Removes all buckets, and keeps their memory.
    pub fn clear(&mut self) {
        self.truncate(0);
    }

    /// Keeps the buckets before position `from`, and the later ones for which `stays(first_ms, last_ms)` is true.
    pub fn retain_from(&mut self, from: usize, mut stays: impl FnMut(i64, i64) -> bool) {
        fn keep<T: Copy>(column: &mut Vec<T>, from: usize, kept: &[usize]) {
            let kept = &kept[..kept.partition_point(|at| *at < column.len())];
            (from..).zip(kept).for_each(|(to, at)| column[to] = column[*at]);
            column.truncate(from + kept.len());
        }
        let kept = Vec::from_iter((from..self.len()).filter(|at| stays(self.first_ms[*at], self.last_ms[*at])));
        let (integers, floats) = self.columns();
        integers.into_iter().for_each(|column| keep(column, from, &kept));
        floats.into_iter().for_each(|column| keep(column, from, &kept));
    }

    fn columns(&mut self) -> ([&mut Vec<i64>; 4], [&mut Vec<f64>; 6]) {
        let Self { first_ms, last_ms, count, first, last, sum, min, max, increase, resets } = self;
        ([first_ms, last_ms, count, resets], [first, last, sum, min, max, increase])
    }
}

impl Extend<RollupBucket> for RollupBuckets {
    fn extend<I: IntoIterator<Item = RollupBucket>>(&mut self, buckets: I) {
        let known = self.len();
        self.fill_up_resets(known);
        [&mut self.sum, &mut self.min, &mut self.max].into_iter().for_each(|column| column.resize(known, 0.0));
        for bucket in buckets {
            self.first_ms.push(bucket.first_ms);
            self.last_ms.push(bucket.last_ms);
            self.count.push(bucket.count as i64);
            self.first.push(bucket.first);
            self.last.push(bucket.last);
            self.sum.push(bucket.sum);
            self.min.push(bucket.min);
            self.max.push(bucket.max);
            self.increase.push(bucket.increase);
            self.resets.push(bucket.resets as i64);
        }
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
    fn columns_that_end_early_stay_with_their_buckets() {
        let buckets = [&[5.0, 2.0][..], &[3.0, 4.0], &[6.0, 9.0], &[8.0, 1.0]];
        let buckets = Vec::from_iter((0..).zip(buckets).map(|(at, values)| bucket_from(at * 10, values).unwrap()));
        let mut columns = RollupBuckets::default();
        columns.extend(buckets[..3].iter().copied());
        columns.resets.truncate(1);
        columns.increase.truncate(1);
        columns.retain_from(0, |first_ms, _| first_ms != 10);
        columns.extend([buckets[3]]);
        assert_eq!(Vec::from_iter(columns.iter()), [buckets[0], buckets[2], buckets[3]]);
    }

    #[test]
    fn a_nan_does_not_hide_the_extremes() {
        let bucket = bucket_from(0, &[f64::NAN, 1.0, 2.0]).unwrap();
        assert_eq!((bucket.min, bucket.max), (1.0, 2.0));
        assert!(bucket.sum.is_nan());
    }
}
