//! Runs a sender for each configured endpoint and shard, and retains the log after their checkpoints.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use raft::{Node, ShardId, group_of};
use scraping::prometheus_config::Config;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::checkpoint::Checkpoint;
use super::entries::Relabeling;
use super::sender::Sender;
use super::store::{Store, unusable};
use crate::scrape::Scraper;
use crate::self_metrics::{Counter, Page, SelfMetrics};

/// How often the configuration and the checkpoints are checked.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// An endpoint that is configured within this time after the start gets all samples written since the start.
const START_UP: Duration = Duration::from_secs(10);
/// How long a stopping node waits for the responses to its last requests.
const FLUSH_DEADLINE: Duration = Duration::from_secs(10);

/// The remote write manager. Each node has one.
pub struct Forwarder {
    node: Arc<Node>,
    scraper: Arc<Scraper>,
    metrics: Arc<SelfMetrics>,
    stores: Mutex<Stores>,
}

#[derive(Default)]
struct Stores {
    config: Arc<Config>,
    all: Vec<Arc<Store>>,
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
        let stores = Mutex::new(Stores { applied: applied(&node), ..Stores::default() });
        Forwarder { node, scraper, metrics, stores }
    }

    /// Runs until `stop` is cancelled.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let started = Instant::now();
        let looks = async {
            loop {
                let (before, meta) = (applied(&self.node), self.node.meta());
                let config = self.scraper.newest_configuration().await;
                self.look(&config);
                if self.node.leads_meta() && self.scraper.is_in_force(&meta) {
                    let names: Vec<String> = self.stores.lock().all.iter().map(|store| store.name.clone()).collect();
                    // The next check retries.
                    let _ = Checkpoint::delete_others(&self.node, &meta, &names).await;
                }
                if started.elapsed() > START_UP {
                    self.stores.lock().applied = before;
                }
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        };
        stop.run_until_cancelled(looks).await;
        let stores = std::mem::take(&mut *self.stores.lock());
        stores.stop.cancel();
        if tokio::time::timeout(FLUSH_DEADLINE, join_all(stores.senders.into_values())).await.is_err() {
            tracing::warn!("remote write: the last requests were not answered and committed in time; they will be sent again");
        }
    }

    fn look(&self, config: &Arc<Config>) {
        let stores = &mut *self.stores.lock();
        if config.remote_write != stores.config.remote_write || config.global.external_labels != stores.config.global.external_labels {
            stores.all = configured(config, &stores.all);
            stores.config = Arc::clone(config);
            std::mem::take(&mut stores.stop).cancel();
        }
        // A sender is replaced only after it has ended.
        stores.senders.retain(|_, sender| !sender.is_finished());
        let meta = self.node.meta();
        for shard in 0..self.node.shard_map().shard_count() {
            let mut positions = BTreeMap::new();
            for store in &stores.all {
                let key = Checkpoint::key(&store.name, shard);
                positions.insert(store.name.clone(), Checkpoint::read(&meta, &key).0.map_or(0, |checkpoint| checkpoint.sent.index));
                if !stores.senders.contains_key(&key) {
                    let sender = self.sender(stores, store, shard);
                    stores.senders.insert(key, AbortOnDropHandle::new(tokio::spawn(sender.run())));
                }
            }
            self.node.keep_log_for(shard, positions);
        }
    }

    fn sender(&self, stores: &Stores, store: &Arc<Store>, shard: ShardId) -> Sender {
        let relabeling = Relabeling {
            external_labels: stores.config.global.external_labels.iter().map(|(name, value)| (name.clone(), value.clone())).collect(),
            rules: store.config.write_relabel_configs.clone(),
            sends_histograms: store.config.send_native_histograms,
        };
        let (node, metrics, store) = (Arc::clone(&self.node), Arc::clone(&self.metrics), Arc::clone(store));
        let start = stores.applied.get(shard as usize).copied().unwrap_or(0);
        Sender { node, metrics, store, relabeling, shard, start, stop: stores.stop.clone() }
    }

    pub fn write_metrics(&self, page: &mut Page) {
        let stores = self.stores.lock().all.clone();
        let figures: [Figure; 3] = [
            ("prometheus_remote_storage_samples_total", "Samples that stores elsewhere have taken.", |store| &store.sent),
            ("prometheus_remote_storage_samples_failed_total", "Samples that they refused.", |store| &store.refused),
            ("prometheus_remote_storage_samples_retried_total", "Samples that were sent again.", |store| &store.retried),
        ];
        for (name, help, figure) in figures.into_iter().filter(|_| !stores.is_empty()) {
            page.family(name, "counter", help);
            for store in &stores {
                let label = store.name.replace('\\', "\\\\").replace('"', "\\\"");
                page.sample(name, &format!("remote_name=\"{label}\""), figure(store).get() as f64);
            }
        }
    }
}

/// The name, help and value of a per-endpoint metric.
type Figure = (&'static str, &'static str, fn(&Store) -> &Counter);

fn applied(node: &Node) -> Vec<u64> {
    (0..node.shard_map().shard_count()).map(|shard| node.applied(group_of(shard)).unwrap_or(0)).collect()
}

/// Returns the configured endpoints. Unchanged ones keep their connections and counters.
fn configured(config: &Config, before: &[Arc<Store>]) -> Vec<Arc<Store>> {
    let usable = config.remote_write.iter().filter(|store| unusable(store).is_none());
    let mut all: Vec<Arc<Store>> = Vec::new();
    for config in usable {
        let plain = Store::name_of(config);
        // Two unnamed endpoints may have the same URL.
        let others = all.iter().filter(|store| Store::name_of(&store.config) == plain).count();
        let name = if others == 0 { plain } else { format!("{plain}-{}", others + 1) };
        let same = before.iter().find(|store| store.config == *config && store.name == name).cloned();
        all.push(same.unwrap_or_else(|| Arc::new(Store::new(name, config.clone()))));
    }
    all
}
