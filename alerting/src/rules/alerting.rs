//! The lifecycle of alerts: pending, firing, resolved.

use model::labels::{Label, Labels, METRIC_NAME};
use model::sample::SampleValue;
use promql::value::Sample;

use super::findings::{self, Finding, Findings};
use super::group::Rule;
use super::state::{Alert, AlertState, RuleState};
use super::step::{Iteration, OutgoingAlert, Step, stale_markers};
use super::unscraped::{Targets, UNSCRAPED};

/// The series with the state of every alert.
const STATE_SERIES: &str = "ALERTS";
/// The series that records when each alert became active, in Unix seconds.
const FOR_SERIES: &str = "ALERTS_FOR_STATE";
/// The label of [`STATE_SERIES`] with the state.
const STATE_LABEL: &str = "alertstate";
/// How long a resolved alert is resent, so that a lost message cannot leave it open.
const RESOLVED_RETENTION_MS: i64 = 15 * 60 * 1000;
const DUPLICATES: &str = "vector contains metrics with the same labelset after applying alert labels";

/// How long a rule waits before an alert fires, and before it resolves.
#[derive(Clone, Copy)]
pub(super) struct HoldDurations {
    pub for_ms: i64,
    pub keep_firing_for_ms: i64,
    pub keep_firing_unscraped_for_ms: i64,
}

pub(super) fn step(
    rule: &Rule,
    state: &RuleState,
    vector: Vec<Sample>,
    iteration: &Iteration<'_>,
    holds: HoldDurations,
) -> Result<Step, String> {
    let Findings { by_labels: mut findings, refusal, has_duplicates, is_reserved } =
        findings::findings(rule, &state.alerts, vector, iteration)?;
    let mut alerts = Vec::with_capacity(state.alerts.len().max(findings.len()));
    let mut kept = Vec::new();
    let missing = state.alerts.iter().filter(|old| old.state == AlertState::Firing && !findings.contains_key(&old.labels));
    let targets = (holds.keep_firing_unscraped_for_ms > 0).then(|| Targets::ask(rule, missing, holds.for_ms, iteration));
    for old in &state.alerts {
        match findings.remove(&old.labels) {
            Some(finding) if old.is_active() => {
                alerts.push(Alert { value: finding.value, annotations: finding.annotations, keep_firing_since_ms: None, ..old.clone() })
            }
            // It was resolved, and starts again below.
            Some(finding) => {
                findings.insert(old.labels.clone(), finding);
            }
            None if iteration.is_settling && old.is_active() => kept.push(old.clone()),
            // Its resolution was sent once. Repeating that matters less than room for new alerts.
            None if refusal.is_some() && old.resolved_ms.is_some() && old.sent_ms >= old.resolved_ms => {}
            None => alerts.extend(without_condition(old, iteration.time_ms, holds, targets.as_ref())),
        }
    }
    let active = alerts.iter().filter(|alert| alert.is_active()).count() + kept.len();
    let (total, remaining) = (active + findings.len(), iteration.limit.saturating_sub(active));
    // Prometheus drops all alerts of the rule here without a notification. Tern keeps the existing ones and adds no new ones beyond the
    // limit.
    let is_over = iteration.limit > 0 && total > iteration.limit;
    let error = is_over.then(|| format!("exceeded limit of {} with {total} alerts", iteration.limit));
    // Here Prometheus fails the rule, and so its alerts expire.
    let error = error.or(refusal).or_else(|| has_duplicates.then(|| DUPLICATES.to_owned()));
    let taken = if is_over { remaining } else { findings.len() };
    let refused: Vec<Labels> = findings.keys().skip(taken).cloned().collect();
    let over = |alert: &&Alert| !alert.is_active() && refused.binary_search(&alert.labels).is_ok();
    alerts.extend(state.alerts.iter().filter(over).cloned());
    alerts.extend(findings.into_iter().take(taken).map(|(labels, finding)| begun(labels, finding, iteration.time_ms)));
    alerts.iter_mut().for_each(|alert| advance(alert, iteration.time_ms, holds));
    alerts.append(&mut kept);
    alerts.sort_by(|left, right| left.labels.cmp(&right.labels));

    let samples = samples(&state.alerts, &alerts, iteration.query_time_ms());
    let transition = has_transition(&state.alerts, &alerts);
    let outgoing = outgoing(rule, &mut alerts, iteration, is_reserved);
    let state_bytes = Some(findings::memory_bytes(rule, &alerts, iteration));
    let state = RuleState { alerts, error, ..RuleState::default() };
    Ok(Step { state, state_bytes, has_failed: false, transition, samples, alerts: outgoing })
}

/// The alerts to send to the alert manager now. Each has a copy of the link, which grows if the expression is edited. So unless their
/// memory `is_reserved`, many alerts are sent without a long one.
pub(super) fn outgoing(rule: &Rule, alerts: &mut [Alert], iteration: &Iteration<'_>, is_reserved: bool) -> Vec<OutgoingAlert> {
    const SHORT_LINK_BYTES: usize = 512;
    const LINKS_BYTES_MAX: usize = 64 << 10;
    let has_link = is_reserved || rule.link.len() <= SHORT_LINK_BYTES || rule.link.len() * alerts.len() <= LINKS_BYTES_MAX;
    let link = if has_link { format!("{}{}", iteration.external_url, rule.link) } else { String::new() };
    alerts.iter_mut().filter(|alert| is_due(alert, iteration)).map(|alert| send(alert, iteration, &link)).collect()
}

fn begun(labels: Labels, finding: Finding, time_ms: i64) -> Alert {
    Alert {
        labels,
        annotations: finding.annotations,
        value: finding.value,
        state: AlertState::Pending,
        active_ms: time_ms,
        fired_ms: None,
        keep_firing_since_ms: None,
        resolved_ms: None,
        sent_ms: None,
    }
}

/// Updates an alert that the query no longer returns.
fn without_condition(old: &Alert, time_ms: i64, holds: HoldDurations, targets: Option<&Targets>) -> Option<Alert> {
    match old.state {
        AlertState::Pending => None,
        AlertState::Inactive => {
            let is_recent = old.resolved_ms.is_none_or(|resolved_ms| time_ms - resolved_ms <= RESOLVED_RETENTION_MS);
            is_recent.then(|| old.clone())
        }
        AlertState::Firing => {
            let since_ms = old.keep_firing_since_ms.unwrap_or(time_ms);
            let (mut alert, mut hold_ms) = (old.clone(), holds.keep_firing_for_ms);
            if let Some(targets) = targets {
                let cause = targets.why_unscraped(old);
                // The stale markers of a failed scrape may be stored a moment before its `up`, so the first evaluation proves nothing.
                if cause.is_some() || since_ms == time_ms {
                    hold_ms = hold_ms.max(holds.keep_firing_unscraped_for_ms);
                }
                alert.annotations.remove(UNSCRAPED);
                alert.annotations.extend(cause.map(|cause| (UNSCRAPED, cause)));
            }
            if time_ms - since_ms < hold_ms {
                return Some(Alert { keep_firing_since_ms: Some(since_ms), ..alert });
            }
            Some(Alert { state: AlertState::Inactive, resolved_ms: Some(time_ms), ..alert })
        }
    }
}

/// Fires an alert that has been pending long enough. If a reload increased `for`, a firing alert becomes pending again.
fn advance(alert: &mut Alert, time_ms: i64, holds: HoldDurations) {
    let has_waited = time_ms - alert.active_ms >= holds.for_ms;
    match alert.state {
        AlertState::Pending if has_waited => {
            alert.state = AlertState::Firing;
            alert.fired_ms = Some(time_ms);
        }
        AlertState::Firing if !has_waited => {
            alert.state = AlertState::Pending;
            (alert.fired_ms, alert.sent_ms, alert.keep_firing_since_ms) = (None, None, None);
        }
        _ => {}
    }
}

fn has_transition(old: &[Alert], new: &[Alert]) -> bool {
    let facts = |alert: &Alert| (alert.state, alert.active_ms, alert.fired_ms, alert.keep_firing_since_ms, alert.resolved_ms);
    old.len() != new.len() || old.iter().zip(new).any(|(old, new)| facts(old) != facts(new) || old.labels != new.labels)
}

/// Samples for both series of every active alert, and stale markers for alerts that changed state or resolved.
fn samples(old: &[Alert], new: &[Alert], time_ms: i64) -> Vec<Sample> {
    let sample = |labels, value| Sample { labels, time_ms, value: SampleValue::Float(value) };
    let mut samples = Vec::with_capacity(2 * new.len());
    for alert in new.iter().filter(|alert| alert.is_active()) {
        samples.push(sample(state_series(alert, alert.state), 1.0));
        // Unix seconds are exact in a float.
        #[allow(clippy::cast_precision_loss)]
        samples.push(sample(for_series(alert), alert.active_ms.div_euclid(1000) as f64));
    }
    let mut ended = Vec::new();
    for alert in old.iter().filter(|alert| alert.is_active()) {
        let now = new.binary_search_by(|other| other.labels.cmp(&alert.labels)).ok().map(|at| new[at].state);
        if now != Some(alert.state) {
            ended.push(state_series(alert, alert.state));
        }
        if now.is_none_or(|state| state == AlertState::Inactive) {
            ended.push(for_series(alert));
        }
    }
    samples.extend(stale_markers(ended, time_ms));
    samples
}

pub(super) fn state_series(alert: &Alert, state: AlertState) -> Labels {
    alert.labels.with_all([Label::new(METRIC_NAME, STATE_SERIES), Label::new(STATE_LABEL, state.name())])
}

pub(super) fn for_series(alert: &Alert) -> Labels {
    alert.labels.with(METRIC_NAME, FOR_SERIES)
}

/// Whether to send the alert now: when it has changed, and again after the resend delay.
fn is_due(alert: &Alert, iteration: &Iteration<'_>) -> bool {
    let since_ms = match alert.sent_ms {
        _ if alert.state == AlertState::Pending => return false,
        None => return true,
        Some(sent_ms) if alert.resolved_ms.is_some_and(|resolved_ms| resolved_ms > sent_ms) => return true,
        Some(sent_ms) => iteration.time_ms - sent_ms,
    };
    since_ms > iteration.resend_delay_ms
}

fn send(alert: &mut Alert, iteration: &Iteration<'_>, link: &str) -> OutgoingAlert {
    alert.sent_ms = Some(iteration.time_ms);
    let mut labels = iteration.alert_labels.clone();
    labels.extend(alert.labels.pairs());
    let promise_ms = 4 * iteration.interval_ms.max(iteration.resend_delay_ms);
    OutgoingAlert {
        labels,
        annotations: alert.annotations.clone(),
        starts_ms: alert.fired_ms.unwrap_or(alert.active_ms),
        ends_ms: alert.resolved_ms.unwrap_or(iteration.time_ms + promise_ms),
        generator_url: link.to_owned(),
    }
}
