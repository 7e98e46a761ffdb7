//! A read-ahead buffer of sorted RocksDB entries, so that reading series in order rarely needs a seek.
//!
//! A query over weeks needs an iterator for each of dozens of tables, which costs more than decoding their chunks, even from RocksDB's
//! block cache. So what queries fetch from tables is cached.

use std::hash::Hash;
use std::sync::Arc;

use crate::fault::Result;
use crate::rocks::{Caching, Rocks};

/// Entries that the first stretch has behind those asked for. Most queries want few series, and each entry costs a step of RocksDB's iterator.
const AHEAD_MIN: usize = 4;
/// Each further stretch has so many times as many.
const AHEAD_GROWTH: usize = 4;
/// The largest stretch, in bytes.
const WINDOW_BYTES_MAX: usize = 512 << 10;

/// What the cache needs for a stretch besides its contents.
const CACHE_ENTRY_BYTES: usize = 192;

/// Adjacent entries of a family. Their places sort like their keys.
pub(crate) trait Entries {
    type Place: Copy + Ord;

    fn family(&self) -> String;
    fn key(&self, place: Self::Place) -> Vec<u8>;
    /// The first key after them.
    fn end(&self) -> Vec<u8>;
    /// `None`: an entry of another kind.
    fn place(&self, key: &[u8]) -> Result<Option<Self::Place>>;

    /// For entries that never change: a cache, and a number that no other entries have in it.
    fn cache(&self) -> Option<(&StretchCache<Self::Place>, u64)> {
        None
    }
}

/// Stretches by the number of their entries and the places that were asked for. A long scan does not evict those in use (S3-FIFO).
pub(crate) struct StretchCache<P>(quick_cache::sync::Cache<(u64, P, P), Arc<Stretch<P>>, MemoryBytes>);

impl<P: Eq + Hash> StretchCache<P> {
    pub fn new(bytes_max: usize) -> Self {
        Self(quick_cache::sync::Cache::with_weighter(bytes_max / (16 << 10), bytes_max as u64, MemoryBytes))
    }

    /// Does not wait for another thread's fetch: that thread may have a lower priority.
    fn get_or_fetch(&self, key: (u64, P, P), fetch: impl FnOnce() -> Result<Arc<Stretch<P>>>) -> Result<Arc<Stretch<P>>> {
        self.0.get(&key).map_or_else(|| fetch().inspect(|stretch| self.0.insert(key, Arc::clone(stretch))), Ok)
    }
}

#[derive(Clone)]
struct MemoryBytes;

impl<K, P> quick_cache::Weighter<K, Arc<Stretch<P>>> for MemoryBytes {
    fn weight(&self, _: &K, stretch: &Arc<Stretch<P>>) -> u64 {
        (CACHE_ENTRY_BYTES + stretch.bytes.capacity() + stretch.entries.capacity() * size_of::<(P, usize)>()) as u64
    }
}

/// The entries of one fetch.
struct Stretch<P> {
    bytes: Vec<u8>,
    /// Entries in the order of their places, with their ends in `bytes`.
    entries: Vec<(P, usize)>,
    /// First place covered.
    from: P,
    /// Whether it reaches the last entry.
    is_last: bool,
}

impl<P: Copy + Ord> Stretch<P> {
    fn covers(&self, first: P, last: P) -> bool {
        self.from <= first && (self.is_last || self.entries.last().is_some_and(|entry| entry.0 > last))
    }

    /// Reads the entries of `first..=last`, and up to `ahead_max` more.
    fn fetch(rocks: &Rocks, entries: &impl Entries<Place = P>, (first, last): (P, P), ahead_max: usize) -> Result<Arc<Self>> {
        let (mut stretch, mut ahead) = (Stretch { bytes: Vec::new(), entries: Vec::new(), from: first, is_last: true }, 0);
        let family = entries.family();
        if !rocks.has_family(&family) {
            return Ok(Arc::new(stretch));
        }
        let mut scan = rocks.scan(&family, &entries.key(first), Some(&entries.end()), Caching::Fill)?;
        while let Some((key, value)) = scan.item()? {
            if let Some(place) = entries.place(key)? {
                if stretch.entries.is_empty() {
                    // Neighbours are of about the same size.
                    stretch.bytes.reserve(value.len().saturating_mul(ahead_max.saturating_add(2)).min(WINDOW_BYTES_MAX));
                }
                stretch.bytes.extend_from_slice(value);
                stretch.entries.push((place, stretch.bytes.len()));
                ahead += usize::from(place > last);
                if place > last && (ahead >= ahead_max || stretch.bytes.len() >= WINDOW_BYTES_MAX) {
                    stretch.is_last = false;
                    break;
                }
            }
            scan.advance();
        }
        Ok(Arc::new(stretch))
    }
}

/// One reader's current stretch.
pub(crate) struct Window<P> {
    stretch: Option<Arc<Stretch<P>>>,
    /// How many entries the last fetch was to read behind those asked for.
    ahead: usize,
}

impl<P> Default for Window<P> {
    fn default() -> Self {
        Self { stretch: None, ahead: 0 }
    }
}

impl<P: Copy + Ord + Hash> Window<P> {
    /// Calls `each` with the entries whose places are in `first..=last`. An expired family has none.
    pub fn each(
        &mut self,
        rocks: &Rocks,
        entries: &impl Entries<Place = P>,
        (first, last): (P, P),
        mut each: impl FnMut(P, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let stretch = match self.stretch.take().filter(|stretch| stretch.covers(first, last)) {
            Some(stretch) => stretch,
            None => {
                self.ahead = self.ahead.saturating_mul(AHEAD_GROWTH).max(AHEAD_MIN);
                let fetch = || Stretch::fetch(rocks, entries, (first, last), self.ahead);
                entries.cache().map_or_else(fetch, |(cache, number)| cache.get_or_fetch((number, first, last), fetch))?
            }
        };
        let Stretch { bytes, entries, .. } = &**self.stretch.insert(stretch);
        let position = entries.partition_point(|(place, _)| *place < first);
        let mut start = if position == 0 { 0 } else { entries[position - 1].1 };
        for (place, end) in entries[position..].iter().take_while(|(place, _)| *place <= last) {
            each(*place, &bytes[start..*end])?;
            start = *end;
        }
        Ok(())
    }
}
