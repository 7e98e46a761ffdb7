//! A client with expensive requests does not block others. Those requests outlast every test, so any response that arrives has not waited
//! for them.

use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use tern_jepsen::client::http_builder;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::run_directory::RunDirectory;
use tern_jepsen::wait;

use super::accounts;
use crate::support::*;

/// Longer than anything here may take, and shorter than the node's timeouts.
const LIMIT: Duration = Duration::from_secs(50);
/// A short query that works for many minutes with little memory.
const ENDLESS: &str = "max_over_time(quantile_over_time(0.5,vector(time())[1d:1s])[1d:1s])";

/// Sends a request from `127.0.0.NUMBER`; answers the status.
async fn get_from(number: u8, cluster: &Cluster, path: &str, headers: &[(&str, &str)]) -> anyhow::Result<u16> {
    let client = http_builder().local_address(IpAddr::from([127, 0, 0, number])).timeout(LIMIT).build()?;
    let request = client.get(format!("http://{}{path}", cluster.node(1)?.http.address()));
    Ok(headers.iter().fold(request, |request, (name, value)| request.header(*name, *value)).send().await?.status().as_u16())
}

/// Sends the same bytes on so many connections, which stay open.
fn hold(cluster: &Cluster, count: usize, request: &str) -> anyhow::Result<Vec<TcpStream>> {
    let open = |_| {
        let mut stream = TcpStream::connect(cluster.node(1)?.http.address())?;
        stream.write_all(request.as_bytes())?;
        Ok(stream)
    };
    (0..count).map(open).collect()
}

async fn wait_for_running_query(cluster: &Cluster) -> anyhow::Result<()> {
    wait::until("a query to run", LIMIT, || async {
        let active = cluster.client(1).get("/api/v1/status/active_queries", &[]).await.map_err(|error| error.to_string())?;
        if active.text().contains("quantile_over_time") { Ok(()) } else { Err(active.text()) }
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn cheap_queries_pass_expensive_ones_of_their_own_client() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--query-concurrency", "1", "--query-timeout", "1h"]).await?;
    let _expensive = hold(&cluster, 8, &format!("GET /api/v1/query?query={ENDLESS} HTTP/1.1\r\nhost: x\r\n\r\n"))?;
    wait_for_running_query(&cluster).await?;
    // An attempt that a busy machine cuts short waits for its turn, so several are made.
    let paths = ["/api/v1/query?query=1", "/api/v1/labels", "/query/instant?expr=1", "/api/v1/metadata"];
    let cheap = paths.map(|path| Box::pin(get_from(1, &cluster, path, &[])));
    assert_eq!(futures::future::select_ok(cheap).await?.0, 200);
    for path in ["/api/v1/rules", "/api/v1/targets", "/api/v2/alerts", "/metrics"] {
        assert_eq!(get_from(1, &cluster, path, &[]).await?, 200, "{path}");
    }
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_cheap_query_with_a_new_pattern_passes_expensive_ones() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--query-concurrency", "1", "--query-timeout", "1h"]).await?;
    let _expensive = hold(&cluster, 8, &format!("GET /api/v1/query?query={ENDLESS} HTTP/1.1\r\nhost: x\r\n\r\n"))?;
    wait_for_running_query(&cluster).await?;
    // An attempt that a busy machine cuts short waits for its turn, so several are made.
    let paths = Vec::from_iter((0..40).map(|number| format!("/api/v1/labels?match[]={{a=~%22{number}.*%22}}")));
    let cheap = paths.iter().map(|path| Box::pin(get_from(1, &cluster, path, &[])));
    assert_eq!(futures::future::select_ok(cheap).await?.0, 200);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn another_client_gets_a_place_also_behind_a_trusted_proxy() -> TestResult {
    let flags = ["--query-concurrency", "1", "--query-timeout", "1h", "--web-trusted-proxies", "127.0.0.1"];
    let cluster = Cluster::start_with(TERN, 1, &flags).await?;
    let _expensive = hold(&cluster, 8, &format!("GET /api/v1/query?query={ENDLESS} HTTP/1.1\r\nhost: x\r\n\r\n"))?;
    wait_for_running_query(&cluster).await?;
    // A long query is not attempted out of turn.
    let long = format!("/api/v1/query?query={}", "a".repeat(33 << 10));
    assert_eq!(get_from(2, &cluster, &long, &[]).await?, 200);
    assert_eq!(get_from(1, &cluster, &long, &[("x-forwarded-for", "127.0.0.3")]).await?, 200);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn requests_that_hold_all_connections_give_one_up() -> TestResult {
    let flags = ["--web-connections", "16", "--web-body-timeout", "1h", "--query-concurrency", "1", "--query-timeout", "1h"];
    let cluster = Cluster::start_with(TERN, 1, &flags).await?;
    let without_body = |path| format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: 9\r\n\r\n");
    let queued = format!("GET /api/v1/query?query={ENDLESS} HTTP/1.1\r\nhost: x\r\n\r\n");
    for request in ["/api/v1/query", "/api/v1/write", "/api/v1/import", "/api/v2/alerts"].map(without_body).into_iter().chain([queued]) {
        let _held = hold(&cluster, 40, &request)?;
        assert_eq!(get_from(2, &cluster, "/-/healthy", &[]).await?, 200, "{request}");
    }
    cluster.finish()?;
    Ok(())
}

/// Over HTTP/2 each takes about 25 KiB, and one connection can have a hundred.
#[tokio::test]
async fn queued_requests_count_for_the_memory_that_they_take() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--query-concurrency", "1", "--query-timeout", "1h"]).await?;
    let _queued = hold(&cluster, 40, &format!("GET /api/v1/query?query={ENDLESS} HTTP/1.1\r\nhost: x\r\n\r\n"))?;
    wait::until("the queue to count", LIMIT, || async {
        let page = cluster.client(1).get("/metrics", &[]).await.map_err(|error| error.to_string())?.text();
        let bytes = page.lines().find_map(|line| line.strip_prefix("tern_query_bytes_in_flight ")?.parse::<usize>().ok());
        if bytes >= Some(39 * (25 << 10)) { Ok(()) } else { Err(format!("{bytes:?} bytes")) }
    })
    .await?;
    cluster.finish()
}

#[tokio::test]
async fn bodies_that_never_end_take_only_their_clients_share() -> TestResult {
    let flags = ["--query-bytes-in-flight-max", "4MiB", "--ingest-bytes-in-flight-max", "4MiB", "--web-body-timeout", "1h"];
    let cluster = Cluster::start_with(TERN, 1, &flags).await?;
    let other = http_builder().local_address(IpAddr::from([127, 0, 0, 2])).timeout(LIMIT).build()?;
    let sample = format!("[{}]{}", element("m", &[], recent_second(), 1), " ".repeat(40_000));
    for (path, body, status) in [("/ingest/metrics", sample, 204), ("/api/v1/query", format!("query=1{}", "+".repeat(40_000)), 200)] {
        let unfinished = format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: 99999\r\n\r\n{}", " ".repeat(20_000));
        let mut held = hold(&cluster, 250, &unfinished)?;
        held.iter().try_for_each(|stream| stream.set_nonblocking(true))?;
        let mut is_refused = |_| held.iter_mut().any(|stream| stream.read(&mut [0; 16]).is_ok_and(|length| length > 0));
        wait::until("the share to be full", LIMIT, || std::future::ready(is_refused(()).then_some(()).ok_or(String::new()))).await?;
        let request = other.post(format!("http://{}{path}", cluster.node(1)?.http.address())).body(body);
        let answer = request.header("content-type", "application/x-www-form-urlencoded").send().await?;
        assert_eq!(answer.status().as_u16(), status, "{path}: {}", answer.text().await?);
    }
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_write_that_is_alone_may_exceed_the_budget() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--ingest-bytes-in-flight-max", "1MiB"]).await?;
    let body = format!("[{}]{}", element("m", &[], recent_second(), 1), " ".repeat(2 << 20));
    let answer = cluster.client(1).post("/ingest/metrics", &[], body).await?;
    assert_eq!(answer.status, 204, "{}", answer.text());
    cluster.finish()
}

/// The body is damaged at its end, so 400 means that all of it was decompressed.
#[tokio::test]
async fn a_body_is_not_decompressed_beyond_the_budget() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--ingest-bytes-in-flight-max", "1MiB", "--web-body-timeout", "1h"]).await?;
    let unfinished = format!("POST /ingest/metrics HTTP/1.1\r\nhost: x\r\ncontent-length: 99999\r\n\r\n{}", " ".repeat(20_000));
    let held = hold(&cluster, 1, &unfinished)?;
    let mut body = zstd::encode_all(&vec![b' '; 3 << 20][..], 3)?;
    body.extend_from_slice(b"no frame");
    let (client, body) = (&cluster.client(1), &body);
    wait::until("the unfinished body to count", LIMIT, move || async move {
        let answer = client.post("/ingest/metrics", &[("content-encoding", "zstd")], body.clone()).await;
        let status = answer.map_err(|error| error.to_string())?.status;
        if status == 503 { Ok(()) } else { Err(format!("status {status}")) }
    })
    .await?;
    drop(held);
    cluster.finish()
}

#[tokio::test]
async fn wrong_passwords_keep_nobody_else_out() -> TestResult {
    let mut directory = RunDirectory::create()?;
    let file = directory.path().join("accounts.yaml");
    accounts::write(&file)?;
    let flags = ["--auth-file", &file.display().to_string(), "--auth-password-concurrency", "1", "--auth-password-queue", "8"];
    let cluster = Cluster::start_with(TERN, 1, &flags).await?;
    // Names that do not exist from the user's own address, and the user's name from another one.
    for (address, name, user) in [(1, None, "reader"), (2, Some("boss"), "boss")] {
        let guess = |number| accounts::basic(name.unwrap_or(&format!("nobody{number}")), &format!("wrong{number}"));
        let guesses: Vec<String> = (0..60).map(guess).collect();
        let guess = async |guess: &String| get_from(address, &cluster, "/version", &[("authorization", guess)]).await;
        let mut guessing: futures::stream::FuturesUnordered<_> = guesses.iter().map(guess).collect();
        while futures::StreamExt::next(&mut guessing).await.expect("a refusal, for the queue is short")? != 503 {}
        assert_eq!(get_from(1, &cluster, "/version", &[("authorization", &accounts::user(user).authorization())]).await?, 200);
    }
    cluster.finish()?;
    directory.succeeded();
    Ok(())
}
