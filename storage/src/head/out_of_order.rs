//! The samples of a stripe that were not the newest of their series when they came, including those that replaced a value.
//!
//! Most are a backfill, and so in order among themselves. These are appended to a list; the others go into a B-tree.

use std::collections::BTreeMap;

use hashbrown::HashMap;

/// Memory of a sample in a list with its spare capacity.
const SAMPLE_BYTES: usize = 40;
/// What a sample takes more in the tree, whose nodes may be half empty.
const TREE_BYTES: usize = 20;
/// Memory of a series beside its samples.
const SERIES_BYTES: usize = 64;

/// The bits of values, by the series' place in the stripe and by time. A time of a series is in only one of the two collections.
#[derive(Default)]
pub(super) struct OutOfOrder {
    /// Times rise strictly in each list. Every series of the tree has one, which may be empty.
    rising: HashMap<u32, Vec<(i64, u64)>>,
    others: BTreeMap<(u32, i64), u64>,
    samples: usize,
}

impl OutOfOrder {
    pub fn get(&self, place: u32, time_ms: i64) -> Option<u64> {
        let listed = self.rising.get(&place).and_then(|list| Some(list[position(list, time_ms).ok()?].1));
        listed.or_else(|| self.others.get(&(place, time_ms)).copied())
    }

    /// Adds or replaces a sample. Returns whether it was added.
    pub fn insert(&mut self, place: u32, time_ms: i64, bits: u64) -> bool {
        let list = self.rising.entry(place).or_insert_with(|| Vec::with_capacity(1));
        let is_added = match position(list, time_ms) {
            Ok(at) => {
                list[at].1 = bits;
                false
            }
            // After a deletion the tree may reach beyond the list.
            Err(at) if at == list.len() && !self.others.contains_key(&(place, time_ms)) => {
                list.push((time_ms, bits));
                true
            }
            Err(_) => self.others.insert((place, time_ms), bits).is_none(),
        };
        self.samples += usize::from(is_added);
        is_added
    }

    /// A series' samples of `start_ms..=end_ms`, in any order. The range must not be empty.
    pub fn range(&self, place: u32, start_ms: i64, end_ms: i64) -> impl Iterator<Item = (i64, u64)> {
        let list = self.rising.get(&place).map_or(&[][..], |list| &list[positions(list, start_ms, end_ms)]);
        list.iter().copied().chain(self.others.range((place, start_ms)..=(place, end_ms)).map(|(key, bits)| (key.1, *bits)))
    }

    /// Removes what [`Self::range`] returns, and returns the number of samples.
    pub fn remove(&mut self, place: u32, start_ms: i64, end_ms: i64) -> usize {
        let mut removed = self.others.extract_if((place, start_ms)..=(place, end_ms), |_, _| true).count();
        if let Some(list) = self.rising.get_mut(&place) {
            removed += list.drain(positions(list, start_ms, end_ms)).len();
            list.shrink_to(2 * list.len());
        }
        self.samples -= removed;
        removed
    }

    /// The time of a series' `n`th sample of `start_ms..=end_ms`, in its list or in the tree, whichever is earlier.
    pub fn nth_time(&self, place: u32, start_ms: i64, end_ms: i64, n: usize) -> Option<i64> {
        if self.samples <= n || start_ms > end_ms {
            return None;
        }
        let list = self.rising.get(&place)?;
        let listed = list[positions(list, start_ms, end_ms)].get(n).map(|sample| sample.0);
        self.others.range((place, start_ms)..=(place, listed.unwrap_or(end_ms))).nth(n).map(|(key, _)| key.1).or(listed)
    }

    /// Up to four times of each series, among them its earliest and its latest.
    pub fn first_and_last_times(&self) -> impl Iterator<Item = i64> {
        self.rising.iter().flat_map(|(&place, list)| {
            let mut listed = list.iter().map(|sample| sample.0);
            let mut others = self.others.range((place, i64::MIN)..=(place, i64::MAX)).map(|(key, _)| key.1);
            [listed.next(), listed.next_back(), others.next(), others.next_back()].into_iter().flatten()
        })
    }

    pub fn is_empty(&self) -> bool {
        self.samples == 0
    }

    pub fn memory_bytes(&self) -> usize {
        self.samples * SAMPLE_BYTES + self.others.len() * TREE_BYTES + self.rising.len() * SERIES_BYTES
    }
}

/// A binary search that tries the end first.
fn position(list: &[(i64, u64)], time_ms: i64) -> Result<usize, usize> {
    if list.last().is_none_or(|last| last.0 < time_ms) { Err(list.len()) } else { list.binary_search_by_key(&time_ms, |sample| sample.0) }
}

fn positions(list: &[(i64, u64)], start_ms: i64, end_ms: i64) -> std::ops::Range<usize> {
    list.partition_point(|sample| sample.0 < start_ms)..list.partition_point(|sample| sample.0 <= end_ms)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_map(steps in prop::collection::vec((0..2u32, 0..20i64, any::<u64>(), prop::option::weighted(0.2, 0..8i64)), 1..80)) {
            let (mut samples, mut map) = (OutOfOrder::default(), BTreeMap::new());
            for (place, time, bits, deleted) in steps {
                prop_assert_eq!(samples.get(place, time), map.get(&(place, time)).copied());
                let Some(length) = deleted else {
                    prop_assert_eq!(samples.insert(place, time, bits), map.insert((place, time), bits).is_none());
                    continue;
                };
                let gone = map.extract_if((place, time)..=(place, time + length), |_, _| true);
                let expected: Vec<_> = gone.map(|(key, bits)| (key.1, bits)).collect();
                let mut found: Vec<_> = samples.range(place, time, time + length).collect();
                found.sort_unstable();
                prop_assert_eq!(&found, &expected);
                prop_assert_eq!(samples.remove(place, time, time + length), expected.len());
            }
            prop_assert_eq!(samples.samples, map.len());
            prop_assert_eq!(samples.first_and_last_times().min(), map.keys().map(|key| key.1).min());
            prop_assert_eq!(samples.first_and_last_times().max(), map.keys().map(|key| key.1).max());
        }
    }
}
