//! Nodes that share work out among them. The leader of the meta group lists those that live; every node finds the owner of a piece of work
//! from the list alone. The version of the list is the epoch: who writes under the condition that it is still the one it knows is refused
//! once the work may belong to another.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::meta::kv::{Expect, KvChange, KvCondition};
use raft::{MetaState, Node, NodeId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::coordination::store::{self, StoreError};

const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// A list of such nodes, as one node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workers {
    pub nodes: BTreeSet<NodeId>,
    /// Version of the list in the store; 0 if there is none.
    #[serde(skip)]
    pub epoch: u64,
}

impl Workers {
    /// Reads the list under a key of the store. Empty before the first one was written.
    pub fn of(meta: &MetaState, key: &str) -> Workers {
        let Some(entry) = meta.kv.get(key) else { return Workers::default() };
        let list = serde_json::from_slice(&entry.value).unwrap_or_else(|error| {
            tracing::error!(key, %error, "a list of nodes cannot be read");
            Workers::default()
        });
        Workers { epoch: entry.version, ..list }
    }

    /// The owner of a piece of work, by rendezvous hashing: when a node comes or goes, only its own work moves.
    pub fn owner(&self, work: &[u8]) -> Option<NodeId> {
        self.nodes.iter().copied().max_by_key(|node| xxh3_64_with_seed(work, *node))
    }

    /// Holds while the list under the key is this one.
    pub fn condition(&self, key: &str) -> KvCondition {
        let expect = if self.epoch == 0 { Expect::Absent } else { Expect::Version(self.epoch) };
        KvCondition { key: key.to_owned(), expect }
    }

    /// Puts other nodes in the place of this list, unless somebody else has.
    pub async fn replace(&self, node: &Node, key: &str, nodes: BTreeSet<NodeId>) -> Result<(), StoreError> {
        let value = serde_json::to_vec(&Workers { nodes, epoch: 0 }).map_err(|error| StoreError::Refused(error.to_string()))?;
        let change = KvChange::Put { key: key.to_owned(), value };
        store::write(node, vec![self.condition(key)], vec![change], Instant::now() + WRITE_TIMEOUT).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn work_is_spread_and_only_that_of_a_dead_node_moves() {
        let of = |nodes: &[NodeId]| Workers { nodes: nodes.iter().copied().collect(), epoch: 1 };
        let (all, fewer) = (of(&[1, 2, 3]), of(&[1, 3]));
        let mut counts = BTreeMap::new();
        for work in 0..9000u64 {
            let work = work.to_le_bytes();
            let owner = all.owner(&work).expect("three nodes");
            *counts.entry(owner).or_insert(0) += 1;
            if owner != 2 {
                assert_eq!(fewer.owner(&work), Some(owner));
            }
        }
        assert!(counts.values().all(|count| (2850..3150).contains(count)), "{counts:?}");
        assert_eq!(of(&[]).owner(b"x"), None);
    }
}
