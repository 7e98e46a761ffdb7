//! Values as text, in the forms of Go's `fmt`.

use std::fmt::Write;

use model::labels::Label;
use model::number::{general, general_with_precision};
use model::quote::{quote, quote_char};

use super::value::{Value, sorted_pairs};

/// The greatest width and precision of `printf`.
const WIDTH_MAX: usize = 10_000;
/// No float has more significant digits. `%g` would write further zeros only to remove them.
const DIGITS_MAX: usize = 767;

/// A string that fails when it grows beyond a limit.
pub struct Bounded {
    pub text: String,
    bytes_max: usize,
}

/// The text would become too long.
#[derive(Clone, Copy, Debug)]
pub struct TooLong;

impl Bounded {
    pub fn new(bytes_max: usize) -> Bounded {
        Bounded { text: String::new(), bytes_max }
    }

    pub fn push(&mut self, text: &str) -> Result<(), TooLong> {
        if self.text.len() + text.len() > self.bytes_max {
            return Err(TooLong);
        }
        self.text.push_str(text);
        Ok(())
    }
}

/// Writes a value as `%v` does.
pub fn write_value(out: &mut Bounded, value: &Value) -> Result<(), TooLong> {
    write_with(out, value, &|value| plain(value))
}

/// A single value as `%v` prints it; `None` for those that have parts.
fn plain(value: &Value) -> Option<String> {
    match value {
        Value::Nothing => Some("<nil>".to_owned()),
        Value::Boolean(truth) => Some(truth.to_string()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Number(number) => Some(general(*number)),
        Value::Text(text) | Value::Safe(_, text) => Some(text.to_string()),
        Value::Time(time) => Some(time.to_string()),
        Value::Named(named) => Some(named.name.to_owned()),
        Value::Zone(zone) => Some(zone.name().to_owned()),
        Value::Duration(nanos) => Some(duration(*nanos)),
        _ => None,
    }
}

/// Writes a value, where `leaf` prints everything that has no parts.
fn write_with(out: &mut Bounded, value: &Value, leaf: &dyn Fn(&Value) -> Option<String>) -> Result<(), TooLong> {
    if let Some(text) = leaf(value) {
        return out.push(&text);
    }
    let text = |text: &std::sync::Arc<str>| Value::Text(text.clone());
    match value {
        Value::List(list) => write_list(out, "[", "]", list.elements().iter().cloned(), leaf),
        Value::Map(map) => write_entries(out, map.entries().iter().map(|(key, value)| (text(key), value.clone())), leaf),
        Value::Record(record) => write_list(out, "{", "}", record.values().cloned(), leaf),
        Value::TextMap(set) => write_entries(out, set.iter().map(|pair| (text(&pair.name), text(&pair.value))), leaf),
        Value::LabelSet(set) => out.push(&pairs(&sorted_pairs(set))),
        Value::Pair(pair) => write_list(out, "{", "}", [text(&pair.name), text(&pair.value)].into_iter(), leaf),
        Value::Pairs(list) => out.push(&pairs(list)),
        Value::Alerts(alerts) => write_list(out, "[", "]", alerts.iter().cloned().map(Value::Alert), leaf),
        Value::Alert(alert) => {
            let members = [
                if alert.firing { "firing" } else { "resolved" }.into(),
                Value::LabelSet(alert.labels.clone()),
                Value::LabelSet(alert.annotations.clone()),
                Value::Time(alert.starts_at.clone()),
                Value::Time(alert.ends_at.clone()),
                text(&alert.generator_url),
                text(&alert.fingerprint),
            ];
            write_list(out, "{", "}", members.into_iter(), leaf)
        }
        Value::Sample(sample) => write_list(out, "{", "}", [Value::TextMap(sample.labels.clone()), sample.value.clone()].into_iter(), leaf),
        _ => Ok(()),
    }
}

fn write_list(
    out: &mut Bounded,
    open: &str,
    close: &str,
    elements: impl Iterator<Item = Value>,
    leaf: &dyn Fn(&Value) -> Option<String>,
) -> Result<(), TooLong> {
    out.push(open)?;
    for (index, element) in elements.enumerate() {
        if index > 0 {
            out.push(" ")?;
        }
        write_with(out, &element, leaf)?;
    }
    out.push(close)
}

fn write_entries(
    out: &mut Bounded,
    entries: impl Iterator<Item = (Value, Value)>,
    leaf: &dyn Fn(&Value) -> Option<String>,
) -> Result<(), TooLong> {
    out.push("map[")?;
    for (index, (key, value)) in entries.enumerate() {
        if index > 0 {
            out.push(" ")?;
        }
        write_with(out, &key, leaf)?;
        out.push(":")?;
        write_with(out, &value, leaf)?;
    }
    out.push("]")
}

/// `a=1, b=2`
pub fn pairs(pairs: &[Label]) -> String {
    let shown: Vec<String> = pairs.iter().map(|pair| format!("{}={}", pair.name, pair.value)).collect();
    shown.join(", ")
}

/// A duration as Go prints it: `1h2m3.5s`, `150ms`, `0s`.
pub fn duration(nanos: i64) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    let rest = nanos.unsigned_abs();
    let fraction = |value: u64, unit: u64| {
        let text = format!("{}.{:0width$}", value / unit, value % unit, width = unit.ilog10() as usize);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    match rest {
        0 => "0s".to_owned(),
        1..1_000 => format!("{sign}{rest}ns"),
        1_000..1_000_000 => format!("{sign}{}\u{b5}s", fraction(rest, 1_000)),
        1_000_000..1_000_000_000 => format!("{sign}{}ms", fraction(rest, 1_000_000)),
        _ => {
            let (minutes, below) = (rest / 60_000_000_000, rest % 60_000_000_000);
            let seconds = fraction(below, 1_000_000_000);
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{sign}{seconds}s"),
                (0, minutes) => format!("{sign}{minutes}m{seconds}s"),
                (hours, minutes) => format!("{sign}{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}

/// The flags, width and precision between `%` and the verb.
#[derive(Clone, Copy, Default)]
struct Directive {
    minus: bool,
    plus: bool,
    sharp: bool,
    space: bool,
    zero: bool,
    width: Option<usize>,
    precision: Option<usize>,
}

/// Verbs with an index in one format. Each reads its argument again, and may write nothing.
pub const INDEXED_MAX: usize = 100;

/// `fmt.Sprintf`. Mismatched arguments are reported in the output, as in Go: `%!d(string=hi)`.
pub fn sprintf(format: &str, arguments: &[Value], bytes_max: usize) -> Result<String, TooLong> {
    let mut out = Bounded::new(bytes_max);
    let (mut next, mut indexed) = (0, 0);
    let mut rest = format;
    while let Some((before, behind)) = rest.split_once('%') {
        out.push(before)?;
        let (directive, behind) = directive(behind, arguments, &mut next);
        // `%[2]s` takes the second argument, and the following verbs go on from there.
        let index = argument_index(behind).filter(|(at, _)| *at < arguments.len());
        indexed += usize::from(index.is_some());
        if indexed > INDEXED_MAX {
            return Err(TooLong);
        }
        let (at, behind) = index.unwrap_or((next, behind));
        next = at;
        let Some(verb) = behind.chars().next() else {
            out.push("%!(NOVERB)")?;
            rest = "";
            break;
        };
        rest = &behind[verb.len_utf8()..];
        if verb == '%' {
            out.push("%")?;
            continue;
        }
        match arguments.get(next) {
            Some(argument) => format_value(&mut out, verb, directive, argument)?,
            None => out.push(&format!("%!{verb}(MISSING)"))?,
        }
        next += 1;
    }
    out.push(rest)?;
    if next < arguments.len() && indexed == 0 {
        out.push("%!(EXTRA ")?;
        for (index, argument) in arguments[next..].iter().enumerate() {
            out.push(if index > 0 { ", " } else { "" })?;
            out.push(argument.type_name())?;
            out.push("=")?;
            write_value(&mut out, argument)?;
        }
        out.push(")")?;
    }
    Ok(out.text)
}

fn directive<'f>(mut rest: &'f str, arguments: &[Value], next: &mut usize) -> (Directive, &'f str) {
    let mut directive = Directive::default();
    while let Some(flag) = rest.chars().next().filter(|flag| "-+# 0".contains(*flag)) {
        match flag {
            '-' => directive.minus = true,
            '+' => directive.plus = true,
            '#' => directive.sharp = true,
            ' ' => directive.space = true,
            _ => directive.zero = true,
        }
        rest = &rest[1..];
    }
    (directive.width, rest) = count(rest, arguments, next);
    if let Some(behind) = rest.strip_prefix('.') {
        let precision;
        (precision, rest) = count(behind, arguments, next);
        directive.precision = Some(precision.unwrap_or(0));
    }
    (directive, rest)
}

/// The position, from 0, that `[2]` at the start of `text` names, and the text after it.
fn argument_index(text: &str) -> Option<(usize, &str)> {
    let inner = text.strip_prefix('[')?;
    let (digits, rest) = inner.split_at(inner.find(|character: char| !character.is_ascii_digit())?);
    Some((digits.parse::<usize>().ok()?.checked_sub(1)?, rest.strip_prefix(']')?))
}

/// A number, or `*` for the next argument.
fn count<'f>(rest: &'f str, arguments: &[Value], next: &mut usize) -> (Option<usize>, &'f str) {
    if let Some(behind) = rest.strip_prefix('*') {
        let given = match arguments.get(*next) {
            Some(Value::Integer(number)) => usize::try_from(*number).ok(),
            _ => None,
        };
        *next += 1;
        return (given.map(|count| count.min(WIDTH_MAX)), behind);
    }
    let digits = rest.len() - rest.trim_start_matches(|character: char| character.is_ascii_digit()).len();
    let given = (digits > 0).then(|| rest[..digits].parse().unwrap_or(WIDTH_MAX).min(WIDTH_MAX));
    (given, &rest[digits..])
}

fn format_value(out: &mut Bounded, verb: char, directive: Directive, value: &Value) -> Result<(), TooLong> {
    if verb == 'T' {
        return out.push(&pad(value.type_name(), directive));
    }
    write_with(out, value, &|value| {
        let has_parts = plain(value).is_none();
        (!has_parts).then(|| leaf(verb, directive, value).unwrap_or_else(|| format!("%!{verb}({}={})", value.type_name(), shown(value))))
    })
}

fn shown(value: &Value) -> String {
    plain(value).unwrap_or_default()
}

/// Formats a scalar value by its verb; `None` if the verb does not apply to it.
fn leaf(verb: char, directive: Directive, value: &Value) -> Option<String> {
    let text = match (verb, value) {
        ('v', Value::Number(number)) => float('g', directive, *number),
        ('v', Value::Integer(number)) => integer(verb, directive, *number)?,
        ('v', _) => return Some(pad(&shown(value), directive)),
        ('s', Value::Text(_) | Value::Safe(..) | Value::Time(_) | Value::Named(_) | Value::Zone(_) | Value::Duration(_)) => {
            let shown = shown(value);
            let cut: String = shown.chars().take(directive.precision.unwrap_or(usize::MAX)).collect();
            return Some(pad(&cut, directive));
        }
        ('q', Value::Text(text) | Value::Safe(_, text)) => return Some(pad(&quote(text), directive)),
        ('q', Value::Time(_) | Value::Named(_) | Value::Zone(_) | Value::Duration(_)) => {
            return Some(pad(&quote(&shown(value)), directive));
        }
        ('x' | 'X', Value::Named(named)) => return leaf(verb, directive, &named.name.into()),
        ('d' | 'o' | 'b', Value::Named(named)) => integer(verb, directive, named.number.into())?,
        ('q', Value::Integer(number)) => quote_char(u32::try_from(*number).ok().and_then(char::from_u32).unwrap_or('\u{fffd}')),
        ('x' | 'X', Value::Text(text) | Value::Safe(_, text)) => {
            let mut hex = String::new();
            for byte in text.bytes().take(WIDTH_MAX) {
                // Writing to a String cannot fail.
                let _ = if verb == 'x' { write!(hex, "{byte:02x}") } else { write!(hex, "{byte:02X}") };
            }
            return Some(pad(&hex, directive));
        }
        ('t', Value::Boolean(truth)) => return Some(pad(&truth.to_string(), directive)),
        ('d' | 'x' | 'X' | 'o' | 'b' | 'c' | 'U', Value::Integer(number) | Value::Duration(number)) => integer(verb, directive, *number)?,
        ('e' | 'E' | 'f' | 'F' | 'g' | 'G', Value::Number(number)) => float(verb, directive, *number),
        _ => return None,
    };
    Some(pad_number(&text, directive))
}

fn integer(verb: char, directive: Directive, number: i64) -> Option<String> {
    let size = number.unsigned_abs();
    let digits = match verb {
        'd' | 'v' => size.to_string(),
        'x' if directive.sharp => format!("{size:#x}"),
        'x' => format!("{size:x}"),
        'X' if directive.sharp => format!("0X{size:X}"),
        'X' => format!("{size:X}"),
        'o' if directive.sharp => format!("0{size:o}"),
        'o' => format!("{size:o}"),
        'b' => format!("{size:b}"),
        'c' => return Some(u32::try_from(number).ok().and_then(char::from_u32).unwrap_or('\u{fffd}').to_string()),
        'U' => return Some(format!("U+{size:04X}")),
        _ => return None,
    };
    let digits = format!("{digits:0>width$}", width = directive.precision.unwrap_or(0));
    Some(format!("{}{digits}", sign(number < 0, directive)))
}

fn float(verb: char, directive: Directive, number: f64) -> String {
    let size = number.abs();
    let digits = match (verb.to_ascii_lowercase(), directive.precision) {
        _ if !number.is_finite() => general(size).trim_start_matches('+').to_owned(),
        ('f', precision) => format!("{size:.*}", precision.unwrap_or(6)),
        ('e', precision) => {
            let text = format!("{size:.*e}", precision.unwrap_or(6));
            let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
            let exponent: i32 = exponent.parse().unwrap_or(0);
            format!("{digits}e{}{:02}", if exponent < 0 { '-' } else { '+' }, exponent.abs())
        }
        (_, Some(precision)) => general_with_precision(size, precision.min(DIGITS_MAX)),
        (_, None) => general(size),
    };
    let digits = if verb.is_uppercase() { digits.to_uppercase() } else { digits };
    match number {
        f64::INFINITY => format!("+{digits}"),
        _ if number.is_nan() => digits,
        _ => format!("{}{digits}", sign(number.is_sign_negative(), directive)),
    }
}

fn sign(negative: bool, directive: Directive) -> &'static str {
    match (negative, directive.plus, directive.space) {
        (true, ..) => "-",
        (_, true, _) => "+",
        (.., true) => " ",
        _ => "",
    }
}

/// Pads a number with zeros after its sign.
fn pad_number(text: &str, directive: Directive) -> String {
    let width = directive.width.unwrap_or(0);
    if !directive.zero || directive.minus || text.chars().count() >= width || text.ends_with(|last: char| !last.is_ascii_hexdigit()) {
        return pad(text, directive);
    }
    let (sign, digits) = text.split_at(usize::from(text.starts_with(['-', '+', ' '])));
    format!("{sign}{digits:0>width$}", width = width - sign.len())
}

fn pad(text: &str, directive: Directive) -> String {
    let width = directive.width.unwrap_or(0);
    if directive.minus { format!("{text:<width$}") } else { format!("{text:>width$}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn print(format: &str, arguments: &[Value]) -> String {
        sprintf(format, arguments, 10_000).unwrap()
    }

    fn list<const N: usize>(elements: [Value; N]) -> Value {
        elements.to_vec().into()
    }

    #[test]
    fn directives_are_those_of_go() {
        let number = Value::Number(1.23456);
        let cases = [
            (
                "%s|%5s|%-5s|%.2s|%q",
                vec!["ab".into(), "ab".into(), "ab".into(), "abc".into(), "a\"b".into()],
                "ab|   ab|ab   |ab|\"a\\\"b\"",
            ),
            (
                "%d|%5d|%-5d|%05d|%+d|%x|%#x|%o|%b|%c",
                vec![5.into(), 5.into(), 5.into(), (-5).into(), 5.into(), 255.into(), 255.into(), 8.into(), 5.into(), 65.into()],
                "5|    5|5    |-0005|+5|ff|0xff|10|101|A",
            ),
            (
                "%.2f|%8.3f|%08.3f|%f|%e|%g|%.3g|%v",
                vec![number.clone(); 8],
                "1.23|   1.235|0001.235|1.234560|1.234560e+00|1.23456|1.23|1.23456",
            ),
            ("%v|%v|%v|%v", vec![1e6.into(), 20.0.into(), f64::INFINITY.into(), f64::NAN.into()], "1e+06|20|+Inf|NaN"),
            ("%d %s %", vec!["x".into(), 5.into()], "%!d(string=x) %!s(int=5) %!(NOVERB)"),
            ("%d", vec![], "%!d(MISSING)"),
            ("100%%", vec![5.into()], "100%%!(EXTRA int=5)"),
            ("%x|%t|%T|%*d", vec!["hi".into(), true.into(), 1.5.into(), 4.into(), 7.into()], "6869|true|float64|   7"),
            ("%s|%v|%q", vec![list(["a".into(), "b".into()]), list([1.into(), 2.5.into()]), list(["a".into()])], "[a b]|[1 2.5]|[\"a\"]"),
        ];
        for (format, arguments, expected) in cases {
            assert_eq!(print(format, &arguments), expected, "{format}");
        }
    }

    #[test]
    fn durations_are_those_of_go() {
        let cases = [
            (0, "0s"),
            (1, "1ns"),
            (1_100, "1.1µs"),
            (2_200_000, "2.2ms"),
            (3_300_000_000, "3.3s"),
            (245_000_000_000, "4m5s"),
            (18_367_001_000_000, "5h6m7.001s"),
            (-60_000_000_000, "-1m0s"),
        ];
        for (nanos, text) in cases {
            assert_eq!(duration(nanos), text);
        }
    }

    #[test]
    fn texts_are_bounded() {
        assert!(sprintf("%100s", &["a".into()], 50).is_err());
        assert!(sprintf("%99999999999s", &["a".into()], 50_000).is_ok_and(|text| text.len() == WIDTH_MAX));
    }
}
