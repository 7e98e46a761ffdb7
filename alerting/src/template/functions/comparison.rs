//! `eq`, `lt` and the other comparisons.
//!
//! Go refuses to compare a constant `5` with a float and makes people write `5.0`; here numbers compare with numbers. Strings and numbers
//! do not.

use std::cmp::Ordering;

use super::call::{Call, Function};
use crate::template::value::Value;

pub const FUNCTIONS: [(&str, Function); 6] = [
    ("eq", equal_to_any),
    ("ne", |call| {
        let [left, right] = call.exactly()?;
        Ok((!equal(left, right)?).into())
    }),
    ("lt", |call| ordered(call, |order| order == Some(Ordering::Less))),
    ("le", |call| ordered(call, |order| matches!(order, Some(Ordering::Less | Ordering::Equal)))),
    ("gt", |call| ordered(call, |order| order == Some(Ordering::Greater))),
    ("ge", |call| ordered(call, |order| matches!(order, Some(Ordering::Greater | Ordering::Equal)))),
];

/// `eq a b c`: whether the first equals any of the others.
fn equal_to_any(call: &Call<'_>) -> Result<Value, String> {
    let ([first], others) = call.at_least::<1>()?;
    if others.is_empty() {
        return Err("missing argument for comparison".to_owned());
    }
    for other in others {
        if equal(first, other)? {
            return Ok(true.into());
        }
    }
    Ok(false.into())
}

fn equal(left: &Value, right: &Value) -> Result<bool, String> {
    match (left, right) {
        (Value::Boolean(left), Value::Boolean(right)) => Ok(left == right),
        (Value::Time(left), Value::Time(right)) => Ok(left == right),
        (Value::Zone(left), Value::Zone(right)) => Ok(left == right),
        (Value::Pair(left), Value::Pair(right)) => Ok(left == right),
        (Value::Nothing, Value::Nothing) => Ok(true),
        (Value::Nothing, _) | (_, Value::Nothing) => Ok(false),
        _ => Ok(compare(left, right)? == Some(Ordering::Equal)),
    }
}

fn ordered(call: &Call<'_>, wanted: fn(Option<Ordering>) -> bool) -> Result<Value, String> {
    let [left, right] = call.exactly()?;
    Ok(wanted(compare(left, right)?).into())
}

/// `None` if either value is NaN.
#[allow(clippy::cast_precision_loss)]
fn compare(left: &Value, right: &Value) -> Result<Option<Ordering>, String> {
    if let (Some(left), Some(right)) = (left.as_text(), right.as_text()) {
        return Ok(Some(left.cmp(right)));
    }
    let whole = |value: &Value| match value {
        Value::Integer(number) | Value::Duration(number) => Some(*number),
        Value::Named(named) => Some(named.number.into()),
        _ => None,
    };
    let float = |value: &Value| match value {
        Value::Number(number) => Some(*number),
        _ => whole(value).map(|number| number as f64),
    };
    match (whole(left), whole(right), float(left), float(right)) {
        (Some(left), Some(right), ..) => Ok(Some(left.cmp(&right))),
        (.., Some(left), Some(right)) => Ok(left.partial_cmp(&right)),
        _ if is_basic(left) && is_basic(right) => Err("incompatible types for comparison".to_owned()),
        _ => Err("invalid type for comparison".to_owned()),
    }
}

fn is_basic(value: &Value) -> bool {
    value.as_text().is_some()
        || matches!(value, Value::Integer(_) | Value::Number(_) | Value::Named(_) | Value::Duration(_) | Value::Boolean(_))
}
