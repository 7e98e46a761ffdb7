//! Removes series without any samples from the index, at the same log position on all replicas. `storage/src/shard/series_removal.rs`
//! explains why that takes two entries.
//!
//! Only a leader with the longest retention in the cluster proposes it: a series that is empty on this node could still have rollups on a
//! node that keeps them longer.

use std::sync::Arc;
use std::time::Duration;

use storage::ShardId;
use storage::batch::{BatchBuilder, ConflictPolicy, SeriesRemoval};
use tokio::time::Instant;

use crate::cluster::context::NodeContext;
use crate::error::NodeError;
use crate::meta::kv::Expect;
use crate::meta::{Member, MemberState, MetaCommand};
use crate::runtime;
use crate::types::{META_GROUP, group_of};

/// Series removed at a time; the index is locked for about 10 ms.
const SERIES_AT_ONCE: usize = 20_000;
const TIMEOUT: Duration = Duration::from_secs(10);
/// The key prefix under which every node stores its longest retention, in milliseconds.
const HISTORY: &str = "tern/history/";

/// Removes empty series from the shards that this node leads, and frees the memory of those removed earlier.
pub async fn run(context: &Arc<NodeContext>) {
    let engine = &context.common.engine;
    let keeps_longest = keeps_longest(context).await;
    for shard in engine.shards() {
        let id = shard.id();
        let is_led = context.groups.get(group_of(id)).is_some_and(|group| group.leads());
        if is_led && keeps_longest && !engine.is_damaged(id) {
            match remove(context, id).await {
                Ok(0) => {}
                Ok(series) => tracing::info!(shard = id, series, "removed series without samples"),
                // The leader tries again in a minute.
                Err(error) => tracing::debug!(shard = id, %error, "remove series without samples"),
            }
        }
        // Fails only when the node closes.
        let _ = runtime::blocking(move || shard.shrink_index()).await;
    }
}

/// Whether every node has published its retention and none is longer than this node's.
async fn keeps_longest(context: &Arc<NodeContext>) -> bool {
    let (state, own_ms) = (context.state(), context.common.engine.history_ms());
    let said = |node| {
        let entry = state.kv.get(&format!("{HISTORY}{node}"))?;
        Some((entry.version, std::str::from_utf8(&entry.value).ok()?.parse::<i64>().ok()?))
    };
    let before = said(context.local());
    if before.is_none_or(|(_, said_ms)| said_ms != own_ms) {
        let expect = before.map_or(Expect::Absent, |(version, _)| Expect::Version(version));
        let command = MetaCommand::put_if(format!("{HISTORY}{}", context.local()), expect, own_ms.to_string());
        let written = context.proposals.propose(META_GROUP, command.encode().into(), Instant::now() + TIMEOUT).await;
        if let Err(error) = written {
            tracing::debug!(%error, "failed to publish this node's retention");
        }
    }
    // A joining node has no data yet.
    let holds = |member: &&Member| !matches!(member.state, MemberState::Joining | MemberState::Removed);
    let mut others = state.members.values().filter(holds).filter(|member| member.id != context.local());
    others.all(|member| said(member.id).is_some_and(|(_, other_ms)| other_ms <= own_ms))
}

async fn remove(context: &Arc<NodeContext>, shard: ShardId) -> Result<usize, NodeError> {
    let mut removed = 0;
    loop {
        let candidates = without_samples(context, shard, None).await?;
        if candidates.is_empty() {
            return Ok(removed);
        }
        // Unique, since a node makes at most one announcement a millisecond.
        let token = (runtime::clock_ms() as u64) << 16 | (context.local() & 0xffff);
        propose(context, shard, &SeriesRemoval::Announce { token, series: candidates.clone() }).await?;
        let series = without_samples(context, shard, Some(candidates)).await?;
        if series.is_empty() {
            return Ok(removed);
        }
        removed += series.len();
        propose(context, shard, &SeriesRemoval::Remove { token, series }).await?;
    }
}

/// The series without samples, as of everything that is in the log now.
async fn without_samples(context: &Arc<NodeContext>, shard: ShardId, among: Option<Vec<u32>>) -> Result<Vec<u32>, NodeError> {
    let passed = context.barriers.pass(group_of(shard), Instant::now() + TIMEOUT, None).await;
    passed.map_err(|error| NodeError::Refused(error.to_string()))?;
    let replica = context.common.engine.shard(shard).ok_or(NodeError::ShuttingDown)?;
    let found = runtime::blocking(move || replica.series_without_samples(among.as_deref(), SERIES_AT_ONCE)).await;
    found.map_err(|_| NodeError::ShuttingDown)
}

async fn propose(context: &Arc<NodeContext>, shard: ShardId, removal: &SeriesRemoval) -> Result<(), NodeError> {
    let mut batch = BatchBuilder::new(ConflictPolicy::Reject);
    batch.set_removal(removal);
    let proposed = context.proposals.propose(group_of(shard), batch.encode().into(), Instant::now() + TIMEOUT).await;
    proposed.map(drop).map_err(|error| NodeError::Refused(error.to_string()))
}
