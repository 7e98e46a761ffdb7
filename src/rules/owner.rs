//! The loop of a group's owner. For each iteration: evaluate, commit the state, send the alerts.
//!
//! Alerts are sent after a commit, which fails on a former owner; if the state is too large to store, after a check of the ownership. If
//! the node dies in between, the next owner sends them. An unchanged state with nothing to send is committed only once a minute; after a
//! failover, the iterations since then are evaluated again, unless the rules have changed.
//!
//! An iteration that fails because a shard has no quorum stays due, and recording rules are backfilled later, for up to 100 iterations.
//! Meanwhile firing alerts are still sent as firing; in Prometheus they expire. A rule's own error is reported, and its iteration is not
//! repeated.
//!
//! Without a quorum of the meta group nothing is sent, because a node cannot tell an outage from a partition in which another node has its
//! groups. The built-in alert manager adds that time to the ends of its alerts. In an external Alertmanager they expire.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use alerting::manager::alert::PostedAlert;
use alerting::rules::{ALERT_NAME, Alert, AlertState, Due, Group, GroupState, OutgoingAlert, RuleState, Texts};
use model::labels::{Labels, METRIC_NAME};
use model::sample::{STALE_MARKER, SampleValue};
use parking_lot::Mutex;
use promql::value::Sample;
use raft::MetaState;
use raft::meta::kv::KvChange;

use super::catalog::{Catalog, RuleGroup};
use super::evaluation::{Evaluator, Outcome, Rules};
use super::keys::{RuleGroupId, STATES};
use super::memory::GroupMemory;
use super::metrics::GroupMetrics;
use super::state::StoredState;
use crate::alertmanager::CALL_TIME_MAX;
use crate::clock;
use crate::coordination::members::{MEMBERS, Members};
use crate::coordination::ownership::{self, Epoch};
use crate::coordination::store::{self, StoreError};
use crate::system::blocking::spawn_blocking;

/// How often an unchanged state is committed.
const WRITE_INTERVAL_MS: i64 = 60_000;
/// The timeout for sending alerts. After it, they are sent again at the next iteration, from the first one. So it must not end a call that
/// the alert manager would still finish, or the last alerts of a large group would never arrive.
const SEND_TIMEOUT: Duration = CALL_TIME_MAX;
/// Missed iterations are backfilled in order for this long. Then the newest iteration goes first, so that its alerts are not delayed.
const BACKFILL_TIMEOUT: Duration = Duration::from_secs(5);
/// An iteration older than this needs a new read barrier, so that it reads all data that exists now.
const RECENT: Duration = Duration::from_secs(2);
/// The clock can be stepped, so it is checked at least this often.
const SLEEP_MAX: Duration = Duration::from_secs(2);

/// The last iteration that this node has completed for a group, which may be newer than the committed one. The group's next task reads it.
pub type LastEvalTime = Arc<Mutex<Option<i64>>>;

/// This node no longer owns the group, or another node has written its state.
struct NotOwner;

struct Owner {
    evaluator: Arc<Evaluator>,
    group: Arc<RuleGroup>,
    metrics: Arc<GroupMetrics>,
    stored: StoredState,
    memory: GroupMemory,
    /// The version of the state that was last read or written.
    epoch: Epoch,
    /// The hashes of the states whose commit got no answer since then.
    unanswered: Vec<u64>,
    /// When this task began.
    began_ms: i64,
    written_ms: Option<i64>,
    /// A change to an alert is not committed yet.
    has_uncommitted_changes: bool,
    /// Whether iterations may have been missed.
    may_have_missed_iterations: bool,
    /// Iterations of recording rules that are still to be backfilled, oldest first.
    to_backfill: VecDeque<i64>,
    /// The time of this group's last write, which its queries must see.
    wrote: Instant,
    last_eval: LastEvalTime,
}

/// Evaluates a group until it moves to another node or the task is dropped.
pub async fn run_group(
    evaluator: Arc<Evaluator>,
    catalog: Arc<Catalog>,
    group: Arc<RuleGroup>,
    metrics: Arc<GroupMetrics>,
    last_eval: LastEvalTime,
) {
    let mut memory = GroupMemory::new(&evaluator.memory);
    let (stored, epoch) = take_over(&evaluator, &catalog, &group, &mut memory, &last_eval).await;
    let mut owner = Owner {
        evaluator,
        group,
        metrics,
        stored,
        memory,
        epoch,
        unanswered: Vec::new(),
        began_ms: clock::now_ms(),
        written_ms: None,
        has_uncommitted_changes: false,
        may_have_missed_iterations: true,
        to_backfill: VecDeque::new(),
        wrote: Instant::now(),
        last_eval,
    };
    if owner.stored.error.is_some() {
        return owner.report_error().await;
    }
    while owner.next_iteration().await.is_ok() {}
}

/// Loads the committed state. The list of members that made this node the owner is in the same log, so all earlier writes are visible.
async fn take_over(
    evaluator: &Evaluator,
    catalog: &Arc<Catalog>,
    group: &RuleGroup,
    memory: &mut GroupMemory,
    last_eval: &LastEvalTime,
) -> (StoredState, Epoch) {
    let (mut stored, epoch) = read(evaluator, &group.id, last_eval).await;
    stored.node = evaluator.node.id();
    stored.error = group.error.as_ref().map(|error| format!("node {} {error}", evaluator.node.id()));
    if stored.error.is_some() {
        // The alerts are kept for an owner that can parse the group.
        return (stored, epoch);
    }
    if stored.definition.is_empty() || stored.definition == group.text {
        evaluator.restore_series(&group.group, &mut stored.state, memory).await;
    } else {
        match group_of_state(catalog, &group.id, &stored).await {
            Ok(before) => {
                evaluator.restore_series(&before, &mut stored.state, &mut GroupMemory::new(&evaluator.memory)).await;
                stored.state = std::mem::take(&mut stored.state).take_over(&before, &group.group);
            }
            Err(error) => {
                tracing::error!(group = group.id.name, %error, "failed to parse the group's previous rules; alert state is reset");
                stored.state = GroupState { done_ms: stored.state.done_ms, ..GroupState::default() };
            }
        }
        // Changed rules must not replace samples that the previous ones have written since the last commit.
        let previous_ms = group.group.schedule().at_or_before(clock::now_ms()) - group.group.interval_ms;
        let uncommitted_ms = if last_eval.lock().is_some() { 0 } else { WRITE_INTERVAL_MS };
        stored.state.done_ms = stored.state.done_ms.map(|done_ms| previous_ms.clamp(done_ms, done_ms + uncommitted_ms));
    }
    stored.definition.clone_from(&group.text);
    (stored, epoch)
}

async fn group_of_state(catalog: &Arc<Catalog>, id: &RuleGroupId, stored: &StoredState) -> Result<Group, String> {
    let (catalog, id, definition) = (Arc::clone(catalog), id.clone(), stored.definition.clone());
    spawn_blocking(move || catalog.group_of_state(&id, &definition)).await.map_err(|error| error.to_string())?
}

async fn read(evaluator: &Evaluator, id: &RuleGroupId, last_eval: &LastEvalTime) -> (StoredState, Epoch) {
    let meta = evaluator.node.meta();
    let epoch = Epoch::of(&meta.kv, &format!("{STATES}{}", id.path()));
    let Some(entry) = meta.kv.get(epoch.key()) else { return (StoredState::default(), epoch) };
    let value = entry.value.clone();
    let decoded = spawn_blocking(move || StoredState::decode(&value).map_err(|error| error.to_string())).await;
    let mut stored = decoded.unwrap_or_else(|error| Err(error.to_string())).unwrap_or_else(|error| {
        tracing::error!(group = id.name, %error, "failed to decode the state of a rule group; alert state is reset");
        StoredState::default()
    });
    stored.state.done_ms = stored.state.done_ms.max(*last_eval.lock());
    (stored, epoch)
}

impl Owner {
    /// For a group that this node cannot parse: commits the error, so that all nodes show it, and counts a failure at each interval.
    async fn report_error(&mut self) {
        let mut is_committed = false;
        loop {
            self.metrics.evaluations.add(1);
            self.metrics.failures.add(1);
            if !is_committed {
                match self.commit().await {
                    Err(StoreError::Conflict(_)) => return,
                    result => is_committed = result.is_ok(),
                }
            }
            tokio::time::sleep(Duration::from_millis(self.group.group.interval_ms.unsigned_abs())).await;
        }
    }

    /// Waits for the next iteration, or evaluates it.
    async fn next_iteration(&mut self) -> Result<(), NotOwner> {
        if !self.evaluator.node.is_time_confirmed() {
            self.may_have_missed_iterations = true;
            tokio::time::sleep(SLEEP_MAX).await;
            return Ok(());
        }
        let schedule = self.group.group.schedule();
        let now_ms = clock::now_ms();
        if self.stored.state.follow_clock_back(&schedule, now_ms) {
            tracing::warn!(group = self.group.id.name, "the clock was ahead when a rule group was evaluated last; it goes on from now");
            (self.began_ms, self.written_ms) = (now_ms, None);
        }
        let due = match self.stored.state.done_ms {
            Some(done_ms) if !self.may_have_missed_iterations => schedule.due_after(done_ms, now_ms),
            done_ms => schedule.due_after_absence(done_ms, now_ms),
        };
        let begin_ms = aligned_start_ms(due.newest.unwrap_or_else(|| schedule.next(now_ms)), self.group.group.interval_ms);
        let Some(eval_ms) = due.newest.filter(|_| begin_ms <= now_ms) else {
            let wait = Duration::from_millis((begin_ms - now_ms).unsigned_abs());
            tokio::time::sleep(wait.min(SLEEP_MAX)).await;
            return Ok(());
        };
        let evaluator = Arc::clone(&self.evaluator);
        let Ok(permit) = evaluator.permits.acquire().await else { return Err(NotOwner) };
        if self.may_have_missed_iterations {
            self.stored.state.end_absence(eval_ms, self.group.group.interval_ms);
        }
        if !self.backfill(due).await {
            let alerts = self.evaluator.alerts_to_resend(&self.group, &mut self.stored.state, eval_ms);
            return self.commit_and_send(eval_ms, Outcome { alerts, ..Outcome::default() }).await;
        }
        let start = Instant::now();
        let mut outcome = self.evaluate(eval_ms, Rules::All).await;
        self.may_have_missed_iterations = !outcome.is_complete;
        if self.may_have_missed_iterations {
            outcome.alerts.extend(self.evaluator.alerts_to_resend(&self.group, &mut self.stored.state, eval_ms));
        }
        self.metrics.iterated(eval_ms, start.elapsed(), outcome.samples);
        self.stored.seconds = start.elapsed().as_secs_f64();
        self.stored.rule_seconds.clone_from(&outcome.rule_seconds);
        self.commit_and_send(eval_ms, outcome).await?;
        self.continue_backfill().await;
        drop(permit);
        Ok(())
    }

    async fn evaluate(&mut self, eval_ms: i64, rules: Rules) -> Outcome {
        let ago = Duration::from_millis((clock::now_ms() - eval_ms).unsigned_abs());
        // Backfilled iterations read all data that exists now.
        let due = Instant::now().checked_sub(ago).filter(|_| ago < RECENT).unwrap_or_else(Instant::now);
        let mut since = due.max(self.wrote);
        let outcome = self
            .evaluator
            .evaluate(&self.group, (&mut self.stored.state, &mut self.memory), (eval_ms, rules, &mut since), &self.metrics)
            .await;
        self.wrote = since;
        *self.last_eval.lock() = self.stored.state.done_ms;
        outcome
    }

    /// Backfills the recording rules of missed iterations. Returns false if the cluster is unavailable.
    async fn backfill(&mut self, due: Due) -> bool {
        self.metrics.iterations_missed.add(due.missed);
        let start = Instant::now();
        let mut missing: VecDeque<i64> = due.records.into();
        while start.elapsed() < BACKFILL_TIMEOUT
            && let Some(eval_ms) = missing.pop_front()
        {
            if !self.evaluate(eval_ms, Rules::Recording).await.is_complete {
                return false;
            }
        }
        self.to_backfill.extend(missing);
        true
    }

    /// Continues the backfill until the next iteration is due. It starts from an empty state, so it writes no stale markers.
    async fn continue_backfill(&mut self) {
        let next_ms = self.group.group.schedule().next(clock::now_ms());
        while clock::now_ms() < next_ms
            && let Some(eval_ms) = self.to_backfill.pop_front()
        {
            let nothing = (&mut GroupState::default(), &mut GroupMemory::new(&self.evaluator.memory));
            let outcome =
                self.evaluator.evaluate(&self.group, nothing, (eval_ms, Rules::Recording, &mut Instant::now()), &self.metrics).await;
            if !outcome.is_complete {
                return self.to_backfill.push_front(eval_ms);
            }
        }
    }

    async fn commit_and_send(&mut self, eval_ms: i64, outcome: Outcome) -> Result<(), NotOwner> {
        let is_old = self.written_ms.is_none_or(|written_ms| eval_ms - written_ms >= WRITE_INTERVAL_MS);
        let needs_commit = outcome.has_changes || self.has_uncommitted_changes || is_old || !outcome.alerts.is_empty();
        if !needs_commit {
            return Ok(());
        }
        self.has_uncommitted_changes = true;
        let confirmed = match self.commit().await {
            Ok(()) => {
                (self.has_uncommitted_changes, self.written_ms) = (false, Some(eval_ms));
                Ok(())
            }
            // The state is too large for the store. The owner sends the alerts anyway: a duplicate is better than a missed one.
            Err(StoreError::Refused(error)) => {
                tracing::error!(group = self.group.id.name, error, "failed to store the state of a rule group; set the group's limit");
                confirm_owner(&self.evaluator, &self.group.id, &mut self.epoch, &self.unanswered).await
            }
            Err(error) => Err(error),
        };
        match confirmed {
            // The first iteration is older than this task, and what a former owner said about it may still be on its way.
            Ok(()) => self.send_alerts(eval_ms.max(self.began_ms), outcome.alerts).await,
            Err(StoreError::Conflict(_)) => return Err(NotOwner),
            Err(error) => {
                tracing::warn!(
                    group = self.group.id.name,
                    %error,
                    "failed to commit the state of a rule group; its alerts are not sent yet"
                );
                self.stored.forget_sent();
            }
        }
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), StoreError> {
        let stored = std::mem::take(&mut self.stored);
        let work = spawn_blocking(move || (stored.encode(), stored)).await;
        // The state is lost with the thread that panicked. The task restarts from the store.
        let (value, stored) = work.map_err(|error| StoreError::Conflict(error.to_string()))?;
        self.stored = stored;
        let value = value.map_err(|error| StoreError::Refused(error.to_string()))?;
        loop {
            let meta = self.evaluator.node.meta();
            check_owner(&self.evaluator, &meta, &self.group.id)?;
            let conditions = vec![Members::epoch(&meta).condition(), self.epoch.condition()];
            match self.evaluator.states.write(conditions, KvChange::Put { key: self.epoch.key().to_owned(), value: value.clone() }).await {
                Ok(version) => {
                    self.epoch.set_version(version);
                    self.unanswered.clear();
                    return Ok(());
                }
                // The group may still be this node's: the list has changed for other groups, or a commit of this node was applied late. A
                // restart from the store would lose this evaluation's alerts.
                Err(StoreError::Conflict(_)) => confirm_owner(&self.evaluator, &self.group.id, &mut self.epoch, &self.unanswered).await?,
                Err(error) => {
                    self.unanswered.extend(matches!(error, StoreError::Unavailable(_)).then(|| ownership::hash(&value)));
                    return Err(error);
                }
            }
        }
    }

    async fn send_alerts(&mut self, evaluated_ms: i64, alerts: Vec<OutgoingAlert>) {
        if alerts.is_empty() {
            return;
        }
        let alerts = alerts.into_iter().map(|alert| posted(alert, evaluated_ms)).collect();
        let sent = tokio::time::timeout(SEND_TIMEOUT, (self.evaluator.send_alerts)(alerts)).await;
        if let Err(error) = sent.unwrap_or_else(|_| Err(format!("no answer within {SEND_TIMEOUT:?}"))) {
            tracing::warn!(
                group = self.group.id.name,
                error,
                "failed to send a rule group's alerts to the alert manager; retrying at the next evaluation"
            );
            self.stored.forget_sent();
        }
    }
}

/// Fails with a conflict if this copy of the store gives the group to another node.
fn check_owner(evaluator: &Evaluator, meta: &MetaState, id: &RuleGroupId) -> Result<(), StoreError> {
    let is_owner = Members::of(meta).evaluator(&id.path()) == Some(evaluator.node.id());
    if is_owner { Ok(()) } else { Err(StoreError::Conflict(MEMBERS.to_owned())) }
}

/// Checks the conditions of a commit by a linearizable read.
async fn confirm_owner(evaluator: &Evaluator, id: &RuleGroupId, epoch: &mut Epoch, unanswered: &[u64]) -> Result<(), StoreError> {
    let kv = store::read(&evaluator.node, store::deadline()).await?;
    if !epoch.holds(&kv, unanswered) {
        return Err(StoreError::Conflict(epoch.key().to_owned()));
    }
    check_owner(evaluator, &evaluator.node.meta(), id)
}

/// Rounds a start time up, by at most 1/16 of the interval, so that groups with nearby iterations share barriers and writes. Queries and
/// samples keep the iteration's timestamp.
fn aligned_start_ms(eval_ms: i64, interval_ms: i64) -> i64 {
    let steps = [1000, 500, 250, 100, 50];
    let step = steps.into_iter().find(|step| step * 16 <= interval_ms).unwrap_or(1);
    eval_ms + (-eval_ms).rem_euclid(step)
}

fn posted(alert: OutgoingAlert, evaluated_ms: i64) -> PostedAlert {
    PostedAlert {
        labels: alert.labels,
        annotations: alert.annotations,
        starts_ms: Some(alert.starts_ms),
        ends_ms: Some(alert.ends_ms),
        generator_url: alert.generator_url,
        evaluated_ms: Some(evaluated_ms),
    }
}

/// Cleans up after a deleted group. After two intervals its series get stale markers and its alerts are resolved, unless a rule of the same
/// name still exists (a renamed group, a moved rule). Its state is deleted only then, so another node can take over.
pub async fn clean_up_deleted(evaluator: Arc<Evaluator>, catalog: Arc<Catalog>, id: RuleGroupId, last_eval: LastEvalTime) {
    let deleted_ms = clock::now_ms();
    let (stored, mut epoch) = read(&evaluator, &id, &last_eval).await;
    match group_of_state(&catalog, &id, &stored).await {
        Ok(group) => {
            tokio::time::sleep(Duration::from_millis(2 * group.interval_ms.unsigned_abs())).await;
            // If this node is cut off, the group may exist again.
            while let Err(error) = confirm_owner(&evaluator, &id, &mut epoch, &[]).await {
                if matches!(error, StoreError::Conflict(_)) {
                    return;
                }
                tracing::warn!(group = id.name, %error, "the alerts of a deleted rule group wait for the meta group; retrying");
                tokio::time::sleep(SLEEP_MAX).await;
            }
            let alive = names_of_all(&evaluator, &catalog).await;
            let resolved = resolved(&stored.state, &alive, &evaluator.own_labels, deleted_ms);
            if !resolved.is_empty() && (evaluator.send_alerts)(resolved).await.is_err() {
                tracing::warn!(group = id.name, "failed to send the resolved alerts of a deleted rule group to the alert manager");
            }
            let end_ms = group.schedule().next(deleted_ms) - group.query_offset_ms;
            let uncommitted = uncommitted_state(&group, &stored.state, deleted_ms);
            for mut state in std::iter::once(stored.state).chain(uncommitted) {
                let mut memory = GroupMemory::new(&evaluator.memory);
                // An attempt fails only after seconds of retries.
                while !(evaluator.restore_series(&group, &mut state, &mut memory).await
                    && end_series(&evaluator, &catalog, (&id, &group), &state, end_ms).await)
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

/// A state at the last iteration that an owner may have completed without a commit before it died. That iteration may have had other
/// series.
fn uncommitted_state(group: &Group, committed: &GroupState, deleted_ms: i64) -> Option<GroupState> {
    let done_ms = committed.done_ms?;
    let eval_ms = group.schedule().at_or_before(deleted_ms.min(done_ms + WRITE_INTERVAL_MS - 1));
    let rules = vec![RuleState { evaluated_ms: Some(eval_ms), ..RuleState::default() }; group.rules.len()];
    (eval_ms > done_ms).then_some(GroupState { done_ms: Some(eval_ms), rules, ..GroupState::default() })
}

/// Writes stale markers for the series that no current rule has. Returns false if the cluster is unavailable.
async fn end_series(
    evaluator: &Evaluator,
    catalog: &Arc<Catalog>,
    (id, group): (&RuleGroupId, &Group),
    state: &GroupState,
    end_ms: i64,
) -> bool {
    let alive = names_of_all(evaluator, catalog).await;
    let mut ended = state.all_series(group);
    ended.extend_from_slice(&state.ended_series);
    ended.retain(|series| !is_alive(series, &alive));
    let markers = ended.into_iter().map(|labels| Sample { labels, time_ms: end_ms, value: SampleValue::Float(STALE_MARKER) }).collect();
    evaluator.write_stale_markers(&id.name, markers).await
}

/// The names of all current rules.
async fn names_of_all(evaluator: &Evaluator, catalog: &Arc<Catalog>) -> BTreeSet<String> {
    let (meta, catalog) = (evaluator.node.meta(), Arc::clone(catalog));
    let groups = spawn_blocking(move || catalog.groups(&meta)).await.unwrap_or_default();
    groups.iter().flat_map(|group| &group.definition.rules).map(|rule| rule.name.clone()).collect()
}

fn is_alive(series: &Labels, names: &BTreeSet<String>) -> bool {
    names.contains(series.get(METRIC_NAME)) || names.contains(series.get(ALERT_NAME))
}

/// Resolves the firing alerts of rules that no longer exist. This counts as an evaluation at the time of the deletion.
fn resolved(state: &GroupState, alive: &BTreeSet<String>, external_labels: &Texts, deleted_ms: i64) -> Vec<PostedAlert> {
    let now_ms = clock::now_ms();
    let alerts = state.rules.iter().flat_map(|rule| &rule.alerts);
    let gone = alerts.filter(|alert| alert.state == AlertState::Firing && !is_alive(&alert.labels, alive));
    let end = |alert: &Alert| {
        let alert_labels = alert.labels.iter().map(|label| (label.name.to_string(), label.value.to_string()));
        PostedAlert {
            labels: external_labels.clone().into_iter().chain(alert_labels).collect(),
            annotations: alert.annotations.clone(),
            starts_ms: alert.fired_ms,
            ends_ms: Some(now_ms),
            generator_url: String::new(),
            evaluated_ms: Some(deleted_ms),
        }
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
            annotations: Texts::new(),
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
        let alerts = resolved(&state, &alive, &Texts::new(), 5_000);
        let stamps: Vec<_> = alerts.iter().map(|alert| (alert.labels[ALERT_NAME].as_str(), alert.evaluated_ms)).collect();
        assert_eq!(stamps, [("Gone", Some(5_000))]);
    }

    #[test]
    fn neighbours_begin_together_and_none_before_its_iteration() {
        assert_eq!([10_001, 10_999, 11_000].map(|eval_ms| aligned_start_ms(eval_ms, 60_000)), [11_000; 3]);
        assert_eq!(aligned_start_ms(10_001, 15_000), 10_500);
        assert_eq!(aligned_start_ms(10_001, 1_000), 10_050);
        assert_eq!(aligned_start_ms(10_001, 10), 10_001);
    }
}
