//! Caches the labels of a target's series between scrapes, in the form that the write path needs.
//!
//! Nearly all series have the target's labels, so these are stored once.

use std::sync::Arc;

use formats::columns::{KeptLabels, KeyForm, SampleColumns};
use formats::decode_error::DecodeError;
use formats::label_forms::push_pair;
use scraping::labels::MutableLabels;
use scraping::scrape_target::ScrapeState;

/// Unused keys are compacted once they exceed the used ones by this much.
const UNUSED_MIN: usize = 256;
const UNUSED_BYTES_MIN: usize = 1 << 20;

/// The labels of one target's series. A series is identified by its index.
#[derive(Debug, Default)]
pub struct SeriesKeys {
    /// Shared with writes in flight.
    labels: Arc<KeptLabels>,
    ranges: Vec<KeyRange>,
    /// The size of the keys after the last compaction.
    tidy_bytes: usize,
}

#[derive(Clone, Copy, Debug)]
struct KeyRange {
    start: u32,
    end: u32,
    /// Whether the series also has the target's labels.
    has_common: bool,
}

impl SeriesKeys {
    pub fn new(target: &MutableLabels) -> SeriesKeys {
        let mut common = Vec::new();
        target.iter().for_each(|(name, value)| push_pair(&mut common, name.as_bytes(), value.as_bytes()));
        SeriesKeys { labels: Arc::new(KeptLabels { common, own: Vec::new(), seed: rand::random() }), ranges: Vec::new(), tidy_bytes: 0 }
    }

    /// Adds a series and returns its index.
    pub fn add(&mut self, target: &MutableLabels, labels: &MutableLabels) -> u32 {
        let has_common = target.iter().all(|(name, value)| labels.get(name) == value);
        let own = &mut Arc::make_mut(&mut self.labels).own;
        let start = own.len() as u32;
        for (name, value) in labels.iter().filter(|(name, _)| !has_common || !target.contains(name)) {
            push_pair(own, name.as_bytes(), value.as_bytes());
        }
        let end = own.len() as u32;
        self.push(KeyRange { start, end, has_common })
    }

    fn push(&mut self, place: KeyRange) -> u32 {
        self.ranges.push(place);
        self.ranges.len() as u32 - 1
    }

    /// Begins a series in the columns.
    #[inline]
    pub fn begin(&self, series: u32, columns: &mut SampleColumns) -> Result<(), DecodeError> {
        let place = self.ranges[series as usize];
        let form = if place.has_common { KeyForm::KeptWithCommon } else { KeyForm::Kept };
        columns.begin_kept_series(form, &self.labels, place.start..place.end)
    }

    /// Drops unused series if there are many. This invalidates all indexes except those in `state`.
    pub fn tidy(&mut self, state: &mut ScrapeState<u32>) {
        // A few long keys can outweigh all others, so bytes count as well.
        let is_swollen = self.labels.own.len() > 2 * self.tidy_bytes + UNUSED_BYTES_MIN;
        if self.ranges.len() <= 2 * state.series_count() + UNUSED_MIN && !is_swollen {
            return;
        }
        let old = std::mem::take(self);
        let mut labels = KeptLabels { common: old.labels.common.clone(), own: Vec::new(), seed: old.labels.seed };
        state.rename(|series| {
            let place = old.ranges[series as usize];
            let start = labels.own.len() as u32;
            labels.own.extend_from_slice(&old.labels.own[place.start as usize..place.end as usize]);
            self.push(KeyRange { start, end: labels.own.len() as u32, has_common: place.has_common })
        });
        self.tidy_bytes = labels.own.len();
        self.labels = Arc::new(labels);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> MutableLabels {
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
