//! The dead man's switch of `deploy/README.md` comes every minute, as it says there.

use serde_json::json;

use crate::world::{START_MS, World};

#[test]
fn the_documented_route_notifies_every_minute_while_leaders_change() {
    let mut blocks = include_str!("../../../deploy/README.md").split("```");
    let config = blocks.find_map(|block| block.strip_prefix("yaml\n").filter(|yaml| yaml.contains("Watchdog"))).unwrap();
    let mut world = World::new(&config.replace("url_file: /etc/tern/watchdog-url", "url: '${sink}/outside'"));
    for half_minute in 0..60 {
        assert_eq!(world.call("a", "POST", "/alerts", &json!([{"labels": {"alertname": "Watchdog"}}])).0, 200);
        world.run_until(START_MS + half_minute * 30_000 + 15_000);
        if half_minute % 7 == 6 {
            world.fail_over();
        }
    }
    let seconds: Vec<i64> = world.received.iter().map(|received| (received.at_ms - START_MS) / 1000).collect();
    assert_eq!(seconds, (0..30).map(|minute| minute * 60).collect::<Vec<_>>());
}
