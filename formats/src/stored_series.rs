//! A series as it is stored: what remote read, federation and exports write out.

use model::labels::Labels;
use storage::histogram::chunk::HistogramSample;

/// A series with all its samples in a range. Timestamps are strictly increasing in each list, and none is in both.
#[derive(Clone, Debug, Default)]
pub struct StoredSeries {
    pub labels: Labels,
    /// Milliseconds since 1970.
    pub timestamps: Vec<i64>,
    /// As long as `timestamps`; bit for bit as they were written.
    pub values: Vec<f64>,
    /// Native histograms with their times.
    pub histograms: Vec<HistogramSample>,
}

/// The format cannot express this series' histograms. Dropping them silently would look as if there were none.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{labels} has native histograms, which {format} cannot carry: select other series, or take JSON lines from /api/v1/export")]
pub struct HasHistograms {
    labels: String,
    format: &'static str,
}

impl StoredSeries {
    /// The approximate memory of the samples.
    pub fn bytes(&self) -> usize {
        self.timestamps.len() * 16 + self.histograms.iter().map(|(_, histogram)| histogram.memory_bytes()).sum::<usize>()
    }

    pub fn is_empty(&self) -> bool {
        self.timestamps.is_empty() && self.histograms.is_empty()
    }

    /// For formats that hold floats only.
    pub fn require_floats(&self, format: &'static str) -> Result<(), HasHistograms> {
        match self.histograms.is_empty() {
            true => Ok(()),
            false => Err(HasHistograms { labels: self.labels.to_string(), format }),
        }
    }
}
