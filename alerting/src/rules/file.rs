//! Parses rule files and reports every error with its position. A file is read either strictly or as far as it is valid.

use std::collections::{BTreeMap, HashMap};

use model::labels::{LabelSet, METRIC_NAME, NameValidation, is_legacy_metric_name};
use promql::parser::{ParserOptions, parse};
use yaml::section::Fields;
use yaml::setting::Context;
use yaml::{Node, Position, YamlError, load};

use super::definition::{GroupDefinition, RuleDefinition, RuleKind};
use super::left_out::{LeftOut, Part};
use super::problem::{Problem, RuleLocation};
use super::templates;
use crate::duration::duration_ms;

/// Limit on the total bytes that a group's rules inherit from it, and the overhead of each label.
const COMMON_BYTES_MAX: usize = 16 << 20;
const LABEL_BYTES: usize = 256;
/// Each error copies its group's and rule's names. Once errors total about this size, only each rule's first error is reported.
const PROBLEMS_BYTES_MAX: usize = 1 << 20;
/// Keys that are valid at some level of a rule file: fields, and the usual label and annotations.
const KNOWN_KEYS: &str =
    "interval query_offset limit rules alert record expr for keep_firing_for labels annotations severity summary description runbook_url";

/// What a rule file may hold.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadOptions {
    /// The PromQL features enabled on the server.
    pub parser: ParserOptions,
    pub names: NameValidation,
}

/// What is valid of a rule file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RuleFile {
    pub groups: Vec<GroupDefinition>,
    /// Things that are valid but probably mistakes.
    pub warnings: Vec<Problem>,
}

impl RuleFile {
    pub fn rule_count(&self) -> usize {
        self.groups.iter().map(|group| group.rules.len()).sum()
    }
}

/// Parses a rule file strictly: any error fails it. An empty file has no groups.
pub fn read_file(text: &str, options: &ReadOptions) -> Result<RuleFile, Vec<Problem>> {
    let (file, left_out) = read_usable(text, options);
    if left_out.is_empty() { Ok(file) } else { Err(problems(left_out)) }
}

/// Parses the valid parts of a rule file, and lists the others.
pub fn read_usable(text: &str, options: &ReadOptions) -> (RuleFile, Vec<LeftOut>) {
    let mut reader = Reader { options, left_out: Vec::new(), left_out_max: usize::MAX, rules: Vec::new() };
    let (groups, second) =
        load(text).and_then(|documents| Ok((reader.file(&documents.first)?, documents.second))).unwrap_or_else(|error| {
            reader.leave_out(Part::File, error);
            (Vec::new(), None)
        });
    let mut warnings = duplicates(&groups, &reader.rules);
    if let Some(position) = second {
        let cause = "only the first document of a rule file counts; move these groups above the line `---`".to_owned();
        warnings.push(Problem { position, rule: None, cause });
    }
    (RuleFile { groups, warnings }, reader.left_out)
}

/// Parses one group strictly, as the ruler API requires. It stops after about a thousand problems.
pub fn read_group(text: &str, options: &ReadOptions) -> Result<GroupDefinition, Vec<Problem>> {
    let documents = load(text).map_err(|error| vec![error.into()])?;
    let mut reader = Reader { options, left_out: Vec::new(), left_out_max: 1000, rules: Vec::new() };
    let group = reader.group(&documents.first).map_err(|error| vec![error.into()])?;
    if reader.left_out.is_empty() { Ok(group) } else { Err(problems(reader.left_out)) }
}

fn problems(left_out: Vec<LeftOut>) -> Vec<Problem> {
    left_out.into_iter().map(|left_out| left_out.problem).collect()
}

/// The fields that were not taken. Fails on one that is misspelt or belongs to another level.
fn unknown_fields(fields: &Fields<'_>) -> Result<Vec<YamlError>, YamlError> {
    let context = Context::collecting(|name| KNOWN_KEYS.split(' ').any(|known| known == name));
    fields.finish_in(&context)?;
    Ok(context.take_unknown())
}

struct Reader<'o> {
    options: &'o ReadOptions,
    left_out: Vec<LeftOut>,
    /// After so many errors, no further rule is read.
    left_out_max: usize,
    /// The position of each valid rule, in order.
    rules: Vec<Position>,
}

impl Reader<'_> {
    fn leave_out(&mut self, part: Part, error: YamlError) {
        self.left_out.push(LeftOut { part, problem: error.into() });
    }

    /// How many more errors are reported, if each has a copy of names of this size.
    fn problems_max(&self, name_bytes: usize) -> usize {
        (PROBLEMS_BYTES_MAX / (size_of::<LeftOut>() + name_bytes)).saturating_sub(self.left_out.len()).max(1)
    }

    fn finish(&mut self, fields: Fields<'_>) -> Result<(), YamlError> {
        unknown_fields(&fields)?.into_iter().for_each(|error| self.leave_out(Part::UnknownField, error));
        Ok(())
    }

    fn file(&mut self, node: &Node) -> Result<Vec<GroupDefinition>, YamlError> {
        let mut fields = Fields::of(node, "a rule file")?;
        // Other fields without `groups`: this is not a rule file.
        let Some(nodes) = fields.take("groups").map(Node::list).transpose()? else { return fields.finish().map(|()| Vec::new()) };
        self.finish(fields)?;
        let mut groups: Vec<GroupDefinition> = Vec::with_capacity(nodes.len());
        // Prometheus skips a dash with nothing after it, as remains when a group or a rule is commented out.
        for node in nodes.iter().filter(|node| !node.is_null()) {
            let part = Part::Group(node.get("name").and_then(Node::as_text).unwrap_or_default().to_owned());
            let (problems_before, rules_before) = (self.left_out.len(), self.rules.len());
            match self.group(node) {
                Ok(group) if groups.iter().any(|other| other.name == group.name) => {
                    self.leave_out(part, node.error(format!("groupname: {:?} is repeated in the same file", group.name)));
                }
                Ok(_) if self.left_out[problems_before..].iter().any(|left_out| left_out.part == part) => {}
                Ok(group) => {
                    groups.push(group);
                    continue;
                }
                Err(error) => self.leave_out(part, error),
            }
            self.rules.truncate(rules_before);
        }
        Ok(groups)
    }

    fn group(&mut self, node: &Node) -> Result<GroupDefinition, YamlError> {
        let mut fields = Fields::of(node, "a rule group")?;
        let name = fields.take("name").map(Node::text).transpose()?.unwrap_or_default().to_owned();
        let interval_ms = fields.take("interval").map(duration_ms).transpose()?.filter(|millis| *millis > 0);
        let query_offset_ms = fields.take("query_offset").map(duration_ms).transpose()?;
        let limit = fields.take("limit").map(limit).transpose()?.unwrap_or_default();
        let labels = fields.take("labels").map(texts).transpose()?.unwrap_or_default();
        let rules = fields.take("rules").map(Node::list).transpose()?.unwrap_or_default();
        self.finish(fields)?;
        if name.is_empty() {
            self.leave_out(Part::Group(String::new()), node.error("Groupname must not be empty"));
        }
        let invalid = labels.iter().filter(|(label, _)| !self.is_label_name(label)).take(self.problems_max(name.len()));
        for (label, (position, _)) in invalid.collect::<Vec<_>>() {
            self.leave_out(Part::Group(name.clone()), YamlError::new(*position, format!("invalid label name: {label}")));
        }
        // Every rule gets a copy of the group's labels, and every error a copy of its name.
        let common_bytes: usize = labels.iter().map(|(label, (_, text))| LABEL_BYTES + label.len() + text.len()).sum();
        if (name.len() + common_bytes).saturating_mul(rules.len()) > COMMON_BYTES_MAX {
            return Err(node.error("the name and the labels of this group are too long for so many rules; shorten them or split the group"));
        }
        let mut definitions = Vec::with_capacity(rules.len());
        for (index, rule) in rules.iter().filter(|rule| !rule.is_null()).enumerate() {
            if self.left_out.len() >= self.left_out_max {
                break;
            }
            let (mut causes, mut unknown) = (Vec::new(), Vec::new());
            let (rule_name, definition) = self.rule(rule, &mut causes, &mut unknown);
            if causes.is_empty() {
                self.rules.push(rule.position);
                definitions.extend(definition);
            }
            let problems_max = self.problems_max(name.len() + rule_name.len());
            causes.truncate(problems_max);
            unknown.truncate(problems_max);
            let part = Part::Rule { group: name.clone(), name: rule_name.clone() };
            let place = RuleLocation { group: name.clone(), number: index + 1, name: rule_name };
            let problem = |error: YamlError| Problem { position: error.position, rule: Some(place.clone()), cause: error.message };
            self.left_out.extend(unknown.into_iter().map(|error| LeftOut { part: Part::UnknownField, problem: problem(error) }));
            self.left_out.extend(causes.into_iter().map(|error| LeftOut { part: part.clone(), problem: problem(error) }));
        }
        Ok(GroupDefinition { name, interval_ms, query_offset_ms, limit, labels: plain(labels), rules: definitions })
    }

    /// The rule's name, and the rule when it can be read at all.
    fn rule(&self, node: &Node, causes: &mut Vec<YamlError>, unknown: &mut Vec<YamlError>) -> (String, Option<RuleDefinition>) {
        let written = match Written::read(node, unknown) {
            Ok(written) => written,
            Err(error) => {
                causes.push(error);
                let name = node.get("alert").or(node.get("record")).and_then(Node::as_text);
                return (name.unwrap_or_default().to_owned(), None);
            }
        };
        let name = if written.alert.0.is_empty() { &written.record } else { &written.alert };
        let name = name.0.clone();
        match (written.record.0.is_empty(), written.alert.0.is_empty()) {
            (false, false) => causes.push(YamlError::new(written.record.1, "only one of 'record' and 'alert' must be set")),
            (true, true) => causes.push(node.error("one of 'record' or 'alert' must be set")),
            _ => {}
        }
        self.check_expr(&written, causes);
        if !written.record.0.is_empty() {
            self.check_record(&written, causes);
        }
        self.check_names(&written, causes);
        if !written.alert.0.is_empty() {
            check_templates(&written, causes);
        }
        let kind = if written.alert.0.is_empty() {
            RuleKind::Record
        } else {
            RuleKind::Alert {
                for_ms: written.for_ms,
                keep_firing_for_ms: written.keep_firing_for_ms,
                keep_firing_unscraped_for_ms: written.keep_firing_unscraped_for_ms,
                annotations: plain(written.annotations),
            }
        };
        (
            name.clone(),
            Some(RuleDefinition {
                name,
                expr: written.expr.0,
                count_first_value: written.count_first_value,
                labels: plain(written.labels),
                kind,
            }),
        )
    }

    fn check_expr(&self, written: &Written, causes: &mut Vec<YamlError>) {
        let (expr, position) = &written.expr;
        if expr.is_empty() {
            causes.push(YamlError::new(*position, "field 'expr' must be set in rule"));
        } else if let Err(errors) = parse(expr, self.options.parser) {
            causes.push(YamlError::new(*position, format!("could not parse expression: {errors}")));
        }
    }

    fn check_record(&self, written: &Written, causes: &mut Vec<YamlError>) {
        let (name, position) = &written.record;
        let given = [
            ("annotations", !written.annotations.is_empty()),
            ("for", written.for_ms != 0),
            ("keep_firing_for", written.keep_firing_for_ms != 0),
            ("keep_firing_unscraped_for", written.keep_firing_unscraped_for_ms != 0),
        ];
        for (field, _) in given.iter().filter(|(_, given)| *given) {
            causes.push(YamlError::new(*position, format!("invalid field '{field}' in recording rule")));
        }
        if self.options.names == NameValidation::Legacy && !is_legacy_metric_name(name) {
            causes.push(YamlError::new(*position, format!("invalid recording rule name: {name}")));
        }
        if name.contains(['{', '}']) {
            let message = format!("braces present in the recording rule name; should it be in expr?: {name}");
            causes.push(YamlError::new(*position, message));
        }
    }

    fn check_names(&self, written: &Written, causes: &mut Vec<YamlError>) {
        let wrong_labels = written.labels.iter().filter(|(name, _)| !self.is_label_name(name)).map(|entry| (entry, "label"));
        let wrong_annotations =
            written.annotations.iter().filter(|(name, _)| !self.options.names.allows_label(name)).map(|entry| (entry, "annotation"));
        for ((name, (position, _)), kind) in wrong_labels.chain(wrong_annotations) {
            causes.push(YamlError::new(*position, format!("invalid {kind} name: {name}")));
        }
    }

    fn is_label_name(&self, name: &str) -> bool {
        name != METRIC_NAME && self.options.names.allows_label(name)
    }
}

fn check_templates(written: &Written, causes: &mut Vec<YamlError>) {
    let labels = written.labels.iter().map(|entry| (entry, "label"));
    for ((name, (position, text)), kind) in labels.chain(written.annotations.iter().map(|entry| (entry, "annotation"))) {
        if let Err(error) = templates::parse(name, text) {
            let message = format!("{kind} {name:?}: {}:{}: {}", error.line, error.column, error.message);
            causes.push(YamlError::new(*position, message));
        }
    }
}

/// Strings by name, each with its position.
type PlacedTexts = BTreeMap<String, (Position, String)>;

/// The fields of a rule with their positions.
struct Written {
    record: (String, Position),
    alert: (String, Position),
    expr: (String, Position),
    count_first_value: bool,
    for_ms: i64,
    keep_firing_for_ms: i64,
    keep_firing_unscraped_for_ms: i64,
    labels: PlacedTexts,
    annotations: PlacedTexts,
}

impl Written {
    fn read(node: &Node, unknown: &mut Vec<YamlError>) -> Result<Written, YamlError> {
        let mut fields = Fields::of(node, "a rule")?;
        let mut text = |name| match fields.take(name) {
            Some(value) => Ok((value.text()?.to_owned(), value.position)),
            None => Ok((String::new(), node.position)),
        };
        let (record, alert, expr) = (text("record")?, text("alert")?, text("expr")?);
        let mut duration = |name| fields.take(name).map(duration_ms).transpose().map(Option::unwrap_or_default);
        let (for_ms, keep_firing_for_ms) = (duration("for")?, duration("keep_firing_for")?);
        let keep_firing_unscraped_for_ms = duration("keep_firing_unscraped_for")?;
        let mut map = |name| fields.take(name).map(texts).transpose().map(Option::unwrap_or_default);
        let (labels, annotations) = (map("labels")?, map("annotations")?);
        let count_first_value = fields.take("count_first_value").map(Node::boolean).transpose()?.unwrap_or_default();
        unknown.extend(unknown_fields(&fields)?);
        Ok(Written {
            record,
            alert,
            expr,
            count_first_value,
            for_ms,
            keep_firing_for_ms,
            keep_firing_unscraped_for_ms,
            labels,
            annotations,
        })
    }
}

fn texts(node: &Node) -> Result<PlacedTexts, YamlError> {
    node.map()?.iter().map(|(name, text)| Ok((name.name.clone(), (name.position, text.text()?.to_owned())))).collect()
}

fn plain(texts: PlacedTexts) -> LabelSet {
    texts.into_iter().map(|(name, (_, text))| (name, text)).collect()
}

fn limit(node: &Node) -> Result<usize, YamlError> {
    // Prometheus treats a negative limit as no limit.
    Ok(usize::try_from(node.integer()?).unwrap_or(0))
}

/// Rules of equal name and labels: they write the same series, or make the same alerts.
fn duplicates(groups: &[GroupDefinition], positions: &[Position]) -> Vec<Problem> {
    let mut known: HashMap<(&str, &LabelSet), Position> = HashMap::new();
    let mut found = Vec::new();
    let rules = groups.iter().flat_map(|group| group.rules.iter().enumerate().map(move |(index, rule)| (group, index, rule)));
    for ((group, index, rule), position) in rules.zip(positions) {
        if let Some(first) = known.get(&(&*rule.name, &rule.labels)) {
            let place = RuleLocation { group: group.name.clone(), number: index + 1, name: rule.name.clone() };
            let cause = format!("the rule in line {} has the same name and labels; both give the same series", first.line);
            found.push(Problem { position: *position, rule: Some(place), cause });
        } else {
            known.insert((&rule.name, &rule.labels), *position);
        }
    }
    found
}
