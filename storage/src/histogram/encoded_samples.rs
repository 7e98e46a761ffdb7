//! The histograms of one series, still in their chunks, and decoded one at a time.
//!
//! A bucket that does not change takes less than a bit on disk and eight bytes decoded, so the histograms of a day can be far larger than
//! memory. Whatever reads tables or rollups merges and filters their times, and decodes only while it iterates.
//!
//! Even encoded, they have no limit: a sample may take a megabyte. So the chunks of a large series are not held, but read again when their
//! samples are decoded.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use model::heap::reduced_if_scarce;
use model::histogram::Histogram;
use xxhash_rust::xxh3::xxh3_64;

use super::chunk::{self, DecodedChunk, HistogramSample, Outline};
use crate::chunk::Encoder;
use crate::fault::{Result, StorageError};

/// A batch ends when its histograms take this much memory.
const BATCH_BYTES: usize = 16 << 20;
/// The memory limit for decoded chunks that overlap in time. Samples decoded ahead from further chunks may take as much again.
const OPEN_BYTES_MAX: usize = 32 << 20;
/// The memory limit for records that were read again.
const REREAD_BYTES_MAX: usize = 48 << 20;
/// Of a record with more chunks, only those that a binary search finds in the range are opened.
const OPENED_CHUNKS_MAX: usize = 16;

/// Histograms of one series.
#[derive(Default)]
pub(crate) struct EncodedSamples {
    records: Vec<Record>,
    chunks: Vec<EncodedChunk>,
    held_bytes: usize,
    /// The samples in the order in which they are decoded. They may be filtered and sorted.
    pub rows: Vec<Row>,
    /// Limit on the memory of the lists of samples and chunks; each sample may be a chunk of its own.
    pub bytes_max: Option<usize>,
}

/// Reads a record from the database again; `None` if it is gone.
pub(crate) type Reread = Box<dyn Fn() -> Result<Option<Vec<u8>>> + Send + Sync>;

/// Decodes the outline of one sample.
pub(crate) type LazyOutline<'a> = dyn FnMut() -> Result<Outline> + 'a;

/// Consecutive chunks.
enum Record {
    Held(Box<[u8]>),
    OnDisk { reread: Reread, hash: u64 },
}

struct EncodedChunk {
    record: usize,
    bytes: Range<usize>,
    base_ms: i64,
    last_ms: i64,
}

/// Gives the bytes of chunks, and keeps the records that it has read for the next ones.
struct ChunkReader<'a> {
    records: &'a [Record],
    reread: BTreeMap<usize, Vec<u8>>,
    reread_bytes: usize,
}

impl<'a> ChunkReader<'a> {
    fn new(records: &'a [Record]) -> Self {
        Self { records, reread: BTreeMap::new(), reread_bytes: 0 }
    }

    fn bytes(&mut self, chunk: &EncodedChunk) -> Result<&[u8]> {
        let (reread, hash) = match &self.records[chunk.record] {
            Record::Held(record) => return Ok(&record[chunk.bytes.clone()]),
            Record::OnDisk { reread, hash } => (reread, *hash),
        };
        if !self.reread.contains_key(&chunk.record) {
            if self.reread_bytes >= reduced_if_scarce(REREAD_BYTES_MAX) {
                (self.reread, self.reread_bytes) = Default::default();
            }
            let changed = || StorageError::Refused("histograms expired or were rewritten while they were read; try again".into());
            let record = reread()?.filter(|record| xxh3_64(record) == hash).ok_or_else(changed)?;
            self.reread_bytes += record.len();
            self.reread.insert(chunk.record, record);
        }
        Ok(&self.reread[&chunk.record][chunk.bytes.clone()])
    }
}

/// The time of a sample, and where it is.
#[derive(Clone, Copy)]
pub(crate) struct Row {
    pub time_ms: i64,
    chunk: u32,
    row: u32,
}

impl EncodedSamples {
    pub fn clear(&mut self) {
        self.records.clear();
        self.chunks.clear();
        self.rows.clear();
        self.held_bytes = 0;
    }

    /// Forgets the chunks that no row refers to. Their records stay.
    pub fn drop_unused_chunks(&mut self) {
        let mut numbers = vec![None; self.chunks.len()];
        self.rows.iter().for_each(|row| numbers[row.chunk as usize] = Some(0));
        numbers.iter_mut().flatten().zip(0..).for_each(|(number, new)| *number = new);
        self.rows.iter_mut().for_each(|row| row.chunk = numbers[row.chunk as usize].unwrap_or_default());
        let mut numbers = numbers.into_iter();
        self.chunks.retain(|_| numbers.next().flatten().is_some());
    }

    /// The bytes of the chunks that are in memory.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Appends the samples in `range` of chunks that [`chunk::encode`] wrote with this `base_ms`. With `reread`, the chunks are not copied.
    ///
    /// Errors: a chunk's checksum or header is wrong, or `SeriesTooLarge` beyond [`Self::bytes_max`]. Then nothing is appended.
    pub fn add(&mut self, record: &[u8], base_ms: i64, range: RangeInclusive<i64>, reread: Option<Reread>) -> Result<()> {
        let is_wanted = |time_ms: &i64| range.contains(time_ms);
        if chunk::parts(record).nth(OPENED_CHUNKS_MAX).is_none() {
            return self.add_chunks(record, chunk::parts(record), base_ms, is_wanted, reread);
        }
        let all = chunk::parts(record).collect::<std::result::Result<Vec<_>, _>>()?;
        let begun_by = |time_ms| partition_point(0..all.len(), |at| Ok(chunk::times(all[at], base_ms)?[0] <= time_ms));
        let end = begun_by(*range.end())?;
        let start = begun_by(*range.start())?.saturating_sub(1).min(end);
        self.add_chunks(record, all[start..end].iter().copied().map(Ok), base_ms, is_wanted, reread)
    }

    /// Like [`Self::add`], for the samples at `times`, which are sorted. Their chunks are found by a binary search: each sample of a series
    /// may be a chunk of its own.
    pub fn add_at(&mut self, record: &[u8], base_ms: i64, times: &[i64], reread: Option<Reread>) -> Result<()> {
        let (all, mut found) = (chunk::parts(record).collect::<std::result::Result<Vec<_>, _>>()?, Vec::new());
        find_chunks(&all, base_ms, times, &mut found)?;
        self.add_chunks(record, found.into_iter().map(Ok), base_ms, |time_ms| times.binary_search(time_ms).is_ok(), reread)
    }

    /// `chunks` are slices of `record`, in its order.
    fn add_chunks<'a>(
        &mut self,
        record: &[u8],
        mut chunks: impl Iterator<Item = crate::error::Result<&'a [u8]>>,
        base_ms: i64,
        is_wanted: impl Fn(&i64) -> bool,
        reread: Option<Reread>,
    ) -> Result<()> {
        let (first_chunk, first_row) = (self.chunks.len(), self.rows.len());
        let added: Result<()> = chunks.try_for_each(|bytes| {
            let (bytes, chunk, before) = (bytes?, self.chunks.len() as u32, self.rows.len());
            let times = chunk::times(bytes, base_ms)?.into_iter().zip(0..);
            self.rows.extend(times.filter(|(time_ms, _)| is_wanted(time_ms)).map(|(time_ms, row)| Row { time_ms, chunk, row }));
            if let Some(last) = self.rows[before..].last() {
                let start = bytes.as_ptr().addr() - record.as_ptr().addr();
                self.chunks.push(EncodedChunk {
                    record: self.records.len(),
                    bytes: start..start + bytes.len(),
                    base_ms,
                    last_ms: last.time_ms,
                });
            }
            let bytes = size_of_val(&self.rows[..]) + size_of_val(&self.chunks[..]);
            self.bytes_max.filter(|bytes_max| bytes > *bytes_max).map_or(Ok(()), |bytes_max| Err(StorageError::SeriesTooLarge(bytes_max)))
        });
        if added.is_err() {
            self.chunks.truncate(first_chunk);
            self.rows.truncate(first_row);
        }
        let chunks = &mut self.chunks[first_chunk..];
        let Some((first, last)) = chunks.first().zip(chunks.last()) else { return added };
        let (start, end) = (first.bytes.start, last.bytes.end);
        self.records.push(match reread {
            Some(reread) => Record::OnDisk { reread, hash: xxh3_64(record) },
            None => {
                chunks.iter_mut().for_each(|chunk| chunk.bytes = chunk.bytes.start - start..chunk.bytes.end - start);
                self.held_bytes += end - start;
                Record::Held(record[start..end].into())
            }
        });
        Ok(())
    }

    /// Moves to the columns those samples for which `value_of`, given a time, has a value. It may ask for the sample's outline, which
    /// can take a millisecond for each chunk.
    pub fn extract(
        &mut self,
        value_of: impl Fn(i64, &mut LazyOutline) -> Result<Option<f64>>,
        timestamps: &mut Vec<i64>,
        values: &mut Vec<f64>,
    ) -> Result<()> {
        let mut reader = ChunkReader::new(&self.records);
        for rows in std::mem::take(&mut self.rows).chunk_by(|left, right| left.chunk == right.chunk) {
            let chunk = &self.chunks[rows[0].chunk as usize];
            let mut outlines = Vec::new();
            for row in rows {
                let mut outline = || -> Result<Outline> {
                    if outlines.is_empty() {
                        outlines = chunk::outlines(reader.bytes(chunk)?, chunk.base_ms)?;
                    }
                    Ok(outlines[row.row as usize])
                };
                if let Some(value) = value_of(row.time_ms, &mut outline)? {
                    timestamps.push(row.time_ms);
                    values.push(value);
                } else {
                    self.rows.push(*row);
                }
            }
        }
        Ok(())
    }

    /// Decodes the samples. If they are in the order of time, each chunk is decoded once, and only chunks that overlap are held together.
    /// Those that overlap beyond [`OPEN_BYTES_MAX`] are decoded several times, each time for their next few samples.
    pub fn iter(&self) -> impl Iterator<Item = Result<HistogramSample>> {
        let mut reader = ChunkReader::new(&self.records);
        let mut open: Vec<(u32, DecodedChunk)> = Vec::new();
        // Samples of chunks that are not open, by their position in `rows`.
        let (mut ahead, mut ahead_bytes) = (BTreeMap::<usize, Histogram>::new(), 0);
        self.rows.iter().enumerate().map(move |(position, row)| {
            if let Some(histogram) = ahead.remove(&position) {
                ahead_bytes -= histogram.memory_bytes();
                return Ok((row.time_ms, histogram));
            }
            open.retain(|(chunk, _)| self.chunks[*chunk as usize].last_ms >= row.time_ms);
            if let Some((_, decoded)) = open.iter().find(|(chunk, _)| *chunk == row.chunk) {
                return Ok((row.time_ms, decoded.histogram(row.row as usize)));
            }
            let chunk = &self.chunks[row.chunk as usize];
            let decoded = DecodedChunk::of(reader.bytes(chunk)?, chunk.base_ms)?;
            let histogram = decoded.histogram(row.row as usize);
            let bytes_max = reduced_if_scarce(OPEN_BYTES_MAX);
            if open.iter().map(|(_, it)| it.memory_bytes()).sum::<usize>() < bytes_max {
                open.push((row.chunk, decoded));
                return Ok((row.time_ms, histogram));
            }
            // Look ahead only as many rows as fit into the limit, whichever chunks they are in.
            let next = self.rows.iter().enumerate().skip(position + 1).take(bytes_max / histogram.memory_bytes());
            for (position, later) in next.take_while(|(_, it)| it.time_ms <= chunk.last_ms).filter(|(_, it)| it.chunk == row.chunk) {
                if ahead_bytes >= bytes_max {
                    break;
                }
                let later = decoded.histogram(later.row as usize);
                ahead_bytes += later.memory_bytes();
                ahead.insert(position, later);
            }
            Ok((row.time_ms, histogram))
        })
    }

    /// Decodes the samples, and calls `take` with some megabytes of them at a time.
    pub fn in_batches(&self, take: impl FnMut(&[HistogramSample]) -> Result<()>) -> Result<()> {
        in_batches(self.iter(), take)
    }

    /// Appends the samples, which must be in the order of time, to `out` as new chunks.
    pub fn encode(&self, encoder: &mut Encoder, base_ms: i64, out: &mut Vec<u8>) -> Result<()> {
        self.in_batches(|batch| {
            chunk::encode(encoder, base_ms, batch, out);
            Ok(())
        })
    }
}

/// The time of the first sample of a record.
pub(crate) fn first_time_ms(record: &[u8], base_ms: i64) -> Result<i64> {
    let first = chunk::parts(record).next().ok_or_else(|| StorageError::corrupt("table", "a record of histograms is empty"))?;
    Ok(chunk::times(first?, base_ms)?[0])
}

/// Like [`slice::partition_point`], for positions and a test that can fail.
pub(crate) fn partition_point(mut range: Range<usize>, mut is_before: impl FnMut(usize) -> Result<bool>) -> Result<usize> {
    while !range.is_empty() {
        let middle = range.start.midpoint(range.end);
        range = if is_before(middle)? { middle + 1..range.end } else { range.start..middle };
    }
    Ok(range.start)
}

/// Appends those of `chunks` that may have a sample at one of `wanted`. Both are in the order of time.
fn find_chunks<'a>(chunks: &[&'a [u8]], base_ms: i64, wanted: &[i64], found: &mut Vec<&'a [u8]>) -> Result<()> {
    if wanted.is_empty() {
        return Ok(());
    }
    if chunks.len() <= 1 {
        found.extend_from_slice(chunks);
        return Ok(());
    }
    let (earlier, later) = chunks.split_at(chunks.len() / 2);
    let border_ms = chunk::times(later[0], base_ms)?[0];
    let (before, after) = wanted.split_at(wanted.partition_point(|time_ms| *time_ms < border_ms));
    find_chunks(earlier, base_ms, before, found)?;
    find_chunks(later, base_ms, after, found)
}

/// Calls `take` with some megabytes of `samples` at a time.
pub(crate) fn in_batches(
    samples: impl Iterator<Item = Result<HistogramSample>>,
    mut take: impl FnMut(&[HistogramSample]) -> Result<()>,
) -> Result<()> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for sample in samples {
        let sample = sample?;
        bytes += sample.1.memory_bytes();
        batch.push(sample);
        if bytes >= reduced_if_scarce(BATCH_BYTES) {
            take(&std::mem::take(&mut batch))?;
            bytes = 0;
        }
    }
    if batch.is_empty() { Ok(()) } else { take(&batch) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histogram::samples;

    #[test]
    fn samples_are_found_without_opening_every_chunk() {
        // The frame changes with every second sample, so these are 50 chunks.
        let sample = |at: u64| (10 * at as i64, if at % 4 < 2 { samples::latencies(at + 1) } else { samples::custom(at + 1) });
        let (all, mut record): (Vec<HistogramSample>, Vec<u8>) = ((0..100).map(sample).collect(), Vec::new());
        chunk::encode(&mut Encoder::new(), 0, &all, &mut record);
        let found_at = |record: &[u8], times: &[i64]| {
            let mut found = EncodedSamples::default();
            found.add_at(record, 0, times, None).expect("intact chunks");
            found.iter().collect::<Result<Vec<_>>>().expect("intact chunks")
        };
        assert_eq!(found_at(&record, &(-5..1005).collect::<Vec<i64>>()), all);
        for one in &all {
            assert_eq!(found_at(&record, &[one.0 - 1, one.0, one.0, one.0 + 1]), std::slice::from_ref(one));
        }

        // The checksum of the last chunk fails if it is opened.
        *record.last_mut().expect("a checksum") ^= 1;
        assert!(EncodedSamples::default().add(&record, 0, 0..=990, None).is_err());
        assert_eq!(found_at(&record, &[0, 500]), [all[0].clone(), all[50].clone()]);
    }
}
