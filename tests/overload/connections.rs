//! What connections keep between their requests.

use std::time::Duration;

use tern_jepsen::cluster::Cluster;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::support::*;

#[tokio::test]
async fn a_full_node_closes_http1_connections_with_large_buffers() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--memory-limit", "512MiB", "--ingest-series-bytes-max", "16GiB"]).await?;
    let (client, padding) = (cluster.client(1), "x".repeat(16_000));
    for number in 0..1000 {
        let series = String::from_iter((0..50).map(|series| format!("m{{l=\"{number} {series} {padding}\"}} 1\n")));
        if client.post("/api/v1/import/prometheus", &[], series).await?.status == 400 {
            break;
        }
    }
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
