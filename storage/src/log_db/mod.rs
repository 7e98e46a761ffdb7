//! The *log* instance: the Raft log and Raft's metadata, for all groups of a node.
//!
//! One RocksDB instance whose write-ahead log is flushed manually. `write` puts a batch into the
//! memtable and the log's buffer (readable at once, not durable), `sync` makes everything written so
//! far durable with one `fdatasync`, whichever groups it came from.
//!
//! Keys, big-endian, in one family so that no idle family pins old write-ahead logs:
//! `0 group name` → meta value; `1 group` → purged index; `2 group index` → crc32c, term, payload;
//! `3 group number` → part of a large value.
//!
//! Invariants:
//! - The checksum of an entry covers (group, index, term, payload), so an entry that turns up under a
//!   wrong key is as corrupt as one with a flipped bit.
//! - The high-water mark on disk never lies beyond what was synced (see `high_water`).
//! - After one failed write or sync the instance refuses everything: the state on disk is unknown, and another `fdatasync` could succeed
//!   although the kernel has dropped the pages.
//!
//! It does not order the writes of several threads (there is one writer), and does not cache recent entries.

pub mod high_water;
mod keys;
mod batch;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::disk::damage;
use crate::fault::{Result, StorageError};
use crate::log_db::high_water::{HighWater, HighWaterMarks, Mark};
use crate::rocks::memory_disk::MemoryDisk;
use crate::rocks::{Caching, Durability, FAMILY_DEFAULT, LogTuning, Rocks};
use crate::waiting::block_in_place;

pub use batch::LogBatch;
use batch::MarkChange;
use keys::{
    KIND_ENTRY, KIND_META, KIND_PART, KIND_PURGED, check_meta, decode_entry, entry_key, group_end, group_key, group_of, meta_key, part_key,
};

/// Sizes and times of the log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Write-ahead log kept before memtables are forced to SST files, in bytes. It bounds the time to
    /// reopen. Default 512 MiB.
    pub wal_bytes_max: u64,
    /// Size of one memtable, in bytes. Default 128 MiB: at a few MB/s entries are mostly purged while
    /// still in memory, or written to an SST file once.
    pub memtable_bytes: usize,
    /// The minimum time between two syncs of the high-water mark. Default 250 ms.
    pub high_water_interval: Duration,
    /// The minimum bytes of purged entries on disk for which `reclaim` rewrites files. Default 8 MiB.
    pub reclaim_bytes_min: u64,
    /// For a disk that is nearly full: opening writes no second copy of the write-ahead log. Default false.
    pub keeps_wal_on_open: bool,
    /// The rate at which obsolete files are freed, so that syncs get their turn. Default 256 MiB: more than flushes can write.
    pub delete_bytes_per_second: i64,
    /// Files of the database kept open. Default 512.
    pub open_files_max: i32,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            wal_bytes_max: 512 << 20,
            memtable_bytes: 128 << 20,
            high_water_interval: Duration::from_millis(250),
            reclaim_bytes_min: 8 << 20,
            keeps_wal_on_open: false,
            delete_bytes_per_second: 256 << 20,
            open_files_max: 512,
        }
    }
}

/// One entry as it was put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Its index in the group's log.
    pub index: u64,
    /// The term given with it.
    pub term: u64,
    /// The caller's bytes.
    pub payload: Bytes,
}

/// A group whose log on disk is shorter than, or differs from, what was once synced. The node must
/// not vote in it: wipe the replica and rejoin under a new id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShortenedLog {
    /// The group.
    pub group: u64,
    /// What the high-water mark says.
    pub expected: Mark,
    /// The last entry (or purged index, with term 0) that is really there.
    pub found: Option<Mark>,
}

/// The log of all groups of this node.
pub struct LogDb {
    rocks: Rocks,
    options: LogOptions,
    poison: OnceLock<String>,
    pending: Mutex<PendingMarks>,
    /// Bytes written since `reclaim` last flushed, and that count at the last purge.
    unflushed_bytes: AtomicU64,
    purgeable_bytes: AtomicU64,
    /// The size of the tables when `reclaim` last found too little to free; 0 after anything was removed.
    checked_bytes: AtomicU64,
    /// None in memory.
    directory: Option<PathBuf>,
}

/// Marks that have yet to be written to the high-water file.
struct PendingMarks {
    file: HighWater,
    written: BTreeMap<u64, Mark>,
    /// Counts the batches that truncated a log; marks that were read before one must not be saved after it.
    shortenings: u64,
    saved_at: Instant,
}

impl LogDb {
    /// Opens the log in `directory`, creating it when there is none, and recovers what was synced.
    ///
    /// Errors: `Corrupt` when recovery finds damage other than an unfinished tail, when it recovers less than was synced, and
    /// when damage was found before the last stop.
    pub fn open(directory: &Path, options: LogOptions) -> Result<Self> {
        let tuning = LogTuning {
            wal_bytes_max: options.wal_bytes_max,
            memtable_bytes: options.memtable_bytes,
            keeps_wal_on_open: options.keeps_wal_on_open,
            delete_bytes_per_second: options.delete_bytes_per_second,
            open_files_max: options.open_files_max,
        };
        damage::refuse_noted(directory)?;
        let mut log = Self::over(Rocks::open_log(directory, &tuning)?, HighWater::open(directory)?, options)?;
        log.directory = Some(directory.to_path_buf());
        Ok(log)
    }

    /// Opens the log on a disk in memory.
    pub fn open_in_memory(disk: &MemoryDisk, options: LogOptions) -> Result<Self> {
        Self::over(Rocks::open_in_memory(disk)?, HighWater::open_in_memory(disk)?, options)
    }

    fn over(rocks: Rocks, file: HighWater, options: LogOptions) -> Result<Self> {
        let (synced, found) = (file.durable().last_write, rocks.last_write());
        if found < synced {
            return Err(StorageError::corrupt("log", format!("it ends with write {found}, but write {synced} had been synced")));
        }
        let written = file.durable().marks.clone();
        let pending = Mutex::new(PendingMarks { file, written, shortenings: 0, saved_at: Instant::now() });
        let (unflushed_bytes, purgeable_bytes, checked_bytes) = Default::default();
        Ok(Self { rocks, options, poison: OnceLock::new(), pending, unflushed_bytes, purgeable_bytes, checked_bytes, directory: None })
    }

    /// Applies a batch: readable when it returns, durable after the next `sync`.
    pub fn write(&self, batch: LogBatch) -> Result<()> {
        self.check_poison()?;
        let marks = self.poisoning(self.resolve_marks(&batch.marks))?;
        self.poisoning(self.lower_marks(&batch.marks))?;
        let bytes = batch.bytes() as u64;
        self.poisoning(self.rocks.write(batch.inner, Durability::Logged))?;
        let unflushed = self.unflushed_bytes.fetch_add(bytes, Ordering::Relaxed);
        if batch.removes {
            self.checked_bytes.store(0, Ordering::Release);
        }
        if batch.purges {
            self.purgeable_bytes.store(unflushed, Ordering::Relaxed);
        }
        let mut pending = self.pending.lock();
        for (group, mark) in marks {
            match mark {
                Some(mark) => pending.written.insert(group, mark),
                None => pending.written.remove(&group),
            };
        }
        Ok(())
    }

    /// The log's directory; `None` in memory.
    pub fn directory(&self) -> Option<&Path> {
        self.directory.as_deref()
    }

    /// Makes everything written before this call durable, for all groups, with one `fdatasync`.
    pub fn sync(&self) -> Result<()> {
        self.check_poison()?;
        let (covered, shortenings, saved_at) = {
            let pending = self.pending.lock();
            (HighWaterMarks { marks: pending.written.clone(), last_write: self.rocks.last_write() }, pending.shortenings, pending.saved_at)
        };
        self.poisoning(self.rocks.sync_wal())?;
        let mut pending = self.pending.lock();
        if pending.shortenings != shortenings || pending.saved_at != saved_at {
            return Ok(());
        }
        let saved = match pending.saved_at.elapsed() >= self.options.high_water_interval {
            true => {
                pending.saved_at = Instant::now();
                pending.file.replace(covered)
            }
            false => pending.file.note(covered),
        };
        drop(pending);
        self.poisoning(saved)
    }

    /// Writes a checkpoint of the log into `directory`, which must not exist. Make it before that of the state: the state is then the newer
    /// one, and replay skips what it already has.
    pub fn checkpoint(&self, directory: &Path) -> Result<()> {
        self.sync()?;
        // No mark may be newer than the image of the log, so none is written meanwhile.
        let pending = self.pending.lock();
        self.rocks.checkpoint(directory)?;
        pending.file.copy_to(directory)
    }

    /// Entries of `range` in index order, at least one if there is one, then while their payloads sum
    /// up to at most `bytes_max`. Stops at the first index that is missing.
    ///
    /// Errors: `Corrupt` when a checksum does not match.
    pub fn read_entries(&self, group: u64, range: Range<u64>, bytes_max: usize) -> Result<Vec<LogEntry>> {
        // Raft reads on the threads that carry heartbeats, and old entries are in no cache.
        self.record_damage(block_in_place(|| self.scan_entries(group, range.clone(), bytes_max)))
    }

    fn scan_entries(&self, group: u64, range: Range<u64>, bytes_max: usize) -> Result<Vec<LogEntry>> {
        let mut entries = Vec::new();
        if range.is_empty() {
            return Ok(entries);
        }
        let (from, to) = (entry_key(group, range.start), entry_key(group, range.end));
        let mut scan = self.rocks.scan(FAMILY_DEFAULT, &from, Some(&to), Caching::Bypass)?;
        let mut bytes = 0;
        let mut expected = range.start;
        while let Some((key, value)) = scan.item()? {
            let entry = decode_entry(group, key, value)?;
            bytes += entry.payload.len();
            if entry.index != expected || (bytes > bytes_max && !entries.is_empty()) {
                break;
            }
            expected += 1;
            entries.push(entry);
            scan.advance();
        }
        Ok(entries)
    }

    /// The first entry still there.
    pub fn first_entry(&self, group: u64) -> Result<Option<LogEntry>> {
        let from = entry_key(group, self.purged(group)?.map_or(0, |purged| purged + 1));
        let to = group_end(KIND_ENTRY, group);
        let scan = self.rocks.scan(FAMILY_DEFAULT, &from, Some(&to), Caching::Bypass)?;
        let first = scan.item()?;
        first.map(|(key, value)| decode_entry(group, key, value)).transpose()
    }

    /// The last entry.
    pub fn last_entry(&self, group: u64) -> Result<Option<LogEntry>> {
        let (from, to) = (entry_key(group, 0), group_end(KIND_ENTRY, group));
        let last = self.rocks.last(FAMILY_DEFAULT, &from, &to)?;
        last.map(|(key, value)| decode_entry(group, &key, &value)).transpose()
    }

    /// The index up to which (inclusive) entries were purged, if ever.
    pub fn purged(&self, group: u64) -> Result<Option<u64>> {
        let Some(value) = self.rocks.get(FAMILY_DEFAULT, &group_key(KIND_PURGED, group))? else {
            return Ok(None);
        };
        let bytes = value.try_into().map_err(|_| StorageError::corrupt("purged index", format!("of group {group}")))?;
        Ok(Some(u64::from_be_bytes(bytes)))
    }

    /// A metadata value stored with `LogBatch::put_meta`.
    pub fn get_meta(&self, group: u64, name: &str) -> Result<Option<Bytes>> {
        self.record_damage(self.find_checked(&meta_key(group, name)))
    }

    /// A part stored with `LogBatch::put_part`.
    pub fn get_part(&self, group: u64, number: u64) -> Result<Option<Bytes>> {
        self.record_damage(self.find_checked(&part_key(group, number)))
    }

    fn find_checked(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let Some(value) = self.rocks.get(FAMILY_DEFAULT, key)? else { return Ok(None) };
        Ok(Some(Bytes::copy_from_slice(check_meta(key, &value)?)))
    }

    /// All groups that have a meta value, an entry or a purged index.
    pub fn groups(&self) -> Result<BTreeSet<u64>> {
        let mut groups = BTreeSet::new();
        for kind in [KIND_META, KIND_PURGED, KIND_ENTRY] {
            let mut scan = self.rocks.scan(FAMILY_DEFAULT, &[kind], Some(&[kind + 1]), Caching::Bypass)?;
            while let Some((key, _)) = scan.item()? {
                let group = group_of(key)?;
                groups.insert(group);
                scan.seek(&group_end(kind, group));
            }
        }
        Ok(groups)
    }

    /// Compares every group with its high-water mark. Call once after opening, before voting.
    pub fn check_high_water(&self) -> Result<Vec<ShortenedLog>> {
        let marks = self.pending.lock().file.durable().marks.clone();
        let mut shortened = Vec::new();
        for (group, expected) in marks {
            let last = self.last_entry(group)?.map(|entry| Mark { index: entry.index, term: entry.term });
            let purged = self.purged(group)?.map(|index| Mark { index, term: 0 });
            let found = last.into_iter().chain(purged).max_by_key(|mark| mark.index);
            if !self.reaches(group, expected, found)? {
                shortened.push(ShortenedLog { group, expected, found });
            }
        }
        Ok(shortened)
    }

    /// Frees the disk space of purged entries once they take twice as much as the remaining ones, or sooner if space `is_scarce`; otherwise
    /// it is cheap. The remaining entries are copied, so nothing is done if they would take more than half of `free_bytes`. Call it
    /// periodically, from any thread but the log's writer.
    pub fn reclaim(&self, free_bytes: u64, is_scarce: bool) -> Result<()> {
        self.check_poison()?;
        // Purged entries stay in the memtable and in the write-ahead log until a flush, which writes only those that are left.
        // A long log is not flushed early: its purged entries are in SST files, and more small files would cause more compactions.
        let in_memory = |bytes: &AtomicU64| bytes.load(Ordering::Relaxed).min(self.options.memtable_bytes as u64);
        let is_worth_it = in_memory(&self.purgeable_bytes) >= self.options.reclaim_bytes_min.max(self.table_bytes()?);
        if is_worth_it && free_bytes / 2 >= in_memory(&self.unflushed_bytes) {
            [&self.unflushed_bytes, &self.purgeable_bytes].iter().for_each(|bytes| bytes.store(0, Ordering::Relaxed));
            self.rocks.flush(FAMILY_DEFAULT)?;
        }
        let all = self.table_bytes()?;
        // The check reads from every table.
        let is_checked = self.checked_bytes.swap(all, Ordering::AcqRel) == all && !is_scarce;
        if is_checked || all < self.options.reclaim_bytes_min {
            return Ok(());
        }
        let kept_bytes = self.kept_bytes().inspect_err(|_| self.checked_bytes.store(0, Ordering::Release))?;
        let worth = if is_scarce { 0 } else { 2 * kept_bytes };
        if all.saturating_sub(kept_bytes) < worth.max(self.options.reclaim_bytes_min) {
            return Ok(());
        }
        self.checked_bytes.store(0, Ordering::Release);
        if free_bytes / 2 < kept_bytes {
            return Ok(());
        }
        self.rocks.compact(FAMILY_DEFAULT, &[KIND_ENTRY], &[KIND_PART + 1])
    }

    fn kept_bytes(&self) -> Result<u64> {
        let mut kept = Vec::new();
        for group in self.groups()? {
            let first = self.purged(group)?.map_or(0, |purged| purged + 1);
            kept.push(entry_key(group, first).to_vec()..group_end(KIND_ENTRY, group).to_vec());
            // Parts are numbered upwards, so those that were removed lie before the first.
            let end = group_end(KIND_PART, group);
            let parts = self.rocks.scan(FAMILY_DEFAULT, &part_key(group, 0), Some(&end), Caching::Bypass)?;
            kept.extend(parts.item()?.map(|(first, _)| first.to_vec()..end.to_vec()));
        }
        self.rocks.range_bytes(FAMILY_DEFAULT, &kept)
    }

    /// Bytes of SST files (the write-ahead log, at most `wal_bytes_max`, comes on top).
    pub fn table_bytes(&self) -> Result<u64> {
        self.rocks.table_bytes(FAMILY_DEFAULT)
    }

    fn reaches(&self, group: u64, expected: Mark, found: Option<Mark>) -> Result<bool> {
        let Some(found) = found else {
            return Ok(false);
        };
        if found.index < expected.index {
            return Ok(false);
        }
        // The same index with an older term would be a different history.
        let there = self.read_entries(group, expected.index..expected.index + 1, usize::MAX)?;
        Ok(there.first().is_none_or(|entry| entry.term >= expected.term))
    }

    /// The mark of each group that a batch touches, as it is after the batch.
    fn resolve_marks(&self, changes: &[(u64, MarkChange)]) -> Result<BTreeMap<u64, Option<Mark>>> {
        let mut marks: BTreeMap<u64, Option<Mark>> = BTreeMap::new();
        for (group, change) in changes {
            let before = marks.get(group).copied().unwrap_or_else(|| self.pending.lock().written.get(group).copied());
            let after = match *change {
                MarkChange::Reached(mark) => Some(mark),
                MarkChange::Forgotten => None,
                MarkChange::CutFrom(from) if before.is_none_or(|mark| mark.index < from) => before,
                MarkChange::CutFrom(0) => None,
                MarkChange::CutFrom(from) => self.last_through(*group, from - 1)?,
            };
            marks.insert(*group, after);
        }
        Ok(marks)
    }

    /// The mark of the entry at `index`, with term 0 if it was purged.
    fn last_through(&self, group: u64, index: u64) -> Result<Option<Mark>> {
        let entries = self.read_entries(group, index..index.saturating_add(1), usize::MAX)?;
        if let Some(entry) = entries.first() {
            return Ok(Some(Mark { index, term: entry.term }));
        }
        let purged = self.purged(group)?.filter(|purged| *purged >= index);
        Ok(purged.map(|_| Mark { index, term: 0 }))
    }

    /// A batch that truncates a log first removes its durable mark, so that a crash between the two is not mistaken for data loss. The next
    /// sync writes a new one.
    fn lower_marks(&self, changes: &[(u64, MarkChange)]) -> Result<()> {
        let mut pending = self.pending.lock();
        if changes.iter().all(|(_, change)| matches!(change, MarkChange::Reached(_))) {
            return Ok(());
        }
        let HighWaterMarks { mut marks, last_write } = pending.file.durable().clone();
        for (group, change) in changes {
            let (is_shortening, keeps_mark) = match change {
                MarkChange::Reached(_) => (false, true),
                MarkChange::CutFrom(from) => (true, marks.get(group).is_none_or(|mark| mark.index < *from)),
                MarkChange::Forgotten => (true, false),
            };
            pending.shortenings += u64::from(is_shortening);
            if !keeps_mark {
                marks.remove(group);
            }
        }
        pending.file.replace(HighWaterMarks { marks, last_write })
    }

    /// Reads everything, purged entries too, and verifies checksums. `pace` gets each piece's size and may sleep, or return false to stop.
    ///
    /// Errors: `Corrupt`, which is also recorded on disk, so that the next start refuses this log.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64) -> bool) -> Result<()> {
        self.record_damage(self.read_all(pace))
    }

    fn read_all(&self, pace: &mut dyn FnMut(u64) -> bool) -> Result<()> {
        let check = |key: &[u8], value: &[u8]| {
            match key.first() {
                Some(&KIND_ENTRY) => drop(decode_entry(group_of(key)?, key, value)?),
                Some(&(KIND_META | KIND_PART)) => drop(check_meta(key, value)?),
                _ => {}
            }
            Ok(pace((key.len() + value.len()) as u64))
        };
        self.rocks.read_slowly(FAMILY_DEFAULT, (&[], None), Caching::BypassWithDeleted, check).map(drop)
    }

    /// If the error is damage, records it on disk for the next start.
    fn record_damage<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(error) = &result
            && error.is_damage()
            && let Some(directory) = &self.directory
            && let Err(failed) = damage::leave_note(directory, &error.to_string())
        {
            tracing::error!(error = %failed, "failed to record that the log is damaged");
        }
        result
    }

    fn check_poison(&self) -> Result<()> {
        match self.poison.get() {
            Some(reason) => Err(StorageError::Poisoned(reason.clone())),
            None => Ok(()),
        }
    }

    /// After a failed write nothing more is written. A write also fails after a compaction has found damage.
    fn poisoning<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(error) = &result {
            let _first_reason_stays = self.poison.set(error.to_string());
        }
        self.record_damage(result)
    }
}

impl Drop for LogDb {
    /// A clean shutdown syncs and writes exact marks. A failure here loses nothing that was acknowledged.
    fn drop(&mut self) {
        if self.poison.get().is_some() || self.rocks.sync_wal().is_err() {
            return;
        }
        let last_write = self.rocks.last_write();
        let pending = self.pending.get_mut();
        let marks = pending.written.clone();
        if let Err(error) = pending.file.replace(HighWaterMarks { marks, last_write }) {
            tracing::warn!(%error, "failed to save the high-water mark on close");
        }
    }
}

#[cfg(test)]
mod tests;
