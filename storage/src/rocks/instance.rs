//! Opens and configures the two RocksDB instances of a node.
//!
//! The log is hardly ever compacted, because its entries are soon purged in bulk: RocksDB's levels would write each of them several times.
//! `LogDb::reclaim` compacts it when that frees enough space.
//!
//! Calls that sync go through [`block_in_place`]: on an async worker, a slow disk would otherwise cut the node off from its peers.

use std::collections::HashMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BlockBasedOptions, BottommostLevelCompaction, BoundColumnFamily, Cache, ChecksumType, ColumnFamilyDescriptor, CompactOptions,
    DBCompressionType, DBRawIteratorWithThreadMode, DBRecoveryMode, DBWithThreadMode, IngestExternalFileOptions, LogLevel, MultiThreaded,
    Options, ReadOptions, SstFileWriter, WriteOptions,
};

use parking_lot::RwLock;

use super::batch::{Action, Batch, Change};
use super::delete_scheduler::limit_deletions;
use super::family::Family;
use super::{
    Caching, Database, Durability, FAMILY_DEFAULT, KeysAndBytes, LogTuning, Position, Scan, SortedFile, SortedFileWriter, StateTuning,
};
use crate::disk::temporary_file::TemporaryFile;
use crate::fault::{DATABASE, Result, StorageError, TABLE_FILE};
use crate::waiting::{Mutex, block_in_place};

type RocksDb = DBWithThreadMode<MultiThreaded>;

const MIB: usize = 1 << 20;
/// RocksDB compacts the log at this many level-0 files. Three shards fill fewer between two seals. Every lookup checks all of them.
const LOG_FILES_UNMERGED: i32 = 32;
/// A rollup of histograms can have tens of megabytes. With these options a large value begins a new block, and a seek reads a block only
/// if it needs one of its entries. By default it reads the next block of every level.
const LARGE_VALUES_APART: &str = "block_based_table_factory={index_type=kBinarySearchWithFirstKey;block_size_deviation=99}";

/// An open RocksDB instance.
pub(crate) struct Instance {
    /// Cached because the crate `rocksdb` locks its own list while it creates or drops a column family. That takes several syncs and blocks
    /// all reads, for twenty seconds when a year of days is dropped. Declared first, so that the handles are freed before the database.
    handles: RwLock<HashMap<String, Family>>,
    database: RocksDb,
    path: PathBuf,
    bulk: Options,
    small: Options,
    /// Held while a family is created, dropped or given files.
    creating: Mutex<()>,
}

impl Instance {
    /// Opens (or creates) the *log* instance: everything lives in the default family, so no idle
    /// family can pin old write-ahead logs.
    pub fn open_log(path: &Path, tuning: &LogTuning) -> Result<Self> {
        let mut options = instance_options();
        if tuning.keeps_wal_on_open {
            options = options.get_options_from_string("avoid_flush_during_recovery=true").map_err(|e| failed("set options", e))?;
        }
        options.set_max_open_files(tuning.open_files_max);
        // `allow_fallocate` stays on: if another program fills the disk, the log uses its preallocated space until the reserve is freed.
        options.set_manual_wal_flush(true);
        options.set_max_total_wal_size(tuning.wal_bytes_max);
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        options.set_track_and_verify_wals_in_manifest(true);
        options.set_write_buffer_size(tuning.memtable_bytes);
        options.set_max_write_buffer_number(4);
        // Otherwise a flush writes a whole memtable to the disk at once, and the next sync of the log waits behind it.
        options.set_bytes_per_sync(MIB as u64);
        // Bytes a second (over ten million samples), microseconds between refills, and RocksDB's default fairness. The WAL is not limited.
        options.set_ratelimiter(192 * MIB as i64, 10_000, 10);
        // Not for the state: a rollup on a full disk counts on the space of the day that was dropped before it.
        limit_deletions(&mut options, tuning.delete_bytes_per_second).map_err(|e| failed("set options", e))?;
        // Entries are soon purged in bulk; compacting before that would rewrite each several times. `reclaim` compacts when it is worth it.
        options.set_level_zero_file_num_compaction_trigger(LOG_FILES_UNMERGED);
        options.set_level_zero_slowdown_writes_trigger(2 * LOG_FILES_UNMERGED);
        options.set_level_zero_stop_writes_trigger(4 * LOG_FILES_UNMERGED);
        options.set_target_file_size_base(64 * MIB as u64);
        // RocksDB also compacts when the level-0 files are larger than this.
        options.set_max_bytes_for_level_base(LOG_FILES_UNMERGED as u64 * tuning.memtable_bytes as u64);
        options.set_compression_type(DBCompressionType::None);
        let mut tables = table_options(64 << 10, &Cache::new_lru_cache(8 * MIB));
        // Without a filter, reading a value that has not changed lately reads a large entry from every unmerged file.
        tables.set_bloom_filter(10.0, false);
        options.set_block_based_table_factory(&tables);
        let small = options.clone();
        Self::open(path, options, small.clone(), small)
    }

    /// Opens (or creates) the *state* instance with all families it has.
    pub fn open_state(path: &Path, tuning: &StateTuning) -> Result<Self> {
        let cache = Cache::new_lru_cache(tuning.block_cache_bytes);
        let mut bulk = instance_options();
        bulk.set_write_buffer_size(MIB);
        bulk.set_disable_auto_compactions(true);
        bulk.set_compression_type(DBCompressionType::Zstd);
        bulk.set_compression_options(-14, 1, 0, 0);
        bulk.set_block_based_table_factory(&table_options(32 << 10, &cache));
        let mut small = instance_options();
        small.set_write_buffer_size(16 * MIB);
        small.set_compression_type(DBCompressionType::Zstd);
        small.set_compression_options(-14, 1, 0, 0);
        small.set_block_based_table_factory(&table_options(16 << 10, &cache));
        let small = small.get_options_from_string(LARGE_VALUES_APART).map_err(|e| failed("set options", e))?;
        let mut options = instance_options();
        options.set_max_open_files(tuning.open_files_max);
        let opened = Self::open(path, options.clone(), bulk.clone(), small.clone());
        let Err(error) = opened else { return opened };
        // Retry only for a damaged table. A missing one means that the manifest is out of date.
        let text = error.to_string();
        if !error.is_damage() || !text.contains(".sst") || text.contains("No such file") {
            return Err(error);
        }
        // One table that cannot be opened must not make the others unavailable. The first read of it reports the damage for its shard.
        tracing::error!(%error, "a table of the state database is damaged; opening the intact ones");
        options.set_paranoid_checks(false);
        Self::open(path, options, bulk, small)
    }

    fn open(path: &Path, options: Options, bulk: Options, small: Options) -> Result<Self> {
        std::fs::create_dir_all(path).map_err(|e| StorageError::file("create directory", path, e))?;
        let current = path.join("CURRENT");
        let names = if current.try_exists().map_err(|e| StorageError::file("look for", &current, e))? {
            RocksDb::list_cf(&options, path).map_err(|e| open_failed("list families", e))?
        } else {
            refuse_orphaned_files(path)?;
            vec![FAMILY_DEFAULT.to_string()]
        };
        let families = names.iter().map(|name| {
            let options = if is_bulk(name) { &bulk } else { &small };
            ColumnFamilyDescriptor::new(name, options.clone())
        });
        let database = RocksDb::open_cf_descriptors(&options, path, families).map_err(|e| open_failed("open database", e))?;
        let instance = Self { handles: RwLock::default(), database, path: path.to_path_buf(), bulk, small, creating: Mutex::new(()) };
        names.iter().for_each(|name| instance.keep_handle(name));
        Ok(instance)
    }

    fn keep_handle(&self, name: &str) {
        let Some(handle) = self.database.cf_handle(name) else { return };
        // SAFETY: the lifetime only says that a handle must not outlive the database, and is not tied to its address. `handles` is dropped
        // before it, and no copy is kept beyond a call of `self`.
        let handle = unsafe { std::mem::transmute::<Arc<BoundColumnFamily<'_>>, Arc<BoundColumnFamily<'static>>>(handle) };
        self.handles.write().insert(name.to_owned(), Family::Opened(handle));
    }

    /// Creates those of the distinct families that do not exist. The caller holds `creating`.
    fn create(&self, names: &[&str]) -> Result<()> {
        let (bulk, small): (Vec<&str>, _) = names.iter().filter(|name| !self.has_family(name)).partition(|name| is_bulk(name));
        for (names, options) in [(bulk, &self.bulk), (small, &self.small)].into_iter().filter(|(names, _)| !names.is_empty()) {
            let (families, result) = block_in_place(|| Family::create_all(&self.database, options, &names));
            self.handles.write().extend(names.into_iter().map(str::to_owned).zip(families));
            result?;
        }
        Ok(())
    }

    /// Drops a family if it exists. The caller holds `creating`.
    fn remove(&self, name: &str) -> Result<()> {
        // Freeing the last handle deletes the family's files, so that must not happen under the lock.
        let Some(family) = self.handles.write().remove(name) else { return Ok(()) };
        block_in_place(|| family.drop_from(&self.database, name))
    }

    /// An open family.
    fn family(&self, name: &str) -> Result<Family> {
        self.handles.read().get(name).cloned().ok_or_else(|| StorageError::Refused(format!("there is no column family {name}")))
    }
}

impl Database for Instance {
    fn families(&self, prefix: &str) -> Result<Vec<String>> {
        let mut names = RocksDb::list_cf(&self.bulk, &self.path).map_err(|e| failed("list families", e))?;
        names.retain(|name| name.starts_with(prefix));
        Ok(names)
    }

    fn has_family(&self, name: &str) -> bool {
        self.handles.read().contains_key(name)
    }

    fn create_families(&self, names: &[&str]) -> Result<()> {
        let _one_at_a_time = self.creating.lock();
        self.create(names)
    }

    fn drop_family(&self, name: &str) -> Result<()> {
        let _one_at_a_time = self.creating.lock();
        self.remove(name)
    }

    fn drop_empty_family(&self, name: &str) -> Result<()> {
        let _nothing_is_added = self.creating.lock();
        let files = self.database.live_files().map_err(|e| failed("list files", e))?;
        if files.iter().any(|file| file.column_family_name == name) { Ok(()) } else { self.remove(name) }
    }

    fn get(&self, family: &str, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let handle = self.family(family)?;
        self.database.get_cf(&handle, key).map_err(|e| failed_in(what_of(family), "read key", e))
    }

    fn last_write(&self) -> u64 {
        self.database.latest_sequence_number()
    }

    fn write(&self, batch: Batch, durability: Durability) -> Result<()> {
        let mut inner = batch.inner;
        for Change { family, action } in batch.changes {
            let family = self.family(family)?;
            match action {
                Action::Put(key, value) => inner.put_cf(&family, key, value),
                Action::Delete(key) => inner.delete_cf(&family, key),
                Action::DeleteRange(from, to) => inner.delete_range_cf(&family, from, to),
            }
        }
        let mut options = WriteOptions::default();
        options.disable_wal(durability == Durability::Unlogged);
        self.database.write_opt(inner, &options).map_err(|e| failed("write batch", e))
    }

    fn sync_wal(&self) -> Result<()> {
        block_in_place(|| self.database.flush_wal(true)).map_err(|e| failed("sync log", e))
    }

    fn flush(&self, family: &str) -> Result<()> {
        let family = self.family(family)?;
        block_in_place(|| self.database.flush_cf(&family)).map_err(|e| failed("flush family", e))
    }

    fn scan(&self, family: &str, from: &[u8], to: Option<&[u8]>, caching: Caching) -> Result<Scan<'_>> {
        let handle = self.family(family)?;
        let mut options = ReadOptions::default();
        if let Some(to) = to {
            options.set_iterate_upper_bound(to);
        }
        options.fill_cache(caching == Caching::Fill);
        #[expect(deprecated, reason = "rocksdb 0.25 has no binding of `VerifyChecksum`, and nothing else reads deleted ranges")]
        options.set_ignore_range_deletions(caching == Caching::BypassWithDeleted);
        let mut iterator = self.database.raw_iterator_cf_opt(&handle, options);
        iterator.seek(from);
        Ok(Box::new(InstanceScan { iterator, what: what_of(family) }))
    }

    fn last(&self, family: &str, from: &[u8], to: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        let handle = self.family(family)?;
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(from);
        options.set_iterate_upper_bound(to);
        let mut iterator = self.database.raw_iterator_cf_opt(&handle, options);
        iterator.seek_to_last();
        let found = iterator.item().map(|(k, v)| (k.to_vec(), v.to_vec()));
        iterator.status().map_err(|e| failed_in(what_of(family), "scan backwards", e))?;
        Ok(found)
    }

    fn ingest(&self, family: &str, files: Vec<TemporaryFile>) -> Result<()> {
        let paths: Vec<&Path> = files.iter().map(TemporaryFile::path).collect();
        // Empty families are dropped, but not while files are ingested.
        let _nothing_is_dropped = self.creating.lock();
        self.create(&[family])?;
        let family = self.family(family)?;
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        block_in_place(|| self.database.ingest_external_file_cf_opts(&family, &options, paths.clone()))
            .map_err(|e| failed("ingest files", e))
    }

    fn checkpoint(&self, directory: &Path) -> Result<()> {
        let checkpoint = Checkpoint::new(&self.database).map_err(|e| failed("begin a checkpoint", e))?;
        block_in_place(|| checkpoint.create_checkpoint(directory)).map_err(|e| failed("create a checkpoint", e))
    }

    fn remove_files(&self, family: &str, from: &[u8], to: &[u8]) -> Result<()> {
        let family = self.family(family)?;
        block_in_place(|| self.database.delete_file_in_range_cf(&family, from, to)).map_err(|e| failed("remove files", e))
    }

    fn compact(&self, family: &str, from: &[u8], to: &[u8]) -> Result<()> {
        let family = self.family(family)?;
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Skip);
        block_in_place(|| self.database.compact_range_cf_opt(&family, Some(from), Some(to), &options));
        Ok(())
    }

    fn set_auto_compaction(&self, family: &str, is_on: bool) -> Result<()> {
        let option = [("disable_auto_compactions", if is_on { "false" } else { "true" })];
        let family = self.family(family)?;
        block_in_place(|| self.database.set_options_cf(&family, &option)).map_err(|e| failed("set options", e))
    }

    fn sorted_file(&self, file: TemporaryFile) -> Result<SortedFile<'_>> {
        let writer = SstFileWriter::create(&self.bulk);
        writer.open(file.path()).map_err(|e| sorted_file_failed("create sorted file", e))?;
        Ok(Box::new(InstanceSortedFile { writer, file, entries: 0 }))
    }

    fn tables(&self, family_prefix: &str) -> Result<Vec<KeysAndBytes>> {
        let files = self.database.live_files().map_err(|e| failed("list files", e))?;
        let matching = files.into_iter().filter(|file| file.column_family_name.starts_with(family_prefix));
        Ok(matching.filter_map(|file| Some((file.start_key?, file.end_key?, file.size as u64))).collect())
    }

    fn table_bytes(&self, family_prefix: &str) -> Result<u64> {
        let files = self.database.live_files().map_err(|e| failed("list files", e))?;
        let matching = files.iter().filter(|file| file.column_family_name.starts_with(family_prefix));
        Ok(matching.map(|file| file.size as u64).sum())
    }

    fn range_bytes(&self, family: &str, ranges: &[Range<Vec<u8>>]) -> Result<u64> {
        let ranges: Vec<_> = ranges.iter().map(|range| rocksdb::Range::new(&range.start, &range.end)).collect();
        Ok(self.database.get_approximate_sizes_cf(&self.family(family)?, &ranges).iter().sum())
    }
}

/// A position that moves forward through a family.
struct InstanceScan<'a> {
    iterator: DBRawIteratorWithThreadMode<'a, RocksDb>,
    /// The `what` of the error when it cannot be read.
    what: &'static str,
}

impl Position for InstanceScan<'_> {
    fn item(&self) -> Result<Option<(&[u8], &[u8])>> {
        match self.iterator.item() {
            Some(item) => Ok(Some(item)),
            None => {
                self.iterator.status().map_err(|e| failed_in(self.what, "scan", e))?;
                Ok(None)
            }
        }
    }

    fn advance(&mut self) {
        self.iterator.next();
    }

    fn seek(&mut self, key: &[u8]) {
        self.iterator.seek(key);
    }
}

/// One sorted file being written, outside the database until it is ingested.
struct InstanceSortedFile<'a> {
    writer: SstFileWriter<'a>,
    file: TemporaryFile,
    entries: u64,
}

impl SortedFileWriter for InstanceSortedFile<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.entries += 1;
        self.writer.put(key, value).map_err(|e| sorted_file_failed("write sorted file", e))
    }

    fn finish(mut self: Box<Self>) -> Result<TemporaryFile> {
        assert!(self.entries > 0, "a sorted file needs an entry, {} has none", self.file.path().display());
        self.writer.finish().map_err(|e| sorted_file_failed("finish sorted file", e))?;
        Ok(self.file)
    }
}

/// Families that receive ingested files only: never compacted in the background, because every file
/// in them is one sorted table that is replaced as a whole.
fn is_bulk(family: &str) -> bool {
    family.starts_with("raw_")
}

fn instance_options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    // One job flushes, and a long compaction of the log does not delay that of the state.
    options.set_max_background_jobs(3);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(4 * MIB);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

fn table_options(block_bytes: usize, cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_size(block_bytes);
    table.set_block_cache(cache);
    table.set_format_version(6);
    table.set_checksum_type(ChecksumType::XXH3);
    table
}

fn what_of(family: &str) -> &'static str {
    if is_bulk(family) || family == "rollups" { TABLE_FILE } else { DATABASE }
}

fn failed(action: &'static str, error: rocksdb::Error) -> StorageError {
    failed_in(DATABASE, action, error)
}

/// Another program can fill the disk while a sorted file is written. The database does not know that file yet, and stays usable.
fn sorted_file_failed(action: &'static str, error: rocksdb::Error) -> StorageError {
    if error.as_ref().contains("No space left on device") { StorageError::NoSpace { missing_bytes: 1 } } else { failed(action, error) }
}

fn failed_in(what: &'static str, action: &'static str, error: rocksdb::Error) -> StorageError {
    classify(what, action, error.kind(), error.into_string())
}

/// An I/O error in a shard's table (a bad sector) counts as corruption, like a wrong checksum. Other I/O errors do not: they may be
/// transient, and repairing them would discard a whole database.
fn classify(what: &'static str, action: &'static str, kind: rocksdb::ErrorKind, reason: String) -> StorageError {
    if kind == rocksdb::ErrorKind::Corruption || (what == TABLE_FILE && reason.contains("Input/output error")) {
        return StorageError::corrupt(what, format!("{action}: {reason}"));
    }
    StorageError::Database { action, reason }
}

/// While opening, a file that is missing counts as damage too. (A lock that another process holds does not.)
fn open_failed(action: &'static str, error: rocksdb::Error) -> StorageError {
    let text = error.as_ref();
    if error.kind() == rocksdb::ErrorKind::IOError && text.contains("No such file or directory") {
        return StorageError::corrupt(DATABASE, format!("{action}: {text}"));
    }
    failed(action, error)
}

/// Without its `CURRENT` file RocksDB would create a new database among the files of the old one.
fn refuse_orphaned_files(path: &Path) -> Result<()> {
    let entries = std::fs::read_dir(path).map_err(|e| StorageError::file("list", path, e))?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    match names.into_iter().find(|name| name.starts_with("MANIFEST-") || name.ends_with(".sst")) {
        None => Ok(()),
        Some(found) => Err(StorageError::corrupt(DATABASE, format!("{} has {found} but no CURRENT", path.display()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_sector_in_a_table_is_damage_and_a_shortage_is_not() {
        // EIO, ENOMEM, EMFILE and ENOSPC.
        for (family, errno, is_damage) in
            [("raw_1", 5, true), (FAMILY_DEFAULT, 5, false), ("raw_1", 12, false), ("raw_1", 24, false), ("raw_1", 28, false)]
        {
            let reason = format!("IO error: While pread offset 0 len 9: 000012.sst: {}", std::io::Error::from_raw_os_error(errno));
            let error = classify(what_of(family), "scan", rocksdb::ErrorKind::IOError, reason);
            assert_eq!((error.is_damage(), error.is_of_database()), (is_damage, false), "{error}");
        }
    }
}
