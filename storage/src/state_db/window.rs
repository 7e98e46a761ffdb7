//! A read-ahead buffer of sorted RocksDB entries, so that reading series in order rarely needs a seek.
//!
//! A query over weeks needs an iterator for each of dozens of tables, which costs more than decoding their chunks, even from RocksDB's
//! block cache. So what queries fetch from tables and rollups is cached.
//!
//! A reader that knows its [`NextSeries`] fetches only those, and seeks over the others. Any other reader fetches whatever follows.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::Arc;

use model::heap::Uncounted;

use crate::cancellation::Cancellation;
use crate::fault::Result;
use crate::index::MetricId;
use crate::labels::SeriesId;
use crate::rocks::{Caching, Rocks};
use crate::state_db::cache::{Cache, CacheId, Cached};
use crate::state_db::dense_series::{self, WantedTimes};
use crate::state_db::empty_ranges::EmptyRanges;
use crate::state_db::keys::{ChunkKind, ChunkPosition, FAMILY_ROLLUPS, TableEntry};
use crate::state_db::rollups::{RollupKind, RollupMonth, RollupPosition, place_of};
use crate::state_db::sorted_table::{SortedTable, TableList};

/// Entries that the first fetch reads ahead. Most queries want few series, and each entry costs a step of RocksDB's iterator.
const AHEAD_MIN: usize = 4;
/// The read-ahead grows by this factor with each fetch.
const AHEAD_GROWTH: usize = 4;
/// The read-ahead is reset if a reader without [`NextSeries`] has used less than one in this many fetched entries: seeking is cheaper then.
const FETCHED_PER_USED_MAX: usize = 10;
/// The most entries that a fetch steps over, wanted or not.
const AHEAD_MAX: usize = 1 << 16;
/// The most of the [`NextSeries`] that one fetch reads.
const NEXT_SERIES_MAX: usize = 1024;
/// This many of them are part of a buffer's key in the cache. With all of them, each new series would make a query fetch all others again.
const NEXT_SERIES_IN_KEY: usize = 8;
/// After this many unwanted entries a fetch seeks, which costs about ten steps and skips whole blocks.
const STEPS_BEFORE_SEEK: usize = 4;
/// Opening an iterator takes about as long as reading so many bytes.
const SEEK_BYTES: usize = 64 << 10;
/// Reading ahead ends at this many bytes.
const WINDOW_BYTES_MAX: usize = 512 << 10;
/// What an entry takes in a buffer beside its value.
const ENTRY_BYTES: usize = size_of::<(ChunkPosition, usize)>();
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
    /// Whether a block has the entries of so many series that several fetches will need it. Other blocks would only be cached twice.
    fn caching(&self) -> Caching;
    /// Valid for as long as [`Self::name`] is.
    fn empty_ranges(&self) -> Option<Arc<EmptyRanges>> {
        None
    }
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

    fn caching(&self) -> Caching {
        if self.table.key.is_day() { Caching::Bypass } else { Caching::Fill }
    }

    fn empty_ranges(&self) -> Option<Arc<EmptyRanges>> {
        (self.kind == ChunkKind::Histograms).then(|| Arc::clone(&self.table.without_histograms))
    }
}

/// The rollups of a month. A record's `part` is its day in the month, counted from 0.
pub(crate) struct MonthRecords<'a> {
    pub month: RollupMonth,
    pub tables: &'a TableList,
}

impl Entries for MonthRecords<'_> {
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
        (self.tables.rolled_id, self.month.month * 4 + self.month.resolution as i64 * 2 + self.month.kind as i64)
    }

    fn caching(&self) -> Caching {
        Caching::Bypass
    }

    fn empty_ranges(&self) -> Option<Arc<EmptyRanges>> {
        (self.month.kind == RollupKind::Histograms).then(|| self.tables.without_rolled_histograms.of(self.month))
    }
}

/// The series that a reader will be asked for, in that order. Only a hint: it may be asked for others, and skip some.
#[derive(Clone, Default)]
pub struct NextSeries {
    selected: Option<Arc<[SeriesId]>>,
    left: Range<usize>,
}

impl NextSeries {
    /// A part of what `Shard::select` returned.
    pub fn of(selected: &Arc<[SeriesId]>, left: Range<usize>) -> Self {
        Self { selected: Some(Arc::clone(selected)), left }
    }

    /// Those that come after `series`; `None` if it is not among those left.
    pub(crate) fn after(&mut self, series: SeriesId) -> Option<&[SeriesId]> {
        let selected = self.selected.as_ref()?;
        self.left.start += selected.get(self.left.clone())?.iter().position(|next| *next == series)?;
        Some(&selected[self.left.start + 1..self.left.end])
    }
}

/// Knows the metric of each series, which is the first part of its place.
pub(crate) trait Metrics {
    /// One for each series; 0 for one that does not exist.
    fn metrics_of(&self, series: &[SeriesId]) -> Vec<MetricId>;
}

/// Where a [`Window`] fetches from, and what it reads ahead.
#[derive(Clone, Copy)]
pub(crate) struct Fetching<'a> {
    pub rocks: &'a Rocks,
    pub cache: Option<&'a ReadAheadCache>,
    /// See [`NextSeries::after`].
    pub next: Option<&'a [SeriesId]>,
    pub metrics: &'a dyn Metrics,
    pub cancellation: &'a Cancellation,
    /// How many windows share the reader's memory: there is one for each table, and a range can have thousands.
    pub windows: usize,
    /// The reader's read-ahead limit.
    pub reader_bytes: usize,
}

impl Fetching<'_> {
    /// A power of two, so that cached buffers still fit after a seal.
    fn window_bytes_max(&self) -> usize {
        WINDOW_BYTES_MAX.min(self.reader_bytes >> self.windows.next_power_of_two().ilog2())
    }
}

/// Read-ahead buffers by [`Entries::name`], the first and last position that were requested, and a hash of some next series.
pub(crate) type ReadAheadCache = Cache<((CacheId, i64), ChunkPosition, ChunkPosition, u64), Uncounted<ReadAheadBuffer>>;
type SharedBuffer = Arc<Uncounted<ReadAheadBuffer>>;

/// The entries that one fetch read.
#[derive(Default)]
pub(crate) struct ReadAheadBuffer {
    bytes: Vec<u8>,
    /// Entries in the order of their places, with their ends in `bytes`.
    entries: Vec<(ChunkPosition, usize)>,
    /// First place covered.
    from: ChunkPosition,
    /// The first place that is not covered; `None` if it reaches the last entry.
    until: Option<ChunkPosition>,
    /// The first places of the only series that are covered, sorted; `None` for all.
    only: Option<Vec<ChunkPosition>>,
}

impl Cached for Uncounted<ReadAheadBuffer> {
    fn memory_bytes(&self) -> usize {
        let only = self.only.as_ref().map_or(0, |only| only.capacity() * size_of::<ChunkPosition>());
        self.bytes.capacity() + self.entries.capacity() * ENTRY_BYTES + only
    }
}

impl ReadAheadBuffer {
    fn filled_bytes(&self) -> usize {
        self.bytes.len() + self.entries.len() * ENTRY_BYTES
    }

    /// The position of the first entry at or after `first`. It is probably `guess`.
    fn position(&self, first: ChunkPosition, guess: usize) -> usize {
        match self.entries.get(guess.wrapping_sub(1)..guess + 1) {
            Some([before, at]) if before.0 < first && first <= at.0 => guess,
            _ => self.entries.partition_point(|(place, _)| *place < first),
        }
    }

    /// [`Self::position`], if the buffer has all entries of `first..=last`.
    fn position_if_covered(&self, (first, last): (ChunkPosition, ChunkPosition), guess: usize) -> Option<usize> {
        if first < self.from || self.until.is_some_and(|until| until <= last) {
            return None;
        }
        let position = self.position(first, guess);
        let has_entry = self.entries.get(position).is_some_and(|(place, _)| *place <= last);
        (has_entry || self.only.as_ref().is_none_or(|only| only.binary_search(&first).is_ok())).then_some(position)
    }

    /// Reads the entries of `first..=last`. Then it reads those of the series in `only`, or without that list up to `ahead_max` further
    /// ones. Keeps only those whose `part` is in `first.part..=last.part`.
    fn fetch(
        from: Fetching,
        entries: &impl Entries,
        (first, last): (ChunkPosition, ChunkPosition),
        only: Option<Vec<ChunkPosition>>,
        ahead_max: usize,
    ) -> Result<Self> {
        let (Fetching { rocks, cancellation, .. }, window_bytes) = (from, from.window_bytes_max());
        let mut buffer = ReadAheadBuffer { from: first, ..Self::default() };
        let (family, mut empty_ranges) = (entries.family(), entries.empty_ranges());
        buffer.until = empty_ranges.as_ref().and_then(|ranges| ranges.next_chunk(first, last));
        if buffer.until.is_some() || !rocks.has_family(&family) {
            return Ok(buffer);
        }
        let (mut left, mut ahead, mut unwanted, mut skipped_bytes) = (only.as_deref(), 0, 0, 0);
        // A reader that does not know its next series may come back to a block.
        let caching = if only.is_some() { entries.caching() } else { Caching::Fill };
        cancellation.count(SEEK_BYTES)?;
        let mut scan = rocks.scan(&family, &entries.key(first), Some(&entries.end()), caching)?;
        while let Some((key, value)) = scan.item()? {
            cancellation.count(value.len())?;
            let Some(place) = entries.place(key)? else {
                scan.advance();
                continue;
            };
            if let Some(ranges) = empty_ranges.take().filter(|_| place > last) {
                ranges.insert(first, place);
            }
            while let Some([passed, later @ ..]) = left
                && (ChunkPosition { part: last.part, ..*passed }) < place
            {
                left = Some(later);
            }
            ahead += usize::from(place > last);
            let bytes_max = if place > last { window_bytes.saturating_sub(value.len() + ENTRY_BYTES) } else { SERIES_BYTES_MAX };
            if left.map_or(ahead > ahead_max, <[_]>::is_empty) || buffer.filled_bytes() + skipped_bytes >= bytes_max {
                buffer.until = Some(place);
                break;
            }
            let next_wanted = left.map(|left| left[0]).filter(|next| place < *next);
            if next_wanted.is_none() && (first.part..=last.part).contains(&place.part) {
                if buffer.entries.is_empty() {
                    // Neighbours are of about the same size.
                    let expected = left.map_or(ahead_max, <[_]>::len).saturating_add(2);
                    buffer.bytes.reserve(value.len().saturating_mul(expected).min(window_bytes));
                }
                buffer.bytes.extend_from_slice(value);
                buffer.entries.push((place, buffer.bytes.len()));
            } else if left.is_none() {
                // The later parts of a dense series may be gigabytes.
                skipped_bytes += value.len();
            }
            unwanted = if next_wanted.is_some() { unwanted + 1 } else { 0 };
            match next_wanted {
                Some(next) if unwanted > STEPS_BEFORE_SEEK => scan.seek(&entries.key(next)),
                _ => scan.advance(),
            }
        }
        buffer.bytes.shrink_to_fit();
        buffer.entries.shrink_to_fit();
        let is_covered = |place: &ChunkPosition| buffer.until.is_none_or(|until| *place < until);
        buffer.only = only.map(|only| only[..only.partition_point(is_covered)].to_vec());
        Ok(buffer)
    }
}

/// One reader's current buffer.
#[derive(Default)]
pub(crate) struct Window {
    buffer: Option<SharedBuffer>,
    /// The read-ahead of the last fetch, in entries or in next series.
    ahead: usize,
    /// Where the next series probably begins in the buffer.
    next: usize,
    /// How many entries the last fetch has buffered, and how many of them were read.
    fetched: usize,
    used: usize,
}

impl Window {
    /// A buffer that begins with `first..=last`.
    fn fetch(&mut self, from: Fetching, entries: &impl Entries, places: (ChunkPosition, ChunkPosition)) -> Result<SharedBuffer> {
        let (first, last) = places;
        let was_wasted = from.next.is_none() && std::mem::take(&mut self.used) * FETCHED_PER_USED_MAX < self.fetched;
        self.ahead = if was_wasted { AHEAD_MIN } else { self.ahead.saturating_mul(AHEAD_GROWTH).clamp(AHEAD_MIN, AHEAD_MAX) };
        // A reader without a cache may skip most of its next series: their summaries are cached instead.
        let count = if from.cache.is_some() { NEXT_SERIES_MAX } else { self.ahead.min(NEXT_SERIES_MAX) };
        let next = from.next.map(|next| &next[..next.len().min(count)]);
        let sorted_places = |next: &[SeriesId]| {
            let places = next.iter().zip(from.metrics.metrics_of(next)).map(|(&series, metric)| ChunkPosition { metric, series, ..first });
            let mut places = Vec::from_iter(places.chain([first]));
            places.sort_unstable();
            places
        };
        let fetch = || Uncounted::try_new(|| ReadAheadBuffer::fetch(from, entries, places, next.map(sorted_places), self.ahead));
        let Some(cache) = from.cache else { return fetch().map(Arc::new) };
        // The buffer may be of another selection that begins alike. It knows what it covers.
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(next.map(|next| &next[..next.len().min(NEXT_SERIES_IN_KEY)]));
        cache.get_or_make((entries.name(), first, last, hash), fetch)
    }

    /// Calls `each` with the entries of one series whose places are in `first..=last`. Every call must ask for the same parts. An expired
    /// family has no entries.
    pub fn each(
        &mut self,
        from: Fetching,
        entries: &impl Entries,
        (first, last): (ChunkPosition, ChunkPosition),
        mut each: impl FnMut(ChunkPosition, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let covering = self.buffer.take().and_then(|buffer| Some((buffer.position_if_covered((first, last), self.next)?, buffer)));
        let (position, buffer) = match covering {
            Some(covering) => covering,
            None => (0, self.fetch(from, entries, (first, last))?),
        };
        self.fetched = buffer.entries.len();
        let ReadAheadBuffer { bytes, entries: buffered, until, .. } = &***self.buffer.insert(buffer);
        self.next = position;
        let mut start = if position == 0 { 0 } else { buffered[position - 1].1 };
        for (place, end) in buffered[position..].iter().take_while(|(place, _)| *place <= last) {
            from.cancellation.count(end - start)?;
            each(*place, &bytes[start..*end])?;
            (start, self.next, self.used) = (*end, self.next + 1, self.used + 1);
        }
        let rest = until.filter(|until| *until <= last);
        // A buffer this large has only the series that was just read, or was cached by a reader with fewer windows.
        self.buffer.take_if(|buffer| buffer.filled_bytes() > from.window_bytes_max());
        let Some(rest) = rest else { return Ok(()) };
        let mut scan = from.rocks.scan(&entries.family(), &entries.key(rest), Some(&entries.end()), Caching::Bypass)?;
        while let Some((key, value)) = scan.item()?
            && let Some(place) = entries.place(key)?.filter(|place| *place <= last)
        {
            from.cancellation.count(value.len())?;
            each(place, value)?;
            scan.advance();
        }
        Ok(())
    }

    /// Calls `each` with the number and content of those records of a series that may have a wanted sample. `first` is the place of its
    /// first record. Every call must have the same variant of `wanted`.
    #[inline]
    pub fn each_wanted(
        &mut self,
        from: Fetching,
        chunks: &TableChunks,
        first: ChunkPosition,
        wanted: WantedTimes,
        mut each: impl FnMut(u16, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let (last, mut is_dense) = (ChunkPosition { part: wanted.scanned_parts() - 1, ..first }, false);
        self.each(from, chunks, (first, last), |place, record| {
            is_dense = place == last;
            each(place.part, record)
        })?;
        let get = |part| from.rocks.get(&chunks.family(), &chunks.key(ChunkPosition { part, ..first }));
        let first_time = |record: &[u8]| {
            from.cancellation.count(record.len())?;
            chunks.table.first_time(from.rocks, chunks.kind, record)
        };
        if is_dense { dense_series::each_wanted(wanted, first_time, get, each) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::cancellation::NEVER;
    use crate::rocks::memory_disk::MemoryDisk;
    use crate::rocks::{Batch, Durability, FAMILY_DEFAULT};

    const SERIES: SeriesId = 60;

    /// Keys of three bytes. Every third series has the same metric, and a value repeats its key.
    struct Plain(CacheId, Arc<EmptyRanges>);

    impl Entries for Plain {
        fn family(&self) -> String {
            FAMILY_DEFAULT.to_owned()
        }

        fn key(&self, place: ChunkPosition) -> Vec<u8> {
            vec![place.metric as u8, place.series as u8, place.part as u8]
        }

        fn end(&self) -> Vec<u8> {
            vec![u8::MAX]
        }

        fn place(&self, key: &[u8]) -> Result<Option<ChunkPosition>> {
            Ok(Some(place(key[1].into(), key[2].into())))
        }

        fn name(&self) -> (CacheId, i64) {
            (self.0, 0)
        }

        fn caching(&self) -> Caching {
            Caching::Bypass
        }

        fn empty_ranges(&self) -> Option<Arc<EmptyRanges>> {
            Some(Arc::clone(&self.1))
        }
    }

    impl Metrics for Plain {
        fn metrics_of(&self, series: &[SeriesId]) -> Vec<MetricId> {
            series.iter().map(|series| series % 3).collect()
        }
    }

    fn place(series: SeriesId, part: u16) -> ChunkPosition {
        ChunkPosition { metric: series % 3, series, part }
    }

    fn uncached<'a>(rocks: &'a Rocks, metrics: &'a Plain) -> Fetching<'a> {
        Fetching { rocks, cache: None, next: None, metrics, cancellation: &NEVER, windows: 1, reader_bytes: 16 << 20 }
    }

    fn stored(places: impl IntoIterator<Item = ChunkPosition>, repeats: usize) -> (Rocks, Plain) {
        let (rocks, plain, mut batch) =
            (Rocks::open_in_memory(&MemoryDisk::new()).unwrap(), Plain(CacheId::default(), Arc::default()), Batch::default());
        places.into_iter().for_each(|place| batch.put_default(&plain.key(place), &plain.key(place).repeat(repeats)));
        rocks.write(batch, Durability::Logged).unwrap();
        (rocks, plain)
    }

    #[test]
    fn only_the_next_series_are_fetched() {
        let (rocks, plain) = stored((0..SERIES).map(|series| place(series, 0)), 1);
        let (cache, mut window) = (ReadAheadCache::new(1 << 20, 1 << 10), Window::default());
        let from = Fetching { cache: Some(&cache), next: Some(&[6, 57, 31]), ..uncached(&rocks, &plain) };
        window.each(from, &plain, (place(3, 0), place(3, 9)), |_, _| Ok(())).unwrap();
        assert_eq!(Vec::from_iter(window.buffer.unwrap().entries.iter().map(|(place, _)| place.series)), [3, 6, 57, 31]);
    }

    #[test]
    fn a_window_keeps_no_large_entry_of_its_own_series_or_the_next() {
        let (rocks, plain) = stored([place(3, 0)], 1 << 20);
        let from = uncached(&rocks, &plain);
        let mut window = Window::default();
        for (series, entries) in [(0, 0), (3, 1)] {
            window.each(from, &plain, (place(series, 0), place(series, 9)), |_, _| Ok(())).unwrap();
            assert!(window.used == entries && window.buffer.as_ref().is_none_or(|buffer| buffer.bytes.is_empty()));
        }
    }

    #[test]
    fn the_windows_of_a_reader_share_its_memory() {
        let ((rocks, plain), mut window) = (stored((0..250).map(|series| place(series, 0)), 20), Window::default());
        let from = Fetching { windows: 1000, reader_bytes: 2 << 20, ..uncached(&rocks, &plain) };
        for first in BTreeSet::from_iter((0..250).map(|series| place(series, 0))) {
            window.each(from, &plain, (first, first), |_, _| Ok(())).unwrap();
            assert!(window.buffer.as_ref().unwrap().memory_bytes() * from.windows <= from.reader_bytes);
        }
    }

    #[test]
    fn series_without_entries_read_the_next_one_only_once() {
        let ((rocks, plain), mut after_a_megabyte) = (stored([place(9, 0)], 1 << 20), Cancellation::default());
        after_a_megabyte.is_canceled = Some(Arc::new(|| true));
        let read = |series, cancellation| {
            let from = Fetching { cancellation, ..uncached(&rocks, &plain) };
            Window::default().each(from, &plain, (place(series, 0), place(series, 9)), |_, _| Ok(())).is_ok()
        };
        assert!(read(3, &NEVER));
        assert_eq!([0, 3, 6, 9].map(|series| read(series, &after_a_megabyte)), [false, true, true, false]);
    }

    #[test]
    fn the_read_ahead_grows_only_while_it_is_used() {
        let (rocks, plain) = stored((0..250).map(|series| place(series, 0)), 1);
        let largest_buffer = |step: usize| {
            let (from, mut window) = (uncached(&rocks, &plain), Window::default());
            let sorted = BTreeSet::from_iter((0..250).map(|series| place(series, 0)));
            let sizes = sorted.into_iter().step_by(step).map(|first| {
                window.each(from, &plain, (first, first), |_, _| Ok(())).unwrap();
                window.fetched
            });
            sizes.max()
        };
        assert!(largest_buffer(1) > Some(100) && largest_buffer(30) < Some(20));
    }

    #[test]
    fn a_new_series_does_not_make_the_others_be_fetched_again() {
        let ((rocks, plain), cache) = (stored((0..SERIES).map(|series| place(series, 0)), 1), ReadAheadCache::new(1 << 20, 1 << 10));
        let [before, after] = [15, 16].map(|count| {
            let (next, mut window) = (Vec::from_iter((1..count).map(|number| 3 * number)), Window::default());
            let from = Fetching { cache: Some(&cache), next: Some(&next), ..uncached(&rocks, &plain) };
            window.each(from, &plain, (place(0, 0), place(0, 9)), |_, _| Ok(())).unwrap();
            window.buffer.unwrap()
        });
        assert!(Arc::ptr_eq(&before, &after));
    }

    proptest! {
        #[test]
        fn what_is_read_does_not_depend_on_the_next_series(
            places in prop::collection::btree_set((0..SERIES, 0u16..4).prop_map(|(series, part)| place(series, part)), 0..200),
            // Large values end a buffer early.
            repeats in prop::sample::select(vec![1, 20_000]),
            windows in prop::sample::select(vec![1_usize, 500, 100_000]),
            readers in prop::collection::vec((prop::collection::vec(0..SERIES, 0..40), any::<[bool; 2]>(), 0u16..2), 1..5),
            others in prop::collection::vec(prop::option::weighted(0.1, 0..SERIES), 40),
        ) {
            let ((rocks, plain), cache) = (stored(places.iter().copied(), repeats), ReadAheadCache::new(64 << 20, 1 << 20));
            for (mut selected, [is_sorted, is_cached], first_part) in readers {
                if is_sorted {
                    selected = BTreeSet::from_iter(selected.iter().map(|series| place(*series, 0))).iter().map(|it| it.series).collect();
                }
                let (mut next, mut window) = (NextSeries::of(&selected.clone().into(), 0..selected.len()), Window::default());
                for series in selected.iter().zip(&others).map(|(series, other)| other.unwrap_or(*series)) {
                    let from = Fetching { cache: is_cached.then_some(&cache), next: next.after(series), windows, ..uncached(&rocks, &plain) };
                    let (first, last, mut found) = (place(series, first_part), place(series, 2), Vec::new());
                    let collect = |place, value: &[u8]| {
                        found.push((place, value == plain.key(place).repeat(repeats)));
                        Ok(())
                    };
                    window.each(from, &plain, (first, last), collect).unwrap();
                    prop_assert_eq!(found, Vec::from_iter(places.range(first..=last).map(|place| (*place, true))));
                }
            }
        }
    }
}
