//! Sessions: a client appends to a series of its own and reads the newest sample, with strong consistency at any node and eventual
//! consistency at one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::task::JoinHandle;

use super::field::{Chooser, Field};
use crate::client::{Client, outcome_of};
use crate::history::{Action, Level, Outcome};

const METRIC: &str = "jepsen_session";
/// Distance between the numbers of a session in data time.
const STEP_MS: i64 = 100;
/// Process numbers of sessions in the record.
const FIRST_PROCESS: u64 = 2000;
const PAUSE: Duration = Duration::from_millis(100);

/// The process of a node that runs now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Running {
    /// Distinguishes it from earlier processes.
    pub generation: u64,
    /// Its eventual reads may be served by varying other nodes.
    pub is_obscured: bool,
}

/// Tells which process of a node is running now.
pub type Generation = Arc<dyn Fn(u64) -> Option<Running> + Send + Sync>;

/// Starts `sessions` clients, which end when the field is stopped.
pub fn start(field: &Arc<Field>, generation: &Generation, sessions: u64, seed: u64) -> Vec<JoinHandle<()>> {
    let session = |number: u64| Session {
        field: field.clone(),
        generation: generation.clone(),
        number,
        start_ms: field.start_ms(),
        next: 0,
        shard: None,
        tenures: BTreeMap::new(),
        last_tenure: 0,
        dice: StdRng::seed_from_u64(seed ^ 3 << 32 ^ number),
    };
    (0..sessions).map(|number| tokio::spawn(session(number).run())).collect()
}

struct Session {
    field: Arc<Field>,
    generation: Generation,
    number: u64,
    start_ms: i64,
    /// The number to be written next.
    next: u64,
    /// The shard of its series, from an acknowledgement.
    shard: Option<u64>,
    /// By node and generation: a number for the time in which it was seen to read the shard from its own replica, without a break.
    tenures: BTreeMap<(u64, u64), u64>,
    last_tenure: u64,
    dice: StdRng,
}

impl Session {
    async fn run(mut self) {
        let mut chooser = Chooser::default();
        while !self.field.is_stopped() {
            let Some((node, target)) = chooser.choose(&self.field, &mut self.dice) else { continue };
            let outcome = match self.dice.random_range(0..3) {
                0 => self.write(node, &target).await,
                1 => self.read(node, &target, Level::Strong).await,
                _ => self.read(node, &target, Level::Eventual).await,
            };
            chooser.learn(node, outcome);
            self.field.throttle(PAUSE).await;
        }
    }

    /// A number whose outcome is unknown is not written again: the next one is larger.
    async fn write(&mut self, node: u64, target: &Client) -> Outcome {
        let number = self.next.max(self.field.floor(self.start_ms, STEP_MS));
        let invoke_ns = self.field.now_ns();
        self.next = number + 1;
        let labels = json!({"session": self.number.to_string()});
        let sample = json!([{"name": METRIC, "labels": labels, "timestamp": self.timestamp_of(number), "value": number}]);
        let answer = target.ingest(&sample).await;
        let outcome = outcome_of(&answer);
        if let (Outcome::Ok, Ok(answer)) = (outcome, &answer) {
            self.field.count_acknowledged(1);
            let shards = self.field.name_entries(answer);
            self.field.occupy(&shards);
            self.shard = shards.first().copied().or(self.shard);
        }
        self.field.record(FIRST_PROCESS + self.number, node, invoke_ns, Action::SessionWrite { outcome, number });
        outcome
    }

    fn timestamp_of(&self, number: u64) -> i64 {
        self.start_ms + number as i64 * STEP_MS
    }

    async fn read(&mut self, node: u64, target: &Client, level: Level) -> Outcome {
        let before = (self.generation)(node);
        let tenure = self.tenure(node, before, level, target).await;
        let invoke_ns = self.field.now_ns();
        let Ok(newest) = self.newest(target, level).await else { return Outcome::Info };
        // A node without the shard forwards to another node, or to a third on failure, and they may lag differently. Across a restart it is
        // unknown which process responded.
        let after = (self.generation)(node);
        if let Some(generation) = tenure
            && after == before
            && self.tenure(node, after, level, target).await == tenure
        {
            self.field.record(FIRST_PROCESS + self.number, node, invoke_ns, Action::SessionRead { level, generation, newest });
        }
        Outcome::Ok
    }

    /// The key of the results that this result is compared with: those of the same process and, if it reads only its own replica, of the
    /// same replica. `None`: no comparison. Being a voter is not enough: a node forwards to varying nodes until it learns that its replica
    /// is in the shard map (seed 7304).
    async fn tenure(&mut self, node: u64, running: Option<Running>, level: Level, target: &Client) -> Option<u64> {
        let Running { generation, is_obscured } = running?;
        if level == Level::Strong {
            return Some(generation);
        }
        let place = (node, generation);
        if is_obscured || !reads_itself(target, self.shard?).await.unwrap_or(false) {
            self.tenures.remove(&place);
            return None;
        }
        self.last_tenure += 1;
        Some(*self.tenures.entry(place).or_insert(self.last_tenure))
    }

    async fn newest(&self, target: &Client, level: Level) -> anyhow::Result<Option<u64>> {
        let query = format!("max(max_over_time({METRIC}{{session=\"{}\"}}[2d]))", self.number);
        let time = (self.timestamp_of(self.next + 1) as f64 / 1000.0).to_string();
        let consistency = match level {
            Level::Strong => "strong",
            Level::Eventual => "eventual",
        };
        let answer = target.get("/api/v1/query", &[("query", &query), ("time", &time), ("consistency", consistency)]).await?;
        ensure!(answer.status == 200, "status {}", answer.status);
        let data = answer.data()?;
        let value = data["result"][0]["value"][1].as_str().and_then(|text| text.parse::<f64>().ok());
        Ok(value.map(|value| value as u64))
    }
}

/// Whether a node answers eventual reads of a shard from its own replica.
async fn reads_itself(target: &Client, shard: u64) -> anyhow::Result<bool> {
    let status = target.get("/api/v1/status/cluster", &[]).await?.data()?;
    let shards = status["readHere"].as_array().context("the node does not say which shards it reads from its own replicas")?;
    Ok(shards.contains(&shard.into()))
}
