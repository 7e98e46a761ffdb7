//! Reads the index with the matchers of a query, without holding its lock for long: new series wait for that lock, and all readers behind
//! them.
//!
//! Patterns come from clients, and one can take minutes over the values of a label. So under the lock they have a deadline. When they miss
//! it, they run over a copy of the values without the lock, and the index is read again with the values that they accept.

use std::time::{Duration, Instant};

use crate::index::{Deadline, Index, SeriesMatcher};
use crate::shard::state::ShardState;

/// How long patterns may run under the lock. What they have found until then is remembered for the next query.
const LOCKED_TIME_MAX: Duration = Duration::from_millis(20);

impl ShardState {
    /// The answer of `read` for these matchers. It may be called twice.
    pub(super) fn read_index<R>(&self, matchers: &[SeriesMatcher], read: impl Fn(&Index, &[SeriesMatcher]) -> R) -> R {
        if !matchers.iter().any(SeriesMatcher::runs_pattern) {
            return read(&self.series.index(), matchers);
        }
        {
            let index = self.series.index();
            let deadline = Deadline::new(Instant::now() + LOCKED_TIME_MAX);
            let answer = read(&index, &matchers.iter().map(|matcher| matcher.with_deadline(&deadline)).collect::<Vec<_>>());
            if !deadline.is_missed() {
                return answer;
            }
        }
        let resolved = SeriesMatcher::without_patterns(matchers, |name| self.series.index().all_values(name));
        read(&self.series.index(), &resolved)
    }
}
