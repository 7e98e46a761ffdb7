//! Which float samples of a window a function needs, so that storage can omit the rest (ARCHITECTURE.md, decision 13).
//!
//! Samples are only omitted, never combined: the function runs unchanged over the rest, and its result is bit-identical. Nothing is omitted
//! for sums: Prometheus adds a window's samples in order, and partial sums would round differently.

use crate::rollup::{RollupBucket, RollupBuckets};
use crate::simd;

/// Samples are scanned in blocks of this size, so that a block without a needed sample is skipped quickly.
const BLOCK: usize = 64;
/// If more samples than this are needed, none are omitted.
pub const KEPT_MAX: usize = 4096;

/// What the result of a function depends on, besides the number of samples and the first and the last of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Needs {
    /// Nothing else, as for `delta` and `count_over_time`.
    Ends,
    /// The samples before and after each counter reset, as for `rate`.
    Resets,
    /// The least and the greatest value.
    Extremes,
    /// Every sample, and the sum of a rollup bucket.
    Sums,
    /// Every sample, and every aggregate of a rollup bucket.
    #[default]
    All,
}

impl Needs {
    /// Whether every sample is needed. Then no buckets may be merged either.
    pub fn every_sample(self) -> bool {
        matches!(self, Needs::Sums | Needs::All)
    }

    /// Removes the unneeded samples from a part of one window, and returns their number. A NaN is kept with both neighbours: it may be a
    /// staleness marker, and any other NaN hides a counter reset. Removes nothing if NaNs and resets need more than [`KEPT_MAX`] samples.
    pub fn omit_samples(self, timestamps: &mut Vec<i64>, values: &mut Vec<f64>) -> u64 {
        if self.every_sample() || values.is_empty() {
            return 0;
        }
        let kept = match self {
            Needs::Resets => pairs_where(values, |before, after| (after < before) | before.is_nan() | after.is_nan()),
            _ => pairs_where(values, |before, after| before.is_nan() | after.is_nan()),
        };
        let Some(mut kept) = kept else { return 0 };
        kept.extend([0, values.len() - 1]);
        if self == Needs::Extremes {
            kept.extend(first_best(values, f64::INFINITY, |value, best| value < best));
            kept.extend(first_best(values, f64::NEG_INFINITY, |value, best| value > best));
        }
        kept.sort_unstable();
        kept.dedup();
        for (to, &from) in kept.iter().enumerate() {
            (timestamps[to], values[to]) = (timestamps[from], values[from]);
        }
        let omitted = values.len() - kept.len();
        timestamps.truncate(kept.len());
        values.truncate(kept.len());
        omitted as u64
    }

    /// Merges consecutive rollup buckets that lie wholly within one window. Only the needed aggregates of a merged bucket are valid.
    pub fn merge_buckets(self, buckets: &RollupBuckets) -> Vec<RollupBucket> {
        let has_resets = |at: usize| buckets.resets.get(at).is_some_and(|resets| *resets > 0);
        let has_reset = |at: usize| has_resets(at - 1) || has_resets(at) || buckets.first[at] < buckets.last[at - 1];
        let (mut merged, mut from) = (Vec::new(), 0);
        while from < buckets.len() {
            let to = (from + 1..buckets.len()).find(|at| self.every_sample() || self == Needs::Resets && has_reset(*at));
            let (to, mut bucket) = (to.unwrap_or(buckets.len()), buckets.get(from));
            (bucket.last_ms, bucket.last) = (buckets.last_ms[to - 1], buckets.last[to - 1]);
            bucket.count = buckets.count[from..to].iter().sum::<i64>() as u64;
            if self == Needs::Extremes {
                let (minima, maxima) = (&buckets.min[from..to], &buckets.max[from..to]);
                bucket.min = minima[first_best(minima, f64::INFINITY, |value, best| value < best).unwrap_or(0)];
                bucket.max = maxima[first_best(maxima, f64::NEG_INFINITY, |value, best| value > best).unwrap_or(0)];
            }
            merged.push(bucket);
            from = to;
        }
        merged
    }
}

/// The positions of both samples of each pair of neighbours for which `holds` is true. `None` if they are too many.
fn pairs_where(values: &[f64], holds: impl Fn(f64, f64) -> bool) -> Option<Vec<usize>> {
    let mut positions = Vec::new();
    for from in (1..values.len()).step_by(BLOCK) {
        let to = (from + BLOCK).min(values.len());
        if simd::any_pair(&values[from - 1..], &values[from..to], &holds) {
            positions.extend((from..to).filter(|at| holds(values[at - 1], values[*at])).flat_map(|at| [at - 1, at]));
        }
        if positions.len() > KEPT_MAX {
            return None;
        }
    }
    Some(positions)
}

/// The position of the first minimum or maximum, as `is_better` defines it; `None` if all values are NaN.
fn first_best(values: &[f64], worst: f64, is_better: impl Fn(f64, f64) -> bool) -> Option<usize> {
    let (mut best, mut position) = (worst, None);
    for (number, block) in values.chunks(BLOCK).enumerate() {
        if position.is_some() && !simd::any(block, |value| is_better(value, best)) {
            continue;
        }
        for (at, &value) in block.iter().enumerate() {
            if is_better(value, best) || position.is_none() && value == worst {
                (best, position) = (value, Some(number * BLOCK + at));
            }
        }
    }
    position
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The positions of the samples that stay.
    fn kept(needs: Needs, values: &[f64]) -> Vec<i64> {
        let mut timestamps = Vec::from_iter(0..values.len() as i64);
        let omitted = needs.omit_samples(&mut timestamps, &mut values.to_vec());
        assert_eq!(omitted as usize + timestamps.len(), values.len());
        timestamps
    }

    #[test]
    fn only_what_is_needed_stays() {
        let values = [3.0, 4.0, 5.0, 9.0, 1.0, 2.0, 3.0, 9.0, 9.0];
        assert_eq!(kept(Needs::Ends, &values), [0, 8]);
        assert_eq!(kept(Needs::Resets, &values), [0, 3, 4, 8]);
        assert_eq!(kept(Needs::Extremes, &[5.0, 9.0, 7.0, 9.0, 0.0, -0.0, 3.0]), [0, 1, 4, 6]);
        assert_eq!(kept(Needs::All, &values).len(), 9);
    }

    #[test]
    fn a_gauge_has_too_many_resets_to_be_picked_out() {
        let values = Vec::from_iter((0..100_000).map(|at| f64::from(at % 10)));
        assert_eq!(kept(Needs::Resets, &values).len(), values.len());
    }

    #[test]
    fn a_nan_stays_with_its_neighbours() {
        assert_eq!(kept(Needs::Resets, &[1.0, 2.0, 10.0, f64::NAN, 5.0, 6.0, 7.0]), [0, 2, 3, 4, 6]);
        assert_eq!(kept(Needs::Extremes, &[f64::NAN; 3]), [0, 1, 2]);
    }
}
