//! Delimited protobuf: length-prefixed `io.prometheus.client.MetricFamily` messages. The only format with native histograms.
//!
//! ```text
//! MetricFamily { name 1; help 2; type 3; metric 4; unit 5 }
//! Metric       { label 1 { name 1; value 2 }; gauge 2; counter 3; summary 4; untyped 5; timestamp_ms 6;
//!                histogram 7 }
//! ```
//! A series' key is made of the family's name, the raw bytes of the labels, and which part of a histogram it is.

use model::labels::{LabelSet, METRIC_NAME};
use storage::exemplar::{HELP_BYTES_MAX, UNIT_BYTES_MAX};
use storage::{Metadata, MetricType};
use xxhash_rust::xxh3::xxh3_64;

use super::HistogramOptions;
use super::comments::kept_text;
use super::feed::{Attached, Feed};
use super::problem::{FAMILIES_MAX, Problem, ReadError, check_entry};
use super::sample::{Sink, Value};
use super::series_memory::Context;
use super::wire::Field;
use crate::protobuf::Cursor;
use metric::{Metric, Numbers};

mod values;
mod native;
mod metric;

/// Reads all families.
pub fn read<S: Sink>(body: &[u8], options: HistogramOptions, feed: Feed<'_, S>) -> Result<(), ReadError> {
    let mut reader = Families { options, feed, key: Vec::new() };
    let (mut headers, mut headers_hash) = (Vec::new(), 0u64);
    let mut rest = Cursor::new(body);
    let mut number = 0;
    while !rest.is_empty() {
        number += 1;
        let (mut header, bytes) = (Header::default(), rest.rest());
        reader.family(number, &mut rest, &mut header).map_err(|problem| ReadError::in_family(number, header.name, bytes, problem))?;
        headers_hash = headers_hash.rotate_left(7) ^ header.hash();
        if headers.len() < FAMILIES_MAX {
            headers.push(header);
        }
    }
    let finished = reader.feed.finish(headers_hash, |fits| {
        headers
            .iter()
            .map(Header::metadata)
            .take_while(|family| fits(family.metric.len() + family.help.len() + family.unit.len()))
            .collect()
    });
    finished.map_err(|problem| ReadError::in_family(number, "", &[], problem))
}

/// The raw name and metadata of a family.
#[derive(Clone, Copy, Default)]
struct Header<'a> {
    name: &'a str,
    help: &'a [u8],
    unit: &'a [u8],
    metric_type: MetricType,
}

impl Header<'_> {
    fn hash(&self) -> u64 {
        xxh3_64(self.name.as_bytes()) ^ xxh3_64(self.help).rotate_left(1) ^ xxh3_64(self.unit).rotate_left(2) ^ self.metric_type as u64
    }

    fn metadata(&self) -> Metadata {
        let (help, unit) = (kept_text(self.help, HELP_BYTES_MAX), kept_text(self.unit, UNIT_BYTES_MAX));
        Metadata { metric: self.name.to_owned(), metric_type: self.metric_type, help, unit }
    }
}

struct Families<'f, S: Sink> {
    options: HistogramOptions,
    feed: Feed<'f, S>,
    key: Vec<u8>,
}

/// What is added to a family's name and labels for one part of a histogram or summary.
struct Part<'p> {
    suffix: &'static str,
    /// `le` or `quantile`.
    bound: Option<(&'p str, f64)>,
}

const WHOLE: Part<'static> = Part { suffix: "", bound: None };

impl<S: Sink> Families<'_, S> {
    fn family<'a>(&mut self, place: usize, rest: &mut Cursor<'a>, header: &mut Header<'a>) -> Result<(), Problem> {
        let family = Cursor::new(rest.bytes()?);
        let (mut fields, mut named) = (family, Ok(()));
        while let Some((number, field)) = fields.field()? {
            match number {
                1 => named = field.text().map(|name| header.name = name),
                2 => header.help = field.bytes(),
                3 => header.metric_type = metric_type(field),
                5 => header.unit = field.bytes(),
                _ => {}
            }
        }
        check_entry(header.name.as_bytes())?;
        let mut fields = family;
        while let Some((number, field)) = fields.field()? {
            if number == 4 {
                let metric = named.clone().and(check_entry(field.bytes())).and_then(|bytes| Metric::read(bytes, header.metric_type));
                if let Err(problem) = metric.and_then(|metric| self.metric(header, &metric)) {
                    self.feed.skip_malformed(problem, |problem| ReadError::in_family(place, header.name, field.bytes(), problem))?;
                }
            }
        }
        Ok(())
    }

    fn metric(&mut self, header: &Header<'_>, metric: &Metric<'_>) -> Result<(), Problem> {
        (0..metric.bad_exemplars).for_each(|_| self.feed.skip_exemplar());
        match &metric.numbers {
            // Prometheus does not fail the scrape.
            Numbers::None if S::IS_SCRAPE => {
                self.feed.leave_out(|| format!("{:.200}: {}", header.name, Problem::NoValue));
                Ok(())
            }
            Numbers::None => Err(Problem::NoValue),
            Numbers::Float(value) => self.part(header, metric, WHOLE, &metric.attached.float(*value)),
            Numbers::Summary(summary) => {
                for (quantile, value) in &summary.buckets {
                    let part = Part { suffix: "", bound: Some(("quantile", *quantile)) };
                    self.part(header, metric, part, &metric.attached.float(*value))?;
                }
                self.totals(header, metric, summary.sum, summary.count.unwrap_or_default())
            }
            Numbers::Histogram(histogram) => self.histogram(header, metric, histogram),
        }
    }

    /// Emits the configured forms of a histogram; see the table in the documentation of `scrape_native_histograms`.
    fn histogram(&mut self, header: &Header<'_>, metric: &Metric<'_>, histogram: &native::HistogramForms) -> Result<(), Problem> {
        if let Some(native) = histogram.native.as_ref().filter(|_| self.options.native) {
            native.validate()?;
            self.part(header, metric, WHOLE, &metric.attached.sample(Value::Histogram(native)))?;
            if histogram.classic.buckets.is_empty() || !self.options.classic_too {
                return Ok(());
            }
        } else if self.options.classic_to_custom_buckets {
            match histogram.classic.to_custom_buckets() {
                Some(converted) => self.part(header, metric, WHOLE, &metric.attached.sample(Value::Histogram(&converted)))?,
                None => self.feed.leave_out_histogram(header.name),
            }
            if !self.options.classic_too {
                return Ok(());
            }
        }
        let count = histogram.classic.count.unwrap_or_default();
        self.totals(header, metric, histogram.classic.sum, count)?;
        let has_last = histogram.classic.buckets.last().is_some_and(|last| last.0 == f64::INFINITY);
        let last = (!has_last).then_some((f64::INFINITY, count));
        for (place, (bound, value)) in histogram.classic.buckets.iter().copied().chain(last).enumerate() {
            let exemplars = histogram.bucket_exemplars.get(place).cloned().flatten().into_iter().collect();
            let attached = Attached { exemplars, ..metric.attached.times() };
            self.part(header, metric, Part { suffix: "_bucket", bound: Some(("le", bound)) }, &attached.float(value))?;
        }
        Ok(())
    }

    fn totals(&mut self, header: &Header<'_>, metric: &Metric<'_>, sum: f64, count: f64) -> Result<(), Problem> {
        let attached = metric.attached.times();
        self.part(header, metric, Part { suffix: "_count", bound: None }, &attached.float(count))?;
        self.part(header, metric, Part { suffix: "_sum", bound: None }, &attached.float(sum))
    }

    fn part(&mut self, header: &Header<'_>, metric: &Metric<'_>, part: Part<'_>, sample: &super::ExposedSample<'_>) -> Result<(), Problem> {
        let key = &mut self.key;
        key.clear();
        for bytes in [header.name.as_bytes(), part.suffix.as_bytes()] {
            key.extend_from_slice(bytes);
            key.push(0xff);
        }
        metric.labels.iter().for_each(|label| {
            key.extend_from_slice(&(label.len() as u32).to_le_bytes());
            key.extend_from_slice(label);
        });
        if let Some((name, bound)) = part.bound {
            key.extend_from_slice(name.as_bytes());
            key.extend_from_slice(&bound.to_bits().to_le_bytes());
        }
        let handle = self.feed.series(&self.key, Context::Protobuf, || labels(header, metric, &part))?;
        self.feed.sample(handle, sample)
    }
}

fn labels(header: &Header<'_>, metric: &Metric<'_>, part: &Part<'_>) -> Result<LabelSet, Problem> {
    let mut labels = LabelSet::new();
    if header.name.is_empty() {
        return Err(Problem::NoName);
    }
    labels.put(METRIC_NAME, format!("{}{}", header.name, part.suffix));
    values::read_labels(&metric.labels, &mut labels)?;
    if let Some((name, bound)) = part.bound {
        labels.put(name, model::number::open_metrics(bound));
    }
    Ok(labels)
}

fn metric_type(field: Field<'_>) -> MetricType {
    match field.unsigned() {
        0 => MetricType::Counter,
        1 => MetricType::Gauge,
        2 => MetricType::Summary,
        4 => MetricType::Histogram,
        5 => MetricType::GaugeHistogram,
        _ => MetricType::Unknown,
    }
}
