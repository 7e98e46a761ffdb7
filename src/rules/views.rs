//! Groups with their states, for the API. Each version of a state is decoded once and shared by all requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft::MetaState;
use raft::meta::kv::KvEntry;

use super::catalog::{Catalog, RuleGroup};
use super::keys::{RuleGroupId, STATES};
use super::state::StoredState;

/// An unused state is cached for this long.
const UNUSED_MAX: Duration = Duration::from_secs(60);

/// A group with its latest committed state.
pub struct GroupView {
    pub group: Arc<RuleGroup>,
    pub stored: Arc<StoredState>,
}

/// A cache of decoded states.
#[derive(Default)]
pub struct Views(HashMap<RuleGroupId, Decoded>);

struct Decoded {
    /// The versions of the group and of its state.
    versions: (u64, Option<u64>),
    stored: Arc<StoredState>,
    used: Instant,
}

impl Views {
    /// Returns the selected groups, sorted by file and name. Call it on a blocking thread.
    pub fn of(&mut self, catalog: &Catalog, meta: &MetaState, is_wanted: fn(&RuleGroup) -> bool) -> Vec<GroupView> {
        let mut groups = catalog.groups(meta);
        groups.retain(|group| is_wanted(group));
        groups.sort_by(|left, right| (&left.group.file, &left.group.name).cmp(&(&right.group.file, &right.group.name)));
        groups.into_iter().map(|group| GroupView { stored: self.state(catalog, meta, &group), group }).collect()
    }

    /// Evicts the states that were not requested recently.
    pub fn forget_unused(&mut self) {
        self.0.retain(|_, decoded| decoded.used.elapsed() < UNUSED_MAX);
    }

    fn state(&mut self, catalog: &Catalog, meta: &MetaState, group: &RuleGroup) -> Arc<StoredState> {
        let entry = meta.kv.get(&format!("{STATES}{}", group.id.path()));
        let versions = (group.version, entry.map(|entry| entry.version));
        let known = self.0.remove(&group.id).filter(|known| known.versions == versions);
        let stored = known.map_or_else(|| Arc::new(decode(catalog, group, entry.map(Arc::as_ref))), |known| known.stored);
        self.0.insert(group.id.clone(), Decoded { versions, stored: Arc::clone(&stored), used: Instant::now() });
        stored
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
