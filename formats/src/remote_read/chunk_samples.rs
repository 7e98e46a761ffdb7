//! Splits a series into chunks in time order. Floats and histograms go into separate chunks.

use model::histogram::Histogram;
use storage::histogram::chunk::HistogramSample;

use crate::stored_series::StoredSeries;
use crate::tsdb::{histogram_chunk, xor_chunk};

/// `Chunk.Encoding`
const XOR: u64 = 1;

/// Samples of one chunk; there is always one at least.
#[derive(Clone, Copy, Debug)]
pub enum ChunkSamples<'s> {
    Floats {
        timestamps: &'s [i64],
        values: &'s [f64],
    },
    Histograms {
        /// The sample directly before the first, if it is a histogram.
        before: Option<&'s Histogram>,
        samples: &'s [HistogramSample],
    },
}

impl ChunkSamples<'_> {
    /// Times of the first and the last sample.
    pub fn ends(&self) -> Option<(i64, i64)> {
        match self {
            ChunkSamples::Floats { timestamps, .. } => Some((*timestamps.first()?, *timestamps.last()?)),
            ChunkSamples::Histograms { samples, .. } => Some((samples.first()?.0, samples.last()?.0)),
        }
    }

    /// `Chunk.Encoding`
    pub fn encoding(&self) -> u64 {
        match self {
            ChunkSamples::Floats { .. } => XOR,
            ChunkSamples::Histograms { samples, .. } => samples.first().map_or(XOR, |(_, first)| histogram_chunk::encoding(first)),
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            ChunkSamples::Floats { timestamps, values } => xor_chunk::encode(timestamps, values, out),
            ChunkSamples::Histograms { before, samples } => histogram_chunk::encode(*before, samples, out),
        }
    }
}

pub fn chunks_of(series: &StoredSeries) -> impl Iterator<Item = ChunkSamples<'_>> {
    let StoredSeries { timestamps, values, histograms, .. } = series;
    let (mut float, mut histogram) = (0, 0);
    std::iter::from_fn(move || {
        let float_ms = timestamps.get(float).copied().unwrap_or(i64::MAX);
        let histogram_ms = histograms.get(histogram).map_or(i64::MAX, |(time, _)| *time);
        if float == timestamps.len() && histogram == histograms.len() {
            return None;
        }
        let floats_first = histogram == histograms.len() || float < timestamps.len() && float_ms < histogram_ms;
        if floats_first {
            let length = match histogram == histograms.len() {
                true => timestamps.len() - float,
                false => timestamps[float..].partition_point(|time| *time < histogram_ms),
            };
            let range = float..float + length.min(xor_chunk::SAMPLES_MAX);
            float = range.end;
            return Some(ChunkSamples::Floats { timestamps: &timestamps[range.clone()], values: &values[range] });
        }
        let length = match float == timestamps.len() {
            true => histograms.len() - histogram,
            false => histograms[histogram..].partition_point(|(time, _)| *time <= float_ms),
        };
        let length = histogram_chunk::run_length(&histograms[histogram..histogram + length]);
        let before = histogram.checked_sub(1).map(|before| &histograms[before]);
        let before = before.filter(|(time, _)| float == 0 || timestamps[float - 1] < *time).map(|(_, before)| before);
        let samples = &histograms[histogram..histogram + length];
        histogram += length;
        Some(ChunkSamples::Histograms { before, samples })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chunks_end_even_if_a_float_and_a_histogram_have_the_same_time() {
        let histograms = vec![(5, Histogram::stale())];
        let series = StoredSeries { timestamps: vec![5], values: vec![1.0], histograms, ..StoredSeries::default() };
        assert_eq!(Vec::from_iter(chunks_of(&series).take(9).map(|chunk| chunk.ends())), [Some((5, 5)); 2]);
    }
}
