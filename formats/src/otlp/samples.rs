//! The samples of one point: one series for a number or a native histogram, several for a classic histogram or a summary.

use model::histogram::Histogram;
use model::labels::METRIC_NAME;
use model::sample::STALE_MARKER_BITS;
use scraping::protobuf::Cursor;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::columns::SampleColumns;
use crate::decode_error::DecodeError;
use crate::otlp::exemplars::Exemplars;
use crate::otlp::fault::Fault;
use crate::otlp::labels::AttributeLabels;
use crate::otlp::metric::{DELTA, DataKind, Metric};
use crate::otlp::native;
use crate::otlp::points::{self, ExplicitPoint, Moment, SummaryPoint};
use crate::otlp::settings::OtlpSettings;

/// The validated values of a point, so that staging cannot fail halfway.
pub enum Values {
    Number(Moment, f64),
    Classic(ExplicitPoint),
    Native(Moment, Histogram),
    Summary(SummaryPoint),
}

impl Values {
    pub fn read(metric: &Metric, point: Cursor, settings: &OtlpSettings) -> Result<Values, Fault> {
        let is_delta = metric.temporality == DELTA;
        let (moment, histogram) = match metric.kind {
            DataKind::Gauge | DataKind::Sum | DataKind::None => return points::number(point).map(|(at, value)| Values::Number(at, value)),
            DataKind::Summary => return points::summary(point).map(Values::Summary),
            DataKind::Histogram if !settings.convert_histograms_to_nhcb => return points::explicit(point).map(Values::Classic),
            DataKind::Histogram => points::explicit(point).map(|read| (read.moment, native::from_explicit(&read, is_delta)))?,
            DataKind::Exponential => points::exponential(point).map(|read| (read.moment, native::from_exponential(&read, is_delta)))?,
        };
        let histogram = histogram.map_err(Fault::value)?;
        histogram.validate().map_err(|problem| Fault::value(problem.to_string()))?;
        Ok(Values::Native(moment, histogram))
    }

    pub fn moment(&self) -> Moment {
        match self {
            Values::Number(moment, _) | Values::Native(moment, _) => *moment,
            Values::Classic(point) => point.moment,
            Values::Summary(point) => point.moment,
        }
    }

    /// The label that its series have beside the attributes.
    pub fn own_label(&self) -> Option<&'static str> {
        match self {
            Values::Classic(_) => Some("le"),
            Values::Summary(_) => Some("quantile"),
            Values::Number(..) | Values::Native(..) => None,
        }
    }

    /// Equal for two points of a metric that have the same series in the same order, and whose values may be added.
    pub fn layout(&self, kind: DataKind) -> Option<u64> {
        match self {
            _ if self.moment().is_stale => None,
            Values::Number(..) if kind == DataKind::Sum => Some(0),
            Values::Classic(point) => {
                let bounds = point.bounds.iter().take(point.counts.len());
                Some(bounds.fold(u64::from(point.sum.is_some()), |hash, bound| xxh3_64_with_seed(&bound.to_le_bytes(), hash)))
            }
            _ => None,
        }
    }
}

/// Writes series into the columns; one for each request.
pub struct SampleWriter<'c> {
    pub columns: &'c mut SampleColumns,
    arena_max: usize,
    /// While a point is added to an earlier one: the position of the sample that the next value goes to.
    adding_to: Option<usize>,
    /// Scratch: a bound or quantile, and a series' name.
    text: String,
    name: String,
}

impl<'c> SampleWriter<'c> {
    /// `arena_max` bounds the bytes of all labels.
    pub fn new(columns: &'c mut SampleColumns, arena_max: usize) -> SampleWriter<'c> {
        SampleWriter { columns, arena_max, adding_to: None, text: String::new(), name: String::new() }
    }

    /// Stages a point. With `adding_to` its values are added to the samples from there on, which a point of the same layout has staged.
    pub fn point(
        &mut self,
        name: &str,
        labels: &AttributeLabels,
        values: &Values,
        mut exemplars: Exemplars,
        adding_to: Option<usize>,
    ) -> Result<(), DecodeError> {
        self.adding_to = adding_to;
        match values {
            Values::Number(moment, value) => self.sample(name, "", labels, None, *moment, *value)?,
            Values::Classic(point) => self.classic(name, labels, point, &mut exemplars)?,
            Values::Native(moment, histogram) => {
                self.begin(name, "", labels, None)?;
                self.columns.push_histogram(moment.timestamp_ms, histogram);
            }
            Values::Summary(point) => self.summary(name, labels, point)?,
        }
        self.exemplars(&mut exemplars, None);
        self.columns.exemplars_refused += exemplars.refused;
        Ok(())
    }

    /// `_sum`, `_count` and one `_bucket` for each bound; an exemplar goes to the bucket that counts it.
    fn classic(
        &mut self,
        name: &str,
        labels: &AttributeLabels,
        point: &ExplicitPoint,
        exemplars: &mut Exemplars,
    ) -> Result<(), DecodeError> {
        let ExplicitPoint { moment, count, .. } = *point;
        if let Some(sum) = point.sum {
            self.sample(name, "_sum", labels, None, moment, sum)?;
        }
        self.sample(name, "_count", labels, None, moment, count as f64)?;
        let mut cumulative = 0u64;
        for (&bound, &count) in point.bounds.iter().zip(&point.counts) {
            cumulative = cumulative.wrapping_add(count);
            self.sample(name, "_bucket", labels, Some(("le", bound)), moment, cumulative as f64)?;
            self.exemplars(exemplars, Some(bound));
        }
        self.sample(name, "_bucket", labels, Some(("le", f64::INFINITY)), moment, count as f64)
    }

    fn summary(&mut self, name: &str, labels: &AttributeLabels, point: &SummaryPoint) -> Result<(), DecodeError> {
        self.sample(name, "_sum", labels, None, point.moment, point.sum)?;
        self.sample(name, "_count", labels, None, point.moment, point.count as f64)?;
        for &(quantile, value) in &point.quantiles {
            self.sample(name, "", labels, Some(("quantile", quantile)), point.moment, value)?;
        }
        Ok(())
    }

    /// Attaches the next exemplars, up to `bound` or all, to the last series. A point that is added to an earlier one has no series of its
    /// own.
    fn exemplars(&mut self, exemplars: &mut Exemplars, bound: Option<f64>) {
        for exemplar in exemplars.take_up_to(bound) {
            match self.adding_to {
                Some(_) => self.columns.exemplars_refused += 1,
                None => self.columns.push_exemplar(&exemplar),
            }
        }
    }

    fn sample(
        &mut self,
        name: &str,
        suffix: &str,
        labels: &AttributeLabels,
        extra: Option<(&str, f64)>,
        moment: Moment,
        value: f64,
    ) -> Result<(), DecodeError> {
        if let Some(position) = &mut self.adding_to {
            if let Some(sum) = self.columns.values.get_mut(*position) {
                *sum = storage::histogram::ordinary(*sum + value);
            }
            *position += 1;
            return Ok(());
        }
        self.begin(name, suffix, labels, extra)?;
        let value = if moment.is_stale { f64::from_bits(STALE_MARKER_BITS) } else { value };
        self.columns.push_sample(moment.timestamp_ms, value);
        Ok(())
    }

    /// Fails when labels of `bytes` bytes are too large for one request.
    pub fn check_spelled(&self, bytes: usize) -> Result<(), DecodeError> {
        let too_large = DecodeError::TooLarge { what: "the labels of the request, spelled out,", limit_bytes: self.arena_max };
        if bytes > self.arena_max { Err(too_large) } else { Ok(()) }
    }

    /// Opens a series with these labels and, as another label, a bound or quantile.
    pub fn begin(&mut self, name: &str, suffix: &str, labels: &AttributeLabels, extra: Option<(&str, f64)>) -> Result<(), DecodeError> {
        self.check_spelled(self.columns.arena_mark())?;
        let mark = self.columns.arena_mark();
        self.name.clear();
        self.name.push_str(name);
        self.name.push_str(suffix);
        self.columns.push_pair(METRIC_NAME.as_bytes(), self.name.as_bytes());
        for (name, value) in labels.iter() {
            self.columns.push_pair(name.as_bytes(), value.as_bytes());
        }
        if let Some((name, value)) = extra {
            write_bound(&mut self.text, value);
            self.columns.push_pair(name.as_bytes(), self.text.as_bytes());
        }
        self.columns.begin_series_from_arena(mark)
    }
}

/// Never with an exponent: `0.0000001`, `+Inf`.
fn write_bound(out: &mut String, value: f64) {
    use std::fmt::Write;
    out.clear();
    let written = if value.is_infinite() { out.write_str(if value > 0.0 { "+Inf" } else { "-Inf" }) } else { write!(out, "{value}") };
    // Writing to a String cannot fail.
    written.unwrap_or_default();
}
