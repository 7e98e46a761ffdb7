//! Follows the server's own consistency check, which compares digests of replicas.
//!
//! The counter of checks resets when a node restarts, so it is scraped throughout the run. Mismatches are found in the nodes' log files.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::client::Client;
use crate::nemesis::world::World;
use crate::shell;

/// A log line that contains one of these makes the run invalid.
pub const MISMATCHES: [&str; 2] = ["replicas differ", "has diverged from the leader"];
/// Flags for a server that has the check.
pub const ARGUMENTS: [&str; 2] = ["--raft-consistency-check-interval", "1s"];
const SETTING: &str = "consistency_check_interval";
const COUNTER: &str = "tern_consistency_checks_total";
const SCRAPE_INTERVAL: Duration = Duration::from_secs(5);
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether `tern config` of this binary names the setting.
pub fn is_supported(binary: &Path) -> anyhow::Result<bool> {
    Ok(shell::run(&binary.display().to_string(), &["config"])?.contains(SETTING))
}

/// Scrapes all nodes until the workloads stop, and returns the sum over all processes. Checks after a process' last scrape are not counted.
pub async fn count_checks(world: Arc<World>) -> u64 {
    let mut by_process = BTreeMap::new();
    while !world.field.is_stopped() {
        world.field.pause(SCRAPE_INTERVAL).await;
        for (node, address) in world.running_nodes().await {
            let Some(process) = world.cluster().await.running(node) else { continue };
            let Ok(answer) = Client::with_timeout(&address, SCRAPE_TIMEOUT).get("/metrics", &[]).await else { continue };
            let checks = by_process.entry(process).or_insert(0);
            *checks = counter_value(&answer.text()).max(*checks);
        }
    }
    by_process.values().sum()
}

fn counter_value(metrics: &str) -> u64 {
    let series = metrics.lines().filter_map(|line| line.strip_prefix(COUNTER)).filter(|rest| rest.starts_with([' ', '{']));
    series.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counter_is_read_with_and_without_labels() {
        assert_eq!(counter_value(&format!("# HELP {COUNTER} 9\n{COUNTER} 4\n{COUNTER}_other 1\n")), 4);
        assert_eq!(counter_value(&format!("{COUNTER}{{shard=\"0\"}} 4\n{COUNTER}{{shard=\"1\"}} 2\n")), 6);
        assert_eq!(counter_value("up 1\n"), 0);
    }
}
