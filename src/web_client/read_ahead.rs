//! Bounds what a server can make a connection read without use, over HTTP/1 and HTTP/2 alike.
//!
//! A caller limits the body that it takes. Everything else is *overhead*: heads, interim responses, chunk extensions, padding, frames of any
//! other kind, and the rest of a response that was dropped. It is measured as the bytes read minus the bytes taken, so no kind of it needs
//! to be known here. Too much of it ends the connection.
//!
//! A connection also reads only a little ahead of its caller. HTTP/2's flow control does not bound memory: it lets megabytes wait, and a
//! frame of one byte keeps its whole receive buffer alive. What remains is little for one connection, but no budget sees it. So when
//! memory is scarce, an idle HTTP/2 connection reads nothing more, and responses fail while their quota has too many under way. That is
//! checked at each read: thousands of heads can be parsed before the first of their callers runs.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use model::heap;
use tokio::io::{AsyncRead, ReadBuf};

use super::tunnel::Stream;
use crate::fairness::OutgoingQuota;
use crate::system::mutex::Mutex;

/// How much is read after the caller last had to wait.
const AHEAD_BYTES_MAX: usize = 128 << 10;
/// The overhead that each byte of a body allows: the head of an HTTP/2 frame. Some devices send every byte in a chunk of its own.
const OVERHEAD_PER_BODY_BYTE: usize = 9;
/// What an interim response counts for beyond its size. Parsing a head takes much longer than reading its few bytes.
const INTERIM_BYTES: usize = 4 << 10;

/// The memory that a response over HTTP/2 may take beside its body.
pub const HTTP2_KEPT_BYTES: usize = 5 << 20;
/// The end of the error of a request that this node gave up. Its server is not at fault.
pub const OUT_OF_MEMORY: &str = "this node is near its memory_limit, and has too many requests under way";

/// The overhead that one response may have, in bytes.
#[derive(Clone, Copy)]
pub struct OverheadMax {
    /// While it is read, beyond [`OVERHEAD_PER_BODY_BYTE`]. That includes the part of the body that waits for the caller.
    reading: usize,
    /// In all, if the connection is to be used again.
    reuse: usize,
    /// The memory that the connection may keep of it.
    kept: usize,
    /// Whether it may keep that between requests too.
    keeps_when_idle: bool,
}

impl OverheadMax {
    /// `hyper` itself closes a connection that gets bytes between two requests.
    pub const HTTP1: OverheadMax = OverheadMax { reading: 2 * AHEAD_BYTES_MAX, reuse: usize::MAX, kept: 64 << 10, keeps_when_idle: false };
    /// Twice a stream's window, because the rest of the previous response may still arrive. The queue of received frames never shrinks, so
    /// a connection that may have had a thousand in it is not kept.
    pub const HTTP2: OverheadMax = OverheadMax { reading: 4 << 20, reuse: 8 << 10, kept: HTTP2_KEPT_BYTES, keeps_when_idle: true };
}

/// The limits of one connection, which serves one request at a time.
#[derive(Clone)]
pub struct ReadAhead(Arc<Mutex<State>>);

struct State {
    overhead_max: OverheadMax,
    /// Counts [`OverheadMax::kept`] while a request is under way.
    quota: Arc<OutgoingQuota>,
    /// The bytes that may still be read. `None` between requests, when whatever arrives is discarded.
    left: Option<usize>,
    /// The bytes that the connection has read, and the caller has taken, since the last request began.
    read: usize,
    taken: usize,
    connection: Option<Waker>,
    caller: Option<Waker>,
}

impl State {
    /// Whether to close the connection while memory is scarce. `may_hold` is asked with the memory of its quota's requests.
    fn must_give_way(&self, may_hold: impl Fn(usize) -> bool) -> bool {
        if self.left.is_some() { !may_hold(self.quota.connection_memory.weight(0)) } else { self.overhead_max.keeps_when_idle }
    }

    fn must_close(&self) -> bool {
        let OverheadMax { reading, reuse, .. } = self.overhead_max;
        self.read.saturating_sub(self.taken) > if self.left.is_some() { reading + self.taken * OVERHEAD_PER_BODY_BYTE } else { reuse }
    }
}

/// Lasts from sending a request until its response has ended or is dropped.
pub struct Exchange(ReadAhead);

struct LimitedReader<R> {
    reader: R,
    limit: ReadAhead,
}

impl ReadAhead {
    pub fn new(overhead_max: OverheadMax, quota: Arc<OutgoingQuota>) -> ReadAhead {
        ReadAhead(Arc::new(Mutex::new(State { overhead_max, quota, left: None, read: 0, taken: 0, connection: None, caller: None })))
    }

    /// The same stream, with reads that wait for the caller, and fail after too much overhead.
    pub fn limit<S: Stream>(&self, stream: S) -> impl Stream + use<S> {
        let (reader, writer) = tokio::io::split(stream);
        tokio::io::join(LimitedReader { reader, limit: self.clone() }, writer)
    }

    /// Whether the connection may take a request.
    pub fn is_idle(&self) -> bool {
        let state = self.0.lock();
        state.left.is_none() && !state.must_close()
    }

    /// Call just before `request` is sent.
    pub fn begin<B>(&self, request: &mut hyper::Request<B>) -> Exchange {
        let shared = Arc::clone(&self.0);
        hyper::ext::on_informational(request, move |_| shared.lock().read += INTERIM_BYTES);
        let mut state = self.0.lock();
        (state.left, state.read, state.taken) = (Some(AHEAD_BYTES_MAX), 0, 0);
        state.quota.connection_memory.add(state.overhead_max.kept);
        Exchange(self.clone())
    }

    fn allow(&self, left: Option<usize>, caller: Option<Waker>) {
        let mut state = self.0.lock();
        // The connection is woken only if it has something to do, or the caller would wake it at every frame.
        let was_stopped = state.left == Some(0);
        (state.left, state.caller) = (left, caller);
        let connection = if was_stopped || state.must_close() { state.connection.take() } else { None };
        drop(state);
        connection.into_iter().for_each(Waker::wake);
    }
}

impl Exchange {
    /// Call when the response's head or body is pending: nothing is queued then, and more may be read.
    pub fn wait(&self, context: &Context<'_>) {
        self.0.allow(Some(AHEAD_BYTES_MAX), Some(context.waker().clone()));
    }

    /// Call with each piece of the body that the caller gets.
    pub fn take(&self, bytes: usize) {
        self.0.0.lock().taken += bytes;
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.0.allow(None, None);
        let state = self.0.0.lock();
        state.quota.connection_memory.subtract(state.overhead_max.kept);
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for LimitedReader<R> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.limit.0.lock();
        if state.must_close() {
            return Poll::Ready(Err(io::Error::other(
                "the server sends too much that is not a body, such as interim responses or padding",
            )));
        }
        if heap::is_scarce() && state.must_give_way(|bytes| heap::may_hold(bytes, 0)) {
            return Poll::Ready(Err(io::Error::other(OUT_OF_MEMORY)));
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
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.reader).poll_read(context, buffer))?;
        let bytes = buffer.filled().len() - before;
        let mut state = self.limit.0.lock();
        state.left = state.left.map(|left| left.saturating_sub(bytes));
        state.read += bytes;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use tokio::io::AsyncReadExt;

    /// A connection that always has bytes, with a request on it.
    fn endless() -> (ReadAhead, impl Stream, Exchange) {
        let limit = ReadAhead::new(OverheadMax::HTTP2, Arc::default());
        (limit.clone(), limit.limit(tokio::io::join(tokio::io::repeat(2), tokio::io::sink())), limit.begin(&mut hyper::Request::new(())))
    }

    /// How many KiB can be read without waiting, up to 1024.
    fn kib_read(stream: &mut impl Stream) -> usize {
        (0..1024).take_while(|_| matches!(stream.read(&mut [0; 1024]).now_or_never(), Some(Ok(_)))).count()
    }

    #[test]
    fn reading_goes_on_only_when_the_caller_has_taken_everything() {
        let (limit, mut stream, exchange) = endless();
        assert_eq!((kib_read(&mut stream), limit.is_idle()), (128, false));
        exchange.take(128 << 10);
        assert_eq!(kib_read(&mut stream), 0);
        exchange.wait(&Context::from_waker(Waker::noop()));
        assert_eq!(kib_read(&mut stream), 128);
        exchange.take(128 << 10);
        drop(exchange);
        assert!(limit.is_idle());
        assert_eq!((kib_read(&mut stream), limit.is_idle()), (9, false), "a server that sends without being asked loses its connection");
    }

    #[tokio::test]
    async fn a_caller_who_waits_is_woken_to_let_more_be_read() {
        let (_, stream, exchange) = endless();
        let mut reading = tokio::spawn(async move { tokio::io::copy(&mut stream.take(1 << 20), &mut tokio::io::sink()).await });
        let waiting = std::future::poll_fn(|context| {
            exchange.wait(context);
            reading.poll_unpin(context)
        });
        assert_eq!(waiting.await.expect("no panic").expect("no error"), 1 << 20);
    }

    #[test]
    fn the_connections_of_a_quota_with_many_requests_give_way_over_either_protocol() {
        let quota = Arc::<OutgoingQuota>::default();
        let connect = |overhead_max| ReadAhead::new(overhead_max, Arc::clone(&quota));
        let gives_way = |connection: &ReadAhead| connection.0.lock().must_give_way(|bytes| bytes <= 4 << 20);
        let (http1, begin) = (connect(OverheadMax::HTTP1), |connection: &ReadAhead| connection.begin(&mut hyper::Request::new(())));
        assert_eq!([gives_way(&http1), gives_way(&connect(OverheadMax::HTTP2))], [false, true], "idle");
        let _own = begin(&http1);
        let others = Vec::from_iter((0..100).map(|_| begin(&connect(OverheadMax::HTTP1))));
        assert!(gives_way(&http1));
        drop(others);
        assert!(!gives_way(&http1));
    }
}
