//! The latest result of one discovery section. A source without an answer keeps its last targets, also those that an earlier leader found.
//! A source is a file, a DNS name, a Consul service or a Kubernetes namespace.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use raft::RateLimitedLog;
use scraping::discovery::fair_groups::FairGroups;
use scraping::discovery::limits::DiscoveryBudget;
use scraping::target_group::TargetGroup;

use crate::scrape::metrics::ScrapeMetrics;
use crate::system::mutex::Mutex;

/// How long a source may take to answer, whatever its refresh interval.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Concurrent requests to the sources of a section.
const AT_ONCE: usize = 8;

/// The outcome of asking all sources of a section.
#[derive(Default)]
pub struct Refresh {
    pub groups: Vec<TargetGroup>,
    /// The sources that keep their targets.
    pub unanswered: BTreeSet<String>,
}

impl From<Vec<TargetGroup>> for Refresh {
    fn from(groups: Vec<TargetGroup>) -> Refresh {
        Refresh { groups, unanswered: BTreeSet::new() }
    }
}

/// Fails after [`ANSWER_TIMEOUT`].
pub async fn in_time<T>(asking: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    tokio::time::timeout(ANSWER_TIMEOUT, asking).await.map_err(|_| "no answer in time".to_owned())?
}

/// Written by the discovery task, read by the leader.
pub struct DiscoveryResults {
    kind: &'static str,
    /// The memory limit for all targets of the section.
    pub budget: DiscoveryBudget,
    groups: Mutex<Option<Arc<Vec<TargetGroup>>>>,
    metrics: Arc<ScrapeMetrics>,
    complaints: RateLimitedLog,
    size_complaints: RateLimitedLog,
}

impl DiscoveryResults {
    pub fn new(kind: &'static str, budget: DiscoveryBudget, known: Option<Arc<Vec<TargetGroup>>>, metrics: Arc<ScrapeMetrics>) -> Self {
        let (complaints, size_complaints) = Default::default();
        DiscoveryResults { kind, budget, groups: Mutex::new(known), metrics, complaints, size_complaints }
    }

    /// `None` while nothing is known. Returns the same `Arc` until the targets change.
    pub fn groups(&self) -> Option<Arc<Vec<TargetGroup>>> {
        self.groups.lock().clone()
    }

    /// Asks for the group of each source. If they do not fit into the memory limit, the largest count as unanswered.
    pub async fn ask_each<F>(&self, sources: &[String], ask: impl Fn(String) -> F) -> Refresh
    where
        F: Future<Output = Result<TargetGroup, String>>,
    {
        let (mut groups, mut unanswered) = (FairGroups::new(self.budget, self.budget), BTreeSet::new());
        for sources in sources.chunks(AT_ONCE) {
            let mut asking = FuturesUnordered::new();
            for source in sources {
                let answer = in_time(ask(source.clone()));
                asking.push(async move { (source, answer.await) });
            }
            // Each group is counted as it arrives: one alone may fill the budget.
            while let Some((source, answer)) = asking.next().await {
                match answer {
                    Ok(group) => unanswered.extend(self.add(&mut groups, group)),
                    Err(error) => {
                        self.failed(&format!("{source}: {error}"));
                        unanswered.insert(source.clone());
                    }
                }
            }
        }
        let positions: HashMap<&str, usize> = sources.iter().map(String::as_str).zip(0..).collect();
        let mut groups = groups.finish();
        groups.sort_by_cached_key(|group| positions.get(self.source_of(group)).copied());
        Refresh { groups, unanswered }
    }

    /// Like [`FairGroups::add`], and names the groups that are left out in the log.
    fn add(&self, groups: &mut FairGroups, group: TargetGroup) -> Vec<String> {
        let owner = self.source_of(&group).to_owned();
        let left_out = groups.add(&owner, group);
        if !left_out.is_empty() {
            self.metrics.discovery_failed(self.kind);
            if self.size_complaints.is_due() {
                tracing::warn!(
                    kind = self.kind,
                    groups = format!("{:.2048}", left_out.join(", ")),
                    "groups of targets are too large and are skipped; shrink them or raise scraping.discovery_bytes_max"
                );
            }
        }
        left_out
    }

    fn source_of<'a>(&self, group: &'a TargetGroup) -> &'a str {
        match self.kind {
            "file" => group.labels.get("__meta_filepath"),
            "kubernetes" => group.labels.get("__meta_kubernetes_namespace"),
            _ => group.source.as_str(),
        }
    }

    /// Beyond the memory limit the largest groups are left out. If none fits, those known before stay.
    pub fn found(&self, refresh: Refresh) {
        let Refresh { groups: mut new, unanswered } = refresh;
        new.retain(|group| !unanswered.contains(self.source_of(group)));
        match self.groups() {
            Some(known) => new.extend(known.iter().filter(|group| unanswered.contains(self.source_of(group))).cloned()),
            None if new.is_empty() && !unanswered.is_empty() => return,
            None => {}
        }
        let (mut fitting, was_empty) = (FairGroups::new(self.budget, self.budget), new.is_empty());
        for group in new {
            self.add(&mut fitting, group);
        }
        let new = fitting.finish();
        if new.is_empty() && !was_empty {
            return;
        }
        let mut groups = self.groups.lock();
        if groups.as_deref() != Some(&new) {
            *groups = Some(Arc::new(new));
            self.metrics.discovery_updated(self.kind);
        }
    }

    pub fn failed(&self, error: &str) {
        self.metrics.discovery_failed(self.kind);
        if self.complaints.is_due() {
            tracing::warn!(kind = self.kind, error, "targets cannot be looked for; those known before stay");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_source_that_is_too_large_fails_alone() {
        let group = |source: &str, targets: usize| TargetGroup {
            source: source.to_owned(),
            targets: vec![TargetGroup::target("h:1"); targets],
            ..TargetGroup::default()
        };
        let known = Arc::new(vec![group("large", 1)]);
        let results = DiscoveryResults::new("consul", DiscoveryBudget::new(1 << 20), Some(known), Arc::default());
        let ask = |source: String| std::future::ready(Ok(group(&source, if source == "large" { 1000 } else { 2 })));
        results.found(results.ask_each(&["large".to_owned(), "small".to_owned()], ask).await);
        let expected = Some(Arc::new(vec![group("small", 2), group("large", 1)]));
        assert_eq!(results.groups(), expected);
        results.found(vec![group("only", 1000)].into());
        assert_eq!(results.groups(), expected);
    }
}
