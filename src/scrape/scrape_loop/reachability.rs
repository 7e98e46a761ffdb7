//! Distinguishes a target that is down from a node that cannot reach it.
//!
//! A node can be connected to the cluster but cut off from the targets, and must not report them as down. So if a target does not respond,
//! and no other target has responded meanwhile, the node asks its peers to try. If one of them succeeds, the node gives up all its targets
//! until it reaches that target again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::scrape as wire;
use proto::scrape::scrape_client::ScrapeClient;
use raft::{Node, NodeId};
use scraping::scrape_target::{Failure, Target};

use super::request::{Job, RawResponse, ScrapeError};
use crate::fairness::{FairBudget, Lease};
use crate::system::mutex::Mutex;

/// Peers are asked after this time, well before the scrape timeout, so that the targets can move before their next scrape.
const PEER_CHECK_DELAY: Duration = Duration::from_millis(1500);
/// A check that takes longer has failed: the target is slow for everyone.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval between checks whether the target is reachable again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Tracks whether this node reaches its targets.
pub struct Reachability {
    node: Arc<Node>,
    budget: Arc<FairBudget>,
    /// When any target last responded.
    answered: Mutex<Option<Instant>>,
}

/// Whether the target sent no response. An error status or an invalid body is a response.
pub fn is_unreachable(answer: &Result<RawResponse, ScrapeError>) -> bool {
    matches!(answer, Err(ScrapeError::Failed(Failure::Request(_))))
}

impl Reachability {
    pub fn new(node: Arc<Node>, budget: Arc<FairBudget>) -> Reachability {
        Reachability { node, budget, answered: Mutex::default() }
    }

    /// Like [`Job::ask`], but asks the peers while the target does not respond.
    pub async fn ask(self: &Arc<Self>, job: &Arc<Job>, target: &Arc<Target>, held: &mut Lease) -> Result<RawResponse, ScrapeError> {
        let began = Instant::now();
        let checking = async {
            tokio::time::sleep(PEER_CHECK_DELAY).await;
            self.is_target_down(job, target, began).await;
            std::future::pending().await
        };
        let answer = tokio::select! {
            answer = job.ask(target, held) => answer,
            never = checking => never,
        };
        if !is_unreachable(&answer) {
            *self.answered.lock() = Some(Instant::now());
        }
        answer
    }

    /// Whether a target that has not responded since `began` is really down. Waits up to twice [`CHECK_TIMEOUT`] for the peers.
    pub async fn is_target_down(self: &Arc<Self>, job: &Arc<Job>, target: &Arc<Target>, began: Instant) -> bool {
        if reaches_other_targets(*self.answered.lock(), began, Instant::now()) || !self.others_reach(job, target).await {
            return true;
        }
        if !self.node.probes().work_status(|work| std::mem::replace(&mut work.targets_unreachable, true)) {
            tracing::warn!(url = target.url, "no target responds, but another node reaches this one; handing over all targets");
            let (this, job, target) = (Arc::clone(self), Arc::clone(job), Arc::clone(target));
            tokio::spawn(async move {
                // If no other node reaches the target either, the fault is not this node's.
                while !this.reaches(&job, &target).await && this.others_reach(&job, &target).await {
                    tokio::time::sleep(RECHECK_INTERVAL).await;
                }
                this.node.probes().work_status(|work| work.targets_unreachable = false);
            });
        }
        false
    }

    /// Whether a target sends this node any response quickly.
    pub async fn reaches(&self, job: &Job, target: &Target) -> bool {
        let mut held = self.budget.share().lease();
        let asking = tokio::time::timeout(CHECK_TIMEOUT, job.ask(target, &mut held));
        asking.await.is_ok_and(|answer| !is_unreachable(&answer))
    }

    async fn others_reach(&self, job: &Job, target: &Target) -> bool {
        let meta = self.node.meta();
        let others = meta.members.values().filter(|member| !member.is_removed() && member.id != self.node.id());
        let name = wire::TargetId { job: job.config.job_name.clone(), hash: target.hash };
        let mut answers: FuturesUnordered<_> = others.map(|member| self.other_reaches(member.id, name.clone())).collect();
        while let Some(is_reached) = answers.next().await {
            if is_reached {
                return true;
            }
        }
        false
    }

    async fn other_reaches(&self, other: NodeId, target: wire::TargetId) -> bool {
        let Ok(channel) = self.node.channel(other) else { return false };
        let mut client = ScrapeClient::new(channel);
        let asking = client.reach(wire::ReachRequest { target: Some(target) });
        matches!(tokio::time::timeout(CHECK_TIMEOUT * 2, asking).await, Ok(Ok(answer)) if answer.get_ref().is_reached)
    }
}

/// Whether another target has responded recently, and after `began`.
fn reaches_other_targets(answered: Option<Instant>, began: Instant, now: Instant) -> bool {
    answered.is_some_and(|at| at >= began && now.duration_since(at) < PEER_CHECK_DELAY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_answers_since_then_and_of_late_show_a_way() {
        let began = Instant::now();
        let at = |seconds: f64| began + Duration::from_secs_f64(seconds);
        assert!(!reaches_other_targets(None, began, at(3.0)));
        assert!(reaches_other_targets(Some(at(2.0)), began, at(3.0)));
        assert!(!reaches_other_targets(Some(at(0.1)), began, at(3.0)), "it was cut off while it waited");
        assert!(!reaches_other_targets(Some(began), at(0.1), at(0.2)), "an answer before the request says nothing about it");
    }
}
