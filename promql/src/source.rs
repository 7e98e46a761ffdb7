//! Where the engine gets its samples from: the one trait between the language and a database.
//!
//! For each selector of a query the engine calls [`Source::select`] once with the exact range of time it needs. The source returns cursors
//! that together yield every matching series exactly once, and they may be read by several threads at a time, one cursor each. The order of
//! the cursors and of the series within each must be deterministic: floats are added in that order.
//!
//! A source with remote data can push evaluation down: [`Source::select_or_evaluate`] also passes it the subplan that the engine would run
//! on the series, and each part may return that result instead (see `engine::part`).

use std::sync::Arc;

use model::histogram::FloatHistogram;
use model::labels::Labels;
use model::matcher::Matcher;
use model::needs::Needs;
use model::rollup::{DownsampledRange, RollupBuckets};

use crate::subplan::Subplan;

/// A database as the engine sees it.
pub trait Source: Sync {
    /// Series that match all matchers and may have samples between `start_ms` and `end_ms`.
    fn select<'a>(&'a self, request: &SelectRequest) -> Result<Vec<Box<dyn SeriesCursor + Send + 'a>>, SourceError>;

    /// The same parts in the same order, where each may have been asked to evaluate `subplan` over its series.
    fn select_or_evaluate<'a>(&'a self, request: &SelectRequest, _subplan: &Subplan) -> Result<Vec<Part<'a>>, SourceError> {
        Ok(self.select(request)?.into_iter().map(Part::Series).collect())
    }
}

/// A part of a selection: its series, or what a subplan makes of them.
pub enum Part<'a> {
    Series(Box<dyn SeriesCursor + Send + 'a>),
    Evaluated(Box<dyn PartAnswer<'a> + Send + 'a>),
}

impl Part<'_> {
    /// How many series are still to come, when that is known without reading them.
    pub fn series_left(&self) -> Option<usize> {
        match self {
            Part::Series(cursor) => cursor.series_left(),
            Part::Evaluated(_) => None,
        }
    }
}

/// The response of a part that evaluated a subplan: the frames that `Engine::evaluate_part` sent there.
pub trait PartAnswer<'a> {
    /// The next frame. Not called again after the last one or an error.
    fn next(&mut self) -> Result<PartFrame, SourceError>;

    /// The raw series of the part, as a fallback if it cannot evaluate the subplan.
    fn into_series(self: Box<Self>) -> Result<Box<dyn SeriesCursor + Send + 'a>, SourceError>;
}

/// One frame from a part.
pub enum PartFrame {
    Bytes(Vec<u8>),
    /// The part has another subplan version; only the first frame may be this.
    NotUnderstood,
}

/// A part of the series of a selection, read one after the other.
pub trait SeriesCursor {
    /// Fills `buffer` with the next series, which may have no samples. Returns false at the end.
    fn next(&mut self, buffer: &mut SeriesBuffer) -> Result<bool, SourceError>;

    /// How many series are still to come, when that is known without reading them. Decides whether reading the
    /// cursors in parallel is worth a thread.
    fn series_left(&self) -> Option<usize> {
        None
    }

    /// Keeps the next `count` series and returns a cursor for the rest, so that another thread can read them. `None` when that is not
    /// possible.
    fn split_off<'a>(&mut self, _count: usize) -> Option<Box<dyn SeriesCursor + Send + 'a>>
    where
        Self: 'a,
    {
        None
    }
}

impl<C: SeriesCursor + ?Sized> SeriesCursor for Box<C> {
    fn next(&mut self, buffer: &mut SeriesBuffer) -> Result<bool, SourceError> {
        (**self).next(buffer)
    }

    fn series_left(&self) -> Option<usize> {
        (**self).series_left()
    }

    fn split_off<'a>(&mut self, count: usize) -> Option<Box<dyn SeriesCursor + Send + 'a>>
    where
        Self: 'a,
    {
        (**self).split_off(count)
    }
}

/// What a selector asks for.
#[derive(Clone, Debug)]
pub struct SelectRequest {
    pub matchers: Vec<Matcher>,
    /// Inclusive.
    pub start_ms: i64,
    /// Inclusive.
    pub end_ms: i64,
    pub hints: SelectHints,
}

/// What the query does with the series; a source may use it to read less, and may ignore it.
#[derive(Clone, Debug, Default)]
pub struct SelectHints {
    /// The step between evaluation times; 0 for an instant query.
    pub step_ms: i64,
    /// Length of a range selector; 0 for an instant selector.
    pub range_ms: i64,
    /// What the query needs to know of floats. Other aggregates of rollup buckets may be left out.
    pub needs: Needs,
    /// Whether the requested range is a single window. Then samples that are not needed may be omitted and buckets merged, in series
    /// without histograms and start timestamps.
    pub is_one_window: bool,
    /// Whether only the newest sample of each series is used, as by an instant selector at one time.
    pub only_newest: bool,
    /// The only labels that the query looks at; the source may leave out others. None for all.
    pub labels: Option<Arc<[Arc<str>]>>,
}

/// One series with its samples in the requested range, in ascending order of time, one per time. Reused from series to
/// series, so that nothing is allocated per sample.
#[derive(Clone, Debug, Default)]
pub struct SeriesBuffer {
    pub labels: Labels,
    pub timestamps: Vec<i64>,
    /// As long as `timestamps`. Staleness markers are passed through.
    pub values: Vec<f64>,
    /// How many samples were left out; see [`SelectHints::is_one_window`].
    pub omitted: u64,
    /// Which of the samples are histograms (by position, ascending); their entries in `values` mean nothing.
    pub histograms: Vec<(u32, Arc<FloatHistogram>)>,
    /// When the counter of each sample started, 0 for unknown: as long as `timestamps`, or empty.
    pub start_timestamps: Vec<i64>,
    /// The aggregates of older, downsampled samples, in time order.
    pub buckets: RollupBuckets,
    /// The ranges in which histograms were downsampled, in time order.
    pub downsampled: Vec<DownsampledRange>,
    /// Set by the reader: the source should fail with [`SourceError::TooLarge`] before a series takes more memory.
    pub bytes_max: Option<usize>,
}

impl SeriesBuffer {
    /// Empties all lists, keeping their memory.
    pub fn clear(&mut self) {
        self.timestamps.clear();
        self.values.clear();
        self.omitted = 0;
        self.histograms.clear();
        self.start_timestamps.clear();
        self.buckets.clear();
        self.downsampled.clear();
    }

    /// Whether the series has neither samples nor buckets.
    pub fn is_empty(&self) -> bool {
        self.timestamps.is_empty() && self.buckets.is_empty()
    }
}

/// Why a source failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    /// Data that the query needs cannot be reached now; a retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The query timed out.
    #[error("{0}")]
    Timeout(String),
    /// The query was canceled.
    #[error("{0}")]
    Canceled(String),
    /// One series takes more memory than it may.
    #[error("{0}")]
    TooLarge(String),
    /// Any other error; a retry will not help.
    #[error("{0}")]
    Failed(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_downsampled_ranges_end_together() {
        let range = |from_ms, until_ms| DownsampledRange { from_ms, until_ms, distance_ms: 1 };
        let ranges = [range(0, 10), range(10, 20), range(20, 25), range(30, 40)];
        assert_eq!(DownsampledRange::at(&ranges, 10), Some(ranges[1]));
        assert_eq!(DownsampledRange::at(&ranges, 25), None);
        assert_eq!(ranges.map(|one| one.end_ms(&ranges)), [25, 25, 25, 40]);
    }
}
