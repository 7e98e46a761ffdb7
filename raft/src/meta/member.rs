//! A member of the cluster and its lifecycle.

use super::ids::NodeId;
use serde::{Deserialize, Serialize};

/// The state of a member. It only moves forward, except that `tern recover` makes the surviving node active.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// Has an id; is not yet a caught-up member of the meta group; holds no shards.
    Joining,
    /// Takes replicas and leaderships.
    Active,
    /// Is being removed: gets nothing new, and its replicas are moved away.
    Draining,
    /// A tombstone: holds nothing, will never come back. Kept so that the id is known to be dead.
    Removed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    /// `host:port` of its gRPC listener, as other nodes reach it.
    pub grpc: String,
    /// `host:port` of its HTTP listener, as users reach it.
    pub http: String,
    pub state: MemberState,
    /// The token of the join request, so that a retried join gets the same id. Empty for founders.
    pub token: String,
    /// While draining: the node that should take over its replicas (`replace_node`).
    pub replacement: Option<NodeId>,
    /// The newest format version that this node reads; see [`super::MetaState::format_version`].
    pub format: u32,
}

impl Member {
    pub fn is_active(&self) -> bool {
        self.state == MemberState::Active
    }

    pub fn is_removed(&self) -> bool {
        self.state == MemberState::Removed
    }
}
