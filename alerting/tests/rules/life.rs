//! The lifecycle of alerts and recorded series, evaluation by evaluation.

use alerting::rules::{Alert, AlertState, GroupState, Iteration, OutgoingAlert};
use model::labels::Labels;
use model::sample::STALE_MARKER;
use promql::value::Value;

use crate::world::{World, groups};

const START_MS: i64 = 1_700_000_000_000;
const MINUTE_MS: i64 = 60_000;

/// A world with one group, evaluated every minute while `probe` has a value.
struct Course {
    world: World,
}

impl Course {
    fn new(rules: &str) -> Course {
        Course { world: World::new(&format!("groups: [{{name: g, interval: 1m, {rules}}}]"), START_MS) }
    }

    /// Sets the values of `probe` by its label `i` (`None` ends a series), and evaluates; then a minute passes. Returns what was sent.
    fn step(&mut self, values: &[(&str, Option<f64>)]) -> Vec<OutgoingAlert> {
        for (name, value) in values {
            self.world.write(&Labels::from_pairs([("__name__", "probe"), ("i", name)]), value.unwrap_or(STALE_MARKER));
        }
        self.world.sent.clear();
        self.world.evaluate_now();
        self.world.now_ms += MINUTE_MS;
        self.world.sent.drain(..).map(|(_, alert)| alert).collect()
    }

    fn alerts(&self) -> &[Alert] {
        &self.world.states[0].rules[0].alerts
    }

    fn states(&self) -> Vec<AlertState> {
        self.alerts().iter().map(|alert| alert.state).collect()
    }

    fn error(&self) -> Option<&str> {
        self.world.states[0].rules[0].error.as_deref()
    }

    fn reload(&mut self, rules: &str) {
        let new = groups(&format!("groups: [{{name: g, interval: 1m, {rules}}}]"));
        let state = std::mem::take(&mut self.world.states[0]);
        self.world.states[0] = state.take_over(&self.world.groups[0], &new[0]);
        self.world.groups = new;
    }
}

const UP: [(&str, Option<f64>); 1] = [("a", Some(20.0))];
const DOWN: [(&str, Option<f64>); 1] = [("a", Some(5.0))];

#[test]
fn only_a_rule_chooses_whom_its_alerts_notify() {
    for (labels, expected) in [("{}", None), ("{__notify__: ops}", Some("ops"))] {
        let mut course = Course::new(&format!("rules: [{{alert: A, expr: probe > 10, labels: {labels}}}]"));
        course.world.write(&Labels::from_pairs([("__name__", "probe"), ("__notify__", "http://inner.test/")]), 20.0);
        assert_eq!(course.step(&[])[0].labels.find("__notify__"), expected);
    }
}

#[test]
fn stale_markers_that_were_not_written_come_with_the_next_evaluation() {
    let mut course = Course::new("rules: [{record: high, expr: probe > 10}]");
    course.step(&[("a", Some(20.0)), ("b", Some(20.0))]);
    // Both series vanish, and the write fails.
    let World { groups, states, now_ms, external_labels, .. } = &mut course.world;
    let iteration = Iteration::of(&groups[0], *now_ms, external_labels, "");
    let step = groups[0].rules[0].step(states[0].take_rule(0), Ok(Value::Vector(Vec::new())), &iteration);
    states[0].put_rule(0, step.state);
    states[0].keep_stale_markers(&step.samples);
    // One of them is back.
    course.step(&[("a", None), ("b", Some(30.0))]);
    assert_eq!(course.world.query("high").into_iter().map(|(_, value)| value).collect::<Vec<_>>(), [30.0]);
}

#[test]
fn a_for_below_the_interval_fires_at_the_second_evaluation() {
    let mut course = Course::new("rules: [{alert: A, expr: probe > 10, for: 1s}]");
    assert_eq!(course.step(&UP), []);
    assert_eq!(course.states(), [AlertState::Pending]);
    let sent = course.step(&UP);
    assert_eq!((sent.len(), sent[0].starts_ms, sent[0].ends_ms), (1, START_MS + MINUTE_MS, START_MS + 5 * MINUTE_MS));
    assert_eq!(sent[0].generator_url, "http://tern.test/graph?g0.expr=probe+%3E+10&g0.tab=1");
}

#[test]
fn a_pending_alert_that_ends_is_forgotten() {
    let mut course = Course::new("rules: [{alert: A, expr: probe > 10, for: 5m}]");
    course.step(&UP);
    assert_eq!(course.world.query("ALERTS").len(), 1);
    assert_eq!(course.step(&DOWN), []);
    assert_eq!(course.states(), []);
    assert!(course.world.query("{__name__=~'ALERTS.*'}").is_empty());
}

#[test]
fn the_end_is_told_each_second_minute_for_a_quarter_of_an_hour() {
    let mut course = Course::new("rules: [{alert: A, expr: probe > 10}]");
    assert_eq!(course.step(&UP).len(), 1);
    // Sixty seconds are not more than the resend delay of a minute.
    assert_eq!(course.step(&UP).len(), 0);
    assert_eq!(course.step(&UP).len(), 1);
    let resolved_ms = course.world.now_ms;
    let ends: Vec<usize> = (0..20)
        .map(|_| {
            let sent = course.step(&DOWN);
            assert!(sent.iter().all(|alert| (alert.starts_ms, alert.ends_ms) == (START_MS, resolved_ms)));
            sent.len()
        })
        .collect();
    assert_eq!(ends, [1, 0, 1, 0, 1, 0, 1, 0, 1, 0, 1, 0, 1, 0, 1, 0, 0, 0, 0, 0]);
    assert_eq!(course.states(), []);
}

#[test]
fn an_alert_that_comes_back_is_a_new_one() {
    let mut course = Course::new("rules: [{alert: A, expr: probe > 10}]");
    course.step(&UP);
    course.step(&DOWN);
    assert_eq!(course.states(), [AlertState::Inactive]);
    let sent = course.step(&UP);
    assert_eq!((sent.len(), sent[0].starts_ms), (1, START_MS + 2 * MINUTE_MS));
    assert_eq!(course.alerts()[0].resolved_ms, None);
}

#[test]
fn keep_firing_for_bridges_gaps() {
    let mut course = Course::new("rules: [{alert: A, expr: probe > 10, keep_firing_for: 3m}]");
    course.step(&UP);
    course.step(&DOWN);
    assert_eq!(course.alerts()[0].keep_firing_since_ms, Some(START_MS + MINUTE_MS));
    course.step(&UP);
    assert_eq!(course.alerts()[0].keep_firing_since_ms, None);
    let states: Vec<AlertState> = (0..4).flat_map(|_| (course.step(&DOWN), course.states()).1).collect();
    assert_eq!(states, [AlertState::Firing, AlertState::Firing, AlertState::Firing, AlertState::Inactive]);
}

#[test]
fn a_longer_for_makes_a_firing_alert_wait_again() {
    let mut course = Course::new("rules: [{alert: A, expr: probe > 10}]");
    course.step(&UP);
    course.reload("rules: [{record: x, expr: 1}, {alert: A, expr: probe > 10, for: 3m}]");
    course.step(&UP);
    let alert = &course.world.states[0].rules[1].alerts[0];
    assert_eq!((alert.state, alert.active_ms, alert.fired_ms), (AlertState::Pending, START_MS, None));
    let states: Vec<String> = course.world.query("ALERTS").iter().map(|(labels, _)| labels.get("alertstate").to_owned()).collect();
    assert_eq!(states, ["pending"]);
    course.step(&UP);
    assert_eq!(course.step(&UP).len(), 1);
}

#[test]
fn a_failing_query_changes_nothing() {
    let mut course = Course::new("rules: [{alert: A, expr: probe > on() group_left() (other > 1 or vector(10)), for: 1m}]");
    course.step(&UP);
    for name in ["x", "y"] {
        course.world.write(&Labels::from_pairs([("__name__", "other"), ("o", name)]), 5.0);
    }
    assert_eq!(course.step(&DOWN), []);
    assert_eq!(course.states(), [AlertState::Pending]);
    assert!(course.error().unwrap().contains("many-to-many"), "{:?}", course.error());
    assert_eq!(course.world.get("/api/v1/rules")["rules"][0]["health"], "err");
}

#[test]
fn a_firing_alert_does_not_expire_while_its_query_fails() {
    let mut course = Course::new("rules: [{alert: A, expr: probe > on() group_left() (other > 1 or vector(10))}]");
    let mut ends_ms = course.step(&UP)[0].ends_ms;
    for _ in 0..10 {
        for name in ["x", "y"] {
            course.world.write(&Labels::from_pairs([("__name__", "other"), ("o", name)]), 5.0);
        }
        ends_ms = course.step(&UP).first().map_or(ends_ms, |alert| alert.ends_ms);
        assert!(course.error().is_some() && ends_ms > course.world.now_ms);
    }
}

#[test]
fn beyond_the_limit_only_new_alerts_are_refused() {
    let mut course = Course::new("limit: 2, rules: [{alert: A, expr: probe > 10}]");
    course.step(&[("b", Some(20.0)), ("c", Some(20.0))]);
    assert_eq!((course.alerts().len(), course.error()), (2, None));
    course.step(&[("a", Some(20.0)), ("b", Some(20.0)), ("c", Some(20.0))]);
    assert_eq!(course.error(), Some("exceeded limit of 2 with 3 alerts"));
    let kept: Vec<&str> = course.alerts().iter().map(|alert| alert.labels.get("i")).collect();
    assert_eq!(kept, ["b", "c"]);
    course.step(&[("b", Some(5.0)), ("c", Some(20.0))]);
    assert_eq!(course.error(), None);
}

#[test]
fn equal_label_sets_are_an_error_and_one_alert() {
    let mut course = Course::new("rules: [{alert: A, expr: probe > 10, labels: {i: same}}, {record: r, expr: probe, labels: {i: ''}}]");
    course.step(&[("a", Some(20.0)), ("b", Some(20.0))]);
    assert_eq!(course.error(), Some("vector contains metrics with the same labelset after applying alert labels"));
    assert_eq!(course.states(), [AlertState::Firing]);
    let record = course.world.states[0].rules[1].error.as_deref();
    assert_eq!(record, Some("vector contains metrics with the same labelset after applying rule labels"));
    assert!(course.world.query("r").is_empty());
}

#[test]
fn labels_and_annotations_are_templates() {
    let rules = "labels: {team: a, severity: low}, rules: [{alert: A, expr: probe, labels: {severity: '{{ if gt $value 10.0 }}page{{ end }}', i: ''}, \
                 annotations: {text: '{{ $labels.i }} {{ $labels.__name__ }} {{ $value }}', bad: '{{ first (query \"none\") }}'}}]";
    let mut course = Course::new(rules);
    course.world.external_labels = [("dc", "eu"), ("team", "b")].map(|(name, text)| (name.to_owned(), text.to_owned())).into();
    let sent = course.step(&UP).remove(0);
    let labels: Vec<(&str, &str)> = sent.labels.iter().collect();
    assert_eq!(labels, [("alertname", "A"), ("dc", "eu"), ("severity", "page"), ("team", "a")]);
    assert_eq!(sent.annotations.get("text"), "a probe 20");
    let failure = "<error expanding template: bad:1:4: error calling first: first() called on vector with no elements>";
    assert_eq!(sent.annotations.get("bad"), failure);
}

#[test]
fn records_have_names_labels_offsets_and_ends() {
    let mut course = Course::new("query_offset: 2m, rules: [{record: r, expr: probe, labels: {by: rule}}, {record: one, expr: 1}]");
    let both = [("a", Some(1.0)), ("b", Some(2.0))];
    course.step(&both);
    assert_eq!(course.world.query("r").len(), 0);
    course.step(&both);
    course.step(&both);
    course.world.now_ms -= MINUTE_MS;
    let times: Vec<f64> = course.world.query("timestamp(r) - time()").iter().map(|(_, value)| *value).collect();
    assert_eq!(times, [-120.0, -120.0]);
    course.world.now_ms += MINUTE_MS;
    course.step(&[("a", None), ("b", Some(2.0))]);
    course.step(&[("b", Some(2.0))]);
    course.step(&[("b", Some(2.0))]);
    course.world.now_ms -= 3 * MINUTE_MS;
    let left: Vec<String> = course.world.query("r").iter().map(|(labels, _)| labels.get("i").to_owned()).collect();
    assert_eq!(left, ["b"]);
}

#[test]
fn series_of_rules_that_are_gone_end_at_the_next_iteration() {
    let mut course = Course::new("rules: [{record: r, expr: probe}, {record: r, expr: probe, labels: {x: y}}, {alert: A, expr: probe}]");
    course.step(&UP);
    assert_eq!(course.world.query("{__name__=~'r|ALERTS.*'}").len(), 4);
    course.reload("rules: [{record: r, expr: probe, labels: {x: y}}]");
    course.step(&UP);
    let left = course.world.query("{__name__=~'r|ALERTS.*'}");
    assert_eq!((left.len(), left[0].0.get("x")), (1, "y"));
}

#[test]
fn a_clock_that_was_ahead_holds_nothing_up() {
    const AHEAD_MS: i64 = 3 * 24 * 60 * MINUTE_MS;
    let mut course = Course::new("rules: [{alert: A, expr: vector(1), for: 2m}]");
    course.world.now_ms += AHEAD_MS;
    (0..3).for_each(|_| drop(course.step(&[])));
    assert_eq!(course.states(), [AlertState::Firing]);
    course.world.now_ms -= AHEAD_MS;

    let (schedule, now_ms) = (course.world.groups[0].schedule(), course.world.now_ms);
    let state = &mut course.world.states[0];
    let due = |state: &GroupState| schedule.due_after(state.done_ms.unwrap_or(0), now_ms).newest;
    assert_eq!(due(state), None);
    assert!(state.follow_clock_back(&schedule, now_ms) && !state.follow_clock_back(&schedule, now_ms));
    assert_eq!(due(state), Some(schedule.at_or_before(now_ms)));
    assert_eq!(course.step(&[]).len(), 1, "it still fires, and is told again by the time that is right");
}

/// An alert that ended before it started was rejected by the alert manager, so its resolution was never sent (seed 7304).
#[test]
fn what_ended_while_the_clock_ran_too_fast_ended_after_it_began() {
    let mut course = Course::new("rules: [{alert: A, expr: probe > 10}]");
    course.step(&UP);
    course.world.now_ms += 10 * MINUTE_MS;
    (0..9).for_each(|_| drop(course.step(&DOWN)));
    course.world.now_ms = START_MS + 5 * MINUTE_MS;

    let schedule = course.world.groups[0].schedule();
    assert!(course.world.states[0].follow_clock_back(&schedule, START_MS + 5 * MINUTE_MS));
    let sent = course.step(&[]);
    assert_eq!((sent.len(), sent[0].starts_ms), (1, START_MS));
    assert!((START_MS..START_MS + 5 * MINUTE_MS).contains(&sent[0].ends_ms), "{}", sent[0].ends_ms - START_MS);
}
