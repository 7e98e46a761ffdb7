//! Groups of targets: what every kind of discovery yields.

use std::sync::Arc;

use model::labels::LabelSet;
use yaml::{Node, YamlError};

/// The label that holds the address of a target.
pub const ADDRESS: &str = "__address__";
/// The label that holds its Kubernetes namespace.
pub const NAMESPACE: &str = "__meta_kubernetes_namespace";
/// The prefix of labels that are removed after relabelling.
pub(crate) const META: &str = "__meta_";
/// Any other label is copied to the target's own labels and its scrape cache, or to its URL, where escaping can triple it.
const LABEL_COPIES: usize = 4;

/// Memory of a target apart from its discovered labels: the job's labels, its URL, its entries in lists, and its scrape loop. One node may
/// own all targets.
pub const TARGET_BYTES: usize = 8 << 10;
/// A discovered label is in its group, in the encoded group, in the buffer for compressing that, and in the target that is relabelled.
pub(crate) const LIST_COPIES: usize = 4;

/// Targets with common labels. An update replaces the group of the same source; a group without targets
/// deletes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetGroup {
    /// A name that is unique within one discovery: a file and a place in it, an object of Kubernetes.
    pub source: String,
    /// Labels of all targets; a target's own labels take precedence.
    pub labels: LabelSet,
    /// The labels of each target, [`ADDRESS`] among them.
    pub targets: Vec<LabelSet>,
}

impl TargetGroup {
    /// A target that has nothing but an address.
    pub fn target(address: impl Into<String>) -> LabelSet {
        [(ADDRESS, address.into())].into_iter().collect()
    }

    /// The approximate memory of its targets once built: each gets a copy of the common labels. Where labels are large, it is the memory
    /// of their copies while the list changes.
    pub fn expanded_bytes(&self) -> usize {
        let label_bytes = |(name, value): (&str, &str)| {
            let copies = if name.starts_with(META) { 1 } else { LABEL_COPIES };
            copies * (size_of::<(String, String)>() + name.len() + value.len())
        };
        let target_bytes: usize = self.targets.iter().flat_map(|target| target.iter()).map(label_bytes).sum();
        let common: usize = self.labels.iter().map(label_bytes).sum();
        let built = common + target_bytes + self.targets.len() * (TARGET_BYTES + common);
        let discovered = self.labels.bytes() + self.label_bytes();
        size_of::<TargetGroup>() + self.source.len() + built.max(LIST_COPIES * discovered)
    }

    /// The size of what relabelling reads: the labels of all targets, each with the common ones.
    pub fn label_bytes(&self) -> usize {
        self.targets.iter().map(LabelSet::bytes).sum::<usize>() + self.targets.len().max(1) * self.labels.bytes()
    }

    /// For each target, the common labels and its own.
    pub fn into_targets(self) -> impl Iterator<Item = (Arc<LabelSet>, LabelSet)> {
        std::iter::repeat(Arc::new(self.labels)).zip(self.targets)
    }

    /// Reads `{targets: [address, …], labels: {name: value, …}}`.
    pub fn read(node: &Node) -> Result<Self, YamlError> {
        let entries = node.entries().filter(|_| !node.is_null());
        let entries =
            entries.ok_or_else(|| node.error(format!("expected a section with targets and labels, found {}", node.describe())))?;
        let mut group = TargetGroup::default();
        for (key, value) in entries {
            match key.name.as_str() {
                "targets" => {
                    let addresses = value.elements().ok_or_else(|| value.error("targets must be a list of addresses"))?;
                    let address = |node: &Node| node.as_text().map(Self::target).ok_or_else(|| node.error("a target must be an address"));
                    group.targets = addresses.iter().map(address).collect::<Result<_, _>>()?;
                }
                "labels" => {
                    let mut pairs = Vec::new();
                    for (name, value) in value.entries().ok_or_else(|| value.error("labels must be name: value lines"))? {
                        let text = if value.is_null() { Some("") } else { value.as_text() };
                        let text = text.ok_or_else(|| value.error(format!("the label {} must be a text", name.name)))?;
                        if name.name.is_empty() {
                            return Err(value.error("a label needs a name"));
                        }
                        pairs.push((name.name.as_str(), text));
                    }
                    group.labels.extend(pairs);
                }
                other => {
                    let message = format!("the field {other:?} is unknown here; a group has targets and labels");
                    return Err(key.error(message));
                }
            }
        }
        Ok(group)
    }

    /// The opposite of [`Self::read`].
    pub fn write(&self) -> Node {
        let addresses = self.targets.iter().map(|target| Node::from_text(target.get(ADDRESS)));
        let mut entries = vec![("targets", Node::from_elements(addresses))];
        if !self.labels.is_empty() {
            entries.push(("labels", Node::from_entries(self.labels.iter().map(|(name, value)| (name, Node::from_text(value))))));
        }
        Node::from_entries(entries)
    }
}
