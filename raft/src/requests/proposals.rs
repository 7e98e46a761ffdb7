//! Routes proposals to the leader of their group, local or remote.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use storage::batch::BatchReader;
use storage::batch::{BatchBuilder, Command, ConflictPolicy};
use tokio::sync::{RwLock, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::batch_id::BatchId;
use crate::error::WriteError;
use crate::groups::group::{Common, Group};
use crate::groups::open_groups::OpenGroups;
use crate::groups::proposer::{Proposal, Rejected};
use crate::identity;
use crate::meta::{MetaAnswer, MetaCommand};
use crate::rate_limited_log::RateLimitedLog;
use crate::requests::forward::Forwarder;
use crate::requests::leaders::Leaders;
use crate::requests::series_memory::UnappliedSeries;
use crate::runtime;
use crate::space::Space;
use crate::types::{
    Applied, EntryAt, Forgotten, GroupId, META_GROUP, NodeId, Proposed, ShardId, WriteConditions, Written, group_name, group_of, shard_of,
};

/// The budget of bytes is counted in units of this size, because a semaphore counts in `u32`.
const BUDGET_UNIT_BYTES: usize = 1024;
const SMALL_BATCH_BYTES: usize = 64 << 10;
/// Regular samples encode to a few bytes, and take up to 64 each in the head.
const SMALL_BATCH_SAMPLES: usize = 4096;
/// The pause before retrying a batch whose shard is waiting for a seal.
const SEAL_WAIT: Duration = Duration::from_millis(200);

/// Routes proposals to leaders and retries them.
pub struct Proposals {
    common: Common,
    open_groups: Arc<OpenGroups>,
    leaders: Arc<Leaders>,
    forwarder: Forwarder,
    budget: Semaphore,
    batch_ids: BatchIds,
    unapplied_series: UnappliedSeries,
    seal_warnings: RateLimitedLog,
    /// [`Self::check_roll_up`] knows only of applied entries. So a deletion reads this lock from its check until it is proposed, and the
    /// order of a rollup writes it until it is applied.
    roll_up_locks: Mutex<HashMap<GroupId, Arc<RwLock<()>>>>,
    closing: CancellationToken,
}

impl Proposals {
    /// `session` is the session id of this node; see [`identity::next_session_id`].
    pub fn new(common: Common, open_groups: Arc<OpenGroups>, leaders: Arc<Leaders>, session: u64, closing: CancellationToken) -> Self {
        let forwarder = Forwarder::new(Arc::clone(&common.peers));
        let budget = Semaphore::new(common.settings.in_flight_bytes_max / BUDGET_UNIT_BYTES);
        let batch_ids = BatchIds { session: AtomicU64::new(session), sequences: Mutex::default() };
        let (unapplied_series, seal_warnings, roll_up_locks) = Default::default();
        Self { common, open_groups, leaders, forwarder, budget, batch_ids, unapplied_series, seal_warnings, roll_up_locks, closing }
    }

    /// Proposes on this node, without forwarding.
    pub async fn propose_here(&self, group: GroupId, proposal: Proposal, conditions: WriteConditions) -> Result<Applied, Rejected> {
        // First, because the sender does not ask again in a retry.
        if conditions.without_lookups
            && let Some(replica) = shard_of(group).and_then(|shard| self.common.engine.shard(shard))
        {
            if let Some(rate) = self.common.settings.delayed_write_rate(&replica) {
                let factor = runtime::blocking(move || replica.reader().head_growth_factor(&proposal.payload).unwrap_or(1)).await;
                return Err(Rejected::Delayed { rate: rate / factor.unwrap_or(1) });
            }
            let (payload, is_small) = (proposal.payload.clone(), proposal.payload.len() <= SMALL_BATCH_BYTES);
            let check = move || replica.reader().needs_lookups(&payload);
            // This thread may carry heartbeats.
            let needs_lookups = if is_small { check() } else { runtime::blocking(check).await.unwrap_or(true) };
            if needs_lookups {
                return Err(Rejected::NeedsLookups);
            }
        }
        // A malformed payload must not enter the log, where every replica would have to handle it.
        let (mut series_bytes, mut is_large) = (0, proposal.payload.len() > SMALL_BATCH_BYTES);
        let parsed = match group {
            META_GROUP => MetaCommand::decode(&proposal.payload).map(|_| (false, false, false)).map_err(|error| error.to_string()),
            _ => BatchReader::parse(&proposal.payload)
                .inspect(|batch| series_bytes = batch.definitions().iter().map(|labels| storage::new_series_bytes_max(labels)).sum())
                .inspect(|batch| is_large |= batch.len() > SMALL_BATCH_SAMPLES)
                .map(|batch| (grows(&batch), !batch.deletions().is_empty(), matches!(batch.command(), Some(Command::RollUp { .. }))))
                .map_err(|error| error.to_string()),
        };
        let (grows, deletes, rolls_up) = parsed.map_err(Rejected::Refused)?;
        // Before the other checks, because it may wait.
        let series = match shard_of(group).filter(|_| series_bytes > 0 || conditions.is_backfill) {
            Some(shard) => {
                Some(self.unapplied_series.admit(&self.common, shard, (proposal.payload.clone(), series_bytes), conditions).await?)
            }
            None => None,
        };
        if grows && self.common.space.get() != Space::Ample {
            return Err(Rejected::DiskFull);
        }
        if grows && self.is_seal_behind(group, is_large) {
            drop(series);
            self.wait_for_seal(group).await;
            return Err(Rejected::Unknown);
        }
        if self.common.writer.is_behind(if is_large { 1 } else { 2 }) {
            drop(series);
            tokio::time::sleep(SEAL_WAIT).await;
            return Err(Rejected::Unknown);
        }
        if !self.common.space.admits(proposal.payload.len() as u64) {
            tokio::time::sleep(SEAL_WAIT).await;
            return Err(Rejected::DiskFull);
        }
        let lock = || Arc::clone(self.roll_up_locks.lock().entry(group).or_default());
        if rolls_up {
            let (ordering, open_groups) = (lock().write_owned().await, Arc::clone(&self.open_groups));
            // In a task, because the entry is applied even if its caller gives up.
            let proposing = tokio::spawn(async move { (open_groups.propose(group, proposal, series).await, ordering).0 });
            return proposing.await.unwrap_or(Err(Rejected::Unknown));
        }
        let _deleting = if deletes { Some(lock().read_owned().await) } else { None };
        self.check_roll_up(group, &proposal.payload, deletes).await?;
        self.open_groups.propose(group, proposal, series).await
    }

    /// Keeps a batch out of the log while a day that it changes is to be rolled up, because all later writes would wait with it: any
    /// batch if the rollup may not fit on the disk, and otherwise deletions.
    async fn check_roll_up(&self, group: GroupId, payload: &Bytes, deletes: bool) -> Result<(), Rejected> {
        let Some(replica) = shard_of(group).and_then(|shard| self.common.engine.shard(shard)) else { return Ok(()) };
        let (is_postponed, payload) = (replica.is_roll_up_postponed() || replica.is_seal_postponed(), payload.clone());
        // The previous leader may have ordered a rollup.
        let is_new_leader = |local: Arc<Group>| local.leads() && local.applied_term() != Some(local.view().term);
        let must_wait = deletes && self.open_groups.get(group).is_some_and(is_new_leader)
            || (deletes || is_postponed) && runtime::blocking(move || replica.waits_for_roll_up(&payload)).await.unwrap_or(false);
        if !must_wait {
            return Ok(());
        }
        tokio::time::sleep(SEAL_WAIT).await;
        Err(if is_postponed { Rejected::DiskFull } else { Rejected::Unknown })
    }

    /// Proposes once, and only if this node leads the group. For decisions that a former leader must not pass on to its successor.
    pub async fn propose_as_leader(&self, group: GroupId, payload: Bytes) -> Result<Applied, Rejected> {
        self.propose_here(group, Proposal { batch_id: self.batch_ids.next(self.common.node, group), payload }, WriteConditions::default())
            .await
    }

    async fn wait_for_seal(&self, group: GroupId) {
        if self.seal_warnings.is_due() {
            tracing::warn!(group, "samples arrive faster than they are sealed to disk; writes wait, and may be answered with 503");
        }
        tokio::time::sleep(SEAL_WAIT).await;
    }

    /// Whether the head has outgrown its limit so far that a batch must wait. Large batches wait first.
    fn is_seal_behind(&self, group: GroupId, is_large: bool) -> bool {
        let shard = shard_of(group).and_then(|shard| self.common.engine.shard(shard));
        shard.is_some_and(|shard| self.common.settings.is_seal_behind(&shard, if is_large { 1 } else { 2 }))
    }

    /// Proposes on the group's leader, retrying until the deadline or until the quorum counts as lost.
    pub async fn propose(&self, group: GroupId, payload: Bytes, deadline: Instant) -> Result<Applied, WriteError> {
        self.propose_with_quorum(group, payload, WriteConditions::default(), deadline).await
    }

    /// [`Self::propose`] for a batch. Only the first node that is asked checks `without_lookups`: the first attempt may have been
    /// appended, and the caller would write the samples again under a new id.
    pub async fn write(
        &self,
        shard: ShardId,
        payload: Bytes,
        conditions: WriteConditions,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        let Applied { proposed, entry } = self.propose_with_quorum(group_of(shard), payload, conditions, deadline).await?;
        match proposed {
            Proposed::Written(outcome) => Ok(Written { outcome, entry }),
            Proposed::Meta(_) => Err(WriteError::UnreadableAnswer { what: format!("shard {shard}") }),
        }
    }

    /// [`Self::propose`] for a command of the meta group.
    pub async fn meta_write(&self, command: &MetaCommand, deadline: Instant) -> Result<MetaAnswer, WriteError> {
        let unreadable = || WriteError::UnreadableAnswer { what: "the meta group".into() };
        match self.propose(META_GROUP, command.encode().into(), deadline).await?.proposed {
            Proposed::Meta(bytes) => MetaAnswer::decode(&bytes).map_err(|_| unreadable()),
            Proposed::Written(_) => Err(unreadable()),
        }
    }

    async fn propose_with_quorum(
        &self,
        group: GroupId,
        payload: Bytes,
        conditions: WriteConditions,
        deadline: Instant,
    ) -> Result<Applied, WriteError> {
        tokio::select! {
            proposed = self.propose_until(group, payload, conditions, deadline) => proposed,
            error = self.quorum_lost(group) => Err(error),
        }
    }

    /// Returns once the group's quorum counts as lost.
    pub async fn quorum_lost(&self, group: GroupId) -> WriteError {
        self.leaders.quorum_missing(group).await;
        self.no_quorum(group)
    }

    async fn propose_until(
        &self,
        group: GroupId,
        payload: Bytes,
        mut conditions: WriteConditions,
        deadline: Instant,
    ) -> Result<Applied, WriteError> {
        // A large batch waits for a local seal before it takes from the budget, which all groups share.
        while payload.len() > SMALL_BATCH_BYTES && self.is_seal_behind(group, true) {
            tokio::time::timeout_at(deadline, self.wait_for_seal(group)).await.map_err(|_| WriteError::Overloaded)?;
        }
        // The semaphore serves in order, so a request for more than it has would block all later ones.
        let units = payload.len().div_ceil(BUDGET_UNIT_BYTES).max(1).min(self.common.settings.in_flight_bytes_max / BUDGET_UNIT_BYTES);
        let units = u32::try_from(units).map_err(|_| WriteError::Overloaded)?;
        let budget = tokio::time::timeout_at(deadline, self.budget.acquire_many(units)).await;
        let _budget = budget.map_err(|_| WriteError::Overloaded)?.map_err(|_| WriteError::ShuttingDown)?;
        let proposal = Proposal { batch_id: self.batch_ids.next(self.common.node, group), payload };
        let mut hint = None;
        let mut attempts = 0;
        let mut disk_full = false;
        loop {
            if self.closing.is_cancelled() {
                return Err(WriteError::ShuttingDown);
            }
            let target = match hint.take() {
                Some(leader) => Some(leader),
                None => tokio::time::timeout_at(deadline, self.leaders.find(group)).await.ok().flatten(),
            };
            let attempt = self.attempt(group, proposal.clone(), conditions, target, deadline);
            conditions.without_lookups &= target.is_none();
            match tokio::time::timeout_at(deadline, attempt).await {
                Ok(Ok(applied)) => return Ok(applied),
                Ok(Err(Rejected::Refused(reason))) => return Err(WriteError::Refused { reason }),
                Ok(Err(Rejected::NeedsLookups)) => return Err(WriteError::NeedsLookups),
                Ok(Err(Rejected::Delayed { rate })) => return Err(WriteError::Delayed { rate }),
                Ok(Err(Rejected::SeriesFull)) => return Err(WriteError::SeriesFull),
                Ok(Err(Rejected::Forgotten(forgotten))) => {
                    self.raise_session_id(forgotten).await;
                    return Err(WriteError::Forgotten { what: group_name(group) });
                }
                Ok(Err(Rejected::NotLeader(Some(leader)))) if Some(leader) != target => {
                    hint = Some(leader);
                    attempts += 1;
                    if attempts % 4 != 0 {
                        continue;
                    }
                }
                Ok(Err(rejected)) => disk_full = rejected == Rejected::DiskFull || disk_full && Instant::now() + SEAL_WAIT >= deadline,
                Err(_) if disk_full => return Err(WriteError::DiskFull { what: group_name(group) }),
                Err(_) => return Err(self.too_late(group)),
            }
            self.leaders.wait_for_change(group, deadline).await;
            if Instant::now() >= deadline {
                return Err(if disk_full { WriteError::DiskFull { what: group_name(group) } } else { self.too_late(group) });
            }
        }
    }

    /// Switches to a higher session id if a group has seen a later session of this node, and so refuses all its batches. That happens when
    /// the data directory was restored from an older copy.
    async fn raise_session_id(&self, forgotten: Forgotten) {
        if forgotten.session <= self.batch_ids.session.load(Ordering::Acquire) {
            return;
        }
        match identity::next_session_id(&self.common.writer, forgotten.session).await {
            Ok(session) => drop(self.batch_ids.session.fetch_max(session, Ordering::AcqRel)),
            Err(error) => tracing::warn!(%error, "failed to raise this node's session id"),
        }
    }

    /// Asks one node to propose, until it has answered or another one leads.
    async fn attempt(
        &self,
        group: GroupId,
        proposal: Proposal,
        conditions: WriteConditions,
        target: Option<NodeId>,
        deadline: Instant,
    ) -> Result<Applied, Rejected> {
        let target = target.ok_or(Rejected::NotLeader(None))?;
        if target == self.common.node {
            return self.propose_here(group, proposal, conditions).await;
        }
        let remaining = deadline.saturating_duration_since(Instant::now());
        let answer = tokio::select! {
            answer = self.forwarder.propose(target, group, proposal, conditions, remaining) => answer,
            () = self.leaders.another_leads(group, target) => Err(Rejected::Unknown),
        };
        match answer {
            Ok(_) => self.leaders.remember(group, target),
            Err(Rejected::NeedsLookups | Rejected::Delayed { .. } | Rejected::SeriesFull) => {}
            Err(_) => self.leaders.forget(group, target),
        }
        answer
    }

    /// Proposes a command to a shard and returns its entry.
    pub async fn command(&self, shard: ShardId, command: &Command, deadline: Instant) -> Result<EntryAt, WriteError> {
        let mut batch = BatchBuilder::new(ConflictPolicy::Reject);
        batch.set_command(command);
        Ok(self.propose(group_of(shard), batch.encode().into(), deadline).await?.entry)
    }

    fn too_late(&self, group: GroupId) -> WriteError {
        let timeout = self.common.settings.leader_timeout();
        match self.open_groups.get(group).map(|local| local.leader_within(timeout)) {
            Some(None) => self.no_quorum(group),
            _ if !self.is_known(group) => WriteError::Unknown { what: group_name(group) },
            Some(Some(_)) | None => WriteError::Timeout { what: group_name(group) },
        }
    }

    fn no_quorum(&self, group: GroupId) -> WriteError {
        match self.is_known(group) {
            true => WriteError::NoQuorum { what: group_name(group) },
            false => WriteError::Unknown { what: group_name(group) },
        }
    }

    fn is_known(&self, group: GroupId) -> bool {
        self.common.meta.borrow().placement(group).is_some()
    }
}

/// Whether applying the batch needs disk space. Deletions, series removals and commands do not count.
pub fn grows(batch: &BatchReader<'_>) -> bool {
    let is_empty = batch.is_empty() && batch.definitions().is_empty() && batch.exemplars().is_empty() && batch.metadata().is_empty();
    !is_empty || (batch.deletions().is_empty() && batch.removal().is_none() && batch.command().is_none())
}

/// Assigns batch ids.
struct BatchIds {
    session: AtomicU64,
    sequences: Mutex<HashMap<GroupId, u64>>,
}

impl BatchIds {
    fn next(&self, node: NodeId, group: GroupId) -> BatchId {
        let mut sequences = self.sequences.lock();
        let sequence = sequences.entry(group).or_default();
        *sequence += 1;
        BatchId { node, session: self.session.load(Ordering::Acquire), sequence: *sequence }
    }
}
