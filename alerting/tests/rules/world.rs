//! A server with one rule file, a simulated clock and a database in memory.

use alerting::rules::testing::{Evaluate, MemoryDatabase};
use alerting::rules::{
    Group, GroupDefaults, GroupState, Iteration, OutgoingAlert, ReadOptions, Rule, RuleState, alert_json, read_file, rule_json,
    template_samples,
};
use model::labels::{LabelSet, Labels};
use model::sample::SampleValue;
use promql::parser::{ParserOptions, parse};
use promql::value::{Sample, Value as Answer};
use serde_json::{Value, json};

/// Rules, their state, the samples, and the alerts sent to the alert manager.
pub struct World {
    started_ms: i64,
    pub now_ms: i64,
    pub groups: Vec<Group>,
    pub states: Vec<GroupState>,
    pub database: MemoryDatabase,
    pub external_labels: LabelSet,
    /// With the time at which each was sent.
    pub sent: Vec<(i64, OutgoingAlert)>,
}

pub fn groups(rules: &str) -> Vec<Group> {
    let file = read_file(rules, &ReadOptions::default()).unwrap_or_else(|problems| panic!("{}", problems[0]));
    file.groups.iter().map(|group| Group::new("rules.yml", group, &GroupDefaults::default()).unwrap()).collect()
}

impl World {
    pub fn new(rules: &str, now_ms: i64) -> World {
        let groups = groups(rules);
        let states = vec![GroupState::default(); groups.len()];
        World {
            started_ms: now_ms,
            now_ms,
            groups,
            states,
            database: MemoryDatabase::new(60_000),
            external_labels: LabelSet::new(),
            sent: Vec::new(),
        }
    }

    pub fn write(&mut self, labels: &Labels, value: f64) {
        let sample = Sample { labels: labels.clone(), time_ms: self.now_ms, value: SampleValue::Float(value) };
        self.database.write(vec![sample]);
    }

    /// Evaluates the groups that have an iteration since the last tick.
    pub fn tick(&mut self) {
        for index in 0..self.groups.len() {
            let eval_ms = self.groups[index].schedule().at_or_before(self.now_ms);
            if eval_ms >= self.started_ms && self.states[index].done_ms != Some(eval_ms) {
                self.evaluate(index, eval_ms);
            }
        }
    }

    /// Evaluates the first group now, whatever its iterations.
    pub fn evaluate_now(&mut self) {
        self.evaluate(0, self.now_ms);
    }

    fn evaluate(&mut self, index: usize, time_ms: i64) {
        let (group, state) = (&self.groups[index], &mut self.states[index]);
        state.end_absence(time_ms, group.interval_ms);
        for (index, rule) in group.rules.iter().enumerate() {
            let database = &self.database;
            let query = |expr: &str| template_samples(database.query(&parse(expr, ParserOptions::default()).unwrap(), time_ms)?);
            let is_settling = state.is_settling(time_ms);
            let iteration =
                Iteration { query: Some(&query), is_settling, ..Iteration::of(group, time_ms, &self.external_labels, "http://tern.test") };
            let answer = database.query(&rule.expr, iteration.query_time_ms());
            let step = rule.step(state.take_rule(index), answer, &iteration);
            state.put_rule(index, step.state);
            self.sent.extend(step.alerts.into_iter().map(|alert| (time_ms, alert)));
            self.database.write(step.samples);
        }
        self.database.write(state.finish_iteration(group, time_ms, true));
    }

    /// The answer of an API call, as far as the scenarios need it.
    pub fn get(&self, path: &str) -> Value {
        if let Some(query) = path.strip_prefix("/api/v1/query?query=") {
            let result: Vec<Value> = self.query(query).iter().map(|(labels, _)| json!({"metric": labels})).collect();
            return json!({"status": "success", "data": {"result": result}});
        }
        let rules = self.groups.iter().zip(&self.states).flat_map(|(group, state)| group.rules.iter().zip(&state.rules));
        match path {
            "/api/v1/alerts" => {
                let alerts = rules.flat_map(|(_, state)| &state.alerts).filter(|alert| alert.is_active());
                json!({"status": "success", "data": {"alerts": alerts.map(alert_json).collect::<Vec<_>>()}})
            }
            "/api/v1/rules" => json!({"rules": rules.map(|(rule, state)| rule_with_alerts(rule, state)).collect::<Vec<_>>()}),
            _ => panic!("no such call: {path}"),
        }
    }

    /// Labels and numbers of a query's answer now.
    pub fn query(&self, query: &str) -> Vec<(LabelSet, f64)> {
        let expr = parse(query, ParserOptions::default()).unwrap();
        let Ok(Answer::Vector(samples)) = self.database.query(&expr, self.now_ms) else { panic!("no vector: {query}") };
        samples.iter().map(|sample| (sample.labels.pairs().collect(), sample.value.float().unwrap())).collect()
    }
}

fn rule_with_alerts(rule: &Rule, state: &RuleState) -> serde_json::Value {
    let mut shown = rule_json(rule, state, 0.0);
    if rule.definition.is_alert() {
        shown["alerts"] = state.alerts.iter().filter(|alert| alert.is_active()).map(alert_json).collect();
    }
    shown
}
