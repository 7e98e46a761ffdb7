//! Downsampling: queries over days that were replaced by aggregates return what they did before.

use std::time::Duration;

use serde_json::Value;
use tern_jepsen::client::{Client, RemoteWriteVersion};
use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;

use crate::protocols::native_histograms::{exponential, request_v1};
use crate::support::*;

const DAY_S: i64 = 86_400;
const SCRAPE_S: i64 = 60;
const LIMIT: Duration = Duration::from_secs(60);

/// A counter that is reset every eight hours and a gauge, over three old days and one young one.
async fn fill(client: &Client, days: &[i64]) -> TestResult {
    for day in days {
        let times = (0..DAY_S / SCRAPE_S).map(|scrape| (scrape, day * DAY_S + scrape * SCRAPE_S + 7));
        let samples: Value = times
            .flat_map(|(scrape, time)| {
                (0..4).flat_map(move |n| {
                    let n_text = n.to_string();
                    let labels = [("n", n_text.as_str())];
                    let counter = element("c_total", &labels, time, (scrape % 480) * (n + 1));
                    [counter, element("g", &labels, time, ((scrape * 7919) % 100) as f64 / 4.0 + n as f64)]
                })
            })
            .collect();
        expect_status(&client.ingest(&samples).await?, 204);
    }
    Ok(())
}

/// Queries whose windows end where days and hours end: aggregates lose nothing there.
async fn answers(client: &Client, day: i64) -> anyhow::Result<Vec<Option<f64>>> {
    let at = ((day + 1) * DAY_S) as f64;
    let mut answers = Vec::new();
    for query in [
        "sum(count_over_time(g[1d]))",
        "sum(sum_over_time(g[1h]))",
        "max(max_over_time(g[1d]))",
        "avg(min_over_time(g[3h]))",
        "sum(increase(c_total[1d]))",
        "sum by (n) (rate(c_total[5m])) / on (n) rate(c_total[1h])",
        "sum(resets(c_total[1d]))",
        "max(max_over_time(rate(c_total[1h])[6h:1h]))",
        "sum(last_over_time(c_total[1h]))",
        "count({n=~\".+\"})",
    ] {
        let query = if query.starts_with("sum by") { format!("sum({query})") } else { query.to_owned() };
        answers.push(client.number(&query, at).await?.map(|value| (value * 1e9).round() / 1e9));
    }
    Ok(answers)
}

/// Native histograms: of old ones there is one for every five minutes, or every hour.
async fn histogram_answers(client: &Client, day: i64) -> anyhow::Result<[f64; 3]> {
    let at = (day * DAY_S + 7_200 + 130) as f64;
    let mut answers = [0.0; 3];
    let queries = ["histogram_count(increase(h[1h]))", "histogram_quantile(0.9, rate(h[10m]))", "histogram_count(h)"];
    for (answer, query) in answers.iter_mut().zip(queries) {
        *answer = client.number(query, at).await?.unwrap_or(f64::NAN);
    }
    Ok(answers)
}

/// What a range query finds at a step is what the same query finds when that moment alone is asked for.
async fn assert_steps_stand_alone(client: &Client, first_day: i64) -> TestResult {
    let (start, end) = (first_day * DAY_S + 7_200, (first_day + 1) * DAY_S + 3_600);
    for query in
        ["histogram_count(h)", "histogram_count(rate(h[10m]))", "histogram_count(increase(h[2h]))", "sum(rate(c_total[7m]))", "sum(g)"]
    {
        let parameters = [("query", query), ("start", &start.to_string()), ("end", &end.to_string()), ("step", "1500")];
        let matrix = client.get("/api/v1/query_range", &parameters).await?.data()?;
        let steps = tern_jepsen::client::parse_samples(&matrix["result"][0]["values"])?;
        for time in (start..=end).step_by(1500) {
            let within = steps.iter().find(|(at, _)| *at == time * 1000).map(|sample| sample.1);
            assert_eq!(within, client.number(query, time as f64).await?, "{query} at {time}");
        }
    }
    Ok(())
}

/// Waits until every replica has rolled up the days before `raw_day`: queries also read shards of other nodes.
async fn wait_rolled_up(cluster: &Cluster, raw_day: i64) -> TestResult {
    for (number, client) in cluster.clients() {
        wait::until("old days to be rolled up", LIMIT, || async {
            let page = client.get("/metrics", &[]).await.map_err(|error| error.to_string())?.text();
            let oldest: Vec<f64> = page
                .lines()
                .filter(|line| line.starts_with("tern_storage_lowest_timestamp_seconds{"))
                .filter_map(|line| line.rsplit(' ').next()?.parse().ok())
                .collect();
            let is_rolled_up = !oldest.is_empty() && oldest.iter().all(|start| *start >= (raw_day * DAY_S) as f64);
            if is_rolled_up { Ok(()) } else { Err(format!("node {number} has raw samples since {oldest:?}")) }
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn old_days_answer_as_before_they_were_rolled_up() -> TestResult {
    let folder = tempfile::tempdir()?;
    let settings = folder.path().join("tern.yaml");
    std::fs::write(&settings, "storage:\n  retention: 3650d\n")?;
    let arguments = ["--config", settings.to_str().unwrap_or_default(), "--cluster-shards-per-node", "1", "--web-enable-admin-api", "true"];
    // With four nodes, each lacks a replica of some shard.
    let mut cluster = Cluster::start_with(TERN, 4, &arguments).await?;
    let today = now_ms() / 1000 / DAY_S;
    let days = [today - 40, today - 39, today - 20, today - 2];
    fill(&cluster.client(1), &days).await?;
    for day in days {
        let histograms = (0..720).map(|scrape| exponential(scrape, day * DAY_S)).collect();
        expect_status(&cluster.client(1).remote_write(RemoteWriteVersion::V1, request_v1("h", 0, histograms)).await?, 204);
    }
    let (mut before, mut histograms_before) = (Vec::new(), Vec::new());
    for day in days {
        histograms_before.push(histogram_answers(&cluster.client(1), day).await?);
        before.push(answers(&cluster.client(1), day).await?);
    }
    assert_eq!(before[0][0], Some((DAY_S / SCRAPE_S * 4) as f64));
    for (_, client) in cluster.clients() {
        expect_status(&client.post("/debug/flush", &[], "").await?, 204);
    }
    // From now on the first three days are too old, and the first two also for aggregates of five minutes.
    std::fs::write(&settings, "storage:\n  retention: 15d\n  retention_5m: 30d\n")?;
    for _ in 0..2 {
        for number in cluster.numbers() {
            cluster.terminate(number).await?;
        }
        for number in cluster.numbers() {
            cluster.start_node(number)?;
        }
        cluster.wait_ready().await?;
        wait_rolled_up(&cluster, days[3]).await?;
        // A node counts the buckets of its own replicas, and may have none of the four series.
        let mut buckets_read = 0;
        for (number, client) in cluster.clients() {
            let at = ((days[0] + 1) * DAY_S).to_string();
            let stats =
                client.get("/api/v1/query", &[("query", "count_over_time(g[1d])"), ("time", &at), ("stats", "true")]).await?.data()?;
            assert_eq!(stats["stats"]["samples"]["samplesRead"], 4 * 24, "hourly buckets: {}", stats["stats"]);
            buckets_read += stats["stats"]["samples"]["bucketsRead"].as_u64().unwrap_or(0);
            assert_steps_stand_alone(&client, days[0]).await?;
            for (day, before) in days.iter().zip(&histograms_before) {
                let now = histogram_answers(&client, *day).await?;
                for (before, now) in before.iter().zip(&now) {
                    // Half an hour of three is what an aggregate of an hour can be off.
                    assert!((now / before - 1.0).abs() < 0.3, "{now:?} for {before:?}, day {}, node {number}", day - today);
                }
            }
            for (day, before) in days.iter().zip(&before) {
                let now = answers(&client, *day).await?;
                for (at, (before, now)) in before.iter().zip(&now).enumerate() {
                    // Rates over five minutes need aggregates of five minutes.
                    if at != 5 || *day > today - 30 {
                        assert_eq!(now, before, "query {at}, day {}, node {number}", day - today);
                    }
                }
            }
        }
        assert!(buckets_read >= 4 * 24, "{buckets_read}");
    }
    cluster.finish()
}
