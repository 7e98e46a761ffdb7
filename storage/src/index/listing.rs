//! Listing label names and values.
//!
//! A name or value is listed when its postings intersect the selected series; without a restricting selection not even that is checked.
//! Series are visited one by one only when they are fewer than the label's values. Samples are never read.
//! `matching` is what [`Index::matching`] has returned, or `None` without matchers.

use std::sync::Arc;

use super::Index;
use super::pairs::{NameId, PairId};
use crate::series_set::SeriesSet;

/// Names, or values of a label, that may still have to be sorted. That takes long if they are long, so it is done outside the index lock.
pub struct ListedValues {
    values: Vec<Arc<str>>,
    is_sorted: bool,
    limit: usize,
}

impl ListedValues {
    /// The first values up to the limit, sorted.
    pub fn sorted(mut self) -> Vec<Arc<str>> {
        if !self.is_sorted {
            if self.limit < self.values.len() {
                self.values.select_nth_unstable(self.limit);
                self.values.truncate(self.limit);
            }
            self.values.sort_unstable();
        }
        self.values
    }
}

impl Index {
    /// The first `limit` names of the labels that the selected series have.
    pub fn label_names(&self, matching: Option<SeriesSet>, start_ms: i64, end_ms: i64, limit: usize) -> ListedValues {
        let scope = self.scope(matching, start_ms, end_ms);
        let names = self.pairs.names().iter().filter(|name| scope.as_ref().is_none_or(|scope| name.series.intersects(scope)));
        ListedValues { values: names.map(|name| name.text.clone()).collect(), is_sorted: false, limit }
    }

    /// The first `limit` values of one label that the selected series have.
    pub fn label_values(&self, name: &str, matching: Option<SeriesSet>, start_ms: i64, end_ms: i64, limit: usize) -> ListedValues {
        let in_order = |values| ListedValues { values, is_sorted: true, limit };
        let Some(name) = self.pairs.name_id(name) else {
            return in_order(Vec::new());
        };
        let values = &self.pairs.name(name).values;
        match self.scope(matching, start_ms, end_ms) {
            None => in_order(values.keys().take(limit).cloned().collect()),
            // Reading one series' value costs about as much as checking one value's postings.
            Some(scope) if scope.len() < values.len() => ListedValues { values: self.values_of(name, &scope), is_sorted: false, limit },
            Some(scope) => {
                let found = values.iter().filter(|(_, pair)| self.pairs.pair(**pair).posting.intersects(&scope));
                in_order(found.map(|(value, _)| value.clone()).take(limit).collect())
            }
        }
    }

    /// Every value of one label that the selected series have, sorted, with how many of them have it.
    pub fn label_value_counts(&self, name: &str, matching: Option<SeriesSet>, start_ms: i64, end_ms: i64) -> Vec<(Arc<str>, u64)> {
        let Some(name) = self.pairs.name_id(name) else {
            return Vec::new();
        };
        let scope = self.scope(matching, start_ms, end_ms);
        let counted = self.pairs.name(name).values.iter().map(|(value, pair)| {
            let posting = &self.pairs.pair(*pair).posting;
            let series = scope.as_ref().map_or_else(|| posting.len(), |scope| posting.count_in(scope));
            (value.clone(), series as u64)
        });
        counted.filter(|(_, series)| *series > 0).collect()
    }

    /// How many of the selected series were active in a day of the range.
    pub fn count(&self, matching: Option<SeriesSet>, start_ms: i64, end_ms: i64) -> u64 {
        self.scope(matching, start_ms, end_ms).map_or(u64::from(self.live()), |scope| scope.len() as u64)
    }

    /// The values of a label in no order, read from the series themselves; for a small selection.
    fn values_of(&self, name: NameId, scope: &SeriesSet) -> Vec<Arc<str>> {
        let of_name = |pairs: &[PairId]| pairs.iter().copied().find(|&pair| self.pairs.pair(pair).name == name);
        let mut pairs: Vec<PairId> = scope.to_vec().into_iter().filter_map(|series| of_name(self.pair_list(series)?)).collect();
        pairs.sort_unstable();
        pairs.dedup();
        pairs.into_iter().map(|pair| self.pairs.pair(pair).value.clone()).collect()
    }

    /// The series a listing is limited to; `None` when it is all of them.
    fn scope(&self, matching: Option<SeriesSet>, start_ms: i64, end_ms: i64) -> Option<SeriesSet> {
        let mut scope = match matching {
            Some(series) => self.active_of(series, start_ms, end_ms),
            None => self.active_between(start_ms, end_ms)?,
        };
        scope.remove_runs();
        Some(scope)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With 15 000 runs, listing a million label names held the index's lock for nine seconds.
    #[test]
    fn a_scope_has_no_runs() {
        let mut series = SeriesSet::below(100);
        (100..30_000).step_by(2).for_each(|number| series.insert(number));
        assert!(series.memory_bytes() > 50_000, "four bytes for each run");
        let scope = Index::default().scope(Some(series.clone()), i64::MIN, i64::MAX).unwrap();
        assert_eq!(scope.to_vec(), series.to_vec());
        assert!(scope.memory_bytes() < 9000, "a bit for each series");
    }
}
