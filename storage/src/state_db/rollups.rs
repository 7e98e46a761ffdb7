//! Where rollups are kept, and which days are rolled up.
//!
//! A day of a series is one record for each resolution: its aggregates ([`crate::rollup`]), or for native histograms one sample per
//! interval.
//!
//! A written bucket is closed: a later sample for it may already be included (a replay, an import), which cannot be detected. Late floats
//! are added only where a series has no bucket. So writing a day again changes nothing.
//!
//! The records of a *month* (32 days) are sorted by series, so that a query over weeks reads them in one scan.

use std::collections::{BTreeMap, BTreeSet};

use model::rollup::RollupBucket;

use crate::chunk::Encoder;
use crate::disk::space::DiskJob;
use crate::encoding::varint::{self, Cursor};
use crate::fault::{Result, StorageError};
use crate::histogram::chunk::HistogramSample;
use crate::histogram::{self, EncodedSamples};
use crate::index::{DAY_MS, MetricId};
use crate::labels::SeriesId;
use crate::rocks::{Batch, Caching, Durability, Rocks};
use crate::rollup::{self, Resolution};
use crate::state_db::keys::{FAMILY_ROLLUPS, Owner};
use crate::state_db::rolled_series::{HISTOGRAM_BYTES_MAX, KeptHistograms, RolledSeries};

const FORMAT: &str = "rolled days";
/// Days that are stored together; rollups expire month by month.
const MONTH_DAYS: i64 = 32;
/// Days are counted from this far before 1970, so that their numbers are not negative.
const DAY_BIAS: i64 = 1 << 31;
const KEY_BYTES: usize = 8 + 2 + 4 + 12;
/// The approximate size of a key on disk, after prefix compression.
const STORED_KEY_BYTES: usize = 16;
const BATCH_BYTES: usize = 4 << 20;

/// How long rollups are kept, in milliseconds; 0: there are none of this resolution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RollupRetention {
    pub five_minutes_ms: i64,
    pub hour_ms: i64,
}

impl RollupRetention {
    /// The retention of one resolution.
    pub fn of(&self, resolution: Resolution) -> i64 {
        match resolution {
            Resolution::FiveMinutes => self.five_minutes_ms,
            Resolution::Hour => self.hour_ms,
        }
    }

    /// The longest.
    pub fn longest_ms(&self) -> i64 {
        self.five_minutes_ms.max(self.hour_ms)
    }
}

/// What one day of a shard takes on disk, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DayBytes {
    /// Its sealed samples.
    pub raw: u64,
    /// The aggregates that they would become, by [`Resolution`]; 0 for a resolution that is not kept.
    pub rollups: [u64; 2],
}

impl DayBytes {
    /// The aggregates of this resolution and of coarser ones.
    pub fn rollups_from(&self, finest: Option<Resolution>) -> u64 {
        finest.map_or(0, |finest| self.rollups[finest as usize..].iter().sum())
    }
}

/// What a record holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RollupKind {
    /// See [`crate::rollup`].
    Buckets,
    /// See [`crate::histogram::chunk`].
    Histograms,
}

/// A record's position within its month.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RollupPosition {
    pub metric: MetricId,
    pub series: SeriesId,
    pub day: i64,
}

/// The records of one month, resolution and kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RollupMonth {
    pub owner: Owner,
    pub resolution: Resolution,
    pub kind: RollupKind,
    /// Counted in 32 days since 1970.
    pub month: i64,
}

impl RollupMonth {
    /// What all keys of the month begin with.
    fn prefix(&self) -> Vec<u8> {
        let mut key = Vec::with_capacity(KEY_BYTES);
        key.extend_from_slice(&self.owner.prefix());
        key.push(self.resolution as u8);
        key.push(self.kind as u8);
        key.extend_from_slice(&biased(self.month));
        key
    }

    /// The month's first day, counted since 1970.
    pub fn first_day(&self) -> i64 {
        self.month * MONTH_DAYS
    }

    /// The first key after the month.
    pub fn end(&self) -> Vec<u8> {
        Self { month: self.month + 1, ..*self }.prefix()
    }

    /// The key of a record.
    pub fn key(&self, place: RollupPosition) -> Vec<u8> {
        let mut key = self.prefix();
        key.extend_from_slice(&place.metric.to_be_bytes());
        key.extend_from_slice(&place.series.to_be_bytes());
        key.extend_from_slice(&biased(place.day));
        key
    }
}

/// The month of a day.
pub(crate) fn month_of(day: i64) -> i64 {
    day.div_euclid(MONTH_DAYS)
}

/// Parses the position from a key.
pub(crate) fn place_of(key: &[u8]) -> Result<RollupPosition> {
    let word = |at: usize| key.get(at..at + 4).and_then(|bytes| bytes.try_into().ok()).map(u32::from_be_bytes);
    let place = || Some(RollupPosition { metric: word(14)?, series: word(18)?, day: i64::from(word(22)?) - DAY_BIAS });
    place().ok_or_else(|| StorageError::corrupt("rollup key", format!("{key:02x?}")))
}

fn biased(number: i64) -> [u8; 4] {
    ((number + DAY_BIAS).clamp(0, i64::from(u32::MAX)) as u32).to_be_bytes()
}

/// A day whose raw samples were rolled up. If no resolution is kept, its rollup has only begun, or it has no aggregates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RolledDay {
    /// Which resolutions are kept, finest first.
    pub kept: [bool; 2],
    /// It includes the raw tables of this seal and earlier ones.
    pub sealed: u32,
    /// Data that tombstones with a smaller bound hide has been removed from it.
    pub cleaned: u32,
}

impl RolledDay {
    /// Whether its rollups are complete.
    pub fn is_done(&self) -> bool {
        self.kept != [false; 2]
    }

    /// The resolution to read instead of the wanted one: itself if kept, else a coarser one, else a finer one.
    pub fn best(&self, wanted: Resolution) -> Option<Resolution> {
        let kept = |resolution: &Resolution| self.kept[*resolution as usize];
        Resolution::ALL.into_iter().filter(|resolution| *resolution >= wanted).find(kept).or_else(|| Resolution::ALL.into_iter().find(kept))
    }
}

/// The days of a shard that are rolled up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RolledDays(pub BTreeMap<i64, RolledDay>);

impl RolledDays {
    /// The greatest seal number that any day refers to.
    pub fn number_max(&self) -> u32 {
        self.0.values().map(|day| day.sealed.max(day.cleaned)).max().unwrap_or(0)
    }

    /// Whether a deletion hides something in them.
    pub fn has_hidden(&self, start_ms: i64, end_ms: i64, bound: u64) -> bool {
        self.days_between(start_ms, end_ms).any(|(_, day)| u64::from(day.cleaned) <= bound)
    }

    /// The days that overlap a time range, both ends inclusive.
    pub fn days_between(&self, start_ms: i64, end_ms: i64) -> impl Iterator<Item = (i64, RolledDay)> {
        let (first, last) = (start_ms.div_euclid(DAY_MS), end_ms.div_euclid(DAY_MS));
        self.0.range(first..=last.max(first)).map(|(day, rolled)| (*day, *rolled))
    }

    /// The durable form.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        varint::put(&mut out, self.0.len() as u64);
        for (day, rolled) in &self.0 {
            varint::put_signed(&mut out, *day);
            out.push(u8::from(rolled.kept[0]) | u8::from(rolled.kept[1]) << 1);
            varint::put(&mut out, u64::from(rolled.sealed));
            varint::put(&mut out, u64::from(rolled.cleaned));
        }
        varint::put_checksum(&mut out);
        out
    }

    /// Reads what `encode` wrote.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let mut cursor = Cursor::checked(bytes, FORMAT)?;
        let mut days = BTreeMap::new();
        for _ in 0..cursor.count(cursor.rest().len())? {
            let (day, kept) = (cursor.signed()?, cursor.byte()?);
            let (sealed, cleaned) = (cursor.count(u32::MAX as usize)? as u32, cursor.count(u32::MAX as usize)? as u32);
            days.insert(day, RolledDay { kept: [kept & 1 != 0, kept & 2 != 0], sealed, cleaned });
        }
        if cursor.is_empty() { Ok(Self(days)) } else { Err(cursor.corrupt("bytes left over").into()) }
    }
}

/// Writes the rollups of one day, series by series.
pub(crate) struct RollupWriter<'a> {
    rocks: &'a Rocks,
    job: &'a DiskJob<'a>,
    owner: Owner,
    day: i64,
    /// Whether there may be records of the day already; samples that came late are merged into them.
    merges: bool,
    encoder: Encoder,
    batch: Batch,
}

impl<'a> RollupWriter<'a> {
    pub fn new(rocks: &'a Rocks, job: &'a DiskJob<'a>, owner: Owner, day: i64, merges: bool) -> Self {
        Self { rocks, job, owner, day, merges, encoder: Encoder::new(), batch: Batch::default() }
    }

    /// Adds the records of a series.
    pub fn push(&mut self, (metric, series): (MetricId, SeriesId), rolled: RolledSeries) -> Result<()> {
        let place = RollupPosition { metric, series, day: self.day };
        for (resolution, buckets, histograms) in rolled.resolutions {
            self.put_buckets(resolution, place, buckets)?;
            self.put_histograms(resolution, place, histograms)?;
        }
        self.write_if_large()
    }

    /// Writes the buffered records if they are large.
    pub fn write_if_large(&mut self) -> Result<()> {
        if self.batch.bytes() < BATCH_BYTES {
            return Ok(());
        }
        self.write()
    }

    fn write(&mut self) -> Result<()> {
        let batch = std::mem::take(&mut self.batch);
        self.job.write(batch.bytes() as u64, || self.rocks.write(batch, Durability::Unlogged))
    }

    /// Makes everything durable.
    pub fn finish(mut self) -> Result<()> {
        self.write()?;
        self.rocks.flush(FAMILY_ROLLUPS)
    }

    fn put_buckets(&mut self, resolution: Resolution, place: RollupPosition, mut buckets: Vec<RollupBucket>) -> Result<()> {
        if buckets.is_empty() {
            return Ok(());
        }
        let key = self.month(resolution, RollupKind::Buckets).key(place);
        if self.merges
            && let Some(known) = self.rocks.get(FAMILY_ROLLUPS, &key)?
        {
            let mut all = rollup::decode(&known, base_of(self.day))?;
            let interval_of = |bucket: &RollupBucket| rollup::bucket_of(bucket.first_ms, resolution.width_ms());
            let closed: BTreeSet<i64> = all.iter().map(interval_of).collect();
            all.extend(buckets.drain(..).filter(|bucket| !closed.contains(&interval_of(bucket))));
            all.sort_by_key(|bucket| bucket.first_ms);
            buckets = all;
        }
        self.replace_buckets(&key, self.day, &buckets);
        Ok(())
    }

    /// Replaces a record of a day; removes it when nothing is left.
    pub fn replace_buckets(&mut self, key: &[u8], day: i64, buckets: &[RollupBucket]) {
        if buckets.is_empty() {
            return self.batch.delete(FAMILY_ROLLUPS, key);
        }
        let mut record = Vec::new();
        rollup::encode(base_of(day), buckets, &mut self.encoder, &mut record);
        self.batch.put(FAMILY_ROLLUPS, key, &record);
    }

    fn put_histograms(&mut self, resolution: Resolution, place: RollupPosition, histograms: KeptHistograms) -> Result<()> {
        if histograms.samples.is_empty() {
            return Ok(());
        }
        let key = self.month(resolution, RollupKind::Histograms).key(place);
        let known = if self.merges { self.rocks.get(FAMILY_ROLLUPS, &key)?.unwrap_or_default() } else { Vec::new() };
        let decoded = histogram::chunk::decode_within(&known, base_of(self.day), HISTOGRAM_BYTES_MAX)?;
        if histograms.is_incomplete || decoded.is_none() {
            let (shard, series, day) = (self.owner.shard, place.series, self.day);
            tracing::warn!(shard, series, day, "the histograms of a series exceed 32 MiB in a day; its rollups omit some of them");
        }
        let (mut samples, mut record) = (histograms.samples, Vec::new());
        let Some(decoded) = decoded else { return self.add_missing_hours(&key, &known, samples) };
        samples.extend(decoded);
        samples.sort_by_key(|sample| sample.0);
        samples.dedup_by_key(|sample| sample.0);
        histogram::chunk::encode(&mut self.encoder, base_of(self.day), &samples, &mut record);
        self.batch.put(FAMILY_ROLLUPS, &key, &record);
        Ok(())
    }

    /// Adds to a record beyond [`HISTOGRAM_BYTES_MAX`] the last late histogram of each hour of which it has none.
    fn add_missing_hours(&mut self, key: &[u8], known: &[u8], mut late: Vec<HistogramSample>) -> Result<()> {
        let hour_of = |time_ms: i64| rollup::bucket_of(time_ms, Resolution::Hour.width_ms());
        let (mut all, mut added) = (EncodedSamples::default(), Vec::new());
        all.add(known, base_of(self.day), i64::MIN..=i64::MAX, None)?;
        let mut closed: BTreeSet<i64> = all.rows.iter().map(|row| hour_of(row.time_ms)).collect();
        late.reverse();
        late.retain(|sample| closed.insert(hour_of(sample.0)));
        late.reverse();
        histogram::chunk::encode(&mut self.encoder, base_of(self.day), &late, &mut added);
        all.add(&added, base_of(self.day), i64::MIN..=i64::MAX, None)?;
        all.rows.sort_by_key(|row| row.time_ms);
        self.replace_histograms(key, self.day, &all)
    }

    /// Replaces a record of a day; removes it when nothing is left.
    pub fn replace_histograms(&mut self, key: &[u8], day: i64, samples: &EncodedSamples) -> Result<()> {
        let mut record = Vec::new();
        samples.encode(&mut self.encoder, base_of(day), &mut record)?;
        match record.is_empty() {
            true => self.batch.delete(FAMILY_ROLLUPS, key),
            false => self.batch.put(FAMILY_ROLLUPS, key, &record),
        }
        Ok(())
    }

    fn month(&self, resolution: Resolution, kind: RollupKind) -> RollupMonth {
        RollupMonth { owner: self.owner, resolution, kind, month: month_of(self.day) }
    }
}

/// Adds the bytes that the records of a series take, before compression, to those of each [`Resolution`].
pub(crate) fn add_record_bytes(encoder: &mut Encoder, day: i64, rolled: &RolledSeries, bytes: &mut [u64; 2]) {
    for (resolution, buckets, histograms) in &rolled.resolutions {
        let mut records = Vec::new();
        if !buckets.is_empty() {
            rollup::encode(base_of(day), buckets, encoder, &mut records);
        }
        histogram::chunk::encode(encoder, base_of(day), &histograms.samples, &mut records);
        bytes[*resolution as usize] += (STORED_KEY_BYTES + records.len()) as u64;
    }
}

/// What the times in the records of a day are counted from.
pub(crate) fn base_of(day: i64) -> i64 {
    day.saturating_mul(DAY_MS)
}

/// Removes all records of one day, which an interrupted rollup left.
pub(crate) fn remove_day(rocks: &Rocks, owner: Owner, day: i64) -> Result<()> {
    let mut batch = Batch::default();
    for resolution in Resolution::ALL {
        for kind in [RollupKind::Buckets, RollupKind::Histograms] {
            let month = RollupMonth { owner, resolution, kind, month: month_of(day) };
            let mut scan = rocks.scan(FAMILY_ROLLUPS, &month.prefix(), Some(&month.end()), Caching::Bypass)?;
            while let Some((key, _)) = scan.item()? {
                if place_of(key)?.day == day {
                    batch.delete(FAMILY_ROLLUPS, key);
                }
                scan.advance();
            }
        }
    }
    rocks.write(batch, Durability::Unlogged)?;
    rocks.flush(FAMILY_ROLLUPS)
}

/// Removes an owner's rollups of one resolution before a month; with `None`, all its rollups.
pub(crate) fn remove(rocks: &Rocks, owner: Owner, before: Option<(Resolution, i64)>) -> Result<()> {
    let ranges: Vec<(Vec<u8>, Vec<u8>)> = match before {
        None => vec![(owner.prefix().to_vec(), owner.end().to_vec())],
        Some((resolution, month)) => [RollupKind::Buckets, RollupKind::Histograms]
            .map(|kind| {
                let months = |month| RollupMonth { owner, resolution, kind, month }.prefix();
                (months(-DAY_BIAS), months(month))
            })
            .to_vec(),
    };
    for (from, to) in ranges {
        if rocks.scan(FAMILY_ROLLUPS, &from, Some(&to), Caching::Bypass)?.item()?.is_none() {
            continue;
        }
        rocks.remove_files(FAMILY_ROLLUPS, &from, &to)?;
        let mut batch = Batch::default();
        batch.delete_range(FAMILY_ROLLUPS, &from, &to);
        rocks.write(batch, Durability::Unlogged)?;
        rocks.flush(FAMILY_ROLLUPS)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rolled_days_come_back_and_damage_is_seen() {
        let day = |kept, sealed, cleaned| RolledDay { kept, sealed, cleaned };
        let days = RolledDays(BTreeMap::from([(-3, day([true, false], 1, 2)), (20_000, day([false, true], 7, u32::MAX))]));
        let bytes = days.encode();
        assert_eq!(RolledDays::decode(&bytes).unwrap(), days);
        assert_eq!(days.number_max(), u32::MAX);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(RolledDays::decode(&damaged).is_err(), "byte {at}");
        }
    }

    #[test]
    fn the_best_resolution_is_the_wanted_one_then_a_coarser_one() {
        let best = |kept, wanted| RolledDay { kept, sealed: 0, cleaned: 0 }.best(wanted);
        use Resolution::{FiveMinutes, Hour};
        assert_eq!((best([true, true], FiveMinutes), best([true, true], Hour)), (Some(FiveMinutes), Some(Hour)));
        assert_eq!((best([false, true], FiveMinutes), best([true, false], Hour)), (Some(Hour), Some(FiveMinutes)));
        assert_eq!(best([false, false], Hour), None);
    }

    #[test]
    fn places_sort_by_series_then_day() {
        let month =
            RollupMonth { owner: Owner { shard: 1, generation: 2 }, resolution: Resolution::Hour, kind: RollupKind::Buckets, month: 625 };
        let place = |metric, series, day| RollupPosition { metric, series, day };
        let places = [place(0, 9, 20_031), place(1, 2, 20_001), place(1, 2, 20_002), place(1, 3, 20_000)];
        let keys = places.map(|place| month.key(place));
        assert!(keys.is_sorted() && keys.iter().all(|key| *key < month.end()));
        assert_eq!(keys.map(|key| place_of(&key).unwrap()), places);
    }
}
