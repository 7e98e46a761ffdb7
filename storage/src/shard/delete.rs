//! Applies a deletion: a time range of some series.
//!
//! It removes what was written earlier in the log and does not affect later writes; see `tombstones` for how.

use model::matcher::Matcher;

use crate::batch::Deletion;
use crate::index::matching_in_steps;
use crate::series_set::SeriesSet;
use crate::shard::state::ShardState;
use crate::waiting::block_in_place;

impl ShardState {
    /// Applies one deletion and returns the matching series. No freeze may run concurrently.
    pub fn delete(&self, deletion: &Deletion) -> SeriesSet {
        // A small entry can select every series.
        block_in_place(|| self.delete_matching(deletion))
    }

    fn delete_matching(&self, deletion: &Deletion) -> SeriesSet {
        let (start_ms, end_ms) = (deletion.start_ms, deletion.end_ms);
        Matcher::analyze(&deletion.matchers);
        // Include inactive series: the loaded activity may be newer than this entry, while replay has restored their samples.
        let series = match Deletion::may_be_slow(&deletion.matchers) {
            // As in the query with which the deletion was tried first. Both ways select the same series.
            true => matching_in_steps(&deletion.matchers, || self.series.index()),
            false => self.series.index().matching(&deletion.matchers),
        };
        if series.is_empty() || start_ms > end_ms {
            return SeriesSet::default();
        }
        let bound = u64::from(self.seals.given());
        // Sealed samples are hidden first, so that no reader sees a value that a deleted one had replaced.
        self.tables.hide(series.clone(), start_ms, end_ms, bound);
        self.head.remove(&series, start_ms, end_ms);
        let days = self.series.index_mut().clear_active(&series, start_ms, end_ms);
        {
            let mut unsaved = self.unsaved.lock();
            unsaved.days.extend(days);
            unsaved.tombstones = true;
        }
        self.forget_tombstones();
        series
    }
}
