//! A node of the cluster: everything of this crate that runs in one process.
//!
//! Start: identity → log writer → gRPC server → founding check → meta group → the groups held before → the tasks that
//! keep all that going ([`ReplicaManager`], [`Controller`], sealing).
//! Shutdown: become unready → transfer leaderships → stop the groups → stop the server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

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
use tower::Layer;
use tower::util::BoxCloneSyncService;

use crate::cluster::addresses::{self, Greeter};
use crate::cluster::context::{NodeContext, follow_shard_map};
use crate::cluster::controller::Controller;
use crate::cluster::data_copy;
use crate::cluster::founding::Founding;
use crate::cluster::probes::Probes;
use crate::cluster::replicas::{Announcement, ReplicaManager};
use crate::cluster::status;
use crate::error::{NodeError, ReadError, WriteError};
use crate::groups::applied_entries::AppliedLog;
use crate::groups::group::Common;
use crate::identity::{self, Directory};
use crate::log::log_writer::LogWriter;
use crate::maintenance::{consistency_check, expiry, pressure, roll_up, sealing};
use crate::meta::agreed_time::AgreedTime;
use crate::meta::{MetaAnswer, MetaCommand, MetaState, ShardMap};
use crate::node_config::{NodeConfig, establish_identity};
use crate::requests::series_memory;
use crate::runtime;
use crate::service::{AdminService, RaftService};
use crate::settings::HAND_OVER_TIMEOUT;
use crate::space::Space;
use crate::transport::gate::GateLayer;
use crate::transport::incoming;
use crate::transport::peers::{Lane, MESSAGE_BYTES_MAX, PeerChannel, Peers, StampCheck};
use crate::types::{GroupId, LogLine, META_GROUP, NodeId, ShardId, WriteConditions, Written, group_of};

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
        runtime::set_heartbeat_interval(settings.heartbeat_interval);
        let writer = LogWriter::start(log_db, settings.log_batch_bytes_max, LogWriter::abort_on_fatal())
            .map_err(|e| NodeError::storage("start log writer", e))?;
        let identity = establish_identity(&config, &writer).await?;
        if let Some(tls) = &config.tls {
            tls.claim(identity.node_id).map_err(|error| NodeError::Refused(error.to_string()))?;
        }
        let peers = Arc::new(Peers::new(identity.node_id, &settings, config.tls.clone()));
        peers.set_cluster(&identity.cluster_id);
        let known = addresses::load_and_save(&writer, config.bootstrap.addresses()).await;
        peers.learn(known.map_err(|e| NodeError::storage("load addresses", e))?);
        peers.learn([(identity.node_id, config.grpc_address.clone())]);
        data_copy::bump_if_restored(identity.node_id, &writer, &settings).await.map_err(|e| NodeError::storage("start from a copy", e))?;
        let session = identity::next_session_id(&writer, 0).await.map_err(|e| NodeError::storage("count this start", e))?;

        let (stopped, stopped_groups) = mpsc::unbounded_channel();
        let (meta_sender, meta) = watch::channel(Arc::<MetaState>::default());
        let shard_map = watch::Sender::new(Arc::new(ShardMap::of(&meta.borrow())));
        let (space, replayed) = Default::default();
        let common = Common { node: identity.node_id, settings, peers, writer, engine, meta: meta_sender, space, replayed, stopped };
        let context = NodeContext::new(common, session, meta.clone(), shard_map.subscribe());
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
        let peer = RaftPeerServer::new(RaftService { context: Arc::clone(&context), directory_id })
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
        let server = incoming::server().layer(gate).add_routes(routes);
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
        let founders = config.bootstrap.founders(&identity);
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
        self.spawn(Greeter::new(Arc::clone(context), config.bootstrap.addresses().clone(), identity.directory_id).run());
        ReplicaManager::open_known(context).await?;
        let announcement = Announcement { grpc: config.grpc_address.clone(), http: config.http_address.clone() };
        let founders_written = identity::load_founders(context.common.writer.db()).map_err(|e| NodeError::storage("load founders", e))?;
        let replica_manager = ReplicaManager {
            context: Arc::clone(context),
            announcement,
            stopped,
            has_directories: founders_written.is_some(),
            pristine_since: Default::default(),
            warnings: Default::default(),
            is_tidied: false,
        };
        let controller = Controller {
            context: Arc::clone(context),
            founders,
            founders_written,
            liveness_by_node: BTreeMap::new(),
            balanced_at: Instant::now(),
        };
        self.spawn(replica_manager.run());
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

    /// Replicates a batch for a shard and returns the outcome of applying it. On return it is durable on a majority and applied on the
    /// leader.
    pub async fn write(&self, shard: ShardId, payload: Bytes, deadline: Instant) -> Result<Written, WriteError> {
        self.write_if(shard, payload, WriteConditions::default(), deadline).await
    }

    /// Like [`Self::write`], if the leader finds the conditions met.
    pub async fn write_if(&self, shard: ShardId, payload: Bytes, only: WriteConditions, deadline: Instant) -> Result<Written, WriteError> {
        self.context.proposals.write(shard, payload, only, deadline).await
    }

    /// Returns the error of [`Self::write`] once the shard's quorum counts as lost. For writes that are queued elsewhere.
    pub async fn quorum_lost(&self, shard: ShardId) -> WriteError {
        self.context.proposals.quorum_lost(group_of(shard)).await
    }

    /// Replicates a command of the meta group.
    pub async fn meta_write(&self, command: &MetaCommand, deadline: Instant) -> Result<MetaAnswer, WriteError> {
        self.context.proposals.meta_write(command, deadline).await
    }

    /// When it returns, the local replica has applied everything that was acknowledged, anywhere, before the call.
    pub async fn barrier(&self, shard: ShardId, deadline: Instant) -> Result<(), ReadError> {
        self.barrier_within(shard, deadline, None).await
    }

    /// [`Self::barrier`] for a caller that can ask another replica: a follower that lags fails with `Lagging` after `lag_max`.
    pub async fn barrier_within(&self, shard: ShardId, deadline: Instant, lag_max: Option<Duration>) -> Result<(), ReadError> {
        self.context.barriers.pass(group_of(shard), deadline, lag_max).await
    }

    /// [`Self::barrier`] for the meta group.
    pub async fn meta_barrier(&self, deadline: Instant) -> Result<(), ReadError> {
        self.context.barriers.pass(META_GROUP, deadline, None).await
    }

    /// The local replica of a shard, if there is one.
    /// Also `None` while a full disk or a full head keeps the replica from following its leader, so that other nodes serve the read.
    pub fn replica(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.context.groups.get(group_of(shard)).filter(|group| !group.is_behind())?;
        self.context.common.engine.shard(shard)
    }

    /// The local replica, even if it is behind. Only for estimates.
    pub fn replica_for_estimates(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.context.common.engine.shard(shard)
    }

    /// While the seals of the local replica fall behind, the bytes per second to which this node's writes should be limited.
    pub fn delayed_write_rate(&self, shard: ShardId) -> Option<u64> {
        self.context.common.settings.delayed_write_rate(&*self.context.common.engine.shard(shard)?)
    }

    /// The local replica, if writes may use its series ids: one that is being filled lacks some, and a diverged one has wrong ones.
    pub fn replica_for_lookups(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.context.groups.get(group_of(shard)).filter(|group| group.is_verified() && self.shard_map().holds(self.id(), shard))?;
        self.replica(shard)
    }

    /// The bytes that count against the limit on series: the memory of those on this node, or more if its shards are uneven. This node may
    /// lack a shard or lag in it, so no shard may have more than an equal part on the node with the most replicas.
    pub fn series_bytes(&self) -> usize {
        series_memory::series_bytes(&self.context.common)
    }

    /// The applied entries of the local replica of a shard.
    pub fn applied_log(&self, shard: ShardId) -> Option<AppliedLog> {
        self.context.groups.get(group_of(shard)).map(AppliedLog)
    }

    /// Index of the last entry that is purged from the local log of a group.
    pub fn purged(&self, group: GroupId) -> Option<u64> {
        self.context.groups.get(group)?.log.purged_index()
    }

    /// Copies the data directory into an empty folder, by hard links. A node can be started from there.
    pub async fn copy_data(&self, folder: &std::path::Path) -> std::io::Result<()> {
        data_copy::write(&self.context, folder).await
    }

    /// Keeps the log entries of a shard that its consumers still need, up to a limit. `readers` has the position of each by name.
    pub fn keep_log_for(&self, shard: ShardId, readers: BTreeMap<String, u64>) {
        if let Some(group) = self.context.groups.get(group_of(shard)) {
            group.log_readers.set(readers);
        }
    }

    /// Whether the image of the local replica of a shard is known to be damaged, or is being replaced.
    pub fn is_damaged(&self, shard: ShardId) -> bool {
        self.context.groups.is_healing(group_of(shard)) || self.context.common.engine.is_damaged(shard)
    }

    /// The local replica of a shard even if it is damaged and closed; for reads that accept incomplete data.
    pub fn shard_skipping_damage(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.context.common.engine.shard(shard).map(|shard| shard.skipping_damage())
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

    /// The present time, in milliseconds since 1970: this node's clock, or the majority's time if this clock is wrong.
    pub fn now_ms(&self) -> i64 {
        self.context.time.now_ms()
    }

    /// Whether this node has received the cluster's time, or has waited five seconds for it since its start.
    pub fn knows_time(&self) -> bool {
        self.context.time.is_exact()
    }

    /// Whether writes may rely on [`Node::now_ms`]: the meta leader has sent the time within the last ten minutes, or this node has been
    /// ready for five seconds.
    pub fn is_time_confirmed(&self) -> bool {
        self.context.time.is_confirmed()
    }

    /// A lower bound of the present time, so that a clock that is ahead hides no samples; see
    /// `crate::cluster::cluster_time::ClusterTime::earliest_now_ms`.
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

    /// Waits until [`Self::leads_meta`] equals `leads`.
    pub async fn wait_until_leads_meta(&self, leads: bool) {
        self.context.groups.wait_until_leads(META_GROUP, leads).await;
    }

    /// Whether this node is in contact with a quorum: directly as the meta leader, or through that leader.
    pub fn hears_majority(&self) -> bool {
        self.context.groups.get(META_GROUP).is_some_and(|meta| meta.leader_within(self.context.leader_timeout()).is_some())
    }

    /// The rounds of probes by which the leader of the meta group learns which members are alive.
    pub fn probes(&self) -> &Probes {
        &self.context.probes
    }

    /// As the leader of the meta group, runs one more round of probes now.
    pub async fn probe_members(&self) {
        status::of_members(&self.context).await;
    }

    /// Whether this node leads a shard.
    pub fn leads(&self, shard: ShardId) -> bool {
        self.context.groups.get(group_of(shard)).is_some_and(|group| group.leads())
    }

    /// A connection to another node for services beside Raft.
    pub fn channel(&self, node: NodeId) -> Result<PeerChannel, Status> {
        self.context.common.peers.channel(node, Lane::Application)
    }

    /// Supplies gRPC addresses to try for members that do not answer at their known ones.
    pub fn suggest_addresses(&self, addresses: BTreeMap<NodeId, String>) {
        addresses.into_iter().for_each(|(node, address)| self.context.common.peers.suggest(node, address));
    }

    /// Waits until the node learns that `tern recover` created a new cluster without it, and returns a message for the operator. The caller
    /// must then stop the node.
    pub async fn left_behind(&self) -> String {
        let mut reason = self.context.left_behind.subscribe();
        reason.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()).unwrap_or_default()
    }

    /// Index of the last entry that the local replica of a group has applied.
    pub fn applied(&self, group: GroupId) -> Option<u64> {
        self.context.groups.get(group)?.applied()
    }

    /// Index of the last entry in the durable image of the local replica of a group.
    pub fn durable(&self, group: GroupId) -> Option<u64> {
        self.context.groups.get(group)?.durable.index()
    }

    /// Sets the free disk space. Until the first call it counts as ample.
    pub fn set_space(&self, space: Space, disk: storage::DiskSpace) {
        self.context.common.space.set(space, disk);
    }

    /// Whether a seal is postponed, or an entry cannot be applied, for lack of disk space. The level must then be at least `Critical`.
    pub fn waits_for_space(&self) -> bool {
        self.context.groups.all().iter().any(|group| group.waits_for_space())
            || self.context.common.engine.shards().iter().any(|shard| shard.is_seal_postponed())
    }

    /// The level of free disk space.
    pub fn space(&self) -> Space {
        self.context.common.space.get()
    }

    /// The administration API of this node, which forwards requests to the leader.
    pub fn admin(&self) -> impl Admin {
        AdminService { context: Arc::clone(&self.context) }
    }

    /// The entries of a group's log on disk in this range of indexes, or the first of them. Empty if the disk may still hold entries that
    /// were overwritten; the call blocks briefly to wait for that. `None` without a local replica.
    pub fn log_listing(&self, group: GroupId, range: std::ops::Range<u64>) -> Option<std::io::Result<Vec<LogLine>>> {
        Some(status::log_listing(self.context.groups.get(group)?.as_ref(), range))
    }

    /// Whether a group's whole log has been handed to the disk. If not, the disk may still have entries that were overwritten.
    pub fn log_is_written(&self, group: GroupId) -> bool {
        self.context.groups.get(group).is_some_and(|group| group.log.is_written())
    }

    /// The last entry of a group that this node knows to be committed. While a snapshot is installed, the log may still hold another,
    /// uncommitted entry at that index.
    pub fn last_committed(&self, group: GroupId) -> Option<wire::LogId> {
        status::last_committed(self.context.groups.get(group)?.as_ref())
    }

    /// This node and its groups, as of now.
    pub fn status(&self) -> wire::NodeStatus {
        status::node_status(&self.context)
    }

    /// Moves what every local replica holds in memory to disk now, except a meta store above 1 MiB, and purges the logs as usual.
    pub async fn seal_all(&self) -> Result<(), NodeError> {
        sealing::seal_all(&self.context).await
    }

    /// Whether the node is a member, has opened all groups assigned to it, and each of them has a leader and has caught up with its state
    /// before the restart. Not while it lags by seconds in the meta group.
    pub fn is_ready(&self) -> bool {
        self.context.is_ready()
    }

    /// Transfers leaderships, then stops all groups and the server. Acknowledged writes are safe without this.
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
        let others = if led.is_empty() { BTreeMap::new() } else { status::of_others(&self.context).await };
        let timeout = self.context.leader_timeout();
        let transfers = led.iter().filter_map(|group| Some((group, status::transferee(&status::group_status(group, timeout), &others)?.0)));
        let waits = transfers.map(|(group, transferee)| async move {
            if group.raft.trigger().transfer_leader(transferee).await.is_ok() {
                let mut view = group.watch_view();
                let moved = view.wait_for(|(view, _)| view.leader.is_some_and(|leader| leader != self.id()));
                let _ = tokio::time::timeout(HAND_OVER_TIMEOUT, moved).await;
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

/// A log that is shorter than what was synced has lost votes or acknowledged entries, so the node must not vote.
fn refuse_shortened(log_db: &LogDb) -> Result<(), NodeError> {
    let shortened = log_db.check_high_water().map_err(|e| NodeError::storage("check log", e))?;
    match shortened.first() {
        None => Ok(()),
        Some(first) => {
            Err(NodeError::Refused(format!("the log lost entries that were synced ({first:?}): wipe this node and join under a new id")))
        }
    }
}
