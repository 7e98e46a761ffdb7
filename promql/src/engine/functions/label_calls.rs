//! `label_replace` and `label_join`: functions of labels that do not look at samples.

use std::sync::Arc;

use go_regex::AnchoredRegex;
use model::labels::METRIC_NAME;

use super::super::budget::{Budget, Charge};
use super::super::column::Column;
use super::super::error::QueryError;
use super::super::plan::Text;

/// Limit on a new label, which errors and annotations may quote. It is as long as a query can be.
const LABEL_BYTES_MAX: usize = 1 << 20;

/// The arguments of `label_replace`.
pub struct LabelReplacement {
    pub target: Arc<str>,
    pub replacement: Arc<str>,
    pub source: Arc<str>,
    pub pattern: AnchoredRegex,
}

impl LabelReplacement {
    /// `pattern` must match the whole value of `source`; `replacement` may name its groups.
    pub fn new(target: &Text, replacement: &Text, source: &Text, pattern: &Text, budget: &Budget) -> Result<LabelReplacement, QueryError> {
        let (name, pattern) = (&target.value, &pattern.value);
        let regex = budget.compile(pattern, || AnchoredRegex::new(pattern).inspect(AnchoredRegex::prepare_slow_search).ok())?;
        let regex = regex.ok_or_else(|| QueryError::execution(format!("invalid regular expression in label_replace(): {pattern}")))?;
        // A search for many groups takes megabytes, and may free them before they are measured.
        budget.keep_free(regex.memory_bytes())?;
        budget.check()?;
        if !target.is_label_name() {
            return Err(QueryError::execution(format!("invalid destination label name in label_replace(): {name}")));
        }
        let (replacement, source) = (replacement.value.clone(), source.value.clone());
        Ok(LabelReplacement { target: name.clone(), replacement, source, pattern: regex })
    }

    /// The new label is charged before it is made.
    pub fn apply(&self, column: &mut Column, charge: &mut Charge, budget: &Budget) -> Result<(), QueryError> {
        let (source, reserve) = (column.labels.get(&self.source), |bytes| reserve(charge, self.target.len() + bytes));
        if let Some(value) = self.pattern.replace_interruptibly(source, &self.replacement, || budget.check_time(), reserve)? {
            set(column, &self.target, value);
        }
        Ok(())
    }
}

/// The arguments of `label_join`.
pub struct LabelJoin {
    pub target: Arc<str>,
    pub separator: Arc<str>,
    pub sources: Vec<Arc<str>>,
}

impl LabelJoin {
    pub fn new(target: &Text, separator: &Text, sources: &[&Text]) -> Result<LabelJoin, QueryError> {
        if let Some(source) = sources.iter().find(|source| !source.is_label_name()) {
            return Err(QueryError::execution(format!("invalid source label name in label_join(): {}", source.value)));
        }
        if !target.is_label_name() {
            return Err(QueryError::execution(format!("invalid destination label name in label_join(): {}", target.value)));
        }
        let sources = sources.iter().map(|source| source.value.clone()).collect();
        Ok(LabelJoin { target: target.value.clone(), separator: separator.value.clone(), sources })
    }

    /// The new label is charged before it is made.
    pub fn apply(&self, column: &mut Column, charge: &mut Charge) -> Result<(), QueryError> {
        let values: Vec<&str> = self.sources.iter().map(|source| column.labels.get(source)).collect();
        let separators = self.separator.len() * values.len().saturating_sub(1);
        reserve(charge, self.target.len() + separators + values.iter().map(|value| value.len()).sum::<usize>())?;
        let value = values.join(&self.separator);
        set(column, &self.target, value);
        Ok(())
    }
}

fn reserve(charge: &mut Charge, bytes: usize) -> Result<(), QueryError> {
    charge.add_bytes(bytes)?;
    if bytes > LABEL_BYTES_MAX {
        Err(QueryError::execution(format!("a label of {bytes} bytes needs too much memory; shorten it")))
    } else {
        Ok(())
    }
}

fn set(column: &mut Column, target: &Arc<str>, value: String) {
    column.labels = column.labels.with(target.clone(), value);
    if &**target == METRIC_NAME {
        // The name was just set, so an earlier function's delayed removal must not drop it.
        column.drop_name = false;
    }
}
