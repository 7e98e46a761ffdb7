//! An aging cluster: everything expires or is deleted, nodes restart in between, and clocks are wrong. No acknowledged sample within the
//! retention may be lost, whatever a node believes about its own disk.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tern_jepsen::cluster::{Cluster, Ground};
use tern_jepsen::process::Signal;
use tern_jepsen::wait;

use crate::failures::healing::wait_healed;
use crate::support::*;

const LIMIT: Duration = Duration::from_secs(60);

/// `count` series with one sample each.
fn elements(name: &str, count: usize, at: i64) -> Value {
    (0..count).map(|n| element(name, &[("n", &n.to_string())], at, n)).collect()
}

/// Moves everything to disk, on all nodes that run, and purges the logs.
async fn flush(cluster: &Cluster) -> TestResult {
    for (_, client) in cluster.clients() {
        expect_status(&client.post("/debug/flush", &[], "").await?, 204);
    }
    Ok(())
}

async fn restart_all(cluster: &mut Cluster) -> TestResult {
    for number in cluster.numbers() {
        cluster.terminate(number).await?;
    }
    for number in cluster.numbers() {
        cluster.start_node(number)?;
    }
    cluster.wait_ready().await
}

/// A shard without a file, a restart, a write, a restart: the image that is written then is a sound one.
async fn outlives_an_emptied_shard(size: u64) -> TestResult {
    let arguments = ["--cluster-shards-per-node", "1", "--raft-log-retain-bytes", "0", "--web-enable-admin-api", "true"];
    let mut cluster = Cluster::start_with(TERN, size, &arguments).await?;
    let at = recent_second();
    for round in 0..3 {
        expect_status(&cluster.client(1).ingest(&elements("old", 20, at - round)).await?, 204);
        flush(&cluster).await?;
    }
    let everything = [("match[]", r#"{__name__="old"}"#)];
    expect_status(&cluster.client(1).send_form("POST", "/api/v1/admin/tsdb/delete_series", &everything).await?, 204);
    for (_, client) in cluster.clients() {
        expect_status(&client.post("/api/v1/admin/tsdb/clean_tombstones", &[], "").await?, 204);
    }
    flush(&cluster).await?;
    restart_all(&mut cluster).await?;
    expect_status(&cluster.client(1).ingest(&elements("new", 20, at)).await?, 204);
    flush(&cluster).await?;
    for _ in 0..2 {
        restart_all(&mut cluster).await?;
        for (number, client) in cluster.clients() {
            assert_eq!(client.number("count(new)", at as f64).await?, Some(20.0), "on node {number}");
            assert_eq!(client.number("count(old)", at as f64).await?, None, "on node {number}");
        }
    }
    cluster.wait_replicas_equal().await?;
    cluster.finish()
}

#[tokio::test]
async fn a_node_outlives_a_shard_that_was_emptied() -> TestResult {
    outlives_an_emptied_shard(1).await
}

#[tokio::test]
async fn a_cluster_outlives_shards_that_were_emptied() -> TestResult {
    outlives_an_emptied_shard(3).await
}

/// The only node that is there has a damaged file. It must serve what is whole, and keep it until another node has given it more.
#[tokio::test]
async fn a_damaged_replica_keeps_what_it_has_until_there_is_another() -> TestResult {
    const SERIES: usize = 100;
    let arguments = ["--cluster-shards-per-node", "1", "--raft-log-retain-bytes", "0", "--storage-scrub-interval", "0s"];
    // With this retention yesterday is never compacted, which would replace files from 06:00 UTC on.
    let mut cluster = Cluster::start_with(TERN, 3, &[&arguments[..], &["--storage-retention", "1d"]].concat()).await?;
    let now = recent_second();
    // Several files, of which one will be harmed.
    for hours in (0..12).step_by(2) {
        let samples: Value = (0..SERIES * 40)
            .map(|n| element("m", &[("n", &(n % SERIES).to_string())], now - hours * 3600 - (n / SERIES) as i64 * 15, n as f64 * 1.37))
            .collect();
        expect_status(&cluster.client(1).ingest(&samples).await?, 204);
    }
    flush(&cluster).await?;
    for number in cluster.numbers() {
        cluster.terminate(number).await?;
    }
    let folder = cluster.data_directory(1)?.join("state/rocks");
    let files = || -> anyhow::Result<Vec<(u64, PathBuf)>> {
        let paths = std::fs::read_dir(&folder)?.filter_map(|entry| Some(entry.ok()?.path()));
        let tables = paths.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
        let mut files: Vec<_> = tables.map(|path| (path.metadata().map_or(0, |metadata| metadata.len()), path)).collect();
        files.sort();
        Ok(files)
    };
    // The largest hold samples, not names; most of one is data.
    let (_, harmed) = files()?.pop().context("no table")?;
    let mut bytes = std::fs::read(&harmed)?;
    let middle = bytes.len() / 3;
    bytes[middle] ^= 0x10;
    std::fs::write(&harmed, bytes)?;
    let before = files()?;

    cluster.start_node(1)?;
    let count = |cluster: &Cluster| {
        let client = cluster.client(1);
        async move {
            let mut found = 0.0;
            for hours in (0..12).step_by(2) {
                let time = (now - hours * 3600).to_string();
                let parameters = [("query", "count(m)"), ("time", time.as_str()), ("consistency", "eventual")];
                let answer = client.get("/api/v1/query", &parameters).await?;
                assert_ne!(answer.status, 422, "who is the first to read what is damaged is answered all the same: {}", answer.text());
                ensure!(answer.status == 200, "{hours} hours ago: {}", answer.text());
                let value = answer.data()?["result"][0]["value"][1].as_str().and_then(|text| text.parse::<f64>().ok());
                found += value.unwrap_or(0.0);
            }
            Ok::<f64, anyhow::Error>(found)
        }
    };
    let found =
        wait::until("what is whole to be served", LIMIT, || async { count(&cluster).await.map_err(|error| format!("{error:#}")) }).await?;
    let all = (6 * SERIES) as f64;
    assert!(found > all / 2.0 && found <= all, "{found} of {all} series");
    assert!(before.iter().all(|(_, path)| path.exists()), "files are gone although nobody has given others");

    cluster.start_node(2)?;
    cluster.start_node(3)?;
    // The harmed file may have samples of two shards. Then the process exits over the second one, even when the first one is healed.
    let has_all = async |cluster: &Cluster| {
        let found = count(cluster).await?;
        ensure!(found == all, "{found} of {all} series");
        Ok(())
    };
    wait_healed(&mut cluster, 1, LIMIT, has_all).await?;
    cluster.finish()
}

/// One clock of three is more than a year ahead. Its node takes samples of now, keeps them when it seals, and drops nothing.
#[tokio::test]
async fn one_clock_that_is_ahead_expires_nothing_and_refuses_nothing() -> TestResult {
    let ground = Ground { clocks: Some(0), ..Ground::loopback() };
    let mut cluster = Cluster::start_on(ground, TERN, 3, &["--raft-log-retain-bytes", "0"]).await?;
    let at = recent_second();
    expect_status(&cluster.client(1).ingest(&elements("before", 20, at)).await?, 204);
    flush(&cluster).await?;
    cluster.set_clock(2, "+400d x1.0")?;
    wait::until("node 2 to notice that its clock is wrong", LIMIT, || async {
        let page = cluster.client(2).get("/metrics", &[]).await.map_err(|error| error.to_string())?.text();
        let line = page.lines().find(|line| line.starts_with("tern_clock_ahead_seconds ")).unwrap_or_default();
        let ahead: f64 = line.split(' ').nth(1).and_then(|number| number.parse().ok()).unwrap_or(0.0);
        if ahead > 399.0 * 24.0 * 3600.0 { Ok(()) } else { Err(line.to_owned()) }
    })
    .await?;
    expect_status(&cluster.client(2).ingest(&elements("meanwhile", 20, at)).await?, 204);
    flush(&cluster).await?;
    cluster.set_clock(2, "+0s x1.0")?;
    restart_all(&mut cluster).await?;
    for (number, client) in cluster.clients() {
        for name in ["before", "meanwhile"] {
            assert_eq!(client.number(&format!("count({name})"), at as f64).await?, Some(20.0), "{name} on node {number}");
        }
    }
    cluster.wait_replicas_equal().await?;
    cluster.finish()
}

async fn wait_clock_ahead(cluster: &Cluster, number: u64, seconds: f64) -> TestResult {
    let noticed = wait::until("a node to notice that its clock is wrong", LIMIT, || async {
        let page = cluster.client(number).get("/metrics", &[]).await.map_err(|error| error.to_string())?.text();
        let ahead = page.lines().find_map(|line| line.strip_prefix("tern_clock_ahead_seconds ")?.parse::<f64>().ok());
        if ahead.is_some_and(|ahead| (ahead - seconds).abs() < 5.0) { Ok(()) } else { Err(format!("{ahead:?}")) }
    });
    Ok(noticed.await?)
}

/// Rules, alerts and scrapes go by the time of the cluster, also when a clock is only a little wrong.
#[tokio::test]
async fn a_clock_that_is_a_minute_off_is_not_followed() -> TestResult {
    let ground = Ground { clocks: Some(0), ..Ground::loopback() };
    let cluster = Cluster::start_on(ground, TERN, 3, &[]).await?;
    for (clock, wrong_by) in [("+60s x1.0", 60.0), ("-60s x1.0", -60.0)] {
        cluster.set_clock(2, clock)?;
        wait_clock_ahead(&cluster, 2, wrong_by).await?;
        let mut times = Vec::new();
        for (_, client) in cluster.clients() {
            let answer = client.get("/api/v1/query", &[("query", "time()")]).await?.data()?;
            times.push(answer["result"][0].as_f64().context("no time")?);
        }
        let apart = times.iter().copied().fold(f64::MIN, f64::max) - times.iter().copied().fold(f64::MAX, f64::min);
        ensure!(apart < 20.0, "the nodes' times are {apart} s apart: {times:?}");
    }
    cluster.finish()
}

/// One node is away, and the meta leader restarts with a clock that is an hour behind. The third node remembers the time. Rules that were
/// evaluated an hour ago found no samples, and resolved their alerts (seed 3804).
#[tokio::test]
async fn a_leader_that_restarts_with_a_clock_behind_turns_no_time_back() -> TestResult {
    let ground = Ground { clocks: Some(0), ..Ground::loopback() };
    let mut cluster = Cluster::start_on(ground, TERN, 3, &[]).await?;
    for number in 0..12 {
        let group = format!("{{name: g{number}, interval: 1s, rules: [{{alert: A{number}, expr: vector(1)}}]}}");
        expect_status(&cluster.client(1).post("/api/v1/rules/n", &[("content-type", "application/yaml")], group).await?, 202);
    }
    wait::until("all alerts to fire", LIMIT, || async {
        let answer = cluster.client(1).get("/api/v1/alerts", &[]).await.map_err(|error| error.to_string())?;
        let count = answer.data().map_err(|error| error.to_string())?["alerts"].as_array().map_or(0, Vec::len);
        if count == 12 { Ok(()) } else { Err(format!("{count} alerts")) }
    })
    .await?;
    // The second time it stays alone until it goes by its own clock.
    for alone in [Duration::ZERO, Duration::from_secs(8)] {
        let (_, leader) = cluster.leaders(1).await?.into_iter().find(|(group, _)| *group == 0).context("no meta leader")?;
        let (away, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        // To see that it was told the time.
        cluster.set_clock(third, "+30s x1.0")?;
        wait_clock_ahead(&cluster, third, 30.0).await?;
        cluster.kill(away)?;
        cluster.kill(leader)?;
        cluster.signal(third, Signal::Pause)?;
        cluster.start_node(leader)?;
        cluster.set_clock(leader, "-3600s x1.0")?;
        wait::pace(alone).await;
        cluster.signal(third, Signal::Resume)?;
        wait_clock_ahead(&cluster, leader, -3600.0).await?;
        for number in [leader, third] {
            cluster.set_clock(number, "+0s x1.0")?;
            wait_clock_ahead(&cluster, number, 0.0).await?;
        }
        cluster.start_node(away)?;
        cluster.wait_ready().await?;
        assert_eq!(cluster.log_lines("the clock was ahead")?, Vec::<String>::new(), "alone for {alone:?}");
    }
    cluster.finish()
}

/// A node that was started without the others has heard no time but its own, which is a year ahead. It must not take what it holds for expired.
#[tokio::test]
async fn a_clock_that_is_ahead_hides_nothing_when_no_other_is_known() -> TestResult {
    let ground = Ground { clocks: Some(0), ..Ground::loopback() };
    let mut cluster = Cluster::start_on(ground, TERN, 3, &[]).await?;
    let at = recent_second();
    expect_status(&cluster.client(1).ingest(&elements("held", 20, at)).await?, 204);
    cluster.wait_replicas_equal().await?;
    let runtime = cluster.client(1).get("/api/v1/status/runtimeinfo", &[]).await?.data()?;
    let this_year = runtime["serverTime"].as_str().and_then(|time| time.get(..4)).context("no time")?.to_owned();
    for number in cluster.numbers() {
        cluster.terminate(number).await?;
    }
    cluster.start_node(2)?;
    cluster.set_clock(2, "+400d x1.0")?;
    let client = cluster.client(2);
    wait::until("node 2 to go by its own clock", LIMIT, || async {
        let answer = client.get("/api/v1/status/runtimeinfo", &[]).await.map_err(|error| error.to_string())?;
        let time = answer.data().map_err(|error| error.to_string())?["serverTime"].as_str().unwrap_or_default().to_owned();
        // 400 days are never the same year.
        if !time.is_empty() && !time.starts_with(&this_year) { Ok(()) } else { Err(time) }
    })
    .await?;
    let time = at.to_string();
    let parameters = [("query", "count(held)"), ("time", time.as_str()), ("consistency", "eventual")];
    let answer = wait::until("an answer", LIMIT, || async {
        let answer = client.get("/api/v1/query", &parameters).await.map_err(|error| error.to_string())?;
        if answer.status == 200 { Ok(answer) } else { Err(answer.text()) }
    })
    .await?;
    assert_eq!(answer.data()?["result"][0]["value"][1], "20", "{}", answer.text());
    cluster.start_node(1)?;
    cluster.start_node(3)?;
    cluster.wait_ready().await?;
    cluster.finish()
}

/// All clocks there are were 40 days ahead for a while. Rules go on at once, and what people have made is still there.
#[tokio::test]
async fn a_clock_that_was_ahead_stops_no_rule_and_takes_no_silence() -> TestResult {
    let ground = Ground { clocks: Some(0), ..Ground::loopback() };
    let cluster = Cluster::start_on(ground, TERN, 1, &[]).await?;
    let client = cluster.client(1);
    let group = "{name: g, interval: 1s, rules: [{alert: Always, expr: vector(1)}]}";
    expect_status(&client.post("/api/v1/rules/n", &[("content-type", "application/yaml")], group).await?, 202);
    let silence = json!({
        "matchers": [{"name": "a", "value": "b", "isRegex": false}],
        "startsAt": "2020-01-01T00:00:00Z", "endsAt": jiff::Timestamp::from_millisecond(now_ms() + 3_600_000)?.to_string(), "createdBy": "me", "comment": "maintenance",
    });
    expect_status(&client.post("/api/v2/silences", &[("content-type", "application/json")], silence.to_string()).await?, 200);
    let client = &client;
    let evaluated = |what: &'static str, is_wanted: fn(i64) -> bool| {
        wait::until(what, LIMIT, move || async move {
            let answer = client.get("/api/v1/rules", &[]).await.map_err(|error| error.to_string())?;
            let data = answer.data().map_err(|error| error.to_string())?;
            let last = data["groups"][0]["lastEvaluation"].as_str().unwrap_or_default().to_owned();
            let ahead_ms = last.parse::<jiff::Timestamp>().map_err(|error| error.to_string())?.as_millisecond() - now_ms();
            if is_wanted(ahead_ms) { Ok(()) } else { Err(last) }
        })
    };
    evaluated("an evaluation", |ahead_ms| ahead_ms.abs() < 60_000).await?;
    cluster.set_clock(1, "+40d x1.0")?;
    evaluated("an evaluation in the future", |ahead_ms| ahead_ms > 3_600_000).await?;
    // What is forgotten for its age is looked for at once, and again every second.
    wait::pace(Duration::from_secs(3)).await;
    cluster.set_clock(1, "+0s x1.0")?;
    evaluated("an evaluation when the clock is right again", |ahead_ms| ahead_ms.abs() < 60_000).await?;
    let silences = client.get("/api/v2/silences", &[]).await?.json()?;
    assert_eq!(silences[0]["status"]["state"], "active", "{silences}");
    cluster.finish()
}

/// With the usual limit of open files, as many idle connections as it allows: the node lives, and others are served.
#[tokio::test]
async fn idle_connections_never_take_the_last_open_files() -> TestResult {
    let folder = tempfile::tempdir()?;
    let limited = folder.path().join("tern");
    std::fs::write(&limited, format!("#!/bin/sh\nexec prlimit --nofile=1024:1024 {TERN} \"$@\"\n"))?;
    std::fs::set_permissions(&limited, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let mut cluster = Cluster::start(limited, 1).await?;
    let at = recent_second();
    expect_status(&cluster.client(1).ingest(&elements("x", 1, at)).await?, 204);
    let address = cluster.node(1)?.http.address().to_string();
    let mut connections = Vec::new();
    for _ in 0..1020 {
        // Refused ones are what is wanted.
        if let Ok(Ok(connection)) = tokio::time::timeout(Duration::from_millis(100), tokio::net::TcpStream::connect(&address)).await {
            connections.push(connection);
        }
    }
    ensure!(connections.len() > 256, "only {} connections were made", connections.len());
    // The node goes on with its disk: what it seals needs new files.
    wait::pace(Duration::from_secs(3)).await;
    ensure!(cluster.take_ended(1).is_err(), "the node has ended");
    let client = cluster.client(1);
    wait::until("the node to take a write", LIMIT, || async {
        let answer = client.ingest(&elements("x", 1, at + 1)).await.map_err(|error| error.to_string())?;
        if answer.status == 204 { Ok(()) } else { Err(answer.text()) }
    })
    .await?;
    assert_eq!(client.number("count_over_time(x[1m])", (at + 1) as f64).await?, Some(2.0));
    drop(connections);
    cluster.finish()
}
