//! A call of a function, and how arguments are read.

use std::sync::Arc;

use go_regex::SearchRegex;
use model::labels::Labels;

use crate::template::context::{Context, Work};
use crate::template::value::Value;

/// A template function. Its error is reported with the position of the call.
pub type Function = fn(&Call<'_>) -> Result<Value, String>;

/// What a function is given.
pub struct Call<'a> {
    pub name: &'a str,
    pub arguments: &'a [Value],
    pub context: &'a Context<'a>,
    /// The value of `$` at the top level.
    pub data: &'a Value,
    /// Bounds what the call does.
    pub(in crate::template) work: &'a Work,
    /// Renders another text with the same data.
    pub(in crate::template) expand: &'a dyn Fn(&str) -> Result<String, String>,
}

impl Call<'_> {
    /// Compiles a pattern, and charges the steps and the memory of one search in `text`.
    pub(in crate::template) fn expression(&self, pattern: &str, text: &str) -> Result<SearchRegex, String> {
        let expression = self.work.expression(pattern, text, self.context.checkpoint)?;
        self.context.checkpoint.map_or(Ok(()), |checkpoint| checkpoint(expression.search_bytes())).map(|()| expression)
    }

    /// All arguments, of which there must be this many.
    pub fn exactly<const N: usize>(&self) -> Result<&[Value; N], String> {
        let count = self.arguments.len();
        self.arguments.try_into().map_err(|_| format!("wrong number of args for {}: want {N} got {count}", self.name))
    }

    /// The first arguments, of which there must be this many, and the others.
    pub fn at_least<const N: usize>(&self) -> Result<(&[Value; N], &[Value]), String> {
        let count = self.arguments.len();
        self.arguments.split_first_chunk().ok_or_else(|| format!("wrong number of args for {}: want at least {N} got {count}", self.name))
    }
}

/// An argument that must be a string.
pub fn text(value: &Value) -> Result<&Arc<str>, String> {
    value.as_text().ok_or_else(|| wrong_type("string", value))
}

/// An argument that must be a whole number. `28800e9` is one too.
pub fn integer(value: &Value) -> Result<i64, String> {
    match value {
        Value::Integer(number) | Value::Duration(number) => Ok(*number),
        Value::Named(named) => Ok(named.number.into()),
        // Exact up to the bounds of the type.
        #[allow(clippy::cast_possible_truncation)]
        Value::Number(number) if number.fract() == 0.0 && number.abs() < 9.2e18 => Ok(*number as i64),
        _ => Err(wrong_type("int", value)),
    }
}

/// An argument that must be a number; a numeric string is accepted, and a duration is converted to seconds.
#[allow(clippy::cast_precision_loss)]
pub fn number(value: &Value) -> Result<f64, String> {
    match value {
        Value::Number(number) => Ok(*number),
        Value::Integer(number) => Ok(*number as f64),
        Value::Duration(nanos) => Ok(*nanos as f64 / 1e9),
        Value::Text(text) | Value::Safe(_, text) => {
            text.trim_start_matches('+').parse().map_err(|_| format!("strconv.ParseFloat: parsing {text:?}: invalid syntax"))
        }
        _ => Err(format!("can't convert {} to float", value.type_name())),
    }
}

/// An argument that must be a list of strings.
pub fn texts(value: &Value) -> Result<Vec<Arc<str>>, String> {
    match value {
        Value::List(list) => list.elements().iter().map(|element| text(element).cloned()).collect(),
        Value::Nothing => Ok(Vec::new()),
        _ => Err(wrong_type("[]string", value)),
    }
}

/// The texts of a map or label set.
pub fn label_set(value: &Value) -> Option<&Labels> {
    match value {
        Value::TextMap(set) | Value::LabelSet(set) => Some(set),
        _ => None,
    }
}

pub fn wrong_type(wanted: &str, value: &Value) -> String {
    format!("wrong type for value; expected {wanted}; got {}", value.type_name())
}
