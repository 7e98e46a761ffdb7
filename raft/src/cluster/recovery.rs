//! `tern recover`: a stopped node whose cluster has lost its majority becomes the only member of a new cluster, with everything that is left.
//! It does what etcd's `--force-new-cluster` does, for many groups (ARCHITECTURE.md, decision 24).
//!
//! [`Recovery::plan`] changes nothing. It asks the members that still run, and chooses the newest replica of each group: the local one with its
//! whole log, committed or not, or what another survivor has applied. [`Recovery::carry_out`] then:
//!
//! 1. Writes `StartBlocker::Recovering` with the id of the new cluster. The node does not start while it is there.
//! 2. Seals or fetches each shard, and replaces its log by an empty one whose only voter is this node. A shard without a replica begins empty.
//! 3. Does the same for the meta group, whose state gets the new cluster id and has all other members removed.
//! 4. Writes the new identity and removes the start blocker.
//!
//! Each step may be repeated, so an interrupted recovery is finished by running it again.
//!
//! Three things keep the lost nodes out: calls with another cluster's id are refused, their node ids are never given again, and the new logs
//! begin at terms and indexes far beyond theirs. The high indexes also put all new entries after the checkpoints of `remote_write`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder};
use proto::raft as wire;
use storage::batch::{self, BatchReader, Columns};
use storage::{Engine, HashKey, LogDb, Shard};
use tls::NodeTls;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tonic::{Code, Status};

use crate::cluster::addresses::{self, Addresses};
use crate::cluster::heal::{self, Received};
use crate::convert::log_id_from_proto;
use crate::error::NodeError;
use crate::groups::group::check_image;
use crate::identity::{self, IdentityFile, StartBlocker};
use crate::log::log_store::LogStore;
use crate::log::log_writer::LogWriter;
use crate::meta::MetaState;
use crate::meta::agreed_time::AgreedTime;
use crate::settings::Settings;
use crate::state_machine::StateMachine;
use crate::state_machine::machine::{DurableImage, Machine, MetaMachine};
use crate::state_machine::meta_image;
use crate::state_machine::snapshot::{Image, KEY_MARKER, blocking, encode_marker, read_marker};
use crate::transport::network::peer_client;
use crate::transport::peers::{Lane, Peers, is_left_behind};
use crate::types::{
    GroupId, LeaderId, LogId, META_GROUP, Marker, Membership, NodeId, ShardId, SnapshotMeta, StoredMembership, Vote, group_of,
};

/// Terms are raised by this much.
const TERM_STEP: u64 = 1_000_000;
/// The new logs start at the next multiple of this index.
const INDEX_STEP: u64 = 1_000_000_000_000;
/// A member that has not answered after this time counts as lost.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);

/// Where the content of a shard comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// This node's own replica.
    Local,
    /// The newer or only replica of another survivor.
    Survivor(NodeId),
    /// No replica is left: the shard begins empty.
    Lost,
}

/// The result of a status request to another member.
#[derive(Debug, Clone)]
pub enum Reply {
    /// It runs, and its replicas can be fetched.
    Runs(Box<wire::NodeStatus>),
    /// It has been recovered itself, and belongs to another cluster now.
    Recovered,
    /// Something runs at its address and refuses this node, for this reason. It may be part of a healthy majority.
    Refuses(String),
    /// It is unreachable or has no data of this cluster, with the reason.
    Silent(String),
}

/// A recovery that is planned and not carried out yet.
pub struct Recovery {
    /// The id of this node, which stays the same in the new cluster.
    pub node: NodeId,
    /// The other members, with the addresses at which they were asked.
    pub others: BTreeMap<NodeId, (String, Reply)>,
    pub shards: BTreeMap<ShardId, Origin>,
    /// The node whose state of the meta group (rules, silences, alerts, dashboards) is the newest.
    pub meta_from: NodeId,
    state: MetaState,
    /// The last entry in `state`.
    meta_last: LogId,
    folder: PathBuf,
    writer: LogWriter,
    engine: Arc<Engine>,
    peers: Peers,
    has_tls: bool,
}

impl Recovery {
    /// Looks at the data directory and asks the other members. `configured` are the addresses in the node's configuration.
    ///
    /// Errors: `Refused` when the directory never belonged to a cluster, or holds the only replica of a shard and that is damaged.
    pub async fn plan(
        folder: &Path,
        (engine, log_db): (Arc<Engine>, Arc<LogDb>),
        configured: &Addresses,
        tls: Option<Arc<NodeTls>>,
    ) -> Result<Self, NodeError> {
        let settings = Settings { connect_timeout: ASK_TIMEOUT, ..Settings::default() };
        let writer = LogWriter::start(log_db, settings.log_batch_bytes_max, LogWriter::abort_on_fatal()).map_err(failed("open the log"))?;
        let node = identity::node_id(writer.db()).map_err(failed("read the identity"))?;
        let (state, last) = replay_meta(&writer).await.map_err(failed("read the meta group"))?;
        let (Some(node), Some(meta_last)) = (node.filter(|node| state.member(*node).is_some()), last) else {
            return Err(NodeError::Refused(format!("{} has never been part of a cluster: run this on another node", folder.display())));
        };
        let has_tls = tls.is_some();
        let peers = Peers::new(node, &settings, tls);
        peers.set_cluster(&state.cluster_id);
        peers.learn(addresses::at_start(writer.db(), configured).map_err(failed("read the addresses"))?);
        let (others, shards, folder) = (BTreeMap::new(), BTreeMap::new(), folder.to_owned());
        let mut recovery = Self { node, others, shards, meta_from: node, state, meta_last, folder, writer, engine, peers, has_tls };
        recovery.ask_others().await;
        if let Some((survivor, applied)) = recovery.newest_elsewhere(META_GROUP).filter(|(_, applied)| *applied > meta_last) {
            recovery.fetch_meta(survivor, applied).await?;
            // The fetched state may list more members.
            recovery.ask_others().await;
        }
        recovery.engine.set_hash_key(HashKey(recovery.state.hash_key)).map_err(|e| NodeError::storage("set hash key", e))?;
        let shards = recovery.state.shards.keys().map(|&shard| Ok((shard, recovery.origin(shard)?)));
        recovery.shards = shards.collect::<Result<_, NodeError>>()?;
        Ok(recovery)
    }

    /// Whether an earlier recovery was interrupted, or some group has no majority among this node and those that run.
    pub fn is_needed(&self) -> Result<bool, NodeError> {
        let alive: BTreeSet<NodeId> = self.running().map(|(node, _)| node).chain([self.node]).collect();
        let has_majority = |voters: &BTreeSet<NodeId>| voters.intersection(&alive).count() > voters.len() / 2;
        let has_notice =
            |notice: StartBlocker| notice.read(&self.folder).map(|text| text.is_some()).map_err(failed("read the data directory"));
        let all_have_majority = self.state.placements().all(|(_, placement)| has_majority(&placement.replicas));
        Ok(!all_have_majority || has_notice(StartBlocker::Recovering)? || has_notice(StartBlocker::LeftBehind)?)
    }

    /// A running member and a group of which it should have a replica but reports none, as while it opens its shards.
    pub fn unopened_replica(&self) -> Option<(NodeId, GroupId)> {
        self.running().find_map(|(node, status)| {
            let mut placed = self.state.placements().filter(|(_, placement)| placement.replicas.contains(&node)).map(|(group, _)| group);
            placed.find(|group| !reports(status, *group)).map(|group| (node, group))
        })
    }

    /// When the meta group last committed the time, which it does every minute while it has a majority. In milliseconds since 1970.
    pub fn last_majority_ms(&self) -> Option<i64> {
        AgreedTime::of(&self.state).map(|time| time.now_ms)
    }

    /// The newest sample of the local replica of a shard, sealed or in its log, in milliseconds since 1970. Applies nothing.
    pub fn newest_local_ms(&self, shard: ShardId) -> Result<Option<i64>, NodeError> {
        let sealed = self.engine.open_shard(shard).map_err(|e| NodeError::storage("open shard", e))?.newest_ms();
        Ok(sealed.max(newest_logged_ms(&self.writer, group_of(shard)).map_err(failed("read the log of a shard"))?))
    }

    /// Founds the new cluster and returns its id. `(grpc, http)` are the addresses of this node. `done` is called for each shard that has a
    /// replica, with the time of its newest sample in milliseconds since 1970.
    ///
    /// After an error the node does not start until the recovery has been repeated.
    pub async fn carry_out(self, (grpc, http): (&str, &str), mut done: impl FnMut(ShardId, Option<i64>)) -> Result<String, NodeError> {
        let begun = StartBlocker::Recovering.read(&self.folder).map_err(failed("read the data directory"))?;
        let cluster_id = begun.unwrap_or_else(|| format!("{:032x}", rand::random::<u128>()));
        StartBlocker::Recovering.write(&self.folder, &cluster_id).map_err(failed("begin the recovery"))?;
        for (&shard, &origin) in &self.shards {
            let (content, last) = match origin {
                Origin::Local => (Some(self.seal(shard).await.map_err(failed("apply the log of a shard"))?), None),
                Origin::Survivor(node) => self.fetch_shard(shard, node).await.map(|(content, last)| (Some(content), last))?,
                Origin::Lost => self.engine.drop_shard(shard).map(|()| (None, None)).map_err(|e| NodeError::storage("empty a shard", e))?,
            };
            let image = content.as_ref().map_or(0, |content| content.stamp());
            let replace = async {
                let (log, marker, last) = self.begin_term(group_of(shard), last).await?;
                log.reset((KEY_MARKER, encode_marker(&Marker { image, ..marker })), last).await
            };
            replace.await.map_err(failed("replace the log of a shard"))?;
            content.into_iter().for_each(|content| done(shard, content.newest_ms()));
        }
        let mut state = self.state.clone();
        state.found_anew(&cluster_id, self.node, grpc, http);
        let replace = async {
            let (log, marker, last) = self.begin_term(META_GROUP, Some(self.meta_last)).await?;
            meta_image::reset(&self.writer, &log, &marker, state.encode().into(), last).await
        };
        replace.await.map_err(failed("replace the log of the meta group"))?;
        self.finish(&cluster_id, grpc).await.map_err(failed("write the new identity"))?;
        Ok(cluster_id)
    }

    async fn ask_others(&mut self) {
        let live = self.state.members.values().filter(|member| !member.is_removed());
        let live: Addresses = live.map(|member| (member.id, member.grpc.clone())).collect();
        self.others.retain(|node, _| live.contains_key(node));
        let unasked: Vec<NodeId> = live.keys().copied().filter(|node| *node != self.node && !self.others.contains_key(node)).collect();
        self.peers.learn_missing(live);
        let replies = futures::future::join_all(unasked.iter().map(|&node| self.ask(node))).await;
        for (node, reply) in unasked.into_iter().zip(replies) {
            self.others.insert(node, (self.peers.address(node).unwrap_or_default(), reply));
        }
    }

    async fn ask(&self, node: NodeId) -> Reply {
        let asking = async { peer_client(&self.peers, node, Lane::Control)?.peer_status(wire::StatusRequest::default()).await };
        match tokio::time::timeout(ASK_TIMEOUT, asking).await {
            Ok(Ok(status)) if status.get_ref().cluster_id == self.state.cluster_id => Reply::Runs(Box::new(status.into_inner())),
            Ok(Ok(_)) => Reply::Silent("it has no data of this cluster".into()),
            Ok(Err(status)) if is_left_behind(&status) => Reply::Recovered,
            Ok(Err(status)) => self.reply_of_error(node, status).await,
            Err(_) => Reply::Silent("no answer in time".into()),
        }
    }

    async fn reply_of_error(&self, node: NodeId, status: Status) -> Reply {
        let reason = status.message().to_owned();
        if matches!(status.code(), Code::FailedPrecondition | Code::PermissionDenied) {
            return Reply::Refuses(reason);
        }
        // A rejected certificate may look like any broken connection, but then the port is open.
        let address = self.peers.address(node).unwrap_or_default();
        if self.has_tls && matches!(tokio::time::timeout(ASK_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_))) {
            return Reply::Refuses(format!("its port is open, but the call over TLS fails ({reason})"));
        }
        Reply::Silent(reason)
    }

    fn running(&self) -> impl Iterator<Item = (NodeId, &wire::NodeStatus)> {
        self.others.iter().filter_map(|(&node, (_, reply))| match reply {
            Reply::Runs(status) => Some((node, &**status)),
            Reply::Recovered | Reply::Refuses(_) | Reply::Silent(_) => None,
        })
    }

    /// The other survivor that has applied most of a group, and the last entry that it has applied.
    fn newest_elsewhere(&self, group: GroupId) -> Option<(NodeId, LogId)> {
        let sound = self.running().filter(|(_, status)| !status.damaged_groups.contains(&group));
        let applied = |status: &wire::NodeStatus| status.groups.iter().find(|it| it.group == group)?.applied.map(log_id_from_proto);
        sound.filter_map(|(node, status)| Some((node, applied(status)?))).max_by_key(|(_, applied)| *applied)
    }

    /// As in an election, the log whose last entry is newer wins.
    fn origin(&self, shard: ShardId) -> Result<Origin, NodeError> {
        match (self.local_last(shard), self.newest_elsewhere(group_of(shard))) {
            (Ok(local), Some((node, applied))) if Some(applied) > local => Ok(Origin::Survivor(node)),
            (Ok(Some(_)), _) => Ok(Origin::Local),
            (Ok(None), _) => Ok(Origin::Lost),
            (Err(NodeError::ImageLost { .. }), Some((node, _))) => Ok(Origin::Survivor(node)),
            (Err(NodeError::ImageLost { reason, .. }), None) => Err(NodeError::Refused(format!(
                "shard {shard} is damaged here ({reason}), and no other node that answers has it; nothing was changed. Start another survivor, \
                 or start this node, run `tern backup`, and restore that into a new cluster"
            ))),
            (Err(error), _) => Err(error),
        }
    }

    /// The last entry of the local replica of a shard; none without one.
    fn local_last(&self, shard: ShardId) -> Result<Option<LogId>, NodeError> {
        let group = group_of(shard);
        let log = open_log(&self.writer, group).map_err(failed("open log"))?;
        let marker = read_marker(&self.writer, group).map_err(failed("read marker"))?;
        let last = log.last_id().max(marker.meta.last_log_id);
        let is_stored = self.engine.stored_shards().map_err(|e| NodeError::storage("list shards", e))?.contains(&shard);
        // The second condition matches a shard that an interrupted recovery has reset to empty.
        if last.is_none() || (!is_stored && marker.image == 0 && log.last_index() == log.purged_index()) {
            return Ok(None);
        }
        let content = self.engine.open_shard(shard).map_err(|e| NodeError::image(group, "open shard", e))?;
        check_image(group, &marker, content.stamp(), &log)?;
        Ok(last)
    }

    /// Applies the whole log of a local shard and moves the result to disk.
    async fn seal(&self, shard: ShardId) -> io::Result<Arc<Shard>> {
        let content = self.engine.open_shard(shard).map_err(io::Error::other)?;
        let machine = Machine::Shard(Arc::clone(&content));
        let mut machine = replay(&self.writer, group_of(shard), machine, read_marker(&self.writer, group_of(shard))?).await?;
        machine.get_snapshot_builder().await.build_snapshot().await?;
        Ok(content)
    }

    /// Replaces the local replica with that of another survivor. Returns it and its last entry.
    async fn fetch_shard(&self, shard: ShardId, node: NodeId) -> Result<(Arc<Shard>, Option<LogId>), NodeError> {
        let at_least = self.newest_elsewhere(group_of(shard)).map_or(0, |(_, applied)| applied.index());
        let Received { marker, image } = heal::receive(&self.peers, &self.engine, node, group_of(shard), at_least).await?;
        let Image::ReceivedShard(import) = image else { return Err(NodeError::Refused("the image is not a shard's".into())) };
        Ok((blocking(move || import.finish()).await.map_err(failed("install a shard"))?, marker.meta.last_log_id))
    }

    async fn fetch_meta(&mut self, node: NodeId, applied: LogId) -> Result<(), NodeError> {
        let Received { marker, image } = heal::receive(&self.peers, &self.engine, node, META_GROUP, applied.index()).await?;
        let Image::Meta(image) = image else { return Err(NodeError::Refused("the image is not the meta group's".into())) };
        self.state = MetaState::decode(&image).map_err(|e| NodeError::storage("decode the meta group's image", e))?;
        (self.meta_from, self.meta_last) = (node, marker.meta.last_log_id.unwrap_or(applied));
        Ok(())
    }

    /// Raises the term by [`TERM_STEP`]. Returns the group's log, and the marker and last entry that reset it with this node as the only
    /// voter. `fetched` is the last entry of an image from elsewhere.
    async fn begin_term(&self, group: GroupId, fetched: Option<LogId>) -> io::Result<(LogStore, Marker, LogId)> {
        let mut log = open_log(&self.writer, group)?;
        let voted = log.vote_and_committed().0.map(|vote| vote.leader_id.term);
        let term = voted.max(fetched.map(|id| id.committed_leader_id().term)).unwrap_or(0) + TERM_STEP;
        let last = LogId::new(LeaderId { term, node_id: self.node }, (self.meta_last.index() / INDEX_STEP + 1) * INDEX_STEP);
        let alone = Membership::new_with_defaults(vec![BTreeSet::from([self.node])], []);
        let meta = SnapshotMeta { last_log_id: Some(last), last_membership: StoredMembership::new(Some(last), alone) };
        log.save_vote(&Vote::new(term, self.node)).await?;
        Ok((log, Marker { meta, ..Marker::default() }, last))
    }

    async fn finish(&self, cluster_id: &str, grpc: &str) -> io::Result<()> {
        let identity = wire::Identity { cluster_id: cluster_id.to_owned(), ..identity::load(self.writer.db())?.unwrap_or_default() };
        identity::save(&self.writer, &identity).await?;
        let wire::Identity { cluster_id, node_id, directory_id, configured_node_id, .. } = identity;
        IdentityFile { cluster_id, node_id, directory_id, configured_node_id, nodes: [(node_id, grpc.to_owned())].into() }
            .write(&self.folder)?;
        StartBlocker::LeftBehind.remove(&self.folder)?;
        StartBlocker::Recovering.remove(&self.folder)
    }
}

/// Errors with `Refused` when the node of this data directory must not start: its recovery is incomplete, or a recovery excluded it.
pub fn check_start(folder: &Path) -> Result<(), NodeError> {
    for notice in [StartBlocker::Recovering, StartBlocker::LeftBehind] {
        if let Some(text) = notice.read(folder).map_err(failed("read the data directory"))? {
            return Err(NodeError::Refused(notice.explain(folder, &text)));
        }
    }
    Ok(())
}

/// Whether a node has opened its replica of a group, or found it damaged.
fn reports(status: &wire::NodeStatus, group: GroupId) -> bool {
    status.damaged_groups.contains(&group) || status.groups.iter().any(|it| it.group == group)
}

/// Replays the meta group's whole local log. Returns the state and the last entry.
async fn replay_meta(writer: &LogWriter) -> io::Result<(MetaState, Option<LogId>)> {
    let (marker, image) = meta_image::read(writer.db())?;
    let (published, state) = watch::channel(Arc::<MetaState>::default());
    let machine = Machine::Meta(Box::new(MetaMachine::open(image, published).map_err(io::Error::other)?));
    let (last, _) = replay(writer, META_GROUP, machine, marker).await?.applied_state().await?;
    let state = MetaState::clone(&state.borrow());
    Ok((state, last))
}

/// Applies all entries after the marker. Even those not known to be committed may have been acknowledged.
async fn replay(writer: &LogWriter, group: GroupId, machine: Machine, marker: Marker) -> io::Result<StateMachine> {
    let mut log = open_log(writer, group)?;
    let range = unsealed(&marker, &log);
    let durable = Arc::new(DurableImage::new(marker));
    let mut machine = StateMachine::new(group, machine, durable, watch::Sender::default(), log.clone(), Arc::default(), Arc::default())?;
    let entries = log.entries_stream(range).await.map(|entry| entry.map(|entry| (entry, None)));
    machine.apply(Box::pin(entries)).await?;
    Ok(machine)
}

/// The newest timestamp in the entries after the marker. A batch that cannot be decoded has none: `apply` refuses it too.
fn newest_logged_ms(writer: &LogWriter, group: GroupId) -> io::Result<Option<i64>> {
    let log = open_log(writer, group)?;
    let mut range = unsealed(&read_marker(writer, group)?, &log);
    let (mut columns, mut newest_ms) = (Columns::default(), None);
    loop {
        let entries = log.entries(range.clone())?;
        let Some(last) = entries.last() else { return Ok(newest_ms) };
        range.start = last.log_id.index() + 1;
        for entry in entries {
            let EntryPayload::Normal(payload) = entry.payload else { continue };
            for part in batch::parts(&payload.body).into_iter().flatten() {
                if BatchReader::parse(part).and_then(|batch| batch.decode_into(&mut columns)).is_ok() {
                    newest_ms = newest_ms.max(columns.timestamps.iter().copied().max());
                }
            }
        }
    }
}

/// The indexes of the entries after the marker.
fn unsealed(marker: &Marker, log: &LogStore) -> Range<u64> {
    let next = |id: Option<LogId>| id.map_or(0, |id| id.index() + 1);
    next(marker.meta.last_log_id)..next(log.last_id())
}

fn open_log(writer: &LogWriter, group: GroupId) -> io::Result<LogStore> {
    LogStore::open(group, writer.clone(), &Settings::default())
}

fn failed(action: &'static str) -> impl FnOnce(io::Error) -> NodeError {
    move |error| NodeError::storage(action, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_reported_when_it_is_open_or_damaged() {
        let groups = vec![wire::GroupStatus { group: 1, ..Default::default() }];
        let status = wire::NodeStatus { groups, damaged_groups: vec![2], ..Default::default() };
        assert_eq!([1, 2, 3].map(|group| reports(&status, group)), [true, true, false]);
    }
}
