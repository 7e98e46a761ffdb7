//! Times in CSV columns: Unix seconds, milliseconds or nanoseconds, RFC 3339, or a layout as Go writes it, by the example of
//! "Mon Jan 2 15:04:05 2006" (`custom:2006-01-02 15:04:05.999`). Without an offset in the layout a time is UTC.

use jiff::Timestamp;
use jiff::fmt::strtime;
use jiff::tz::TimeZone;

use crate::number::push_integer;

/// The time to parse or format each row grows with the layout's length.
const LAYOUT_BYTES_MAX: usize = 128;

/// How a column holds times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimeForm {
    Seconds,
    Milliseconds,
    Nanoseconds,
    Rfc3339,
    /// Patterns for `strtime`. A text must fit one of `read`.
    Custom {
        write: String,
        read: [String; 2],
    },
}

/// The zones of Go's layouts, each with its text for UTC and a `strtime` pattern for other accepted input. Abbreviations other than UTC
/// and GMT are ambiguous (Go treats unknown ones as UTC), so they are rejected.
const ZONES: [(&str, &str, &str); 6] = [
    ("Z07:00:00", "Z", "%::z"),
    ("Z07:00", "Z", "%:z"),
    ("Z070000", "Z", "%z"),
    ("Z0700", "Z", "%z"),
    ("Z07", "Z", "%:::z"),
    ("MST", "UTC", "GMT"),
];

/// The other elements (<https://pkg.go.dev/time#Layout>), except fractions. Longer ones come before their prefixes.
const WORDS: [(&str, &str); 28] = [
    ("2006", "%Y"),
    ("_2006", "_%Y"),
    ("January", "%B"),
    ("Jan", "%b"),
    ("Monday", "%A"),
    ("Mon", "%a"),
    ("-07:00:00", "%::z"),
    ("-07:00", "%:z"),
    ("-070000", "%z"),
    ("-0700", "%z"),
    ("-07", "%:::z"),
    ("002", "%j"),
    ("__2", "%_j"),
    ("01", "%m"),
    ("02", "%d"),
    ("03", "%I"),
    ("04", "%M"),
    ("05", "%S"),
    ("06", "%y"),
    ("15", "%H"),
    ("_2", "%e"),
    ("1", "%-m"),
    ("2", "%-d"),
    ("3", "%-I"),
    ("4", "%-M"),
    ("5", "%-S"),
    ("PM", "%p"),
    ("pm", "%P"),
];

impl TimeForm {
    /// `unix_s`, `unix_ms`, `unix_ns`, `rfc3339`, `custom:LAYOUT`.
    pub fn parse(text: &str) -> Option<TimeForm> {
        match text {
            "unix_s" => Some(TimeForm::Seconds),
            "unix_ms" => Some(TimeForm::Milliseconds),
            "unix_ns" => Some(TimeForm::Nanoseconds),
            "rfc3339" => Some(TimeForm::Rfc3339),
            _ => text.strip_prefix("custom:").filter(|layout| (1..=LAYOUT_BYTES_MAX).contains(&layout.len())).map(custom),
        }
    }

    /// Milliseconds; `None` when the text does not parse.
    pub fn read(&self, text: &str) -> Option<i64> {
        match self {
            TimeForm::Seconds => read_seconds(text),
            TimeForm::Milliseconds => text.parse().ok(),
            TimeForm::Nanoseconds => text.parse::<i64>().ok().map(|nanoseconds| nanoseconds.div_euclid(1_000_000)),
            TimeForm::Rfc3339 => text.parse::<Timestamp>().ok().map(Timestamp::as_millisecond),
            TimeForm::Custom { read, .. } => read.iter().find_map(|pattern| read_custom(text, pattern)),
        }
    }

    pub fn write(&self, timestamp_ms: i64, out: &mut Vec<u8>) {
        let timestamp = Timestamp::from_millisecond(timestamp_ms).unwrap_or_default();
        match self {
            TimeForm::Seconds => push_integer(out, timestamp_ms.div_euclid(1000)),
            TimeForm::Milliseconds => push_integer(out, timestamp_ms),
            TimeForm::Nanoseconds => push_integer(out, timestamp_ms.saturating_mul(1_000_000)),
            TimeForm::Rfc3339 => out.extend_from_slice(timestamp.to_string().as_bytes()),
            TimeForm::Custom { write, .. } => {
                // The pattern is built from the elements above, so it is always valid.
                out.extend_from_slice(strtime::format(write, &timestamp.to_zoned_datetime(TimeZone::UTC)).unwrap_or_default().as_bytes());
            }
        }
    }
}

/// Whole seconds, or with a fraction.
fn read_seconds(text: &str) -> Option<i64> {
    if let Ok(seconds) = text.parse::<i64>() {
        return seconds.checked_mul(1000);
    }
    let milliseconds = (text.parse::<f64>().ok()? * 1000.0).round();
    (milliseconds.abs() < 9e15).then_some(milliseconds as i64)
}

fn read_custom(text: &str, pattern: &str) -> Option<i64> {
    let broken_down = strtime::parse(pattern, text).ok()?;
    if broken_down.offset().is_some() {
        return broken_down.to_timestamp().ok().map(Timestamp::as_millisecond);
    }
    let civil = broken_down.to_datetime().ok()?;
    civil.to_zoned_datetime(TimeZone::UTC).ok().map(|zoned| zoned.timestamp().as_millisecond())
}

fn custom(mut layout: &str) -> TimeForm {
    let mut patterns: [String; 3] = Default::default();
    let mut push = |parts: [&str; 3]| patterns.iter_mut().zip(parts).for_each(|(pattern, part)| pattern.push_str(part));
    while let Some(first) = layout.chars().next() {
        let length = if let Some(&(zone, utc, other)) = ZONES.iter().find(|(zone, ..)| layout.starts_with(zone)) {
            push([utc, other, utc]);
            zone.len()
        } else if let Some(digits) = fraction_digits(layout) {
            let prefix = if first == '.' { "%." } else { ",%" };
            let (any, fixed) = (format!("{prefix}f"), format!("{prefix}{}f", digits.len().min(9)));
            push([if digits.starts_with('0') { &fixed } else { &any }, &any, &any]);
            1 + digits.len()
        } else if let Some(&(word, pattern)) = WORDS.iter().find(|(word, _)| layout.starts_with(word)) {
            push([pattern; 3]);
            // Go reads a fraction after the seconds, even if the layout has none.
            if pattern.ends_with('S') && !layout[word.len()..].starts_with('.') {
                push(["", "%.f", "%.f"]);
            }
            word.len()
        } else {
            push([if first == '%' { "%%" } else { &layout[..first.len_utf8()] }; 3]);
            first.len_utf8()
        };
        layout = &layout[length..];
    }
    let [write, read @ ..] = patterns;
    TimeForm::Custom { write, read }
}

/// The digits of the `.000` or `,999` that the layout begins with.
fn fraction_digits(layout: &str) -> Option<&str> {
    let digits = layout.strip_prefix(['.', ','])?.split(|character: char| !character.is_ascii_digit()).next()?;
    (!digits.is_empty() && ['0', '9'].iter().any(|&digit| digits.trim_matches(digit).is_empty())).then_some(digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: i64 = 1_700_000_000_125;

    fn read(form: &str, text: &str) -> Option<i64> {
        TimeForm::parse(form).expect(form).read(text)
    }

    fn written(form: &str, timestamp_ms: i64) -> String {
        let mut out = Vec::new();
        TimeForm::parse(form).expect(form).write(timestamp_ms, &mut out);
        String::from_utf8(out).expect("UTF-8")
    }

    #[test]
    fn every_form_reads_what_it_writes() {
        let cases = [
            ("unix_s", "1700000000", MS - 125),
            ("unix_ms", "1700000000125", MS),
            ("unix_ns", "1700000000125000000", MS),
            ("rfc3339", "2023-11-14T22:13:20.125Z", MS),
            ("custom:2006-01-02 15:04:05", "2023-11-14 22:13:20", MS - 125),
            ("custom:2006-01-02T15:04:05.000Z07:00", "2023-11-14T22:13:20.125Z", MS),
            ("custom:02 Jan 06 03:04:05.999 PM", "14 Nov 23 10:13:20.125 PM", MS),
            ("custom:Monday 2006/01/02 15:04 -0700", "Tuesday 2023/11/14 22:13 +0000", MS - 20_125),
            ("custom:2006-01-02 15:04:05.0-07", "2023-11-14 22:13:20.1+00", MS - 25),
            ("custom:1/2/2006 3:4:5pm", "2/3/1970 1:2:3am", 2_854_923_000),
            ("custom:Mon Jan _2 15:04:05 MST 2006", "Tue Nov 14 22:13:20 UTC 2023", MS - 125),
            ("custom:02.01.2006 15:04:05,000", "14.11.2023 22:13:20,125", MS),
            ("custom:150405Z0700 002_2006", "221320Z 318_2023", MS - 125),
        ];
        for (form, text, timestamp_ms) in cases {
            assert_eq!(written(form, timestamp_ms), text, "{form}");
            assert_eq!(read(form, text), Some(timestamp_ms), "{form}");
        }
    }

    #[test]
    fn no_zone_is_taken_for_utc() {
        let with = |zone: &str, text: &str| read(&format!("custom:2006-01-02 15:04:05{zone}"), &format!("2023-11-14 15:13:20{text}"));
        for offset in ["-07", "-0700", "-07:00", "-070000", "-07:00:00"] {
            assert_eq!(with(offset, offset), Some(MS - 125), "{offset}");
            assert_eq!(with(&offset.replace('-', "Z"), &format!(".125{offset}")), Some(MS), "{offset}");
        }
        assert_eq!(with(" MST", " MST"), None);
    }

    #[test]
    fn other_texts_are_read_or_refused() {
        assert_eq!(read("unix_s", "1700000000.125"), Some(MS));
        assert_eq!(read("rfc3339", "2023-11-14T23:13:20.125+01:00"), Some(MS));
        assert_eq!(read("custom:2006-01-02T15:04:05Z07:00", "2023-11-14T23:13:20+01:00"), Some(MS - 125));
        for (form, text) in
            [("unix_s", "soon"), ("unix_s", "1e300"), ("unix_ms", "1.5"), ("rfc3339", "2023-11-14"), ("custom:2006-01-02", "14.11.2023")]
        {
            assert_eq!(read(form, text), None, "{form} {text}");
        }
        for wrong in ["", "unix", "custom:"] {
            assert_eq!(TimeForm::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_layout_is_short() {
        assert!(TimeForm::parse(&format!("custom:{}2006", " ".repeat(200))).is_none());
    }
}
