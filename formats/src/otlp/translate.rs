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
//! Fields of a message may come in any order, so what the parts have in common is read first, in a pass that skips them.

use std::ops::RangeInclusive;
use std::time::Duration;

use scraping::protobuf::{Cursor, LENGTH, tag};
use storage::{Metadata, MetricType};
use xxhash_rust::xxh3::xxh3_64;

use crate::columns::{RefusalCause, SERIES_MAX, SampleColumns};
use crate::decode_error::{DecodeError, excerpt, excerpt_up_to};
use crate::otlp::collisions::{Origin, PointAction, StagedPoints};
use crate::otlp::exemplars::Exemplars;
use crate::otlp::fault::Fault;
use crate::otlp::json::PROBLEM;
use crate::otlp::labels::{AttributeLabels, Labeller, Resource, attributes};
use crate::otlp::metric::{CUMULATIVE, DELTA, DataKind, Metric, POINT};
use crate::otlp::names::{MetricNamer, unit_name};
use crate::otlp::points;
use crate::otlp::replicas::{Period, StartTimes};
use crate::otlp::samples::{SampleWriter, Values};
use crate::otlp::settings::OtlpSettings;

const PART: u32 = tag(1, LENGTH);
const PARTS: u32 = tag(2, LENGTH);

const TARGET_INFO: &str = "target_info";
/// Limit on the `target_info` samples of one request, apart from the last of each resource. They fill the time between a resource's points,
/// so a hostile request with a point in 1970 could produce millions.
const TARGET_INFO_SAMPLES_MAX: usize = 1 << 16;

/// A reason may quote an attribute of a resource, and is given for each of its metrics.
const REASON_BYTES_MAX: usize = 1 << 10;

/// Start times are tracked for this many points per resource. Replicas share most series, so a few suffice.
const START_TIMES_MAX: usize = 32;

/// Deltas are not accumulated here: that would have to be exact although requests are retried, arrive out of order and reach any node. It
/// would need per-series state in the replicated log, which the sender already has.
const DELTA_CURE: &str = "set OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE=cumulative in the sender, or use the Collector's \
    deltatocumulative processor, or set otlp.accept_delta here and query with sum_over_time instead of increase";

/// Limit on the expanded labels of a request of `body_bytes`: a resource's labels appear once in the body, but are copied to every bucket
/// of every histogram.
fn arena_bytes_max(body_bytes: usize) -> usize {
    (64 * body_bytes).clamp(4 << 20, 256 << 20)
}

/// Stages a whole request. Points that cannot be stored are listed in `columns.refused`; entries without samples there are warnings about
/// points that are stored. `target_info` gets a sample every half `lookback` (the query lookback delta), and only at times
/// in `accepted_ms`.
pub fn decode(
    body: &[u8],
    settings: &OtlpSettings,
    lookback: Duration,
    accepted_ms: RangeInclusive<i64>,
    start_times: &StartTimes,
    columns: &mut SampleColumns,
) -> Result<(), DecodeError> {
    if u32::try_from(body.len()).is_err() {
        return Err(DecodeError::TooLarge { what: "OTLP request", limit_bytes: u32::MAX as usize });
    }
    let interval_ms = i64::try_from(lookback.as_millis() / 2).unwrap_or(i64::MAX).max(1);
    let mut translation = Translation {
        settings,
        namer: MetricNamer { escape: settings.strategy.escapes(), suffixes: settings.strategy.adds_suffixes() },
        labeller: Labeller::new(settings),
        writer: SampleWriter::new(columns, arena_bytes_max(body.len())),
        staged: StagedPoints::default(),
        held_bytes: 0,
        start_times,
        start_times_left: [0; 2],
        first_of_replicas: None,
        first_added: None,
        interval_ms,
        accepted_ms,
        info_samples: 0,
        points: 0,
    };
    let mut request = Cursor::new(body);
    while !request.is_empty() {
        match request.tag()? {
            PART => translation.resource_metrics(request.message()?)?,
            PROBLEM => translation.refuse(RefusalCause::Warning, 0, &excerpt_up_to(request.bytes()?, REASON_BYTES_MAX)),
            other => request.skip(other)?,
        }
    }
    let warnings = [translation.first_of_replicas.take(), translation.first_added.take(), translation.labeller.first_joined.take()];
    for warning in warnings.into_iter().chain([translation.labeller.first_unreadable.take()]).flatten() {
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
    /// How much of `staged` is counted against the budget.
    held_bytes: usize,
    start_times: &'t StartTimes,
    /// The remaining points to track for the current resource: others, and cumulative ones.
    start_times_left: [usize; 2],
    /// A description of the first series that two processes write.
    first_of_replicas: Option<String>,
    /// A description of the first series whose points were added up or mixed.
    first_added: Option<String>,
    /// Between two samples of `target_info`.
    interval_ms: i64,
    /// The timestamps that the writer accepts.
    accepted_ms: RangeInclusive<i64>,
    info_samples: usize,
    /// Points seen so far, rejected ones too.
    points: usize,
}

/// What the metrics of a resource share.
struct Source<'a> {
    resource: Resource<'a>,
    /// The hash of its message.
    hash: u64,
}

/// What the metrics of a scope share.
struct Scope<'a> {
    /// Empty without `otlp.promote_scope_metadata`.
    labels: AttributeLabels<'a>,
    /// The hash of its message.
    hash: u64,
}

/// What the points of a metric share.
struct Context<'c, 'a> {
    source: &'c Source<'a>,
    scope: &'c Scope<'a>,
    metric: &'c Metric<'a>,
    /// The metric's Prometheus name.
    name: &'c str,
    /// The hash of its name as it was sent.
    name_hash: u64,
}

impl<'a> Translation<'_, 'a> {
    fn resource_metrics(&mut self, whole: Cursor<'a>) -> Result<(), DecodeError> {
        let mut found = Vec::new();
        let (mut problem, mut hash) = (None, 0);
        let mut parts = whole;
        while !parts.is_empty() {
            match parts.tag()? {
                PART => match self.labeller.resource_attributes(parts.message().inspect(|resource| hash = xxh3_64(resource.rest()))?) {
                    Ok(attributes) => found = attributes,
                    Err(Fault::Refused(_, reason)) => problem = Some(reason),
                    Err(Fault::Broken(error)) => return Err(error),
                },
                PROBLEM => return self.refuse_malformed(whole, 2, parts.bytes()?),
                other => parts.skip(other)?,
            }
        }
        let resource = match problem.map_or_else(|| self.labeller.resource(found), |reason| Err(Fault::labels(reason))) {
            Ok(resource) => resource,
            Err(Fault::Broken(error)) => return Err(error),
            Err(Fault::Refused(_, reason)) => return self.refuse_parts(whole, PARTS, PARTS, &reason),
        };
        let source = Source { resource, hash };
        let samples_before = self.writer.columns.sample_count();
        // Resources of one instance may differ, for example in the collector that they came through.
        self.start_times_left = [usize::from(source.resource.instance.is_none()), START_TIMES_MAX];
        let mut parts = whole;
        while !parts.is_empty() {
            match parts.tag()? {
                PARTS => self.scope_metrics(parts.message()?, &source)?,
                other => parts.skip(other)?,
            }
        }
        // Only points that can be stored have a `target_info`. Otherwise its samples would be rejected with them, or a request whose
        // points are all rejected would count as partly stored, which exporters do not log.
        let times = self.writer.columns.timestamps[samples_before..].iter().copied().filter(|time| self.accepted_ms.contains(time));
        let Some(range) = times.clone().min().zip(times.max()) else { return Ok(()) };
        self.tolerate(0, TARGET_INFO, |this| this.target_info(&source.resource, range))
    }

    fn scope_metrics(&mut self, whole: Cursor<'a>, source: &Source<'a>) -> Result<(), DecodeError> {
        const SCHEMA_URL: u32 = tag(3, LENGTH);
        let (mut scope, mut schema_url) = (Cursor::new(&[]), "");
        let mut parts = whole;
        while !parts.is_empty() {
            match parts.tag()? {
                PART => scope = parts.message()?,
                PROBLEM => return self.refuse_malformed(whole, 1, parts.bytes()?),
                SCHEMA_URL => schema_url = std::str::from_utf8(parts.bytes()?).unwrap_or_default(),
                other => parts.skip(other)?,
            }
        }
        let promoted = if self.settings.promote_scope_metadata { scope } else { Cursor::new(&[]) };
        let scope = match self.labeller.scope(promoted, schema_url) {
            Ok(labels) => Scope { labels, hash: xxh3_64(scope.rest()) },
            Err(Fault::Broken(error)) => return self.refuse_parts(whole, PARTS, 0, &error.to_string()),
            Err(Fault::Refused(_, reason)) => return self.refuse_parts(whole, PARTS, 0, &reason),
        };
        let mut parts = whole;
        while !parts.is_empty() {
            match parts.tag()? {
                PARTS => self.metric(parts.message()?, source, &scope)?,
                other => parts.skip(other)?,
            }
        }
        Ok(())
    }

    /// Rejects the points of a message with an invalid JSON value, counting at least one. `depth` as for [`count_points`].
    fn refuse_malformed(&mut self, whole: Cursor<'a>, depth: usize, problem: &[u8]) -> Result<(), DecodeError> {
        let count = count_points(whole, depth)?.max(1);
        self.refuse(RefusalCause::Malformed, count, &excerpt_up_to(problem, REASON_BYTES_MAX));
        self.points += count;
        self.writer.columns.check_refusals()
    }

    /// Rejects all points of the metrics in `field`. If `inner` is not 0, `field` holds scopes, and their metrics are in `inner`.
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
            self.writer.columns.check_refusals()?;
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

    fn metric(&mut self, whole: Cursor<'a>, source: &Source<'a>, scope: &Scope<'a>) -> Result<(), DecodeError> {
        self.writer.columns.check_refusals()?;
        let metric = Metric::read(whole)?;
        if let Some(problem) = metric.problem {
            return self.refuse_malformed(whole, 0, format!("metric \"{:.200}\": {}", metric.name, excerpt(problem)).as_bytes());
        }
        let count = metric.point_count()?;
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
        let has_suffixes =
            metric.kind == DataKind::Summary || metric.kind == DataKind::Histogram && !self.settings.convert_histograms_to_nhcb;
        if self.staged.shares_suffix(source.hash, &name, has_suffixes) {
            let cure = "the _count or _sum of a histogram or summary has the name of another metric; rename one of them";
            self.first_added.get_or_insert_with(|| format!("{name}: {cure}"));
        }
        let context = Context { source, scope, metric: &metric, name: &name, name_hash: xxh3_64(metric.name.as_bytes()) };
        let mut data = metric.data;
        while !data.is_empty() {
            match data.tag()? {
                POINT => {
                    let point = data.message()?;
                    self.tolerate(1, metric.name, |this| this.point(point, &context))?;
                    self.points += 1;
                    let held_before = std::mem::replace(&mut self.held_bytes, self.staged.bytes());
                    self.writer.columns.hold(self.held_bytes - held_before)?;
                    // Points that are rejected or added take no memory in the columns, but cost time.
                    self.writer.check_spelled(self.labeller.expanded_label_bytes)?;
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
        if !metric.is_named {
            let reason = format!("the name or unit of the metric that begins with {:?} is not UTF-8, or too long", format!("{name:.100}"));
            return Err((RefusalCause::InvalidLabels, reason));
        }
        match metric.temporality {
            _ if !metric.kind.has_temporality() => {}
            CUMULATIVE => {}
            DELTA if self.settings.accept_delta => {}
            DELTA => return unsupported(format!("metric {name:?} has delta temporality; {DELTA_CURE}")),
            _ => return unsupported(format!("invalid temporality and type combination for metric {name:?}; send it as cumulative")),
        }
        self.namer.build(name, metric.unit, metric.name_kind()).map_err(|reason| (RefusalCause::InvalidLabels, reason))
    }

    /// Runs `stage`. A rejection is recorded; any other error fails the request.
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
        let Context { source, scope, metric, name, name_hash } = *context;
        self.labeller.expanded_label_bytes += name.len();
        check_json(point)?;
        let found = attributes(point, metric.kind.attributes()).map_err(Fault::of_point)?;
        let mut labels = self.labeller.point(found, &source.resource, &scope.labels)?;
        let values = Values::read(metric, point, self.settings).map_err(Fault::of_point)?;
        if let Some(label) = values.own_label() {
            labels.export(label);
        }
        let (series, timestamp_ms) = (labels.hash(name), values.moment().timestamp_ms);
        let origin = Origin {
            resource: source.hash,
            scope: scope.hash,
            metric: metric.data.at(),
            name: name_hash,
            point,
            attributes: metric.kind.attributes(),
            layout: values.layout(metric.kind),
            first_sample: self.writer.columns.sample_count(),
        };
        // A classic histogram or summary has no series in common with a number of the same name.
        let adding_to = match self.staged.admit(series ^ u64::from(values.own_label().is_some()), timestamp_ms, origin)? {
            PointAction::Stage(None) => None,
            PointAction::Stage(Some(warning)) => {
                self.first_of_replicas.get_or_insert_with(|| format!("{}: {warning}", labels.series_text(name)));
                None
            }
            PointAction::AddTo(position, warning) => {
                self.first_added.get_or_insert_with(|| format!("{}: {warning}", labels.series_text(name)));
                Some(position)
            }
            PointAction::Refuse(_) if !self.writer.columns.wants_reason(RefusalCause::Conflict) => {
                return Err(Fault::Refused(RefusalCause::Conflict, String::new()));
            }
            PointAction::Refuse(reason) => {
                return Err(Fault::Refused(RefusalCause::Conflict, format!("{}: {reason}", labels.series_text(name))));
            }
        };
        let is_cumulative = metric.temporality == CUMULATIVE;
        let left = &mut self.start_times_left[usize::from(is_cumulative)];
        if adding_to.is_none() && *left > 0 {
            *left -= 1;
            let period = points::period(point)?;
            let period = if is_cumulative { period } else { Period { start_ns: 0, ..period } };
            let resource = if source.resource.instance.is_some() { 0 } else { source.hash };
            if self.start_times.shows_replicas(series, resource, period) && self.first_of_replicas.is_none() {
                self.first_of_replicas = Some(format!(
                    "{}: two processes write this series, so its rates are wrong; give each its own service.instance.id, \
                     as in OTEL_RESOURCE_ATTRIBUTES=service.instance.id=$HOSTNAME",
                    labels.series_text(name)
                ));
            }
        }
        let exemplars = Exemplars::of(point, metric.kind.exemplars(), timestamp_ms)?;
        Ok(self.writer.point(name, &labels, &values, exemplars, adding_to)?)
    }

    /// One sample for each half lookback from the first point on, and one at the last.
    fn target_info(&mut self, resource: &Resource<'a>, (first_ms, last_ms): (i64, i64)) -> Result<(), Fault> {
        let Some(labels) = self.labeller.target_info(resource)? else { return Ok(()) };
        self.writer.columns.push_metadata(Metadata {
            metric: TARGET_INFO.to_string(),
            metric_type: MetricType::Gauge,
            help: "Target metadata".to_string(),
            unit: String::new(),
        });
        self.writer.begin(TARGET_INFO, "", &labels, None)?;
        let mut at_ms = first_ms;
        while at_ms < last_ms && self.info_samples < TARGET_INFO_SAMPLES_MAX {
            self.writer.columns.push_sample(at_ms, 1.0);
            self.info_samples += 1;
            at_ms = at_ms.saturating_add(self.interval_ms);
        }
        self.writer.columns.push_sample(last_ms, 1.0);
        Ok(())
    }
}

/// The points of a metric (`depth` 0), a scope (1) or a resource (2).
fn count_points(mut whole: Cursor, depth: usize) -> Result<usize, DecodeError> {
    let Some(below) = depth.checked_sub(1) else { return Metric::read(whole)?.point_count() };
    let mut count = 0;
    while !whole.is_empty() {
        match whole.tag()? {
            PARTS => count += count_points(whole.message()?, below)?,
            other => whole.skip(other)?,
        }
    }
    Ok(count)
}

/// Rejects a point whose JSON had a wrong value.
fn check_json(mut point: Cursor) -> Result<(), Fault> {
    match point.tag().is_ok_and(|first| first == PROBLEM).then(|| point.bytes()) {
        Some(Ok(problem)) => Err(Fault::value(excerpt_up_to(problem, REASON_BYTES_MAX))),
        _ => Ok(()),
    }
}
