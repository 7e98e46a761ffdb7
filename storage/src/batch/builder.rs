//! Collects samples and encodes them once. Meant to be kept and reused: nothing is allocated per sample.

use super::records::{self, Deletion, ExemplarTarget, SeriesRemoval};
use super::{
    CHECKSUM_BYTES, Columns, Command, ConflictPolicy, NEW_SERIES_MAX, SAMPLES_MAX, SECTION_COMMAND, SECTION_DEFINITIONS, SECTION_DELETIONS,
    SECTION_EXEMPLARS, SECTION_HA_REPLICAS, SECTION_KNOWN_HISTOGRAMS, SECTION_KNOWN_SAMPLES, SECTION_METADATA, SECTION_NEW_HISTOGRAMS,
    SECTION_NEW_SAMPLES, SECTION_REMOVAL, TARGET_STEP, TIMESTAMP_STEP, VERSION, numbers, runs,
};
use crate::encoding::varint;
use crate::exemplar::{Exemplar, Metadata};
use crate::histogram;
use crate::labels::SeriesId;

/// A series defined in the batch being built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewSeries(u32);

/// Builds one batch. The order of the samples of one series is kept, so that "last write wins" also holds within a batch, except that
/// samples of new series come before those of known ones.
pub struct BatchBuilder {
    policy: ConflictPolicy,
    definitions: Vec<u8>,
    defined: u32,
    new: Columns,
    pub(super) known: Columns,
    /// Encoded histograms of new and of known series, as their sections hold them.
    new_histograms: Vec<u8>,
    known_histograms: Vec<u8>,
    exemplars: Records,
    metadata: Records,
    deletions: Records,
    /// A step of a removal, encoded; empty without one.
    removal: Vec<u8>,
    /// The encoded command; empty without one.
    command: Vec<u8>,
    ha_interval_ms: u32,
    /// Where the HA replica changes: (samples of new series so far, samples of known ones, replica).
    ha_runs: Vec<(usize, usize, u32)>,
    numbers: numbers::Encoder,
    scratch: Vec<u8>,
    section: Vec<u8>,
}

/// Encoded records and their number.
#[derive(Default)]
struct Records {
    count: u64,
    bytes: Vec<u8>,
}

impl Records {
    fn clear(&mut self) {
        self.count = 0;
        self.bytes.clear();
    }
}

impl BatchBuilder {
    /// An empty batch under `policy`.
    pub fn new(policy: ConflictPolicy) -> Self {
        Self {
            policy,
            definitions: Vec::new(),
            defined: 0,
            new: Columns::default(),
            known: Columns::default(),
            new_histograms: Vec::new(),
            known_histograms: Vec::new(),
            exemplars: Records::default(),
            metadata: Records::default(),
            deletions: Records::default(),
            removal: Vec::new(),
            command: Vec::new(),
            ha_interval_ms: 0,
            ha_runs: Vec::new(),
            numbers: numbers::Encoder::default(),
            scratch: Vec::new(),
            section: Vec::new(),
        }
    }

    /// Starts the next batch in the same memory.
    pub fn clear(&mut self) {
        self.definitions.clear();
        self.defined = 0;
        self.new.clear();
        self.known.clear();
        self.new_histograms.clear();
        self.known_histograms.clear();
        self.exemplars.clear();
        self.metadata.clear();
        self.deletions.clear();
        self.removal.clear();
        self.command.clear();
        self.ha_runs = self.ha_runs.last().map(|&(.., replica)| (0, 0, replica)).into_iter().collect();
    }

    /// Starts the next batch in the same memory, as a new builder would.
    pub fn restart(&mut self, policy: ConflictPolicy) {
        self.clear();
        self.ha_runs.clear();
        self.policy = policy;
    }

    /// Whether it has ever held anything but floats of known series, which takes memory beyond that for the samples.
    pub fn has_held_more_than_floats(&self) -> bool {
        [&self.definitions, &self.known_histograms, &self.exemplars.bytes, &self.metadata.bytes].iter().any(|bytes| bytes.capacity() > 0)
    }

    /// Reserves memory for this many more samples of known series.
    pub fn reserve(&mut self, samples: usize) {
        self.known.targets.reserve(samples);
        self.known.timestamps.reserve(samples);
        self.known.values.reserve(samples);
    }

    /// Adds a sample of a series whose number is known.
    #[inline]
    pub fn push(&mut self, series: SeriesId, timestamp_ms: i64, value: f64) {
        self.known.push(series, timestamp_ms, value);
    }

    /// Adds a histogram, in its encoded form, of a series whose number is known.
    pub fn push_histogram(&mut self, series: SeriesId, timestamp_ms: i64, encoded: &[u8]) {
        self.known.push(series, timestamp_ms, f64::from_bits(histogram::placeholder_of(encoded)));
        varint::put_bytes(&mut self.known_histograms, encoded);
    }

    /// Adds a histogram, in its encoded form, of a series defined in this batch.
    pub fn push_defined_histogram(&mut self, series: NewSeries, timestamp_ms: i64, encoded: &[u8]) {
        self.new.push(series.0, timestamp_ms, f64::from_bits(histogram::placeholder_of(encoded)));
        varint::put_bytes(&mut self.new_histograms, encoded);
    }

    /// Bytes of the histograms added.
    pub fn histogram_bytes(&self) -> usize {
        self.new_histograms.len() + self.known_histograms.len()
    }

    /// Defines a new series by its canonical label bytes. Should two batches define the same series, it is
    /// created once; apply resolves definitions by label bytes.
    pub fn define(&mut self, canonical_labels: &[u8]) -> NewSeries {
        varint::put_bytes(&mut self.definitions, canonical_labels);
        self.defined += 1;
        NewSeries(self.defined - 1)
    }

    /// Adds a sample of a series defined in this batch.
    #[inline]
    pub fn push_defined(&mut self, series: NewSeries, timestamp_ms: i64, value: f64) {
        self.new.push(series.0, timestamp_ms, value);
    }

    /// Defines a new series and adds a sample of it.
    pub fn push_new(&mut self, canonical_labels: &[u8], timestamp_ms: i64, value: f64) -> NewSeries {
        let series = self.define(canonical_labels);
        self.push_defined(series, timestamp_ms, value);
        series
    }

    /// Adds an exemplar of a series whose number is known. It must be valid.
    pub fn push_exemplar(&mut self, series: SeriesId, exemplar: &Exemplar) {
        self.exemplars.count += 1;
        records::put_exemplar(&mut self.exemplars.bytes, ExemplarTarget::Known(series), exemplar);
    }

    /// Adds an exemplar of a series defined in this batch. It must be valid.
    pub fn push_defined_exemplar(&mut self, series: NewSeries, exemplar: &Exemplar) {
        self.exemplars.count += 1;
        records::put_exemplar(&mut self.exemplars.bytes, ExemplarTarget::Defined(series.0), exemplar);
    }

    /// Adds the metadata of a metric.
    pub fn push_metadata(&mut self, metadata: &Metadata) {
        self.metadata.count += 1;
        records::put_metadata(&mut self.metadata.bytes, metadata);
    }

    /// Adds a deletion. It applies to everything in the log before this batch, and to the samples in the batch.
    pub fn push_deletion(&mut self, deletion: &Deletion) {
        self.deletions.count += 1;
        records::put_deletion(&mut self.deletions.bytes, deletion);
    }

    /// Sets the batch's step of a series removal, which is applied after everything else in it.
    pub fn set_removal(&mut self, removal: &SeriesRemoval) {
        self.removal.clear();
        records::put_removal(&mut self.removal, removal);
    }

    /// Sets the batch's command.
    pub fn set_command(&mut self, command: &Command) {
        self.command.clear();
        records::put_command(&mut self.command, command);
    }

    /// The samples that follow, also after [`Self::clear`], are from this server of an HA pair; see [`super::HaReplicas`].
    pub fn set_ha_replica(&mut self, replica: u32, interval_ms: u32) {
        self.ha_interval_ms = interval_ms;
        if self.ha_runs.last().map_or(0, |&(.., last)| last) != replica {
            self.ha_runs.push((self.new.len(), self.known.len(), replica));
        }
    }

    /// Bytes of the sections other than samples and definitions.
    pub fn record_bytes(&self) -> usize {
        self.exemplars.bytes.len() + self.metadata.bytes.len() + self.deletions.bytes.len() + self.removal.len() + self.command.len()
    }

    /// Samples added.
    #[inline]
    pub fn len(&self) -> usize {
        self.new.len() + self.known.len()
    }

    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.len() == 0 && self.defined == 0 && self.record_bytes() == 0
    }

    /// Whether the batch must be sent before more is added.
    pub fn is_full(&self) -> bool {
        self.len() >= SAMPLES_MAX || self.defined as usize >= NEW_SERIES_MAX
    }

    /// The encoded batch. The builder keeps its content; call [`Self::clear`] next.
    ///
    /// # Panics
    /// When more was added than a batch may hold; see [`Self::is_full`].
    pub fn encode(&mut self) -> Vec<u8> {
        assert!(self.len() <= SAMPLES_MAX, "{} samples in a batch, at most {SAMPLES_MAX}", self.len());
        assert!(self.defined as usize <= NEW_SERIES_MAX, "{} new series in a batch", self.defined);
        let mut out = Vec::with_capacity(64 + self.definitions.len() + self.histogram_bytes() + self.len() * 4);
        self.section.reserve(self.len() * 5);
        self.scratch.reserve(self.len() / 2);
        out.extend_from_slice(&[0; CHECKSUM_BYTES]);
        out.extend_from_slice(&[VERSION, self.policy.to_byte()]);
        if self.defined > 0 {
            self.section.clear();
            varint::put(&mut self.section, u64::from(self.defined));
            self.section.extend_from_slice(&self.definitions);
            put_section(&mut out, SECTION_DEFINITIONS, &self.section);
        }
        for (tag, columns) in [(SECTION_NEW_SAMPLES, &self.new), (SECTION_KNOWN_SAMPLES, &self.known)] {
            if !columns.is_empty() {
                self.section.clear();
                put_columns(columns, &mut self.numbers, &mut self.scratch, &mut self.section);
                put_section(&mut out, tag, &self.section);
            }
        }
        for (tag, payloads) in [(SECTION_NEW_HISTOGRAMS, &self.new_histograms), (SECTION_KNOWN_HISTOGRAMS, &self.known_histograms)] {
            if !payloads.is_empty() {
                put_section(&mut out, tag, payloads);
            }
        }
        let records = [(SECTION_EXEMPLARS, &self.exemplars), (SECTION_METADATA, &self.metadata), (SECTION_DELETIONS, &self.deletions)];
        for (tag, records) in records.into_iter().filter(|(_, records)| records.count > 0) {
            self.section.clear();
            varint::put(&mut self.section, records.count);
            self.section.extend_from_slice(&records.bytes);
            put_section(&mut out, tag, &self.section);
        }
        if !self.removal.is_empty() {
            put_section(&mut out, SECTION_REMOVAL, &self.removal);
        }
        if !self.ha_runs.is_empty() {
            let new = self.ha_runs.iter().map(|&(new, _, replica)| (new, replica));
            let known = self.ha_runs.iter().map(|&(_, known, replica)| (self.new.len() + known, replica));
            self.section.clear();
            records::put_ha_replicas(&mut self.section, self.ha_interval_ms, new.chain([(self.new.len(), 0)]).chain(known));
            put_section(&mut out, SECTION_HA_REPLICAS, &self.section);
        }
        if !self.command.is_empty() {
            put_section(&mut out, SECTION_COMMAND, &self.command);
        }
        let checksum = crc32c::crc32c(&out[CHECKSUM_BYTES..]);
        out[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
        out
    }
}

fn put_section(out: &mut Vec<u8>, tag: u64, body: &[u8]) {
    varint::put(out, tag);
    varint::put_bytes(out, body);
}

fn put_columns(columns: &Columns, numbers: &mut numbers::Encoder, scratch: &mut Vec<u8>, out: &mut Vec<u8>) {
    varint::put(out, columns.len() as u64);
    scratch.clear();
    runs::encode(&columns.targets, TARGET_STEP, scratch);
    varint::put_bytes(out, scratch);
    scratch.clear();
    runs::encode(&columns.timestamps, TIMESTAMP_STEP, scratch);
    varint::put_bytes(out, scratch);
    numbers.encode(&columns.values, out);
}
