//! The exemplars and metadata of a shard, and the last log entry that they include.
//!
//! Their durable form records that entry, and entries up to it are ignored. So it may be written at any moment, even ahead of the shard's
//! marker: replaying the log gives the same content although the ring evicts.

pub mod exemplar_ring;
pub mod metric_metadata;

use crate::encoding::varint::{self, Cursor};
use crate::error::Result;
use crate::exemplar::{Exemplar, Metadata};
use crate::exemplars::exemplar_ring::{ExemplarOutcome, ExemplarRing};
use crate::exemplars::metric_metadata::MetricMetadata;
use crate::labels::SeriesId;
use crate::series_set::SeriesSet;

const FORMAT: &str = "exemplars and metadata";

/// The exemplars and metadata of one shard.
#[derive(Debug, Default)]
pub(crate) struct ExemplarsAndMetadata {
    /// The last log entry that is included.
    upto: u64,
    /// Counts changes, so that a seal can detect those made while it was writing.
    changes: u64,
    durable_changes: u64,
    pub exemplars: ExemplarRing,
    pub metadata: MetricMetadata,
}

/// The exemplars, metadata and deletions of one batch.
pub(crate) struct ExemplarBatch<'a> {
    /// Exemplars of existing series.
    pub exemplars: &'a mut dyn Iterator<Item = (SeriesId, &'a Exemplar)>,
    pub metadata: &'a [Metadata],
    /// Series and time ranges to delete, after the exemplars were added.
    pub deleted: &'a [(SeriesSet, i64, i64)],
    /// The exemplars that the shard may keep.
    pub exemplars_max: usize,
    pub metadata_bytes_max: usize,
}

/// The outcome of a batch's exemplars and metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExemplarTally {
    pub kept: u64,
    pub out_of_order: u64,
    /// The series of the first exemplar that is out of order.
    pub first_out_of_order: Option<SeriesId>,
    /// The position of the first metadata entry that is over the limit.
    pub first_over_limit: Option<usize>,
}

impl ExemplarsAndMetadata {
    /// Applies one batch of the entry `index`. An entry that is already included changes and counts nothing.
    pub fn apply(&mut self, index: u64, batch: ExemplarBatch<'_>) -> ExemplarTally {
        let mut tally = ExemplarTally::default();
        if index <= self.upto {
            return tally;
        }
        let mut changed = false;
        for (series, exemplar) in batch.exemplars {
            match self.exemplars.push(series, exemplar, batch.exemplars_max) {
                ExemplarOutcome::Kept => {
                    changed = true;
                    tally.kept += 1;
                }
                ExemplarOutcome::Duplicate => tally.kept += 1,
                ExemplarOutcome::OutOfOrder => {
                    tally.out_of_order += 1;
                    tally.first_out_of_order.get_or_insert(series);
                }
            }
        }
        for (position, metadata) in batch.metadata.iter().enumerate() {
            if !self.metadata.has_capacity_for(metadata, batch.metadata_bytes_max) {
                tally.first_over_limit.get_or_insert(position);
            }
            changed |= self.metadata.push(metadata, batch.metadata_bytes_max);
        }
        for (series, start_ms, end_ms) in batch.deleted {
            changed |= self.exemplars.remove(series, *start_ms, *end_ms);
        }
        self.changes += u64::from(changed);
        tally
    }

    /// Drops the exemplars of removed series.
    pub fn forget_series(&mut self, series: &SeriesSet) {
        if !series.is_empty() && self.exemplars.remove(series, i64::MIN, i64::MAX) {
            self.changes += 1;
        }
    }

    /// Records that all batches of the entry `index` are applied.
    pub fn reached(&mut self, index: u64) {
        self.upto = self.upto.max(index);
    }

    /// Whether there are changes that are not durable yet.
    pub fn is_changed(&self) -> bool {
        self.changes > self.durable_changes
    }

    /// The durable form, and the value to pass to [`Self::is_durable`] once it is written; `None` if nothing has changed.
    pub fn encode_changed(&self) -> Option<(Vec<u8>, u64)> {
        self.is_changed().then(|| (self.encode(), self.changes))
    }

    /// The durable form.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        varint::put(&mut out, self.upto);
        self.exemplars.encode(&mut out);
        self.metadata.encode(&mut out);
        varint::put_checksum(&mut out);
        out
    }

    /// Records that the form with this many changes is on disk.
    pub fn is_durable(&mut self, changes: u64) {
        self.durable_changes = self.durable_changes.max(changes);
    }

    /// Reads a durable form.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let mut cursor = Cursor::checked(bytes, FORMAT)?;
        let upto = cursor.varint()?;
        let exemplars = ExemplarRing::decode(&mut cursor)?;
        let metadata = MetricMetadata::decode(&mut cursor)?;
        if !cursor.is_empty() {
            return Err(cursor.corrupt("bytes left over"));
        }
        Ok(Self { upto, changes: 0, durable_changes: 0, exemplars, metadata })
    }
}
