//! Lets a caller stop a read within one series. Finding that a series has no sample in a range can take gigabytes of reading.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::fault::{Result, StorageError};

/// The caller is asked each time that so many bytes were read: about a millisecond of work.
const BYTES_BETWEEN_CHECKS: usize = 1 << 20;

/// Returns true when a read must stop.
pub type IsCanceled = Arc<dyn Fn() -> bool + Send + Sync>;

/// Counts the work of one thread.
#[derive(Default)]
pub(crate) struct Cancellation {
    pub is_canceled: Option<IsCanceled>,
    /// Atomic only so that a reader is `Sync`.
    bytes: AtomicUsize,
}

/// For reads that cannot be canceled.
pub(crate) static NEVER: Cancellation = Cancellation { is_canceled: None, bytes: AtomicUsize::new(0) };

impl Cancellation {
    pub fn new(is_canceled: Option<IsCanceled>) -> Self {
        Self { is_canceled, bytes: AtomicUsize::new(0) }
    }

    /// Counts bytes that were read or skipped.
    #[inline]
    pub fn count(&self, bytes: usize) -> Result<()> {
        let Some(is_canceled) = &self.is_canceled else { return Ok(()) };
        let bytes = self.bytes.load(Ordering::Relaxed) + bytes;
        self.bytes.store(bytes % BYTES_BETWEEN_CHECKS, Ordering::Relaxed);
        if bytes >= BYTES_BETWEEN_CHECKS && is_canceled() { Err(StorageError::Canceled) } else { Ok(()) }
    }
}
