//! A notification: everything that a receiver's message is made of.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::template::{self, Context, Escaping, Record, RouteLabels, Templates, Time, Value};

use super::alert::Alert;
use super::config::integration::Settings;
use super::group::AlertGroupId;
use super::hash::{hex, sha256};
use super::labels::{LabelSet, notification_order, value};
use super::routing::{NOTIFY_LABEL, shown};
use super::told::Reason;

/// The alerts of one notification have this many [`Alert::bytes`] at most: about 60 000 usual ones.
const ALERTS_BYTES_MAX: usize = 32 << 20;
/// Rendering holds the alerts as data of templates, as text, and as the body of a request.
const COPIES: usize = 3;

/// Names one notification: its group, the integration within the receiver, and the key that every attempt carries.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NotificationId {
    pub group: AlertGroupId,
    /// Such as `webhook[0]`; `backup/webhook[0]` for one of the fallback receiver `backup`.
    pub integration: String,
    /// A receiver that gets the same key twice got the same notification twice.
    pub key: String,
}

/// One attempt to tell one integration about one group.
#[derive(Clone)]
pub struct Notification {
    pub id: NotificationId,
    pub receiver: String,
    pub settings: Settings,
    pub reason: Reason,
    pub group_key: String,
    pub group_labels: LabelSet,
    /// Templates over the group, as the routes give them.
    pub route_labels: LabelSet,
    /// In the order of [`super::labels::notification_order`].
    pub alerts: Vec<NotifiedAlert>,
    /// How many more alerts it is about, which are too large to be shown.
    pub left_out: usize,
    /// From 1.
    pub attempt: u32,
    /// Answers that come later than this are of no use.
    pub deadline_ms: i64,
    /// What earlier notifications of this group remembered.
    pub memory: BTreeMap<String, String>,
    /// For a fallback receiver: who did not get the notification, and why.
    pub fallback_reason: Option<String>,
    /// Why it has the default text in the place of the configured one.
    pub text_fault: Option<String>,
    pub world: World,
}

/// An alert as it was when the notification was decided.
#[derive(Clone, Debug, PartialEq)]
pub struct NotifiedAlert {
    /// Without the label that only names its receiver.
    pub alert: Arc<Alert>,
    /// See [`Alert::bytes`].
    pub bytes: usize,
    /// By which the manager knows it.
    pub fingerprint: u64,
    pub firing: bool,
}

/// What texts know beside the group.
#[derive(Clone)]
pub struct World {
    pub templates: Arc<Templates>,
    /// Without a slash at its end.
    pub external_url: Arc<str>,
    pub now_ms: i64,
}

/// The annotation that says how many alerts a text leaves out.
const LEFT_OUT: &str = "left_out";
/// The annotation with [`Notification::fallback_reason`]: of the first alert, and among the common ones.
pub const FALLBACK_REASON: &str = "fallback_reason";

impl Notification {
    /// The same with the default text, which names the fault of the configured one.
    pub fn with_default_text(&self, fault: String) -> Notification {
        let mut alerts = self.alerts.clone();
        // These get few alerts in the default text, and one that is new must be among them.
        if matches!(self.settings, Settings::Webhook(_) | Settings::IncidentIo(_)) {
            alerts.sort_by_key(|one| (!one.firing, std::cmp::Reverse(one.alert.starts_ms)));
        }
        Notification { alerts, text_fault: Some(fault), ..self.clone() }
    }

    /// The key that its requests carry. The default text has its own, for a service may remember what it answered to the other.
    pub fn key(&self) -> String {
        format!("{}{}", self.id.key, if self.text_fault.is_some() { "-default" } else { "" })
    }

    /// The same about so many of its alerts, at least one: firing ones first. The last of them says how many are missing.
    pub fn with_first_alerts(&self, count: usize) -> Notification {
        let mut alerts = self.alerts.clone();
        // Stable, so that both halves keep their order.
        alerts.sort_by_key(|alert| !alert.firing);
        alerts.truncate(count);
        let left_out = self.left_out + self.alerts.len() - alerts.len();
        note_left_out(&mut alerts, left_out);
        Notification { alerts, left_out, ..self.clone() }
    }

    /// Bytes of memory that making and sending its requests takes, about. Ask a budget for them before [`super::receivers::step`].
    pub fn rendering_bytes(&self) -> usize {
        COPIES * self.alerts.iter().map(|alert| alert.bytes).sum::<usize>()
    }

    pub fn is_firing(&self) -> bool {
        self.alerts.iter().any(|alert| alert.firing)
    }

    /// `firing` or `resolved`.
    pub fn status(&self) -> &'static str {
        if self.is_firing() { "firing" } else { "resolved" }
    }

    /// The SHA-256 of the group's key, by which services recognise an incident.
    pub fn incident(&self) -> String {
        hex(&sha256(self.group_key.as_bytes()))
    }

    /// Labels that all alerts have with the same value.
    pub fn common_labels(&self) -> LabelSet {
        common(self.alerts.iter().map(|alert| &alert.alert.labels))
    }

    pub fn common_annotations(&self) -> LabelSet {
        let mut annotations = common(self.alerts.iter().map(|alert| &alert.alert.annotations));
        annotations.extend(self.fallback_reason.clone().map(|reason| (FALLBACK_REASON.to_owned(), reason)));
        annotations
    }

    /// The receiver's name with the characters escaped that mean something in an expression, as templates and webhooks see it.
    pub fn escaped_receiver(&self) -> String {
        let escaped = |character: char| if r"\.+*?()|[]{}^$".contains(character) { vec!['\\', character] } else { vec![character] };
        self.receiver.chars().flat_map(escaped).collect()
    }

    /// What `.` means in its templates. `route_labels` are the rendered ones.
    pub fn data(&self, route_labels: &LabelSet) -> Value {
        let alerts: Vec<template::Alert> = self.alerts.iter().map(NotifiedAlert::for_template).collect();
        let record = Record::new()
            .with("Receiver", "receiver", self.escaped_receiver())
            .with("Status", "status", self.status())
            .with("Alerts", "alerts", alerts)
            .with("NotificationReason", "notification_reason", self.reason.text())
            .with("GroupLabels", "groupLabels", label_set(&self.group_labels))
            .with("CommonLabels", "commonLabels", label_set(&self.common_labels()))
            .with("CommonAnnotations", "commonAnnotations", label_set(&self.common_annotations()))
            .with("RouteLabels", "routeLabels", label_set(route_labels))
            .with("ExternalURL", "externalURL", self.world.external_url.clone());
        record.into()
    }

    /// The route's labels with their templates rendered; one may use another. A label that fails shows why in its place.
    pub fn rendered_route_labels(&self) -> LabelSet {
        if !self.route_labels.values().any(|text| text.contains("{{")) {
            return self.route_labels.clone();
        }
        let data = self.data(&self.route_labels);
        let context = Context { route_labels: RouteLabels::Templates, ..self.world.context() };
        let render = |(name, text): (&String, &String)| {
            let rendered = self.world.templates.expand(name, text, &data, &context);
            (name.clone(), rendered.unwrap_or_else(|error| format!("<error expanding template: {error}>")))
        };
        self.route_labels.iter().map(render).collect()
    }
}

impl World {
    fn context(&self) -> Context<'_> {
        Context::new(self.now_ms, &self.external_url)
    }

    pub fn expand(&self, name: &str, text: &str, data: &Value, escaping: Escaping) -> Result<String, String> {
        self.templates.expand(name, text, data, &Context { escaping, ..self.context() }).map_err(|error| error.to_string())
    }
}

/// The alerts of a notification in their order, and how many are left out. Each is given with its fingerprint, its bytes, and whether it
/// fires. If they are too large together, the largest are left out, resolved ones before those that fire.
pub(super) fn notified_alerts(mut alerts: Vec<(u64, &Arc<Alert>, usize, bool)>) -> (Vec<NotifiedAlert>, usize) {
    let count = alerts.len();
    let mut bytes: usize = alerts.iter().map(|(_, _, bytes, _)| bytes).sum();
    if bytes > ALERTS_BYTES_MAX {
        alerts.sort_by_key(|(_, _, bytes, firing)| (!firing, *bytes));
        while let Some((_, _, last_bytes, _)) = alerts.pop_if(|_| bytes > ALERTS_BYTES_MAX) {
            bytes -= last_bytes;
        }
    }
    alerts.sort_by_cached_key(|&(_, alert, _, _)| notification_order(&alert.labels));
    let notified = |(fingerprint, alert, bytes, firing): (u64, &Arc<Alert>, usize, bool)| {
        let alert = match alert.labels.contains_key(NOTIFY_LABEL) {
            true => Arc::new(Alert { labels: shown(&alert.labels), ..Alert::clone(alert) }),
            false => Arc::clone(alert),
        };
        NotifiedAlert { alert, bytes, fingerprint, firing }
    };
    let mut alerts: Vec<NotifiedAlert> = alerts.into_iter().map(notified).collect();
    let left_out = count - alerts.len();
    note_left_out(&mut alerts, left_out);
    (alerts, left_out)
}

fn note_left_out(alerts: &mut [NotifiedAlert], count: usize) {
    if let Some(last) = alerts.last_mut().filter(|_| count > 0) {
        let text = format!("{count} more alerts of this group are not shown here: the text would be too long");
        Arc::make_mut(&mut last.alert).annotations.insert(LEFT_OUT.to_owned(), text);
    }
}

impl NotifiedAlert {
    /// As clients know it: 16 hexadecimal digits.
    pub fn fingerprint_text(&self) -> String {
        format!("{:016x}", self.fingerprint)
    }

    pub fn status(&self) -> &'static str {
        if self.firing { "firing" } else { "resolved" }
    }

    fn for_template(&self) -> template::Alert {
        let alert = &self.alert;
        template::Alert {
            firing: self.firing,
            labels: label_set(&alert.labels),
            annotations: label_set(&alert.annotations),
            starts_at: Time::from_millis(alert.starts_ms),
            ends_at: if self.firing { Time::ZERO } else { Time::from_millis(alert.ends_ms) },
            generator_url: alert.generator_url.as_str().into(),
            fingerprint: self.fingerprint_text().into(),
        }
    }
}

fn label_set(labels: &LabelSet) -> template::LabelSet {
    template::LabelSet::new(labels.iter().map(|(name, value)| (name.as_str(), value.as_str())))
}

fn common<'a>(mut sets: impl Iterator<Item = &'a LabelSet>) -> LabelSet {
    let mut common = sets.next().cloned().unwrap_or_default();
    for set in sets {
        common.retain(|name, text| set.contains_key(name) && value(set, name) == text);
    }
    common
}
