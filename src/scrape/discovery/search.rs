//! The running discovery of one section.

use std::sync::Arc;

use scraping::discovery::limits::Room;
use scraping::target_group::TargetGroup;
use tokio_util::task::AbortOnDropHandle;

use super::finding::Finding;
use super::provider::Provider;
use crate::scrape::metrics::ScrapeMetrics;

/// Kubernetes lists every port of every pod with all annotations, before relabeling drops most of them.
const KUBERNETES_FACTOR: usize = 8;

/// Discovers targets in a background task until it is dropped.
pub struct Search {
    provider: Provider,
    finding: Arc<Finding>,
    _task: AbortOnDropHandle<()>,
}

impl Search {
    /// `bytes_max` is the setting `scraping.discovery_bytes_max`.
    pub fn begin(provider: Provider, metrics: Arc<ScrapeMetrics>, bytes_max: usize) -> Search {
        let factor = if matches!(provider, Provider::Kubernetes(_)) { KUBERNETES_FACTOR } else { 1 };
        let finding = Arc::new(Finding::new(provider.kind(), Room::new(bytes_max.saturating_mul(factor)), metrics));
        let task = AbortOnDropHandle::new(tokio::spawn(provider.clone().run(Arc::clone(&finding))));
        Search { provider, finding, _task: task }
    }

    pub fn provider(&self) -> &Provider {
        &self.provider
    }

    /// See [`Finding::groups`].
    pub fn groups(&self) -> Option<Arc<Vec<TargetGroup>>> {
        self.finding.groups()
    }
}
