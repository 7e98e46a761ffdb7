//! The element types of a request's columns: series keys, values, and rejected series.

/// How the bytes of a key encode labels, and where they are stored. Two keys mean the same labels only if their forms are equal too, so the
/// form belongs into the cache's hash: see [`SampleColumns::key_seed`](crate::columns::SampleColumns::key_seed).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum KeyForm {
    /// In the body: a run of protobuf `Label label = 1` records of a remote write 1.0 series.
    Protobuf = 1,
    /// In the body: `name{a="b"}` of the text exposition format, free of escapes.
    Text = 2,
    /// In the arena: length-prefixed names and values in the sender's order.
    Pairs = 3,
    /// The same in [`KeptLabels`](crate::columns::KeptLabels), where `key_start` is the index of the series.
    Kept = 4,
}

/// One series of the request. Its samples end where those of the next series begin.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StagedSeries {
    pub key_start: u32,
    pub key_end: u32,
    pub first_sample: u32,
    pub form: KeyForm,
    /// For [`KeyForm::Kept`], the index of its `KeptLabels` in the request.
    pub keeper: u16,
}

/// The encoded form of a sample that is a histogram.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StagedHistogram {
    /// Position among the samples.
    pub sample: u32,
    /// Its end offset in the bytes of all histograms.
    pub end: usize,
}

/// The value of a sample.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Staged<'a> {
    Float(f64),
    /// The encoded form.
    Histogram(&'a [u8]),
}

/// Why samples are not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RefusalCause {
    /// A line, an element, a series or a whole request cannot be read.
    Malformed,
    /// The labels break the rules of `label_forms`.
    InvalidLabels,
    /// A point without a value, or a histogram that breaks the rules.
    InvalidValue,
    /// Valid in its protocol, but not stored by Tern as it is configured.
    Unsupported,
    /// The series has another value at this time.
    Conflict,
    /// Older than `storage.retention`.
    TooOld,
    /// Beyond `ingest.future_limit`.
    TooFarInFuture,
    /// The series is new, and a limit on series is reached.
    SeriesLimit,
    /// A request or scrape is over a limit on its size.
    TooLarge,
    /// The request has no valid account, or lacks the role, or names another tenant.
    Denied,
    /// The value was stored, and a later one for the same time has replaced it.
    Replaced,
    /// Older than this series' `storage.retention_by_selector`.
    Expired,
    /// The series already has an aggregate for this hour, which is not changed.
    Downsampled,
    /// An exemplar that breaks the rules; its sample is stored.
    InvalidExemplar,
    /// The node stopped, or had an internal error, before it could write them.
    Aborted,
    /// No sample is rejected, but the sender is warned: a string field that is not a sample, or series that are mixed up.
    Warning,
}

/// Samples that a decoder rejected. The rest of the request is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedSeries {
    pub cause: RefusalCause,
    /// Floats and histograms. A line that cannot be read counts as one.
    pub samples: usize,
    /// The position or series, and the error.
    pub reason: String,
}
