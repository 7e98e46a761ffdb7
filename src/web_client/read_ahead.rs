//! Limits what an HTTP/2 connection reads ahead of whoever asked, as TCP does for HTTP/1.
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

/// The limit of one connection, which serves one request at a time.
#[derive(Clone, Default)]
pub struct ReadAhead(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The bytes that may still be read. `None` between requests, when whatever arrives is discarded.
    left: Option<usize>,
    connection: Option<Waker>,
    caller: Option<Waker>,
}

/// Lasts from sending a request until its response is dropped.
pub struct Exchange(ReadAhead);

/// A stream whose reads wait for the caller.
pub struct LimitedStream<S> {
    stream: S,
    limit: ReadAhead,
}

impl ReadAhead {
    pub fn limit<S>(&self, stream: S) -> LimitedStream<S> {
        LimitedStream { stream, limit: self.clone() }
    }

    pub fn is_idle(&self) -> bool {
        self.0.lock().left.is_none()
    }

    pub fn begin(&self) -> Exchange {
        self.allow(Some(BYTES_MAX), None);
        Exchange(self.clone())
    }

    fn allow(&self, left: Option<usize>, caller: Option<Waker>) {
        let before = std::mem::replace(&mut *self.0.lock(), State { left, connection: None, caller });
        before.connection.into_iter().for_each(Waker::wake);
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
        if state.left == Some(0) {
            state.connection = Some(context.waker().clone());
            // What was read may have had nothing for the caller, who would then wait for ever.
            let caller = state.caller.take();
            drop(state);
            caller.into_iter().for_each(Waker::wake);
            return Poll::Pending;
        }
        drop(state);
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        if let Some(left) = &mut self.limit.0.lock().left {
            *left = left.saturating_sub(buffer.filled().len() - before);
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
        (0..1024).take_while(|_| stream.read(&mut [0; 1024]).now_or_never().is_some()).count()
    }

    #[test]
    fn reading_goes_on_only_when_the_caller_has_taken_everything() {
        let limit = ReadAhead::default();
        let (mut stream, context) = (limit.limit(tokio::io::repeat(0)), Context::from_waker(Waker::noop()));
        let exchange = limit.begin();
        assert_eq!((kib_read(&mut stream), limit.is_idle()), (128, false));
        let _ = exchange.polled(&context, Poll::Ready(()));
        assert_eq!(kib_read(&mut stream), 0);
        let _ = exchange.polled::<()>(&context, Poll::Pending);
        assert_eq!(kib_read(&mut stream), 128);
        drop(exchange);
        assert_eq!((kib_read(&mut stream), limit.is_idle()), (1024, true));
    }

    #[tokio::test]
    async fn a_caller_who_waits_is_woken_to_let_more_be_read() {
        let limit = ReadAhead::default();
        let (mut stream, exchange) = (limit.limit(tokio::io::repeat(0)).take(4 << 20), limit.begin());
        let mut reading = tokio::spawn(async move { tokio::io::copy(&mut stream, &mut tokio::io::sink()).await });
        let waiting = std::future::poll_fn(|context| {
            let poll = reading.poll_unpin(context);
            exchange.polled(context, poll)
        });
        assert_eq!(waiting.await.expect("no panic").expect("no error"), 4 << 20);
    }
}
