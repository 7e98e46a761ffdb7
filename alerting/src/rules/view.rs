//! Rules and alerts as `/api/v1/rules` and `/api/v1/alerts` show them.

use model::number::scientific;
use model::time_text::rfc3339;
use serde_json::{Value, json};

use super::definition::{RuleDefinition, RuleKind};
use super::group::Rule;
use super::state::{Alert, RuleState};

/// An alert as both calls show it.
pub fn alert_json(alert: &Alert) -> Value {
    let mut shown = json!({
        "labels": alert.labels,
        "annotations": alert.annotations,
        "state": alert.state.name(),
        "activeAt": rfc3339(alert.active_ms),
        "value": scientific(alert.value),
    });
    if let Some(since_ms) = alert.keep_firing_since_ms {
        shown["keepFiringSince"] = rfc3339(since_ms).into();
    }
    shown
}

/// A rule as `/api/v1/rules` shows it, without `alerts`: there may be too many for one value. `evaluation_seconds` is how long its last
/// evaluation took.
pub fn rule_json(rule: &Rule, state: &RuleState, evaluation_seconds: f64) -> Value {
    let RuleDefinition { name, labels, kind, .. } = &rule.definition;
    let health = match (&state.error, state.evaluated_ms) {
        (Some(_), _) => "err",
        (None, Some(_)) => "ok",
        (None, None) => "unknown",
    };
    let last_evaluation = state.evaluated_ms.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), rfc3339);
    let mut shown = json!({
        "name": name,
        "query": rule.expr.to_string(),
        "labels": labels,
        "health": health,
        "evaluationTime": evaluation_seconds,
        "lastEvaluation": last_evaluation,
        "type": if rule.definition.is_alert() { "alerting" } else { "recording" },
    });
    if let Some(error) = &state.error {
        shown["lastError"] = error.as_str().into();
    }
    if let RuleKind::Alert { for_ms, keep_firing_for_ms, annotations, .. } = kind {
        shown["state"] = if state.evaluated_ms.is_some() { state.alert_state().name() } else { "unknown" }.into();
        shown["duration"] = seconds(*for_ms);
        shown["keepFiringFor"] = seconds(*keep_firing_for_ms);
        shown["annotations"] = json!(annotations);
    }
    shown
}

/// Whole seconds without a point, as Go prints them.
#[allow(clippy::cast_precision_loss)]
fn seconds(millis: i64) -> Value {
    if millis % 1000 == 0 { (millis / 1000).into() } else { (millis as f64 / 1000.0).into() }
}
