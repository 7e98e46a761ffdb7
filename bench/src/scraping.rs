//! What scraping costs a cluster: CPU time and memory, with what that means for 10 000 targets of 1 000 samples every 15 s.

use std::fmt::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::process::{Usage, usage_of};
use tern_jepsen::run_directory::RunDirectory;
use tern_jepsen::wait;

use crate::exposer::{Answers, expose};
use crate::load;

/// The number of distinct responses; at 5 s they repeat after two minutes.
const TEXTS: usize = 24;
/// Until all targets were scraped for the first time.
const BEGIN_LIMIT: Duration = Duration::from_secs(120);
/// What the figures are scaled to.
const GOAL_SAMPLES_A_SECOND: f64 = 10_000.0 * 1_000.0 / 15.0;

/// Size and shape of a run.
#[derive(Args)]
pub struct Options {
    #[arg(long, default_value_t = 300)]
    targets: usize,
    /// Samples of each target.
    #[arg(long, default_value_t = 1000)]
    samples: usize,
    /// Seconds between two scrapes of a target.
    #[arg(long, default_value_t = 5)]
    interval: u64,
    #[arg(long, default_value_t = 3)]
    nodes: u64,
    /// Length of the measurement, after the first scrapes.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Further lines of the job, such as `enable_compression: false`.
    #[arg(long, default_value = "")]
    job: String,
    /// The server to measure.
    #[arg(long, default_value = "target/release/tern")]
    tern: PathBuf,
}

/// Runs it; returns the figures as text.
pub async fn run(options: &Options) -> anyhow::Result<String> {
    let answers = Arc::new(Answers::of(&load::texts(options.samples, TEXTS))?);
    let mut addresses = Vec::new();
    for _ in 0..options.targets {
        addresses.push(format!("'{}'", expose(&answers).await?));
    }
    let mut directory = RunDirectory::create()?;
    let file = directory.path().join("prometheus.yml");
    std::fs::write(&file, "scrape_configs: []\n")?;
    let arguments = ["--prometheus-config", file.to_str().context("a path as text")?, "--web-lifecycle", "true"];
    let cluster = Cluster::start_with(&options.tern, options.nodes, &arguments).await?;
    let (before, idle) = measure(&cluster, Duration::from_secs(options.seconds.min(10))).await?;

    let text = format!(
        "scrape_configs:\n- job_name: bench\n  scrape_interval: {}s\n  static_configs: [{{targets: [{}]}}]\n  {}\n",
        options.interval,
        addresses.join(", "),
        options.job
    );
    std::fs::write(&file, text)?;
    let client = cluster.client(1);
    let reloaded = client.post("/-/reload", &[], "").await?;
    ensure!(reloaded.status == 200, "reload: {} {}", reloaded.status, reloaded.text());
    let all = options.targets as f64;
    let up = || client.number("sum(up)", now_seconds());
    wait::until("all targets to be scraped", BEGIN_LIMIT, || async {
        let up = up().await.map_err(|error| error.to_string())?.unwrap_or(0.0);
        if up == all { Ok(()) } else { Err(format!("{up} are up")) }
    })
    .await?;
    // The first scrapes create the series, which is not part of the steady state.
    wait::pace(Duration::from_secs(options.interval * 2)).await;
    let (usage, cores) = measure(&cluster, Duration::from_secs(options.seconds)).await?;
    ensure!(up().await? == Some(all), "some targets are down");
    let rate = (options.targets * options.samples) as f64 / options.interval as f64;
    let own = cores - idle;
    let mut report = String::new();
    let _ = writeln!(
        report,
        "{} targets with {} samples every {} s, {} nodes",
        options.targets, options.samples, options.interval, options.nodes
    );
    let _ = writeln!(report, "cores over all nodes: {cores:.3}, {idle:.3} of them without targets");
    let _ = writeln!(report, "CPU a sample: {:.2} µs over all nodes", own * 1e6 / rate);
    let memory = usage.resident_bytes.saturating_sub(before.resident_bytes) as f64 / 1024.0;
    let _ = writeln!(report, "memory a target: {:.0} KiB over all nodes", memory / all);
    let _ = writeln!(report, "so 10 000 targets with 1 000 samples every 15 s need {:.2} cores", own / rate * GOAL_SAMPLES_A_SECOND + idle);
    cluster.finish()?;
    directory.succeeded();
    Ok(report)
}

/// The cores that all nodes together use for a while, and what they have then.
async fn measure(cluster: &Cluster, span: Duration) -> anyhow::Result<(Usage, f64)> {
    let (before, began) = (usage(cluster)?, Instant::now());
    wait::pace(span).await;
    let after = usage(cluster)?;
    Ok((after, (after.cpu_seconds - before.cpu_seconds) / began.elapsed().as_secs_f64()))
}

fn usage(cluster: &Cluster) -> anyhow::Result<Usage> {
    let mut total = Usage::default();
    for id in cluster.process_ids() {
        let usage = usage_of(id)?;
        total.cpu_seconds += usage.cpu_seconds;
        total.resident_bytes += usage.resident_bytes;
    }
    Ok(total)
}

fn now_seconds() -> f64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64())
}
