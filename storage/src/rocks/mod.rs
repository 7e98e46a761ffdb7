//! The only module that uses RocksDB (ARCHITECTURE.md, decision 1).
//!
//! A node has two instances. *log* writes through a write-ahead log that is flushed manually, so that
//! one `fdatasync` serves all groups. *state* has no write-ahead log: its bulk arrives as finished
//! SST files, and whatever a crash loses is restored by replaying the Raft log.
//!
//! The rest of the crate sees families (column families) by name, batches, forward scans, and
//! writers of sorted files; nothing of the `rocksdb` crate leaks out of this folder. A simulation has a
//! [`MemoryDisk`] in RocksDB's place, and everything above is the same code.

mod batch;
pub mod memory_disk;
pub mod block_reads;
mod delete_scheduler;
mod family;
mod instance;

use std::ops::{Deref, Range};
use std::path::Path;

use crate::disk::temporary_file::TemporaryFile;
use crate::fault::Result;
pub(crate) use batch::Batch;
use instance::Instance;
use memory_disk::MemoryDisk;

/// The family every instance has.
pub(crate) const FAMILY_DEFAULT: &str = "default";

/// Sizes of the *log* instance.
#[derive(Clone, Debug)]
pub(crate) struct LogTuning {
    /// Write-ahead log kept before memtables are forced out, in bytes. Bounds the time to reopen.
    pub wal_bytes_max: u64,
    /// One memtable, in bytes. Entries that are purged before it fills up never reach an SST file.
    pub memtable_bytes: usize,
    /// Whether opening leaves the write-ahead log as it is, and does not write its content to an SST file.
    pub keeps_wal_on_open: bool,
    /// The rate at which obsolete files are freed.
    pub delete_bytes_per_second: i64,
    /// Tables kept open.
    pub open_files_max: i32,
}

/// Sizes of the *state* instance.
#[derive(Clone, Debug)]
pub(crate) struct StateTuning {
    /// Uncompressed blocks kept in memory, in bytes.
    pub block_cache_bytes: usize,
    /// Tables kept open.
    pub open_files_max: i32,
}

/// Whether a batch passes through the write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durability {
    /// Into the write-ahead log's buffer; durable after `sync_wal`.
    Logged,
    /// Into the memtable only; durable after `flush`.
    Unlogged,
}

/// Whether a scan leaves what it read in the block cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caching {
    /// Queries: the next one probably wants the same blocks.
    Fill,
    /// One pass over everything (compaction, snapshots) must not push the hot blocks out.
    Bypass,
    /// As `Bypass`, and keys in deleted ranges are returned too while a file has them. Scrubbing must read what a compaction would read.
    BypassWithDeleted,
}

/// An open instance.
pub(crate) struct Rocks(Box<dyn Database>);

impl Rocks {
    /// Opens (or creates) the *log* instance: everything lives in the default family, so no idle
    /// family can pin old write-ahead logs.
    pub fn open_log(path: &Path, tuning: &LogTuning) -> Result<Self> {
        Ok(Self(Box::new(Instance::open_log(path, tuning)?)))
    }

    /// Opens (or creates) the *state* instance with all families it has.
    pub fn open_state(path: &Path, tuning: &StateTuning) -> Result<Self> {
        Ok(Self(Box::new(Instance::open_state(path, tuning)?)))
    }

    /// Opens (or creates) either of them in memory.
    pub fn open_in_memory(disk: &MemoryDisk) -> Result<Self> {
        let store = disk.open();
        store.create_family(FAMILY_DEFAULT)?;
        Ok(Self(Box::new(store)))
    }

    /// Calls `each` with the keys and values of `from..to` until it returns false, and then returns false. Unlike a scan, this may take
    /// hours without keeping replaced files on disk. It may see concurrent changes, and ends early if the family is dropped.
    pub fn read_slowly(
        &self,
        family: &str,
        (from, to): (&[u8], Option<&[u8]>),
        caching: Caching,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<bool> {
        const SCAN_BYTES_MAX: usize = 16 << 20;
        let mut next = Some(from.to_vec());
        while let Some(from) = next.take().filter(|_| self.has_family(family)) {
            let (mut scan, mut bytes) = (self.scan(family, &from, to, caching)?, 0);
            while let Some((key, value)) = scan.item()? {
                if bytes >= SCAN_BYTES_MAX {
                    next = Some(key.to_vec());
                    break;
                }
                bytes += key.len() + value.len();
                if !each(key, value)? {
                    return Ok(false);
                }
                scan.advance();
            }
        }
        Ok(true)
    }
}

impl Deref for Rocks {
    type Target = dyn Database;

    fn deref(&self) -> &(dyn Database + 'static) {
        &*self.0
    }
}

/// The operations of an instance, on disk and in memory.
pub(crate) trait Database: Send + Sync {
    /// Names of the families whose name starts with `prefix`, as RocksDB's manifest has them.
    fn families(&self, prefix: &str) -> Result<Vec<String>>;

    /// Whether a family of this name is open.
    fn has_family(&self, name: &str) -> bool;

    /// Creates those of the distinct families that do not exist. Each call that creates any takes time in proportion to all families.
    fn create_families(&self, names: &[&str]) -> Result<()>;

    /// Creates a family unless it exists.
    fn create_family(&self, name: &str) -> Result<()> {
        self.create_families(&[name])
    }

    /// Drops a family and, once no iterator holds them, its files.
    fn drop_family(&self, name: &str) -> Result<()>;

    /// Drops a family unless it has files. None are added meanwhile.
    fn drop_empty_family(&self, name: &str) -> Result<()>;

    /// The value of one key.
    fn get(&self, family: &str, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// The sequence number of the last write since the database was created. It is lower after a recovery that lost writes. The in-memory
    /// disk has none.
    fn last_write(&self) -> u64;

    /// Applies a batch atomically.
    fn write(&self, batch: Batch, durability: Durability) -> Result<()>;

    /// Makes everything written through the write-ahead log durable: one `fdatasync`.
    fn sync_wal(&self) -> Result<()>;

    /// Writes a family's memtable to an SST file and waits for it.
    fn flush(&self, family: &str) -> Result<()>;

    /// A forward scan over `from..to` of one family (to the family's end without `to`).
    fn scan(&self, family: &str, from: &[u8], to: Option<&[u8]>, caching: Caching) -> Result<Scan<'_>>;

    /// The last key and value in `from..to` of one family.
    fn last(&self, family: &str, from: &[u8], to: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>>;

    /// Adds finished SST files to a family by moving them in; durable when it returns.
    fn ingest(&self, family: &str, files: Vec<TemporaryFile>) -> Result<()>;

    /// Writes a checkpoint of everything written so far into `directory`, which must not exist. On the same file system, files are linked
    /// instead of copied.
    fn checkpoint(&self, directory: &Path) -> Result<()>;

    /// Removes at once all SST files that lie wholly in `from..to`. Keys in files that reach beyond
    /// the range stay, and so do files of level 0.
    fn remove_files(&self, family: &str, from: &[u8], to: &[u8]) -> Result<()>;

    /// Rewrites the files of `from..to`, so that what was deleted in them frees its space.
    fn compact(&self, family: &str, from: &[u8], to: &[u8]) -> Result<()>;

    /// Turns the background compaction of a family on or off.
    fn set_auto_compaction(&self, family: &str, is_on: bool) -> Result<()>;

    /// A writer of one sorted file, for a later `ingest`.
    fn sorted_file(&self, file: TemporaryFile) -> Result<SortedFile<'_>>;

    /// The SST files of the families with this prefix. They are not read, so damaged ones are listed too.
    fn tables(&self, family_prefix: &str) -> Result<Vec<KeysAndBytes>>;

    /// Bytes of all live SST files, by family prefix.
    fn table_bytes(&self, family_prefix: &str) -> Result<u64>;

    /// The approximate bytes of these ranges in SST files; deleted keys count until their files are rewritten.
    fn range_bytes(&self, family: &str, ranges: &[Range<Vec<u8>>]) -> Result<u64>;
}

/// The first and the last key of an SST file, and how many bytes it has.
pub(crate) type KeysAndBytes = (Vec<u8>, Vec<u8>, u64);

/// A position that moves forward through a family.
pub(crate) type Scan<'a> = Box<dyn Position + 'a>;

/// See [`Scan`].
pub(crate) trait Position {
    /// The entry at the position, or `None` at the end of the range.
    fn item(&self) -> Result<Option<(&[u8], &[u8])>>;

    /// Moves to the next entry. Call only while `item` returns `Some`.
    fn advance(&mut self);

    /// Moves to the first entry at or after `key`.
    fn seek(&mut self, key: &[u8]);
}

/// One sorted file being written, outside the database until it is ingested.
pub(crate) type SortedFile<'a> = Box<dyn SortedFileWriter + 'a>;

/// See [`SortedFile`].
pub(crate) trait SortedFileWriter {
    /// Appends an entry; keys must rise strictly.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()>;

    /// Closes and syncs the file; it is removed unless it is ingested. A file without entries cannot be finished.
    fn finish(self: Box<Self>) -> Result<TemporaryFile>;
}

#[cfg(test)]
mod tests;
