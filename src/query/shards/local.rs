//! Series of one local replica, read one after the other into the engine's buffer.

use std::ops::Range;
use std::sync::Arc;

use model::labels::{Label, Labels};
use model::matcher::Matcher;
use model::rollup::{RollupBucket, Thinned};
use promql::source::{SelectHints, SeriesBuffer, SeriesCursor, SourceError};
use storage::labels::SeriesId;
use storage::rollup::Resolution;
use storage::{Histogram, Reader, Shard, StorageError};

use crate::query::admission::QueryDeadline;
use crate::query::shards::histograms;
use crate::self_metrics::SelfMetrics;

/// For ranges of at least this length (or steps, without a range), downsampled data is read from the one-hour aggregates.
const HOURS_SUFFICE_MS: i64 = 12 * 3_600_000;
/// The memory of one series in the range of a query, 16 million samples. The engine counts a series only after it was read.
pub const SERIES_BYTES_MAX: usize = 256 << 20;

/// Reads the selected series in disk order.
pub struct LocalCursor {
    shard: Arc<Shard>,
    reader: Reader,
    resolution: Resolution,
    /// The labels that the query needs; `None` for all.
    label_names: Option<Arc<[Arc<str>]>>,
    /// The labels of the previous series, if only some labels are needed.
    labels_before: Labels,
    /// All selected series, shared with the cursors that were split off.
    selected: Arc<[SeriesId]>,
    /// The part of `selected` that this cursor has yet to read.
    left: Range<usize>,
    start_ms: i64,
    end_ms: i64,
    samples_read: u64,
    metrics: Arc<SelfMetrics>,
}

impl LocalCursor {
    /// Selects the series that match all matchers. Both ends of the range are inclusive. Where raw samples have expired, it reads rollup
    /// buckets at a resolution that suffices for the query.
    pub fn open(
        shard: Arc<Shard>,
        matchers: &[Matcher],
        (start_ms, end_ms): (i64, i64),
        hints: &SelectHints,
        deadline: &QueryDeadline,
        metrics: Arc<SelfMetrics>,
    ) -> Result<LocalCursor, SourceError> {
        let resolution = resolution_for(hints);
        let series = select_until(matchers, deadline, |matchers| shard.select(matchers, start_ms, end_ms))?.map_err(read_failed)?;
        let reader = shard.reader().cached().with_rollups(resolution).at_most(SERIES_BYTES_MAX);
        Ok(LocalCursor {
            shard,
            reader,
            resolution,
            label_names: hints.labels.clone(),
            labels_before: Labels::empty(),
            left: 0..series.len(),
            selected: series.into(),
            start_ms,
            end_ms,
            samples_read: 0,
            metrics,
        })
    }

    /// Lowers [`SERIES_BYTES_MAX`].
    pub fn at_most(mut self, bytes: usize) -> LocalCursor {
        self.reader.set_bytes_max(bytes.min(SERIES_BYTES_MAX));
        self
    }

    /// The next series that has samples or buckets in the range; its samples replace those in the two columns.
    pub fn next_into(&mut self, timestamps: &mut Vec<i64>, values: &mut Vec<f64>) -> Result<Option<SeriesId>, SourceError> {
        for at in self.left.by_ref() {
            let id = self.selected[at];
            timestamps.clear();
            values.clear();
            self.reader.read(id, self.start_ms, self.end_ms, timestamps, values).map_err(read_failed)?;
            let buckets = self.reader.buckets().len();
            if !timestamps.is_empty() || buckets > 0 {
                self.samples_read += (timestamps.len() + buckets) as u64;
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    /// The histograms among the samples of the last series read.
    pub fn histograms(&mut self) -> &mut Vec<(u32, Histogram)> {
        self.reader.histograms()
    }

    /// The rollup buckets of the last series read.
    pub fn buckets(&self) -> &[RollupBucket] {
        self.reader.buckets()
    }

    /// The time ranges in which its histograms were downsampled to one per bucket.
    pub fn thinned(&self) -> &[Thinned] {
        self.reader.thinned()
    }

    pub fn shard(&self) -> &Shard {
        &self.shard
    }

    /// The labels of a series that the query needs.
    fn labels(&mut self, series: SeriesId) -> Option<Labels> {
        let Some(names) = &self.label_names else { return self.shard.labels(series) };
        let before = self.labels_before.as_slice();
        let labels = self.shard.labels_with(series, |labels| {
            let mut labels = labels.filter(|(name, _)| names.contains(name));
            // Neighbouring series come from the same source, so these labels are often equal.
            let mut same = 0;
            let other = labels.find(|(name, value)| {
                let is_same = before.get(same).is_some_and(|label| Arc::ptr_eq(&label.value, value) && Arc::ptr_eq(&label.name, name));
                same += usize::from(is_same);
                !is_same
            });
            if other.is_none() && same == before.len() {
                return None;
            }
            let others = other.into_iter().chain(labels).map(|(name, value)| Label { name: name.clone(), value: value.clone() });
            Some(Labels::from_sorted(before[..same].iter().cloned().chain(others).collect()))
        })?;
        if let Some(labels) = labels {
            self.labels_before = labels;
        }
        Some(self.labels_before.clone())
    }
}

impl Drop for LocalCursor {
    /// Updates the metric once, to avoid contention on the counter.
    fn drop(&mut self) {
        self.metrics.query.samples_read.add(self.samples_read);
    }
}

impl SeriesCursor for LocalCursor {
    fn next(&mut self, buffer: &mut SeriesBuffer) -> Result<bool, SourceError> {
        buffer.clear();
        let labels = loop {
            let Some(id) = self.next_into(&mut buffer.timestamps, &mut buffer.values)? else { return Ok(false) };
            // A series without labels was removed meanwhile: all its samples have expired.
            if let Some(labels) = self.labels(id) {
                break labels;
            }
        };
        histograms::to_engine(self.reader.histograms().drain(..), &mut buffer.histograms);
        buffer.buckets.extend_from_slice(self.reader.buckets());
        buffer.thinned.extend_from_slice(self.thinned());
        buffer.labels = labels;
        Ok(true)
    }

    fn series_left(&self) -> Option<usize> {
        Some(self.left.len())
    }

    fn split_off<'a>(&mut self, count: usize) -> Option<Box<dyn SeriesCursor + Send + 'a>>
    where
        Self: 'a,
    {
        let middle = self.left.start + count.min(self.left.len());
        let end = std::mem::replace(&mut self.left.end, middle);
        Some(Box::new(LocalCursor {
            shard: Arc::clone(&self.shard),
            reader: self.shard.reader().cached().with_rollups(self.resolution).at_most(SERIES_BYTES_MAX),
            label_names: self.label_names.clone(),
            labels_before: Labels::empty(),
            selected: Arc::clone(&self.selected),
            left: middle..end,
            samples_read: 0,
            metrics: Arc::clone(&self.metrics),
            ..*self
        }))
    }
}

/// The coarsest rollup resolution that suffices for the query.
fn resolution_for(hints: &SelectHints) -> Resolution {
    let length_ms = if hints.range_ms == 0 { hints.step_ms } else { hints.range_ms };
    if length_ms >= HOURS_SUFFICE_MS { Resolution::Hour } else { Resolution::FiveMinutes }
}

/// Calls `select`, which reads the index of a local replica, with matchers that stop at the deadline: a regular expression can take
/// minutes over the values of a label.
///
/// Errors: `Timeout` or `Canceled` when the deadline was missed.
pub fn select_until<R>(matchers: &[Matcher], deadline: &QueryDeadline, select: impl FnOnce(&[Matcher]) -> R) -> Result<R, SourceError> {
    let selected = Matcher::until(&[matchers], deadline.at, &deadline.is_canceled, |selectors| select(&selectors[0]));
    selected.ok_or_else(|| selection_stopped(deadline))
}

/// [`select_until`] for several selectors.
pub fn select_any_until<R>(
    selectors: &[Vec<Matcher>],
    deadline: &QueryDeadline,
    select: impl FnOnce(&[Vec<Matcher>]) -> R,
) -> Result<R, SourceError> {
    let selectors: Vec<_> = selectors.iter().map(Vec::as_slice).collect();
    Matcher::until(&selectors, deadline.at, &deadline.is_canceled, select).ok_or_else(|| selection_stopped(deadline))
}

fn selection_stopped(deadline: &QueryDeadline) -> SourceError {
    deadline.error("matching label values; use fewer or simpler regular expressions")
}

pub fn read_failed(error: StorageError) -> SourceError {
    SourceError::Failed(format!("read samples: {error}"))
}
