//! Measures the lookups of a batch on a replica of its shard, and splits a batch whose lookups take long.
//!
//! Late samples, stale markers and samples of HA pairs are compared with stored ones when they are applied. Depending on what is stored, a
//! few kilobytes of them can take many seconds, and meanwhile the shard serves no other write and no query.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::query as wire;
use storage::labels::ShardId;
use storage::{BlockReads, IsCanceled, Shard, batch};
use tokio::runtime::Handle;
use tonic::Code;

use crate::fairness::FairSemaphore;
use crate::ingest::write_report::WriteFailure;
use crate::peers::Peers;
use crate::system::cpu_time::{CpuTimer, thread_cpu_time};
use crate::system::memory_limiter;

/// The time for the lookups of one part, unless a single sample needs more.
const PART_TIME_MAX: Duration = Duration::from_millis(40);
/// What the read of a block adds to the CPU time. Waiting is not measured: this node may have cached what other replicas read from disk.
const BLOCK_READ_TIME: Duration = Duration::from_micros(250);
/// A batch is refused if one sample needs more CPU time than this.
const SAMPLE_TIME_MAX: Duration = Duration::from_millis(500);
/// A batch whose lookups take longer queues like a large one.
const QUICK_TIME_MAX: Duration = Duration::from_millis(2);
/// For a disk that hangs. A backlog of dry runs can take longer than `ingest.timeout`.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The pause after no other node could do a dry run.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A whole batch, or the first part of a split one.
pub struct Part {
    pub payload: Bytes,
    /// Whether the replica that was asked may have to read stored samples for it.
    pub has_lookups: bool,
    /// Whether it must queue like a large batch.
    pub is_slow: bool,
    /// Whether it must not be proposed; see [`SAMPLE_TIME_MAX`].
    pub is_too_slow: bool,
    /// The remaining batch, if it was split.
    pub rest: Option<Bytes>,
}

impl Part {
    /// A whole batch without lookups.
    pub fn quick(payload: Bytes) -> Part {
        Part { payload, has_lookups: false, is_slow: false, is_too_slow: false, rest: None }
    }
}

impl From<Part> for wire::DryRunAnswer {
    fn from(Part { payload, is_slow, is_too_slow, rest, .. }: Part) -> wire::DryRunAnswer {
        wire::DryRunAnswer { is_slow, is_too_slow, parts: rest.map_or_else(Vec::new, |rest| vec![payload, rest]) }
    }
}

/// [`DryRuns::first_part`] on another node, for a shard without a local replica. It retries until one answers: otherwise a client could
/// skip the dry run by keeping the replicas busy.
pub async fn first_part_elsewhere(peers: &Peers, shard: ShardId, payload: Bytes, client: u64) -> Result<Part, WriteFailure> {
    let asking = async {
        loop {
            let request = wire::DryRunRequest { shard, batch: payload.clone(), client };
            let answer = peers.ask(shard, client, &request, |mut peer, request| async move { peer.dry_run(request).await });
            match answer.await {
                Ok(answer) => return answer.into_inner(),
                Err(error) if error.code() == Code::Unimplemented => return wire::DryRunAnswer::default(),
                Err(error) => tracing::debug!(shard, %error, "dry run on another node"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };
    let stuck = |_| WriteFailure::Unavailable(format!("no replica of shard {shard} has answered in time; try again"));
    let wire::DryRunAnswer { is_slow, is_too_slow, parts } = tokio::time::timeout(WAIT_MAX, asking).await.map_err(stuck)?;
    Ok(match <[Bytes; 2]>::try_from(parts) {
        Ok([first, rest]) => Part { payload: first, has_lookups: true, is_slow, is_too_slow, rest: Some(rest) },
        Err(_) => Part { payload, has_lookups: true, is_slow, is_too_slow, rest: None },
    })
}

/// One per node, for its own writes and those of other nodes. Cheap to clone.
#[derive(Clone)]
pub struct DryRuns {
    runtime: Handle,
    /// By `Client::id`.
    threads: Arc<FairSemaphore<u64>>,
}

impl DryRuns {
    /// Uses about one blocking thread of the runtime for each core.
    pub fn new(runtime: Handle) -> DryRuns {
        DryRuns { runtime, threads: FairSemaphore::new(memory_limiter::cores(), usize::MAX) }
    }

    /// Returns the whole batch at once if it needs no lookups.
    pub async fn first_part(&self, replica: Arc<Shard>, payload: Bytes, client: u64) -> Result<Part, WriteFailure> {
        if !replica.reader().needs_lookups(&payload) {
            return Ok(Part::quick(payload));
        }
        let stuck = |_| WriteFailure::Unavailable("this node could not read its replica in time; try again".into());
        tokio::time::timeout(WAIT_MAX, self.run(replica, payload, client)).await.map_err(stuck)?
    }

    async fn run(&self, replica: Arc<Shard>, payload: Bytes, client: u64) -> Result<Part, WriteFailure> {
        let permit = self.threads.acquire(client).await;
        let job = self.runtime.spawn_blocking(move || {
            let (mut timer, mut steps, reads) = (None, 0, BlockReads::start());
            // Late enough that a first step which is canceled counts as too slow.
            let (mut reader, until) = (replica.reader(), thread_cpu_time().map(|now| now + 2 * SAMPLE_TIME_MAX));
            reader.cancel_when(&(Arc::new(move || thread_cpu_time() > until) as IsCanceled));
            let position = reader.dry_run(&payload, || {
                steps += usize::from(timer.is_some());
                timer.get_or_insert_with(CpuTimer::start).exceeds(PART_TIME_MAX.saturating_sub(BLOCK_READ_TIME * reads.count()))
            });
            let took = timer.map_or(Duration::ZERO, |timer| timer.elapsed());
            // The first step has one sample.
            let is_too_slow = steps == 1 && took > SAMPLE_TIME_MAX;
            permit.into_iter().for_each(|permit| permit.charge(took));
            // A damaged local replica must not fail the write.
            let (payload, rest) = match position.ok().flatten().and_then(|position| batch::split_at(&payload, position).ok()) {
                Some([first, rest]) => (first.into(), Some(rest.into())),
                None => (payload, None),
            };
            let is_slow =
                rest.is_some() || took + BLOCK_READ_TIME * reads.count() > QUICK_TIME_MAX || reader.may_be_slow_elsewhere(&payload);
            Part { payload, has_lookups: true, is_slow, is_too_slow, rest }
        });
        job.await.map_err(|error| WriteFailure::Internal(format!("measure a write: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use storage::batch::{BatchBuilder, BatchReader, ConflictPolicy};
    use storage::{Engine, EngineOptions, HashKey};

    use super::*;

    const START_MS: i64 = 20_029 * 86_400_000;
    const SERIES: u32 = 400;

    #[tokio::test]
    async fn late_samples_in_many_blocks_are_split_although_the_blocks_are_quick_to_read_here() {
        let directory = tempfile::tempdir().unwrap();
        let open = || {
            let engine = Engine::open(directory.path(), EngineOptions::default()).unwrap();
            engine.set_hash_key(HashKey([7; 16])).unwrap();
            engine.open_shard(0).unwrap()
        };
        let shard = open();
        // Each series fills a block with values that do not compress.
        for number in 0..SERIES {
            let (mut samples, mut labels) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
            storage::labels::canonicalize(&mut vec![("__name__", "x"), ("n", &number.to_string())], &mut labels).unwrap();
            let series = samples.define(&labels);
            (0..5000).for_each(|second| samples.push_defined(series, START_MS + 1000 * second, rand::random()));
            shard.apply(u64::from(number) + 1, &batch::join(&[samples.encode().into()])).unwrap();
        }
        shard.freeze().unwrap().persist().unwrap();
        // A new table is in memory too.
        drop(shard);
        let mut late = BatchBuilder::new(ConflictPolicy::Reject);
        (0..SERIES).for_each(|series| late.push(series, START_MS + 1, 1.0));
        let part = DryRuns::new(Handle::current()).first_part(open(), late.encode().into(), 0).await.unwrap();
        let samples = BatchReader::parse(&part.payload).unwrap().len() as u32;
        assert!(part.is_slow && BLOCK_READ_TIME * samples <= PART_TIME_MAX, "{samples} samples");
    }
}
