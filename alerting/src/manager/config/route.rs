//! `route`, `inhibit_rules` and `time_intervals` as written in the file.

use std::collections::{BTreeMap, HashSet};

use model::labels::{LabelSet, is_classic_label_name};
use model::matcher::{MatchOp, Matcher};
use serde_yaml_ng::{Mapping, Value};
use yaml::section::Fields;
use yaml::setting::Context;
use yaml::{Node, Position, YamlError};

use super::budget::{Budget, VALUE_BYTES};
use super::setting::{DurationMs, Setting};
use crate::duration::duration_ms;
use crate::manager::matcher::{matcher_text, matchers_text, new_matcher, parse_matchers_with};
use crate::manager::time_interval::{InclusiveRange, Location, MinuteRange, TimeInterval, minute_text, weekday_name};

/// By which labels the alerts of a route are grouped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupBy {
    /// `['...']`: every label set is a group.
    All,
    /// Without labels all alerts of the route are one group.
    Labels(Vec<String>),
}

/// A node of the routing tree. Unset fields are inherited from the parent, except matchers, time intervals, `continue` and `routes`.
#[derive(Clone, Debug, Default)]
pub struct Route {
    pub position: Position,
    pub receiver: String,
    pub group_by: Option<GroupBy>,
    /// From `match`, `match_re` and `matchers`, sorted.
    pub matchers: Vec<Matcher>,
    pub mute_time_intervals: Vec<String>,
    pub active_time_intervals: Vec<String>,
    pub continues: bool,
    pub group_wait_ms: Option<i64>,
    pub group_interval_ms: Option<i64>,
    pub repeat_interval_ms: Option<i64>,
    /// A Tern extension: resolved alerts do not wait for `group_interval`, and are sent in separate notifications.
    pub resolved_at_once: Option<bool>,
    /// Route labels: templates that are rendered over the group and passed to receivers.
    pub labels: LabelSet,
    pub routes: Vec<Route>,
}

impl Route {
    pub fn read(node: &Node, context: &Context, budget: &mut Budget) -> Result<Self, YamlError> {
        let mut fields = Fields::of(node, "route")?;
        let mut route = Route { position: node.position, ..Route::default() };
        route.receiver = fields.take("receiver").map_or(Ok(""), Node::text)?.to_owned();
        route.group_by = fields.take("group_by").map(read_group_by).transpose()?;
        route.matchers = read_matchers(&mut fields, ["match", "match_re", "matchers"], budget)?;
        route.mute_time_intervals = names(fields.take("mute_time_intervals"))?;
        route.active_time_intervals = names(fields.take("active_time_intervals"))?;
        route.continues = fields.take("continue").map_or(Ok(false), Node::boolean)?;
        route.group_wait_ms = fields.take("group_wait").map(duration_ms).transpose()?;
        route.group_interval_ms = read_interval(&mut fields, "group_interval")?;
        route.repeat_interval_ms = read_interval(&mut fields, "repeat_interval")?;
        route.resolved_at_once = fields.take("resolved_at_once").map(Node::boolean).transpose()?;
        route.labels = fields.take("labels").map_or(Ok(LabelSet::new()), |node| LabelSet::read(node, context))?;
        if route.labels.contains("") {
            return Err(node.error("invalid label name \"\" in route labels"));
        }
        route.routes = fields
            .take("routes")
            .map_or(Ok(&[][..]), Node::list)?
            .iter()
            .map(|node| Route::read(node, context, budget))
            .collect::<Result<_, _>>()?;
        fields.finish_in(context)?;
        Ok(route)
    }

    /// The most that the routing tree copies from this node to each node below it.
    pub(super) fn passed_on_bytes(&self) -> usize {
        let group_by = if let Some(GroupBy::Labels(names)) = &self.group_by { names.as_slice() } else { &[] };
        let texts = self.labels.iter().flat_map(<[&str; 2]>::from).chain(group_by.iter().chain([&self.receiver]).map(String::as_str));
        matchers_text(&self.matchers).len() + texts.map(|text| VALUE_BYTES + text.len()).sum::<usize>()
    }

    /// Charges the nodes of the routing tree for this route and all below it.
    pub(super) fn charge(&self, inherited_bytes: usize, budget: &mut Budget) -> Result<(), YamlError> {
        let bytes = inherited_bytes + self.passed_on_bytes();
        budget.route(bytes).map_err(|message| YamlError::new(self.position, message))?;
        self.routes.iter().try_for_each(|route| route.charge(bytes, budget))
    }

    /// The node and all below it, parents first.
    pub fn walk(&self) -> Vec<&Route> {
        let mut found = vec![self];
        self.routes.iter().for_each(|route| found.extend(route.walk()));
        found
    }

    pub fn print(&self) -> Value {
        let mut map = Mapping::new();
        let mut add = |name: &str, value: Option<Value>| {
            if let Some(value) = value {
                map.insert(name.into(), value);
            }
        };
        add("receiver", self.receiver.print());
        add(
            "group_by",
            self.group_by.as_ref().map(|group_by| match group_by {
                GroupBy::All => Value::Sequence(vec!["...".into()]),
                GroupBy::Labels(names) => Value::Sequence(names.iter().map(|name| name.as_str().into()).collect()),
            }),
        );
        add("matchers", print_matchers(&self.matchers));
        add("mute_time_intervals", self.mute_time_intervals.print());
        add("active_time_intervals", self.active_time_intervals.print());
        // A route that prints as nothing but a comment would be lost.
        add("continue", self.continues.print().or(self.resolved_at_once.map(|_| false.into())));
        add("routes", (!self.routes.is_empty()).then(|| Value::Sequence(self.routes.iter().map(Route::print).collect())));
        add("group_wait", self.group_wait_ms.and_then(|millis| DurationMs(millis).print()));
        add("group_interval", self.group_interval_ms.and_then(|millis| DurationMs(millis).print()));
        add("repeat_interval", self.repeat_interval_ms.and_then(|millis| DurationMs(millis).print()));
        add("#resolved_at_once", self.resolved_at_once.map(Value::Bool));
        add("labels", self.labels.print());
        Value::Mapping(map)
    }
}

/// A list of strings; none if the field is absent.
pub(super) fn names(list: Option<&Node>) -> Result<Vec<String>, YamlError> {
    list.map_or(Ok(&[][..]), Node::list)?.iter().map(|name| name.text().map(str::to_owned)).collect()
}

fn read_interval(fields: &mut Fields, name: &'static str) -> Result<Option<i64>, YamlError> {
    let Some(node) = fields.take(name) else { return Ok(None) };
    match duration_ms(node)? {
        0 => Err(node.error(format!("{name} cannot be zero"))),
        millis => Ok(Some(millis)),
    }
}

fn read_group_by(node: &Node) -> Result<GroupBy, YamlError> {
    let names = names(Some(node))?;
    let labels: Vec<String> = names.iter().filter(|name| *name != "...").cloned().collect();
    if labels.len() < names.len() {
        let alone = labels.is_empty();
        let refusal = || node.error("cannot have wildcard group_by (`...`) and other labels at the same time");
        return if alone { Ok(GroupBy::All) } else { Err(refusal()) };
    }
    let mut seen = HashSet::new();
    for name in &labels {
        if name.is_empty() {
            return Err(node.error("invalid label name \"\" in group_by list"));
        }
        if !seen.insert(name) {
            return Err(node.error(format!("duplicated label {name:?} in group_by")));
        }
    }
    Ok(GroupBy::Labels(labels))
}

/// Reads and sorts the matchers from a map of values, a map of regular expressions and a list.
fn read_matchers(
    fields: &mut Fields,
    [values, expressions, list]: [&'static str; 3],
    budget: &mut Budget,
) -> Result<Vec<Matcher>, YamlError> {
    let mut matchers = Vec::new();
    for (field, operator) in [(values, MatchOp::Equal), (expressions, MatchOp::Regex)] {
        for (key, value) in fields.take(field).map_or(Ok(&[][..]), Node::map)? {
            let name = key.name.as_str();
            if !is_classic_label_name(name) {
                return Err(key.error(format!("invalid label name {name:?}; `{list}` takes any name")));
            }
            if operator == MatchOp::Regex && value.is_null() {
                return Err(value.error(format!("invalid regexp value for {name:?}; write an expression, or \"\" for a missing label")));
            }
            matchers.push(old_matcher(name, operator, value.text()?, budget).map_err(|message| value.error(message))?);
        }
    }
    for node in fields.take(list).map_or(Ok(&[][..]), Node::list)? {
        let parsed = parse_matchers_with(node.text()?, &mut |name, operator, value| budget.matcher(name, operator, value));
        // The error of one syntax may hide that the other has exceeded the budget.
        matchers.extend(budget.matcher_bytes(0).and(parsed).map_err(|message| node.error(message))?);
    }
    // The order in which they appear in group keys.
    matchers.sort_by(|left, right| (&left.name, &left.value, left.op).cmp(&(&right.name, &right.value, right.op)));
    Ok(matchers)
}

/// Alertmanager stores a `match_re` expression anchored. That text is part of group keys, by which services identify incidents.
fn old_matcher(name: &str, operator: MatchOp, value: &str, budget: &mut Budget) -> Result<Matcher, String> {
    if !operator.is_regex() {
        return budget.matcher(name, operator, value);
    }
    let anchored = format!("^(?:{value})$");
    if !budget.has_compiled(&anchored) {
        // It must be valid as it is written, too.
        new_matcher(name, operator, value)?;
    }
    budget.matcher(name, operator, &anchored)
}

fn print_matchers(matchers: &[Matcher]) -> Option<Value> {
    (!matchers.is_empty()).then(|| Value::Sequence(matchers.iter().map(|matcher| matcher_text(matcher).into()).collect()))
}

/// One of `inhibit_rules`: while a source alert fires, target alerts with the same values for the `equal` labels are muted.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InhibitRule {
    pub name: String,
    pub source_matchers: Vec<Matcher>,
    pub target_matchers: Vec<Matcher>,
    pub equal: Vec<String>,
}

impl InhibitRule {
    pub fn read(node: &Node, context: &Context, budget: &mut Budget) -> Result<Self, YamlError> {
        let mut fields = Fields::of(node, "inhibit_rules")?;
        let rule = InhibitRule {
            name: fields.take("name").map_or(Ok(""), Node::text)?.to_owned(),
            source_matchers: read_matchers(&mut fields, ["source_match", "source_match_re", "source_matchers"], budget)?,
            target_matchers: read_matchers(&mut fields, ["target_match", "target_match_re", "target_matchers"], budget)?,
            equal: names(fields.take("equal"))?,
        };
        fields.finish_in(context)?;
        if rule.equal.iter().any(String::is_empty) {
            return Err(node.error("invalid label name \"\" in equal list"));
        }
        Ok(rule)
    }

    pub fn print(&self) -> Value {
        let parts = [
            ("name", self.name.print()),
            ("source_matchers", print_matchers(&self.source_matchers)),
            ("target_matchers", print_matchers(&self.target_matchers)),
            ("equal", self.equal.print()),
        ];
        Value::Mapping(parts.into_iter().filter_map(|(name, value)| Some((name.into(), value?))).collect())
    }
}

/// Reads `time_intervals` into `known`, by their names. No unknown field is left out: an interval without one of its conditions would
/// mute for longer.
pub fn read_time_intervals(list: &Node, known: &mut BTreeMap<String, Vec<TimeInterval>>) -> Result<(), YamlError> {
    for node in list.list()? {
        let mut fields = Fields::of(node, "time_intervals")?;
        let name = fields.take("name").map_or(Ok(""), Node::text)?;
        if name.is_empty() {
            return Err(node.error("missing name in time interval"));
        }
        let elements = fields.take("time_intervals").map_or(Ok(&[][..]), Node::list)?;
        let intervals = elements.iter().map(read_time_interval).collect::<Result<_, _>>()?;
        fields.finish()?;
        if known.insert(name.to_owned(), intervals).is_some() {
            return Err(node.error(format!("time interval {name:?} is not unique")));
        }
    }
    Ok(())
}

fn read_time_interval(node: &Node) -> Result<TimeInterval, YamlError> {
    let mut fields = Fields::of(node, "time_intervals")?;
    let mut spans = |field: &'static str, parse: fn(&str) -> Result<InclusiveRange, String>| {
        let elements = fields.take(field).map_or(Ok(&[][..]), Node::list)?;
        elements
            .iter()
            .map(|node| parse(node.text()?).map_err(|message| node.error(message)))
            .collect::<Result<Vec<InclusiveRange>, YamlError>>()
    };
    let interval = TimeInterval {
        weekdays: spans("weekdays", InclusiveRange::weekdays)?,
        days_of_month: spans("days_of_month", InclusiveRange::days_of_month)?,
        months: spans("months", InclusiveRange::months)?,
        years: spans("years", InclusiveRange::years)?,
        times: fields.take("times").map_or(Ok(&[][..]), Node::list)?.iter().map(read_times).collect::<Result<_, _>>()?,
        location: match fields.take("location") {
            Some(node) => {
                Some(Location::new(node.text()?).map_err(|message| node.error(format!("{message}; write a name such as Europe/Berlin")))?)
            }
            None => None,
        },
    };
    fields.finish()?;
    Ok(interval)
}

fn read_times(node: &Node) -> Result<MinuteRange, YamlError> {
    let mut fields = Fields::of(node, "times")?;
    let mut time = |name| fields.take(name).map_or(Ok(""), Node::text);
    let (start, end) = (time("start_time")?, time("end_time")?);
    fields.finish()?;
    MinuteRange::new(start, end).map_err(|message| node.error(message))
}

/// A time interval in the file's format.
pub fn print_time_interval(interval: &TimeInterval) -> Value {
    let texts = |texts: Vec<String>| texts.print();
    let time = |range: &MinuteRange| {
        let ends = [("start_time", range.start), ("end_time", range.end)];
        Value::Mapping(ends.into_iter().map(|(name, minute)| (name.into(), minute_text(minute).into())).collect())
    };
    let times = interval.times.iter().map(time).collect::<Vec<_>>();
    let parts = [
        ("times", (!times.is_empty()).then_some(Value::Sequence(times))),
        ("weekdays", texts(interval.weekdays.iter().map(|span| span.text(weekday_name)).collect())),
        ("days_of_month", texts(interval.days_of_month.iter().map(InclusiveRange::to_string).collect())),
        ("months", texts(interval.months.iter().map(InclusiveRange::to_string).collect())),
        ("years", texts(interval.years.iter().map(InclusiveRange::to_string).collect())),
        ("location", interval.location.as_ref().and_then(|location| location.name.print())),
    ];
    Value::Mapping(parts.into_iter().filter_map(|(name, value)| Some((name.into(), value?))).collect())
}
