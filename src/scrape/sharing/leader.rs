//! Service discovery runs on the leader of the meta group alone, which sends the list of targets to all nodes.
//!
//! With one view of the targets, none has two owners or no owner, and an API server such as Kubernetes' has one client. Nodes keep the last
//! list, and a new leader begins with the newest that any of them has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::scrape::scrape_client::ScrapeClient;
use proto::scrape::{self as wire, ListVersion};
use raft::{META_GROUP, Node, NodeId, PeerChannel, ProbeRound, RateLimitedLog};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::cluster_targets::ClusterTargets;
use super::target_list::{FoundGroups, MESSAGE_BYTES_MAX, TargetList, decode, encode};
use crate::scrape::discovery::{Discoverer, DiscoveryManager, Provider, providers};
use crate::scrape::scrape_loop::request::Job;
use crate::system::blocking::spawn_blocking;

/// The timeout for sending a list, which can be large.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum time between two lists.
const LIST_INTERVAL: Duration = Duration::from_secs(2);
/// How many rounds of probes a new leader without a list waits for silent nodes, which may have one.
const SILENT_ROUNDS_MAX: usize = 6;

type ScrapePeer = ScrapeClient<PeerChannel>;

/// A connection to another node.
fn peer(node: &Node, id: NodeId) -> Result<ScrapePeer, Status> {
    let client = ScrapeClient::new(node.channel(id)?);
    Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX))
}

/// Takes a list from another node, unless a newer one is known.
pub async fn receive_list(node: &Node, cluster_targets: &ClusterTargets, message: wire::SetTargetsRequest) -> Result<(), Status> {
    let wire::SetTargetsRequest { version, list } = message;
    let version = version.ok_or_else(|| Status::invalid_argument("the version of the list is missing"))?;
    let known = cluster_targets.list();
    if version > known.version {
        // A long list takes time, and these threads may carry Raft's heartbeats.
        let found = spawn_blocking(move || decode(&list, &known.found)).await.map_err(|error| Status::internal(error.to_string()))?;
        cluster_targets.set_list(TargetList { version, found: found.map_err(|error| Status::invalid_argument(error.to_string()))? });
    }
    report(node, version);
    Ok(())
}

/// Answers probes with this version from now on.
fn report(node: &Node, version: ListVersion) {
    node.probes().work_status(|work| (work.targets_term, work.targets_number) = (version.term, version.number));
}

/// The version of each node's list.
fn reported(round: &ProbeRound) -> Vec<(ListVersion, NodeId)> {
    let versions = round.answers.iter().map(|(id, status)| {
        let work = status.work.unwrap_or_default();
        (ListVersion { term: work.targets_term, number: work.targets_number }, *id)
    });
    versions.collect()
}

async fn fetch_list(node: &Node, cluster_targets: &ClusterTargets, from: NodeId) -> Result<(), Status> {
    let mut client = peer(node, from)?;
    let message = client.get_targets(wire::GetTargetsRequest {}).await?.into_inner();
    receive_list(node, cluster_targets, message).await
}

/// Returns when this node has the newest list. One that has just started has none.
async fn catch_up(node: &Node, cluster_targets: &ClusterTargets) {
    let (mut rounds, mut waited) = (node.probes().watch_rounds(), 0);
    while rounds.changed().await.is_ok() {
        let Some(round) = rounds.borrow_and_update().clone() else { continue };
        let local_version = cluster_targets.list().version;
        let newer = reported(&round).into_iter().max().filter(|(version, _)| *version > local_version);
        let is_complete = round.answers.len() >= node.meta().active_nodes().len();
        match newer {
            Some((_, id)) => match fetch_list(node, cluster_targets, id).await {
                Ok(()) => return,
                Err(error) => tracing::debug!(node = id, %error, "fetch the list of targets"),
            },
            None if local_version != ListVersion::default() || is_complete || waited == SILENT_ROUNDS_MAX => return,
            None => waited += 1,
        }
    }
}

/// Runs discovery for one leadership; cancel it when that ends.
pub async fn run(node: &Node, cluster_targets: &ClusterTargets, manager: &DiscoveryManager) {
    tracing::info!("this node leads the meta group; starting service discovery");
    if tokio::time::timeout(LIST_TIMEOUT, catch_up(node, cluster_targets)).await.is_err() {
        tracing::warn!("the previous list of targets cannot be fetched; targets are missing until service discovery has found them");
    }
    let mut discovery = Discovery {
        node,
        cluster_targets,
        manager,
        discoverers: Vec::new(),
        jobs: Arc::default(),
        packed: None,
        sending: BTreeMap::new(),
        send_warnings: Arc::default(),
    };
    let mut rounds = node.probes().watch_rounds();
    discovery.follow_jobs();
    while rounds.changed().await.is_ok() {
        let Some(round) = rounds.borrow_and_update().clone() else { continue };
        discovery.follow_jobs();
        if let Err(error) = discovery.update_list().await {
            tracing::error!(error, "the list of targets cannot be sent");
        }
        discovery.send_list(&round);
    }
}

/// The discovery sections of all jobs, with their keys in [`FoundGroups`].
fn sections(jobs: &[Arc<Job>]) -> Vec<((String, u32), Provider)> {
    let mut sections = Vec::new();
    for job in jobs {
        let numbered = providers(&job.config.service_discovery).into_iter().zip(0..);
        sections.extend(numbered.map(|(provider, section)| ((job.config.job_name.clone(), section), provider)));
    }
    sections
}

struct Discovery<'a> {
    node: &'a Node,
    cluster_targets: &'a ClusterTargets,
    manager: &'a DiscoveryManager,
    discoverers: Vec<Discoverer>,
    jobs: Arc<Vec<Arc<Job>>>,
    /// This leader's latest list.
    packed: Option<PackedList>,
    /// At most one transfer to each node.
    sending: BTreeMap<NodeId, AbortOnDropHandle<()>>,
    send_warnings: Arc<RateLimitedLog>,
}

struct PackedList {
    version: ListVersion,
    bytes: Bytes,
    created: Instant,
}

impl Discovery<'_> {
    /// Starts and stops discovery to match the configuration. Equal sections share one task.
    fn follow_jobs(&mut self) {
        let jobs = self.cluster_targets.jobs();
        if Arc::ptr_eq(&jobs, &self.jobs) {
            return;
        }
        // Until this leader has made a list, the known one is its predecessor's.
        let inherited = if self.packed.is_none() { self.cluster_targets.list() } else { Arc::default() };
        let wanted = sections(&jobs);
        self.discoverers.retain(|search| wanted.iter().any(|(_, provider)| provider == search.provider()));
        for (key, provider) in &wanted {
            if self.discoverers.iter().all(|search| search.provider() != provider) {
                self.discoverers.push(self.manager.begin(provider.clone(), inherited.found.get(key).cloned()));
            }
        }
        for search in &self.discoverers {
            search.set_jobs(wanted.iter().filter(|(_, provider)| provider == search.provider()).count());
        }
        self.jobs = jobs;
    }

    /// The current targets of all sections.
    fn found(&self) -> FoundGroups {
        let mut found = FoundGroups::new();
        for (key, provider) in sections(&self.jobs) {
            let search = self.discoverers.iter().find(|search| *search.provider() == provider);
            found.extend(search.and_then(Discoverer::groups).map(|groups| (key, groups)));
        }
        found
    }

    async fn update_list(&mut self) -> Result<(), String> {
        // A leader that has never had jobs may have failed to load the configuration, and must not empty the list.
        if self.packed.as_ref().map_or(self.jobs.is_empty(), |packed| packed.created.elapsed() < LIST_INTERVAL) {
            return Ok(());
        }
        // A former leader may already have its successor's term, and must not version a list with it.
        let status = self.node.status();
        let Some(meta) = status.groups.iter().find(|group| group.group == META_GROUP && group.role == "leader") else { return Ok(()) };
        let (term, known, found) = (meta.term, self.cluster_targets.list(), self.found());
        let is_same = found.keys().eq(known.found.keys()) && found.values().map(Arc::as_ptr).eq(known.found.values().map(Arc::as_ptr));
        if known.version.term == term && self.packed.is_some() && is_same {
            return Ok(());
        }
        let all = found.clone();
        let bytes = spawn_blocking(move || encode(&all).map_err(|error| error.to_string())).await.map_err(|error| error.to_string())??;
        let number = if known.version.term == term { known.version.number + 1 } else { 1 };
        let version = ListVersion { term, number };
        self.packed = Some(PackedList { version, bytes, created: Instant::now() });
        self.cluster_targets.set_list(TargetList { version, found });
        report(self.node, version);
        Ok(())
    }

    /// Sends the list to the nodes that have reported an older one.
    fn send_list(&mut self, round: &ProbeRound) {
        let Some(packed) = &self.packed else { return };
        self.sending.retain(|_, task| !task.is_finished());
        for (version, id) in reported(round) {
            if id == self.node.id() || version >= packed.version || self.sending.contains_key(&id) {
                continue;
            }
            let Ok(mut client) = peer(self.node, id) else { continue };
            let request = wire::SetTargetsRequest { version: Some(packed.version), list: packed.bytes.clone() };
            let warnings = Arc::clone(&self.send_warnings);
            let task = tokio::spawn(async move {
                // After a failure, the next round sends it again.
                let sent = tokio::time::timeout(LIST_TIMEOUT, client.set_targets(request)).await;
                if let Err(error) = sent.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")))
                    && warnings.is_due()
                {
                    tracing::warn!(node = id, %error, "failed to send the list of targets; that node scrapes no new ones until it arrives");
                }
            });
            self.sending.insert(id, AbortOnDropHandle::new(task));
        }
    }
}
