//! Sends one shard to one endpoint, while this node owns their checkpoint.
//!
//! Ownership is a lease and does not follow the shard's leader, whose log may start after the checkpoint. The owner renews the lease by
//! writing the checkpoint, and releases it when it stops. Another replica takes over if the checkpoint does not change while entries or a
//! backfill are waiting.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::join_all;
use raft::{Node, ShardId, group_of};
use storage::Shard;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::checkpoint::{Checkpoint, Position};
use super::endpoint::{Endpoint, OUT_OF_BOUNDS_AGE_MS, Request};
use super::entries::{EntryReader, Relabeling, request_bytes_max};
use super::stored::{Backfill, StoredSamples};
use crate::clock;
use crate::coordination::ownership::Epoch;
use crate::coordination::store::StoreError;
use crate::self_metrics::SelfMetrics;
use crate::system::blocking::{run_in_slot, spawn_blocking};
use crate::system::memory_limiter;

/// The polling interval for a nearly idle log, or for another node's checkpoint.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
const LEASE: Duration = Duration::from_secs(10);
/// A replica whose log does not reach back to the checkpoint waits this long for one whose log does.
const LEASE_WITHOUT_LOG: Duration = Duration::from_secs(30);
/// Prometheus and Mimir reject samples that are an hour older than their newest one. So during a backlog, a round spans at most this many
/// milliseconds, and no shard runs further ahead of another.
const LEAD_MS_MAX: i64 = 600_000;
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Limits the reads of the log by all senders: one for each 256 MiB of `memory_limit`. Each holds megabytes of entries, and a decoded batch.
static READING: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new((memory_limiter::limit() / (256 << 20)).clamp(2, 64)));

/// Sends one shard to one endpoint.
pub struct Sender {
    pub node: Arc<Node>,
    pub metrics: Arc<SelfMetrics>,
    pub endpoint: Arc<Endpoint>,
    pub relabeling: Relabeling,
    pub shard: ShardId,
    /// An endpoint without a checkpoint gets the samples after this entry.
    pub start: u64,
    /// Stops the sender, after the requests in flight are finished and committed.
    pub stop: CancellationToken,
}

/// A checkpoint that this node owns.
struct Lease {
    checkpoint: Checkpoint,
    epoch: Epoch,
    /// When the last successful write began.
    renewed: Instant,
}

impl Sender {
    /// Runs until `stop` is cancelled.
    pub async fn run(self) {
        while let Some(mut lease) = self.stop.run_until_cancelled(self.acquire()).await {
            if let Err(error) = self.send_log(&mut lease).await {
                tracing::info!(store = self.endpoint.name, shard = self.shard, reason = %error, "remote write: this node stops sending");
            }
            lease.checkpoint.owner = None;
            // If this fails, the lease expires.
            let _ = self.write(&mut lease).await;
            self.pause(RENEW_INTERVAL).await;
        }
    }

    /// Returns when this node owns the checkpoint.
    async fn acquire(&self) -> Lease {
        let key = Checkpoint::key(&self.endpoint.name, self.shard);
        let (mut seen, mut since, mut empty_until) = (None, Instant::now(), Position::default());
        loop {
            let (found, epoch) = Checkpoint::read(&self.node.meta(), &key);
            let replica = self.node.replica(self.shard);
            let log_start = replica.as_ref().map(|replica| self.log_start(self.shard, replica));
            let first = Position::after(log_start.unwrap_or(0));
            let is_new = found.is_none();
            let mut checkpoint = found.unwrap_or(Checkpoint { sent: first.max(Position::after(self.start)), ..Checkpoint::default() });
            // Missing entries that stored no samples can be skipped, such as the gap that `tern recover` leaves.
            if replica.is_some_and(|replica| replica.oldest_stored_after(checkpoint.sent.index).is_none()) {
                empty_until = first;
            }
            if checkpoint.sent < empty_until {
                (checkpoint.sent, checkpoint.round) = (empty_until, None);
            }
            let is_idle = checkpoint.sent.index == self.applied() && checkpoint.backfill_ms.is_none();
            if seen.as_ref() != Some(&epoch) || is_idle || !self.node.hears_majority() {
                (seen, since) = (Some(epoch.clone()), Instant::now());
            }
            let wait = match checkpoint.owner {
                _ if log_start > Some(checkpoint.sent.index) => LEASE_WITHOUT_LOG,
                Some(owner) if owner != self.node.id() => LEASE,
                // Prefer the shard's leader, which spreads the work over the nodes.
                None if !self.node.leads(self.shard) => POLL_INTERVAL * 2,
                _ => Duration::ZERO,
            };
            if log_start.is_some()
                && since.elapsed() >= wait
                && let Some(lease) = self.claim(checkpoint, epoch).await
            {
                if is_new {
                    tracing::info!(store = self.endpoint.name, shard = self.shard, "remote write: a new endpoint gets samples from now on");
                }
                return lease;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn claim(&self, mut checkpoint: Checkpoint, epoch: Epoch) -> Option<Lease> {
        let renewed = Instant::now();
        self.node.barrier(self.shard, renewed + BARRIER_TIMEOUT).await.ok()?;
        // After a restore from copies, the entries that were sent may be gone, and others may have their indexes.
        let (log, term) = (self.node.applied_log(self.shard)?, checkpoint.term.unwrap_or(u64::MAX));
        let end = Position::after(spawn_blocking(move || log.end_of_term(term)).await.ok()?.ok()?);
        checkpoint.sent = checkpoint.sent.min(end);
        checkpoint.backlog_ms.take_if(|_| checkpoint.sent.index >= self.applied());
        checkpoint.round.take_if(|round| round.end > end);
        checkpoint.owner = Some(self.node.id());
        let mut lease = Lease { checkpoint, epoch, renewed };
        self.write(&mut lease).await.ok().map(|()| lease)
    }

    /// Fails if this node has lost the checkpoint, its replica, or that part of the log.
    async fn send_log(&self, lease: &mut Lease) -> anyhow::Result<()> {
        let replica = self.node.replica(self.shard).context("it has no replica")?;
        if self.log_start(self.shard, &replica) > lease.checkpoint.sent.index {
            self.send_by_time(lease, &replica).await?;
        }
        let mut reader = EntryReader::new(Arc::clone(&replica), self.relabeling.clone(), lease.checkpoint.sent);
        let mut metadata_task = None;
        let mut backfill = lease.checkpoint.backfill_ms.clone().map(|range| Backfill::start(self.stored(&replica), range));
        let (mut reached_ms, mut abandoned) = (lease.checkpoint.backlog_ms.unwrap_or(i64::MIN), Vec::new());
        while !self.stop.is_cancelled() {
            ensure!(self.node.replica(self.shard).is_some_and(|now| Arc::ptr_eq(&now, &replica)), "its replica is gone");
            if let Some(running) = &mut backfill
                && let remaining = running.remaining_ms().await?
                && (remaining != lease.checkpoint.backfill_ms || lease.renewed.elapsed() > RENEW_INTERVAL)
            {
                backfill.take_if(|_| remaining.is_none());
                lease.checkpoint.backfill_ms = remaining;
                self.commit(lease).await?;
            }
            let unfinished = lease.checkpoint.round.as_ref().map(|round| round.end);
            let (applied, began) = (self.applied(), Instant::now());
            if reader.queued() == 0 && reader.position().index < applied {
                reader = self.renewing(lease, self.read(reader)).await??;
            }
            while Some(reader.position()) < unfinished {
                reader = self.renewing(lease, self.read(reader)).await??;
            }
            let is_caught_up = reader.position().index >= applied;
            if let Some(next_ms) = reader.next_ms() {
                reached_ms = reached_ms.max(next_ms);
                lease.checkpoint.backlog_ms = Some(reached_ms);
                self.renewing(lease, self.wait_for_other_shards(reached_ms, &mut abandoned)).await?;
            }
            let plan =
                || reader.plan(self.endpoint.requests_for(reader.queued()), self.endpoint.request_samples(), reached_ms + LEAD_MS_MAX);
            let round = lease.checkpoint.round.clone().unwrap_or_else(plan);
            if round.end > lease.checkpoint.sent {
                let (requests, end) = (reader.take(&round), round.end);
                reached_ms = requests.iter().flatten().map(|sample| sample.time_ms).fold(reached_ms, i64::max);
                lease.checkpoint.round = Some(round);
                let mut delivering = Box::pin(self.deliver(lease, requests.into_iter().map(Request::new).collect()));
                // The endpoint may be down for hours.
                let delivered = loop {
                    match memory_limiter::while_it_fits(&mut delivering, || reader.cache_fits()).await {
                        Some(delivered) => break delivered,
                        None => {
                            let cache = reader.take_cache();
                            drop(spawn_blocking(move || drop(cache)));
                        }
                    }
                };
                drop(delivering);
                delivered?;
                (lease.checkpoint.sent, lease.checkpoint.round) = (end, None);
                // What arrived during a short round is no backlog, whatever its timestamps.
                let is_behind = end.index < if began.elapsed() < RENEW_INTERVAL { applied } else { self.applied() };
                let next_ms = reader.next_ms().max(lease.checkpoint.backlog_ms.and(Some(reached_ms)));
                lease.checkpoint.backlog_ms = next_ms.filter(|_| is_behind);
                self.commit(lease).await?;
            }
            metadata_task.get_or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(send_metadata(&self.endpoint, &replica))));
            // Otherwise the endpoint would get many small requests.
            if is_caught_up && reader.queued() == 0 {
                reader = trimmed(reader).await?;
                self.pause(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Waits until no other shard's backlog is much older than `time_ms` and the present. `abandoned` collects checkpoints that are no
    /// longer renewed.
    async fn wait_for_other_shards(&self, time_ms: i64, abandoned: &mut Vec<Epoch>) {
        for shard in (0..self.node.shard_map().shard_count()).filter(|shard| *shard != self.shard) {
            let key = Checkpoint::key(&self.endpoint.name, shard);
            while let (Some(checkpoint), version) = Checkpoint::read(&self.node.meta(), &key)
                && let Some(backlog_ms) = checkpoint.backlog_ms.or_else(|| self.backlog_without_log_ms(shard, &checkpoint))
                && backlog_ms.max(self.in_order_from_ms()) + LEAD_MS_MAX < time_ms.min(clock::now_ms())
                && !abandoned.contains(&version)
                && !self.stop.is_cancelled()
            {
                let changed = async { self.node.watch_meta().wait_for(|meta| Checkpoint::read(meta, &key).1 != version).await.is_ok() };
                if !matches!(
                    timeout_at(Instant::now() + LEASE_WITHOUT_LOG + LEASE, self.stop.run_until_cancelled(changed)).await,
                    Ok(Some(true))
                ) {
                    abandoned.push(version);
                }
            }
        }
    }

    /// Samples before this timestamp need not be sent before newer ones: a store that needs them in order rejects them already.
    fn in_order_from_ms(&self) -> i64 {
        let meta = self.node.meta();
        let newest_of = |shard| Checkpoint::read(&meta, &Checkpoint::key(&self.endpoint.name, shard)).0?.accepted_ms;
        let newest_ms = (0..self.node.shard_map().shard_count()).filter_map(newest_of).max();
        newest_ms.map_or(i64::MIN, |newest_ms| newest_ms - OUT_OF_BOUNDS_AGE_MS)
    }

    /// The oldest timestamp that a shard must send if the log does not reach back to its checkpoint. It may not be committed yet.
    fn backlog_without_log_ms(&self, shard: ShardId, checkpoint: &Checkpoint) -> Option<i64> {
        let replica = self.node.replica(shard).filter(|replica| self.log_start(shard, replica) > checkpoint.sent.index)?;
        replica.oldest_stored_after(checkpoint.sent.index)
    }

    /// Reads at least one more sample or entry.
    async fn read(&self, mut reader: EntryReader) -> anyhow::Result<EntryReader> {
        let log = self.node.applied_log(self.shard).context("its replica is gone")?;
        let reading = run_in_slot(&READING, move || {
            if !reader.cache_fits() {
                reader.trim();
            }
            let entries = log.entries(reader.position().index)?;
            ensure!(!entries.is_empty(), "its log does not reach back to the checkpoint");
            reader.read(&entries).map(|()| reader)
        });
        reading.await?
    }

    /// The fallback if no log reaches back to the checkpoint: all samples from the oldest timestamp that was written since then are sent.
    /// This sends those that must be in order, without running far ahead of the other shards. Older ones are left to a [`Backfill`].
    async fn send_by_time(&self, lease: &mut Lease, replica: &Arc<Shard>) -> anyhow::Result<()> {
        let upto = self.applied();
        let oldest_ms = replica.oldest_stored_after(lease.checkpoint.sent.index);
        let start_ms = oldest_ms.map(|oldest_ms| oldest_ms.max(self.in_order_from_ms()));
        (lease.checkpoint.round, lease.checkpoint.backlog_ms) = (None, start_ms);
        if let Some((oldest_ms, start_ms)) = oldest_ms.zip(start_ms) {
            let (endpoint, shard) = (&self.endpoint.name, self.shard);
            tracing::warn!(
                store = endpoint,
                shard,
                start_ms = oldest_ms,
                "remote write: the log is too short; samples from this time on are sent, some again"
            );
            lease.checkpoint.add_backfill(oldest_ms..start_ms);
            let (mut requests, reading) = self.stored(replica).read(start_ms..i64::MAX);
            let (mut span, mut abandoned) = (None, Vec::new());
            while let Some((span_ms, request)) = self.renewing(lease, requests.recv()).await? {
                if span.replace(span_ms) != Some(span_ms) {
                    lease.checkpoint.backlog_ms = Some(span_ms);
                    self.commit(lease).await?;
                    self.renewing(lease, self.wait_for_other_shards(span_ms, &mut abandoned)).await?;
                }
                self.deliver(lease, vec![request]).await?;
            }
            reading.await??;
        }
        lease.checkpoint.sent = lease.checkpoint.sent.max(Position::after(upto));
        lease.checkpoint.backlog_ms.take_if(|_| upto == self.applied());
        self.commit(lease).await
    }

    fn stored(&self, replica: &Arc<Shard>) -> StoredSamples {
        let (endpoint, metrics) = (Arc::clone(&self.endpoint), Arc::clone(&self.metrics));
        StoredSamples { replica: Arc::clone(replica), endpoint, relabeling: self.relabeling.clone(), metrics }
    }

    /// Sends requests concurrently and retries them until all are done. Their progress is recorded in the checkpoint's round.
    async fn deliver(&self, lease: &mut Lease, mut requests: Vec<Request>) -> anyhow::Result<()> {
        while let Some(backoff) = requests.iter().filter(|request| !request.is_done()).map(|request| request.backoff).max() {
            if !backoff.is_zero() {
                self.renewing(lease, self.pause(backoff)).await?;
            }
            ensure!(!self.stop.is_cancelled(), "it shuts down or reloads");
            // The lease may have expired.
            if lease.renewed.elapsed() > LEASE / 2 {
                self.commit(lease).await?;
            }
            self.renewing(lease, join_all(requests.iter_mut().map(|request| self.endpoint.send(request)))).await?;
            if let Some(round) = &mut lease.checkpoint.round {
                round.done = requests.iter().map(Request::is_done).collect();
            }
        }
        Ok(())
    }

    /// Waits for `work`, and renews the lease meanwhile.
    async fn renewing<T>(&self, lease: &mut Lease, work: impl Future<Output = T>) -> anyhow::Result<T> {
        let mut work = std::pin::pin!(futures::future::maybe_done(work));
        while timeout_at(lease.renewed + RENEW_INTERVAL, work.as_mut()).await.is_err() {
            let mut commit = std::pin::pin!(self.commit(lease));
            tokio::select! {
                committed = &mut commit => committed?,
                () = work.as_mut() => commit.await?,
            }
        }
        work.take_output().context("its work has no result")
    }

    /// Writes the checkpoint, and retries while there is no quorum, so that sent samples are not sent again.
    async fn commit(&self, lease: &mut Lease) -> anyhow::Result<()> {
        loop {
            let begun = Instant::now();
            match self.write(lease).await {
                Ok(()) => {
                    lease.renewed = begun;
                    return Ok(());
                }
                // An earlier attempt that timed out may have been committed.
                Err(StoreError::Conflict(_)) if self.node.meta_barrier(Instant::now() + BARRIER_TIMEOUT).await.is_ok() => {
                    let (found, epoch) = Checkpoint::read(&self.node.meta(), lease.epoch.key());
                    ensure!(found.is_some_and(|found| found.owner == Some(self.node.id())), "another node has taken over");
                    lease.epoch = epoch;
                }
                Err(error) => {
                    ensure!(!self.stop.is_cancelled() || self.node.hears_majority(), "{error}");
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    async fn write(&self, lease: &mut Lease) -> Result<(), StoreError> {
        lease.checkpoint.term = lease.checkpoint.term.max(self.node.applied_log(self.shard).and_then(|log| log.term()));
        // A store that accepts samples of the far future has no such limit.
        let accepted_ms = self.endpoint.newest_accepted_ms().map(|newest_ms| newest_ms.min(clock::now_ms()));
        lease.checkpoint.accepted_ms = lease.checkpoint.accepted_ms.max(accepted_ms);
        lease.epoch.advance(&self.node, &lease.checkpoint, Vec::new(), Instant::now() + WRITE_TIMEOUT).await
    }

    /// This node can read the entries after this index.
    fn log_start(&self, shard: ShardId, replica: &Shard) -> u64 {
        self.node.purged(group_of(shard)).unwrap_or(0).max(replica.journal_purged())
    }

    fn applied(&self) -> u64 {
        self.node.applied(group_of(self.shard)).unwrap_or(0)
    }

    async fn pause(&self, time: Duration) {
        self.stop.run_until_cancelled(sleep(time)).await;
    }
}

async fn trimmed(mut reader: EntryReader) -> anyhow::Result<EntryReader> {
    let trimming = spawn_blocking(move || {
        reader.trim();
        reader
    });
    Ok(trimming.await?)
}

/// Sends a shard's metadata at each interval. That can take hundreds of requests, for which samples must not wait.
fn send_metadata(endpoint: &Arc<Endpoint>, replica: &Arc<Shard>) -> impl Future<Output = ()> + use<> {
    let (endpoint, replica) = (Arc::clone(endpoint), Arc::clone(replica));
    async move {
        let config = &endpoint.config.metadata_config;
        if !config.send {
            return;
        }
        loop {
            endpoint.send_metadata(&replica, request_bytes_max()).await;
            sleep(config.send_interval.max(POLL_INTERVAL)).await;
        }
    }
}
