//! Reads the applied entries of a shard's log, for consumers such as `remote_write`.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::groups::group::Group;
use crate::types::EntryPayload;

/// An applied entry of a shard.
pub struct AppliedEntry {
    pub index: u64,
    /// The entry's batches, joined as `storage::batch::parts` expects them; `None` for Raft's own entries.
    pub batches: Option<Bytes>,
}

/// The applied part of a replica's log. Reading it may block.
pub struct AppliedLog(pub(crate) Arc<Group>);

impl AppliedLog {
    /// The term of the last applied entry.
    pub fn term(&self) -> Option<u64> {
        self.0.applied_term()
    }

    /// The next applied entries after the index `after`, without gaps, up to the size of one read. Empty when they have been purged.
    pub fn entries(&self, after: u64) -> io::Result<Vec<AppliedEntry>> {
        let entries = self.0.log.entries(after + 1..self.0.applied().unwrap_or(0) + 1)?;
        // Checked after reading, because a purge can happen at any moment.
        if self.0.log.purged_index() > Some(after) {
            return Ok(Vec::new());
        }
        let entries = (after + 1..).zip(entries).map(|(index, entry)| {
            assert_eq!(entry.log_id.index(), index, "invariant: the log of group {} has a gap", self.0.id);
            match entry.payload {
                EntryPayload::Normal(payload) => AppliedEntry { index, batches: Some(payload.body) },
                EntryPayload::Blank | EntryPayload::Membership(_) => AppliedEntry { index, batches: None },
            }
        });
        Ok(entries.collect())
    }

    /// The index of the last applied entry of a term up to `term`, or of the last purged one if that is later.
    pub fn end_of_term(&self, term: u64) -> io::Result<u64> {
        let (mut low, mut high) = (self.0.log.purged_index().unwrap_or(0), self.0.applied().unwrap_or(0));
        while low < high {
            let middle = high - (high - low) / 2;
            match self.0.log.entries(middle..middle + 1)?.first() {
                Some(entry) if entry.log_id.committed_leader_id().term > term => high = middle - 1,
                _ => low = middle,
            }
        }
        Ok(low)
    }
}
