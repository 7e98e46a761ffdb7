//! One connection: TCP or a Unix socket, then a proxy's tunnel, then TLS, then HTTP/1.1 or HTTP/2.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use hyper::Method;
use hyper::client::conn::{http1, http2};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::rt::Executor as _;
use hyper_util::rt::TokioIo;
use model::heap;
use socket2::{SockRef, TcpKeepalive};
use tls::ClientTls;
use tokio::net::{TcpSocket, TcpStream, UnixStream};

use super::address::Origin;
use super::answer::{Provenance, Response, ResponseBody, described};
use super::destinations::{Destinations, Failure, is_guarded};
use super::first_bytes::FirstBytes;
use super::proxy::Proxy;
use super::read_ahead::{OverheadMax, ReadAhead};
use super::request::{Request, header_value};
use super::tasks::{Executor, RequestBody, Tasks};
use super::tunnel::{self, Stream};
use crate::fairness::OutgoingQuota;
use crate::system::open_files;
use crate::system::yielding::in_pieces;
use crate::{auth, version};

/// How long one address of a host may take before the next is tried beside it (RFC 8305).
const HEAD_START: Duration = Duration::from_millis(300);
/// The most addresses that are tried for one host.
const ADDRESSES_MAX: usize = 16;
/// The most headers in one response.
const HEADERS_MAX: usize = 1000;
/// Their size. Over HTTP/1 it also bounds the read buffer, which an idle connection keeps and no budget counts.
const HEADER_BYTES_MAX: u32 = 32 << 10;

/// The allowed destinations and the connection timeouts. The caller sets the timeout for a response.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub destinations: Destinations,
    /// For the look-up and the TCP connection.
    pub connect_timeout: Duration,
    /// A connection ends when the other machine acknowledges nothing for this long.
    pub silence_timeout: Duration,
    /// Whether connections must not use the reserved file descriptors. Set for scrapes, whose number depends on service discovery.
    pub leaves_file_reserve: bool,
    /// Whether requests may be admin calls to a node without accounts.
    pub is_admin: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            destinations: Destinations::Any,
            connect_timeout: Duration::from_secs(30),
            silence_timeout: Duration::from_secs(30),
            leaves_file_reserve: false,
            is_admin: false,
        }
    }
}

impl Limits {
    fn admit<S: AsRawFd>(&self, socket: S) -> io::Result<S> {
        if self.leaves_file_reserve && open_files::is_in_reserve(&socket) {
            return Err(io::Error::other(
                "this node has too many open files; raise their limit (LimitNOFILE= in a systemd unit, ulimit -n)",
            ));
        }
        Ok(socket)
    }
}

/// Everything that decides how a connection is made.
pub struct Route<'a> {
    pub server: &'a Origin,
    pub unix_socket: Option<&'a str>,
    pub proxy: Option<&'a Proxy>,
    /// Needed where the server or the proxy is `https`.
    pub tls: Option<&'a ClientTls>,
    /// The name that the server's certificate must have.
    pub server_name: &'a str,
    pub allows_http2: bool,
    /// The allowed destinations for the server. A proxy is always configured, even after a redirect, so those of `limits` apply to it.
    pub destinations: Destinations,
    pub limits: Limits,
    pub quota: &'a Arc<OutgoingQuota>,
}

/// An open connection. After it is dropped, answers that have begun can still be read; then it closes.
pub struct Connection {
    sender: Sender,
    tasks: Arc<Tasks>,
    read_ahead: ReadAhead,
    first_bytes: FirstBytes,
    server: Option<IpAddr>,
}

enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    Http2(http2::SendRequest<RequestBody>),
}

/// A request that got no response.
pub struct Broken {
    pub progress: Progress,
    pub cause: String,
}

/// How far a request had come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    NotSent,
    Sent,
    AnswerBegan,
}

impl Route<'_> {
    /// The proxy, if it gets the requests themselves instead of opening a tunnel.
    fn forwarding_proxy(&self) -> Option<&Proxy> {
        self.proxy.filter(|proxy| !proxy.is_socks() && !self.server.is_tls())
    }

    /// A stream to the server or its forwarding proxy, and the server's address if that is known.
    async fn reach(&self) -> Result<(Box<dyn Stream>, Option<IpAddr>), Failure> {
        if let Some(path) = self.unix_socket {
            let stream = UnixStream::connect(path).await.and_then(|stream| self.limits.admit(stream));
            return Ok((Box::new(in_pieces(stream.map_err(|error| format!("connect to {path}: {error}"))?)), None));
        }
        let literal = self.server.literal();
        literal.map_or(Ok(()), |address| self.destinations.check(address))?;
        let Some(proxy) = self.proxy else {
            let (stream, address) = dial(self.server, self.destinations, self.limits, self.quota).await?;
            return Ok((Box::new(stream), Some(address)));
        };
        // The proxy resolves the name. If this node can resolve it too, a redirect is checked as it would be without a proxy.
        if literal.is_none() && matches!(self.destinations, Destinations::RedirectFromThisMachine | Destinations::RedirectFromElsewhere) {
            let found = self.destinations.resolve(&self.server.host, self.server.port(), self.quota);
            if let Ok(Err(forbidden @ Failure::Forbidden(_))) = tokio::time::timeout(Duration::from_secs(1), found).await {
                return Err(forbidden);
            }
        }
        match self.through(proxy).await {
            Ok(stream) => Ok((stream, literal)),
            Err(Failure::Failed(cause)) => Err(format!("the proxy: {cause}").into()),
            Err(forbidden) => Err(forbidden),
        }
    }

    async fn through(&self, proxy: &Proxy) -> Result<Box<dyn Stream>, Failure> {
        let origin = &proxy.address.origin;
        let mut stream: Box<dyn Stream> = Box::new(dial(origin, self.limits.destinations, self.limits, self.quota).await?.0);
        if origin.is_tls() {
            stream = Box::new(self.tls()?.connect(stream, &origin.host, &[]).await?);
        }
        if self.forwarding_proxy().is_none() {
            tunnel::open(&mut stream, proxy, self.server).await.map_err(|error| error.to_string())?;
        }
        Ok(stream)
    }

    fn tls(&self) -> Result<&ClientTls, String> {
        self.tls.ok_or_else(|| "tls_config has not been read".to_owned())
    }
}

impl Connection {
    pub async fn open(route: &Route<'_>) -> Result<Connection, Failure> {
        let (mut stream, server) = route.reach().await?;
        let mut is_http2 = false;
        if route.server.is_tls() {
            // An HTTP/2 connection can keep buffers of past responses, which no budget sees.
            let protocols: &[&str] = if route.allows_http2 && !heap::is_scarce() { &["h2", "http/1.1"] } else { &[] };
            let encrypted = route.tls()?.connect(stream, route.server_name, protocols).await?;
            is_http2 = encrypted.protocol() == Some(b"h2");
            stream = Box::new(encrypted);
        }
        let (first_bytes, tasks) = (FirstBytes::default(), Arc::new(Tasks::new(route.quota)));
        let read_ahead = ReadAhead::new(if is_http2 { OverheadMax::HTTP2 } else { OverheadMax::HTTP1 }, Arc::clone(route.quota));
        let (stream, executor) = (read_ahead.limit(stream), &tasks.executor);
        let sender = if is_http2 { speak_http2(stream, executor).await } else { speak_http1(first_bytes.watch(stream), executor).await };
        Ok(Connection { sender: sender.map_err(|error| described(&error))?, tasks, read_ahead, first_bytes, server })
    }

    /// Whether the server has answered before the request's body was sent. Such a connection must not be kept.
    pub fn has_unsent_body(&self) -> bool {
        self.tasks.has_unsent_body()
    }

    /// Whether it can take a request now.
    pub fn is_ready(&self) -> bool {
        let is_ready = match &self.sender {
            Sender::Http1(sender) => sender.is_ready(),
            Sender::Http2(sender) => sender.is_ready(),
        };
        is_ready && self.read_ahead.is_idle()
    }

    /// Whether the pool should drop it.
    pub fn is_closed(&self) -> bool {
        match &self.sender {
            Sender::Http1(sender) => sender.is_closed(),
            Sender::Http2(sender) => sender.is_closed() || heap::is_scarce(),
        }
    }

    /// Sends a request and returns the response with its body unread.
    pub async fn send(&mut self, route: &Route<'_>, request: &Request) -> Result<Response, Broken> {
        let mut message = self.message(route, request).map_err(|cause| Broken { progress: Progress::NotSent, cause })?;
        let secrets: Vec<_> = message.headers().values().filter(|value| value.is_sensitive()).cloned().collect();
        let may_have_secrets = !secrets.is_empty() || request.method != Method::GET || request.address.path.contains('?');
        self.first_bytes.clear();
        let exchange = self.read_ahead.begin(&mut message);
        let sent = {
            let mut sending = pin!(match &mut self.sender {
                Sender::Http1(sender) => sender.try_send_request(message).left_future(),
                Sender::Http2(sender) => sender.try_send_request(message).right_future(),
            });
            let waiting = poll_fn(|context| {
                let poll = sending.as_mut().poll(context);
                if poll.is_pending() {
                    exchange.wait(context);
                }
                poll
            });
            waiting.await
        };
        let mut response = sent.map_err(|mut error| match error.take_message() {
            Some(_) => Broken { progress: Progress::NotSent, cause: described(&error.into_error()) },
            None => self.broken(&error.into_error(), may_have_secrets),
        })?;
        // A server may accept first and read afterwards. It has received nothing until it has the whole body.
        if response.status().is_success() {
            self.tasks.until_sent().await;
        }
        response.extensions_mut().insert(Provenance { server: self.server, is_redirected: false, secrets });
        Ok(response.map(|incoming| ResponseBody { incoming, exchange: Some(exchange), _tasks: Arc::clone(&self.tasks) }))
    }

    fn message(&self, route: &Route<'_>, request: &Request) -> Result<hyper::Request<RequestBody>, String> {
        let Request { method, address, body, .. } = request;
        let (is_http2, authority) = (matches!(self.sender, Sender::Http2(..)), address.origin.authority());
        let mut headers = HeaderMap::with_capacity(request.headers.len() + 4);
        if !is_http2 {
            headers.insert(header::HOST, HeaderValue::from_str(&authority).map_err(|_| "the host fits no header")?);
        }
        headers.insert(header::USER_AGENT, HeaderValue::from_str(&format!("Tern/{}", version::TERN)).map_err(|error| error.to_string())?);
        if let Some((name, password)) = &address.user {
            headers.insert(header::AUTHORIZATION, header_value(&auth::basic(name, password))?);
        }
        if body.is_empty() && [Method::POST, Method::PUT].contains(method) {
            headers.insert(header::CONTENT_LENGTH, HeaderValue::from(0));
        }
        let proxy = route.forwarding_proxy();
        headers.extend(proxy.and_then(|proxy| Some((header::PROXY_AUTHORIZATION, proxy.authorization.clone()?))));
        // Replaces those above that have the same name.
        headers.extend(request.headers.clone());
        let front = if is_http2 || proxy.is_some() { format!("{}://{authority}", address.origin.scheme) } else { String::new() };
        let message = hyper::Request::builder().method(method).uri(front + &address.path).body(self.tasks.track(body));
        let mut message = message.map_err(|error| format!("the address is not valid: {error}"))?;
        *message.headers_mut() = headers;
        Ok(message)
    }

    /// A server of another protocol often repeats the request. Its first bytes may end within a secret, so they cannot be redacted.
    fn broken(&self, error: &hyper::Error, may_have_secrets: bool) -> Broken {
        let first = self.first_bytes.get();
        let cause = if first.is_empty() && error.is_incomplete_message() {
            "the server closed the connection without an answer".to_owned()
        } else if matches!(first[..], [0x15 | 0x16, 3, ..]) {
            "the server speaks TLS; try https".to_owned()
        } else if error.is_parse() && (may_have_secrets || self.server.is_some_and(is_guarded)) {
            format!("the answer is not valid HTTP ({error})")
        } else if error.is_parse() && !first.is_empty() {
            format!("the answer is not valid HTTP ({error}); it begins with {:?}", String::from_utf8_lossy(&first))
        } else {
            described(error)
        };
        Broken { progress: if first.is_empty() { Progress::Sent } else { Progress::AnswerBegan }, cause }
    }
}

/// Header names are written in title case and read leniently, for devices that were tested with few clients.
async fn speak_http1(stream: impl Stream + 'static, executor: &Executor) -> hyper::Result<Sender> {
    let mut builder = http1::Builder::new();
    builder.title_case_headers(true).max_headers(HEADERS_MAX).ignore_invalid_headers_in_responses(true);
    builder.max_buf_size(HEADER_BYTES_MAX as usize);
    builder.allow_obsolete_multiline_headers_in_responses(true).allow_spaces_after_header_name_in_responses(true);
    let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    // The task ends when the sender is dropped and the last response has been read.
    executor.execute(connection);
    Ok(Sender::Http1(sender))
}

async fn speak_http2(stream: impl Stream + 'static, executor: &Executor) -> hyper::Result<Sender> {
    let mut builder = http2::Builder::new(executor.clone());
    let (sender, connection) = builder.max_header_list_size(HEADER_BYTES_MAX).handshake(TokioIo::new(stream)).await?;
    executor.execute(connection);
    Ok(Sender::Http2(sender))
}

/// Connects to an allowed address of a server, and returns that address too.
async fn dial(
    server: &Origin,
    destinations: Destinations,
    limits: Limits,
    quota: &OutgoingQuota,
) -> Result<(impl Stream + use<>, IpAddr), Failure> {
    // A zone means something only for a link-local address. Go ignores it elsewhere, and the C library refuses it.
    let is_link_local = matches!(server.literal(), Some(IpAddr::V6(address)) if address.is_unicast_link_local());
    let host = server.zone.as_ref().filter(|_| is_link_local).map_or_else(|| server.host.clone(), |zone| format!("{}%{zone}", server.host));
    let dialing = async {
        let addresses = destinations.resolve(&host, server.port(), quota).await?;
        let connected = first_to_answer(addresses, limits).await.and_then(|stream| {
            let probes = TcpKeepalive::new().with_time(limits.silence_timeout / 2).with_interval(limits.silence_timeout / 2);
            let socket = SockRef::from(&stream);
            socket.set_tcp_keepalive(&probes)?;
            socket.set_tcp_user_timeout(Some(limits.silence_timeout))?;
            stream.set_nodelay(true)?;
            let address = stream.peer_addr()?.ip();
            Ok((in_pieces(stream), address))
        });
        connected.map_err(|error| Failure::Failed(format!("connect: {error}")))
    };
    let timeout = limits.connect_timeout;
    tokio::time::timeout(timeout, dialing).await.map_err(|_| format!("connect: no answer within {timeout:?}"))?
}

async fn connect(address: SocketAddr, limits: Limits) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    limits.admit(socket)?.connect(address).await
}

/// Alternates between IPv6 and IPv4 addresses, so that a network that drops one family only delays the request.
async fn first_to_answer(addresses: Vec<SocketAddr>, limits: Limits) -> io::Result<TcpStream> {
    let preferred = addresses.first().map(SocketAddr::is_ipv6);
    let (first, second): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|address| Some(address.is_ipv6()) == preferred);
    let in_turns: Vec<SocketAddr> = (0..ADDRESSES_MAX).flat_map(|place| [first.get(place), second.get(place)]).flatten().copied().collect();
    let mut waiting = in_turns.into_iter().take(ADDRESSES_MAX);
    let mut attempts = FuturesUnordered::new();
    let mut failure = None;
    loop {
        attempts.extend(waiting.next().map(|address| connect(address, limits)));
        match tokio::time::timeout(HEAD_START, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = failure.or(Some(error)),
            Ok(None) => return Err(failure.unwrap_or_else(|| io::Error::other("the name has no address"))),
            Err(_) => {}
        }
    }
}
