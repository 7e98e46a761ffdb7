//! Confirms a leader from the reader's side: ReadIndex (Ongaro's thesis, 6.4) without a heartbeat (ARCHITECTURE.md, decision 6).
//!
//! A reader collects *views*, all taken after it began: a node's vote in a group and, from a leader, the index that it has
//! committed in its own term and the voters. The leader of vote V is confirmed when, in each of its voter sets, a majority
//! has no vote above V. Why that suffices: had a newer leader V′ > V acknowledged anything before the reader began, a majority
//! would have voted for V′ before that; it shares a node with the majority that answered the reader, and that node would have
//! shown V′ or more, because votes only grow. (Votes are read inside Raft's own task, so a vote that was answered is seen.)
//! No clock is involved.
//!
//! A reader on a follower counts towards the majority itself: with three nodes one request to the leader suffices,
//! and that one request serves all groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{Either, join_all};
use futures::stream::FuturesUnordered;
use openraft::ServerState;
use proto::raft as wire;
use tokio::sync::oneshot;
use tonic::{Response, Status};

use crate::groups::group::{Common, Group};
use crate::requests::barrier_queue::BarrierRound;
use crate::transport::network::peer_client;
use crate::transport::peers::{Lane, Peers};
use crate::types::{EntryAt, GroupId, LeaderId, NodeId};

/// A healthy peer answers much sooner, even under load. Callers that still wait then are served group by group.
const ROUND_TIMEOUT: Duration = Duration::from_millis(50);
/// A peer works on a request until all groups have answered, even if no caller waits. Beyond this many unanswered requests on the stream,
/// separate calls are used.
const UNANSWERED_MAX: usize = 64;
/// How long a search for the leader of a group without a local replica waits for a majority of its members.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);

/// One node's view of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoteView {
    /// Its latest vote.
    pub vote: LeaderId,
    /// Set if it leads and has committed an entry of its own term.
    pub claim: Option<Claim>,
}

/// A leader's commit index and voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The commit index.
    pub index: u64,
    /// One set of voters, or two while the membership changes.
    pub voters: Vec<BTreeSet<NodeId>>,
}

/// The views of all nodes, by group.
type Views = BTreeMap<GroupId, BTreeMap<NodeId, VoteView>>;

/// Serves a round: asks all peers that vote in any of its groups at once, and confirms each group as soon as the answers
/// suffice. Returns the callers that could not be served in time. `groups` are those of the round that this node holds.
pub async fn serve(common: &Common, groups: &[Arc<Group>], mut round: BarrierRound) -> BarrierRound {
    let peers: BTreeSet<NodeId> = groups.iter().flat_map(|group| group.voters()).filter(|node| *node != common.node).collect();
    let asked: Vec<GroupId> = round.groups().into_iter().collect();
    // The local views are read concurrently with the requests to peers.
    let local = async { (common.node, own_views(common.node, groups).await) };
    let ask = |peer| Either::Right(ask_views(&common.peers, peer, asked.clone()));
    let mut answers: FuturesUnordered<_> = peers.into_iter().map(ask).chain([Either::Left(local)]).collect();
    let mut views = Views::new();
    let timeout = tokio::time::sleep(ROUND_TIMEOUT);
    tokio::pin!(timeout);
    while !round.is_empty() {
        tokio::select! {
            Some((node, answer)) = answers.next() => {
                for (group, view) in answer {
                    views.entry(group).or_default().insert(node, view);
                }
                confirm_all(&views, &mut round);
            }
            () = &mut timeout => break,
        }
    }
    round
}

/// Finds the leader of a group without a local replica. All members are asked at once and a majority suffices, so one that hangs causes no
/// delay.
pub async fn find_leader(peers: &Arc<Peers>, members: BTreeSet<NodeId>, group: GroupId) -> Option<NodeId> {
    let mut answers: FuturesUnordered<_> = members.into_iter().map(|peer| ask_views(peers, peer, vec![group])).collect();
    let mut views = BTreeMap::new();
    let search = async {
        while let Some((peer, answer)) = answers.next().await {
            views.extend(answer.into_iter().filter(|(of, _)| *of == group).map(|(_, view)| (peer, view)));
            if let Some(Confirmed { leader, .. }) = confirmed(&views) {
                return Some(leader);
            }
        }
        None
    };
    tokio::time::timeout(SEARCH_TIMEOUT, search).await.ok().flatten()
}

fn confirm_all(views: &Views, round: &mut BarrierRound) {
    for group in round.groups() {
        if let Some(Confirmed { term, index, .. }) = views.get(&group).and_then(confirmed) {
            round.confirm(group, EntryAt { term, index });
        }
    }
}

async fn own_views(local: NodeId, groups: &[Arc<Group>]) -> Vec<(GroupId, VoteView)> {
    let views = join_all(groups.iter().map(|group| async move { Some((group.id, view_of(group, local).await?)) })).await;
    views.into_iter().flatten().collect()
}

/// Returns no views if the peer does not answer.
async fn ask_views(peers: &Arc<Peers>, peer: NodeId, groups: Vec<GroupId>) -> (NodeId, Vec<(GroupId, VoteView)>) {
    let channel = Arc::clone(peers);
    let stream = peers
        .views
        .to(peer, peers.address(peer), |requests| async move { peer_client(&channel, peer, Lane::Control)?.views_stream(requests).await });
    let answer = match stream.unanswered() < UNANSWERED_MAX {
        true => stream.call(|id| wire::ViewsRequest { groups, id }).await,
        // The stream is blocked by an earlier request for a group that hangs.
        false => ask_once(peers, peer, groups).await,
    };
    (peer, answer.map_or_else(|_| Vec::new(), |answer| answer.groups.into_iter().map(view_from_proto).collect()))
}

/// Asks in a separate call, which the peer cancels when its caller is gone.
async fn ask_once(peers: &Peers, peer: NodeId, groups: Vec<GroupId>) -> Result<wire::ViewsAnswer, Status> {
    let answer = peer_client(peers, peer, Lane::Control)?.views(wire::ViewsRequest { groups, id: 0 }).await;
    answer.map(Response::into_inner)
}

/// This node's own view of a group it holds; `None` when Raft of the group has ended.
pub async fn view_of(group: &Group, local: NodeId) -> Option<VoteView> {
    // `with_raft_state` logs an error when its caller is gone, which happens whenever other nodes answer first.
    let (answer, view) = oneshot::channel();
    let read = group.raft.external_request(move |state| {
        let vote = state.vote_ref();
        let leader = *vote.leader_id();
        let leads = state.server_state == ServerState::Leader && vote.is_committed() && leader.node_id == local;
        let committed = state.cluster_committed().filter(|id| leads && *id.committed_leader_id() == leader);
        let voters = || state.membership_state.effective().membership().get_joint_config().clone();
        let _ = answer.send(VoteView { vote: leader, claim: committed.map(|id| Claim { index: id.index(), voters: voters() }) });
    });
    read.await.ok()?;
    view.await.ok()
}

/// A leader that a majority has confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmed {
    pub leader: NodeId,
    pub term: u64,
    /// Committed up to here: the read index.
    pub index: u64,
}

/// The group's leader, if these views confirm one.
pub fn confirmed(views: &BTreeMap<NodeId, VoteView>) -> Option<Confirmed> {
    let (vote, claim) = views.values().filter_map(|view| Some((view.vote, view.claim.as_ref()?))).max_by_key(|(vote, _)| *vote)?;
    let stands_by = |node: &NodeId| views.get(node).is_some_and(|view| view.vote <= vote);
    let has_majority = |voters: &BTreeSet<NodeId>| 2 * voters.iter().filter(|node| stands_by(node)).count() > voters.len();
    let is_confirmed = claim.voters.iter().all(has_majority);
    is_confirmed.then_some(Confirmed { leader: vote.node_id, term: vote.term, index: claim.index })
}

pub fn view_to_proto(group: GroupId, view: &VoteView) -> wire::GroupView {
    let voters = |set: &BTreeSet<NodeId>| wire::VoterSet { voters: set.iter().copied().collect() };
    wire::GroupView {
        group,
        term: view.vote.term,
        node_id: view.vote.node_id,
        claim: view
            .claim
            .as_ref()
            .map(|claim| wire::LeaderClaim { index: claim.index, configs: claim.voters.iter().map(voters).collect() }),
    }
}

pub fn view_from_proto(view: wire::GroupView) -> (GroupId, VoteView) {
    let voters = |set: wire::VoterSet| set.voters.into_iter().collect();
    // A claim without voters would count as confirmed without a single vote.
    let claim = view.claim.filter(|claim| !claim.configs.is_empty() && claim.configs.iter().all(|set| !set.voters.is_empty()));
    let claim = claim.map(|claim| Claim { index: claim.index, voters: claim.configs.into_iter().map(voters).collect() });
    (view.group, VoteView { vote: LeaderId { term: view.term, node_id: view.node_id }, claim })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn vote(term: u64, node_id: NodeId) -> LeaderId {
        LeaderId { term, node_id }
    }

    fn follower(term: u64, node: NodeId) -> VoteView {
        VoteView { vote: vote(term, node), claim: None }
    }

    fn leader(term: u64, node: NodeId, index: u64, voters: &[&[NodeId]]) -> VoteView {
        let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
        VoteView { vote: vote(term, node), claim: Some(Claim { index, voters }) }
    }

    fn confirmed(views: &BTreeMap<NodeId, VoteView>) -> Option<u64> {
        super::confirmed(views).map(|confirmed| confirmed.index)
    }

    #[test]
    fn a_majority_that_stands_by_the_leader_confirms_it() {
        let claim = leader(4, 1, 90, &[&[1, 2, 3]]);
        assert_eq!(confirmed(&BTreeMap::from([(1, claim.clone())])), None, "the leader alone");
        assert_eq!(confirmed(&BTreeMap::from([(1, claim.clone()), (2, follower(4, 1))])), Some(90));
        assert_eq!(confirmed(&BTreeMap::from([(1, claim.clone()), (2, follower(3, 2))])), Some(90), "behind is not against");
        assert_eq!(confirmed(&BTreeMap::from([(1, claim.clone()), (2, follower(5, 3))])), None, "it voted for a newer one");
        assert_eq!(confirmed(&BTreeMap::from([(1, claim.clone()), (9, follower(4, 1))])), None, "no voter");
        assert_eq!(confirmed(&BTreeMap::from([(2, follower(4, 1)), (3, follower(4, 1))])), None, "no leader");
        let two = BTreeMap::from([(1, claim), (2, leader(5, 2, 95, &[&[1, 2, 3]])), (3, follower(5, 2))]);
        assert_eq!(super::confirmed(&two).map(|it| (it.leader, it.index)), Some((2, 95)), "the newer of two who claim to lead");
        assert_eq!(confirmed(&BTreeMap::from([(7, leader(1, 7, 3, &[&[7]]))])), Some(3), "alone it is the majority");
    }

    #[test]
    fn a_joint_membership_needs_both_majorities() {
        let claim = leader(4, 1, 90, &[&[1, 2, 3], &[3, 4, 5]]);
        let mut views = BTreeMap::from([(1, claim), (2, follower(4, 1)), (3, follower(4, 1))]);
        assert_eq!(confirmed(&views), None);
        views.insert(5, follower(4, 1));
        assert_eq!(confirmed(&views), Some(90));
    }

    #[test]
    fn views_travel() {
        for view in [follower(7, 2), leader(9, 3, 1234, &[&[1, 2, 3], &[2]])] {
            assert_eq!(view_from_proto(view_to_proto(5, &view)), (5, view));
        }
        let empty = wire::GroupView { group: 5, term: 1, node_id: 1, claim: Some(wire::LeaderClaim { index: 3, configs: vec![] }) };
        assert_eq!(view_from_proto(empty).1.claim, None);
    }

    /// Elections and writes in a group of five, in random order; some deposed leaders never step down.
    #[derive(Clone, Debug)]
    enum Event {
        /// The node requests votes from `asked`.
        Stand { node: u64, asked: Vec<u64> },
        /// The node, if it acts as leader, replicates a write to those of `reached` that still accept its vote.
        Write { node: u64, reached: Vec<u64> },
    }

    fn event() -> impl Strategy<Value = Event> {
        let nodes = || proptest::collection::vec(1..=5u64, 0..6);
        prop_oneof![
            (1..=5u64, nodes()).prop_map(|(node, asked)| Event::Stand { node, asked }),
            (1..=5u64, nodes()).prop_map(|(node, reached)| Event::Write { node, reached }),
        ]
    }

    #[derive(Default)]
    struct Model {
        votes: BTreeMap<NodeId, LeaderId>,
        /// The vote and commit index of each node that acts as leader.
        leading: BTreeMap<NodeId, (LeaderId, u64)>,
        acknowledged: u64,
    }

    impl Model {
        fn vote_of(&self, node: NodeId) -> LeaderId {
            self.votes.get(&node).copied().unwrap_or(vote(0, 0))
        }

        fn grant(&mut self, nodes: impl Iterator<Item = NodeId>, wanted: LeaderId) -> bool {
            let granting: BTreeSet<NodeId> = nodes.filter(|node| self.vote_of(*node) <= wanted).collect();
            granting.iter().for_each(|node| {
                self.votes.insert(*node, wanted);
                self.leading.retain(|leader, (with, _)| leader != node || *with == wanted);
            });
            granting.len() >= 3
        }

        fn run(&mut self, event: &Event) {
            match event {
                Event::Stand { node, asked } => {
                    let wanted = vote(self.vote_of(*node).term + 1, *node);
                    if self.grant(asked.iter().copied().chain([*node]), wanted) {
                        // Its first entry commits everything before.
                        self.acknowledged += 1;
                        self.leading.insert(*node, (wanted, self.acknowledged));
                    }
                }
                Event::Write { node, reached } => {
                    let Some((with, _)) = self.leading.get(node).copied() else { return };
                    if self.grant(reached.iter().copied().chain([*node]), with) {
                        self.acknowledged += 1;
                        self.leading.insert(*node, (with, self.acknowledged));
                    }
                }
            }
        }

        fn view(&self, node: NodeId) -> VoteView {
            let claim = self.leading.get(&node).map(|(_, index)| Claim { index: *index, voters: vec![BTreeSet::from([1, 2, 3, 4, 5])] });
            VoteView { vote: self.vote_of(node), claim }
        }
    }

    proptest! {
        #[test]
        fn what_was_acknowledged_before_is_never_missed(
            before in proptest::collection::vec(event(), 0..40),
            meanwhile in proptest::collection::vec((event(), 1..=5u64), 0..12),
        ) {
            let mut model = Model::default();
            before.iter().for_each(|event| model.run(event));
            let acknowledged = model.acknowledged;
            let mut views = BTreeMap::new();
            for (event, seen) in &meanwhile {
                views.insert(*seen, model.view(*seen));
                if let Some(index) = confirmed(&views) {
                    prop_assert!(index >= acknowledged, "confirmed {index}, but {acknowledged} was acknowledged before");
                }
                model.run(event);
            }
        }
    }
}
