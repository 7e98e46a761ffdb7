//! Keeps a replica from electing itself under a membership of the past.
//!
//! A node that gave up a shard and gets it again starts empty, and passes through the shard's old memberships as it catches up. If it was
//! the only voter in one of them, Raft elects it at once, beside the real leader, and it commits entries alone. So a replica that has a vote
//! but no entries stands for election only once it has an entry of the leader that it follows; from there on its memberships are current.

use openraft::async_runtime::WatchReceiver;

use crate::log::log_store::LogStore;
use crate::runtime;
use crate::state_machine::StateMachine;
use crate::types::{NodeId, TypeConfig};

/// Whether a replica that is being opened may stand for election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Candidacy {
    Allowed,
    /// It has a vote but no entries.
    AfterCatchingUp,
    /// It has no entry of the node that it voted for, so it may have been restarted while it caught up.
    UnlessOnlyVoter,
}

impl Candidacy {
    pub fn of(node: NodeId, log: &LogStore) -> Self {
        match log.vote_and_committed().0 {
            Some(_) if log.last_id().is_none() => Self::AfterCatchingUp,
            Some(vote) if vote.leader_id.node_id != node && !has_entry_of_leader(node, log) => Self::UnlessOnlyVoter,
            _ => Self::Allowed,
        }
    }

    /// Enables the elections of `raft`, which was started without them, as soon as they are safe. The task ends with Raft at the latest.
    pub fn enable_when_safe(self, node: NodeId, raft: openraft::Raft<TypeConfig, StateMachine>, log: LogStore) {
        if self == Self::Allowed {
            return;
        }
        runtime::spawn(async move {
            let mut metrics = raft.metrics();
            loop {
                let needs_others = metrics.borrow_watched().membership_config.voter_ids().any(|voter| voter != node);
                if has_entry_of_leader(node, &log) || (self == Self::UnlessOnlyVoter && needs_others) {
                    return raft.runtime_config().elect(true);
                }
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        });
    }
}

/// Whether the log ends with an entry of the term of the vote, or a later one, and the vote is for another node.
fn has_entry_of_leader(node: NodeId, log: &LogStore) -> bool {
    let (vote, last) = (log.vote_and_committed().0, log.last_id());
    vote.zip(last).is_some_and(|(vote, last)| vote.leader_id.node_id != node && last.committed_leader_id().term >= vote.leader_id.term)
}
