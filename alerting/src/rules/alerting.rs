//! The lifecycle of alerts: pending, firing, resolved.

use std::collections::BTreeMap;

use model::labels::{Label, LabelSet, Labels, METRIC_NAME};
use model::sample::SampleValue;
use promql::value::Sample;

use super::group::Rule;
use super::state::{Alert, AlertState, RuleState};
use super::step::{Iteration, OutgoingAlert, Step, stale_markers};
use super::templates::templates;
use super::unscraped::{Targets, UNSCRAPED};
use crate::template::{Context, Record, Template, Value};

/// The label that holds an alert's name.
pub const ALERT_NAME: &str = "alertname";
/// An alert with this label goes to the receiver, webhook URL or email address that it names, bypassing the routing tree. A rule's own
/// labels can set it, but a series cannot. In an alert posted to the API it can only name a receiver. It is never displayed.
pub const NOTIFY_LABEL: &str = "__notify__";
/// The series with the state of every alert.
const STATE_SERIES: &str = "ALERTS";
/// The series that records when each alert became active, in Unix seconds.
const FOR_SERIES: &str = "ALERTS_FOR_STATE";
/// The label of [`STATE_SERIES`] with the state.
const STATE_LABEL: &str = "alertstate";
/// How long a resolved alert is resent, so that a lost message cannot leave it open.
const RESOLVED_RETENTION_MS: i64 = 15 * 60 * 1000;

/// Limit on the size of one rule's alerts: labels, annotations and links. A larger state could not be read back from the store.
const ALERTS_BYTES_MAX: usize = 64 << 20;
/// Overhead of an alert, and of each label or annotation.
const ALERT_BYTES: usize = 128;
const PAIR_BYTES: usize = 16;
/// The number of copies of an alert in memory: in the state, in its series, encoded, and in transit to the alert manager.
const ALERT_COPIES: usize = 4;
/// The memory of a label or annotation beside its text, in all copies together: it is two strings in a map.
const PAIR_MEMORY_BYTES: usize = 256;

/// Accounts for the size of one evaluation's alerts as they are created.
struct SizeBudget<'a> {
    iteration: &'a Iteration<'a>,
    /// The base size of every alert: it is sent with its rule's link and the external labels.
    alert_bytes: usize,
    bytes: usize,
}

impl<'a> SizeBudget<'a> {
    fn new(rule: &Rule, iteration: &'a Iteration<'a>) -> SizeBudget<'a> {
        let external: usize = iteration.alert_labels.iter().map(|(name, text)| pair_bytes(name, text)).sum();
        SizeBudget { iteration, alert_bytes: ALERT_BYTES + iteration.external_url.len() + rule.link.len() + external, bytes: 0 }
    }

    /// Adds `bytes`, among which are so many labels and annotations.
    fn add(&mut self, pairs: usize, bytes: usize) -> Result<(), String> {
        self.bytes += bytes;
        if self.bytes > ALERTS_BYTES_MAX {
            let advice = "let the expression give fewer series, or shorten labels and annotations";
            return Err(format!("the alerts of this rule have more than {} MiB; {advice}", ALERTS_BYTES_MAX >> 20));
        }
        self.iteration.take_memory(ALERT_COPIES * bytes + PAIR_MEMORY_BYTES * pairs)
    }

    /// One more alert with these labels.
    fn add_alert(&mut self, labels: &Labels) -> Result<(), String> {
        let pairs = labels.len() + self.iteration.alert_labels.len();
        self.add(pairs, self.alert_bytes + labels.iter().map(|label| pair_bytes(&label.name, &label.value)).sum::<usize>())
    }

    /// Accounts for an alert that is kept from the last evaluation.
    fn add_kept(&mut self, alert: &Alert) -> Result<(), String> {
        self.add_alert(&alert.labels)?;
        self.add(alert.annotations.len(), alert.annotations.iter().map(|(name, text)| pair_bytes(name, text)).sum())
    }
}

fn pair_bytes(name: &str, text: &str) -> usize {
    PAIR_BYTES + name.len() + text.len()
}

/// How long a rule waits before an alert fires, and before it resolves.
#[derive(Clone, Copy)]
pub(super) struct HoldDurations {
    pub for_ms: i64,
    pub keep_firing_for_ms: i64,
    pub keep_firing_unscraped_for_ms: i64,
}

/// The query's result for one label set.
struct Finding {
    value: f64,
    annotations: LabelSet,
}

pub(super) fn step(
    rule: &Rule,
    state: &RuleState,
    vector: Vec<Sample>,
    iteration: &Iteration<'_>,
    holds: HoldDurations,
) -> Result<Step, String> {
    let mut scale = SizeBudget::new(rule, iteration);
    let mut findings = findings(rule, vector, iteration, &mut scale)?;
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
            None if iteration.is_settling && old.is_active() => {
                scale.add_kept(old)?;
                kept.push(old.clone());
            }
            None => {
                let Some(alert) = without_condition(old, iteration.time_ms, holds, targets.as_ref()) else { continue };
                scale.add_kept(&alert)?;
                alerts.push(alert);
            }
        }
    }
    let active = alerts.iter().filter(|alert| alert.is_active()).count() + kept.len();
    let (total, remaining) = (active + findings.len(), iteration.limit.saturating_sub(active));
    // Prometheus drops all alerts of the rule here without a notification. Tern keeps the existing ones and adds no new ones beyond the
    // limit.
    let is_over = iteration.limit > 0 && total > iteration.limit;
    let error = is_over.then(|| format!("exceeded limit of {} with {total} alerts", iteration.limit));
    let taken = if is_over { remaining } else { findings.len() };
    let refused: Vec<Labels> = findings.keys().skip(taken).cloned().collect();
    let over = |alert: &&Alert| !alert.is_active() && refused.binary_search(&alert.labels).is_ok();
    for old in state.alerts.iter().filter(over) {
        scale.add_kept(old)?;
        alerts.push(old.clone());
    }
    alerts.extend(findings.into_iter().take(taken).map(|(labels, finding)| begun(labels, finding, iteration.time_ms)));
    alerts.iter_mut().for_each(|alert| advance(alert, iteration.time_ms, holds));
    alerts.append(&mut kept);
    alerts.sort_by(|left, right| left.labels.cmp(&right.labels));

    let samples = samples(&state.alerts, &alerts, iteration.query_time_ms());
    let transition = has_transition(&state.alerts, &alerts);
    let outgoing = outgoing(rule, &mut alerts, iteration);
    Ok(Step { state: RuleState { alerts, error, ..RuleState::default() }, has_failed: false, transition, samples, alerts: outgoing })
}

/// The alerts to send to the alert manager now.
pub(super) fn outgoing(rule: &Rule, alerts: &mut [Alert], iteration: &Iteration<'_>) -> Vec<OutgoingAlert> {
    let link = format!("{}{}", iteration.external_url, rule.link);
    alerts.iter_mut().filter(|alert| is_due(alert, iteration)).map(|alert| send(alert, iteration, &link)).collect()
}

/// The value and the expanded annotations of each series in the query's result, by the labels of its alert.
fn findings(
    rule: &Rule,
    vector: Vec<Sample>,
    iteration: &Iteration<'_>,
    scale: &mut SizeBudget<'_>,
) -> Result<BTreeMap<Labels, Finding>, String> {
    let context =
        Context { query: iteration.query, checkpoint: iteration.checkpoint, ..Context::new(iteration.time_ms, iteration.external_url) };
    let external_labels = Value::TextMap(Labels::keeping_empty(iteration.external_labels));
    let mut findings = BTreeMap::new();
    for sample in vector {
        scale.add_alert(&sample.labels)?;
        scale.add(1, pair_bytes(ALERT_NAME, &rule.definition.name))?;
        let value = match &sample.value {
            SampleValue::Float(value) => Value::Number(*value),
            SampleValue::Histogram(histogram) => histogram.to_string().into(),
        };
        let data = Record::new()
            .with("Labels", "Labels", Value::TextMap(sample.labels.clone()))
            .with("ExternalLabels", "ExternalLabels", external_labels.clone())
            .with("ExternalURL", "ExternalURL", iteration.external_url)
            .with("Value", "Value", value)
            .into();
        let mut expanded = |name: &str, template| {
            let text = expand(template, &data, &context);
            scale.add(1, pair_bytes(name, &text)).map(|()| text)
        };
        // Without `NOTIFY_LABEL`, or any client that writes a series could make the server call an address of its choice.
        let mut labels: Vec<Label> =
            sample.labels.iter().filter(|label| ![METRIC_NAME, NOTIFY_LABEL].contains(&&*label.name)).cloned().collect();
        for (name, template) in &rule.labels {
            labels.push(Label::new(name.clone(), expanded(name, template)?));
        }
        labels.push(Label::new(ALERT_NAME, rule.definition.name.as_str()));
        let annotations = rule.annotations.iter().map(|(name, template)| Ok((name.to_string(), expanded(name, template)?)));
        let annotations = annotations.collect::<Result<LabelSet, String>>()?;
        let finding = Finding { value: sample.value.float().unwrap_or_default(), annotations };
        if findings.insert(Labels::from_vec(labels), finding).is_some() {
            return Err("vector contains metrics with the same labelset after applying alert labels".to_owned());
        }
    }
    Ok(findings)
}

/// Renders a label or annotation. On failure the error becomes its value, so that the alert is not lost.
fn expand(template: &Template, data: &Value, context: &Context<'_>) -> String {
    templates().render(template, data, context).unwrap_or_else(|error| format!("<error expanding template: {error}>"))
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
