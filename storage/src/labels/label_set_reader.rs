//! Reads consecutive label sets, and checks that they are exactly canonical.
//!
//! Series that are created together share most of their labels. So each label is first compared with the one at the same position of the
//! previous set, and is decoded and checked only if it differs.

use std::ops::Range;

use super::{LABELS_MAX, first};
use crate::encoding::varint;
use crate::error::{Error, LabelError, Result};

const FORMAT: &str = "label set";

/// A label, compared with the one at its position in the previous set.
pub(crate) enum ComparedLabel<'a> {
    Same,
    SameName { value: &'a str },
    Other { name: &'a str, value: &'a str },
}

/// Reads label sets, remembering the previous one.
#[derive(Default)]
pub(crate) struct LabelSetReader {
    /// The previous set, and the positions of its labels.
    before: Vec<u8>,
    places_before: Vec<LabelRanges>,
    places: Vec<LabelRanges>,
}

#[derive(Clone)]
struct LabelRanges {
    label: Range<usize>,
    name: Range<usize>,
}

impl LabelSetReader {
    /// Passes the labels of the next set to `each`, from position 0 on. Errors: the bytes are not canonical; the next set is then compared
    /// with the last valid one.
    pub fn read(&mut self, canonical: &[u8], mut each: impl FnMut(usize, ComparedLabel<'_>)) -> Result<()> {
        if canonical.is_empty() {
            return Err(Error::Labels(LabelError::Empty));
        }
        self.places.clear();
        let (mut at, mut is_known_before) = (0, false);
        while at < canonical.len() {
            let position = self.places.len();
            let other = self.places_before.get(position);
            let known = other.filter(|known| canonical[at..].starts_with(&self.before[known.label.clone()]));
            let (place, label) = match known {
                Some(known) => {
                    let name = at + known.name.start - known.label.start..at + known.name.end - known.label.start;
                    (LabelRanges { label: at..at + known.label.len(), name }, ComparedLabel::Same)
                }
                None => {
                    let (name, value, length) = first(&canonical[at..])?;
                    let start = at + varint::len(name.len() as u64);
                    let is_same_name = other.is_some_and(|other| self.before[other.name.clone()] == *name.as_bytes());
                    let label = if is_same_name { ComparedLabel::SameName { value } } else { ComparedLabel::Other { name, value } };
                    (LabelRanges { label: at..at + length, name: start..start + name.len() }, label)
                }
            };
            // Two neighbours that were both in the previous set are in order.
            let is_in_order = is_known_before && known.is_some()
                || self.places.last().is_none_or(|last| canonical[last.name.clone()] < canonical[place.name.clone()]);
            if !is_in_order || position == LABELS_MAX {
                return Err(Error::Corrupt { what: FORMAT, detail: "not in canonical order, or too many labels" });
            }
            is_known_before = known.is_some();
            at = place.label.end;
            self.places.push(place);
            each(position, label);
        }
        self.before.clear();
        self.before.extend_from_slice(canonical);
        std::mem::swap(&mut self.places, &mut self.places_before);
        Ok(())
    }
}
