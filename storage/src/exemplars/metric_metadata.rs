//! The metadata of a shard's metrics: for each metric its distinct entries, the latest first.
//!
//! Targets may report different metadata for one metric; a few variants are kept. Entries beyond the limits are refused, alike on
//! all replicas with the same options.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::batch::records;
use crate::encoding::varint::{self, Cursor};
use crate::error::Result;
use crate::exemplar::Metadata;

/// Different entries kept of one metric.
const ENTRIES_MAX: usize = 8;
/// Metrics of one shard.
const METRICS_MAX: usize = 100_000;
/// The memory of an entry beside its texts. A constant, so that replicas on different platforms refuse the same entries.
const ENTRY_BYTES: usize = 160;

/// Metadata entries by metric name.
#[derive(Debug, Default)]
pub(crate) struct MetricMetadata {
    metrics: BTreeMap<String, Vec<Arc<Metadata>>>,
    bytes: usize,
}

impl MetricMetadata {
    /// Whether the entry is there already, or fits within the limits.
    pub fn has_capacity_for(&self, metadata: &Metadata, bytes_max: usize) -> bool {
        let fits = |key_bytes| self.bytes + key_bytes + entry_bytes(metadata) <= bytes_max;
        match self.metrics.get(&metadata.metric) {
            Some(entries) => fits(0) || entries.iter().any(|entry| **entry == *metadata),
            None => fits(metadata.metric.len()) && self.metrics.len() < METRICS_MAX,
        }
    }

    /// Adds one entry; returns whether anything changed.
    pub fn push(&mut self, metadata: &Metadata, bytes_max: usize) -> bool {
        if !self.has_capacity_for(metadata, bytes_max) {
            return false;
        }
        let entries = self.metrics.entry(metadata.metric.clone()).or_default();
        if entries.is_empty() {
            self.bytes += metadata.metric.len();
        }
        if entries.first().is_some_and(|entry| **entry == *metadata) {
            return false;
        }
        self.bytes -= entries.iter().map(|entry| entry_bytes(entry)).sum::<usize>();
        entries.retain(|entry| **entry != *metadata);
        entries.insert(0, Arc::new(metadata.clone()));
        entries.truncate(ENTRIES_MAX);
        self.bytes += entries.iter().map(|entry| entry_bytes(entry)).sum::<usize>();
        true
    }

    /// The entries of one metric, the latest first.
    pub fn entries(&self, metric: &str) -> Vec<Arc<Metadata>> {
        self.metrics.get(metric).cloned().unwrap_or_default()
    }

    /// The entries of the next metrics by name, or of the first ones for `None`, until they are `entries_max` or have `bytes_max`.
    pub fn entries_after(&self, metric: Option<&str>, entries_max: usize, bytes_max: usize) -> Vec<Arc<Metadata>> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for (_, entries) in self.metrics.range::<str, _>((metric.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)) {
            found.extend_from_slice(entries);
            bytes += entries.iter().map(|entry| entry_bytes(entry)).sum::<usize>();
            if found.len() >= entries_max || bytes >= bytes_max {
                break;
            }
        }
        found
    }

    /// Appends the form that `decode` reads.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let count: usize = self.metrics.values().map(Vec::len).sum();
        varint::put(out, count as u64);
        // The oldest first, in the order of their arrival.
        self.metrics.values().flat_map(|entries| entries.iter().rev()).for_each(|entry| records::put_metadata(out, entry));
    }

    /// Reads what `encode` wrote, whatever the limit in bytes is now.
    pub fn decode(cursor: &mut Cursor<'_>) -> Result<Self> {
        let count = cursor.count(cursor.rest().len())?;
        let mut found = Self::default();
        for _ in 0..count {
            found.push(&records::read_metadata_entry(cursor)?, usize::MAX);
        }
        Ok(found)
    }
}

fn entry_bytes(metadata: &Metadata) -> usize {
    ENTRY_BYTES + metadata.metric.len() + metadata.help.len() + metadata.unit.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 32 << 20;

    fn entry(metric: &str, help: impl std::fmt::Display) -> Arc<Metadata> {
        Arc::new(Metadata { metric: metric.into(), help: help.to_string(), ..Metadata::default() })
    }

    #[test]
    fn long_texts_are_bounded_in_bytes_also_after_a_restart() {
        let (mut metadata, help) = (MetricMetadata::default(), "x".repeat(4000));
        let kept =
            (0..10_000).filter(|number| metadata.push(&entry(&format!("m{}", number / 2), format!("{number}{help}")), BYTES_MAX)).count();
        assert!((8000..8400).contains(&kept), "{kept}");
        let mut bytes = Vec::new();
        metadata.encode(&mut bytes);
        assert!(MetricMetadata::decode(&mut Cursor::new(&bytes, "test")).unwrap().metrics == metadata.metrics);
    }

    #[test]
    fn a_name_counts_in_its_entry_and_as_its_key() {
        let mut metadata = MetricMetadata::default();
        let kept = (0..40_000).filter(|number| metadata.push(&entry(&format!("{number:01000}"), ""), BYTES_MAX)).count();
        assert_eq!(kept, BYTES_MAX / (ENTRY_BYTES + 2000));
    }

    #[test]
    fn the_latest_comes_first_and_few_are_kept() {
        let mut metadata = MetricMetadata::default();
        assert!(
            metadata.push(&entry("up", "a"), BYTES_MAX)
                && metadata.push(&entry("up", "b"), BYTES_MAX)
                && metadata.push(&entry("down", "c"), BYTES_MAX)
        );
        assert!(!metadata.push(&entry("up", "b"), BYTES_MAX), "the latest once more");
        assert!(metadata.push(&entry("up", "a"), BYTES_MAX));
        assert_eq!(metadata.entries("up"), [entry("up", "a"), entry("up", "b")]);
        assert!((0..20).all(|number| metadata.push(&entry("up", number), BYTES_MAX)));
        let expected: Vec<_> = (12..20).rev().map(|number| entry("up", number)).collect();
        assert_eq!(metadata.entries("up"), expected);
        let mut bytes = Vec::new();
        metadata.encode(&mut bytes);
        let read = MetricMetadata::decode(&mut Cursor::new(&bytes, "test")).unwrap();
        assert_eq!(read.entries_after(None, 256, usize::MAX), [vec![entry("down", "c")], expected].concat());
    }

    #[test]
    fn all_entries_are_listed_a_few_metrics_at_a_time() {
        let mut metadata = MetricMetadata::default();
        let all = Vec::from_iter((0..900).map(|number| entry(&format!("m{:03}", number / 3), number)));
        assert!(all.iter().rev().all(|entry| metadata.push(entry, BYTES_MAX)));
        let parts = [None, Some("m255"), Some("m299")].map(|after| metadata.entries_after(after, 3 * 256, usize::MAX));
        assert_eq!(metadata.entries_after(None, 256, 3 * ENTRY_BYTES).len(), 3);
        assert_eq!(parts, [&all[..768], &all[768..], &[]]);
    }

    #[test]
    fn short_texts_count_with_their_overhead() {
        let mut metadata = MetricMetadata::default();
        let kept = (0..500_000).filter(|number| metadata.push(&entry(&(number / 8).to_string(), number % 8), BYTES_MAX)).count();
        assert!(kept >= 2 * METRICS_MAX && kept * size_of::<Metadata>() < BYTES_MAX, "{kept}");
    }
}
