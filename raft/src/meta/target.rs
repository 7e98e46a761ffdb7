//! Which group's members should be changed next, and to what.
//!
//! In order of priority: the meta group adds joined nodes and drops drained ones; shards leave draining nodes; shards with too few replicas
//! get more; replicas of a node that has been down for long move to a live one; shards with too many replicas drop some; and when every
//! node is live, replicas are spread evenly. Each move strictly improves the cluster in this order, so the process ends.
//!
//! Nothing is ever placed on a node that does not answer, and no change is begun whose result could not commit with the
//! nodes that answer now.

use super::command::MetaCommand;
use super::ids::{GroupId, META_GROUP, NodeId, group_of};
use super::initial::replicas_possible;
use super::member::MemberState;
use super::observed::Observed;
use super::placement::Placement;
use super::state::MetaState;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// More voters would slow every write of the meta group down and hardly add availability.
pub const META_VOTERS_MAX: u32 = 5;

type Nodes = BTreeSet<NodeId>;

/// The next move to start, if any is due and possible.
pub fn next_move(state: &MetaState, observed: &Observed) -> Option<MetaCommand> {
    let target = Target { state, observed, loads: loads(state) };
    let (group, replicas, learners) = target.of_meta().or_else(|| target.of_shards()).or_else(|| target.spread())?;
    Some(MetaCommand::StartMove { group, replicas, learners })
}

/// Replicas each active node has, or will have once the moves under way are over.
fn loads(state: &MetaState) -> BTreeMap<NodeId, usize> {
    let mut loads: BTreeMap<NodeId, usize> = state.active_nodes().into_iter().map(|node| (node, 0)).collect();
    for node in state.shards.values().flat_map(|placement| placement.replicas_next()) {
        if let Some(load) = loads.get_mut(node) {
            *load += 1;
        }
    }
    loads
}

struct Target<'a> {
    state: &'a MetaState,
    observed: &'a Observed,
    loads: BTreeMap<NodeId, usize>,
}

impl Target<'_> {
    fn of_meta(&self) -> Option<(GroupId, Nodes, Nodes)> {
        let placement = &self.state.meta;
        if !self.is_ready(META_GROUP, placement) {
            return None;
        }
        let leaves = |node: &NodeId| self.is_draining(*node) && !self.state.holds_shards(*node) && !self.awaits_replacement(*node);
        let mut voters: Nodes = placement.replicas.iter().copied().filter(|node| !leaves(node)).collect();
        let mut learners: Nodes = placement.learners.iter().copied().filter(|node| !leaves(node)).collect();
        learners.extend(self.arriving_at_meta());
        self.promote(&mut voters, &mut learners);
        self.demote_away_voters(&mut voters, &mut learners);
        let changed = voters != placement.replicas || learners != placement.learners;
        (changed && self.observed.has_quorum(&voters)).then_some((META_GROUP, voters, learners))
    }

    /// A draining voter stays until its replacement, or another node, can take its vote: once a node is reported as removed, the operator
    /// relies on as many voters as before.
    fn awaits_replacement(&self, leaving: NodeId) -> bool {
        let placement = &self.state.meta;
        let preferred = self.state.member(leaving).and_then(|member| member.replacement).filter(|_| placement.replicas.contains(&leaving));
        let is_coming = |node| !placement.replicas.contains(&node) && self.may_come(node) && !self.observed.is_live(node);
        let able = |node: NodeId| self.observed.is_live(node) && !self.is_draining(node);
        preferred.is_some_and(is_coming) && !placement.learners.iter().copied().chain(self.arriving_at_meta()).any(able)
    }

    fn arriving_at_meta(&self) -> impl Iterator<Item = NodeId> {
        let present = self.state.meta.members();
        let staying = self.state.members.values().filter(|member| {
            let comes = matches!(member.state, MemberState::Joining | MemberState::Active);
            comes && self.observed.is_live(member.id)
        });
        staying.map(|member| member.id).filter(move |node| !present.contains(node))
    }

    /// Promotes learners until there are enough voters, but never makes their number even.
    fn promote(&self, voters: &mut Nodes, learners: &mut Nodes) {
        let staying = voters.iter().chain(learners.iter()).filter(|&&node| !self.is_draining(node)).count();
        let wanted = replicas_possible(META_VOTERS_MAX, staying);
        let able = |node: &&NodeId| self.observed.is_live(**node) && !self.is_draining(**node);
        let candidates: Vec<NodeId> = learners.iter().filter(able).copied().collect();
        for node in &candidates[..arrivals(voters.len(), wanted, candidates.len())] {
            learners.remove(node);
            voters.insert(*node);
        }
    }

    /// A voter that has been down for long swaps roles with a live learner. If the number of voters is even it is demoted without one,
    /// which lets the group survive one more failure.
    fn demote_away_voters(&self, voters: &mut Nodes, learners: &mut Nodes) {
        let able = |node: &&NodeId| self.observed.is_live(**node) && !self.is_draining(**node);
        let away: Vec<NodeId> = voters.iter().copied().filter(|&node| self.observed.is_away(node) && !self.is_draining(node)).collect();
        for node in away.into_iter().filter(|_| self.most_answer()) {
            let substitute = learners.iter().find(able).copied();
            if substitute.is_none() && voters.len() % 2 == 1 {
                return;
            }
            voters.remove(&node);
            learners.insert(node);
            voters.extend(substitute);
            learners.retain(|node| Some(*node) != substitute);
        }
    }

    fn of_shards(&self) -> Option<(GroupId, Nodes, Nodes)> {
        let ready = || self.state.shards.iter().filter(|(shard, placement)| self.is_ready(group_of(**shard), placement));
        let find = |wanted: &dyn Fn(&Placement) -> Option<Nodes>| {
            ready().find_map(|(&shard, placement)| {
                let replicas = wanted(placement)?;
                let sound = replicas != placement.replicas && self.observed.has_quorum(&replicas);
                sound.then_some((group_of(shard), replicas, Nodes::new()))
            })
        };
        find(&|placement| self.evict(placement))
            .or_else(|| find(&|placement| self.fill(placement)))
            .or_else(|| find(&|placement| self.replace(placement)))
            .or_else(|| find(&|placement| self.shrink(placement)))
    }

    /// The replicas without draining nodes, each replaced by another node if one is available.
    fn evict(&self, placement: &Placement) -> Option<Nodes> {
        let leaving: Nodes = placement.replicas.iter().copied().filter(|&node| self.is_draining(node)).collect();
        let mut replicas: Nodes = placement.replicas.difference(&leaving).copied().collect();
        for node in &leaving {
            if replicas.len() >= self.state.replication_factor as usize {
                break;
            }
            let taken: Nodes = replicas.union(&placement.replicas).copied().collect();
            match self.substitute(*node, &taken) {
                Substitute::Found(node) => drop(replicas.insert(node)),
                Substitute::Wait => return None,
                Substitute::None => {}
            }
        }
        (!leaving.is_empty() && !replicas.is_empty()).then_some(replicas)
    }

    fn substitute(&self, leaving: NodeId, taken: &Nodes) -> Substitute {
        let preferred = self.state.member(leaving).and_then(|member| member.replacement);
        if let Some(preferred) = preferred.filter(|node| !taken.contains(node) && self.may_come(*node)) {
            let ready = self.loads.contains_key(&preferred) && self.observed.is_live(preferred);
            return if ready { Substitute::Found(preferred) } else { Substitute::Wait };
        }
        match self.least_loaded(taken, 1).first() {
            Some(&node) => Substitute::Found(node),
            None if self.loads.keys().any(|node| !taken.contains(node) && self.may_come(*node)) => Substitute::Wait,
            None => Substitute::None,
        }
    }

    /// Whether a node is worth waiting for: it is joining or active, and not known to be down.
    fn may_come(&self, node: NodeId) -> bool {
        let state = self.state.member(node).map(|member| member.state);
        matches!(state, Some(MemberState::Joining | MemberState::Active)) && !self.observed.is_down(node)
    }

    fn fill(&self, placement: &Placement) -> Option<Nodes> {
        let wanted = replicas_possible(self.state.replication_factor, self.loads.len());
        let candidates = self.least_loaded(&placement.replicas, usize::MAX);
        let arrivals = arrivals(placement.replicas.len(), wanted, candidates.len());
        Some(placement.replicas.iter().copied().chain(candidates.into_iter().take(arrivals)).collect())
    }

    /// Moves one replica from a node that has been down for long to a live node, if there is one. Nothing moves while most nodes are
    /// unreachable: then the network is more likely at fault, and copying shards would only add load.
    fn replace(&self, placement: &Placement) -> Option<Nodes> {
        let away = *placement.replicas.iter().find(|node| self.observed.is_away(**node))?;
        let substitute = *self.least_loaded(&placement.replicas, 1).first().filter(|_| self.most_answer())?;
        Some(placement.replicas.iter().copied().filter(|node| *node != away).chain([substitute]).collect())
    }

    /// Whether a majority of all nodes answers.
    fn most_answer(&self) -> bool {
        let live: Nodes = self.state.members.values().filter(|member| !member.is_removed()).map(|member| member.id).collect();
        self.observed.has_quorum(&live)
    }

    /// Drops replicas beyond the replication factor: first on nodes that are down, then on those with the most replicas.
    fn shrink(&self, placement: &Placement) -> Option<Nodes> {
        let surplus = placement.replicas.len().checked_sub(self.state.replication_factor as usize)?;
        let mut nodes: Vec<NodeId> = placement.replicas.iter().copied().collect();
        nodes.sort_by_key(|node| (self.observed.is_live(*node), Reverse(self.loads.get(node)), *node));
        Some(nodes.into_iter().skip(surplus).collect())
    }

    /// Moves one replica from the node with the most to the node with the fewest, if they differ by two or more and nothing else is
    /// changing.
    fn spread(&self) -> Option<(GroupId, Nodes, Nodes)> {
        let members = || self.state.members.values().filter(|member| !member.is_removed());
        let calm = members().all(|member| member.is_active() && self.observed.is_live(member.id))
            && self.state.placements().all(|(group, placement)| self.is_ready(group, placement));
        let (&most, &high) = self.loads.iter().max_by_key(|&(node, load)| (*load, Reverse(*node)))?;
        let (&least, &low) = self.loads.iter().min_by_key(|&(node, load)| (*load, *node))?;
        if !calm || high < low + 2 {
            return None;
        }
        let movable = |placement: &Placement| placement.replicas.contains(&most) && !placement.replicas.contains(&least);
        let leads = |group| self.observed.led(group).is_some_and(|(leader, _)| leader == most);
        let candidates = self.state.shards.iter().filter(|(_, placement)| movable(placement));
        let (&shard, placement) = candidates.min_by_key(|(shard, _)| (leads(group_of(**shard)), **shard))?;
        let mut replicas = placement.replicas.clone();
        replicas.remove(&most);
        replicas.insert(least);
        Some((group_of(shard), replicas, Nodes::new()))
    }

    /// Whether the group has a leader, no change in progress, and the voters of its placement.
    fn is_ready(&self, group: GroupId, placement: &Placement) -> bool {
        let led = self.observed.led(group);
        placement.moving.is_none() && led.is_some_and(|(_, view)| !view.changing && view.voters == placement.replicas)
    }

    fn is_draining(&self, node: NodeId) -> bool {
        self.state.member(node).is_some_and(|member| member.state == MemberState::Draining)
    }

    /// Up to `count` active nodes that answer and are not `taken`, those with the fewest replicas first.
    fn least_loaded(&self, taken: &Nodes, count: usize) -> Vec<NodeId> {
        let able = |node: &NodeId| !taken.contains(node) && self.observed.is_live(*node);
        let mut nodes: Vec<(usize, NodeId)> = self.loads.iter().filter(|(node, _)| able(node)).map(|(&node, &load)| (load, node)).collect();
        nodes.sort();
        nodes.into_iter().take(count).map(|(_, node)| node).collect()
    }
}

enum Substitute {
    Found(NodeId),
    /// There is a substitute, but it is not available yet.
    Wait,
    /// There is none: the shard continues with one replica fewer.
    None,
}

/// How many candidates to add to `present` voters: as many as keep the total odd and at most `wanted`.
fn arrivals(present: usize, wanted: usize, candidates: usize) -> usize {
    let possible = (present + candidates).min(wanted);
    let odd = if possible % 2 == 1 { possible } else { possible.saturating_sub(1) };
    odd.saturating_sub(present)
}
