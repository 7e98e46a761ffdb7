//! Compares expected and actual results.

use model::histogram::FloatHistogram;
use model::labels::Labels;
use model::sample::SampleValue;
use promql::parser::{ParserOptions, SequenceValue, parse_metric, parse_series_description};
use promql::value::Sample;

use super::file::{AlertCheck, ExpectedSample};
use crate::rules::findings::ALERT_NAME;
use crate::rules::state::Alert;

/// Compares the firing alerts of a name; the error shows both sides.
pub fn alerts(check: &AlertCheck, firing: &[&Alert]) -> Result<(), String> {
    let mut expected: Vec<(Labels, Labels)> = check
        .expected
        .iter()
        .map(|alert| {
            (
                Labels::from_pairs(alert.labels.iter()).with(ALERT_NAME, check.alertname.as_str()),
                Labels::from_pairs(alert.annotations.iter()),
            )
        })
        .collect();
    let mut got: Vec<(Labels, Labels)> =
        firing.iter().map(|alert| (alert.labels.clone(), Labels::from_pairs(alert.annotations.iter()))).collect();
    expected.sort();
    got.sort();
    if expected == got { Ok(()) } else { Err(format!("\n        exp:{}\n        got:{}", show_alerts(&expected), show_alerts(&got))) }
}

fn show_alerts(alerts: &[(Labels, Labels)]) -> String {
    let show = |(index, (labels, annotations)): (usize, &(Labels, Labels))| {
        format!("\n            {index}: Labels:{labels}\n               Annotations:{annotations}")
    };
    if alerts.is_empty() { "[]".to_owned() } else { alerts.iter().enumerate().map(show).collect() }
}

/// Compares the result of a query, in any order; the error shows both sides.
pub fn samples(expected: &[ExpectedSample], mut got: Vec<Sample>, fuzzy: bool) -> Result<(), String> {
    let mut expected = expected.iter().map(read).collect::<Result<Vec<_>, String>>()?;
    expected.sort_by(|left, right| left.0.cmp(&right.0));
    got.sort_by(|left, right| left.labels.cmp(&right.labels));
    let pairs = expected.iter().zip(&got);
    let are_equal = expected.len() == got.len()
        && pairs.into_iter().all(|((labels, value), sample)| *labels == sample.labels && same(value, &sample.value, fuzzy));
    if are_equal {
        return Ok(());
    }
    let got: Vec<_> = got.into_iter().map(|sample| (sample.labels, sample.value)).collect();
    Err(format!("\n        exp: {}\n        got: {}", show_samples(&expected), show_samples(&got)))
}

fn read(expected: &ExpectedSample) -> Result<(Labels, SampleValue), String> {
    let refusal = |why: String| format!("labels {:?}: {why}", expected.labels);
    let labels = parse_metric(&expected.labels, ParserOptions::experimental()).map_err(|errors| refusal(errors.to_string()))?;
    let Some(histogram) = &expected.histogram else { return Ok((labels, SampleValue::Float(expected.value))) };
    let described = parse_series_description(&format!("{{}} {histogram}"), ParserOptions::experimental());
    match described.map_err(|errors| refusal(errors.to_string()))?.values.as_slice() {
        [SequenceValue::Histogram { histogram, .. }] => Ok((labels, SampleValue::Histogram(histogram.clone()))),
        [_] => Err(refusal(format!("expected a histogram, got {histogram}"))),
        values => Err(refusal(format!("expected 1 value, got {}", values.len()))),
    }
}

fn same(expected: &SampleValue, got: &SampleValue, fuzzy: bool) -> bool {
    match (expected, got) {
        (SampleValue::Float(expected), SampleValue::Float(got)) => {
            expected == got || fuzzy && (expected.next_up() == *got || expected.next_down() == *got)
        }
        (SampleValue::Histogram(expected), SampleValue::Histogram(got)) => {
            expected.counter_reset_hint == got.counter_reset_hint && compacted(expected).same_data(&compacted(got))
        }
        _ => false,
    }
}

/// With one span a side, so that only the buckets matter.
fn compacted(histogram: &FloatHistogram) -> FloatHistogram {
    let mut histogram = histogram.clone();
    histogram.compact(usize::MAX);
    histogram
}

fn show_samples(samples: &[(Labels, SampleValue)]) -> String {
    let show = |(labels, value): &(Labels, SampleValue)| match value {
        SampleValue::Float(value) => format!("{labels} {value:?}"),
        SampleValue::Histogram(histogram) => {
            format!("{labels} {histogram} (schema {}, {:?})", histogram.schema, histogram.counter_reset_hint)
        }
    };
    if samples.is_empty() { "nothing".to_owned() } else { samples.iter().map(show).collect::<Vec<_>>().join(", ") }
}
