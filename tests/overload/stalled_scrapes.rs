//! Targets that accept a scrape and then stall.

use std::time::Duration;

use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use super::memory_limit::{UNLIMITED, fill_with_requests, limited_node};
use super::neighbours::job;
use crate::scraping::Configuration;
use crate::support::*;

#[tokio::test]
async fn the_scrapes_of_a_heavy_job_are_ended_before_any_answer_when_the_node_needs_their_memory() -> TestResult {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut job = job("stalled", "100s", &listener.local_addr()?.to_string(), 3000);
    job["scrape_timeout"] = json!("100s");
    let configuration = Configuration::new(&json!({"scrape_configs": [job]}).to_string())?;
    let path = configuration.path().display().to_string();
    let cluster = limited_node(&["--query-bytes-in-flight-max", UNLIMITED, "--prometheus-config", &path]).await?;
    let mut scrapes = Vec::new();
    while scrapes.len() < 300 {
        scrapes.push(listener.accept().await?.0);
    }
    let _stalled = fill_with_requests(&cluster.node(1)?.http.address()).await?;
    let closing = scrapes.iter_mut().map(|scrape| Box::pin(async { _ = scrape.read_to_end(&mut Vec::new()).await }));
    // Well before their timeout.
    tokio::time::timeout(Duration::from_secs(30), futures::future::select_all(closing)).await?;
    cluster.finish()
}
