//! The live nodes, among which rule groups and targets are distributed.
//!
//! The leader of the meta group derives one list from Raft's rounds of probes ([`raft::Probes`]) and commits it to the store. Every node
//! computes the owner of any work from that list alone, so all nodes agree on it.
//!
//! A node must also be healthy. With a nearly full disk it rejects the samples of its targets and rules, and if it does not apply the meta
//! group's log it does not see its assignments. An unhealthy node gets work only while no healthy one can take it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use proto::raft::{GroupStatus, NodeStatus};
use raft::{META_GROUP, MetaState, Node, NodeId, ProbeRound};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until, timeout};

use super::ownership::{Epoch, owner, while_leader};
use super::{quota, store};

/// The key of [`Members`].
pub const MEMBERS: &str = quota::MEMBERS;
/// A node that has not answered for this long loses its work.
pub const FAILURE_TIMEOUT: Duration = Duration::from_millis(1500);
/// A node that has not applied an entry of the meta group this long after its commit loses its work.
const LAG_MAX: Duration = Duration::from_secs(5);
/// A returning node gets targets after it has answered for this long, so that a flapping node does not move them back and forth.
const PROBATION: Duration = Duration::from_secs(5);
/// Raft starts a round every 500 ms, but later while it waits for a slow node or changes replicas. Then an extra round is started.
const ROUND_OVERDUE: Duration = Duration::from_millis(600);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping node waits to be removed from the list.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(1200);

/// The list of live nodes. Each set is empty only until a node first qualifies for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// Live nodes that have become ready. They evaluate rules.
    pub evaluators: BTreeSet<NodeId>,
    /// Live nodes that reach their targets and are past their probation. They scrape.
    pub scrapers: BTreeSet<NodeId>,
}

impl Members {
    pub fn of(meta: &MetaState) -> Members {
        store::json(&meta.kv, MEMBERS).unwrap_or_default()
    }

    /// Ends when the list changes.
    pub fn epoch(meta: &MetaState) -> Epoch {
        Epoch::of(&meta.kv, MEMBERS)
    }

    /// The node that evaluates the rule group with this path.
    pub fn evaluator(&self, group: &str) -> Option<NodeId> {
        owner(&self.evaluators, group.as_bytes())
    }

    /// The node that scrapes the target with this hash.
    pub fn scraper(&self, target: u64) -> Option<NodeId> {
        owner(&self.scrapers, &target.to_le_bytes())
    }
}

/// Maintains the list whenever this node leads the meta group. Never returns.
pub async fn run(node: Arc<Node>) {
    while_leader(&node, || async {
        tokio::join!(probe_when_overdue(&node), update_list(&node));
    })
    .await;
}

/// Asks the leader to reassign this node's work, and waits briefly until it has.
pub async fn leave(node: &Node) {
    node.probes().work_status(|work| work.stopping = true);
    if node.has_others() {
        let mut meta = node.watch_meta();
        let _ = timeout(LEAVE_TIMEOUT, meta.wait_for(|meta| !Members::of(meta).scrapers.contains(&node.id()))).await;
    }
}

async fn probe_when_overdue(node: &Node) {
    while node.leads_meta() {
        match node.probes().last_started().map(|started| started + ROUND_OVERDUE) {
            Some(due) if due > Instant::now() => sleep_until(due).await,
            _ => node.probe_members().await,
        }
    }
}

async fn update_list(node: &Node) {
    let mut rounds = node.probes().watch_rounds();
    let mut detector = FailureDetector::new(&Members::of(&node.meta()), Instant::now());
    while rounds.changed().await.is_ok() {
        let Some(round) = rounds.borrow_and_update().clone() else { continue };
        let meta = node.meta();
        let listed = Members::of(&meta);
        let next = detector.observe(&round, &listed, &meta.active_nodes());
        if next != listed {
            match Members::epoch(&meta).advance(node, &next, Vec::new(), Instant::now() + WRITE_TIMEOUT).await {
                Ok(()) => tracing::info!(evaluators = ?next.evaluators, scrapers = ?next.scrapers, "the list of live nodes has changed"),
                Err(error) => tracing::debug!(%error, "write the list of live nodes"),
            }
        }
    }
}

/// The nodes that have answered the leader within [`FAILURE_TIMEOUT`].
struct FailureDetector {
    nodes: BTreeMap<NodeId, LiveNode>,
    /// The meta group's commit index at each round of the last [`LAG_MAX`], oldest first.
    committed: VecDeque<(Instant, u64)>,
    /// The commit index of [`LAG_MAX`] ago, which a healthy node has applied. `None` until this node has led for that long.
    due_index: Option<u64>,
}

struct LiveNode {
    last_answer: Instant,
    is_ready: bool,
    /// Its disk is neither full nor slow, and it follows the meta group.
    is_healthy: bool,
    /// Since when it has answered and reached its targets without interruption.
    can_scrape_since: Option<Instant>,
}

impl FailureDetector {
    /// A new leader assumes that the listed nodes answered when it was elected.
    fn new(listed: &Members, elected: Instant) -> FailureDetector {
        let live = |id| {
            let can_scrape_since = listed.scrapers.contains(id).then_some(elected);
            LiveNode { last_answer: elected, is_ready: false, is_healthy: true, can_scrape_since }
        };
        let nodes = listed.evaluators.union(&listed.scrapers).map(|id| (*id, live(id))).collect();
        FailureDetector { nodes, committed: VecDeque::new(), due_index: None }
    }

    /// Returns the list that should follow `listed`. Only `active` members get work.
    fn observe(&mut self, round: &ProbeRound, listed: &Members, active: &BTreeSet<NodeId>) -> Members {
        let now = round.ended;
        let committed = round.answers.values().filter_map(meta_group).map(|group| group.committed_index).max();
        self.committed.push_back((now, committed.unwrap_or(0)));
        while let Some(&(_, index)) = self.committed.front().filter(|(at, _)| now.duration_since(*at) >= LAG_MAX) {
            self.due_index = Some(index);
            self.committed.pop_front();
        }
        for (id, status) in &round.answers {
            let work = status.work.unwrap_or_default();
            let since = self.nodes.remove(id).and_then(|node| node.can_scrape_since).unwrap_or(now);
            if work.started && !work.stopping {
                let can_scrape_since = (!work.targets_unreachable).then_some(since);
                // The previous leader may have removed the node for lagging. It must then reach the first commit index that this leader
                // saw.
                let was_removed = !listed.evaluators.is_empty() && !listed.evaluators.contains(id);
                let due_index = self.due_index.unwrap_or_else(|| if was_removed { self.committed[0].1 } else { 0 });
                let is_healthy =
                    !status.disk_full && !status.disk_slow && meta_group(status).is_some_and(|group| group.applied_index >= due_index);
                self.nodes.insert(*id, LiveNode { last_answer: now, is_ready: status.ready, is_healthy, can_scrape_since });
            }
        }
        self.nodes.retain(|id, node| active.contains(id) && now.duration_since(node.last_answer) < FAILURE_TIMEOUT);
        // If no node qualifies, the work stays where it is.
        let select = |listed: &BTreeSet<NodeId>, qualifies: &dyn Fn(&LiveNode, bool) -> bool| {
            let able = || self.nodes.iter().filter(|(id, node)| qualifies(node, listed.contains(*id)));
            let is_any_healthy = able().any(|(_, node)| node.is_healthy);
            let nodes: BTreeSet<NodeId> = able().filter(|(_, node)| node.is_healthy || !is_any_healthy).map(|(id, _)| *id).collect();
            if nodes.is_empty() { listed.clone() } else { nodes }
        };
        Members {
            // No node is ready while shards elect leaders, so a listed node stays listed even if it is not ready.
            evaluators: select(&listed.evaluators, &|node, is_listed| is_listed || node.is_ready),
            scrapers: select(&listed.scrapers, &|node, is_listed| {
                node.can_scrape_since.is_some_and(|since| is_listed || listed.scrapers.is_empty() || now.duration_since(since) >= PROBATION)
            }),
        }
    }
}

fn meta_group(status: &NodeStatus) -> Option<&GroupStatus> {
    status.groups.iter().find(|group| group.group == META_GROUP)
}

#[cfg(test)]
mod tests {
    use proto::raft::WorkStatus;

    use super::*;

    /// A leader of nodes 1 to 3 that commits every list.
    struct Leader {
        detector: FailureDetector,
        listed: Members,
        active: BTreeSet<NodeId>,
        now: Instant,
        committed: u64,
    }

    impl Leader {
        fn new(listed: &[NodeId]) -> Leader {
            let (nodes, now) = (BTreeSet::from_iter(listed.iter().copied()), Instant::now());
            let listed = Members { evaluators: nodes.clone(), scrapers: nodes };
            Leader { detector: FailureDetector::new(&listed, now), listed, active: BTreeSet::from([1, 2, 3]), now, committed: 0 }
        }

        /// Runs rounds 500 ms apart and returns "evaluators/scrapers". Each node has a letter: ready, not ready, stopping, targets
        /// unreachable, opening its shards, full disk, behind in the meta group, or `-` for no answer.
        fn rounds(&mut self, count: usize, answers: &str) -> String {
            let status = |letter, committed_index| {
                let work = WorkStatus {
                    started: letter != 'o',
                    stopping: letter == 's',
                    targets_unreachable: letter == 'u',
                    ..WorkStatus::default()
                };
                let applied_index = if letter == 'b' { 0 } else { committed_index };
                let groups = vec![GroupStatus { group: META_GROUP, committed_index, applied_index, ..GroupStatus::default() }];
                NodeStatus { ready: letter != 'n', disk_full: letter == 'f', groups, work: Some(work), ..NodeStatus::default() }
            };
            for _ in 0..count {
                self.now += Duration::from_millis(500);
                self.committed += 1;
                let answers = (1..)
                    .zip(answers.chars())
                    .filter(|(_, letter)| *letter != '-')
                    .map(|(id, letter)| (id, status(letter, self.committed)));
                self.listed =
                    self.detector.observe(&ProbeRound { ended: self.now, answers: answers.collect() }, &self.listed, &self.active);
            }
            [&self.listed.evaluators, &self.listed.scrapers].map(|nodes| nodes.iter().map(NodeId::to_string).collect::<String>()).join("/")
        }
    }

    #[test]
    fn a_silent_node_is_removed_after_three_rounds_and_scrapes_again_after_its_probation() {
        let mut leader = Leader::new(&[1, 2, 3]);
        assert_eq!(leader.rounds(2, "r-r"), "123/123", "a new leader waits as long as an old one");
        assert_eq!(leader.rounds(1, "r-r"), "13/13");
        assert_eq!(leader.rounds(1, "rnr"), "13/13");
        assert_eq!(leader.rounds(5, "rrr"), "123/13");
        assert_eq!(leader.rounds(3, "r-r"), "13/13");
        assert_eq!(leader.rounds(10, "rrr"), "123/13", "the probation has started again");
        assert_eq!(leader.rounds(1, "rrr"), "123/123");
    }

    #[test]
    fn a_node_gives_up_its_work_within_one_round() {
        let mut leader = Leader::new(&[1, 2, 3]);
        assert_eq!(leader.rounds(1, "rur"), "123/13", "unreachable targets do not affect rules");
        assert_eq!(leader.rounds(20, "rur"), "123/13");
        assert_eq!(leader.rounds(11, "rrs"), "12/12");
        leader.active.remove(&2);
        assert_eq!(leader.rounds(1, "rr-"), "1/1", "a draining node gets no work");
    }

    #[test]
    fn a_node_has_no_work_while_it_opens_its_shards() {
        let mut leader = Leader::new(&[1, 2, 3]);
        assert_eq!(leader.rounds(1, "ror"), "13/13", "it has restarted before it was missed");
        assert_eq!(leader.rounds(20, "ror"), "13/13");
        assert_eq!(leader.rounds(10, "rrr"), "123/13", "the probation begins when it has started");
        assert_eq!(leader.rounds(1, "rrr"), "123/123");
    }

    #[test]
    fn a_node_with_a_full_disk_has_work_only_if_all_others_are_full_too() {
        let mut leader = Leader::new(&[1, 2, 3]);
        assert_eq!(leader.rounds(11, "rfr"), "13/13");
        assert_eq!(leader.rounds(3, "ff-"), "12/12", "the work of a dead node still moves");
        assert_eq!(leader.rounds(11, "rrr"), "123/123");
    }

    #[test]
    fn a_node_that_does_not_apply_the_meta_log_loses_its_work() {
        let mut leader = Leader::new(&[1, 2, 3]);
        assert_eq!(leader.rounds(10, "rbr"), "123/123");
        assert_eq!(leader.rounds(1, "rbr"), "13/13");
        assert_eq!(leader.rounds(1, "rrr"), "123/123");
    }

    #[test]
    fn a_new_leader_gives_no_work_back_to_a_node_that_is_still_behind() {
        let mut leader = Leader::new(&[1, 3]);
        assert_eq!(leader.rounds(1, "rbr"), "13/13");
        assert_eq!(leader.rounds(1, "rrr"), "123/13");
    }

    #[test]
    fn work_always_has_an_owner() {
        let mut leader = Leader::new(&[]);
        assert_eq!(leader.rounds(1, "rnn"), "1/123", "the first scrapers have no probation");
        assert_eq!(leader.rounds(1, "rrr"), "123/123");
        for answers in ["nnn", "uuu", "sss"] {
            assert_eq!(leader.rounds(4, answers), "123/123", "{answers}");
        }
    }
}
