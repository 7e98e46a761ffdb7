//! Both stores during a run: their `remote_write` configuration, their restarts, and the final read.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::content;
use super::server::Server;
use crate::checker;
use crate::history::{Action, Forwarding, Store};
use crate::nemesis::kind::{Kind, Lane};
use crate::nemesis::swarm::Stroke;
use crate::nemesis::world::World;
use crate::wait;
use crate::workload::streams::{METRIC, Streams};

const UPTIME_SECONDS: Range<f64> = 10.0..40.0;
const DOWNTIME_SECONDS: Range<f64> = 2.0..8.0;
const CATCH_UP_LIMIT: Duration = Duration::from_secs(120);
const READ_INTERVAL: Duration = Duration::from_secs(5);
/// The server commits its position after at most this many requests per shard and store.
const ROUND_REQUESTS: u64 = 8;
const SAMPLES_PER_SEND_MIN: u64 = 25;
/// Another replica takes over this long after the sender has failed.
const TAKEOVER_NS: u64 = 10_000_000_000;
/// The server logs this when it resends a shard by time.
const RESEND_MESSAGE: &str = "the log is too short";

/// Both stores, killed when dropped.
pub struct Receivers {
    servers: Vec<Server>,
    /// Owns the servers while faults go on.
    restarting: JoinSet<anyhow::Result<Server>>,
    samples_per_send: u64,
    directory: TempDir,
}

impl Receivers {
    /// Starts both stores for a cluster that ingests `rate` samples per second.
    pub async fn start(binaries: &Path, ip: Ipv4Addr, rate: f64) -> anyhow::Result<Receivers> {
        let directory = tempfile::Builder::new().prefix("tern-stores-").tempdir()?;
        let start = |store| Server::start(store, binaries, directory.path(), ip);
        let servers = futures::future::try_join_all([Store::Prometheus, Store::VictoriaMetrics].map(start)).await?;
        // Small requests keep the limit on duplicates low. One round of one shard still holds a second of all writes.
        let samples_per_send = (rate as u64 / ROUND_REQUESTS).max(SAMPLES_PER_SEND_MIN);
        Ok(Receivers { servers, restarting: JoinSet::new(), samples_per_send, directory })
    }

    /// The section of the nodes' Prometheus configuration. Only the streams are forwarded.
    pub fn remote_write_section(&self) -> String {
        let endpoint = |server: &Server| {
            json!({
                "name": server.store,
                "url": format!("http://{}/api/v1/write", server.address),
                "write_relabel_configs": [{"source_labels": ["__name__"], "regex": METRIC, "action": "keep"}],
                "queue_config": {"max_samples_per_send": self.samples_per_send},
            })
        };
        // JSON is YAML.
        format!("remote_write: {}\n", self.servers.iter().map(endpoint).collect::<Value>())
    }

    /// Restarts each store again and again until the faults end.
    pub fn begin_restarts(&mut self, world: &Arc<World>, seed: u64) {
        for server in self.servers.drain(..) {
            let dice = StdRng::seed_from_u64(seed ^ 20 << 40 ^ server.store as u64);
            self.restarting.spawn(restart_repeatedly(server, world.clone(), dice));
        }
    }

    /// Records what the stores have, stops them, and moves their data and logs to the run's directory.
    pub async fn finish(mut self, world: &World, streams: &Streams, strokes: &[Stroke]) -> anyhow::Result<()> {
        let result = self.record(world, streams, strokes).await;
        self.servers.clear();
        std::fs::rename(self.directory.path(), world.cluster().await.run_directory().join("stores"))?;
        result
    }

    async fn record(&mut self, world: &World, streams: &Streams, strokes: &[Stroke]) -> anyhow::Result<()> {
        self.servers = std::mem::take(&mut self.restarting).join_all().await.into_iter().collect::<anyhow::Result<_>>()?;
        let invoke_ns = world.field.now_ns();
        let mut forwarding = self.read_when_caught_up(streams).await?;
        // Group 0 is the meta group, so the highest group is the number of shards.
        let shards = world.leaders().await.into_keys().max().unwrap_or(0);
        forwarding.round_samples_max = shards * ROUND_REQUESTS * self.samples_per_send;
        forwarding.interrupted_rounds = strokes.iter().map(interrupted_rounds).sum();
        forwarding.resends = world.cluster().await.log_lines(RESEND_MESSAGE)?.len() as u64;
        world.field.record(0, 0, invoke_ns, Action::Forwarding(forwarding));
        Ok(())
    }

    /// Reads both stores until no sample is missing or the time is up.
    async fn read_when_caught_up(&self, streams: &Streams) -> anyhow::Result<Forwarding> {
        let (began, all) = (Instant::now(), streams.all());
        loop {
            wait::pace(READ_INTERVAL).await;
            let is_last = began.elapsed() >= CATCH_UP_LIMIT;
            let stores = futures::future::try_join_all(self.servers.iter().map(|server| content::read(server, &all))).await?;
            let forwarding = Forwarding { stores, ..Forwarding::default() };
            let report = streams.field.with_operations(|operations| checker::forwarding::compare(operations, &forwarding));
            let missing: u64 = report.stores.values().map(|store| store.missing.count).sum();
            println!("the stores lack {missing} samples after {} s", began.elapsed().as_secs());
            if missing == 0 || is_last {
                return Ok(forwarding);
            }
        }
    }
}

async fn restart_repeatedly(mut server: Server, world: Arc<World>, mut dice: StdRng) -> anyhow::Result<Server> {
    // The first restart comes early, so that short runs have one.
    world.field.pause(Duration::from_secs_f64(UPTIME_SECONDS.start)).await;
    while !world.is_over() {
        let (begin_seconds, began) = (world.field.now_ns() as f64 / 1e9, Instant::now());
        server.restart(Duration::from_secs_f64(dice.random_range(DOWNTIME_SECONDS))).await?;
        println!("{begin_seconds:7.1} s  {:?} restarted in {:.1} s", server.store, began.elapsed().as_secs_f64());
        world.field.pause(Duration::from_secs_f64(dice.random_range(UPTIME_SECONDS))).await;
    }
    Ok(server)
}

/// How many rounds of one shard a fault may interrupt. A fault without a proven effect counts too: it may have killed a node.
fn interrupted_rounds(stroke: &Stroke) -> u64 {
    match stroke.nemesis.parse() {
        // The stores have the receiver's address, which a client partition does not cut off.
        Ok(Kind::RollingRestart | Kind::RestartTwice | Kind::RestartAllTwice | Kind::Upgrade | Kind::ClientPartition) | Err(_) => 0,
        // These kill two processes, one after the other.
        Ok(Kind::MemoryLimit | Kind::GrowShrink) => 2,
        Ok(kind) => match kind.lane() {
            Lane::Mild => 0,
            Lane::Node => 1,
            // Each replica that takes over may be cut off in turn.
            Lane::Network => 1 + (stroke.end_ns - stroke.begin_ns) / TAKEOVER_NS,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::swarm::FaultOutcome;

    #[test]
    fn orderly_faults_interrupt_no_round() {
        let stroke =
            |name: &str| Stroke { nemesis: name.into(), begin_ns: 0, end_ns: TAKEOVER_NS, effect: FaultOutcome::Seen, note: String::new() };
        let names = ["rolling-restart", "seal", "clock-jump", "kill-all", "pause-leader", "receiver-partition"];
        assert_eq!(names.map(|name| interrupted_rounds(&stroke(name))), [0, 0, 0, 1, 1, 2]);
    }
}
