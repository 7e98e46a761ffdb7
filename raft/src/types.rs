//! The types that Raft is instantiated with, and short names for them.
//!
//! An entry carries opaque [`Bytes`]; a node in a membership is only its id, because addresses change without consensus
//! and live in `peers`.

use std::fmt;

use bytes::Bytes;
use storage::PartOutcome;

pub use crate::meta::{GroupId, META_GROUP, NodeId, ShardId, group_name, group_of, shard_of_group as shard_of};

/// What a normal entry carries.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Payload {
    /// The ids of the batches in `body`, in their order, encoded by `crate::batch_id::encode`.
    pub batch_ids: Bytes,
    /// A `batch::join` for a shard, an encoded command for the meta group.
    pub body: Bytes,
}

impl Payload {
    pub fn bytes(&self) -> usize {
        self.batch_ids.len() + self.body.len()
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes", self.bytes())
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

/// The outcome of a proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proposed {
    /// A shard applied the batch.
    Written(PartOutcome),
    /// The meta group applied the command; its encoded answer.
    Meta(Bytes),
}

/// The position of an entry in a group's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EntryAt {
    pub term: u64,
    pub index: u64,
}

impl EntryAt {
    /// Whether a log that ends with this entry can hold the other one.
    pub fn covers(self, other: Self) -> bool {
        self.index >= other.index && self.term >= other.term
    }
}

impl From<&LogId> for EntryAt {
    fn from(id: &LogId) -> Self {
        Self { term: id.committed_leader_id().term, index: id.index() }
    }
}

/// The outcome of a proposal and the entry that produced it: the proposal's own, or that of a retry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    pub proposed: Proposed,
    pub entry: EntryAt,
}

/// What a shard's leader checks before it proposes a batch. The default asks for nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct WriteConditions {
    /// Fail with [`crate::WriteError::NeedsLookups`] if the leader may have to read stored samples, which can be slow, and with
    /// [`crate::WriteError::Delayed`] while its seals are behind. Neither is checked if the first node asked does not answer.
    pub without_lookups: bool,
    /// Fail with [`crate::WriteError::SeriesFull`] if the batch has a new series, and the shard has used its part of so many bytes for each
    /// node's series, or the leader has reached its own limit. The sender's own replica cannot tell, because it lags.
    pub series_bytes_max: Option<usize>,
    /// Fail so also without a new series: samples in old days make the index grow too.
    pub is_backfill: bool,
}

/// A batch of a shard that was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    pub outcome: PartOutcome,
    pub entry: EntryAt,
}

/// A batch was not applied, and it is no longer known whether an earlier copy was.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Forgotten {
    /// The newest session of the sender that the group knows of.
    pub session: u64,
}

/// One entry of a group's log on disk, for checkers that compare logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogLine {
    pub index: u64,
    pub term: u64,
    /// CRC-32C of the whole record.
    pub hash: u32,
}

/// The result of applying one batch of an entry.
pub type PartAnswer = Result<Proposed, Forgotten>;

/// The result of applying an entry, for its proposer.
#[derive(Debug, Clone)]
pub enum ApplyResult {
    /// Blank and membership entries.
    Nothing,
    /// One for each batch joined in the entry; one for a command of the meta group.
    Parts(Vec<PartAnswer>),
}

openraft::declare_raft_types!(
    /// Raft with opaque payloads and bare node ids.
    pub TypeConfig:
        D = Payload,
        R = ApplyResult,
        NodeId = u64,
        Node = (),
        AsyncRuntime = crate::runtime::NodeRuntime,
);

pub type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, NodeId>;
pub type LogId = openraft::LogId<LeaderId>;
pub type Vote = openraft::impls::Vote<LeaderId>;
pub type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub type EntryPayload = openraft::EntryPayload<Payload, Membership>;
pub type Membership = openraft::Membership<NodeId, ()>;
pub type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
pub type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;

/// The last entry in a durable image, and the state at exactly that entry.
#[derive(Debug, Clone, Default)]
pub struct Marker {
    /// The last entry and the membership.
    pub meta: SnapshotMeta,
    /// An encoded `crate::state_machine::applied_batches::AppliedBatches`.
    pub applied_batches: Bytes,
    /// The stamp of the shard's content on this node's disk, see [`storage::Shard::stamp`].
    pub image: u64,
}
