//! Recording rules: write the result under a new name, and stale markers for series that have vanished.

use model::labels::{Label, Labels, METRIC_NAME};
use model::sample::SampleValue;
use promql::value::Sample;

use super::group::Rule;
use super::state::RuleState;
use super::step::{Iteration, Step, stale_markers};

pub(super) fn step(rule: &Rule, state: &RuleState, vector: Vec<Sample>, iteration: &Iteration<'_>) -> Result<Step, String> {
    let time_ms = iteration.query_time_ms();
    let rule_labels = rule.definition.labels.iter().map(|(name, text)| Label::new(name, text));
    let given: Vec<Label> = [Label::new(METRIC_NAME, rule.definition.name.as_str())].into_iter().chain(rule_labels).collect();
    let recorded = |sample: Sample| {
        let buckets = if let SampleValue::Histogram(histogram) = &sample.value { histogram.memory_bytes() } else { 0 };
        iteration.take_memory(buckets + sample.labels.iter().chain(&given).map(label_bytes).sum::<usize>())?;
        Ok(Sample { labels: sample.labels.with_all(given.iter().cloned()), time_ms, value: sample.value })
    };
    let samples = vector.into_iter().map(recorded).collect::<Result<Vec<Sample>, String>>()?;
    let mut series: Vec<Labels> = samples.iter().map(|sample| sample.labels.clone()).collect();
    series.sort();
    if series.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err("vector contains metrics with the same labelset after applying rule labels".to_owned());
    }
    if iteration.limit > 0 && series.len() > iteration.limit {
        return Err(format!("exceeded limit of {} with {} series", iteration.limit, series.len()));
    }
    let gone = state.series.iter().flatten().filter(|old| series.binary_search(old).is_err()).cloned();
    let samples = samples.into_iter().chain(stale_markers(gone, time_ms)).collect();
    Ok(Step { state: RuleState { series: Some(series), ..RuleState::default() }, samples, ..Step::default() })
}

/// Short strings are shared among series. Long ones are charged to each series, because each is written with all its labels.
fn label_bytes(label: &Label) -> usize {
    size_of::<Label>().max(label.name.len() + label.value.len())
}
