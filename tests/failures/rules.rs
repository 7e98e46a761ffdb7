//! Rules while a shard is unavailable, or other rules are slow.

use serde_json::Value;
use tern_jepsen::client::Client;
use tern_jepsen::cluster::{Cluster, Ground};
use tern_jepsen::wait;

use crate::rules::{Sink, owner, time_ms, wait_for_evaluators};
use crate::scraping::BEGIN_LIMIT;
use crate::support::*;

async fn expect_number(client: &Client, query: &str, expected: Option<f64>) -> TestResult {
    wait::until(query, BEGIN_LIMIT, || async {
        let found = client.number(query, now_ms() as f64 / 1000.0).await.map_err(|error| error.to_string())?;
        if found == expected { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await?;
    Ok(())
}

pub async fn wait_for_alerts(sink: &Sink, names: &[&str]) -> TestResult {
    let missing = || names.iter().find(|name| sink.of(name).is_empty());
    wait::until("alerts to be sent", BEGIN_LIMIT, || std::future::ready(missing().map_or(Ok(()), |name| Err(format!("no {name}")))))
        .await?;
    Ok(())
}

/// Waits until the last alert of this name that was sent lasts beyond `after_ms`.
async fn wait_for_end_after(sink: &Sink, name: &str, after_ms: i64) -> TestResult {
    wait::until("the alert to be resent", BEGIN_LIMIT, || {
        let ends = Vec::from_iter(sink.of(name).iter().filter_map(|alert| time_ms(&alert["endsAt"]).ok()));
        std::future::ready(if ends.last().is_some_and(|ends_ms| *ends_ms > after_ms) {
            Ok(())
        } else {
            Err(format!("it ends at {ends:?}"))
        })
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn an_alert_is_sent_and_resent_while_a_rule_that_follows_it_is_slow() -> TestResult {
    let sink = Sink::start().await?;
    let ground = Ground { clocks: Some(0), ..Ground::loopback() };
    let cluster = Cluster::start_on(ground, TERN, 1, &["--alerting-alertmanagers", &sink.address]).await?;
    // It takes its timeout, which outlasts the test.
    let slow = "{record: slow, expr: 'max_over_time(deriv(vector(time())[200s:1ms])[200s:1ms])'}";
    let group = format!("{{name: g, interval: 2m, rules: [{{alert: First, expr: vector(1)}}, {slow}]}}");
    expect_status(&cluster.client(1).post("/config/v1/rules/n", &[], group).await?, 202);
    wait_for_alerts(&sink, &["First"]).await?;
    // This is the state that was committed for the alert.
    let rules = cluster.client(1).get("/api/v1/rules", &[]).await?.data()?;
    let [first, second] = [0, 1].map(|index| &rules["groups"][0]["rules"][index]);
    assert_eq!([&first["state"], &second["health"]], ["firing", "unknown"]);
    // The alert lasts 480 s at most.
    let before_ms = now_ms();
    cluster.set_clock(1, "+400s x1.0")?;
    wait_for_end_after(&sink, "First", before_ms + 800_000).await?;
    cluster.finish()
}

#[tokio::test]
async fn alerts_fire_and_are_resent_although_the_series_of_changed_groups_take_long_to_restore() -> TestResult {
    let sink = Sink::start().await?;
    let cluster = Cluster::start_with(TERN, 1, &["--alerting-alertmanagers", &sink.address]).await?;
    let (client, sample_ms) = (cluster.client(1), now_ms());
    // Each takes its timeout once the series exists, and together they outlast the test.
    let slow = format!("{{record: slow, expr: 'max_over_time(deriv((x @ {})[200s:1ms])[200s:1ms])'}}, ", sample_ms / 1000 + 1).repeat(8);
    let store = async |name: &str, interval: &str, rules: &str| -> TestResult {
        let group = format!("{{name: {name}, interval: {interval}, rules: [{rules}]}}");
        expect_status(&client.post("/config/v1/rules/n", &[], group).await?, 202);
        Ok(())
    };
    store("daily", "1d", &format!("{slow}{{alert: Old, expr: vector(1)}}")).await?;
    store("often", "5s", &slow).await?;
    wait::until("all rules to be healthy", BEGIN_LIMIT, || async {
        let rules = client.get("/api/v1/rules", &[]).await.map_err(|error| error.to_string())?.text();
        if rules.matches(r#""health":"ok""#).count() == 17 { Ok(()) } else { Err(rules) }
    })
    .await?;
    expect_status(&client.ingest(&Value::Array(vec![element("x", &[], sample_ms, 1)])).await?, 204);
    store("daily", "1d", "{alert: Old, expr: vector(1)}").await?;
    store("often", "5s", "{alert: New, expr: vector(1)}").await?;
    wait_for_end_after(&sink, "Old", sample_ms + 4 * 86_400_000).await?;
    wait_for_alerts(&sink, &["New"]).await?;
    cluster.finish()
}

#[tokio::test]
async fn the_rules_that_follow_a_new_alert_are_shown_as_evaluated() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &[]).await?;
    let client = cluster.client(1);
    let group = "{name: g, interval: 1d, rules: [{alert: First, expr: vector(1)}, {record: second, expr: vector(1)}]}".to_owned();
    expect_status(&client.post("/config/v1/rules/n", &[], group).await?, 202);
    wait::until("both rules to be healthy", BEGIN_LIMIT, || async {
        let rules = client.get("/api/v1/rules", &[]).await.map_err(|error| error.to_string())?.text();
        if rules.matches(r#""health":"ok""#).count() == 2 { Ok(()) } else { Err(rules) }
    })
    .await?;
    cluster.finish()
}

#[tokio::test]
async fn the_series_of_a_group_that_is_deleted_during_an_outage_end_after_it() -> TestResult {
    let mut cluster = Cluster::start_with(TERN, 3, &["--cluster-replication-factor", "1"]).await?;
    wait_for_evaluators(&cluster).await?;
    let group = "{name: g, interval: 1s, rules: [{record: ended, expr: source}]}".to_owned();
    expect_status(&cluster.client(1).post("/config/v1/rules/n", &[], group).await?, 202);
    let dying = owner(&cluster, "g").await?;
    let client = cluster.client(dying % 3 + 1);
    // So many that each shard has some. They are newer than the group's first iteration, which is the last one that its owner commits.
    let sources = (0..40).map(|number: u32| element("source", &[("n", &number.to_string())], now_ms(), 1)).collect();
    expect_status(&client.ingest(&Value::Array(sources)).await?, 204);
    expect_number(&client, "count(count_over_time(ended[1h]) > 2)", Some(40.0)).await?;
    cluster.kill(dying)?;
    wait::until("the rule to fail", BEGIN_LIMIT, || async {
        let rules = client.get("/api/v1/rules", &[]).await.map_err(|error| error.to_string())?.text();
        if rules.contains(r#""health":"err""#) { Ok(()) } else { Err(rules) }
    })
    .await?;
    expect_status(&client.send("DELETE", "/config/v1/rules/n/g", &[], "").await?, 202);
    wait::until("a failed attempt to end the series", BEGIN_LIMIT, || {
        let has_failed = cluster.log_lines("of a deleted rule group wait for a shard").is_ok_and(|lines| !lines.is_empty());
        std::future::ready(if has_failed { Ok(()) } else { Err("no such line in the logs".to_owned()) })
    })
    .await?;
    cluster.start_node(dying)?;
    expect_number(&client, "count(ended)", None).await?;
    cluster.finish()
}
