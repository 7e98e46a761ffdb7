//! The encoding of the log's keys and values.

use bytes::Bytes;

use super::LogEntry;
use crate::fault::{Result, StorageError};

pub(super) const KIND_META: u8 = 0;
pub(super) const KIND_PURGED: u8 = 1;
pub(super) const KIND_ENTRY: u8 = 2;
pub(super) const KIND_PART: u8 = 3;

pub(super) fn group_key(kind: u8, group: u64) -> [u8; 9] {
    let mut key = [kind; 9];
    key[1..].copy_from_slice(&group.to_be_bytes());
    key
}

/// The first key after all keys of this kind and group.
pub(super) fn group_end(kind: u8, group: u64) -> [u8; 9] {
    match group.checked_add(1) {
        Some(next) => group_key(kind, next),
        None => group_key(kind + 1, 0),
    }
}

pub(super) fn entry_key(group: u64, index: u64) -> [u8; 17] {
    let mut key = [KIND_ENTRY; 17];
    key[1..9].copy_from_slice(&group.to_be_bytes());
    key[9..].copy_from_slice(&index.to_be_bytes());
    key
}

pub(super) fn part_key(group: u64, number: u64) -> [u8; 17] {
    let mut key = entry_key(group, number);
    key[0] = KIND_PART;
    key
}

pub(super) fn meta_key(group: u64, name: &str) -> Vec<u8> {
    let mut key = group_key(KIND_META, group).to_vec();
    key.extend_from_slice(name.as_bytes());
    key
}

pub(super) fn group_of(key: &[u8]) -> Result<u64> {
    let bytes = key.get(1..9).and_then(|bytes| bytes.try_into().ok());
    let bytes = bytes.ok_or_else(|| StorageError::corrupt("log key", format!("{key:02x?}")))?;
    Ok(u64::from_be_bytes(bytes))
}

pub(super) fn entry_checksum_seed(group: u64, index: u64, term: u64) -> u32 {
    let mut identity = [0; 24];
    identity[..8].copy_from_slice(&group.to_be_bytes());
    identity[8..16].copy_from_slice(&index.to_be_bytes());
    identity[16..].copy_from_slice(&term.to_be_bytes());
    crc32c::crc32c(&identity)
}

fn split_checksum<'a>(value: &'a [u8], what: &'static str) -> Result<(u32, &'a [u8])> {
    let (checksum, rest) = value.split_first_chunk::<4>().ok_or_else(|| StorageError::corrupt(what, format!("{} bytes", value.len())))?;
    Ok((u32::from_be_bytes(*checksum), rest))
}

/// A metadata value or a part, if its checksum matches.
pub(super) fn check_meta<'a>(key: &[u8], value: &'a [u8]) -> Result<&'a [u8]> {
    let (checksum, payload) = split_checksum(value, "meta value")?;
    if checksum != crc32c::crc32c_append(crc32c::crc32c(key), payload) {
        return Err(StorageError::corrupt("meta value", String::from_utf8_lossy(key.get(9..).unwrap_or_default())));
    }
    Ok(payload)
}

pub(super) fn decode_entry(group: u64, key: &[u8], value: &[u8]) -> Result<LogEntry> {
    let index = key.get(9..17).and_then(|bytes| bytes.try_into().ok());
    let index = index.map(u64::from_be_bytes);
    let index = index.ok_or_else(|| StorageError::corrupt("log key", format!("{key:02x?}")))?;
    let damaged = || StorageError::corrupt("log entry", format!("{index} of group {group}"));
    let (checksum, rest) = split_checksum(value, "log entry")?;
    let (term, payload) = rest.split_first_chunk::<8>().ok_or_else(damaged)?;
    let term = u64::from_be_bytes(*term);
    if checksum != crc32c::crc32c_append(entry_checksum_seed(group, index, term), payload) {
        return Err(damaged());
    }
    let payload = Bytes::copy_from_slice(payload);
    Ok(LogEntry { index, term, payload })
}
