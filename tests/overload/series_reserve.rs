//! A sender that fills the memory for series does not keep the new series of others out.

use std::time::Duration;

use serde_json::json;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;

use super::neighbours::{client_at, job, series};
use crate::scraping::{self, Configuration, Target};
use crate::support::*;

/// The status of an import from 127.0.0.`host`.
async fn import(cluster: &Cluster, host: u8, lines: String) -> anyhow::Result<u16> {
    import_at(cluster, 1, host, lines).await
}

async fn import_at(cluster: &Cluster, node: u64, host: u8, lines: String) -> anyhow::Result<u16> {
    let url = format!("http://{}/api/v1/import/prometheus", cluster.node(node)?.http.address());
    Ok(client_at(host)?.post(url).body(lines).send().await?.status().as_u16())
}

/// Imports new series from 127.0.0.2 until its allowance is used up. The write that meets the limit may be refused without it.
async fn fill(cluster: &Cluster) -> TestResult {
    let mut refused = 0;
    for number in 0..1000 {
        let lines = (0..100).map(|series| format!("filling{{l=\"{:02000}\"}} 1\n", number * 100 + series));
        refused += usize::from(import(cluster, 2, lines.collect()).await? == 400);
        if refused == 2 {
            return Ok(());
        }
    }
    anyhow::bail!("no series was refused")
}

/// Imports new series from 127.0.0.2 in small steps, up to the first refusal.
async fn fill_until_refused(cluster: &Cluster) -> TestResult {
    for number in 0..1000 {
        let lines = (0..20).map(|series| format!("filling{{l=\"{:016000}\"}} 1\n", number * 20 + series));
        if import(cluster, 2, lines.collect()).await? == 400 {
            return Ok(());
        }
    }
    anyhow::bail!("no series was refused")
}

#[tokio::test]
async fn a_writer_that_has_filled_the_memory_is_refused_and_another_adds_a_few_series() -> TestResult {
    let cluster = Cluster::start_with(TERN, 3, &["--ingest-series-bytes-max", "16MiB"]).await?;
    fill(&cluster).await?;
    assert_eq!(import(&cluster, 3, series("few", 20, 10)).await?, 204);
    let repeated = (1..500).map(|age_ms| format!("repeated 1 {}\n", now_ms() - 2 * age_ms));
    assert_eq!(import(&cluster, 3, repeated.collect()).await?, 204);
    assert_eq!(import(&cluster, 2, series("further", 20, 10)).await?, 400);
    assert_eq!(import(&cluster, 3, series("many", 500, 10)).await?, 400);
    scraping::expect_now(&cluster.client(2), "count(few)", Some(20.0)).await?;
    cluster.finish()
}

/// The filling stops when the first shard is full, so two of the nodes usually still have room.
#[tokio::test]
async fn every_node_of_five_takes_a_few_series_when_one_shard_is_full() -> TestResult {
    let cluster = Cluster::start_with(TERN, 5, &["--ingest-series-bytes-max", "24MiB"]).await?;
    fill_until_refused(&cluster).await?;
    for (round, node) in (0..2).flat_map(|round| (1..=5).map(move |node| (round, node))) {
        assert_eq!(import_at(&cluster, node, 3, series(&format!("few{round}_{node}"), 20, 1)).await?, 204, "node {node}");
    }
    cluster.finish()
}

#[tokio::test]
async fn concurrent_writes_that_meet_the_limit_leave_the_reserve_to_others() -> TestResult {
    meet_the_limit_concurrently("1").await
}

#[tokio::test]
async fn the_batches_of_many_shards_leave_the_reserve_to_others() -> TestResult {
    meet_the_limit_concurrently("5").await
}

async fn meet_the_limit_concurrently(shards_per_node: &str) -> TestResult {
    let flags = ["--memory-limit", "1GiB", "--ingest-series-bytes-max", "128MiB", "--cluster-shards-per-node", shards_per_node];
    let cluster = Cluster::start_with(TERN, 3, &flags).await?;
    let until_refused = async |writer: usize| {
        for request in 0..1000 {
            let names = |series| String::from_iter((0..100).map(|name| format!("l{writer}_{request}_{:x}=\"1\",", series * 100 + name)));
            let lines = (0..1000).map(|series| format!("m{{{}}} 1\n", names(series))).collect();
            if import_at(&cluster, writer as u64 % 3 + 1, 2, lines).await? == 400 {
                return Ok(());
            }
        }
        anyhow::bail!("no series was refused")
    };
    futures::future::try_join_all((0..6).map(until_refused)).await?;
    assert_eq!(import(&cluster, 3, series("few", 20, 10)).await?, 204);
    cluster.finish()
}

/// Three nodes, of which the first has `own` flags and the others `of_others`. The first leads no shard yet.
async fn cluster_with_odd_node(own: &[&str], of_others: &[&str]) -> anyhow::Result<Cluster> {
    let common = ["--memory-limit", "1GiB", "--storage-retention", "1y"];
    let mut cluster = Cluster::start_with(TERN, 3, &[&common[..], of_others].concat()).await?;
    cluster.terminate(1).await?;
    cluster.set_arguments(&[&common[..], own].concat());
    cluster.start_node(1)?;
    cluster.wait_ready().await?;
    Ok(cluster)
}

/// A write with known series and many new ones must store the former, and a backfill must be rejected for good.
async fn expect_known_series_stored(cluster: &Cluster) -> TestResult {
    assert_eq!(import(cluster, 2, series("known", 30, 1).replace("} 1", "} 2") + &series("new", 300, 16_000)).await?, 400);
    scraping::expect_now(&cluster.client(2), "sum(known)", Some(60.0)).await?;
    let backfill = series("known", 30, 1).replace('\n', &format!(" {}\n", now_ms() - 100 * 86_400_000));
    assert_eq!(import(cluster, 2, backfill).await?, 400);
    Ok(())
}

#[tokio::test]
async fn a_node_whose_series_take_less_than_the_leaders_grants_allowances_when_they_are_full() -> TestResult {
    let limit = ["--ingest-series-bytes-max", "24MiB"];
    // Deduplication makes each series larger.
    let cluster = cluster_with_odd_node(&limit, &[&limit[..], &["--ingest-dedup-interval", "15s"]].concat()).await?;
    assert_eq!(import(&cluster, 2, series("known", 30, 1)).await?, 204);
    for number in 0..1000 {
        let status = import(&cluster, 2, series(&format!("m{number}"), 1000, 1)).await?;
        if status != 204 {
            assert_eq!([status, import(&cluster, 3, series("few", 20, 10)).await?], [400, 204]);
            expect_known_series_stored(&cluster).await?;
            return cluster.finish();
        }
    }
    anyhow::bail!("no series was refused")
}

#[tokio::test]
async fn a_node_with_a_higher_limit_than_the_leaders_stores_known_series_when_they_take_no_new_one() -> TestResult {
    let cluster = cluster_with_odd_node(&["--ingest-series-bytes-max", "300MiB"], &["--ingest-series-bytes-max", "1MiB"]).await?;
    assert_eq!(import(&cluster, 2, series("known", 30, 1)).await?, 204);
    fill_until_refused(&cluster).await?;
    expect_known_series_stored(&cluster).await?;
    cluster.finish()
}

#[tokio::test]
async fn a_backfill_of_known_series_does_not_grow_a_full_index() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--ingest-series-bytes-max", "16MiB", "--storage-retention", "1y"]).await?;
    let write = async |days: i64| import(&cluster, 3, format!("m 1 {}\n", now_ms() - days * 86_400_000)).await;
    assert_eq!(write(100).await?, 204);
    fill(&cluster).await?;
    assert_eq!([write(14).await?, write(16).await?], [204, 400]);
    cluster.finish()
}

#[tokio::test]
async fn the_generated_series_of_one_job_leave_a_reserve_to_other_jobs_and_writers() -> TestResult {
    let configuration = Configuration::new("{}")?;
    let path = configuration.path().display().to_string();
    let flags = ["--prometheus-config", &path, "--web-lifecycle", "true", "--ingest-series-bytes-max", "32MiB"];
    let cluster = Cluster::start_with(TERN, 1, &flags).await?;
    let (client, healthy) = (cluster.client(1), Target::start(|_, _| scraping::text("m 1\n")).await?);
    fill(&cluster).await?;
    let reload = async |jobs: serde_json::Value| {
        configuration.write("prometheus.yml", &json!({"scrape_configs": jobs}).to_string())?;
        expect_status(&client.post("/-/reload", &[], String::new()).await?, 200);
        anyhow::Ok(())
    };
    let mut long = job("long", "20s", &healthy.address, 100);
    long["relabel_configs"] = json!([{"source_labels": ["n"], "target_label": "long", "replacement": format!("$1 {:16000}.", "")}]);
    long["metric_relabel_configs"] = json!([{"action": "drop"}]);
    reload(json!([long])).await?;
    scraping::refusal_of(&client, "of job long", "series_limit").await?;
    scraping::expect_now(&client, "max(count_over_time(up{job='long'}[1h])) >= bool 2", Some(1.0)).await?;
    reload(json!([long, job("healthy", "1s", &healthy.address, 1)])).await?;
    scraping::expect_now(&client, "m{job='healthy'} + up", Some(2.0)).await?;
    assert_eq!(import(&cluster, 3, series("few", 20, 10)).await?, 204);
    cluster.finish()
}

/// Their series are exempt from the limits. In other shards than the series that they are about, all their label names are new.
#[tokio::test]
async fn the_alerts_of_one_evaluation_leave_the_reserve_to_others() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--memory-limit", "1GiB", "--ingest-series-bytes-max", "192MiB"]).await?;
    let client = cluster.client(1);
    let wide = |series| format!("wide{{{}}} 1\n", String::from_iter((0..200).map(|name| format!("l{series}_{name}=\"1\","))));
    assert_eq!(import(&cluster, 2, (0..600).map(wide).collect()).await?, 204);
    fill_until_refused(&cluster).await?;
    expect_status(&client.post("/config/v1/rules/n", &[], "{name: g, interval: 5s, rules: [{alert: Wide, expr: wide}]}").await?, 202);
    scraping::expect_now(&client, "count(ALERTS) > bool 0", Some(1.0)).await?;
    wait::until("the evaluation to end", Duration::from_secs(60), || async {
        let rules = client.get("/api/v1/rules", &[("exclude_alerts", "true")]).await.map_err(|error| error.to_string())?.text();
        if rules.contains("series_bytes_max") { Ok(()) } else { Err(rules) }
    })
    .await?;
    assert_eq!(import(&cluster, 3, series("few", 20, 10)).await?, 204);
    cluster.finish()
}

#[tokio::test]
async fn the_reserve_does_not_lift_the_limit_on_the_number_of_series() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--ingest-series-bytes-max", "8MiB", "--ingest-series-max", "425"]).await?;
    assert_eq!(import(&cluster, 2, series("filling", 900, 16_000)).await?, 400);
    let page = cluster.client(1).get("/metrics", &[]).await?.text();
    let gauge = |name: &str| page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<usize>().ok()).unwrap_or(0);
    assert_eq!(gauge("tern_ingest_series_limit_bytes"), 8 << 20);
    let bytes = gauge("tern_ingest_series_bytes");
    assert!((8192 << 10..8800 << 10).contains(&bytes), "{bytes} bytes are not in the reserve");
    assert_eq!(import(&cluster, 3, series("few", 1, 10)).await?, 400);
    cluster.finish()
}
