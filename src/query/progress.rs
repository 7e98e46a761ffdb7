//! The progress of a query: how many of the selected series it has read. Shards without a local replica are not counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use promql::source::{SeriesBuffer, SeriesCursor, SourceError};

/// Both numbers grow while the query runs: its selectors are opened one after the other.
#[derive(Debug, Default)]
pub struct Progress {
    read: AtomicU64,
    selected: AtomicU64,
    buckets: AtomicU64,
}

impl Progress {
    /// Series read, and series selected so far.
    pub fn series(&self) -> (u64, u64) {
        (self.read.load(Ordering::Relaxed), self.selected.load(Ordering::Relaxed))
    }

    /// The number of aggregates read from downsampled data.
    pub fn buckets(&self) -> u64 {
        self.buckets.load(Ordering::Relaxed)
    }
}

/// A cursor whose series are counted.
pub struct Counted<C> {
    cursor: C,
    progress: Arc<Progress>,
}

impl<C: SeriesCursor> Counted<C> {
    pub fn new(cursor: C, progress: Arc<Progress>) -> Counted<C> {
        progress.selected.fetch_add(cursor.series_left().unwrap_or(0) as u64, Ordering::Relaxed);
        Counted { cursor, progress }
    }
}

impl<C: SeriesCursor> SeriesCursor for Counted<C> {
    fn next(&mut self, buffer: &mut SeriesBuffer) -> Result<bool, SourceError> {
        let is_there = self.cursor.next(buffer)?;
        self.progress.read.fetch_add(u64::from(is_there), Ordering::Relaxed);
        if !buffer.buckets.is_empty() {
            self.progress.buckets.fetch_add(buffer.buckets.len() as u64, Ordering::Relaxed);
        }
        Ok(is_there)
    }

    fn series_left(&self) -> Option<usize> {
        self.cursor.series_left()
    }

    fn split_off<'a>(&mut self, count: usize) -> Option<Box<dyn SeriesCursor + Send + 'a>>
    where
        Self: 'a,
    {
        let cursor = self.cursor.split_off(count)?;
        Some(Box::new(Counted { cursor, progress: Arc::clone(&self.progress) }))
    }
}
