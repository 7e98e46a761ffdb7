//! Atomic write batches, and their decoding for the in-memory disk.
//!
//! The Raft log changes the default family only, and its batches are built in RocksDB's own form, which needs no open instance: eight bytes
//! of sequence, four of count, then records. A record is a tag and its slices, each with its length as a varint before it (RocksDB,
//! `db/write_batch.cc`). Only the records of the default family are known here.

use std::sync::Arc;

use rocksdb::WriteBatch;

use super::FAMILY_DEFAULT;
use crate::fault::{Result, StorageError};

const HEADER_BYTES: usize = 12;
const TAG_DELETE: u8 = 0x0;
const TAG_PUT: u8 = 0x1;
const TAG_DELETE_RANGE: u8 = 0xF;

/// One change of one family.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub family: &'static str,
    pub action: Action,
}

#[derive(Clone, Debug)]
pub(crate) enum Action {
    Put(Vec<u8>, Arc<[u8]>),
    Delete(Vec<u8>),
    DeleteRange(Vec<u8>, Vec<u8>),
}

/// Changes that are applied together.
#[derive(Default)]
pub(crate) struct Batch {
    /// Changes of the default family, in RocksDB's form.
    pub(super) inner: WriteBatch,
    /// Changes of other families, and how many bytes they are.
    pub(super) changes: Vec<Change>,
    changes_bytes: usize,
}

impl Batch {
    /// Sets a key of the default family.
    pub fn put_default(&mut self, key: &[u8], value: &[u8]) {
        self.inner.put(key, value);
    }

    /// Deletes a key of the default family.
    #[cfg(test)]
    pub fn delete_default(&mut self, key: &[u8]) {
        self.inner.delete(key);
    }

    /// Deletes `from..to` of the default family.
    pub fn delete_range_default(&mut self, from: &[u8], to: &[u8]) {
        self.inner.delete_range(from, to);
    }

    /// Sets a key of a named family.
    pub fn put(&mut self, family: &'static str, key: &[u8], value: &[u8]) {
        self.change(family, Action::Put(key.to_vec(), Arc::from(value)), key.len() + value.len());
    }

    /// Deletes a key of a named family.
    pub fn delete(&mut self, family: &'static str, key: &[u8]) {
        self.change(family, Action::Delete(key.to_vec()), key.len());
    }

    /// Deletes `from..to` of a named family.
    pub fn delete_range(&mut self, family: &'static str, from: &[u8], to: &[u8]) {
        self.change(family, Action::DeleteRange(from.to_vec(), to.to_vec()), from.len() + to.len());
    }

    /// Size of the batch so far, in bytes.
    pub fn bytes(&self) -> usize {
        self.inner.size_in_bytes() + self.changes_bytes
    }

    /// All changes; for a disk in memory.
    pub(super) fn into_changes(self) -> Result<Vec<Change>> {
        let of_default = actions(self.inner.data())?.into_iter().map(|action| Change { family: FAMILY_DEFAULT, action });
        Ok(of_default.chain(self.changes).collect())
    }

    fn change(&mut self, family: &'static str, action: Action, bytes: usize) {
        self.changes.push(Change { family, action });
        self.changes_bytes += bytes;
    }
}

/// What a batch does to the default family, in its order.
fn actions(batch: &[u8]) -> Result<Vec<Action>> {
    let mut rest = batch.get(HEADER_BYTES..).unwrap_or_default();
    let mut actions = Vec::new();
    while let Some((&tag, body)) = rest.split_first() {
        rest = body;
        actions.push(match tag {
            TAG_DELETE => Action::Delete(slice(&mut rest)?.to_vec()),
            TAG_PUT => Action::Put(slice(&mut rest)?.to_vec(), Arc::from(slice(&mut rest)?)),
            TAG_DELETE_RANGE => Action::DeleteRange(slice(&mut rest)?.to_vec(), slice(&mut rest)?.to_vec()),
            _ => return Err(StorageError::corrupt("batch", format!("record with tag {tag}"))),
        });
    }
    Ok(actions)
}

fn slice<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8]> {
    let short = || StorageError::corrupt("batch", "a slice ends early");
    let mut length = 0usize;
    for shift in (0..35).step_by(7) {
        let (&byte, after) = rest.split_first().ok_or_else(short)?;
        *rest = after;
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            let (slice, after) = rest.split_at_checked(length).ok_or_else(short)?;
            *rest = after;
            return Ok(slice);
        }
    }
    Err(short())
}
