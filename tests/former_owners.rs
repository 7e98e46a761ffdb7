//! A node that has lost a rule group sends none of its alerts. They are observed at an external Alertmanager, which a node reaches even
//! while it is cut off from the others, so nothing depends on the moment at which a partition heals.

use std::sync::Arc;

use anyhow::Context;
use serde_json::Value;
use tern_jepsen::client::Client;
use tern_jepsen::cluster::{Cluster, Ground};
use tern_jepsen::leftovers::Claim;
use tern_jepsen::network::filter;
use tern_jepsen::network::lan::Lan;
use tern_jepsen::wait;

use crate::rules::{LIMIT, Sink, owner, set_level, time_ms, wait_for_evaluators};
use crate::support::*;

/// An alert that is not sent again expires this long after its iteration.
const EXPIRY_MS: i64 = 240_000;
/// There is no mail server, so the built-in alert manager answers with an error, and the group's alerts are sent again at every iteration.
const RESENT: &str = "{alert: Resent, expr: vector(1), labels: {__notify__: nobody@example.com}}";
/// As the first rule of a group, it keeps the beginning of an outage from changing the health of any rule, which would be committed.
const FAILING: &str = r#"{record: failing, expr: 'vector(1) + on () (vector(1) or label_replace(vector(1), "a", "b", "", ""))'}"#;

/// Three nodes in network namespaces, and an external Alertmanager.
struct Site {
    cluster: Cluster,
    sink: Sink,
    lan: Arc<Lan>,
    // Last, because it removes whatever is left.
    _claim: Claim,
}

impl Site {
    async fn start() -> anyhow::Result<Option<Site>> {
        if !is_root() {
            println!("skipped: namespaces need root");
            return Ok(None);
        }
        let claim = Claim::take(0)?;
        let lan = Arc::new(Lan::create(claim.run_name())?);
        let sink = Sink::start_on(lan.receiver_address()).await?;
        let ground = Ground { lan: Some(Arc::clone(&lan)), ..Ground::loopback() };
        let cluster = Cluster::start_on(ground, TERN, 3, &["--alerting-alertmanagers", &sink.address, "--web-admin", "any"]).await?;
        wait_for_evaluators(&cluster).await?;
        Ok(Some(Site { cluster, sink, lan, _claim: claim }))
    }

    /// Cuts a node off from the others, and returns a client of one of them once they have the leaders.
    async fn cut_off(&self, node: u64) -> anyhow::Result<Client> {
        let others: Vec<u64> = self.cluster.numbers().into_iter().filter(|other| *other != node).collect();
        let addresses: Vec<_> = others.iter().map(|other| self.lan.address(*other)).collect();
        filter::drop_from(&self.lan.namespace(node), "cut_off", &addresses, 100)?;
        for other in &others {
            filter::drop_from(&self.lan.namespace(*other), "cut_off", &[self.lan.address(node)], 100)?;
        }
        self.cluster.wait_led_by_others(others[0], node).await?;
        Ok(self.cluster.client(others[0]))
    }

    async fn wait_for_log(&self, text: &str) -> TestResult {
        wait::until(text, LIMIT, || {
            let is_logged = self.cluster.log_lines(text).is_ok_and(|lines| !lines.is_empty());
            std::future::ready(if is_logged { Ok(()) } else { Err("no such line in the logs".to_owned()) })
        })
        .await?;
        Ok(())
    }

    /// Cuts off the owner of the firing alert `High`, lets the next one resolve it, and checks that it stays resolved.
    async fn resolve_without_the_owner(self) -> TestResult {
        let former = owner(&self.cluster, "g").await?;
        set_level(&self.cut_off(former).await?, 0).await?;
        wait_for_messages(&self.sink, "High", |firing| firing.contains(&false)).await?;
        // Between two failed evaluations, it has had its turn to send.
        let client = self.cluster.client(former);
        let before = evaluations(&client).await?;
        wait::until("two more evaluations by the former owner", LIMIT, || async {
            let now = evaluations(&client).await.map_err(|error| error.to_string())?;
            if now >= before + 2.0 { Ok(()) } else { Err(format!("{now} after {before}")) }
        })
        .await?;
        let firing = firing(&self.sink, "High");
        assert!(!firing.windows(2).any(|pair| pair == [false, true]), "it has fired again: {firing:?}");
        self.cluster.finish()
    }
}

/// For each message about an alert, whether it says that it fires.
fn firing(sink: &Sink, name: &str) -> Vec<bool> {
    let is_firing = |message: &Value| time_ms(&message["endsAt"]).is_ok_and(|end_ms| end_ms > now_ms());
    sink.of(name).iter().map(is_firing).collect()
}

async fn wait_for_messages(sink: &Sink, name: &str, are_enough: impl Fn(&[bool]) -> bool) -> TestResult {
    wait::until(&format!("messages about {name}"), LIMIT, || {
        let firing = firing(sink, name);
        std::future::ready(if are_enough(&firing) { Ok(()) } else { Err(format!("{firing:?}")) })
    })
    .await?;
    Ok(())
}

async fn evaluations(client: &Client) -> anyhow::Result<f64> {
    let page = client.get("/metrics", &[]).await?.text();
    let line = page
        .lines()
        .find(|line| line.starts_with("prometheus_rule_evaluations_total{") && line.contains(";g\""))
        .context("it has no group")?;
    Ok(line.rsplit(' ').next().unwrap_or_default().parse()?)
}

async fn put_group(client: &Client, interval: &str, rules: &str) -> TestResult {
    let group = format!("{{name: g, interval: {interval}, rules: [{rules}]}}");
    expect_status(&client.post("/config/v1/rules/n", &[], group).await?, 202);
    Ok(())
}

#[tokio::test]
async fn an_owner_that_is_cut_off_does_not_resend_what_the_next_one_has_resolved() -> TestResult {
    let Some(site) = Site::start().await? else { return Ok(()) };
    let client = site.cluster.client(1);
    set_level(&client, 1).await?;
    put_group(&client, "1s", &format!("{FAILING}, {RESENT}, {{alert: High, expr: level > 0}}")).await?;
    wait_for_messages(&site.sink, "High", |firing| firing.len() >= 2).await?;
    site.resolve_without_the_owner().await
}

#[tokio::test]
async fn an_owner_that_is_cut_off_sends_nothing_although_the_store_has_no_room_for_its_state() -> TestResult {
    let Some(site) = Site::start().await? else { return Ok(()) };
    let client = site.cluster.client(1);
    set_level(&client, 1).await?;
    put_group(&client, "1s", &format!("{FAILING}, {RESENT}, {{alert: High, expr: level > 0}}, {{alert: Large, expr: large, for: 1h}}"))
        .await?;
    wait_for_messages(&site.sink, "High", |firing| !firing.is_empty()).await?;
    for number in 0..30 {
        let group =
            format!("{{name: f{number}, interval: 2s, rules: [{{alert: Filling, expr: filling, for: 1h, labels: {{f: f{number}}}}}]}}");
        expect_status(&client.post("/config/v1/rules/n", &[], group).await?, 202);
    }
    // Documents take all but 16 MiB, and the states of those groups the rest.
    for number in 0..96 {
        client.send("PUT", &format!("/api/v1/kv/{number}"), &[], "x".repeat(1 << 20)).await?;
    }
    // Each has 4 KB that no compression removes.
    let noise = || (0..500).map(|_| format!("{:016x}", rand::random::<u64>())).collect::<Vec<_>>().concat();
    for (metric, count, group) in [("filling", 160, ""), ("large", 220, "g")] {
        let series = (0..count).map(|_| element(metric, &[("noise", &noise())], now_ms(), 1)).collect();
        expect_status(&client.ingest(&Value::Array(series)).await?, 204);
        wait::until("the pending alerts", LIMIT, || async {
            let query = format!("count(ALERTS{{alertname=~'(?i){metric}'}})");
            let answer = client.get("/api/v1/query", &[("query", &query)]).await.map_err(|error| error.to_string())?;
            if answer.data().is_ok_and(|data| data["result"][0].is_object()) { Ok(()) } else { Err(answer.text()) }
        })
        .await?;
        site.wait_for_log(&format!("failed to store the state of a rule group; its alerts are sent anyway group=\"{group}")).await?;
    }
    site.resolve_without_the_owner().await
}

#[tokio::test]
async fn an_owner_that_is_cut_off_does_not_resolve_the_alerts_of_a_deleted_group_that_exists_again() -> TestResult {
    let Some(site) = Site::start().await? else { return Ok(()) };
    // The alerts of a deleted group are resolved after two intervals.
    let (interval, rule) = ("15s", "{alert: Always, expr: vector(1)}");
    put_group(&site.cluster.client(1), interval, rule).await?;
    wait_for_messages(&site.sink, "Always", |firing| !firing.is_empty()).await?;
    let former = owner(&site.cluster, "g").await?;
    let client = site.cluster.client(former);
    expect_status(&client.send("DELETE", "/config/v1/rules/n/g", &[], "").await?, 202);
    wait::until("the owner to drop the group", LIMIT, || async {
        if evaluations(&client).await.is_err() { Ok(()) } else { Err("it has its metrics".to_owned()) }
    })
    .await?;
    put_group(&site.cut_off(former).await?, interval, rule).await?;
    site.wait_for_log("of a deleted rule group wait for").await?;
    assert!(!firing(&site.sink, "Always").contains(&false), "it was resolved");
    site.cluster.finish()
}

/// Reads of the shards do not show who owns a group. And the next owner must not evaluate an iteration again whose alerts may be on their
/// way.
#[tokio::test]
async fn the_iteration_of_an_unchanged_alert_is_committed_before_it_is_resent() -> TestResult {
    let sink = Sink::start().await?;
    let cluster = Cluster::start_with(TERN, 1, &["--alerting-alertmanagers", &sink.address]).await?;
    let client = cluster.client(1);
    put_group(&client, "1s", RESENT).await?;
    wait_for_messages(&sink, "Resent", |firing| firing.len() >= 3).await?;
    let sent_ms = time_ms(&sink.of("Resent")[2]["endsAt"])? - EXPIRY_MS;
    let committed_ms = time_ms(&client.get("/api/v1/rules", &[]).await?.data()?["groups"][0]["lastEvaluation"])?;
    assert!(committed_ms >= sent_ms, "iteration {sent_ms} is sent, and {committed_ms} is committed");
    cluster.finish()
}

async fn wait_for_managed_alerts(client: &Client, count: usize) -> TestResult {
    wait::until(&format!("{count} alerts in the built-in alert manager"), LIMIT, || async {
        let answer = client.get("/api/v2/alerts", &[]).await.map_err(|error| error.to_string())?;
        let alerts = answer.json().map_err(|error| error.to_string())?;
        if alerts.as_array().map(Vec::len) == Some(count) { Ok(()) } else { Err(alerts.to_string()) }
    })
    .await?;
    Ok(())
}

/// The first iteration of a slow group is up to an hour old, and the alert manager ignores an evaluation that is older than the one it has.
#[tokio::test]
async fn the_first_iteration_of_a_new_owner_counts_as_later_than_what_the_former_one_has_sent() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    set_level(&client, 1).await?;
    put_group(&client, "1s", "{alert: Moved, expr: level > 0}").await?;
    wait_for_managed_alerts(&client, 1).await?;
    set_level(&client, 0).await?;
    wait_for_managed_alerts(&client, 0).await?;
    expect_status(&client.send("DELETE", "/config/v1/rules/n/g", &[], "").await?, 202);
    let slow = "{name: slow, interval: 1h, rules: [{alert: Moved, expr: vector(1)}]}";
    expect_status(&client.post("/config/v1/rules/n", &[], slow).await?, 202);
    wait_for_managed_alerts(&client, 1).await?;
    cluster.finish()
}
