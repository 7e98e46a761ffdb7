//! The manager's state as keyed documents for a replicated store. Only changed documents are written; only a group can exceed 1 MiB.
//!
//! `alert/FINGERPRINT`, `silence/ID`, `group/ID`, `group-update/ID/NUMBER` and `clock`.

mod group_log;

use std::collections::BTreeMap;
use std::sync::Arc;

use model::json::json_bytes;
use model::labels::LabelSet;
use serde::{Deserialize, Serialize};

pub(super) use self::group_log::{GroupLog, write_group};

use super::alert::Alert;
use super::config::{Config, Receiver};
use super::group::{AlertGroupId, Group, RouteName};
use super::inhibition::Role;
use super::labels::pairs_bytes;
use super::matcher::UNUSABLE;
use super::notification::NotifiedAlert;
use super::quota::{Claim, Sender};
use super::routing::Node;
use super::silence::{Silence, SilenceSet};
use crate::rules::target_of;

/// The key prefix of silences.
pub const SILENCES: &str = "silence/";
/// The key prefix of group updates.
pub const GROUP_UPDATES: &str = "group-update/";
/// Approximate bytes that an alert adds to each of its groups, apart from the group's labels.
const MEMBER_BYTES: usize = 128;
/// Approximate bytes that an alert adds per integration after the first: in the log entry, the pending notification, and updates of both.
const MEMBER_ENTRY_BYTES: usize = 48;
/// Approximate fixed bytes of a group, and of each integration's entry in it.
const GROUP_BYTES: usize = 320;
/// Approximate bytes of an alert's role in an inhibition rule.
pub(super) const ROLE_BYTES: usize = 64;
/// So much of its set of silences is free, so that a few silences for a storm that has filled the quota evict nothing.
pub(super) const FREE_SILENCES_BYTES: usize = 4 * SilenceSet::WORD_BYTES;
/// An alert is charged at least a byte for so many steps of routing it. A new leader routes all alerts at once, and a full
/// quota then adds about five seconds.
pub(super) const ROUTING_STEPS_PER_BYTE: u64 = 16;

/// The key of a changed document. Sorted in write order: alerts come before the groups that notify about them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Alert(u64),
    Silence(String),
    Group(AlertGroupId),
    /// The last time at which a leader was active.
    Clock,
}

/// A document that the store has to write, or to remove when there is no value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: String,
    pub value: Option<Vec<u8>>,
}

/// An alert with its bookkeeping: sender, size, routes, inhibition roles and matching silences.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct AlertRecord {
    #[serde(flatten)]
    pub alert: Arc<Alert>,
    /// When an update last made it fire or resolve.
    pub changed_ms: i64,
    /// The groups that have already notified its resolution.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<AlertGroupId>,
    /// The sender of its last update.
    #[serde(default)]
    pub sender: Sender,
    /// How many alerts this leader had added when it added this one, including it; 0 if it was loaded.
    #[serde(skip)]
    pub arrival: u64,
    /// The end time that is in the store.
    #[serde(skip)]
    pub stored_ends_ms: i64,
    /// [`Alert::bytes`], and the bytes that it adds to its groups.
    #[serde(skip)]
    pub bytes: usize,
    #[serde(skip)]
    pub member_bytes: usize,
    /// The groups whose [`group_bytes`] are charged to this alert. Invariant: each group is charged to exactly one of its alerts.
    #[serde(skip)]
    pub charged_groups: Vec<(AlertGroupId, usize)>,
    /// The nodes of the routing tree that it matches. After a reload, only as many as fit into the memory limit.
    #[serde(skip)]
    pub routes: Vec<usize>,
    /// Its group did not fit into the memory limit after a reload, so it is in its route's group without labels.
    #[serde(skip)]
    pub is_ungrouped: bool,
    #[serde(skip)]
    pub roles: Vec<Role>,
    /// What it takes to find its routes and roles, beyond what an alert without labels takes.
    #[serde(skip)]
    pub routing_steps: u64,
    /// The silences that match it; `None` until a new leader has found them.
    #[serde(skip)]
    pub silences: Option<SilenceSet>,
}

impl AlertRecord {
    pub fn notified(&self, fingerprint: u64, firing: bool) -> NotifiedAlert {
        NotifiedAlert { alert: Arc::clone(&self.alert), bytes: self.bytes, fingerprint, firing, sender: self.sender }
    }

    pub fn new(alert: Alert, sender: Sender, now_ms: i64) -> AlertRecord {
        let (bytes, stored_ends_ms, alert) = (alert.bytes(), alert.ends_ms, Arc::new(alert));
        let (left, charged_groups, routes, roles) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let (changed_ms, member_bytes, is_ungrouped, silences) = (now_ms, 0, false, None);
        AlertRecord {
            alert,
            changed_ms,
            left,
            sender,
            arrival: 0,
            stored_ends_ms,
            bytes,
            member_bytes,
            charged_groups,
            routes,
            is_ungrouped,
            roles,
            routing_steps: 0,
            silences,
        }
    }

    /// The labels of its group at a node, in the order of the names.
    pub fn group_pairs<'a>(&'a self, node: &'a Node) -> impl Iterator<Item = (&'a str, &'a str)> {
        node.group_pairs(&self.alert.labels).filter(move |_| !self.is_ungrouped)
    }

    pub fn group_labels(&self, node: &Node) -> LabelSet {
        self.group_pairs(node).collect()
    }

    pub fn claim(&self) -> Claim {
        let paid_bytes: usize = self.charged_groups.iter().map(|(_, bytes)| *bytes).sum();
        let (alert, bytes) = (&self.alert, self.bytes + self.member_bytes + paid_bytes + ROLE_BYTES * self.roles.len());
        let bytes = bytes + self.silences.as_ref().map_or(0, SilenceSet::bytes).saturating_sub(FREE_SILENCES_BYTES);
        let bytes = bytes.max((self.routing_steps / ROUTING_STEPS_PER_BYTE) as usize);
        let (job, instance) = target_of(|name| alert.labels.get(name));
        Claim::new(self.sender, alert.labels.get("alertname"), bytes, alert.updated_ms, alert.ends_ms)
            .of_target(job, instance)
            .starting_at(alert.starts_ms)
    }
}

/// The bytes that an alert adds to a group.
pub(super) fn member_bytes(config: &Config, route: &RouteName, labels: &LabelSet) -> usize {
    let count: usize = config.fallback_chain(&route.receiver).map(entries).sum();
    MEMBER_BYTES + MEMBER_ENTRY_BYTES * count.saturating_sub(1) + pairs_bytes(labels.iter())
}

/// The bytes of a group's document, apart from its labels and alerts.
pub(super) fn group_bytes(config: &Config, route: &RouteName) -> usize {
    let log_bytes: usize =
        config.fallback_chain(&route.receiver).map(|receiver| entries(receiver) * (GROUP_BYTES + receiver.name.len())).sum();
    GROUP_BYTES + json_bytes(&route.key) + route.receiver.len() + log_bytes
}

/// The number of entries that a receiver has in a group's notification log. With a fallback receiver each counts twice, because it may also
/// store an error.
fn entries(receiver: &Receiver) -> usize {
    receiver.integrations.len() * (1 + usize::from(receiver.fallback_receiver.is_some()))
}

/// The document of an alert, or its removal.
pub(super) fn alert_change(fingerprint: u64, record: Option<&AlertRecord>) -> Change {
    // Invariant: maps with text as keys can always be written as JSON.
    Change { key: format!("alert/{fingerprint:016x}"), value: record.and_then(|record| serde_json::to_vec(record).ok()) }
}

/// Documents that were read.
#[derive(Default)]
pub(super) struct Loaded {
    pub alerts: BTreeMap<u64, AlertRecord>,
    pub silences: Vec<Silence>,
    pub groups: BTreeMap<AlertGroupId, Group>,
    pub group_logs: BTreeMap<AlertGroupId, GroupLog>,
    pub clock_ms: Option<i64>,
    /// Orphaned group updates and unusable silences. To be deleted before anything else is written.
    pub dropped: Vec<DocumentError>,
}

/// A document that cannot be used. Remove it from the store to continue without it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("read document {key}: {cause}")]
pub struct DocumentError {
    pub key: String,
    pub cause: String,
}

/// Reads documents by their keys, in any order.
pub(super) fn load<'a>(documents: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Result<Loaded, DocumentError> {
    let mut documents: Vec<_> = documents.into_iter().collect();
    // Updates follow their groups.
    documents.sort_by_key(|(key, _)| (key.starts_with(GROUP_UPDATES), *key));
    let mut loaded = Loaded::default();
    for (key, value) in documents {
        loaded.add(key, value).map_err(|cause| DocumentError { key: key.to_owned(), cause })?;
    }
    Ok(loaded)
}

impl Loaded {
    fn add(&mut self, key: &str, value: &[u8]) -> Result<(), String> {
        fn read<'a, T: Deserialize<'a>>(value: &'a [u8]) -> Result<T, String> {
            serde_json::from_slice(value).map_err(|error| error.to_string())
        }
        match key.split_once('/') {
            Some(("alert", fingerprint)) => {
                let mut record: AlertRecord = read(value)?;
                (record.stored_ends_ms, record.bytes) = (record.alert.ends_ms, record.alert.bytes());
                self.alerts.insert(u64::from_str_radix(fingerprint, 16).map_err(|error| error.to_string())?, record);
            }
            Some(("silence", _)) => match read(value) {
                // Earlier versions had wider limits on patterns. The silence is dropped, because failing to load would stop all
                // notifications.
                Err(cause) if cause.starts_with(UNUSABLE) => self.dropped.push(DocumentError { key: key.to_owned(), cause }),
                silence => self.silences.push(silence?),
            },
            Some(("group", id)) => {
                let mut group = read(value)?;
                self.group_logs.extend(GroupLog::begin(&mut group, value.len()).map(|log| (id.to_owned(), log)));
                self.groups.insert(id.to_owned(), group);
            }
            Some(("group-update", name)) => {
                let (id, update) = (name.split('/').next().unwrap_or_default(), read(value)?);
                let known = self.group_logs.get_mut(id).zip(self.groups.get_mut(id));
                if !known.is_some_and(|(log, group)| log.replay(group, update, value.len())) {
                    self.dropped.push(DocumentError { key: key.to_owned(), cause: "it continues no stored group".to_owned() });
                }
            }
            None if key == "clock" => self.clock_ms = Some(read(value)?),
            _ => return Err("its key is unknown; a newer version may have written it".to_owned()),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silence_whose_pattern_no_longer_compiles_is_dropped_with_its_cause() {
        let matcher = serde_json::json!({"name": "a", "value": "(", "isRegex": true, "isEqual": true});
        let silence = serde_json::json!({"matchers": [matcher]}).to_string();
        let loaded = load([("silence/1", silence.as_bytes())]).unwrap();
        assert_eq!((loaded.silences.len(), loaded.dropped.len()), (0, 1));
        assert!(loaded.dropped[0].to_string().starts_with("read document silence/1: unusable matcher"), "{:?}", loaded.dropped);
    }

    #[test]
    fn broken_documents_are_named() {
        let error = |key, value: &str| load([(key, value.as_bytes())]).err().unwrap().to_string();
        assert!(error("group/1", "{").starts_with("read document group/1: "));
        assert!(error("other", "{}").contains("unknown"));
    }
}
