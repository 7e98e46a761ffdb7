//! Writes what was scraped, and keeps it while its shards have no leader. The times of samples are fixed, so writing them again is harmless.
//!
//! What many targets answer within a moment is one write: each write costs every shard an entry of its log, on all replicas, which is more than
//! what a scrape costs otherwise.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use formats::columns::SampleColumns;
use parking_lot::Mutex;
use raft::RateLimitedLog;
use storage::batch::ConflictPolicy;

use crate::fairness::Client;
use crate::ingest::budget::ByteBudget;
use crate::ingest::refusals::Tolerance;
use crate::ingest::write_report::WriteFailure;
use crate::ingest::writer::{WriteRules, Writer};
use crate::scrape::metrics::ScrapeMetrics;

/// For so long scrapes are gathered into one write.
const GATHERED: Duration = Duration::from_millis(400);
/// So many bytes are written without waiting for more.
const GATHERED_BYTES: usize = 4 << 20;
/// The pause behind the first attempt that failed, and the longest one.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The first value of a time stays; what cannot be stored is left out.
const SAMPLES: WriteRules = WriteRules { tolerance: Tolerance::LabelsAndBounds, conflicts: ConflictPolicy::Reject, has_pairs: false };
/// Never within a series that goes on.
const MARKERS: WriteRules = WriteRules { tolerance: Tolerance::LabelsAndBounds, conflicts: ConflictPolicy::OnlyNewest, has_pairs: false };

/// See the module's story.
pub struct Outbox {
    writer: Arc<Writer>,
    /// Bounds what targets answer and what waits here, together.
    budget: Arc<ByteBudget>,
    metrics: Arc<ScrapeMetrics>,
    complaints: RateLimitedLog,
    gathered: Mutex<Gathered>,
}

/// What waits for company.
#[derive(Default)]
struct Gathered {
    samples: Vec<SampleColumns>,
    markers: Vec<SampleColumns>,
    bytes: usize,
}

impl Outbox {
    pub fn new(writer: Arc<Writer>, budget: Arc<ByteBudget>, metrics: Arc<ScrapeMetrics>) -> Outbox {
        Outbox { writer, budget, metrics, complaints: RateLimitedLog::default(), gathered: Mutex::default() }
    }

    pub fn budget(&self) -> &Arc<ByteBudget> {
        &self.budget
    }

    /// Writes samples soon, and keeps them until that succeeds. Does not wait for it. Markers come behind the samples, for these tell which
    /// series go on: an old marker that came first would cut one of them.
    pub fn send(self: &Arc<Self>, samples: SampleColumns, markers: Vec<SampleColumns>) {
        self.gather(samples, markers, GATHERED);
    }

    /// The same at once, for a scrape that has failed: the next one may begin right behind it, and its samples would overtake the markers, which
    /// are then refused.
    pub fn send_now(self: &Arc<Self>, samples: SampleColumns, markers: Vec<SampleColumns>) {
        self.gather(samples, markers, Duration::ZERO);
    }

    fn gather(self: &Arc<Self>, samples: SampleColumns, markers: Vec<SampleColumns>, pause: Duration) {
        let mut gathered = self.gathered.lock();
        let is_first = gathered.bytes == 0;
        gathered.bytes += samples.bytes() + markers.iter().map(SampleColumns::bytes).sum::<usize>();
        gathered.samples.push(samples);
        gathered.markers.extend(markers);
        let pause = if gathered.bytes >= GATHERED_BYTES { Duration::ZERO } else { pause };
        drop(gathered);
        if is_first || pause.is_zero() {
            let outbox = Arc::clone(self);
            tokio::spawn(async move {
                if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
                outbox.flush().await;
            });
        }
    }

    /// Writes what has been gathered.
    pub async fn flush(&self) {
        let Gathered { samples, markers, .. } = std::mem::take(&mut *self.gathered.lock());
        self.deliver(samples, SAMPLES).await;
        self.deliver(markers, MARKERS).await;
    }

    async fn deliver(&self, columns: Vec<SampleColumns>, rules: WriteRules) {
        if columns.iter().all(|columns| columns.series_count() == 0) {
            return;
        }
        let bytes: usize = columns.iter().map(SampleColumns::bytes).sum();
        let mut held = self.budget.reservation();
        if held.grow(bytes).is_err() {
            return self.lose("scraped samples wait for shards without a leader, and there is no room for more");
        }
        let columns = Arc::new(columns);
        let mut pause = PAUSE_MIN;
        loop {
            let copy = Arc::clone(&columns);
            let parse = move |body: Bytes, into: &mut SampleColumns| {
                copy.iter().try_for_each(|columns| into.append(columns))?;
                Ok(body)
            };
            match self.writer.write(&Client::Node, Bytes::new(), Some(bytes), rules, parse).await {
                Ok(_) => return,
                Err(WriteFailure::Unavailable(_)) => {
                    // Targets may go on to other series meanwhile, and then the labels are kept for this write alone.
                    let kept = columns.iter().map(SampleColumns::kept_bytes).sum();
                    if pause == PAUSE_MIN && held.grow(kept).is_err() {
                        return self.lose("scraped samples wait for shards without a leader, and there is no room for more");
                    }
                }
                Err(error) => return self.lose(&error.to_string()),
            }
            // Not all at once.
            tokio::time::sleep(pause.mul_f64(rand::random_range(0.5..1.0))).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Counts a scrape whose samples are not kept.
    pub fn lose(&self, cause: &str) {
        self.metrics.scrapes_lost.add(1);
        if self.complaints.is_due() {
            tracing::warn!(cause, "samples of a scrape are lost");
        }
    }
}
