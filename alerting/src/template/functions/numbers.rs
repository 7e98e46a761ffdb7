//! `humanize` and the other functions that format numbers.

use model::number::general_with_precision;

use super::call::{Call, number};
use crate::template::time::Time;
use crate::template::value::Value;

const LARGE: [&str; 8] = ["k", "M", "G", "T", "P", "E", "Z", "Y"];
const LARGE_BINARY: [&str; 8] = ["ki", "Mi", "Gi", "Ti", "Pi", "Ei", "Zi", "Yi"];
const SMALL: [&str; 8] = ["m", "u", "n", "p", "f", "a", "z", "y"];

/// Formats with four significant digits, like all functions here.
fn short(value: f64) -> String {
    general_with_precision(value, 4)
}

fn has_no_prefix(value: f64) -> bool {
    value == 0.0 || !value.is_finite()
}

/// Divides by `base` until the number is below it.
fn scaled_down(mut value: f64, base: f64, prefixes: [&'static str; 8]) -> (f64, &'static str) {
    let mut used = "";
    for prefix in prefixes {
        if value.abs() < base {
            break;
        }
        (value, used) = (value / base, prefix);
    }
    (value, used)
}

/// Multiplies by 1000 until the number is 1 or more.
fn scaled_up(mut value: f64) -> (f64, &'static str) {
    let mut used = "";
    for prefix in SMALL {
        if value.abs() >= 1.0 {
            break;
        }
        (value, used) = (value * 1000.0, prefix);
    }
    (value, used)
}

/// `1048576` → `1.049M`
pub fn humanize(call: &Call<'_>) -> Result<Value, String> {
    let value = number(&call.exactly::<1>()?[0])?;
    let (scaled, prefix) = match value.abs() {
        _ if has_no_prefix(value) => (value, ""),
        1.0.. => scaled_down(value, 1000.0, LARGE),
        _ => scaled_up(value),
    };
    Ok(format!("{}{prefix}", short(scaled)).into())
}

/// `1048576` → `1Mi`
pub fn humanize_1024(call: &Call<'_>) -> Result<Value, String> {
    let value = number(&call.exactly::<1>()?[0])?;
    let is_plain = has_no_prefix(value) || value.abs() <= 1.0;
    let (scaled, prefix) = if is_plain { (value, "") } else { scaled_down(value, 1024.0, LARGE_BINARY) };
    Ok(format!("{}{prefix}", short(scaled)).into())
}

/// Seconds: `135.3563` → `2m 15s`
pub fn humanize_duration(call: &Call<'_>) -> Result<Value, String> {
    let value = number(&call.exactly::<1>()?[0])?;
    if !value.is_finite() {
        return Ok(short(value).into());
    }
    if value.abs() < 1.0 {
        let (scaled, prefix) = if value == 0.0 { (value, "") } else { scaled_up(value) };
        return Ok(format!("{}{prefix}s", short(scaled)).into());
    }
    let sign = if value < 0.0 { "-" } else { "" };
    // Saturates at 292 billion years.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    let whole = value.abs() as u64;
    let (days, hours, minutes, seconds) = (whole / 86_400, whole / 3_600 % 24, whole / 60 % 60, whole % 60);
    Ok(match (days, hours, minutes) {
        (0, 0, 0) => format!("{sign}{}s", short(value.abs())),
        (0, 0, _) => format!("{sign}{minutes}m {seconds}s"),
        (0, ..) => format!("{sign}{hours}h {minutes}m {seconds}s"),
        _ => format!("{sign}{days}d {hours}h {minutes}m {seconds}s"),
    }
    .into())
}

/// `0.959` → `95.9%`
pub fn humanize_percentage(call: &Call<'_>) -> Result<Value, String> {
    Ok(format!("{}%", short(number(&call.exactly::<1>()?[0])? * 100.0)).into())
}

/// Unix seconds as `2022-01-25 12:36:43 +0000 UTC`.
pub fn humanize_timestamp(call: &Call<'_>) -> Result<Value, String> {
    let value = number(&call.exactly::<1>()?[0])?;
    if !value.is_finite() {
        return Ok(short(value).into());
    }
    Ok(time(value)?.to_string().into())
}

/// Unix seconds as a time.
pub fn to_time(call: &Call<'_>) -> Result<Value, String> {
    let value = number(&call.exactly::<1>()?[0])?;
    if !value.is_finite() {
        return Err("value is NaN or Inf".to_owned());
    }
    time(value).map(Value::Time)
}

/// Seconds as a duration.
pub fn to_duration(call: &Call<'_>) -> Result<Value, String> {
    // Saturates.
    #[allow(clippy::cast_possible_truncation)]
    let nanos = (number(&call.exactly::<1>()?[0])? * 1e9) as i64;
    Ok(Value::Duration(nanos))
}

/// Times have milliseconds, as samples do.
fn time(seconds: f64) -> Result<Time, String> {
    let nanos = seconds * 1e9;
    // Floats above 2^53 are whole numbers already.
    #[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation)]
    if nanos.abs() <= i64::MAX as f64 {
        Ok(Time::from_millis(nanos as i64 / 1_000_000))
    } else {
        Err(format!("{seconds} cannot be represented as a nanoseconds timestamp since it overflows int64"))
    }
}
