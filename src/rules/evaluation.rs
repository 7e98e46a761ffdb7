//! One evaluation of one group: the query of each rule, what becomes of its alerts, and its samples, one rule after the other.

use std::sync::Arc;
use std::time::{Duration, Instant};

use alerting::rules::{Group, GroupState, OutgoingAlert, Rule, RuleKind, RuleState, Slot, Step, Texts, template_samples};
use promql::ast::{Expr, VectorSelector};
use promql::engine::StatsDetail;
use promql::labels::METRIC_NAME;
use promql::value::{Sample, Value};
use raft::Node;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::catalog::RuleGroup;
use super::memory::{Allowance, GroupMemory};
use super::metrics::{GroupMetrics, RuleMetrics};
use super::samples::SampleWriter;
use super::shared_barrier::SharedBarrier;
use super::{ConfiguredLabels, Tell};
use crate::config::Consistency;
use crate::coordination::store::BatchWriter;
use crate::fairness::{Client, FairBudget};
use crate::ingest::origin::{Origin, Protocol};
use crate::ingest::write_report::WriteFailure;
use crate::query::admission::Admission;
use crate::query::failure::QueryFailure;
use crate::query::runner::{Query, Runner, Times};
use crate::system::blocking::spawn_blocking;

/// Groups under way for each query that may run: most of the time they wait for disks and other nodes.
pub const GROUPS_A_QUERY: usize = 16;
/// While shards elect leaders, a rule tries again this often, for as long as follows.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_TIMEOUT: Duration = Duration::from_secs(8);
/// A query may take as long as its group's interval, and this long in any case.
const QUERY_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// Results up to so many samples are worked off where they came; more could hold up the thread's other tasks.
const SAMPLES_IN_PLACE: usize = 200;
/// Samples of a group's rules are written when they are so many, also before a later rule needs them.
const UNWRITTEN_MAX: usize = 50_000;

/// What evaluations work with; one a node.
pub struct Evaluator {
    pub node: Arc<Node>,
    pub queries: Arc<Runner>,
    pub samples: SampleWriter,
    /// For groups under way.
    pub places: Semaphore,
    /// For the states of all groups.
    pub memory: Arc<FairBudget>,
    pub barrier: SharedBarrier,
    pub states: BatchWriter,
    /// For the queries among them; those of users have places of their own.
    pub admission: Admission,
    pub configured_labels: ConfiguredLabels,
    /// The external labels of Tern's own settings; they win.
    pub own_labels: Texts,
    /// Without a slash at its end.
    pub external_url: String,
    pub metrics: Arc<RuleMetrics>,
    pub tell: Tell,
}

/// Why a rule has no result.
enum Fault {
    /// Its own fault: it is shown, and the next slot begins anew.
    Rule(String),
    /// No majority of a shard answers. The slot is not done.
    Unavailable(String),
}

impl Fault {
    fn text(self) -> String {
        match self {
            Fault::Rule(text) | Fault::Unavailable(text) => text,
        }
    }
}

/// What an evaluation of a group gave.
#[derive(Default)]
pub struct Outcome {
    /// Whether the slot is done: nothing failed only because the cluster could not answer.
    pub is_complete: bool,
    /// Whether the state should reach the log at once: an alert changed, or what is shown of it, or a rule began to fail.
    pub has_news: bool,
    /// For the alert manager, once the state is in the log.
    pub alerts: Vec<OutgoingAlert>,
    pub samples: usize,
    /// How long each rule took.
    pub rule_seconds: Vec<f64>,
}

/// Which rules of a slot are evaluated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rules {
    All,
    /// For slots that are made up for.
    Recording,
}

impl Evaluator {
    /// Evaluates a slot. `state` goes from rule to rule, so that after a fault of the cluster the slot can be done again. The queries see all
    /// that was acknowledged before `since`, which moves on when something is written.
    pub async fn evaluate(
        self: &Arc<Self>,
        group: &Arc<RuleGroup>,
        (state, memory): (&mut GroupState, &mut GroupMemory),
        (slot_ms, rules, since): (i64, Rules, &mut Instant),
        metrics: &GroupMetrics,
    ) -> Outcome {
        let mut outcome = Outcome { is_complete: true, ..Outcome::default() };
        let mut unwritten = Unwritten::default();
        for (index, rule) in group.group.rules.iter().enumerate() {
            if rules == Rules::Recording && rule.definition.is_alert() {
                continue;
            }
            if (unwritten.is_full() || unwritten.may_be_read_by(rule))
                && !self.write_rules(&mut unwritten, state, &mut outcome, since).await
            {
                return outcome;
            }
            let start = Instant::now();
            let is_available = self.evaluate_rule(group, index, (state, memory), (slot_ms, *since), (&mut outcome, &mut unwritten)).await;
            let took = start.elapsed();
            outcome.rule_seconds.push(took.as_secs_f64());
            self.metrics.evaluation.observe(took);
            metrics.evaluations.add(1);
            metrics.failures.add(u64::from(state.rules.get(index).is_some_and(|rule| rule.error.is_some())));
            if !is_available {
                // The others would fail alike, each after its time.
                outcome.is_complete = false;
                return outcome;
            }
        }
        if !self.write_rules(&mut unwritten, state, &mut outcome, since).await {
            return outcome;
        }
        let ended = state.finish_slot(&group.group, slot_ms, rules == Rules::All);
        if let Err(error) = self.end_series(ended).await {
            tracing::warn!(group = group.id.name, error, "end the series of rules that are gone");
        }
        outcome
    }

    /// What the alert manager is to be told when the cluster cannot answer: firing alerts go on.
    pub fn remind(&self, group: &RuleGroup, state: &mut GroupState, slot_ms: i64) -> Vec<OutgoingAlert> {
        let external_labels = self.external_labels();
        let slot = self.slot(group, &external_labels, slot_ms, false);
        group.group.rules.iter().zip(&mut state.rules).flat_map(|(rule, state)| rule.remind(state, &slot)).collect()
    }

    /// False when the cluster cannot answer.
    async fn evaluate_rule(
        self: &Arc<Self>,
        group: &Arc<RuleGroup>,
        index: usize,
        (state, memory): (&mut GroupState, &mut GroupMemory),
        (slot_ms, since): (i64, Instant),
        (outcome, unwritten): (&mut Outcome, &mut Unwritten),
    ) -> bool {
        // Cannot fail: the index comes from this list.
        let rule = &group.group.rules[index];
        let timeout = QUERY_TIMEOUT_MIN.max(Duration::from_millis(group.group.interval_ms.unsigned_abs()));
        let time_ms = slot_ms - group.group.query_offset_ms;
        let result = self.query(Asked::of(rule), (time_ms, since), timeout).await;
        let is_available = !matches!(result, Err(Fault::Unavailable(_)));
        let result = result.map_err(Fault::text);
        let is_settling = state.is_settling(slot_ms);
        let before = state.take_rule(index);
        let (had_error, values) = (before.error.is_some(), shown_values(&before));
        let (mut step, allowance) = self.step((group, index), before, result, (slot_ms, is_settling), memory.allow(timeout)).await;
        if let Some(allowance) = allowance.filter(|_| !step.has_failed) {
            memory.keep(index, allowance);
        }
        outcome.samples += step.samples.len();
        unwritten.add(index, rule, std::mem::take(&mut step.samples));
        outcome.has_news |= step.transition || step.state.error.is_some() != had_error || shown_values(&step.state) != values;
        outcome.alerts.append(&mut step.alerts);
        state.put_rule(index, step.state);
        is_available
    }

    /// Writes what rules gave, in one request. False when the cluster does not take it; the slot is not done then.
    async fn write_rules(&self, unwritten: &mut Unwritten, state: &mut GroupState, outcome: &mut Outcome, since: &mut Instant) -> bool {
        let Unwritten { rules, .. } = std::mem::take(unwritten);
        if rules.is_empty() {
            return true;
        }
        let all = rules.iter().flat_map(|(.., samples)| samples).cloned().collect();
        let written = self.write(all, None).await;
        *since = Instant::now();
        let Err(fault) = written else { return true };
        outcome.has_news = true;
        // One by one it is known whose samples they are. Writing the others again is harmless.
        for (index, name, samples) in rules {
            let error = match &fault {
                Fault::Unavailable(error) => Some(error.clone()),
                Fault::Rule(_) => self.write(samples, Some(&name)).await.err().map(Fault::text),
            };
            if let Some(rule) = state.rules.get_mut(index).filter(|_| error.is_some()) {
                rule.error = error;
            }
        }
        outcome.is_complete = matches!(fault, Fault::Rule(_));
        outcome.is_complete
    }

    /// Works off the result, and hands the allowance back. Templates may take long and ask queries of their own, so they get a thread.
    async fn step(
        self: &Arc<Self>,
        (group, index): (&Arc<RuleGroup>, usize),
        state: RuleState,
        result: Result<Value, String>,
        (slot_ms, is_settling): (i64, bool),
        allowance: Allowance,
    ) -> (Step, Option<Allowance>) {
        // Cannot fail: as above.
        let rule = &group.group.rules[index];
        let samples = match &result {
            Ok(Value::Vector(samples)) => samples.len(),
            Ok(_) => 1,
            Err(_) => 0,
        };
        let is_small = samples + state.alerts.len() <= SAMPLES_IN_PLACE;
        let external_labels = self.external_labels();
        if is_small && !rule.asks_for_targets(&state) && (samples == 0 || !has_in_templates(rule, "{{")) {
            let reserve = |bytes| allowance.reserve(bytes);
            let step =
                rule.step(state, result, &Slot { reserve: Some(&reserve), ..self.slot(group, &external_labels, slot_ms, is_settling) });
            return (step, Some(allowance));
        }
        let kept = state.clone();
        let (evaluator, group) = (Arc::clone(self), Arc::clone(group));
        let work = spawn_blocking(move || {
            let query = |text: &str| {
                allowance.reserve(0)?;
                let answer = Handle::current().block_on(evaluator.query_text(text, slot_ms));
                answer.and_then(template_samples)
            };
            let reserve = |bytes| allowance.reserve(bytes);
            let slot =
                Slot { query: Some(&query), reserve: Some(&reserve), ..evaluator.slot(&group, &external_labels, slot_ms, is_settling) };
            let step = group.group.rules[index].step(state, result, &slot);
            (step, Some(allowance))
        });
        work.await.unwrap_or_else(|error| {
            let error = Some(format!("a fault of this node: {error}"));
            (Step { state: RuleState { error, evaluated_ms: Some(slot_ms), ..kept }, has_failed: true, ..Step::default() }, None)
        })
    }

    /// The external labels as templates see them.
    fn external_labels(&self) -> Texts {
        let mut labels = (self.configured_labels)();
        labels.extend(self.own_labels.clone());
        labels
    }

    fn slot<'s>(&'s self, group: &RuleGroup, external_labels: &'s Texts, slot_ms: i64, is_settling: bool) -> Slot<'s> {
        let alert_labels = &self.own_labels;
        Slot { is_settling, alert_labels, ..Slot::of(&group.group, slot_ms, external_labels, &self.external_url) }
    }

    /// Learns which series recording rules have written at the newest slot that was done, since the log does not hold them. Where the
    /// cluster does not answer they stay unknown, and those that are gone end by themselves after the lookback.
    pub async fn recall_series(&self, group: &Group, state: &mut GroupState, memory: &mut GroupMemory) {
        let Some(done_ms) = state.done_ms else { return };
        let (query_ms, since) = (done_ms - group.query_offset_ms, Instant::now());
        let external_labels = self.external_labels();
        for (index, (rule, state)) in group.rules.iter().zip(&mut state.rules).enumerate() {
            if !rule.has_forgotten_series(state) {
                continue;
            }
            let result = self.query(Asked::of(rule), (query_ms, since), QUERY_TIMEOUT_MIN).await;
            let result = result.map_err(Fault::text);
            let allowance = memory.allow(QUERY_TIMEOUT_MIN);
            let reserve = |bytes| allowance.reserve(bytes);
            rule.recall_series(
                state,
                result,
                &Slot { reserve: Some(&reserve), ..Slot::of(group, done_ms, &external_labels, &self.external_url) },
            );
            if state.series.is_some() {
                memory.keep(index, allowance);
            }
        }
    }

    async fn query_text(&self, text: &str, time_ms: i64) -> Result<Value, String> {
        let expression = self.queries.parse(text).map_err(|failure| failure.to_string())?;
        let answer = self
            .query(Asked { text, expression: &expression, count_first_value: false }, (time_ms, Instant::now()), QUERY_TIMEOUT_MIN)
            .await;
        answer.map_err(Fault::text)
    }

    /// The value at a time, over all that was acknowledged before `since`.
    async fn query(
        &self,
        Asked { text, expression, count_first_value }: Asked<'_>,
        (time_ms, mut since): (i64, Instant),
        timeout: Duration,
    ) -> Result<Value, Fault> {
        let give_up = Instant::now() + RETRY_TIMEOUT;
        loop {
            let query = Query {
                text: text.to_owned(),
                expression: Arc::clone(expression),
                conditions: Vec::new(),
                times: Times::At(time_ms),
                consistency: Consistency::Strong,
                timeout: Some(timeout),
                lookback_ms: None,
                count_first_value,
                stats: StatsDetail::Totals,
                no_cache: true,
                client: None,
            };
            match self.ask(query, since).await {
                Ok(value) => return Ok(value),
                Err(QueryFailure::Unavailable(_)) if Instant::now() < give_up => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    // What was shared has failed.
                    since = Instant::now();
                }
                Err(failure @ QueryFailure::Unavailable(_)) => return Err(Fault::Unavailable(failure.to_string())),
                Err(failure) => return Err(Fault::Rule(failure.to_string())),
            }
        }
    }

    async fn ask(&self, query: Query, since: Instant) -> Result<Value, QueryFailure> {
        let admitted = self.admission.enter(&Client::Node).await?;
        let replicas = self.barrier.pass(&self.queries, since, admitted.deadline_within(query.timeout)).await?;
        Ok(self.queries.run_over(query, admitted, replicas).await?.output.value)
    }

    /// Writes samples of rules; they are there for the next query. With the name of their rule, what is refused is recorded.
    async fn write(&self, samples: Vec<Sample>, rule: Option<&str>) -> Result<(), Fault> {
        if samples.is_empty() {
            return Ok(());
        }
        let samples = Arc::new(samples);
        let origin = rule.map(|name| Arc::new(Origin::new(Protocol::Rule, Client::Node, format!("rule {name}"))));
        let give_up = Instant::now() + RETRY_TIMEOUT;
        loop {
            let written = match &origin {
                Some(origin) => self.samples.write_alone(Arc::clone(&samples), origin.into()).await,
                None => self.samples.write(Arc::clone(&samples)).await,
            };
            match written {
                Ok(None) => return Ok(()),
                Ok(Some(refused)) => return Err(Fault::Rule(refused)),
                Err(WriteFailure::Unavailable(_)) if Instant::now() < give_up => tokio::time::sleep(RETRY_INTERVAL).await,
                Err(failure @ WriteFailure::Unavailable(_)) => return Err(Fault::Unavailable(failure.to_string())),
                Err(failure) => return Err(Fault::Rule(failure.to_string())),
            }
        }
    }

    /// Ends series at a time.
    pub async fn end_series(&self, samples: Vec<Sample>) -> Result<(), String> {
        self.write(samples, None).await.map_err(Fault::text)
    }
}

/// The query of a rule or of a template.
struct Asked<'a> {
    text: &'a str,
    expression: &'a Arc<Expr>,
    count_first_value: bool,
}

impl Asked<'_> {
    fn of(rule: &Rule) -> Asked<'_> {
        Asked { text: &rule.definition.expr, expression: &rule.expr, count_first_value: rule.definition.count_first_value }
    }
}

/// Samples of rules that no query has asked for yet: most rules of a group do not read each other, and one write is cheaper than many.
#[derive(Default)]
struct Unwritten {
    /// With the positions and names of their rules.
    rules: Vec<(usize, String, Vec<Sample>)>,
    names: Vec<String>,
}

impl Unwritten {
    fn add(&mut self, index: usize, rule: &Rule, samples: Vec<Sample>) {
        if samples.is_empty() {
            return;
        }
        self.rules.push((index, rule.definition.name.clone(), samples));
        match rule.definition.is_alert() {
            true => self.names.extend(["ALERTS".to_owned(), "ALERTS_FOR_STATE".to_owned()]),
            false => self.names.push(rule.definition.name.clone()),
        }
    }

    fn is_full(&self) -> bool {
        self.rules.iter().map(|(.., samples)| samples.len()).sum::<usize>() >= UNWRITTEN_MAX
    }

    fn may_be_read_by(&self, rule: &Rule) -> bool {
        let selects = |selector: &&VectorSelector, name: &str| {
            selector.matchers.iter().filter(|matcher| &*matcher.name == METRIC_NAME).all(|matcher| matcher.matches(name))
        };
        let selectors = rule.expr.selectors();
        !self.names.is_empty()
            && (has_in_templates(rule, "query") || selectors.iter().any(|selector| self.names.iter().any(|name| selects(selector, name))))
    }
}

/// The values of pending and firing alerts, bit by bit.
fn shown_values(state: &RuleState) -> Vec<u64> {
    state.alerts.iter().filter(|alert| alert.is_active()).map(|alert| alert.value.to_bits()).collect()
}

/// Whether a label or annotation of an alerting rule holds this text.
fn has_in_templates(rule: &Rule, part: &str) -> bool {
    let definition = &rule.definition;
    let annotations = match &definition.kind {
        RuleKind::Alert { annotations, .. } => annotations,
        RuleKind::Record => return false,
    };
    definition.labels.values().chain(annotations.values()).any(|text| text.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alerting::rules::RuleDefinition;
    use promql::labels::Labels;
    use promql::parser::ParserOptions;
    use promql::sample::SampleValue;

    fn rule(name: &str, expr: &str) -> Rule {
        let definition = RuleDefinition {
            name: name.to_owned(),
            expr: expr.to_owned(),
            count_first_value: false,
            labels: Texts::new(),
            kind: RuleKind::Record,
        };
        Rule::new(definition, ParserOptions::default()).expect("a rule")
    }

    #[test]
    fn samples_are_written_before_a_rule_that_may_read_them() {
        let mut unwritten = Unwritten::default();
        assert!(!unwritten.may_be_read_by(&rule("b", "a")));
        unwritten.add(0, &rule("a", "x"), vec![Sample { labels: Labels::empty(), time_ms: 0, value: SampleValue::Float(1.0) }]);
        for reader in ["a", "sum(rate(a[5m]))", "{__name__=~\"a|b\"}", "{job=\"x\"}", "c or (d + a offset 5m)"] {
            assert!(unwritten.may_be_read_by(&rule("r", reader)), "{reader}");
        }
        for other in ["b", "1", "{__name__!=\"a\",job=\"x\"}", "rate(ab[5m])"] {
            assert!(!unwritten.may_be_read_by(&rule("r", other)), "{other}");
        }
    }
}
