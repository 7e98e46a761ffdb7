//! The walk over a request: resources, scopes, metrics, points; every point becomes samples.
//!
//! ```text
//! ExportMetricsServiceRequest { repeated ResourceMetrics resource_metrics = 1; }
//! ResourceMetrics { Resource resource = 1; repeated ScopeMetrics scope_metrics = 2; }
//! Resource        { repeated KeyValue attributes = 1; }
//! ScopeMetrics    { InstrumentationScope scope = 1; repeated Metric metrics = 2; string schema_url = 3; }
//! Metric          { string name = 1; string description = 2; string unit = 3;
//!                   oneof { Gauge gauge = 5; Sum sum = 7; Histogram histogram = 9;
//!                           ExponentialHistogram exponential_histogram = 10; Summary summary = 11; } }
//! Gauge, Summary  { repeated … data_points = 1; }
//! Histogram, ExponentialHistogram { repeated … data_points = 1; AggregationTemporality aggregation_temporality = 2; }
//! Sum             { repeated … data_points = 1; AggregationTemporality aggregation_temporality = 2; bool is_monotonic = 3; }
//! ```
//!
//! Fields of a message may come in any order, so what the parts have in common is looked for first, in a pass that steps over
//! them.

use std::collections::HashSet;
use std::time::Duration;

use scraping::protobuf::{Cursor, LENGTH, tag};
use storage::{Metadata, MetricType};
use xxhash_rust::xxh3::xxh3_64;

use crate::columns::{RefusalCause, SERIES_MAX, SampleColumns};
use crate::decode_error::DecodeError;
use crate::otlp::any_value::utf8;
use crate::otlp::collisions::{self, Fate, Origin, StagedPoints};
use crate::otlp::exemplars::Exemplars;
use crate::otlp::fault::Fault;
use crate::otlp::labels::{LabelSet, Labeller, Resource, attributes};
use crate::otlp::metric::{CUMULATIVE, DELTA, DataKind, Metric, POINT, Range};
use crate::otlp::names::{MetricNamer, unit_name};
use crate::otlp::points;
use crate::otlp::replicas::StartTimes;
use crate::otlp::samples::{SampleWriter, Values};
use crate::otlp::settings::OtlpSettings;

const PART: u32 = tag(1, LENGTH);
const PARTS: u32 = tag(2, LENGTH);

const TARGET_INFO: &str = "target_info";
/// Samples of `target_info` that one request may have beside the last of each resource. They fill the time between the points of
/// a resource, so a hostile request with a point in 1970 could have millions.
const TARGET_INFO_SAMPLES_MAX: usize = 1 << 16;

/// A reason may quote an attribute of a resource, and is given for each of its metrics.
const REASON_BYTES_MAX: usize = 1 << 10;

/// The start times of so many points of each resource are remembered. Replicas have most series in common, so a few tell.
const START_TIMES_MAX: usize = 32;

/// Adding deltas up would have to be exact although requests are repeated, come out of order and reach any node. That takes a state for
/// each series in the replicated log; the sender has that state already.
const DELTA_CURE: &str = "set OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE=cumulative in the sender, or use the Collector's \
    deltatocumulative processor, or set otlp.accept_delta here and query with sum_over_time instead of increase";

/// Bound of the labels that a request of so many bytes may spell out: the labels of a resource stand once in it, and go to every
/// bucket of every histogram.
fn arena_bytes_max(body_bytes: usize) -> usize {
    (64 * body_bytes).clamp(4 << 20, 256 << 20)
}

/// Stages a whole request. Points that cannot be stored are listed in `columns.refused`; entries without samples there are warnings about
/// points that are stored. `lookback` is that of queries: `target_info` has samples close enough for it.
pub fn decode(
    body: &[u8],
    settings: &OtlpSettings,
    lookback: Duration,
    start_times: &StartTimes,
    columns: &mut SampleColumns,
) -> Result<(), DecodeError> {
    if u32::try_from(body.len()).is_err() {
        return Err(DecodeError::TooLarge { what: "OTLP request", limit_bytes: u32::MAX as usize });
    }
    let interval_ns = u64::try_from(lookback.as_nanos() / 2).unwrap_or(u64::MAX).max(1);
    let mut translation = Translation {
        settings,
        namer: MetricNamer { escape: settings.strategy.escapes(), suffixes: settings.strategy.adds_suffixes() },
        labeller: Labeller::new(settings),
        writer: SampleWriter::new(columns, arena_bytes_max(body.len())),
        staged: StagedPoints::default(),
        start_times,
        start_times_left: 0,
        first_of_replicas: None,
        first_added: None,
        interval_ns,
        info_samples: 0,
        points: 0,
    };
    let mut request = Cursor::new(body);
    while !request.is_empty() {
        match request.tag()? {
            PART => translation.resource_metrics(request.message()?)?,
            other => request.skip(other)?,
        }
    }
    let warnings = [translation.first_of_replicas.take(), translation.first_added.take(), translation.labeller.first_joined.take()];
    for warning in warnings.into_iter().flatten() {
        translation.refuse(RefusalCause::Warning, 0, &warning);
    }
    Ok(())
}

struct Translation<'t, 'a> {
    settings: &'t OtlpSettings,
    namer: MetricNamer,
    labeller: Labeller<'t, 'a>,
    writer: SampleWriter<'t>,
    staged: StagedPoints<'a>,
    start_times: &'t StartTimes,
    /// For the resource that is read.
    start_times_left: usize,
    /// The first series that two processes write, in words.
    first_of_replicas: Option<String>,
    /// The first series whose points were added up, in words.
    first_added: Option<String>,
    /// Between two samples of `target_info`.
    interval_ns: u64,
    info_samples: usize,
    /// Points seen so far, refused ones too.
    points: usize,
}

/// What the metrics of a resource share.
struct Source<'a> {
    resource: Resource<'a>,
    /// Of its message.
    hash: u64,
    /// See [`collisions::shared_metrics`].
    shared_metrics: HashSet<u64>,
}

/// What the points of a metric share.
struct Context<'c, 'a> {
    source: &'c Source<'a>,
    scope: &'c LabelSet<'a>,
    metric: &'c Metric<'a>,
    /// The metric's Prometheus name.
    name: &'c str,
}

impl<'a> Translation<'_, 'a> {
    fn resource_metrics(&mut self, whole: Cursor<'a>) -> Result<(), DecodeError> {
        let mut found = Vec::new();
        let (mut problem, mut hash) = (None, 0);
        let mut parts = whole;
        while !parts.is_empty() {
            match parts.tag()? {
                PART => match attributes(parts.message().inspect(|resource| hash = xxh3_64(resource.rest()))?, PART) {
                    Ok(attributes) => found = attributes,
                    Err(Fault::Refused(_, reason)) => problem = Some(reason),
                    Err(Fault::Broken(error)) => return Err(error),
                },
                other => parts.skip(other)?,
            }
        }
        let resource = match problem.map_or_else(|| self.labeller.resource(found), |reason| Err(Fault::labels(reason))) {
            Ok(resource) => resource,
            Err(Fault::Broken(error)) => return Err(error),
            Err(Fault::Refused(_, reason)) => return self.refuse_parts(whole, PARTS, PARTS, &reason),
        };
        let source = Source { resource, hash, shared_metrics: collisions::shared_metrics(whole, &self.namer)? };
        let samples_before = self.writer.columns.sample_count();
        self.start_times_left = START_TIMES_MAX;
        let mut range = Range { first_ns: u64::MAX, last_ns: 0 };
        let mut parts = whole;
        while !parts.is_empty() {
            match parts.tag()? {
                PARTS => self.scope_metrics(parts.message()?, &source, &mut range)?,
                other => parts.skip(other)?,
            }
        }
        // Without this a request whose points are all refused would count as partly stored, which exporters do not log.
        if self.writer.columns.sample_count() == samples_before {
            return Ok(());
        }
        self.tolerate(0, TARGET_INFO, |this| this.target_info(&source.resource, range))
    }

    fn scope_metrics(&mut self, whole: Cursor<'a>, source: &Source<'a>, range: &mut Range) -> Result<(), DecodeError> {
        const SCHEMA_URL: u32 = tag(3, LENGTH);
        let (mut scope, mut schema_url) = (Cursor::new(&[]), "");
        let mut parts = whole;
        while !parts.is_empty() {
            match parts.tag()? {
                PART => scope = parts.message()?,
                SCHEMA_URL => schema_url = utf8(&mut parts)?,
                other => parts.skip(other)?,
            }
        }
        let is_needed = self.settings.promote_scope_metadata || !source.shared_metrics.is_empty();
        let labels = match self.labeller.scope(if is_needed { scope } else { Cursor::new(&[]) }, schema_url) {
            Ok(labels) => labels,
            Err(Fault::Broken(error)) => return Err(error),
            Err(Fault::Refused(_, reason)) => return self.refuse_parts(whole, PARTS, 0, &reason),
        };
        let mut parts = whole;
        while !parts.is_empty() {
            match parts.tag()? {
                PARTS => self.metric(parts.message()?, source, &labels, range)?,
                other => parts.skip(other)?,
            }
        }
        Ok(())
    }

    /// Refuses all points of the metrics under a field, or, with `inner`, of those under a field of the parts under it.
    fn refuse_parts(&mut self, mut whole: Cursor<'a>, field: u32, inner: u32, reason: &str) -> Result<(), DecodeError> {
        while !whole.is_empty() {
            let found = whole.tag()?;
            if found != field {
                whole.skip(found)?;
                continue;
            }
            let part = whole.message()?;
            if inner != 0 {
                self.refuse_parts(part, inner, 0, reason)?;
                continue;
            }
            let metric = Metric::read(part)?;
            let count = metric.point_count()?;
            self.refuse(
                RefusalCause::InvalidLabels,
                count,
                &format!("metric {:?}: its resource or scope: {:.REASON_BYTES_MAX$}", metric.name, reason),
            );
            self.points += count;
        }
        Ok(())
    }

    fn metric(&mut self, whole: Cursor<'a>, source: &Source<'a>, scope: &LabelSet<'a>, range: &mut Range) -> Result<(), DecodeError> {
        let metric = Metric::read(whole)?;
        let count = metric.point_count()?;
        metric.widen(range)?;
        let name = match self.check(&metric) {
            Ok(name) => name,
            Err((cause, reason)) => {
                self.refuse(if count == 0 { RefusalCause::Warning } else { cause }, count, &reason);
                self.points += count;
                return Ok(());
            }
        };
        if count == 0 {
            return Ok(());
        }
        self.writer.columns.push_metadata(Metadata {
            metric: name.clone(),
            metric_type: metric.prometheus_type(),
            help: metric.description.to_string(),
            unit: unit_name(metric.unit),
        });
        let no_scope = LabelSet::default();
        let has_scope = self.settings.promote_scope_metadata || source.shared_metrics.contains(&xxh3_64(name.as_bytes()));
        let context = Context { source, scope: if has_scope { scope } else { &no_scope }, metric: &metric, name: &name };
        let mut data = metric.data;
        while !data.is_empty() {
            match data.tag()? {
                POINT => {
                    let point = data.message()?;
                    self.tolerate(1, metric.name, |this| this.point(point, &context))?;
                    self.points += 1;
                    // Points that are refused or added take no room in the columns, but time.
                    self.writer.check_spelled(self.labeller.spelled_bytes)?;
                    if self.points > SERIES_MAX {
                        return Err(DecodeError::TooManySeries(SERIES_MAX));
                    }
                }
                other => data.skip(other)?,
            }
        }
        Ok(())
    }

    /// The metric's Prometheus name, or why its points cannot be stored.
    fn check(&self, metric: &Metric) -> Result<String, (RefusalCause, String)> {
        let unsupported = |reason| Err((RefusalCause::Unsupported, reason));
        if metric.kind == DataKind::None {
            let name = metric.name;
            return unsupported(format!("could not get aggregation temporality for {name} as it has unsupported metric type Empty"));
        }
        let name = metric.name;
        match metric.temporality {
            _ if !metric.kind.has_temporality() => {}
            CUMULATIVE => {}
            DELTA if self.settings.accept_delta => {}
            DELTA => return unsupported(format!("metric {name:?} has delta temporality; {DELTA_CURE}")),
            _ => return unsupported(format!("invalid temporality and type combination for metric {name:?}; send it as cumulative")),
        }
        self.namer.build(name, metric.unit, metric.name_kind()).map_err(|reason| (RefusalCause::InvalidLabels, reason))
    }

    /// What is refused for its own sake is listed; what is broken ends the request.
    fn tolerate(&mut self, points: usize, metric: &str, stage: impl FnOnce(&mut Self) -> Result<(), Fault>) -> Result<(), DecodeError> {
        match stage(self) {
            Ok(()) => Ok(()),
            Err(Fault::Broken(error)) => Err(error),
            Err(Fault::Refused(cause, reason)) => {
                self.refuse(cause, points, &format!("metric \"{metric:.200}\": {reason}"));
                Ok(())
            }
        }
    }

    fn refuse(&mut self, cause: RefusalCause, samples: usize, reason: &str) {
        let reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned();
        self.writer.columns.refuse(cause, samples, || reason);
    }

    fn point(&mut self, point: Cursor<'a>, context: &Context<'_, 'a>) -> Result<(), Fault> {
        let Context { source, scope, metric, name } = *context;
        self.labeller.spelled_bytes += name.len();
        let mut labels = self.labeller.point(attributes(point, metric.kind.attributes())?, &source.resource, scope)?;
        let values = Values::read(metric, point, self.settings)?;
        if let Some(label) = values.own_label() {
            labels.export(label);
        }
        let (series, timestamp_ms) = (labels.hash(name), values.moment().timestamp_ms);
        let origin = Origin {
            resource: source.hash,
            metric: metric.data.at(),
            point,
            attributes: metric.kind.attributes(),
            layout: values.layout(metric.kind),
            first_sample: self.writer.columns.sample_count(),
        };
        // A classic histogram or summary has no series in common with a number of the same name.
        let adding_to = match self.staged.admit(series ^ u64::from(values.own_label().is_some()), timestamp_ms, origin)? {
            Fate::Stage => None,
            Fate::AddTo(position) => {
                self.first_added.get_or_insert_with(|| {
                    format!("{}: points whose attributes become the same labels were added up", labels.series_text(name))
                });
                Some(position)
            }
            Fate::Refuse(_) if !self.writer.columns.wants_reason(RefusalCause::Conflict) => {
                return Err(Fault::Refused(RefusalCause::Conflict, String::new()));
            }
            Fate::Refuse(reason) => return Err(Fault::Refused(RefusalCause::Conflict, format!("{}: {reason}", labels.series_text(name)))),
        };
        if adding_to.is_none() && metric.temporality == CUMULATIVE && self.start_times_left > 0 {
            self.start_times_left -= 1;
            if self.start_times.shows_replicas(series, points::period(point)?) && self.first_of_replicas.is_none() {
                self.first_of_replicas = Some(format!(
                    "{}: two processes write this series, so its rates are wrong; give each its own service.instance.id, \
                     as in OTEL_RESOURCE_ATTRIBUTES=service.instance.id=$HOSTNAME",
                    labels.series_text(name)
                ));
            }
        }
        let exemplars = Exemplars::of(point, metric.kind.exemplars(), timestamp_ms);
        Ok(self.writer.point(name, &labels, &values, exemplars, adding_to)?)
    }

    /// One sample for each half lookback from the first point on, and one at the last.
    fn target_info(&mut self, resource: &Resource<'a>, range: Range) -> Result<(), Fault> {
        let Some(labels) = self.labeller.target_info(resource)? else { return Ok(()) };
        self.writer.columns.push_metadata(Metadata {
            metric: TARGET_INFO.to_string(),
            metric_type: MetricType::Gauge,
            help: "Target metadata".to_string(),
            unit: String::new(),
        });
        self.writer.begin(TARGET_INFO, "", &labels, None)?;
        let mut at = range.first_ns;
        while at < range.last_ns && self.info_samples < TARGET_INFO_SAMPLES_MAX {
            self.writer.columns.push_sample(points::milliseconds(at), 1.0);
            self.info_samples += 1;
            at = at.saturating_add(self.interval_ns);
        }
        self.writer.columns.push_sample(points::milliseconds(range.last_ns), 1.0);
        Ok(())
    }
}
