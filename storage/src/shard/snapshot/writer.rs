//! Imports a shard's image from frames.
//!
//! Everything is written under a fresh generation, which nothing refers to until `finish` points the shard at it in one durable step. A
//! crash before that leaves the old content (or none) and some garbage, which the next start removes.

use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::HashMap;

use super::{
    KIND_CHUNKS, KIND_END, KIND_RECORD, KIND_ROLLUPS, KIND_SERIES, RECORD_ACTIVE, RECORD_APPLIED, RECORD_EXEMPLARS, RECORD_ROLLED_DAYS,
    RECORD_TOMBSTONES, Totals, open_frame,
};
use crate::chunk::{ChunkView, TimesLocation, TimesView};
use crate::disk::temporary_file::TemporaryFile;
use crate::encoding::varint::Cursor;
use crate::fault::{Result, StorageError};
use crate::histogram;
use crate::labels::LabelSetReader;
use crate::rocks::{Batch, Durability};
use crate::series_set::SeriesSet;
use crate::shard::applied::AppliedState;
use crate::shard::seal_numbers::SealNumbers;
use crate::shard::state::{ShardState, remove_content};
use crate::state_db::StateDb;
use crate::state_db::catalog::{CatalogRecord, CatalogWriter};
use crate::state_db::keys::{ChunkKind, FAMILY_ROLLUPS, Owner, TableEntry, TableKey, bucket_start, day_of_bucket};
use crate::state_db::rollups::{RolledDays, place_of};

/// A snapshot being received. Dropped before `finish`, it leaves nothing behind.
pub(crate) struct SnapshotWriter {
    db: Arc<StateDb>,
    owner: Owner,
    totals: Totals,
    times_max: Vec<i64>,
    /// The active series by day, derived from the received chunks.
    active: HashMap<i64, SeriesSet>,
    /// By kind and key.
    records: BTreeMap<(u8, Vec<u8>), Vec<u8>>,
    table: Option<IncomingTable>,
    /// The greatest seal number among the received tables.
    seal_max: u32,
    has_rollups: bool,
    /// Finished files of one family.
    files: (String, Vec<TemporaryFile>),
    is_complete: bool,
    is_installed: bool,
}

/// The table that is being received, with the entries that are not in a file yet.
struct IncomingTable {
    key: TableKey,
    bytes: Vec<u8>,
    /// Where each entry's key and value end in `bytes`.
    ends: Vec<(usize, usize)>,
    last_key: Vec<u8>,
    /// The last timestamp of each shared block.
    times_last: HashMap<u32, i64>,
}

impl SnapshotWriter {
    pub fn new(db: Arc<StateDb>, owner: Owner) -> Self {
        Self {
            db,
            owner,
            totals: Totals::default(),
            times_max: Vec::new(),
            active: HashMap::new(),
            records: BTreeMap::new(),
            table: None,
            seal_max: 0,
            has_rollups: false,
            files: Default::default(),
            is_complete: false,
            is_installed: false,
        }
    }

    /// Takes the next frame, in the order in which they were sent.
    ///
    /// Errors: `Corrupt` or `Format` when the frame is not what was sent; start the transfer over. `NoSpace` before the disk is full.
    pub fn push(&mut self, frame: &[u8]) -> Result<()> {
        let (kind, mut body, checksum) = open_frame(frame)?;
        if self.is_complete {
            return Err(StorageError::corrupt("snapshot", "a frame after the last"));
        }
        match kind {
            KIND_SERIES => self.take_series(&mut body)?,
            KIND_CHUNKS => self.take_chunks(&mut body)?,
            KIND_ROLLUPS => self.take_rollups(&mut body)?,
            KIND_RECORD => self.take_record(&mut body)?,
            KIND_END => self.take_end(&mut body)?,
            other => return Err(StorageError::corrupt("snapshot", format!("frame of kind {other}"))),
        }
        self.totals.add_frame(checksum);
        Ok(())
    }

    /// Makes the content durable and loads it, but does not point the shard at it.
    pub fn complete(&mut self) -> Result<ShardState> {
        if !self.is_complete {
            return Err(StorageError::corrupt("snapshot", "the last frame is missing"));
        }
        self.ingest()?;
        if self.has_rollups {
            self.db.rocks.flush(FAMILY_ROLLUPS)?;
        }
        let mut writer = CatalogWriter::new(&self.db.rocks, self.owner);
        if self.records.is_empty() {
            // No records were sent: derive the active series from the chunks.
            for (day, series) in &self.active {
                writer.put_active(*day, series);
            }
        }
        for ((kind, key), value) in &self.records {
            put_record(&mut writer, *kind, key, value)?;
        }
        writer.put_times_max(&self.times_max, |_| true);
        writer.put_record(CatalogRecord::Seal, &SealNumbers::record(self.seal_max));
        writer.finish()?;
        ShardState::load(self.db.clone(), self.owner)
    }

    /// The stamp of the resulting image.
    pub fn stamp(&self) -> u64 {
        SealNumbers::stamp(self.owner.generation, self.seal_max.max(1))
    }

    /// Whether the last frame has come.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Records that the content is installed, so that dropping the writer keeps it.
    pub fn set_installed(&mut self) {
        self.is_installed = true;
    }

    fn take_series(&mut self, body: &mut Cursor<'_>) -> Result<()> {
        let first = body.varint()?;
        if first != self.times_max.len() as u64 {
            return Err(StorageError::corrupt("snapshot", format!("series {first} follows {}", self.times_max.len())));
        }
        let mut writer = CatalogWriter::new(&self.db.rocks, self.owner);
        let mut label_sets = LabelSetReader::default();
        let key = self.db.hash_key()?;
        while !body.is_empty() {
            let metric = body.count(u32::MAX as usize)? as u32;
            let length = body.count(usize::MAX)?;
            let canonical = body.take(length)?;
            if !canonical.is_empty() {
                label_sets.read(canonical, |_, _| {})?;
            }
            writer.put_definition(&key, self.times_max.len() as u32, metric, canonical)?;
            self.times_max.push(i64::MIN);
            self.totals.series += 1;
        }
        writer.end_definitions();
        self.write_if_space(0, || writer.submit())
    }

    /// The next key, with this replica's owner before it, and its value.
    fn entry<'b>(&self, body: &mut Cursor<'b>) -> Result<(Vec<u8>, &'b [u8])> {
        let length = body.count(usize::MAX)?;
        let mut key = self.owner.prefix().to_vec();
        key.extend_from_slice(body.take(length)?);
        let length = body.count(usize::MAX)?;
        Ok((key, body.take(length)?))
    }

    fn take_chunks(&mut self, body: &mut Cursor<'_>) -> Result<()> {
        while !body.is_empty() {
            let (key, value) = self.entry(body)?;
            self.take_entry(key, value)?;
            self.totals.entries += 1;
        }
        Ok(())
    }

    fn take_rollups(&mut self, body: &mut Cursor<'_>) -> Result<()> {
        let mut batch = Batch::default();
        while !body.is_empty() {
            let (key, value) = self.entry(body)?;
            if place_of(&key)?.series as usize >= self.times_max.len() {
                return Err(StorageError::corrupt("snapshot", "a rollup of a series that was not sent"));
            }
            batch.put(FAMILY_ROLLUPS, &key, value);
            self.totals.entries += 1;
        }
        self.has_rollups = true;
        self.write_if_space(batch.bytes(), || self.db.rocks.write(batch, Durability::Unlogged))
    }

    fn take_entry(&mut self, key: Vec<u8>, value: &[u8]) -> Result<()> {
        let table = TableKey::parse(&key)?;
        if self.table.as_ref().is_none_or(|open| open.key != table) {
            self.close_table()?;
            self.seal_max = table.seal.max(self.seal_max);
            let times_last = HashMap::new();
            self.table = Some(IncomingTable { key: table, bytes: Vec::new(), ends: Vec::new(), last_key: Vec::new(), times_last });
        }
        let Some(open) = &mut self.table else {
            return Ok(());
        };
        if key <= open.last_key {
            return Err(StorageError::corrupt("snapshot", "entries out of order"));
        }
        let base_ms = bucket_start(table.bucket);
        match TableEntry::parse(&key)? {
            TableEntry::Times(id) => {
                open.times_last.insert(id, TimesView::parse(value, base_ms)?.last_ms());
            }
            TableEntry::Chunk(kind, place) => {
                let last_ms = match kind {
                    ChunkKind::Histograms => Some(histogram::chunk::last_ms(value, base_ms)?),
                    ChunkKind::Floats => match ChunkView::parse(value, base_ms)?.times() {
                        TimesLocation::Inline { last_ms, .. } => Some(last_ms),
                        TimesLocation::Shared(id) => open.times_last.get(&id).copied(),
                    },
                };
                let known = self.times_max.get_mut(place.series as usize);
                let (Some(last_ms), Some(known)) = (last_ms, known) else {
                    return Err(StorageError::corrupt("snapshot", format!("{place:?} refers to what was not sent")));
                };
                *known = last_ms.max(*known);
                self.active.entry(day_of_bucket(table.bucket)).or_default().insert(place.series);
            }
        }
        open.bytes.extend_from_slice(&key);
        let key_end = open.bytes.len();
        open.bytes.extend_from_slice(value);
        open.ends.push((key_end, open.bytes.len()));
        open.last_key = key;
        if open.bytes.len() >= self.db.options.spill_bytes
            && let Some(mut table) = self.table.take()
        {
            self.write_entries(&mut table)?;
            self.table = Some(table);
        }
        Ok(())
    }

    /// Takes a part of a record.
    fn take_record(&mut self, body: &mut Cursor<'_>) -> Result<()> {
        let kind = body.byte()?;
        let length = body.count(usize::MAX)?;
        let key = body.take(length)?.to_vec();
        self.records.entry((kind, key)).or_default().extend_from_slice(body.rest());
        Ok(())
    }

    fn take_end(&mut self, body: &mut Cursor<'_>) -> Result<()> {
        let sent = Totals::decode(body)?;
        if sent != self.totals {
            return Err(StorageError::corrupt("snapshot", format!("{sent:?} were sent, {:?} received", self.totals)));
        }
        // Not in `complete`: Raft stops a node whose install fails.
        self.close_table()?;
        self.is_complete = true;
        Ok(())
    }

    /// Ends the open table. Files are ingested together, family by family.
    fn close_table(&mut self) -> Result<()> {
        let Some(mut table) = self.table.take() else {
            return Ok(());
        };
        if table.ends.is_empty() {
            return Ok(());
        }
        self.write_entries(&mut table)
    }

    /// Writes the entries of a table that are in memory to a file.
    fn write_entries(&mut self, table: &mut IncomingTable) -> Result<()> {
        let family = table.key.family();
        if self.files.0 != family {
            self.ingest()?;
            self.files.0 = family;
        }
        let file = self.write_if_space(table.bytes.len(), || {
            let mut file = self.db.rocks.sorted_file(self.db.files.next())?;
            let mut start = 0;
            for (key_end, end) in table.ends.drain(..) {
                file.put(&table.bytes[start..key_end], &table.bytes[key_end..end])?;
                start = end;
            }
            file.finish()
        })?;
        table.bytes.clear();
        self.files.1.push(file);
        Ok(())
    }

    /// A snapshot is a second copy of its shard until it is installed.
    fn write_if_space<T>(&self, bytes: usize, write: impl FnOnce() -> Result<T>) -> Result<T> {
        self.db.space.write(bytes as u64, self.db.options.free_bytes_min / 2, write)
    }

    fn ingest(&mut self) -> Result<()> {
        let (family, files) = std::mem::take(&mut self.files);
        if files.is_empty() {
            return Ok(());
        }
        self.db.rocks.create_family(&family)?;
        self.db.rocks.ingest(&family, files)
    }
}

fn put_record(writer: &mut CatalogWriter<'_>, kind: u8, key: &[u8], value: &[u8]) -> Result<()> {
    match kind {
        RECORD_TOMBSTONES => writer.put_record(CatalogRecord::Tombstones, value),
        RECORD_ROLLED_DAYS => {
            // Its content is validated too, because it decides which tables are removed.
            RolledDays::decode(value)?;
            writer.put_record(CatalogRecord::RolledDays, value)
        }
        RECORD_APPLIED => {
            AppliedState::decode(value)?;
            writer.put_record(CatalogRecord::Applied, value)
        }
        RECORD_EXEMPLARS => writer.put_record(CatalogRecord::ExemplarsAndMetadata, value),
        RECORD_ACTIVE => {
            let day = key.try_into().map(i64::from_be_bytes);
            let day = day.map_err(|_| StorageError::corrupt("snapshot", format!("active series of day {key:02x?}")))?;
            let series = SeriesSet::from_bytes(value);
            let series = series.ok_or_else(|| StorageError::corrupt("snapshot", format!("active series of day {day}")))?;
            writer.put_active(day, &series);
        }
        other => return Err(StorageError::corrupt("snapshot", format!("record of kind {other}"))),
    }
    Ok(())
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if self.is_installed {
            return;
        }
        if let Err(error) = remove_content(&self.db, self.owner) {
            tracing::warn!(%error, shard = self.owner.shard, "failed to remove an unfinished snapshot");
        }
    }
}
