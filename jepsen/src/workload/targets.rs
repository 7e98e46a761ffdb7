//! Targets that the cluster scrapes during faults: one HTTP server on the host's own address, which records every request.
//!
//! Each response has a unique number, so every stored sample identifies its request. Some targets are broken half of the time, and at the
//! end all are removed from the configuration, so that there are real `up` 0 samples and stale markers to find.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::field::Field;
use super::prometheus_config::{NO_TARGETS, PrometheusConfig};
use crate::client::Client;
use crate::history::{Action, ScrapeRequest, ScrapedTarget, Scraping};
use crate::remote_read::{self, Match, Query};
use crate::shell;
use crate::wait;

const JOB: &str = "jepsen_targets";
/// Its value is the number of the request that it answers.
const SERIES: &str = "jepsen_scrapes";
const INTERVAL_MS: i64 = 5000;
/// Shorter than the interval, so that a node that is cut off from its targets knows it before the next scrape.
const TIMEOUT_MS: i64 = 3000;
/// One target in `BROKEN_SHARE` alternates between broken and healthy, for `BROKEN_MS` each.
const BROKEN_SHARE: u32 = 10;
const BROKEN_MS: i64 = 20_000;

/// All nodes scrape when the cluster is founded, and a few seconds later everybody knows it.
const BEGIN_LIMIT: Duration = Duration::from_secs(60);
/// Two intervals, a tenth, and some time for a busy cluster.
const END_LIMIT: Duration = Duration::from_secs(40);
const READ_LIMIT: Duration = Duration::from_secs(60);
const REQUEST_BYTES_MAX: usize = 64 << 10;

type Requests = Arc<Mutex<Vec<Vec<ScrapeRequest>>>>;

/// The scrape targets of a run and the server behind them.
pub struct Targets {
    count: u32,
    requests: Requests,
    serving: JoinHandle<()>,
    config: Arc<PrometheusConfig>,
    from_ms: i64,
}

impl Targets {
    /// Listens, and writes the configuration that the nodes are to be started with.
    pub async fn start(address: Ipv4Addr, count: u32, config: Arc<PrometheusConfig>) -> anyhow::Result<Targets> {
        let listener = TcpListener::bind((address, 0)).await.with_context(|| format!("listen at {address}"))?;
        let address = listener.local_addr()?;
        let requests: Requests = Arc::new(Mutex::new(vec![Vec::new(); count as usize]));
        let noted = Arc::clone(&requests);
        let serving = tokio::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((stream, from)) => drop(tokio::spawn(serve(stream, from, Arc::clone(&noted)))),
                    Err(_) => wait::pace(Duration::from_millis(10)).await,
                }
            }
        });
        let targets = Targets { count, requests, serving, config, from_ms: 0 };
        targets.config.set_scraping(&configuration(address, count))?;
        Ok(targets)
    }

    /// Waits until every target was scraped, and all nodes take part.
    pub async fn wait_begun(&mut self, nodes: u64) -> anyhow::Result<()> {
        wait::until("all nodes to scrape", BEGIN_LIMIT, || async {
            let requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
            let asked = requests.iter().filter(|requests| !requests.is_empty()).count();
            let last = requests.iter().filter_map(|requests| requests.last());
            let scrapers: BTreeSet<u64> = last.map(|request| request.node).collect();
            // A few targets may all be one node's.
            if asked == requests.len() && scrapers.len() >= (nodes as usize).min(requests.len() / 10) {
                Ok(())
            } else {
                Err(format!("{asked} of {} targets by {scrapers:?}", requests.len()))
            }
        })
        .await?;
        self.from_ms = now_ms();
        Ok(())
    }

    /// Takes all targets out of the configuration, waits until their series have ended, and records what there is of them.
    pub async fn finish(self, field: &Field, processes: &[u32], faults: Vec<(String, i64, i64)>) -> anyhow::Result<()> {
        let until_ms = now_ms();
        self.config.set_scraping(NO_TARGETS)?;
        for process in processes {
            shell::run("kill", &["-HUP", &process.to_string()])?;
        }
        let ended = wait::until("the series of all targets to end", END_LIMIT, || async {
            let series = self.read(field, "up", until_ms - 2 * INTERVAL_MS).await.map_err(|error| format!("{error:#}"))?;
            let open = series.values().filter(|samples| samples.last().is_some_and(|(_, value)| value.is_some())).count();
            if open == 0 && !series.is_empty() { Ok(()) } else { Err(format!("{open} of {} go on", series.len())) }
        });
        // The checker reports series that have not ended.
        let _ = ended.await;
        let this = &self;
        let all = |name: &'static str| field.insist("the samples of all targets", READ_LIMIT, move || this.read(field, name, 0));
        let (mut up, mut scrapes) = (all("up").await?, all(SERIES).await?);
        let requests = std::mem::take(&mut *self.requests.lock().unwrap_or_else(PoisonError::into_inner));
        let run = Scraping { interval_ms: INTERVAL_MS, timeout_ms: TIMEOUT_MS, from_ms: self.from_ms, until_ms, faults };
        field.record(0, 0, field.now_ns(), Action::Scraping(run));
        for (target, requests) in (0..self.count).zip(requests) {
            let (up, scrapes) = (up.remove(&target).unwrap_or_default(), scrapes.remove(&target).unwrap_or_default());
            field.record(0, 0, field.now_ns(), Action::ScrapedTarget(ScrapedTarget { target, requests, up, scrapes }));
        }
        Ok(())
    }

    /// All samples and markers of a metric since some time, by target: from any node that answers.
    async fn read(&self, field: &Field, name: &str, start_ms: i64) -> anyhow::Result<BTreeMap<u32, Vec<(i64, Option<u64>)>>> {
        let mut last = anyhow::anyhow!("there is no node");
        for (_, client) in field.targets() {
            match read_from(&client, name, start_ms).await {
                Ok(series) => return Ok(series),
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

impl Drop for Targets {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

fn configuration(address: SocketAddr, count: u32) -> String {
    let mut text = format!(
        "global: {{scrape_interval: {INTERVAL_MS}ms, scrape_timeout: {TIMEOUT_MS}ms}}\nscrape_configs:\n- job_name: {JOB}\n  static_configs:\n"
    );
    for target in 0..count {
        let labels = format!("{{__metrics_path__: /t/{target}/metrics, target: '{target}'}}");
        // Writing into a text cannot fail.
        let _ = writeln!(text, "  - {{targets: ['{address}'], labels: {labels}}}");
    }
    text
}

async fn read_from(client: &Client, name: &str, start_ms: i64) -> anyhow::Result<BTreeMap<u32, Vec<(i64, Option<u64>)>>> {
    let matchers = vec![(Match::Equal, "__name__", name), (Match::Equal, "job", JOB)];
    let query = Query { start_ms, end_ms: now_ms() + 3_600_000, matchers };
    let headers = [("content-type", remote_read::CONTENT_TYPE), ("content-encoding", "snappy")];
    let answer = client.post("/api/v1/read", &headers, remote_read::encode_request(&[query], &[remote_read::SAMPLES])).await?;
    ensure!(answer.status == 200, "{}: {:.300}", answer.status, answer.text());
    let series = remote_read::decode_samples(&answer.body)?.into_iter().flatten();
    let by_target = series.map(|series| {
        let label = series.labels.iter().find(|(name, _)| name == "target").context("a series without its target")?;
        let samples = series.samples.iter().map(|&(time_ms, value)| (time_ms, (!value.is_nan()).then_some(value as u64)));
        Ok::<_, anyhow::Error>((label.1.parse::<u32>()?, samples.collect()))
    });
    by_target.collect()
}

/// Returns the requests of one connection.
async fn serve(mut stream: TcpStream, from: SocketAddr, requests: Requests) {
    let node = match from.ip() {
        IpAddr::V4(address) => u64::from(address.octets()[3]),
        IpAddr::V6(_) => 0,
    };
    let (mut received, mut piece) = (Vec::<u8>::new(), [0; 4096]);
    loop {
        while let Some(end) = received.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
            let head = String::from_utf8_lossy(&received[..end]).into_owned();
            received.drain(..end + 4);
            if stream.write_all(answer(&head, node, &requests).as_bytes()).await.is_err() {
                return;
            }
        }
        match stream.read(&mut piece).await {
            Ok(length) if length > 0 && received.len() < REQUEST_BYTES_MAX => received.extend_from_slice(&piece[..length]),
            _ => return,
        }
    }
}

fn answer(head: &str, node: u64, requests: &Requests) -> String {
    let path = head.split_ascii_whitespace().nth(1).unwrap_or_default();
    let target = path.strip_prefix("/t/").and_then(|rest| rest.strip_suffix("/metrics")).and_then(|number| number.parse::<usize>().ok());
    let mut requests = requests.lock().unwrap_or_else(PoisonError::into_inner);
    let at_ms = now_ms();
    let (status, body) = match target.filter(|target| *target < requests.len()) {
        None => ("404 Not Found", String::new()),
        Some(target) => {
            let requests = &mut requests[target];
            let good = !is_broken(target as u32, at_ms);
            requests.push(ScrapeRequest { at_ms, node, good });
            let number = requests.len() - 1;
            if good { ("200 OK", format!("{SERIES} {number}\n")) } else { ("503 Service Unavailable", String::new()) }
        }
    };
    let length = body.len();
    format!("HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4\r\nContent-Length: {length}\r\n\r\n{body}")
}

fn is_broken(target: u32, at_ms: i64) -> bool {
    target % BROKEN_SHARE == BROKEN_SHARE - 1 && at_ms.div_euclid(BROKEN_MS) % 2 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_answer_has_its_number_and_some_targets_are_broken() {
        let requests: Requests = Arc::new(Mutex::new(vec![Vec::new(); 10]));
        let ask = |path: &str| answer(&format!("GET {path} HTTP/1.1\r\nHost: h"), 3, &requests);
        assert!(ask("/t/4/metrics").ends_with("\r\n\r\njepsen_scrapes 0\n"));
        assert!(ask("/t/4/metrics").ends_with("\r\n\r\njepsen_scrapes 1\n"));
        assert!(ask("/t/10/metrics").starts_with("HTTP/1.1 404") && ask("/other").starts_with("HTTP/1.1 404"));
        assert_eq!(requests.lock().unwrap()[4].iter().filter(|request| request.node == 3 && request.good).count(), 2);
        let broken = (0..10).filter(|target| [0, BROKEN_MS].iter().any(|at_ms| is_broken(*target, *at_ms)));
        assert_eq!(broken.collect::<Vec<_>>(), [9]);
        let text = configuration("10.200.1.254:9100".parse().unwrap(), 2);
        assert!(text.ends_with("{targets: ['10.200.1.254:9100'], labels: {__metrics_path__: /t/1/metrics, target: '1'}}\n"), "{text}");
    }
}
