//! Collects the chunks of a table and puts them on disk.
//!
//! Series come in any order (fastest by series number, the head's order in memory), each
//! with its samples in the order of time; on disk they are sorted by metric. Irregular timestamps that
//! several series share (a scrape's) are written once for the table.

use std::cell::Cell;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

use hashbrown::HashMap;
use xxhash_rust::xxh3::xxh3_64;

use crate::chunk::{self, Encoder, Hint};
use crate::disk::temporary_file::TemporaryFile;
use crate::fault::Result;
use crate::histogram::{self, chunk::HistogramSample};
use crate::index::MetricId;
use crate::labels::SeriesId;
use crate::rocks::Rocks;
use crate::state_db::chunk_table::ChunkTable;
use crate::state_db::keys::{ChunkKind, ChunkPosition, TableKey, bucket_of, bucket_start};
use crate::state_db::sorted_table::{RecentChunks, SortedTable};
use crate::state_db::table_memory::TableMemory;

/// A table stops sharing timestamps if, after this many blocks, they are used less than twice on average.
const TIMES_TRIED: usize = 256;
/// A table stays in memory only if no series has more bytes of decoded floats, or of encoded histograms. A reader copies a series from
/// memory at once, but checks its limits after each chunk from disk.
const RECENT_SERIES_BYTES_MAX: usize = 16 << 20;

/// How many more timestamps the tables of one seal or compaction may put into shared blocks, which are decoded while they are written.
#[derive(Clone)]
pub(crate) struct SharedTimesBudget(Rc<Cell<usize>>);

impl SharedTimesBudget {
    /// Half of [`EngineOptions::spill_bytes`](crate::EngineOptions), and at least one chunk.
    pub fn new(spill_bytes: usize) -> Self {
        Self(Rc::new(Cell::new((spill_bytes / 2 / size_of::<i64>()).max(chunk::SAMPLES_MAX))))
    }

    fn take(&self, count: usize) -> bool {
        self.0.get().checked_sub(count).map(|left| self.0.set(left)).is_some()
    }
}

/// A table being collected.
pub(crate) struct TableWriter {
    key: TableKey,
    bytes: Vec<u8>,
    /// Each chunk with its place and where it stands in `bytes`.
    chunks: Vec<(ChunkPosition, Range<usize>)>,
    /// Chunks of histograms, likewise; several small ones of a series are one part.
    histograms: Vec<(ChunkPosition, Range<usize>)>,
    /// The position of the last chunk of each kind, even if it was spilled.
    last_floats: Option<ChunkPosition>,
    last_histograms: Option<ChunkPosition>,
    /// See [`EngineOptions::spill_bytes`](crate::EngineOptions).
    spill_bytes: usize,
    /// By hash: position in `blocks`.
    times: HashMap<u64, u32>,
    blocks: Vec<Vec<i64>>,
    shared_times: SharedTimesBudget,
    shared_uses: usize,
    samples: u64,
    /// Files with the chunks that were spilled, and their bytes.
    spilled: Vec<TemporaryFile>,
    spilled_bytes: u64,
}

impl TableWriter {
    pub fn new(key: TableKey, spill_bytes: usize, shared_times: SharedTimesBudget) -> Self {
        let (bytes, chunks, histograms, last_floats, last_histograms, times, blocks, spilled) = Default::default();
        Self {
            key,
            bytes,
            chunks,
            histograms,
            last_floats,
            last_histograms,
            spill_bytes,
            times,
            blocks,
            shared_times,
            shared_uses: 0,
            samples: 0,
            spilled,
            spilled_bytes: 0,
        }
    }

    /// Adds floats of a series. Those of one series must come one call after the other, in the order of time.
    pub fn push(&mut self, encoder: &mut Encoder, metric: MetricId, series: SeriesId, timestamps: &[i64], values: &[f64], hint: &mut Hint) {
        self.samples += timestamps.len() as u64;
        let chunks = timestamps.chunks(chunk::SAMPLES_MAX).zip(values.chunks(chunk::SAMPLES_MAX));
        for (timestamps, values) in chunks {
            let start = self.bytes.len();
            self.encode(encoder, timestamps, values, hint);
            let part = self.last_floats.filter(|last| last.series == series).map_or(0, |last| last.part.strict_add(1));
            let place = *self.last_floats.insert(ChunkPosition { metric, series, part });
            self.chunks.push((place, start..self.bytes.len()));
        }
    }

    /// Adds histograms of a series. Those of one series must come one call after the other, in the order of time.
    pub fn push_histograms(&mut self, encoder: &mut Encoder, metric: MetricId, series: SeriesId, samples: &[HistogramSample]) {
        self.samples += samples.len() as u64;
        // A chunk of histograms is decoded as a whole, so none is longer than two hours.
        for mut samples in samples.chunk_by(|left, right| bucket_of(left.0) == bucket_of(right.0)) {
            while !samples.is_empty() {
                let mut start = self.bytes.len();
                samples = histogram::chunk::encode_first(encoder, bucket_start(self.key.bucket), samples, &mut self.bytes);
                let chunks = histogram::chunk::parts(&self.bytes[start..]).flatten();
                for end in Vec::from_iter(chunks.map(|chunk| chunk.as_ptr_range().end.addr() - self.bytes.as_ptr().addr())) {
                    self.add_histogram_chunk(metric, series, std::mem::replace(&mut start, end)..end);
                }
            }
        }
    }

    /// Appends a chunk to the series' last part, or begins the next part. RocksDB reads a part as a whole.
    fn add_histogram_chunk(&mut self, metric: MetricId, series: SeriesId, chunk: Range<usize>) {
        let before = self.last_histograms.filter(|last| last.series == series);
        // 256 KiB by default. It doubles every 4096 parts, so that their numbers last for terabytes.
        let part_bytes = |part: u16| (self.spill_bytes / 1024) << (part / 4096);
        match self.histograms.last_mut() {
            Some((last, bytes)) if before.is_some() && chunk.end - bytes.start <= part_bytes(last.part) => bytes.end = chunk.end,
            _ => {
                let place = ChunkPosition { metric, series, part: before.map_or(0, |before| before.part.strict_add(1)) };
                self.histograms.push((place, chunk));
                self.last_histograms = Some(place);
            }
        }
    }

    fn encode(&mut self, encoder: &mut Encoder, timestamps: &[i64], values: &[f64], hint: &mut Hint) {
        match self.shared_times(timestamps) {
            Some(id) => encoder.encode_shared(id, values, hint, &mut self.bytes),
            None => encoder.encode(bucket_start(self.key.bucket), timestamps, values, hint, &mut self.bytes),
        }
    }

    /// The number of a shared block with these timestamps, unless they are better kept in the chunk.
    fn shared_times(&mut self, timestamps: &[i64]) -> Option<u32> {
        if chunk::is_regular(timestamps) {
            return None;
        }
        let next = self.blocks.len() as u32;
        // The series of a target follow each other.
        if self.blocks.last().is_some_and(|last| last == timestamps) {
            self.shared_uses += 1;
            return Some(next - 1);
        }
        let hash = times_hash(timestamps);
        if let Some(&id) = self.times.get(&hash) {
            self.shared_uses += 1;
            return (self.blocks[id as usize] == timestamps).then_some(id);
        }
        if self.blocks.len() >= TIMES_TRIED && self.shared_uses < self.blocks.len() || !self.shared_times.take(timestamps.len()) {
            return None;
        }
        self.times.insert(hash, next);
        self.blocks.push(timestamps.to_vec());
        Some(next)
    }

    /// Samples collected.
    pub fn samples(&self) -> u64 {
        self.samples
    }

    /// Chunks collected and not spilled.
    pub fn chunks(&self) -> usize {
        self.chunks.len() + self.histograms.len()
    }

    /// What the chunks that are not spilled take in a file, before compression.
    pub fn file_bytes(&self) -> u64 {
        const STORED_KEY_BYTES: usize = 16;
        (self.bytes.len() + self.chunks() * STORED_KEY_BYTES) as u64
    }

    /// The bytes of the chunks that are not spilled.
    pub fn held_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Moves the collected chunks to files. Later chunks of the same kind must follow them in the order of (metric, series).
    pub fn spill(&mut self, rocks: &Rocks, files: &SortedFiles) -> Result<()> {
        // One file for each kind, so that the ranges of the files of a table do not overlap.
        for (kind, chunks) in [(ChunkKind::Floats, &mut self.chunks), (ChunkKind::Histograms, &mut self.histograms)] {
            if chunks.is_empty() {
                continue;
            }
            let mut file = rocks.sorted_file(files.next())?;
            chunks.sort_unstable_by_key(|chunk| chunk.0);
            for (place, range) in std::mem::take(chunks) {
                file.put(&self.key.chunk(kind, place), &self.bytes[range])?;
            }
            self.spilled.push(file.finish()?);
        }
        self.spilled_bytes += std::mem::take(&mut self.bytes).len() as u64;
        Ok(())
    }

    /// [`Self::write`], and ingests the files durably.
    pub fn finish(self, rocks: &Rocks, encoder: &mut Encoder, files: &SortedFiles, memory: &TableMemory) -> Result<SortedTable> {
        let (table, paths) = self.write(rocks, encoder, files, memory)?;
        rocks.create_family(&table.key.family())?;
        rocks.ingest(&table.key.family(), paths).map(|()| table)
    }

    /// Writes the table into one sorted file. Returns the table, and that file after those spilled before, which the caller must ingest.
    /// Its chunks stay in memory unless some were spilled, or they or a series are very large.
    pub fn write(
        mut self,
        rocks: &Rocks,
        encoder: &mut Encoder,
        files: &SortedFiles,
        memory: &TableMemory,
    ) -> Result<(SortedTable, Vec<TemporaryFile>)> {
        let mut paths = std::mem::take(&mut self.spilled);
        let is_whole = paths.is_empty() && u32::try_from(self.bytes.len()).is_ok();
        if !paths.is_empty() {
            self.spill(rocks, files)?;
            paths.append(&mut self.spilled);
        }
        self.chunks.sort_unstable_by_key(|chunk| chunk.0);
        self.histograms.sort_unstable_by_key(|chunk| chunk.0);
        if !(self.blocks.is_empty() && self.chunks.is_empty() && self.histograms.is_empty()) {
            paths.push(self.write_file(rocks, encoder, files)?);
        }
        let bytes = self.spilled_bytes + self.bytes.len() as u64;
        if !is_whole || !memory.would_keep(bytes) || self.has_large_series() {
            return Ok((SortedTable::on_disk(self.key, bytes, memory.clone()), paths));
        }
        let (floats, histograms) = (table(&self.bytes, self.chunks), table(&self.bytes, self.histograms));
        let chunks = RecentChunks::new(self.key.bucket, floats, histograms, self.blocks);
        Ok((SortedTable::recent(self.key, bytes, chunks, memory.clone()), paths))
    }

    /// See [`RECENT_SERIES_BYTES_MAX`]. The chunks must be sorted.
    fn has_large_series(&self) -> bool {
        let floats = self.chunks.iter().map(|(place, _)| usize::from(place.part) * chunk::SAMPLES_MAX * size_of::<(i64, f64)>());
        let by_series = self.histograms.chunk_by(|left, right| left.0.series == right.0.series);
        let histograms = by_series.map(|parts| parts.iter().map(|(_, bytes)| bytes.len()).sum());
        floats.chain(histograms).any(|bytes| bytes > RECENT_SERIES_BYTES_MAX)
    }

    /// Writes shared timestamps and the chunks in memory, which are sorted.
    fn write_file(&self, rocks: &Rocks, encoder: &mut Encoder, files: &SortedFiles) -> Result<TemporaryFile> {
        let mut file = rocks.sorted_file(files.next())?;
        let mut block = Vec::new();
        for (id, timestamps) in self.blocks.iter().enumerate() {
            block.clear();
            encoder.encode_times(bucket_start(self.key.bucket), timestamps, &mut block);
            file.put(&self.key.times(id as u32), &block)?;
        }
        for (kind, chunks) in [(ChunkKind::Floats, &self.chunks), (ChunkKind::Histograms, &self.histograms)] {
            for (place, range) in chunks {
                file.put(&self.key.chunk(kind, *place), &self.bytes[range.clone()])?;
            }
        }
        file.finish()
    }
}

/// Sorted chunks as they stay in memory.
fn table(bytes: &[u8], chunks: Vec<(ChunkPosition, Range<usize>)>) -> ChunkTable {
    let mut sorted = Vec::with_capacity(chunks.iter().map(|(_, range)| range.len()).sum());
    let mut ends = Vec::with_capacity(chunks.len());
    for (place, range) in chunks {
        sorted.extend_from_slice(&bytes[range]);
        ends.push((place.series, sorted.len() as u32));
    }
    ChunkTable::new(sorted, ends)
}

fn times_hash(timestamps: &[i64]) -> u64 {
    let mut hash = timestamps.len() as u64;
    let mut bytes = [0; 512];
    for part in timestamps.chunks(bytes.len() / 8) {
        for (slot, time) in bytes.as_chunks_mut().0.iter_mut().zip(part) {
            *slot = time.to_le_bytes();
        }
        hash = hash.rotate_left(5) ^ xxh3_64(&bytes[..part.len() * 8]);
    }
    hash
}

/// Names for sorted files before they are ingested.
pub(crate) struct SortedFiles {
    directory: Option<PathBuf>,
    next: AtomicU64,
}

impl SortedFiles {
    /// Files in this directory, which holds nothing else; `None` on a disk in memory.
    pub fn new(directory: Option<PathBuf>) -> Self {
        Self { directory, next: AtomicU64::new(1) }
    }

    /// A name not used before.
    pub fn next(&self) -> TemporaryFile {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let name = format!("{number}.sst");
        match &self.directory {
            Some(directory) => TemporaryFile::new(directory.join(name)),
            None => TemporaryFile::in_memory(PathBuf::from(name)),
        }
    }
}
