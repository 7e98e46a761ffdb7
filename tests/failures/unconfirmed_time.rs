//! A node that has only its own clock, because it started without the others, neither stores nor refuses samples by it.

use anyhow::ensure;
use serde_json::json;
use tern_jepsen::client::Client;
use tern_jepsen::cluster::{Cluster, Ground};
use tern_jepsen::wait;

use crate::scraping::{BEGIN_LIMIT, Configuration, Target, expect_now, now, refusal_of, text};
use crate::support::*;

/// A node restarts without the others and has only its own clock. What it scraped was stored an hour in the past (seed 4321).
#[tokio::test]
async fn scrapes_of_a_lone_node_are_stored_only_if_its_clock_was_right() -> TestResult {
    let target = Target::start(|_, _| text(&format!("true_time {}\n", now()))).await?;
    let job = |number| format!("- {{job_name: j{number}, static_configs: [{{targets: ['{}']}}]}}\n", target.address);
    let jobs: String = (0..40).map(job).collect();
    let configuration = Configuration::new(&format!("global: {{scrape_interval: 1s}}\nscrape_configs:\n{jobs}"))?;
    let (ground, path) = (Ground { clocks: Some(0), ..Ground::loopback() }, configuration.path().display().to_string());
    let mut cluster = Cluster::start_on(ground, TERN, 3, &["--prometheus-config", &path]).await?;
    for (offset, cause) in [("-3600s", Some("too_old")), ("+3600s", Some("too_far_in_future")), ("+0s", None)] {
        wait_scraping(&cluster.client(1)).await?;
        (1..=3).try_for_each(|number| cluster.kill(number))?;
        cluster.start_node(1)?;
        cluster.set_clock(1, &format!("{offset} x1.0"))?;
        let (client, from) = (cluster.client(1), now());
        wait_scraping(&client).await?;
        let until = now();
        (2..=3).try_for_each(|number| cluster.start_node(number))?;
        cluster.wait_ready().await?;
        match cause {
            Some(cause) => {
                let refusal = refusal_of(&client, "", cause).await?;
                ensure!(refusal.to_string().contains("the clock of this node was off"), "{refusal}");
            }
            None => expect_now(&client, &format!("group(last_over_time(true_time[1m] @ {until}) > {from})"), Some(1.0)).await?,
        }
    }
    let misdated = "count(count_over_time(true_time[1h] offset 30m) or count_over_time(true_time[1h] offset -90m))";
    assert_eq!(cluster.client(2).number(misdated, now()).await?, None);
    cluster.finish()
}

/// Waits until a node has done 60 more scrapes.
async fn wait_scraping(client: &Client) -> TestResult {
    let scrapes = || async {
        let page = client.get("/metrics", &[]).await.map_err(|error| error.to_string())?.text();
        page.lines().find_map(|line| line.strip_prefix("tern_scrapes_total ")?.parse::<f64>().ok()).ok_or(page)
    };
    let before = wait::until("the number of scrapes", BEGIN_LIMIT, scrapes).await?;
    let more = || async { scrapes().await.and_then(|count| if count >= before + 60.0 { Ok(()) } else { Err(count.to_string()) }) };
    Ok(wait::until("more scrapes", BEGIN_LIMIT, more).await?)
}

/// Senders drop what is refused with 400, so a clock that nobody has confirmed must not decide that a sample is too new (seed 4321).
#[tokio::test]
async fn a_lone_node_with_a_clock_behind_asks_senders_to_retry() -> TestResult {
    let ground = Ground { clocks: Some(0), ..Ground::loopback() };
    let mut cluster = Cluster::start_on(ground, TERN, 3, &[]).await?;
    for number in cluster.numbers() {
        cluster.terminate(number).await?;
    }
    cluster.start_node(1)?;
    cluster.set_clock(1, "-3600s x1.0")?;
    let (client, samples) = (cluster.client(1), json!([element("present", &[], recent_second(), 1)]));
    wait::until("node 1 to serve", BEGIN_LIMIT, || async {
        let answer = client.get("/api/v1/status/runtimeinfo", &[]).await.map_err(|error| error.to_string())?;
        answer.data().map_err(|error| error.to_string())
    })
    .await?;
    expect_status(&client.ingest(&samples).await?, 503);
    (2..=3).try_for_each(|number| cluster.start_node(number))?;
    cluster.wait_ready().await?;
    wait::until("the write to be accepted", BEGIN_LIMIT, || async {
        let answer = client.ingest(&samples).await.map_err(|error| error.to_string())?;
        assert_ne!(answer.status, 400, "{}", answer.text());
        if answer.status == 204 { Ok(()) } else { Err(answer.text()) }
    })
    .await?;
    cluster.finish()
}
