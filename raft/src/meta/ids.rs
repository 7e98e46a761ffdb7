//! Numbers that name nodes, groups and shards.

pub use storage::ShardId;

/// Identifies one node with one data directory. Ids are allocated through the meta log and never reused, because a node that forgot its
/// votes and came back under its old id could elect two leaders in one term.
pub type NodeId = u64;

/// A Raft group: 0 is the meta group, shard `s` is group `s + 1`.
pub type GroupId = u64;

pub const META_GROUP: GroupId = 0;

pub fn group_of(shard: ShardId) -> GroupId {
    shard as GroupId + 1
}

/// `None` for the meta group.
pub fn shard_of_group(group: GroupId) -> Option<ShardId> {
    group.checked_sub(1).and_then(|shard| ShardId::try_from(shard).ok())
}

/// A group as messages name it.
pub fn group_name(group: GroupId) -> String {
    shard_of_group(group).map_or_else(|| "the meta group".to_owned(), |shard| format!("shard {shard}"))
}
