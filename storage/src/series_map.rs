//! Maps a series' hash to its number. The write path looks series up here.
//!
//! Entries are 20 bytes in one open-addressing table, so a lookup costs one cache miss for the control bytes and one for the entry; in
//! bulk, the misses of neighbouring lookups overlap. The whole 128-bit hash is compared, and it is keyed, so a match means the same labels.

use hashbrown::HashTable;

use crate::labels::{SeriesHash, SeriesId};

/// The number that means "no such series".
pub const UNKNOWN_SERIES: SeriesId = SeriesId::MAX;

/// Hash in four words, then the number: packed, where a `(u128, u32)` would take 32 bytes.
type Entry = [u32; 5];

/// A hash table from series hash to series number.
#[derive(Default)]
pub(crate) struct SeriesMap {
    table: HashTable<Entry>,
}

impl SeriesMap {
    /// An empty map with capacity for this many series.
    pub fn with_capacity(series: usize) -> Self {
        Self { table: HashTable::with_capacity(series) }
    }

    /// The number of one series.
    #[inline]
    pub fn get(&self, hash: SeriesHash) -> Option<SeriesId> {
        let words = words(hash);
        self.table.find(hash as u64, |entry| entry[..4] == words).map(|entry| entry[4])
    }

    /// The number of each series, `UNKNOWN_SERIES` where there is none. `out` is replaced.
    pub fn get_all(&self, hashes: &[SeriesHash], out: &mut Vec<SeriesId>) {
        out.clear();
        out.extend(hashes.iter().map(|&hash| self.get(hash).unwrap_or(UNKNOWN_SERIES)));
    }

    /// Adds a series whose hash is not there yet.
    pub fn insert(&mut self, hash: SeriesHash, series: SeriesId) {
        let [a, b, c, d] = words(hash);
        self.table.insert_unique(hash as u64, [a, b, c, d, series], place);
    }

    /// Forgets a series.
    pub fn remove(&mut self, hash: SeriesHash, series: SeriesId) {
        let [a, b, c, d] = words(hash);
        if let Ok(entry) = self.table.find_entry(hash as u64, |entry| *entry == [a, b, c, d, series]) {
            entry.remove();
        }
    }

    /// Frees unused capacity.
    pub fn shrink(&mut self) {
        self.table.shrink_to_fit(place);
    }

    /// Bytes of memory.
    pub fn memory_bytes(&self) -> usize {
        self.table.allocation_size()
    }
}

/// The table is filled in this many parts, each of which fits into the CPU cache.
const PARTS: usize = 64;

/// Builds a large map. Series that are neighbours in the table are inserted together, to avoid cache misses.
pub(crate) struct SeriesMapLoader {
    parts: Vec<Vec<Entry>>,
    mask: u64,
    shift: u32,
}

impl SeriesMapLoader {
    /// With capacity for about this many series.
    pub fn with_capacity(series: usize) -> Self {
        // Tables are seven eighths full at most, and their sizes powers of two.
        let places = (series as u64 * 8 / 7).next_power_of_two().max(PARTS as u64);
        let part = series / PARTS + series / PARTS / 8;
        let parts = (0..PARTS).map(|_| Vec::with_capacity(part)).collect();
        Self { parts, mask: places - 1, shift: places.trailing_zeros() - PARTS.trailing_zeros() }
    }

    /// Adds a series whose hash was not added yet.
    pub fn push(&mut self, hash: SeriesHash, series: SeriesId) {
        let [a, b, c, d] = words(hash);
        self.parts[((hash as u64 & self.mask) >> self.shift) as usize].push([a, b, c, d, series]);
    }

    pub fn finish(self) -> SeriesMap {
        let mut map = SeriesMap::with_capacity(self.parts.iter().map(Vec::len).sum());
        for part in self.parts {
            for entry in part {
                map.table.insert_unique(place(&entry), entry, place);
            }
        }
        map
    }
}

/// Where the table puts an entry.
fn place(entry: &Entry) -> u64 {
    u64::from(entry[0]) | u64::from(entry[1]) << 32
}

/// The hash's words, the low half first: that half places entries in the table, the upper half chose the
/// shard.
#[inline]
fn words(hash: SeriesHash) -> [u32; 4] {
    [hash as u32, (hash >> 32) as u32, (hash >> 64) as u32, (hash >> 96) as u32]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_what_was_put_and_nothing_else() {
        let mut map = SeriesMap::default();
        let hash = |n: u32| (u128::from(n) << 64 | u128::from(n % 7)).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        (0..5000).for_each(|n| map.insert(hash(n), n));
        let mut found = Vec::new();
        map.get_all(&(0..6000).map(hash).collect::<Vec<_>>(), &mut found);
        let expected: Vec<u32> = (0..6000).map(|n| if n < 5000 { n } else { UNKNOWN_SERIES }).collect();
        assert_eq!(found, expected);
        for series in [0, 1, 5000] {
            let mut loader = SeriesMapLoader::with_capacity(series);
            (0..5000).for_each(|n| loader.push(hash(n), n));
            loader.finish().get_all(&(0..6000).map(hash).collect::<Vec<_>>(), &mut found);
            assert_eq!(found, expected);
        }
    }
}
