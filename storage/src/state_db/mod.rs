//! What all shards of a node share: the *state* instance, limits, and metadata.

pub mod keys;
pub mod cache;
pub mod catalog;
pub mod rolled_series;
pub mod rollups;
mod chunk_table;
mod empty_ranges;
pub mod dense_series;
mod table_memory;
pub mod sorted_table;
pub mod window;
pub mod table_writer;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use crate::disk::damage::{self, Damages};
use crate::disk::space::FreeSpace;
use crate::fault::{Result, StorageError};
use crate::index::DAY_MS;
use crate::labels::HashKey;
use crate::rocks::memory_disk::MemoryDisk;
use crate::rocks::{Rocks, StateTuning};
use crate::state_db::cache::SummaryCache;
use crate::state_db::keys::{FAMILY_META, FAMILY_ROLLUPS, FAMILY_SERIES, TimeBucket};
use crate::state_db::rollups::RollupRetention;
use crate::state_db::table_memory::TableMemory;
use crate::state_db::table_writer::SortedFiles;
use crate::state_db::window::ReadAheadCache;
use crate::waiting::Mutex;

const FACT_HASH_KEY: &[u8] = b"hash key";
const FACT_EXPIRED: &[u8] = b"expired";
const FACT_RETENTION: &[u8] = b"retention";
const FACT_GENERATION: &[u8] = b"generation";

/// Sizes and times of the engine.
#[derive(Clone, Debug)]
pub struct EngineOptions {
    /// How long raw samples are kept, in milliseconds. Tables, of two hours or a day, are dropped when their last
    /// millisecond is older; with rollups, whole days once they are rolled up. Default 15 days.
    pub retention_ms: i64,
    /// How long rollups are kept, in milliseconds. By default there are none, and old samples are just dropped.
    pub rollups: RollupRetention,
    /// Bytes of cache: a quarter for RocksDB blocks, five eighths for chunks that queries read, an eighth for summaries. Default 128 MiB.
    pub block_cache_bytes: usize,
    /// Encoded chunks of recent seals, and decoded timestamps of older ones, kept in memory by all shards together, in bytes.
    /// Default 512 MiB.
    pub recent_bytes_max: u64,
    /// Encoded chunks that a compaction, an import or a seal of histograms holds before it writes a file, in bytes. The histograms of one
    /// series are held up to an eighth of it, and stored in parts of 1/1024 of it. Shared timestamps take up to half as much again.
    /// Default 256 MiB.
    pub spill_bytes: usize,
    /// The read-ahead limit of each reader without a cache, such as that of an export, in bytes. Default 16 MiB.
    pub read_ahead_bytes: usize,
    /// The read-ahead limit that all readers share, in bytes: each thread of a query has its own. Default 4 GiB.
    pub all_read_ahead_bytes: usize,
    /// The limit of each shard's records for [`crate::Shard::skipped`], in bytes. Default 64 MiB.
    pub skipped_bytes_max: usize,
    /// Exemplars that each shard keeps; 0 for none. Default 16 384.
    pub exemplars_max: usize,
    /// The limit of each shard's types and help texts, in bytes. Default 32 MiB.
    pub metadata_bytes_max: usize,
    /// Files of the database kept open. Default 512.
    pub open_files_max: i32,
    /// Bytes of disk that a compaction leaves free, unless it removes deleted samples. A snapshot leaves half of them, and a large
    /// seal or rollup a quarter, between 48 and 512 MiB. Default 0.
    pub free_bytes_min: u64,
    /// Whether samples of HA pairs are deduplicated. [`crate::Shard::series_bytes`] then reserves that memory for every series. Default false.
    pub has_ha_pairs: bool,
}

impl EngineOptions {
    /// [`Self::spill_bytes`], or less while memory is scarce.
    pub(crate) fn spill_bytes_now(&self) -> usize {
        model::heap::reduced_if_scarce(self.spill_bytes)
    }

    /// The ages at which raw samples, 5m and 1h aggregates are dropped, in milliseconds.
    pub(crate) fn retentions_ms(&self) -> [i64; 3] {
        [self.history_ms(), self.rollups.five_minutes_ms, self.rollups.hour_ms]
    }

    /// The longest retention of samples and rollups, in milliseconds.
    pub fn history_ms(&self) -> i64 {
        self.retention_ms.max(self.rollups.longest_ms())
    }
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            retention_ms: 15 * DAY_MS,
            rollups: RollupRetention::default(),
            block_cache_bytes: 128 << 20,
            recent_bytes_max: 512 << 20,
            spill_bytes: 256 << 20,
            read_ahead_bytes: 16 << 20,
            all_read_ahead_bytes: 4 << 30,
            skipped_bytes_max: 64 << 20,
            has_ha_pairs: false,
            exemplars_max: 16 << 10,
            metadata_bytes_max: 32 << 20,
            open_files_max: 512,
            free_bytes_min: 0,
        }
    }
}

/// The *state* instance, with the options and counters that all shards share.
pub(crate) struct StateDb {
    pub rocks: Rocks,
    pub options: EngineOptions,
    pub files: SortedFiles,
    pub table_memory: TableMemory,
    pub chunk_cache: ReadAheadCache,
    /// Each reader holds a clone, so this counts them.
    pub readers: Arc<()>,
    pub summary_cache: SummaryCache,
    pub damages: Damages,
    /// None in memory.
    pub directory: Option<PathBuf>,
    pub space: FreeSpace,
    /// See [`crate::Shard::seal_disk_bytes_max`].
    pub seal_disk_bytes_max: AtomicU64,
    compacts_rollups: Mutex<bool>,
    /// Buckets before this one are expired; nothing is sealed into them.
    first_bucket: AtomicI64,
    latest_expiry_ms: AtomicI64,
    expired_ms: Mutex<[i64; 3]>,
    /// See [`Self::record_retention`].
    retention_shortened_ms: Mutex<Option<i64>>,
    hash_key: Mutex<Option<HashKey>>,
    generation: Mutex<u32>,
}

impl StateDb {
    /// Opens the *state* instance in `directory`.
    pub fn open(directory: &Path, options: EngineOptions) -> Result<Self> {
        damage::refuse_noted(directory)?;
        let tuning = StateTuning { block_cache_bytes: options.block_cache_bytes / 4, open_files_max: options.open_files_max };
        let rocks = Rocks::open_state(&directory.join("rocks"), &tuning)?;
        let ingest = directory.join("ingest");
        recreate(&ingest)?;
        Ok(Self { directory: Some(directory.to_path_buf()), space: FreeSpace::of(directory), ..Self::over(rocks, Some(ingest), options)? })
    }

    /// Opens the *state* instance in memory.
    pub fn open_in_memory(disk: &MemoryDisk, options: EngineOptions) -> Result<Self> {
        Self::over(Rocks::open_in_memory(disk)?, None, options)
    }

    fn over(rocks: Rocks, ingest: Option<PathBuf>, options: EngineOptions) -> Result<Self> {
        rocks.create_family(FAMILY_SERIES)?;
        rocks.create_family(FAMILY_META)?;
        rocks.create_family(FAMILY_ROLLUPS)?;
        let hash_key = read_fact(&rocks, FACT_HASH_KEY)?.map(HashKey);
        let times = |bytes: [u8; 24]| std::array::from_fn(|at| i64::from_le_bytes(bytes.as_chunks().0[at]));
        let expired_ms = read_fact(&rocks, FACT_EXPIRED)?.map_or([i64::MIN; 3], times);
        let generation = read_fact(&rocks, FACT_GENERATION)?.map_or(0, u32::from_le_bytes);
        Ok(Self {
            rocks,
            readers: Arc::default(),
            chunk_cache: ReadAheadCache::new(options.block_cache_bytes / 8 * 5, 16 << 10),
            summary_cache: SummaryCache::new(options.block_cache_bytes / 8, 512),
            table_memory: TableMemory::new(options.recent_bytes_max),
            options,
            files: SortedFiles::new(ingest),
            damages: Damages::default(),
            directory: None,
            space: FreeSpace::default(),
            seal_disk_bytes_max: AtomicU64::new(u64::MAX),
            compacts_rollups: Mutex::new(true),
            first_bucket: AtomicI64::new(i64::MIN),
            latest_expiry_ms: AtomicI64::new(i64::MIN),
            expired_ms: Mutex::new(expired_ms),
            retention_shortened_ms: Mutex::default(),
            hash_key: Mutex::new(hash_key),
            generation: Mutex::new(generation),
        })
    }

    /// The bytes that large seals and rollups leave free, for memtables and the log.
    pub fn headroom(&self) -> u64 {
        (self.options.free_bytes_min / 4).clamp(48 << 20, 512 << 20)
    }

    /// See [`crate::Engine::adapt_to_free_space`].
    pub fn adapt_to_free_space(&self, shards: usize) -> Result<()> {
        /// RocksDB compacts a file of 64 MiB with about ten of the next level.
        const COMPACTION_BYTES_MAX: u64 = 1 << 30;
        const SEAL_BYTES_MIN: u64 = 16 << 20;
        let free = self.space.bytes();
        // Writes stop at twice this, and a second head fills while the first is sealed: together half of the free space.
        self.seal_disk_bytes_max.store((free / 8 / shards.max(1) as u64).max(SEAL_BYTES_MIN), Ordering::Relaxed);
        let usable = free.saturating_sub(self.headroom());
        let fits =
            free >= self.options.free_bytes_min && (usable > COMPACTION_BYTES_MAX || usable > self.rocks.table_bytes(FAMILY_ROLLUPS)?);
        let mut compacts = self.compacts_rollups.lock();
        if *compacts != fits {
            self.rocks.set_auto_compaction(FAMILY_ROLLUPS, fits)?;
            *compacts = fits;
        }
        Ok(())
    }

    /// The cluster's hash key, once it is known.
    pub fn hash_key(&self) -> Result<HashKey> {
        let key = *self.hash_key.lock();
        key.ok_or_else(|| StorageError::Refused("the cluster's hash key is not set yet".into()))
    }

    /// Stores the cluster's hash key. It can be set once.
    pub fn set_hash_key(&self, key: HashKey) -> Result<()> {
        let mut known = self.hash_key.lock();
        match *known {
            Some(known) if known == key => Ok(()),
            Some(_) => Err(StorageError::Refused("this disk belongs to a cluster with another hash key".into())),
            None => {
                catalog::write_fact(&self.rocks, FACT_HASH_KEY, Some(&key.0))?;
                *known = Some(key);
                Ok(())
            }
        }
    }

    /// Allocates a new generation, durably, so that what a crash leaves under it is never mistaken for another shard's content.
    pub fn next_generation(&self) -> Result<u32> {
        let mut generation = self.generation.lock();
        catalog::write_fact(&self.rocks, FACT_GENERATION, Some(&(*generation + 1).to_le_bytes()))?;
        *generation += 1;
        Ok(*generation)
    }

    /// Whether the bucket lies before the retention, as of the last [`Self::expire_before`].
    pub fn is_expired(&self, bucket: TimeBucket) -> bool {
        bucket < self.first_bucket.load(Ordering::Relaxed)
    }

    /// The latest time as of which this process has dropped samples for their age, in Unix milliseconds.
    pub fn latest_expiry_ms(&self) -> i64 {
        self.latest_expiry_ms.load(Ordering::SeqCst)
    }

    /// The times before which raw samples, 5m and 1h aggregates have ever been dropped on this disk, also under an earlier retention. Unix
    /// milliseconds.
    pub fn expired_ms(&self) -> [i64; 3] {
        *self.expired_ms.lock()
    }

    /// Records durably what is about to expire as of this time. It writes once in two hours.
    pub fn record_expiry(&self, now_ms: i64) -> Result<()> {
        let start = |age_ms: i64| keys::bucket_start(keys::bucket_of(now_ms.saturating_sub(age_ms)));
        let (mut known, retentions_ms) = (self.expired_ms.lock(), self.options.retentions_ms());
        let expired_ms = std::array::from_fn(|at| known[at].max(start(retentions_ms[at])).min(start(0)));
        if std::mem::replace(&mut *known, expired_ms) == expired_ms {
            return Ok(());
        }
        catalog::write_fact(&self.rocks, FACT_EXPIRED, Some(expired_ms.map(i64::to_le_bytes).as_flattened()))
    }

    /// Once per process: durably records the retention of raw samples and, if it is shorter than in the previous run, the time.
    pub fn record_retention(&self, now_ms: i64) -> Result<()> {
        let mut shortened_ms = self.retention_shortened_ms.lock();
        if shortened_ms.is_some() {
            return Ok(());
        }
        let numbers = |bytes: [u8; 16]| std::array::from_fn(|at| i64::from_le_bytes(bytes.as_chunks().0[at]));
        let before: Option<[i64; 2]> = read_fact(&self.rocks, FACT_RETENTION)?.map(numbers);
        let retention_ms = self.options.retention_ms;
        let since_ms = match before {
            Some([before_ms, _]) if retention_ms < before_ms => now_ms,
            Some([before_ms, since_ms]) if retention_ms == before_ms => since_ms,
            _ => i64::MIN,
        };
        *shortened_ms = Some(since_ms);
        if before == Some([retention_ms, since_ms]) {
            return Ok(());
        }
        catalog::write_fact(&self.rocks, FACT_RETENTION, Some([retention_ms, since_ms].map(i64::to_le_bytes).as_flattened()))
    }

    /// See [`crate::Engine::retention_shortened_ms`].
    pub fn retention_shortened_ms(&self) -> Option<i64> {
        *self.retention_shortened_ms.lock()
    }

    /// Sets the first bucket that is kept. It may move back, if a clock was ahead; new samples in between are then kept again.
    pub fn expire_before(&self, bucket: TimeBucket, now_ms: i64) {
        self.latest_expiry_ms.fetch_max(now_ms, Ordering::SeqCst);
        self.first_bucket.store(bucket, Ordering::Relaxed);
    }
}

fn read_fact<const N: usize>(rocks: &Rocks, key: &[u8]) -> Result<Option<[u8; N]>> {
    let Some(value) = rocks.get(FAMILY_META, key)? else {
        return Ok(None);
    };
    let bytes = value.try_into().map_err(|_| StorageError::corrupt("engine fact", String::from_utf8_lossy(key)))?;
    Ok(Some(bytes))
}

fn recreate(directory: &Path) -> Result<()> {
    if directory.exists() {
        std::fs::remove_dir_all(directory).map_err(|e| StorageError::file("remove directory", directory, e))?;
    }
    std::fs::create_dir_all(directory).map_err(|e| StorageError::file("create directory", directory, e))
}
