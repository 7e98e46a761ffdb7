//! Connections to targets, stalled or idle, on a node that needs their memory.

use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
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

#[tokio::test]
async fn a_connection_is_kept_between_scrapes_until_memory_is_scarce() -> TestResult {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let job = job("quick", "2s", &listener.local_addr()?.to_string(), 1);
    let configuration = Configuration::new(&json!({"scrape_configs": [job]}).to_string())?;
    let path = configuration.path().display().to_string();
    let cluster = limited_node(&["--query-bytes-in-flight-max", UNLIMITED, "--prometheus-config", &path]).await?;
    let mut connection = listener.accept().await?.0;
    let mut answer = async || {
        let is_open = connection.read(&mut [0; 4096]).await.is_ok_and(|bytes| bytes > 0);
        is_open && connection.write_all(b"HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: 4\r\n\r\nm 1\n").await.is_ok()
    };
    assert!(answer().await && answer().await, "it is not kept");
    let address = cluster.node(1)?.http.address();
    let until_closed = tokio::time::timeout(Duration::from_secs(40), async { while answer().await {} });
    let (stalled, closed) = tokio::join!(fill_with_requests(&address), until_closed);
    closed?;
    drop(stalled?);
    cluster.finish()
}
