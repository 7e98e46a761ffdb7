//! Listing label names and values.
//!
//! A name or value is listed when its postings intersect the selected series; without a restricting selection not even that is checked.
//! Series are visited one by one only when they are fewer than the label's values. Samples are never read.
//! `matching` is what [`Index::matching`] has returned, or `None` without matchers. `lock` is called anew for each short step.

use std::ops::Deref;
use std::sync::Arc;

use super::Index;
use super::pairs::PairId;
use super::select::ValueCursor;
use crate::labels::SeriesId;
use crate::series_set::SeriesSet;

/// Names, values or series that a listing visits before it releases the lock.
const LISTED_AT_ONCE: usize = 2048;

/// The first `limit` of distinct texts, sorted. That takes long if they are long, so it is done outside the index lock.
fn first_sorted(mut texts: Vec<Arc<str>>, limit: usize) -> Vec<Arc<str>> {
    if limit < texts.len() {
        texts.select_nth_unstable(limit);
        texts.truncate(limit);
    }
    texts.sort_unstable();
    texts
}

/// Runs `scan` again if the index was rebuilt meanwhile. The `lock` that `scan` gets returns `None` then, so it may keep ids between calls.
pub(super) fn with_stable_ids<I: Deref<Target = Index>, R>(lock: impl Fn() -> I, scan: impl Fn(&dyn Fn() -> Option<I>) -> Option<R>) -> R {
    loop {
        let rebuilds = lock().rebuilds;
        if let Some(result) = scan(&|| Some(lock()).filter(|index| index.rebuilds == rebuilds)) {
            return result;
        }
    }
}

/// The values of a label in no order, read from the series themselves; for a small selection.
fn values_of<I: Deref<Target = Index>>(lock: impl Fn() -> I, name: &str, series: &[SeriesId]) -> Vec<Arc<str>> {
    with_stable_ids(lock, |lock| {
        let (name, mut pairs, mut values) = (lock()?.pairs.name_id(name), Vec::new(), Vec::new());
        for some in series.chunks(LISTED_AT_ONCE) {
            let index = lock()?;
            let of_name = |pairs: &[PairId]| pairs.iter().copied().find(|&pair| Some(index.pairs.pair(pair).name) == name);
            pairs.extend(some.iter().filter_map(|&series| of_name(index.pair_list(series)?)));
        }
        pairs.sort_unstable();
        pairs.dedup();
        for some in pairs.chunks(LISTED_AT_ONCE) {
            let index = lock()?;
            values.extend(some.iter().map(|&pair| Arc::clone(&index.pairs.pair(pair).value)));
        }
        Some(values)
    })
}

impl Index {
    /// The first `limit` names of the labels that the selected series have, sorted.
    pub fn label_names<I: Deref<Target = Index>>(
        lock: impl Fn() -> I,
        matching: Option<SeriesSet>,
        start_ms: i64,
        end_ms: i64,
        limit: usize,
    ) -> Vec<Arc<str>> {
        let scope = lock().scope(matching, start_ms, end_ms);
        let names = with_stable_ids(lock, |lock| {
            let (count, mut names) = (lock()?.pairs.names().len(), Vec::new());
            for from in (0..count).step_by(LISTED_AT_ONCE) {
                let index = lock()?;
                let some = index.pairs.names()[from..].iter().take(LISTED_AT_ONCE);
                names.extend(
                    some.filter(|name| scope.as_ref().is_none_or(|scope| name.series.intersects(scope))).map(|name| Arc::clone(&name.text)),
                );
            }
            Some(names)
        });
        first_sorted(names, limit)
    }

    /// The first `limit` values of one label that the selected series have, sorted.
    pub fn label_values<I: Deref<Target = Index>>(
        lock: impl Fn() -> I,
        name: &str,
        matching: Option<SeriesSet>,
        start_ms: i64,
        end_ms: i64,
        limit: usize,
    ) -> Vec<Arc<str>> {
        let scope = lock().scope(matching, start_ms, end_ms);
        let (value_count, mut values) = (lock().value_count(name), Vec::new());
        // Reading one series' value costs about as much as checking one value's postings.
        if let Some(scope) = scope.as_ref().filter(|scope| scope.len() < value_count) {
            return first_sorted(values_of(lock, name, &scope.to_vec()), limit);
        }
        let mut cursor = ValueCursor::new(name);
        while !cursor.has_ended && values.len() < limit {
            cursor.advance(&lock(), LISTED_AT_ONCE, |value, posting| {
                if values.len() < limit && scope.as_ref().is_none_or(|scope| posting.intersects(scope)) {
                    values.push(Arc::clone(value));
                }
            });
        }
        values
    }

    /// As [`Self::label_values`] without a limit, each value with how many of the selected series have it.
    pub fn label_value_counts<I: Deref<Target = Index>>(
        lock: impl Fn() -> I,
        name: &str,
        matching: Option<SeriesSet>,
        start_ms: i64,
        end_ms: i64,
    ) -> Vec<(Arc<str>, u64)> {
        let scope = lock().scope(matching, start_ms, end_ms);
        let (mut cursor, mut counts) = (ValueCursor::new(name), Vec::new());
        while !cursor.has_ended {
            cursor.advance(&lock(), LISTED_AT_ONCE, |value, posting| {
                let series = scope.as_ref().map_or_else(|| posting.len(), |scope| posting.count_in(scope));
                counts.extend((series > 0).then(|| (Arc::clone(value), series as u64)));
            });
        }
        counts
    }

    fn value_count(&self, name: &str) -> usize {
        self.pairs.name_id(name).map_or(0, |name| self.pairs.name(name).values.len())
    }

    /// How many of the selected series were active in a day of the range.
    pub fn count(&self, matching: Option<SeriesSet>, start_ms: i64, end_ms: i64) -> u64 {
        self.scope(matching, start_ms, end_ms).map_or(u64::from(self.live()), |scope| scope.len() as u64)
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
