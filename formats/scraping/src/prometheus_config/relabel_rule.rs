//! A relabelling rule as a field of the configuration.

use crate::relabel::{Action, Rule, RuleFields};
use crate::target_group::TargetGroup;
use model::labels::NameValidation;
use yaml::section::Fields;
use yaml::setting::{Context, Setting, read_or_zero};
use yaml::{Node, YamlError};

impl Setting for Rule {
    fn read(node: &Node, context: &Context) -> Result<Self, YamlError> {
        let mut fields = Fields::new(node)?;
        let mut rule = RuleFields::default();
        let texts = [("separator", &mut rule.separator), ("regex", &mut rule.regex), ("target_label", &mut rule.target_label)];
        for (name, text) in texts.into_iter().chain([("replacement", &mut rule.replacement)]) {
            if let Some(node) = fields.take_even_null(name) {
                *text = read_or_zero(node, context)?;
            }
        }
        if let Some(node) = fields.take_even_null("source_labels") {
            rule.source_labels = read_or_zero(node, context)?;
        }
        if let Some(node) = fields.take_even_null("modulus") {
            rule.modulus = read_or_zero(node, context)?;
        }
        if let Some(node) = fields.take_even_null("action") {
            rule.action = action(node)?;
        }
        fields.finish()?;
        let names = if context.legacy_names { NameValidation::Legacy } else { NameValidation::Utf8 };
        Rule::new(rule, names).map_err(|problem| node.error(problem.to_string()))
    }

    /// Never used: an empty list element is rejected earlier.
    fn zero() -> Self {
        let fields = RuleFields { regex: String::new(), target_label: "none".to_owned(), ..RuleFields::default() };
        // Invariant: an empty expression and a plain name are always valid.
        Rule::new(fields, NameValidation::Utf8).expect("a valid rule")
    }

    fn is_zero(&self) -> bool {
        false
    }

    fn write(&self) -> Node {
        let (rule, default) = (self.fields(), RuleFields::default());
        let mut entries = Vec::new();
        if !rule.source_labels.is_empty() {
            entries.push(("source_labels", rule.source_labels.write()));
        }
        // An explicit `separator: ""` must be kept.
        let is_bare = matches!(rule.action, Action::LabelDrop | Action::LabelKeep | Action::KeepEqual | Action::DropEqual);
        let texts = [("separator", &rule.separator, &default.separator), ("regex", &rule.regex, &default.regex)];
        let more = [("target_label", &rule.target_label, &default.target_label), ("replacement", &rule.replacement, &default.replacement)];
        for (name, text, default) in texts.into_iter().chain(more) {
            if text != default || (!is_bare && matches!(name, "separator" | "regex")) {
                entries.push((name, Node::from_text(text)));
            }
        }
        if rule.modulus > 0 {
            entries.push(("modulus", Node::plain(rule.modulus)));
        }
        entries.push(("action", Node::from_text(rule.action.as_str())));
        Node::from_entries(entries)
    }
}

fn action(node: &Node) -> Result<Action, YamlError> {
    let message = || format!("expected an action such as replace, keep or drop, found {}", node.describe());
    node.as_text().and_then(Action::parse).ok_or_else(|| node.error(message()))
}

impl Setting for TargetGroup {
    fn read(node: &Node, _: &Context) -> Result<Self, YamlError> {
        TargetGroup::read(node)
    }

    fn zero() -> Self {
        Self::default()
    }

    fn is_zero(&self) -> bool {
        self.targets.is_empty() && self.labels.is_empty()
    }

    fn write(&self) -> Node {
        TargetGroup::write(self)
    }
}
