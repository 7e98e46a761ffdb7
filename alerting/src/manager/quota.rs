//! A memory quota with fair shares per sender. Any sender may use what is free. When the quota is full, new alerts of the sender that holds
//! the most are rejected, and its alerts are evicted in favour of senders that hold less. Silences are never evicted, because nobody
//! resends them; instead, a sender's new silences are rejected before the quota is full.
//!
//! Shares form a tree of five levels: the cluster's own rules or the API; the sender; the remaining duration; the alert name or the
//! silence's author; the alert's target. So a flood of alerts evicts others only until it holds as much as they do.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::hash::fnv;

const LEVELS: usize = 5;
/// The depth of the shares by sender, and by name.
const OF_SENDER: usize = 2;
const OF_NAME: usize = 4;
/// A target's alerts are evicted before others of their name only if it holds more than the limit divided by this. A flood can name a new
/// target in each alert, and the largest is then an ordinary one. Without such a target the alert that started last is evicted.
const HEAVY_TARGET_DIVISOR: usize = 1024;
/// Items that last up to an hour, a day, a month, and longer are in different shares.
const DURATIONS_MS: [i64; 3] = [3_600_000, 86_400_000, 31 * 86_400_000];

/// Pairs of tree depth and factor: a share may hold at most that factor times the free bytes. The depths are a sender, its items of one
/// duration, and those of one name.
const MULTIPLES: [(usize, usize); 3] = [(OF_SENDER, 15), (3, 7), (OF_NAME, 3)];

/// The manager's limits that depend on the memory of its process, in bytes.
#[derive(Clone, Copy)]
pub struct MemoryLimits {
    /// For all alerts. With their notifications, documents and log they take up to six times as much.
    pub alerts: usize,
    /// For all attempts in flight. An attempt keeps its alerts in memory even if they are evicted.
    pub in_flight: usize,
}

impl MemoryLimits {
    /// About 130 000 typical alerts.
    pub const LARGEST: MemoryLimits = MemoryLimits { alerts: 96 << 20, in_flight: 256 << 20 };

    /// For the alerts of one notification: up to about 60 000 typical ones. A few that hang must not take all of `in_flight`.
    pub fn notification(self) -> usize {
        self.in_flight / 8
    }

    pub fn within(process_bytes: usize) -> MemoryLimits {
        MemoryLimits { alerts: Self::LARGEST.alerts.min(process_bytes / 16), in_flight: Self::LARGEST.in_flight.min(process_bytes / 8) }
    }
}

/// The sender of an alert or a silence. The default is for documents from versions that did not record it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Sender(u64);

impl Sender {
    /// The cluster's own rules.
    pub const RULES: Sender = Sender(1);

    /// An API client, identified by any unique string. Only a hash is kept.
    pub fn client(name: &str) -> Sender {
        Sender(fnv([name.as_bytes()]) | 2)
    }
}

/// A path from the root of the tree to a leaf.
type Share = [u64; LEVELS];
/// A node of the tree: its depth, and its path filled with zeros.
type Node = (usize, Share);

/// The size of one alert or silence, and the share that it is charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    share: Share,
    bytes: usize,
    starts_ms: i64,
    ends_ms: i64,
}

impl Claim {
    pub fn new(sender: Sender, name: &str, bytes: usize, updated_ms: i64, ends_ms: i64) -> Claim {
        let duration = DURATIONS_MS.iter().filter(|duration_ms| ends_ms.saturating_sub(updated_ms) > **duration_ms).count();
        let share = [u64::from(sender == Sender::RULES), sender.0, duration as u64, fnv([name.as_bytes()]), 0];
        Claim { share, bytes, starts_ms: updated_ms, ends_ms }
    }

    /// For an alert with this `startsAt`, which resends and changes of leader keep.
    pub fn starting_at(self, starts_ms: i64) -> Claim {
        Claim { starts_ms, ..self }
    }

    /// For an alert with these values of `job` and `instance`.
    pub fn of_target(mut self, job: &str, instance: &str) -> Claim {
        self.share[OF_NAME] = fnv([job.as_bytes(), instance.as_bytes()]);
        self
    }

    /// The sender, and the hashes of the name and the target.
    pub fn source(&self) -> (Sender, u64, u64) {
        let [_, sender, _, name, target] = self.share;
        (Sender(sender), name, target)
    }

    pub fn plus(self, bytes: usize) -> Claim {
        Claim { bytes: self.bytes + bytes, ..self }
    }
}

/// The quota is full, and nothing can be evicted for this item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaExceeded;

/// The memory accounting for alerts, or for silences. Invariant: the collections after `claims` follow from it.
pub struct Quota<Id> {
    bytes_max: usize,
    /// How many items [`Self::admit`] has evicted so far, including those that it has put back.
    pub evictions: u64,
    claims: BTreeMap<Id, Claim>,
    bytes: BTreeMap<Node, usize>,
    /// Parent, bytes of a child, the child.
    by_size: BTreeSet<(Node, usize, u64)>,
    /// For each share by name.
    by_name: BTreeMap<Node, OfName<Id>>,
    /// Leaf, end, and always an item: `None` bounds a range.
    by_leaf: BTreeSet<(Share, Reverse<i64>, Option<Id>)>,
}

/// The items of one share by name.
struct OfName<Id> {
    by_end: BTreeSet<(i64, Id)>,
    by_start: BTreeSet<(i64, Id)>,
}

impl<Id: Clone + Ord> Quota<Id> {
    pub fn new(bytes_max: usize) -> Self {
        Quota {
            bytes_max,
            evictions: 0,
            claims: BTreeMap::new(),
            bytes: BTreeMap::new(),
            by_size: BTreeSet::new(),
            by_name: BTreeMap::new(),
            by_leaf: BTreeSet::new(),
        }
    }

    /// For items that are never evicted: whether one fits and leaves room for its neighbours at each level of the tree. Always true for an
    /// item that does not grow.
    pub fn fits_fair_share(&self, id: &Id, claim: Claim) -> bool {
        let more = claim.bytes.saturating_sub(self.claims.get(id).map_or(0, |before| before.bytes));
        let free = self.bytes_max.saturating_sub(self.used().saturating_add(more));
        more == 0
            || MULTIPLES.iter().all(|(depth, multiple)| self.bytes_of(node(claim.share, *depth)).saturating_add(more) <= free * multiple)
    }

    /// Whether the item's sender would hold at most `bytes_max` with it, or no more than before.
    pub fn keeps_sender_within(&self, id: &Id, claim: Claim, bytes_max: usize) -> bool {
        let more = claim.bytes.saturating_sub(self.claims.get(id).map_or(0, |before| before.bytes));
        more == 0 || self.bytes_of(node(claim.share, OF_SENDER)).saturating_add(more) <= bytes_max
    }

    pub fn limit(&self) -> usize {
        self.bytes_max
    }

    /// Changes the limit. Nothing is evicted until an item does not fit.
    pub fn set_limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// The item that would be evicted for a sender that holds nothing.
    pub fn next_victim(&self, now_ms: i64) -> Option<Id> {
        self.victim(Claim { share: [u64::MAX; LEVELS], bytes: 0, starts_ms: now_ms, ends_ms: now_ms }, now_ms)
    }

    pub fn claim(&self, id: &Id) -> Option<&Claim> {
        self.claims.get(id)
    }

    /// The size of all items.
    pub fn used(&self) -> usize {
        self.bytes_of((0, [0; LEVELS]))
    }

    /// The bytes held by the claim's share at each level of the tree, from the top. Sorting by it puts small shares first.
    pub fn held(&self, claim: Claim) -> [usize; LEVELS] {
        std::array::from_fn(|depth| self.bytes_of(node(claim.share, depth + 1)))
    }

    /// Whether an item, new or changed, fits without evicting another. One that does not grow always fits.
    fn fits(&self, id: &Id, claim: Claim) -> bool {
        let before = self.claims.get(id).map_or(0, |before| before.bytes);
        claim.bytes <= before || self.used() - before + claim.bytes <= self.bytes_max
    }

    /// Admits a new or changed item, and returns the items that the caller must evict for it. On error nothing has changed.
    pub fn admit(&mut self, id: Id, claim: Claim, now_ms: i64) -> Result<Vec<Id>, QuotaExceeded> {
        let mut dropped = Vec::new();
        while !self.fits(&id, claim) {
            let Some(victim) = self.victim(claim, now_ms) else {
                dropped.into_iter().for_each(|(victim, claim)| self.set(victim, claim));
                return Err(QuotaExceeded);
            };
            self.evictions += 1;
            dropped.extend(self.remove(&victim).map(|claim| (victim, claim)));
        }
        let dropped = dropped.into_iter().map(|(victim, _)| victim).filter(|victim| *victim != id).collect();
        self.set(id, claim);
        Ok(dropped)
    }

    /// Records an item, even if it does not fit.
    pub fn set(&mut self, id: Id, claim: Claim) {
        let before = self.claims.insert(id.clone(), claim);
        if let Some(before) = before {
            self.forget(id.clone(), before);
        }
        self.by_leaf.insert((claim.share, Reverse(claim.ends_ms), Some(id.clone())));
        let empty = || OfName { by_end: BTreeSet::new(), by_start: BTreeSet::new() };
        let of_name = self.by_name.entry(node(claim.share, OF_NAME)).or_insert_with(empty);
        of_name.by_start.insert((claim.starts_ms, id.clone()));
        of_name.by_end.insert((claim.ends_ms, id));
        if before.is_some_and(|before| (before.share, before.bytes) == (claim.share, claim.bytes)) {
            return;
        }
        if let Some(before) = before {
            self.count(before.share, |bytes| bytes - before.bytes);
        }
        self.count(claim.share, |bytes| bytes + claim.bytes);
    }

    pub fn remove(&mut self, id: &Id) -> Option<Claim> {
        let claim = self.claims.remove(id)?;
        self.forget(id.clone(), claim);
        self.count(claim.share, |bytes| bytes - claim.bytes);
        Some(claim)
    }

    /// The item to evict for a claim. It comes from the largest share at the first tree level where that share is larger than the claim's
    /// own. Ended items of a name are evicted first, and only they can be evicted from the claim's own share.
    fn victim(&self, claim: Claim, now_ms: i64) -> Option<Id> {
        let (mut share, mut is_own) = (claim.share, true);
        let mut is_of_target = false;
        for depth in 0..LEVELS {
            let parent = node(share, depth);
            let (_, bytes, largest) = *self.by_size.range((parent, 0, 0)..=(parent, usize::MAX, u64::MAX)).next_back()?;
            is_of_target = depth == OF_NAME && bytes > self.bytes_max / HEAVY_TARGET_DIVISOR;
            if (depth < OF_NAME || is_of_target) && (!is_own || bytes > self.bytes_of(node(share, depth + 1)) + claim.bytes) {
                (share[depth], is_own) = (largest, false);
            }
        }
        let of_name = self.by_name.get(&node(share, OF_NAME))?;
        match of_name.by_end.first().filter(|(ends_ms, _)| *ends_ms <= now_ms) {
            Some((_, ended)) => Some(ended.clone()),
            None if is_own => None,
            None if is_of_target => self.by_leaf.range((share, Reverse(i64::MAX), None)..).next().and_then(|(.., id)| id.clone()),
            None => of_name.by_start.last().map(|(_, id)| id.clone()),
        }
    }

    fn bytes_of(&self, node: Node) -> usize {
        self.bytes.get(&node).copied().unwrap_or(0)
    }

    fn count(&mut self, share: Share, change: impl Fn(usize) -> usize) {
        for depth in 0..=LEVELS {
            let share_key = node(share, depth);
            let before = self.bytes.remove(&share_key).unwrap_or(0);
            let entry = |bytes| depth.checked_sub(1).map(|above| (node(share, above), bytes, share[above]));
            if let Some(entry) = entry(before) {
                self.by_size.remove(&entry);
            }
            if let after @ 1.. = change(before) {
                self.bytes.insert(share_key, after);
                self.by_size.extend(entry(after));
            }
        }
    }

    fn forget(&mut self, id: Id, claim: Claim) {
        self.by_leaf.remove(&(claim.share, Reverse(claim.ends_ms), Some(id.clone())));
        let of_name = node(claim.share, OF_NAME);
        let Some(items) = self.by_name.get_mut(&of_name) else { return };
        items.by_start.remove(&(claim.starts_ms, id.clone()));
        items.by_end.remove(&(claim.ends_ms, id));
        if items.by_end.is_empty() {
            self.by_name.remove(&of_name);
        }
    }
}

fn node(mut share: Share, depth: usize) -> Node {
    share[depth..].fill(0);
    (depth, share)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers items of 10 bytes and returns how many were admitted.
    fn offer(quota: &mut Quota<u32>, ids: std::ops::Range<u32>, sender: impl Fn(u32) -> Sender) -> usize {
        ids.filter(|id| quota.admit(*id, Claim::new(sender(*id), "a", 10, 0, 1000), 0).is_ok()).count()
    }

    #[test]
    fn two_floods_end_with_half_each_and_a_small_sender_loses_nothing() {
        let mut quota = Quota::new(1020);
        assert_eq!(offer(&mut quota, 0..2, |_| Sender::client("small")), 2);
        assert_eq!(offer(&mut quota, 1000..2000, |_| Sender::client("first")), 100);
        assert_eq!(offer(&mut quota, 2000..3000, |_| Sender::client("second")), 50);
        assert_eq!(offer(&mut quota, 1500..2000, |_| Sender::client("first")), 0);
        assert_eq!((quota.claims.range(..2).count(), quota.claims.len()), (2, 102));
    }

    #[test]
    fn the_rules_keep_half_against_any_number_of_clients() {
        let mut quota = Quota::new(1000);
        assert_eq!(offer(&mut quota, 0..100, |id| Sender::client(&id.to_string())), 100);
        assert_eq!(offer(&mut quota, 1000..2000, |_| Sender::RULES), 50);
        offer(&mut quota, 2000..3000, |id| Sender::client(&id.to_string()));
        assert_eq!(quota.claims.range(1000..2000).count(), 50);
    }

    #[test]
    fn a_target_that_fills_the_quota_gives_way_to_another_with_the_same_alert() {
        let claim = |instance, ends_ms| Claim::new(Sender::RULES, "a", 10, 0, ends_ms).of_target("job", instance);
        let mut quota = Quota::new(100);
        quota.set(0, claim("resolved", 0));
        assert_eq!((1..20).filter(|id| quota.admit(*id, claim("heavy", 1000 + i64::from(*id)), 0).is_ok()).count(), 10);
        assert_eq!(quota.admit(77, claim("light", 2000), 0), Ok(vec![10]));
        assert_eq!(quota.admit(10, claim("heavy", 1000), 0), Err(QuotaExceeded));
    }

    #[test]
    fn a_flood_of_many_targets_evicts_no_ordinary_one() {
        let claim = |instance: &str, ends_ms| Claim::new(Sender::RULES, "a", 10, 0, ends_ms).of_target("job", instance);
        for (targets, has_room_for_more) in [(100, true), (20_000, false)] {
            let (mut quota, ordinary) = (Quota::new(100_000), 50_000..50_005);
            ordinary.clone().for_each(|id| quota.set(id, claim("ordinary", 1000)));
            (0..20_000).for_each(|id| drop(quota.admit(id, claim(&(id % targets).to_string(), 1000).starting_at(1), 0)));
            ordinary.clone().for_each(|id| assert_eq!(quota.admit(id, claim("ordinary", 2000), 0), Ok(Vec::new())));
            assert!((30_000..30_010).all(|id| quota.admit(id, Claim::new(Sender::RULES, "b", 10, 0, 1000), 0).is_ok()));
            assert_eq!(quota.admit(40_000, claim("new", 2000), 0).is_ok(), has_room_for_more);
            assert_eq!(quota.claims.range(ordinary).count(), 5, "{targets} targets");
        }
    }

    #[test]
    fn a_refusal_drops_nothing_and_an_empty_room_keeps_nothing() {
        let mut quota = Quota::new(100);
        offer(&mut quota, 0..10, |_| Sender::client("a"));
        assert_eq!(quota.admit(77, Claim::new(Sender::client("b"), "a", 80, 0, 1000), 0), Err(QuotaExceeded));
        assert_eq!((0..10).filter_map(|id| quota.remove(&id)).count(), 10);
        assert!(quota.bytes.is_empty() && quota.by_size.is_empty() && quota.by_name.is_empty() && quota.by_leaf.is_empty());
    }
}
