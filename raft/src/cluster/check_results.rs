//! What consistency checks have found on this node since it started, for its status and metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::raft as wire;
use tokio::time::Instant;

use crate::types::GroupId;

/// A mismatch stays in the status for this long, even if it was repaired at once.
const SHOWN: Duration = Duration::from_secs(3600);

/// Results of the consistency checks since this node started.
#[derive(Default)]
pub struct CheckResults {
    /// Checks that this node led and in which two replicas or more answered.
    pub checks: u64,
    pub mismatches: u64,
    last: BTreeMap<GroupId, (Instant, wire::Mismatch)>,
    /// Groups whose replica on this node differed from the majority at this index, until it is replaced.
    pub outvoted: BTreeMap<GroupId, u64>,
}

impl CheckResults {
    /// Logs and counts a mismatch, once.
    pub fn report(&mut self, mismatch: &wire::Mismatch) {
        if self.last.insert(mismatch.group, (Instant::now(), mismatch.clone())).is_none_or(|(_, before)| before != *mismatch) {
            tracing::error!(group = mismatch.group, index = mismatch.index, "replicas differ: {}", mismatch.description);
            self.mismatches += 1;
        }
    }

    pub fn recent(&self) -> Vec<wire::Mismatch> {
        self.last.values().filter(|(at, _)| at.elapsed() < SHOWN).map(|(_, mismatch)| mismatch.clone()).collect()
    }
}
