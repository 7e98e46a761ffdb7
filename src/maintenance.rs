//! Periodic maintenance: compacts newly sealed tables into two-hour and one-day tables, verifies the checksums of all data, and shrinks caches.
//! Compaction uses one thread, so that it never takes more than one core from writes and queries.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft::{Node, Space};
use storage::{Engine, LogDb, Shard, StorageError};
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::config::ScrubSettings;
use crate::query::runner::Runner;
use crate::system::blocking::spawn_blocking;
use crate::system::memory_limiter;

/// Each seal, every few minutes, can add tables to a past hour.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(60);
/// Short, so that a node that restarts every minute still compacts, but long enough for the free space to be measured first.
const FIRST_COMPACTION: Duration = Duration::from_secs(5);

/// Compacts until `stop` is cancelled, and returns once compaction has stopped.
pub async fn run(node: Arc<Node>, engine: Arc<Engine>, stop: CancellationToken) {
    let mut pause = FIRST_COMPACTION;
    while stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        let job = {
            let (node, engine, stop) = (Arc::clone(&node), Arc::clone(&engine), stop.clone());
            spawn_blocking(move || {
                // Compaction needs free space before it frees any. Once false, this stays false until the next round, because
                // `compact_day` calls it again to check whether a merge was interrupted.
                let has_ended = Cell::new(false);
                let should_continue = || {
                    has_ended.set(has_ended.get() || stop.is_cancelled() || node.space() != Space::Ample);
                    !has_ended.get()
                };
                compact(&engine, &should_continue);
            })
        };
        if let Err(error) = job.await {
            tracing::error!(%error, "maintenance");
        }
        pause = COMPACTION_INTERVAL;
    }
}

/// Shrinks the caches of queries whenever memory is scarce, until `stop` is cancelled.
pub async fn shrink_caches(queries: Arc<Runner>, stop: CancellationToken) {
    while stop.run_until_cancelled(memory_limiter::until_scarce()).await.is_some() {
        let queries = Arc::clone(&queries);
        if let Err(error) = spawn_blocking(move || queries.shrink_caches()).await {
            tracing::error!(%error, "shrink the caches");
        }
    }
}

/// One round. Days come first: compacting a day rewrites all its two-hour buckets, so compacting those before would be wasted.
fn compact(engine: &Engine, should_continue: &dyn Fn() -> bool) {
    // After a backfill a round takes hours, and buckets with too many tables cannot wait that long.
    let yield_to_urgent = || {
        for shard in engine.shards() {
            for bucket in shard.with_too_many_tables().into_iter().take_while(|_| should_continue()) {
                log_merge(&shard, "bucket", bucket, || shard.compact(bucket));
            }
        }
        should_continue()
    };
    for shard in engine.shards() {
        for day in shard.compactable_days(clock::now_ms(), u64::MAX).into_iter().take_while(|_| yield_to_urgent()) {
            log_merge(&shard, "day", day, || shard.compact_day(day, should_continue));
        }
    }
    for shard in engine.shards() {
        for bucket in shard.compactable(clock::now_ms()).into_iter().take_while(|_| yield_to_urgent()) {
            log_merge(&shard, "bucket", bucket, || shard.compact(bucket));
        }
    }
}

/// Runs `merge` for the day or bucket with this number, and logs its result.
fn log_merge(shard: &Shard, range: &str, number: i64, merge: impl FnOnce() -> Result<u64, StorageError>) {
    let start = Instant::now();
    match merge() {
        Ok(samples) => tracing::debug!(shard = shard.id(), range, number, samples, took = ?start.elapsed(), "compacted"),
        Err(error) if error.is_no_space() => tracing::info!(shard = shard.id(), range, number, %error, "compaction postponed"),
        Err(error) => tracing::error!(shard = shard.id(), range, number, %error, "compact"),
    }
}

/// Verifies the checksums of everything on this node's disk, at the start and then periodically. The node repairs damaged shards by itself,
/// and a damaged log at its next start.
pub async fn scrub(node: Arc<Node>, engine: Arc<Engine>, log_db: Arc<LogDb>, settings: ScrubSettings, stop: CancellationToken) {
    while let Some(interval) = settings.interval {
        let begun = Instant::now();
        let job = {
            let (engine, log_db, stop) = (Arc::clone(&engine), Arc::clone(&log_db), stop.clone());
            spawn_blocking(move || scrub_once(&engine, &log_db, &mut Pace::new(settings.bytes_per_second, stop)))
        };
        match job.await {
            Ok(Ok(bytes)) => tracing::info!(bytes, took = ?begun.elapsed(), "scrubbed"),
            Ok(Err(error)) if error.is_damage() && node.has_others() => {
                tracing::error!(%error, "the log is damaged; the process ends, and its next start joins under a new id");
                std::process::abort();
            }
            Ok(Err(error)) => tracing::error!(%error, "scrub the log"),
            Err(error) => tracing::error!(%error, "scrub"),
        }
        if stop.run_until_cancelled(tokio::time::sleep(interval)).await.is_none() {
            return;
        }
    }
}

/// Returns the bytes read. Damage in the state is reported through the engine; an error concerns the log.
fn scrub_once(engine: &Engine, log_db: &LogDb, pace: &mut Pace) -> Result<u64, StorageError> {
    if let Err(error) = engine.scrub(&mut |bytes| pace.may_read(bytes)) {
        tracing::error!(%error, "scrub the state");
    }
    log_db.scrub(&mut |bytes| pace.may_read(bytes))?;
    Ok(pace.bytes)
}

/// Limits the read rate.
struct Pace {
    bytes_per_second: u64,
    begun: Instant,
    bytes: u64,
    stop: CancellationToken,
}

impl Pace {
    /// The longest sleep between two checks for shutdown.
    const SLEEP_MAX: Duration = Duration::from_millis(100);

    fn new(bytes_per_second: usize, stop: CancellationToken) -> Self {
        Self { bytes_per_second: bytes_per_second as u64, begun: Instant::now(), bytes: 0, stop }
    }

    /// Counts bytes that were read, and sleeps to keep the rate. False when it is time to stop.
    fn may_read(&mut self, bytes: u64) -> bool {
        self.bytes += bytes;
        let due = Duration::from_secs_f64(self.bytes as f64 / self.bytes_per_second as f64);
        while let Some(early) = due.checked_sub(self.begun.elapsed()).filter(|early| !early.is_zero()) {
            if self.stop.is_cancelled() {
                return false;
            }
            if early < Duration::from_millis(5) {
                break;
            }
            std::thread::sleep(early.min(Self::SLEEP_MAX));
        }
        !self.stop.is_cancelled()
    }
}
