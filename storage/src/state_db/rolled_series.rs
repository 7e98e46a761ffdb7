//! Folds a day of one series into its rollups, piece by piece: a day may have 86 million samples.

use model::histogram::{CounterResetHint, Counts, Histogram};
use model::rollup::RollupBucket;

use crate::fault::Result;
use crate::histogram::EncodedSamples;
use crate::rollup::{self, Resolution};

/// The rollups of the pieces so far. They do not depend on how the day was cut into pieces.
pub(crate) struct RolledSeries {
    /// The aggregates of floats. Of histograms, the last of each interval and those around each reset of the counter, so that rates stay
    /// what they were.
    pub resolutions: Vec<(Resolution, Vec<RollupBucket>, EncodedSamples)>,
    last_histogram: Option<Histogram>,
}

impl RolledSeries {
    /// `kept` says which resolutions are made, the finest first.
    pub fn new(kept: [bool; 2]) -> Self {
        let resolutions = Resolution::ALL.into_iter().filter(|resolution| kept[*resolution as usize]);
        Self {
            resolutions: resolutions.map(|resolution| (resolution, Vec::new(), EncodedSamples::default())).collect(),
            last_histogram: None,
        }
    }

    /// Adds samples in the order of time. No interval may have samples in two pieces.
    pub fn add(&mut self, times: &[i64], values: &[f64], histograms: &EncodedSamples) -> Result<()> {
        // For each histogram: whether it is stale, and whether the counter was reset just before it.
        let mut facts = Vec::with_capacity(histograms.rows.len());
        for sample in histograms.iter() {
            let (_, histogram) = sample?;
            facts.push((histogram.is_stale(), self.last_histogram.as_ref().is_some_and(|before| has_reset(before, &histogram))));
            self.last_histogram = Some(histogram);
        }
        for (resolution, buckets, kept) in &mut self.resolutions {
            rollup::fold(times, values, resolution.width_ms(), buckets);
            let bucket = |at: usize| histograms.rows.get(at).map(|row| rollup::bucket_of(row.time_ms, resolution.width_ms()));
            let stays = |at: &usize| {
                let (is_stale, follows_reset) = facts[*at];
                let precedes_reset = facts.get(at + 1).is_some_and(|(_, follows_reset)| *follows_reset);
                !is_stale && (bucket(at + 1) != bucket(*at) || follows_reset || precedes_reset)
            };
            kept.add_rows(histograms, &(0..facts.len()).filter(stays).map(|at| histograms.rows[at]).collect::<Vec<_>>());
        }
        Ok(())
    }
}

fn has_reset(before: &Histogram, after: &Histogram) -> bool {
    let count = |counts: &Counts| match counts {
        Counts::Integer { count, .. } => *count as f64,
        Counts::Float { count, .. } => *count,
    };
    match after.reset_hint {
        CounterResetHint::Reset => true,
        CounterResetHint::Gauge => false,
        CounterResetHint::Unknown | CounterResetHint::NotReset => count(&after.counts) < count(&before.counts),
    }
}
