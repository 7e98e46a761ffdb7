//! Opens and closes this node's groups as the meta state assigns them, and reopens groups that have stopped.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use storage::Engine;
use storage::format_version::FORMAT_VERSION;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::cluster::context::NodeContext;
use crate::cluster::founding::{self, initialize};
use crate::cluster::heal;
use crate::cluster::heal::Fault;
use crate::error::NodeError;
use crate::groups::group::{Common, Group, StopReason, Stopped};
use crate::identity::{self, IdentityFile};
use crate::log::log_store::LogStore;
use crate::meta::{MetaCommand, MetaState, Placement};
use crate::rate_limited_log::RateLimitedLog;
use crate::runtime;
use crate::types::{GroupId, META_GROUP, NodeId, ShardId, group_of, shard_of};

/// A new group is started by its first replica; the others wait this long for it before they do the same.
const INITIALIZE_TIMEOUT: Duration = Duration::from_secs(3);
/// A group without a leader for this long makes the node unready.
const NO_LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// A group that keeps stopping is reopened at most this often.
const REOPEN_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node waits for the meta group to answer when it announces itself.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The addresses that this node announces to the cluster.
pub struct Announcement {
    pub grpc: String,
    pub http: String,
}

/// Follows the meta group's state until the node closes.
pub struct ReplicaManager {
    pub context: Arc<NodeContext>,
    pub announcement: Announcement,
    pub stopped: mpsc::UnboundedReceiver<Stopped>,
    /// This node has the founders' directory ids, and is not ready until they are in the meta store.
    pub has_directories: bool,
    /// When a group without a vote or a log was first seen.
    pub pristine_since: HashMap<GroupId, Instant>,
    pub warnings: RateLimitedLog,
    /// Whether the leftovers of shards that this node gave up before its restart have been removed.
    pub is_tidied: bool,
}

impl ReplicaManager {
    /// Opens the groups that this node held when it stopped. Runs before anything else.
    pub async fn open_known(context: &NodeContext) -> Result<(), NodeError> {
        let wanted = context.state().groups_of(context.local());
        let stored: Vec<_> = wanted.iter().filter_map(|group| shard_of(*group)).collect();
        let engine = Arc::clone(&context.common.engine);
        let threads = runtime::threads();
        // Fails only when the node closes.
        let _ = runtime::blocking(move || engine.open_together(&stored, threads)).await;
        let shards = wanted.into_iter().filter(|group| *group != META_GROUP);
        let opening = shards.map(|group| async move {
            match context.groups.open(group).await {
                // Repaired later, when other nodes can be asked.
                Err(NodeError::ImageLost { .. }) if !heal::donors(context, group).is_empty() => Ok(()),
                Err(NodeError::ImageLost { reason, .. }) => Err(NodeError::Refused(format!(
                    "the data of group {group} are damaged ({reason}), and no other node has them; restore a backup of the data directory"
                ))),
                opened => opened.map(drop),
            }
        });
        futures::future::try_join_all(opening).await?;
        context.common.replayed.send_replace(true);
        Ok(())
    }

    pub async fn run(mut self) {
        let mut meta = self.context.meta.clone();
        loop {
            match self.keep().await {
                Ok(()) => {}
                Err(NodeError::ShuttingDown) => return,
                Err(error) => tracing::warn!(%error, "failed to reconcile replicas"),
            }
            let interval = self.context.common.settings.reconcile_interval;
            tokio::select! {
                () = self.context.closing.cancelled() => return,
                _ = meta.changed() => {}
                () = tokio::time::sleep(interval) => {}
                Some(stopped) = self.stopped.recv() => self.revive(stopped).await,
            }
        }
    }

    async fn keep(&mut self) -> Result<(), NodeError> {
        let state = self.context.state();
        if !state.is_bootstrapped() {
            return Ok(());
        }
        self.learn_addresses(&state).await;
        let wanted = state.groups_of(self.context.local());
        self.check_for_damage(&wanted).await;
        for &group in wanted.iter().filter(|group| **group != META_GROUP) {
            if self.context.groups.is_healing(group) {
                continue;
            }
            let open = match self.context.groups.open(group).await {
                Err(NodeError::ImageLost { reason, .. }) => {
                    self.heal(group, Fault::Image, reason);
                    continue;
                }
                opened => opened?,
            };
            if open.log.is_pristine() {
                self.start_group(&state, group).await?;
            } else {
                self.pristine_since.remove(&group);
            }
        }
        if self.meta_is_current() {
            self.close_unwanted(&wanted).await?;
            self.remove_leftovers(&wanted).await?;
            self.announce(&state).await;
        }
        self.update_readiness(&wanted);
        Ok(())
    }

    /// Starts to repair newly found damage. A database that is damaged as a whole is recreated at the next start, once other nodes have
    /// intact replicas of all its shards. Until then the node serves what it can read.
    async fn check_for_damage(&self, wanted: &BTreeSet<GroupId>) {
        let engine = &self.context.common.engine;
        if let Some(reason) = engine.damage() {
            let shards = wanted.iter().copied().filter(|group| *group != META_GROUP);
            let missing = heal::without_donor(&self.context, shards).await;
            if missing.is_empty() {
                return end_with_damage(engine, &reason);
            }
            if self.warnings.is_due() {
                tracing::error!(groups = ?missing, reason, "the state database is damaged; waiting for intact replicas of these groups");
            }
        }
        for (shard, reason) in engine.damaged_shards() {
            if wanted.contains(&group_of(shard)) {
                self.heal(group_of(shard), Fault::Image, reason);
            }
        }
    }

    fn heal(&self, group: GroupId, fault: Fault, reason: String) {
        // Without another replica it serves what can be read, and returns errors for the rest.
        if heal::donors(&self.context, group).is_empty() || !self.context.groups.begin_healing(group) {
            return;
        }
        let context = Arc::clone(&self.context);
        runtime::spawn(async move {
            heal::run(Arc::clone(&context), group, fault, reason).await;
            context.groups.end_healing(group);
        });
    }

    /// A node is ready when every group has a leader, it knows the cluster's time (a wrong clock would reject valid samples), and the
    /// founders' directory ids are replicated. It stays ready during an election, which delays requests on all nodes alike.
    fn update_readiness(&self, wanted: &BTreeSet<GroupId>) {
        let was_ready = self.context.ready.load(Ordering::Acquire);
        let timeout = match was_ready {
            true => NO_LEADER_TIMEOUT,
            false => self.context.leader_timeout(),
        };
        let is_founded = !self.has_directories || founding::are_directories_filed(&self.context.state());
        let ready = is_founded && self.context.time.is_settled() && wanted.iter().all(|&group| self.is_served(group, timeout));
        if ready != was_ready && !self.context.closing.is_cancelled() {
            self.context.ready.store(ready, Ordering::Release);
            self.context.time.set_ready(ready);
            tracing::info!(node = self.context.local(), groups = wanted.len(), ready, "readiness changed");
        }
    }

    async fn learn_addresses(&self, state: &MetaState) {
        let peers = &self.context.common.peers;
        if peers.cluster().is_empty()
            && let Err(error) = self.save_cluster_id(state).await
        {
            tracing::warn!(%error, "save the id of the cluster");
        }
        peers.set_cluster(&state.cluster_id);
        peers.set_former_clusters(&state.former_cluster_ids);
        // Only for new members: `crate::cluster::addresses` handles address changes.
        peers.learn_missing(state.members.values().filter(|member| !member.is_removed()).map(|member| (member.id, member.grpc.clone())));
        self.save_identity(state);
    }

    /// Persists the cluster id, so that calls carry it immediately after a restart.
    async fn save_cluster_id(&self, state: &MetaState) -> std::io::Result<()> {
        let writer = &self.context.common.writer;
        let Some(mut identity) = identity::load(writer.db())? else { return Ok(()) };
        identity.cluster_id.clone_from(&state.cluster_id);
        identity::save(writer, &identity).await
    }

    /// Saves the node's identity and its peers' addresses outside the log, for when the log is damaged.
    fn save_identity(&self, state: &MetaState) {
        let db = self.context.common.writer.db();
        let Some(folder) = db.directory().and_then(Path::parent) else { return };
        let live = state.members.values().filter(|member| !member.is_removed());
        let peers = &self.context.common.peers;
        let nodes: BTreeMap<NodeId, String> = live.filter_map(|member| Some((member.id, peers.address(member.id)?))).collect();
        let written = identity::load(db).and_then(|identity| {
            let identity = identity.unwrap_or_default();
            let file = IdentityFile {
                cluster_id: state.cluster_id.clone(),
                node_id: identity.node_id,
                directory_id: identity.directory_id,
                configured_node_id: identity.configured_node_id,
                nodes,
            };
            file.write(folder)
        });
        let Err(error) = written else { return };
        // The old file stays, and the next round tries again.
        if self.warnings.is_due() {
            tracing::error!(%error, "failed to update the file `identity`, which is needed to rejoin if the log is damaged");
        }
    }

    /// Initialises a group that no replica has initialised yet. Only its voters may do so, and not during a membership change:
    /// later replicas are added by its leader.
    async fn start_group(&mut self, state: &MetaState, group: GroupId) -> Result<(), NodeError> {
        let Some(placement) = state.placement(group).filter(|placement| is_founding(placement)) else { return Ok(()) };
        if !placement.replicas.contains(&self.context.local()) {
            return Ok(());
        }
        let since = *self.pristine_since.entry(group).or_insert_with(Instant::now);
        if first_replica(placement, group) != Some(self.context.local()) && since.elapsed() < INITIALIZE_TIMEOUT {
            return Ok(());
        }
        let Some(open) = self.context.groups.get(group) else { return Ok(()) };
        initialize(&open, &placement.replicas).await
    }

    /// Whether the local meta state is at least as new as the one that this node acted on before it restarted.
    fn meta_is_current(&self) -> bool {
        self.is_served(META_GROUP, self.context.leader_timeout())
    }

    /// The group has a leader, and this replica has applied all that its log held when it was opened.
    fn is_served(&self, group: GroupId, leader_timeout: Duration) -> bool {
        let served = |group: Arc<Group>| group.is_recovered() && group.leader_within(leader_timeout).is_some();
        self.context.groups.get(group).is_some_and(served)
    }

    async fn close_unwanted(&self, wanted: &BTreeSet<GroupId>) -> Result<(), NodeError> {
        for group in self.context.groups.all() {
            let Some(shard) = shard_of(group.id) else { continue };
            if wanted.contains(&group.id) {
                continue;
            }
            self.context.groups.close(group.id).await;
            self.remove_data(shard, &group.log).await?;
        }
        Ok(())
    }

    /// Removes, once after a start, what a crash has left of shards that this node no longer holds.
    async fn remove_leftovers(&mut self, wanted: &BTreeSet<GroupId>) -> Result<(), NodeError> {
        if std::mem::replace(&mut self.is_tidied, true) {
            return Ok(());
        }
        let Common { engine, writer, settings, .. } = &self.context.common;
        let stored = engine.stored_shards().map_err(|e| NodeError::storage("list shards", e))?;
        for shard in stored.into_iter().filter(|shard| !wanted.contains(&group_of(*shard))) {
            let log = LogStore::open(group_of(shard), writer.clone(), settings).map_err(|e| NodeError::storage("open log", e))?;
            self.remove_data(shard, &log).await?;
        }
        Ok(())
    }

    /// Removes everything of a shard whose group is closed.
    async fn remove_data(&self, shard: ShardId, log: &LogStore) -> Result<(), NodeError> {
        tracing::info!(shard, "this node no longer holds the shard; its data is removed");
        // The log first: without it, leftover data is never read.
        log.wipe().await.map_err(|e| NodeError::storage("wipe log", e))?;
        let engine = Arc::clone(&self.context.common.engine);
        let dropped = runtime::blocking(move || engine.drop_shard(shard)).await;
        dropped.map_err(|e| NodeError::storage("drop shard", e))?.map_err(|e| NodeError::storage("drop shard", e))
    }

    /// Announces this node's addresses and format version if the meta state has other ones.
    async fn announce(&self, state: &MetaState) {
        let local = self.context.local();
        let Announcement { grpc, http } = &self.announcement;
        let known = state
            .member(local)
            .is_some_and(|member| member.is_removed() || (&member.grpc, &member.http, member.format) == (grpc, http, FORMAT_VERSION));
        if known || state.member(local).is_none() {
            return;
        }
        let command = MetaCommand::Announce { node: local, grpc: grpc.clone(), http: http.clone(), format: FORMAT_VERSION };
        let deadline = Instant::now() + ANNOUNCE_TIMEOUT;
        if let Err(error) = self.context.proposals.propose(META_GROUP, command.encode().into(), deadline).await {
            tracing::debug!(%error, "announce this node");
        }
    }

    /// Handles a group whose Raft stopped by itself. After a disk failure the process exits, because its answers can no longer be trusted.
    /// After a panic the group is reopened from disk.
    async fn revive(&self, stopped: Stopped) {
        let group = stopped.group;
        match stopped.reason {
            StopReason::Storage(reason) => {
                let engine = &self.context.common.engine;
                // The damage was recorded when it was read; see `check_for_damage`.
                if engine.damage().is_some() || shard_of(group).is_some_and(|shard| engine.is_damaged(shard)) {
                    return;
                }
                tracing::error!(group, reason, "storage failed; the process ends");
                runtime::end_process(&reason);
            }
            StopReason::Diverged { leader, reason } => {
                if self.context.groups.get(group).is_some() {
                    self.heal(group, Fault::Diverged { leader }, reason);
                }
            }
            StopReason::Panic => {
                if self.context.groups.get(group).is_none() {
                    return;
                }
                tracing::error!(group, "Raft of the group panicked; opening it again");
                self.context.groups.close(group).await;
                tokio::time::sleep(REOPEN_INTERVAL).await;
                match self.context.groups.open(group).await {
                    Ok(_) | Err(NodeError::ShuttingDown) => {}
                    Err(error) => {
                        tracing::error!(group, %error, "failed to reopen the group; the process ends");
                        runtime::end_process(&error.to_string());
                    }
                }
            }
        }
    }
}

/// Marks the state database as damaged and exits. The next start begins with an empty one.
fn end_with_damage(engine: &Engine, reason: &str) {
    tracing::error!(reason, "the state database is damaged; the process ends, and its next start fetches the shards from other nodes");
    if let Err(error) = engine.mark_damaged(reason) {
        tracing::error!(%error, "failed to mark the state database as damaged");
    }
    runtime::end_process(reason);
}

/// No replica is being moved, and there are no learners.
fn is_founding(placement: &Placement) -> bool {
    placement.moving.is_none() && placement.learners.is_empty()
}

/// The replica that initialises the group and becomes its first leader. These are spread over the nodes.
fn first_replica(placement: &Placement, group: GroupId) -> Option<NodeId> {
    let count = placement.replicas.len().max(1);
    placement.replicas.iter().nth(group as usize % count).copied()
}
