//! The errors of this crate, and how a caller should handle each.

use std::io;

use crate::types::NodeId;

/// Stored or received bytes cannot be decoded.
pub(crate) fn invalid_data(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// A write was not acknowledged. Unless the variant says otherwise, it may have been applied or may still be, at most once.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The shard has no leader, or its leader has no majority. Answer 503 with Retry-After.
    #[error("no majority of the replicas of {what} can be reached")]
    NoQuorum { what: String },
    /// The deadline passed before the answer came. Answer 503 with Retry-After.
    #[error("{what} did not answer before the deadline")]
    Timeout { what: String },
    /// Too many bytes are queued; nothing was written. Answer 429 or 503 with Retry-After.
    #[error("too many bytes in flight")]
    Overloaded,
    /// The shard does not exist (yet). Answer 503 with Retry-After.
    #[error("{what} is unknown to the shard map")]
    Unknown { what: String },
    /// The write was applied, but this node cannot read the leader's answer. Answer 503 with Retry-After.
    #[error("the answer of {what} cannot be read")]
    UnreadableAnswer { what: String },
    /// The leader cannot decode the batch or command, or has no memory for its new series. This attempt has written nothing.
    #[error("refused: {reason}")]
    Refused { reason: String },
    /// An internal retry came so late that the group no longer knows whether the write was applied before, so it was not applied again.
    /// Answer 503 with Retry-After.
    #[error("the outcome of a write to {what} is not known any more")]
    Forgotten { what: String },
    /// The leader's disk is nearly full, and no other node could take over; nothing was done. Answer 503 with Retry-After.
    #[error("the disk of the leader of {what} is nearly full")]
    DiskFull { what: String },
    /// Only with [`crate::WriteConditions::without_lookups`]: applying the batch may read stored samples. Nothing was written.
    #[error("the write must be compared with stored samples")]
    NeedsLookups,
    /// Only with [`crate::WriteConditions::without_lookups`]: the leader's [`crate::Node::delayed_write_rate`], divided by the batch's
    /// [`storage::Reader::head_growth_factor`]. Nothing was written.
    #[error("seals are behind, and each node may write {rate} bytes per second")]
    Delayed { rate: u64 },
    /// Only with [`crate::WriteConditions::series_bytes_max`]. This attempt has written nothing.
    #[error("series have reached ingest.series_bytes_max during this write; try again to store the known series")]
    SeriesFull,
    /// This node is stopping; retry on another one.
    #[error("this node is shutting down")]
    ShuttingDown,
}

/// A strong read cannot be served. Answer 503; an `eventual` read can still use the local replica.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader confirmed its leadership in time.
    #[error("no majority of the replicas of {} can be reached", named(*shard))]
    NoQuorum { shard: u32 },
    /// The leader answered, but the local replica lags and did not catch up before the deadline.
    #[error("the local replica of {} did not catch up before the deadline", named(*shard))]
    Lagging { shard: u32 },
    /// This node holds no replica of the shard: read it from one that does.
    #[error("this node holds no replica of shard {shard}")]
    NoReplica { shard: u32 },
    /// This node is stopping.
    #[error("this node is shutting down")]
    ShuttingDown,
}

/// In fields that hold a shard id, `u32::MAX` stands for the meta group.
fn named(shard: u32) -> String {
    match shard {
        u32::MAX => "the meta group".to_owned(),
        shard => format!("shard {shard}"),
    }
}

/// The node cannot start, or an operation on the cluster cannot be carried out.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A disk error or damaged data. The process must exit.
    #[error("{context}: {source}")]
    Storage {
        context: &'static str,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The address cannot be listened on, or the peer cannot be reached.
    #[error("{context}: {source}")]
    Network {
        context: String,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The data directory is empty although the cluster knows this id: its disk was wiped. A wiped node may have voted
    /// and forgotten it, so it must come back under a new id.
    #[error(
        "node {node} has an empty data directory, but the cluster already knows it. If its disk is only not mounted, mount it. If the \
         data is lost, it must join under a new id: tern init --add HOST --instead-of {node} (\"Replacing a node\" in the README)"
    )]
    Wiped { node: NodeId },
    /// The data directory was written by another node or another cluster.
    #[error("the data directory belongs to {found}, this node is {expected}")]
    ForeignDirectory { found: String, expected: String },
    /// The operation is not possible in the present state of the cluster; the text says why.
    #[error("{0}")]
    Refused(String),
    /// A replica's image is damaged or incomplete but its log is intact: the image must be fetched from another node.
    #[error("the image of group {group} cannot be trusted: {reason}")]
    ImageLost { group: u64, reason: String },
    /// Raft of one group stopped.
    #[error("group {group}: {reason}")]
    Group { group: u64, reason: String },
    /// This node is stopping and opens nothing any more.
    #[error("this node is shutting down")]
    ShuttingDown,
}

impl NodeError {
    /// An error in a replica's image.
    pub fn image(group: u64, action: &'static str, error: storage::StorageError) -> Self {
        match error.is_damage() {
            true => Self::ImageLost { group, reason: format!("{action}: {error}") },
            false => Self::storage(action, error),
        }
    }

    /// A disk error, with the action that failed.
    pub fn storage(context: &'static str, source: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Storage { context, source: Box::new(source) }
    }

    /// A network error, with the action that failed.
    pub fn network(context: impl Into<String>, source: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Network { context: context.into(), source: Box::new(source) }
    }
}
