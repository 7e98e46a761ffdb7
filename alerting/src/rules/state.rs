//! The state of a group between evaluations. It is written to the replicated log, so it survives a failover.

use model::labels::{LabelSet, Labels};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::schedule::Schedule;

/// If a group was not evaluated for this long beyond its interval, scraping may have stopped too, and a short range may have no samples. An
/// unchanged group's state is written once a minute, so a new owner cannot date the outage more precisely.
const AWAY_MS_MIN: i64 = 90_000;
/// After such an outage, new samples arrive within this time, even the two that a rate needs.
const SETTLING_MS: i64 = 180_000;

/// The state of a group. An empty one is the state of a group that was never evaluated.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupState {
    /// The newest iteration that was done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub done_ms: Option<i64>,
    /// The newest iteration at which alerts were evaluated too; backfilled iterations run only recording rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evaluated_ms: Option<i64>,
    /// The first iteration after an outage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returned_ms: Option<i64>,
    /// One for each rule, in the order of the group.
    #[serde(default)]
    pub rules: Vec<RuleState>,
    /// Series of removed rules, and those whose stale markers could not be written. The next evaluation marks them stale.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended_series: Vec<Labels>,
}

impl GroupState {
    /// Records the iteration at which the group resumes after a long outage. Called by an owner that is new, or that could not evaluate the
    /// previous iteration.
    pub fn end_absence(&mut self, eval_ms: i64, interval_ms: i64) {
        if self.evaluated_ms.is_some_and(|evaluated_ms| eval_ms - evaluated_ms - interval_ms >= AWAY_MS_MIN) {
            self.returned_ms = Some(eval_ms);
        }
    }

    /// Whether a condition may be false only because samples are missing; see [`Iteration::is_settling`](super::Iteration::is_settling).
    pub fn is_settling(&self, eval_ms: i64) -> bool {
        self.returned_ms.is_some_and(|returned_ms| (returned_ms..returned_ms + SETTLING_MS).contains(&eval_ms))
    }

    /// Moves times that were recorded while the clock was ahead back to the present; otherwise nothing would be evaluated until then. If
    /// the clock went back by less than an interval, it just waits. Returns whether the state was in the future.
    pub fn follow_clock_back(&mut self, schedule: &Schedule, now_ms: i64) -> bool {
        let newest_ms = schedule.at_or_before(now_ms);
        let Some(done_ms) = self.done_ms.filter(|done_ms| *done_ms > schedule.next(now_ms)) else { return false };
        let back = |time_ms: &mut i64| *time_ms -= if *time_ms > newest_ms { done_ms - newest_ms } else { 0 };
        for alert in self.rules.iter_mut().flat_map(|rule| &mut rule.alerts) {
            back(&mut alert.active_ms);
            // Start times from before the clock error are unchanged, so a later time that is moved back must not precede them.
            let mut earlier_ms = alert.active_ms;
            for time_ms in [&mut alert.fired_ms, &mut alert.keep_firing_since_ms, &mut alert.resolved_ms].into_iter().flatten() {
                back(time_ms);
                *time_ms = earlier_ms.max(*time_ms);
                earlier_ms = *time_ms;
            }
            alert.sent_ms = None;
        }
        self.done_ms = Some(schedule.at_or_before(newest_ms - 1));
        (self.evaluated_ms, self.returned_ms) = (self.done_ms, None);
        true
    }
}

/// The state of a rule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RuleState {
    /// Sorted by labels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<Alert>,
    /// The series that a recording rule wrote at its last success, sorted. They can be many, so the log does
    /// not hold them; see [`Rule::restore_series`](super::Rule::restore_series).
    #[serde(skip)]
    pub series: Option<Vec<Labels>>,
    /// The last evaluation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evaluated_ms: Option<i64>,
    /// Why the last evaluation failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl RuleState {
    /// The greatest state among its alerts, as `/api/v1/rules` shows it.
    pub fn alert_state(&self) -> AlertState {
        let has = |state| self.alerts.iter().any(|alert| alert.state == state);
        match (has(AlertState::Firing), has(AlertState::Pending)) {
            (true, _) => AlertState::Firing,
            (_, true) => AlertState::Pending,
            _ => AlertState::Inactive,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AlertState {
    /// Its condition holds, but not for long enough.
    Pending,
    Firing,
    /// Resolved. Kept for a while so that the resolution is sent several times.
    Inactive,
}

impl AlertState {
    /// The value of the label `alertstate`.
    pub fn name(self) -> &'static str {
        match self {
            AlertState::Pending => "pending",
            AlertState::Firing => "firing",
            AlertState::Inactive => "inactive",
        }
    }
}

/// An alert of a rule: one for each label set. All times are those of iterations, in Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Alert {
    pub labels: Labels,
    #[serde(default, skip_serializing_if = "LabelSet::is_empty")]
    pub annotations: LabelSet,
    /// The last value of the expression; zero for a native histogram.
    #[serde(with = "float")]
    pub value: f64,
    pub state: AlertState,
    /// Since when the condition holds.
    pub active_ms: i64,
    /// When it began to fire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fired_ms: Option<i64>,
    /// Since when it fires only because of `keep_firing_for`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_firing_since_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolved_ms: Option<i64>,
    /// When it was last sent to the alert manager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_ms: Option<i64>,
}

impl Alert {
    /// Pending or firing.
    pub fn is_active(&self) -> bool {
        self.state != AlertState::Inactive
    }
}

/// Serializes a float as a string, because JSON has no infinities.
mod float {
    use super::{Deserialize, Deserializer, Serializer};

    #[allow(clippy::trivially_copy_pass_by_ref)]
    pub fn serialize<S: Serializer>(value: &f64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(value)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}
