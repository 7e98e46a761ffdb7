//! Memory limits for service discovery responses. Three bytes of JSON can become a target of kilobytes.

use model::json::outside_strings;
use model::labels::LabelSet;
use serde_json::Value;

use crate::relabel::LABELS_BYTES_MAX;
use crate::target_group::{LIST_COPIES, TARGET_BYTES, TargetGroup};

use super::json::DiscoveryError;

/// Memory overhead of a parsed JSON or YAML value, and of a JSON object.
const VALUE_BYTES: usize = 80;
const OBJECT_BYTES: usize = 640;
/// The same for a tag or an attribute of XML.
const XML_NODE_BYTES: usize = 64;
const XML_PAIR_BYTES: usize = 16;

/// One object of many may take this fraction of a budget.
const OBJECT_SHARE: usize = 16;
/// The same for the targets of one object, and of one namespace.
const GROUP_SHARE: usize = 4;
const NAMESPACE_SHARE: usize = 2;
/// Groups that do not fit take time to build all the same. After this many whole budgets of them, a namespace gets only small ones.
const BUILT_BUDGETS_MAX: usize = 2;
const SMALL_GROUP_BYTES: usize = 1 << 20;
/// The limit on oversized groups per namespace. Each has copied the annotations of a service or pod before it is rejected.
const FAILED_GROUPS_MAX: usize = 32;

const ADVICE: &str = "list fewer targets or labels, split the section, or raise scraping.discovery_bytes_max";

/// The memory that parsed JSON takes.
pub fn value_bytes(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Array(elements) => VALUE_BYTES + elements.iter().map(|element| VALUE_BYTES + value_bytes(element)).sum::<usize>(),
        Value::Object(fields) => {
            OBJECT_BYTES + fields.iter().map(|(name, field)| VALUE_BYTES + name.len() + value_bytes(field)).sum::<usize>()
        }
        _ => 0,
    }
}

/// The quoted values before the `>` that ends a tag. `text` is what follows its `<`.
fn attributes_of_tag(text: &str) -> usize {
    let (mut quote, mut count) = (None, 0);
    for byte in text.bytes() {
        match (quote, byte) {
            (None, b'>') => break,
            (None, b'"' | b'\'') => (quote, count) = (Some(byte), count + 1),
            _ if quote == Some(byte) => quote = None,
            _ => {}
        }
    }
    count
}

/// A memory budget.
#[derive(Clone, Copy, Debug)]
pub struct DiscoveryBudget {
    bytes_max: usize,
    taken: usize,
}

impl DiscoveryBudget {
    pub fn new(bytes_max: usize) -> DiscoveryBudget {
        DiscoveryBudget { bytes_max, taken: 0 }
    }

    /// The size limit of a response, in bytes.
    pub fn answer_bytes_max(self) -> usize {
        self.bytes_max / 4
    }

    /// The budget of a single object, so that it cannot use up that of all others.
    pub fn for_one_object(self) -> DiscoveryBudget {
        DiscoveryBudget::new(self.bytes_max / OBJECT_SHARE)
    }

    /// The budget for the targets of a single object.
    pub fn for_one_group(self) -> DiscoveryBudget {
        DiscoveryBudget::new(self.bytes_max / GROUP_SHARE)
    }

    /// The same, for a namespace whose earlier groups had `built_bytes`, whether they were kept or not.
    pub(super) fn for_next_group(self, built_bytes: usize) -> DiscoveryBudget {
        let group = self.for_one_group();
        if built_bytes / BUILT_BUDGETS_MAX < self.bytes_max { group } else { DiscoveryBudget::new(group.bytes_max.min(SMALL_GROUP_BYTES)) }
    }

    /// Whether a namespace gets no more groups: it has built three budgets of them, or too many have `failed`.
    pub(super) fn is_used_up(self, built_bytes: usize, failed: usize) -> bool {
        built_bytes / (BUILT_BUDGETS_MAX + 1) >= self.bytes_max || failed >= FAILED_GROUPS_MAX
    }

    pub fn bytes_max(self) -> usize {
        self.bytes_max
    }

    /// The budget for the targets of a single namespace.
    pub fn for_one_namespace(self) -> DiscoveryBudget {
        DiscoveryBudget::new(self.bytes_max / NAMESPACE_SHARE)
    }

    /// Fails if this many bytes would not fit. Reserves nothing.
    pub fn check_bytes(mut self, bytes: usize) -> Result<(), DiscoveryError> {
        self.take(bytes)
    }

    pub(super) fn fits(self, bytes: usize) -> bool {
        self.taken.saturating_add(bytes) <= self.bytes_max
    }

    /// Fails if the parsed JSON would not fit. Reserves nothing, because the tree is freed once the targets are built.
    pub fn check_json(self, text: &[u8]) -> Result<(), DiscoveryError> {
        self.check_json_together(&[text])
    }

    /// The same for answers that are parsed at once.
    pub(super) fn check_json_together(self, texts: &[&[u8]]) -> Result<(), DiscoveryError> {
        let bytes = |byte| match byte {
            b'{' => OBJECT_BYTES,
            b'[' => 2 * VALUE_BYTES,
            b',' => VALUE_BYTES,
            _ => 0,
        };
        self.check_bytes(texts.iter().map(|text| text.len() + outside_strings(text).map(bytes).sum::<usize>()).sum())
    }

    /// Parses YAML, and fails as soon as the tree does not fit. Reserves nothing.
    pub fn parse_yaml(self, text: &str) -> Result<yaml::Node, yaml::YamlError> {
        yaml::parse_at_most(text, self.bytes_max.saturating_sub(self.taken) / VALUE_BYTES, ADVICE)
    }

    /// Like [`Self::check_json`], for XML. Each element has a `<`, and each attribute a quoted value. Attributes count in pairs too,
    /// because their cost is not linear; an answer of EC2 has only a few.
    pub fn check_xml(self, text: &str) -> Result<(), DiscoveryError> {
        let attributes: usize = text.split('<').map(attributes_of_tag).sum();
        let nodes = text.bytes().filter(|byte| *byte == b'<').count() + attributes;
        self.check_bytes(nodes.saturating_mul(XML_NODE_BYTES).saturating_add(attributes.saturating_pow(2).saturating_mul(XML_PAIR_BYTES)))
    }

    /// Fails if this many targets would not fit. Reserves nothing.
    pub fn check_targets(mut self, count: usize) -> Result<(), DiscoveryError> {
        self.take(count.saturating_mul(TARGET_BYTES))
    }

    /// Reserves memory for a target, and adds it to a list.
    pub fn push(&mut self, targets: &mut Vec<LabelSet>, target: LabelSet) -> Result<(), DiscoveryError> {
        self.take((TARGET_BYTES + target.bytes()).max(LIST_COPIES * target.bytes()))?;
        targets.push(target);
        Ok(())
    }

    /// Reserves memory for each target before the next one is built.
    pub fn collect(&mut self, targets: impl Iterator<Item = LabelSet>) -> Result<Vec<LabelSet>, DiscoveryError> {
        let mut all = Vec::new();
        for target in targets {
            self.push(&mut all, target)?;
        }
        Ok(all)
    }

    /// Reserves memory for a group, and returns the group.
    pub fn admit(&mut self, group: TargetGroup) -> Result<TargetGroup, DiscoveryError> {
        // Every job that is relabelling holds a copy of them.
        if group.labels.bytes() > LABELS_BYTES_MAX {
            return Err(DiscoveryError(format!(
                "the labels of {:.200} have more than {LABELS_BYTES_MAX} bytes; shorten them",
                group.source
            )));
        }
        self.take(group.expanded_bytes()).map(|()| group)
    }

    fn take(&mut self, bytes: usize) -> Result<(), DiscoveryError> {
        self.taken = self.taken.saturating_add(bytes);
        if self.taken <= self.bytes_max {
            return Ok(());
        }
        Err(DiscoveryError(format!("the targets would take more than {} bytes of memory; {ADVICE}", self.bytes_max)))
    }
}
