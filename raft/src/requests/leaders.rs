//! Finds the leader of a group, and detects a lost quorum.
//!
//! The leader of a local group comes from its replica; those of other groups are cached here. When none is known, or the known one has not
//! answered for a moment, all members are asked at once, and the leader that a majority confirms is used
//! ([`crate::requests::confirmation`]). So a member that hangs delays one write by [`SEARCH_INTERVAL`] and later ones not at all.
//!
//! Without a quorum, writes and strong reads fail after [`crate::Settings::quorum_wait`] instead of at their deadline, so that a client
//! behind a load balancer has time left to try another node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::groups::group::Common;
use crate::groups::open_groups::OpenGroups;
use crate::requests::confirmation;
use crate::settings::RETRY_INTERVAL;
use crate::types::{GroupId, NodeId};

/// When a leader has not answered for this long, the members are asked for the leader. The result is cached as long.
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);
/// If two searches that found no leader are further apart than this, the group may have had a leader in between.
const SEARCH_GAP_MAX: Duration = Duration::from_secs(1);

/// How many times within [`crate::Settings::quorum_wait`] a waiting caller checks for a leader.
const QUORUM_CHECKS: u32 = 32;
/// The first checks are skipped, so that a node that was itself paused has time to receive a heartbeat.
const QUORUM_CHECKS_SKIPPED: u32 = 2;

/// The known leaders of all groups.
pub struct Leaders {
    common: Common,
    open_groups: Arc<OpenGroups>,
    /// Groups without a replica on this node.
    remote: Mutex<HashMap<GroupId, Arc<RemoteGroup>>>,
}

#[derive(Default)]
struct RemoteGroup {
    memory: Mutex<Memory>,
    /// Held during a search; concurrent callers use its result.
    searching: tokio::sync::Mutex<()>,
}

#[derive(Default, Clone, Copy)]
struct Memory {
    leader: Option<NodeId>,
    searched_at: Option<Instant>,
    /// Since when every search has found that there is no leader.
    missing_since: Option<Instant>,
}

impl Leaders {
    pub fn new(common: Common, open_groups: Arc<OpenGroups>) -> Self {
        Self { common, open_groups, remote: Mutex::default() }
    }

    /// The leader according to the local replica, the cache, or a new search.
    pub async fn find(&self, group: GroupId) -> Option<NodeId> {
        if let Some(local) = self.open_groups.get(group) {
            return local.view().leader;
        }
        let known = self.remote(group).memory.lock().leader;
        match known {
            Some(leader) => Some(leader),
            None => self.search(group).await,
        }
    }

    /// Notes that a node has just acted as the leader of a group, or was named as such by another member.
    pub fn remember(&self, group: GroupId, leader: NodeId) {
        if self.open_groups.get(group).is_none() {
            let remote = self.remote(group);
            let mut memory = remote.memory.lock();
            (memory.leader, memory.missing_since) = (Some(leader), None);
        }
    }

    /// Notes that a node could not act as the leader.
    pub fn forget(&self, group: GroupId, node: NodeId) {
        if let Some(remote) = self.remote.lock().get(&group) {
            remote.memory.lock().leader.take_if(|leader| *leader == node);
        }
    }

    /// Returns when a leader other than `node` is found, or when the local replica is closed.
    pub async fn another_leads(&self, group: GroupId, node: NodeId) {
        if let Some(local) = self.open_groups.get(group) {
            let mut view = local.watch_view();
            let _ = view.wait_for(|(view, _)| view.leader.is_some_and(|leader| leader != node)).await;
            return;
        }
        loop {
            tokio::time::sleep(SEARCH_INTERVAL).await;
            if self.search(group).await.is_some_and(|leader| leader != node) {
                return;
            }
        }
    }

    /// Waits for a change of leadership, for at most the retry interval.
    pub async fn wait_for_change(&self, group: GroupId, deadline: Instant) {
        let until = (Instant::now() + RETRY_INTERVAL).min(deadline);
        let change = async {
            match self.open_groups.get(group) {
                Some(local) => local.watch_view().changed().await.is_ok(),
                None => self.open_groups.watch().changed().await.is_ok(),
            }
        };
        // The watch of a closed group ends at once, which is not a change of leadership.
        if let Ok(false) = tokio::time::timeout_at(until, change).await {
            tokio::time::sleep_until(until).await;
        }
    }

    /// Returns when there has been no sign of a leader for [`crate::Settings::quorum_wait`]. That time may have begun before the call: if
    /// every caller waited for all of it, those queued behind them would wait many times as long.
    pub async fn quorum_missing(&self, group: GroupId) {
        let timeout = self.common.settings.quorum_wait;
        tokio::time::sleep(timeout / QUORUM_CHECKS * QUORUM_CHECKS_SKIPPED).await;
        loop {
            let silence = match self.open_groups.get(group) {
                Some(local) => local.silence(),
                None => self.remote_silence(group).await,
            };
            if silence > timeout {
                return;
            }
            tokio::time::sleep(timeout / QUORUM_CHECKS).await;
        }
    }

    async fn remote_silence(&self, group: GroupId) -> Duration {
        match self.search(group).await {
            Some(_) => Duration::ZERO,
            None => self.remote(group).memory.lock().missing_since.map_or(Duration::ZERO, |since| since.elapsed()),
        }
    }

    /// Asks the members of a group for its leader, at most once per [`SEARCH_INTERVAL`].
    async fn search(&self, group: GroupId) -> Option<NodeId> {
        let remote = self.remote(group);
        let _one_at_a_time = remote.searching.lock().await;
        let known = *remote.memory.lock();
        if known.searched_at.is_some_and(|at| at.elapsed() < SEARCH_INTERVAL) {
            return known.leader;
        }
        let begun = Instant::now();
        let members = self.common.meta.borrow().placement(group).map(|placement| placement.holders()).unwrap_or_default();
        let leader = confirmation::find_leader(&self.common.peers, members, group).await;
        let is_gap = known.searched_at.is_none_or(|at| begun - at > SEARCH_GAP_MAX);
        let missing_since = if is_gap { begun } else { known.missing_since.unwrap_or(begun) };
        let missing_since = leader.is_none().then_some(missing_since);
        *remote.memory.lock() = Memory { leader, searched_at: Some(Instant::now()), missing_since };
        leader
    }

    fn remote(&self, group: GroupId) -> Arc<RemoteGroup> {
        Arc::clone(self.remote.lock().entry(group).or_default())
    }
}
