//! All rule groups of the cluster, read from the store. Each version of a group is parsed once.

use std::collections::HashMap;
use std::sync::Arc;

use alerting::rules::{Group, GroupDefaults, GroupDefinition, Problem, ReadOptions, read_group};
use parking_lot::Mutex;
use raft::MetaState;
use raft::meta::kv::KvEntry;

use super::keys::{RULES, RuleGroupId, Source};
use super::native_rule::{NAMESPACE, NativeRule};

/// A parsed rule group.
#[derive(Debug)]
pub struct RuleGroup {
    pub id: RuleGroupId,
    /// The version of its key in the store.
    pub version: u64,
    pub definition: GroupDefinition,
    /// The definition as YAML.
    pub text: String,
    pub group: Group,
    /// See [`Group::memory_bytes`].
    bytes: usize,
    /// The original request, for a rule of the native API.
    pub native: Option<NativeRule>,
}

/// By key: the version that was parsed, and the group if it is valid.
type Known = HashMap<String, (u64, Option<Arc<RuleGroup>>)>;

/// A cache of parsed groups.
pub struct Catalog {
    defaults: GroupDefaults,
    /// Limit on all parsed groups, for changes through the API.
    bytes_max: usize,
    known: Mutex<Known>,
}

impl Catalog {
    pub fn new(defaults: GroupDefaults, bytes_max: usize) -> Catalog {
        Catalog { defaults, bytes_max, known: Mutex::default() }
    }

    /// The parser options of this node.
    pub fn options(&self) -> ReadOptions {
        ReadOptions { parser: self.defaults.parser, ..ReadOptions::default() }
    }

    /// Returns all groups in key order. Parsing takes time, so call it on a blocking thread.
    pub fn groups(&self, meta: &MetaState) -> Vec<Arc<RuleGroup>> {
        let mut known = self.known.lock();
        let mut now = Known::with_capacity(known.len());
        let mut groups = Vec::with_capacity(known.len());
        for (key, entry) in meta.kv.list(RULES) {
            let read = match known.remove(key) {
                Some((version, group)) if version == entry.version => group,
                _ => self.read(key, entry),
            };
            groups.extend(read.clone());
            now.insert(key.to_owned(), (entry.version, read));
        }
        *known = now;
        groups
    }

    /// Whether the group with this stored text fits beside the others, or is no larger than the one that it replaces. Blocks.
    pub fn has_room(&self, meta: &MetaState, id: &RuleGroupId, text: &str) -> Result<bool, String> {
        let bytes = Group::new(&id.namespace, &self.parse(id, text)?.0, &self.defaults)?.memory_bytes();
        let groups = self.groups(meta);
        let growth = bytes.saturating_sub(groups.iter().find(|group| group.id == *id).map_or(0, |group| group.bytes));
        Ok(growth == 0 || groups.iter().map(|group| group.bytes).sum::<usize>() + growth <= self.bytes_max)
    }

    /// Parsing can fail here: the node that stored the group has validated it, but possibly with other feature flags.
    fn read(&self, key: &str, entry: &KvEntry) -> Option<Arc<RuleGroup>> {
        let id = RuleGroupId::of_path(key.strip_prefix(RULES)?)?;
        let read = std::str::from_utf8(&entry.value).map_err(|error| error.to_string()).and_then(|text| self.parse(&id, text));
        match read {
            Ok((definition, native)) => self.ready(id, entry.version, definition, native),
            Err(error) => {
                tracing::error!(key, %error, "this node cannot read a rule group; are the features (features) of all nodes the same?");
                None
            }
        }
    }

    fn parse(&self, id: &RuleGroupId, text: &str) -> Result<(GroupDefinition, Option<NativeRule>), String> {
        if id.source == Source::Native {
            let native: NativeRule = serde_json::from_str(text).map_err(|error| error.to_string())?;
            let expression = promql::parse(&native.expr, self.defaults.parser).map_err(|errors| errors.to_string())?;
            let definition = native.group(&id.name, &expression).map_err(|mistake| mistake.error)?;
            return Ok((definition, Some(native)));
        }
        read_group(text, &self.options()).map(|definition| (definition, None)).map_err(join_problems)
    }

    fn ready(&self, id: RuleGroupId, version: u64, definition: GroupDefinition, native: Option<NativeRule>) -> Option<Arc<RuleGroup>> {
        let file = if id.source == Source::Native { NAMESPACE } else { &id.namespace };
        let text = serde_yaml_ng::to_string(&definition).map_err(|error| error.to_string());
        let group = text.and_then(|text| Ok((text, Group::new(file, &definition, &self.defaults)?)));
        match group {
            Ok((text, group)) => Some(Arc::new(RuleGroup { id, version, definition, text, bytes: group.memory_bytes(), group, native })),
            Err(error) => {
                tracing::error!(group = id.name, %error, "failed to load a rule group on this node");
                None
            }
        }
    }

    /// Parses the definition that is saved in a group's state.
    pub fn group_of_state(&self, id: &RuleGroupId, definition: &str) -> Result<Group, String> {
        let definition = read_group(definition, &self.options()).map_err(join_problems)?;
        let file = if id.source == Source::Native { NAMESPACE } else { &id.namespace };
        Group::new(file, &definition, &self.defaults)
    }
}

/// Joins problems into one error message.
pub fn join_problems(problems: Vec<Problem>) -> String {
    problems.iter().map(Problem::to_string).collect::<Vec<_>>().join(", ")
}
