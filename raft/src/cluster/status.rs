//! A node's status: for operators, for its own metrics, and for the meta leader.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::{Instant as _, WatchReceiver};
use proto::raft as wire;
use tokio::time::Instant;

use crate::cluster::context::NodeContext;
use crate::convert::log_id_to_proto;
use crate::groups::group::Group;
use crate::meta::observed::CATCH_UP_ENTRIES_MAX;
use crate::runtime;
use crate::space::Space;
use crate::transport::network::peer_client;
use crate::transport::peers::Lane;
use crate::types::{GroupId, LogLine, META_GROUP, NodeId, group_of};

/// How many times [`log_listing`] checks the log before it returns an empty listing.
const LOG_LISTING_ATTEMPTS: u32 = 20;
const LOG_PAUSE: Duration = Duration::from_millis(10);
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// The node and all its groups, as of now.
pub fn node_status(context: &NodeContext) -> wire::NodeStatus {
    let state = context.state();
    let members = state.members.values().map(|member| wire::MemberStatus {
        node_id: member.id,
        // Without a majority the meta group cannot record that a node has moved.
        grpc_address: context.common.peers.address(member.id).unwrap_or_else(|| member.grpc.clone()),
        http_address: member.http.clone(),
        state: format!("{:?}", member.state).to_lowercase(),
    });
    let disk = context.common.space.disk();
    let results = context.check_results.lock();
    wire::NodeStatus {
        node_id: context.local(),
        cluster_id: state.cluster_id.clone(),
        ready: context.is_ready(),
        work: Some(context.probes.work_status(|work| *work)),
        groups: context.groups.all().iter().map(|group| group_status(group, context.leader_timeout())).collect(),
        members: members.collect(),
        disk_full: context.common.space.get() != Space::Ample,
        disk_slow: context.disk_slow.load(Ordering::Relaxed),
        log_delay_ms: Some(context.common.writer.recent_delay().as_millis() as u64),
        clock_ms: Some(runtime::clock_ms()),
        cluster_time_ms: context.time.leader_time_ms(),
        damaged_groups: damaged_groups(context),
        disk_free_bytes: disk.map(|disk| disk.free),
        disk_bytes: disk.map(|disk| disk.total),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_ms: Some(context.started_ms),
        roll_up_after_ms: context.common.engine.roll_up_after_ms(),
        consistency_checks: results.checks,
        consistency_mismatches: results.mismatches,
        mismatches: results.recent(),
    }
}

/// The status of one group. It names a leader only if that was heard from within `leader_timeout`.
pub fn group_status(group: &Group, leader_timeout: Duration) -> wire::GroupStatus {
    // Cloned at once: Raft is blocked while the value is borrowed.
    let metrics = group.raft.metrics().borrow_watched().clone();
    let last_index = metrics.last_log_index.unwrap_or(0);
    let matched = metrics.replication.iter().flatten();
    let lags = matched.filter_map(|(&node_id, matched)| {
        let entries = last_index.saturating_sub((*matched)?.index());
        Some(wire::MemberLag { node_id, entries })
    });
    let membership = metrics.membership_config.membership();
    let joint = membership.get_joint_config().len() > 1;
    wire::GroupStatus {
        group: group.id,
        leader: group.leader_within(leader_timeout),
        term: metrics.current_term,
        role: role_name(metrics.state).to_owned(),
        last_index,
        committed_index: metrics.local_committed.map_or(0, |id| id.index()),
        applied_index: metrics.last_applied.map_or(0, |id| id.index()),
        durable_index: group.durable.index().unwrap_or(0),
        purged_index: metrics.purged.map_or(0, |id| id.index()),
        voters: membership.voter_ids().collect(),
        learners: membership.non_write_voter_ids().collect(),
        changing: joint || metrics.membership_config != metrics.committed_membership_config,
        leader_age_ms: group.leader_age().as_millis() as u64,
        lags: lags.collect(),
        quorum_age_ms: metrics.last_quorum_acked.map(|at| at.elapsed().as_millis() as u64),
        applied: metrics.last_applied.as_ref().map(log_id_to_proto),
    }
}

/// The last entry of a group that is known to be committed here.
pub fn last_committed(group: &Group) -> Option<wire::LogId> {
    group.raft.metrics().borrow_watched().local_committed.as_ref().map(log_id_to_proto)
}

/// See [`crate::Node::log_listing`].
pub fn log_listing(group: &Group, range: Range<u64>) -> io::Result<Vec<LogLine>> {
    for _ in 0..LOG_LISTING_ATTEMPTS {
        if holds_committed(group)? {
            return group.log.listing(range);
        }
        std::thread::sleep(LOG_PAUSE);
    }
    Ok(Vec::new())
}

/// Whether the log on disk has the last committed entry. It may still hold a conflicting one: a majority can commit an entry before this
/// node has written it, and a snapshot commits all that it covers before the log is purged.
fn holds_committed(group: &Group) -> io::Result<bool> {
    let Some(committed) = last_committed(group).filter(|_| group.log.is_written()) else { return Ok(false) };
    let found = group.log.listing(committed.index..committed.index + 1)?;
    Ok(found.first().is_some_and(|line| line.term == committed.term))
}

fn role_name(role: ServerState) -> &'static str {
    match role {
        ServerState::Learner => "learner",
        ServerState::Follower => "follower",
        ServerState::Candidate => "candidate",
        ServerState::Leader => "leader",
        ServerState::Shutdown => "stopped",
    }
}

/// The status of each member that answers promptly, including this node. Their clocks are adjusted to the moment at which this returns.
pub async fn of_members(context: &NodeContext) -> BTreeMap<NodeId, wire::NodeStatus> {
    let state = context.state();
    let leads_meta = context.groups.get(META_GROUP).is_some_and(|meta| meta.leads());
    let members = state.members.values().filter(|member| !member.is_removed()).map(|member| member.id);
    let member_count = members.clone().count();
    if leads_meta {
        context.probes.record_start();
    }
    let asks = members.map(|node| async move {
        if node == context.local() {
            return Some((Instant::now(), node_status(context)));
        }
        let mut client = peer_client(&context.common.peers, node, Lane::Control).ok()?;
        let asked = Instant::now();
        let question = wire::StatusRequest { cluster_time_ms: context.time.leader_time_ms().filter(|_| leads_meta), is_probe: leads_meta };
        let mut status = tokio::time::timeout(ASK_TIMEOUT, client.peer_status(question)).await.ok()?.ok()?.into_inner();
        // If this process was paused meanwhile, it is unknown when the answer was given.
        let took = asked.elapsed();
        if took > ASK_TIMEOUT {
            (status.clock_ms, status.cluster_time_ms) = (None, None);
        }
        Some((asked + took / 2, status))
    });
    let answers = futures::future::join_all(asks).await.into_iter().flatten();
    let present = |(read, mut status): (Instant, wire::NodeStatus)| {
        for time_ms in [&mut status.clock_ms, &mut status.cluster_time_ms].into_iter().flatten() {
            *time_ms = time_ms.saturating_add(read.elapsed().as_millis() as i64);
        }
        (status.node_id, status)
    };
    let answers = answers.map(present).collect();
    if leads_meta {
        context.probes.record_round(&answers, member_count);
    }
    answers
}

/// If the database as a whole is damaged, all groups count as damaged.
fn damaged_groups(context: &NodeContext) -> Vec<GroupId> {
    match context.common.engine.damage() {
        Some(_) => context.groups.all().iter().map(|group| group.id).collect(),
        None => context.common.engine.damaged_shards().into_keys().map(group_of).collect(),
    }
}

/// Whether a node reports an undamaged replica of a group that has all entries up to this one.
pub fn has_intact_replica(status: &wire::NodeStatus, group: GroupId, upto: u64) -> bool {
    !status.damaged_groups.contains(&group) && status.groups.iter().any(|it| it.group == group && it.applied_index >= upto)
}

/// The voter that should take over a leadership, and the number of entries that it lacks. Of the `candidates` that have nearly caught up, a
/// ready one with disk space comes first: a node that still replays its logs runs no alert manager.
pub fn transferee(group: &wire::GroupStatus, candidates: &BTreeMap<NodeId, wire::NodeStatus>) -> Option<(NodeId, u64)> {
    let voters = group.lags.iter().filter(|lag| group.voters.contains(&lag.node_id));
    let ranks = voters.filter_map(|lag| {
        let status = candidates.get(&lag.node_id)?;
        Some((lag.entries > CATCH_UP_ENTRIES_MAX, status.disk_full, status.disk_slow, !status.ready, lag.entries, lag.node_id))
    });
    ranks.min().map(|(.., entries, node)| (node, entries))
}

/// [`of_members`] without this node.
pub async fn of_others(context: &NodeContext) -> BTreeMap<NodeId, wire::NodeStatus> {
    let mut answers = of_members(context).await;
    answers.remove(&context.local());
    answers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leadership_goes_to_a_node_that_answers_and_is_ready() {
        let lags = [(2, 0), (3, 1), (4, 2), (5, CATCH_UP_ENTRIES_MAX + 1)].map(|(node_id, entries)| wire::MemberLag { node_id, entries });
        let group = wire::GroupStatus { voters: vec![1, 2, 3, 4, 5], lags: lags.to_vec(), ..Default::default() };
        let transferee_among = |nodes: &[(NodeId, bool)]| {
            let candidates = nodes.iter().map(|&(node, ready)| (node, wire::NodeStatus { ready, ..Default::default() })).collect();
            transferee(&group, &candidates).map(|(node, _)| node)
        };
        assert_eq!(transferee_among(&[(3, true), (4, true)]), Some(3), "node 2 does not answer");
        assert_eq!(transferee_among(&[(2, false), (4, true)]), Some(4));
        assert_eq!(transferee_among(&[(2, false), (5, true)]), Some(2), "node 5 would have to catch up first");
        assert_eq!(transferee_among(&[(6, true)]), None);
    }
}
