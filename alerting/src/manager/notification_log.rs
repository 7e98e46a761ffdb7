//! The notification log: what each integration was last sent about a group, and whether it needs a new notification.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::hash::json_id;
use super::source::AlertSource;

/// The error of a failed attempt is truncated to this length.
const CAUSE_BYTES_MAX: usize = 200;

/// Fingerprints of alerts. In the store they are base64 of 8 bytes each, because a group may hold thousands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fingerprints(pub BTreeSet<u64>);

impl Serialize for Fingerprints {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let bytes: Vec<u8> = self.0.iter().flat_map(|fingerprint| fingerprint.to_be_bytes()).collect();
        serializer.serialize_str(&STANDARD_NO_PAD.encode(bytes))
    }
}

impl<'de> Deserialize<'de> for Fingerprints {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let bytes = STANDARD_NO_PAD.decode(text).map_err(serde::de::Error::custom)?;
        let (fingerprints, rest) = bytes.as_chunks::<8>();
        if !rest.is_empty() {
            return Err(serde::de::Error::custom("fingerprints have 8 bytes each"));
        }
        Ok(Fingerprints(fingerprints.iter().map(|bytes| u64::from_be_bytes(*bytes)).collect()))
    }
}

impl FromIterator<u64> for Fingerprints {
    fn from_iter<T: IntoIterator<Item = u64>>(fingerprints: T) -> Self {
        Fingerprints(fingerprints.into_iter().collect())
    }
}

/// The entry of one integration: Alertmanager's notification log entry, plus state that Alertmanager does not keep.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NotificationLogEntry {
    /// When the last notification was delivered; `None` before the first.
    pub at_ms: Option<i64>,
    /// The alerts that fired in the last notification.
    pub firing: Fingerprints,
    /// The resolved alerts in the last notification.
    pub resolved: Fingerprints,
    /// Alerts that were sent as firing earlier and have been muted since, or that may have been delivered because a response was lost.
    /// Their resolution must still be sent.
    pub owed: Fingerprints,
    /// The alerts in `firing` and `owed` whose resolution was muted or may have been delivered. If one fires again, it is new.
    pub ended: Fingerprints,
    /// Counts delivered notifications, so that equal contents have different keys.
    pub count: u64,
    /// Data from the service's response that later notifications need, such as the id of the message to update.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub memory: BTreeMap<String, String>,
    /// The notification being sent. It is committed before the first request goes out.
    #[serde(rename = "intent", skip_serializing_if = "Option::is_none")]
    pub pending: Option<PendingNotification>,
    /// Set if an attempt has failed since the last delivery. Recorded only if there is a fallback receiver.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
    /// A flush was due while a notification was pending; it runs when that ends.
    #[serde(skip)]
    pub missed_flush: bool,
}

/// The failure of an integration to accept its notification.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Failure {
    /// When the fallback receiver takes over; `None` once it has.
    pub fallback_ms: Option<i64>,
    pub cause: String,
}

/// A notification that was decided and is not yet delivered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PendingNotification {
    /// The idempotency key: the same for every attempt, even by another leader.
    pub key: String,
    pub reason: Reason,
    pub firing: Fingerprints,
    pub resolved: Fingerprints,
    /// Whether it contains only some resolved alerts, and says nothing about the others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_apart: bool,
    pub attempts: u32,
    pub next_attempt_ms: i64,
    /// No attempt is made after this time; the next flush decides again.
    pub deadline_ms: i64,
    /// Whether the driver is sending it. This is lost on a leader change, so the attempt is then repeated.
    #[serde(skip)]
    pub in_flight: bool,
    /// In whose turn it is sent; `None` after a leader change.
    #[serde(skip)]
    pub source: Option<AlertSource>,
}

/// The same content for the same integration has the same key until it is delivered. `turn` is the group's start time and the number of
/// notifications delivered since, so that a recurring incident is not mistaken for the old one.
pub(super) fn idempotency_key(name: (&str, &str), turn: (i64, u64), firing: &Fingerprints, resolved: &Fingerprints) -> String {
    json_id(&(name, turn, firing, resolved))
}

/// The reason for a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    FirstNotification,
    NewAlerts,
    AllResolved,
    SomeResolved,
    Repeat,
}

impl Reason {
    /// The words of Alertmanager's `notification_reason`.
    pub fn text(self) -> &'static str {
        match self {
            Reason::FirstNotification => "first notification",
            Reason::NewAlerts => "new alerts added",
            Reason::AllResolved => "all alerts resolved",
            Reason::SomeResolved => "some alerts resolved",
            Reason::Repeat => "repeat interval elapsed",
        }
    }
}

/// The alerts of a group that are not muted at a flush.
#[derive(Clone, Debug, Default)]
pub struct UnmutedAlerts {
    pub firing: BTreeSet<u64>,
    pub resolved: BTreeSet<u64>,
}

impl NotificationLogEntry {
    /// Whether the last notification had the alert as firing, and it has not ended since.
    pub fn knows_firing(&self, fingerprint: &u64) -> bool {
        self.firing.0.contains(fingerprint) && !self.ended.0.contains(fingerprint)
    }

    /// Whether this integration needs a notification, and why.
    ///
    /// Like Alertmanager's `DedupStage`, with two differences for muted alerts: an alert that resolved while muted and fires again counts
    /// as new, and a resolution is sent to every integration that was notified of the firing, however long ago.
    pub fn decide(&self, now: &UnmutedAlerts, send_resolved: bool, repeat_interval_ms: i64, now_ms: i64) -> Option<Reason> {
        let awaits_end = now.resolved.iter().any(|fingerprint| self.awaits_end(*fingerprint));
        let Some(told_ms) = self.at_ms else {
            let first = (!now.firing.is_empty()).then_some(Reason::FirstNotification);
            return first.or(awaits_end.then_some(Reason::AllResolved));
        };
        if !now.firing.iter().all(|fingerprint| self.knows_firing(fingerprint)) {
            return Some(if self.firing.0.is_empty() { Reason::FirstNotification } else { Reason::NewAlerts });
        }
        if now.firing.is_empty() {
            return awaits_end.then_some(Reason::AllResolved);
        }
        if send_resolved && (awaits_end || !now.resolved.is_subset(&self.resolved.0)) {
            return Some(Reason::SomeResolved);
        }
        (told_ms < now_ms.saturating_sub(repeat_interval_ms)).then_some(Reason::Repeat)
    }

    /// Whether the integration was last notified that the alert is firing.
    pub fn awaits_end(&self, fingerprint: u64) -> bool {
        self.firing.0.contains(&fingerprint) || self.owed.0.contains(&fingerprint)
    }

    /// Records that an alert has resolved, and the integration may not know it. Returns whether that is new.
    pub fn record_unconfirmed_end(&mut self, fingerprint: u64) -> bool {
        self.awaits_end(fingerprint) && self.ended.0.insert(fingerprint)
    }

    /// Records a delivered notification, or one that was skipped because `send_resolved` is off.
    pub fn succeed(&mut self, firing: Fingerprints, resolved: Fingerprints, send_resolved: bool, now_ms: i64) {
        let before: BTreeSet<u64> = self.firing.0.union(&self.owed.0).copied().collect();
        let muted = |fingerprint: &u64| send_resolved && !firing.0.contains(fingerprint) && !resolved.0.contains(fingerprint);
        self.owed = before.into_iter().filter(muted).collect();
        self.ended.0.retain(|fingerprint| self.owed.0.contains(fingerprint));
        self.at_ms = Some(now_ms);
        self.firing = firing;
        self.resolved = resolved;
        self.count += 1;
    }

    /// Records that the pending notification was delivered.
    pub fn record_delivery(&mut self, send_resolved: bool, now_ms: i64) {
        self.failure = None;
        let Some(pending) = self.pending.take() else { return };
        if !pending.is_apart {
            return self.succeed(pending.firing, pending.resolved, send_resolved, now_ms);
        }
        for fingerprint in &pending.resolved.0 {
            self.forget(*fingerprint);
        }
        self.resolved = pending.resolved;
        self.count += 1;
    }

    /// Records a failed attempt; the fallback receiver takes over at `fallback_ms` at the latest. After that the cause no longer changes,
    /// so that its notifications with the same key are identical.
    pub fn fail(&mut self, cause: &str, fallback_ms: i64) {
        let due_ms = self.failure.as_ref().map_or(Some(fallback_ms), |failure| failure.fallback_ms);
        if let Some(due_ms) = due_ms {
            let cause = cause[..cause.floor_char_boundary(CAUSE_BYTES_MAX)].replace(char::is_control, " ");
            self.failure = Some(Failure { fallback_ms: Some(due_ms.min(fallback_ms)), cause });
        }
    }

    /// When the fallback receiver is to take over, if it has not yet.
    pub fn fallback_ms(&self) -> Option<i64> {
        self.failure.as_ref()?.fallback_ms
    }

    /// Abandons the pending notification. If it may have been delivered without a response, the resolution of its firing alerts will still
    /// be sent, and its resolved alerts count as new if they fire again.
    pub fn give_up(&mut self, may_have_arrived: bool) {
        if let Some(pending) = self.pending.take().filter(|_| may_have_arrived) {
            self.owed.0.extend(pending.firing.0);
            for fingerprint in pending.resolved.0 {
                self.record_unconfirmed_end(fingerprint);
            }
        }
    }

    /// Call before these alerts are notified. One that fires again after an unconfirmed resolution needs new idempotency keys, for this
    /// notification and for its next resolution. It is in `owed` until its new firing is delivered.
    pub fn record_firing(&mut self, firing: &Fingerprints) {
        let again: Vec<u64> = self.ended.0.intersection(&firing.0).copied().collect();
        self.count += u64::from(!again.is_empty());
        for fingerprint in again {
            self.forget(fingerprint);
            self.owed.0.insert(fingerprint);
        }
    }

    /// All sets of alerts: four, and two more while there is a pending notification.
    pub fn sets_mut(&mut self) -> impl Iterator<Item = &mut Fingerprints> {
        let of_pending = self.pending.iter_mut().flat_map(|pending| [&mut pending.firing, &mut pending.resolved]);
        [&mut self.firing, &mut self.resolved, &mut self.owed, &mut self.ended].into_iter().chain(of_pending)
    }

    /// Removes an alert that has resolved or was evicted, so that it counts as new if it fires again. Returns whether anything changed.
    pub fn forget(&mut self, fingerprint: u64) -> bool {
        let mut changed = false;
        for set in [&mut self.firing, &mut self.owed, &mut self.ended] {
            changed |= set.0.remove(&fingerprint);
        }
        changed
    }

    /// Like [`Self::forget`], for every alert that is not kept.
    pub fn forget_all_but(&mut self, is_kept: impl Fn(&u64) -> bool) -> bool {
        let mut changed = false;
        for set in [&mut self.firing, &mut self.owed, &mut self.ended] {
            let before = set.0.len();
            set.0.retain(&is_kept);
            changed |= set.0.len() < before;
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(fingerprints: &[u64]) -> Fingerprints {
        fingerprints.iter().copied().collect()
    }

    fn entry(firing: &[u64], resolved: &[u64]) -> NotificationLogEntry {
        NotificationLogEntry { at_ms: Some(1000), firing: set(firing), resolved: set(resolved), ..NotificationLogEntry::default() }
    }

    fn decide(entry: &NotificationLogEntry, firing: &[u64], resolved: &[u64], now_ms: i64) -> Option<Reason> {
        entry.decide(&UnmutedAlerts { firing: set(firing).0, resolved: set(resolved).0 }, true, 500, now_ms)
    }

    #[test]
    fn decisions_are_those_of_the_reference() {
        let nobody = NotificationLogEntry::default();
        assert_eq!(decide(&nobody, &[1], &[], 0), Some(Reason::FirstNotification));
        assert_eq!(decide(&nobody, &[], &[1], 0), None, "an end of which nobody knows the beginning");
        assert_eq!(decide(&entry(&[1], &[]), &[1, 2], &[], 1100), Some(Reason::NewAlerts));
        assert_eq!(decide(&entry(&[], &[1]), &[1], &[], 1100), Some(Reason::FirstNotification));
        assert_eq!(decide(&entry(&[1], &[]), &[], &[1], 1100), Some(Reason::AllResolved));
        assert_eq!(decide(&entry(&[], &[1]), &[], &[1], 9999), None);
        assert_eq!(decide(&entry(&[1, 2], &[]), &[1], &[2], 1100), Some(Reason::SomeResolved));
        assert_eq!(decide(&entry(&[1], &[2]), &[1], &[2], 1500), None, "the repeat interval must be over, not just reached");
        assert_eq!(decide(&entry(&[1], &[2]), &[1], &[2], 1501), Some(Reason::Repeat));
    }

    #[test]
    fn an_end_is_owed_to_who_was_told_the_beginning() {
        let mut entry = entry(&[1, 2], &[]);
        // Alert 2 is muted while a repeat notification is sent.
        entry.succeed(set(&[1]), set(&[]), true, 2000);
        assert_eq!(entry.owed, set(&[2]));
        assert_eq!(decide(&entry, &[1], &[2], 2001), Some(Reason::SomeResolved));
        entry.succeed(set(&[1]), set(&[2]), true, 2002);
        assert!(!entry.awaits_end(2));
    }

    #[test]
    fn a_notification_without_a_response_counts_as_possibly_delivered() {
        let pending = PendingNotification {
            key: String::new(),
            reason: Reason::FirstNotification,
            firing: set(&[1]),
            resolved: set(&[]),
            is_apart: false,
            attempts: 1,
            next_attempt_ms: 0,
            deadline_ms: 0,
            in_flight: false,
            source: None,
        };
        let mut entry = NotificationLogEntry { pending: Some(pending.clone()), ..NotificationLogEntry::default() };
        entry.give_up(true);
        assert_eq!(decide(&entry, &[], &[1], 0), Some(Reason::AllResolved));
        assert_eq!(decide(&entry, &[1], &[], 0), Some(Reason::FirstNotification));
        let resolution = PendingNotification { firing: set(&[]), resolved: set(&[1]), ..pending.clone() };
        let mut closed = NotificationLogEntry { at_ms: Some(0), firing: set(&[1]), pending: Some(resolution), ..Default::default() };
        closed.give_up(true);
        assert_eq!(decide(&closed, &[1], &[], 0), Some(Reason::NewAlerts), "the receiver may have closed the incident");
        assert_eq!((decide(&closed, &[], &[1], 0), closed.count), (Some(Reason::AllResolved), 0), "it is sent again under its key");
        entry.pending = Some(PendingNotification { firing: set(&[]), resolved: set(&[1]), ..pending.clone() });
        entry.give_up(true);
        assert_eq!(entry.count, 0);
        for _ in 0..2 {
            entry.record_firing(&set(&[1]));
            assert_eq!(entry.count, 1, "firing again gets one new key");
        }
        let mut refused = NotificationLogEntry { pending: Some(pending), ..NotificationLogEntry::default() };
        refused.give_up(false);
        assert_eq!(decide(&refused, &[], &[1], 0), None);
    }

    #[test]
    fn an_alert_that_flaps_without_responses_repeats_no_key() {
        let mut entry = entry(&[1], &[]);
        for count in 1..4 {
            entry.record_unconfirmed_end(1);
            for _ in 0..2 {
                assert!(decide(&entry, &[1], &[], 1100).is_some(), "the firing is sent until it is confirmed");
                entry.record_firing(&set(&[1]));
                assert_eq!(entry.count, count);
            }
            assert_eq!(decide(&entry, &[], &[1], 1100), Some(Reason::AllResolved));
        }
    }

    #[test]
    fn what_ended_while_muted_and_fires_again_is_new() {
        let mut entry = entry(&[1], &[]);
        assert!(entry.record_unconfirmed_end(1) && !entry.record_unconfirmed_end(1) && !entry.record_unconfirmed_end(7));
        assert_eq!(decide(&entry, &[1], &[], 1100), Some(Reason::NewAlerts));
        entry.succeed(set(&[1]), set(&[]), true, 1100);
        assert_eq!(decide(&entry, &[1], &[], 1200), None);
    }

    #[test]
    fn entries_survive_the_store() {
        let text = serde_json::to_string(&entry(&[1, u64::MAX], &[3])).unwrap();
        assert_eq!(serde_json::from_str::<NotificationLogEntry>(&text).unwrap(), entry(&[1, u64::MAX], &[3]));
        assert!(serde_json::from_str::<NotificationLogEntry>(r#"{"firing":"AAAA"}"#).is_err());
    }
}
