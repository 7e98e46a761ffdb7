//! The sizes of a shard, for metrics and status pages.

/// Sizes of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Series in the index.
    pub series: u64,
    /// Samples applied since the last freeze.
    pub head_samples: u64,
    /// Memory of these samples, in bytes.
    pub head_bytes: u64,
    /// Memory of index, table of hashes and head, in bytes, roughly.
    pub memory_bytes: u64,
    /// Tables on disk.
    pub tables: u64,
    /// Buckets of two hours on disk.
    pub buckets: u64,
    /// Exemplars kept.
    pub exemplars: u64,
    /// Deletions whose samples are still in files.
    pub tombstones: u64,
}
