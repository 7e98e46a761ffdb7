//! The newest exemplars of a shard, in log order; when the ring is full, by number or by size, the oldest is evicted.
//!
//! As in Prometheus, the exemplars of a series are accepted only in time order. A duplicate is accepted silently, so that a retried request
//! does not fail.
//!
//! Invariant: `by_series` lists exactly the positions of every series' exemplars, oldest first. A position counts from the first exemplar
//! ever added, so it stays valid when older ones are evicted.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::batch::records;
use crate::encoding::varint::{self, Cursor};
use crate::error::Result;
use crate::exemplar::Exemplar;
use crate::labels::SeriesId;
use crate::series_set::SeriesSet;

/// What the exemplars of a full ring may take on average: five labels, if they have all the characters allowed.
const MEAN_BYTES_MAX: usize = 640;
/// However small a ring is, the largest exemplar fits.
const RING_BYTES_MIN: usize = 16 << 10;

/// The outcome of adding one exemplar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExemplarOutcome {
    /// It was added.
    Kept,
    /// It was there already.
    Duplicate,
    /// The series has a newer one.
    OutOfOrder,
}

/// A bounded ring of exemplars, indexed by series.
#[derive(Debug, Default)]
pub(crate) struct ExemplarRing {
    /// Shared with the responses that list them.
    entries: VecDeque<(SeriesId, Arc<Exemplar>)>,
    /// The position of the oldest entry.
    first: u64,
    by_series: BTreeMap<SeriesId, VecDeque<u64>>,
    /// The [`exemplar_bytes`] of all entries.
    bytes: usize,
}

impl ExemplarRing {
    /// Adds one exemplar, keeping at most `most`, and fewer if they are large.
    pub fn push(&mut self, series: SeriesId, exemplar: &Exemplar, most: usize) -> ExemplarOutcome {
        let places = self.by_series.entry(series).or_default();
        if let Some(newest) = places.back().map(|place| &self.entries[(place - self.first) as usize].1) {
            let is_newer = order(newest, exemplar).is_lt();
            if !is_newer {
                let is_known = places.binary_search_by(|place| order(&self.entries[(place - self.first) as usize].1, exemplar)).is_ok();
                return if is_known { ExemplarOutcome::Duplicate } else { ExemplarOutcome::OutOfOrder };
            }
        }
        places.push_back(self.first + self.entries.len() as u64);
        self.entries.push_back((series, Arc::new(exemplar.clone())));
        self.bytes += exemplar_bytes(exemplar);
        while self.entries.len() > most || self.bytes > most.saturating_mul(MEAN_BYTES_MAX).max(RING_BYTES_MIN) {
            self.drop_oldest();
        }
        ExemplarOutcome::Kept
    }

    fn drop_oldest(&mut self) {
        let Some((series, oldest)) = self.entries.pop_front() else { return };
        self.bytes -= exemplar_bytes(&oldest);
        self.first += 1;
        if let Some(places) = self.by_series.get_mut(&series) {
            places.pop_front();
            if places.is_empty() {
                self.by_series.remove(&series);
            } else if places.capacity() > 4 * places.len() {
                // Otherwise each series keeps room for the most that it ever had, which may be the whole ring.
                places.shrink_to(2 * places.len());
            }
        }
    }

    /// Removes the exemplars of some series in a time range; returns whether there were any.
    pub fn remove(&mut self, series: &SeriesSet, start_ms: i64, end_ms: i64) -> bool {
        let before = self.entries.len();
        self.entries.retain(|(id, exemplar)| !series.contains(*id) || !(start_ms..=end_ms).contains(&exemplar.timestamp_ms));
        let any = self.entries.len() < before;
        if any {
            self.number_places();
        }
        any
    }

    fn number_places(&mut self) {
        self.bytes = self.entries.iter().map(|(_, exemplar)| exemplar_bytes(exemplar)).sum();
        self.by_series.clear();
        for (place, (series, _)) in (self.first..).zip(&self.entries) {
            self.by_series.entry(*series).or_default().push_back(place);
        }
    }

    /// The series that have exemplars, by number.
    pub fn series(&self) -> impl Iterator<Item = SeriesId> {
        self.by_series.keys().copied()
    }

    /// A series' exemplars in a range of times, oldest first.
    pub fn of_series(&self, series: SeriesId, start_ms: i64, end_ms: i64) -> impl Iterator<Item = &Arc<Exemplar>> {
        let places = self.by_series.get(&series).into_iter().flatten();
        let all = places.map(|place| &self.entries[(place - self.first) as usize].1);
        all.filter(move |exemplar| (start_ms..=end_ms).contains(&exemplar.timestamp_ms))
    }

    /// Exemplars held.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Appends the form that `decode` reads.
    pub fn encode(&self, out: &mut Vec<u8>) {
        varint::put(out, self.entries.len() as u64);
        for (series, exemplar) in &self.entries {
            varint::put(out, u64::from(*series));
            records::put_exemplar_body(out, exemplar);
        }
    }

    /// Reads what `encode` wrote.
    pub fn decode(cursor: &mut Cursor<'_>) -> Result<Self> {
        let count = cursor.count(cursor.rest().len())?;
        let mut ring = Self::default();
        for _ in 0..count {
            let series = cursor.count(SeriesId::MAX as usize)? as SeriesId;
            ring.entries.push_back((series, Arc::new(records::read_exemplar_body(cursor)?)));
        }
        ring.number_places();
        Ok(ring)
    }
}

/// About its memory. In constants, so that replicas on different platforms evict the same exemplars.
fn exemplar_bytes(exemplar: &Exemplar) -> usize {
    128 + exemplar.labels.iter().map(|(name, value)| 64 + name.len() + value.len()).sum::<usize>()
}

/// By time, then value, then labels, as Prometheus orders those of one series.
fn order(left: &Exemplar, right: &Exemplar) -> std::cmp::Ordering {
    let times = left.timestamp_ms.cmp(&right.timestamp_ms);
    times.then_with(|| left.value.total_cmp(&right.value)).then_with(|| left.labels.cmp(&right.labels))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn exemplar(timestamp_ms: i64, value: u8) -> Exemplar {
        Exemplar { timestamp_ms, value: f64::from(value), labels: vec![("trace_id".into(), format!("{value}"))] }
    }

    #[test]
    fn a_series_does_not_keep_room_for_evicted_exemplars() {
        let mut ring = ExemplarRing::default();
        for time in 0..1999 {
            ring.push(u32::from(time >= 1000), &exemplar(time, 0), 1000);
        }
        assert_eq!(ring.by_series[&0].len(), 1);
        assert!(ring.by_series[&0].capacity() <= 4);
    }

    #[test]
    fn exemplars_with_many_labels_take_the_room_of_many() {
        let kept = |labels: usize, value: &str| {
            let (mut ring, labels) = (ExemplarRing::default(), Vec::from_iter((0..labels).map(|name| (name.to_string(), value.into()))));
            for timestamp_ms in 0..2000 {
                ring.push(0, &Exemplar { timestamp_ms, value: 1.0, labels: labels.clone() }, 1000);
            }
            ring.len()
        };
        assert_eq!([kept(5, &"x".repeat(24)), kept(40, "x")], [1000, 228]);
    }

    /// The same rules over a plain list.
    #[derive(Default)]
    struct Plain(Vec<(SeriesId, Exemplar)>);

    impl Plain {
        fn push(&mut self, series: SeriesId, exemplar: &Exemplar, most: usize) -> ExemplarOutcome {
            let own: Vec<_> = self.0.iter().filter(|entry| entry.0 == series).map(|entry| &entry.1).collect();
            if own.contains(&exemplar) {
                return ExemplarOutcome::Duplicate;
            }
            if own.last().is_some_and(|newest| (newest.timestamp_ms, newest.value) > (exemplar.timestamp_ms, exemplar.value)) {
                return ExemplarOutcome::OutOfOrder;
            }
            self.0.push((series, exemplar.clone()));
            self.0.drain(..self.0.len().saturating_sub(most));
            ExemplarOutcome::Kept
        }
    }

    proptest! {
        #[test]
        fn the_ring_is_a_bounded_list(
            pushes in prop::collection::vec((0..4u32, 0..20i64, 0..3u8), 0..60),
            most in 0..8usize,
            removed in (0..4u32, 0..20i64, 0..20i64),
            at: prop::sample::Index,
        ) {
            let (mut ring, mut plain) = (ExemplarRing::default(), Plain::default());
            let at = at.index(pushes.len() + 1);
            for (number, (series, time, value)) in pushes.into_iter().enumerate() {
                if number == at {
                    let mut set = SeriesSet::default();
                    set.insert(removed.0);
                    ring.remove(&set, removed.1, removed.2);
                    plain.0.retain(|(id, it)| *id != removed.0 || !(removed.1..=removed.2).contains(&it.timestamp_ms));
                }
                let one = exemplar(time, value);
                prop_assert_eq!(ring.push(series, &one, most), plain.push(series, &one, most));
            }
            let mut bytes = Vec::new();
            ring.encode(&mut bytes);
            let read = ExemplarRing::decode(&mut Cursor::new(&bytes, "test")).unwrap();
            for ring in [&ring, &read] {
                prop_assert_eq!(ring.len(), plain.0.len());
                for series in 0..4 {
                    let of_plain: Vec<_> = plain.0.iter().filter(|entry| entry.0 == series).map(|entry| &entry.1).collect();
                    prop_assert_eq!(ring.of_series(series, 0, 20).map(Arc::as_ref).collect::<Vec<_>>(), of_plain);
                }
            }
        }
    }
}
