//! Selects series by label matchers.
//!
//! Equality matchers come first: the smallest of their postings is intersected with the others. Each further matcher then filters the
//! remaining series, which is far cheaper than building the union of its own postings. These filters stop at the matchers' deadline, because
//! the caller holds the index's lock (`shard/matching.rs`).
//!
//! Patterns come last, in their order, and only a value of a remaining series can make a query miss its deadline at once. Otherwise its
//! error would tell a tenant about the values of other tenants.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Deref, RangeInclusive};
use std::sync::Arc;

use model::matcher::{MatchOp, Matcher, Shape};

use super::pairs::{NameId, PairId};
use super::{Index, day_of};
use crate::labels::SeriesId;
use crate::series_set::{Posting, SeriesSet};

/// Reading the labels of a series costs as much as intersecting this many postings with a few series, because of cache misses.
const PAIRS_PER_LOOK: usize = 4;
/// If a label has this many values for each remaining series, a pattern is tried only on theirs, and its result is not cached.
const VALUES_PER_SERIES_MAX: usize = 64;
/// Label values, or series, that are looked at between two checks of a deadline: a few milliseconds at most.
const VALUES_AT_ONCE: usize = 128;
/// A match without checkpoints of its own takes up to a millisecond.
const MATCHES_PER_CHECKPOINT: usize = 16;
/// If a selector has dozens of patterns, only this many run in order; a proxy's come first. The rest are grouped by label name.
const PATTERNS_IN_ORDER: usize = 4;
/// Likewise, this many of hundreds of other matchers run first.
const PLAIN_FIRST: usize = 16;

impl Index {
    /// Those of the series that were active in a day of `start_ms..=end_ms`.
    pub fn active_of(&self, mut series: SeriesSet, start_ms: i64, end_ms: i64) -> SeriesSet {
        if !series.is_empty()
            && let Some(active) = self.active_between(start_ms, end_ms)
        {
            series.intersect_with(&active);
        }
        series
    }

    /// The series that pass all matchers, whenever they were active. The result is invalid if the matchers' deadline was missed.
    pub fn matching(&self, matchers: &[Matcher]) -> SeriesSet {
        if matchers.first().is_some_and(Matcher::is_overdue) {
            return SeriesSet::default();
        }
        let (equal, mut others): (Vec<&Matcher>, Vec<_>) = matchers.iter().partition(|matcher| is_equality(matcher));
        others.sort_by_key(|matcher| matcher.runs_pattern());
        let Some(postings) = self.postings(&equal) else { return SeriesSet::default() };
        let mut selected = intersection(postings).unwrap_or_else(|| SeriesSet::below(self.len()));
        selected.subtract(&self.removed);
        for matcher in others {
            if selected.is_empty() || matcher.is_overdue() {
                return SeriesSet::default();
            }
            selected = self.narrowed(&selected, matcher, |labeled, name| self.accepted(labeled, matcher, name));
        }
        selected
    }

    /// Adds to `found` those of `series` whose label `name` has one of these values.
    fn add_with_values(&self, series: &SeriesSet, name: &str, values: &[Arc<str>], found: &mut SeriesSet) {
        let Some(name) = self.pairs.name_id(name) else { return };
        for pair in values.iter().filter_map(|value| self.pairs.pair_id(name, value)) {
            self.pairs.pair(pair).posting.add_common(series, found);
        }
    }

    /// Filters series by a matcher that runs no pattern. `found` are those with one of its literal values. Both sets may be older than the
    /// index.
    fn narrowed_to(&self, series: &SeriesSet, matcher: &Matcher, found: SeriesSet) -> SeriesSet {
        let is_list = matches!(*matcher.shape(), Shape::Literals(_));
        let mut passing = self.narrowed(series, matcher, |labeled, _| if is_list { found } else { labeled.clone() });
        passing.subtract(&self.removed);
        passing
    }

    /// The postings of these labels; `None` when no series ever had one of them.
    fn postings(&self, labels: &[&Matcher]) -> Option<Vec<&Posting>> {
        let posting = |label: &&Matcher| {
            let pair = self.pairs.pair_id(self.pairs.name_id(&label.name)?, &label.value)?;
            Some(&self.pairs.pair(pair).posting)
        };
        labels.iter().map(posting).collect()
    }

    /// Filters series by a matcher. `accept` gets those that have the label, and returns those whose value is accepted.
    fn narrowed(&self, series: &SeriesSet, matcher: &Matcher, accept: impl FnOnce(&SeriesSet, NameId) -> SeriesSet) -> SeriesSet {
        let mut passing = if matcher.matches("") { series.clone() } else { SeriesSet::default() };
        let Some(name) = self.pairs.name_id(&matcher.name) else { return passing };
        let mut labeled = series.clone();
        labeled.intersect_with(&self.pairs.name(name).series);
        if labeled.is_empty() {
            return passing;
        }
        passing.subtract(&labeled);
        let mut accepted = accept(&labeled, name);
        if !matcher.op.is_equal() {
            labeled.subtract(&accepted);
            accepted = labeled;
        }
        passing.unite_with(&accepted);
        passing
    }

    /// The series whose value of `name` is accepted, ignoring negation. All must have the label.
    fn accepted(&self, labeled: &SeriesSet, matcher: &Matcher, name: NameId) -> SeriesSet {
        if matches!(*matcher.shape(), Shape::Everything | Shape::NonEmpty) {
            return labeled.clone();
        }
        let Some(pairs) = self.accepted_pairs(matcher, name, labeled) else {
            return self.accepted_series(labeled, matcher, name);
        };
        let mut accepted = SeriesSet::default();
        until_overdue(pairs.iter(), matcher).for_each(|pair| self.pairs.pair(*pair).posting.add_common(labeled, &mut accepted));
        accepted
    }

    /// Filters a few series by reading their value of `name`, ignoring negation. All must have the label.
    fn accepted_series(&self, labeled: &SeriesSet, matcher: &Matcher, name: NameId) -> SeriesSet {
        let known = (*matcher.shape() == Shape::Opaque).then(|| self.regexes.accepted(matcher, name, &self.pairs));
        let accepts = |pair: PairId| match &known {
            Some(accepted) => accepted.binary_search(&pair).is_ok(),
            None => matcher.accepts(&self.pairs.pair(pair).value),
        };
        // Neighbours often have the same value.
        let mut before = None;
        let series = until_overdue(labeled.to_vec().into_iter(), matcher).filter(|&series| {
            self.pair_of(series, name).is_some_and(|pair| match before {
                Some((same, accepted)) if same == pair => accepted,
                _ => before.insert((pair, accepts(pair))).1,
            })
        });
        SeriesSet::of(&series.collect::<Vec<_>>())
    }

    fn pair_of(&self, series: SeriesId, name: NameId) -> Option<PairId> {
        self.pair_list(series)?.iter().copied().find(|&pair| self.pairs.pair(pair).name == name)
    }

    /// See [`VALUES_PER_SERIES_MAX`]. Otherwise one tenant's values would slow down the patterns of all.
    fn has_far_more_values(&self, name: NameId, series: &SeriesSet) -> bool {
        self.pairs.name(name).pairs.len() > series.len() * VALUES_PER_SERIES_MAX
    }

    /// As `active_of`, sorted as sealed chunks are: by metric, then by series number. Drops `index` before it sorts.
    pub fn select(index: impl Deref<Target = Index>, matching: SeriesSet, start_ms: i64, end_ms: i64) -> Vec<SeriesId> {
        let series = index.active_of(matching, start_ms, end_ms).to_vec();
        let metric_of = index.metrics();
        if series.is_sorted_by_key(|&id| metric_of[id as usize]) {
            return series;
        }
        let mut keyed = Vec::from_iter(series.into_iter().map(|id| (metric_of[id as usize], id)));
        drop(index);
        keyed.sort_by_key(|(metric, _)| *metric);
        keyed.iter().map(|(_, id)| *id).collect()
    }

    /// The series active on any day of the range; `None` when that is all of them.
    pub(super) fn active_between(&self, start_ms: i64, end_ms: i64) -> Option<SeriesSet> {
        let days: RangeInclusive<i64> = day_of(start_ms)..=day_of(end_ms);
        if days.is_empty() {
            return Some(SeriesSet::default());
        }
        let (Some(first), Some(last)) = (self.active.keys().next(), self.active.keys().next_back()) else {
            return self.has_inactive.then(SeriesSet::default);
        };
        let covers_all = start_ms == i64::MIN && end_ms == i64::MAX || days.contains(first) && days.contains(last);
        if covers_all && !self.has_inactive {
            return None;
        }
        let mut active = SeriesSet::default();
        self.active.range(days).for_each(|(_, set)| active.unite_with(set));
        Some(active)
    }

    /// Pairs of `name` whose value is accepted (before any negation), at least all of `labeled`; none if reading those series is quicker.
    fn accepted_pairs(&self, matcher: &Matcher, name: NameId, labeled: &SeriesSet) -> Option<Arc<Vec<PairId>>> {
        let (mut pairs, most) = (Vec::new(), labeled.len() * PAIRS_PER_LOOK);
        match &*matcher.shape() {
            Shape::Literals(literals) if literals.len() > most => return None,
            Shape::Literals(literals) => pairs.extend(literals.iter().filter_map(|literal| self.pairs.pair_id(name, literal))),
            Shape::Prefixes(prefixes) => {
                let candidates = prefixes.iter().flat_map(|prefix| self.pairs.with_prefix(name, prefix));
                for (looked_at, (value, pair)) in until_overdue(candidates, matcher).enumerate() {
                    if looked_at == most {
                        return None;
                    }
                    if self.pairs.pair(pair).posting.intersects(labeled) && matcher.accepts(value) {
                        pairs.push(pair);
                    }
                }
            }
            Shape::Opaque if self.has_far_more_values(name, labeled) => {
                let own = BTreeSet::from_iter(until_overdue(labeled.to_vec().into_iter(), matcher).filter_map(|id| self.pair_of(id, name)));
                pairs.extend(until_overdue(own.into_iter(), matcher).filter(|pair| matcher.accepts(&self.pairs.pair(*pair).value)));
            }
            Shape::Everything | Shape::NonEmpty | Shape::Opaque => {
                return Some(self.regexes.accepted(matcher, name, &self.pairs)).filter(|pairs| pairs.len() <= most);
            }
        }
        Some(Arc::new(pairs))
    }
}

/// As [`Index::matching`], but calls `lock` anew for each short step. Series that are added meanwhile may be left out.
pub fn matching_in_steps<I: Deref<Target = Index>>(matchers: &[Matcher], lock: impl Fn() -> I) -> SeriesSet {
    let (patterns, plain): (Vec<_>, Vec<_>) = matchers.iter().cloned().partition(Matcher::runs_pattern);
    let (first, rest) = plain.split_at(if Matcher::are_many(&plain) { PLAIN_FIRST } else { plain.len() });
    let (equal, others): (Vec<_>, Vec<_>) = first.iter().cloned().partition(is_equality);
    let selected = lock().matching(&equal);
    let mut selected = narrowed_by_values(narrowed_in_steps(selected, &others, &lock), rest, &lock);
    let (first, rest) = patterns.split_at(if Matcher::are_many(&patterns) { PATTERNS_IN_ORDER } else { patterns.len() });
    for some in first.chunks(1).chain([rest]) {
        selected = narrowed_by_values(selected, some, &lock);
    }
    selected
}

/// Filters series by trying their values without the lock. Each label's values are visited once, however many matchers it has, and only
/// a few are held at a time.
fn narrowed_by_values<I: Deref<Target = Index>>(mut selected: SeriesSet, matchers: &[Matcher], lock: impl Fn() -> I) -> SeriesSet {
    let mut by_name: BTreeMap<&str, Vec<&Matcher>> = BTreeMap::new();
    matchers.iter().for_each(|matcher| by_name.entry(&matcher.name).or_default().push(matcher));
    for (name, group) in by_name {
        if selected.is_empty() || group[0].is_overdue() {
            return SeriesSet::default();
        }
        let mut matches = 0_usize;
        let mut passes = |value: &str| {
            group.iter().all(|matcher| {
                matches += 1;
                if matches.is_multiple_of(MATCHES_PER_CHECKPOINT) {
                    matcher.checkpoint();
                }
                matcher.matches(value)
            })
        };
        selected.remove_runs();
        let mut passing = SeriesSet::default();
        visit_values(&selected, name, group[0], &lock, |values| {
            values.retain(|value| !group[0].is_overdue() && passes(value));
            if !values.is_empty() {
                lock().add_with_values(&selected, name, values, &mut passing);
            }
        });
        let passes_without_label = passes("");
        let index = lock();
        if passes_without_label {
            index.pairs.name_id(name).inspect(|name| selected.subtract(&index.pairs.name(*name).series));
            passing.unite_with(&selected);
        }
        passing.subtract(&index.removed);
        selected = passing;
    }
    selected
}

/// Calls `visit` without the lock for the values of a label that any of `series` has, a few at a time, until the deadline of `matcher`.
fn visit_values<I: Deref<Target = Index>>(
    series: &SeriesSet,
    name: &str,
    matcher: &Matcher,
    lock: impl Fn() -> I,
    mut visit: impl FnMut(&mut Vec<Arc<str>>),
) {
    let are_few = |index: I| index.pairs.name_id(name).is_some_and(|name| index.has_far_more_values(name, series));
    if are_few(lock()) {
        let mut seen = BTreeSet::new();
        for some in series.to_vec().chunks(VALUES_AT_ONCE).take_while(|_| !matcher.is_overdue()) {
            matcher.checkpoint();
            let index = lock();
            let pairs = some.iter().filter_map(|id| index.pair_of(*id, index.pairs.name_id(name)?));
            let mut values = Vec::from_iter(pairs.map(|pair| Arc::clone(&index.pairs.pair(pair).value)));
            drop(index);
            values.retain(|value| seen.insert(Arc::clone(value)));
            visit(&mut values);
        }
        return;
    }
    let (mut cursor, mut values) = (ValueCursor::new(name), Vec::new());
    while !cursor.has_ended && !matcher.is_overdue() {
        matcher.checkpoint();
        values.clear();
        cursor.advance(&lock(), VALUES_AT_ONCE, |value, posting| values.extend(posting.intersects(series).then(|| Arc::clone(value))));
        visit(&mut values);
    }
}

/// A position among the values of a label that stays valid while the index is unlocked. A [`NameId`] or a [`PairId`] does not: the index
/// may be rebuilt with other ids.
pub(super) struct ValueCursor<'a> {
    name: &'a str,
    after: Option<Arc<str>>,
    pub has_ended: bool,
}

impl<'a> ValueCursor<'a> {
    pub fn new(name: &'a str) -> Self {
        Self { name, after: None, has_ended: false }
    }

    /// Visits the next `count` values, in sorted order.
    pub fn advance(&mut self, index: &Index, count: usize, mut visit: impl FnMut(&Arc<str>, &Posting)) {
        let (mut last, mut visited) = (None, 0);
        if let Some(name) = index.pairs.name_id(self.name) {
            let from = self.after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            for (value, pair) in index.pairs.name(name).values.range::<str, _>((from, Bound::Unbounded)).take(count) {
                visit(value, &index.pairs.pair(*pair).posting);
                (last, visited) = (Some(value), visited + 1);
            }
        }
        (self.after, self.has_ended) = (last.cloned(), visited < count);
    }
}

/// Filters series by matchers that run no pattern.
fn narrowed_in_steps<I: Deref<Target = Index>>(mut selected: SeriesSet, matchers: &[Matcher], lock: impl Fn() -> I) -> SeriesSet {
    for matcher in matchers {
        let mut found = SeriesSet::default();
        if let Shape::Literals(literals) = &*matcher.shape() {
            for values in literals.chunks(VALUES_AT_ONCE) {
                matcher.checkpoint();
                if selected.is_empty() || matcher.is_overdue() {
                    return SeriesSet::default();
                }
                lock().add_with_values(&selected, &matcher.name, values, &mut found);
            }
        }
        selected = lock().narrowed_to(&selected, matcher, found);
    }
    selected
}

/// Whether the matcher selects the postings of one label.
fn is_equality(matcher: &Matcher) -> bool {
    matcher.op == MatchOp::Equal && !matcher.value.is_empty()
}

/// The items, until the matcher's deadline has passed.
fn until_overdue<T>(items: impl Iterator<Item = T>, matcher: &Matcher) -> impl Iterator<Item = T> {
    let is_due = |number: usize| number % VALUES_AT_ONCE == VALUES_AT_ONCE - 1;
    items.enumerate().take_while(move |(number, _)| !(is_due(*number) && matcher.is_overdue())).map(|(_, item)| item)
}

/// `None` for no postings.
fn intersection(mut postings: Vec<&Posting>) -> Option<SeriesSet> {
    postings.sort_by_cached_key(|posting| posting.len());
    let (least, others) = postings.split_first()?;
    let mut series = least.to_set();
    others.iter().for_each(|posting| posting.narrow(&mut series));
    Some(series)
}
