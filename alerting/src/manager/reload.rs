//! Matches alerts against the routes and inhibition rules of a new configuration before it is applied. That can take minutes, so it is done
//! in parts, and the previous configuration stays in force meanwhile.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use model::labels::LabelSet;

use super::config::Config;
use super::config::route::InhibitRule;
use super::documents::AlertRecord;
use super::inhibition::{Role, roles};
use super::matcher::TooMuchWork;
use super::routing::RoutingTree;

/// Results that took fewer steps are not worth their memory. They are computed again when the configuration is applied.
const KEPT_STEPS_MIN: u64 = 500;
/// So are those beyond this memory limit.
const KEPT_BYTES_MAX: usize = 64 << 20;

/// The routes and inhibition roles of one alert, and the steps that it took to find them.
pub(super) struct Matches {
    pub routes: Result<Vec<usize>, TooMuchWork>,
    pub roles: Result<Vec<Role>, TooMuchWork>,
    pub steps: u64,
}

impl Matches {
    pub fn find(tree: &RoutingTree, rules: &[InhibitRule], labels: &LabelSet) -> Matches {
        let mut steps = 0;
        Matches { routes: tree.try_route_indices(labels, &mut steps), roles: roles(rules, labels, &mut steps), steps }
    }

    fn bytes(&self) -> usize {
        let (routes, roles) = (self.routes.as_ref().map_or(0, Vec::capacity), self.roles.as_ref().map_or(0, Vec::capacity));
        2 * size_of::<Matches>() + routes * size_of::<usize>() + roles * size_of::<Role>()
    }
}

/// A configuration that is not applied yet.
pub(super) struct PendingReload {
    tree: RoutingTree,
    inhibit_rules: Vec<InhibitRule>,
    /// The fingerprint at which the pass over all alerts continues. New alerts are matched on arrival, so one pass is enough.
    next: Option<u64>,
    matches: HashMap<u64, Matches>,
    bytes: usize,
}

impl PendingReload {
    pub fn new(config: &Config) -> PendingReload {
        let (tree, inhibit_rules) = (RoutingTree::new(config), config.inhibit_rules.clone());
        PendingReload { tree, inhibit_rules, next: Some(0), matches: HashMap::new(), bytes: 0 }
    }

    pub fn is_ready(&self) -> bool {
        self.next.is_none()
    }

    /// Continues the pass for about `steps_max` steps, and returns how many it took.
    pub fn match_part(&mut self, alerts: &BTreeMap<u64, Arc<AlertRecord>>, steps_max: u64) -> u64 {
        let mut steps = 0;
        for (fingerprint, record) in self.next.take().into_iter().flat_map(|next| alerts.range(next..)) {
            if steps >= steps_max {
                self.next = Some(*fingerprint);
                break;
            }
            steps += self.add(*fingerprint, &record.alert.labels);
        }
        steps
    }

    /// Matches one alert, and returns the steps that it took.
    pub fn add(&mut self, fingerprint: u64, labels: &LabelSet) -> u64 {
        if self.matches.contains_key(&fingerprint) {
            return 0;
        }
        let matches = Matches::find(&self.tree, &self.inhibit_rules, labels);
        let steps = matches.steps;
        if steps >= KEPT_STEPS_MIN && self.bytes + matches.bytes() <= KEPT_BYTES_MAX {
            self.bytes += matches.bytes();
            self.matches.insert(fingerprint, matches);
        }
        steps
    }

    /// Another alert can get the same fingerprint later.
    pub fn remove(&mut self, fingerprint: u64) {
        self.bytes -= self.matches.remove(&fingerprint).as_ref().map_or(0, Matches::bytes);
    }

    /// The results by fingerprint, for a `tree` that may have more direct receivers.
    pub fn finish(mut self, tree: &RoutingTree, alerts: &BTreeMap<u64, Arc<AlertRecord>>) -> HashMap<u64, Matches> {
        for (fingerprint, matches) in &mut self.matches {
            if let Some(index) = alerts.get(fingerprint).and_then(|record| tree.direct_route(&record.alert.labels)) {
                matches.routes = Ok(vec![index]);
            }
        }
        self.matches
    }
}
