//! Where one discovery section puts what it finds. A *source* is a file, a DNS name, a Consul service or a Kubernetes namespace; other
//! sections have a single one. A source without an answer keeps its last targets, also those that an earlier leader found.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use raft::RateLimitedLog;
use scraping::discovery::limits::DiscoveryBudget;
use scraping::target_group::{NAMESPACE, TargetGroup};

use super::packed::{Block, PackedGroups, pack};
use super::store::{GroupStore, SectionId};
use super::turns::HAS_PREVIOUS_TARGETS;
use crate::scrape::metrics::ScrapeMetrics;
use crate::system::mutex::Mutex;

/// How long a source may take to answer, whatever its refresh interval.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Concurrent requests to the sources of a section.
const AT_ONCE: usize = 8;

/// Fails after [`ANSWER_TIMEOUT`].
pub async fn in_time<T>(asking: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    tokio::time::timeout(ANSWER_TIMEOUT, asking).await.map_err(|_| "no answer in time".to_owned())?
}

/// Counts failures, and logs some of them.
pub struct Failures {
    kind: &'static str,
    metrics: Arc<ScrapeMetrics>,
    errors: RateLimitedLog,
    skips: RateLimitedLog,
}

impl Failures {
    pub fn new(kind: &'static str, metrics: Arc<ScrapeMetrics>) -> Failures {
        Failures { kind, metrics, errors: RateLimitedLog::default(), skips: RateLimitedLog::default() }
    }

    pub fn failed(&self, error: &str) {
        self.metrics.discovery_failed(self.kind);
        if self.errors.is_due() {
            tracing::warn!(kind = self.kind, error, "targets cannot be looked for; those known before stay");
        }
    }

    /// `name` is that of an object or a service whose targets are missing.
    pub fn skipped(&self, name: &str) {
        self.metrics.discovery_failed(self.kind);
        if self.skips.is_due() {
            tracing::warn!(
                kind = self.kind,
                first = format!("{name:.512}"),
                "objects are too large or unreadable, and are skipped; shrink them or raise scraping.discovery_bytes_max"
            );
        }
    }
}

/// One section's part of the [`GroupStore`].
pub struct DiscoveryResults {
    pub id: SectionId,
    pub store: Arc<Mutex<GroupStore>>,
    /// The memory limit for the targets of one source.
    pub budget: DiscoveryBudget,
    pub failures: Failures,
}

impl DiscoveryResults {
    /// See [`GroupStore::published`].
    pub fn groups(&self) -> Option<Arc<PackedGroups>> {
        self.store.lock().published(self.id)
    }

    /// Stores the groups of an earlier leader under their sources.
    pub fn inherit(&self, known: &PackedGroups) {
        let (mut groups, mut by_source) = (known.groups().peekable(), BTreeMap::<String, Vec<Block>>::new());
        while let Some(source) = groups.peek().map(|group| self.source_of(group).to_owned()) {
            let blocks = pack(std::iter::from_fn(|| groups.next_if(|group| self.source_of(group) == source)));
            by_source.entry(source).or_default().extend(blocks);
        }
        let mut store = self.store.lock();
        by_source.into_iter().for_each(|(source, blocks)| store.set(self.id, &source, blocks));
        store.publish(self.id);
    }

    fn source_of<'a>(&self, group: &'a TargetGroup) -> &'a str {
        match self.failures.kind {
            "file" => group.labels.get("__meta_filepath"),
            "kubernetes" => group.labels.get(NAMESPACE),
            "dns" | "consul" => &group.source,
            _ => "",
        }
    }

    /// Replaces the groups of a source.
    pub fn set(&self, source: &str, blocks: Vec<Block>) {
        self.store.lock().set(self.id, source, blocks);
    }

    /// Returns whether there was an answer.
    fn set_or_report(&self, source: &str, answer: Result<Vec<Block>, String>) -> bool {
        answer.map(|blocks| self.set(source, blocks)).map_err(|error| self.failures.failed(&error)).is_ok()
    }

    /// Call at the start of a refresh, so that new sources get the room of those that are gone.
    pub fn remove_sources(&self, is_gone: impl Fn(&str) -> bool) {
        self.store.lock().remove_sources(self.id, is_gone);
    }

    /// Ends a refresh, and publishes it. It `is_complete` if all sources have answered.
    pub fn finish(&self, is_complete: bool) {
        let mut store = self.store.lock();
        if is_complete || !store.is_empty(self.id) || store.published(self.id).is_some() {
            store.publish(self.id);
        }
    }

    /// The refresh of a section with a single source. Returns whether it has answered.
    pub async fn ask(&self, asking: impl Future<Output = Result<Vec<Block>, String>>) -> bool {
        let is_complete = self.set_or_report("", HAS_PREVIOUS_TARGETS.scope(self.groups().is_some(), in_time(asking)).await);
        self.finish(is_complete);
        is_complete
    }

    /// The refresh of a section with these `sources`. Returns whether all have answered.
    pub async fn ask_each<F>(&self, sources: BTreeSet<String>, ask: impl Fn(String) -> F) -> bool
    where
        F: Future<Output = Result<Vec<Block>, String>>,
    {
        self.remove_sources(|source| !sources.contains(source));
        let has_previous_targets = self.groups().is_some();
        let refresh = |source: String| {
            let answer = HAS_PREVIOUS_TARGETS.scope(has_previous_targets, in_time(ask(source.clone())));
            async move { self.set_or_report(&source, answer.await.map_err(|error| format!("{source:.512}: {error}"))) }
        };
        let answered: Vec<bool> = futures::stream::iter(sources).map(refresh).buffer_unordered(AT_ONCE).collect().await;
        let is_complete = !answered.contains(&false);
        self.finish(is_complete);
        is_complete
    }
}
