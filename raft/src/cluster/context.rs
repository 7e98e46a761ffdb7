//! What all parts of a running node share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::cluster::check_results::CheckResults;
use crate::cluster::cluster_time::ClusterTime;
use crate::cluster::probes::Probes;
use crate::groups::group::Common;
use crate::groups::open_groups::OpenGroups;
use crate::meta::{MetaState, ShardMap};
use crate::requests::leaders::Leaders;
use crate::requests::proposals::Proposals;
use crate::requests::read_barrier::ReadBarriers;
use crate::runtime;
use crate::types::NodeId;

/// The state that all tasks of a node share.
pub struct NodeContext {
    pub common: Common,
    pub meta: watch::Receiver<Arc<MetaState>>,
    pub shard_map: watch::Receiver<Arc<ShardMap>>,
    pub closing: CancellationToken,
    pub ready: AtomicBool,
    /// Both are set by `crate::maintenance::pressure`.
    pub disk_slow: AtomicBool,
    pub lags_in_meta: AtomicBool,
    /// Why the node must stop; set when `tern recover` has created a new cluster without it.
    pub left_behind: watch::Sender<Option<String>>,
    /// When the node started, in Unix milliseconds by its own clock.
    pub started_ms: i64,
    pub time: ClusterTime,
    pub probes: Probes,
    pub groups: Arc<OpenGroups>,
    pub proposals: Proposals,
    pub barriers: Arc<ReadBarriers>,
    pub check_results: Mutex<CheckResults>,
    /// When the data directory was last copied before a replica was replaced. Locked during the copy.
    pub copy_kept_at: tokio::sync::Mutex<Option<tokio::time::Instant>>,
}

impl NodeContext {
    /// `session` is the session id of this node; see [`crate::identity::next_session_id`].
    pub fn new(
        common: Common,
        session: u64,
        meta: watch::Receiver<Arc<MetaState>>,
        shard_map: watch::Receiver<Arc<ShardMap>>,
    ) -> Arc<Self> {
        let closing = CancellationToken::new();
        let groups = Arc::new(OpenGroups::new(common.clone(), closing.clone()));
        let leaders = Arc::new(Leaders::new(common.clone(), Arc::clone(&groups)));
        let barriers = ReadBarriers::new(common.clone(), Arc::clone(&groups), Arc::clone(&leaders), closing.clone());
        let proposals = Proposals::new(common.clone(), Arc::clone(&groups), leaders, session, closing.clone());
        let (ready, time) = (AtomicBool::new(false), ClusterTime::begin());
        let started_ms = runtime::clock_ms();
        Arc::new(Self {
            common,
            meta,
            shard_map,
            closing,
            ready,
            disk_slow: AtomicBool::new(false),
            lags_in_meta: AtomicBool::new(false),
            left_behind: watch::Sender::default(),
            started_ms,
            time,
            probes: Probes::default(),
            groups,
            proposals,
            barriers,
            check_results: Mutex::default(),
            copy_kept_at: None.into(),
        })
    }

    pub fn local(&self) -> NodeId {
        self.common.node
    }

    pub fn state(&self) -> Arc<MetaState> {
        Arc::clone(&self.meta.borrow())
    }

    /// A leader that has not been heard from for this long no longer counts as the leader.
    pub fn leader_timeout(&self) -> Duration {
        self.common.settings.leader_timeout()
    }

    pub fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire) && !self.lags_in_meta.load(Ordering::Relaxed)
    }
}

/// Keeps [`NodeContext::shard_map`] up to date.
pub async fn follow_shard_map(mut meta: watch::Receiver<Arc<MetaState>>, shard_map: watch::Sender<Arc<ShardMap>>) {
    loop {
        let map = ShardMap::of(&meta.borrow_and_update());
        shard_map.send_replace(Arc::new(map));
        if meta.changed().await.is_err() {
            return;
        }
    }
}
