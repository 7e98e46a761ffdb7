//! What happens to state when the rules change.

use std::collections::{HashMap, VecDeque};

use model::labels::Labels;
use model::sample::{SampleValue, is_stale};
use promql::value::Sample;

use super::group::Group;
use super::state::{GroupState, RuleState};
use super::step::stale_markers;

impl GroupState {
    /// The state for a group that replaces `old`. Each rule takes over the alerts and series of the old rule with the same name and labels;
    /// duplicates are paired in order. The series of removed rules are marked stale at the next iteration.
    pub fn take_over(mut self, old: &Group, new: &Group) -> GroupState {
        let mut left: Vec<Option<RuleState>> = std::mem::take(&mut self.rules).into_iter().map(Some).collect();
        left.resize_with(old.rules.len(), || None);
        let mut indexes: HashMap<_, VecDeque<usize>> = HashMap::new();
        for (index, rule) in old.rules.iter().enumerate() {
            indexes.entry(rule.identity()).or_default().push_back(index);
        }
        let rules = new.rules.iter().map(|rule| {
            let from = indexes.get_mut(&rule.identity()).and_then(VecDeque::pop_front);
            from.and_then(|index| left[index].take()).unwrap_or_default()
        });
        let rules = rules.collect();
        let gone = old.rules.iter().zip(&left).flat_map(|(rule, state)| state.iter().flat_map(|state| rule.series(state)));
        let ended_series = self.ended_series.iter().cloned().chain(gone).collect();
        GroupState { rules, ended_series, ..self }
    }

    /// The state of one rule, to be replaced by what [`Rule::step`](super::Rule::step) returns.
    pub fn take_rule(&mut self, index: usize) -> RuleState {
        self.rules.get_mut(index).map(std::mem::take).unwrap_or_default()
    }

    /// Keeps the new state of a rule.
    pub fn put_rule(&mut self, index: usize, state: RuleState) {
        if self.rules.len() <= index {
            self.rules.resize_with(index + 1, RuleState::default);
        }
        self.rules[index] = state;
    }

    /// Completes an iteration after its last rule: marks it as done, `with_alerts` or for recording rules only, and returns stale markers
    /// for the series of rules removed since the previous iteration. A series that another rule of the group writes gets no marker.
    pub fn finish_iteration(&mut self, group: &Group, eval_ms: i64, with_alerts: bool) -> Vec<Sample> {
        self.done_ms = Some(eval_ms);
        self.evaluated_ms = if with_alerts { self.done_ms } else { self.evaluated_ms };
        let mut ended = std::mem::take(&mut self.ended_series);
        if !ended.is_empty() {
            let alive: std::collections::BTreeSet<Labels> = self.all_series(group).into_iter().collect();
            ended.retain(|series| !alive.contains(series));
        }
        stale_markers(ended, eval_ms - group.query_offset_ms).collect()
    }

    /// Keeps the stale markers among samples that could not be written, for the next [`Self::finish_iteration`].
    pub fn keep_stale_markers<'s>(&mut self, unwritten: impl IntoIterator<Item = &'s Sample>) {
        let markers = unwritten.into_iter().filter(|sample| matches!(sample.value, SampleValue::Float(value) if is_stale(value)));
        self.ended_series.extend(markers.map(|marker| marker.labels.clone()));
    }

    /// All series that the group wrote last. When the whole group is removed, mark them stale two intervals later: by then a renamed group
    /// has written them itself.
    pub fn all_series(&self, group: &Group) -> Vec<Labels> {
        group.rules.iter().zip(&self.rules).flat_map(|(rule, state)| rule.series(state)).collect()
    }
}
