//! What the alert manager counts, under the names that Alertmanager's dashboards and alerts know.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use alerting::manager::{AlertCounts, Figures};
use parking_lot::Mutex;

use crate::self_metrics::{Counter, DurationHistogram, Page};

/// Counters and gauges of one node.
#[derive(Default)]
pub struct ManagerMetrics {
    /// Writes to the store that failed; nobody is told before the next one succeeds.
    pub commits_failed: Counter,
    /// By the kind of receiver.
    integrations: Mutex<BTreeMap<&'static str, IntegrationFigures>>,
    figures: Mutex<Figures>,
    reload_failed: AtomicBool,
    reloaded_ms: AtomicI64,
}

#[derive(Default)]
struct IntegrationFigures {
    attempts: u64,
    /// By the reasons `clientError`, `serverError` and `other`.
    failed: BTreeMap<&'static str, u64>,
    latency: DurationHistogram,
}

/// What is asked for when the page is.
pub struct Present {
    /// On the node that runs the manager.
    pub counts: Option<AlertCounts>,
    pub members: usize,
    /// Those of them that answer, this node included.
    pub living: usize,
    pub config_hash: u64,
    /// Whether a majority of the nodes can be reached. Without one nobody is told anything.
    pub has_majority: bool,
}

impl ManagerMetrics {
    /// Counts an attempt to notify; `failure` is the reason.
    pub fn notified(&self, kind: &'static str, duration: Duration, failure: Option<&'static str>) {
        let mut integrations = self.integrations.lock();
        let figures = integrations.entry(kind).or_default();
        figures.attempts += 1;
        figures.latency.observe(duration);
        if let Some(reason) = failure {
            *figures.failed.entry(reason).or_default() += 1;
        }
    }

    pub fn add(&self, more: Figures) {
        self.figures.lock().add(more);
    }

    pub fn reloaded(&self, now_ms: i64, succeeded: bool) {
        self.reload_failed.store(!succeeded, Ordering::Relaxed);
        if succeeded {
            self.reloaded_ms.store(now_ms, Ordering::Relaxed);
        }
    }

    /// Whether this node could not use its configuration file when it last read it.
    pub fn has_failed_to_reload(&self) -> bool {
        self.reload_failed.load(Ordering::Relaxed)
    }

    pub fn write(&self, page: &mut Page, present: &Present) {
        self.write_configuration(page);
        let number = |truth: bool| f64::from(u8::from(truth));
        page.gauge("tern_alertmanager_active", "1 on the node that runs the alert manager.", number(present.counts.is_some()));
        let help = "1 while this node reaches a majority. Without one nobody is notified.";
        page.gauge("tern_alertmanager_has_majority", help, number(present.has_majority));
        let help = "Writes of the alert manager's state that failed; notifications wait until one succeeds.";
        page.counter("tern_alertmanager_commits_failed_total", help, self.commits_failed.get());
        page.gauge("alertmanager_cluster_members", "Nodes of the cluster that answer.", present.living as f64);
        let failed = present.members.saturating_sub(present.living);
        page.gauge("alertmanager_cluster_failed_peers", "Nodes of the cluster that do not answer.", failed as f64);
        let help = "Hash of the configuration that the whole cluster has.";
        page.gauge("alertmanager_config_hash", help, present.config_hash as f64);
        self.write_alerts(page, present.counts);
        self.write_notifications(page);
    }

    fn write_configuration(&self, page: &mut Page) {
        let succeeded = !self.has_failed_to_reload();
        let help = "Whether this node could use its configuration file when it last read it.";
        page.gauge("alertmanager_config_last_reload_successful", help, f64::from(u8::from(succeeded)));
        let seconds = self.reloaded_ms.load(Ordering::Relaxed) as f64 / 1000.0;
        page.gauge("alertmanager_config_last_reload_success_timestamp_seconds", "When that last succeeded.", seconds);
    }

    fn write_alerts(&self, page: &mut Page, counts: Option<AlertCounts>) {
        let figures = *self.figures.lock();
        let name = "alertmanager_alerts_received_total";
        page.family(name, "counter", "Alerts that came in, by status.");
        page.sample(name, "status=\"firing\"", figures.firing as f64);
        page.sample(name, "status=\"resolved\"", figures.resolved as f64);
        page.counter("alertmanager_alerts_invalid_total", "Alerts that were refused.", figures.invalid);
        let help = "Alerts of the largest sender that were dropped to make room for those of others.";
        page.counter("tern_alertmanager_dropped_total", help, figures.alerts_dropped);
        let Some(counts) = counts else { return };
        let name = "alertmanager_alerts";
        page.family(name, "gauge", "Alerts that fire, by state.");
        page.sample(name, "state=\"active\"", counts.alerts_active as f64);
        page.sample(name, "state=\"suppressed\"", counts.alerts_suppressed as f64);
        let name = "alertmanager_silences";
        page.family(name, "gauge", "Silences by state.");
        page.sample(name, "state=\"active\"", counts.silences_active as f64);
        page.sample(name, "state=\"pending\"", counts.silences_pending as f64);
        page.sample(name, "state=\"expired\"", counts.silences_expired as f64);
    }

    fn write_notifications(&self, page: &mut Page) {
        let integrations = self.integrations.lock();
        let name = "alertmanager_notifications_total";
        page.family(name, "counter", "Attempts to notify.");
        for (kind, figures) in integrations.iter() {
            page.sample(name, &format!("integration=\"{kind}\""), figures.attempts as f64);
        }
        let name = "alertmanager_notifications_failed_total";
        page.family(name, "counter", "Attempts to notify that failed.");
        for (kind, figures) in integrations.iter() {
            for (reason, count) in &figures.failed {
                page.sample(name, &format!("integration=\"{kind}\",reason=\"{reason}\""), *count as f64);
            }
        }
        let name = "alertmanager_notification_latency_seconds";
        page.family(name, "histogram", "How long attempts to notify took.");
        for (kind, figures) in integrations.iter() {
            page.histogram_series(name, &format!("integration=\"{kind}\""), &figures.latency);
        }
        let figures = *self.figures.lock();
        let name = "alertmanager_notifications_suppressed_total";
        page.family(name, "counter", "Alerts that were left out of notifications.");
        for (reason, count) in [
            ("silence", figures.silenced),
            ("inhibition", figures.inhibited),
            ("active_time_interval", figures.inactive),
            ("mute_time_interval", figures.muted),
        ] {
            page.sample(name, &format!("reason=\"{reason}\""), count as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_and_failures_are_counted_by_kind() {
        let metrics = ManagerMetrics::default();
        metrics.notified("webhook", Duration::from_millis(3), None);
        metrics.notified("webhook", Duration::from_millis(3), Some("serverError"));
        let mut page = Page::default();
        metrics
            .write(&mut page, &Present { counts: Some(AlertCounts::default()), members: 3, living: 2, config_hash: 7, has_majority: true });
        let text = page.into_text();
        for line in [
            "alertmanager_notifications_total{integration=\"webhook\"} 2\n",
            "alertmanager_notifications_failed_total{integration=\"webhook\",reason=\"serverError\"} 1\n",
            "alertmanager_notification_latency_seconds_count{integration=\"webhook\"} 2\n",
            "alertmanager_config_last_reload_successful 1\n",
            "alertmanager_cluster_failed_peers 1\n",
            "alertmanager_alerts{state=\"active\"} 0\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
    }
}
