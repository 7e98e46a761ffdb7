//! What a node is started with.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use proto::raft as wire;
use tls::NodeTls;

use crate::cluster::founding::{JoiningNode, join};
use crate::error::NodeError;
use crate::identity;
use crate::log::log_writer::LogWriter;
use crate::settings::Settings;
use crate::types::NodeId;

/// How a node becomes a member.
#[derive(Debug, Clone)]
pub enum Bootstrap {
    /// A founder, or a node alone: its id and the gRPC addresses of all founders (itself may be among them).
    Founder { id: NodeId, peers: BTreeMap<NodeId, String> },
    /// Joins an existing cluster, given the ids and gRPC addresses of some of its members. The cluster assigns the id.
    Join { members: BTreeMap<NodeId, String> },
}

impl Bootstrap {
    /// The gRPC addresses that the configuration names.
    pub fn addresses(&self) -> &BTreeMap<NodeId, String> {
        let (Self::Founder { peers: addresses, .. } | Self::Join { members: addresses }) = self;
        addresses
    }

    /// All founders; none for a node that joined, or that the cluster has given another id since.
    pub(crate) fn founders(&self, identity: &proto::raft::Identity) -> BTreeSet<NodeId> {
        match self {
            Self::Founder { peers, .. } if identity.configured_node_id == 0 => peers.keys().copied().chain([identity.node_id]).collect(),
            Self::Founder { .. } | Self::Join { .. } => BTreeSet::new(),
        }
    }
}

/// The configuration of a node.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    pub bootstrap: Bootstrap,
    /// Where to listen for gRPC.
    pub listen: SocketAddr,
    /// Where others reach this node.
    pub grpc_address: String,
    pub http_address: String,
    pub settings: Settings,
    /// `None`: traffic between nodes is not encrypted.
    pub tls: Option<Arc<NodeTls>>,
}

/// The identity in the data directory. A new node gets one from its configuration, or by joining.
pub(crate) async fn establish_identity(config: &NodeConfig, writer: &LogWriter) -> Result<wire::Identity, NodeError> {
    let found = identity::load(writer.db()).map_err(|e| NodeError::storage("load identity", e))?;
    let mut identity = found.unwrap_or_else(|| wire::Identity { directory_id: rand::random(), ..wire::Identity::default() });
    match &config.bootstrap {
        Bootstrap::Founder { id, .. } if identity.node_id == 0 => identity.node_id = *id,
        // The cluster has given it another id since.
        Bootstrap::Founder { id, .. } if identity.configured_node_id == *id => return Ok(identity),
        Bootstrap::Founder { id, .. } if identity.node_id != *id => {
            let (found, expected) = (format!("node {}", identity.node_id), format!("node {id}"));
            return Err(NodeError::ForeignDirectory { found, expected });
        }
        Bootstrap::Join { members } if identity.node_id == 0 => {
            // Saved before asking to join, so that the token stays the same if the response is lost and the process restarts.
            identity::save(writer, &identity).await.map_err(|e| NodeError::storage("save identity", e))?;
            let joining =
                JoiningNode { grpc: &config.grpc_address, http: &config.http_address, directory_id: identity.directory_id, replaces: None };
            let answer = join(&joining, members, config.tls.as_ref(), config.settings.connect_timeout).await?;
            identity.node_id = answer.node_id;
            identity.cluster_id = answer.cluster_id;
            // The cluster has just given this id to this directory.
            identity.admitted = true;
            let nodes = answer.nodes.into_iter().map(|node| (node.node_id, node.grpc_address)).collect();
            identity::save_addresses(writer, &nodes).await.map_err(|e| NodeError::storage("save addresses", e))?;
        }
        Bootstrap::Founder { .. } | Bootstrap::Join { .. } => return Ok(identity),
    }
    identity::save(writer, &identity).await.map_err(|e| NodeError::storage("save identity", e))?;
    Ok(identity)
}
