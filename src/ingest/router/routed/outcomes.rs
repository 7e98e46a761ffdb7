//! Converts what a shard did not store into rejections, each attributed to the part of the write that it came from.

use std::collections::HashSet;

use storage::labels::{SeriesHash, SeriesId, ShardId};
use storage::{PartOutcome, UNKNOWN_SERIES};

use super::Routed;
use crate::ingest::refusals::{RefusalCause, Refusals};
use crate::ingest::series_limit::OVER_LIMIT;
use crate::ingest::series_reserve::{Reserve, ReserveLevel};

const DOWNSAMPLED: &str = "they fall into hours of which their series have aggregates already: these stay as they are; to replace them, \
    delete the time range first";

pub(super) fn label_cause(problem: &formats::label_forms::LabelProblem) -> RefusalCause {
    match problem {
        formats::label_forms::LabelProblem::Malformed => RefusalCause::Malformed,
        _ => RefusalCause::InvalidLabels,
    }
}

/// Which of a shard's new series the limits on series have admitted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// Also if no replica has answered the lookup.
    All,
    /// Those that still fit, and those that are exempt or have an allowance.
    Partial,
    /// Only those with an allowance from the [`Reserve`].
    Rationed,
}

impl Admission {
    pub(super) fn of(ids: &[SeriesId], level: ReserveLevel) -> Admission {
        match ids.contains(&OVER_LIMIT) {
            false => Admission::All,
            true if level.is_rationed() && !ids.contains(&UNKNOWN_SERIES) => Admission::Rationed,
            true => Admission::Partial,
        }
    }
}

impl Routed {
    /// Whether the reserve has room for a resolved series. A series may occur in a request many times; `taken` has those of its shard so far.
    pub(super) fn takes_reserve(&self, at: usize, level: ReserveLevel, taken: &mut HashSet<SeriesHash>) -> bool {
        let (series, hash) = (self.resolved.series[at] as usize, self.resolved.hashes[at]);
        let is_exempt = self.columns.is_exempt_from_limits(series);
        let admits = |reserve: &Reserve| reserve.admits(series, (hash, self.resolved.labels(at)), is_exempt, level, taken.len());
        taken.contains(&hash) || (self.reserve.as_ref().is_some_and(admits) && taken.insert(hash))
    }

    /// By the shard's last answered lookup.
    pub fn admission(&self, shard: ShardId) -> Admission {
        self.admissions.iter().rfind(|(other, _)| *other == shard).map_or(Admission::All, |(_, admission)| *admission)
    }

    /// Warns of duplicates that may be distinct points. They are indistinguishable from those of a retried request.
    pub fn explain_duplicates(&self, duplicates: u64, refusals: &mut Refusals) {
        if duplicates > 0 && self.columns.has_rounded_times {
            refusals.add(RefusalCause::Warning, 0, 0, || {
                format!(
                    "{duplicates} points of the request that begins with {} have the value and the millisecond of a stored one. Unless they \
                     were sent again, they are missing: add events up before sending, or tell them apart by a tag",
                    self.columns.describe_series(&self.body, 0)
                )
            });
        }
    }

    /// Adds what a shard did not store to `refusals`. Samples are attributed to the first sender of the write.
    pub fn explain(&self, shard: ShardId, outcome: &PartOutcome, refusals: &mut Refusals) {
        if outcome.conflicts > 0 {
            let reason = || outcome.first_problem.clone().unwrap_or_else(|| "duplicate sample for timestamp".to_owned());
            refusals.add(RefusalCause::Conflict, 0, outcome.conflicts, reason);
        }
        if let Some(first) = &outcome.first_replacing {
            refusals.add(RefusalCause::Replaced, 0, outcome.replaced, || format!("{first} has replaced another value of that millisecond"));
        }
        if outcome.downsampled > 0 {
            refusals.add(RefusalCause::Downsampled, 0, outcome.downsampled, || DOWNSAMPLED.to_owned());
        }
        if let missing @ 1.. = self.exemplars_sent[shard as usize].saturating_sub(outcome.exemplars) {
            let is_first = |series: &usize| {
                self.locations[*series].shard == shard && Some(self.locations[*series].series) == outcome.first_out_of_order
            };
            let series = self.columns.exemplars.iter().map(|(series, _)| *series as usize).find(is_first);
            refusals.add(RefusalCause::InvalidExemplar, series.unwrap_or(0), missing, || {
                let name = series.map_or_else(|| "a series".to_owned(), |series| self.columns.describe_series(&self.body, series));
                format!("an exemplar of {name} is left out: the series has a newer one, or has been removed or rejected")
            });
        }
        if let Some(metric) = &outcome.metadata_over_limit {
            // Metadata belongs to no series. In a combined write, attribute it to a target that sent a series of that metric.
            let is_of_metric = |series: &usize| self.columns.describe_series(&self.body, *series).starts_with(&**metric);
            let series = refusals.has_parts().then(|| (0..self.columns.series_count()).find(is_of_metric)).flatten();
            refusals.add(RefusalCause::Warning, series.unwrap_or(0), 0, || {
                format!(
                    "the type and help of {metric} and later metrics are not stored: shard {shard} has the metadata of 100 000 metrics, \
                     or 32 MiB of it, or a 128th of memory_limit; send fewer metric names or shorter help texts"
                )
            });
        }
    }
}
