//! The other nodes: where they are, and open connections to them.
//!
//! Each peer has a few connections that are made when first used, one for each kind of traffic ([`Lane`]), so that a
//! heartbeat never queues behind a megabyte of samples or a snapshot.
//!
//! Every call has headers (its *stamp*) with the ids of both nodes, the cluster id and the format version; the receiver refuses what was
//! not meant for it ([`StampCheck`]). That replaces a handshake: tonic reconnects transparently, and another node may reuse the address of
//! a dead one. With TLS the certificates of both ends must name the ids that the stamp claims.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use proto::raft as wire;
use storage::format_version::FORMAT_VERSION;
use tls::NodeTls;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};

use crate::settings::Settings;
use crate::transport::address_hints::AddressHints;
use crate::transport::call_streams::{CallStreams, Numbered};
use crate::transport::dial;
use crate::transport::link::{KEY_MISDIRECTED, Link};
use crate::types::NodeId;

const KEY_TO: &str = "tern-target";
const KEY_FROM: &str = "tern-from";
const KEY_CLUSTER: &str = "tern-cluster";
const KEY_FORMAT: &str = "tern-format";
/// Marks the refusal of a call from a cluster that this one was recovered from.
const KEY_LEFT_BEHIND: &str = "tern-left-behind";

/// One message: an append request with several entries is the largest.
pub const MESSAGE_BYTES_MAX: usize = 128 << 20;

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Heartbeats, votes, read barriers: small and urgent.
    Control,
    /// Log entries.
    Replication,
    /// Proposals on their way to a leader.
    Forwarding,
    /// Snapshots.
    Bulk,
    /// All other services (queries) that use [`crate::Node::channel`].
    Application,
}

const LANES: usize = 5;

/// A connection that adds `CallHeaders` to every call.
pub type PeerChannel = InterceptedService<Link, CallHeaders>;

/// All peers of this node.
pub struct Peers {
    local: NodeId,
    cluster: ArcSwap<String>,
    /// The clusters that this one was recovered from.
    former_clusters: Mutex<BTreeSet<String>>,
    addresses: ArcSwap<BTreeMap<NodeId, String>>,
    pub hints: AddressHints,
    open: Mutex<BTreeMap<NodeId, Peer>>,
    connect_timeout: Duration,
    tls: Option<Arc<NodeTls>>,
    /// Heartbeats of all groups that this node leads.
    pub heartbeats: CallStreams<wire::HeartbeatRequest, wire::HeartbeatAnswer>,
    /// Read barriers.
    pub views: CallStreams<wire::ViewsRequest, wire::ViewsAnswer>,
}

impl Numbered for wire::HeartbeatAnswer {
    fn id(&self) -> u64 {
        self.id
    }
}

impl Numbered for wire::ViewsAnswer {
    fn id(&self) -> u64 {
        self.id
    }
}

struct Peer {
    address: String,
    lanes: [Option<Link>; LANES],
}

impl Peers {
    pub fn new(local: NodeId, settings: &Settings, tls: Option<Arc<NodeTls>>) -> Self {
        Self {
            local,
            cluster: ArcSwap::default(),
            former_clusters: Mutex::default(),
            addresses: ArcSwap::default(),
            hints: AddressHints::default(),
            open: Mutex::default(),
            connect_timeout: settings.connect_timeout,
            tls,
            heartbeats: CallStreams::default(),
            views: CallStreams::default(),
        }
    }

    pub fn local(&self) -> NodeId {
        self.local
    }

    /// From now on calls carry this cluster's id, and calls of other clusters are refused.
    pub fn set_cluster(&self, cluster: &str) {
        self.cluster.store(Arc::new(cluster.to_owned()));
    }

    /// From now on calls from these clusters are refused with a mark that stops the caller; see [`is_left_behind`].
    pub fn set_former_clusters(&self, clusters: &BTreeSet<String>) {
        self.former_clusters.lock().clone_from(clusters);
    }

    /// Empty while unknown.
    pub fn cluster(&self) -> Arc<String> {
        self.cluster.load_full()
    }

    /// Sets or updates addresses. Connections to an old address are replaced when they are next used.
    pub fn learn(&self, addresses: impl IntoIterator<Item = (NodeId, String)>) {
        let learnt: Vec<_> = addresses.into_iter().collect();
        self.addresses.rcu(|known| BTreeMap::clone(known).into_iter().chain(learnt.iter().cloned()).collect::<BTreeMap<_, _>>());
    }

    /// Sets the addresses of nodes that have none yet.
    pub fn learn_missing(&self, addresses: impl IntoIterator<Item = (NodeId, String)>) {
        let missing: Vec<_> =
            addresses.into_iter().filter(|(node, address)| !address.is_empty() && self.address(*node).is_none()).collect();
        if !missing.is_empty() {
            self.learn(missing);
        }
    }

    /// Records an unverified address of a known node.
    pub fn suggest(&self, node: NodeId, address: String) {
        if node != self.local && self.address(node).is_some_and(|present| present != address) {
            self.hints.add(node, address);
        }
    }

    pub fn address(&self, node: NodeId) -> Option<String> {
        self.addresses.load().get(&node).cloned()
    }

    /// The addresses of all nodes known so far.
    pub fn addresses(&self) -> Arc<BTreeMap<NodeId, String>> {
        self.addresses.load_full()
    }

    /// A connection to a node, made when it is first used and again when it broke. Fails only when the node's address is unknown or
    /// invalid.
    pub fn channel(&self, node: NodeId, lane: Lane) -> Result<PeerChannel, Status> {
        let address = self.address(node).ok_or_else(|| Status::unavailable(format!("address of node {node} unknown")))?;
        let mut open = self.open.lock();
        let peer = open.entry(node).or_insert_with(|| Peer::at(&address));
        if peer.address != address {
            *peer = Peer::at(&address);
        }
        let channel = match &peer.lanes[lane as usize] {
            Some(channel) if !channel.is_misdirected() => channel.clone(),
            _ => {
                let link = dial::link(&address, node, self.tls.as_ref(), self.connect_timeout)?;
                peer.lanes[lane as usize].insert(link).clone()
            }
        };
        Ok(InterceptedService::new(channel, CallHeaders::new(self.local, node, &self.cluster.load())))
    }

    /// A new, uncached connection, to try an unverified address of a node.
    pub fn channel_at(&self, node: NodeId, address: &str) -> Result<PeerChannel, Status> {
        let link = dial::link(address, node, self.tls.as_ref(), self.connect_timeout)?;
        Ok(InterceptedService::new(link, CallHeaders::new(self.local, node, &self.cluster.load())))
    }
}

impl Peer {
    fn at(address: &str) -> Self {
        Self { address: address.to_owned(), lanes: Default::default() }
    }
}

/// Writes the stamp on every outgoing call.
#[derive(Clone)]
pub struct CallHeaders {
    from: AsciiMetadataValue,
    to: AsciiMetadataValue,
    cluster: Option<AsciiMetadataValue>,
}

impl CallHeaders {
    fn new(from: NodeId, to: NodeId, cluster: &str) -> Self {
        let cluster = (!cluster.is_empty()).then(|| cluster.parse().ok()).flatten();
        Self { from: AsciiMetadataValue::from(from), to: AsciiMetadataValue::from(to), cluster }
    }
}

impl Interceptor for CallHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let stamp = request.metadata_mut();
        stamp.insert(AsciiMetadataKey::from_static(KEY_FROM), self.from.clone());
        stamp.insert(AsciiMetadataKey::from_static(KEY_TO), self.to.clone());
        stamp.insert(AsciiMetadataKey::from_static(KEY_FORMAT), AsciiMetadataValue::from(FORMAT_VERSION));
        if let Some(cluster) = &self.cluster {
            stamp.insert(AsciiMetadataKey::from_static(KEY_CLUSTER), cluster.clone());
        }
        Ok(request)
    }
}

/// Refuses a call that was meant for another node, comes from another cluster, or claims a node id that its certificate does not name.
#[derive(Clone)]
pub struct StampCheck {
    peers: Arc<Peers>,
}

impl StampCheck {
    pub fn new(peers: Arc<Peers>) -> Self {
        Self { peers }
    }

    /// `proven`: the ids that the other end's certificate names, on a connection with TLS.
    pub fn check(&self, headers: &HeaderMap, proven: Option<&BTreeSet<NodeId>>) -> Result<(), Status> {
        let stamp = stamp_of(headers);
        check_stamp(stamp, self.peers.local(), &self.peers.cluster()).map_err(|refusal| self.explain(stamp, refusal))?;
        match (proven, stamp.from) {
            (Some(proven), Some(from)) if !proven.contains(&from) => {
                Err(Status::permission_denied(format!("the call claims to come from node {from}, the certificate names {proven:?}")))
            }
            (_, None) => Err(Status::failed_precondition("the call does not say which node it comes from")),
            _ => Ok(()),
        }
    }

    /// Marks a refusal, so that the caller reconnects, or stops if the cluster was recovered without it.
    fn explain(&self, stamp: ReceivedHeaders<'_>, refusal: Status) -> Status {
        // A call in another format, or for another node, must not stop its sender.
        let is_for_this_node = stamp.format_version == FORMAT_VERSION && stamp.to == Some(self.peers.local());
        let (key, mut refusal) =
            match stamp.cluster.filter(|theirs| is_for_this_node && self.peers.former_clusters.lock().contains(*theirs)) {
                None => (KEY_MISDIRECTED, refusal),
                Some(theirs) => {
                    let (ours, from) = (self.peers.cluster(), stamp.from.unwrap_or(0));
                    let reason = format!("`tern recover` has founded cluster {theirs} anew as {ours}, without node {from}");
                    (KEY_LEFT_BEHIND, Status::failed_precondition(reason))
                }
            };
        refusal.metadata_mut().insert(key, AsciiMetadataValue::from_static("1"));
        refusal
    }
}

/// Whether a call was refused because `tern recover` has replaced the caller's cluster with one that excludes it.
pub fn is_left_behind(refusal: &Status) -> bool {
    refusal.metadata().contains_key(KEY_LEFT_BEHIND)
}

/// A stamp as received; missing or malformed fields are `None`.
#[derive(Clone, Copy)]
struct ReceivedHeaders<'a> {
    from: Option<NodeId>,
    to: Option<NodeId>,
    cluster: Option<&'a str>,
    /// 0 when it is missing.
    format_version: u32,
}

fn stamp_of(headers: &HeaderMap) -> ReceivedHeaders<'_> {
    let text = |key| headers.get(key).and_then(|value| value.to_str().ok());
    let id = |key| text(key).and_then(|id| id.parse().ok());
    let format_version = text(KEY_FORMAT).and_then(|version| version.parse().ok()).unwrap_or(0);
    ReceivedHeaders { from: id(KEY_FROM), to: id(KEY_TO), cluster: text(KEY_CLUSTER), format_version }
}

/// Refuses a call in another format version, see [`storage::format_version`]. A call that names none has version 0.
pub fn check_format_version(version: u32) -> Result<(), Status> {
    let caller = match version {
        FORMAT_VERSION => return Ok(()),
        0 => "names no format version (builds from before the first release do not)".to_owned(),
        _ => format!("uses format version {version}"),
    };
    let cure = "run the same release of Tern on both nodes";
    Err(Status::failed_precondition(format!("the caller {caller}, and the called node uses version {FORMAT_VERSION}: {cure}")))
}

fn check_stamp(stamp: ReceivedHeaders<'_>, local: NodeId, cluster: &str) -> Result<(), Status> {
    let ReceivedHeaders { from, to, cluster: theirs, format_version } = stamp;
    check_format_version(format_version)?;
    if to != Some(local) {
        let meant = to.map_or_else(|| "names no node".to_owned(), |to| format!("is for node {to}"));
        return Err(Status::failed_precondition(format!("this is node {local}, the call {meant}")));
    }
    match theirs {
        Some(theirs) if !cluster.is_empty() && theirs != cluster => {
            let from = from.unwrap_or(0);
            Err(Status::failed_precondition(format!("this is cluster {cluster}, the call is from node {from} of cluster {theirs}")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamped(to: NodeId, cluster: &str) -> HeaderMap {
        CallHeaders::new(7, to, cluster).call(Request::new(())).unwrap().metadata().clone().into_headers()
    }

    #[test]
    fn a_call_reaches_only_the_node_and_cluster_it_names() {
        let check = |headers: &HeaderMap, cluster: &str| check_stamp(stamp_of(headers), 1, cluster);
        assert!(check(&stamped(1, "a"), "a").is_ok());
        assert!(check(&stamped(1, ""), "a").is_ok(), "the caller does not know the cluster yet");
        assert!(check(&stamped(1, "a"), "").is_ok(), "this node does not know it yet");
        assert!(check(&stamped(2, "a"), "a").unwrap_err().message().contains("this is node 1, the call is for node 2"));
        assert!(check(&stamped(1, "b"), "a").unwrap_err().message().contains("from node 7 of cluster b"));
        let without = |key| {
            let mut headers = stamped(1, "a");
            headers.remove(key);
            headers
        };
        assert!(check(&without(KEY_TO), "a").unwrap_err().message().contains("names no node"));
        assert!(check(&without(KEY_FORMAT), "a").unwrap_err().message().contains("names no format version"));
        let mut newer = stamped(1, "a");
        newer.insert(KEY_FORMAT, 99.into());
        assert!(check(&newer, "a").unwrap_err().message().contains("uses format version 99"));
    }

    #[test]
    fn only_a_call_for_this_node_and_in_its_format_is_told_that_it_was_left_behind() {
        let peers = Arc::new(Peers::new(1, &Settings::default(), None));
        peers.set_cluster("new");
        peers.set_former_clusters(&BTreeSet::from(["old".to_owned()]));
        let check = StampCheck::new(peers);
        let is_told = |headers: &HeaderMap| is_left_behind(&check.check(headers, None).unwrap_err());
        assert!(is_told(&stamped(1, "old")));
        assert!(!is_told(&stamped(2, "old")));
        let mut newer = stamped(1, "old");
        newer.insert(KEY_FORMAT, 99.into());
        assert!(!is_told(&newer));
    }

    #[test]
    fn a_certificate_must_name_the_node_that_a_call_claims_to_come_from() {
        let check = StampCheck::new(Arc::new(Peers::new(1, &Settings::default(), None)));
        let headers = stamped(1, "a");
        assert!(check.check(&headers, None).is_ok(), "without TLS");
        assert!(check.check(&headers, Some(&BTreeSet::from([6, 7]))).is_ok());
        for proven in [BTreeSet::new(), BTreeSet::from([6])] {
            let refused = check.check(&headers, Some(&proven)).unwrap_err();
            assert!(refused.code() == tonic::Code::PermissionDenied && refused.message().contains("node 7"), "{refused}");
        }
    }
}
