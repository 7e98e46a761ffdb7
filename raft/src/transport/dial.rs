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
        // Frames that were under way when their call was cancelled count as errors. At 1024, h2 would close the connection with all its calls.
        .http2_max_local_error_reset_streams(None)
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

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use bytes::Bytes;
    use futures::future::try_join_all;
    use futures::stream;
    use http_body_util::{BodyExt, StreamBody};
    use hyper::body::Frame;
    use hyper::server::conn::http2;
    use hyper_util::rt::TokioExecutor;
    use tokio::net::TcpListener;
    use tonic::body::Body;
    use tonic::codegen::http::{Request, Response};
    use tower::ServiceExt;

    use super::*;

    #[tokio::test]
    async fn cancelled_calls_do_not_end_the_other_calls_of_their_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let link = link(&listener.local_addr().unwrap().to_string(), 1, None, Duration::from_secs(60)).unwrap();
        let endless = hyper::service::service_fn(async |_| {
            let frames = stream::repeat_with(|| Ok::<_, Infallible>(Frame::data(Bytes::from_static(&[0; 1024]))));
            Ok::<_, Infallible>(Response::new(StreamBody::new(frames)))
        });
        // Only one connection is accepted.
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            drop(listener);
            http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), endless).await
        });
        let call = || link.clone().oneshot(Request::post("http://peer/").body(Body::empty()).unwrap());
        let mut other = call().await.unwrap().into_body();
        for _ in 0..40 {
            drop(try_join_all((0..150).map(|_| call())).await.unwrap());
            assert!(other.frame().await.unwrap().is_ok());
        }
    }
}
