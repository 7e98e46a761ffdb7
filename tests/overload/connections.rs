//! What connections keep between their requests.

use std::time::Duration;

use tern_jepsen::cluster::Cluster;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::memory_limit::until_closed;
use crate::support::*;

async fn small_node() -> anyhow::Result<Cluster> {
    Cluster::start_with(TERN, 1, &["--memory-limit", "512MiB", "--ingest-series-bytes-max", "16GiB"]).await
}

async fn fill_with_series(cluster: &Cluster) -> TestResult {
    let (client, padding) = (cluster.client(1), "x".repeat(16_000));
    for number in 0..1000 {
        let series = String::from_iter((0..50).map(|series| format!("m{{l=\"{number} {series} {padding}\"}} 1\n")));
        if client.post("/api/v1/import/prometheus", &[], series).await?.status == 400 {
            break;
        }
    }
    Ok(())
}

#[tokio::test]
async fn idle_http2_connections_are_closed_when_others_fill_the_node() -> TestResult {
    let cluster = small_node().await?;
    let address = cluster.node(1)?.http.address();
    let connections = futures::future::select_all((0..32).map(|_| Box::pin(until_closed(&address, 8))));
    let filling = async {
        // After the timer for their request heads, nothing wakes them until their ping is due.
        tokio::time::sleep(Duration::from_secs(12)).await;
        fill_with_series(&cluster).await?;
        tokio::time::sleep(Duration::from_secs(10)).await;
        anyhow::bail!("no connection was closed")
    };
    tokio::select! {
        (closed, ..) = connections => closed?,
        failed = filling => return failed,
    }
    cluster.finish()
}

#[tokio::test]
async fn a_full_node_closes_http1_connections_with_large_buffers() -> TestResult {
    let cluster = small_node().await?;
    fill_with_series(&cluster).await?;
    let request = |bytes: usize| format!("GET /-/healthy?{} HTTP/1.1\r\nhost: localhost\r\n\r\n", "a".repeat(bytes));
    let (requests, mut connections) = (request(40_000) + &request(64_000).repeat(3), Vec::new());
    for _ in 0..500 {
        let mut connection = TcpStream::connect(cluster.node(1)?.http.address()).await?;
        // It may be closed already.
        let _ = connection.write_all(requests.as_bytes()).await;
        connections.push(Box::pin(async move { tokio::io::copy(&mut connection, &mut tokio::io::sink()).await }));
    }
    // Well before `web.idle_timeout` would close one.
    let _ = tokio::time::timeout(Duration::from_secs(45), futures::future::select_all(connections)).await?;
    cluster.finish()
}
