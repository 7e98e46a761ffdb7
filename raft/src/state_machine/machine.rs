//! What a group replicates: a shard's samples, or the cluster's own state.
//!
//! Both are *transient* in Raft's sense: what was applied since the last durable image is in memory only and comes back
//! by replaying the log. [`DurableImage`] says how far the image goes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use storage::Shard;
use tokio::sync::watch;

use crate::meta::{EncodingError, MetaAnswer, MetaCommand, MetaState};
use crate::types::{LogId, Marker};

/// The replicated state.
pub enum Machine {
    Shard(Arc<Shard>),
    /// Boxed: the state of a cluster is many times as large as a handle to a shard.
    Meta(Box<MetaMachine>),
}

/// The meta group's state; readers follow `published`. Copies share the store.
#[derive(Clone)]
pub struct MetaMachine {
    pub state: MetaState,
    pub published: watch::Sender<Arc<MetaState>>,
}

impl MetaMachine {
    /// Starts from a durable image, or from nothing.
    pub fn open(image: Option<Bytes>, published: watch::Sender<Arc<MetaState>>) -> Result<Self, EncodingError> {
        let state = match image {
            Some(image) => MetaState::decode(&image)?,
            None => MetaState::default(),
        };
        published.send_replace(Arc::new(state.clone()));
        Ok(Self { state, published })
    }

    /// Applies one command. A command that cannot be read is refused the same way by every replica, except that one from
    /// a newer build stops this node: guessing would make replicas differ.
    pub fn apply(&mut self, payload: &[u8]) -> io::Result<Bytes> {
        let answer = match MetaCommand::decode(payload) {
            Ok(command) => self.state.apply(command),
            Err(EncodingError::Damaged(reason)) => MetaAnswer::Refused { reason },
            Err(error @ EncodingError::TooNew { .. }) => return Err(io::Error::other(error)),
        };
        Ok(Bytes::from(answer.encode()))
    }

    /// Publishes the current state to readers.
    pub fn publish(&self) {
        self.published.send_replace(Arc::new(self.state.clone()));
    }
}

/// Held while a durable image changes: by a seal, by a snapshot install, and while the group is closed. Once the value is `Closed`, seals
/// and installs must not write the marker.
pub type ImageLock = Arc<tokio::sync::Mutex<ImageState>>;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum ImageState {
    #[default]
    Open,
    Closed,
}

/// The last entry of the image on disk; shared by the state machine, snapshot building and log purging.
#[derive(Default)]
pub struct DurableImage {
    marker: Mutex<Marker>,
    /// The time spent applying entries since the newest seal began or the group was opened: about what a restart would take to replay them.
    pub apply_time: Mutex<Duration>,
    /// Whether the next entry cannot be applied until a seal or a rollup fits on the disk.
    pub waits_for_space: AtomicBool,
}

impl DurableImage {
    pub fn new(marker: Marker) -> Self {
        Self { marker: Mutex::new(marker), ..Self::default() }
    }

    /// The marker of the image: its last entry, and the state at that entry.
    pub fn marker(&self) -> Marker {
        self.marker.lock().clone()
    }

    /// To be called after the marker was made durable.
    pub fn advance(&self, marker: Marker) {
        let mut current = self.marker.lock();
        let (from, to) = (current.meta.last_log_id, marker.meta.last_log_id);
        assert!(from <= to, "invariant: the durable image goes back from {from:?} to {to:?}");
        *current = marker;
    }

    /// The last entry in the image.
    pub fn last(&self) -> Option<LogId> {
        self.marker.lock().meta.last_log_id
    }

    /// Index of the last entry in the image.
    pub fn index(&self) -> Option<u64> {
        self.marker.lock().meta.last_log_id.map(|id| id.index())
    }
}
