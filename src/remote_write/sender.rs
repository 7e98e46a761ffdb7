//! Sends one shard to one store, while this node owns their checkpoint.
//!
//! Ownership does not follow the shard's leader: every replica has the committed log, and a new leader's may begin too late. The owner renews
//! its lease by writing the checkpoint, and releases it when it stops. Another replica takes it when it stands still while entries wait.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::future::join_all;
use raft::meta::kv::Expect;
use raft::{Node, ShardId, group_of};
use storage::Shard;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::checkpoint::{Checkpoint, Position};
use super::entries::{EntryReader, Relabeling};
use super::store::{Request, Store};
use crate::meta_store::StoreError;
use crate::query::shards::ordered::OrderedCursor;
use crate::self_metrics::SelfMetrics;
use crate::system::blocking::spawn_blocking;

/// Between two looks at a log that had little to send, or at a checkpoint of another node.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
const LEASE: Duration = Duration::from_secs(10);
/// A replica whose log does not reach back to the checkpoint waits this long for one whose log does.
const LEASE_WITHOUT_LOG: Duration = Duration::from_secs(30);
/// Prometheus and Mimir refuse what is an hour older than their newest sample. So while a backlog is sent, a round spans at most so many
/// milliseconds, and no shard begins one further ahead of another.
const LEAD_MS_MAX: i64 = 600_000;
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);

/// See the module's documentation.
pub struct Sender {
    pub node: Arc<Node>,
    pub metrics: Arc<SelfMetrics>,
    pub store: Arc<Store>,
    pub relabeling: Relabeling,
    pub shard: ShardId,
    /// A store without a checkpoint gets what was stored after this entry.
    pub start: u64,
    /// Requests under way are finished and committed first.
    pub stop: CancellationToken,
}

/// The checkpoint in the hands of its owner.
struct Lease {
    key: String,
    checkpoint: Checkpoint,
    expect: Expect,
    /// When the last successful write began.
    renewed: Instant,
}

impl Sender {
    /// Runs until it is told to stop.
    pub async fn run(self) {
        while let Some(mut lease) = self.stop.run_until_cancelled(self.acquire()).await {
            if let Err(error) = self.send_log(&mut lease).await {
                tracing::info!(store = self.store.name, shard = self.shard, reason = %error, "remote write: this node stops sending");
            }
            lease.checkpoint.owner = None;
            // If that fails, the lease runs out.
            let _ = lease.checkpoint.write(&self.node, &lease.key, lease.expect).await;
            self.pause(RENEW_INTERVAL).await;
        }
    }

    /// Returns when this node owns the checkpoint.
    async fn acquire(&self) -> Lease {
        let key = Checkpoint::key(&self.store.name, self.shard);
        let (mut seen, mut since) = (Expect::Absent, Instant::now());
        loop {
            let (found, expect) = Checkpoint::read(&self.node.meta(), &key);
            let log_start = self.node.replica(self.shard).map(|replica| self.log_start(&replica));
            let sent = Position::after(self.start.max(log_start.unwrap_or(0)));
            let checkpoint = found.unwrap_or(Checkpoint { sent, ..Checkpoint::default() });
            if expect != seen || checkpoint.sent.index == self.applied() || !self.node.hears_majority() {
                (seen, since) = (expect, Instant::now());
            }
            let wait = match checkpoint.owner {
                _ if log_start > Some(checkpoint.sent.index) => LEASE_WITHOUT_LOG,
                Some(owner) if owner != self.node.id() => LEASE,
                // Leaders are spread over the nodes, and so the work is.
                None if !self.node.leads(self.shard) => POLL_INTERVAL * 2,
                _ => Duration::ZERO,
            };
            if log_start.is_some()
                && since.elapsed() >= wait
                && let Some(lease) = self.claim(&key, checkpoint, expect).await
            {
                return lease;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn claim(&self, key: &str, mut checkpoint: Checkpoint, expect: Expect) -> Option<Lease> {
        let renewed = Instant::now();
        self.node.barrier(self.shard, renewed + BARRIER_TIMEOUT).await.ok()?;
        // Only in a cluster that was restored from copies can a checkpoint lie beyond the log.
        let end = Position::after(self.node.applied(group_of(self.shard))?);
        checkpoint.sent = checkpoint.sent.min(end);
        checkpoint.backlog_ms.take_if(|_| checkpoint.sent == end);
        checkpoint.round.take_if(|round| round.end > end);
        checkpoint.owner = Some(self.node.id());
        let expect = checkpoint.write(&self.node, key, expect).await.ok()?;
        Some(Lease { key: key.to_owned(), checkpoint, expect, renewed })
    }

    /// Errors when this node cannot go on: it has lost the checkpoint, its replica, or that part of the log.
    async fn send_log(&self, lease: &mut Lease) -> anyhow::Result<()> {
        let replica = self.node.replica(self.shard).context("it has no replica")?;
        if self.log_start(&replica) > lease.checkpoint.sent.index {
            self.send_by_time(lease, &replica).await?;
        }
        let mut reader = EntryReader::new(Arc::clone(&replica), self.relabeling.clone(), lease.checkpoint.sent);
        let mut metadata_due = Instant::now();
        let (mut reached_ms, mut abandoned) = (lease.checkpoint.backlog_ms.unwrap_or(i64::MIN), Vec::new());
        while !self.stop.is_cancelled() {
            ensure!(self.node.replica(self.shard).is_some_and(|now| Arc::ptr_eq(&now, &replica)), "its replica is gone");
            let unfinished = lease.checkpoint.round.as_ref().map(|round| round.end);
            let applied = self.applied();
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
            let plan = || reader.plan(self.store.requests_for(reader.queued()), self.store.request_samples(), reached_ms + LEAD_MS_MAX);
            let round = lease.checkpoint.round.clone().unwrap_or_else(plan);
            if round.end > lease.checkpoint.sent {
                let (requests, end) = (reader.take(&round).into_iter().map(Request::new).collect(), round.end);
                lease.checkpoint.round = Some(round);
                self.deliver(lease, requests).await?;
                (lease.checkpoint.sent, lease.checkpoint.round) = (end, None);
                let next_ms = reader.next_ms().max(lease.checkpoint.backlog_ms);
                lease.checkpoint.backlog_ms = next_ms.filter(|_| end.index < self.applied());
                self.commit(lease).await?;
            }
            let metadata = &self.store.config.metadata_config;
            if metadata.send && Instant::now() >= metadata_due {
                self.renewing(lease, self.stop.run_until_cancelled(self.store.send_metadata(&replica.metadata(None)))).await?;
                metadata_due = Instant::now() + metadata.send_interval;
            }
            // Else a store would get many requests with a few samples each.
            if is_caught_up && reader.queued() == 0 {
                self.pause(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Returns when no other shard's backlog is much older than this time. `abandoned` collects versions of checkpoints that nobody renews.
    async fn wait_for_other_shards(&self, time_ms: i64, abandoned: &mut Vec<Expect>) {
        for shard in (0..self.node.shard_map().shard_count()).filter(|shard| *shard != self.shard) {
            let key = Checkpoint::key(&self.store.name, shard);
            while let (Some(Checkpoint { backlog_ms: Some(backlog_ms), .. }), version) = Checkpoint::read(&self.node.meta(), &key)
                && backlog_ms + LEAD_MS_MAX < time_ms
                && !abandoned.contains(&version)
                && !self.stop.is_cancelled()
            {
                let changed = async { self.node.watch_meta().wait_for(|meta| Checkpoint::read(meta, &key).1 != version).await.is_ok() };
                if !matches!(timeout_at(Instant::now() + 2 * LEASE, self.stop.run_until_cancelled(changed)).await, Ok(Some(true))) {
                    abandoned.push(version);
                }
            }
        }
    }

    /// Reads at least one more entry.
    async fn read(&self, mut reader: EntryReader) -> anyhow::Result<EntryReader> {
        let (node, shard) = (Arc::clone(&self.node), self.shard);
        let reading = spawn_blocking(move || {
            let entries = node.applied_entries(shard, reader.position().index)?;
            ensure!(!entries.is_empty(), "its log does not reach back to the checkpoint");
            reader.read(&entries).map(|()| reader)
        });
        reading.await?
    }

    /// The last resort, when no log reaches back to the checkpoint: sends all samples from the oldest time that was written since.
    async fn send_by_time(&self, lease: &mut Lease, replica: &Arc<Shard>) -> anyhow::Result<()> {
        let upto = self.applied();
        (lease.checkpoint.round, lease.checkpoint.backlog_ms) = (None, None);
        if let Some(start_ms) = replica.oldest_stored_after(lease.checkpoint.sent.index) {
            let (store, shard) = (&self.store.name, self.shard);
            tracing::warn!(store, shard, start_ms, "remote write: the log is too short; samples from this time on are sent, some again");
            let (replica, metrics, relabeling) = (Arc::clone(replica), Arc::clone(&self.metrics), self.relabeling.clone());
            let ((sender, mut requests), samples_max) = (tokio::sync::mpsc::channel(1), self.store.request_samples());
            let reading = spawn_blocking(move || -> anyhow::Result<()> {
                let (mut cursor, mut samples) = (OrderedCursor::open(&replica, &[Vec::new()], start_ms, i64::MAX, metrics)?, Vec::new());
                while let Some(series) = cursor.next()? {
                    for sample in relabeling.samples_of(series) {
                        samples.push(sample);
                        if samples.len() == samples_max {
                            sender.blocking_send(Request::new(std::mem::take(&mut samples)))?;
                        }
                    }
                }
                Ok(sender.blocking_send(Request::new(samples))?)
            });
            while let Some(request) = self.renewing(lease, requests.recv()).await? {
                self.deliver(lease, vec![request]).await?;
            }
            reading.await??;
        }
        lease.checkpoint.sent = lease.checkpoint.sent.max(Position::after(upto));
        self.commit(lease).await
    }

    /// Sends requests concurrently, and retries them until all are done. Which ones are is noted in the checkpoint's round.
    async fn deliver(&self, lease: &mut Lease, mut requests: Vec<Request>) -> anyhow::Result<()> {
        while let Some(backoff) = requests.iter().filter(|request| !request.is_done()).map(|request| request.backoff).max() {
            if !backoff.is_zero() {
                self.renewing(lease, self.pause(backoff)).await?;
            }
            ensure!(!self.stop.is_cancelled(), "it shuts down or reloads");
            // After a silence, another node may own the checkpoint.
            if lease.renewed.elapsed() > LEASE / 2 {
                self.commit(lease).await?;
            }
            self.renewing(lease, join_all(requests.iter_mut().map(|request| self.store.send(request)))).await?;
            if let Some(round) = &mut lease.checkpoint.round {
                round.done = requests.iter().map(Request::is_done).collect();
            }
        }
        Ok(())
    }

    /// Waits for some work, and renews the lease meanwhile.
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

    /// Writes the checkpoint, however long the meta group has no majority: what was sent must not be forgotten.
    async fn commit(&self, lease: &mut Lease) -> anyhow::Result<()> {
        loop {
            let begun = Instant::now();
            match lease.checkpoint.write(&self.node, &lease.key, lease.expect).await {
                Ok(expect) => {
                    (lease.expect, lease.renewed) = (expect, begun);
                    return Ok(());
                }
                // An attempt without an answer may have been committed.
                Err(StoreError::Conflict(_)) if self.node.meta_barrier(Instant::now() + BARRIER_TIMEOUT).await.is_ok() => {
                    let (found, expect) = Checkpoint::read(&self.node.meta(), &lease.key);
                    ensure!(found.is_some_and(|found| found.owner == Some(self.node.id())), "another node has taken over");
                    lease.expect = expect;
                }
                Err(error) => {
                    ensure!(!self.stop.is_cancelled() || self.node.hears_majority(), "{error}");
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// The entries after this one can be read here.
    fn log_start(&self, replica: &Shard) -> u64 {
        self.node.purged(group_of(self.shard)).unwrap_or(0).max(replica.journal_purged())
    }

    fn applied(&self) -> u64 {
        self.node.applied(group_of(self.shard)).unwrap_or(0)
    }

    async fn pause(&self, time: Duration) {
        self.stop.run_until_cancelled(sleep(time)).await;
    }
}
