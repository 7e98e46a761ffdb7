//! Validates request bodies against the API's schema, with the error codes of Alertmanager's OpenAPI library.

use std::sync::Arc;

use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use model::labels::LabelSet;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use super::reply::Reply;

/// A member is missing.
const REQUIRED: u16 = 602;
/// A string has the wrong format.
const FORM: u16 = 601;
/// A list has too few elements.
const TOO_FEW: u16 = 612;

/// Limit on the objects in a list of alerts.
const OBJECTS_MAX: usize = 300_000;
/// Limit on the values of one alert or silence: each can take hundreds of bytes of memory.
const VALUES_MAX: usize = 50_000;

/// Reads one alert or silence as JSON. `name` is what the schema calls the body.
pub fn parse(name: &str, text: &[u8]) -> Result<Value, Reply> {
    if count_outside_strings(text, b",[{") > VALUES_MAX {
        return Err(wrong_type(name, &format!("it has more than {VALUES_MAX} values in one object; send fewer labels or matchers")));
    }
    let parsed = serde_json::from_slice(text).or_else(|_| serde_json::from_slice(&with_whole_characters(text)));
    parsed.map_err(|error| wrong_type(name, &error.to_string()))
}

fn count_outside_strings(text: &[u8], wanted: &[u8]) -> usize {
    let (mut bytes, mut is_inside, mut count) = (text.iter(), false, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_inside = !is_inside,
            _ => count += usize::from(!is_inside && wanted.contains(byte)),
        }
    }
    count
}

/// The texts of the elements of a body that is a list.
#[derive(Clone)]
pub struct Elements {
    list: Arc<str>,
    /// The position after the last element that was returned.
    at: usize,
}

impl Elements {
    pub fn of(name: &str, body: &[u8]) -> Result<Elements, Reply> {
        if count_outside_strings(body, b"{") > OBJECTS_MAX {
            return Err(wrong_type(name, &format!("it has more than {OBJECTS_MAX} objects; send fewer at a time")));
        }
        let whole;
        let text = match std::str::from_utf8(body) {
            Ok(text) => text,
            Err(_) => {
                whole = String::from_utf8_lossy(&with_whole_characters(body)).into_owned();
                &whole
            }
        };
        serde_json::from_str::<IgnoredAny>(text).map_err(|error| wrong_type(name, &error.to_string()))?;
        match text.trim_start() {
            list if list.starts_with('[') => Ok(Elements { list: list.into(), at: 0 }),
            _ => Err(wrong_type(name, &format!("json: cannot unmarshal this into an array of {name}"))),
        }
    }

    pub fn next_text(&mut self) -> Option<&str> {
        // Skips the bracket or comma.
        let rest = self.list.get(self.at..)?.trim_start().get(1..)?;
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        self.at = self.list.len() - rest.len() + values.byte_offset();
        Some(rest[..values.byte_offset()].trim_start())
    }
}

/// Repairs truncated characters, which Go accepts too: each invalid UTF-8 byte becomes `?`, and an escaped lone surrogate
/// becomes `\ufffd`. The length stays the same.
fn with_whole_characters(body: &[u8]) -> Vec<u8> {
    let chunks = body.utf8_chunks().flat_map(|chunk| chunk.valid().bytes().chain(chunk.invalid().iter().map(|_| b'?')));
    let mut body: Vec<u8> = chunks.collect();
    model::json::replace_lone_surrogates(&mut body);
    body
}

/// The beginning of a text, for an error.
pub fn quoted(text: &str) -> String {
    format!("{:?}", &text[..text.floor_char_boundary(1000)])
}

fn wrong_type(name: &str, cause: &str) -> Reply {
    Reply::malformed(400, 400, format!("parsing {name} body from \"\" failed, because {cause}"))
}

/// An object of the body with its path, for messages.
pub struct Object<'a> {
    /// The name of the whole body.
    name: &'a str,
    /// Such as `0.` or `matchers.1.`; empty for the whole.
    place: String,
    members: &'a Map<String, Value>,
}

impl<'a> Object<'a> {
    pub fn new(name: &'a str, place: String, value: &'a Value) -> Result<Self, Reply> {
        let members =
            value.as_object().ok_or_else(|| wrong_type(name, &format!("json: cannot unmarshal {} into an object", kind(value))))?;
        Ok(Object { name, place, members })
    }

    /// Go ignores the case of a member's name, so senders that write `Labels` work.
    fn get(&self, member: &str) -> Option<&'a Value> {
        let in_any_case = || self.members.iter().find(|(name, _)| name.eq_ignore_ascii_case(member)).map(|(_, value)| value);
        self.members.get(member).or_else(in_any_case).filter(|value| !value.is_null())
    }

    fn mismatch(&self, member: &str, value: &Value, wanted: &str) -> Reply {
        wrong_type(self.name, &format!("json: cannot unmarshal {} into field {}{member} of type {wanted}", kind(value), self.place))
    }

    fn missing(&self, member: &str) -> Reply {
        Reply::malformed(422, REQUIRED, format!("{}{member} in body is required", self.place))
    }

    pub fn text(&self, member: &str) -> Result<Option<&'a str>, Reply> {
        let text = |value: &'a Value| value.as_str().ok_or_else(|| self.mismatch(member, value, "string"));
        self.get(member).map(text).transpose()
    }

    pub fn required_text(&self, member: &str) -> Result<&'a str, Reply> {
        self.text(member)?.ok_or_else(|| self.missing(member))
    }

    pub fn flag(&self, member: &str) -> Result<Option<bool>, Reply> {
        let flag = |value: &Value| value.as_bool().ok_or_else(|| self.mismatch(member, value, "bool"));
        self.get(member).map(flag).transpose()
    }

    pub fn required_flag(&self, member: &str) -> Result<bool, Reply> {
        self.flag(member)?.ok_or_else(|| self.missing(member))
    }

    pub fn texts(&self, member: &str) -> Result<Option<LabelSet>, Reply> {
        let Some(value) = self.get(member) else { return Ok(None) };
        let members = value.as_object().ok_or_else(|| self.mismatch(member, value, "object of strings"))?;
        let text = |(name, text): (&String, &Value)| match text.as_str().or(text.is_null().then_some("")) {
            Some(text) => Ok((name.clone(), text.to_owned())),
            None => Err(self.mismatch(&format!("{member}.{name:.1000}"), text, "string")),
        };
        members.iter().map(text).collect::<Result<_, _>>().map(Some)
    }

    pub fn required_texts(&self, member: &str) -> Result<LabelSet, Reply> {
        self.texts(member)?.ok_or_else(|| self.missing(member))
    }

    /// A time in Unix milliseconds. Go's zero time counts as absent, an empty string as 1970.
    pub fn time(&self, member: &str) -> Result<Option<i64>, Reply> {
        let Some(text) = self.text(member)? else { return Ok(None) };
        let time_ms =
            parse_time(text).ok_or_else(|| wrong_type(self.name, &format!("{}{member}: {} is no date-time", self.place, quoted(text))))?;
        Ok((time_ms > ZERO_MS).then_some(time_ms))
    }

    pub fn required_time(&self, member: &str) -> Result<i64, Reply> {
        match self.get(member) {
            Some(_) => self.time(member).map(|time_ms| time_ms.unwrap_or(ZERO_MS)),
            None => Err(self.missing(member)),
        }
    }

    /// A URL with a scheme, or an absolute path.
    pub fn link(&self, member: &str) -> Result<&'a str, Reply> {
        let text = self.text(member)?.unwrap_or_default();
        if text.is_empty() || text.starts_with('/') || text.contains(':') {
            return Ok(text);
        }
        Err(Reply::malformed(422, FORM, format!("{}{member} in body must be of type uri: {}", self.place, quoted(text))))
    }

    /// The objects of a list that has at least one.
    pub fn objects(&self, member: &str) -> Result<Vec<Object<'a>>, Reply> {
        let value = self.get(member).ok_or_else(|| self.missing(member))?;
        let elements = value.as_array().ok_or_else(|| self.mismatch(member, value, "array"))?;
        if elements.is_empty() {
            return Err(Reply::malformed(422, TOO_FEW, format!("{}{member} in body should have at least 1 items", self.place)));
        }
        let object = |(index, element)| Object::new(self.name, format!("{}{member}.{index}.", self.place), element);
        elements.iter().enumerate().map(object).collect()
    }
}

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// 0001-01-01T00:00:00Z.
const ZERO_MS: i64 = -62_135_596_800_000;

fn parse_time(text: &str) -> Option<i64> {
    if text.is_empty() {
        return Some(0);
    }
    // A common way to say "never". That day is beyond `Timestamp::MAX`, so it is clamped.
    if text.starts_with("9999-12-31T") {
        return Some(Timestamp::MAX.as_second() * 1000);
    }
    let in_utc = |time: DateTime| time.to_zoned_datetime(TimeZone::UTC).map(|time: ZonedDateTime| time.timestamp());
    let parsed = text.parse::<Timestamp>().or_else(|_| text.parse::<DateTime>().and_then(in_utc));
    parsed
        .or_else(|_| text.parse::<Date>().and_then(|date| in_utc(date.to_datetime(jiff::civil::Time::midnight()))))
        .ok()
        .map(Timestamp::as_millisecond)
}

/// A time as the API writes it, always with milliseconds.
pub fn time_text(unix_ms: i64) -> String {
    Timestamp::from_millisecond(unix_ms).unwrap_or_default().strftime("%Y-%m-%dT%H:%M:%S%.3fZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Alertmanager 0.33.1 accepts each of these.
    #[test]
    fn bodies_are_read_as_leniently_as_go_reads_them() {
        let body =
            [&br#"{"Labels": {"a": null, "b": "\ud83d \ud83d\udd25 \\ud83d "#[..], b"\xc3", br#""}, "endsAt": "9999-12-31T23:59:59Z"}"#];
        let body = parse("alert", &body.concat()).unwrap();
        let alert = Object::new("alert", String::new(), &body).unwrap();
        assert_eq!(alert.required_texts("labels").unwrap().values().collect::<Vec<_>>(), ["", "\u{fffd} 🔥 \\ud83d ?"]);
        assert!(time_text(alert.time("endsAt").unwrap().unwrap()).starts_with("9999-12-30T"));
    }

    #[test]
    fn times_are_read_in_the_forms_of_the_library() {
        for (text, expected) in [
            ("2026-12-17T12:00:00Z", Some(1_797_508_800_000)),
            ("2026-12-17T13:00:00.5+01:00", Some(1_797_508_800_500)),
            ("2026-12-17T12:00:00", Some(1_797_508_800_000)),
            ("", Some(0)),
            ("0001-01-01T00:00:00.000Z", Some(ZERO_MS)),
            ("soon", None),
        ] {
            assert_eq!(parse_time(text), expected, "{text}");
        }
        assert_eq!(time_text(1_797_508_800_005), "2026-12-17T12:00:00.005Z");
    }

    #[test]
    fn a_list_is_split_into_its_elements() {
        for (list, expected) in
            [(" [ ] ", &[][..]), ("[1]", &["1"]), ("[ {\"],\": [2]} ,\n3 ,null,[] ]", &["{\"],\": [2]}", "3", "null", "[]"])]
        {
            let mut elements = Elements::of("alerts", list.as_bytes()).unwrap();
            assert_eq!(Vec::from_iter(std::iter::from_fn(|| elements.next_text().map(str::to_owned))), expected);
        }
        assert!(["{}", "[1,]", "[1] 2"].iter().all(|wrong| Elements::of("alerts", wrong.as_bytes()).is_err()));
        assert_eq!(count_outside_strings(br#"["\",", "\\", ","]"#, b","), 2);
    }
}
