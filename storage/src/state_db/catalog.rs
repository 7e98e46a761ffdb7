//! The small records beside the chunks: shards, series definitions, newest times, activity.
//!
//! Every seal writes and flushes them. A crash may leave these records newer than the Raft log's applied marker; replay then finds
//! definitions that exist already, and they get the numbers they had.

use crate::encoding::varint::{self, Cursor};
use crate::fault::{Result, StorageError};
use crate::index::MetricId;
use crate::index::definitions::{Segment, SegmentBuilder};
use crate::labels::{HashKey, SeriesId, ShardId};
use crate::rocks::{Batch, Caching, Durability, Rocks};
use crate::series_set::SeriesSet;
use crate::state_db::keys::{FAMILY_META, FAMILY_SERIES, Owner};

const KIND_SEGMENT: u8 = 1;
const KIND_TIMES_MAX: u8 = 2;
const KIND_ACTIVE: u8 = 3;
const KIND_TOMBSTONES: u8 = 4;
const KIND_EXEMPLARS: u8 = 5;
const KIND_SEAL: u8 = 6;
const KIND_ROLLED_DAYS: u8 = 7;
const KIND_APPLIED: u8 = 8;
const KIND_REMOVED: u8 = 9;

/// Series whose newest times share one record.
const TIMES_MAX_SERIES: usize = 4096;
/// Definitions are rewritten when one in this many belongs to a removed series and still has labels.
const STALE_SHARE: usize = 8;
/// A batch is written when it reaches this size.
const BATCH_BYTES: usize = 4 << 20;
/// Days are counted from this far before 1970, so that their keys sort.
const DAY_BIAS: i64 = 1 << 62;

/// Records of which an owner has one each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum CatalogRecord {
    /// What deletions hide in tables.
    Tombstones,
    /// Exemplars and metadata.
    ExemplarsAndMetadata,
    /// The number of the last seal, little endian.
    Seal,
    /// Which days are rolled up.
    RolledDays,
    /// The last log entry in the image, and the state of `apply` at that entry.
    Applied,
}

impl CatalogRecord {
    fn kind(self) -> u8 {
        match self {
            Self::Tombstones => KIND_TOMBSTONES,
            Self::ExemplarsAndMetadata => KIND_EXEMPLARS,
            Self::Seal => KIND_SEAL,
            Self::RolledDays => KIND_ROLLED_DAYS,
            Self::Applied => KIND_APPLIED,
        }
    }
}

/// The records of one owner being written.
pub(crate) struct CatalogWriter<'a> {
    rocks: &'a Rocks,
    owner: Owner,
    batch: Batch,
    value: Vec<u8>,
    /// Definitions from this series on.
    segment: (SeriesId, SegmentBuilder),
    written_bytes: usize,
    reported_bytes: usize,
}

impl<'a> CatalogWriter<'a> {
    pub fn new(rocks: &'a Rocks, owner: Owner) -> Self {
        Self { rocks, owner, batch: Batch::default(), value: Vec::new(), segment: Default::default(), written_bytes: 0, reported_bytes: 0 }
    }

    /// The bytes of the records that were added since the last call.
    pub fn take_added_bytes(&mut self) -> u64 {
        let total = self.written_bytes + self.batch.bytes();
        total.saturating_sub(std::mem::replace(&mut self.reported_bytes, total)) as u64
    }

    /// Writes the definition of the next series; a removed one has no labels. Definitions are written in the order of their numbers, so
    /// that a crash leaves no gap. Call [`Self::end_definitions`] after the last.
    pub fn put_definition(&mut self, key: &HashKey, series: SeriesId, metric: MetricId, canonical: &[u8]) -> Result<()> {
        if self.segment.1.is_full() {
            self.end_definitions();
            self.write_if(BATCH_BYTES)?;
        }
        if self.segment.1.len() == 0 {
            self.segment.0 = series;
        }
        Ok(self.segment.1.push(key, metric, canonical)?)
    }

    /// Ends the definitions. Later records become durable only if these do.
    pub fn end_definitions(&mut self) {
        if self.segment.1.len() > 0 {
            let key = self.owner.record(KIND_SEGMENT, &self.segment.0.to_be_bytes());
            self.batch.put(FAMILY_SERIES, &key, &self.segment.1.finish());
        }
    }

    /// Commits a seal: writes the applied state and the set of removed series, atomically with all records since the definitions.
    pub fn commit(&mut self, record: &[u8], removed: &SeriesSet) -> Result<()> {
        self.batch.put(FAMILY_SERIES, &self.owner.record(KIND_APPLIED, &[]), record);
        if !removed.is_empty() {
            self.batch.put(FAMILY_SERIES, &self.owner.record(KIND_REMOVED, &[]), &removed.to_bytes());
        }
        self.write_if(0)
    }

    /// After [`Self::commit`]: rewrites the segments of the series that are newly `gone` without the labels of `removed` ones, where those
    /// are many. Labels that remain are ignored, so it ends when `has_room` refuses a number of bytes.
    pub fn drop_labels(&mut self, removed: &SeriesSet, gone: &SeriesSet, has_room: impl Fn(u64) -> bool) -> Result<()> {
        let mut next = 0;
        for series in gone.to_vec() {
            if series < next {
                continue;
            }
            let Some((first, bytes)) = segment_of(self.rocks, self.owner, series)? else { continue };
            let segment = Segment::parse(&bytes)?;
            next = first + segment.len() as u32;
            let stale =
                (first..).zip(segment.series()).filter(|(series, definition)| definition.labels().len() > 0 && removed.contains(*series));
            if stale.count() * STALE_SHARE < segment.len() {
                continue;
            }
            let rest = segment.without(|at| removed.contains(first + at as u32))?;
            if !has_room(rest.len() as u64) {
                break;
            }
            self.batch.put(FAMILY_SERIES, &self.owner.record(KIND_SEGMENT, &first.to_be_bytes()), &rest);
            self.write_if(BATCH_BYTES)?;
        }
        self.write_if(0)
    }

    /// Writes the newest times of all series, by number, in those blocks that have changed; see [`times_max_block`].
    pub fn put_times_max(&mut self, times: &[i64], is_changed: impl Fn(usize) -> bool) {
        for (block, times) in times.chunks(TIMES_MAX_SERIES).enumerate().filter(|(block, _)| is_changed(*block)) {
            self.value.clear();
            let mut previous = 0;
            for &time in times {
                varint::put_signed(&mut self.value, time.wrapping_sub(previous));
                previous = time;
            }
            let key = self.owner.record(KIND_TIMES_MAX, &(block as u32).to_be_bytes());
            self.batch.put(FAMILY_SERIES, &key, &self.value);
        }
    }

    /// Writes the series active in a day.
    pub fn put_active(&mut self, day: i64, series: &SeriesSet) {
        let key = self.owner.record(KIND_ACTIVE, &day_key(day));
        self.batch.put(FAMILY_SERIES, &key, &series.to_bytes());
    }

    /// Writes one of the owner's single records.
    pub fn put_record(&mut self, record: CatalogRecord, bytes: &[u8]) {
        let key = self.owner.record(record.kind(), &[]);
        self.batch.put(FAMILY_SERIES, &key, bytes);
    }

    /// Removes the activity of all days before this one.
    pub fn remove_active_before(&mut self, day: i64) {
        let from = self.owner.record(KIND_ACTIVE, &[]);
        let to = self.owner.record(KIND_ACTIVE, &day_key(day));
        self.batch.delete_range(FAMILY_SERIES, &from, &to);
    }

    /// Writes what is left; durable with the next `finish`.
    pub fn submit(mut self) -> Result<()> {
        self.write_if(0)
    }

    /// Makes everything durable.
    pub fn finish(mut self) -> Result<()> {
        self.write_if(0)?;
        self.rocks.flush(FAMILY_SERIES)
    }

    fn write_if(&mut self, bytes: usize) -> Result<()> {
        if self.batch.bytes() < bytes {
            return Ok(());
        }
        self.written_bytes += self.batch.bytes();
        self.rocks.write(std::mem::take(&mut self.batch), Durability::Unlogged)
    }
}

/// The block in which the newest time of a series is written.
pub(crate) fn times_max_block(series: usize) -> usize {
    series / TIMES_MAX_SERIES
}

/// Calls `each` with every segment from the one that contains `first` on, and with the number of its first series, until it returns false.
pub(crate) fn read_segments(
    rocks: &Rocks,
    owner: Owner,
    first: SeriesId,
    mut each: impl FnMut(SeriesId, &Segment<'_>) -> Result<bool>,
) -> Result<()> {
    let from = segment_of(rocks, owner, first)?.map_or(first, |(start, _)| start);
    let from = owner.record(KIND_SEGMENT, &from.to_be_bytes());
    let mut scan = rocks.scan(FAMILY_SERIES, &from, Some(&owner.record(KIND_SEGMENT + 1, &[])), Caching::Bypass)?;
    while let Some((key, value)) = scan.item()? {
        if !each(u32::from_be_bytes(tail(key)?), &Segment::parse(value)?)? {
            break;
        }
        scan.advance();
    }
    Ok(())
}

/// The last segment that begins at or before a series.
fn segment_of(rocks: &Rocks, owner: Owner, series: SeriesId) -> Result<Option<(SeriesId, Vec<u8>)>> {
    let end = match series.checked_add(1) {
        Some(next) => owner.record(KIND_SEGMENT, &next.to_be_bytes()),
        None => owner.record(KIND_SEGMENT + 1, &[]),
    };
    let found = rocks.last(FAMILY_SERIES, &owner.record(KIND_SEGMENT, &[]), &end)?;
    found.map(|(key, value)| Ok((u32::from_be_bytes(tail(&key)?), value))).transpose()
}

/// The series that were removed. Some of them may have labels still.
pub(crate) fn read_removed(rocks: &Rocks, owner: Owner) -> Result<SeriesSet> {
    let Some(bytes) = rocks.get(FAMILY_SERIES, &owner.record(KIND_REMOVED, &[]))? else { return Ok(SeriesSet::default()) };
    SeriesSet::from_bytes(&bytes).ok_or_else(|| StorageError::corrupt("removed series", format!("of {owner:?}")))
}

/// The newest times of all series, by number, as of the last seal.
pub(crate) fn read_times_max(rocks: &Rocks, owner: Owner) -> Result<Vec<i64>> {
    let from = owner.record(KIND_TIMES_MAX, &[]);
    let mut scan = rocks.scan(FAMILY_SERIES, &from, Some(&owner.record(KIND_TIMES_MAX + 1, &[])), Caching::Bypass)?;
    let mut times = Vec::new();
    while let Some((key, value)) = scan.item()? {
        let block = u32::from_be_bytes(tail(key)?) as usize;
        if block * TIMES_MAX_SERIES != times.len() {
            return Err(StorageError::corrupt("newest times", format!("block {block} of {owner:?} follows {}", times.len())));
        }
        let mut cursor = Cursor::new(value, "newest times");
        let mut previous: i64 = 0;
        while !cursor.is_empty() {
            previous = previous.wrapping_add(cursor.signed()?);
            times.push(previous);
        }
        scan.advance();
    }
    Ok(times)
}

/// Calls `each` with every day's active series.
pub(crate) fn read_active(rocks: &Rocks, owner: Owner, mut each: impl FnMut(i64, SeriesSet)) -> Result<()> {
    let from = owner.record(KIND_ACTIVE, &[]);
    let mut scan = rocks.scan(FAMILY_SERIES, &from, Some(&owner.record(KIND_ACTIVE + 1, &[])), Caching::Bypass)?;
    while let Some((key, value)) = scan.item()? {
        let day = i64::from_be_bytes(tail(key)?).wrapping_sub(DAY_BIAS);
        let series = SeriesSet::from_bytes(value);
        each(day, series.ok_or_else(|| StorageError::corrupt("active series", format!("day {day} of {owner:?}")))?);
        scan.advance();
    }
    Ok(())
}

/// One of the owner's single records, if it was written.
pub(crate) fn read_record(rocks: &Rocks, owner: Owner, record: CatalogRecord) -> Result<Option<Vec<u8>>> {
    rocks.get(FAMILY_SERIES, &owner.record(record.kind(), &[]))
}

/// Removes all records of an owner.
pub(crate) fn remove_records(rocks: &Rocks, owner: Owner) -> Result<()> {
    let mut batch = Batch::default();
    batch.delete_range(FAMILY_SERIES, &owner.prefix(), &owner.end());
    rocks.write(batch, Durability::Unlogged)
}

/// All owners that have records; only those of one shard, if one is given.
pub(crate) fn owners(rocks: &Rocks, shard: Option<ShardId>) -> Result<Vec<Owner>> {
    let from = Owner { shard: shard.unwrap_or(0), generation: 0 }.prefix();
    let end = shard.map(|shard| Owner { shard, generation: u32::MAX }.end());
    let mut scan = rocks.scan(FAMILY_SERIES, &from, end.as_ref().map(|end| &end[..]), Caching::Bypass)?;
    let mut found = Vec::new();
    while let Some((key, _)) = scan.item()? {
        let word = |at: usize| key.get(at..at + 4).and_then(|bytes| bytes.try_into().ok()).map(u32::from_be_bytes);
        let owner = word(0).zip(word(4)).map(|(shard, generation)| Owner { shard, generation });
        let owner = owner.ok_or_else(|| StorageError::corrupt("record key", format!("{key:02x?}")))?;
        found.push(owner);
        scan.seek(&owner.end());
    }
    Ok(found)
}

/// All shards that have a record.
pub(crate) fn shards(rocks: &Rocks) -> Result<Vec<ShardId>> {
    let mut scan = rocks.scan(FAMILY_META, &shard_key(0), Some(b"shard!"), Caching::Bypass)?;
    let mut found = Vec::new();
    while let Some((key, _)) = scan.item()? {
        let shard = key.last_chunk::<4>().filter(|_| key.len() == shard_key(0).len());
        found.extend(shard.map(|shard| ShardId::from_be_bytes(*shard)));
        scan.advance();
    }
    Ok(found)
}

/// The generation that a shard's content is stored under, if it has one.
pub(crate) fn read_generation(rocks: &Rocks, shard: ShardId) -> Result<Option<u32>> {
    let Some(value) = rocks.get(FAMILY_META, &shard_key(shard))? else { return Ok(None) };
    Ok(Some(u32::from_le_bytes(Cursor::new(&value, "shard record").array()?)))
}

/// Sets or removes it, durably.
pub(crate) fn write_generation(rocks: &Rocks, shard: ShardId, generation: Option<u32>) -> Result<()> {
    write_fact(rocks, &shard_key(shard), generation.map(u32::to_le_bytes).as_ref().map(|bytes| &bytes[..]))
}

/// Sets (or removes) a metadata value of the engine, durably.
pub(crate) fn write_fact(rocks: &Rocks, key: &[u8], value: Option<&[u8]>) -> Result<()> {
    let mut batch = Batch::default();
    match value {
        Some(value) => batch.put(FAMILY_META, key, value),
        None => batch.delete(FAMILY_META, key),
    }
    rocks.write(batch, Durability::Unlogged)?;
    rocks.flush(FAMILY_META)
}

fn shard_key(shard: ShardId) -> Vec<u8> {
    let mut key = b"shard ".to_vec();
    key.extend_from_slice(&shard.to_be_bytes());
    key
}

fn day_key(day: i64) -> [u8; 8] {
    day.wrapping_add(DAY_BIAS).to_be_bytes()
}

/// The part of a record's key after owner and kind.
fn tail<const N: usize>(key: &[u8]) -> Result<[u8; N]> {
    let bytes = key.get(9..).and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or_else(|| StorageError::corrupt("record key", format!("{key:02x?}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::labels;
    use crate::rocks::memory_disk::MemoryDisk;

    const KEY: HashKey = HashKey([5; 16]);
    const OWNER: Owner = Owner { shard: 2, generation: 1 };

    fn canonical(number: u32) -> Vec<u8> {
        let mut out = Vec::new();
        labels::canonicalize(&mut vec![("__name__", "up"), ("number", &number.to_string())], &mut out).unwrap();
        out
    }

    fn rocks() -> Rocks {
        let rocks = Rocks::open_in_memory(&MemoryDisk::default()).unwrap();
        rocks.create_family(FAMILY_SERIES).unwrap();
        rocks
    }

    /// (number, metric, labels) of all series from one on.
    fn definitions(rocks: &Rocks, first: SeriesId) -> Vec<(SeriesId, MetricId, Vec<u8>)> {
        let mut found = Vec::new();
        let each = |start, segment: &Segment<'_>| {
            for (series, definition) in (start..).zip(segment.series()) {
                let mut canonical = Vec::new();
                segment.canonical(&definition, &mut canonical);
                found.push((series, definition.metric, canonical));
            }
            Ok(true)
        };
        read_segments(rocks, OWNER, first, each).unwrap();
        found
    }

    #[test]
    fn definitions_are_read_from_the_segment_that_holds_a_series() {
        let rocks = rocks();
        let expected: Vec<_> =
            (0..10_000).map(|number| (number, number % 7, if number == 5 { Vec::new() } else { canonical(number) })).collect();
        let mut writer = CatalogWriter::new(&rocks, OWNER);
        expected.iter().for_each(|(series, metric, canonical)| writer.put_definition(&KEY, *series, *metric, canonical).unwrap());
        writer.end_definitions();
        writer.finish().unwrap();
        assert_eq!(definitions(&rocks, 0), expected);
        assert_eq!(definitions(&rocks, 9_000), expected[8192..]);
    }

    #[test]
    fn removed_series_lose_their_labels_when_they_are_many() {
        let rocks = rocks();
        let mut writer = CatalogWriter::new(&rocks, OWNER);
        (0..9_000).for_each(|series| writer.put_definition(&KEY, series, 1, &canonical(series)).unwrap());
        writer.end_definitions();
        let few = SeriesSet::of(&[17, 8_999]);
        writer.commit(b"record", &few).unwrap();
        writer.drop_labels(&few, &few, |_| true).unwrap();
        let without =
            || definitions(&rocks, 0).into_iter().filter(|(.., labels)| labels.is_empty()).map(|(series, ..)| series).collect::<Vec<_>>();
        assert_eq!((read_removed(&rocks, OWNER).unwrap(), without()), (few.clone(), vec![]));
        let gone: Vec<SeriesId> = (100..700).collect();
        let mut removed = few;
        removed.unite_with(&SeriesSet::of(&gone));
        writer.commit(b"record", &removed).unwrap();
        writer.drop_labels(&removed, &SeriesSet::of(&gone), |_| true).unwrap();
        writer.finish().unwrap();
        assert_eq!(read_removed(&rocks, OWNER).unwrap(), removed);
        assert_eq!(without(), [&[17], &gone[..]].concat(), "8999 is in another segment, of which little is gone");
    }
}
