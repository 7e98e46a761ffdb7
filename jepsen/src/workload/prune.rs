//! Deleting among writes: a client appends to a series of its own, deletes ranges of what was acknowledged, and reads.
//!
//! Where samples expire, some clients have a shard to themselves: they delete everything in it, clean it,
//! leave it alone and begin again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::field::{Chooser, Field};
use crate::client::{Client, outcome_of};
use crate::history::{Action, Outcome};

const METRIC: &str = "jepsen_prune";
/// Distance between samples of a series.
const STEP_MS: i64 = 10;
const FIRST_PROCESS: u64 = 4000;
const PAUSE: Duration = Duration::from_millis(200);
const BATCH: u64 = 50;
/// Numbers that a read covers, back from the newest.
const WINDOW: u64 = 3000;
const LAST_READ_LIMIT: Duration = Duration::from_secs(30);
/// Of clients that empty their shard: batches before a deletion, and how long the shard is left alone, in
/// seconds.
const FILLS: u64 = 5;
const ALONE_SECONDS: std::ops::Range<f64> = 10.0..60.0;
/// Series that such a client tries until it has found an idle shard.
const CANDIDATES_MAX: u64 = 100;

/// Starts `clients` clients, which end when the field is stopped.
pub fn start(field: &Arc<Field>, clients: u64, seed: u64) -> Vec<JoinHandle<()>> {
    (0..clients).map(|number| tokio::spawn(Pruner::new(field, number, seed).run())).collect()
}

/// Starts `clients` clients that empty a shard of their own again and again.
pub fn start_emptying(field: &Arc<Field>, clients: u64, seed: u64) -> Vec<JoinHandle<()>> {
    (0..clients).map(|number| tokio::spawn(empty_until_stopped(field.clone(), (number + 1) * CANDIDATES_MAX, seed))).collect()
}

async fn empty_until_stopped(field: Arc<Field>, first: u64, seed: u64) {
    field.let_others_settle().await;
    for number in first..first + CANDIDATES_MAX {
        let mut pruner = Pruner::new(&field, number, seed);
        while !field.is_stopped() && pruner.shard.is_none() {
            pruner.fill(1).await;
        }
        if pruner.shard.is_some_and(|shard| field.take_idle(shard)) {
            println!("{:7.1} s  shard {:?} is emptied again and again", field.now_ns() as f64 / 1e9, pruner.shard);
            return pruner.empty_again_and_again().await;
        }
    }
}

struct Pruner {
    field: Arc<Field>,
    number: u64,
    start_ms: i64,
    /// The shard of its series, from an acknowledgement.
    shard: Option<u64>,
    /// Numbers below this have been attempted.
    written: u64,
    /// Numbers below this may have been deleted, and are not touched again.
    pruned: u64,
    dice: StdRng,
}

impl Pruner {
    fn new(field: &Arc<Field>, number: u64, seed: u64) -> Pruner {
        let dice = StdRng::seed_from_u64(seed ^ 5 << 32 ^ number);
        Pruner { field: field.clone(), number, start_ms: field.start_ms(), shard: None, written: 0, pruned: 0, dice }
    }

    async fn empty_again_and_again(mut self) {
        let mut chooser = Chooser::default();
        while !self.field.is_stopped() {
            self.fill(FILLS).await;
            self.read_somewhere(&mut chooser).await;
            let (first, count) = (self.pruned, self.written - self.pruned);
            while let Some((node, target)) = chooser.choose(&self.field, &mut self.dice).filter(|_| !self.field.is_stopped()) {
                let outcome = self.delete(node, &target, first, count).await;
                if outcome == Outcome::Ok {
                    break;
                }
                chooser.learn(node, outcome);
                self.field.pause(PAUSE).await;
            }
            for (_, target) in self.field.targets() {
                // A node that is down now cleans later, or never: both happen.
                let _ = target.post("/api/v1/admin/tsdb/clean_tombstones", &[], "").await;
            }
            self.read_somewhere(&mut chooser).await;
            let alone = Duration::from_secs_f64(self.dice.random_range(ALONE_SECONDS));
            self.field.pause(alone).await;
            self.read_somewhere(&mut chooser).await;
        }
        self.read_everywhere().await;
    }

    /// A read that fails proves nothing.
    async fn read_somewhere(&mut self, chooser: &mut Chooser) {
        if let Some((node, target)) = chooser.choose(&self.field, &mut self.dice) {
            let _ = self.read(node, &target).await;
        }
    }

    /// The final reads from every node.
    async fn read_everywhere(&self) {
        for (node, target) in self.field.targets().into_iter().filter(|_| self.written > 0) {
            let what = format!("node {node} to answer client {}", self.number);
            // A node that does not respond now is caught by the final reads of the streams.
            let _ = self.field.insist(&what, LAST_READ_LIMIT, || self.read(node, &target)).await;
        }
    }

    /// Writes batches, to any node that takes them.
    async fn fill(&mut self, batches: u64) {
        let mut chooser = Chooser::default();
        for _ in 0..batches {
            let Some((node, target)) = chooser.choose(&self.field, &mut self.dice) else { return };
            let outcome = self.write(node, &target).await;
            chooser.learn(node, outcome);
            self.field.pause(PAUSE).await;
        }
    }

    async fn run(mut self) {
        let mut chooser = Chooser::default();
        while !self.field.is_stopped() {
            let Some((node, target)) = chooser.choose(&self.field, &mut self.dice) else { continue };
            let outcome = match self.dice.random_range(0..4) {
                0 => self.write(node, &target).await,
                1 if self.written > self.pruned + 2 * BATCH => {
                    let first = self.dice.random_range(self.pruned..self.written - BATCH);
                    let count = self.dice.random_range(1..=BATCH);
                    self.delete(node, &target, first, count).await
                }
                _ => self.read(node, &target).await.map_or(Outcome::Info, |()| Outcome::Ok),
            };
            chooser.learn(node, outcome);
            self.field.occupy(self.shard.as_slice());
            self.field.throttle(PAUSE).await;
        }
        self.read_everywhere().await;
    }

    async fn write(&mut self, node: u64, target: &Client) -> Outcome {
        let first = self.written.max(self.field.floor(self.start_ms, STEP_MS));
        let invoke_ns = self.field.now_ns();
        self.written = first + BATCH;
        let labels = json!({"client": self.number.to_string()});
        let sample = |number: u64| json!({"name": METRIC, "labels": labels, "timestamp": self.timestamp_of(number), "value": number});
        let answer = target.ingest(&(first..first + BATCH).map(sample).collect::<Value>()).await;
        let outcome = outcome_of(&answer);
        if let (Outcome::Ok, Ok(answer)) = (outcome, &answer) {
            self.field.count_acknowledged(BATCH);
            self.shard = self.field.name_entries(answer).first().copied().or(self.shard);
        }
        self.field.record(FIRST_PROCESS + self.number, node, invoke_ns, Action::PruneWrite { outcome, first, count: BATCH });
        outcome
    }

    fn timestamp_of(&self, number: u64) -> i64 {
        self.start_ms + number as i64 * STEP_MS
    }

    async fn delete(&mut self, node: u64, target: &Client, first: u64, count: u64) -> Outcome {
        self.pruned = first + count;
        let invoke_ns = self.field.now_ns();
        let second = |number: u64| (self.timestamp_of(number) as f64 / 1000.0).to_string();
        let selector = format!("{METRIC}{{client=\"{}\"}}", self.number);
        let (start, end) = (second(first), second(first + count - 1));
        let parameters = [("match[]", selector.as_str()), ("start", &start), ("end", &end)];
        let outcome = outcome_of(&target.send_form("POST", "/api/v1/admin/tsdb/delete_series", &parameters).await);
        // A rejection that is not about the cluster's state would hide that nothing is being tested.
        let outcome = if outcome == Outcome::Fail { Outcome::Info } else { outcome };
        self.field.record(FIRST_PROCESS + self.number, node, invoke_ns, Action::PruneDelete { outcome, first, count });
        outcome
    }

    async fn read(&self, node: u64, target: &Client) -> anyhow::Result<()> {
        ensure!(self.written > 0, "nothing to read yet");
        let first = self.written.saturating_sub(WINDOW);
        let count = self.written - first;
        let invoke_ns = self.field.now_ns();
        let query = format!("{METRIC}{{client=\"{}\"}}[{}ms]", self.number, count as i64 * STEP_MS);
        let series = target.samples(&query, self.timestamp_of(self.written - 1) as f64 / 1000.0).await?;
        let mut present: Vec<(u64, u64)> = Vec::new();
        for (timestamp_ms, _) in series.iter().flat_map(|one| &one.samples) {
            let number = ((timestamp_ms - self.start_ms) / STEP_MS) as u64;
            match present.last_mut() {
                Some((_, end)) if *end + 1 == number => *end = number,
                _ => present.push((number, number)),
            }
        }
        self.field.record(FIRST_PROCESS + self.number, node, invoke_ns, Action::PruneRead { first, count, present });
        Ok(())
    }
}
