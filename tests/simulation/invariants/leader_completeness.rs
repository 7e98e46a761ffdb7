//! A leader's log has everything that was committed under earlier leaders.

use std::collections::{BTreeMap, BTreeSet};

use raft::GroupId;

use super::{Identity, Invariant, LeaderId, ReplicaView, entries, last_committed, marked};

#[derive(Default)]
pub struct LeaderCompleteness {
    /// The last entry known to be committed, by group and its leader.
    committed: BTreeMap<(GroupId, LeaderId), (u64, Identity)>,
    /// Leaders that were looked at.
    leaders: BTreeSet<(GroupId, LeaderId)>,
}

impl Invariant for LeaderCompleteness {
    fn name(&self) -> &'static str {
        "leader completeness"
    }

    fn check(&mut self, replica_views: &[ReplicaView]) -> Result<(), String> {
        for replica_view in replica_views.iter().filter(|replica_view| replica_view.is_leader && replica_view.is_written) {
            if self.leaders.insert((replica_view.group, (replica_view.term, replica_view.node))) {
                self.check_leader(replica_view)?;
            }
        }
        for replica_view in replica_views.iter().filter(|replica_view| replica_view.is_written) {
            if let Some((index, entry)) = last_committed(replica_view) {
                let last = self.committed.entry((replica_view.group, entry.leader)).or_insert((index, entry));
                if last.0 < index {
                    *last = (index, entry);
                }
            }
        }
        Ok(())
    }
}

impl LeaderCompleteness {
    fn check_leader(&self, replica_view: &ReplicaView) -> Result<(), String> {
        let earlier = self.committed.range((replica_view.group, (0, 0))..(replica_view.group, (replica_view.term, replica_view.node)));
        for (_, &(index, entry)) in earlier {
            if index <= marked(replica_view) {
                continue;
            }
            let found = entries(replica_view, index, index + 1).pop_last().map(|(_, found)| found);
            if found != Some(entry) {
                let ReplicaView { node, group, term, .. } = replica_view;
                return Err(format!(
                    "node {node} leads group {group} in term {term} with {found:?} at {index}, where {entry:?} was committed"
                ));
            }
        }
        Ok(())
    }
}
