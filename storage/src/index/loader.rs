//! Builds the index from the series on disk, ten million of them in a few seconds. Postings are built in large parts.

use super::Index;
use super::definitions::Segment;
use super::pairs::{PairId, PostingsLoader};
use crate::labels::{self, SeriesHash, SeriesId};

/// Labels that a series has, roughly.
const LABELS_EXPECTED: usize = 8;
/// A label of a segment that has not been seen in a series yet.
const UNKNOWN_PAIR: PairId = PairId::MAX;

/// An index that is being loaded.
pub(crate) struct IndexLoader {
    index: Index,
    postings: PostingsLoader,
    /// By metric number: whether a series of it was loaded.
    known_metrics: Vec<bool>,
    /// The pair of each label of the current segment.
    pairs: Vec<PairId>,
}

impl IndexLoader {
    /// Begins an index of about this many series.
    pub fn with_capacity(series: usize) -> Self {
        let mut loader =
            Self { index: Index::default(), postings: PostingsLoader::default(), known_metrics: Vec::new(), pairs: Vec::new() };
        loader.index.ends.reserve(series);
        loader.index.metric_of.reserve(series);
        loader.index.lists.reserve(series * LABELS_EXPECTED);
        loader
    }

    /// How many series there are by now; also the next one's number.
    pub fn len(&self) -> u32 {
        self.index.len()
    }

    /// Adds the series of a segment, and calls `each` with those that were not removed. Those in `is_removed` keep only their numbers, even
    /// if their labels are still stored.
    pub fn push(&mut self, segment: &Segment<'_>, is_removed: impl Fn(SeriesId) -> bool, mut each: impl FnMut(SeriesHash, SeriesId)) {
        let index = &mut self.index;
        self.pairs.clear();
        self.pairs.resize(segment.labels.len(), UNKNOWN_PAIR);
        for series in segment.series() {
            let number = index.len();
            if series.labels().len() == 0 || is_removed(number) {
                index.restore_removed(series.metric);
                self.postings.push(&mut index.pairs, &[]);
                continue;
            }
            let start = index.lists.len();
            for place in series.labels() {
                if self.pairs[place] == UNKNOWN_PAIR {
                    self.pairs[place] = index.intern(segment.labels[place], number);
                }
                index.lists.push(self.pairs[place]);
            }
            index.ends.push(index.lists.len() as u32);
            self.postings.push(&mut index.pairs, &index.lists[start..]);
            // A metric that was removed and came back has a new number; the last one counts.
            let metric = series.metric as usize;
            if self.known_metrics.get(metric) != Some(&true) {
                self.known_metrics.resize(self.known_metrics.len().max(metric + 1), false);
                self.known_metrics[metric] = true;
                if let Some(pair) = index.metric_pair(number) {
                    index.restore_metric(pair, series.metric);
                }
            }
            index.push_metric(series.metric);
            each(series.hash, number);
        }
    }

    /// The index, with its postings.
    pub fn finish(self) -> Index {
        let mut index = self.index;
        self.postings.finish(&mut index.pairs);
        index
    }
}

impl Index {
    fn intern(&mut self, label: &[u8], series: SeriesId) -> PairId {
        // Invariant: a segment's labels were checked when it was parsed.
        let (name, value) = labels::iter(label).next().expect("a canonical label");
        let name = self.pairs.intern_name(name);
        self.pairs.intern_value(name, value, series)
    }
}
