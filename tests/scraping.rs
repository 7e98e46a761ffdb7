//! Scraping, from Prometheus' configuration file to samples: test targets, distributed over three nodes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tern_jepsen::client::Client;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::support::*;

/// Publishing, discovery and the first scrapes, on a busy machine.
pub const BEGIN_LIMIT: Duration = Duration::from_secs(40);

/// What a target answers to its request with this number, whose head is given: the whole response, or nothing.
type Behaviour = fn(u64, &str) -> Option<String>;

/// A small HTTP server.
pub struct Target {
    pub address: String,
    pub requests: Arc<AtomicU64>,
    serving: tokio::task::JoinHandle<()>,
}

impl Target {
    pub async fn start(behaviour: Behaviour) -> anyhow::Result<Target> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, requests) = (listener.local_addr()?.to_string(), Arc::new(AtomicU64::new(0)));
        let counted = Arc::clone(&requests);
        let serving = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(answer(stream, behaviour, Arc::clone(&counted)));
            }
        });
        Ok(Target { address, requests, serving })
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn answer(mut stream: TcpStream, behaviour: Behaviour, requests: Arc<AtomicU64>) {
    let mut head = Vec::new();
    let mut piece = [0; 4096];
    while !head.ends_with(b"\r\n\r\n") {
        match stream.read(&mut piece).await {
            Ok(length) if length > 0 => head.extend_from_slice(&piece[..length]),
            _ => return,
        }
    }
    let head = String::from_utf8_lossy(&head).to_lowercase();
    match behaviour(requests.fetch_add(1, Ordering::Relaxed), &head) {
        Some(response) => drop(stream.write_all(response.as_bytes()).await),
        // Longer than any timeout here.
        None => wait::pace(Duration::from_secs(30)).await,
    }
}

pub fn response(status: &str, content_type: &str, body: &str) -> Option<String> {
    let length = body.len();
    Some(format!("HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"))
}

pub fn text(body: &str) -> Option<String> {
    response("200 OK", "text/plain; version=0.0.4", body)
}

/// Counts its scrapes; every third one lacks a series.
pub fn good(number: u64, _: &str) -> Option<String> {
    let sometimes = if number % 3 == 2 { "" } else { "sometimes 1\n" };
    text(&format!("# TYPE scrapes counter\nscrapes{{path=\"C:\\dir\"}} {number}\n{sometimes}up 7\n"))
}

fn openmetrics(_: u64, head: &str) -> Option<String> {
    assert!(head.contains("accept: application/openmetrics-text;version=1.0.0"), "{head}");
    response("200 OK", "application/openmetrics-text; version=1.0.0", "# TYPE om counter\n# HELP om Things.\nom_total 3\n# EOF\n")
}

/// RFC 7617's example.
fn guarded(_: u64, head: &str) -> Option<String> {
    let is_known = head.contains("authorization: basic qwxhzgrpbjpvcgvuihnlc2ftzq==");
    if is_known { text("guarded 1\n") } else { response("401 Unauthorized", "text/plain", "who?") }
}

fn broken(_: u64, _: &str) -> Option<String> {
    response("500 Internal Server Error", "text/plain", "no")
}

fn slow(_: u64, _: &str) -> Option<String> {
    None
}

fn page(_: u64, _: &str) -> Option<String> {
    response("200 OK", "text/html", "plain 1\n")
}

/// Answers well until its fifth scrape.
fn failing(number: u64, _: &str) -> Option<String> {
    if number < 5 { text("alive 1\n") } else { broken(number, "") }
}

pub fn now() -> f64 {
    now_ms() as f64 / 1000.0
}

/// A configuration file in a folder of its own.
pub struct Configuration {
    folder: tempfile::TempDir,
}

impl Configuration {
    pub fn new(text: &str) -> anyhow::Result<Configuration> {
        let configuration = Configuration { folder: tempfile::tempdir()? };
        configuration.write("prometheus.yml", text)?;
        Ok(configuration)
    }

    pub fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        // Replaced at once: nobody must read half of it.
        let new = self.folder.path().join("new");
        std::fs::write(&new, text)?;
        Ok(std::fs::rename(&new, self.folder.path().join(name))?)
    }

    pub fn path(&self) -> PathBuf {
        self.folder.path().join("prometheus.yml")
    }
}

pub async fn cluster(size: u64, configuration: &Path) -> anyhow::Result<Cluster> {
    let path = configuration.to_str().context("a path as text")?;
    Cluster::start_with(TERN, size, &["--prometheus-config", path, "--web-lifecycle", "true"]).await
}

/// Waits until a query has this answer now.
pub async fn expect_now(client: &Client, query: &str, expected: Option<f64>) -> TestResult {
    let what = format!("{query} to be {expected:?}");
    wait::until(&what, BEGIN_LIMIT, || async {
        match client.number(query, now()).await {
            Ok(found) if found == expected => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await?;
    Ok(())
}

pub async fn active_targets(client: &Client) -> anyhow::Result<Vec<Value>> {
    let data = client.get("/api/v1/targets", &[]).await?.data()?;
    Ok(data["activeTargets"].as_array().context("a list of targets")?.clone())
}

/// Waits until three nodes have targets, and returns the node of each target.
pub async fn wait_three_scrapers(cluster: &Cluster) -> anyhow::Result<Vec<u64>> {
    let owners = wait::until("three nodes that scrape", BEGIN_LIMIT, || async {
        let active = active_targets(&cluster.client(1)).await.map_err(|error| error.to_string())?;
        let owners: Vec<u64> = active.iter().filter_map(|target| target["scraper"].as_u64()).collect();
        let distinct: BTreeSet<u64> = owners.iter().copied().collect();
        if distinct.len() == 3 { Ok(owners) } else { Err(format!("{owners:?}")) }
    });
    Ok(owners.await?)
}

#[tokio::test]
async fn every_kind_of_target_fares_as_in_prometheus() -> TestResult {
    let behaviours: [(&str, Behaviour, &str); 7] = [
        ("good", good, ""),
        ("openmetrics", openmetrics, ""),
        ("guarded", guarded, "basic_auth: {username: Aladdin, password: open sesame}"),
        ("broken", broken, ""),
        ("slow", slow, "scrape_timeout: 300ms"),
        ("page", page, ""),
        ("fallback", page, "fallback_scrape_protocol: PrometheusText0.0.4"),
    ];
    let (mut text, mut targets) = ("global: {scrape_interval: 1s}\nscrape_configs:\n".to_string(), Vec::new());
    for (job, behaviour, more) in behaviours {
        let target = Target::start(behaviour).await?;
        text.push_str(&format!("- job_name: {job}\n  static_configs: [{{targets: ['{}']}}]\n  {more}\n", target.address));
        targets.push(target);
    }
    // A node that started late gets targets after five seconds, and their health is then unknown again. So these come after that.
    let many: Vec<String> = (0..48).map(|number| format!("{{targets: ['127.0.0.1:1'], labels: {{id: '{number}'}}}}")).collect();
    let configuration = Configuration::new(&format!("scrape_configs: [{{job_name: many, static_configs: [{}]}}]", many.join(", ")))?;
    let cluster = cluster(3, &configuration.path()).await?;
    wait_three_scrapers(&cluster).await?;
    configuration.write("prometheus.yml", &text)?;
    let client = cluster.client(2);
    expect_status(&client.post("/-/reload", &[], "").await?, 200);
    for (job, is_up) in
        [("good", 1.0), ("openmetrics", 1.0), ("guarded", 1.0), ("fallback", 1.0), ("broken", 0.0), ("slow", 0.0), ("page", 0.0)]
    {
        expect_now(&client, &format!("up{{job=\"{job}\"}}"), Some(is_up)).await?;
    }
    expect_now(&client, "om_total{job=\"openmetrics\"}", Some(3.0)).await?;
    expect_now(&client, "exported_up{job=\"good\"}", Some(7.0)).await?;
    expect_now(&client, "count(scrapes{path=\"C:\\\\dir\"})", Some(1.0)).await?;
    expect_now(&client, "scrape_samples_scraped{job=\"broken\"}", Some(0.0)).await?;

    for (number, client) in cluster.clients() {
        let active = active_targets(&client).await?;
        ensure!(active.len() == targets.len(), "node {number} knows {} targets", active.len());
        for target in &active {
            let (job, health) = (target["labels"]["job"].as_str().unwrap_or_default(), &target["health"]);
            let expected = if matches!(job, "broken" | "slow" | "page") { "down" } else { "up" };
            ensure!(health == expected, "node {number}: {target:#}");
        }
        let page = active.iter().find(|target| target["scrapePool"] == "page").context("the page")?;
        ensure!(page["lastError"].as_str().is_some_and(|error| error.contains("fallback_scrape_protocol")), "{page:#}");
        let pools = client.get("/api/v1/scrape_pools", &[]).await?.data()?;
        ensure!(pools["scrapePools"].as_array().is_some_and(|pools| pools.len() == 7 && pools[0] == "broken"), "{pools}");
        let shown = client.get("/api/v1/scrape_pools/config", &[("scrapePool", "guarded")]).await?.data()?;
        ensure!(shown["yaml"].as_str().is_some_and(|yaml| yaml.contains("<secret>") && !yaml.contains("sesame")), "{shown}");
        let metadata = client.get("/api/v1/targets/metadata", &[("match_target", "{job=\"openmetrics\"}")]).await?.data()?;
        ensure!(metadata[0]["metric"] == "om" && metadata[0]["help"] == "Things." && metadata[0]["type"] == "counter", "{metadata}");
    }
    let unknown_state = cluster.client(1).get("/api/v1/targets", &[("state", "other")]).await?.data()?;
    assert_eq!(unknown_state["droppedTargetCounts"], serde_json::json!({}));
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn targets_of_a_dead_node_go_on() -> TestResult {
    let mut targets = Vec::new();
    // Their ports, and so their owners, are random. With 12 targets, one run in 43 has a node without any; with 48, one in 10^8.
    for _ in 0..48 {
        targets.push(Target::start(|number, _| text(&format!("requests {number}\n"))).await?);
    }
    let addresses: Vec<String> = targets.iter().map(|target| format!("'{}'", target.address)).collect();
    let text =
        format!("scrape_configs: [{{job_name: many, scrape_interval: 2s, static_configs: [{{targets: [{}]}}]}}]", addresses.join(", "));
    let configuration = Configuration::new(&text)?;
    let mut cluster = cluster(3, &configuration.path()).await?;
    expect_now(&cluster.client(1), "count(up{job=\"many\"} == 1)", Some(48.0)).await?;
    // All three have joined in before one of them goes.
    let owners = wait_three_scrapers(&cluster).await?;
    let began = now();
    wait::pace(Duration::from_secs(3)).await;
    let killed = now();
    cluster.kill(3)?;
    let moved = owners.iter().filter(|owner| **owner == 3).count();
    ensure!(moved > 0, "node 3 scraped nothing: {owners:?}");
    // 1.5 s of silence, the list, the next planned moment; the rest is for a busy machine.
    let query = format!("count(timestamp(up{{job=\"many\"}}) > {killed})");
    let client = cluster.client(1);
    wait::until("all targets to go on", Duration::from_secs(20), || async {
        match client.number(&query, now()).await {
            Ok(Some(48.0)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await?;
    println!("{moved} targets went on {:.1} s after the node was killed", now() - killed);
    wait::pace(Duration::from_secs(3)).await;
    // No false news: nobody wrote that a target is down, and no marker cuts a series.
    let end = now();
    let range = (end - began).ceil() as u64;
    ensure!(client.number(&format!("min(min_over_time(up{{job=\"many\"}}[{range}s]))"), end).await? == Some(1.0), "a false up 0");
    ensure!(client.number("count(requests)", end).await? == Some(48.0), "a false stale marker");
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn series_end_when_prometheus_ends_them() -> TestResult {
    let (steady, failing, leaving) = (Target::start(good).await?, Target::start(failing).await?, Target::start(good).await?);
    let text = format!(
        "global: {{scrape_interval: 1s}}\nscrape_configs:\n- job_name: static\n  static_configs: [{{targets: ['{}', '{}']}}]\n\
         - job_name: files\n  file_sd_configs: [{{files: [targets*.json]}}]\n",
        steady.address, failing.address
    );
    let configuration = Configuration::new(&text)?;
    configuration.write("targets.json", &format!("[{{\"targets\": [\"{}\"], \"labels\": {{\"rack\": \"7\"}}}}]", leaving.address))?;
    let cluster = cluster(1, &configuration.path()).await?;
    let client = cluster.client(1);
    expect_now(&client, "up{job=\"files\",rack=\"7\"}", Some(1.0)).await?;
    expect_now(&client, &format!("up{{instance=\"{}\"}}", failing.address), Some(0.0)).await?;
    // Gone at once, and not after five minutes.
    expect_now(&client, "alive", None).await?;
    expect_now(&client, "sometimes{job=\"static\"}", None).await?;
    expect_now(&client, "sometimes{job=\"static\"}", Some(1.0)).await?;

    configuration.write("targets.json", "not a list")?;
    let before = leaving.requests.load(Ordering::Relaxed);
    wait::until("a target that stays when its file is broken", BEGIN_LIMIT, || async {
        let requests = leaving.requests.load(Ordering::Relaxed);
        if requests > before + 5 { Ok(()) } else { Err(format!("{requests} requests")) }
    })
    .await?;
    configuration.write("targets.json", "[]")?;
    expect_now(&client, "up{job=\"files\"}", None).await?;
    expect_now(&client, "count(scrapes{job=\"files\"})", None).await?;
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_new_configuration_holds_for_all_nodes_and_a_wrong_one_for_none() -> TestResult {
    let (one, other) = (Target::start(good).await?, Target::start(good).await?);
    let text = |job: &str, target: &Target| {
        format!("scrape_configs: [{{job_name: {job}, scrape_interval: 1s, static_configs: [{{targets: ['{}']}}]}}]", target.address)
    };
    let configuration = Configuration::new(&text("one", &one))?;
    let cluster = cluster(3, &configuration.path()).await?;
    expect_now(&cluster.client(3), "up{job=\"one\"}", Some(1.0)).await?;

    configuration.write("prometheus.yml", "scrape_configs:\n- job_name: one\n  scrape_intervall: 1s\n")?;
    let refused = cluster.client(1).post("/-/reload", &[], "").await?;
    ensure!(refused.status == 500 && refused.text().contains("prometheus.yml:3"), "{} {}", refused.status, refused.text());
    let metrics = cluster.client(1).get("/metrics", &[]).await?.text();
    ensure!(metrics.contains("\nprometheus_config_last_reload_successful 0\n"), "{metrics:.2000}");
    let info = cluster.client(1).get("/api/v1/status/runtimeinfo", &[]).await?.data()?;
    ensure!(info["reloadConfigSuccess"] == false, "{info}");

    configuration.write("prometheus.yml", &text("other", &other))?;
    let (process, _) = cluster.running(1).context("a running node")?;
    let sent = std::process::Command::new("kill").args(["-HUP", &process.to_string()]).status()?;
    ensure!(sent.success(), "kill -HUP: {sent}");
    for (_, client) in cluster.clients() {
        expect_now(&client, "up{job=\"other\"}", Some(1.0)).await?;
        expect_now(&client, "up{job=\"one\"}", None).await?;
        let pools = client.get("/api/v1/scrape_pools", &[]).await?.data()?;
        ensure!(pools["scrapePools"] == serde_json::json!(["other"]), "{pools}");
    }
    cluster.finish()?;
    Ok(())
}

pub async fn last_error(client: &Client, job: &str) -> anyhow::Result<String> {
    let active = active_targets(client).await?;
    let target = active.iter().find(|target| target["scrapePool"] == job).context("the target")?;
    Ok(target["lastError"].as_str().unwrap_or_default().to_owned())
}

pub fn many_series(_: u64, _: &str) -> Option<String> {
    text(&(0..100_000).map(|number| format!("m{number} 1\n")).collect::<String>())
}

fn many_comments(_: u64, _: &str) -> Option<String> {
    text(&"# nothing\n".repeat(1_000_000))
}

#[tokio::test]
async fn targets_that_do_not_fit_fail_by_themselves() -> TestResult {
    let targets = [
        ("small", Target::start(good).await?),
        ("parsed", Target::start(many_series).await?),
        ("read", Target::start(many_comments).await?),
    ];
    let job = |(job, target): &(&str, Target)| format!("- {{job_name: {job}, static_configs: [{{targets: ['{}']}}]}}\n", target.address);
    let jobs: String = targets.iter().map(job).collect();
    let configuration = Configuration::new(&format!("global: {{scrape_interval: 2s}}\nscrape_configs:\n{jobs}"))?;
    let path = configuration.path();
    let flags = ["--prometheus-config", path.to_str().context("a path as text")?, "--scraping-bytes-in-flight-max", "8MiB"];
    let cluster = Cluster::start_with(TERN, 1, &flags).await?;
    let client = cluster.client(1);
    for job in ["parsed", "read"] {
        expect_now(&client, &format!("up{{job=\"{job}\"}}"), Some(0.0)).await?;
        let error = last_error(&client, job).await?;
        ensure!(error.contains("scraping.bytes_in_flight_max"), "{job}: {error}");
    }
    expect_now(&client, "min_over_time(up{job=\"small\"}[1m])", Some(1.0)).await?;
    expect_now(&client, "m1", None).await?;
    cluster.finish()?;
    Ok(())
}

/// The entry of `/api/v1/status/refused_samples` whose sender ends so.
pub async fn refusal_of(client: &Client, sender: &str, cause: &str) -> anyhow::Result<Value> {
    let what = format!("{cause} of {sender} to be recorded");
    let found = wait::until(&what, BEGIN_LIMIT, || async {
        let answer = client.get("/api/v1/status/refused_samples", &[]).await.map_err(|error| error.to_string())?;
        let data = answer.data().map_err(|error| error.to_string())?;
        let is_wanted = |entry: &&Value| entry["cause"] == cause && entry["sender"].as_str().is_some_and(|own| own.ends_with(sender));
        data["refusals"].as_array().into_iter().flatten().find(is_wanted).cloned().ok_or_else(|| data.to_string())
    });
    Ok(found.await?)
}

#[tokio::test]
async fn samples_that_a_target_loses_are_recorded_under_its_name() -> TestResult {
    let behaviours: [(&str, Behaviour, &str, &str); 8] = [
        ("down", broken, "", ""),
        ("ahead", |_, _| text(&format!("load 3 {}\n", now_ms() + 3_600_000)), "too_far_in_future", "load{"),
        ("old", |_, _| text("ancient 4 1000\n"), "too_old", "ancient{"),
        ("twice", |_, _| text("jobs 1\njobs 2\n"), "duplicate_timestamp", "job=\"twice\"} 2 at "),
        ("stuck", |number, _| text(&format!("stuck {number} {}\n", now_ms() / 3_600_000 * 3_600_000)), "duplicate_timestamp", "stuck{"),
        ("unreadable", |_, _| text("a many\n"), "malformed", "many"),
        ("traced", |number, _| text(&format!("calls 1 # {{a=\"b\"}} 1 {}\n", now() as u64 - 9 * number)), "invalid_exemplar", "calls{"),
        ("healthy", good, "", ""),
    ];
    let (mut jobs, mut targets) = (String::new(), Vec::new());
    for (job, behaviour, ..) in behaviours {
        let target = Target::start(behaviour).await?;
        jobs += &format!("- {{job_name: {job}, scrape_interval: 1s, static_configs: [{{targets: ['{}']}}]}}\n", target.address);
        targets.push(target);
    }
    let configuration = Configuration::new(&format!("scrape_configs:\n{jobs}"))?;
    let cluster = cluster(3, &configuration.path()).await?;
    let client = cluster.client(1);
    for (job, _, cause, example) in behaviours.into_iter().filter(|(_, _, cause, _)| !cause.is_empty()) {
        let entry = refusal_of(&client, &format!("of job {job}"), cause).await?;
        assert!(entry["protocol"] == "scrape" && entry["example"].as_str().is_some_and(|text| text.contains(example)), "{entry}");
    }
    expect_now(&client, "up{job=\"down\"}", Some(0.0)).await?;
    let all = client.get("/api/v1/status/refused_samples", &[]).await?.text();
    assert!(!all.contains("of job down") && !all.contains("of job healthy"), "a target that is down loses nothing: {all}");
    wait::until("lastError to name what targets that are up lose", BEGIN_LIMIT, || async {
        let targets = active_targets(&client).await.map_err(|error| error.to_string())?;
        let warned = targets.iter().filter(|target| target["health"] == "up" && target["lastError"] != "");
        let jobs: BTreeSet<&str> = warned.filter_map(|target| target["scrapePool"].as_str()).collect();
        if jobs == BTreeSet::from(["ahead", "old", "stuck", "traced", "twice"]) { Ok(()) } else { Err(format!("{jobs:?}")) }
    })
    .await?;
    cluster.finish()
}

#[tokio::test]
async fn up_and_alerts_are_written_beyond_the_limit_on_series() -> TestResult {
    let target = Target::start(good).await?;
    let configuration = Configuration::new("scrape_configs: []\n")?;
    let path = configuration.path().display().to_string();
    let cluster =
        Cluster::start_with(TERN, 1, &["--prometheus-config", &path, "--web-lifecycle", "true", "--ingest-series-max", "1"]).await?;
    let client = cluster.client(1);
    let filling: Value = (0..500).map(|number| element(&format!("filling_{number}"), &[], recent_second(), 1)).collect();
    expect_status(&client.ingest(&filling).await?, 400);
    let rules = "[{alert: Always, expr: vector(1)}, {record: recorded, expr: vector(1)}]";
    configuration.write("rules.yml", &format!("groups: [{{name: g, interval: 1s, rules: {rules}}}]\n"))?;
    let job = |name, address| format!("{{job_name: {name}, scrape_interval: 1s, static_configs: [{{targets: ['{address}']}}]}}");
    let jobs = format!("{}, {}", job("alive", target.address.as_str()), job("dead", "127.0.0.1:1"));
    configuration.write("prometheus.yml", &format!("rule_files: [rules.yml]\nscrape_configs: [{jobs}]\n"))?;
    expect_status(&client.post("/-/reload", &[], "").await?, 200);
    expect_now(&client, "up{job=\"alive\"}", Some(1.0)).await?;
    expect_now(&client, "up{job=\"dead\"}", Some(0.0)).await?;
    expect_now(&client, "ALERTS{alertname=\"Always\"}", Some(1.0)).await?;
    refusal_of(&client, "of job alive", "series_limit").await?;
    refusal_of(&client, "rule recorded", "series_limit").await?;
    assert_eq!(client.number("scrapes or recorded", now()).await?, None);
    cluster.finish()
}
