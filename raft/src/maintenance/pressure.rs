//! A node whose disk is nearly full transfers its leaderships, because a leader has to store every entry of its group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::raft::NodeStatus;

use crate::cluster::context::NodeContext;
use crate::cluster::status;
use crate::groups::group::Group;
use crate::meta::observed::CATCH_UP_ENTRIES_MAX;
use crate::space::Space;
use crate::types::NodeId;

const INTERVAL: Duration = Duration::from_millis(250);
/// How long a transfer may take before it is retried.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the node closes.
pub async fn run(context: Arc<NodeContext>) {
    while context.closing.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some() {
        if context.common.space.get() == Space::Ample {
            continue;
        }
        let led: Vec<Arc<Group>> = context.groups.all().into_iter().filter(|group| group.leads()).collect();
        if !led.is_empty() {
            let mut with_space = status::of_others(&context).await;
            with_space.retain(|_, status| !status.disk_full);
            futures::future::join_all(led.iter().map(|group| hand_over(&context, group, &with_space))).await;
        }
    }
}

/// Transfers the leadership to one of the nodes with free space; does nothing if none has nearly caught up.
async fn hand_over(context: &NodeContext, group: &Group, with_space: &BTreeMap<NodeId, NodeStatus>) {
    let transferee = status::transferee(&status::group_status(group, context.leader_timeout()), with_space);
    let Some((transferee, _)) = transferee.filter(|(_, lag)| *lag <= CATCH_UP_ENTRIES_MAX) else { return };
    tracing::warn!(group = group.id, transferee, "the disk is nearly full; transferring leadership");
    if let Err(error) = group.raft.trigger().transfer_leader(transferee).await {
        tracing::debug!(group = group.id, %error, "failed to transfer leadership");
        return;
    }
    let local = context.local();
    let mut view = group.watch_view();
    let moved = view.wait_for(|(view, _)| view.leader.is_some_and(|leader| leader != local));
    let _ = tokio::time::timeout(HAND_OVER_TIMEOUT, moved).await;
}
