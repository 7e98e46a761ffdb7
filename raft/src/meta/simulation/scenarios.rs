//! Histories that once went wrong, or that operators count on.

use super::*;

fn settled(mut world: World) -> World {
    world.settle();
    world.check_settled();
    world
}

#[test]
fn one_node_grows_to_three() {
    let mut world = World::new(1, 4);
    assert!(world.state.shards.values().all(|placement| placement.replicas.len() == 1));
    world.happen(Event::Admit);
    let mut world = settled(world);
    assert_eq!(world.state.meta.replicas.len(), 1, "two voters are no better than one");
    assert_eq!(world.state.meta.learners.len(), 1);
    world.happen(Event::Admit);
    let world = settled(world);
    assert_eq!(world.state.meta.replicas.len(), 3);
    assert!(world.state.shards.values().all(|placement| placement.replicas.len() == 3));
}

#[test]
fn a_dead_node_is_replaced_under_a_new_id() {
    let mut world = World::new(3, 6);
    world.happen(Event::Kill { node: 3 });
    world.happen(Event::Rounds { count: 20, mask: u64::MAX });
    world.happen(Event::Admit);
    world.happen(Event::Drain { node: 3, replacement: Some(4) });
    world.happen(Event::Rounds { count: 200, mask: u64::MAX });
    assert_eq!(world.state.member(3).unwrap().state, MemberState::Removed);
    let expected = BTreeSet::from([1, 2, 4]);
    assert!(world.state.placements().all(|(_, placement)| placement.replicas == expected));
    let answer = world.apply(MetaCommand::Announce { node: 3, grpc: "g3".into(), http: "h3".into(), format: 1 });
    assert!(answer.is_refusal(), "a removed id is dead: {answer:?}");
}

/// Node 4 has all shards of the dead node 3, whose vote in the meta group is still to be taken.
fn with_shards_replaced() -> World {
    let mut world = World::new(3, 6);
    world.happen(Event::Admit);
    world.settle();
    world.happen(Event::Kill { node: 3 });
    world.happen(Event::Drain { node: 3, replacement: Some(4) });
    while world.state.holds_shards(3) {
        world.round(u64::MAX);
    }
    world
}

/// Seed 3336 of the simulation: the meta group went on with two voters, and an operator had been told that the replacement was over.
#[test]
fn a_node_is_removed_only_when_its_replacement_votes() {
    let mut world = with_shards_replaced();
    world.happen(Event::Kill { node: 4 });
    world.happen(Event::Rounds { count: 2, mask: u64::MAX });
    world.happen(Event::Revive { node: 4 });
    while !world.state.member(3).unwrap().is_removed() {
        assert!(world.state.meta.replicas.contains(&3) || world.state.meta.replicas.len() == 3, "{:?}", world.state.meta);
        world.round(u64::MAX);
    }
    assert_eq!(world.state.meta.replicas, BTreeSet::from([1, 2, 4]));
}

#[test]
fn another_node_takes_the_vote_when_the_replacement_is_not_ready() {
    let mut world = with_shards_replaced();
    world.happen(Event::Kill { node: 4 });
    world.happen(Event::Admit);
    world.happen(Event::Rounds { count: 3, mask: u64::MAX });
    let meta = &world.state.meta;
    assert!(meta.replicas_next().contains(&5), "{meta:?}");
    settled(world);
}

/// The new leader has never heard of the node, so it cannot tell how far it lags.
#[test]
fn a_move_ends_when_the_new_voter_dies_beside_a_change_of_leader() {
    let mut world = World::new(3, 6);
    world.happen(Event::Admit);
    world.settle();
    world.happen(Event::Drain { node: 1, replacement: Some(4) });
    let is_changing = |world: &World| world.state.meta.moving.as_ref().is_some_and(|change| change.stage == MoveStage::ChangeVoters);
    while !is_changing(&world) {
        world.round(u64::MAX);
    }
    world.happen(Event::Kill { node: 4 });
    let meta = world.groups.get_mut(&META_GROUP).unwrap();
    meta.leader = Some(2);
    meta.lag.remove(&4);
    world.happen(Event::Rounds { count: 40, mask: u64::MAX });
    assert_eq!(world.state.meta.moving, None);
    settled(world);
}

#[test]
fn a_removed_node_leaves_two_replicas_until_a_third_node_comes() {
    let mut world = World::new(3, 6);
    world.happen(Event::Drain { node: 2, replacement: None });
    let mut world = settled(world);
    assert!(world.state.placements().all(|(_, placement)| placement.replicas == BTreeSet::from([1, 3])));
    world.happen(Event::Admit);
    let world = settled(world);
    assert!(world.state.placements().all(|(_, placement)| placement.replicas == BTreeSet::from([1, 3, 4])));
}

#[test]
fn a_move_to_a_node_that_dies_is_withdrawn() {
    let mut world = World::new(4, 8);
    world.happen(Event::Drain { node: 1, replacement: None });
    world.happen(Event::Rounds { count: 1, mask: u64::MAX });
    let arriving: Vec<NodeId> = world.state.placements().flat_map(|(_, placement)| placement.arriving()).collect();
    assert!(!arriving.is_empty());
    arriving.iter().for_each(|&node| world.happen(Event::Kill { node }));
    world.happen(Event::Rounds { count: 20, mask: u64::MAX });
    let still: BTreeSet<NodeId> = world.state.placements().flat_map(|(_, placement)| placement.arriving()).collect();
    assert!(arriving.iter().all(|node| !still.contains(node)), "{still:?} still wait for one of {arriving:?}");
    settled(world);
}

/// A deposed leader of the meta group withdraws a learner that is about to get its vote: it must be added again, or the
/// change of voters fails for ever.
#[test]
fn a_learner_removed_late_is_added_again() {
    let mut world = World::new(4, 8);
    world.happen(Event::Drain { node: 1, replacement: None });
    let changing = |world: &World| {
        let mut placements = world.state.placements();
        let at_last_stage = |placement: &Placement| placement.moving.as_ref().is_some_and(|change| change.stage == MoveStage::ChangeVoters);
        placements.find(|(_, placement)| at_last_stage(placement)).map(|(group, placement)| (group, placement.arriving()))
    };
    let found = (0..50).find_map(|_| {
        world.round(u64::MAX);
        changing(&world)
    });
    let (group, nodes) = found.expect("some move gets as far as changing voters");
    world.carry_out(Action::RemoveLearners { group, nodes });
    settled(world);
}

/// Replicas of each shard that answer.
fn live_replicas(world: &World) -> Vec<usize> {
    let live = |placement: &Placement| placement.replicas.iter().filter(|node| world.is_alive(**node)).count();
    world.state.shards.values().map(live).collect()
}

#[test]
fn replicas_of_a_node_that_stays_away_move_to_others_and_come_back_with_it() {
    let mut world = World::new(5, 10);
    world.happen(Event::Kill { node: 3 });
    world.happen(Event::Rounds { count: ROUNDS_UNTIL_AWAY as usize - 2, mask: u64::MAX });
    assert!(world.state.holds_shards(3), "it may come back");
    world.happen(Event::Rounds { count: 200, mask: u64::MAX });
    assert!(!world.state.holds_shards(3));
    assert_eq!(live_replicas(&world), [3; 10]);
    // The same for one more: three of five are a majority.
    world.happen(Event::Kill { node: 5 });
    world.happen(Event::Rounds { count: 200, mask: u64::MAX });
    assert_eq!(live_replicas(&world), [3; 10]);
    settled(world);
}

#[test]
fn nothing_moves_when_there_is_no_node_to_take_it_or_most_are_away() {
    let mut world = World::new(3, 6);
    world.happen(Event::Kill { node: 3 });
    world.happen(Event::Rounds { count: 100, mask: u64::MAX });
    assert!(world.state.shards.values().all(|placement| placement.replicas == BTreeSet::from([1, 2, 3])));

    let mut world = World::new(5, 10);
    let before = world.state.shards.clone();
    (1..=3).for_each(|node| world.happen(Event::Kill { node }));
    world.happen(Event::Rounds { count: 100, mask: u64::MAX });
    assert_eq!(world.state.shards, before);
    settled(world);
}

#[test]
fn a_learner_takes_the_vote_of_a_node_that_stays_away() {
    let mut world = World::new(3, 6);
    world.happen(Event::Admit);
    world.settle();
    let learner = *world.state.meta.learners.first().expect("four nodes have three voters");
    let voter = *world.state.meta.replicas.first().expect("a voter");
    world.happen(Event::Kill { node: voter });
    world.happen(Event::Rounds { count: 100, mask: u64::MAX });
    assert!(world.state.meta.replicas.contains(&learner) && !world.state.meta.replicas.contains(&voter), "{:?}", world.state.meta);
    settled(world);
}

#[test]
fn the_format_version_rises_when_the_last_member_is_upgraded() {
    let mut world = World::new(2, 2);
    let upgrade = |world: &mut World, node: u64| {
        world.apply(MetaCommand::Announce { node, grpc: format!("g{node}"), http: format!("h{node}"), format: 2 });
        world.state.format_version()
    };
    assert_eq!(upgrade(&mut world, 1), 1);
    world.happen(Event::Admit);
    assert_eq!(upgrade(&mut world, 2), 1, "the new member has not announced its version");
    assert_eq!(upgrade(&mut world, 3), 2);
    world.happen(Event::Admit);
    assert_eq!(world.state.format_version(), 2);
}
