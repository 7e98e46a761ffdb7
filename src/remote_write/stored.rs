//! Reads samples from storage instead of the log, for an endpoint that has missed log entries that were purged.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use promql::source::SourceError;
use storage::Shard;
use tokio::sync::mpsc::{Receiver, channel};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::endpoint::{Endpoint, Request, RequestSize};
use super::entries::{READERS, Relabeling, request_bytes_max};
use crate::query::admission::QueryDeadline;
use crate::query::shards::ordered::OrderedCursor;
use crate::self_metrics::SelfMetrics;
use crate::system::blocking::{BlockingJob, spawn_blocking};

/// Samples are read in spans of this many milliseconds. This plus the sender's `LEAD_MS_MAX` must be less than an hour.
const SPAN_MS: i64 = 1_800_000;
/// The pause before a span is selected again, if exports have taken the memory for its labels.
const MEMORY_PAUSE: Duration = Duration::from_secs(10);

/// The stored samples of one shard, for one endpoint.
pub struct StoredSamples {
    pub replica: Arc<Shard>,
    pub endpoint: Arc<Endpoint>,
    pub relabeling: Relabeling,
    pub metrics: Arc<SelfMetrics>,
}

impl StoredSamples {
    /// Reads a range of Unix milliseconds into requests, each with the start of its span. Reading ends when the receiver is dropped.
    pub fn read(self, range_ms: Range<i64>) -> (Receiver<(i64, Request)>, BlockingJob<anyhow::Result<()>>) {
        let Self { replica, endpoint, relabeling, metrics } = self;
        let ((sender, requests), samples_max) = (channel(1), endpoint.request_samples());
        let reading = spawn_blocking(move || {
            let _counted = Arc::clone(&READERS);
            let last_ms = replica.newest_ms().unwrap_or(i64::MIN).min(range_ms.end - 1);
            for span_ms in (range_ms.start..=last_ms).step_by(SPAN_MS as usize) {
                let range = (span_ms, span_ms.saturating_add(SPAN_MS).min(range_ms.end) - 1);
                let (mut cursor, mut next) = loop {
                    ensure!(!sender.is_closed(), "the sender has stopped");
                    // Reading waits for the store, which may be down for any time.
                    let deadline = QueryDeadline::at(Instant::now() + Duration::from_secs(u32::MAX.into()));
                    let opened = OrderedCursor::open(&replica, &[Vec::new()], range, &deadline, Arc::clone(&metrics));
                    // Only the first series can be refused memory.
                    match opened.and_then(|mut cursor| cursor.next().map(|first| (cursor, first))) {
                        // After a failure, all earlier spans would be sent again.
                        Err(SourceError::Unavailable(reason)) => tracing::warn!(reason, "remote write: waiting to read older samples"),
                        opened => break opened?,
                    }
                    std::thread::sleep(MEMORY_PAUSE);
                };
                let (mut samples, mut size) = (Vec::new(), RequestSize::default());
                while let Some(series) = next {
                    for sample in relabeling.samples_of(series) {
                        size.add(&sample);
                        samples.push(sample);
                        if size.is_full(samples_max, request_bytes_max()) {
                            size = RequestSize::default();
                            sender.blocking_send((span_ms, Request::new(std::mem::take(&mut samples))))?;
                        }
                    }
                    next = cursor.next()?;
                }
                if !samples.is_empty() {
                    sender.blocking_send((span_ms, Request::new(samples)))?;
                }
            }
            Ok(())
        });
        (requests, reading)
    }
}

/// Sends old samples, one request at a time, so that new ones do not wait for them. It stops when it is dropped.
pub struct Backfill {
    remaining_ms: watch::Receiver<Range<i64>>,
    task: AbortOnDropHandle<anyhow::Result<()>>,
}

impl Backfill {
    /// `range_ms` is in Unix milliseconds.
    pub fn start(samples: StoredSamples, range_ms: Range<i64>) -> Backfill {
        let (progress, remaining_ms) = watch::channel(range_ms.clone());
        let sending = async move {
            let endpoint = Arc::clone(&samples.endpoint);
            let (mut requests, reading) = samples.read(range_ms);
            while let Some((span_ms, mut request)) = requests.recv().await {
                progress.send_modify(|remaining| remaining.start = span_ms);
                endpoint.send(&mut request).await;
                while !request.is_done() {
                    tokio::time::sleep(request.backoff).await;
                    endpoint.send(&mut request).await;
                }
            }
            reading.await?
        };
        Backfill { remaining_ms, task: AbortOnDropHandle::new(tokio::spawn(sending)) }
    }

    /// The range that is not completely sent. `None` when all is sent; an error if reading has failed. Do not call it again after either.
    pub async fn remaining_ms(&mut self) -> anyhow::Result<Option<Range<i64>>> {
        if self.task.is_finished() { (&mut self.task).await?.map(|()| None) } else { Ok(Some(self.remaining_ms.borrow().clone())) }
    }
}
