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
use storage::batch::ConflictPolicy;
use tokio::sync::oneshot;

use super::staging::{WRITE_WEIGHT, weight};
use crate::fairness::{FairBudget, Lease};
use crate::ingest::origin::{Origin, Origins};
use crate::ingest::refusal_log::RefusalLog;
use crate::ingest::refusals::RefusalCause;
use crate::ingest::write_report::WriteFailure;
use crate::ingest::writer::{WriteRules, Writer};
use crate::scrape::metrics::ScrapeMetrics;

/// For so long scrapes are gathered into one write.
const GATHERED: Duration = Duration::from_millis(400);
/// The pause behind the first attempt that failed, and the longest one.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The first value of a time stays. Another one comes from the node that had the target before, and is no loss.
const SAMPLES: WriteRules = WriteRules { conflicts: ConflictPolicy::Reject, reports_conflicts: false, has_pairs: false };
/// Where the target gives the times, another value at a known time is its own.
const TIMESTAMPED: WriteRules = WriteRules { reports_conflicts: true, ..SAMPLES };
/// Never within a series that goes on.
const MARKERS: WriteRules = WriteRules { conflicts: ConflictPolicy::OnlyNewest, ..SAMPLES };

/// Columns, and whose they are; nobody's for stale markers, which are no loss when they are refused.
type Part = (Arc<SampleColumns>, Option<Arc<Origin>>);

/// One a node.
pub struct Outbox {
    writer: Arc<Writer>,
    /// Bounds what targets answer and what waits here, together.
    budget: Arc<FairBudget>,
    metrics: Arc<ScrapeMetrics>,
    gathered: Mutex<Gathered>,
    /// Writes that wait for a shard.
    retrying: AtomicUsize,
}

/// What one scrape of one target has to write.
pub struct Parcel {
    pub origin: Arc<Origin>,
    /// Whether the target gave the times of samples. Such a scrape is written by itself, for shards do not tell whose samples conflict.
    pub has_timestamps: bool,
    /// The scraper's own series come first.
    pub samples: Vec<SampleColumns>,
    /// They are written behind the samples, for these tell which series go on: an old marker that came first would cut one of them.
    pub markers: Vec<SampleColumns>,
    /// Of the target's share.
    pub held: Lease,
    /// Dropped when the parcel is written.
    pub written: Option<oneshot::Sender<()>>,
}

/// What a parcel keeps until it is written.
type Kept = (Lease, Option<oneshot::Sender<()>>);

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

    /// Holds memory for what it has, and for `more` bytes. Where there is no room, only the scraper's own series stay; the error
    /// has the number of samples that are lost.
    fn hold(&mut self, more: usize) -> Result<(), (usize, String)> {
        let Err(refusal) = self.held.resize(more + self.columns().map(SampleColumns::bytes).sum::<usize>()) else { return Ok(()) };
        let count = |samples: &[SampleColumns]| samples.iter().map(SampleColumns::sample_count).sum::<usize>();
        let before = count(&self.samples);
        self.samples.truncate(1);
        self.markers.clear();
        if self.held.resize(self.columns().map(SampleColumns::bytes).sum()).is_err() {
            self.samples.clear();
        }
        Err((before - count(&self.samples), refusal.to_string()))
    }
}

impl Outbox {
    pub fn new(writer: Arc<Writer>, budget: Arc<FairBudget>, metrics: Arc<ScrapeMetrics>) -> Outbox {
        Outbox { writer, budget, metrics, gathered: Mutex::default(), retrying: AtomicUsize::new(0) }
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

    /// The same at once, for a scrape that has failed: the next one may begin right behind it, and waits for its markers.
    pub fn send_now(self: &Arc<Self>, parcel: Parcel) {
        self.gather(parcel, Duration::ZERO);
    }

    fn gather(self: &Arc<Self>, mut parcel: Parcel, pause: Duration) {
        if let Err((samples, reason)) = parcel.hold(0) {
            self.lose(&parcel.origin, samples, &reason);
        }
        let (outbox, own_weight) = (Arc::clone(self), parcel.columns().map(weight).sum::<usize>());
        if own_weight >= WRITE_WEIGHT || parcel.has_timestamps {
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
        let rules = if parcel.has_timestamps { TIMESTAMPED } else { SAMPLES };
        let (samples, markers, _held) = self.open(vec![parcel]);
        let (own, exposed) = samples.split_at(samples.len().min(1));
        self.write_each(own, SAMPLES).await;
        self.write_each(exposed, rules).await;
        self.write_each(&markers, MARKERS).await;
    }

    /// The samples, markers and leases of parcels.
    fn open(&self, parcels: Vec<Parcel>) -> (Vec<Part>, Vec<Part>, Vec<Kept>) {
        let (mut samples, mut markers, mut held) = (Vec::new(), Vec::new(), Vec::new());
        for mut parcel in parcels {
            // While it waits, its target may go on to other series, and then the labels are kept for this parcel alone.
            if self.is_backed_up()
                && let Err((samples, reason)) = parcel.hold(parcel.columns().map(SampleColumns::kept_bytes).max().unwrap_or(0))
            {
                self.lose(&parcel.origin, samples, &reason);
            }
            samples.extend(parcel.samples.into_iter().map(|columns| (Arc::new(columns), Some(Arc::clone(&parcel.origin)))));
            markers.extend(parcel.markers.into_iter().map(|columns| (Arc::new(columns), None)));
            held.push((parcel.held, parcel.written));
        }
        (samples, markers, held)
    }

    async fn write_each(&self, columns: &[Part], rules: WriteRules) {
        for one in columns.chunks(1) {
            match (self.write(one, rules).await, &one[0]) {
                // The writer has recorded it.
                (Err(WriteFailure::Decode(_)), _) => self.metrics.scrapes_lost.add(1),
                (Err(error), (columns, Some(origin))) => self.lose(origin, columns.sample_count(), &error.to_string()),
                _ => {}
            }
        }
    }

    /// One write, which is tried until shards answer. Errs when it is refused for good.
    async fn write(&self, columns: &[Part], rules: WriteRules) -> Result<(), WriteFailure> {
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

    async fn try_write(&self, columns: &[Part], rules: WriteRules) -> Result<(), WriteFailure> {
        if columns.is_empty() {
            return Ok(());
        }
        let (mut origins, mut series) = (Origins::default(), 0);
        for (columns, origin) in columns {
            origin.iter().for_each(|origin| origins.push(origin, series));
            series += columns.series_count();
        }
        let (bytes, columns) = (columns.iter().map(|(columns, _)| weight(columns)).sum(), columns.to_vec());
        let parse = move |body: Bytes, into: &mut SampleColumns| {
            columns.iter().try_for_each(|(columns, _)| into.append(columns))?;
            Ok(body)
        };
        self.writer.write(origins, Bytes::new(), Some(bytes), rules, parse).await.map(drop)
    }

    pub fn refusals(&self) -> &RefusalLog {
        self.writer.refusals()
    }

    /// Records a scrape that this node has no memory for, or cannot write. `samples` is 0 where they were not counted.
    pub fn lose(&self, origin: &Origin, samples: usize, reason: &str) {
        self.metrics.scrapes_lost.add(1);
        match samples {
            0 => self.refusals().record_request(origin, RefusalCause::TooLarge, reason),
            _ => self.refusals().record_samples(origin, RefusalCause::TooLarge, samples as u64, reason),
        }
    }
}
