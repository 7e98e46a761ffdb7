//! How things are keyed in the *state* instance.
//!
//! All numbers are big-endian, so that RocksDB's byte order is their order.
//!
//! - family `raw_<day>`: `shard generation bucket seal level` is one *table*, the chunks that one seal (or
//!   one compaction) left in one bucket of two hours. A *day table* has the chunks of a whole day; it is filed
//!   under the day's first bucket, with a level from 128 on. Within a table come the shared blocks of
//!   timestamps (`0 id`), then the chunks (`1 metric series part`), so that a scan over a metric is contiguous, then the
//!   chunks of native histograms (`2 metric series part`).
//! - family `series`: `shard generation 1 series` → the definitions of up to 4096 series from this one on; `2 block` → newest times of 4096
//!   series; `3 day` → the series active in a day; `4` → tombstones; `5` → exemplars and metadata; `6` → the last seal; `7` → the days that
//!   are rolled up; `8` → the applied state; `9` → the removed series.
//! - family `rollups`: `shard generation resolution kind month metric series day` → what a series' day was rolled up to, see
//!   `super::rollups`.
//! - family `meta`: `shard id` → the shard's generation, and the engine's metadata.
//!
//! The *generation* is replaced when a shard's content is replaced as a whole (a snapshot is installed, or
//! the shard is created anew); what lies under another generation is garbage.

use std::ops::RangeInclusive;

pub use crate::chunk::BUCKET_MS;
use crate::fault::{Result, StorageError};
use crate::index::{DAY_MS, MetricId};
use crate::labels::{SeriesId, ShardId};

/// Name prefix of the families of raw chunks.
pub(crate) const FAMILY_RAW_PREFIX: &str = "raw_";
/// The family of series definitions.
pub(crate) const FAMILY_SERIES: &str = "series";
/// The family of rollups.
pub(crate) const FAMILY_ROLLUPS: &str = "rollups";
/// The family of shard generations and engine metadata.
pub(crate) const FAMILY_META: &str = "meta";

/// Buckets are counted from this far before 1970, so that their numbers are not negative.
const BUCKET_BIAS: i64 = 1 << 31;
/// Bytes of a table's prefix.
pub(crate) const TABLE_PREFIX_BYTES: usize = 17;
/// The lowest level of a day table.
pub(crate) const LEVEL_DAY: u8 = 128;
const KIND_TIMES: u8 = 0;
const KIND_CHUNK: u8 = 1;
const KIND_HISTOGRAMS: u8 = 2;

/// Number of a two-hour bucket, counted from 1970.
pub type TimeBucket = i64;

/// The bucket of a timestamp.
pub(crate) fn bucket_of(timestamp_ms: i64) -> TimeBucket {
    timestamp_ms.div_euclid(BUCKET_MS)
}

/// The first millisecond of a bucket.
pub(crate) fn bucket_start(bucket: TimeBucket) -> i64 {
    bucket.saturating_mul(BUCKET_MS)
}

/// The UTC day a bucket lies in.
pub(crate) fn day_of_bucket(bucket: TimeBucket) -> i64 {
    bucket.div_euclid(DAY_MS / BUCKET_MS)
}

/// The buckets of a UTC day.
pub(crate) fn buckets_of_day(day: i64) -> RangeInclusive<TimeBucket> {
    let first = day.saturating_mul(DAY_MS / BUCKET_MS);
    first..=first.saturating_add(DAY_MS / BUCKET_MS - 1)
}

/// The family that holds a day's raw chunks.
pub(crate) fn family_of_day(day: i64) -> String {
    format!("{FAMILY_RAW_PREFIX}{day}")
}

/// The day of a family of raw chunks.
pub(crate) fn day_of_family(family: &str) -> Option<i64> {
    family.strip_prefix(FAMILY_RAW_PREFIX)?.parse().ok()
}

/// The owner of stored data: a shard and its generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Owner {
    pub shard: ShardId,
    pub generation: u32,
}

impl Owner {
    /// What all keys of this owner begin with.
    pub fn prefix(self) -> [u8; 8] {
        let mut key = [0; 8];
        key[..4].copy_from_slice(&self.shard.to_be_bytes());
        key[4..].copy_from_slice(&self.generation.to_be_bytes());
        key
    }

    /// The first key after all keys of this owner.
    pub fn end(self) -> [u8; 8] {
        successor(self.prefix())
    }

    /// The key of a record in the `series` family.
    pub fn record(self, kind: u8, rest: &[u8]) -> Vec<u8> {
        let mut key = self.prefix().to_vec();
        key.push(kind);
        key.extend_from_slice(rest);
        key
    }
}

/// Identity of a table. Within a bucket the greater (seal, level) is the newer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct TableKey {
    pub owner: Owner,
    pub bucket: TimeBucket,
    /// The number of the seal, or of the last seal that a compaction merged.
    pub seal: u32,
    /// 0 for a seal, unless it writes a day table. For a compaction, one more than the level of its newest input; it replaces all tables
    /// of the bucket up to this one. From [`LEVEL_DAY`] on it replaces all tables of the day up to this one.
    pub level: u8,
}

impl TableKey {
    /// Whether the table has the samples of a whole day.
    pub fn is_day(&self) -> bool {
        self.level >= LEVEL_DAY
    }

    /// The last bucket that the table may have samples of.
    pub fn last_bucket(&self) -> TimeBucket {
        if self.is_day() { *buckets_of_day(day_of_bucket(self.bucket)).end() } else { self.bucket }
    }

    /// What all keys of the table begin with.
    pub fn prefix(&self) -> [u8; TABLE_PREFIX_BYTES] {
        let bucket = (self.bucket + BUCKET_BIAS).clamp(0, i64::from(u32::MAX)) as u32;
        let mut key = [0; TABLE_PREFIX_BYTES];
        key[..8].copy_from_slice(&self.owner.prefix());
        key[8..12].copy_from_slice(&bucket.to_be_bytes());
        key[12..16].copy_from_slice(&self.seal.to_be_bytes());
        key[16] = self.level;
        key
    }

    /// The first key after the table.
    pub fn end(&self) -> [u8; TABLE_PREFIX_BYTES] {
        successor(self.prefix())
    }

    /// Reads the table's prefix of a key.
    pub fn parse(key: &[u8]) -> Result<Self> {
        let word = |at: usize| key.get(at..at + 4).and_then(|bytes| bytes.try_into().ok()).map(u32::from_be_bytes);
        let parsed = || {
            Some(Self {
                owner: Owner { shard: word(0)?, generation: word(4)? },
                bucket: i64::from(word(8)?) - BUCKET_BIAS,
                seal: word(12)?,
                level: *key.get(16)?,
            })
        };
        parsed().ok_or_else(|| StorageError::corrupt("chunk key", format!("{key:02x?}")))
    }

    /// The family the table lies in.
    pub fn family(&self) -> String {
        family_of_day(day_of_bucket(self.bucket))
    }

    /// The first key after all chunks of a kind.
    pub fn chunks_end(&self, kind: ChunkKind) -> Vec<u8> {
        let mut key = self.prefix().to_vec();
        key.push(kind.to_byte() + 1);
        key
    }

    /// The key of a shared block of timestamps.
    pub fn times(&self, id: u32) -> Vec<u8> {
        let mut key = self.prefix().to_vec();
        key.push(KIND_TIMES);
        key.extend_from_slice(&id.to_be_bytes());
        key
    }

    /// The key of a chunk.
    pub fn chunk(&self, kind: ChunkKind, place: ChunkPosition) -> [u8; TABLE_PREFIX_BYTES + 11] {
        let mut key = [0; TABLE_PREFIX_BYTES + 11];
        let (prefix, rest) = key.split_at_mut(TABLE_PREFIX_BYTES);
        prefix.copy_from_slice(&self.prefix());
        rest[0] = kind.to_byte();
        rest[1..5].copy_from_slice(&place.metric.to_be_bytes());
        rest[5..9].copy_from_slice(&place.series.to_be_bytes());
        rest[9..].copy_from_slice(&place.part.to_be_bytes());
        key
    }
}

/// What a chunk holds. On disk all floats of a table come before all histograms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChunkKind {
    /// See [`crate::chunk`].
    Floats,
    /// See [`crate::histogram::chunk`].
    Histograms,
}

impl ChunkKind {
    fn to_byte(self) -> u8 {
        match self {
            Self::Floats => KIND_CHUNK,
            Self::Histograms => KIND_HISTOGRAMS,
        }
    }
}

/// A chunk's position among those of its kind in its table; it sorts like the keys on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ChunkPosition {
    pub metric: MetricId,
    pub series: SeriesId,
    /// Series with more samples than a chunk holds have several, counted from 0 in the order of time. For rollups it is the day of the
    /// month.
    pub part: u16,
}

/// What a key within a table names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TableEntry {
    /// A shared block of timestamps.
    Times(u32),
    /// A chunk.
    Chunk(ChunkKind, ChunkPosition),
}

impl TableEntry {
    /// Parses the part of a key after the table's prefix.
    pub fn parse(key: &[u8]) -> Result<Self> {
        let word = |at: usize| key.get(at..at + 4).and_then(|bytes| bytes.try_into().ok()).map(u32::from_be_bytes);
        let parsed = || match *key.get(TABLE_PREFIX_BYTES)? {
            KIND_TIMES => Some(Self::Times(word(TABLE_PREFIX_BYTES + 1)?)),
            KIND_CHUNK => Some(Self::Chunk(ChunkKind::Floats, chunk_place(key)?)),
            KIND_HISTOGRAMS => Some(Self::Chunk(ChunkKind::Histograms, chunk_place(key)?)),
            _ => None,
        };
        parsed().ok_or_else(|| StorageError::corrupt("chunk key", format!("{key:02x?}")))
    }
}

fn chunk_place(key: &[u8]) -> Option<ChunkPosition> {
    let word = |at: usize| key.get(at..at + 4).and_then(|bytes| bytes.try_into().ok()).map(u32::from_be_bytes);
    let part = key.get(TABLE_PREFIX_BYTES + 9..)?.try_into().ok()?;
    Some(ChunkPosition { metric: word(TABLE_PREFIX_BYTES + 1)?, series: word(TABLE_PREFIX_BYTES + 5)?, part: u16::from_be_bytes(part) })
}

/// The smallest key greater than all that begin with `prefix`, which is not all ones.
fn successor<const N: usize>(mut prefix: [u8; N]) -> [u8; N] {
    for byte in prefix.iter_mut().rev() {
        *byte = byte.wrapping_add(1);
        if *byte != 0 {
            break;
        }
    }
    prefix
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_back_and_sort_by_time() {
        let owner = Owner { shard: 3, generation: 255 };
        let table = |bucket, seal, level| TableKey { owner, bucket, seal, level };
        let tables = [table(-5, 9, 0), table(0, 1, 0), table(0, 255, 255), table(0, 256, 0), table(7, 0, 0)];
        assert!(tables.is_sorted_by_key(TableKey::prefix));
        for table in tables {
            let place = ChunkPosition { metric: 1, series: 2, part: 3 };
            let [floats, histograms] = [ChunkKind::Floats, ChunkKind::Histograms].map(|kind| table.chunk(kind, place).to_vec());
            assert_eq!(TableKey::parse(&floats).unwrap(), table);
            assert_eq!(TableEntry::parse(&floats).unwrap(), TableEntry::Chunk(ChunkKind::Floats, place));
            assert_eq!(TableEntry::parse(&histograms).unwrap(), TableEntry::Chunk(ChunkKind::Histograms, place));
            assert!(floats < table.chunks_end(ChunkKind::Floats) && table.chunks_end(ChunkKind::Floats) < histograms);
            assert!(histograms < table.chunks_end(ChunkKind::Histograms) && table.times(u32::MAX) < floats);
            assert_eq!(TableEntry::parse(&table.times(9)).unwrap(), TableEntry::Times(9));
            assert!(table.prefix() < table.end() && table.chunks_end(ChunkKind::Histograms).as_slice() < table.end().as_slice());
        }
        assert_eq!(family_of_day(day_of_bucket(bucket_of(DAY_MS * 20_000 + 5))), "raw_20000");
        assert!(TableKey::parse(b"short").is_err());
    }
}
