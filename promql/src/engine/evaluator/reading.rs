//! Reading one part of a selection, series by series.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::super::column::Column;
use super::super::error::QueryError;
use super::super::frame::Frame;
use super::super::functions::downsampled::BucketWindows;
use super::super::functions::window::SplitSeries;
use super::super::functions::windows::Windows;
use super::super::grid::Grid;
use super::super::histogram_stats::drop_buckets;
use super::super::notes::Notes;
use super::super::wire::Malformed;
use super::sink::{PartOptions, Push, Pushdown};
use super::{Charge, Evaluator};
use crate::source::{Part, PartAnswer, PartFrame, SeriesBuffer, SeriesCursor};

/// However many threads share the memory, each may read a series of a million samples.
const SERIES_BYTES_MIN: usize = 16 << 20;

/// What is reused from series to series of one selection, by one thread.
#[derive(Default)]
pub struct Scratch {
    pub buffer: SeriesBuffer,
    pub split: SplitSeries,
    pub windows: (Windows, BucketWindows),
    pub column: Column,
}

/// What is done with every series.
pub enum Each<'e, S> {
    /// One callback processes the whole series.
    Series(&'e (dyn Fn(&mut S, &mut Scratch, &mut Notes) -> Result<(), QueryError> + Sync)),
    /// `make` computes a column, for several series in parallel. `take` consumes the non-empty columns in source order.
    Column { make: &'e (dyn Fn(&mut Scratch, &mut Notes) -> Result<(), QueryError> + Sync), take: Push<'e, S> },
}

/// What every part of a selection is read with.
pub(super) struct Reading<'r, S> {
    pub grid: &'r Grid,
    pub parts: PartOptions<'r, S>,
    pub each: &'r Each<'r, S>,
    pub without_buckets: bool,
    /// How many threads read. They share the memory that is used before it can be charged.
    pub threads: usize,
    /// The first error of any part; the other parts then stop.
    pub failure: OnceLock<QueryError>,
    /// The size of the largest series, in samples.
    pub largest: AtomicUsize,
}

/// Passes a column to `take`, and frees its histograms: `take` may have copied one for every step, and nothing is charged for a column that
/// waits to be reused.
pub(super) fn consume<S>(take: Push<S>, state: &mut S, column: &mut Column, notes: &mut Notes) -> Result<(), QueryError> {
    let taken = take(state, column, notes);
    column.histograms.clear();
    taken
}

impl Evaluator<'_> {
    /// Reads one part to its end.
    pub(super) fn read<S>(
        &self,
        part: Part,
        how: &Reading<S>,
        state: S,
        scratch: &mut Scratch,
        notes: &mut Notes,
    ) -> Result<S, QueryError> {
        match (part, how.parts.offer) {
            (Part::Series(cursor), _) => self.read_series(cursor, state, how, scratch, notes),
            (Part::Evaluated(answer), Some(offer)) => self.read_answer(answer, offer, state, how, notes),
            (Part::Evaluated(answer), None) => self.read_series(answer.into_series()?, state, how, scratch, notes),
        }
    }

    fn read_answer<'p, S>(
        &self,
        mut answer: Box<dyn PartAnswer<'p> + Send + 'p>,
        offer: &Pushdown<S>,
        mut state: S,
        how: &Reading<S>,
        notes: &mut Notes,
    ) -> Result<S, QueryError> {
        let mut is_first = true;
        loop {
            self.budget.check()?;
            let bytes = match answer.next()? {
                PartFrame::Bytes(bytes) => bytes,
                PartFrame::NotUnderstood if is_first => {
                    return self.read_series(answer.into_series()?, state, how, &mut Scratch::default(), notes);
                }
                PartFrame::NotUnderstood => return Err(Malformed("no frame after the first").into()),
            };
            is_first = false;
            match Frame::read(&bytes, how.grid.steps, offer.op, self.budget)? {
                Frame::End(seen) => {
                    notes.merge(seen);
                    return Ok(state);
                }
                Frame::Failed(error) => return Err(error),
                frame => (offer.absorb)(&mut state, frame, notes)?,
            }
        }
    }

    fn read_series<'p, S>(
        &self,
        mut cursor: Box<dyn SeriesCursor + Send + 'p>,
        mut state: S,
        how: &Reading<S>,
        scratch: &mut Scratch,
        notes: &mut Notes,
    ) -> Result<S, QueryError> {
        let mut charge = self.budget.charge();
        while self.next_series(&mut cursor, scratch, how, &mut charge)? {
            match how.each {
                Each::Series(each) => each(&mut state, scratch, notes)?,
                Each::Column { make, take } => {
                    make(scratch, notes)?;
                    if !scratch.column.is_empty() {
                        consume(*take, &mut state, &mut scratch.column, notes)?;
                    }
                }
            }
        }
        Ok(state)
    }

    /// Reads the next non-empty series; false at the end.
    pub(super) fn next_series<'p, S>(
        &self,
        cursor: &mut Box<dyn SeriesCursor + Send + 'p>,
        scratch: &mut Scratch,
        how: &Reading<S>,
        charge: &mut Charge,
    ) -> Result<bool, QueryError> {
        scratch.buffer.bytes_max = (how.threads > 1).then(|| (self.options.memory_bytes_max / how.threads).max(SERIES_BYTES_MIN));
        while cursor.next(&mut scratch.buffer)? {
            self.budget.check()?;
            if let Some(error) = how.failure.get() {
                return Err(error.clone());
            }
            if scratch.buffer.is_empty() {
                continue;
            }
            let histograms: usize = scratch.buffer.histograms.iter().map(|(_, histogram)| histogram.size_in_samples()).sum();
            // Omitted samples count too, as in Prometheus. Buckets that were merged count as one.
            let samples = scratch.buffer.buckets.len() + scratch.buffer.timestamps.len() + scratch.buffer.omitted as usize + histograms;
            charge.replace(samples)?;
            if how.largest.load(Ordering::Relaxed) < samples {
                how.largest.fetch_max(samples, Ordering::Relaxed);
            }
            if how.without_buckets {
                drop_buckets(&mut scratch.buffer);
            }
            let histograms = scratch.buffer.histograms.iter().map(|(_, histogram)| histogram);
            self.budget.check_histograms(histograms, how.grid.steps.saturating_mul(how.threads))?;
            return Ok(true);
        }
        Ok(false)
    }
}
