//! An encrypted connection of either end, with limits on its records.
//!
//! The protocols above count only the bytes that they get. But every record takes time however small it is, and some have no data for them.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::coop;

/// The records without data that a peer may send in a row. A handshake has about ten.
const WITHOUT_DATA_MAX: usize = 100;
/// After that, one more for this many with data.
const WITH_DATA_PER_ONE_WITHOUT: usize = 4;
/// What a peer may send during the handshake. `rustls` keeps several messages of 64 KiB before it verifies any.
const HANDSHAKE_BYTES_MAX: usize = 96 << 10;

/// The socket below TLS. It counts records (RFC 8446, 5.1).
pub(crate) struct Socket<S> {
    stream: S,
    /// The beginning of the next record: type, version and length.
    head: Vec<u8>,
    /// What is left of the current record.
    body_left: usize,
    /// Every record adds [`WITH_DATA_PER_ONE_WITHOUT`], and one whose data is read takes back one more than that.
    debt: usize,
    /// How much was read during the handshake; `None` after it.
    handshake_bytes: Option<usize>,
}

impl<S> Socket<S> {
    pub fn new(stream: S) -> Socket<S> {
        Socket { stream, head: Vec::new(), body_left: 0, debt: 0, handshake_bytes: Some(0) }
    }

    /// How many records begin in the next bytes.
    fn count(&mut self, mut bytes: &[u8]) -> usize {
        let mut count = 0;
        while let Some(&byte) = bytes.get(self.body_left) {
            bytes = &bytes[std::mem::take(&mut self.body_left) + 1..];
            self.head.push(byte);
            if let [_, _, _, high, low] = self.head[..] {
                self.body_left = u16::from_be_bytes([high, low]).into();
                self.head.clear();
                count += 1;
            }
        }
        self.body_left -= bytes.len();
        count
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Socket<S> {
    /// `rustls` reads only once all data of earlier records has been taken, so none of those counts here.
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.debt > WITHOUT_DATA_MAX * WITH_DATA_PER_ONE_WITHOUT {
            return Poll::Ready(Err(io::Error::other("the peer sends too many TLS records without data")));
        }
        if self.handshake_bytes > Some(HANDSHAKE_BYTES_MAX) {
            return Poll::Ready(Err(io::Error::other(format!("the peer's handshake has more than {HANDSHAKE_BYTES_MAX} bytes"))));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let records = self.count(&buffer.filled()[before..]);
        self.handshake_bytes = self.handshake_bytes.map(|bytes| bytes + buffer.filled().len() - before);
        self.debt += records * WITH_DATA_PER_ONE_WITHOUT;
        spend_budget(context, records);
        Poll::Ready(Ok(()))
    }
}

/// Counts as so many operations of the current task. After 128, tokio's sockets are pending until other tasks have run.
pub fn spend_budget(context: &mut Context<'_>, operations: usize) {
    for _ in (0..operations).take_while(|_| coop::has_budget_remaining()) {
        let _ = coop::poll_proceed(context).map(|operation| operation.made_progress());
    }
}

/// Polls a handshake only while it holds the permit from `acquire`. Its signature takes up to milliseconds, and costs the client nothing.
pub async fn in_turns<F: Future, P: Future>(acquire: impl Fn() -> P, handshake: F) -> F::Output {
    let mut handshake = pin!(handshake);
    loop {
        let permit = acquire().await;
        // Lets the runtime poll its other sockets. After the poll, this would swallow the handshake's wakeup.
        tokio::task::yield_now().await;
        let polled = futures::poll!(&mut handshake);
        drop(permit);
        match polled {
            Poll::Ready(output) => return output,
            Poll::Pending => futures::pending!(),
        }
    }
}

/// A connection after its handshake. Reads fail once the peer has sent too many records without data.
pub struct TlsStream<S = TcpStream> {
    pub(crate) stream: tokio_rustls::TlsStream<Socket<S>>,
    /// Returned after the data that came before it.
    error: Option<io::Error>,
}

impl<S> TlsStream<S> {
    pub(crate) fn new(stream: impl Into<tokio_rustls::TlsStream<Socket<S>>>) -> TlsStream<S> {
        let mut stream = stream.into();
        stream.get_mut().0.handshake_bytes = None;
        TlsStream { stream, error: None }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (TlsStream { stream, error }, before) = (&mut *self, buffer.filled().len());
        while buffer.remaining() > 0 && error.is_none() {
            // This gives the data of one record at a time.
            match Pin::new(&mut *stream).poll_fill_buf(context) {
                Poll::Pending if buffer.filled().len() == before => return Poll::Pending,
                Poll::Pending | Poll::Ready(Ok([])) => break,
                Poll::Ready(Err(failure)) => *error = Some(failure),
                Poll::Ready(Ok(data)) => {
                    let (length, is_whole) = (data.len().min(buffer.remaining()), data.len() <= buffer.remaining());
                    buffer.put_slice(&data[..length]);
                    Pin::new(&mut *stream).consume(length);
                    let socket = stream.get_mut().0;
                    socket.debt = socket.debt.saturating_sub(usize::from(is_whole) * (WITH_DATA_PER_ONE_WITHOUT + 1));
                }
            }
        }
        Poll::Ready(error.take_if(|_| buffer.filled().len() == before).map_or(Ok(()), Err))
    }
}

/// Implements `AsyncWrite` by the field `stream`.
macro_rules! forward_writes {
    ($wrapper:ident) => {
        impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for $wrapper<S> {
            fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
                Pin::new(&mut self.stream).poll_write(context, bytes)
            }

            fn poll_write_vectored(mut self: Pin<&mut Self>, context: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
                Pin::new(&mut self.stream).poll_write_vectored(context, slices)
            }

            fn is_write_vectored(&self) -> bool {
                self.stream.is_write_vectored()
            }

            fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                Pin::new(&mut self.stream).poll_flush(context)
            }

            fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                Pin::new(&mut self.stream).poll_shutdown(context)
            }
        }
    };
}
pub(crate) use forward_writes;

forward_writes!(Socket);
forward_writes!(TlsStream);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_handshake_is_limited_by_its_bytes() {
        let record = [&[22, 3, 3][..], &16_000_u16.to_be_bytes(), &[0; 16_000]].concat();
        for (records, fits) in [(5, true), (12, false)] {
            let read = tokio::io::copy(&mut Socket::new(&record.repeat(records)[..]), &mut tokio::io::sink()).await;
            assert_eq!(read.is_ok(), fits, "{read:?}");
        }
    }

    #[test]
    fn records_are_counted_wherever_the_stream_is_cut() {
        let stream = [0_u16, 1, 300, 17].map(|length| [&[23, 3, 3][..], &length.to_be_bytes(), &vec![0; length.into()]].concat()).concat();
        for size in 1..=stream.len() {
            let mut socket = Socket::new(());
            assert_eq!(stream.chunks(size).map(|bytes| socket.count(bytes)).sum::<usize>(), 4, "pieces of {size}");
        }
    }
}
