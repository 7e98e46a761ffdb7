//! The recipients of a group: the integrations of its receiver, and those of the receiver's chain of fallback receivers.
//!
//! Each has its own entry in the group, so pending notifications, keys and failovers work the same for all. A fallback receiver is *in
//! charge* while an integration of the previous receiver is failing, and then gets every notification that the failing one should get.
//! Otherwise it gets only the resolutions of alerts that it was notified of, so that no incident stays open there.

use std::collections::BTreeSet;

use super::config::integration::Integration;
use super::config::{Config, Receiver};
use super::group::Group;
use super::notification_log::{NotificationLogEntry, Reason, UnmutedAlerts};

/// One integration that a group may notify.
pub struct Recipient<'a> {
    /// The name of its entry in the group: `webhook[0]`, or `backup/webhook[0]` for a fallback receiver.
    pub name: String,
    pub receiver: &'a Receiver,
    pub integration: &'a Integration,
    /// 0 for the receiver of the route, 1 for its fallback receiver, and so on.
    pub place: usize,
    pub is_in_charge: bool,
    /// Why a fallback receiver is in charge, in readable form.
    pub fallback_reason: Option<String>,
}

/// Why a group is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FlushTrigger {
    Flush,
    /// Between two flushes of a route with `resolved_at_once`: alerts may have resolved.
    Ends,
}

/// The content of a notification that a recipient needs.
pub struct DueNotification {
    pub reason: Reason,
    pub alerts: UnmutedAlerts,
    /// See [`PendingNotification::is_apart`](super::notification_log::PendingNotification::is_apart).
    pub is_apart: bool,
}

/// A route's settings for when to notify.
#[derive(Clone, Copy)]
pub struct Timing {
    pub repeat_interval_ms: i64,
    pub resolved_at_once: bool,
}

/// The recipients of a group, in fallback order.
pub fn recipients<'a>(config: &'a Config, group: &Group) -> Vec<Recipient<'a>> {
    let (mut found, mut fallback_reason) = (Vec::new(), None);
    for (place, receiver) in config.fallback_chain(&group.route.receiver).enumerate() {
        let reason: Option<String> = fallback_reason.take();
        let is_in_charge = place == 0 || reason.is_some();
        for integration in &receiver.integrations {
            let name = if place == 0 { integration.name() } else { format!("{}/{}", receiver.name, integration.name()) };
            let failure = group.log.get(&name).and_then(|entry| entry.failure.as_ref());
            if let Some(failure) = failure.filter(|failure| is_in_charge && failure.fallback_ms.is_none() && fallback_reason.is_none()) {
                fallback_reason = Some(format!("{} of receiver {} was not notified: {}", integration.name(), receiver.name, failure.cause));
            }
            found.push(Recipient { name, receiver, integration, place, is_in_charge, fallback_reason: reason.clone() });
        }
    }
    found
}

/// The recipient of an entry of a group; `None` if it is no longer configured.
pub fn recipient<'a>(config: &'a Config, group: &Group, name: &str) -> Option<Recipient<'a>> {
    recipients(config, group).into_iter().find(|recipient| recipient.name == name)
}

impl Recipient<'_> {
    pub fn send_resolved(&self) -> bool {
        self.integration.settings.send_resolved()
    }

    /// The notification that it needs now, if any, given its notification log.
    pub fn due_notification(
        &self,
        entry: &NotificationLogEntry,
        visible: &UnmutedAlerts,
        timing: Timing,
        trigger: FlushTrigger,
        now_ms: i64,
    ) -> Option<DueNotification> {
        let known = |alerts: &BTreeSet<u64>| -> BTreeSet<u64> { alerts.iter().copied().filter(|alert| entry.awaits_end(*alert)).collect() };
        let together = |alerts: &UnmutedAlerts, repeat_interval_ms: i64| {
            let reason = entry.decide(alerts, self.send_resolved(), repeat_interval_ms, now_ms)?;
            Some(DueNotification { reason, alerts: alerts.clone(), is_apart: false })
        };
        // At a service with incidents, a notification of only resolved alerts would close the incident of alerts that still fire.
        if timing.resolved_at_once && self.send_resolved() && !self.integration.settings.has_incident() {
            let firing = (self.is_in_charge && trigger == FlushTrigger::Flush)
                .then(|| UnmutedAlerts { firing: visible.firing.clone(), ..UnmutedAlerts::default() });
            return firing.and_then(|firing| together(&firing, timing.repeat_interval_ms)).or_else(|| {
                let reason = if visible.firing.is_empty() { Reason::AllResolved } else { Reason::SomeResolved };
                let alerts = UnmutedAlerts { resolved: known(&visible.resolved), ..UnmutedAlerts::default() };
                (!alerts.resolved.is_empty()).then_some(DueNotification { reason, alerts, is_apart: true })
            });
        }
        let is_due = |alerts: &UnmutedAlerts| trigger == FlushTrigger::Flush || alerts.firing.is_empty();
        if self.is_in_charge {
            return is_due(visible).then(|| together(visible, timing.repeat_interval_ms))?;
        }
        let notified = UnmutedAlerts { firing: known(&visible.firing), resolved: known(&visible.resolved) };
        (!notified.resolved.is_empty() && is_due(&notified)).then(|| together(&notified, i64::MAX))?
    }
}
