//! Parses the body of a push with the parser that scrapes use.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use formats::columns::{RefusalCause, SampleColumns, describe_labels};
use formats::compression;
use model::labels::{LabelSet, METRIC_NAME};
use scraping::exposition::{ExposedExemplar, ExposedSample, Format, HistogramOptions, ReadError, SeriesMemory, Sink, Value, read};
use storage::histogram::Encoded;
use storage::{Metadata, MetricType};

use super::failure::PushFailure;
use super::group::{GROUP_BYTES_MAX, Grouping, PushedValue, SeriesKey, too_large};
use crate::ingest::budget::Reservation;

/// The memory that a change of a group needs, as a multiple of its size: parsed, merged, compressed and staged.
pub const MEMORY_FACTOR: usize = 6;
/// A histogram that is pushed in both forms is kept in both.
const HISTOGRAMS: HistogramOptions = HistogramOptions { native: true, classic_too: true, classic_to_custom_buckets: false };

/// A body as it was sent.
#[derive(Clone)]
pub struct Body {
    pub bytes: Bytes,
    /// The header `Content-Encoding`; empty without one.
    pub encoding: String,
    pub format: Format,
    /// Whether a sample with a timestamp causes [`PushFailure::IsImport`]. Otherwise that sample is rejected.
    pub may_be_import: bool,
}

/// A parsed body.
#[derive(Debug, Default)]
pub struct Pushed {
    pub series: BTreeMap<SeriesKey, PushedValue>,
    /// Exemplars and metadata are written with the push, and not stored in the group.
    pub exemplars: HashMap<SeriesKey, Vec<ExposedExemplar>>,
    pub exemplars_refused: usize,
    pub metadata: Vec<Metadata>,
    /// The size of all series, including rejected ones, by [`PushedValue::bytes`].
    pub bytes: usize,
    /// The number of rejected samples, and the first error.
    pub refused: usize,
    pub failure: Option<PushFailure>,
    /// For a failure that is recorded after its push was committed: the time of the previous success.
    pub earlier_push_time: Option<PushedValue>,
}

impl Pushed {
    /// A push that is rejected entirely.
    pub fn failed(samples: usize, failure: PushFailure) -> Pushed {
        Pushed { refused: samples, failure: Some(failure), ..Pushed::default() }
    }

    /// This push, rejected entirely.
    pub fn refused_whole(&self, failure: PushFailure) -> Pushed {
        Pushed::failed(self.series.len() + self.refused, failure)
    }

    /// Reports the rejected samples to the writer.
    pub fn stage_refusal(&self, columns: &mut SampleColumns) {
        columns.exemplars_refused += self.exemplars_refused;
        if let Some(failure) = self.failure.as_ref().filter(|_| self.refused > 0) {
            let cause = if let PushFailure::Decode(error) = failure { error.cause() } else { RefusalCause::Malformed };
            columns.refuse(cause, self.refused, || failure.to_string());
        }
    }
}

impl Body {
    /// Parses the body, and reserves memory before using it. An invalid body is part of the result, because the group records the failure.
    /// Fails only with [`PushFailure::Unavailable`] or [`PushFailure::IsImport`].
    pub fn read(self, grouping: &Grouping, decompressed_bytes_max: usize, memory: &mut Reservation) -> Result<Pushed, PushFailure> {
        let mut reader =
            Reader { grouping, may_be_import: self.may_be_import, memory, met: Vec::new(), pushed: Pushed::default(), stop: None };
        match self.read_into(&mut reader, decompressed_bytes_max) {
            Ok(()) => Ok(reader.pushed),
            Err(failure @ (PushFailure::Unavailable(_) | PushFailure::IsImport)) => Err(failure),
            // The number of samples after the error is unknown.
            Err(failure) => Ok(Pushed::failed(reader.pushed.series.len() + reader.pushed.refused + 1, failure)),
        }
    }

    fn read_into(self, reader: &mut Reader<'_>, decompressed_bytes_max: usize) -> Result<(), PushFailure> {
        // For a Pushgateway "snappy" is the framed format; for remote write it is the block format.
        let is_framed = self.encoding.eq_ignore_ascii_case("snappy") && self.bytes.starts_with(compression::SNAPPY_FRAME);
        let encoding = if is_framed { "x-snappy-framed" } else { &self.encoding };
        let reserve = |bytes| reader.memory.grow(bytes).map_err(PushFailure::from);
        let plain = compression::decompress_counted(encoding, self.bytes.clone(), decompressed_bytes_max, reserve)?;
        // For the metadata that the group keeps.
        reader.memory.grow(MEMORY_FACTOR * plain.len().min(GROUP_BYTES_MAX))?;
        let result = read(self.format, &plain, HISTOGRAMS, &mut SeriesMemory::new(0), reader);
        result.map_err(|error| reader.stop.take().unwrap_or_else(|| PushFailure::Invalid(error.to_string())))
    }
}

struct Reader<'a> {
    grouping: &'a Grouping,
    may_be_import: bool,
    memory: &'a mut Reservation,
    /// The key and metric name of each series in the body, or the error in its labels.
    met: Vec<Result<(SeriesKey, String), String>>,
    pushed: Pushed,
    /// Why parsing was aborted.
    stop: Option<PushFailure>,
}

impl Reader<'_> {
    fn end(&mut self, failure: PushFailure) -> Result<(), String> {
        Err(self.stop.insert(failure).to_string())
    }

    fn count(&mut self, bytes: usize) -> Result<(), String> {
        self.pushed.bytes += bytes;
        if self.pushed.bytes > GROUP_BYTES_MAX {
            return self.end(too_large());
        }
        self.memory.grow(MEMORY_FACTOR * bytes).or_else(|error| self.end(error.into()))
    }

    fn take(&mut self, place: usize, sample: &ExposedSample<'_>, mut series: PushedValue) -> Result<(), String> {
        let (key, name) = self.met[place].as_ref().map_err(String::clone)?;
        if let Some(timestamp_ms) = sample.timestamp_ms {
            let cure = "leave it out, or send such samples to /api/v1/import/prometheus";
            return Err(format!("pushed metrics must not have timestamps, and {} has {timestamp_ms}: {cure}", shown(key)));
        }
        if self.pushed.series.contains_key(key) {
            return Err(format!("{} is pushed twice; the labels of the path replace those of the body", shown(key)));
        }
        if !sample.exemplars.is_empty() {
            self.pushed.exemplars.insert(key.clone(), sample.exemplars.to_vec());
        }
        series.family.clone_from(name);
        self.pushed.series.insert(key.clone(), series);
        Ok(())
    }
}

impl Sink for Reader<'_> {
    /// An index into `met`.
    type Handle = usize;
    const IS_SCRAPE: bool = false;

    fn meet(&mut self, labels: &LabelSet) -> Result<usize, String> {
        let name = labels.get(METRIC_NAME);
        let met =
            self.grouping.key_of(labels.iter()).map(|key| (key, name.to_owned())).map_err(|problem| format!("{name:.200}: {problem}"));
        self.count(met.as_ref().map_or_else(String::len, |(key, name)| key.len() + name.len()))?;
        self.met.push(met);
        Ok(self.met.len() - 1)
    }

    fn sample(&mut self, place: usize, sample: &ExposedSample<'_>) -> Result<(), String> {
        if self.may_be_import && sample.timestamp_ms.is_some() {
            return self.end(PushFailure::IsImport);
        }
        let series = match sample.value {
            Value::Float(value) => PushedValue { bits: value.to_bits(), ..PushedValue::default() },
            Value::Histogram(histogram) => PushedValue { histogram: histogram.encoded(), ..PushedValue::default() },
        };
        let exemplar_bytes: usize = sample.exemplars.iter().map(|exemplar| size_of::<ExposedExemplar>() + exemplar.labels.bytes()).sum();
        self.count(series.bytes(&[]) + exemplar_bytes)?;
        if let Err(reason) = self.take(place, sample, series) {
            self.pushed.refused += 1;
            self.pushed.failure.get_or_insert(PushFailure::Invalid(reason));
        }
        Ok(())
    }

    fn skip_malformed(&mut self, error: &dyn Fn() -> ReadError) -> bool {
        self.pushed.refused += 1;
        self.pushed.failure.get_or_insert_with(|| PushFailure::Invalid(error().to_string()));
        // Counted too, so that their number is bounded.
        self.count(PushedValue::default().bytes(&[])).is_ok()
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), String> {
        self.memory.grow(bytes).or_else(|error| self.end(error.into()))
    }

    fn skip_exemplar(&mut self) {
        self.pushed.exemplars_refused += 1;
    }

    /// Called last. Assigns the series to their families.
    fn metadata(&mut self, families: Option<Vec<Metadata>>) {
        let mut families = families.unwrap_or_default();
        let types: HashMap<&str, MetricType> = families.iter().map(|family| (family.metric.as_str(), family.metric_type)).collect();
        for series in self.pushed.series.values_mut() {
            let length = family_of(&series.family, &types).len();
            series.family.truncate(length);
        }
        families.retain(|family| family.metric_type != MetricType::Unknown || !family.help.is_empty() || !family.unit.is_empty());
        let mut bytes = 0;
        families.retain(|family| {
            bytes += size_of::<Metadata>() + family.metric.len() + family.help.len() + family.unit.len();
            bytes <= GROUP_BYTES_MAX / 2
        });
        self.pushed.metadata = families;
    }
}

/// The family of a metric name: `h` for `h_bucket` where `h` is declared a histogram, else the name itself. The total of a counter is a family
/// of its own, as in the text format and protobuf.
fn family_of<'a>(name: &'a str, types: &HashMap<&str, MetricType>) -> &'a str {
    let Some((family, suffix)) = name.rsplit_once('_').filter(|_| !types.contains_key(name)) else { return name };
    match (types.get(family), suffix) {
        (Some(MetricType::Histogram | MetricType::GaugeHistogram), "bucket" | "sum" | "count" | "gsum" | "gcount")
        | (Some(MetricType::Summary), "sum" | "count")
            if !family.is_empty() =>
        {
            family
        }
        _ => name,
    }
}

/// `name{a="b"}`, shortened.
pub fn shown(key: &[u8]) -> String {
    let mut pairs = Vec::new();
    let is_whole = formats::label_forms::pair_labels(key, &mut pairs).is_ok();
    describe_labels(pairs, is_whole)
}
