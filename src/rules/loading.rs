//! Loads the committed state of a group for its owner. A decoded state is far larger than its stored value, so few are decoded at a time,
//! and each is charged to `rules.memory_bytes` before the next may start.

use std::sync::Arc;

use alerting::rules::{AlertState, Group, GroupState, OutgoingAlert};
use raft::meta::kv::KvEntry;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::catalog::RuleGroup;
use super::evaluation::{Evaluator, query_timeout};
use super::keys::{RuleGroupId, STATES};
use super::memory::{GroupMemory, StateTooLarge};
use super::state::StoredState;
use crate::clock;
use crate::coordination::ownership::Epoch;
use crate::fairness::Lease;
use crate::system::blocking::run_in_slot;
use crate::system::mutex::Mutex;

/// How often an unchanged state is committed.
pub const WRITE_INTERVAL_MS: i64 = 60_000;

static DECODING: Semaphore = Semaphore::const_new(2);

/// The last iteration that this node has completed for a group, which may be newer than the committed one. The group's next task reads it.
pub type LastEvalTime = Arc<Mutex<Option<i64>>>;

/// The state of a group as it was stored when a task began.
#[derive(Clone)]
pub struct Committed {
    id: RuleGroupId,
    entry: Option<Arc<KvEntry>>,
    last_eval: LastEvalTime,
}

/// A state for the current rules of its group, with its memory.
pub struct Loaded {
    pub stored: StoredState,
    pub memory: GroupMemory,
    /// Whether the committed state is that of previous rules.
    pub had_other_rules: bool,
}

/// Why a state is not loaded.
pub enum LoadError {
    TooLarge(StateTooLarge),
    /// The thread has panicked.
    Fault,
}

/// The rules that a decoded state belongs to.
enum StoredRules {
    Same,
    /// The previous rules and their memory reservation. They are needed to restore the series that they wrote.
    Former(Group, Lease),
    /// The state was moved to the new rules. Series that the previous ones wrote get no stale markers.
    New,
}

impl Committed {
    /// The list of members that made this node the owner is in the same log, so all earlier writes are visible.
    pub fn read(evaluator: &Evaluator, id: &RuleGroupId, last_eval: &LastEvalTime) -> (Committed, Epoch) {
        let meta = evaluator.node.meta();
        let epoch = Epoch::of(&meta.kv, &format!("{STATES}{}", id.path()));
        let entry = meta.kv.get(epoch.key()).cloned();
        (Committed { id: id.clone(), entry, last_eval: Arc::clone(last_eval) }, epoch)
    }

    /// Decodes the state without charging its memory. Blocks.
    pub fn decode(&self) -> StoredState {
        let Some(entry) = &self.entry else { return StoredState::default() };
        let mut stored = StoredState::decode(&entry.value).unwrap_or_else(|error| {
            tracing::error!(group = self.id.name, %error, "failed to decode the state of a rule group; alert state is reset");
            StoredState::default()
        });
        stored.state.done_ms = stored.state.done_ms.max(*self.last_eval.lock());
        stored
    }

    /// The value to store for a group that `node` cannot evaluate. The alerts are kept for an owner that can.
    pub async fn with_error(&self, node: u64, error: &str) -> Option<Vec<u8>> {
        let (committed, error) = (self.clone(), Some(format!("node {node} {error}")));
        run_in_slot(&DECODING, move || StoredState { node, error, ..committed.decode() }.encode()).await.ok()?.ok()
    }

    /// The firing alerts of the rules that the group still has, as an evaluation at `time_ms` would send them. Blocks.
    pub fn firing_alerts(&self, evaluator: &Evaluator, group: &RuleGroup, time_ms: i64) -> Vec<OutgoingAlert> {
        let StoredState { definition, mut state, .. } = self.decode();
        if definition != group.text && !definition.is_empty() {
            let Ok(before) = evaluator.catalog.group_of_state(&group.id, &definition) else { return Vec::new() };
            state = state.take_over(&before, &group.group);
        }
        state.rules.iter_mut().for_each(|rule| rule.alerts.retain(|alert| alert.state == AlertState::Firing));
        evaluator.alerts_to_resend(group, &mut state, time_ms)
    }

    /// The state for the current rules of the group. No rule is evaluated meanwhile, so restoring series gets the time of one query.
    pub async fn load(&self, evaluator: &Arc<Evaluator>, group: &Arc<RuleGroup>) -> Result<Loaded, LoadError> {
        let mut restores_series = true;
        loop {
            let work = {
                let (committed, evaluator, group) = (self.clone(), Arc::clone(evaluator), Arc::clone(group));
                run_in_slot(&DECODING, move || committed.charged(&evaluator, &group, restores_series))
            };
            let (mut stored, mut memory, rules) = work.await.map_err(|_| LoadError::Fault)?.map_err(LoadError::TooLarge)?;
            match rules {
                StoredRules::New => return Ok(Loaded { stored, memory, had_other_rules: true }),
                StoredRules::Same => {
                    _ = timeout(query_timeout(&group.group), evaluator.restore_series(&group.group, &mut stored.state, &mut memory)).await;
                    return Ok(Loaded { stored, memory, had_other_rules: false });
                }
                StoredRules::Former(before, lease) => {
                    _ = timeout(query_timeout(&group.group), evaluator.restore_series(&before, &mut stored.state, &mut memory)).await;
                    stored.state = std::mem::take(&mut stored.state).take_over(&before, &group.group);
                    self.skip_uncommitted(&mut stored.state, &group.group);
                    // The rules have other indexes now.
                    drop((memory, lease));
                    match GroupMemory::of_state(&evaluator.memory, &mut stored.state) {
                        Ok(memory) => return Ok(Loaded { stored, memory, had_other_rules: true }),
                        Err(_) => restores_series = false,
                    }
                }
            }
        }
    }

    /// Decodes and charges the state. Blocks.
    fn charged(
        &self,
        evaluator: &Evaluator,
        group: &RuleGroup,
        restores_series: bool,
    ) -> Result<(StoredState, GroupMemory, StoredRules), StateTooLarge> {
        let mut stored = StoredState { node: evaluator.node.id(), error: None, ..self.decode() };
        let definition = std::mem::replace(&mut stored.definition, group.text.clone());
        if definition.is_empty() || definition == group.text {
            let memory = GroupMemory::of_state(&evaluator.memory, &mut stored.state)?;
            return Ok((stored, memory, StoredRules::Same));
        }
        match evaluator.catalog.group_of_state(&group.id, &definition) {
            Ok(before) => {
                let mut lease = evaluator.memory.budget.share().lease();
                if restores_series
                    && lease.grow(before.memory_bytes()).is_ok()
                    && let Ok(memory) = GroupMemory::of_state(&evaluator.memory, &mut stored.state)
                {
                    return Ok((stored, memory, StoredRules::Former(before, lease)));
                }
                stored.state = std::mem::take(&mut stored.state).take_over(&before, &group.group);
            }
            Err(error) => {
                tracing::error!(group = group.id.name, %error, "failed to parse the group's previous rules; alert state is reset");
                stored.state = GroupState { done_ms: stored.state.done_ms, ..GroupState::default() };
            }
        }
        self.skip_uncommitted(&mut stored.state, &group.group);
        let memory = GroupMemory::of_state(&evaluator.memory, &mut stored.state)?;
        Ok((stored, memory, StoredRules::New))
    }

    /// Changed rules must not replace samples that the previous ones have written since the last commit.
    fn skip_uncommitted(&self, state: &mut GroupState, group: &Group) {
        let previous_ms = group.schedule().at_or_before(clock::now_ms()) - group.interval_ms;
        let uncommitted_ms = if self.last_eval.lock().is_some() { 0 } else { WRITE_INTERVAL_MS };
        state.done_ms = state.done_ms.map(|done_ms| previous_ms.clamp(done_ms, done_ms + uncommitted_ms));
    }
}
