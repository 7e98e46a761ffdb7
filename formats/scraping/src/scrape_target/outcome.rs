//! The result of a scrape.

use model::histogram::Histogram;
use model::quote::without_middle;

use crate::exposition::protocol::UnknownFormat;
use crate::exposition::{ExposedExemplar, ReadError};

/// The data to write. `S` is the store's reference to a series. It is reused between scrapes to keep its allocations.
#[derive(Clone, Debug)]
pub struct Batch<S> {
    /// Series, time in milliseconds since 1970, value.
    pub floats: Vec<(S, i64, f64)>,
    /// The number of trailing `floats` that the scraper generated, such as `up`.
    pub own_floats: usize,
    pub histograms: Vec<(S, i64, Histogram)>,
    /// One without a timestamp has that of its sample.
    pub exemplars: Vec<(S, ExposedExemplar)>,
    /// Series to mark stale, and whether they were histograms. A marker is written only if the series has no newer sample.
    pub stale: Vec<(S, bool)>,
    /// The time of the stale markers.
    pub stale_at_ms: i64,
    /// Whether the target gave the time of a sample.
    pub has_timestamps: bool,
    /// The first of the samples that [`Report::duplicates`] counts, like those of `floats`; the value of a histogram is its sum.
    pub first_duplicate: Option<(S, i64, f64)>,
    /// The same for [`Report::out_of_bounds`].
    pub first_out_of_bounds: Option<(S, i64, f64)>,
}

impl<S> Default for Batch<S> {
    fn default() -> Self {
        Batch {
            floats: Vec::new(),
            own_floats: 0,
            histograms: Vec::new(),
            exemplars: Vec::new(),
            stale: Vec::new(),
            stale_at_ms: 0,
            has_timestamps: false,
            first_duplicate: None,
            first_out_of_bounds: None,
        }
    }
}

impl<S> Batch<S> {
    /// Clears the contents but keeps the allocations.
    pub fn clear(&mut self) {
        self.clear_samples();
        self.stale.clear();
    }

    pub(super) fn clear_samples(&mut self) {
        self.floats.clear();
        self.own_floats = 0;
        self.histograms.clear();
        self.exemplars.clear();
        (self.has_timestamps, self.first_duplicate, self.first_out_of_bounds) = (false, None, None);
    }
}

/// Why a scrape failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// A connection error, timeout or certificate error, with the HTTP client's message.
    #[error("{0}")]
    Request(String),
    #[error("the target answered with HTTP status {0}, not 200")]
    Status(u16),
    #[error("the unpacked body has {limit} bytes or more, which is body_size_limit")]
    BodyTooLarge { limit: u64 },
    /// The response does not fit into the node's memory or cannot be decompressed; with the caller's message.
    #[error("{0}")]
    Refused(String),
    /// Replaces a failure that would quote the response, if that came from a redirect or a link-local address, or contains credentials.
    #[error(
        "the answer cannot be used; it is not quoted after a redirect, from a link-local address or if it holds credentials, so ask with curl to see why"
    )]
    NotQuoted,
    /// A status or format error, with the first characters of the body.
    #[error("{failure}; the answer begins with `{beginning}`")]
    Quoting { failure: Box<Failure>, beginning: String },
    #[error(transparent)]
    Format(#[from] UnknownFormat),
    #[error("{0}")]
    Body(#[from] ReadError),
    #[error("{samples} samples are left after metric_relabel_configs, sample_limit is {limit}")]
    SampleLimit { samples: usize, limit: u64 },
    #[error("the job has {targets} targets, target_limit is {limit}: none of them is scraped")]
    TargetLimit { targets: usize, limit: u64 },
}

impl Failure {
    /// The failure as it may be shown when the response must not be quoted.
    pub fn without_quotes(self) -> Failure {
        match self {
            Failure::Format(_) | Failure::Body(_) => Failure::NotQuoted,
            Failure::Quoting { failure, .. } => failure.without_quotes(),
            other => other,
        }
    }

    /// The failure as it may be kept. One that quotes a long name loses the middle of its text.
    pub fn shortened(self) -> Failure {
        without_middle(&self.to_string()).map_or(self, Failure::Refused)
    }
}

/// The numbers of a scrape, for the API and the server's own metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// None: `up` is 1.
    pub failure: Option<Failure>,
    /// Lines or protobuf metrics that cannot be read, if the rest of the body could. `failure` names the first of them.
    pub malformed: usize,
    /// Samples of a valid body that cannot be stored, and why the first one cannot.
    pub left_out: Option<(usize, String)>,
    /// Lines with a sample.
    pub scraped: usize,
    /// Those left after metric relabelling.
    pub after_relabeling: usize,
    /// Series that the last scrape did not have.
    pub added: usize,
    /// Samples dropped because they repeat a series of the same body.
    pub duplicates: usize,
    /// Samples dropped because their timestamp is more than 10 minutes ahead.
    pub out_of_bounds: usize,
    /// Exemplars dropped because they have more than 128 characters or lack a required timestamp.
    pub exemplars_refused: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_failure_keeps_its_ends() {
        let text = Failure::Refused(format!("the label {} is given twice", "€".repeat(100_000))).shortened().to_string();
        assert!(text.len() < 3 << 10 && text.starts_with("the label €") && text.ends_with("€ is given twice"), "{text}");
        assert_eq!(Failure::Status(500).shortened(), Failure::Status(500));
    }
}
