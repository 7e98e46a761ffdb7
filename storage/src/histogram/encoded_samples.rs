//! The histograms of one series, still in their chunks, and decoded one at a time.
//!
//! A bucket that does not change takes less than a bit on disk and eight bytes decoded, so the histograms of a day can be far larger than
//! memory. Whatever reads tables or rollups merges and filters their times, and decodes only while it iterates.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::chunk::{self, DecodedChunk, HistogramSample, Outline};
use crate::chunk::Encoder;
use crate::error::Result;

/// A batch ends when its histograms take this much memory.
const BATCH_BYTES: usize = 16 << 20;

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
    pub fn iter(&self) -> impl Iterator<Item = Result<HistogramSample>> {
        let mut open: Vec<(u32, DecodedChunk)> = Vec::new();
        self.rows.iter().map(move |row| {
            open.retain(|(chunk, _)| self.chunks[*chunk as usize].last_ms >= row.time_ms);
            let at = open.iter().position(|(chunk, _)| *chunk == row.chunk).unwrap_or(open.len());
            if at == open.len() {
                let chunk = &self.chunks[row.chunk as usize];
                open.push((row.chunk, DecodedChunk::of(&chunk.bytes, chunk.base_ms)?));
            }
            Ok((row.time_ms, open[at].1.histogram(row.row as usize)))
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
