//! What a node is started with.

use std::collections::BTreeMap;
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

/// What a node must be told.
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
