//! The scrape manager of a node: follows the configuration and keeps a loop running for each of its targets.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use prost::Message;
use proto::scrape as wire;
use raft::Node;
use scraping::prometheus_config::Config;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::configuration::document::{Document, unused_sections};
use super::configuration::files::{CONFIG, ScrapeFiles};
use super::discovery::{Discoverer, DiscoveryManager, Provider};
use super::metrics::{PoolStats, ScrapeMetrics};
use super::scrape_loop::outbox::Outbox;
use super::scrape_loop::quota::Quotas;
use super::scrape_loop::reachability::Reachability;
use super::scrape_loop::target_loop::{LoopContext, Outcome};
use super::sharing::cluster_targets::ClusterTargets;
use super::sharing::leader;
use super::sharing::own_targets::{OwnTargets, TargetId};
use super::sharing::pools::{self, PoolUpdates, Pools};
use crate::config::ScrapeSettings;
use crate::coordination::contact::Contact;
use crate::coordination::members::{self, Members};
use crate::coordination::ownership::{Epoch, while_leader};
use crate::coordination::publish::{Publisher, Reload};
use crate::fairness::FairBudget;
use crate::ingest::writer::Writer;
use crate::self_metrics::Page;
use crate::system::blocking::spawn_blocking;
use crate::system::inline_pause::InlinePause;
use crate::system::mutex::Mutex;

/// A node stops adding targets to a metadata response once it has this size.
pub(super) const METADATA_BYTES_MAX: usize = 16 << 20;
/// The active targets of all jobs may take this multiple of `scraping.discovery_bytes_max`.
const TARGETS_FACTOR: usize = 8;
/// How often a starting node checks whether it knows the cluster's time.
const TIME_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long changed pools wait for each other, so that a change usually takes effect at once.
const POOLS_WAIT: Duration = Duration::from_secs(1);
/// The timeout for a new leader to catch up with the meta log; then it retries.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);

/// The scrape manager. Each node has one.
pub struct Scraper {
    node: Arc<Node>,
    settings: ScrapeSettings,
    publisher: Publisher,
    discovery: DiscoveryManager,
    cluster_targets: ClusterTargets,
    context: Arc<LoopContext>,
    quotas: Arc<Quotas>,
    pools: ArcSwap<Pools>,
    owned_targets: Mutex<OwnTargets>,
    /// The version of the active configuration.
    in_force: Mutex<u64>,
    /// The version that was read last, even if it was invalid, and the active configuration.
    configuration: watch::Sender<(u64, Arc<Config>)>,
}

/// How long a stopping node tries to write its last scrapes.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(1200);

/// The versions of everything that determines this node's targets.
#[derive(PartialEq)]
struct Inputs {
    configuration: u64,
    list: wire::ListVersion,
    members: Epoch,
}

impl Scraper {
    pub fn new(node: Arc<Node>, writer: Arc<Writer>, settings: &ScrapeSettings, series_bytes_max: usize) -> Arc<Scraper> {
        let metrics = Arc::<ScrapeMetrics>::default();
        let budget = FairBudget::new(settings.bytes_in_flight_max, "scraping.bytes_in_flight_max");
        let outbox = Arc::new(Outbox::new(writer, Arc::clone(&budget), Arc::clone(&metrics)));
        let reachability = Arc::new(Reachability::new(Arc::clone(&node), budget.share()));
        let caches = FairBudget::new((series_bytes_max / 2).max(settings.bytes_in_flight_max), "half of ingest.series_bytes_max");
        let context =
            Arc::new(LoopContext { outbox, reachability, contact: Contact::default(), metrics, inline_pause: InlinePause::default() });
        let targets = FairBudget::lasting(settings.discovery_bytes_max.saturating_mul(TARGETS_FACTOR), "the memory for targets");
        let overhead = FairBudget::new(settings.bytes_in_flight_max.saturating_mul(4), "four times scraping.bytes_in_flight_max");
        let quotas = Arc::new(Quotas::new(budget, overhead, caches, targets));
        Arc::new(Scraper {
            publisher: Publisher::new(Arc::clone(&node), "prometheus"),
            discovery: DiscoveryManager::new(settings.discovery_bytes_max, Arc::clone(&context.metrics)),
            node,
            settings: settings.clone(),
            cluster_targets: ClusterTargets::default(),
            pools: ArcSwap::default(),
            owned_targets: Mutex::new(OwnTargets::new(Arc::clone(&context), Arc::clone(&quotas))),
            quotas,
            context,
            configuration: watch::Sender::default(),
            in_force: Mutex::default(),
        })
    }

    /// Scrapes until `stop` is cancelled and other nodes have taken over. Writes no stale markers for the targets that it hands over.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let (node, settings) = (&*self.node, self.settings.clone());
        let discover = || self.discover();
        let publishing = self.publisher.load_at_start(move || ScrapeFiles::read(&settings));
        let working =
            async { tokio::join!(publishing, while_leader(node, discover), self.context.contact.follow(node), self.sync_targets()) };
        let leaving = async {
            stop.cancelled().await;
            members::leave(node).await;
        };
        tokio::select! {
            _ = working => {}
            () = leaving => {}
        }
        self.owned_targets.lock().end_all();
        self.context.outbox.close(FLUSH_TIMEOUT).await;
    }

    /// Runs service discovery once this node has the newest configuration. A list for older jobs would lack targets.
    async fn discover(&self) {
        if self.node.meta_barrier(tokio::time::Instant::now() + BARRIER_TIMEOUT).await.is_ok() {
            self.newest_configuration().await;
            leader::run(&self.node, &self.cluster_targets, &self.discovery).await;
        }
    }

    /// Reassigns the targets whenever one of the [`Inputs`] changes.
    async fn sync_targets(&self) {
        let mut meta = self.node.watch_meta();
        let (mut known, mut updates) = (None, PoolUpdates::new(Arc::clone(&self.quotas), Arc::clone(&self.context.metrics)));
        loop {
            self.follow_configuration().await;
            let configuration = self.configuration.borrow().0;
            let inputs =
                Some(Inputs { configuration, list: self.cluster_targets.list().version, members: Members::epoch(&self.node.meta()) });
            // Until the cluster's time is known, a wrong clock would give the first scrapes wrong timestamps.
            if known != inputs && self.node.knows_time() {
                self.assign(&mut updates).await;
                known = inputs;
            }
            tokio::select! {
                () = tokio::time::sleep(TIME_POLL_INTERVAL), if known.is_none() => {}
                () = self.cluster_targets.changed.notified() => {}
                () = updates.next_done() => known = None,
                changed = meta.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Reads this node's files again and publishes their valid parts. The error has one line for each invalid part.
    pub async fn reload(&self) -> Result<(), String> {
        let settings = self.settings.clone();
        self.publisher.reload(move || ScrapeFiles::read(&settings)).await
    }

    pub fn last_reload(&self) -> Reload {
        self.publisher.last_reload()
    }

    /// Applies the cluster's configuration if it has changed.
    async fn follow_configuration(&self) {
        let meta = self.node.meta();
        let Some(entry) = meta.kv.get(CONFIG).cloned() else { return };
        if self.configuration.borrow().0 == entry.version {
            return;
        }
        let version = entry.version;
        let reading = spawn_blocking(move || Document::decode(&entry.value)?.configuration());
        let read = reading.await.unwrap_or_else(|error| Err(error.to_string()));
        let config = match read {
            Ok(config) => config,
            Err(error) => {
                self.configuration.send_modify(|(read, _)| *read = version);
                return tracing::error!(error, "failed to load the cluster's scrape configuration on this node");
            }
        };
        let unused = unused_sections(&config);
        if !unused.is_empty() {
            tracing::warn!(sections = unused.join(", "), "these sections of the Prometheus configuration are checked, but not used");
        }
        config.warnings.iter().for_each(|warning| tracing::warn!(warning, "Prometheus configuration"));
        tracing::info!(jobs = config.scrape_configs.len(), "applied the scrape configuration");
        self.cluster_targets.set_jobs(pools::jobs(&config, &self.cluster_targets.jobs()));
        self.configuration.send_replace((version, Arc::new(config)));
        *self.in_force.lock() = version;
    }

    /// Whether the configuration in `meta` is the active one on this node.
    pub fn is_in_force(&self, meta: &raft::MetaState) -> bool {
        meta.kv.get(CONFIG).is_some_and(|entry| entry.version == *self.in_force.lock())
    }

    /// Watches the active configuration, which is empty at first.
    pub fn watch_configuration(&self) -> watch::Receiver<(u64, Arc<Config>)> {
        let mut watching = self.configuration.subscribe();
        watching.mark_changed();
        watching
    }

    /// Waits until this node has read the stored configuration, and returns the active one.
    pub async fn newest_configuration(&self) -> Arc<Config> {
        let version = self.node.meta().kv.get(CONFIG).map_or(0, |entry| entry.version);
        let mut watching = self.configuration.subscribe();
        // Cannot fail: the sender lives as long as `self`.
        let newest = watching.wait_for(|(read, _)| *read >= version).await;
        newest.map_or_else(|_| Arc::default(), |newest| Arc::clone(&newest.1))
    }

    /// Starts service discovery for something other than targets, such as Alertmanagers.
    pub fn search(&self, provider: Provider) -> Discoverer {
        self.discovery.begin(provider, None)
    }

    /// Computes all targets, and starts or stops the loops of this node.
    async fn assign(&self, updates: &mut PoolUpdates) {
        let (jobs, list) = (self.cluster_targets.jobs(), self.cluster_targets.list());
        self.context.metrics.pools_computed.add(updates.update(&jobs, &list.found, POOLS_WAIT).await as u64);
        let pools = Arc::new(updates.pools.clone());
        self.pools.store(Arc::clone(&pools));
        self.owned_targets.lock().adjust(&pools, &self.members(), self.node.id());
    }

    pub fn cluster_targets(&self) -> &ClusterTargets {
        &self.cluster_targets
    }

    /// All jobs with their targets in the whole cluster.
    pub fn pools(&self) -> Arc<Pools> {
        self.pools.load_full()
    }

    pub fn members(&self) -> Members {
        Members::of(&self.node.meta())
    }

    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Whether this node can reach a target.
    pub async fn reaches(&self, target: &wire::TargetId) -> bool {
        let pools = self.pools();
        let Some(pool) = pools.get(&target.job) else { return false };
        match pool.active.iter().find(|active| active.hash == target.hash) {
            Some(active) => self.context.reachability.reaches(&pool.job, active).await,
            None => false,
        }
    }

    /// The last scrape of each of this node's targets.
    pub fn own_health(&self) -> HashMap<TargetId, Outcome> {
        let owned_targets = self.owned_targets.lock();
        owned_targets.iter().filter_map(|(id, target)| Some((id.clone(), target.outcome()?))).collect()
    }

    /// The metric metadata of this node's targets, until it has [`METADATA_BYTES_MAX`].
    pub fn own_metadata(&self, request: &wire::MetadataRequest) -> Vec<wire::TargetMetadata> {
        let wanted: BTreeSet<TargetId> = request.targets.iter().map(|target| (target.job.clone(), target.hash)).collect();
        let targets: Vec<_> = {
            let owned_targets = self.owned_targets.lock();
            owned_targets
                .iter()
                .filter(|(id, _)| wanted.is_empty() || wanted.contains(id))
                .map(|(id, target)| (id.clone(), Arc::clone(target)))
                .collect()
        };
        let mut left = if request.limit == 0 { usize::MAX } else { request.limit as usize };
        let (mut found, mut bytes) = (Vec::new(), 0);
        for ((job, hash), target) in targets {
            if left == 0 || bytes >= METADATA_BYTES_MAX {
                break;
            }
            let families = target.metadata(|family| request.metric.is_empty() || family.metric == request.metric);
            let metrics = families.into_iter().map(|family| wire::MetricMetadata {
                metric: family.metric,
                r#type: family.metric_type.as_str().to_owned(),
                help: family.help,
                unit: family.unit,
            });
            let metrics: Vec<_> = metrics.collect();
            left = left.saturating_sub(metrics.len());
            bytes += metadata_bytes(&metrics);
            if !metrics.is_empty() {
                found.push(wire::TargetMetadata { target: Some(wire::TargetId { job, hash }), metrics });
            }
        }
        found
    }

    pub fn write_metrics(&self, page: &mut Page) {
        let pools = self.pools();
        let owned_targets = self.owned_targets.lock();
        let counts = owned_targets.counts();
        let stats = pools.iter().map(|(job, pool)| PoolStats {
            job: job.clone(),
            targets: pool.active.len(),
            discovered: pool.discovered_count(),
            owned: counts.get(job.as_str()).copied().unwrap_or(0),
            skipped: pool.skipped_count,
        });
        let stats: Vec<_> = stats.collect();
        drop(owned_targets);
        self.context.metrics.write(page, &stats, self.context.outbox.budget().used());
    }
}

/// The memory that these entries take.
pub fn metadata_bytes(metrics: &[wire::MetricMetadata]) -> usize {
    size_of_val(metrics) + metrics.iter().map(Message::encoded_len).sum::<usize>()
}
