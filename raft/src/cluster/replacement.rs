//! A node whose log is damaged rejoins the cluster automatically, under a new id.
//!
//! The log holds the node's votes and the entries that it acknowledged. Without them it must never use its old id again
//! (ARCHITECTURE.md, decision 8). Instead it takes these steps:
//!
//! 1. Generate the id of a new directory and persist it, so that a retry makes the same request.
//! 2. Ask any other node for a node id, naming the cluster, the old node id and the old directory's id, as proof of its identity. The
//!    meta group adds the new id and moves the old one's replicas to it. Both need a majority without this node, and a shard changes its
//!    members only where a majority is left. Until then no local file is touched.
//! 3. Move log and state aside. The node never deletes what it moved aside: it might be the last copy of some data.
//! 4. Start an empty log with the new identity, and continue like any new node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use proto::raft as wire;
use proto::raft::admin_client::AdminClient;
use storage::{LogDb, LogOptions};
use tls::NodeTls;

use crate::cluster::founding::{JoiningNode, join};
use crate::cluster::status;
use crate::error::NodeError;
use crate::identity::{self, IdentityFile};
use crate::log::log_writer::LogWriter;
use crate::rate_limited_log::RateLimitedLog;
use crate::transport::dial;
use crate::types::{GroupId, NodeId, shard_of};

/// Holds the id of the new directory while a replacement is in progress.
const TOKEN_FILE: &str = "replacement";
/// Folders with this prefix hold what was put aside.
const ASIDE_PREFIX: &str = "damaged-";
pub(super) const LOG: &str = "log";
pub(super) const STATE: &str = "state";
/// The pause between two searches for an undamaged replica.
const DONOR_INTERVAL: Duration = Duration::from_secs(1);
const DONOR_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a replacement is in progress. It must be finished, whatever the state of the log.
pub fn is_pending(folder: &Path) -> std::io::Result<bool> {
    folder.join(TOKEN_FILE).try_exists()
}

/// The reason why this node cannot continue, if the folder has an `identity` file but its log has no identity.
pub fn lost_identity(folder: &Path, log: &LogDb) -> std::io::Result<Option<String>> {
    let Some(identity) = IdentityFile::read(folder)? else { return Ok(None) };
    Ok(match identity::load(log)? {
        Some(_) => None,
        None => Some(format!("it lacks the identity record of node {}", identity.node_id)),
    })
}

/// Gives the node in this folder a new id, by the steps at the head of this file. Waits for a majority without a timeout.
pub async fn replace(
    folder: &Path,
    (grpc, http): (&str, &str),
    tls: Option<&Arc<NodeTls>>,
    connect_timeout: Duration,
    reason: &str,
) -> Result<(), NodeError> {
    let identity = read_identity(folder, reason)?;
    let token = token(folder)?;
    if identity.directory_id == token {
        // The replacement was complete except for removing this file.
        return std::fs::remove_file(folder.join(TOKEN_FILE)).map_err(|e| NodeError::storage("end a replacement", e));
    }
    tracing::error!(node = identity.node_id, reason, "the log is damaged; requesting a new node id from the cluster");
    let others = identity.nodes.iter().filter(|(node, _)| **node != identity.node_id);
    let others = others.map(|(&node, grpc)| (node, grpc.clone())).collect();
    let replaces =
        wire::Replaced { node_id: identity.node_id, directory_id: identity.directory_id, cluster_id: identity.cluster_id.clone() };
    let joining = JoiningNode { grpc, http, directory_id: token, replaces: Some(replaces) };
    let answer = join(&joining, &others, tls, connect_timeout).await?;
    set_aside(folder, identity.node_id).map_err(|e| NodeError::storage("put the damaged files aside", e))?;
    begin(folder, &identity, token, &answer).await?;
    tracing::warn!(old = identity.node_id, new = answer.node_id, "rejoined under a new node id; the damaged files were moved aside");
    Ok(())
}

/// Moves a state database that cannot be opened aside, so that its shards are fetched from other nodes. First waits, without a timeout,
/// until another node reports an undamaged replica of each shard: until then the local data may be the only copy.
pub async fn set_state_aside(
    folder: &Path,
    log: &LogDb,
    tls: Option<&Arc<NodeTls>>,
    connect_timeout: Duration,
    reason: &str,
) -> Result<(), NodeError> {
    let identity = read_identity(folder, reason)?;
    tracing::error!(reason, "the state is damaged; its shards are fetched from other nodes");
    let needed = purged_groups(log).map_err(|e| NodeError::storage("read the log", e))?;
    let warnings = RateLimitedLog::default();
    loop {
        let missing = without_donor(&identity, &needed, tls, connect_timeout).await;
        if missing.is_empty() {
            break;
        }
        if warnings.is_due() {
            tracing::error!(groups = ?missing, reason, "the state is damaged; waiting for a node with intact replicas of these groups");
        }
        tokio::time::sleep(DONOR_INTERVAL).await;
    }
    let aside = aside(folder, identity.node_id).map_err(|e| NodeError::storage("put the damaged files aside", e))?;
    move_into(&aside, folder, STATE).map_err(|e| NodeError::storage("put the damaged files aside", e))
}

/// The shard groups whose log was purged, with the last purged index. The others can be replayed without an image.
fn purged_groups(log: &LogDb) -> Result<BTreeMap<GroupId, u64>, storage::StorageError> {
    let groups = log.groups()?.into_iter().filter(|group| *group != GroupId::MAX && shard_of(*group).is_some());
    let purged = groups.map(|group| Ok(log.purged(group)?.map(|purged| (group, purged))));
    purged.filter_map(Result::transpose).collect()
}

/// The groups for which no other node has an undamaged replica that reaches to the beginning of this node's log.
async fn without_donor(
    identity: &IdentityFile,
    needed: &BTreeMap<GroupId, u64>,
    tls: Option<&Arc<NodeTls>>,
    connect_timeout: Duration,
) -> BTreeSet<GroupId> {
    let others = identity.nodes.iter().filter(|(node, _)| **node != identity.node_id);
    let asks = others.map(|(&node, address)| async move {
        let link = dial::link(address, node, tls, connect_timeout).ok()?;
        let answer = tokio::time::timeout(DONOR_TIMEOUT, AdminClient::new(link).status(wire::StatusRequest::default())).await;
        Some(answer.ok()?.ok()?.into_inner())
    });
    let answers: Vec<wire::NodeStatus> = futures::future::join_all(asks).await.into_iter().flatten().collect();
    let has = |status: &wire::NodeStatus, group, purged| {
        status.cluster_id == identity.cluster_id && status::has_intact_replica(status, group, purged)
    };
    let is_missing = |(&group, &purged): (&GroupId, &u64)| !answers.iter().any(|status| has(status, group, purged));
    needed.iter().filter(|entry| is_missing(*entry)).map(|(&group, _)| group).collect()
}

/// This node's identity and the addresses of the other nodes.
fn read_identity(folder: &Path, reason: &str) -> Result<IdentityFile, NodeError> {
    let place = folder.display();
    let identity = IdentityFile::read(folder).map_err(|e| NodeError::storage("read the file identity", e))?;
    let Some(identity) = identity else {
        return Err(NodeError::Refused(format!(
            "{place} is damaged ({reason}), and its file `identity` is missing or invalid; nothing was changed. Restore it, or \
             start an empty folder with --join and have it replace this node"
        )));
    };
    if identity.is_alone() {
        return Err(NodeError::Refused(format!(
            "{place} is damaged ({reason}), and no other node has its data; nothing was changed. Restore a backup of the folder"
        )));
    }
    Ok(identity)
}

fn token(folder: &Path) -> Result<u64, NodeError> {
    let path = folder.join(TOKEN_FILE);
    let known = match std::fs::read(&path) {
        Ok(bytes) => u64::from_str_radix(String::from_utf8_lossy(&bytes).trim(), 16).ok(),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Err(NodeError::storage("read the replacement file", error)),
    };
    if let Some(token) = known {
        return Ok(token);
    }
    let token = rand::random();
    storage::write_durably(&path, format!("{token:016x}\n").as_bytes()).map_err(|e| NodeError::storage("begin replacement", e))?;
    Ok(token)
}

fn set_aside(folder: &Path, node: u64) -> std::io::Result<()> {
    let aside = aside(folder, node)?;
    move_into(&aside, folder, LOG)?;
    move_into(&aside, folder, STATE)
}

/// A new folder for damaged files.
pub(super) fn aside(folder: &Path, node: NodeId) -> std::io::Result<PathBuf> {
    let mut number = 1;
    loop {
        let aside = folder.join(format!("{ASIDE_PREFIX}{node}-{number}"));
        match std::fs::create_dir(&aside) {
            Ok(()) => {
                tracing::warn!(folder = %aside.display(), "the damaged files are kept here; remove them once no data is missing");
                return Ok(aside);
            }
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => number += 1,
            Err(error) => return Err(error),
        }
    }
}

fn move_into(aside: &Path, folder: &Path, name: &str) -> std::io::Result<()> {
    let (from, to) = (folder.join(name), aside.join(name));
    if !from.try_exists()? {
        return Ok(());
    }
    std::fs::rename(&from, &to)?;
    storage::sync_directory_of(&to)?;
    storage::sync_directory_of(&from)
}

async fn begin(folder: &Path, old: &IdentityFile, token: u64, answer: &wire::JoinAnswer) -> Result<(), NodeError> {
    let failed = |e: std::io::Error| NodeError::storage("begin a new log", e);
    let db = LogDb::open(&folder.join(LOG), LogOptions::default()).map_err(|e| NodeError::storage("begin a new log", e))?;
    let writer = LogWriter::start(Arc::new(db), 1 << 20, LogWriter::abort_on_fatal()).map_err(failed)?;
    let nodes = answer.nodes.iter().map(|node| (node.node_id, node.grpc_address.clone())).collect();
    identity::save_addresses(&writer, &nodes).await.map_err(failed)?;
    let configured = if old.configured_node_id == 0 { old.node_id } else { old.configured_node_id };
    let identity = wire::Identity {
        node_id: answer.node_id,
        directory_id: token,
        cluster_id: answer.cluster_id.clone(),
        admitted: true,
        configured_node_id: configured,
    };
    identity::save(&writer, &identity).await.map_err(failed)?;
    drop(writer);
    let mut nodes = nodes;
    nodes.remove(&old.node_id);
    let file = IdentityFile {
        cluster_id: answer.cluster_id.clone(),
        node_id: answer.node_id,
        directory_id: token,
        configured_node_id: configured,
        nodes,
    };
    file.write(folder).map_err(failed)?;
    std::fs::remove_file(folder.join(TOKEN_FILE)).and_then(|()| storage::sync_directory_of(&folder.join(TOKEN_FILE))).map_err(failed)
}
