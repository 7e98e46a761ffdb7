//! The stores of a node have limits that add up to more than a small node has. In whichever order a client fills them, the later ones
//! stay small.

use std::net::IpAddr;
use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use tern_jepsen::client::{Answer, Client, RemoteWriteVersion, http_builder};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::remote_write_messages::{BucketSpan, Count, Histogram};
use tern_jepsen::wait;

use super::attention::peak_mib;
use crate::protocols::native_histograms::request_v1;
use crate::rules::LIMIT;
use crate::scraping;
use crate::support::*;

const LIMIT_MIB: u64 = 1024;
const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

/// A node of [`LIMIT_MIB`] that is so full of series that its memory is scarce, and takes no more.
async fn filled_node() -> anyhow::Result<(Cluster, Client)> {
    let flags = ["--memory-limit", &format!("{LIMIT_MIB}MiB"), "--ingest-series-bytes-max", "16GiB"];
    let cluster = Cluster::start_with(TERN, 1, &flags).await?;
    // Another address, so that the test's own client keeps its allowance of new series.
    let (filler, padding) = (http_builder().local_address(IpAddr::from([127, 0, 0, 2])).build()?, "x".repeat(16_000));
    let (url, mut refusals) = (format!("http://{}/api/v1/import/prometheus", cluster.node(1)?.http.address()), 0);
    for number in 0..1000 {
        let lines = String::from_iter((0..50).map(|series| format!("m{{l=\"{number} {series} {padding}\"}} 1\n")));
        refusals = if filler.post(&url).body(lines).send().await?.status() == 204 { 0 } else { refusals + 1 };
        // The first refusal may be due to a seal, or to memory that the allocator has not yet returned.
        if refusals > 3 {
            let client = cluster.client(1);
            return Ok((cluster, client));
        }
        tokio::time::sleep(Duration::from_secs(u64::from(refusals > 0))).await;
    }
    anyhow::bail!("the node took 800 MB of labels")
}

fn finish(cluster: Cluster) -> TestResult {
    assert!(peak_mib(&cluster)? < LIMIT_MIB, "{} MiB", peak_mib(&cluster)?);
    cluster.finish()
}

/// Sends numbered requests until one is refused for lack of memory. The first must be accepted.
async fn refused_within(requests_max: usize, send: impl AsyncFn(usize) -> Result<Answer, reqwest::Error>) -> TestResult {
    for number in 0..requests_max {
        let answer = send(number).await?;
        if number > 0 && answer.status == 503 && answer.text().contains("memory_limit") {
            return Ok(());
        }
        // A pushed group is kept even if its series are refused.
        let is_accepted = answer.status < 300 || answer.text().contains("takes no more series");
        assert!(is_accepted, "request {number}: {} {:.300}", answer.status, answer.text());
    }
    anyhow::bail!("all {requests_max} requests were accepted")
}

#[tokio::test]
async fn series_stop_growing_before_the_soft_limit() -> TestResult {
    let (cluster, client) = filled_node().await?;
    let page = client.get("/metrics", &[]).await?.text();
    let series_bytes: f64 = page.lines().find_map(|line| line.strip_prefix("tern_ingest_series_bytes ")).unwrap_or_default().parse()?;
    assert!((500..640).contains(&(series_bytes as u64 >> 20)), "{series_bytes}");
    finish(cluster)
}

#[tokio::test]
async fn a_small_node_keeps_fewer_help_texts_and_saved_documents() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--memory-limit", "512MiB"]).await?;
    let (client, text) = (cluster.client(1), "x".repeat(4000));
    for number in 0..80 {
        let lines = String::from_iter((0..50).map(|metric| format!("# HELP m{number}_{metric} {text}\n")));
        expect_status(&client.post("/api/v1/import/prometheus", &[], format!("{lines}last {number}\n")).await?, 204);
    }
    assert!(client.get("/api/v1/status/refused_samples", &[]).await?.text().contains("a 128th of memory_limit"));
    let stored = client.get("/api/v1/metadata", &[]).await?.data()?.as_object().map_or(0, |metrics| metrics.len());
    assert!((2900..3100).contains(&stored), "{stored} help texts");
    let document = json!(text.repeat(200)).to_string().into_bytes();
    for (number, status) in [(0, 200), (1, 200), (2, 200), (3, 200), (4, 200), (5, 400), (0, 200)] {
        expect_status(&client.request(Method::PUT, &format!("/api/v1/saved/query/{number}"), &JSON, document.clone()).await?, status);
    }
    cluster.finish()
}

#[tokio::test]
async fn silences_documents_pushes_and_rules_stop_growing_on_a_full_node() -> TestResult {
    let ((cluster, client), text) = (filled_node().await?, "x".repeat(200_000));
    let silence = |number: usize| {
        let matchers = [json!({"name": "a", "value": number.to_string(), "isRegex": false})];
        json!({"matchers": matchers, "startsAt": "2020-01-01T00:00:00Z", "endsAt": "2099-01-01T00:00:00Z", "createdBy": "a", "comment": text})
    };
    refused_within(30, async |number| client.post("/api/v2/silences", &JSON, silence(number).to_string()).await).await?;
    let pushed = String::from_iter((0..12).map(|series| format!("p{{l=\"{series} {}\"}} 1\n", &text[..16_000])));
    refused_within(60, async |number| client.post(&format!("/metrics/job/{number}"), &[], pushed.clone()).await).await?;
    let document = json!(text).to_string().into_bytes();
    let save = async |number| client.request(Method::PUT, &format!("/api/v1/kv/d{number}"), &JSON, document.clone()).await;
    refused_within(130, save).await?;
    expect_status(&save(0).await?, 200);
    let rules = vec![json!({"record": "a", "expr": (["a"; 100].join("+"))}); 50];
    let group = |number: usize| json!({"name": format!("g{number}"), "interval": "1y", "rules": rules}).to_string();
    refused_within(20, async |number| client.post("/config/v1/rules/n", &JSON, group(number)).await).await?;
    finish(cluster)
}

#[tokio::test]
async fn groups_that_record_wide_histograms_count_together() -> TestResult {
    const BUCKETS: u32 = 1 << 16;
    let (cluster, client) = filled_node().await?;
    for number in 0..200 {
        let group = json!({"name": format!("g{number}"), "interval": "1s", "rules": [{"record": format!("r{number}"), "expr": "wide"}]});
        expect_status(&client.post("/config/v1/rules/n", &JSON, group.to_string()).await?, 202);
    }
    let light = json!({"name": "light", "interval": "1s", "rules": [{"record": "light", "expr": "vector(1)"}]});
    expect_status(&client.post("/config/v1/rules/n", &JSON, light.to_string()).await?, 202);
    for instance in 0..4 {
        let positive_counts = Vec::from_iter((0..BUCKETS).map(|bucket| f64::from(bucket).sin().abs()));
        let (count, positive_spans) = (Some(Count::Float(positive_counts.iter().sum())), vec![BucketSpan { offset: 0, length: BUCKETS }]);
        let histogram = Histogram { count, schema: 8, positive_spans, positive_counts, timestamp: now_ms(), ..Histogram::default() };
        expect_status(&client.remote_write(RemoteWriteVersion::V1, request_v1("wide", instance, vec![histogram])).await?, 204);
    }
    let evaluations = async || client.number("count_over_time(light[1h])", scraping::now()).await.ok().flatten().unwrap_or(0.0);
    let wanted = evaluations().await + 15.0;
    wait::until("the light group to go on", LIMIT, async || (evaluations().await >= wanted).then_some(()).ok_or_else(String::new)).await?;
    finish(cluster)
}
