//! Reads optional fields from JSON documents.

use model::labels::LabelSet;
use serde_json::Value;

/// The limit for a name or token that is copied into errors and URLs, where escapes multiply it.
pub(super) const STRING_BYTES_MAX: usize = 1 << 20;

/// Why a discovery response cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DiscoveryError(pub String);

/// Parses a body. `what` names it in errors.
pub fn parse(body: &[u8], what: &str) -> Result<Value, DiscoveryError> {
    serde_json::from_slice(body).map_err(|error| DiscoveryError(format!("{what} is no valid JSON: {error}")))
}

/// The elements of a body that must be a list.
pub fn parse_list(body: &[u8], what: &str) -> Result<Vec<Value>, DiscoveryError> {
    match parse(body, what)? {
        Value::Array(elements) => Ok(elements),
        Value::Null => Ok(Vec::new()),
        _ => Err(DiscoveryError(format!("{what} is not a list"))),
    }
}

/// Follows the brackets of a JSON text, which need not be valid.
#[derive(Default)]
pub struct Nesting {
    /// The lists and objects that are open.
    pub depth: isize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Nesting {
    #[inline]
    pub fn push(&mut self, byte: u8) {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' => self.is_escaped = true,
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => {}
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth -= 1,
            _ => {}
        }
    }
}

/// Splits the text of a list or an object at its own commas, without parsing the parts. `None` if it has other brackets.
pub fn raw_parts(text: &[u8], open: u8, close: u8) -> Option<impl Iterator<Item = &[u8]>> {
    let inner = text.trim_ascii().strip_prefix(&[open])?.strip_suffix(&[close])?;
    let mut nesting = Nesting::default();
    let parts = inner.split(move |byte| {
        nesting.push(*byte);
        *byte == b',' && nesting.depth == 0 && !nesting.is_in_string
    });
    Some(parts.map(<[u8]>::trim_ascii).filter(|part| !part.is_empty()))
}

/// The text of a field in the text of an object.
pub fn raw_field<'t>(text: &'t [u8], name: &str) -> Option<&'t [u8]> {
    let name = format!("\"{name}\"");
    raw_parts(text, b'{', b'}')?.find_map(|part| part.strip_prefix(name.as_bytes())?.trim_ascii().strip_prefix(b":"))
}

/// The string at a path of names in the text of an object; empty if there is none, or if it is too long.
pub fn raw_text(text: &[u8], path: &[&str]) -> String {
    let field = path.iter().try_fold(text, |text, name| raw_field(text, name));
    field.filter(|field| field.len() <= STRING_BYTES_MAX).and_then(|field| serde_json::from_slice(field).ok()).unwrap_or_default()
}

/// A string, number or boolean at a JSON pointer; empty if there is none.
pub fn text(value: &Value, pointer: &str) -> String {
    match value.pointer(pointer) {
        Some(Value::String(text)) => text.clone(),
        Some(Value::Number(number)) => number.to_string(),
        Some(Value::Bool(flag)) => flag.to_string(),
        _ => String::new(),
    }
}

/// The elements of a list at a pointer.
pub fn list<'v>(value: &'v Value, pointer: &str) -> &'v [Value] {
    value.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Names and texts of an object at a pointer.
pub fn texts<'v>(value: &'v Value, pointer: &str) -> impl Iterator<Item = (&'v str, &'v str)> {
    let entries = value.pointer(pointer).and_then(Value::as_object).into_iter().flatten();
    entries.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)))
}

/// Host and port; an IPv6 address in brackets.
pub fn address(host: &str, port: impl std::fmt::Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Builds labels whose names share a prefix.
pub struct MetaLabels<'p> {
    pub prefix: &'p str,
    pub labels: LabelSet,
}

impl<'p> MetaLabels<'p> {
    pub fn new(prefix: &'p str) -> Self {
        MetaLabels { prefix, labels: LabelSet::new() }
    }

    /// Sets a label, unless the value is empty.
    pub fn set(&mut self, name: &str, value: impl Into<String>) {
        self.labels.set(&format!("{}{name}", self.prefix), value);
    }

    /// The fields of a JSON value under the names given.
    pub fn set_all(&mut self, value: &Value, fields: &[(&str, &str)]) {
        fields.iter().for_each(|(name, pointer)| self.set(name, text(value, pointer)));
    }

    /// Sets one label per entry of a JSON object; the keys become part of the label names.
    pub fn set_map(&mut self, prefix: &str, value: &Value, pointer: &str) {
        self.set_keys(prefix, texts(value, pointer));
    }

    /// Sets one label per pair; the keys become part of the label names.
    pub fn set_keys<'v>(&mut self, prefix: &str, pairs: impl Iterator<Item = (&'v str, &'v str)>) {
        let meta_prefix = self.prefix;
        self.labels.extend(pairs.map(|(key, value)| (format!("{meta_prefix}{prefix}{}", sanitized(key)), value)));
        self.labels.retain(|_, value| !value.is_empty());
    }

    pub fn add(&mut self, others: &LabelSet) {
        self.labels.extend(others.iter());
        self.labels.retain(|_, value| !value.is_empty());
    }
}

/// Converts an external name for use in a label name: every character but letters, digits and `_` becomes `_`.
pub fn sanitized(name: &str) -> String {
    name.chars().map(|character| if character.is_ascii_alphanumeric() { character } else { '_' }).collect()
}
