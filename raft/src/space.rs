//! The free space on this node's disk, as measured by the server, and what the node does when it runs low.
//!
//! RocksDB may not recover from a full disk, so a node stops writing early (ARCHITECTURE.md, decision 9). While space is *low*, it proposes
//! nothing that needs space, accepts no snapshots, and transfers its leaderships (`pressure`). While it is *critical*, it also refuses
//! large appends, so that leaders treat it as down and continue with the other replicas. Votes, heartbeats, membership changes and
//! deletions are small and always possible.

use std::sync::atomic::{AtomicU8, Ordering};

use parking_lot::Mutex;
use storage::DiskSpace;

/// The level of free disk space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Space {
    Ample,
    Low,
    Critical,
    /// As `Critical`, and followers refuse small appends of samples too.
    Exhausted,
}

/// The present value, for all tasks of a node.
#[derive(Debug, Default)]
pub struct SpaceGauge {
    level: AtomicU8,
    disk: Mutex<Option<DiskSpace>>,
}

impl SpaceGauge {
    pub fn get(&self) -> Space {
        match self.level.load(Ordering::Relaxed) {
            0 => Space::Ample,
            1 => Space::Low,
            2 => Space::Critical,
            _ => Space::Exhausted,
        }
    }

    /// `None` until it is first set.
    pub fn disk(&self) -> Option<DiskSpace> {
        *self.disk.lock()
    }

    /// `u64::MAX` if it is not known.
    pub fn free_bytes(&self) -> u64 {
        self.disk().filter(|disk| disk.total > 0).map_or(u64::MAX, |disk| disk.free)
    }

    pub fn set(&self, space: Space, disk: DiskSpace) {
        self.level.store(space as u8, Ordering::Relaxed);
        *self.disk.lock() = Some(disk);
    }
}
