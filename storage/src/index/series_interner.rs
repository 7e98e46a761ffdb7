//! Interns the label pairs of consecutive series.
//!
//! Series that are created together share most of their labels. A label that the previous series had too is not looked up again, and its
//! posting gets all such series as one range when the label changes.

use model::labels::METRIC_NAME;

use super::pairs::{LabelPairs, NameId, PairId};
use crate::error::Result;
use crate::labels::{ComparedLabel, LabelSetReader, SeriesId};

/// Interns labels, remembering those of the previous series.
#[derive(Default)]
pub(super) struct SeriesInterner {
    reader: LabelSetReader,
    labels: Vec<InternedLabel>,
    labels_before: Vec<InternedLabel>,
    /// The number of the next series, while earlier ones have yet to be added to postings.
    open_end: Option<SeriesId>,
}

/// A label of the series that was read last.
#[derive(Clone, Copy)]
pub(super) struct InternedLabel {
    pub pair: PairId,
    pub is_metric: bool,
    name: NameId,
    /// The first series that has yet to be added to the posting of the name, and to that of the pair.
    name_since: SeriesId,
    pair_since: SeriesId,
}

impl SeriesInterner {
    /// Finds or makes the pairs of the next series. Errors: the bytes are not canonical.
    pub fn read(&mut self, pairs: &mut LabelPairs, canonical: &[u8], series: SeriesId) -> Result<&[InternedLabel]> {
        if self.open_end != Some(series) {
            self.finish(pairs);
            self.labels.iter_mut().for_each(|known| (known.name_since, known.pair_since) = (series, series));
        }
        self.open_end = Some(series + 1);
        std::mem::swap(&mut self.labels, &mut self.labels_before);
        self.labels.clear();
        let (labels, before) = (&mut self.labels, &self.labels_before);
        let read = self.reader.read(canonical, |position, label| {
            let same_place = before.get(position);
            let known = match (label, same_place) {
                (ComparedLabel::Same, Some(known)) => *known,
                (ComparedLabel::SameName { value }, Some(known)) => {
                    known.end_pair(pairs, series);
                    let (pair, pair_since) = intern(pairs, known.name, value, series);
                    InternedLabel { pair, pair_since, ..*known }
                }
                (ComparedLabel::Other { name: text, value }, _) => {
                    if let Some(known) = same_place {
                        known.end(pairs, series);
                    }
                    let name = pairs.intern_name(text);
                    let (pair, pair_since) = intern(pairs, name, value, series);
                    InternedLabel { pair, is_metric: text == METRIC_NAME, name, name_since: series, pair_since }
                }
                // Invariant: `reader` and `labels_before` hold the same previous series.
                (ComparedLabel::Same | ComparedLabel::SameName { .. }, None) => unreachable!("a label like one that was not there"),
            };
            labels.push(known);
        });
        before.iter().skip(labels.len()).for_each(|known| known.end(pairs, series));
        if let Err(error) = read {
            labels.iter().for_each(|known| known.end(pairs, series));
            *self = Self::default();
            return Err(error);
        }
        Ok(&self.labels)
    }

    /// Completes the postings.
    pub fn finish(&mut self, pairs: &mut LabelPairs) {
        if let Some(end) = self.open_end.take() {
            self.labels.iter().for_each(|known| known.end(pairs, end));
        }
    }
}

/// The pair, and the first series that its posting lacks.
fn intern(pairs: &mut LabelPairs, name: NameId, value: &str, series: SeriesId) -> (PairId, SeriesId) {
    let before = pairs.len();
    let pair = pairs.intern_value(name, value, series);
    // The posting of a new pair already contains this series.
    (pair, series + SeriesId::from(pairs.len() > before))
}

impl InternedLabel {
    /// Closes the label's range: no series from `end` on has it.
    fn end(&self, pairs: &mut LabelPairs, end: SeriesId) {
        pairs.add_to_name(self.name, self.name_since..end);
        self.end_pair(pairs, end);
    }

    fn end_pair(&self, pairs: &mut LabelPairs, end: SeriesId) {
        pairs.add_to_pair(self.pair, self.pair_since..end);
    }
}
