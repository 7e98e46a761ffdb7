//! The HTTP request of a scrape, with its time and size limits.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use alerting::manager::receivers::secrets::Secrets;
use bytes::Bytes;
use formats::compression;
use formats::decode_error::DecodeError;
use hyper::Method;
use hyper::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderValue};
use scraping::exposition::Format;
use scraping::exposition::protocol::format_of_answer;
use scraping::prometheus_config::ScrapeConfig;
use scraping::scrape_target::{Failure, Target};

use crate::fairness::{BudgetExceeded, Lease, OutgoingQuota};
use crate::web_client::answer::{QUOTED_BYTES, ReadFailure, Response, quote, read_beginning, read_counted, unquotable};
use crate::web_client::request::Request;
use crate::web_client::{HTTP2_KEPT_BYTES, Limits, OUT_OF_MEMORY, WebClient};

/// See [`Job::unpack_if_small`].
const SMALL_BYTES: usize = 512 << 10;
/// The fraction of the timeout that reading an error response for the message may take.
const QUOTING_SHARE: u32 = 10;

/// A scrape configuration and its HTTP client.
pub struct Job {
    pub config: ScrapeConfig,
    /// For the requests that only check whether a target can be reached.
    pub checks: Arc<OutgoingQuota>,
    client: WebClient,
    accept: String,
}

/// A response with status 200, possibly still compressed.
#[derive(Clone)]
pub struct RawResponse {
    format: Format,
    is_gzip: bool,
    /// If the body may repeat one, no error quotes it.
    pub secrets: Secrets,
    body: Bytes,
}

/// Why a scrape has no body to parse.
#[derive(Clone, Debug)]
pub enum ScrapeError {
    /// The target or the network has failed.
    Failed(Failure),
    /// This node has no memory for the response.
    BudgetExceeded(BudgetExceeded),
}

impl From<DecodeError> for ScrapeError {
    fn from(error: DecodeError) -> ScrapeError {
        ScrapeError::Failed(match error {
            DecodeError::TooLarge { limit_bytes, .. } => Failure::BodyTooLarge { limit: limit_bytes as u64 + 1 },
            error => Failure::Refused(error.to_string()),
        })
    }
}

impl From<Failure> for ScrapeError {
    fn from(failure: Failure) -> ScrapeError {
        ScrapeError::Failed(failure)
    }
}

impl Job {
    pub fn new(config: ScrapeConfig) -> Job {
        let client = WebClient::with_limits(&config.http_config, Limits { leaves_file_reserve: true, ..Limits::default() });
        Job { client, checks: OutgoingQuota::for_scrapes(), accept: config.accept_header(), config }
    }

    /// Requests the target's metrics. The response is accounted in `held`.
    pub async fn ask(&self, target: &Target, outgoing: &Arc<OutgoingQuota>, held: &mut Lease) -> Result<RawResponse, ScrapeError> {
        let asking = tokio::time::timeout(target.timeout, self.exchange(target, outgoing, held));
        let timed_out = |_| Failure::Request(format!("the target did not answer within {}", scraping::duration::format(target.timeout)));
        asking.await.map_err(timed_out)?.map_err(|error| match error {
            ScrapeError::Failed(Failure::Request(cause)) if cause.ends_with(OUT_OF_MEMORY) => {
                ScrapeError::BudgetExceeded(BudgetExceeded::of_memory_limit(HTTP2_KEPT_BYTES))
            }
            error => error,
        })
    }

    async fn exchange(&self, target: &Target, outgoing: &Arc<OutgoingQuota>, held: &mut Lease) -> Result<RawResponse, ScrapeError> {
        let mut headers = HeaderMap::new();
        let accept = HeaderValue::from_str(&self.accept).map_err(|error| Failure::Request(error.to_string()))?;
        headers.insert(ACCEPT, accept);
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static(if self.config.enable_compression { "gzip" } else { "identity" }));
        let timeout =
            HeaderValue::from_str(&target.timeout.as_secs_f64().to_string()).map_err(|error| Failure::Request(error.to_string()))?;
        headers.insert("x-prometheus-scrape-timeout-seconds", timeout);
        let mut request = Request::new(Method::GET, &target.url).map_err(Failure::Request)?.with_headers(headers);
        (request.unix_socket, request.quota) = (target.unix_socket.as_deref().map(str::to_owned), Some(Arc::clone(outgoing)));
        let response = self.client.send(request).await.map_err(Failure::Request)?;
        let secrets = unquotable(&response, &[]);
        let header = |name| response.headers().get(name).map(|value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()));
        let is_gzip = header(CONTENT_ENCODING).as_deref() == Some("gzip");
        let format = match response.status().as_u16() {
            200 => format_of_answer(header(CONTENT_TYPE).as_deref(), self.config.fallback_scrape_protocol).map_err(Failure::from),
            status => Err(Failure::Status(status)),
        };
        let format = match format {
            Ok(format) => format,
            Err(failure) if secrets.may_be_in(header(CONTENT_TYPE).unwrap_or_default().as_bytes()) => {
                return Err(failure.without_quotes().into());
            }
            Err(failure) => return Err(with_beginning(failure, response, is_gzip, target.timeout / QUOTING_SHARE).await.into()),
        };
        match read_counted(response, if is_gzip { usize::MAX } else { self.unpacked_max() }, held).await {
            Ok(body) => Ok(RawResponse { format, is_gzip, secrets, body }),
            Err(ReadFailure::TooLarge(_)) => Err(Failure::BodyTooLarge { limit: self.config.body_size_limit.0 }.into()),
            Err(ReadFailure::BudgetExceeded(error)) => Err(ScrapeError::BudgetExceeded(error)),
            Err(ReadFailure::Broken(cause)) => Err(Failure::Request(cause).into()),
        }
    }

    /// Returns whether the body is small enough to be parsed inline. If so, it is decompressed and accounted in `held`.
    pub fn unpack_if_small(&self, response: &mut RawResponse, held: &mut Lease) -> bool {
        // This cannot be interrupted, and its time depends on the compressed size. Real pages shrink to a tenth.
        if response.is_gzip
            && response.body.len() <= SMALL_BYTES / 8
            && let Some(body) = compression::gunzip_small(&response.body, self.unpacked_max().min(SMALL_BYTES))
            && held.grow(body.len()).is_ok()
        {
            (response.body, response.is_gzip) = (body, false);
        }
        !response.is_gzip && response.body.len() <= SMALL_BYTES
    }

    /// Decompresses the body and accounts it in `held`. Slow for large bodies; it fails once `is_late` is true.
    pub fn unpack(&self, mut packed: RawResponse, held: &mut Lease, is_late: &dyn Fn() -> bool) -> Result<(Format, Bytes), ScrapeError> {
        self.unpack_if_small(&mut packed, held);
        if !packed.is_gzip {
            return Ok((packed.format, packed.body));
        }
        let reserve = |bytes| held.grow(bytes).map_err(ScrapeError::BudgetExceeded);
        Ok((packed.format, compression::gunzip_counted(&packed.body, self.unpacked_max(), reserve, is_late)?))
    }

    /// A body of exactly `body_size_limit` bytes is too large, as in Prometheus.
    fn unpacked_max(&self) -> usize {
        usize::try_from(self.config.body_size_limit.0).ok().and_then(|limit| limit.checked_sub(1)).unwrap_or(usize::MAX)
    }
}

/// Adds the start of the response body to the failure, if it arrives within `timeout`.
async fn with_beginning(failure: Failure, mut response: Response, is_gzip: bool, timeout: Duration) -> Failure {
    let Ok(Ok(mut body)) = tokio::time::timeout(timeout, read_beginning(&mut response, QUOTED_BYTES)).await else { return failure };
    if is_gzip {
        let packed = std::mem::take(&mut body);
        // The body may be truncated. What was decompressed is enough.
        let _ = flate2::read::GzDecoder::new(&packed[..]).take(QUOTED_BYTES as u64).read_to_end(&mut body);
    }
    let beginning = quote(&response, &body);
    if beginning.is_empty() { failure } else { Failure::Quoting { failure: Box::new(failure), beginning } }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use scraping::prometheus_config::Global;
    use scraping::prometheus_config::setting::Context;
    use scraping::scrape_target::targets_of;
    use scraping::target_group::TargetGroup;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::fairness::FairBudget;

    /// Scrapes a server that responds once with this body, compressed. `settings` are those of the job.
    async fn ask(settings: &str, body: &str) -> Result<String, String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packed.write_all(body.as_bytes()).expect("packed");
        let packed = packed.finish().expect("packed");
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            assert!(stream.read(&mut [0; 4096]).await.expect("a request") > 0);
            let head = format!(
                "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Encoding: gzip\r\nContent-Length: {}\r\n\r\n",
                packed.len()
            );
            stream.write_all(&[head.as_bytes(), &packed].concat()).await.expect("written");
        });
        let config = yaml::parse(&format!("job_name: j\n{settings}")).expect("valid YAML");
        let job = Job::new(ScrapeConfig::read_effective(&config, &Global::default(), &Context::default()).expect("a valid job"));
        let groups = [TargetGroup { targets: vec![TargetGroup::target(address)], ..TargetGroup::default() }];
        let target = targets_of(&job.config, &groups).active.remove(0);
        let mut held = FairBudget::new(1 << 20, "scraping.bytes_in_flight_max").share().lease();
        let answer = job.ask(&target, &job.checks, &mut held).await.and_then(|packed| job.unpack(packed, &mut held, &|| false));
        match answer {
            Ok((_, body)) => Ok(String::from_utf8_lossy(&body).into_owned()),
            Err(ScrapeError::Failed(failure)) => Err(failure.to_string()),
            Err(ScrapeError::BudgetExceeded(error)) => Err(error.to_string()),
        }
    }

    #[tokio::test]
    async fn the_unpacked_size_counts() {
        assert_eq!(ask("", "a 1\n").await, Ok("a 1\n".to_owned()));
        assert_eq!(ask("body_size_limit: 5B", "a 1\n").await, Ok("a 1\n".to_owned()));
        assert!(ask("body_size_limit: 4B", "a 1\n").await.expect_err("too large").contains("body_size_limit"));
        let bomb = "a 1\n".repeat(1 << 19);
        assert!(ask("", &bomb).await.expect_err("too large").contains("scraping.bytes_in_flight_max"));
    }
}
