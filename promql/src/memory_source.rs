//! A database in memory: for test scripts and rule unit tests.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::histogram::FloatHistogram;
use model::labels::Labels;
use model::needs::Needs;
use model::rollup::RollupBucket;
use model::sample::SampleValue;

use crate::source::{SelectRequest, SeriesBuffer, SeriesCursor, Source, SourceError};

/// Series sorted by labels. Selection looks at every series.
#[derive(Clone, Debug, Default)]
pub struct MemorySource {
    series: BTreeMap<Labels, MemorySeries>,
    /// The number of cursors into which a selection is split.
    partitions: usize,
}

/// The samples of a series, ascending in time.
#[derive(Clone, Debug, Default)]
struct MemorySeries {
    timestamps: Vec<i64>,
    values: Vec<f64>,
    /// By position; None where the sample is a float. Empty when all are.
    histograms: Vec<Option<Arc<FloatHistogram>>>,
    /// Empty when no sample has one.
    start_timestamps: Vec<i64>,
    buckets: Vec<RollupBucket>,
}

impl MemorySource {
    pub fn new() -> Self {
        Self::default()
    }

    /// Splits every selection into this many cursors (at least one), each with a contiguous part of the series.
    pub fn with_partitions(mut self, partitions: usize) -> Self {
        self.partitions = partitions;
        self
    }

    /// Appends a float sample.
    pub fn push(&mut self, labels: &Labels, time_ms: i64, value: f64) {
        self.push_sample(labels, time_ms, 0, SampleValue::Float(value));
    }

    /// Adds a sample whose counter started at `start_ms` (0: unknown). A later sample of the same time replaces it.
    pub fn push_sample(&mut self, labels: &Labels, time_ms: i64, start_ms: i64, value: SampleValue) {
        if !self.series.contains_key(labels) {
            self.series.insert(labels.clone(), MemorySeries::default());
        }
        if let Some(series) = self.series.get_mut(labels) {
            series.insert(time_ms, start_ms, value);
        }
    }

    /// Appends a bucket of downsampled samples.
    pub fn push_bucket(&mut self, labels: &Labels, bucket: RollupBucket) {
        self.series.entry(labels.clone()).or_default().buckets.push(bucket);
    }

    /// Removes everything.
    pub fn clear(&mut self) {
        self.series.clear();
    }

    /// The label sets of all series, sorted.
    pub fn labels(&self) -> impl Iterator<Item = &Labels> {
        self.series.keys()
    }
}

impl MemorySeries {
    fn insert(&mut self, time_ms: i64, start_ms: i64, value: SampleValue) {
        let position = self.timestamps.partition_point(|timestamp| *timestamp < time_ms);
        let (float, histogram) = match value {
            SampleValue::Float(float) => (float, None),
            SampleValue::Histogram(histogram) => (histogram.sum, Some(histogram)),
        };
        if histogram.is_some() && self.histograms.is_empty() {
            self.histograms.resize(self.timestamps.len(), None);
        }
        if start_ms != 0 && self.start_timestamps.is_empty() {
            self.start_timestamps.resize(self.timestamps.len(), 0);
        }
        let has_histograms = histogram.is_some() || !self.histograms.is_empty();
        let has_starts = start_ms != 0 || !self.start_timestamps.is_empty();
        if self.timestamps.get(position) == Some(&time_ms) {
            self.values[position] = float;
            if has_histograms {
                self.histograms[position] = histogram;
            }
            if has_starts {
                self.start_timestamps[position] = start_ms;
            }
            return;
        }
        self.timestamps.insert(position, time_ms);
        self.values.insert(position, float);
        if has_histograms {
            self.histograms.insert(position, histogram);
        }
        if has_starts {
            self.start_timestamps.insert(position, start_ms);
        }
    }
}

impl Source for MemorySource {
    fn select<'a>(&'a self, request: &SelectRequest) -> Result<Vec<Box<dyn SeriesCursor + Send + 'a>>, SourceError> {
        let matches = |labels: &Labels| request.matchers.iter().all(|matcher| matcher.matches(labels.get(&matcher.name)));
        let selected: Vec<_> = self.series.iter().filter(|(labels, _)| matches(labels)).collect();
        let part = selected.len().div_ceil(self.partitions.max(1)).max(1);
        let cursor = |part: &[(&'a Labels, &'a MemorySeries)]| -> Box<dyn SeriesCursor + Send + 'a> {
            let (labels, start_ms, end_ms) = (request.hints.labels.clone(), request.start_ms, request.end_ms);
            let needs = if request.hints.is_one_window { request.hints.needs } else { Needs::All };
            Box::new(MemoryCursor {
                series: part.to_vec(),
                labels,
                needs,
                only_newest: request.hints.only_newest,
                next: 0,
                start_ms,
                end_ms,
            })
        };
        Ok(selected.chunks(part).map(cursor).collect())
    }
}

struct MemoryCursor<'a> {
    series: Vec<(&'a Labels, &'a MemorySeries)>,
    /// Other labels are omitted, which reveals if the engine uses more than it requests.
    labels: Option<Arc<[Arc<str>]>>,
    /// Likewise for samples.
    needs: Needs,
    only_newest: bool,
    next: usize,
    start_ms: i64,
    end_ms: i64,
}

impl SeriesCursor for MemoryCursor<'_> {
    fn next(&mut self, buffer: &mut SeriesBuffer) -> Result<bool, SourceError> {
        let Some((labels, series)) = self.series.get(self.next).copied() else { return Ok(false) };
        self.next += 1;
        let from = series.timestamps.partition_point(|timestamp| *timestamp < self.start_ms);
        let to = series.timestamps.partition_point(|timestamp| *timestamp <= self.end_ms).max(from);
        let from = if self.only_newest { from.max(to.saturating_sub(1)) } else { from };
        buffer.clear();
        buffer.labels = match &self.labels {
            Some(names) => labels.filter(|name| names.iter().any(|wanted| &**wanted == name)),
            None => labels.clone(),
        };
        buffer.timestamps.extend_from_slice(&series.timestamps[from..to]);
        buffer.values.extend_from_slice(&series.values[from..to]);
        if !series.histograms.is_empty() {
            let histograms = series.histograms[from..to].iter().enumerate();
            buffer.histograms.extend(histograms.filter_map(|(position, histogram)| Some((position as u32, histogram.clone()?))));
        }
        if !series.start_timestamps.is_empty() {
            buffer.start_timestamps.extend_from_slice(&series.start_timestamps[from..to]);
        }
        let buckets = series.buckets.iter().filter(|bucket| bucket.last_ms >= self.start_ms && bucket.first_ms <= self.end_ms);
        buffer.buckets.extend(buckets.copied());
        if series.histograms.is_empty() && series.start_timestamps.is_empty() && series.buckets.is_empty() {
            buffer.omitted = self.needs.omit_samples(&mut buffer.timestamps, &mut buffer.values);
        }
        Ok(true)
    }

    fn series_left(&self) -> Option<usize> {
        Some(self.series.len() - self.next)
    }

    fn split_off<'a>(&mut self, count: usize) -> Option<Box<dyn SeriesCursor + Send + 'a>>
    where
        Self: 'a,
    {
        let series = self.series.split_off(self.next + count);
        Some(Box::new(MemoryCursor { series, labels: self.labels.clone(), next: 0, ..*self }))
    }
}
