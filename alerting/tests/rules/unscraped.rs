//! `keep_firing_unscraped_for`: alerts do not resolve because their samples are missing.

use alerting::rules::{AlertState, ReadOptions, read_file};
use model::labels::Labels;
use model::sample::STALE_MARKER;

use crate::world::World;

const START_MS: i64 = 1_800_000_000_000;

/// Scrapes and evaluates every 10 seconds. Each target is an instance, with a character for each scrape: `!` bad, `.` good, `x` the scrape
/// fails, `p` bad and pushed, a blank: there is no such target. Answers for each evaluation what is known of the oldest alert: `F` it fires,
/// `k` it fires with the annotation, `.` neither.
fn play(expr: &str, options: &str, targets: &[(&str, &str)]) -> String {
    let mut world =
        World::new(&format!("groups: [{{name: g, interval: 10s, rules: [{{alert: A, expr: '{expr}', {options}}}]}}]"), START_MS);
    let (mut shown, mut first) = (String::new(), None);
    for step in 0..targets[0].1.len() {
        world.now_ms = START_MS + 10_000 * i64::try_from(step).unwrap();
        for (instance, scrapes) in targets {
            let (up, bad) = match scrapes.as_bytes()[step] {
                b'!' => (1.0, 1.0),
                b'.' => (1.0, 0.0),
                b'x' => (0.0, STALE_MARKER),
                b'p' => (STALE_MARKER, 1.0),
                _ => (STALE_MARKER, STALE_MARKER),
            };
            for (name, value) in [("up", up), ("bad", bad)] {
                world.write(&Labels::from_pairs([("__name__", name), ("job", "a.(pi"), ("instance", *instance)]), value);
            }
        }
        world.evaluate_now();
        // A failover loses nothing.
        world.states[0] = serde_json::from_str(&serde_json::to_string(&world.states[0]).unwrap()).unwrap();
        let mut firing = world.states[0].rules[0].alerts.iter().filter(|alert| alert.state == AlertState::Firing);
        first = first.or_else(|| firing.clone().next().map(|alert| alert.labels.clone()));
        shown.push(match firing.find(|alert| Some(&alert.labels) == first.as_ref()) {
            Some(alert) if alert.annotations.contains("unscraped") => 'k',
            Some(_) => 'F',
            None => '.',
        });
    }
    shown
}

const HOUR: &str = "keep_firing_unscraped_for: 1h";

#[test]
fn an_alert_outlasts_failed_scrapes_and_ends_when_its_target_says_so() {
    let targets = [("a", "!!xxx!!xx...."), ("b", ".............")];
    assert_eq!(play("bad > 0", "for: 0s", &targets), "FF...FF......");
    assert_eq!(play("bad > 0", HOUR, &targets), "FFkkkFFkkk...");
    assert_eq!(play("bad > 0", HOUR, &[("a", "!!!....")]), "FFFF...", "a true end is one evaluation late");
    assert_eq!(play("bad > 0", "keep_firing_unscraped_for: 30s", &[("a", "!!xxxxxx")]), "FFkkk...");
    assert_eq!(play("bad > 0", HOUR, &[("a", "ppp    ")]), "FFFF...", "nobody scrapes it");
}

#[test]
fn an_alert_of_a_replaced_target_goes_on_until_the_successor_could_fire() {
    let options = "for: 20s, keep_firing_unscraped_for: 1h";
    assert_eq!(play("bad > 0", options, &[("old", "!!!!            "), ("new", "      xx!!!!!!!!")]), "..FFkkkkkkkkk...");
    assert_eq!(play("bad > 0", options, &[("old", "!!!!!!!!        "), ("other", "................")]), "..FFFFFFkkkk....");
}

#[test]
fn an_alert_over_several_targets_goes_on_while_none_of_them_is_scraped() {
    for expr in ["sum by (job) (bad) > 0", "sum(bad) > 0"] {
        assert_eq!(play(expr, HOUR, &[("a", "!!!!xxxxxxxxx"), ("b", "....xxx......")]), "FFFFkkkkkk...", "{expr}");
        assert_eq!(play(expr, HOUR, &[("a", "!!!!       "), ("b", "     .....!")]), "FFFFkkkk..F", "{expr}");
    }
}

#[test]
fn the_option_is_for_alerts_and_is_printed_as_it_was_read() {
    let read = |rule: &str| read_file(&format!("groups: [{{name: g, rules: [{{{rule}, expr: up, {HOUR}}}]}}]"), &ReadOptions::default());
    assert!(read("record: a").unwrap_err()[0].cause.contains("'keep_firing_unscraped_for' in recording rule"));
    assert_eq!(serde_json::to_value(&read("alert: A").unwrap().groups[0]).unwrap()["rules"][0]["keep_firing_unscraped_for"], "1h");
}
