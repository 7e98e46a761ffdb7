//! Caches the labels of a target's series between scrapes, in the form that the write path needs.
//!
//! Nearly all series have the target's labels, so these are stored once.

use std::sync::{Arc, Weak};

use formats::columns::{KeptLabels, SampleColumns};
use formats::decode_error::DecodeError;
use model::labels::LabelSet;
use scraping::scrape_target::ScrapeState;

use crate::fairness::{BudgetExceeded, Lease, Share};

/// Unused keys are compacted once they exceed the used ones by this much.
const UNUSED_MIN: usize = 256;
const UNUSED_BYTES_MIN: usize = 1 << 20;

/// The labels of one target's series. A series is identified by its index.
#[derive(Debug, Default)]
pub struct SeriesKeys {
    /// Shared with writes in flight.
    labels: Arc<KeptLabels>,
    /// See [`Self::lease`].
    lease: Weak<Lease>,
    /// The size of the keys after the last compaction.
    tidy_bytes: usize,
}

impl SeriesKeys {
    pub fn new(target: &LabelSet) -> SeriesKeys {
        SeriesKeys::of(KeptLabels::new(target.iter()))
    }

    fn of(labels: KeptLabels) -> SeriesKeys {
        SeriesKeys { tidy_bytes: labels.bytes(), labels: Arc::new(labels), lease: Weak::new() }
    }

    /// Only these series, with the indexes 0, 1, and so on.
    pub fn subset(&self, series: impl Iterator<Item = u32>) -> SeriesKeys {
        let mut labels = self.labels.without_series();
        for series in series {
            labels.add_from(&self.labels, series);
        }
        SeriesKeys::of(labels)
    }

    /// What columns must hold until they are written: they keep all current labels alive, and one new series makes a copy.
    /// Scrapes with the same labels share one lease.
    pub fn lease(&mut self, share: &Arc<Share>) -> Result<Arc<Lease>, BudgetExceeded> {
        if let Some(lease) = self.lease.upgrade() {
            return Ok(lease);
        }
        let mut lease = share.lease();
        lease.grow(self.bytes())?;
        let lease = Arc::new(lease);
        self.lease = Arc::downgrade(&lease);
        Ok(lease)
    }

    /// Adds a series and returns its index.
    pub fn add(&mut self, target: &LabelSet, labels: &LabelSet) -> u32 {
        let has_common = target.iter().all(|(name, value)| labels.get(name) == value);
        self.lease = Weak::new();
        Arc::make_mut(&mut self.labels).add(labels.iter().filter(|(name, _)| !has_common || !target.contains(name)), has_common)
    }

    /// Begins a series in the columns.
    pub fn begin(&self, series: u32, columns: &mut SampleColumns) -> Result<(), DecodeError> {
        columns.begin_kept_series(&self.labels, series)
    }

    pub fn labels(&self) -> &Arc<KeptLabels> {
        &self.labels
    }

    pub fn bytes(&self) -> usize {
        self.labels.bytes()
    }

    /// Drops unused series if there are many. This invalidates all indexes except those in `state`.
    pub fn tidy(&mut self, state: &mut ScrapeState<u32>) {
        // A few long keys can outweigh all others, so bytes count as well.
        let is_swollen = self.labels.bytes() > 2 * self.tidy_bytes + UNUSED_BYTES_MIN;
        if self.labels.series_count() <= 2 * state.series_count() + UNUSED_MIN && !is_swollen {
            return;
        }
        let mut labels = self.labels.without_series();
        state.rename(|series| labels.add_from(&self.labels, series));
        *self = SeriesKeys::of(labels);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> LabelSet {
        pairs.iter().copied().collect()
    }

    #[test]
    fn series_come_back_with_all_their_labels() {
        let target = labels(&[("instance", "h:1"), ("job", "j")]);
        let series = [
            labels(&[("__name__", "a"), ("instance", "h:1"), ("job", "j"), ("x", "1")]),
            labels(&[("__name__", "a"), ("instance", "other"), ("job", "j")]),
            labels(&[("__name__", "b")]),
        ];
        let mut keys = SeriesKeys::new(&target);
        let mut columns = SampleColumns::new();
        for (place, series) in series.iter().enumerate() {
            assert_eq!(keys.add(&target, series), place as u32);
        }
        for place in [2, 0, 1] {
            keys.begin(place, &mut columns).expect("few");
            columns.push_sample(1, 2.0);
        }
        for (staged, place) in [2, 0, 1].into_iter().enumerate() {
            let mut pairs = Vec::new();
            columns.labels(&[], staged, &mut pairs).expect("valid");
            assert_eq!(pairs, series[place].iter().collect::<Vec<_>>());
        }
    }
}
