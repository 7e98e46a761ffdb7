//! The result of a write: what its shards stored, or why it was not acknowledged.

use std::fmt;

use formats::decode_error::DecodeError;
use raft::{EntryAt, WriteError};
use storage::PartOutcome;
use storage::labels::ShardId;

use crate::ingest::budget::OverBudget;
use crate::ingest::refusals::{RefusalCause, Refusals};

/// Limit on the combined error messages of unavailable shards.
const REASON_BYTES_MAX: usize = 1024;

/// The result of an acknowledged write.
#[derive(Clone, Debug, Default)]
pub struct WriteReport {
    /// Conflicts that are counted as duplicates in `outcome`, because the rules of the write do not report them.
    pub unreported_conflicts: u64,
    /// The sum over all shards.
    pub outcome: PartOutcome,
    /// The rejected samples.
    pub refusals: Refusals,
    /// Histograms among the samples that were sent to their shards.
    pub histograms: u64,
    /// The last log entry of the write in each shard.
    pub entries: Vec<ShardEntry>,
}

impl WriteReport {
    /// The number of samples that are now stored, including duplicates.
    pub fn stored(&self) -> u64 {
        self.outcome.accepted + self.outcome.duplicates
    }

    /// `partial write: 7 stored, 2 samples are not stored: …`, if samples were rejected for a cause that passes `is_wanted`.
    pub fn partial_write(&self, is_wanted: impl Fn(RefusalCause) -> bool) -> Option<String> {
        let refused = self.refusals.summary(is_wanted)?;
        Some(if self.stored() == 0 { refused.to_string() } else { format!("partial write: {} stored, {refused}", self.stored()) })
    }

    /// Adds a later write of the same request.
    pub fn extend(&mut self, later: WriteReport) {
        merge(&mut self.outcome, later.outcome);
        self.refusals.extend(&later.refusals);
        self.histograms += later.histograms;
    }
}

/// An entry of a shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardEntry {
    pub shard: ShardId,
    pub entry: EntryAt,
}

/// `SHARD/TERM/INDEX`.
impl fmt::Display for ShardEntry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}/{}", self.shard, self.entry.term, self.entry.index)
    }
}

/// Why a write was not acknowledged. Parts of it may have been stored.
#[derive(Debug, thiserror::Error)]
pub enum WriteFailure {
    /// A client error: 400, 413 or 415.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// No quorum, or overload: 503 with Retry-After. Parts may have been written; retrying is safe.
    #[error("{0}")]
    Unavailable(String),
    /// An internal error: 500.
    #[error("{0}")]
    Internal(String),
}

impl WriteFailure {
    /// Combines the failures of several shards. All unavailable shards are listed, up to a size limit. An internal error takes precedence.
    pub fn and(self, other: WriteFailure) -> WriteFailure {
        match (self, other) {
            (WriteFailure::Unavailable(first), WriteFailure::Unavailable(second)) if first.len() < REASON_BYTES_MAX => {
                WriteFailure::Unavailable(format!("{first}; {second}"))
            }
            (first @ WriteFailure::Unavailable(_), WriteFailure::Unavailable(_)) => first,
            (WriteFailure::Unavailable(_), graver) | (graver, _) => graver,
        }
    }
}

impl From<OverBudget> for WriteFailure {
    fn from(error: OverBudget) -> WriteFailure {
        WriteFailure::Unavailable(error.to_string())
    }
}

/// Adds the outcome of another batch.
pub fn merge(into: &mut PartOutcome, outcome: PartOutcome) {
    into.accepted += outcome.accepted;
    into.duplicates += outcome.duplicates;
    into.conflicts += outcome.conflicts;
    into.unknown_series += outcome.unknown_series;
    into.downsampled += outcome.downsampled;
    into.new_series += outcome.new_series;
    into.exemplars += outcome.exemplars;
    into.exemplars_out_of_order += outcome.exemplars_out_of_order;
    into.replaced += outcome.replaced;
    into.first_out_of_order = into.first_out_of_order.or(outcome.first_out_of_order);
    into.first_replacing = into.first_replacing.take().or(outcome.first_replacing);
    into.metadata_over_limit = into.metadata_over_limit.take().or(outcome.metadata_over_limit);
    into.first_problem = into.first_problem.take().or(outcome.first_problem);
}

/// Whether the shard accounted for every sample. This is the last check that nothing is acknowledged which the replicas did not apply.
pub fn is_accounted(outcome: &PartOutcome, samples: u64) -> bool {
    outcome.accepted + outcome.duplicates + outcome.conflicts + outcome.unknown_series == samples
}

pub fn unaccounted(shard: ShardId, outcome: &PartOutcome) -> WriteFailure {
    let problem = outcome.first_problem.as_deref().unwrap_or("without a reason");
    tracing::error!(shard, ?outcome, "the shard did not apply a whole batch");
    WriteFailure::Internal(format!("shard {shard} did not take all samples: {problem}"))
}

pub fn lookup_unanswered() -> WriteFailure {
    let problem =
        "ingest.series_bytes_max or another limit on series is reached, and no replica has told in time which series are new; try again";
    WriteFailure::Unavailable(problem.to_owned())
}

pub fn unavailable(error: WriteError) -> WriteFailure {
    WriteFailure::Unavailable(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_outcome_that_accounts_for_every_sample_is_an_acknowledgement() {
        let outcome = PartOutcome { accepted: 3, duplicates: 2, conflicts: 1, ..PartOutcome::default() };
        assert!(is_accounted(&outcome, 6));
        assert!(!is_accounted(&outcome, 7));
        let refused = PartOutcome { first_problem: Some("corrupt batch".to_string()), ..PartOutcome::default() };
        assert!(!is_accounted(&refused, 1));
        let text = unaccounted(2, &refused).to_string();
        assert!(text.contains("shard 2") && text.contains("corrupt batch"), "{text}");
    }
}
