//! Replicas that could come to differ: nodes restored from copies of different ages, and days that are rolled up at different moments.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tern_jepsen::cluster::{Cluster, Ground};
use tern_jepsen::wait;

use crate::support::*;

const LIMIT: Duration = Duration::from_secs(90);
const DAY_S: i64 = 86_400;
const SERIES: i64 = 20;

fn arguments(retention: &str) -> [&str; 6] {
    ["--web-enable-admin-api", "true", "--raft-consistency-check-interval", "300ms", "--storage-retention", retention]
}

pub async fn write(cluster: &Cluster, name: &str, rounds: i64) -> TestResult {
    let start = recent_second() - 300;
    for round in 0..rounds {
        let samples: Value = (0..SERIES).map(|n| element(name, &[("n", &n.to_string())], start + round, 1)).collect();
        expect_status(&cluster.client(1).ingest(&samples).await?, 204);
    }
    expect_status(&cluster.client(1).send("PUT", "/api/v1/kv/last", &[], name.to_owned()).await?, 200);
    Ok(())
}

pub async fn copy(cluster: &Cluster, node: u64, query: &str) -> anyhow::Result<PathBuf> {
    let answer = cluster.client(node).post(&format!("/api/v1/admin/tsdb/snapshot{query}"), &[], "").await?.data()?;
    let (name, copy) = (answer["name"].as_str().context("no name")?, cluster.run_directory().join(format!("copy{node}")));
    std::fs::rename(cluster.data_directory(node)?.join("snapshots").join(name), &copy)?;
    Ok(copy)
}

fn copy_folder(from: &Path, to: &Path) -> TestResult {
    ensure!(std::process::Command::new("cp").arg("-aT").args([from, to]).status()?.success(), "copy {}", from.display());
    Ok(())
}

/// Replaces the data directory of a stopped node. The copy can be used again.
pub fn restore(cluster: &mut Cluster, node: u64, copy: &Path) -> TestResult {
    cluster.wipe(node)?;
    copy_folder(copy, cluster.data_directory(node)?)
}

pub async fn restart(cluster: &mut Cluster, nodes: &[u64]) -> TestResult {
    cluster.kill_all()?;
    nodes.iter().try_for_each(|node| cluster.start_node(*node))?;
    for node in nodes {
        cluster.wait_node_ready(*node).await?;
    }
    Ok(())
}

fn has_logged(cluster: &Cluster, node: u64, text: &str) -> bool {
    std::fs::read_to_string(cluster.log_file(node)).is_ok_and(|log| log.contains(text))
}

async fn wait_logged(cluster: &Cluster, node: u64, text: &str) -> TestResult {
    wait::until(text, LIMIT, || async { has_logged(cluster, node, text).then_some(()).ok_or(format!("node {node}")) }).await?;
    Ok(())
}

/// The first answer of a node to a strong query.
async fn first_count(cluster: &Cluster, node: u64, name: &str) -> anyhow::Result<Option<f64>> {
    let (client, query) = (cluster.client(node), format!("sum(count_over_time({name}[3h]))"));
    let ask = || async { client.number(&query, recent_second() as f64).await.map_err(|error| error.to_string()) };
    Ok(wait::until("an answer", LIMIT, ask).await?)
}

/// Node 3 is copied last and started last. `elections` take place between the copies.
async fn restore_from_copies(rounds_between: i64, rounds_after: i64, elections: usize, query: &str) -> TestResult {
    let mut cluster = Cluster::start_with(TERN, 3, &arguments("15d")).await?;
    write(&cluster, "first", 5).await?;
    let mut copies = vec![copy(&cluster, 1, query).await?, copy(&cluster, 2, query).await?];
    for _ in 0..elections {
        restart(&mut cluster, &[1, 2, 3]).await?;
    }
    write(&cluster, "between", rounds_between).await?;
    first_count(&cluster, 3, "between").await?;
    copies.push(copy(&cluster, 3, query).await?);
    cluster.kill_all()?;
    for (node, copy) in (1..).zip(copies) {
        restore(&mut cluster, node, &copy)?;
    }
    restart(&mut cluster, &[1, 2]).await?;
    write(&cluster, "after", rounds_after).await?;
    // Alone, node 3 cannot know yet that its ids of `between` are those of `after` now.
    cluster.kill_all()?;
    cluster.start_node(3)?;
    let early: Value = (0..SERIES).map(|n| element("between", &[("n", &n.to_string())], recent_second() - 7200, 1)).collect();
    let send_until = |client: tern_jepsen::client::Client, is_wanted: fn(&tern_jepsen::client::Answer) -> bool| {
        let early = &early;
        async move { wait::until("a write", LIMIT, || async { client.ingest(early).await.ok().filter(is_wanted).ok_or(String::new()) }).await }
    };
    send_until(cluster.client(3), |answer| answer.text().contains("majority")).await?;
    [1, 2].into_iter().try_for_each(|node| cluster.start_node(node))?;
    send_until(cluster.client(3), |answer| answer.status == 204).await?;
    for _ in 0..2 {
        for node in [3, 2, 1] {
            assert_eq!(first_count(&cluster, node, "after").await?, Some((rounds_after * SERIES) as f64), "node {node}");
            assert_eq!(first_count(&cluster, node, "between").await?, Some(SERIES as f64), "node {node}");
        }
        cluster.wait_replicas_equal().await?;
        let document =
            || async { cluster.client(3).get("/api/v1/kv/last", &[]).await.ok().and_then(|it| it.data().ok()).ok_or(String::new()) };
        assert_eq!(wait::until("the document", LIMIT, document).await?["value"], "after");
        restart(&mut cluster, &[1, 2, 3]).await?;
    }
    assert!(has_logged(&cluster, 3, "has diverged from the leader"));
    assert!(cluster.data_directory(3)?.join("damaged-3-1/state").exists(), "what only node 3 had is kept");
    cluster.finish()
}

#[tokio::test]
async fn a_copy_that_is_ahead_of_the_restored_cluster_is_replaced() -> TestResult {
    restore_from_copies(60, 5, 0, "").await
}

#[tokio::test]
async fn an_unsealed_copy_that_the_restored_cluster_has_overtaken_is_replaced() -> TestResult {
    restore_from_copies(5, 60, 0, "?skip_head=true").await
}

#[tokio::test]
async fn a_copy_of_a_later_term_does_not_overrule_the_restored_cluster() -> TestResult {
    restore_from_copies(20, 5, 3, "").await
}

#[tokio::test]
async fn copies_that_are_restored_twice_do_not_repeat_their_terms() -> TestResult {
    let mut cluster = Cluster::start_with(TERN, 3, &arguments("15d")).await?;
    let copies = [copy(&cluster, 1, "").await?, copy(&cluster, 2, "").await?];
    for (name, rounds, started) in [("abandoned", 10, &[1, 2, 3][..]), ("kept", 30, &[1, 2])] {
        cluster.kill_all()?;
        (1..).zip(&copies).try_for_each(|(node, copy)| restore(&mut cluster, node, copy))?;
        restart(&mut cluster, started).await?;
        write(&cluster, name, rounds).await?;
        first_count(&cluster, started[started.len() - 1], name).await?;
    }
    cluster.start_node(3)?;
    assert_eq!(first_count(&cluster, 3, "kept").await?, Some((30 * SERIES) as f64));
    assert_eq!(first_count(&cluster, 3, "abandoned").await?, None);
    cluster.finish()
}

/// As by the snapshot of a virtual machine or a file system: nothing tells the node that its directory is a copy.
#[tokio::test]
async fn a_node_whose_disk_was_set_back_stores_what_it_acknowledges() -> TestResult {
    let mut cluster = Cluster::start_with(TERN, 3, &arguments("15d")).await?;
    let snapshot = cluster.run_directory().join("snapshot");
    cluster.terminate(1).await?;
    copy_folder(cluster.data_directory(1)?, &snapshot)?;
    for name in ["before", "after"] {
        restore(&mut cluster, 1, &snapshot)?;
        cluster.start_node(1)?;
        cluster.wait_node_ready(1).await?;
        write(&cluster, name, 10).await?;
        assert_eq!(first_count(&cluster, 2, name).await?, Some((10 * SERIES) as f64), "{name}");
        cluster.terminate(1).await?;
    }
    cluster.finish()
}

#[tokio::test]
async fn a_replica_that_lacks_samples_is_found_and_healed() -> TestResult {
    let mut cluster = Cluster::start_with(TERN, 3, &arguments("15d")).await?;
    let time = recent_second() - 5 * DAY_S;
    expect_status(&cluster.client(1).ingest(&[element("old", &[], time, 7)].into_iter().collect()).await?, 204);
    assert_eq!(cluster.client(3).number("old", time as f64).await?, Some(7.0));
    expect_status(&cluster.client(3).post("/debug/flush", &[], "").await?, 204);
    // One start with a wrong retention.
    cluster.terminate(3).await?;
    cluster.set_arguments(&[&arguments("1d")[..], &["--storage-retention-5m", "0s", "--storage-retention-1h", "0s"]].concat());
    cluster.start_node(3)?;
    wait_logged(&cluster, 3, "dropped expired samples").await?;
    cluster.terminate(3).await?;
    cluster.set_arguments(&arguments("15d"));
    cluster.start_node(3)?;
    wait_logged(&cluster, 3, "replicas differ: node 3 differs from the majority").await?;
    wait_logged(&cluster, 3, "the replica is healed").await?;
    cluster.wait_replicas_equal().await?;
    assert!(cluster.client(3).get("/metrics", &[]).await?.text().contains("tern_consistency_mismatched_groups 1"));
    let status = std::process::Command::new(TERN).args(["admin", "--http", &cluster.node(1)?.http.address(), "status"]).output()?;
    assert!(String::from_utf8_lossy(&status.stdout).contains("node 3 differs from the majority"), "{status:?}");
    let (client, page) = (cluster.client(1), cluster.client(3).get("/metrics", &[]).await?.text());
    expect_status(&client.post("/api/v1/import/prometheus", &[], page).await?, 204);
    load_own_rules(&client).await?;
    wait::until("the alert to fire", LIMIT, || async {
        let alerts = client.get("/api/v2/alerts", &[]).await.map_err(|error| error.to_string())?.text();
        if alerts.contains("TernReplicasDiffer") { Ok(()) } else { Err(alerts) }
    })
    .await?;
    cluster.finish()
}

#[tokio::test]
async fn a_replica_that_rolls_up_later_deletes_and_imports_the_same() -> TestResult {
    let mut cluster = Cluster::start_on(Ground { clocks: Some(0), ..Ground::loopback() }, TERN, 3, &arguments("60d")).await?;
    let start = (recent_second() / DAY_S - 20) * DAY_S;
    // A counter with a reset, and NaN as the first, a middle and the last sample of an hour.
    let value = |minute: i64| if [60, 150, 239].contains(&minute) { "NaN".to_owned() } else { (minute % 200).to_string() };
    let lines: String = (0..1440).map(|minute| format!("x {} {}\n", value(minute), (start + minute * 60 + 7) * 1000)).collect();
    expect_status(&cluster.client(1).post("/api/v1/import/prometheus", &[], lines).await?, 204);
    let (query, noon) = ("increase(x[12h]) + delta(x[12h]) + increase(x[710m])", start + DAY_S / 2);
    let mut raw = None;
    for (_, client) in cluster.clients() {
        raw = client.number(query, noon as f64).await?;
        expect_status(&client.post("/debug/flush", &[], "").await?, 204);
    }
    cluster.set_arguments(&arguments("15d"));
    restart(&mut cluster, &[1, 2]).await?;
    // After the retention was shortened, the leader waits a minute for a missing replica, whose disk may be full.
    for minutes in 1..=3 {
        wait::pace(Duration::from_secs(2)).await;
        cluster.numbers().into_iter().try_for_each(|node| cluster.set_clock(node, &format!("+{minutes}m x1.0")))?;
    }
    wait_logged(&cluster, 1, "rolled up old samples").await?;
    let rolled = cluster.client(1).number(query, noon as f64).await?;
    assert!(raw.zip(rolled).is_some_and(|(raw, rolled)| (raw - rolled).abs() < 1e-6), "{raw:?} became {rolled:?}");
    let cut = cluster.client(1).number("increase(x[10m])", (start + 72 * 60) as f64).await?;
    assert!(cut.is_some_and(|cut| (cut - 10.0).abs() < 1.0), "{cut:?} where a window cuts an aggregate that begins with NaN");
    let range = [("match[]", "x"), ("start", &noon.to_string()), ("end", &(noon + 59).to_string())];
    expect_status(&cluster.client(1).send_form("POST", "/api/v1/admin/tsdb/delete_series", &range).await?, 204);
    cluster.set_arguments(&arguments("60d"));
    restart(&mut cluster, &[1, 2, 3]).await?;
    // One beside an aggregate, and one where it was deleted.
    let imported = cluster.client(1).ingest(&[start + 30, noon + 30].map(|time| element("x", &[], time, 1)).into_iter().collect()).await?;
    assert!(imported.header("x-tern-warning").is_some_and(|text| text.starts_with("1 sample is not stored")), "{:?}", imported.headers);
    for (node, client) in cluster.clients() {
        assert_eq!(client.number("count_over_time(x[1d])", (start + DAY_S) as f64).await?, Some(1381.0), "node {node}");
        assert!(!has_logged(&cluster, node, "replicas differ"));
    }
    cluster.finish()
}
