//! Invalid parts of a rule file.
//!
//! An error disables only the rule or group that contains it. If that was active before, its last valid version stays: a typo must not
//! resolve an alert.

use std::fmt;

use super::definition::{GroupDefinition, RuleDefinition};
use super::problem::Problem;

/// A part of a rule file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// A field that this version does not know.
    UnknownField,
    /// `name` is empty when it cannot be read.
    Rule {
        group: String,
        name: String,
    },
    /// The name is empty when it cannot be read.
    Group(String),
    File,
}

/// A part that cannot be used, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftOut {
    pub part: Part,
    pub problem: Problem,
}

impl fmt::Display for LeftOut {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = match self.part {
            Part::UnknownField => "field",
            Part::Rule { .. } => "rule",
            Part::Group(_) => "group",
            Part::File => "file",
        };
        write!(out, "{} (left out: this {part})", self.problem)
    }
}

impl Part {
    /// Whether this part may be the whole group `name`.
    pub fn may_be_group(&self, name: &str) -> bool {
        match self {
            Part::Group(group_name) => group_name.is_empty() || group_name == name,
            part => *part == Part::File,
        }
    }

    fn may_be_rule(&self, in_group: &str, rule: &RuleDefinition) -> bool {
        matches!(self, Part::Rule { group, name } if group == in_group && (name.is_empty() || *name == rule.name))
    }
}

impl GroupDefinition {
    /// Restores the rules that are `left_out` from the previous version of the group, at their positions.
    pub fn keep_rules(&mut self, before: &GroupDefinition, left_out: &[Part]) {
        // Rules may share name and labels, so each valid rule is paired with only one earlier rule, preferably an identical one.
        let mut good = self.rules.clone();
        let mut pair = |is_same: &dyn Fn(&RuleDefinition) -> bool| good.iter().position(is_same).map(|at| good.swap_remove(at)).is_some();
        let changed: Vec<_> = before.rules.iter().enumerate().filter(|(_, rule)| !pair(&|candidate| candidate == *rule)).collect();
        for (index, rule) in changed {
            let is_there = pair(&|candidate| candidate.name == rule.name && candidate.labels == rule.labels);
            if !is_there && left_out.iter().any(|part| part.may_be_rule(&self.name, rule)) {
                self.rules.insert(index.min(self.rules.len()), rule.clone());
            }
        }
    }
}
