//! All rule groups of the cluster, read from the store. Each version of a group is parsed once.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use alerting::rules::{Group, GroupDefaults, GroupDefinition, Problem, ReadOptions, RuleDefinition, RuleKind, read_group};
use model::heap;
use model::labels::LabelSet;
use raft::MetaState;
use raft::meta::kv::KvEntry;

use super::keys::{RULES, RuleGroupId, Source};
use super::native_rule::NativeRule;
use crate::system::blocking::spawn_blocking;
use crate::system::mutex::Mutex;

/// Replaced groups that responses still have to show may take the limit on all groups divided by this.
const REPLACED_DIVISOR: usize = 8;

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
    /// Its memory, with what its owner and the store keep of it.
    bytes: usize,
    /// The original request, for a rule of the native API.
    pub native: Option<NativeRule>,
    /// Why this node cannot parse the group. The other fields are then placeholders.
    pub error: Option<String>,
}

/// By key: the version that was parsed, and the group if the key is valid.
type Known = HashMap<String, (u64, Option<Arc<RuleGroup>>)>;

/// A cache of parsed groups.
pub struct Catalog {
    defaults: GroupDefaults,
    /// Limit on all parsed groups, for changes through the API.
    bytes_max: usize,
    known: Mutex<Known>,
    /// Replaced and deleted groups that are still in use, the oldest first.
    replaced: Mutex<VecDeque<Arc<RuleGroup>>>,
}

impl Catalog {
    pub fn new(defaults: GroupDefaults, bytes_max: usize) -> Catalog {
        Catalog { defaults, bytes_max, known: Mutex::default(), replaced: Mutex::default() }
    }

    /// The parser options of this node.
    pub fn options(&self) -> ReadOptions {
        ReadOptions { parser: self.defaults.parser, ..ReadOptions::default() }
    }

    /// Returns all groups in key order. Parsing takes time, so call it on a blocking thread.
    pub fn groups(&self, meta: &MetaState) -> Vec<Arc<RuleGroup>> {
        let (mut known, mut replaced) = (self.known.lock(), self.replaced.lock());
        let is_used = |group: &Arc<RuleGroup>| Arc::strong_count(group) + Arc::weak_count(group) > 1;
        let mut now = Known::with_capacity(known.len());
        let mut groups = Vec::with_capacity(known.len());
        for (key, entry) in meta.kv.list(RULES) {
            let read = match known.remove(key) {
                Some((version, group)) if version == entry.version => group,
                previous => {
                    replaced.extend(previous.and_then(|(_, group)| group).filter(is_used));
                    self.read(key, entry)
                }
            };
            groups.extend(read.clone());
            now.insert(key.to_owned(), (entry.version, read));
        }
        replaced.extend(std::mem::replace(&mut *known, now).into_values().filter_map(|(_, group)| group));
        replaced.retain(is_used);
        let mut bytes: usize = replaced.iter().map(|group| group.bytes).sum();
        while bytes > self.bytes_max / REPLACED_DIVISOR
            && let Some(oldest) = replaced.pop_front()
        {
            bytes -= oldest.bytes;
        }
        groups
    }

    /// [`Self::groups`] on a blocking thread. Empty after a panic.
    pub async fn load(self: &Arc<Self>, meta: Arc<MetaState>) -> Vec<Arc<RuleGroup>> {
        let catalog = Arc::clone(self);
        spawn_blocking(move || catalog.groups(&meta)).await.unwrap_or_default()
    }

    /// The memory of the group with this stored text. Blocks.
    pub fn measure(&self, id: &RuleGroupId, text: &str) -> Result<usize, String> {
        self.ready(id, 0, text.as_bytes()).map(|group| group.bytes)
    }

    /// Whether a few concurrent groups of this size could exceed the limit by much.
    pub fn is_large(&self, bytes: usize) -> bool {
        bytes > self.bytes_max / 128
    }

    /// Whether a group of this size fits beside the others, or is no larger than the one that it replaces: within the limit, and within
    /// what the node's memory allows now. Blocks.
    pub fn fits(&self, meta: &MetaState, id: &RuleGroupId, bytes: usize) -> [bool; 2] {
        let groups = self.groups(meta);
        let growth = bytes.saturating_sub(groups.iter().find(|group| group.id == *id).map_or(0, |group| group.bytes));
        let all = groups.iter().map(|group| group.bytes).sum::<usize>() + growth;
        [self.bytes_max, model::heap::reduced_if_scarce(self.bytes_max)].map(|bytes_max| growth == 0 || all <= bytes_max)
    }

    /// Parsing can fail here: the node that stored the group has validated it, but possibly with other features or limits.
    fn read(&self, key: &str, entry: &KvEntry) -> Option<Arc<RuleGroup>> {
        let id = RuleGroupId::of_path(key.strip_prefix(RULES)?)?;
        self.ready(&id, entry.version, &entry.value).or_else(|error| unreadable(id, entry, &error)).ok().map(Arc::new)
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

    fn ready(&self, id: &RuleGroupId, version: u64, stored: &[u8]) -> Result<RuleGroup, String> {
        /// Even a group without rules has a task.
        const TASK_BYTES: usize = 8 << 10;
        /// Its key in the store, its owner's state, and the stored state.
        const TEXT_COPIES: usize = 3;
        let (read, read_bytes) = heap::measured(|| {
            let (definition, native) = self.parse(id, std::str::from_utf8(stored).map_err(|error| error.to_string())?)?;
            let text = serde_yaml_ng::to_string(&definition).map_err(|error| error.to_string())?;
            Ok::<_, String>((definition, native, text))
        });
        let (definition, native, text) = read?;
        let group = Group::new(&id.namespace, &definition, &self.defaults)?;
        let bytes = TASK_BYTES + read_bytes + TEXT_COPIES * text.len() + group.memory_bytes();
        Ok(RuleGroup { id: id.clone(), version, definition, text, bytes, group, native, error: None })
    }

    /// Parses the definition that is saved in a group's state. A long one can take a hundred megabytes, and waits for other long ones.
    pub fn group_of_state(&self, id: &RuleGroupId, definition: &str) -> Result<Group, String> {
        static PARSING: Mutex<()> = Mutex::new(());
        let _turn = (definition.len() > 256 << 10).then(|| PARSING.lock());
        let definition = read_group(definition, &self.options()).map_err(join_problems)?;
        Group::new(&id.namespace, &definition, &self.defaults)
    }
}

/// A placeholder for a group that this node cannot parse. The API shows errors by rule, so it has one, which is never evaluated.
fn unreadable(id: RuleGroupId, entry: &KvEntry, error: &str) -> Result<RuleGroup, String> {
    let error = format!("cannot parse this group; give all nodes the same version, features and query limits: {error:.2000}");
    tracing::error!(group = id.name, error, "failed to load a rule group on this node");
    let (name, expr) = (id.name.clone(), "vector(0)".to_owned());
    let definition = GroupDefinition { name: name.clone(), ..GroupDefinition::default() };
    let rule = RuleDefinition { name, expr, count_first_value: false, labels: LabelSet::new(), kind: RuleKind::Record };
    let group = Group::new(&id.namespace, &GroupDefinition { rules: vec![rule], ..definition.clone() }, &GroupDefaults::default())?;
    let native = serde_json::from_slice::<NativeRule>(&entry.value).ok();
    Ok(RuleGroup { id, version: entry.version, definition, text: String::new(), bytes: 0, group, native, error: Some(error) })
}

/// Joins problems into one error message.
pub fn join_problems(problems: Vec<Problem>) -> String {
    problems.iter().map(Problem::to_string).collect::<Vec<_>>().join(", ")
}
