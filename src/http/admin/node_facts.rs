//! Node details for `tern admin status`, in addition to the Raft status: certificate expiry, and disk usage when the disk is full.
//!
//! Each node writes this to the meta group's store. So other nodes can still report why it is unreachable after its certificate has
//! expired.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raft::Space;
use serde::{Deserialize, Serialize};
use storage::index::DAY_MS;

use crate::clock;
use crate::coordination::store;
use crate::http::App;
use crate::system::blocking::spawn_blocking;
use crate::system::disk_space;
use crate::trust::Certificate;

/// Key prefix, followed by a node id. The value is [`NodeFacts`] as JSON; a node with nothing to report has no key.
const PREFIX: &str = "tern/node-facts/";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const COPIES_MAX: usize = 10;

/// The details that one node publishes.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeFacts {
    pub certificates: Vec<Certificate>,
    /// Only while the disk is full.
    pub disk_use: Option<DiskUse>,
}

/// What could be deleted to free disk space.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DiskUse {
    /// The value of `storage.free_bytes_min` that is in force.
    free_bytes_min: u64,
    /// Raw samples from before yesterday (UTC): what a retention of one day would free.
    old_sample_bytes: u64,
    aggregate_bytes: u64,
    /// Paths of snapshots and of `damaged-*`.
    copies: Vec<String>,
}

/// Keeps the store up to date until the future is dropped.
pub async fn publish_node_facts(app: Arc<App>) {
    loop {
        let mut facts = NodeFacts { certificates: app.trust.certificates(), disk_use: None };
        if app.node.space() != Space::Ample {
            let app = Arc::clone(&app);
            facts.disk_use = spawn_blocking(move || disk_use(&app)).await.ok().flatten();
        }
        if app.node.is_ready() && stored(&app, app.node.id()) != facts {
            store(&app, &facts).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What a node last published. For this node the current certificates are used, because it may be unable to publish them.
pub fn of_node(app: &App, node: u64) -> NodeFacts {
    let facts = stored(app, node);
    if node == app.node.id() { NodeFacts { certificates: app.trust.certificates(), ..facts } } else { facts }
}

fn stored(app: &App, node: u64) -> NodeFacts {
    store::json(&app.node.meta().kv, &format!("{PREFIX}{node}")).unwrap_or_default()
}

fn disk_use(app: &App) -> Option<DiskUse> {
    let folder = &app.settings.data_dir;
    let yesterday = clock::now_ms().div_euclid(DAY_MS) - 1;
    let old_bytes = |shard: &Arc<storage::Shard>| shard.raw_days_before(yesterday).into_iter().map(|day| shard.raw_bytes(day)).sum::<u64>();
    let entries = |folder: &Path| std::fs::read_dir(folder).into_iter().flatten().flatten();
    let damaged = entries(folder).filter(|entry| entry.file_name().to_string_lossy().starts_with("damaged-"));
    let mut copies: Vec<String> =
        damaged.chain(entries(&folder.join("snapshots"))).map(|entry| entry.path().display().to_string()).collect();
    copies.sort();
    copies.truncate(COPIES_MAX);
    Some(DiskUse {
        free_bytes_min: disk_space::free_bytes_min(app.settings.storage.space.free_bytes_min, storage::DiskSpace::of(folder).ok()?.total),
        old_sample_bytes: app.engine.shards().iter().map(old_bytes).sum(),
        aggregate_bytes: app.engine.stats().ok()?.rollup_bytes,
        copies,
    })
}

async fn store(app: &App, facts: &NodeFacts) {
    let key = format!("{PREFIX}{}", app.node.id());
    let value = serde_json::json!(facts).to_string().into_bytes();
    let change = store::set(key, (*facts != NodeFacts::default()).then_some(value));
    if let Err(error) = store::write(&app.node, Vec::new(), vec![change], store::deadline()).await {
        tracing::debug!(%error, "publish the facts of this node");
    }
}
