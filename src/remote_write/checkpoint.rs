//! How far a store has come with a shard, and which node sends to it: `tern/remote_write/STORE/SHARD` in the meta group's store.
//!
//! It is only written by compare-and-swap, so a former owner cannot move it.

use std::time::Duration;

use raft::meta::kv::{Expect, KvChange, KvCondition};
use raft::{MetaState, Node, NodeId, ShardId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::meta_store::{self, StoreError};

const PREFIX: &str = "tern/remote_write/";
const TIMEOUT: Duration = Duration::from_secs(2);

/// A place between two samples of a shard's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The last entry that lies wholly before it.
    pub index: u64,
    /// Stored samples of the next entry that lie before it.
    pub samples: usize,
}

/// Samples that are sent at the same time, divided into requests by their series.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    pub end: Position,
    /// For each request, whether the store has answered it for good.
    pub done: Vec<bool>,
}

/// See the module's documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub owner: Option<NodeId>,
    /// The store has everything before it.
    pub sent: Position,
    /// The round that begins there, while some of its requests are to be retried.
    pub round: Option<Round>,
    /// While samples wait: up to which time the sender has come, in Unix milliseconds. Other shards do not run far ahead of it.
    pub backlog_ms: Option<i64>,
}

impl Position {
    pub fn after(index: u64) -> Self {
        Self { index, samples: 0 }
    }
}

impl Checkpoint {
    pub fn key(store: &str, shard: ShardId) -> String {
        format!("{PREFIX}{store}/{shard}")
    }

    /// The checkpoint, if there is one, and the condition under which it can be replaced.
    pub fn read(meta: &MetaState, key: &str) -> (Option<Self>, Expect) {
        let Some(entry) = meta.kv.get(key) else { return (None, Expect::Absent) };
        (serde_json::from_slice(&entry.value).ok(), Expect::Version(entry.version))
    }

    /// Deletes the checkpoints in `meta` of all stores but these, unless they have changed since. A store that is added again begins anew.
    pub async fn delete_others(node: &Node, meta: &MetaState, stores: &[String]) -> Result<(), StoreError> {
        let is_used = |key: &str| key[PREFIX.len()..].rsplit_once('/').is_some_and(|(store, _)| stores.iter().any(|name| name == store));
        let unused = meta.kv.list(PREFIX).filter(|(key, _)| !is_used(key));
        let conditions: Vec<_> =
            unused.map(|(key, entry)| KvCondition { key: key.to_string(), expect: Expect::Version(entry.version) }).collect();
        for condition in conditions {
            let change = KvChange::Delete { key: condition.key.clone() };
            meta_store::write(node, vec![condition], vec![change], Instant::now() + TIMEOUT).await?;
        }
        Ok(())
    }

    /// Commits it, and answers the condition for the next write.
    pub async fn write(&self, node: &Node, key: &str, expect: Expect) -> Result<Expect, StoreError> {
        let value = serde_json::to_vec(self).map_err(|error| StoreError::Refused(error.to_string()))?;
        let (condition, change) = (KvCondition { key: key.to_owned(), expect }, KvChange::Put { key: key.to_owned(), value });
        meta_store::write(node, vec![condition], vec![change], Instant::now() + TIMEOUT).await.map(Expect::Version)
    }
}
