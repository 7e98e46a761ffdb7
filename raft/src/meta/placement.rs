//! The nodes that hold one group's replicas, and the stages by which replicas move.

use super::ids::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// One group: the meta group or a shard.
///
/// Invariants: `replicas` and `learners` are disjoint; during a move they keep their values from before it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The voters.
    pub replicas: BTreeSet<NodeId>,
    /// Members without a vote. A shard has some only during a move; the meta group also to keep its voters odd.
    pub learners: BTreeSet<NodeId>,
    pub moving: Option<Move>,
}

/// A change of one group's members, under way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The voters when it is done.
    pub replicas: BTreeSet<NodeId>,
    /// The learners when it is done.
    pub learners: BTreeSet<NodeId>,
    pub stage: MoveStage,
}

/// The stages of a move. Each says what the meta leader does and when the stage is complete; only then is
/// [`super::MetaCommand::AdvanceMove`] proposed. All actions are idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStage {
    /// Each new member opens an empty replica when it sees the move in the meta state. Meanwhile the group's
    /// leader adds each as a learner, without waiting. Complete when the group's membership lists them all.
    AddLearners,
    /// The learners receive the log, or a snapshot and then the log. Complete when each is within
    /// [`super::observed::CATCH_UP_ENTRIES_MAX`] entries of the leader, so that the change of voters cannot stall writes.
    CatchUp,
    /// If the group's leader is to leave, it first transfers leadership to a remaining voter. Then the leader changes the
    /// voters through a joint membership, and removes learners that are to leave. Complete when the committed membership
    /// is exactly the wanted one. Before this stage the old replicas have all data; after it the new ones do.
    ChangeVoters,
    /// The move is cancelled because a new member died or was drained before it became a voter: the leader removes the learners that it
    /// added. Complete when the membership is what it was before the move.
    Withdraw,
    // After the last stage the placement equals the membership. A node that it does not list for a group any more
    // closes its replica and wipes its data, but keeps the group's vote: it could be added again.
}

impl Placement {
    pub fn founded(replicas: BTreeSet<NodeId>) -> Self {
        Self { replicas, learners: BTreeSet::new(), moving: None }
    }

    /// Every node that must keep a replica of this group open now: during a move, both the old and the new members.
    pub fn holders(&self) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<_> = self.replicas.union(&self.learners).copied().collect();
        if let Some(change) = &self.moving {
            nodes.extend(change.members());
        }
        nodes
    }

    pub fn members(&self) -> BTreeSet<NodeId> {
        self.replicas.union(&self.learners).copied().collect()
    }

    /// The voters as they will be once a move under way is over (or as they are).
    pub fn replicas_next(&self) -> &BTreeSet<NodeId> {
        match &self.moving {
            Some(change) if change.stage != MoveStage::Withdraw => &change.replicas,
            _ => &self.replicas,
        }
    }

    /// The nodes that the move in progress adds to the group.
    pub fn arriving(&self) -> BTreeSet<NodeId> {
        let Some(change) = &self.moving else { return BTreeSet::new() };
        change.members().difference(&self.members()).copied().collect()
    }
}

impl Move {
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.replicas.union(&self.learners).copied().collect()
    }
}
