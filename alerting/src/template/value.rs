//! The values of templates.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::labels::{Label, Labels};

use super::time::{Named, Time};
use crate::zone::Zone;

/// A value of a template. Cloning copies at most a pointer and a counter.
#[derive(Clone, Debug, Default)]
pub enum Value {
    /// Go's nil: the value of a missing key in a `map[string]any`.
    #[default]
    Nothing,
    Boolean(bool),
    Integer(i64),
    Number(f64),
    Text(Arc<str>),
    /// A string that is exempt from contextual escaping.
    Safe(SafeKind, Arc<str>),
    List(List),
    Map(Map),
    /// Named members, as Go's structs have them: asking for another name is an error.
    Record(Arc<Record>),
    /// A string map without methods, as `$labels` in rules. A missing name gives "".
    TextMap(Labels),
    /// A string map with the methods that notifications have: `SortedPairs`, `Names`, `Values`, `Remove`.
    LabelSet(Labels),
    Pair(Label),
    Pairs(Arc<[Label]>),
    Alert(Arc<TemplateAlert>),
    /// With the methods `Firing` and `Resolved`.
    Alerts(Arc<[Arc<TemplateAlert>]>),
    Time(Time),
    Named(Named),
    Zone(Zone),
    /// Nanoseconds.
    Duration(i64),
    Sample(Arc<TemplateSample>),
}

/// A list of values. It stores its nesting depth, so that checking the depth needs no traversal.
#[derive(Clone, Debug, Default)]
pub struct List {
    elements: Arc<[Value]>,
    depth: u32,
}

/// Any values by key, in the order of the keys.
#[derive(Clone, Debug, Default)]
pub struct Map {
    entries: Arc<BTreeMap<Arc<str>, Value>>,
    depth: u32,
}

impl List {
    pub fn new(elements: Vec<Value>) -> List {
        let depth = elements.iter().map(Value::depth).max().unwrap_or(0) + 1;
        List { elements: elements.into(), depth }
    }

    pub fn elements(&self) -> &[Value] {
        &self.elements
    }
}

impl Map {
    pub fn new(entries: BTreeMap<Arc<str>, Value>) -> Map {
        let depth = entries.values().map(Value::depth).max().unwrap_or(0) + 1;
        Map { entries: entries.into(), depth }
    }

    pub fn entries(&self) -> &BTreeMap<Arc<str>, Value> {
        &self.entries
    }
}

impl Value {
    /// The memory of a text, or of the slots of a list or map; what is in them is shared.
    pub(super) fn own_bytes(&self) -> usize {
        match self {
            Value::Text(text) | Value::Safe(_, text) => text.len(),
            Value::List(list) => size_of_val(list.elements()),
            Value::Map(map) => map.entries().len() * 2 * size_of::<(Arc<str>, Value)>(),
            Value::TextMap(set) | Value::LabelSet(set) => size_of_val(set.as_slice()),
            Value::Pairs(pairs) => size_of_val(&**pairs),
            Value::Alerts(alerts) => size_of_val(&**alerts),
            _ => 0,
        }
    }

    /// The nesting depth of lists and maps. (Records are created by Tern, not by templates.)
    pub(super) fn depth(&self) -> u32 {
        match self {
            Value::List(list) => list.depth,
            Value::Map(map) => map.depth,
            _ => 0,
        }
    }

    /// A text, whether marked as safe or not.
    pub fn as_text(&self) -> Option<&Arc<str>> {
        match self {
            Value::Text(text) | Value::Safe(_, text) => Some(text),
            _ => None,
        }
    }

    /// Whether `if` treats it as true: anything but zero, nil and empty values.
    pub fn is_true(&self) -> bool {
        match self {
            Value::Nothing => false,
            Value::Boolean(truth) => *truth,
            Value::Integer(number) | Value::Duration(number) => *number != 0,
            Value::Named(named) => named.number != 0,
            Value::Number(number) => *number != 0.0,
            Value::Text(text) | Value::Safe(_, text) => !text.is_empty(),
            Value::List(list) => !list.elements.is_empty(),
            Value::Map(map) => !map.entries.is_empty(),
            Value::TextMap(set) | Value::LabelSet(set) => !set.is_empty(),
            Value::Pairs(pairs) => !pairs.is_empty(),
            Value::Alerts(alerts) => !alerts.is_empty(),
            Value::Record(_) | Value::Pair(_) | Value::Alert(_) | Value::Time(_) | Value::Zone(_) | Value::Sample(_) => true,
        }
    }

    /// The type's name in Go, for messages.
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Value::Nothing => "nil",
            Value::Boolean(_) => "bool",
            Value::Integer(_) => "int",
            Value::Number(_) => "float64",
            Value::Text(_) | Value::Safe(..) => "string",
            Value::List(_) => "[]interface {}",
            Value::Map(_) => "map[string]interface {}",
            Value::Record(_) => "template.Data",
            Value::TextMap(_) => "map[string]string",
            Value::LabelSet(_) => "template.KV",
            Value::Pair(_) => "template.Pair",
            Value::Pairs(_) => "template.Pairs",
            Value::Alert(_) => "template.Alert",
            Value::Alerts(_) => "template.Alerts",
            Value::Time(_) => "time.Time",
            Value::Named(Named { is_month: true, .. }) => "time.Month",
            Value::Named(_) => "time.Weekday",
            Value::Zone(_) => "*time.Location",
            Value::Duration(_) => "time.Duration",
            Value::Sample(_) => "*template.sample",
        }
    }
}

/// The context in which a string is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SafeKind {
    Html,
    Url,
}

/// An alert as notifications show it.
#[derive(Clone, Debug, PartialEq)]
pub struct TemplateAlert {
    /// Else it is resolved.
    pub firing: bool,
    pub labels: Labels,
    pub annotations: Labels,
    pub starts_at: Time,
    /// [`Time::ZERO`] while it fires.
    pub ends_at: Time,
    pub generator_url: Arc<str>,
    pub fingerprint: Arc<str>,
}

/// An element of a query's result.
#[derive(Clone, Debug)]
pub struct TemplateSample {
    pub labels: Labels,
    /// A number, or the text of a native histogram.
    pub value: Value,
}

/// Named members in the order given.
#[derive(Clone, Debug, Default)]
pub struct Record(Vec<Member>);

#[derive(Clone, Debug)]
struct Member {
    name: &'static str,
    json_name: &'static str,
    value: Value,
}

impl Record {
    pub fn new() -> Record {
        Record::default()
    }

    /// Adds a member. `json_name` is how `toJson` calls it.
    pub fn with(mut self, name: &'static str, json_name: &'static str, value: impl Into<Value>) -> Record {
        self.0.push(Member { name, json_name, value: value.into() });
        self
    }

    pub fn get(&self, name: &str) -> Option<&Value> {
        self.0.iter().find(|member| member.name == name).map(|member| &member.value)
    }

    /// JSON names and values in order.
    pub(super) fn json_members(&self) -> impl Iterator<Item = (&'static str, &Value)> {
        self.0.iter().map(|member| (member.json_name, &member.value))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Value> {
        self.0.iter().map(|member| &member.value)
    }
}

/// `alertname` first, then by name: the order in which notifications show labels.
pub(super) fn sorted_pairs(set: &Labels) -> Arc<[Label]> {
    let (first, others): (Vec<Label>, Vec<Label>) = set.iter().cloned().partition(|pair| &*pair.name == "alertname");
    first.into_iter().chain(others).collect()
}

impl From<&str> for Value {
    fn from(text: &str) -> Value {
        Value::Text(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Value {
        Value::Text(text.into())
    }
}

impl From<Arc<str>> for Value {
    fn from(text: Arc<str>) -> Value {
        Value::Text(text)
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Value {
        Value::Number(number)
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Value {
        Value::Integer(number)
    }
}

impl From<bool> for Value {
    fn from(truth: bool) -> Value {
        Value::Boolean(truth)
    }
}

/// Label sets of notifications; for the plain map of rules write `Value::TextMap`.
impl From<Labels> for Value {
    fn from(set: Labels) -> Value {
        Value::LabelSet(set)
    }
}

impl From<Vec<Value>> for Value {
    fn from(elements: Vec<Value>) -> Value {
        Value::List(List::new(elements))
    }
}

impl From<BTreeMap<Arc<str>, Value>> for Value {
    fn from(entries: BTreeMap<Arc<str>, Value>) -> Value {
        Value::Map(Map::new(entries))
    }
}

impl From<Vec<TemplateAlert>> for Value {
    fn from(alerts: Vec<TemplateAlert>) -> Value {
        Value::Alerts(alerts.into_iter().map(Arc::new).collect())
    }
}

impl From<Record> for Value {
    fn from(record: Record) -> Value {
        Value::Record(Arc::new(record))
    }
}

impl From<Time> for Value {
    fn from(time: Time) -> Value {
        Value::Time(time)
    }
}
