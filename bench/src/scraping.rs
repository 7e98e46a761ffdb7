//! What scraping costs a cluster: CPU time and memory, with what that means for 10 000 targets of 1 000 samples every 15 s. On request a
//! Prometheus scrapes the same targets afterwards.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use tern_jepsen::client::Client;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::peers;
use tern_jepsen::process::{Usage, usage_of};
use tern_jepsen::run_directory::RunDirectory;
use tern_jepsen::wait;

use crate::exposer::{Answers, expose};
use crate::load;

/// The number of distinct responses; at 5 s they repeat after two minutes.
const TEXTS: usize = 24;
/// Until all targets were scraped for the first time.
const BEGIN_LIMIT: Duration = Duration::from_secs(600);
/// Scrapes of the last seconds may not be written yet.
const WRITE_DELAY_SECONDS: f64 = 2.0;
/// The share of the due scrapes that a measurement needs.
const SCRAPED_SHARE_MIN: f64 = 0.98;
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
    /// Afterwards measure the Prometheus in PATH with the same targets. It needs about 3 GiB for a million series.
    #[arg(long)]
    prometheus: bool,
    /// The server to measure.
    #[arg(long, default_value = "target/release/tern")]
    tern: PathBuf,
}

/// What some processes used in a span of time.
struct Measurement {
    /// Of each process.
    cores: Vec<f64>,
    /// Of all together, at the end.
    resident_bytes: u64,
}

impl Measurement {
    fn all_cores(&self) -> f64 {
        self.cores.iter().sum()
    }
}

/// Runs it; returns the figures as text.
pub async fn run(options: &Options) -> anyhow::Result<String> {
    let configuration = expose_targets(options).await?;
    let mut directory = RunDirectory::create()?;
    let (idle, busy) = measure_tern(options, directory.path(), &configuration).await?;
    let rate = (options.targets * options.samples) as f64 / options.interval as f64;
    let (cores, idle_cores) = (busy.all_cores(), idle.all_cores());
    let seconds_a_sample = (cores - idle_cores) / rate;
    let mut report = String::new();
    let Options { targets, samples, interval, nodes, .. } = options;
    writeln!(report, "{targets} targets with {samples} samples every {interval} s, {nodes} nodes")?;
    writeln!(report, "cores over all nodes: {cores:.3}, {idle_cores:.3} of them without targets; of each node: {:.3?}", busy.cores)?;
    writeln!(report, "CPU a sample: {:.2} µs over all nodes", seconds_a_sample * 1e6)?;
    let memory_kib = busy.resident_bytes.saturating_sub(idle.resident_bytes) as f64 / 1024.0;
    writeln!(report, "memory a target: {:.0} KiB over all nodes", memory_kib / *targets as f64)?;
    let goal_cores = seconds_a_sample * GOAL_SAMPLES_A_SECOND + idle_cores;
    writeln!(report, "so 10 000 targets with 1 000 samples every 15 s need {goal_cores:.2} cores")?;
    if options.prometheus {
        let peer = peers::prometheus(directory.path(), &configuration).await?;
        let theirs = measure_scraping(options, &peer.client(), &[peer.process.id()]).await?;
        let (cores, memory_kib) = (theirs.all_cores(), theirs.resident_bytes as f64 / 1024.0 / *targets as f64);
        let share = busy.cores.iter().copied().fold(0.0, f64::max) / cores;
        writeln!(report, "Prometheus: {cores:.3} cores, {memory_kib:.0} KiB a target; the busiest node takes {share:.2} times its CPU")?;
    }
    directory.succeeded();
    Ok(report)
}

/// Starts the targets; returns a Prometheus configuration that scrapes them.
async fn expose_targets(options: &Options) -> anyhow::Result<String> {
    let answers = Answers::of(&load::texts(options.samples, TEXTS))?;
    let addresses: Vec<String> = expose(answers, options.targets).await?.iter().map(|address| format!("'{address}'")).collect();
    Ok(format!(
        "scrape_configs:\n- job_name: bench\n  scrape_interval: {}s\n  static_configs: [{{targets: [{}]}}]\n  {}\n",
        options.interval,
        addresses.join(", "),
        options.job
    ))
}

/// Measures a cluster without targets, then with them.
async fn measure_tern(options: &Options, directory: &Path, configuration: &str) -> anyhow::Result<(Measurement, Measurement)> {
    let file = directory.join("tern.yml");
    std::fs::write(&file, "scrape_configs: []\n")?;
    let arguments = ["--prometheus-config", file.to_str().context("a path as text")?, "--web-lifecycle", "true"];
    let cluster = Cluster::start_with(&options.tern, options.nodes, &arguments).await?;
    let idle = measure(&cluster.process_ids(), Duration::from_secs(options.seconds.min(10))).await?;
    std::fs::write(&file, configuration)?;
    let client = cluster.client(1);
    let reloaded = client.post("/-/reload", &[], "").await?;
    ensure!(reloaded.status == 200, "reload: {} {}", reloaded.status, reloaded.text());
    let busy = measure_scraping(options, &client, &cluster.process_ids()).await?;
    cluster.finish()?;
    Ok((idle, busy))
}

/// Measures the steady state. Fails if scrapes were skipped or lost, which would make the figures look better.
async fn measure_scraping(options: &Options, client: &Client, process_ids: &[u32]) -> anyhow::Result<Measurement> {
    // The first scrapes create the series, and the next ones wait behind them.
    wait::until("all targets to be scraped on time", BEGIN_LIMIT, || async {
        wait::pace(Duration::from_secs(2)).await;
        check_stored(options, client, options.interval * 2).await.map_err(|error| error.to_string())
    })
    .await?;
    let measurement = measure(process_ids, Duration::from_secs(options.seconds)).await?;
    check_stored(options, client, options.seconds).await?;
    Ok(measurement)
}

/// Checks by one series of each target that the scrapes of the last `seconds` are stored.
async fn check_stored(options: &Options, client: &Client, seconds: u64) -> anyhow::Result<()> {
    let text = load::texts(1, 1).remove(0);
    let (series, _) = text.rsplit_once(' ').context("a sample")?;
    let query = format!("sum(count_over_time({series}[{seconds}s]))");
    let stored = client.number(&query, now_seconds() - WRITE_DELAY_SECONDS).await?.unwrap_or(0.0);
    let due = options.targets as f64 * seconds as f64 / options.interval as f64;
    ensure!(stored >= due * SCRAPED_SHARE_MIN, "only {stored} of {due} scrapes are stored: the machine is too busy for these targets");
    Ok(())
}

async fn measure(process_ids: &[u32], span: Duration) -> anyhow::Result<Measurement> {
    let usages = || process_ids.iter().map(|id| usage_of(*id)).collect::<anyhow::Result<Vec<Usage>>>();
    let (before, began) = (usages()?, Instant::now());
    wait::pace(span).await;
    let (after, seconds) = (usages()?, began.elapsed().as_secs_f64());
    let cores = after.iter().zip(&before).map(|(after, before)| (after.cpu_seconds - before.cpu_seconds) / seconds).collect();
    Ok(Measurement { cores, resident_bytes: after.iter().map(|usage| usage.resident_bytes).sum() })
}

fn now_seconds() -> f64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64())
}
