//! Tombstones hide deleted samples that frozen generations and tables still hold.
//!
//! A deletion removes its samples from the open generation at once. Those in frozen generations and in files are hidden by a tombstone,
//! which covers all seal numbers up to its *bound*: the last number assigned when the deletion was applied. Later seals hold only samples
//! that came after the deletion or survived it, since sealing and compaction drop hidden samples. So replicas may seal at different times
//! and still return the same results.
//!
//! A deletion changes files only once a seal has made it part of the image ([`Tombstones::before`]). Until then a restart replays the
//! entries before it, and these must find the samples that they found the first time.
//!
//! A tombstone is dropped when nothing that it could hide is left.

use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::encoding::varint::{self, Cursor};
use crate::error::Result;
use crate::labels::SeriesId;
use crate::series_set::SeriesSet;

const FORMAT: &str = "tombstones";

/// The series, time range and seals that one deletion covers.
#[derive(Debug)]
pub(crate) struct Tombstone {
    /// Rises from one to the next while the shard is open.
    pub number: u64,
    pub series: SeriesSet,
    /// Both inclusive.
    pub start_ms: i64,
    pub end_ms: i64,
    /// What was sealed under this number or before is hidden.
    pub bound: u64,
}

/// All tombstones as of one moment, in the order of their numbers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tombstones {
    list: Vec<Arc<Tombstone>>,
    /// At least the series of all of them, so that other series need no search.
    series: Arc<SeriesSet>,
    /// The last number assigned, even if that tombstone was dropped.
    pub last: u64,
}

impl Tombstones {
    /// Adds a tombstone with the next number. It is merged with the previous one if only their series differ, as with the selectors of one
    /// request, because readers check every tombstone for each series that has one.
    pub fn add(&mut self, mut series: SeriesSet, start_ms: i64, end_ms: i64, bound: u64) {
        Arc::make_mut(&mut self.series).unite_with(&series);
        if let Some(last) = self.list.pop_if(|last| (last.start_ms, last.end_ms, last.bound) == (start_ms, end_ms, bound)) {
            series.unite_with(&last.series);
        }
        self.last += 1;
        self.list.push(Arc::new(Tombstone { number: self.last, series, start_ms, end_ms, bound }));
    }

    pub fn iter(&self) -> impl Iterator<Item = &Tombstone> {
        self.list.iter().map(|tombstone| &**tombstone)
    }

    /// The tombstones of deletions that were applied before a seal began.
    pub fn before(&self, seal: u64) -> Self {
        let list: Vec<_> = self.list.iter().filter(|tombstone| tombstone.bound < seal).cloned().collect();
        Self { last: list.last().map_or(0, |tombstone| tombstone.number), list, series: Arc::clone(&self.series) }
    }

    pub fn len(&self) -> usize {
        self.list.len()
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Keeps only the tombstones for which `stays` returns true.
    pub fn retain(&mut self, mut stays: impl FnMut(&Tombstone) -> bool) {
        if self.list.extract_if(.., |tombstone| !stays(tombstone)).count() > 0 {
            let mut series = SeriesSet::default();
            self.list.iter().for_each(|tombstone| series.unite_with(&tombstone.series));
            self.series = Arc::new(series);
        }
    }

    /// Those that may cover a series.
    fn candidates(&self, series: SeriesId) -> impl Iterator<Item = &Arc<Tombstone>> {
        if !self.list.is_empty() && self.series.contains(series) { self.list.iter() } else { [].iter() }
    }

    /// Whether a sample written by this seal is hidden.
    pub fn hides(&self, series: SeriesId, timestamp_ms: i64, seal: u64) -> bool {
        self.candidates(series)
            .any(|it| it.bound >= seal && (it.start_ms..=it.end_ms).contains(&timestamp_ms) && it.series.contains(series))
    }

    /// What is hidden of one series.
    pub fn of_series(&self, series: SeriesId) -> DeletedIntervals {
        let list = self.candidates(series).filter(|tombstone| tombstone.series.contains(series));
        let mut deleted = DeletedIntervals(list.map(|tombstone| (tombstone.start_ms, tombstone.end_ms, tombstone.bound)).collect());
        deleted.0.sort_unstable();
        deleted
    }

    pub fn bound_max(&self) -> u64 {
        self.list.iter().map(|tombstone| tombstone.bound).max().unwrap_or(0)
    }

    /// The durable form.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        varint::put(&mut out, self.list.len() as u64);
        for tombstone in &self.list {
            varint::put_signed(&mut out, tombstone.start_ms);
            varint::put_signed(&mut out, tombstone.end_ms);
            varint::put(&mut out, tombstone.bound);
            let series = tombstone.series.to_bytes();
            varint::put_bytes(&mut out, &series);
        }
        varint::put_checksum(&mut out);
        out
    }

    /// Reads what `encode` wrote, and renumbers the tombstones.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let mut cursor = Cursor::checked(bytes, FORMAT)?;
        let length_max = cursor.rest().len();
        let mut found = Self::default();
        for _ in 0..cursor.count(length_max)? {
            let (start_ms, end_ms, bound) = (cursor.signed()?, cursor.signed()?, cursor.varint()?);
            let length = cursor.count(length_max)?;
            let series = SeriesSet::from_bytes(cursor.take(length)?).ok_or_else(|| cursor.corrupt("not a set of series"))?;
            found.add(series, start_ms, end_ms, bound);
        }
        if cursor.is_empty() { Ok(found) } else { Err(cursor.corrupt("bytes left over")) }
    }
}

/// What is hidden of one series: ranges of time with the seal up to which they hide, sorted by start.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeletedIntervals(SmallVec<(i64, i64, u64), 2>);

impl DeletedIntervals {
    /// Whether nothing is hidden.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether anything in `first_ms..=last_ms` written by this seal is hidden.
    pub fn touches(&self, seal: u64, first_ms: i64, last_ms: i64) -> bool {
        self.0.iter().any(|(start, end, bound)| *bound >= seal && *start <= last_ms && *end >= first_ms)
    }

    /// Removes hidden samples from the columns. `parts` has the seal and the end of each part.
    pub fn cut_parts(&self, parts: &[(u64, usize)], timestamps: &mut Vec<i64>, values: &mut Vec<f64>) {
        if self.is_empty() {
            return;
        }
        let (mut start, mut kept) = (0, 0);
        for &(seal, end) in parts {
            kept = self.move_visible(seal, start..end, kept, timestamps, values);
            start = end;
        }
        timestamps.drain(kept..start);
        values.drain(kept..start);
    }

    /// Removes hidden samples from the part `range` of the columns, which this seal wrote. Returns how many.
    #[inline]
    pub fn cut(&self, seal: u64, range: Range<usize>, timestamps: &mut Vec<i64>, values: &mut Vec<f64>) -> usize {
        if self.is_empty() || range.is_empty() {
            return 0;
        }
        let kept = self.move_visible(seal, range.clone(), range.start, timestamps, values);
        timestamps.drain(kept..range.end);
        values.drain(kept..range.end);
        range.end - kept
    }

    /// Removes the hidden ones of some samples that this seal wrote.
    pub fn retain_visible<T>(&self, seal: u64, samples: &mut Vec<T>, time_ms: impl Fn(&T) -> i64) {
        if !self.is_empty() && !samples.is_empty() {
            let hides = self.hides(seal);
            samples.retain(|sample| !hides(time_ms(sample)));
        }
    }

    /// Whether a sample of this seal is hidden, by its time.
    fn hides(&self, seal: u64) -> impl Fn(i64) -> bool {
        let mut hidden: SmallVec<(i64, i64), 2> = self.0.iter().filter(|it| it.2 >= seal).map(|it| (it.0, it.1)).collect();
        // Each end is raised to the running maximum, for a binary search.
        (1..hidden.len()).for_each(|at| hidden[at].1 = hidden[at].1.max(hidden[at - 1].1));
        move |time| hidden[..hidden.partition_point(|(start, _)| *start <= time)].last().is_some_and(|(_, end)| time <= *end)
    }

    /// Moves the samples of `range` that are not hidden to the positions from `kept` on. Returns the position after the last one.
    fn move_visible(&self, seal: u64, range: std::ops::Range<usize>, mut kept: usize, timestamps: &mut [i64], values: &mut [f64]) -> usize {
        let hides = self.hides(seal);
        for at in range {
            if !hides(timestamps[at]) {
                timestamps[kept] = timestamps[at];
                values[kept] = values[at];
                kept += 1;
            }
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(series: &[SeriesId]) -> SeriesSet {
        let mut set = SeriesSet::default();
        series.iter().for_each(|&id| set.insert(id));
        set
    }

    #[test]
    fn a_tombstone_hides_its_series_its_range_and_what_was_sealed_before() {
        let mut tombstones = Tombstones::default();
        tombstones.add(set(&[1, 3]), 10, 20, 5);
        tombstones.add(set(&[3]), i64::MIN, i64::MAX, 2);
        let read = Tombstones::decode(&tombstones.encode()).unwrap();
        for tombstones in [&tombstones, &read] {
            assert!(tombstones.hides(1, 10, 5) && tombstones.hides(1, 20, 1));
            assert!(
                !tombstones.hides(1, 9, 5) && !tombstones.hides(1, 21, 5) && !tombstones.hides(1, 15, 6) && !tombstones.hides(2, 15, 5)
            );
            assert!(tombstones.hides(3, 0, 2) && !tombstones.hides(3, 0, 3));
            assert_eq!((tombstones.bound_max(), tombstones.last, tombstones.len()), (5, 2, 2));
            let (mut times, mut values) = (vec![15, 9, 15, 20, 21, 15], vec![0.0, 1.0, 2.0, 3.0, 4.0, 5.0]);
            assert_eq!(tombstones.of_series(1).cut(5, 1..5, &mut times, &mut values), 2);
            assert_eq!((times, values), (vec![15, 9, 21, 15], vec![0.0, 1.0, 4.0, 5.0]));
            assert!(tombstones.of_series(2).is_empty());
        }
    }

    #[test]
    fn intervals_may_lie_within_each_other() {
        let mut tombstones = Tombstones::default();
        for (start_ms, end_ms, bound) in [(8, 8, 5), (2, 3, 5), (1, 5, 5), (0, 9, 4)] {
            tombstones.add(set(&[1]), start_ms, end_ms, bound);
        }
        let mut times: Vec<i64> = (0..10).rev().collect();
        tombstones.of_series(1).cut(5, 0..10, &mut times, &mut vec![0.0; 10]);
        assert_eq!(times, [9, 7, 6, 0]);
    }

    #[test]
    fn deletions_that_differ_only_in_their_series_make_one_tombstone() {
        let mut tombstones = Tombstones::default();
        (0..100).for_each(|series| tombstones.add(set(&[series]), 10, 20, 5));
        assert_eq!((tombstones.len(), tombstones.last), (1, 100));
        tombstones.add(set(&[100]), 10, 20, 6);
        tombstones.add(set(&[101]), 10, 21, 6);
        assert_eq!(tombstones.len(), 3);
        assert!((0..100).all(|series| tombstones.hides(series, 15, 5) && !tombstones.hides(series, 15, 6)));
        assert!(tombstones.hides(100, 20, 6) && !tombstones.hides(100, 21, 6));
    }

    #[test]
    fn damaged_tombstones_are_refused() {
        let mut tombstones = Tombstones::default();
        tombstones.add(set(&[1]), 10, 20, 5);
        let bytes = tombstones.encode();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(Tombstones::decode(&damaged).is_err(), "byte {at}");
            assert!(Tombstones::decode(&bytes[..at]).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn a_series_without_tombstones_is_not_compared_with_any() {
        let mut tombstones = Tombstones::default();
        (0..100).for_each(|number| tombstones.add(set(&[number % 2]), number.into(), 100, 5));
        assert_eq!([0, 1, 2].map(|series| tombstones.candidates(series).count()), [100, 100, 0]);
        tombstones.retain(|tombstone| tombstone.series.contains(1));
        assert_eq!([0, 1, 2].map(|series| tombstones.candidates(series).count()), [0, 50, 0]);
    }
}
