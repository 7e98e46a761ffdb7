//! The native histogram of remote write 1.0 and 2.0, which have the same message.
//!
//! ```text
//! Histogram  { oneof { uint64 count_int = 1; double count_float = 2; } double sum = 3; sint32 schema = 4; double zero_threshold = 5;
//!              oneof { uint64 zero_count_int = 6; double zero_count_float = 7; }
//!              repeated BucketSpan negative_spans = 8; repeated sint64 negative_deltas = 9; repeated double negative_counts = 10;
//!              repeated BucketSpan positive_spans = 11; repeated sint64 positive_deltas = 12; repeated double positive_counts = 13;
//!              CounterResetHint reset_hint = 14; int64 timestamp = 15; repeated double custom_values = 16; }
//! BucketSpan { sint32 offset = 1; uint32 length = 2; }
//! ```
//! Integer buckets are deltas: the first from zero, each other from the previous one. A histogram has float counts if its total count is a
//! float.

use model::histogram::{BUCKETS_MAX, CounterResetHint, Counts, Histogram, Span, absolute_counts};
use scraping::protobuf::{Cursor, FIXED64, LENGTH, VARINT, tag};

use crate::decode_error::DecodeError;

/// No valid histogram is longer, with a span, a count and a bound for each bucket. One byte of a message can become 16 when it is read.
const MESSAGE_BYTES_MAX: usize = 32 * BUCKETS_MAX;

/// A decoded histogram and its time, or what is wrong with it.
pub type Parsed = Result<(i64, Histogram), String>;

/// The raw fields of a message, before it is known which of them apply.
#[derive(Default)]
struct Fields {
    count_int: u64,
    count_float: Option<f64>,
    zero_count_int: u64,
    zero_count_float: f64,
    negative: Side,
    positive: Side,
    sum: f64,
    schema: i32,
    zero_threshold: f64,
    reset_hint: CounterResetHint,
    timestamp_ms: i64,
    custom_values: Vec<f64>,
}

#[derive(Default)]
struct Side {
    spans: Vec<Span>,
    deltas: Vec<i64>,
    counts: Vec<f64>,
}

/// Parses one message. An error means malformed protobuf; an invalid histogram is reported in the inner result.
pub fn parse(mut message: Cursor) -> Result<Parsed, DecodeError> {
    if message.rest().len() > MESSAGE_BYTES_MAX {
        return Ok(Err(format!("a histogram has more than {MESSAGE_BYTES_MAX} bytes; lower its resolution")));
    }
    let mut fields = Fields::default();
    while !message.is_empty() {
        match message.tag()? {
            tag if tag >> 3 >= 8 && tag >> 3 <= 10 => fields.negative.take(tag, 8, &mut message)?,
            tag if tag >> 3 >= 11 && tag >> 3 <= 13 => fields.positive.take(tag, 11, &mut message)?,
            tag => fields.take(tag, &mut message)?,
        }
    }
    Ok(fields.into_histogram())
}

impl Fields {
    fn take(&mut self, field: u32, message: &mut Cursor) -> Result<(), DecodeError> {
        const COUNT_INT: u32 = tag(1, VARINT);
        const COUNT_FLOAT: u32 = tag(2, FIXED64);
        const SUM: u32 = tag(3, FIXED64);
        const SCHEMA: u32 = tag(4, VARINT);
        const ZERO_THRESHOLD: u32 = tag(5, FIXED64);
        const ZERO_COUNT_INT: u32 = tag(6, VARINT);
        const ZERO_COUNT_FLOAT: u32 = tag(7, FIXED64);
        const RESET_HINT: u32 = tag(14, VARINT);
        const TIMESTAMP: u32 = tag(15, VARINT);
        const CUSTOM_VALUES: u32 = tag(16, LENGTH);
        const CUSTOM_VALUE: u32 = tag(16, FIXED64);
        match field {
            COUNT_INT => (self.count_int, self.count_float) = (message.varint()?, None),
            COUNT_FLOAT => self.count_float = Some(float(message)?),
            SUM => self.sum = float(message)?,
            SCHEMA => self.schema = signed(message)? as i32,
            ZERO_THRESHOLD => self.zero_threshold = float(message)?,
            ZERO_COUNT_INT => self.zero_count_int = message.varint()?,
            ZERO_COUNT_FLOAT => self.zero_count_float = float(message)?,
            RESET_HINT => {
                self.reset_hint = match message.varint()? {
                    1 => CounterResetHint::Reset,
                    2 => CounterResetHint::NotReset,
                    3 => CounterResetHint::Gauge,
                    _ => CounterResetHint::Unknown,
                }
            }
            TIMESTAMP => self.timestamp_ms = message.varint()? as i64,
            CUSTOM_VALUES => floats(message.message()?, &mut self.custom_values)?,
            CUSTOM_VALUE => self.custom_values.push(float(message)?),
            other => message.skip(other)?,
        }
        Ok(())
    }

    fn into_histogram(self) -> Parsed {
        let counts = match self.count_float {
            Some(count) => {
                let (zero_count, positive, negative) = (self.zero_count_float, self.positive.counts, self.negative.counts);
                Counts::Float { count, zero_count, positive, negative }
            }
            None => {
                let side = |side: &Side| absolute_counts(&side.deltas).map_err(|problem| problem.to_string());
                let (positive, negative) = (side(&self.positive)?, side(&self.negative)?);
                Counts::Integer { count: self.count_int, zero_count: self.zero_count_int, positive, negative }
            }
        };
        let histogram = Histogram {
            reset_hint: self.reset_hint,
            schema: self.schema,
            zero_threshold: self.zero_threshold,
            sum: self.sum,
            counts,
            positive_spans: self.positive.spans,
            negative_spans: self.negative.spans,
            custom_values: self.custom_values,
        };
        let histogram = histogram.reduced();
        histogram.validate().map_err(|problem| problem.to_string())?;
        Ok((self.timestamp_ms, histogram))
    }
}

impl Side {
    /// Reads one of the three fields of a side, the first of which has the number `first`.
    fn take(&mut self, field: u32, first: u32, message: &mut Cursor) -> Result<(), DecodeError> {
        match (field >> 3) - first {
            0 if field & 7 == LENGTH => self.spans.push(span(message.message()?)?),
            1 if field & 7 == LENGTH => {
                let mut packed = message.message()?;
                while !packed.is_empty() {
                    self.deltas.push(signed(&mut packed)?);
                }
            }
            1 if field & 7 == VARINT => self.deltas.push(signed(message)?),
            2 if field & 7 == LENGTH => floats(message.message()?, &mut self.counts)?,
            2 if field & 7 == FIXED64 => self.counts.push(float(message)?),
            _ => message.skip(field)?,
        }
        Ok(())
    }
}

fn span(mut message: Cursor) -> Result<Span, DecodeError> {
    const OFFSET: u32 = tag(1, VARINT);
    const LENGTH_OF_SPAN: u32 = tag(2, VARINT);
    let mut span = Span::default();
    while !message.is_empty() {
        match message.tag()? {
            OFFSET => span.offset = signed(&mut message)? as i32,
            LENGTH_OF_SPAN => span.length = message.varint()? as u32,
            other => message.skip(other)?,
        }
    }
    Ok(span)
}

fn float(message: &mut Cursor) -> Result<f64, DecodeError> {
    Ok(f64::from_bits(message.fixed64()?))
}

fn floats(mut packed: Cursor, into: &mut Vec<f64>) -> Result<(), DecodeError> {
    while !packed.is_empty() {
        into.push(float(&mut packed)?);
    }
    Ok(())
}

fn signed(message: &mut Cursor) -> Result<i64, DecodeError> {
    Ok(storage::varint::unzigzag(message.varint()?))
}

#[cfg(test)]
pub(crate) mod messages {
    //! The meaning of a message that prost has decoded, and some valid messages.

    use model::histogram::{CounterResetHint, Counts, Histogram, Span};
    use proptest::prelude::*;
    use tern_jepsen::remote_write_messages::{BucketSpan, Count, Histogram as Message};

    /// The histogram and its time, unless it breaks a rule.
    pub fn meant(message: &Message) -> Option<(i64, Histogram)> {
        let spans = |spans: &[BucketSpan]| spans.iter().map(|span| Span { offset: span.offset, length: span.length }).collect::<Vec<_>>();
        let counts = match message.count {
            Some(Count::Float(count)) => Counts::Float {
                count,
                zero_count: message.zero_count_float,
                positive: message.positive_counts.clone(),
                negative: message.negative_counts.clone(),
            },
            _ => Counts::Integer {
                count: if let Some(Count::Integer(count)) = message.count { count } else { 0 },
                zero_count: message.zero_count_int,
                positive: sums(&message.positive_deltas)?,
                negative: sums(&message.negative_deltas)?,
            },
        };
        let histogram = Histogram {
            reset_hint: [CounterResetHint::Unknown, CounterResetHint::Reset, CounterResetHint::NotReset, CounterResetHint::Gauge]
                .get(usize::try_from(message.reset_hint).unwrap_or(usize::MAX))
                .copied()
                .unwrap_or_default(),
            schema: message.schema,
            zero_threshold: message.zero_threshold,
            sum: message.sum,
            counts,
            positive_spans: spans(&message.positive_spans),
            negative_spans: spans(&message.negative_spans),
            custom_values: message.custom_values.clone(),
        }
        .reduced();
        histogram.validate().is_ok().then_some((message.timestamp, histogram))
    }

    fn sums(deltas: &[i64]) -> Option<Vec<u64>> {
        let mut sum = 0i128;
        let all: Vec<i128> = deltas
            .iter()
            .map(|delta| {
                sum += i128::from(*delta);
                sum
            })
            .collect();
        all.into_iter().map(|sum| i64::try_from(sum).ok().and_then(|sum| u64::try_from(sum).ok())).collect()
    }

    /// A counter of latencies, of `count` observations.
    pub fn counter(timestamp: i64, count: u64) -> Message {
        Message {
            count: Some(Count::Integer(3 * count)),
            sum: count as f64,
            schema: 3,
            zero_count_int: count,
            positive_spans: vec![BucketSpan { offset: -2, length: 1 }, BucketSpan { offset: 4, length: 1 }],
            positive_deltas: vec![count as i64, 0],
            timestamp,
            ..Message::default()
        }
    }

    /// Valid ones.
    pub fn histograms() -> impl Strategy<Value = Vec<Message>> {
        let exponential =
            (any::<i64>(), 0u64..1 << 40, 0u64..4).prop_map(|(time, count, hint)| Message { reset_hint: hint, ..counter(time, count) });
        let custom = (any::<i64>(), 0u32..1000).prop_map(|(timestamp, count)| Message {
            count: Some(Count::Float(f64::from(count))),
            schema: -53,
            positive_spans: vec![BucketSpan { offset: 0, length: 2 }],
            positive_counts: vec![f64::from(count), 0.5],
            custom_values: vec![0.1, 0.2],
            timestamp,
            ..Message::default()
        });
        prop::collection::vec(prop_oneof![exponential, custom], 0..3)
    }
}

#[cfg(test)]
mod tests {
    use super::messages::counter;
    use super::*;
    use prost::Message as _;
    use tern_jepsen::remote_write_messages::{Count, Histogram as Message};

    fn parsed(message: &Message) -> Parsed {
        parse(Cursor::new(&message.encode_to_vec())).expect("protobuf")
    }

    #[test]
    fn differences_become_counts() {
        let (time, histogram) = parsed(&counter(7, 5)).expect("valid");
        assert_eq!((time, histogram.schema), (7, 3));
        assert_eq!(histogram.counts, Counts::Integer { count: 15, zero_count: 5, positive: vec![5, 5], negative: vec![] });
    }

    #[test]
    fn broken_ones_are_refused_with_a_reason() {
        let cases = [
            Message { positive_deltas: vec![5, -6], ..counter(7, 5) },
            Message { positive_deltas: vec![i64::MAX, 1], ..counter(7, 5) },
            Message { positive_deltas: vec![5], ..counter(7, 5) },
            Message { count: Some(Count::Integer(14)), ..counter(7, 5) },
            Message { schema: -53, ..counter(7, 5) },
            Message { schema: 99, ..counter(7, 5) },
        ];
        for broken in cases {
            assert!(!parsed(&broken).expect_err("broken").is_empty());
        }
    }

    #[test]
    fn a_resolution_finer_than_stored_is_reduced() {
        let (_, histogram) = parsed(&Message { schema: 10, ..counter(7, 5) }).expect("valid");
        assert_eq!(histogram.schema, 8);
    }
}
