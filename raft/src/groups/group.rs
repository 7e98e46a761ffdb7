//! One open Raft group on this node: its log, its state machine, and its view of the leadership.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, ServerState, SnapshotPolicy};
use parking_lot::Mutex;
use storage::Engine;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::groups::elections;
use crate::log::log_readers::LogReaders;
use crate::log::log_store::LogStore;
use crate::log::log_writer::LogWriter;
use crate::meta::MetaState;
use crate::runtime;
use crate::settings::Settings;
use crate::space::SpaceGauge;
use crate::state_machine::StateMachine;
use crate::state_machine::machine::{DurableImage, ImageLock, ImageState, Machine, MetaMachine};
use crate::state_machine::meta_image;
use crate::state_machine::snapshot::read_marker;
use crate::transport::network::NetworkFactory;
use crate::transport::peers::Peers;
use crate::transport::transfer::SnapshotsUnderWay;
use crate::types::{EntryAt, GroupId, LogId, META_GROUP, Marker, NodeId, TypeConfig, Vote, shard_of};

/// Raft with our state machine.
pub type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// A learner at most this many entries behind the leader counts as caught up.
const CAUGHT_UP_ENTRIES: u64 = 64;

/// The resources that all groups of a node share.
#[derive(Clone)]
pub struct Common {
    pub node: NodeId,
    pub settings: Arc<Settings>,
    pub peers: Arc<Peers>,
    pub writer: LogWriter,
    pub engine: Arc<Engine>,
    pub meta: watch::Sender<Arc<MetaState>>,
    pub space: Arc<SpaceGauge>,
    /// Whether the node has replayed the logs of the shards that it had at its start.
    pub replayed: watch::Sender<bool>,
    /// Groups whose Raft ended without being asked to.
    pub stopped: mpsc::UnboundedSender<Stopped>,
}

/// A group's Raft ended.
pub struct Stopped {
    pub group: GroupId,
    pub reason: StopReason,
}

/// Why it ended, which decides what to do.
#[derive(Debug)]
pub enum StopReason {
    /// A storage error: the process must exit.
    Storage(String),
    /// The log of this leader lacks entries that are committed here: the replica must be fetched again.
    Diverged { leader: NodeId, reason: String },
    /// A panic in Raft's own task: the group is reopened.
    Panic,
}

/// The leader, as this replica sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct View {
    pub leader: Option<NodeId>,
    pub term: u64,
    pub role: ServerState,
}

/// An open group.
pub struct Group {
    pub id: GroupId,
    pub raft: Raft,
    pub log: LogStore,
    pub durable: Arc<DurableImage>,
    pub snapshots: Arc<SnapshotsUnderWay>,
    pub log_readers: LogReaders,
    /// When a received snapshot last did not fit on the disk, and the free bytes that it needs at least.
    pub refused_snapshot: Mutex<Option<(Instant, u64)>>,
    node: NodeId,
    recovered: Arc<AtomicBool>,
    image_lock: ImageLock,
    /// The last contact with a leader: a request from it or, if this node leads, an answer from a majority.
    heard: Mutex<Instant>,
    /// Whether entries were refused because the disk or the head is full, or a snapshot is needed, so that the replica may be stale.
    behind: AtomicBool,
    has_diverged: AtomicBool,
    is_closed: Arc<AtomicBool>,
    /// The term of the vote when the group was opened.
    opened_in_term: u64,
    stopped: mpsc::UnboundedSender<Stopped>,
    applied: watch::Receiver<Option<EntryAt>>,
    view: watch::Receiver<(View, Instant)>,
}

impl Group {
    /// Opens the group from disk and starts it. On return, all entries that this node knows to be committed are applied; the rest follows
    /// the leader's first message.
    pub async fn open(id: GroupId, common: &Common) -> Result<Arc<Self>, NodeError> {
        let log = LogStore::open(id, common.writer.clone(), &common.settings).map_err(|e| NodeError::storage("open log", e))?;
        let opened_at = log.last_index();
        let opened_in_term = log.vote_and_committed().0.map_or(0, |vote| vote.leader_id.term);
        let (machine, durable) = open_machine(id, common, &log)?;
        let durable = Arc::new(durable);
        let (applied_sender, applied) = watch::channel(None);
        let image_lock = ImageLock::default();
        let machine = StateMachine::new(
            id,
            machine,
            Arc::clone(&durable),
            applied_sender,
            log.clone(),
            Arc::clone(&image_lock),
            Arc::clone(&common.settings),
        )
        .map_err(|e| NodeError::storage("decode marker", e))?;
        let snapshots = Arc::<SnapshotsUnderWay>::default();
        let (peers, settings) = (Arc::clone(&common.peers), Arc::clone(&common.settings));
        let network = NetworkFactory { group: id, peers, settings, snapshots: Arc::clone(&snapshots) };
        // Do not campaign in the meta group until the shards are replayed: its leader cannot run the alert manager before that.
        let replayed = (id == META_GROUP).then(|| common.replayed.subscribe()).filter(|replayed| !*replayed.borrow());
        let enable_elect = elections::may_campaign(&log) && replayed.is_none();
        let config = Arc::new(openraft::Config { enable_elect, ..raft_config(id, &common.settings)? });
        let raft = Raft::new(common.node, config, network, log.clone(), machine)
            .await
            .map_err(|error| NodeError::Group { group: id, reason: error.to_string() })?;
        runtime::spawn(elections::run(raft.clone(), log.clone(), replayed, common.settings.election_timeout_max));
        let recovered = watch_recovery(raft.clone(), opened_at);
        let is_closed = Arc::<AtomicBool>::default();
        let view = watch_view(id, raft.clone(), Arc::clone(&is_closed), common.stopped.clone());
        Ok(Arc::new(Self {
            id,
            raft,
            log,
            durable,
            snapshots,
            log_readers: LogReaders::default(),
            refused_snapshot: Mutex::default(),
            node: common.node,
            recovered,
            image_lock,
            heard: Mutex::new(Instant::now()),
            behind: AtomicBool::new(false),
            has_diverged: AtomicBool::new(false),
            is_closed,
            opened_in_term,
            stopped: common.stopped.clone(),
            applied,
            view,
        }))
    }

    /// The current leader, term and role, as seen by this replica.
    pub fn view(&self) -> View {
        self.view.borrow().0
    }

    /// Records that a request from the group's leader has arrived.
    pub fn hear(&self) {
        *self.heard.lock() = Instant::now();
    }

    /// Checks the entries that a leader's request refers to, before Raft sees the request. Raft assumes that every leader has all committed
    /// entries, which is not true after nodes were restored from copies of different ages.
    ///
    /// Fails when the replica has diverged; it then accepts no further request and is fetched again.
    pub fn check_leader(&self, leader: &Vote, named: impl IntoIterator<Item = LogId>) -> Result<(), String> {
        let durable = self.durable.last();
        let (vote, committed) = self.log.vote_and_committed();
        if let Some(committed) = committed.max(durable)
            && vote.is_none_or(|vote| vote.leader_id <= leader.leader_id)
            && *committed.committed_leader_id() <= leader.leader_id
            && let Some(entry) = named.into_iter().find(|entry| !fit_one_log(entry, &committed))
            && !self.has_diverged.swap(true, Ordering::SeqCst)
        {
            let reason = format!("entry {committed} is committed here, and the leader has {entry}");
            let _ =
                self.stopped.send(Stopped { group: self.id, reason: StopReason::Diverged { leader: leader.leader_id.node_id, reason } });
        }
        if self.has_diverged.load(Ordering::SeqCst) { Err(format!("this replica of group {} is being replaced", self.id)) } else { Ok(()) }
    }

    /// Whether this replica is known not to have diverged: it has caught up with a leader since it was opened or restored from a copy.
    pub fn is_verified(&self) -> bool {
        self.is_recovered()
            && !self.has_diverged.load(Ordering::SeqCst)
            && self.applied.borrow().is_some_and(|it| it.term >= self.opened_in_term)
    }

    /// Whether this is a follower that has refused entries, and accepted none since, or that cannot apply them.
    pub fn is_behind(&self) -> bool {
        (self.behind.load(Ordering::Relaxed) || self.waits_for_space()) && self.view().leader != Some(self.node)
    }

    /// Whether the next entry cannot be applied until there is more disk space.
    pub fn waits_for_space(&self) -> bool {
        self.durable.waits_for_space.load(Ordering::Relaxed)
    }

    /// Returns the previous value.
    pub fn set_behind(&self, behind: bool) -> bool {
        self.behind.swap(behind, Ordering::Relaxed)
    }

    /// The leader, if there was contact within this time: a request from it or, if this node leads, an answer from a majority.
    /// ([`Self::view`] is not enough: a partitioned replica keeps the last leader it knew, because pre-vote keeps it from starting an
    /// election that it cannot win.)
    pub fn leader_within(&self, timeout: Duration) -> Option<NodeId> {
        let leader = self.view().leader?;
        let age = if leader == self.node { self.quorum_age()? } else { self.heard.lock().elapsed() };
        (age <= timeout).then_some(leader)
    }

    /// The time since the last contact with any leader. The previous leader counts too, so that an election is not taken for a lost quorum.
    pub fn silence(&self) -> Duration {
        if self.view().leader == Some(self.node) {
            self.quorum_age();
        }
        self.heard.lock().elapsed()
    }

    /// How long ago a majority last answered this node as the leader. Still available after it has lost the leadership.
    fn quorum_age(&self) -> Option<Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_alone = metrics.membership_config.voter_ids().count() == 1;
        let age = if is_alone { Duration::ZERO } else { metrics.last_quorum_acked.as_ref()?.elapsed() };
        let mut heard = self.heard.lock();
        *heard = Instant::now().checked_sub(age).map_or(*heard, |answered| answered.max(*heard));
        Some(age)
    }

    /// How long the present leader has led without a break.
    pub fn leader_age(&self) -> Duration {
        self.view.borrow().1.elapsed()
    }

    /// Whether the replica has caught up with everything that it may have served before it was opened: the log that it had then is
    /// committed and applied.
    pub fn is_recovered(&self) -> bool {
        self.recovered.load(Ordering::Acquire)
    }

    /// Follows changes of leadership from now on.
    pub fn watch_view(&self) -> watch::Receiver<(View, Instant)> {
        let mut view = self.view.clone();
        // The original receiver never marks a value as seen, so its clone starts as changed. Without this, a caller that waits for a change
        // would wake at once for an old one, and retry a missing leader in a busy loop.
        view.mark_unchanged();
        view
    }

    /// The voters of the membership in effect on this replica.
    pub fn voters(&self) -> Vec<NodeId> {
        self.raft.metrics().borrow_watched().membership_config.voter_ids().collect()
    }

    /// The voters and the learners.
    pub fn replicas(&self) -> Vec<NodeId> {
        self.raft.metrics().borrow_watched().membership_config.nodes().map(|(node, _)| *node).collect()
    }

    /// The last entry in Raft's snapshot, up to which the log can be purged.
    pub fn snapshot_index(&self) -> Option<u64> {
        self.raft.metrics().borrow_watched().snapshot.map(|id| id.index())
    }

    pub fn leads(&self) -> bool {
        let view = self.view();
        view.role == ServerState::Leader && view.leader == Some(self.node)
    }

    /// Whether this node leads as the only voter and has applied an entry of its term. Then every acknowledged write is applied locally,
    /// and a read needs no barrier.
    pub fn leads_alone(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_alone = metrics.membership_config.voter_ids().eq([self.node]);
        let applied_in = metrics.last_applied.as_ref().map(|id| id.committed_leader_id().term);
        metrics.state == ServerState::Leader && is_alone && applied_in == Some(metrics.current_term)
    }

    /// Stops Raft and waits for a seal or an installing snapshot to end; no marker is written afterwards.
    pub async fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(group = self.id, %error, "failed to close the group");
        }
        *self.image_lock.lock().await = ImageState::Closed;
    }

    /// Index of the last applied entry.
    pub fn applied(&self) -> Option<u64> {
        self.applied.borrow().map(|entry| entry.index)
    }

    /// Term of the last applied entry.
    pub fn applied_term(&self) -> Option<u64> {
        self.applied.borrow().map(|entry| entry.term)
    }

    /// Waits until a committed entry is applied; false if the group is closed first. The term is compared too, because a diverged replica
    /// may have another entry at that index.
    pub async fn wait_applied(&self, entry: EntryAt) -> bool {
        let mut applied = self.applied.clone();
        applied.wait_for(|applied| applied.is_some_and(|applied| applied.covers(entry))).await.is_ok()
    }
}

/// Whether both ids can be in the same log: terms never decrease, and an index has one entry.
fn fit_one_log(left: &LogId, right: &LogId) -> bool {
    let by_leader = left.committed_leader_id().cmp(right.committed_leader_id());
    by_leader.is_eq() || by_leader == left.index().cmp(&right.index())
}

fn open_machine(id: GroupId, common: &Common, log: &LogStore) -> Result<(Machine, DurableImage), NodeError> {
    let Some(shard) = shard_of(id) else {
        let (marker, image) = meta_image::read(common.writer.db()).map_err(|e| NodeError::storage("read meta image", e))?;
        let machine = MetaMachine::open(image, common.meta.clone()).map_err(|e| NodeError::storage("decode meta image", e))?;
        return Ok((Machine::Meta(Box::new(machine)), DurableImage::new(marker)));
    };
    let marker = read_marker(&common.writer, id).map_err(|e| NodeError::storage("read marker", e))?;
    let shard = common.engine.open_shard(shard).map_err(|e| NodeError::image(id, "open shard", e))?;
    check_image(id, &marker, shard.stamp(), log)?;
    Ok((Machine::Shard(shard), DurableImage::new(marker)))
}

/// Checks that the image matches the marker, and that the log continues from there.
pub fn check_image(group: GroupId, marker: &Marker, stamp: u64, log: &LogStore) -> Result<(), NodeError> {
    let lost = |reason: String| Err(NodeError::ImageLost { group, reason });
    if stamp < marker.image {
        return lost(format!("it has stamp {stamp:x}, but {:x} was already durable", marker.image));
    }
    let (applied, purged) = (marker.meta.last_log_id.map(|id| id.index()), log.purged_index());
    match applied < purged {
        true => lost(format!("it ends at entry {applied:?}, but the log is purged up to {purged:?}")),
        false => Ok(()),
    }
}

fn raft_config(id: GroupId, settings: &Settings) -> Result<openraft::Config, NodeError> {
    let milliseconds = |duration: Duration| duration.as_millis() as u64;
    let config = openraft::Config {
        cluster_name: format!("group-{id}"),
        heartbeat_interval: milliseconds(settings.heartbeat_interval),
        heartbeat_min_interval: Some(milliseconds(settings.heartbeat_interval)),
        election_timeout_min: milliseconds(settings.election_timeout_min),
        election_timeout_max: milliseconds(settings.election_timeout_max),
        // The transfer detects stalls by itself; this is only an upper bound for openraft.
        install_snapshot_timeout: milliseconds(settings.snapshot_idle_timeout) * 60,
        max_payload_entries: 4096,
        max_append_entries: Some(4096),
        // Followers fsync while this node does.
        broadcast_submitted_on_append: Some(true),
        replication_lag_threshold: CAUGHT_UP_ENTRIES,
        // `sealing.rs` decides when to build a snapshot and when to purge.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_pre_vote: Some(true),
        // Applied state is only in memory, so a restarted leader must be elected again.
        enable_leader_restore: Some(false),
        // A follower restored from an older disk snapshot gets the entries again. Otherwise it would lack them until the next election.
        allow_log_reversion: Some(true),
        // Short: a peer that restarts should be found again at once, and a refused connection costs little.
        backoff: Some("50ms 100ms 200ms ...300ms".into()),
        ..Default::default()
    };
    config.validate().map_err(|error| NodeError::Refused(format!("settings of Raft: {error}")))
}

/// Becomes true, and stays so, when the replica has committed and applied the log that it had when it was opened, or the part of it that a
/// new leader did not truncate. (openraft's own `wait_for_recovery` waits for the *whole* log, which a follower under load may not see
/// committed for minutes.)
fn watch_recovery(raft: Raft, opened_at: Option<u64>) -> Arc<AtomicBool> {
    let recovered = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&recovered);
    runtime::spawn(async move {
        let caught_up = |metrics: &openraft::RaftMetrics<TypeConfig>| {
            let wanted = opened_at.min(metrics.last_log_index);
            let committed = metrics.cluster_committed.map(|id| id.index());
            let applied = metrics.last_applied.map(|id| id.index());
            metrics.current_leader.is_some() && committed.is_some() && committed >= wanted && applied >= wanted
        };
        if raft.wait(None).metrics(caught_up, "recovered").await.is_ok() {
            flag.store(true, Ordering::Release);
        }
    });
    recovered
}

/// Copies Raft's metrics into a value that can be read without blocking Raft, and reports when Raft stops.
fn watch_view(
    group: GroupId,
    raft: Raft,
    is_closed: Arc<AtomicBool>,
    stopped: mpsc::UnboundedSender<Stopped>,
) -> watch::Receiver<(View, Instant)> {
    let mut metrics = raft.server_metrics();
    let read = |metrics: &openraft::metrics::RaftServerMetrics<TypeConfig>| View {
        leader: metrics.current_leader,
        term: metrics.vote.leader_id().term,
        role: metrics.state,
    };
    let first = read(&metrics.borrow_watched());
    let (sender, receiver) = watch::channel((first, Instant::now()));
    runtime::spawn(async move {
        while metrics.changed().await.is_ok() {
            let view = read(&metrics.borrow_watched());
            sender.send_if_modified(|(shown, since)| {
                let same_leader = (shown.leader, shown.term) == (view.leader, view.term);
                if !same_leader {
                    *since = Instant::now();
                }
                std::mem::replace(shown, view) != view
            });
        }
        sender.send_replace((View { leader: None, term: 0, role: ServerState::Shutdown }, Instant::now()));
        let end = raft.metrics().borrow_watched().running_state.clone();
        let reason = match end {
            Err(openraft::errors::Fatal::StorageError(error)) => StopReason::Storage(error.to_string()),
            Err(openraft::errors::Fatal::Stopped) if is_closed.load(Ordering::SeqCst) => return,
            // A panic or an error in `apply`, which may have left an entry half applied.
            Err(openraft::errors::Fatal::Stopped) => StopReason::Storage("the state machine has stopped".into()),
            Err(openraft::errors::Fatal::Panicked) | Ok(()) => StopReason::Panic,
        };
        let _ = stopped.send(Stopped { group, reason });
    });
    receiver
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::raft::AppendEntriesRequest;
    use storage::{EngineOptions, LogDb, LogOptions, MemoryDisk};

    use super::*;

    fn common(directory: &std::path::Path) -> Common {
        let settings = Arc::new(Settings::default());
        let db = Arc::new(LogDb::open(directory, LogOptions::default()).unwrap());
        Common {
            node: 1,
            peers: Arc::new(Peers::new(1, &settings, None)),
            writer: LogWriter::start(db, settings.log_batch_bytes_max, Arc::new(|reason: &str| panic!("{reason}"))).unwrap(),
            engine: Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).unwrap(),
            meta: watch::Sender::default(),
            space: Arc::default(),
            replayed: watch::Sender::new(true),
            stopped: mpsc::unbounded_channel().0,
            settings,
        }
    }

    /// Chaos seed 3804: a node led the meta group for the last 30 s of its replay, and no alert was sent meanwhile.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_node_does_not_lead_the_meta_group_before_it_has_replayed_its_shards() {
        let directory = tempfile::tempdir().unwrap();
        let (common, limit) = (common(directory.path()), Some(Duration::from_secs(60)));
        let group = Group::open(META_GROUP, &common).await.unwrap();
        group.raft.initialize(BTreeSet::from([1])).await.unwrap();
        let term = group.raft.wait(limit).state(ServerState::Leader, "the first election").await.unwrap().current_term;
        group.raft.wait(limit).applied_index_at_least(Some(1), "its first entry as the leader").await.unwrap();
        group.close().await;

        common.replayed.send_replace(false);
        let group = Group::open(META_GROUP, &common).await.unwrap();
        tokio::time::sleep(3 * common.settings.election_timeout_max).await;
        let metrics = group.raft.metrics().borrow_watched().clone();
        assert_eq!((metrics.state, metrics.current_term), (ServerState::Follower, term));
        common.replayed.send_replace(true);
        group.raft.wait(limit).state(ServerState::Leader, "an election after the replay").await.unwrap();
        group.close().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_panic_of_the_state_machine_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let ((stopped, mut reports), limit) = (mpsc::unbounded_channel(), Duration::from_secs(60));
        let group = Group::open(META_GROUP, &Common { stopped, ..common(directory.path()) }).await.unwrap();
        group.raft.external_state_machine_request(|_| panic!("on purpose")).await.unwrap();
        // The first entries are committed, and cannot be applied.
        drop(group.raft.initialize(BTreeSet::from([1])).await);
        let proposing = async {
            loop {
                drop(group.raft.client_write_ff(crate::types::Payload::default(), None).await);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let report = tokio::select! {
            report = tokio::time::timeout(limit, reports.recv()) => report.unwrap().unwrap(),
            () = proposing => unreachable!(),
        };
        assert!(matches!(report.reason, StopReason::Storage(_)), "{:?}", report.reason);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_replica_that_rejoins_does_not_lead_by_a_membership_of_long_ago() {
        let directory = tempfile::tempdir().unwrap();
        let (common, limit) = (common(directory.path()), Some(Duration::from_secs(60)));
        let group = Group::open(META_GROUP, &common).await.unwrap();
        group.raft.initialize(BTreeSet::from([1])).await.unwrap();
        group.raft.wait(limit).applied_index_at_least(Some(1), "its first entry as the leader").await.unwrap();
        let entries = group.log.entries(0..2).unwrap();
        group.close().await;
        group.log.wipe().await.unwrap();

        let group = Group::open(META_GROUP, &common).await.unwrap();
        let receive = async |at: usize| {
            let (prev_log_id, entries) = (at.checked_sub(1).map(|before| entries[before].log_id), vec![entries[at].clone()]);
            let request = AppendEntriesRequest { vote: Vote::new_committed(9, 2), prev_log_id, entries, leader_commit: None };
            assert!(group.raft.append_entries(request).await.unwrap().is_ok());
        };
        receive(0).await;
        group.raft.wait(limit).voter_ids([1], "the old membership").await.unwrap();
        tokio::time::sleep(3 * common.settings.election_timeout_max).await;
        assert_eq!(group.raft.metrics().borrow_watched().current_term, 9, "it has begun an election");
        receive(1).await;
        group.raft.wait(limit).state(ServerState::Leader, "an election once it has caught up").await.unwrap();
        group.close().await;
    }
}
