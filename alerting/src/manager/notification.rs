//! A notification: all the data from which a receiver's message is rendered.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, Weak};

use model::labels::{LabelSet, Labels};

use crate::rules::target_of;
use crate::template::{self, Context, Escaping, Record, RouteLabels, SharedBudget, Templates, Time, Value};

use super::alert::Alert;
use super::config::integration::Settings;
use super::group::AlertGroupId;
use super::hash::{fnv, sha256};
use super::labels::notification_order;
use super::notification_log::Reason;
use super::quota::Sender;
use super::routing::{NOTIFY_LABEL, shown};
use super::source::{AlertSource, Queued, take_turns};

/// Rendering holds three copies of the alerts: as template data, as text, and as the request body.
const COPIES: usize = 3;
/// Limit on the rendered route labels of one group.
const ROUTE_LABELS_BYTES_MAX: usize = 16 << 20;

/// A notification does not wait for those of a larger size, because any sender can make them, and they are slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Size {
    Small,
    Medium,
    Large,
}

impl Size {
    /// The most bytes of alerts that a medium notification has: over a thousand typical ones.
    const MEDIUM_BYTES_MAX: usize = 1 << 20;
    const SMALL_BYTES_MAX: usize = 32 << 10;

    /// By the bytes of each alert. It stops reading them once the answer is known.
    pub fn of(mut alerts: impl Iterator<Item = usize>) -> Size {
        match alerts.try_fold(0, |sum, bytes| Some(sum + bytes).filter(|sum| *sum <= Size::MEDIUM_BYTES_MAX)) {
            Some(..=Size::SMALL_BYTES_MAX) => Size::Small,
            Some(_) => Size::Medium,
            None => Size::Large,
        }
    }
}

/// The attempts that share a limit on their memory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SendQueue {
    pub sender: Sender,
    /// The receiver that has the integration, which may be a fallback receiver.
    pub receiver: String,
    pub integration: String,
    pub size: Size,
}

/// The memory of the attempts in flight. An attempt counts until the driver drops it.
#[derive(Default)]
pub(super) struct InFlight {
    /// The sum, and each attempt.
    by_queue: BTreeMap<SendQueue, (usize, Vec<Weak<usize>>)>,
    /// For each size, the bytes of attempts up to that size.
    by_receiver: BTreeMap<String, [usize; 3]>,
    total: [usize; 3],
}

impl InFlight {
    /// Forgets the attempts that were dropped.
    pub fn refresh(&mut self) {
        for (queue, (_, mut attempts)) in std::mem::take(self).by_queue {
            attempts.retain(|bytes| bytes.strong_count() > 0);
            if !attempts.is_empty() {
                let bytes = attempts.iter().filter_map(Weak::upgrade).map(|bytes| *bytes).sum();
                *self.count(queue, bytes) = attempts;
            }
        }
    }

    pub fn add(&mut self, queue: SendQueue, bytes: &Arc<usize>) {
        self.count(queue, **bytes).push(Arc::downgrade(bytes));
    }

    /// Adds to the sums, and returns the attempts of the queue.
    fn count(&mut self, queue: SendQueue, bytes: usize) -> &mut Vec<Weak<usize>> {
        for sums in [self.by_receiver.entry(queue.receiver.clone()).or_default(), &mut self.total] {
            sums[queue.size as usize..].iter_mut().for_each(|sum| *sum += bytes);
        }
        let (sum, attempts) = self.by_queue.entry(queue).or_default();
        *sum += bytes;
        attempts
    }

    /// So that a receiver that hangs cannot block others, a queue may use a quarter of the memory that other queues leave, and a receiver
    /// half of what other receivers leave (three quarters if the queue has nothing in flight). Larger attempts do not count against the
    /// receiver, and cannot take an eighth of `limit`.
    pub fn may_start(&self, queue: &SendQueue, limit: usize) -> bool {
        let size = queue.size as usize;
        let of_receiver = self.by_receiver.get(&queue.receiver).map_or(0, |sums| sums[size]);
        let free = limit.saturating_sub(self.total[Size::Large as usize]).max((limit / 8).saturating_sub(self.total[size]));
        match self.by_queue.get(queue) {
            // Dozens of receivers that hang can take all the memory between them.
            None => of_receiver < 3 * free || (of_receiver == 0 && queue.size == Size::Small),
            Some((of_queue, _)) => 3 * of_queue < free && of_receiver < free,
        }
    }
}

/// Identifies one notification: its group, the integration within the receiver, and the key that every attempt carries.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NotificationId {
    pub group: AlertGroupId,
    /// Such as `webhook[0]`; `backup/webhook[0]` for one of the fallback receiver `backup`.
    pub integration: String,
    /// The idempotency key: two deliveries with the same key are the same notification.
    pub key: String,
}

/// One attempt to notify one integration about one group.
#[derive(Clone)]
pub struct Notification {
    pub id: NotificationId,
    pub receiver: String,
    /// That of one of its alerts. Sources take turns at a receiver.
    pub source: AlertSource,
    pub settings: Settings,
    pub reason: Reason,
    pub group_key: String,
    pub group_labels: LabelSet,
    /// The route's labels, as unrendered templates.
    pub route_labels: LabelSet,
    /// In the order of [`super::labels::notification_order`].
    pub alerts: Vec<NotifiedAlert>,
    /// The number of further alerts that were omitted for size.
    pub left_out: usize,
    /// The attempt number, from 1.
    pub attempt: u32,
    /// The deadline for the response.
    pub deadline_ms: i64,
    /// Data saved by earlier notifications of this group.
    pub memory: BTreeMap<String, String>,
    /// For a fallback receiver: which receiver failed, and why.
    pub fallback_reason: Option<String>,
    /// Why the default text replaces the configured one.
    pub text_fault: Option<String>,
    pub world: TemplateContext,
    /// The memory that this attempt holds. The manager counts it until the last copy is dropped.
    pub held_bytes: Arc<usize>,
}

/// An alert as it was when the attempt began; `firing` is as it was when the notification was decided.
#[derive(Clone, Debug, PartialEq)]
pub struct NotifiedAlert {
    /// Without the label that only selects its receiver.
    pub alert: Arc<Alert>,
    /// See [`Alert::bytes`].
    pub bytes: usize,
    /// The fingerprint under which the manager stores it.
    pub fingerprint: u64,
    pub firing: bool,
    pub(super) sender: Sender,
}

/// The templates of the current configuration. A reload replaces them here, so that a waiting notification does not keep old ones in memory.
#[derive(Clone)]
pub struct CurrentTemplates(Arc<RwLock<Arc<Templates>>>);

impl CurrentTemplates {
    pub fn new(templates: Arc<Templates>) -> CurrentTemplates {
        CurrentTemplates(Arc::new(RwLock::new(templates)))
    }

    fn get(&self) -> Arc<Templates> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn replace(&self, templates: Arc<Templates>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = templates;
    }
}

/// The template context apart from the group.
#[derive(Clone)]
pub struct TemplateContext {
    pub templates: CurrentTemplates,
    /// Has no trailing slash.
    pub external_url: Arc<str>,
    pub now_ms: i64,
}

/// The annotation that reports how many alerts a message omits.
const LEFT_OUT: &str = "left_out";
/// The annotation with [`Notification::fallback_reason`]. It is set on the first alert and in the common annotations.
pub const FALLBACK_REASON: &str = "fallback_reason";

/// With the default text a webhook gets only alerts that fit into so many bytes, or else the smallest. The body repeats common labels, and
/// Express accepts 100 KB by default.
pub(super) const DEFAULT_TEXT_ALERTS_BYTES_MAX: usize = 32 << 10;

impl Notification {
    /// A copy that uses the default text, which reports the error of the configured one.
    pub fn with_default_text(&self, fault: String) -> Notification {
        let mut alerts = self.alerts.clone();
        // These receivers get only a few alerts with the default text, and the newest of each source must be among them.
        if matches!(self.settings, Settings::Webhook(_) | Settings::IncidentIo(_)) {
            alerts.sort_by_key(|one| std::cmp::Reverse(one.alert.starts_ms));
            alerts = in_turns(alerts.iter().collect()).into_iter().cloned().collect();
        }
        if matches!(self.settings, Settings::IncidentIo(_)) || matches!(&self.settings, Settings::Webhook(hook) if hook.payload.is_none()) {
            let mut room = DEFAULT_TEXT_ALERTS_BYTES_MAX;
            alerts.retain(|alert| room.checked_sub(alert.bytes).map(|left| room = left).is_some());
        }
        // The status of a message is that of its alerts.
        if !alerts.iter().any(|alert| alert.firing == self.is_firing()) {
            alerts.splice(..0, self.alerts.iter().min_by_key(|alert| (!alert.firing, alert.bytes)).cloned());
        }
        let left_out = self.left_out + self.alerts.len() - alerts.len();
        Notification { alerts, left_out, text_fault: Some(fault), ..self.clone() }
    }

    /// The idempotency key of its requests. The default text has its own key, because a service may cache its response to the original.
    pub fn key(&self) -> String {
        format!("{}{}", self.id.key, if self.text_fault.is_some() { "-default" } else { "" })
    }

    /// A copy with only `count` alerts, at least one, firing ones first. The last of them reports how many are omitted.
    pub fn with_first_alerts(&self, count: usize) -> Notification {
        let mut alerts = in_turns(self.alerts.iter().collect());
        alerts.truncate(count);
        alerts.sort_by_cached_key(|&one| (!one.firing, notification_order(&one.alert.labels)));
        let mut alerts = Vec::from_iter(alerts.into_iter().cloned());
        let left_out = self.left_out + self.alerts.len() - alerts.len();
        annotate_truncated(&mut alerts, left_out);
        Notification { alerts, left_out, ..self.clone() }
    }

    /// The approximate memory for the copies of its alerts in a rendering. For its texts, see [`super::receivers::bounded_step`].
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
        model::hex::encode(&sha256(self.group_key.as_bytes()))
    }

    /// Labels that all alerts have with the same value.
    pub fn common_labels(&self) -> LabelSet {
        common(self.alerts.iter().map(|alert| &alert.alert.labels))
    }

    pub fn common_annotations(&self) -> LabelSet {
        let mut annotations = common(self.alerts.iter().map(|alert| &alert.alert.annotations));
        annotations.extend(self.fallback_reason.clone().map(|reason| (FALLBACK_REASON, reason)));
        annotations
    }

    /// The receiver's name with regular expression metacharacters escaped, as templates and webhooks see it.
    pub fn escaped_receiver(&self) -> String {
        let escaped = |character: char| if r"\.+*?()|[]{}^$".contains(character) { vec!['\\', character] } else { vec![character] };
        self.receiver.chars().flat_map(escaped).collect()
    }

    /// What `.` means in its templates. `route_labels` are the rendered ones.
    pub fn data(&self, route_labels: &LabelSet) -> Value {
        let alerts: Vec<template::TemplateAlert> = self.alerts.iter().map(NotifiedAlert::for_template).collect();
        let record = Record::new()
            .with("Receiver", "receiver", self.escaped_receiver())
            .with("Status", "status", self.status())
            .with("Alerts", "alerts", alerts)
            .with("NotificationReason", "notification_reason", self.reason.text())
            .with("GroupLabels", "groupLabels", Labels::keeping_empty(&self.group_labels))
            .with("CommonLabels", "commonLabels", Labels::keeping_empty(&self.common_labels()))
            .with("CommonAnnotations", "commonAnnotations", Labels::keeping_empty(&self.common_annotations()))
            .with("RouteLabels", "routeLabels", Labels::keeping_empty(route_labels))
            .with("ExternalURL", "externalURL", self.world.external_url.clone());
        record.into()
    }

    /// The route's labels with their templates rendered; one may use another. A label that fails to render gets the error as its value.
    pub fn rendered_route_labels(&self, budget: &SharedBudget) -> LabelSet {
        if !self.route_labels.values().any(|text| text.contains("{{")) {
            return self.route_labels.clone();
        }
        let data = self.data(&self.route_labels);
        let context = Context { route_labels: RouteLabels::Templates, ..self.world.context() };
        let mut bytes = 0;
        let render = |(name, text): (&str, &str)| {
            let rendered = match bytes < ROUTE_LABELS_BYTES_MAX {
                true => self.world.templates.get().expand_within(budget, name, text, &data, &context).map_err(|error| error.to_string()),
                false => Err(format!("the route's labels have more than {} MiB; shorten them", ROUTE_LABELS_BYTES_MAX >> 20)),
            };
            bytes += rendered.as_ref().map_or_else(String::len, String::len);
            (name.to_owned(), rendered.unwrap_or_else(|error| format!("<error expanding template: {error}>")))
        };
        self.route_labels.iter().map(render).collect()
    }
}

impl TemplateContext {
    fn context(&self) -> Context<'_> {
        Context::new(self.now_ms, &self.external_url)
    }

    pub fn expand(&self, budget: &SharedBudget, name: &str, text: &str, data: &Value, escaping: Escaping) -> Result<String, String> {
        self.templates
            .get()
            .expand_within(budget, name, text, data, &Context { escaping, ..self.context() })
            .map_err(|error| error.to_string())
    }
}

/// Sorts the alerts of a notification, and returns them with the number omitted. Beyond `bytes_max` together, the largest of the sources
/// that have most are omitted, resolved ones before firing ones.
pub(super) fn notified_alerts(all: &[NotifiedAlert], bytes_max: usize) -> (Vec<NotifiedAlert>, usize) {
    let mut alerts = Vec::from_iter(all);
    if alerts.iter().map(|alert| alert.bytes).sum::<usize>() > bytes_max {
        alerts.sort_by_key(|alert| alert.bytes);
        let mut room = bytes_max;
        alerts = in_turns(alerts);
        alerts.retain(|alert| room.checked_sub(alert.bytes).map(|left| room = left).is_some());
    }
    alerts.sort_by_cached_key(|&one| notification_order(&one.alert.labels));
    let mut alerts = Vec::from_iter(alerts.into_iter().cloned());
    for one in alerts.iter_mut().filter(|one| one.alert.labels.contains(NOTIFY_LABEL)) {
        one.alert = Arc::new(Alert { labels: shown(&one.alert.labels), ..Alert::clone(&one.alert) });
    }
    let left_out = all.len() - alerts.len();
    annotate_truncated(&mut alerts, left_out);
    (alerts, left_out)
}

/// The order in which alerts get room in a message: firing ones first, and their sources in turns, by bytes. Each job counts as an
/// alert name of its own, so that a target gains nothing by inventing instances.
fn in_turns<'a>(alerts: Vec<&'a NotifiedAlert>) -> Vec<&'a NotifiedAlert> {
    let queued = |work: &'a NotifiedAlert| {
        let (name, (job, instance)) = (work.alert.labels.get("alertname"), target_of(|name| work.alert.labels.get(name)));
        let source = AlertSource::new(work.sender, fnv([name, job].map(str::as_bytes)), fnv([instance.as_bytes()]));
        Queued { route: None, source, work }
    };
    let mut queued = Vec::from_iter(alerts.into_iter().map(queued));
    take_turns(&mut queued, |alert| alert.bytes);
    queued.sort_by_key(|item| !item.work.firing);
    queued.into_iter().map(|item| item.work).collect()
}

fn annotate_truncated(alerts: &mut [NotifiedAlert], count: usize) {
    if let Some(last) = alerts.last_mut().filter(|_| count > 0) {
        let text = format!("{count} more alerts of this group are not shown here: the text would be too long");
        Arc::make_mut(&mut last.alert).annotations.put(LEFT_OUT, text);
    }
}

impl NotifiedAlert {
    /// The fingerprint as the API shows it: 16 hexadecimal digits.
    pub fn fingerprint_text(&self) -> String {
        format!("{:016x}", self.fingerprint)
    }

    pub fn status(&self) -> &'static str {
        if self.firing { "firing" } else { "resolved" }
    }

    fn for_template(&self) -> template::TemplateAlert {
        let alert = &self.alert;
        template::TemplateAlert {
            firing: self.firing,
            labels: Labels::keeping_empty(&alert.labels),
            annotations: Labels::keeping_empty(&alert.annotations),
            starts_at: Time::from_millis(alert.starts_ms),
            ends_at: if self.firing { Time::ZERO } else { Time::from_millis(alert.ends_ms) },
            generator_url: alert.generator_url.as_str().into(),
            fingerprint: self.fingerprint_text().into(),
        }
    }
}

fn common<'a>(mut sets: impl Iterator<Item = &'a LabelSet>) -> LabelSet {
    let mut common = sets.next().cloned().unwrap_or_default();
    for set in sets {
        common.retain(|name, text| set.find(name) == Some(text));
    }
    common
}
