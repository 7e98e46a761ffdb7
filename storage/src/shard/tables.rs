//! The tables of a shard that are on disk, and the tombstones that hide samples in them.
//!
//! The list is copy-on-write: a reader keeps the list that it started with, and every change installs a new one. The files of replaced
//! tables are removed when no reader holds them any more.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::fault::Result;
use crate::rocks::{Caching, Rocks};
use crate::series_set::SeriesSet;
use crate::shard::locks::{Held, Rank, Ranked};
use crate::state_db::keys::{TableKey, TimeBucket};
use crate::state_db::rollups::RolledDays;
use crate::state_db::sorted_table::{SortedTable, TableList};
use crate::tombstones::Tombstone;
use crate::waiting::{Mutex, MutexGuard, RwLock};

/// The tables of one shard.
pub(super) struct ShardTables {
    list: Ranked<RwLock<Arc<TableList>>>,
    /// Guards the days that turned out too dense to be merged.
    compacting: Ranked<Mutex<BTreeSet<i64>>>,
    retired: Ranked<Mutex<Vec<Arc<SortedTable>>>>,
    /// The number of the last tombstone; readers compare it with their list's.
    deletions: AtomicU64,
}

impl ShardTables {
    /// Tables as they are on disk.
    pub fn loaded(list: TableList) -> Self {
        let deletions = AtomicU64::new(list.tombstones.last);
        Self {
            list: Ranked::rw_lock(Rank::Tables, Arc::new(list)),
            compacting: Ranked::mutex(Rank::Compacting, BTreeSet::new()),
            retired: Ranked::mutex(Rank::Retired, Vec::new()),
            deletions,
        }
    }

    /// The tables as of now.
    pub fn list(&self) -> Arc<TableList> {
        self.list.read().clone()
    }

    /// Replaced tables that readers may still use.
    pub fn retired(&self) -> Vec<Arc<SortedTable>> {
        self.retired.lock().clone()
    }

    /// Held while tables are merged or rolled up.
    pub fn compacting(&self) -> Held<MutexGuard<'_, BTreeSet<i64>>> {
        self.compacting.lock()
    }

    /// The same lock, unless a compaction is running.
    pub fn try_compacting(&self) -> Option<Held<MutexGuard<'_, BTreeSet<i64>>>> {
        self.compacting.try_lock()
    }

    fn change<R>(&self, change: impl FnOnce(&mut TableList) -> R) -> R {
        let mut current = self.list.write();
        let mut list = (**current).clone();
        let answer = change(&mut list);
        *current = Arc::new(list);
        answer
    }

    /// Makes tables of a seal visible to readers.
    pub fn publish(&self, tables: Vec<Arc<SortedTable>>, seal: u64) {
        self.change(|list| {
            tables.into_iter().for_each(|table| list.add(table));
            list.sealed = list.sealed.max(seal);
        });
    }

    /// Replaces tables with the one they were merged into, or with none if nothing was left.
    pub fn replace(&self, replaced: &[TableKey], merged: Option<SortedTable>) {
        self.change(|list| {
            let mut gone = list.remove(replaced);
            merged.into_iter().for_each(|table| list.add(Arc::new(table)));
            self.retired.lock().append(&mut gone);
        });
    }

    /// Removes the tables that end before this bucket; returns their number.
    pub fn remove_before(&self, bucket: TimeBucket) -> usize {
        self.change(|list| {
            let mut gone = list.remove_before(bucket);
            let count = gone.len();
            self.retired.lock().append(&mut gone);
            count
        })
    }

    /// Sets the rolled-up days, and removes the tables that went into them.
    pub fn set_rolled(&self, rolled: RolledDays, replaced: &[TableKey]) {
        self.change(|list| {
            self.retired.lock().extend(list.remove(replaced));
            list.rolled = Arc::new(rolled);
            (list.rolled_id, list.without_rolled_histograms) = Default::default();
        });
    }

    /// Adds a tombstone for the samples of seals up to `bound`.
    pub fn hide(&self, series: SeriesSet, start_ms: i64, end_ms: i64, bound: u64) {
        self.change(|list| {
            list.tombstones.add(series, start_ms, end_ms, bound);
            self.deletions.store(list.tombstones.last, Ordering::Release);
        });
    }

    /// The number of the last tombstone.
    pub fn deletions(&self) -> u64 {
        self.deletions.load(Ordering::Acquire)
    }

    /// Drops tombstones that hide nothing any more: not in a table, not in a replaced table whose files might be found after a crash, and
    /// not in the head, whose oldest generation `oldest_frozen` returns. Returns whether any were dropped.
    pub fn forget_tombstones(&self, oldest_frozen: impl FnOnce() -> Option<u64>) -> bool {
        let upto = self.list().tombstones.last;
        if self.list().tombstones.is_empty() {
            return false;
        }
        // Read before the list is locked. A tombstone added meanwhile may cover a generation that is missed here, so it is kept.
        let frozen = oldest_frozen();
        self.change(|list| {
            let retired = self.retired.lock();
            let tables: Vec<Arc<SortedTable>> = list.all().chain(retired.iter()).cloned().collect();
            let before = list.tombstones.len();
            let rolled = Arc::clone(&list.rolled);
            let is_needed = |it: &Tombstone| {
                frozen.is_some_and(|seal| seal <= it.bound)
                    || tables.iter().any(|table| table.may_hold_deleted(it))
                    || rolled.has_hidden(it.start_ms, it.end_ms, it.bound)
            };
            list.tombstones.retain(|it| it.number > upto || is_needed(it));
            list.tombstones.len() < before
        })
    }

    /// Reads all tables to verify their checksums. A day that expires meanwhile does not count as damage.
    pub fn read_all(&self, rocks: &Rocks, pace: &mut dyn FnMut(u64) -> bool) -> Result<()> {
        // This takes hours, and the list must not keep the files of replaced tables for that long.
        let tables = Vec::from_iter(self.list().all().map(|table| table.key));
        for table in tables {
            let each = |key: &[u8], value: &[u8]| Ok(pace((key.len() + value.len()) as u64));
            if !rocks.read_slowly(&table.family(), (&table.prefix(), Some(&table.end())), Caching::Bypass, each)? {
                break;
            }
        }
        Ok(())
    }

    /// Removes the files of replaced tables that nobody reads any more.
    pub fn remove_retired(&self, rocks: &Rocks) -> Result<()> {
        let free: Vec<_> = self.retired.lock().iter().filter(|table| Arc::strong_count(table) == 1).cloned().collect();
        for table in free {
            table.forget();
            let family = table.key.family();
            if rocks.has_family(&family) {
                rocks.remove_files(&family, &table.key.prefix(), &table.key.end())?;
            }
            // Only now: its tombstones are needed as long as a restart could find its files.
            self.retired.lock().retain(|other| !Arc::ptr_eq(other, &table));
        }
        Ok(())
    }
}
