//! Folds a day of one series into its rollups, piece by piece: a day may have 86 million samples.

use model::histogram::{CounterResetHint, Counts, Histogram};
use model::rollup::RollupBucket;

use crate::fault::Result;
use crate::histogram::EncodedSamples;
use crate::histogram::chunk::HistogramSample;
use crate::rollup::{self, Resolution};

/// Once the histograms that a series keeps of a day take this much memory, it keeps only the last of each further hour. They are one
/// record, which is read, and sent to other replicas, as a whole.
pub(crate) const HISTOGRAM_BYTES_MAX: usize = 32 << 20;

/// The histograms that one resolution keeps of a day.
#[derive(Default)]
pub(crate) struct KeptHistograms {
    pub samples: Vec<HistogramSample>,
    bytes: usize,
    /// Whether some were omitted because of [`HISTOGRAM_BYTES_MAX`].
    pub is_incomplete: bool,
}

/// The rollups of the pieces so far. They do not depend on how the day was cut into pieces.
pub(crate) struct RolledSeries {
    /// The aggregates of floats. Of histograms, the last of each interval and those around each reset of the counter, so that rates stay
    /// what they were.
    pub resolutions: Vec<(Resolution, Vec<RollupBucket>, KeptHistograms)>,
    /// The last histogram so far, and whether it follows a reset. Whether it is kept depends on the next one.
    undecided: Option<(HistogramSample, bool)>,
}

impl RolledSeries {
    /// `kept` says which resolutions are made, the finest first.
    pub fn new(kept: [bool; 2]) -> Self {
        let resolutions = Resolution::ALL.into_iter().filter(|resolution| kept[*resolution as usize]);
        Self { resolutions: resolutions.map(|resolution| (resolution, Vec::new(), KeptHistograms::default())).collect(), undecided: None }
    }

    /// Adds floats in the order of time. No interval may have floats in two pieces.
    pub fn add_floats(&mut self, times: &[i64], values: &[f64]) {
        for (resolution, buckets, _) in &mut self.resolutions {
            rollup::fold(times, values, resolution.width_ms(), buckets);
        }
    }

    /// Adds histograms in the order of time.
    pub fn add_histograms(&mut self, histograms: &EncodedSamples) -> Result<()> {
        histograms.iter().try_for_each(|sample| sample.map(|sample| self.advance(Some(sample))))
    }

    /// Must follow the last piece.
    pub fn finish(&mut self) {
        self.advance(None);
    }

    /// Keeps or drops the histogram before `next`.
    fn advance(&mut self, next: Option<HistogramSample>) {
        let Some(((time_ms, histogram), follows_reset)) = self.undecided.take() else {
            self.undecided = next.map(|first| (first, false));
            return;
        };
        let precedes_reset = next.as_ref().is_some_and(|(_, after)| has_reset(&histogram, after));
        let is_last_of = |resolution: Resolution| {
            let bucket = |time_ms: i64| rollup::bucket_of(time_ms, resolution.width_ms());
            next.as_ref().is_none_or(|(next_ms, _)| bucket(*next_ms) != bucket(time_ms))
        };
        for (resolution, _, kept) in &mut self.resolutions {
            if histogram.is_stale() || !(is_last_of(*resolution) || follows_reset || precedes_reset) {
                continue;
            }
            if kept.bytes < HISTOGRAM_BYTES_MAX || is_last_of(Resolution::Hour) {
                kept.bytes += histogram.memory_bytes();
                kept.samples.push((time_ms, histogram.clone()));
            } else {
                kept.is_incomplete = true;
            }
        }
        self.undecided = next.map(|next| (next, precedes_reset));
    }
}

fn has_reset(before: &Histogram, after: &Histogram) -> bool {
    let count = |counts: &Counts| match counts {
        Counts::Integer { count, .. } => *count as f64,
        Counts::Float { count, .. } => *count,
    };
    match after.reset_hint {
        // A marker is not kept, so the sample before it must be.
        _ if after.is_stale() => true,
        CounterResetHint::Reset => true,
        CounterResetHint::Gauge => false,
        CounterResetHint::Unknown | CounterResetHint::NotReset => count(&after.counts) < count(&before.counts),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_stale_marker_counts_as_a_reset() {
        for reset_hint in [CounterResetHint::Gauge, CounterResetHint::Unknown] {
            let marker = Histogram { reset_hint, ..Histogram::stale() };
            let sample = Histogram { sum: 0.0, ..marker.clone() };
            assert!(has_reset(&sample, &marker) && !has_reset(&sample, &sample));
        }
    }
}
