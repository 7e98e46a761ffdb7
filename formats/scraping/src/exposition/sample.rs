//! What a reader hands on: samples, exemplars, metadata, and the trait that takes them.

use storage::{Histogram, Metadata};

use crate::labels::Labels;

/// The value of a sample.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'a> {
    /// Any number; a NaN is always the ordinary one.
    Float(f64),
    /// A native histogram, valid.
    Histogram(&'a Histogram),
}

/// A value that leads to more, a trace for example.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Exemplar {
    pub labels: Labels,
    pub value: f64,
    /// Milliseconds since 1970, if the target gave a time.
    pub timestamp_ms: Option<i64>,
}

impl Exemplar {
    /// As it is stored; `timestamp_ms` is for one without a time of its own.
    pub fn stored(&self, timestamp_ms: i64) -> storage::Exemplar {
        let labels = self.labels.iter().filter(|(_, value)| !value.is_empty());
        let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        storage::Exemplar { timestamp_ms: self.timestamp_ms.unwrap_or(timestamp_ms), value: self.value, labels }
    }
}

/// One sample of a series.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample<'a> {
    pub value: Value<'a>,
    /// Milliseconds since 1970, if the target gave a time.
    pub timestamp_ms: Option<i64>,
    /// When a counter began, in milliseconds since 1970, if the format says so.
    pub start_ms: Option<i64>,
    pub exemplars: &'a [Exemplar],
}

impl Sample<'_> {
    /// A float without anything beside it.
    pub fn float(value: f64, timestamp_ms: Option<i64>) -> Self {
        Sample { value: Value::Float(value), timestamp_ms, start_ms: None, exemplars: &[] }
    }
}

/// Takes what a body holds. `Handle` is the sink's own name for a series: an index, a place in the store, or
/// "dropped".
pub trait Sink {
    type Handle: Copy;

    /// An exemplar that cannot be read, or one too many, is left out. Its sample follows all the same.
    fn skip_exemplar(&mut self) {}

    /// The reader is about to keep so many more bytes until a family ends. An error ends the reading.
    fn reserve(&mut self, _bytes: usize) -> Result<(), String> {
        Ok(())
    }

    /// Whether the sink wants to see the texts of series ([`Self::see_text`]).
    const SEES_TEXTS: bool = false;

    /// Whether the sink wants to go on behind lines that cannot be read ([`Self::skip_line`]). Labels then end with their line.
    const SKIPS_LINES: bool = false;

    /// The text of a series that the memory does not know, as it stands in the body. If it is plain, reading it would change nothing, and
    /// the sink may take it as it is. `None`: its labels are read, and the sink meets them.
    fn see_text(&mut self, _text: &[u8], _is_plain: bool) -> Result<Option<Self::Handle>, String> {
        Ok(None)
    }

    /// A series that the memory does not know, with all its labels, empty ones too. It may be one that the
    /// sink met under another spelling. An error ends the reading and becomes [`super::Problem::Refused`].
    fn meet(&mut self, labels: &Labels) -> Result<Self::Handle, String>;

    /// A sample; called for every one in the body, in its order. An error ends the reading.
    fn sample(&mut self, series: Self::Handle, sample: &Sample<'_>) -> Result<(), String>;

    /// A line of a text format that cannot be read, with its number from 1. The sink may have met its series. Answers
    /// whether to go on with the next line; else the reading ends with this problem.
    fn skip_line(&mut self, _number: usize, _line: &[u8], _problem: &dyn std::fmt::Display) -> bool {
        false
    }

    /// All metadata of the body, at its end, if any of it is different from the last body's. `None`: it is
    /// the same.
    fn metadata(&mut self, _families: Option<Vec<Metadata>>) {}
}
