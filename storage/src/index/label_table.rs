//! The labels of many series in a compact form, for listings and exports.

use std::cmp::Ordering;
use std::ops::Deref;
use std::sync::Arc;

use hashbrown::HashMap;
use model::labels::{Label, Labels};

use super::Index;
use super::listing::with_stable_ids;
use super::pairs::PairId;
use crate::labels::SeriesId;

/// Labels of series, where each is held once, however many series have it.
#[derive(Debug, Default)]
pub struct LabelTable {
    /// Names and values, in no order.
    pub labels: Vec<(Arc<str>, Arc<str>)>,
    /// The labels of all series, concatenated and each sorted by name, as positions in `labels`.
    pub places: Vec<u32>,
    /// The end of each series in `places`.
    pub ends: Vec<usize>,
    /// The id of each series, if the table was read from a local replica.
    pub ids: Vec<SeriesId>,
}

impl LabelTable {
    /// Takes series from the front of `series`, until the table has a few megabytes. Series that do not exist are left out. Calls `lock`
    /// anew for every few series.
    pub(crate) fn take<I: Deref<Target = Index>>(lock: impl Fn() -> I, series: &mut &[SeriesId]) -> Self {
        const LABELS_AT_ONCE: usize = 16_384;
        const DISTINCT_LABELS_MAX: usize = 32_768;
        const LABELS_MAX: usize = 1 << 19;
        let (table, rest) = with_stable_ids(lock, |lock| {
            let (mut table, mut known, mut rest) = (Self::default(), HashMap::new(), series.iter());
            while rest.len() > 0 && table.labels.len() < DISTINCT_LABELS_MAX && table.places.len() < LABELS_MAX {
                let (index, until) = (lock()?, table.places.len() + LABELS_AT_ONCE);
                while table.places.len() < until
                    && let Some(&id) = rest.next()
                {
                    table.push(&index, id, &mut known);
                }
            }
            Some((table, rest.as_slice()))
        });
        *series = rest;
        table
    }

    /// Adds a series if it exists. `known` has the position of each pair in `labels`.
    fn push(&mut self, index: &Index, id: SeriesId, known: &mut HashMap<PairId, u32>) {
        let Some(pairs) = index.pair_list(id) else { return };
        for &pair in pairs {
            let place = *known.entry(pair).or_insert_with(|| {
                let (name, value) = index.text_of(pair);
                self.labels.push((name.clone(), value.clone()));
                self.labels.len() as u32 - 1
            });
            self.places.push(place);
        }
        self.ends.push(self.places.len());
        self.ids.push(id);
    }

    /// Joins tables of one replica. After each part it calls `count` with the bytes that the result has grown by, and stops at an error.
    pub fn join<E>(parts: impl Iterator<Item = Self>, mut count: impl FnMut(usize) -> Result<(), E>) -> Result<Self, E> {
        let mut table = Self::default();
        // By the addresses of the strings, which the index holds once. The id of a pair may be reused between two parts.
        let mut known: HashMap<(usize, usize), u32> = HashMap::new();
        for part in parts {
            let (bytes_before, first) = (table.bytes(), table.places.len());
            let mut moved = Vec::with_capacity(part.labels.len());
            for (name, value) in part.labels {
                let place = *known.entry((name.as_ptr().addr(), value.as_ptr().addr())).or_insert_with(|| {
                    table.labels.push((name, value));
                    table.labels.len() as u32 - 1
                });
                moved.push(place);
            }
            table.places.extend(part.places.iter().map(|place| moved[*place as usize]));
            table.ends.extend(part.ends.iter().map(|end| first + end));
            table.ids.extend(part.ids);
            count(table.bytes() - bytes_before)?;
        }
        Ok(table)
    }

    /// The labels of the series at a position.
    pub fn labels_at(&self, at: usize) -> Labels {
        let labels = self.places_at(at).iter().map(|place| &self.labels[*place as usize]);
        Labels::from_sorted(labels.map(|(name, value)| Label { name: name.clone(), value: value.clone() }).collect())
    }

    /// Orders the series at two positions as [`Labels`] are ordered.
    pub fn compare(&self, left: usize, right: usize) -> Ordering {
        let (left, right) = (self.places_at(left), self.places_at(right));
        let different = left.iter().zip(right).filter(|(left, right)| left != right);
        let mut orders = different.map(|(left, right)| self.labels[*left as usize].cmp(&self.labels[*right as usize]));
        orders.find(|order| order.is_ne()).unwrap_or(left.len().cmp(&right.len()))
    }

    fn places_at(&self, at: usize) -> &[u32] {
        let start = if at == 0 { 0 } else { self.ends[at - 1] };
        &self.places[start..self.ends[at]]
    }

    /// Without the strings, which belong to the index.
    pub fn bytes(&self) -> usize {
        size_of_val(&self.labels[..]) + size_of_val(&self.places[..]) + size_of_val(&self.ends[..]) + size_of_val(&self.ids[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_tables_share_labels_and_order_series_by_them() {
        let pair = |name: &str, value: &str| (Arc::<str>::from(name), Arc::<str>::from(value));
        let shared = pair("a", "1");
        let first = LabelTable { labels: vec![shared.clone(), pair("b", "2")], places: vec![0, 1, 0], ends: vec![2, 3], ids: vec![7, 8] };
        // The last label was removed from the index and added again.
        let labels = vec![pair("b", "1"), shared, pair("a", "1")];
        let second = LabelTable { labels, places: vec![1, 0, 2, 0], ends: vec![2, 4], ids: vec![9, 10] };
        let table = LabelTable::join([first, second].into_iter(), |_| Ok::<(), ()>(())).unwrap();
        assert_eq!(table.labels.len(), 4);
        assert_eq!(table.ids, [7, 8, 9, 10]);
        assert_eq!(table.labels_at(2), Labels::from_pairs([("a", "1"), ("b", "1")]));
        for left in 0..4 {
            for right in 0..4 {
                assert_eq!(table.compare(left, right), table.labels_at(left).cmp(&table.labels_at(right)));
            }
        }
    }
}
