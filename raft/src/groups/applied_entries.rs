//! Reads the applied entries of a shard's log, for consumers such as `remote_write`.

use std::io;

use bytes::Bytes;

use crate::groups::group::Group;
use crate::types::EntryPayload;

/// An applied entry of a shard.
pub struct AppliedEntry {
    pub index: u64,
    /// The entry's batches, joined as `storage::batch::parts` expects them; `None` for Raft's own entries.
    pub batches: Option<Bytes>,
}

/// The next applied entries after the index `after`, without gaps, up to the size of one read. Empty when they have been purged.
pub fn applied_entries(group: &Group, after: u64) -> io::Result<Vec<AppliedEntry>> {
    let entries = group.log.entries(after + 1..group.applied().unwrap_or(0) + 1)?;
    // Checked after reading, because a purge can happen at any moment.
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
