//! Query statistics.

use std::time::Duration;

/// Samples counted as Prometheus counts them: a histogram counts by its size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryStats {
    /// Samples looked at, those of a range once for every step that uses them.
    pub total_samples: u64,
    /// Samples read: those of overlapping ranges once.
    pub samples_read: u64,
    /// The most samples held in memory at a time.
    pub peak_samples: u64,
    /// For every step its time and its share of the total, if requested.
    pub samples_per_step: Option<Vec<(i64, u64)>>,
    /// The same of the samples read; each belongs to the first step that uses it.
    pub read_per_step: Option<Vec<(i64, u64)>>,
    pub timings: QueryTimings,
}

impl QueryStats {
    /// Adds the statistics of later steps of the same query.
    pub fn add_later_steps(&mut self, later: QueryStats) {
        self.total_samples += later.total_samples;
        self.samples_read += later.samples_read;
        self.peak_samples = self.peak_samples.max(later.peak_samples);
        for (steps, more) in [(&mut self.samples_per_step, later.samples_per_step), (&mut self.read_per_step, later.read_per_step)] {
            if let Some(steps) = steps {
                steps.extend(more.into_iter().flatten());
            }
        }
        self.timings.prepare += later.timings.prepare;
        self.timings.evaluate += later.timings.evaluate;
        self.timings.sort += later.timings.sort;
    }
}

/// How long the stages of a query took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueryTimings {
    /// From the tree to the plan.
    pub prepare: Duration,
    /// Reading and calculating.
    pub evaluate: Duration,
    /// From columns to the sorted result.
    pub sort: Duration,
}
