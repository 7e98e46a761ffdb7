//! Evaluates a query's matchers without holding the index's lock for long: new series wait for that lock, and all other readers wait behind
//! them.
//!
//! Matchers come from clients. A regular expression can take minutes over the values of a label, and each of many matchers can visit the
//! postings of all series. So they have a deadline under the lock. If they miss it, or a single match could exceed it, the patterns run
//! without the lock on a few values at a time, and then the postings of those that matched are read.

use std::time::{Duration, Instant};

use std::sync::Arc;

use model::labels::Labels;
use model::matcher::{Matcher, RegexDeadline};

use crate::exemplar::Exemplar;
use crate::index::{day_of, matching_in_steps};
use crate::labels::SeriesId;
use crate::series_set::SeriesSet;
use crate::shard::state::ShardState;

/// How long matchers may run under the lock. The partial results of patterns are cached for the next query.
const LOCKED_TIME_MAX: Duration = Duration::from_millis(20);

impl ShardState {
    /// See [`crate::Shard::exemplars`].
    pub fn matching_exemplars(
        self: Arc<Self>,
        selectors: &[Vec<Matcher>],
        start_ms: i64,
        end_ms: i64,
    ) -> impl Iterator<Item = (Labels, Vec<Arc<Exemplar>>)> + use<> {
        let mut selected = SeriesSet::default();
        selectors.iter().for_each(|matchers| selected.unite_with(&self.matching(matchers)));
        let found: Vec<(SeriesId, Vec<Arc<Exemplar>>)> = {
            let known = self.exemplars.lock();
            let series = known.exemplars.series().filter(|series| selected.contains(*series));
            series.map(|series| (series, known.exemplars.of_series(series, start_ms, end_ms).cloned().collect())).collect()
        };
        found.into_iter().filter(|(_, exemplars)| !exemplars.is_empty()).filter_map(move |(series, exemplars)| {
            let index = self.series.index();
            if index.removed().contains(series) { None } else { index.labels(series).map(|labels| (labels, exemplars)) }
        })
    }

    /// See [`crate::Shard::count`].
    pub(super) fn count_matching(&self, matchers: &[Matcher], start_ms: i64, end_ms: i64) -> u64 {
        let matching = self.matching_if_any(matchers);
        self.series.index().count(matching, start_ms, end_ms)
    }

    /// See [`crate::Shard::count_with_new`].
    pub(super) fn count_with_new(&self, matchers: &[Matcher], start_ms: i64, end_ms: i64) -> u64 {
        let (day, first_new) = *self.first_new_series.lock();
        let (mut older, is_current) = (self.matching(matchers), day.is_none_or(|day| day >= day_of(start_ms)));
        let mut new = older.clone();
        older.truncate(if is_current { first_new } else { self.series.count() });
        new.subtract(&older);
        let index = self.series.index();
        // Few series are new and not active, so all days are rarely read.
        let active = index.active_of(new.clone(), start_ms, end_ms);
        new.subtract(&active);
        active.len() as u64 + index.count(Some(older), start_ms, end_ms) + index.count(Some(new), i64::MIN, i64::MAX)
    }

    /// Notes the present day, for [`Self::count_with_new`].
    pub fn record_day(&self, day: i64) {
        let count = self.series.count();
        let (before, first_new) = &mut *self.first_new_series.lock();
        if before.replace(day).is_some_and(|before| before != day) {
            *first_new = count;
        }
    }

    /// `None` if there is no matcher.
    pub(super) fn matching_if_any(&self, matchers: &[Matcher]) -> Option<SeriesSet> {
        (!matchers.is_empty()).then(|| self.matching(matchers))
    }

    /// See [`crate::index::Index::matching`].
    pub(super) fn matching(&self, matchers: &[Matcher]) -> SeriesSet {
        Matcher::analyze(matchers);
        if matchers.first().is_some_and(Matcher::is_overdue) {
            return SeriesSet::default();
        }
        if !Matcher::are_many(matchers) {
            let index = self.series.index();
            let deadline = RegexDeadline::new(Instant::now() + LOCKED_TIME_MAX, None, drop);
            let selected = index.matching(&Matcher::with_deadline(matchers, &deadline));
            if !deadline.is_missed() {
                return selected;
            }
        }
        matching_in_steps(matchers, || self.series.index())
    }
}
