//! Writes: a body's decoded size is bounded, and one invalid sample neither slows the request nor fails the other samples.

use std::io::Write;
use std::time::{Duration, Instant};

use serde_json::json;
use tern_jepsen::client::{Client, RemoteWriteVersion};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::remote_write::{TimeSeries, encode_v1};

use super::attention::{Watch, peak_mib};
use crate::support::*;

#[tokio::test]
async fn a_write_reaches_back_only_as_many_days_as_fit_into_memory() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--memory-limit", "1GiB", "--storage-retention", "100y"]).await?;
    let client = cluster.client(1);
    let write = async |days: i64| client.post("/api/v1/import/prometheus", &[], format!("m 1 {}\n", now_ms() - days * 86_400_000)).await;
    expect_status(&write(2047).await?, 204);
    let refused = write(2049).await?;
    assert!(refused.status == 400 && refused.text().contains("memory_limit"), "{} {}", refused.status, refused.text());
    cluster.finish()
}

#[tokio::test]
async fn millions_of_empty_series_are_refused() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let before = peak_mib(&cluster)?;
    let watch = Watch::begin(&cluster);
    let packed = snap::raw::Encoder::new().compress_vec(&[0x0a, 0x00].repeat(8_000_000))?;
    let answer = client.remote_write(RemoteWriteVersion::V1, packed).await?;
    assert!([400, 413].contains(&answer.status), "{} {}", answer.status, answer.text());
    assert!(answer.text().contains("series"), "{}", answer.text());
    watch.end().await?;
    assert!(peak_mib(&cluster)? < before + 300, "{before} MiB before, {} MiB at most", peak_mib(&cluster)?);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn millions_of_empty_samples_are_refused() -> TestResult {
    let cluster = one_node().await?;
    let before = peak_mib(&cluster)?;
    // One series of 64 MiB, each two bytes of which are a sample.
    let request = [&[0x0a, 0x80, 0x80, 0x80, 0x20][..], &[0x12, 0x00].repeat(32 << 20)].concat();
    let answer = cluster.client(1).remote_write(RemoteWriteVersion::V1, snap::raw::Encoder::new().compress_vec(&request)?).await?;
    expect_status(&answer, 413);
    assert!(peak_mib(&cluster)? < before + 700, "{before} MiB before, {} MiB at most", peak_mib(&cluster)?);
    cluster.finish()?;
    Ok(())
}

/// The text format with samples that are older than retention.
async fn import_old_lines(client: &Client, mebibytes: usize) -> TestResult {
    let line = "http_requests_total{code=\"200\"} 5 1500000000000\n";
    let answer = client.post("/api/v1/import/prometheus", &[], line.repeat((mebibytes << 20) / line.len())).await?;
    expect_status(&answer, 400);
    assert!(answer.text().contains("line 1: out of bounds"), "{}", answer.text());
    Ok(())
}

#[tokio::test]
async fn old_lines_cost_no_more_than_new_ones() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let watch = Watch::begin(&cluster);
    let start = Instant::now();
    let imports = [0, 1, 2].map(|_| import_old_lines(&client, 8));
    // A small compressed write does not wait behind them either.
    let mut small = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    small.write_all(json!([{"name": "a", "value": 1}]).to_string().as_bytes())?;
    let headers = [("content-type", "application/json"), ("content-encoding", "gzip")];
    let (imported, small) = tokio::join!(futures::future::join_all(imports), client.post("/ingest/metrics", &headers, small.finish()?));
    imported.into_iter().collect::<TestResult>()?;
    expect_status(&small?, 204);
    assert!(start.elapsed() < Duration::from_secs(10), "24 MiB took {:?}", start.elapsed());
    watch.end().await?;
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_wrong_clock_does_not_cost_the_others_their_samples() -> TestResult {
    let cluster = one_node().await?;
    let client = cluster.client(1);
    let now = now_ms();
    let (good, wrong) = (labels(&[("__name__", "good")]), labels(&[("__name__", "wrong_clock")]));
    let (good_sample, wrong_sample) = ([(now, 1.0)], [(now + 11 * 60_000, 1.0)]);
    let series = [TimeSeries { labels: &good, samples: &good_sample }, TimeSeries { labels: &wrong, samples: &wrong_sample }];
    let answer = client.remote_write(RemoteWriteVersion::V1, encode_v1(series)).await?;
    expect_status(&answer, 400);
    assert!(answer.text().contains("too far in the future"), "{}", answer.text());
    assert_eq!(client.number("good", now as f64 / 1000.0).await?, Some(1.0));
    cluster.finish()?;
    Ok(())
}

/// One series each, `from..to` of them.
async fn write_series(client: &Client, from: usize, to: usize) -> anyhow::Result<tern_jepsen::client::Answer> {
    let names: Vec<String> = (from..to).map(|number| number.to_string()).collect();
    let labels: Vec<_> = names.iter().map(|number| labels(&[("__name__", "requests_total"), ("id", number)])).collect();
    let samples = [(now_ms(), 1.0)];
    let series = labels.iter().map(|labels| TimeSeries { labels, samples: &samples });
    Ok(client.remote_write(RemoteWriteVersion::V1, encode_v1(series)).await?)
}

#[tokio::test]
async fn new_series_beyond_the_limit_are_refused_and_known_ones_go_on() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--ingest-series-max", "1000"]).await?;
    let client = cluster.client(1);
    expect_status(&write_series(&client, 0, 700).await?, 204);
    let answer = write_series(&client, 0, 2_000).await?;
    expect_status(&answer, 400);
    assert!(answer.text().contains("ingest.series_max"), "{}", answer.text());
    let count = client.number("count(requests_total)", now_ms() as f64 / 1000.0).await?;
    // Each shard has its share, and they are not exactly equal.
    assert!(count.is_some_and(|count| (900.0..=1_000.0).contains(&count)), "{count:?} series");
    expect_status(&write_series(&client, 0, 700).await?, 204);
    cluster.finish()?;
    Ok(())
}
