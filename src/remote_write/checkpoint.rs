//! The progress of one shard towards one endpoint, and the node that sends it: `tern/remote_write/ENDPOINT/SHARD` in the meta group's
//! store.
//!
//! It is written under an [`Epoch`], so a former owner cannot move it.

use std::ops::Range;

use raft::meta::kv::KvChange;
use raft::{MetaState, Node, NodeId, ShardId};
use serde::{Deserialize, Serialize};

use crate::coordination::ownership::Epoch;
use crate::coordination::quota;
use crate::coordination::store::{self, StoreError};

const PREFIX: &str = quota::REMOTE_WRITE;

/// A position between two samples in a shard's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The last entry that is entirely before it.
    pub index: u64,
    /// The number of stored samples of the next entry that are before it.
    pub samples: usize,
}

/// Samples that are sent concurrently, divided into requests by series.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    pub end: Position,
    /// For each request, whether it has a final response.
    pub done: Vec<bool>,
}

/// The owner and the progress of one shard and endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub owner: Option<NodeId>,
    /// Everything before this position has been sent.
    pub sent: Position,
    /// No entry that was read has a later term. Nodes that are restored from copies may reuse indexes, but only in later terms.
    #[serde(default)]
    pub term: Option<u64>,
    /// The round that starts at `sent`, while some of its requests must be retried.
    pub round: Option<Round>,
    /// While there is a backlog: the timestamp that the sender has reached, in Unix milliseconds. Other shards do not run far ahead of it.
    pub backlog_ms: Option<i64>,
    /// The newest timestamp that the endpoint is known to have accepted, in Unix milliseconds.
    #[serde(default)]
    pub accepted_ms: Option<i64>,
    /// The stored samples of this range of Unix milliseconds are still to be sent, beside those after `sent`.
    #[serde(default)]
    pub backfill_ms: Option<Range<i64>>,
}

impl Position {
    pub fn after(index: u64) -> Self {
        Self { index, samples: 0 }
    }
}

impl Checkpoint {
    pub fn key(endpoint: &str, shard: ShardId) -> String {
        format!("{PREFIX}{endpoint}/{shard}")
    }

    /// The checkpoint, if there is one, and the epoch under which it can be replaced.
    pub fn read(meta: &MetaState, key: &str) -> (Option<Self>, Epoch) {
        (store::json(&meta.kv, key), Epoch::of(&meta.kv, key))
    }

    /// Widens [`Self::backfill_ms`] to include this range.
    pub fn add_backfill(&mut self, range_ms: Range<i64>) {
        if !range_ms.is_empty() {
            let before = self.backfill_ms.take().unwrap_or(range_ms.clone());
            self.backfill_ms = Some(before.start.min(range_ms.start)..before.end.max(range_ms.end));
        }
    }

    /// The last entry that may be purged from a log that has reached `term`.
    ///
    /// After a restore from copies, entries of later terms may have indexes before `sent`. So the whole log is kept until an owner
    /// writes the checkpoint in that term; a new owner first moves `sent` back before such entries.
    pub fn purge_limit(&self, term: Option<u64>) -> u64 {
        if self.term.is_some() && self.term < term { 0 } else { self.sent.index }
    }

    /// Deletes the checkpoints of all other endpoints, unless they have changed since `meta`. An endpoint that is added again starts
    /// afresh.
    pub async fn delete_others(node: &Node, meta: &MetaState, endpoints: &[String]) -> Result<(), StoreError> {
        let is_used =
            |key: &str| key[PREFIX.len()..].rsplit_once('/').is_some_and(|(endpoint, _)| endpoints.iter().any(|name| name == endpoint));
        let unused: Vec<&str> = meta.kv.list(PREFIX).map(|(key, _)| key).filter(|key| !is_used(key)).collect();
        for key in unused {
            Epoch::of(&meta.kv, key).write(node, vec![KvChange::Delete { key: key.to_owned() }]).await?;
            tracing::info!(key, "remote write: the endpoint is no longer configured; what it has not received will not be sent");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_kept_until_a_checkpoint_has_seen_its_term() {
        let checkpoint = |term| Checkpoint { sent: Position::after(70), term, ..Checkpoint::default() };
        assert_eq!([4, 5, 6].map(|term| checkpoint(Some(5)).purge_limit(Some(term))), [70, 70, 0]);
        assert_eq!(checkpoint(None).purge_limit(Some(6)), 70, "written by 0.1.0");
    }
}
