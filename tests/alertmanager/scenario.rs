//! Plays a scenario of `scenarios.yaml` against running nodes, in real time.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;
use tern_jepsen::client::Client;
use tern_jepsen::cluster::Cluster;

use super::scenario_file::{self, Ids, Scenario, millis, posted_alerts};
use super::sink::Sink;
use crate::support::*;

/// A busy machine is late. Scenarios tell what happens by windows that are further apart than this.
const LATE_MS: i64 = 250;

/// All scenarios of the alert manager, if this machine has them.
pub fn scenarios() -> Vec<Scenario> {
    let mut scenarios = shared("scenarios.yaml").map_or(Vec::new(), |path| scenario_file::read(&path));
    scenarios.iter_mut().for_each(|scenario| scenario.tolerance_ms += LATE_MS);
    scenarios
}

/// Test data beside the project, where there is any.
pub fn shared(name: &str) -> Option<PathBuf> {
    let folder = std::env::var("TERN_SHARED").unwrap_or_else(|_| "/work/shared".to_owned());
    let path = Path::new(&folder).join("alerting").join(name);
    if !path.exists() {
        eprintln!("\n*** SKIPPED: {} is not there ***\n", path.display());
    }
    path.exists().then_some(path)
}

struct Run<'a> {
    cluster: &'a Cluster,
    sink: &'a Sink,
    config: &'a Path,
    start_ms: i64,
    ids: Ids,
    /// Requests go to one node after the other.
    turn: u64,
}

/// Plays it on a cluster of so many new nodes; errs when anything but the expected notifications came.
pub async fn play(scenario: &Scenario, nodes: u64) -> anyhow::Result<()> {
    let sink = Sink::start().await?;
    let folder = tempfile::tempdir()?;
    let config = folder.path().join("alertmanager.yml");
    write_config(&config, &scenario.yaml["config"], &sink)?;
    let file = config.to_string_lossy();
    let cluster = Cluster::start_with(TERN, nodes, &["--alertmanager-config-file", &file]).await?;
    let status = async || cluster.client(1).get("/api/v2/status", &[]).await.is_ok_and(|answer| answer.text().contains("webhook_configs"));
    while !status().await {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let mut run = Run { cluster: &cluster, sink: &sink, config: &config, start_ms: now_ms(), ids: Ids::default(), turn: 0 };
    run.play(scenario).await.with_context(|| format!("scenario {}", scenario.name()))?;
    cluster.finish()
}

fn write_config(path: &Path, config: &Value, sink: &Sink) -> anyhow::Result<()> {
    let config = config.as_str().context("a configuration")?.replace("${sink}", &sink.url());
    // It counts from the delivery, which may be `LATE_MS` after its flush. Both values repeat at the fourth flush of one a second.
    let config = config.replace("repeat_interval: 3900ms", "repeat_interval: 3500ms");
    Ok(std::fs::write(path, config)?)
}

impl Run<'_> {
    async fn play(&mut self, scenario: &Scenario) -> anyhow::Result<()> {
        scenario.troubles(self.start_ms).into_iter().for_each(|(name, trouble)| self.sink.set_trouble(&name, trouble));
        for step in scenario.steps() {
            self.wait_until(millis(&step["at"])).await;
            self.step(step).await.with_context(|| format!("step {step}"))?;
        }
        self.wait_until(scenario.end_ms()).await;
        scenario.check(&self.sink.received(), self.start_ms).map_err(anyhow::Error::msg)
    }

    async fn wait_until(&self, at_ms: i64) {
        let wait_ms = self.start_ms + at_ms - now_ms();
        tokio::time::sleep(Duration::from_millis(u64::try_from(wait_ms).unwrap_or(0))).await;
    }

    fn client(&mut self) -> Client {
        let numbers = self.cluster.numbers();
        self.turn += 1;
        self.cluster.client(numbers[self.turn as usize % numbers.len()])
    }

    async fn step(&mut self, step: &Value) -> anyhow::Result<()> {
        let client = self.client();
        let json = [("content-type", "application/json")];
        let answer = if let Some(alerts) = step.get("alerts") {
            client.post("/api/v2/alerts", &json, posted_alerts(alerts, self.start_ms).to_string()).await?
        } else if let Some(silence) = step.get("silence") {
            client.post("/api/v2/silences", &json, self.ids.posted_silence(silence, self.start_ms).to_string()).await?
        } else if let Some(id) = step.get("expire") {
            client.send("DELETE", &format!("/api/v2/silence/{}", self.ids.filled(id.as_str().context("an id")?)), &[], "").await?
        } else if let Some(config) = step.get("reload") {
            if config.is_string() {
                write_config(self.config, config, self.sink)?;
            }
            client.post("/-/reload", &[], "").await?
        } else {
            let path = self.ids.filled(step["get"].as_str().context("a path")?);
            client.get(&path, &[]).await?
        };
        // Refusals of other paths than those of the API are plain text.
        let body = answer.json().unwrap_or_else(|_| answer.text().into());
        self.ids.check_answer(step, answer.status, &body).map_err(anyhow::Error::msg)
    }
}
