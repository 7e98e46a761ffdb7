//! Runs a sender for each configured endpoint and shard, and retains the log after their checkpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use raft::{Node, ShardId, group_of};
use scraping::prometheus_config::Config;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::checkpoint::Checkpoint;
use super::endpoint::Endpoint;
use super::entries::Relabeling;
use super::sender::Sender;
use crate::scrape::Scraper;
use crate::self_metrics::{Counter, Page, SelfMetrics, label_pair};
use crate::system::mutex::Mutex;

/// How often the configuration and the checkpoints are checked.
const SYNC_INTERVAL: Duration = Duration::from_millis(500);
/// An endpoint that is configured within this time after the start gets all samples written since the start.
const START_UP: Duration = Duration::from_secs(10);
/// How long a stopping node waits for the responses to its last requests.
const FLUSH_DEADLINE: Duration = Duration::from_secs(10);

/// The remote write manager. Each node has one.
pub struct Forwarder {
    node: Arc<Node>,
    scraper: Arc<Scraper>,
    metrics: Arc<SelfMetrics>,
    endpoints: Mutex<Endpoints>,
}

#[derive(Default)]
struct Endpoints {
    config: Arc<Config>,
    all: Vec<Arc<Endpoint>>,
    /// By the key of their checkpoint.
    senders: BTreeMap<String, AbortOnDropHandle<()>>,
    /// Stops the senders of this configuration.
    stop: CancellationToken,
    /// The last entry of each shard before the previous check. A new endpoint starts there.
    applied: Vec<u64>,
}

impl Forwarder {
    /// Call it before the node accepts writes.
    pub fn new(node: Arc<Node>, scraper: Arc<Scraper>, metrics: Arc<SelfMetrics>) -> Forwarder {
        let endpoints = Mutex::new(Endpoints { applied: applied(&node), ..Endpoints::default() });
        Forwarder { node, scraper, metrics, endpoints }
    }

    /// Runs until `stop` is cancelled.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let started = Instant::now();
        let syncing = async {
            loop {
                let (before, meta) = (applied(&self.node), self.node.meta());
                let config = self.scraper.newest_configuration().await;
                self.sync_senders(&config);
                if self.node.leads_meta() && self.scraper.is_in_force(&meta) {
                    let names: Vec<String> = self.endpoints.lock().all.iter().map(|endpoint| endpoint.name.clone()).collect();
                    // The next check retries.
                    let _ = Checkpoint::delete_others(&self.node, &meta, &names).await;
                }
                if started.elapsed() > START_UP {
                    self.endpoints.lock().applied = before;
                }
                tokio::time::sleep(SYNC_INTERVAL).await;
            }
        };
        stop.run_until_cancelled(syncing).await;
        let endpoints = std::mem::take(&mut *self.endpoints.lock());
        endpoints.stop.cancel();
        if tokio::time::timeout(FLUSH_DEADLINE, join_all(endpoints.senders.into_values())).await.is_err() {
            tracing::warn!("remote write: the last requests were not answered and committed in time; they will be sent again");
        }
    }

    fn sync_senders(&self, config: &Arc<Config>) {
        let endpoints = &mut *self.endpoints.lock();
        if config.remote_write != endpoints.config.remote_write || config.global.external_labels != endpoints.config.global.external_labels
        {
            endpoints.all = configured(config, &endpoints.all);
            endpoints.config = Arc::clone(config);
            std::mem::take(&mut endpoints.stop).cancel();
        }
        // A sender is replaced only after it has ended.
        endpoints.senders.retain(|_, sender| !sender.is_finished());
        let meta = self.node.meta();
        for shard in 0..self.node.shard_map().shard_count() {
            let (mut positions, term) = (BTreeMap::new(), self.node.applied_log(shard).and_then(|log| log.term()));
            for endpoint in &endpoints.all {
                let key = Checkpoint::key(&endpoint.name, shard);
                positions.insert(endpoint.name.clone(), Checkpoint::read(&meta, &key).0.map_or(0, |it| it.purge_limit(term)));
                if !endpoints.senders.contains_key(&key) {
                    let sender = self.sender(endpoints, endpoint, shard);
                    endpoints.senders.insert(key, AbortOnDropHandle::new(tokio::spawn(sender.run())));
                }
            }
            self.node.keep_log_for(shard, positions);
        }
    }

    fn sender(&self, endpoints: &Endpoints, endpoint: &Arc<Endpoint>, shard: ShardId) -> Sender {
        let relabeling = Relabeling {
            external_labels: endpoints.config.global.external_labels.iter().collect(),
            rules: endpoint.config.write_relabel_configs.clone(),
            sends_histograms: endpoint.config.send_native_histograms,
        };
        let (node, metrics, endpoint) = (Arc::clone(&self.node), Arc::clone(&self.metrics), Arc::clone(endpoint));
        let start = endpoints.applied.get(shard as usize).copied().unwrap_or(0);
        Sender { node, metrics, endpoint, relabeling, shard, start, stop: endpoints.stop.clone() }
    }

    pub fn write_metrics(&self, page: &mut Page) {
        let endpoints = self.endpoints.lock().all.clone();
        let families: [CounterFamily; 3] = [
            ("prometheus_remote_storage_samples_total", "Samples that stores elsewhere have taken.", |endpoint| &endpoint.sent),
            ("prometheus_remote_storage_samples_failed_total", "Samples that they refused.", |endpoint| &endpoint.refused),
            ("prometheus_remote_storage_samples_retried_total", "Samples that were sent again.", |endpoint| &endpoint.retried),
        ];
        for (name, help, counter_of) in families.into_iter().filter(|_| !endpoints.is_empty()) {
            let series = endpoints.iter().map(|endpoint| (label_pair("remote_name", &endpoint.name), counter_of(endpoint).get() as f64));
            page.family(name, "counter", help, series);
        }
    }
}

/// The name, help and value of a per-endpoint metric.
type CounterFamily = (&'static str, &'static str, fn(&Endpoint) -> &Counter);

fn applied(node: &Node) -> Vec<u64> {
    (0..node.shard_map().shard_count()).map(|shard| node.applied(group_of(shard)).unwrap_or(0)).collect()
}

/// Returns the configured endpoints. Unchanged ones keep their connections and counters.
fn configured(config: &Config, before: &[Arc<Endpoint>]) -> Vec<Arc<Endpoint>> {
    // The others are named in a warning when the configuration is applied.
    let usable = config.remote_write.iter().filter(|endpoint| !endpoint.has_cloud_credentials());
    let mut all: Vec<Arc<Endpoint>> = Vec::new();
    for config in usable {
        let plain = Endpoint::name_of(config);
        // Two unnamed endpoints may have the same URL.
        let others = all.iter().filter(|endpoint| Endpoint::name_of(&endpoint.config) == plain).count();
        let name = if others == 0 { plain } else { format!("{plain}-{}", others + 1) };
        let same = before.iter().find(|endpoint| endpoint.config == *config && endpoint.name == name).cloned();
        all.push(same.unwrap_or_else(|| Arc::new(Endpoint::new(name, config.clone()))));
    }
    all
}
