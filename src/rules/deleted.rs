//! Cleans up after a deleted group. After two intervals its series get stale markers and its alerts are resolved, unless a rule of the same
//! name still exists (a renamed group, a moved rule). Its state is deleted only then, so another node can take over.
//!
//! No limit counts a deleted group. So it waits with nothing but its stored value, and few are decoded and cleaned up at a time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use alerting::manager::alert::PostedAlert;
use alerting::rules::{ALERT_NAME, Alert, AlertState, Group, GroupState, RuleState};
use model::labels::{LabelSet, Labels, METRIC_NAME};
use model::sample::{STALE_MARKER, SampleValue};
use promql::value::Sample;
use raft::meta::kv::KvChange;
use tokio::sync::Semaphore;

use super::catalog::Catalog;
use super::evaluation::Evaluator;
use super::keys::RuleGroupId;
use super::loading::{Committed, LastEvalTime, WRITE_INTERVAL_MS};
use super::memory::GroupMemory;
use super::owner::confirm_owner;
use super::sending::SLEEP_MAX;
use super::slots::GroupUsage;
use crate::clock;
use crate::coordination::ownership::Epoch;
use crate::coordination::store::StoreError;
use crate::system::blocking::run_in_slot;

/// The longest wait, whatever the group's interval.
const WAIT_MS_MAX: i64 = 300_000;

/// Separate from the slots of existing groups, whose alerts must not wait for deleted ones.
static DECODING: Semaphore = Semaphore::const_new(1);
/// Separate slots, because stale markers wait for every shard, and alerts only for the meta group.
static RESOLVING: Semaphore = Semaphore::const_new(2);
static ENDING_SERIES: Semaphore = Semaphore::const_new(2);

/// Runs until the group's state is deleted, or another node has written it.
pub async fn clean_up(evaluator: Arc<Evaluator>, id: RuleGroupId, last_eval: LastEvalTime) {
    let deleted_ms = clock::now_ms();
    let (committed, mut epoch) = Committed::read(&evaluator, &id, &last_eval);
    let summary = read(&committed, &evaluator.catalog, &id, |group, state| (wait_ms(group.interval_ms), has_firing(&state))).await;
    let (wait_ms, is_firing) = summary.unwrap_or_default();
    tokio::time::sleep(Duration::from_millis(wait_ms.unsigned_abs())).await;
    if is_firing {
        let _slot = RESOLVING.acquire().await.ok();
        let state = read(&committed, &evaluator.catalog, &id, |_, state| state).await.unwrap_or_default();
        if !is_still_owner(&evaluator, &id, &mut epoch).await {
            return;
        }
        let alive = names_of_all(&evaluator).await;
        let resolved = resolved(&state, &alive, &evaluator.own_labels, deleted_ms);
        if !resolved.is_empty() && (evaluator.send_alerts)(resolved).await.is_err() {
            tracing::warn!(group = id.name, "failed to send the resolved alerts of a deleted rule group to the alert manager");
        }
    }
    let _slot = ENDING_SERIES.acquire().await.ok();
    let decoded = read(&committed, &evaluator.catalog, &id, |group, state| (group, state)).await;
    if !is_still_owner(&evaluator, &id, &mut epoch).await {
        return;
    }
    match decoded {
        Ok((group, state)) => {
            let end_ms = group.schedule().next(deleted_ms).min(deleted_ms + wait_ms) - group.query_offset_ms;
            let uncommitted = uncommitted_state(&group, &state, deleted_ms);
            for mut state in std::iter::once(state).chain(uncommitted) {
                let mut memory = GroupMemory::new(&evaluator.memory);
                // An attempt fails only after seconds of retries.
                while !(evaluator.restore_series(&group, &mut state, &mut memory).await
                    && end_series(&evaluator, &id, &group, &state, end_ms).await)
                {
                    tracing::warn!(group = id.name, "the stale markers of a deleted rule group wait for a shard; retrying");
                }
            }
        }
        Err(error) => tracing::warn!(group = id.name, error, "failed to parse a deleted rule group; its series get no stale markers"),
    }
    if let Err(error) = epoch.write(&evaluator.node, vec![KvChange::Delete { key: epoch.key().to_owned() }]).await {
        tracing::debug!(group = id.name, %error, "failed to delete the state of a deleted rule group");
    }
}

/// Waits for a quorum of the meta group: if this node is cut off, the group may exist again.
async fn is_still_owner(evaluator: &Evaluator, id: &RuleGroupId, epoch: &mut Epoch) -> bool {
    while let Err(error) = confirm_owner(evaluator, id, epoch, &[]).await {
        if matches!(error, StoreError::Conflict(_)) {
            return false;
        }
        tracing::warn!(group = id.name, %error, "the alerts of a deleted rule group wait for the meta group; retrying");
        tokio::time::sleep(SLEEP_MAX).await;
    }
    true
}

fn has_firing(state: &GroupState) -> bool {
    state.rules.iter().any(|rule| rule.alert_state() == AlertState::Firing)
}

fn wait_ms(interval_ms: i64) -> i64 {
    interval_ms.saturating_mul(2).min(WAIT_MS_MAX)
}

/// Decodes the state and parses its rules while holding [`DECODING`]. Only what `keep` returns stays in memory afterwards.
async fn read<T: Send + 'static>(
    committed: &Committed,
    catalog: &Arc<Catalog>,
    id: &RuleGroupId,
    keep: fn(Group, GroupState) -> T,
) -> Result<T, String> {
    let (committed, catalog, id) = (committed.clone(), Arc::clone(catalog), id.clone());
    let work = move || {
        let stored = committed.decode();
        let group = catalog.group_of_state(&id, &stored.definition);
        group.map(|group| keep(group, stored.state))
    };
    run_in_slot(&DECODING, work).await.map_err(|error| error.to_string())?
}

/// An empty state at the last iteration that a failed owner may have evaluated without committing. That iteration may have written other
/// series than the committed one.
fn uncommitted_state(group: &Group, committed: &GroupState, deleted_ms: i64) -> Option<GroupState> {
    let done_ms = committed.done_ms?;
    let eval_ms = group.schedule().at_or_before(deleted_ms.min(done_ms + WRITE_INTERVAL_MS - 1));
    let rules = vec![RuleState { evaluated_ms: Some(eval_ms), ..RuleState::default() }; group.rules.len()];
    (eval_ms > done_ms).then_some(GroupState { done_ms: Some(eval_ms), rules, ..GroupState::default() })
}

/// Writes stale markers for the series that no current rule has. Returns false if the cluster is unavailable.
async fn end_series(evaluator: &Evaluator, id: &RuleGroupId, group: &Group, state: &GroupState, end_ms: i64) -> bool {
    let alive = names_of_all(evaluator).await;
    let mut ended = state.all_series(group);
    ended.extend_from_slice(&state.ended_series);
    ended.retain(|series| !is_alive(series, &alive));
    let markers = ended.into_iter().map(|labels| Sample { labels, time_ms: end_ms, value: SampleValue::Float(STALE_MARKER) }).collect();
    evaluator.write_stale_markers(&id.name, markers, &mut GroupUsage::default()).await
}

/// The names of all current rules.
async fn names_of_all(evaluator: &Evaluator) -> BTreeSet<String> {
    let groups = evaluator.catalog.load(evaluator.node.meta()).await;
    groups.iter().flat_map(|group| &group.definition.rules).map(|rule| rule.name.clone()).collect()
}

fn is_alive(series: &Labels, names: &BTreeSet<String>) -> bool {
    names.contains(series.get(METRIC_NAME)) || names.contains(series.get(ALERT_NAME))
}

/// Resolves the firing alerts of rules that no longer exist. This counts as an evaluation at the time of the deletion.
fn resolved(state: &GroupState, alive: &BTreeSet<String>, external_labels: &LabelSet, deleted_ms: i64) -> Vec<PostedAlert> {
    let now_ms = clock::now_ms();
    let alerts = state.rules.iter().flat_map(|rule| &rule.alerts);
    let gone = alerts.filter(|alert| alert.state == AlertState::Firing && !is_alive(&alert.labels, alive));
    let end = |alert: &Alert| PostedAlert {
        labels: external_labels.iter().chain(alert.labels.pairs()).collect(),
        annotations: alert.annotations.clone(),
        starts_ms: alert.fired_ms,
        ends_ms: Some(now_ms),
        generator_url: String::new(),
        evaluated_ms: Some(deleted_ms),
    };
    gone.map(end).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alerts_of_a_deleted_group_are_resolved_by_an_evaluation_at_the_time_of_the_deletion() {
        let firing = |name: &'static str| Alert {
            labels: Labels::from_pairs([(ALERT_NAME, name)]),
            annotations: LabelSet::new(),
            value: 1.0,
            state: AlertState::Firing,
            active_ms: 1,
            fired_ms: Some(2),
            keep_firing_since_ms: None,
            resolved_ms: None,
            sent_ms: Some(2),
        };
        let rules = vec![RuleState { alerts: vec![firing("Gone"), firing("Moved")], ..RuleState::default() }];
        let (state, alive) = (GroupState { rules, ..GroupState::default() }, BTreeSet::from(["Moved".to_owned()]));
        let alerts = resolved(&state, &alive, &LabelSet::new(), 5_000);
        let stamps: Vec<_> = alerts.iter().map(|alert| (alert.labels.get(ALERT_NAME), alert.evaluated_ms)).collect();
        assert_eq!(stamps, [("Gone", Some(5_000))]);
    }

    #[test]
    fn a_long_interval_does_not_delay_the_clean_up() {
        assert_eq!([1000, 86_400_000, i64::MAX].map(wait_ms), [2000, WAIT_MS_MAX, WAIT_MS_MAX]);
    }
}
