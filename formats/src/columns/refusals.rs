//! The samples that a decoder rejects, and how a staged series is described in an error message.

use std::fmt::Write;

use model::labels::METRIC_NAME;
use model::time_text::rfc3339;

use super::SampleColumns;
use crate::decode_error::{DecodeError, excerpt};
use crate::number::value_text;
use crate::request_limits::{REFUSED_LISTED_MAX, SERIES_MAX};
use crate::staged::{KeyForm, RefusalCause, RefusedSeries};

/// Labels of a series are shown until its text has this length.
const DESCRIPTION_BYTES_MAX: usize = 400;

/// The size of the columns before a line or element, so that it can be rolled back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Checkpoint {
    series: usize,
    samples: usize,
    arena: usize,
}

impl SampleColumns {
    /// Records that `samples` samples are rejected. `reason` is not called if [`REFUSED_LISTED_MAX`] entries exist and one has the same
    /// cause; that entry then counts these samples too.
    pub fn refuse(&mut self, cause: RefusalCause, samples: usize, reason: impl FnOnce() -> String) {
        self.refusal_count += 1;
        let is_full = !self.wants_reason(cause);
        match self.refused.iter_mut().rev().take_while(|_| is_full).find(|listed| listed.cause == cause) {
            Some(last) => last.samples += samples,
            None => self.refused.push(RefusedSeries { cause, samples, reason: reason() }),
        }
    }

    /// Whether [`Self::refuse`] would keep another reason of this cause.
    pub fn wants_reason(&self, cause: RefusalCause) -> bool {
        self.refused.len() < REFUSED_LISTED_MAX || self.refused.iter().rev().all(|listed| listed.cause != cause)
    }

    /// Records a malformed line or element. Fails if there are more of them than a request may have series.
    pub fn refuse_malformed(&mut self, samples: usize, reason: impl FnOnce() -> String) -> Result<(), DecodeError> {
        self.refuse(RefusalCause::Malformed, samples, reason);
        self.check_refusals()
    }

    /// Counts a refusal that is reported with others, by one later [`Self::refuse`].
    pub(crate) fn count_refusal(&mut self) -> Result<(), DecodeError> {
        self.refusal_count += 1;
        self.check_refusals()
    }

    /// Fails if series and refusals together are more than a request may have series: refusals take no memory, but time. Also fails if
    /// what looked malformed was a lack of memory.
    pub(crate) fn check_refusals(&self) -> Result<(), DecodeError> {
        self.meter.check_refusal()?;
        if self.refusal_count + self.series.len() <= SERIES_MAX { Ok(()) } else { Err(DecodeError::TooManySeries(SERIES_MAX)) }
    }

    pub(crate) fn checkpoint(&self) -> Checkpoint {
        Checkpoint { series: self.series.len(), samples: self.timestamps.len(), arena: self.arena.len() }
    }

    /// Removes the series and samples staged since the checkpoint.
    pub(crate) fn roll_back(&mut self, checkpoint: Checkpoint) {
        self.series.truncate(checkpoint.series);
        self.rewind_samples(checkpoint.samples);
        self.rewind_arena(checkpoint.arena);
    }

    /// Removes the float samples at these ascending positions, all of which belong to the last series.
    pub(crate) fn remove_floats(&mut self, positions: &[usize]) {
        let Some(&first) = positions.first() else { return };
        let mut end = first;
        for sample in (first..self.values.len()).filter(|sample| positions.binary_search(sample).is_err()) {
            (self.timestamps[end], self.values[end]) = (self.timestamps[sample], self.values[sample]);
            end += 1;
        }
        self.timestamps.truncate(end);
        self.values.truncate(end);
        for staged in self.staged.iter_mut().rev().take_while(|staged| staged.sample as usize > first) {
            staged.sample -= positions.partition_point(|position| *position < staged.sample as usize) as u32;
        }
        self.drop_empty_series();
    }

    /// Removes the series begun last if it has no sample.
    pub fn drop_empty_series(&mut self) {
        let samples = self.timestamps.len();
        if self.series.pop_if(|last| last.first_sample as usize == samples).is_some() {
            let dropped = self.series.len();
            self.places.pop_if(|place| place.0 as usize == dropped);
        }
    }

    /// Records the position of the last series for error messages: the offset of its line in the body, or the number of its element.
    #[inline]
    pub fn remember_place(&mut self, place: usize) {
        self.places.push((self.series.len() as u32 - 1, place as u32));
    }

    fn place(&self, series: usize) -> Option<usize> {
        Some(self.places[self.places.binary_search_by_key(&(series as u32), |place| place.0).ok()?].1 as usize)
    }

    /// The line number, from 1, of a series in a text format. Scans the body.
    pub fn line(&self, body: &[u8], series: usize) -> Option<usize> {
        let place = match self.series[series] {
            _ if self.has_elements => return None,
            entry if entry.form == KeyForm::Text => entry.key_start as usize,
            _ => self.place(series)?,
        };
        Some(1 + body.get(..place)?.iter().filter(|&&byte| byte == b'\n').count())
    }

    /// `line 3: ` or `element 2: ` for a series of a format that has them, else nothing.
    pub fn describe_place(&self, body: &[u8], series: usize) -> String {
        match self.has_elements {
            true => format!("element {}: ", self.place(series).unwrap_or(series)),
            false => self.line(body, series).map_or_else(String::new, |line| format!("line {line}: ")),
        }
    }

    /// `name{label="value"}`, as far as the labels can be read; long ones are cut.
    pub fn describe_series(&self, body: &[u8], series: usize) -> String {
        let mut pairs = Vec::new();
        let is_whole = self.pairs(body, series, &mut pairs).is_ok();
        describe_labels(pairs, is_whole)
    }

    /// `name{label="value"} 17 at 2026-01-01T00:00:00Z`; only the series if `sample` is none of its samples.
    pub fn describe_sample(&self, body: &[u8], series: usize, sample: usize) -> String {
        let text = self.describe_series(body, series);
        if !self.samples(series).contains(&sample) {
            return text;
        }
        let value = if self.has_histograms(&(sample..sample + 1)) { "(a histogram)".to_string() } else { value_text(self.values[sample]) };
        format!("{text} {value} at {}", rfc3339(self.timestamps[sample]))
    }

    /// Exempts the last series from the series limits.
    pub fn exempt_from_limits(&mut self) {
        self.exempt.extend(self.series.len().checked_sub(1).map(|last| last as u32));
    }

    /// See [`Self::exempt_from_limits`].
    pub fn is_exempt_from_limits(&self, series: usize) -> bool {
        self.exempt.binary_search(&(series as u32)).is_ok()
    }
}

/// `name{label="value"}`, for a message. It ends in `…}` if it is cut, or if `pairs` are not all labels of the series.
pub fn describe_labels(mut pairs: Vec<(&str, &str)>, is_whole: bool) -> String {
    let name = pairs.iter().position(|(name, _)| *name == METRIC_NAME).map_or("", |at| pairs.remove(at).1);
    let mut text = excerpt(name.as_bytes()) + "{";
    let mut rest = pairs.iter();
    let mut separator = "";
    while text.len() < DESCRIPTION_BYTES_MAX
        && let Some((name, value)) = rest.next()
    {
        let _ = write!(text, "{separator}{}={:?}", excerpt(name.as_bytes()), excerpt(value.as_bytes()));
        separator = ", ";
    }
    text + if is_whole && rest.len() == 0 { "}" } else { "…}" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_beyond_the_list_are_counted_by_their_cause() {
        let mut columns = SampleColumns::new();
        (0..1000).for_each(|_| columns.refuse(RefusalCause::Malformed, 2, String::new));
        (0..10).for_each(|_| columns.refuse(RefusalCause::InvalidValue, 1, String::new));
        let samples = |cause| columns.refused.iter().filter(|listed| listed.cause == cause).map(|listed| listed.samples).sum::<usize>();
        assert_eq!((samples(RefusalCause::Malformed), samples(RefusalCause::InvalidValue)), (2000, 10));
        assert_eq!(columns.refused.len(), REFUSED_LISTED_MAX + 1);
    }

    #[test]
    fn a_sample_is_named_with_labels_that_break_the_rules() {
        let mut columns = SampleColumns::new();
        for (name, value) in [("host", "a\n"), (METRIC_NAME, "up"), ("host", "b")] {
            columns.push_pair(name.as_bytes(), value.as_bytes());
        }
        columns.begin_series_from_arena(0).expect("one series");
        columns.push_sample(1_700_000_000_000, 1.5);
        assert_eq!(columns.describe_sample(b"", 0, 0), r#"up{host="a ", host="b"} 1.5 at 2023-11-14T22:13:20Z"#);
        let mark = columns.arena_mark();
        (0..200).for_each(|_| columns.push_pair(&[b'n'; 1000], &[b'v'; 1000]));
        columns.begin_series_from_arena(mark).expect("two series");
        let long = columns.describe_sample(b"", 1, 1);
        assert!(long.len() < 2 * DESCRIPTION_BYTES_MAX && long.ends_with("…}"), "{long}");
    }
}
