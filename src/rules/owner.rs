//! The loop of a group's owner. For each iteration: evaluate, commit the state, send the alerts.
//!
//! Alerts are sent after a commit, which fails on a former owner; if the store has no room for the state, after a check of the ownership. If
//! the node dies in between, the next owner sends them. An unchanged state with nothing to send is committed only once a minute; after a
//! failover, the iterations since then are evaluated again, unless the rules have changed.
//!
//! An iteration that fails because a shard has no quorum stays due, and recording rules are backfilled later, for up to 100 iterations.
//! Meanwhile firing alerts are still sent as firing; in Prometheus they expire. If only writes fail, new alerts fire too. A rule's own
//! error is reported, and its iteration is not repeated, unless a recording rule lacked memory: that is backfilled once the group's rules
//! get memory again.
//!
//! Without a quorum of the meta group nothing is sent, because a node cannot tell an outage from a partition in which another node has its
//! groups. The built-in alert manager adds that time to the ends of its alerts. In an external Alertmanager they expire.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use alerting::rules::{Due, GroupState};
use model::heap::ReadMemory;
use raft::Space;
use raft::meta::kv::KvChange;
use tokio::sync::Mutex;

use super::catalog::RuleGroup;
use super::evaluation::Evaluator;
use super::group_evaluation::{Changes, Context, GroupEvaluation, Outage, Rules};
use super::keys::RuleGroupId;
use super::loading::{Committed, LastEvalTime, LoadError, Loaded, WRITE_INTERVAL_MS};
use super::memory::GroupMemory;
use super::metrics::GroupMetrics;
use super::sending::{AlertSender, SLEEP_MAX, check_owner, resend_before_expiry};
use super::slots::GroupUsage;
use super::state::StoredState;
use crate::clock;
use crate::coordination::members::Members;
use crate::coordination::ownership::{self, Epoch};
use crate::coordination::store::{self, StoreError};
use crate::system::blocking::spawn_blocking;

/// Missed iterations are backfilled in order for this long. Then the newest iteration goes first, so that its alerts are not delayed.
const BACKFILL_TIMEOUT: Duration = Duration::from_secs(5);
/// Each pause of an evaluation commits the group's whole state, which is slow in a storm of alerts. Once they have taken this long
/// together, each is followed by as much time for rules.
const PAUSES_TIME_MAX: Duration = Duration::from_secs(1);
/// An iteration older than this needs a new read barrier, so that it reads all data that exists now.
const RECENT: Duration = Duration::from_secs(2);

/// This node no longer owns the group, or another node has written its state.
struct NotOwner;

struct Owner {
    evaluator: Arc<Evaluator>,
    group: Arc<RuleGroup>,
    metrics: Arc<GroupMetrics>,
    sender: Arc<Mutex<AlertSender>>,
    stored: StoredState,
    memory: GroupMemory,
    /// The version of the state that was last read or written.
    epoch: Epoch,
    /// The hashes of the states whose commit got no answer since then.
    unanswered: Vec<u64>,
    /// When this task had loaded the state.
    began_ms: i64,
    written_ms: Option<i64>,
    /// A change to an alert is not committed yet.
    has_uncommitted_changes: bool,
    /// The committed state holds the group's previous rules, which whoever reads it must parse.
    has_committed_other_rules: bool,
    /// Whether iterations may have been missed.
    may_have_missed_iterations: bool,
    /// What ended the last attempt to evaluate an iteration.
    outage: Option<Outage>,
    /// The newest iteration that has begun. All alerts are sent as those of this iteration, also during a backfill.
    iteration_ms: i64,
    /// Iterations of recording rules that are still to be backfilled, oldest first.
    to_backfill: VecDeque<i64>,
    /// Iterations in which a recording rule was refused memory. They are backfilled after the next one that is not.
    without_memory: VecDeque<i64>,
    /// The time of this group's last write, which its queries must see.
    wrote: Instant,
    usage: GroupUsage,
    last_eval: LastEvalTime,
}

/// Evaluates a group until it moves to another node or the task is dropped.
pub async fn run_group(evaluator: Arc<Evaluator>, group: Arc<RuleGroup>, metrics: Arc<GroupMetrics>, last_eval: LastEvalTime) {
    let memory = GroupMemory::new(&evaluator.memory);
    let (committed, epoch) = Committed::read(&evaluator, &group.id, &last_eval);
    let sender = Arc::new(Mutex::new(AlertSender::new(Arc::clone(&evaluator), Arc::clone(&group))));
    let has_alerting_rules = group.group.rules.iter().any(|rule| rule.definition.is_alert());
    let mut owner = Owner {
        evaluator,
        group,
        metrics,
        sender: Arc::clone(&sender),
        stored: StoredState::default(),
        memory,
        epoch,
        unanswered: Vec::new(),
        began_ms: clock::now_ms(),
        written_ms: None,
        has_uncommitted_changes: false,
        has_committed_other_rules: false,
        may_have_missed_iterations: true,
        outage: None,
        iteration_ms: 0,
        to_backfill: VecDeque::new(),
        without_memory: VecDeque::new(),
        wrote: Instant::now(),
        usage: GroupUsage::default(),
        last_eval,
    };
    let evaluations = async {
        if owner.take_over(committed).await.is_ok() {
            while owner.next_iteration().await.is_ok() {}
        }
    };
    tokio::select! {
        () = evaluations => {}
        () = resend_before_expiry(&sender), if has_alerting_rules => {}
    }
}

impl Owner {
    /// Loads the committed state, once there is memory for it. Until then its alerts stay in the store as they are.
    async fn take_over(&mut self, committed: Committed) -> Result<(), NotOwner> {
        let (evaluator, group) = (Arc::clone(&self.evaluator), Arc::clone(&self.group));
        if let Some(error) = &group.error {
            self.report_error(&committed, error, || true).await?;
        }
        loop {
            match committed.load(&evaluator, &group).await {
                Ok(Loaded { stored, memory, had_other_rules }) => {
                    (self.stored, self.memory, self.has_committed_other_rules) = (stored, memory, had_other_rules);
                    (self.began_ms, self.wrote) = (clock::now_ms(), Instant::now());
                    return Ok(());
                }
                Err(LoadError::TooLarge(error)) => {
                    tracing::error!(group = group.id.name, %error, "failed to load the state of a rule group; retrying");
                    let text = error.to_string();
                    self.report_error(&committed, &text, || error.persists(&evaluator.memory)).await?;
                }
                // The task restarts from the store.
                Err(LoadError::Fault) => return Err(NotOwner),
            }
        }
    }

    /// For a group that this node cannot evaluate: commits the error, so that all nodes show it, and counts failures while it persists.
    async fn report_error(&mut self, committed: &Committed, error: &str, persists: impl Fn() -> bool) -> Result<(), NotOwner> {
        let interval = Duration::from_millis(self.group.group.interval_ms.unsigned_abs());
        let mut uncommitted = committed.with_error(self.evaluator.node.id(), error).await;
        let mut counted: Option<Instant> = None;
        loop {
            if counted.is_none_or(|counted| counted.elapsed() >= interval) {
                self.metrics.evaluations.add(1);
                self.metrics.failures.add(1);
                counted = Some(Instant::now());
            }
            if let Some(value) = uncommitted.take() {
                match self.commit_value(&value).await {
                    Ok(()) | Err(StoreError::Refused(_)) => {}
                    Err(StoreError::Conflict(_)) => return Err(NotOwner),
                    Err(_) => uncommitted = Some(value),
                }
            }
            tokio::time::sleep(SLEEP_MAX).await;
            if !persists() {
                return Ok(());
            }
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
            if self.has_committed_other_rules && begin_ms - now_ms > WRITE_INTERVAL_MS {
                self.stored.rule_seconds.clear();
                match self.commit().await {
                    Err(StoreError::Conflict(_)) => return Err(NotOwner),
                    Err(StoreError::Refused(_)) => self.has_committed_other_rules = false,
                    _ => {}
                }
            }
            let wait = Duration::from_millis((begin_ms - now_ms).unsigned_abs());
            tokio::time::sleep(wait.min(SLEEP_MAX)).await;
            return Ok(());
        };
        if self.may_have_missed_iterations {
            self.stored.state.end_absence(eval_ms, self.group.group.interval_ms);
        }
        self.iteration_ms = eval_ms;
        let (mut outage, mut changes) = (self.backfill(due).await?, Changes::default());
        if outage != Some(Outage::Queries) {
            let (start, rules) = (Instant::now(), if outage.is_some() { Rules::Alerting } else { Rules::All });
            let evaluation = self.evaluate(eval_ms, rules).await?;
            (outage, changes) = (evaluation.outage, evaluation.changes);
            if rules == Rules::All {
                self.metrics.iterated(eval_ms, start.elapsed(), evaluation.samples);
                (self.stored.seconds, self.stored.rule_seconds) = (start.elapsed().as_secs_f64(), evaluation.rule_seconds);
            }
        }
        // Iterations also pass while the attempt that ends an outage retries.
        self.may_have_missed_iterations = outage.is_some() || self.outage.is_some();
        self.outage = outage;
        if outage.is_some() {
            changes.alerts.extend(self.evaluator.alerts_to_resend(&self.group, &mut self.stored.state, eval_ms));
        }
        self.commit_and_send(changes).await?;
        if outage.is_none() {
            self.continue_backfill().await;
        }
        Ok(())
    }

    /// Evaluates an iteration. Alerts that fire or resolve are committed and sent before the next rule, as in Prometheus.
    async fn evaluate(&mut self, eval_ms: i64, rules: Rules) -> Result<GroupEvaluation, NotOwner> {
        let ago = Duration::from_millis((clock::now_ms() - eval_ms).unsigned_abs());
        // Backfilled iterations read all data that exists now.
        let due = Instant::now().checked_sub(ago).filter(|_| ago < RECENT).unwrap_or_else(Instant::now);
        let mut evaluation = GroupEvaluation::new(eval_ms, rules, due.max(self.wrote));
        let (mut paused, mut earliest_pause) = (Duration::ZERO, Instant::now());
        while !evaluation.run(self.context(), earliest_pause).await {
            let start = Instant::now();
            self.commit_and_send(std::mem::take(&mut evaluation.changes)).await?;
            // The end of the iteration is still to be committed.
            self.has_uncommitted_changes = true;
            paused += start.elapsed();
            earliest_pause = Instant::now() + if paused > PAUSES_TIME_MAX { start.elapsed() } else { Duration::ZERO };
        }
        self.wrote = evaluation.since;
        *self.last_eval.lock() = self.stored.state.done_ms;
        if let Err(error) = self.memory.keep_ended_series(&self.stored.state.ended_series) {
            let series = std::mem::take(&mut self.stored.state.ended_series).len();
            tracing::warn!(group = self.group.id.name, series, %error, "dropped stale markers that could not be written");
        }
        if evaluation.outage.is_none() {
            self.backfill_after_lack_of_memory(eval_ms);
        }
        Ok(evaluation)
    }

    fn context(&mut self) -> Context<'_> {
        // A full disk may have refused samples for a whole interval before the group's next write.
        let writes_failed = self.outage == Some(Outage::Writes) || self.evaluator.node.space() != Space::Ample;
        let Owner { evaluator, group, metrics, stored, memory, usage, .. } = self;
        Context { evaluator, group, metrics, state: &mut stored.state, memory, usage, writes_failed }
    }

    /// Each iteration gets one more attempt, because its rule may never fit.
    fn backfill_after_lack_of_memory(&mut self, eval_ms: i64) {
        const ITERATIONS_MAX: usize = 100;
        let recording = self.group.group.rules.iter().zip(&self.stored.state.rules).filter(|(rule, _)| !rule.definition.is_alert());
        if recording.filter_map(|(_, state)| state.error.as_ref()).any(|error| error.contains(ReadMemory::REFUSAL)) {
            self.without_memory.drain(..self.without_memory.len().saturating_sub(ITERATIONS_MAX - 1));
            self.without_memory.push_back(eval_ms);
        } else {
            self.to_backfill.append(&mut self.without_memory);
        }
    }

    /// Backfills the recording rules of missed iterations, unless an outage prevents it.
    async fn backfill(&mut self, due: Due) -> Result<Option<Outage>, NotOwner> {
        self.metrics.iterations_missed.add(due.missed);
        let start = Instant::now();
        let mut missing: VecDeque<i64> = due.records.into();
        while start.elapsed() < BACKFILL_TIMEOUT
            && let Some(eval_ms) = missing.pop_front()
        {
            if let Some(outage) = self.evaluate(eval_ms, Rules::Recording).await?.outage {
                return Ok(Some(outage));
            }
        }
        self.to_backfill.extend(missing);
        Ok(None)
    }

    /// Continues the backfill until the next iteration is due. It starts from an empty state, so it writes no stale markers.
    async fn continue_backfill(&mut self) {
        let next_ms = self.group.group.schedule().next(clock::now_ms());
        while clock::now_ms() < next_ms
            && let Some(eval_ms) = self.to_backfill.pop_front()
        {
            let (state, memory) = (&mut GroupState::default(), &mut GroupMemory::new(&self.evaluator.memory));
            let mut evaluation = GroupEvaluation::new(eval_ms, Rules::Recording, Instant::now());
            // Recording rules give no alerts, so it does not pause.
            evaluation.run(Context { state, memory, ..self.context() }, Instant::now()).await;
            if evaluation.outage.is_some() {
                self.to_backfill.push_front(eval_ms);
                break;
            }
        }
    }

    async fn commit_and_send(&mut self, mut changes: Changes) -> Result<(), NotOwner> {
        let (eval_ms, mut sender) = (self.iteration_ms, Arc::clone(&self.sender).lock_owned().await);
        let is_old = self.written_ms.is_none_or(|written_ms| eval_ms - written_ms >= WRITE_INTERVAL_MS);
        let needs_commit = changes.must_commit || self.has_uncommitted_changes || is_old || !changes.alerts.is_empty();
        if !needs_commit {
            sender.postpone_resend(&self.stored.state);
            return Ok(());
        }
        sender.prolong(&mut changes.alerts, eval_ms);
        self.has_uncommitted_changes = true;
        let confirmed = match self.commit().await {
            Ok(()) => {
                (self.has_uncommitted_changes, self.written_ms, sender.is_state_stored) = (false, Some(eval_ms), true);
                Ok(())
            }
            // The store is full. The owner sends the alerts anyway: a duplicate is better than a missed one.
            Err(StoreError::Refused(error)) => {
                tracing::error!(group = self.group.id.name, error, "failed to store the state of a rule group; its alerts are sent anyway");
                sender.is_state_stored = false;
                confirm_owner(&self.evaluator, &self.group.id, &mut self.epoch, &self.unanswered).await
            }
            Err(error) => Err(error),
        };
        let is_sent = match confirmed {
            // The first iteration may predate this task. Its alerts are stamped later, to supersede any that a former owner still sends.
            Ok(()) => sender.send(changes.alerts, eval_ms.max(self.began_ms)).await,
            Err(StoreError::Conflict(_)) => return Err(NotOwner),
            Err(error) => {
                tracing::warn!(
                    group = self.group.id.name,
                    %error,
                    "failed to commit the state of a rule group; its alerts are not sent yet"
                );
                false
            }
        };
        if !is_sent {
            self.stored.forget_sent();
        }
        sender.postpone_resend(&self.stored.state);
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), StoreError> {
        let evaluator = Arc::clone(&self.evaluator);
        let _permit = evaluator.commits.acquire().await;
        let stored = std::mem::take(&mut self.stored);
        let work = spawn_blocking(move || (stored.encode(), stored)).await;
        // The state is lost with the thread that panicked. The task restarts from the store.
        let (value, stored) = work.map_err(|error| StoreError::Conflict(error.to_string()))?;
        self.stored = stored;
        let value = value.map_err(|error| StoreError::Refused(error.to_string()))?;
        self.commit_value(&value).await.inspect(|()| self.has_committed_other_rules = false)
    }

    async fn commit_value(&mut self, value: &[u8]) -> Result<(), StoreError> {
        loop {
            let meta = self.evaluator.node.meta();
            check_owner(&self.evaluator, &meta, &self.group.id)?;
            let conditions = vec![Members::epoch(&meta).condition(), self.epoch.condition()];
            match self.evaluator.states.write(conditions, KvChange::Put { key: self.epoch.key().to_owned(), value: value.to_vec() }).await {
                Ok(version) => {
                    self.epoch.set_version(version);
                    self.unanswered.clear();
                    return Ok(());
                }
                // The group may still be this node's: the list has changed for other groups, or a commit of this node was applied late. A
                // restart from the store would lose this evaluation's alerts.
                Err(StoreError::Conflict(_)) => confirm_owner(&self.evaluator, &self.group.id, &mut self.epoch, &self.unanswered).await?,
                Err(error) => {
                    self.unanswered.extend(matches!(error, StoreError::Unavailable(_)).then(|| ownership::hash(value)));
                    return Err(error);
                }
            }
        }
    }
}

/// Checks the conditions of a commit by a linearizable read.
pub async fn confirm_owner(evaluator: &Evaluator, id: &RuleGroupId, epoch: &mut Epoch, unanswered: &[u64]) -> Result<(), StoreError> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_begin_together_and_none_before_its_iteration() {
        assert_eq!([10_001, 10_999, 11_000].map(|eval_ms| aligned_start_ms(eval_ms, 60_000)), [11_000; 3]);
        assert_eq!(aligned_start_ms(10_001, 15_000), 10_500);
        assert_eq!(aligned_start_ms(10_001, 1_000), 10_050);
        assert_eq!(aligned_start_ms(10_001, 10), 10_001);
    }
}
