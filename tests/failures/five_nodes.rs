//! What five nodes survive: one that hangs delays no one, and with two dead, every shard that has a quorum keeps serving.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::{Value, json};
use tern_jepsen::client::Client;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::process::Signal;

use crate::support::*;

/// So many that each shard has some of them, whatever key the cluster hashes labels with.
const SERIES: usize = 80;
/// Of a write while a node hangs. Before leaders were remembered it took four seconds.
const PROMPT: Duration = Duration::from_secs(1);

fn series(number: usize, at: i64, value: i64) -> Value {
    element("spread", &[("n", &number.to_string())], at, value)
}

async fn write_all(client: &Client, at: i64, value: i64) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    let elements = (0..SERIES).map(|number| series(number, at, value)).collect();
    expect_status(&client.ingest(&Value::Array(elements)).await?, 204);
    Ok(begun.elapsed())
}

/// The shards of which both nodes have a replica.
async fn common_shards(cluster: &Cluster, one: u64, other: u64) -> anyhow::Result<BTreeSet<u32>> {
    let status = cluster.status(one).await?;
    let groups = status["groups"].as_array().context("no groups in the status")?;
    let both = |group: &&Value| {
        let voters: Vec<u64> = group["voters"].as_array().into_iter().flatten().filter_map(Value::as_u64).collect();
        voters.contains(&one) && voters.contains(&other)
    };
    // Group 0 knows the members of the cluster; shard n is group n + 1.
    Ok(groups.iter().filter(both).filter_map(|group| group["group"].as_u64()?.checked_sub(1)?.try_into().ok()).collect())
}

#[tokio::test]
async fn a_hanging_node_holds_up_no_write_and_two_dead_ones_only_their_shards() -> TestResult {
    let mut cluster = Cluster::start(TERN, 5).await?;
    let client = cluster.client(5);
    let at = recent_second() - 100;
    for round in 0..5 {
        write_all(&client, at + round, round).await?;
    }
    cluster.signal(1, Signal::Pause)?;
    cluster.wait_led_by_others(5, 1).await?;
    // One may have to find out that the leader it knows is another one.
    write_all(&client, at + 10, 10).await?;
    for round in 11..21 {
        let took = write_all(&client, at + round, round).await?;
        assert!(took < PROMPT, "a write took {took:?} while another node hung");
    }
    assert_eq!(client.number("count(spread)", (at + 20) as f64).await?, Some(SERIES as f64));
    cluster.signal(1, Signal::Resume)?;
    cluster.wait_node_ready(1).await?;

    let dead = common_shards(&cluster, 1, 2).await?;
    cluster.kill(1)?;
    cluster.kill(2)?;
    let answers = (0..SERIES).map(|number| {
        let client = client.clone();
        async move { client.ingest(&json!([series(number, at + 30, 30)])).await }
    });
    let answers = futures::future::try_join_all(answers).await?;
    let refused = answers.iter().filter(|answer| answer.status != 204);
    let named = |text: &str| text.split("shard ").nth(1).and_then(|rest| rest.split(' ').next()?.parse::<u32>().ok());
    let mut without_majority = BTreeSet::new();
    for answer in refused {
        expect_status(answer, 503);
        without_majority.extend(Some(named(&answer.text()).ok_or_else(|| anyhow::anyhow!("names no shard: {}", answer.text()))?));
    }
    assert!(!dead.is_empty());
    assert_eq!(without_majority, dead, "the shards that refused writes are not those that lost two of three replicas");
    let all = client.ingest(&Value::Array((0..SERIES).map(|number| series(number, at + 31, 31)).collect())).await?;
    expect_status(&all, 503);
    for shard in without_majority {
        assert!(all.text().contains(&format!("shard {shard} ")), "shard {shard} is not named: {}", all.text());
    }
    cluster.finish()?;
    Ok(())
}
