//! The days, files or blocks that failed during a backup, restore or import.
//!
//! One of them must not cost the others, so the command goes on and fails at its end. It stops early only if the server fails a request
//! for no data too: then every further part would wait and retry in vain.

use std::time::Duration;

use anyhow::{Context, ensure};
use http_body_util::BodyExt;

use crate::admin_client::{ApiRequest, ClusterClient};
use crate::clock;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The names of the failed parts, each with the first line of its error.
#[derive(Default)]
pub struct Failures(Vec<String>);

impl Failures {
    /// Prints the error, and keeps it for the end.
    pub fn add(&mut self, part: &str, error: &anyhow::Error) {
        let text = format!("{part}: {error:#}");
        eprintln!("{text}");
        self.0.push(format!("\n  {}", text.lines().next().unwrap_or_default().trim_end_matches(':')));
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Fails, with the list so far, unless the server answers a read that selects nothing.
    pub async fn stop_if_down(&self, server: &ClusterClient, consistency: &str) -> anyhow::Result<()> {
        let ask = probe(consistency);
        let answer = retrying(server, async |server| Ok(server.ask(&ask).await?.collect().await?)).await;
        answer.map(drop).with_context(|| {
            format!(
                "these failed:{}\nThe rest was not tried. Run the same command again when {} can be read",
                self.0.concat(),
                server.addresses.join(", ")
            )
        })
    }

    /// Fails with `summary` and the list, if any part has failed.
    pub fn finish(&self, summary: &str) -> anyhow::Result<()> {
        ensure!(self.0.is_empty(), "{summary}:{}", self.0.concat());
        Ok(())
    }
}

/// A read that selects nothing. A strong one needs a majority for every shard.
pub fn probe(consistency: &str) -> ApiRequest {
    // A server may refuse times outside its retention.
    let now = clock::now_ms() / 1000;
    ApiRequest::get(format!("/api/v1/export?match[]=tern_backup_probe&start={now}&end={now}&consistency={consistency}"))
}

/// Retries a request, because a node may fail in the middle of a response. Each attempt begins with another node.
pub async fn retrying<T>(cluster: &ClusterClient, attempt: impl AsyncFn(&ClusterClient) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let last = cluster.addresses.len().max(3) - 1;
    for turn in 0..last {
        match attempt(&cluster.starting_at(turn)).await {
            Ok(done) => return Ok(done),
            Err(error) => eprintln!("{error:#}; once more"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    attempt(&cluster.starting_at(last)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_retry_begins_with_the_next_node() {
        let cluster = ClusterClient::new(vec!["a:1".to_owned(), "b:1".to_owned()], None).unwrap();
        let asked = retrying(&cluster, async |cluster| {
            ensure!(cluster.addresses[0] != "a:1", "the answer broke off");
            Ok(cluster.addresses.clone())
        });
        assert_eq!(asked.await.unwrap(), ["b:1", "a:1"]);
    }
}
