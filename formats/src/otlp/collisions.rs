//! Handles points that are distinct in OpenTelemetry but map to the same labels.
//!
//! The labels of a point never depend on the other points of its request. Otherwise a series would change its identity with the batching.
//!
//! - Two points of a sum or histogram differ only in their scope, or in attributes that become the same labels (`200` and `"200"`, `a.b`
//!   and `a_b`): they are added up, as an SDK does when a view drops an attribute. They come from one process, so they also reset together.
//! - Any other second point for the same series and millisecond is rejected with advice, unless it is an exact copy ([`StagedPoints`]).
//!
//! Points of one resource from different scopes or metrics count as simultaneous if they are less than a second apart.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use scraping::protobuf::Cursor;
use xxhash_rust::xxh3::xxh3_64;

use crate::decode_error::DecodeError;

/// An SDK reads the clock for each metric, so the points of one collection are up to this far apart.
const COLLECTION_MS: u64 = 1000;

const TWO_RESOURCES: &str = "two resources write this series at one time; give each its own service.instance.id, \
    or list an attribute in which they differ in otlp.promote_resource_attributes";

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
    /// Hash of the scope's message.
    pub scope: u64,
    /// Offset of the metric in the request.
    pub metric: usize,
    /// Hash of the metric's name as it was sent.
    pub name: u64,
    pub point: Cursor<'a>,
    /// The field of the point that holds attributes.
    pub attributes: u32,
    /// Equal for points whose samples can be added one by one; none for gauges, summaries, native histograms and stale markers.
    pub layout: Option<u64>,
    /// Position of its first sample in the columns.
    pub first_sample: usize,
}

impl Origin<'_> {
    /// A hash of the scope and the attributes as they were sent.
    fn attributes_hash(&self) -> Result<u64, DecodeError> {
        let mut hash = self.scope;
        each(self.point, self.attributes, |pair| {
            hash = hash.wrapping_add(xxh3_64(pair.rest()));
            Ok(())
        })?;
        Ok(hash)
    }
}

/// What to do with a point.
pub enum PointAction {
    /// Perhaps with a warning.
    Stage(Option<&'static str>),
    /// Its values are added to the samples from this position on. With a warning.
    AddTo(usize, &'static str),
    /// With the reason.
    Refuse(&'static str),
}

/// The first point of each series and millisecond of a request.
#[derive(Default)]
pub struct StagedPoints<'a> {
    first: Vec<First<'a>>,
    /// Positions in `first`, by series and time. A table has many empty slots, so its entries are small.
    positions: HashMap<(u64, i64), usize>,
    /// Series, time and attributes of the points that were added to a first one.
    added: HashSet<(u64, i64, u64)>,
    /// Resource, scope with metric, and time of the point that began the last collection of each series.
    collections: HashMap<u64, (u64, u64, i64)>,
    /// By resource and name without a suffix: whether the first such metric was a classic histogram or summary.
    stems: HashMap<u64, bool>,
}

struct First<'a> {
    origin: Origin<'a>,
    /// Computed once: the point may be large, and many points may collide with it.
    attributes_hash: Option<u64>,
    is_added_to: bool,
}

impl<'a> StagedPoints<'a> {
    /// Its memory, at most. While they grow, a table has up to 3.5 slots for each entry, and a list exists twice.
    pub fn bytes(&self) -> usize {
        let entry_bytes = self.positions.len() * size_of::<((u64, i64), usize)>()
            + self.added.len() * size_of::<(u64, i64, u64)>()
            + self.collections.len() * size_of::<(u64, (u64, u64, i64))>()
            + self.stems.len() * size_of::<(u64, bool)>();
        2 * size_of_val(&self.first[..]) + entry_bytes * 7 / 2
    }

    /// `series` is the hash of name and labels.
    pub fn admit(&mut self, series: u64, timestamp_ms: i64, origin: Origin<'a>) -> Result<PointAction, DecodeError> {
        let (timestamp_ms, is_shared) = self.collection_time(series, timestamp_ms, &origin);
        let slot = match self.positions.entry((series, timestamp_ms)) {
            Entry::Occupied(position) => &mut self.first[*position.get()],
            Entry::Vacant(free) => {
                free.insert(self.first.len());
                self.first.push(First { origin, attributes_hash: None, is_added_to: false });
                return Ok(PointAction::Stage(is_shared.then_some(TWO_RESOURCES)));
            }
        };
        let (first, own_hash) = (slot.origin, origin.attributes_hash()?);
        let first_hash = slot.attributes_hash.map_or_else(|| first.attributes_hash(), Ok)?;
        slot.attributes_hash = Some(first_hash);
        let has_other_scope = first.scope != origin.scope;
        let is_copy = first.resource == origin.resource && !has_other_scope && first.point.rest() == origin.point.rest();
        Ok(if is_copy && !slot.is_added_to {
            // Sent twice: the store counts it as a duplicate.
            PointAction::Stage(None)
        } else if first.resource != origin.resource {
            PointAction::Refuse(TWO_RESOURCES)
        } else if first.metric != origin.metric && !has_other_scope {
            PointAction::Refuse("two metrics write this series at one time; rename one of them")
        } else if first_hash == own_hash || self.added.contains(&(series, timestamp_ms, own_hash)) {
            PointAction::Refuse("two points of this series fall into one millisecond; aggregate them before sending")
        } else if first.layout.is_some() && first.layout == origin.layout {
            slot.is_added_to = true;
            self.added.insert((series, timestamp_ms, own_hash));
            let warning = match has_other_scope {
                true => "the points of two scopes (libraries) were added up; set otlp.promote_scope_metadata to keep them apart",
                false => "points whose attributes become the same labels were added up",
            };
            PointAction::AddTo(first.first_sample, warning)
        } else if has_other_scope {
            PointAction::Refuse("two scopes (libraries) write this series at one time; set otlp.promote_scope_metadata to keep them apart")
        } else {
            PointAction::Refuse(
                "the attributes of two points become the same labels, as 200 and \"200\" or a.b and a_b do; \
                 give each attribute one name and one type",
            )
        })
    }

    /// Returns the time of an earlier point of this series and collection from another scope or metric, or else the point's own time.
    /// Also returns whether another resource wrote the series within [`COLLECTION_MS`].
    fn collection_time(&mut self, series: u64, timestamp_ms: i64, origin: &Origin) -> (i64, bool) {
        let own = (origin.resource, origin.scope ^ origin.name, timestamp_ms);
        let first = self.collections.entry(series).or_insert(own);
        let (is_near, is_other_resource) = (first.2.abs_diff(timestamp_ms) < COLLECTION_MS, first.0 != origin.resource);
        if !is_near || is_other_resource || first.1 == own.1 {
            *first = own;
        }
        (first.2, is_near && is_other_resource)
    }

    /// Notes a metric. Returns whether a classic histogram or summary of its resource and another metric now share a name such as `a_count`.
    pub fn shares_suffix(&mut self, resource: u64, name: &str, has_suffixes: bool) -> bool {
        let stem = if has_suffixes { Some(name) } else { ["_count", "_sum"].iter().find_map(|suffix| name.strip_suffix(suffix)) };
        stem.is_some_and(|stem| *self.stems.entry(resource ^ xxh3_64(stem.as_bytes())).or_insert(has_suffixes) != has_suffixes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_of_a_growing_list_is_counted_beforehand() {
        let point = Cursor::new(&[]);
        let origin = Origin { resource: 0, scope: 0, metric: 0, name: 0, point, attributes: 0, layout: None, first_sample: 0 };
        let mut staged = StagedPoints::default();
        for timestamp_ms in 0..1024 {
            staged.admit(0, timestamp_ms, origin).expect("a point");
        }
        assert!(staged.bytes() >= 2 * 1024 * size_of::<First>(), "{}", staged.bytes());
    }
}
