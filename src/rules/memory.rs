//! Accounts a group's memory against `rules.memory_bytes`, and limits the time of one evaluation.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use alerting::rules::{Rule, RuleKind};
use promql::value::Value;

use crate::fairness::{FairBudget, Lease, Share};

/// On a busy node, late alerts are better than none.
const TIMEOUT_MIN: Duration = Duration::from_secs(60);
/// What one label or annotation of an alert takes beside its text: it is two strings in a map, and each copy of the alert has its own map.
const PAIR_BYTES: usize = 256;

/// The memory of one group's state.
pub struct GroupMemory {
    share: Arc<Share>,
    /// By rule index.
    rules: HashMap<usize, Lease>,
}

/// The memory and time budget of one evaluation of one rule.
pub struct EvaluationBudget {
    lease: RefCell<Lease>,
    timeout: Duration,
    began: Instant,
}

impl GroupMemory {
    pub fn new(budget: &Arc<FairBudget>) -> GroupMemory {
        GroupMemory { share: budget.share(), rules: HashMap::new() }
    }

    /// Starts the budget of an evaluation. The timeout is at least [`TIMEOUT_MIN`].
    pub fn allow(&self, timeout: Duration) -> EvaluationBudget {
        let timeout = timeout.max(TIMEOUT_MIN);
        EvaluationBudget { lease: RefCell::new(self.share.lease()), timeout, began: Instant::now() }
    }

    /// Replaces a rule's previous reservation with that of its latest evaluation.
    pub fn keep(&mut self, rule: usize, allowance: EvaluationBudget) {
        self.rules.insert(rule, allowance.lease.into_inner());
    }
}

impl EvaluationBudget {
    /// Reserves the maps of the alerts that a rule will make of its query's result. Their texts are reserved as they are expanded.
    pub fn reserve_alerts(&self, rule: &Rule, result: &Value) -> Result<(), String> {
        let RuleKind::Alert { annotations, .. } = &rule.definition.kind else { return Ok(()) };
        let of_rule = rule.definition.labels.len() + annotations.len();
        let pairs: usize = match result {
            Value::Vector(samples) => samples.iter().map(|sample| sample.labels.len() + of_rule).sum(),
            _ => of_rule,
        };
        self.reserve(pairs.saturating_mul(PAIR_BYTES))
    }

    /// See [`alerting::rules::Iteration::reserve`]. It is called after every template, so it also enforces the timeout.
    pub fn reserve(&self, bytes: usize) -> Result<(), String> {
        if self.began.elapsed() > self.timeout {
            return Err(format!("labels and annotations took longer than {:?}; simplify their templates", self.timeout));
        }
        let grown = self.lease.borrow_mut().grow(bytes);
        grown.map_err(|refusal| format!("{refusal}; let the rules of this group give fewer series, or raise the setting"))
    }
}
