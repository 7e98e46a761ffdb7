//! The push gateway: what jobs push stays visible until it is replaced, deleted or expired.

use std::io::Write;
use std::time::Duration;

use anyhow::Context;
use futures::future::try_join_all;
use tern_jepsen::client::{Answer, Client};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;

use crate::shared::Shared;
use crate::support::*;

const PATIENCE: Duration = Duration::from_secs(60);

async fn push(client: &Client, method: &str, group: &str, body: &str) -> anyhow::Result<Answer> {
    Ok(client.send(method, &format!("/metrics/job{group}"), &[], body.to_owned()).await?)
}

/// `name value` of each series that a query gives now, sorted.
async fn visible(client: &Client, query: &str) -> anyhow::Result<Vec<String>> {
    let data = client.get("/api/v1/query", &[("query", query)]).await?.data()?;
    let line = |one: &serde_json::Value| {
        let name = one["metric"]["__name__"].as_str().unwrap_or("-");
        format!("{name} {}", one["value"][1].as_str().unwrap_or("histogram"))
    };
    let mut lines: Vec<String> = data["result"].as_array().context("a vector")?.iter().map(line).collect();
    lines.sort();
    Ok(lines)
}

/// The same for all that a job has pushed.
async fn of_job(client: &Client, job: &str) -> anyhow::Result<Vec<String>> {
    visible(client, &format!("{{job=\"{job}\",__name__!~\"push_.*\"}}")).await
}

async fn wait_for(client: &Client, query: &str, expected: &[&str]) -> TestResult {
    wait::until(query, PATIENCE, || async {
        let seen = visible(client, query).await.map_err(|error| error.to_string())?;
        if seen == expected { Ok(()) } else { Err(format!("{seen:?}")) }
    })
    .await?;
    Ok(())
}

/// Waits until a series has been written again.
async fn wait_for_round(client: &Client, series: &str) -> TestResult {
    wait_for(client, &format!("timestamp({series}) * 1000 > bool {}", now_ms()), &["- 1"]).await
}

#[tokio::test]
async fn put_replaces_a_group_post_its_families_and_delete_ends_it() -> TestResult {
    let cluster = Shared::join().await?;
    let (one, two, three) = (cluster.client(1), cluster.client(2), cluster.client(3));
    let first = "gw_a{x=\"1\",job=\"own\"} 1\ngw_a{x=\"2\"} 2\ngw_b 3\n# TYPE gw_h histogram\ngw_h_bucket{le=\"+Inf\"} 4\ngw_h_sum 5\n";
    expect_status(&push(&one, "PUT", "/gw/a/1/b/2", first).await?, 200);
    assert_eq!(of_job(&two, "gw").await?, ["gw_a 1", "gw_a 2", "gw_b 3", "gw_h_bucket 4", "gw_h_sum 5"]);
    assert_eq!(visible(&two, "push_failure_time_seconds{job=\"gw\"}").await?, ["push_failure_time_seconds 0"]);
    assert_eq!(visible(&two, "abs(time() - push_time_seconds{job=\"gw\",a=\"1\",b=\"2\"}) < bool 600").await?, ["- 1"]);

    // The same group, spelled otherwise.
    let second = "gw_a{x=\"2\"} 6\n# TYPE gw_h histogram\ngw_h_bucket{le=\"+Inf\"} 7\n";
    expect_status(&push(&two, "POST", "@base64/Z3c/b@base64/Mg==/a/1/none@base64/=", second).await?, 200);
    assert_eq!(of_job(&three, "gw").await?, ["gw_a 6", "gw_b 3", "gw_h_bucket 7"]);

    expect_status(&push(&one, "PUT", "/gw/a/other", "gw_other 9\n").await?, 200);
    expect_status(&push(&three, "PUT", "/gw/a/1/b/2", "gw_b 8\n").await?, 200);
    assert_eq!(of_job(&one, "gw").await?, ["gw_b 8", "gw_other 9"]);

    // A proxy's label keeps a tenant from the groups of others.
    expect_status(&push(&one, "DELETE", "/gw/a/other?extra_label=a=mine&extra_label=a=other", "").await?, 202);
    expect_status(&push(&one, "DELETE", "/gw/a/1/b/2", "").await?, 202);
    assert_eq!(of_job(&two, "gw").await?, ["gw_other 9"]);
    expect_status(&two.send("DELETE", "/api/v1/import/prometheus/metrics/job/gw/a/other", &[], "").await?, 202);
    assert_eq!(visible(&three, "{job=\"gw\"}").await?, [""; 0]);
    expect_status(&push(&one, "POST", "/gw/a/1/b/2", "gw_a 1\n").await?, 200);
    assert_eq!(of_job(&two, "gw").await?, ["gw_a 1"]);
    expect_status(&push(&one, "DELETE", "/gw/a/1/b/2", "").await?, 202);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn bodies_are_protobuf_or_text_and_may_be_compressed() -> TestResult {
    let cluster = Shared::join().await?;
    let client = cluster.client(1);
    let field = |number: u8, content: &[u8]| [&[number << 3 | 2, content.len() as u8], content].concat();
    let family = |name: &str, kind: u8, metric: Vec<u8>| {
        let family = [field(1, name.as_bytes()), vec![3 << 3, kind], field(4, &metric)].concat();
        [vec![family.len() as u8], family].concat()
    };
    let gauge = family("gw_gauge", 1, field(2, &[&[1 << 3 | 1][..], &7f64.to_le_bytes()].concat()));
    // Two observations in the zero bucket.
    let native = family("gw_native", 4, field(7, &[1 << 3, 2, 7 << 3, 2]));
    let protobuf = ("content-type", "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited");
    let path = "/metrics/job/gw_bodies";
    expect_status(&client.send("PUT", path, &[protobuf], [gauge, native].concat()).await?, 200);

    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(b"gw_gzip 1\n")?;
    let mut framed = snap::write::FrameEncoder::new(Vec::new());
    framed.write_all(b"gw_framed 2\n")?;
    let block = snap::raw::Encoder::new().compress_vec(b"gw_block 3\n")?;
    for (encoding, body) in [("gzip", gzip.finish()?), ("snappy", framed.into_inner()?), ("snappy", block)] {
        expect_status(&client.send("POST", path, &[("content-encoding", encoding)], body).await?, 200);
    }
    assert_eq!(of_job(&client, "gw_bodies").await?, ["gw_block 3", "gw_framed 2", "gw_gauge 7", "gw_gzip 1", "gw_native histogram"]);
    expect_status(&client.send("DELETE", path, &[], "").await?, 202);
    assert_eq!(of_job(&client, "gw_bodies").await?, [""; 0]);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_refused_push_is_recorded_and_removes_nothing() -> TestResult {
    let cluster = Shared::join().await?;
    let client = cluster.client(2);
    let failed = "push_failure_time_seconds{job=\"gw_bad\"} > bool push_time_seconds";
    let huge: String = (0..9000).map(|number| format!("gw_huge{{a=\"{number:01000}\"}} 1\n")).collect();
    for (body, status, reason, left) in [
        ("gw_twice 1\ngw_twice 2\n", 400, "gw_twice{job=\"gw_bad\"} is pushed twice", &["gw_kept 1", "gw_twice 1"][..]),
        ("gw_timed 1 1700000000000\ngw_good 2\n", 400, "must not have timestamps", &["gw_good 2", "gw_kept 1"]),
        ("gw_cut\ngw_behind 3\n", 400, "line 1", &["gw_behind 3", "gw_kept 1"]),
        (&huge, 413, "several groups", &["gw_kept 1"]),
    ] {
        expect_status(&push(&client, "PUT", "/gw_bad", "gw_kept 1\n").await?, 200);
        assert_eq!(visible(&client, failed).await?, ["- 0"]);
        let answer = push(&client, "PUT", "/gw_bad", body).await?;
        assert!(answer.status == status && answer.text().contains(reason), "{} {}", answer.status, answer.text());
        assert_eq!(of_job(&client, "gw_bad").await?, left);
        assert_eq!(visible(&client, failed).await?, ["- 1"], "{reason}");
    }
    for group in ["/gw_bad/odd", "/gw_bad/__x/1", "@base64/=", "/gw_bad/a@base64/!", "/gw_bad?expire=soon"] {
        expect_status(&push(&client, "PUT", group, "").await?, 400);
    }
    expect_status(&push(&client, "DELETE", "/gw_bad", "").await?, 202);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn groups_outlive_their_leader_and_a_restart_and_ended_series_stay_ended() -> TestResult {
    let mut cluster = Cluster::start_with(TERN, 3, &["--push-interval", "100ms"]).await?;
    let client = cluster.client(1);
    expect_status(&push(&client, "PUT", "/stays", "stays 1\n").await?, 200);
    expect_status(&push(&client, "PUT", "/expires?expire=1s", "expires 1\n").await?, 200);
    // Two groups with one series.
    expect_status(&push(&client, "PUT", "/both", "both{a=\"1\"} 1\n").await?, 200);
    expect_status(&push(&client, "PUT", "/both/a/1", "both 2\n").await?, 200);

    // Through all nodes at once, and across rounds: no push is lost, and no old value comes back.
    let pushers = cluster.clients().into_iter().map(|(number, client)| async move {
        for value in 1..=10 {
            expect_status(&push(&client, "POST", "/shared", &format!("shared_{number} {value}\n")).await?, 200);
            assert_eq!(visible(&client, &format!("shared_{number}")).await?, [format!("shared_{number} {value}")]);
        }
        anyhow::Ok(())
    });
    try_join_all(pushers).await?;
    assert_eq!(of_job(&client, "shared").await?, ["shared_1 10", "shared_2 10", "shared_3 10"]);
    assert_eq!(visible(&client, "resets(shared_1[1h]) + resets(shared_2[1h]) + resets(shared_3[1h])").await?, ["- 0"]);
    expect_status(&push(&client, "DELETE", "/shared", "").await?, 202);

    let leader = cluster.leaders(1).await?.into_iter().find(|(group, _)| *group == 0).context("a leader of the meta group")?.1;
    cluster.kill(leader)?;
    wait_for_round(&cluster.client(leader % 3 + 1), "stays").await?;
    cluster.kill_all()?;
    for number in cluster.numbers() {
        cluster.start_node(number)?;
    }
    cluster.wait_ready().await?;
    let client = cluster.client(1);
    wait_for_round(&client, "stays").await?;
    wait_for(&client, "{job=~\"expires|shared\"}", &[]).await?;
    assert_eq!(visible(&client, "{__name__=~\"stays|both\"}").await?, ["both 2", "stays 1"]);
    assert_eq!(visible(&client, "changes(push_time_seconds{job=\"stays\"}[1h])").await?, ["- 0"]);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn one_client_cannot_fill_the_store() -> TestResult {
    let arguments = ["--push-bytes-max", "8KiB", "--web-trusted-proxies", "127.0.0.0/8", "--push-interval", "1h", "--push-expire", "1d"];
    let cluster = Cluster::start_with(TERN, 1, &arguments).await?;
    let client = cluster.client(1);
    for number in 0..6 {
        expect_status(&push(&client, "PUT", &format!("/many/n/{number}"), "many 1\n").await?, 200);
    }
    let refused = push(&client, "PUT", "/many/n/6", "many 1\n").await?;
    assert!(refused.status == 400 && refused.text().contains("push.bytes_max"), "{}", refused.text());
    expect_status(&client.send("PUT", "/metrics/job/other", &[("x-forwarded-for", "10.0.0.1")], "other 1\n").await?, 200);

    // What is there can be pushed again, and what expires gives its bytes back, long before the next round.
    for number in 0..2 {
        expect_status(&push(&client, "PUT", &format!("/many/n/{number}?expire=1ms"), "many 2\n").await?, 200);
    }
    wait_for(&client, "count(many)", &["- 4"]).await?;
    wait::until("room for another group", PATIENCE, || async {
        let answer = push(&client, "PUT", "/many/n/6", "many 1\n").await.map_err(|error| error.to_string())?;
        if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
    })
    .await?;
    cluster.finish()?;
    Ok(())
}

/// Series of 1 KB each.
fn wide_series(count: usize) -> String {
    (0..count).map(|number| format!("wide{{n=\"{number:01000}\"}} 1\n")).collect()
}

#[tokio::test]
async fn concurrent_large_pushes_stay_within_the_quota() -> TestResult {
    let cluster = Cluster::start_with(TERN, 3, &["--push-bytes-max", "1MiB", "--web-trusted-proxies", "127.0.0.0/8"]).await?;
    for (nodes, senders) in [(3, 1), (1, 6)] {
        let send =
            |method: &'static str, series: usize| {
                try_join_all((0..6).map(|number| {
                    let (client, sender) = (cluster.client(1 + number % nodes), format!("10.0.0.{}", number % senders));
                    async move {
                        client.send(method, &format!("/metrics/job/{number}"), &[("x-forwarded-for", &sender)], wide_series(series)).await
                    }
                }))
            };
        let mut statuses = Vec::from_iter(send("PUT", 500).await?.iter().map(|answer| answer.status));
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 400, 400, 400, 400, 400], "{senders} clients through {nodes} nodes");
        send("DELETE", 0).await?.iter().for_each(|answer| assert_eq!(answer.status, 202));
    }
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_large_push_is_not_starved_by_the_growing_pushes_of_another_client() -> TestResult {
    let arguments = ["--web-trusted-proxies", "127.0.0.0/8", "--ingest-timeout", "1m", "--push-interval", "1h"];
    let cluster = Cluster::start_with(TERN, 1, &arguments).await?;
    let client = &cluster.client(1);
    let busy = try_join_all((0..8).map(|group| async move {
        for series in [80, 0].into_iter().cycle() {
            push(client, "PUT", &format!("/busy{group}"), &wide_series(series)).await?;
        }
        anyhow::Ok(())
    }));
    let large: String = (0..40_000).map(|number| format!("large{{n=\"{number}\"}} 1\n")).collect();
    let answer = tokio::select! {
        ended = busy => anyhow::bail!("the other client has stopped: {ended:?}"),
        answer = client.send("PUT", "/metrics/job/large", &[("x-forwarded-for", "10.0.0.1")], large) => answer?,
    };
    expect_status(&answer, 200);
    cluster.finish()?;
    Ok(())
}

#[tokio::test]
async fn a_series_of_two_groups_has_the_later_value_and_is_reported() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--push-interval", "100ms"]).await?;
    let client = cluster.client(1);
    expect_status(&push(&client, "PUT", "/two", "shared{a=\"1\"} 1\n").await?, 200);
    wait_for_round(&client, "shared").await?;
    expect_status(&push(&client, "PUT", "/two/a/1", "shared 2\n").await?, 200);
    wait::until("the series to be named", PATIENCE, || async {
        let text = client.get("/api/v1/status/refused_samples", &[]).await.map_err(|error| error.to_string())?.text();
        if text.contains("two groups have shared{") { Ok(()) } else { Err(text) }
    })
    .await?;
    wait_for(&client, "shared", &["shared 2"]).await?;
    expect_status(&push(&client, "DELETE", "/two/a/1", "").await?, 202);
    wait_for(&client, "shared", &["shared 1"]).await?;
    cluster.finish()
}
