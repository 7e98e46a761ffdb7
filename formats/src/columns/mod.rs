//! The staging area between the protocols and the writer: one request as a struct of arrays.
//!
//! Ingest runs in three passes over a whole request: *parse all* (a decoder fills [`SampleColumns`]), *look up all* (the writer turns each
//! series' key into a shard and a series id), *append all* (timestamps and values go into one batch per shard). Nothing is allocated per
//! sample; a `SampleColumns` is cleared and used again for the next request.
//!
//! A series is staged as its *key*: the bytes of its labels exactly as they appear in the request. The same sender repeats the same bytes
//! every 15 seconds, so the writer hashes the key, finds the series in its cache, and the labels are never parsed;
//! [`SampleColumns::labels`] decodes, sorts and validates them for the few series the cache does not know. Two keys may mean the same
//! series (another label order); that only costs a second cache entry.
//!
//! Invariants:
//! - samples of a series are contiguous; series are in the order of the request;
//! - `timestamps.len() == values.len()`;
//! - every key range lies inside the body or the arena, as its form says.

mod kept;
mod meter;
mod presumption;
mod refusals;
mod spans;

use std::collections::BTreeSet;
use std::sync::Arc;

use model::histogram::Histogram;
use storage::histogram::Encoded;
use storage::{Exemplar, Metadata, histogram};

use crate::decode_error::DecodeError;
use crate::label_forms::{self, LabelProblem};
use crate::request_limits::side_bytes_max;
pub use crate::request_limits::{REFUSED_LISTED_MAX, SERIES_MAX, SIDE_BYTES_MAX, SIDE_ENTRIES_MAX, arena_bytes_max};
pub use crate::staged::{KeyForm, RefusalCause, RefusedSeries, Staged};
use crate::staged::{StagedHistogram, StagedSeries};
pub use kept::KeptLabels;
pub use meter::MemoryBudget;
pub(crate) use meter::Meter;
pub use presumption::KeyCheck;
pub(crate) use presumption::Presumption;
pub use refusals::describe_labels;

/// One parsed request.
#[derive(Clone, Debug, Default)]
pub struct SampleColumns {
    series: Vec<StagedSeries>,
    arena: Vec<u8>,
    kept: Vec<Arc<KeptLabels>>,
    /// Milliseconds since 1970, one for each sample.
    pub timestamps: Vec<i64>,
    /// One for each sample; any bit pattern, the stale marker included. For a histogram it is the histogram placeholder.
    pub values: Vec<f64>,
    /// Native histograms, in the order of their samples.
    staged: Vec<StagedHistogram>,
    histogram_bytes: Vec<u8>,
    /// With the staged series that each belongs to, in the order of the series.
    pub exemplars: Vec<(u32, Exemplar)>,
    /// The number of exemplars that cannot be stored: their labels are too long, duplicated or not UTF-8, or the request has too many.
    pub exemplars_refused: usize,
    pub metadata: Vec<Metadata>,
    /// Memory of `exemplars` and `metadata`.
    side_bytes: usize,
    /// See [`Self::spelled_kept_bytes`].
    spelled_kept_bytes: usize,
    /// The rejected samples; see [`Self::refuse`].
    pub refused: Vec<RefusedSeries>,
    refusal_count: usize,
    /// Whether a sample that conflicts with a stored value is rejected, regardless of the protocol's conflict policy.
    pub must_not_replace: bool,
    /// Whether timestamps were rounded to milliseconds, so that distinct points may look like duplicates.
    pub has_rounded_times: bool,
    /// The sender may be kept to its own series by labels that a proxy sets, as with [`Self::set_labels`].
    pub may_be_tenant: bool,
    /// Series whose keys are in the arena, with their positions in the body; see [`Self::remember_place`].
    places: Vec<(u32, u32)>,
    /// Whether series are elements of a JSON array. For a series without a recorded position, the element number is its index.
    pub(crate) has_elements: bool,
    /// Series that are exempt from series limits, in order.
    exempt: Vec<u32>,
    /// Scratch of the remote write 2.0 decoder: the position of each symbol in the body, and the references of one series.
    pub(crate) symbols: Vec<(u32, u32)>,
    pub(crate) references: Vec<u32>,
    /// A label that is removed from all series.
    left_out: Option<Arc<str>>,
    /// Set if a key may hold more than labels.
    presumption: Option<&'static Presumption>,
    pub(crate) meter: Meter,
}

impl SampleColumns {
    pub fn new() -> Self {
        Self::default()
    }

    /// Clears the request but keeps the allocations.
    pub fn clear(&mut self) {
        self.series.clear();
        self.arena.clear();
        self.kept.clear();
        self.timestamps.clear();
        self.values.clear();
        self.staged.clear();
        self.histogram_bytes.clear();
        self.exemplars.clear();
        self.exemplars_refused = 0;
        self.metadata.clear();
        self.side_bytes = 0;
        self.spelled_kept_bytes = 0;
        self.refused.clear();
        self.refusal_count = 0;
        (self.must_not_replace, self.has_rounded_times, self.may_be_tenant) = (false, false, false);
        self.places.clear();
        self.has_elements = false;
        self.exempt.clear();
        self.symbols.clear();
        self.references.clear();
        self.left_out = None;
        self.presumption = None;
        self.meter = Meter::default();
    }

    /// Clears what was staged, but keeps the label to remove and the budget.
    pub(crate) fn restart(&mut self) {
        let kept = (self.left_out.take(), std::mem::take(&mut self.meter));
        self.clear();
        (self.left_out, self.meter) = kept;
    }

    /// Bytes held, so that a pool can drop a `SampleColumns` that one huge request has enlarged.
    pub fn capacity_bytes(&self) -> usize {
        self.series.capacity() * size_of::<StagedSeries>()
            + self.places.capacity() * 8
            + self.arena.capacity()
            + (self.timestamps.capacity() + self.values.capacity()) * 8
            + self.exemplars.capacity() * size_of::<(u32, Exemplar)>()
            + self.metadata.capacity() * size_of::<Metadata>()
            + self.staged.capacity() * size_of::<StagedHistogram>()
            + self.histogram_bytes.capacity()
            + self.symbols.capacity() * 8
            + self.references.capacity() * 4
    }

    /// Reserves capacity for this many more series of one sample each.
    pub fn reserve(&mut self, series: usize) {
        self.series.reserve(series);
        self.timestamps.reserve(series);
        self.values.reserve(series);
    }

    /// Bytes of the request that is staged.
    pub fn bytes(&self) -> usize {
        self.series.len() * size_of::<StagedSeries>()
            + self.arena.len()
            + self.timestamps.len() * 16
            + self.staged.len() * size_of::<StagedHistogram>()
            + self.histogram_bytes.len()
            + self.side_bytes
            + self.symbols.len() * 8
            + self.references.len() * 4
    }

    /// Whether a request of `body_bytes` may stage another exemplar. A decoder whose format shares one string among many series checks this
    /// before copying the string, and drops what does not fit.
    pub fn can_add_exemplar(&self, body_bytes: usize) -> bool {
        self.side_bytes < side_bytes_max(body_bytes)
    }

    pub fn series_count(&self) -> usize {
        self.series.len()
    }

    pub fn sample_count(&self) -> usize {
        self.timestamps.len()
    }

    /// The samples of one series, as a range of `timestamps` and `values`.
    #[inline]
    pub fn samples(&self, series: usize) -> std::ops::Range<usize> {
        let start = self.series[series].first_sample as usize;
        let end = match self.series.get(series + 1) {
            Some(next) => next.first_sample as usize,
            None => self.timestamps.len(),
        };
        start..end
    }

    /// The label bytes of one series; none for one that has a [`Self::reference`]. `body` must be the slice that was parsed.
    #[inline]
    pub fn key<'a>(&'a self, body: &'a [u8], series: usize) -> &'a [u8] {
        let entry = &self.series[series];
        let range = entry.key_start as usize..entry.key_end as usize;
        match entry.form {
            KeyForm::Protobuf | KeyForm::Text => &body[range],
            KeyForm::Pairs => &self.arena[range],
            KeyForm::Kept => &[],
        }
    }

    /// The seed for a key's hash. Equal bytes in different forms, or with a label removed, are different series.
    #[inline]
    pub fn key_seed(&self, series: usize) -> u64 {
        self.series[series].form as u64 | u64::from(self.left_out.is_some()) << 8
    }

    /// For each series, the value of the label that [`Self::leave_out`] has named; empty where it has none.
    pub fn left_out_values<'a>(&'a self, body: &'a [u8]) -> impl Iterator<Item = &'a str> {
        let mut pairs = Vec::new();
        (0..self.series_count()).map(move |series| {
            pairs.clear();
            let read = self.pairs(body, series, &mut pairs).ok();
            read.and_then(|()| pairs.iter().find(|(name, _)| Some(*name) == self.left_out.as_deref())).map_or("", |(_, value)| *value)
        })
    }

    /// Removes a label from all series.
    pub fn leave_out(&mut self, label: Arc<str>) {
        self.left_out = Some(label);
    }

    /// Replaces `out` by the labels of one series, sorted by name and validated: UTF-8, no empty or duplicate
    /// name, a metric name. Labels with an empty value are kept (the canonical form drops them).
    ///
    /// Called only for series that the cache does not know: a key that was valid once is always valid. On an error the content of `out` is
    /// unspecified.
    pub fn labels<'a>(&'a self, body: &'a [u8], series: usize, out: &mut Vec<(&'a str, &'a str)>) -> Result<(), LabelProblem> {
        out.clear();
        self.pairs(body, series, out)?;
        if let Some(label) = &self.left_out {
            out.retain(|(name, _)| *name != &**label);
        }
        label_forms::sort_and_validate(out)?;
        // Repeated fields or blanks can pad valid labels, and the key of an accepted series is parsed again to describe it.
        if self.key(body, series).len() > 2 * label_forms::SERIES_BYTES_MAX { Err(LabelProblem::SeriesTooLong) } else { Ok(()) }
    }

    /// The raw labels, neither sorted nor validated.
    fn pairs<'a>(&'a self, body: &'a [u8], series: usize, out: &mut Vec<(&'a str, &'a str)>) -> Result<(), LabelProblem> {
        let key = self.key(body, series);
        match self.series[series].form {
            KeyForm::Protobuf => label_forms::protobuf_labels(key, out),
            KeyForm::Text => label_forms::text_labels(key, out),
            KeyForm::Pairs => label_forms::pair_labels(key, out),
            KeyForm::Kept => {
                let StagedSeries { keeper, key_start, .. } = self.series[series];
                self.kept[usize::from(keeper)].labels(key_start).into_iter().try_for_each(|labels| label_forms::pair_labels(labels, out))
            }
        }
    }

    /// Adds these labels to every series, replacing labels of the same names. Series with malformed labels are left unchanged, and are
    /// rejected later. Fails if the labels become too large together.
    pub fn set_labels(&mut self, body: &[u8], labels: &[(String, String)]) -> Result<(), DecodeError> {
        if labels.is_empty() {
            return Ok(());
        }
        self.may_be_tenant = true;
        // Keys in the arena stay there, and their copies may be twice as long. Their body may be gone, as with OTLP.
        let limit_bytes = arena_bytes_max(body.len()) + 3 * self.arena.len();
        let given: BTreeSet<&str> = labels.iter().map(|(name, _)| name.as_str()).collect();
        let mut key = Vec::new();
        for series in 0..self.series.len() {
            let mut pairs = Vec::new();
            if self.pairs(body, series, &mut pairs).is_err() {
                continue;
            }
            key.clear();
            for (name, value) in pairs.iter().filter(|(name, _)| !given.contains(name)) {
                label_forms::push_pair(&mut key, name.as_bytes(), value.as_bytes());
            }
            for (name, value) in labels {
                label_forms::push_pair(&mut key, name.as_bytes(), value.as_bytes());
            }
            let key_start = self.arena.len() as u32;
            self.arena.extend_from_slice(&key);
            if self.arena.len() > limit_bytes {
                return Err(DecodeError::TooLarge { what: "text of all labels together", limit_bytes });
            }
            self.check_memory()?;
            self.series[series] = StagedSeries { key_start, key_end: self.arena.len() as u32, form: KeyForm::Pairs, ..self.series[series] };
        }
        Ok(())
    }

    /// Opens a series whose key is in the body. Samples pushed from now on belong to it. Fails when the request has too many.
    #[inline]
    pub fn begin_series(&mut self, form: KeyForm, key_start: usize, key_end: usize) -> Result<(), DecodeError> {
        debug_assert!(form != KeyForm::Pairs, "pairs live in the arena");
        self.check_series_count()?;
        // The hot path of remote write: `push` makes this comparison anyway.
        if self.series.len() == self.series.capacity() {
            self.check_memory()?;
        }
        let first_sample = self.timestamps.len() as u32;
        self.series.push(StagedSeries { key_start: key_start as u32, key_end: key_end as u32, first_sample, form, keeper: 0 });
        Ok(())
    }

    #[inline]
    fn check_series_count(&self) -> Result<(), DecodeError> {
        if self.series.len() < SERIES_MAX { Ok(()) } else { Err(DecodeError::TooManySeries(SERIES_MAX)) }
    }

    /// Where the next key of the arena begins; pass it to [`Self::begin_series_from_arena`] after pushing the pairs.
    #[inline]
    pub fn arena_mark(&self) -> usize {
        self.arena.len()
    }

    /// Appends one label to the key being built in the arena.
    #[inline]
    pub fn push_pair(&mut self, name: &[u8], value: &[u8]) {
        label_forms::push_pair(&mut self.arena, name, value);
    }

    /// Opens a series whose key is everything pushed to the arena since `mark`. Fails when the request has too many, or their labels are
    /// too large together.
    #[inline]
    pub fn begin_series_from_arena(&mut self, mark: usize) -> Result<(), DecodeError> {
        crate::request_limits::check_decoded_bytes(self.arena.len())?;
        self.check_memory()?;
        self.check_series_count()?;
        self.series.push(StagedSeries {
            key_start: mark as u32,
            key_end: self.arena.len() as u32,
            first_sample: self.timestamps.len() as u32,
            form: KeyForm::Pairs,
            keeper: 0,
        });
        Ok(())
    }

    /// Appends one half of a label: names and values alternate.
    #[inline]
    pub fn push_text(&mut self, text: &[u8]) {
        label_forms::push_text(&mut self.arena, text);
    }

    /// Appends a string that is already length-prefixed.
    #[inline]
    pub fn push_prefixed(&mut self, text: &[u8]) {
        self.arena.extend_from_slice(text);
    }

    /// Like [`Self::begin_series_from_arena`], for samples that were pushed before the labels were known.
    #[inline]
    pub fn begin_series_behind(&mut self, mark: usize, first_sample: usize) -> Result<(), DecodeError> {
        self.begin_series_from_arena(mark)?;
        if let Some(last) = self.series.last_mut() {
            last.first_sample = first_sample as u32;
        }
        Ok(())
    }

    /// Replaces the key of the series begun last by everything pushed to the arena since `mark`.
    pub fn rekey_from_arena(&mut self, mark: usize) {
        if let Some(last) = self.series.last_mut() {
            last.key_start = mark as u32;
            last.key_end = self.arena.len() as u32;
            last.form = KeyForm::Pairs;
        }
    }

    /// Forgets pairs pushed since `mark`: the series turned out to be invalid.
    pub fn rewind_arena(&mut self, mark: usize) {
        self.arena.truncate(mark);
    }

    /// Adds a sample to the series begun last.
    #[inline]
    pub fn push_sample(&mut self, timestamp_ms: i64, value: f64) {
        self.timestamps.push(timestamp_ms);
        self.values.push(histogram::ordinary(value));
    }

    /// Adds a histogram, which is valid, to the series begun last.
    pub fn push_histogram(&mut self, timestamp_ms: i64, histogram: &Histogram) {
        self.timestamps.push(timestamp_ms);
        self.push_histogram_value(histogram);
    }

    /// The same for a protocol that sends timestamps and values separately.
    pub fn push_histogram_value(&mut self, histogram: &Histogram) {
        let start = self.histogram_bytes.len();
        spans::without_surplus_spans(histogram).encode(&mut self.histogram_bytes);
        let placeholder = histogram::placeholder_of(&self.histogram_bytes[start..]);
        self.staged.push(StagedHistogram { sample: self.values.len() as u32, end: self.histogram_bytes.len() });
        self.values.push(f64::from_bits(placeholder));
    }

    /// Histograms among all samples.
    pub fn histogram_count(&self) -> usize {
        self.staged.len()
    }

    /// Whether a series has histograms.
    #[inline]
    pub fn has_histograms(&self, samples: &std::ops::Range<usize>) -> bool {
        !self.staged.is_empty() && self.first_histogram(samples.start) < self.first_histogram(samples.end)
    }

    /// The index of the first histogram at or after this sample.
    fn first_histogram(&self, sample: usize) -> usize {
        self.staged.partition_point(|staged| (staged.sample as usize) < sample)
    }

    /// Samples of a series that has histograms.
    pub fn mixed(&self, samples: std::ops::Range<usize>) -> impl Iterator<Item = (i64, Staged<'_>)> {
        let mut next = self.first_histogram(samples.start);
        samples.map(move |sample| {
            let value = match self.staged.get(next).filter(|staged| staged.sample as usize == sample) {
                Some(staged) => {
                    let start = if next == 0 { 0 } else { self.staged[next - 1].end };
                    next += 1;
                    Staged::Histogram(&self.histogram_bytes[start..staged.end])
                }
                None => Staged::Float(self.values[sample]),
            };
            (self.timestamps[sample], value)
        })
    }

    /// Removes the samples from `first` on.
    pub fn rewind_samples(&mut self, first: usize) {
        self.timestamps.truncate(first);
        self.values.truncate(first);
        let kept = self.staged.partition_point(|staged| (staged.sample as usize) < first);
        self.staged.truncate(kept);
        self.histogram_bytes.truncate(self.staged.last().map_or(0, |staged| staged.end));
    }

    /// Appends an exemplar of the series begun last. One that OpenMetrics does not allow is counted and left out.
    pub fn push_exemplar(&mut self, exemplar: &Exemplar) {
        let Some(series) = self.series.len().checked_sub(1) else { return };
        if self.exemplars.len() < SIDE_ENTRIES_MAX && self.side_bytes < SIDE_BYTES_MAX && exemplar.is_valid() {
            let label_bytes = exemplar.labels.iter().map(|(name, value)| size_of::<(String, String)>() + name.len() + value.len());
            self.side_bytes += size_of::<(u32, Exemplar)>() + label_bytes.sum::<usize>();
            self.exemplars.push((series as u32, exemplar.clone()));
        } else {
            self.exemplars_refused += 1;
        }
    }

    /// Appends another request, which must have no keys in its body. Fails if they are too large together; part of it may then have been
    /// appended.
    pub fn append(&mut self, other: &SampleColumns) -> Result<(), DecodeError> {
        debug_assert!(other.series.iter().all(|series| series.form >= KeyForm::Pairs), "bodies cannot be joined");
        let (arena, samples, series) = (self.arena.len() as u32, self.timestamps.len() as u32, self.series.len() as u32);
        if self.series.len() + other.series.len() > SERIES_MAX {
            return Err(DecodeError::TooManySeries(SERIES_MAX));
        }
        if u32::try_from(self.arena.len() + other.arena.len()).is_err() {
            return Err(DecodeError::TooLarge { what: "text of all labels together", limit_bytes: u32::MAX as usize });
        }
        let keepers = u16::try_from(self.kept.len() + other.kept.len()).map_err(|_| DecodeError::TooManySeries(SERIES_MAX))?;
        let keeper = keepers - other.kept.len() as u16;
        self.series.extend(other.series.iter().map(|one| {
            let first_sample = one.first_sample + samples;
            match one.form {
                KeyForm::Kept => StagedSeries { first_sample, keeper: one.keeper + keeper, ..*one },
                _ => StagedSeries { key_start: one.key_start + arena, key_end: one.key_end + arena, first_sample, ..*one },
            }
        }));
        self.kept.extend_from_slice(&other.kept);
        let histograms = self.histogram_bytes.len();
        self.staged.extend(other.staged.iter().map(|one| StagedHistogram { sample: one.sample + samples, end: one.end + histograms }));
        self.arena.extend_from_slice(&other.arena);
        self.timestamps.extend_from_slice(&other.timestamps);
        self.values.extend_from_slice(&other.values);
        self.histogram_bytes.extend_from_slice(&other.histogram_bytes);
        self.exemplars.extend(other.exemplars.iter().map(|(of, exemplar)| (of + series, exemplar.clone())));
        self.exempt.extend(other.exempt.iter().map(|exempt| exempt + series));
        self.metadata.extend_from_slice(&other.metadata);
        self.side_bytes += other.side_bytes;
        self.spelled_kept_bytes += other.spelled_kept_bytes;
        Ok(())
    }

    /// Appends the metadata of a metric, or warns that the request has too much.
    pub fn push_metadata(&mut self, metadata: Metadata) {
        if self.metadata.len() >= SIDE_ENTRIES_MAX {
            self.refuse(RefusalCause::Warning, 0, || {
                format!("the type and help of {:.200} are not stored: a request may have {SIDE_ENTRIES_MAX} of them", metadata.metric)
            });
        } else if !metadata.metric.is_empty() {
            let mut metadata = metadata.shortened();
            [&mut metadata.metric, &mut metadata.help, &mut metadata.unit].into_iter().for_each(String::shrink_to_fit);
            self.side_bytes += size_of::<Metadata>() + metadata.metric.len() + metadata.help.len() + metadata.unit.len();
            self.metadata.push(metadata);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_that_are_joined_keep_their_samples_apart() {
        let histogram = Histogram {
            reset_hint: model::histogram::CounterResetHint::Unknown,
            schema: 0,
            zero_threshold: 0.0,
            sum: 0.0,
            counts: model::histogram::Counts::Integer { count: 0, zero_count: 0, positive: Vec::new(), negative: Vec::new() },
            positive_spans: Vec::new(),
            negative_spans: Vec::new(),
            custom_values: Vec::new(),
        };
        let request = |name: &str, times: &[i64]| {
            let mut columns = SampleColumns::new();
            let mark = columns.arena_mark();
            columns.push_pair(b"__name__", name.as_bytes());
            columns.begin_series_from_arena(mark).expect("few");
            times.iter().for_each(|time_ms| columns.push_histogram(*time_ms, &histogram));
            columns.push_sample(9, 1.5);
            columns
        };
        let mut all = request("a", &[1]);
        all.append(&request("b", &[2, 3])).expect("few");
        let mut labels = Vec::new();
        all.labels(b"", 1, &mut labels).expect("valid");
        assert_eq!((labels.as_slice(), all.samples(0), all.samples(1)), (&[("__name__", "b")][..], 0..2, 2..5));
        let kinds: Vec<bool> = all.mixed(2..5).map(|(_, value)| matches!(value, Staged::Histogram(_))).collect();
        assert_eq!((kinds, &all.timestamps[2..]), (vec![true, true, false], &[2, 3, 9][..]));
    }

    #[test]
    fn labels_are_added_to_many_keys_in_the_arena() {
        let mut columns = SampleColumns::new();
        for number in 0..20_000 {
            let mark = columns.arena_mark();
            columns.push_pair(b"__name__", format!("m{number:0100}").as_bytes());
            columns.begin_series_from_arena(mark).expect("few");
        }
        let tenant = |name: &str| [("tenant".to_owned(), name.to_owned())];
        assert!(columns.clone().set_labels(b"", &tenant(&"a".repeat(1000))).is_err());
        columns.set_labels(b"", &tenant("a")).expect("fits");
        let mut labels = Vec::new();
        columns.labels(b"", 19_999, &mut labels).expect("valid");
        assert_eq!(labels[1], ("tenant", "a"));
    }
}
