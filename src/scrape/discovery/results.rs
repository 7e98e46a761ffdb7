//! The latest result of one discovery section.

use std::sync::Arc;

use parking_lot::Mutex;
use raft::RateLimitedLog;
use scraping::discovery::limits::DiscoveryBudget;
use scraping::target_group::TargetGroup;

use crate::scrape::metrics::ScrapeMetrics;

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
    pub fn new(kind: &'static str, room: DiscoveryBudget, metrics: Arc<ScrapeMetrics>) -> DiscoveryResults {
        DiscoveryResults { kind, room, groups: Mutex::default(), metrics, complaints: RateLimitedLog::default() }
    }

    /// `None` before the first success. Returns the same `Arc` until the targets change.
    pub fn groups(&self) -> Option<Arc<Vec<TargetGroup>>> {
        self.groups.lock().clone()
    }

    /// Groups that exceed the memory limit count as a failed refresh.
    pub fn found(&self, new: Vec<TargetGroup>) {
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
