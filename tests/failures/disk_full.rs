//! A node's disk fills up: it reports that, others lead, nothing is lost or corrupted, and it resumes by itself when space is free again.
//!
//! The disks are real: ext4 in files, mounted. That needs root.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;
use tern_jepsen::checker::sample_set::{self, Verdict};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;
use tern_jepsen::workload::sample_set::SampleSetLoad;

use super::rules::wait_for_alerts;
use crate::rules::Sink;
use crate::support::*;

const LIMIT: Duration = Duration::from_secs(60);
const DISK_BYTES: u64 = 1 << 30;
const FREE_BYTES_MIN: u64 = 128 << 20;
const SETTINGS: [&str; 6] = ["--storage-free-bytes-min", "128MiB", "--storage-reserve-bytes", "16MiB", "--web-enable-admin-api", "true"];

fn run(program: &str, arguments: &[&str]) -> TestResult {
    let output = Command::new(program).args(arguments).output().with_context(|| format!("run {program}"))?;
    ensure!(output.status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// A small disk of its own, mounted where a node keeps its data. Gone when dropped.
struct SmallDisk {
    mounted: PathBuf,
}

impl SmallDisk {
    /// Moves what is in `folder` onto a new disk that is mounted there.
    fn under(folder: &Path) -> anyhow::Result<Self> {
        let text = |path: &Path| path.to_str().map(str::to_owned).context("a path that is text");
        let (image, aside) = (folder.with_extension("image"), folder.with_extension("aside"));
        std::fs::File::create(&image)?.set_len(DISK_BYTES)?;
        run("mkfs.ext4", &["-q", "-F", "-m", "0", &text(&image)?])?;
        std::fs::rename(folder, &aside)?;
        std::fs::create_dir(folder)?;
        run("mount", &["-o", "loop", &text(&image)?, &text(folder)?])?;
        let disk = Self { mounted: folder.to_path_buf() };
        run("cp", &["-a", &format!("{}/.", text(&aside)?), &text(folder)?])?;
        Ok(disk)
    }

    /// Leaves this much free space.
    fn fill(&self, free_bytes: u64) -> TestResult {
        let output = Command::new("df").args(["--output=avail", "-B1"]).arg(&self.mounted).output()?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let free: u64 = text.lines().nth(1).context("df says nothing")?.trim().parse()?;
        let filler = self.mounted.join("filler");
        let bytes = free.checked_sub(free_bytes).context("the disk is fuller than wanted already")?;
        run("fallocate", &["-l", &bytes.to_string(), filler.to_str().context("text")?])
    }

    fn empty(&self) -> TestResult {
        Ok(std::fs::remove_file(self.mounted.join("filler"))?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.mounted).status();
    }
}

async fn cluster_on_small_disks(numbers: &[u64]) -> anyhow::Result<(Vec<SmallDisk>, Cluster)> {
    let mut cluster = Cluster::start_with(TERN, 3, &SETTINGS).await?;
    let mut disks = Vec::new();
    for &number in numbers {
        cluster.terminate(number).await?;
        disks.push(SmallDisk::under(cluster.data_directory(number)?)?);
        cluster.start_node(number)?;
        cluster.wait_ready().await?;
    }
    Ok((disks, cluster))
}

async fn wait_refused(cluster: &Cluster, number: u64) -> TestResult {
    let batch: Value = [element("refused", &[], recent_second(), 1)].into_iter().collect();
    wait::until("writes to be refused", LIMIT, || async {
        let answer = cluster.client(number).ingest(&batch).await.map_err(|error| error.to_string())?;
        match (answer.status, answer.header("retry-after")) {
            (503, Some(_)) if answer.text().contains("nearly full") => Ok(()),
            _ => Err(format!("{}: {:.200}", answer.status, answer.text())),
        }
    })
    .await?;
    Ok(())
}

async fn wait_taken(cluster: &Cluster, number: u64, batch: &Value) -> TestResult {
    wait::until("writes to be taken", LIMIT, || async {
        let answer = cluster.client(number).ingest(batch).await.map_err(|error| error.to_string())?;
        if answer.status == 204 { Ok(()) } else { Err(format!("{}: {:.200}", answer.status, answer.text())) }
    })
    .await?;
    Ok(())
}

fn series(name: &str, count: usize, at: i64) -> Value {
    (0..count).map(|n| element(name, &[("n", &n.to_string())], at, n)).collect()
}

async fn delete(cluster: &Cluster, number: u64, name: &str) -> TestResult {
    let answer = cluster.client(number).post(&format!("/api/v1/admin/tsdb/delete_series?match[]={name}"), &[], "").await?;
    expect_status(&answer, 204);
    Ok(())
}

#[tokio::test]
async fn a_full_node_refuses_hands_over_answers_queries_and_recovers_without_a_restart() -> TestResult {
    if !is_root() {
        eprintln!("not run: mounting a disk needs root");
        return Ok(());
    }
    let (disks, mut cluster) = cluster_on_small_disks(&[2]).await?;
    let processes = cluster.process_ids();
    let at = recent_second();
    wait_taken(&cluster, 1, &series("kept", 500, at)).await?;
    wait_taken(&cluster, 1, &series("deleted", 500, at)).await?;
    let load = SampleSetLoad::start(cluster.clients(), 3);
    load.wait_acknowledged(60, LIMIT).await?;

    // It leads something, so that there is something to hand over.
    let (group, _) = *cluster.leaders(1).await?.iter().find(|(group, _)| *group > 0).context("no shard has a leader")?;
    let address = cluster.node(1)?.http.address();
    wait::until("node 2 to lead", LIMIT, || async {
        let leaders = cluster.leaders(1).await.map_err(|error| error.to_string())?;
        if leaders.contains(&(group, 2)) {
            return Ok(());
        }
        let moved = run(TERN, &["admin", "--http", &address, "transfer-leader", &group.to_string(), "--to", "2"]);
        Err(format!("{moved:?}, {leaders:?}"))
    })
    .await?;
    // Less than half of what it should be: it takes no large appends any more.
    disks[0].fill(FREE_BYTES_MIN / 4)?;
    let filled = Instant::now();
    cluster.wait_led_by_others(1, 2).await?;
    println!("all leaders had moved {:.2} s after the disk was full", filled.elapsed().as_secs_f64());
    wait_refused(&cluster, 2).await?;
    // The others go on without it,
    load.wait_acknowledged(60, LIMIT).await?;
    // with batches larger than it would take.
    wait_taken(&cluster, 1, &series("while_full", 4000, at)).await?;
    // It answers what was acknowledged elsewhere, and deletes.
    let client = cluster.client(2);
    assert_eq!(client.number("count(while_full)", at as f64).await?, Some(4000.0));
    assert_eq!(client.number("count(kept)", at as f64).await?, Some(500.0));
    delete(&cluster, 2, "deleted").await?;
    assert_eq!(client.number("count(deleted)", at as f64).await?, None);
    cluster.wait_led_by_others(1, 2).await?;

    disks[0].empty()?;
    wait_taken(&cluster, 2, &series("after", 500, at)).await?;
    cluster.wait_ready().await?;
    let recording = load.finish(&cluster.clients()).await?;
    let report = sample_set::check(&recording.operations);
    assert_eq!(report.verdict(), Verdict::Valid, "{report}");
    print!("{report}");
    cluster.wait_replicas_equal().await?;
    assert_eq!(cluster.process_ids(), processes, "nobody was restarted");
    // Its disk holds everything, too.
    cluster.kill(1)?;
    wait_taken(&cluster, 3, &series("without_1", 10, at)).await?;
    for (name, count) in [("kept", 500.0), ("while_full", 4000.0), ("after", 500.0)] {
        assert_eq!(cluster.client(2).number(&format!("count({name})"), at as f64).await?, Some(count), "{name}");
    }
    cluster.terminate(2).await?;
    drop(disks);
    cluster.finish()
}

/// Chaos seed 4033: a full node kept its rule groups, and their alerts were not sent for four minutes.
#[tokio::test]
async fn the_rules_of_a_full_node_move_to_the_others() -> TestResult {
    const GROUPS: u32 = 24;
    if !is_root() {
        eprintln!("not run: mounting a disk needs root");
        return Ok(());
    }
    let (disks, mut cluster) = cluster_on_small_disks(&[2]).await?;
    let client = cluster.client(1);
    for group in 0..GROUPS {
        let rules = format!("{{name: g{group}, interval: 1s, rules: [{{record: made, expr: time(), labels: {{group: g{group}}}}}]}}");
        expect_status(&client.post("/config/v1/rules/full", &[], rules).await?, 202);
    }
    disks[0].fill(FREE_BYTES_MIN / 4)?;
    wait_refused(&cluster, 2).await?;
    let since_full = format!("count(made > {})", now_ms() / 1000 + 1);
    wait::until("every group to record again", LIMIT, || async {
        match client.number(&since_full, now_ms() as f64 / 1000.0).await {
            Ok(Some(count)) if count == f64::from(GROUPS) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await?;
    cluster.terminate(2).await?;
    drop(disks);
    cluster.finish()
}

#[tokio::test]
async fn alerts_fire_and_none_resolves_while_the_writes_of_their_group_fail() -> TestResult {
    if !is_root() {
        eprintln!("not run: mounting a disk needs root");
        return Ok(());
    }
    let sink = Sink::start().await?;
    let mut cluster = Cluster::start_with(TERN, 1, &[&SETTINGS[..], &["--alerting-alertmanagers", &sink.address]].concat()).await?;
    cluster.terminate(1).await?;
    let disk = SmallDisk::under(cluster.data_directory(1)?)?;
    cluster.start_node(1)?;
    cluster.wait_ready().await?;
    let client = cluster.client(1);
    // Older than the first iteration.
    wait_taken(&cluster, 1, &series("level", 1, now_ms() - 10_000)).await?;
    let groups = [
        ("g", "{record: one, expr: vector(1)}, {alert: High, expr: level and on () one}, {alert: Absent, expr: absent(level)}"),
        // Its backfill writes nothing.
        ("h", "{alert: AlsoAbsent, expr: absent(level)}, {alert: AlsoHigh, expr: level}"),
    ];
    for (name, rules) in groups {
        expect_status(&client.post("/config/v1/rules/n", &[], format!("{{name: {name}, interval: 1s, rules: [{rules}]}}")).await?, 202);
    }
    wait_for_alerts(&sink, &["High", "AlsoHigh"]).await?;
    disk.fill(FREE_BYTES_MIN / 4)?;
    wait::until("both groups to fail", LIMIT, || async {
        let rules = client.get("/api/v1/rules", &[]).await.map_err(|error| error.to_string())?;
        let groups = rules.data().map_err(|error| error.to_string())?["groups"].take();
        if (0..2).all(|group| groups[group].to_string().contains("nearly full")) { Ok(()) } else { Err(groups.to_string()) }
    })
    .await?;
    assert!(sink.of("Absent").is_empty());
    delete(&cluster, 1, "level").await?;
    wait_for_alerts(&sink, &["Absent", "AlsoAbsent"]).await?;
    let alerts = client.get("/api/v1/alerts", &[]).await?.text();
    assert!(alerts.contains(r#""alertname":"High""#) && alerts.contains(r#""alertname":"AlsoHigh""#), "{alerts}");
    // The iterations stayed due. Writes are retried for 8 s, so these are some that failed.
    let now = now_ms() as f64 / 1000.0;
    disk.empty()?;
    wait::until("the recording rule to be backfilled", LIMIT, || async {
        let found = client.number("count_over_time(one[7s])", now).await;
        if matches!(found, Ok(Some(7.0))) { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await?;
    cluster.terminate(1).await?;
    drop(disk);
    cluster.finish()
}

#[tokio::test]
async fn when_all_disks_are_full_queries_and_deletions_go_on() -> TestResult {
    if !is_root() {
        eprintln!("not run: mounting a disk needs root");
        return Ok(());
    }
    let (disks, mut cluster) = cluster_on_small_disks(&[1, 2, 3]).await?;
    let at = recent_second();
    wait_taken(&cluster, 1, &series("kept", 500, at)).await?;
    wait_taken(&cluster, 1, &series("deleted", 500, at)).await?;
    for disk in &disks {
        disk.fill(FREE_BYTES_MIN / 4)?;
    }
    for number in cluster.numbers() {
        wait_refused(&cluster, number).await?;
    }
    delete(&cluster, 2, "deleted").await?;
    for (number, client) in cluster.clients() {
        assert_eq!(client.number("count(kept)", at as f64).await?, Some(500.0), "node {number}");
        assert_eq!(client.number("count(deleted)", at as f64).await?, None, "node {number}");
    }
    disks.iter().try_for_each(SmallDisk::empty)?;
    wait_taken(&cluster, 3, &series("after", 500, at)).await?;
    cluster.wait_ready().await?;
    cluster.wait_replicas_equal().await?;
    for number in cluster.numbers() {
        cluster.terminate(number).await?;
    }
    drop(disks);
    cluster.finish()
}

/// Random values a minute apart: their aggregates over five minutes are larger than they are.
#[tokio::test]
async fn a_shorter_retention_frees_room_on_a_full_disk_and_replicas_stay_equal() -> TestResult {
    if !is_root() {
        eprintln!("not run: mounting a disk needs root");
        return Ok(());
    }
    let (disks, mut cluster) = cluster_on_small_disks(&[2]).await?;
    let start = (recent_second() / 86_400 - 6) * 86_400;
    for n in 0..20 {
        let sample = |minute: i64| element("old", &[("n", &n.to_string())], start + minute * 60 + 7, rand::random::<f64>());
        wait_taken(&cluster, 1, &(0..2 * 1440).map(sample).collect()).await?;
    }
    cluster.wait_replicas_equal().await?;
    for (_, client) in cluster.clients() {
        expect_status(&client.post("/debug/flush", &[], "").await?, 204);
    }
    let client = cluster.client(2);
    let bytes = async |name: &str| -> anyhow::Result<f64> {
        let page = client.get("/metrics", &[]).await?.text();
        let value = page.lines().find_map(|line| line.strip_prefix(&format!("tern_storage_{name}_bytes ")));
        Ok(value.context("no such metric")?.parse()?)
    };
    let raw = bytes("raw").await?;
    for number in cluster.numbers() {
        cluster.terminate(number).await?;
    }
    disks[0].fill(40 << 20)?;
    cluster.set_arguments(&[&SETTINGS[..], &["--storage-retention", "2d"]].concat());
    // The full node comes last, as in a restart of one after the other.
    for number in [1, 3, 2] {
        cluster.start_node(number)?;
    }
    wait::until("the raw samples to go", LIMIT, || async {
        bytes("raw").await.map_err(|error| error.to_string()).and_then(|left| if left == 0.0 { Ok(()) } else { Err(format!("{left}")) })
    })
    .await?;
    let aggregates = bytes("rollup").await?;
    assert!(aggregates < raw / 2.0, "{raw} bytes became {aggregates}");
    cluster.wait_ready().await?;
    for (number, client) in cluster.clients() {
        let count = client.number("sum(count_over_time(old[2d]))", (start + 2 * 86_400) as f64).await?;
        assert_eq!(count, Some(20.0 * 2880.0), "node {number}");
    }
    cluster.wait_replicas_equal().await?;
    for number in cluster.numbers() {
        cluster.terminate(number).await?;
    }
    drop(disks);
    cluster.finish()
}

/// Gives the last node a disk for its state database alone, so that its log keeps working, and writes random values of one past day.
/// Returns the day's first second too.
async fn cluster_with_a_day(nodes: u64, series: usize, samples: i64) -> anyhow::Result<(SmallDisk, Cluster, i64)> {
    let mut cluster = Cluster::start_with(TERN, nodes as _, &SETTINGS).await?;
    cluster.terminate(nodes).await?;
    let disk = SmallDisk::under(&cluster.data_directory(nodes)?.join("state"))?;
    cluster.start_node(nodes)?;
    cluster.wait_ready().await?;
    let start = (recent_second() / 86_400 - 6) * 86_400;
    let timestamps = Vec::from_iter((0..samples).map(|at| start * 1000 + 7 + at * (86_400_000 / samples)));
    let line = |n: usize, timestamps: &[i64]| {
        let values = Vec::from_iter(timestamps.iter().map(|_| rand::random::<f64>()));
        format!("{}\n", serde_json::json!({"metric": {"__name__": "old", "n": n.to_string()}, "values": values, "timestamps": timestamps}))
    };
    let lines = Vec::from_iter((0..series).flat_map(|n| timestamps.chunks(1000).map(move |part| line(n, part))));
    for lines in lines.chunks(100) {
        let answer = cluster.client(1).post("/api/v1/import", &[], lines.concat()).await?;
        ensure!(answer.status < 300, "{}", answer.text());
    }
    Ok((disk, cluster, start))
}

async fn count_of_day(cluster: &Cluster, number: u64, start: i64) -> anyhow::Result<Option<f64>> {
    cluster.client(number).number("sum(count_over_time(old[1d]))", (start + 86_400) as f64).await
}

#[tokio::test]
async fn a_node_whose_seal_does_not_fit_answers_queries_restarts_and_recovers() -> TestResult {
    if !is_root() {
        eprintln!("not run: mounting a disk needs root");
        return Ok(());
    }
    let (disk, mut cluster, start) = cluster_with_a_day(1, 1, 1_728_000).await?;
    disk.fill(10 << 20)?;
    for is_restarted in [false, true] {
        if is_restarted {
            cluster.kill(1)?;
            cluster.start_node(1)?;
            cluster.wait_ready().await?;
        }
        let answer = cluster.client(1).post("/debug/flush", &[], "").await?;
        assert!(answer.text().contains("too little free disk space"), "{}: {}", answer.status, answer.text());
        wait_refused(&cluster, 1).await?;
        assert_eq!(count_of_day(&cluster, 1, start).await?, Some(1_728_000.0));
    }
    disk.empty()?;
    wait_taken(&cluster, 1, &series("after", 10, recent_second())).await?;
    cluster.kill(1)?;
    cluster.start_node(1)?;
    cluster.wait_ready().await?;
    assert_eq!(count_of_day(&cluster, 1, start).await?, Some(1_728_000.0));
    cluster.terminate(1).await?;
    drop(disk);
    cluster.finish()
}

/// A leader refuses such a deletion. A follower cannot, and waits.
#[tokio::test]
async fn a_deletion_in_a_day_whose_rollup_does_not_fit_stops_no_node() -> TestResult {
    if !is_root() {
        eprintln!("not run: mounting a disk needs root");
        return Ok(());
    }
    for full in [1, 3] {
        let (disk, mut cluster, start) = cluster_with_a_day(full, 4500, 576).await?;
        cluster.wait_replicas_equal().await?;
        for (_, client) in cluster.clients() {
            expect_status(&client.post("/debug/flush", &[], "").await?, 204);
        }
        for number in cluster.numbers() {
            cluster.terminate(number).await?;
        }
        disk.fill(16 << 20)?;
        cluster.set_arguments(&[&SETTINGS[..], &["--storage-retention", "2d"]].concat());
        cluster.numbers().into_iter().try_for_each(|number| cluster.start_node(number))?;
        cluster.wait_ready().await?;
        let processes = cluster.process_ids();
        let postponed = wait::until("the rollups to be postponed", LIMIT, || async {
            let count = cluster.log_lines("the rollup is postponed").map_err(|error| error.to_string())?.len();
            if count >= 3 { Ok(()) } else { Err(format!("{count} are")) }
        });
        let path = format!("/api/v1/admin/tsdb/delete_series?match[]=old&end={}", start + 43_200);
        // Also deletions that arrive while a rollup is being ordered.
        let (client, of_none) = (cluster.client(1), path.replace("=old", "=none"));
        let race = async || while full == 1 && client.post(&of_none, &[], "").await.is_ok_and(|answer| answer.status == 204) {};
        tokio::join!(postponed, race(), race()).0?;
        let wait_deleted = || {
            wait::until("the deletion", LIMIT, || async {
                let answer = cluster.client(1).post(&path, &[], "").await.map_err(|error| error.to_string())?;
                if answer.status == 204 { Ok(()) } else { Err(answer.text().to_string()) }
            })
        };
        if full == 1 {
            let answer = cluster.client(1).post(&path, &[], "").await?;
            assert!(answer.status == 503 && answer.text().contains("whole UTC days"), "{}: {}", answer.status, answer.text());
        } else {
            wait_deleted().await?;
            wait_refused(&cluster, full).await?;
        }
        wait_taken(&cluster, 1, &series("meanwhile", 100, recent_second())).await?;
        assert_eq!(count_of_day(&cluster, full, start).await?, Some(4500.0 * if full == 1 { 576.0 } else { 288.0 }));

        disk.empty()?;
        wait_deleted().await?;
        wait_taken(&cluster, full, &series("after", 100, recent_second())).await?;
        cluster.wait_replicas_equal().await?;
        assert_eq!(count_of_day(&cluster, full, start).await?, Some(4500.0 * 288.0));
        assert_eq!(cluster.process_ids(), processes);
        cluster.terminate(full).await?;
        drop(disk);
        cluster.finish()?;
    }
    Ok(())
}

#[tokio::test]
async fn alerts_do_not_take_the_last_free_space() -> TestResult {
    if !is_root() {
        eprintln!("not run: mounting a disk needs root");
        return Ok(());
    }
    let mut cluster = Cluster::start_with(TERN, 1, &SETTINGS).await?;
    cluster.terminate(1).await?;
    let disk = SmallDisk::under(cluster.data_directory(1)?)?;
    cluster.start_node(1)?;
    cluster.wait_ready().await?;
    disk.fill(40 << 20)?;
    wait_refused(&cluster, 1).await?;
    let client = cluster.client(1);
    let post = async |name: &str, count: usize| {
        let noise = || String::from_iter((0..300).map(|_| format!("{:x}", rand::random::<u128>())));
        let alert = |number: usize| serde_json::json!({"labels": {name: number.to_string()}, "annotations": {"a": noise()}});
        client.post("/api/v2/alerts", &[("content-type", "application/json")], Value::from_iter((0..count).map(alert)).to_string()).await
    };
    // The same alerts again and again take no more of their quota.
    while post("large", 150).await?.status == 200 {}
    let small = || async { post("small", 1).await.ok().filter(|answer| answer.status == 200).ok_or_else(String::new) };
    wait::until("a small alert to be taken", LIMIT, small).await?;
    cluster.terminate(1).await?;
    drop(disk);
    cluster.finish()
}
