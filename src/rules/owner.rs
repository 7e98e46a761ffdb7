//! What the owner of a group does, slot by slot: evaluate, commit the state, tell the alert manager.
//!
//! Nobody is told what could be lost: an alert's change is in the log before a message leaves. When this node dies in between, the next
//! owner tells it. Everything else about the state is written once a minute, for an older mark only means that some slots are done again.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use alerting::manager::alert::PostedAlert;
use alerting::rules::{ALERT_NAME, Alert, AlertState, Due, GroupState, OutgoingAlert, Texts};
use promql::labels::{Labels, METRIC_NAME};
use promql::sample::{STALE_MARKER, SampleValue};
use promql::value::Sample;
use raft::meta::kv::KvChange;

use super::catalog::{Catalog, RuleGroup};
use super::evaluation::{Evaluator, Outcome, Rules};
use super::keys::{RuleGroupId, STATES};
use super::memory::GroupMemory;
use super::metrics::GroupMetrics;
use super::state::StoredState;
use crate::clock;
use crate::coordination::members::{MEMBERS, Members};
use crate::coordination::ownership::Epoch;
use crate::coordination::store::StoreError;
use crate::system::blocking::spawn_blocking;

/// A state without news is written when the one in the log is this old.
const WRITE_INTERVAL_MS: i64 = 60_000;
/// The alert manager has so long to take alerts; then they are sent again at the next slot.
const TELL_TIMEOUT: Duration = Duration::from_secs(10);
/// Missed slots are made up for in order for this long. Then the newest slot comes first, for somebody may wait for its alerts.
const MAKE_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// A slot is evaluated soon after it. One that is older is made up for.
const RECENT: Duration = Duration::from_secs(2);
/// The clock may be set, so nobody sleeps for longer without looking at it.
const SLEEP_MAX: Duration = Duration::from_secs(2);

/// This node is not the owner, or somebody else has written the state.
struct Lost;

struct Owner {
    evaluator: Arc<Evaluator>,
    group: Arc<RuleGroup>,
    metrics: Arc<GroupMetrics>,
    stored: StoredState,
    memory: GroupMemory,
    /// The state's key as it was written or read last.
    epoch: Epoch,
    written_ms: Option<i64>,
    /// The log lacks something that somebody must be told.
    has_unwritten_news: bool,
    /// Whether slots may have passed that nobody evaluated.
    was_away: bool,
    /// Slots of recorded series that are still to be made up for, oldest first.
    owed: VecDeque<i64>,
    /// When this group wrote last: its queries must see that.
    wrote: Instant,
}

/// Evaluates a group until it is somebody else's, or the task is dropped.
pub async fn own(evaluator: Arc<Evaluator>, catalog: Arc<Catalog>, group: Arc<RuleGroup>, metrics: Arc<GroupMetrics>) {
    let mut memory = GroupMemory::new(&evaluator.memory);
    let (stored, epoch) = take_over(&evaluator, &catalog, &group, &mut memory).await;
    let mut owner = Owner {
        evaluator,
        group,
        metrics,
        stored,
        memory,
        epoch,
        written_ms: None,
        has_unwritten_news: false,
        was_away: true,
        owed: VecDeque::new(),
        wrote: Instant::now(),
    };
    while owner.turn().await.is_ok() {}
}

/// The state that the log has. This node knows that it owns the group from an entry of the same log, so it has all that was written
/// before.
async fn take_over(evaluator: &Evaluator, catalog: &Catalog, group: &RuleGroup, memory: &mut GroupMemory) -> (StoredState, Epoch) {
    let (mut stored, epoch) = read(evaluator, &group.id);
    if stored.definition.is_empty() || stored.definition == group.text {
        evaluator.recall_series(&group.group, &mut stored.state, memory).await;
    } else {
        match catalog.group_of_state(&group.id, &stored.definition) {
            Ok(before) => {
                evaluator.recall_series(&before, &mut stored.state, &mut GroupMemory::new(&evaluator.memory)).await;
                stored.state = std::mem::take(&mut stored.state).take_over(&before, &group.group);
            }
            Err(error) => {
                tracing::error!(group = group.id.name, %error, "the rules before the change cannot be read; alerts begin anew");
                stored.state = GroupState { done_ms: stored.state.done_ms, ..GroupState::default() };
            }
        }
    }
    stored.definition.clone_from(&group.text);
    stored.node = evaluator.node.id();
    (stored, epoch)
}

fn read(evaluator: &Evaluator, id: &RuleGroupId) -> (StoredState, Epoch) {
    let meta = evaluator.node.meta();
    let epoch = Epoch::of(&meta.kv, &format!("{STATES}{}", id.path()));
    let Some(entry) = meta.kv.get(epoch.key()) else { return (StoredState::default(), epoch) };
    let stored = StoredState::decode(&entry.value).unwrap_or_else(|error| {
        tracing::error!(group = id.name, %error, "the state of a rule group cannot be read; its alerts begin anew");
        StoredState::default()
    });
    (stored, epoch)
}

impl Owner {
    /// Waits for the next slot, or does it.
    async fn turn(&mut self) -> Result<(), Lost> {
        let slots = self.group.group.slots();
        let now_ms = clock::now_ms();
        if self.stored.state.follow_clock_back(&slots, now_ms) {
            tracing::warn!(group = self.group.id.name, "the clock was ahead when a rule group was evaluated last; it goes on from now");
            self.written_ms = None;
        }
        let due = match self.stored.state.done_ms {
            Some(done_ms) if !self.was_away => slots.due_after(done_ms, now_ms),
            done_ms => slots.due_after_absence(done_ms, now_ms),
        };
        let begin_ms = together_ms(due.newest.unwrap_or_else(|| slots.next(now_ms)), self.group.group.interval_ms);
        let Some(slot_ms) = due.newest.filter(|_| begin_ms <= now_ms) else {
            let wait = Duration::from_millis((begin_ms - now_ms).unsigned_abs());
            tokio::time::sleep(wait.min(SLEEP_MAX)).await;
            return Ok(());
        };
        let evaluator = Arc::clone(&self.evaluator);
        let Ok(place) = evaluator.places.acquire().await else { return Err(Lost) };
        if self.was_away {
            self.stored.state.end_absence(slot_ms, self.group.group.interval_ms);
        }
        if !self.make_up_first(due).await {
            let alerts = self.evaluator.remind(&self.group, &mut self.stored.state, slot_ms);
            return self.commit_and_tell(slot_ms, Outcome { alerts, ..Outcome::default() }).await;
        }
        let start = Instant::now();
        let mut outcome = self.evaluate(slot_ms, Rules::All).await;
        self.was_away = !outcome.is_complete;
        if self.was_away {
            outcome.alerts.extend(self.evaluator.remind(&self.group, &mut self.stored.state, slot_ms));
        }
        self.metrics.iterated(slot_ms, start.elapsed(), outcome.samples);
        self.stored.seconds = start.elapsed().as_secs_f64();
        self.stored.rule_seconds.clone_from(&outcome.rule_seconds);
        self.commit_and_tell(slot_ms, outcome).await?;
        self.make_up_rest().await;
        drop(place);
        Ok(())
    }

    async fn evaluate(&mut self, slot_ms: i64, rules: Rules) -> Outcome {
        let ago = Duration::from_millis((clock::now_ms() - slot_ms).unsigned_abs());
        // Slots that are made up for read all that is there now.
        let due = Instant::now().checked_sub(ago).filter(|_| ago < RECENT).unwrap_or_else(Instant::now);
        let mut since = due.max(self.wrote);
        let outcome = self
            .evaluator
            .evaluate(&self.group, (&mut self.stored.state, &mut self.memory), (slot_ms, rules, &mut since), &self.metrics)
            .await;
        self.wrote = since;
        outcome
    }

    /// Recorded series get the values that nobody wrote. False when the cluster cannot answer.
    async fn make_up_first(&mut self, due: Due) -> bool {
        self.metrics.iterations_missed.add(due.missed);
        let start = Instant::now();
        let mut missing: VecDeque<i64> = due.records.into();
        while start.elapsed() < MAKE_UP_TIMEOUT
            && let Some(slot_ms) = missing.pop_front()
        {
            if !self.evaluate(slot_ms, Rules::Recording).await.is_complete {
                return false;
            }
        }
        self.owed.extend(missing);
        true
    }

    /// What is left of them, while the next slot is not due. What the newest slot has ended stays so: these know of no series before.
    async fn make_up_rest(&mut self) {
        let next_ms = self.group.group.slots().next(clock::now_ms());
        while clock::now_ms() < next_ms
            && let Some(slot_ms) = self.owed.pop_front()
        {
            let nothing = (&mut GroupState::default(), &mut GroupMemory::new(&self.evaluator.memory));
            self.evaluator.evaluate(&self.group, nothing, (slot_ms, Rules::Recording, &mut Instant::now()), &self.metrics).await;
        }
    }

    async fn commit_and_tell(&mut self, slot_ms: i64, outcome: Outcome) -> Result<(), Lost> {
        let is_old = self.written_ms.is_none_or(|written_ms| slot_ms - written_ms >= WRITE_INTERVAL_MS);
        if outcome.has_news || self.has_unwritten_news || is_old {
            self.has_unwritten_news = true;
            match self.commit().await {
                Ok(()) => {
                    self.has_unwritten_news = false;
                    self.written_ms = Some(slot_ms);
                }
                Err(StoreError::Conflict(_)) => return Err(Lost),
                Err(StoreError::Unavailable(error)) => {
                    tracing::warn!(
                        group = self.group.id.name,
                        error,
                        "the state of a rule group is not written; nobody is told of its alerts"
                    );
                    self.stored.forget_sent();
                    return Ok(());
                }
                // Too many alerts for one value. Whoever is woken late is worse off than whoever is woken twice.
                Err(StoreError::Refused(error)) => {
                    tracing::error!(group = self.group.id.name, error, "the state of a rule group cannot be kept; give its rules a limit");
                }
            }
        }
        self.tell(slot_ms, outcome.alerts).await;
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), StoreError> {
        let meta = self.evaluator.node.meta();
        if Members::of(&meta).evaluator(&self.group.id.path()) != Some(self.evaluator.node.id()) {
            return Err(StoreError::Conflict(MEMBERS.to_owned()));
        }
        let stored = std::mem::take(&mut self.stored);
        let work = spawn_blocking(move || (stored.encode(), stored)).await;
        // The state went with the thread that failed; the log has it.
        let (value, stored) = work.map_err(|error| StoreError::Conflict(error.to_string()))?;
        self.stored = stored;
        let value = value.map_err(|error| StoreError::Refused(error.to_string()))?;
        let conditions = vec![Members::epoch(&meta).condition(), self.epoch.condition()];
        let version = self.evaluator.states.write(conditions, KvChange::Put { key: self.epoch.key().to_owned(), value }).await?;
        self.epoch.set_version(version);
        Ok(())
    }

    async fn tell(&mut self, slot_ms: i64, alerts: Vec<OutgoingAlert>) {
        if alerts.is_empty() {
            return;
        }
        let alerts = alerts.into_iter().map(|alert| posted(alert, slot_ms)).collect();
        let told = tokio::time::timeout(TELL_TIMEOUT, (self.evaluator.tell)(alerts)).await;
        if let Err(error) = told.unwrap_or_else(|_| Err(format!("no answer within {TELL_TIMEOUT:?}"))) {
            tracing::warn!(
                group = self.group.id.name,
                error,
                "the alert manager has not taken the alerts of a rule group; they are sent again"
            );
            self.stored.forget_sent();
        }
    }
}

/// When the groups of a slot's neighbourhood begin, so that they share barriers and writes: a little after the slot, at most a sixteenth of the
/// interval. The slot stays the time of all queries and samples.
fn together_ms(slot_ms: i64, interval_ms: i64) -> i64 {
    let steps = [1000, 500, 250, 100, 50];
    let step = steps.into_iter().find(|step| step * 16 <= interval_ms).unwrap_or(1);
    slot_ms + (-slot_ms).rem_euclid(step)
}

fn posted(alert: OutgoingAlert, slot_ms: i64) -> PostedAlert {
    PostedAlert {
        labels: alert.labels,
        annotations: alert.annotations,
        starts_ms: Some(alert.starts_ms),
        ends_ms: Some(alert.ends_ms),
        generator_url: alert.generator_url,
        evaluated_ms: Some(slot_ms),
    }
}

/// What is left to do for a group that was deleted: after two intervals its series end and its alerts are over, unless a rule of the same
/// name has them now (a group was renamed, or a rule moved). Then its state goes.
pub async fn say_farewell(evaluator: Arc<Evaluator>, catalog: Arc<Catalog>, id: RuleGroupId) {
    let (mut stored, epoch) = read(&evaluator, &id);
    match catalog.group_of_state(&id, &stored.definition) {
        Ok(group) => {
            let mut memory = GroupMemory::new(&evaluator.memory);
            evaluator.recall_series(&group, &mut stored.state, &mut memory).await;
            tokio::time::sleep(Duration::from_millis(2 * group.interval_ms.unsigned_abs())).await;
            let now_ms = clock::now_ms();
            let alive = names_of_all(&evaluator, &catalog).await;
            let end_ms = stored.state.done_ms.map_or(now_ms, |done_ms| group.slots().next(done_ms)) - group.query_offset_ms;
            let ended = stored.state.all_series(&group).into_iter().filter(|series| !is_alive(series, &alive));
            let markers = ended.map(|labels| Sample { labels, time_ms: end_ms, value: SampleValue::Float(STALE_MARKER) });
            if let Err(error) = evaluator.end_series(markers.collect()).await {
                tracing::warn!(group = id.name, error, "end the series of a deleted rule group");
            }
            let over = over(&stored.state, &alive, &evaluator.own_labels, now_ms);
            if !over.is_empty() && (evaluator.tell)(over).await.is_err() {
                tracing::warn!(group = id.name, "the alert manager was not told that the alerts of a deleted rule group are over");
            }
        }
        Err(error) => tracing::warn!(group = id.name, error, "a deleted rule group cannot be read; its series end by themselves"),
    }
    if let Err(error) = epoch.write(&evaluator.node, vec![KvChange::Delete { key: epoch.key().to_owned() }]).await {
        tracing::debug!(group = id.name, %error, "forget a deleted rule group");
    }
}

/// The names of all rules that are in force.
async fn names_of_all(evaluator: &Evaluator, catalog: &Arc<Catalog>) -> BTreeSet<String> {
    let (meta, catalog) = (evaluator.node.meta(), Arc::clone(catalog));
    let groups = spawn_blocking(move || catalog.groups(&meta)).await.unwrap_or_default();
    groups.iter().flat_map(|group| &group.definition.rules).map(|rule| rule.name.clone()).collect()
}

fn is_alive(series: &Labels, names: &BTreeSet<String>) -> bool {
    names.contains(series.get(METRIC_NAME)) || names.contains(series.get(ALERT_NAME))
}

/// The ends of the alerts that fired last.
fn over(state: &GroupState, alive: &BTreeSet<String>, external_labels: &Texts, now_ms: i64) -> Vec<PostedAlert> {
    let alerts = state.rules.iter().flat_map(|rule| &rule.alerts);
    let gone = alerts.filter(|alert| alert.state == AlertState::Firing && !is_alive(&alert.labels, alive));
    let end = |alert: &Alert| {
        let own = alert.labels.iter().map(|label| (label.name.to_string(), label.value.to_string()));
        PostedAlert {
            labels: external_labels.clone().into_iter().chain(own).collect(),
            annotations: alert.annotations.clone(),
            starts_ms: alert.fired_ms,
            ends_ms: Some(now_ms),
            generator_url: String::new(),
            evaluated_ms: None,
        }
    };
    gone.map(end).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_begin_together_and_none_before_its_slot() {
        assert_eq!([10_001, 10_999, 11_000].map(|slot_ms| together_ms(slot_ms, 60_000)), [11_000; 3]);
        assert_eq!(together_ms(10_001, 15_000), 10_500);
        assert_eq!(together_ms(10_001, 1_000), 10_050);
        assert_eq!(together_ms(10_001, 10), 10_001);
    }
}
