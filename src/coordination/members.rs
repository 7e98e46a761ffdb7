//! The live nodes, among which rule groups and targets are distributed.
//!
//! The leader of the meta group derives one list from Raft's rounds of probes ([`raft::Probes`]) and commits it to the store. Every node
//! computes the owner of any work from that list alone, so all nodes agree on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raft::{MetaState, Node, NodeId, ProbeRound};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until, timeout};

use super::ownership::{Epoch, LEADER_POLL_INTERVAL, owner, while_leader};
use super::store;

/// The key of [`Members`].
pub const MEMBERS: &str = "tern/members";
/// A node that has not answered for this long loses its work.
pub const FAILURE_TIMEOUT: Duration = Duration::from_millis(1500);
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
    let mut detector = FailureDetector::new(&Members::of(&node.meta()), Instant::now() - LEADER_POLL_INTERVAL);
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
struct FailureDetector(BTreeMap<NodeId, LiveNode>);

struct LiveNode {
    last_answer: Instant,
    is_ready: bool,
    /// Since when it has answered and reached its targets without interruption.
    can_scrape_since: Option<Instant>,
}

impl FailureDetector {
    /// A new leader assumes that the listed nodes answered when it was elected.
    fn new(listed: &Members, elected: Instant) -> FailureDetector {
        let live =
            |id| LiveNode { last_answer: elected, is_ready: false, can_scrape_since: listed.scrapers.contains(id).then_some(elected) };
        FailureDetector(listed.evaluators.union(&listed.scrapers).map(|id| (*id, live(id))).collect())
    }

    /// Returns the list that should follow `listed`. Only `active` members get work.
    fn observe(&mut self, round: &ProbeRound, listed: &Members, active: &BTreeSet<NodeId>) -> Members {
        let now = round.ended;
        for (id, status) in &round.answers {
            let work = status.work.unwrap_or_default();
            let since = self.0.remove(id).and_then(|node| node.can_scrape_since).unwrap_or(now);
            if work.started && !work.stopping {
                let can_scrape_since = (!work.targets_unreachable).then_some(since);
                self.0.insert(*id, LiveNode { last_answer: now, is_ready: status.ready, can_scrape_since });
            }
        }
        self.0.retain(|id, node| active.contains(id) && now.duration_since(node.last_answer) < FAILURE_TIMEOUT);
        // If no node qualifies, the work stays where it is.
        let select = |listed: &BTreeSet<NodeId>, qualifies: &dyn Fn(&LiveNode, bool) -> bool| {
            let nodes: BTreeSet<NodeId> =
                self.0.iter().filter(|(id, node)| qualifies(node, listed.contains(*id))).map(|(id, _)| *id).collect();
            if nodes.is_empty() { listed.clone() } else { nodes }
        };
        Members {
            // No node is ready while shards elect leaders, so a listed one need not be.
            evaluators: select(&listed.evaluators, &|node, is_listed| is_listed || node.is_ready),
            scrapers: select(&listed.scrapers, &|node, is_listed| {
                node.can_scrape_since.is_some_and(|since| is_listed || listed.scrapers.is_empty() || now.duration_since(since) >= PROBATION)
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::raft::{NodeStatus, WorkStatus};

    use super::*;

    /// A leader of nodes 1 to 3 that commits every list.
    struct Leader {
        detector: FailureDetector,
        listed: Members,
        active: BTreeSet<NodeId>,
        now: Instant,
    }

    impl Leader {
        fn new(listed: &[NodeId]) -> Leader {
            let (nodes, now) = (BTreeSet::from_iter(listed.iter().copied()), Instant::now());
            let listed = Members { evaluators: nodes.clone(), scrapers: nodes };
            Leader { detector: FailureDetector::new(&listed, now), listed, active: BTreeSet::from([1, 2, 3]), now }
        }

        /// Runs rounds 500 ms apart and returns "evaluators/scrapers". Each node has a letter: ready, not ready, stopping, targets
        /// unreachable, opening its shards, or `-` for no answer.
        fn rounds(&mut self, count: usize, answers: &str) -> String {
            let status = |letter| {
                let work = WorkStatus {
                    started: letter != 'o',
                    stopping: letter == 's',
                    targets_unreachable: letter == 'u',
                    ..WorkStatus::default()
                };
                NodeStatus { ready: letter != 'n', work: Some(work), ..NodeStatus::default() }
            };
            for _ in 0..count {
                self.now += Duration::from_millis(500);
                let answers = (1..).zip(answers.chars()).filter(|(_, letter)| *letter != '-').map(|(id, letter)| (id, status(letter)));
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
    fn work_always_has_an_owner() {
        let mut leader = Leader::new(&[]);
        assert_eq!(leader.rounds(1, "rnn"), "1/123", "the first scrapers have no probation");
        assert_eq!(leader.rounds(1, "rrr"), "123/123");
        for answers in ["nnn", "uuu", "sss"] {
            assert_eq!(leader.rounds(4, answers), "123/123", "{answers}");
        }
    }
}
