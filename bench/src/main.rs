//! `tern-bench`: one load, four systems, one table.
//!
//! The load ([`load`]) is encoded before any clock starts. Then one system ([`system`]) after the other is started fresh, ingests the load as
//! fast as it can ([`sender`]) and settles. Dashboard queries ([`queries`]) go to all in turns, because the speed of a machine changes from
//! minute to minute. The table ([`report`]) puts Tern's figures next to the peers'.
//!
//! `tern-bench rules` ([`rules`]) measures something else: what many cheap rules cost three nodes. `tern-bench scraping` measures what
//! scraping costs Tern alone ([`scraping`]), `tern-bench soak` how Tern handles a sustained load ([`soak`]).
//!
//! It deliberately does not tune the peers beyond their defaults, and does not hide the client: its CPU time is a row of the table.

mod load;
mod sender;
mod queries;
mod system;
mod report;
mod exposer;
mod rules;
mod scraping;
mod soak;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use tern_jepsen::process::usage_of;
use tern_jepsen::wait;

use crate::load::{Load, LoadOptions, Order, SCRAPE_INTERVAL_MS};
use crate::queries::Questions;
use crate::report::Figures;
use crate::system::{Running, System};

/// After a load of days every system has this long to begin merging them: Tern and Prometheus look for such work once a minute.
const MERGE_WAIT: Duration = Duration::from_secs(62);

#[derive(Parser)]
#[command(name = "tern-bench", about = "Runs one remote-write load and the questions of dashboards against Tern and its peers")]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    other: Option<Other>,
    /// Scraped targets, each with 700 series of 8 labels.
    #[arg(long, default_value_t = 60)]
    targets: usize,
    /// Scrapes of every target, 15 s apart, the last one now. 240 are an hour.
    #[arg(long, default_value_t = 240)]
    scrapes: usize,
    /// Instead of these scrapes, one a minute for so many days, and questions over a day and twelve days. Meant for few targets. Unless
    /// --unsealed, the first query of each kind follows a restart. With --year, the days that have a scrape a minute (default 15).
    #[arg(long, conflicts_with = "scrapes", value_parser = clap::value_parser!(u16).range(1..=364))]
    days: Option<u16>,
    /// Likewise, but 364 days, and questions over them; not for Prometheus. Tern rolls up what is older than 15 days. To keep the load
    /// small, scrapes are 5 minutes apart after --days, and 30 minutes after 90.
    #[arg(long, conflicts_with = "scrapes")]
    year: bool,
    /// In which order the samples are sent.
    #[arg(long, value_enum, default_value_t = Order::Scrapes)]
    order: Order,
    /// Largest number of samples in a request.
    #[arg(long, default_value_t = 2000)]
    batch_samples: usize,
    /// Connections, each with one request in flight.
    #[arg(long, default_value_t = 24)]
    connections: usize,
    /// The minimum number of runs of each query; the median is reported.
    #[arg(long, default_value_t = 9)]
    query_runs: usize,
    /// Systems to run, in this order. Prometheus should be the first: its results are the reference.
    #[arg(long, value_delimiter = ',', default_value = "prometheus,victoria-metrics,tern-one,tern-three")]
    systems: Vec<System>,
    /// The server to measure.
    #[arg(long, default_value = "target/release/tern")]
    tern: PathBuf,
    /// Time limit per system for the load; what was sent until then counts.
    #[arg(long, default_value_t = 600)]
    load_seconds_max: u64,
    /// Do not flush the systems before the queries, so that results also come from memory.
    #[arg(long)]
    unsealed: bool,
    /// Stop after the load: no queries, restart or disk sizes. For many comparisons in a short time.
    #[arg(long)]
    writes_only: bool,
    /// Keep the systems up this long after the queries, for profilers and manual queries; their addresses are printed.
    #[arg(long, default_value_t = 0)]
    hold_seconds: u64,
    /// Writes the table to this file too.
    #[arg(long)]
    write: Option<PathBuf>,
}

impl Arguments {
    fn questions(&self) -> Questions {
        match self.days {
            _ if self.year => queries::OF_A_YEAR,
            Some(_) => queries::OF_WEEKS,
            None => queries::OF_AN_HOUR,
        }
    }

    /// See [`LoadOptions::scrapes`].
    fn scrapes(&self) -> Vec<(usize, i64)> {
        let days = |days: usize, minutes: usize| (days * 24 * 60 / minutes, minutes as i64 * 60_000);
        match self.days {
            dense if self.year => {
                let dense = dense.map_or(15, usize::from);
                vec![days(dense, 1), days(dense.max(90) - dense, 5), days(364 - dense.max(90), 30)]
            }
            Some(count) => vec![days(count.into(), 1)],
            None => vec![(self.scrapes, SCRAPE_INTERVAL_MS)],
        }
    }

    /// Whether the systems merge days after the load, and are restarted before each question.
    fn seals_days(&self) -> bool {
        (self.days.is_some() || self.year) && !self.unsealed
    }
}

/// Other measurements.
#[derive(Subcommand)]
enum Other {
    /// What many cheap rules cost each of three nodes
    Rules(rules::RuleOptions),
    /// What scraping costs a cluster, and what 10 000 targets would
    Scraping(scraping::Options),
    /// Whether memory, latency and log stay stable under a sustained load
    Soak(soak::Options),
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    if let Some(other) = &arguments.other {
        match other {
            Other::Rules(options) => println!("{}", rules::measure_all(options).await?),
            Other::Scraping(options) => print!("{}", scraping::run(options).await?),
            Other::Soak(options) => print!("{}", soak::run(options).await?),
        }
        return Ok(ExitCode::SUCCESS);
    }
    anyhow::ensure!(arguments.year || arguments.days <= Some(14), "more than 14 days need --year: Tern rolls up what is older");
    let load = Load::generate(&LoadOptions {
        targets: arguments.targets,
        scrapes: arguments.scrapes(),
        order: arguments.order,
        batch_samples: arguments.batch_samples,
        connections: arguments.connections,
    });
    eprintln!("load: {load}");
    let (mut all_running, mut all_figures, mut failures) = (Vec::new(), Vec::new(), 0);
    for &system in &arguments.systems {
        match ingest(system, &arguments, &load).await {
            Ok(Some((running, figures))) => {
                all_running.push(running);
                all_figures.push(figures);
            }
            Ok(None) => {}
            Err(error) => {
                failures += 1;
                eprintln!("{}: left out: {error:#}", system.name());
            }
        }
    }
    if !arguments.writes_only {
        settle(&mut all_running, &mut all_figures, &arguments, &load).await?;
        query(&mut all_running, &mut all_figures, &arguments, &load).await?;
        let table = report::table(&load.to_string(), arguments.questions(), &all_figures);
        println!("{table}");
        if let Some(file) = &arguments.write {
            std::fs::write(file, table)?;
        }
    }
    all_running.into_iter().try_for_each(Running::finish)?;
    // The reasons were printed above.
    Ok(if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Waits for the merges of past days, and measures the disks.
async fn settle(all_running: &mut [Running], all_figures: &mut [Figures], arguments: &Arguments, load: &Load) -> anyhow::Result<()> {
    if arguments.seals_days() {
        wait::pace(MERGE_WAIT).await;
    }
    for (running, figures) in all_running.iter_mut().zip(all_figures) {
        running.settle(false).await?;
        let a_sample = |amount: f64| amount / figures.samples as f64;
        figures.cpu_micros_a_sample_settled = a_sample(running.usage()?.cpu_seconds * 1e6);
        if arguments.year {
            running.roll_up(load.end_ms).await?;
            wait::pace(MERGE_WAIT).await;
            running.settle(false).await?;
        }
        let (disk, replicas) = (running.disk_bytes().await?, running.replicas() as f64);
        figures.disk_bytes_a_sample = a_sample(disk.data_bytes as f64) / replicas;
        figures.disk_bytes_a_sample_with_log = a_sample(disk.all_bytes as f64) / replicas;
    }
    Ok(())
}

async fn query(all_running: &mut [Running], all_figures: &mut [Figures], arguments: &Arguments, load: &Load) -> anyhow::Result<()> {
    let addresses = |all_running: &[Running]| Vec::from_iter(all_running.iter().map(|running| running.addresses()[0].clone()));
    for &question in arguments.questions() {
        if arguments.seals_days() {
            for running in &mut *all_running {
                running.empty_caches(load.end_ms).await?;
            }
            // A moment for what follows a start; the same for all.
            wait::pace(Duration::from_secs(2)).await;
        }
        let answers = queries::ask_in_turns(&addresses(all_running), question, load.end_ms, arguments.query_runs).await;
        all_figures.iter_mut().zip(answers).for_each(|(figures, answer)| figures.answers.push(answer));
    }
    if let [reference, others @ ..] = all_figures {
        others.iter_mut().for_each(|figures| figures.differences = Some(queries::differences(&reference.answers, &figures.answers)));
    }
    if arguments.hold_seconds > 0 {
        eprintln!("up at {:?} for {} s, newest sample at {} ms", addresses(all_running), arguments.hold_seconds, load.end_ms);
        wait::pace(Duration::from_secs(arguments.hold_seconds)).await;
    }
    for (running, figures) in all_running.iter_mut().zip(all_figures).filter(|(_, figures)| figures.system.is_tern()) {
        figures.restart = Some(running.restart(load.end_ms).await?);
    }
    Ok(())
}

/// Starts a system and sends it the load. With --writes-only, the figures are printed and the system is stopped.
async fn ingest(system: System, arguments: &Arguments, load: &Load) -> anyhow::Result<Option<(Running, Figures)>> {
    eprintln!("{}: starting", system.name());
    let running = Running::start(system, &arguments.tern, arguments.year).await?;
    let own_before = usage_of(std::process::id())?;
    let before = running.usage()?;
    let limit = Duration::from_secs(arguments.load_seconds_max);
    let sent = sender::send_all(load, running.addresses(), limit).await?;
    let loaded = running.usage()?;
    let own_after = usage_of(std::process::id())?;
    eprintln!("{}: {} samples in {:.1} s, settling", system.name(), sent.samples, sent.elapsed.as_secs_f64());
    let micros_a_sample = |cpu_seconds: f64| cpu_seconds * 1e6 / sent.samples as f64;
    if arguments.writes_only {
        let rate = sent.samples as f64 / sent.elapsed.as_secs_f64();
        let micros = micros_a_sample(loaded.cpu_seconds - before.cpu_seconds);
        println!(
            "{}: {:.0} k samples/s, {micros:.2} µs of CPU a sample, p50 {:.1} ms",
            system.name(),
            rate / 1e3,
            sent.latency(0.5).as_secs_f64() * 1e3
        );
        running.finish()?;
        return Ok(None);
    }
    running.settle(!arguments.unsealed).await?;
    let figures = Figures {
        system,
        samples_a_second: sent.samples as f64 / sent.elapsed.as_secs_f64(),
        samples_a_second_when_known: sent.rate_when_known,
        cpu_micros_a_sample: micros_a_sample(loaded.cpu_seconds - before.cpu_seconds),
        client_cpu_micros_a_sample: micros_a_sample(own_after.cpu_seconds - own_before.cpu_seconds),
        acknowledged_p50: sent.latency(0.5),
        acknowledged_p99: sent.latency(0.99),
        retries: sent.retries,
        resident_bytes: loaded.resident_bytes,
        samples: sent.samples,
        ..Figures::default()
    };
    Ok(Some((running, figures)))
}
