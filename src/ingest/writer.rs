//! The write gateway: turns the body of one request into an acknowledged write on every shard that it touches.
//!
//! [`Writer::write`] admits a request; `write_admitted` decodes, routes and commits it. Decoding and routing run as one job on a blocking
//! thread, encoding as another; both run inline if they are expected to be quick. [`Parsers`] limits those jobs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use formats::columns::SampleColumns;
use formats::compression;
use formats::decode_error::DecodeError;
use formats::stream_decompression::StreamDecompressor;
use futures::future::join_all;
use raft::{Node, Space};
use storage::batch::{BatchBuilder, ConflictPolicy, Deletion};
use tokio::runtime::Handle;

use crate::clock::Unconfirmed;
use crate::config::IngestSettings;
use crate::fairness::{Client, FairSemaphore, Permit};
use crate::ingest::budget::{ByteBudget, Reservation, WriteMemory};
use crate::ingest::committer::{Commit, Committer};
use crate::ingest::dry_run::DryRuns;
use crate::ingest::origin::{Origins, Protocol};
use crate::ingest::parsers::{Parsers, too_many_writes};
use crate::ingest::raw_body::{Parser, RawBody};
use crate::ingest::refusal_log::RefusalLog;
use crate::ingest::router::Router;
use crate::ingest::series_limit::SeriesLimits;
use crate::ingest::size_class::SizeClass;
use crate::ingest::topology::Topology;
use crate::ingest::write_report::{WriteFailure, WriteReport, lookup_unanswered, unaccounted, unavailable};
use crate::self_metrics::SelfMetrics;
use crate::system::memory_limiter;
use crate::system::mutex::Mutex;
use crate::system::uncancellable::Uncancellable;

/// Limit on the bytes of all `SampleColumns` that are pooled for reuse.
const POOLED_BYTES_MAX: usize = 64 << 20;
/// Limit on the number of pooled `SampleColumns`.
const POOLED_MAX: usize = 64;
/// Queue length per slot. One client may use three quarters of the queue.
const WAITING_FACTOR: usize = 14;
/// A commit that takes longer waits for its shard, perhaps for minutes. With one such write each, many clients would hold all slots.
const STEP_ASIDE_AFTER: Duration = Duration::from_millis(100);
/// A job that decompresses part of a stream ends after this many steps, however little they yield.
const STREAM_JOB_STEPS_MAX: usize = 64;
/// It also ends once it has made this many bytes.
const STREAM_JOB_BYTES: usize = 256 << 10;

/// How long a write waits for the cluster's time on a node that is not ready: an election and the leader's first messages.
const TIME_WAIT: Duration = Duration::from_secs(2);

const NO_TIME: &str = "this node has not reached a majority and does not know the cluster's time; try again, or another node";
const DISK_FULL: &str = "the disk of this node is nearly full (storage.free_bytes_min); try again, or another node";

/// How a protocol's writes are handled. Under all rules, valid samples are stored even if others are rejected.
#[derive(Clone, Copy, Debug)]
pub struct WriteRules {
    pub conflicts: ConflictPolicy,
    /// Whether a second value for one timestamp counts as a lost sample. It does not where a scrape or an evaluation may be repeated.
    pub reports_conflicts: bool,
    /// Whether the sender may be one of an HA pair (`ingest.dedup_interval`).
    pub may_be_ha_pair: bool,
    /// Whether the work is proportional to the body's size. It is not if one label of the request can be given to many series.
    pub has_linear_cost: bool,
}

/// Decompresses a prefix of `packed` into `plain`, and returns how many bytes were consumed.
fn decompress_prefix(decompressor: &mut StreamDecompressor, packed: &[u8], plain: &mut Vec<u8>) -> Result<usize, DecodeError> {
    let (mut taken, enough) = (0, plain.len() + STREAM_JOB_BYTES);
    for _ in 0..STREAM_JOB_STEPS_MAX {
        if taken == packed.len() || plain.len() >= enough {
            break;
        }
        taken += decompressor.step(&packed[taken..], plain)?;
    }
    Ok(taken)
}

/// A client's small and large requests wait for slots separately. So do the node's own scrapes, rules and pushed groups.
type SlotQueue = (Client, SizeClass, Option<Protocol>);

/// The write gateway; one per node.
pub struct Writer {
    node: Arc<Node>,
    router: Arc<Router>,
    committer: Committer,
    timeout: Duration,
    decompressed_bytes_max: usize,
    metrics: Arc<SelfMetrics>,
    columns: Mutex<Vec<SampleColumns>>,
    budget: Arc<ByteBudget>,
    /// The write slots.
    slots: Arc<FairSemaphore<SlotQueue>>,
    parsers: Parsers,
    refusals: Arc<RefusalLog>,
    /// Held while a deletion is in the logs, so that writes never wait behind many.
    deleting: tokio::sync::Mutex<()>,
}

impl Writer {
    pub fn new(
        node: Arc<Node>,
        router: Router,
        limits: Arc<SeriesLimits>,
        settings: &IngestSettings,
        refusals: Arc<RefusalLog>,
        dry_runs: DryRuns,
        parser_runtime: Handle,
    ) -> Writer {
        let (router, metrics) = (Arc::new(router), Arc::clone(refusals.metrics()));
        let cores = memory_limiter::cores();
        // A vector that grows may be copied, which the budget does not count; at worst it is as large as a body.
        let bodies_max = (settings.bytes_in_flight_max / settings.decompressed_bytes.max(1)).max(2);
        Writer {
            budget: ByteBudget::new(settings.bytes_in_flight_max),
            slots: FairSemaphore::new(settings.concurrency, settings.concurrency * WAITING_FACTOR),
            parsers: Parsers::new(cores, bodies_max, parser_runtime),
            committer: Committer::new(Arc::clone(&node), Arc::clone(&router), limits, Arc::clone(&metrics), dry_runs, settings.timeout),
            refusals,
            deleting: tokio::sync::Mutex::default(),
            columns: Mutex::new(Vec::new()),
            node,
            router,
            timeout: settings.timeout,
            decompressed_bytes_max: settings.decompressed_bytes,
            metrics,
        }
    }

    /// The memory budget of all write requests. Bodies count against it before they reach the writer.
    pub fn budget(&self) -> &Arc<ByteBudget> {
        &self.budget
    }

    /// The record of rejected samples, for callers that reject samples before they reach the writer.
    pub fn refusals(&self) -> &Arc<RefusalLog> {
        &self.refusals
    }

    /// Writes one request and records its rejected samples. `parse` decodes the decompressed body into columns and returns the bytes
    /// that they point into. If the future is dropped before the commit has begun, nothing is stored; after that the write runs to its end.
    pub async fn write<P>(
        self: &Arc<Self>,
        origins: Origins,
        body: RawBody,
        rules: WriteRules,
        parse: P,
    ) -> Result<WriteReport, WriteFailure>
    where
        P: FnOnce(Bytes, &mut SampleColumns) -> Result<Bytes, DecodeError> + Send + 'static,
    {
        self.metrics.ingest.requests.add(1);
        let _in_flight = self.metrics.ingest.in_flight.enter();
        if self.node.space() != Space::Ample {
            self.metrics.ingest.requests_unavailable.add(1);
            return Err(WriteFailure::Unavailable(DISK_FULL.to_string()));
        }
        let deadline = Instant::now() + self.timeout;
        self.confirm_time(Unconfirmed::now()).await?;
        let slot = self.slot(&origins, body.size_class(), deadline).await?;
        let origins = Arc::new(origins);
        let result = self.write_admitted(slot, &origins, body, rules, parse).await;
        match (&result, origins.all()) {
            // The sender retries, and rejections are recorded then.
            (Err(WriteFailure::Unavailable(_)), _) => self.metrics.ingest.requests_unavailable.add(1),
            (Err(WriteFailure::Decode(error)), [origin]) => self.refusals.record_request(origin, error.cause(), &error.to_string()),
            _ => {}
        }
        result
    }

    /// Fails with `Unavailable` unless the cluster confirms the clock `reading` soon. A wrong clock would assign wrong timestamps, and
    /// reject valid samples as too far in the future, which senders do not retry.
    pub async fn confirm_time(&self, reading: Option<Unconfirmed>) -> Result<(), WriteFailure> {
        let Some(reading) = reading else { return Ok(()) };
        let wait = if self.node.is_ready() { self.timeout } else { self.timeout.min(TIME_WAIT) };
        let reason = match tokio::time::timeout(wait, reading.confirm()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(wrong)) => format!("{wrong}, and try again"),
            Err(_) => NO_TIME.to_string(),
        };
        self.metrics.ingest.requests_unavailable.add(1);
        Topology::of(&self.node)?;
        Err(WriteFailure::Unavailable(reason))
    }

    async fn slot(&self, origins: &Origins, size_class: SizeClass, deadline: Instant) -> Result<Permit<SlotQueue>, WriteFailure> {
        let own_work = origins.all().first().filter(|origin| origin.client == Client::Node).map(|origin| origin.protocol);
        match tokio::time::timeout_at(deadline.into(), self.slots.acquire((origins.client().clone(), size_class, own_work))).await {
            Ok(Ok(slot)) => Ok(slot),
            _ => Err(too_many_writes()),
        }
    }

    async fn write_admitted<P>(
        self: &Arc<Self>,
        slot: Permit<SlotQueue>,
        origins: &Arc<Origins>,
        body: RawBody,
        rules: WriteRules,
        parse: P,
    ) -> Result<WriteReport, WriteFailure>
    where
        P: FnOnce(Bytes, &mut SampleColumns) -> Result<Bytes, DecodeError> + Send + 'static,
    {
        let had_series_memory = self.committer.has_series_memory();

        // Decode and route, as one job.
        let (writer, topology, client, senders) = (Arc::clone(self), Topology::of(&self.node)?, origins.client(), Arc::clone(origins));
        let parser = self.parsers.choose(client, &body, rules.has_linear_cost);
        let RawBody { bytes: body, encoding, claimed_bytes, reservation } = body;
        let mut reservation = reservation.unwrap_or_else(|| self.budget.reservation(client.clone()));
        let job = move || -> Result<_, WriteFailure> {
            if parser != Parser::Inline && encoding.is_none() {
                reservation.grow_to(claimed_bytes.unwrap_or(0).min(writer.decompressed_bytes_max))?;
            }
            let start = Instant::now();
            let body = writer.decompress(body, encoding.as_deref(), &mut reservation)?;
            let memory = WriteMemory::new(reservation, body.len());
            let decoded = writer.decode(body, &memory, parse).inspect(|_| writer.metrics.ingest.parse.observe_since(start));
            let routed = decoded.and_then(|decoded| writer.router.route(decoded, topology, &senders, rules.may_be_ha_pair, &memory));
            // If memory was refused, return a retryable error, whatever the decoder returned.
            memory.check()?;
            Ok((routed?, memory))
        };
        let (mut routed, memory) = self.parsers.run(parser, client, job).await??;

        // Finish routing: get the ids that only other nodes know, and encode the batches of each shard.
        // Only a lookup refuses new series, and other nodes are about as full as this one.
        if !self.router.look_up_elsewhere(&mut routed, None).await && !had_series_memory && client.is_remote() {
            return Err(lookup_unanswered());
        }
        let conflicts = if routed.columns().must_not_replace { ConflictPolicy::Reject } else { rules.conflicts };
        let routed_bytes = memory.bytes();
        let (writer, parser) = (Arc::clone(self), parser.for_encoding(routed_bytes, self.router.checks_selector_limits(&routed)));
        let encode = move || (writer.router.encode(&mut routed, conflicts, &memory), routed, memory);
        let (batches, routed, memory) = self.parsers.run(parser, client, encode).await?;

        // Commit. A proposed batch stays in its shard's log when the client disconnects, so the write keeps its slot, memory and turn.
        let (batches, writer, origins) = (batches?, Arc::clone(self), Arc::clone(origins));
        let committing = Uncancellable::new(async move {
            let commit = Commit {
                client: origins.client(),
                memory: &memory,
                routed_bytes,
                parser: (&writer.parsers, parser),
                conflicts,
                reports_conflicts: rules.reports_conflicts,
                has_one_sender: origins.client().is_remote() || matches!(origins.all(), [only] if only.protocol == Protocol::Scrape),
            };
            let stepping_aside = async {
                tokio::time::sleep(STEP_ASIDE_AFTER).await;
                slot.step_aside();
                std::future::pending().await
            };
            let (report, routed) = tokio::select! {
                biased;
                committed = writer.committer.commit(routed, batches, &commit) => committed?,
                never = stepping_aside, if origins.client().is_remote() => never,
            };
            writer.keep(routed.into_columns());
            writer.refusals.record(origins.all(), &report.refusals);
            Ok(report)
        });
        committing.await
    }

    /// Decompresses a prefix of `packed`, a piece of a streamed body, into `plain`, and leaves the rest in `packed`. It runs on a blocking
    /// thread, because even a small piece that yields nothing may take long.
    pub async fn decompress_piece(
        &self,
        client: &Client,
        mut decompressor: StreamDecompressor,
        packed: &mut Bytes,
        plain: &mut Vec<u8>,
    ) -> Result<StreamDecompressor, WriteFailure> {
        let (input, mut output) = (packed.clone(), std::mem::take(plain));
        let job = move || {
            let taken = decompress_prefix(&mut decompressor, &input, &mut output);
            (taken, decompressor, output)
        };
        let (taken, decompressor, output) = self.parsers.run(Parser::Medium, client, job).await?;
        *plain = output;
        *packed = packed.slice(taken?..);
        Ok(decompressor)
    }

    /// Runs the parse job of a body that does not pass [`Self::write`], with the same parsers and the same charge for its CPU time.
    pub async fn parse<T: Send + 'static>(
        &self,
        client: &Client,
        body: RawBody,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WriteFailure> {
        self.parsers.run(self.parsers.choose(client, &body, false), client, job).await
    }

    /// Stops when `memory` cannot grow.
    fn decompress(&self, body: Bytes, encoding: Option<&str>, memory: &mut Reservation) -> Result<Bytes, WriteFailure> {
        let Some(encoding) = encoding else { return Ok(body) };
        let reserve = |bytes: usize| memory.grow(bytes).map_err(WriteFailure::from);
        compression::decompress_counted(encoding, body, self.decompressed_bytes_max, reserve)
    }

    /// Returns the columns, and the body that they point into. Stops when `memory` cannot grow.
    fn decode<P>(&self, body: Bytes, memory: &Arc<WriteMemory>, parse: P) -> Result<(SampleColumns, Bytes), WriteFailure>
    where
        P: FnOnce(Bytes, &mut SampleColumns) -> Result<Bytes, DecodeError>,
    {
        let mut columns = self.columns.lock().pop().unwrap_or_default();
        // Samples that come without a body are counted already; see `RawBody::staged`.
        if !body.is_empty() {
            columns.count_against(Arc::<WriteMemory>::clone(memory));
        }
        match parse(body, &mut columns) {
            Ok(body) => Ok((columns, body)),
            Err(error) => {
                self.keep(columns);
                Err(error.into())
            }
        }
    }

    fn keep(&self, mut columns: SampleColumns) {
        columns.clear();
        let (mut pool, bytes_max) = (self.columns.lock(), memory_limiter::capped(POOLED_BYTES_MAX, 64));
        if pool.len() < POOLED_MAX && pool.iter().chain([&columns]).map(SampleColumns::capacity_bytes).sum::<usize>() <= bytes_max {
            pool.push(columns);
        }
    }

    /// Waits until this node's earlier deletions are applied: each may visit every series of a shard, whose writes wait for it.
    pub async fn deletion_turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.deleting.lock().await
    }

    /// Deletes samples on all shards; it affects writes that precede it in the log. After a failure some samples may be deleted already,
    /// and retrying is safe.
    pub async fn delete(&self, _turn: tokio::sync::MutexGuard<'_, ()>, deletion: &Deletion) -> Result<(), WriteFailure> {
        let deadline = Instant::now() + self.timeout;
        let topology = Topology::of(&self.node)?;
        let mut builder = BatchBuilder::new(ConflictPolicy::LastWriteWins);
        builder.push_deletion(deletion);
        let payload = Bytes::from(builder.encode());
        let outcomes = join_all((0..topology.shards).map(|shard| {
            let payload = payload.clone();
            async move {
                let outcome = self.node.write(shard, payload, deadline.into()).await.map_err(deletion_failure)?.outcome;
                if outcome.first_problem.is_some() { Err(unaccounted(shard, &outcome)) } else { Ok(()) }
            }
        }));
        outcomes.await.into_iter().collect()
    }
}

fn deletion_failure(error: raft::WriteError) -> WriteFailure {
    match error {
        raft::WriteError::DiskFull { what } => WriteFailure::Unavailable(format!(
            "the range begins or ends in a day that {what} must roll up first, and its disk may be too full for that; try again, \
             or delete whole UTC days (00:00:00Z to 23:59:59.999Z); other shards may have deleted the range"
        )),
        error => unavailable(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_decompresses_a_bounded_part_of_a_stream() {
        let gzip = |plain: &[u8]| {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
            std::io::Write::write_all(&mut encoder, plain).expect("memory");
            encoder.finish().expect("memory")
        };
        for packed in [gzip(b"a").repeat(5000), gzip(&vec![b'a'; 4 << 20])] {
            let (mut decompressor, mut plain) = (StreamDecompressor::new(compression::Encoding::Gzip).expect("gzip"), Vec::new());
            let taken = decompress_prefix(&mut decompressor, &packed, &mut plain).expect("sound");
            assert!(taken > 0 && taken < packed.len() && plain.len() < 2 << 20, "{taken} bytes became {}", plain.len());
        }
    }
}
