//! The histograms of one series, still in their chunks, and decoded one at a time.
//!
//! A bucket that does not change takes less than a bit on disk and eight bytes decoded, so the histograms of a day can be far larger than
//! memory. Whatever reads tables or rollups merges and filters their times, and decodes only while it iterates.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use model::histogram::Histogram;

use super::chunk::{self, DecodedChunk, HistogramSample, Outline};
use crate::chunk::Encoder;
use crate::error::Result;

/// A batch ends when its histograms take this much memory.
const BATCH_BYTES: usize = 16 << 20;
/// The memory limit for decoded chunks that overlap in time. Samples decoded ahead from further chunks may take as much again.
const OPEN_BYTES_MAX: usize = 32 << 20;

/// Histograms of one series.
#[derive(Clone, Default)]
pub(crate) struct EncodedSamples {
    chunks: Vec<EncodedChunk>,
    /// The samples in the order in which they are decoded. They may be filtered and sorted.
    pub rows: Vec<Row>,
}

#[derive(Clone)]
struct EncodedChunk {
    bytes: Arc<[u8]>,
    base_ms: i64,
    last_ms: i64,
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
        self.chunks.clear();
        self.rows.clear();
    }

    /// Appends the samples in `range` of chunks that [`chunk::encode`] wrote with this `base_ms`.
    ///
    /// Errors: a chunk's checksum or header is wrong.
    pub fn add(&mut self, record: &[u8], base_ms: i64, range: RangeInclusive<i64>) -> Result<()> {
        for bytes in chunk::parts(record) {
            let (bytes, chunk, before) = (bytes?, self.chunks.len() as u32, self.rows.len());
            let times = chunk::times(bytes, base_ms)?.into_iter().zip(0..);
            self.rows.extend(times.filter(|(time_ms, _)| range.contains(time_ms)).map(|(time_ms, row)| Row { time_ms, chunk, row }));
            if let Some(last) = self.rows[before..].last() {
                self.chunks.push(EncodedChunk { bytes: bytes.into(), base_ms, last_ms: last.time_ms });
            }
        }
        Ok(())
    }

    /// Appends the samples of `other` in these rows.
    pub fn add_rows(&mut self, other: &Self, rows: &[Row]) {
        if rows.is_empty() {
            return;
        }
        let before = self.chunks.len() as u32;
        self.chunks.extend_from_slice(&other.chunks);
        self.rows.extend(rows.iter().map(|row| Row { chunk: before + row.chunk, ..*row }));
    }

    /// Moves to the columns those samples for which `value_of`, given a time and an outline, has a value.
    pub fn extract(
        &mut self,
        value_of: impl Fn(i64, Outline) -> Option<f64>,
        timestamps: &mut Vec<i64>,
        values: &mut Vec<f64>,
    ) -> Result<()> {
        for rows in std::mem::take(&mut self.rows).chunk_by(|left, right| left.chunk == right.chunk) {
            let chunk = &self.chunks[rows[0].chunk as usize];
            let outlines = chunk::outlines(&chunk.bytes, chunk.base_ms)?;
            for row in rows {
                if let Some(value) = value_of(row.time_ms, outlines[row.row as usize]) {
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
            let decoded = DecodedChunk::of(&chunk.bytes, chunk.base_ms)?;
            let histogram = decoded.histogram(row.row as usize);
            if open.iter().map(|(_, it)| it.memory_bytes()).sum::<usize>() < OPEN_BYTES_MAX {
                open.push((row.chunk, decoded));
                return Ok((row.time_ms, histogram));
            }
            // Look ahead only as many rows as fit into the limit, whichever chunks they are in.
            let next = self.rows.iter().enumerate().skip(position + 1).take(OPEN_BYTES_MAX / histogram.memory_bytes());
            for (position, later) in next.take_while(|(_, it)| it.time_ms <= chunk.last_ms).filter(|(_, it)| it.chunk == row.chunk) {
                if ahead_bytes >= OPEN_BYTES_MAX {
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
    pub fn in_batches(&self, take: impl FnMut(&[HistogramSample])) -> Result<()> {
        in_batches(self.iter(), take)
    }

    /// Appends the samples, which must be in the order of time, to `out` as new chunks.
    pub fn encode(&self, encoder: &mut Encoder, base_ms: i64, out: &mut Vec<u8>) -> Result<()> {
        self.in_batches(|batch| chunk::encode(encoder, base_ms, batch, out))
    }
}

/// Calls `take` with some megabytes of `samples` at a time.
pub(crate) fn in_batches(samples: impl Iterator<Item = Result<HistogramSample>>, mut take: impl FnMut(&[HistogramSample])) -> Result<()> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for sample in samples {
        let sample = sample?;
        bytes += sample.1.memory_bytes();
        batch.push(sample);
        if bytes >= BATCH_BYTES {
            take(&std::mem::take(&mut batch));
            bytes = 0;
        }
    }
    if !batch.is_empty() {
        take(&batch);
    }
    Ok(())
}
