//! Counts the reads of one thread, with RocksDB's `PerfContext`.

use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

/// Counts the blocks that the calling thread reads from files, whether or not the operating system has them in its cache. At most one may
/// exist on a thread.
pub struct BlockReads(PerfContext);

impl BlockReads {
    /// Starts at zero.
    pub fn start() -> Self {
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut context = PerfContext::default();
        context.reset();
        Self(context)
    }

    /// The blocks read since the start. Most have 32 KiB.
    pub fn count(&self) -> u32 {
        u32::try_from(self.0.metric(PerfMetric::BlockReadCount)).unwrap_or(u32::MAX)
    }
}

impl Drop for BlockReads {
    fn drop(&mut self) {
        set_perf_stats(PerfStatsLevel::Disable);
    }
}
