//! The health and metadata of all targets, collected from the nodes that scrape them.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use proto::scrape as wire;
use proto::scrape::scrape_client::ScrapeClient;
use raft::NodeId;
use tokio::task::JoinError;
use tonic::{Response, Status};

use super::scrape_loop::target_loop::Outcome;
use super::scraper::{METADATA_BYTES_MAX, Scraper, metadata_bytes};
use super::sharing::own_targets::TargetId;
use super::sharing::target_list::MESSAGE_BYTES_MAX;
use crate::coordination::members::Members;
use crate::peers::{CountedChannel, counted_channel};
use crate::system::blocking::spawn_blocking;

/// A node that takes longer is reported as not responding.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// The health of a target, as reported by its node.
#[derive(Clone, Debug, PartialEq)]
pub enum TargetHealth {
    /// Not scraped yet.
    Unknown,
    /// Its node does not respond.
    NodeUnavailable,
    Scraped(Outcome),
}

/// The health of all targets.
pub struct ClusterHealth {
    members: Members,
    outcomes: HashMap<TargetId, Outcome>,
    silent: BTreeSet<NodeId>,
}

impl ClusterHealth {
    /// Returns the node that scrapes a target, and the target's health.
    pub fn of(&self, job: &str, hash: u64) -> (Option<NodeId>, TargetHealth) {
        let owner = self.members.scraper(hash);
        let outcome = self.outcomes.get(&(job.to_owned(), hash));
        let is_silent = owner.is_some_and(|owner| self.silent.contains(&owner));
        let state = match outcome {
            Some(outcome) => TargetHealth::Scraped(outcome.clone()),
            None if is_silent => TargetHealth::NodeUnavailable,
            None => TargetHealth::Unknown,
        };
        (owner, state)
    }
}

impl Scraper {
    /// Queries all other nodes concurrently.
    pub async fn cluster_health(&self) -> ClusterHealth {
        let mut cluster_health = ClusterHealth { members: self.members(), outcomes: self.own_health(), silent: BTreeSet::new() };
        let answers = self.ask_others(|mut client| async move { client.health(wire::HealthRequest {}).await }).await;
        for (node, answer) in answers {
            let Some(answer) = answer else {
                cluster_health.silent.insert(node);
                continue;
            };
            for health in answer.targets {
                let Some(id) = health.target else { continue };
                let outcome = Outcome {
                    failure: (!health.is_up).then(|| health.error.clone()),
                    warning: Some(health.error).filter(|error| health.is_up && !error.is_empty()),
                    began_ms: health.scraped_ms,
                    duration: Duration::try_from_secs_f64(health.duration_seconds).unwrap_or_default(),
                };
                // A target that has just moved is reported by two nodes. The later scrape counts.
                let known = cluster_health.outcomes.entry((id.job, id.hash)).or_insert_with(|| outcome.clone());
                if known.began_ms < outcome.began_ms {
                    *known = outcome;
                }
            }
        }
        cluster_health
    }

    /// Returns the metric metadata of the requested targets, or of all if none is named, and a warning for each reason why some is
    /// missing.
    pub async fn metadata(self: &Arc<Self>, request: wire::MetadataRequest) -> Result<(Vec<wire::TargetMetadata>, Vec<String>), JoinError> {
        let (scraper, own_request) = (Arc::clone(self), request.clone());
        let local = spawn_blocking(move || scraper.own_metadata(&own_request)).await?;
        let answers = self.ask_others(|mut client| {
            let request = request.clone();
            async move { client.metadata(request).await }
        });
        let (mut of_nodes, mut warnings) = (vec![local], Vec::new());
        for (node, answer) in answers.await {
            match answer {
                Some(answer) => of_nodes.push(answer.targets),
                None => warnings.push(format!("the targets of node {node} are missing, because it is down or too busy; try again")),
            }
        }
        let bytes = |targets: &Vec<wire::TargetMetadata>| targets.iter().map(|target| metadata_bytes(&target.metrics)).sum::<usize>();
        if of_nodes.iter().any(|targets| bytes(targets) >= METADATA_BYTES_MAX) {
            warnings.push("results truncated due to their size; ask for less with match_target or metric".to_owned());
        }
        let mut found: Vec<_> = of_nodes.into_iter().flatten().collect();
        let key = |metadata: &wire::TargetMetadata| metadata.target.clone().map(|target| (target.job, target.hash));
        found.sort_by_cached_key(key);
        found.dedup_by_key(|metadata| key(metadata));
        Ok((found, warnings))
    }

    async fn ask_others<A, F>(&self, question: impl Fn(ScrapeClient<CountedChannel>) -> F) -> Vec<(NodeId, Option<A>)>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let (this_node, members) = (self.node().id(), self.members());
        let others = members.scrapers.iter().copied().filter(|node| *node != this_node);
        let asked = others.map(|node| {
            let client = counted_channel(self.node(), node).map(ScrapeClient::new);
            let answer = client.map(|client| question(client.max_decoding_message_size(MESSAGE_BYTES_MAX)));
            async move {
                let answer = match answer {
                    Ok(answer) => tokio::time::timeout(ASK_TIMEOUT, answer).await.ok().and_then(Result::ok),
                    Err(_) => None,
                };
                (node, answer.map(Response::into_inner))
            }
        });
        join_all(asked).await
    }
}
