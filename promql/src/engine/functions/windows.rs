//! The windows of a range function over one series, for all steps at once.
//!
//! All series of a target have the same timestamps. So whatever depends only on timestamps (the samples in each window, the extrapolation)
//! is reused from series to series, and recomputed only when the timestamps differ.

use std::ops::Range;

use super::extrapolation::Extrapolation;
use super::window::{Bounds, EvenSearch};

/// Comparing this many timestamps costs as much as comparing those at the edges of one window.
const COMPARED_PER_WINDOW: usize = 16;

/// The times before and after each edge of a window; 0 beyond the ends of the series.
#[inline]
fn at_edges(times: &[i64], window: &Bounds) -> [i64; 4] {
    let at = |position: usize| times.get(position).copied().unwrap_or(0);
    [at(window.from.wrapping_sub(1)), at(window.from), at(window.to.wrapping_sub(1)), at(window.to)]
}

/// The windows for the timestamps of the previous series. Use one instance per function call and grid.
#[derive(Debug, Default)]
pub struct Windows {
    /// The cache key: all timestamps or, if they are too many to compare, those on both sides of each window's edges.
    times: Vec<i64>,
    /// How many times there were; `None` before the first series.
    count: Option<usize>,
    omitted: u64,
    bounds: Vec<Bounds>,
    filled: Range<usize>,
    samples: Vec<u64>,
    read: Vec<u64>,
    reaches: Extrapolations,
    /// Scratch space, with one or more entries per sample or step.
    pub scratch: Vec<f64>,
}

/// One entry in each list for each of [`Windows::filled`]; see [`Extrapolation`]. Windows of less than two samples have no meaningful entry.
#[derive(Debug, Default)]
pub struct Extrapolations {
    sampled: Vec<f64>,
    to_start: Vec<f64>,
    to_end: Vec<f64>,
}

impl Windows {
    /// Finds the windows among `times`. `ranges` gives the exclusive start and inclusive end of each step's window. `omitted` may be
    /// nonzero only if there is a single window.
    pub fn find(&mut self, times: &[i64], omitted: u64, ranges: impl Iterator<Item = (i64, i64)>) {
        if (self.count, self.omitted) == (Some(times.len()), omitted) && self.has_times(times) {
            return;
        }
        (self.count, self.omitted) = (Some(times.len()), omitted);
        self.times.clear();
        self.bounds.clear();
        self.samples.clear();
        self.read.clear();
        self.reaches.sampled.clear();
        let (mut from, mut to) = (EvenSearch::default(), EvenSearch::default());
        self.bounds.extend(ranges.map(move |(after_ms, until_ms)| {
            let to = to.first_after(times, until_ms);
            Bounds { from: from.first_after(times, after_ms).min(to), to }
        }));
        let has_samples = |window: &Bounds| window.len() > 0;
        self.filled =
            self.bounds.iter().position(has_samples).unwrap_or(0)..self.bounds.iter().rposition(has_samples).map_or(0, |last| last + 1);
        match self.compares_all(times) {
            true => self.times.extend_from_slice(times),
            false => self.times.extend(self.bounds.iter().flat_map(|window| at_edges(times, window))),
        }
        self.samples.extend(self.bounds.iter().map(|bounds| bounds.len() as u64 + omitted));
        let mut known = 0;
        self.read.extend(
            self.bounds.iter().map(move |bounds| (bounds.to - std::mem::replace(&mut known, bounds.to).max(bounds.from)) as u64 + omitted),
        );
    }

    fn compares_all(&self, times: &[i64]) -> bool {
        times.len() <= COMPARED_PER_WINDOW * self.bounds.len()
    }

    /// Whether `times` give the cached windows, with the same first and last timestamps. Their number must be unchanged.
    fn has_times(&self, times: &[i64]) -> bool {
        match self.compares_all(times) {
            true => self.times == times,
            false => self.bounds.iter().zip(self.times.as_chunks().0).all(|(window, known)| at_edges(times, window) == *known),
        }
    }

    /// The samples of each step's window.
    pub fn bounds(&self) -> &[Bounds] {
        &self.bounds
    }

    /// The steps from the first to the last window that has samples.
    pub fn filled(&self) -> Range<usize> {
        self.filled.clone()
    }

    /// How many samples each window holds.
    pub fn samples(&self) -> &[u64] {
        &self.samples
    }

    /// How many of each window's samples are in no window before it.
    pub fn read(&self) -> &[u64] {
        &self.read
    }

    /// Computes the extrapolation, unless it is cached. Arguments as for [`Windows::find`].
    pub fn find_reaches(&mut self, times: &[i64], ranges: impl Iterator<Item = (i64, i64)>) {
        if !self.reaches.sampled.is_empty() {
            return;
        }
        self.reaches.to_start.clear();
        self.reaches.to_end.clear();
        for (window, range) in self.bounds[..self.filled.end].iter().zip(ranges).skip(self.filled.start) {
            let reach = match window.len() {
                0 | 1 => Extrapolation { sampled: 0.0, to_start: 0.0, to_end: 0.0 },
                samples => Extrapolation::new((times[window.from], times[window.to - 1]), samples + self.omitted as usize, range),
            };
            self.reaches.sampled.push(reach.sampled);
            self.reaches.to_start.push(reach.to_start);
            self.reaches.to_end.push(reach.to_end);
        }
    }

    /// Extrapolates `increases`, one per filled window, to the whole range and divides them. `firsts` has each window's first value, which limits
    /// a counter's extrapolation; `None` for gauges.
    #[inline(always)]
    pub fn extrapolate(&self, increases: &mut [f64], firsts: Option<&[f64]>, divisor: f64) {
        let Extrapolations { sampled, to_start, to_end } = &self.reaches;
        let reaches = sampled.iter().zip(to_start).zip(to_end);
        let reaches =
            reaches.map(|((sampled, to_start), to_end)| Extrapolation { sampled: *sampled, to_start: *to_start, to_end: *to_end });
        match firsts {
            Some(firsts) => {
                for ((increase, first), reach) in increases.iter_mut().zip(firsts).zip(reaches) {
                    *increase *= reach.not_below_zero(*increase, *first).factor() / divisor;
                }
            }
            None => increases.iter_mut().zip(reaches).for_each(|(increase, reach)| *increase *= reach.factor() / divisor),
        }
    }
}
