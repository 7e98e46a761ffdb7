//! The chunks of one kind that a recent table keeps in memory.

use crate::labels::SeriesId;

/// With more series numbers than this for each chunk, series are found by a binary search. A seal may write hundreds of tables with a few
/// chunks each, and each would otherwise take memory for all series of the shard.
const SLOTS_PER_CHUNK_MAX: usize = 16;

/// Encoded chunks, found by their series.
#[derive(Default)]
pub(crate) struct ChunkTable {
    bytes: Vec<u8>,
    /// (series, end of its chunk in `bytes`); parts of one series stand side by side.
    chunks: Vec<(SeriesId, u32)>,
    /// Position of each series' first chunk in `chunks`, in the order of series numbers.
    starts: Vec<u32>,
    /// If set, `starts` has a slot for every number from this one on.
    first_series: Option<SeriesId>,
}

const NO_CHUNK: u32 = u32::MAX;

impl ChunkTable {
    /// Takes encoded chunks: (series, end of the chunk in `bytes`), parts side by side.
    pub fn new(bytes: Vec<u8>, chunks: Vec<(SeriesId, u32)>) -> Self {
        let first_series = chunks.iter().map(|chunk| chunk.0).min().unwrap_or(0);
        let last_series = chunks.iter().map(|chunk| chunk.0).max().unwrap_or(0);
        let slots = (last_series - first_series) as usize + 1;
        if slots > SLOTS_PER_CHUNK_MAX * chunks.len() {
            let mut starts: Vec<u32> = (0..chunks.len() as u32).collect();
            starts.dedup_by_key(|start| chunks[*start as usize].0);
            starts.sort_unstable_by_key(|start| chunks[*start as usize].0);
            return Self { bytes, chunks, starts, first_series: None };
        }
        let mut starts = vec![NO_CHUNK; slots];
        for (position, (series, _)) in chunks.iter().enumerate().rev() {
            starts[(series - first_series) as usize] = position as u32;
        }
        Self { bytes, chunks, starts, first_series: Some(first_series) }
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// How many chunks there are, and of how many series.
    pub fn count(&self) -> (u64, u64) {
        let series = self.starts.iter().filter(|start| **start != NO_CHUNK).count();
        (self.chunks.len() as u64, series as u64)
    }

    /// The chunks of one series.
    pub fn of_series(&self, series: SeriesId) -> impl Iterator<Item = &[u8]> {
        let slot = match self.first_series {
            Some(first) => series.checked_sub(first).and_then(|slot| self.starts.get(slot as usize)),
            None => self.starts.get(self.starts.partition_point(|start| self.chunks[*start as usize].0 < series)),
        };
        let first = slot.map_or(self.chunks.len(), |&start| (start as usize).min(self.chunks.len()));
        let here = self.chunks[first..].iter().enumerate().take_while(move |(_, chunk)| chunk.0 == series);
        here.map(move |(offset, chunk)| {
            let position = first + offset;
            let start = if position == 0 { 0 } else { self.chunks[position - 1].1 };
            &self.bytes[start as usize..chunk.1 as usize]
        })
    }

    /// Bytes of memory.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.chunks.capacity() * 8 + self.starts.capacity() * 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_follows_the_chunks_and_not_their_series_numbers() {
        for last in [9, 1_000_000] {
            let table = ChunkTable::new(b"abcd".to_vec(), vec![(last, 1), (last, 2), (3, 3), (5, 4)]);
            let found = [0, 3, 4, 5, last, last + 1].map(|series| table.of_series(series).flatten().copied().collect::<Vec<u8>>());
            assert_eq!(found, ["", "c", "", "d", "ab", ""].map(|text| text.as_bytes().to_vec()));
            assert_eq!(table.count(), (4, 3));
            assert!(table.memory_bytes() < 1000);
        }
        assert_eq!(ChunkTable::new(Vec::new(), Vec::new()).of_series(0).count(), 0);
    }
}
