//! The two kinds of label sets, as in Prometheus: [`Labels`] identifies a series and is shared; [`LabelSet`] is changed in place.

mod set;

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::quote::quote;

pub use set::LabelSet;

/// The label that holds the metric name.
pub const METRIC_NAME: &str = "__name__";
/// The label that holds a classic histogram bucket's upper bound.
pub const BUCKET_LABEL: &str = "le";
/// The label that holds the type of a metric, where type-and-unit labels are in use.
pub const TYPE_LABEL: &str = "__type__";
/// The label that holds the unit of a metric, where type-and-unit labels are in use.
pub const UNIT_LABEL: &str = "__unit__";

/// One name with its value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Label {
    pub name: Arc<str>,
    pub value: Arc<str>,
}

/// Orders by name, then value. Series of one source share their strings, so most comparisons need only the pointers.
impl Ord for Label {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let compare = |left: &Arc<str>, right: &Arc<str>| if Arc::ptr_eq(left, right) { Ordering::Equal } else { left.cmp(right) };
        compare(&self.name, &other.name).then_with(|| compare(&self.value, &other.value))
    }
}

impl PartialOrd for Label {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Label {
    pub fn new(name: impl Into<Arc<str>>, value: impl Into<Arc<str>>) -> Self {
        Self { name: name.into(), value: value.into() }
    }
}

/// A set of labels.
///
/// Invariants: sorted by name, no name twice, no empty value (an empty value means that the label is absent; but see
/// [`Labels::keeping_empty`]). Cloning copies one pointer.
/// The order of two sets is Prometheus's: label by label, name before value, and a set that is a prefix of the other comes first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Labels(Arc<[Label]>);

static EMPTY: LazyLock<Arc<[Label]>> = LazyLock::new(|| Arc::from(Vec::new()));

impl Labels {
    /// The set without labels; allocates nothing.
    pub fn empty() -> Self {
        Self(Arc::clone(&EMPTY))
    }

    /// Sorts `labels`, drops empty values; for a duplicate name the last value wins.
    pub fn from_vec(mut labels: Vec<Label>) -> Self {
        labels.sort_by(|a, b| a.name.cmp(&b.name));
        labels.dedup_by(|later, earlier| {
            let same = later.name == earlier.name;
            if same {
                std::mem::swap(later, earlier);
            }
            same
        });
        labels.retain(|label| !label.value.is_empty());
        Self::from_sorted(labels)
    }

    /// Takes labels that already satisfy the invariants.
    pub fn from_sorted(labels: Vec<Label>) -> Self {
        debug_assert!(labels.windows(2).all(|pair| pair[0].name < pair[1].name), "labels out of order or doubled: {labels:?}");
        if labels.is_empty() { Self::empty() } else { Self(labels.into()) }
    }

    /// The set of these pairs.
    pub fn from_pairs<N: AsRef<str>, V: AsRef<str>>(pairs: impl IntoIterator<Item = (N, V)>) -> Self {
        Self::from_vec(pairs.into_iter().map(|(name, value)| Label::new(name.as_ref(), value.as_ref())).collect())
    }

    /// The labels of `set`, even the empty ones, which templates show. Never the labels of a series.
    pub fn keeping_empty(set: &LabelSet) -> Self {
        Self(set.iter().map(|(name, value)| Label::new(name, value)).collect())
    }

    /// Names and values, by name.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.iter().map(|label| (&*label.name, &*label.value))
    }

    /// The value of `name`, empty when there is none.
    #[inline]
    pub fn get(&self, name: &str) -> &str {
        self.find(name).map_or("", |label| &label.value)
    }

    /// The value of `name` as shared text.
    pub fn get_shared(&self, name: &str) -> Option<&Arc<str>> {
        self.find(name).map(|label| &label.value)
    }

    /// Whether there is a label `name`.
    #[inline]
    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// The metric name, empty when there is none.
    pub fn metric_name(&self) -> &str {
        self.get(METRIC_NAME)
    }

    /// The labels in order.
    pub fn iter(&self) -> std::slice::Iter<'_, Label> {
        self.0.iter()
    }

    /// The labels in order, as a slice.
    pub fn as_slice(&self) -> &[Label] {
        &self.0
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Only the labels for which `keep` returns true. Shares the set when nothing is dropped.
    pub fn filter(&self, keep: impl Fn(&str) -> bool) -> Self {
        if self.iter().all(|label| keep(&label.name)) {
            return self.clone();
        }
        Self::from_sorted(self.iter().filter(|label| keep(&label.name)).cloned().collect())
    }

    /// The set without `name`. Shares the set when it has no such label.
    pub fn without(&self, name: &str) -> Self {
        if self.has(name) { self.filter(|other| other != name) } else { self.clone() }
    }

    /// The set with `name` set to `value`; an empty value removes the label.
    pub fn with(&self, name: impl Into<Arc<str>>, value: impl Into<Arc<str>>) -> Self {
        let label = Label::new(name, value);
        let (before, rest) = self.0.split_at(self.0.partition_point(|other| other.name < label.name));
        let after = if rest.first().is_some_and(|other| other.name == label.name) { &rest[1..] } else { rest };
        let label = (!label.value.is_empty()).then_some(label);
        Self(before.iter().cloned().chain(label).chain(after.iter().cloned()).collect())
    }

    /// The set with each of `labels` set in turn, as by [`Self::with`].
    pub fn with_all(&self, labels: impl IntoIterator<Item = Label>) -> Self {
        self.iter().cloned().chain(labels).collect()
    }

    #[inline]
    fn find(&self, name: &str) -> Option<&Label> {
        // Label sets are short: a linear walk over neighbours beats a binary search up to a dozen entries.
        if self.0.len() <= 12 {
            return self.0.iter().find(|label| &*label.name == name);
        }
        let at = self.0.binary_search_by(|label| (*label.name).cmp(name)).ok()?;
        Some(&self.0[at])
    }
}

impl Default for Labels {
    fn default() -> Self {
        Self::empty()
    }
}

impl Hash for Labels {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for label in self.iter() {
            state.write(label.name.as_bytes());
            state.write_u8(0xff);
            state.write(label.value.as_bytes());
            state.write_u8(0xff);
        }
    }
}

impl<'a> IntoIterator for &'a Labels {
    type Item = &'a Label;
    type IntoIter = std::slice::Iter<'a, Label>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl FromIterator<Label> for Labels {
    fn from_iter<I: IntoIterator<Item = Label>>(labels: I) -> Self {
        Self::from_vec(labels.into_iter().collect())
    }
}

impl Serialize for Labels {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.pairs())
    }
}

impl<'de> Deserialize<'de> for Labels {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        LabelSet::deserialize(deserializer).map(Self::from_pairs)
    }
}

/// `{a="1", b="2"}`, the metric name as an ordinary label, as Prometheus prints label sets.
impl fmt::Display for Labels {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("{")?;
        for (index, label) in self.iter().enumerate() {
            if index > 0 {
                out.write_str(", ")?;
            }
            write_label_name(out, &label.name)?;
            write!(out, "={}", quote(&label.value))?;
        }
        out.write_str("}")
    }
}

impl fmt::Debug for Labels {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

/// Writes a label name as it appears in a query: bare when it is a classic name, else quoted.
pub fn write_label_name(out: &mut impl fmt::Write, name: &str) -> fmt::Result {
    if is_classic_label_name(name) { out.write_str(name) } else { out.write_str(&quote(name)) }
}

/// Whether `name` needs no quotes: `[a-zA-Z_][a-zA-Z0-9_]*`.
pub fn is_classic_label_name(name: &str) -> bool {
    let bytes = name.as_bytes();
    !bytes.is_empty() && !bytes[0].is_ascii_digit() && bytes.iter().all(|&byte| byte == b'_' || byte.is_ascii_alphanumeric())
}

/// Whether a metric name is valid without quotes: like a label name, but it may contain colons.
#[inline]
pub fn is_legacy_metric_name(name: &str) -> bool {
    let mut bytes = name.bytes();
    bytes.next().is_some_and(|first| first.is_ascii_alphabetic() || matches!(first, b'_' | b':'))
        && bytes.all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b':'))
}

/// Which names are allowed (`metric_name_validation_scheme`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum NameValidation {
    /// Any text that is not empty.
    #[default]
    Utf8,
    /// Letters, digits, `_`, and `:` in names of metrics.
    Legacy,
}

impl NameValidation {
    /// Whether a label may have this name.
    pub fn allows_label(self, name: &str) -> bool {
        match self {
            NameValidation::Utf8 => !name.is_empty(),
            NameValidation::Legacy => is_classic_label_name(name),
        }
    }

    /// Whether a metric may have this name.
    pub fn allows_metric(self, name: &str) -> bool {
        match self {
            NameValidation::Utf8 => !name.is_empty(),
            NameValidation::Legacy => is_legacy_metric_name(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_is_sorted_unique_and_without_empty_values() {
        let labels = Labels::from_pairs([("z", "1"), ("a", "2"), ("z", "3"), ("empty", "")]);
        assert_eq!(labels.to_string(), r#"{a="2", z="3"}"#);
        assert_eq!((labels.get("z"), labels.get("empty"), labels.has("empty")), ("3", "", false));
    }

    #[test]
    fn a_later_empty_value_removes_the_label() {
        assert!(Labels::from_pairs([("a", "1"), ("a", "")]).is_empty());
    }

    #[test]
    fn changes_keep_the_order() {
        let (labels, changes) = (Labels::from_pairs([("b", "1"), ("d", "1")]), [("c", "1"), ("a", "3"), ("b", ""), ("c", "2"), ("x", "")]);
        let expected = Labels::from_pairs([("a", "3"), ("c", "2"), ("d", "1")]);
        assert_eq!(labels.with_all(changes.map(|(name, value)| Label::new(name, value))), expected);
        assert_eq!(changes.into_iter().fold(labels, |labels, (name, value)| labels.with(name, value)), expected);
    }

    #[test]
    fn names_beyond_the_classic_form_are_quoted() {
        assert_eq!(Labels::from_pairs([("a.b", "x\"y")]).to_string(), r#"{"a.b"="x\"y"}"#);
    }

    #[test]
    fn names_follow_their_scheme() {
        assert!(
            is_legacy_metric_name("a:b") && !is_classic_label_name("a:b") && !is_classic_label_name("1a") && !is_classic_label_name("")
        );
        assert!(NameValidation::Utf8.allows_label("a.b") && !NameValidation::Legacy.allows_label("a.b"));
    }

    #[test]
    fn order_is_label_by_label() {
        let short = Labels::from_pairs([("a", "1")]);
        let long = Labels::from_pairs([("a", "1"), ("b", "0")]);
        let other = Labels::from_pairs([("a", "2")]);
        assert!(short < long && long < other);
    }
}
