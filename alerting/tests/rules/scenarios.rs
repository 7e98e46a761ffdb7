//! The scenarios of `shared/alerting/scenarios.yaml` with `target: rules`, each at several phases of the
//! groups' iterations.

use alerting::rules::OutgoingAlert;
use model::labels::Labels;
use model::sample::STALE_MARKER;
use promql::parser::{ParserOptions, parse_metric};
use serde_json::Value;

use crate::has::has;
use crate::world::World;
use crate::{read, shared};

const START_MS: i64 = 1_800_000_000_000;
const STEP_MS: i64 = 100;
/// Times of alerts may be off by so much more than the tolerance.
const TIME_SLACK_MS: i64 = 1_500;

#[test]
fn all_rule_scenarios_hold() {
    let Some(path) = shared("scenarios.yaml") else { return };
    let file: Value = yaml::from_str(&read(&path)).unwrap();
    let scenarios = file["scenarios"].as_array().unwrap().iter().filter(|scenario| scenario["target"] == "rules");
    let mut count = 0;
    for scenario in scenarios {
        let tolerance = scenario.get("tolerance").unwrap_or(&file["defaults"]["tolerance"]);
        for phase_ms in (0..2_000).step_by(300) {
            run(scenario, millis(tolerance), phase_ms);
        }
        count += 1;
    }
    assert!(count >= 5, "{count} scenarios");
}

fn millis(seconds: &Value) -> i64 {
    #[allow(clippy::cast_possible_truncation)]
    let millis = (seconds.as_f64().unwrap() * 1000.0).round() as i64;
    millis
}

fn between(part: &Value) -> (i64, i64) {
    (millis(&part["between"][0]), millis(&part["between"][1]))
}

/// A series with its value from each second on; `None` where it ends.
fn series(part: &Value) -> (Labels, Vec<(i64, Option<f64>)>) {
    let labels = parse_metric(part["series"].as_str().unwrap(), ParserOptions::default()).unwrap();
    let points = part["points"].as_str().unwrap().split(' ').map(|point| {
        let (second, value) = point.split_once(':').unwrap();
        (second.parse::<i64>().unwrap() * 1000, value.parse().ok())
    });
    (labels, points.collect())
}

fn list<'s>(scenario: &'s Value, name: &str) -> &'s [Value] {
    scenario.get(name).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn run(scenario: &Value, tolerance_ms: i64, phase_ms: i64) {
    let place = format!("{} at phase {phase_ms}", scenario["name"]);
    let begin_ms = START_MS + phase_ms;
    let mut world = World::new(scenario["rules"].as_str().unwrap(), begin_ms);
    for (name, text) in scenario["external_labels"].as_object().into_iter().flatten() {
        world.external_labels.put(name, text.as_str().unwrap());
    }
    let series: Vec<_> = list(scenario, "samples").iter().map(series).collect();
    let (checks, sent) = (list(scenario, "checks"), list(scenario, "sent"));
    let end_ms = checks.iter().chain(sent).map(|part| between(part).1).max().unwrap();
    for since_ms in (0..=end_ms).step_by(usize::try_from(STEP_MS).unwrap()) {
        world.now_ms = begin_ms + since_ms;
        if since_ms % 1000 == 0 {
            for (labels, points) in &series {
                match points.iter().rev().find(|(from_ms, _)| *from_ms <= since_ms) {
                    Some((_, Some(value))) => world.write(labels, *value),
                    Some((from_ms, None)) if *from_ms == since_ms => world.write(labels, STALE_MARKER),
                    _ => {}
                }
            }
        }
        world.tick();
        for check in checks.iter().filter(|check| (between(check).0..=between(check).1).contains(&since_ms)) {
            let answer = world.get(check["get"].as_str().unwrap_or("/api/v1/alerts"));
            assert!(has(&answer, &check["has"]), "{place}, second {}: {answer:#} lacks {:#}", since_ms as f64 / 1000.0, check["has"]);
        }
    }
    for expected in sent {
        let found =
            world.sent.iter().filter(|(at_ms, alert)| is_as_expected(expected, at_ms - begin_ms, alert, begin_ms, tolerance_ms)).count();
        let is_right = if expected["times"] == 0 { found == 0 } else { found > 0 };
        assert!(is_right, "{place}: {found} of {expected:#} in {:#?}", world.sent);
    }
}

fn is_as_expected(expected: &Value, at_ms: i64, alert: &OutgoingAlert, begin_ms: i64, tolerance_ms: i64) -> bool {
    let (from_ms, to_ms) = between(expected);
    let texts = |name: &str| expected.get(name).cloned().unwrap_or(Value::Object(serde_json::Map::new()));
    let is_near = |name: &str, actual_ms: i64| {
        expected.get(name).is_none_or(|wanted| (actual_ms - millis(wanted)).abs() <= tolerance_ms + TIME_SLACK_MS)
    };
    (from_ms - tolerance_ms..=to_ms + tolerance_ms).contains(&at_ms)
        && has(&serde_json::json!(alert.labels), &texts("labels"))
        && has(&serde_json::json!(alert.annotations), &texts("annotations"))
        && is_near("start", alert.starts_ms - begin_ms)
        && is_near("end", alert.ends_ms - begin_ms)
        && is_near("end_after", alert.ends_ms - begin_ms - at_ms)
}
