//! The server side of `remote`: serves reads for nodes that have no replica of a shard that this node has.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use formats::stored_series::StoredSeries;
use futures::StreamExt;
use model::heap::{FREE_MULTIPLE, ReadMemory};
use model::matcher::Matcher;
use model::rollup::{DownsampledRange, RollupBucket};
use promql::engine::{Engine, EngineOptions};
use promql::source::SelectHints;
use proto::query as wire;
use proto::query::query_server::{Query, QueryServer};
use raft::{Node, ReadError};
use storage::Shard;
use storage::chunk::{Encoder, Hint, SAMPLES_MAX};
use storage::labels::{SeriesHash, SeriesId};
use storage::rollup::BUCKETS_MAX;
use tokio::sync::{OnceCell, Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::config::QuerySettings;
use crate::fairness::{Client, FairSemaphore, Permit};
use crate::ingest::dry_run::DryRuns;
use crate::ingest::series_limit::SeriesLimits;
use crate::large_calls::{LargeCalls, holding, large_answer};
use crate::peers::{MESSAGE_BYTES_MAX, check_label_bytes};
use crate::query::admission::QueryDeadline;
use crate::query::exemplars::{ExemplarList, metadata_bytes, metadata_to_wire, series_to_wire};
use crate::query::label_queries::{LabelQuery, labels_of_replica};
use crate::query::peer_read::{FrameStream, Frames, PeerRead};
use crate::query::pushdown::{ShardSource, send_evaluated};
use crate::query::replicas::{fresh_replica, full_replica};
use crate::query::shards::convert::{labels_to_canonical, selectors_from_wire, subplan_from_wire};
use crate::query::shards::histograms;
use crate::query::shards::local::{LocalCursor, select_until};
use crate::query::shards::ordered::OrderedCursor;
use crate::query::shards::remote::status;
use crate::self_metrics::SelfMetrics;
use crate::system::blocking::{run_in_slot, spawn_for_peer};
use crate::system::memory_limiter;

/// A frame is sent when it holds this much.
const FRAME_BYTES: usize = 256 * 1024;
/// The limit for the encoded histograms of one series, which are copied for sending.
const HISTOGRAMS_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 2;
/// How many frames are buffered for a slow client before an evaluation pauses.
const FRAMES_WAITING: usize = 4;
/// A failover takes one to two seconds, so waiting longer for a quorum does not help.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
/// See [`evaluation_slot`].
const FIRST_SLOT_WAIT: Duration = Duration::from_millis(30);
/// Limit on a request, which holds matchers, hashes or a batch.
const QUESTION_BYTES_MAX: usize = 64 << 20;
/// Lookups belong to writes, which must not wait for queries.
static LOOKUPS: Semaphore = Semaphore::const_new(4);

/// The gRPC query service. It is created before the node, which needs it to start; until the node is attached, it returns `Unavailable`.
#[derive(Clone)]
pub struct PeerService {
    node: Arc<OnceCell<Arc<Node>>>,
    engine: Arc<Engine>,
    /// Limits concurrent evaluations of query parts, which are CPU-bound. The calling nodes limit how many are queued.
    evaluations: Arc<FairSemaphore<u64>>,
    /// Limits all other work for queries; see [`PeerRead`].
    reads: Arc<FairSemaphore<u64>>,
    metrics: Arc<SelfMetrics>,
    series_limits: Arc<SeriesLimits>,
    dry_runs: DryRuns,
}

impl PeerService {
    pub fn new(settings: &QuerySettings, series_limits: Arc<SeriesLimits>, dry_runs: DryRuns, metrics: Arc<SelfMetrics>) -> PeerService {
        let limits = EngineOptions {
            threads_max: memory_limiter::cores(),
            samples_max: settings.samples_max,
            memory_bytes_max: settings.memory_bytes,
            timeout: settings.timeout,
            ..EngineOptions::default()
        };
        let (engine, slots) = (Arc::new(Engine::new(limits)), || FairSemaphore::new(settings.concurrency, usize::MAX));
        PeerService { node: Arc::new(OnceCell::new()), engine, evaluations: slots(), reads: slots(), metrics, series_limits, dry_runs }
    }

    /// Called once, when the node has started.
    pub fn attach(&self, node: Arc<Node>) {
        let _ = self.node.set(node);
    }

    pub fn into_server(self) -> LargeCalls<QueryServer<PeerService>> {
        let server = QueryServer::new(self).max_decoding_message_size(QUESTION_BYTES_MAX).max_encoding_message_size(usize::MAX);
        LargeCalls::new(server, QUESTION_BYTES_MAX)
    }

    fn node(&self) -> Result<&Arc<Node>, Status> {
        self.node.get().ok_or_else(|| Status::unavailable("the node is starting"))
    }

    /// Opens the local replica at the requested consistency. The work on it stops when the [`PeerRead`] is dropped.
    async fn open(&self, selection: Option<wire::Selection>) -> Result<(Selected, PeerRead), Status> {
        let selection = selection.ok_or_else(|| Status::invalid_argument("a selection is missing"))?;
        let node = self.node()?;
        let deadline = Instant::now() + Duration::from_millis(selection.deadline_ms.into());
        let replica = match selection.consistency() {
            wire::Consistency::Strong => {
                let confirmed = deadline.min(Instant::now() + BARRIER_TIMEOUT);
                fresh_replica(node, selection.shard, confirmed, None).await.map_err(|error| barrier_status(&error))?
            }
            wire::Consistency::Eventual => full_replica(node, selection.shard),
        };
        let replica = replica.ok_or_else(|| no_replica(selection.shard))?;
        let read = PeerRead::new(Arc::clone(&self.reads), selection.client, deadline);
        let matchers = wire::MatcherSet { matchers: selection.matchers };
        Ok((Selected { replica, matchers, start_ms: selection.start_ms, end_ms: selection.end_ms, deadline: read.deadline.clone() }, read))
    }
}

/// Call it only with a slot: patterns take megabytes, and any number of calls may be waiting.
fn compile(matchers: wire::MatcherSet, deadline: &QueryDeadline) -> Result<Vec<Matcher>, Status> {
    Ok(selectors_from_wire(&[matchers], deadline).map_err(status)?.concat())
}

/// An evaluation keeps its slot while its result is unread, because it keeps its memory. Its caller may be waiting for another evaluation
/// that needs a slot. So after a quarter of the query's time the wait ends with `Unimplemented`, upon which the caller reads the samples and
/// evaluates them itself. That costs much more, so a client whose own queries fill the queue waits.
///
/// A client that has no slot here waits only [`FIRST_SLOT_WAIT`]: its query may be small, and those of others may take minutes.
async fn evaluation_slot(slots: &Arc<FairSemaphore<u64>>, client: u64, deadline: Instant) -> Result<Permit<u64>, Status> {
    let giving_up = async {
        let wait_max = deadline.saturating_duration_since(Instant::now()) / 4;
        tokio::time::sleep(wait_max.min(FIRST_SLOT_WAIT)).await;
        if slots.is_held_by(&client) {
            tokio::time::sleep(wait_max.saturating_sub(FIRST_SLOT_WAIT)).await;
        }
    };
    let slot = tokio::select! {
        biased;
        slot = slots.acquire(client) => slot.ok(),
        () = giving_up => None,
    };
    slot.ok_or_else(|| Status::unimplemented("no slot is free to evaluate a part of a query (query.concurrency)"))
}

/// A selection resolved on this node.
struct Selected {
    replica: Arc<Shard>,
    /// See [`compile`].
    matchers: wire::MatcherSet,
    start_ms: i64,
    end_ms: i64,
    deadline: QueryDeadline,
}

#[tonic::async_trait]
impl Query for PeerService {
    type SamplesStream = FrameStream<wire::SamplesFrame>;
    type EvaluateStream = FrameStream<wire::EvaluateFrame>;
    type SeriesStream = FrameStream<wire::SeriesFrame>;

    async fn samples(&self, request: Request<wire::SamplesRequest>) -> Result<Response<Self::SamplesStream>, Status> {
        let mut request = request.into_inner();
        let (selected, read) = self.open(request.selection.take()).await?;
        let metrics = Arc::clone(&self.metrics);
        if request.by_labels {
            return Ok(Response::new(read.stream(move || frames_by_labels(selected, &request, metrics))));
        }
        Ok(Response::new(read.stream(move || sample_frames(selected, &request, metrics))))
    }

    async fn evaluate(&self, request: Request<wire::EvaluateRequest>) -> Result<Response<Self::EvaluateStream>, Status> {
        let mut request = request.into_inner();
        let subplan = subplan_from_wire(&request).ok_or_else(|| Status::unimplemented("pieces of queries of another version"))?;
        let (Selected { replica, start_ms, deadline, .. }, read) = self.open(request.selection.take()).await?;
        let slot = evaluation_slot(&self.evaluations, read.client, deadline.at).await?;
        let (engine, metrics) = (Arc::clone(&self.engine), Arc::clone(&self.metrics));
        Ok(stream_blocking(read, move |sender| {
            let _slot = slot;
            let conditions = selectors_from_wire(&request.conditions, &deadline).map_err(status)?.concat();
            let source = ShardSource { replica, oldest_ms: start_ms, conditions, deadline, metrics };
            send_evaluated(&engine, &source, &subplan, sender)
        }))
    }

    async fn series(&self, request: Request<wire::SeriesRequest>) -> Result<Response<Self::SeriesStream>, Status> {
        let request = request.into_inner();
        let (selected, read) = self.open(request.selection).await?;
        let limit = limit_of(request.limit);
        Ok(Response::new(read.stream(move || series_frames(selected, limit))))
    }

    async fn labels(&self, request: Request<wire::LabelsRequest>) -> Result<Response<wire::LabelsAnswer>, Status> {
        let request = request.into_inner();
        let (selected, read) = self.open(request.selection).await?;
        let limit = limit_of(request.limit);
        let job = read.run(move || {
            let Selected { replica, matchers, start_ms, end_ms, deadline } = selected;
            let found = select_until(&compile(matchers, &deadline)?, &deadline, |matchers| {
                if request.with_counts {
                    return replica.label_value_counts(&request.name, matchers, start_ms, end_ms).into_iter().unzip();
                }
                let question = if request.name.is_empty() { LabelQuery::Names } else { LabelQuery::Values(request.name) };
                (labels_of_replica(&replica, matchers, start_ms, end_ms, &question, limit), Vec::new())
            });
            let (texts, counts): (Vec<Arc<str>>, Vec<u64>) = found.map_err(status)?;
            let bytes = texts.iter().map(|text| text.len()).sum();
            check_label_bytes(bytes)?;
            let copy = || wire::LabelsAnswer { texts: texts.iter().map(|text| text.to_string()).collect(), counts };
            large_answer(bytes + texts.len() * size_of::<String>(), copy)
        });
        job.await
    }

    async fn count(&self, request: Request<wire::CountRequest>) -> Result<Response<wire::CountAnswer>, Status> {
        let (selected, read) = self.open(request.into_inner().selection).await?;
        let job = read.run(move || {
            let Selected { replica, matchers, start_ms, end_ms, deadline } = selected;
            select_until(&compile(matchers, &deadline)?, &deadline, |matchers| replica.count(matchers, start_ms, end_ms)).map_err(status)
        });
        Ok(Response::new(wire::CountAnswer { series: job.await? }))
    }

    async fn exemplars(&self, request: Request<wire::ExemplarsRequest>) -> Result<Response<wire::ExemplarsAnswer>, Status> {
        let request = request.into_inner();
        let (Selected { replica, start_ms, end_ms, deadline, .. }, read) = self.open(request.selection).await?;
        let selectors = request.selectors;
        let job = read.run(move || {
            let selectors = selectors_from_wire(&selectors, &deadline);
            let mut list = ExemplarList::new(MESSAGE_BYTES_MAX);
            list.add_replica(&replica, &selectors.map_err(status)?, (start_ms, end_ms), &deadline).map_err(status)?;
            large_answer(list.bytes(), || wire::ExemplarsAnswer { series: list.series().iter().map(series_to_wire).collect() })
        });
        job.await
    }

    async fn metadata(&self, request: Request<wire::MetadataRequest>) -> Result<Response<wire::MetadataAnswer>, Status> {
        let wire::MetadataRequest { selection, metric } = request.into_inner();
        let (Selected { replica, .. }, read) = self.open(selection).await?;
        let job = read.run(move || {
            let entries = replica.metadata(metric.as_deref());
            large_answer(metadata_bytes(&entries), || wire::MetadataAnswer { entries: entries.into_iter().map(metadata_to_wire).collect() })
        });
        job.await
    }

    async fn lookup(&self, request: Request<wire::LookupRequest>) -> Result<Response<wire::LookupAnswer>, Status> {
        let request = request.into_inner();
        let replica = self.node()?.replica_for_lookups(request.shard);
        let replica = replica.ok_or_else(|| Status::unavailable(format!("no replica of shard {} is ready here", request.shard)))?;
        if !request.hashes.len().is_multiple_of(16) {
            return Err(Status::invalid_argument("hashes are 16 bytes each"));
        }
        let (node, limits) = (Arc::clone(self.node()?), Arc::clone(&self.series_limits));
        let look_up = move || {
            let hashes: Vec<SeriesHash> =
                request.hashes.as_chunks::<16>().0.iter().map(|bytes| SeriesHash::from_le_bytes(*bytes)).collect();
            let mut ids: Vec<SeriesId> = Vec::with_capacity(hashes.len());
            let shards = node.shard_map().shard_count();
            let level = limits.look_up(&node, &replica, shards, &hashes, &mut ids);
            let ids = ids.iter().flat_map(|id| id.to_le_bytes()).collect::<Vec<u8>>().into();
            wire::LookupAnswer { ids, reserve_used: level.used, remaining_count: level.remaining_count as u64 }
        };
        run_in_slot(&LOOKUPS, look_up).await.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }

    async fn dry_run(&self, request: Request<wire::DryRunRequest>) -> Result<Response<wire::DryRunAnswer>, Status> {
        let wire::DryRunRequest { shard, batch, client } = request.into_inner();
        let replica = self.node()?.replica_for_estimates(shard).ok_or_else(|| no_replica(shard))?;
        let part = self.dry_runs.first_part(replica, batch, client).await.map_err(|failure| Status::unavailable(failure.to_string()))?;
        Ok(Response::new(part.into()))
    }
}

/// 0 is no limit.
fn limit_of(limit: u64) -> usize {
    usize::try_from(limit).ok().filter(|&limit| limit > 0).unwrap_or(usize::MAX)
}

/// Runs `send` on a blocking thread and streams what it sends. `read` lives until the caller has read everything or disconnected.
fn stream_blocking<T, F>(read: PeerRead, send: F) -> Response<FrameStream<T>>
where
    T: Send + 'static,
    F: FnOnce(&mpsc::Sender<Result<T, Status>>) -> Result<(), Status> + Send + 'static,
{
    let (sender, receiver) = mpsc::channel(FRAMES_WAITING);
    spawn_for_peer(Client::id_in(read.client), move || {
        if let Err(status) = send(&sender) {
            let _ = sender.blocking_send(Err(status));
        }
    });
    Response::new(Box::pin(ReceiverStream::new(receiver).inspect(move |_| {
        let _alive = &read;
    })))
}

fn sample_frames(
    selected: Selected,
    request: &wire::SamplesRequest,
    metrics: Arc<SelfMetrics>,
) -> Result<Frames<wire::SamplesFrame>, Status> {
    let Selected { replica, matchers, start_ms, end_ms, deadline } = selected;
    let hints =
        SelectHints { step_ms: request.step_ms, range_ms: request.range_ms, only_newest: request.only_newest, ..SelectHints::default() };
    let matchers = compile(matchers, &deadline)?;
    let mut cursor = LocalCursor::open(replica, &matchers, (start_ms, end_ms), (&hints, usize::MAX), &deadline, metrics).map_err(status)?;
    Ok(Box::new(move || {
        let (mut timestamps, mut values) = (Vec::new(), Vec::new());
        let mut encoder = Encoder::new();
        let mut frame = wire::SamplesFrame::default();
        let mut frame_bytes = 0;
        while let Some(id) = cursor.next_into(&mut timestamps, &mut values).map_err(status)? {
            deadline.check("reading samples").map_err(status)?;
            let Some(labels) = canonical_labels(cursor.shard(), id) else { continue };
            let histogram_bytes: usize = cursor.histograms().iter().map(|(_, histogram)| histogram.memory_bytes()).sum();
            let while_encoding = reserve(histogram_bytes + size_of_val(&values[..]))?;
            let mut histograms = Vec::new();
            if !cursor.histograms().is_empty() {
                let samples = histograms::take_out(cursor.histograms(), &mut timestamps, &mut values);
                histograms = histograms::encode(&mut encoder, start_ms, &samples, HISTOGRAMS_BYTES_MAX, &deadline).map_err(status)?;
            }
            let chunks = encode_chunks(&mut encoder, start_ms, &timestamps, &values);
            let rollups = encode_rollups(&mut encoder, start_ms, &cursor.buckets());
            let encoded_bytes = labels.len() + histograms.len() + chunks.iter().chain(&rollups).map(Bytes::len).sum::<usize>();
            frame_bytes += encoded_bytes;
            drop(while_encoding);
            // One copy is in the frame, and one will be in tonic's buffer. The labels keep the reservation until then.
            let labels = match reserve(2 * encoded_bytes)? {
                Some(copies) => holding(labels, copies),
                None => labels,
            };
            frame.series.push(wire::SeriesSamples { labels, chunks, histograms: histograms.into(), rollups });
            if frame.downsampled.is_empty() {
                frame.downsampled = cursor.downsampled().iter().map(downsampled_to_proto).collect();
            }
            if frame_bytes >= FRAME_BYTES {
                return Ok((frame, false));
            }
        }
        frame.is_last = true;
        Ok((frame, true))
    }))
}

/// Reserves `bytes` that the free memory does not show yet, so that other reads do not take them. `None` if they are too few to count.
fn reserve(bytes: usize) -> Result<Option<ReadMemory>, Status> {
    let (memory, reserved) = (ReadMemory::default(), FREE_MULTIPLE * bytes);
    if reserved <= ReadMemory::SMALL_BYTES {
        return Ok(None);
    }
    if memory.resize(reserved) { Ok(Some(memory)) } else { Err(Status::unavailable(ReadMemory::REFUSAL)) }
}

/// As `sample_frames`, in the order of the labels.
fn frames_by_labels(
    selected: Selected,
    request: &wire::SamplesRequest,
    metrics: Arc<SelfMetrics>,
) -> Result<Frames<wire::SamplesFrame>, Status> {
    let Selected { replica, matchers, start_ms, end_ms, deadline } = selected;
    let selectors = match &request.selectors[..] {
        [] => vec![compile(matchers, &deadline)?],
        sets => selectors_from_wire(sets, &deadline).map_err(status)?,
    };
    let mut cursor = OrderedCursor::open(&replica, &selectors, (start_ms, end_ms), &deadline, metrics).map_err(status)?;
    cursor.set_only_newest(request.only_newest);
    Ok(Box::new(move || {
        let mut encoder = Encoder::new();
        let mut frame = wire::SamplesFrame::default();
        let mut frame_bytes = 0;
        while let Some(StoredSeries { labels, timestamps, values, histograms }) = cursor.next().map_err(status)? {
            let labels: Bytes = labels_to_canonical(&labels).into();
            let chunks = encode_chunks(&mut encoder, start_ms, &timestamps, &values);
            let encoded = histograms::encode(&mut encoder, start_ms, &histograms, HISTOGRAMS_BYTES_MAX, &deadline).map_err(status)?;
            frame_bytes += labels.len() + encoded.len() + chunks.iter().map(Bytes::len).sum::<usize>();
            frame.series.push(wire::SeriesSamples { labels, chunks, histograms: encoded.into(), rollups: Vec::new() });
            if frame_bytes >= FRAME_BYTES {
                return Ok((frame, false));
            }
        }
        frame.is_last = true;
        Ok((frame, true))
    }))
}

fn downsampled_to_proto(downsampled: &DownsampledRange) -> wire::DownsampledRange {
    let DownsampledRange { from_ms, until_ms, distance_ms } = *downsampled;
    wire::DownsampledRange { from_ms, until_ms, distance_ms }
}

fn encode_rollups(encoder: &mut Encoder, base_ms: i64, buckets: &[RollupBucket]) -> Vec<Bytes> {
    let records = buckets.chunks(BUCKETS_MAX).map(|buckets| {
        let mut out = Vec::new();
        storage::rollup::encode(base_ms, buckets, encoder, &mut out);
        Bytes::from(out)
    });
    records.collect()
}

fn encode_chunks(encoder: &mut Encoder, base_ms: i64, timestamps: &[i64], values: &[f64]) -> Vec<Bytes> {
    let mut hint = Hint::default();
    let parts = timestamps.chunks(SAMPLES_MAX).zip(values.chunks(SAMPLES_MAX));
    parts
        .map(|(timestamps, values)| {
            let mut out = Vec::new();
            encoder.encode(base_ms, timestamps, values, &mut hint, &mut out);
            Bytes::from(out)
        })
        .collect()
}

fn series_frames(selected: Selected, limit: usize) -> Result<Frames<wire::SeriesFrame>, Status> {
    let Selected { replica, matchers, start_ms, end_ms, deadline } = selected;
    let ids = select_until(&compile(matchers, &deadline)?, &deadline, |matchers| replica.select(matchers, start_ms, end_ms))
        .map_err(status)?
        .map_err(|error| Status::internal(error.to_string()))?;
    let mut ids = ids.into_iter().take(limit);
    Ok(Box::new(move || {
        let mut frame = wire::SeriesFrame::default();
        let mut frame_bytes = 0;
        for labels in ids.by_ref().filter_map(|id| canonical_labels(&replica, id)) {
            frame_bytes += labels.len();
            frame.labels.push(labels);
            if frame_bytes >= FRAME_BYTES {
                return Ok((frame, false));
            }
        }
        frame.is_last = true;
        Ok((frame, true))
    }))
}

/// `None` when the series was removed meanwhile.
fn canonical_labels(shard: &Shard, series: SeriesId) -> Option<Bytes> {
    Some(labels_to_canonical(&shard.labels(series)?).into())
}

fn no_replica(shard: u32) -> Status {
    Status::failed_precondition(format!("this node holds no replica of shard {shard}"))
}

fn barrier_status(error: &ReadError) -> Status {
    Status::unavailable(error.to_string())
}

#[cfg(test)]
mod tests {
    use storage::batch::{self, BatchBuilder, Command, ConflictPolicy};
    use storage::index::DAY_MS;
    use storage::rollup::Resolution;
    use storage::{HashKey, MemoryDisk, RollupRetention};

    use super::*;
    use crate::query::admission::Cancel;

    #[test]
    fn a_peer_reads_the_rollups_that_a_local_replica_would() {
        let (day, rollups) = (20_029, RollupRetention { five_minutes_ms: 100 * DAY_MS, hour_ms: 100 * DAY_MS });
        let engine = storage::Engine::open_in_memory(&MemoryDisk::new(), storage::EngineOptions { rollups, ..Default::default() }).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let (replica, start_ms, end_ms) = (engine.open_shard(0).unwrap(), day * DAY_MS, (day + 7) * DAY_MS);
        let (mut samples, mut labels) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        storage::labels::canonicalize(&mut vec![("__name__", "up")], &mut labels).unwrap();
        let series = samples.define(&labels);
        for time_ms in (start_ms..end_ms).step_by(20 * 60_000) {
            samples.push_defined(series, time_ms, 1.0);
        }
        replica.apply(1, &batch::join(&[samples.encode().into()])).unwrap();
        let frozen = replica.freeze().unwrap();
        frozen.persist().unwrap();
        replica.release(frozen);
        let mut command = BatchBuilder::new(ConflictPolicy::Reject);
        command.set_command(&Command::RollUp { now_ms: end_ms, days: vec![day], finest: Some(Resolution::FiveMinutes) });
        replica.apply(2, &batch::join(&[command.encode().into()])).unwrap();
        engine.roll_up(0, &|| true).unwrap();

        let cancel = Cancel::default();
        let buckets = |step_ms: i64, range_ms: i64| {
            let (matchers, deadline) = (vec![Matcher::equal("__name__", "up")], cancel.deadline(Instant::now() + Duration::from_secs(600)));
            let matchers = wire::MatcherSet { matchers: crate::query::shards::convert::matchers_to_wire(&matchers) };
            let selected = Selected { replica: Arc::clone(&replica), matchers, start_ms, end_ms, deadline };
            let request = wire::SamplesRequest { step_ms, range_ms, ..Default::default() };
            let mut frames = sample_frames(selected, &request, Arc::default()).unwrap();
            let (frame, mut buckets) = (frames().unwrap().0, Vec::new());
            for record in &frame.series[0].rollups {
                buckets.extend(storage::rollup::decode(record, start_ms).unwrap());
            }
            buckets.len()
        };
        assert!(buckets(0, DAY_MS) < buckets(0, 0));
        assert_eq!((buckets(DAY_MS, 0), buckets(DAY_MS, 60_000)), (buckets(0, DAY_MS), buckets(0, 0)));
    }

    /// The memory that the frame of one series with 300 000 samples keeps reserved.
    fn reserved_for_frame(value: impl Fn() -> f64) -> usize {
        let engine = storage::Engine::open_in_memory(&MemoryDisk::new(), storage::EngineOptions::default()).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let (replica, start_ms, count) = (engine.open_shard(0).unwrap(), 20_029 * DAY_MS, 300_000);
        let (mut samples, mut labels) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        storage::labels::canonicalize(&mut vec![("__name__", "up")], &mut labels).unwrap();
        let series = samples.define(&labels);
        (start_ms..start_ms + count).for_each(|time_ms| samples.push_defined(series, time_ms, value()));
        replica.apply(1, &batch::join(&[samples.encode().into()])).unwrap();
        let matchers = wire::MatcherSet { matchers: crate::query::shards::convert::matchers_to_wire(&[Matcher::equal("__name__", "up")]) };
        let deadline = QueryDeadline::at(Instant::now() + Duration::from_secs(600));
        let selected = Selected { replica, matchers, start_ms, end_ms: start_ms + count, deadline };
        let frame = sample_frames(selected, &Default::default(), Arc::default()).unwrap()().unwrap();
        let with_frame = ReadMemory::all();
        drop(frame);
        with_frame.saturating_sub(ReadMemory::all())
    }

    #[test]
    fn a_waiting_frame_counts_by_its_encoded_size() {
        assert!(reserved_for_frame(rand::random) > ReadMemory::SMALL_BYTES);
        assert!(reserved_for_frame(|| 1.0) < ReadMemory::SMALL_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn an_evaluation_that_gets_no_slot_is_left_to_the_caller() {
        let (slots, deadline) = (FairSemaphore::new(1, usize::MAX), Instant::now() + Duration::from_secs(120));
        let _unread = evaluation_slot(&slots, 7, deadline).await.expect("free");
        assert_eq!(evaluation_slot(&slots, 7, deadline).await.err().map(|failure| failure.code()), Some(tonic::Code::Unimplemented));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_without_a_slot_does_not_wait_for_those_of_others() {
        let (slots, deadline) = (FairSemaphore::new(1, usize::MAX), Instant::now() + Duration::from_secs(120));
        let _all =
            [evaluation_slot(&slots, 1, deadline).await.expect("free"), evaluation_slot(&slots, 2, deadline).await.expect("reserved")];
        let waiting = |client| tokio::time::timeout(2 * FIRST_SLOT_WAIT, evaluation_slot(&slots, client, deadline));
        assert!(waiting(1).await.is_err(), "still queued");
        assert!(waiting(3).await.is_ok_and(|slot| slot.is_err()));
    }
}
