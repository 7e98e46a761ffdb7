//! The client for one endpoint: sends remote write 1.0 requests.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use formats::stored_series::StoredSeries;
use formats::write_request;
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use model::histogram::Histogram;
use model::labels::Labels;
use raft::RateLimitedLog;
use scraping::prometheus_config::remote::RemoteWrite;
use storage::Shard;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::self_metrics::Counter;
use crate::system::mutex::Mutex;
use crate::web_client::WebClient;
use crate::web_client::answer::{QUOTED_BYTES, quote_without, read_beginning};

/// The limit for concurrent requests of one shard. The samples of a series are sent in order.
const REQUESTS_MAX: usize = 8;
/// A request is full at this size, however few samples it has: one sample can take a megabyte, and stores refuse more than 32 MiB.
pub const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Prometheus rejects samples that are this much older than its newest one as "out of bounds", and those beyond its out-of-order window as
/// "too old sample".
pub const OUT_OF_BOUNDS_AGE_MS: i64 = 3_600_000;
/// For this long after such a rejection, older samples are not retried individually.
const OUT_OF_BOUNDS_KEPT: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The limit for `Retry-After`.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// One entry of `remote_write`.
pub struct Endpoint {
    /// Unique.
    pub name: String,
    pub config: RemoteWrite,
    client: WebClient,
    pub sent: Counter,
    pub refused: Counter,
    pub retried: Counter,
    /// The newest timestamp that the endpoint has rejected as too old, and when.
    out_of_bounds: Mutex<Option<(i64, Instant)>>,
    /// The newest timestamp that it has accepted.
    newest_ms: AtomicI64,
    refusals: RateLimitedLog,
    failures: RateLimitedLog,
}

/// A sample as it is sent.
#[derive(Clone)]
pub struct OutgoingSample {
    pub labels: Labels,
    pub time_ms: i64,
    /// Unused for a histogram.
    pub value: f64,
    pub histogram: Option<Box<Histogram>>,
}

impl OutgoingSample {
    /// The same for samples that share their labels in memory. Unlike a hash, it does not read them, and they can take 64 KiB.
    pub fn labels_address(&self) -> usize {
        self.labels.as_slice().as_ptr().addr()
    }
}

/// How full a request is.
#[derive(Clone, Default)]
pub struct RequestSize {
    samples: usize,
    /// An upper bound: equal labels count again unless they are shared.
    bytes: usize,
    counted_labels: HashSet<usize>,
}

impl RequestSize {
    pub fn add(&mut self, sample: &OutgoingSample) {
        self.samples += 1;
        self.bytes += size_of::<(i64, f64)>();
        if self.counted_labels.insert(sample.labels_address()) {
            self.bytes += sample.labels.iter().map(|label| label.name.len() + label.value.len()).sum::<usize>();
        }
        self.bytes += sample.histogram.as_deref().map_or(0, Histogram::memory_bytes);
    }

    /// Whether it has `samples_max` samples, or `bytes_max`.
    pub fn is_full(&self, samples_max: usize, bytes_max: usize) -> bool {
        self.samples >= samples_max || self.bytes >= bytes_max
    }
}

/// Samples that are sent together, or in parts if the endpoint rejects them together.
pub struct Request {
    /// The remaining parts, the next one last. Samples are in order of time.
    parts: Vec<Vec<OutgoingSample>>,
    /// The wait before the next attempt.
    pub backoff: Duration,
}

impl Request {
    pub fn new(mut samples: Vec<OutgoingSample>) -> Self {
        samples.sort_by_key(|sample| sample.time_ms);
        Self { parts: Some(samples).filter(|samples| !samples.is_empty()).into_iter().collect(), backoff: Duration::ZERO }
    }

    /// Whether every sample has been accepted or permanently rejected.
    pub fn is_done(&self) -> bool {
        self.parts.is_empty()
    }
}

/// Why a request failed.
enum Failure {
    /// Not recoverable.
    Refused {
        /// For the log.
        answer: String,
        /// It may repeat secrets.
        body: Vec<u8>,
        /// Whether only some of the samples may be at fault.
        may_be_partial: bool,
    },
    /// Recoverable, possibly with a `Retry-After`.
    Failed(String, Option<Duration>),
}

impl Endpoint {
    pub fn new(name: String, config: RemoteWrite) -> Endpoint {
        let client = WebClient::new(&config.http_config);
        let (sent, refused, retried, newest_ms, out_of_bounds, refusals, failures) = Default::default();
        Endpoint { name, config, client, sent, refused, retried, newest_ms, out_of_bounds, refusals, failures }
    }

    /// The configured name, or one derived from the URL without its secrets.
    pub fn name_of(config: &RemoteWrite) -> String {
        let RemoteWrite { name, url, .. } = config;
        if name.is_empty() { format!("{}-{:06x}", url.authority(), xxh3_64(url.0.as_bytes()) >> 40) } else { name.clone() }
    }

    /// The newest timestamp that it has accepted from this process, in Unix milliseconds.
    pub fn newest_accepted_ms(&self) -> Option<i64> {
        Some(self.newest_ms.load(Ordering::Relaxed)).filter(|newest_ms| *newest_ms > 0)
    }

    /// Samples in one request.
    pub fn request_samples(&self) -> usize {
        usize::try_from(self.config.queue_config.max_samples_per_send).unwrap_or(usize::MAX).max(1)
    }

    /// The number of concurrent requests for this many samples.
    pub fn requests_for(&self, samples: usize) -> usize {
        let most = usize::try_from(self.config.queue_config.max_shards).unwrap_or(REQUESTS_MAX).clamp(1, REQUESTS_MAX);
        samples.div_ceil(self.request_samples()).clamp(1, most)
    }

    /// Returns when the request is done or has failed recoverably. Prometheus rejects a whole request for one bad sample, so a rejected
    /// request is bisected, down to single samples.
    pub async fn send(&self, request: &mut Request) {
        let RemoteWrite { remote_timeout, queue_config, .. } = &self.config;
        while let Some(mut part) = request.parts.pop() {
            let answer = tokio::time::timeout(*remote_timeout, self.post(encode(&part))).await;
            match answer.unwrap_or_else(|_| Err(Failure::Failed(format!("no answer within {remote_timeout:?}"), None))) {
                Ok(()) => {
                    self.sent.add(part.len() as u64);
                    self.newest_ms.fetch_max(part.last().map_or(0, |last| last.time_ms), Ordering::Relaxed);
                }
                Err(Failure::Refused { answer, body, may_be_partial }) => {
                    let too_old = self.count_too_old(&part, body.trim_ascii_end());
                    let mut rest = part.split_off(if may_be_partial && part.len() > 1 { too_old } else { part.len() });
                    self.report_refused(&part, &answer);
                    let later = rest.split_off(rest.len() / 2);
                    request.parts.extend([later, rest].into_iter().filter(|half| !half.is_empty()));
                }
                Err(Failure::Failed(error, wait)) => {
                    self.retried.add(part.len() as u64);
                    if self.failures.is_due() {
                        tracing::warn!(store = self.name, error, "remote write: a request failed and is retried");
                    }
                    let backoff = (request.backoff * 2).max(queue_config.min_backoff).min(queue_config.max_backoff);
                    request.backoff = wait.unwrap_or(backoff).clamp(PAUSE_MIN, WAIT_MAX);
                    return request.parts.push(part);
                }
            }
        }
    }

    /// How many leading samples of a rejected request are known to be too old. Without this, an import of old data would cost two requests
    /// per sample and delay new samples.
    fn count_too_old(&self, refused: &[OutgoingSample], body: &[u8]) -> usize {
        let is_out_of_bounds = body.ends_with(b"out of bounds");
        if !is_out_of_bounds && !body.ends_with(b"too old sample") {
            return 0;
        }
        let bound_ms = self.newest_ms.load(Ordering::Relaxed) - OUT_OF_BOUNDS_AGE_MS;
        let mut known = self.out_of_bounds.lock();
        known.take_if(|(_, since)| since.elapsed() > OUT_OF_BOUNDS_KEPT);
        if let [only] = refused
            && only.time_ms < bound_ms
        {
            *known = (*known).max(Some((only.time_ms, Instant::now())));
        }
        let too_old_ms = if is_out_of_bounds { bound_ms - 1 } else { known.map_or(i64::MIN, |(time_ms, _)| time_ms) };
        refused.partition_point(|sample| sample.time_ms <= too_old_ms)
    }

    fn report_refused(&self, samples: &[OutgoingSample], answer: &str) {
        self.refused.add(samples.len() as u64);
        if let Some(OutgoingSample { labels, time_ms, .. }) = samples.first()
            && self.refusals.is_due()
        {
            let total = self.refused.get();
            tracing::warn!(store = self.name, series = %labels, time_ms, total, answer, "remote write: the store refuses samples");
        }
    }

    /// Sends a shard's metadata in requests of about `bytes_max` at most. It is sent periodically, so a failure is only logged. It is read
    /// one page at a time, so that a slow endpoint does not keep replaced help texts in memory.
    pub async fn send_metadata(&self, replica: &Shard, bytes_max: usize) {
        let most = usize::try_from(self.config.metadata_config.max_samples_per_send).unwrap_or(usize::MAX).max(1);
        let mut page = replica.metadata_after(None, most, bytes_max);
        while let Some(last) = page.last() {
            for entries in page.chunks(most) {
                let body = write_request::encode_metadata(entries.iter().map(Arc::as_ref));
                if !matches!(tokio::time::timeout(self.config.remote_timeout, self.post(body)).await, Ok(Ok(()))) {
                    tracing::debug!(store = self.name, "remote write: failed to send metadata");
                }
            }
            page = replica.metadata_after(Some(&last.metric), most, bytes_max);
        }
    }

    async fn post(&self, body: Vec<u8>) -> Result<(), Failure> {
        let mut headers = HeaderMap::from_iter([
            (CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf")),
            (CONTENT_ENCODING, HeaderValue::from_static("snappy")),
            (HeaderName::from_static("x-prometheus-remote-write-version"), HeaderValue::from_static("0.1.0")),
        ]);
        for (name, value) in &self.config.headers {
            let header = HeaderName::from_bytes(name.as_bytes()).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
            // Retried, so that the samples wait for a corrected configuration.
            let invalid = || Failure::Failed(format!("headers: {name:?} has an invalid character, such as a line break"), None);
            let (name, value) = header.ok_or_else(invalid)?;
            headers.insert(name, value);
        }
        let mut response = self.client.post(&self.config.url.0, headers, body).await.map_err(|error| Failure::Failed(error, None))?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let wait = response.headers().get(RETRY_AFTER).and_then(|wait| wait.to_str().ok()?.trim().parse().ok()).map(Duration::from_secs);
        let wait = wait.filter(|wait| !wait.is_zero());
        let body = read_beginning(&mut response, QUOTED_BYTES).await.unwrap_or_default();
        let configured = Vec::from_iter(self.config.headers.values().map(String::as_str));
        let text = format!("{status}: {}", quote_without(&response, &body, &configured));
        let may_be_taken_later = status.is_server_error() || status.as_u16() == 429 && self.config.queue_config.retry_on_http_429;
        if may_be_taken_later {
            return Err(Failure::Failed(text, wait));
        }
        // Other statuses, such as 401, 404 or 429, do not depend on the samples, so bisecting would not help.
        Err(Failure::Refused { answer: text, body, may_be_partial: matches!(status.as_u16(), 400 | 409 | 413 | 422) })
    }
}

/// The body of a request: each series once.
fn encode(samples: &[OutgoingSample]) -> Vec<u8> {
    let (mut all, mut by_address, mut by_labels) = (Vec::new(), HashMap::new(), HashMap::new());
    for sample @ OutgoingSample { labels, time_ms, value, histogram } in samples {
        let at = *by_address.entry(sample.labels_address()).or_insert_with(|| *by_labels.entry(labels).or_insert(all.len()));
        if at == all.len() {
            all.push(StoredSeries { labels: labels.clone(), ..StoredSeries::default() });
        }
        let series = &mut all[at];
        match histogram {
            Some(histogram) => series.histograms.push((*time_ms, Histogram::clone(histogram))),
            None => {
                series.timestamps.push(*time_ms);
                series.values.push(*value);
            }
        }
    }
    write_request::encode(&all)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicU32;

    use scraping::prometheus_config::WebUrl;
    use storage::batch::{self, BatchBuilder, ConflictPolicy};
    use storage::{Engine, HashKey, MemoryDisk, Metadata, MetricType};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// An endpoint that rejects a whole request for one bad sample, as Prometheus does. It counts the samples that it has accepted.
    async fn strict_store() -> (String, Arc<AtomicU32>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let taken = Arc::<AtomicU32>::default();
        let counter = Arc::clone(&taken);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = Vec::new();
                let body = loop {
                    stream.read_buf(&mut request).await.expect("a request");
                    let text = String::from_utf8_lossy(&request).to_lowercase();
                    let Some(head) = text.find("\r\n\r\n") else { continue };
                    let length =
                        text.split("content-length: ").nth(1).and_then(|rest| rest.split("\r\n").next()?.parse().ok()).unwrap_or(0);
                    let begin = request.windows(4).position(|four| four == b"\r\n\r\n").unwrap_or(head) + 4;
                    if request.len() >= begin + length {
                        break request[begin..].to_vec();
                    }
                };
                let plain = snap::raw::Decoder::new().decompress_vec(&body).expect("snappy");
                let mut columns = formats::columns::SampleColumns::default();
                formats::remote_write::v1::decode(&plain, &mut columns).expect("a write request");
                let is_fine = columns.values.iter().all(|value| *value != 13.0);
                counter.fetch_add(if is_fine { columns.values.len() as u32 } else { 0 }, Ordering::SeqCst);
                let status = if is_fine { "204 No Content" } else { "400 Bad Request" };
                let answer = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
                stream.write_all(answer.as_bytes()).await.expect("written");
            }
        });
        (address, taken)
    }

    #[tokio::test]
    async fn a_refusal_is_logged_without_the_secrets_that_it_repeats() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = WebUrl(format!("http://{}/", listener.local_addr().expect("an address")));
        let endpoint = Endpoint::new(
            "one".to_owned(),
            RemoteWrite { url, headers: [("x-key".into(), "s3cret-1".into())].into(), ..Default::default() },
        );
        let refuse = async {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            stream.read_buf(&mut Vec::with_capacity(4096)).await.expect("a request");
            stream.write_all(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 12\r\n\r\nnot s3cret-1").await.expect("written");
            stream
        };
        let (Err(Failure::Refused { answer, .. }), _) = tokio::join!(endpoint.post(Vec::new()), refuse) else { panic!("not refused") };
        assert_eq!(answer, "403 Forbidden: not xxxxx");
    }

    #[tokio::test]
    async fn a_store_that_hangs_keeps_only_the_metadata_of_its_request_in_memory() {
        let engine = Engine::open_in_memory(&MemoryDisk::new(), Default::default()).expect("an engine");
        engine.set_hash_key(HashKey([7; 16])).expect("a key");
        let (shard, mut builder) = (engine.open_shard(0).expect("a shard"), BatchBuilder::new(ConflictPolicy::Reject));
        for metric in ["a", "b", "c"].map(String::from) {
            builder.push_metadata(&Metadata { metric, metric_type: MetricType::Gauge, help: "x".repeat(1000), unit: String::new() });
        }
        shard.apply(1, &batch::join(&[builder.encode().into()])).expect("applied");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = WebUrl(format!("http://{}/", listener.local_addr().expect("an address")));
        let endpoint = Endpoint::new("one".to_owned(), RemoteWrite { url, ..Default::default() });
        let holders = || Vec::from_iter(shard.metadata(None).iter().map(Arc::strong_count));
        let while_it_hangs = async { (listener.accept().await, holders()).1 };
        tokio::select! {
            () = endpoint.send_metadata(&shard, 2000) => panic!("the store has not answered"),
            // The shard and this test each hold a reference; the request holds a third.
            holders = while_it_hangs => assert_eq!(holders, [3, 3, 2]),
        }
    }

    #[tokio::test]
    async fn samples_are_kept_while_a_header_is_invalid() {
        let headers = [("x-token".to_owned(), "abc\n".to_owned())].into();
        let endpoint = Endpoint::new("one".to_owned(), RemoteWrite { headers, ..RemoteWrite::default() });
        let sample = OutgoingSample { labels: Labels::from_pairs([("__name__", "m")]), time_ms: 0, value: 1.0, histogram: None };
        endpoint.send(&mut Request::new(vec![sample])).await;
        assert_eq!((endpoint.retried.get(), endpoint.refused.get()), (1, 0));
    }

    #[tokio::test]
    async fn refused_samples_cost_no_others_however_many_they_are() {
        let (address, taken) = strict_store().await;
        let headers = [("x-place".to_owned(), "Zürich".to_owned())].into();
        let config = RemoteWrite { url: WebUrl(format!("http://{address}/")), headers, ..RemoteWrite::default() };
        let endpoint = Endpoint::new("one".to_owned(), config);
        let sample = |n: i64| OutgoingSample {
            labels: Labels::from_pairs([("__name__", "m".to_owned()), ("n", (n % 30).to_string())]),
            time_ms: n / 30,
            value: if n % 4 == 0 { 13.0 } else { 1.0 },
            histogram: None,
        };
        endpoint.send(&mut Request::new((0..600).map(sample).collect())).await;
        assert_eq!((taken.load(Ordering::SeqCst), endpoint.sent.get(), endpoint.refused.get()), (450, 450, 150));
    }
}
