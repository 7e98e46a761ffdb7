//! No vote elects a leader twice: neither two nodes, nor one node before and after a restart, which would mean that it had forgotten its
//! vote and requested it again.

use std::collections::BTreeMap;

use raft::GroupId;

use super::{Invariant, LeaderId, ReplicaView};

#[derive(Default)]
pub struct ElectionSafety {
    /// The process that led.
    leaders: BTreeMap<(GroupId, LeaderId), u64>,
}

impl Invariant for ElectionSafety {
    fn name(&self) -> &'static str {
        "one leader a vote"
    }

    fn check(&mut self, replica_views: &[ReplicaView]) -> Result<(), String> {
        for replica_view in replica_views.iter().filter(|replica_view| replica_view.is_leader) {
            let ReplicaView { machine, process, node, group, term, .. } = replica_view;
            let first = *self.leaders.entry((*group, (*term, *node))).or_insert(*process);
            if first != *process {
                return Err(format!("node {node} on machine {machine} leads group {group} in term {term}, as an earlier process did"));
            }
        }
        Ok(())
    }
}
