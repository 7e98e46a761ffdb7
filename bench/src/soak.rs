//! A sustained load: whether memory, latency and log size stay stable at a fraction of the servers' capacity, and how long a restart takes
//! afterwards.
//!
//! Scrapes follow each other as fast as the rate asks for, so an hour of them passes within a minute or less. Timestamps start days ago,
//! and are never in the future.

use std::cell::Cell;
use std::fmt::Write;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use tern_jepsen::client::Client;
use tern_jepsen::wait;
use tokio::task::LocalSet;

use crate::load::{EndlessTargets, SCRAPE_INTERVAL_MS, last_scrape_ms};
use crate::sender::Connection;
use crate::system::{Running, System};

/// Size and shape of a run.
#[derive(Args)]
pub struct Options {
    /// Scraped targets, each with 700 series.
    #[arg(long, default_value_t = 285)]
    targets: usize,
    #[arg(long, default_value = "tern-one")]
    system: System,
    #[arg(long, default_value_t = 30)]
    minutes: u64,
    /// Samples per second; 0: the rate that the servers reach in the first seconds, times `share`.
    #[arg(long, default_value_t = 0.0)]
    rate: f64,
    #[arg(long, default_value_t = 0.8)]
    share: f64,
    /// How long the servers' limit is measured.
    #[arg(long, default_value_t = 20)]
    calibration_seconds: u64,
    /// How far back the first scrape lies.
    #[arg(long, default_value_t = 12.0)]
    days: f64,
    /// Values with all their digits, for much data in little time.
    #[arg(long)]
    noise: bool,
    /// Lines of the report.
    #[arg(long, default_value_t = 15)]
    lines: u32,
    #[arg(long, default_value_t = 16)]
    connections: usize,
    #[arg(long, default_value_t = 2000)]
    batch_samples: usize,
    /// The server to measure.
    #[arg(long, default_value = "target/release/tern")]
    tern: PathBuf,
}

/// What all connections share.
#[derive(Default)]
struct Progress {
    samples: Cell<u64>,
    newest_ms: Cell<i64>,
    latencies: Cell<Vec<Duration>>,
    /// The total rate limit in samples per second; 0: none.
    rate: Cell<f64>,
    /// From when on, and from how many samples, the rate counts.
    paced_from: Cell<Option<(Instant, u64)>>,
    is_over: Cell<bool>,
}

impl Progress {
    fn pace(&self, rate: f64) {
        self.rate.set(rate);
        self.paced_from.set(Some((Instant::now(), self.samples.get())));
    }

    /// How long the next request has to wait.
    fn lead(&self) -> Duration {
        let Some((from, samples)) = self.paced_from.get().filter(|_| self.rate.get() > 0.0) else { return Duration::ZERO };
        let due = Duration::from_secs_f64((self.samples.get() - samples) as f64 / self.rate.get());
        due.saturating_sub(from.elapsed())
    }

    fn note(&self, samples: u64, newest_ms: i64, latency: Duration) {
        self.samples.set(self.samples.get() + samples);
        self.newest_ms.set(self.newest_ms.get().max(newest_ms));
        let mut latencies = self.latencies.take();
        latencies.push(latency);
        self.latencies.set(latencies);
    }
}

/// Runs it; returns the figures as text.
pub async fn run(options: &Options) -> anyhow::Result<String> {
    let mut running = Running::start(options.system, &options.tern, false).await?;
    let progress = Rc::new(Progress::default());
    let tasks = LocalSet::new();
    let (addresses, share) = (running.addresses().to_vec(), options.targets.div_ceil(options.connections));
    let senders: Vec<_> = (0..options.connections)
        .map(|number| {
            let range = number * share..((number + 1) * share).min(options.targets);
            let (address, progress) = (addresses[number % addresses.len()].clone(), Rc::clone(&progress));
            let (days_ms, batch_samples) = ((options.days * 86_400_000.0) as i64, options.batch_samples);
            let targets = EndlessTargets::new(range, options.noise);
            tasks.spawn_local(async move { send(targets, address, last_scrape_ms() - days_ms, batch_samples, &progress).await })
        })
        .collect();
    let mut report = String::new();
    let watched = tasks.run_until(watch(options, &running, &progress, &mut report)).await;
    progress.is_over.set(true);
    tasks.await;
    for sender in senders {
        sender.await??;
    }
    watched?;
    let (restart, samples) = (running.restart(progress.newest_ms.get()).await?, progress.samples.get());
    let _ = writeln!(report, "{:.2} G samples; killed and readable again after {:.1} s", samples as f64 / 1e9, restart.as_secs_f64());
    running.finish()?;
    Ok(report)
}

async fn send(mut targets: EndlessTargets, address: String, from_ms: i64, batch_samples: usize, progress: &Progress) -> anyhow::Result<()> {
    let mut connection = Connection::open(&address).await?;
    let mut timestamp_ms = from_ms;
    while !progress.is_over.get() && timestamp_ms < last_scrape_ms() {
        for body in targets.scrape(timestamp_ms, batch_samples) {
            let lead = progress.lead();
            if !lead.is_zero() {
                wait::pace(lead).await;
            }
            let began = Instant::now();
            connection.send_until_acknowledged(&body.bytes).await?;
            progress.note(body.samples, timestamp_ms, began.elapsed());
        }
        timestamp_ms += SCRAPE_INTERVAL_MS;
    }
    Ok(())
}

async fn watch(options: &Options, running: &Running, progress: &Progress, report: &mut String) -> anyhow::Result<()> {
    let mut rate = options.rate;
    if rate == 0.0 {
        // The first seconds create the series.
        wait::pace(Duration::from_secs(options.calibration_seconds / 2)).await;
        let (before, began) = (progress.samples.get(), Instant::now());
        wait::pace(Duration::from_secs(options.calibration_seconds)).await;
        let most = (progress.samples.get() - before) as f64 / began.elapsed().as_secs_f64();
        rate = most * options.share;
        let _ = writeln!(report, "at most {:.0} k samples/s, from here on {:.0} k", most / 1e3, rate / 1e3);
    }
    progress.pace(rate);
    let _ = writeln!(
        report,
        "| minute | k samples/s | p50, ms | p99, ms | cores | resident, MiB | samples on disk, MiB | logs, MiB | a heavy query, ms |"
    );
    let _ = writeln!(report, "|---|---|---|---|---|---|---|---|---|");
    let client = Client::new(&running.addresses()[0]);
    let (span, start) = (Duration::from_secs(options.minutes * 60) / options.lines.max(1), Instant::now());
    for _ in 0..options.lines {
        let (samples, began, cpu) = (progress.samples.get(), Instant::now(), running.usage()?.cpu_seconds);
        progress.latencies.take();
        wait::pace(span).await;
        let elapsed = began.elapsed().as_secs_f64();
        let (usage, disk) = (running.usage()?, running.disk_bytes().await?);
        let mut latencies = progress.latencies.take();
        latencies.sort_unstable();
        let at = |share: f64| latencies.get((latencies.len() as f64 * share) as usize).map_or(0.0, |latency| latency.as_secs_f64() * 1e3);
        let asked = Instant::now();
        let newest_seconds = progress.newest_ms.get() as f64 / 1e3;
        client.instant("sum by (dc) (rate(node_cpu_seconds_total[5m]))", newest_seconds).await.context("a query beside the load")?;
        let mebibytes = |bytes: u64| bytes >> 20;
        let line = format!(
            "| {:.0} | {:.0} | {:.1} | {:.0} | {:.2} | {} | {} | {} | {:.0} |",
            start.elapsed().as_secs_f64() / 60.0,
            (progress.samples.get() - samples) as f64 / elapsed / 1e3,
            at(0.5),
            at(0.99),
            (usage.cpu_seconds - cpu) / elapsed,
            mebibytes(usage.resident_bytes),
            mebibytes(disk.data_bytes),
            mebibytes(disk.all_bytes.saturating_sub(disk.data_bytes)),
            asked.elapsed().as_secs_f64() * 1e3
        );
        eprintln!("{line}");
        let _ = writeln!(report, "{line}");
    }
    Ok(())
}
