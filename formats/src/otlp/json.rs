//! Converts OTLP JSON to the equivalent protobuf, so that one translator handles both.
//!
//! The mapping is protobuf's JSON mapping with OTLP's exceptions (<https://opentelemetry.io/docs/specs/otlp/#json-protobuf-encoding>):
//! trace and span ids are hexadecimal; enums may be names or numbers; 64-bit integers may be strings or numbers; field names camelCase or
//! snake_case; unknown fields are ignored; `null` is an absent field. The bytes are read once, in any order of keys, and what is written is
//! at most a few times as long as what was read.
//!
//! A wrong value does not fail the request, unless it has a million. The exemplar, data point, metric, scope or resource that it is in
//! gets the field `PROBLEM`; the first two lose all others. Text that is not Unicode is repaired, as by Go's decoder.

use std::fmt;

use base64::Engine;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use model::hex;
use scraping::protobuf::{FIXED64, LENGTH, VARINT, tag};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use storage::varint;

use crate::columns::{Meter, SampleColumns};
use crate::decode_error::{DecodeError, excerpt};
use crate::json_strings::buffered_bytes_max;
use crate::line_blocks::without_byte_order_mark;
#[cfg(test)]
pub use crate::otlp::schema::KEY_VALUE;
use crate::otlp::schema::{Field, Kind, METRICS_REQUEST, Message};
use crate::request_limits::SERIES_MAX;
use crate::sample_text::quote_non_finite;

/// A message's length is written after its content, so it always takes this many bytes; a padded varint is still valid.
const LENGTH_BYTES: usize = 5;

/// A field that OTLP does not have. It says what was wrong with a message; in the request itself it is a warning.
pub(super) const PROBLEM: u32 = tag(2047, LENGTH);
/// Further wrong points of a request get no text, which bounds the output.
const PROBLEMS_MAX: usize = 64;

/// An `ExportMetricsServiceRequest` as protobuf.
pub fn to_protobuf(body: &[u8]) -> Result<Vec<u8>, DecodeError> {
    to_protobuf_for(body, &mut SampleColumns::new())
}

/// The same, counted against the budget of the empty `columns` that it will be decoded into.
pub fn to_protobuf_for(body: &[u8], columns: &mut SampleColumns) -> Result<Vec<u8>, DecodeError> {
    let body = without_byte_order_mark(body);
    columns.hold_copies_of(buffered_bytes_max(body))?;
    let wire = to_protobuf_as(&METRICS_REQUEST, body, columns.meter.clone()).or_else(|error| {
        // Two copies, of which the second may be longer.
        let mut meter = columns.meter.clone();
        meter.hold(3 * body.len());
        meter.check(0)?;
        let repaired = quote_non_finite(&as_unicode(body));
        if repaired == body { Err(error) } else { to_protobuf_as(&METRICS_REQUEST, &repaired, meter) }
    })?;
    columns.hold(wire.len())?;
    Ok(wire)
}

/// Replaces invalid UTF-8 by `?`, and the escapes of lone surrogates, which JavaScript writes for an emoji that was cut in half.
fn as_unicode(body: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(body.len());
    for chunk in body.utf8_chunks() {
        text.extend(chunk.valid().bytes().chain(chunk.invalid().first().map(|_| b'?')));
    }
    model::json::replace_lone_surrogates(&mut text);
    text
}

/// Any message of the schema as protobuf.
pub(super) fn to_protobuf_as(message: &'static Message, body: &[u8], meter: Meter) -> Result<Vec<u8>, DecodeError> {
    if u32::try_from(body.len()).is_err() {
        return Err(DecodeError::TooLarge { what: "OTLP request", limit_bytes: u32::MAX as usize });
    }
    if body.trim_ascii_start().starts_with(b"\"") {
        // serde would quote all of it.
        return Err(DecodeError::OtlpJson { reason: format!("expected an object, got the string {}", excerpt(body)) });
    }
    let refuse = |error: serde_json::Error| DecodeError::OtlpJson { reason: error.to_string() };
    let mut out = Output { bytes: Vec::with_capacity(body.len() / 2), meter, ..Output::default() };
    let mut input = serde_json::Deserializer::from_slice(body);
    Content { message, out: &mut out }.deserialize(&mut input).map_err(refuse)?;
    input.end().map_err(refuse)?;
    if let Some(key) = out.first_skipped.take() {
        out.put_problem(&format!(
            "OTLP has no field {key:?} at that place, so any points in it are not stored; correct or upgrade the sender"
        ));
    }
    Ok(out.bytes)
}

#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    meter: Meter,
    is_lenient: bool,
    /// The first wrong value of the innermost message that is read alone.
    problem: Option<String>,
    problems: usize,
    /// Each costs a text of an error, so they are limited like the refusals of other formats.
    wrong_values: usize,
    /// The first unknown key that looks as if it held points.
    first_skipped: Option<String>,
}

impl Output {
    fn put_problem(&mut self, text: &str) {
        varint::put(&mut self.bytes, u64::from(PROBLEM));
        varint::put_bytes(&mut self.bytes, text.as_bytes());
    }
}

/// The fields of one message, appended to `out`.
struct Content<'o> {
    message: &'static Message,
    out: &'o mut Output,
}

impl Content<'_> {
    /// Reads a message in which an invalid value rejects only that message. With `holds_points` its points are kept, to be counted.
    fn read_alone<'de, A: MapAccess<'de>>(self, map: A, holds_points: bool) -> Result<(), A::Error> {
        let Content { message, out } = self;
        let (start, was_lenient, outer) = (out.bytes.len(), std::mem::replace(&mut out.is_lenient, true), out.problem.take());
        Content { message, out: &mut *out }.visit_map(map)?;
        out.is_lenient = was_lenient;
        if let Some(problem) = std::mem::replace(&mut out.problem, outer) {
            out.problems += 1;
            if !holds_points {
                out.bytes.truncate(start);
            }
            out.put_problem(if out.problems <= PROBLEMS_MAX { &problem } else { "" });
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Content<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        input.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Content<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(field) = map.next_key_seed(FieldName(self.message, &mut self.out.first_skipped))? {
            match field {
                Some(field) => map.next_value_seed(FieldValue { field, out: &mut *self.out, in_list: false })?,
                None => drop(map.next_value::<IgnoredAny>()?),
            }
            // A key may be repeated.
            self.out.meter.check_with_limit(self.out.bytes.len()).map_err(A::Error::custom)?;
        }
        Ok(())
    }
}

/// Finds a key's field without a copy of the key, and fills [`Output::first_skipped`].
struct FieldName<'o>(&'static Message, &'o mut Option<String>);

impl<'de> DeserializeSeed<'de> for FieldName<'_> {
    type Value = Option<&'static Field>;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Self::Value, D::Error> {
        input.deserialize_str(self)
    }
}

impl Visitor<'_> for FieldName<'_> {
    type Value = Option<&'static Field>;

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("a field name")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<Self::Value, E> {
        let field = self.0.fields.iter().find(|field| is_name_of(field, key));
        if field.is_none() && self.1.is_none() && ["datapoints", "Points", "metrics", "Metrics"].iter().any(|end| key.ends_with(end)) {
            *self.1 = Some(excerpt(key.as_bytes()));
        }
        Ok(field)
    }
}

/// `timeUnixNano` and `time_unix_nano` are the same field.
fn is_name_of(field: &Field, key: &str) -> bool {
    let mut name = field.name.bytes();
    let mut capital = false;
    for byte in key.bytes() {
        if byte == b'_' {
            capital = true;
            continue;
        }
        let byte = if std::mem::take(&mut capital) { byte.to_ascii_uppercase() } else { byte };
        if name.next() != Some(byte) {
            return false;
        }
    }
    name.next().is_none()
}

/// The value of one field, or one item of a list of them.
struct FieldValue<'o> {
    field: &'static Field,
    out: &'o mut Output,
    in_list: bool,
}

impl<'de> DeserializeSeed<'de> for FieldValue<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        if self.out.is_lenient { input.deserialize_any(Lenient(self)) } else { input.deserialize_any(self) }
    }
}

/// A value inside a message that is read alone. If it is wrong, that is noted in [`Output::problem`].
struct Lenient<'o>(FieldValue<'o>);

impl Lenient<'_> {
    fn note<E: Error>(self, visit: impl FnOnce(FieldValue<'_>) -> Result<(), serde::de::value::Error>) -> Result<(), E> {
        let FieldValue { field, out, in_list } = self.0;
        let Err(error) = visit(FieldValue { field, out: &mut *out, in_list }) else { return Ok(()) };
        let problem = out.problem.get_or_insert_with(|| excerpt(error.to_string().as_bytes()));
        out.wrong_values += 1;
        if out.wrong_values > SERIES_MAX {
            return Err(E::custom(format_args!("more than {SERIES_MAX} wrong values, such as {problem}")));
        }
        Ok(())
    }
}

impl<'de> Visitor<'de> for Lenient<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        self.0.expecting(out)
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<(), A::Error> {
        if self.0.wants_list() {
            return self.0.visit_seq(list);
        }
        self.note::<A::Error>(|value| Err(Error::invalid_type(serde::de::Unexpected::Seq, &value)))?;
        IgnoredAny.visit_seq(list).map(drop)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        if !self.0.wants_list() && matches!(self.0.field.kind, Kind::Message(_)) {
            return self.0.visit_map(map);
        }
        self.note::<A::Error>(|value| Err(Error::invalid_type(serde::de::Unexpected::Map, &value)))?;
        IgnoredAny.visit_map(map).map(drop)
    }

    fn visit_bool<E: Error>(self, truth: bool) -> Result<(), E> {
        self.note(|value| value.visit_bool(truth))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<(), E> {
        self.note(|value| value.visit_u64(number))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<(), E> {
        self.note(|value| value.visit_i64(number))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<(), E> {
        self.note(|value| value.visit_f64(number))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.note(|value| value.visit_str(text))
    }
}

impl<'de> Visitor<'de> for FieldValue<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let item = if self.wants_list() { "a list of " } else { "" };
        write!(out, "{item}{} for {}", self.field.kind.what(), self.field.name)
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        if !self.wants_list() {
            return Err(A::Error::invalid_type(serde::de::Unexpected::Seq, &self));
        }
        while list.next_element_seed(FieldValue { field: self.field, out: &mut *self.out, in_list: true })?.is_some() {
            self.out.meter.check_with_limit(self.out.bytes.len()).map_err(A::Error::custom)?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        let Kind::Message(message) = self.field.kind else {
            return Err(A::Error::invalid_type(serde::de::Unexpected::Map, &self));
        };
        self.check_place()?;
        varint::put(&mut self.out.bytes, u64::from(tag(self.field.number, LENGTH)));
        let start = self.out.bytes.len() + LENGTH_BYTES;
        self.out.bytes.resize(start, 0);
        match self.field.name {
            "dataPoints" | "exemplars" => Content { message, out: &mut *self.out }.read_alone(map, false)?,
            "metrics" | "scopeMetrics" | "resourceMetrics" => Content { message, out: &mut *self.out }.read_alone(map, true)?,
            _ => Content { message, out: &mut *self.out }.visit_map(map)?,
        }
        let length = self.out.bytes.len() - start;
        for place in 0..LENGTH_BYTES {
            let more = if place + 1 < LENGTH_BYTES { 0x80 } else { 0 };
            self.out.bytes[start - LENGTH_BYTES + place] = (length >> (7 * place)) as u8 & 0x7f | more;
        }
        Ok(())
    }

    fn visit_bool<E: Error>(self, truth: bool) -> Result<(), E> {
        match self.field.kind {
            Kind::Bool => self.varint(u64::from(truth)),
            _ => Err(E::invalid_type(serde::de::Unexpected::Bool(truth), &self)),
        }
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<(), E> {
        match self.field.kind {
            Kind::Double => self.fixed((number as f64).to_bits()),
            _ => self.integer(i128::from(number)),
        }
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<(), E> {
        match self.field.kind {
            Kind::Double => self.fixed((number as f64).to_bits()),
            _ => self.integer(i128::from(number)),
        }
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<(), E> {
        match self.field.kind {
            Kind::Double => self.fixed(number.to_bits()),
            // JSON has only one kind of number: 1e3 and 1000.0 are integers too.
            _ if number.fract() == 0.0 && number.abs() < 1e18 => self.integer(number as i128),
            _ => Err(E::invalid_type(serde::de::Unexpected::Float(number), &self)),
        }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        let wrong = |this: &Self| E::invalid_value(serde::de::Unexpected::Str(&excerpt(text.as_bytes())), this);
        match self.field.kind {
            Kind::Text => self.bytes(text.as_bytes()),
            // Only exemplars have ids. Protobuf's own JSON printers write them in base64; an id in neither form is dropped.
            Kind::Hex => {
                self.bytes(&hex::decode(text).or_else(|| base64(text).filter(|id| matches!(id.len(), 8 | 16))).unwrap_or_default())
            }
            Kind::Base64 => match base64(text) {
                Some(bytes) => self.bytes(&bytes),
                None => Err(wrong(&self)),
            },
            Kind::Double => match double(text) {
                Some(number) => self.fixed(number.to_bits()),
                None => Err(wrong(&self)),
            },
            Kind::Enum(names) => match names.iter().position(|name| *name == text) {
                Some(number) => self.varint(number as u64),
                None => Err(wrong(&self)),
            },
            Kind::Bool | Kind::Message(_) => Err(E::invalid_type(serde::de::Unexpected::Str(&excerpt(text.as_bytes())), &self)),
            Kind::Int64 | Kind::Uint64 | Kind::Uint32 | Kind::Sint32 | Kind::Fixed64 | Kind::Sfixed64 => match text.parse() {
                Ok(number) => self.integer(number),
                Err(_) => Err(wrong(&self)),
            },
        }
    }
}

impl FieldValue<'_> {
    fn wants_list(&self) -> bool {
        self.field.repeated && !self.in_list
    }

    fn check_place<E: Error>(&self) -> Result<(), E> {
        if self.field.repeated == self.in_list { Ok(()) } else { Err(E::custom(format_args!("{} is a list", self.field.name))) }
    }

    fn integer<E: Error>(self, number: i128) -> Result<(), E> {
        let range = match self.field.kind {
            Kind::Int64 | Kind::Sfixed64 => i128::from(i64::MIN)..=i128::from(i64::MAX),
            Kind::Uint64 | Kind::Fixed64 => 0..=i128::from(u64::MAX),
            Kind::Uint32 => 0..=i128::from(u32::MAX),
            Kind::Sint32 | Kind::Enum(_) => i128::from(i32::MIN)..=i128::from(i32::MAX),
            _ => return Err(E::invalid_type(serde::de::Unexpected::Other("a number"), &self)),
        };
        if !range.contains(&number) {
            return Err(E::custom(format_args!("{number} is out of range for {}", self.field.name)));
        }
        let bits = number as u64;
        match self.field.kind {
            Kind::Fixed64 | Kind::Sfixed64 => self.fixed(bits),
            Kind::Sint32 => self.varint(varint::zigzag(i64::from(number as i32))),
            _ => self.varint(bits),
        }
    }

    fn varint<E: Error>(self, bits: u64) -> Result<(), E> {
        self.check_place()?;
        varint::put(&mut self.out.bytes, u64::from(tag(self.field.number, VARINT)));
        varint::put(&mut self.out.bytes, bits);
        Ok(())
    }

    fn fixed<E: Error>(self, bits: u64) -> Result<(), E> {
        self.check_place()?;
        varint::put(&mut self.out.bytes, u64::from(tag(self.field.number, FIXED64)));
        self.out.bytes.extend_from_slice(&bits.to_le_bytes());
        Ok(())
    }

    fn bytes<E: Error>(self, bytes: &[u8]) -> Result<(), E> {
        self.check_place()?;
        varint::put(&mut self.out.bytes, u64::from(tag(self.field.number, LENGTH)));
        varint::put_bytes(&mut self.out.bytes, bytes);
        Ok(())
    }
}

fn double(text: &str) -> Option<f64> {
    match text {
        "NaN" => Some(f64::NAN),
        "Infinity" => Some(f64::INFINITY),
        "-Infinity" => Some(f64::NEG_INFINITY),
        _ => text.parse().ok().filter(|number: &f64| number.is_finite()),
    }
}

/// Both alphabets, with or without padding.
fn base64(text: &str) -> Option<Vec<u8>> {
    let engine =
        GeneralPurpose::new(if text.contains(['-', '_']) { &URL_SAFE } else { &STANDARD }, NO_PAD.with_decode_allow_trailing_bits(true));
    engine.decode(text.trim_end_matches('=')).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn refused(json: &str) -> String {
        to_protobuf(json.as_bytes()).map(|_| "accepted".to_string()).unwrap_or_else(|error| error.to_string())
    }

    /// A request with this text where the data points of a gauge stand.
    fn with_points(points: &str) -> String {
        format!("{{\"resourceMetrics\":[{{\"scopeMetrics\":[{{\"metrics\":[{{\"gauge\":{{\"dataPoints\":{points}}}}}]}}]}}]}}")
    }

    #[test]
    fn names_numbers_and_nulls_may_be_written_in_several_ways() {
        let one = with_points(r#"[{"timeUnixNano":"5","asInt":"-1","flags":1}]"#);
        let other = r#"{"unknown":{"a":[1,{}]},"resource_metrics":[{"resource":null,"scope_metrics":[{"metrics":[{"gauge":{"data_points":[
            {"time_unix_nano":5,"as_int":-1.0,"attributes":null,"flags":"1"}]}}]}]}]}"#;
        assert_eq!(to_protobuf(one.as_bytes()).unwrap(), to_protobuf(other.as_bytes()).unwrap());
    }

    #[test]
    fn errors_say_what_was_expected_and_where() {
        for (json, expected) in [
            ("", "malformed OTLP JSON: EOF while parsing a value at line 1 column 0".to_string()),
            ("[]", "malformed OTLP JSON: invalid type: sequence, expected an object at line 1 column 0".to_string()),
            ("{} x", "malformed OTLP JSON: trailing characters at line 1 column 4".to_string()),
            ("{\"resourceMetrics\":{}}", "malformed OTLP JSON: resourceMetrics is a list at line 1 column 21".to_string()),
        ] {
            assert_eq!(refused(json), expected, "{json}");
        }
        for (points, expected) in [
            (r#"[{"asInt":"x"}]"#, "invalid value: string \"x\", expected an integer for asInt"),
            (r#"[{"asInt":1.5}]"#, "invalid type: floating point `1.5`, expected an integer for asInt"),
            (r#"[{"timeUnixNano":-1}]"#, "-1 is out of range for timeUnixNano"),
            (r#"[{"flags":4294967296}]"#, "4294967296 is out of range for flags"),
            (r#"[{"asDouble":"many"}]"#, "expected a number for asDouble"),
            (r#"[{"asDouble":true}]"#, "invalid type: boolean `true`, expected a number for asDouble"),
            (r#"[[]]"#, "invalid type: sequence, expected an object for dataPoints"),
            (r#"[{"attributes":[{"value":{"bytesValue":"*"}}]}]"#, "expected base64 for bytesValue"),
        ] {
            let error = to_protobuf(with_points(points).as_bytes()).map(|wire| String::from_utf8_lossy(&wire).into_owned());
            assert!(error.is_ok(), "only the point or its metric is rejected: {points}");
            let error = error.unwrap_or_else(|error| error.to_string());
            assert!(error.contains(expected), "{points}: {error}");
        }
        let nested = format!("{}null{}", r#"{"arrayValue":{"values":["#.repeat(1000), "]}}".repeat(1000));
        let error = refused(&with_points(&format!(r#"[{{"attributes":[{{"value":{nested}}}]}}]"#)));
        assert!(error.contains("recursion limit"), "{error}");
    }

    #[test]
    fn a_request_may_have_no_more_wrong_values_than_series() {
        for points in [format!("[{}1]", "1,".repeat(SERIES_MAX)), format!(r#"[{{{}"flags":[]}}]"#, r#""flags":{},"#.repeat(SERIES_MAX))] {
            let error = refused(&with_points(&points));
            assert!(error.contains("more than 1048576 wrong values") && error.contains("invalid type"), "{error}");
        }
    }

    #[test]
    fn base64_and_hex_read_back() {
        assert_eq!(base64("aGVsbG8=").as_deref(), Some(&b"hello"[..]));
        assert_eq!(base64("-_8").as_deref(), Some(&[0xfb, 0xff][..]));
        assert_eq!(hex::decode("00fF").as_deref(), Some(&[0, 255][..]));
        assert_eq!(hex::decode("0"), None);
    }

    proptest! {
        #[test]
        fn any_bytes_are_no_panic(bytes: Vec<u8>) {
            let _ = to_protobuf(&bytes);
        }

        #[test]
        fn what_is_written_is_bounded_by_what_is_read(points in "[0-9\\[\\]{},\":]{0,60}") {
            let json = with_points(&points);
            if let Ok(wire) = to_protobuf(json.as_bytes()) {
                prop_assert!(wire.len() <= 5 * json.len(), "{} from {}", wire.len(), json.len());
            }
        }
    }
}
