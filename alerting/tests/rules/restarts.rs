//! However a condition changes and whenever the owner changes, state that went through the log loses nothing.

use alerting::rules::testing::Evaluate;
use alerting::rules::{AlertState, GroupState, Iteration, OutgoingAlert};
use model::labels::Labels;
use proptest::prelude::*;

use crate::world::World;

const START_MS: i64 = 1_700_000_000_000;
const INTERVAL_MS: i64 = 30_000;

/// What happens between two evaluations.
#[derive(Clone, Copy, Debug)]
struct Turn {
    holds: [bool; 2],
    /// The state is written and read by another node.
    new_owner: bool,
    /// The iteration is evaluated again, because the stored mark of the last iteration was older.
    again: bool,
}

fn turns() -> impl Strategy<Value = Vec<Turn>> {
    let turn = (any::<[bool; 2]>(), prop::bool::weighted(0.3), prop::bool::weighted(0.2));
    prop::collection::vec(turn.prop_map(|(holds, new_owner, again)| Turn { holds, new_owner, again }), 1..60)
}

/// Runs the course; returns what was sent and the last state.
fn run(turns: &[Turn], for_s: i64, keep_s: i64, disturbed: bool) -> (Vec<(i64, OutgoingAlert)>, GroupState) {
    let rules = format!(
        "groups: [{{name: g, interval: 30s, rules: [{{record: r, expr: probe > 0}}, {{alert: A, expr: r, for: {for_s}s, keep_firing_for: {keep_s}s}}]}}]"
    );
    let mut world = World::new(&rules, START_MS);
    for turn in turns {
        for (name, holds) in ["a", "b"].iter().zip(turn.holds) {
            world.write(&Labels::from_pairs([("__name__", "probe"), ("i", name)]), f64::from(u8::from(holds)));
        }
        if disturbed && turn.new_owner {
            pass_on(&mut world);
        }
        let before = world.states[0].clone();
        world.evaluate_now();
        if disturbed && turn.again {
            // The owner died before it wrote the state: the next one does the same iteration from the same state, and no alert was sent
            // yet.
            let told = world.sent.len();
            let unsent = world.sent.iter().position(|(at_ms, _)| *at_ms == world.now_ms).unwrap_or(told);
            world.sent.truncate(unsent);
            world.states[0] = before;
            world.evaluate_now();
        }
        world.now_ms += INTERVAL_MS;
    }
    (world.sent, world.states.remove(0))
}

/// Another node takes the group over from the log.
fn pass_on(world: &mut World) {
    let written = serde_json::to_string(&world.states[0]).unwrap();
    world.states[0] = serde_json::from_str(&written).unwrap();
    let (group, state) = (&world.groups[0], &mut world.states[0]);
    let Some(done_ms) = state.done_ms else { return };
    let iteration = Iteration::of(group, done_ms, &world.external_labels, "");
    for (rule, state) in group.rules.iter().zip(&mut state.rules) {
        if rule.has_forgotten_series(state, done_ms) {
            rule.restore_series(state, world.database.query(&rule.expr, iteration.query_time_ms()), &iteration);
        }
    }
}

/// The whole cluster was down, including scraping.
#[test]
fn an_outage_ends_no_alert_and_forgets_none() {
    let rules = "groups: [{name: g, interval: 30s, rules: [{alert: A, expr: probe > 0, for: 10m}, {alert: B, expr: probe > 0}]}]";
    let mut world = World::new(rules, START_MS);
    let probe = Labels::from_pairs([("__name__", "probe")]);
    let run = |world: &mut World, until_s: i64, value: Option<f64>| {
        while world.now_ms < START_MS + until_s * 1000 {
            value.into_iter().for_each(|value| world.write(&probe, value));
            world.evaluate_now();
            world.now_ms += INTERVAL_MS;
        }
    };
    run(&mut world, 540, Some(1.0));
    world.now_ms = START_MS + 1_500_000;
    // The first samples come after some iterations.
    run(&mut world, 1_560, None);
    let states = |world: &World| world.states[0].rules.iter().flat_map(|rule| &rule.alerts).map(|alert| alert.state).collect::<Vec<_>>();
    assert_eq!(states(&world), [AlertState::Pending, AlertState::Firing]);
    assert!(world.sent.iter().all(|(at_ms, alert)| alert.ends_ms > *at_ms), "nobody was told of an end");
    run(&mut world, 1_590, Some(1.0));
    assert_eq!(states(&world), [AlertState::Firing, AlertState::Firing], "`for` went on");
    // An alert that really resolved is sent as soon as the settling time is over.
    run(&mut world, 1_800, Some(0.0));
    assert_eq!(states(&world), [AlertState::Inactive, AlertState::Inactive]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn a_change_of_owners_changes_nothing(turns in turns(), for_s in 0i64..120, keep_s in 0i64..120) {
        let (told, state) = run(&turns, for_s, keep_s, false);
        let (told_disturbed, state_disturbed) = run(&turns, for_s, keep_s, true);
        prop_assert_eq!(told, told_disturbed);
        prop_assert_eq!(state, state_disturbed);
    }

    #[test]
    fn nothing_fires_early_and_every_end_is_told(turns in turns(), for_s in 0i64..120, keep_s in 0i64..120) {
        let (told, state) = run(&turns, for_s, keep_s, false);
        for (at_ms, alert) in &told {
            let firing_for_ms = alert.starts_ms - START_MS;
            prop_assert!(firing_for_ms >= for_s * 1000, "fired {} ms after the start", firing_for_ms);
            let iteration = |time_ms: i64| usize::try_from((time_ms - START_MS) / INTERVAL_MS).unwrap();
            let begin = iteration(alert.starts_ms - for_s * 1000 + INTERVAL_MS - 1);
            let index = usize::from(alert.labels.get("i") == "b");
            prop_assert!(turns[begin.min(iteration(alert.starts_ms))..=iteration(alert.starts_ms)].iter().all(|turn| turn.holds[index]));
            let is_over = alert.ends_ms <= *at_ms;
            let was_told = told.iter().any(|(before_ms, other)| before_ms < at_ms && other.labels == alert.labels && other.starts_ms == alert.starts_ms);
            prop_assert!(!is_over || was_told, "an end was told whose beginning was not");
        }
        for alert in &state.rules[1].alerts {
            let ended = told.iter().any(|(_, other)| Some(other.ends_ms) == alert.resolved_ms && other.starts_ms == alert.fired_ms.unwrap_or(0));
            prop_assert!(alert.state != AlertState::Inactive || ended, "the end of {:?} was not told", alert);
        }
    }
}
