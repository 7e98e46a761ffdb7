//! `has` of the scenarios: a part that must be in a value.

use go_regex::AnchoredRegex;
use serde_json::Value;

/// Of an object the members given; of a list all elements, in any order; a text in slashes is a regular expression,
/// all else must be equal.
pub fn has(value: &Value, part: &Value) -> bool {
    match (value, part) {
        (Value::Object(value), Value::Object(part)) => {
            part.iter().all(|(name, part)| value.get(name).is_some_and(|value| has(value, part)))
        }
        (Value::Array(values), Value::Array(parts)) => values.len() == parts.len() && all_found(values, parts),
        (Value::String(text), Value::String(part)) => match part.strip_prefix('/').and_then(|part| part.strip_suffix('/')) {
            Some(pattern) => AnchoredRegex::new(&format!(".*(?:{pattern}).*")).unwrap().is_match(text),
            None => text == part,
        },
        _ => value == part,
    }
}

fn all_found(values: &[Value], parts: &[Value]) -> bool {
    let mut left: Vec<&Value> = values.iter().collect();
    parts.iter().all(|part| {
        let found = left.iter().position(|value| has(value, part));
        found.map(|at| left.remove(at)).is_some()
    })
}
