//! Selects series by label matchers.
//!
//! Equality matchers come first: the smallest of their postings is intersected with the others. Each further matcher then filters the
//! remaining series, which is far cheaper than building the union of its own postings. Slow regular expressions are run outside the index's
//! lock (`shard/matching.rs`).

use std::ops::RangeInclusive;
use std::sync::Arc;

use model::matcher::{MatchOp, Matcher, Shape};

use super::pairs::{NameId, PairId};
use super::{Index, day_of};
use crate::labels::SeriesId;
use crate::series_set::{Posting, SeriesSet};

/// Reading the labels of a series costs as much as intersecting this many postings with a few series, because of cache misses.
const PAIRS_PER_LOOK: usize = 4;

impl Index {
    /// The series that pass all matchers and were active in a day of `start_ms..=end_ms`.
    pub fn select_set(&self, matchers: &[Matcher], start_ms: i64, end_ms: i64) -> SeriesSet {
        let mut selected = self.matching(matchers);
        if let Some(active) = self.active_between(start_ms, end_ms).filter(|_| !selected.is_empty()) {
            selected.intersect_with(&active);
        }
        selected
    }

    /// The series that pass all matchers, whenever they were active. Empty once the matchers' deadline has passed.
    pub fn matching(&self, matchers: &[Matcher]) -> SeriesSet {
        if matchers.first().is_some_and(Matcher::is_overdue) {
            return SeriesSet::default();
        }
        let (equal, others): (Vec<&Matcher>, Vec<_>) =
            matchers.iter().partition(|matcher| matcher.op == MatchOp::Equal && !matcher.value.is_empty());
        let Some(postings) = self.postings(&equal) else { return SeriesSet::default() };
        let mut selected = intersection(postings).unwrap_or_else(|| SeriesSet::below(self.len()));
        selected.subtract(&self.removed);
        for matcher in others {
            if selected.is_empty() {
                break;
            }
            match self.pairs.name_id(&matcher.name) {
                Some(name) => selected = self.narrowed(&selected, matcher, name),
                None if matcher.matches("") => {}
                None => return SeriesSet::default(),
            }
        }
        selected
    }

    /// Every value that a label ever had, in no order.
    pub fn all_values(&self, name: &str) -> Vec<Arc<str>> {
        let pairs = self.pairs.name_id(name).map_or(&[][..], |name| &self.pairs.name(name).pairs);
        pairs.iter().map(|pair| Arc::clone(&self.pairs.pair(*pair).value)).collect()
    }

    /// The postings of these labels; `None` when no series ever had one of them.
    fn postings(&self, labels: &[&Matcher]) -> Option<Vec<&Posting>> {
        let posting = |label: &&Matcher| {
            let pair = self.pairs.pair_id(self.pairs.name_id(&label.name)?, &label.value)?;
            Some(&self.pairs.pair(pair).posting)
        };
        labels.iter().map(posting).collect()
    }

    /// Filters series by a matcher.
    fn narrowed(&self, series: &SeriesSet, matcher: &Matcher, name: NameId) -> SeriesSet {
        let mut labeled = series.clone();
        labeled.intersect_with(&self.pairs.name(name).series);
        let mut passing = SeriesSet::default();
        if matcher.matches("") {
            passing = series.clone();
            passing.subtract(&labeled);
        }
        if labeled.is_empty() {
            return passing;
        }
        let mut accepted = SeriesSet::default();
        match &*matcher.shape() {
            Shape::Everything | Shape::NonEmpty => accepted = labeled.clone(),
            _ => match self.accepted_pairs(matcher, name, labeled.len() * PAIRS_PER_LOOK) {
                Some(pairs) => pairs.iter().for_each(|pair| self.pairs.pair(*pair).posting.add_common(&labeled, &mut accepted)),
                None => accepted = self.accepted_series(&labeled, matcher, name),
            },
        }
        if !matcher.op.is_equal() {
            labeled.subtract(&accepted);
            accepted = labeled;
        }
        passing.unite_with(&accepted);
        passing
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
        let mut series = labeled.to_vec();
        series.retain(|&series| {
            let mut pairs = self.pair_list(series).unwrap_or_default().iter();
            pairs.find(|&&pair| self.pairs.pair(pair).name == name).is_some_and(|&pair| match before {
                Some((same, accepted)) if same == pair => accepted,
                _ => before.insert((pair, accepts(pair))).1,
            })
        });
        SeriesSet::of(&series)
    }

    /// As `select_set`, sorted as sealed chunks are: by metric, then by series number.
    pub fn select(&self, matchers: &[Matcher], start_ms: i64, end_ms: i64) -> Vec<SeriesId> {
        let mut series = self.select_set(matchers, start_ms, end_ms).to_vec();
        let metric_of = self.metrics();
        if !series.is_sorted_by_key(|&id| metric_of[id as usize]) {
            series.sort_by_key(|&id| (metric_of[id as usize], id));
        }
        series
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

    /// The pairs of `name` whose value is accepted (before any negation); none when more than `most` would have to be looked at.
    fn accepted_pairs(&self, matcher: &Matcher, name: NameId, most: usize) -> Option<Arc<Vec<PairId>>> {
        let mut pairs = Vec::new();
        match &*matcher.shape() {
            Shape::Literals(literals) if literals.len() > most => return None,
            Shape::Literals(literals) => pairs.extend(literals.iter().filter_map(|literal| self.pairs.pair_id(name, literal))),
            Shape::Prefixes(prefixes) => {
                let candidates = prefixes.iter().flat_map(|prefix| self.pairs.with_prefix(name, prefix));
                for (looked_at, (value, pair)) in candidates.enumerate() {
                    if looked_at == most {
                        return None;
                    }
                    if matcher.accepts(value) {
                        pairs.push(pair);
                    }
                }
            }
            Shape::Everything | Shape::NonEmpty | Shape::Opaque => {
                return Some(self.regexes.accepted(matcher, name, &self.pairs)).filter(|pairs| pairs.len() <= most);
            }
        }
        Some(Arc::new(pairs))
    }
}

/// `None` for no postings.
fn intersection(mut postings: Vec<&Posting>) -> Option<SeriesSet> {
    postings.sort_by_cached_key(|posting| posting.len());
    let (least, others) = postings.split_first()?;
    let mut series = least.to_set();
    others.iter().for_each(|posting| posting.narrow(&mut series));
    Some(series)
}
