//! A configured file that blocks for ever, as on a network file system, does not stop the scrapes that do not need it.

use std::sync::atomic::Ordering;

use serde_json::json;
use tern_jepsen::wait;

use crate::rules::LIMIT;
use crate::scraping::{Configuration, Target, cluster, many_series};
use crate::support::*;

#[tokio::test]
async fn files_that_block_do_not_stop_the_scrapes_of_another_job() -> TestResult {
    let (folder, good) = (tempfile::tempdir()?, Target::start(many_series).await?);
    let pipe = folder.path().join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status()?.success());
    // Each scrape of these would leave two threads behind, and the pool has 512.
    let targets: Vec<_> = (0..300).map(|number| json!({"targets": [good.address], "labels": {"n": number.to_string()}})).collect();
    let blocked = json!({
        "job_name": "blocked", "scrape_failure_log_file": folder.path().join("log"), "authorization": {"credentials_file": pipe},
        "static_configs": targets,
    });
    assert!(std::process::Command::new("mkfifo").arg(folder.path().join("log")).status()?.success());
    let token = folder.path().join("token");
    std::fs::write(&token, "secret")?;
    let jobs = json!([blocked, {"job_name": "good", "authorization": {"credentials_file": token}, "static_configs": [{"targets": [good.address]}]}]);
    let configuration = Configuration::new(&json!({"global": {"scrape_interval": "1s"}, "scrape_configs": jobs}).to_string())?;
    let cluster = cluster(1, &configuration.path()).await?;
    let scraped = || async { if good.requests.load(Ordering::Relaxed) >= 8 { Ok(()) } else { Err("fewer".to_owned()) } };
    wait::until("eight scrapes of the good target", LIMIT, scraped).await?;
    cluster.finish()
}
