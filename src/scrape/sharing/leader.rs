//! Service discovery runs on the leader of the meta group alone, which sends the list of targets to all nodes.
//!
//! With one view of the targets, none has two owners or no owner, and an API server such as Kubernetes' has one client. Nodes keep the last
//! list, so a new leader can assign targets at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::scrape as wire;
use proto::scrape::scrape_client::ScrapeClient;
use raft::{META_GROUP, Node, NodeId, PeerChannel, ProbeRound};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::cluster_targets::ClusterTargets;
use super::target_list::{FoundGroups, ListVersion, MESSAGE_BYTES_MAX, TargetList, pack};
use crate::scrape::discovery::{Discoverer, Provider, providers};
use crate::scrape::metrics::ScrapeMetrics;
use crate::scrape::scrape_loop::request::Job;
use crate::system::blocking::spawn_blocking;

/// The timeout for sending a list, which can be large.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum time between two lists.
const LIST_INTERVAL: Duration = Duration::from_secs(2);

pub type ScrapePeer = ScrapeClient<PeerChannel>;

/// A connection to another node.
pub fn peer(node: &Node, id: NodeId) -> Result<ScrapePeer, Status> {
    let client = ScrapeClient::new(node.channel(id)?);
    Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX))
}

/// Runs discovery for one leadership; cancel it when that ends.
pub async fn run(node: &Node, cluster_targets: &ClusterTargets, metrics: &Arc<ScrapeMetrics>, discovery_bytes_max: usize) {
    tracing::info!("this node leads the meta group; starting service discovery");
    let mut discovery = Discovery {
        node,
        cluster_targets,
        metrics,
        discovery_bytes_max,
        discoverers: Vec::new(),
        jobs: Arc::default(),
        packed: None,
        sending: BTreeMap::new(),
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
    metrics: &'a Arc<ScrapeMetrics>,
    discovery_bytes_max: usize,
    discoverers: Vec<Discoverer>,
    jobs: Arc<Vec<Arc<Job>>>,
    /// This leader's latest list.
    packed: Option<PackedList>,
    /// At most one transfer to each node.
    sending: BTreeMap<NodeId, AbortOnDropHandle<()>>,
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
        for (key, provider) in wanted {
            if self.discoverers.iter().all(|search| *search.provider() != provider) {
                let known = inherited.found.get(&key).cloned();
                self.discoverers.push(Discoverer::begin(provider, known, Arc::clone(self.metrics), self.discovery_bytes_max));
            }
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
        if self.packed.as_ref().is_some_and(|packed| packed.created.elapsed() < LIST_INTERVAL) {
            return Ok(());
        }
        // A former leader may already have its successor's term, and must not version a list with it.
        let status = self.node.status();
        let Some(meta) = status.groups.iter().find(|group| group.group == META_GROUP && group.role == "leader") else { return Ok(()) };
        let (term, known, found) = (meta.term, self.cluster_targets.list(), self.found());
        let is_same = found.len() == known.found.len()
            && found.iter().zip(&known.found).all(|(one, other)| one.0 == other.0 && Arc::ptr_eq(one.1, other.1));
        if is_same && known.version.term == term && self.packed.is_some() {
            return Ok(());
        }
        let packing = spawn_blocking(move || pack(&found).map(|packed| (packed, found)));
        let (bytes, found) = packing.await.map_err(|error| error.to_string())??;
        let number = if known.version.term == term { known.version.number + 1 } else { 1 };
        let version = ListVersion { term, number };
        self.packed = Some(PackedList { version, bytes, created: Instant::now() });
        self.cluster_targets.set_list(TargetList { version, found });
        Ok(())
    }

    /// Sends the list to the nodes that have reported an older one.
    fn send_list(&mut self, round: &ProbeRound) {
        let Some(packed) = &self.packed else { return };
        self.sending.retain(|_, task| !task.is_finished());
        for (&id, status) in &round.answers {
            let work = status.work.unwrap_or_default();
            let reported = ListVersion { term: work.targets_term, number: work.targets_number };
            if id == self.node.id() || reported >= packed.version || self.sending.contains_key(&id) {
                continue;
            }
            let Ok(mut client) = peer(self.node, id) else { continue };
            let request = wire::SetTargetsRequest { version: Some(packed.version.into()), list: packed.bytes.clone() };
            let task = tokio::spawn(async move {
                // After a failure, the next round sends it again.
                if let Ok(Err(error)) = tokio::time::timeout(LIST_TIMEOUT, client.set_targets(request)).await {
                    tracing::debug!(node = id, %error, "send the list of targets");
                }
            });
            self.sending.insert(id, AbortOnDropHandle::new(task));
        }
    }
}
