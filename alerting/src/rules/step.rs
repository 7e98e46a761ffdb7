//! What an evaluation of a rule gets and gives.

use std::collections::BTreeMap;

use promql::labels::Labels;
use promql::sample::{STALE_MARKER, SampleValue};
use promql::value::{Sample, Value};

use super::definition::Texts;
use super::group::Group;
use super::state::RuleState;
use crate::template::{Query, Sample as TemplateSample};

/// What an evaluation knows besides its rule.
#[derive(Clone, Copy)]
pub struct Slot<'a> {
    /// The slot's time, not the clock's: Unix milliseconds.
    pub time_ms: i64,
    pub interval_ms: i64,
    pub query_offset_ms: i64,
    /// The most alerts or series; 0 is no limit.
    pub limit: usize,
    /// The server's labels, for templates.
    pub external_labels: &'a Texts,
    /// Labels that alerts get when they are sent, unless they have them. Who sends them on may add others: it has the newest configuration.
    pub alert_labels: &'a Texts,
    /// Without a slash at its end.
    pub external_url: &'a str,
    /// After how long a firing alert is sent again.
    pub resend_delay_ms: i64,
    /// The group was away for a while, and the samples since then may still be on their way: alerts without a condition stay as they are.
    pub is_settling: bool,
    /// For `query` in templates, at `time_ms`. The offset does not apply there.
    pub query: Option<&'a Query<'a>>,
    /// Asked for the bytes of memory that the new state of the rule takes, while it is made. An error fails the evaluation.
    pub reserve: Option<&'a Reserve<'a>>,
}

/// See [`Slot::reserve`].
pub type Reserve<'a> = dyn Fn(usize) -> Result<(), String> + 'a;

impl<'a> Slot<'a> {
    /// A slot of a group, with Prometheus' resend delay of a minute.
    pub fn of(group: &Group, time_ms: i64, external_labels: &'a Texts, external_url: &'a str) -> Slot<'a> {
        Slot {
            time_ms,
            interval_ms: group.interval_ms,
            query_offset_ms: group.query_offset_ms,
            limit: group.limit,
            external_labels,
            alert_labels: external_labels,
            external_url,
            resend_delay_ms: 60_000,
            is_settling: false,
            query: None,
            reserve: None,
        }
    }

    pub(super) fn take_memory(&self, bytes: usize) -> Result<(), String> {
        self.reserve.map_or(Ok(()), |reserve| reserve(bytes))
    }

    /// The time at which the rule's query is run and of the samples that come of it.
    pub fn query_time_ms(&self) -> i64 {
        self.time_ms - self.query_offset_ms
    }
}

/// What an evaluation gives. Keep the state first, then write the samples, then send the alerts: nobody may
/// be told what could be lost.
#[derive(Clone, Debug, Default)]
pub struct Step {
    pub state: RuleState,
    /// Whether the evaluation failed, and `state` is the one before with an error.
    pub has_failed: bool,
    /// Whether an alert appeared, changed its state or went: then the state must reach the log before anybody
    /// is told.
    pub transition: bool,
    /// Samples to write, stale markers included. The next rule of the group must see them.
    pub samples: Vec<Sample>,
    /// For the alert manager.
    pub alerts: Vec<OutgoingAlert>,
}

/// An alert as the alert manager is told. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct OutgoingAlert {
    /// With the external labels.
    pub labels: Texts,
    pub annotations: Texts,
    /// When it began to fire.
    pub starts_ms: i64,
    /// When it ended; while it fires, until when this may be believed without another word.
    pub ends_ms: i64,
    pub generator_url: String,
}

/// Samples that end these series at a time.
pub(super) fn stale_markers(series: impl IntoIterator<Item = Labels>, time_ms: i64) -> impl Iterator<Item = Sample> {
    series.into_iter().map(move |labels| Sample { labels, time_ms, value: SampleValue::Float(STALE_MARKER) })
}

/// The answer of a rule's query: a number counts as one sample without labels.
pub(super) fn vector(value: Value) -> Result<Vec<Sample>, String> {
    match value {
        Value::Vector(samples) => Ok(samples),
        Value::Scalar { time_ms, value } => Ok(vec![Sample { labels: Labels::empty(), time_ms, value: SampleValue::Float(value) }]),
        _ => Err("rule result is not a vector or scalar".to_owned()),
    }
}

/// An answer as the function `query` of templates gives it.
pub fn template_samples(value: Value) -> Result<Vec<TemplateSample>, String> {
    let sample = |sample: Sample| {
        let value = match &sample.value {
            SampleValue::Float(value) => (*value).into(),
            SampleValue::Histogram(histogram) => histogram.to_string().into(),
        };
        TemplateSample { labels: (&sample.labels).into(), value }
    };
    Ok(vector(value)?.into_iter().map(sample).collect())
}

/// Texts by name.
pub(super) fn texts(labels: &Labels) -> Texts {
    labels.iter().map(|label| (label.name.to_string(), label.value.to_string())).collect::<BTreeMap<_, _>>()
}
