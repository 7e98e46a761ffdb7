//! `/alerts` and `/alerts/groups`.

use std::collections::{BTreeMap, BTreeSet};

use model::labels::LabelSet;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use crate::manager::alert::PostedAlert;
use crate::manager::config::integration::Settings;
use crate::manager::documents::AlertRecord;
use crate::manager::intake::Batch;
use crate::manager::labels::{label_set_order, notification_order};
use crate::manager::matcher::all_match_within;
use crate::manager::notification::{CurrentTemplates, Notification, NotificationId, TemplateContext, notified_alerts};
use crate::manager::notification_log::Reason;
use crate::manager::quota::{MemoryLimits, Sender};
use crate::manager::routing::{NOTIFY_LABEL, Node};
use crate::manager::silence::SilenceSet;
use crate::manager::snapshot::Snapshot;
use crate::manager::state::Manager;
use crate::template::SharedBudget;

use super::reply::{Parameters, Reply, filter_work};
use super::schema::{Elements, Object, parse, time_text};

/// Limit on the silences and inhibiting alerts listed per alert. Thousands of them may mute each of thousands of alerts.
const MUTING_MAX: usize = 20;

/// A snapshot at the time of a call.
struct Listing<'a> {
    snapshot: &'a Snapshot,
    active: SilenceSet,
    now_ms: i64,
    /// For each node of the routing tree, whether its receiver matches the request.
    wanted_nodes: Vec<bool>,
}

/// An alert as it is listed.
#[derive(Clone, Copy)]
struct GettableAlert<'a> {
    listing: &'a Listing<'a>,
    fingerprint: u64,
    record: &'a AlertRecord,
    /// The time intervals that mute the group in which it is listed.
    muted_by: &'a [String],
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status<'a> {
    inhibited_by: BTreeSet<String>,
    muted_by: &'a [String],
    silenced_by: BTreeSet<&'a str>,
    state: &'static str,
}

#[derive(Serialize)]
struct Receiver<'a> {
    name: &'a str,
}

/// A group as it is listed. Its route's labels are rendered while it is written, so that the limit on the reply applies to them.
struct GettableGroup<'a> {
    listing: &'a Listing<'a>,
    node: &'a Node,
    labels: Pairs<'a>,
    alerts: Vec<GettableAlert<'a>>,
    budget: &'a SharedBudget,
}

impl Serialize for GettableGroup<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("alerts", &self.alerts)?;
        map.serialize_entry("labels", &self.labels)?;
        map.serialize_entry("receiver", &Receiver { name: &self.node.receiver })?;
        map.serialize_entry("routeLabels", &route_labels(self.listing, self.node, &self.labels, &self.alerts, self.budget))?;
        map.end()
    }
}

/// Labels in the order of their names.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Pairs<'a>(Vec<(&'a str, &'a str)>);

impl Serialize for Pairs<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().copied())
    }
}

impl<'a> Listing<'a> {
    fn new(snapshot: &'a Snapshot, parameters: &Parameters, now_ms: i64) -> Result<Self, Reply> {
        // An invalid filter is reported before an invalid receiver.
        parameters.filter()?;
        let receivers = parameters.receivers(&snapshot.setup.config.receivers)?.into_iter();
        let receivers: BTreeSet<&String> = receivers.map(|receiver| &receiver.name).collect();
        let wanted_nodes = snapshot.tree.nodes().iter().map(|node| receivers.contains(&node.receiver)).collect();
        Ok(Listing { snapshot, active: snapshot.silences.active(now_ms), now_ms, wanted_nodes })
    }

    /// The firing alerts that match the request, sorted by fingerprint.
    fn alerts(&self, parameters: &Parameters) -> Result<Vec<GettableAlert<'_>>, Reply> {
        let [active, silenced, inhibited] = ["active", "silenced", "inhibited"].map(|name| parameters.flag(name));
        let (matchers, mut work, mut found) = (parameters.filter()?, filter_work(), Vec::new());
        for (fingerprint, record) in self.snapshot.alerts.iter().filter(|(_, record)| !record.alert.is_resolved(self.now_ms)) {
            let is_silenced = self.snapshot.silenced_by(record, &self.active).next().is_some();
            let is_inhibited = self.snapshot.is_inhibited(record, self.now_ms);
            let wanted = (active || is_silenced || is_inhibited) && (silenced || !is_silenced) && (inhibited || !is_inhibited);
            // An alert that has no route yet because of the memory limit is always listed.
            let is_routed = record.routes.is_empty() || record.routes.iter().any(|node| self.wanted_nodes[*node]);
            if wanted && is_routed && all_match_within(matchers, &record.alert.labels, &mut work)? {
                found.push(GettableAlert { listing: self, fingerprint: *fingerprint, record, muted_by: &[] });
            }
        }
        Ok(found)
    }
}

impl GettableAlert<'_> {
    fn status(&self) -> Status<'_> {
        let Listing { snapshot, active, now_ms, .. } = self.listing;
        let sources = snapshot.inhibition.inhibited_by(&self.record.roles, *now_ms).take(MUTING_MAX);
        let inhibited_by: BTreeSet<_> = sources.map(|fingerprint| format!("{fingerprint:016x}")).collect();
        let silenced_by: BTreeSet<_> = snapshot.silenced_by(self.record, active).take(MUTING_MAX).map(|silence| &*silence.id).collect();
        let is_muted = !(silenced_by.is_empty() && inhibited_by.is_empty() && self.muted_by.is_empty());
        let state = match (is_muted, &self.record.silences) {
            (true, _) => "suppressed",
            (false, Some(_)) => "active",
            (false, None) => "unprocessed",
        };
        Status { inhibited_by, muted_by: self.muted_by, silenced_by, state }
    }
}

impl Serialize for GettableAlert<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (alert, nodes) = (&self.record.alert, self.listing.snapshot.tree.nodes());
        let receivers: Vec<_> = self.record.routes.iter().map(|node| Receiver { name: &nodes[*node].receiver }).collect();
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("annotations", &alert.annotations)?;
        map.serialize_entry("endsAt", &time_text(alert.ends_ms))?;
        map.serialize_entry("fingerprint", &format_args!("{:016x}", self.fingerprint))?;
        map.serialize_entry("generatorURL", &alert.generator_url)?;
        map.serialize_entry("labels", &Pairs(alert.labels.iter().filter(|(name, _)| *name != NOTIFY_LABEL).collect()))?;
        map.serialize_entry("receivers", &receivers)?;
        map.serialize_entry("startsAt", &time_text(alert.starts_ms))?;
        map.serialize_entry("status", &self.status())?;
        map.serialize_entry("updatedAt", &time_text(alert.updated_ms))?;
        map.end()
    }
}

/// `GET /alerts`: all firing alerts, sorted by fingerprint.
pub fn list(snapshot: &Snapshot, parameters: &Parameters, now_ms: i64) -> Result<Reply, Reply> {
    let listing = Listing::new(snapshot, parameters, now_ms)?;
    Ok(parameters.list(&listing.alerts(parameters)?))
}

/// `GET /alerts/groups`: one element per group and receiver, sorted by labels. A firing alert is in the group of each of its routes.
pub fn groups(snapshot: &Snapshot, parameters: &Parameters, now_ms: i64) -> Result<Reply, Reply> {
    let (listing, with_muted, nodes) = (Listing::new(snapshot, parameters, now_ms)?, parameters.flag("muted"), snapshot.tree.nodes());
    let muted_by: Vec<Vec<String>> = (0..nodes.len()).map(|node| snapshot.muted_by(node, now_ms)).collect();
    let is_wanted = |index: &usize| listing.wanted_nodes[*index] && (with_muted || muted_by[*index].is_empty());
    let mut groups: BTreeMap<_, Vec<GettableAlert>> = BTreeMap::new();
    for alert in listing.alerts(parameters)? {
        let record = alert.record;
        for index in record.routes.iter().copied().filter(is_wanted) {
            let node = &nodes[index];
            let labels = Pairs(record.group_pairs(node).collect());
            let order = (label_set_order(labels.0.iter().copied()), labels, (&node.receiver, &node.key, node.ordinal), index);
            groups.entry(order).or_default().push(GettableAlert { muted_by: &muted_by[index], ..alert });
        }
    }
    let budget = SharedBudget::for_groups(groups.len());
    let mut found = Vec::new();
    for ((_, labels, _, index), mut alerts) in groups {
        alerts.sort_by_cached_key(|&GettableAlert { record, .. }| notification_order(&record.alert.labels));
        found.push(GettableGroup { listing: &listing, node: &nodes[index], labels, alerts, budget: &budget });
    }
    Ok(parameters.list(&found))
}

/// The labels of the group's route, rendered as a notification would have them.
fn route_labels(listing: &Listing, node: &Node, labels: &Pairs, alerts: &[GettableAlert], budget: &SharedBudget) -> LabelSet {
    if !node.labels.values().any(|text| text.contains("{{")) {
        return node.labels.clone();
    }
    for text in node.labels.values() {
        // Charged per group, because each parses the templates again. Once the budget is used up, a label's value is that error.
        budget.hold_text(text).ok();
    }
    let (setup, now_ms) = (&listing.snapshot.setup, listing.now_ms);
    let group_labels = labels.0.iter().copied().collect();
    let alerts = alerts.iter().map(|shown| shown.record.notified(shown.fingerprint, true));
    let (alerts, left_out) = notified_alerts(&Vec::from_iter(alerts), MemoryLimits::LARGEST.notification());
    let notification = Notification {
        held_bytes: Default::default(),
        id: NotificationId { group: String::new(), integration: String::new(), key: String::new() },
        receiver: node.receiver.clone(),
        source: Default::default(),
        settings: Settings::Webhook(Box::default()),
        reason: Reason::FirstNotification,
        group_key: node.group_key(&group_labels),
        group_labels,
        route_labels: node.labels.clone(),
        alerts,
        left_out,
        attempt: 0,
        deadline_ms: now_ms,
        memory: Default::default(),
        fallback_reason: None,
        text_fault: None,
        world: TemplateContext {
            templates: CurrentTemplates::new(setup.templates.clone()),
            external_url: setup.external_url.clone(),
            now_ms,
        },
    };
    notification.rendered_route_labels(budget)
}

/// The body of `POST /alerts`. Parsed alerts take up to forty times their text, so they are only checked here, and each is parsed again
/// when the manager takes it.
pub fn read(body: &[u8], sender: Sender) -> Result<Batch, Reply> {
    let mut elements = Elements::of("alerts", body)?;
    let (mut checked, mut count) = (elements.clone(), 0);
    while let Some(text) = checked.next_text() {
        read_one(count, text)?;
        count += 1;
    }
    let alert = move |index| elements.next_text().and_then(|text| Some((read_one(index, text).ok()?, text.len()))).unwrap_or_default();
    Ok(Batch::of_texts(sender, (0..count).map(alert)))
}

fn read_one(index: usize, text: &str) -> Result<PostedAlert, Reply> {
    let element = parse("alerts", text.as_bytes())?;
    let alert = Object::new("alerts", format!("{index}."), &element)?;
    let mut labels = alert.required_texts("labels")?;
    // Only a rule may bypass the routing tree.
    labels.remove(NOTIFY_LABEL);
    Ok(PostedAlert {
        labels,
        annotations: alert.texts("annotations")?.unwrap_or_default(),
        starts_ms: alert.time("startsAt")?,
        ends_ms: alert.time("endsAt")?,
        generator_url: alert.link("generatorURL")?.to_owned(),
        evaluated_ms: None,
    })
}

/// Processes one part of `POST /alerts`; the last part returns the reply. Valid alerts are accepted even if others are rejected.
pub fn post(manager: &mut Manager, batch: &mut Batch, now_ms: i64) -> Option<Reply> {
    manager.take_part(batch, now_ms);
    let errors = batch.is_done().then(|| batch.errors())?;
    Some(if errors.is_empty() { Reply::empty(200) } else { Reply::refusal(400, errors.join("\n")) })
}
