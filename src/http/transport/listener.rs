//! Accepts connections, with TLS if a certificate is configured, and serves HTTP/1.1 and HTTP/2 within the configured limits. At shutdown
//! it lets running requests finish.

use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, StatusCode, Uri, Version, header};
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use raft::RateLimitedLog;
use tls::WebTls;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::config::WebSettings;
use crate::fairness::FairSemaphore;
use crate::http::failure::plain::PlainFailure;
use crate::http::transport::accept_queue::AcceptQueue;
use crate::http::transport::activity::Activity;
pub use crate::http::transport::client::PeerAddress;
use crate::http::transport::connections::{ConnectionSlot, Connections};
use crate::http::transport::grpc;
use crate::http::transport::long_target::{self, LongTargets, Rest};
use crate::http::transport::paced_body::{Pace, PacedBody};
use crate::http::transport::raw_target::EscapedTargets;
use crate::http::transport::read_budget::header_bytes;
use crate::http::transport::running_body::{RunningBody, StreamExecutor};
use crate::http::transport::streams::{self, OWN_RESPONSES, TURNS, Turn};
use crate::http::transport::timeouts::{TimedStream, Timeouts};
use crate::http::transport::unread_bodies::{UnreadBodies, WINDOW_BYTES};
use crate::http::transport::worker_time::WorkerTime;
use crate::system::mutex::Mutex;
use crate::system::open_files::OpenFiles;
use crate::system::{memory_limiter, socket_buffers};

/// Idle HTTP/2 connections are pinged at this interval, and closed if the reply takes as long.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// After a failed accept (too many open files), the pause before the next.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The listen backlog; Linux caps it at `net.core.somaxconn`. As many accepted connections may wait for a slot.
const BACKLOG: u32 = 4096;
/// Limit on a response header value: some quote the request.
const HEADER_VALUE_BYTES_MAX: usize = 8 << 10;
/// Room for the request line, which may contain a query, in addition to the headers.
const LINE_BYTES_MAX: usize = 64 << 10;
const TOO_BUSY: &str = "this node is busy, and too many requests of this address are waiting; try again";
/// The first bytes of every HTTP/2 connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The state that all connections share.
pub struct Web {
    /// May be replaced at any time; a request uses the router that is current when it arrives.
    pub router: Arc<ArcSwap<Router>>,
    pub settings: WebSettings,
    pub tls: Option<Arc<WebTls>>,
    /// Rate-limits the log line about evicted connections.
    pub evictions: RateLimitedLog,
}

/// What a connection gets from the listener.
struct Accepted {
    peer: SocketAddr,
    watcher: Watcher,
    stop: CancellationToken,
    turns: Arc<FairSemaphore<IpAddr>>,
    worker_time: Arc<WorkerTime>,
}

/// Listens with a long backlog: if it overflows, a health check is delayed by a second.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Serves until `stop` is cancelled and the running requests have finished or timed out.
pub async fn serve(listener: TcpListener, web: Web, stop: CancellationToken) {
    let web = Arc::new(web);
    let graceful = GracefulShutdown::new();
    let connections = Connections::new(web.settings.connections);
    let (turns, handshakes) = (FairSemaphore::new(TURNS, usize::MAX), streams::handshake_turns());
    let worker_time = Arc::new(WorkerTime::new(tokio::runtime::Handle::current().metrics().num_workers()));
    let waiting_max = OpenFiles::raise().for_waiting(web.settings.connections).min(socket_buffers::waiting_max());
    let mut waiting = AcceptQueue::new(listener, waiting_max.min(BACKLOG as usize));
    let mut vacancy = pin!(connections.vacancy());
    // It lasts across rounds, or a flood of new connections would make it miss every check.
    let mut scarce = pin!(memory_limiter::until_scarce());
    loop {
        let mut freed = None;
        tokio::select! {
            permit = &mut vacancy, if !waiting.is_empty() => freed = Some(permit),
            filled = waiting.fill() => if let Err(error) = filled {
                tracing::warn!(%error, "accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            },
            () = &mut scarce => {
                connections.shrink();
                scarce.set(memory_limiter::until_scarce());
            }
            () = stop.cancelled() => break,
        }
        let is_used = freed.is_some();
        while let Some(permit) = freed.take().or_else(|| connections.try_vacancy())
            && let Some((stream, peer)) = waiting.pop()
        {
            let (turns, worker_time) = (Arc::clone(&turns), Arc::clone(&worker_time));
            let accepted = Accepted { peer, watcher: graceful.watcher(), stop: stop.clone(), turns, worker_time };
            start(stream, accepted, connections.enter(peer.ip(), permit), Arc::clone(&web), Arc::clone(&handshakes));
        }
        if is_used || waiting.is_empty() {
            vacancy.set(connections.vacancy());
        }
        tokio::task::yield_now().await;
    }
    drop(waiting);
    if tokio::time::timeout(web.settings.shutdown_timeout, graceful.shutdown()).await.is_err() {
        tracing::warn!("requests were still running after web.shutdown_timeout; they are cut off");
    }
}

fn start(stream: TcpStream, accepted: Accepted, slot: ConnectionSlot, web: Arc<Web>, handshakes: Arc<FairSemaphore<IpAddr>>) {
    let peer = accepted.peer;
    tokio::spawn(async move {
        let serving = async {
            stream.set_nodelay(true)?;
            socket_buffers::limit(&stream, web.settings.connections)?;
            let Some(tls) = &web.tls else { return serve_connection(stream, accepted, &slot, &web).await };
            let handshake = tls::in_turns(|| handshakes.acquire(peer.ip()), tls.accept(stream));
            let stream = tokio::time::timeout(web.settings.header_timeout, handshake).await??;
            serve_connection(stream, accepted, &slot, &web).await
        };
        match slot.evicted.run_until_cancelled(serving).await {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::debug!(%peer, %error, "connection ended"),
            None if web.evictions.is_due() => tracing::warn!(%peer, "closed a connection to make room (web.connections, memory_limit)"),
            None => {}
        }
    });
}

/// Serves all requests of one connection.
async fn serve_connection<S>(
    stream: S,
    accepted: Accepted,
    slot: &ConnectionSlot,
    web: &Arc<Web>,
) -> Result<(), Box<dyn Error + Send + Sync>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let Accepted { peer, watcher, stop, turns, worker_time } = accepted;
    let settings = &web.settings;
    let activity = Arc::clone(&slot.activity);
    let timeouts = Timeouts { head: settings.header_timeout, idle: settings.idle_timeout, write: settings.write_timeout };
    let long_targets = LongTargets::new(peer.ip());
    let mut stream = BufReader::with_capacity(PREFACE.len(), TimedStream::new(stream, Arc::clone(&activity), timeouts));
    let Some(first_bytes) = stop.run_until_cancelled(stream.fill_buf()).await else { return Ok(()) };
    let may_have_streams = PREFACE.starts_with(first_bytes?);
    let stream = EscapedTargets::new(stream, long_targets.clone());
    let turn = Arc::new(Turn::default());
    let own_responses = Arc::new(Semaphore::new(OWN_RESPONSES));
    let unread = Arc::new(Mutex::new(UnreadBodies::new(peer.ip())));
    let (answering, current_turn, bodies) = (Arc::clone(web), Arc::clone(&turn), Arc::clone(&unread));
    let service = hyper::service::service_fn(move |request: hyper::Request<Incoming>| {
        let has_streams = request.version() == Version::HTTP_2;
        let running = activity.request(has_streams);
        if !has_streams {
            let target_bytes = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
            activity.head(target_bytes, request.headers().contains_key(header::TRANSFER_ENCODING));
        }
        let (web, activity, rest) = (Arc::clone(&answering), Arc::clone(&activity), long_targets.take());
        let address = PeerAddress(peer).client(request.headers(), &web.settings.trusted_proxies);
        let counted_for = has_streams.then(|| (Arc::clone(&own_responses), address));
        let (worker_time, queued_as) = (Arc::clone(&worker_time), (!is_health_check(&request)).then_some(address));
        let (parts, body) = request.into_parts();
        let (body, open_body) = match &counted_for {
            Some((_, address)) => bodies.lock().add(Body::new(body), *address),
            None => (Body::new(body), None),
        };
        let request = Request::from_parts(parts, body);
        // Like an HTTP/1 connection, an HTTP/2 connection may always have one request waiting.
        let waiting_bytes = (has_streams && !running.is_alone()).then(|| waiting_bytes(&request));
        // HTTP/2 only: an HTTP/1 request runs when its connection is polled, which could wait for the permit that the request holds.
        let turn = has_streams.then(|| current_turn.lock().clone());
        // Boxed, so that its memory is freed while the response waits for the client.
        Box::pin(async move {
            // An HTTP/1 request that needs a permit. Its connection is polled again in its next turn.
            while !has_streams && activity.is_turn_over() {
                futures::pending!();
            }
            let reserve = || waiting_bytes.map(|bytes| streams::count_waiting(address, bytes, turn.flatten())).transpose();
            let answered = worker_time.run(queued_as, reserve, pin!(answer(&web, peer, activity, request, rest))).await;
            let mut response = answered.unwrap_or_else(|_| PlainFailure::new(StatusCode::SERVICE_UNAVAILABLE, TOO_BUSY).into_response());
            let counted = counted_for.map(|(own, address)| streams::count(own, address, response.headers_mut())).transpose();
            counted.map(|counted| response.map(|body| RunningBody::new(body, (running, (counted, open_body)))))
        })
    });
    let connection = watcher.watch(builder(settings).serve_connection(TokioIo::new(stream), service).into_owned());
    let mut connection = pin!(connection);
    let counted = poll_fn(|context| {
        let polled = connection.as_mut().poll(context);
        if may_have_streams {
            let bytes = slot.activity.take_received();
            unread.lock().received(bytes);
            slot.received_over_http2(bytes);
        } else {
            slot.polled_over_http1();
        }
        polled
    });
    if !may_have_streams {
        return streams::take_turns_if_busy(&turns, peer.ip(), &slot.activity, counted).await;
    }
    streams::take_turns(&turns, peer.ip(), &turn, &slot.activity, counted).await
}

/// The memory of an HTTP/2 request that has not begun.
fn waiting_bytes(request: &Request) -> usize {
    const STREAM_BYTES: usize = 24 << 10;
    const HEADER_BYTES: usize = 128;
    let target_bytes = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    STREAM_BYTES + target_bytes + header_bytes(request) + HEADER_BYTES * request.headers().len()
}

/// A load balancer's check may have the same address as a flood. Long headers take time, so a request with them does not count.
fn is_health_check<B>(request: &hyper::Request<B>) -> bool {
    const HEADER_BYTES_MAX: usize = 512;
    matches!(request.uri().path_and_query().map(|target| target.as_str()), Some("/-/healthy" | "/-/ready"))
        && request.headers().iter().map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>() <= HEADER_BYTES_MAX
}

async fn answer(web: &Web, peer: SocketAddr, activity: Arc<Activity>, request: Request, rest: Option<Rest>) -> Response {
    let pace = Pace { grace: web.settings.body_timeout, bytes_per_second: web.settings.body_rate_min };
    let mut request: Request = request.map(|body| Body::new(PacedBody::new(body, pace, activity)));
    request.extensions_mut().insert(PeerAddress(peer));
    if let Some(Err(refusal)) = rest.map(|rest| long_target::complete(&mut request, rest)) {
        return refusal.into_response();
    }
    if !grpc::is_call(&request) {
        return route(web, request).await;
    }
    request.headers_mut().remove(header::ACCEPT_ENCODING);
    grpc::answer(route(web, request).await).await
}

async fn route(web: &Web, mut request: Request) -> Response {
    // Without a body, so that an HTTP/2 stream ends at once: `UnreadBodies` does not see what arrives for a tunnel.
    if request.method() == Method::CONNECT {
        return StatusCode::METHOD_NOT_ALLOWED.into_response();
    }
    if let Some(refusal) = oversized(&web.settings, &request) {
        return refusal.into_response();
    }
    if request.version() == Version::HTTP_2 {
        detach(request.uri_mut());
    }
    match Router::clone(&web.router.load()).oneshot(request).await {
        Ok(response) if response.headers().values().any(|value| value.len() > HEADER_VALUE_BYTES_MAX) => {
            PlainFailure::new(StatusCode::URI_TOO_LONG, "the answer would need too long a header; send a shorter address").into_response()
        }
        Ok(response) => response,
        Err(never) => match never {},
    }
}

/// Replaces a URI with a copy. As received, it keeps whole buffers of its connection alive, and only its own length is counted.
fn detach(uri: &mut Uri) {
    let mut parts = uri.clone().into_parts();
    parts.authority = parts.authority.map(|authority| authority.as_str().parse().unwrap_or(authority));
    parts.path_and_query = parts.path_and_query.map(|target| target.as_str().parse().unwrap_or(target));
    if let Ok(copy) = Uri::from_parts(parts) {
        *uri = copy;
    }
}

fn oversized(settings: &WebSettings, request: &Request) -> Option<PlainFailure> {
    let (headers, bytes) = (request.headers(), header_bytes(request));
    let (bytes_max, headers_max) = (settings.header_bytes, settings.headers_max);
    let text = match (bytes > bytes_max, headers.len() > headers_max) {
        (true, _) => format!("the request's headers are larger than {bytes_max} bytes (web.header_bytes)"),
        (_, true) => format!("the request has more than {headers_max} headers (web.headers_max)"),
        _ => return None,
    };
    Some(PlainFailure::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, text))
}

/// Timeouts are enforced by [`TimedStream`] and [`StreamExecutor`].
fn builder(settings: &WebSettings) -> Builder<StreamExecutor> {
    let mut builder = Builder::new(StreamExecutor { write_timeout: settings.write_timeout });
    let head_bytes = settings.header_bytes + LINE_BYTES_MAX;
    builder.http1().timer(TokioTimer::new()).header_read_timeout(None).max_headers(settings.headers_max).max_buf_size(head_bytes);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(Some(PROBE_INTERVAL))
        .keep_alive_timeout(PROBE_INTERVAL)
        .max_header_list_size(u32::try_from(head_bytes).unwrap_or(u32::MAX))
        .initial_connection_window_size(WINDOW_BYTES)
        .max_concurrent_streams(settings.http2_streams)
        .max_pending_accept_reset_streams(settings.http2_resets);
    builder
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use axum::body::HttpBody;
    use axum::routing::get;
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::config::{Layers, Manual, Settings};

    fn slot_of(peer: SocketAddr) -> ConnectionSlot {
        let connections = Connections::new(1);
        connections.enter(peer.ip(), connections.try_vacancy().unwrap())
    }

    fn web(router: Router) -> Web {
        let settings = Settings::read(&Layers::defaults(Manual::read())).unwrap().web;
        Web { router: Arc::new(ArcSwap::from_pointee(router)), settings, tls: None, evictions: RateLimitedLog::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn an_http1_client_that_does_not_read_holds_no_turn() {
        let (peer, turns, graceful) = (SocketAddr::from(([127, 0, 0, 1], 1)), FairSemaphore::new(1, usize::MAX), GracefulShutdown::new());
        let accepted = Accepted {
            peer,
            watcher: graceful.watcher(),
            stop: CancellationToken::new(),
            turns: Arc::clone(&turns),
            worker_time: Arc::new(WorkerTime::new(1)),
        };
        let ((mut client, incoming), (outgoing, _unread)) = (tokio_util::io::simplex::new(4096), tokio_util::io::simplex::new(1));
        let slot = slot_of(peer);
        let web = Arc::new(web(Router::new()));
        let serving = tokio::spawn(async move { serve_connection(tokio::io::join(incoming, outgoing), accepted, &slot, &web).await });
        // The first byte alone could be that of HTTP/2's preface.
        let requests = "PUT / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n".repeat(3);
        for part in [&requests[..1], &requests[1..]] {
            client.write_all(part.as_bytes()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(!serving.is_finished());
        assert!(turns.acquire(peer.ip()).now_or_never().is_some());
    }

    #[tokio::test]
    async fn the_authority_counts_as_a_header() {
        let web = web(Router::new());
        for (bytes, status) in [(100, StatusCode::NOT_FOUND), (web.settings.header_bytes + 1, StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE)]
        {
            let request = Request::builder().uri(format!("http://{}/x", "a".repeat(bytes))).body(Body::empty()).unwrap();
            assert_eq!(route(&web, request).await.status(), status);
        }
    }

    #[tokio::test]
    async fn a_waiting_request_keeps_no_buffer_of_its_connection() {
        let buffer = bytes::Bytes::from(b"http://host:80/x?a=b".to_vec());
        let uri = Uri::from_maybe_shared(buffer.clone()).unwrap();
        let request = Request::builder().version(Version::HTTP_2).uri(uri).body(Body::empty()).unwrap();
        let buffer = Arc::new(buffer);
        let handler = move |uri: Uri| {
            assert_eq!(uri, "http://host:80/x?a=b");
            assert!(buffer.is_unique());
            std::future::ready(())
        };
        assert_eq!(route(&web(Router::new().route("/x", get(handler))), request).await.status(), StatusCode::OK);
    }

    #[tokio::test]
    async fn a_tunnel_is_refused_without_a_body() {
        let request = Request::builder().method(Method::CONNECT).uri("host:80").body(Body::empty()).unwrap();
        let response = route(&web(Router::new().fallback(|| std::future::ready("answer"))), request).await;
        assert_eq!(response.status(), StatusCode::METHOD_NOT_ALLOWED);
        assert!(response.body().is_end_stream());
    }

    /// Skips HTTP/2 frames up to the first one of this type and with these flags, and returns the low byte of its stream id.
    async fn next_frame(client: &mut (impl AsyncRead + Unpin), kind: u8, flags: u8) -> u8 {
        loop {
            let mut head = [0_u8; 9];
            client.read_exact(&mut head).await.expect("the connection is open");
            client.read_exact(&mut vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))]).await.unwrap();
            if (head[3], head[4]) == (kind, flags) {
                return head[8];
            }
        }
    }

    /// With a window of 1 the whole response is in the connection's queue; with 0 none of it is.
    #[tokio::test(start_paused = true)]
    async fn a_stream_that_is_not_read_is_reset_and_its_connection_goes_on() {
        for window in [0_u8, 1] {
            let (peer, turns, graceful) =
                (SocketAddr::from(([127, 0, 0, 1], 1)), FairSemaphore::new(1, usize::MAX), GracefulShutdown::new());
            let accepted = Accepted {
                peer,
                watcher: graceful.watcher(),
                stop: CancellationToken::new(),
                turns,
                worker_time: Arc::new(WorkerTime::new(1)),
            };
            let (mut client, server) = tokio::io::duplex(4096);
            let slot = slot_of(peer);
            let mut web = web(Router::new().route("/x", get(|| std::future::ready("answer"))));
            web.settings.write_timeout = Duration::from_secs(5);
            let web = Arc::new(web);
            tokio::spawn(async move { serve_connection(server, accepted, &slot, &web).await });
            let get_x = |stream: u8| [&[0, 0, 9, 1, 5, 0, 0, 0, stream][..], b"\x82\x86\x04\x02/x\x01\x01x"].concat();
            let set_window = |bytes: u8| vec![0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, bytes];
            client.write_all(&[PREFACE.to_vec(), set_window(window), get_x(1)].concat()).await.unwrap();
            assert_eq!(next_frame(&mut client, 3, 0).await, 1, "RST_STREAM");
            client.write_all(&[set_window(100), get_x(3)].concat()).await.unwrap();
            assert_eq!(next_frame(&mut client, 0, 1).await, 3, "the last DATA");
        }
    }

    /// How many requests are served before that of a last connection, when each of a hundred others has sent `requests`. All have arrived
    /// before the only thread begins to serve. Returns when all ten thousand are served.
    async fn served_before_the_last_connection(requests: &[u8]) -> usize {
        let listener = listen(([127, 0, 0, 1], 0).into()).unwrap();
        let send = |bytes: &[u8]| {
            let mut stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            stream.write_all(bytes).unwrap();
            stream
        };
        let _open = (Vec::from_iter((0..100).map(|_| send(requests))), send(b"GET /-/healthy HTTP/1.1\r\nhost: x\r\n\r\n"));
        let (report, mut reports) = tokio::sync::mpsc::unbounded_channel();
        let route = |is_last: bool| {
            let report = report.clone();
            get(move || std::future::ready(report.send(is_last).is_ok().to_string()))
        };
        let router = Router::new().route("/-/healthy", route(true)).route("/x", route(false));
        tokio::spawn(serve(listener, web(router), CancellationToken::new()));
        let mut served = Vec::new();
        while served.len() <= 10_000 {
            served.push(reports.recv().await.unwrap());
        }
        served.iter().position(|is_last| *is_last).unwrap()
    }

    /// Empty settings, and `GET /NAME` on so many streams.
    fn http2_requests(name: u8, count: u8) -> Vec<u8> {
        let stream = |number: u8| [&[0, 0, 9, 1, 5, 0, 0, 0, 2 * number + 1][..], b"\x82\x86\x04\x02/", &[name], b"\x01\x01x"].concat();
        [PREFACE, &[0, 0, 0, 4, 0, 0, 0, 0, 0], &(0..count).flat_map(stream).collect::<Vec<_>>()].concat()
    }

    #[tokio::test]
    async fn streams_that_wait_for_a_busy_thread_delay_no_other_connection_and_are_all_answered() {
        let listener = listen(([127, 0, 0, 1], 0).into()).unwrap();
        let mut clients = Vec::new();
        for (host, requests) in (1..).zip(vec![http2_requests(b'x', 100); 32].into_iter().chain([http2_requests(b'y', 1)])) {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 1, host], 0).into()).unwrap();
            let mut client = socket.connect(listener.local_addr().unwrap()).await.unwrap();
            client.write_all(&requests).await.unwrap();
            clients.push(client);
        }
        let served = Arc::new(Mutex::new(Vec::new()));
        let report = Arc::clone(&served);
        let router = Router::new().fallback(move |uri: Uri| {
            std::thread::sleep(Duration::from_millis(1));
            report.lock().push(uri.path() == "/y");
            std::future::ready("answer")
        });
        tokio::spawn(serve(listener, web(router), CancellationToken::new()));
        for (client, count) in clients.iter_mut().zip([100; 32].into_iter().chain([1])) {
            for _ in 0..count {
                next_frame(client, 0, 1).await;
            }
        }
        let before = served.lock().iter().position(|is_last| *is_last).unwrap();
        assert!(before <= 500, "{before} streams were served first");
    }

    #[tokio::test]
    async fn a_request_does_not_wait_for_the_streams_of_all_other_connections() {
        let before = served_before_the_last_connection(&http2_requests(b'x', 100)).await;
        assert!(before <= 5000, "{before} streams were served first");
    }

    #[tokio::test]
    async fn a_request_does_not_wait_for_the_pipelines_of_other_connections() {
        let before = served_before_the_last_connection(&b"GET /x HTTP/1.1\r\nhost: x\r\n\r\n".repeat(100)).await;
        assert!(before <= 500, "{before} requests were served first");
    }

    #[tokio::test]
    async fn a_new_connection_does_not_wait_for_those_of_other_addresses() {
        let (listener, mut clients) = (listen(([127, 0, 0, 1], 0).into()).unwrap(), Vec::new());
        for host in [2, 3, 4, 5, 6].repeat(40).into_iter().chain([7]) {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, host], 0).into()).unwrap();
            let mut client = socket.connect(listener.local_addr().unwrap()).await.unwrap();
            client.write_all(format!("GET /{host} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
            clients.push(client);
        }
        let (report, mut reports) = tokio::sync::mpsc::unbounded_channel();
        let mut web = web(Router::new().fallback(move |uri: Uri| std::future::ready(report.send(uri == "/7").is_ok().to_string())));
        web.settings.connections = 8;
        tokio::time::pause();
        tokio::spawn(serve(listener, web, CancellationToken::new()));
        let mut before = 0;
        while !reports.recv().await.unwrap() {
            before += 1;
        }
        assert!(before < 16, "{before} connections were served first");
    }
}
