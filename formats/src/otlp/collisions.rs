//! Points that OpenTelemetry tells apart and labels do not.
//!
//! - Two scopes of a resource have one metric: it gets the labels `otel_scope_…` in both ([`shared_metrics`]).
//! - Attributes of two points of a sum or histogram become the same labels (`200` and `"200"`, `a.b` and `a_b`): the points are added up,
//!   as an SDK does when a view drops an attribute. They are of one process, so they also reset together.
//! - Any other second point of a series and millisecond is refused with the cure ([`StagedPoints`]).

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use scraping::protobuf::{Cursor, LENGTH, tag};
use xxhash_rust::xxh3::xxh3_64;

use crate::decode_error::DecodeError;
use crate::otlp::metric::Metric;
use crate::otlp::names::MetricNamer;

const SCOPE: u32 = tag(1, LENGTH);
/// The scopes of a resource, and the metrics of a scope.
const PARTS: u32 = tag(2, LENGTH);

/// Hashes of the Prometheus names that several different scopes of this `ResourceMetrics` have.
pub fn shared_metrics(resource: Cursor, namer: &MetricNamer) -> Result<HashSet<u64>, DecodeError> {
    let (mut scope_of, mut shared, mut scopes) = (HashMap::new(), HashSet::new(), 0);
    each(resource, PARTS, |_| {
        scopes += 1;
        Ok(())
    })?;
    if scopes < 2 {
        return Ok(shared);
    }
    each(resource, PARTS, |scope_metrics| {
        let mut scope = 0;
        each(scope_metrics, SCOPE, |found| {
            scope = xxh3_64(found.rest());
            Ok(())
        })?;
        each(scope_metrics, PARTS, |metric| {
            let metric = Metric::read(metric)?;
            let Ok(name) = namer.build(metric.name, metric.unit, metric.name_kind()) else { return Ok(()) };
            let name = xxh3_64(name.as_bytes());
            if *scope_of.entry(name).or_insert(scope) != scope {
                shared.insert(name);
            }
            Ok(())
        })
    })?;
    Ok(shared)
}

fn each<'a>(mut message: Cursor<'a>, field: u32, mut visit: impl FnMut(Cursor<'a>) -> Result<(), DecodeError>) -> Result<(), DecodeError> {
    while !message.is_empty() {
        match message.tag()? {
            found if found == field => visit(message.message()?)?,
            other => message.skip(other)?,
        }
    }
    Ok(())
}

/// Where a point comes from.
#[derive(Clone, Copy)]
pub struct Origin<'a> {
    /// Hash of the resource's message: a collector's batch may repeat one.
    pub resource: u64,
    /// Offset of the metric in the request.
    pub metric: usize,
    pub point: Cursor<'a>,
    /// The field of the point that holds attributes.
    pub attributes: u32,
    /// Equal for points whose samples can be added one by one; none for gauges, summaries, native histograms and stale markers.
    pub layout: Option<u64>,
    /// Position of its first sample in the columns.
    pub first_sample: usize,
}

impl Origin<'_> {
    fn attributes_hash(&self) -> Result<u64, DecodeError> {
        let mut hash = 0u64;
        each(self.point, self.attributes, |pair| {
            hash = hash.wrapping_add(xxh3_64(pair.rest()));
            Ok(())
        })?;
        Ok(hash)
    }
}

/// What becomes of a point.
pub enum Fate {
    Stage,
    /// Its values are added to the samples from this position on.
    AddTo(usize),
    /// With the reason.
    Refuse(&'static str),
}

/// The first point of each series and millisecond of a request.
#[derive(Default)]
pub struct StagedPoints<'a> {
    first: HashMap<(u64, i64), First<'a>>,
    /// Series, time and attributes of the points that were added to a first one.
    added: HashSet<(u64, i64, u64)>,
}

struct First<'a> {
    origin: Origin<'a>,
    /// Computed once: the point may be large, and those that meet it many.
    attributes_hash: Option<u64>,
    is_added_to: bool,
}

impl<'a> StagedPoints<'a> {
    /// `series` is the hash of name and labels.
    pub fn admit(&mut self, series: u64, timestamp_ms: i64, origin: Origin<'a>) -> Result<Fate, DecodeError> {
        let slot = match self.first.entry((series, timestamp_ms)) {
            Entry::Occupied(first) => first.into_mut(),
            Entry::Vacant(free) => {
                free.insert(First { origin, attributes_hash: None, is_added_to: false });
                return Ok(Fate::Stage);
            }
        };
        let (first, own_hash) = (slot.origin, origin.attributes_hash()?);
        let first_hash = slot.attributes_hash.map_or_else(|| first.attributes_hash(), Ok)?;
        slot.attributes_hash = Some(first_hash);
        Ok(if first.point.rest() == origin.point.rest() && !slot.is_added_to {
            // Sent twice: the store counts it as a duplicate.
            Fate::Stage
        } else if first.resource != origin.resource {
            Fate::Refuse(
                "two resources write this series at one time; give each its own service.instance.id, \
                 or list an attribute in which they differ in otlp.promote_resource_attributes",
            )
        } else if first.metric != origin.metric {
            Fate::Refuse(
                "two metrics write this series at one time; rename one of them, or set otlp.promote_scope_metadata if their scopes differ",
            )
        } else if first_hash == own_hash || self.added.contains(&(series, timestamp_ms, own_hash)) {
            Fate::Refuse("two points of this series fall into one millisecond; aggregate them before sending")
        } else if first.layout.is_some() && first.layout == origin.layout {
            slot.is_added_to = true;
            self.added.insert((series, timestamp_ms, own_hash));
            Fate::AddTo(first.first_sample)
        } else {
            Fate::Refuse(
                "the attributes of two points become the same labels, as 200 and \"200\" or a.b and a_b do; \
                 give each attribute one name and one type",
            )
        })
    }
}
