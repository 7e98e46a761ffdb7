//! A Prometheus that federates waits ten seconds, so federation queues apart from exports. Uses raw sockets, because HTTP clients always
//! read.

use std::io::ErrorKind;
use std::net::SocketAddr;

use anyhow::ensure;
use tern_jepsen::cluster::Cluster;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use crate::support::*;

/// A node with 10 000 series `m`, each with a label of `label_bytes`.
async fn node_with_series(flags: &[&str], label_bytes: usize) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start_with(TERN, 1, &[flags, &["--web-write-timeout", "1h"]].concat()).await?;
    let label = "x".repeat(label_bytes);
    for part in 0..10 {
        let lines: String = (0..1000).map(|number| format!("m{{l=\"{label}\",n=\"{part}-{number}\"}} 1\n")).collect();
        expect_status(&cluster.client(1).post("/api/v1/import/prometheus", &[], lines).await?, 204);
    }
    Ok(cluster)
}

/// Asks for all series as the client 127.0.0.`host`.
async fn ask(cluster: &Cluster, host: u8, path: &str) -> anyhow::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::from(([127, 0, 0, host], 0)))?;
    let mut stream = socket.connect(cluster.node(1)?.http.address().parse()?).await?;
    stream.write_all(format!("GET {path}?match%5B%5D=m HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").as_bytes()).await?;
    Ok(stream)
}

async fn begun(mut stream: TcpStream) -> anyhow::Result<TcpStream> {
    let mut status = [0_u8; 12];
    stream.read_exact(&mut status).await?;
    ensure!(&status == b"HTTP/1.1 200", "{}", String::from_utf8_lossy(&status));
    Ok(stream)
}

async fn read_whole(mut stream: TcpStream) -> anyhow::Result<()> {
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).await?;
    ensure!(rest.ends_with(b"\r\n0\r\n\r\n"), "the answer broke off after {} bytes", rest.len());
    Ok(())
}

/// In a common queue, the federation would get the slot only if the export were given up.
#[tokio::test]
async fn a_federation_needs_no_slot_of_an_export() -> TestResult {
    let cluster = node_with_series(&["--bulk-read-concurrency", "1"], 2000).await?;
    let export = begun(ask(&cluster, 1, "/api/v1/export").await?).await?;
    read_whole(begun(ask(&cluster, 1, "/federate").await?).await?).await?;
    read_whole(export).await?;
    cluster.finish()?;
    Ok(())
}

/// The external labels make the samples large, and not the selection.
#[tokio::test]
async fn a_client_runs_two_large_federations_at_a_time() -> TestResult {
    let labels = (0..200).map(|number| format!("external_{number}=x")).collect::<Vec<_>>().join(",");
    let cluster = node_with_series(&["--external-labels", labels.as_str()], 1).await?;
    let first = begun(ask(&cluster, 1, "/federate").await?).await?;
    let second = begun(ask(&cluster, 1, "/federate").await?).await?;
    let third = ask(&cluster, 1, "/federate").await?;
    read_whole(begun(ask(&cluster, 2, "/federate").await?).await?).await?;
    ensure!(third.try_read(&mut [0_u8; 1]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "the third one has not waited");
    drop(first);
    read_whole(begun(third).await?).await?;
    drop(second);
    cluster.finish()?;
    Ok(())
}
