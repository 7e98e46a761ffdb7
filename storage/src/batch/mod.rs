//! The payload of a Raft entry: samples on their way from the node that received them into every replica's head.
//!
//! A batch is encoded once, by the node that took the request, and is sent, logged and fsynced verbatim; only
//! `apply` decodes it. It holds definitions of new series (canonical label bytes) and samples in columns:
//! targets, timestamps, values. A target is the shard's series number or, for a new series, the position of
//! its definition in this batch, because a number is assigned only when the entry is applied.
//!
//! ```text
//! batch     crc32c (4, little endian, of all that follows)  version (1)  policy (1)  section*
//! section   varint(tag)  varint(length)  body
//!   1 definitions       varint(count)  { varint(length) canonical label bytes }
//!   2 samples of new    columns
//!   3 samples of known  columns
//!   4 histograms of 2   { varint(length) encoded histogram }, one for each placeholder among the values, in their order
//!   5 histograms of 3   likewise
//!   6 exemplars, 7 metadata, 8 deletions, 9 removal of series: see `records`
//!   10 HA replicas, 11 command: see `records`
//! columns   varint(count)  varint(length) targets as runs  varint(length) timestamps as runs  values
//! ```
//!
//! A histogram is a placeholder among the values ([`crate::histogram`]) plus a payload beside them. A batch in which the two do not match,
//! or which has an invalid histogram, is malformed as a whole.
//!
//! An unknown section is an error and is not skipped: replicas that apply the same log must end up the same. Several batches in one log
//! entry are a [`join`].

pub(crate) mod records;
mod numbers;
mod runs;
mod builder;
mod reader;
mod join;
mod split;

#[cfg(test)]
mod tests;

pub use builder::{BatchBuilder, NewSeries};
pub use join::{Parts, join, parts};
pub use reader::BatchReader;
pub(crate) use reader::peek;
pub use records::{Command, Deletion, ExemplarTarget, HaReplicas, SeriesRemoval};
pub(crate) use split::sorted_samples;
pub use split::split_at;

use std::sync::Arc;

use crate::histogram;

/// The most samples in one batch.
pub const SAMPLES_MAX: usize = 1 << 22;
/// The most new series in one batch.
pub const NEW_SERIES_MAX: usize = 1 << 20;

const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 4;

const SECTION_DEFINITIONS: u64 = 1;
const SECTION_NEW_SAMPLES: u64 = 2;
const SECTION_KNOWN_SAMPLES: u64 = 3;
const SECTION_NEW_HISTOGRAMS: u64 = 4;
const SECTION_KNOWN_HISTOGRAMS: u64 = 5;
const SECTION_EXEMPLARS: u64 = 6;
const SECTION_METADATA: u64 = 7;
const SECTION_DELETIONS: u64 = 8;
const SECTION_REMOVAL: u64 = 9;
const SECTION_HA_REPLICAS: u64 = 10;
const SECTION_COMMAND: u64 = 11;

/// Targets usually count up within a scrape; timestamps usually repeat.
const TARGET_STEP: i64 = 1;
const TIMESTAMP_STEP: i64 = 0;

/// What happens to a sample whose series already has another value at the same timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConflictPolicy {
    /// The later one in log order replaces the earlier one.
    LastWriteWins,
    /// The earlier one stays and the later one counts as a conflict, as in Prometheus.
    Reject,
    /// Only a sample that is newer than all others of its series is stored; any other counts as a conflict. Used for stale markers, so that
    /// a target's former owner cannot end a series that the new owner continues.
    OnlyNewest,
}

impl ConflictPolicy {
    fn to_byte(self) -> u8 {
        match self {
            Self::LastWriteWins => 0,
            Self::Reject => 1,
            Self::OnlyNewest => 2,
        }
    }

    fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::LastWriteWins),
            1 => Some(Self::Reject),
            2 => Some(Self::OnlyNewest),
            _ => None,
        }
    }
}

/// Samples in columns of equal length.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Columns {
    /// A series number, or for samples of new series the position of the definition.
    pub targets: Vec<u32>,
    /// Unix milliseconds.
    pub timestamps: Vec<i64>,
    /// Any bit pattern. That of a histogram is its placeholder.
    pub values: Vec<f64>,
    /// The encoded forms of those samples that are histograms, in their order.
    pub histograms: Vec<Arc<[u8]>>,
}

impl Columns {
    const FORMAT: &'static str = "batch";

    /// Samples held.
    pub fn len(&self) -> usize {
        self.targets.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.targets.is_empty()
    }

    /// Removes all samples and keeps the memory.
    pub fn clear(&mut self) {
        self.targets.clear();
        self.timestamps.clear();
        self.values.clear();
        self.histograms.clear();
    }

    /// Keeps the samples for which `kept` is true, in order. Returns how many were removed.
    pub(crate) fn retain(&mut self, kept: &[bool]) -> u64 {
        let before = self.len();
        let placeholders = self.values.iter().zip(kept).filter(|(value, _)| histogram::is_placeholder(value.to_bits()));
        let mut of_histograms: Vec<bool> =
            if self.histograms.is_empty() { Vec::new() } else { placeholders.map(|(_, kept)| *kept).collect() };
        of_histograms.reverse();
        self.histograms.retain(|_| of_histograms.pop().unwrap_or(true));
        let places = || kept.iter().copied();
        let mut keep = places();
        self.targets.retain(|_| keep.next().unwrap_or(true));
        let mut keep = places();
        self.timestamps.retain(|_| keep.next().unwrap_or(true));
        let mut keep = places();
        self.values.retain(|_| keep.next().unwrap_or(true));
        (before - self.len()) as u64
    }

    #[inline]
    fn push(&mut self, target: u32, timestamp_ms: i64, value: f64) {
        self.targets.push(target);
        self.timestamps.push(timestamp_ms);
        self.values.push(value);
    }
}
