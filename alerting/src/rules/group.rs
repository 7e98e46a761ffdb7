//! Groups and rules ready to be evaluated.

use std::collections::HashMap;
use std::sync::Arc;

use model::heap;
use model::labels::LabelSet;
use promql::ast::Expr;
use promql::parser::{ParserOptions, parse};

use super::definition::{GroupDefinition, RuleDefinition, RuleKind};
use super::schedule::Schedule;
use super::templates;
use crate::template::{Template, table_link};

/// The server's defaults for groups.
#[derive(Clone, Copy, Debug)]
pub struct GroupDefaults {
    /// `global.evaluation_interval`
    pub interval_ms: i64,
    /// `global.rule_query_offset`
    pub query_offset_ms: i64,
    /// The PromQL features with which the file was validated.
    pub parser: ParserOptions,
}

impl Default for GroupDefaults {
    fn default() -> GroupDefaults {
        GroupDefaults { interval_ms: 60_000, query_offset_ms: 0, parser: ParserOptions::default() }
    }
}

/// A group whose expressions and templates are parsed.
#[derive(Clone, Debug)]
pub struct Group {
    /// The file, or the namespace of the ruler API. With the name it identifies the group.
    pub file: Arc<str>,
    pub name: Arc<str>,
    pub interval_ms: i64,
    pub query_offset_ms: i64,
    /// Limit on the alerts or series of one rule; 0 is no limit.
    pub limit: usize,
    pub rules: Vec<Rule>,
    /// What parsing has allocated.
    parsed_bytes: usize,
}

/// A rule whose expression and templates are parsed.
#[derive(Clone, Debug)]
pub struct Rule {
    /// As written, with the labels of the group.
    pub definition: RuleDefinition,
    pub expr: Arc<Expr>,
    /// In alerts only.
    pub(super) labels: Vec<(Arc<str>, Template)>,
    pub(super) annotations: Vec<(Arc<str>, Template)>,
    /// The link to the expression in the UI, relative to the external URL.
    pub(super) link: String,
}

/// Parsed templates by name and text. Rules share those of their group's labels, because parsing multiplies the size by a hundred.
type ParsedTemplates = HashMap<(String, String), Result<Template, String>>;

impl Group {
    /// Builds a group from a validated definition. Fails if the parser options differ.
    pub fn new(file: &str, definition: &GroupDefinition, defaults: &GroupDefaults) -> Result<Group, String> {
        let (group, parsed_bytes) = heap::measured(|| Group::parse(file, definition, defaults));
        Ok(Group { parsed_bytes, ..group? })
    }

    fn parse(file: &str, definition: &GroupDefinition, defaults: &GroupDefaults) -> Result<Group, String> {
        let mut parsed = ParsedTemplates::new();
        let of_alerts: LabelSet = definition.labels.iter().map(|(name, text)| (name, template_or_error(name, text))).collect();
        let rule = |rule: &RuleDefinition| {
            let mut rule = rule.clone();
            let of_group = if rule.is_alert() { &of_alerts } else { &definition.labels };
            rule.labels = of_group.iter().chain(rule.labels.iter()).collect();
            Rule::sharing(rule, defaults.parser, &mut parsed)
        };
        Ok(Group {
            file: file.into(),
            name: definition.name.as_str().into(),
            interval_ms: definition.interval_ms.unwrap_or(defaults.interval_ms).max(1),
            query_offset_ms: definition.query_offset_ms.unwrap_or(defaults.query_offset_ms),
            limit: definition.limit,
            rules: definition.rules.iter().map(rule).collect::<Result<_, String>>()?,
            parsed_bytes: 0,
        })
    }

    /// Its memory in bytes: what [`heap`] has measured, and an estimate of what evaluating it adds, without alerts and series.
    pub fn memory_bytes(&self) -> usize {
        self.parsed_bytes + self.rules.iter().map(Rule::evaluated_bytes).sum::<usize>()
    }

    /// When the group is evaluated.
    pub fn schedule(&self) -> Schedule {
        Schedule::of(&self.file, &self.name, self.interval_ms)
    }
}

/// Prometheus does not validate the templates in a group's labels. Its alerts get the error as the value, and still fire.
fn template_or_error(name: &str, text: &str) -> String {
    let error = templates::parse(name, text).err();
    error.map_or_else(|| text.to_owned(), |error| format!("<error expanding template: {error}>").replace('{', "("))
}

impl Rule {
    /// Reads the expression and the templates of a rule.
    pub fn new(definition: RuleDefinition, parser: ParserOptions) -> Result<Rule, String> {
        Rule::sharing(definition, parser, &mut ParsedTemplates::new())
    }

    fn sharing(definition: RuleDefinition, parser: ParserOptions, parsed: &mut ParsedTemplates) -> Result<Rule, String> {
        let expr = parse(&definition.expr, parser).map_err(|errors| format!("could not parse expression: {errors}"))?;
        let mut read = |(name, text): (&str, &str)| {
            let parse = || templates::parse(name, text).map_err(|error| error.to_string());
            Ok((Arc::from(name), parsed.entry((name.to_owned(), text.to_owned())).or_insert_with(parse).clone()?))
        };
        let (labels, annotations) = match &definition.kind {
            RuleKind::Record => (Vec::new(), Vec::new()),
            RuleKind::Alert { annotations, .. } => (
                definition.labels.iter().map(&mut read).collect::<Result<_, String>>()?,
                annotations.iter().map(read).collect::<Result<_, String>>()?,
            ),
        };
        let link = if definition.is_alert() { table_link(&expr.to_string()) } else { String::new() };
        Ok(Rule { definition, expr: expr.into(), labels, annotations, link })
    }

    fn evaluated_bytes(&self) -> usize {
        /// Its state, and its entries in the stored state.
        const STATE_BYTES: usize = 768;
        let patterns = self.expr.selectors().into_iter().flat_map(|selector| &selector.matchers).map(|matcher| matcher.kept_bytes());
        STATE_BYTES + patterns.sum::<usize>()
    }

    /// At a reload, a rule may take over the state of one with the same identity.
    pub(super) fn identity(&self) -> (bool, &str, &LabelSet) {
        (self.definition.is_alert(), self.definition.name.as_str(), &self.definition.labels)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::{ReadOptions, read_group};

    #[test]
    fn a_broken_template_in_a_label_of_the_group_stops_no_rule() {
        let text = "{name: g, labels: {team: '{{ $labels.team }'}, rules: [{alert: A, expr: up}, {record: b, expr: up}]}";
        let definition = read_group(text, &ReadOptions::default()).expect("as valid as in Prometheus");
        let defaults = GroupDefaults { interval_ms: 1000, query_offset_ms: 0, parser: ParserOptions::default() };
        let group = Group::new("file", &definition, &defaults).expect("a group");
        assert!(group.rules[0].definition.labels.get("team").starts_with("<error expanding template: "));
        assert_eq!(group.rules[1].definition.labels.get("team"), "{{ $labels.team }");
    }
}
