//! Selects the samples to import or restore, and sends them to a running cluster.
//!
//! They are sent as lines of `/api/v1/import`. That is idempotent, so an interrupted transfer is simply started again.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use formats::json_lines::encode::{ROWS_DEFAULT, write_series};
use formats::stored_series::StoredSeries;
use hyper::Method;
use model::labels::Labels;
use model::matcher::Matcher;
use model::time_text::rfc3339;
use promql::parser::{ParserOptions, parse_metric_selector};
use serde_json::Value;

use crate::admin_client::{ApiRequest, ClusterClient, Refused};
use crate::clock;

/// Bytes of lines that are sent at once.
const BLOCK_BYTES: usize = 4 << 20;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Attempts for one request: enough for a leader election or for a node to come back.
const TRIES_MAX: usize = 120;
/// Samples this close to the retention are skipped: they could be too old by the time they reach the cluster.
const MARGIN_MS: i64 = 15 * 60_000;
/// Rejected lines that are reported individually.
const REFUSED_SHOWN: usize = 10;

/// The user's selection of samples.
#[derive(Clone, Debug)]
pub struct Part {
    /// None: all series.
    pub selector: Option<String>,
    /// Milliseconds since 1970, both included.
    pub start_ms: i64,
    pub end_ms: i64,
}

impl Part {
    /// Resolves the selection, and prints a notice if the cluster's retention cuts it.
    pub async fn wanted(&self, cluster: &ClusterClient) -> anyhow::Result<ResolvedPart> {
        let matchers = match &self.selector {
            Some(text) => {
                parse_metric_selector(text, ParserOptions::default()).map_err(|error| anyhow::anyhow!("--match {text}: {error}"))?
            }
            None => Vec::new(),
        };
        let wanted = ResolvedPart { matchers, part: self.clone(), retention_ms: retention_ms(cluster).await? };
        if wanted.start_ms() > self.start_ms {
            println!(
                "Samples before {} are left out: the cluster keeps none that are older. To have them too, set storage.retention longer first.",
                rfc3339(wanted.start_ms())
            );
        }
        Ok(wanted)
    }
}

/// How long the cluster keeps samples.
async fn retention_ms(cluster: &ClusterClient) -> anyhow::Result<i64> {
    let info = cluster.data("/api/v1/status/runtimeinfo").await?;
    info["storageRetention"]
        .as_str()
        .and_then(|text| model::time_text::parse_duration_ms(text).ok())
        .context("the node does not say how long it keeps samples")
}

/// A [`Part`] with its selector parsed and its range limited to the cluster's retention.
pub struct ResolvedPart {
    matchers: Vec<Matcher>,
    part: Part,
    retention_ms: i64,
}

impl ResolvedPart {
    /// Advances with the clock.
    pub fn start_ms(&self) -> i64 {
        self.part.start_ms.max(clock::now_ms().saturating_sub(self.retention_ms).saturating_add(MARGIN_MS))
    }

    pub fn end_ms(&self) -> i64 {
        self.part.end_ms
    }

    /// Whether retention leaves out samples from `start_ms` on that the user wants.
    pub fn leaves_out(&self, start_ms: i64) -> bool {
        self.start_ms() > self.part.start_ms.max(start_ms)
    }

    /// Returns a writer that sends the selected samples to the cluster.
    pub fn store<'a>(&'a self, cluster: &'a ClusterClient) -> ImportWriter<'a> {
        ImportWriter { wanted: self, cluster, block: Vec::new(), samples: 0, refused: Vec::new(), refused_count: 0 }
    }

    /// For a source that applies the selector itself.
    pub fn without_selector(&self) -> ResolvedPart {
        ResolvedPart { matchers: Vec::new(), part: self.part.clone(), retention_ms: self.retention_ms }
    }

    pub fn is_wanted(&self, labels: &Labels) -> bool {
        self.matchers.iter().all(|matcher| matcher.matches(labels.get(&matcher.name)))
    }

    /// The selected part of a line, and its number of samples.
    fn part_of(&self, line: &str, start_ms: i64) -> anyhow::Result<Option<(String, usize)>> {
        let mut json: Value = serde_json::from_str(line).context("no line of an export")?;
        let labels = json["metric"].as_object().context("a line without metric")?;
        let labels = Labels::from_pairs(labels.iter().map(|(name, value)| (name.as_str(), value.as_str().unwrap_or_default())));
        if !self.is_wanted(&labels) {
            return Ok(None);
        }
        let times: Option<Vec<i64>> = json["timestamps"].as_array().and_then(|times| times.iter().map(Value::as_i64).collect());
        let times = times.context("its timestamps are no list of whole milliseconds")?;
        ensure!(json["values"].as_array().is_some_and(|values| values.len() == times.len()), "it has not one value for each timestamp");
        let is_kept = |time: &i64| (start_ms..=self.end_ms()).contains(time);
        let count = times.iter().filter(|time| is_kept(time)).count();
        if count == 0 || count == times.len() {
            return Ok((count > 0).then(|| (line.to_owned(), count)));
        }
        for name in ["values", "timestamps"] {
            let mut times = times.iter();
            if let Some(list) = json[name].as_array_mut() {
                list.retain(|_| times.next().is_some_and(is_kept));
            }
        }
        Ok(Some((json.to_string(), count)))
    }
}

/// Sends samples in large blocks. Rejected lines do not affect the others.
pub struct ImportWriter<'a> {
    wanted: &'a ResolvedPart,
    cluster: &'a ClusterClient,
    /// Lines that are not sent yet.
    block: Vec<u8>,
    samples: usize,
    /// The first [`REFUSED_SHOWN`] errors.
    refused: Vec<String>,
    refused_count: usize,
}

impl ImportWriter<'_> {
    /// Adds the selected samples of one line of an export. A line that cannot be read is reported by [`Self::finish`].
    pub async fn push_line(&mut self, line: &[u8]) -> anyhow::Result<()> {
        let text = std::str::from_utf8(line.trim_ascii()).context("no UTF-8");
        match text.and_then(|text| if text.is_empty() { Ok(None) } else { self.wanted.part_of(text, self.wanted.start_ms()) }) {
            Ok(Some((part, count))) => {
                self.samples += count;
                self.block.extend_from_slice(part.as_bytes());
                self.block.push(b'\n');
            }
            Ok(None) => {}
            Err(error) => self.refuse(format!("{:.300}: {error:#}", String::from_utf8_lossy(line))),
        }
        self.send_if_full().await
    }

    /// Adds a series that the caller has already filtered.
    pub async fn push_series(&mut self, series: &StoredSeries) -> anyhow::Result<()> {
        self.samples += series.timestamps.len() + series.histograms.len();
        write_series(&mut self.block, series, ROWS_DEFAULT)?;
        self.send_if_full().await
    }

    /// Records something that could not be read.
    pub fn refuse(&mut self, what: String) {
        self.refused_count += 1;
        if self.refused.len() < REFUSED_SHOWN {
            self.refused.push(what);
        }
    }

    async fn send_if_full(&mut self) -> anyhow::Result<()> {
        if self.block.len() >= BLOCK_BYTES { self.send().await } else { Ok(()) }
    }

    /// Sends the buffered lines. A rejected block is bisected, down to the invalid lines.
    async fn send(&mut self) -> anyhow::Result<()> {
        let mut blocks = vec![std::mem::take(&mut self.block)];
        while let Some(mut block) = blocks.pop().filter(|block| !block.is_empty()) {
            let Err(error) = send(self.cluster, &block).await else { continue };
            if !error.downcast_ref::<Refused>().is_some_and(Refused::is_about_content) {
                return Err(error);
            }
            match middle(&block) {
                Some(middle) => {
                    let rest = block.split_off(middle);
                    blocks.extend([rest, block]);
                }
                None => {
                    let line: Value = serde_json::from_slice(&block).unwrap_or_default();
                    self.samples = self.samples.saturating_sub(line["timestamps"].as_array().map_or(0, Vec::len));
                    let metric: String = line["metric"].to_string().chars().take(300).collect();
                    self.refuse(format!("{metric}: {error}"));
                }
            }
        }
        Ok(())
    }

    /// For a source that fails halfway. Stores what was read, because the next attempt may fail at the same place.
    pub async fn break_off(self, reason: String) -> anyhow::Error {
        match self.finish().await {
            Ok(samples) => anyhow::anyhow!("{reason}; only {samples} samples were stored"),
            Err(error) => error.context(reason),
        }
    }

    /// Returns how many samples the cluster has stored; fails if it rejected any.
    pub async fn finish(mut self) -> anyhow::Result<usize> {
        self.send().await?;
        let (count, samples) = (self.refused_count, self.samples);
        let rest = count - self.refused.len();
        let rest = if rest > 0 { format!("\n  and {rest} more") } else { String::new() };
        ensure!(
            count == 0,
            "{samples} samples were stored, but not {count} series or parts of one:\n  {}{rest}",
            self.refused.join("\n  ")
        );
        Ok(samples)
    }
}

/// The beginning of a line near the middle; none: there is only one line.
fn middle(block: &[u8]) -> Option<usize> {
    let half = block.len() / 2;
    let after = |from: usize| block[from..].iter().position(|byte| *byte == b'\n').map(|at| from + at + 1);
    after(half).filter(|at| *at < block.len()).or_else(|| after(0)).filter(|at| *at < block.len())
}

/// Retries while the cluster is busy or elects leaders; that is harmless.
async fn send(cluster: &ClusterClient, block: &[u8]) -> anyhow::Result<()> {
    let ask = ApiRequest { method: Method::POST, path: "/api/v1/import".to_owned(), body: block.to_vec().into() };
    let mut last = None;
    for _ in 0..TRIES_MAX {
        match cluster.ask(&ask).await {
            Ok(answer) => {
                // Such as samples past `storage.retention_by_selector`: they are dropped, and the request succeeds.
                if let Some(warning) = answer.headers().get("x-tern-warning") {
                    eprintln!("warning: {}", String::from_utf8_lossy(warning.as_bytes()));
                }
                return Ok(());
            }
            Err(error) if error.downcast_ref::<Refused>().is_some_and(|refused| refused.status.is_client_error()) => return Err(error),
            Err(error) => last = Some(error),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    match last {
        Some(error) => Err(error),
        None => bail!("nothing was tried"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_wanted_of_a_line_is_sent() {
        let matchers = parse_metric_selector(r#"{job=~"a|b"}"#, ParserOptions::default()).expect("valid");
        let wanted = ResolvedPart { matchers, part: Part { selector: None, start_ms: 20, end_ms: 30 }, retention_ms: 0 };
        let line = |job: &str, times: &str| {
            format!(r#"{{"metric":{{"__name__":"up","job":"{job}"}},"values":[1.5,null,-0],"timestamps":[{times}]}}"#)
        };
        let part = |job: &str, times: &str| wanted.part_of(&line(job, times), 20).expect("a line");
        assert_eq!(part("a", "20,25,30"), Some((line("a", "20,25,30"), 3)));
        assert_eq!(part("c", "20,25,30"), None);
        assert_eq!(part("b", "1,2,3"), None);
        let (cut, count) = part("b", "10,20,40").expect("a part");
        let cut: Value = serde_json::from_str(&cut).expect("JSON");
        assert_eq!((&cut["values"], &cut["timestamps"], count), (&serde_json::json!([null]), &serde_json::json!([20]), 1));
        for broken in ["{}".to_owned(), line("a", "20.5,25,30"), line("a", "20,25")] {
            assert!(wanted.part_of(&broken, 20).is_err(), "{broken}");
        }
    }

    #[test]
    fn a_block_is_halved_down_to_its_lines() {
        assert_eq!(
            (middle(b"a\nbb\nc\n"), middle(b"aaaa\nb\n"), middle(b"a\nbbbb\n"), middle(b"aaaa\n")),
            (Some(5), Some(5), Some(2), None)
        );
    }
}
