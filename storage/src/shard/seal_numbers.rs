//! The numbers of a shard's seals, and with them how far its image on disk goes. Nobody else counts seals.
//!
//! Numbers rise for as long as the shard keeps its generation, also when every file that a seal wrote has expired or was deleted:
//! the last complete seal leaves a record of its number. What else knows numbers (tables by their keys, readers by their list of
//! tables, a tombstone by its bound) got them from here.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::fault::{Result, StorageError};

/// Counts the seals of one shard.
pub(crate) struct SealNumbers {
    /// The number last given to a seal, whether or not that seal came to its end.
    given: AtomicU32,
    /// The last seal that is on disk as a whole; 0 before the first.
    durable: AtomicU32,
}

impl SealNumbers {
    /// Goes on after a start. `recorded` is the record of the last complete seal. `met` is the greatest number found elsewhere on disk:
    /// a seal that a crash cut short leaves tables without a record.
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

    /// The record of a seal's number, to be written with the rest of what it makes durable. A received content that was never sealed
    /// counts as seal 1.
    pub fn record(seal: u32) -> [u8; 4] {
        seal.max(1).to_le_bytes()
    }

    /// The stamp of an image: it grows with every seal of a shard, and with every content that takes the place of another. 0 before the first.
    pub fn stamp(generation: u32, durable: u32) -> u64 {
        if durable == 0 { 0 } else { u64::from(generation) << 32 | u64::from(durable) }
    }

    /// The number for the next seal; it is given with [`Self::give`].
    pub fn next(&self) -> u32 {
        self.given() + 1
    }

    /// A seal has begun under this number.
    pub fn give(&self, seal: u32) {
        self.given.fetch_max(seal, Ordering::Relaxed);
    }

    /// The number last given: what is sealed later stands under a greater one.
    pub fn given(&self) -> u32 {
        self.given.load(Ordering::Relaxed)
    }

    /// The seal is on disk, its record too.
    pub fn set_durable(&self, seal: u32) {
        self.durable.fetch_max(seal, Ordering::Relaxed);
    }

    /// The last seal that is on disk as a whole; 0 before the first.
    pub fn durable(&self) -> u32 {
        self.durable.load(Ordering::Relaxed)
    }
}
