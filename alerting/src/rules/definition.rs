//! Groups and rules as people write them, and as the ruler API prints them.

use model::labels::LabelSet;
use model::time_text::format_duration_ms;
use serde::{Serialize, Serializer};

/// A group of rules. Serialises to the form that it is read from: YAML for the ruler API, JSON where that is
/// wanted.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct GroupDefinition {
    pub name: String,
    /// None: the server's evaluation interval.
    #[serde(rename = "interval", serialize_with = "duration", skip_serializing_if = "Option::is_none")]
    pub interval_ms: Option<i64>,
    /// How far in the past queries are evaluated. `None`: the server's rule query offset.
    #[serde(rename = "query_offset", serialize_with = "duration", skip_serializing_if = "Option::is_none")]
    pub query_offset_ms: Option<i64>,
    /// Limit on the alerts or series of one rule; 0 is no limit.
    #[serde(skip_serializing_if = "is_zero")]
    pub limit: usize,
    /// For all rules; a rule's own label wins.
    #[serde(skip_serializing_if = "LabelSet::is_empty")]
    pub labels: LabelSet,
    pub rules: Vec<RuleDefinition>,
}

/// One rule.
#[derive(Clone, Debug, PartialEq)]
pub struct RuleDefinition {
    /// The name of the recorded series, or of the alert.
    pub name: String,
    pub expr: String,
    /// See [`promql::engine::QueryOptions::count_first_value`].
    pub count_first_value: bool,
    /// Templates in alerting rules, plain strings in recording rules.
    pub labels: LabelSet,
    pub kind: RuleKind,
}

#[derive(Clone, Debug, PartialEq)]
pub enum RuleKind {
    Record,
    Alert {
        for_ms: i64,
        keep_firing_for_ms: i64,
        /// A Tern extension: the longest time that an alert keeps firing while its target is not scraped; 0 disables it.
        keep_firing_unscraped_for_ms: i64,
        annotations: LabelSet,
    },
}

impl RuleDefinition {
    pub fn is_alert(&self) -> bool {
        matches!(self.kind, RuleKind::Alert { .. })
    }
}

/// The fields in the order and with the names of a rule file.
#[derive(Serialize)]
struct Written<'r> {
    #[serde(skip_serializing_if = "Option::is_none")]
    record: Option<&'r str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    alert: Option<&'r str>,
    expr: &'r str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    count_first_value: bool,
    #[serde(rename = "for", serialize_with = "duration", skip_serializing_if = "Option::is_none")]
    for_ms: Option<i64>,
    #[serde(rename = "keep_firing_for", serialize_with = "duration", skip_serializing_if = "Option::is_none")]
    keep_firing_for_ms: Option<i64>,
    #[serde(rename = "keep_firing_unscraped_for", serialize_with = "duration", skip_serializing_if = "Option::is_none")]
    keep_firing_unscraped_for_ms: Option<i64>,
    #[serde(skip_serializing_if = "LabelSet::is_empty")]
    labels: &'r LabelSet,
    #[serde(skip_serializing_if = "Option::is_none")]
    annotations: Option<&'r LabelSet>,
}

impl Serialize for RuleDefinition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let given = |millis: i64| (millis != 0).then_some(millis);
        let (name, expr, labels) = (Some(&*self.name), &*self.expr, &self.labels);
        let count_first_value = self.count_first_value;
        let written = match &self.kind {
            RuleKind::Record => Written {
                record: name,
                alert: None,
                expr,
                count_first_value,
                for_ms: None,
                keep_firing_for_ms: None,
                keep_firing_unscraped_for_ms: None,
                labels,
                annotations: None,
            },
            RuleKind::Alert { for_ms, keep_firing_for_ms, keep_firing_unscraped_for_ms, annotations } => Written {
                record: None,
                alert: name,
                expr,
                count_first_value,
                for_ms: given(*for_ms),
                keep_firing_for_ms: given(*keep_firing_for_ms),
                keep_firing_unscraped_for_ms: given(*keep_firing_unscraped_for_ms),
                labels,
                annotations: Some(annotations).filter(|annotations| !annotations.is_empty()),
            },
        };
        written.serialize(serializer)
    }
}

fn duration<S: Serializer>(millis: &Option<i64>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format_duration_ms(millis.unwrap_or_default()))
}

#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(limit: &usize) -> bool {
    *limit == 0
}
