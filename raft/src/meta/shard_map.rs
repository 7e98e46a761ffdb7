//! The part of the meta state that routing needs: the nodes of each shard, and their addresses.

use super::ids::{NodeId, ShardId};
use super::member::Member;
use super::state::MetaState;
use std::collections::BTreeMap;

/// A view of one revision of the meta state. Shards are dense: `0..shard_count`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardMap {
    pub revision: u64,
    /// The voters of each shard, in order of their ids. Any of them serves reads; one of them leads.
    pub shards: Vec<Vec<NodeId>>,
    /// The members that were not removed.
    pub members: BTreeMap<NodeId, Member>,
}

impl ShardMap {
    pub fn of(state: &MetaState) -> Self {
        let routes = state.shards.values().map(|placement| placement.replicas.iter().copied().collect());
        let live = state.members.values().filter(|member| !member.is_removed());
        Self { revision: state.revision, shards: routes.collect(), members: live.map(|member| (member.id, member.clone())).collect() }
    }

    pub fn shard_count(&self) -> u32 {
        self.shards.len() as u32
    }

    pub fn replicas(&self, shard: ShardId) -> &[NodeId] {
        self.shards.get(shard as usize).map_or(&[], Vec::as_slice)
    }

    pub fn holds(&self, node: NodeId, shard: ShardId) -> bool {
        self.replicas(shard).binary_search(&node).is_ok()
    }
}
