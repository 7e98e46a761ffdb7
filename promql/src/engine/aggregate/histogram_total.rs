//! The sum or mean of the histograms of one group at one step.

use model::histogram::{FloatHistogram, IncompatibleSchemas};

use super::super::budget::check_buckets;
use super::super::error::QueryError;
use super::super::functions::{HistogramMean, HistogramSum};
use super::super::notes::Notes;
use crate::annotations::{AnnotationKind, excerpt};
use crate::position::PositionRange;

#[derive(Clone, Debug)]
pub enum HistogramTotal {
    Sum(HistogramSum),
    Mean(HistogramMean),
    /// Exponential and custom buckets were mixed, so there is no total.
    Incompatible,
}

impl HistogramTotal {
    /// Adds one more histogram of the metric `metric`.
    pub fn add(&mut self, histogram: &FloatHistogram, metric: &str, position: PositionRange, notes: &mut Notes) {
        if self.check_buckets().is_err() {
            return;
        }
        let added = match self {
            HistogramTotal::Sum(sum) => sum.add(histogram),
            HistogramTotal::Mean(mean) => mean.add(histogram),
            HistogramTotal::Incompatible => return,
        };
        self.check(added, metric, position, notes);
    }

    /// Merges the total of other series.
    pub fn merge(&mut self, other: HistogramTotal, position: PositionRange, notes: &mut Notes) {
        if other.check_buckets().is_err() {
            *self = other;
            return;
        }
        if self.check_buckets().is_err() {
            return;
        }
        let merged = match (&mut *self, other) {
            (HistogramTotal::Sum(own), HistogramTotal::Sum(other)) => own.merge(other),
            (HistogramTotal::Mean(own), HistogramTotal::Mean(other)) => own.merge(other),
            (HistogramTotal::Incompatible, _) => return,
            (own, _) => {
                *own = HistogramTotal::Incompatible;
                return;
            }
        };
        self.check(merged, "", position, notes);
    }

    fn check(&mut self, outcome: Result<(), IncompatibleSchemas>, metric: &str, position: PositionRange, notes: &mut Notes) {
        if outcome.is_err() {
            notes.push(AnnotationKind::MixedExponentialCustomHistograms { metric: excerpt(metric) }, position);
            *self = HistogramTotal::Incompatible;
        }
    }

    fn running(&self) -> Option<&FloatHistogram> {
        match self {
            HistogramTotal::Sum(sum) => Some(sum.running()),
            HistogramTotal::Mean(mean) => Some(mean.running()),
            HistogramTotal::Incompatible => None,
        }
    }

    /// Without the compensation.
    pub fn size_in_samples(&self) -> usize {
        self.running().map_or(0, FloatHistogram::size_in_samples)
    }

    /// Fails if it has too many buckets. Nothing is added to it then, so it must not be used.
    pub fn check_buckets(&self) -> Result<(), QueryError> {
        self.running().map_or(Ok(()), check_buckets)
    }

    pub fn is_incompatible(&self) -> bool {
        matches!(self, HistogramTotal::Incompatible)
    }

    /// The total, compacted. None when there is none.
    pub fn finish(self, position: PositionRange, notes: &mut Notes) -> Option<FloatHistogram> {
        let (total, seen) = match self {
            HistogramTotal::Sum(sum) => (sum.clone().value(), sum.seen),
            HistogramTotal::Mean(mean) => (mean.clone().value(), mean.seen),
            HistogramTotal::Incompatible => return None,
        };
        let mut total = total.ok()?;
        seen.note(position, notes);
        total.compact(0);
        Some(total)
    }
}
