//! The labels of many series in a compact form, for listings.

use std::sync::Arc;

use hashbrown::HashMap;

use super::Index;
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
}

impl LabelTable {
    /// Series that do not exist are left out.
    pub(super) fn of(index: &Index, series: &[SeriesId]) -> Self {
        let mut table = Self::default();
        let mut known: HashMap<PairId, u32> = HashMap::new();
        for pairs in series.iter().filter_map(|series| index.pair_list(*series)) {
            for &pair in pairs {
                let place = *known.entry(pair).or_insert_with(|| {
                    let (name, value) = index.text_of(pair);
                    table.labels.push((name.clone(), value.clone()));
                    table.labels.len() as u32 - 1
                });
                table.places.push(place);
            }
            table.ends.push(table.places.len());
        }
        table
    }
}
