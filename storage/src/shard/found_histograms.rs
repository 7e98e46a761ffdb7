//! The histograms that a reader has decoded for one series, and the limit on that series' memory.

use model::histogram::Histogram;

use crate::cancellation::Cancellation;
use crate::fault::{Result, StorageError};
use crate::histogram::{self, EncodedSamples, LazyOutline};
use crate::labels::SeriesId;

/// The memory of a sample in the columns.
pub(super) const SAMPLE_BYTES: usize = 16;
/// A query holds a histogram's struct, but not its buckets, three more times: in the reader's two lists, and as a `FloatHistogram`.
pub(super) const HISTOGRAM_COPIES_BYTES: usize = 3 * size_of::<Histogram>();

/// The histograms of the current series, in any order and including replaced ones; the values refer to them by position.
#[derive(Default)]
pub(super) struct FoundHistograms {
    pub histograms: Vec<Option<Histogram>>,
    pub bytes: usize,
    /// Limit on these histograms and the columns together.
    pub bytes_max: Option<usize>,
    /// If set, each histogram is converted to a float by this function and not kept.
    pub as_float: Option<fn(&Histogram) -> f64>,
    /// See `Reader::outlines_as`.
    pub of_outline: Option<Box<OutlineValue>>,
}

pub(super) type OutlineValue = dyn Fn(SeriesId, i64, &mut LazyOutline) -> Result<Option<f64>> + Send + Sync;

impl FoundHistograms {
    /// The value that stands for a histogram.
    pub fn add(&mut self, histogram: Histogram, cancellation: &Cancellation) -> Result<f64> {
        cancellation.count(histogram.memory_bytes())?;
        if let Some(as_float) = self.as_float {
            return Ok(as_float(&histogram));
        }
        self.bytes += histogram.memory_bytes() + HISTOGRAM_COPIES_BYTES;
        self.check_fits(0)?;
        self.histograms.push(Some(histogram));
        Ok(histogram::mark_of_place(self.histograms.len() - 1))
    }

    pub fn check_fits(&self, samples: usize) -> Result<()> {
        match self.bytes_max {
            Some(bytes_max) if self.bytes + samples * SAMPLE_BYTES > bytes_max => Err(StorageError::SeriesTooLarge(bytes_max)),
            _ => Ok(()),
        }
    }

    /// Like [`Self::append`], but decodes only the samples that [`Self::of_outline`] has no value for.
    pub fn append_sealed(
        &mut self,
        series: SeriesId,
        samples: &mut EncodedSamples,
        times: &mut Vec<i64>,
        values: &mut Vec<f64>,
        cancellation: &Cancellation,
    ) -> Result<()> {
        if let Some(value_of) = &self.of_outline {
            samples.extract(|time_ms, outline| value_of(series, time_ms, outline), times, values)?;
        }
        self.append(samples, times, values, cancellation)
    }

    pub fn append(
        &mut self,
        samples: &EncodedSamples,
        timestamps: &mut Vec<i64>,
        values: &mut Vec<f64>,
        cancellation: &Cancellation,
    ) -> Result<()> {
        for sample in samples.iter() {
            let (time_ms, histogram) = sample?;
            values.push(self.add(histogram, cancellation)?);
            timestamps.push(time_ms);
        }
        Ok(())
    }
}
