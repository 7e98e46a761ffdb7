//! A client that sends slowly, too much, or nothing loses its slot, and others are served meanwhile. Uses raw sockets, because HTTP clients
//! behave well.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use tern_jepsen::client::http_builder;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;

use crate::shared::Shared;
use crate::support::*;

/// Longer than anything here may take.
const LIMIT: Duration = Duration::from_secs(60);

fn connect(cluster: &Cluster) -> anyhow::Result<TcpStream> {
    connect_to(&cluster.node(1)?.http.address())
}

fn connect_to(address: &str) -> anyhow::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(LIMIT))?;
    Ok(stream)
}

/// Everything until the node closes; a reset is an end as well, waiting for ever is none.
fn until_closed(stream: &mut TcpStream) -> anyhow::Result<String> {
    let mut heard = Vec::new();
    match stream.read_to_end(&mut heard) {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => anyhow::bail!("the node holds the connection"),
        _ => Ok(String::from_utf8_lossy(&heard).into_owned()),
    }
}

const SHORT: [&str; 10] = [
    "--web-header-timeout",
    "500ms",
    "--web-idle-timeout",
    "1s",
    "--web-body-timeout",
    "500ms",
    "--web-body-rate-min",
    "1KiB",
    "--web-connections",
    "20",
];

#[tokio::test]
async fn connections_that_only_hold_a_place_lose_it() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &SHORT).await?;
    // More than there are places, in every way to say nothing.
    let beginnings: [&[u8]; 4] =
        [b"", b"GET /-/ready HTTP/1.1\r\nhost: x\r\n", b"PRI * HT", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"];
    let mut silent = Vec::new();
    for number in 0..60 {
        let mut stream = connect(&cluster)?;
        stream.write_all(beginnings[number % beginnings.len()])?;
        silent.push(stream);
    }
    // It takes the place of one of them.
    expect_status(&cluster.client(1).get("/-/healthy", &[]).await?, 200);
    for mut stream in silent {
        until_closed(&mut stream)?;
    }
    // One that has been served may rest, but not for ever.
    let mut resting = connect(&cluster)?;
    resting.write_all(b"GET /-/healthy HTTP/1.1\r\nhost: x\r\n\r\n")?;
    let heard = until_closed(&mut resting)?;
    assert!(heard.starts_with("HTTP/1.1 200"), "{heard}");
    cluster.finish()?;
    Ok(())
}

/// Where connections may be silent for an hour, they still go when others need their places; a request under way does not.
#[tokio::test]
async fn silent_connections_make_room_for_others() -> TestResult {
    let flags = ["--web-connections", "20", "--web-header-timeout", "1h", "--web-idle-timeout", "1h", "--web-body-timeout", "1h"];
    let cluster = Cluster::start_with(TERN, 1, &flags).await?;
    let body = format!("[{}]", element("slow", &[], recent_second(), 1));
    let mut slow = connect(&cluster)?;
    let length = body.len();
    let head = format!(
        "POST /ingest/metrics HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n"
    );
    slow.write_all(head.as_bytes())?;
    slow.write_all(&body.as_bytes()[..1])?;
    expect_status(&cluster.client(1).get("/-/healthy", &[]).await?, 200);
    let silent: Vec<_> = (0..60).map(|_| connect(&cluster)).collect::<Result<_, _>>()?;
    expect_status(&cluster.client(1).get("/-/healthy", &[]).await?, 200);
    slow.write_all(&body.as_bytes()[1..])?;
    let heard = until_closed(&mut slow)?;
    assert!(heard.starts_with("HTTP/1.1 204"), "{heard}");
    drop(silent);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_body_that_trickles_is_refused_and_a_slow_steady_one_is_not() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &SHORT).await?;
    let head = |path: &str, length: usize| {
        format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n")
    };
    for path in ["/ingest/metrics", "/api/v1/import", "/api/v1/import/prometheus"] {
        let mut stream = connect(&cluster)?;
        stream.write_all(head(path, 100_000).as_bytes())?;
        stream.write_all(b" ")?;
        let heard = until_closed(&mut stream)?;
        assert!(heard.starts_with("HTTP/1.1 408") && heard.contains("web.body_rate_min"), "{path}: {heard}");
    }
    // Four times the grace as a whole, with more than the least rate all the time.
    let element = element("steady", &[], recent_second(), 1).to_string();
    let mut stream = connect(&cluster)?;
    let piece = " ".repeat(2048);
    stream.write_all(head("/ingest/metrics", 10 * piece.len() + element.len() + 2).as_bytes())?;
    for _ in 0..10 {
        stream.write_all(piece.as_bytes())?;
        // The pace itself is what is under test.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    stream.write_all(format!("[{element}]").as_bytes())?;
    let heard = until_closed(&mut stream)?;
    assert!(heard.starts_with("HTTP/1.1 204"), "{heard}");
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn heads_have_bounds() -> TestResult {
    let cluster = Shared::join().await?;
    let ask = |headers: &str| -> anyhow::Result<String> {
        let mut stream = connect_to(cluster.address(1))?;
        // The node may answer and close before everything is sent.
        let _ = stream.write_all(format!("GET /-/healthy HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}\r\n").as_bytes());
        until_closed(&mut stream)
    };
    let many = |count: usize, value: &str| (0..count).map(|n| format!("x-{n}: {value}\r\n")).collect::<String>();
    assert!(ask(&many(90, "y"))?.starts_with("HTTP/1.1 200"));
    assert!(ask(&many(110, "y"))?.starts_with("HTTP/1.1 431"));
    assert!(ask(&many(10, &"y".repeat(1500)))?.starts_with("HTTP/1.1 200"));
    let large = ask(&many(10, &"y".repeat(2000)))?;
    assert!(large.starts_with("HTTP/1.1 431") && large.contains("web.header_bytes"), "{large}");
    let huge = ask(&many(10, &"y".repeat(100_000)))?;
    assert!(huge.is_empty() || huge.starts_with("HTTP/1.1 431"), "{huge:.200}");
    let mut stream = connect_to(cluster.address(1))?;
    stream.write_all(format!("GET /graph?g0.expr={} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n", "+".repeat(60_000)).as_bytes())?;
    assert!(until_closed(&mut stream)?.starts_with("HTTP/1.1 414"), "the answer's head would quote it");
    // A query may be longer than headers.
    let mut stream = connect_to(cluster.address(1))?;
    stream.write_all(
        format!("GET /api/v1/query?query=1{} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n", "%2B1".repeat(10_000)).as_bytes(),
    )?;
    assert!(until_closed(&mut stream)?.starts_with("HTTP/1.1 "), "answered");
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn an_answer_that_nobody_reads_is_given_up() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--web-connections", "1", "--web-write-timeout", "500ms"]).await?;
    let batch: serde_json::Value = (0..3000).map(|n| element("wide", &[("n", &format!("{n:0>200}"))], recent_second(), n)).collect();
    expect_status(&cluster.client(1).ingest(&batch).await?, 204);
    let mut deaf = connect(&cluster)?;
    // Pipelined, so that the answers outgrow whatever the kernel buffers.
    let request = "GET /api/v1/export?match[]=wide HTTP/1.1\r\nhost: x\r\n\r\n".repeat(20);
    deaf.write_all(request.as_bytes())?;
    // The one place is free again when the node has given up.
    let served = wait::until("the place", LIMIT, || async {
        let answer = cluster.client(1).get("/-/healthy", &[]).await.map_err(|error| format!("{error:?}"))?;
        if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
    });
    served.await?;
    let heard = until_closed(&mut deaf)?;
    let answers = heard.matches("HTTP/1.1 200").count();
    assert!(answers < 20, "{answers} answers were sent");
    cluster.finish()?;
    Ok(())
}

/// HTTP/2 by hand: preface and empty settings, then frames.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

#[tokio::test]
async fn streams_that_are_opened_and_reset_at_once_end_the_connection() -> TestResult {
    const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    const GOAWAY: u8 = 7;
    let cluster = one_node().await?;
    let mut stream = connect(&cluster)?;
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")?;
    // :method GET, :scheme http, :path /, :authority x, by the static table.
    let head = [0x82, 0x86, 0x84, 0x41, 0x01, b'x'];
    let mut flood = Vec::new();
    for number in 0..2000 {
        flood.extend(frame(HEADERS, 5, 2 * number + 1, &head));
        flood.extend(frame(RESET, 0, 2 * number + 1, &8u32.to_be_bytes()));
    }
    let _ = stream.write_all(&flood);
    let mut heard = Vec::new();
    let _ = stream.read_to_end(&mut heard);
    let goodbye = kinds(&heard).contains(&GOAWAY);
    assert!(goodbye || heard.is_empty(), "the node took the flood: {:?}", kinds(&heard));
    expect_status(&cluster.client(1).get("/-/healthy", &[]).await?, 200);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn streams_are_reset_when_thousands_of_responses_are_unread() -> TestResult {
    const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    let cluster = one_node().await?;
    // An initial window of 0, and GET /x on a hundred streams.
    let mut requests = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, &[0, 4, 0, 0, 0, 0])].concat();
    requests.extend((0..100).flat_map(|number| frame(HEADERS, 5, 2 * number + 1, b"\x82\x86\x04\x02/x\x01\x01x")));
    let (mut open, mut resets) = (Vec::new(), Vec::new());
    for _ in 0..45 {
        let (mut stream, mut heard, mut buffer) = (connect(&cluster)?, Vec::new(), [0; 4096]);
        stream.write_all(&requests)?;
        let count = |heard: &[u8], kind| kinds(heard).into_iter().filter(|other| *other == kind).count();
        while count(&heard, HEADERS) + count(&heard, RESET) < 100 {
            let length = stream.read(&mut buffer)?;
            anyhow::ensure!(length > 0, "the connection was closed");
            heard.extend(&buffer[..length]);
        }
        resets.push(count(&heard, RESET));
        open.push(stream);
    }
    assert_eq!((resets[20], resets[44]), (0, 96), "four responses of each connection need no budget");
    let other = http_builder().local_address(Some([127, 0, 0, 2].into())).http2_prior_knowledge().build()?;
    assert_eq!(other.get(format!("http://{}/-/healthy", cluster.node(1)?.http.address())).send().await?.status(), 200);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn one_write_cannot_exceed_the_memory_for_series_by_much() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--ingest-series-bytes-max", "4MiB", "--ingest-timeout", "5m"]).await?;
    let client = cluster.client(1);
    let names = |series| (0..20).map(|name| format!("a{series}_{name}=\"1\",")).collect::<String>();
    let lines: String = (0..30_000).map(|series| format!("m{{{}}} 1\n", names(series))).collect();
    let refused = client.post("/api/v1/import/prometheus", &[], lines).await?;
    assert!(refused.status == 400 && refused.text().contains("ingest.series_bytes_max"), "{} {:.500}", refused.status, refused.text());
    let stored = client.number("count(m)", crate::scraping::now()).await?.unwrap_or(0.0);
    assert!(stored < 6000.0 && refused.text().contains(&format!("partial write: {stored} stored")), "{stored}: {:.500}", refused.text());
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_batch_larger_than_the_bytes_in_flight_is_committed() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--raft-in-flight-bytes", "64KiB"]).await?;
    let lines: String = (0..100).map(|number| format!("m{{a=\"{number:010000}\"}} 1\n")).collect();
    expect_status(&cluster.client(1).post("/api/v1/import/prometheus", &[], lines).await?, 204);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn parsed_rule_groups_are_limited_together() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--rules-memory-bytes", "3MiB"]).await?;
    // Each rule gets a copy of the group's label: a little over 1 MiB a group.
    let rules: Vec<_> = (0..110).map(|number| serde_json::json!({"record": format!("r{number}"), "expr": "x"})).collect();
    for (name, status) in [("a", 202), ("b", 202), ("c", 400), ("b", 202)] {
        let group = serde_json::json!({"name": name, "labels": {"long": "x".repeat(10_000)}, "rules": rules});
        expect_status(&cluster.client(1).post("/config/v1/rules/n", &[], group.to_string()).await?, status);
    }
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn silent_targets_never_take_the_last_open_files() -> TestResult {
    let (folder, silent) = (tempfile::tempdir()?, std::net::TcpListener::bind("127.0.0.1:0")?);
    let (limited, config, address) = (folder.path().join("tern"), folder.path().join("prometheus.yml"), silent.local_addr()?.to_string());
    std::fs::write(&limited, format!("#!/bin/sh\nexec prlimit --nofile=256:256 {TERN} \"$@\"\n"))?;
    std::fs::set_permissions(&limited, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let targets: Vec<_> = (0..400).map(|number| serde_json::json!({"targets": [address], "labels": {"n": number.to_string()}})).collect();
    let job = serde_json::json!({"job_name": "j", "scrape_interval": "3s", "scrape_timeout": "3s", "static_configs": targets});
    std::fs::write(&config, serde_json::json!({"scrape_configs": [job]}).to_string())?;
    let cluster = Cluster::start_with(limited, 1, &["--prometheus-config", &config.display().to_string()]).await?;
    wait::until("a scrape to be refused", Duration::from_secs(60), || async {
        let targets = cluster.client(1).get("/api/v1/targets", &[]).await.map_err(|error| error.to_string())?.text();
        if targets.contains("LimitNOFILE") { Ok(()) } else { Err(format!("{targets:.500}")) }
    })
    .await?;
    expect_status(&cluster.client(1).post("/api/v1/import/prometheus", &[], "m 1\n").await?, 204);
    assert!(cluster.client(1).post("/debug/flush", &[], "").await?.status < 300);
    cluster.finish()?;
    Ok(())
}

/// Kinds of the frames that were heard.
fn kinds(mut bytes: &[u8]) -> Vec<u8> {
    let mut kinds = Vec::new();
    while let [a, b, c, kind, rest @ ..] = bytes {
        kinds.push(*kind);
        let length = u32::from_be_bytes([0, *a, *b, *c]) as usize + 5;
        bytes = rest.get(length..).unwrap_or_default();
    }
    kinds
}

#[tokio::test]
async fn series_that_fill_the_memory_are_refused_and_known_ones_are_not() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--ingest-series-bytes-max", "4MiB"]).await?;
    let client = cluster.client(1);
    let lines = |name: &str| (0..300).map(|number| format!("{name}{{a=\"{number:010000}\"}} 1\n")).collect::<String>();
    let write = async |name: &str| client.post("/api/v1/import/prometheus", &[], lines(name)).await;
    expect_status(&write("first").await?, 204);
    let refused = write("second").await?;
    assert!(refused.status == 400 && refused.text().contains("ingest.series_bytes_max"), "{:.500}", refused.text());
    expect_status(&write("first").await?, 204);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_long_parameter_is_not_quoted() -> TestResult {
    let cluster = one_node().await?;
    let answer = cluster.client(1).send_form("POST", "/api/v1/labels", &[("start", &"x".repeat(1 << 20))]).await?;
    assert!(answer.status == 400 && answer.body.len() < 1000, "{} with {} bytes", answer.status, answer.body.len());
    cluster.finish()?;
    Ok(())
}
