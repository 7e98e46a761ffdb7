//! A cluster in network namespaces that stays up for manual experiments.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::{Cluster, Ground};
use crate::ledger::Profile;
use crate::leftovers::Claim;
use crate::network::lan::Lan;
use crate::profile::arguments;
use crate::shell;
use crate::wait;

/// The cluster stays until SIGTERM or Ctrl-C. What the scripts need to know goes to `state`.
pub async fn stay_up(binary: &Path, nodes: u64, state: &Path) -> anyhow::Result<()> {
    shell::require_root()?;
    let claim = Claim::take(u64::from(std::process::id()))?;
    let lan = Arc::new(Lan::create(claim.run_name())?);
    let ground = Ground { lan: Some(lan.clone()), ..Ground::loopback() };
    let arguments = arguments(0, Profile::Ordinary, nodes);
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let mut terminated = signal(SignalKind::terminate())?;
    let mut cluster = Cluster::start_on(ground, binary, nodes, &arguments).await?;
    let numbers: Vec<String> = cluster.numbers().iter().map(u64::to_string).collect();
    let [first, second, third] = lan.network();
    let told = format!(
        "TERN_RUN={}\nTERN_NETWORK={first}.{second}.{third}\nTERN_NODES=\"{}\"\nTERN_OWNER={}\n",
        lan.run_name(),
        numbers.join(" "),
        std::process::id()
    );
    std::fs::write(state, told).with_context(|| format!("write {}", state.display()))?;
    for number in cluster.numbers() {
        println!("node {number}  http://{}  namespace {}", cluster.node(number)?.http.address(), lan.namespace(number));
    }
    println!("logs and data in {}", cluster.run_directory().display());
    loop {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => break,
            _ = terminated.recv() => break,
            () = wait::pace(Duration::from_secs(1)) => restart_ended(&mut cluster)?,
        }
    }
    std::fs::remove_file(state).with_context(|| format!("remove {}", state.display()))?;
    cluster.finish()
}

/// As a service manager does.
fn restart_ended(cluster: &mut Cluster) -> anyhow::Result<()> {
    for number in cluster.numbers() {
        if cluster.notice_end(number).is_some() {
            println!("node {number} ended and is started again");
            cluster.start_node(number)?;
        }
    }
    Ok(())
}
