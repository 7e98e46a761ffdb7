//! What the leader of the meta group does for scraping: it looks for targets, tells all nodes of them, and lists the nodes that scrape.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use proto::scrape as wire;
use proto::scrape::scrape_client::ScrapeClient;
use raft::{META_GROUP, Node, NodeId, PeerChannel};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::knowledge::Knowledge;
use super::sightings::Sightings;
use super::target_list::{FoundGroups, ListVersion, MESSAGE_BYTES_MAX, TargetList, pack};
use crate::scrape::discovery::{Provider, Search, providers};
use crate::scrape::metrics::ScrapeMetrics;
use crate::scrape::store::SCRAPERS;
use crate::scrape::target::request::Job;
use crate::system::blocking::spawn_blocking;
use crate::workers::Workers;

/// How often all nodes are asked.
const ROUND: Duration = Duration::from_millis(500);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(450);
/// A long list takes a while.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// Changes are collected for so long.
const LIST_INTERVAL: Duration = Duration::from_secs(2);

pub type ScrapePeer = ScrapeClient<PeerChannel>;

/// A connection to another node.
pub fn peer(node: &Node, id: NodeId) -> Result<ScrapePeer, Status> {
    let client = ScrapeClient::new(node.channel(id)?);
    Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX))
}

/// Looks for targets while this node leads the meta group.
pub async fn run(
    node: Arc<Node>,
    knowledge: Arc<Knowledge>,
    metrics: Arc<ScrapeMetrics>,
    discovery_bytes_max: usize,
    stop: CancellationToken,
) {
    let mut leadership: Option<Leadership> = None;
    // Nodes count the time between two rounds, so a round that took longer must not delay the next one as well.
    let mut rounds = tokio::time::interval(ROUND);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while stop.run_until_cancelled(rounds.tick()).await.is_some() {
        if node.leads_meta() {
            let current = leadership.get_or_insert_with(|| Leadership::new(&node, &knowledge, &metrics, discovery_bytes_max));
            if stop.run_until_cancelled(current.round()).await.is_none() {
                return;
            }
        } else {
            leadership = None;
        }
    }
}

struct Leadership {
    node: Arc<Node>,
    knowledge: Arc<Knowledge>,
    metrics: Arc<ScrapeMetrics>,
    discovery_bytes_max: usize,
    sightings: Sightings,
    searches: Vec<Search>,
    jobs: Arc<Vec<Arc<Job>>>,
    /// What the leader before this one had found. It counts until this one finds something itself.
    inherited: FoundGroups,
    packed: Bytes,
    listed_at: Option<Instant>,
    /// Nodes that are being sent a list.
    receiving: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl Leadership {
    fn new(node: &Arc<Node>, knowledge: &Arc<Knowledge>, metrics: &Arc<ScrapeMetrics>, discovery_bytes_max: usize) -> Leadership {
        tracing::info!("this node leads, so it looks for targets from now on");
        Leadership {
            node: Arc::clone(node),
            knowledge: Arc::clone(knowledge),
            metrics: Arc::clone(metrics),
            discovery_bytes_max,
            sightings: Sightings::inherited(&Workers::of(&node.meta(), SCRAPERS), Instant::now()),
            searches: Vec::new(),
            jobs: Arc::default(),
            inherited: knowledge.list().found.clone(),
            packed: Bytes::new(),
            listed_at: None,
            receiving: Arc::default(),
        }
    }

    async fn round(&mut self) {
        let term = self.node.status().groups.iter().find(|group| group.group == META_GROUP).map_or(0, |group| group.term);
        self.follow_jobs();
        if let Err(error) = self.update_list(term).await {
            tracing::error!(error, "the list of targets cannot be sent");
        }
        self.ask_all(term).await;
        self.update_scrapers().await;
    }

    /// Begins and ends searches as the configuration says. Equal sections share one.
    fn follow_jobs(&mut self) {
        let jobs = self.knowledge.jobs();
        if Arc::ptr_eq(&jobs, &self.jobs) {
            return;
        }
        if !self.jobs.is_empty() {
            // What was found for other settings says nothing.
            let is_same =
                |name: &String| jobs.iter().any(|job| job.config.job_name == *name && self.jobs.iter().any(|old| Arc::ptr_eq(old, job)));
            self.inherited.retain(|(name, _), _| is_same(name));
        }
        let wanted: Vec<Provider> = jobs.iter().flat_map(|job| providers(&job.config.service_discovery)).collect();
        self.searches.retain(|search| wanted.contains(search.provider()));
        for provider in wanted {
            if self.searches.iter().all(|search| *search.provider() != provider) {
                self.searches.push(Search::begin(provider, Arc::clone(&self.metrics), self.discovery_bytes_max));
            }
        }
        self.jobs = jobs;
    }

    /// Everything that is known to be there.
    fn found(&self) -> FoundGroups {
        let mut found = FoundGroups::new();
        for job in self.jobs.iter() {
            for (section, provider) in providers(&job.config.service_discovery).into_iter().enumerate() {
                let key = (job.config.job_name.clone(), section as u32);
                let search = self.searches.iter().find(|search| *search.provider() == provider);
                let groups = search.and_then(Search::groups).or_else(|| self.inherited.get(&key).cloned());
                found.extend(groups.map(|groups| (key, groups)));
            }
        }
        found
    }

    async fn update_list(&mut self, term: u64) -> Result<(), String> {
        let known = self.knowledge.list();
        if self.listed_at.is_some_and(|at| at.elapsed() < LIST_INTERVAL) {
            return Ok(());
        }
        let found = self.found();
        let is_same = found.len() == known.found.len()
            && found.iter().zip(&known.found).all(|(one, other)| one.0 == other.0 && Arc::ptr_eq(one.1, other.1));
        if is_same && known.version.term == term && !self.packed.is_empty() {
            return Ok(());
        }
        let packing = spawn_blocking(move || pack(&found).map(|packed| (packed, found)));
        let (packed, found) = packing.await.map_err(|error| error.to_string())??;
        let number = if known.version.term == term { known.version.number + 1 } else { 1 };
        self.packed = packed;
        self.listed_at = Some(Instant::now());
        self.knowledge.set_list(TargetList { version: ListVersion { term, number }, found });
        Ok(())
    }

    /// Shows this leader to all members, and sees who answers.
    async fn ask_all(&mut self, term: u64) {
        let (own, version) = (self.node.id(), self.knowledge.list().version);
        // A list of this leader's own may be missing still; nodes follow the term alone.
        let version = ListVersion { term, number: if version.term == term { version.number } else { 0 } };
        let members: Vec<NodeId> =
            self.node.meta().members.values().filter(|member| !member.is_removed()).map(|member| member.id).collect();
        let asked = members.iter().copied().filter(|id| *id != own);
        let this = &*self;
        let answers = join_all(asked.map(|id| async move { (id, this.ask(id, version).await) })).await;
        let now = Instant::now();
        let mut answered = 1;
        if self.knowledge.gives_targets_up() {
            self.sightings.left(own);
        } else {
            self.sightings.answered(own, now);
        }
        for (id, answer) in answers {
            let Ok(answer) = answer else { continue };
            answered += 1;
            if answer.is_leaving {
                self.sightings.left(id);
                continue;
            }
            self.sightings.answered(id, now);
            if version.number > 0 && answer.version.map(ListVersion::from).unwrap_or_default() < version {
                self.send_list(id, version);
            }
        }
        // A leader whom most do not hear is none any more, though it may not know.
        if answered * 2 > members.len() {
            self.knowledge.contact.heard();
        }
    }

    async fn ask(&self, id: NodeId, version: ListVersion) -> Result<wire::FollowReply, Status> {
        follow(peer(&self.node, id)?, version, Bytes::new(), ANSWER_TIMEOUT).await
    }

    fn send_list(&self, id: NodeId, version: ListVersion) {
        if !self.receiving.lock().insert(id) {
            return;
        }
        let (receiving, packed, client) = (Arc::clone(&self.receiving), self.packed.clone(), peer(&self.node, id));
        tokio::spawn(async move {
            let sent = match client {
                Ok(client) => follow(client, version, packed, LIST_TIMEOUT).await,
                Err(error) => Err(error),
            };
            if let Err(error) = sent {
                tracing::debug!(node = id, %error, "send the list of targets");
            }
            receiving.lock().remove(&id);
        });
    }

    async fn update_scrapers(&mut self) {
        let meta = self.node.meta();
        let listed = Workers::of(&meta, SCRAPERS);
        let fit = self.sightings.fit(&listed, &meta.active_nodes(), Instant::now());
        if fit.is_empty() || fit == listed.nodes {
            return;
        }
        match listed.replace(&self.node, SCRAPERS, fit.clone()).await {
            Ok(()) => tracing::info!(nodes = ?fit, "these nodes scrape from now on"),
            Err(error) => tracing::debug!(%error, "list the nodes that scrape"),
        }
    }
}

async fn follow(mut client: ScrapePeer, version: ListVersion, list: Bytes, timeout: Duration) -> Result<wire::FollowReply, Status> {
    let request = wire::FollowRequest { version: Some(version.into()), list };
    let answer = tokio::time::timeout(timeout, client.follow(request)).await;
    Ok(answer.map_err(|_| Status::deadline_exceeded("no answer in time"))??.into_inner())
}
