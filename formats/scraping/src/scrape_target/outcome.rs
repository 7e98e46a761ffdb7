//! What a scrape comes to.

use storage::Histogram;

use crate::exposition::protocol::UnknownFormat;
use crate::exposition::{Exemplar, ReadError};

/// What is to be written. `S` is the store's own name for a series. Kept from scrape to scrape for its
/// memory.
#[derive(Clone, Debug)]
pub struct Batch<S> {
    /// Series, time in milliseconds since 1970, value.
    pub floats: Vec<(S, i64, f64)>,
    /// So many at the end of `floats` are the scraper's own: `up` and the like.
    pub own_floats: usize,
    pub histograms: Vec<(S, i64, Histogram)>,
    pub exemplars: Vec<(S, Exemplar)>,
    /// Series that ended, and whether they were histograms. Only to be written where the series has nothing
    /// newer.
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
    /// Forgets the content, keeps the memory.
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
    /// No connection, a timeout, a certificate: the words of the client.
    #[error("{0}")]
    Request(String),
    #[error("the target answered with HTTP status {0}, not 200")]
    Status(u16),
    #[error("the unpacked body has {limit} bytes or more, which is body_size_limit")]
    BodyTooLarge { limit: u64 },
    /// The answer does not fit into the memory of the node, or cannot be unpacked: the words of the embedder.
    #[error("{0}")]
    Refused(String),
    /// In place of a failure that would quote the answer, where a redirect or a link-local address gave it or it repeats credentials.
    #[error(
        "the answer cannot be used; it is not quoted after a redirect, from a link-local address or if it holds credentials, so ask with curl to see why"
    )]
    NotQuoted,
    /// A status or a format, with the first characters of the body.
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
    /// The failure as readers may see it when the answer must not be quoted.
    pub fn without_quotes(self) -> Failure {
        match self {
            Failure::Format(_) | Failure::Body(_) => Failure::NotQuoted,
            Failure::Quoting { failure, .. } => failure.without_quotes(),
            other => other,
        }
    }
}

/// The numbers of a scrape, for the API and the server's own metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// None: `up` is 1.
    pub failure: Option<Failure>,
    /// Lines with a sample.
    pub scraped: usize,
    /// Those left after metric relabelling.
    pub after_relabeling: usize,
    /// Series that the last scrape did not have.
    pub added: usize,
    /// Left out, because they repeat a series of the same body.
    pub duplicates: usize,
    /// Left out, because the target gave a time that is more than 10 minutes ahead.
    pub out_of_bounds: usize,
    /// Left out, because the target gave a time before that of its last sample.
    pub out_of_order: usize,
    /// Left out, because they have more than 128 characters or lack a time that they need.
    pub exemplars_refused: usize,
}
