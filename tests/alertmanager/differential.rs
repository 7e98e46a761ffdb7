//! A real Alertmanager and Tern get the same random configuration, alerts and silences. Their API responses and their notifications must
//! be the same while alerts fire, when some resolve, and when silences and inhibitions end.
//!
//! It is the first `prometheus-alertmanager` in `PATH`: Debian 12's 0.25 in `make test`, today's in `make compare`.
//! `TERN_DIFFERENTIAL_SEED` is the first seed, `TERN_DIFFERENTIAL_CONFIGURATIONS` the number of seeds.
//!
//! Not compared: ids of silences, times that the server sets, `externalURL`, and fields that Debian 12's version lacks.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tern_jepsen::client::Client;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::{peers, wait};

use super::generated::Generator;
use super::sink::Sink;
use super::{JSON, post_alerts};
use crate::support::*;

/// Both sides work asynchronously. They must agree within this time.
const AGREEMENT_LIMIT: Duration = Duration::from_secs(60);
/// Notifications of this long a time are compared. Each group sends at least one.
const WINDOW_MS: i64 = 4000;
/// Differences that are shown.
const SHOWN_MAX: usize = 3;

/// Alertmanager or Tern, and the receiver of its notifications.
struct Side {
    client: Client,
    sink: Sink,
    silences: Vec<String>,
}

type Lines = BTreeSet<String>;

#[tokio::test]
async fn alertmanager_and_tern_notify_the_same() -> TestResult {
    if peers::installed("prometheus-alertmanager").is_none() {
        eprintln!("\n*** SKIPPED: Alertmanager is not installed. apt-get install prometheus-alertmanager ***\n");
        return Ok(());
    }
    let number = |name, default| std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default);
    let first = number("TERN_DIFFERENTIAL_SEED", 1);
    for seed in first..first + number("TERN_DIFFERENTIAL_CONFIGURATIONS", 2) {
        let compared = compare(seed).await.with_context(|| format!("TERN_DIFFERENTIAL_SEED={seed}"))?;
        println!("seed {seed}: {compared} alerts, groups and notifications are the same");
    }
    Ok(())
}

/// Returns how many things were compared.
async fn compare(seed: u64) -> anyhow::Result<usize> {
    let (mut generator, folder) = (Generator::new(seed), tempfile::tempdir()?);
    let configuration = generator.configuration();
    let (their_sink, our_sink) = (Sink::start().await?, Sink::start().await?);
    let (their_file, our_file) = (folder.path().join("theirs.yml"), folder.path().join("ours.yml"));
    std::fs::write(&their_file, configuration.replace("SINK", &their_sink.url()))?;
    std::fs::write(&our_file, configuration.replace("SINK", &our_sink.url()))?;
    let alertmanager = peers::alertmanager(folder.path(), &their_file).await?;
    let cluster = Cluster::start_with(TERN, 1, &["--alertmanager-config-file", &our_file.to_string_lossy()]).await?;
    // Answered once the configuration is in force.
    expect_status(&cluster.client(1).post("/-/reload", &[], "").await?, 200);
    let side = |client, sink| Side { client, sink, silences: Vec::new() };
    let mut sides = [side(alertmanager.client(), their_sink), side(cluster.client(1), our_sink)];

    let alerts = generator.alerts(120);
    let silences: Vec<Value> = (0..4).map(|_| generator.silence()).collect();
    let filters: Vec<String> = (0..10).map(|_| generator.matcher()).collect();
    let (critical, others): (Vec<Value>, Vec<Value>) = alerts.into_iter().partition(|alert| alert["labels"]["severity"] == "critical");
    for side in &mut sides {
        for silence in &silences {
            let created = side.client.post("/api/v2/silences", &JSON, silence.to_string()).await?.json()?;
            side.silences.push(created["silenceID"].as_str().with_context(|| format!("{silence}: {created}"))?.to_owned());
        }
        post_alerts(&side.client, [&critical[..], &others].concat().into()).await?;
    }
    let mut compared = compare_firing(&sides, &filters).await.with_context(|| format!("while all fire, with {configuration}"))?;
    compared += compare_resolved(&sides, &others[..others.len() / 2]).await.with_context(|| format!("with {configuration}"))?;
    for side in &sides {
        for id in &side.silences {
            expect_status(&side.client.send("DELETE", &format!("/api/v2/silence/{id}"), &[], "").await?, 200);
        }
        post_alerts(&side.client, resolved(&critical)).await?;
    }
    compared += compare_firing(&sides, &filters).await.with_context(|| format!("when nothing is muted, with {configuration}"))?;
    cluster.finish()?;
    Ok(compared)
}

/// The API first, then the notifications that both sides repeat.
async fn compare_firing([theirs, ours]: &[Side; 2], filters: &[String]) -> anyhow::Result<usize> {
    let listed = agree("the API", async || same(&theirs.listed(filters).await?, &ours.listed(filters).await?)).await?;
    let unmuted = theirs.unmuted().await?;
    let notified = agree("notifications", async || {
        let since_ms = now_ms() - WINDOW_MS;
        let expected = theirs.notifications(since_ms);
        ensure!(theirs.notified("firing", since_ms) == unmuted, "Alertmanager has not notified of all its alerts");
        same(&expected, &ours.notifications(since_ms))
    });
    Ok(listed + notified.await?)
}

/// Resolves `alerts`. Each receiver that was notified of one must be notified of its end.
async fn compare_resolved([theirs, ours]: &[Side; 2], alerts: &[Value]) -> anyhow::Result<usize> {
    let is_ending = |line: &String| alerts.iter().any(|alert| line.ends_with(&format!(" {}", alert["labels"])));
    let expected: Lines = theirs.unmuted().await?.into_iter().filter(is_ending).collect();
    for side in [theirs, ours] {
        post_alerts(&side.client, resolved(alerts)).await?;
    }
    agree("resolved notifications", async || {
        same(&expected, &theirs.notified("resolved", 0)).context("Alertmanager has not sent them all")?;
        same(&expected, &ours.notified("resolved", 0))
    })
    .await
}

fn resolved(alerts: &[Value]) -> Value {
    let end = |mut alert: Value| {
        alert["endsAt"] = "2020-01-02T00:00:00.000Z".into();
        alert
    };
    alerts.iter().cloned().map(end).collect()
}

async fn agree(what: &str, look: impl AsyncFn() -> anyhow::Result<usize>) -> anyhow::Result<usize> {
    let what = format!("{what} to be the same");
    Ok(wait::until(&what, AGREEMENT_LIMIT, || async { look().await.map_err(|error| format!("{error:#}")) }).await?)
}

/// The number of lines, or an error with the first differences.
fn same(theirs: &Lines, ours: &Lines) -> anyhow::Result<usize> {
    let only = |one: &Lines, other| one.difference(other).take(SHOWN_MAX).map(|line| format!("\n  {line}")).collect::<String>();
    ensure!(theirs == ours, "only Alertmanager:{}\nonly Tern:{}", only(theirs, ours), only(ours, theirs));
    Ok(theirs.len())
}

fn elements(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

impl Side {
    async fn get(&self, path: &str, parameters: &[(&str, &str)]) -> anyhow::Result<Value> {
        let answer = self.client.get(path, parameters).await?;
        ensure!(answer.status == 200, "{path} {parameters:?}: {}", answer.text());
        answer.json()
    }

    /// One line for each alert and each group that the API lists, with each of several parameters.
    async fn listed(&self, filters: &[String]) -> anyhow::Result<Lines> {
        let flags = [("active", "true"), ("active", "false"), ("silenced", "false"), ("inhibited", "false"), ("receiver", "r[12]")];
        let mut lines = Lines::new();
        for parameter in flags.into_iter().chain(filters.iter().map(|filter| ("filter", filter.as_str()))) {
            for alert in elements(&self.get("/api/v2/alerts", &[parameter]).await?) {
                lines.insert(format!("{parameter:?} alert {}", self.alert(alert)));
            }
            let groups = self.get("/api/v2/alerts/groups", &[parameter]).await?;
            let order = elements(&groups).iter().map(|group| format!("{}{}", group["labels"], group["receiver"]["name"]));
            lines.insert(format!("{parameter:?} order of groups {}", order.collect::<String>()));
            for group in elements(&groups) {
                let alerts: Vec<_> = elements(&group["alerts"]).iter().map(|alert| alert["fingerprint"].as_str()).collect();
                lines.insert(format!("{parameter:?} group {} {} {alerts:?}", group["receiver"]["name"], group["labels"]));
            }
        }
        Ok(lines)
    }

    /// Silences are named by their order. Of several inhibiting alerts Alertmanager names any one.
    fn alert(&self, alert: &Value) -> Value {
        let position = |id: &Value| self.silences.iter().position(|known| id == known);
        let silences: BTreeSet<_> = elements(&alert["status"]["silencedBy"]).iter().map(position).collect();
        let receivers: Vec<_> = elements(&alert["receivers"]).iter().map(|receiver| &receiver["name"]).collect();
        let fields = ["fingerprint", "labels", "annotations", "generatorURL", "startsAt", "endsAt"].map(|name| &alert[name]);
        json!([fields, receivers, alert["status"]["state"], silences, elements(&alert["status"]["inhibitedBy"]).is_empty()])
    }

    /// `RECEIVER GROUP_LABELS ALERT_LABELS` of each alert that is neither silenced nor inhibited.
    async fn unmuted(&self) -> anyhow::Result<Lines> {
        let groups = self.get("/api/v2/alerts/groups", &[("silenced", "false"), ("inhibited", "false")]).await?;
        let lines = elements(&groups).iter().flat_map(|group| {
            elements(&group["alerts"])
                .iter()
                .map(move |alert| format!("{} {} {}", group["receiver"]["name"], group["labels"], alert["labels"]))
        });
        Ok(lines.collect())
    }

    /// The same lines for the alerts with this status in the notifications since a time.
    fn notified(&self, status: &str, since_ms: i64) -> Lines {
        let mut lines = Lines::new();
        for body in self.bodies(since_ms) {
            let alerts = elements(&body["alerts"]).iter().filter(|alert| alert["status"] == status);
            lines.extend(alerts.map(|alert| format!("{} {} {}", body["receiver"], body["groupLabels"], alert["labels"])));
        }
        lines
    }

    /// The different notifications since a time. The order of their alerts counts.
    fn notifications(&self, since_ms: i64) -> Lines {
        let fields =
            ["version", "receiver", "status", "groupKey", "groupLabels", "commonLabels", "commonAnnotations", "truncatedAlerts", "alerts"];
        self.bodies(since_ms).map(|body| json!(fields.map(|name| &body[name])).to_string()).collect()
    }

    fn bodies(&self, since_ms: i64) -> impl Iterator<Item = Value> {
        self.sink.received().into_iter().filter(move |received| received.at_ms >= since_ms).map(|received| received.body)
    }
}
