//! Limits what a connection reads at a time, and what an HTTP/2 connection reads ahead of whoever asked, as TCP does for HTTP/1.
//!
//! Flow control does not bound memory: it lets megabytes wait, and a frame of one byte keeps its whole receive buffer alive.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::system::mutex::Mutex;

/// How much is read after the caller last had to wait.
const BYTES_MAX: usize = 128 << 10;
/// The queue for received frames never shrinks. If more than this many may have been in it, the connection ends with its request.
const QUEUED_FRAMES_MAX: usize = 512;
/// What may arrive between two requests: twice the window of a response that was dropped unread.
const UNASKED_BYTES_MAX: usize = 4 << 20;
/// After this much, other tasks run. Interim responses and unknown frames reach no caller, so nothing else would end a task's turn.
const TURN_BYTES: usize = 16 << 10;

/// The bytes that a connection has read since it last gave way.
#[derive(Default)]
pub struct Turn(usize);

impl Turn {
    /// Call before each read. Pending once after every [`TURN_BYTES`], with the task woken.
    pub fn poll_proceed(&mut self, context: &Context<'_>) -> Poll<()> {
        if self.0 < TURN_BYTES {
            return Poll::Ready(());
        }
        self.0 = 0;
        context.waker().wake_by_ref();
        Poll::Pending
    }

    pub fn add(&mut self, bytes: usize) {
        self.0 += bytes;
    }
}

/// The limit of one connection, which serves one request at a time.
#[derive(Clone, Default)]
pub struct ReadAhead(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The bytes that may still be read. `None` between requests, when whatever arrives is discarded.
    left: Option<usize>,
    connection: Option<Waker>,
    caller: Option<Waker>,
    /// The DATA and HEADERS frames since `left` was last renewed, and the most that there have been.
    frames: usize,
    frames_peak: usize,
    /// The bytes read since the last request ended.
    unasked: usize,
}

impl State {
    fn must_close(&self) -> bool {
        self.left.is_none() && (self.frames_peak > QUEUED_FRAMES_MAX || self.unasked > UNASKED_BYTES_MAX)
    }
}

/// Finds the frames in a stream (RFC 9113, 4.1).
#[derive(Default)]
struct FrameCounter {
    /// The beginning of the next frame: three bytes of length and one of type.
    head: Vec<u8>,
    /// What is left of the current frame.
    skipped: usize,
}

impl FrameCounter {
    /// How many DATA and HEADERS frames begin in the next bytes.
    fn count(&mut self, mut bytes: &[u8]) -> usize {
        let mut count = 0;
        while let Some(&byte) = bytes.get(self.skipped) {
            bytes = &bytes[std::mem::take(&mut self.skipped) + 1..];
            self.head.push(byte);
            if let [high, middle, low, kind] = self.head[..] {
                // Flags and the stream's id come before the payload.
                self.skipped = 5 + u32::from_be_bytes([0, high, middle, low]) as usize;
                count += usize::from(kind <= 1);
                self.head.clear();
            }
        }
        self.skipped -= bytes.len();
        count
    }
}

/// Lasts from sending a request until its response is dropped.
pub struct Exchange(ReadAhead);

/// A stream whose reads wait for the caller.
pub struct LimitedStream<S> {
    stream: S,
    limit: ReadAhead,
    frames: FrameCounter,
    turn: Turn,
}

impl ReadAhead {
    pub fn limit<S>(&self, stream: S) -> LimitedStream<S> {
        LimitedStream { stream, limit: self.clone(), frames: FrameCounter::default(), turn: Turn::default() }
    }

    /// Whether the connection may take a request.
    pub fn is_idle(&self) -> bool {
        let state = self.0.lock();
        state.left.is_none() && !state.must_close()
    }

    pub fn begin(&self) -> Exchange {
        self.allow(Some(BYTES_MAX), None);
        Exchange(self.clone())
    }

    fn allow(&self, left: Option<usize>, caller: Option<Waker>) {
        let mut state = self.0.lock();
        // The connection is woken only if it has something to do, or the caller would wake it at every frame.
        let was_stopped = state.left == Some(0);
        (state.left, state.caller, state.frames, state.unasked) = (left, caller, 0, 0);
        let connection = if was_stopped || state.must_close() { state.connection.take() } else { None };
        drop(state);
        connection.into_iter().for_each(Waker::wake);
    }
}

impl Exchange {
    /// Passes on the result of polling the response's head or body. If that is pending, nothing is queued, and more may be read.
    pub fn polled<T>(&self, context: &Context<'_>, poll: Poll<T>) -> Poll<T> {
        if poll.is_pending() {
            self.0.allow(Some(BYTES_MAX), Some(context.waker().clone()));
        }
        poll
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.0.allow(None, None);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LimitedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.limit.0.lock();
        if state.must_close() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        state.connection = Some(context.waker().clone());
        if state.left == Some(0) {
            // What was read may have had nothing for the caller, who would then wait for ever.
            let caller = state.caller.take();
            drop(state);
            caller.into_iter().for_each(Waker::wake);
            return Poll::Pending;
        }
        drop(state);
        ready!(self.turn.poll_proceed(context));
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let read = &buffer.filled()[before..];
        let frames = self.frames.count(read);
        self.turn.add(read.len());
        let mut state = self.limit.0.lock();
        if let Some(left) = state.left {
            state.left = Some(left.saturating_sub(read.len()));
            state.frames += frames;
            state.frames_peak = state.frames_peak.max(state.frames);
        } else {
            state.unasked += read.len();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LimitedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use tokio::io::AsyncReadExt;

    /// How many KiB can be read without waiting, up to 1024.
    fn kib_read(stream: &mut (impl AsyncRead + Unpin)) -> usize {
        // Twice, because the first may only end a turn.
        (0..1024).take_while(|_| (0..2).any(|_| matches!(stream.read(&mut [0; 1024]).now_or_never(), Some(Ok(_))))).count()
    }

    #[test]
    fn reading_goes_on_only_when_the_caller_has_taken_everything() {
        let limit = ReadAhead::default();
        let (mut stream, context) = (limit.limit(tokio::io::repeat(2)), Context::from_waker(Waker::noop()));
        let exchange = limit.begin();
        assert_eq!((kib_read(&mut stream), limit.is_idle()), (128, false));
        let _ = exchange.polled(&context, Poll::Ready(()));
        assert_eq!(kib_read(&mut stream), 0);
        let _ = exchange.polled::<()>(&context, Poll::Pending);
        assert_eq!(kib_read(&mut stream), 128);
        drop(exchange);
        assert_eq!((kib_read(&mut stream), limit.is_idle()), (1024, true));
        assert_eq!([(); 4].map(|()| kib_read(&mut stream)), [1024, 1024, 1024, 1]);
        assert!(!limit.is_idle(), "a server that sends without being asked loses its connection");
    }

    #[tokio::test]
    async fn a_caller_who_waits_is_woken_to_let_more_be_read() {
        let limit = ReadAhead::default();
        let (mut stream, exchange) = (limit.limit(tokio::io::repeat(2)).take(4 << 20), limit.begin());
        let mut reading = tokio::spawn(async move { tokio::io::copy(&mut stream, &mut tokio::io::sink()).await });
        let waiting = std::future::poll_fn(|context| {
            let poll = reading.poll_unpin(context);
            exchange.polled(context, poll)
        });
        assert_eq!(waiting.await.expect("no panic").expect("no error"), 4 << 20);
    }

    #[test]
    fn queued_frames_are_counted_wherever_the_stream_is_cut() {
        let frame = |kind: u8, length: u8| [vec![0, 0, length, kind, 0, 0, 0, 0, 1], vec![0; length.into()]].concat();
        let stream = [frame(4, 0), frame(0, 1), frame(1, 30), frame(0, 0), frame(0, 200), frame(8, 4)].concat();
        for size in 1..=stream.len() {
            let mut counter = FrameCounter::default();
            assert_eq!(stream.chunks(size).map(|bytes| counter.count(bytes)).sum::<usize>(), 4, "pieces of {size}");
        }
    }

    #[test]
    fn a_stream_that_never_waits_gives_way() {
        let mut stream = ReadAhead::default().limit(tokio::io::repeat(2));
        assert_eq!((0..100).take_while(|_| stream.read(&mut [0; 1024]).now_or_never().is_some()).count(), 16);
    }
}
