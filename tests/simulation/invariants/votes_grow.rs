//! A node's vote never decreases while it runs, and a leader's vote for itself not even across a crash.

use std::collections::BTreeMap;

use raft::{GroupId, NodeId};

use super::{Invariant, ReplicaView, vote};

#[derive(Default)]
pub struct VotesGrow {
    /// By process and group.
    written: BTreeMap<(u64, GroupId), (u64, NodeId)>,
    /// By node and group: the last term it led.
    led: BTreeMap<(NodeId, GroupId), u64>,
}

impl Invariant for VotesGrow {
    fn name(&self) -> &'static str {
        "votes grow"
    }

    fn check(&mut self, replica_views: &[ReplicaView]) -> Result<(), String> {
        for replica_view in replica_views {
            let Some(vote) = vote(replica_view) else { continue };
            let ReplicaView { node, group, .. } = *replica_view;
            let before = self.written.insert((replica_view.process, group), vote);
            if before.is_some_and(|before| vote < before) {
                return Err(format!("node {node} voted {vote:?} in group {group} after {before:?}"));
            }
            let led = self.led.entry((node, group)).or_default();
            if vote.0 < *led {
                return Err(format!("node {node} led group {group} in term {led} and has forgotten it: its vote is {vote:?}"));
            }
            if replica_view.is_leader {
                *led = replica_view.term.max(*led);
            }
        }
        Ok(())
    }
}
