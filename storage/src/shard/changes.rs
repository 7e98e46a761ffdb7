//! Tracks the earliest time at which a shard's samples have changed since a given moment, so that cached results for older times stay
//! valid.
//!
//! Samples arrive nearly in time order, so one mark a minute is enough: each new one replaces those of its minute and of later ones.
//!
//! This is what lets the query cache return exactly what a full evaluation would (ARCHITECTURE.md, decision 13).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

const MINUTE_MS: i64 = 60_000;
/// Marks that are kept: a day and more.
const MARKS_MAX: usize = 2048;

/// A moment in the history of a shard's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeMark {
    /// Identifies the shard's content; it changes when the content is replaced, as by a snapshot.
    content: u64,
    changes: u64,
}

/// The recent changes of one shard.
pub(super) struct Changes {
    content: u64,
    marks: Mutex<Marks>,
}

#[derive(Default)]
struct Marks {
    changes: u64,
    /// Changes before this one are no longer known.
    forgotten: u64,
    /// (number of a change, earliest minute that it affected); both increase.
    minutes: VecDeque<(u64, i64)>,
}

impl Default for Changes {
    fn default() -> Self {
        static CONTENTS: AtomicU64 = AtomicU64::new(0);
        Self { content: CONTENTS.fetch_add(1, Ordering::Relaxed), marks: Mutex::default() }
    }
}

impl Changes {
    /// Call once readers can see a change, with the earliest time that it affects.
    pub fn note(&self, first_ms: i64) {
        let minute = first_ms.div_euclid(MINUTE_MS);
        let mut marks = self.marks.lock();
        marks.changes += 1;
        while marks.minutes.back().is_some_and(|(_, later)| *later >= minute) {
            marks.minutes.pop_back();
        }
        let changes = marks.changes;
        marks.minutes.push_back((changes, minute));
        if marks.minutes.len() > MARKS_MAX
            && let Some((forgotten, _)) = marks.minutes.pop_front()
        {
            marks.forgotten = forgotten;
        }
    }

    /// The present moment.
    pub fn mark(&self) -> ChangeMark {
        ChangeMark { content: self.content, changes: self.marks.lock().changes }
    }

    /// The earliest time that may have changed since the mark; `None` if nothing has.
    pub fn since(&self, mark: ChangeMark) -> Option<i64> {
        let marks = self.marks.lock();
        if mark.content != self.content || mark.changes < marks.forgotten {
            return Some(i64::MIN);
        }
        let first = marks.minutes.partition_point(|(change, _)| *change <= mark.changes);
        marks.minutes.get(first).map(|(_, minute)| minute.saturating_mul(MINUTE_MS))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_first_change_behind_each_mark_is_known(times in prop::collection::vec(0..100_i64, 1..60)) {
            let changes = Changes::default();
            let mut marks = vec![changes.mark()];
            for minute in &times {
                changes.note(minute * MINUTE_MS + 59_999);
                marks.push(changes.mark());
            }
            for (at, mark) in marks.into_iter().enumerate() {
                prop_assert_eq!(changes.since(mark), times[at..].iter().min().map(|minute| minute * MINUTE_MS));
            }
        }
    }

    #[test]
    fn what_is_forgotten_counts_as_changed() {
        let changes = Changes::default();
        let first = changes.mark();
        (0..=MARKS_MAX as i64).for_each(|minute| changes.note(minute * MINUTE_MS));
        assert_eq!(changes.since(first), Some(i64::MIN));
        assert_eq!(changes.since(Changes::default().mark()), Some(i64::MIN), "another content");
        assert_eq!(changes.since(changes.mark()), None);
    }
}
