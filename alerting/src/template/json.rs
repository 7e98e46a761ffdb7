//! Values as JSON, in the form of Go's `encoding/json`.

use model::labels::Labels;
use model::number::plain;

use super::print::{Bounded, TooLong};
use super::value::{TemplateAlert, Value};

/// Why a value cannot be serialized as JSON.
#[derive(Clone, Copy)]
enum JsonError {
    TooLong,
    NotFinite,
}

impl From<TooLong> for JsonError {
    fn from(_: TooLong) -> JsonError {
        JsonError::TooLong
    }
}

/// A value in JSON, of at most `bytes_max` bytes.
pub fn write(value: &Value, bytes_max: usize) -> Result<String, String> {
    let mut out = Bounded::new(bytes_max);
    match write_value(&mut out, value) {
        Ok(()) => Ok(out.text),
        Err(JsonError::TooLong) => Err(format!("the text is longer than {bytes_max} bytes")),
        Err(JsonError::NotFinite) => Err("json: unsupported value: NaN or Inf".to_owned()),
    }
}

fn write_value(out: &mut Bounded, value: &Value) -> Result<(), JsonError> {
    match value {
        Value::Nothing => out.push("null")?,
        Value::Boolean(truth) => out.push(if *truth { "true" } else { "false" })?,
        Value::Integer(number) | Value::Duration(number) => out.push(&number.to_string())?,
        Value::Named(named) => out.push(&named.number.to_string())?,
        Value::Zone(_) => out.push("{}")?,
        Value::Number(number) => out.push(&float(*number)?)?,
        Value::Text(text) | Value::Safe(_, text) => string(out, text)?,
        Value::Time(time) => string(out, &time.format("2006-01-02T15:04:05.999999999Z07:00"))?,
        Value::List(list) => write_list(out, list.elements().iter().cloned())?,
        Value::Map(map) => write_object(out, map.entries().iter().map(|(name, value)| (&**name, value.clone())))?,
        Value::Record(record) => write_object(out, record.json_members().map(|(name, value)| (name, value.clone())))?,
        Value::TextMap(set) | Value::LabelSet(set) => write_set(out, set)?,
        Value::Pair(pair) => {
            write_object(out, [("Name", Value::Text(pair.name.clone())), ("Value", Value::Text(pair.value.clone()))].into_iter())?;
        }
        Value::Pairs(pairs) => write_list(out, pairs.iter().cloned().map(Value::Pair))?,
        Value::Alerts(alerts) => write_list(out, alerts.iter().cloned().map(Value::Alert))?,
        Value::Alert(alert) => write_alert(out, alert)?,
        Value::Sample(sample) => {
            let members = [("Labels", Value::TextMap(sample.labels.clone())), ("Value", sample.value.clone())];
            write_object(out, members.into_iter())?;
        }
    }
    Ok(())
}

fn write_alert(out: &mut Bounded, alert: &TemplateAlert) -> Result<(), JsonError> {
    let members = [
        ("status", if alert.firing { "firing" } else { "resolved" }.into()),
        ("labels", Value::LabelSet(alert.labels.clone())),
        ("annotations", Value::LabelSet(alert.annotations.clone())),
        ("startsAt", Value::Time(alert.starts_at.clone())),
        ("endsAt", Value::Time(alert.ends_at.clone())),
        ("generatorURL", Value::Text(alert.generator_url.clone())),
        ("fingerprint", Value::Text(alert.fingerprint.clone())),
    ];
    write_object(out, members.into_iter())
}

fn write_set(out: &mut Bounded, set: &Labels) -> Result<(), JsonError> {
    write_object(out, set.iter().map(|pair| (&*pair.name, Value::Text(pair.value.clone()))))
}

fn write_list(out: &mut Bounded, elements: impl Iterator<Item = Value>) -> Result<(), JsonError> {
    out.push("[")?;
    for (index, element) in elements.enumerate() {
        out.push(if index > 0 { "," } else { "" })?;
        write_value(out, &element)?;
    }
    Ok(out.push("]")?)
}

fn write_object<'a>(out: &mut Bounded, members: impl Iterator<Item = (&'a str, Value)>) -> Result<(), JsonError> {
    out.push("{")?;
    for (index, (name, value)) in members.enumerate() {
        out.push(if index > 0 { "," } else { "" })?;
        string(out, name)?;
        out.push(":")?;
        write_value(out, &value)?;
    }
    Ok(out.push("}")?)
}

/// Characters that mean something in HTML are escaped, so that the text is safe in a page.
fn string(out: &mut Bounded, text: &str) -> Result<(), TooLong> {
    let quoted = serde_json::Value::from(text).to_string();
    let escaped = quoted.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026");
    out.push(&escaped.replace('\u{2028}', "\\u2028").replace('\u{2029}', "\\u2029"))
}

fn float(number: f64) -> Result<String, JsonError> {
    match number.abs() {
        _ if !number.is_finite() => Err(JsonError::NotFinite),
        size if size == 0.0 || (1e-6..1e21).contains(&size) => Ok(plain(number)),
        size => {
            let text = format!("{number:e}");
            Ok(if size >= 1.0 { text.replace('e', "e+") } else { text })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_that_of_go() {
        let set = Labels::from_pairs([("b", "<1>"), ("a", "x\n\"")]);
        let list: Value = vec![1.into(), 2.5.into(), 1e21.into(), 1e-7.into(), true.into(), Value::Nothing, set.into()].into();
        assert_eq!(write(&list, 1000).unwrap(), r#"[1,2.5,1e+21,1e-7,true,null,{"a":"x\n\"","b":"\u003c1\u003e"}]"#);
        assert!(write(&f64::NAN.into(), 100).is_err() && write(&"long".into(), 3).is_err());
    }
}
