//! A node of the cluster: everything of this crate that runs in one process.
//!
//! Start: identity → log writer → gRPC server → founding check → meta group → the groups held before → the tasks that
//! keep all that going ([`Keeper`], [`Controller`], sealing).
//! Shutdown: refuse new work → hand leadership over → stop the groups → stop the server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::raft as wire;
use proto::raft::admin_server::{Admin, AdminServer};
use proto::raft::raft_peer_server::RaftPeerServer;
use storage::{Engine, LogDb, Shard};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::Server;
use tower::Layer;
use tower::util::BoxCloneSyncService;

use crate::cluster::context::NodeContext;
use crate::cluster::controller::Controller;
use crate::cluster::data_copy;
use crate::cluster::founding::{Applicant, Founding, join};
use crate::cluster::replicas::{Announcement, Keeper};
use crate::cluster::status;
use crate::error::{NodeError, ReadError, WriteError};
use crate::groups::applied_entries::{AppliedEntry, applied_entries};
use crate::groups::group::Common;
use crate::identity::{self, Directory};
use crate::log::log_writer::LogWriter;
use crate::maintenance::{consistency_check, expiry, pressure, roll_up, sealing};
use crate::meta::agreed_time::AgreedTime;
use crate::meta::{MetaAnswer, MetaCommand, MetaState, ShardMap};
use crate::node_config::{Bootstrap, NodeConfig};
use crate::runtime;
use crate::service::{AdminService, RaftService};
use crate::space::{Room, Space};
use crate::transport::dial::{KEEPALIVE, WINDOW_BYTES};
use crate::transport::gate::GateLayer;
use crate::transport::incoming;
use crate::transport::peers::{Lane, MESSAGE_BYTES_MAX, PeerChannel, Peers, StampCheck};
use crate::types::{Applied, GroupId, LogLine, META_GROUP, NodeId, Proposed, ShardId, Written, group_of};

/// Calls that peers have given up and this node has not looked at yet. Peers give up many while this node hangs; with h2's bound of 20 it would close
/// their connections when it wakes.
const RESET_STREAMS_MAX: usize = 10_000;

/// A running node.
pub struct Node {
    context: Arc<NodeContext>,
    tasks: Mutex<JoinSet<()>>,
}

impl Node {
    /// Starts the node on the current tokio runtime and returns when its groups are open; [`Self::is_ready`] says when it
    /// may serve. A new cluster is founded when all founders are there, so the first start of a founder waits for them.
    ///
    /// `routes` are served beside Raft on the same address.
    pub async fn start(config: NodeConfig, engine: Arc<Engine>, log_db: Arc<LogDb>, routes: Routes) -> Result<Arc<Self>, NodeError> {
        refuse_shortened(&log_db)?;
        let settings = Arc::new(config.settings.clone());
        runtime::set_heartbeat(settings.heartbeat_interval);
        let writer = LogWriter::start(log_db, settings.log_batch_bytes_max, LogWriter::abort_on_fatal())
            .map_err(|e| NodeError::storage("start log writer", e))?;
        let identity = establish_identity(&config, &writer).await?;
        if let Some(tls) = &config.tls {
            tls.claim(identity.node_id).map_err(|error| NodeError::Refused(error.to_string()))?;
        }
        let peers = Arc::new(Peers::new(identity.node_id, &settings, config.tls.clone()));
        peers.set_cluster(&identity.cluster_id);
        learn_peers(&peers, &config, &writer)?;
        data_copy::bump_if_restored(identity.node_id, &writer, &settings).await.map_err(|e| NodeError::storage("start from a copy", e))?;
        let start = identity::count_start(&writer, 0).await.map_err(|e| NodeError::storage("count this start", e))?;

        let (stopped, stopped_groups) = mpsc::unbounded_channel();
        let (meta_sender, meta) = watch::channel(Arc::<MetaState>::default());
        let shard_map = watch::Sender::new(Arc::new(ShardMap::of(&meta.borrow())));
        let space = Arc::default();
        let common = Common { node: identity.node_id, settings, peers, writer, engine, meta: meta_sender, space, stopped };
        let context = NodeContext::new(common, start, meta.clone(), shard_map.subscribe());
        let node = Arc::new(Self { context, tasks: Mutex::default() });
        let closing = node.context.closing.clone();
        node.spawn(async move {
            closing.run_until_cancelled(follow_shard_map(meta, shard_map)).await;
        });
        node.serve(&config, identity.directory_id, routes).await?;
        match node.open_groups(&config, identity, stopped_groups).await {
            Ok(()) => Ok(node),
            Err(error) => {
                node.stop().await;
                Err(error)
            }
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        runtime::spawn_in(&mut self.tasks.lock(), task);
    }

    async fn serve(&self, config: &NodeConfig, directory_id: u64, routes: Routes) -> Result<(), NodeError> {
        let context = Arc::clone(&self.context);
        let peer = RaftPeerServer::new(RaftService { context: Arc::clone(&context), directory_id, founders: None })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let admin = AdminServer::new(AdminService { context: Arc::clone(&context) });
        let routes = routes.add_service(peer).add_service(admin);
        let gate = GateLayer::new(StampCheck::new(Arc::clone(&context.common.peers)));
        if let Some(host) = runtime::host() {
            host.serve(config.listen, BoxCloneSyncService::new(gate.layer(routes)));
            return Ok(());
        }
        let listen = format!("listen on {}", config.listen);
        let listener = tokio::net::TcpListener::bind(config.listen).await.map_err(|e| NodeError::network(listen, e))?;
        let closing = context.closing.clone();
        let connections = incoming::connections(listener, config.tls.clone(), config.settings.incoming_connections_max, closing.clone());
        let server = Server::builder()
            .layer(gate)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(2 * WINDOW_BYTES)
            .http2_keepalive_interval(Some(KEEPALIVE))
            .http2_keepalive_timeout(Some(KEEPALIVE))
            .http2_max_pending_accept_reset_streams(Some(RESET_STREAMS_MAX))
            .add_routes(routes);
        self.spawn(async move {
            tokio::select! {
                result = server.serve_with_incoming(connections) => {
                    if let Err(error) = result {
                        tracing::error!(%error, "gRPC server ended");
                    }
                }
                () = closing.cancelled() => {}
            }
        });
        Ok(())
    }

    async fn open_groups(
        &self,
        config: &NodeConfig,
        mut identity: wire::Identity,
        stopped: mpsc::UnboundedReceiver<crate::groups::group::Stopped>,
    ) -> Result<(), NodeError> {
        let context = &self.context;
        let founders = founders(config, &identity);
        let founding = Founding { founders: founders.clone(), directory_id: identity.directory_id };
        if identity::directory(&identity) == Directory::Fresh {
            founding.check_directory(context, Directory::Fresh).await?;
            identity.admitted = true;
            identity::save(&context.common.writer, &identity).await.map_err(|e| NodeError::storage("save identity", e))?;
        }
        let meta = context.groups.open(META_GROUP).await?;
        if !founders.is_empty() {
            founding.start_meta_group(context, &meta).await?;
        }
        Keeper::open_known(context).await?;
        let announcement = Announcement { grpc: config.grpc_address.clone(), http: config.http_address.clone() };
        let founders_written = identity::load_founders(context.common.writer.db()).map_err(|e| NodeError::storage("load founders", e))?;
        let keeper = Keeper {
            context: Arc::clone(context),
            announcement,
            stopped,
            has_directories: founders_written.is_some(),
            pristine_since: Default::default(),
            complaints: Default::default(),
            is_tidied: false,
        };
        let controller =
            Controller { context: Arc::clone(context), founders, founders_written, sights: BTreeMap::new(), balanced_at: Instant::now() };
        self.spawn(keeper.run());
        self.spawn(controller.run());
        self.spawn(sealing::run(Arc::clone(context)));
        self.spawn(expiry::run(Arc::clone(context)));
        self.spawn(roll_up::run(Arc::clone(context)));
        self.spawn(consistency_check::run(Arc::clone(context)));
        self.spawn(pressure::run(Arc::clone(context)));
        Ok(())
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.context.local()
    }

    /// Replicates a batch for a shard; the answer says what became of it. It is durable on a majority and applied on the
    /// leader when this returns.
    pub async fn write(&self, shard: ShardId, payload: Bytes, deadline: Instant) -> Result<Written, WriteError> {
        let Applied { proposed, entry } = self.context.proposals.propose(group_of(shard), payload, deadline).await?;
        match proposed {
            Proposed::Written(outcome) => Ok(Written { outcome, entry }),
            Proposed::Meta(_) => Err(WriteError::UnreadableAnswer { what: format!("shard {shard}") }),
        }
    }

    /// Replicates a command of the meta group.
    pub async fn meta_write(&self, command: &MetaCommand, deadline: Instant) -> Result<MetaAnswer, WriteError> {
        let unreadable = || WriteError::UnreadableAnswer { what: "the meta group".into() };
        match self.context.proposals.propose(META_GROUP, command.encode().into(), deadline).await?.proposed {
            Proposed::Meta(bytes) => MetaAnswer::decode(&bytes).map_err(|_| unreadable()),
            Proposed::Written(_) => Err(unreadable()),
        }
    }

    /// When it returns, the local replica has applied everything that was acknowledged, anywhere, before the call.
    pub async fn barrier(&self, shard: ShardId, deadline: Instant) -> Result<(), ReadError> {
        self.context.barriers.pass(group_of(shard), deadline).await
    }

    /// [`Self::barrier`] for the meta group.
    pub async fn meta_barrier(&self, deadline: Instant) -> Result<(), ReadError> {
        self.context.barriers.pass(META_GROUP, deadline).await
    }

    /// The local replica of a shard, if there is one.
    /// None as well while the replica cannot follow its leader for want of room: others answer sooner.
    pub fn replica(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.context.groups.get(group_of(shard)).filter(|group| !group.is_behind())?;
        self.context.common.engine.shard(shard)
    }

    /// The local replica, if writes may use its series ids: one that is being filled lacks some, and a diverged one has wrong ones.
    pub fn replica_for_lookups(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.context.groups.get(group_of(shard)).filter(|group| group.is_verified() && self.shard_map().holds(self.id(), shard))?;
        self.replica(shard)
    }

    /// Some applied entries of a shard that follow the entry `after` without a gap; none where this node's log does not have them.
    pub fn applied_entries(&self, shard: ShardId, after: u64) -> std::io::Result<Vec<AppliedEntry>> {
        self.context.groups.get(group_of(shard)).map_or(Ok(Vec::new()), |group| applied_entries(&group, after))
    }

    /// Index of the last entry that is purged from the local log of a group.
    pub fn purged(&self, group: GroupId) -> Option<u64> {
        self.context.groups.get(group)?.log.purged_index()
    }

    /// Copies the data directory into an empty folder, by hard links. A node can be started from there.
    pub async fn copy_data(&self, folder: &std::path::Path) -> std::io::Result<()> {
        data_copy::write(&self.context, folder).await
    }

    /// Keeps a shard's log, up to a limit, behind the entries that its readers have reached, by their names.
    pub fn keep_log_for(&self, shard: ShardId, readers: BTreeMap<String, u64>) {
        if let Some(group) = self.context.groups.get(group_of(shard)) {
            group.log_readers.set(readers);
        }
    }

    /// Whether the image of the local replica of a shard is known to be damaged, or is being replaced.
    pub fn is_damaged(&self, shard: ShardId) -> bool {
        self.context.groups.is_healing(group_of(shard)) || self.context.common.engine.is_damaged(shard)
    }

    /// What can be read of the local replica of a shard, also while it is damaged and takes no part: for readers who take what there is.
    pub fn remains(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.context.common.engine.shard(shard).map(|shard| shard.remains())
    }

    pub fn shard_map(&self) -> Arc<ShardMap> {
        Arc::clone(&self.context.shard_map.borrow())
    }

    /// The meta group's state as this node knows it.
    pub fn meta(&self) -> Arc<MetaState> {
        self.context.state()
    }

    /// Follows the meta group's state.
    pub fn watch_meta(&self) -> watch::Receiver<Arc<MetaState>> {
        self.context.meta.clone()
    }

    /// The present time, in milliseconds since 1970: this node's clock, unless a majority of the nodes says that it is wrong.
    pub fn now_ms(&self) -> i64 {
        self.context.time.now_ms()
    }

    /// Whether [`Node::now_ms`] can be relied upon: shortly after the start this node's clock is all that it knows.
    pub fn knows_time(&self) -> bool {
        self.context.time.is_exact()
    }

    /// The earliest that it may be now: a clock that is ahead hides no samples, see `crate::cluster::cluster_time::ClusterTime::earliest_now_ms`.
    pub fn earliest_now_ms(&self) -> i64 {
        self.context.time.earliest_now_ms(AgreedTime::of(&self.meta()))
    }

    /// How far this node's clock is ahead of the majority's, in milliseconds, if their time is known.
    pub fn clock_ahead_ms(&self) -> Option<i64> {
        self.context.time.clock_ahead_ms()
    }

    /// Whether the cluster has other nodes.
    pub fn has_others(&self) -> bool {
        self.meta().members.values().any(|member| !member.is_removed() && member.id != self.id())
    }

    /// Whether this node leads the meta group.
    pub fn leads_meta(&self) -> bool {
        self.context.groups.get(META_GROUP).is_some_and(|meta| meta.leads())
    }

    /// Whether this node hears from a majority of the cluster: directly as the leader of the meta group, or from that leader.
    pub fn hears_majority(&self) -> bool {
        self.context.groups.get(META_GROUP).is_some_and(|meta| meta.leader_within(self.context.leader_patience()).is_some())
    }

    /// Whether this node leads a shard.
    pub fn leads(&self, shard: ShardId) -> bool {
        self.context.groups.get(group_of(shard)).is_some_and(|group| group.leads())
    }

    /// A connection to another node for services beside Raft.
    pub fn channel(&self, node: NodeId) -> Result<PeerChannel, Status> {
        self.context.common.peers.channel(node, Lane::Application)
    }

    /// Index of the last entry that the local replica of a group has applied.
    pub fn applied(&self, group: GroupId) -> Option<u64> {
        self.context.groups.get(group)?.applied()
    }

    /// Index of the last entry in the durable image of the local replica of a group.
    pub fn durable(&self, group: GroupId) -> Option<u64> {
        self.context.groups.get(group)?.durable.index()
    }

    /// Tells how much room the disk has; ample until it is told.
    pub fn set_space(&self, space: Space, room: Room) {
        self.context.common.space.set(space, room);
    }

    /// How much room the disk has.
    pub fn space(&self) -> Space {
        self.context.common.space.get()
    }

    /// What operators may ask of this node; it knows the way to the leader.
    pub fn admin(&self) -> impl Admin {
        AdminService { context: Arc::clone(&self.context) }
    }

    /// What the disk holds of a group's log in this range of indexes, or of the first part of it. Nothing if it may still hold entries that
    /// were replaced; that is waited for a little, so call it where a thread may block. `None`: no replica here.
    pub fn log_listing(&self, group: GroupId, range: std::ops::Range<u64>) -> Option<std::io::Result<Vec<LogLine>>> {
        Some(status::log_listing(self.context.groups.get(group)?.as_ref(), range))
    }

    /// Whether the disk has been handed everything that a group's log holds: else it may still have entries that were replaced.
    pub fn log_is_written(&self, group: GroupId) -> bool {
        self.context.groups.get(group).is_some_and(|group| group.log.is_written())
    }

    /// The last entry of a group that this node knows to be committed. While a snapshot is installed, the log may still hold another
    /// entry at that index, which never was.
    pub fn last_committed(&self, group: GroupId) -> Option<wire::LogId> {
        status::last_committed(self.context.groups.get(group)?.as_ref())
    }

    /// This node and its groups, as of now.
    pub fn status(&self) -> wire::NodeStatus {
        status::node_status(&self.context)
    }

    /// Moves what every local replica holds in memory to disk now, and purges the logs as usual.
    pub async fn seal_all(&self) -> Result<(), NodeError> {
        sealing::seal_all(&self.context).await
    }

    /// Whether the node knows its place, holds the groups that it should hold, and each of them has a leader and has
    /// caught up with what this node knew before it restarted.
    pub fn is_ready(&self) -> bool {
        self.context.is_ready()
    }

    /// Hands leadership over, stops all groups and the server. What was acknowledged is safe without this.
    pub async fn shutdown(&self) {
        self.context.ready.store(false, std::sync::atomic::Ordering::Release);
        self.hand_over().await;
        self.stop().await;
    }

    /// Stops at once, without handing leadership over.
    pub async fn stop(&self) {
        self.context.closing.cancel();
        let groups = self.context.groups.all();
        futures::future::join_all(groups.iter().map(|group| self.context.groups.close(group.id))).await;
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        while tasks.join_next().await.is_some() {}
    }

    async fn hand_over(&self) {
        let led: Vec<_> = self.context.groups.all().into_iter().filter(|group| group.leads()).collect();
        let transfers = led
            .iter()
            .filter_map(|group| Some((group, status::heir(&status::group_status(group, self.context.leader_patience()), self.id())?)));
        let waits = transfers.map(|(group, heir)| async move {
            if group.raft.trigger().transfer_leader(heir).await.is_ok() {
                let mut view = group.watch_view();
                let moved = view.wait_for(|(view, _)| view.leader.is_some_and(|leader| leader != self.id()));
                let _ = tokio::time::timeout(self.context.common.settings.hand_over_timeout, moved).await;
            }
        });
        futures::future::join_all(waits).await;
    }
}

impl Drop for Node {
    /// Ends what still runs when the node was not stopped properly.
    fn drop(&mut self) {
        self.context.closing.cancel();
    }
}

/// A log that is shorter than what was synced has forgotten what this node promised: it must not vote.
fn refuse_shortened(log_db: &LogDb) -> Result<(), NodeError> {
    let shortened = log_db.check_high_water().map_err(|e| NodeError::storage("check log", e))?;
    match shortened.first() {
        None => Ok(()),
        Some(first) => {
            Err(NodeError::Refused(format!("the log lost entries that were synced ({first:?}): wipe this node and join under a new id")))
        }
    }
}

async fn establish_identity(config: &NodeConfig, writer: &LogWriter) -> Result<wire::Identity, NodeError> {
    let found = identity::load(writer.db()).map_err(|e| NodeError::storage("load identity", e))?;
    let mut identity = found.unwrap_or_else(|| wire::Identity { directory_id: rand::random(), ..wire::Identity::default() });
    match &config.bootstrap {
        Bootstrap::Founder { id, .. } if identity.node_id == 0 => identity.node_id = *id,
        // The cluster has given it another id since.
        Bootstrap::Founder { id, .. } if identity.configured_node_id == *id => return Ok(identity),
        Bootstrap::Founder { id, .. } if identity.node_id != *id => {
            let (found, expected) = (format!("node {}", identity.node_id), format!("node {id}"));
            return Err(NodeError::ForeignDirectory { found, expected });
        }
        Bootstrap::Join { members } if identity.node_id == 0 => {
            // Before asking: the token must be the same when the answer is lost and the process starts again.
            identity::save(writer, &identity).await.map_err(|e| NodeError::storage("save identity", e))?;
            let applicant =
                Applicant { grpc: &config.grpc_address, http: &config.http_address, directory_id: identity.directory_id, replaces: None };
            let answer = join(&applicant, members, config.tls.as_ref(), config.settings.connect_timeout).await?;
            identity.node_id = answer.node_id;
            identity.cluster_id = answer.cluster_id;
            // The cluster has just given this id to this directory.
            identity.admitted = true;
            let nodes = answer.nodes.into_iter().map(|node| (node.node_id, node.grpc_address)).collect();
            identity::save_addresses(writer, &nodes).await.map_err(|e| NodeError::storage("save addresses", e))?;
        }
        Bootstrap::Founder { .. } | Bootstrap::Join { .. } => return Ok(identity),
    }
    identity::save(writer, &identity).await.map_err(|e| NodeError::storage("save identity", e))?;
    Ok(identity)
}

fn learn_peers(peers: &Peers, config: &NodeConfig, writer: &LogWriter) -> Result<(), NodeError> {
    if let Bootstrap::Founder { peers: founders, .. } = &config.bootstrap {
        peers.learn(founders.clone());
    }
    // What was learnt later is newer than the configuration.
    let known = identity::load_addresses(writer.db()).map_err(|e| NodeError::storage("load addresses", e))?;
    peers.learn(known);
    peers.learn([(peers.local(), config.grpc_address.clone())]);
    Ok(())
}

/// All founders; none for a node that joined.
fn founders(config: &NodeConfig, identity: &wire::Identity) -> BTreeSet<NodeId> {
    match &config.bootstrap {
        Bootstrap::Founder { .. } if identity.configured_node_id != 0 => BTreeSet::new(),
        Bootstrap::Founder { peers, .. } => peers.keys().copied().chain([identity.node_id]).collect(),
        Bootstrap::Join { .. } => BTreeSet::new(),
    }
}

async fn follow_shard_map(mut meta: watch::Receiver<Arc<MetaState>>, shard_map: watch::Sender<Arc<ShardMap>>) {
    loop {
        let map = ShardMap::of(&meta.borrow_and_update());
        shard_map.send_replace(Arc::new(map));
        if meta.changed().await.is_err() {
            return;
        }
    }
}
