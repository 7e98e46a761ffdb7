//! Writes scraped samples, and buffers them while their shards have no leader. Their timestamps are fixed, so retries are idempotent.
//!
//! Scrapes that finish at about the same time share one write, because a write costs a log entry on every replica of every shard. Targets
//! still fail independently: a large scrape is written alone, each target has its own share of the memory, and a rejected batch is retried
//! scrape by scrape. A job that has much to write does so as a client of its own, so that other jobs and rules overtake it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use formats::columns::SampleColumns;
use futures::future::OptionFuture;
use storage::batch::ConflictPolicy;
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::quota::{Quota, TIMESTAMPED_WRITES_MAX, Unwritten};
use super::staging::{Staged, WRITE_WEIGHT, weight};
use crate::clock::Unconfirmed;
use crate::fairness::{Client, FairBudget, FairSemaphore, Lease};
use crate::ingest::origin::{Origin, Origins, Protocol};
use crate::ingest::raw_body::RawBody;
use crate::ingest::refusal_log::RefusalLog;
use crate::ingest::refusals::RefusalCause;
use crate::ingest::write_report::{WriteFailure, WriteReport};
use crate::ingest::writer::{WriteRules, Writer};
use crate::scrape::metrics::ScrapeMetrics;
use crate::system::mutex::Mutex;

/// How long scrapes are batched.
const BATCH_WINDOW: Duration = Duration::from_millis(400);
/// The same after a failed scrape. Not zero, because thousands of targets can be down at once.
const FAILURE_WINDOW: Duration = Duration::from_millis(10);
/// The memory of a task that holds one scrape while it waits.
const TASK_BYTES: usize = 6 << 10;
/// A write of this weight is large, and a job with this backlog shares no writes with other jobs.
const LARGE_WEIGHT: usize = WRITE_WEIGHT / 16;
/// The initial and the maximum backoff.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

const STOPPED: &str = "the node stopped before these samples were acknowledged";

/// Conflicts further apart than this count as unrelated.
const CONFLICT_GAP_MAX: Duration = Duration::from_secs(330);

/// What a write holds.
#[derive(Clone, Copy)]
enum Kind {
    /// The first value at a timestamp wins. A different one is no loss if it comes from the target's previous owner; see
    /// [`Outbox::record_conflicts`].
    Samples,
    /// If the target sets timestamps, a conflict is its own fault and is reported.
    Timestamped,
    /// A stale marker is never written before a newer sample.
    Markers,
}

impl Kind {
    fn rules(self) -> WriteRules {
        let conflicts = if matches!(self, Kind::Markers) { ConflictPolicy::OnlyNewest } else { ConflictPolicy::Reject };
        WriteRules { conflicts, reports_conflicts: matches!(self, Kind::Timestamped), may_be_ha_pair: false, has_linear_cost: false }
    }
}

/// Samples and their origin. Stale markers have none, because a rejected marker is not a loss.
type Part = (Arc<SampleColumns>, Option<Arc<Origin>>);

/// The write buffer of all scrape loops of a node.
pub struct Outbox {
    writer: Arc<Writer>,
    /// One limit for responses and buffered samples.
    budget: Arc<FairBudget>,
    metrics: Arc<ScrapeMetrics>,
    batch: Mutex<Batch>,
    /// Writes that are compared with stored samples. Shared fairly among clients, whose stale markers (`true`) wait separately.
    slow_writes: Arc<FairSemaphore<(Client, bool)>>,
    /// The number of writes that wait for a shard.
    retrying: AtomicUsize,
    /// The first and the last of the recent conflicts.
    conflicts: Mutex<Option<(Instant, Instant)>>,
    /// The tasks that hold scrapes.
    tasks: TaskTracker,
    /// Cancelled when a stopping node gives up on them.
    stopped: CancellationToken,
}

/// The samples of one scrape.
pub struct PendingScrape {
    pub origin: Arc<Origin>,
    pub quota: Arc<Quota>,
    /// Whether the target sets timestamps; see `OwnTimes`. Such a scrape is written alone, so that conflicts can be attributed to it.
    pub is_timestamped: bool,
    pub staged: Staged,
    /// Part of the target's share of the memory.
    pub held: Lease,
    /// Dropped when the scrape is written.
    pub written: Option<oneshot::Sender<()>>,
}

/// What a scrape holds until it is written.
type Kept = (Lease, Vec<Arc<Lease>>, Option<oneshot::Sender<()>>, Unwritten);

type Queued = (PendingScrape, Unwritten);

/// The batch that is being collected.
#[derive(Default)]
struct Batch {
    scrapes: Vec<Queued>,
    weight: usize,
    /// The duration of its timer, and a guard that cancels it when the batch is taken. Otherwise it would flush the next batch early.
    timer: Option<(Duration, DropGuard)>,
}

impl PendingScrape {
    fn columns(&self) -> impl Iterator<Item = &SampleColumns> {
        self.staged.samples.iter().chain(&self.staged.markers)
    }

    /// Reserves memory for the columns and `more` bytes. If that fails, only the generated series are kept, and the error has the number of
    /// dropped samples.
    fn hold(&mut self, more: usize) -> Result<(), (usize, String)> {
        let Err(refusal) = self.held.resize(more + self.columns().map(SampleColumns::bytes).sum::<usize>()) else { return Ok(()) };
        let count = |samples: &[SampleColumns]| samples.iter().map(SampleColumns::sample_count).sum::<usize>();
        let before = count(&self.staged.samples);
        self.staged.samples.truncate(1);
        self.staged.markers.clear();
        self.is_timestamped = false;
        if self.held.resize(self.columns().map(SampleColumns::bytes).sum()).is_err() {
            self.staged.samples.clear();
        }
        Err((before - count(&self.staged.samples), refusal.to_string()))
    }
}

/// All scrapes of a target share their origin.
fn target_id(origin: &Arc<Origin>) -> usize {
    Arc::as_ptr(origin).addr()
}

impl Outbox {
    pub fn new(writer: Arc<Writer>, budget: Arc<FairBudget>, metrics: Arc<ScrapeMetrics>) -> Outbox {
        let (tasks, stopped, retrying) = (TaskTracker::new(), CancellationToken::new(), AtomicUsize::new(0));
        let slow_writes = FairSemaphore::new(2 * TIMESTAMPED_WRITES_MAX, usize::MAX);
        Outbox { writer, budget, metrics, batch: Mutex::default(), slow_writes, retrying, conflicts: Mutex::default(), tasks, stopped }
    }

    pub fn budget(&self) -> &Arc<FairBudget> {
        &self.budget
    }

    /// Whether samples are waiting for a shard and using up the memory for scrapes.
    pub fn is_backed_up(&self) -> bool {
        self.retrying.load(Ordering::Relaxed) > 0
    }

    /// Queues a scrape for the next batch, which is retried until it succeeds.
    pub fn send(self: &Arc<Self>, pending: PendingScrape) {
        self.enqueue(pending, BATCH_WINDOW);
    }

    /// Like [`Self::send`], with a shorter delay. For a failed scrape, whose stale markers the next scrape waits for.
    pub fn send_soon(self: &Arc<Self>, pending: PendingScrape) {
        self.enqueue(pending, FAILURE_WINDOW);
    }

    /// Buffers a scrape until the cluster has confirmed the clock of its timestamp. Returns false if it is lost, which is recorded.
    pub async fn hold_until_confirmed(&self, pending: &mut PendingScrape, reading: Unconfirmed) -> bool {
        self.hold(pending, TASK_BYTES);
        if pending.columns().next().is_none() {
            return false;
        }
        self.retrying.fetch_add(1, Ordering::Relaxed);
        let _task = self.tasks.token();
        let confirmed = self.stopped.run_until_cancelled(reading.confirm()).await;
        self.retrying.fetch_sub(1, Ordering::Relaxed);
        let samples = pending.staged.samples.iter().map(SampleColumns::sample_count).sum::<usize>();
        match confirmed {
            Some(Ok(())) => return true,
            Some(Err(wrong)) => {
                let cause = if wrong.ahead_ms > 0 { RefusalCause::TooFarInFuture } else { RefusalCause::TooOld };
                self.refusals().record_samples(&pending.origin, cause, samples as u64, &wrong.to_string());
            }
            None => self.lose(&pending.origin, RefusalCause::Aborted, samples, STOPPED),
        }
        false
    }

    /// [`PendingScrape::hold`], which records what is lost.
    fn hold(&self, pending: &mut PendingScrape, more: usize) {
        let unstaged = pending.staged.lost.take().map(|(samples, refusal)| (samples, refusal.to_string()));
        for (samples, reason) in unstaged.into_iter().chain(pending.hold(more).err()) {
            self.lose(&pending.origin, RefusalCause::TooLarge, samples, &reason);
        }
    }

    fn enqueue(self: &Arc<Self>, mut pending: PendingScrape, pause: Duration) {
        let more = if pending.is_timestamped { TASK_BYTES } else { 0 };
        self.hold(&mut pending, more);
        if pending.columns().next().is_none() {
            return;
        }
        let (outbox, own_weight) = (Arc::clone(self), pending.columns().map(weight).sum::<usize>());
        let unwritten = pending.quota.add_to_backlog(own_weight);
        if own_weight >= WRITE_WEIGHT || pending.is_timestamped {
            self.tasks.spawn(async move { outbox.deliver_alone((pending, unwritten)).await });
            return;
        }
        let mut batch = self.batch.lock();
        batch.weight += own_weight;
        batch.scrapes.push((pending, unwritten));
        if batch.weight >= WRITE_WEIGHT {
            drop(batch);
            self.flush();
        } else if batch.timer.as_ref().is_none_or(|(running, _)| pause < *running) {
            let taken = CancellationToken::new();
            batch.timer = Some((pause, taken.clone().drop_guard()));
            self.tasks.spawn(async move {
                if tokio::time::timeout(pause, taken.cancelled()).await.is_err() {
                    outbox.flush();
                }
            });
        }
    }

    /// Writes all scrapes that wait. Those that are not written within `limit` are recorded as lost.
    pub async fn close(self: &Arc<Self>, limit: Duration) {
        self.flush();
        self.tasks.close();
        let _ = tokio::time::timeout(limit, self.tasks.wait()).await;
        self.stopped.cancel();
        self.tasks.wait().await;
    }

    /// Starts to write the current batch.
    fn flush(self: &Arc<Self>) {
        let scrapes = std::mem::take(&mut *self.batch.lock()).scrapes;
        let mut by_job: HashMap<Option<u64>, (_, Vec<Queued>)> = HashMap::new();
        for scrape in scrapes {
            let job = scrape.0.quota.with_backlog(LARGE_WEIGHT);
            by_job.entry(job.as_ref().map(|job| job.id)).or_insert((job, Vec::new())).1.push(scrape);
        }
        for (job, scrapes) in by_job.into_values() {
            let outbox = Arc::clone(self);
            self.tasks.spawn(async move { outbox.deliver_together(scrapes, job.as_deref()).await });
        }
    }

    /// Here and below, `job` is `None` for a write that light jobs share.
    async fn deliver_together(&self, scrapes: Vec<Queued>, job: Option<&Quota>) {
        let (samples, markers, _held) = Self::open(scrapes);
        // Writing samples again is harmless.
        let reports = match self.write(&samples, Kind::Samples, job).await {
            Ok(report) => vec![report],
            Err(_) => self.write_each(&samples, Kind::Samples, job).await,
        };
        if self.write(&markers, Kind::Markers, job).await.is_err() {
            self.write_each(&markers, Kind::Markers, job).await;
        }
        self.record_conflicts(&samples, &reports).await;
    }

    /// Records the conflicts in `reports` if two targets write the same series, but not if two nodes did the same scrape. In that case the
    /// generated series `scrape_duration_seconds` conflicts too, which is detected by writing the generated series again.
    async fn record_conflicts(&self, samples: &[Part], reports: &[WriteReport]) {
        let Some(first) = reports.iter().find(|report| report.unreported_conflicts > 0) else { return };
        let generated = samples.iter().filter(|(columns, _)| columns.is_exempt_from_limits(0));
        let generated: Vec<Part> = generated.map(|(columns, _)| (Arc::clone(columns), None)).collect();
        if self.try_write(&generated, Kind::Samples, None).await.is_ok_and(|again| again.unreported_conflicts == 0)
            && self.conflicts_persist()
        {
            let origin = Origin::new(Protocol::Scrape, Client::Node, "targets that share a series".to_owned());
            let conflicts = reports.iter().map(|report| report.unreported_conflicts).sum();
            self.refusals().record_samples(
                &origin,
                RefusalCause::Conflict,
                conflicts,
                first.outcome.first_problem.as_deref().unwrap_or(""),
            );
        }
    }

    /// Notes a conflict, and returns whether conflicts have lasted longer than a handover, during which they are expected.
    fn conflicts_persist(&self) -> bool {
        let (now, mut recent) = (Instant::now(), self.conflicts.lock());
        let first = recent.filter(|(_, last)| now - *last < CONFLICT_GAP_MAX).map_or(now, |(first, _)| first);
        *recent = Some((first, now));
        now - first > BACKOFF_MAX
    }

    async fn deliver_alone(&self, scrape: Queued) {
        let quota = Arc::clone(&scrape.0.quota);
        let (kind, job) = (if scrape.0.is_timestamped { Kind::Timestamped } else { Kind::Samples }, Some(&*quota));
        let (samples, markers, _held) = Self::open(vec![scrape]);
        let (generated, exposed) = samples.split_at(samples.len().min(1));
        self.write_each(generated, Kind::Samples, None).await;
        let reports = self.write_each(exposed, kind, job).await;
        self.write_each(&markers, Kind::Markers, job).await;
        self.record_conflicts(generated, &reports).await;
    }

    /// Splits scrapes into samples, stale markers and leases.
    fn open(scrapes: Vec<Queued>) -> (Vec<Part>, Vec<Part>, Vec<Kept>) {
        let (mut samples, mut markers, mut held) = (Vec::new(), Vec::new(), Vec::new());
        for (pending, unwritten) in scrapes {
            samples.extend(pending.staged.samples.into_iter().map(|columns| (Arc::new(columns), Some(Arc::clone(&pending.origin)))));
            markers.extend(pending.staged.markers.into_iter().map(|columns| (Arc::new(columns), None)));
            held.push((pending.held, pending.staged.leases, pending.written, unwritten));
        }
        (samples, markers, held)
    }

    /// Returns the reports of the writes that have succeeded.
    async fn write_each(&self, columns: &[Part], kind: Kind, job: Option<&Quota>) -> Vec<WriteReport> {
        let mut reports = Vec::new();
        for one in columns.chunks(1) {
            match (self.write(one, kind, job).await, &one[0]) {
                // The writer has recorded it.
                (Err(WriteFailure::Decode(_)), _) => self.metrics.scrapes_lost.add(1),
                (Err(error), (columns, Some(origin))) => {
                    self.lose(origin, RefusalCause::Aborted, columns.sample_count(), &error.to_string())
                }
                (written, _) => reports.extend(written),
            }
        }
        reports
    }

    /// Retries a write until its shards are available. Fails if it is rejected.
    async fn write(&self, columns: &[Part], kind: Kind, job: Option<&Quota>) -> Result<WriteReport, WriteFailure> {
        let mut written = self.try_write(columns, kind, job).await;
        if !matches!(written, Err(WriteFailure::Unavailable(_))) {
            return written;
        }
        self.retrying.fetch_add(1, Ordering::Relaxed);
        let mut pause = BACKOFF_MIN;
        while matches!(written, Err(WriteFailure::Unavailable(_))) {
            // With jitter.
            let _ = tokio::time::timeout(pause.mul_f64(rand::random_range(0.5..1.0)), self.stopped.cancelled()).await;
            pause = (pause * 2).min(BACKOFF_MAX);
            written = self.try_write(columns, kind, job).await;
        }
        self.retrying.fetch_sub(1, Ordering::Relaxed);
        written
    }

    async fn try_write(&self, columns: &[Part], kind: Kind, job: Option<&Quota>) -> Result<WriteReport, WriteFailure> {
        if columns.is_empty() {
            return Ok(WriteReport::default());
        }
        let client = job.map_or(Client::Node, |job| Client::Job(job.id));
        let (mut origins, mut series) = (Origins::of(client.clone()), 0);
        for (columns, origin) in columns {
            origin.iter().for_each(|origin| origins.push(origin, series));
            series += columns.series_count();
        }
        let (bytes, columns) = (columns.iter().map(|(columns, _)| weight(columns)).sum(), columns.to_vec());
        let parse = move |body: Bytes, into: &mut SampleColumns| {
            columns.iter().try_for_each(|(columns, _)| into.append(columns))?;
            Ok(body)
        };
        let target = origins.all().first().map_or(0, target_id);
        let writing = async {
            let _of_job = match (kind, job) {
                (Kind::Timestamped, Some(job)) => (Some(job.timestamped_writes.acquire(target).await), None),
                (_, Some(job)) if bytes >= LARGE_WEIGHT => (None, Some(job.large_writes.acquire().await)),
                _ => (None, None),
            };
            let _of_cluster = OptionFuture::from(job.map(|job| job.write_in_cluster(!matches!(kind, Kind::Samples)))).await;
            let _of_node = match kind {
                Kind::Samples => None,
                _ => Some(self.slow_writes.acquire((client, matches!(kind, Kind::Markers))).await),
            };
            // Boxed, so that a scrape that waits is small.
            Box::pin(self.writer.write(origins, RawBody::staged(bytes), kind.rules(), parse)).await
        };
        self.stopped.run_until_cancelled(writing).await.unwrap_or_else(|| Err(WriteFailure::Internal(STOPPED.to_owned())))
    }

    pub fn refusals(&self) -> &RefusalLog {
        self.writer.refusals()
    }

    /// Records a scrape that was dropped or could not be written. `samples` is 0 if they were not counted.
    pub fn lose(&self, origin: &Origin, cause: RefusalCause, samples: usize, reason: &str) {
        self.metrics.scrapes_lost.add(1);
        match samples {
            0 => self.refusals().record_request(origin, cause, reason),
            _ => self.refusals().record_samples(origin, cause, samples as u64, reason),
        }
    }
}
