//! Turns the result of an alerting rule's query into the labels and annotations of its alerts, within the limits on their size.
//!
//! One target must not stop a rule for all others. So the alerts that a rule has are always updated, and only new ones are refused.
//! If the queries of annotations take too long, alerts fire without them. If those of labels do, the alerts so far count, and no other
//! one resolves.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::ops::{Add, Sub};

use model::json::json_bytes;
use model::labels::{Label, LabelSet, Labels, METRIC_NAME};
use model::sample::SampleValue;
use promql::value::Sample;

use super::group::Rule;
use super::selection::target_of;
use super::state::{Alert, AlertState};
use super::step::Iteration;
use super::templates::templates;
use crate::template::{Context, Record, Template, Value};

/// The label that holds an alert's name.
pub const ALERT_NAME: &str = "alertname";
/// An alert with this label goes to the receiver, webhook URL or email address that it names, bypassing the routing tree. A rule's own
/// labels can set it, but a series cannot. In an alert posted to the API it can only name a receiver. It is never displayed.
pub const NOTIFY_LABEL: &str = "__notify__";

/// Limit on the size of one rule's alerts: labels, annotations and links. A larger state could not be read back from the store.
const ALERTS_BYTES_MAX: usize = 64 << 20;
/// Overhead of an alert, and of each label or annotation.
const ALERT_BYTES: usize = 128;
const PAIR_BYTES: usize = 16;
/// The number of copies of an alert in memory: in the state, in its series, encoded, and in transit to the alert manager.
const ALERT_COPIES: usize = 4;
/// The memory of a label or annotation beside its text, in all copies together: it is two strings in a map.
const PAIR_MEMORY_BYTES: usize = 256;
/// Targets whose series and alerts have up to so many bytes get their new alerts first. The next ones have four times as many, and so on.
const SMALL_TARGET_BYTES: usize = (16 << 10) - 1;
/// The largest targets get new alerts only while there is room for this fraction more, which is left to the others.
const SPARE_DIVISOR: usize = 8;
/// A rule without alerts gets up to so many, even if the others do not fit, so that somebody is notified.
const FIRST_ALERTS: usize = 10;
const QUERIES_SKIPPED: &str = "the queries in the templates of this rule took too long, and further ones were skipped; simplify them";

/// The query's result for one label set.
pub(super) struct Finding {
    pub value: f64,
    pub annotations: LabelSet,
}

/// The query's result by the labels of the alerts.
#[derive(Default)]
pub(super) struct Findings {
    pub by_labels: BTreeMap<Labels, Finding>,
    /// Why something was left out for its size or its time.
    pub refusal: Option<String>,
    /// Whether several series have the same alert. The first one counts.
    pub has_duplicates: bool,
    /// Whether the known alerts have got their memory too.
    pub is_reserved: bool,
}

/// The size of alerts, or of a part of one.
#[derive(Clone, Copy, Default)]
struct Size {
    /// Labels and annotations.
    pairs: usize,
    bytes: usize,
}

impl Size {
    fn of<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Size {
        pairs
            .into_iter()
            .map(|(name, text)| Size { pairs: 1, bytes: PAIR_BYTES + json_bytes(name) + json_bytes(text) })
            .fold(Size::default(), Add::add)
    }

    /// What each alert has beside its own labels and annotations: it is sent with its rule's link and the external labels.
    fn of_base(rule: &Rule, iteration: &Iteration<'_>) -> Size {
        Size::of(iteration.alert_labels.iter()) + Size { pairs: 0, bytes: ALERT_BYTES + iteration.external_url.len() + rule.link.len() }
    }

    fn of_alert(self, alert: &Alert) -> Size {
        self + Size::of(alert.labels.pairs()) + Size::of(alert.annotations.iter())
    }

    fn with_spare(self) -> Size {
        self + Size { pairs: self.pairs / SPARE_DIVISOR, bytes: self.bytes / SPARE_DIVISOR }
    }

    fn memory_bytes(self) -> usize {
        ALERT_COPIES * self.bytes + PAIR_MEMORY_BYTES * self.pairs
    }
}

impl Add for Size {
    type Output = Size;

    fn add(self, other: Size) -> Size {
        Size { pairs: self.pairs + other.pairs, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Size {
    type Output = Size;

    fn sub(self, other: Size) -> Size {
        Size { pairs: self.pairs.saturating_sub(other.pairs), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

/// The memory of these alerts of a rule, in all their copies, and the room for those of small targets.
pub(super) fn memory_bytes(rule: &Rule, alerts: &[Alert], iteration: &Iteration<'_>) -> usize {
    let base = Size::of_base(rule, iteration);
    alerts.iter().map(|alert| base.of_alert(alert)).fold(Size::default(), Add::add).with_spare().memory_bytes()
}

/// Expands the templates for each sample. `known` are the rule's alerts, sorted by their labels.
///
/// Small targets go first. Of targets of about the same size all new alerts are taken, or none: taking as many as fit would leave no
/// memory for the other rules of the group. But see [`FIRST_ALERTS`].
pub(super) fn findings(rule: &Rule, known: &[Alert], vector: Vec<Sample>, iteration: &Iteration<'_>) -> Result<Findings, String> {
    let (mut expansion, mut has_skipped_series) = (Expansion::new(rule, known, iteration)?, iteration.series_left_out.is_some());
    expansion.found.refusal = iteration.series_left_out.map(|cause| format!("series are left out, and no alert resolves: {cause}"));
    let mut sizes = split_by_target_size(known, vector, expansion.base).into_values().peekable();
    while let Some(samples) = sizes.next() {
        expansion.leaves_spare = sizes.peek().is_none();
        let (mut new, mut new_size, mut is_full) = (BTreeMap::new(), Size::default(), false);
        let has_none = expansion.found.by_labels.is_empty() && !known.iter().any(Alert::is_active);
        for sample in samples {
            let (data, value) = (expansion.template_data(&sample), sample.value.float().unwrap_or_default());
            let mut is_skipped = false;
            let labels = expansion.labels(&sample, &data, &mut is_skipped)?;
            if is_skipped {
                has_skipped_series = true;
                continue;
            }
            let old = labels.as_ref().and_then(|labels| known.binary_search_by(|alert| alert.labels.cmp(labels)).ok()).map(|at| &known[at]);
            match (labels, old) {
                (Some(labels), _) if new.contains_key(&labels) || expansion.found.by_labels.contains_key(&labels) => {
                    expansion.found.has_duplicates = true;
                }
                (Some(labels), Some(old)) if expansion.skips_queries() => {
                    expansion.found.by_labels.insert(labels, Finding { value, annotations: old.annotations.clone() });
                }
                (Some(labels), Some(old)) => {
                    let annotations = expansion.annotations(&labels, &data, expansion.base.of_alert(old))?;
                    let annotations = annotations.map_or_else(|| old.annotations.clone(), |(annotations, _)| annotations);
                    expansion.found.by_labels.insert(labels, Finding { value, annotations });
                }
                _ if is_full => {}
                (Some(labels), None) => match expansion.annotations(&labels, &data, Size::default())? {
                    Some((annotations, _)) if has_none && expansion.found.by_labels.len() < FIRST_ALERTS => {
                        expansion.found.by_labels.insert(labels, Finding { value, annotations });
                    }
                    Some((annotations, size)) => {
                        new_size = new_size + size;
                        new.insert(labels, Finding { value, annotations });
                    }
                    None => is_full = true,
                },
                (None, _) => is_full = true,
            }
            if is_full {
                new.clear();
                expansion.used = expansion.used - std::mem::take(&mut new_size);
            }
            if is_full && known.is_empty() {
                break;
            }
        }
        expansion.found.by_labels.append(&mut new);
    }
    for alert in known.iter().filter(|alert| has_skipped_series && alert.state == AlertState::Firing) {
        let unchanged = || Finding { value: alert.value, annotations: alert.annotations.clone() };
        expansion.found.by_labels.entry(alert.labels.clone()).or_insert_with(unchanged);
    }
    Ok(expansion.found)
}

/// The samples by the magnitude of their target's series and known alerts. A target with alerts but no series has an empty entry.
fn split_by_target_size(known: &[Alert], vector: Vec<Sample>, base: Size) -> BTreeMap<u32, Vec<Sample>> {
    let series = vector.iter().map(|sample| (&sample.labels, base + Size::of(sample.labels.pairs())));
    let mut bytes = HashMap::<_, usize>::new();
    for (labels, size) in series.chain(known.iter().map(|alert| (&alert.labels, base.of_alert(alert)))) {
        *bytes.entry(target_of(|name| labels.get(name))).or_default() += size.bytes;
    }
    let magnitude = |bytes: &usize| bytes.max(&SMALL_TARGET_BYTES).ilog(4);
    let magnitudes = Vec::from_iter(vector.iter().map(|sample| magnitude(&bytes[&target_of(|name| sample.labels.get(name))])));
    let mut split = BTreeMap::from_iter(bytes.values().map(|bytes| (magnitude(bytes), Vec::new())));
    magnitudes.into_iter().zip(vector).for_each(|(magnitude, sample)| split.entry(magnitude).or_default().push(sample));
    split
}

/// Expands templates, and accounts for their results. An error of a method fails the evaluation; what only does not fit is `None`.
struct Expansion<'a> {
    rule: &'a Rule,
    iteration: &'a Iteration<'a>,
    context: Context<'a>,
    external_labels: Value,
    /// See [`Size::of_base`].
    base: Size,
    /// The known alerts, and the new ones so far.
    used: Size,
    /// The memory that [`Iteration::reserve`] has granted.
    reserved_bytes: usize,
    /// The labels of a known alert have at most so many bytes.
    known_label_bytes_max: usize,
    /// See [`SPARE_DIVISOR`].
    leaves_spare: bool,
    found: Findings,
}

impl<'a> Expansion<'a> {
    fn new(rule: &'a Rule, known: &[Alert], iteration: &'a Iteration<'a>) -> Result<Self, String> {
        let (base, context) = (Size::of_base(rule, iteration), Context::new(iteration.time_ms, iteration.external_url));
        let used = known.iter().map(|alert| base.of_alert(alert)).fold(Size::default(), Add::add);
        // They are in memory already, and must be able to resolve.
        let is_reserved = iteration.take_memory(used.memory_bytes()).is_ok();
        iteration.take_memory(0)?;
        Ok(Expansion {
            rule,
            iteration,
            context: Context { checkpoint: iteration.checkpoint, ..context },
            external_labels: Value::TextMap(Labels::keeping_empty(iteration.external_labels)),
            base,
            used,
            reserved_bytes: if is_reserved { used.memory_bytes() } else { 0 },
            known_label_bytes_max: known.iter().map(|alert| Size::of(alert.labels.pairs()).bytes).max().unwrap_or(0),
            leaves_spare: false,
            found: Findings { is_reserved, ..Findings::default() },
        })
    }

    fn template_data(&self, sample: &Sample) -> Value {
        let value = match &sample.value {
            SampleValue::Float(value) => Value::Number(*value),
            SampleValue::Histogram(histogram) => histogram.to_string().into(),
        };
        Record::new()
            .with("Labels", "Labels", Value::TextMap(sample.labels.clone()))
            .with("ExternalLabels", "ExternalLabels", self.external_labels.clone())
            .with("ExternalURL", "ExternalURL", self.iteration.external_url)
            .with("Value", "Value", value)
            .into()
    }

    /// Those of a known alert always fit. Sets `is_skipped` if they lack the result of a query, and so are not the alert's.
    fn labels(&mut self, sample: &Sample, data: &Value, is_skipped: &mut bool) -> Result<Option<Labels>, String> {
        self.iteration.take_memory(0)?;
        // Without `NOTIFY_LABEL`, or any client that writes a series could make the server call an address of its choice.
        let mut labels: Vec<Label> =
            sample.labels.iter().filter(|label| ![METRIC_NAME, NOTIFY_LABEL].contains(&&*label.name)).cloned().collect();
        let (rule, mut size) = (self.rule, Size::default());
        for (name, template) in rule.labels.iter().filter(|(name, _)| **name != *ALERT_NAME) {
            let (text, lacks_query) = self.expand(template, data)?;
            *is_skipped |= lacks_query;
            size = size + Size::of((!text.is_empty()).then_some((&**name, text.as_str())));
            if size.bytes > self.known_label_bytes_max && !self.fits(size) {
                return Ok(None);
            }
            labels.push(Label::new(name.clone(), text));
        }
        labels.push(Label::new(ALERT_NAME, rule.definition.name.as_str()));
        Ok(Some(Labels::from_vec(labels)))
    }

    /// Also accounts for the whole alert, of which `paid` is counted already, and returns by how much that has grown.
    fn annotations(&mut self, labels: &Labels, data: &Value, paid: Size) -> Result<Option<(LabelSet, Size)>, String> {
        let (rule, mut size, mut annotations) = (self.rule, self.base + Size::of(labels.pairs()), Vec::new());
        for (name, template) in &rule.annotations {
            let (text, _) = self.expand(template, data)?;
            size = size + Size::of([(&**name, text.as_str())]);
            if !self.fits(size - paid) {
                return Ok(None);
            }
            annotations.push((name.to_string(), text));
        }
        if !self.fits(size - paid) {
            return Ok(None);
        }
        self.used = self.used + (size - paid);
        Ok(Some((annotations.into_iter().collect(), size - paid)))
    }

    /// See [`Iteration::has_no_time_for_queries`]. The rule then reports it.
    fn skips_queries(&mut self) -> bool {
        let skips = self.iteration.has_no_time_for_queries.is_some_and(|has_no_time| has_no_time());
        if skips {
            self.found.refusal.get_or_insert_with(|| QUERIES_SKIPPED.to_owned());
        }
        skips
    }

    /// The text, and whether a query was skipped. If the template fails, its error becomes the text, so that the alert is not lost.
    fn expand(&mut self, template: &Template, data: &Value) -> Result<(String, bool), String> {
        let (iteration, is_skipped) = (self.iteration, &Cell::new(false));
        let in_time = iteration.query.map(|query| {
            move |text: &str| {
                is_skipped.set(iteration.has_no_time_for_queries.is_some_and(|has_no_time| has_no_time()));
                if is_skipped.get() { Err(QUERIES_SKIPPED.to_owned()) } else { query(text) }
            }
        });
        let context = Context { query: in_time.as_ref().map(|query| query as _), ..self.context };
        let text = templates().render(template, data, &context).unwrap_or_else(|error| format!("<error expanding template: {error}>"));
        if is_skipped.get() {
            self.found.refusal.get_or_insert_with(|| QUERIES_SKIPPED.to_owned());
        }
        iteration.take_memory(0).map(|()| (text, is_skipped.get()))
    }

    /// Whether there is room for `more`. If so it is reserved, but not counted as used.
    fn fits(&mut self, more: Size) -> bool {
        let all = if self.leaves_spare { (self.used + more).with_spare() } else { self.used + more };
        let granted = match all.memory_bytes().saturating_sub(self.reserved_bytes) {
            _ if more.memory_bytes() == 0 => Ok(()),
            _ if all.bytes > ALERTS_BYTES_MAX => {
                let advice = "let the expression give fewer series, or shorten labels and annotations";
                Err(format!("the alerts of this rule are near their limit of {} MiB; {advice}", ALERTS_BYTES_MAX >> 20))
            }
            missing => self.iteration.take_memory(missing).map(|()| self.reserved_bytes += missing),
        };
        granted.map_err(|error| _ = self.found.refusal.get_or_insert_with(|| format!("new alerts are left out: {error}"))).is_ok()
    }
}
