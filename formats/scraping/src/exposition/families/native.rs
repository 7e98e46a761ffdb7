//! The `Histogram` message, which holds a classic histogram, a native one, or both.
//!
//! ```text
//! Histogram { sample_count 1; sample_sum 2; bucket 3 { count 1; bound 2; exemplar 3; float count 4 };
//!             sample_count_float 4; schema 5; zero_threshold 6; zero_count 7; zero_count_float 8;
//!             negative_span 9, _delta 10, _count 11;
//!             positive_span 12, _delta 13, _count 14; start 15; exemplars 16 }
//! BucketSpan { offset 1; length 2 }
//! ```

use model::histogram::{CounterResetHint, Counts, Histogram, Span, absolute_counts};

use crate::exposition::classic_histograms::Classic;
use crate::exposition::feed::Attached;
use crate::exposition::problem::Problem;
use crate::exposition::sample::ExposedExemplar;
use crate::exposition::wire::Field;
use crate::protobuf::Cursor;

use super::values::{exemplar, ordinary, timestamp_ms};

/// A histogram may be exposed in both forms at once.
#[derive(Default)]
pub struct HistogramForms {
    pub classic: Classic,
    /// One entry per classic bucket.
    pub bucket_exemplars: Vec<Option<ExposedExemplar>>,
    pub native: Option<Histogram>,
}

/// One side of a native histogram.
#[derive(Default)]
struct Side {
    spans: Vec<Span>,
    deltas: Vec<i64>,
    counts: Vec<f64>,
}

#[derive(Default)]
struct Fields {
    count: u64,
    count_float: f64,
    sum: f64,
    schema: i32,
    zero_threshold: f64,
    zero_count: u64,
    zero_count_float: f64,
    negative: Side,
    positive: Side,
}

/// Reads both forms. Start and exemplars go to `attached`; without exemplars of its own, a native histogram has those of the
/// classic buckets.
pub fn read(bytes: &[u8], attached: &mut Attached, bad_exemplars: &mut usize) -> Result<HistogramForms, Problem> {
    let (mut fields, mut forms) = (Fields::default(), HistogramForms::default());
    let mut message = Cursor::new(bytes);
    while let Some((number, field)) = message.field()? {
        match number {
            1 => fields.count = field.unsigned(),
            2 => fields.sum = ordinary(field.double()),
            3 => bucket(field, &mut forms, bad_exemplars)?,
            4 => fields.count_float = field.double(),
            5 => fields.schema = field.signed() as i32,
            6 => fields.zero_threshold = field.double(),
            7 => fields.zero_count = field.unsigned(),
            8 => fields.zero_count_float = field.double(),
            9 => fields.negative.spans.push(span(field)?),
            10 => field.push_signed(&mut fields.negative.deltas)?,
            11 => field.push_doubles(&mut fields.negative.counts),
            12 => fields.positive.spans.push(span(field)?),
            13 => field.push_signed(&mut fields.positive.deltas)?,
            14 => field.push_doubles(&mut fields.positive.counts),
            15 => attached.start_ms = Some(timestamp_ms(field)?),
            16 => attached.exemplars.extend(exemplar(field, bad_exemplars)),
            _ => {}
        }
    }
    if attached.exemplars.is_empty() {
        attached.exemplars.extend(forms.bucket_exemplars.iter().flatten().filter(|exemplar| exemplar.timestamp_ms.is_some()).cloned());
    }
    forms.classic.sum = fields.sum;
    forms.classic.count = Some(if fields.count_float > 0.0 { fields.count_float } else { fields.count as f64 });
    let is_native = !fields.positive.spans.is_empty()
        || !fields.negative.spans.is_empty()
        || fields.zero_threshold > 0.0
        || fields.zero_count > 0
        || fields.zero_count_float > 0.0;
    forms.native = if is_native { Some(fields.native()?) } else { None };
    Ok(forms)
}

fn bucket(field: Field<'_>, forms: &mut HistogramForms, bad_exemplars: &mut usize) -> Result<(), Problem> {
    let (mut count, mut count_float, mut bound, mut found) = (0, 0.0, 0.0, None);
    let mut message = Cursor::new(field.bytes());
    while let Some((number, field)) = message.field()? {
        match number {
            1 => count = field.unsigned(),
            2 => bound = field.double(),
            3 => found = exemplar(field, bad_exemplars),
            4 => count_float = field.double(),
            _ => {}
        }
    }
    forms.classic.buckets.push((bound, if count_float > 0.0 { count_float } else { count as f64 }));
    forms.bucket_exemplars.push(found);
    Ok(())
}

fn span(field: Field<'_>) -> Result<Span, Problem> {
    let mut span = Span::default();
    let mut message = Cursor::new(field.bytes());
    while let Some((number, field)) = message.field()? {
        match number {
            1 => span.offset = field.signed() as i32,
            2 => span.length = field.unsigned() as u32,
            _ => {}
        }
    }
    Ok(span)
}

impl Fields {
    fn native(self) -> Result<Histogram, Problem> {
        let counts = if self.count_float > 0.0 || self.zero_count_float > 0.0 {
            let (positive, negative) = (self.positive.counts, self.negative.counts);
            Counts::Float { count: self.count_float, zero_count: self.zero_count_float, positive, negative }
        } else {
            let (positive, negative) = (absolute_counts(&self.positive.deltas)?, absolute_counts(&self.negative.deltas)?);
            Counts::Integer { count: self.count, zero_count: self.zero_count, positive, negative }
        };
        // An empty span only marks the histogram as native.
        let filled = |spans: Vec<Span>| if spans == [Span::default()] { Vec::new() } else { spans };
        let histogram = Histogram {
            reset_hint: CounterResetHint::Unknown,
            schema: self.schema,
            zero_threshold: self.zero_threshold,
            sum: self.sum,
            counts,
            positive_spans: filled(self.positive.spans),
            negative_spans: filled(self.negative.spans),
            custom_values: Vec::new(),
        };
        Ok(histogram.reduced())
    }
}
