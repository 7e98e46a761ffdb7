//! The manager's state: what it contains, how it is loaded, and what a reload preserves.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::alert::Alert;
use super::config::Config;
use super::documents::{AlertRecord, Change, DocumentError, GroupLog, Key, SILENCES, alert_change, group_bytes, load, write_group};
use super::group::{AlertGroupId, Group, RouteName, group_id};
use super::labels::Substitutes;
use super::notification::{CurrentTemplates, InFlight, NotificationId};
use super::notification_log::{NotificationLogEntry, UnmutedAlerts};
use super::quota::{MemoryLimits, Quota};
use super::recipient::{FlushTrigger, Timing, recipient, recipients};
use super::reload::{Matches, PendingReload};
use super::routing::RoutingTree;
use super::silence::{SILENCES_BYTES_MAX, SILENCES_STORED_BYTES_MAX, SilenceSet};
use super::snapshot::{Setup, Snapshot};
use super::source::Backlog;

pub(super) const ALERTS_BYTES_MAX: usize = MemoryLimits::LARGEST.alerts;
/// The size of all documents, which the driver's store must have room for.
pub const STORED_BYTES_MAX: usize = ALERTS_BYTES_MAX + SILENCES_STORED_BYTES_MAX;
/// How long a resolved alert is kept, in milliseconds. Prometheus resends a resolved alert for 15 minutes, which must not count as new.
pub(super) const RESOLVED_KEPT_MS: i64 = 20 * 60_000;
/// The interval of garbage collection and of updates to the `clock` document, in milliseconds.
pub(super) const MAINTENANCE_MS: i64 = 30_000;
/// If more groups than this are overdue, their flushes are spread over one second.
const OVERDUE_AT_ONCE: usize = 100;

/// The alert manager: a state machine that changes only through its methods, each of which is given the time (Unix milliseconds).
///
/// One leader drives it. After every call that can change state, the leader commits [`Manager::changes`] before it sends any response or
/// notification. If the commit fails, another leader may be active, so it drops the manager and loads it again when it next becomes leader.
pub struct Manager {
    pub(super) current: Snapshot,
    /// Those of `current`, shared with the notifications in flight.
    pub(super) templates: CurrentTemplates,
    pub(super) groups: BTreeMap<AlertGroupId, Group>,
    pub(super) pending_reload: Option<PendingReload>,
    pub(super) substitutes: Substitutes,
    pub(super) limits: MemoryLimits,
    /// For alerts; see [`Self::set_memory_scarce`].
    pub(super) limit_while_scarce: Option<usize>,
    pub(super) alert_quota: Quota<u64>,
    /// Some alerts lack routes or inhibition roles because of the memory limit. They get them when memory is freed.
    pub(super) is_partly_routed: bool,
    pub(super) silence_quota: Quota<String>,
    /// The `held_bytes` of started notifications.
    pub(super) in_flight: InFlight,
    /// As of the last tick at which a group was due.
    pub(super) backlog: Backlog,
    /// The alerts that a new leader has yet to match against silences, as a stack, and how long flushes wait for them.
    pub(super) unmatched: Vec<u64>,
    pub(super) matching_deadline_ms: i64,
    pub(super) steps: u64,
    pub(super) routing_steps_min: u64,
    /// See [`AlertRecord::arrival`].
    pub(super) arrivals: u64,
    pub(super) changed: BTreeSet<Key>,
    /// Once so many documents have changed, flushes and the removal of resolved alerts from groups wait for the next tick.
    pub(super) changed_max: usize,
    /// The groups that wait for that removal.
    pub(super) unsettled: BTreeSet<AlertGroupId>,
    group_logs: BTreeMap<AlertGroupId, GroupLog>,
    dropped: Vec<DocumentError>,
    pub(super) maintenance_ms: i64,
    pub(super) increments: CounterIncrements,
}

impl Manager {
    /// An empty manager.
    pub fn new(setup: Setup, now_ms: i64) -> Self {
        let current = Snapshot::new(setup);
        Manager {
            templates: CurrentTemplates::new(Arc::clone(&current.setup.templates)),
            routing_steps_min: routing_steps_min(&current),
            current,
            groups: BTreeMap::new(),
            pending_reload: None,
            substitutes: Substitutes::default(),
            limits: MemoryLimits::LARGEST,
            limit_while_scarce: None,
            alert_quota: Quota::new(ALERTS_BYTES_MAX),
            is_partly_routed: false,
            silence_quota: Quota::new(SILENCES_BYTES_MAX),
            in_flight: InFlight::default(),
            backlog: Backlog::default(),
            unmatched: Vec::new(),
            matching_deadline_ms: now_ms,
            steps: 0,
            arrivals: 0,
            changed: BTreeSet::new(),
            changed_max: usize::MAX,
            unsettled: BTreeSet::new(),
            group_logs: BTreeMap::new(),
            dropped: Vec::new(),
            maintenance_ms: now_ms,
            increments: CounterIncrements::default(),
        }
    }

    /// Restores the manager from the documents of a previous leader.
    ///
    /// Notifications without an outcome are resent with the same key. A missed flush runs at once if it has something to send; the flush
    /// schedule is unchanged. Time without a leader is added to the ends of the alerts that were firing, because nobody could renew them.
    pub fn load<'a>(setup: Setup, documents: impl IntoIterator<Item = (&'a str, &'a [u8])>, now_ms: i64) -> Result<Self, DocumentError> {
        let loaded = load(documents)?;
        let mut manager = Manager::new(setup, now_ms);
        let away_ms = loaded.clock_ms.map_or(0, |clock_ms| now_ms - clock_ms - MAINTENANCE_MS).max(0);
        loaded.silences.into_iter().for_each(|silence| Arc::make_mut(&mut manager.current.silences).put(silence));
        (manager.groups, manager.group_logs, manager.dropped) = (loaded.groups, loaded.group_logs, loaded.dropped);
        for group in manager.groups.values_mut() {
            group.due_ms = i64::MAX;
            let retry_timeout_ms = group.retry_timeout_ms();
            for pending in group.log.values_mut().filter_map(|entry| entry.pending.as_mut()) {
                pending.next_attempt_ms = now_ms;
                pending.deadline_ms = pending.deadline_ms.max(now_ms + retry_timeout_ms);
            }
        }
        for (fingerprint, mut record) in loaded.alerts {
            // An alert that was resolved at its last update stays resolved.
            let was_firing = record.alert.ends_ms > record.alert.updated_ms;
            if away_ms > 0 && was_firing && record.alert.ends_ms > now_ms - away_ms {
                Arc::make_mut(&mut record.alert).ends_ms += away_ms;
                manager.changed.insert(Key::Alert(fingerprint));
            }
            manager.substitutes.insert(&record.alert.labels, fingerprint);
            manager.current.alerts.insert(fingerprint, Arc::new(record));
        }
        // Recorded at once: if the next leader took over before the first maintenance, it would count our term as time without a leader.
        if !manager.current.alerts.is_empty() {
            manager.changed.insert(Key::Clock);
        }
        manager.regroup(HashMap::new(), now_ms);
        // Whether a flush is overdue depends on the silences of its time.
        let since_ms = manager.groups.values().map(|group| group.last_flush(now_ms)).min().unwrap_or(now_ms);
        manager.index_silences(since_ms, now_ms);
        manager.find_overdue(now_ms);
        Ok(manager)
    }

    /// The documents that [`Self::load`] has left out, for the log. The first [`Self::changes`] delete them.
    pub fn dropped(&self) -> &[DocumentError] {
        &self.dropped
    }

    /// Takes a copy of [`Self::config`] that was changed only by [`Config::add_direct`]. Unlike a reload it routes no alert again: the new
    /// routes come last in the tree, so all others keep their indexes.
    pub fn add_direct(&mut self, extended: Config) {
        self.current.tree = Arc::new(RoutingTree::new(&extended));
        self.current.setup.config = Arc::new(extended);
    }

    pub fn config(&self) -> &Config {
        &self.current.setup.config
    }

    /// Every alert that is kept, by its fingerprint.
    pub fn alerts(&self) -> impl Iterator<Item = (u64, &Alert)> {
        self.current.alerts.iter().map(|(fingerprint, record)| (*fingerprint, &*record.alert))
    }

    /// The alert with a fingerprint.
    pub fn alert(&self, fingerprint: u64) -> Option<&Alert> {
        self.current.alerts.get(&fingerprint).map(|record| &*record.alert)
    }

    /// How many documents have changed since [`Self::changes`] was last called.
    pub fn changed_count(&self) -> usize {
        self.changed.len()
    }

    /// How many groups there are.
    pub fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// The bytes of the quota that alerts and their groups use.
    pub fn alert_bytes(&self) -> usize {
        self.alert_quota.used()
    }

    /// A snapshot for readers. It copies one pointer per alert.
    pub fn snapshot(&self) -> Snapshot {
        self.current.clone()
    }

    /// The total cost of receiving and matching alerts so far, in steps of [`super::matcher::Work`].
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// When an integration will next be notified about a group if nothing changes; `None` if never.
    pub fn next_notification(&self, id: &NotificationId) -> Option<i64> {
        let group = self.groups.get(&id.group)?;
        let entry = group.log.get(&id.integration)?;
        if let Some(pending) = &entry.pending {
            return Some(pending.next_attempt_ms);
        }
        if group.failed {
            return Some(group.due_ms);
        }
        let is_repeated = !entry.firing.0.is_empty() && recipient(self.config(), group, &id.integration)?.is_in_charge;
        let repeat_ms = entry.at_ms.filter(|_| is_repeated)?.checked_add(self.timing(group).repeat_interval_ms)?;
        Some(group.flush_after(repeat_ms))
    }

    /// What happened since the last call, for metrics.
    pub fn take_increments(&mut self) -> CounterIncrements {
        std::mem::take(&mut self.increments)
    }

    /// Takes the documents that have changed since the last call, to be written to the store.
    pub fn changes(&mut self) -> Vec<Change> {
        let mut changes: Vec<Change> = self.dropped.drain(..).map(|dropped| Change { key: dropped.key, value: None }).collect();
        for key in std::mem::take(&mut self.changed) {
            // Invariant: maps with text as keys can always be written as JSON.
            match key {
                Key::Alert(fingerprint) => {
                    let mut record = self.current.record_mut(fingerprint);
                    record.iter_mut().for_each(|record| record.stored_ends_ms = record.alert.ends_ms);
                    changes.push(alert_change(fingerprint, record.as_deref()));
                }
                Key::Silence(id) => {
                    let value = self.current.silences.get(&id).and_then(|silence| serde_json::to_vec(silence).ok());
                    changes.push(Change { key: format!("{SILENCES}{id}"), value });
                }
                Key::Group(id) => write_group(&mut self.group_logs, &id, self.groups.get(&id), &mut changes),
                Key::Clock => changes.push(Change { key: "clock".to_owned(), value: serde_json::to_vec(&self.maintenance_ms).ok() }),
            }
        }
        changes
    }

    /// When [`Manager::tick`] has to be called next.
    pub fn next_wakeup(&self) -> i64 {
        if !self.unmatched.is_empty() || !self.unsettled.is_empty() || self.pending_reload.is_some() {
            return i64::MIN;
        }
        let attempts = self.groups.values().flat_map(|group| group.log.values()).filter_map(|entry| entry.pending.as_ref());
        let attempts = attempts.filter(|pending| !pending.in_flight).map(|pending| pending.next_attempt_ms);
        let flushes = self.groups.values().map(Group::next_ms);
        attempts.chain(flushes).min().unwrap_or(i64::MAX).min(self.maintenance_ms + MAINTENANCE_MS)
    }

    /// Puts every alert into the groups of the current routes. Those in `known` are not matched again.
    pub(super) fn regroup(&mut self, known: HashMap<u64, Matches>, now_ms: i64) {
        let nodes: BTreeMap<RouteName, usize> =
            self.current.tree.nodes().iter().enumerate().map(|(index, node)| (RouteName::of(node), index)).collect();
        for group in self.groups.values_mut() {
            group.members.clear();
            group.former.clear();
            group.node = nodes.get(&group.route).copied();
            let node = group.node.map(|index| &self.current.tree.nodes()[index]);
            if let Some(node) = node {
                group.group_interval_ms = node.group_interval_ms;
            }
            group.follow_clock_back(node.map(|node| node.group_wait_ms), now_ms);
            // These integrations no longer exist, so no outcome will be reported.
            let known = recipients(&self.current.setup.config, group);
            for (_, entry) in group.log.iter_mut().filter(|(name, _)| !known.iter().any(|recipient| recipient.name == **name)) {
                (entry.pending, entry.failure) = (None, None);
            }
            group.ends_due_ms = None;
        }
        self.route_again(known, now_ms);
    }

    /// Stores a new or changed alert that was already admitted.
    pub(super) fn put_alert(&mut self, fingerprint: u64, record: AlertRecord) {
        if !record.roles.is_empty() {
            let inhibition = Arc::make_mut(&mut self.current.inhibition);
            if let Some(old) = self.current.alerts.get(&fingerprint) {
                inhibition.remove(fingerprint, &old.roles, old.alert.ends_ms);
            }
            inhibition.insert(fingerprint, &record.roles, record.alert.ends_ms);
        }
        self.current.alerts.insert(fingerprint, Arc::new(record));
    }

    /// Removes an alert. Groups that still contain it drop it at their next flush.
    pub(super) fn remove_alert(&mut self, fingerprint: u64) {
        let Some(record) = self.current.alerts.remove(&fingerprint) else { return };
        Arc::make_mut(&mut self.current.inhibition).remove(fingerprint, &record.roles, record.alert.ends_ms);
        self.alert_quota.remove(&fingerprint);
        self.pending_reload.iter_mut().for_each(|reload| reload.remove(fingerprint));
        self.substitutes.remove(&record.alert.labels);
        self.changed.insert(Key::Alert(fingerprint));
    }

    /// Evicts an alert. Each group that was charged to it is charged to another of its alerts, or removed if there is none.
    pub(super) fn drop_alert(&mut self, fingerprint: u64) {
        let Some(record) = self.current.alerts.get(&fingerprint).cloned() else { return };
        self.remove_alert(fingerprint);
        for index in &record.routes {
            let node = &self.current.tree.nodes()[*index];
            let id = group_id(&RouteName::of(node), &record.group_labels(node));
            let Some(group) = self.groups.get_mut(&id) else { continue };
            // The next flush removes it from the notification log.
            group.members.remove(&fingerprint);
        }
        for (id, _) in &record.charged_groups {
            self.charge_or_remove_group(id);
        }
    }

    /// Charges a group to one of its remaining alerts, or removes it if there is none. This may exceed the quota; the next alert that needs
    /// memory then evicts more. No alert is charged more than if it were alone in its groups.
    pub(super) fn charge_or_remove_group(&mut self, id: &str) {
        let Some(group) = self.groups.get(id) else { return };
        let bytes = group_bytes(self.config(), &group.route);
        let payer = group.members.iter().chain(&group.former).copied().find(|member| self.current.alerts.contains_key(member));
        if let Some(payer) = payer
            && let Some(record) = self.current.record_mut(payer)
        {
            record.charged_groups.push((id.to_owned(), bytes));
            self.alert_quota.set(payer, record.claim());
        } else {
            self.groups.remove(id);
            self.changed.insert(Key::Group(id.to_owned()));
        }
    }

    /// Adds an alert to the groups of its routes, except those that have already notified its resolution.
    pub(super) fn join_groups(&mut self, fingerprint: u64, now_ms: i64) {
        let Some(record) = self.current.alerts.get(&fingerprint) else { return };
        let mut unpaid = Vec::new();
        for index in &record.routes {
            let node = &self.current.tree.nodes()[*index];
            let (route, labels) = (RouteName::of(node), record.group_labels(node));
            let id = group_id(&route, &labels);
            if record.left.contains(&id) {
                continue;
            }
            let group = self.groups.entry(id.clone()).or_insert_with(|| {
                self.changed.insert(Key::Group(id.clone()));
                Group::open(node, labels, record.alert.starts_ms, now_ms)
            });
            if group.is_empty() {
                unpaid.push(id);
            }
            group.node = Some(*index);
            group.members.insert(fingerprint);
            group.former.remove(&fingerprint);
            // If the clock was set back, a notification is delayed by at most one interval.
            group.due_ms = group.due_ms.min(group.flush_after(now_ms));
            if node.resolved_at_once {
                group.expect_end(record.alert.ends_ms, now_ms);
            }
        }
        for id in &unpaid {
            self.charge_or_remove_group(id);
        }
    }

    /// Finds flushes that were due while there was no leader. A flush without changes stores nothing, so a flush counts as missed only if
    /// it had something to send.
    fn find_overdue(&mut self, now_ms: i64) {
        let is_overdue = |group: &Group| {
            let last_ms = group.last_flush(now_ms);
            let is_unwritten = last_ms >= group.phase_ms && group.flushed_ms.is_none_or(|flushed_ms| flushed_ms < last_ms);
            is_unwritten && (self.has_unmatched(group) || self.had_news(group, last_ms))
        };
        let overdue: Vec<AlertGroupId> = self.groups.iter().filter(|(_, group)| is_overdue(group)).map(|(id, _)| id.clone()).collect();
        let step_ms = if overdue.len() > OVERDUE_AT_ONCE { 1000.0 / overdue.len() as f64 } else { 0.0 };
        for (index, id) in overdue.iter().enumerate() {
            if let Some(group) = self.groups.get_mut(id) {
                #[allow(clippy::cast_possible_truncation)]
                let spread_ms = (index as f64 * step_ms) as i64;
                group.due_ms = now_ms + spread_ms;
            }
        }
    }

    /// Whether a flush at `then_ms` would have sent a notification. Later changes are ignored.
    fn had_news(&self, group: &Group, then_ms: i64) -> bool {
        let mut view = self.view(group, &self.current.silences.active(then_ms), then_ms).visible;
        let is_later = |fingerprint: &u64| self.current.alerts.get(fingerprint).is_some_and(|record| record.changed_ms > then_ms);
        view.firing.retain(|fingerprint| !is_later(fingerprint));
        view.resolved.retain(|fingerprint| !is_later(fingerprint));
        let nothing = Box::<NotificationLogEntry>::default();
        recipients(self.config(), group).iter().any(|recipient| {
            let entry = group.log.get(&recipient.name).unwrap_or(&nothing);
            entry.pending.is_none() && recipient.due_notification(entry, &view, self.timing(group), FlushTrigger::Flush, then_ms).is_some()
        })
    }

    /// Whether the silences of some member are not known yet.
    pub(super) fn has_unmatched(&self, group: &Group) -> bool {
        let is_unmatched = |fingerprint| self.current.alerts.get(fingerprint).is_some_and(|record| record.silences.is_none());
        !self.unmatched.is_empty() && group.members.iter().chain(&group.former).any(is_unmatched)
    }

    pub(super) fn timing(&self, group: &Group) -> Timing {
        let node = group.node.map(|index| &self.current.tree.nodes()[index]);
        Timing {
            repeat_interval_ms: node.map_or(i64::MAX, |node| node.repeat_interval_ms),
            resolved_at_once: node.is_some_and(|node| node.resolved_at_once),
        }
    }

    /// The group's alerts as a flush at `at_ms` sees them; `active` are the silences of that time. An alert that is not yet matched against
    /// silences counts as muted.
    pub(super) fn view(&self, group: &Group, active: &SilenceSet, at_ms: i64) -> View {
        let current = &self.current;
        let muting_node = group.node.filter(|index| !current.muted_by(*index, at_ms).is_empty()).map(|index| &current.tree.nodes()[index]);
        let mut view = View::default();
        let former = group
            .former
            .iter()
            .filter(|fingerprint| self.current.alerts.get(fingerprint).is_some_and(|record| record.alert.is_resolved(at_ms)));
        for fingerprint in group.members.iter().chain(former) {
            let Some(record) = self.current.alerts.get(fingerprint) else { continue };
            let reason = match muting_node {
                Some(node) if node.active_time_intervals.is_empty() => Some(&mut view.suppressed.muted),
                Some(_) => Some(&mut view.suppressed.inactive),
                None if current.is_inhibited(record, at_ms) => Some(&mut view.suppressed.inhibited),
                None => current.silenced_by(record, active).next().map(|_| &mut view.suppressed.silenced),
            };
            let is_muted = reason.is_some() || record.silences.is_none();
            reason.into_iter().for_each(|count| *count += 1);
            match (is_muted, record.alert.is_resolved(at_ms)) {
                (false, false) => drop(view.visible.firing.insert(*fingerprint)),
                (false, true) => drop(view.visible.resolved.insert(*fingerprint)),
                // An alert that is not yet matched against silences is left to a later flush.
                (true, true) if record.silences.is_some() => view.muted_ends.push(*fingerprint),
                (true, _) => {}
            }
        }
        view
    }
}

/// What it takes to route an alert without labels. That is the configuration's cost, so no sender is charged for it.
pub(super) fn routing_steps_min(current: &Snapshot) -> u64 {
    Matches::find(&current.tree, &current.setup.config.inhibit_rules, &Default::default()).steps
}

/// What a flush sees of a group.
#[derive(Default)]
pub(super) struct View {
    pub visible: UnmutedAlerts,
    /// Muted alerts that are resolved.
    pub muted_ends: Vec<u64>,
    /// How many alerts are suppressed, by reason.
    pub suppressed: CounterIncrements,
}

/// Increments for the manager's counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CounterIncrements {
    /// Received alerts that are firing, and that are resolved.
    pub firing: u64,
    pub resolved: u64,
    /// Alerts that were rejected.
    pub invalid: u64,
    /// Alerts that a flush suppressed because of a silence, an inhibition, active time intervals, or mute time intervals.
    pub silenced: u64,
    pub inhibited: u64,
    pub inactive: u64,
    pub muted: u64,
    /// Alerts evicted from the largest share to make room for a smaller one.
    pub alerts_dropped: u64,
    /// Alerts that were routed, and lacked quota or time for some of their groups or inhibition rules.
    pub partly_routed: u64,
    /// Alerts for which some silences were skipped, because matching took too long.
    pub silences_skipped: u64,
}

impl CounterIncrements {
    pub fn add(&mut self, more: CounterIncrements) {
        self.firing += more.firing;
        self.resolved += more.resolved;
        self.invalid += more.invalid;
        self.silenced += more.silenced;
        self.inhibited += more.inhibited;
        self.inactive += more.inactive;
        self.muted += more.muted;
        self.alerts_dropped += more.alerts_dropped;
        self.partly_routed += more.partly_routed;
        self.silences_skipped += more.silences_skipped;
    }
}
