//! One metric of a request, with its points not yet decoded. Its message is described in [`crate::otlp::translate`].

use scraping::protobuf::{Cursor, LENGTH, VARINT, tag};
use storage::MetricType;

use crate::decode_error::DecodeError;
use crate::label_forms::LABEL_VALUE_BYTES_MAX;
use crate::otlp::json::PROBLEM;
use crate::otlp::names::NameKind;

/// The field that holds the points, for every kind of data.
pub const POINT: u32 = tag(1, LENGTH);

pub const DELTA: u64 = 1;
pub const CUMULATIVE: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataKind {
    None,
    Gauge,
    Sum,
    Histogram,
    Exponential,
    Summary,
}

impl DataKind {
    /// The field that holds a point's attributes.
    pub fn attributes(self) -> u32 {
        match self {
            DataKind::Gauge | DataKind::Sum | DataKind::Summary | DataKind::None => tag(7, LENGTH),
            DataKind::Histogram => tag(9, LENGTH),
            DataKind::Exponential => tag(1, LENGTH),
        }
    }

    /// The field that holds a point's exemplars. Prometheus drops those of gauges.
    pub fn exemplars(self) -> Option<u32> {
        match self {
            DataKind::Sum => Some(tag(5, LENGTH)),
            DataKind::Histogram => Some(tag(8, LENGTH)),
            DataKind::Exponential => Some(tag(11, LENGTH)),
            DataKind::Gauge | DataKind::Summary | DataKind::None => None,
        }
    }

    pub fn has_temporality(self) -> bool {
        matches!(self, DataKind::Sum | DataKind::Histogram | DataKind::Exponential)
    }
}

/// A metric whose points are not yet decoded.
pub struct Metric<'a> {
    pub name: &'a str,
    /// False if the name or the unit is not UTF-8, or was cut for its length. All three texts end before their first invalid byte.
    pub is_named: bool,
    pub description: &'a str,
    pub unit: &'a str,
    pub kind: DataKind,
    /// The gauge, sum, histogram or summary.
    pub data: Cursor<'a>,
    /// [`DELTA`], [`CUMULATIVE`] or neither.
    pub temporality: u64,
    is_monotonic: bool,
    /// What was wrong with its JSON.
    pub problem: Option<&'a [u8]>,
}

impl<'a> Metric<'a> {
    pub fn read(mut metric: Cursor<'a>) -> Result<Metric<'a>, DecodeError> {
        const NAME: u32 = tag(1, LENGTH);
        const DESCRIPTION: u32 = tag(2, LENGTH);
        const UNIT: u32 = tag(3, LENGTH);
        const GAUGE: u32 = tag(5, LENGTH);
        const SUM: u32 = tag(7, LENGTH);
        const HISTOGRAM: u32 = tag(9, LENGTH);
        const EXPONENTIAL: u32 = tag(10, LENGTH);
        const SUMMARY: u32 = tag(11, LENGTH);
        let [mut name, mut description, mut unit]: [&[u8]; 3] = [b""; 3];
        let (mut kind, mut data, mut problem) = (DataKind::None, Cursor::new(&[]), None);
        while !metric.is_empty() {
            let found = metric.tag()?;
            kind = match found {
                NAME => {
                    name = metric.bytes()?;
                    continue;
                }
                DESCRIPTION => {
                    description = metric.bytes()?;
                    continue;
                }
                UNIT => {
                    unit = metric.bytes()?;
                    continue;
                }
                PROBLEM => {
                    problem = Some(metric.bytes()?);
                    continue;
                }
                GAUGE => DataKind::Gauge,
                SUM => DataKind::Sum,
                HISTOGRAM => DataKind::Histogram,
                EXPONENTIAL => DataKind::Exponential,
                SUMMARY => DataKind::Summary,
                other => {
                    metric.skip(other)?;
                    continue;
                }
            };
            data = metric.message()?;
        }
        let text = |bytes: &'a [u8]| bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let short = |bytes: &'a [u8]| text(&bytes[..bytes.len().min(LABEL_VALUE_BYTES_MAX)]);
        let is_named = short(name).len() == name.len() && short(unit).len() == unit.len();
        let (name, description, unit) = (short(name), text(description), short(unit));
        let mut read = Metric { name, is_named, description, unit, kind, data, temporality: 0, is_monotonic: false, problem };
        read.read_aggregation()?;
        Ok(read)
    }

    fn read_aggregation(&mut self) -> Result<(), DecodeError> {
        const TEMPORALITY: u32 = tag(2, VARINT);
        const MONOTONIC: u32 = tag(3, VARINT);
        let mut data = self.data;
        while !data.is_empty() {
            match data.tag()? {
                TEMPORALITY => self.temporality = data.varint()?,
                MONOTONIC => self.is_monotonic = data.varint()? != 0,
                other => data.skip(other)?,
            }
        }
        Ok(())
    }

    pub fn point_count(&self) -> Result<usize, DecodeError> {
        let (mut data, mut count) = (self.data, 0);
        while !data.is_empty() {
            let found = data.tag()?;
            count += usize::from(found == POINT);
            data.skip(found)?;
        }
        Ok(count)
    }

    pub fn name_kind(&self) -> NameKind {
        match self.kind {
            DataKind::Gauge => NameKind::Gauge,
            DataKind::Sum if self.is_monotonic => NameKind::Counter,
            _ => NameKind::Other,
        }
    }

    /// Metrics of delta temporality have no type that would fit them.
    pub fn prometheus_type(&self) -> MetricType {
        match self.kind {
            DataKind::Gauge => MetricType::Gauge,
            DataKind::Summary => MetricType::Summary,
            DataKind::None => MetricType::Unknown,
            _ if self.temporality == DELTA => MetricType::Unknown,
            DataKind::Sum if self.is_monotonic => MetricType::Counter,
            DataKind::Sum => MetricType::Gauge,
            DataKind::Histogram | DataKind::Exponential => MetricType::Histogram,
        }
    }
}
