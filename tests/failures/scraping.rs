//! Scraping and service discovery while nodes stop and start.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use anyhow::ensure;
use tern_jepsen::client::Client;
use tern_jepsen::wait;

use crate::scraping::{BEGIN_LIMIT, Configuration, Target, active_targets, cluster, good};
use crate::support::TestResult;

#[tokio::test]
async fn a_node_that_stops_without_a_majority_names_the_scrapes_that_it_loses() -> TestResult {
    let target = Target::start(good).await?;
    // So many that node 1 has some.
    let groups: Vec<String> = (0..48).map(|number| format!("{{targets: ['{}'], labels: {{id: '{number}'}}}}", target.address)).collect();
    let text = format!("scrape_configs: [{{job_name: many, scrape_interval: 1s, static_configs: [{}]}}]", groups.join(", "));
    let configuration = Configuration::new(&text)?;
    let mut cluster = cluster(3, &configuration.path()).await?;
    wait::until("node 1 to scrape", BEGIN_LIMIT, || async {
        let active = active_targets(&cluster.client(1)).await.map_err(|error| error.to_string())?;
        if active.iter().any(|target| target["scraper"] == 1) { Ok(()) } else { Err(format!("{} targets", active.len())) }
    })
    .await?;
    cluster.kill(2)?;
    cluster.kill(3)?;
    let before = target.requests.load(Ordering::Relaxed);
    wait::until("scrapes that cannot be written", BEGIN_LIMIT, || async {
        let requests = target.requests.load(Ordering::Relaxed);
        if requests > before + 48 { Ok(()) } else { Err(format!("{requests} requests")) }
    })
    .await?;
    cluster.terminate(1).await?;
    let lines = cluster.log_lines("the node stopped before these samples")?;
    ensure!(!lines.is_empty() && lines.iter().all(|line| line.contains("aborted")), "the loss is not recorded as aborted: {lines:?}");
    cluster.finish()?;
    Ok(())
}

async fn expect_instances(client: &Client, expected: [&str; 2]) -> TestResult {
    wait::until(&format!("the targets {expected:?}"), BEGIN_LIMIT, || async {
        let active = active_targets(client).await.map_err(|error| error.to_string())?;
        let found: BTreeSet<&str> = active.iter().filter_map(|target| target["labels"]["instance"].as_str()).collect();
        if found == BTreeSet::from(expected) { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn a_leader_that_has_just_started_keeps_the_targets_of_a_broken_file() -> TestResult {
    let configuration = Configuration::new("scrape_configs: [{job_name: files, file_sd_configs: [{files: [targets*.json]}]}]")?;
    configuration.write("targets1.json", r#"[{"targets": ["127.0.0.1:1"]}]"#)?;
    configuration.write("targets2.json", r#"[{"targets": ["127.0.0.1:2"]}]"#)?;
    let mut cluster = cluster(3, &configuration.path()).await?;
    expect_instances(&cluster.client(3), ["127.0.0.1:1", "127.0.0.1:2"]).await?;
    configuration.write("targets1.json", "not a list")?;
    // From here on only node 3 knows the first target.
    cluster.kill(1)?;
    cluster.kill(2)?;
    cluster.start_node(1)?;
    cluster.start_node(2)?;
    cluster.wait_ready().await?;
    configuration.write("targets2.json", r#"[{"targets": ["127.0.0.1:3"]}]"#)?;
    for (_, client) in cluster.clients() {
        expect_instances(&client, ["127.0.0.1:1", "127.0.0.1:3"]).await?;
    }
    cluster.finish()?;
    Ok(())
}
