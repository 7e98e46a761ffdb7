//! The commands of the meta group's log, and their results.

use super::ids::{GroupId, NodeId};
use super::kv::{KvChange, KvCondition};
use super::placement::MoveStage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A founding member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewMember {
    pub id: NodeId,
    pub grpc: String,
    pub http: String,
}

/// A command. Random and time-dependent values (cluster id, hash key, tokens) are chosen by the proposer and are part of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaCommand {
    /// Founds the cluster. The first one in the log wins; later ones (every founder may propose one) are answered
    /// with [`MetaAnswer::Done`] and change nothing.
    Bootstrap {
        /// 32 hexadecimal digits.
        cluster_id: String,
        /// The key of the series hash. It never changes.
        #[serde(with = "super::encoding::key_bytes")]
        hash_key: [u8; 16],
        members: Vec<NewMember>,
        shards: u32,
        replication_factor: u32,
    },
    /// A new process asks for an id. A retry with the same token gets the same id. It may reuse the address of a dead member, since every
    /// message between nodes names the id that it is meant for.
    Admit { token: String, grpc: String, http: String },
    /// A member announces its addresses and the newest format version that it reads, when they have changed.
    Announce { node: NodeId, grpc: String, http: String, format: u32 },
    /// Removes a node, step by step: what it holds is moved away first, to `replacement` if one is named.
    Drain { node: NodeId, replacement: Option<NodeId> },
    /// The last step of a drain: the node holds nothing any more.
    Remove { node: NodeId },
    /// Starts a move of one group at [`MoveStage::AddLearners`].
    StartMove { group: GroupId, replicas: BTreeSet<NodeId>, learners: BTreeSet<NodeId> },
    /// Stage `from` is complete. Any stage but the current one is refused. Only the current leader may propose it.
    AdvanceMove { group: GroupId, from: MoveStage },
    /// Cancels a move that has not reached [`MoveStage::ChangeVoters`].
    WithdrawMove { group: GroupId },
    /// A transaction of the key-value store.
    Write { conditions: Vec<KvCondition>, changes: Vec<KvChange> },
}

/// The result of applying a command. A refusal changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaAnswer {
    Done,
    /// The id of the joining node.
    Admitted {
        node: NodeId,
    },
    /// The transaction happened; every key it put has this version.
    Written {
        version: u64,
    },
    /// A condition of the transaction does not hold: the key has this version, or does not exist.
    Conflict {
        key: String,
        version: Option<u64>,
    },
    /// The command is invalid in this state; the reason is meant for people.
    Refused {
        reason: String,
    },
}

impl MetaAnswer {
    pub(super) fn refused(reason: impl Into<String>) -> Self {
        Self::Refused { reason: reason.into() }
    }

    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused { .. } | Self::Conflict { .. })
    }
}

impl MetaCommand {
    /// Puts one key unconditionally.
    pub fn put(key: impl Into<String>, value: impl Into<Vec<u8>>) -> Self {
        let changes = vec![KvChange::Put { key: key.into(), value: value.into() }];
        Self::Write { conditions: Vec::new(), changes }
    }

    /// Puts one key if the condition on it holds (compare-and-swap).
    pub fn put_if(key: impl Into<String>, expect: super::kv::Expect, value: impl Into<Vec<u8>>) -> Self {
        let key = key.into();
        let conditions = vec![KvCondition { key: key.clone(), expect }];
        Self::Write { conditions, changes: vec![KvChange::Put { key, value: value.into() }] }
    }
}
