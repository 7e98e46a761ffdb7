//! The running discovery of one section.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, LazyLock};

use scraping::discovery::limits::DiscoveryBudget;
use scraping::target_group::TargetGroup;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::provider::Provider;
use super::results::DiscoveryResults;
use crate::scrape::metrics::ScrapeMetrics;
use crate::system::priority;
use crate::system::supervision::supervised;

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
        let (shared, never) = (Arc::new((provider.clone(), Arc::clone(&results))), CancellationToken::new());
        let discovery = supervised("service discovery", &shared, &never, |shared, _| shared.0.clone().run(Arc::clone(&shared.1)));
        let task = AbortOnDropHandle::new(runtime.spawn(without_blocking_others(discovery)));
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

/// Any poll of a section may parse an answer, and how long that takes is up to its source. Meanwhile another thread runs the other sections.
async fn without_blocking_others(section: impl Future<Output = ()>) {
    let mut section = pin!(section);
    poll_fn(|context| tokio::task::block_in_place(|| section.as_mut().poll(context))).await;
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, mpsc};
    use std::time::Duration;

    use super::*;

    #[test]
    fn more_sections_than_threads_can_be_busy_at_once() {
        let (all_busy, (done, is_done)) = (Arc::new(Barrier::new(5)), mpsc::channel());
        for _ in 0..5 {
            let (all_busy, done) = (Arc::clone(&all_busy), done.clone());
            RUNTIME.as_ref().expect("threads").spawn(without_blocking_others(async move { done.send(all_busy.wait()).unwrap_or(()) }));
        }
        assert!(is_done.recv_timeout(Duration::from_secs(60)).is_ok());
    }
}
