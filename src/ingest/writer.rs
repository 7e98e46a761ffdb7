//! The write gateway: turns the body of one request into an acknowledged write on every shard that it touches.
//!
//! A write is decoded, routed and committed. Decoding and routing run as one job on a blocking thread, encoding as another (inline for small
//! requests). At most one job runs per core, so that parsing cannot starve other work. Then all shards are written in parallel, and their
//! outcomes merged into one report.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use formats::columns::SampleColumns;
use formats::compression;
use formats::decode_error::DecodeError;
use futures::future::join_all;
use parking_lot::Mutex;
use raft::{Node, Space, Written};
use storage::PartOutcome;
use storage::batch::{BatchBuilder, ConflictPolicy, Deletion};
use storage::labels::ShardId;
use tokio::runtime::Handle;

use crate::clock::Unconfirmed;
use crate::config::IngestSettings;
use crate::fairness::{Client, FairSemaphore, Permit};
use crate::ingest::budget::{ByteBudget, Reservation};
use crate::ingest::origin::Origins;
use crate::ingest::refusal_log::RefusalLog;
use crate::ingest::routed::{Bounds, Routed};
use crate::ingest::router::Router;
use crate::ingest::shard_encoder::{ShardBatch, by_shard};
use crate::ingest::stage::Stage;
use crate::ingest::write_report::{ShardEntry, WriteFailure, WriteReport, is_accounted, merge, unaccounted, unavailable};
use crate::self_metrics::SelfMetrics;
use crate::system::cpu_time::CpuTimer;
use crate::system::inline_pause::InlinePause;

/// Limit on the bytes of all `SampleColumns` that are pooled for reuse.
const POOLED_BYTES_MAX: usize = 64 << 20;
/// Limit on the number of pooled `SampleColumns`.
const POOLED_MAX: usize = 64;
/// Queue length per slot. One client may use three quarters of the queue.
const WAITING_FACTOR: usize = 14;
/// A request that holds more memory is encoded on a blocking thread: it would take milliseconds.
const ENCODED_INLINE_BYTES_MAX: usize = 2 << 20;
/// How many large batches are committed to a shard at once. More would only queue in its log, where a small write cannot overtake them.
const LARGE_BATCHES_MAX: usize = 2;
/// How far writes in progress may exceed `ingest.series_bytes_max`.
const SERIES_EXCESS_BYTES_MAX: usize = 64 << 20;

/// How long a write waits for the cluster's time on a node that is not ready: an election and the leader's first messages.
const TIME_WAIT: Duration = Duration::from_secs(2);

const NO_TIME: &str = "this node has not reached a majority and does not know the cluster's time; try again, or another node";
const SERIES_FULL: &str = "new series have filled ingest.series_bytes_max during this write; try again to store the known series";
const DISK_FULL: &str = "the disk of this node is nearly full (storage.free_bytes_min); try again, or another node";

/// How a protocol's writes are handled. Under all rules, valid samples are stored even if others are rejected.
#[derive(Clone, Copy, Debug)]
pub struct WriteRules {
    pub conflicts: ConflictPolicy,
    /// Whether a second value for one timestamp counts as a lost sample. It does not where a scrape or an evaluation may be repeated.
    pub reports_conflicts: bool,
    /// Whether the sender may be one of an HA pair (`ingest.dedup_interval`).
    pub has_pairs: bool,
}

/// The input of a write.
#[derive(Default)]
pub struct RawBody {
    pub bytes: Bytes,
    /// The `Content-Encoding` of a body that the writer has to decompress and to check against `ingest.decompressed_bytes`.
    pub encoding: Option<String>,
    /// The uncompressed size, if the body declares it.
    pub claimed_bytes: Option<usize>,
    /// What the request holds of the budget already. The writer enlarges it, because only a single reservation may exceed a share.
    pub reservation: Option<Reservation>,
}

impl RawBody {
    /// No body: the parser has the samples, which take about `bytes`.
    pub fn staged(bytes: usize) -> RawBody {
        RawBody { claimed_bytes: Some(bytes), ..RawBody::default() }
    }
}

/// What all batches of one request have in common.
struct Commit<'a> {
    client: &'a Client,
    rules: WriteRules,
    deadline: Instant,
    /// Whether there was memory for new series when the request began.
    had_room: bool,
}

fn too_many_writes() -> WriteFailure {
    WriteFailure::Unavailable("too many writes under way (ingest.concurrency); try again".to_string())
}

/// The write gateway; one per node.
pub struct Writer {
    node: Arc<Node>,
    router: Router,
    timeout: Duration,
    decompressed_bytes_max: usize,
    metrics: Arc<SelfMetrics>,
    columns: Mutex<Vec<SampleColumns>>,
    budget: Arc<ByteBudget>,
    /// The write slots. A client's small and large requests queue separately.
    slots: Arc<FairSemaphore<(Client, Stage)>>,
    /// Limits concurrent parse jobs.
    parsers: Arc<FairSemaphore<Client>>,
    /// The same for small requests, during a `pause`.
    small_parsers: Arc<FairSemaphore<Client>>,
    /// See [`LARGE_BATCHES_MAX`].
    large_batches: Mutex<HashMap<ShardId, Arc<FairSemaphore<Client>>>>,
    /// The runtime whose blocking threads parse. The query threads have a lower priority, which would slow writes by a tenth.
    parser_runtime: Handle,
    pause: InlinePause,
    refusals: Arc<RefusalLog>,
}

impl Writer {
    pub fn new(node: Arc<Node>, router: Router, settings: &IngestSettings, refusals: Arc<RefusalLog>, parser_runtime: Handle) -> Writer {
        let metrics = Arc::clone(refusals.metrics());
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        // Columns count against the budget only once they are filled.
        let bodies_max = (settings.bytes_in_flight_max / settings.decompressed_bytes.max(1)).max(2);
        Writer {
            budget: ByteBudget::new(settings.bytes_in_flight_max),
            slots: FairSemaphore::new(settings.concurrency, settings.concurrency * WAITING_FACTOR),
            // Only requests that have a slot wait here.
            parsers: FairSemaphore::new(cores.min(bodies_max), usize::MAX),
            small_parsers: FairSemaphore::new(cores, usize::MAX),
            large_batches: Mutex::default(),
            parser_runtime,
            pause: InlinePause::default(),
            refusals,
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
    /// that they point into.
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
        let stage = Stage::of(body.claimed_bytes);
        let _slot = self.slot(origins.client(), stage, deadline).await?;
        let result = self.write_admitted(&origins, body, rules, parse, deadline).await;
        match (&result, origins.all()) {
            (Ok(report), origins) => self.refusals.record(origins, &report.refusals),
            // The sender retries, and rejections are recorded then.
            (Err(WriteFailure::Unavailable(_)), _) => self.metrics.ingest.requests_unavailable.add(1),
            (Err(WriteFailure::Decode(error)), [origin]) => self.refusals.record_request(origin, error.cause(), &error.to_string()),
            (Err(_), _) => {}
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
        self.router.topology()?;
        Err(WriteFailure::Unavailable(reason))
    }

    async fn slot(&self, client: &Client, stage: Stage, deadline: Instant) -> Result<Permit<(Client, Stage)>, WriteFailure> {
        match tokio::time::timeout_at(deadline.into(), self.slots.acquire((client.clone(), stage))).await {
            Ok(Ok(slot)) => Ok(slot),
            _ => Err(too_many_writes()),
        }
    }

    async fn write_admitted<P>(
        self: &Arc<Self>,
        origins: &Origins,
        body: RawBody,
        rules: WriteRules,
        parse: P,
        deadline: Instant,
    ) -> Result<WriteReport, WriteFailure>
    where
        P: FnOnce(Bytes, &mut SampleColumns) -> Result<Bytes, DecodeError> + Send + 'static,
    {
        let had_room = self.router.series_excess_bytes().is_none();
        let (mut routed, reservation) = self.decode_and_route(origins, body, rules, parse).await?;
        self.router.look_up_elsewhere(&mut routed).await;
        let rules = if routed.columns().must_not_replace { WriteRules { conflicts: ConflictPolicy::Reject, ..rules } } else { rules };
        let (writer, is_large) = (Arc::clone(self), reservation.bytes() > ENCODED_INLINE_BYTES_MAX);
        let encode = move || (writer.router.encode(&mut routed, rules.conflicts), routed, reservation);
        let (batches, mut routed, _reservation) =
            if is_large { self.aside(&self.parsers, origins.client(), encode).await? } else { encode() };
        let report = self.commit(&routed, batches, &Commit { client: origins.client(), rules, deadline, had_room }).await;
        if report.is_ok() {
            self.router.remember(&mut routed);
        }
        self.keep(routed.into_columns());
        report
    }

    /// Runs `job` on a blocking thread with a permit from `parsers`. The job holds the permit until it ends, even if the client
    /// disconnects. Body size is a poor measure of cost, so the client is charged for the job's CPU time.
    async fn aside<T: Send + 'static>(
        &self,
        parsers: &Arc<FairSemaphore<Client>>,
        client: &Client,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WriteFailure> {
        let parser = parsers.acquire(client.clone()).await.map_err(|_| too_many_writes())?;
        let job = self.parser_runtime.spawn_blocking(move || {
            let timer = CpuTimer::start();
            let done = job();
            parser.charge(timer.elapsed());
            done
        });
        job.await.map_err(|error| WriteFailure::Internal(format!("parse or encode a write: {error}")))
    }

    async fn decode_and_route<P>(
        self: &Arc<Self>,
        origins: &Origins,
        body: RawBody,
        rules: WriteRules,
        parse: P,
    ) -> Result<(Routed, Reservation), WriteFailure>
    where
        P: FnOnce(Bytes, &mut SampleColumns) -> Result<Bytes, DecodeError> + Send + 'static,
    {
        let (writer, topology, client, part_starts) = (Arc::clone(self), self.router.topology()?, origins.client(), origins.part_starts());
        let RawBody { bytes: body, encoding, claimed_bytes, reservation } = body;
        let mut reservation = reservation.unwrap_or_else(|| self.budget.reservation(client.clone()));
        let (is_small, begun) = (Stage::of(claimed_bytes) == Stage::Here, Instant::now());
        let is_inline = is_small && !self.pause.is_on(begun);
        let job = move || -> Result<_, WriteFailure> {
            if !is_inline && encoding.is_none() {
                reservation.grow_to(claimed_bytes.unwrap_or(0).min(writer.decompressed_bytes_max))?;
            }
            let decoded = writer.decode(body, encoding.as_deref(), &mut reservation, parse)?;
            let routed = writer.router.route(decoded, topology, part_starts, rules.has_pairs, &mut reservation)?;
            Ok((routed, reservation))
        };
        if is_inline {
            let routed = job();
            self.pause.record(begun, Instant::now());
            return routed;
        }
        self.aside(if is_small { &self.small_parsers } else { &self.parsers }, client, job).await?
    }

    /// Returns the columns, and the uncompressed body that they point into. Decompression stops when `memory` cannot grow.
    fn decode<P>(
        &self,
        mut body: Bytes,
        encoding: Option<&str>,
        memory: &mut Reservation,
        parse: P,
    ) -> Result<(SampleColumns, Bytes), WriteFailure>
    where
        P: FnOnce(Bytes, &mut SampleColumns) -> Result<Bytes, DecodeError>,
    {
        let start = Instant::now();
        if let Some(encoding) = encoding {
            let reserve = |bytes: usize| memory.grow(bytes).map_err(WriteFailure::from);
            body = compression::decompress_counted(encoding, body, self.decompressed_bytes_max, reserve)?;
        }
        let mut columns = self.columns.lock().pop().unwrap_or_default();
        match parse(body, &mut columns) {
            Ok(body) => {
                self.metrics.ingest.parse.observe_since(start);
                Ok((columns, body))
            }
            Err(error) => {
                self.keep(columns);
                Err(error.into())
            }
        }
    }

    async fn commit(&self, routed: &Routed, batches: Vec<ShardBatch>, commit: &Commit<'_>) -> Result<WriteReport, WriteFailure> {
        let start = Instant::now();
        let histograms = batches.iter().map(|batch| batch.histograms).sum();
        let shards = by_shard(batches);
        let outcomes = join_all(shards.into_iter().map(|part| self.commit_shard(routed, part, commit))).await;
        self.metrics.ingest.commit.observe_since(start);
        let mut report = WriteReport { refusals: routed.refusals.clone(), histograms, ..WriteReport::default() };
        let mut failure: Option<WriteFailure> = None;
        for outcome in outcomes {
            match outcome {
                Ok((mut outcome, entry)) => {
                    if !commit.rules.reports_conflicts {
                        report.unreported_conflicts += outcome.conflicts;
                        outcome.duplicates += std::mem::take(&mut outcome.conflicts);
                        outcome.first_replacing = None;
                    }
                    if let Some(ShardEntry { shard, .. }) = entry {
                        routed.explain(shard, &outcome, &mut report.refusals);
                    }
                    merge(&mut report.outcome, outcome);
                    report.entries.extend(entry);
                }
                Err(error) => {
                    failure = Some(match failure {
                        None => error,
                        Some(first) => first.and(error),
                    })
                }
            }
        }
        routed.explain_duplicates(report.outcome.duplicates, &mut report.refusals);
        self.count(&report.outcome);
        failure.map_or(Ok(report), Err)
    }

    /// Deletes samples on all shards; it affects writes that precede it in the log. If some shards are unreachable, the others have already
    /// deleted, and retrying is safe.
    pub async fn delete(&self, deletions: &[Deletion]) -> Result<(), WriteFailure> {
        let deadline = Instant::now() + self.timeout;
        let topology = self.router.topology()?;
        let mut builder = BatchBuilder::new(ConflictPolicy::LastWriteWins);
        deletions.iter().for_each(|deletion| builder.push_deletion(deletion));
        let payload = Bytes::from(builder.encode());
        let outcomes = join_all((0..topology.shards).map(|shard| {
            let payload = payload.clone();
            async move {
                let outcome = self.node.write(shard, payload, deadline.into()).await.map_err(unavailable)?.outcome;
                if outcome.first_problem.is_some() { Err(unaccounted(shard, &outcome)) } else { Ok(()) }
            }
        }));
        outcomes.await.into_iter().collect()
    }

    /// Commits a shard's batches in order, so that the later sample of a request wins. Returns the log entry of the last batch.
    async fn commit_shard(
        &self,
        routed: &Routed,
        batches: Vec<ShardBatch>,
        commit: &Commit<'_>,
    ) -> Result<(PartOutcome, Option<ShardEntry>), WriteFailure> {
        let (mut total, mut last) = (PartOutcome::default(), None);
        for batch in batches {
            let shard = batch.shard;
            let Written { outcome, entry } = self.commit_batch(batch, commit).await?;
            if outcome.unknown_series == 0 {
                merge(&mut total, outcome);
                last = Some(ShardEntry { shard, entry });
                continue;
            }
            let mut again = PartOutcome::default();
            for batch in self.router.encode_again(routed, shard, commit.rules.conflicts) {
                let Written { outcome, entry } = self.commit_batch(batch, commit).await?;
                if outcome.unknown_series > 0 {
                    return Err(unaccounted(shard, &outcome));
                }
                merge(&mut again, outcome);
                last = Some(ShardEntry { shard, entry });
            }
            // The shard's whole part was resent, so only this outcome counts.
            return Ok((again, last));
        }
        Ok((total, last))
    }

    async fn commit_batch(&self, batch: ShardBatch, commit: &Commit<'_>) -> Result<Written, WriteFailure> {
        let _turn = if batch.is_large() { Some(self.turn(batch.shard, commit).await?) } else { None };
        let ShardBatch { shard, samples, payload, .. } = batch;
        self.metrics.ingest.batch_bytes.add(payload.len() as u64);
        let written = self.node.write(shard, payload, commit.deadline.into()).await.map_err(unavailable)?;
        match is_accounted(&written.outcome, samples) {
            true => Ok(written),
            false => Err(unaccounted(shard, &written.outcome)),
        }
    }

    /// Waits until a large batch may be committed.
    async fn turn(&self, shard: ShardId, commit: &Commit<'_>) -> Result<Permit<Client>, WriteFailure> {
        let turns = Arc::clone(self.large_batches.lock().entry(shard).or_insert_with(|| FairSemaphore::new(LARGE_BATCHES_MAX, usize::MAX)));
        let waited = tokio::select! {
            biased;
            waited = tokio::time::timeout_at(commit.deadline.into(), turns.acquire(commit.client.clone())) => waited,
            // Fail all waiting batches at once, or they would hold write slots that other shards need.
            error = Box::pin(self.node.quorum_lost(shard)) => return Err(unavailable(error)),
        };
        let Ok(Ok(turn)) = waited else {
            return Err(WriteFailure::Unavailable(format!(
                "shard {shard} has not committed earlier writes in time (ingest.timeout); try again"
            )));
        };
        // On retry, new series are rejected and reported, and existing ones are stored.
        if commit.had_room && self.router.series_excess_bytes() > Some(SERIES_EXCESS_BYTES_MAX) {
            return Err(WriteFailure::Unavailable(SERIES_FULL.to_string()));
        }
        Ok(turn)
    }

    /// Counts the stored samples in the metrics.
    fn count(&self, outcome: &PartOutcome) {
        let metrics = &self.metrics.ingest;
        metrics.samples_accepted.add(outcome.accepted);
        metrics.samples_duplicate.add(outcome.duplicates);
        metrics.series_created.add(outcome.new_series);
    }

    /// The timestamps that are accepted now.
    pub fn bounds(&self) -> Bounds {
        self.router.bounds()
    }

    fn keep(&self, mut columns: SampleColumns) {
        columns.clear();
        let mut pool = self.columns.lock();
        if pool.len() < POOLED_MAX && pool.iter().chain([&columns]).map(SampleColumns::capacity_bytes).sum::<usize>() <= POOLED_BYTES_MAX {
            pool.push(columns);
        }
    }
}
