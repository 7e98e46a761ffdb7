//! Removing series of which no sample is left, of any age.
//!
//! Every replica has to remove the same series at the same place of the log, or the next new series would get different numbers. But replicas do not
//! drop old samples at the same moment, and the leader looks at its own. So it takes two entries:
//!
//! 1. *Announce*: these series are candidates from now on, under a token. Whatever is written to one of them later takes it off the list.
//! 2. The leader has applied the first entry, and looks again: also what was on its way before it has arrived now.
//! 3. *Remove*, with the token: the series that still have nothing go, if they are still candidates.
//!
//! A removed series keeps its number for ever, and its place on disk: a definition without labels. When the same labels come again they are a new series.
//!
//! Entries that define a removed series may come again after a crash, when the image is newer than the marker. Defined again, it would get another number than
//! on the other replicas. So the image says up to which entry of the log it is complete (`AppliedState::index`), and entries up to there are not applied.

use crate::batch::SeriesRemoval;
use crate::labels::HashKey;
use crate::series_set::SeriesSet;
use crate::shard::applied::Removals;
use crate::shard::state::ShardState;

impl ShardState {
    /// Applies a step of a removal. The caller has seen that the entry is not in the image.
    pub fn remove_series(&self, removal: &SeriesRemoval, key: &HashKey, removals: &mut Removals) -> SeriesSet {
        match removal {
            SeriesRemoval::Announce { token, series } => {
                // Told twice, it must not bring back who was written to meanwhile.
                if removals.token != *token {
                    removals.token = *token;
                    removals.candidates = SeriesSet::of(series);
                    removals.candidates.truncate(self.series.count());
                    removals.candidates.subtract(self.series.index().removed());
                }
                SeriesSet::default()
            }
            SeriesRemoval::Remove { token, series } if removals.token == *token => {
                let mut gone = std::mem::take(&mut removals.candidates);
                gone.intersect_with(&SeriesSet::of(series));
                self.head.remove_series(&gone);
                self.series.remove(&gone, key);
                gone
            }
            SeriesRemoval::Remove { .. } => SeriesSet::default(),
        }
    }
}
