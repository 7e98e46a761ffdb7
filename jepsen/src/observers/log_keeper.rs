//! Reads the Raft logs of all nodes through `/debug/log` during a run. Logs are purged and nodes replaced, which would destroy the evidence
//! that acknowledged entries existed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;
use tokio::task::JoinHandle;

use crate::checker::logs::{LogLine, Logs, Named, ReadBack};
use crate::client::Client;
use crate::history::Action;
use crate::nemesis::world::World;
use crate::wait;
use crate::workload::field::Field;

/// The polling interval per node. It is shorter than the life of a head, so little is purged unread.
const INTERVAL: Duration = Duration::from_millis(500);
/// The same at a low rate. The checker of alerts expects a new term to be seen within 2 s.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A node that does not respond within this time is retried later.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
const FAULTS_MAX: usize = 10;
const META_GROUP: u64 = 0;

/// What was read so far.
struct Kept {
    field: Arc<Field>,
    logs: Logs,
    /// By node and group: the first entry that was not read yet.
    next: BTreeMap<(u64, u64), u64>,
    /// The newest term of the meta group.
    meta_term: u64,
    /// Contradictions between logs.
    faults: Vec<String>,
}

/// Reads until it is told to finish.
pub struct LogKeeper {
    kept: Arc<Mutex<Kept>>,
    task: JoinHandle<()>,
}

impl LogKeeper {
    pub fn start(world: Arc<World>) -> LogKeeper {
        let field = world.field.clone();
        let kept = Kept { field, logs: Logs::default(), next: BTreeMap::new(), meta_term: 0, faults: Vec::new() };
        let kept = Arc::new(Mutex::new(kept));
        LogKeeper { task: tokio::spawn(read_on(world, kept.clone())), kept }
    }

    /// Reads the whole logs of all nodes once more, and checks them. Returns what it found of the `named` entries, contradictions, and how
    /// often an entry was found again.
    pub async fn finish(&mut self, nodes: &[(u64, Client)], named: &Named) -> (anyhow::Result<ReadBack>, Vec<String>, u64) {
        self.task.abort();
        let _ = (&mut self.task).await;
        lock(&self.kept).next.clear();
        let mut result = Ok(());
        for (node, client) in nodes {
            result = result.and(read_news(&self.kept, *node, client).await);
        }
        let mut kept = lock(&self.kept);
        let judged = result.and_then(|()| kept.logs.judge(named));
        (judged, std::mem::take(&mut kept.faults), kept.logs.same)
    }
}

fn lock(kept: &Mutex<Kept>) -> MutexGuard<'_, Kept> {
    kept.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Kept {
    /// Records a term of the meta group that nobody has seen before.
    fn see_term(&mut self, node: u64, term: u64) {
        if term > self.meta_term {
            self.meta_term = term;
            self.field.record(0, node, self.field.now_ns(), Action::MetaTerm { term });
        }
    }
}

async fn read_on(world: Arc<World>, kept: Arc<Mutex<Kept>>) {
    // A node that hangs must not delay the others.
    let mut readers: BTreeMap<u64, JoinHandle<()>> = BTreeMap::new();
    loop {
        for (node, address) in world.running_nodes().await {
            if readers.get(&node).is_none_or(JoinHandle::is_finished) {
                let (kept, client) = (kept.clone(), Client::with_timeout(&address, ANSWER_LIMIT));
                // What cannot be read now is read later, or at another node.
                readers.insert(node, tokio::spawn(async move { drop(read_news(&kept, node, &client).await) }));
            }
        }
        wait::pace(INTERVAL.mul_f64(world.field.slowdown()).min(INTERVAL_MAX)).await;
    }
}

/// Reads what a node has applied since the last time.
async fn read_news(kept: &Mutex<Kept>, node: u64, client: &Client) -> anyhow::Result<()> {
    let status = client.get("/api/v1/status/cluster", &[]).await?.data()?;
    for group in status["groups"].as_array().into_iter().flatten() {
        let id = group["group"].as_u64().context("no group in the status")?;
        if id == META_GROUP {
            lock(kept).see_term(node, group["term"].as_u64().unwrap_or(0));
        }
        let applied = group["appliedIndex"].as_u64().unwrap_or(0);
        // A listing that begins at a purged entry is empty.
        let first = group["purgedIndex"].as_u64().filter(|&purged| purged > 0).map_or(0, |purged| purged + 1);
        loop {
            let from = lock(kept).next.get(&(node, id)).copied().unwrap_or(0).max(first);
            let lines = if from <= applied { entries(client, id, from, applied + 1).await? } else { Vec::new() };
            let mut kept = lock(kept);
            if let Err(fault) = kept.logs.add(id, node, applied, &lines)
                && kept.faults.len() < FAULTS_MAX
            {
                kept.faults.push(format!("{fault:#}"));
            }
            let Some(last) = lines.last() else { break };
            kept.next.insert((node, id), last.index + 1);
        }
    }
    Ok(())
}

/// The first entries of a range on a node's disk.
async fn entries(client: &Client, group: u64, from: u64, end: u64) -> anyhow::Result<Vec<LogLine>> {
    let (group, from, end) = (group.to_string(), from.to_string(), end.to_string());
    let answer = client.get("/debug/log", &[("group", &group), ("from", &from), ("to", &end)]).await?.json()?;
    let entries = answer["entries"].as_array().with_context(|| format!("no entries in {answer:.300}"))?;
    let line = |entry: &Value| Some(LogLine { index: entry[0].as_u64()?, term: entry[1].as_u64()?, hash: entry[2].as_u64()? });
    entries.iter().map(|entry| line(entry).with_context(|| format!("no log entry: {entry}"))).collect()
}
