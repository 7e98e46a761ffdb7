//! The rules that watch the episodes, and their receiver.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::sync::watch;

use crate::client::Client;
use crate::wait;
use crate::workload::field::Field;

pub const METRIC: &str = "jepsen_alert";
/// For how long an episode must last before it fires.
pub const FOR: Duration = Duration::from_secs(4);
/// The `group_interval` of notifications.
pub const GROUP_INTERVAL: Duration = Duration::from_secs(2);
const RECEIVER: &str = "sink";

/// Clients whose rules come through the ruler API, one group each, so that all nodes have some to evaluate.
const OF_GROUPS: u64 = 8;
/// The next ones share a rule of `POST /alerts/rules`.
const OF_NATIVE_RULE: u64 = 2;
pub const CLIENTS: u64 = OF_GROUPS + OF_NATIVE_RULE;

const RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// How often the rule of a client is evaluated.
pub fn interval(client: u64) -> Duration {
    // Rules of the native API have no setting for it.
    Duration::from_secs(if client < OF_GROUPS { 2 } else { 15 })
}

/// The label by which a client's rule knows its series.
pub fn rule_of(client: u64) -> String {
    if client < OF_GROUPS { client.to_string() } else { "native".to_owned() }
}

/// Gives the cluster its settings. The returned value becomes true when it has them all.
pub fn settle(field: Arc<Field>, url: String) -> watch::Receiver<bool> {
    let (sender, receiver) = watch::channel(false);
    tokio::spawn(async move {
        let mut wanted = vec![("/alertmanager/api/v1/alerts".to_owned(), configuration(&url))];
        wanted.extend((0..OF_GROUPS).map(|client| ("/config/v1/rules/jepsen".to_owned(), group(client))));
        wanted.push(("/alerts/rules".to_owned(), native_rule()));
        for (path, body) in wanted {
            while !is_taken(&field, &path, &body).await {
                if field.is_stopped() {
                    return;
                }
                wait::pace(RETRY_INTERVAL).await;
            }
        }
        let _ = sender.send(true);
    });
    receiver
}

/// Asks one node after the other. Sending the same again is harmless: a second native rule raises the same alerts.
async fn is_taken(field: &Field, path: &str, body: &str) -> bool {
    for (_, target) in field.targets() {
        match post(&target, path, body).await {
            Ok(()) => return true,
            Err(error) => println!("{:7.1} s  alerts: {path}: {error:#}", field.now_ns() as f64 / 1e9),
        }
    }
    false
}

async fn post(target: &Client, path: &str, body: &str) -> anyhow::Result<()> {
    let answer = target.post(path, &[("content-type", "application/json")], body.to_owned()).await?;
    anyhow::ensure!((200..300).contains(&answer.status), "status {}: {:.300}", answer.status, answer.text());
    Ok(())
}

/// One group for each episode, so that each is notified separately.
fn configuration(url: &str) -> String {
    let webhook = json!({"url": url, "timeout": "2s"});
    let interval = format!("{}s", GROUP_INTERVAL.as_secs());
    let config = json!({
        "route": {"receiver": RECEIVER, "group_by": ["episode"], "group_wait": "0s", "group_interval": interval},
        "receivers": [{"name": RECEIVER, "webhook_configs": [webhook]}],
    });
    // JSON is YAML.
    json!({"alertmanager_config": config.to_string()}).to_string()
}

fn group(client: u64) -> String {
    let expression = format!("{METRIC}{{rule=\"{}\"}} > 0", rule_of(client));
    let rule = json!({"alert": "Episode", "expr": expression, "for": format!("{}s", FOR.as_secs())});
    json!({"name": format!("client {client}"), "interval": format!("{}s", interval(client).as_secs()), "rules": [rule]}).to_string()
}

fn native_rule() -> String {
    let expression = format!("{METRIC}{{rule=\"{}\"}}", rule_of(OF_GROUPS));
    json!({"name": "Episode", "expr": expression, "threshold": 0, "for": FOR.as_secs(), "notify": RECEIVER}).to_string()
}
