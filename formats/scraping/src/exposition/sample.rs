//! The output of the parsers: samples, exemplars, metadata, and the trait that receives them.

use model::histogram::Histogram;
use model::labels::LabelSet;
use storage::Metadata;

use super::problem::ReadError;

/// The value of a sample.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'a> {
    /// Any number; a NaN is always the ordinary one.
    Float(f64),
    /// A native histogram, valid.
    Histogram(&'a Histogram),
}

/// An exemplar: a value with a reference, such as a trace id.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExposedExemplar {
    pub labels: LabelSet,
    pub value: f64,
    /// Milliseconds since 1970, if the target gave a time.
    pub timestamp_ms: Option<i64>,
}

impl ExposedExemplar {
    /// Converts to the stored form; `timestamp_ms` is used if it has no timestamp.
    pub fn stored(&self, timestamp_ms: i64) -> storage::Exemplar {
        let labels = self.labels.iter().filter(|(_, value)| !value.is_empty());
        let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        storage::Exemplar { timestamp_ms: self.timestamp_ms.unwrap_or(timestamp_ms), value: self.value, labels }
    }
}

/// One sample of a series.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ExposedSample<'a> {
    pub value: Value<'a>,
    /// Milliseconds since 1970, if the target gave a time.
    pub timestamp_ms: Option<i64>,
    /// When a counter began, in milliseconds since 1970, if the format says so.
    pub start_ms: Option<i64>,
    pub exemplars: &'a [ExposedExemplar],
}

impl ExposedSample<'_> {
    /// A float sample without start time or exemplars.
    pub fn float(value: f64, timestamp_ms: Option<i64>) -> Self {
        ExposedSample { value: Value::Float(value), timestamp_ms, start_ms: None, exemplars: &[] }
    }
}

/// Receives the contents of a body. `Handle` is the sink's reference to a series: an index, a position in the store, or "dropped".
pub trait Sink {
    type Handle: Copy;

    /// Called when a malformed or excess exemplar is dropped. Its sample still follows.
    fn skip_exemplar(&mut self) {}

    /// Called before the parser buffers this many more bytes, of a family or of metadata. An error stops parsing.
    fn reserve(&mut self, _bytes: usize) -> Result<(), String> {
        Ok(())
    }

    /// Whether [`Self::see_text`] is called.
    const SEES_TEXTS: bool = false;

    /// Whether text is read as Prometheus reads a target's: labels may span lines until a line is malformed, and a NUL byte ends it.
    const IS_SCRAPE: bool = true;

    /// Offers the raw text of a series that is not cached. If it is plain, parsing would not change it, and the sink may accept it as it
    /// is. On `None` its labels are parsed and passed to [`Self::meet`].
    fn see_text(&mut self, _text: &[u8], _is_plain: bool) -> Result<Option<Self::Handle>, String> {
        Ok(None)
    }

    /// Registers a series that is not cached, with all its labels, including empty ones. It may already be registered under another
    /// series text. An error stops parsing and becomes [`super::Problem::Refused`].
    fn meet(&mut self, labels: &LabelSet) -> Result<Self::Handle, String>;

    /// Called for every sample in the body, in order. An error stops parsing.
    fn sample(&mut self, series: Self::Handle, sample: &ExposedSample<'_>) -> Result<(), String>;

    /// Like [`Self::sample`], for several floats without timestamps and exemplars.
    fn floats(&mut self, samples: &[(Self::Handle, f64)]) -> Result<(), String> {
        samples.iter().try_for_each(|(series, value)| self.sample(*series, &ExposedSample::float(*value, None)))
    }

    /// Reports a malformed line or protobuf metric. Its series may already be registered. Returns whether to continue with the next one;
    /// otherwise parsing stops with this error. `error` is costly, and should be called for the first few only.
    fn skip_malformed(&mut self, _error: &dyn Fn() -> ReadError) -> bool {
        false
    }

    /// Reports a sample that is left out although the body is valid.
    fn leave_out(&mut self, _reason: &dyn Fn() -> String) {}

    /// Called at the end of the body with all its metadata, or with `None` if that is the same as in the previous body.
    fn metadata(&mut self, _families: Option<Vec<Metadata>>) {}
}
