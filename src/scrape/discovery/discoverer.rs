//! The running discovery of one section.

use std::sync::{Arc, LazyLock};

use scraping::discovery::limits::DiscoveryBudget;
use scraping::target_group::TargetGroup;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::task::AbortOnDropHandle;

use super::provider::Provider;
use super::results::DiscoveryResults;
use crate::scrape::metrics::ScrapeMetrics;
use crate::system::priority;

/// Kubernetes lists every port of every pod with all annotations, before relabeling drops most of them.
const KUBERNETES_FACTOR: usize = 8;

/// Discovery has its own low-priority threads: parsing a large response must not delay HTTP requests.
/// `None` when the system has no threads left.
static RUNTIME: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(2).thread_name("tern-discovery").on_thread_start(priority::lower_this_thread).enable_all().build().ok()
});

/// Discovers targets in a background task until it is dropped.
pub struct Discoverer {
    provider: Provider,
    results: Arc<DiscoveryResults>,
    _task: AbortOnDropHandle<()>,
}

impl Discoverer {
    /// The `known` targets are kept until their sources respond. `bytes_max` is the setting `scraping.discovery_bytes_max`.
    pub fn begin(provider: Provider, known: Option<Arc<Vec<TargetGroup>>>, metrics: Arc<ScrapeMetrics>, bytes_max: usize) -> Discoverer {
        let factor = if matches!(provider, Provider::Kubernetes(_)) { KUBERNETES_FACTOR } else { 1 };
        let budget = DiscoveryBudget::new(bytes_max.saturating_mul(factor));
        let results = Arc::new(DiscoveryResults::new(provider.kind(), budget, known, metrics));
        let runtime = RUNTIME.as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone());
        let task = AbortOnDropHandle::new(runtime.spawn(provider.clone().run(Arc::clone(&results))));
        Discoverer { provider, results, _task: task }
    }

    pub fn provider(&self) -> &Provider {
        &self.provider
    }

    /// See [`DiscoveryResults::groups`].
    pub fn groups(&self) -> Option<Arc<Vec<TargetGroup>>> {
        self.results.groups()
    }
}
