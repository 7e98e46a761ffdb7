//! A majority is lost for good: what is left is backed up, and `tern recover` makes a new cluster of it.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tern_jepsen::client::Client;
use tern_jepsen::cluster::{Cluster, READY_LIMIT};
use tern_jepsen::wait;

use crate::failures::addresses::{ingest_when_served, number_when_served};
use crate::support::*;

/// So many that each shard has some of them.
const SERIES: usize = 300;
const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

/// What `tern …` prints; `Err` if it fails.
fn tern(arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(TERN).args(arguments).output().map_err(|error| error.to_string())?;
    let said = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    if output.status.success() { Ok(said) } else { Err(said) }
}

pub fn recover(cluster: &Cluster, number: u64, more: &[&str]) -> anyhow::Result<Result<String, String>> {
    let (node, folder) = (cluster.node(number)?, cluster.data_directory(number)?.display().to_string());
    Ok(tern(&[&["recover", "--data-dir", &folder, "--http", &node.http.address(), "--grpc", &node.grpc.address()], more].concat()))
}

#[track_caller]
fn expect_words(said: Option<String>, words: &str) {
    assert!(said.as_ref().is_some_and(|said| said.contains(words)), "{words:?} is not in {said:?}");
}

async fn write(client: &Client, name: &str, at: i64) -> TestResult {
    ingest_when_served(client, &(0..SERIES).map(|n| element(name, &[("n", &n.to_string())], at, 1)).collect()).await
}

async fn count(client: &Client, name: &str, at: i64) -> anyhow::Result<usize> {
    Ok(number_when_served(client, &format!("count({name})"), at).await?.unwrap_or(0.0) as usize)
}

/// Repeats a request until it succeeds, and returns the body.
async fn served(client: &Client, method: &str, path: &str, body: &Value) -> anyhow::Result<String> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let answer = wait::until(path, READY_LIMIT, || async {
        let answer = client
            .request(method.parse().expect("a method"), path, &JSON, body.clone().into_bytes())
            .await
            .map_err(|error| error.to_string())?;
        if answer.status < 300 { Ok(answer.text()) } else { Err(answer.text()) }
    });
    Ok(answer.await?)
}

/// When the alert that fires became active.
async fn firing_since(client: &Client) -> anyhow::Result<Value> {
    let since = wait::until("an alert to fire", READY_LIMIT, || async {
        let answer = client.get("/api/v1/alerts", &[]).await.map_err(|error| error.to_string())?;
        let data = answer.data().map_err(|error| error.to_string())?;
        let alert = &data["alerts"][0];
        if alert["state"] == "firing" { Ok(alert["activeAt"].clone()) } else { Err(answer.text()) }
    });
    Ok(since.await?)
}

/// Waits until a node has ended by itself, and returns the end of its log.
async fn last_words(cluster: &mut Cluster, number: u64) -> anyhow::Result<String> {
    let ended =
        wait::until("a node to stop", READY_LIMIT, || std::future::ready(cluster.take_ended(number).map_err(|error| error.to_string())));
    Ok(ended.await?)
}

async fn shards_of(cluster: &Cluster, number: u64) -> anyhow::Result<BTreeSet<u64>> {
    let status = cluster.status(number).await?;
    Ok(status["groups"].as_array().context("no groups")?.iter().filter_map(|group| group["shard"].as_u64()).collect())
}

#[tokio::test]
async fn one_survivor_of_three_becomes_a_cluster_of_three_again() -> TestResult {
    let mut cluster = three_nodes().await?;
    let (survivor, at) = (cluster.client(1), recent_second());
    write(&survivor, "sealed", at).await?;
    served(&survivor, "POST", "/debug/flush", &Value::Null).await?;
    write(&survivor, "logged", at + 1).await?;
    let silence = json!({
        "matchers": [{"name": "alertname", "value": "Muted", "isRegex": false}],
        "startsAt": "2020-01-01T00:00:00Z", "endsAt": "2100-01-01T00:00:00Z", "createdBy": "me", "comment": "kept silence",
    });
    served(&survivor, "POST", "/api/v2/silences", &silence).await?;
    served(&survivor, "PUT", "/api/v1/saved/dashboard/board", &json!({"title": "kept board"})).await?;
    let group = json!({"name": "kept", "interval": "1s", "rules": [{"alert": "Always", "expr": "vector(1)"}]});
    served(&survivor, "POST", "/config/v1/rules/team", &group).await?;
    let since = firing_since(&survivor).await?;
    // The alert manager hears of an alert after its state is committed. After the strong reads the survivor has all of it.
    wait::until("the alert to be committed", READY_LIMIT, || async {
        let alerts = survivor.get("/api/v2/alerts", &[]).await.map_err(|error| error.to_string())?.text();
        if alerts.contains("Always") { Ok(()) } else { Err(alerts) }
    })
    .await?;
    served(&survivor, "GET", "/api/v1/saved/dashboard/board", &Value::Null).await?;
    assert_eq!(count(&survivor, "logged", at + 1).await?, SERIES);

    expect_words(recover(&cluster, 1, &[])?.err(), "stop the node first");
    cluster.terminate(1).await?;
    expect_words(recover(&cluster, 1, &[])?.err(), "a majority of the cluster runs");
    cluster.kill_all()?;
    expect_words(recover(&cluster, 1, &["--dry-run"])?.ok(), "--lost 2,3");
    expect_words(recover(&cluster, 1, &[])?.err(), "--lost 2,3");
    expect_words(recover(&cluster, 1, &["--lost", "2"])?.err(), "--lost 2,3");
    expect_words(recover(&cluster, 1, &["--lost", "2,3"])?.ok(), "is now the only member");
    expect_words(recover(&cluster, 1, &[])?.ok(), "only member of its cluster already");

    cluster.start_node(1)?;
    cluster.wait_ready().await?;
    expect_words(served(&survivor, "GET", "/api/v2/silences", &Value::Null).await.ok(), "kept silence");
    expect_words(served(&survivor, "GET", "/api/v1/saved/dashboard/board", &Value::Null).await.ok(), "kept board");
    assert_eq!(firing_since(&survivor).await?, since);
    write(&survivor, "alone", at).await?;

    // Together the lost nodes are a majority of the old cluster.
    cluster.start_node(2)?;
    cluster.start_node(3)?;
    for lost in [2, 3] {
        expect_words(last_words(&mut cluster, lost).await.ok(), "this node was left behind");
    }
    let joined = cluster.join(1).await?;
    // Node 1 gets that shard back when a third node joins, by a snapshot in which it is still the only voter. It must not elect itself.
    wait::until("a shard to move to the second node", READY_LIMIT * 2, || async {
        let shards = shards_of(&cluster, 1).await.map_err(|error| error.to_string())?;
        if shards.len() < 3 { Ok(()) } else { Err(format!("{shards:?}")) }
    })
    .await?;
    cluster.join(1).await?;
    wait::until("three replicas of every group", READY_LIMIT * 2, || async {
        let status = cluster.status(1).await.map_err(|error| error.to_string())?;
        let is_whole = |groups: &Vec<Value>| groups.len() == 4 && groups.iter().all(|group| group["voters"] == json!([1, 4, 5]));
        if status["groups"].as_array().is_some_and(is_whole) { Ok(()) } else { Err(status.to_string()) }
    })
    .await?;
    cluster.wait_ready().await?;
    // It writes every second, and replicas are compared one after the other.
    expect_status(&survivor.send("DELETE", "/config/v1/rules/team/kept", &[], "").await?, 202);
    cluster.wait_replicas_equal().await?;
    for name in ["sealed", "logged", "alone"] {
        assert_eq!(count(&cluster.client(joined), name, at + 1).await?, SERIES, "{name}");
    }
    assert_eq!(cluster.log_lines("has diverged")?, Vec::<String>::new());

    // A lost node stays stopped when it reaches nobody.
    cluster.kill_all()?;
    cluster.start_node(2)?;
    expect_words(last_words(&mut cluster, 2).await.ok(), "this node was left behind");
    cluster.finish()
}

#[tokio::test]
async fn two_survivors_of_five_bring_all_their_shards_and_an_interrupted_recovery_is_finished() -> TestResult {
    let mut cluster = Cluster::start(TERN, 5).await?;
    let at = recent_second();
    write(&cluster.client(1), "early", at).await?;
    assert_eq!(count(&cluster.client(1), "early", at).await?, SERIES);
    let (own, others) = (shards_of(&cluster, 1).await?, shards_of(&cluster, 2).await?);
    let lost: Vec<u64> = (0..5).filter(|shard| !own.contains(shard) && !others.contains(shard)).collect();
    assert!(lost.len() == 1 && !own.is_subset(&others) && !own.is_disjoint(&others), "{own:?} {others:?}");

    // Node 1 misses these, so node 2 is newer wherever both have a replica.
    cluster.kill(1)?;
    write(&cluster.client(2), "late", at).await?;
    served(&cluster.client(2), "PUT", "/api/v1/saved/dashboard/board", &json!({"title": "late board"})).await?;
    served(&cluster.client(2), "GET", "/api/v1/saved/dashboard/board", &Value::Null).await?;
    assert_eq!(count(&cluster.client(2), "late", at).await?, SERIES);
    (3..=5).try_for_each(|number| cluster.kill(number))?;

    // The last step fails, because it cannot create this file.
    let obstacle = cluster.data_directory(1)?.join("identity.new");
    std::fs::create_dir(&obstacle)?;
    let said = recover(&cluster, 1, &["--lost", "3,4,5"])?.err().context("it has not failed")?;
    std::fs::remove_dir(&obstacle)?;
    for shard in 0..5 {
        let origin = match (others.contains(&shard), own.contains(&shard)) {
            (true, _) => "comes from node 2",
            (false, true) => "comes from node 1",
            (false, false) => "has no replica left",
        };
        expect_words(Some(said.clone()), &format!("Shard {shard} {origin}"));
    }
    expect_words(Some(said.clone()), "only what it has applied");
    // Node 1 was killed, so its samples are only in its log. In the second run they are sealed.
    let age = format!("comes from node 1, with samples up to {}", model::time_text::rfc3339(at * 1000));
    expect_words(Some(said.clone()), &age);
    expect_words(Some(said), &format!("its newest sample is of {}", model::time_text::rfc3339(at * 1000)));
    cluster.start_node(1)?;
    expect_words(last_words(&mut cluster, 1).await.ok(), "was interrupted");
    let said = recover(&cluster, 1, &["--lost", "3,4,5"])?.ok();
    expect_words(said.clone(), &format!("Shard {} has no replica left", lost[0]));
    expect_words(said, &age);

    cluster.start_node(1)?;
    expect_words(last_words(&mut cluster, 2).await.ok(), "this node was left behind");
    cluster.wait_ready().await?;
    let survivor = cluster.client(1);
    expect_words(served(&survivor, "GET", "/api/v1/saved/dashboard/board", &Value::Null).await.ok(), "late board");
    let (early, late) = (count(&survivor, "early", at).await?, count(&survivor, "late", at).await?);
    // Four and three fifths of them are expected, give or take eight.
    ensure!((SERIES * 3 / 5..SERIES).contains(&early) && (SERIES * 2 / 5..SERIES * 4 / 5).contains(&late), "{early} {late}");
    write(&survivor, "early", at).await?;
    assert_eq!(count(&survivor, "early", at).await?, SERIES, "the lost shard takes writes again");
    cluster.finish()
}

#[tokio::test]
async fn a_survivor_is_backed_up_beside_the_earlier_backup() -> TestResult {
    let mut cluster = Cluster::start_with(TERN, 3, &["--storage-retention", "2d"]).await?;
    let at = recent_second();
    write(&cluster.client(1), "kept", at).await?;
    assert_eq!(count(&cluster.client(1), "kept", at).await?, SERIES);
    cluster.kill(2)?;
    cluster.kill(3)?;
    let folder = cluster.run_directory().join("backup");
    let said = tern(&["backup", "--http", &cluster.node(1)?.http.address(), &folder.display().to_string()]);
    expect_words(said.ok(), "the cluster has no majority");
    let written = std::fs::read_dir(&folder)?.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<Vec<_>>>()?;
    ensure!(written.len() == 1 && written[0].is_dir(), "{written:?}");

    let target = one_node().await?;
    tern(&["restore", "--http", &target.node(1)?.http.address(), &written[0].display().to_string()]).map_err(anyhow::Error::msg)?;
    assert_eq!(count(&target.client(1), "kept", at).await?, SERIES);
    target.finish()?;
    cluster.finish()
}
