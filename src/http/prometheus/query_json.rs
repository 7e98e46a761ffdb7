//! Query results in the JSON format of the Prometheus API.
//!
//! With `columns=true` a range query returns one number per step instead of a timestamp and a string, which browsers parse ten times as
//! fast.

use std::io::{self, Write};

use formats::number::{push_json_value, push_timestamp, push_value};
use model::histogram::FloatHistogram;
use model::sample::SampleValue;
use promql::value::{Sample, Series, Value};

use crate::http::prometheus::json_writer::JsonWriter;

/// The number of values in a result. A result with histograms, which have many values each, always counts as large.
pub fn values(value: &Value) -> usize {
    match value {
        Value::Scalar { .. } | Value::String { .. } => 1,
        Value::Vector(samples) => match samples.iter().all(|sample| matches!(sample.value, SampleValue::Float(_))) {
            true => samples.iter().map(|sample| 1 + sample.labels.len()).sum(),
            false => usize::MAX,
        },
        Value::Matrix(series) => match series.iter().all(|one| one.histograms.is_empty()) {
            true => series.iter().map(|one| one.labels.len() + one.floats.len()).sum(),
            false => usize::MAX,
        },
    }
}

/// `"resultType":…,"result":…`, without the braces around them, so that statistics can follow. With `column_step_ms`, dense series are
/// written as columns: `{"metric":{…},"start":1795442400,"column":[1.5,null,2]}`, one number per step.
pub fn write_result(out: &mut dyn Write, value: &Value, column_step_ms: Option<i64>) -> io::Result<()> {
    let mut json = JsonWriter::new(out);
    json.raw(b"\"resultType\":\"");
    json.raw(value.value_type().as_str().as_bytes());
    json.raw(b"\",\"result\":");
    match value {
        Value::Scalar { time_ms, value } => push_point(&mut json.buffer, *time_ms, *value),
        Value::String { time_ms, value } => {
            json.raw(b"[");
            push_timestamp(&mut json.buffer, *time_ms);
            json.raw(b",");
            json.text(value)?;
            json.raw(b"]");
        }
        Value::Vector(samples) => json.list(samples, write_sample)?,
        Value::Matrix(series) => json.list(series, |json, series| write_series(json, series, column_step_ms))?,
    }
    json.finish()
}

fn write_sample(json: &mut JsonWriter<'_>, sample: &Sample) -> io::Result<()> {
    json.raw(b"{\"metric\":");
    json.labels(&sample.labels)?;
    match &sample.value {
        SampleValue::Float(value) => {
            json.raw(b",\"value\":");
            push_point(&mut json.buffer, sample.time_ms, *value);
        }
        SampleValue::Histogram(histogram) => {
            json.raw(b",\"histogram\":");
            push_histogram_point(&mut json.buffer, sample.time_ms, histogram);
        }
    }
    json.raw(b"}");
    Ok(())
}

fn write_series(json: &mut JsonWriter<'_>, series: &Series, column_step_ms: Option<i64>) -> io::Result<()> {
    json.raw(b"{\"metric\":");
    json.labels(&series.labels)?;
    if let Some(step_ms) = column_step_ms.filter(|step_ms| fills_column(&series.floats, *step_ms)) {
        json.raw(b",\"start\":");
        push_timestamp(&mut json.buffer, series.floats[0].0);
        json.raw(b",\"column\":[");
        push_column(&mut json.buffer, &series.floats, step_ms);
        json.raw(b"]");
    } else if !series.floats.is_empty() {
        json.raw(b",\"values\":");
        json.plain_list(&series.floats, |out, (time_ms, value)| push_point(out, *time_ms, *value))?;
    }
    if !series.histograms.is_empty() {
        json.raw(b",\"histograms\":");
        json.plain_list(&series.histograms, |out, (time_ms, histogram)| push_histogram_point(out, *time_ms, histogram))?;
    }
    json.raw(b"}");
    Ok(())
}

/// Whether a column is shorter than a list of points. For a series with two distant points it would be thousands of times longer.
fn fills_column(floats: &[(i64, f64)], step_ms: i64) -> bool {
    let (Some((first_ms, _)), Some((last_ms, _))) = (floats.first(), floats.last()) else { return false };
    (last_ms - first_ms) / step_ms < 4 * floats.len() as i64
}

/// `null` for steps without a value. JSON has no infinities, so they are strings.
fn push_column(out: &mut Vec<u8>, floats: &[(i64, f64)], step_ms: i64) {
    let mut before_ms = None;
    for &(time_ms, value) in floats {
        if let Some(before_ms) = before_ms {
            out.push(b',');
            (1..(time_ms - before_ms) / step_ms).for_each(|_| out.extend_from_slice(b"null,"));
        }
        before_ms = Some(time_ms);
        push_json_value(out, value);
    }
}

#[inline]
fn push_point(out: &mut Vec<u8>, time_ms: i64, value: f64) {
    out.push(b'[');
    push_timestamp(out, time_ms);
    out.extend_from_slice(b",\"");
    push_value(out, value);
    out.extend_from_slice(b"\"]");
}

/// `[t,{"count":"…","sum":"…","buckets":[[rule,"lower","upper","count"],…]}]`; empty buckets are left out.
fn push_histogram_point(out: &mut Vec<u8>, time_ms: i64, histogram: &FloatHistogram) {
    out.push(b'[');
    push_timestamp(out, time_ms);
    out.extend_from_slice(b",{\"count\":\"");
    push_value(out, histogram.count);
    out.extend_from_slice(b"\",\"sum\":\"");
    push_value(out, histogram.sum);
    out.push(b'"');
    let buckets = histogram.all_buckets();
    let mut filled = buckets.iter().filter(|bucket| bucket.count != 0.0).peekable();
    if filled.peek().is_some() {
        out.extend_from_slice(b",\"buckets\":");
        let mut separator = b'[';
        for bucket in filled {
            out.push(separator);
            separator = b',';
            let rule = match (bucket.lower_inclusive, bucket.upper_inclusive) {
                (false, true) => b'0',
                (true, false) => b'1',
                (false, false) => b'2',
                (true, true) => b'3',
            };
            out.extend_from_slice(&[b'[', rule]);
            for number in [bucket.lower, bucket.upper, bucket.count] {
                out.extend_from_slice(b",\"");
                push_value(out, number);
                out.push(b'"');
            }
            out.push(b']');
        }
        out.push(b']');
    }
    out.extend_from_slice(b"}]");
}

#[cfg(test)]
mod tests {
    use model::labels::Labels;

    use super::*;

    fn written(value: &Value) -> String {
        written_as(value, None)
    }

    fn written_as(value: &Value, column_step_ms: Option<i64>) -> String {
        let mut out = b"{".to_vec();
        write_result(&mut out, value, column_step_ms).expect("in memory");
        out.push(b'}');
        let text = String::from_utf8(out).expect("UTF-8");
        serde_json::from_str::<serde_json::Value>(&text).expect("JSON");
        text
    }

    #[test]
    fn each_type_has_the_documented_shape() {
        assert_eq!(written(&Value::Scalar { time_ms: 4_000, value: 2.0 }), r#"{"resultType":"scalar","result":[4,"2"]}"#);
        assert_eq!(written(&Value::String { time_ms: 4_500, value: "a\"b".into() }), r#"{"resultType":"string","result":[4.500,"a\"b"]}"#);
        let labels = Labels::from_pairs([("__name__", "up"), ("job", "a\\b")]);
        let sample = Sample { labels: labels.clone(), time_ms: 1_000, value: SampleValue::Float(f64::NAN) };
        assert_eq!(
            written(&Value::Vector(vec![sample])),
            r#"{"resultType":"vector","result":[{"metric":{"__name__":"up","job":"a\\b"},"value":[1,"NaN"]}]}"#
        );
        let series = Series { labels: Labels::empty(), floats: vec![(1_000, 1.5), (2_000, 1e21)], histograms: vec![] };
        assert_eq!(
            written(&Value::Matrix(vec![series])),
            r#"{"resultType":"matrix","result":[{"metric":{},"values":[[1,"1.5"],[2,"1e+21"]]}]}"#
        );
        assert_eq!(written(&Value::Matrix(vec![])), r#"{"resultType":"matrix","result":[]}"#);
    }

    #[test]
    fn columns_have_a_number_for_each_step() {
        let floats = vec![(2_000, 1.5), (3_000, f64::INFINITY), (6_000, 1e21), (7_000, f64::NAN)];
        let series = Series { labels: Labels::from_pairs([("job", "x")]), floats, histograms: vec![] };
        let empty = Series { labels: Labels::empty(), floats: vec![], histograms: vec![] };
        assert_eq!(
            written_as(&Value::Matrix(vec![series, empty]), Some(1_000)),
            r#"{"resultType":"matrix","result":[{"metric":{"job":"x"},"start":2,"column":[1.5,"+Inf",null,null,1e+21,"NaN"]},{"metric":{}}]}"#
        );
    }

    #[test]
    fn a_series_with_few_values_is_no_column() {
        let series = Series { labels: Labels::empty(), floats: vec![(0, 1.0), (10_000_000, 2.0)], histograms: vec![] };
        assert_eq!(
            written_as(&Value::Matrix(vec![series]), Some(1_000)),
            r#"{"resultType":"matrix","result":[{"metric":{},"values":[[0,"1"],[10000,"2"]]}]}"#
        );
    }

    #[test]
    fn one_large_series_flows_in_pieces() {
        struct Pieces(Vec<u8>);
        impl Write for Pieces {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                assert!(bytes.len() < 256 << 10, "{} bytes at once", bytes.len());
                self.0.write(bytes)
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let long = "\u{1}é€".repeat(100_000);
        let labels = (0..2_000).map(|at| (format!("short{at}"), "x".repeat(200))).chain([("long".to_owned(), long.clone())]);
        let histogram = FloatHistogram::default();
        let histograms = (0..20_000).map(|at| (at, histogram.clone().into())).collect();
        let series = Series { labels: Labels::from_pairs(labels), floats: vec![(1, 1.0); 50_000], histograms };
        let mut out = Pieces(b"{".to_vec());
        write_result(&mut out, &Value::Matrix(vec![series]), None).expect("in memory");
        out.0.push(b'}');
        let json: serde_json::Value = serde_json::from_slice(&out.0).expect("JSON");
        assert!(json["result"][0]["metric"]["long"] == long.as_str());
    }

    #[test]
    fn long_lists_flow_in_pieces() {
        let series = |at: i64| Series { labels: Labels::empty(), floats: vec![(at, at as f64); 100], histograms: vec![] };
        let all: Vec<Series> = (0..500).map(series).collect();
        let text = written(&Value::Matrix(all));
        let json: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!(json["result"].as_array().map(Vec::len), Some(500));
    }
}
