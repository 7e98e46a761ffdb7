//! Balances leaderships: decides which one to transfer next.
//!
//! The leader of a shard does most of its work (merging, proposing, sending), so every live node should lead about the same number of
//! shards. Elections place leaders at random, and a restarted node leads nothing.
//!
//! It never flaps: only a difference of two or more is a reason to act, each chain of transfers reduces the imbalance, a new
//! leader stays for [`LEADER_AGE_MS_MIN`], and nothing happens while some shard has no leader or is changing its membership.

use super::ids::{GroupId, META_GROUP, NodeId};
use super::observed::{Observed, ObservedGroup};
use super::state::MetaState;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Balancing does not replace a new leader for this long.
pub const LEADER_AGE_MS_MIN: u64 = 10_000;

/// Transfer the leadership of `group` from `from` to `to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transfer {
    pub group: GroupId,
    pub from: NodeId,
    pub to: NodeId,
}

/// The next transfer, if one is needed. Call again after it has happened.
pub fn next_transfer(state: &MetaState, observed: &Observed) -> Option<Transfer> {
    let shards: Vec<_> = state.placements().filter(|(group, _)| *group != META_GROUP).collect();
    let calm = shards.iter().all(|(group, _)| observed.led(*group).is_some_and(|(_, view)| !view.changing));
    if !calm {
        return None;
    }
    let candidates: BTreeSet<NodeId> = state.active_nodes().into_iter().filter(|&node| observed.is_live(node)).collect();
    let led: Vec<LedGroup> = shards
        .iter()
        .filter_map(|&(group, placement)| {
            let (leader, view) = observed.led(group)?;
            let fixed = placement.moving.is_some() || view.leader_age_ms < LEADER_AGE_MS_MIN;
            let transferees = if fixed { BTreeSet::new() } else { transferees(view, leader, &candidates) };
            Some(LedGroup { group, leader, transferees })
        })
        .collect();
    leave_draining(state, &led, &candidates).or_else(|| even_out(&led, &candidates))
}

/// A group, its leader, and the nodes that could take over now.
struct LedGroup {
    group: GroupId,
    leader: NodeId,
    transferees: BTreeSet<NodeId>,
}

fn transferees(view: &ObservedGroup, leader: NodeId, candidates: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let able = |node: &NodeId| *node != leader && candidates.contains(node) && view.has_caught_up(*node);
    view.voters.iter().copied().filter(able).collect()
}

fn loads(led: &[LedGroup], candidates: &BTreeSet<NodeId>) -> BTreeMap<NodeId, usize> {
    let mut loads: BTreeMap<NodeId, usize> = candidates.iter().map(|&node| (node, 0)).collect();
    for group in led {
        if let Some(load) = loads.get_mut(&group.leader) {
            *load += 1;
        }
    }
    loads
}

/// A draining node gives up its leaderships as soon as others can take them.
fn leave_draining(state: &MetaState, led: &[LedGroup], candidates: &BTreeSet<NodeId>) -> Option<Transfer> {
    let loads = loads(led, candidates);
    let stuck = led.iter().find(|group| !is_active(state, group.leader) && !group.transferees.is_empty())?;
    let to = *stuck.transferees.iter().min_by_key(|&node| (loads[node], *node))?;
    Some(Transfer { group: stuck.group, from: stuck.leader, to })
}

fn is_active(state: &MetaState, node: NodeId) -> bool {
    state.member(node).is_some_and(|member| member.is_active())
}

/// Finds the shortest chain of transfers from the node that leads the most shards to one that leads at least two fewer. The
/// last link of the chain goes first: it makes room, and the next round sees a shorter chain.
fn even_out(led: &[LedGroup], candidates: &BTreeSet<NodeId>) -> Option<Transfer> {
    let loads = loads(led, candidates);
    let mut sources: Vec<_> = loads.iter().map(|(&node, &load)| (load, node)).collect();
    sources.sort_by_key(|&(load, node)| (std::cmp::Reverse(load), node));
    sources
        .into_iter()
        .filter(|&(load, _)| load >= 2)
        .find_map(|(load, source)| chain_to(source, led, |node| loads.get(&node).is_some_and(|&other| other + 2 <= load)))
}

/// Searches the possible transfers breadth-first from `source`, and returns the last one of the chain that reaches a goal.
fn chain_to(source: NodeId, led: &[LedGroup], is_goal: impl Fn(NodeId) -> bool) -> Option<Transfer> {
    let mut seen = BTreeSet::from([source]);
    let mut queue = VecDeque::from([source]);
    while let Some(from) = queue.pop_front() {
        for group in led.iter().filter(|group| group.leader == from) {
            for &to in &group.transferees {
                if is_goal(to) {
                    return Some(Transfer { group: group.group, from, to });
                }
                if seen.insert(to) {
                    queue.push_back(to);
                }
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::{MemberState, MetaCommand, NewMember, group_of};
    use super::*;
    use crate::meta::observed::Health;
    use proptest::prelude::*;

    fn cluster(nodes: u64, shards: u32) -> MetaState {
        let member = |id| NewMember { id, grpc: format!("g{id}"), http: format!("h{id}") };
        let mut state = MetaState::default();
        state.apply(MetaCommand::Bootstrap {
            cluster_id: "c".to_string(),
            hash_key: [7; 16],
            members: (1..=nodes).map(member).collect(),
            shards,
            replication_factor: 3,
        });
        state
    }

    fn observe(state: &MetaState, leaders: &[NodeId]) -> Observed {
        let health = state.members.keys().map(|&node| (node, Health::Live)).collect();
        let mut observed = Observed { health, ..Observed::default() };
        for (&shard, placement) in &state.shards {
            let replicas = placement.replicas.clone();
            let view = ObservedGroup {
                leader: Some(leaders[shard as usize]),
                leader_age_ms: LEADER_AGE_MS_MIN,
                lag_entries: replicas.iter().map(|&node| (node, 0)).collect(),
                voters: replicas,
                ..ObservedGroup::default()
            };
            observed.groups.insert(group_of(shard), view);
        }
        observed
    }

    fn settle(state: &MetaState, leaders: &mut [NodeId]) -> usize {
        for round in 0..1000 {
            let Some(transfer) = next_transfer(state, &observe(state, leaders)) else { return round };
            let shard = transfer.group as usize - 1;
            assert_eq!(leaders[shard], transfer.from);
            assert!(state.shards[&(shard as u32)].replicas.contains(&transfer.to));
            leaders[shard] = transfer.to;
        }
        panic!("balance flaps: {leaders:?}");
    }

    proptest! {
        #[test]
        fn ends_evenly_from_anywhere(nodes in 1u64..8, per_node in 1u32..5, picks in prop::collection::vec(0usize..3, 40)) {
            let state = cluster(nodes, nodes as u32 * per_node);
            let pick = |(placement, pick): (&crate::meta::Placement, &usize)| {
                *placement.replicas.iter().nth(pick % placement.replicas.len()).unwrap()
            };
            let mut leaders: Vec<NodeId> = state.shards.values().zip(&picks).map(pick).collect();
            settle(&state, &mut leaders);
            let count = |node| leaders.iter().filter(|&&leader| leader == node).count();
            for node in 1..=nodes {
                let (led, share) = (count(node), per_node as usize);
                prop_assert!(led.abs_diff(share) <= 1, "node {node} leads {led} of a share of {share}");
            }
        }
    }

    #[test]
    fn waits_for_a_young_leader_and_for_calm() {
        let state = cluster(3, 6);
        let mut observed = observe(&state, &[1; 6]);
        assert!(next_transfer(&state, &observed).is_some());
        observed.groups.get_mut(&3).unwrap().leader = None;
        assert_eq!(next_transfer(&state, &observed), None);
        let mut observed = observe(&state, &[1; 6]);
        observed.groups.values_mut().for_each(|view| view.leader_age_ms = LEADER_AGE_MS_MIN - 1);
        assert_eq!(next_transfer(&state, &observed), None);
    }

    #[test]
    fn a_draining_or_silent_node_is_given_nothing() {
        let mut state = cluster(3, 6);
        state.apply(MetaCommand::Drain { node: 3, replacement: None });
        assert_eq!(state.member(3).unwrap().state, MemberState::Draining);
        let mut leaders = vec![3, 3, 1, 1, 1, 3];
        settle(&state, &mut leaders);
        assert_eq!(leaders.iter().filter(|&&leader| leader == 1).count(), 3);
        assert_eq!(leaders.iter().filter(|&&leader| leader == 2).count(), 3);
        let mut observed = observe(&state, &[1; 6]);
        observed.health.insert(2, Health::Suspect);
        assert_eq!(next_transfer(&state, &observed), None);
    }
}
