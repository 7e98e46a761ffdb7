//! The running discovery of one section.

use std::sync::Arc;

use scraping::discovery::limits::DiscoveryBudget;
use scraping::target_group::TargetGroup;
use tokio_util::task::AbortOnDropHandle;

use super::provider::Provider;
use super::results::DiscoveryResults;
use crate::scrape::metrics::ScrapeMetrics;

/// Kubernetes lists every port of every pod with all annotations, before relabeling drops most of them.
const KUBERNETES_FACTOR: usize = 8;

/// Discovers targets in a background task until it is dropped.
pub struct Discoverer {
    provider: Provider,
    results: Arc<DiscoveryResults>,
    _task: AbortOnDropHandle<()>,
}

impl Discoverer {
    /// `bytes_max` is the setting `scraping.discovery_bytes_max`.
    pub fn begin(provider: Provider, metrics: Arc<ScrapeMetrics>, bytes_max: usize) -> Discoverer {
        let factor = if matches!(provider, Provider::Kubernetes(_)) { KUBERNETES_FACTOR } else { 1 };
        let results = Arc::new(DiscoveryResults::new(provider.kind(), DiscoveryBudget::new(bytes_max.saturating_mul(factor)), metrics));
        let task = AbortOnDropHandle::new(tokio::spawn(provider.clone().run(Arc::clone(&results))));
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
