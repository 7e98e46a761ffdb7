//! Caches of what queries read from disk, or compute from it.
//!
//! Nothing is ever invalidated. A key names content that does not change, and unused entries are evicted.

use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use model::heap;
use model::rollup::RollupBucket;

use crate::fault::Result;
use crate::labels::SeriesId;

/// What a cache needs for an entry besides its contents.
const ENTRY_BYTES: usize = 256;

/// Names content that does not change. Each default value is a new one, unique in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CacheId(u64);

impl Default for CacheId {
    fn default() -> Self {
        static MADE: AtomicU64 = AtomicU64::new(0);
        Self(MADE.fetch_add(1, Ordering::Relaxed))
    }
}

/// A value of a [`Cache`].
pub(crate) trait Cached {
    /// The bytes that it has allocated.
    fn memory_bytes(&self) -> usize;
}

/// A cache of limited memory. A long scan does not evict the entries in use (S3-FIFO).
pub(crate) struct Cache<K, V>(quick_cache::sync::Cache<K, Arc<V>, MemoryBytes>);

impl<K: Eq + Hash, V: Cached> Cache<K, V> {
    /// `typical_bytes` is the expected memory of one entry.
    pub fn new(bytes_max: usize, typical_bytes: usize) -> Self {
        Self(quick_cache::sync::Cache::with_weighter(bytes_max / typical_bytes, bytes_max as u64, MemoryBytes))
    }

    pub fn get(&self, key: &K) -> Option<Arc<V>> {
        self.0.get(key)
    }

    /// Does not wait for another thread that makes the same value: that thread may have a lower priority. What `make` allocates does not
    /// count for a query, so it must keep nothing but the value: freeing anything else later would raise the query's limit.
    pub fn get_or_make(&self, key: K, make: impl FnOnce() -> Result<V>) -> Result<Arc<V>> {
        match self.0.get(&key) {
            Some(value) => Ok(value),
            None => heap::uncounted(|| make().map(Arc::new).inspect(|value| self.0.insert(key, Arc::clone(value)))),
        }
    }
}

#[derive(Clone)]
struct MemoryBytes;

impl<K, V: Cached> quick_cache::Weighter<K, Arc<V>> for MemoryBytes {
    fn weight(&self, _: &K, value: &Arc<V>) -> u64 {
        (ENTRY_BYTES + value.memory_bytes()) as u64
    }
}

/// What a function needs of the sealed floats of one series in a range of time; see `shard::summaries`.
pub(crate) struct Summary {
    pub samples: Box<[(i64, f64)]>,
    /// How many samples were left out.
    pub omitted: u64,
    pub buckets: Box<[RollupBucket]>,
}

impl Cached for Option<Summary> {
    fn memory_bytes(&self) -> usize {
        self.as_ref().map_or(0, |summary| size_of_val(&*summary.samples) + size_of_val(&*summary.buckets))
    }
}

/// Summaries by a hash of all that they were made from, and their series. `None` for a series that cannot be summarized.
pub(crate) type SummaryCache = Cache<(u128, SeriesId), Option<Summary>>;
