//! What a change costs in the store, and that a new leader reads everything, including updates of groups.

use serde_json::{Value, json};

use crate::scenario_file::Trouble;
use crate::world::{START_MS, World};

const CONFIG: &str = "
route: {receiver: hook, group_by: [], group_wait: 1s, group_interval: 1s, repeat_interval: 1h}
receivers: [{name: hook, webhook_configs: [{url: '${sink}/hook', max_alerts: 1}]}]";
const FIRES: &str = "2099-01-01T00:00:00Z";
const IS_OVER: &str = "2027-01-15T08:00:00Z";

fn post(world: &mut World, numbers: std::ops::Range<usize>, ends: &str) {
    let alert = |number: usize| json!({"labels": {"pod": number.to_string()}, "startsAt": "2027-01-15T07:59:59.900Z", "endsAt": ends});
    assert_eq!(world.call("a", "POST", "/alerts", &numbers.map(alert).collect()), (200, Value::Null));
}

#[test]
fn one_changed_alert_costs_what_it_weighs_however_many_there_are() {
    let mut world = World::new(CONFIG);
    post(&mut world, 0..5000, FIRES);
    world.run_until(START_MS + 1500);
    let before = world.written;
    for round in 0..100 {
        match round % 2 {
            0 => post(&mut world, 5000 + round..5001 + round, FIRES),
            _ => post(&mut world, round..round + 1, IS_OVER),
        }
        world.run_until(world.now_ms + 1000);
    }
    let bytes = (world.written - before) / 100;
    assert!(world.received.len() == 101 && bytes < 3000, "{} notifications, {bytes} bytes each", world.received.len());
}

#[test]
fn leaders_that_read_updates_of_a_large_group_tell_the_same_as_one_that_lives() {
    let play = |fails_over: fn(usize) -> bool| {
        let (mut world, mut had_updates) = (World::new(CONFIG), false);
        post(&mut world, 0..400, FIRES);
        for round in 0..60 {
            if round == 20 {
                world.troubles.insert("hook".to_owned(), Trouble { answer: Some(400), delay_ms: 0, until_ms: world.now_ms + 3000 });
            }
            post(&mut world, 400 + round..401 + round, FIRES);
            post(&mut world, round * 9..round * 9 + round % 4, IS_OVER);
            world.run_until(world.now_ms + 1000);
            had_updates |= world.store.keys().any(|key| key.starts_with("group-update/"));
            if fails_over(round) {
                world.fail_over();
            }
        }
        post(&mut world, 0..600, IS_OVER);
        world.run_until(world.now_ms + 3000);
        assert!(had_updates && !world.store.keys().any(|key| key.starts_with("group")));
        world.received.into_iter().map(|received| (received.at_ms, received.key, received.body)).collect::<Vec<_>>()
    };
    let told = play(|_| false);
    assert!(told == play(|_| true) && told == play(|round| round % 7 == 0));
}

#[test]
fn updates_that_a_crash_left_behind_are_removed_and_change_nothing() {
    let mut world = World::new(CONFIG);
    post(&mut world, 0..400, FIRES);
    let mut all_updates = Vec::new();
    for round in 0..30 {
        post(&mut world, 400 + round..401 + round, FIRES);
        world.run_until(world.now_ms + 1000);
        all_updates.extend(world.store.clone().into_iter().filter(|(key, _)| key.starts_with("group-update/")));
    }
    let (keys, told) = (world.store.len(), world.received.len());
    world.store.extend(all_updates);
    assert!(world.store.len() > keys);
    world.fail_over();
    world.run_until(world.now_ms + 3000);
    assert_eq!((world.store.len(), world.received.len()), (keys, told));
}

#[test]
fn the_store_holds_no_more_of_a_group_than_its_alerts_are_charged() {
    let (long, dots) = ("x".repeat(4000), "[.]\\.".repeat(500));
    for (name, pattern, webhooks) in [(long.as_str(), "x", 1), ("a", long.as_str(), 1), ("a", dots.as_str(), 1), ("a", "x", 30)] {
        let webhooks = vec!["{url: '${sink}/hook'}"; webhooks].join(", ");
        let mut world = World::new(&format!(
            "route: {{receiver: r, group_by: [alertname], group_wait: 1s, routes: [{{matchers: ['job!~\"{pattern}\"']}}]}}
receivers: [{{name: r, webhook_configs: [{webhooks}]}}]"
        ));
        world.troubles.insert("hook".to_owned(), Trouble { answer: Some(503), delay_ms: 0, until_ms: i64::MAX });
        let alerts = json!([{"labels": {"alertname": name}, "startsAt": "2027-01-15T07:59:59.900Z", "endsAt": FIRES}]);
        assert_eq!(world.call("a", "POST", "/alerts", &alerts), (200, Value::Null));
        for _ in 0..60 {
            world.run_until(world.now_ms + 1000);
            let stored: usize = world.store.iter().map(|(key, value)| key.len() + value.len()).sum();
            assert!(stored <= world.manager.alert_bytes(), "{stored} bytes, of which {} are charged", world.manager.alert_bytes());
        }
        assert!(world.received.len() > 5);
    }
}

/// The collision is made in the store: alert 0 is moved to the key of alert 1.
#[test]
fn an_alert_whose_fingerprint_is_taken_gets_another_and_keeps_it() {
    let alerts = |world: &World| Vec::from_iter(world.store.clone().into_iter().filter(|(key, _)| key.starts_with("alert/")));
    let [(_, first), (taken, _)] = [0, 1].map(|number| {
        let mut world = World::new(CONFIG);
        post(&mut world, number..number + 1, FIRES);
        alerts(&world).remove(0)
    });
    let mut world = World::new(CONFIG);
    world.store.insert(taken.clone(), first);
    world.fail_over();
    post(&mut world, 1..2, FIRES);
    world.run_until(START_MS + 1500);
    assert_eq!(alerts(&world).len(), 2);
    post(&mut world, 0..1, IS_OVER);
    world.run_until(START_MS + 30 * 60_000);
    for _ in 0..2 {
        post(&mut world, 1..2, FIRES);
        assert!(matches!(&alerts(&world)[..], [(key, _)] if *key != taken));
        world.fail_over();
    }
}
