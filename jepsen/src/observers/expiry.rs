//! Checks retention at the end of an aged run: queries do not return expired samples, and expired blocks are deleted.

use std::time::Duration;

use anyhow::Context;
use serde_json::Value;

use crate::checker;
use crate::client::Client;
use crate::history::RETENTION_MARGIN_MS;
use crate::wait;
use crate::workload::field::Field;
use crate::workload::streams::Streams;

/// Each node deletes expired blocks on its own schedule.
const DELETION_LIMIT: Duration = Duration::from_secs(480);

/// Waits until the checker accepts no expired sample in a response, then reads all streams from all nodes.
pub async fn read_expired(streams: &Streams) -> anyhow::Result<()> {
    let from_ns = streams.field.with_operations(checker::streams::expiry_judged_from_ns);
    let pause = Duration::from_nanos(from_ns.saturating_sub(streams.field.now_ns()));
    println!("expiry can be judged in {} s", pause.as_secs());
    wait::pace(pause).await;
    streams.read_everything().await
}

/// Waits until no node has a block whose last sample is older than retention. Returns the number of remaining blocks.
pub async fn wait_blocks_deleted(field: &Field, nodes: &[(u64, Client)]) -> anyhow::Result<u64> {
    let result = wait::until("what is older than retention to leave all disks", DELETION_LIMIT, || async {
        let mut looked_at = 0;
        for (node, client) in nodes {
            match count_blocks(field, client).await {
                Ok((blocks, 0)) => looked_at += blocks,
                other => {
                    wait::pace(Duration::from_secs(1)).await;
                    let seen = other.map_or_else(|error| format!("{error:#}"), |(all, old)| format!("{old} of {all} blocks are old"));
                    return Err(format!("node {node}: {seen}"));
                }
            }
        }
        Ok(looked_at)
    });
    Ok(result.await?)
}

/// How many blocks a node has on its disk, and how many of them have expired.
async fn count_blocks(field: &Field, client: &Client) -> anyhow::Result<(u64, u64)> {
    let status = client.get("/api/v1/status/tsdb/blocks", &[]).await?.data()?;
    let blocks = status["blocks"].as_array().context("no blocks")?;
    let oldest_ms = field.wall_ms() - field.retention_ms().context("the run has no retention")? - RETENTION_MARGIN_MS;
    let is_old = |block: &&Value| block["maxTime"].as_i64().is_some_and(|end_ms| end_ms < oldest_ms);
    Ok((blocks.len() as u64, blocks.iter().filter(is_old).count() as u64))
}
