//! Functions for notifications, those of Alertmanager.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE;
use percent_encoding::percent_decode_str;

use super::call::{Call, Function, label_set, text, texts, wrong_type};
use super::numbers;
use super::text::{Rest, matches, replace_all, safe_html, title, to_lower, to_upper};
use crate::template::context::RouteLabels;
use crate::template::json;
use crate::template::time::Time;
use crate::template::value::{SafeKind, Value};
use crate::zone::Zone;

pub const FUNCTIONS: [(&str, Function); 25] = [
    ("append", append),
    ("base64decode", base64_decode),
    ("base64encode", |call| Ok(URL_SAFE.encode(text(&call.exactly::<1>()?[0])?.as_bytes()).into())),
    ("date", date),
    ("dict", dict),
    ("humanizeDuration", numbers::humanize_duration),
    ("join", join),
    ("list", |call| Ok(call.arguments.to_vec().into())),
    ("match", matches),
    ("mustToDate", |call| parse_date(call)?.map(Value::Time)),
    ("now", |call| call.exactly::<0>().map(|_| Time::from_millis(call.context.now_ms).shown_in(Zone::local()).into())),
    ("reReplaceAll", replace_all),
    ("routeLabels", route_label),
    ("safeHtml", safe_html),
    ("safeUrl", |call| Ok(Value::Safe(SafeKind::Url, text(&call.exactly::<1>()?[0])?.clone()))),
    ("since", |call| Ok(Value::Duration(Time::from_millis(call.context.now_ms).since(time(&call.exactly::<1>()?[0])?)))),
    ("stringSlice", |call| {
        Ok(Value::from(call.arguments.iter().map(|value| text(value).cloned().map(Value::Text)).collect::<Result<Vec<_>, _>>()?))
    }),
    ("title", |call| Ok(title(text(&call.exactly::<1>()?[0])?, Rest::Lower).into())),
    ("toDate", |call| Ok(parse_date(call)?.unwrap_or(Time::ZERO).into())),
    ("toJson", to_json),
    ("toLower", to_lower),
    ("toUpper", to_upper),
    ("trimSpace", |call| Ok(text(&call.exactly::<1>()?[0])?.trim().into())),
    ("tz", |call| {
        let [name, moment] = call.exactly()?;
        Ok(time(moment)?.in_zone(text(name)?)?.into())
    }),
    ("urlUnescape", url_unescape),
];

fn time(value: &Value) -> Result<&Time, String> {
    match value {
        Value::Time(time) => Ok(time),
        _ => Err(wrong_type("time.Time", value)),
    }
}

fn date(call: &Call<'_>) -> Result<Value, String> {
    let [layout, moment] = call.exactly()?;
    Ok(time(moment)?.format(text(layout)?).into())
}

/// Fails if the arguments are wrong; the inner result is the outcome of parsing the date.
fn parse_date(call: &Call<'_>) -> Result<Result<Time, String>, String> {
    let [layout, date] = call.exactly()?;
    Ok(Time::parse(text(layout)?, text(date)?))
}

fn join(call: &Call<'_>) -> Result<Value, String> {
    let [separator, list] = call.exactly()?;
    let (separator, texts) = (text(separator)?, texts(list)?);
    let length: usize = texts.iter().map(|text| text.len() + separator.len()).sum();
    if length > call.work.limits().output_bytes_max {
        return Err(call.work.too_long());
    }
    Ok(texts.join(&**separator).into())
}

fn append(call: &Call<'_>) -> Result<Value, String> {
    let ([list], more) = call.at_least::<1>()?;
    let Value::List(list) = list else { return Err(wrong_type("[]interface {}", list)) };
    call.work.spend(list.elements().len())?;
    Ok(list.elements().iter().chain(more).cloned().collect::<Vec<Value>>().into())
}

fn dict(call: &Call<'_>) -> Result<Value, String> {
    if !call.arguments.len().is_multiple_of(2) {
        return Err("dict requires an even number of arguments".to_owned());
    }
    let entry = |pair: &[Value; 2]| match pair[0].as_text() {
        Some(key) => Ok((key.clone(), pair[1].clone())),
        None => Err("dict keys must be strings".to_owned()),
    };
    Ok(call.arguments.as_chunks().0.iter().map(entry).collect::<Result<BTreeMap<Arc<str>, Value>, String>>()?.into())
}

fn base64_decode(call: &Call<'_>) -> Result<Value, String> {
    let bytes = URL_SAFE.decode(text(&call.exactly::<1>()?[0])?.as_bytes()).map_err(|error| format!("illegal base64 data: {error}"))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned().into())
}

fn url_unescape(call: &Call<'_>) -> Result<Value, String> {
    let escaped = text(&call.exactly::<1>()?[0])?;
    let is_escape = |digits: &str| digits.get(..2).is_some_and(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
    if let Some(wrong) = escaped.split('%').skip(1).find(|digits| !is_escape(digits)) {
        let shown: String = wrong.chars().take(2).collect();
        return Err(format!("invalid URL escape \"%{shown}\""));
    }
    Ok(percent_decode_str(&escaped.replace('+', " ")).decode_utf8_lossy().into_owned().into())
}

fn to_json(call: &Call<'_>) -> Result<Value, String> {
    Ok(json::write(&call.exactly::<1>()?[0], call.work.limits().output_bytes_max)?.into())
}

/// A label of the route, by name. It may be a template that uses other labels of the route.
fn route_label(call: &Call<'_>) -> Result<Value, String> {
    let name = text(&call.exactly::<1>()?[0])?;
    let labels = match call.data {
        Value::Record(data) => data.get("RouteLabels").and_then(label_set),
        _ => None,
    };
    let Some(value) = labels.and_then(|labels| labels.get_shared(name)) else { return Ok("".into()) };
    match call.context.route_labels {
        RouteLabels::Rendered => Ok(value.clone().into()),
        RouteLabels::Templates => Ok((call.expand)(value)?.into()),
    }
}
