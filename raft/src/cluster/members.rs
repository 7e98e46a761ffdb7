//! Changing a group's members, on the node that leads it.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ChangeMembers;
use proto::raft as wire;
use proto::raft::change_group_request::Change;

use crate::cluster::context::NodeContext;
use crate::cluster::status;
use crate::groups::group::Group;
use crate::meta::observed::CATCH_UP_ENTRIES_MAX;
use crate::types::NodeId;

/// Applies one change. Fails if this node does not lead the group, or if another change is in progress.
pub async fn change(context: &NodeContext, request: wire::ChangeGroupRequest) -> wire::ChangeGroupAnswer {
    let Some(group) = context.groups.get(request.group) else {
        return refusal(None, format!("this node does not hold group {}", request.group));
    };
    let leader = group.view().leader;
    match carry_out(&group, request, context.leader_timeout()).await {
        Ok(()) => wire::ChangeGroupAnswer { done: true, leader, problem: String::new() },
        Err(problem) => refusal(leader, problem),
    }
}

fn refusal(leader: Option<NodeId>, problem: String) -> wire::ChangeGroupAnswer {
    wire::ChangeGroupAnswer { done: false, leader, problem }
}

async fn carry_out(group: &Group, request: wire::ChangeGroupRequest, leader_timeout: Duration) -> Result<(), String> {
    let raft = &group.raft;
    let nodes: BTreeSet<NodeId> = request.nodes.iter().copied().collect();
    match request.change() {
        Change::Unspecified => Err("no change named".into()),
        Change::AddLearner => raft.add_learner(request.node_id, (), false).await.map(drop).map_err(text),
        Change::SetVoters => raft.change_membership(nodes, false).await.map(drop).map_err(text),
        Change::RemoveLearners => raft.change_membership(ChangeMembers::RemoveNodes(nodes), false).await.map(drop).map_err(text),
        Change::TransferLeader => {
            check_transferee(&status::group_status(group, leader_timeout), request.node_id)?;
            raft.trigger().transfer_leader(request.node_id).await.map_err(text)
        }
    }
}

/// openraft does not check the target of a leadership transfer, and accepts no writes for an election timeout if it cannot take over.
fn check_transferee(group: &wire::GroupStatus, transferee: NodeId) -> Result<(), String> {
    if group.role != "leader" {
        return Err("this node does not lead the group".into());
    }
    if group.leader == Some(transferee) || !group.voters.contains(&transferee) {
        return Err(format!("node {transferee} is not another voter of the group"));
    }
    match group.lags.iter().find(|lag| lag.node_id == transferee) {
        Some(lag) if lag.entries <= CATCH_UP_ENTRIES_MAX => Ok(()),
        _ => Err(format!("node {transferee} has not caught up")),
    }
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
