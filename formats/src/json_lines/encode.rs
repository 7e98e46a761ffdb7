//! JSON lines in VictoriaMetrics' format, one series or part of one per line:
//! `{"metric":{"__name__":"up"},"values":[1,null],"timestamps":[1549891472010,1549891487724]}`.
//!
//! Importing them restores every sample bit for bit: the decoder reads all that is written here. An ordinary NaN is `null`, which others
//! understand; other non-finite values are strings (see `sample_text`). Native histograms are written on separate lines, also as strings.

use std::io::{self, Write};

use model::labels::Labels;
use storage::histogram::NORMAL_NAN_BITS;
use storage::histogram::chunk::HistogramSample;

use crate::number::{push_integer, push_value};
use crate::sample_text::{push_histogram_text, word};
use crate::stored_series::StoredSeries;

/// The default number of samples per line, far below the line limit of imports.
pub const ROWS_DEFAULT: usize = 50_000;

/// A line of native histograms ends after this many, or with the one that passes this size. Imports take lines of 10 MiB.
const HISTOGRAMS_MAX: usize = 500;
const HISTOGRAM_LINE_BYTES: usize = 4 << 20;

/// Writes lines of at most `rows_max` samples, one after the other: each has all labels.
pub fn write_series(out: &mut dyn Write, series: &StoredSeries, rows_max: usize) -> io::Result<()> {
    let mut line = Vec::new();
    let rows_max = rows_max.clamp(1, ROWS_DEFAULT);
    for (timestamps, values) in series.timestamps.chunks(rows_max).zip(series.values.chunks(rows_max)) {
        line.clear();
        line.extend_from_slice(b"{\"metric\":");
        put_labels(&mut line, &series.labels);
        line.extend_from_slice(b",\"values\":[");
        put_list(&mut line, values, put_value);
        line.extend_from_slice(b"],\"timestamps\":[");
        put_list(&mut line, timestamps, push_integer);
        line.extend_from_slice(b"]}\n");
        out.write_all(&line)?;
    }
    let mut rest = series.histograms.as_slice();
    while !rest.is_empty() {
        line.clear();
        let count = put_histograms(&mut line, &series.labels, &rest[..rest.len().min(rows_max).min(HISTOGRAMS_MAX)]);
        rest = &rest[count..];
        out.write_all(&line)?;
    }
    Ok(())
}

/// Writes one line, and returns how many of the histograms it holds: at least one.
fn put_histograms(out: &mut Vec<u8>, labels: &Labels, histograms: &[HistogramSample]) -> usize {
    out.extend_from_slice(b"{\"metric\":");
    put_labels(out, labels);
    out.extend_from_slice(b",\"values\":[");
    let mut times = Vec::new();
    for (time, histogram) in histograms {
        out.extend_from_slice(if times.is_empty() { b"\"" } else { b",\"" });
        push_histogram_text(out, histogram);
        out.push(b'"');
        times.push(*time);
        if out.len() > HISTOGRAM_LINE_BYTES {
            break;
        }
    }
    out.extend_from_slice(b"],\"timestamps\":[");
    put_list(out, &times, push_integer);
    out.extend_from_slice(b"]}\n");
    times.len()
}

fn put_list<T: Copy>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, T)) {
    for (position, &item) in items.iter().enumerate() {
        if position > 0 {
            out.push(b',');
        }
        put(out, item);
    }
}

fn put_value(out: &mut Vec<u8>, value: f64) {
    match word(value) {
        None => push_value(out, value),
        Some(_) if value.to_bits() == NORMAL_NAN_BITS => out.extend_from_slice(b"null"),
        Some(word) => put_text(out, &word),
    }
}

fn put_labels(out: &mut Vec<u8>, labels: &Labels) {
    out.push(b'{');
    for (position, label) in labels.iter().enumerate() {
        if position > 0 {
            out.push(b',');
        }
        put_text(out, &label.name);
        out.push(b':');
        put_text(out, &label.value);
    }
    out.push(b'}');
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    // Writing text to a Vec cannot fail.
    let _ = serde_json::to_writer(out, text);
}

#[cfg(test)]
mod tests {
    use model::histogram::{CounterResetHint, Counts, Histogram, Span};
    use model::sample::STALE_MARKER_BITS;

    use super::*;
    use crate::columns::SampleColumns;
    use crate::json_lines::decode::decode;
    use proptest::prelude::*;
    use storage::histogram::{Encoded, ordinary, placeholder_of};

    fn lines(series: &StoredSeries, rows_max: usize) -> String {
        let mut out = Vec::new();
        write_series(&mut out, series, rows_max).expect("in memory");
        String::from_utf8(out).expect("UTF-8")
    }

    #[test]
    fn a_line_looks_as_documented() {
        let bits = [1f64.to_bits(), (-0.0f64).to_bits(), NORMAL_NAN_BITS, STALE_MARKER_BITS, f64::INFINITY.to_bits()];
        let series = StoredSeries {
            labels: Labels::from_pairs([("__name__", "up"), ("a\"b", "\n")]),
            timestamps: (0..5).collect(),
            values: bits.into_iter().map(f64::from_bits).collect(),
            histograms: Vec::new(),
        };
        let metric = r#"{"__name__":"up","a\"b":"\n"}"#;
        assert_eq!(
            lines(&series, 1000),
            format!("{{\"metric\":{metric},\"values\":[1,-0,null,\"StaleNaN\",\"Infinity\"],\"timestamps\":[0,1,2,3,4]}}\n")
        );
        assert_eq!(lines(&series, 2).lines().count(), 3);
    }

    fn histogram(count: u64) -> Histogram {
        Histogram {
            reset_hint: CounterResetHint::Unknown,
            schema: 3,
            zero_threshold: 1e-9,
            sum: count as f64 / 3.0,
            counts: Counts::Integer { count: count + 1, zero_count: 1, positive: vec![count], negative: vec![] },
            positive_spans: vec![Span { offset: -4, length: 1 }],
            negative_spans: vec![],
            custom_values: vec![],
        }
    }

    #[test]
    fn native_histograms_are_restored_too() {
        let histograms: Vec<HistogramSample> = (0..1200).map(|at| (at * 1000, histogram(at as u64))).collect();
        let labels = Labels::from_pairs([("__name__", "h")]);
        let series = StoredSeries { labels, timestamps: vec![500], values: vec![1.0], histograms };
        let text = lines(&series, ROWS_DEFAULT);
        assert_eq!(text.lines().count(), 4, "one of floats, three of histograms");
        let mut columns = SampleColumns::new();
        decode(text.as_bytes(), 1, &mut columns).expect("what was written");
        assert_eq!((columns.timestamps[0], columns.values[0], columns.histogram_count()), (500, 1.0, 1200));
        for (at, (time, histogram)) in series.histograms.iter().enumerate() {
            assert_eq!(columns.timestamps[at + 1], *time);
            assert_eq!(columns.values[at + 1].to_bits(), placeholder_of(&histogram.encoded()));
        }
        for wrong in ["histogram:0", "histogram:xy", "histogram:00ff"] {
            let line = format!(r#"{{"metric":{{"__name__":"h"}},"values":["{wrong}"],"timestamps":[1]}}"#);
            let mut columns = SampleColumns::new();
            decode(line.as_bytes(), 1, &mut columns).expect("one line");
            assert_eq!((columns.refused.len(), columns.sample_count()), (1, 0), "{wrong}");
        }
    }

    #[test]
    fn wide_histograms_make_no_line_that_an_import_refuses() {
        let counts = Counts::Float { count: 1e4, zero_count: 0.0, positive: vec![0.1; 2_000], negative: vec![] };
        let wide = Histogram { counts, positive_spans: vec![Span { offset: 0, length: 2_000 }], ..histogram(1) };
        let histograms = (0..500).map(|at| (at, wide.clone())).collect();
        let series = StoredSeries { labels: Labels::from_pairs([("__name__", "h")]), histograms, ..StoredSeries::default() };
        let text = lines(&series, ROWS_DEFAULT);
        assert!(text.len() > 10 << 20 && text.lines().all(|line| line.len() < 10 << 20));
        assert_eq!(text.matches("histogram:").count(), 500);
    }

    proptest! {
        #[test]
        fn an_import_restores_every_bit(
            labels in prop::collection::btree_map(".{1,6}", ".{1,8}", 0..4),
            samples in prop::collection::btree_map(any::<i64>(), prop_oneof![any::<u64>(), Just(STALE_MARKER_BITS), Just(NORMAL_NAN_BITS)], 1..50),
            rows_max in 1usize..60,
        ) {
            let mut labels = labels;
            labels.insert("__name__".to_string(), "x".to_string());
            let series = StoredSeries {
                labels: Labels::from_pairs(labels.iter()),
                timestamps: samples.keys().copied().collect(),
                values: samples.values().map(|&bits| ordinary(f64::from_bits(bits))).collect(),
                histograms: Vec::new(),
            };
            let text = lines(&series, rows_max);
            let mut columns = SampleColumns::new();
            decode(text.as_bytes(), 1, &mut columns).expect(&text);
            for read in 0..columns.series_count() {
                let mut pairs = Vec::new();
                columns.labels(text.as_bytes(), read, &mut pairs).expect("labels");
                prop_assert_eq!(Labels::from_pairs(pairs), series.labels.clone());
            }
            prop_assert_eq!(&columns.timestamps, &series.timestamps);
            let bits = |values: &[f64]| values.iter().map(|value| value.to_bits()).collect::<Vec<_>>();
            prop_assert_eq!(bits(&columns.values), bits(&series.values));
        }
    }
}
