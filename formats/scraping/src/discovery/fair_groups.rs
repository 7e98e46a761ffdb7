//! Collects target groups within a budget. When it is full, the owner that takes most loses its largest group, so that the others keep
//! their targets. An owner is a namespace, a file or a service.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap};

use crate::target_group::TargetGroup;

use super::limits::DiscoveryBudget;

#[derive(Default)]
struct Owner {
    bytes: usize,
    /// The size and the number of each of its groups.
    groups: BinaryHeap<(usize, usize)>,
}

/// `G` is a group, or whatever identifies one.
pub struct FairGroups<G = TargetGroup> {
    budget: DiscoveryBudget,
    owner_budget: DiscoveryBudget,
    bytes: usize,
    /// The groups, numbered in the order in which they were added.
    groups: BTreeMap<usize, G>,
    added: usize,
    owners: HashMap<String, Owner>,
    by_bytes: BTreeSet<(usize, String)>,
}

impl FairGroups {
    /// Adds a group. Returns the sources of the groups that are left out to make room, which may include this one.
    #[must_use]
    pub fn add(&mut self, owner: &str, group: TargetGroup) -> Vec<String> {
        self.add_sized(owner, group.expanded_bytes(), group).into_iter().map(|group| group.source).collect()
    }
}

impl<G> FairGroups<G> {
    /// All groups must fit into `budget`, and those of one owner into `owner_budget`.
    pub fn new(budget: DiscoveryBudget, owner_budget: DiscoveryBudget) -> Self {
        FairGroups { budget, owner_budget, bytes: 0, groups: BTreeMap::new(), added: 0, owners: HashMap::new(), by_bytes: BTreeSet::new() }
    }

    /// Adds a group that counts as `bytes`, and returns the groups that are left out.
    #[must_use]
    pub fn add_sized(&mut self, owner: &str, bytes: usize, group: G) -> Vec<G> {
        let number = self.added;
        self.added += 1;
        self.groups.insert(number, group);
        self.change(owner, |owner| {
            owner.bytes += bytes;
            owner.groups.push((bytes, number));
        });
        let mut left_out = Vec::new();
        while let Some((most, owner)) = self.by_bytes.last()
            && *most > 0
            && !(self.budget.fits(self.bytes) && self.owner_budget.fits(*most))
        {
            let largest = self.change(&owner.clone(), |owner| owner.groups.pop().inspect(|(bytes, _)| owner.bytes -= bytes));
            left_out.extend(largest.and_then(|(_, number)| self.groups.remove(&number)));
        }
        left_out
    }

    /// The groups that fit, in the order in which they were added.
    pub fn finish(self) -> Vec<G> {
        self.groups.into_values().collect()
    }

    /// Changes an owner, and keeps the totals in step.
    fn change<T>(&mut self, name: &str, change: impl FnOnce(&mut Owner) -> T) -> T {
        let owner = self.owners.entry(name.to_owned()).or_default();
        self.by_bytes.remove(&(owner.bytes, name.to_owned()));
        self.bytes -= owner.bytes;
        let result = change(owner);
        self.bytes += owner.bytes;
        self.by_bytes.insert((owner.bytes, name.to_owned()));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_that_takes_most_loses_its_largest_group() {
        let budget = DiscoveryBudget::new(1 << 20);
        let mut groups = FairGroups::new(budget, budget);
        let mut add = |source: &str, targets: usize| {
            let targets = vec![TargetGroup::target("h:1"); targets];
            groups.add(&source[..1], TargetGroup { source: source.to_owned(), targets, ..TargetGroup::default() })
        };
        assert!([add("a1", 30), add("a2", 35), add("a3", 30)].concat().is_empty());
        assert_eq!(add("b1", 50), ["a2"]);
        assert_eq!(add("c1", 500), ["c1"]);
        assert_eq!(groups.finish().into_iter().map(|group| group.source).collect::<Vec<_>>(), ["a1", "a3", "b1"]);
    }
}
