//! One evaluation of one rule: takes its state and its query's result, and returns the new state, samples and alerts.

use model::labels::Labels;
use promql::value::Value;

use super::definition::RuleKind;
use super::group::Rule;
use super::state::{AlertState, RuleState};
use super::step::{Iteration, OutgoingAlert, Step, vector};
use super::{alerting, recording};

/// An error is truncated to this length in the state. It may quote the labels of series.
const ERROR_BYTES_MAX: usize = 8 << 10;

impl Rule {
    /// Evaluates the rule at an iteration. `result` is the result of [`Rule::expr`] at [`Iteration::query_time_ms`]. If it is an error,
    /// the state gets that `error`, and its alerts are sent as before: in Prometheus they expire, and are notified as resolved.
    pub fn step(&self, state: RuleState, result: Result<Value, String>, iteration: &Iteration<'_>) -> Step {
        let outcome = result.and_then(vector).and_then(|vector| match self.definition.kind {
            RuleKind::Record => recording::step(self, &state, vector, iteration),
            RuleKind::Alert { for_ms, keep_firing_for_ms, keep_firing_unscraped_for_ms, .. } => {
                let holds = alerting::HoldDurations { for_ms, keep_firing_for_ms, keep_firing_unscraped_for_ms };
                alerting::step(self, &state, vector, iteration, holds)
            }
        });
        let outcome = outcome.map_err(|error| error[..error.floor_char_boundary(ERROR_BYTES_MAX)].to_owned());
        let mut step = outcome.unwrap_or_else(|error| {
            let mut state = RuleState { error: Some(error), ..state };
            Step { alerts: self.alerts_to_resend(&mut state, iteration), state, has_failed: true, ..Step::default() }
        });
        step.state.evaluated_ms = Some(iteration.time_ms);
        step
    }

    /// Whether [`Rule::step`] may call [`Iteration::query`] to check the targets of the alerts in this state.
    pub fn asks_for_targets(&self, state: &RuleState) -> bool {
        matches!(self.definition.kind, RuleKind::Alert { keep_firing_unscraped_for_ms: 1.., .. })
            && state.alert_state() == AlertState::Firing
    }

    /// The alerts to resend when the rule cannot be evaluated. Otherwise the alert manager would consider them resolved.
    pub fn alerts_to_resend(&self, state: &mut RuleState, iteration: &Iteration<'_>) -> Vec<OutgoingAlert> {
        alerting::outgoing(self, &mut state.alerts, iteration, false)
    }

    /// Whether the series of a recording rule are unknown, as after the group moved to another node: they are not stored. An error after
    /// `done_ms`, the last completed iteration, comes from an outage, so that iteration may still have written series.
    pub fn has_forgotten_series(&self, state: &RuleState, done_ms: i64) -> bool {
        let has_written = state.evaluated_ms.is_some_and(|evaluated_ms| state.error.is_none() || evaluated_ms > done_ms);
        !self.definition.is_alert() && state.series.is_none() && has_written
    }

    /// Recovers the series, so that the next evaluation can mark vanished ones stale. `iteration` is the last completed iteration, and
    /// `result` is the query's result at that iteration.
    pub fn restore_series(&self, state: &mut RuleState, result: Result<Value, String>, iteration: &Iteration<'_>) {
        let step = result.and_then(vector).and_then(|vector| recording::step(self, &RuleState::default(), vector, iteration));
        state.series = step.ok().and_then(|step| step.state.series);
    }

    /// The series that the rule wrote last, which need stale markers when the rule is removed.
    pub(super) fn series(&self, state: &RuleState) -> Vec<Labels> {
        let alerts = state.alerts.iter().filter(|alert| alert.is_active());
        let of_alerts = alerts.flat_map(|alert| [alerting::state_series(alert, alert.state), alerting::for_series(alert)]);
        state.series.iter().flatten().cloned().chain(of_alerts).collect()
    }
}
