//! This node's metric families in the protobuf JSON form of `io.prometheus.client.MetricFamily`. 64-bit counts and non-finite floats are
//! strings, and a histogram's `+Inf` bucket is omitted, as in Prometheus' client libraries.

use std::io::{self, Write};

use serde_json::{Value, json};

use crate::http::prometheus::envelope::write_array;
use crate::self_metrics::{Family, Metric, MetricValue};

/// Writes a JSON array of the families, one series at a time.
pub fn write_families(out: &mut dyn Write, families: &[Family]) -> io::Result<()> {
    out.write_all(b"[")?;
    for (at, Family { name, kind, help, series }) in families.iter().enumerate() {
        let (comma, type_name) = (if at > 0 { "," } else { "" }, kind.to_uppercase());
        write!(out, r#"{comma}{{"name":{},"help":{},"type":"{type_name}","metric":"#, json!(name), json!(help))?;
        write_array(out, series.iter().map(|metric| metric_json(kind, metric)))?;
        out.write_all(b"}")?;
    }
    out.write_all(b"]")
}

fn metric_json(kind: &str, metric: &Metric) -> Value {
    let mut json = match &metric.value {
        MetricValue::Number(value) => json!({kind: {"value": number_json(*value)}}),
        MetricValue::Histogram { buckets, sum } => {
            let count = buckets.last().map_or(0, |(_, cumulative)| *cumulative);
            let finite = buckets.iter().filter(|(bound, _)| bound.is_finite());
            let buckets: Vec<Value> =
                finite.map(|(bound, count)| json!({"cumulativeCount": count.to_string(), "upperBound": bound})).collect();
            json!({"histogram": {"sampleCount": count.to_string(), "sampleSum": number_json(*sum), "bucket": buckets}})
        }
    };
    let labels: Vec<Value> = label_pairs(&metric.labels).map(|(name, value)| json!({"name": name, "value": value})).collect();
    if !labels.is_empty() {
        json["label"] = labels.into();
    }
    json
}

fn number_json(value: f64) -> Value {
    match value {
        _ if value.is_nan() => "NaN".into(),
        f64::INFINITY => "Infinity".into(),
        f64::NEG_INFINITY => "-Infinity".into(),
        _ => value.into(),
    }
}

/// `a="x",b="y\"z"` → (a, x), (b, y"z).
fn label_pairs(text: &str) -> impl Iterator<Item = (&str, String)> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let (name, tail) = rest.split_once("=\"")?;
        let mut value = String::new();
        let mut characters = tail.char_indices();
        while let Some((at, character)) = characters.next() {
            match character {
                '"' => {
                    rest = &tail[at + 1..];
                    return Some((name.trim_start_matches(','), value));
                }
                '\\' => match characters.next()?.1 {
                    'n' => value.push('\n'),
                    escaped => value.push(escaped),
                },
                plain => value.push(plain),
            }
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn family_json(family: &Family) -> Value {
        let mut text = Vec::new();
        write_families(&mut text, std::slice::from_ref(family)).unwrap();
        serde_json::from_slice::<Value>(&text).unwrap()[0].take()
    }

    #[test]
    fn numbers_and_labels_are_written() {
        let metric = |labels: &str, value| Metric { labels: labels.into(), value: MetricValue::Number(value) };
        let series = vec![metric("", 1.5), metric(r#"a="x",b="y\"\\z""#, f64::INFINITY)];
        let family = Family { name: "f_total".to_string(), kind: "counter", help: "Help.", series };
        let expected = json!({"name": "f_total", "help": "Help.", "type": "COUNTER", "metric": [
            {"counter": {"value": 1.5}},
            {"counter": {"value": "Infinity"}, "label": [{"name": "a", "value": "x"}, {"name": "b", "value": "y\"\\z"}]},
        ]});
        assert_eq!(family_json(&family), expected);
    }

    #[test]
    fn histograms_have_their_finite_buckets() {
        let value = MetricValue::Histogram { buckets: vec![(0.5, 1), (f64::INFINITY, 3)], sum: 7.25 };
        let series = vec![Metric { labels: "".into(), value }];
        let family = Family { name: "h".to_string(), kind: "histogram", help: "Help.", series };
        let histogram = json!({"sampleCount": "3", "sampleSum": 7.25, "bucket": [{"cumulativeCount": "1", "upperBound": 0.5}]});
        assert_eq!(family_json(&family)["metric"], json!([{"histogram": histogram}]));
    }
}
