//! The routing tree: which receivers an alert reaches, and with which others it is grouped.

use std::collections::{BTreeMap, HashMap};

use model::labels::LabelSet;
use model::matcher::Matcher;

use super::config::Config;
use super::config::route::{GroupBy, Route};
use super::labels::label_set_text;
use super::matcher::{TooMuchWork, Work, all_match_within, matchers_text};

const GROUP_WAIT_MS: i64 = 30_000;
const GROUP_INTERVAL_MS: i64 = 300_000;
const REPEAT_INTERVAL_MS: i64 = 4 * 3_600_000;
/// The most routes that one alert may reach. Each of its changes and flushes visits all of them.
const REACHED_MAX: usize = 1000;

pub use crate::rules::NOTIFY_LABEL;

/// A node of the tree, with its inherited settings.
#[derive(Clone, Debug)]
pub struct Node {
    /// The matchers on the path from the root: `{}/{team="db"}`. Nodes may share it.
    pub key: String,
    /// Counts the nodes before this one with the same key and receiver. The three together identify a node, even across reloads.
    pub ordinal: usize,
    pub receiver: String,
    pub group_by: GroupBy,
    pub group_wait_ms: i64,
    pub group_interval_ms: i64,
    pub repeat_interval_ms: i64,
    pub resolved_at_once: bool,
    pub mute_time_intervals: Vec<String>,
    pub active_time_intervals: Vec<String>,
    /// Route labels: templates that are rendered over the group.
    pub labels: LabelSet,
    matchers: Vec<Matcher>,
    continues: bool,
    children: Vec<usize>,
}

/// All nodes, the root first.
#[derive(Clone, Debug)]
pub struct RoutingTree {
    nodes: Vec<Node>,
    /// Built-in routes by the receiver that [`NOTIFY_LABEL`] names.
    direct: BTreeMap<String, usize>,
}

impl RoutingTree {
    pub fn new(config: &Config) -> Self {
        let root = Node {
            key: String::new(),
            ordinal: 0,
            receiver: config.route.receiver.clone(),
            group_by: GroupBy::Labels(Vec::new()),
            group_wait_ms: GROUP_WAIT_MS,
            group_interval_ms: GROUP_INTERVAL_MS,
            repeat_interval_ms: REPEAT_INTERVAL_MS,
            resolved_at_once: false,
            mute_time_intervals: Vec::new(),
            active_time_intervals: Vec::new(),
            labels: LabelSet::new(),
            matchers: Vec::new(),
            continues: false,
            children: Vec::new(),
        };
        let mut tree = RoutingTree { nodes: Vec::new(), direct: BTreeMap::new() };
        tree.add(&config.route, &root);
        let parent = tree.nodes[0].clone();
        for receiver in &config.receivers {
            let route = Route {
                receiver: receiver.name.clone(),
                matchers: vec![Matcher::equal(NOTIFY_LABEL, receiver.name.as_str())],
                ..Route::default()
            };
            let index = tree.add(&route, &parent);
            tree.direct.insert(receiver.name.clone(), index);
        }
        let mut counts: HashMap<(&str, &str), usize> = HashMap::new();
        for Node { key, receiver, ordinal, .. } in &mut tree.nodes {
            let count = counts.entry((key.as_str(), receiver.as_str())).or_default();
            *ordinal = *count;
            *count += 1;
        }
        tree
    }

    fn add(&mut self, route: &Route, parent: &Node) -> usize {
        let route_key = matchers_text(&route.matchers);
        let key = if self.nodes.is_empty() { route_key } else { format!("{}/{route_key}", parent.key) };
        let receiver = if route.receiver.is_empty() { parent.receiver.clone() } else { route.receiver.clone() };
        let mut labels = parent.labels.clone();
        labels.extend(route.labels.clone());
        let node = Node {
            ordinal: 0,
            key,
            receiver,
            group_by: route.group_by.clone().unwrap_or_else(|| parent.group_by.clone()),
            group_wait_ms: route.group_wait_ms.unwrap_or(parent.group_wait_ms),
            group_interval_ms: route.group_interval_ms.unwrap_or(parent.group_interval_ms),
            repeat_interval_ms: route.repeat_interval_ms.unwrap_or(parent.repeat_interval_ms),
            resolved_at_once: route.resolved_at_once.unwrap_or(parent.resolved_at_once),
            mute_time_intervals: route.mute_time_intervals.clone(),
            active_time_intervals: route.active_time_intervals.clone(),
            labels,
            matchers: route.matchers.clone(),
            continues: route.continues,
            children: Vec::new(),
        };
        let index = self.nodes.len();
        self.nodes.push(node.clone());
        let children = route.routes.iter().map(|child| self.add(child, &node)).collect();
        self.nodes[index].children = children;
        index
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The nodes that an alert reaches, in the order of the tree; at least one. If matching takes too long, that is the root.
    pub fn route(&self, labels: &LabelSet) -> Vec<&Node> {
        let indices = self.try_route_indices(labels, &mut 0).unwrap_or_else(|TooMuchWork| vec![0]);
        indices.into_iter().map(|index| &self.nodes[index]).collect()
    }

    /// The same as indexes into [`RoutingTree::nodes`], or an error. Adds the cost of matching to `steps`.
    pub fn try_route_indices(&self, labels: &LabelSet, steps: &mut u64) -> Result<Vec<usize>, TooMuchWork> {
        if let Some(index) = self.direct_route(labels) {
            return Ok(vec![index]);
        }
        let mut found = Vec::new();
        Work::for_config(steps, |work| self.descend(0, labels, &mut found, work))?;
        Ok(found)
    }

    /// The route of an alert that names its receiver in [`NOTIFY_LABEL`].
    pub(super) fn direct_route(&self, labels: &LabelSet) -> Option<usize> {
        self.direct.get(labels.find(NOTIFY_LABEL)?).copied()
    }

    /// Depth first; the first child that matches ends the search unless it continues. Returns whether the node matches.
    fn descend(&self, index: usize, labels: &LabelSet, found: &mut Vec<usize>, work: &mut Work) -> Result<bool, TooMuchWork> {
        let node = &self.nodes[index];
        work.spend(1)?;
        if !all_match_within(&node.matchers, labels, work)? {
            return Ok(false);
        }
        let before = found.len();
        for child in &node.children {
            if self.descend(*child, labels, found, work)? && !self.nodes[*child].continues {
                break;
            }
        }
        if found.len() == before {
            // For `Node::group_pairs`.
            let names = if let GroupBy::Labels(names) = &node.group_by { names.len() } else { 1 };
            work.spend(names * labels.len())?;
            found.push(index);
        }
        if found.len() > REACHED_MAX { Err(TooMuchWork) } else { Ok(true) }
    }
}

/// The labels of an alert for display.
pub fn shown(labels: &LabelSet) -> LabelSet {
    let mut shown = labels.clone();
    shown.remove(NOTIFY_LABEL);
    shown
}

impl Node {
    /// The labels that an alert shares with its group, in the order of the names. A label that it lacks is not among them.
    pub fn group_pairs<'a>(&'a self, labels: &'a LabelSet) -> impl Iterator<Item = (&'a str, &'a str)> {
        labels.iter().filter(|(name, _)| match &self.group_by {
            GroupBy::All => *name != NOTIFY_LABEL,
            GroupBy::Labels(names) => names.iter().any(|known| known == name),
        })
    }

    /// The group key: `{}/{team="db"}:{alertname="B"}`. Its SHA-256 identifies incidents at PagerDuty and others.
    pub fn group_key(&self, group_labels: &LabelSet) -> String {
        format!("{}:{}", self.key, label_set_text(group_labels))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(text: &str) -> RoutingTree {
        RoutingTree::new(&Config::parse("test", text).unwrap())
    }

    fn labels(pairs: &[(&str, &str)]) -> LabelSet {
        pairs.iter().copied().collect()
    }

    #[test]
    fn children_inherit_and_the_first_match_ends_the_search() {
        let tree = tree(
            "route:
  receiver: a
  group_by: [alertname]
  group_wait: 1s
  labels: {x: root, y: root}
  routes:
  - {matchers: ['team=\"db\"'], receiver: b, labels: {x: child}, routes: [{matchers: ['severity=page'], group_by: []}]}
  - {matchers: ['team=\"db\"'], receiver: c}
receivers: [{name: a}, {name: b}, {name: c}]",
        );
        let found = tree.route(&labels(&[("team", "db"), ("severity", "page"), ("alertname", "B")]));
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].receiver.as_str(), found[0].group_wait_ms, &found[0].group_by), ("b", 1000, &GroupBy::Labels(vec![])));
        assert_eq!(found[0].labels, labels(&[("x", "child"), ("y", "root")]));
        assert_eq!(found[0].group_key(&labels(&[("alertname", "B")])), r#"{}/{team="db"}/{severity="page"}:{alertname="B"}"#);
        assert_eq!(tree.route(&labels(&[]))[0].key, "{}");
    }

    #[test]
    fn equal_siblings_have_names_of_their_own() {
        let tree = tree(
            "route:
  receiver: a
  routes: [{matchers: [x=1], continue: true}, {matchers: [x=1], continue: true}, {matchers: [x=1], receiver: b}]
receivers: [{name: a}, {name: b}]",
        );
        let found = tree.route(&labels(&[("x", "1")]));
        let names: Vec<_> = found.iter().map(|node| (node.key.as_str(), node.receiver.as_str(), node.ordinal)).collect();
        assert_eq!(names, [(r#"{}/{x="1"}"#, "a", 0), (r#"{}/{x="1"}"#, "a", 1), (r#"{}/{x="1"}"#, "b", 0)]);
    }

    /// The keys are those that Alertmanager 0.33.1 sent for the same routes.
    #[test]
    fn expressions_of_match_re_are_anchored_in_keys() {
        let tree = tree(
            r"route:
  receiver: a
  routes: [{match_re: {team: db|web}, matchers: ['team=~d.*', 'team!=Z'], routes: [{match_re: {host: '^a\.b$', x: ''}, match: {y: z}}]}]
receivers: [{name: a}]",
        );
        let key = &tree.route(&labels(&[("team", "db"), ("host", "a.b"), ("y", "z")]))[0].key;
        assert_eq!(key, r#"{}/{team!="Z",team=~"^(?:db|web)$",team=~"d.*"}/{host=~"^(?:^a\\.b$)$",x=~"^(?:)$",y="z"}"#);
        assert_eq!(tree.route(&labels(&[("team", "dba")]))[0].key, "{}");
    }

    #[test]
    fn the_native_label_goes_before_the_tree() {
        let tree = tree("route: {receiver: a, routes: [{matchers: [], receiver: a}]}\nreceivers: [{name: a}, {name: b}]");
        assert_eq!(tree.route(&labels(&[(NOTIFY_LABEL, "b")]))[0].receiver, "b");
        assert_eq!(tree.route(&labels(&[(NOTIFY_LABEL, "unknown")]))[0].receiver, "a");
    }

    #[test]
    fn matching_one_alert_against_the_routes_is_limited() {
        let tree = tree(&format!("route: {{receiver: a, routes: [{}]}}\nreceivers: [{{name: a}}]", "{matchers: [l=~.*x]},".repeat(1000)));
        let routes = |bytes: usize| tree.try_route_indices(&labels(&[("l", &"y".repeat(bytes))]), &mut 0);
        assert_eq!((routes(1000), routes(60_000)), (Ok(vec![0]), Err(TooMuchWork)));
        assert_eq!(tree.route(&labels(&[("l", &"y".repeat(60_000))]))[0].key, "{}");
    }

    #[test]
    fn one_alert_reaches_a_limited_number_of_routes() {
        let tree =
            |routes| tree(&format!("route: {{receiver: a, routes: [{}]}}\nreceivers: [{{name: a}}]", "{continue: true},".repeat(routes)));
        let reached = |routes: usize| tree(routes).try_route_indices(&labels(&[]), &mut 0).map(|found| found.len());
        assert_eq!((reached(REACHED_MAX), reached(REACHED_MAX + 1)), (Ok(REACHED_MAX), Err(TooMuchWork)));
    }
}
