//! Exports a shard's image as frames.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::{
    KIND_CHUNKS, KIND_END, KIND_RECORD, KIND_ROLLUPS, KIND_SERIES, RECORD_ACTIVE, RECORD_APPLIED, RECORD_EXEMPLARS, RECORD_ROLLED_DAYS,
    RECORD_TOMBSTONES, Totals, close_frame,
};
use crate::encoding::varint;
use crate::fault::{Result, StorageError};
use crate::rocks::Caching;
use crate::shard::series::{Export, SeriesImage};
use crate::shard::state::ShardState;
use crate::state_db::catalog;
use crate::state_db::keys::{FAMILY_ROLLUPS, TableKey};
use crate::state_db::rollups::{RolledDay, place_of};
use crate::state_db::sorted_table::TableList;

/// A frame is closed when it has this many bytes; one entry more may be in it.
const FRAME_BYTES: usize = 960 << 10;
/// Length of the owner in a key; the receiver has its own.
const OWNER_BYTES: usize = 8;

/// Yields the frames of a shard's durable image.
pub struct SnapshotReader {
    state: Arc<ShardState>,
    series: Arc<SeriesImage>,
    _export: Export,
    tables: Arc<TableList>,
    keys: Vec<TableKey>,
    rollup_rewrites: u64,
    stage: Stage,
    totals: Totals,
}

/// What comes next.
enum Stage {
    /// Definitions from this series on.
    Series(u32),
    /// Entries of a table (by position in `keys`) from this key on; empty for its first.
    Chunks(usize, Vec<u8>),
    /// Rollups from this key on.
    Rollups(Vec<u8>),
    /// The records that remain; the last one is sent next.
    Records(Vec<SnapshotRecord>),
    /// The closing frame.
    End,
    /// Nothing.
    Done,
}

/// A record that is being sent, with the unsent part of its value.
struct SnapshotRecord {
    kind: u8,
    key: Vec<u8>,
    rest: Vec<u8>,
}

impl SnapshotReader {
    pub(crate) fn new(state: Arc<ShardState>) -> Result<Self> {
        let rollup_rewrites = state.rollup_rewrites.load(Ordering::SeqCst);
        let ((series, export), tables) = {
            let _no_seal_runs = state.sealing.lock();
            (state.series.begin_export(), state.tables.list())
        };
        let keys = tables.all().map(|table| table.key).collect();
        Ok(Self { state, series, _export: export, tables, keys, rollup_rewrites, stage: Stage::Series(0), totals: Totals::default() })
    }

    /// The next frame, of about 1 MiB at most; `None` after the last.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>> {
        let frame = self.read_frame();
        self.state.record_damage(frame)
    }

    fn read_frame(&mut self) -> Result<Option<Bytes>> {
        loop {
            let stage = std::mem::replace(&mut self.stage, Stage::Done);
            let frame = match stage {
                Stage::Series(first) => self.series_frame(first)?,
                Stage::Chunks(table, from) => self.chunks_frame(table, from)?,
                Stage::Rollups(from) => self.rollups_frame(&from)?,
                Stage::Records(records) => self.record_frame(records),
                Stage::End => {
                    let mut frame = vec![KIND_END];
                    frame.extend_from_slice(&self.totals.encode());
                    Some(frame)
                }
                Stage::Done => return Ok(None),
            };
            if let Some(mut frame) = frame {
                let checksum = close_frame(&mut frame);
                self.totals.add_frame(checksum);
                return Ok(Some(frame.into()));
            }
        }
    }

    /// Definitions from `first` on; `None` when there are no more.
    fn series_frame(&mut self, first: u32) -> Result<Option<Vec<u8>>> {
        if first >= self.series.count {
            self.stage = Stage::Chunks(0, Vec::new());
            return Ok(None);
        }
        let mut frame = vec![KIND_SERIES];
        varint::put(&mut frame, u64::from(first));
        let mut next = first;
        let end = self.series.count;
        let mut labels = Vec::new();
        let removed = &self.series.removed;
        catalog::read_segments(&self.state.db.rocks, self.state.owner, first, |start, segment| {
            for (series, definition) in (start..end).zip(segment.series()).filter(|(series, _)| *series >= first) {
                if frame.len() >= FRAME_BYTES {
                    return Ok(false);
                }
                labels.clear();
                if !removed.contains(series) {
                    segment.canonical(&definition, &mut labels);
                    if labels.is_empty() {
                        // The series was removed after the export began; its labels are still in memory.
                        self.state.series.index().canonical(series, &mut labels);
                    }
                }
                varint::put(&mut frame, u64::from(definition.metric));
                varint::put_bytes(&mut frame, &labels);
                next = series + 1;
            }
            Ok(next < end)
        })?;
        self.totals.series += u64::from(next - first);
        if next == first {
            // A receiver without them would give other ids to new series.
            return Err(StorageError::corrupt("series", format!("the definitions from series {first} on are missing")));
        }
        self.stage = Stage::Series(next);
        Ok(Some(frame))
    }

    /// Entries of the tables from the key `from` in the table `first` on; `None` when there are no more.
    fn chunks_frame(&mut self, first: usize, from: Vec<u8>) -> Result<Option<Vec<u8>>> {
        let rocks = &self.state.db.rocks;
        let mut frame = vec![KIND_CHUNKS];
        // A table without its family has expired meanwhile.
        for (at, table) in self.keys.iter().enumerate().skip(first).filter(|(_, table)| rocks.has_family(&table.family())) {
            let start = if at == first && !from.is_empty() { from.clone() } else { table.prefix().to_vec() };
            let mut scan = rocks.scan(&table.family(), &start, Some(&table.end()), Caching::Bypass)?;
            while let Some((key, value)) = scan.item()? {
                if frame.len() >= FRAME_BYTES {
                    self.stage = Stage::Chunks(at, key.to_vec());
                    return Ok(Some(frame));
                }
                put_entry(&mut frame, key, value);
                self.totals.entries += 1;
                scan.advance();
            }
        }
        self.stage = Stage::Rollups(self.state.owner.prefix().to_vec());
        Ok((frame.len() > 1).then_some(frame))
    }

    /// Rollups from the key `from` on; `None` when there are no more.
    fn rollups_frame(&mut self, from: &[u8]) -> Result<Option<Vec<u8>>> {
        let mut frame = vec![KIND_ROLLUPS];
        if !self.tables.rolled.0.is_empty() {
            let mut scan = self.state.db.rocks.scan(FAMILY_ROLLUPS, from, Some(&self.state.owner.end()), Caching::Bypass)?;
            while let Some((key, value)) = scan.item()? {
                if frame.len() >= FRAME_BYTES {
                    self.stage = Stage::Rollups(key.to_vec());
                    return Ok(Some(frame));
                }
                let place = place_of(key)?;
                // The rollups of a day in progress are incomplete, and the receiver rolls that day up itself.
                if place.series < self.series.count && self.tables.rolled.0.get(&place.day).is_some_and(RolledDay::is_done) {
                    put_entry(&mut frame, key, value);
                    self.totals.entries += 1;
                }
                scan.advance();
            }
        }
        if self.rollup_rewrites != self.state.rollup_rewrites.load(Ordering::SeqCst) {
            return Err(StorageError::Refused("rollups were rewritten while the snapshot was read; it is sent again".into()));
        }
        self.stage = Stage::Records(self.records());
        Ok((frame.len() > 1).then_some(frame))
    }

    /// All records; there are always some.
    fn records(&mut self) -> Vec<SnapshotRecord> {
        let tombstones = SnapshotRecord { kind: RECORD_TOMBSTONES, key: Vec::new(), rest: self.tables.durable_tombstones().encode() };
        let exemplars = SnapshotRecord { kind: RECORD_EXEMPLARS, key: Vec::new(), rest: self.state.exemplars.lock().encode() };
        let applied = SnapshotRecord { kind: RECORD_APPLIED, key: Vec::new(), rest: self.series.applied.encode() };
        let mut records = vec![tombstones, exemplars, applied];
        if !self.tables.rolled.0.is_empty() {
            records.push(SnapshotRecord { kind: RECORD_ROLLED_DAYS, key: Vec::new(), rest: self.tables.rolled.encode() });
        }
        let index = self.state.series.index();
        records.extend(index.active_days().map(|(day, series)| {
            let key = day.to_be_bytes().to_vec();
            SnapshotRecord { kind: RECORD_ACTIVE, key, rest: series.to_bytes() }
        }));
        records
    }

    /// The next part of the last record; `None` when there are no more.
    fn record_frame(&mut self, mut records: Vec<SnapshotRecord>) -> Option<Vec<u8>> {
        let Some(record) = records.last_mut() else {
            self.stage = Stage::End;
            return None;
        };
        let mut frame = vec![KIND_RECORD, record.kind];
        varint::put_bytes(&mut frame, &record.key);
        let rest = record.rest.split_off(record.rest.len().min(FRAME_BYTES));
        frame.append(&mut record.rest);
        record.rest = rest;
        if record.rest.is_empty() {
            records.pop();
        }
        self.stage = Stage::Records(records);
        Some(frame)
    }
}

/// Appends an entry to a frame: its key without the owner, which differs on the receiver, and its value.
fn put_entry(frame: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    varint::put_bytes(frame, &key[OWNER_BYTES..]);
    varint::put_bytes(frame, value);
}
