//! Read barriers: when one is passed, the local replica has applied everything that was acknowledged before.
//!
//! Concurrent callers share one round ([`crate::requests::barrier_queue`], [`crate::requests::confirmation`]). Groups that a round cannot
//! confirm soon fall back to ReadIndex on their leader.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::ReadPolicy;
use parking_lot::Mutex;
use proto::raft as wire;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::error::ReadError;
use crate::groups::group::Common;
use crate::groups::open_groups::OpenGroups;
use crate::requests::barrier_queue::{BarrierQueues, RoundRole};
use crate::requests::confirmation;
use crate::requests::leaders::Leaders;
use crate::runtime;
use crate::transport::network::peer_client;
use crate::transport::peers::Lane;
use crate::types::{EntryAt, GroupId, shard_of};

/// A leader that does not confirm a read within this time is asked again.
const READ_INDEX_ATTEMPT: Duration = Duration::from_millis(700);

/// For so long after a follower has lagged, it gets only [`SHORT_LAG_MAX`] to catch up: every read would otherwise wait for it in vain.
const LAGGING_TIME: Duration = Duration::from_secs(10);
const SHORT_LAG_MAX: Duration = Duration::from_millis(20);

/// The read barriers of all groups on this node.
pub struct ReadBarriers {
    common: Common,
    open_groups: Arc<OpenGroups>,
    leaders: Arc<Leaders>,
    queues: BarrierQueues,
    /// When each replica last failed to catch up within a whole `lag_max`.
    lagged_at: Mutex<HashMap<GroupId, Instant>>,
    closing: CancellationToken,
}

impl ReadBarriers {
    pub fn new(common: Common, open_groups: Arc<OpenGroups>, leaders: Arc<Leaders>, closing: CancellationToken) -> Arc<Self> {
        Arc::new(Self { common, open_groups, leaders, queues: BarrierQueues::default(), lagged_at: Mutex::default(), closing })
    }

    /// When it returns, the local replica has applied everything that was acknowledged before the call. A follower that still has entries
    /// to apply after `lag_max` fails before the deadline.
    pub async fn pass(self: &Arc<Self>, group: GroupId, deadline: Instant, lag_max: Option<Duration>) -> Result<(), ReadError> {
        tokio::select! {
            passed = self.pass_until(group, deadline, lag_max) => passed,
            () = self.leaders.quorum_missing(group) => Err(ReadError::NoQuorum { shard: shard_of(group).unwrap_or(u32::MAX) }),
        }
    }

    async fn pass_until(self: &Arc<Self>, group: GroupId, deadline: Instant, lag_max: Option<Duration>) -> Result<(), ReadError> {
        let shard = shard_of(group).unwrap_or(u32::MAX);
        let local = self.open_groups.get(group).ok_or(ReadError::NoReplica { shard })?;
        if local.leads_alone() {
            return Ok(());
        }
        let deadline = deadline.min(Instant::now() + self.common.settings.barrier_timeout);
        let index = match self.queues.enter(group, deadline) {
            RoundRole::Wait(index) => index,
            RoundRole::Lead(index) => {
                runtime::spawn(Arc::clone(self).run_rounds());
                index
            }
        };
        let index = match tokio::time::timeout_at(deadline, index).await {
            Ok(Ok(index)) => index,
            _ => return Err(ReadError::NoQuorum { shard }),
        };
        let has_lagged = || self.lagged_at.lock().get(&group).is_some_and(|at| at.elapsed() < LAGGING_TIME);
        let lag_max = lag_max.filter(|_| !local.leads()).map(|lag_max| if has_lagged() { SHORT_LAG_MAX } else { lag_max });
        let began = Instant::now();
        let deadline = lag_max.map_or(deadline, |lag_max| deadline.min(began + lag_max));
        let Ok(is_open) = tokio::time::timeout_at(deadline, local.wait_applied(index)).await else {
            if lag_max.is_some_and(|lag_max| lag_max > SHORT_LAG_MAX && began.elapsed() >= lag_max) {
                self.lagged_at.lock().insert(group, Instant::now());
            }
            return Err(ReadError::Lagging { shard });
        };
        if !is_open {
            return Err(ReadError::ShuttingDown);
        }
        let applied = local.applied();
        assert!(applied >= Some(index.index), "invariant: group {group} is read at {applied:?}, before the read index {index:?}");
        Ok(())
    }

    async fn run_rounds(self: Arc<Self>) {
        while let Some(round) = self.queues.next_round() {
            let groups: Vec<_> = round.groups().into_iter().filter_map(|group| self.open_groups.get(group)).collect();
            let left = confirmation::serve(&self.common, &groups, round).await;
            for (group, waiters) in left.into_groups() {
                if self.queues.enter_group(group, waiters) {
                    runtime::spawn(Arc::clone(&self).run_group(group));
                }
            }
        }
    }

    /// Serves the callers that no round could serve: asks the group's leader until one answers or no caller waits any more.
    async fn run_group(self: Arc<Self>, group: GroupId) {
        while let Some(mut round) = self.queues.next_of_group(group) {
            let deadline = round.deadline();
            loop {
                if let Some(index) = self.ask_leader(group).await {
                    round.confirm(group, index);
                    break;
                }
                if Instant::now() >= deadline || self.closing.is_cancelled() {
                    break;
                }
                self.leaders.wait_for_change(group, deadline).await;
            }
        }
    }

    /// One attempt to have the leader confirm that it leads.
    async fn ask_leader(&self, group: GroupId) -> Option<EntryAt> {
        let leader = self.open_groups.get(group)?.view().leader?;
        if leader == self.common.node {
            return self.read_index(group).await;
        }
        let request = wire::ReadIndexRequest { group, deadline_ms: READ_INDEX_ATTEMPT.as_millis() as u32 };
        let mut client = peer_client(&self.common.peers, leader, Lane::Control).ok()?;
        let ask = async {
            tokio::select! {
                answer = client.read_index(request) => answer.ok(),
                () = self.leaders.another_leads(group, leader) => None,
            }
        };
        let answer = tokio::time::timeout(READ_INDEX_ATTEMPT, ask).await.ok()??.into_inner();
        answer.confirmed.then_some(EntryAt { term: answer.term, index: answer.index })
    }

    /// On the leader: confirms leadership with a majority and returns the entry that a reader must have applied.
    pub async fn read_index(&self, group: GroupId) -> Option<EntryAt> {
        let local = self.open_groups.get(group)?;
        let linearizer = local.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
        Some(EntryAt { term: linearizer.read_log_id().committed_leader_id().term, index: linearizer.read_log_id().index() })
    }

    /// This node's views of these groups, for a peer's read barrier.
    pub async fn views(&self, groups: &[GroupId]) -> Vec<wire::GroupView> {
        let local = self.common.node;
        let held = groups.iter().filter_map(|group| self.open_groups.get(*group));
        let views =
            held.map(|group| async move { Some(confirmation::view_to_proto(group.id, &confirmation::view_of(&group, local).await?)) });
        futures::future::join_all(views).await.into_iter().flatten().collect()
    }
}
