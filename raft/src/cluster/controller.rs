//! The control loop of the meta leader: it observes the cluster, asks [`next_actions`] what to do, and does it.
//!
//! All state is in the meta group's log and every action is idempotent, so the loop only remembers how long nodes have been unreachable. A
//! new leader takes over by starting its own loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proto::raft as wire;
use proto::raft::change_group_request::Change;
use tokio::time::Instant;

use crate::cluster::context::NodeContext;
use crate::cluster::founding;
use crate::cluster::status;
use crate::meta::agreed_time::{self, AgreedTime, majority_time};
use crate::meta::observed::{Health, Observed, ObservedGroup};
use crate::meta::plan::{Action, necessary_actions, next_actions};
use crate::meta::{MetaCommand, MetaState};
use crate::transport::network::peer_client;
use crate::transport::peers::Lane;
use crate::types::{GroupId, META_GROUP, NodeId};

const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const FOUNDING_INTERVAL: Duration = Duration::from_millis(50);
/// A node that has answered continuously for this long is live.
const LIVE_AFTER: Duration = Duration::from_secs(5);
/// A node that has not answered for this long is down, and no step waits for it. [`crate::Settings::replace_after`] says when its replicas
/// move to other nodes.
const DOWN_AFTER: Duration = Duration::from_secs(60);
/// How far a replica may be behind its leader in applying and still count as caught up. Having the log is not enough, because a voter
/// serves reads. The limit is generous: leader and replica report at different moments.
const UNAPPLIED_ENTRIES_MAX: u64 = 1024;

/// The loop of one node; idle unless it leads the meta group.
pub struct Controller {
    pub context: Arc<NodeContext>,
    /// The ids of the founding members, while the cluster is not bootstrapped yet.
    pub founders: BTreeSet<NodeId>,
    pub founders_written: Option<wire::Founders>,
    pub liveness_by_node: BTreeMap<NodeId, Liveness>,
    /// When leaderships were last checked for balance.
    pub balanced_at: Instant,
}

/// When a node last answered, and since when it has answered continuously.
pub struct Liveness {
    answering_since: Option<Instant>,
    last_answer: Instant,
}

impl Controller {
    pub async fn run(mut self) {
        while self.context.closing.run_until_cancelled(tokio::time::sleep(self.interval())).await.is_some() {
            self.store_directory_ids().await;
            match self.context.groups.get(META_GROUP) {
                Some(meta) if meta.leads() => self.lead().await,
                _ => self.liveness_by_node.clear(),
            }
        }
    }

    /// The interval is shorter while the cluster is being bootstrapped or has no agreed time yet.
    fn interval(&self) -> Duration {
        let usual = self.context.common.settings.reconcile_interval;
        let is_founding = self.founders_written.is_some() && !founding::are_directories_filed(&self.context.state());
        match is_founding || !self.context.time.is_exact() {
            true => usual.min(FOUNDING_INTERVAL),
            false => usual,
        }
    }

    /// One round as the leader.
    async fn lead(&mut self) {
        // A new leader may not have applied its whole log, and a deposed one may not have stepped down yet.
        if self.context.barriers.pass(META_GROUP, Instant::now() + BARRIER_TIMEOUT, None).await.is_err() {
            return;
        }
        let state = self.context.state();
        if !state.is_bootstrapped() {
            self.bootstrap_cluster().await;
            return;
        }
        let statuses = status::of_members(&self.context).await;
        self.write_time(&state, &statuses).await;
        let observed = self.observe(&state, &statuses);
        let actions = self.plan(&state, &observed);
        let running = actions.into_iter().map(|action| self.carry_out(action, &observed));
        futures::future::join_all(running).await;
    }

    async fn bootstrap_cluster(&self) {
        if !self.founders.is_empty() {
            tracing::info!(founders = ?self.founders, "bootstrapping the cluster");
            self.write(founding::bootstrap_command(&self.context, &self.founders)).await;
        }
    }

    async fn store_directory_ids(&self) {
        let state = self.context.state();
        if let Some(founders) = &self.founders_written
            && state.is_bootstrapped()
            && let Some(command) = founding::directories_command(&state, founders)
        {
            self.write(command).await;
        }
    }

    /// Computes the majority's time and commits it periodically. The other nodes receive it with the next status request.
    async fn write_time(&self, state: &MetaState, statuses: &BTreeMap<NodeId, wire::NodeStatus>) {
        let members = state.members.values().filter(|member| !member.is_removed()).count();
        let clocks: Vec<i64> = statuses.values().filter_map(|status| status.clock_ms).collect();
        let term = self.context.groups.get(META_GROUP).map(|meta| meta.view().term);
        // A leader that has just started has no cluster time yet. Use that of another member, or else the committed time.
        let before_ms = self.context.time.leader_time_ms().or_else(|| statuses.values().filter_map(|status| status.cluster_time_ms).max());
        let before_ms = before_ms.or_else(|| AgreedTime::of(state)?.earliest_since(&clocks));
        let Some((now_ms, term)) = majority_time(clocks, members, before_ms).zip(term) else { return };
        self.context.time.record_leader_time(now_ms);
        if let Some(command) = agreed_time::next_command(state, now_ms, term) {
            self.write(command).await;
        }
    }

    fn observe(&mut self, state: &MetaState, statuses: &BTreeMap<NodeId, wire::NodeStatus>) -> Observed {
        let now = Instant::now();
        let mut observed = Observed::default();
        for &node in state.members.keys() {
            let liveness = self.liveness_by_node.entry(node).or_insert(Liveness { answering_since: None, last_answer: now });
            if statuses.contains_key(&node) {
                liveness.last_answer = now;
                liveness.answering_since.get_or_insert(now);
            } else {
                liveness.answering_since = None;
            }
            // A node with a full or slow disk answers, but must not be given replicas or leaderships.
            let health = match statuses.get(&node).is_some_and(|status| status.disk_full || status.disk_slow) {
                true => Health::Suspect,
                false => liveness.health(now, self.context.common.settings.replace_after),
            };
            observed.health.insert(node, health);
        }
        for (&node, status) in statuses {
            for group in status.groups.iter().filter(|group| group.leader == Some(node) && group.role == "leader") {
                // After a leader change two nodes may claim to lead: the higher term wins.
                let newer = observed.groups.get(&group.group).is_none_or(|seen: &ObservedGroup| {
                    seen.leader.and_then(|leader| Some(group_at(statuses, leader, group.group)?.term)) < Some(group.term)
                });
                if newer {
                    observed.groups.insert(group.group, group_view(group, statuses));
                }
            }
        }
        observed
    }

    /// Leaderships are balanced only periodically; the steps of a membership change are always planned.
    fn plan(&mut self, state: &MetaState, observed: &Observed) -> Vec<Action> {
        let balance = self.context.common.settings.balance_interval;
        if balance.is_none_or(|interval| self.balanced_at.elapsed() < interval) {
            return necessary_actions(state, observed);
        }
        self.balanced_at = Instant::now();
        next_actions(state, observed)
    }

    async fn carry_out(&self, action: Action, observed: &Observed) {
        tracing::info!(?action, "change the cluster");
        let request = |group: GroupId, change: Change, node_id: NodeId, nodes: Vec<NodeId>| wire::ChangeGroupRequest {
            group,
            change: change.into(),
            node_id,
            nodes,
        };
        let request = match action {
            Action::Propose(command) => return self.write_as_leader(command).await,
            Action::AddLearner { group, node } => request(group, Change::AddLearner, node, Vec::new()),
            Action::ChangeVoters { group, voters } => request(group, Change::SetVoters, 0, voters.into_iter().collect()),
            Action::RemoveLearners { group, nodes } => request(group, Change::RemoveLearners, 0, nodes.into_iter().collect()),
            Action::TransferLeader(transfer) => request(transfer.group, Change::TransferLeader, transfer.to, Vec::new()),
        };
        let Some((leader, _)) = observed.led(request.group) else { return };
        let group = request.group;
        let problem = match tokio::time::timeout(CHANGE_TIMEOUT, change_group(&self.context, leader, request)).await {
            Ok(Ok(answer)) if answer.done => return,
            Ok(Ok(answer)) => answer.problem,
            Ok(Err(status)) => status.to_string(),
            Err(_) => "no answer in time".into(),
        };
        tracing::info!(group, leader, problem, "the change failed and will be retried");
    }

    /// Never forwards the command: a stale step from a former leader could advance a later move of the same group.
    async fn write_as_leader(&self, command: MetaCommand) {
        let proposal = self.context.proposals.propose_as_leader(META_GROUP, command.encode().into());
        if let Ok(Err(rejected)) = tokio::time::timeout(BARRIER_TIMEOUT, proposal).await {
            tracing::debug!(?rejected, "failed to commit a planned step");
        }
    }

    async fn write(&self, command: MetaCommand) {
        let deadline = Instant::now() + BARRIER_TIMEOUT;
        if let Err(error) = self.context.proposals.propose(META_GROUP, command.encode().into(), deadline).await {
            tracing::debug!(%error, "write to the meta group");
        }
    }
}

/// Asks a group's leader to change its membership or transfer its leadership.
pub async fn change_group(
    context: &NodeContext,
    leader: NodeId,
    request: wire::ChangeGroupRequest,
) -> Result<wire::ChangeGroupAnswer, tonic::Status> {
    if leader == context.local() {
        return Ok(crate::cluster::members::change(context, request).await);
    }
    let mut client = peer_client(&context.common.peers, leader, Lane::Control)?;
    Ok(client.change_group(request).await?.into_inner())
}

impl Liveness {
    fn health(&self, now: Instant, replace_after: Option<Duration>) -> Health {
        let silence = now - self.last_answer;
        match self.answering_since {
            Some(since) if now - since >= LIVE_AFTER => Health::Live,
            Some(_) => Health::Suspect,
            None if replace_after.is_some_and(|after| silence >= after) => Health::Away,
            None if silence >= DOWN_AFTER => Health::Down,
            None => Health::Suspect,
        }
    }
}

fn group_at(statuses: &BTreeMap<NodeId, wire::NodeStatus>, node: NodeId, group: GroupId) -> Option<&wire::GroupStatus> {
    statuses.get(&node)?.groups.iter().find(|status| status.group == group)
}

/// A group as its leader reports it in `status`.
fn group_view(status: &wire::GroupStatus, statuses: &BTreeMap<NodeId, wire::NodeStatus>) -> ObservedGroup {
    let has_applied = |lag: &&wire::MemberLag| {
        let member = group_at(statuses, lag.node_id, status.group);
        member.is_some_and(|member| status.applied_index.saturating_sub(member.applied_index) <= UNAPPLIED_ENTRIES_MAX)
    };
    ObservedGroup {
        leader: status.leader,
        leader_age_ms: status.leader_age_ms,
        voters: status.voters.iter().copied().collect(),
        learners: status.learners.iter().copied().collect(),
        changing: status.changing,
        lag_entries: status.lags.iter().filter(has_applied).map(|lag| (lag.node_id, lag.entries)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Chaos seed 3801: a new replica received 20 000 entries within a second, and served reads for the 23 seconds in which it applied them.
    #[test]
    fn a_replica_has_caught_up_only_once_it_has_applied_its_log() {
        let lags = [2, 3, 4].map(|node_id| wire::MemberLag { node_id, entries: 0 }).to_vec();
        let leader = wire::GroupStatus { group: 1, applied_index: 20_000, lags, ..Default::default() };
        let member = |applied_index| wire::NodeStatus {
            groups: vec![wire::GroupStatus { group: 1, applied_index, ..Default::default() }],
            ..Default::default()
        };
        let view = group_view(&leader, &BTreeMap::from([(2, member(19_900)), (3, member(500))]));
        assert_eq!([2, 3, 4].map(|node| view.has_caught_up(node)), [true, false, false]);
    }
}
