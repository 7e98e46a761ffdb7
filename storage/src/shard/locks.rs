//! The locks of a shard's content, and the one order in which a thread takes them.
//!
//! A thread that holds one of them takes only those that [`Rank`] lists below it; so no two threads ever wait for each other. Unit tests
//! and builds with debug assertions check that whenever a lock is taken.
//!
//! The head has its own locks and makes no calls while it holds them, so it may be called under any of these. The engine's table of shards
//! is taken first.

use std::ops::{Deref, DerefMut};

use parking_lot::RwLockReadGuard;

use crate::waiting::{Mutex, MutexGuard, RwLock, RwLockWriteGuard};

/// The locks, from the first to the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// Held by `apply` for a whole entry, and by whatever must happen between two entries.
    Apply,
    /// One bucket is compacted at a time.
    Compacting,
    /// One seal is persisted at a time.
    Sealing,
    /// Exemplars and metadata. `apply` holds them for a whole entry, and takes any of the following meanwhile.
    Exemplars,
    /// The applied state. `apply` holds it for a whole entry too.
    Applied,
    Index,
    /// Series by their hashes.
    Ids,
    /// What is on disk of the series.
    SeriesImage,
    /// The list of sorted tables.
    Tables,
    /// Tables that were replaced.
    Retired,
    /// What the next seal has to write besides samples.
    Unsaved,
    /// The view for the next digest.
    DigestView,
}

/// A lock with its place in the order.
pub(super) struct Ranked<L> {
    rank: Rank,
    lock: L,
}

/// The guard of a ranked lock.
pub(super) struct Held<G> {
    guard: G,
    _turn: turn::Turn,
}

impl<T> Ranked<Mutex<T>> {
    pub fn mutex(rank: Rank, value: T) -> Self {
        Self { rank, lock: Mutex::new(value) }
    }

    pub fn lock(&self) -> Held<MutexGuard<'_, T>> {
        Held { _turn: turn::take(self.rank), guard: self.lock.lock() }
    }

    /// Without waiting.
    pub fn try_lock(&self) -> Option<Held<MutexGuard<'_, T>>> {
        self.lock.try_lock().map(|guard| Held { _turn: turn::take(self.rank), guard })
    }
}

impl<T> Ranked<RwLock<T>> {
    pub fn rw_lock(rank: Rank, value: T) -> Self {
        Self { rank, lock: RwLock::new(value) }
    }

    pub fn read(&self) -> Held<RwLockReadGuard<'_, T>> {
        Held { _turn: turn::take(self.rank), guard: self.lock.read() }
    }

    /// See [`RwLock::read_noting`].
    pub fn read_noting(&self, note: impl Fn()) -> Held<RwLockReadGuard<'_, T>> {
        Held { _turn: turn::take(self.rank), guard: self.lock.read_noting(note) }
    }

    pub fn write(&self) -> Held<RwLockWriteGuard<'_, T>> {
        Held { _turn: turn::take(self.rank), guard: self.lock.write() }
    }
}

impl<G: Deref> Deref for Held<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for Held<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}

#[cfg(any(test, debug_assertions))]
mod turn {
    use std::cell::RefCell;

    use super::Rank;

    thread_local! {
        static HELD: RefCell<Vec<Rank>> = const { RefCell::new(Vec::new()) };
    }

    /// One lock that this thread holds.
    pub struct Turn(Rank);

    pub fn take(rank: Rank) -> Turn {
        HELD.with_borrow_mut(|held| {
            assert!(held.iter().all(|other| *other < rank), "{rank:?} is locked while {held:?} are held: see the order in shard/locks.rs");
            held.push(rank);
        });
        Turn(rank)
    }

    impl Drop for Turn {
        fn drop(&mut self) {
            HELD.with_borrow_mut(|held| held.retain(|rank| *rank != self.0));
        }
    }
}

#[cfg(not(any(test, debug_assertions)))]
mod turn {
    use super::Rank;

    pub struct Turn;

    pub fn take(_: Rank) -> Turn {
        Turn
    }
}

#[cfg(test)]
mod tests {
    use model::matcher::Matcher;

    use super::*;
    use crate::batch::{self, BatchBuilder, ConflictPolicy, Deletion};
    use crate::{Engine, EngineOptions, Exemplar, HashKey, MemoryDisk, Metadata, Shard, labels};

    const HOUR_MS: i64 = 3_600_000;

    /// Four hours of one series, one sample a minute, with an exemplar and metadata.
    fn write(shard: &Shard, entry: u64, offset_ms: i64, deletion: Option<&Deletion>) {
        let mut builder = BatchBuilder::new(ConflictPolicy::Reject);
        let mut canonical = Vec::new();
        labels::canonicalize(&mut vec![("__name__", "m")], &mut canonical).unwrap();
        let series = builder.define(&canonical);
        (0..240).for_each(|minute| builder.push_defined(series, offset_ms + minute * 60_000, 1.0));
        builder.push_defined_exemplar(series, &Exemplar { timestamp_ms: 2 * HOUR_MS + offset_ms, value: 1.0, labels: Vec::new() });
        builder.push_metadata(&Metadata { metric: "m".into(), help: format!("entry {entry}"), ..Metadata::default() });
        deletion.into_iter().for_each(|deletion| builder.push_deletion(deletion));
        let applied = shard.apply(entry, &batch::join(&[builder.encode().into()])).unwrap();
        assert_eq!(applied.parts[0].accepted, 240, "{applied:?}");
    }

    /// Each operation that takes more than one lock, with the check on.
    #[test]
    fn a_shard_keeps_the_order() {
        let options = EngineOptions { retention_ms: 100 * HOUR_MS, ..EngineOptions::default() };
        let engine = Engine::open_in_memory(&MemoryDisk::new(), options).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let shard = engine.open_shard(0).unwrap();
        let matchers = vec![Matcher::equal("__name__", "m")];
        let deletion = Deletion { matchers: matchers.clone(), start_ms: 0, end_ms: HOUR_MS };
        for entry in 1..4 {
            // From the second on, nearly all samples are late.
            write(&shard, entry, entry as i64, (entry > 1).then_some(&deletion));
            let frozen = shard.freeze().unwrap();
            frozen.persist().unwrap();
            shard.release(frozen);
        }
        assert!(shard.take_looked_up());
        assert!(shard.exemplars(&[matchers], 0, i64::MAX).next().is_some());
        assert!(shard.compact(0).unwrap() > 0);
        engine.clean_tombstones(&|| true).unwrap();
        let (mut frames, mut import) = (shard.export().unwrap(), engine.import(0).unwrap());
        while let Some(frame) = frames.next_frame().unwrap() {
            import.push(&frame).unwrap();
        }
        import.finish().unwrap();
        assert!(shard.content_hash(0).unwrap() > 0 && shard.stats().tables > 0);
        assert!(engine.expire(200 * HOUR_MS).unwrap() > 0);
    }

    #[test]
    fn locks_are_taken_in_one_order() {
        let (index, ids) = (Ranked::rw_lock(Rank::Index, 1), Ranked::mutex(Rank::Ids, 2));
        let both = (index.read(), ids.lock());
        assert_eq!((*both.0, *both.1), (1, 2));
        drop(both);
        let backwards = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let _ids = ids.lock();
            let _index = index.read();
        }));
        assert!(backwards.is_err());
        // The thread holds nothing now, so any lock may be the first.
        drop(ids.lock());
        *index.write() += 1;
        assert_eq!(*index.read(), 2);
    }
}
