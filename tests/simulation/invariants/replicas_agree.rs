//! Replicas that have applied the same entries hold the same, seen from outside and by the nodes' own consistency checks.

use std::collections::BTreeMap;

use raft::{GroupId, META_GROUP, shard_of};

use super::{Invariant, Sight, marked};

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

    fn check(&mut self, sights: &[Sight]) -> Result<(), String> {
        self.looks += 1;
        if !self.looks.is_multiple_of(EVERY) {
            return Ok(());
        }
        let mut seen: BTreeMap<(GroupId, u64), (u64, u64)> = BTreeMap::new();
        for sight in sights {
            if sight.group == META_GROUP
                && let Some(mismatch) = sight.host.status().mismatches.first()
            {
                return Err(format!("node {} reports {mismatch:?}", sight.node));
            }
            let Some(applied) = sight.host.applied(sight.group) else { continue };
            // An image that is just being installed is visible a moment before it counts as applied.
            if marked(sight) > applied || sight.host.durable(sight.group).unwrap_or(0) != marked(sight) {
                continue;
            }
            let Some((applied, hash)) = content(sight, applied) else { continue };
            let (first, expected) = *seen.entry((sight.group, applied)).or_insert((sight.node, hash));
            if expected != hash {
                return Err(format!("nodes {first} and {} differ in group {} at {applied}", sight.node, sight.group));
            }
        }
        Ok(())
    }
}

/// The last entry that a replica holds, and a hash of its content.
fn content(sight: &Sight, applied: u64) -> Option<(u64, u64)> {
    if sight.group == META_GROUP {
        return Some((applied, u64::from(crc32c::crc32c(format!("{:?}", sight.host.meta()).as_bytes()))));
    }
    let replica = sight.host.replica(shard_of(sight.group)?)?;
    // A seal whose marker a crash has lost holds entries that Raft applies again only once it has a leader.
    Some((applied.max(replica.last_entry()), replica.content_hash(sight.kept_from_ms).ok()?))
}
