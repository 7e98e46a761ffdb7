//! The series of a shard: their index, their numbers by hash, and which of them are on disk.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::RwLockReadGuard;

use crate::index::{Index, MetricId, allocated_bytes};
use crate::labels::{self, HashKey, SeriesHash, SeriesId};
use crate::series_map::SeriesMap;
use crate::series_set::SeriesSet;
use crate::shard::applied::AppliedState;
use crate::shard::applied::ha_tracker::{HaTracker, TRACKED_SERIES_BYTES};
use crate::shard::locks::{Held, Rank, Ranked};
use crate::state_db::window::Metrics;
use crate::waiting::{Mutex, MutexGuard, RwLock, RwLockWriteGuard};

/// Series copied at a time while the index is rebuilt; writers of new series wait meanwhile.
const COPIED_AT_ONCE: u32 = 4096;
/// Labels that are added to the index at a time; queries and lookups wait meanwhile.
const DEFINED_AT_ONCE_BYTES: usize = 64 << 10;
/// While readers wait for new series, they get the index for the time that those took, divided by this. A query locks the index for each
/// series, so without a pause it would read only a few series for each part.
const READERS_SHARE: u32 = 3;
/// A shorter pause is added to the next one, and a longer one is cut.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// The index is rebuilt when one in this many series, or the same share of their bytes, has been removed.
const GONE_SHARE: usize = 8;

/// The series of one shard. Their numbers are assigned here, in log order (ARCHITECTURE.md, decision 2).
pub(super) struct ShardSeries {
    applied: Ranked<Mutex<AppliedState>>,
    index: Ranked<RwLock<Index>>,
    ids: Ranked<RwLock<SeriesMap>>,
    image: Ranked<Mutex<Arc<SeriesImage>>>,
    exports: Export,
    /// Set by a reader that finds the index locked.
    is_awaited: AtomicBool,
    /// See [`READERS_SHARE`].
    pause_owed: Mutex<Duration>,
    /// [`Index::series_bytes`], for writers that must not wait for the index.
    bytes: AtomicUsize,
    /// [`Index::live`] at that time.
    measured_series: AtomicUsize,
    /// The size of the labels that were removed since the index was built.
    removed_bytes: AtomicUsize,
    /// By address: texts of removed series that the index has dropped, but a slow reader has not. And their size.
    held_texts: Mutex<HashMap<usize, Arc<str>>>,
    held_bytes: AtomicUsize,
    /// [`HaTracker::memory_bytes`], for writers that must not wait for `apply`.
    tracker_bytes: AtomicUsize,
}

/// While a clone exists, the labels of removed series stay in memory, because they may be removed from disk before the export reads them.
pub(super) type Export = Arc<()>;

/// What is on disk of the series, as of one seal.
#[derive(Clone, Debug, Default)]
pub(super) struct SeriesImage {
    /// How many series have their definitions on disk: always the first ones.
    pub count: u32,
    /// Those of them that were removed.
    pub removed: SeriesSet,
    pub applied: AppliedState,
}

impl Metrics for ShardSeries {
    fn metrics_of(&self, series: &[SeriesId]) -> Vec<MetricId> {
        let index = self.index();
        series.iter().map(|&series| index.metrics().get(series as usize).copied().unwrap_or(0)).collect()
    }
}

impl ShardSeries {
    /// Series as they are on disk.
    pub fn loaded(index: Index, ids: SeriesMap, applied: AppliedState) -> Self {
        let image = SeriesImage { count: index.len(), removed: index.removed().clone(), applied: applied.clone() };
        Self {
            bytes: index.series_bytes().into(),
            measured_series: (index.live() as usize).into(),
            removed_bytes: AtomicUsize::new(0),
            held_texts: Mutex::new(HashMap::new()),
            held_bytes: AtomicUsize::new(0),
            tracker_bytes: applied.ha_tracker.memory_bytes().into(),
            applied: Ranked::mutex(Rank::Applied, applied),
            index: Ranked::rw_lock(Rank::Index, index),
            ids: Ranked::rw_lock(Rank::Ids, ids),
            image: Ranked::mutex(Rank::SeriesImage, Arc::new(image)),
            exports: Export::default(),
            is_awaited: AtomicBool::new(false),
            pause_owed: Mutex::default(),
        }
    }

    pub fn index(&self) -> Held<RwLockReadGuard<'_, Index>> {
        self.index.read_noting(|| self.is_awaited.store(true, Ordering::Relaxed))
    }

    pub fn index_mut(&self) -> Held<RwLockWriteGuard<'_, Index>> {
        self.index.write()
    }

    /// `apply` holds it for a whole entry.
    pub fn applied(&self) -> Held<MutexGuard<'_, AppliedState>> {
        self.applied.lock()
    }

    /// `None` while an entry is applied.
    pub fn try_applied(&self) -> Option<Held<MutexGuard<'_, AppliedState>>> {
        self.applied.try_lock()
    }

    /// How many series there ever were: the next one's number.
    pub fn count(&self) -> u32 {
        self.index().len()
    }

    /// How many series there are.
    pub fn live(&self) -> u32 {
        self.index().live()
    }

    /// [`Index::series_bytes`], the HA tracker, and the texts that only readers hold. Removed series count as freed at once, up to the share
    /// at which the index is rebuilt.
    ///
    /// With `has_ha_pairs` every series counts as tracked: only new series can be refused, and a pair may begin to write any known one.
    pub fn bytes(&self, has_ha_pairs: bool) -> usize {
        let bytes = self.bytes.load(Ordering::Relaxed);
        let reserved = if has_ha_pairs { self.measured_series.load(Ordering::Relaxed) * TRACKED_SERIES_BYTES } else { 0 };
        let beside = self.tracker_bytes.load(Ordering::Relaxed).max(reserved) + self.held_bytes.load(Ordering::Relaxed);
        bytes - self.removed_bytes.load(Ordering::Relaxed).min(bytes / GONE_SHARE) + beside
    }

    fn measure(&self, index: &Index) {
        self.bytes.store(index.series_bytes(), Ordering::Relaxed);
        self.measured_series.store(index.live() as usize, Ordering::Relaxed);
    }

    /// Call it when the tracker has changed.
    pub fn measure_tracker(&self, tracker: &HaTracker) {
        self.tracker_bytes.store(tracker.memory_bytes(), Ordering::Relaxed);
    }

    /// The metric of a series; 0 when there is no such series.
    pub fn metric(&self, series: SeriesId) -> MetricId {
        self.index().metrics().get(series as usize).copied().unwrap_or(0)
    }

    /// The numbers of series by hash, `UNKNOWN_SERIES` where there is none; `out` is replaced.
    pub fn look_up(&self, hashes: &[SeriesHash], out: &mut Vec<SeriesId>) {
        self.ids.read().get_all(hashes, out);
    }

    /// Fills `numbers` with the numbers of these series, creating the new ones, and returns how many were new. `reserve` is called with the
    /// total number of series before a new one can be looked up.
    pub fn define(&self, definitions: &[&[u8]], key: &HashKey, numbers: &mut Vec<SeriesId>, reserve: impl Fn(u32)) -> u64 {
        numbers.clear();
        let mut bytes = 0;
        let parts = definitions.split_inclusive(|canonical| {
            bytes = bytes % DEFINED_AT_ONCE_BYTES + canonical.len();
            bytes >= DEFINED_AT_ONCE_BYTES
        });
        parts.map(|part| self.define_part(part, key, numbers, &reserve)).sum()
    }

    fn define_part(&self, definitions: &[&[u8]], key: &HashKey, numbers: &mut Vec<SeriesId>, reserve: impl Fn(u32)) -> u64 {
        let mut index = self.index.write();
        let mut ids = self.ids.write();
        let (before, began) = (index.len(), Instant::now());
        let mut adder = index.adder();
        for canonical in definitions {
            let hash = labels::hash(key, canonical);
            let number = ids.get(hash).unwrap_or_else(|| {
                let series = adder.add(canonical);
                ids.insert(hash, series);
                series
            });
            numbers.push(number);
        }
        drop(adder);
        if index.len() > before {
            reserve(index.len());
            self.measure(&index);
        }
        let added = index.len() - before;
        drop((index, ids));
        self.give_way_to_readers(began.elapsed());
        u64::from(added)
    }

    fn give_way_to_readers(&self, held: Duration) {
        if self.is_awaited.swap(false, Ordering::Relaxed) {
            let mut owed = self.pause_owed.lock();
            *owed += held / READERS_SHARE;
            if *owed >= PAUSE_MIN {
                std::thread::sleep(std::mem::take(&mut *owed).min(PAUSE_MAX));
            }
        }
    }

    /// See [`Index::optimize_activity`].
    pub fn optimize_activity(&self, days: &BTreeSet<i64>) {
        if !days.is_empty() {
            let mut index = self.index.write();
            index.optimize_activity(days);
            self.measure(&index);
        }
    }

    /// Removes series from lookups and selections.
    pub fn remove(&self, series: &SeriesSet, key: &HashKey) {
        let mut index = self.index.write();
        let mut ids = self.ids.write();
        let mut canonical = Vec::new();
        for id in series.to_vec() {
            canonical.clear();
            index.canonical(id, &mut canonical);
            self.removed_bytes.fetch_add(canonical.len(), Ordering::Relaxed);
            ids.remove(labels::hash(key, &canonical), id);
        }
        index.remove(series);
    }

    /// The series as they are now. No apply may run concurrently.
    pub fn present(&self) -> SeriesImage {
        let applied = self.applied().clone();
        let index = self.index();
        SeriesImage { count: index.len(), removed: index.removed().clone(), applied }
    }

    /// Begins an export: returns what is on disk, and keeps the labels of series that are removed from now on in memory.
    pub fn begin_export(&self) -> (Arc<SeriesImage>, Export) {
        let export = Arc::clone(&self.exports);
        (self.image(), export)
    }

    /// Whether an export is under way.
    pub fn is_exported(&self) -> bool {
        Arc::strong_count(&self.exports) > 1
    }

    /// What is on disk.
    pub fn image(&self) -> Arc<SeriesImage> {
        self.image.lock().clone()
    }

    /// Records what is on disk. If two seals finish out of order, the later one counts.
    pub fn set_image(&self, image: SeriesImage) {
        let mut known = self.image.lock();
        if image.count >= known.count && image.applied.index >= known.applied.index {
            *known = Arc::new(image);
        }
    }

    /// Rebuilds the index without the labels of removed series, if there are many. One call at a time.
    pub fn shrink(&self) {
        self.count_held_texts(HashMap::new());
        let gone = self.image().removed.clone();
        // An export that begins after this finds them removed on disk.
        if self.is_exported() {
            return;
        }
        let mut fresh = Index::default();
        loop {
            let index = self.index();
            if fresh.len() == 0 {
                let mut stale = index.stale().clone();
                stale.intersect_with(&gone);
                let is_small = self.removed_bytes.load(Ordering::Relaxed) * GONE_SHARE < self.bytes.load(Ordering::Relaxed);
                if stale.is_empty() || is_small && stale.len() * GONE_SHARE < index.live() as usize {
                    return;
                }
            }
            let end = index.len().min(fresh.len() + COPIED_AT_ONCE);
            if end == fresh.len() {
                break;
            }
            fresh.copy_series(&index, end, &gone);
        }
        let mut index = self.index_mut();
        let (end, mut dropped) = (index.len(), index.stale().clone());
        dropped.intersect_with(&gone);
        fresh.copy_series(&index, end, &gone);
        fresh.finish_copy(&mut index, &gone);
        self.measure(&fresh);
        self.removed_bytes.store(0, Ordering::Relaxed);
        let old = std::mem::replace(&mut *index, fresh);
        drop(index);
        let mut held = HashMap::new();
        for series in dropped.to_vec() {
            held.extend(old.texts_not_in(&self.index(), series).map(|text| (text.as_ptr().addr(), text.clone())));
        }
        drop(old);
        self.count_held_texts(held);
        self.ids.write().shrink();
    }

    /// Adds to [`Self::held_texts`], and frees those that no reader holds any more.
    fn count_held_texts(&self, more: HashMap<usize, Arc<str>>) {
        let mut texts = self.held_texts.lock();
        texts.extend(more);
        texts.retain(|_, text| Arc::strong_count(text) > 1);
        texts.shrink_to_fit();
        self.held_bytes.store(texts.values().map(|text| allocated_bytes(text)).sum(), Ordering::Relaxed);
    }

    /// Memory of index and numbers, in bytes, roughly.
    pub fn memory_bytes(&self) -> usize {
        let index = self.index().memory_bytes();
        index + self.ids.read().memory_bytes()
    }
}
