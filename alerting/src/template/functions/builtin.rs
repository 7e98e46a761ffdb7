//! Functions that Go's templates always have.

use super::call::{Call, Function, integer, wrong_type};
use crate::template::escape;
use crate::template::print::{Bounded, INDEXED_MAX, sprintf, write_value};
use crate::template::value::{List, SafeKind, Value};

pub const FUNCTIONS: [(&str, Function); 10] = [
    ("html", |call| Ok(Value::Safe(SafeKind::Html, escape::html(&joined(call)?).into()))),
    ("index", index),
    ("js", |call| Ok(escape::js(&joined(call)?).into())),
    ("len", len),
    ("not", |call| Ok((!call.exactly::<1>()?[0].is_true()).into())),
    ("print", |call| Ok(joined(call)?.into())),
    ("printf", printf),
    ("println", println),
    ("slice", slice),
    // Marked as safe, so that HTML escaping does not escape them again.
    ("urlquery", |call| Ok(Value::Safe(SafeKind::Url, escape::url_query(&joined(call)?).into()))),
];

/// The arguments as one text, as `fmt.Sprint` joins them: a space where neither neighbour is a text.
fn joined(call: &Call<'_>) -> Result<String, String> {
    let mut out = Bounded::new(call.work.limits().output_bytes_max);
    let mut after_text = true;
    for argument in call.arguments {
        let is_text = argument.as_text().is_some();
        let written = if after_text || is_text { Ok(()) } else { out.push(" ") };
        written.and_then(|()| write_value(&mut out, argument)).map_err(|_| call.work.too_long())?;
        after_text = is_text;
    }
    Ok(out.text)
}

fn println(call: &Call<'_>) -> Result<Value, String> {
    let format = format!("{}\n", vec!["%v"; call.arguments.len()].join(" "));
    Ok(sprintf(&format, call.arguments, call.work.limits().output_bytes_max).map_err(|_| call.work.too_long())?.into())
}

fn printf(call: &Call<'_>) -> Result<Value, String> {
    let ([format], arguments) = call.at_least::<1>()?;
    call.work.scan(format)?;
    let format = super::call::text(format)?;
    // A verb with an index reads an argument again.
    for _ in format.matches('[').take(INDEXED_MAX) {
        arguments.iter().try_for_each(|argument| call.work.spend(1).and_then(|()| call.work.read(argument)))?;
    }
    Ok(sprintf(format, arguments, call.work.limits().output_bytes_max).map_err(|_| call.work.too_long())?.into())
}

fn len(call: &Call<'_>) -> Result<Value, String> {
    let [value] = call.exactly()?;
    let length = match value {
        Value::Text(text) | Value::Safe(_, text) => text.len(),
        Value::List(list) => list.elements().len(),
        Value::Map(map) => map.entries().len(),
        Value::TextMap(set) | Value::LabelSet(set) => set.len(),
        Value::Pairs(pairs) => pairs.len(),
        Value::Alerts(alerts) => alerts.len(),
        Value::Nothing => return Err("len of nil pointer".to_owned()),
        _ => return Err(format!("len of type {}", value.type_name())),
    };
    Ok(Value::Integer(i64::try_from(length).unwrap_or(i64::MAX)))
}

/// `index x 1 "a"` is `x[1]["a"]`.
fn index(call: &Call<'_>) -> Result<Value, String> {
    let ([value], keys) = call.at_least::<1>()?;
    let mut found = value.clone();
    for key in keys {
        found = element(&found, key)?;
    }
    Ok(found)
}

fn element(value: &Value, key: &Value) -> Result<Value, String> {
    let name = || super::call::text(key);
    let position = |length: usize| {
        let at = integer(key).map_err(|_| format!("cannot index slice/array with type {}", key.type_name()))?;
        usize::try_from(at).ok().filter(|at| *at < length).ok_or_else(|| format!("index out of range: {at}"))
    };
    match value {
        Value::TextMap(set) | Value::LabelSet(set) => Ok(set.get_shared(name()?).cloned().unwrap_or_default().into()),
        Value::Map(map) => Ok(map.entries().get(&**name()?).cloned().unwrap_or_default()),
        Value::List(list) => Ok(list.elements()[position(list.elements().len())?].clone()),
        Value::Pairs(pairs) => Ok(Value::Pair(pairs[position(pairs.len())?].clone())),
        Value::Alerts(alerts) => Ok(Value::Alert(alerts[position(alerts.len())?].clone())),
        Value::Text(text) | Value::Safe(_, text) => Ok(i64::from(text.as_bytes()[position(text.len())?]).into()),
        Value::Nothing => Err("index of untyped nil".to_owned()),
        _ => Err(format!("can't index item of type {}", value.type_name())),
    }
}

/// `slice x 1 2` is `x[1:2]`.
fn slice(call: &Call<'_>) -> Result<Value, String> {
    let ([value], bounds) = call.at_least::<1>()?;
    let length = match value {
        Value::Text(text) | Value::Safe(_, text) => text.len(),
        Value::List(list) => list.elements().len(),
        Value::Pairs(pairs) => pairs.len(),
        Value::Alerts(alerts) => alerts.len(),
        _ => return Err(format!("can't slice item of type {}", value.type_name())),
    };
    let bound = |at: usize, default: usize| match bounds.get(at) {
        None => Ok(default),
        Some(bound) => {
            let bound = integer(bound).map_err(|_| wrong_type("int", bound))?;
            usize::try_from(bound).ok().filter(|bound| *bound <= length).ok_or_else(|| format!("index out of range: {bound}"))
        }
    };
    let (from, to) = (bound(0, 0)?, bound(1, length)?);
    // A third bound is the capacity, which a template cannot observe.
    if bounds.len() > 3 || from > to || to > bound(2, length)? {
        return Err(format!("invalid slice index: {from} > {to}"));
    }
    Ok(match value {
        Value::List(list) => Value::List(List::new(list.elements()[from..to].to_vec())),
        Value::Pairs(pairs) => Value::Pairs(pairs[from..to].into()),
        Value::Alerts(alerts) => Value::Alerts(alerts[from..to].into()),
        // Slicing inside a character leaves replacement characters.
        _ => String::from_utf8_lossy(&value.as_text().map_or(&b""[..], |text| text.as_bytes())[from..to]).into_owned().into(),
    })
}
