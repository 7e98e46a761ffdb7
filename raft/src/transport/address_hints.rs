//! Unverified addresses of other nodes, for `crate::cluster::addresses` to try, and the addresses at which nodes have answered.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use crate::types::NodeId;

/// Hints kept for one node until they are tried.
const HINTS_MAX: usize = 8;
/// The longest DNS name, and a port.
const ADDRESS_BYTES_MAX: usize = 260;

/// Shared between the task that looks for nodes and the service that answers them.
#[derive(Default)]
pub struct AddressHints {
    untried: Mutex<BTreeMap<NodeId, BTreeSet<String>>>,
    reached: Mutex<BTreeMap<NodeId, String>>,
}

impl AddressHints {
    /// Notes an address to try if the node does not answer at its present one.
    pub fn add(&self, node: NodeId, address: String) {
        let mut untried = self.untried.lock();
        let hints = untried.entry(node).or_default();
        if hints.len() < HINTS_MAX && (1..=ADDRESS_BYTES_MAX).contains(&address.len()) {
            hints.insert(address);
        }
    }

    /// The hints for a node since the last call.
    pub fn take(&self, node: NodeId) -> BTreeSet<String> {
        self.untried.lock().remove(&node).unwrap_or_default()
    }

    /// The nodes that answered when they were last asked, and where.
    pub fn reached(&self) -> BTreeMap<NodeId, String> {
        self.reached.lock().clone()
    }

    pub fn set_reached(&self, reached: BTreeMap<NodeId, String>) {
        *self.reached.lock() = reached;
    }
}
