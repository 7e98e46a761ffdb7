//! Watches the first bytes of each answer of HTTP/1, below `hyper`.
//!
//! They show whether a server had begun to answer when its connection broke, and what it speaks if not HTTP. Quirks of small servers that
//! Go accepts and `hyper` refuses are normalised here too: answering before the request has arrived (`nc -l < page`), several blanks before
//! the status code, and a version such as `HTTP/2.0`.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::system::mutex::Mutex;

const KEPT_BYTES: usize = 80;
/// `HTTP/1.1` and a blank.
const STATUS_CODE_AT: usize = 9;

/// The beginning of the answer to the last request of a connection.
#[derive(Clone, Default)]
pub struct FirstBytes(Arc<Mutex<Vec<u8>>>);

/// A connection that keeps its [`FirstBytes`].
pub struct WatchedStream<S> {
    stream: S,
    first: FirstBytes,
    has_written: bool,
    /// Woken when the first request is written.
    reader: Option<Waker>,
}

impl FirstBytes {
    pub fn watch<S>(&self, stream: S) -> WatchedStream<S> {
        WatchedStream { stream, first: self.clone(), has_written: false, reader: None }
    }

    /// Call before each request.
    pub fn clear(&self) {
        self.0.lock().clear();
    }

    pub fn get(&self) -> Vec<u8> {
        self.0.lock().clone()
    }

    /// Records bytes that were read, normalises the status line in place, and returns the new length.
    fn note(&self, bytes: &mut [u8]) -> usize {
        let first = &mut *self.0.lock();
        let (mut looked_at, mut left) = (0, 0);
        while looked_at < bytes.len() && first.len() < KEPT_BYTES {
            let byte = bytes[looked_at];
            looked_at += 1;
            if byte != b' ' || first.len() != STATUS_CODE_AT || !first.starts_with(b"HTTP/") {
                bytes[left] = with_known_version(first, byte);
                first.push(byte);
                left += 1;
            }
        }
        if left < looked_at {
            bytes.copy_within(looked_at.., left);
        }
        bytes.len() - (looked_at - left)
    }
}

/// The byte that follows `before`, changed so that any version beyond 1.1 reads as 1.1.
fn with_known_version(before: &[u8], byte: u8) -> u8 {
    match (before.strip_prefix(b"HTTP/"), byte) {
        (Some([] | [b'1', b'.']), b'2'..=b'9') | (Some([b'2'..=b'9', b'.']), b'0'..=b'9') => b'1',
        _ => byte,
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WatchedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.has_written {
            self.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        loop {
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
            let is_end = buffer.filled().len() == before;
            let left = self.first.note(&mut buffer.filled_mut()[before..]);
            buffer.set_filled(before + left);
            if is_end || left > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WatchedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.has_written = true;
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
