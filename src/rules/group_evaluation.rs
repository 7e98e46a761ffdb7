//! One evaluation of a rule group. Its rules run in order, and their samples are written before a rule that may read them.
//!
//! Alerts do not depend on the rest of their group: the evaluation pauses so that they are sent before the next rule, and alerting rules are
//! evaluated although writes fail. None resolves then.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use alerting::rules::{GroupState, OutgoingAlert, Rule};
use model::labels::METRIC_NAME;
use model::matcher::MatchOp;
use promql::ast::VectorSelector;
use promql::value::Sample;

use super::catalog::RuleGroup;
use super::evaluation::{EvalError, Evaluator, has_in_templates};
use super::memory::GroupMemory;
use super::metrics::GroupMetrics;
use super::samples::{WrittenSeries, staged_bytes};
use super::slots::GroupUsage;
use crate::fairness::Lease;

/// Buffered samples are flushed at this count or size, even if no later rule reads them.
const UNWRITTEN_MAX: usize = 50_000;
const UNWRITTEN_BYTES_MAX: usize = 8 << 20;

/// Which rules of an iteration are evaluated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rules {
    All,
    /// For backfilling missed iterations.
    Recording,
    /// While writes fail. Nothing is written.
    Alerting,
}

/// What was unavailable, so that the iteration must be evaluated again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    Queries,
    Writes,
}

/// What is to be committed and sent.
#[derive(Default)]
pub struct Changes {
    /// Whether to commit the state at once: an alert's state or value has changed, or a rule's health.
    pub must_commit: bool,
    /// To be sent after the state is committed.
    pub alerts: Vec<OutgoingAlert>,
}

/// What the owner of a group lends to its evaluation.
pub struct Context<'a> {
    pub evaluator: &'a Arc<Evaluator>,
    pub group: &'a Arc<RuleGroup>,
    pub metrics: &'a GroupMetrics,
    /// It is updated rule by rule, so an incomplete iteration can be repeated.
    pub state: &'a mut GroupState,
    pub memory: &'a mut GroupMemory,
    pub usage: &'a mut GroupUsage,
    /// Whether writes failed in the previous attempt, or the disk is full. The samples that alerts need may be missing then.
    pub writes_failed: bool,
}

/// An evaluation that is under way, or has ended.
pub struct GroupEvaluation {
    eval_ms: i64,
    rules: Rules,
    /// Queries see all writes acknowledged before this. It advances when the group writes.
    pub since: Instant,
    pub outage: Option<Outage>,
    pub changes: Changes,
    /// The number of samples that the rules gave.
    pub samples: usize,
    /// How long each rule so far took; 0 if it was skipped.
    pub rule_seconds: Vec<f64>,
    unwritten: Unwritten,
    written: WrittenSeries,
}

impl GroupEvaluation {
    pub fn new(eval_ms: i64, rules: Rules, since: Instant) -> GroupEvaluation {
        let outage = (rules == Rules::Alerting).then_some(Outage::Writes);
        let (changes, unwritten, written) = Default::default();
        GroupEvaluation { eval_ms, rules, since, outage, changes, samples: 0, rule_seconds: Vec::new(), unwritten, written }
    }

    /// Evaluates the remaining rules, and returns true. Or it pauses before a rule, and returns false: when an alert has fired or resolved
    /// and `earliest_pause` has passed.
    pub async fn run(&mut self, mut context: Context<'_>, earliest_pause: Instant) -> bool {
        let Context { evaluator, group, metrics, .. } = context;
        if self.rule_seconds.is_empty() {
            context.usage.begin_iteration();
        }
        let mut is_awaited = false;
        for (index, rule) in group.group.rules.iter().enumerate().skip(self.rule_seconds.len()) {
            let pauses = is_awaited && Instant::now() >= earliest_pause;
            if self.includes(rule) && (pauses || self.unwritten.is_full() || self.unwritten.may_be_read_by(rule)) {
                self.write(&mut context).await;
                if self.rules == Rules::Recording && self.outage.is_some() {
                    return true;
                }
                self.written.add(self.unwritten.samples());
                self.unwritten = Unwritten::default();
                if pauses {
                    return false;
                }
            }
            if !self.includes(rule) {
                self.rule_seconds.push(0.0);
                continue;
            }
            let is_settling = context.writes_failed || self.outage.is_some() || context.state.is_settling(self.eval_ms);
            let start = Instant::now();
            let (lent, times) = ((&mut *context.state, &mut *context.memory), (self.eval_ms, self.since, is_settling));
            let mut outcome = evaluator.evaluate_rule(group, index, lent, times, context.usage).await;
            let took = start.elapsed();
            self.rule_seconds.push(took.as_secs_f64());
            evaluator.metrics.evaluation.observe(took);
            metrics.evaluations.add(1);
            metrics.failures.add(u64::from(context.state.rules.get(index).is_some_and(|rule| rule.error.is_some())));
            is_awaited |= outcome.has_transition && !outcome.alerts.is_empty();
            self.changes.must_commit |= outcome.has_changes;
            self.changes.alerts.append(&mut outcome.alerts);
            self.samples += outcome.samples.len();
            self.unwritten.add(index, rule, outcome.samples);
            self.unwritten.buckets.extend(outcome.buckets);
            if !outcome.is_available {
                // The remaining rules would time out too.
                self.outage = Some(Outage::Queries);
                context.state.keep_stale_markers(self.unwritten.samples());
                return true;
            }
        }
        self.write(&mut context).await;
        self.finish(&mut context).await;
        true
    }

    fn includes(&self, rule: &Rule) -> bool {
        self.rules == Rules::All || rule.definition.is_alert() == (self.rules == Rules::Alerting)
    }

    /// Writes the buffered samples in one request. If writes are unavailable, only alerting rules remain to be evaluated.
    async fn write(&mut self, Context { evaluator, state, memory, usage, .. }: &mut Context<'_>) {
        if self.outage.is_some() || self.unwritten.rules.is_empty() {
            return state.keep_stale_markers(self.unwritten.samples());
        }
        evaluator.samples.record_replaced(&self.written, self.unwritten.samples());
        let written = evaluator.write(self.unwritten.samples().cloned().collect(), None, usage).await;
        self.since = Instant::now();
        let Err(fault) = written else { return };
        self.changes.must_commit = true;
        // Separate writes show which rule is at fault. Writing the others again is harmless.
        for (index, name, samples) in &self.unwritten.rules {
            let error = match &fault {
                EvalError::Unavailable(error) => Some(error.clone()),
                EvalError::Rule(_) => evaluator.write(samples.clone(), Some(name), usage).await.err().map(EvalError::text),
            };
            if let Some(rule) = state.rules.get_mut(*index).filter(|_| error.is_some()) {
                rule.error = error;
                memory.keep_error(*index, &mut rule.error);
            }
        }
        if matches!(fault, EvalError::Unavailable(_)) {
            state.keep_stale_markers(self.unwritten.samples());
            self.outage = Some(Outage::Writes);
            self.rules = if self.rules == Rules::All { Rules::Alerting } else { self.rules };
        }
    }

    /// Marks a complete iteration as done, and ends the series of removed rules.
    async fn finish(&mut self, Context { evaluator, group, state, usage, .. }: &mut Context<'_>) {
        (self.unwritten, self.written) = Default::default();
        if self.outage.is_some() {
            return;
        }
        let ended = state.finish_iteration(&group.group, self.eval_ms, self.rules == Rules::All);
        if !evaluator.write_stale_markers(&group.id.name, ended.clone(), usage).await {
            state.keep_stale_markers(&ended);
        }
    }
}

/// Buffered samples. Most rules of a group do not read each other's results, and one write is cheaper than many.
#[derive(Default)]
struct Unwritten {
    /// The index, name and samples of each rule.
    rules: Vec<(usize, String, Vec<Sample>)>,
    names: HashSet<String>,
    buckets: Vec<Lease>,
    count: usize,
    bytes: usize,
}

impl Unwritten {
    fn add(&mut self, index: usize, rule: &Rule, samples: Vec<Sample>) {
        if samples.is_empty() {
            return;
        }
        self.count += samples.len();
        self.bytes += samples.iter().map(staged_bytes).sum::<usize>();
        self.rules.push((index, rule.definition.name.clone(), samples));
        match rule.definition.is_alert() {
            true => self.names.extend(["ALERTS".to_owned(), "ALERTS_FOR_STATE".to_owned()]),
            false => self.names.extend([rule.definition.name.clone()]),
        }
    }

    fn samples(&self) -> impl Iterator<Item = &Sample> {
        self.rules.iter().flat_map(|(.., samples)| samples)
    }

    fn is_full(&self) -> bool {
        self.count >= UNWRITTEN_MAX || self.bytes >= UNWRITTEN_BYTES_MAX
    }

    fn may_be_read_by(&self, rule: &Rule) -> bool {
        let may_select = |selector: &VectorSelector| {
            // Any selector without an exact metric name is assumed to match. At worst, the samples are written earlier than needed.
            let of_name = selector.matchers.iter().find(|matcher| &*matcher.name == METRIC_NAME && matcher.op == MatchOp::Equal);
            of_name.is_none_or(|matcher| self.names.contains(&*matcher.value))
        };
        !self.names.is_empty() && (has_in_templates(rule, "query") || rule.expr.selectors().into_iter().any(may_select))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::histogram::FloatHistogram;
    use model::labels::{LabelSet, Labels};
    use model::sample::SampleValue;

    use super::*;
    use alerting::rules::{RuleDefinition, RuleKind};
    use promql::parser::ParserOptions;

    fn rule(name: &str, expr: &str) -> Rule {
        let definition = RuleDefinition {
            name: name.to_owned(),
            expr: expr.to_owned(),
            count_first_value: false,
            labels: LabelSet::new(),
            kind: RuleKind::Record,
        };
        Rule::new(definition, ParserOptions::default()).expect("a rule")
    }

    #[test]
    fn samples_are_written_before_a_rule_that_may_read_them() {
        let mut unwritten = Unwritten::default();
        assert!(!unwritten.may_be_read_by(&rule("b", "a")));
        unwritten.add(0, &rule("a", "x"), vec![Sample { labels: Labels::empty(), time_ms: 0, value: SampleValue::Float(1.0) }]);
        for reader in
            ["a", "sum(rate(a[5m]))", "{__name__=~\"a|b\"}", "{job=\"x\"}", "{__name__!=\"a\",job=\"x\"}", "c or (d + a offset 5m)"]
        {
            assert!(unwritten.may_be_read_by(&rule("r", reader)), "{reader}");
        }
        for other in ["b", "1", "{__name__=\"b\",job=\"x\"}", "rate(ab[5m])"] {
            assert!(!unwritten.may_be_read_by(&rule("r", other)), "{other}");
        }
    }

    #[test]
    fn few_large_histograms_fill_the_buffer() {
        let histogram = Arc::new(FloatHistogram { positive_buckets: vec![1.0; 2000], ..FloatHistogram::default() });
        let sample = Sample { labels: Labels::empty(), time_ms: 0, value: SampleValue::Histogram(histogram) };
        let mut unwritten = Unwritten::default();
        unwritten.add(0, &rule("a", "x"), vec![sample.clone()]);
        assert!(!unwritten.is_full());
        unwritten.add(1, &rule("b", "x"), vec![sample; 1000]);
        assert!(unwritten.is_full());
    }
}
