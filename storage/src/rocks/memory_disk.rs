//! An in-memory disk that loses unsynced writes in a crash. The simulation uses it instead of RocksDB and files.
//!
//! It implements the operations that `rocks` needs, and tracks separately what is readable and what would survive a power failure:
//! batches that went through the write-ahead log wait in [`Content::unsynced`] for the next sync; other writes wait for their family's
//! flush; ingested files are durable at once.
//!
//! After [`MemoryDisk::crash`] every open handle returns errors, also in destructors that run late. A new handle finds the durable content
//! and a prefix of the rest, as after a torn write-ahead log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::batch::{Action, Batch, Change};
use super::{Caching, Database, Durability, KeysAndBytes, Position, Scan, SortedFile, SortedFileWriter};
use crate::disk::temporary_file::TemporaryFile;
use crate::fault::{Result, StorageError, TABLE_FILE};

/// Sorted keys and their values.
type Table = BTreeMap<Vec<u8>, Arc<[u8]>>;
/// Keys and values in order.
type Items = Vec<(Vec<u8>, Arc<[u8]>)>;

/// One disk; clones share it.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    content: Arc<Mutex<Content>>,
}

#[derive(Default)]
struct Content {
    /// Counts power failures; handles from before the last one are invalid.
    life: u64,
    families: BTreeMap<String, Family>,
    /// Batches in the write-ahead log since the last sync, oldest first.
    unsynced: Vec<Vec<Change>>,
    /// Sorted files that were finished and not ingested yet.
    files: BTreeMap<PathBuf, Items>,
    /// The two slots of the high-water marks, always durable.
    slots: [Vec<u8>; 2],
    syncs: Syncs,
    unreadable: Option<Unreadable>,
}

/// Files that cannot be read: all keys with this prefix in these families.
struct Unreadable {
    family_prefix: String,
    key_prefixes: BTreeSet<Vec<u8>>,
    /// Whether the files are readable again after a restart.
    is_passing: bool,
}

impl Unreadable {
    fn harms(&self, key: &[u8]) -> bool {
        self.key_prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}

#[derive(Default)]
struct Family {
    readable: Table,
    durable: Table,
    /// What was written without the write-ahead log since the last flush.
    unflushed: Vec<Vec<Change>>,
}

/// What the disk does when it is asked to sync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Syncs {
    /// It syncs.
    #[default]
    Kept,
    /// It returns an error and syncs nothing.
    Failing,
    /// It reports success and syncs nothing, like a drive that lies about its cache.
    Pretended,
}

impl MemoryDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power failure. `survivors(n)` says how many of the `n` unsynced changes reached the disk anyway, oldest first; a batch
    /// counts as one change.
    pub fn crash(&self, mut survivors: impl FnMut(usize) -> usize) {
        let mut content = self.content.lock();
        let content = &mut *content;
        content.life += 1;
        content.syncs = Syncs::Kept;
        content.unreadable.take_if(|unreadable| unreadable.is_passing);
        content.files.clear();
        let unsynced = std::mem::take(&mut content.unsynced);
        let kept = survivors(unsynced.len());
        for batch in unsynced.into_iter().take(kept) {
            content.make_durable(batch);
        }
        for family in content.families.values_mut() {
            let unflushed = std::mem::take(&mut family.unflushed);
            let kept = survivors(unflushed.len());
            unflushed.iter().take(kept).flatten().for_each(|change| change.action.apply(&mut family.durable));
            family.readable = family.durable.clone();
        }
    }

    /// Sets the behaviour of syncs until the next crash.
    pub fn set_syncs(&self, syncs: Syncs) {
        self.content.lock().syncs = syncs;
    }

    /// Makes the present content of the families with this prefix unreadable: permanently, or (`is_passing`) until the next crash. Keys
    /// that are written later with other first `key_bytes` bytes stay readable.
    pub fn spoil(&self, family_prefix: &str, key_bytes: usize, is_passing: bool) {
        let mut content = self.content.lock();
        let families = content.families.iter().filter(|(name, _)| name.starts_with(family_prefix));
        let keys = families.flat_map(|(_, family)| family.readable.keys());
        let key_prefixes = keys.filter_map(|key| key.get(..key_bytes).map(<[u8]>::to_vec)).collect();
        content.unreadable = Some(Unreadable { family_prefix: family_prefix.to_owned(), key_prefixes, is_passing });
    }

    /// Whether it holds something that [`Self::spoil`] made unreadable for good.
    pub fn is_spoilt(&self) -> bool {
        let content = self.content.lock();
        let Some(unreadable) = content.unreadable.as_ref().filter(|unreadable| !unreadable.is_passing) else { return false };
        let families = content.families.iter().filter(|(name, _)| name.starts_with(&unreadable.family_prefix));
        families.flat_map(|(_, family)| family.readable.keys().chain(family.durable.keys())).any(|key| unreadable.harms(key))
    }

    /// Erases everything, as if the disk had been replaced.
    pub fn wipe(&self) {
        let mut content = self.content.lock();
        *content = Content { life: content.life + 1, ..Content::default() };
    }

    pub(crate) fn open(&self) -> MemoryStore {
        MemoryStore { content: Arc::clone(&self.content), life: self.content.lock().life }
    }
}

impl Content {
    fn family(&mut self, name: &str) -> Result<&mut Family> {
        self.families.get_mut(name).ok_or_else(|| no_family(name))
    }

    fn check_readable(&self, family: &str, items: &Items) -> Result<()> {
        let Some(unreadable) = self.unreadable.as_ref().filter(|it| family.starts_with(&it.family_prefix)) else { return Ok(()) };
        match items.iter().find(|(key, _)| unreadable.harms(key)) {
            None => Ok(()),
            Some((key, _)) => Err(StorageError::corrupt(TABLE_FILE, format!("{family} at {key:02x?}"))),
        }
    }

    fn make_durable(&mut self, batch: Vec<Change>) {
        for change in batch {
            // Writes to a family that was dropped meanwhile are lost with it.
            if let Some(family) = self.families.get_mut(change.family) {
                change.action.apply(&mut family.durable);
            }
        }
    }
}

/// A handle on a disk, valid until the next crash.
pub(crate) struct MemoryStore {
    content: Arc<Mutex<Content>>,
    life: u64,
}

impl MemoryStore {
    fn with<T>(&self, action: &'static str, work: impl FnOnce(&mut Content) -> Result<T>) -> Result<T> {
        let mut content = self.content.lock();
        match content.life == self.life {
            true => work(&mut content),
            false => Err(StorageError::Database { action, reason: "simulated power failure".into() }),
        }
    }

    /// The entries of `from..to`, as they are now.
    fn range(&self, family: &str, from: &[u8], to: Option<&[u8]>) -> Result<Items> {
        self.with("scan", |content| {
            let end = to.map_or(Bound::Unbounded, Bound::Excluded);
            if to.is_some_and(|to| to <= from) {
                return Ok(Items::new());
            }
            let range = content.family(family)?.readable.range::<[u8], _>((Bound::Included(from), end));
            let items = range.map(|(key, value)| (key.clone(), Arc::clone(value))).collect();
            content.check_readable(family, &items)?;
            Ok(items)
        })
    }

    /// One slot of the high-water marks.
    pub fn slot(&self, slot: usize) -> Result<Vec<u8>> {
        self.with("read high-water mark", |content| Ok(content.slots[slot].clone()))
    }

    /// Replaces the beginning of a slot, durably.
    pub fn write_slot(&self, slot: usize, bytes: &[u8]) -> Result<()> {
        self.with("write high-water mark", |content| {
            if content.syncs == Syncs::Failing {
                return Err(StorageError::Database { action: "write high-water mark", reason: "input/output error".into() });
            }
            let target = &mut content.slots[slot];
            target.resize(target.len().max(bytes.len()), 0);
            target[..bytes.len()].copy_from_slice(bytes);
            Ok(())
        })
    }
}

impl Database for MemoryStore {
    fn families(&self, prefix: &str) -> Result<Vec<String>> {
        self.with("list families", |content| Ok(content.families.keys().filter(|name| name.starts_with(prefix)).cloned().collect()))
    }

    fn has_family(&self, name: &str) -> bool {
        self.with("find family", |content| Ok(content.families.contains_key(name))).unwrap_or(false)
    }

    fn create_families(&self, names: &[&str]) -> Result<()> {
        self.with("create family", |content| {
            names.iter().for_each(|name| _ = content.families.entry((*name).to_owned()).or_default());
            Ok(())
        })
    }

    fn drop_family(&self, name: &str) -> Result<()> {
        self.with("drop family", |content| {
            content.families.remove(name);
            Ok(())
        })
    }

    fn drop_empty_family(&self, name: &str) -> Result<()> {
        self.with("drop family", |content| {
            if content.families.get(name).is_some_and(|family| family.readable.is_empty()) {
                content.families.remove(name);
            }
            Ok(())
        })
    }

    fn get(&self, family: &str, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.with("read key", |content| Ok(content.family(family)?.readable.get(key).map(|value| value.to_vec())))
    }

    /// The in-memory disk has no sequence numbers.
    fn last_write(&self) -> u64 {
        0
    }

    fn write(&self, batch: Batch, durability: Durability) -> Result<()> {
        let batch = batch.into_changes()?;
        let is_logged = durability == Durability::Logged;
        self.with("write batch", |content| {
            let mut begun: BTreeSet<&str> = BTreeSet::new();
            for change in &batch {
                let family = content.family(change.family)?;
                change.action.apply(&mut family.readable);
                if !is_logged {
                    match family.unflushed.last_mut().filter(|_| !begun.insert(change.family)) {
                        Some(batch) => batch.push(change.clone()),
                        None => family.unflushed.push(vec![change.clone()]),
                    }
                }
            }
            if is_logged {
                content.unsynced.push(batch);
            }
            Ok(())
        })
    }

    fn sync_wal(&self) -> Result<()> {
        self.with("sync log", |content| match content.syncs {
            Syncs::Failing => Err(StorageError::Database { action: "sync log", reason: "input/output error".into() }),
            Syncs::Pretended => Ok(()),
            Syncs::Kept => {
                let unsynced = std::mem::take(&mut content.unsynced);
                unsynced.into_iter().for_each(|batch| content.make_durable(batch));
                Ok(())
            }
        })
    }

    fn flush(&self, family: &str) -> Result<()> {
        self.with("flush family", |content| {
            let syncs = content.syncs;
            let family = content.family(family)?;
            match syncs {
                Syncs::Failing => return Err(StorageError::Database { action: "flush family", reason: "input/output error".into() }),
                Syncs::Pretended => return Ok(()),
                Syncs::Kept => {}
            }
            let unflushed = std::mem::take(&mut family.unflushed);
            unflushed.iter().flatten().for_each(|change| change.action.apply(&mut family.durable));
            Ok(())
        })
    }

    fn scan(&self, family: &str, from: &[u8], to: Option<&[u8]>, _: Caching) -> Result<Scan<'_>> {
        Ok(Box::new(MemoryScan { items: self.range(family, from, to)?, at: 0 }))
    }

    fn last(&self, family: &str, from: &[u8], to: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        self.with("scan backwards", |content| {
            let mut range = content.family(family)?.readable.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
            Ok(range.next_back().map(|(key, value)| (key.clone(), value.to_vec())))
        })
    }

    fn ingest(&self, family: &str, files: Vec<TemporaryFile>) -> Result<()> {
        self.with("ingest files", |content| {
            for file in &files {
                let items = content.files.remove(file.path());
                let items = items.ok_or_else(|| StorageError::Refused(format!("there is no sorted file {}", file.path().display())))?;
                let family = content.family(family)?;
                family.readable.extend(items.iter().cloned());
                family.durable.extend(items);
            }
            Ok(())
        })
    }

    fn checkpoint(&self, _: &Path) -> Result<()> {
        Err(StorageError::Refused("a disk in memory has no files to link".into()))
    }

    /// Removes `from..to` for good. (RocksDB removes whole files and may leave some keys; nobody relies on either.)
    fn remove_files(&self, family: &str, from: &[u8], to: &[u8]) -> Result<()> {
        self.with("remove files", |content| {
            let family = content.family(family)?;
            let action = Action::DeleteRange(from.to_vec(), to.to_vec());
            action.apply(&mut family.readable);
            action.apply(&mut family.durable);
            Ok(())
        })
    }

    fn compact(&self, _: &str, _: &[u8], _: &[u8]) -> Result<()> {
        Ok(())
    }

    fn set_auto_compaction(&self, _: &str, _: bool) -> Result<()> {
        Ok(())
    }

    fn sorted_file(&self, file: TemporaryFile) -> Result<SortedFile<'_>> {
        Ok(Box::new(MemorySortedFile { store: self, file, items: Items::new() }))
    }

    /// Here each key is a file of its own.
    fn tables(&self, family_prefix: &str) -> Result<Vec<KeysAndBytes>> {
        self.with("list files", |content| {
            let families = content.families.iter().filter(|(name, _)| name.starts_with(family_prefix));
            let entries = families.flat_map(|(_, family)| &family.readable);
            Ok(entries.map(|(key, value)| (key.clone(), key.clone(), value.len() as u64)).collect())
        })
    }

    fn table_bytes(&self, family_prefix: &str) -> Result<u64> {
        self.with("list files", |content| {
            let families = content.families.iter().filter(|(name, _)| name.starts_with(family_prefix));
            let values = families.flat_map(|(_, family)| &family.durable);
            Ok(values.map(|(key, value)| (key.len() + value.len()) as u64).sum())
        })
    }

    fn range_bytes(&self, family: &str, ranges: &[Range<Vec<u8>>]) -> Result<u64> {
        self.with("measure ranges", |content| {
            let Some(family) = content.families.get(family) else { return Ok(0) };
            let values = ranges.iter().flat_map(|range| family.durable.range(range.clone()));
            Ok(values.map(|(key, value)| (key.len() + value.len()) as u64).sum())
        })
    }
}

struct MemoryScan {
    items: Items,
    at: usize,
}

impl Position for MemoryScan {
    fn item(&self) -> Result<Option<(&[u8], &[u8])>> {
        Ok(self.items.get(self.at).map(|(key, value)| (&key[..], &value[..])))
    }

    fn advance(&mut self) {
        self.at += 1;
    }

    fn seek(&mut self, key: &[u8]) {
        self.at = self.items.partition_point(|(found, _)| &found[..] < key);
    }
}

struct MemorySortedFile<'a> {
    store: &'a MemoryStore,
    file: TemporaryFile,
    items: Items,
}

impl SortedFileWriter for MemorySortedFile<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.items.push((key.to_vec(), Arc::from(value)));
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<TemporaryFile> {
        let Self { store, file, items } = *self;
        assert!(!items.is_empty(), "a sorted file needs an entry, {} has none", file.path().display());
        store.with("finish sorted file", |content| {
            content.files.insert(file.path().to_path_buf(), items);
            Ok(())
        })?;
        Ok(file)
    }
}

impl Action {
    fn apply(&self, table: &mut Table) {
        match self {
            Self::Put(key, value) => {
                table.insert(key.clone(), Arc::clone(value));
            }
            Self::Delete(key) => {
                table.remove(key);
            }
            Self::DeleteRange(from, to) if from < to => {
                let inside = table.range::<[u8], _>((Bound::Included(&from[..]), Bound::Excluded(&to[..])));
                let keys: Vec<Vec<u8>> = inside.map(|(key, _)| key.clone()).collect();
                keys.iter().for_each(|key| {
                    table.remove(key);
                });
            }
            Self::DeleteRange(..) => {}
        }
    }
}

fn no_family(name: &str) -> StorageError {
    StorageError::Refused(format!("there is no column family {name}"))
}
