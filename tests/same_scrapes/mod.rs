//! Debian's Prometheus and Tern scrape the same fifty targets by the same file; afterwards both must have the same series, values and stale
//! markers. The targets ([`kinds`]) speak every format, and some are slow, broken, silent, too large, or leave.
//!
//! `make test` runs this shortened, `TERN_ACCEPTANCE_SECONDS=600` at length. Expected differences are in [`rules`], with their reasons.

mod server;
mod kinds;
mod comparison;
mod rules;

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::run_directory::RunDirectory;
use tern_jepsen::{peers, wait};

use self::comparison::{Difference, compare, read_all, record};
use self::kinds::{INTERVAL, INTERVAL_MS, KINDS};
use self::rules::Rules;
use self::server::{Scraper, Target};
use crate::support::*;

const SECONDS_DEFAULT: u64 = 24;
/// Prometheus waits up to 5 s for its list of targets, and then for their turns.
const BEGIN_LIMIT: Duration = Duration::from_secs(60);
/// Targets of one kind are so many turns apart.
const SHIFT: i64 = 7;
const FAILURES_SHOWN_MAX: usize = 60;

#[tokio::test]
async fn prometheus_and_tern_scrape_the_same() -> TestResult {
    if peers::installed("prometheus").is_none() {
        eprintln!("\n*** SKIPPED: prometheus is not installed. apt-get install prometheus ***\n");
        return Ok(());
    }
    let targets = start_targets().await?;
    let mut directory = RunDirectory::create()?;
    let folder = directory.path().to_str().context("a path as text")?.to_owned();
    write_leaving(&folder, &targets, true)?;
    let prometheus = peers::prometheus(directory.path(), &configuration(&folder, &targets)).await?;
    let file = format!("{folder}/prometheus.yml");
    let cluster = Cluster::start_with(TERN, 1, &["--prometheus-config", &file]).await?;

    let began_ms = now_ms();
    wait::until("both to scrape all targets", BEGIN_LIMIT, || async {
        let is_waiting = |target: &&Target| [Scraper::Prometheus, Scraper::Tern].iter().any(|scraper| target.requests(*scraper).is_none());
        let limited = |target: &&Target| !target.name.starts_with("over-target-limit");
        targets.iter().filter(limited).find(is_waiting).map_or(Ok(()), |target| Err(target.name.clone()))
    })
    .await?;
    // By then both have had an answer without a fault from every target: none has more than two bad turns in a row. What counts as a new
    // series depends on the last good one.
    let first_turn = turn_now() + 6;
    let seconds = std::env::var("TERN_ACCEPTANCE_SECONDS").ok().and_then(|seconds| seconds.parse().ok()).unwrap_or(SECONDS_DEFAULT);
    wait::pace(Duration::from_secs(seconds / 2)).await;
    write_leaving(&folder, &targets, false)?;
    wait::pace(Duration::from_secs(seconds - seconds / 2)).await;
    let turns = first_turn..turn_now();
    // What belongs to these turns is written by then.
    wait::pace(INTERVAL * 2).await;

    let end_ms = now_ms() + 60_000;
    let mut old = read_all(&prometheus.client(), began_ms - 60_000, end_ms).await?;
    let new = read_all(&cluster.client(1), began_ms - 60_000, end_ms).await?;
    let mut rules = Rules::default();
    rules.rename(&mut old);
    let (mut equal, mut failures) = (0, Vec::new());
    for target in &targets {
        let records = [&record(target, Scraper::Prometheus, &old)?, &record(target, Scraper::Tern, &new)?];
        equal += compare(&target.name, records, turns.clone(), |difference| {
            if !rules.excuse(difference) {
                failures.push(shown(difference));
            }
        });
    }
    println!("{} targets, {} turns: {equal} samples and markers are the same\n{}", targets.len(), turns.end - turns.start, rules.report());
    let shown = failures.iter().take(FAILURES_SHOWN_MAX).fold(String::new(), |text, failure| text + failure);
    assert!(failures.is_empty(), "{} differences:\n{shown}", failures.len());
    assert!(equal > targets.len() * 5 * (turns.end - turns.start) as usize, "too little was compared");
    cluster.finish()?;
    directory.succeeded();
    Ok(())
}

fn turn_now() -> i64 {
    now_ms() / INTERVAL_MS
}

async fn start_targets() -> anyhow::Result<Vec<Target>> {
    let mut targets = Vec::new();
    for kind in &KINDS {
        for number in 0..kind.count {
            let shift = number as i64 * SHIFT;
            let answer = kind.answer;
            targets.push(Target::start(format!("{}-{number}", kind.job), Arc::new(move |turn| answer(turn - shift))).await?);
        }
    }
    Ok(targets)
}

fn configuration(folder: &str, targets: &[Target]) -> String {
    let mut text = format!("global: {{scrape_interval: {}s}}\nscrape_configs:\n", INTERVAL.as_secs());
    for kind in &KINDS {
        let found = match kind.job {
            "leaving" => format!("file_sd_configs: [{{files: ['{folder}/leaving.json']}}]"),
            _ => format!("static_configs: [{}]", groups(kind.job, targets)),
        };
        let comma = if kind.settings.is_empty() { "" } else { ", " };
        let _ = writeln!(text, "- {{job_name: {}, {found}{comma}{}}}", kind.job, kind.settings);
    }
    text
}

/// One group a target, as YAML and as JSON.
fn groups(job: &str, targets: &[Target]) -> String {
    let own = targets.iter().filter(|target| target.name.rsplit_once('-').is_some_and(|(kind, _)| kind == job));
    let groups: Vec<String> =
        own.map(|target| format!("{{\"targets\": [\"{}\"], \"labels\": {{\"target\": \"{}\"}}}}", target.address, target.name)).collect();
    groups.join(", ")
}

/// The list of the targets that leave; replaced at once, for nobody must read half of it.
fn write_leaving(folder: &str, targets: &[Target], is_there: bool) -> std::io::Result<()> {
    let groups = if is_there { groups("leaving", targets) } else { String::new() };
    std::fs::write(format!("{folder}/new"), format!("[{groups}]"))?;
    std::fs::rename(format!("{folder}/new"), format!("{folder}/leaving.json"))
}

fn shown(difference: &Difference) -> String {
    let labels: Vec<String> = difference.labels.iter().map(|(name, value)| format!("{name}={value:?}")).collect();
    let Difference { target, turn, prometheus, tern, .. } = difference;
    format!("{target}, turn {turn}: Prometheus {prometheus:?}, Tern {tern:?}: {}\n", labels.join(","))
}
