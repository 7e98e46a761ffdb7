//! Measures how long a node delays other requests, and how much memory it uses, while it handles an expensive one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;
use tern_jepsen::client::Client;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::process::usage_of;
use tern_jepsen::wait;
use tokio::task::JoinHandle;

use crate::support::*;

/// How long others may wait. Debug checks and a busy machine of two cores are in it.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// Asks for `/-/healthy` and writes a sample, again and again.
pub struct Watch {
    is_over: Arc<AtomicBool>,
    asking: JoinHandle<anyhow::Result<Vec<Duration>>>,
}

impl Watch {
    pub fn begin(cluster: &Cluster) -> Watch {
        let is_over = Arc::new(AtomicBool::new(false));
        let asking = tokio::spawn(ask(cluster.client(1), Arc::clone(&is_over)));
        Watch { is_over, asking }
    }

    /// Fails when more than one in twenty had to wait longer than they may, which is what a machine does by itself.
    pub async fn end(self) -> TestResult {
        self.is_over.store(true, Ordering::Relaxed);
        let mut waits = self.asking.await??;
        waits.sort_unstable();
        let usual = waits[waits.len() * 19 / 20];
        assert!(usual <= WAIT_MAX, "one in twenty of {} requests waited for {usual:?} or more, up to {:?}", waits.len(), waits.last());
        Ok(())
    }
}

async fn ask(client: Client, is_over: Arc<AtomicBool>) -> anyhow::Result<Vec<Duration>> {
    let mut waits = Vec::new();
    let body = json!([{"name": "watch", "value": 1}]);
    while !is_over.load(Ordering::Relaxed) || waits.is_empty() {
        let start = Instant::now();
        expect_status(&client.get("/-/healthy", &[]).await?, 200);
        waits.push(start.elapsed());
        let start = Instant::now();
        expect_status(&client.ingest(&body).await?, 204);
        waits.push(start.elapsed());
        wait::pace(Duration::from_millis(20)).await;
    }
    Ok(waits)
}

/// The most memory that the node has held so far, in MiB.
pub fn peak_mib(cluster: &Cluster) -> anyhow::Result<u64> {
    let process_id = cluster.process_ids()[0];
    let status = std::fs::read_to_string(format!("/proc/{process_id}/status"))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).and_then(|rest| rest.split_whitespace().next());
    let _ = usage_of(process_id)?;
    Ok(peak.ok_or_else(|| anyhow::anyhow!("no VmHWM"))?.parse::<u64>()? / 1024)
}
