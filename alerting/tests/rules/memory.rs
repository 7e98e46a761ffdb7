//! A short rule cannot make a large state.

use std::cell::Cell;

use alerting::rules::{Iteration, ReadOptions, RuleState, Step, read_group};
use model::labels::Labels;
use model::sample::SampleValue;
use promql::value::{Sample, Value};

use crate::world::groups;

/// Evaluates a rule over so many series, and returns how many bytes it asked for.
fn evaluate(rule: &str, state: RuleState, series: std::ops::Range<usize>, bytes_max: usize) -> (Step, usize) {
    evaluate_series(rule, state, series.map(|number| Labels::from_pairs([("n", number.to_string())])), bytes_max)
}

fn evaluate_series(rule: &str, state: RuleState, series: impl Iterator<Item = Labels>, bytes_max: usize) -> (Step, usize) {
    let group = groups(&format!("groups: [{{name: g, rules: [{rule}]}}]")).remove(0);
    let sample = |labels| Sample { labels, time_ms: 0, value: SampleValue::Float(1.0) };
    let (external_labels, taken) = (Default::default(), Cell::new(0));
    let reserve = |bytes: usize| (taken.get() + bytes <= bytes_max).then(|| taken.set(taken.get() + bytes)).ok_or("no room".to_owned());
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
        let (large, _) = evaluate(&rule, small.state.clone(), 0..1000, 1 << 20);
        assert!(large.state.error.is_some_and(|error| error.ends_with("no room")), "{rule:.50}");
        assert_eq!((large.state.alerts, large.state_bytes), (small.state.alerts, small.state_bytes), "{rule:.50}");
    }
}

#[test]
fn a_target_with_too_many_alerts_leaves_those_of_others_as_they_would_be() {
    let rule = "{alert: A, expr: m, labels: {of: '{{ $labels.instance }}'}}";
    let of_target = |instance: &str, number: usize| Labels::from_pairs([("instance", instance), ("n", &number.to_string())]);
    let (first, _) = evaluate_series(rule, RuleState::default(), ["ends", "lasts"].into_iter().map(|name| of_target(name, 0)), 1 << 20);
    let series = (0..5000).map(|number| of_target("heavy", number)).chain(["lasts", "new"].map(|name| of_target(name, 0)));
    let (second, _) = evaluate_series(rule, first.state, series, 1 << 20);
    let states = Vec::from_iter(second.state.alerts.iter().map(|alert| (alert.labels.get("of"), alert.is_active())));
    assert_eq!(states, [("ends", false), ("lasts", true), ("new", true)]);
    assert_eq!(second.state.error.as_deref(), Some("new alerts are left out: no room"));
}

#[test]
fn a_target_with_few_large_alerts_or_a_namespace_with_many_leaves_room_for_others() {
    for (name, count, length) in [("instance", 50, 10_000), ("namespace", 5000, 1)] {
        let heavy = (0..count).map(|number| Labels::from_pairs([(name, "heavy"), ("n", &format!("{number:0length$}"))]));
        let series = heavy.chain([Labels::from_pairs([(name, "light")])]);
        let (step, _) = evaluate_series("{alert: A, expr: m}", RuleState::default(), series, 1 << 20);
        assert_eq!(Vec::from_iter(step.state.alerts.iter().map(|alert| alert.labels.get(name))), ["light"]);
    }
}

#[test]
fn a_target_that_adds_alerts_one_by_one_leaves_room_for_others() {
    let labels = |instance: &str, number: usize| Labels::from_pairs([("instance", instance), ("n", &format!("{number:01000}"))]);
    let mut state = RuleState::default();
    for count in 1..300 {
        state = evaluate_series("{alert: A, expr: m}", state, (0..count).map(|number| labels("heavy", number)), 1 << 20).0.state;
    }
    assert!(state.error.is_some());
    // Its resolved alerts are kept for a while, and count too.
    let (step, _) = evaluate_series("{alert: A, expr: m}", state, [labels("light", 0)].into_iter(), 1 << 20);
    assert!(step.state.alerts.iter().any(|alert| alert.labels.get("instance") == "light"));
}

#[test]
fn the_room_for_small_targets_is_kept_between_evaluations() {
    let heavy = || (0..1000).map(|number| Labels::from_pairs([("instance", "heavy"), ("n", &number.to_string())]));
    let (first, _) = evaluate_series("{alert: A, expr: m}", RuleState::default(), heavy(), usize::MAX);
    let series = heavy().chain([Labels::from_pairs([("instance", "light")])]);
    let (second, _) = evaluate_series("{alert: A, expr: m}", first.state, series, first.state_bytes.unwrap());
    assert_eq!((second.state.alerts.len(), second.state.error), (1001, None));
}

#[test]
fn an_outage_that_is_too_large_for_the_memory_gives_some_alerts() {
    let mut state = RuleState::default();
    for _ in 0..3 {
        state = evaluate("{alert: A, expr: m}", state, 0..5000, 1 << 20).0.state;
        assert_eq!((state.alerts.len(), state.error.as_deref()), (10, Some("new alerts are left out: no room")));
    }
}

#[test]
fn no_alert_resolves_while_series_are_left_out() {
    let (first, _) = evaluate("{alert: A, expr: m}", RuleState::default(), 0..1, usize::MAX);
    let (group, external_labels) = (groups("groups: [{name: g, rules: [{alert: A, expr: m}]}]").remove(0), Default::default());
    let iteration = Iteration { series_left_out: Some("no room"), ..Iteration::of(&group, 1000, &external_labels, "") };
    let new = Sample { labels: Labels::default(), time_ms: 0, value: SampleValue::Float(1.0) };
    let state = group.rules[0].step(first.state, Ok(Value::Vector(vec![new])), &iteration).state;
    assert_eq!(Vec::from_iter(state.alerts.iter().map(|alert| alert.state.name())), ["firing"; 2]);
    assert!(state.error.is_some_and(|error| error.ends_with("no room")));
}

#[test]
fn alerts_last_and_resolve_without_any_memory() {
    let rule = "{alert: A, expr: m, labels: {of: '{{ $labels.n }}'}, annotations: {a: b}}";
    let (first, _) = evaluate(rule, RuleState::default(), 0..2, usize::MAX);
    let (second, _) = evaluate(rule, first.state, 1..3, 0);
    let states = Vec::from_iter(second.state.alerts.iter().map(|alert| (alert.labels.get("of"), alert.is_active())));
    assert_eq!(states, [("0", false), ("1", true)]);
}

#[test]
fn a_long_expression_is_not_copied_for_known_alerts_without_memory() {
    let (mut first, _) = evaluate("{alert: A, expr: m}", RuleState::default(), 0..100, usize::MAX);
    first.state.alerts.iter_mut().for_each(|alert| alert.sent_ms = None);
    let edited = format!("{{alert: A, expr: {}}}", "m".repeat(10_000));
    for (bytes_max, has_links) in [(usize::MAX, true), (1 << 20, false)] {
        let (step, _) = evaluate(&edited, first.state.clone(), 0..100, bytes_max);
        assert_eq!(Vec::from_iter(step.alerts.iter().map(|alert| !alert.generator_url.is_empty())), [has_links; 100]);
    }
    let (group, external_labels) = (groups(&format!("groups: [{{name: g, rules: [{edited}]}}]")).remove(0), Default::default());
    let failed = group.rules[0].step(first.state, Err("no quorum".to_owned()), &Iteration::of(&group, 0, &external_labels, ""));
    assert_eq!(Vec::from_iter(failed.alerts.iter().map(|alert| alert.generator_url.len())), [0; 100]);
}

#[test]
fn long_names_of_jobs_are_not_pasted_into_queries() {
    let rule = "{alert: A, expr: m, keep_firing_unscraped_for: 1h}";
    let series = (0..100).map(|number| Labels::from_pairs([("job", format!("{number:01000}"))]));
    let (first, _) = evaluate_series(rule, RuleState::default(), series, usize::MAX);
    let (group, external_labels) = (groups(&format!("groups: [{{name: g, rules: [{rule}]}}]")).remove(0), Default::default());
    let longest = Cell::new(0);
    let query = |text: &str| {
        longest.set(longest.get().max(text.len()));
        Ok(Vec::new())
    };
    let iteration = Iteration { query: Some(&query), ..Iteration::of(&group, 1000, &external_labels, "") };
    assert_eq!(group.rules[0].step(first.state, Ok(Value::Vector(Vec::new())), &iteration).state.error, None);
    assert!((1..1000).contains(&longest.get()), "{} bytes", longest.get());
}

#[test]
fn alerts_that_are_over_count_while_they_are_kept() {
    let rule = format!("{{alert: A, expr: m, annotations: {{a: {}}}}}", "a".repeat(100_000));
    let (first, _) = evaluate(&rule, RuleState::default(), 0..400, usize::MAX);
    assert_eq!(first.state.error, None);
    let (second, _) = evaluate(&rule, first.state, 400..800, usize::MAX);
    assert!(second.state.error.is_some_and(|error| error.contains("limit of 64 MiB")));
}

#[test]
fn labels_count_as_they_are_stored() {
    let series = (0..12).map(|number| Labels::from_pairs([("n", number.to_string()), ("escaped", "\u{1}".repeat(1 << 20))]));
    let (step, _) = evaluate_series("{alert: A, expr: m}", RuleState::default(), series, usize::MAX);
    assert!(step.state.error.is_some_and(|error| error.contains("limit of 64 MiB")));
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

#[test]
fn alerts_fire_when_the_queries_of_their_annotations_run_out_of_time() {
    let rule = r#"{alert: A, expr: m, annotations: {a: '{{ query "q" | len }}', b: '{{ $labels.instance }}'}}"#;
    let (group, external_labels) = (groups(&format!("groups: [{{name: g, rules: [{rule}]}}]")).remove(0), Default::default());
    let evaluate = |state, instances: &[&str], queries_max: usize| {
        let asked = Cell::new(0);
        let (query, has_no_time) = (|_: &str| (asked.update(|asked| asked + 1), Ok(Vec::new())).1, || asked.get() >= queries_max);
        let base = Iteration::of(&group, 0, &external_labels, "");
        let iteration = Iteration { query: Some(&query), has_no_time_for_queries: Some(&has_no_time), ..base };
        let sample =
            |instance: &&str| Sample { labels: Labels::from_pairs([("instance", *instance)]), time_ms: 0, value: SampleValue::Float(1.0) };
        group.rules[0].step(state, Ok(Value::Vector(instances.iter().map(sample).collect())), &iteration).state
    };
    let first = evaluate(RuleState::default(), &["known"], 9);
    assert_eq!(first.error, None);
    let second = evaluate(first, &["early", "known", "late"], 1);
    let texts = |name| Vec::from_iter(second.alerts.iter().map(|alert| alert.annotations.get(name)));
    assert_eq!(texts("b"), ["early", "known", "late"]);
    assert!(texts("a")[..2] == ["0", "0"] && texts("a")[2].contains("were skipped"), "{:?}", texts("a"));
    assert!(second.error.is_some_and(|error| error.contains("were skipped")));
}

#[test]
fn one_template_with_many_queries_stops_when_their_time_is_up() {
    for place in ["labels", "annotations"] {
        let rule = format!("{{alert: A, expr: m, {place}: {{a: '{}'}}}}", r#"{{ query "q" | len }}"#.repeat(50));
        let (group, external_labels) = (groups(&format!("groups: [{{name: g, rules: [{rule}]}}]")).remove(0), Default::default());
        let asked = Cell::new(0);
        let (query, has_no_time) = (|_: &str| (asked.update(|asked| asked + 1), Ok(Vec::new())).1, || asked.get() >= 3);
        let base = Iteration::of(&group, 0, &external_labels, "");
        let iteration = Iteration { query: Some(&query), has_no_time_for_queries: Some(&has_no_time), ..base };
        let sample = Sample { labels: Labels::default(), time_ms: 0, value: SampleValue::Float(1.0) };
        let state = group.rules[0].step(RuleState::default(), Ok(Value::Vector(vec![sample])), &iteration).state;
        assert_eq!((asked.get(), state.alerts.len()), (3, usize::from(place == "annotations")));
        assert!(state.error.is_some_and(|error| error.contains("were skipped")));
    }
}

#[test]
fn alerts_fire_when_the_queries_of_their_labels_run_out_of_time() {
    let rule = r#"{alert: A, expr: m, labels: {a: '{{ query "q" | len }}'}}"#;
    let (group, external_labels) = (groups(&format!("groups: [{{name: g, rules: [{rule}]}}]")).remove(0), Default::default());
    let evaluate = |state, instances: &[&str], queries_max: usize| {
        let asked = Cell::new(0);
        let (query, has_no_time) = (|_: &str| (asked.update(|asked| asked + 1), Ok(Vec::new())).1, || asked.get() >= queries_max);
        let base = Iteration::of(&group, 0, &external_labels, "");
        let iteration = Iteration { query: Some(&query), has_no_time_for_queries: Some(&has_no_time), ..base };
        let sample =
            |instance: &&str| Sample { labels: Labels::from_pairs([("instance", *instance)]), time_ms: 0, value: SampleValue::Float(1.0) };
        group.rules[0].step(state, Ok(Value::Vector(instances.iter().map(sample).collect())), &iteration).state
    };
    let state = evaluate(evaluate(RuleState::default(), &["known"], 9), &["early", "known", "late"], 1);
    let alerts = Vec::from_iter(state.alerts.iter().map(|alert| (alert.labels.get("instance"), alert.labels.get("a"), alert.state.name())));
    assert_eq!(alerts, [("early", "0", "firing"), ("known", "0", "firing")]);
    assert!(state.error.is_some_and(|error| error.contains("were skipped")));
}
