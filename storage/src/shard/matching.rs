//! Evaluates a query's matchers without holding the index's lock for long: new series wait for that lock, and all other readers wait behind
//! them.
//!
//! Regular expressions come from clients, and one can take minutes over the values of a label. So they have a deadline under the lock. If
//! they miss it, or a single match could exceed it, they run without the lock on a copy of the values. The index is then read again with
//! the values that matched.

use std::time::{Duration, Instant};

use model::matcher::{Matcher, RegexDeadline};

use crate::index::Index;
use crate::shard::state::ShardState;

/// How long patterns may run under the lock. Their partial results are cached for the next query.
const LOCKED_TIME_MAX: Duration = Duration::from_millis(20);

impl ShardState {
    /// The result of `read` for these matchers. `read` may be called twice.
    pub(super) fn read_index<R>(&self, matchers: &[Matcher], read: impl Fn(&Index, &[Matcher]) -> R) -> R {
        Matcher::analyze(matchers);
        let has_many = Matcher::are_many(matchers);
        if !has_many && !matchers.iter().any(Matcher::runs_pattern) {
            return read(&self.series.index(), matchers);
        }
        if !has_many && !matchers[0].is_overdue() {
            let index = self.series.index();
            let deadline = RegexDeadline::new(Instant::now() + LOCKED_TIME_MAX, None, drop);
            let answer = read(&index, &Matcher::with_deadline(matchers, &deadline));
            if !deadline.is_missed() {
                return answer;
            }
        }
        let resolved = Matcher::without_patterns(matchers, |name| self.series.index().all_values(name));
        read(&self.series.index(), &resolved)
    }
}
