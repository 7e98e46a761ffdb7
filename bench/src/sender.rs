//! Sends prepared bodies over raw HTTP/1.1 connections, one request in flight on each, and measures the acknowledgements.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use tern_jepsen::remote_write::CONTENT_TYPE_V1;
use tern_jepsen::wait;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::load::{Body, Load};

/// Pause before a request that was rejected for overload is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The run ends after this many consecutive rejections of one request.
const RETRIES_MAX: u32 = 200;

/// The result of sending a load.
#[derive(Debug, Default)]
pub struct Sent {
    pub samples: u64,
    pub elapsed: Duration,
    pub retries: u64,
    /// Samples per second from when all series were known; not a number if nothing came after that.
    pub rate_when_known: f64,
    /// Times from request to acknowledgement, sorted.
    latencies: Vec<Duration>,
    acknowledged: Vec<Acknowledged>,
}

#[derive(Debug, Clone, Copy)]
struct Acknowledged {
    at: Instant,
    samples: u64,
    /// Whether it created series.
    is_introduction: bool,
}

impl Sent {
    pub fn latency(&self, quantile: f64) -> Duration {
        let last = self.latencies.len().saturating_sub(1);
        self.latencies.get((last as f64 * quantile).round() as usize).copied().unwrap_or_default()
    }
}

/// Sends the whole load, connections spread over the addresses in turn. Stops early, without an error, after `limit`.
pub async fn send_all(load: &Load, addresses: &[String], limit: Duration) -> anyhow::Result<Sent> {
    let began = Instant::now();
    let mut connections = JoinSet::new();
    for (index, bodies) in load.connections.iter().enumerate() {
        let address = addresses[index % addresses.len()].clone();
        let introductions = load.introductions.saturating_sub(index).div_ceil(load.connections.len());
        connections.spawn(send_in_order(address, bodies.clone(), introductions, began + limit));
    }
    let mut total = Sent::default();
    while let Some(finished) = connections.join_next().await {
        let sent = finished.context("a sending task")??;
        total.samples += sent.samples;
        total.retries += sent.retries;
        total.latencies.extend(sent.latencies);
        total.acknowledged.extend(sent.acknowledged);
    }
    total.elapsed = began.elapsed();
    total.latencies.sort_unstable();
    total.rate_when_known = rate_when_known(&total.acknowledged);
    Ok(total)
}

fn rate_when_known(acknowledged: &[Acknowledged]) -> f64 {
    let known = acknowledged.iter().filter(|one| one.is_introduction).map(|one| one.at).max();
    let Some((known, end)) = known.zip(acknowledged.iter().map(|one| one.at).max()) else { return f64::NAN };
    let samples: u64 = acknowledged.iter().filter(|one| one.at > known).map(|one| one.samples).sum();
    samples as f64 / (end - known).as_secs_f64()
}

/// The first `introductions` bodies bring new series.
async fn send_in_order(address: String, bodies: Vec<Body>, introductions: usize, deadline: Instant) -> anyhow::Result<Sent> {
    let mut connection = Connection::open(&address).await?;
    let mut sent = Sent::default();
    for (at, body) in bodies.into_iter().enumerate() {
        if Instant::now() >= deadline {
            break;
        }
        let began = Instant::now();
        sent.retries += connection.send_until_acknowledged(&body.bytes).await?;
        sent.latencies.push(began.elapsed());
        sent.samples += body.samples;
        sent.acknowledged.push(Acknowledged { at: Instant::now(), samples: body.samples, is_introduction: at < introductions });
    }
    Ok(sent)
}

/// A connection for writes, one at a time.
pub struct Connection {
    address: String,
    requests: SendRequest<Full<Bytes>>,
}

impl Connection {
    pub async fn open(address: &str) -> anyhow::Result<Connection> {
        let stream = TcpStream::connect(address).await.with_context(|| format!("connect to {address}"))?;
        stream.set_nodelay(true)?;
        let (requests, connection) = handshake(TokioIo::new(stream)).await.context("start HTTP")?;
        // Ends when the sender is dropped; its errors are seen by the sender too.
        tokio::spawn(connection);
        Ok(Connection { address: address.to_owned(), requests })
    }

    /// Returns how often the server asked for a retry.
    pub async fn send_until_acknowledged(&mut self, body: &Bytes) -> anyhow::Result<u64> {
        for retry in 0..RETRIES_MAX {
            self.requests.ready().await.context("wait for the connection")?;
            let request = Request::post("/api/v1/write")
                .header("host", &self.address)
                .header("content-type", CONTENT_TYPE_V1)
                .header("content-encoding", "snappy")
                .header("x-prometheus-remote-write-version", "0.1.0")
                .body(Full::new(body.clone()))?;
            let response = self.requests.send_request(request).await.context("send a write")?;
            let status = response.status();
            let answer = response.into_body().collect().await.context("read an acknowledgement")?.to_bytes();
            match status {
                status if status.is_success() => return Ok(u64::from(retry)),
                StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => wait::pace(RETRY_PAUSE).await,
                status => bail!("a write was refused with {status}: {:.300}", String::from_utf8_lossy(&answer)),
            }
        }
        bail!("a write was refused for overload {RETRIES_MAX} times in a row")
    }
}
