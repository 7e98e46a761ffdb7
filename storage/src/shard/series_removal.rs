//! Removes series that have neither samples nor rollups.
//!
//! Every replica has to remove the same series at the same log position, or the next new series would get different numbers. But replicas
//! expire samples at different moments, and the leader sees only its own. So it takes two entries:
//!
//! 1. *Announce*: these series are candidates from now on, under a token. Any later write to one of them takes it off the list.
//! 2. The leader applies the first entry and checks again, since writes that were in flight before it have arrived by now.
//! 3. *Remove*, with the token: the series that are still empty are removed if they are still candidates.
//!
//! A removed series keeps its number for ever, and a definition without labels on disk. If the same labels return, they are a new series.
//!
//! When the image is newer than the marker, a restart may replay an entry that defines a removed series, which would then get another
//! number than on the other replicas. So the image records its last entry (`AppliedState::index`), and entries up to it are not applied.

use crate::batch::SeriesRemoval;
use crate::labels::{HashKey, SeriesId};
use crate::series_set::SeriesSet;
use crate::shard::applied::Removals;
use crate::shard::state::ShardState;

/// Limit on the labels of the series in one removal, which hashes them while the index is locked.
const LABEL_BYTES_MAX: usize = 16 << 20;

impl ShardState {
    /// See [`crate::Shard::series_without_samples`].
    pub fn removable_series(&self, among: Option<&[SeriesId]>, limit: usize) -> Vec<SeriesId> {
        let index = self.series.index();
        let mut inactive = index.inactive();
        if let Some(among) = among {
            inactive.intersect_with(&SeriesSet::of(among));
        }
        let mut label_bytes = 0;
        let fits = |series: &SeriesId| {
            label_bytes += index.label_bytes(*series);
            label_bytes <= LABEL_BYTES_MAX
        };
        inactive.to_vec().into_iter().take(limit).take_while(fits).collect()
    }

    /// Applies a step of a removal. The caller has checked that the entry is not in the image.
    pub fn remove_series(&self, removal: &SeriesRemoval, key: &HashKey, removals: &mut Removals) -> SeriesSet {
        match removal {
            SeriesRemoval::Announce { token, series } => {
                // A repeated announcement must not make series candidates again that were written to meanwhile.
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
