//! Opens connections to peers: plain, or with TLS that authenticates the peer.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tls::{NodeTls, TlsStream};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::codegen::http::Uri;
use tonic::transport::Endpoint;
use tower::service_fn;

use crate::rate_limited_log::RateLimitedLog;
use crate::runtime;
use crate::transport::link::Link;
use crate::types::NodeId;

/// The HTTP/2 flow control window of requests.
pub const WINDOW_BYTES: u32 = 8 << 20;
/// The window of each response stream. The connection's window is as large as possible: otherwise two exports with slow clients could fill
/// it, and block all other responses of that peer.
const RESPONSE_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES_MAX: u32 = i32::MAX as u32;
/// An idle connection is probed this often and dropped when the answer takes as long.
pub const KEEPALIVE: Duration = Duration::from_secs(2);
/// A TLS handshake takes two more round trips and some CPU time at both ends.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection to a node, with `TCP_NODELAY`, large flow control windows and keepalives. It connects when first used.
pub fn link(address: &str, node: NodeId, tls: Option<&Arc<NodeTls>>, connect_timeout: Duration) -> Result<Link, Status> {
    if let Some(host) = runtime::host() {
        return Ok(Link::Simulated(host.dial(address)));
    }
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| Status::invalid_argument(format!("address {address}: {error}")))?;
    let endpoint = endpoint
        .connect_timeout(if tls.is_some() { connect_timeout.max(HANDSHAKE_TIMEOUT) } else { connect_timeout })
        .tcp_nodelay(true)
        .initial_stream_window_size(RESPONSE_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES_MAX)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .keep_alive_while_idle(true);
    let Some(tls) = tls else { return Ok(Link::over(endpoint.connect_lazy())) };
    let tls = Arc::clone(tls);
    let warnings = Arc::new(RateLimitedLog::default());
    let connector = service_fn(move |uri: Uri| {
        let (tls, warnings) = (Arc::clone(&tls), Arc::clone(&warnings));
        async move { secure(&uri, node, &tls, &warnings).await.map(TokioIo::new) }
    });
    Ok(Link::over(endpoint.connect_with_connector_lazy(connector)))
}

async fn secure(uri: &Uri, node: NodeId, tls: &NodeTls, warnings: &RateLimitedLog) -> io::Result<TlsStream> {
    let address = uri.authority().map_or("", |authority| authority.as_str());
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    tls.connect(stream, node).await.inspect_err(|error| {
        if warnings.is_due() {
            tracing::warn!(node, address, %error, "failed to authenticate a peer as the node that was dialled");
        }
    })
}
