//! A node stays within `memory_limit`, although its budgets add up to more.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::try_join_all;
use serde_json::json;
use tern_jepsen::client::{Client, RemoteWriteVersion, http_builder};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::process::Signal;
use tern_jepsen::remote_write_messages::{BucketSpan, Count, Histogram};
use tern_jepsen::wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::attention::peak_mib;
use super::neighbours::job;
use crate::protocols::native_histograms::request_v1;
use crate::rules::LIMIT;
use crate::scraping::{self, Configuration, Target};
use crate::support::*;

const LIMIT_MIB: u64 = 768;

pub async fn limited_node(flags: &[&str]) -> anyhow::Result<Cluster> {
    Cluster::start_with(TERN, 1, &[&["--memory-limit", &format!("{LIMIT_MIB}MiB")], flags].concat()).await
}

pub fn finish(cluster: Cluster) -> TestResult {
    assert!(peak_mib(&cluster)? < LIMIT_MIB, "{} MiB", peak_mib(&cluster)?);
    cluster.finish()
}

#[tokio::test]
async fn a_job_with_long_new_labels_is_refused_and_another_is_scraped() -> TestResult {
    let page = |scrape, _: &str| {
        let padding = "x".repeat(16_000);
        scraping::text(&String::from_iter((0..200).map(|series| format!("m{{l=\"{scrape} {series} {padding}\"}} 1\n"))))
    };
    let (heavy, light) = (Target::start(page).await?, Target::start(scraping::good).await?);
    let jobs = [job("heavy", "2s", &heavy.address, 100), job("light", "1s", &light.address, 1)];
    let configuration = Configuration::new(&json!({"scrape_configs": jobs}).to_string())?;
    let cluster = limited_node(&["--prometheus-config", &configuration.path().display().to_string()]).await?;
    let scraped = || async { (heavy.requests.load(Ordering::Relaxed) > 600).then_some(()).ok_or_else(String::new) };
    wait::until("2 GB of labels", LIMIT, scraped).await?;
    let requests = light.requests.load(Ordering::Relaxed);
    drop((heavy, light));
    let stored = format!("count_over_time(up{{job='light'}}[1h]) >= bool {requests}");
    scraping::expect_now(&cluster.client(1), &stored, Some(1.0)).await?;
    finish(cluster)
}

#[tokio::test]
async fn queries_that_fit_only_one_by_one_get_503() -> TestResult {
    let cluster = limited_node(&["--query-concurrency", "16"]).await?;
    let (client, now) = (cluster.client(1), now_ms());
    let series = String::from_iter((0..60).map(|number| format!("m{{n=\"{number}\"}} {number} {}\n", now - 300_000)));
    expect_status(&client.post("/api/v1/import/prometheus", &[], series).await?, 204);
    let time = (now / 1000).to_string();
    let query = [("query", "max_over_time(quantile(0.5, m)[4m:1ms])"), ("time", &time)];
    let answers = try_join_all((0..16).map(|_| client.get("/api/v1/query", &query))).await?;
    let refused = Vec::from_iter(answers.iter().filter(|answer| answer.status != 200).map(|answer| (answer.status, answer.text())));
    assert!(!refused.is_empty() && refused.iter().all(|(status, text)| *status == 503 && text.contains("memory_limit")), "{refused:?}");
    let alone = || async { client.get("/api/v1/query", &query).await.ok().filter(|answer| answer.status == 200).ok_or_else(String::new) };
    wait::until("the memory to be free again", LIMIT, alone).await?;
    finish(cluster)
}

#[tokio::test]
async fn long_series_are_decoded_only_if_there_is_memory() -> TestResult {
    let cluster = limited_node(&["--query-concurrency", "32"]).await?;
    let (client, start) = (cluster.client(1), now_ms() - 3_600_000);
    for first in (start..start + 2_500_000).step_by(100_000) {
        let line = json!({"metric": {"__name__": "m"}, "values": vec![1; 100_000], "timestamps": Vec::from_iter(first..first + 100_000)});
        expect_status(&client.post("/api/v1/import", &[], line.to_string()).await?, 204);
    }
    assert_eq!(client.number("count_over_time(m[2h])", scraping::now()).await?, Some(2_500_000.0));
    let answers = try_join_all((0..32).map(|_| client.get("/api/v1/query", &[("query", "quantile_over_time(0.5, m[2h])")]))).await?;
    assert!(answers.iter().all(|answer| answer.status == 200 || answer.text().contains("memory_limit")));
    finish(cluster)
}

/// Sends `form` 16 times at once, and expects `status` or a refusal for lack of memory.
async fn ask_with_large_form(form: Vec<u8>, status: u16) -> TestResult {
    let cluster = limited_node(&["--bulk-read-concurrency", "16", "--query-bytes-in-flight-max", "256MiB"]).await?;
    let client = Client::with_timeout(&cluster.node(1)?.http.address(), Duration::from_secs(300));
    let value = || String::from_iter((0..700).map(|_| if rand::random() { 'a' } else { 'b' }));
    let series = String::from_iter([0, 15_600].map(|padding| format!("m{{z=\"{}{}\"}} 1\n", value(), "x".repeat(padding))));
    expect_status(&client.post("/api/v1/import/prometheus", &[], series + "m{z=\"abc\"} 1\n").await?, 204);
    let headers = [("content-type", "application/x-www-form-urlencoded")];
    for answer in try_join_all((0..16).map(|_| client.post("/api/v1/export", &headers, form.clone()))).await? {
        assert!(answer.status == status || answer.status == 503 && answer.text().contains("memory_limit"), "{:.200}", answer.text());
    }
    assert_eq!(client.number("count(m{z=~'a.c'})", scraping::now()).await?, Some(1.0));
    finish(cluster)
}

#[tokio::test]
async fn many_patterns_are_compiled_only_if_there_is_memory() -> TestResult {
    let patterns = String::from_iter((0..4000).map(|number| format!(",z!~'{number}[a-p][a-p]'")));
    ask_with_large_form(format!("match[]={{__name__='m'{patterns}}}").into_bytes(), 200).await
}

#[tokio::test]
async fn large_patterns_are_compiled_only_if_there_is_memory() -> TestResult {
    let patterns = String::from_iter((0..5).map(|number| format!(r",z!~`\pL{{200}}{number}`")));
    ask_with_large_form(format!("match[]={{__name__='m'{patterns}}}").into_bytes(), 200).await
}

#[tokio::test]
async fn large_forms_are_decoded_only_if_there_is_memory() -> TestResult {
    ask_with_large_form([&b"match[]="[..], &vec![0xff; 10_000_000]].concat(), 400).await
}

/// Sends `mib` of HTTP/2 frames that mean nothing (RFC 9113, section 5.5), and returns when the node has closed the connection.
pub async fn until_closed(address: &str, mib: usize) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await?;
    stream.write_all(b"\0\0\x09\x01\x05\0\0\0\x01\x82\x86\x04\x02/x\x01\x01x").await?;
    let frame = [&[0, 0x40, 0, 0xf0, 0, 0, 0, 0, 0][..], &[0; 16 << 10]].concat();
    if stream.write_all(&frame.repeat(mib * 64)).await.is_ok() {
        let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    }
    Ok(())
}

#[tokio::test]
async fn a_full_node_refuses_new_series_whatever_their_limit_and_closes_heavy_connections() -> TestResult {
    let cluster = limited_node(&["--ingest-series-bytes-max", "16GiB"]).await?;
    let (client, padding) = (cluster.client(1), "x".repeat(16_000));
    let write = async |body: String| client.post("/api/v1/import/prometheus", &[], body).await;
    expect_status(&write("known 1\n".to_owned()).await?, 204);
    let mut refusal = None;
    for number in 0..1000 {
        let answer = write(String::from_iter((0..50).map(|series| format!("m{{l=\"{number} {series} {padding}\"}} 1\n")))).await?;
        if answer.status == 400 {
            refusal = Some(answer.text());
            break;
        }
    }
    assert!(refusal.as_ref().is_some_and(|text| text.contains("memory_limit")), "{refusal:.500?}");
    expect_status(&write("known 2\n".to_owned()).await?, 204);
    let address = cluster.node(1)?.http.address();
    let connections = (0..32).map(|_| Box::pin(until_closed(&address, 8)));
    // Well before an unanswered ping would close one.
    tokio::time::timeout(Duration::from_secs(45), futures::future::select_all(connections)).await?.0?;
    finish(cluster)
}

/// A budget of which a client's guaranteed minimum is more than the node has.
pub const UNLIMITED: &str = "1024GiB";

/// Takes a node to its limit with unfinished queries, if `query.bytes_in_flight_max` is [`UNLIMITED`].
pub async fn fill_with_requests(address: &str) -> std::io::Result<Vec<TcpStream>> {
    let head = "POST /api/v1/query HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9000000\r\n\r\n";
    let (begun, mut stalled) = (format!("{head}{}", "a".repeat(8_000_000)), Vec::new());
    for _ in 0..90 {
        let mut connection = TcpStream::connect(address).await?;
        connection.write_all(begun.as_bytes()).await?;
        stalled.push(connection);
    }
    Ok(stalled)
}

#[tokio::test]
async fn stalled_uploads_are_ended_when_the_node_needs_their_memory() -> TestResult {
    let cluster = limited_node(&["--query-bytes-in-flight-max", UNLIMITED]).await?;
    let (address, mut uploads) = (cluster.node(1)?.http.address(), Vec::new());
    for path in ["/api/v1/write", "/api/v1/import"] {
        let mut upload = TcpStream::connect(&address).await?;
        let head = format!("POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9000000\r\n\r\n");
        upload.write_all(format!("{head}{}", " ".repeat(8_000_000)).as_bytes()).await?;
        uploads.push(upload);
    }
    let _others = fill_with_requests(&address).await?;
    for mut upload in uploads {
        let mut status = [0; 12];
        upload.read_exact(&mut status).await?;
        assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 503");
    }
    cluster.finish()
}

/// At least one of the two nodes does not run the alert manager.
#[tokio::test]
async fn a_full_node_refuses_long_lists_of_alerts_and_not_short_ones() -> TestResult {
    let flags = ["--memory-limit", &format!("{LIMIT_MIB}MiB"), "--query-bytes-in-flight-max", UNLIMITED];
    let cluster = Cluster::start_with(TERN, 3, &flags).await?;
    let alert = |number| json!({"labels": {"alertname": format!("a{number}")}, "annotations": {"text": "x".repeat(4000)}});
    let alerts = json!(Vec::from_iter((0..1500).map(alert))).to_string();
    expect_status(&cluster.client(1).post("/api/v2/alerts", &[("content-type", "application/json")], alerts).await?, 200);
    for node in [1, 2] {
        let (client, stalled) = (cluster.client(node), fill_with_requests(&cluster.node(node)?.http.address()).await?);
        let refused = client.get("/api/v2/alerts", &[]).await?;
        assert!(refused.status == 503 && refused.text().contains("so long a list"), "{:.200}", refused.text());
        expect_status(&client.get("/api/v2/alerts", &[("filter", "alertname=a7")]).await?, 200);
        drop(stalled);
        let all = || async { client.get("/api/v2/alerts", &[]).await.ok().filter(|answer| answer.status == 200).ok_or_else(String::new) };
        wait::until("the memory to be free again", LIMIT, all).await?;
    }
    cluster.finish()
}

#[tokio::test]
async fn a_scrape_over_http2_that_a_full_node_gives_up_is_lost_and_its_target_is_not_down() -> TestResult {
    let (folder, listener) = (tempfile::tempdir()?, TcpListener::bind("127.0.0.1:0").await?);
    let (authority, _) = tls::Authority::create("test", Duration::from_millis(now_ms().unsigned_abs())).map_err(anyhow::Error::msg)?;
    let issued = authority.issue("web", vec!["web".to_owned()]).map_err(anyhow::Error::msg)?;
    let (certificate, key) = (folder.path().join("certificate"), folder.path().join("key"));
    std::fs::write(&certificate, issued.certificate).and(std::fs::write(&key, issued.key))?;
    let (server, mut job) = (
        tls::WebTls::open(certificate, key, None).map_err(anyhow::Error::msg)?,
        job("slow", "20s", &listener.local_addr()?.to_string(), 1),
    );
    (job["scheme"], job["scrape_timeout"], job["tls_config"]) = (json!("https"), json!("20s"), json!({"insecure_skip_verify": true}));
    let configuration = Configuration::new(&json!({"scrape_configs": [job]}).to_string())?;
    let path = configuration.path().display().to_string();
    let cluster = limited_node(&["--query-bytes-in-flight-max", UNLIMITED, "--prometheus-config", &path]).await?;
    let mut scrape = server.accept(listener.accept().await?.0).await.map_err(anyhow::Error::msg)?;
    let stalled = fill_with_requests(&cluster.node(1)?.http.address()).await?;
    // Empty SETTINGS, until the node has closed the connection.
    while scrape.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await.and(scrape.flush().await).is_ok() {
        wait::pace(Duration::from_millis(100)).await;
    }
    drop(stalled);
    let client = cluster.client(1);
    let is_lost = || async {
        let page = client.get("/metrics", &[]).await.map_err(|error| error.to_string())?.text();
        page.lines().any(|line| line == "tern_scrapes_lost_total 1").then_some(()).ok_or_else(String::new)
    };
    wait::until("the scrape to count as lost", Duration::from_secs(15), is_lost).await?;
    assert_eq!(client.number("up", scraping::now()).await?, None);
    cluster.finish()
}

#[tokio::test]
async fn reads_that_fill_a_node_are_ended_and_cost_no_writer_its_new_series() -> TestResult {
    let (cluster, start) = (limited_node(&["--query-bytes-in-flight-max", UNLIMITED]).await?, now_ms() / 1000);
    let (client, address) = (cluster.client(1), cluster.node(1)?.http.address());
    let series = String::from_iter((0..200).map(|number| format!("m{{n=\"{number}\"}} 1 {}\n", start * 1000)));
    expect_status(&client.post("/api/v1/import/prometheus", &[], series).await?, 204);
    // Far more points than may be queued for a client.
    let target = format!("/api/v1/query_range?query=m&start={start}&end={}&step=0.01", start + 109);
    let (mut unread, mut status) = (TcpStream::connect(&address).await?, [0; 12]);
    unread.write_all(format!("GET {target} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").as_bytes()).await?;
    unread.read_exact(&mut status).await?;
    assert_eq!(&status, b"HTTP/1.1 200");
    let _stalled = fill_with_requests(&address).await?;
    for number in 0..20 {
        expect_status(&client.post("/api/v1/import/prometheus", &[], format!("new{{n=\"{number}\"}} 1\n")).await?, 204);
        wait::pace(Duration::from_millis(20)).await;
    }
    let mut rest = Vec::new();
    // The connection may be reset.
    _ = unread.read_to_end(&mut rest).await;
    assert!(!rest.ends_with(b"\r\n0\r\n\r\n"), "the response is complete");
    cluster.finish()
}

/// A sample whose series has 250 label names of its own. Each takes hundreds of bytes in the index.
fn new_label_names(series: usize) -> String {
    format!("m{{{}}} 1\n", String::from_iter((0..250).map(|name| format!("l{:x}=\"1\",", series * 250 + name))))
}

#[tokio::test]
async fn small_writes_that_wait_for_a_majority_keep_to_the_memory_for_series() -> TestResult {
    let patient = ["--raft-quorum-wait", "1m", "--ingest-timeout", "1m"];
    let limits = ["--memory-limit", "768MiB", "--ingest-series-bytes-max", "8MiB"];
    let cluster = Cluster::start_with(TERN, 3, &[&patient[..], &limits].concat()).await?;
    let client = cluster.client(1);
    let bodies = (0..60).map(|write| String::from_iter((0..40).map(|series| new_label_names(write * 40 + series))));
    let signal_others = |signal| [2, 3].into_iter().try_for_each(|node| cluster.signal(node, signal));
    signal_others(Signal::Pause)?;
    let writing = try_join_all(bodies.map(|body| client.post("/api/v1/import/prometheus", &[], body)));
    let routed = || async {
        let page = client.get("/metrics", &[]).await.map_err(|error| error.to_string())?;
        page.text().contains("tern_ingest_series_cache_misses_total 2400").then_some(()).ok_or_else(String::new)
    };
    let resuming = async {
        wait::until("all series to be looked up", LIMIT, routed).await?;
        signal_others(Signal::Resume)
    };
    let (written, resumed) = tokio::join!(writing, resuming);
    resumed.and(Ok(written?))?;
    let stored = client.number("count(m)", scraping::now()).await?;
    assert!(stored.is_some_and(|series| series < 800.0), "{stored:?}");
    cluster.finish()
}

#[tokio::test]
async fn one_write_keeps_to_the_memory_for_series_of_other_nodes() -> TestResult {
    let flags = ["--cluster-replication-factor", "1", "--ingest-series-bytes-max", "8MiB"];
    let cluster = Cluster::start_with(TERN, 3, &flags).await?;
    let answer = cluster.client(1).post("/api/v1/import/prometheus", &[], String::from_iter((0..2400).map(new_label_names))).await?;
    expect_series_memory_kept(cluster, &answer.text()).await
}

#[tokio::test]
async fn a_write_whose_lookups_get_no_answer_keeps_to_the_memory_for_series_of_other_nodes() -> TestResult {
    let patient = ["--raft-quorum-wait", "1m", "--ingest-timeout", "1m"];
    let flags = ["--cluster-replication-factor", "1", "--ingest-series-bytes-max", "8MiB"];
    let cluster = Cluster::start_with(TERN, 3, &[&patient[..], &flags].concat()).await?;
    let client = Client::with_timeout(&cluster.node(1)?.http.address(), Duration::from_secs(300));
    let signal_others = |signal| [2, 3].into_iter().try_for_each(|node| cluster.signal(node, signal));
    signal_others(Signal::Pause)?;
    let writing = client.post("/api/v1/import/prometheus", &[], String::from_iter((0..2400).map(new_label_names)));
    let encoded = || async {
        let page = client.get("/metrics", &[]).await.map_err(|error| error.to_string())?;
        page.text().contains("tern_ingest_route_seconds_count 2").then_some(()).ok_or_else(String::new)
    };
    let resuming = async {
        wait::until("the lookups to time out", LIMIT, encoded).await?;
        signal_others(Signal::Resume)
    };
    let (answer, resumed) = tokio::join!(writing, resuming);
    resumed?;
    expect_series_memory_kept(cluster, &answer?.text()).await
}

async fn expect_series_memory_kept(cluster: Cluster, answer: &str) -> TestResult {
    assert!(answer.contains("series_bytes_max"), "{answer}");
    for node in [2, 3] {
        let page = cluster.client(node).get("/metrics", &[]).await?.text();
        let sizes = page.lines().filter(|line| line.starts_with("tern_storage_index_bytes{")).filter_map(|line| line.rsplit(' ').next());
        let bytes = sizes.map(str::parse::<usize>).sum::<Result<usize, _>>()?;
        assert!((8 << 20..24 << 20).contains(&bytes), "node {node} has {bytes} bytes");
    }
    cluster.finish()
}

#[tokio::test]
async fn patterns_fill_their_search_caches_only_if_there_is_memory() -> TestResult {
    let patterns = String::from_iter((0..800).map(|number| format!(",z!~'[ab]*a[ab]{{40}}c{number}'")));
    ask_with_large_form(format!("match[]={{__name__='m'{patterns}}}").into_bytes(), 200).await
}

/// Posts `form` so many times at once. The node may answer or refuse, but must stay within its limit.
async fn ask_at_once(cluster: Cluster, times: usize, path: &str, form: &str) -> TestResult {
    let client = Client::with_timeout(&cluster.node(1)?.http.address(), Duration::from_secs(300));
    let headers = [("content-type", "application/x-www-form-urlencoded")];
    let answers = try_join_all((0..times).map(|_| client.post(path, &headers, form.to_owned()))).await?;
    finish(cluster)?;
    assert!(answers.iter().any(|answer| answer.status == 503 && answer.text().contains("memory_limit")), "{:.200}", answers[0].text());
    Ok(())
}

async fn write_histograms(cluster: &Cluster, second: i64) -> TestResult {
    for (name, length) in [("small", 1), ("usual", 160)] {
        let histogram = Histogram {
            count: Some(Count::Integer(length.into())),
            positive_spans: vec![BucketSpan { offset: 0, length }],
            positive_deltas: (0..length).map(|bucket| i64::from(bucket == 0)).collect(),
            timestamp: second * 1000,
            ..Histogram::default()
        };
        expect_status(
            &cluster.client(1).remote_write(RemoteWriteVersion::V1, request_v1(name, length.into(), vec![histogram])).await?,
            204,
        );
    }
    Ok(())
}

/// Posts so many groups with `rule`, and waits until each was evaluated, with or without an error.
async fn evaluate_groups(cluster: Cluster, count: usize, rule: serde_json::Value) -> TestResult {
    let client = cluster.client(1);
    for number in 0..count {
        let group = json!({"name": format!("g{number}"), "interval": "1s", "rules": [rule]});
        expect_status(&client.post("/config/v1/rules/n", &[("content-type", "application/yaml")], group.to_string()).await?, 202);
    }
    let evaluated = || async {
        let rules = client.get("/api/v1/rules", &[]).await.map_err(|error| error.to_string())?;
        (rules.status == 200 && !rules.text().contains(r#""health":"unknown""#)).then_some(()).ok_or_else(String::new)
    };
    wait::until("all groups to be evaluated", 4 * LIMIT, evaluated).await?;
    finish(cluster)
}

#[tokio::test]
async fn rules_copy_histograms_for_all_steps_only_if_there_is_memory() -> TestResult {
    let (cluster, second) = (limited_node(&["--rules-concurrency", "4"]).await?, now_ms() / 1000 - 280);
    write_histograms(&cluster, second).await?;
    let expr = format!("count_over_time(sum(small or usual)[160s:1ms] @ {})", second + 200);
    evaluate_groups(cluster, 8, json!({"record": "r", "expr": expr})).await
}

#[tokio::test]
async fn few_templates_compile_a_large_pattern_at_once() -> TestResult {
    let template = format!("{{{{ match `{}` `a` }}}}", ".".repeat(98_000));
    let rule = json!({"alert": "A", "expr": "vector(1)", "annotations": {"a": template}});
    evaluate_groups(limited_node(&["--rules-concurrency", "4", "--rules-memory-bytes", "256MiB"]).await?, 60, rule).await
}

#[tokio::test]
async fn a_histogram_is_copied_for_all_steps_only_if_there_is_memory() -> TestResult {
    for operation in ["sum(small or usual)", "(-usual)"] {
        let (cluster, second) = (limited_node(&["--query-concurrency", "8"]).await?, now_ms() / 1000 - 280);
        write_histograms(&cluster, second).await?;
        let query = |range| format!("count_over_time({operation}[{range}:1ms] @ {})", second + 200);
        assert_eq!(cluster.client(1).number(&query("11s"), scraping::now()).await?, Some(11_000.0));
        let few_copies = format!("count_over_time(count_over_time(usual[5m])[160s:1ms] @ {})", second + 200);
        assert_eq!(cluster.client(1).number(&few_copies, scraping::now()).await?, Some(160_000.0));
        ask_at_once(cluster, 8, "/api/v1/query", &format!("query={}", query("160s"))).await?;
    }
    Ok(())
}

#[tokio::test]
async fn stalled_uploads_of_many_addresses_leave_room_for_a_small_write() -> TestResult {
    let (cluster, mut stalled) = (limited_node(&["--ingest-bytes-in-flight-max", "1GiB"]).await?, Vec::new());
    let begun = format!("POST /write HTTP/1.1\r\nhost: localhost\r\ncontent-length: 30000000\r\n\r\n{}", "a".repeat(3_200_000));
    for number in 1..=400 {
        let socket = tokio::net::TcpSocket::new_v4()?;
        socket.bind((std::net::Ipv4Addr::from_bits(0x7f01_0000 + number), 0).into())?;
        let mut connection = socket.connect(cluster.node(1)?.http.address().parse()?).await?;
        // A refused upload may be reset.
        _ = connection.write_all(begun.as_bytes()).await;
        stalled.push(connection);
        expect_status(&cluster.client(1).post("/api/v1/import/prometheus", &[], "m 1\n").await?, 204);
    }
    finish(cluster)
}

#[tokio::test]
async fn label_values_of_other_nodes_are_fetched_only_if_there_is_memory() -> TestResult {
    let flags = ["--memory-limit", "768MiB", "--cluster-replication-factor", "1", "--query-concurrency", "16"];
    let cluster = Cluster::start_with(TERN, 3, &flags).await?;
    let (client, padding) = (cluster.client(1), "x".repeat(16_000));
    for part in 0..12 {
        let lines = String::from_iter((0..500).map(|series| format!("m{{v=\"{part} {series} {padding}\"}} 1\n")));
        expect_status(&client.post("/api/v1/import/prometheus", &[], lines).await?, 204);
    }
    let some = || async {
        let answer = client.get("/api/v1/label/v/values", &[("limit", "1600")]).await.map_err(|error| error.to_string())?;
        answer.data().map_err(|error| error.to_string())
    };
    let some = wait::until("the memory of the writes to be free", LIMIT, some).await?;
    assert_eq!(some.as_array().map(Vec::len), Some(1600), "26 MB from each node");
    let (unread, url) = (http_builder().no_gzip().build()?, cluster.node(1)?.http.address());
    let answers = try_join_all((0..16).map(|_| unread.get(format!("http://{url}/api/v1/label/v/values")).send())).await?;
    assert!(answers.iter().all(|answer| [200, 503].contains(&answer.status().as_u16())));
    finish(cluster)
}

#[tokio::test]
async fn templates_search_with_many_groups_only_if_there_is_memory() -> TestResult {
    let template = format!("{{{{ reReplaceAll `{}` `` `{}` }}}}", "(a?)".repeat(400), "a".repeat(400));
    let rule = json!({"alert": "A", "expr": "vector(1)", "annotations": {"a": template}});
    evaluate_groups(limited_node(&["--rules-concurrency", "8"]).await?, 120, rule).await
}

#[tokio::test]
async fn large_frames_of_other_nodes_are_received_only_if_there_is_memory() -> TestResult {
    let flags = ["--memory-limit", "768MiB", "--cluster-replication-factor", "1", "--query-concurrency", "6"];
    let (cluster, second) = (Cluster::start_with(TERN, 5, &flags).await?, now_ms() / 1000 - 280);
    let positive_counts = Vec::from_iter((2..342).map(|bucket| f64::from(bucket).ln()));
    let (count, positive_spans) = (Some(Count::Float(positive_counts.iter().sum())), vec![BucketSpan { offset: 0, length: 340 }]);
    let histogram = Histogram { count, positive_spans, positive_counts, timestamp: second * 1000, ..Histogram::default() };
    for instance in 0..30 {
        expect_status(
            &cluster.client(1).remote_write(RemoteWriteVersion::V1, request_v1("h", instance, vec![histogram.clone()])).await?,
            204,
        );
    }
    let form = format!("query=absent(last_over_time(h[5m]))&start={second}&end={}&step=0.02", second + 219);
    ask_at_once(cluster, 6, "/api/v1/query_range", &form).await
}

#[tokio::test]
async fn a_storm_of_alerts_is_refused_before_new_series_are() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--memory-limit", "512MiB"]).await?;
    let (client, text) = (cluster.client(1), "x".repeat(50_000));
    let mut statuses = Vec::new();
    for batch in 0..16 {
        let alerts =
            Vec::from_iter((0..50).map(|number| json!({"labels": {"n": format!("{batch} {number}")}, "annotations": {"a": text}})));
        statuses.push(client.post("/api/v2/alerts", &[("content-type", "application/json")], json!(alerts).to_string()).await?.status);
    }
    assert_eq!(statuses, [[200; 13].as_slice(), &[400; 3]].concat(), "32 MiB fit");
    expect_status(&client.post("/api/v1/import/prometheus", &[], "m 1\n").await?, 204);
    cluster.finish()
}
