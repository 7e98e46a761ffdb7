//! Assigns the numbers of a shard's seals, which also serve as the version of its image on disk.
//!
//! Numbers increase for as long as the shard keeps its generation, even when every file that a seal wrote has expired or was deleted: the
//! last complete seal records its number. If they were derived from the files, a shard whose files had all expired would start at 1 again
//! and look as if it had lost data. Table keys, lists of tables and tombstone bounds all get their numbers from here.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::fault::{Result, StorageError};

/// Counts the seals of one shard.
pub(crate) struct SealNumbers {
    /// The last number assigned to a seal, whether or not that seal completed.
    given: AtomicU32,
    /// The last seal that is on disk as a whole; 0 before the first.
    durable: AtomicU32,
}

impl SealNumbers {
    /// Continues after a restart. `recorded` is the record of the last complete seal. `met` is the greatest number found elsewhere on disk:
    /// a seal that a crash interrupted leaves tables without a record.
    pub fn restore(recorded: Option<&[u8]>, met: u64) -> Result<Self> {
        let durable = match recorded {
            None => 0,
            Some(bytes) => {
                let bytes = bytes.try_into().map_err(|_| StorageError::corrupt("number of a seal", format!("{} bytes", bytes.len())))?;
                u32::from_le_bytes(bytes)
            }
        };
        let met = u32::try_from(met).map_err(|_| StorageError::corrupt("number of a seal", met))?;
        let given = met.max(durable);
        assert!(given >= durable, "seal {given} was the last one, but {durable} is durable");
        Ok(Self { given: AtomicU32::new(given), durable: AtomicU32::new(durable) })
    }

    /// Encodes a seal's number, which is written when the seal commits. A received snapshot without tables counts as seal 1.
    pub fn record(seal: u32) -> [u8; 4] {
        seal.max(1).to_le_bytes()
    }

    /// The stamp of an image: it grows with every seal of a shard, and whenever its content is replaced. 0 before the first.
    pub fn stamp(generation: u32, durable: u32) -> u64 {
        if durable == 0 { 0 } else { u64::from(generation) << 32 | u64::from(durable) }
    }

    /// The number for the next seal; assign it with [`Self::give`].
    pub fn next(&self) -> u32 {
        self.given() + 1
    }

    /// Records that a seal has begun under this number.
    pub fn give(&self, seal: u32) {
        self.given.fetch_max(seal, Ordering::Relaxed);
    }

    /// The last number assigned; later seals get greater ones.
    pub fn given(&self) -> u32 {
        self.given.load(Ordering::Relaxed)
    }

    /// Records that the seal is committed on disk.
    pub fn set_durable(&self, seal: u32) {
        self.durable.fetch_max(seal, Ordering::Relaxed);
    }

    /// The last seal that is on disk as a whole; 0 before the first.
    pub fn durable(&self) -> u32 {
        self.durable.load(Ordering::Relaxed)
    }
}
