//! The durable image as Raft's snapshot. `transport/transfer.rs` sends and receives it.
//!
//! Making one is sealing. Between two applies the head is frozen at entry D; then, while later entries are applied:
//!
//! 1. [`Stage::Persist`]: the frozen part is written as sorted files and ingested;
//! 2. [`Stage::Mark`]: `{D, membership at D}` is made durable *in the log*, after every entry up to D, so that the marker
//!    is never ahead of the log;
//! 3. [`Stage::Release`]: memory is freed, and the snapshot exists: the log up to D may be purged.
//!
//! A crash between any two leaves an older marker; replay skips the entries that the image already has. For the same reason
//! a transfer may contain a newer image than its marker says.
//!
//! If the seal does not fit on the disk, Raft gets the previous snapshot again, and so keeps the log.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openraft::RaftSnapshotBuilder;
use prost::Message;
use storage::{Frozen, Shard, SnapshotImport};

use crate::convert;
use crate::error::invalid_data;
use crate::log::log_writer::LogWriter;
use crate::meta::MetaState;
use crate::runtime;
use crate::state_machine::machine::{DurableImage, ImageState};
use crate::state_machine::meta_image;
use crate::types::{GroupId, Marker, TypeConfig};

/// Key of the marker of a shard in the log.
pub const KEY_MARKER: &str = "marker";

pub type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// A handle on an image: a local one to be read, or a received one that is not installed yet.
///
/// It includes the table of applied batches as of the entry that the snapshot's metadata names.
pub struct SnapshotData {
    pub image: Image,
    /// An encoded [`crate::state_machine::applied_batches::AppliedBatches`].
    pub applied_batches: Bytes,
}

/// The content itself.
pub enum Image {
    /// The durable image of a local shard, read when it is sent.
    LocalShard(Arc<Shard>),
    /// The meta group's state, encoded.
    Meta(Bytes),
    /// What a seal of the meta group returns. Raft uses only its marker, and asks for the image when it has to send it.
    SealedMeta,
    /// All frames arrived; finishing the import makes them the shard's content.
    ReceivedShard(Box<SnapshotImport>),
}

/// What is sealed.
pub enum Source {
    Shard { shard: Arc<Shard>, frozen: Option<Box<Frozen>> },
    Meta(Box<MetaState>),
}

/// Seals what was frozen when the builder was made.
pub struct SnapshotBuilder {
    pub group: GroupId,
    pub marker: Marker,
    /// Taken by the first build.
    pub source: Option<Source>,
    pub durable: Arc<DurableImage>,
    pub writer: LogWriter,
    /// Held until the seal is over: a seal, an installed snapshot and the closing of the group never interleave.
    pub _lock: tokio::sync::OwnedMutexGuard<ImageState>,
}

/// The progress of a seal, for log messages.
#[derive(Debug, Clone, Copy)]
enum Stage {
    Persist,
    Mark,
    Release,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let source = self.source.take().ok_or_else(|| io::Error::other("the group is closed, or the seal was built before"))?;
        let image = match source {
            Source::Shard { shard, frozen } => {
                self.seal_shard(&shard, frozen.map(|frozen| *frozen)).await?;
                Image::LocalShard(shard)
            }
            Source::Meta(state) => {
                self.enter(Stage::Mark);
                meta_image::write_state(&self.writer, &self.marker, *state).await?;
                Image::SealedMeta
            }
        };
        self.durable.advance(self.marker.clone());
        let Marker { meta, applied_batches, .. } = self.marker.clone();
        Ok(Snapshot { meta, snapshot: SnapshotData { image, applied_batches } })
    }
}

impl SnapshotBuilder {
    async fn seal_shard(&mut self, shard: &Arc<Shard>, frozen: Option<Frozen>) -> io::Result<()> {
        let frozen = match frozen {
            None => None,
            Some(frozen) => {
                self.enter(Stage::Persist);
                match runtime::blocking(move || frozen.persist().map(|()| frozen)).await? {
                    Err(error) if error.is_no_space() => {
                        self.marker = self.durable.marker();
                        return Ok(());
                    }
                    persisted => Some(persisted.map_err(io::Error::other)?),
                }
            }
        };
        self.enter(Stage::Mark);
        self.marker.image = shard.stamp();
        write_marker(&self.writer, self.group, &self.marker).await?;
        let (snapshot, marked) = (self.marker.meta.last_log_id, read_marker(&self.writer, self.group)?.meta.last_log_id);
        assert!(snapshot <= marked, "invariant: group {} has a snapshot up to {snapshot:?} and a marker at {marked:?}", self.group);
        if let Some(frozen) = frozen {
            self.enter(Stage::Release);
            shard.release(frozen);
        }
        Ok(())
    }

    fn enter(&self, stage: Stage) {
        tracing::debug!(group = self.group, ?stage, upto = ?self.marker.meta.last_log_id, "seal");
    }
}

/// Runs disk work on a thread that may block.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, storage::StorageError> + Send + 'static) -> io::Result<T> {
    runtime::blocking(work).await.map_err(io::Error::other)?.map_err(io::Error::other)
}

/// Makes a marker durable, after everything that was handed to the log before.
pub async fn write_marker(writer: &LogWriter, group: GroupId, marker: &Marker) -> io::Result<()> {
    writer.put_meta(group, KEY_MARKER, encode_marker(marker)).await
}

/// The value of [`KEY_MARKER`].
pub fn encode_marker(marker: &Marker) -> Bytes {
    convert::marker_to_proto(marker).encode_to_vec().into()
}

/// Reads the marker; a replica without one starts from nothing.
pub fn read_marker(writer: &LogWriter, group: GroupId) -> io::Result<Marker> {
    match writer.db().get_meta(group, KEY_MARKER).map_err(io::Error::other)? {
        Some(bytes) => decode_marker(bytes),
        None => Ok(Marker::default()),
    }
}

fn decode_marker(bytes: Bytes) -> io::Result<Marker> {
    let marker = proto::raft::Marker::decode(bytes).map_err(invalid_data)?;
    convert::marker_from_proto(marker).map_err(invalid_data)
}
