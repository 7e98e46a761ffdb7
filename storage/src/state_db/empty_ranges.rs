//! Ranges of keys in which a table or a month of rollups is known to have no entries. A seek there reads the block of the next entry, which
//! may have megabytes of another series' histograms.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::state_db::keys::ChunkPosition;
use crate::state_db::rollups::RollupMonth;

/// All are forgotten when they are this many: about 10 KiB for a table.
const RANGES_MAX: usize = 256;

/// The start of each range, by the position of the chunk that ends it.
#[derive(Default)]
pub(crate) struct EmptyRanges(Mutex<BTreeMap<ChunkPosition, ChunkPosition>>);

impl EmptyRanges {
    /// Records that a seek to `start` has found the chunk at `end`.
    pub fn insert(&self, start: ChunkPosition, end: ChunkPosition) {
        let mut ranges = self.0.lock();
        if ranges.len() >= RANGES_MAX {
            ranges.clear();
        }
        ranges.entry(end).and_modify(|known| *known = start.min(*known)).or_insert(start);
    }

    /// The position of the next chunk, if `first..=last` is known to have none.
    pub fn next_chunk(&self, first: ChunkPosition, last: ChunkPosition) -> Option<ChunkPosition> {
        self.0.lock().range((Excluded(last), Unbounded)).next().filter(|(_, start)| **start <= first).map(|(end, _)| *end)
    }
}

/// The [`EmptyRanges`] of each month. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct EmptyMonthRanges(Arc<Mutex<BTreeMap<RollupMonth, Arc<EmptyRanges>>>>);

impl EmptyMonthRanges {
    pub fn of(&self, month: RollupMonth) -> Arc<EmptyRanges> {
        Arc::clone(self.0.lock().entry(month).or_default())
    }
}
