//! A committed entry never changes, on any node, before or after a restart.

use std::collections::BTreeMap;

use raft::GroupId;

use super::{Identity, Invariant, ReplicaView, entries, last_committed};

#[derive(Default)]
pub struct CommittedStays {
    committed: BTreeMap<(GroupId, u64), Identity>,
    /// By process and group: the next index to look at.
    next: BTreeMap<(u64, GroupId), u64>,
}

impl Invariant for CommittedStays {
    fn name(&self) -> &'static str {
        "committed entries stay"
    }

    fn check(&mut self, replica_views: &[ReplicaView]) -> Result<(), String> {
        for replica_view in replica_views.iter().filter(|replica_view| replica_view.is_written) {
            let purged = replica_view.log.purged(replica_view.group).ok().flatten().map_or(0, |purged| purged + 1);
            let next = self.next.entry((replica_view.process, replica_view.group)).or_insert(purged);
            *next = purged.max(*next);
            if *next > replica_view.committed.index || last_committed(replica_view).is_none() {
                continue;
            }
            for (index, entry) in entries(replica_view, *next, replica_view.committed.index + 1) {
                let first = *self.committed.entry((replica_view.group, index)).or_insert(entry);
                if first != entry {
                    return Err(format!(
                        "node {} committed {entry:?} at {index} of group {}, before it was {first:?}",
                        replica_view.node, replica_view.group
                    ));
                }
                *next = index + 1;
            }
        }
        Ok(())
    }
}
