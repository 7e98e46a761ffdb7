//! Keeps series within [`crate::Settings::series_bytes_max`] at the shard's leader, the one place that every batch passes.
//!
//! Series count only once they are applied. So a leader lets few new ones into a shard's log at a time, and checks the limit for each batch
//! when its turn has come.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use storage::batch::BatchReader;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::groups::group::Common;
use crate::groups::proposer::Rejected;
use crate::runtime;
use crate::types::{NodeId, ShardId, WriteConditions};

/// Series that are proposed but not applied may take a shard's part of the limit divided by this. A larger batch goes alone.
const UNAPPLIED_DIVISOR: usize = 24;
/// The permits of each shard's semaphore. A batch takes them in proportion to its size.
const PERMITS: usize = 1 << 16;
const SERIES_FULL: &str = "the series on the leader have passed ingest.series_bytes_max; try again to store the known series";

/// See [`crate::Node::series_bytes`].
pub fn series_bytes(common: &Common) -> usize {
    let sizes = common.engine.shards().into_iter().map(|replica| replica.series_bytes());
    let (sum, largest) = sizes.fold((0, 0), |(sum, largest), bytes| (sum + bytes, bytes.max(largest)));
    sum.max(largest * replicas_max(common))
}

/// The number of replicas on the node that has the most; at least one.
fn replicas_max(common: &Common) -> usize {
    let meta = common.meta.borrow();
    let replicas_of = |member: &NodeId| meta.shards.values().filter(|placement| placement.replicas.contains(member)).count();
    meta.members.keys().map(replicas_of).fold(1, usize::max)
}

/// The series that this node has proposed and not yet applied.
#[derive(Default)]
pub struct UnappliedSeries(Mutex<HashMap<ShardId, Arc<Semaphore>>>);

impl UnappliedSeries {
    /// Waits until a batch whose series may take `bytes` can be proposed. Keep the permit until it is applied.
    ///
    /// Errors: [`Rejected::SeriesFull`] if this node's limit or that of `conditions` is reached, and the batch has a new series or is a
    /// backfill. It is [`Rejected::Refused`] if `conditions` name no limit: earlier versions know only that.
    pub async fn admit(
        &self,
        common: &Common,
        shard: ShardId,
        (payload, bytes): (Bytes, usize),
        conditions: WriteConditions,
    ) -> Result<OwnedSemaphorePermit, Rejected> {
        let limit = common.settings.series_bytes_max;
        let bytes_max = (limit / replicas_max(common) / UNAPPLIED_DIVISOR).max(1);
        let permits = bytes.saturating_mul(PERMITS).div_ceil(bytes_max).min(PERMITS);
        let semaphore = Arc::clone(self.0.lock().entry(shard).or_insert_with(|| Arc::new(Semaphore::new(PERMITS))));
        let permit = semaphore.acquire_many_owned(permits as u32).await.map_err(|_| Rejected::Unknown)?;
        let Some(replica) = common.engine.shard(shard) else { return Ok(permit) };
        let refusal = match conditions.series_bytes_max {
            // Only this shard counts, because the sender may lack the others.
            Some(bytes_max) if replica.series_bytes() > bytes_max / replicas_max(common) => Rejected::SeriesFull,
            _ if series_bytes(common) <= limit => return Ok(permit),
            Some(_) => Rejected::SeriesFull,
            None => Rejected::Refused(SERIES_FULL.to_owned()),
        };
        if conditions.is_backfill {
            return Err(refusal);
        }
        let has_new = move || Some(replica.find(BatchReader::parse(&payload).ok()?.definitions()).ok()?.contains(&storage::UNKNOWN_SERIES));
        match runtime::blocking(has_new).await {
            Ok(Some(true)) => Err(refusal),
            _ => Ok(permit),
        }
    }
}
