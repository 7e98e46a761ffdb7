//! What a node is started with.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use tls::NodeTls;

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
