//! `keep_firing_unscraped_for`: distinguishes an alert whose condition is false from one whose samples are missing.
//!
//! A failed scrape or a replaced pod marks all series of a target stale, which would resolve its alerts. The series `up` distinguishes the
//! two cases, for any scraper. An alert's targets are those with its `job` and `instance` labels; without `job`, those of the jobs whose
//! series the rule selects. Series that are not scraped have no `up`, and their alerts resolve as usual. All of this is queried again at
//! each evaluation, so a failover loses nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::quote::quote;

use super::group::Rule;
use super::state::Alert;
use super::step::Iteration;

/// The annotation that explains why an alert keeps firing without its condition. It stays on an alert that resolves because the time ran
/// out.
pub const UNSCRAPED: &str = "unscraped";

const DOWN: &str = "its target cannot be scraped, so it is not known whether this is over";
const REPLACED: &str = "its target is gone, and it is not known yet whether this is over at the targets that took its place";
const UNKNOWN: &str = "the state of its target could not be read, so it is not known whether this is over";

/// A target counts if it was scraped within this time before the alert's condition became false, because `rate` still returns a value after
/// its series has ended. This is also the longest scrape interval at which two consecutive scrapes are found.
const LOOKBACK_MS: i64 = 15 * 60_000;
/// If the names of the jobs are longer together, `up` is selected for all jobs. Any writer can choose them, and the queries repeat them.
const NAMES_BYTES_MAX: usize = 8 << 10;

/// Every state of a target implies those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    /// It was a target, but may no longer be one.
    Gone,
    /// It is a target, perhaps one that cannot be scraped.
    Down,
    /// Its last two scrapes have succeeded, which is what a `rate` needs.
    Scraped,
    /// It has been scraped for long enough that the rule would fire for it.
    Steady,
}

/// The targets of one job.
#[derive(Default)]
struct Job {
    by_instance: BTreeMap<Arc<str>, Health>,
    best: Option<Health>,
    /// The worst health among the targets that are not gone.
    worst: Option<Health>,
}

impl Job {
    /// Adds the targets of another job. An instance that is in both has its better health.
    fn add(&mut self, other: &Job) {
        for (instance, &health) in &other.by_instance {
            let known = self.by_instance.entry(Arc::clone(instance)).or_insert(health);
            *known = health.max(*known);
        }
        self.best = self.best.max(other.best);
        self.worst = self.worst.into_iter().chain(other.worst).min();
    }
}

/// The targets of the firing alerts that the query no longer returns, at one iteration.
pub(super) struct Targets {
    /// `None` if a query has failed. The empty name stands for all jobs whose series the rule selects, for alerts without a `job` label.
    jobs: Option<BTreeMap<Arc<str>, Job>>,
    time_ms: i64,
    /// The time within which a new target makes the rule fire, if it does at all.
    takeover_ms: i64,
}

impl Targets {
    /// Queries the targets of the firing alerts that the rule's query did not return. Without such alerts no query runs.
    pub fn ask<'a>(rule: &Rule, missing: impl Iterator<Item = &'a Alert>, for_ms: i64, iteration: &Iteration<'_>) -> Targets {
        let missing: Vec<&Alert> = missing.collect();
        let takeover_ms = for_ms.saturating_add(iteration.interval_ms.saturating_mul(2));
        let mut targets = Targets { jobs: None, time_ms: iteration.time_ms, takeover_ms };
        if let Some(since_ms) = missing.iter().map(|alert| targets.missing_since_ms(alert)).min() {
            targets.jobs = targets.find(rule, &missing, (iteration.time_ms - since_ms).max(0) + LOOKBACK_MS, iteration);
        }
        targets
    }

    fn find(&self, rule: &Rule, missing: &[&Alert], window_ms: i64, iteration: &Iteration<'_>) -> Option<BTreeMap<Arc<str>, Job>> {
        let ask = |query: &str| iteration.query?(query).ok();
        let ago = |millis: i64| match millis.saturating_add(iteration.query_offset_ms) {
            0 => String::new(),
            millis => format!(" offset {millis}ms"),
        };
        let (now, mut selected) = (ago(0), BTreeSet::<Arc<str>>::new());
        if missing.iter().any(|alert| alert.labels.get("job").is_empty()) {
            for selector in rule.expr.selectors() {
                let matchers: Vec<String> = selector.matchers.iter().map(ToString::to_string).collect();
                let found = ask(&format!("group by (job) (last_over_time({{{}}}[{window_ms}ms]{now}))", matchers.join(",")))?;
                selected.extend(found.iter().filter_map(|sample| sample.labels.get_shared("job").cloned()));
            }
        }
        let named = missing.iter().map(|alert| alert.labels.get("job")).filter(|job| !job.is_empty());
        let names: BTreeSet<&str> = named.chain(selected.iter().map(|job| &**job)).collect();
        let mut jobs: BTreeMap<Arc<str>, Job> = BTreeMap::new();
        if names.is_empty() {
            return Some(jobs);
        }
        let up = match names.iter().map(|name| name.len()).sum::<usize>() {
            ..=NAMES_BYTES_MAX => format!("up{{job=~{}}}", quote(&Vec::from_iter(names.into_iter().map(regex_syntax::escape)).join("|"))),
            _ => "up".to_owned(),
        };
        let scraped = |then: &str| format!("{up}{then} == 1 and idelta({up}[{LOOKBACK_MS}ms]{then}) == 0");
        let without_failure = format!("{up}{now} unless min_over_time({up}[{}ms]{now}) == 0", self.takeover_ms);
        for (health, query) in [
            (Health::Gone, format!("last_over_time({up}[{window_ms}ms]{now})")),
            (Health::Down, format!("{up}{now}")),
            (Health::Scraped, scraped(&now)),
            (Health::Steady, format!("{} and ({without_failure})", scraped(&ago(self.takeover_ms)))),
        ] {
            for sample in ask(&format!("group by (job, instance) ({query})"))? {
                let [job, instance] = ["job", "instance"].map(|name| sample.labels.get_shared(name).cloned().unwrap_or_default());
                jobs.entry(job).or_default().by_instance.insert(instance, health);
            }
        }
        for job in jobs.values_mut() {
            job.best = job.by_instance.values().copied().max();
            job.worst = job.by_instance.values().copied().filter(|health| *health > Health::Gone).min();
        }
        let mut merged = Job::default();
        selected.iter().filter_map(|name| jobs.get(name)).for_each(|job| merged.add(job));
        jobs.insert(Arc::default(), merged);
        Some(jobs)
    }

    fn missing_since_ms(&self, alert: &Alert) -> i64 {
        alert.keep_firing_since_ms.unwrap_or(self.time_ms)
    }

    /// Why it is unknown whether an alert has resolved; `None` if one of its targets is scraped, or if it has none.
    pub fn why_unscraped(&self, alert: &Alert) -> Option<&'static str> {
        let Some(all) = &self.jobs else { return Some(UNKNOWN) };
        let job = all.get(alert.labels.get("job"))?;
        // An exporter may set its own `instance` values; such an alert is associated with all targets of its job.
        let instance_health = job.by_instance.get(alert.labels.get("instance")).copied();
        let health = instance_health.or(job.best)?;
        let has_waited = self.time_ms - self.missing_since_ms(alert) >= self.takeover_ms;
        let is_steady = job.worst == Some(Health::Steady);
        match health {
            Health::Gone if has_waited && is_steady => None,
            Health::Gone => Some(REPLACED),
            Health::Down => Some(DOWN),
            // A new target may be the replacement of the alert's original target.
            Health::Scraped if instance_health.is_none() => Some(REPLACED),
            Health::Scraped | Health::Steady => None,
        }
    }
}
