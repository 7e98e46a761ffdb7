//! The evaluation of one rule: its query, the update of its alerts, and the write of its samples.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use alerting::rules::{Group, GroupState, Iteration, OutgoingAlert, Rule, RuleKind, RuleState, Step, template_samples, vector};
use model::heap::ReadMemory;
use model::labels::LabelSet;
use promql::ast::Expr;
use promql::engine::StatsDetail;
use promql::value::{Sample, Value};
use raft::Node;
use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore};
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::catalog::{Catalog, RuleGroup};
use super::memory::{EvaluationBudget, GroupMemory, RulesMemory};
use super::metrics::RuleMetrics;
use super::running_step::{
    INLINE_BYTES_MAX, INLINE_SAMPLES_MAX, RunningStep, added_bytes, alert_bytes, copied_bytes, hold_what_fits, size_in_samples,
};
use super::samples::{SampleWriter, bucket_bytes, staged_bytes};
use super::slots::{Flows, GroupUsage, Slots};
use super::{ConfiguredLabels, SendAlerts};
use crate::config::Consistency;
use crate::coordination::store::BatchWriter;
use crate::fairness::{Client, Lease, VirtualTimeQueue};
use crate::ingest::origin::{Origin, Origins, Protocol};
use crate::ingest::write_report::WriteFailure;
use crate::query::admission::Admission;
use crate::query::failure::QueryFailure;
use crate::query::replicas::Replicas;
use crate::query::runner::{Query, Runner, Times};
use crate::system::blocking::WaitingThread;

/// The interval and the time limit of retries while shards elect leaders.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_TIMEOUT: Duration = Duration::from_secs(8);
/// The query timeout is the group's interval, but at least this.
const QUERY_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// A barrier that ended longer ago is not reused, because its replicas may have moved.
const BARRIER_AGE_MAX: Duration = Duration::from_secs(1);
const TOO_MANY_SLOW: &str = "timed out in the queue: the templates of too many rules are slow; simplify them";

pub fn query_timeout(group: &Group) -> Duration {
    QUERY_TIMEOUT_MIN.max(Duration::from_millis(group.interval_ms.unsigned_abs()))
}

/// The resources that all evaluations of a node share.
pub struct Evaluator {
    pub node: Arc<Node>,
    pub catalog: Arc<Catalog>,
    pub queries: Arc<Runner>,
    pub samples: SampleWriter,
    /// See [`GroupUsage::write`].
    pub write_slots: VirtualTimeQueue,
    /// Limits the states of all groups.
    pub memory: RulesMemory,
    pub barrier: SharedBarrier,
    pub states: BatchWriter,
    /// Limits how many states are encoded and committed at once.
    pub commits: Semaphore,
    /// Limits concurrent rule queries, separately from users' queries.
    pub query_slots: Slots,
    /// As many as `query_slots`. A cancelled query keeps this one until its thread has stopped.
    pub admission: Admission,
    pub template_slots: Slots,
    /// See [`RunningStep::compile`].
    pub compilations: Semaphore,
    pub configured_labels: ConfiguredLabels,
    /// External labels from Tern's settings. They override the configured ones.
    pub own_labels: LabelSet,
    /// Without a trailing slash.
    pub external_url: String,
    pub metrics: RuleMetrics,
    pub send_alerts: SendAlerts,
}

/// Why a rule has no result.
pub enum EvalError {
    /// An error of the rule. It is reported, and the iteration counts as evaluated.
    Rule(String),
    /// A shard has no quorum. The iteration must be evaluated again.
    Unavailable(String),
}

impl EvalError {
    pub fn text(self) -> String {
        match self {
            EvalError::Rule(text) | EvalError::Unavailable(text) => text,
        }
    }
}

/// What evaluating a rule gave, beside its new state.
pub struct RuleOutcome {
    /// False if its query failed because the cluster was unavailable.
    pub is_available: bool,
    /// Whether an alert's state has changed.
    pub has_transition: bool,
    /// Whether an alert's state or value has changed, or the rule's health.
    pub has_changes: bool,
    pub samples: Vec<Sample>,
    /// To be kept until the samples are written.
    pub buckets: Option<Lease>,
    pub alerts: Vec<OutgoingAlert>,
}

impl Evaluator {
    /// The alerts to resend although the rules were not evaluated, so that they do not expire.
    pub fn alerts_to_resend(&self, group: &RuleGroup, state: &mut GroupState, eval_ms: i64) -> Vec<OutgoingAlert> {
        let external_labels = self.external_labels();
        let iteration = self.iteration(group, &external_labels, eval_ms, false);
        group.group.rules.iter().zip(&mut state.rules).flat_map(|(rule, state)| rule.alerts_to_resend(state, &iteration)).collect()
    }

    /// Evaluates the rule at `index`, and updates its part of `state`. Its query sees all writes acknowledged before `since`.
    pub async fn evaluate_rule(
        self: &Arc<Self>,
        group: &Arc<RuleGroup>,
        index: usize,
        (state, memory): (&mut GroupState, &mut GroupMemory),
        (eval_ms, since, is_settling): (i64, Instant, bool),
        usage: &mut GroupUsage,
    ) -> RuleOutcome {
        // Cannot fail: the index comes from this list.
        let rule = &group.group.rules[index];
        let timeout = query_timeout(&group.group);
        let time_ms = eval_ms - group.group.query_offset_ms;
        let result = Box::pin(self.query(RuleQuery::of(rule), (time_ms, since), timeout, &mut usage.queries)).await;
        let is_available = !matches!(result, Err(EvalError::Unavailable(_)));
        // Only a vector is measured and charged, so nothing else may be kept while the step waits.
        let result = result.map_err(EvalError::text).and_then(vector);
        let (found, mut buckets) = (result.as_ref().map_or(0, Vec::len), None);
        let result = result.and_then(|samples| {
            let recorded = samples.iter().filter(|_| !rule.definition.is_alert());
            buckets = self.memory.hold_buckets(recorded.map(bucket_bytes).sum())?;
            Ok(Value::Vector(samples))
        });
        let before = state.take_rule(index);
        let (had_error, values) = (before.error.is_some(), shown_values(&before));
        let allowance = Arc::new(Mutex::new(memory.allow(index, timeout.min(self.queries.timeout()))));
        let mut step = self.step((group, index), before, result, (eval_ms, is_settling, usage), &allowance).await;
        match step.has_failed {
            true => memory.restore(index, &mut *allowance.lock().await),
            false => memory.keep(index, &mut *allowance.lock().await, step.state_bytes),
        }
        if let Some(error) = step.state.error.as_ref().filter(|_| !had_error && is_available) {
            tracing::warn!(group = group.id.name, rule = &*rule.definition.name, %error, "a rule has begun to fail");
        }
        if let Some(error) =
            step.state.error.as_ref().filter(|_| step.has_failed && found > 0 && matches!(rule.definition.kind, RuleKind::Record))
        {
            self.samples.record_discarded(&rule.definition.name, found, error);
        }
        memory.keep_error(index, &mut step.state.error);
        let has_changes = step.transition || step.state.error.is_some() != had_error || shown_values(&step.state) != values;
        state.put_rule(index, step.state);
        RuleOutcome { is_available, has_transition: step.transition, has_changes, samples: step.samples, buckets, alerts: step.alerts }
    }

    /// Processes a query result. Templates can be slow and run queries, so they get a blocking thread.
    async fn step(
        self: &Arc<Self>,
        (group, index): (&Arc<RuleGroup>, usize),
        state: RuleState,
        result: Result<Value, String>,
        (eval_ms, is_settling, usage): (i64, bool, &mut GroupUsage),
        allowance: &Arc<Mutex<EvaluationBudget>>,
    ) -> Step {
        // Cannot fail: as above.
        let rule = &group.group.rules[index];
        let samples = result.as_ref().map_or(0, size_in_samples);
        let is_small = samples + state.alerts.len() <= INLINE_SAMPLES_MAX
            && result.as_ref().map_or(0, copied_bytes) + samples * added_bytes(rule) + alert_bytes(&state) <= INLINE_BYTES_MAX;
        if is_small && !rule.asks_for_targets(&state) && (samples == 0 || !has_in_templates(rule, "{{")) {
            let (allowance, external_labels) = (allowance.lock().await, self.external_labels());
            let iteration = self.iteration(group, &external_labels, eval_ms, is_settling);
            return rule.step(state, result, &Iteration { reserve: Some(&|bytes| allowance.reserve(bytes)), ..iteration });
        }
        let (state, queries) = (Arc::new(state), &usage.queries);
        let lock = || Arc::clone(allowance).lock_owned();
        let prepare = async || (lock().await, WaitingThread::acquire().await);
        let attempt = |result, left_out, prepared| {
            self.step_on_thread((group, index), &state, (result, left_out), (eval_ms, is_settling, queries.resume()), prepared)
        };
        if result.is_err() || !rule.definition.is_alert() {
            // No template runs. The result of a recording rule becomes its series at once, and counts as those.
            return attempt(result, None, (lock().await, WaitingThread::NEVER_WAITS)).await;
        }
        let (key, timeout) = (xxh3_64_with_seed(group.id.path().as_bytes(), index as u64), allowance.lock().await.timeout);
        let step = async {
            let (value, _held, left_out) = hold_what_fits(&*allowance.lock().await, result?)?;
            let step = self
                .template_slots
                .run((key, &mut usage.templates), timeout, prepare, |prepared, _| attempt(Ok(value.clone()), left_out.clone(), prepared))
                .await;
            step.ok_or_else(|| TOO_MANY_SLOW.to_owned())
        };
        match step.await {
            Ok(step) => step,
            Err(error) => attempt(Err(error), None, (lock().await, WaitingThread::NEVER_WAITS)).await,
        }
    }

    /// Dropping the future cancels the step. Its thread keeps the `allowance` locked until it has ended.
    async fn step_on_thread(
        self: &Arc<Self>,
        (group, index): (&Arc<RuleGroup>, usize),
        state: &Arc<RuleState>,
        (result, left_out): (Result<Value, String>, Option<String>),
        (eval_ms, is_settling, queries): (i64, bool, Flows),
        (mut allowance, thread): (OwnedMutexGuard<EvaluationBudget>, WaitingThread),
    ) -> Step {
        let (evaluator, group, before, canceled) = (Arc::clone(self), Arc::clone(group), Arc::clone(state), CancellationToken::new());
        let _cancels_when_dropped = canceled.clone().drop_guard();
        let work = thread.run(move || {
            // The wait in queues does not count.
            allowance.roll_back();
            let (running, queries) = (RunningStep::new(&allowance, &evaluator.compilations, canceled.clone()), RefCell::new(queries));
            let query = |text: &str| template_samples(evaluator.template_query(&running, &mut queries.borrow_mut(), text, eval_ms)?);
            let external_labels = evaluator.external_labels();
            let iteration = Iteration {
                series_left_out: left_out.as_deref(),
                query: Some(&query),
                has_no_time_for_queries: Some(&|| running.has_no_time_for_queries(query_timeout(&group.group))),
                checkpoint: Some(&|more| running.checkpoint(more)),
                reserve: Some(&|bytes| running.reserve(bytes)),
                ..evaluator.iteration(&group, &external_labels, eval_ms, is_settling)
            };
            let step = group.group.rules[index].step(RuleState::clone(&before), result, &iteration);
            if canceled.is_cancelled() {
                allowance.roll_back();
            }
            step
        });
        work.await.unwrap_or_else(|error| {
            let (error, evaluated_ms) = (Some(format!("a fault of this node: {error}")), Some(eval_ms));
            Step { state: RuleState { error, evaluated_ms, ..RuleState::clone(state) }, has_failed: true, ..Step::default() }
        })
    }

    /// The external labels as templates see them.
    fn external_labels(&self) -> LabelSet {
        let mut labels = (self.configured_labels)();
        labels.extend(self.own_labels.clone());
        labels
    }

    fn iteration<'s>(&'s self, group: &RuleGroup, external_labels: &'s LabelSet, eval_ms: i64, is_settling: bool) -> Iteration<'s> {
        let alert_labels = &self.own_labels;
        Iteration { is_settling, alert_labels, ..Iteration::of(&group.group, eval_ms, external_labels, &self.external_url) }
    }

    /// Recomputes which series the recording rules wrote in the last evaluated iteration, because the stored state omits them. If that
    /// fails, series that have disappeared get no stale markers and end after the lookback delta. Returns false if the cluster is
    /// unavailable.
    pub async fn restore_series(&self, group: &Group, state: &mut GroupState, memory: &mut GroupMemory) -> bool {
        let Some(done_ms) = state.done_ms else { return true };
        let (query_ms, since, mut flows) = (done_ms - group.query_offset_ms, Instant::now(), Flows::default());
        let external_labels = self.external_labels();
        for (index, (rule, state)) in group.rules.iter().zip(&mut state.rules).enumerate() {
            if !rule.has_forgotten_series(state, done_ms) {
                continue;
            }
            let result = self.query(RuleQuery::of(rule), (query_ms, since), QUERY_TIMEOUT_MIN, &mut flows).await;
            if matches!(result, Err(EvalError::Unavailable(_))) {
                // The remaining rules would time out too.
                return false;
            }
            let result = result.map_err(EvalError::text);
            let mut allowance = memory.allow(index, QUERY_TIMEOUT_MIN);
            let reserve = |bytes| allowance.reserve(bytes);
            let iteration = Iteration { reserve: Some(&reserve), ..Iteration::of(group, done_ms, &external_labels, &self.external_url) };
            if result.as_ref().map_or(0, |value| copied_bytes(value) + size_in_samples(value) * added_bytes(rule)) <= INLINE_BYTES_MAX {
                rule.restore_series(state, result, &iteration);
            } else {
                tokio::task::block_in_place(|| rule.restore_series(state, result, &iteration));
            }
            memory.keep(index, &mut allowance, state.series.is_none().then_some(0));
        }
        true
    }

    fn template_query(&self, running: &RunningStep<'_>, flows: &mut Flows, text: &str, time_ms: i64) -> Result<Value, String> {
        let parse = || self.queries.parse(text).map_err(|failure| failure.to_string());
        let may_compile = (text.contains('~') || text.contains("label_replace")) && !self.queries.has_parsed(text);
        let expression = if may_compile { running.compile(parse)? } else { parse()? };
        let query = RuleQuery { text, expression: &expression, count_first_value: false };
        let answer = self.query(query, (time_ms, Instant::now()), QUERY_TIMEOUT_MIN, flows);
        running.query(async { answer.await.map_err(EvalError::text) })
    }

    /// Runs an instant query that sees all writes acknowledged before `since`.
    async fn query(
        &self,
        RuleQuery { text, expression, count_first_value }: RuleQuery<'_>,
        (time_ms, mut since): (i64, Instant),
        timeout: Duration,
        flows: &mut Flows,
    ) -> Result<Value, EvalError> {
        let (give_up, timeout) = (Instant::now() + RETRY_TIMEOUT, timeout.min(self.queries.timeout()));
        let give_up_for_memory = Instant::now() + RETRY_INTERVAL;
        loop {
            let query = |deadline: Instant| Query {
                text: text.to_owned(),
                expression: Arc::clone(expression),
                conditions: Vec::new(),
                times: Times::At(time_ms),
                consistency: Consistency::Strong,
                timeout: Some(deadline.saturating_duration_since(Instant::now())),
                lookback_ms: None,
                count_first_value,
                stats: StatsDetail::Totals,
                no_cache: true,
                client: None,
            };
            match self.ask(text, query, since, timeout, flows).await {
                Ok(value) => return Ok(value),
                // Unlike a lost quorum, this may last for one rule, and says nothing about the others. Other nodes send only the text.
                Err(QueryFailure::Unavailable(text)) if text.contains(ReadMemory::REFUSAL) => {
                    (Instant::now() < give_up_for_memory).then_some(()).ok_or(EvalError::Rule(text))?;
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Err(QueryFailure::Unavailable(_)) if Instant::now() < give_up => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    // Do not reuse the barrier that has failed.
                    since = Instant::now();
                }
                Err(failure @ QueryFailure::Unavailable(_)) => return Err(EvalError::Unavailable(failure.to_string())),
                Err(failure) => return Err(EvalError::Rule(failure.to_string())),
            }
        }
    }

    async fn ask(
        &self,
        text: &str,
        query: impl Fn(Instant) -> Query,
        since: Instant,
        timeout: Duration,
        flows: &mut Flows,
    ) -> Result<Value, QueryFailure> {
        // Before the slot, so that no slot is held during an election.
        let pass = || self.barrier.pass(&self.queries, since, Instant::now() + timeout);
        let (replicas, passed) = (pass().await?, Instant::now());
        let key = xxh3_64(text.as_bytes());
        let prepare = async || -> Result<_, QueryFailure> {
            let (admitted, is_recent) = (self.admission.enter(&Client::Node).await?, passed.elapsed() < BARRIER_AGE_MAX);
            // Slow rules have their own queue on other nodes too, so that quick ones do not wait for them there.
            let admitted = if self.query_slots.is_slow(key) { admitted.in_queue("slow rules") } else { admitted };
            Ok((admitted, if is_recent { replicas.clone() } else { pass().await? }))
        };
        let run = async |prepared: Result<_, QueryFailure>, deadline: tokio::time::Instant| {
            let (admitted, replicas) = prepared?;
            Ok(self.queries.run_over(query(deadline.into_std()), admitted, replicas).await?.output.value)
        };
        let answer = self.query_slots.run((key, flows), timeout, prepare, run).await;
        answer.unwrap_or_else(|| Err(QueryFailure::Timeout("query timed out in query queue".to_owned())))
    }

    /// Writes samples, so that the next query sees them. If `rule` is given, rejected samples are recorded under its name.
    pub async fn write(&self, samples: Vec<Sample>, rule: Option<&str>, usage: &mut GroupUsage) -> Result<(), EvalError> {
        if samples.is_empty() {
            return Ok(());
        }
        let (bytes, samples) = (samples.iter().map(staged_bytes).sum(), Arc::new(samples));
        let origin = rule.map(|name| Arc::new(Origin::new(Protocol::Rule, Client::Node, format!("rule {name}"))));
        let give_up = Instant::now() + RETRY_TIMEOUT;
        loop {
            let (samples, origins) = (Arc::clone(&samples), origin.as_ref().map_or_else(Origins::of_rules, Origins::from));
            let written = match !usage.writes_alone() && origin.is_none() {
                true => usage.write(&self.write_slots, bytes, self.samples.write(samples)).await,
                false => usage.write(&self.write_slots, bytes, self.samples.write_alone(samples, origins)).await,
            };
            match written {
                Ok(None) => return Ok(()),
                Ok(Some(refused)) => return Err(EvalError::Rule(refused)),
                Err(WriteFailure::Unavailable(_)) if Instant::now() < give_up => tokio::time::sleep(RETRY_INTERVAL).await,
                Err(failure @ WriteFailure::Unavailable(_)) => return Err(EvalError::Unavailable(failure.to_string())),
                Err(failure) => return Err(EvalError::Rule(failure.to_string())),
            }
        }
    }

    /// Writes the stale markers of a group. Returns false if the cluster is unavailable; rejected markers are only logged.
    pub async fn write_stale_markers(&self, group: &str, markers: Vec<Sample>, usage: &mut GroupUsage) -> bool {
        let written = self.write(markers, None, usage).await;
        if let Err(EvalError::Rule(error)) = &written {
            tracing::warn!(group, %error, "failed to write stale markers");
        }
        !matches!(written, Err(EvalError::Unavailable(_)))
    }
}

/// One read barrier for all rules that are due together: it asks every peer about every shard, which costs more than a cheap rule. One that
/// started after an iteration was due covers all writes acknowledged before that iteration.
#[derive(Default)]
pub struct SharedBarrier {
    /// Locked while a barrier is in progress. Later callers wait, and reuse it if they can.
    newest: Mutex<Option<BarrierResult>>,
}

/// A failure is shared like a success.
struct BarrierResult {
    began: Instant,
    ended: Instant,
    replicas: Result<Replicas, QueryFailure>,
}

impl SharedBarrier {
    /// Returns replicas that have all writes acknowledged before `since`.
    async fn pass(&self, queries: &Runner, since: Instant, deadline: Instant) -> Result<Replicas, QueryFailure> {
        let mut newest = self.newest.lock().await;
        if let Some(passed) = newest.as_ref().filter(|passed| passed.began >= since && passed.ended.elapsed() < BARRIER_AGE_MAX) {
            return passed.replicas.clone();
        }
        let began = Instant::now();
        let replicas = queries.read_barrier(Consistency::Strong, deadline).await.map(|(replicas, _)| replicas);
        *newest = Some(BarrierResult { began, ended: Instant::now(), replicas: replicas.clone() });
        replicas
    }
}

/// The bit patterns of the values of pending and firing alerts.
fn shown_values(state: &RuleState) -> Vec<u64> {
    state.alerts.iter().filter(|alert| alert.is_active()).map(|alert| alert.value.to_bits()).collect()
}

/// Whether a label or annotation of an alerting rule holds this text.
pub fn has_in_templates(rule: &Rule, part: &str) -> bool {
    let definition = &rule.definition;
    let annotations = match &definition.kind {
        RuleKind::Alert { annotations, .. } => annotations,
        RuleKind::Record => return false,
    };
    definition.labels.values().chain(annotations.values()).any(|text| text.contains(part))
}

/// The query of a rule or of a template.
struct RuleQuery<'a> {
    text: &'a str,
    expression: &'a Arc<Expr>,
    count_first_value: bool,
}

impl RuleQuery<'_> {
    fn of(rule: &Rule) -> RuleQuery<'_> {
        RuleQuery { text: &rule.definition.expr, expression: &rule.expr, count_first_value: rule.definition.count_first_value }
    }
}
