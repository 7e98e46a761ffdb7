//! The native API: `POST /ingest/metrics`.
//!
//! ```json
//! [{"name": "http_requests", "labels": {"service": "auth"}, "timestamp": 1700000000, "value": 17}]
//! ```
//! The body is an array of such elements, or one element per line (NDJSON). `timestamp`: Unix seconds, whole or with a fraction;
//! milliseconds from 1e11 on; RFC 3339; absent or null = now. `value`: a number, or a string with a number, "NaN", "+Inf" or "-Inf".
//! `labels` may be absent.
//!
//! An element that cannot be read is rejected individually, with its number, from 0, and the reason. A field that is not known is an error
//! too: a misspelt `labels` must not silently merge series.
//!
//! Strings go straight from the JSON into the arena; nothing is allocated per element.

use std::fmt;

use model::labels::METRIC_NAME;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use storage::histogram::NORMAL_NAN_BITS;

use crate::columns::SampleColumns;
use crate::decode_error::{DecodeError, excerpt};
use crate::json_labels::{Absent, LabelsVisitor, TextVisitor};
use crate::json_strings::{STRING_BYTES_MAX, buffered_bytes_max, has_long_string};
use crate::line_blocks::without_byte_order_mark;
use crate::time_text::{EARLIEST_MS, LATEST_MS, parse_time};

/// From here on a number is milliseconds: as seconds it would lie past the year 5138.
const MILLISECONDS_FROM: f64 = 1e11;

/// Stages a whole body; elements that cannot be read are listed in `columns.refused`. Fails when the body is neither an array nor lines of
/// objects, or has too many elements.
pub fn decode(body: &[u8], now_ms: i64, columns: &mut SampleColumns) -> Result<(), DecodeError> {
    if u32::try_from(body.len()).is_err() {
        return Err(DecodeError::TooLarge { what: "JSON body", limit_bytes: u32::MAX as usize });
    }
    let body = without_byte_order_mark(body);
    columns.hold_copies_of(buffered_bytes_max(body))?;
    columns.has_elements = true;
    let mut elements = Elements { columns, now_ms, element: 0 };
    match body.trim_ascii() {
        [b'{', ..] => {
            body.split(|&byte| byte == b'\n').filter(|line| !line.trim_ascii().is_empty()).try_for_each(|line| elements.one(line))
        }
        [b'[', inner @ ..] => match !has_long_string(body, |_| false) && elements.valid_array(body) {
            true => Ok(()),
            false => elements.one_by_one(inner),
        },
        [] => Err(DecodeError::Json("the body is empty; send an array of {name, labels, timestamp, value}".to_string())),
        other => Err(DecodeError::Json(format!("expected an array of {{name, labels, timestamp, value}}, got {}", excerpt(other)))),
    }
}

struct Elements<'c> {
    columns: &'c mut SampleColumns,
    now_ms: i64,
    /// The number of the next one.
    element: usize,
}

impl Elements<'_> {
    /// Stages an array in one pass if all of it is valid, else nothing.
    fn valid_array(&mut self, body: &[u8]) -> bool {
        let Ok(text) = std::str::from_utf8(body) else { return false };
        let checkpoint = self.columns.checkpoint();
        let mut json = serde_json::Deserializer::from_str(text);
        let is_valid = json.deserialize_seq(ArrayVisitor(self)).and_then(|()| json.end()).is_ok();
        if !is_valid {
            self.columns.roll_back(checkpoint);
        }
        is_valid
    }

    /// Stages what follows the opening bracket of an array. An element need not be JSON: Python writes a bare `NaN`.
    fn one_by_one(&mut self, mut rest: &[u8]) -> Result<(), DecodeError> {
        let problem = loop {
            rest = rest.trim_ascii_start();
            let Some(length) = element_length(rest) else { break "the array is cut off, or no JSON from here on" };
            let (element, after) = rest.split_at(length);
            self.one(element)?;
            rest = after.trim_ascii_start();
            match rest {
                [b',', next @ ..] => rest = next,
                [b']'] => return Ok(()),
                _ => break "expected ',' or the end of the array and of the body",
            }
        };
        self.columns.refuse_malformed(1, || format!("element {}: {problem}: {}", self.element, excerpt(rest)))
    }

    fn one(&mut self, text: &[u8]) -> Result<(), DecodeError> {
        let (checkpoint, element) = (self.columns.checkpoint(), self.element);
        self.element += 1;
        if has_long_string(text, |_| false) {
            return self.columns.refuse_malformed(1, || format!("element {element}: a string is longer than {STRING_BYTES_MAX} bytes"));
        }
        let mut json = serde_json::Deserializer::from_slice(text);
        let read = Element { columns: &mut *self.columns, now_ms: self.now_ms }.deserialize(&mut json).and_then(|()| json.end());
        let Err(error) = read else {
            if element + 1 != self.columns.series_count() {
                self.columns.remember_place(element);
            }
            return Ok(());
        };
        self.columns.roll_back(checkpoint);
        self.columns.refuse_malformed(1, || format!("element {element}: {}: {}", excerpt(error.to_string().as_bytes()), excerpt(text)))
    }
}

/// The length of the first element of `text`: up to the comma or bracket that is outside of its strings, objects and arrays.
fn element_length(text: &[u8]) -> Option<usize> {
    let (mut depth, mut is_quoted, mut is_escaped) = (0usize, false, false);
    for (at, &byte) in text.iter().enumerate() {
        match byte {
            _ if std::mem::take(&mut is_escaped) => {}
            b'\\' if is_quoted => is_escaped = true,
            b'"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b'{' | b'[' => depth += 1,
            b',' | b']' | b'}' if depth == 0 => return Some(at).filter(|at| *at > 0),
            b']' | b'}' if depth == 1 => return Some(at + 1),
            b']' | b'}' => depth -= 1,
            _ => {}
        }
    }
    None
}

struct ArrayVisitor<'e, 'c>(&'e mut Elements<'c>);

impl<'de> Visitor<'de> for ArrayVisitor<'_, '_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("an array of {name, labels, timestamp, value}")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        let Elements { columns, now_ms, .. } = self.0;
        while array.next_element_seed(Element { columns, now_ms: *now_ms })?.is_some() {}
        Ok(())
    }
}

/// Reads one element and stages it.
struct Element<'c> {
    columns: &'c mut SampleColumns,
    now_ms: i64,
}

impl<'de> DeserializeSeed<'de> for Element<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Element<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("an object {name, labels, timestamp, value}")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Self { columns, now_ms } = self;
        let mark = columns.arena_mark();
        let mut seen = Seen::default();
        let (mut timestamp_ms, mut value) = (now_ms, 0.0);
        while let Some(field) = map.next_key_seed(FieldName)? {
            seen.note(field).map_err(A::Error::custom)?;
            match field {
                Field::Name => {
                    columns.push_text(METRIC_NAME.as_bytes());
                    map.next_value_seed(TextVisitor { columns: &mut *columns, what: "a metric name", empty: Absent::Refused })?;
                }
                Field::Labels => {
                    map.next_value_seed(LabelsVisitor { columns: &mut *columns, null: Absent::Accepted, empty_names: Absent::Refused })?;
                }
                Field::Timestamp => timestamp_ms = map.next_value_seed(Timestamp { now_ms })?,
                Field::Value => value = map.next_value_seed(SampleValue)?,
            }
        }
        seen.check().map_err(A::Error::custom)?;
        columns.begin_series_from_arena(mark).map_err(A::Error::custom)?;
        columns.push_sample(timestamp_ms, value);
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Name,
    Labels,
    Timestamp,
    Value,
}

const FIELDS: [&str; 4] = ["name", "labels", "timestamp", "value"];

/// The fields an element had so far.
#[derive(Default)]
struct Seen([bool; 4]);

impl Seen {
    fn note(&mut self, field: Field) -> Result<(), String> {
        match std::mem::replace(&mut self.0[field as usize], true) {
            true => Err(format!("field `{}` is given twice", FIELDS[field as usize])),
            false => Ok(()),
        }
    }

    fn check(&self) -> Result<(), &'static str> {
        match (self.0[Field::Name as usize], self.0[Field::Value as usize]) {
            (false, _) => Err("missing field `name`"),
            (_, false) => Err("missing field `value`"),
            _ => Ok(()),
        }
    }
}

struct FieldName;

impl<'de> DeserializeSeed<'de> for FieldName {
    type Value = Field;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Field, D::Error> {
        json.deserialize_identifier(self)
    }
}

impl Visitor<'_> for FieldName {
    type Value = Field;

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("name, labels, timestamp or value")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Field, E> {
        match name {
            "name" => Ok(Field::Name),
            "labels" => Ok(Field::Labels),
            "timestamp" => Ok(Field::Timestamp),
            "value" => Ok(Field::Value),
            _ => Err(E::unknown_field(name, &FIELDS)),
        }
    }
}

struct Timestamp {
    now_ms: i64,
}

impl<'de> DeserializeSeed<'de> for Timestamp {
    type Value = i64;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<i64, D::Error> {
        json.deserialize_any(self)
    }
}

impl Visitor<'_> for Timestamp {
    type Value = i64;

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("a timestamp: Unix seconds, milliseconds or RFC 3339")
    }

    fn visit_unit<E: Error>(self) -> Result<i64, E> {
        Ok(self.now_ms)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<i64, E> {
        i64::try_from(number).map_or_else(|_| Err(out_of_range()), |number| self.visit_i64(number))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<i64, E> {
        let is_milliseconds = number.unsigned_abs() >= MILLISECONDS_FROM as u64;
        in_range(if is_milliseconds { Some(number) } else { number.checked_mul(1000) })
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<i64, E> {
        let milliseconds = if number.abs() >= MILLISECONDS_FROM { number } else { number * 1000.0 };
        in_range((milliseconds.abs() < 9e18).then_some(milliseconds.round() as i64))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<i64, E> {
        match text.parse::<f64>() {
            Ok(number) if number.is_finite() => self.visit_f64(number),
            _ => parse_time(text).ok_or_else(|| E::custom(format_args!("timestamp {text:?} is neither a number nor RFC 3339"))),
        }
    }
}

fn out_of_range<E: Error>() -> E {
    E::custom("the timestamp is out of range")
}

fn in_range<E: Error>(timestamp_ms: Option<i64>) -> Result<i64, E> {
    timestamp_ms.filter(|timestamp_ms| (EARLIEST_MS..=LATEST_MS).contains(timestamp_ms)).ok_or_else(out_of_range)
}

struct SampleValue;

impl<'de> DeserializeSeed<'de> for SampleValue {
    type Value = f64;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<f64, D::Error> {
        json.deserialize_any(self)
    }
}

impl Visitor<'_> for SampleValue {
    type Value = f64;

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("a value: a number, \"NaN\", \"+Inf\" or \"-Inf\"")
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<f64, E> {
        Ok(number as f64)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<f64, E> {
        Ok(number as f64)
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<f64, E> {
        Ok(number)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<f64, E> {
        let value: f64 = text.parse().map_err(|_| E::custom(format_args!("value {text:?} is not a number")))?;
        Ok(if value.is_nan() { f64::from_bits(NORMAL_NAN_BITS) } else { value })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::staged_text::staged_text;
    use proptest::prelude::*;

    const NOW: i64 = 1_700_000_000_123;

    fn staged(text: &str) -> Result<Vec<String>, String> {
        let mut columns = SampleColumns::new();
        decode(text.as_bytes(), NOW, &mut columns).map_err(|error| error.to_string())?;
        columns.refused.first().map_or(Ok(()), |refused| Err(refused.reason.clone()))?;
        Ok(staged_text(&columns, text.as_bytes()))
    }

    #[test]
    fn good_elements_are_staged_beside_bad_ones() {
        let good = r#"{"name":"x","value":1}"#;
        let half = r#"{"name":"y","labels":{"a":"b"},"value":"many"}"#;
        for text in [format!("[{half}, {good} ,17,[1,2],{good}] "), format!("{half}\n{good}\n17\n[1,2\n{good}")] {
            let mut columns = SampleColumns::new();
            decode(text.as_bytes(), NOW, &mut columns).unwrap();
            assert_eq!(staged_text(&columns, b""), [format!("__name__=x 1@{NOW}"), format!("__name__=x 1@{NOW}")], "{text}");
            assert_eq!([0, 1].map(|series| columns.describe_place(b"", series)), ["element 1: ", "element 4: "]);
            assert_eq!(columns.refused.iter().map(|refused| refused.samples).sum::<usize>(), 3);
        }
    }

    #[test]
    fn reads_arrays_and_lines() {
        let element = r#"{"name": "up", "labels": {"service": "auth", "a\"b": "\u00e9"}, "timestamp": 1700000000, "value": 17}"#;
        let expected = "__name__=up|a\"b=é|service=auth 17@1700000000000";
        assert_eq!(staged(&format!("[{element},\n{element}]")).unwrap(), [expected, expected]);
        assert_eq!(staged(&format!("{element}\n\n{element}\r\n")).unwrap(), [expected, expected]);
        assert_eq!(staged(" [ ] ").unwrap(), [""; 0]);
        assert_eq!(staged(r#"{"value":1,"labels":null,"name":"x"}"#).unwrap(), [format!("__name__=x 1@{NOW}")]);
    }

    #[test]
    fn reads_every_form_of_time_and_value() {
        let of = |timestamp: &str, value: &str| staged(&format!(r#"[{{"name":"x","timestamp":{timestamp},"value":{value}}}]"#));
        let times = [
            ("1700000000", 1_700_000_000_000i64),
            ("1700000000.5", 1_700_000_000_500),
            ("1700000000500", 1_700_000_000_500),
            ("1700000000500.4", 1_700_000_000_500),
            ("99999999999", 99_999_999_999_000),
            ("100000000000", 100_000_000_000),
            ("-5", -5_000),
            ("\"1700000000.5\"", 1_700_000_000_500),
            ("\"2023-11-14T22:13:20.5Z\"", 1_700_000_000_500),
            ("\"2023-11-14T23:13:20+01:00\"", 1_700_000_000_000),
            ("null", NOW),
        ];
        for (text, expected) in times {
            assert_eq!(of(text, "1").unwrap(), [format!("__name__=x 1@{expected}")], "{text}");
        }
        let values = [("1.5", "1.5"), ("\"NaN\"", "NaN"), ("\"+Inf\"", "inf"), ("\"-Inf\"", "-inf"), ("\"2e3\"", "2000"), ("-0.0", "-0")];
        for (text, expected) in values {
            assert_eq!(of("null", text).unwrap(), [format!("__name__=x {expected}@{NOW}")], "{text}");
        }
    }

    #[test]
    fn errors_name_the_element_and_the_reason() {
        let good = r#"{"name":"x","value":1}"#;
        let cases = [
            ("", "the body is empty"),
            ("17", "expected an array of {name, labels, timestamp, value}, got 17"),
            (&format!("[{good},17]"), "element 1: invalid type: integer `17`, expected an object"),
            (&format!("[{good},{{\"name\":\"x\"}}]"), "element 1: missing field `value`"),
            (&format!("[{good},{{\"value\":1}}]"), "element 1: missing field `name`"),
            (&format!("{good}\n{{\"name\":\"\",\"value\":1}}"), "element 1: a metric name must not be empty"),
            ("[{\"name\":\"x\",\"value\":null}]", "element 0: invalid type: null, expected a value"),
            ("[{\"name\":\"x\",\"value\":\"many\"}]", "element 0: value \"many\" is not a number"),
            ("[{\"name\":\"x\",\"value\":1,\"tags\":{}}]", "element 0: unknown field `tags`, expected one of"),
            ("[{\"name\":\"x\",\"value\":1,\"value\":2}]", "element 0: field `value` is given twice"),
            (
                "[{\"name\":\"x\",\"value\":1,\"labels\":{\"a\":1}}]",
                "element 0: invalid type: integer `1`, expected a label value as a string",
            ),
            ("[{\"name\":\"x\",\"value\":1,\"timestamp\":\"soon\"}]", "element 0: timestamp \"soon\" is neither"),
            ("[{\"name\":\"x\",\"value\":1,\"timestamp\":1e300}]", "element 0: the timestamp is out of range"),
            (&format!("[{good}"), "element 1: expected ',' or the end"),
            (&format!("[{good}] x"), "element 1: expected ',' or the end"),
            (&format!("[{good},{{\"na"), "element 1: the array is cut off"),
            (&format!("{good} {good}"), "element 0: trailing characters"),
        ];
        for (text, expected) in cases {
            let error = staged(text).unwrap_err();
            assert!(error.starts_with(expected), "{text:?}: {error}");
        }
        let damaged = [b"[{\"name\":\"x\",\"value\":1},{\"name\":\"".as_slice(), b"\xff\",\"value\":1}]"].concat();
        let mut columns = SampleColumns::new();
        decode(&damaged, NOW, &mut columns).unwrap();
        assert!(
            columns.sample_count() == 1 && columns.refused[0].reason.starts_with("element 1: invalid unicode"),
            "{:?}",
            columns.refused
        );
    }

    #[test]
    fn an_element_that_is_no_json_is_rejected_alone() {
        let body = br#"[{"name":"a","value":1}, {"name":"b","labels":{"c":"}\"],"},"value":NaN}, -Infinity, {"name":"d","value":4}]"#;
        let mut columns = SampleColumns::new();
        decode(body, NOW, &mut columns).unwrap();
        assert_eq!((columns.values.as_slice(), columns.refused.len()), (&[1.0, 4.0][..], 2), "{:?}", columns.refused);
    }

    proptest! {
        #[test]
        fn what_serde_prints_reads_back(
            name in ".{1,8}",
            labels in prop::collection::btree_map(".{1,6}", ".{0,8}", 0..5),
            value in prop::num::f64::NORMAL | prop::num::f64::ZERO,
            timestamp_ms in 100_000_000_000i64..LATEST_MS,
        ) {
            let json = serde_json::json!([{"name": name, "labels": labels, "value": value, "timestamp": timestamp_ms}]).to_string();
            let mut columns = SampleColumns::new();
            decode(json.as_bytes(), NOW, &mut columns).unwrap();
            let mut read = Vec::new();
            columns.labels(json.as_bytes(), 0, &mut read).unwrap();
            let mut expected: Vec<(&str, &str)> = labels.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
            expected.push((METRIC_NAME, &name));
            expected.sort();
            prop_assert_eq!(read, expected);
            prop_assert_eq!(columns.values[0].to_bits(), value.to_bits());
            prop_assert_eq!(columns.timestamps[0], timestamp_ms);
        }

        #[test]
        fn any_bytes_are_no_panic(text in "[\\[\\]{}:,\"a1e. \n]{0,40}", bytes: Vec<u8>) {
            let _ = staged(&text);
            let _ = decode(&bytes, NOW, &mut SampleColumns::new());
        }
    }
}
