//! Receives alerts: validates them, checks the sender's quota, and adds them to their groups. After a reload, routes them again.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::alert::{Alert, PostedAlert};
use super::config::Config;
use super::documents::{AlertRecord, Key, ROLE_BYTES, ROUTING_STEPS_PER_BYTE, group_bytes, member_bytes};
use super::group::{Group, RouteName, group_id};
use super::inhibition::{Role, roles};
use super::matcher::TooMuchWork;
use super::quota::{MemoryLimits, Sender};
use super::reload::{Matches, PendingReload};
use super::routing::RoutingTree;
use super::snapshot::Setup;
use super::state::{ALERTS_BYTES_MAX, Manager, routing_steps_min};

/// One part of a batch takes about this many steps of matching.
const PART_STEPS: u64 = 16_000_000;
/// It also ends after so many evictions.
const PART_EVICTIONS: u64 = 10_000;
/// One part of a reload, a few tenths of a second. Most reloads need only one.
const RELOAD_PART_STEPS: u64 = 64_000_000;
/// What it costs to route, keep and store one byte of an alert, in steps.
const STEPS_PER_BYTE: u64 = 8;
/// The cost of parsing one byte of an alert's JSON, in steps.
const STEPS_PER_TEXT_BYTE: u64 = 16;
/// What an update of an alert may cost for each of its routes and inhibition rules, in steps.
const STEPS_PER_ROUTE: u64 = 500;
/// How many errors of one batch are reported individually.
const ERRORS_MAX: usize = 100;
/// The memory limit for inhibition roles and existing groups when alerts are routed again. It is above the normal limit, so that a reload
/// does not regroup alerts and repeat their notifications. Usage can exceed the normal limit when receivers gain integrations, or when the
/// groups of evicted alerts are charged to other alerts.
const KEPT_BYTES_MAX: usize = ALERTS_BYTES_MAX * 3 / 2;
/// The memory limit, when alerts are routed again, for giving each alert at least one group, and for keeping it in former groups that must
/// send its resolution. It is above [`KEPT_BYTES_MAX`], so that the alerts routed first leave memory for those routed last.
const OVERDRAWN_BYTES_MAX: usize = 2 * ALERTS_BYTES_MAX;

const QUOTA_EXCEEDED: &str = "too many alerts; this sender's quota for alerts with this name is used up; send fewer or smaller ones";
const TOO_MUCH_WORK: &str =
    "the labels of the alert are too long to be matched against the regular expressions of all silences; move long texts to annotations";
const TOO_MUCH_ROUTING: &str =
    "the alert matches too many routes or inhibition rules, or its labels are too long for them; move long texts to annotations";

/// A batch of alerts from one sender.
pub struct Batch {
    sender: Sender,
    alerts: Box<dyn ExactSizeIterator<Item = (PostedAlert, usize)> + Send>,
    errors: Vec<String>,
    refused: usize,
}

impl Batch {
    pub fn new(sender: Sender, alerts: Vec<PostedAlert>) -> Batch {
        Batch::of_texts(sender, alerts.into_iter().map(|alert| (alert, 0)))
    }

    /// For alerts that are parsed as they are taken, each with the length of its text.
    pub(super) fn of_texts(sender: Sender, alerts: impl ExactSizeIterator<Item = (PostedAlert, usize)> + Send + 'static) -> Batch {
        Batch { sender, alerts: Box::new(alerts), errors: Vec::new(), refused: 0 }
    }

    pub fn is_done(&self) -> bool {
        self.alerts.len() == 0
    }

    /// Why alerts were rejected, in their order: the first 100, and how many more there are.
    pub fn errors(&self) -> Vec<String> {
        let more = self.refused - self.errors.len();
        self.errors.iter().cloned().chain((more > 0).then(|| format!("and {more} more alerts were refused"))).collect()
    }
}

impl Manager {
    /// Receives all these alerts from the cluster's own rules in one call, and returns [`Batch::errors`].
    pub fn take(&mut self, alerts: impl IntoIterator<Item = PostedAlert>, now_ms: i64) -> Vec<String> {
        let mut batch = Batch::new(Sender::RULES, alerts.into_iter().collect());
        while !batch.is_done() {
            self.take_part(&mut batch, now_ms);
        }
        batch.errors()
    }

    /// Processes the next part of a batch, about ten milliseconds of work, so that flushes can run between parts. Valid alerts are accepted
    /// even if others are rejected.
    pub fn take_part(&mut self, batch: &mut Batch, now_ms: i64) {
        let (until, evictions_max) = (self.steps + PART_STEPS, self.alert_quota.evictions + PART_EVICTIONS);
        while self.steps < until
            && self.alert_quota.evictions < evictions_max
            && let Some((posted, text_bytes)) = batch.alerts.next()
        {
            self.steps += text_bytes as u64 * STEPS_PER_TEXT_BYTE;
            if let Err(error) = self.take_one(batch.sender, posted, now_ms) {
                self.increments.invalid += 1;
                batch.refused += 1;
                batch.errors.extend((batch.refused <= ERRORS_MAX).then_some(error));
            }
        }
    }

    /// Lowers the limits on new alerts and on notifications in flight, for a process that may take only `bytes`. If there are more alerts
    /// already, the limit falls as they end: otherwise each new one would have to evict thousands.
    pub fn limit_memory(&mut self, bytes: usize) {
        self.limits = MemoryLimits::within(bytes);
        self.alert_quota.set_limit(self.limits.alerts.max(self.alert_quota.used()));
    }

    /// Limits the quota to what is in use and `free_bytes` more: the free space of the driver's store.
    pub fn limit_growth(&mut self, free_bytes: usize) {
        let bytes_max = self.limits.alerts.max(self.alert_quota.limit().min(self.alert_quota.used()));
        let bytes_max = bytes_max.min(self.limit_while_scarce.unwrap_or(usize::MAX));
        self.alert_quota.set_limit(self.alert_quota.used().saturating_add(free_bytes).min(bytes_max));
    }

    /// While memory is scarce, [`Self::limit_growth`] allows a quarter of the quota, or a little more than was in use when that began.
    /// Without that room, an annotation that grows by one digit would evict another alert. Each sender's silences then grow only up to a
    /// quarter of their quota.
    pub fn set_memory_scarce(&mut self, is_scarce: bool) {
        let limit = (self.alert_quota.used() + self.limits.alerts / 32).max(self.limits.alerts / 4);
        self.limit_while_scarce = is_scarce.then(|| self.limit_while_scarce.unwrap_or(limit));
    }

    /// For a store that is full: evicts a sixteenth of the alerts by size, from the largest shares. Returns false if there are none.
    pub fn evict_some(&mut self, now_ms: i64) -> bool {
        let before = self.alert_quota.used();
        while self.alert_quota.used() > before / 16 * 15
            && let Some(victim) = self.alert_quota.next_victim(now_ms)
        {
            self.alert_quota.remove(&victim);
            self.increments.alerts_dropped += 1;
            self.drop_alert(victim);
        }
        self.alert_quota.used() < before
    }

    fn take_one(&mut self, sender: Sender, posted: PostedAlert, now_ms: i64) -> Result<(), String> {
        let alert = Alert::receive(posted, self.config().global.resolve_timeout.0, now_ms)?;
        *(if alert.is_resolved(now_ms) { &mut self.increments.resolved } else { &mut self.increments.firing }) += 1;
        let labels_of = |fingerprint| self.current.alerts.get(&fingerprint).map(|record| &record.alert.labels);
        let (fingerprint, bytes) = (self.substitutes.find(&alert.labels, labels_of), alert.bytes());
        self.steps += bytes as u64 * STEPS_PER_BYTE;
        match self.current.alerts.get(&fingerprint).cloned() {
            Some(old) if alert.is_older_than(&old.alert, now_ms) => Ok(()),
            Some(old) => {
                let alert = Arc::new(old.alert.update(alert, now_ms));
                let record = |alert, bytes| AlertRecord { alert, sender, bytes, ..AlertRecord::clone(&old) };
                self.update(fingerprint, &old, record(Arc::clone(&alert), bytes), now_ms).or_else(|error| {
                    // Its times still count: otherwise a firing alert would resolve because a value has one more digit.
                    let (annotations, generator_url) = (old.alert.annotations.clone(), old.alert.generator_url.clone());
                    let alert = Arc::new(Alert { annotations, generator_url, ..Arc::unwrap_or_clone(alert) });
                    self.update(fingerprint, &old, record(alert, old.bytes), now_ms)?;
                    Err(format!("{error}; this alert keeps its previous annotations"))
                })
            }
            None => self.insert(fingerprint, AlertRecord::new(alert, sender, now_ms), now_ms),
        }
    }

    fn update(&mut self, fingerprint: u64, old: &AlertRecord, mut record: AlertRecord, now_ms: i64) -> Result<(), String> {
        self.steps += (old.routes.len() + old.left.len() + old.roles.len()) as u64 * STEPS_PER_ROUTE;
        let is_resolved = record.alert.is_resolved(now_ms);
        let is_transition = old.alert.is_resolved(now_ms) != is_resolved;
        // An update that only extends the end is stored once half of the time to the stored end has passed.
        let is_stale = record.stored_ends_ms - now_ms <= (record.alert.ends_ms - now_ms) / 2;
        let is_changed = is_transition || !record.alert.only_extends(&old.alert) || (is_stale && !is_resolved);
        if is_transition {
            record.changed_ms = now_ms;
            if !is_resolved {
                record.left.clear();
            }
        }
        let ends_earlier = !is_resolved && record.alert.ends_ms < old.alert.ends_ms;
        // An alert that fires again returns to the groups that it has left, and they may be gone.
        let opening_bytes = if record.left.len() < old.left.len() { self.opening_bytes(&record) } else { 0 };
        self.admit(fingerprint, record, opening_bytes, now_ms)?;
        if is_changed {
            self.changed.insert(Key::Alert(fingerprint));
        }
        if is_transition || ends_earlier {
            self.join_groups(fingerprint, now_ms);
        }
        Ok(())
    }

    fn insert(&mut self, fingerprint: u64, mut record: AlertRecord, now_ms: i64) -> Result<(), String> {
        let (positions, matched) = self.silences_matching(&record.alert.labels);
        matched.map_err(|_| TOO_MUCH_WORK)?;
        self.arrivals += 1;
        (record.silences, record.arrival) = (Some(positions), self.arrivals);
        let Matches { routes, roles, steps } = Matches::find(&self.current.tree, &self.config().inhibit_rules, &record.alert.labels);
        record.routing_steps = steps.saturating_sub(self.routing_steps_min);
        self.steps += steps;
        if routes.is_err() || roles.is_err() {
            // A rule cannot react to a refusal, and the root's receiver is better than none.
            if record.sender != Sender::RULES {
                return Err(TOO_MUCH_ROUTING.to_owned());
            }
            self.increments.partly_routed += 1;
        }
        if !self.add_roles_and_routes(&mut record, roles.unwrap_or_default(), &routes.unwrap_or_else(|TooMuchWork| vec![0]), 0) {
            return Err(QUOTA_EXCEEDED.to_owned());
        }
        let (opening_bytes, alert) = (self.opening_bytes(&record), Arc::clone(&record.alert));
        self.admit(fingerprint, record, opening_bytes, now_ms)?;
        self.substitutes.insert(&alert.labels, fingerprint);
        self.steps += self.pending_reload.as_mut().map_or(0, |reload| reload.add(fingerprint, &alert.labels));
        if self.current.alerts.len() == 1 {
            self.changed.insert(Key::Clock);
        }
        self.changed.insert(Key::Alert(fingerprint));
        self.join_groups(fingerprint, now_ms);
        Ok(())
    }

    /// The bytes of the groups that would have to be created for this alert.
    fn opening_bytes(&self, record: &AlertRecord) -> usize {
        let bytes = |index: &usize| {
            let node = &self.current.tree.nodes()[*index];
            let route = RouteName::of(node);
            if self.groups.contains_key(&group_id(&route, &record.group_labels(node))) { 0 } else { group_bytes(self.config(), &route) }
        };
        record.routes.iter().map(bytes).sum()
    }

    /// Stores an alert if it fits into the quota together with the groups that it will create. Those are charged when it joins them.
    fn admit(&mut self, fingerprint: u64, record: AlertRecord, opening_bytes: usize, now_ms: i64) -> Result<(), String> {
        let victims = self.alert_quota.admit(fingerprint, record.claim().plus(opening_bytes), now_ms).map_err(|_| QUOTA_EXCEEDED)?;
        // Stored first, because the group of an evicted alert may be charged to it.
        self.put_alert(fingerprint, record);
        for victim in victims {
            self.increments.alerts_dropped += 1;
            self.drop_alert(victim);
        }
        Ok(())
    }

    /// Adds inhibition roles and then routes to an alert while they fit; `used` bytes are already in use. Returns whether all were added.
    fn add_roles_and_routes(&mut self, record: &mut AlertRecord, found: Vec<Role>, routes: &[usize], mut used: usize) -> bool {
        let bytes = ROLE_BYTES * found.len();
        self.steps += bytes as u64 * STEPS_PER_BYTE;
        let has_roles = bytes == 0 || used + bytes <= KEPT_BYTES_MAX;
        if has_roles {
            record.roles = found;
            used += bytes;
        }
        routes.iter().all(|index| self.add_route(record, *index, &mut used)) && has_roles
    }

    /// Gives an alert a route and adds the cost to `used`. Returns false if it does not fit.
    fn add_route(&mut self, record: &mut AlertRecord, index: usize, used: &mut usize) -> bool {
        let node = &self.current.tree.nodes()[index];
        let (route, labels) = (RouteName::of(node), record.group_labels(node));
        let id = group_id(&route, &labels);
        // A group that has already sent this alert's resolution is not created again.
        let (group, has_left) = (self.groups.get(&id), record.left.contains(&id));
        let is_first = !has_left && group.is_none_or(Group::is_empty);
        let bytes_max = if record.is_ungrouped && record.routes.is_empty() {
            OVERDRAWN_BYTES_MAX
        } else if has_left || group.is_some() {
            KEPT_BYTES_MAX
        } else {
            ALERTS_BYTES_MAX
        };
        let own_bytes = member_bytes(self.config(), &route, &labels);
        let bytes = own_bytes + if is_first { group_bytes(self.config(), &route) } else { 0 };
        self.steps += (bytes + route.key.len()) as u64 * STEPS_PER_BYTE;
        if *used + bytes > bytes_max {
            return false;
        }
        *used += bytes;
        record.routes.push(index);
        record.member_bytes += own_bytes;
        true
    }

    /// Applies a new configuration in one call. Alerts, silences, flush schedules and the notification log are kept.
    pub fn reload(&mut self, setup: Setup, now_ms: i64) {
        self.apply(setup, None, now_ms);
    }

    /// Begins a reload in parts, in place of any that has not finished. The current configuration stays in force.
    pub fn begin_reload(&mut self, config: &Config) {
        self.pending_reload = Some(PendingReload::new(config));
    }

    /// Matches some alerts against the new configuration. Returns whether it is time for [`Self::finish_reload`].
    pub fn continue_reload(&mut self) -> bool {
        let Some(reload) = &mut self.pending_reload else { return false };
        self.steps += reload.match_part(&self.current.alerts, RELOAD_PART_STEPS);
        reload.is_ready()
    }

    /// Like [`Self::reload`], for the configuration of [`Self::begin_reload`]. Only [`Config::add_direct`] may have changed it.
    pub fn finish_reload(&mut self, setup: Setup, now_ms: i64) {
        let reload = self.pending_reload.take();
        self.apply(setup, reload, now_ms);
    }

    fn apply(&mut self, setup: Setup, reload: Option<PendingReload>, now_ms: i64) {
        self.current.tree = Arc::new(RoutingTree::new(&setup.config));
        self.templates.replace(Arc::clone(&setup.templates));
        self.current.setup = setup;
        self.regroup(reload.map(|reload| reload.finish(&self.current.tree, &self.current.alerts)).unwrap_or_default(), now_ms);
    }

    /// Routes all alerts into the emptied groups, within the memory limits and without evicting any. Every alert gets its first route
    /// before any gets a second. Firing alerts go first, then those whose share of the quota is smallest.
    pub(super) fn route_again(&mut self, mut known: HashMap<u64, Matches>, now_ms: i64) {
        self.current.inhibition = Arc::default();
        self.routing_steps_min = routing_steps_min(&self.current);
        for (fingerprint, record) in &mut self.current.alerts {
            let record = Arc::make_mut(record);
            (record.routes, record.roles, record.member_bytes, record.is_ungrouped) = (Vec::new(), Vec::new(), 0, false);
            record.charged_groups.clear();
            record.routing_steps = 0;
            self.alert_quota.set(*fingerprint, record.claim());
        }
        let mut order: Vec<(u64, bool, u64)> = self.current.alerts.keys().map(|fingerprint| (*fingerprint, false, 0)).collect();
        order.sort_by_cached_key(|(fingerprint, ..)| {
            self.current.alerts.get(fingerprint).map(|record| (record.alert.is_resolved(now_ms), self.alert_quota.held(record.claim())))
        });
        // Alerts that take too long to match. Free memory does not help them, so they are no reason to route again.
        let mut too_costly = BTreeSet::new();
        for (fingerprint, has_more, steps) in &mut order {
            let Some(mut record) = self.current.alerts.remove(&*fingerprint).map(Arc::unwrap_or_clone) else { continue };
            let routes = match known.get(fingerprint) {
                Some(matches) => matches.routes.clone(),
                None => self.current.tree.try_route_indices(&record.alert.labels, steps),
            };
            too_costly.extend(routes.is_err().then_some(*fingerprint));
            let (routes, mut used) = (routes.unwrap_or_else(|TooMuchWork| vec![0]), self.alert_quota.used());
            if let Some(&first) = routes.first()
                && !self.add_route(&mut record, first, &mut used)
            {
                record.is_ungrouped = true;
                self.add_route(&mut record, first, &mut used);
            }
            *has_more = routes.len() > record.routes.len();
            self.put_back(*fingerprint, record, now_ms);
        }
        let mut lacking = BTreeSet::new();
        for &mut (fingerprint, has_more, ref mut steps) in &mut order {
            let Some(mut record) = self.current.alerts.remove(&fingerprint).map(Arc::unwrap_or_clone) else { continue };
            let Matches { routes, roles, steps: all_steps } = known.remove(&fingerprint).unwrap_or_else(|| {
                // Matched again instead of kept from the first pass, because the routes of all alerts may not fit in memory.
                let routes =
                    if has_more { self.current.tree.try_route_indices(&record.alert.labels, &mut self.steps) } else { Ok(Vec::new()) };
                let roles = roles(&self.config().inhibit_rules, &record.alert.labels, steps);
                self.steps += *steps;
                Matches { routes, roles, steps: *steps }
            });
            *steps = all_steps;
            let (routes, used) = (routes.unwrap_or_else(|TooMuchWork| vec![0]), self.alert_quota.used());
            let more = routes.get(record.routes.len()..).unwrap_or_default();
            too_costly.extend(roles.is_err().then_some(fingerprint));
            if !self.add_roles_and_routes(&mut record, roles.unwrap_or_default(), more, used) || record.is_ungrouped {
                lacking.insert(fingerprint);
            }
            self.put_back(fingerprint, record, now_ms);
        }
        self.is_partly_routed = !lacking.is_empty();
        self.retire_groups(&mut lacking);
        self.increments.partly_routed += lacking.union(&too_costly).count() as u64;
        order.into_iter().rev().for_each(|(fingerprint, _, steps)| self.charge_routing(fingerprint, steps));
    }

    /// Charges only what is free, so that the reload itself evicts nothing. Later alerts may find the quota full.
    fn charge_routing(&mut self, fingerprint: u64, steps: u64) {
        let Some(record) = self.current.record_mut(fingerprint) else { return };
        let free_steps = self.limits.alerts.saturating_sub(self.alert_quota.used()) as u64 * ROUTING_STEPS_PER_BYTE;
        record.routing_steps = steps.saturating_sub(self.routing_steps_min).min(free_steps);
        self.alert_quota.set(fingerprint, record.claim());
    }

    fn put_back(&mut self, fingerprint: u64, record: AlertRecord, now_ms: i64) {
        self.alert_quota.set(fingerprint, record.claim());
        self.put_alert(fingerprint, record);
        self.join_groups(fingerprint, now_ms);
    }

    /// Keeps alerts that a reload has routed elsewhere until their resolution is sent to every integration that may see them firing, and
    /// removes empty groups. Adds the alerts whose quota is too small for this to `lacking`.
    fn retire_groups(&mut self, lacking: &mut BTreeSet<u64>) {
        let (config, mut removed) = (Arc::clone(&self.current.setup.config), Vec::new());
        for (id, group) in &mut self.groups {
            if config.receiver(&group.route.receiver).is_none() {
                removed.push(id.clone());
                continue;
            }
            let logged = group.log.values().flat_map(|entry| entry.firing.0.union(&entry.owed.0));
            let pending = group.log.values().filter_map(|entry| entry.pending.as_ref()).flat_map(|pending| &pending.firing.0);
            let notified: BTreeSet<u64> = logged.chain(pending).copied().collect();
            for fingerprint in &notified - &group.members {
                let Some(record) = self.current.record_mut(fingerprint).filter(|record| !record.left.contains(id)) else { continue };
                let bytes = member_bytes(&config, &group.route, &group.labels);
                let unpaid_bytes = group.is_empty().then(|| group_bytes(&config, &group.route));
                if self.alert_quota.used() + bytes + unpaid_bytes.unwrap_or(0) > OVERDRAWN_BYTES_MAX {
                    lacking.insert(fingerprint);
                    continue;
                }
                record.member_bytes += bytes;
                record.charged_groups.extend(unpaid_bytes.map(|bytes| (id.clone(), bytes)));
                self.alert_quota.set(fingerprint, record.claim());
                group.former.insert(fingerprint);
            }
            if group.is_empty() {
                removed.push(id.clone());
            }
        }
        for id in removed {
            self.groups.remove(&id);
            self.changed.insert(Key::Group(id));
        }
    }
}
