//! Distinguishes a target that is down from a node that cannot reach it.
//!
//! A node can be connected to the cluster but cut off from the targets, and must not report them as down. So if a target does not respond,
//! and no other target has responded meanwhile, the node asks its peers to try. If one of them succeeds, the node tries a few targets
//! that responded before. Unless most of these respond, or several of one job, it gives up all its targets until it reaches the first
//! one again.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use proto::scrape as wire;
use proto::scrape::scrape_client::ScrapeClient;
use raft::{Node, NodeId};
use rand::seq::SliceRandom;
use scraping::scrape_target::{Failure, Target};
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

use super::quota::Quota;
use super::request::{Job, RawResponse, ScrapeError};
use crate::fairness::{Lease, Share};
use crate::system::mutex::Mutex;

/// Peers are asked after this time, well before the scrape timeout, so that the targets can move before their next scrape.
const PEER_CHECK_DELAY: Duration = Duration::from_millis(1500);
/// A check that takes longer has failed: the target is slow for everyone.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval between checks whether the target is reachable again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Peers are asked about this many targets at once, and each question keeps its slot a little longer. Tens of thousands of targets can be
/// down, and the calls arrive on the threads that carry heartbeats.
const QUESTIONS_MAX: usize = 16;
const QUESTION_PAUSE: Duration = Duration::from_millis(200);
/// How many targets that responded are remembered, and how many of them a check tries.
const REMEMBERED_MAX: usize = 64;
const TRIED_MAX: usize = 5;
/// A check also tries this many targets each of this many jobs. One job rarely has as many on the node's own machine.
const TRIED_BY_JOB: usize = 3;

/// A target that has responded quickly, and the id of its quota.
type Responsive = (Weak<Job>, Weak<Target>, u64);

/// Tracks whether this node reaches its targets.
pub struct Reachability {
    node: Arc<Node>,
    /// The memory of all checks.
    share: Arc<Share>,
    /// When any target last responded.
    answered: Mutex<Option<Instant>>,
    questions: Arc<Semaphore>,
    /// When a peer last reached a target that this node did not.
    contradicted: Mutex<Option<Instant>>,
    /// Distinct targets, the newest first. One quota has at most half.
    responsive: Mutex<VecDeque<Responsive>>,
    /// When the last check of those began, and its result. Locked during a check.
    last_check: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

/// Whether the target sent no response. An error status or an invalid body is a response.
pub fn is_unreachable(answer: &Result<RawResponse, ScrapeError>) -> bool {
    matches!(answer, Err(ScrapeError::Failed(Failure::Request(_))))
}

impl Reachability {
    pub fn new(node: Arc<Node>, share: Arc<Share>) -> Reachability {
        Reachability {
            node,
            share,
            answered: Mutex::default(),
            questions: Arc::new(Semaphore::new(QUESTIONS_MAX)),
            contradicted: Mutex::default(),
            responsive: Mutex::default(),
            last_check: tokio::sync::Mutex::default(),
        }
    }

    /// Like [`Job::ask`], but asks the peers while the target does not respond.
    pub async fn ask(
        self: &Arc<Self>,
        job: &Arc<Job>,
        target: &Arc<Target>,
        quota: &Quota,
        held: &mut Lease,
    ) -> Result<RawResponse, ScrapeError> {
        let began = Instant::now();
        let checking = async {
            tokio::time::sleep(PEER_CHECK_DELAY).await;
            // Outside the target's quota, because it takes locks that all share.
            let (this, job, target) = (Arc::clone(self), Arc::clone(job), Arc::clone(target));
            _ = AbortOnDropHandle::new(tokio::spawn(async move { this.is_target_down(&job, &target, began).await })).await;
            std::future::pending().await
        };
        let answer = tokio::select! {
            answer = job.ask(target, &quota.outgoing, held) => answer,
            never = checking => never,
        };
        if !is_unreachable(&answer) {
            *self.answered.lock() = Some(Instant::now());
            if began.elapsed() < CHECK_TIMEOUT / 2 {
                self.remember(job, target, quota.id);
            }
        }
        answer
    }

    fn remember(&self, job: &Arc<Job>, target: &Arc<Target>, quota: u64) {
        let (mut responsive, mut of_quota) = (self.responsive.lock(), 0);
        responsive.retain(|(_, known, its_quota)| {
            of_quota += usize::from(*its_quota == quota);
            known.as_ptr() != Arc::as_ptr(target) && (*its_quota != quota || of_quota < REMEMBERED_MAX / 2)
        });
        responsive.push_front((Arc::downgrade(job), Arc::downgrade(target), quota));
        responsive.truncate(REMEMBERED_MAX);
    }

    /// Whether most of a few targets that responded before do so now. Not just any: a node that is cut off still reaches its own machine.
    /// Concurrent callers share a check.
    async fn reaches_most(&self) -> bool {
        let called = Instant::now();
        let mut last_check = self.last_check.lock().await;
        match *last_check {
            Some((began, is_reached)) if began >= called => return is_reached,
            Some((began, _)) => tokio::time::sleep_until((began + RECHECK_INTERVAL).into()).await,
            None => {}
        }
        let living = |(job, target, quota): &Responsive| Some((job.upgrade()?, target.upgrade()?, *quota));
        let mut targets = Vec::from_iter(self.responsive.lock().iter().filter_map(living));
        targets.shuffle(&mut rand::rng());
        let mut by_quota: HashMap<u64, Vec<_>> = HashMap::new();
        targets.iter().for_each(|target| by_quota.entry(target.2).or_default().push(target.clone()));
        let began = Instant::now();
        let any = &targets[..targets.len().min(TRIED_MAX)];
        // Otherwise the job with the most targets would decide where all jobs are scraped.
        let jobs = by_quota.values().filter(|_| by_quota.len() > 1).filter_map(|targets| targets.get(..TRIED_BY_JOB));
        let jobs = Vec::from_iter(jobs.take(TRIED_BY_JOB).map(|targets| self.count_reached(targets)));
        let (of_any, of_jobs) = tokio::join!(self.count_reached(any), join_all(jobs));
        let is_reached = 2 * of_any > any.len() || of_jobs.contains(&TRIED_BY_JOB);
        *last_check = Some((began, is_reached));
        is_reached
    }

    async fn count_reached(&self, targets: &[(Arc<Job>, Arc<Target>, u64)]) -> usize {
        join_all(targets.iter().map(|(job, target, _)| self.reaches(job, target))).await.into_iter().map(usize::from).sum()
    }

    /// Whether a target that has not responded since `began` is really down. It may take a few seconds.
    pub async fn is_target_down(self: &Arc<Self>, job: &Arc<Job>, target: &Arc<Target>, began: Instant) -> bool {
        if reaches_other_targets(*self.answered.lock(), began, Instant::now()) || self.node.meta().members.len() == 1 {
            return true;
        }
        let Ok(Ok(slot)) = tokio::time::timeout(PEER_CHECK_DELAY, Arc::clone(&self.questions).acquire_owned()).await else {
            // The answers about other targets stand for this one, unless those targets are at fault themselves.
            let is_contradicted = self.contradicted.lock().is_some_and(|at| at >= began);
            return !is_contradicted || self.reaches_most().await && !self.reaches(job, target).await;
        };
        let is_reached = self.others_reach(job, target).await;
        tokio::spawn(async move {
            tokio::time::sleep(QUESTION_PAUSE).await;
            drop(slot);
        });
        if !is_reached {
            return true;
        }
        *self.contradicted.lock() = Some(Instant::now());
        if self.reaches_most().await {
            // Unless the network has recovered since, the fault is with this target.
            return !self.reaches(job, target).await;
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
        let mut held = self.share.lease();
        let asking = tokio::time::timeout(CHECK_TIMEOUT, job.checks.run(Box::pin(job.ask(target, &job.checks, &mut held))));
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
