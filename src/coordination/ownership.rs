//! Which node does a piece of work, and how a former owner is kept from writing.
//!
//! Work has one of three kinds of owner: the leader of the meta group ([`while_leader`]), the node that rendezvous hashing selects among
//! the live members ([`owner`]), or the node that holds a lease (`remote_write`). In all three cases the owner's writes are conditional on an
//! [`Epoch`]. A write by a former owner fails with a conflict.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::meta::kv::{Expect, Kv, KvChange, KvCondition};
use raft::{Node, NodeId};
use serde::Serialize;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::store::{self, StoreError};

/// The pause before a leader's work that has ended is started again.
const RESTART_PAUSE: Duration = Duration::from_millis(100);

/// A fencing token: one version of one key. It ends when any node writes that key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Epoch(KvCondition);

impl Epoch {
    /// The epoch of `key` in this copy of the store. An absent key has one too.
    pub fn of(kv: &Kv, key: &str) -> Epoch {
        Epoch(store::unchanged(kv, key))
    }

    pub fn key(&self) -> &str {
        &self.0.key
    }

    /// A transaction condition that holds until the epoch ends.
    pub fn condition(&self) -> KvCondition {
        self.0.clone()
    }

    /// Moves to the version that the owner's own write of the key has created.
    pub fn set_version(&mut self, version: u64) {
        self.0.expect = Expect::Version(version);
    }

    /// Whether no other node has written the key in `kv`. `unanswered` has the [`hash`] of each value whose write by the owner got no
    /// response. If one of them was applied, the epoch moves to its version.
    pub fn holds(&mut self, kv: &Kv, unanswered: &[u64]) -> bool {
        if let Some(entry) = kv.get(self.key()).filter(|entry| unanswered.contains(&hash(&entry.value))) {
            self.set_version(entry.version);
        }
        *self == Epoch::of(kv, self.key())
    }

    /// Compare-and-swap: writes `value` to the key as JSON, in one transaction with `changes`, and moves on to the new epoch.
    pub async fn advance(
        &mut self,
        node: &Node,
        value: &(impl Serialize + Sync),
        mut changes: Vec<KvChange>,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        let value = serde_json::to_vec(value).map_err(|error| StoreError::Refused(error.to_string()))?;
        changes.push(KvChange::Put { key: self.0.key.clone(), value });
        let version = store::write(node, vec![self.condition()], changes, deadline).await?;
        self.set_version(version);
        Ok(())
    }

    /// Writes the changes in order, unless the epoch has ended. After an error, some of them may have been applied.
    pub async fn write(&self, node: &Node, changes: Vec<KvChange>) -> Result<(), StoreError> {
        for transaction in store::split(changes) {
            store::write(node, vec![self.condition()], transaction, store::deadline()).await?;
        }
        Ok(())
    }
}

/// Identifies a value for [`Epoch::holds`].
pub fn hash(value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, 0)
}

/// Selects the owner of `work` by rendezvous hashing: when a node joins or leaves, only its own work moves.
pub fn owner(nodes: &BTreeSet<NodeId>, work: &[u8]) -> Option<NodeId> {
    nodes.iter().copied().max_by_key(|node| xxh3_64_with_seed(work, *node))
}

/// Starts `work` whenever this node leads the meta group, and cancels it when the leadership ends. Never returns.
pub async fn while_leader<F: Future<Output = ()>>(node: &Node, work: impl Fn() -> F) {
    loop {
        node.wait_until_leads_meta(true).await;
        tokio::select! {
            () = work() => {}
            () = leadership_lost(node) => {}
        }
        tokio::time::sleep(RESTART_PAUSE).await;
    }
}

/// Returns when this node does not lead the meta group.
pub async fn leadership_lost(node: &Node) {
    node.wait_until_leads_meta(false).await;
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raft::MetaCommand;

    use super::*;

    #[test]
    fn an_own_write_that_is_applied_late_does_not_end_the_epoch() {
        let put = |value: &[u8]| MetaCommand::Write {
            conditions: Vec::new(),
            changes: vec![KvChange::Put { key: "k".to_owned(), value: value.to_vec() }],
        };
        let mut state = raft::MetaState::default();
        let members = vec![raft::meta::NewMember { id: 1, grpc: "a:1".to_owned(), http: "a:2".to_owned() }];
        state.apply(MetaCommand::Bootstrap { cluster_id: "c".to_owned(), hash_key: [0; 16], members, shards: 1, replication_factor: 3 });
        let (mut epoch, unanswered) = (Epoch::of(&state.kv, "k"), [hash(b"first"), hash(b"second")]);
        assert!(epoch.holds(&state.kv, &unanswered), "neither was applied");
        state.apply(put(b"first"));
        assert!(!epoch.holds(&state.kv, &[]));
        assert!(epoch.holds(&state.kv, &unanswered));
        assert_eq!(epoch, Epoch::of(&state.kv, "k"));
        state.apply(put(b"of another node"));
        assert!(!epoch.holds(&state.kv, &unanswered));
    }

    #[test]
    fn work_is_spread_and_only_that_of_a_dead_node_moves() {
        let (all, fewer) = (BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3]));
        let mut counts = BTreeMap::new();
        for work in 0..9000u64 {
            let work = work.to_le_bytes();
            let node = owner(&all, &work).expect("three nodes");
            *counts.entry(node).or_insert(0) += 1;
            if node != 2 {
                assert_eq!(owner(&fewer, &work), Some(node));
            }
        }
        assert!(counts.values().all(|count| (2850..3150).contains(count)), "{counts:?}");
        assert_eq!(owner(&BTreeSet::new(), b"x"), None);
    }
}
