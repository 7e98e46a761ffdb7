//! Accepted connections that end when the node closes.
//!
//! Peers keep their streams open for ever, so a graceful shutdown of the server would never come to an end, and tonic's
//! connections outlive the server that accepted them. Each connection therefore checks for shutdown itself.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{Stream, StreamExt};
use tls::{NodeTls, TlsStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::Server;
use tonic::transport::server::Connected;

use crate::rate_limited_log::RateLimitedLog;
use crate::transport::dial::{KEEPALIVE, WINDOW_BYTES};
use crate::types::NodeId;

/// Streams that peers have reset and this node has not accepted yet. Peers reset many while this node hangs; with h2's default of 20 it
/// would close their connections when it resumes.
const RESET_STREAMS_MAX: usize = 10_000;
/// The largest HTTP/2 frame that peers may send. Each costs them a system call, and the default of 16 KiB is a fraction of an entry.
const FRAME_BYTES: u32 = 128 << 10;
/// TLS handshakes under way at once; see [`Handshakes`].
const HANDSHAKES_MAX: usize = 256;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A TCP connection, with or without TLS, that fails once the node closes.
pub struct Connection {
    _place: OwnedSemaphorePermit,
    stream: Transport,
    certificate: PeerCertificate,
    closing: Pin<Box<WaitForCancellationFutureOwned>>,
}

enum Transport {
    Plain(TcpStream),
    Secure(Box<TlsStream>),
}

/// The node ids in the peer's certificate; `None` without TLS. Added to the extensions of each request.
#[derive(Clone, Debug)]
pub struct PeerCertificate(pub Option<Arc<BTreeSet<NodeId>>>);

/// The handshakes under way, the oldest first. If further connections had to wait, idle unauthenticated clients could lock the other nodes
/// out. So at the limit, the address with the most handshakes loses its oldest one.
#[derive(Default)]
struct Handshakes(Vec<(IpAddr, CancellationToken)>);

impl Handshakes {
    /// The token is cancelled if the handshake must end. Its owner cancels it when the handshake is over.
    fn begin(&mut self, address: IpAddr) -> CancellationToken {
        self.0.retain(|(_, end)| !end.is_cancelled());
        if self.0.len() >= HANDSHAKES_MAX {
            let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
            self.0.iter().for_each(|(address, _)| *counts.entry(*address).or_default() += 1);
            self.0.iter().rev().max_by_key(|(address, _)| counts[address]).inspect(|(_, end)| end.cancel());
        }
        let end = CancellationToken::new();
        self.0.push((address, end.clone()));
        end
    }
}

/// The server for other nodes, with its HTTP/2 settings.
pub fn server() -> Server {
    Server::builder()
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .http2_max_pending_accept_reset_streams(Some(RESET_STREAMS_MAX))
}

/// The connections of a listener, with `TCP_NODELAY`, at most `connections_max` at a time. Further ones are closed at once.
pub fn connections(
    listener: TcpListener,
    tls: Option<Arc<NodeTls>>,
    connections_max: usize,
    closing: CancellationToken,
) -> impl Stream<Item = io::Result<Connection>> {
    let warnings = Arc::new(RateLimitedLog::default());
    let places = Arc::new(Semaphore::new(connections_max));
    // One step of one handshake at a time, so that heartbeats do not wait for many signatures in a row.
    let (mut handshakes, turn) = (Handshakes::default(), Arc::new(Semaphore::new(1)));
    let opened = TcpListenerStream::new(listener).map(move |stream| {
        let peer = stream.as_ref().ok().filter(|_| tls.is_some()).and_then(|stream| stream.peer_addr().ok());
        let end = peer.map(|peer| handshakes.begin(peer.ip())).unwrap_or_default();
        let (tls, closing, warnings, places) = (tls.clone(), closing.clone(), Arc::clone(&warnings), Arc::clone(&places));
        let turn = Arc::clone(&turn);
        async move {
            // A slot is taken only after the handshake, or unauthenticated clients could lock the other nodes out.
            let _over = end.drop_guard_ref();
            let opened = end.run_until_cancelled(open(stream?, tls.as_deref(), &turn, &warnings)).await;
            let (stream, certificate) = opened.ok_or(io::ErrorKind::ConnectionAborted)??;
            let place = places.try_acquire_owned().map_err(|_| io::Error::other("too many connections of other nodes"))?;
            Ok(Connection { _place: place, stream, certificate, closing: Box::pin(closing.cancelled_owned()) })
        }
    });
    // Twice the limit, for handshakes that were cancelled but not polled yet.
    opened.buffer_unordered(2 * HANDSHAKES_MAX)
}

async fn open(
    stream: TcpStream,
    tls: Option<&NodeTls>,
    turn: &Semaphore,
    warnings: &RateLimitedLog,
) -> io::Result<(Transport, PeerCertificate)> {
    stream.set_nodelay(true)?;
    let Some(tls) = tls else { return Ok((Transport::Plain(stream), PeerCertificate(None))) };
    let peer = stream.peer_addr()?;
    let accepted = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls::in_turns(|| turn.acquire(), tls.accept(stream))).await;
    match accepted.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut))) {
        Ok((stream, nodes)) => Ok((Transport::Secure(Box::new(stream)), PeerCertificate(Some(Arc::new(nodes))))),
        Err(error) => {
            if warnings.is_due() {
                tracing::warn!(%peer, %error, "refused a connection that failed to authenticate as a node");
            }
            Err(error)
        }
    }
}

impl Connection {
    fn check_open(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.closing.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::Error::from(io::ErrorKind::ConnectionAborted)),
            Poll::Pending => Ok(()),
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = PeerCertificate;

    fn connect_info(&self) -> PeerCertificate {
        self.certificate.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check_open(context)?;
        match &mut self.stream {
            Transport::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Transport::Secure(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.stream {
            Transport::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Transport::Secure(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Transport::Plain(stream) => Pin::new(stream).poll_flush(context),
            Transport::Secure(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Transport::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Transport::Secure(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }

    fn poll_write_vectored(mut self: Pin<&mut Self>, context: &mut Context<'_>, slices: &[io::IoSlice<'_>]) -> Poll<io::Result<usize>> {
        match &mut self.stream {
            Transport::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Transport::Secure(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.stream {
            Transport::Plain(stream) => stream.is_write_vectored(),
            Transport::Secure(stream) => stream.is_write_vectored(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_strangers_end_only_their_own_handshakes() {
        let mut handshakes = Handshakes::default();
        let peer = handshakes.begin([10, 0, 0, 1].into());
        let strangers: Vec<_> = (0..2 * HANDSHAKES_MAX).map(|_| handshakes.begin([10, 0, 0, 2].into())).collect();
        let (old, new) = strangers.split_at(HANDSHAKES_MAX + 1);
        assert!(
            !peer.is_cancelled() && old.iter().all(CancellationToken::is_cancelled) && !new.iter().any(CancellationToken::is_cancelled)
        );
    }
}
