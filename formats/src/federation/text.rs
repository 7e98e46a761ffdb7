//! Families as text: Prometheus' format 0.0.4, and OpenMetrics, which differs in type names, number format and the `# EOF` line.

use std::io::{self, Write};

use model::labels::{is_classic_label_name, is_legacy_metric_name};
use scraping::exposition::Escaping;

use crate::federation::family::{Kind, Newest, NewestValue};
use crate::federation::names::{escaped, escaped_labels};
use crate::number::{push_exponent, push_integer, push_timestamp, push_value};

/// Which of the two text formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextFormat {
    Prometheus,
    OpenMetrics,
}

/// Writes the samples of one family, one at a time. The text formats cannot express native histograms, so their families are omitted.
pub fn write_family(out: &mut impl Write, samples: &[Newest], format: TextFormat, escaping: Escaping) -> io::Result<()> {
    let Some(first) = samples.first().filter(|first| first.kind() == Kind::Float) else { return Ok(()) };
    let name = escaped(&first.name, escaping);
    let mut lines = b"# TYPE ".to_vec();
    put_name(&mut lines, &name, is_legacy_metric_name);
    lines.extend_from_slice(if format == TextFormat::Prometheus { b" untyped\n" } else { b" unknown\n" });
    for sample in samples {
        if let NewestValue::Float(value) = sample.value {
            put_sample(&mut lines, &name, sample, value, format, escaping);
        }
        out.write_all(&lines)?;
        lines.clear();
    }
    Ok(())
}

/// Appends the trailer after the last family.
pub fn put_end(out: &mut Vec<u8>, format: TextFormat) {
    if format == TextFormat::OpenMetrics {
        out.extend_from_slice(b"# EOF\n");
    }
}

fn put_sample(out: &mut Vec<u8>, name: &str, sample: &Newest, value: f64, format: TextFormat, escaping: Escaping) {
    let is_outside = is_legacy_metric_name(name);
    let mut separator = b'{';
    if is_outside {
        out.extend_from_slice(name.as_bytes());
    } else {
        out.push(b'{');
        put_quoted(out, name);
        separator = b',';
    }
    for (label, text) in escaped_labels(&sample.labels, escaping) {
        out.push(separator);
        separator = b',';
        put_name(out, &label, is_classic_label_name);
        out.push(b'=');
        put_quoted(out, text);
    }
    if separator == b',' {
        out.push(b'}');
    }
    out.push(b' ');
    let start = out.len();
    put_number(out, value);
    let is_whole = out[start..].iter().all(|byte| byte.is_ascii_digit() || *byte == b'-');
    match format {
        TextFormat::Prometheus => {
            out.push(b' ');
            push_integer(out, sample.timestamp_ms);
        }
        TextFormat::OpenMetrics => {
            if is_whole {
                out.extend_from_slice(b".0");
            }
            out.push(b' ');
            push_timestamp(out, sample.timestamp_ms);
        }
    }
    out.push(b'\n');
}

/// A name, in quotes unless it is a classic name.
fn put_name(out: &mut Vec<u8>, name: &str, is_classic: impl Fn(&str) -> bool) {
    if is_classic(name) { out.extend_from_slice(name.as_bytes()) } else { put_quoted(out, name) }
}

fn put_quoted(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    for &byte in text.as_bytes() {
        match byte {
            b'\\' => out.extend_from_slice(b"\\\\"),
            b'"' => out.extend_from_slice(b"\\\""),
            b'\n' => out.extend_from_slice(b"\\n"),
            other => out.push(other),
        }
    }
    out.push(b'"');
}

/// The shortest digits, with an exponent below 1e-4 and from 1e21 on. Go's `'g'` uses one from 1e6 on; both parse to the same value.
fn put_number(out: &mut Vec<u8>, value: f64) {
    let magnitude = value.abs();
    if value.is_finite() && magnitude != 0.0 && !(1e-4..1e21).contains(&magnitude) {
        push_exponent(out, value);
    } else {
        push_value(out, value);
    }
}

#[cfg(test)]
mod tests {
    use model::labels::Label;

    use super::*;

    fn sample(name: &str, labels: &[(&str, &str)], value: f64) -> Newest {
        let labels = labels.iter().map(|(name, value)| Label::new(*name, *value)).collect();
        Newest { name: name.into(), labels, timestamp_ms: 1_700_000_000_123, value: NewestValue::Float(value) }
    }

    fn page(samples: &[Newest], format: TextFormat, escaping: Escaping) -> String {
        let mut out = Vec::new();
        write_family(&mut out, samples, format, escaping).expect("memory");
        put_end(&mut out, format);
        String::from_utf8(out).expect("UTF-8")
    }

    #[test]
    fn a_family_has_one_type_line_and_escaped_values() {
        let samples = [sample("up", &[("job", "a\\\"b\nc"), ("instance", "")], 1.0), sample("up", &[], f64::NEG_INFINITY)];
        assert_eq!(
            page(&samples, TextFormat::Prometheus, Escaping::Underscores),
            "# TYPE up untyped\nup{job=\"a\\\\\\\"b\\nc\",instance=\"\"} 1 1700000000123\nup -Inf 1700000000123\n"
        );
        assert_eq!(
            page(&samples, TextFormat::OpenMetrics, Escaping::Underscores),
            "# TYPE up unknown\nup{job=\"a\\\\\\\"b\\nc\",instance=\"\"} 1.0 1700000000.123\nup -Inf 1700000000.123\n# EOF\n"
        );
    }

    #[test]
    fn names_beyond_the_alphabet_are_quoted_or_escaped() {
        let samples = [sample("http.requests", &[("a.b", "1")], 0.5)];
        assert_eq!(
            page(&samples, TextFormat::Prometheus, Escaping::AllowUtf8),
            "# TYPE \"http.requests\" untyped\n{\"http.requests\",\"a.b\"=\"1\"} 0.5 1700000000123\n"
        );
        assert_eq!(
            page(&samples, TextFormat::Prometheus, Escaping::Underscores),
            "# TYPE http_requests untyped\nhttp_requests{a_b=\"1\"} 0.5 1700000000123\n"
        );
    }

    #[test]
    fn label_names_stay_distinct_and_valid() {
        let samples = [sample("m", &[("..name..", "0"), ("a.b", "1"), ("a:b", "2"), ("a_b", "3"), ("a_b_1", "4")], 1.0)];
        let has = |escaping, labels| page(&samples, TextFormat::Prometheus, escaping).contains::<&str>(labels);
        assert!(has(Escaping::Underscores, r#"m{__name___0="0",a_b_1_1="1",a_b_2="2",a_b="3",a_b_1="4"}"#));
        assert!(has(Escaping::AllowUtf8, r#"m{"..name.."="0","a.b"="1","a:b"="2",a_b="3",a_b_1="4"}"#));
    }
}
