//! Metrics of the alert manager, under the names that Alertmanager uses.

use std::collections::BTreeMap;
use std::time::Duration;

use alerting::manager::api::VERSION;
use alerting::manager::config::Config;
use alerting::manager::notification::Notification;
use alerting::manager::{AlertCounts, CounterIncrements, Outcome};

use crate::coordination::publish::Reload;
use crate::self_metrics::{Counter, DurationHistogram, Page, label_pair};
use crate::system::mutex::Mutex;
use crate::version;

/// The values of Alertmanager's label `reason`.
const REASONS: [&str; 5] = ["authError", "rateLimited", "clientError", "serverError", "other"];

/// Counters and gauges of one node.
#[derive(Default)]
pub struct ManagerMetrics {
    /// Failed writes to the store. No notifications are sent until the next one succeeds.
    pub commits_failed: Counter,
    /// Commits for which history was deleted or alerts were evicted.
    pub store_full: Counter,
    /// By the kind of receiver.
    integrations: Mutex<BTreeMap<&'static str, IntegrationStats>>,
    stats: Mutex<CounterIncrements>,
    /// Receivers, integrations and inhibition rules of the configuration that this node ran last.
    configured: Mutex<[usize; 3]>,
}

#[derive(Default)]
struct IntegrationStats {
    attempts: u64,
    attempts_failed: u64,
    /// Notifications that have had their last attempt.
    notifications: u64,
    /// In the order of [`REASONS`].
    failed: [u64; REASONS.len()],
    default_texts: u64,
    fallbacks: u64,
    latency: DurationHistogram,
}

/// How a notification differs from the configured one.
#[derive(Clone, Copy, Default)]
pub struct Fallbacks {
    has_default_text: bool,
    is_for_fallback: bool,
}

impl Fallbacks {
    pub fn of(notification: &Notification) -> Fallbacks {
        Fallbacks { has_default_text: notification.text_fault.is_some(), is_for_fallback: notification.fallback_reason.is_some() }
    }
}

/// The name, the help and the value of a counter that each kind of integration has.
type IntegrationCounter = (&'static str, &'static str, fn(&IntegrationStats) -> u64);

const INTEGRATION_COUNTERS: [IntegrationCounter; 5] = [
    ("alertmanager_notifications_total", "Notifications, however many attempts each took.", |stats| stats.notifications),
    ("alertmanager_notification_requests_total", "Attempts to notify.", |stats| stats.attempts),
    ("alertmanager_notification_requests_failed_total", "Attempts to notify that failed.", |stats| stats.attempts_failed),
    ("tern_alertmanager_default_texts_total", "Notifications that arrived with the default text only.", |stats| stats.default_texts),
    ("tern_alertmanager_fallbacks_total", "Notifications to a fallback receiver in the place of another.", |stats| stats.fallbacks),
];

/// Values that are read when the metrics are requested.
pub struct ClusterGauges {
    /// Set on the node that runs the manager.
    pub counts: Option<AlertCounts>,
    pub members: usize,
    /// Live members, this node included.
    pub living: usize,
    pub config_hash: u64,
    pub reload: Reload,
    /// Whether a majority of the nodes is reachable. Without one, no notifications are sent.
    pub has_majority: bool,
}

impl ManagerMetrics {
    /// Records the active configuration. Its integrations' counters start at 0, so that `increase()` sees the first failure.
    pub fn configured(&self, config: &Config) {
        let all = || config.receivers.iter().flat_map(|receiver| &receiver.integrations);
        *self.configured.lock() = [config.receivers.len(), all().count(), config.inhibit_rules.len()];
        let mut integrations = self.integrations.lock();
        for integration in all() {
            integrations.entry(integration.settings.kind()).or_default();
        }
    }

    /// Counts an attempt to notify.
    pub fn attempted(&self, kind: &'static str, duration: Duration, outcome: &Outcome) {
        let mut integrations = self.integrations.lock();
        let stats = integrations.entry(kind).or_default();
        stats.attempts += 1;
        stats.attempts_failed += u64::from(!matches!(outcome, Outcome::Done { .. }));
        stats.latency.observe(duration);
    }

    /// Counts a notification by the outcome of its last attempt.
    pub fn ended(&self, kind: &'static str, outcome: &Outcome, fallbacks: Fallbacks) {
        let mut integrations = self.integrations.lock();
        let stats = integrations.entry(kind).or_default();
        stats.notifications += 1;
        stats.default_texts += u64::from(fallbacks.has_default_text && matches!(outcome, Outcome::Done { .. }));
        stats.fallbacks += u64::from(fallbacks.is_for_fallback);
        let [auth_errors, rate_limited, client_errors, server_errors, others] = &mut stats.failed;
        match outcome {
            Outcome::Done { .. } => {}
            Outcome::Refused { cause } if cause.contains("status code 401") || cause.contains("status code 403") => *auth_errors += 1,
            Outcome::Refused { cause } | Outcome::Retry { cause, .. } if cause.contains("status code 429") => *rate_limited += 1,
            Outcome::Refused { .. } => *client_errors += 1,
            Outcome::Retry { cause, .. } if cause.contains("status code 5") => *server_errors += 1,
            Outcome::Retry { .. } => *others += 1,
        }
    }

    pub fn add(&self, more: CounterIncrements) {
        self.stats.lock().add(more);
    }

    pub fn write(&self, page: &mut Page, gauges: &ClusterGauges) {
        Self::write_reload(page, &gauges.reload);
        let number = |truth: bool| f64::from(u8::from(truth));
        page.gauge("tern_alertmanager_active", "1 on the node that runs the alert manager.", number(gauges.counts.is_some()));
        let help = "1 while this node reaches a majority. Without one nobody is notified.";
        page.gauge("tern_alertmanager_has_majority", help, number(gauges.has_majority));
        let help = "Writes of the alert manager's state that failed; notifications wait until one succeeds.";
        page.counter("tern_alertmanager_commits_failed_total", help, self.commits_failed.get());
        let help = "Writes of the alert manager's state that fitted into the store only without some history or alerts.";
        page.counter("tern_alertmanager_store_full_total", help, self.store_full.get());
        page.gauge("alertmanager_cluster_members", "Nodes of the cluster that answer.", gauges.living as f64);
        let failed = gauges.members.saturating_sub(gauges.living);
        page.gauge("alertmanager_cluster_failed_peers", "Nodes of the cluster that do not answer.", failed as f64);
        let help = "Hash of the configuration that the whole cluster has.";
        page.gauge("alertmanager_config_hash", help, gauges.config_hash as f64);
        page.gauge("alertmanager_cluster_enabled", "1 if the cluster has more than one node.", number(gauges.members > 1));
        let help = "The version of Alertmanager that this one behaves like; the revision is Tern's version.";
        page.family("alertmanager_build_info", "gauge", help, [(format!("version=\"{VERSION}\",revision=\"{}\"", version::TERN), 1.0)]);
        self.write_sizes(page, gauges.counts);
        self.write_alerts(page, gauges.counts);
        self.write_notifications(page);
    }

    fn write_reload(page: &mut Page, reload: &Reload) {
        let succeeded = reload.error.is_none();
        let help = "Whether this node could use its configuration file when it last read it.";
        page.gauge("alertmanager_config_last_reload_successful", help, f64::from(u8::from(succeeded)));
        let seconds = reload.succeeded_ms.unwrap_or(0) as f64 / 1000.0;
        page.gauge("alertmanager_config_last_reload_success_timestamp_seconds", "When that last succeeded.", seconds);
    }

    /// Only the node that runs the alert manager has values.
    fn write_sizes(&self, page: &mut Page, counts: Option<AlertCounts>) {
        let [receivers, integrations, inhibit_rules] = *self.configured.lock();
        for (name, help, size) in [
            ("alertmanager_receivers", "Receivers of the configuration.", receivers),
            ("alertmanager_integrations", "Integrations of all receivers.", integrations),
            ("alertmanager_inhibition_rules", "Inhibition rules of the configuration.", inhibit_rules),
            ("alertmanager_dispatcher_aggregation_groups", "Groups of alerts.", counts.map_or(0, |counts| counts.groups)),
        ] {
            page.family(name, "gauge", help, counts.map(|_| ("", size as f64)));
        }
    }

    fn write_alerts(&self, page: &mut Page, counts: Option<AlertCounts>) {
        let stats = *self.stats.lock();
        let received = [("firing", stats.firing), ("resolved", stats.resolved)];
        let series = received.map(|(status, count)| (format!("status=\"{status}\",version=\"v2\""), count as f64));
        page.family("alertmanager_alerts_received_total", "counter", "Alerts that came in, by status.", series);
        page.family(
            "alertmanager_alerts_invalid_total",
            "counter",
            "Alerts that were refused.",
            [("version=\"v2\"", stats.invalid as f64)],
        );
        let help = "Alerts of the largest sender that were dropped to make room for those of others.";
        page.counter("tern_alertmanager_dropped_total", help, stats.alerts_dropped);
        let help = "Alerts that were routed, and lacked quota or time for some of their groups or inhibition rules.";
        page.counter("tern_alertmanager_partly_routed_total", help, stats.partly_routed);
        let help = "Alerts for which some silences were skipped, because matching took too long.";
        page.counter("tern_alertmanager_silences_skipped_total", help, stats.silences_skipped);
        let Some(counts) = counts else { return };
        let by_state = |(state, count): (&str, usize)| (label_pair("state", state), count as f64);
        let alerts = [("active", counts.alerts_active), ("suppressed", counts.alerts_suppressed)];
        page.family("alertmanager_alerts", "gauge", "Alerts that fire, by state.", alerts.map(by_state));
        let silences = [("active", counts.silences_active), ("pending", counts.silences_pending), ("expired", counts.silences_expired)];
        page.family("alertmanager_silences", "gauge", "Silences by state.", silences.map(by_state));
    }

    fn write_notifications(&self, page: &mut Page) {
        let integrations = self.integrations.lock();
        let labelled = || integrations.iter().map(|(kind, stats)| (label_pair("integration", kind), stats));
        for (name, help, count) in INTEGRATION_COUNTERS {
            page.family(name, "counter", help, labelled().map(|(label, stats)| (label, count(stats) as f64)));
        }
        let series = labelled().flat_map(|(label, stats)| {
            REASONS.iter().zip(stats.failed).map(move |(reason, count)| (format!("{label},reason=\"{reason}\""), count as f64))
        });
        let help = "Notifications that were refused, or given up after their last attempt.";
        page.family("alertmanager_notifications_failed_total", "counter", help, series);
        let series = labelled().map(|(label, stats)| (label, &stats.latency));
        page.family("alertmanager_notification_latency_seconds", "histogram", "How long attempts to notify took.", series);
        let stats = *self.stats.lock();
        let suppressed = [
            ("silence", stats.silenced),
            ("inhibition", stats.inhibited),
            ("active_time_interval", stats.inactive),
            ("mute_time_interval", stats.muted),
        ];
        let series = suppressed.map(|(reason, count)| (label_pair("reason", reason), count as f64));
        page.family("alertmanager_notifications_suppressed_total", "counter", "Alerts that were left out of notifications.", series);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_and_failures_are_counted_by_kind() {
        let metrics = ManagerMetrics::default();
        let config = "route: {receiver: a}\nreceivers: [{name: a, slack_configs: [{api_url: 'http://a.test'}]}]";
        metrics.configured(&Config::parse("test", config).unwrap());
        let busy = Outcome::Retry { cause: "unexpected status code 503: busy".to_owned(), after_ms: None };
        for outcome in [&Outcome::Done { memory: BTreeMap::new() }, &busy] {
            metrics.attempted("webhook", Duration::from_millis(3), &busy);
            metrics.attempted("webhook", Duration::from_millis(3), outcome);
            metrics.ended("webhook", outcome, Fallbacks::default());
        }
        for status in [403, 429] {
            metrics.ended("slack", &Outcome::Refused { cause: format!("unexpected status code {status}: no") }, Fallbacks::default());
        }
        let mut page = Page::default();
        let (counts, reload) = (Some(AlertCounts::default()), Reload::default());
        metrics.write(&mut page, &ClusterGauges { counts, members: 3, living: 2, config_hash: 7, reload, has_majority: true });
        let text = page.into_text();
        for line in [
            "alertmanager_notifications_total{integration=\"webhook\"} 2\n",
            "alertmanager_notifications_failed_total{integration=\"webhook\",reason=\"serverError\"} 1\n",
            "alertmanager_notification_requests_total{integration=\"webhook\"} 4\n",
            "alertmanager_notification_requests_failed_total{integration=\"webhook\"} 3\n",
            "alertmanager_notifications_failed_total{integration=\"slack\",reason=\"clientError\"} 0\n",
            "alertmanager_notifications_failed_total{integration=\"slack\",reason=\"authError\"} 1\n",
            "alertmanager_notifications_failed_total{integration=\"slack\",reason=\"rateLimited\"} 1\n",
            "alertmanager_integrations 1\n",
            "alertmanager_notification_latency_seconds_count{integration=\"webhook\"} 4\n",
            "alertmanager_config_last_reload_successful 1\n",
            "alertmanager_cluster_failed_peers 1\n",
            "alertmanager_alerts{state=\"active\"} 0\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
    }
}
