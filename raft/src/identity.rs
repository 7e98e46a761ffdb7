//! The identity of a data directory, kept in the log database under a reserved group id.
//!
//! The identity is persisted before the node answers any request. If the cluster knows a node id under another directory, the disk was
//! wiped: the node may have forgotten a vote, so it must not come back under the old id.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use proto::raft as wire;
use serde::{Deserialize, Serialize};
use storage::LogDb;

use crate::error::invalid_data;
use crate::log::log_writer::LogWriter;
use crate::types::{GroupId, NodeId};

/// The reserved group id under which the node's own records are stored.
const NODE_FACTS: GroupId = GroupId::MAX;
const KEY_IDENTITY: &str = "identity";
const KEY_ADDRESSES: &str = "addresses";
const KEY_CONFIGURED: &str = "configured addresses";
const KEY_FOUNDERS: &str = "founders";
const KEY_STARTS: &str = "starts";

/// Whether the cluster is known to associate the node's id with this directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Directory {
    /// New, or every start so far ended before the cluster confirmed it.
    Fresh,
    Admitted,
}

/// What the identity says about its directory.
pub fn directory(identity: &wire::Identity) -> Directory {
    match identity.admitted {
        true => Directory::Admitted,
        false => Directory::Fresh,
    }
}

/// The identity on disk, if there is one.
pub fn load(db: &LogDb) -> io::Result<Option<wire::Identity>> {
    read(db, KEY_IDENTITY)
}

/// The node id this directory has been given; none while it has never joined a cluster.
pub fn node_id(db: &LogDb) -> io::Result<Option<NodeId>> {
    Ok(load(db)?.map(|identity| identity.node_id).filter(|&node_id| node_id != 0))
}

/// Writes the identity; durable on return.
pub async fn save(writer: &LogWriter, identity: &wire::Identity) -> io::Result<()> {
    write(writer, KEY_IDENTITY, identity).await
}

/// Addresses of the nodes as last known, to find them again when all start at once.
pub fn load_addresses(db: &LogDb) -> io::Result<BTreeMap<NodeId, String>> {
    read_addresses(db, KEY_ADDRESSES)
}

pub async fn save_addresses(writer: &LogWriter, addresses: &BTreeMap<NodeId, String>) -> io::Result<()> {
    write_addresses(writer, KEY_ADDRESSES, addresses).await
}

/// The addresses that the configuration named at the last start.
pub fn load_configured_addresses(db: &LogDb) -> io::Result<BTreeMap<NodeId, String>> {
    read_addresses(db, KEY_CONFIGURED)
}

pub async fn save_configured_addresses(writer: &LogWriter, addresses: &BTreeMap<NodeId, String>) -> io::Result<()> {
    write_addresses(writer, KEY_CONFIGURED, addresses).await
}

fn read_addresses(db: &LogDb, key: &str) -> io::Result<BTreeMap<NodeId, String>> {
    let book: wire::AddressBook = read(db, key)?.unwrap_or_default();
    Ok(book.nodes.into_iter().map(|node| (node.node_id, node.grpc_address)).collect())
}

async fn write_addresses(writer: &LogWriter, key: &'static str, addresses: &BTreeMap<NodeId, String>) -> io::Result<()> {
    let nodes = addresses.iter().map(|(&node_id, address)| wire::NodeAddress { node_id, grpc_address: address.clone() });
    write(writer, key, &wire::AddressBook { nodes: nodes.collect() }).await
}

/// The directories that founded the cluster; only the node that founded it has them.
pub fn load_founders(db: &LogDb) -> io::Result<Option<wire::Founders>> {
    read(db, KEY_FOUNDERS)
}

pub async fn save_founders(writer: &LogWriter, founders: &wire::Founders) -> io::Result<()> {
    write(writer, KEY_FOUNDERS, founders).await
}

/// Returns a new session id, above the last one and above `known` (the highest that a group has seen of this node). Durable on return.
///
/// Batch ids contain it, and a batch with a repeated id would be acknowledged and not stored. A plain counter would repeat after the disk
/// is restored from a copy, so the id is based on the clock, plus a random amount in case the clock is wrong.
pub async fn next_session_id(writer: &LogWriter, known: u64) -> io::Result<u64> {
    let counted: wire::Starts = read(writer.db(), KEY_STARTS)?.unwrap_or_default();
    let now_ns = (crate::runtime::clock_ms().max(0) as u64).saturating_mul(1_000_000).min(u64::MAX / 2);
    let session = counted.starts.max(known).max(now_ns) + rand::random_range(1..1_000_000);
    write(writer, KEY_STARTS, &wire::Starts { starts: session }).await?;
    Ok(session)
}

/// The identity and the peers' addresses, kept as text outside the log for when the log can no longer be read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityFile {
    pub cluster_id: String,
    pub node_id: NodeId,
    pub directory_id: u64,
    /// The id in the configuration, if it differs.
    pub configured_node_id: NodeId,
    /// gRPC addresses of all members that were not removed, including this node.
    pub nodes: BTreeMap<NodeId, String>,
}

const IDENTITY_FILE: &str = "identity";

impl IdentityFile {
    /// Reads the file in a node's folder; `None` if it is missing or damaged. A read error is an error: the file may be intact.
    pub fn read(folder: &Path) -> io::Result<Option<Self>> {
        let bytes = match std::fs::read(folder.join(IDENTITY_FILE)) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        Ok(Self::decode(&String::from_utf8_lossy(&bytes)))
    }

    fn decode(text: &str) -> Option<Self> {
        let (json, checksum) = text.trim_end().split_once('\n')?;
        (checksum == format!("{:08x}", crc32c::crc32c(json.as_bytes()))).then(|| serde_json::from_str(json).ok())?
    }

    /// Writes the file if it has changed; durable on return.
    pub fn write(&self, folder: &Path) -> io::Result<()> {
        if Self::read(folder)?.as_ref() == Some(self) {
            return Ok(());
        }
        let json = serde_json::to_string(self)?;
        let text = format!("{json}\n{:08x}\n", crc32c::crc32c(json.as_bytes()));
        storage::write_durably(&folder.join(IDENTITY_FILE), text.as_bytes()).map_err(io::Error::other)
    }

    /// Whether this node is the only member.
    pub fn is_alone(&self) -> bool {
        self.nodes.keys().all(|node| *node == self.node_id)
    }
}

/// A file in the data directory that keeps the node from starting.
#[derive(Debug, Clone, Copy)]
pub enum StartBlocker {
    /// `tern recover` has begun here. The file holds the id of the new cluster.
    Recovering,
    /// The cluster was founded anew without this node. The file holds what the new cluster answered.
    LeftBehind,
}

impl StartBlocker {
    fn path(self, folder: &Path) -> PathBuf {
        folder.join(match self {
            Self::Recovering => "recovering",
            Self::LeftBehind => "left-behind",
        })
    }

    /// Its text; none when the file is not there.
    pub fn read(self, folder: &Path) -> io::Result<Option<String>> {
        match std::fs::read_to_string(self.path(folder)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => Ok(Some(text?.trim_end().to_owned())),
        }
    }

    /// Durable on return.
    pub fn write(self, folder: &Path, text: &str) -> io::Result<()> {
        storage::write_durably(&self.path(folder), format!("{text}\n").as_bytes()).map_err(io::Error::other)
    }

    /// Durable on return; no error when the file is not there.
    pub fn remove(self, folder: &Path) -> io::Result<()> {
        match std::fs::remove_file(self.path(folder)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| storage::sync_directory_of(&self.path(folder))),
        }
    }

    /// Why the node does not run, and what the operator can do.
    pub fn explain(self, folder: &Path, text: &str) -> String {
        let (file, folder) = (self.path(folder), folder.display());
        match self {
            Self::Recovering => format!("`tern recover` was interrupted in {folder}: run it again"),
            Self::LeftBehind => format!(
                "this node was left behind: {text}. Its data is untouched, and may be newer than that of the recovered cluster. If the \
                 recovery was a mistake, stop the recovered cluster and keep it stopped, remove {} on every node that was left behind, and \
                 start those. Only if the recovery was intended: to use this host again, move {folder} away and start with `join` instead \
                 of `peers`",
                file.display()
            ),
        }
    }
}

/// The token under which a directory asks for a node id: asking again gives the same id.
pub fn token(directory_id: u64) -> String {
    format!("{directory_id:016x}")
}

fn read<M: Message + Default>(db: &LogDb, key: &str) -> io::Result<Option<M>> {
    let bytes = db.get_meta(NODE_FACTS, key).map_err(io::Error::other)?;
    bytes.map(|bytes| M::decode(bytes).map_err(invalid_data)).transpose()
}

async fn write(writer: &LogWriter, key: &'static str, message: &impl Message) -> io::Result<()> {
    writer.put_meta(NODE_FACTS, key, Bytes::from(message.encode_to_vec())).await
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use storage::LogOptions;

    use super::*;

    #[tokio::test]
    async fn a_directory_has_a_node_id_only_when_it_was_given_one() {
        let folder = tempfile::tempdir().expect("folder");
        let db = Arc::new(LogDb::open(folder.path(), LogOptions::default()).expect("log"));
        let writer = LogWriter::start(Arc::clone(&db), 1 << 20, Arc::new(|reason| panic!("{reason}"))).expect("writer");
        assert_eq!(node_id(&db).expect("readable"), None);
        // Asked to join; the answer never came.
        let mut identity = wire::Identity { directory_id: 7, ..wire::Identity::default() };
        save(&writer, &identity).await.expect("saved");
        assert_eq!(node_id(&db).expect("readable"), None);
        identity.node_id = 4;
        save(&writer, &identity).await.expect("saved");
        assert_eq!(node_id(&db).expect("readable"), Some(4));
    }
}
