//! The stores of a node have limits that add up to more than a small node has. In whichever order a client fills them, the later ones
//! stay small.

use serde_json::json;
use tern_jepsen::client::{Answer, Client, RemoteWriteVersion};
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

/// A node of [`LIMIT_MIB`] that is so full of series that its memory is scarce.
async fn filled_node() -> anyhow::Result<(Cluster, Client)> {
    let cluster =
        Cluster::start_with(TERN, 1, &["--memory-limit", &format!("{LIMIT_MIB}MiB"), "--ingest-series-bytes-max", "16GiB"]).await?;
    let (client, padding) = (cluster.client(1), "x".repeat(16_000));
    for number in 0..615 {
        let lines = String::from_iter((0..50).map(|series| format!("m{{l=\"{number} {series} {padding}\"}} 1\n")));
        // A seal may take the node past its hard limit for a moment.
        let write = async || {
            let answer = client.post("/api/v1/import/prometheus", &[], lines.clone()).await.map_err(|error| error.to_string())?;
            (answer.status == 204).then_some(()).ok_or_else(|| answer.text())
        };
        wait::until("room for more series", LIMIT, write).await?;
    }
    Ok((cluster, client))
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
        assert!(answer.status < 300, "request {number}: {} {:.300}", answer.status, answer.text());
    }
    anyhow::bail!("all {requests_max} requests were accepted")
}

#[tokio::test]
async fn help_texts_stop_growing_on_a_full_node_and_their_samples_are_stored() -> TestResult {
    let ((cluster, client), help) = (filled_node().await?, "h".repeat(4000));
    let write = async |number: usize| {
        let lines = String::from_iter((0..50).map(|metric| format!("# HELP m{number}_{metric} {help}\n# TYPE m{number}_{metric} gauge\n")));
        client.post("/api/v1/import/prometheus", &[], format!("{lines}last {number}\n")).await
    };
    let warnings = async || anyhow::Ok(client.get("/api/v1/status/refused_samples", &[]).await?.text());
    for number in 0..160 {
        expect_status(&write(number).await?, 204);
        assert!(number != 50 || !warnings().await?.contains("type and help"), "a quarter is always free");
    }
    assert!(warnings().await?.contains("are not stored: this node is near its memory_limit"));
    assert_eq!(client.number("last", scraping::now()).await?, Some(159.0));
    let stored = client.get("/api/v1/metadata", &[("metric", "m159_49")]).await?.data()?;
    assert_eq!(stored, json!({}));
    finish(cluster)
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
    let save = async |number| client.request(reqwest::Method::PUT, &format!("/api/v1/saved/query/{number}"), &JSON, document.clone()).await;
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
