//! Starts discovery sections, and holds what they share.

use std::sync::{Arc, LazyLock};

use scraping::discovery::limits::DiscoveryBudget;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::informer::Informers;
use super::packed::PackedGroups;
use super::provider::Provider;
use super::results::{DiscoveryResults, Failures};
use super::store::GroupStore;
use super::turns::in_turn;
use crate::scrape::metrics::ScrapeMetrics;
use crate::system::mutex::Mutex;
use crate::system::supervision::supervised;
use crate::system::{memory_limiter, priority};

/// Multiples of `scraping.discovery_bytes_max`: for the labels of all jobs' targets, and for all Kubernetes objects.
const LABELS_FACTOR: usize = 8;
const OBJECTS_FACTOR: usize = 3;
/// Kubernetes lists every port of every pod with all annotations, before relabeling drops most of them.
const KUBERNETES_FACTOR: usize = 8;

/// Discovery has its own low-priority threads: parsing a large response must not delay HTTP requests.
/// `None` when the system has no threads left.
static RUNTIME: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(2).thread_name("tern-discovery").on_thread_start(priority::lower_this_thread).enable_all().build().ok()
});

/// Each node has one.
pub struct DiscoveryManager {
    budget: DiscoveryBudget,
    store: Arc<Mutex<GroupStore>>,
    informers: Arc<Informers>,
    metrics: Arc<ScrapeMetrics>,
}

impl DiscoveryManager {
    /// `bytes_max` is the setting `scraping.discovery_bytes_max`.
    pub fn new(bytes_max: usize, metrics: Arc<ScrapeMetrics>) -> DiscoveryManager {
        let [labels, objects, kubernetes] =
            [LABELS_FACTOR, OBJECTS_FACTOR, KUBERNETES_FACTOR].map(|factor| bytes_max.saturating_mul(factor));
        DiscoveryManager {
            budget: DiscoveryBudget::new(bytes_max),
            store: Arc::new(Mutex::new(GroupStore::new(labels, memory_limiter::limit(), Arc::clone(&metrics)))),
            informers: Informers::new(objects, DiscoveryBudget::new(kubernetes), Arc::clone(&metrics)),
            metrics,
        }
    }

    /// The `known` targets are kept until their sources respond.
    pub fn begin(&self, provider: Provider, known: Option<Arc<PackedGroups>>) -> Discoverer {
        let (budget, cluster) = match &provider {
            Provider::Kubernetes(config) => (self.informers.budget, Some(config.cluster().into())),
            _ => (self.budget, None),
        };
        let id = self.store.lock().add_section(provider.kind(), cluster, known);
        let failures = Failures::new(provider.kind(), Arc::clone(&self.metrics));
        let results = Arc::new(DiscoveryResults { id, store: Arc::clone(&self.store), budget, failures });
        let section = Arc::new(Section { provider, results, informers: Arc::clone(&self.informers) });
        let discovery = supervised("service discovery", &section, &CancellationToken::new(), |section, _| Arc::clone(section).run());
        let runtime = RUNTIME.as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone());
        Discoverer { section, _task: AbortOnDropHandle::new(runtime.spawn(discovery)) }
    }
}

struct Section {
    provider: Provider,
    results: Arc<DiscoveryResults>,
    informers: Arc<Informers>,
}

impl Section {
    async fn run(self: Arc<Self>) {
        if let Some(known) = self.results.groups() {
            in_turn(self.provider.kind(), || self.results.inherit(&known)).await;
        }
        self.provider.run(&self.informers, &self.results).await;
    }
}

/// Discovers the targets of one section in a background task, until it is dropped.
pub struct Discoverer {
    section: Arc<Section>,
    _task: AbortOnDropHandle<()>,
}

impl Discoverer {
    pub fn provider(&self) -> &Provider {
        &self.section.provider
    }

    /// `None` while nothing is known. Returns the same `Arc` until the targets change.
    pub fn groups(&self) -> Option<Arc<PackedGroups>> {
        self.section.results.groups()
    }

    /// Says how many jobs have this section; it counts against the limits once for each.
    pub fn set_jobs(&self, jobs: usize) {
        self.section.results.store.lock().set_jobs(self.section.results.id, jobs);
    }
}

impl Drop for Discoverer {
    fn drop(&mut self) {
        self.section.results.store.lock().remove_section(self.section.results.id);
    }
}
