//! Webhooks, and incident.io, which accepts the same body.

use model::time_text::rfc3339;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::manager::config::services::{IncidentIo, Webhook};
use crate::manager::config::url::Url;
use crate::manager::flush::Outcome;
use crate::manager::notification::{Notification, NotifiedAlert};

use super::exchange::{ReceiverResponse, Request, Step, done, refused};
use super::texts::Texts;

/// The size limit of incident.io.
const INCIDENTIO_BYTES_MAX: usize = 512 << 10;

pub fn step(webhook: &Webhook, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(answer) = answers.first() {
        return answer.success(&[]).map(|_| done());
    }
    let template = texts.secret(&webhook.url.0, &webhook.url_file)?;
    let (url, is_url_templated) = (texts.text(&template)?, template.contains("{{"));
    if url.is_empty() {
        return Err(refused("webhook URL is empty after templating"));
    }
    let url = Url::new(url.trim()).map_err(|cause| refused(format!("webhook URL: {cause}")))?;
    let request = match &webhook.payload {
        Some(payload) => Request::json("POST", url.as_str(), &texts.of(&visible(texts.notification, webhook.max_alerts)).value(payload)?),
        None => post(url.as_str(), message(texts, "4", webhook.max_alerts, usize::MAX)),
    };
    Ok(Step::Request(Request { is_url_templated, ..request }.with_timeout(webhook.timeout.0)))
}

pub fn step_incidentio(incidentio: &IncidentIo, texts: &Texts, answers: &[ReceiverResponse]) -> Result<Step, Outcome> {
    if let Some(answer) = answers.first() {
        return answer.success(&[429]).map(|_| done());
    }
    let url = texts.secret(incidentio.url.as_ref().map_or("", Url::as_str), &incidentio.url_file)?;
    let mut body = message(texts, "1", incidentio.max_alerts, usize::MAX);
    if body.len() > INCIDENTIO_BYTES_MAX {
        // One alert suffices to open the incident.
        body = message(texts, "1", incidentio.max_alerts, 1);
    }
    let mut request = post(&url, body).with_timeout(incidentio.timeout.0);
    let token = texts.secret(&incidentio.alert_source_token.0, &incidentio.alert_source_token_file)?;
    if !token.is_empty() {
        request = request.with_header("Authorization", format!("Bearer {token}"));
    }
    Ok(Step::Request(request))
}

fn post(url: &str, body: Vec<u8>) -> Request {
    Request { body, ..Request::json("POST", url, &Value::Null) }
}

/// A body whose alerts are serialized one at a time: a JSON tree of all of them would take ten times their size.
#[derive(Serialize)]
struct Message<'a> {
    #[serde(serialize_with = "alerts")]
    alerts: &'a [NotifiedAlert],
    #[serde(flatten)]
    rest: Value,
}

fn alerts<S: Serializer>(alerts: &&[NotifiedAlert], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(alerts.iter().map(alert))
}

/// A copy with at most `max_alerts` alerts, unless that is 0.
pub fn visible(notification: &Notification, max_alerts: usize) -> Notification {
    let mut visible = notification.clone();
    visible.alerts.truncate(if max_alerts == 0 { usize::MAX } else { max_alerts });
    visible
}

/// The body of Alertmanager's webhook, with at most `max_alerts` alerts unless that is 0. Only `listed_max` of them are listed; the status
/// and the common labels are of all.
fn message(texts: &Texts, version: &str, max_alerts: usize, listed_max: usize) -> Vec<u8> {
    let notification = texts.notification;
    let visible = visible(notification, max_alerts);
    let listed = visible.alerts.len().min(listed_max);
    let truncated = notification.left_out + notification.alerts.len() - listed;
    let rest = json!({
        "receiver": notification.escaped_receiver(),
        "status": visible.status(),
        "notification_reason": notification.reason.text(),
        "groupLabels": notification.group_labels,
        "commonLabels": visible.common_labels(),
        "commonAnnotations": visible.common_annotations(),
        "routeLabels": texts.route_labels,
        "externalURL": notification.world.external_url.as_ref(),
        "version": version,
        "groupKey": notification.group_key,
        "truncatedAlerts": truncated,
    });
    // Invariant: maps with text as keys can always be written as JSON.
    serde_json::to_vec(&Message { alerts: &visible.alerts[..listed], rest }).unwrap_or_default()
}

fn alert(notified: &NotifiedAlert) -> Value {
    let alert = &notified.alert;
    json!({
        "status": notified.status(),
        "labels": alert.labels,
        "annotations": alert.annotations,
        "startsAt": rfc3339(alert.starts_ms),
        // While it fires: Go's zero time.
        "endsAt": if notified.firing { "0001-01-01T00:00:00Z".to_owned() } else { rfc3339(alert.ends_ms) },
        "generatorURL": alert.generator_url,
        "fingerprint": notified.fingerprint_text(),
    })
}
