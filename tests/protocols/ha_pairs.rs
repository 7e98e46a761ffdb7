//! An HA pair of Prometheus servers writes the same targets: their samples become one series, and each fills the other's gaps.

use tern_jepsen::client::{Client, RemoteWriteVersion};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::remote_write_messages::{Sample, TimeSeries, WriteRequest, compressed, labels};

use crate::support::*;

/// What Prometheus writes where a series ends.
const STALE_MARKER_BITS: u64 = 0x7ff0_0000_0000_0002;
const ARGUMENTS: [&str; 4] = ["--ingest-dedup-interval", "10s", "--ingest-dedup-label", "replica"];

/// One sample of two series, as one of the two servers sends them, at each of these seconds.
async fn send(cluster: &Cluster, replica: &str, start_ms: i64, seconds: impl Iterator<Item = i64>) -> TestResult {
    send_value(cluster, replica, start_ms, seconds, 1.0).await
}

async fn send_value(cluster: &Cluster, replica: &str, start_ms: i64, seconds: impl Iterator<Item = i64>, value: f64) -> TestResult {
    for (second, node) in seconds.zip((1..=3).cycle()) {
        let series = |job: &str| TimeSeries {
            labels: labels(&[("__name__", "paired"), ("job", job), ("replica", replica)]),
            samples: vec![Sample { value, timestamp: start_ms + second * 1000 }],
            ..TimeSeries::default()
        };
        let request = WriteRequest { timeseries: vec![series("x"), series("y")], metadata: Vec::new() };
        expect_status(&cluster.client(node).remote_write(RemoteWriteVersion::V1, compressed(&request)).await?, 204);
    }
    Ok(())
}

/// The seconds at which one of the series has samples.
async fn seconds(client: &Client, start_ms: i64) -> anyhow::Result<Vec<i64>> {
    let time = (start_ms / 1000 + 600).to_string();
    let found = client.get("/api/v1/query", &[("query", "paired{job=\"x\", replica=\"\"}[20m]"), ("time", &time)]).await?.data()?;
    let samples = tern_jepsen::client::parse_samples(&found["result"][0]["values"])?;
    Ok(samples.iter().map(|sample| (sample.0 - start_ms) / 1000).collect())
}

#[tokio::test]
async fn two_servers_become_one_without_gaps() -> TestResult {
    let cluster = Cluster::start_with(TERN, 3, &ARGUMENTS).await?;
    let start = (now_ms() / 1000 - 900) * 1000;
    // Both write; the second one scrapes five seconds later. Then the first one is away, comes back, and sends what it had kept.
    send(&cluster, "a", start, (0..=50).step_by(10)).await?;
    send(&cluster, "b", start, (5..=105).step_by(10)).await?;
    let all: Vec<i64> = (0..=50).step_by(10).chain((65..=105).step_by(10)).collect();
    assert_eq!(seconds(&cluster.client(2), start).await?, all);
    send(&cluster, "a", start, (60..=200).step_by(10)).await?;
    send(&cluster, "b", start, (115..=195).step_by(10)).await?;
    let all: Vec<i64> = all.into_iter().chain((120..=200).step_by(10)).collect();
    for node in 1..=3 {
        assert_eq!(seconds(&cluster.client(node), start).await?, all, "node {node}");
    }
    // The first one was away for a while, and the other one's samples come much later.
    send(&cluster, "a", start, (300..=320).step_by(10)).await?;
    send(&cluster, "b", start, (205..=325).step_by(10)).await?;
    let all: Vec<i64> = all.into_iter().chain((215..=285).step_by(10)).chain((300..=320).step_by(10)).collect();
    assert_eq!(seconds(&cluster.client(1), start).await?, all);
    // The first one cannot reach the target any more, and the other one still can.
    let stale = f64::from_bits(STALE_MARKER_BITS);
    send(&cluster, "a", start, [400].into_iter()).await?;
    send_value(&cluster, "a", start, [410].into_iter(), stale).await?;
    send(&cluster, "b", start, [405, 415].into_iter()).await?;
    for second in [414, 415, 420] {
        let alive = cluster.client(3).number("count(paired{job=\"x\"})", (start / 1000 + second) as f64).await?;
        assert_eq!(alive, (second >= 415).then_some(1.0), "{second}");
    }
    // Servers that do not differ in that label are nobody's pair.
    let apart = [element("alone", &[], start / 1000, 1), element("alone", &[], start / 1000 + 1, 1)];
    expect_status(&cluster.client(1).ingest(&apart.into_iter().collect()).await?, 204);
    assert_eq!(cluster.client(1).number("count_over_time(alone[20m])", (start / 1000 + 600) as f64).await?, Some(2.0));
    cluster.finish()
}

#[tokio::test]
async fn each_series_of_a_request_or_import_is_judged_by_its_own_label() -> TestResult {
    let cluster = Cluster::start_with(TERN, 3, &ARGUMENTS).await?;
    let (start, client) = (recent_second() - 900, cluster.client(1));
    let series = |name: &str, replica: &str, second: i64| TimeSeries {
        labels: labels(&[("__name__", name), ("replica", replica)][..if replica.is_empty() { 1 } else { 2 }]),
        samples: vec![Sample { value: 1.0, timestamp: (start + second) * 1000 }],
        ..TimeSeries::default()
    };
    for scrape in 0..6 {
        let mut timeseries = vec![series("paired", "a", scrape * 60), series("alone", "", scrape), series("paired", "b", scrape * 60 + 30)];
        timeseries.rotate_left(scrape as usize % 3);
        let request = WriteRequest { timeseries, metadata: Vec::new() };
        expect_status(&client.remote_write(RemoteWriteVersion::V1, compressed(&request)).await?, 204);
    }
    for (replica, offset) in [("a", 0), ("b", 20)] {
        let times: Vec<i64> = (0..6).map(|scrape| (start + scrape * 60 + offset) * 1000).collect();
        let line = serde_json::json!({"metric": {"__name__": "imported", "replica": replica}, "values": vec![1; 6], "timestamps": times});
        expect_status(&client.post("/api/v1/import", &[], format!("{line}\n")).await?, 204);
    }
    for name in ["paired", "alone", "imported"] {
        assert_eq!(
            client.number(&format!("count_over_time({name}{{replica=\"\"}}[20m])"), (start + 600) as f64).await?,
            Some(6.0),
            "{name}"
        );
    }
    cluster.finish()
}
