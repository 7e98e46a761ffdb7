//! Flushes, attempts and their outcomes.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use super::alert::Alert;
use super::documents::Key;
use super::group::{AlertGroupId, Group};
use super::hash::sha256;
use super::labels::pairs_bytes;
use super::notification::{FALLBACK_REASON, Notification, NotificationId, SendQueue, Size, TemplateContext, notified_alerts};
use super::notification_log::{Fingerprints, NotificationLogEntry, PendingNotification, Reason, UnmutedAlerts, idempotency_key};
use super::recipient::{DueNotification, FlushTrigger, Recipient, recipient, recipients};
use super::silence::SilenceSet;
use super::source::{AlertSource, Backlog, Queued, take_turns};
use super::state::{MAINTENANCE_MS, Manager, RESOLVED_KEPT_MS, View};

const FIRST_PAUSE_MS: f64 = 500.0;
const PAUSE_FACTOR: f64 = 1.5;
const PAUSE_MS_MAX: f64 = 60_000.0;
/// The memory of an attempt without its alerts, labels and settings.
const ATTEMPT_BYTES: usize = 16 << 10;
/// The longest delay before an attempt that was postponed for lack of memory is considered again.
const POSTPONED_MS: i64 = 100;
/// Beyond so many, postponed attempts wait longer: to order tens of thousands at every tick would delay all other work.
const POSTPONED_SHORT_MAX: usize = 1000;
const POSTPONED_LONG_MS: i64 = 2000;
/// About how many documents one tick may change. All notifications and callers wait for their commit.
const TICK_CHANGES: usize = 5000;
/// So many resolved alerts leave a group at once, however much else has changed.
const LEAVING_MIN: usize = 100;

/// The result of a notification attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The service accepted it. `memory` is passed to later notifications of the group.
    Done { memory: BTreeMap<String, String> },
    /// A retry may succeed. `after_ms` is the minimum delay, if the service gave one.
    Retry { cause: String, after_ms: Option<i64> },
    /// The service rejected the message; retrying will not help.
    Refused { cause: String },
}

impl Manager {
    /// Flushes the groups that are due, and returns the notifications to send now. Of thousands, some are left to the next call.
    ///
    /// Commit [`Manager::changes`] before sending the first of them, and check that this node is still the leader. Report the result of
    /// every notification with [`Manager::outcome`].
    pub fn tick(&mut self, now_ms: i64) -> Vec<Notification> {
        self.end_acknowledgements(now_ms);
        if now_ms >= self.maintenance_ms + MAINTENANCE_MS || now_ms < self.maintenance_ms {
            self.maintenance(now_ms);
        }
        self.continue_matching();
        self.changed_max = self.changed.len() + TICK_CHANGES;
        let active = self.current.silences.active(now_ms);
        for id in self.due_groups(now_ms) {
            if self.changed.len() < self.changed_max {
                self.process_due_group(&id, &active, now_ms);
            }
        }
        while self.changed.len() < self.changed_max
            && let Some(id) = self.unsettled.pop_first()
        {
            self.settle(&id, LEAVING_MIN, now_ms);
        }
        self.start_attempts(now_ms)
    }

    /// Sources take turns with their most overdue group. Also counts the backlog.
    fn due_groups(&mut self, now_ms: i64) -> Vec<AlertGroupId> {
        let waits = |group: &Group| now_ms < self.matching_deadline_ms && self.has_unmatched(group);
        let due = self.groups.iter().filter(|(_, group)| group.next_ms() <= now_ms && !waits(group));
        let mut due = Vec::from_iter(due.map(|(id, group)| self.queued(group, None, (group.next_ms(), id, &*group.route.receiver))));
        due.sort_by_key(|queued| queued.work.0);
        take_turns(&mut due, |_| 1);
        if !due.is_empty() {
            let entries = self.groups.values().flat_map(|group| group.log.values().map(move |entry| (&*group.route.receiver, entry)));
            let pending = entries.filter_map(|(receiver, entry)| Some((receiver, entry.pending.as_ref()?.source?)));
            self.backlog = Backlog::count(pending.chain(due.iter().map(|queued| (queued.work.2, queued.source))));
        }
        due.into_iter().map(|queued| queued.work.1.clone()).collect()
    }

    fn queued<T>(&self, group: &Group, known: Option<AlertSource>, work: T) -> Queued<T> {
        let source = known.unwrap_or_else(|| AlertSource::of_first(&self.alert_quota, group.members.iter().chain(&group.former)));
        Queued { route: group.node, source, work }
    }

    /// Removes alerts that resolved long ago, and records that a leader is active.
    fn maintenance(&mut self, now_ms: i64) {
        self.maintenance_ms = now_ms;
        if !self.current.alerts.is_empty() {
            self.changed.insert(Key::Clock);
        }
        let in_groups: HashSet<u64> = self.groups.values().flat_map(|group| group.members.union(&group.former)).copied().collect();
        let is_over = |alert: &Alert| alert.ends_ms.max(alert.updated_ms) + RESOLVED_KEPT_MS <= now_ms;
        let over = self.current.alerts.iter().filter(|(fingerprint, record)| is_over(&record.alert) && !in_groups.contains(fingerprint));
        let over: Vec<u64> = over.map(|(fingerprint, _)| *fingerprint).collect();
        for fingerprint in &over {
            self.remove_alert(*fingerprint);
        }
        if self.is_partly_routed && !over.is_empty() {
            self.regroup(HashMap::new(), now_ms);
        }
        self.follow_silences(now_ms);
        for group in self.groups.values_mut() {
            group.follow_clock_back(group.node.map(|index| self.current.tree.nodes()[index].group_wait_ms), now_ms);
        }
    }

    /// Does what is due in a group: activates a fallback receiver, flushes, or sends resolved alerts at once.
    fn process_due_group(&mut self, id: &str, active: &SilenceSet, now_ms: i64) {
        if self.unsettled.remove(id) {
            // Otherwise their resolutions would be sent again.
            self.settle(id, usize::MAX, now_ms);
        }
        let Some(mut group) = self.groups.remove(id) else { return };
        let View { visible, muted_ends, suppressed } = self.view(&group, active, now_ms);
        let (config, is_flush) = (Arc::clone(&self.current.setup.config), group.due_ms <= now_ms);
        let are_ends_due = group.ends_due_ms.is_some_and(|due_ms| due_ms <= now_ms);
        let in_charge_before = recipients(&config, &group).iter().filter(|recipient| recipient.is_in_charge).count();
        let mut changed = end_waits_for_fallbacks(&mut group, now_ms);
        if is_flush {
            self.increments.add(suppressed);
            changed |= !group.is_sending() && std::mem::take(&mut group.failed);
            group.flushed_ms = Some(now_ms);
            group.due_ms = group.flush_after(now_ms);
        }
        let recipients = recipients(&config, &group);
        for (index, recipient) in recipients.iter().enumerate() {
            let takes_over = recipient.is_in_charge && index >= in_charge_before;
            let mut entry = group.log.remove(&recipient.name).unwrap_or_default();
            if takes_over && recipient.send_resolved() {
                let before = recipients.iter().filter(|other| other.place + 1 == recipient.place);
                owe_missed_alerts(&mut entry, before.filter_map(|other| group.log.get(&other.name).map(Box::as_ref)), &visible);
            }
            for fingerprint in &muted_ends {
                changed |= entry.record_unconfirmed_end(*fingerprint);
            }
            let trigger = if is_flush || takes_over { Some(FlushTrigger::Flush) } else { are_ends_due.then_some(FlushTrigger::Ends) };
            match trigger {
                Some(trigger) if entry.pending.is_some() => entry.missed_flush |= trigger == FlushTrigger::Flush,
                Some(trigger) => changed |= self.decide((id, &group), recipient, &mut entry, &visible, trigger, now_ms),
                None => {}
            }
            if recipient.place == 0 || *entry != NotificationLogEntry::default() {
                group.log.insert(recipient.name.clone(), entry);
            }
        }
        if is_flush {
            // Not left to `settle`, which waits for as long as a receiver fails: evicted alerts are charged to nobody.
            for entry in group.log.values_mut() {
                changed |= entry.forget_all_but(|fingerprint| self.current.alerts.contains_key(fingerprint));
            }
        }
        if is_flush || are_ends_due {
            self.expect_next_end(&mut group, now_ms);
        }
        if changed {
            self.changed.insert(Key::Group(id.to_owned()));
        }
        self.groups.insert(id.to_owned(), group);
        self.settle(id, LEAVING_MIN, now_ms);
    }

    /// Records that resolutions up to now have been handled, and schedules a check for when the next alert times out.
    fn expect_next_end(&self, group: &mut Group, now_ms: i64) {
        group.ends_due_ms = None;
        if !self.timing(group).resolved_at_once {
            return;
        }
        group.ends_seen_ms = Some(now_ms);
        let ends = group.members.iter().filter_map(|fingerprint| self.current.alerts.get(fingerprint)).map(|record| record.alert.ends_ms);
        if let Some(ends_ms) = ends.filter(|ends_ms| *ends_ms > now_ms).min() {
            group.expect_end(ends_ms, now_ms);
        }
    }

    /// Creates a pending notification if a recipient needs one. Returns whether anything changed.
    fn decide(
        &self,
        (id, group): (&str, &Group),
        to: &Recipient,
        entry: &mut NotificationLogEntry,
        visible: &UnmutedAlerts,
        why: FlushTrigger,
        now_ms: i64,
    ) -> bool {
        let Some(DueNotification { reason, alerts, is_apart }) = to.due_notification(entry, visible, self.timing(group), why, now_ms)
        else {
            // A recipient that is up to date needs no fallback.
            return why == FlushTrigger::Flush && entry.failure.take().is_some();
        };
        let (firing, resolved) = (Fingerprints(alerts.firing), Fingerprints(alerts.resolved));
        if !to.send_resolved() && firing.0.is_empty() {
            entry.succeed(firing, resolved, false, now_ms);
            entry.failure = None;
            return true;
        }
        if reason == Reason::FirstNotification {
            entry.memory.clear();
        }
        // Only changed alerts count, or a storm would be sent in the turns of those whose groups it joins.
        let changed = firing.0.iter().filter(|alert| !entry.knows_firing(alert)).chain(&resolved.0);
        let (backlog, quota, receiver) = (&self.backlog, &self.alert_quota, &group.route.receiver);
        let source = backlog.shortest(receiver, quota, changed).or_else(|| backlog.shortest(receiver, quota, firing.0.iter()));
        entry.record_firing(&firing);
        entry.pending = Some(PendingNotification {
            key: idempotency_key((id, &to.name), (group.phase_ms, entry.count), &firing, &resolved),
            reason,
            firing,
            resolved,
            is_apart,
            attempts: 0,
            next_attempt_ms: now_ms,
            deadline_ms: now_ms + group.retry_timeout_ms(),
            in_flight: false,
            source,
        });
        true
    }

    /// Removes resolved alerts from a group once no integration awaits their resolution, and removes a group without alerts.
    /// After `leaving_min` alerts it may leave the rest to later ticks.
    fn settle(&mut self, id: &str, leaving_min: usize, now_ms: i64) {
        let Some(group) = self.groups.get_mut(id).filter(|group| !group.is_sending() && !group.failed) else { return };
        let recipients = recipients(&self.current.setup.config, group).into_iter();
        let wants_ends: BTreeSet<String> = recipients.filter(Recipient::send_resolved).map(|recipient| recipient.name).collect();
        let flushed_ms = group.flushed_ms.max(group.ends_seen_ms).unwrap_or(now_ms);
        let (mut is_unpaid, mut left) = (false, 0);
        for fingerprint in group.members.union(&group.former).copied().collect::<Vec<_>>() {
            let record = self.current.alerts.get(&fingerprint);
            // An alert that resolved after the last flush has not been handled yet.
            let is_seen = record.is_none_or(|record| record.alert.is_resolved(flushed_ms) && record.changed_ms <= flushed_ms);
            let is_awaited = || group.log.iter().any(|(name, entry)| wants_ends.contains(name) && entry.awaits_end(fingerprint));
            // No resolution can be sent for an alert that was evicted from a full quota.
            if !is_seen || (record.is_some() && is_awaited()) {
                continue;
            }
            left += 1;
            if left > leaving_min && self.changed.len() >= self.changed_max {
                self.unsettled.insert(id.to_owned());
                break;
            }
            group.members.remove(&fingerprint);
            group.former.remove(&fingerprint);
            for entry in group.log.values_mut() {
                if entry.forget(fingerprint) {
                    self.changed.insert(Key::Group(id.to_owned()));
                }
            }
            if let Some(record) = self.current.record_mut(fingerprint) {
                record.left.push(id.to_owned());
                // Each KiB counts as another document.
                self.changed_max = self.changed_max.saturating_sub(record.bytes >> 10);
                self.changed.insert(Key::Alert(fingerprint));
                if let Some(position) = record.charged_groups.iter().position(|(charged, _)| charged.as_str() == id) {
                    record.charged_groups.swap_remove(position);
                    self.alert_quota.set(fingerprint, record.claim());
                    is_unpaid = true;
                }
            }
        }
        if is_unpaid || group.is_empty() {
            self.charge_or_remove_group(id);
        }
    }

    /// Sources take turns with their most urgent attempt.
    fn due_attempts(&self, now_ms: i64) -> Vec<(AlertGroupId, SendQueue, AlertSource)> {
        let mut due = Vec::new();
        for (position, (id, group)) in self.groups.iter().enumerate() {
            for (name, entry) in &group.log {
                let pending = entry.pending.as_ref().filter(|pending| !pending.in_flight && pending.next_attempt_ms <= now_ms);
                let Some(pending) = pending else { continue };
                let records = pending.firing.0.iter().chain(&pending.resolved.0).filter_map(|alert| self.current.alerts.get(alert));
                let size = Size::of(records.map(|record| record.bytes));
                let receiver = name.rsplit_once('/').map_or(group.route.receiver.as_str(), |(fallback, _)| fallback);
                due.push(self.queued(group, pending.source, ((pending.deadline_ms, position, receiver), id, name, size)));
            }
        }
        due.sort_by_key(|queued| queued.work.0);
        take_turns(&mut due, |_| 1);
        let owned = |Queued { source, work: ((_, _, receiver), id, name, size), .. }| {
            let queue = SendQueue { sender: source.sender, receiver: str::to_owned(receiver), integration: String::clone(name), size };
            (String::clone(id), queue, source)
        };
        due.into_iter().map(owned).collect()
    }

    fn start_attempts(&mut self, now_ms: i64) -> Vec<Notification> {
        self.in_flight.refresh();
        let (mut notifications, mut postponed) = (Vec::new(), 0);
        for (id, queue, source) in self.due_attempts(now_ms) {
            let starts = self.in_flight.may_start(&queue, self.limits.in_flight);
            postponed += usize::from(!starts);
            if !starts && postponed > POSTPONED_SHORT_MAX {
                continue;
            }
            let Some(pending) = self.pending_mut(&id, &queue.integration) else { continue };
            if !starts {
                pending.next_attempt_ms = next_multiple(now_ms, POSTPONED_MS);
                continue;
            }
            pending.in_flight = true;
            pending.attempts += 1;
            let Some(notification) = self.notification(&id, &queue.integration, source, now_ms) else { continue };
            if notification.alerts.is_empty() {
                self.outcome(&notification.id, Outcome::Refused { cause: "its alerts were dropped".to_owned() }, now_ms);
                continue;
            }
            self.in_flight.add(queue, &notification.held_bytes);
            notifications.push(notification);
        }
        if postponed > POSTPONED_SHORT_MAX {
            self.postpone_attempts(now_ms);
        }
        notifications
    }

    fn pending_mut(&mut self, id: &str, integration: &str) -> Option<&mut PendingNotification> {
        self.groups.get_mut(id)?.log.get_mut(integration)?.pending.as_mut()
    }

    /// Postpones all attempts that are still due.
    fn postpone_attempts(&mut self, now_ms: i64) {
        let attempts = self.groups.values_mut().flat_map(|group| group.log.values_mut()).filter_map(|entry| entry.pending.as_mut());
        for pending in attempts.filter(|pending| !pending.in_flight && pending.next_attempt_ms <= now_ms) {
            pending.next_attempt_ms = next_multiple(now_ms, POSTPONED_LONG_MS);
        }
    }

    fn notification(&self, id: &str, name: &str, source: AlertSource, now_ms: i64) -> Option<Notification> {
        let group = self.groups.get(id)?;
        let entry = group.log.get(name)?;
        let pending = entry.pending.as_ref()?;
        let Recipient { receiver, integration, fallback_reason, .. } = recipient(self.config(), group, name)?;
        let settings = &integration.settings;
        let resolved = if settings.send_resolved() { &pending.resolved.0 } else { &BTreeSet::new() };
        let members =
            pending.firing.0.iter().map(|fingerprint| (fingerprint, true)).chain(resolved.iter().map(|fingerprint| (fingerprint, false)));
        let known = members.filter_map(|(fingerprint, firing)| Some(self.current.alerts.get(fingerprint)?.notified(*fingerprint, firing)));
        let (mut alerts, left_out) = notified_alerts(&Vec::from_iter(known), self.limits.notification());
        if let Some((first, reason)) = alerts.first_mut().zip(fallback_reason.clone()) {
            Arc::make_mut(&mut first.alert).annotations.put(FALLBACK_REASON, reason);
        }
        let route_labels = group.node.map(|index| self.current.tree.nodes()[index].labels.clone()).unwrap_or_default();
        let memory = entry.memory.iter().map(|(name, text)| (name.as_str(), text.as_str()));
        let group_bytes = group.route.key.len() + 2 * pairs_bytes(group.labels.iter()) + pairs_bytes(route_labels.iter().chain(memory));
        let held_bytes = ATTEMPT_BYTES + integration.bytes + group_bytes + alerts.iter().map(|alert| alert.bytes).sum::<usize>();
        Some(Notification {
            held_bytes: Arc::new(held_bytes),
            id: NotificationId { group: id.to_owned(), integration: name.to_owned(), key: pending.key.clone() },
            receiver: receiver.name.clone(),
            source,
            settings: settings.clone(),
            reason: pending.reason,
            group_key: group.key(),
            group_labels: group.labels.clone(),
            route_labels,
            alerts,
            left_out,
            attempt: pending.attempts,
            deadline_ms: pending.deadline_ms,
            memory: entry.memory.clone(),
            fallback_reason,
            text_fault: None,
            world: TemplateContext { templates: self.templates.clone(), external_url: self.current.setup.external_url.clone(), now_ms },
        })
    }

    /// Records the result of an attempt, and returns whether it was the notification's last. Commit [`Manager::changes`] afterwards. The
    /// outcome of an obsolete notification is ignored.
    pub fn outcome(&mut self, id: &NotificationId, outcome: Outcome, now_ms: i64) -> bool {
        let config = Arc::clone(&self.current.setup.config);
        let resolved_at_once = self.groups.get(&id.group).is_some_and(|group| self.timing(group).resolved_at_once);
        let Some(group) = self.groups.get_mut(&id.group) else { return true };
        let Some(recipient) = recipient(&config, group, &id.integration) else { return true };
        let Some(entry) = group.log.get_mut(&id.integration) else { return true };
        let Some(pending) = entry.pending.as_mut().filter(|pending| pending.key == id.key) else { return true };
        self.changed.insert(Key::Group(id.group.clone()));
        let (has_fallback, is_done) = (recipient.receiver.fallback_receiver.is_some(), matches!(outcome, Outcome::Done { .. }));
        match outcome {
            Outcome::Done { memory } => {
                entry.record_delivery(recipient.send_resolved(), now_ms);
                entry.memory.extend(memory);
            }
            Outcome::Retry { cause, after_ms } => {
                let pause_ms = pause_ms(&pending.key, pending.attempts).max(after_ms.unwrap_or(0));
                pending.next_attempt_ms = now_ms + pause_ms;
                pending.in_flight = false;
                let is_retried = pending.next_attempt_ms < pending.deadline_ms;
                if has_fallback {
                    entry.fail(&cause, now_ms.saturating_add(recipient.receiver.fallback_after_ms));
                }
                if is_retried {
                    return false;
                }
                entry.give_up(true);
            }
            Outcome::Refused { cause } => {
                // An earlier attempt may have arrived without a response.
                let was_retried = pending.attempts > 1;
                if has_fallback {
                    entry.fail(&cause, now_ms);
                }
                entry.give_up(was_retried);
            }
        }
        let missed_flush = std::mem::take(&mut entry.missed_flush);
        group.failed |= !is_done;
        // Alerts may have resolved while this notification was in flight.
        if resolved_at_once && is_done {
            group.expect_end(now_ms, now_ms);
        }
        if missed_flush {
            self.flush_one(&id.group, &recipient, now_ms);
        }
        self.settle(&id.group, LEAVING_MIN, now_ms);
        true
    }

    /// Makes up for the flush that a recipient missed while its previous notification was in flight.
    fn flush_one(&mut self, id: &str, recipient: &Recipient, now_ms: i64) {
        let Some(mut group) = self.groups.remove(id) else { return };
        let visible = self.view(&group, &self.current.silences.active(now_ms), now_ms).visible;
        if let Some(mut entry) = group.log.remove(&recipient.name) {
            self.decide((id, &group), recipient, &mut entry, &visible, FlushTrigger::Flush, now_ms);
            group.log.insert(recipient.name.clone(), entry);
        }
        self.groups.insert(id.to_owned(), group);
    }
}

/// Postponed attempts are due at such a time, so that they are due together and keep their order.
fn next_multiple(now_ms: i64, interval_ms: i64) -> i64 {
    (now_ms / interval_ms + 1) * interval_ms
}

/// Activates the fallback receivers that are due. Returns whether there were any.
fn end_waits_for_fallbacks(group: &mut Group, now_ms: i64) -> bool {
    let failures = group.log.values_mut().filter_map(|entry| entry.failure.as_mut());
    failures.filter_map(|failure| failure.fallback_ms.take_if(|due_ms| *due_ms <= now_ms)).count() > 0
}

/// Alerts that fired and resolved while the receiver `before` was failing are sent to its fallback receiver as resolved.
fn owe_missed_alerts<'a>(
    entry: &mut NotificationLogEntry,
    before: impl Iterator<Item = &'a NotificationLogEntry>,
    visible: &UnmutedAlerts,
) {
    for failing in before.filter(|entry| entry.failure.is_some()) {
        let offered = failing.pending.iter().flat_map(|pending| &pending.firing.0).chain(&failing.owed.0);
        let missed = offered.filter(|alert| visible.resolved.contains(alert) && !entry.resolved.0.contains(alert));
        entry.owed.0.extend(missed);
    }
}

/// The retry backoff: half a second, growing by a factor of 1.5 up to a minute, with ±50 % jitter. The jitter is derived from the key, so
/// that another leader would choose the same delay.
fn pause_ms(key: &str, attempts: u32) -> i64 {
    let exponent = i32::try_from(attempts.saturating_sub(1).min(100)).unwrap_or(100);
    let middle = (FIRST_PAUSE_MS * PAUSE_FACTOR.powi(exponent)).min(PAUSE_MS_MAX);
    let chance = sha256(format!("{key}{attempts}").as_bytes())[0];
    #[allow(clippy::cast_possible_truncation)]
    let pause = (middle * (0.5 + f64::from(chance) / 255.0)) as i64;
    pause
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_within_their_bounds() {
        for attempts in 1..40 {
            let middle = (500.0 * 1.5f64.powi(attempts - 1)).min(60_000.0);
            let pause = pause_ms("key", u32::try_from(attempts).unwrap()) as f64;
            assert!(pause >= (middle * 0.5).floor() && pause <= middle * 1.5, "{attempts}: {pause}");
        }
    }

    #[test]
    fn keys_follow_the_content() {
        let set = |fingerprint: u64| Fingerprints([fingerprint].into());
        let key = |count, firing: u64| idempotency_key(("group", "webhook[0]"), (7, count), &set(firing), &Fingerprints::default());
        assert_eq!(key(1, 1), key(1, 1));
        assert!(key(1, 1) != key(2, 1) && key(1, 1) != key(1, 2));
    }
}
