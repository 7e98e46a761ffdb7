//! Which nodes evaluate rules. The state of a group is written under the condition that the list is still the one its writer knows, so what a
//! former owner still finds out is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::raft::admin_client::AdminClient;
use proto::raft::{NodeStatus, StatusRequest};
use raft::{MetaState, Node, NodeId};
use tokio_util::sync::CancellationToken;

use super::keys::EVALUATORS;
use crate::workers::Workers;

/// How often the leader asks all nodes.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
/// Who has not answered for so long loses its groups. They would be late by the time that another takes to begin, so a short hang is
/// better waited for.
const PATIENCE: Duration = Duration::from_millis(1500);

/// Keeps the list while this node leads the meta group.
pub async fn keep(node: Arc<Node>, stop: CancellationToken) {
    let mut seen: Option<BTreeMap<NodeId, Instant>> = None;
    while stop.run_until_cancelled(tokio::time::sleep(ASK_INTERVAL)).await.is_some() {
        if !node.leads_meta() {
            seen = None;
            continue;
        }
        let listed = Workers::of(&node.meta(), EVALUATORS);
        // A new leader knows of nobody yet. Those on the list get the same patience as later.
        let seen = seen.get_or_insert_with(|| listed.nodes.iter().map(|id| (*id, Instant::now())).collect());
        let answers = members_that_answer(&node).await;
        // While shards elect leaders no node is ready, and none is better off than the other.
        let fit = answers.iter().filter(|(id, status)| status.ready || listed.nodes.contains(id));
        seen.extend(fit.map(|(id, _)| (*id, Instant::now())));
        let meta = node.meta();
        let living = living(&meta, seen, Instant::now());
        if living.is_empty() || living == listed.nodes {
            continue;
        }
        match listed.replace(&node, EVALUATORS, living.clone()).await {
            Ok(_) => tracing::info!(nodes = ?living, "these nodes evaluate rules from now on"),
            Err(error) => tracing::debug!(%error, "list the nodes that evaluate rules"),
        }
    }
}

/// What each member says of itself, this node included; who does not answer in time is not there.
async fn members_that_answer(node: &Node) -> BTreeMap<NodeId, NodeStatus> {
    let asks = node.meta().active_nodes().into_iter().map(|id| async move {
        if id == node.id() {
            return Some((id, node.status()));
        }
        let mut client = AdminClient::new(node.channel(id).ok()?);
        let answer = tokio::time::timeout(ASK_TIMEOUT, client.status(StatusRequest::default())).await.ok()?.ok()?;
        Some((id, answer.into_inner()))
    });
    futures::future::join_all(asks).await.into_iter().flatten().collect()
}

fn living(meta: &MetaState, seen: &BTreeMap<NodeId, Instant>, now: Instant) -> BTreeSet<NodeId> {
    let is_fresh = |id: &NodeId| seen.get(id).is_some_and(|at| now.duration_since(*at) < PATIENCE);
    meta.active_nodes().into_iter().filter(is_fresh).collect()
}
