//! Where the alerts of a notification come from, and the order in which such sources are served.
//!
//! Senders take turns. Within a sender the alert names do, and within a name the targets. So a storm of one rule delays no other rule, and
//! a sender gains nothing by inventing names.

use std::collections::HashMap;

use super::hash::fnv;
use super::quota::{Claim, Quota, Sender};

/// See [`AlertSource::of_first`].
const SOURCES_COMPARED: usize = 16;

/// The sender of an alert, its `alertname`, and its target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AlertSource {
    pub(super) sender: Sender,
    name: u64,
    target: u64,
}

impl AlertSource {
    /// The length of [`Self::levels`].
    pub const LEVELS: usize = 3;

    /// `name` and `target` are hashes.
    pub fn new(sender: Sender, name: u64, target: u64) -> AlertSource {
        AlertSource { sender, name, target }
    }

    /// The source of one of the first `alerts`; the cluster's own rules are preferred. Cheap enough for every group at every tick.
    pub(super) fn of_first<'a>(quota: &Quota<u64>, alerts: impl Iterator<Item = &'a u64>) -> AlertSource {
        alerts.take(SOURCES_COMPARED).filter_map(|alert| quota.claim(alert)).map(AlertSource::from).min().unwrap_or_default()
    }

    /// Itself, what it shares with all targets of its name, and what it shares with all names of its sender.
    pub fn levels(self) -> [AlertSource; Self::LEVELS] {
        [self, AlertSource { target: 0, ..self }, AlertSource { name: 0, target: 0, ..self }]
    }
}

impl From<&Claim> for AlertSource {
    fn from(claim: &Claim) -> AlertSource {
        let (sender, name, target) = claim.source();
        AlertSource { sender, name, target }
    }
}

/// How many notifications are pending and flushes are due, by the hash of the receiver, level and source.
#[derive(Default)]
pub(super) struct Backlog(HashMap<(u64, usize, AlertSource), usize>);

impl Backlog {
    /// Counts pairs of a receiver's name and a source.
    pub fn count<'a>(items: impl Iterator<Item = (&'a str, AlertSource)>) -> Backlog {
        let mut counts = HashMap::new();
        for (receiver, source) in items {
            let receiver = fnv([receiver.as_bytes()]);
            for (level, source) in source.levels().into_iter().enumerate() {
                *counts.entry((receiver, level, source)).or_default() += 1;
            }
        }
        Backlog(counts)
    }

    /// Of the sources of `alerts`, the one with the shortest backlog at `receiver`; then the cluster's own rules, then the one that holds
    /// least of `quota`. So a storm cannot draw another's notification into its own queue by joining the group.
    pub fn shortest<'a>(&self, receiver: &str, quota: &Quota<u64>, alerts: impl Iterator<Item = &'a u64>) -> Option<AlertSource> {
        let receiver = fnv([receiver.as_bytes()]);
        let order = |claim: &&Claim| {
            let source = AlertSource::from(*claim);
            let pending = [2, 1, 0].map(|level| self.0.get(&(receiver, level, source.levels()[level])));
            (pending, source.sender != Sender::RULES, quota.held(**claim))
        };
        alerts.filter_map(|alert| quota.claim(alert)).min_by_key(order).map(AlertSource::from)
    }
}

/// A flush or an attempt that is due.
pub(super) struct Queued<T> {
    /// The node of the routing tree.
    pub route: Option<usize>,
    pub source: AlertSource,
    pub work: T,
}

/// Reorders `items` so that their sources take turns at every level, in each route apart. The items of one source keep their order.
/// The source whose earlier items `cost` least is next. Among equals the one that needs least in all goes first, so that it is served even
/// if there is room for only one item at a time.
pub(super) fn take_turns<T>(items: &mut Vec<Queued<T>>, cost: impl Fn(&T) -> usize) {
    for level in 0..AlertSource::LEVELS {
        let queue = |item: &Queued<T>| (item.route, item.source.levels()[level]);
        let mut totals = HashMap::<_, usize>::new();
        let mut numbered = Vec::from_iter(items.drain(..).map(|item| {
            let total = totals.entry(queue(&item)).or_default();
            (std::mem::replace(total, *total + cost(&item.work)), item)
        }));
        numbered.sort_by_cached_key(|(earlier, item)| (*earlier, totals[&queue(item)]));
        items.extend(numbered.into_iter().map(|(_, item)| item));
    }
}
