//! How the cluster divides series among its shards. A request reads it once.

use model::labels::METRIC_NAME;
use raft::Node;
use storage::labels::{self, HashKey, ShardId};

use crate::ingest::write_report::WriteFailure;

/// A snapshot of the cluster state that routing needs.
#[derive(Clone, Copy)]
pub struct Topology {
    pub hash_key: HashKey,
    pub shards: u32,
}

impl Topology {
    /// Fails with `Unavailable` until the cluster has shards.
    pub fn of(node: &Node) -> Result<Topology, WriteFailure> {
        let map = node.shard_map();
        if map.shard_count() == 0 {
            return Err(WriteFailure::Unavailable("the cluster is still forming; try again".to_string()));
        }
        Ok(Topology { hash_key: HashKey(node.meta().hash_key), shards: map.shard_count() })
    }

    /// The shard that stores the metadata of a metric; `None` for an invalid name.
    pub fn shard_of_metric(&self, metric: &str) -> Option<ShardId> {
        let mut canonical = Vec::new();
        labels::canonicalize(&mut vec![(METRIC_NAME, metric)], &mut canonical).ok()?;
        Some(labels::shard_of(labels::hash(&self.hash_key, &canonical), self.shards))
    }
}
