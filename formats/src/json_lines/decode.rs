//! JSON lines as `/api/v1/export` writes them, one series per line; the format is VictoriaMetrics'.
//!
//! ```json
//! {"metric":{"__name__":"up","job":"node"},"values":[1,0,null],"timestamps":[1549891472010,1549891487724,1549891503438]}
//! ```
//! Timestamps are milliseconds. A value is a number, `null` for NaN, or a string as `sample_text` defines it: `"Infinity"`, `"-Infinity"`,
//! `"StaleNaN"`, …, or a native histogram as Tern's export writes it, `"histogram:"` and hexadecimal digits. A series may be split over
//! several lines.
//!
//! Non-numeric values and invalid histograms are rejected individually; any other error rejects the whole line.
//!
//! Strings and numbers go straight into the columns; nothing is allocated per sample.

use std::fmt;
use std::io::Write;

use model::histogram::Histogram;
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use storage::histogram::{NORMAL_NAN_BITS, ordinary};

use crate::columns::{RefusalCause, SampleColumns};
use crate::decode_error::{DecodeError, excerpt};
use crate::json_labels::{Absent, LabelsVisitor};
use crate::json_strings::{STRING_BYTES_MAX, has_long_string};
use crate::line_blocks::without_byte_order_mark;
use crate::sample_text::{parse_histogram_text, parse_sample_text, quote_non_finite};

/// Stages some lines; `first_line` is the number of the first one. Those that cannot be read are listed in `columns.refused`. Fails when
/// there are too many lines.
pub fn decode(lines: &[u8], first_line: usize, columns: &mut SampleColumns) -> Result<(), DecodeError> {
    for (position, line) in lines.split(|&byte| byte == b'\n').map(without_byte_order_mark).enumerate() {
        if line.trim_ascii().is_empty() {
            continue;
        }
        let reason = |problem: &str| format!("line {}: {problem}: {}", first_line + position, excerpt(line));
        // An exported histogram may have millions of hexadecimal digits, and an error quotes those as they are.
        if has_long_string(line, u8::is_ascii_hexdigit) {
            // Its samples are not counted: that would build the same error.
            columns.refuse_malformed(1, || reason(&format!("a string is longer than {STRING_BYTES_MAX} bytes")))?;
            continue;
        }
        columns.hold_copies_of(line.len())?;
        let staged = stage(line, columns).or_else(|error| match quote_non_finite(&replace_go_escapes(line)) {
            quoted if quoted == line => Err((error, sample_count(line))),
            quoted => stage(&quoted, columns).map_err(|error| (error, sample_count(&quoted))),
        });
        match staged {
            Err((error, samples)) => columns.refuse_malformed(samples, || reason(&excerpt(error.to_string().as_bytes())))?,
            Ok(BadValues { positions, first: Some(problem) }) => {
                columns.remove_floats(&positions);
                columns.refuse(RefusalCause::InvalidValue, positions.len(), || reason(&problem));
            }
            Ok(_) => {}
        }
    }
    Ok(())
}

/// Replaces the escapes of Go's `%q` that JSON lacks. vmctl 1.145 writes labels that way.
fn replace_go_escapes(mut line: &[u8]) -> Vec<u8> {
    let hexadecimal =
        |digits: &[u8]| char::from_u32(digits.iter().try_fold(0, |code, &digit| Some(code << 4 | char::from(digit).to_digit(16)?))?);
    let mut out = Vec::with_capacity(line.len());
    while !line.is_empty() {
        let (character, length) = match line {
            [b'\\', b'a', ..] => (Some('\x07'), 2),
            [b'\\', b'v', ..] => (Some('\x0b'), 2),
            // Beyond ASCII it stands for a byte of invalid UTF-8.
            [b'\\', b'x', ..] if line.len() >= 4 => (hexadecimal(&line[2..4]).filter(char::is_ascii), 4),
            [b'\\', b'U', ..] if line.len() >= 10 => (hexadecimal(&line[2..10]), 10),
            [b'\\', _, ..] => (None, 2),
            _ => (None, 1),
        };
        match character {
            // Writing to a Vec cannot fail.
            Some(character) => _ = character.encode_utf16(&mut [0; 2]).iter().try_for_each(|unit| write!(out, "\\u{unit:04x}")),
            None => out.extend_from_slice(&line[..length]),
        }
        line = &line[length..];
    }
    out
}

/// Stages one line, or nothing.
fn stage(line: &[u8], columns: &mut SampleColumns) -> Result<BadValues, serde_json::Error> {
    let (checkpoint, mut json, mut bad) = (columns.checkpoint(), serde_json::Deserializer::from_slice(line), BadValues::default());
    let read = Line { columns: &mut *columns, bad: &mut bad }.deserialize(&mut json).and_then(|()| json.end());
    read.map(|()| bad).inspect_err(|_| columns.roll_back(checkpoint))
}

/// The number of samples in a rejected line; 1 if that cannot be determined.
fn sample_count(line: &[u8]) -> usize {
    #[derive(serde::Deserialize)]
    struct Counted {
        values: Vec<IgnoredAny>,
    }
    serde_json::from_slice::<Counted>(line).map_or(1, |line| line.values.len().max(1))
}

/// The values of a line that are rejected. Each has a placeholder in the columns until the timestamps are read too.
#[derive(Default)]
struct BadValues {
    positions: Vec<usize>,
    first: Option<String>,
}

/// Reads one line and stages it.
struct Line<'c> {
    columns: &'c mut SampleColumns,
    bad: &'c mut BadValues,
}

impl<'de> DeserializeSeed<'de> for Line<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Line<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("an object {metric, values, timestamps}")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Line { columns, bad } = self;
        let mark = columns.arena_mark();
        let first_sample = columns.sample_count();
        let mut has_labels = false;
        while let Some(field) = map.next_key::<std::borrow::Cow<str>>()? {
            match &*field {
                "metric" if !has_labels => {
                    has_labels = true;
                    map.next_value_seed(LabelsVisitor { columns: &mut *columns, null: Absent::Refused, empty_names: Absent::Accepted })?;
                }
                "values" => map.next_value_seed(Values { columns: &mut *columns, bad: &mut *bad })?,
                "timestamps" => map.next_value_seed(Times { numbers: &mut columns.timestamps })?,
                other => {
                    map.next_value::<IgnoredAny>()?;
                    return Err(A::Error::custom(format_args!("unknown or repeated field `{other}`, expected metric, values, timestamps")));
                }
            }
        }
        if !has_labels {
            return Err(A::Error::custom("missing field `metric`"));
        }
        let (values, timestamps) = (columns.values.len() - first_sample, columns.timestamps.len() - first_sample);
        if values != timestamps {
            return Err(A::Error::custom(format_args!("{values} values but {timestamps} timestamps")));
        }
        if values == 0 {
            columns.rewind_arena(mark);
        } else {
            columns.begin_series_behind(mark, first_sample).map_err(A::Error::custom)?;
        }
        Ok(())
    }
}

/// Reads an array of times into the end of their column.
struct Times<'c> {
    numbers: &'c mut Vec<i64>,
}

impl<'de> DeserializeSeed<'de> for Times<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Times<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        while let Some(time) = array.next_element_seed(Timestamp)? {
            self.numbers.push(time);
        }
        Ok(())
    }
}

/// Reads an array of values into the end of their column.
struct Values<'c> {
    columns: &'c mut SampleColumns,
    bad: &'c mut BadValues,
}

impl<'de> DeserializeSeed<'de> for Values<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Values<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        while let Some(value) = array.next_element_seed(Value)? {
            match value {
                Stored::Float(float) => self.columns.values.push(float),
                Stored::Histogram(histogram) => self.columns.push_histogram_value(&histogram),
                Stored::Bad(problem) => {
                    self.bad.positions.push(self.columns.values.len());
                    self.bad.first.get_or_insert(problem);
                    self.columns.values.push(0.0);
                }
            }
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
struct Timestamp;

impl<'de> DeserializeSeed<'de> for Timestamp {
    type Value = i64;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<i64, D::Error> {
        json.deserialize_i64(self)
    }
}

impl Visitor<'_> for Timestamp {
    type Value = i64;

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("a timestamp in whole milliseconds")
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<i64, E> {
        Ok(number)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<i64, E> {
        i64::try_from(number).map_err(|_| E::custom("the timestamp is out of range"))
    }
}

/// The value of a sample.
enum Stored {
    Float(f64),
    Histogram(Box<Histogram>),
    /// With the reason.
    Bad(String),
}

#[derive(Clone, Copy)]
struct Value;

impl<'de> DeserializeSeed<'de> for Value {
    type Value = Stored;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Stored, D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Value {
    type Value = Stored;

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("a number, null, or a text such as \"Infinity\"")
    }

    fn visit_bool<E: Error>(self, truth: bool) -> Result<Stored, E> {
        Ok(Stored::Bad(format!("value {truth} is not a number")))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, array: A) -> Result<Stored, A::Error> {
        IgnoredAny.visit_seq(array).map(|_| Stored::Bad("an array is not a number".to_owned()))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Stored, A::Error> {
        IgnoredAny.visit_map(map).map(|_| Stored::Bad("an object is not a number".to_owned()))
    }

    fn visit_unit<E: Error>(self) -> Result<Stored, E> {
        Ok(Stored::Float(f64::from_bits(NORMAL_NAN_BITS)))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Stored, E> {
        Ok(Stored::Float(number as f64))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Stored, E> {
        Ok(Stored::Float(number as f64))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Stored, E> {
        Ok(Stored::Float(ordinary(number)))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Stored, E> {
        let not_a_number = || Stored::Bad(format!("value {:?} is not a number", excerpt(text.as_bytes())));
        Ok(match parse_histogram_text(text) {
            Some(Ok(histogram)) => Stored::Histogram(histogram.into()),
            Some(Err(problem)) => Stored::Bad(problem.to_string()),
            None => parse_sample_text(text).map_or_else(not_a_number, Stored::Float),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::staged_text::staged_text;
    use proptest::prelude::*;

    fn staged(text: &str) -> Result<Vec<String>, String> {
        let mut columns = SampleColumns::new();
        decode(text.as_bytes(), 1, &mut columns).map_err(|error| error.to_string())?;
        columns.refused.first().map_or(Ok(()), |refused| Err(refused.reason.clone()))?;
        Ok(staged_text(&columns, text.as_bytes()))
    }

    #[test]
    fn lines_are_series_in_any_order_of_fields() {
        let text = concat!(
            "{\"metric\":{\"__name__\":\"up\",\"a\\\"b\":\"\\u00e9\"},\"values\":[1,2.5,null],\"timestamps\":[10,20,30]}\n\n",
            "{\"timestamps\":[-1,5],\"values\":[\"Infinity\",\"-Inf\"],\"metric\":{\"__name__\":\"x\"}}\r\n",
            "{\"metric\":{\"__name__\":\"none\"},\"values\":[],\"timestamps\":[]}",
        );
        assert_eq!(staged(text).expect("valid"), ["__name__=up|a\"b=é 1@10 2.5@20 NaN@30", "__name__=x inf@-1 -inf@5"]);
    }

    #[test]
    fn non_finite_values_need_no_quotes_in_any_spelling() {
        let line =
            r#"{"metric":{"__name__":"info","le":"\"+Inf"},"values":[+Inf,-Inf,inf,-Infinity,-nan,1e+21],"timestamps":[1,2,3,4,5,6]}"#;
        let quoted =
            r#"{"metric":{"__name__":"info","le":"\"+Inf"},"values":["Inf","-Inf","Inf","-Inf",null,1e21],"timestamps":[1,2,3,4,5,6]}"#;
        assert_eq!(staged(line).unwrap(), staged(quoted).unwrap());
        assert!(staged(&line.replace("-nan", "nano")).is_err());
    }

    #[test]
    fn labels_may_have_the_escapes_of_go() {
        let with = |value: &str| staged(&format!(r#"{{"metric":{{"__name__":"x","a":"{value}"}},"values":[1],"timestamps":[1]}}"#));
        assert_eq!(with(r"\a\v\x7f\x22\U000f0000 C:\\apps").unwrap(), ["__name__=x|a=\x07\x0b\x7f\"\u{f0000} C:\\apps 1@1"]);
        for wrong in [r"\xff", r"\x+1", r"\x", r"\U0000d800", r"\Uffffffff", r"\q"] {
            assert!(with(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn errors_name_the_line_and_the_reason() {
        let good = r#"{"metric":{"__name__":"x"},"values":[1],"timestamps":[1]}"#;
        let cases = [
            (r#"{"metric":{"__name__":"x"},"values":[1,2],"timestamps":[1]}"#, "line 2: 2 values but 1 timestamps"),
            (r#"{"values":[1],"timestamps":[1]}"#, "line 2: missing field `metric`"),
            (r#"{"metric":{},"metric":{}}"#, "line 2: unknown or repeated field `metric`"),
            (r#"{"metric":{},"value":[1]}"#, "line 2: unknown or repeated field `value`"),
            (r#"{"metric":{"a":1}}"#, "line 2: invalid type: integer `1`, expected a label value as a string"),
            (r#"{"metric":{},"values":["many"],"timestamps":[1]}"#, "line 2: value \"many\" is not a number"),
            (r#"{"metric":{},"values":[1],"timestamps":[1.5]}"#, "line 2: invalid type: floating point `1.5`"),
            (r#"{"metric":{},"values":[1],"timestamps":[1]} x"#, "line 2: trailing characters"),
            ("[1]", "line 2: invalid type: sequence"),
            ("{", "line 2: EOF while parsing"),
        ];
        for (line, expected) in cases {
            let error = staged(&format!("{good}\n{line}\n{good}")).expect_err(line);
            assert!(error.starts_with(expected), "{line}: {error}");
        }
    }

    #[test]
    fn a_bad_value_is_rejected_alone() {
        let text = br#"{"metric":{"__name__":"x"},"values":[1,"many",3,"histogram:zz",5],"timestamps":[10,20,30,40,50]}"#;
        let mut columns = SampleColumns::new();
        decode(text, 1, &mut columns).unwrap();
        assert_eq!((staged_text(&columns, text), columns.refused[0].samples), (vec!["__name__=x 1@10 3@30 5@50".to_owned()], 2));
    }

    #[test]
    fn a_long_text_is_refused_before_an_error_quotes_it_and_a_long_histogram_is_read() {
        let line = |values: &str| format!(r#"{{"metric":{{"__name__":"x"}},"values":{values},"timestamps":[1]}}"#);
        let text = format!("{}\n{}", line(&format!("\"{}\"", "x".repeat(2 * STRING_BYTES_MAX))), line("[1]"));
        let mut columns = SampleColumns::new();
        decode(text.as_bytes(), 1, &mut columns).unwrap();
        assert!(columns.refused[0].reason.starts_with("line 1: a string is longer than"), "{}", columns.refused[0].reason);
        assert_eq!(staged_text(&columns, text.as_bytes()), ["__name__=x 1@1"]);
        let histogram = line(&format!("[\"histogram:{}\"]", "0a".repeat(STRING_BYTES_MAX)));
        assert!(!has_long_string(histogram.as_bytes(), u8::is_ascii_hexdigit));
    }

    proptest! {
        #[test]
        fn any_bytes_are_no_panic(bytes: Vec<u8>, text in "[\\[\\]{}:,\"a1e. \nmetric]{0,60}") {
            let _ = decode(&bytes, 1, &mut SampleColumns::new());
            let _ = decode(text.as_bytes(), 1, &mut SampleColumns::new());
        }
    }
}
