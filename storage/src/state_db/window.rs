//! A read-ahead buffer of sorted RocksDB entries, so that reading series in order rarely needs a seek.
//!
//! A query over weeks needs an iterator for each of dozens of tables, which costs more than decoding their chunks, even from RocksDB's
//! block cache. So what queries fetch from tables and rollups is cached.

use std::sync::Arc;

use crate::fault::Result;
use crate::rocks::{Caching, Rocks};
use crate::state_db::cache::{Cache, CacheId, Cached};
use crate::state_db::keys::{ChunkKind, ChunkPosition, FAMILY_ROLLUPS, TableEntry};
use crate::state_db::rollups::{RollupMonth, RollupPosition, place_of};
use crate::state_db::sorted_table::SortedTable;

/// Entries that the first fetch reads ahead. Most queries want few series, and each entry costs a step of RocksDB's iterator.
const AHEAD_MIN: usize = 4;
/// The read-ahead grows by this factor with each fetch.
const AHEAD_GROWTH: usize = 4;
/// The most entries that a fetch steps over, wanted or not.
const AHEAD_MAX: usize = 1 << 16;
/// Reading ahead ends at this many bytes.
const WINDOW_BYTES_MAX: usize = 512 << 10;
/// The entries of a series beyond this many bytes are not buffered.
const SERIES_BYTES_MAX: usize = 8 << 20;

/// Adjacent entries of a column family. Their positions sort like their keys.
pub(crate) trait Entries {
    fn family(&self) -> String;
    fn key(&self, place: ChunkPosition) -> Vec<u8>;
    /// The first key after them.
    fn end(&self) -> Vec<u8>;
    /// `None`: an entry of another kind.
    fn place(&self, key: &[u8]) -> Result<Option<ChunkPosition>>;
    /// Identifies the entries in the cache: what they belong to, and which of its entries they are.
    fn name(&self) -> (CacheId, i64);
}

/// The chunks of one kind in a table.
pub(crate) struct TableChunks<'a> {
    pub table: &'a SortedTable,
    pub kind: ChunkKind,
}

impl Entries for TableChunks<'_> {
    fn family(&self) -> String {
        self.table.key.family()
    }

    fn key(&self, place: ChunkPosition) -> Vec<u8> {
        self.table.key.chunk(self.kind, place).to_vec()
    }

    fn end(&self) -> Vec<u8> {
        self.table.key.chunks_end(self.kind)
    }

    fn place(&self, key: &[u8]) -> Result<Option<ChunkPosition>> {
        Ok(match TableEntry::parse(key)? {
            TableEntry::Chunk(_, place) => Some(place),
            TableEntry::Times(_) => None,
        })
    }

    fn name(&self) -> (CacheId, i64) {
        (self.table.id, i64::from(self.kind == ChunkKind::Histograms))
    }
}

/// The rollups of a month. A record's `part` is its day in the month, counted from 0.
pub(crate) struct MonthRecords {
    pub month: RollupMonth,
    /// See `TableList::rolled_id`.
    pub id: CacheId,
}

impl Entries for MonthRecords {
    fn family(&self) -> String {
        FAMILY_ROLLUPS.to_owned()
    }

    fn key(&self, ChunkPosition { metric, series, part }: ChunkPosition) -> Vec<u8> {
        self.month.key(RollupPosition { metric, series, day: self.month.first_day() + i64::from(part) })
    }

    fn end(&self) -> Vec<u8> {
        self.month.end()
    }

    fn place(&self, key: &[u8]) -> Result<Option<ChunkPosition>> {
        let RollupPosition { metric, series, day } = place_of(key)?;
        Ok(u16::try_from(day - self.month.first_day()).ok().map(|part| ChunkPosition { metric, series, part }))
    }

    fn name(&self) -> (CacheId, i64) {
        (self.id, self.month.month * 4 + self.month.resolution as i64 * 2 + self.month.kind as i64)
    }
}

/// Read-ahead buffers by [`Entries::name`] and the first and last position that were requested.
pub(crate) type ReadAheadCache = Cache<((CacheId, i64), ChunkPosition, ChunkPosition), ReadAheadBuffer>;

/// The consecutive entries that one fetch read.
pub(crate) struct ReadAheadBuffer {
    bytes: Vec<u8>,
    /// Entries in the order of their places, with their ends in `bytes`.
    entries: Vec<(ChunkPosition, usize)>,
    /// First place covered.
    from: ChunkPosition,
    /// The first place that is not covered; `None` if it reaches the last entry.
    until: Option<ChunkPosition>,
}

impl Cached for ReadAheadBuffer {
    fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.entries.capacity() * size_of::<(ChunkPosition, usize)>()
    }
}

impl ReadAheadBuffer {
    fn covers(&self, first: ChunkPosition, last: ChunkPosition) -> bool {
        self.from <= first && self.until.is_none_or(|until| last < until)
    }

    /// Reads the entries of `first..=last`, and up to `ahead_max` further ones. Keeps only those whose `part` is in
    /// `first.part..=last.part`.
    fn fetch(rocks: &Rocks, entries: &impl Entries, (first, last): (ChunkPosition, ChunkPosition), ahead_max: usize) -> Result<Self> {
        let (mut buffer, mut ahead) = (ReadAheadBuffer { bytes: Vec::new(), entries: Vec::new(), from: first, until: None }, 0);
        let family = entries.family();
        if !rocks.has_family(&family) {
            return Ok(buffer);
        }
        let mut scan = rocks.scan(&family, &entries.key(first), Some(&entries.end()), Caching::Fill)?;
        while let Some((key, value)) = scan.item()? {
            let place = entries.place(key)?;
            ahead += usize::from(place > Some(last));
            let bytes_max = if place > Some(last) { WINDOW_BYTES_MAX } else { SERIES_BYTES_MAX };
            if place.is_some() && (ahead > ahead_max || buffer.bytes.len() >= bytes_max) {
                buffer.until = place;
                break;
            }
            if let Some(place) = place.filter(|place| (first.part..=last.part).contains(&place.part)) {
                if buffer.entries.is_empty() {
                    // Neighbours are of about the same size.
                    buffer.bytes.reserve(value.len().saturating_mul(ahead_max.saturating_add(2)).min(WINDOW_BYTES_MAX));
                }
                buffer.bytes.extend_from_slice(value);
                buffer.entries.push((place, buffer.bytes.len()));
            }
            scan.advance();
        }
        buffer.bytes.shrink_to_fit();
        Ok(buffer)
    }
}

/// One reader's current buffer.
#[derive(Default)]
pub(crate) struct Window {
    buffer: Option<Arc<ReadAheadBuffer>>,
    /// The read-ahead of the last fetch, in entries.
    ahead: usize,
    /// Where the next series probably begins in the buffer.
    next: usize,
}

impl Window {
    /// Calls `each` with the entries of one series whose places are in `first..=last`. Every call must ask for the same parts. An expired
    /// family has no entries.
    pub fn each(
        &mut self,
        (rocks, cache): (&Rocks, Option<&ReadAheadCache>),
        entries: &impl Entries,
        (first, last): (ChunkPosition, ChunkPosition),
        mut each: impl FnMut(ChunkPosition, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let buffer = match self.buffer.take().filter(|buffer| buffer.covers(first, last)) {
            Some(buffer) => buffer,
            None => {
                self.ahead = self.ahead.saturating_mul(AHEAD_GROWTH).clamp(AHEAD_MIN, AHEAD_MAX);
                let fetch = || ReadAheadBuffer::fetch(rocks, entries, (first, last), self.ahead);
                match cache {
                    Some(cache) => cache.get_or_make((entries.name(), first, last), fetch)?,
                    None => Arc::new(fetch()?),
                }
            }
        };
        let ReadAheadBuffer { bytes, entries: buffered, until, .. } = &**self.buffer.insert(buffer);
        let is_next =
            matches!(buffered.get(self.next.wrapping_sub(1)..self.next + 1), Some([before, at]) if before.0 < first && first <= at.0);
        let position = if is_next { self.next } else { buffered.partition_point(|(place, _)| *place < first) };
        self.next = position;
        let mut start = if position == 0 { 0 } else { buffered[position - 1].1 };
        for (place, end) in buffered[position..].iter().take_while(|(place, _)| *place <= last) {
            each(*place, &bytes[start..*end])?;
            (start, self.next) = (*end, self.next + 1);
        }
        let Some(rest) = until.filter(|until| *until <= last) else { return Ok(()) };
        let mut scan = rocks.scan(&entries.family(), &entries.key(rest), Some(&entries.end()), Caching::Bypass)?;
        while let Some((key, value)) = scan.item()?
            && let Some(place) = entries.place(key)?.filter(|place| *place <= last)
        {
            each(place, value)?;
            scan.advance();
        }
        Ok(())
    }
}
