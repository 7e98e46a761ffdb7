//! The memory that tables on disk keep for quicker reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the bytes that all tables of a node keep in memory: chunks of recent ones, decoded timestamps of others.
#[derive(Clone)]
pub(crate) struct TableMemory {
    used: Arc<AtomicU64>,
    bytes_max: u64,
}

impl TableMemory {
    pub fn new(bytes_max: u64) -> Self {
        Self { used: Arc::default(), bytes_max }
    }

    pub fn add(&self, bytes: u64) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn subtract(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub fn bytes(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Whether a new table of this size is worth a copy in memory. A larger one would soon be dropped.
    pub fn would_keep(&self, bytes: u64) -> bool {
        bytes <= self.limit() / 2
    }

    /// Whether tables must free some.
    pub fn is_over_limit(&self) -> bool {
        self.bytes() > self.limit()
    }

    fn limit(&self) -> u64 {
        model::heap::reduced_if_scarce(self.bytes_max as usize) as u64
    }
}
