//! The scratch space that a pattern keeps between searches, under one limit for the process.
//!
//! A lazy DFA grows with the values that it has seen, and each thread needs its own, so no budget can know the size in advance. Beyond the
//! limit the oldest caches are freed. Their patterns build them again.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, TryLockError, Weak};

use regex_automata::{hybrid, meta};

/// So many threads can search with one pattern and keep their caches.
const SLOTS: usize = 8;

static ALL: Registry = Registry::new(256 << 20);

/// Limits the search caches of all patterns together. The default is 256 MiB. Searches that are running have theirs beyond that.
pub fn set_search_cache_bytes_max(bytes: usize) {
    ALL.bytes_max.store(bytes, Ordering::Relaxed);
}

/// Frees the search caches that exceed a lowered limit, which otherwise happens only when one grows.
pub fn shrink_search_caches() {
    ALL.evict();
}

/// A cache of one of the library's engines.
pub(super) trait Cache: Send + 'static {
    fn used_bytes(&self) -> usize;
}

impl Cache for meta::Cache {
    fn used_bytes(&self) -> usize {
        self.memory_usage()
    }
}

impl Cache for hybrid::dfa::Cache {
    fn used_bytes(&self) -> usize {
        self.memory_usage()
    }
}

/// The caches of one pattern. A clone begins without any.
pub(super) struct Caches<C> {
    slots: [OnceLock<Arc<Slot<C>>>; SLOTS],
    registry: &'static Registry,
}

impl<C> Default for Caches<C> {
    fn default() -> Self {
        Caches { slots: Default::default(), registry: &ALL }
    }
}

impl<C> Clone for Caches<C> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl<C: Cache> Caches<C> {
    /// Runs `search` with a cache that no other thread is using. It never waits for one.
    #[inline]
    pub fn with<T>(&self, create: impl FnOnce() -> C, search: impl FnOnce(&mut C) -> T) -> T {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static OWN_SLOT: usize = THREADS.fetch_add(1, Ordering::Relaxed));
        // Threads that take turns share a cache. Those that search at the same time keep apart, so that each has its own in its core.
        let own = OWN_SLOT.with(|own| *own % SLOTS);
        let first = if self.slots[own].get().is_some() { own } else { 0 };
        let mut slots = [first, own].into_iter().chain(0..SLOTS).map(|at| self.slots[at].get_or_init(Arc::default));
        let Some((slot, mut guard)) = slots.find_map(|slot| Some((slot, slot.try_lock()?))) else { return search(&mut create()) };
        let is_new = guard.is_none();
        let kept = guard.get_or_insert_with(|| Box::new(Kept { cache: create(), bytes: 0, registry: self.registry }));
        let found = search(&mut kept.cache);
        // The library counts the length of its vectors. They double when they grow, and keep their capacity when the cache is cleared.
        let more = (size_of::<Kept<C>>() + 2 * kept.cache.used_bytes()).saturating_sub(kept.bytes);
        if more > 0 {
            kept.bytes += more;
            self.registry.bytes.fetch_add(more, Ordering::Relaxed);
            drop(guard);
            if is_new {
                self.registry.add(Arc::downgrade(slot) as _);
            }
            self.registry.evict();
        }
        found
    }
}

struct Slot<C>(Mutex<Option<Box<Kept<C>>>>);

impl<C> Default for Slot<C> {
    fn default() -> Self {
        Slot(Mutex::new(None))
    }
}

impl<C> Slot<C> {
    #[inline]
    fn try_lock(&self) -> Option<MutexGuard<'_, Option<Box<Kept<C>>>>> {
        match self.0.try_lock() {
            Ok(guard) => Some(guard),
            Err(TryLockError::WouldBlock) => None,
            // A search has panicked, and may have left the cache in any state.
            Err(TryLockError::Poisoned(error)) => {
                let mut guard = error.into_inner();
                *guard = None;
                self.0.clear_poison();
                Some(guard)
            }
        }
    }
}

trait Evictable: Send + Sync {
    /// Frees the cache. False if a search is using it.
    fn evict(&self) -> bool;
}

impl<C: Cache> Evictable for Slot<C> {
    fn evict(&self) -> bool {
        self.try_lock().map(|mut kept| *kept = None).is_some()
    }
}

/// A cache, and what it counts for in the registry.
struct Kept<C> {
    cache: C,
    bytes: usize,
    registry: &'static Registry,
}

impl<C> Drop for Kept<C> {
    fn drop(&mut self) {
        self.registry.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The slots that have a cache, oldest first.
struct Registry {
    slots: Mutex<VecDeque<Weak<dyn Evictable>>>,
    bytes: AtomicUsize,
    bytes_max: AtomicUsize,
}

impl Registry {
    const fn new(bytes_max: usize) -> Registry {
        Registry { slots: Mutex::new(VecDeque::new()), bytes: AtomicUsize::new(0), bytes_max: AtomicUsize::new(bytes_max) }
    }

    fn slots(&self) -> MutexGuard<'_, VecDeque<Weak<dyn Evictable>>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, slot: Weak<dyn Evictable>) {
        let mut slots = self.slots();
        if slots.len() == slots.capacity() {
            slots.retain(|slot| slot.strong_count() > 0);
            let living = slots.len();
            slots.reserve(living);
        }
        slots.push_back(slot);
    }

    /// Frees the oldest caches that are not in use, until the rest is within the limit.
    fn evict(&self) {
        let mut in_use = Vec::new();
        while self.bytes.load(Ordering::Relaxed) > self.bytes_max.load(Ordering::Relaxed) {
            let Some(oldest) = self.slots().pop_front() else { break };
            if oldest.upgrade().is_some_and(|slot| !slot.evict()) {
                in_use.push(oldest);
            }
        }
        in_use.into_iter().for_each(|slot| self.add(slot));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Cache for Vec<u8> {
        fn used_bytes(&self) -> usize {
            self.len()
        }
    }

    fn patterns(count: usize, bytes_max: usize) -> (Vec<Caches<Vec<u8>>>, &'static Registry) {
        let registry = &*Box::leak(Box::new(Registry::new(bytes_max)));
        ((0..count).map(|_| Caches { slots: Default::default(), registry }).collect(), registry)
    }

    fn grow(pattern: &Caches<Vec<u8>>, more: usize) -> usize {
        pattern.with(Vec::new, |cache| {
            cache.resize(cache.len() + more, 0);
            cache.len()
        })
    }

    #[test]
    fn the_oldest_caches_are_freed_beyond_the_limit() {
        let (patterns, registry) = patterns(5, 7000);
        patterns.iter().for_each(|pattern| assert_eq!(grow(pattern, 1000), 1000));
        assert_eq!(Vec::from_iter(patterns.iter().map(|pattern| grow(pattern, 0))), [0, 0, 1000, 1000, 1000]);
        drop(patterns);
        assert_eq!(registry.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_cache_that_was_in_use_is_freed_later() {
        let (patterns, _) = patterns(3, 3000);
        grow(&patterns[0], 1000);
        patterns[0].with(Vec::new, |_| grow(&patterns[1], 1000));
        assert_eq!([grow(&patterns[0], 0), grow(&patterns[1], 0)], [1000, 0]);
        grow(&patterns[2], 1000);
        assert_eq!([grow(&patterns[0], 0), grow(&patterns[2], 0)], [0, 1000]);
    }

    #[test]
    fn any_number_of_searches_run_at_once() {
        fn nested(pattern: &Caches<Vec<u8>>, depth: usize) -> usize {
            if depth == 0 { 0 } else { pattern.with(Vec::new, |_| 1 + nested(pattern, depth - 1)) }
        }
        let (patterns, registry) = patterns(1, usize::MAX);
        assert_eq!(nested(&patterns[0], 3 * SLOTS), 3 * SLOTS);
        assert_eq!(registry.slots().len(), SLOTS);
    }

    #[test]
    fn dropped_patterns_leave_the_registry() {
        let (patterns, registry) = patterns(10_000, usize::MAX);
        patterns.into_iter().for_each(|pattern| _ = grow(&pattern, 1));
        assert!(registry.slots().capacity() < 100);
    }
}
