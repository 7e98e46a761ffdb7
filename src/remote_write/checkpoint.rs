//! How far a store has come with a shard, and which node sends to it: `tern/remote_write/STORE/SHARD` in the meta group's store.
//!
//! It is only written by compare-and-swap, so a former owner cannot move it.

use std::time::Duration;

use raft::meta::kv::KvChange;
use raft::{MetaState, Node, NodeId, ShardId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::coordination::ownership::Epoch;
use crate::coordination::store::{self, StoreError};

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

    /// The checkpoint, if there is one, and the epoch under which it can be replaced.
    pub fn read(meta: &MetaState, key: &str) -> (Option<Self>, Epoch) {
        (store::json(&meta.kv, key), Epoch::of(&meta.kv, key))
    }

    /// Deletes the checkpoints in `meta` of all stores but these, unless they have changed since. A store that is added again begins anew.
    pub async fn delete_others(node: &Node, meta: &MetaState, stores: &[String]) -> Result<(), StoreError> {
        let is_used = |key: &str| key[PREFIX.len()..].rsplit_once('/').is_some_and(|(store, _)| stores.iter().any(|name| name == store));
        let unused: Vec<&str> = meta.kv.list(PREFIX).map(|(key, _)| key).filter(|key| !is_used(key)).collect();
        for key in unused {
            Epoch::of(&meta.kv, key).write(node, vec![KvChange::Delete { key: key.to_owned() }]).await?;
        }
        Ok(())
    }

    /// Commits the checkpoint and advances the epoch.
    pub async fn write(&self, node: &Node, epoch: &mut Epoch) -> Result<(), StoreError> {
        epoch.advance(node, self, Vec::new(), Instant::now() + TIMEOUT).await
    }
}
