//! Writes what was scraped, and keeps it while its shards have no leader. The times of samples are fixed, so writing them again is harmless.
//!
//! What many targets answer within a moment is one write: each write costs every shard an entry of its log, on all replicas, which is more than
//! what a scrape costs otherwise. Targets still fail apart: a large scrape is written by itself, each target waits within its own share of the
//! memory, and when a joint write is refused its parts are written one by one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use formats::columns::SampleColumns;
use parking_lot::Mutex;
use raft::RateLimitedLog;
use storage::batch::ConflictPolicy;

use super::staging::{WRITE_WEIGHT, weight};
use crate::fairness::{Client, FairBudget, Lease};
use crate::ingest::refusals::Tolerance;
use crate::ingest::write_report::WriteFailure;
use crate::ingest::writer::{WriteRules, Writer};
use crate::scrape::metrics::ScrapeMetrics;

/// For so long scrapes are gathered into one write.
const GATHERED: Duration = Duration::from_millis(400);
/// The pause behind the first attempt that failed, and the longest one.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The first value of a time stays; what cannot be stored is left out.
const SAMPLES: WriteRules = WriteRules { tolerance: Tolerance::LabelsAndBounds, conflicts: ConflictPolicy::Reject, has_pairs: false };
/// Never within a series that goes on.
const MARKERS: WriteRules = WriteRules { tolerance: Tolerance::LabelsAndBounds, conflicts: ConflictPolicy::OnlyNewest, has_pairs: false };

/// One a node.
pub struct Outbox {
    writer: Arc<Writer>,
    /// Bounds what targets answer and what waits here, together.
    budget: Arc<FairBudget>,
    metrics: Arc<ScrapeMetrics>,
    complaints: RateLimitedLog,
    gathered: Mutex<Gathered>,
    /// Writes that wait for a shard.
    retrying: AtomicUsize,
}

/// What one scrape of one target has to write.
pub struct Parcel {
    /// The scraper's own series come first.
    pub samples: Vec<SampleColumns>,
    /// They are written behind the samples, for these tell which series go on: an old marker that came first would cut one of them.
    pub markers: Vec<SampleColumns>,
    /// Of the target's share.
    pub held: Lease,
}

/// Parcels that wait for others.
#[derive(Default)]
struct Gathered {
    parcels: Vec<Parcel>,
    weight: usize,
}

impl Parcel {
    fn columns(&self) -> impl Iterator<Item = &SampleColumns> {
        self.samples.iter().chain(&self.markers)
    }

    /// Holds memory for what it has, and for `more` bytes. Where there is no room, only the scraper's own series stay.
    fn hold(&mut self, more: usize) -> Result<(), String> {
        let Err(refusal) = self.held.resize(more + self.columns().map(SampleColumns::bytes).sum::<usize>()) else { return Ok(()) };
        self.samples.truncate(1);
        self.markers.clear();
        if self.held.resize(self.columns().map(SampleColumns::bytes).sum()).is_err() {
            self.samples.clear();
        }
        Err(refusal.to_string())
    }
}

impl Outbox {
    pub fn new(writer: Arc<Writer>, budget: Arc<FairBudget>, metrics: Arc<ScrapeMetrics>) -> Outbox {
        Outbox { writer, budget, metrics, complaints: RateLimitedLog::default(), gathered: Mutex::default(), retrying: AtomicUsize::new(0) }
    }

    pub fn budget(&self) -> &Arc<FairBudget> {
        &self.budget
    }

    /// Whether samples wait for a shard, and so fill the memory of scrapes.
    pub fn is_backed_up(&self) -> bool {
        self.retrying.load(Ordering::Relaxed) > 0
    }

    /// Writes a parcel soon, and keeps it until that succeeds. Does not wait for it.
    pub fn send(self: &Arc<Self>, parcel: Parcel) {
        self.gather(parcel, GATHERED);
    }

    /// The same at once, for a scrape that has failed: the next one may begin right behind it, and its samples would overtake the markers, which
    /// are then refused.
    pub fn send_now(self: &Arc<Self>, parcel: Parcel) {
        self.gather(parcel, Duration::ZERO);
    }

    fn gather(self: &Arc<Self>, mut parcel: Parcel, pause: Duration) {
        if let Err(cause) = parcel.hold(0) {
            self.lose(&cause);
        }
        let (outbox, own_weight) = (Arc::clone(self), parcel.columns().map(weight).sum::<usize>());
        if own_weight >= WRITE_WEIGHT {
            tokio::spawn(async move { outbox.deliver_alone(parcel).await });
            return;
        }
        let mut gathered = self.gathered.lock();
        gathered.weight += own_weight;
        gathered.parcels.push(parcel);
        if gathered.weight >= WRITE_WEIGHT || pause.is_zero() {
            let parcels = std::mem::take(&mut *gathered).parcels;
            tokio::spawn(async move { outbox.deliver_together(parcels).await });
        } else if gathered.parcels.len() == 1 {
            tokio::spawn(async move {
                tokio::time::sleep(pause).await;
                outbox.flush().await;
            });
        }
    }

    /// Writes what has been gathered.
    pub async fn flush(&self) {
        let parcels = std::mem::take(&mut *self.gathered.lock()).parcels;
        self.deliver_together(parcels).await;
    }

    async fn deliver_together(&self, parcels: Vec<Parcel>) {
        let (samples, markers, _held) = self.open(parcels);
        for (columns, rules) in [(samples, SAMPLES), (markers, MARKERS)] {
            if self.write(&columns, rules).await.is_err() {
                // What was written already is harmless to write again.
                self.write_each(&columns, rules).await;
            }
        }
    }

    async fn deliver_alone(&self, parcel: Parcel) {
        let (samples, markers, _held) = self.open(vec![parcel]);
        self.write_each(&samples, SAMPLES).await;
        self.write_each(&markers, MARKERS).await;
    }

    /// The samples, markers and leases of parcels.
    fn open(&self, parcels: Vec<Parcel>) -> (Vec<Arc<SampleColumns>>, Vec<Arc<SampleColumns>>, Vec<Lease>) {
        let (mut samples, mut markers, mut held) = (Vec::new(), Vec::new(), Vec::new());
        for mut parcel in parcels {
            // While it waits, its target may go on to other series, and then the labels are kept for this parcel alone.
            if self.is_backed_up()
                && let Err(cause) = parcel.hold(parcel.columns().map(SampleColumns::kept_bytes).max().unwrap_or(0))
            {
                self.lose(&cause);
            }
            samples.extend(parcel.samples.into_iter().map(Arc::new));
            markers.extend(parcel.markers.into_iter().map(Arc::new));
            held.push(parcel.held);
        }
        (samples, markers, held)
    }

    async fn write_each(&self, columns: &[Arc<SampleColumns>], rules: WriteRules) {
        for one in columns.chunks(1) {
            if let Err(error) = self.write(one, rules).await {
                self.lose(&error.to_string());
            }
        }
    }

    /// One write, which is tried until shards answer. Errs when it is refused for good.
    async fn write(&self, columns: &[Arc<SampleColumns>], rules: WriteRules) -> Result<(), WriteFailure> {
        let mut written = self.try_write(columns, rules).await;
        if !matches!(written, Err(WriteFailure::Unavailable(_))) {
            return written;
        }
        self.retrying.fetch_add(1, Ordering::Relaxed);
        let mut pause = PAUSE_MIN;
        while matches!(written, Err(WriteFailure::Unavailable(_))) {
            // Not all at once.
            tokio::time::sleep(pause.mul_f64(rand::random_range(0.5..1.0))).await;
            pause = (pause * 2).min(PAUSE_MAX);
            written = self.try_write(columns, rules).await;
        }
        self.retrying.fetch_sub(1, Ordering::Relaxed);
        written
    }

    async fn try_write(&self, columns: &[Arc<SampleColumns>], rules: WriteRules) -> Result<(), WriteFailure> {
        if columns.is_empty() {
            return Ok(());
        }
        let (bytes, columns) = (columns.iter().map(|columns| weight(columns)).sum(), columns.to_vec());
        let parse = move |body: Bytes, into: &mut SampleColumns| {
            columns.iter().try_for_each(|columns| into.append(columns))?;
            Ok(body)
        };
        self.writer.write(&Client::Node, Bytes::new(), Some(bytes), rules, parse).await.map(drop)
    }

    /// Counts a scrape whose samples are not kept.
    pub fn lose(&self, cause: &str) {
        self.metrics.scrapes_lost.add(1);
        if self.complaints.is_due() {
            tracing::warn!(cause, "samples of a scrape are lost");
        }
    }
}
