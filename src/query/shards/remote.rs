//! Series of a shard that another node holds, streamed over gRPC into the engine's buffer. The engine is synchronous and runs on a blocking
//! thread, so frames come through a channel that a task of the runtime fills; the channel's capacity applies backpressure to a fast peer.
//! That task ends the call at the query's deadline, when its client has disconnected, and when the engine stops reading.

use std::sync::Arc;
use std::time::Instant;

use formats::stored_series::StoredSeries;
use model::rollup::{DownsampledRange, RollupBucket};
use promql::source::{PartFrame, SelectHints, SeriesBuffer, SeriesCursor, SourceError};
use prost::Message;
use proto::query as wire;
use storage::StorageError;
use storage::chunk::ChunkView;
use storage::histogram::chunk::HistogramSample;
use storage::labels::ShardId;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::{Code, Response, Status, Streaming};

use crate::fairness::Lease;
use crate::peers::{Peers, code_of};
use crate::query::admission::QueryDeadline;
use crate::query::shards::convert::labels_from_canonical;
use crate::query::shards::label_memory::hold_labels;
use crate::query::shards::local::SERIES_BYTES_MAX;
use crate::query::shards::{growing_limit, histograms};
use crate::system::mutex::Mutex;

/// Frames of about 256 KiB each that wait for the engine.
const FRAMES_WAITING: usize = 2;
/// What a stream of several frames holds while its reader is slow: its HTTP/2 window of 2 MiB, and four frames, which take up to 1 MiB
/// each once they are decoded.
const READ_AHEAD_BYTES: usize = 6 << 20;
/// See [`send_frame`].
const LARGE_FRAME_BYTES: usize = 1 << 20;
/// Completes "query timed out while …".
pub const WAITING_FOR_PEER: &str = "waiting for another node";

type Frame = Result<wire::SamplesFrame, Status>;

/// Reads the response of one peer.
pub struct RemoteCursor {
    shard: ShardId,
    base_ms: i64,
    frames: mpsc::Receiver<Frame>,
    series: std::vec::IntoIter<wire::SeriesSamples>,
    downsampled: Vec<DownsampledRange>,
    /// Whether the last frame has arrived. A stream also ends when its sender dies, and is then incomplete.
    is_complete: bool,
    /// The memory that one series may take.
    bytes_max: usize,
    /// What sufficed for every series so far; see [`growing_limit::decode`].
    series_bytes: usize,
    /// For [`READ_AHEAD_BYTES`]. The task that receives the frames takes them.
    _memory: Option<Arc<Mutex<Lease>>>,
}

impl RemoteCursor {
    /// Sends the request in the background; the first `next` waits for the first frame.
    pub fn open(
        peers: &Peers,
        runtime: &Handle,
        deadline: &QueryDeadline,
        selection: wire::Selection,
        hints: &SelectHints,
    ) -> RemoteCursor {
        let request =
            wire::SamplesRequest { step_ms: hints.step_ms, range_ms: hints.range_ms, only_newest: hints.only_newest, ..Default::default() };
        RemoteCursor::ask(peers, runtime, deadline, selection, request, None)
    }

    /// The same with the series of any of `selectors`, in the order of their labels. It fails if `memory` has no room for its read-ahead.
    pub fn open_by_labels(
        peers: &Peers,
        runtime: &Handle,
        deadline: &QueryDeadline,
        selection: wire::Selection,
        selectors: Vec<wire::MatcherSet>,
        only_newest: bool,
        memory: Lease,
    ) -> RemoteCursor {
        let request = wire::SamplesRequest { by_labels: true, selectors, only_newest, ..Default::default() };
        RemoteCursor::ask(peers, runtime, deadline, selection, request, Some(memory))
    }

    fn ask(
        peers: &Peers,
        runtime: &Handle,
        deadline: &QueryDeadline,
        selection: wire::Selection,
        request: wire::SamplesRequest,
        memory: Option<Lease>,
    ) -> RemoteCursor {
        let (sender, frames) = mpsc::channel(FRAMES_WAITING);
        let mut memory = memory.map(|memory| Arc::new(Mutex::new(memory)));
        let cursor = RemoteCursor { _memory: memory.clone(), ..RemoteCursor::over(selection.shard, selection.start_ms, frames) };
        let reserve = move |frame: &wire::SamplesFrame| match memory.take().filter(|_| !frame.is_last) {
            Some(memory) => hold_labels(&mut memory.lock(), READ_AHEAD_BYTES).map_err(status),
            None => Ok(()),
        };
        let (peers, deadline) = (peers.clone(), deadline.clone());
        runtime.spawn(async move {
            let (shard, client) = (selection.shard, selection.client);
            let request = wire::SamplesRequest { selection: Some(selection), ..request };
            let answer = peers.read(shard, client, request, |mut peer, request| async move { peer.samples(request).await });
            pump(answer, &deadline, sender, reserve).await;
        });
        cursor
    }

    fn over(shard: ShardId, base_ms: i64, frames: mpsc::Receiver<Frame>) -> RemoteCursor {
        RemoteCursor {
            shard,
            base_ms,
            frames,
            series: Vec::new().into_iter(),
            downsampled: Vec::new(),
            is_complete: false,
            bytes_max: SERIES_BYTES_MAX,
            series_bytes: 0,
            _memory: None,
        }
    }

    /// Lowers [`SERIES_BYTES_MAX`].
    pub fn at_most(mut self, bytes: usize) -> RemoteCursor {
        self.bytes_max = self.bytes_max.min(bytes);
        self
    }

    /// The next series as it is stored.
    pub fn next_stored(&mut self) -> Result<Option<StoredSeries>, SourceError> {
        let Some(series) = self.receive()? else { return Ok(None) };
        let mut floats = SeriesBuffer::default();
        let histograms = self.decode(&series, &mut floats, |histograms, _| histograms)?;
        let SeriesBuffer { labels, timestamps, values, .. } = floats;
        Ok(Some(StoredSeries { labels, timestamps, values, histograms }))
    }

    /// Replaces the floats in `buffer`, and passes the histograms to `finish` while the memory is still reserved.
    fn decode<T>(
        &mut self,
        series: &wire::SeriesSamples,
        buffer: &mut SeriesBuffer,
        finish: fn(Vec<HistogramSample>, &mut SeriesBuffer) -> T,
    ) -> Result<T, SourceError> {
        let (bytes_max, mut sufficed) = (buffer.bytes_max.unwrap_or(usize::MAX).min(self.bytes_max), self.series_bytes);
        let decoded = growing_limit::decode(&mut sufficed, bytes_max, |bytes| {
            buffer.clear();
            Ok(finish(self.decode_within(series, buffer, bytes)?, buffer))
        });
        self.series_bytes = sufficed;
        decoded
    }

    /// Fills in the floats, and returns the histograms. The limit is that of a local series, without the reader's overhead per histogram.
    fn decode_within(
        &self,
        series: &wire::SeriesSamples,
        buffer: &mut SeriesBuffer,
        bytes_max: usize,
    ) -> Result<Vec<HistogramSample>, SourceError> {
        let too_large = || SourceError::TooLarge(format!("shard {}: {}", self.shard, StorageError::SeriesTooLarge(bytes_max)));
        let room = |buffer: &SeriesBuffer| {
            let taken = buffer.timestamps.len() * size_of::<(i64, f64)>() + buffer.buckets.len() * size_of::<RollupBucket>();
            bytes_max.checked_sub(taken).ok_or_else(too_large)
        };
        buffer.labels = labels_from_canonical(&series.labels);
        for chunk in &series.chunks {
            ChunkView::parse(chunk, self.base_ms)
                .and_then(|view| view.decode_into(&mut buffer.timestamps, &mut buffer.values))
                .map_err(|error| SourceError::Failed(format!("shard {}: decode a peer's chunk: {error}", self.shard)))?;
            room(buffer)?;
        }
        for record in &series.rollups {
            storage::rollup::decode(record, self.base_ms)
                .map(|buckets| buffer.buckets.extend(buckets))
                .map_err(|error| SourceError::Failed(format!("shard {}: decode a peer's rollups: {error}", self.shard)))?;
            room(buffer)?;
        }
        storage::histogram::chunk::decode_within(&series.histograms, self.base_ms, room(buffer)?)
            .map_err(|error| SourceError::Failed(format!("shard {}: decode a peer's histograms: {error}", self.shard)))?
            .ok_or_else(too_large)
    }

    /// The next series of the frames; `None` at the end.
    fn receive(&mut self) -> Result<Option<wire::SeriesSamples>, SourceError> {
        loop {
            if let Some(series) = self.series.next() {
                return Ok(Some(series));
            }
            if self.is_complete {
                return Ok(None);
            }
            match self.frames.blocking_recv() {
                Some(Ok(frame)) => {
                    self.is_complete = frame.is_last;
                    self.series = frame.series.into_iter();
                    let to_engine = |one: &wire::DownsampledRange| DownsampledRange {
                        from_ms: one.from_ms,
                        until_ms: one.until_ms,
                        distance_ms: one.distance_ms,
                    };
                    self.downsampled = frame.downsampled.iter().map(to_engine).collect();
                }
                Some(Err(status)) => return Err(source_error(self.shard, &status)),
                None => return Err(source_error(self.shard, &cut_short())),
            }
        }
    }
}

impl SeriesCursor for RemoteCursor {
    fn next(&mut self, buffer: &mut SeriesBuffer) -> Result<bool, SourceError> {
        buffer.clear();
        let Some(series) = self.receive()? else { return Ok(false) };
        self.decode(&series, buffer, histograms::put_in)?;
        buffer.downsampled.extend_from_slice(&self.downsampled);
        Ok(true)
    }
}

/// Forwards the frames of a call while the query needs them. Dropping the call resets its stream, which cancels the work on the peer.
/// An error of `reserve`, which sees each frame first, ends the call.
async fn pump<T: Message>(
    answer: impl Future<Output = Result<Response<Streaming<T>>, Status>>,
    deadline: &QueryDeadline,
    sender: mpsc::Sender<Result<T, Status>>,
    reserve: impl FnMut(&T) -> Result<(), Status>,
) {
    let passed = tokio::select! {
        passed = deadline.wait_for(WAITING_FOR_PEER, pass_on(answer, &sender, reserve)) => passed,
        () = sender.closed() => return,
    };
    if let Err(failure) = passed.unwrap_or_else(|stopped| Err(status(stopped))) {
        let _ = sender.send(Err(failure)).await;
    }
}

/// Forwards frames until the stream ends or the engine stops reading. The reader checks whether the stream was complete.
async fn pass_on<T: Message>(
    answer: impl Future<Output = Result<Response<Streaming<T>>, Status>>,
    sender: &mpsc::Sender<Result<T, Status>>,
    mut reserve: impl FnMut(&T) -> Result<(), Status>,
) -> Result<(), Status> {
    let mut stream = answer.await?.into_inner();
    while let Some(frame) = stream.message().await? {
        reserve(&frame)?;
        if !send_frame(sender, frame).await {
            break;
        }
    }
    Ok(())
}

/// Queues a frame; false if the receiver is gone. A frame never splits a series, so it can be far larger than usual. After such a one it
/// waits until the queue is empty, so that the next is not made or received meanwhile.
pub async fn send_frame<T: Message>(sender: &mpsc::Sender<Result<T, Status>>, frame: T) -> bool {
    let is_large = frame.encoded_len() > LARGE_FRAME_BYTES;
    sender.send(Ok(frame)).await.is_ok() && (!is_large || sender.reserve_many(sender.max_capacity()).await.is_ok())
}

/// The frames of a peer that evaluates a part of the query.
pub struct RemoteFrames {
    shard: ShardId,
    frames: mpsc::Receiver<Result<wire::EvaluateFrame, Status>>,
}

impl RemoteFrames {
    /// Sends the request in the background.
    pub fn open(
        peers: &Peers,
        runtime: &Handle,
        deadline: &QueryDeadline,
        shard: ShardId,
        question: wire::EvaluateRequest,
    ) -> RemoteFrames {
        let (sender, frames) = mpsc::channel(FRAMES_WAITING);
        let (peers, deadline) = (peers.clone(), deadline.clone());
        runtime.spawn(async move {
            let client = question.selection.as_ref().map_or(0, |selection| selection.client);
            let answer = peers.read(shard, client, question, |mut peer, request| async move { peer.evaluate(request).await });
            pump(answer, &deadline, sender, |_| Ok(())).await;
        });
        RemoteFrames { shard, frames }
    }

    /// The next frame. The last frame is marked in its content.
    pub fn next(&mut self) -> Result<PartFrame, SourceError> {
        match self.frames.blocking_recv() {
            Some(Ok(frame)) => Ok(PartFrame::Bytes(frame.frame.into())),
            Some(Err(status)) if status.code() == Code::Unimplemented => Ok(PartFrame::NotUnderstood),
            Some(Err(status)) => Err(source_error(self.shard, &status)),
            None => Err(source_error(self.shard, &cut_short())),
        }
    }
}

/// Milliseconds from now to the deadline, as the wire carries it.
pub fn deadline_ms(deadline: Instant) -> u32 {
    u32::try_from(deadline.saturating_duration_since(Instant::now()).as_millis()).unwrap_or(u32::MAX)
}

/// The error for a stream that ended without its last frame.
pub fn cut_short() -> Status {
    Status::unavailable("the peer's answer was cut short; try again")
}

pub fn source_error(shard: ShardId, status: &Status) -> SourceError {
    let text = format!("shard {shard}: {}", status.message());
    match code_of(status) {
        Code::Unavailable | Code::FailedPrecondition => SourceError::Unavailable(text),
        Code::DeadlineExceeded => SourceError::Timeout(text),
        Code::Cancelled => SourceError::Canceled(text),
        _ => SourceError::Failed(text),
    }
}

/// The inverse of [`source_error`].
pub fn status(error: SourceError) -> Status {
    match error {
        SourceError::Unavailable(text) => Status::unavailable(text),
        SourceError::Timeout(text) => Status::deadline_exceeded(text),
        SourceError::Canceled(text) => Status::cancelled(text),
        SourceError::Failed(text) | SourceError::TooLarge(text) => Status::internal(text),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;
    use crate::query::admission::Cancel;

    #[test]
    fn nothing_follows_a_large_frame_until_it_is_taken() {
        let (sender, mut frames) = mpsc::channel(FRAMES_WAITING);
        let frame = |bytes| wire::EvaluateFrame { frame: vec![0; bytes].into() };
        assert_eq!(send_frame(&sender, frame(1000)).now_or_never(), Some(true));
        let mut large = std::pin::pin!(send_frame(&sender, frame(2 * LARGE_FRAME_BYTES)));
        for _ in 0..2 {
            assert_eq!(large.as_mut().now_or_never(), None);
            assert!(frames.try_recv().is_ok());
        }
        assert_eq!(large.now_or_never(), Some(true));
    }

    fn answer(frames: Vec<wire::SamplesFrame>) -> Result<usize, SourceError> {
        let (sender, receiver) = mpsc::channel(FRAMES_WAITING);
        for frame in frames {
            sender.try_send(Ok(frame)).expect("room");
        }
        drop(sender);
        let mut cursor = RemoteCursor::over(0, 0, receiver);
        let mut buffer = SeriesBuffer::default();
        let mut count = 0;
        while cursor.next(&mut buffer)? {
            count += 1;
        }
        Ok(count)
    }

    fn frame(series: usize, is_last: bool) -> wire::SamplesFrame {
        wire::SamplesFrame { series: vec![wire::SeriesSamples::default(); series], is_last, downsampled: Vec::new() }
    }

    #[test]
    fn an_answer_is_whole_only_with_its_last_frame() {
        assert_eq!(answer(vec![frame(2, false), frame(1, true)]), Ok(3));
        assert_eq!(answer(vec![frame(0, true)]), Ok(0));
        assert!(matches!(answer(vec![frame(2, false)]), Err(SourceError::Unavailable(_))));
        assert!(matches!(answer(Vec::new()), Err(SourceError::Unavailable(_))), "not even one frame");
    }

    #[test]
    fn a_series_that_is_decoded_again_with_more_memory_has_each_sample_once() {
        let timestamps = Vec::from_iter(0..1_000_000);
        let encode = |times: &[i64]| {
            let mut chunk = Vec::new();
            storage::chunk::Encoder::new().encode(0, times, &vec![1.0; times.len()], &mut Default::default(), &mut chunk);
            chunk.into()
        };
        let series = wire::SeriesSamples { chunks: timestamps.chunks(8000).map(encode).collect(), ..Default::default() };
        let (mut cursor, mut buffer) = (RemoteCursor::over(0, 0, mpsc::channel(1).1), SeriesBuffer::default());
        assert_eq!(cursor.decode(&series, &mut buffer, histograms::put_in), Ok(()));
        assert!(cursor.series_bytes > 0 && buffer.timestamps == timestamps);
    }

    #[test]
    fn a_peers_histograms_count_against_the_limit_of_a_series() {
        let samples: Vec<HistogramSample> = (0..1000).map(|time_ms| (time_ms, model::histogram::Histogram::stale())).collect();
        let mut encoded = Vec::new();
        storage::histogram::chunk::encode(&mut storage::chunk::Encoder::new(), 0, &samples, &mut encoded);
        let series = wire::SeriesSamples { histograms: encoded.into(), ..Default::default() };
        let decode = |of_cursor: usize, of_buffer: Option<usize>| {
            let mut cursor = RemoteCursor::over(0, 0, mpsc::channel(1).1).at_most(of_cursor);
            cursor.decode(&series, &mut SeriesBuffer { bytes_max: of_buffer, ..SeriesBuffer::default() }, |samples, _| samples.len())
        };
        assert_eq!(decode(usize::MAX, None), Ok(1000));
        assert!(matches!(decode(50_000, None), Err(SourceError::TooLarge(_))));
        assert!(matches!(decode(usize::MAX, Some(50_000)), Err(SourceError::TooLarge(_))));
    }

    #[tokio::test]
    async fn a_call_to_a_silent_peer_ends_with_the_deadline_the_client_or_the_reader() {
        let call = |deadline: QueryDeadline| {
            let (sender, frames) = mpsc::channel::<Frame>(FRAMES_WAITING);
            (Box::pin(async move { pump(std::future::pending(), &deadline, sender, |_| Ok(())).await }), frames)
        };
        let code = |frame: Option<Frame>| frame.and_then(Result::err).map(|failure| failure.code());
        let (cancel, far) = (Cancel::default(), Instant::now() + Duration::from_secs(3600));

        let (late, mut frames) = call(cancel.deadline(Instant::now() + Duration::from_millis(10)));
        late.await;
        assert_eq!(code(frames.recv().await), Some(Code::DeadlineExceeded));

        let (mut unread, frames) = call(cancel.deadline(far));
        assert!(unread.as_mut().now_or_never().is_none());
        drop(frames);
        assert!(unread.now_or_never().is_some());

        let (mut abandoned, mut frames) = call(cancel.deadline(far));
        assert!(abandoned.as_mut().now_or_never().is_none());
        drop(cancel);
        abandoned.await;
        assert_eq!(code(frames.recv().await), Some(Code::Cancelled));
    }
}
