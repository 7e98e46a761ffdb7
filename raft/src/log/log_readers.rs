//! The positions of the consumers of a group's log, such as `remote_write`. Entries that they still need are not purged.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The position of each consumer.
#[derive(Default)]
pub struct LogReaders {
    /// By name: the last entry that the consumer no longer needs.
    positions: Mutex<BTreeMap<String, u64>>,
}

impl LogReaders {
    /// Replaces all positions.
    pub fn set(&self, positions: BTreeMap<String, u64>) {
        *self.positions.lock() = positions;
    }

    /// The log must not be purged further than this.
    pub fn purge_limit(&self) -> Option<u64> {
        self.positions.lock().values().copied().min()
    }
}
