//! All shards of one node, over one *state* instance.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};

use crate::disk::damage;
use crate::fault::{Result, StorageError};
use crate::labels::{HashKey, ShardId};
use crate::rocks::Caching;
use crate::rocks::memory_disk::MemoryDisk;
use crate::shard::Shard;
use crate::shard::snapshot::SnapshotWriter;
use crate::shard::state::ShardStats;
use crate::shard::state::{ShardState, remove_content, tables_on_disk};
use crate::state_db::catalog::{self, CatalogWriter};
use crate::state_db::keys::{
    FAMILY_META, FAMILY_RAW_PREFIX, FAMILY_ROLLUPS, FAMILY_SERIES, Owner, bucket_of, day_of_bucket, day_of_family,
};
use crate::state_db::{EngineOptions, StateDb};
use crate::waiting::Mutex;

/// The storage engine of a node: its shards and the database that they share.
pub struct Engine {
    pub(crate) db: Arc<StateDb>,
    shards: Mutex<HashMap<ShardId, Arc<Shard>>>,
    /// Shard contents that were replaced or closed, until their last reader is gone.
    replaced: Mutex<Vec<Arc<ShardState>>>,
    /// Shard contents that are being received: nothing refers to them yet, but they must not be removed as garbage.
    arriving: Mutex<HashSet<Owner>>,
    /// A shard that is replaced has its index in memory twice, so one is replaced at a time.
    replacing: Mutex<()>,
}

/// Sizes of the whole engine.
#[derive(Clone, Debug, Default)]
pub struct EngineStats {
    /// By shard, in the order of their numbers.
    pub shards: Vec<(ShardId, ShardStats)>,
    /// Bytes of raw chunks on disk.
    pub raw_bytes: u64,
    /// Bytes of rollups on disk.
    pub rollup_bytes: u64,
    /// Bytes of series records on disk.
    pub series_bytes: u64,
    /// Encoded chunks and decoded timestamps kept in memory, in bytes.
    pub recent_bytes: u64,
}

impl Engine {
    /// Opens the engine in `directory`, creating it when there is none. It opens no shard.
    pub fn open(directory: &Path, options: EngineOptions) -> Result<Arc<Self>> {
        Ok(Self::over(StateDb::open(directory, options)?))
    }

    /// Opens the engine on a disk in memory.
    pub fn open_in_memory(disk: &MemoryDisk, options: EngineOptions) -> Result<Arc<Self>> {
        Ok(Self::over(StateDb::open_in_memory(disk, options)?))
    }

    fn over(db: StateDb) -> Arc<Self> {
        let (shards, replaced, arriving, replacing) = Default::default();
        let engine = Self { db: Arc::new(db), shards, replaced, arriving, replacing };
        if let Err(error) = engine.remove_leftovers() {
            // Damage is reported by the first read that finds it, and leftovers only take space.
            tracing::warn!(%error, "failed to remove leftover shard data");
        }
        Arc::new(engine)
    }

    /// The longest retention of samples and rollups, in milliseconds.
    pub fn history_ms(&self) -> i64 {
        self.db.options.history_ms()
    }

    /// Sets the cluster's hash key, durably, once; needed before the first shard is opened. Setting the
    /// same key again does nothing.
    ///
    /// Errors: `Refused` when another key is set, i.e. the disk belongs to another cluster.
    pub fn set_hash_key(&self, key: HashKey) -> Result<()> {
        self.db.set_hash_key(key)
    }

    /// Opens a shard: loads what is stored, or starts empty. A shard that is already open is returned as it is.
    pub fn open_shard(&self, id: ShardId) -> Result<Arc<Shard>> {
        let mut shards = self.shards.lock();
        if let Some(shard) = shards.get(&id) {
            return Ok(shard.clone());
        }
        let rocks = &self.db.rocks;
        let generation = match catalog::read_generation(rocks, id)? {
            Some(generation) => generation,
            None => {
                let generation = self.db.next_generation()?;
                catalog::write_generation(rocks, id, Some(generation))?;
                generation
            }
        };
        self.remove_replaced()?;
        self.sweep(id, Some(generation)).inspect_err(|error| self.db.damages.report(id, error))?;
        let owner = Owner { shard: id, generation };
        let loaded = Shard::load(&self.db, owner).inspect_err(|error| self.db.damages.report(id, error));
        let shard = Arc::new(loaded?);
        shards.insert(id, shard.clone());
        Ok(shard)
    }

    /// Opens stored shards in parallel on this many threads. A shard that fails reports its error when it is opened by itself later.
    pub fn open_together(&self, wanted: &[ShardId], threads: usize) {
        let mut shards = self.shards.lock();
        let is_stored = |id: &ShardId| {
            let generation = catalog::read_generation(&self.db.rocks, *id).ok().flatten().filter(|_| !shards.contains_key(id))?;
            Some(Owner { shard: *id, generation })
        };
        let stored = Mutex::new(wanted.iter().filter_map(is_stored).collect::<Vec<_>>());
        let loaded = Mutex::new(Vec::new());
        let load = || {
            while let Some(owner) = { stored.lock().pop() } {
                let shard = Shard::load(&self.db, owner);
                loaded.lock().extend(shard);
            }
        };
        std::thread::scope(|scope| {
            (1..threads.min(wanted.len())).for_each(|_| drop(scope.spawn(load)));
            load();
        });
        shards.extend(loaded.into_inner().into_iter().map(|shard| (shard.id(), Arc::new(shard))));
    }

    /// An open shard.
    pub fn shard(&self, id: ShardId) -> Option<Arc<Shard>> {
        self.shards.lock().get(&id).cloned()
    }

    /// All open shards, by number.
    pub fn shards(&self) -> Vec<Arc<Shard>> {
        let mut shards: Vec<_> = self.shards.lock().values().cloned().collect();
        shards.sort_by_key(|shard| shard.id());
        shards
    }

    /// All shards with stored data, open or not.
    pub fn stored_shards(&self) -> Result<Vec<ShardId>> {
        catalog::shards(&self.db.rocks)
    }

    /// Closes a shard and removes its data. Data that readers still use is removed later: by `expire`, or at the next start.
    pub fn drop_shard(&self, id: ShardId) -> Result<()> {
        let mut shards = self.shards.lock();
        catalog::write_generation(&self.db.rocks, id, None)?;
        self.retire(shards.remove(&id))?;
        self.sweep(id, None)
    }

    /// Begins to receive a shard's content. The shard keeps its own until [`SnapshotImport::finish`], whether it is open or not.
    pub fn import(self: &Arc<Self>, id: ShardId) -> Result<SnapshotImport> {
        let generation = self.db.next_generation().inspect_err(|error| self.db.damages.report_database(error))?;
        let owner = Owner { shard: id, generation };
        let arrival = ImportGuard::register(self, owner);
        Ok(SnapshotImport { writer: SnapshotWriter::new(self.db.clone(), owner), arrival })
    }

    /// Replaces a shard's content with an empty one, for a replica whose log is complete from its first entry.
    pub fn reset_shard(&self, id: ShardId) -> Result<Arc<Shard>> {
        let install = || {
            let owner = Owner { shard: id, generation: self.db.next_generation()? };
            self.install(ShardState::load(self.db.clone(), owner)?, || {})
        };
        install().inspect_err(|error| self.db.damages.report_database(error))
    }

    /// Drops what is older than its retention, as seen from `now_ms`: tables of raw samples by their last millisecond, and rollups by
    /// their day. With rollups, raw samples stay for the longest retention, or until rolled up. Returns the number of tables dropped.
    ///
    /// This cannot be undone, so `now_ms` must be the time that the cluster agrees on, never one node's clock. It may be earlier than at
    /// the last call: seals then keep the samples that are within the retention again.
    pub fn expire(&self, now_ms: i64) -> Result<usize> {
        let first_bucket = bucket_of(now_ms.saturating_sub(self.history_ms()));
        let first_day = day_of_bucket(first_bucket);
        self.db.expire_before(first_bucket, now_ms);
        if let Err(error) = self.db.record_retention(now_ms).and(self.db.record_expiry(now_ms)) {
            // Continue: if the disk is full, dropping data is all the more urgent.
            tracing::warn!(%error, "failed to record the retention and expiry times");
        }
        let rocks = &self.db.rocks;
        let mut dropped = 0;
        for shard in self.shards() {
            let state = shard.state();
            state.forget_digest_view();
            state.record_day(day_of_bucket(bucket_of(now_ms)));
            dropped += state.remove_before(first_bucket);
            if shard.forget_days_before(first_day) {
                let mut writer = CatalogWriter::new(rocks, state.owner());
                writer.remove_active_before(first_day);
                writer.finish()?;
            }
            state.expire_rollups(now_ms)?;
            state.remove_retired()?;
            state.forget_tombstones();
        }
        self.remove_replaced()?;
        for family in rocks.families(FAMILY_RAW_PREFIX)? {
            if day_of_family(&family).is_some_and(|day| day < first_day) {
                rocks.drop_family(&family)?;
            }
        }
        Ok(dropped)
    }

    /// The age at which this node is configured to roll samples up, in milliseconds; `None` when it drops them instead.
    pub fn roll_up_after_ms(&self) -> Option<i64> {
        Some(self.db.options.retention_ms).filter(|retention_ms| *retention_ms < self.history_ms())
    }

    /// The time of the first [`Self::expire`] after the retention of raw samples was last shortened; `i64::MIN` if it never was, or was
    /// raised since. `None` before this process has expired anything.
    pub fn retention_shortened_ms(&self) -> Option<i64> {
        self.db.retention_shortened_ms()
    }

    /// Raw samples before this time, in Unix milliseconds, may have been dropped from this disk without being rolled up.
    pub fn expired_ms(&self) -> i64 {
        self.db.expired_ms()[0]
    }

    /// Measures the free disk space, and adapts to it the size of seals and RocksDB's compaction of rollups. Call it every second or so.
    pub fn adapt_to_free_space(&self) -> Result<()> {
        self.db.adapt_to_free_space(self.shards().len())
    }

    /// Rolls up the days that a shard's log has ordered, drops their raw samples, and returns the number of days. This is heavy on I/O.
    /// Once `should_continue` returns false it fails, and the next call starts that day again. A day is postponed while its aggregates
    /// would take over half of the free disk space.
    pub fn roll_up(&self, shard: ShardId, should_continue: &dyn Fn() -> bool) -> Result<usize> {
        self.roll_up_within(shard, &|| self.db.space.bytes() / 2, should_continue)
    }

    /// As [`Self::roll_up`], but a day is postponed if its aggregates take more bytes than `bytes_max` returns.
    pub fn roll_up_within(&self, shard: ShardId, bytes_max: &dyn Fn() -> u64, should_continue: &dyn Fn() -> bool) -> Result<usize> {
        let Some(shard) = self.shard(shard) else { return Ok(0) };
        let days = shard.roll_up(bytes_max, should_continue)?;
        if let Some(last) = days.last() {
            self.drop_empty_families(last.saturating_add(1))?;
        }
        Ok(days.len())
    }

    /// Drops the empty column families of the days before `day - 1`. That day may still get late samples.
    fn drop_empty_families(&self, day: i64) -> Result<()> {
        let rocks = &self.db.rocks;
        for family in rocks.families(FAMILY_RAW_PREFIX)? {
            if day_of_family(&family).is_some_and(|of_family| of_family < day - 1) {
                rocks.drop_empty_family(&family)?;
            }
        }
        Ok(())
    }

    /// Rewrites all files that hold deleted samples, and returns the number of samples written. Deletions that are not sealed yet are
    /// sealed first. Stops early once `should_continue` returns false. If a seal or compaction fails, the others are still done.
    pub fn clean_tombstones(&self, should_continue: &dyn Fn() -> bool) -> Result<u64> {
        let mut results = Vec::new();
        for shard in self.shards() {
            shard.state().forget_digest_view();
            if shard.stats().tombstones > 0 {
                results.push(shard.seal().map(|()| 0));
            }
            results.extend(shard.state().unclean_days().into_iter().map(|day| shard.compact_day(day, should_continue)));
            results.extend(shard.state().unclean().into_iter().take_while(|_| should_continue()).map(|bucket| shard.compact(bucket)));
            if !should_continue() {
                break;
            }
            shard.state().remove_retired()?;
            shard.state().forget_tombstones();
        }
        results.into_iter().sum()
    }

    /// Writes a checkpoint of everything sealed so far into `directory`, which must not exist. An engine can be opened from it. On return,
    /// [`Shard::stamp`] counts every seal that is in it.
    pub fn checkpoint(&self, directory: &Path) -> Result<()> {
        std::fs::create_dir_all(directory).map_err(|e| StorageError::file("create directory", directory, e))?;
        self.db.rocks.checkpoint(&directory.join("rocks"))?;
        self.shards().iter().for_each(|shard| shard.state().wait_for_seal());
        Ok(())
    }

    /// Why the whole database cannot be trusted any more, if so. The engine must then be opened in an empty directory, and its shards
    /// fetched from other nodes.
    pub fn damage(&self) -> Option<String> {
        self.db.damages.of_database()
    }

    /// Shards whose content cannot be trusted any more, and why: discard them.
    pub fn damaged_shards(&self) -> BTreeMap<ShardId, String> {
        self.db.damages.of_shards()
    }

    /// Whether a shard's content cannot be trusted any more.
    pub fn is_damaged(&self, id: ShardId) -> bool {
        self.db.damages.has(id)
    }

    /// Reports a shard as damaged for a reason that was found elsewhere.
    pub fn report_damage(&self, id: ShardId, reason: &str) {
        self.db.damages.report(id, &StorageError::corrupt("replica", reason));
    }

    /// Marks the directory as damaged, so that the next start refuses it.
    pub fn mark_damaged(&self, reason: &str) -> Result<()> {
        match &self.db.directory {
            Some(directory) => damage::leave_note(directory, reason),
            None => Ok(()),
        }
    }

    /// Reads everything on disk and verifies checksums. `pace` gets the size of each piece and may sleep, or return false to stop.
    /// [`Self::damage`] and [`Self::damaged_shards`] report what was found. Returns false if `pace` stopped it.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64) -> bool) -> Result<bool> {
        let mut should_continue = true;
        let mut pace = |bytes| {
            should_continue = should_continue && pace(bytes);
            should_continue
        };
        for family in [FAMILY_SERIES, FAMILY_META] {
            let each = |key: &[u8], value: &[u8]| Ok(pace((key.len() + value.len()) as u64));
            if let Err(error) = self.db.rocks.read_slowly(family, (&[], None), Caching::BypassWithDeleted, each) {
                self.db.damages.report(ShardId::MAX, &error);
                return Err(error);
            }
        }
        for shard in self.shards() {
            if let Err(error) = shard.scrub(&mut pace) {
                tracing::error!(shard = shard.id(), %error, "failed to scrub the shard");
            }
        }
        Ok(should_continue)
    }

    /// Sizes of everything.
    pub fn stats(&self) -> Result<EngineStats> {
        Ok(EngineStats {
            shards: self.shards().iter().map(|shard| (shard.id(), shard.stats())).collect(),
            raw_bytes: self.db.rocks.table_bytes(FAMILY_RAW_PREFIX)?,
            rollup_bytes: self.db.rocks.table_bytes(FAMILY_ROLLUPS)?,
            series_bytes: self.db.rocks.table_bytes(FAMILY_SERIES)?,
            recent_bytes: self.db.table_memory.bytes(),
        })
    }

    /// Points the shard at a complete, durable content and returns the shard. This is the only way in which a content is replaced; the old
    /// one is removed afterwards. `installed` is called once the new content must not be removed any more.
    fn install(&self, state: ShardState, installed: impl FnOnce()) -> Result<Arc<Shard>> {
        let owner = state.owner();
        let mut shards = self.shards.lock();
        // Called before the write, because a failed write may still reach the disk. A content that nothing points to is removed at the next
        // start.
        installed();
        catalog::write_generation(&self.db.rocks, owner.shard, Some(owner.generation))?;
        let shard = match shards.get(&owner.shard) {
            Some(shard) => {
                let old = shard.replace(state);
                old.set_replaced();
                self.replaced.lock().push(old);
                shard.clone()
            }
            None => {
                let shard = Arc::new(Shard::new(owner.shard, state));
                shards.insert(owner.shard, shard.clone());
                // The old content may have failed to load, so there is no handle to retire. If this fails too, the next start removes it.
                if let Err(error) = self.sweep(owner.shard, Some(owner.generation)) {
                    tracing::warn!(shard = owner.shard, %error, "failed to remove the replaced shard data");
                }
                shard
            }
        };
        // The known damage was in the old content.
        self.db.damages.forget(owner.shard);
        drop(shards);
        self.remove_replaced()?;
        Ok(shard)
    }

    /// Keeps a closed shard's content until its last reader is gone.
    fn retire(&self, shard: Option<Arc<Shard>>) -> Result<()> {
        if let Some(shard) = shard {
            let state = shard.state();
            state.set_replaced();
            self.replaced.lock().push(state);
        }
        self.remove_replaced()
    }

    /// Removes replaced contents that nobody reads any more. What a crash leaves is removed at the next start.
    fn remove_replaced(&self) -> Result<()> {
        let mut replaced = self.replaced.lock();
        let (free, held) = replaced.drain(..).partition::<Vec<_>, _>(|state| Arc::strong_count(state) == 1);
        *replaced = held;
        free.iter().try_for_each(|state| remove_content(&self.db, state.owner()))
    }

    /// Removes whatever is stored for a shard under other generations than `keep` and those that still
    /// have readers.
    fn sweep(&self, shard: ShardId, keep: Option<u32>) -> Result<()> {
        let rocks = &self.db.rocks;
        let mut owners: BTreeSet<Owner> = catalog::owners(rocks, Some(shard))?.into_iter().collect();
        owners.extend(tables_on_disk(rocks)?.keys().map(|table| table.owner).filter(|owner| owner.shard == shard));
        let replaced = self.replaced.lock();
        for owner in owners {
            let is_needed = replaced.iter().any(|state| state.owner() == owner) || self.arriving.lock().contains(&owner);
            if Some(owner.generation) != keep && !is_needed {
                remove_content(&self.db, owner)?;
            }
        }
        Ok(())
    }

    /// At the start, removes contents that no shard points at: a crash left one that was being received, or one that was replaced.
    fn remove_leftovers(&self) -> Result<()> {
        let rocks = &self.db.rocks;
        let mut owners: BTreeSet<Owner> = catalog::owners(rocks, None)?.into_iter().collect();
        owners.extend(tables_on_disk(rocks)?.keys().map(|table| table.owner));
        for owner in owners {
            if catalog::read_generation(rocks, owner.shard)? != Some(owner.generation) {
                tracing::info!(shard = owner.shard, generation = owner.generation, "removing leftover shard data");
                remove_content(&self.db, owner)?;
            }
        }
        Ok(())
    }
}

/// A shard's content that is being received. Dropping it before `finish` changes nothing.
pub struct SnapshotImport {
    writer: SnapshotWriter,
    arrival: ImportGuard,
}

/// Keeps a content that is being received from being removed as garbage.
struct ImportGuard {
    engine: Arc<Engine>,
    owner: Owner,
}

impl ImportGuard {
    fn register(engine: &Arc<Engine>, owner: Owner) -> Self {
        engine.arriving.lock().insert(owner);
        Self { engine: Arc::clone(engine), owner }
    }
}

impl Drop for ImportGuard {
    fn drop(&mut self) {
        self.engine.arriving.lock().remove(&self.owner);
    }
}

impl SnapshotImport {
    /// The stamp that the shard will have once this is its content, see [`Shard::stamp`].
    pub fn stamp(&self) -> u64 {
        self.writer.stamp()
    }

    /// Whether all frames have arrived.
    pub fn is_complete(&self) -> bool {
        self.writer.is_complete()
    }

    /// Takes the next frame, in the order in which they were sent.
    ///
    /// Errors: `Corrupt` or `Format` when the frame is not what was sent; start the transfer over.
    pub fn push(&mut self, frame: &[u8]) -> Result<()> {
        self.writer.push(frame).inspect_err(|error| self.arrival.engine.db.damages.report_database(error))
    }

    /// Makes the content durable and puts it in the place of the shard's old one, in one step. Returns the shard; one that was open keeps
    /// its handle.
    ///
    /// Errors: `Corrupt` when frames are missing.
    pub fn finish(mut self) -> Result<Arc<Shard>> {
        let engine = &self.arrival.engine;
        let _turn = engine.replacing.lock();
        let installed = self.writer.complete().and_then(|state| engine.install(state, || self.writer.set_installed()));
        installed.inspect_err(|error| engine.db.damages.report_database(error))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn an_async_worker_hands_over_its_tasks_before_it_syncs_or_reads_the_log() {
        static CALLS: AtomicUsize = AtomicUsize::new(0);
        let directory = tempfile::tempdir().unwrap();
        let engine = Engine::open(directory.path(), EngineOptions::default()).unwrap();
        crate::set_block_in_place(|work| {
            CALLS.fetch_add(1, Ordering::Relaxed);
            work();
        });
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        assert!(CALLS.swap(0, Ordering::Relaxed) > 0);
        engine.import(0).unwrap();
        assert!(CALLS.swap(0, Ordering::Relaxed) > 0);
        let log = crate::LogDb::open_in_memory(&MemoryDisk::new(), Default::default()).unwrap();
        CALLS.store(0, Ordering::Relaxed);
        log.read_entries(0, 0..1, usize::MAX).unwrap();
        assert_eq!(CALLS.load(Ordering::Relaxed), 1);
    }
}
