//! Repairs a replica whose image on disk is damaged or incomplete while its log and its vote are intact.
//!
//! Unlike a new replica it keeps its vote and log, and it keeps its data until a complete image has arrived (ARCHITECTURE.md, decision 8):
//!
//! 1. An open group stays open: it votes, replicates and serves what can be read. Its log is not purged meanwhile.
//! 2. Another replica (the *donor*) sends an image that reaches at least to the beginning of the local log; it is stored beside the present
//!    data. Only a replica without known damage sends one. If none does, nothing changes and all are asked again.
//! 3. The group is closed, the marker of the received image is written, and the image replaces the old data in one durable step, like any
//!    installed snapshot.
//! 4. The received image holds only committed entries. If the log has a different entry where the image ends, that entry and all later ones
//!    were never committed, and the whole log is truncated. Then the group is opened and any log after the image is applied.
//!
//! A log that was never purged needs no image: it is replayed from the beginning.
//!
//! A replica whose committed entries the leader lacks has *diverged* (`Group::check_leader`). Its log is as wrong as its image, so it is closed
//! at once, and both are replaced by an image of a leader that a majority confirms. This holds for the meta group too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use proto::raft as wire;
use storage::{Engine, StorageError};

use crate::cluster::context::NodeContext;
use crate::cluster::{data_copy, status};
use crate::error::NodeError;
use crate::groups::group::Group;
use crate::log::log_store::LogStore;
use crate::log::log_writer::Request;
use crate::runtime;
use crate::state_machine::meta_image;
use crate::state_machine::snapshot::{Image, KEY_MARKER, Snapshot, blocking, encode_marker, write_marker};
use crate::transport::network::peer_client;
use crate::transport::peers::{Lane, Peers};
use crate::transport::transfer::{self, Head};
use crate::types::{GroupId, Marker, NodeId, shard_of};

/// How long a donor may take when it has to seal first.
const SEAL_TIMEOUT: Duration = Duration::from_secs(120);
const SEAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a leader may take to confirm its leadership.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);

/// What is wrong with a replica.
#[derive(Clone, Copy)]
pub enum Fault {
    /// Its image is damaged, incomplete, or differs from the majority's.
    Image,
    /// Its log contradicts that of this leader.
    Diverged { leader: NodeId },
}

/// Repairs a group, retrying until it succeeds or the node closes.
pub async fn run(context: Arc<NodeContext>, group: GroupId, fault: Fault, reason: String) {
    let node = context.local();
    if let Fault::Diverged { .. } = fault {
        let index = context.groups.get(group).and_then(|group| group.applied()).unwrap_or(0);
        let description = format!("node {node} has diverged from the leader and is fetched anew: {reason}");
        context.check_results.lock().report(&wire::Mismatch { group, index, description });
    } else {
        tracing::error!(node, group, reason, "the replica's image is damaged; another one is fetched, and this one is kept until then");
    }
    loop {
        let attempt = async {
            match fault {
                Fault::Image => heal(&context, group).await,
                Fault::Diverged { leader } => replace_diverged(&context, group, leader).await,
            }
        };
        match context.closing.run_until_cancelled(attempt).await {
            None | Some(Err(NodeError::ShuttingDown)) => return,
            Some(Ok(())) => {
                context.check_results.lock().outvoted.remove(&group);
                tracing::info!(node, group, "the replica is healed");
                return;
            }
            Some(Err(error)) => tracing::warn!(node, group, %error, "failed to repair the replica; retrying"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn replace_diverged(context: &Arc<NodeContext>, id: GroupId, leader: NodeId) -> Result<(), NodeError> {
    context.groups.close(id).await;
    keep_copy(context).await?;
    let (leader, committed) = confirmed_leader(context, id, leader).await?;
    let Received { marker, image } = receive(&context.common.peers, &context.common.engine, leader, id, committed).await?;
    let last = marker.meta.last_log_id.ok_or_else(|| NodeError::Refused("the leader's image is empty".into()))?;
    let replace = async {
        let log = LogStore::open(id, context.common.writer.clone(), &context.common.settings)?;
        match image {
            Image::Meta(image) => meta_image::reset(&context.common.writer, &log, &marker, image, last).await,
            Image::ReceivedShard(import) => {
                log.reset((KEY_MARKER, encode_marker(&Marker { image: import.stamp(), ..marker })), last).await?;
                blocking(move || import.finish()).await.map(drop)
            }
            Image::LocalShard(_) | Image::SealedMeta => Err(std::io::Error::other("no image was received")),
        }
    };
    replace.await.map_err(|e| NodeError::storage("replace log and image", e))?;
    context.groups.open(id).await.map(drop)
}

/// The leader and its commit index, confirmed by a majority that does not include this node. An image up to that index contains every entry
/// that may have been committed with this replica's acknowledgement.
async fn confirmed_leader(context: &NodeContext, group: GroupId, last_leader: NodeId) -> Result<(NodeId, u64), NodeError> {
    for node in std::iter::once(last_leader).chain(donors(context, group)) {
        let request = wire::ReadIndexRequest { group, deadline_ms: READ_INDEX_TIMEOUT.as_millis() as u32 };
        if let Ok(mut client) = peer_client(&context.common.peers, node, Lane::Control)
            && let Ok(Ok(answer)) = tokio::time::timeout(READ_INDEX_TIMEOUT, client.read_index(request)).await
            && answer.get_ref().confirmed
        {
            return Ok((node, answer.get_ref().index));
        }
    }
    Err(NodeError::Refused("no leader has a majority without this node; start the other nodes".into()))
}

async fn keep_copy(context: &NodeContext) -> Result<(), NodeError> {
    data_copy::keep_before_replacing(context).await.map_err(|e| NodeError::storage("keep a copy of the data directory", e))
}

/// Nodes that have another replica of the group.
pub fn donors(context: &NodeContext, group: GroupId) -> Vec<NodeId> {
    let state = context.state();
    let replicas = state.placement(group).map(|placement| placement.replicas.clone()).unwrap_or_default();
    replicas.into_iter().filter(|node| *node != context.local()).collect()
}

/// The groups for which no reachable node has an undamaged replica that reaches to the beginning of this node's log.
pub async fn without_donor(context: &NodeContext, groups: impl Iterator<Item = GroupId>) -> BTreeSet<GroupId> {
    let mut answers = status::of_members(context).await;
    answers.remove(&context.local());
    let purged = |group| context.common.writer.db().purged(group).ok().flatten().unwrap_or(0);
    groups.filter(|&group| !answers.values().any(|status| status::has_intact_replica(status, group, purged(group)))).collect()
}

async fn heal(context: &Arc<NodeContext>, id: GroupId) -> Result<(), NodeError> {
    let Some(shard) = shard_of(id) else { return Ok(()) };
    let engine = Arc::clone(&context.common.engine);
    if context.groups.get(id).is_some() && !engine.is_damaged(shard) {
        // A snapshot from the leader has already repaired it.
        return Ok(());
    }
    let log = match context.groups.get(id) {
        Some(group) => group.log.clone(),
        None => {
            LogStore::open(id, context.common.writer.clone(), &context.common.settings).map_err(|e| NodeError::storage("open log", e))?
        }
    };
    // Replaying the local log might reproduce the difference, so the image must reach beyond the entry of the mismatch.
    let outvoted_at = context.check_results.lock().outvoted.get(&id).copied();
    if outvoted_at.is_some() {
        keep_copy(context).await?;
    }
    let received = match log.purged_index().max(outvoted_at) {
        None => None,
        Some(at_least) => Some(receive_from_any(context, id, at_least).await?),
    };
    context.groups.close(id).await;
    match received {
        Some(received) => install(context, id, &log, received).await?,
        None => {
            write_marker(&context.common.writer, id, &Marker::default()).await.map_err(|e| NodeError::storage("write marker", e))?;
            blocking(move || engine.reset_shard(shard)).await.map_err(|e| NodeError::storage("begin the shard anew", e))?;
        }
    }
    drop(log);
    let group = context.groups.open(id).await?;
    tracing::info!(node = context.local(), group = id, image = ?group.durable.index(), log = ?group.log.last_index(), "opened with another image");
    Ok(())
}

/// A donor's image, completely received but not installed yet.
pub struct Received {
    pub marker: Marker,
    pub image: Image,
}

/// Replaces the shard's data with a received image. The group must be closed.
///
/// The marker is written first, with the stamp of the new image: the present data may reach further than the received image, and its marker
/// must never be paired with that image. After a crash between the two steps the present data does not match the marker, so the repair
/// starts again.
async fn install(context: &NodeContext, group: GroupId, log: &LogStore, received: Received) -> Result<(), NodeError> {
    let Received { marker, image: Image::ReceivedShard(import) } = received else {
        return Err(NodeError::Refused("the image is not a shard's".into()));
    };
    let purged = log.purged_index();
    let applied = marker.meta.last_log_id;
    if applied.map(|id| id.index()) < purged {
        return Err(NodeError::Refused(format!("the log was purged up to {purged:?} while an image up to {applied:?} was fetched")));
    }
    // A read error must not cause a truncation: the log may hold acknowledged entries after the image.
    let conflicts = applied.map_or(Ok(false), |applied| log.contradicts(&applied)).map_err(|error| {
        if error.get_ref().and_then(|cause| cause.downcast_ref::<StorageError>()).is_some_and(StorageError::is_damage) {
            tracing::error!(%error, "the log is damaged; the process ends, and its next start joins under a new id");
            runtime::end_process("the log is damaged");
        }
        NodeError::storage("read log", error)
    });
    if conflicts? {
        context.common.writer.submit(Request::Truncate { group, from: purged.map_or(0, |purged| purged + 1) });
    }
    let marker = Marker { image: import.stamp(), ..marker };
    write_marker(&context.common.writer, group, &marker).await.map_err(|e| NodeError::storage("write marker", e))?;
    blocking(move || import.finish()).await.map(drop).map_err(|e| NodeError::storage("install image", e))
}

async fn receive_from_any(context: &Arc<NodeContext>, group: GroupId, at_least: u64) -> Result<Received, NodeError> {
    let mut last = NodeError::Refused("no node answers".into());
    for donor in donors(context, group) {
        match receive(&context.common.peers, &context.common.engine, donor, group, at_least).await {
            Ok(received) => return Ok(received),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Receives a donor's image without replacing the local data.
pub async fn receive(peers: &Peers, engine: &Arc<Engine>, donor: NodeId, group: GroupId, at_least: u64) -> Result<Received, NodeError> {
    let failed = |what: &str| {
        let what = format!("{what} from node {donor}");
        move |error: String| NodeError::network(what, std::io::Error::other(error))
    };
    let mut client = peer_client(peers, donor, Lane::Bulk).map_err(|e| failed("fetch an image")(e.to_string()))?;
    let answer = client.fetch_image(wire::FetchImageRequest { group, at_least }).await;
    let mut frames = answer.map_err(|e| failed("fetch an image")(e.to_string()))?.into_inner();
    let first = frames.next().await.and_then(|frame| frame.ok()?.head);
    let head = first.ok_or_else(|| failed("read an image")("it has no header".into()))?;
    let head = Head::parse(head).map_err(failed("read an image"))?;
    if head.group != group || head.marker.meta.last_log_id.map(|id| id.index()) < Some(at_least) {
        return Err(failed("use an image")("it is not the one that was asked for".into()));
    }
    let data = transfer::receive(&head, engine, frames).await.map_err(|e| failed("receive an image")(e.to_string()))?;
    Ok(Received { marker: head.marker, image: data.image })
}

/// On a donor: an image that contains the entries up to `at_least`. A replica with known damage returns none.
pub async fn image_of(context: &NodeContext, group: &Group, at_least: u64) -> Result<Snapshot, String> {
    if let Some(reason) = shard_of(group.id).and_then(|shard| context.common.engine.damaged_shards().remove(&shard)) {
        return Err(format!("this replica is damaged as well: {reason}"));
    }
    let reaches = |snapshot: &Snapshot| snapshot.meta.last_log_id.is_some_and(|id| id.index() >= at_least);
    let present = group.raft.get_snapshot().await.map_err(|e| e.to_string())?;
    if let Some(snapshot) = present.filter(reaches) {
        return Ok(snapshot);
    }
    let begun = tokio::time::Instant::now();
    // Retried: the entry may not be applied yet, and Raft ignores the request while it builds another snapshot.
    while group.durable.index() < Some(at_least) && begun.elapsed() < SEAL_TIMEOUT {
        if group.applied() >= Some(at_least) {
            group.raft.trigger().snapshot().await.map_err(|e| e.to_string())?;
        }
        tokio::time::sleep(SEAL_POLL_INTERVAL).await;
    }
    let sealed = group.raft.get_snapshot().await.map_err(|e| e.to_string())?;
    sealed.filter(reaches).ok_or_else(|| "this replica has no image up to that index yet".to_owned())
}
