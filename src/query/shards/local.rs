//! Series of one local replica, read one after the other into the engine's buffer.

use std::ops::Range;
use std::sync::Arc;

use model::histogram::Histogram;
use model::labels::{Label, Labels};
use model::matcher::Matcher;
use model::needs::Needs;
use model::rollup::{DownsampledRange, RollupBucket, RollupBuckets};
use promql::source::{SelectHints, SeriesBuffer, SeriesCursor, SourceError};
use storage::labels::SeriesId;
use storage::rollup::Resolution;
use storage::{IsCanceled, NextSeries, Reader, Shard, StorageError, SummaryReader};

use crate::query::admission::QueryDeadline;
use crate::query::shards::{growing_limit, histograms};
use crate::self_metrics::SelfMetrics;

/// For ranges of at least this length (or steps, without a range), downsampled data is read from the one-hour aggregates.
const HOURS_SUFFICE_MS: i64 = 12 * 3_600_000;
/// The memory limit for one series within a query's range: 16 million samples. The engine accounts for a series only after it was read.
pub const SERIES_BYTES_MAX: usize = 256 << 20;

/// Callers check the deadline after each series that they get. A cursor checks it after skipping this many that have no samples.
const SKIPPED_BETWEEN_CHECKS: usize = 64;

/// A query that needs more labels than this gets all: each label of a series is compared with each name, under the index's lock.
const LABEL_NAMES_MAX: usize = 32;

/// Reads the selected series in disk order.
pub struct LocalCursor {
    shard: Arc<Shard>,
    reader: Reader,
    /// For a single long window; tried before `reader`.
    summaries: Option<SummaryReader>,
    options: ReadOptions,
    /// The labels that the query needs; `None` for all.
    label_names: Option<Arc<[Arc<str>]>>,
    /// The labels of the previous series, if only some labels are needed.
    labels_before: Labels,
    /// All selected series, shared with the cursors that were split off.
    selected: Arc<[SeriesId]>,
    /// The part of `selected` that this cursor has yet to read.
    left: Range<usize>,
    samples_read: u64,
    /// What sufficed for every series so far; see [`growing_limit::decode`].
    series_bytes: usize,
    summary_bytes: usize,
    metrics: Arc<SelfMetrics>,
}

/// What a cursor has in common with those that are split off.
#[derive(Clone)]
struct ReadOptions {
    range: (i64, i64),
    resolution: Resolution,
    needs: Needs,
    is_one_window: bool,
    only_newest: bool,
    bytes_max: usize,
    deadline: QueryDeadline,
}

impl LocalCursor {
    /// Selects the series that match all matchers. Both ends of the range are inclusive. Where raw samples have expired, it reads rollup
    /// buckets at a resolution that suffices for the query. `bytes_max` lowers [`SERIES_BYTES_MAX`].
    pub fn open(
        shard: Arc<Shard>,
        matchers: &[Matcher],
        range: (i64, i64),
        (hints, bytes_max): (&SelectHints, usize),
        deadline: &QueryDeadline,
        metrics: Arc<SelfMetrics>,
    ) -> Result<LocalCursor, SourceError> {
        let series = select_until(matchers, deadline, |matchers| shard.select(matchers, range.0, range.1))?.map_err(read_failed)?;
        let (resolution, bytes_max) = (resolution_for(hints), bytes_max.min(SERIES_BYTES_MAX));
        let options = ReadOptions {
            range,
            resolution,
            needs: hints.needs,
            is_one_window: hints.is_one_window,
            only_newest: hints.only_newest,
            bytes_max,
            deadline: deadline.clone(),
        };
        let label_names = hints.labels.clone().filter(|names| names.len() <= LABEL_NAMES_MAX);
        Ok(LocalCursor::new(shard, options, label_names, (0..series.len(), series.into()), metrics))
    }

    fn new(
        shard: Arc<Shard>,
        options: ReadOptions,
        label_names: Option<Arc<[Arc<str>]>>,
        (left, selected): (Range<usize>, Arc<[SeriesId]>),
        metrics: Arc<SelfMetrics>,
    ) -> LocalCursor {
        let ReadOptions { range, resolution, needs, is_one_window, .. } = options;
        // The counter reset hint of a histogram depends on the sample before it.
        let mut reader = shard.reader().cached().with_rollups(resolution).needing(needs);
        reader.set_only_newest(options.only_newest.then_some(2));
        let mut summaries = (is_one_window && !left.is_empty()).then(|| shard.summary_reader(range, needs, resolution)).flatten();
        let is_canceled = is_canceled(&options.deadline);
        reader.cancel_when(&is_canceled);
        summaries.iter_mut().for_each(|summaries| summaries.cancel_when(&is_canceled));
        let labels_before = Labels::empty();
        let mut cursor = LocalCursor {
            shard,
            reader,
            summaries,
            options,
            label_names,
            labels_before,
            selected,
            left,
            samples_read: 0,
            series_bytes: 0,
            summary_bytes: 0,
            metrics,
        };
        cursor.read_ahead();
        cursor
    }

    /// Tells the readers which series are left.
    fn read_ahead(&mut self) {
        let next = NextSeries::of(&self.selected, self.left.clone());
        self.summaries.iter_mut().for_each(|summaries| summaries.read_ahead(&next));
        self.reader.read_ahead(next);
    }

    /// The next series to read. `tried` counts those of one call.
    fn next_id(&mut self, tried: &mut usize) -> Result<Option<SeriesId>, SourceError> {
        *tried += 1;
        if tried.is_multiple_of(SKIPPED_BETWEEN_CHECKS) {
            self.options.deadline.check("reading samples")?;
        }
        Ok(self.left.next().map(|at| self.selected[at]))
    }

    /// Reads a series, without its labels, into an empty buffer.
    fn read(&mut self, id: SeriesId, buffer: &mut SeriesBuffer, bytes_max: usize) -> Result<(), SourceError> {
        if let Some(omitted) = self.read_summarized(id, buffer)? {
            buffer.omitted = omitted;
            return Ok(());
        }
        self.read_samples(id, bytes_max, &mut buffer.timestamps, &mut buffer.values)?;
        histograms::to_engine(self.reader.histograms().drain(..), &mut buffer.histograms);
        self.reader.swap_buckets(&mut buffer.buckets);
        buffer.downsampled.extend_from_slice(self.reader.downsampled());
        Ok(())
    }

    /// See [`SummaryReader::read`]. Also `None` if a part of the series takes over a quarter of the limit, or the node has no memory for it.
    fn read_summarized(&mut self, id: SeriesId, buffer: &mut SeriesBuffer) -> Result<Option<u64>, SourceError> {
        let Some(summaries) = &mut self.summaries else { return Ok(None) };
        // It holds up to four parts, and `decode` reserves twice the limit.
        let read = growing_limit::decode(&mut self.summary_bytes, self.options.bytes_max / 2, |bytes| {
            summaries.set_part_bytes_max(bytes / 2);
            let read = summaries.read(id, &mut buffer.timestamps, &mut buffer.values, &mut buffer.buckets);
            read.map_err(read_stopped(&self.options.deadline))
        });
        if matches!(read, Err(SourceError::TooLarge(_) | SourceError::Unavailable(_))) {
            self.summary_bytes = 0;
            return Ok(None);
        }
        read
    }

    fn read_samples(&mut self, id: SeriesId, bytes_max: usize, times: &mut Vec<i64>, values: &mut Vec<f64>) -> Result<(), SourceError> {
        growing_limit::decode(&mut self.series_bytes, bytes_max, |bytes| {
            self.reader.set_bytes_max(bytes);
            self.reader.read(id, self.options.range.0, self.options.range.1, times, values).map_err(read_stopped(&self.options.deadline))
        })
    }

    /// The next series that has samples or rollups in the range; its samples replace those in the two columns.
    pub fn next_into(&mut self, timestamps: &mut Vec<i64>, values: &mut Vec<f64>) -> Result<Option<SeriesId>, SourceError> {
        let mut tried = 0;
        while let Some(id) = self.next_id(&mut tried)? {
            self.read_samples(id, self.options.bytes_max, timestamps, values)?;
            let buckets = self.reader.bucket_columns().map_or(0, RollupBuckets::len);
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
    pub fn buckets(&self) -> Vec<RollupBucket> {
        self.reader.buckets()
    }

    /// The time ranges in which its histograms were downsampled to one per rollup interval.
    pub fn downsampled(&self) -> &[DownsampledRange] {
        self.reader.downsampled()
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
        let bytes_max = buffer.bytes_max.unwrap_or(usize::MAX).min(self.options.bytes_max);
        let mut tried = 0;
        while let Some(id) = self.next_id(&mut tried)? {
            buffer.clear();
            self.read(id, buffer, bytes_max)?;
            self.samples_read += (buffer.timestamps.len() + buffer.buckets.len()) as u64 + buffer.omitted;
            // A series without labels was removed meanwhile: all its samples have expired.
            if !buffer.is_empty()
                && let Some(labels) = self.labels(id)
            {
                buffer.labels = labels;
                return Ok(true);
            }
        }
        buffer.clear();
        Ok(false)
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
        self.read_ahead();
        let (shard, series) = (Arc::clone(&self.shard), (middle..end, Arc::clone(&self.selected)));
        Some(Box::new(LocalCursor::new(shard, self.options.clone(), self.label_names.clone(), series, Arc::clone(&self.metrics))))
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
    let selected = Matcher::until(&[matchers], deadline.for_patterns(), |selectors| select(&selectors[0]));
    selected.ok_or_else(|| selection_stopped(deadline))
}

/// [`select_until`] for several selectors.
pub fn select_any_until<R>(
    selectors: &[Vec<Matcher>],
    deadline: &QueryDeadline,
    select: impl FnOnce(&[Vec<Matcher>]) -> R,
) -> Result<R, SourceError> {
    let selectors: Vec<_> = selectors.iter().map(Vec::as_slice).collect();
    Matcher::until(&selectors, deadline.for_patterns(), select).ok_or_else(|| selection_stopped(deadline))
}

fn selection_stopped(deadline: &QueryDeadline) -> SourceError {
    deadline.error("matching label values; use fewer or simpler regular expressions")
}

/// For [`Reader::cancel_when`].
pub fn is_canceled(deadline: &QueryDeadline) -> IsCanceled {
    let deadline = deadline.clone();
    Arc::new(move || deadline.check("reading samples").is_err())
}

/// [`read_failed`] for a reader that has this deadline.
pub fn read_stopped(deadline: &QueryDeadline) -> impl Fn(StorageError) -> SourceError {
    |error| if matches!(error, StorageError::Canceled) { deadline.error("reading samples") } else { read_failed(error) }
}

pub fn read_failed(error: StorageError) -> SourceError {
    let text = format!("read samples: {error}");
    if matches!(error, StorageError::SeriesTooLarge(_)) { SourceError::TooLarge(text) } else { SourceError::Failed(text) }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use storage::batch::{self, BatchBuilder, ConflictPolicy};
    use storage::index::DAY_MS;
    use storage::{Engine, EngineOptions, HashKey, MemoryDisk};

    use super::*;
    use crate::query::admission::Cancel;

    #[test]
    fn a_long_series_is_summarized_only_if_there_is_memory() {
        const HOUR_MS: i64 = 3_600_000;
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let (shard, start_ms) = (engine.open_shard(0).unwrap(), 20_029 * DAY_MS + HOUR_MS);
        let (mut samples, mut labels) = (BatchBuilder::new(ConflictPolicy::Reject), Vec::new());
        storage::labels::canonicalize(&mut vec![("__name__", "x")], &mut labels).unwrap();
        let series = samples.define(&labels);
        (0..600_000)
            .chain(4 * HOUR_MS..4 * HOUR_MS + 10)
            .chain([8 * HOUR_MS])
            .for_each(|ms| samples.push_defined(series, start_ms + ms, 1.0));
        shard.apply(1, &batch::join(&[samples.encode().into()])).unwrap();
        shard.seal().unwrap();

        let hints = SelectHints { needs: Needs::Resets, is_one_window: true, ..SelectHints::default() };
        let (deadline, range) = (QueryDeadline::at(Instant::now() + Duration::from_secs(3600)), (start_ms, start_ms + 8 * HOUR_MS));
        let omitted = || {
            let mut cursor = LocalCursor::open(Arc::clone(&shard), &[], range, (&hints, usize::MAX), &deadline, Arc::default())?;
            let mut buffer = SeriesBuffer::default();
            cursor.next(&mut buffer).map(|_| buffer.omitted)
        };
        assert!(matches!(omitted(), Ok(8)));
        model::heap::set_holder_bytes_max(32 << 20);
        assert!(matches!(omitted(), Err(SourceError::Unavailable(_))));
    }

    #[test]
    fn skipping_series_without_samples_stops_with_the_query() {
        let engine = Engine::open_in_memory(&MemoryDisk::new(), EngineOptions::default()).unwrap();
        engine.set_hash_key(HashKey([7; 16])).unwrap();
        let (shard, day_ms, mut samples) = (engine.open_shard(0).unwrap(), 20_029 * DAY_MS, BatchBuilder::new(ConflictPolicy::Reject));
        for number in 0..2 * SKIPPED_BETWEEN_CHECKS {
            let mut labels = Vec::new();
            storage::labels::canonicalize(&mut vec![("__name__", "x"), ("n", &number.to_string())], &mut labels).unwrap();
            let series = samples.define(&labels);
            [1000, 9000].into_iter().for_each(|time_ms| samples.push_defined(series, day_ms + time_ms, 1.0));
        }
        shard.apply(1, &batch::join(&[samples.encode().into()])).unwrap();

        let (cancel, hints, between) = (Cancel::default(), SelectHints::default(), (day_ms + 2000, day_ms + 3000));
        let (deadline, matchers) = (cancel.deadline(Instant::now() + Duration::from_secs(3600)), [Matcher::equal("__name__", "x")]);
        let open = || LocalCursor::open(Arc::clone(&shard), &matchers, between, (&hints, usize::MAX), &deadline, Arc::default()).unwrap();
        let [mut whole, mut for_engine, mut for_peer] = [open(), open(), open()];
        assert!(matches!(whole.next(&mut SeriesBuffer::default()), Ok(false)));
        drop(cancel);
        assert!(matches!(for_engine.next(&mut SeriesBuffer::default()), Err(SourceError::Canceled(_))));
        assert!(matches!(for_peer.next_into(&mut Vec::new(), &mut Vec::new()), Err(SourceError::Canceled(_))));
    }
}
