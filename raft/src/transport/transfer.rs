//! Transfers a snapshot: it is read frame by frame on blocking threads, sent under flow control, and received the same way.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use proto::raft as wire;
use storage::{Engine, SnapshotReader};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

use crate::convert;
use crate::runtime;
use crate::state_machine::snapshot::{Image, Snapshot, SnapshotData, blocking};
use crate::types::{GroupId, Marker, Vote, shard_of};

/// Frames read ahead of the network, and received ahead of the disk.
const FRAMES_AHEAD: usize = 4;
/// Size of one frame of the meta group's image.
const META_FRAME_BYTES: usize = 1 << 20;
/// The largest image of the meta group that is accepted.
const META_IMAGE_BYTES_MAX: usize = 1 << 30;
/// The time allowed for installing an image grows by one idle timeout per this many frames, of about a megabyte each.
const FRAMES_PER_TIMEOUT: u32 = 128;
const INSTALL_TIMEOUTS_MAX: u32 = 60;

/// A transfer under way.
pub struct Outgoing {
    pub frames: ReceiverStream<wire::SnapshotFrame>,
    /// Counts frames handed to the network; closed after the last.
    pub progress: watch::Receiver<u32>,
}

/// The snapshots of one group that are being sent. Their receivers need the log after them, so it is not purged.
#[derive(Default)]
pub struct SnapshotsUnderWay {
    /// The last entry in each of them.
    last_entries: Mutex<Vec<u64>>,
}

/// Registers one snapshot until it is dropped.
pub struct TransferGuard {
    snapshots: Arc<SnapshotsUnderWay>,
    last_entry: u64,
}

impl SnapshotsUnderWay {
    pub fn begin(self: &Arc<Self>, snapshot: &Snapshot) -> TransferGuard {
        let last_entry = snapshot.meta.last_log_id.map_or(0, |id| id.index());
        self.last_entries.lock().push(last_entry);
        TransferGuard { snapshots: Arc::clone(self), last_entry }
    }

    /// The log must not be purged further than this.
    pub fn purge_limit(&self) -> Option<u64> {
        self.last_entries.lock().iter().copied().min()
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        let mut last_entries = self.snapshots.last_entries.lock();
        if let Some(at) = last_entries.iter().position(|last_entry| *last_entry == self.last_entry) {
            last_entries.swap_remove(at);
        }
    }
}

/// Starts to read a snapshot. Reading stops when `frames` is dropped.
pub fn send(group: GroupId, vote: &Vote, snapshot: Snapshot) -> Outgoing {
    let (frames, receiver) = mpsc::channel(FRAMES_AHEAD);
    let (counter, progress) = watch::channel(0u32);
    let Snapshot { meta, snapshot: SnapshotData { image: content, applied_batches } } = snapshot;
    let image = match &content {
        Image::Meta(image) => Some(image),
        Image::LocalShard(_) | Image::SealedMeta | Image::ReceivedShard(_) => None,
    };
    let head = wire::SnapshotHead {
        group,
        vote: Some(convert::vote_to_proto(vote)),
        marker: Some(convert::marker_to_proto(&Marker { meta, applied_batches, image: 0 })),
        image_bytes: image.map_or(0, |image| image.len() as u64),
        image_crc32c: image.map_or(0, |image| crc32c::crc32c(image)),
    };
    runtime::spawn(async move {
        let mut next = Some(wire::SnapshotFrame { head: Some(head), data: Bytes::new() });
        let mut source = FrameSource::of(content).await;
        while let Some(frame) = next.take() {
            counter.send_modify(|sent| *sent += 1);
            if frames.send(frame).await.is_err() {
                return;
            }
            next = source.next().await.map(|data| wire::SnapshotFrame { head: None, data });
        }
    });
    Outgoing { frames: ReceiverStream::new(receiver), progress }
}

/// Where the frames of a transfer come from. A frame that cannot be read ends them early; the receiver notices, because the
/// last frame carries the totals.
enum FrameSource {
    Shard(Option<Box<SnapshotReader>>),
    Meta(Bytes),
}

impl FrameSource {
    async fn of(image: Image) -> Self {
        match image {
            Image::LocalShard(shard) => match blocking(move || shard.export()).await {
                Ok(reader) => Self::Shard(Some(Box::new(reader))),
                Err(error) => Self::unreadable(&error),
            },
            Image::Meta(image) => Self::Meta(image),
            Image::SealedMeta => Self::unreadable(&"it was not read from the disk"),
            Image::ReceivedShard(_) => Self::unreadable(&"it was never installed"),
        }
    }

    fn unreadable(reason: &dyn std::fmt::Display) -> Self {
        tracing::error!(%reason, "failed to read the snapshot");
        Self::Shard(None)
    }

    async fn next(&mut self) -> Option<Bytes> {
        match self {
            Self::Meta(image) => (!image.is_empty()).then(|| image.split_to(image.len().min(META_FRAME_BYTES))),
            Self::Shard(reader) => {
                let mut source = reader.take()?;
                match blocking(move || source.next_frame().map(|frame| (source, frame))).await {
                    Ok((source, frame)) => {
                        *reader = Some(source);
                        frame
                    }
                    Err(error) => {
                        tracing::error!(%error, "failed to read the snapshot");
                        None
                    }
                }
            }
        }
    }
}

/// Completes when no frame has been sent for `idle_timeout`, and returns the timeout that expired. After the last frame the timeout grows
/// with the size of the image, because the receiver reports no progress while it installs it.
pub async fn stalled(mut progress: watch::Receiver<u32>, idle_timeout: Duration) -> Duration {
    while let Ok(changed) = tokio::time::timeout(idle_timeout, progress.changed()).await {
        if changed.is_err() {
            let frames = *progress.borrow();
            let limit = idle_timeout * (2 + frames / FRAMES_PER_TIMEOUT).min(INSTALL_TIMEOUTS_MAX);
            tokio::time::sleep(limit).await;
            return limit;
        }
    }
    idle_timeout
}

/// The header of a transfer.
pub struct Head {
    pub group: GroupId,
    pub vote: Vote,
    pub marker: Marker,
    image_bytes: u64,
    image_crc32c: u32,
}

impl Head {
    pub fn parse(head: wire::SnapshotHead) -> Result<Self, convert::InvalidMessage> {
        let marker = head.marker.ok_or("a snapshot without a marker")?;
        Ok(Self {
            group: head.group,
            vote: convert::vote_from_proto(head.vote)?,
            marker: convert::marker_from_proto(marker)?,
            image_bytes: head.image_bytes,
            image_crc32c: head.image_crc32c,
        })
    }

    fn data(&self, image: Image) -> SnapshotData {
        SnapshotData { image, applied_batches: self.marker.applied_batches.clone() }
    }
}

/// Receives the frames after the head. Nothing of them is visible until the snapshot is installed; an error or an early
/// end leaves the replica as it was.
pub async fn receive(
    head: &Head,
    engine: &Arc<Engine>,
    mut frames: impl Stream<Item = Result<wire::SnapshotFrame, tonic::Status>> + Unpin,
) -> io::Result<SnapshotData> {
    let Some(shard) = shard_of(head.group) else {
        let mut image = BytesMut::new();
        while let Some(frame) = frames.next().await {
            image.extend_from_slice(&frame.map_err(io::Error::other)?.data);
            if image.len() > META_IMAGE_BYTES_MAX {
                return Err(io::Error::other("the meta group's image is too large"));
            }
        }
        if image.len() as u64 != head.image_bytes || crc32c::crc32c(&image) != head.image_crc32c {
            return Err(io::Error::other("the meta group's image is incomplete or corrupt"));
        }
        return Ok(head.data(Image::Meta(image.freeze())));
    };
    let engine = Arc::clone(engine);
    let mut import = blocking(move || engine.import(shard)).await?;
    while let Some(frame) = frames.next().await {
        let data = frame.map_err(io::Error::other)?.data;
        import = blocking(move || import.push(&data).map(|()| import)).await?;
    }
    // Installing an incomplete image fails, and Raft stops a node whose install fails.
    if !import.is_complete() {
        return Err(io::Error::other("the image ended before its last frame"));
    }
    Ok(head.data(Image::ReceivedShard(Box::new(import))))
}

#[cfg(test)]
mod tests {
    use storage::{EngineOptions, HashKey, MemoryDisk};

    use super::*;

    fn engine() -> Arc<Engine> {
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        engine
    }

    /// What a sender that meets a damaged block sends.
    #[tokio::test]
    async fn an_image_that_ends_early_is_refused() {
        let sender = engine().open_shard(0).unwrap();
        let mut reader = sender.export().unwrap();
        let mut frames = Vec::new();
        while let Some(data) = reader.next_frame().unwrap() {
            frames.push(Ok(wire::SnapshotFrame { head: None, data }));
        }
        let head = Head { group: 1, vote: Vote::new(0, 0), marker: Marker::default(), image_bytes: 0, image_crc32c: 0 };
        let receiver = engine();
        assert!(receive(&head, &receiver, futures::stream::iter(frames.clone())).await.is_ok());
        frames.pop();
        let error = receive(&head, &receiver, futures::stream::iter(frames)).await.err().unwrap();
        assert!(error.to_string().contains("ended before its last frame"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_image_gets_time_to_be_installed() {
        let minute = Duration::from_secs(60);
        let (counter, progress) = watch::channel(10 * FRAMES_PER_TIMEOUT);
        assert_eq!(stalled(progress.clone(), minute).await, minute);
        drop(counter);
        assert_eq!(stalled(progress, minute).await, minute * 12);
    }
}
