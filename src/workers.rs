//! Nodes that share work out among them. The leader of the meta group lists those that live; every node finds the owner of a piece of work
//! from the list alone. The version of the list is the epoch: who writes under the condition that it is still the one it knows is refused
//! once the work may belong to another.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::meta::kv::{Expect, KvChange, KvCondition};
use raft::{MetaState, Node, NodeId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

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
        crate::coordination::ownership::owner(&self.nodes, work)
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
