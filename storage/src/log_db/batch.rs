//! Changes to the log, collected until they are written together.

use std::ops::Range;

use super::keys::{
    KIND_ENTRY, KIND_META, KIND_PART, KIND_PURGED, entry_checksum_seed, entry_key, group_end, group_key, meta_key, part_key,
};
use crate::log_db::high_water::Mark;
use crate::rocks::Batch;

/// Changes to the log that are applied together.
#[derive(Default)]
pub struct LogBatch {
    pub(super) inner: Batch,
    scratch: Vec<u8>,
    pub(super) marks: Vec<(u64, MarkChange)>,
    pub(super) purges: bool,
    pub(super) removes: bool,
}

/// How a batch changes the high-water mark of one group.
pub(super) enum MarkChange {
    /// An entry was put.
    Reached(Mark),
    /// Entries from this index on were removed.
    CutFrom(u64),
    /// The group was dropped.
    Forgotten,
}

impl LogBatch {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends (or replaces) one entry. Within a group, entries of one batch come in index order.
    /// `parts` are concatenated, so that a header needs no copy of the payload.
    pub fn put_entry(&mut self, group: u64, index: u64, term: u64, parts: &[&[u8]]) {
        let mut checksum = entry_checksum_seed(group, index, term);
        self.scratch.clear();
        self.scratch.extend_from_slice(&[0; 4]);
        self.scratch.extend_from_slice(&term.to_be_bytes());
        for part in parts {
            checksum = crc32c::crc32c_append(checksum, part);
            self.scratch.extend_from_slice(part);
        }
        self.scratch[..4].copy_from_slice(&checksum.to_be_bytes());
        self.inner.put_default(&entry_key(group, index), &self.scratch);
        self.marks.push((group, MarkChange::Reached(Mark { index, term })));
    }

    /// Removes the entries from `from` on (a follower whose tail conflicts with the leader's).
    pub fn truncate_entries(&mut self, group: u64, from: u64) {
        self.remove(&entry_key(group, from), &group_end(KIND_ENTRY, group));
        self.marks.push((group, MarkChange::CutFrom(from)));
    }

    /// Removes the entries up to and including `upto`, and records that they were purged.
    pub fn purge_entries(&mut self, group: u64, upto: u64) {
        self.remove(&entry_key(group, 0), &entry_key(group, upto + 1));
        self.inner.put_default(&group_key(KIND_PURGED, group), &upto.to_be_bytes());
        self.purges = true;
    }

    /// Sets a metadata value of a group (vote, committed index, marker, …).
    pub fn put_meta(&mut self, group: u64, name: &str, value: &[u8]) {
        self.put_checked(&meta_key(group, name), value);
    }

    /// Sets one numbered part of a value that is too large for one batch.
    pub fn put_part(&mut self, group: u64, number: u64, value: &[u8]) {
        self.put_checked(&part_key(group, number), value);
    }

    /// Removes all parts of a group except these.
    pub fn keep_parts(&mut self, group: u64, kept: Range<u64>) {
        self.remove(&group_key(KIND_PART, group), &part_key(group, kept.start));
        self.remove(&part_key(group, kept.end), &group_end(KIND_PART, group));
    }

    fn remove(&mut self, from: &[u8], to: &[u8]) {
        self.inner.delete_range_default(from, to);
        self.removes = true;
    }

    fn put_checked(&mut self, key: &[u8], value: &[u8]) {
        let checksum = crc32c::crc32c_append(crc32c::crc32c(key), value);
        self.scratch.clear();
        self.scratch.extend_from_slice(&checksum.to_be_bytes());
        self.scratch.extend_from_slice(value);
        self.inner.put_default(key, &self.scratch);
    }

    /// Removes the entries, metadata, purged index and high-water mark of a group, but not its parts.
    pub fn drop_group(&mut self, group: u64) {
        for kind in [KIND_META, KIND_PURGED, KIND_ENTRY] {
            self.remove(&group_key(kind, group), &group_end(kind, group));
        }
        self.marks.push((group, MarkChange::Forgotten));
    }

    /// Size of the batch so far, in bytes.
    pub fn bytes(&self) -> usize {
        self.inner.bytes()
    }
}
