//! The log of a shard as those read it who hand its content on.

use std::io;

use bytes::Bytes;

use crate::groups::group::Group;
use crate::types::EntryPayload;

/// An applied entry of a shard.
pub struct AppliedEntry {
    pub index: u64,
    /// Joined, as `storage::batch::parts` takes them; `None` for entries of Raft itself.
    pub batches: Option<Bytes>,
}

/// The applied entries that follow the entry `after`, without a gap, as many as are read at once. None when the log is purged there.
pub fn applied_entries(group: &Group, after: u64) -> io::Result<Vec<AppliedEntry>> {
    let entries = group.log.entries(after + 1..group.applied().unwrap_or(0) + 1)?;
    // After reading: a purge may have come at any moment.
    if group.log.purged_index() > Some(after) {
        return Ok(Vec::new());
    }
    let entries = (after + 1..).zip(entries).map(|(index, entry)| {
        assert_eq!(entry.log_id.index(), index, "invariant: the log of group {} has a gap", group.id);
        match entry.payload {
            EntryPayload::Normal(payload) => AppliedEntry { index, batches: Some(payload.body) },
            EntryPayload::Blank | EntryPayload::Membership(_) => AppliedEntry { index, batches: None },
        }
    });
    Ok(entries.collect())
}
