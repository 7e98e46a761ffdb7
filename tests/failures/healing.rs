//! Waits for a node with damaged files to heal.
//!
//! A node that finds its whole database damaged exits, at a moment that no test can foresee, and heals at its next start. Until then it
//! may be ready and answer correctly. So it counts as healed only when it also reports no damage.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::json;
use tern_jepsen::client::Client;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;

use crate::support::TestResult;

/// Starts a node again if it has exited, as a supervisor does.
pub fn restart_if_ended(cluster: &mut Cluster, number: u64) -> TestResult {
    match cluster.take_ended(number) {
        Ok(_) => cluster.start_node(number),
        Err(_) => Ok(()),
    }
}

/// An error unless the node is ready and reports no damaged group.
pub async fn check_ready_and_undamaged(node: &Client) -> TestResult {
    let ready = node.get("/-/ready", &[]).await?;
    ensure!(ready.status == 200, "not ready: {}", ready.status);
    let status = node.get("/api/v1/status/cluster", &[("nodes", "all")]).await?.data()?;
    let own = status["nodes"].as_array().into_iter().flatten().find(|view| view["id"] == status["nodeId"]);
    let damaged = &own.context("the node is no member")?["damagedGroups"];
    ensure!(*damaged == json!([]), "damaged groups: {damaged}");
    Ok(())
}

/// Restarts a node whenever it exits, until `check` passes, all replicas are equal and the node is ready and reports no damage.
pub async fn wait_healed(cluster: &mut Cluster, number: u64, limit: Duration, check: impl AsyncFn(&Cluster) -> TestResult) -> TestResult {
    let deadline = Instant::now() + limit;
    loop {
        restart_if_ended(cluster, number)?;
        let healed = async {
            check(cluster).await?;
            cluster.compare_replicas().await?;
            // Last, because the reads above may find damage.
            check_ready_and_undamaged(&cluster.client(number)).await
        };
        let Err(error) = healed.await else { return Ok(()) };
        ensure!(Instant::now() < deadline, "node {number} is not healed: {error:#}");
        wait::pace(Duration::from_millis(100)).await;
    }
}
