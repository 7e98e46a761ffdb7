//! What the columns of a request are made of, beside numbers: keys of series, values, and series that are left out.

/// How the bytes of a key encode labels, and where they stand. Two keys mean the same labels only if their forms are
/// equal too, so the form belongs into the cache's hash: see [`SampleColumns::key_seed`](crate::columns::SampleColumns::key_seed).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum KeyForm {
    /// In the body: a run of protobuf `Label label = 1` records of a remote write 1.0 series.
    Protobuf = 1,
    /// In the body: `name{a="b"}` of the text exposition format, free of escapes.
    Text = 2,
    /// In the arena: length-prefixed names and values in the sender's order.
    Pairs = 3,
    /// The same in [`KeptLabels::own`].
    Kept = 4,
    /// The same, and [`KeptLabels::common`] belong to them.
    KeptWithCommon = 5,
}

/// Labels of series that a sender within this process repeats: they are not copied into each request. Length-prefixed names and values.
#[derive(Clone, Debug, Default)]
pub struct KeptLabels {
    /// Those of many series.
    pub common: Vec<u8>,
    /// Those of each series, one behind the other.
    pub own: Vec<u8>,
    /// A random number, which stands for `common` where keys are hashed.
    pub seed: u64,
}

/// One series of the request. Its samples end where those of the next series begin.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Series {
    pub key_start: u32,
    pub key_end: u32,
    pub first_sample: u32,
    pub form: KeyForm,
    /// Position among the kept labels.
    pub keeper: u16,
}

/// The encoded form of a sample that is a histogram.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StagedHistogram {
    /// Position among the samples.
    pub sample: u32,
    /// Where it ends among the bytes of all.
    pub end: usize,
}

/// The value of a sample.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Staged<'a> {
    Float(f64),
    /// The encoded form.
    Histogram(&'a [u8]),
}

/// Series that were not staged because their references into the symbol table, or their shape, are invalid. The rest of
/// the request stands: remote write 2.0 commits the good series and answers 400.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedSeries {
    /// Position in the request, from 0.
    pub position: usize,
    pub samples: usize,
    pub histograms: usize,
    pub reason: String,
}
