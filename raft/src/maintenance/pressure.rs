//! A node whose disk is nearly full transfers its leaderships, because a leader has to store every entry of its group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::context::NodeContext;
use crate::cluster::status;
use crate::groups::group::Group;
use crate::meta::observed::CATCH_UP_ENTRIES_MAX;
use crate::space::Space;
use crate::types::NodeId;

const INTERVAL: Duration = Duration::from_millis(250);
/// How long a transfer may take before another target is tried.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the node closes.
pub async fn run(context: Arc<NodeContext>) {
    while context.closing.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some() {
        if context.common.space.get() == Space::Ample {
            continue;
        }
        let led: Vec<Arc<Group>> = context.groups.all().into_iter().filter(|group| group.leads()).collect();
        if !led.is_empty() {
            let roomy = roomy_nodes(&context).await;
            futures::future::join_all(led.iter().map(|group| hand_over(&context, group, &roomy))).await;
        }
    }
}

/// The other nodes that are reachable and have free disk space.
async fn roomy_nodes(context: &NodeContext) -> BTreeSet<NodeId> {
    let answers = status::of_members(context).await;
    answers.into_iter().filter(|(node, status)| *node != context.local() && !status.disk_full).map(|(node, _)| node).collect()
}

/// Transfers the leadership to the voter with free space that has the longest log; does nothing if none has nearly caught up.
async fn hand_over(context: &NodeContext, group: &Group, roomy: &BTreeSet<NodeId>) {
    let status = status::group_status(group, context.leader_patience());
    let lags: BTreeMap<NodeId, u64> = status.lags.iter().map(|lag| (lag.node_id, lag.entries)).collect();
    let able = roomy.iter().filter(|node| status.voters.contains(node));
    let heirs = able.filter_map(|node| Some((*lags.get(node)?, *node))).filter(|(lag, _)| *lag <= CATCH_UP_ENTRIES_MAX);
    let Some((_, heir)) = heirs.min() else { return };
    tracing::warn!(group = group.id, heir, "the disk is nearly full; another node shall lead");
    if let Err(error) = group.raft.trigger().transfer_leader(heir).await {
        tracing::debug!(group = group.id, %error, "hand over");
        return;
    }
    let local = context.local();
    let mut view = group.watch_view();
    let moved = view.wait_for(|(view, _)| view.leader.is_some_and(|leader| leader != local));
    let _ = tokio::time::timeout(HAND_OVER_TIMEOUT, moved).await;
}
