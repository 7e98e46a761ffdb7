//! Every group is charged exactly once for as long as it exists, so a new leader counts what the old one counted.

use alerting::manager::alert::PostedAlert;
use alerting::manager::notification_log::Fingerprints;
use alerting::manager::{Manager, Sender};
use model::labels::LabelSet;

use crate::bounds::{NEAR_MS, alert, flood, post, receiver};
use crate::scenario_file::Trouble;
use crate::world::{World, setup};

/// With 100 webhooks a group is charged 33 KB and each of its alerts 5 KB, so about 2650 groups fit.
fn config(webhooks: usize) -> String {
    format!("receivers: [{}]\nroute: {{receiver: r, group_by: [team], group_wait: 10s, group_interval: 10s}}", receiver("r", webhooks))
}

fn member(team: usize, name: &str, lasts_ms: i64) -> PostedAlert {
    alert(&[("team", &team.to_string()), ("name", name)], lasts_ms)
}

/// Compares the leader with one that would take over now.
#[track_caller]
fn assert_a_new_leader_counts_the_same(world: &mut World, config: &str) {
    world.commit();
    let documents = world.store.iter().map(|(key, value)| (key.as_str(), value.as_slice()));
    let mut next = Manager::load(setup(config), documents, world.now_ms).unwrap();
    assert_eq!((next.group_count(), next.alert_bytes()), (world.manager.group_count(), world.manager.alert_bytes()));
    assert_eq!(next.take_increments().partly_routed, 0);
}

#[test]
fn a_group_is_charged_once_while_its_alerts_come_and_go() {
    let config = config(1);
    let mut world = World::new(&config);
    let (fires, is_over) = (NEAR_MS, 1);
    for (name, lasts_ms, groups) in [
        ("a", fires, 1),
        ("b", fires, 1),
        ("a", is_over, 1),
        ("b", is_over, 0),
        ("b", fires, 1),
        ("a", fires, 1),
        ("a", is_over, 1),
        ("b", is_over, 0),
    ] {
        assert_eq!(post(&mut world, Sender::RULES, [member(0, name, lasts_ms)]), [""; 0]);
        assert_a_new_leader_counts_the_same(&mut world, &config);
        world.run_until(world.now_ms + 25_000);
        assert_eq!(world.manager.group_count(), groups);
        assert_a_new_leader_counts_the_same(&mut world, &config);
    }
    assert_eq!(world.received.len(), 8, "one for each change");
}

#[test]
fn a_group_still_takes_room_when_its_first_alert_is_evicted() {
    let config = config(100);
    let mut world = World::new(&config);
    world.now_ms += 1000;
    // The first alerts have ended, so later ones evict them.
    post(&mut world, Sender::RULES, (0..6000).flat_map(|team| [member(team, "first", 1), member(team, "second", NEAR_MS)]));
    assert!((2500..2800).contains(&world.manager.group_count()), "{}", world.manager.group_count());
    assert_a_new_leader_counts_the_same(&mut world, &config);
    assert_eq!(post(&mut world, Sender::RULES, (0..2000).map(|team| member(team, "second", 2 * NEAR_MS))), [""; 0], "they are renewed");
}

#[test]
fn an_alert_that_fires_again_needs_room_for_the_group_that_it_opens() {
    let config = config(100);
    let mut world = World::new(&config);
    for teams in [0..2000, 2000..4000] {
        assert_eq!(post(&mut world, Sender::RULES, teams.map(|team| member(team, "a", 1))), [""; 0]);
        world.run_until(world.now_ms + 11_000);
        world.fail_over();
    }
    assert_eq!((world.manager.alerts().count(), world.manager.group_count()), (4000, 0));
    post(&mut world, Sender::RULES, (0..4000).map(|team| member(team, "a", NEAR_MS)));
    assert!((2500..2800).contains(&world.manager.group_count()), "{}", world.manager.group_count());
    assert_a_new_leader_counts_the_same(&mut world, &config);
}

#[test]
fn an_alert_that_grows_takes_over_the_group_of_the_one_that_it_evicts() {
    let config = config(1);
    let mut world = World::new(&config);
    let with_text =
        |bytes: usize, alert: PostedAlert| PostedAlert { annotations: LabelSet::from([("text".to_owned(), "x".repeat(bytes))]), ..alert };
    post(&mut world, Sender::RULES, [with_text(60_000, member(0, "first", 1000)), member(0, "second", NEAR_MS)]);
    flood(&mut world, Sender::RULES, |_| String::new(), NEAR_MS);
    world.now_ms += 2000;
    assert_eq!(post(&mut world, Sender::RULES, [with_text(30_000, member(0, "second", NEAR_MS))]), [""; 0]);
    assert_eq!(world.manager.take_increments().alerts_dropped, 1);
    assert_a_new_leader_counts_the_same(&mut world, &config);
}

#[test]
fn an_evicted_alert_leaves_the_notification_log_while_the_receiver_fails() {
    let config = "
route: {receiver: r, group_by: [team], group_wait: 10s, group_interval: 10s, routes: [{matchers: ['team!=0'], receiver: quiet}]}
receivers: [{name: r, webhook_configs: [{url: '${sink}/hook'}]}, {name: quiet}]";
    let mut world = World::new(config);
    world.troubles.insert("hook".to_owned(), Trouble { answer: Some(503), delay_ms: 0, until_ms: i64::MAX });
    post(&mut world, Sender::RULES, [member(0, "evicted", 15_000), member(0, "stays", NEAR_MS)]);
    world.run_until(world.now_ms + 35_000);
    // The quota is filled by alerts of the same share, which evict those that have ended.
    flood(&mut world, Sender::RULES, |_| String::new(), NEAR_MS);
    assert_eq!(world.manager.take_increments().alerts_dropped, 1);
    world.run_until(world.now_ms + 30_000);
    let groups = world.store.iter().filter(|(key, _)| key.starts_with("group/"));
    let mut groups = groups.map(|(_, value)| serde_json::from_slice::<serde_json::Value>(value).unwrap());
    let group = groups.find(|group| group["labels"]["team"] == "0").unwrap();
    let owed: Fingerprints = serde_json::from_value(group["told"]["webhook[0]"]["owed"].clone()).unwrap();
    assert_eq!(owed.0.len(), 1);
}
