//! Limits on what one sender can use: memory, matching work, and the size of responses and notifications. Others must not be affected.

use alerting::manager::alert::PostedAlert;
use alerting::manager::api::{Parameters, Server, Write, read};
use alerting::manager::config::Config;
use alerting::manager::matcher::{all_match, matchers_json, parse_matchers};
use alerting::manager::receivers::exchange::Step;
use alerting::manager::receivers::{bounded_step, large_step, step};
use alerting::manager::{Batch, Sender};
use model::labels::LabelSet;
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::allocator::peak_of;
use crate::receivers::notification;
use crate::world::{START_MS, World};

const CONFIG: &str = "
route: {receiver: hook, group_by: [team], group_wait: 10s, group_interval: 10s, repeat_interval: 1h}
receivers: [{name: hook, webhook_configs: [{url: '${sink}/hook'}]}]
inhibit_rules: [{source_matchers: [kind=source], target_matchers: [kind=target]}]";
const FAR_MS: i64 = 70 * 365 * 86_400_000;
pub const NEAR_MS: i64 = 600_000;

pub fn alert(pairs: &[(&str, &str)], lasts_ms: i64) -> PostedAlert {
    let labels = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    PostedAlert { labels, starts_ms: Some(START_MS), ends_ms: Some(START_MS + lasts_ms), ..PostedAlert::default() }
}

/// Returns the errors. Nothing is committed.
pub fn post(world: &mut World, sender: Sender, alerts: impl IntoIterator<Item = PostedAlert>) -> Vec<String> {
    let mut batch = Batch::new(sender, alerts.into_iter().collect());
    while !batch.is_done() {
        world.manager.take_part(&mut batch, world.now_ms);
    }
    batch.errors()
}

fn silence(world: &mut World, sender: &str, matchers: &str, ends: &str, comment: &str) -> (u16, Value) {
    let matchers = matchers_json(&parse_matchers(matchers).unwrap());
    let body = json!({"matchers": matchers, "startsAt": "2027-01-01T00:00:00Z", "endsAt": ends, "createdBy": "a", "comment": comment});
    world.call(sender, "POST", "/silences", &body)
}

fn mute(world: &mut World, matchers: &str) -> (u16, Value) {
    silence(world, "a", matchers, "2099-01-01T00:00:00Z", "")
}

/// Posts large alerts until there is no room even for small ones.
pub fn flood(world: &mut World, sender: Sender, name: impl Fn(usize) -> String, lasts_ms: i64) {
    for (numbers, bytes) in [(0..1800, 60_000), (2000..2400, 0)] {
        let annotations = LabelSet::from([("text".to_owned(), "x".repeat(bytes))]);
        let of = |number: usize| alert(&[("alertname", &name(number)), ("i", &number.to_string())], lasts_ms);
        let refusals = post(world, sender, numbers.map(|number| PostedAlert { annotations: annotations.clone(), ..of(number) }));
        assert!(bytes == 0 || refusals[0].contains("quota for"), "{refusals:?}");
    }
}

#[test]
fn a_posted_alert_cannot_choose_its_receiver() {
    let mut world = World::new("route: {receiver: usual}\nreceivers: [{name: usual}, {name: other}]");
    assert_eq!(world.call("a", "POST", "/alerts", &json!([{"labels": {"alertname": "A", "__notify__": "other"}}])).0, 200);
    assert_eq!(world.get("/alerts").1[0]["receivers"][0]["name"], "usual");
}

#[test]
fn a_flood_of_alerts_keeps_out_only_its_like() {
    let (client, other) = (Sender::client("a"), Sender::client("b"));
    let [one_name, many_names]: [fn(usize) -> String; 2] = [|_| "Flood".to_owned(), |number| number.to_string()];
    for (case, (flooder, name, lasts_ms, real)) in [
        (client, one_name, FAR_MS, client),
        (client, many_names, FAR_MS, client),
        (client, one_name, NEAR_MS, client),
        (client, many_names, NEAR_MS, other),
        (client, many_names, NEAR_MS, Sender::RULES),
        (Sender::RULES, one_name, NEAR_MS, Sender::RULES),
    ]
    .into_iter()
    .enumerate()
    {
        let mut world = World::new(CONFIG);
        let real_ones =
            |round: &str| (0..100).map(|number| alert(&[("alertname", "Real"), (round, &number.to_string())], NEAR_MS)).collect::<Vec<_>>();
        assert_eq!(post(&mut world, real, real_ones("before")), [""; 0], "{case}");
        flood(&mut world, flooder, name, lasts_ms);
        assert_eq!(post(&mut world, real, real_ones("after")), [""; 0], "{case}");
        assert_eq!(world.get("/alerts?filter=alertname=Real").1.as_array().unwrap().len(), 200, "{case}");
    }
}

#[test]
fn a_new_leader_evicts_the_flood_and_not_the_older_alerts_of_its_name() {
    let mut world = World::new(CONFIG);
    let of = |name: &str, kind: &str, number: usize, bytes: usize| PostedAlert {
        annotations: LabelSet::from([("text".to_owned(), "x".repeat(bytes))]),
        starts_ms: Some(START_MS - i64::from(kind == "real")),
        ..alert(&[("alertname", name), ("is", kind), ("instance", &format!("{kind}{number}"))], NEAR_MS)
    };
    assert_eq!(post(&mut world, Sender::RULES, (0..100).map(|number| of("Down", "real", number, 0))), [""; 0]);
    assert_ne!(post(&mut world, Sender::RULES, (0..1800).map(|number| of("Down", "flood", number, 60_000))), [""; 0]);
    world.commit();
    world.fail_over();
    assert_eq!(post(&mut world, Sender::RULES, (0..400).map(|number| of("Other", "later", number, 60_000))), [""; 0]);
    assert_eq!(world.get("/alerts?filter=is=real").1.as_array().unwrap().len(), 100);
}

#[test]
fn a_flood_of_groups_stays_within_the_store() {
    let webhooks = vec!["{url: '${sink}/hook'}"; 50].join(", ");
    let mut world = World::new(&format!("route: {{receiver: r, group_by: [i]}}\nreceivers: [{{name: r, webhook_configs: [{webhooks}]}}]"));
    let refusals = post(&mut world, Sender::client("a"), (0..7000).map(|number| alert(&[("i", &number.to_string())], FAR_MS)));
    assert!(refusals[0].contains("quota for"), "{refusals:?}");
}

#[test]
fn an_alert_is_charged_for_each_integration_that_records_it() {
    let webhooks = vec!["{url: '${sink}/hook'}"; 100].join(", ");
    let mut world = World::new(&format!("route: {{receiver: r}}\nreceivers: [{{name: r, webhook_configs: [{webhooks}]}}]"));
    let refusals = post(&mut world, Sender::client("a"), (0..24_000).map(|number| alert(&[("i", &number.to_string())], FAR_MS)));
    assert!(refusals[0].contains("quota for"), "{refusals:?}");
}

#[test]
fn groups_go_with_the_alerts_that_are_dropped() {
    let mut world = World::new("route: {receiver: r, group_by: [alertname]}\nreceivers: [{name: r}]");
    let large = |sender: &str, number: usize| alert(&[("alertname", &format!("{sender}{number}{}", "x".repeat(60_000)))], FAR_MS);
    for sender in ["a", "b"] {
        post(&mut world, Sender::client(sender), (0..900).map(|number| large(sender, number)));
    }
    assert!(world.manager.take_increments().alerts_dropped > 300);
    let groups = world.manager.changes().iter().filter(|change| change.key.starts_with("group/") && change.value.is_some()).count();
    assert_eq!(groups, world.manager.alerts().count());
}

#[test]
fn a_notification_about_a_flood_is_bounded_and_shows_the_small_alerts() {
    let mut world = World::new(CONFIG);
    flood(&mut world, Sender::client("a"), |_| "Flood".to_owned(), FAR_MS);
    post(&mut world, Sender::RULES, [alert(&[("alertname", "Real")], NEAR_MS)]);
    let count = world.manager.alerts().count();
    let notification = world.manager.tick(START_MS + 10_000).remove(0);
    assert!(notification.rendering_bytes() <= 96 << 20 && notification.alerts.len() + notification.left_out == count);
    assert!(notification.alerts.iter().any(|notified| notified.alert.labels.get("alertname") == "Real"));
}

#[test]
fn a_flood_of_silences_keeps_out_only_its_like() {
    let long = "x".repeat(200_000);
    for (matcher, comment) in [("a=b", long.as_str()), ("a=~.*a.{20}x", ""), (&vec!["a=b"; 100].join(","), "")] {
        let mut world = World::new(CONFIG);
        let early = silence(&mut world, "b", "alertname=Early", "2099-01-01T00:00:00Z", "").1;
        let answers = (0..1000).map(|_| silence(&mut world, "a", matcher, "2099-01-01T00:00:00Z", comment));
        let refusal = answers.into_iter().find(|(status, _)| *status != 200).expect("a bound").1;
        assert!(refusal.as_str().unwrap().contains("quota for"), "{refusal}");
        world.fail_over();
        let kept = world.get("/silences").1.as_array().unwrap().len();
        for (sender, ends) in [("a", "2027-01-15T10:00:00Z"), ("b", "2099-01-01T00:00:00Z")] {
            (0..5).for_each(|_| assert_eq!(silence(&mut world, sender, matcher, ends, comment).0, 200, "{matcher}"));
        }
        assert_eq!(world.get("/silences").1.as_array().unwrap().len(), kept + 10, "none is dropped");
        assert_eq!(world.get(&format!("/silence/{}", early["silenceID"].as_str().unwrap())).0, 200);
        assert_eq!(post(&mut world, Sender::RULES, [alert(&[("a", &"ab".repeat(450))], NEAR_MS)]), [""; 0]);
    }
}

#[test]
fn while_memory_is_scarce_a_sender_of_large_silences_makes_room_by_expiring_its_own() {
    let (mut world, long) = (World::new(CONFIG), "x".repeat(200_000));
    let post = |world: &mut World, sender| silence(world, sender, "a=b", "2099-01-01T00:00:00Z", &long);
    let expire = |world: &mut World, answer: &Value| {
        assert_eq!(world.call("a", "DELETE", &format!("/silence/{}", answer["silenceID"].as_str().unwrap()), &Value::Null).0, 200);
    };
    let (own, other) = (post(&mut world, "a").1, post(&mut world, "b").1);
    expire(&mut world, &other);
    world.manager.set_memory_scarce(true);
    assert_eq!((0..30).map(|_| post(&mut world, "a").0).find(|status| *status != 200), Some(503));
    assert_eq!(world.get(&format!("/silence/{}", other["silenceID"].as_str().unwrap())).0, 200, "it evicts none of another sender");
    expire(&mut world, &own);
    assert_eq!(["a", "a", "b"].map(|sender| post(&mut world, sender).0), [200, 503, 200]);
}

#[test]
fn a_silence_takes_room_for_all_states_that_can_be_active_together() {
    for matcher in ["a=~.*(word){250}s", "a=~(.{40}|)(word){250}s"] {
        let mut world = World::new(CONFIG);
        let kept = (0..20).take_while(|_| mute(&mut world, matcher).0 == 200).count();
        assert!((1..=8).contains(&kept), "{kept} of {matcher}");
    }
}

#[test]
fn an_alert_is_matched_once_and_only_against_silences_that_can_match() {
    let steps = |silences: usize, begin: &str| {
        let mut world = World::new(CONFIG);
        for number in 0..silences {
            assert_eq!(mute(&mut world, &format!("alertname=~Instance.*|Node.*,instance=~{begin}-{number}-.*")).0, 200);
        }
        let alerts = || (0..1000).map(|number| alert(&[("alertname", "NodeDown"), ("instance", &format!("node-{number}-a"))], NEAR_MS));
        post(&mut world, Sender::RULES, alerts());
        let first = world.manager.steps();
        world.run_until(START_MS + 30_000);
        assert_eq!((world.manager.snapshot().counts(world.now_ms).alerts_suppressed, world.manager.steps()), (silences, first));
        first
    };
    // Against all silences it would be 50 000 steps for each alert.
    assert!(steps(1000, "node") < steps(0, "") + 1000 * 200);
    assert!(steps(1000, ".*") < steps(0, "") + 1000 * 3000);
}

#[test]
fn patterns_times_long_labels_are_refused_whichever_comes_last() {
    let patterns = vec!["x=~.*a.*b.*"; 99].join(",");
    let long = |number: usize| alert(&[("i", &number.to_string()), ("x", &"ab".repeat(30_000))], NEAR_MS);
    let mut world = World::new(CONFIG);
    (0..2).for_each(|_| assert_eq!(mute(&mut world, &patterns).0, 200));
    let refusals = post(&mut world, Sender::client("a"), [long(0), alert(&[("x", "ab")], NEAR_MS)]);
    assert!(refusals.len() == 1 && refusals[0].contains("labels of the alert are too long"), "{refusals:?}");

    let mut world = World::new(CONFIG);
    assert_eq!(post(&mut world, Sender::client("a"), (0..25).map(long)), [""; 0]);
    assert!(mute(&mut world, &patterns).1.as_str().unwrap().contains("takes too long"));
    assert_eq!(mute(&mut world, &format!("i=7,{patterns}")).0, 200, "as the refusal advises");
    assert!(world.get("/alerts?filter=x=~.*a.{30}x").1.as_str().unwrap().contains("takes too long"));
}

#[test]
fn a_new_leader_keeps_and_counts_an_alert_that_it_cannot_match_against_all_silences() {
    let mut world = World::new(CONFIG);
    let alerts = ["ab".repeat(30_000), "ab".to_owned()].map(|value| alert(&[("x", &value)], NEAR_MS));
    assert_eq!(post(&mut world, Sender::client("a"), alerts), [""; 0]);
    (0..2).for_each(|_| assert_eq!(mute(&mut world, &vec!["x=~.*a.*b.*"; 99].join(",")).0, 200));
    assert_eq!(world.manager.take_increments().silences_skipped, 0);
    world.commit();
    world.fail_over();
    assert_eq!((world.manager.alerts().count(), world.manager.take_increments().silences_skipped), (2, 1));
}

#[test]
fn filters_on_receivers_are_charged() {
    let world =
        World::new(&format!("route: {{receiver: a}}\nreceivers: [{{name: a}}, {{name: b, labels: {{x: {}}}}}]", "b".repeat(500_000)));
    assert_eq!(world.get("/receivers?receiver=a").1.as_array().unwrap().len(), 1);
    let filter = "receiver_matchers=x=~.*a.{70}x";
    for path in ["/receivers", "/alerts", "/alerts/groups"] {
        assert!(world.get(&format!("{path}?{filter}")).1.as_str().unwrap().contains("takes too long"), "{path}");
    }
}

#[test]
fn a_new_leader_flushes_before_it_has_matched_all_long_labels() {
    let mut world = World::new(CONFIG);
    (0..2).for_each(|_| assert_eq!(mute(&mut world, &vec!["x=~.*a.*"; 80].join(",")).0, 200));
    let long = |number: usize| alert(&[("team", "long"), ("i", &number.to_string()), ("x", &"a".repeat(50_000))], NEAR_MS);
    assert_eq!(post(&mut world, Sender::client("a"), (0..40).map(long)), [""; 0]);
    post(&mut world, Sender::client("a"), [alert(&[("team", "real")], NEAR_MS)]);
    world.commit();
    world.now_ms += 10_500;
    world.fail_over();
    world.happen();
    // All alerts take 320 million. The load and the tick get 120 million, and each may end with an alert that overruns by 30 million.
    assert!(world.manager.steps() < 250_000_000 && world.received.len() == 1, "{}", world.manager.steps());
    world.run_until(START_MS + 30_000);
    assert_eq!((world.received.len(), world.manager.snapshot().counts(world.now_ms).alerts_suppressed), (1, 40));
}

#[test]
fn a_list_does_not_grow_with_the_product_of_alerts_and_what_mutes_them() {
    let mut world = World::new(CONFIG);
    (0..100).for_each(|_| assert_eq!(mute(&mut world, "kind=target").0, 200));
    for kind in ["source", "target"] {
        post(&mut world, Sender::RULES, (0..100).map(|number| alert(&[("kind", kind), ("i", &number.to_string())], NEAR_MS)));
    }
    let status = &world.get("/alerts?filter=kind=target").1[0]["status"];
    assert_eq!(["silencedBy", "inhibitedBy"].map(|name| status[name].as_array().unwrap().len()), [20, 20]);
}

#[test]
fn a_snapshot_does_not_change() {
    let mut world = World::new(CONFIG);
    post(&mut world, Sender::RULES, [alert(&[("kind", "target")], NEAR_MS)]);
    let snapshot = world.manager.snapshot();
    let before = snapshot.counts(START_MS);
    mute(&mut world, "kind=target");
    post(&mut world, Sender::RULES, [alert(&[("kind", "source")], NEAR_MS)]);
    assert!(snapshot.counts(START_MS) == before && world.manager.snapshot().counts(START_MS) != before);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    /// The model matches every alert against every silence.
    #[test]
    fn the_index_finds_what_matching_everything_finds(
        steps in prop::collection::vec((0..5, r#"[ab](=|!=)"[xy]{0,2}"|[ab](=~|!~)"(x|y|x\?|y\*|\.|\.\*|\(xy\|y\)|\.\*xyx){0,3}"(,b="x")?"#, "[xy]{0,6}", "[xy]{0,2}"), 1..40)
    ) {
        let (mut world, mut silences) = (World::new(CONFIG), Vec::new());
        for (kind, matchers, a, b) in steps {
            match kind {
                0 | 1 => silences.extend(mute(&mut world, &matchers).1["silenceID"].as_str().map(|id| (id.to_owned(), parse_matchers(&matchers).unwrap()))),
                2 if !silences.is_empty() => drop(world.call("a", "DELETE", &format!("/silence/{}", silences.remove(0).0), &Value::Null)),
                3 if a.len() == 2 => { world.commit(); world.fail_over() }
                _ => drop(post(&mut world, Sender::RULES, [alert(&[("a", &a), ("b", &b), ("c", "c")], NEAR_MS)])),
            }
        }
        for listed in world.get("/alerts").1.as_array().unwrap() {
            let labels: LabelSet = serde_json::from_value(listed["labels"].clone()).unwrap();
            let expected: Vec<&String> = silences.iter().filter(|(_, matchers)| all_match(matchers, &labels)).map(|(id, _)| id).collect();
            prop_assert_eq!(&listed["status"]["silencedBy"], &json!(expected));
        }
    }
}

#[test]
fn notifications_stay_pending_while_their_receiver_is_behind() {
    let mut world = World::new(
        "route: {receiver: slow, group_by: [i], routes: [{receiver: other, matchers: [i=real]}]}
receivers: [{name: slow, webhook_configs: [{url: '${sink}/a'}]}, {name: other, webhook_configs: [{url: '${sink}/b'}]}]",
    );
    let large = (0..600).map(|number| alert(&[("i", &format!("{number}{}", "x".repeat(60_000)))], NEAR_MS));
    assert_eq!(post(&mut world, Sender::RULES, large.chain([alert(&[("i", "real")], NEAR_MS)])), [""; 0]);
    let started = world.manager.tick(START_MS + 30_000);
    assert!(started.len() < 400 && started.iter().any(|notification| notification.receiver == "other"));
    post(&mut world, Sender::RULES, [alert(&[("i", "small")], NEAR_MS)]);
    assert_eq!(world.manager.tick(START_MS + 31_000).len(), 1, "only the small one");
    let waiting = 601 - started.len();
    drop(started);
    assert_eq!(world.manager.tick(world.manager.next_wakeup()).len(), waiting);
}

#[test]
fn a_parsed_call_takes_little_more_memory_than_its_body() {
    let labels = |count: usize| Vec::from_iter((0..count).map(|name| format!(r#""{name}":"1""#))).join(",");
    let alerts = |count: usize, alert: String| format!("[{}]", vec![alert; count].join(","));
    for (path, body, is_accepted) in [
        ("/alerts", alerts(100_000, r#"{"labels":{"a":"1"}}"#.to_owned()), true),
        ("/alerts", alerts(200, format!(r#"{{"labels":{{{}}}}}"#, labels(1000))), true),
        ("/alerts", alerts(1, format!(r#"{{"labels":{{"a":"1"}},"annotations":{{"a":"{}"}}}}"#, ",[".repeat(500_000))), true),
        ("/alerts", alerts(1, format!(r#"{{"labels":{{{}}}}}"#, labels(200_000))), false),
        ("/silences", format!("{{{}}}", labels(200_000)), false),
    ] {
        let call = Write { method: "POST", path, content_type: None, body: body.as_bytes(), sender: Sender::client("a") };
        let peak = peak_of(|| call.read());
        assert!(peak < 4 * body.len(), "{peak} bytes for {} bytes of {body:.40}", body.len());
        assert_eq!(call.read().is_ok(), is_accepted, "{body:.40}");
    }
}

#[test]
fn the_route_labels_of_a_list_share_one_budget() {
    let labels = "{slow: '{{ range 500000 }}{{ end }}ok', status: '{{ .Status }}'}";
    let mut world = World::new(&format!("route: {{receiver: a, group_by: [i], labels: {labels}}}\nreceivers: [{{name: a}}]"));
    post(&mut world, Sender::RULES, (0..30).map(|number| alert(&[("i", &number.to_string())], NEAR_MS)));
    let groups = world.get("/alerts/groups").1;
    let label = |group: usize, name: &str| groups[group]["routeLabels"][name].as_str().unwrap();
    assert_eq!((label(0, "slow"), label(29, "status")), ("ok", "firing"));
    assert!(label(29, "slow").contains("all templates together"), "{groups}");
}

#[test]
fn a_list_pays_for_the_templates_of_each_group() {
    let labels = format!("{{long: '{{{{ if false }}}}{}{{{{ end }}}}ok'}}", "x".repeat(100_000));
    let mut world = World::new(&format!("route: {{receiver: a, group_by: [i], labels: {labels}}}\nreceivers: [{{name: a}}]"));
    post(&mut world, Sender::RULES, numbered(400));
    let groups = world.get("/alerts/groups").1;
    assert_eq!(groups[0]["routeLabels"]["long"], "ok");
    assert!(groups[399]["routeLabels"]["long"].as_str().unwrap().contains("shorten the templates"));
}

/// A receiver with so many webhooks.
pub fn receiver(name: &str, webhooks: usize) -> String {
    format!("{{name: {name}, webhook_configs: [{}]}}", "{url: 'http://a.test'},".repeat(webhooks))
}

fn numbered(count: usize) -> impl Iterator<Item = PostedAlert> {
    (0..count).map(|number| alert(&[("i", &number.to_string())], NEAR_MS))
}

#[test]
fn a_reload_gives_every_alert_its_first_route_and_more_while_there_is_room() {
    // A group of `wide` is charged 37 KB, so about 2600 fit.
    let (receivers, routes) =
        (format!("receivers: [{}, {}]", receiver("first", 1), receiver("wide", 100)), "{receiver: wide, continue: true},".repeat(20));
    let mut world = World::new(CONFIG);
    post(&mut world, Sender::client("a"), numbered(300));
    post(&mut world, Sender::client("b"), [alert(&[("i", "real")], FAR_MS)]);
    world.reload(Some(&format!("{receivers}\nroute: {{receiver: first, group_by: [i], routes: [{{continue: true}}, {routes}]}}")));
    for _ in 0..2 {
        assert!(world.manager.group_count() < 3200 && world.manager.take_increments().partly_routed > 100);
        assert_eq!(world.get("/alerts/groups?receiver=first").1.as_array().unwrap().len(), 301);
        assert_eq!(world.get("/alerts?filter=i=real").1[0]["receivers"].as_array().unwrap().len(), 21);
        world.fail_over();
    }
}

#[test]
fn alerts_without_room_for_their_first_group_share_one() {
    let mut world = World::new(CONFIG);
    post(&mut world, Sender::client("a"), numbered(4000));
    world.reload(Some(&format!("receivers: [{}]\nroute: {{receiver: wide, group_by: [i]}}", receiver("wide", 100))));
    let listed = world.get("/alerts/groups").1;
    let groups = listed.as_array().unwrap();
    assert!(groups.len() < 3000 && groups.len() == world.manager.group_count());
    assert_eq!(groups.iter().map(|group| group["alerts"].as_array().unwrap().len()).sum::<usize>(), 4000);
}

#[test]
fn a_full_room_keeps_its_groups_and_inhibitions_at_a_reload_and_with_a_new_leader() {
    let mut world = World::new(&format!(
        "receivers: [{}]\nroute: {{receiver: wide, group_by: [team]}}\ninhibit_rules: [{{source_matchers: [kind=source]}}]",
        receiver("wide", 10)
    ));
    let of_teams = |kind: &'static str, lasts_ms: i64| {
        (0..300).map(move |number: usize| alert(&[("team", &number.to_string()), ("kind", kind)], lasts_ms))
    };
    // These pay for the groups. They have ended, so the flood evicts them.
    post(&mut world, Sender::RULES, of_teams("first", 1));
    post(&mut world, Sender::RULES, of_teams("second", NEAR_MS).chain([alert(&[("kind", "source")], NEAR_MS)]));
    world.now_ms += 1000;
    flood(&mut world, Sender::RULES, |_| String::new(), NEAR_MS);
    let state = |world: &World| (world.manager.group_count(), world.manager.snapshot().counts(world.now_ms).alerts_suppressed);
    let before = state(&world);
    world.reload(None);
    assert_eq!((state(&world), world.manager.take_increments().partly_routed), (before, 0));
    world.fail_over();
    assert_eq!((state(&world), world.manager.take_increments().partly_routed), (before, 0));
}

#[test]
fn resolved_alerts_are_not_each_charged_for_the_group_that_they_have_left() {
    let mut world = World::new(&format!("receivers: [{}]\nroute: {{receiver: wide}}", receiver("wide", 100)));
    post(&mut world, Sender::RULES, (0..3000).map(|number| alert(&[("i", &number.to_string())], 1)));
    world.run_until(START_MS + 31_000);
    world.commit();
    world.fail_over();
    assert_eq!((world.manager.alerts().count(), world.manager.group_count()), (3000, 0));
    assert_eq!(world.manager.take_increments().partly_routed, 0);
}

#[test]
fn inhibition_roles_take_room_and_steps() {
    let config = format!("receivers: [{{name: a}}]\nroute: {{receiver: a}}\ninhibit_rules: [{}]", "{source_matchers: [a=b]},".repeat(2000));
    let mut world = World::new(&config);
    let refusals = post(&mut world, Sender::client("a"), numbered(1000));
    assert!(refusals[0].contains("quota for") && world.manager.steps() > 1000 * 2000 * 8, "{refusals:?}");

    let mut world = World::new(CONFIG);
    post(&mut world, Sender::client("a"), numbered(1500));
    world.reload(Some(&config));
    assert!(world.manager.take_increments().partly_routed > 100 && world.manager.alerts().count() == 1500);
}

#[test]
fn an_attempt_is_charged_for_its_copies_of_the_configuration() {
    let long = "x".repeat(100_000);
    let hook = format!("{{url: 'http://a.test', http_config: {{bearer_token: {long}}}}}");
    let mut world =
        World::new(&format!("route: {{receiver: a, labels: {{a: {long}}}}}\nreceivers: [{{name: a, webhook_configs: [{hook}]}}]"));
    post(&mut world, Sender::RULES, numbered(1));
    assert!(*world.manager.tick(START_MS + 30_000)[0].held_bytes > 200_000);
}

#[test]
fn the_integrations_of_a_hanging_receiver_leave_room_for_others() {
    let route = "{receiver: slow, group_by: [i], routes: [{receiver: other, matchers: [i=real]}]}";
    let mut world = World::new(&format!("route: {route}\nreceivers: [{}, {}]", receiver("slow", 100), receiver("other", 1)));
    let annotations = LabelSet::from([("text".to_owned(), "x".repeat(60_000))]);
    post(&mut world, Sender::RULES, numbered(60).map(|alert| PostedAlert { annotations: annotations.clone(), ..alert }));
    let started = world.manager.tick(START_MS + 30_000);
    assert!(started.iter().map(|notification| *notification.held_bytes).sum::<usize>() < 192 << 20);
    post(&mut world, Sender::RULES, [alert(&[("i", "real")], NEAR_MS)]);
    let later = world.manager.tick(START_MS + 31_000);
    assert!(later.len() == 1 && later[0].receiver == "other");
    drop(started);
    assert!(world.manager.tick(START_MS + 32_000).len() > 1000, "the others have waited");
}

#[test]
fn a_list_holds_the_route_labels_of_one_group_at_a_time() {
    let labels: String = (0..1000).map(|number| format!("l{number}: a,")).collect();
    let mut world = World::new(&format!("route: {{receiver: a, group_by: [i], labels: {{{labels}}}}}\nreceivers: [{{name: a}}]"));
    post(&mut world, Sender::RULES, numbered(200));
    let (snapshot, parameters) = (world.manager.snapshot(), Parameters::parse(""));
    // The reply has 2 MiB, and the copies would have 12 and more.
    assert!(peak_of(|| read(&snapshot, &Server::default(), "/alerts/groups", &parameters, START_MS)) < 10 << 20);
}

#[test]
fn a_message_is_small_only_if_what_its_templates_make_is() {
    let read = |_: &str| -> Result<String, String> { Err(String::new()) };
    let slack = |text: &str| format!("{{api_url: 'http://a.test/', text: &t '{text}', pretext: *t, footer: *t}}");
    let opsgenie = "{api_key: k, responders: [{type: teams, name: '{{ range COUNT }}a,{{ end }}'}]}";
    let webhook = r#"{url: 'http://a.test/', payload: {a: '[{{ range COUNT }}{"a":1},{{ end }}1]'}}"#;
    for count in [2, 4000] {
        for (list, settings) in [
            ("opsgenie_configs", opsgenie.to_owned()),
            ("webhook_configs", webhook.to_owned()),
            ("slack_configs", slack(&format!("{{{{ range COUNT }}}}{}{{{{ end }}}}", "x".repeat(60)))),
            ("slack_configs", slack(&format!("{{{{ if false }}}}{}{{{{ end }}}}", "{{ .Status }}".repeat(count)))),
            ("slack_configs", slack("{{ range COUNT }}{{ range 50 }}{{ end }}{{ end }}")),
        ] {
            let notification = notification(list, &settings.replace("COUNT", &count.to_string()), false);
            let large = step(&notification, &[], &read);
            assert!(matches!(large, Step::Request(_)), "{large:?} for {settings:.80}");
            assert_eq!(bounded_step(&notification, &[], &read, 4 << 20), (count == 2).then_some(large), "{settings:.80}");
        }
    }
}

#[test]
fn a_large_message_is_bounded_too() {
    let notification = notification("opsgenie_configs", "{api_key: k, tags: '{{ range 200000 }},{{ end }}'}", false);
    let next = step(&notification, &[], &|_| Err(String::new()));
    assert!(matches!(&next, Step::DefaultText(fault) if fault.contains("memory for one message")), "{next:?}");
}

#[test]
fn a_large_message_is_smaller_on_a_small_node() {
    let notification = notification("opsgenie_configs", "{api_key: k, tags: '{{ range 50000 }},{{ end }}'}", false);
    let next = |bytes_max| large_step(&notification, &[], &|_| Err(String::new()), bytes_max);
    assert!(matches!((next(16 << 20), next(256 << 20)), (Step::DefaultText(_), Step::Request(_))));
}

#[test]
fn the_time_intervals_of_a_route_are_bounded() {
    let config = |count: usize| {
        let (names, years) = (vec!["t"; count].join(","), vec!["'2030'"; count].join(","));
        let intervals = format!("time_intervals: [{{name: t, time_intervals: [{{years: [{years}]}}]}}]");
        let route = format!("route: {{receiver: a, routes: [{{mute_time_intervals: [{names}]}}]}}");
        Config::parse("test", &format!("receivers: [{{name: a}}]\n{route}\n{intervals}"))
    };
    assert!(config(50).is_ok());
    assert!(config(100).unwrap_err().to_string().contains("ranges together"));
}

#[test]
fn expired_silences_count_with_the_caches_of_their_patterns() {
    let mut world = World::new(CONFIG);
    for _ in 0..30 {
        let id = mute(&mut world, &vec!["a=~.*a.{9}x"; 100].join(",")).1["silenceID"].as_str().unwrap().to_owned();
        assert_eq!(world.call("a", "DELETE", &format!("/silence/{id}"), &Value::Null).0, 200);
    }
    let kept = world.get("/silences").1.as_array().unwrap().len();
    assert!((1..=5).contains(&kept), "{kept} silences of 13 MiB");
}

fn webhook_with(settings: &str) -> String {
    format!("route: {{receiver: a}}\nreceivers: [{{name: a, webhook_configs: [{{url: 'http://hook.test', {settings}}}]}}]")
}

#[test]
fn the_name_of_a_header_counts_once_for_each_value() {
    for (values, is_accepted) in [(10, true), (2000, false)] {
        let (name, list) = ("h".repeat(900), "a,".repeat(values));
        let proxy = format!("proxy_url: 'http://proxy.test', proxy_connect_header: {{{name}: [{list}]}}");
        for http in [format!("http_headers: {{{name}: {{values: [{list}]}}}}"), proxy] {
            let error = Config::parse("test", &webhook_with(&format!("http_config: {{{http}}}"))).err().map(|error| error.to_string());
            assert!(if is_accepted { error.is_none() } else { error.as_ref().is_some_and(|it| it.contains("1 MiB")) }, "{error:?}");
        }
    }
}

#[test]
fn a_configuration_that_indentation_multiplies_is_not_printed() {
    let lines = format!("[&lines \"{}a\"{}]", "a\\L".repeat(10_000), ",*lines".repeat(40));
    let payload = format!("payload: {}{lines}{}", "{k: ".repeat(50), "}".repeat(50));
    let printed = Config::parse("test", &webhook_with(&payload)).unwrap().print();
    assert!(printed.starts_with("# The configuration is not shown"), "{} bytes", printed.len());
}

#[test]
fn an_alert_that_reaches_too_many_routes_is_refused_unless_a_rule_sends_it() {
    let routes = "{receiver: other, continue: true},".repeat(1001);
    let mut world = World::new(&format!("route: {{receiver: root, routes: [{routes}]}}\nreceivers: [{{name: root}}, {{name: other}}]"));
    assert!(post(&mut world, Sender::client("a"), [alert(&[("alertname", "A")], NEAR_MS)])[0].contains("too many routes"));
    assert_eq!(post(&mut world, Sender::RULES, [alert(&[("alertname", "A")], NEAR_MS)]), [""; 0]);
    assert_eq!(world.manager.take_increments().partly_routed, 1);
    assert_eq!(world.get("/alerts").1[0]["receivers"][0]["name"], "root");
}
