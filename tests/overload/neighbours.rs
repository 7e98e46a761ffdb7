//! A light client is served beside heavy ones, also where a node needs another node's replica.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context;
use futures::future::try_join_all;
use http_body_util::BodyExt;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tern_jepsen::client::http_builder;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::process::Signal;
use tern_jepsen::wait;
use tokio::io::AsyncWriteExt;

use crate::rules::LIMIT;
use crate::scraping::{self, Configuration, Target};
use crate::support::*;

const ONE_REPLICA: [&str; 2] = ["--cluster-replication-factor", "1"];

/// The client at 127.0.0.`host`.
pub fn client_at(host: u8) -> anyhow::Result<reqwest::Client> {
    Ok(http_builder().local_address(std::net::IpAddr::from([127, 0, 0, host])).build()?)
}

pub fn series(metric: &str, count: usize, label_bytes: usize) -> String {
    (0..count).map(|number| format!("{metric}{{l=\"{number:0label_bytes$}\"}} 1\n")).collect()
}

#[tokio::test]
async fn a_change_overtakes_the_large_ones_of_another_client() -> TestResult {
    let cluster = three_nodes().await?;
    let (address, heavy, light) = (cluster.node(1)?.http.address(), client_at(2)?, client_at(3)?);
    let dashboards = ("api/v1/saved/dashboard", json!("x".repeat(500_000)).to_string(), "{}".to_owned());
    for (path, large, small) in [dashboards, ("metrics/job", series("m", 100, 2000), series("m", 40, 2000))] {
        let put = async |client: &reqwest::Client, name: usize, body: &str| {
            client.put(format!("http://{address}/{path}/{name}")).body(body.to_owned()).send().await?.error_for_status()
        };
        let (done, progress) = (AtomicUsize::new(0), tokio::sync::Semaphore::new(0));
        let backlog = (1..=40).map(async |name| {
            put(&heavy, name, &large).await?;
            progress.add_permits(1);
            anyhow::Ok(done.fetch_add(1, Ordering::Relaxed))
        });
        let overtaking = async {
            let _under_way = progress.acquire_many(8).await?;
            let before = done.load(Ordering::Relaxed);
            put(&light, 0, &small).await?;
            Ok(done.load(Ordering::Relaxed) - before)
        };
        let (_, ahead) = tokio::try_join!(try_join_all(backlog), overtaking)?;
        assert!(ahead < 14, "{path}: it waited for {ahead} large changes");
    }
    cluster.finish()
}

#[tokio::test]
async fn a_small_push_overtakes_those_of_many_clients_to_a_large_group() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--ingest-timeout", "5m"]).await?;
    let address = cluster.node(1)?.http.address();
    let post = async |client: &reqwest::Client, job: &str, body: String| {
        client.post(format!("http://{address}/metrics/job/{job}")).body(body).send().await?.error_for_status()
    };
    let (light, heavy) = (client_at(1)?, (2..102).map(client_at).collect::<anyhow::Result<Vec<_>>>()?);
    post(&light, "large", series("m", 5000, 50)).await?;
    let (done, progress) = (AtomicUsize::new(0), tokio::sync::Semaphore::new(0));
    let backlog = heavy.iter().map(async |client| {
        post(client, "large", series("other", 1, 1)).await?;
        progress.add_permits(1);
        anyhow::Ok(done.fetch_add(1, Ordering::Relaxed))
    });
    let overtaking = async {
        let _under_way = progress.acquire_many(5).await?;
        post(&light, "small", series("m", 1, 1)).await?;
        Ok(done.load(Ordering::Relaxed))
    };
    let (_, ahead) = tokio::try_join!(try_join_all(backlog), overtaking)?;
    assert!(ahead < 50, "it waited for {ahead} pushes");
    cluster.finish()
}

#[tokio::test]
async fn targets_that_are_down_share_their_writes() -> TestResult {
    let configuration = Configuration::new(&json!({"scrape_configs": [job("down", "1s", "127.0.0.1:1", 1000)]}).to_string())?;
    let cluster = scraping::cluster(1, &configuration.path()).await?;
    let client = cluster.client(1);
    let count = || async {
        let scrapes = client.number("sum(count_over_time(up[1h]))", now_ms() as f64 / 1000.0).await.map_err(|error| error.to_string())?;
        scrapes.filter(|scrapes| *scrapes >= 4000.0).ok_or(format!("{scrapes:?}"))
    };
    let scrapes = wait::until("four scrapes of each target", LIMIT, count).await?;
    let page = client.get("/metrics", &[]).await?.text();
    let writes: f64 = page.lines().find_map(|line| line.strip_prefix("tern_ingest_requests_total ")).unwrap_or_default().parse()?;
    assert!(writes < scrapes / 2.0, "{writes} writes for {scrapes} scrapes");
    cluster.finish()
}

#[tokio::test]
async fn large_metadata_that_keeps_changing_is_not_written_with_every_scrape() -> TestResult {
    let page = |scrape: u64, _: &str| scraping::text(&String::from_iter((0..8000).map(|n| format!("# HELP m{n} {scrape:0500}\nm{n} 1\n"))));
    let target = Target::start(page).await?;
    let configuration = Configuration::new(&json!({"scrape_configs": [job("changing", "2s", &target.address, 1)]}).to_string())?;
    let cluster = scraping::cluster(1, &configuration.path()).await?;
    let client = cluster.client(1);
    let help_after = async |scrapes: f64| {
        let count = || async {
            let count = client.number("count_over_time(m0[1h])", scraping::now()).await.map_err(|error| error.to_string())?;
            count.filter(|count| *count >= scrapes).ok_or(format!("{count:?}"))
        };
        wait::until("more scrapes", LIMIT, count).await?;
        anyhow::Ok(client.get("/api/v1/metadata", &[("metric", "m0")]).await?.data()?["m0"].clone())
    };
    let first = help_after(2.0).await?;
    assert!(first[0]["help"].is_string(), "{first}");
    assert_eq!(help_after(6.0).await?, first);
    cluster.finish()
}

pub fn job(name: &str, interval: &str, address: &str, count: usize) -> serde_json::Value {
    let targets = Vec::from_iter((0..count).map(|number| json!({"targets": [address], "labels": {"n": number.to_string()}})));
    json!({"job_name": name, "scrape_interval": interval, "static_configs": targets})
}

#[tokio::test]
async fn targets_that_stall_in_their_pages_leave_memory_to_another_job() -> TestResult {
    scrape_beside_stalled_pages(Target::start(|_, _| scraping::text(&series("m", 50, 1000))).await?).await
}

#[tokio::test]
async fn a_large_page_takes_the_memory_of_stalled_ones() -> TestResult {
    scrape_beside_stalled_pages(Target::start(|_, _| scraping::text(&(format!("# {:999}\n", "").repeat(4000) + "m 1\n"))).await?).await
}

async fn scrape_beside_stalled_pages(healthy: Target) -> TestResult {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let jobs = [job("stalling", "5s", &listener.local_addr()?.to_string(), 600), job("healthy", "1s", &healthy.address, 1)];
    let configuration = Configuration::new(&json!({"scrape_configs": jobs}).to_string())?;
    let path = configuration.path().display().to_string();
    let cluster = Cluster::start_with(TERN, 1, &["--prometheus-config", &path, "--scraping-bytes-in-flight-max", "16MiB"]).await?;
    let beginning = format!("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n\r\n{}", "\n".repeat(50_000));
    let mut open = VecDeque::new();
    for _ in 0..1800 {
        let (mut stream, _) = listener.accept().await?;
        if stream.readable().await.is_ok() && stream.write_all(beginning.as_bytes()).await.is_ok() {
            open.push_front(stream);
            open.truncate(600);
        }
    }
    let requests = healthy.requests.load(Ordering::Relaxed);
    drop((healthy, open));
    // The last one may have been under way.
    scraping::expect_now(&cluster.client(1), &format!("max(count_over_time(m[1h])) >= bool {requests} - 1"), Some(1.0)).await?;
    cluster.finish()
}

#[tokio::test]
async fn requests_to_silent_targets_are_limited_and_leave_room_for_another_job() -> TestResult {
    let (silent, healthy) = (Target::start(|_, _| None).await?, Target::start(scraping::good).await?);
    let jobs = [job("silent", "10s", &silent.address, 400), job("healthy", "1s", &healthy.address, 1)];
    let configuration = Configuration::new(&json!({"scrape_configs": jobs}).to_string())?;
    let path = configuration.path().display().to_string();
    let cluster = Cluster::start_with(TERN, 1, &["--prometheus-config", &path, "--scraping-bytes-in-flight-max", "4MiB"]).await?;
    let client = cluster.client(1);
    scraping::expect_now(&client, "sum_over_time(up{job='healthy'}[1h]) >= bool 12", Some(1.0)).await?;
    let targets = scraping::active_targets(&client).await?;
    let refused = Vec::from_iter(targets.iter().filter(|target| target["lastError"].to_string().contains("four times scraping.")));
    assert!(refused.len() > 50 && refused.iter().all(|target| target["scrapePool"] == "silent"), "{}", refused.len());
    cluster.finish()
}

#[tokio::test]
async fn a_job_that_drops_some_connections_moves_no_targets() -> TestResult {
    static IS_FLAKY: AtomicBool = AtomicBool::new(false);
    let drops = |_, _: &str| if IS_FLAKY.load(Ordering::Relaxed) && rand::random() { Some(String::new()) } else { scraping::text("") };
    let (flaky, healthy) = (Target::start(drops).await?, Target::start(scraping::good).await?);
    let jobs = [job("flaky", "500ms", &flaky.address, 90), job("healthy", "2s", &healthy.address, 90)];
    let configuration = Configuration::new(&json!({"scrape_configs": jobs}).to_string())?;
    let cluster = scraping::cluster(3, &configuration.path()).await?;
    let owners = scraping::wait_three_scrapers(&cluster).await?;
    wait::pace(Duration::from_secs(4)).await;
    IS_FLAKY.store(true, Ordering::Relaxed);
    for _ in 0..15 {
        wait::pace(Duration::from_secs(1)).await;
        let targets = scraping::active_targets(&cluster.client(1)).await?;
        assert_eq!(Vec::from_iter(targets.iter().filter_map(|target| target["scraper"].as_u64())), owners);
    }
    cluster.finish()
}

/// The slow queries would run for an hour, and hold all slots on both nodes.
#[tokio::test]
async fn a_small_query_is_served_while_slow_ones_fill_the_other_node_too() -> TestResult {
    let cluster = Cluster::start_with(TERN, 2, &[ONE_REPLICA, ["--query-concurrency", "1"], ["--query-timeout", "1h"]].concat()).await?;
    let client = cluster.client(1);
    expect_status(&client.post("/api/v1/import/prometheus", &[], series("small", 50, 1)).await?, 204);
    let selector = super::reads::write_series_of_slow_selector(&client).await?;
    let url = format!("http://{}/api/v1/query", cluster.node(1)?.http.address());
    let slow =
        [2, 3].map(async |host| anyhow::Ok(client_at(host)?.get(&url).query(&[("query", format!("sum({selector})"))]).send().await?));
    let small = async {
        wait::pace(Duration::from_secs(3)).await;
        client.number("sum(small)", now_ms() as f64 / 1000.0).await
    };
    tokio::select! {
        ended = try_join_all(slow) => anyhow::bail!("the slow queries have ended: {ended:?}"),
        sum = small => assert_eq!(sum?, Some(50.0)),
    }
    cluster.finish()
}

#[tokio::test]
async fn a_lookup_that_fails_does_not_lift_the_memory_limit_of_series() -> TestResult {
    let cluster = Cluster::start_with(TERN, 3, &[ONE_REPLICA, ["--ingest-series-bytes-max", "256KiB"]].concat()).await?;
    let client = cluster.client(1);
    let import = |lines| client.post("/api/v1/import/prometheus", &[], lines);
    import(series("filling", 900, 1000)).await?;
    import(series("filling", 900, 1001)).await?;
    expect_status(&import(series("new", 50, 1)).await?, 400);
    cluster.signal(2, Signal::Pause)?;
    let answer = import(series("new", 50, 1)).await?;
    cluster.signal(2, Signal::Resume)?;
    assert!(answer.status == 503 && answer.text().contains("ingest.series_bytes_max"), "{} {}", answer.status, answer.text());
    cluster.finish()
}

#[tokio::test]
async fn samples_are_forwarded_while_a_store_does_not_answer_for_metadata() -> TestResult {
    static IS_HANGING: AtomicBool = AtomicBool::new(false);
    static LATER_REQUESTS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(0);
    let store = hyper::service::service_fn(|request: hyper::Request<hyper::body::Incoming>| async move {
        let body = request.into_body().collect().await?.to_bytes();
        if String::from_utf8_lossy(&body).contains("Explained") {
            IS_HANGING.store(true, Ordering::SeqCst);
            std::future::pending::<()>().await;
        }
        LATER_REQUESTS.add_permits(usize::from(IS_HANGING.load(Ordering::SeqCst)));
        hyper::Result::Ok(hyper::Response::new(String::new()))
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/", listener.local_addr()?);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), store));
        }
    });
    let target = Target::start(|_, _| scraping::text("# HELP m Explained\n# TYPE m gauge\nm 1\n")).await?;
    let remote_write = json!([{"url": url, "remote_timeout": "1h", "metadata_config": {"send_interval": "1s"}}]);
    let jobs = [job("a", "1s", &target.address, 1)];
    let configuration = Configuration::new(&json!({"scrape_configs": jobs, "remote_write": remote_write}).to_string())?;
    let path = configuration.path().display().to_string();
    let cluster = Cluster::start_with(TERN, 1, &["--prometheus-config", &path, "--cluster-shards-per-node", "1"]).await?;
    let _requests = tokio::time::timeout(LIMIT, LATER_REQUESTS.acquire_many(3)).await??;
    cluster.finish()
}

#[tokio::test]
async fn a_client_without_a_slot_gets_one_from_a_client_with_two() -> TestResult {
    ask_while_all_slots_are_held("application/json").await?;
    ask_while_all_slots_are_held("application/x-ndjson").await
}

/// Each of two addresses keeps its only slot for an hour, and the small query's first attempt waits at the read barrier.
#[tokio::test]
async fn a_small_query_whose_attempt_meets_a_stall_gets_another() -> TestResult {
    let cluster = Cluster::start_with(TERN, 3, &["--query-concurrency", "1", "--query-timeout", "1h"]).await?;
    let url = format!("http://{}/api/v1/query", cluster.node(1)?.http.address());
    let ask = async |host, query: &str| anyhow::Ok(client_at(host)?.post(&url).form(&[("query", query)]).send().await?.text().await?);
    let slow = [2, 3].map(|host| ask(host, "sum_over_time(stddev_over_time(sin(vector(time()))[4d:1s])[4d:1s])"));
    let signal = |signal| [2, 3].into_iter().try_for_each(|node| cluster.signal(node, signal));
    let small = async {
        wait::pace(Duration::from_secs(3)).await;
        signal(Signal::Pause)?;
        let resuming = async {
            wait::pace(Duration::from_millis(300)).await;
            signal(Signal::Resume)
        };
        Ok::<_, anyhow::Error>(tokio::try_join!(ask(4, "absent(m)"), resuming)?.0)
    };
    tokio::select! {
        ended = try_join_all(slow) => anyhow::bail!("the slow queries have ended: {ended:?}"),
        text = tokio::time::timeout(LIMIT, small) => assert!(text??.contains("success")),
    }
    cluster.finish()
}

/// The slow queries would run for an hour. The small one is too long for an attempt.
async fn ask_while_all_slots_are_held(accept: &str) -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--query-concurrency", "2", "--query-timeout", "1h"]).await?;
    let selector = super::reads::write_series_of_slow_selector(&cluster.client(1)).await?;
    let url = format!("http://{}/api/v1/query", cluster.node(1)?.http.address());
    let ask = async |host, after_seconds, query: String| {
        wait::pace(Duration::from_secs(after_seconds)).await;
        anyhow::Ok(
            client_at(host)?.post(&url).header("accept", accept).form(&[("query", query)]).send().await?.error_for_status()?.text().await?,
        )
    };
    let slow = [(2, 0), (2, 0), (3, 3)].map(|(host, after)| ask(host, after, format!("sum({selector})")));
    tokio::select! {
        ended = try_join_all(slow) => anyhow::bail!("the slow queries have ended: {ended:?}"),
        text = tokio::time::timeout(LIMIT, ask(4, 6, format!("1{}", " ".repeat(33 << 10)))) => assert!(text??.contains("scalar")),
    }
    cluster.finish()
}

/// Strace shows the name of the thread that connects.
#[tokio::test]
async fn a_target_is_checked_for_another_node_on_the_threads_of_scrapes() -> TestResult {
    let silent = Target::start(|_, _| None).await?;
    let job = json!({"job_name": "j", "scrape_interval": "2s", "static_configs": [{"targets": [silent.address]}]});
    let configuration = Configuration::new(&json!({"scrape_configs": [job]}).to_string())?;
    let (cluster, trace) = (scraping::cluster(3, &configuration.path()).await?, tempfile::NamedTempFile::new()?);
    let mut strace = tokio::process::Command::new("strace");
    strace.args(["-f", "-qq", "--decode-pids=comm", "-e", "trace=connect", "-o"]).arg(trace.path());
    strace.args(cluster.process_ids().iter().map(|process| format!("--attach={process}")));
    let strace = strace.kill_on_drop(true).spawn().context("start strace")?;
    let port = format!("htons({})", silent.address.rsplit(':').next().unwrap_or_default());
    let threads = wait::until("three scrapes, each with the checks of two nodes", LIMIT, || async {
        let lines = std::fs::read_to_string(trace.path()).map_err(|error| error.to_string())?;
        let threads = lines.lines().filter(|line| line.contains(&port)).filter_map(|line| Some(line.split_once(' ')?.0.to_owned()));
        let threads = Vec::from_iter(threads);
        if threads.len() >= 9 { Ok(threads) } else { Err(format!("{threads:?}")) }
    })
    .await?;
    assert!(threads.iter().any(|thread| *thread != threads[0]), "only the owner connects: {threads:?}");
    assert!(threads.iter().all(|thread| thread.ends_with("<tern-scrape>")), "{threads:?}");
    drop(strace);
    cluster.finish()
}
