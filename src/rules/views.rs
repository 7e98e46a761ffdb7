//! Groups with their states, for the API. Each version of a state is decoded once and shared by all requests.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use raft::MetaState;
use raft::meta::kv::KvEntry;

use super::catalog::{Catalog, RuleGroup};
use super::keys::{RuleGroupId, STATES};
use super::memory::state_sizes;
use super::state::StoredState;
use crate::fairness::{FairBudget, Lease};
use crate::query::failure::QueryFailure;

/// An unused state is cached for this long.
const UNUSED_MAX: Duration = Duration::from_secs(60);

/// A group with its latest committed state.
pub struct GroupView {
    /// Weak, or each unread response could keep all groups in memory after they were replaced.
    group: Weak<RuleGroup>,
    pub stored: Arc<StoredState>,
    /// Whether there was no memory for its alerts. Then each rule has an error that says so.
    pub lacks_alerts: bool,
    /// A response can outlive the cache's entry.
    _memory: Arc<Lease>,
}

impl GroupView {
    /// Hold one at a time. Errors: `Unavailable` if it was replaced or deleted, along with more groups than the [`Catalog`] keeps.
    pub fn group(&self) -> Result<Arc<RuleGroup>, QueryFailure> {
        self.group
            .upgrade()
            .ok_or_else(|| QueryFailure::Unavailable("many rule groups have changed during this request; try again".to_owned()))
    }
}

/// A cache of decoded states.
pub struct Views {
    decoded: HashMap<RuleGroupId, Decoded>,
    /// Separate from the budget of evaluations, so that API requests take no memory from alerts.
    budget: Arc<FairBudget>,
}

struct Decoded {
    /// The versions of the group and of its state.
    versions: (u64, Option<u64>),
    stored: Arc<StoredState>,
    memory: Arc<Lease>,
    /// The size of the whole state, if there was no memory for it.
    refused_bytes: Option<usize>,
    used: Instant,
}

impl Views {
    pub fn new(bytes_max: usize) -> Views {
        Views { decoded: HashMap::new(), budget: FairBudget::new(bytes_max, "rules.memory_bytes") }
    }

    /// Returns the selected groups, sorted by file and name. Call it on a blocking thread.
    pub fn of(&mut self, catalog: &Catalog, meta: &MetaState, is_wanted: fn(&RuleGroup) -> bool) -> Vec<GroupView> {
        let mut groups = catalog.groups(meta);
        groups.retain(|group| is_wanted(group));
        groups.sort_by(|left, right| (&left.group.file, &left.group.name).cmp(&(&right.group.file, &right.group.name)));
        groups.into_iter().map(|group| self.view(catalog, meta, group)).collect()
    }

    /// Evicts the states that were not requested recently.
    pub fn forget_unused(&mut self) {
        self.decoded.retain(|_, decoded| decoded.used.elapsed() < UNUSED_MAX);
    }

    fn view(&mut self, catalog: &Catalog, meta: &MetaState, group: Arc<RuleGroup>) -> GroupView {
        let entry = meta.kv.get(&format!("{STATES}{}", group.id.path()));
        let versions = (group.version, entry.map(|entry| entry.version));
        let known = self.decoded.remove(&group.id).filter(|known| known.versions == versions);
        let known = known.filter(|known| known.refused_bytes.is_none_or(|bytes| self.budget.share().lease().grow(bytes).is_err()));
        let mut decoded = known.unwrap_or_else(|| self.charged(versions, decode(catalog, &group, entry.map(Arc::as_ref))));
        decoded.used = Instant::now();
        let (stored, memory, lacks_alerts) = (Arc::clone(&decoded.stored), Arc::clone(&decoded.memory), decoded.refused_bytes.is_some());
        self.decoded.insert(group.id.clone(), decoded);
        GroupView { group: Arc::downgrade(&group), stored, lacks_alerts, _memory: memory }
    }

    /// Charges a state, or replaces its alerts with an error.
    fn charged(&self, versions: (u64, Option<u64>), mut stored: StoredState) -> Decoded {
        // They are not shown.
        (stored.definition, stored.state.ended_series) = (String::new(), Vec::new());
        let errors = stored.state.rules.iter().filter_map(|rule| rule.error.as_ref()).map(String::len);
        let bytes: usize = state_sizes(&stored.state).into_iter().map(|(_, bytes)| bytes).chain(errors).sum();
        let mut memory = self.budget.share().lease();
        let refusal = memory.grow(bytes).err();
        if let Some(refusal) = refusal {
            let error = format!("this node cannot show the alerts of this group: {refusal}");
            for rule in &mut stored.state.rules {
                (rule.alerts, rule.error) = (Vec::new(), Some(error.clone()));
            }
        }
        let refused_bytes = refusal.map(|_| bytes);
        Decoded { versions, stored: Arc::new(stored), memory: Arc::new(memory), refused_bytes, used: Instant::now() }
    }
}

fn decode(catalog: &Catalog, group: &RuleGroup, entry: Option<&KvEntry>) -> StoredState {
    let mut stored = entry.and_then(|entry| StoredState::decode(&entry.value).ok()).unwrap_or_default();
    if !stored.definition.is_empty() && stored.definition != group.text {
        // The group has changed since its last evaluation.
        stored.state = match catalog.group_of_state(&group.id, &stored.definition) {
            Ok(before) => std::mem::take(&mut stored.state).take_over(&before, &group.group),
            Err(_) => Default::default(),
        };
        stored.rule_seconds.clear();
    }
    if let Some(error) = stored.error.as_ref().or(group.error.as_ref()) {
        stored.state.rules.resize_with(group.group.rules.len(), Default::default);
        stored.state.rules.iter_mut().for_each(|rule| rule.error = Some(error.clone()));
    }
    stored
}

#[cfg(test)]
mod tests {
    use alerting::rules::RuleState;

    use super::*;

    #[test]
    fn a_state_that_does_not_fit_is_shown_as_an_error() {
        let (views, mut stored) = (Views::new(1500), StoredState::default());
        stored.state.rules.push(RuleState { error: Some("x".repeat(1000)), ..RuleState::default() });
        let [first, second] = [stored.clone(), stored].map(|stored| views.charged((1, None), stored));
        assert_eq!((first.refused_bytes, second.refused_bytes), (None, Some(1000)));
        assert!(second.stored.state.rules[0].error.as_ref().is_some_and(|error| error.contains("rules.memory_bytes")));
    }
}
