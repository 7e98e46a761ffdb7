//! Metrics of rule evaluation, under the names that Prometheus uses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use super::catalog::RuleGroup;
use crate::self_metrics::{Counter, DurationHistogram, Page, label_pair};
use crate::system::mutex::Mutex;

#[derive(Default)]
pub struct RuleMetrics {
    /// The groups that this node owns, by their label `rule_group="FILE;GROUP"`. Pages share its text.
    groups: Mutex<BTreeMap<Arc<str>, Arc<GroupMetrics>>>,
    pub evaluation: DurationHistogram,
}

#[derive(Default)]
pub struct GroupMetrics {
    rules: AtomicU64,
    interval_ms: AtomicI64,
    pub iterations: Counter,
    pub iterations_missed: Counter,
    pub evaluations: Counter,
    pub failures: Counter,
    last: Mutex<LastIteration>,
    duration: DurationHistogram,
}

#[derive(Clone, Copy, Default)]
struct LastIteration {
    eval_ms: i64,
    duration: Duration,
    samples: usize,
}

impl GroupMetrics {
    pub fn iterated(&self, eval_ms: i64, duration: Duration, samples: usize) {
        self.iterations.add(1);
        self.duration.observe(duration);
        *self.last.lock() = LastIteration { eval_ms, duration, samples };
    }
}

impl RuleMetrics {
    /// Returns the metrics of a group that this node owns. Existing counters are kept.
    pub fn group(&self, group: &RuleGroup) -> Arc<GroupMetrics> {
        let metrics = Arc::clone(self.groups.lock().entry(label(group)).or_default());
        metrics.rules.store(group.group.rules.len() as u64, Ordering::Relaxed);
        metrics.interval_ms.store(group.group.interval_ms, Ordering::Relaxed);
        metrics
    }

    /// Drops the metrics of groups that this node no longer owns.
    pub fn keep_only<'a>(&self, owned: impl Iterator<Item = &'a RuleGroup>) {
        let owned: std::collections::BTreeSet<Arc<str>> = owned.map(label).collect();
        self.groups.lock().retain(|label, _| owned.contains(label));
    }

    pub fn write(&self, page: &mut Page) {
        page.histogram("prometheus_rule_evaluation_duration_seconds", "How long single rules took.", &self.evaluation);
        let groups = self.groups.lock().clone();
        let labelled = || groups.iter().map(|(label, metrics)| (Arc::clone(label), metrics));
        for (name, kind, help, value_of) in FAMILIES {
            page.family(name, kind, help, labelled().map(|(label, metrics)| (label, value_of(metrics))));
        }
        let series = labelled().map(|(label, metrics)| (label, &metrics.duration));
        page.family("prometheus_rule_group_duration_seconds", "histogram", "How long evaluations of the group took.", series);
    }
}

fn label(group: &RuleGroup) -> Arc<str> {
    label_pair("rule_group", &format!("{};{}", group.group.file, group.group.name)).into()
}

type GroupFamily = (&'static str, &'static str, &'static str, fn(&GroupMetrics) -> f64);

const FAMILIES: [GroupFamily; 9] = [
    ("prometheus_rule_group_rules", "gauge", "Rules of the group.", |group| group.rules.load(Ordering::Relaxed) as f64),
    ("prometheus_rule_group_interval_seconds", "gauge", "Between two evaluations of the group.", |group| {
        group.interval_ms.load(Ordering::Relaxed) as f64 / 1000.0
    }),
    ("prometheus_rule_group_iterations_total", "counter", "Evaluations of the group.", |group| group.iterations.get() as f64),
    ("prometheus_rule_group_iterations_missed_total", "counter", "Evaluations left out because the one before took too long.", |group| {
        group.iterations_missed.get() as f64
    }),
    ("prometheus_rule_group_last_duration_seconds", "gauge", "How long the last evaluation took.", |group| {
        group.last.lock().duration.as_secs_f64()
    }),
    ("prometheus_rule_group_last_evaluation_timestamp_seconds", "gauge", "The time of the last evaluation.", |group| {
        group.last.lock().eval_ms as f64 / 1000.0
    }),
    ("prometheus_rule_group_last_evaluation_samples", "gauge", "Samples that the last evaluation gave.", |group| {
        group.last.lock().samples as f64
    }),
    ("prometheus_rule_evaluations_total", "counter", "Evaluations of single rules.", |group| group.evaluations.get() as f64),
    ("prometheus_rule_evaluation_failures_total", "counter", "Those that failed.", |group| group.failures.get() as f64),
];
