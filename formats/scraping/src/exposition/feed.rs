//! Connects the parsers to the sink: finds the cached handle of a series, or asks the sink for a new one.

use model::labels::LabelSet;
use storage::Metadata;

use super::problem::{FAMILIES_BYTES_MAX, Problem, ReadError, SCRAPED_FAMILIES_BYTES_MAX};
use super::sample::{ExposedExemplar, ExposedSample, Sink};
use super::series_memory::{CachePass, Context, SeriesMemory};

/// The labels of all series may take this many times the size of the body: a histogram with hundreds of buckets has its labels once in the
/// body, but each of its series has all of them.
const LABELS_FACTOR: usize = 64;
/// The least and the greatest limit on label bytes, whatever the size of the body: comments can make it large.
const LABELS_BYTES_MIN: usize = 1 << 20;
const LABELS_BYTES_MAX: usize = 512 << 20;
/// A composed series counts this many bytes more for each label beyond [`USUAL_LABELS`]: copying a label takes long, however short it is.
const LABEL_BYTES: usize = 256;
const USUAL_LABELS: usize = 64;

pub struct Feed<'f, S: Sink> {
    pub cache_pass: CachePass<'f, S::Handle>,
    sink: &'f mut S,
    key: Vec<u8>,
    run: Vec<(S::Handle, f64)>,
    /// How many bytes of labels further series may still have.
    labels_left: usize,
}

impl<'f, S: Sink> Feed<'f, S> {
    pub fn new(memory: &'f mut SeriesMemory<S::Handle>, sink: &'f mut S, body_bytes: usize) -> Self {
        let labels_left = body_bytes.saturating_mul(LABELS_FACTOR).clamp(LABELS_BYTES_MIN, LABELS_BYTES_MAX);
        Feed { cache_pass: CachePass::new(memory), sink, key: Vec::new(), run: Vec::new(), labels_left }
    }

    /// The cached handle for `key`. On a cache miss, calls `labels` and registers the series with the sink.
    pub fn series(
        &mut self,
        key: &[u8],
        context: Context,
        labels: impl FnOnce() -> Result<LabelSet, Problem>,
    ) -> Result<S::Handle, Problem> {
        // Known series count too: their keys are assembled and hashed at every scrape.
        self.spend(key.len())?;
        let hash = self.cache_pass.hash(key, context as u64);
        if let Some(handle) = self.cache_pass.find(hash, key.len()) {
            return Ok(handle);
        }
        let labels = labels()?;
        let handle = self.sink.meet(&labels).map_err(Problem::Refused)?;
        self.cache_pass.add(hash, key.len(), handle);
        Ok(handle)
    }

    fn spend(&mut self, bytes: usize) -> Result<(), Problem> {
        self.labels_left = self.labels_left.checked_sub(bytes).ok_or(Problem::LabelsTooLarge)?;
        Ok(())
    }

    /// See [`Sink::skip_exemplar`].
    pub fn skip_exemplar(&mut self) {
        self.sink.skip_exemplar();
    }

    /// See [`Sink::reserve`].
    pub fn reserve(&mut self, bytes: usize) -> Result<(), Problem> {
        self.sink.reserve(bytes).map_err(Problem::Refused)
    }

    /// Offers the text of a series to the sink, which may accept it unparsed.
    pub fn see_text(&mut self, text: &[u8], is_plain: bool) -> Result<Option<S::Handle>, Problem> {
        self.sink.see_text(text, is_plain).map_err(Problem::Refused)
    }

    /// A sample of a series that is given by its labels.
    pub fn composed(&mut self, labels: &LabelSet, sample: &ExposedSample<'_>) -> Result<(), Problem> {
        self.spend(labels.len().saturating_sub(USUAL_LABELS) * LABEL_BYTES)?;
        let mut key = std::mem::take(&mut self.key);
        key.clear();
        for (name, value) in labels.iter() {
            for part in [name, value] {
                key.extend_from_slice(part.as_bytes());
                key.push(0xff);
            }
        }
        let handle = self.series(&key, Context::Composed, || Ok(labels.clone()));
        self.key = key;
        self.sample(handle?, sample)
    }

    #[inline]
    pub fn sample(&mut self, handle: S::Handle, sample: &ExposedSample<'_>) -> Result<(), Problem> {
        // Exemplars can be repeated with each bucket or quantile.
        if !sample.exemplars.is_empty() {
            self.spend(sample.exemplars.iter().map(|exemplar| size_of::<ExposedExemplar>() + exemplar.labels.bytes()).sum())?;
        }
        self.sink.sample(handle, sample).map_err(Problem::Refused)
    }

    /// Passes on the samples of [`CachePass::expected_run`], and returns their bytes.
    pub fn expected_run(&mut self, text: &[u8], context: Context) -> Result<usize, Problem> {
        let length = self.cache_pass.expected_run(text, context as u64, &mut self.run);
        self.sink.floats(&self.run).map(|()| length).map_err(Problem::Refused)
    }

    /// See [`Sink::skip_malformed`]. Exceeded limits are never skipped.
    pub fn skip_malformed(&mut self, problem: Problem, error: impl Fn(Problem) -> ReadError) -> Result<(), Problem> {
        let is_limit = matches!(problem, Problem::Refused(_) | Problem::LabelsTooLarge);
        if !is_limit && self.sink.skip_malformed(&|| error(problem.clone())) { Ok(()) } else { Err(problem) }
    }

    /// See [`Sink::leave_out`].
    pub fn leave_out(&mut self, reason: impl Fn() -> String) {
        self.sink.leave_out(&reason);
    }

    /// Reports a classic histogram that cannot be converted to custom buckets.
    pub fn leave_out_histogram(&mut self, name: &str) {
        self.leave_out(|| {
            format!("the histogram {name:.200} cannot be converted to custom buckets: its counts fall, or its last bucket is not its count")
        });
    }

    /// The body was read to its end. `families` asks for the bytes of each further name or text, and stops when they do not fit.
    pub fn finish(self, metadata_hash: u64, families: impl FnOnce(&mut dyn FnMut(usize) -> bool) -> Vec<Metadata>) -> Result<(), Problem> {
        let is_same = self.cache_pass.finish(metadata_hash);
        let (mut left, mut reserved) = (if S::IS_SCRAPE { SCRAPED_FAMILIES_BYTES_MAX } else { FAMILIES_BYTES_MAX }, Ok(()));
        let mut fits = |bytes: usize| {
            let Some(rest) = left.checked_sub(bytes) else { return false };
            left = rest;
            // A scrape has a small fixed limit instead, so that its samples are not lost for its help texts.
            reserved = if S::IS_SCRAPE { Ok(()) } else { self.sink.reserve(bytes) };
            reserved.is_ok()
        };
        let families = (!is_same).then(|| families(&mut fits));
        reserved.map(|()| self.sink.metadata(families)).map_err(Problem::Refused)
    }
}

/// A sample's timestamps and exemplars.
#[derive(Debug, Default)]
pub struct Attached {
    pub timestamp_ms: Option<i64>,
    pub start_ms: Option<i64>,
    pub exemplars: Vec<ExposedExemplar>,
}

impl Attached {
    /// The times without the exemplars.
    pub fn times(&self) -> Attached {
        Attached { timestamp_ms: self.timestamp_ms, start_ms: self.start_ms, exemplars: Vec::new() }
    }

    pub fn float(&self, value: f64) -> ExposedSample<'_> {
        self.sample(super::sample::Value::Float(value))
    }

    pub fn sample<'a>(&'a self, value: super::sample::Value<'a>) -> ExposedSample<'a> {
        ExposedSample { value, timestamp_ms: self.timestamp_ms, start_ms: self.start_ms, exemplars: &self.exemplars }
    }
}
