//! What rules cost: N cheap ones in groups, each evaluated once a minute, on three nodes of loopback.
//!
//! Half of them record a sum of one series, half are alerts that do not fire. The nodes' processor time is taken from `/proc`, first
//! without any rules, then while every rule is evaluated once. Several binaries take turns, so that all run under the same conditions.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Args;
use serde_json::json;
use tern_jepsen::client::Client;
use tern_jepsen::cluster::Cluster;
use tern_jepsen::process::usage_of;
use tern_jepsen::wait;

const NODES: u64 = 3;
/// How often each rule is evaluated.
const INTERVAL: Duration = Duration::from_secs(60);
const SERIES: usize = 1000;
/// Until the leaders have settled.
const REST: Duration = Duration::from_secs(10);

#[derive(Args)]
pub struct RuleOptions {
    #[arg(long, default_value_t = 10_000)]
    rules: usize,
    /// Rules in one group.
    #[arg(long, default_value_t = 10)]
    group_size: usize,
    /// How often each binary is measured.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// How long the nodes are measured without rules.
    #[arg(long, default_value_t = 20)]
    idle_seconds: u64,
    /// Servers to measure, in turn.
    #[arg(long, value_delimiter = ',', default_value = "target/release/tern")]
    tern: Vec<PathBuf>,
}

/// CPU use per node, in cores.
struct Cost {
    idle: Vec<f64>,
    busy: Vec<f64>,
    evaluations: u64,
    failures: u64,
}

/// A line of the table for each run.
pub async fn measure_all(options: &RuleOptions) -> anyhow::Result<String> {
    let mut table = format!(
        "{} cheap rules a minute in groups of {}, % of a core a node.\n\n| server | without rules | with rules | a rule, \u{b5}s of all nodes | evaluations (failed) |\n|---|---|---|---|---|\n",
        options.rules, options.group_size
    );
    for _ in 0..options.rounds {
        for tern in &options.tern {
            let cost = measure(tern, options).await?;
            let shares = |shares: &[f64]| shares.iter().map(|share| format!("{:.1}", share * 100.0)).collect::<Vec<_>>().join(", ");
            let more = cost.busy.iter().sum::<f64>() - cost.idle.iter().sum::<f64>();
            let micros = more * INTERVAL.as_secs_f64() * 1e6 / cost.evaluations.max(1) as f64;
            let (idle, busy) = (shares(&cost.idle), shares(&cost.busy));
            let line = format!("| {} | {idle} | {busy} | {micros:.0} | {} ({}) |", tern.display(), cost.evaluations, cost.failures);
            eprintln!("{line}");
            writeln!(table, "{line}")?;
        }
    }
    Ok(table)
}

async fn measure(tern: &Path, options: &RuleOptions) -> anyhow::Result<Cost> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("rules.yml");
    std::fs::write(&file, "")?;
    let arguments = ["--rules-files", &file.display().to_string(), "--web-lifecycle", "true"];
    let cluster = Cluster::start_with(tern, NODES, &arguments).await?;
    write_series(&cluster.client(1)).await?;
    wait::pace(REST).await;
    let idle = shares(&cluster, Duration::from_secs(options.idle_seconds)).await?;

    std::fs::write(&file, rule_file(options))?;
    let reloaded = cluster.client(1).post("/-/reload", &[], "").await?;
    ensure!(reloaded.status == 200, "the rules are refused: {:.500}", reloaded.text());
    eprintln!("{}: {} rules are in force (processes {:?})", tern.display(), options.rules, cluster.process_ids());
    // Every group has then begun, and knows its series.
    wait::pace(INTERVAL + REST).await;
    write_series(&cluster.client(1)).await?;
    let before = evaluations(&cluster).await?;
    let busy = shares(&cluster, INTERVAL).await?;
    let after = evaluations(&cluster).await?;
    cluster.finish()?;
    Ok(Cost { idle, busy, evaluations: after.0 - before.0, failures: after.1 - before.1 })
}

async fn shares(cluster: &Cluster, window: Duration) -> anyhow::Result<Vec<f64>> {
    let seconds = || cluster.process_ids().into_iter().map(|id| Ok(usage_of(id)?.cpu_seconds)).collect::<anyhow::Result<Vec<f64>>>();
    let (begin, before) = (Instant::now(), seconds()?);
    wait::pace(window).await;
    let elapsed = begin.elapsed().as_secs_f64();
    Ok(seconds()?.iter().zip(before).map(|(after, before)| (after - before) / elapsed).collect())
}

async fn write_series(client: &Client) -> anyhow::Result<()> {
    let samples: Vec<_> =
        (0..SERIES).map(|series| json!({"name": "load", "labels": {"service": format!("s{series}")}, "value": series})).collect();
    let answer = client.ingest(&json!(samples)).await?;
    ensure!(answer.status == 204, "the samples are refused: {:.500}", answer.text());
    Ok(())
}

fn rule_file(options: &RuleOptions) -> String {
    let rules = (0..options.rules).map(|number| {
        let series = number % SERIES;
        match number % 2 {
            0 => format!("  - {{record: 'load:sum:{number}', expr: 'sum(load{{service=\"s{series}\"}})'}}\n"),
            _ => format!("  - {{alert: 'Load{number}', expr: 'load{{service=\"s{series}\"}} > {}', for: 5m}}\n", 1_000_000 + number),
        }
    });
    let rules: Vec<String> = rules.collect();
    let groups = rules.chunks(options.group_size.max(1)).enumerate();
    let groups =
        groups.map(|(number, rules)| format!("- name: group{number}\n  interval: {}s\n  rules:\n{}", INTERVAL.as_secs(), rules.concat()));
    std::iter::once("groups:\n".to_owned()).chain(groups).collect()
}

/// All and the failed ones, of all nodes.
async fn evaluations(cluster: &Cluster) -> anyhow::Result<(u64, u64)> {
    let (mut all, mut failed) = (0, 0);
    for (_, client) in cluster.clients() {
        let page = client.get("/metrics", &[]).await?.text();
        let sum = |name: &str| {
            let of_name = page.lines().filter(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with('{')));
            of_name.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>() as u64
        };
        all += sum("prometheus_rule_evaluations_total");
        failed += sum("prometheus_rule_evaluation_failures_total");
    }
    Ok((all, failed))
}
