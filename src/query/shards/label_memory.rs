//! The memory for the labels of reads that list series, and for what reads of whole series have read ahead.

use std::sync::{Arc, LazyLock};

use promql::source::SourceError;

use crate::fairness::{FairBudget, Lease};
use crate::system::memory_limiter;

/// One budget for lists of series, labels, exemplars and metadata, and for the reads of whole series by clients, other nodes and remote
/// write. Like the series limit it scales with the machine, because a backup selects all series.
pub static LABEL_MEMORY: LazyLock<Arc<FairBudget>> = LazyLock::new(|| {
    let bytes_max = memory_limiter::limit() / 4;
    FairBudget::new(bytes_max, "the quarter of a node's memory that reads of whole series may use")
});

/// Holds `bytes` more. A read that does not fit fails instead of waiting: reads that hold memory on several nodes could deadlock.
pub fn hold_labels(memory: &mut Lease, bytes: usize) -> Result<(), SourceError> {
    memory.grow(bytes).map_err(|full| SourceError::Unavailable(format!("{full}; select fewer series, or try again later")))
}
