//! `remote_write` of the Prometheus configuration: another store gets every sample, whichever node dies meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tern_jepsen::client::{Client, http_builder};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;

use crate::failures::addresses::ingest_when_served;
use crate::failures::divergence::{copy, restart, restore, write};
use crate::failures::membership::{admin, member_id, wait_replaced};
use crate::failures::recovery::recover;
use crate::support::*;

const LIMIT: Duration = Duration::from_secs(90);
const SERIES: i64 = 50;

async fn wait_count(client: &Client, query: &str, expected: i64) -> TestResult {
    wait::until(query, LIMIT, || async {
        match client.number(query, now_ms() as f64 / 1000.0).await {
            Ok(Some(count)) if count == expected as f64 => Ok(()),
            other => Err(format!("{other:?} of {expected}")),
        }
    })
    .await?;
    Ok(())
}

/// A cluster whose samples go to another one, which has the first ones already.
async fn start_both(folder: &std::path::Path) -> anyhow::Result<(Cluster, Cluster)> {
    let store = Cluster::start(TERN, 1).await?;
    let file = folder.join("prometheus.yml");
    let url = format!("http://{}/api/v1/write", store.node(1)?.http.address());
    let config = format!(
        "global:\n  external_labels: {{cluster: first}}\nremote_write:\n  - url: {url}\n    name: copy\n    write_relabel_configs:\n      \
         - {{source_labels: [__name__], regex: private, action: drop}}\n"
    );
    std::fs::write(&file, config)?;
    let cluster = Cluster::start_with(
        TERN,
        3,
        &[
            "--web-lifecycle",
            "true",
            "--storage-head-age",
            "1s",
            "--prometheus-config",
            file.to_str().unwrap_or_default(),
            "--raft-log-retain-bytes",
            "0",
        ],
    )
    .await?;
    let start = recent_second() - 300;
    // A store gets what comes from its first moment on.
    let mut probe = 0;
    wait::until("the first samples to be handed on", LIMIT, || {
        probe += 1;
        let samples: Value = (0..SERIES).map(|n| element("probe", &[("n", &n.to_string())], start + probe, n)).collect();
        let (source, copy) = (cluster.client(1), store.client(1));
        async move {
            source.ingest(&samples).await.map_err(|error| error.to_string())?;
            match copy.number("count(last_over_time(probe[10m]))", now_ms() as f64 / 1000.0).await {
                Ok(Some(count)) if count == SERIES as f64 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        }
    })
    .await?;
    Ok((store, cluster))
}

#[tokio::test]
async fn a_replica_that_has_the_log_sends_what_a_store_has_missed() -> TestResult {
    store_is_away_while_nodes_are_replaced(1).await
}

#[tokio::test]
async fn late_samples_reach_a_store_though_no_replica_has_their_log() -> TestResult {
    store_is_away_while_nodes_are_replaced(3).await
}

/// The log of a new node begins after what the store has: it came as an image. Every other sample is an hour late.
async fn store_is_away_while_nodes_are_replaced(replaced: u64) -> TestResult {
    let folder = tempfile::tempdir()?;
    let (mut store, mut cluster) = start_both(folder.path()).await?;
    let (start, client) = (recent_second() - 300, cluster.client(1));
    // The log before the checkpoint goes, so that a new replica needs an image.
    wait::until("the logs to be purged", LIMIT, || async {
        let is_purged = |group: &Value| group["group"] == 0 || group["purgedIndex"] != 0;
        let _ = client.ingest(&(0..SERIES).map(|n| element("probe", &[("n", &n.to_string())], start, n)).collect()).await;
        for node in 1..=3 {
            let status = cluster.status(node).await.map_err(|error| error.to_string())?;
            status["groups"].as_array().filter(|groups| groups.iter().all(is_purged)).ok_or_else(|| status.to_string())?;
        }
        Ok(())
    })
    .await?;
    for (_, client) in cluster.clients() {
        expect_status(&client.post("/debug/flush", &[], "").await?, 204);
    }
    store.kill(1)?;
    let rounds = 20;
    for round in 0..rounds {
        let samples = (0..SERIES).map(|n| element("sent", &[("n", &n.to_string())], start + round - round % 2 * 3600, round * n));
        expect_status(&client.ingest(&samples.collect()).await?, 204);
    }
    for (_, client) in cluster.clients() {
        expect_status(&client.post("/debug/flush", &[], "").await?, 204);
    }
    for (old, through) in (1..=replaced).zip([3, 3, 4]) {
        cluster.kill(old)?;
        cluster.wipe(old)?;
        let newcomer = cluster.join(through).await?;
        let id = member_id(&cluster, through, newcomer).await?;
        admin(&cluster, through, &["replace", &old.to_string(), &id.to_string()])?;
        wait_replaced(&cluster, through, old, id).await?;
        cluster.wait_node_ready(newcomer).await?;
    }
    store.start_node(1)?;
    store.wait_ready().await?;
    wait_count(&store.client(1), r#"sum(count_over_time(sent{cluster="first"}[2h]))"#, rounds * SERIES).await?;
    let is_short = |node: &u64| std::fs::read_to_string(cluster.log_file(*node)).is_ok_and(|log| log.contains("the log is too short"));
    assert_eq!(cluster.numbers().iter().any(is_short), replaced == 3, "samples are sent by time only when no replica has the log");
    cluster.finish()?;
    store.finish()
}

#[tokio::test]
async fn a_store_elsewhere_gets_everything_though_leaders_die_and_it_is_away() -> TestResult {
    let folder = tempfile::tempdir()?;
    let (mut store, mut cluster) = start_both(folder.path()).await?;
    let start = recent_second() - 300;
    let mut dead = None;
    for round in 0..30 {
        match round {
            10 => {
                let leader = cluster.busiest_leader().await?;
                cluster.kill(leader)?;
                dead = Some(leader);
            }
            15 => store.kill(1)?,
            22 => store.start_node(1)?,
            _ => {}
        }
        let samples: Value = (0..SERIES)
            .flat_map(|n| {
                let n_text = n.to_string();
                let labels = [("n", n_text.as_str())];
                [element("sent", &labels, start + round, round * n), element("private", &labels, start + round, n)]
            })
            .collect();
        let alive = cluster.numbers().into_iter().find(|number| Some(*number) != dead).unwrap_or(1);
        let client = cluster.client(alive);
        wait::until("a write to be taken", LIMIT, || async {
            match client.ingest(&samples).await {
                Ok(answer) if answer.status == 204 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await?;
    }
    store.wait_ready().await?;
    let copy = store.client(1);
    wait_count(&copy, r#"sum(count_over_time(sent{cluster="first"}[10m]))"#, 30 * SERIES).await?;
    wait_count(&copy, "sum(sum_over_time(sent[10m]))", (0..30).sum::<i64>() * (0..SERIES).sum::<i64>()).await?;
    assert_eq!(copy.number("count(private)", now_ms() as f64 / 1000.0).await?, None);
    cluster.finish()?;
    store.finish()
}

/// The store counts what it is sent a second time.
#[tokio::test]
async fn restarts_reloads_and_retried_writes_send_nothing_twice() -> TestResult {
    let folder = tempfile::tempdir()?;
    let (store, mut cluster) = start_both(folder.path()).await?;
    let (start, file) = (recent_second() - 300, folder.path().join("prometheus.yml"));
    for round in 0..9 {
        let node = round as u64 % 3 + 1;
        // Each request repeats all before it, of which some are sealed by now.
        let places = (0..=round).flat_map(|round| (0..SERIES).map(move |n| (round, n)));
        let samples = places.map(|(round, n)| element("sent", &[("n", &n.to_string())], start + round, n));
        expect_status(&cluster.client(node).ingest(&samples.collect()).await?, 204);
        if round % 2 == 0 {
            cluster.terminate(node).await?;
            cluster.start_node(node)?;
            cluster.wait_node_ready(node).await?;
        } else {
            std::fs::write(&file, std::fs::read_to_string(&file)?.replace("regex: ", "regex: other|"))?;
            expect_status(&cluster.client(node).post("/-/reload", &[], "").await?, 200);
        }
    }
    wait_count(&store.client(1), "sum(count_over_time(sent[10m]))", 9 * SERIES).await?;
    let metrics = store.client(1).get("/metrics", &[]).await?.text();
    let duplicates = metrics.lines().find_map(|line| line.strip_prefix(r#"tern_ingest_samples_total{outcome="duplicate"} "#));
    assert_eq!(duplicates, Some("0"));
    cluster.finish()?;
    store.finish()
}

/// Three of five nodes are copied earlier, so the restored checkpoints are ahead of the logs of their shards.
#[tokio::test]
async fn samples_at_reused_indexes_are_sent_after_a_restore() -> TestResult {
    let (folder, store) = (tempfile::tempdir()?, Cluster::start(TERN, 1).await?);
    let file = folder.path().join("prometheus.yml");
    std::fs::write(&file, format!("remote_write: [{{url: 'http://{}/api/v1/write'}}]", store.node(1)?.http.address()))?;
    let mut cluster =
        Cluster::start_with(TERN, 5, &["--web-enable-admin-api", "true", "--prometheus-config", &file.to_string_lossy()]).await?;
    let sent = async |cluster: &Cluster, name: &str, rounds: i64| {
        write(cluster, name, rounds).await?;
        let query = format!("sum(count_over_time({name}[1h]))");
        let stored = cluster.client(1).number(&query, now_ms() as f64 / 1000.0).await?;
        wait_count(&store.client(1), &query, stored.unwrap_or(-1.0) as i64).await
    };
    let mut copies = Vec::new();
    for (name, nodes) in [("first", 1..=3), ("between", 4..=5)] {
        sent(&cluster, name, 60).await?;
        for node in nodes {
            copies.push(copy(&cluster, node, "").await?);
        }
    }
    cluster.kill_all()?;
    (1..).zip(&copies).try_for_each(|(node, copy)| restore(&mut cluster, node, copy))?;
    // Only a newer copy can lead the meta group of these three. Shards with replicas on 2 and 3 may elect an older one.
    [5, 4, 1].into_iter().try_for_each(|node| cluster.start_node(node))?;
    let has_leader =
        || async { cluster.client(1).get("/api/v1/kv/last", &[]).await.ok().and_then(|it| it.data().ok()).ok_or(String::new()) };
    wait::until("the meta group to elect a leader", LIMIT, has_leader).await?;
    [2, 3].into_iter().try_for_each(|node| cluster.start_node(node))?;
    cluster.wait_ready().await?;
    sent(&cluster, "after", 30).await?;
    cluster.finish()?;
    store.finish()
}

#[tokio::test]
async fn a_prometheus_gets_a_backlog_of_hours() -> TestResult {
    backlog_of_hours(false).await
}

#[tokio::test]
async fn a_prometheus_gets_a_backlog_of_hours_whose_log_is_gone() -> TestResult {
    backlog_of_hours(true).await
}

/// Prometheus refuses what is an hour older than its newest sample, so the shards must catch up together. A recovery drops the logs.
async fn backlog_of_hours(is_recovered: bool) -> TestResult {
    let folder = tempfile::tempdir()?;
    let store = tern_jepsen::peers::prometheus(folder.path(), "global: {scrape_interval: 1h}\n").await?;
    let file = folder.path().join("tern.yml");
    let to = |address: &str| format!("remote_write:\n  - {{name: copy, url: 'http://{address}/api/v1/write'}}\n");
    std::fs::write(&file, to("127.0.0.1:1"))?;
    let nodes = if is_recovered { 3 } else { 1 };
    let mut cluster =
        Cluster::start_with(TERN, nodes, &["--web-lifecycle", "true", "--prometheus-config", &file.to_string_lossy()]).await?;
    let (client, start) = (cluster.client(1), recent_second() - 4 * 3600);
    let write = async |minute: i64| -> TestResult {
        let samples = (0..SERIES).map(|n| element("sent", &[("n", &n.to_string())], start + minute * 60, 1));
        expect_status(&client.ingest(&samples.collect()).await?, 204);
        Ok(())
    };
    let configure = async |text: &str| -> TestResult {
        // In one step: a node that has just started may be reading it.
        std::fs::write(file.with_extension("new"), text)?;
        std::fs::rename(file.with_extension("new"), &file)?;
        expect_status(&client.post("/-/reload", &[], "").await?, 200);
        Ok(())
    };
    for minute in (0..240).step_by(4) {
        write(minute).await?;
    }
    wait::until("requests of all shards to fail", LIMIT, || async {
        let mut retried = 0;
        for (_, client) in cluster.clients() {
            let metrics = client.get("/metrics", &[]).await.map_err(|error| error.to_string())?.text();
            let line = metrics.lines().find(|line| line.starts_with("prometheus_remote_storage_samples_retried_total"));
            retried += line.and_then(|line| line.rsplit(' ').next()?.parse::<i64>().ok()).unwrap_or(0);
        }
        (retried > 9 * SERIES).then_some(()).ok_or(String::new())
    })
    .await?;
    if is_recovered {
        wait::until("a checkpoint for each shard", LIMIT, || async {
            let lines = cluster.log_lines("a new endpoint gets samples").map_err(|error| error.to_string())?;
            (lines.len() >= 3).then_some(()).ok_or(format!("{lines:?}"))
        })
        .await?;
        // Only node 1 survives. These two are linearizable reads: afterwards it has the checkpoints and the samples.
        configure(&to("127.0.0.1:1")).await?;
        wait_count(&client, "sum(count_over_time(sent[5h]))", 60 * SERIES).await?;
        cluster.kill_all()?;
        recover(&cluster, 1, &["--lost", "2,3"])?.map_err(anyhow::Error::msg)?;
        restart(&mut cluster, &[1]).await?;
    }
    configure(&to(&store.address())).await?;
    wait_count(&store.client(), "sum(count_over_time(sent[5h]))", 60 * SERIES).await?;
    assert_eq!(cluster.log_lines("the log is too short")?.is_empty(), !is_recovered);
    cluster.finish()
}

/// Passes requests on to `store` after 100 ms, but answers 503 to those with a sample before `from_ms`.
async fn proxy_for_new_samples(store: String, from_ms: Arc<AtomicI64>) -> anyhow::Result<String> {
    let (listener, client) = (tokio::net::TcpListener::bind("127.0.0.1:0").await?, http_builder().build()?);
    let address = listener.local_addr()?.to_string();
    let pass_on = hyper::service::service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let (forwarded, from_ms) = (client.post(format!("http://{store}/api/v1/write")), from_ms.load(Ordering::Relaxed));
        async move {
            wait::pace(Duration::from_millis(100)).await;
            let (body, mut columns) = (request.collect().await?.to_bytes(), formats::columns::SampleColumns::default());
            formats::remote_write::v1::decode(&snap::raw::Decoder::new().decompress_vec(&body)?, &mut columns)?;
            let status = match columns.timestamps.iter().all(|time_ms| *time_ms >= from_ms) {
                true => forwarded.header("content-encoding", "snappy").body(body).send().await?.status(),
                false => hyper::StatusCode::SERVICE_UNAVAILABLE,
            };
            anyhow::Ok(hyper::Response::builder().status(status).body(String::new())?)
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), pass_on.clone()));
        }
    });
    Ok(address)
}

#[tokio::test]
async fn new_samples_do_not_wait_for_old_ones_whose_log_is_gone() -> TestResult {
    let (folder, store, from_ms) = (tempfile::tempdir()?, one_node().await?, Arc::new(AtomicI64::new(0)));
    let proxy = proxy_for_new_samples(store.node(1)?.http.address(), Arc::clone(&from_ms)).await?;
    let file = folder.path().join("tern.yml");
    let queue = "queue_config: {max_backoff: 200ms}";
    std::fs::write(&file, format!("remote_write:\n  - {{name: copy, url: 'http://{proxy}/', {queue}}}\n"))?;
    let mut cluster = Cluster::start_with(TERN, 3, &["--prometheus-config", &file.to_string_lossy()]).await?;
    let write = async |cluster: &Cluster, name: &str, second: i64| {
        ingest_when_served(&cluster.client(1), &(0..SERIES).map(|n| element(name, &[("n", &n.to_string())], second, 1)).collect()).await
    };
    let copy = store.client(1);
    let wait_sent = async |name: &str| wait_count(&copy, &format!("count(last_over_time({name}[3d]))"), SERIES).await;
    // A shard commits its checkpoint before its next round.
    for name in ["first", "second"] {
        write(&cluster, name, recent_second()).await?;
        wait_sent(name).await?;
    }
    from_ms.store(now_ms() - 3_600_000, Ordering::Relaxed);
    write(&cluster, "old", recent_second() - 2 * 86_400).await?;
    write(&cluster, "missed", recent_second()).await?;
    // A linearizable read, so that node 1 has all samples. A recovery drops the logs.
    wait_count(&cluster.client(1), "count(missed)", SERIES).await?;
    cluster.kill_all()?;
    recover(&cluster, 1, &["--lost", "2,3"])?.map_err(anyhow::Error::msg)?;
    for name in ["after_recovery", "after_restart"] {
        restart(&mut cluster, &[1]).await?;
        write(&cluster, name, recent_second()).await?;
        wait_sent(name).await?;
    }
    wait_sent("missed").await?;
    assert!(!cluster.log_lines("the log is too short")?.is_empty());
    from_ms.store(0, Ordering::Relaxed);
    wait_sent("old").await?;
    cluster.finish()?;
    store.finish()
}

#[tokio::test]
async fn a_steady_writer_of_late_samples_does_not_hold_up_other_shards() -> TestResult {
    let (folder, store) = (tempfile::tempdir()?, one_node().await?);
    let proxy = proxy_for_new_samples(store.node(1)?.http.address(), Arc::default()).await?;
    let file = folder.path().join("tern.yml");
    std::fs::write(&file, format!("remote_write:\n  - {{name: copy, url: 'http://{proxy}/'}}\n"))?;
    let cluster = Cluster::start_with(TERN, 1, &["--prometheus-config", &file.to_string_lossy()]).await?;
    let (client, copy, start_ms) = (cluster.client(1), store.client(1), now_ms() - 1_800_000);
    let write = async |series: &str, time_ms: i64| {
        let answer = client.post("/api/v1/import/prometheus", &[], format!("{series} 1 {time_ms}\n")).await?;
        expect_status(&answer, 204);
        anyhow::Ok(answer.header("x-tern-log").and_then(|entry| entry.split('/').next()).map(str::to_owned))
    };
    let late_shard = write("late", start_ms).await?;
    let late = async {
        for time_ms in start_ms.. {
            write("late", time_ms).await?;
        }
        Ok(())
    };
    let current = async {
        wait_count(&copy, "count(count_over_time(late[1h]) > 200)", 1).await?;
        let mut count = 0;
        for series in (0..SERIES).map(|n| format!("current{{n=\"{n}\"}}")) {
            if write(&series, start_ms).await? != late_shard {
                write(&series, now_ms()).await?;
                count += 1;
            }
        }
        assert!(count > 0);
        wait_count(&copy, "count(current)", count).await
    };
    tokio::select! {
        result = late => return result,
        result = current => result?,
    }
    cluster.finish()?;
    store.finish()
}
