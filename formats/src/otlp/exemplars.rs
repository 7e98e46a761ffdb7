//! Exemplars of data points.
//!
//! ```text
//! Exemplar { fixed64 time_unix_nano = 2; oneof { double as_double = 3; sfixed64 as_int = 6; } bytes span_id = 4;
//!            bytes trace_id = 5; repeated KeyValue filtered_attributes = 7; }
//! ```

use scraping::protobuf::{Cursor, FIXED64, LENGTH, tag};
use storage::Exemplar;

use crate::decode_error::DecodeError;
use crate::otlp::fault::Fault;
use crate::otlp::labels::attributes;
use crate::otlp::points::milliseconds;

/// OpenMetrics' limit on an exemplar's labels. Attributes are dropped rather than exceed it.
const CHARACTERS_MAX: usize = 128;
/// A trace id has sixteen bytes, a span id eight.
const ID_BYTES_MAX: usize = 16;

/// An SDK keeps one for each bucket or core.
const EXEMPLARS_MAX: usize = 1024;

/// The exemplars of a point. OTLP gives them in no order.
#[derive(Default)]
pub struct Exemplars {
    /// The greatest value first.
    left: Vec<Exemplar>,
    /// How many were skipped: they have no value, cannot be read, or are too many.
    pub refused: usize,
}

impl Exemplars {
    /// Reads the exemplars in `field` of a point. `timestamp_ms` is used for those without a timestamp.
    pub fn of(mut point: Cursor, field: Option<u32>, timestamp_ms: i64) -> Result<Exemplars, DecodeError> {
        let mut all = Exemplars::default();
        while field.is_some() && !point.is_empty() {
            match point.tag()? {
                other if Some(other) != field => point.skip(other)?,
                _ => match read(point.message()?, timestamp_ms) {
                    Ok(Some(exemplar)) if all.left.len() < EXEMPLARS_MAX => all.left.push(exemplar),
                    _ => all.refused += 1,
                },
            }
        }
        all.left.sort_by(|left, right| right.value.total_cmp(&left.value));
        Ok(all)
    }

    /// Takes those whose values are not above the bound, in the order of time, which the storage needs.
    pub fn take_up_to(&mut self, bound: Option<f64>) -> Vec<Exemplar> {
        let above = bound.map_or(0, |bound| self.left.partition_point(|exemplar| exemplar.value.total_cmp(&bound).is_gt()));
        let mut taken: Vec<Exemplar> = self.left.drain(above..).rev().collect();
        taken.sort_by_key(|exemplar| exemplar.timestamp_ms);
        taken
    }
}

fn read(whole: Cursor, timestamp_ms: i64) -> Result<Option<Exemplar>, DecodeError> {
    const TIME: u32 = tag(2, FIXED64);
    const AS_DOUBLE: u32 = tag(3, FIXED64);
    const SPAN: u32 = tag(4, LENGTH);
    const TRACE: u32 = tag(5, LENGTH);
    const AS_INT: u32 = tag(6, FIXED64);
    let mut exemplar = whole;
    let (mut time, mut value, mut span, mut trace) = (0, None, String::new(), String::new());
    while !exemplar.is_empty() {
        match exemplar.tag()? {
            TIME => time = milliseconds(exemplar.fixed64()?),
            AS_DOUBLE => value = Some(f64::from_bits(exemplar.fixed64()?)),
            AS_INT => value = Some(exemplar.fixed64()? as i64 as f64),
            SPAN => span = hex(&mut exemplar)?,
            TRACE => trace = hex(&mut exemplar)?,
            other => exemplar.skip(other)?,
        }
    }
    let Some(value) = value else { return Ok(None) };
    let ids = [("trace_id", trace), ("span_id", span)].into_iter().filter(|(_, id)| !id.is_empty());
    let mut labels: Vec<(String, String)> = ids.map(|(name, id)| (name.to_string(), id)).collect();
    add_attributes(whole, &mut labels)?;
    labels.sort();
    labels.dedup_by(|later, earlier| later.0 == earlier.0);
    Ok(Some(Exemplar { timestamp_ms: if time == 0 { timestamp_ms } else { time }, value, labels }))
}

/// All of the attributes or none.
fn add_attributes(exemplar: Cursor, labels: &mut Vec<(String, String)>) -> Result<(), DecodeError> {
    let mut found = match attributes(exemplar, tag(7, LENGTH)) {
        Ok(found) => found,
        Err(Fault::Refused(..)) => return Ok(()),
        Err(Fault::Broken(error)) => return Err(error),
    };
    found.retain(|(_, text)| !text.is_empty());
    let own = labels.iter().map(|(name, value)| name.chars().count() + value.chars().count());
    let added = found.iter().map(|(key, text)| key.chars().count() + text.chars().count());
    if own.chain(added).sum::<usize>() <= CHARACTERS_MAX {
        labels.extend(found.into_iter().map(|(key, text)| (key.to_string(), text.into_owned())));
    }
    Ok(())
}

/// An id as hexadecimal digits; zeros alone mean that there is none.
fn hex(exemplar: &mut Cursor) -> Result<String, DecodeError> {
    let start = exemplar.at();
    let bytes = exemplar.bytes()?;
    if bytes.len() > ID_BYTES_MAX {
        return Err(DecodeError::protobuf(start, "trace or span id is longer than 16 bytes"));
    }
    Ok(if bytes.iter().any(|&byte| byte != 0) { model::hex::encode(bytes) } else { String::new() })
}
