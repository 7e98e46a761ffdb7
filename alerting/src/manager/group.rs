//! An aggregation group: alerts that are notified together, and its flush schedule.

use std::collections::{BTreeMap, BTreeSet};

use model::labels::LabelSet;
use serde::{Deserialize, Serialize};

use super::hash::json_id;
use super::labels::label_set_text;
use super::notification_log::NotificationLogEntry;
use super::routing::Node;

/// With `resolved_at_once`, a resolved alert waits this long for others: one evaluation may resolve thousands of alerts, which arrive in
/// batches.
const ENDS_WAIT_MS: i64 = 1000;

/// Names a group in the store: 32 hexadecimal digits.
pub type AlertGroupId = String;

/// The alerts of one route that have the same values of its `group_by` labels.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Group {
    pub route: RouteName,
    pub labels: LabelSet,
    /// The time of the first flush. Later ones follow every `group_interval`, so a flush without changes has nothing to store.
    pub phase_ms: i64,
    pub group_interval_ms: i64,
    /// The latest flush that is recorded in the store.
    pub flushed_ms: Option<i64>,
    /// A notification of the last flush was rejected or ran out of retries, so resolved alerts are kept for the next flush.
    #[serde(default)]
    pub failed: bool,
    /// The notification log, by integration name, such as `webhook[0]`, or `backup/webhook[0]` for a fallback receiver.
    /// Boxed, because a map allocates room for eleven entries at once.
    #[serde(rename = "told")]
    pub log: BTreeMap<String, Box<NotificationLogEntry>>,
    /// Used only in documents: the sequence number in the group's log and, for an update, the number of the whole document that it follows.
    #[serde(default)]
    pub sequence: u64,
    #[serde(default)]
    pub sequence_first: u64,
    #[serde(skip)]
    pub members: BTreeSet<u64>,
    /// Alerts that a reload has routed elsewhere. Only their resolution is still sent from here, to integrations that were notified of
    /// their firing.
    #[serde(skip)]
    pub former: BTreeSet<u64>,
    #[serde(skip)]
    pub due_ms: i64,
    /// With `resolved_at_once`: when to check for resolved alerts next, and when that was last done.
    #[serde(skip)]
    pub ends_due_ms: Option<i64>,
    #[serde(skip)]
    pub ends_seen_ms: Option<i64>,
    /// The node of the tree; `None` when no route leads here any more.
    #[serde(skip)]
    pub node: Option<usize>,
}

/// Identifies a node of the routing tree across reloads; see [`Node::ordinal`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouteName {
    pub key: String,
    pub receiver: String,
    pub ordinal: usize,
}

impl RouteName {
    pub fn of(node: &Node) -> Self {
        RouteName { key: node.key.clone(), receiver: node.receiver.clone(), ordinal: node.ordinal }
    }
}

impl Group {
    /// Creates the group for its first alert. If the alert started more than `group_wait` ago, the first flush is now.
    pub fn open(node: &Node, labels: LabelSet, alert_starts_ms: i64, now_ms: i64) -> Self {
        let waited = alert_starts_ms.saturating_add(node.group_wait_ms) < now_ms;
        let phase_ms = if waited { now_ms } else { now_ms + node.group_wait_ms };
        Group {
            route: RouteName::of(node),
            labels,
            phase_ms,
            group_interval_ms: node.group_interval_ms,
            flushed_ms: None,
            failed: false,
            log: BTreeMap::new(),
            sequence: 0,
            sequence_first: 0,
            members: BTreeSet::new(),
            former: BTreeSet::new(),
            due_ms: phase_ms,
            ends_due_ms: None,
            ends_seen_ms: None,
            node: None,
        }
    }

    /// A copy of the fields that are stored.
    pub fn stored_part(&self) -> Group {
        let (route, labels, log) = (self.route.clone(), self.labels.clone(), self.log.clone());
        Group { route, labels, log, members: BTreeSet::new(), former: BTreeSet::new(), ..*self }
    }

    /// The first flush after a time.
    pub fn flush_after(&self, time_ms: i64) -> i64 {
        if self.flushed_ms.is_none() && time_ms < self.phase_ms {
            return self.phase_ms;
        }
        self.last_flush(time_ms) + self.group_interval_ms
    }

    /// After the clock was set back, moves the next flush to where it would be had the clock never been ahead.
    pub fn follow_clock_back(&mut self, group_wait_ms: Option<i64>, now_ms: i64) {
        if let Some(wait_ms) = group_wait_ms.filter(|_| self.flushed_ms.is_none()) {
            self.phase_ms = self.phase_ms.min(now_ms.saturating_add(wait_ms));
        }
        self.due_ms = self.due_ms.min(self.flush_after(now_ms));
        self.ends_seen_ms = self.ends_seen_ms.filter(|seen_ms| *seen_ms <= now_ms);
    }

    /// For a route with `resolved_at_once`, schedules a check of the group soon after an alert resolves.
    pub fn expect_end(&mut self, ends_ms: i64, now_ms: i64) {
        let due_ms = ends_ms.max(now_ms).saturating_add(ENDS_WAIT_MS);
        self.ends_due_ms = Some(self.ends_due_ms.map_or(due_ms, |known_ms| known_ms.min(due_ms)));
    }

    /// When the group is next due: for a flush, for resolved alerts, or for a fallback receiver.
    pub fn next_ms(&self) -> i64 {
        self.log.values().filter_map(|entry| entry.fallback_ms()).chain(self.ends_due_ms).fold(self.due_ms, i64::min)
    }

    /// The newest flush at or before a time.
    pub fn last_flush(&self, time_ms: i64) -> i64 {
        time_ms - (time_ms - self.phase_ms).rem_euclid(self.group_interval_ms)
    }

    /// How long the notifications of a flush are retried.
    pub fn retry_timeout_ms(&self) -> i64 {
        self.group_interval_ms.max(10_000)
    }

    /// The group key, as clients see it.
    pub fn key(&self) -> String {
        format!("{}:{}", self.route.key, label_set_text(&self.labels))
    }

    /// Whether some integration was last notified that the alert is firing.
    pub fn awaits_end(&self, fingerprint: u64) -> bool {
        self.log.values().any(|entry| entry.awaits_end(fingerprint))
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty() && self.former.is_empty()
    }

    pub fn is_sending(&self) -> bool {
        self.log.values().any(|entry| entry.pending.is_some())
    }
}

/// The id of the group of a route with these labels. It is a hash of the labels themselves, because two groups can have the same key.
pub fn group_id(route: &RouteName, labels: &LabelSet) -> AlertGroupId {
    json_id(&(route, labels))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    fn group(phase_ms: i64, group_interval_ms: i64) -> Group {
        let route = RouteName { key: "{}".to_owned(), receiver: "a".to_owned(), ordinal: 0 };
        let stored = json!({"route": route, "labels": {}, "phase_ms": phase_ms, "group_interval_ms": group_interval_ms, "told": {}});
        Group { flushed_ms: Some(phase_ms), ..serde_json::from_value(stored).unwrap() }
    }

    proptest! {
        #[test]
        fn flushes_keep_their_rhythm(phase in -10_000i64..10_000, interval in 1i64..5_000, time in -50_000i64..50_000) {
            let group = group(phase, interval);
            let (last, next) = (group.last_flush(time), group.flush_after(time));
            prop_assert!(last <= time && time < next && next - last == interval);
            prop_assert_eq!((last - phase).rem_euclid(interval), 0);
        }
    }

    #[test]
    fn groups_with_the_same_key_have_different_ids() {
        let labels = |name: &str, value: &str| LabelSet::from([(name.to_owned(), value.to_owned())]);
        let route = group(0, 1).route;
        assert_ne!(group_id(&route, &labels("a", "b")), group_id(&route, &labels("a", "c")));
        assert_ne!(group_id(&route, &LabelSet::new()), group_id(&RouteName { ordinal: 1, ..route.clone() }, &LabelSet::new()));
        assert_eq!(group_id(&route, &LabelSet::new()).len(), 32);
    }
}
