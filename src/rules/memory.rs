//! Accounts a group's memory against `rules.memory_bytes`, and limits the time of one evaluation.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::fairness::{FairBudget, Lease, Share};

/// On a busy node, late alerts are better than none.
const TIMEOUT_MIN: Duration = Duration::from_secs(60);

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
    /// See [`alerting::rules::Iteration::reserve`]. It is called after every template, so it also enforces the timeout.
    pub fn reserve(&self, bytes: usize) -> Result<(), String> {
        if self.began.elapsed() > self.timeout {
            return Err(format!("labels and annotations took longer than {:?}; simplify their templates", self.timeout));
        }
        let grown = self.lease.borrow_mut().grow(bytes);
        grown.map_err(|refusal| format!("{refusal}; let the rules of this group give fewer series, or raise the setting"))
    }
}
