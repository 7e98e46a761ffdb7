//! The scenarios of `scenarios.yaml`: once as they are, once with a new leader after every step, and once for every moment with a leader
//! that dies after it has sent and before the response arrives.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::scenario_file::{self, Ids, Received, Scenario, millis, posted_alerts};
use crate::shared;
use crate::world::{START_MS, World};

fn scenarios() -> Vec<Scenario> {
    shared("scenarios.yaml").map_or(Vec::new(), |path| scenario_file::read(&path))
}

/// What happens to the leader.
#[derive(Clone, Copy, PartialEq)]
enum LeaderFailure {
    Lives,
    /// Another one takes over after every moment at which something happened.
    RestartsAlways,
    /// It dies once, right after this many moments, before any answer has come.
    DiesAfter(usize),
}

struct Run {
    world: World,
    ids: Ids,
    leader_failure: LeaderFailure,
    moments: usize,
}

impl Run {
    fn moment_has_passed(&mut self) {
        self.moments += 1;
        if self.leader_failure == LeaderFailure::RestartsAlways || self.leader_failure == LeaderFailure::DiesAfter(self.moments) {
            self.world.fail_over();
        }
    }

    fn run_until(&mut self, until_ms: i64) {
        while self.world.next_ms() <= until_ms {
            let silent = self.world.received.len();
            self.world.now_ms = self.world.next_ms();
            self.world.happen();
            // Answers that come at once belong to the moment, unless the leader dies in it.
            if !matches!(self.leader_failure, LeaderFailure::DiesAfter(_)) || self.world.received.len() == silent {
                while self.world.next_ms() == self.world.now_ms {
                    self.world.happen();
                }
            }
            self.moment_has_passed();
        }
        self.world.now_ms = until_ms;
    }

    fn step(&mut self, step: &Value) {
        let (status, body) = if let Some(alerts) = step.get("alerts") {
            self.write("POST", "/alerts", &posted_alerts(alerts, START_MS))
        } else if let Some(silence) = step.get("silence") {
            let body = self.ids.posted_silence(silence, START_MS);
            self.write("POST", "/silences", &body)
        } else if let Some(id) = step.get("expire") {
            self.write("DELETE", &format!("/silence/{}", self.ids.filled(id.as_str().unwrap())), &Value::Null)
        } else if let Some(config) = step.get("reload") {
            self.world.reload(config.as_str());
            return;
        } else {
            let path = self.ids.filled(step["get"].as_str().unwrap());
            self.world.get(path.strip_prefix("/api/v2").unwrap())
        };
        self.ids.check_answer(step, status, &body).unwrap_or_else(|problem| panic!("{problem}"));
    }

    fn write(&mut self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        self.world.call("scenario", method, path, body)
    }
}

/// Plays a scenario and returns what was received, and at how many moments something happened.
fn play(scenario: &Scenario, leader_failure: LeaderFailure) -> (Vec<Received>, usize) {
    let mut world = World::new(scenario.yaml["config"].as_str().unwrap());
    world.troubles.extend(scenario.troubles(START_MS));
    let mut run = Run { world, ids: Ids::default(), leader_failure, moments: 0 };
    for step in scenario.steps() {
        run.run_until(START_MS + millis(&step["at"]) - 1);
        run.world.now_ms += 1;
        run.step(step);
        run.moment_has_passed();
    }
    run.run_until(START_MS + scenario.end_ms());
    (run.world.received, run.moments)
}

fn check(scenario: &Scenario, received: &[Received], case: &str) {
    scenario.check(received, START_MS).unwrap_or_else(|problem| panic!("{case}: {problem}"));
}

#[test]
fn scenarios_go_as_written() {
    for scenario in scenarios() {
        let (received, _) = play(&scenario, LeaderFailure::Lives);
        check(&scenario, &received, scenario.name());
    }
}

#[test]
fn leaders_that_change_after_every_step_tell_the_same() {
    for scenario in scenarios() {
        let (received, _) = play(&scenario, LeaderFailure::RestartsAlways);
        check(&scenario, &received, &format!("{} with a new leader after every step", scenario.name()));
    }
}

#[test]
fn a_leader_that_dies_while_sending_costs_one_duplicate_with_the_same_key() {
    for scenario in scenarios() {
        let (_, moments) = play(&scenario, LeaderFailure::Lives);
        for moment in 1..=moments + 2 {
            let (received, _) = play(&scenario, LeaderFailure::DiesAfter(moment));
            let case = format!("{} with a death after moment {moment}", scenario.name());
            let (mut known, mut duplicates) = (BTreeMap::new(), BTreeMap::new());
            let mut once = Vec::new();
            for received in received.into_iter().filter(|received| received.counts) {
                let name = (received.sink.clone(), received.key.clone());
                if known.insert(name, ()).is_none() {
                    once.push(received);
                } else {
                    *duplicates.entry(received.key).or_insert(0) += 1;
                }
            }
            assert!(duplicates.values().all(|count| *count == 1), "{case}: {duplicates:?}");
            check(&scenario, &once, &case);
        }
    }
}
