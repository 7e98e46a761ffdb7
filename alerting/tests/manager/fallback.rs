//! `fallback_receiver` and `resolved_at_once`, each with one leader and with leaders that change.

use std::collections::{BTreeMap, BTreeSet};

use alerting::manager::config::Config;
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::scenario_file::Trouble;
use crate::world::{START_MS, World};

const LINE: &str = "
route: {receiver: first, group_by: [], group_wait: 1s, group_interval: 100s, repeat_interval: 1h}
receivers:
- {name: first, fallback_receiver: second, fallback_after: 20s, webhook_configs: [{url: '${sink}/first'}]}
- {name: second, fallback_receiver: third, fallback_after: 5s, webhook_configs: [{url: '${sink}/second'}]}
- {name: third, webhook_configs: [{url: '${sink}/third'}]}";

const AT_ONCE: &str = "
route: {receiver: all, group_by: [], group_wait: 1s, group_interval: 100s, repeat_interval: 1h, resolved_at_once: true, routes: [{}]}
receivers: [{name: all, webhook_configs: [{url: '${sink}/hook'}], pagerduty_configs: [{routing_key: k, url: '${sink}/pager'}]}]";

#[derive(Clone, Copy)]
enum Event {
    /// An alert, and the second at which it times out.
    Fires(&'static str, i64),
    Ends(&'static str),
    /// A receiver, its status, and until which second.
    Fails(&'static str, u16, i64),
}
use Event::{Ends, Fails, Fires};

const NEVER: i64 = 100_000;

fn act(world: &mut World, event: Event) {
    let time = |second: i64| jiff::Timestamp::from_millisecond(START_MS + second * 1000).unwrap().to_string();
    let (name, ends) = match event {
        Fires(name, ends) => (name, ends),
        Ends(name) => (name, (world.now_ms - START_MS) / 1000),
        Fails(name, status, until) => {
            world.troubles.insert(name.to_owned(), Trouble { answer: Some(status), delay_ms: 0, until_ms: START_MS + until * 1000 });
            return;
        }
    };
    let alerts = json!([{"labels": {"alertname": name}, "startsAt": time(0), "endsAt": time(ends)}]);
    assert_eq!(world.call("a", "POST", "/alerts", &alerts).0, 200);
}

/// What arrived within 400 seconds, as `SECOND SINK +firing -resolved`. It is the same, key by key, when the leader changes every 3 seconds.
fn play(config: &str, events: &[(i64, Event)]) -> (Vec<String>, Vec<Value>) {
    let run = |fails_over: bool| {
        let mut world = World::new(config);
        for second in 0..400 {
            world.run_until(START_MS + second * 1000);
            events.iter().filter(|(at, _)| *at == second).for_each(|(_, event)| act(&mut world, *event));
            if fails_over && second % 3 == 2 {
                world.fail_over();
            }
        }
        world.received.into_iter().filter(|received| received.counts).collect::<Vec<_>>()
    };
    let (steady, changing) = (run(false), run(true));
    let by_key =
        |all: &[crate::scenario_file::Received]| all.iter().map(|one| (one.key.clone(), one.body.clone())).collect::<BTreeMap<_, _>>();
    assert_eq!(by_key(&steady), by_key(&changing));
    assert_eq!(steady.len(), by_key(&steady).len(), "nothing twice");
    let shown = steady.iter().map(|received| {
        let alert = |alert: &Value| format!(" {}{}", if alert["status"] == "firing" { '+' } else { '-' }, alert["labels"]["alertname"]);
        let alerts: String = match received.body["alerts"].as_array() {
            Some(alerts) => alerts.iter().map(alert).collect(),
            None => format!(" {}", received.body["event_action"]),
        };
        format!("{} {}{}", (received.at_ms - START_MS) / 1000, received.sink, alerts.replace('"', ""))
    });
    (shown.collect(), steady.into_iter().map(|received| received.body).collect())
}

#[test]
fn a_fallback_receiver_hears_nothing_while_the_first_answers_in_time() {
    let (told, _) = play(LINE, &[(0, Fails("first", 503, 3)), (0, Fires("A", NEVER)), (50, Ends("A"))]);
    assert!(told.len() == 2 && told.iter().all(|told| told.contains("first")), "{told:?}");
}

#[test]
fn a_refusal_goes_to_the_next_in_line_at_once_and_says_why() {
    let (told, bodies) = play(LINE, &[(0, Fails("first", 403, NEVER)), (0, Fires("A", NEVER)), (50, Fires("B", NEVER)), (250, Ends("A"))]);
    assert_eq!(told, ["1 second +A", "101 second +A +B", "301 second -A +B"]);
    assert_eq!(bodies[0]["receiver"], "second");
    let reason = bodies[0]["commonAnnotations"]["fallback_reason"].as_str().unwrap();
    assert!(reason.starts_with("webhook[0] of receiver first was not notified: unexpected status code 403"), "{reason}");
}

#[test]
fn silence_goes_down_the_line_after_each_wait() {
    let events = [(0, Fails("first", 503, NEVER)), (0, Fails("second", 503, NEVER)), (0, Fires("A", NEVER))];
    assert_eq!(play(LINE, &events).0, ["26 third +A"]);
}

#[test]
fn after_the_first_is_back_the_fallback_only_hears_the_ends_of_what_it_knows() {
    let events = [(0, Fails("first", 403, 50)), (0, Fires("A", NEVER)), (150, Fires("B", NEVER)), (250, Ends("A"))];
    let (told, bodies) = play(LINE, &events);
    assert_eq!(told, ["1 second +A", "101 first +A", "201 first +A +B", "301 first -A +B", "301 second -A"]);
    assert_eq!(bodies[3]["commonAnnotations"], json!({}));
}

#[test]
fn an_alert_that_came_and_went_unheard_is_told_as_an_end() {
    assert_eq!(play(LINE, &[(0, Fails("first", 503, NEVER)), (0, Fires("A", NEVER)), (10, Ends("A"))]).0, ["21 second -A"]);
}

#[test]
fn a_refused_retry_does_not_prove_that_the_first_attempt_was_lost() {
    let config = "
route: {receiver: one, group_by: [], group_wait: 1s, group_interval: 100s, repeat_interval: 1h}
receivers: [{name: one, webhook_configs: [{url: '${sink}/hook'}]}]";
    let events = [(0, Fails("hook", 504, 50)), (0, Fires("a", NEVER)), (4, Fails("hook", 400, 50)), (60, Ends("a"))];
    assert_eq!(play(config, &events).0, ["101 hook -a"]);
}

#[test]
fn lines_that_cannot_work_are_refused_and_own_fields_are_printed_as_comments() {
    let hook = "webhook_configs: [{url: 'http://a.test'}]";
    let read =
        |receivers: &str| Config::parse("test", &format!("route: {{receiver: a}}\nreceivers: [{}]", receivers.replace("HOOK", hook)));
    for (receivers, error) in [
        ("{name: a, fallback_receiver: b, HOOK}", "undefined fallback_receiver \"b\""),
        ("{name: a, fallback_receiver: a, HOOK}", "circle"),
        ("{name: a, fallback_receiver: b, HOOK}, {name: b, fallback_receiver: a, HOOK}", "circle"),
        ("{name: a, fallback_receiver: b, HOOK}, {name: b}", "\"b\" tells nobody"),
        ("{name: a, fallback_after: 1m, HOOK}", "needs a fallback_receiver"),
    ] {
        assert!(read(receivers).is_err_and(|found| found.to_string().contains(error)), "{receivers}");
    }
    let printed = read("{name: a, fallback_receiver: b, HOOK}, {name: b, HOOK}").unwrap().print();
    assert!(printed.contains("  # fallback_receiver: b\n  # fallback_after: 1m\n"), "{printed}");
    let printed =
        Config::parse("test", "route: {receiver: a, routes: [{resolved_at_once: true}]}\nreceivers: [{name: a}]").unwrap().print();
    assert!(printed.contains("  - continue: false\n    # resolved_at_once: true\n"), "{printed}");
}

#[test]
fn ends_come_at_once_and_apart_and_close_an_incident_only_with_the_last() {
    let events = [(0, Fires("A", NEVER)), (0, Fires("B", NEVER)), (0, Fires("C", 150)), (12, Ends("A")), (12, Fires("D", NEVER))];
    let (told, bodies) = play(AT_ONCE, &[&events[..], &[(210, Ends("B")), (210, Ends("D"))]].concat());
    let of = |sink: &str| told.iter().filter(|told| told.contains(sink)).map(|told| told.replace(sink, "")).collect::<Vec<_>>();
    assert_eq!(of(" hook"), ["1 +A +B +C", "13 -A", "101 +B +C +D", "151 -C", "211 -B -D"]);
    assert_eq!(of(" pager"), ["1 trigger", "101 trigger", "201 trigger", "211 resolve"]);
    assert_eq!((&bodies[2]["status"], &bodies[2]["notification_reason"]), (&json!("resolved"), &json!("some alerts resolved")));
}

#[test]
fn an_alert_that_returns_after_its_end_was_told_waits_no_interval() {
    let (told, _) = play(AT_ONCE, &[(0, Fires("A", NEVER)), (12, Ends("A")), (30, Fires("A", NEVER))]);
    assert_eq!(told.iter().filter(|told| told.contains("hook")).collect::<Vec<_>>(), ["1 hook +A", "13 hook -A", "30 hook +A"]);
}

#[test]
fn an_end_that_is_refused_is_tried_again_at_the_next_flush() {
    let (told, _) = play(AT_ONCE, &[(0, Fires("A", NEVER)), (0, Fires("B", NEVER)), (10, Fails("hook", 403, 100)), (12, Ends("A"))]);
    assert_eq!(told.iter().filter(|told| told.contains("hook")).collect::<Vec<_>>(), ["1 hook +A +B", "101 hook -A"]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    /// Receivers fail and recover, alerts fire and resolve, and leaders die between sending and the response. The last fallback receiver
    /// always works.
    #[test]
    fn somebody_hears_every_alert_and_who_heard_it_hears_its_end(
        is_at_once: bool,
        steps in prop::collection::vec((0..60i64, 0..7, 0..3usize, 1..400i64), 1..25),
    ) {
        let config = LINE.replace("group_by: []", &format!("group_by: [], resolved_at_once: {is_at_once}"));
        let (mut world, mut second, names) = (World::new(&config), 0, ["A", "B", "C"]);
        let (mut firing, mut deaths) = (BTreeSet::new(), 0);
        for (pause, kind, which, lasts) in steps {
            second += pause;
            world.run_until(START_MS + second * 1000);
            match kind {
                0 | 1 => { firing.insert(names[which]); act(&mut world, Fires(names[which], NEVER)) }
                2 if firing.remove(names[which]) && second > 0 => act(&mut world, Ends(names[which])),
                3 | 4 => act(&mut world, Fails(["first", "second", "first"][which], if kind == 3 { 403 } else { 503 }, second + lasts)),
                _ => {
                    world.now_ms = world.next_ms();
                    world.happen();
                    world.fail_over();
                    (second, deaths) = ((world.now_ms - START_MS) / 1000 + 1, deaths + 1);
                }
            }
        }
        let believed = |world: &World| {
            let mut believed = BTreeSet::new();
            for received in world.received.iter().filter(|received| received.counts) {
                for alert in received.body["alerts"].as_array().unwrap() {
                    let belief = (alert["labels"]["alertname"].as_str().unwrap().to_owned(), received.sink.clone());
                    if alert["status"] == "firing" { believed.insert(belief) } else { believed.remove(&belief) };
                }
            }
            believed
        };
        // Two intervals: a flush that was missed is not made up for by a new leader.
        world.run_until(START_MS + (second + 230) * 1000);
        let heard = believed(&world);
        prop_assert!(firing.iter().all(|name| heard.iter().any(|(alert, _)| alert == name)), "{firing:?}: {heard:?}");
        names.into_iter().for_each(|name| act(&mut world, Ends(name)));
        world.run_until(START_MS + (second + 800) * 1000);
        prop_assert_eq!(believed(&world), BTreeSet::new());
        let keys: Vec<&String> = world.received.iter().filter(|received| received.counts).map(|received| &received.key).collect();
        prop_assert!(keys.len() - BTreeSet::from_iter(&keys).len() <= 3 * deaths, "one repetition for a death and a receiver at most");
        prop_assert_eq!(world.manager.group_count(), 0);
    }
}
