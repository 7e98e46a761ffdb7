//! The input and output of one rule evaluation.

use model::labels::{LabelSet, Labels};
use model::sample::{STALE_MARKER, SampleValue};
use promql::value::{Sample, Value};

use super::group::Group;
use super::state::RuleState;
use crate::template::{Checkpoint, Query, TemplateSample};

/// The context of an evaluation.
#[derive(Clone, Copy)]
pub struct Iteration<'a> {
    /// The iteration's time, not the clock's: Unix milliseconds.
    pub time_ms: i64,
    pub interval_ms: i64,
    pub query_offset_ms: i64,
    /// Limit on alerts or series; 0 is no limit.
    pub limit: usize,
    /// The server's labels, for templates.
    pub external_labels: &'a LabelSet,
    /// Labels added to alerts when they are sent, unless already present. The forwarder may add others, since it has the latest
    /// configuration.
    pub alert_labels: &'a LabelSet,
    /// Has no trailing slash.
    pub external_url: &'a str,
    /// After how long a firing alert is sent again.
    pub resend_delay_ms: i64,
    /// Set after an outage, while recent samples may still be missing: alerts that the query does not return stay unchanged.
    pub is_settling: bool,
    /// Why the result lacks series, if it does. No firing alert resolves then.
    pub series_left_out: Option<&'a str>,
    /// For `query` in templates, at `time_ms`. The offset does not apply there.
    pub query: Option<&'a Query<'a>>,
    /// Whether the queries of templates have used up their time. Known alerts then keep their annotations, and in those of new ones `query`
    /// fails. A series whose labels need a query is left out, and then no firing alert resolves.
    pub has_no_time_for_queries: Option<&'a dyn Fn() -> bool>,
    /// For templates. An error becomes the template's text, unless `reserve`, which is called next, fails too.
    pub checkpoint: Option<&'a Checkpoint<'a>>,
    /// Called to reserve memory for the rule's new state while it is built. An error fails a recording rule; an alerting rule leaves
    /// out new alerts. An error for 0 bytes fails either.
    pub reserve: Option<&'a Reserve<'a>>,
}

/// The default of Prometheus' `--rules.alert.resend-delay`, in milliseconds.
pub const RESEND_DELAY_MS: i64 = 60_000;

/// See [`Iteration::reserve`].
pub type Reserve<'a> = dyn Fn(usize) -> Result<(), String> + 'a;

impl<'a> Iteration<'a> {
    /// An iteration of a group, with [`RESEND_DELAY_MS`].
    pub fn of(group: &Group, time_ms: i64, external_labels: &'a LabelSet, external_url: &'a str) -> Iteration<'a> {
        Iteration {
            time_ms,
            interval_ms: group.interval_ms,
            query_offset_ms: group.query_offset_ms,
            limit: group.limit,
            external_labels,
            alert_labels: external_labels,
            external_url,
            resend_delay_ms: RESEND_DELAY_MS,
            is_settling: false,
            series_left_out: None,
            query: None,
            has_no_time_for_queries: None,
            checkpoint: None,
            reserve: None,
        }
    }

    pub(super) fn take_memory(&self, bytes: usize) -> Result<(), String> {
        self.reserve.map_or(Ok(()), |reserve| reserve(bytes))
    }

    /// The time at which the rule's query runs, and the timestamp of the resulting samples.
    pub fn query_time_ms(&self) -> i64 {
        self.time_ms - self.query_offset_ms
    }
}

/// The result of an evaluation. Write the samples, commit the state, and only then send the alerts: no notification may depend on state
/// that could be lost.
#[derive(Clone, Debug, Default)]
pub struct Step {
    pub state: RuleState,
    /// The memory of `state`, if that may differ from the sum of what was reserved.
    pub state_bytes: Option<usize>,
    /// Whether the evaluation failed, and `state` is the previous state with an error.
    pub has_failed: bool,
    /// Whether an alert appeared, changed state or was removed. If so, the state must be committed before any alert is sent.
    pub transition: bool,
    /// Samples to write, stale markers included. The next rule of the group must see them.
    pub samples: Vec<Sample>,
    /// For the alert manager.
    pub alerts: Vec<OutgoingAlert>,
}

/// An alert as it is sent to the alert manager. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct OutgoingAlert {
    /// With the external labels.
    pub labels: LabelSet,
    pub annotations: LabelSet,
    /// When it began to fire.
    pub starts_ms: i64,
    /// When it resolved or, while it fires, when it times out unless it is resent.
    pub ends_ms: i64,
    pub generator_url: String,
}

/// Stale markers for these series at `time_ms`.
pub(super) fn stale_markers(series: impl IntoIterator<Item = Labels>, time_ms: i64) -> impl Iterator<Item = Sample> {
    series.into_iter().map(move |labels| Sample { labels, time_ms, value: SampleValue::Float(STALE_MARKER) })
}

/// Converts a query result to a vector: a scalar becomes one sample without labels. Fails for a matrix or a string.
pub fn vector(value: Value) -> Result<Vec<Sample>, String> {
    match value {
        Value::Vector(samples) => Ok(samples),
        Value::Scalar { time_ms, value } => Ok(vec![Sample { labels: Labels::empty(), time_ms, value: SampleValue::Float(value) }]),
        _ => Err("rule result is not a vector or scalar".to_owned()),
    }
}

/// Converts a query result for the template function `query`.
pub fn template_samples(value: Value) -> Result<Vec<TemplateSample>, String> {
    let sample = |sample: Sample| {
        let value = match &sample.value {
            SampleValue::Float(value) => (*value).into(),
            SampleValue::Histogram(histogram) => histogram.to_string().into(),
        };
        TemplateSample { labels: sample.labels, value }
    };
    Ok(vector(value)?.into_iter().map(sample).collect())
}
