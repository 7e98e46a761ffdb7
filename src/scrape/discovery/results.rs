//! The latest result of one discovery section. A source without an answer keeps its last targets, also those that an earlier leader found.
//! A source is a file, a DNS name, a Consul service or a Kubernetes namespace.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft::RateLimitedLog;
use scraping::discovery::limits::DiscoveryBudget;
use scraping::target_group::TargetGroup;

use crate::scrape::metrics::ScrapeMetrics;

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
    pub room: DiscoveryBudget,
    groups: Mutex<Option<Arc<Vec<TargetGroup>>>>,
    metrics: Arc<ScrapeMetrics>,
    complaints: RateLimitedLog,
}

impl DiscoveryResults {
    pub fn new(kind: &'static str, room: DiscoveryBudget, known: Option<Arc<Vec<TargetGroup>>>, metrics: Arc<ScrapeMetrics>) -> Self {
        DiscoveryResults { kind, room, groups: Mutex::new(known), metrics, complaints: RateLimitedLog::default() }
    }

    /// `None` while nothing is known. Returns the same `Arc` until the targets change.
    pub fn groups(&self) -> Option<Arc<Vec<TargetGroup>>> {
        self.groups.lock().clone()
    }

    /// Asks for the group of each source. Fails only if they do not fit into the memory limit.
    pub async fn ask_each<F>(&self, sources: &[String], ask: impl Fn(String) -> F) -> Result<Refresh, String>
    where
        F: Future<Output = Result<TargetGroup, String>>,
    {
        let (mut refresh, mut room) = (Refresh::default(), self.room);
        for sources in sources.chunks(AT_ONCE) {
            let asking: Vec<_> = sources.iter().map(|source| in_time(ask(source.clone()))).collect();
            let answers = futures::future::join_all(asking).await;
            for (source, answer) in sources.iter().zip(answers) {
                match answer {
                    Ok(group) => refresh.groups.push(room.admit(group).map_err(|error| error.to_string())?),
                    Err(error) => {
                        self.failed(&format!("{source}: {error}"));
                        refresh.unanswered.insert(source.clone());
                    }
                }
            }
        }
        Ok(refresh)
    }

    fn source_of<'a>(&self, group: &'a TargetGroup) -> &'a str {
        match self.kind {
            "file" => group.labels.get("__meta_filepath"),
            "kubernetes" => group.labels.get("__meta_kubernetes_namespace"),
            _ => group.source.as_str(),
        }
    }

    /// Groups that exceed the memory limit count as a failed refresh.
    pub fn found(&self, refresh: Refresh) {
        let Refresh { groups: mut new, unanswered } = refresh;
        new.retain(|group| !unanswered.contains(self.source_of(group)));
        match self.groups() {
            Some(known) => new.extend(known.iter().filter(|group| unanswered.contains(self.source_of(group))).cloned()),
            None if new.is_empty() && !unanswered.is_empty() => return,
            None => {}
        }
        let mut room = self.room;
        let new = match new.into_iter().map(|group| room.admit(group)).collect::<Result<Vec<_>, _>>() {
            Ok(new) => new,
            Err(error) => return self.failed(&error.to_string()),
        };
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
