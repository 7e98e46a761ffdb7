//! Responses of the native API: values are JSON numbers, times are in seconds. `NaN`, `+Inf` and `-Inf` are strings.

use std::io::{self, Write};

use formats::number::{push_json_value, push_timestamp};
use model::labels::{Labels, METRIC_NAME};
use model::sample::SampleValue;
use promql::value::{Sample, Series};

use crate::http::prometheus::json_writer::JsonWriter;

/// `{"series":[{"metric":"x","labels":{…},"values":[[t,v],…]},…],"warnings":[…]}`
pub fn write_series(out: &mut dyn Write, series: &[Series], warnings: &[String]) -> io::Result<()> {
    let mut json = JsonWriter::new(out);
    json.raw(b"{\"series\":");
    json.list(series, |json, series| {
        write_identity(json, &series.labels)?;
        json.raw(b",\"values\":");
        json.plain_list(&series.floats, |out, (time_ms, value)| {
            out.push(b'[');
            push_timestamp(out, *time_ms);
            out.push(b',');
            push_json_value(out, *value);
            out.push(b']');
        })?;
        json.raw(b"}");
        Ok(())
    })?;
    push_warnings(&mut json.buffer, warnings);
    json.raw(b"}");
    json.finish()
}

/// `{"results":[{"metric":"x","labels":{…},"value":v,"timestamp":t},…],"warnings":[…]}`
pub fn write_samples(out: &mut dyn Write, samples: &[Sample], warnings: &[String]) -> io::Result<()> {
    let mut json = JsonWriter::new(out);
    json.raw(b"{\"results\":");
    json.list(samples, |json, sample| {
        write_identity(json, &sample.labels)?;
        json.raw(b",");
        push_value_and_time(&mut json.buffer, number_of(sample), sample.time_ms);
        json.raw(b"}");
        Ok(())
    })?;
    push_warnings(&mut json.buffer, warnings);
    json.raw(b"}");
    json.finish()
}

/// `{"value":v,"timestamp":t,"warnings":[…]}`
pub fn single(value: f64, time_ms: i64, warnings: &[String]) -> Vec<u8> {
    let mut out = b"{".to_vec();
    push_value_and_time(&mut out, value, time_ms);
    push_warnings(&mut out, warnings);
    out.push(b'}');
    out
}

/// The value that alert rules compare: the float, or a histogram's count.
pub fn number_of(sample: &Sample) -> f64 {
    match &sample.value {
        SampleValue::Float(value) => *value,
        SampleValue::Histogram(histogram) => histogram.count,
    }
}

fn push_value_and_time(out: &mut Vec<u8>, value: f64, time_ms: i64) {
    out.extend_from_slice(b"\"value\":");
    push_json_value(out, value);
    out.extend_from_slice(b",\"timestamp\":");
    push_timestamp(out, time_ms);
}

/// Opens an object with the metric name apart from the other labels, as in the native write format.
fn write_identity(json: &mut JsonWriter<'_>, labels: &Labels) -> io::Result<()> {
    json.raw(b"{");
    if labels.has(METRIC_NAME) {
        json.pair("metric", labels.metric_name())?;
        json.raw(b",");
    }
    json.raw(b"\"labels\":");
    json.object(labels.iter().filter(|label| &*label.name != METRIC_NAME), |json, label| json.pair(&label.name, &label.value))
}

fn push_warnings(out: &mut Vec<u8>, warnings: &[String]) {
    if warnings.is_empty() {
        return;
    }
    out.extend_from_slice(b",\"warnings\":");
    // Writing texts to a Vec cannot fail.
    let _ = serde_json::to_writer(out, warnings);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_and_results_are_json_with_plain_numbers() {
        let labels = Labels::from_pairs([("__name__", "x"), ("env", "prod")]);
        let series = Series { labels: labels.clone(), floats: vec![(60_000, 0.5), (61_500, f64::NAN)], histograms: vec![] };
        let mut out = Vec::new();
        write_series(&mut out, &[series], &[]).expect("in memory");
        assert_eq!(
            String::from_utf8_lossy(&out),
            r#"{"series":[{"metric":"x","labels":{"env":"prod"},"values":[[60,0.5],[61.500,"NaN"]]}]}"#
        );
        let sample = Sample { labels: Labels::empty(), time_ms: 60_000, value: SampleValue::Float(3.0) };
        let mut out = Vec::new();
        write_samples(&mut out, &[sample], &["stale".to_string()]).expect("in memory");
        assert_eq!(String::from_utf8_lossy(&out), r#"{"results":[{"labels":{},"value":3,"timestamp":60}],"warnings":["stale"]}"#);
        assert_eq!(single(f64::INFINITY, 1_000, &[]), br#"{"value":"+Inf","timestamp":1}"#);
    }
}
