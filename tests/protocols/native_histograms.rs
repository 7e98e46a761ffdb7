//! Native histograms written through remote write 1.0 and 2.0 come back from every node, also after a restart of all.

use serde_json::{Value, json};
use tern_jepsen::client::{Client, RemoteWriteVersion};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::remote_write_messages::{
    BucketSpan, Count, Histogram, RequestV2, TimeSeries, TimeSeriesV2, WriteRequest, compressed, labels,
};

use crate::support::*;

pub const SCRAPES: i64 = 20;
pub const STEP_S: i64 = 15;

/// A counter: each scrape sees one observation in (0.5, 1], two in (1, 2] and four in (2, 4] more.
pub fn exponential(scrape: i64, start_s: i64) -> Histogram {
    let seen = scrape as u64 + 1;
    Histogram {
        count: Some(Count::Integer(7 * seen)),
        sum: 14.0 * seen as f64,
        positive_spans: vec![BucketSpan { offset: 0, length: 3 }],
        positive_deltas: vec![seen as i64, seen as i64, 2 * seen as i64],
        timestamp: (start_s + scrape * STEP_S) * 1000,
        ..Histogram::default()
    }
}

/// The same observations in buckets of the sender's own.
pub fn custom(scrape: i64, start_s: i64) -> Histogram {
    Histogram { schema: -53, custom_values: vec![1.0, 2.0, 4.0], ..exponential(scrape, start_s) }
}

pub fn request_v1(name: &str, instance: i64, histograms: Vec<Histogram>) -> Vec<u8> {
    let labels = labels(&[("__name__", name), ("instance", &instance.to_string())]);
    compressed(&WriteRequest { timeseries: vec![TimeSeries { labels, histograms, ..TimeSeries::default() }], metadata: Vec::new() })
}

fn request_v2(name: &str, instance: i64, histograms: Vec<Histogram>) -> Vec<u8> {
    let symbols = ["", "__name__", name, "instance", &instance.to_string()].map(str::to_string).to_vec();
    let series = TimeSeriesV2 { labels_refs: vec![1, 2, 3, 4], histograms, ..TimeSeriesV2::default() };
    compressed(&RequestV2 { symbols, timeseries: vec![series] })
}

async fn instant(client: &Client, query: &str, at_s: i64) -> anyhow::Result<Value> {
    Ok(client.get("/api/v1/query", &[("query", query), ("time", &at_s.to_string())]).await?.data()?["result"].clone())
}

/// What a node says about everything that was written.
async fn answers(client: &Client, start_s: i64) -> anyhow::Result<Vec<Value>> {
    let end_s = start_s + (SCRAPES - 1) * STEP_S;
    let mut all = Vec::new();
    for query in [
        "exponential{instance=\"0\"}",
        "custom{instance=\"5\"}",
        "exponential{instance=\"0\"}[5m]",
        "histogram_quantile(0.5, sum(rate(exponential[5m])))",
        "histogram_count(sum(rate(custom[5m])))",
        "histogram_quantile(0.9, sum(custom))",
        "count(exponential) + count(custom)",
    ] {
        all.push(instant(client, query, end_s).await?);
    }
    let (start, end) = (start_s.to_string(), end_s.to_string());
    let parameters = [("query", "sum(custom)"), ("start", &start), ("end", &end), ("step", "15")];
    all.push(client.get("/api/v1/query_range", &parameters).await?.data()?["result"].clone());
    Ok(all)
}

#[tokio::test]
async fn native_histograms_come_back_from_every_node() -> TestResult {
    let mut cluster = three_nodes().await?;
    let start_s = recent_second() - 1000;
    for instance in 0..6 {
        let writer = cluster.client(1 + instance as u64 % 3);
        let all = |make: fn(i64, i64) -> Histogram| (0..SCRAPES).map(|scrape| make(scrape, start_s)).collect::<Vec<_>>();
        let answer = writer.remote_write(RemoteWriteVersion::V1, request_v1("exponential", instance, all(exponential))).await?;
        expect_status(&answer, 204);
        let answer = writer.remote_write(RemoteWriteVersion::V2, request_v2("custom", instance, all(custom))).await?;
        expect_status(&answer, 204);
        assert_eq!(answer.header("x-prometheus-remote-write-histograms-written"), Some(SCRAPES.to_string().as_str()));
        assert_eq!(answer.header("x-prometheus-remote-write-samples-written"), Some("0"));
    }
    refusals(&cluster.client(1), start_s).await?;
    let before = answers(&cluster.client(1), start_s).await?;
    check(&before, start_s);
    for node in [2, 3] {
        assert_eq!(answers(&cluster.client(node), start_s).await?, before, "node {node}");
    }
    cluster.wait_replicas_equal().await?;
    cluster.kill_all()?;
    for node in [1, 2, 3] {
        cluster.start_node(node)?;
    }
    cluster.wait_ready().await?;
    for node in [1, 2, 3] {
        assert_eq!(answers(&cluster.client(node), start_s).await?, before, "node {node} after the restart");
    }
    cluster.finish()?;
    Ok(())
}

/// A histogram whose buckets hold less than it counts is refused by both versions, and so is another value at a known time.
async fn refusals(writer: &Client, start_s: i64) -> TestResult {
    let broken = Histogram { count: Some(Count::Integer(1000)), ..exponential(0, start_s) };
    let answer = writer.remote_write(RemoteWriteVersion::V1, request_v1("broken", 0, vec![broken.clone()])).await?;
    expect_status(&answer, 400);
    assert!(answer.text().contains("observation count"), "{}", answer.text());
    let answer = writer.remote_write(RemoteWriteVersion::V2, request_v2("broken", 0, vec![broken])).await?;
    expect_status(&answer, 400);
    assert_eq!(answer.header("x-prometheus-remote-write-histograms-written"), Some("0"));
    let another = Histogram { sum: 1.0, ..exponential(3, start_s) };
    let answer = writer.remote_write(RemoteWriteVersion::V1, request_v1("exponential", 0, vec![another])).await?;
    expect_status(&answer, 400);
    let again = writer.remote_write(RemoteWriteVersion::V1, request_v1("exponential", 0, vec![exponential(3, start_s)])).await?;
    expect_status(&again, 204);
    Ok(())
}

/// Prometheus 3.5 leaves out the bounds of custom buckets in remote write 1.
#[tokio::test]
async fn a_histogram_without_bounds_is_named_and_costs_no_other_sample() -> TestResult {
    let (at, cluster) = (recent_second(), one_node().await?);
    let client = cluster.client(1);
    let series =
        |name: &str, histogram| TimeSeries { labels: labels(&[("__name__", name)]), histograms: vec![histogram], ..TimeSeries::default() };
    let wrong = Histogram { custom_values: Vec::new(), ..custom(0, at) };
    let timeseries = vec![series("before", custom(0, at)), series("unbounded", wrong), series("after", exponential(0, at))];
    let answer = client.remote_write(RemoteWriteVersion::V1, compressed(&WriteRequest { timeseries, metadata: Vec::new() })).await?;
    assert!(answer.status == 400 && answer.text().contains("unbounded"), "{} {}", answer.status, answer.text());
    assert_eq!(client.number("count({__name__=~\"before|unbounded|after\"})", at as f64).await?, Some(2.0));
    let refused = client.get("/api/v1/status/refused_samples", &[]).await?.data()?;
    assert_eq!((refused["refusals"].as_array().map(Vec::len), &refused["refusals"][0]["samples"]), (Some(1), &json!(1)), "{refused}");
    cluster.finish()
}

fn check(answers: &[Value], start_s: i64) {
    let end_s = start_s + (SCRAPES - 1) * STEP_S;
    let seen = SCRAPES;
    let buckets = json!([[0, "0.5", "1", seen.to_string()], [0, "1", "2", (2 * seen).to_string()], [0, "2", "4", (4 * seen).to_string()]]);
    let whole = json!({"count": (7 * seen).to_string(), "sum": (14 * seen).to_string(), "buckets": buckets});
    assert_eq!(answers[0][0]["histogram"], json!([end_s, whole]), "exponential");
    assert_eq!(answers[1][0]["histogram"][1]["buckets"][1], json!([0, "1", "2", (2 * seen).to_string()]), "custom");
    assert_eq!(answers[2][0]["histograms"].as_array().map(Vec::len), Some(SCRAPES as usize), "raw range");
    let number = |value: &Value| value[0]["value"][1].as_str().and_then(|text| text.parse::<f64>().ok()).unwrap_or(f64::NAN);
    // Half of seven observations lie below a point in the bucket (2, 4]; seven observations each 15 s in six series.
    assert!((2.0..=4.0).contains(&number(&answers[3])), "quantile {}", answers[3]);
    assert!((number(&answers[4]) - 6.0 * 7.0 / 15.0).abs() < 0.2, "rate {}", answers[4]);
    assert!((number(&answers[5]) - 3.65).abs() < 0.01, "0.9 of 7 is 6.3: 3.3 of the 4 in (2, 4], so 3.65; got {}", answers[5]);
    assert_eq!(number(&answers[6]), 12.0);
    assert_eq!(answers[7][0]["histograms"].as_array().map(Vec::len), Some(SCRAPES as usize), "range query");
}

/// Every other late sample repeats a stored one, whose chunk must be decoded. The others are new. One of the nodes has no replica.
#[tokio::test]
async fn a_small_write_whose_lookups_take_long_is_stored_in_several_log_entries() -> TestResult {
    const CHUNKS: i64 = 1200;
    let (start_s, cluster) = (recent_second() - 2 * CHUNKS, Cluster::start_with(TERN, 2, &["--cluster-replication-factor", "1"]).await?);
    let client = cluster.client(1);
    let empty = |number: i64, after_ms: i64| Histogram {
        count: Some(Count::Float(0.0)),
        // Changing hints make a chunk slow to decode.
        reset_hint: (after_ms / 2 % 2 * 3) as u64,
        timestamp: start_s * 1000 + number * 1500 + after_ms,
        ..Histogram::default()
    };
    let wide = |number: i64| Histogram {
        positive_spans: vec![BucketSpan { offset: 0, length: 128 }],
        positive_counts: (0..128).map(|bucket| f64::from(bucket + 2).ln()).collect(),
        ..empty(number, 0)
    };
    let write = async |client: &Client, histograms| -> anyhow::Result<u64> {
        let answer = client.remote_write(RemoteWriteVersion::V1, request_v1("h", 0, histograms)).await?;
        expect_status(&answer, 204);
        Ok(answer.header("x-tern-log").and_then(|entry| entry.rsplit('/').next()).unwrap_or_default().parse()?)
    };
    let chunk = |number| std::iter::once(wide(number)).chain((1..740).map(move |at| empty(number, 2 * at)));
    for first in (0..CHUNKS).step_by(100) {
        write(&client, (first..first + 100).flat_map(chunk).collect()).await?;
    }
    for (_, client) in cluster.clients() {
        expect_status(&client.post("/debug/flush", &[], "").await?, 204);
    }
    for (node, client) in cluster.clients() {
        let at = 100 * node as i64;
        let before = write(&client, vec![empty(CHUNKS, at)]).await?;
        let after = write(&client, (0..CHUNKS).flat_map(|number| [empty(number, at), empty(number, at + 1)]).collect()).await?;
        assert!(after > before + 2, "node {node}: entries {before} to {after}");
    }
    // In parts, because all of them are too large for one query.
    let count = ["0s", "10m", "20m", "30m"].map(|offset| format!("count_over_time(h[10m] offset {offset})")).join(" + ");
    assert_eq!(client.number(&count, (start_s + CHUNKS * 3 / 2 + 1) as f64).await?, Some((CHUNKS * 742 + 2) as f64));
    cluster.finish()?;
    Ok(())
}
