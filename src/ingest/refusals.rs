//! The rejected samples of one write, and the reasons. A request can have millions, so only a few messages per cause are kept and the rest
//! are counted.

use std::collections::BTreeMap;
use std::fmt;

pub use formats::columns::RefusalCause;

/// Reasons that are kept for each part and cause.
const REASONS_MAX: usize = 3;

/// All rejections of a write. A combined write has several parts, one per sender.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Refusals {
    /// The index of the first series of each part after the first.
    part_starts: Vec<usize>,
    groups: BTreeMap<(usize, RefusalCause), RefusalGroup>,
}

/// The rejections of one part for one cause.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RefusalGroup {
    pub samples: u64,
    /// The first distinct reasons; never empty.
    pub reasons: Vec<String>,
    /// The number of [`Refusals::add`] calls for this group.
    offered: usize,
}

/// Whether the sender gets an error. The other causes are warnings: the protocol or the settings call for that outcome.
pub fn is_error(cause: RefusalCause) -> bool {
    use RefusalCause::*;
    !matches!(cause, Replaced | Expired | Downsampled | InvalidExemplar | Warning)
}

impl Refusals {
    /// `part_starts`: the index of the first series of each part after the first, ascending.
    pub fn with_parts(part_starts: Vec<usize>) -> Refusals {
        Refusals { part_starts, groups: BTreeMap::new() }
    }

    /// Counts samples of the staged series with this number. `reason` is called only for the first few.
    pub fn add(&mut self, cause: RefusalCause, series: usize, samples: u64, reason: impl FnOnce() -> String) {
        let part = self.part_starts.partition_point(|start| *start <= series);
        let group = self.groups.entry((part, cause)).or_default();
        group.samples += samples;
        group.offered += 1;
        if group.offered <= REASONS_MAX {
            group.reasons.extend(Some(reason()).filter(|reason| !group.reasons.contains(reason)));
        }
    }

    /// Adds the rejections of a later write from the same sender.
    pub fn extend(&mut self, later: &Refusals) {
        for (_, cause, group) in later.groups() {
            for (at, reason) in group.reasons.iter().enumerate() {
                self.add(cause, 0, if at == 0 { group.samples } else { 0 }, || reason.clone());
            }
        }
    }

    /// All groups, with the index of their part.
    pub fn groups(&self) -> impl Iterator<Item = (usize, RefusalCause, &RefusalGroup)> {
        self.groups.iter().map(|((part, cause), group)| (*part, *cause, group))
    }

    /// Whether the write combines several senders.
    pub fn has_parts(&self) -> bool {
        !self.part_starts.is_empty()
    }

    pub fn has(&self, cause: RefusalCause) -> bool {
        self.groups().any(|(_, group_cause, _)| group_cause == cause)
    }

    /// Summarizes the rejections whose cause passes `is_wanted`; `None` if there are none.
    pub fn summary(&self, is_wanted: impl Fn(RefusalCause) -> bool) -> Option<RefusalSummary> {
        let groups = || self.groups().filter(|(_, cause, _)| is_wanted(*cause));
        let reasons: Vec<&str> = groups().flat_map(|(.., group)| &group.reasons).map(String::as_str).collect();
        let samples = groups().filter(|(_, cause, _)| *cause != RefusalCause::InvalidExemplar).map(|(.., group)| group.samples).sum();
        let more = if groups().any(|(.., group)| group.offered > REASONS_MAX) { "; and more" } else { "" };
        (!reasons.is_empty()).then(|| RefusalSummary { samples, reasons: reasons.join("; ") + more })
    }

    /// Summarizes the rejections for which the sender gets an error.
    pub fn errors(&self) -> Option<RefusalSummary> {
        self.summary(is_error)
    }
}

/// A summary of rejections, for a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusalSummary {
    pub samples: u64,
    pub reasons: String,
}

/// `2 samples are not stored: line 3: …`
impl fmt::Display for RefusalSummary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.samples {
            0 => out.write_str(&self.reasons),
            1 => write!(out, "1 sample is not stored: {}", self.reasons),
            samples => write!(out, "{samples} samples are not stored: {}", self.reasons),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_million_refusals_take_no_more_than_a_few() {
        let mut many = Refusals::default();
        (0..1_000_000).for_each(|at| many.add(RefusalCause::InvalidLabels, at, 1, || format!("reason {at}")));
        many.add(RefusalCause::TooOld, 0, 5, || "old".to_string());
        many.add(RefusalCause::Expired, 0, 7, || "expired".to_string());
        let errors = many.errors().expect("some");
        assert_eq!(errors.to_string(), "1000005 samples are not stored: reason 0; reason 1; reason 2; old; and more");
        assert_eq!(many.summary(|cause| !is_error(cause)).map(|warnings| warnings.samples), Some(7));
        assert_eq!(many.summary(|cause| cause == RefusalCause::Conflict), None);
    }

    #[test]
    fn each_part_of_a_joint_write_has_its_own_refusals() {
        let mut refusals = Refusals::with_parts(vec![2, 2, 5]);
        [0, 1, 2, 4, 5].into_iter().for_each(|series| refusals.add(RefusalCause::SeriesLimit, series, 1, String::new));
        assert_eq!(refusals.groups().map(|(part, _, group)| (part, group.samples)).collect::<Vec<_>>(), [(0, 2), (2, 2), (3, 1)]);
    }
}
