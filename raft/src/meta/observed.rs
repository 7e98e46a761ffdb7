//! What the meta leader observes before it plans: which nodes are reachable, and the actual membership of each group.
//!
//! Read the meta state first and observe afterwards, so that an observation is never older than the state it is compared with. Pass a read
//! barrier of group 0 before carrying out a plan, so that a deposed leader stops.

use super::ids::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// How far a replica may lag and still count as caught up.
pub const CATCH_UP_ENTRIES_MAX: u64 = 64;

/// Whether a node is reachable. The controller chooses the times: a node is `Live` when it has answered continuously for some seconds, and
/// `Down` when it has not answered for about a minute. In between, nothing is decided about it. It is `Away` once it has been down long
/// enough for its replicas to be moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    Live,
    Suspect,
    Down,
    Away,
}

/// One group as its leader reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedGroup {
    pub leader: Option<NodeId>,
    /// How long the leader has led without a break, milliseconds.
    pub leader_age_ms: u64,
    /// The voters of the latest membership, committed or not; the union of both sides of a joint one.
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// The membership is a joint one, or not committed yet: a change is under way.
    pub changing: bool,
    /// How many entries each member lags behind the leader. Members that do not answer, or still have much to apply, are missing.
    pub lag_entries: BTreeMap<NodeId, u64>,
}

impl ObservedGroup {
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.voters.union(&self.learners).copied().collect()
    }

    pub fn has_caught_up(&self, node: NodeId) -> bool {
        self.lag_entries.get(&node).is_some_and(|&lag| lag <= CATCH_UP_ENTRIES_MAX)
    }
}

/// Everything observed in one round. Nodes and groups that did not answer are absent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observed {
    pub health: BTreeMap<NodeId, Health>,
    pub groups: BTreeMap<GroupId, ObservedGroup>,
}

impl Observed {
    pub fn health(&self, node: NodeId) -> Health {
        self.health.get(&node).copied().unwrap_or(Health::Suspect)
    }

    pub fn is_live(&self, node: NodeId) -> bool {
        self.health(node) == Health::Live
    }

    pub fn is_down(&self, node: NodeId) -> bool {
        matches!(self.health(node), Health::Down | Health::Away)
    }

    pub fn is_away(&self, node: NodeId) -> bool {
        self.health(node) == Health::Away
    }

    /// The leader and the state of a group, if it has a leader.
    pub fn led(&self, group: GroupId) -> Option<(NodeId, &ObservedGroup)> {
        let view = self.groups.get(&group)?;
        Some((view.leader?, view))
    }

    /// Whether these voters could commit with the nodes that answer now.
    pub fn has_quorum(&self, voters: &BTreeSet<NodeId>) -> bool {
        voters.iter().filter(|&&node| self.is_live(node)).count() * 2 > voters.len()
    }
}
