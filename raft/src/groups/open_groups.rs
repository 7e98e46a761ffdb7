//! The groups that are open on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio_util::sync::CancellationToken;

use crate::error::NodeError;
use crate::groups::group::{Common, Group};
use crate::groups::proposer::{Proposal, Proposers, Rejected};
use crate::types::{Applied, GroupId, META_GROUP};

/// The open groups by id.
pub struct OpenGroups {
    common: Common,
    closing: CancellationToken,
    proposers: Proposers,
    groups: RwLock<BTreeMap<GroupId, Arc<Group>>>,
    /// Groups whose image is being replaced.
    healing: Mutex<BTreeSet<GroupId>>,
    /// Counts how often a group was opened or closed.
    changes: watch::Sender<u64>,
}

impl OpenGroups {
    /// Starts without groups. Once `closing` is cancelled, no group is opened any more.
    pub fn new(common: Common, closing: CancellationToken) -> Self {
        let proposers = Proposers::new(Arc::clone(&common.settings));
        let (groups, healing, changes) = Default::default();
        Self { common, closing, proposers, groups, healing, changes }
    }

    pub fn get(&self, group: GroupId) -> Option<Arc<Group>> {
        self.groups.read().get(&group).cloned()
    }

    /// All open groups, in order of their ids.
    pub fn all(&self) -> Vec<Arc<Group>> {
        self.groups.read().values().cloned().collect()
    }

    /// Opens a group; an open one stays as it is. Fails during shutdown, because the group would never be closed.
    pub async fn open(&self, id: GroupId) -> Result<Arc<Group>, NodeError> {
        if let Some(group) = self.get(id) {
            return Ok(group);
        }
        if id != META_GROUP {
            let key = storage::HashKey(self.common.meta.borrow().hash_key);
            self.common.engine.set_hash_key(key).map_err(|e| NodeError::storage("set hash key", e))?;
        }
        if self.closing.is_cancelled() {
            return Err(NodeError::ShuttingDown);
        }
        let group = Group::open(id, &self.common).await?;
        if self.add(&group) {
            self.changes.send_modify(|count| *count += 1);
            return Ok(group);
        }
        group.close().await;
        Err(NodeError::ShuttingDown)
    }

    /// Adds an opened group, unless the node is closing. Shutdown sets that flag before it takes the same lock, so it finds every group
    /// that was added.
    fn add(&self, group: &Arc<Group>) -> bool {
        let mut groups = self.groups.write();
        let may_enter = !self.closing.is_cancelled();
        if may_enter {
            self.proposers.attach(Arc::clone(group));
            groups.insert(group.id, Arc::clone(group));
        }
        may_enter
    }

    /// Stops a group. What it wrote to the log is durable on return.
    pub async fn close(&self, id: GroupId) {
        self.proposers.detach(id);
        let group = self.groups.write().remove(&id);
        self.changes.send_modify(|count| *count += 1);
        if let Some(group) = group {
            group.close().await;
            let _ = self.common.writer.barrier().await;
        }
    }

    /// Follows the opening and closing of groups from now on.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Waits until this node leads the group, or until it does not if `leads` is false. A closed group counts as not led.
    pub async fn wait_until_leads(&self, id: GroupId, leads: bool) {
        let mut opened_or_closed = self.watch();
        loop {
            let group = self.get(id);
            // Subscribe before the check, so that no change is missed.
            let view = group.as_ref().map(|group| group.watch_view());
            if group.is_some_and(|group| group.leads()) == leads {
                return;
            }
            let view_changed = async move {
                let Some(mut view) = view else { return false };
                view.changed().await.is_ok()
            };
            // If the group is closed or its Raft has stopped, only the second branch can complete.
            tokio::select! {
                true = view_changed => {}
                _ = opened_or_closed.changed() => {}
            }
        }
    }

    /// Proposes to the local replica of a group.
    pub async fn propose(&self, group: GroupId, proposal: Proposal, permit: Option<OwnedSemaphorePermit>) -> Result<Applied, Rejected> {
        self.proposers.propose(group, proposal, permit).await
    }

    /// Whether a group's image is being replaced. Its log must not be purged meanwhile: the new image may end where the log now begins.
    pub fn is_healing(&self, group: GroupId) -> bool {
        self.healing.lock().contains(&group)
    }

    /// Records that a group's image is being replaced; false if that was recorded already.
    pub fn begin_healing(&self, group: GroupId) -> bool {
        self.healing.lock().insert(group)
    }

    /// Records that a group's image has been replaced.
    pub fn end_healing(&self, group: GroupId) {
        self.healing.lock().remove(&group);
    }
}
