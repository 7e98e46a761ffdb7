//! Work for thousands of alerts is done in parts, so that other work can run in between.

use std::ops::Range;

use alerting::manager::Sender;
use alerting::manager::api::{Write, write};
use serde_json::{Value, json};

use crate::world::{START_MS, World, setup};

const CONFIG: &str = "
route: {receiver: storm, group_by: [n], group_wait: 1s, routes: [{matchers: [team=other], receiver: other}]}
receivers: [{name: storm, webhook_configs: [{url: '${sink}/storm'}]}, {name: other, webhook_configs: [{url: '${sink}/other'}]}]";

fn post(world: &mut World, numbers: Range<usize>, alert: impl Fn(String) -> Value) {
    assert_eq!(world.call("a", "POST", "/alerts", &numbers.map(|number| alert(number.to_string())).collect()).0, 200);
}

#[test]
fn a_slow_silence_is_matched_in_parts_and_also_against_alerts_that_arrive_meanwhile() {
    let (mut world, mut count, alert) = (World::new(CONFIG), 3000, |number| json!({"labels": {"a": number}}));
    post(&mut world, 0..count, alert);
    let matchers = vec![json!({"name": "a", "value": ".*[0-4]", "isRegex": true}); 50];
    let body =
        json!({"matchers": matchers, "startsAt": "2027-01-01T00:00:00Z", "endsAt": "2028-01-01T00:00:00Z", "createdBy": "", "comment": ""});
    let body = body.to_string();
    let call = Write { method: "POST", path: "/silences", content_type: None, body: body.as_bytes(), sender: Sender::client("b") };
    let Ok(mut change) = call.read() else { panic!("the silence is valid") };
    while write(&mut world.manager, &mut change, [1; 16], START_MS).is_none() {
        post(&mut world, count..count + 20, alert);
        count += 20;
    }
    assert!(count > 3000, "it took one part");
    assert_eq!(world.get("/alerts?silenced=false").1.as_array().unwrap().len(), count / 2);
}

#[test]
fn a_storm_of_groups_is_flushed_in_parts_and_another_route_in_the_first() {
    let mut world = World::new(CONFIG);
    post(&mut world, 0..7000, |number| json!({"labels": {"n": number}}));
    world.now_ms += 1;
    post(&mut world, 0..50, |number| json!({"labels": {"n": number, "team": "other"}}));
    let first = Vec::from_iter(world.manager.tick(START_MS + 2000).into_iter().map(|notification| notification.receiver));
    assert_eq!(first.iter().filter(|receiver| *receiver == "other").count(), 50);
    assert_eq!(world.manager.changes().len(), 5000);
    assert!(world.manager.next_wakeup() <= START_MS + 2000);
    // Some of the first part have waited for memory.
    assert_eq!(first.len() + world.manager.tick(START_MS + 4000).len(), 7050);
}

/// A storm with a new value of `varied` in each alert, and then one alert that differs from it in `label`, or else in its sender.
fn storm_and_another(varied: &str, label: Option<&str>) -> (World, impl FnOnce(&mut World)) {
    let mut world = World::new(CONFIG);
    post(&mut world, 0..20_000, |number| json!({"labels": {"n": number, varied: number}}));
    let (sender, alerts) = (if label.is_some() { "a" } else { "another" }, json!([{"labels": {"n": "other", label.unwrap_or("b"): "b"}}]));
    (world, move |world: &mut World| assert_eq!(world.call(sender, "POST", "/alerts", &alerts).0, 200))
}

const STORMS: [(&str, Option<&str>); 3] = [("alertname", None), ("instance", Some("alertname")), ("n", Some("instance"))];

#[test]
fn another_sender_name_or_target_in_the_route_of_a_storm_is_flushed_in_the_first_part() {
    for (varied, label) in STORMS {
        let (mut world, post_another) = storm_and_another(varied, label);
        world.now_ms += 1;
        post_another(&mut world);
        assert!(world.manager.tick(START_MS + 2000).iter().any(|sent| sent.group_labels.get("n") == "other"), "{label:?}");
    }
}

#[test]
fn another_sender_name_or_target_gets_the_first_memory_that_a_storm_frees() {
    for (varied, label) in STORMS {
        let (mut world, post_another) = storm_and_another(varied, label);
        let mut in_flight = Vec::from_iter((0..5).flat_map(|_| world.manager.tick(START_MS + 2000)));
        assert!(in_flight.len() < 10_000, "most wait for memory");
        world.now_ms = START_MS + 2000;
        post_another(&mut world);
        in_flight.truncate(in_flight.len() - 2);
        assert!(world.manager.tick(START_MS + 4000).iter().any(|sent| sent.group_labels.get("n") == "other"), "{label:?}");
    }
}

#[test]
fn many_receivers_that_hang_leave_memory_to_another() {
    let routes = Vec::from_iter((0..60).map(|team| json!({"matchers": [format!("team={team}")], "receiver": team.to_string()})));
    let receivers = Vec::from_iter((0..60).map(|team| json!({"name": team.to_string(), "webhook_configs": [{"url": "${sink}/a"}]})));
    let route = json!({"receiver": "0", "group_by": ["n"], "group_wait": "0s", "routes": routes});
    let (mut world, mut in_flight) = (World::new(&json!({"route": route, "receivers": receivers}).to_string()), Vec::new());
    for team in 0..60 {
        post(
            &mut world,
            0..3 + (8000.0 * 0.76f64.powi(team)) as usize,
            |number| json!({"labels": {"n": number, "team": team.to_string()}}),
        );
        in_flight.extend((0..3).flat_map(|_| world.manager.tick(START_MS)));
        assert!(in_flight.last().is_some_and(|sent| sent.receiver == team.to_string()), "{team}");
    }
}

#[test]
fn large_notifications_in_flight_do_not_hold_up_smaller_ones_of_their_receiver() {
    let receivers = json!([{"name": "team", "webhook_configs": vec![json!({"url": "${sink}/a"}); 7]}]);
    let config = json!({"route": {"receiver": "team", "group_by": ["n"], "group_wait": "0s"}, "receivers": receivers});
    let (mut world, mut in_flight) = (World::new(&config.to_string()), Vec::new());
    world.manager.limit_memory(256 << 20);
    for (group, count) in [("large", 4000), ("larger", 4000), ("medium", 500), ("small", 1)] {
        post(&mut world, 0..count, |number| json!({"labels": {"n": group, "a": number}, "annotations": {"a": "a".repeat(500)}}));
        in_flight.extend((0..3).flat_map(|_| world.manager.tick(START_MS)));
    }
    let started = |group| in_flight.iter().filter(|sent| sent.group_labels.get("n") == group).count();
    assert!(started("larger") < 7, "they have used up the receiver's share");
    assert_eq!([started("medium"), started("small")], [7, 7]);
}

#[test]
fn resolved_alerts_leave_a_large_group_in_parts() {
    let mut world = World::new(CONFIG);
    post(&mut world, 0..12_000, |number| json!({"labels": {"a": number}, "endsAt": "2027-01-15T08:00:00Z"}));
    while world.manager.next_wakeup() <= START_MS + 2000 {
        assert!(world.manager.tick(START_MS + 2000).is_empty());
        assert!(world.manager.changes().len() < 5100);
    }
    assert_eq!(world.manager.group_count(), 0);
}

#[test]
fn an_alert_that_is_slow_to_route_is_charged_for_that_by_every_leader() {
    let routes = Vec::from_iter((0..300).map(|team| json!({"matchers": [format!("service=~\".*team{team}.*\"")]})));
    let mut world = World::new(&json!({"route": {"receiver": "a", "routes": routes}, "receivers": [{"name": "a"}]}).to_string());
    post(&mut world, 0..1, |_| json!({"labels": {"service": "x".repeat(1000)}}));
    assert!(world.manager.alert_bytes() > 18_000);
    world.fail_over();
    assert!(world.manager.alert_bytes() > 18_000);
}

#[test]
fn the_number_of_routes_alone_is_not_charged() {
    let routes = Vec::from_iter((0..3000).map(|team| json!({"matchers": [format!("team={team}")]})));
    let mut world = World::new(&json!({"route": {"receiver": "a", "routes": routes}, "receivers": [{"name": "a"}]}).to_string());
    post(&mut world, 0..1, |_| json!({"labels": {"team": "2999"}}));
    assert!(world.manager.alert_bytes() < 1500, "{}", world.manager.alert_bytes());
}

#[test]
fn alerts_that_have_yet_to_leave_a_group_are_not_in_its_next_notification() {
    let mut world = World::new(CONFIG);
    post(&mut world, 0..12_000, |number| json!({"labels": {"a": number}, "endsAt": "2027-01-15T08:00:00Z"}));
    world.now_ms += 2000;
    world.happen();
    post(&mut world, 0..1, |_| json!({"labels": {"a": "new"}, "endsAt": "2028-01-01T00:00:00Z"}));
    assert_eq!(world.manager.tick(START_MS + 400_000)[0].alerts.len(), 1);
}

#[test]
fn a_reload_that_makes_routing_slow_does_not_overdraw_the_quota() {
    let mut world = World::new(CONFIG);
    post(&mut world, 0..150, |number| json!({"labels": {"a": number, "service": "x".repeat(50_000)}}));
    let routes = Vec::from_iter((0..300).map(|team| json!({"matchers": [format!("service=~\"[a-c]+{team}\"")]})));
    world.reload(Some(&json!({"route": {"receiver": "a", "routes": routes}, "receivers": [{"name": "a"}]}).to_string()));
    assert!((90 << 20..=96 << 20).contains(&world.manager.alert_bytes()), "{}", world.manager.alert_bytes());
}

#[test]
fn a_slow_reload_is_done_in_parts_while_the_previous_routes_notify() {
    let route = |team| json!({"matchers": [format!("service=~\".*team{team}.*\"")], "group_by": ["n"], "continue": true});
    let inhibit = json!([{"source_matchers": ["n=1"], "target_matchers": ["service=~\".*team7.*\""]}]);
    let route = json!({"receiver": "a", "routes": Vec::from_iter((0..300).map(route))});
    let new = setup(&json!({"route": route, "inhibit_rules": inhibit, "receivers": [{"name": "a"}]}).to_string());
    let alert = |number| json!({"labels": {"n": number, "service": format!("{}team{number}", "x".repeat(1000))}});
    let [mut world, mut at_once] = [CONFIG; 2].map(World::new);
    post(&mut world, 0..600, alert);
    world.manager.begin_reload(&new.config);
    assert!(!world.manager.continue_reload() && world.manager.next_wakeup() <= START_MS);
    post(&mut world, 600..700, alert);
    assert_eq!(world.manager.tick(START_MS + 2000).iter().filter(|notification| notification.receiver == "storm").count(), 700);
    while !world.manager.continue_reload() {}
    let before = world.manager.steps();
    world.manager.finish_reload(new.clone(), START_MS);
    assert!(world.manager.steps() - before < 10_000_000, "an alert takes 300 000 steps to match");

    post(&mut at_once, 0..700, alert);
    at_once.manager.reload(new, START_MS);
    assert!(world.get("/alerts/groups") == at_once.get("/alerts/groups"));
    assert!(world.manager.alert_bytes() > 700 * 18_000, "routing is charged");
}

#[test]
fn alerts_are_charged_for_the_silences_that_match_them_and_not_for_others() {
    let mut world = World::new(CONFIG);
    post(&mut world, 0..10, |number| json!({"labels": {"a": number}}));
    let before = world.manager.alert_bytes();
    let mut charged_after = |count: usize, is_equal: bool| {
        let matchers = json!([{"name": "b", "value": "b", "isRegex": false, "isEqual": is_equal}]);
        let body = json!({"matchers": matchers, "startsAt": "2027-01-01T00:00:00Z", "endsAt": "2028-01-01T00:00:00Z", "createdBy": "", "comment": ""});
        (0..count).for_each(|_| assert_eq!(world.call("b", "POST", "/silences", &body).0, 200));
        world.manager.alert_bytes() - before
    };
    assert_eq!([charged_after(640, true), charged_after(4 * 64, false), charged_after(65, false)], [0, 0, 10 * 2 * 16]);
    for silence in world.get("/silences").1.as_array().unwrap() {
        assert_eq!(world.call("b", "DELETE", &format!("/silence/{}", silence["id"].as_str().unwrap()), &Value::Null).0, 200);
    }
    world.manager.tick(START_MS + 31_000);
    assert_eq!(world.manager.alert_bytes(), before, "after they have expired");
}

#[test]
fn a_small_node_has_fewer_alerts_and_fewer_notifications_in_flight() {
    let held = |memory_limit| {
        let (mut world, alerts) =
            (World::new(CONFIG), Value::from_iter((0..10_000).map(|number| json!({"labels": {"n": number.to_string()}}))));
        world.manager.limit_memory(memory_limit);
        let status = world.call("a", "POST", "/alerts", &alerts).0;
        (status, world.manager.group_count(), Vec::from_iter((0..5).flat_map(|_| world.manager.tick(START_MS + 2000))).len())
    };
    let (small, large) = (held(64 << 20), held(1 << 30));
    assert!(small.0 == 400 && small.1 < 5000 && small.2 < 250, "{small:?}");
    assert!(large.0 == 200 && large.1 == 10_000 && large.2 > 1500, "{large:?}");
}

#[test]
fn an_alert_whose_annotations_grow_beyond_a_full_quota_goes_on_firing() {
    let (mut world, alert) = (World::new(CONFIG), |value: &str| json!([{"labels": {"n": "first"}, "annotations": {"value": value}}]));
    world.manager.limit_memory(1 << 20);
    assert_eq!(world.call("a", "POST", "/alerts", &alert("9")).0, 200);
    assert_eq!(world.call("a", "POST", "/alerts", &(0..100).map(|number| json!({"labels": {"n": number.to_string()}})).collect()).0, 400);
    world.now_ms += 240_000;
    let (status, error) = world.call("a", "POST", "/alerts", &alert(&"9".repeat(2000)));
    assert!(status == 400 && error.to_string().contains("keeps its previous annotations"), "{error}");
    world.now_ms += 240_000;
    assert_eq!(world.get("/alerts").1[0]["annotations"]["value"], "9");
}

#[test]
fn large_notifications_that_hang_leave_a_small_node_memory_for_another() {
    let mut world = World::new(&CONFIG.replace("[{url: '${sink}/storm'}]", "[{url: '${sink}/a'}, {url: '${sink}/b'}, {url: '${sink}/c'}]"));
    world.manager.limit_memory(64 << 20);
    let alert = |team: &str, number| json!({"labels": {"team": team, "a": number}, "annotations": {"a": "x".repeat(50_000)}});
    post(&mut world, 0..75, |number| alert("storm", number));
    let hanging = world.manager.tick(START_MS + 1000);
    post(&mut world, 0..1, |number| alert("other", number));
    assert_eq!(Vec::from_iter(world.manager.tick(START_MS + 2000).into_iter().map(|sent| sent.receiver)), ["other"]);
    assert!(hanging.len() == 3 && hanging.iter().all(|sent| sent.left_out > 0));
}

#[test]
fn above_a_lowered_limit_an_alert_evicts_only_as_much_as_it_needs_until_others_have_ended() {
    let (mut world, alert) = (World::new(CONFIG), |number| json!({"labels": {"n": number}}));
    post(&mut world, 1000..2000, alert);
    world.manager.limit_memory(1 << 20);
    world.manager.limit_growth(usize::MAX);
    assert_eq!(world.call("b", "POST", "/alerts", &json!([alert("b".to_owned())])).0, 200);
    assert_eq!(world.manager.group_count(), 1000);
    world.run_until(START_MS + 3_600_000);
    world.manager.limit_growth(usize::MAX);
    assert_eq!(world.call("a", "POST", "/alerts", &(0..100).map(|number| alert(number.to_string())).collect()).0, 400);
}

#[test]
fn without_memory_a_storm_stops_growing_and_other_alerts_are_taken() {
    let (mut world, alert) = (World::new(CONFIG), |number: usize| json!({"labels": {"n": number.to_string()}}));
    let mut accepted = |is_scarce: bool, sender: &str, numbers: std::ops::Range<usize>| {
        world.manager.limit_memory(64 << 20);
        world.manager.set_memory_scarce(is_scarce);
        world.manager.limit_growth(usize::MAX);
        world.call(sender, "POST", "/alerts", &numbers.map(alert).collect()).0 == 200
    };
    assert!(accepted(true, "a", 0..100), "a quarter is always free");
    assert!(!accepted(true, "a", 100..2500));
    assert!(accepted(true, "b", 9000..9001));
    assert!(accepted(false, "a", 100..2500));
}

#[test]
fn without_memory_an_annotation_that_changes_its_length_evicts_no_alert() {
    let mut world = World::new(CONFIG);
    world.manager.limit_memory(64 << 20);
    post(&mut world, 0..2500, |number| json!({"labels": {"n": number}}));
    for digits in [1, 9].repeat(20) {
        let alert = json!([{"labels": {"alertname": "Small"}, "annotations": {"value": "1".repeat(digits)}}]);
        assert_eq!(world.call("b", "POST", "/alerts", &alert).0, 200);
        world.manager.set_memory_scarce(true);
        world.manager.limit_growth(usize::MAX);
    }
    assert_eq!(world.manager.group_count(), 2501);
}

#[test]
fn a_notification_that_is_too_large_leaves_out_alerts_of_the_storm() {
    for (varied, label) in [("job", None), ("instance", Some("job")), ("a", Some("instance")), ("instance", Some("alertname"))] {
        let mut world = World::new(CONFIG);
        world.manager.limit_memory(64 << 20);
        post(&mut world, 0..200, |number| json!({"labels": {varied: number}, "annotations": {"a": "x".repeat(10_000)}}));
        let larger = json!([{"labels": {"other": "z", label.unwrap_or("job"): "z"}, "annotations": {"a": "x".repeat(20_000)}}]);
        assert_eq!(world.call(if label.is_some() { "a" } else { "another" }, "POST", "/alerts", &larger).0, 200);
        let sent = world.manager.tick(START_MS + 1000).remove(0);
        for sent in [sent.with_first_alerts(2), sent] {
            assert!(sent.left_out > 0 && sent.alerts.iter().any(|one| one.alert.labels.contains("other")), "{varied}, {label:?}");
        }
    }
}

#[test]
fn large_alerts_of_one_job_leave_room_for_many_small_ones_of_another() {
    let mut world = World::new(CONFIG);
    world.manager.limit_memory(64 << 20);
    post(&mut world, 0..200, |number| json!({"labels": {"job": "large", "a": number}, "annotations": {"a": "x".repeat(10_000)}}));
    post(&mut world, 0..300, |number| json!({"labels": {"job": "small", "instance": number}}));
    let sent = world.manager.tick(START_MS + 1000).remove(0);
    assert!(sent.left_out > 0);
    assert_eq!(sent.alerts.iter().filter(|one| one.alert.labels.get("job") == "small").count(), 300);
}

#[test]
fn a_storm_that_joins_the_group_of_another_target_does_not_delay_it() {
    let mut world = World::new(CONFIG);
    post(&mut world, 0..500, |number| json!({"labels": {"job": "storm", "n": number}}));
    world.now_ms += 1;
    post(&mut world, 0..300, |number| json!({"labels": {"job": "storm", "n": "shared", "a": number}}));
    post(&mut world, 0..1, |_| json!({"labels": {"job": "another", "n": "shared"}}));
    let sent = world.manager.tick(START_MS + 2000);
    assert!(sent[..2].iter().any(|notification| notification.alerts.len() == 301));
}

#[test]
fn a_storm_that_joins_the_group_of_a_sender_with_more_alerts_does_not_delay_it() {
    let mut world = World::new(CONFIG);
    post(&mut world, 0..2000, |number| json!({"labels": {"n": "standing", "a": number}}));
    world.run_until(START_MS + 2000);
    // Its backlog at another receiver does not count.
    post(&mut world, 0..500, |number| json!({"labels": {"n": number, "team": "other"}}));
    let storm = Vec::from_iter((0..300).map(|number| json!({"labels": {"n": number.to_string()}})));
    assert_eq!(world.call("storm", "POST", "/alerts", &json!(storm)).0, 200);
    world.now_ms += 1;
    assert_eq!(world.call("storm", "POST", "/alerts", &json!([{"labels": {"n": "shared"}}])).0, 200);
    post(&mut world, 0..1, |_| json!({"labels": {"n": "shared", "job": "another"}}));
    let mut sent = world.manager.tick(world.now_ms + 2000);
    sent.retain(|notification| notification.receiver == "storm");
    assert!(sent[..2].iter().any(|notification| notification.alerts.len() == 2));
}

#[test]
fn the_default_text_of_a_webhook_has_an_older_alert_beside_a_storm() {
    let mut world = World::new(CONFIG);
    post(&mut world, 0..1, |_| json!({"labels": {"job": "another"}}));
    world.now_ms += 1;
    post(&mut world, 0..300, |number| json!({"labels": {"job": "storm", "a": number}}));
    let sent = world.manager.tick(START_MS + 2000).remove(0).with_default_text("413".to_owned());
    assert!(sent.alerts[..10].iter().any(|one| one.alert.labels.get("job") == "another"));
}
