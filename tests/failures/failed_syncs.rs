//! A failed sync ends the process with an error, because the state of the disk is then unknown. The next start reads what is really there.
//! A read that hangs on one node does not hold up its queries of a shard that others have. A node whose syncs hang hands over its work.
//!
//! strace makes the system call fail in the running process. If it is not installed, the test proves nothing and says so.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;

use crate::support::*;

const LIMIT: Duration = Duration::from_secs(60);

/// Makes a system call of a process fail from now on. Ends with the process, or when dropped.
struct Fault {
    strace: Child,
}

impl Fault {
    async fn inject(process: u32, call: &str, fault: &str) -> anyhow::Result<Self> {
        let inject = format!("inject={call}:{fault}");
        let trace = format!("trace={call}");
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-o", "/dev/null", "-e", &trace, "-e", &inject, "-p", &process.to_string()]);
        let strace = strace.stdin(Stdio::null()).stderr(Stdio::null()).spawn().context("start strace")?;
        let fault = Self { strace };
        wait::until("all threads to be traced", LIMIT, || async {
            let tasks = std::fs::read_dir(format!("/proc/{process}/task")).map_err(|error| error.to_string())?;
            let untraced = tasks.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("status")).ok());
            match untraced.filter(|status| status.contains("TracerPid:\t0\n")).count() {
                0 => Ok(()),
                count => Err(format!("{count} are not yet")),
            }
        })
        .await?;
        Ok(fault)
    }
}

impl Drop for Fault {
    fn drop(&mut self) {
        let _ = self.strace.kill();
        let _ = self.strace.wait();
    }
}

fn has_strace() -> bool {
    let found = Command::new("strace").arg("-V").stdout(Stdio::null()).status().is_ok_and(|status| status.success());
    if !found {
        eprintln!("not run: strace is not installed");
    }
    found
}

fn batch(name: &str, at: i64) -> Value {
    (0..500).map(|n| element(name, &[("n", &n.to_string())], at, n)).collect()
}

async fn wait_ended(cluster: &mut Cluster, number: u64) -> anyhow::Result<String> {
    let said = wait::until("the process to end", LIMIT, || {
        let ended = cluster.take_ended(number);
        async move { ended.map_err(|error| error.to_string()) }
    })
    .await?;
    Ok(said)
}

/// Breaks `call` on node 2 while `provoke` gives it work, and sees it end, restart, and lose nothing.
async fn survives(call: &str, flush: bool, reason: &str) -> TestResult {
    if !has_strace() {
        return Ok(());
    }
    let mut cluster = three_nodes().await?;
    let at = recent_second();
    expect_status(&cluster.client(1).ingest(&batch("before", at)).await?, 204);
    let process = cluster.process_ids()[1];
    let fault = Fault::inject(process, call, "error=EIO").await?;
    // Two of three acknowledge it.
    expect_status(&cluster.client(1).ingest(&batch("meanwhile", at)).await?, 204);
    if flush {
        // Whatever it answers, if it still can.
        let _ = cluster.client(2).post("/debug/flush", &[], "").await;
    }
    let said = wait_ended(&mut cluster, 2).await?;
    assert!(said.contains(reason) && said.contains("the process ends"), "{said}");
    drop(fault);
    cluster.start_node(2)?;
    cluster.wait_ready().await?;
    expect_status(&cluster.client(2).ingest(&batch("after", at)).await?, 204);
    for (number, client) in cluster.clients() {
        for name in ["before", "meanwhile", "after"] {
            let count = client.number(&format!("count({name})"), at as f64).await?;
            assert_eq!(count, Some(500.0), "{name} on node {number}");
        }
    }
    cluster.wait_replicas_equal().await?;
    cluster.finish()
}

#[tokio::test]
async fn a_failed_sync_of_the_log_ends_the_process() -> TestResult {
    survives("fdatasync", false, "cannot write the Raft log").await
}

/// RocksDB syncs directories with this call, when a sealed file is taken in.
#[tokio::test]
async fn a_failed_sync_while_sealing_ends_the_process() -> TestResult {
    survives("fsync", true, "storage failed").await
}

#[tokio::test]
async fn a_follower_that_lags_in_applying_asks_other_replicas() -> TestResult {
    if !has_strace() {
        return Ok(());
    }
    let mut cluster = Cluster::start_with(TERN, 3, &["--raft-balance-after", "0s"]).await?;
    let at = recent_second();
    let sample = |at| serde_json::json!([element("m", &[], at, 1)]);
    expect_status(&cluster.client(2).ingest(&sample(at)).await?, 204);
    assert_eq!(cluster.client(2).number("count_over_time(m[1h])", at as f64).await?, Some(1.0));
    assert!(cluster.client(2).post("/debug/flush", &[], "").await?.status < 300);
    // Afterwards it leads nothing, and has the sample only on disk.
    cluster.kill(2)?;
    cluster.wait_led_by_others(1, 2).await?;
    cluster.start_node(2)?;
    cluster.wait_ready().await?;
    let fault = Fault::inject(cluster.process_ids()[1], "pread64", "delay_enter=60s").await?;
    expect_status(&cluster.client(1).ingest(&sample(at - 1)).await?, 204);
    for _ in 0..30 {
        assert_eq!(cluster.client(2).number("count_over_time(m[1h])", at as f64).await?, Some(2.0));
    }
    drop(fault);
    let page = cluster.client(2).get("/metrics", &[]).await?.text();
    let waited = page.lines().find_map(|line| line.strip_prefix("tern_query_barrier_seconds_sum ")).context("no sum")?;
    assert!(waited.parse::<f64>()? < 30.0, "each query has waited its whole second for the replica");
    cluster.finish()
}

#[tokio::test]
async fn a_node_whose_disk_hangs_gives_up_its_leaderships_and_is_not_ready() -> TestResult {
    if !has_strace() {
        return Ok(());
    }
    let mut cluster = three_nodes().await?;
    let (at, slow) = (recent_second(), cluster.leaders(1).await?[0].1);
    let other = slow % 3 + 1;
    let fault = Fault::inject(cluster.process_ids()[slow as usize - 1], "fdatasync", "delay_enter=600s").await?;
    expect_status(&cluster.client(other).ingest(&batch("meanwhile", at)).await?, 204);
    cluster.wait_led_by_others(other, slow).await?;
    expect_status(&cluster.client(other).post("/metrics/job/pushed", &[], "pushed 1\n").await?, 200);
    wait::until("the node to say that it is not ready", LIMIT, || async {
        let status = cluster.client(slow).get("/-/ready", &[]).await.map_err(|error| error.to_string())?.status;
        if status == 503 { Ok(()) } else { Err(status.to_string()) }
    })
    .await?;
    drop(fault);
    cluster.wait_ready().await?;
    assert_eq!(cluster.client(slow).number("count(meanwhile)", at as f64).await?, Some(500.0));
    cluster.finish()
}

#[tokio::test]
async fn leaders_are_elected_although_a_sync_takes_longer_than_the_election_timeout() -> TestResult {
    if !has_strace() {
        return Ok(());
    }
    let mut cluster = three_nodes().await?;
    let leader = cluster.leaders(1).await?[0].1;
    let mut faults = Vec::new();
    for (_, process) in (1..).zip(cluster.process_ids()).filter(|(number, _)| *number != leader) {
        faults.push(Fault::inject(process, "fdatasync", "delay_enter=400ms").await?);
    }
    cluster.kill(leader)?;
    cluster.wait_led_by_others(leader % 3 + 1, leader).await?;
    drop(faults);
    cluster.finish()
}

#[tokio::test]
async fn leaders_stay_while_all_disks_are_slow() -> TestResult {
    if !has_strace() {
        return Ok(());
    }
    let cluster = Cluster::start_with(TERN, 3, &["--raft-balance-after", "0s", "--ingest-timeout", "1m"]).await?;
    let faults = cluster.process_ids().into_iter().map(|process| Fault::inject(process, "fdatasync", "delay_enter=2s"));
    let faults = futures::future::try_join_all(faults).await?;
    let at = recent_second();
    for name in ["first", "second"] {
        expect_status(&cluster.client(1).ingest(&batch(name, at)).await?, 204);
    }
    drop(faults);
    assert_eq!(cluster.log_lines("transferring leadership")?, Vec::<String>::new());
    cluster.finish()
}
