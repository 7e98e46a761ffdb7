//! Whether a target is at fault, or the way to it.
//!
//! A node may hear the whole cluster and still be cut off from the targets. Its failures would be false news about targets that are well. So
//! when a target does not answer, and no other one has answered meanwhile, this node asks the others whether they reach it. If one does, this
//! node gives its targets up until it reaches that one again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use proto::scrape as wire;
use proto::scrape::scrape_client::ScrapeClient;
use raft::{Node, NodeId};
use scraping::scrape_target::{Failure, Target};

use super::request::{Job, NoAnswer, Packed};
use crate::fairness::{FairBudget, Lease};

/// Others are asked once a target has not answered for so long, well before its time is up: who is cut off shall lose its targets before their
/// next moment.
const PATIENCE: Duration = Duration::from_millis(1500);
/// In so short a time others must have an answer, else the target is slow for all.
const OTHERS_LIMIT: Duration = Duration::from_millis(500);
/// Between two looks whether the way is free again.
const PAUSE: Duration = Duration::from_millis(500);

/// One a node.
pub struct SecondOpinion {
    node: Arc<Node>,
    budget: Arc<FairBudget>,
    /// When any target answered last.
    answered: Mutex<Option<Instant>>,
}

/// A target did not answer; everything else is an answer, though perhaps a bad one.
pub fn is_silence(answer: &Result<Packed, NoAnswer>) -> bool {
    matches!(answer, Err(NoAnswer::Failed(Failure::Request(_))))
}

impl SecondOpinion {
    pub fn new(node: Arc<Node>, budget: Arc<FairBudget>) -> SecondOpinion {
        SecondOpinion { node, budget, answered: Mutex::default() }
    }

    /// Asks a target as [`Job::ask`] does, and others about it while it is silent.
    pub async fn ask(self: &Arc<Self>, job: &Arc<Job>, target: &Arc<Target>, held: &mut Lease) -> Result<Packed, NoAnswer> {
        let began = Instant::now();
        let doubting = async {
            tokio::time::sleep(PATIENCE).await;
            self.is_at_fault(job, target, began).await;
            std::future::pending().await
        };
        let answer = tokio::select! {
            answer = job.ask(target, held) => answer,
            never = doubting => never,
        };
        if !is_silence(&answer) {
            *self.answered.lock() = Some(Instant::now());
        }
        answer
    }

    /// Whether the silence of a target that was asked at `began` is its own fault. Takes as long as others need to look, [`OTHERS_LIMIT`] and a
    /// little at most.
    pub async fn is_at_fault(self: &Arc<Self>, job: &Arc<Job>, target: &Arc<Target>, began: Instant) -> bool {
        if has_way(*self.answered.lock(), began, Instant::now()) || !self.others_reach(job, target).await {
            return true;
        }
        if !self.node.probes().work_status(|work| std::mem::replace(&mut work.targets_unreachable, true)) {
            tracing::warn!(url = target.url, "no target answers here and others reach this one: they take this node's targets over");
            let (this, job, target) = (Arc::clone(self), Arc::clone(job), Arc::clone(target));
            tokio::spawn(async move {
                // If it has gone for all, it says nothing any more.
                while !this.reaches(&job, &target).await && this.others_reach(&job, &target).await {
                    tokio::time::sleep(PAUSE).await;
                }
                this.node.probes().work_status(|work| work.targets_unreachable = false);
            });
        }
        false
    }

    /// Whether a target answers this node quickly, in whatever way.
    pub async fn reaches(&self, job: &Job, target: &Target) -> bool {
        let mut held = self.budget.share().lease();
        let asking = tokio::time::timeout(OTHERS_LIMIT, job.ask(target, &mut held));
        asking.await.is_ok_and(|answer| !is_silence(&answer))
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
        matches!(tokio::time::timeout(OTHERS_LIMIT * 2, asking).await, Ok(Ok(answer)) if answer.get_ref().is_reached)
    }
}

/// Whether this node reaches targets: another one has answered since `began`, and not long ago.
fn has_way(answered: Option<Instant>, began: Instant, now: Instant) -> bool {
    answered.is_some_and(|at| at >= began && now.duration_since(at) < PATIENCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_answers_since_then_and_of_late_show_a_way() {
        let began = Instant::now();
        let at = |seconds: f64| began + Duration::from_secs_f64(seconds);
        assert!(!has_way(None, began, at(3.0)));
        assert!(has_way(Some(at(2.0)), began, at(3.0)));
        assert!(!has_way(Some(at(0.1)), began, at(3.0)), "it was cut off while it waited");
        assert!(!has_way(Some(began), at(0.1), at(0.2)), "an answer before the request says nothing about it");
    }
}
