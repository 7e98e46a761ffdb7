//! Data directories by format version: a build opens those of the versions that it supports, with everything in them. It refuses any other
//! and leaves it unchanged. `storage/src/disk/format_version.rs` says how a format changes.
//!
//! `tests/fixtures/format-N.tar.gz` is the directory of one node of version N, stopped by `kill -9` with some samples sealed and some only in the
//! log. The first build of a version writes its fixture, which never changes after the release:
//! `cargo test --release --workspace --test tests -- --ignored write_the_fixture_of_this_version`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tern_jepsen::client::{Client, RemoteWriteVersion};
use tern_jepsen::cluster::Cluster;

use crate::protocols::native_histograms::{exponential, request_v1};
use crate::support::*;

/// 2026-01-01: nothing may expire.
const START_S: i64 = 1_767_225_600;
const ARGUMENTS: [&str; 8] =
    ["--storage-retention", "36500d", "--cluster-shards-per-node", "2", "--web-enable-admin-api", "true", "--storage-reserve-bytes", "0"];
const SERIES: i64 = 20;

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures")
}

fn current_fixture() -> PathBuf {
    fixtures().join(format!("format-{}.tar.gz", storage::format_version::FORMAT_VERSION))
}

fn tar(arguments: &[&str], archive: &Path, folder: &Path) -> TestResult {
    let status = Command::new("tar").args(arguments).arg(archive).arg("-C").arg(folder).arg(".").status().context("run tar")?;
    ensure!(status.success(), "tar {arguments:?} {}: {status}", archive.display());
    Ok(())
}

/// Samples of every kind, a deletion, exemplars, metadata and a document.
async fn fill(client: &Client) -> TestResult {
    let floats = |scrapes: std::ops::Range<i64>| -> Value {
        let places = scrapes.flat_map(|scrape| (0..SERIES).map(move |n| (scrape, n)));
        places.map(|(scrape, n)| element("floats", &[("n", &n.to_string())], START_S + 15 * scrape, (scrape * n) as f64 / 8.0)).collect()
    };
    expect_status(&client.ingest(&floats(0..30)).await?, 204);
    expect_status(&client.ingest(&json!([element("gone", &[], START_S, 1)])).await?, 204);
    let histograms = (0..10).map(|scrape| exponential(scrape, START_S)).collect();
    expect_status(&client.remote_write(RemoteWriteVersion::V1, request_v1("native", 0, histograms)).await?, 204);
    let page = format!(
        "# TYPE paid histogram\n# HELP paid Orders.\npaid_bucket{{le=\"+Inf\"}} 7 {START_S} # {{trace_id=\"two\"}} 1 {START_S}\n# EOF\n"
    );
    let headers = [("content-type", "application/openmetrics-text; version=1.0.0")];
    expect_status(&client.post("/api/v1/import/prometheus", &headers, page).await?, 204);
    expect_status(&client.send("PUT", "/api/v1/kv/kept", &[], "a document".to_owned()).await?, 200);
    expect_status(&client.post("/debug/flush", &[], "").await?, 204);
    expect_status(&client.send_form("POST", "/api/v1/admin/tsdb/delete_series", &[("match[]", "gone")]).await?, 204);
    expect_status(&client.ingest(&floats(30..40)).await?, 204);
    Ok(())
}

async fn check(client: &Client) -> TestResult {
    let end = (START_S + 15 * 39) as f64;
    // Every scrape of every series: the sum of scrape * n / 8.
    let all = (0..40).sum::<i64>() * (0..SERIES).sum::<i64>();
    assert_eq!(client.number("sum(sum_over_time(floats[1h]))", end).await?, Some(all as f64 / 8.0));
    assert_eq!(client.number("sum(count_over_time(floats[1h]))", end).await?, Some((40 * SERIES) as f64));
    assert_eq!(client.number("count_over_time(native[1h])", end).await?, Some(10.0));
    assert_eq!(client.number("histogram_count(native)", (START_S + 15 * 9) as f64).await?, Some(70.0));
    assert_eq!(client.number("count(gone)", START_S as f64).await?, None);
    let (first, last) = (START_S.to_string(), end.to_string());
    let exemplars = [("query", "paid_bucket"), ("start", first.as_str()), ("end", last.as_str())];
    let exemplars = client.get("/api/v1/query_exemplars", &exemplars).await?.data()?;
    assert_eq!(exemplars[0]["exemplars"][0]["labels"], json!({"trace_id": "two"}), "{exemplars}");
    assert_eq!(client.get("/api/v1/metadata", &[("metric", "paid")]).await?.data()?["paid"][0]["help"], "Orders.");
    assert_eq!(client.get("/api/v1/kv/kept", &[]).await?.data()?["value"], "a document");
    Ok(())
}

#[tokio::test]
async fn directories_of_all_releases_are_opened() -> TestResult {
    let mut archives: Vec<PathBuf> = std::fs::read_dir(fixtures())?.filter_map(|entry| Some(entry.ok()?.path())).collect();
    archives.sort();
    assert!(archives.contains(&current_fixture()), "no fixture of this version: see the head of this file");
    for archive in &archives {
        let mut cluster = Cluster::start_with(TERN, 1, &ARGUMENTS).await?;
        cluster.terminate(1).await?;
        let folder = cluster.data_directory(1)?.to_path_buf();
        cluster.wipe(1)?;
        std::fs::create_dir(&folder)?;
        tar(&["-xzf"], archive, &folder)?;
        // The second start reads what the first has written.
        for _ in 0..2 {
            cluster.start_node(1)?;
            cluster.wait_node_ready(1).await?;
            check(&cluster.client(1)).await.with_context(|| archive.display().to_string())?;
            let write = json!([element("since", &[], START_S, 1)]);
            expect_status(&cluster.client(1).ingest(&write).await?, 204);
            cluster.terminate(1).await?;
        }
        assert!(!folder.join("damaged-1-1").exists(), "something was taken for damage");
        cluster.finish()?;
    }
    Ok(())
}

#[tokio::test]
async fn a_directory_of_a_newer_release_is_refused_and_left_as_it_is() -> TestResult {
    let mut cluster = Cluster::start_with(TERN, 1, &ARGUMENTS).await?;
    cluster.terminate(1).await?;
    let folder = cluster.data_directory(1)?.to_path_buf();
    let version = std::fs::read(folder.join("version"))?;
    std::fs::write(folder.join("version"), "tern format 99\n")?;
    // What a newer build may write is no log that this one can open.
    let current = folder.join("log/CURRENT");
    let known = std::fs::read(&current)?;
    std::fs::write(&current, "written by a newer Tern\n")?;
    cluster.start_node(1)?;
    let log = tern_jepsen::wait::until("the node to end", std::time::Duration::from_secs(20), || {
        let ended = cluster.take_ended(1).map_err(|error| error.to_string());
        async move { ended }
    });
    let log = log.await?;
    assert!(log.contains("has format version 99"), "{log}");
    let entries = std::fs::read_dir(&folder)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    assert!(entries.into_iter().all(|name| !name.starts_with("damaged-")), "something was put aside");
    std::fs::write(&current, known)?;
    std::fs::write(folder.join("version"), version)?;
    cluster.start_node(1)?;
    cluster.wait_node_ready(1).await?;
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
#[ignore = "writes into the source tree, once for each format version"]
async fn write_the_fixture_of_this_version() -> TestResult {
    let mut cluster = Cluster::start_with(TERN, 1, &ARGUMENTS).await?;
    fill(&cluster.client(1)).await?;
    check(&cluster.client(1)).await?;
    cluster.kill(1)?;
    std::fs::create_dir_all(fixtures())?;
    let archive = current_fixture();
    tar(&["--owner=0", "--group=0", "--exclude=LOG*", "--exclude=reserve*", "-czf"], &archive, cluster.data_directory(1)?)?;
    let bytes = archive.metadata()?.len();
    ensure!(bytes < 200_000, "{bytes} bytes are too many for the source tree");
    cluster.finish()
}
