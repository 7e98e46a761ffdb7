//! Durations and times as Prometheus reads and prints them, because clients and tests compare these texts.

use std::fmt::Write;

use crate::quote::quote;

/// Milliseconds per unit, the greatest first. Years and weeks are printed only if they divide the duration exactly.
const UNITS: [(&str, u64, bool); 7] = [
    ("y", 365 * 86_400_000, true),
    ("w", 7 * 86_400_000, true),
    ("d", 86_400_000, false),
    ("h", 3_600_000, false),
    ("m", 60_000, false),
    ("s", 1_000, false),
    ("ms", 1, false),
];

/// The greatest duration Go can hold, in nanoseconds.
const DURATION_NANOS_MAX: u64 = i64::MAX as u64;

/// A duration such as `1h30m`, in seconds: units from great to small, each once.
pub fn parse_duration_seconds(text: &str) -> Result<f64, String> {
    let nanos = parse_duration_nanos(text)?;
    // Whole seconds and the rest apart, as Go does, so that both are exact.
    #[allow(clippy::cast_precision_loss)]
    Ok((nanos / 1_000_000_000) as f64 + (nanos % 1_000_000_000) as f64 / 1e9)
}

/// A duration in milliseconds.
pub fn parse_duration_ms(text: &str) -> Result<i64, String> {
    // At most i64::MAX nanoseconds, so it fits.
    parse_duration_nanos(text).map(|nanos| i64::try_from(nanos / 1_000_000).unwrap_or(i64::MAX))
}

fn parse_duration_nanos(text: &str) -> Result<u64, String> {
    let invalid = || format!("not a valid duration string: {}", quote(text));
    match text {
        "" => return Err("empty duration string".to_owned()),
        "0" => return Ok(0),
        _ => {}
    }
    let (mut rest, mut nanos, mut next_unit) = (text, 0u64, 0);
    while !rest.is_empty() {
        let (digits, behind) = split_while(rest, |byte| byte.is_ascii_digit());
        let (unit, behind) = split_while(behind, |byte| !byte.is_ascii_digit());
        let count: u64 = digits.parse().map_err(|_| invalid())?;
        if unit.is_empty() {
            return Err(invalid());
        }
        let Some(at) = UNITS.iter().position(|(name, ..)| *name == unit) else {
            return Err(format!("unknown unit {} in duration {}", quote(unit), quote(text)));
        };
        if at < next_unit {
            return Err(invalid());
        }
        next_unit = at + 1;
        nanos = count
            .checked_mul(UNITS[at].1 * 1_000_000)
            .and_then(|more| nanos.checked_add(more))
            .filter(|&nanos| nanos <= DURATION_NANOS_MAX)
            .ok_or("duration out of range")?;
        rest = behind;
    }
    Ok(nanos)
}

fn split_while(text: &str, wanted: impl Fn(u8) -> bool) -> (&str, &str) {
    let end = text.bytes().position(|byte| !wanted(byte)).unwrap_or(text.len());
    text.split_at(end)
}

/// A duration as Prometheus prints it: `1h30m`, `0s`, `-5m`. A duration of whole weeks or years uses these units.
pub fn format_duration_ms(millis: i64) -> String {
    if millis == 0 {
        return "0s".to_owned();
    }
    let mut text = String::new();
    if millis < 0 {
        text.push('-');
    }
    let mut rest = millis.unsigned_abs();
    for (unit, unit_ms, only_exact) in UNITS {
        if only_exact && !rest.is_multiple_of(unit_ms) {
            continue;
        }
        let count = rest / unit_ms;
        if count > 0 {
            // Writing to a String cannot fail.
            let _ = write!(text, "{count}{unit}");
            rest %= unit_ms;
        }
    }
    text
}

/// A Unix time in milliseconds as Go writes it into JSON: `2026-12-17T12:00:00.5Z`. Beyond the year ±9999, the bare number.
pub fn rfc3339(unix_ms: i64) -> String {
    jiff::Timestamp::from_millisecond(unix_ms).map_or_else(|_| unix_ms.to_string(), |time| time.to_string())
}

/// Year, month and day in the proleptic Gregorian calendar of a day counted from 1970-01-01.
///
/// Counts from 0000-03-01, so that the leap day is the last of its year: Howard Hinnant, "chrono-Compatible Low-Level
/// Date Algorithms".
pub fn civil_from_days(days: i64) -> (i64, u32, u32) {
    let from_march = days + 719_468;
    let (era, day_of_era) = (from_march.div_euclid(146_097), from_march.rem_euclid(146_097));
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = year_of_era + era * 400 + i64::from(month <= 2);
    (year, u32::try_from(month).unwrap_or(0), u32::try_from(day).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_print_as_in_prometheus() {
        let cases = [
            (0, "0s"),
            (1, "1ms"),
            (1_500, "1s500ms"),
            (300_000, "5m"),
            (5_400_000, "1h30m"),
            (86_400_000, "1d"),
            (7 * 86_400_000, "1w"),
            (8 * 86_400_000, "8d"),
            (365 * 86_400_000, "1y"),
            (366 * 86_400_000, "366d"),
            (372 * 86_400_000, "372d"),
            (-300_000, "-5m"),
        ];
        for (millis, text) in cases {
            assert_eq!(format_duration_ms(millis), text);
        }
    }

    #[test]
    fn durations_have_falling_units() {
        assert_eq!(parse_duration_seconds("1h30m"), Ok(5400.0));
        assert_eq!(parse_duration_seconds("1y2w3d4h5m6s7ms"), Ok(33_019_506.007));
        assert_eq!(parse_duration_ms("15ms"), Ok(15));
        assert_eq!(parse_duration_ms("1d"), Ok(86_400_000));
        for text in ["1m1h", "5m5m", "m", "5", "5m3"] {
            assert_eq!(parse_duration_ms(text), Err(format!("not a valid duration string: \"{text}\"")), "{text}");
        }
        assert_eq!(parse_duration_ms("5hs"), Err(r#"unknown unit "hs" in duration "5hs""#.to_owned()));
        assert_eq!(parse_duration_ms("300y"), Err("duration out of range".to_owned()));
        assert_eq!(parse_duration_ms(""), Err("empty duration string".to_owned()));
    }

    #[test]
    fn times_print_in_utc() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00Z");
        assert_eq!(rfc3339(951_782_400_999), "2000-02-29T00:00:00.999Z");
        assert_eq!(rfc3339(-86_400_000), "1969-12-31T00:00:00Z");
    }
}
