//! A short rule cannot make a large state.

use std::cell::Cell;

use alerting::rules::{Iteration, ReadOptions, RuleState, Step, read_group};
use model::labels::Labels;
use model::sample::SampleValue;
use promql::value::{Sample, Value};

use crate::world::groups;

/// Evaluates a rule over so many series, and returns how many bytes it asked for.
fn evaluate(rule: &str, state: RuleState, series: std::ops::Range<usize>, bytes_max: usize) -> (Step, usize) {
    let group = groups(&format!("groups: [{{name: g, rules: [{rule}]}}]")).remove(0);
    let sample =
        |number: usize| Sample { labels: Labels::from_pairs([("n", number.to_string())]), time_ms: 0, value: SampleValue::Float(1.0) };
    let (external_labels, taken) = (Default::default(), Cell::new(0));
    let reserve = |bytes: usize| if taken.replace(taken.get() + bytes) > bytes_max { Err("no room".to_owned()) } else { Ok(()) };
    let iteration = Iteration { reserve: Some(&reserve), ..Iteration::of(&group, 0, &external_labels, "") };
    (group.rules[0].step(state, Ok(Value::Vector(series.map(sample).collect())), &iteration), taken.get())
}

#[test]
fn what_a_rule_adds_to_every_series_is_asked_for() {
    let long = "a".repeat(10_000);
    for rule in [
        r#"{alert: A, expr: m, annotations: {a: '{{ printf "%10000s" "" }}'}}"#.to_owned(),
        format!("{{alert: A, expr: m, labels: {{a: {long}}}}}"),
        format!("{{alert: {long}, expr: m}}"),
        format!("{{alert: A, expr: {long}}}"),
        format!("{{record: r, expr: m, labels: {{a: {long}}}}}"),
    ] {
        let (small, _) = evaluate(&rule, RuleState::default(), 0..3, 1 << 20);
        assert_eq!(small.state.error, None, "{rule:.50}");
        let (large, taken) = evaluate(&rule, small.state.clone(), 0..1000, 1 << 20);
        assert!(large.has_failed && taken < 2 << 20, "{rule:.50}");
        assert_eq!((large.state.error.as_deref(), large.state.alerts), (Some("no room"), small.state.alerts), "{rule:.50}");
    }
}

#[test]
fn alerts_that_are_over_count_while_they_are_kept() {
    let rule = format!("{{alert: A, expr: m, annotations: {{a: {}}}}}", "a".repeat(100_000));
    let (first, _) = evaluate(&rule, RuleState::default(), 0..400, usize::MAX);
    assert_eq!(first.state.error, None);
    let (second, _) = evaluate(&rule, first.state, 400..800, usize::MAX);
    assert!(second.state.error.is_some_and(|error| error.contains("more than 64 MiB")));
}

#[test]
fn short_annotations_count_as_much_in_alerts_that_are_kept() {
    let annotations = (0..1000).map(|number| format!("a{number}: a")).collect::<Vec<_>>().join(", ");
    for hold in ["0s", "1h"] {
        let rule = format!("{{alert: A, expr: m, keep_firing_for: {hold}, annotations: {{{annotations}}}}}");
        let (firing, of_firing) = evaluate(&rule, RuleState::default(), 0..1, usize::MAX);
        let (kept, of_kept) = evaluate(&rule, firing.state, 0..0, usize::MAX);
        assert_eq!(kept.state.alerts.len(), 1, "{hold}");
        assert!(of_firing > 256_000 && of_kept > 256_000, "{hold}: {of_firing} and {of_kept} bytes");
    }
}

#[test]
fn long_labels_of_a_group_are_not_copied_for_thousands_of_rules() {
    let group = format!("{{name: g, labels: {{a: {}}}, rules: [{}]}}", "a".repeat(100_000), "{record: r, expr: m},".repeat(1000));
    assert!(read_group(&group, &ReadOptions::default()).is_err_and(|problems| problems[0].cause.contains("split the group")));
}

#[test]
fn a_long_name_is_not_copied_for_hundreds_of_errors() {
    let labels: Vec<String> = (0..500).map(|number| format!("l{number}: '{{{{'")).collect();
    let group = format!("{{name: g, rules: [{{alert: {}, expr: m, labels: {{{}}}}}]}}", "a".repeat(100_000), labels.join(", "));
    assert!(read_group(&group, &ReadOptions::default()).is_err_and(|problems| problems.len() <= 10));
}
