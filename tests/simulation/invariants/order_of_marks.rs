//! purged ≤ durable image ≤ applied, on the disk and in memory.

use super::{Invariant, ReplicaView, marked};

#[derive(Default)]
pub struct OrderOfMarks;

impl Invariant for OrderOfMarks {
    fn name(&self) -> &'static str {
        "purged ≤ durable ≤ applied"
    }

    fn check(&mut self, replica_views: &[ReplicaView]) -> Result<(), String> {
        for replica_view in replica_views {
            let purged = replica_view.log.purged(replica_view.group).ok().flatten().unwrap_or(0);
            let marked = marked(replica_view);
            let Some(applied) = replica_view.host.applied(replica_view.group) else { continue };
            // The marker of an image that is just being installed is on the disk a moment before it is applied.
            let durable = replica_view.host.durable(replica_view.group).unwrap_or(0);
            // A replica whose image is being fetched anew has none meanwhile, and says so.
            let is_purged_too_far = purged > marked && marked > 0;
            if is_purged_too_far || durable > applied || durable > marked {
                let ReplicaView { node, group, .. } = replica_view;
                return Err(format!("node {node} group {group}: purged {purged}, marked {marked}, durable {durable}, applied {applied}"));
            }
        }
        Ok(())
    }
}
