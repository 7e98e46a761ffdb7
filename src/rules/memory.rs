//! Accounts a group's memory against `rules.memory_bytes`, and limits the time of one evaluation.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use alerting::rules::{Alert, GroupState};
use model::labels::{Label, Labels};

use crate::fairness::{BudgetExceeded, FairBudget, Lease, Share};

/// The minimum evaluation timeout: on a busy node, late alerts are better than none.
const TIMEOUT_MIN: Duration = Duration::from_secs(60);
/// Errors up to this size are not charged: the parsed rule is larger, and rules have their own limit.
const SHORT_ERROR_BYTES: usize = 256;
/// How many longer errors a group keeps untruncated. The limit leaves memory for alerts.
const LONG_ERRORS_MAX: usize = 16;
/// In place of a rule index, for [`GroupState::ended_series`].
const ENDED_SERIES: usize = usize::MAX;
/// The memory of a loaded alert, and the overhead of each label or annotation. An evaluation charges more for both, so a state that fitted
/// on its previous owner fits on a new one with as much free memory.
const ALERT_BYTES: usize = 512;
const PAIR_BYTES: usize = 128;
/// An evaluation charges up to about this many times as much.
const EVALUATION_FACTOR: usize = 4;

/// The memory of all groups of a node.
pub struct RulesMemory {
    pub budget: Arc<FairBudget>,
    /// As much again, only for rules whose stored alerts leave too little of `budget` to evaluate them. A storm fills that on all nodes, and
    /// the groups of one that then fails would not be evaluated.
    failover: Arc<FairBudget>,
    /// See [`Self::hold_buckets`].
    buckets: Arc<Share>,
}

impl RulesMemory {
    pub fn new(bytes_max: usize) -> RulesMemory {
        let budget = || FairBudget::sharing_reserve(bytes_max, "rules.memory_bytes");
        RulesMemory { budget: budget(), failover: budget(), buckets: FairBudget::new(usize::MAX, "memory_limit").share() }
    }

    /// For the histograms of a result, until they are written. A group's own lease is checked only when it grows, and the node may
    /// have filled up since. Near `memory_limit` the results of all rules count together, and the largest are refused.
    pub fn hold_buckets(&self, bytes: usize) -> Result<Option<Lease>, String> {
        let mut lease = (bytes > 0).then(|| self.buckets.part().lease());
        let grown = lease.as_mut().map_or(Ok(()), |lease| lease.grow(bytes));
        grown.map(|()| lease).map_err(|refusal| format!("{refusal}; record fewer or smaller histograms"))
    }
}

/// The memory of one group's state.
pub struct GroupMemory {
    share: Arc<Share>,
    /// By rule index. One of [`RulesMemory::failover`] is used until the rule has no alerts.
    rules: HashMap<usize, Lease>,
    /// By rule index too.
    errors: HashMap<usize, Lease>,
}

/// A stored state does not fit.
#[derive(Debug, thiserror::Error)]
#[error("lacks memory for the stored alerts of this group, and does not evaluate it until they fit: {refusal}")]
pub struct StateTooLarge {
    refusal: BudgetExceeded,
    sizes: Vec<(usize, usize)>,
}

impl StateTooLarge {
    /// Whether it still does not fit. This is much cheaper than to decode it again.
    pub fn persists(&self, all: &RulesMemory) -> bool {
        GroupMemory::of_sizes(all, &self.sizes).is_err()
    }
}

/// The memory and time budget of one evaluation of one rule.
pub struct EvaluationBudget {
    share: Arc<Share>,
    /// It begins as that of the rule's previous state: a rule that fitted once must fit again.
    lease: RefCell<Lease>,
    previous_bytes: usize,
    reserved_bytes: Cell<usize>,
    pub timeout: Duration,
    began: Instant,
}

impl GroupMemory {
    pub fn new(all: &RulesMemory) -> GroupMemory {
        GroupMemory { share: all.budget.share(), rules: HashMap::new(), errors: HashMap::new() }
    }

    /// Charges a state that was read from the store. Each rule's part is held until its next successful evaluation.
    pub fn of_state(all: &RulesMemory, state: &mut GroupState) -> Result<GroupMemory, StateTooLarge> {
        let sizes = state_sizes(state);
        let mut memory = GroupMemory::of_sizes(all, &sizes).map_err(|refusal| StateTooLarge { refusal, sizes })?;
        for (index, rule) in state.rules.iter_mut().enumerate() {
            memory.keep_error(index, &mut rule.error);
        }
        Ok(memory)
    }

    fn of_sizes(all: &RulesMemory, sizes: &[(usize, usize)]) -> Result<GroupMemory, BudgetExceeded> {
        let (mut memory, failover) = (GroupMemory::new(all), all.failover.share());
        for &(rule, bytes) in sizes {
            let lease = |share: &Arc<Share>, room: usize| {
                let mut lease = share.lease();
                lease.grow(room).and_then(|()| lease.resize(bytes)).map(|()| lease)
            };
            let preferred = lease(&memory.share, EVALUATION_FACTOR * bytes).or_else(|_| lease(&failover, bytes));
            memory.rules.insert(rule, preferred.or_else(|_| lease(&memory.share, bytes))?);
        }
        Ok(memory)
    }

    /// Charges a rule's latest error, or truncates it.
    pub fn keep_error(&mut self, rule: usize, error: &mut Option<String>) {
        self.errors.remove(&rule);
        let Some(text) = error.as_mut().filter(|text| text.len() > SHORT_ERROR_BYTES) else { return };
        let mut lease = self.share.lease();
        if self.errors.len() < LONG_ERRORS_MAX && lease.grow(text.len()).is_ok() {
            self.errors.insert(rule, lease);
        } else {
            *text = text[..text.floor_char_boundary(SHORT_ERROR_BYTES)].to_owned();
        }
    }

    /// Charges [`GroupState::ended_series`], which grows while writes fail.
    pub fn keep_ended_series(&mut self, ended: &[Labels]) -> Result<(), BudgetExceeded> {
        let mut lease = self.rules.remove(&ENDED_SERIES).unwrap_or_else(|| self.share.lease());
        lease.resize(ended.iter().map(series_bytes).sum())?;
        self.rules.extend((lease.bytes() > 0).then_some((ENDED_SERIES, lease)));
        Ok(())
    }

    /// Starts the budget of an evaluation; end it with [`Self::keep`] or [`Self::restore`]. The timeout is at least [`TIMEOUT_MIN`].
    pub fn allow(&mut self, rule: usize, timeout: Duration) -> EvaluationBudget {
        let lease = self.rules.remove(&rule).unwrap_or_else(|| self.share.lease());
        EvaluationBudget {
            share: Arc::clone(lease.share()),
            previous_bytes: lease.bytes(),
            lease: RefCell::new(lease),
            reserved_bytes: Cell::new(0),
            timeout: timeout.max(TIMEOUT_MIN),
            began: Instant::now(),
        }
    }

    /// Keeps the memory of the rule's new state; see [`alerting::rules::Step::state_bytes`].
    pub fn keep(&mut self, rule: usize, allowance: &mut EvaluationBudget, state_bytes: Option<usize>) {
        let mut lease = allowance.lease.replace(self.share.lease());
        // It can only fail to grow, and the state exists anyway.
        _ = lease.resize(state_bytes.unwrap_or(allowance.reserved_bytes.get()));
        self.rules.extend((lease.bytes() > 0).then_some((rule, lease)));
    }

    /// Keeps the memory of the rule's previous state, after an evaluation has failed.
    pub fn restore(&mut self, rule: usize, allowance: &mut EvaluationBudget) {
        let bytes = allowance.previous_bytes;
        self.keep(rule, allowance, Some(bytes));
    }
}

impl EvaluationBudget {
    /// See [`alerting::rules::Iteration::reserve`]. It is called after every template, so it also enforces the timeout.
    pub fn reserve(&self, bytes: usize) -> Result<(), String> {
        if self.began.elapsed() > self.timeout {
            return Err(format!("labels and annotations took longer than {:?}; simplify their templates", self.timeout));
        }
        let (mut lease, all) = (self.lease.borrow_mut(), self.reserved_bytes.get() + bytes);
        if all > lease.bytes() {
            lease.resize(all).map_err(out_of_memory)?;
        }
        self.reserved_bytes.set(all);
        Ok(())
    }

    /// Frees what a cancelled attempt has reserved, and starts the timeout again.
    pub fn roll_back(&mut self) {
        self.began = Instant::now();
        self.reserved_bytes.set(0);
        // It can only fail to grow.
        _ = self.lease.get_mut().resize(self.previous_bytes);
    }

    /// How much of a query's result the previous state has paid for: most of its copies are made only at the end of an evaluation.
    pub fn result_bytes_paid(&self) -> usize {
        self.previous_bytes / 2
    }

    /// An empty lease of the group's share, for memory that the new state does not keep.
    pub fn lease(&self) -> Lease {
        self.share.lease()
    }
}

/// The error of a rule whose series do not fit.
pub fn out_of_memory(refusal: BudgetExceeded) -> String {
    format!("{refusal}; let the rules of this group give fewer series, or raise the setting")
}

/// The bytes of alerts and series, by rule index.
pub fn state_sizes(state: &GroupState) -> Vec<(usize, usize)> {
    let rules = state
        .rules
        .iter()
        .map(|rule| rule.alerts.iter().map(alert_bytes).sum::<usize>() + rule.series.iter().flatten().map(series_bytes).sum::<usize>());
    let ended: usize = state.ended_series.iter().map(series_bytes).sum();
    rules.enumerate().chain([(ENDED_SERIES, ended)]).filter(|(_, bytes)| *bytes > 0).collect()
}

/// The memory of a loaded alert.
pub fn alert_bytes(alert: &Alert) -> usize {
    let labels = alert.labels.iter().map(|label| label.name.len() + label.value.len());
    let annotations = alert.annotations.iter().map(|(name, text)| name.len() + text.len());
    ALERT_BYTES + labels.chain(annotations).map(|bytes| PAIR_BYTES + bytes).sum::<usize>()
}

/// As a recording rule is charged.
fn series_bytes(series: &Labels) -> usize {
    series.iter().map(|label| size_of::<Label>().max(label.name.len() + label.value.len())).sum()
}

#[cfg(test)]
mod tests {
    use alerting::rules::{Group, GroupDefaults, Iteration, ReadOptions, RuleState, read_group};
    use model::histogram::FloatHistogram;
    use model::labels::LabelSet;
    use model::sample::SampleValue;
    use promql::value::{Sample, Value};

    use super::*;

    /// The state of a rule after one evaluation, and what that was charged.
    fn evaluated(rule: &str, value: SampleValue) -> (GroupState, usize) {
        let definition = read_group(&format!("{{name: g, rules: [{rule}]}}"), &ReadOptions::default()).expect("valid");
        let group = Group::new("file", &definition, &GroupDefaults::default()).expect("a group");
        let (all, no_labels) = (RulesMemory::new(1 << 20), LabelSet::new());
        let allowance = GroupMemory::new(&all).allow(0, TIMEOUT_MIN);
        let reserve = |bytes| allowance.reserve(bytes);
        let iteration = Iteration { reserve: Some(&reserve), ..Iteration::of(&group, 0, &no_labels, "") };
        let result = Value::Vector(vec![Sample { labels: Labels::empty(), time_ms: 0, value }]);
        let step = group.rules[0].step(RuleState::default(), Ok(result), &iteration);
        (GroupState { rules: vec![step.state], ..GroupState::default() }, all.budget.used())
    }

    #[test]
    fn recorded_buckets_are_charged() {
        let histogram = FloatHistogram { positive_buckets: vec![1.0; 1000], ..FloatHistogram::default() };
        assert!(evaluated("{record: r, expr: h}", SampleValue::Histogram(Arc::new(histogram))).1 > 8000);
    }

    #[test]
    fn a_loaded_state_is_charged_no_more_than_its_evaluation_and_waits_for_room() {
        let rule = format!("{{alert: A, expr: up, annotations: {{a: {}}}}}", "x".repeat(1000));
        let (mut state, charged) = evaluated(&rule, SampleValue::Float(1.0));
        let all = RulesMemory::new(3000);
        let held = [(); 2].map(|()| GroupMemory::of_state(&all, &mut state).expect("fits"));
        assert!([&all.budget, &all.failover].iter().all(|budget| (1000..=charged).contains(&budget.used())));
        let refused = GroupMemory::of_state(&all, &mut state).err().expect("no room for three");
        assert!(refused.persists(&all));
        drop(held);
        assert!(!refused.persists(&all));
    }

    #[test]
    fn a_rule_that_was_taken_over_has_room_for_new_alerts_until_it_has_none() {
        let (all, (mut state, _)) = (RulesMemory::new(1 << 20), evaluated("{alert: A, expr: up}", SampleValue::Float(1.0)));
        let _storm = Vec::from_iter(
            std::iter::repeat_with(|| all.budget.share().lease()).map_while(|mut lease| lease.grow(1000).ok().map(|()| lease)),
        );
        let mut memory = GroupMemory::of_state(&all, &mut state).expect("fits");
        let mut allowance = memory.allow(0, TIMEOUT_MIN);
        assert!(allowance.reserve(100_000).is_ok() && allowance.lease().grow(100_000).is_ok());
        memory.keep(0, &mut allowance, Some(0));
        assert!(memory.allow(0, TIMEOUT_MIN).reserve(100_000).is_err());
    }

    #[test]
    fn series_that_wait_for_stale_markers_are_charged_until_they_are_written_or_do_not_fit() {
        let all = RulesMemory::new(1 << 20);
        let (mut memory, series) = (GroupMemory::new(&all), Labels::from_pairs([("l", &*"x".repeat(999))]));
        let charged = [10, 0, 10, 2000].map(|count| (memory.keep_ended_series(&vec![series.clone(); count]).is_ok(), all.budget.used()));
        assert_eq!(charged, [(true, 10_000), (true, 0), (true, 10_000), (false, 0)]);
    }

    #[test]
    fn long_errors_are_charged_or_truncated() {
        let all = RulesMemory::new(1 << 20);
        let mut memory = GroupMemory::new(&all);
        let mut errors = vec![Some("x".repeat(1000)); LONG_ERRORS_MAX + 1];
        errors.iter_mut().enumerate().for_each(|(rule, error)| memory.keep_error(rule, error));
        assert_eq!(errors[LONG_ERRORS_MAX].as_ref().map(String::len), Some(SHORT_ERROR_BYTES));
        memory.keep_error(0, &mut None);
        assert_eq!(all.budget.used(), 1000 * (LONG_ERRORS_MAX - 1));
    }
}
