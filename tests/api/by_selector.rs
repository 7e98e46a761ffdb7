//! Retention and series limits by selector.

use serde_json::{Value, json};
use tern_jepsen::client::Client;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::wait;

use crate::support::*;

const DAY: i64 = 86_400;

/// For each environment the days ago at which `kept` has samples.
async fn days_ago(client: &Client, now: i64, env: &str) -> anyhow::Result<Vec<i64>> {
    let (query, time) = (format!("kept{{env=\"{env}\"}}[15d]"), now.to_string());
    let found = client.get("/api/v1/query", &[("query", query.as_str()), ("time", &time)]).await?.data()?;
    let Some(values) = found["result"].get(0).map(|series| &series["values"]) else { return Ok(Vec::new()) };
    Ok(tern_jepsen::client::parse_samples(values)?.iter().map(|sample| (now * 1000 - sample.0) / (DAY * 1000)).collect())
}

#[tokio::test]
async fn some_series_are_kept_for_a_shorter_time() -> TestResult {
    let rule = "{env=~\"dev|ci\", keep!=\"yes\"} 2d";
    let mut cluster = Cluster::start(TERN, 3).await?;
    let now = recent_second();
    let mut samples = Vec::new();
    for (env, keep) in [("dev", ""), ("prod", ""), ("ci", "yes")] {
        samples.extend((0..12).map(|days| element("kept", &[("env", env), ("keep", keep)], now - days * DAY, 1)));
    }
    expect_status(&cluster.client(1).ingest(&json!(samples)).await?, 204);
    let all: Vec<i64> = (0..12).rev().collect();
    cluster.set_arguments(&["--storage-retention-by-selector", rule]);
    for _ in 0..2 {
        cluster.kill_all()?;
        (1..=3).try_for_each(|node| cluster.start_node(node))?;
        cluster.wait_ready().await?;
        for (node, client) in cluster.clients() {
            wait::until(&format!("node {node} to have forgotten"), std::time::Duration::from_secs(40), || async {
                let left = days_ago(&client, now, "dev").await.map_err(|error| error.to_string())?;
                // Whole days (UTC) go, so one more may be there.
                if left == [2, 1, 0] || left == [1, 0] { Ok(()) } else { Err(format!("{left:?}")) }
            })
            .await?;
            assert_eq!(days_ago(&client, now, "prod").await?, all);
            assert_eq!(days_ago(&client, now, "ci").await?, all);
            // What comes after its day was deleted would stay for ever.
            let late = ["dev", "prod"].map(|env| element("kept", &[("env", env), ("keep", "")], now - 5 * DAY, 1));
            expect_status(&client.ingest(&json!(late)).await?, 204);
            assert!(!days_ago(&client, now, "dev").await?.contains(&5), "node {node}");
        }
    }
    cluster.finish()
}

#[tokio::test]
async fn newcomers_beyond_a_limit_are_refused_and_others_go_on() -> TestResult {
    let arguments = ["--ingest-series-max-by-selector", "{team=\"a\"} 12", "--ingest-new-series-max", "600"];
    let cluster = Cluster::start_with(TERN, 3, &arguments).await?;
    let (client, now) = (cluster.client(2), recent_second());
    let batch = |team: &str, from: i64, to: i64, time: i64| -> Value {
        (from..to).map(|number| element("limited", &[("team", team), ("number", &number.to_string())], time, number)).collect()
    };
    let teams = |team: &str| format!("count(limited{{team=\"{team}\"}}) or vector(0)");
    for number in 0..60 {
        let answer = client.ingest(&batch("a", number, number + 1, now)).await?;
        assert!(answer.status == 204 || answer.status == 400 && answer.text().contains("{team=\\\"a\\\"}"), "{}", answer.text());
        // A node counts what its own replicas have applied, and an answer is behind all that was written.
        client.number(&teams("a"), now as f64).await?;
    }
    let living = client.number(&teams("a"), now as f64).await?.unwrap_or_default();
    // Each shard has its share, and one may not have filled up.
    assert!((9.0..=12.0).contains(&living), "{living}");
    expect_status(&client.ingest(&batch("b", 0, 100, now)).await?, 204);
    assert_eq!(client.number(&teams("b"), now as f64).await?, Some(100.0));
    // Those that are there go on, through any node.
    let known = client.get("/api/v1/label/number/values", &[("match[]", "{team=\"a\"}")]).await?.data()?;
    for (at, number) in known.as_array().into_iter().flatten().enumerate() {
        let number: i64 = number.as_str().unwrap_or_default().parse()?;
        expect_status(&cluster.client(at as u64 % 3 + 1).ingest(&batch("a", number, number + 1, now + 1)).await?, 204);
    }
    // Who was there yesterday is no newcomer today; without a yesterday all would be.
    expect_status(&client.ingest(&batch("c", 0, 1000, now - DAY)).await?, 204);
    expect_status(&client.ingest(&batch("c", 0, 1000, now)).await?, 204);
    // A series counts once, however many samples it brings.
    let backfill: Vec<Value> = (0..2000).map(|second| element("backfill", &[], now - second, second)).collect();
    expect_status(&client.ingest(&json!(backfill)).await?, 204);
    let refused = client.ingest(&batch("d", 0, 2000, now)).await?;
    expect_status(&refused, 400);
    assert!(refused.text().contains("ingest.new_series_max"), "{}", refused.text());
    cluster.finish()
}

#[tokio::test]
async fn series_that_are_created_with_old_samples_count_against_their_limit() -> TestResult {
    let cluster = Cluster::start_with(TERN, 1, &["--ingest-series-max-by-selector", "{team=\"a\"} 12"]).await?;
    let (client, now) = (cluster.client(1), recent_second());
    for days in [5, 4, 3, 0] {
        let series = |number| element("limited", &[("team", "a"), ("number", &format!("{days}.{number}"))], now - days * DAY, number);
        expect_status(&client.ingest(&(0..200).map(series).collect()).await?, 400);
    }
    assert_eq!(client.number("count(count_over_time(limited[7d]))", now as f64).await?, Some(12.0));
    cluster.finish()
}
