//! What the alert manager keeps in the meta group's store, and the epoch that lets one node at a time write there.
//!
//! Who begins to lead writes a document `epoch`; all its later writes hold only while that has not changed. So a former leader that has
//! not noticed yet is refused.

use std::sync::Arc;
use std::time::Duration;

use raft::Node;
use raft::meta::kv::{Expect, KvChange, KvCondition};
use tokio::time::Instant;

use crate::coordination::store::{self, StoreError};

/// Alerts, silences, groups: the documents of `alerting::manager`.
pub const STATE: &str = "tern/alertmanager/state/";
/// Its updates of large groups have keys that begin so. Earlier versions refuse to run when they find them below [`STATE`].
pub const ROOT: &str = "tern/alertmanager/";
/// Pieces of the history.
pub const HISTORY: &str = "tern/alertmanager/history/";
/// The configuration that holds, see [`super::configuration::Document`].
pub const CONFIG: &str = "tern/alertmanager/config";
/// What each node has published last, so that an old file of one node does not replace a new one of another.
pub const PUBLISHED: &str = "tern/alertmanager/published/";
/// Addresses that are receivers themselves, by their names.
pub const DIRECT: &str = "tern/alertmanager/direct";
const EPOCH: &str = "tern/alertmanager/epoch";

/// A write has this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why nothing, or not everything, was written.
#[derive(Debug, thiserror::Error)]
pub enum EpochError {
    /// Another node has begun to lead. Nothing was written.
    #[error("another node runs the alert manager now")]
    Replaced,
    /// Without a majority, for instance. It may have been written.
    #[error("{0}")]
    Unknown(String),
}

impl From<StoreError> for EpochError {
    fn from(error: StoreError) -> EpochError {
        match error {
            StoreError::Conflict(_) => EpochError::Replaced,
            StoreError::Refused(reason) | StoreError::Unavailable(reason) => EpochError::Unknown(reason),
        }
    }
}

/// The right to write, until another node takes it.
pub struct Epoch {
    node: Arc<Node>,
    version: u64,
}

impl Epoch {
    /// Takes the right to write. Afterwards this node's copy of the store holds everything that was written before.
    pub async fn begin(node: Arc<Node>) -> Result<Epoch, EpochError> {
        barrier(&node).await?;
        let expect = node.meta().kv.get(EPOCH).map_or(Expect::Absent, |entry| Expect::Version(entry.version));
        // Asked after the barrier: who has been replaced in the meantime knows a version that is old.
        if !node.leads_meta() {
            return Err(EpochError::Replaced);
        }
        let claim = KvChange::Put { key: EPOCH.to_string(), value: node.id().to_string().into_bytes() };
        let version = write(&node, vec![KvCondition { key: EPOCH.to_string(), expect }], vec![claim]).await?;
        barrier(&node).await?;
        Ok(Epoch { node, version })
    }

    /// Writes all changes, in their order.
    pub async fn write(&self, changes: Vec<KvChange>) -> Result<(), EpochError> {
        for piece in store::split(changes) {
            let conditions = vec![KvCondition { key: EPOCH.to_string(), expect: Expect::Version(self.version) }];
            write(&self.node, conditions, piece).await?;
        }
        Ok(())
    }
}

/// Waits until this node's copy of the store holds everything that was acknowledged.
pub async fn barrier(node: &Node) -> Result<(), EpochError> {
    node.meta_barrier(Instant::now() + WRITE_TIMEOUT).await.map_err(|error| EpochError::Unknown(error.to_string()))
}

/// One transaction. Answers the version of what was put.
pub async fn write(node: &Node, conditions: Vec<KvCondition>, changes: Vec<KvChange>) -> Result<u64, EpochError> {
    Ok(store::write(node, conditions, changes, Instant::now() + WRITE_TIMEOUT).await?)
}
