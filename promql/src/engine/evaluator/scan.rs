//! Reads a selector's series from the source, on several threads if there is enough work.

use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;

use super::super::error::QueryError;
use super::super::grid::Grid;
use super::super::notes::Notes;
use super::super::plan::{HistogramDetail, Selector};
use super::reading::{Each, Reading, Scratch};
use super::sink::PartOptions;
use super::{Evaluator, parallel};
use crate::ast::Extension;
use crate::source::{Part, SelectHints, SelectRequest, SourceError};

/// The fixed cost of reading a series. Costs are in *values*: one is the work for one step of one series.
const SERIES_VALUES: usize = 16;
/// Reading this much of a series' time range costs about one value, at a scrape interval of 15 to 60 seconds.
const VALUE_MS: u64 = 5 * 60 * 1000;
/// The minimum cost of a slice, the series that a thread takes at once. Subject to [`SLICE_SERIES_MIN`].
const SLICE_VALUES: usize = 8000;
/// The lower and upper bound on a slice's minimum number of series. The more a series costs, the fewer are needed.
const SLICE_SERIES_MIN: (usize, usize) = (4, 32);

impl Evaluator<'_> {
    /// Reads the series of a selector that may have samples from `start_ms` to `end_ms` (both inclusive). Each part of the
    /// source has its own state; the states are returned in the order of the parts.
    pub(super) fn scan<S: Send>(
        &self,
        selector: &Selector,
        (start_ms, end_ms): (i64, i64),
        grid: &Grid,
        parts: PartOptions<'_, S>,
        each: &Each<'_, S>,
        notes: &mut Notes,
    ) -> Result<Vec<S>, QueryError> {
        self.budget.check()?;
        let without_buckets = selector.detail == HistogramDetail::WithoutBuckets;
        // Also read a sample exactly at the range's open start: it shows whether the next one follows a counter reset.
        let start_ms = if without_buckets { start_ms - 1 } else { start_ms };
        let is_plain = selector.extension == Extension::None && !without_buckets && !self.count_first_value;
        let is_one_window = grid.steps == 1 && selector.hints.range_ms > 0 && is_plain;
        let only_newest = grid.steps == 1 && selector.hints.range_ms == 0 && is_plain;
        let hints = SelectHints { labels: parts.labels.cloned(), is_one_window, only_newest, ..selector.hints.clone() };
        let request = SelectRequest { matchers: selector.matchers.clone(), start_ms, end_ms, hints };
        let select = || match parts.offer {
            Some(offer) => self.source.select_or_evaluate(&request, &offer.subplan),
            None => Ok(self.source.select(&request)?.into_iter().map(Part::Series).collect()),
        };
        let mut selected: Vec<Part> = select()?;
        let reading =
            |threads| Reading { grid, parts, each, without_buckets, threads, failure: OnceLock::new(), largest: AtomicUsize::new(0) };
        let span_ms = end_ms.abs_diff(start_ms);
        let series_values = (grid.steps + SERIES_VALUES).saturating_add((span_ms / VALUE_MS) as usize);
        let slice_series_min = (SLICE_VALUES / series_values).clamp(SLICE_SERIES_MIN.0, SLICE_SERIES_MIN.1);
        let threads = self.threads_for(&selected, series_values, slice_series_min, each);
        if threads > 1
            && let Ok(_held) = self.budget.hold_steps(grid.steps, threads - 1)
        {
            let how = reading(threads);
            let read = parallel::read(self, selected, threads, slice_series_min, &how);
            // Fail wherever a single thread would: it may read the largest series while it holds the results of all others.
            let read = read.and_then(|states| self.budget.check_fits(how.largest.into_inner()).map(|()| states));
            match read {
                // Retry on one thread, which needs less memory. Neither success nor the error may depend on the number of cores.
                Err(
                    QueryError::TooManySamples(_)
                    | QueryError::TooMuchMemory(_)
                    | QueryError::Execution(_)
                    | QueryError::Invalid(_)
                    | QueryError::Source(SourceError::TooLarge(_)),
                ) => selected = select()?,
                done => {
                    let merge = |(state, part_notes)| {
                        notes.merge(part_notes);
                        state
                    };
                    return Ok(done?.into_iter().map(merge).collect());
                }
            }
        }
        let (how, mut scratch) = (reading(1), Scratch::default());
        selected.into_iter().map(|part| self.read(part, &how, (parts.new)(), &mut scratch, notes)).collect()
    }

    fn threads_for<S>(&self, parts: &[Part], series_values: usize, slice_series_min: usize, each: &Each<'_, S>) -> usize {
        let worth = |series: usize| series.saturating_mul(series_values) / self.options.thread_values.max(1);
        let slice = self.options.slice_series.clamp(1, slice_series_min);
        // No thread for an empty part, one for a small part.
        let threads = |part: &Part| match (part.series_left(), each) {
            (Some(series), Each::Column { .. }) => (series / slice).min(worth(series)).max(series.min(1)),
            _ => 1,
        };
        let series = parts.iter().map(Part::series_left).sum::<Option<usize>>();
        let all_worth = series.map_or(usize::MAX, worth);
        parts.iter().map(threads).sum::<usize>().min(self.options.threads_max).min(all_worth)
    }
}
