//! One `Metric` of a family: its labels as bytes, and its numbers.
//!
//! ```text
//! Gauge, Untyped { value 1 }                       Counter { value 1; exemplar 2; start 3 }
//! Summary        { count 1; sum 2; quantile 3 { quantile 1; value 2 }; start 4 }
//! Exemplar       { label 1; value 2; timestamp 3 }      Timestamp { seconds 1; nanos 2 }
//! ```

use model::histogram::CounterResetHint;
use storage::MetricType;

use crate::exposition::classic_histograms::Classic;
use crate::exposition::feed::Attached;
use crate::exposition::problem::Problem;
use crate::exposition::wire::Field;
use crate::protobuf::Cursor;

use super::native::{self, HistogramForms};
use super::values::{exemplar, ordinary, timestamp_ms};

pub struct Metric<'a> {
    /// The raw bytes of each `LabelPair`.
    pub labels: Vec<&'a [u8]>,
    pub attached: Attached,
    pub numbers: Numbers,
    /// Exemplars that were left out because they cannot be read.
    pub bad_exemplars: usize,
}

pub enum Numbers {
    None,
    Float(f64),
    /// The quantiles are stored as buckets.
    Summary(Classic),
    Histogram(Box<HistogramForms>),
}

impl<'a> Metric<'a> {
    pub fn read(bytes: &'a [u8], metric_type: MetricType) -> Result<Self, Problem> {
        let mut metric = Metric { labels: Vec::new(), attached: Attached::default(), numbers: Numbers::None, bad_exemplars: 0 };
        let mut fields = Cursor::new(bytes);
        while let Some((number, field)) = fields.field()? {
            match number {
                1 => metric.labels.push(field.bytes()),
                2 | 5 => metric.numbers = Numbers::Float(value(field)?),
                3 => metric.counter(field)?,
                4 => metric.summary(field)?,
                6 => metric.attached.timestamp_ms = Some(field.unsigned() as i64).filter(|time| *time != 0),
                7 => {
                    let mut forms = native::read(field.bytes(), &mut metric.attached, &mut metric.bad_exemplars)?;
                    if let Some(native) = forms.native.as_mut().filter(|_| metric_type == MetricType::GaugeHistogram) {
                        native.reset_hint = CounterResetHint::Gauge;
                    }
                    metric.numbers = Numbers::Histogram(Box::new(forms));
                }
                _ => {}
            }
        }
        Ok(metric)
    }

    fn counter(&mut self, field: Field<'_>) -> Result<(), Problem> {
        let mut fields = Cursor::new(field.bytes());
        let mut counted = 0.0;
        while let Some((number, field)) = fields.field()? {
            match number {
                1 => counted = ordinary(field.double()),
                2 => self.attached.exemplars.extend(exemplar(field, &mut self.bad_exemplars)),
                3 => self.attached.start_ms = Some(timestamp_ms(field)?),
                _ => {}
            }
        }
        self.numbers = Numbers::Float(counted);
        Ok(())
    }

    fn summary(&mut self, field: Field<'_>) -> Result<(), Problem> {
        let mut summary = Classic::default();
        let mut fields = Cursor::new(field.bytes());
        while let Some((number, field)) = fields.field()? {
            match number {
                1 => summary.count = Some(field.unsigned() as f64),
                2 => summary.sum = ordinary(field.double()),
                3 => {
                    let (mut quantile, mut value) = (0.0, 0.0);
                    let mut fields = Cursor::new(field.bytes());
                    while let Some((number, field)) = fields.field()? {
                        match number {
                            1 => quantile = field.double(),
                            2 => value = ordinary(field.double()),
                            _ => {}
                        }
                    }
                    summary.buckets.push((quantile, value));
                }
                4 => self.attached.start_ms = Some(timestamp_ms(field)?),
                _ => {}
            }
        }
        self.numbers = Numbers::Summary(summary);
        Ok(())
    }
}

fn value(field: Field<'_>) -> Result<f64, Problem> {
    let mut fields = Cursor::new(field.bytes());
    let mut value = 0.0;
    while let Some((number, field)) = fields.field()? {
        if number == 1 {
            value = ordinary(field.double());
        }
    }
    Ok(value)
}
