//! Alertmanager problems that users report: alerts that resolve or fire again while muted, reloads, outages and clock changes.

use alerting::manager::acknowledgement::ENDS_WITH_ALERT;
use alerting::manager::alert::PostedAlert;
use alerting::manager::labels::fingerprint;
use alerting::manager::matcher::parse_matchers;
use alerting::manager::silence::{Silence, SilenceState};
use model::labels::LabelSet;

use crate::scenario_file::Trouble;
use crate::world::{START_MS, World};

const HOURLY: &str = "
route: {receiver: hook, group_by: [], group_wait: 1s, group_interval: 1s, repeat_interval: 1h}
receivers: [{name: hook, webhook_configs: [{url: '${sink}/hook'}]}]
inhibit_rules: [{source_matchers: [alertname=Source], target_matchers: [alertname=Target]}]";

fn labels(name: &str) -> LabelSet {
    LabelSet::from([("alertname".to_owned(), name.to_owned())])
}

/// Posts an alert at a second; with an end it is resolved.
fn post(world: &mut World, second: f64, name: &str, is_over: bool) {
    at(world, second);
    let now_ms = world.now_ms;
    let ends_ms = Some(if is_over { now_ms } else { now_ms + 600_000 });
    let errors =
        world.manager.take([PostedAlert { labels: labels(name), starts_ms: Some(now_ms), ends_ms, ..PostedAlert::default() }], now_ms);
    assert!(errors.is_empty(), "{errors:?}");
    world.commit();
}

fn at(world: &mut World, second: f64) {
    world.run_until(START_MS + (second * 1000.0) as i64);
}

fn silence(world: &mut World, second: f64, matchers: &str, seconds: i64) -> String {
    annotated(world, second, matchers, seconds, LabelSet::new())
}

fn annotated(world: &mut World, second: f64, matchers: &str, seconds: i64, annotations: LabelSet) -> String {
    at(world, second);
    let (random, now_ms) = (world.random(), world.now_ms);
    let silence = Silence {
        id: String::new(),
        matchers: parse_matchers(matchers).unwrap(),
        starts_ms: now_ms,
        ends_ms: now_ms + seconds * 1000,
        updated_ms: 0,
        created_by: String::new(),
        comment: String::new(),
        annotations,
        sender: Default::default(),
    };
    let id = world.manager.silence(&mut silence.into(), random, now_ms).unwrap().unwrap();
    world.commit();
    id
}

/// What arrived: the second, the status, and the alerts with a `-` before those that are resolved.
fn told(world: &World) -> Vec<String> {
    let line = |received: &crate::scenario_file::Received| {
        let alert = |alert: &serde_json::Value| {
            let over = if alert["status"] == "resolved" { "-" } else { "" };
            format!("{over}{}", alert["labels"]["alertname"].as_str().unwrap())
        };
        let alerts: Vec<String> = received.body["alerts"].as_array().unwrap().iter().map(alert).collect();
        format!("{} {}", (received.at_ms - START_MS) as f64 / 1000.0, alerts.join(" "))
    };
    world.received.iter().filter(|received| received.counts).map(line).collect()
}

#[test]
fn an_end_under_a_silence_is_told_after_it() {
    for fails_over in [false, true] {
        let mut world = World::new(HOURLY);
        post(&mut world, 1.0, "A", false);
        silence(&mut world, 2.5, "alertname=A", 4);
        post(&mut world, 3.5, "A", true);
        at(&mut world, 5.2);
        if fails_over {
            world.fail_over();
        }
        at(&mut world, 9.0);
        assert_eq!(told(&world), ["2 A", "7 -A"]);
        assert!(world.store.keys().all(|key| !key.starts_with("group/")), "the group is over");
    }
}

#[test]
fn an_acknowledgement_ends_with_its_alert() {
    let mut world = World::new(HOURLY);
    post(&mut world, 1.0, "A", false);
    let named = format!("{:016x}", fingerprint(&labels("A")));
    annotated(&mut world, 2.5, "alertname=A", 3600, LabelSet::from([(ENDS_WITH_ALERT.to_owned(), named)]));
    at(&mut world, 3.2);
    assert_eq!(world.manager.snapshot().silences(world.now_ms)[0].0, SilenceState::Active);
    post(&mut world, 3.5, "A", true);
    post(&mut world, 5.5, "A", false);
    at(&mut world, 9.0);
    assert_eq!(told(&world), ["2 A", "4 -A", "6.5 A"]);
}

#[test]
fn a_new_beginning_under_a_silence_is_told_after_it() {
    let mut world = World::new(HOURLY);
    post(&mut world, 1.0, "A", false);
    silence(&mut world, 2.5, "alertname=A", 4);
    post(&mut world, 3.5, "A", true);
    post(&mut world, 5.5, "A", false);
    at(&mut world, 9.0);
    assert_eq!(told(&world), ["2 A", "7 A"]);
}

#[test]
fn an_end_under_an_inhibition_is_told_after_it() {
    let mut world = World::new(HOURLY);
    post(&mut world, 1.0, "Target", false);
    post(&mut world, 2.5, "Source", false);
    post(&mut world, 3.5, "Target", true);
    post(&mut world, 5.5, "Source", true);
    at(&mut world, 9.0);
    assert_eq!(told(&world), ["2 Target", "3 Source", "6 -Source -Target"]);
}

#[test]
fn a_reload_keeps_the_rhythm_and_what_was_told() {
    let mut world = World::new(HOURLY);
    post(&mut world, 1.0, "A", false);
    at(&mut world, 2.7);
    world.reload(None);
    post(&mut world, 2.8, "B", false);
    at(&mut world, 5.0);
    assert_eq!(told(&world), ["2 A", "3 A B"]);
}

#[test]
fn who_was_told_a_beginning_is_told_the_end_though_the_route_has_gone() {
    reroute_and_resolve(0);
}

#[test]
fn a_reload_during_the_first_notification_keeps_its_resolution() {
    reroute_and_resolve(1000);
}

/// The reload comes half a second after the first notification, whose response takes `delay_ms`.
fn reroute_and_resolve(delay_ms: i64) {
    let mut world = World::new(HOURLY);
    world.troubles.insert("hook".to_owned(), Trouble { answer: None, delay_ms, until_ms: START_MS + 2500 });
    post(&mut world, 1.0, "A", false);
    at(&mut world, 2.5);
    let moved = "
route: {receiver: hook, group_wait: 1s, group_interval: 1s, routes: [{receiver: other, matchers: [alertname=A]}]}
receivers: [{name: hook, webhook_configs: [{url: '${sink}/hook'}]}, {name: other, webhook_configs: [{url: '${sink}/other'}]}]";
    world.reload(Some(moved));
    at(&mut world, 4.2);
    world.fail_over();
    post(&mut world, 4.5, "A", true);
    at(&mut world, 9.0);
    let by_sink = |sink: &str| {
        world.received.iter().filter(|received| received.sink == sink).map(|received| received.body["status"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(by_sink("hook"), ["firing", "resolved"]);
    assert_eq!(by_sink("other"), ["firing", "resolved"]);
}

#[test]
fn an_outage_of_ours_resolves_nothing() {
    let mut world = World::new(HOURLY);
    post(&mut world, 1.0, "A", false);
    at(&mut world, 100.0);
    // Nobody leads for an hour; the alert would have ended after ten minutes.
    world.now_ms += 3_600_000;
    world.fail_over();
    let now_ms = world.now_ms;
    world.run_until(now_ms + 60_000);
    assert!(world.received.iter().all(|received| received.body["status"] == "firing"), "{:?}", told(&world));
}

#[test]
fn what_is_over_stays_over_though_no_leader_lives_for_long() {
    let mut world = World::new(HOURLY);
    post(&mut world, 1.0, "A", false);
    for second in 1..10 {
        at(&mut world, f64::from(second) * 5.0 + 0.5);
        world.fail_over();
    }
    post(&mut world, 50.5, "A", true);
    world.fail_over();
    at(&mut world, 200.0);
    assert_eq!(told(&world), ["2 A", "51 -A"]);
}

#[test]
fn a_clock_that_is_set_back_delays_by_one_interval_at_most() {
    let mut world = World::new(HOURLY);
    post(&mut world, 1.0, "A", false);
    at(&mut world, 100.5);
    world.now_ms -= 50_000;
    post(&mut world, 51.0, "B", false);
    at(&mut world, 53.0);
    assert_eq!(told(&world).len(), 2, "{:?}", told(&world));
}

#[test]
fn a_group_that_began_while_the_clock_was_ahead_waits_no_longer_than_others() {
    for fails_over in [false, true] {
        let mut world = World::new(HOURLY);
        at(&mut world, 100.0);
        post(&mut world, 100.5, "A", false);
        world.now_ms -= 50_000;
        if fails_over {
            world.fail_over();
        }
        // A real driver sleeps for a duration, and only then reads the clock.
        world.happen();
        at(&mut world, 55.0);
        assert_eq!(told(&world), ["51.5 A"], "{fails_over}");
    }
}

#[test]
fn a_silence_that_expired_while_the_clock_was_ahead_mutes_again() {
    let mut world = World::new(HOURLY);
    silence(&mut world, 1.0, "alertname=A", 60);
    post(&mut world, 100.0, "A", false);
    world.now_ms -= 90_000;
    world.happen();
    at(&mut world, 50.0);
    assert_eq!(told(&world), [""; 0]);
}

#[test]
fn an_integration_that_fails_holds_up_no_other() {
    let mut world = World::new(
        "
route: {receiver: both, group_by: [], group_wait: 1s, group_interval: 1s, repeat_interval: 1h}
receivers: [{name: both, webhook_configs: [{url: '${sink}/good'}, {url: '${sink}/bad'}]}]",
    );
    world.troubles.insert("bad".to_owned(), Trouble { answer: Some(503), delay_ms: 0, until_ms: START_MS + 4_000 });
    post(&mut world, 1.0, "A", false);
    post(&mut world, 2.5, "B", false);
    at(&mut world, 9.0);
    let count = |sink: &str| world.received.iter().filter(|received| received.sink == sink && received.counts).count();
    assert_eq!(count("good"), 2, "{:?}", told(&world));
    let keys: std::collections::BTreeSet<&str> = world
        .received
        .iter()
        .filter(|received| received.sink == "bad" && received.at_ms < START_MS + 4_000)
        .map(|received| received.key.as_str())
        .collect();
    assert_eq!(keys.len(), 1, "attempts of one flush have one key");
    assert!((1..=2).contains(&count("bad")));
}

#[test]
fn who_may_have_been_told_the_beginning_is_told_the_end() {
    let mut world = World::new(HOURLY);
    // The receiver gets the notifications, but its responses are lost for longer than a flush retries.
    world.troubles.insert("hook".to_owned(), Trouble { answer: Some(504), delay_ms: 0, until_ms: START_MS + 15_000 });
    post(&mut world, 1.0, "A", false);
    post(&mut world, 5.0, "A", true);
    at(&mut world, 60.0);
    let told = told(&world);
    assert!(told.len() == 1 && told[0].ends_with(" -A"), "{told:?}");
}

#[test]
fn a_silence_may_only_exclude() {
    let silence = |world: &mut World, value: &str, is_regex: bool, is_equal: bool| {
        let matchers = [serde_json::json!({"name": "alertname", "value": value, "isRegex": is_regex, "isEqual": is_equal})];
        let (starts, ends) = ("2027-01-15T08:00:00Z", "2027-01-15T09:00:00Z");
        let body = serde_json::json!({"matchers": matchers, "startsAt": starts, "endsAt": ends, "createdBy": "a", "comment": "b"});
        world.call("a", "POST", "/silences", &body).0
    };
    for (value, is_regex) in [("Kept", false), ("Kept|Watchdog", true)] {
        let mut world = World::new(HOURLY);
        assert_eq!((silence(&mut world, value, is_regex, false), silence(&mut world, "", is_regex, true)), (200, 400));
        post(&mut world, 0.0, "Kept", false);
        post(&mut world, 0.0, "Other", false);
        at(&mut world, 2.0);
        assert_eq!(world.received[0].body["commonLabels"]["alertname"], "Kept");
    }
}
