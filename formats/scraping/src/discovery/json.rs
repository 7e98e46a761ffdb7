//! Reads optional fields from JSON documents.

use serde_json::Value;

use crate::labels::{MutableLabels, sanitized};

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
    pub labels: MutableLabels,
}

impl<'p> MetaLabels<'p> {
    pub fn new(prefix: &'p str) -> Self {
        MetaLabels { prefix, labels: MutableLabels::new() }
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
        texts(value, pointer).for_each(|(name, value)| self.set(&format!("{prefix}{}", sanitized(name)), value));
    }

    pub fn add(&mut self, others: &MutableLabels) {
        others.iter().for_each(|(name, value)| self.labels.set(name, value));
    }
}
