//! Parsers for fields that several messages share: numbers, timestamps, labels and exemplars.

use model::labels::{LabelSet, METRIC_NAME};
use storage::histogram::NORMAL_NAN_BITS;

use crate::exposition::problem::{LABELS_MAX, Problem};
use crate::exposition::sample::ExposedExemplar;
use crate::exposition::wire::Field;
use crate::protobuf::Cursor;

/// The labels of `LabelPair { name 1; value 2 }` messages.
pub fn read_labels(pairs: &[&[u8]], labels: &mut LabelSet) -> Result<(), Problem> {
    for pair in pairs {
        let (mut name, mut value) = ("", "");
        let mut fields = Cursor::new(pair);
        while let Some((number, field)) = fields.field()? {
            match number {
                1 => name = field.text()?,
                2 => value = field.text()?,
                _ => {}
            }
        }
        if name.is_empty() || name == METRIC_NAME {
            return Err(Problem::NoLabelName);
        }
        labels.push_unsorted(name, value);
        if labels.len() > LABELS_MAX {
            return Err(Problem::TooManyLabels);
        }
    }
    labels.sort().map_err(Problem::TwoLabels)
}

/// A NaN from outside must not look like a stale marker.
pub fn ordinary(value: f64) -> f64 {
    if value.is_nan() { f64::from_bits(NORMAL_NAN_BITS) } else { value }
}

/// A malformed exemplar is counted in `bad`; its sample is kept.
pub fn exemplar(field: Field<'_>, bad: &mut usize) -> Option<ExposedExemplar> {
    read_exemplar(field).inspect_err(|_| *bad += 1).ok()
}

fn read_exemplar(field: Field<'_>) -> Result<ExposedExemplar, Problem> {
    let (mut exemplar, mut pairs) = (ExposedExemplar::default(), Vec::new());
    let mut fields = Cursor::new(field.bytes());
    while let Some((number, field)) = fields.field()? {
        match number {
            1 => pairs.push(field.bytes()),
            2 => exemplar.value = ordinary(field.double()),
            3 => exemplar.timestamp_ms = Some(timestamp_ms(field)?),
            _ => {}
        }
    }
    read_labels(&pairs, &mut exemplar.labels)?;
    Ok(exemplar)
}

pub fn timestamp_ms(field: Field<'_>) -> Result<i64, Problem> {
    let (mut seconds, mut nanos) = (0i64, 0i64);
    let mut fields = Cursor::new(field.bytes());
    while let Some((number, field)) = fields.field()? {
        match number {
            1 => seconds = field.unsigned() as i64,
            2 => nanos = field.unsigned() as i64,
            _ => {}
        }
    }
    Ok(seconds.saturating_mul(1000).saturating_add(nanos / 1_000_000))
}
