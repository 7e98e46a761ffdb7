//! Measures the lookups of a batch on the local replica, and splits a batch whose lookups take long.
//!
//! Late samples, stale markers and samples of HA pairs are compared with stored ones when they are applied. Depending on what is stored, a
//! few kilobytes of them can take many seconds, and meanwhile the shard serves no other write and no query.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use storage::{Shard, batch};
use tokio::runtime::Handle;

use crate::fairness::{Client, FairSemaphore};
use crate::ingest::write_report::WriteFailure;
use crate::system::cpu_time::CpuTimer;

/// The CPU time for the lookups of one part, unless a single sample needs more.
const PART_TIME_MAX: Duration = Duration::from_millis(40);
/// A batch whose lookups take longer queues like a large one.
const QUICK_TIME_MAX: Duration = Duration::from_millis(2);
/// For a disk that hangs. A backlog of dry runs can take longer than `ingest.timeout`.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A whole batch, or the first part of a split one.
pub struct Part {
    pub payload: Bytes,
    /// Whether it must queue like a large batch.
    pub is_slow: bool,
    /// The remaining batch, if it was split.
    pub rest: Option<Bytes>,
}

/// One per node.
pub struct DryRuns {
    runtime: Handle,
    threads: Arc<FairSemaphore<Client>>,
}

impl DryRuns {
    /// Uses about this many blocking threads of the runtime.
    pub fn new(runtime: Handle, threads: usize) -> DryRuns {
        DryRuns { runtime, threads: FairSemaphore::new(threads, usize::MAX) }
    }

    /// Returns the whole batch at once if it needs no lookups, or if this node has no replica of its shard.
    pub async fn first_part(&self, replica: Option<Arc<Shard>>, payload: Bytes, client: &Client) -> Result<Part, WriteFailure> {
        let Some(replica) = replica.filter(|replica| replica.reader().needs_lookups(&payload)) else {
            return Ok(Part { payload, is_slow: false, rest: None });
        };
        let stuck = |_| WriteFailure::Unavailable("this node could not read its replica in time; try again".into());
        tokio::time::timeout(WAIT_MAX, self.run(replica, payload, client)).await.map_err(stuck)?
    }

    async fn run(&self, replica: Arc<Shard>, payload: Bytes, client: &Client) -> Result<Part, WriteFailure> {
        let permit = self.threads.acquire(client.clone()).await;
        let job = self.runtime.spawn_blocking(move || {
            let mut timer = None;
            let position = replica.reader().dry_run(&payload, || timer.get_or_insert_with(CpuTimer::start).exceeds(PART_TIME_MAX));
            let took = timer.map_or(Duration::ZERO, |timer| timer.elapsed());
            permit.into_iter().for_each(|permit| permit.charge(took));
            // A damaged local replica must not fail the write.
            match position.ok().flatten().and_then(|position| batch::split_at(&payload, position).ok()) {
                Some([first, rest]) => Part { payload: first.into(), is_slow: true, rest: Some(rest.into()) },
                None => Part { payload, is_slow: took > QUICK_TIME_MAX, rest: None },
            }
        });
        job.await.map_err(|error| WriteFailure::Internal(format!("measure a write: {error}")))
    }
}
