//! Evaluates `.name`: a method if the value has one of that name, otherwise a field or key.

use std::collections::BTreeSet;

use model::labels::{Label, Labels};

use super::context::Work;
use super::functions::{integer, texts, wrong_type};
use super::print;
use super::time::Time;
use super::value::{Value, sorted_pairs};
use crate::zone::Zone;

const RFC_3339: &str = "2006-01-02T15:04:05.999999999Z07:00";

/// `value.name` with arguments, which only methods take.
pub fn field(value: &Value, name: &str, arguments: &[Value], work: &Work) -> Result<Value, String> {
    let method = match value {
        Value::LabelSet(set) if name == "String" => Some(print::pairs(&sorted_pairs(set)).into()),
        Value::Pairs(pairs) if name == "String" => Some(print::pairs(pairs).into()),
        Value::LabelSet(set) => label_set(set, name, arguments)?,
        Value::Pairs(pairs) => pair_list(pairs, name),
        Value::Alerts(alerts) => match name {
            "Firing" => Some(Value::Alerts(alerts.iter().filter(|alert| alert.firing).cloned().collect())),
            "Resolved" => Some(Value::Alerts(alerts.iter().filter(|alert| !alert.firing).cloned().collect())),
            _ => None,
        },
        Value::List(_) if name == "Join" => Some(join(value, arguments, work)?),
        Value::Time(time) => time_method(time, name, arguments)?,
        Value::Named(named) if name == "String" => Some(named.name.into()),
        Value::Zone(zone) if name == "String" => Some(zone.name().into()),
        Value::Duration(nanos) => duration_method(*nanos, name, arguments)?,
        _ => None,
    };
    if let Some(value) = method {
        return Ok(value);
    }
    let member = member(value, name)?;
    if arguments.is_empty() { Ok(member) } else { Err(format!("{name} has arguments but cannot be invoked as function")) }
}

fn member(value: &Value, name: &str) -> Result<Value, String> {
    let text = |text: &std::sync::Arc<str>| Value::Text(text.clone());
    let found = match (value, name) {
        (Value::TextMap(set) | Value::LabelSet(set), _) => Some(set.get_shared(name).cloned().unwrap_or_default().into()),
        (Value::Map(map), _) => Some(map.entries().get(name).cloned().unwrap_or_default()),
        (Value::Record(record), _) => record.get(name).cloned(),
        (Value::Pair(pair), "Name") => Some(text(&pair.name)),
        (Value::Pair(pair), "Value") => Some(text(&pair.value)),
        (Value::Sample(sample), "Labels") => Some(Value::TextMap(sample.labels.clone())),
        (Value::Sample(sample), "Value") => Some(sample.value.clone()),
        (Value::Alert(alert), _) => match name {
            "Status" => Some(if alert.firing { "firing" } else { "resolved" }.into()),
            "Labels" => Some(Value::LabelSet(alert.labels.clone())),
            "Annotations" => Some(Value::LabelSet(alert.annotations.clone())),
            "StartsAt" => Some(Value::Time(alert.starts_at.clone())),
            "EndsAt" => Some(Value::Time(alert.ends_at.clone())),
            "GeneratorURL" => Some(text(&alert.generator_url)),
            "Fingerprint" => Some(text(&alert.fingerprint)),
            _ => None,
        },
        (Value::Nothing, _) => Some(Value::Nothing),
        _ => None,
    };
    found.ok_or_else(|| format!("can't evaluate field {name} in type {}", value.type_name()))
}

fn label_set(set: &Labels, name: &str, arguments: &[Value]) -> Result<Option<Value>, String> {
    Ok(match name {
        "SortedPairs" => Some(Value::Pairs(sorted_pairs(set))),
        "Names" | "Values" => pair_list(&sorted_pairs(set), name),
        "Remove" => {
            let [names] = arguments else { return Err(format!("wrong number of args for Remove: want 1 got {}", arguments.len())) };
            let names = texts(names)?;
            let names: BTreeSet<&str> = names.iter().map(|name| &**name).collect();
            Some(Value::LabelSet(set.filter(|name| !names.contains(name))))
        }
        _ => None,
    })
}

fn pair_list(pairs: &[Label], name: &str) -> Option<Value> {
    let list = |text: fn(&Label) -> Value| Some(pairs.iter().map(text).collect::<Vec<Value>>().into());
    match name {
        "Names" => list(|pair| Value::Text(pair.name.clone())),
        "Values" => list(|pair| Value::Text(pair.value.clone())),
        _ => None,
    }
}

fn join(list: &Value, arguments: &[Value], work: &Work) -> Result<Value, String> {
    let [separator] = arguments else { return Err(format!("wrong number of args for Join: want 1 got {}", arguments.len())) };
    let separator = separator.as_text().ok_or_else(|| wrong_type("string", separator))?;
    let texts = texts(list)?;
    if texts.iter().map(|text| text.len() + separator.len()).sum::<usize>() > work.limits().output_bytes_max + separator.len() {
        return Err(work.too_long());
    }
    Ok(texts.join(&**separator).into())
}

fn exactly<'a, const N: usize>(method: &str, arguments: &'a [Value]) -> Result<&'a [Value; N], String> {
    arguments.try_into().map_err(|_| format!("wrong number of args for {method}: want {N} got {}", arguments.len()))
}

fn time_method(time: &Time, name: &str, arguments: &[Value]) -> Result<Option<Value>, String> {
    let other = || match exactly(name, arguments)? {
        [Value::Time(other)] => Ok(other),
        [other] => Err(wrong_type("time.Time", other)),
    };
    let nanos = || exactly(name, arguments).and_then(|[nanos]| integer(nanos));
    let civil = time.civil();
    Ok(Some(match name {
        "Format" => match arguments {
            [layout] => time.format(layout.as_text().ok_or_else(|| wrong_type("string", layout))?).into(),
            _ => return Err(format!("wrong number of args for Format: want 1 got {}", arguments.len())),
        },
        "Unix" => time.moment().as_second().into(),
        "UnixMilli" => time.moment().as_millisecond().into(),
        "UnixMicro" => time.moment().as_microsecond().into(),
        "UnixNano" => i64::try_from(time.moment().as_nanosecond()).unwrap_or_default().into(),
        "Year" => i64::from(civil.year()).into(),
        "Month" => Value::Named(time.month()),
        "Day" => i64::from(civil.day()).into(),
        "Weekday" => Value::Named(time.weekday()),
        "YearDay" => i64::from(civil.day_of_year()).into(),
        "Hour" => i64::from(civil.hour()).into(),
        "Minute" => i64::from(civil.minute()).into(),
        "Second" => i64::from(civil.second()).into(),
        "Nanosecond" => i64::from(civil.subsec_nanosecond()).into(),
        "IsZero" => (time.moment() == Time::ZERO.moment()).into(),
        "String" => time.to_string().into(),
        "GoString" => time.as_go_source().into(),
        // Go gives bytes, which people print with `%s`.
        "MarshalText" => time.format(RFC_3339).into(),
        "AppendFormat" => {
            let [before, layout] = exactly(name, arguments)?;
            let layout = layout.as_text().ok_or_else(|| wrong_type("string", layout))?;
            format!("{}{}", before.as_text().map_or("", |text| text), time.format(layout)).into()
        }
        "MarshalJSON" => format!("\"{}\"", time.format(RFC_3339)).into(),
        "UTC" => time.shown_in(Zone::UTC).into(),
        "Local" => time.shown_in(Zone::local()).into(),
        "Location" => Value::Zone(time.zone().clone()),
        "In" => match exactly(name, arguments)? {
            [Value::Zone(zone)] => time.shown_in(zone.clone()).into(),
            [other] => return Err(wrong_type("*time.Location", other)),
        },
        "IsDST" => time.is_summer_time().into(),
        "AddDate" => {
            let [years, months, days] = exactly(name, arguments)?;
            time.plus_date(integer(years)?, integer(months)?, integer(days)?)
                .ok_or("AddDate: the year is not within -9999 and 9999")?
                .into()
        }
        "Add" => time.plus(nanos()?).into(),
        "Sub" => Value::Duration(time.since(other()?)),
        "Before" => (time.moment() < other()?.moment()).into(),
        "After" => (time.moment() > other()?.moment()).into(),
        "Equal" => (time.moment() == other()?.moment()).into(),
        "Compare" => (time.moment().cmp(&other()?.moment()) as i64).into(),
        "Truncate" => time.plus(-time.remainder(nanos()?)).into(),
        "Round" => {
            let (unit, rest) = (nanos()?, time.remainder(nanos()?));
            time.plus(if unit <= 0 || rest < unit - rest { -rest } else { unit - rest }).into()
        }
        _ => return Ok(None),
    }))
}

#[allow(clippy::cast_precision_loss)]
fn duration_method(nanos: i64, name: &str, arguments: &[Value]) -> Result<Option<Value>, String> {
    let unit = || exactly(name, arguments).and_then(|[unit]| integer(unit));
    Ok(Some(match name {
        "Hours" => (nanos as f64 / 3.6e12).into(),
        "Minutes" => (nanos as f64 / 6e10).into(),
        "Seconds" => (nanos as f64 / 1e9).into(),
        "Milliseconds" => (nanos / 1_000_000).into(),
        "Microseconds" => (nanos / 1_000).into(),
        "Nanoseconds" => nanos.into(),
        "String" => print::duration(nanos).into(),
        "Abs" => Value::Duration(nanos.saturating_abs()),
        "Truncate" => Value::Duration(nanos - remainder(nanos, unit()?)),
        "Round" => {
            let unit = unit()?;
            let rest = remainder(nanos, unit);
            let down = nanos - rest;
            let up = unit > 0 && rest.saturating_abs() >= unit - rest.saturating_abs();
            Value::Duration(if up { down.saturating_add(unit * nanos.signum()) } else { down })
        }
        _ => return Ok(None),
    }))
}

fn remainder(nanos: i64, unit: i64) -> i64 {
    if unit <= 0 { 0 } else { nanos % unit }
}
