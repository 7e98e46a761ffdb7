//! Replicas that have applied the same entries hold the same, seen from outside and by the nodes' own consistency checks.

use std::collections::BTreeMap;

use raft::{GroupId, META_GROUP, shard_of};

use super::{Invariant, ReplicaView, marked};

/// Every so many looks: reading whole replicas costs.
const EVERY: u64 = 20;

#[derive(Default)]
pub struct ReplicasAgree {
    looks: u64,
}

impl Invariant for ReplicasAgree {
    fn name(&self) -> &'static str {
        "replicas agree"
    }

    fn check(&mut self, replica_views: &[ReplicaView]) -> Result<(), String> {
        self.looks += 1;
        if !self.looks.is_multiple_of(EVERY) {
            return Ok(());
        }
        let mut seen: BTreeMap<(GroupId, u64), (u64, u64)> = BTreeMap::new();
        for replica_view in replica_views {
            if replica_view.group == META_GROUP
                && let Some(mismatch) = replica_view.host.status().mismatches.first()
            {
                return Err(format!("node {} reports {mismatch:?}", replica_view.node));
            }
            let Some(applied) = replica_view.host.applied(replica_view.group) else { continue };
            // An image that is just being installed is visible a moment before it counts as applied.
            if marked(replica_view) > applied || replica_view.host.durable(replica_view.group).unwrap_or(0) != marked(replica_view) {
                continue;
            }
            let Some((applied, hash)) = content(replica_view, applied) else { continue };
            let (first, expected) = *seen.entry((replica_view.group, applied)).or_insert((replica_view.node, hash));
            if expected != hash {
                return Err(format!("nodes {first} and {} differ in group {} at {applied}", replica_view.node, replica_view.group));
            }
        }
        Ok(())
    }
}

/// The last entry that a replica holds, and a hash of its content.
fn content(replica_view: &ReplicaView, applied: u64) -> Option<(u64, u64)> {
    if replica_view.group == META_GROUP {
        return Some((applied, u64::from(crc32c::crc32c(format!("{:?}", replica_view.host.meta()).as_bytes()))));
    }
    let replica = replica_view.host.replica(shard_of(replica_view.group)?)?;
    // A seal whose marker a crash has lost holds entries that Raft applies again only once it has a leader.
    Some((applied.max(replica.last_entry()), replica.content_hash(replica_view.kept_from_ms).ok()?))
}
