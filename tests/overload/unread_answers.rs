//! Clients that do not read their responses: others are served, memory is bounded, and their connections are eventually closed. Uses raw
//! sockets, because HTTP clients always read.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::json;
use tern_jepsen::client::http_builder;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;

use super::attention::{Watch, peak_mib};
use crate::support::*;

const READERS: usize = 200;

/// Asks for an answer of several megabytes.
fn ask(cluster: &Cluster, at: i64) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect(cluster.node(1)?.http.address())?;
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    let times = format!("start={}&end={}&step=1", at - 20, at + 20);
    write!(stream, "GET /api/v1/query_range?query=%7Bjob%3D%22node%22%7D&{times} HTTP/1.1\r\nhost: x\r\n\r\n")?;
    Ok(stream)
}

#[tokio::test]
async fn who_does_not_read_does_not_keep_others_waiting() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--query-bytes-in-flight-max", "64MiB", "--web-write-timeout", "15s"]).await?;
    let client = cluster.client(1);
    let at = recent_second();
    let elements: Vec<_> = (0..5000).map(|number| element("m", &[("job", "node"), ("n", &number.to_string())], at, number)).collect();
    expect_status(&client.ingest(&json!(elements)).await?, 204);
    let watch = Watch::begin(&cluster);
    let mut silent = (0..READERS).map(|_| ask(&cluster, at)).collect::<anyhow::Result<Vec<_>>>()?;
    for path in ["/api/v1/query", "/api/v1/labels", "/metrics"] {
        expect_status(&client.get(path, &[("query", "up")]).await?, 200);
    }
    // A client that reads gets all of a large answer.
    let times = [("query", "{job=\"node\"}"), ("start", &(at - 20).to_string()), ("end", &(at + 20).to_string()), ("step", "1")];
    let whole = client.get("/api/v1/query_range", &times).await?;
    assert_eq!(whole.data()?["result"].as_array().map(Vec::len), Some(5000));
    watch.end().await?;
    assert!(peak_mib(&cluster)? < 900, "{} MiB", peak_mib(&cluster)?);
    // Their sockets are closed by the node, which is seen when what the kernel holds has been read.
    let last = silent.pop().ok_or_else(|| anyhow::anyhow!("no reader"))?;
    let is_closed = wait::until("a silent client to be closed", Duration::from_secs(60), || async { closed(&last) });
    is_closed.await?;
    drop(silent);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_response_that_waits_for_its_client_keeps_no_reservation() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--memory-limit", "512MiB", "--query-bytes-in-flight-max", "1MiB"]).await?;
    // This tree is larger than the budget, so its writer waits. Its reservation and that of the subquery do not fit at once.
    let tree = (0..12).fold("a".to_owned(), |tree, _| format!("({tree}-{tree})"));
    let (body, form) = (format!("query={tree}{}", "+".repeat(65_000 - tree.len())), "application/x-www-form-urlencoded");
    let head = format!("POST /api/v1/parse_query HTTP/1.1\r\nhost: x\r\ncontent-type: {form}\r\ncontent-length: {}\r\n\r\n", body.len());
    let (mut unread, mut status) = (TcpStream::connect(cluster.node(1)?.http.address())?, [0; 12]);
    unread.write_all((head + &body).as_bytes())?;
    unread.read_exact(&mut status)?;
    assert_eq!(&status, b"HTTP/1.1 200");
    expect_status(&cluster.client(1).get("/api/v1/query", &[("query", "max_over_time(vector(time())[1900s:1ms])")]).await?, 200);
    drop(unread);
    cluster.finish()
}

/// Without reading anything: a closed connection has an error, or a hangup.
fn closed(stream: &TcpStream) -> Result<(), String> {
    match stream.take_error() {
        Ok(None) => {
            let mut probe = stream;
            // The node reads nothing more from a connection that it has given up, and answers what comes with a reset.
            probe.write_all(b" ").map_or(Ok(()), |()| Err("it still takes what is sent".to_string()))
        }
        _ => Ok(()),
    }
}

/// What was sent before is there, the rest is not: the client must see that the answer is cut short.
#[tokio::test]
async fn an_answer_that_was_given_up_is_no_whole_one() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--web-write-timeout", "1s"]).await?;
    let at = recent_second();
    let label = "x".repeat(2000);
    let elements: Vec<_> =
        (0..5000).map(|number| element("m", &[("job", "node"), ("long", &label), ("n", &number.to_string())], at, number)).collect();
    for part in elements.chunks(1000) {
        expect_status(&cluster.client(1).ingest(&json!(part)).await?, 204);
    }
    let mut stream = ask(&cluster, at)?;
    wait::pace(Duration::from_secs(4)).await;
    let mut heard = Vec::new();
    let _ = stream.read_to_end(&mut heard);
    assert!(!heard.ends_with(b"0\r\n\r\n"), "{} bytes came with an end", heard.len());
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn an_unread_list_keeps_no_deleted_dashboard_in_memory() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--memory-limit", "4GiB"]).await?;
    let client = http_builder().no_gzip().build()?;
    let url = format!("http://{}/api/v1/saved/dashboard", cluster.node(1)?.http.address());
    for number in 10..40 {
        client.put(format!("{url}/d{number}")).body(format!("{:?}", "x".repeat(1_000_000))).send().await?.error_for_status()?;
    }
    let unread = client.get(&url).send().await?;
    client.delete(format!("{url}/d39")).send().await?.error_for_status()?;
    assert_eq!(unread.json::<serde_json::Value>().await?["data"].as_array().map(Vec::len), Some(29));
    cluster.finish()
}

#[tokio::test]
async fn the_streams_of_many_remote_shards_count_as_memory_of_their_read() -> TestResult {
    let shards = ["--cluster-replication-factor", "1", "--cluster-shards-per-node", "16"];
    let cluster = Cluster::start_with(TERN, 2, &[&shards[..], &["--memory-limit", "2GiB", "--bulk-read-timeout", "15s"]].concat()).await?;
    let padding = "x".repeat(16_000);
    for part in 0..16 {
        let lines = String::from_iter((0..500).map(|series| format!("m{{v=\"{part} {series} {padding}\"}} 1\n")));
        expect_status(&cluster.client(2).post("/api/v1/import/prometheus", &[], lines).await?, 204);
    }
    let (unread, url) = (http_builder().no_gzip().build()?, cluster.node(1)?.http.address());
    let paths = ["/api/v1/export", "/federate"].repeat(10);
    let answers =
        futures::future::try_join_all(paths.iter().map(|path| unread.get(format!("http://{url}{path}?match[]=m")).send())).await?;
    assert!(answers.iter().any(|answer| answer.status() == 200));
    assert!(peak_mib(&cluster)? < 768, "{} MiB", peak_mib(&cluster)?);
    cluster.finish()
}
