//! The free space on this node's disk, as measured by the server, and what the node does when it runs low.
//!
//! RocksDB may not recover from a full disk, so a node stops writing early (ARCHITECTURE.md, decision 9). While space is *low*, it proposes
//! nothing that needs space, accepts no snapshots, and transfers its leaderships (`pressure`). While it is *critical*, it also refuses
//! large appends, so that leaders treat it as down and continue with the other replicas. Votes, heartbeats, membership changes and
//! deletions are small and always possible. Alerts must go on too, so what is still proposed gets a rate.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use storage::DiskSpace;
use tokio::time::Instant;

/// While space is low, proposals up to each of these sizes, and larger ones, have a rate of their own.
const SIZE_CLASSES: [u64; 2] = [1 << 10, 32 << 10];
/// At that rate the free space would last this many seconds. Seals free the log far sooner.
const FREE_SPACE_SECONDS: u64 = 512;
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;
/// How far proposals may be ahead of their rate.
const BURST: Duration = Duration::from_secs(2);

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
    /// For each size class, until when its rate is used up.
    used_until: Mutex<[Option<Instant>; SIZE_CLASSES.len() + 1]>,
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

    /// Whether a proposal of this size may enter the log now. If so, it counts against the rate.
    pub fn admits(&self, bytes: u64) -> bool {
        if self.get() == Space::Ample {
            return true;
        }
        let (free, now, class) = (self.free_bytes(), Instant::now(), SIZE_CLASSES.partition_point(|size| *size < bytes));
        let used_until = &mut self.used_until.lock()[class];
        let begins = used_until.map_or(now, |until| until.max(now));
        if begins > now + BURST || class > 0 && bytes > free / 16 {
            return false;
        }
        *used_until = Some(begins + Duration::from_secs_f64(bytes as f64 / (free / FREE_SPACE_SECONDS).max(BYTES_PER_SECOND_MIN) as f64));
        true
    }

    /// How much log a group should keep at most, unsealed or for followers. Unlimited while space is ample.
    pub fn log_bytes_max(&self) -> u64 {
        if self.get() == Space::Ample { u64::MAX } else { (self.free_bytes() / 8).max(4 << 20) }
    }

    pub fn set(&self, space: Space, disk: DiskSpace) {
        self.level.store(space as u8, Ordering::Relaxed);
        *self.disk.lock() = Some(disk);
    }
}
