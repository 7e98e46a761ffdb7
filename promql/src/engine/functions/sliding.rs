//! Functions of floats over all windows of a series at once.
//!
//! Where a window's value can be derived bit-exactly from the previous window's (counts, extremes, order), each sample is visited only when
//! it enters and leaves. Sums cannot: Prometheus adds a window's samples in order with compensation, and subtracting samples would give
//! different bits. So sums and variances visit every sample of every window, but process several windows in parallel lanes, which keeps the
//! CPU's adders busy.

use model::simd;

use super::super::budget::Ticker;
use super::super::column::Column;
use super::super::error::QueryError;
use super::changes::Event;
use super::order_statistics::{SortedWindow, select_quantile};
use super::over_time::{self, Extreme};
use super::window::Bounds;

/// How many windows are worked on side by side.
const LANES: usize = 8;

/// A sum and its compensation in each lane.
#[derive(Clone, Copy)]
struct Sums {
    sum: [f64; LANES],
    compensation: [f64; LANES],
}

impl Sums {
    fn new(sum: [f64; LANES]) -> Sums {
        Sums { sum, compensation: [0.0; LANES] }
    }

    /// Like `kahan::add`, except for sums that overflow: they never become finite again, and are recomputed.
    #[inline(always)]
    fn add(&mut self, increments: [f64; LANES]) {
        for ((sum, compensation), increment) in self.sum.iter_mut().zip(&mut self.compensation).zip(increments) {
            let total = *sum + increment;
            let (large, small) = if sum.abs() >= increment.abs() { (*sum, increment) } else { (increment, *sum) };
            *compensation += (large - total) + small;
            *sum = total;
        }
    }

    fn lane(&self, lane: usize) -> (f64, f64) {
        (self.sum[lane], self.compensation[lane])
    }
}

/// Windows next to each other, all with samples, and how many samples the shortest has.
struct Block<'b> {
    windows: &'b [Bounds; LANES],
    shortest: usize,
}

impl Block<'_> {
    #[inline(always)]
    fn samples(&self, values: &[f64], at: usize) -> [f64; LANES] {
        std::array::from_fn(|lane| values[self.windows[lane].from + at])
    }
}

/// Calls `block` for as many windows side by side as possible, `one` for the others.
fn in_blocks(
    windows: &[Bounds],
    ticker: &mut Ticker,
    mut block: impl FnMut(usize, &Block),
    mut one: impl FnMut(usize, Bounds),
) -> Result<(), QueryError> {
    let (blocks, rest) = windows.as_chunks::<LANES>();
    for (number, windows) in blocks.iter().enumerate() {
        ticker.tick(windows.iter().map(Bounds::len).sum())?;
        let shortest = windows.iter().map(Bounds::len).min().unwrap_or(0);
        if shortest > 0 {
            block(number * LANES, &Block { windows, shortest });
        } else {
            windows.iter().enumerate().for_each(|(lane, window)| one(number * LANES + lane, *window));
        }
    }
    for (position, window) in rest.iter().enumerate() {
        ticker.tick(window.len())?;
        one(blocks.len() * LANES + position, *window);
    }
    Ok(())
}

/// `sum_over_time`
pub fn sums(values: &[f64], windows: &[Bounds], column: &mut Column, ticker: &mut Ticker) -> Result<(), QueryError> {
    let floats = std::cell::Cell::from_mut(column.floats.as_mut_slice()).as_slice_of_cells();
    let one = |step: usize, window: Bounds| {
        if window.len() > 0 {
            floats[step].set(over_time::sum(&values[window.from..window.to]));
        }
    };
    let block = |first: usize, block: &Block| {
        let mut sums = Sums::new([0.0; LANES]);
        (0..block.shortest).for_each(|at| sums.add(block.samples(values, at)));
        for (lane, window) in block.windows.iter().enumerate() {
            let sum = over_time::sum_from(sums.lane(lane), &values[window.from + block.shortest..window.to]);
            if sum.is_finite() { floats[first + lane].set(sum) } else { one(first + lane, *window) }
        }
    };
    in_blocks(windows, ticker, block, one)
}

/// `avg_over_time`
pub fn averages(values: &[f64], windows: &[Bounds], column: &mut Column, ticker: &mut Ticker) -> Result<(), QueryError> {
    let floats = std::cell::Cell::from_mut(column.floats.as_mut_slice()).as_slice_of_cells();
    let one = |step: usize, window: Bounds| {
        if window.len() > 0 {
            floats[step].set(over_time::average(&values[window.from..window.to]));
        }
    };
    let block = |first: usize, block: &Block| {
        let mut sums = Sums::new(block.samples(values, 0));
        (1..block.shortest).for_each(|at| sums.add(block.samples(values, at)));
        for (lane, window) in block.windows.iter().enumerate() {
            let (sum, compensation) = sums.lane(lane);
            let begun = over_time::Mean::from_parts((sum, compensation, block.shortest as f64, false));
            let mean = over_time::average_from(begun, &values[window.from + block.shortest..window.to]);
            // A sum that overflowed would have become a running mean.
            if sum.is_finite() { floats[first + lane].set(mean) } else { one(first + lane, *window) }
        }
    };
    in_blocks(windows, ticker, block, one)
}

/// `stdvar_over_time`, with `finish` applied to each value.
pub fn variances(
    values: &[f64],
    windows: &[Bounds],
    column: &mut Column,
    ticker: &mut Ticker,
    finish: impl Fn(f64) -> f64,
) -> Result<(), QueryError> {
    let floats = std::cell::Cell::from_mut(column.floats.as_mut_slice()).as_slice_of_cells();
    let one = |step: usize, window: Bounds| {
        if window.len() > 0 {
            floats[step].set(finish(over_time::variance(&values[window.from..window.to])));
        }
    };
    let block = |first: usize, block: &Block| {
        let (mut means, mut squares) = (Sums::new([0.0; LANES]), Sums::new([0.0; LANES]));
        for at in 0..block.shortest {
            let (samples, count) = (block.samples(values, at), (at + 1) as f64);
            let deltas: [f64; LANES] = std::array::from_fn(|lane| samples[lane] - (means.sum[lane] + means.compensation[lane]));
            means.add(deltas.map(|delta| delta / count));
            squares.add(std::array::from_fn(|lane| deltas[lane] * (samples[lane] - (means.sum[lane] + means.compensation[lane]))));
        }
        for (lane, window) in block.windows.iter().enumerate() {
            let begun = (block.shortest as f64, means.lane(lane), squares.lane(lane));
            let variance = over_time::variance_from(begun, &values[window.from + block.shortest..window.to]);
            if variance.is_finite() { floats[first + lane].set(finish(variance)) } else { one(first + lane, *window) }
        }
    };
    in_blocks(windows, ticker, block, one)
}

/// `changes` and `resets`: events are counted once from the beginning of the series.
pub fn events(values: &[f64], windows: &[Bounds], event: Event, column: &mut Column) {
    let mut before = Vec::with_capacity(values.len());
    let mut count = 0u32;
    for (position, value) in values.iter().enumerate() {
        count += u32::from(position > 0 && event.happened(values[position - 1], *value));
        before.push(count);
    }
    for (step, window) in windows.iter().enumerate().filter(|(_, window)| window.len() > 0) {
        column.floats[step] = f64::from(before[window.to - 1] - before[window.from]);
    }
}

/// `quantile_over_time`; `quantiles` has one for each step.
pub fn quantiles(
    values: &[f64],
    windows: &[Bounds],
    quantiles: &[f64],
    column: &mut Column,
    ticker: &mut Ticker,
) -> Result<(), QueryError> {
    let (mut sorted, mut keys) = (SortedWindow::default(), Vec::new());
    let is_each_alone = overlap_little(windows, values.len());
    for (step, window) in windows.iter().enumerate().filter(|(_, window)| window.len() > 0) {
        ticker.tick(window.len())?;
        column.floats[step] = if is_each_alone {
            select_quantile(quantiles[step], &values[window.from..window.to], &mut keys)
        } else {
            sorted.advance(values, *window);
            sorted.quantile(quantiles[step])
        };
    }
    Ok(())
}

/// `max_over_time`
pub fn maxima(values: &[f64], windows: &[Bounds], scratch: &mut Vec<f64>, column: &mut Column) {
    first_extremes(values, windows, Extreme::Max, scratch, column, |one, other| if one > other { one } else { other });
}

/// `min_over_time`
pub fn minima(values: &[f64], windows: &[Bounds], scratch: &mut Vec<f64>, column: &mut Column) {
    first_extremes(values, windows, Extreme::Min, scratch, column, |one, other| if one < other { one } else { other });
}

/// The first of the greatest or least values in each window. Among numbers any of equal ones will do, as long as they have the
/// same bits.
fn first_extremes(
    values: &[f64],
    windows: &[Bounds],
    extreme: Extreme,
    scratch: &mut Vec<f64>,
    column: &mut Column,
    better: impl Fn(f64, f64) -> f64,
) {
    let is_plain = !simd::any(values, |value| value.is_nan() | (value.to_bits() == (-0.0_f64).to_bits()));
    if is_plain && overlap_little(windows, values.len()) {
        for (window, value) in windows.iter().zip(&mut column.floats).filter(|(window, _)| window.len() > 0) {
            *value = best_of(&values[window.from..window.to], &better);
        }
    } else if is_plain {
        extremes_by_doubling(values, windows, scratch, column, better);
    } else {
        extremes_by_queue(values, windows, extreme, Ties::First, |step, position| column.floats[step] = values[position]);
    }
}

/// Whether the windows hold each sample twice at most, on average. Then there is little that one window could take over from another.
fn overlap_little(windows: &[Bounds], samples: usize) -> bool {
    windows.iter().map(Bounds::len).sum::<usize>() <= 2 * samples
}

/// The best of at least one value, in several lanes side by side.
fn best_of(values: &[f64], better: impl Fn(f64, f64) -> f64) -> f64 {
    let (blocks, rest) = values.as_chunks::<LANES>();
    let lanes = blocks.iter().fold([values[0]; LANES], |best, block| std::array::from_fn(|lane| better(best[lane], block[lane])));
    lanes.iter().chain(rest).fold(values[0], |best, value| better(best, *value))
}

/// The time of the last of the greatest or least values in each window.
pub fn last_extremes(values: &[f64], windows: &[Bounds], extreme: Extreme, time_of: impl Fn(usize) -> f64, column: &mut Column) {
    extremes_by_queue(values, windows, extreme, Ties::Last, |step, position| column.floats[step] = time_of(position));
}

/// The best value in each window, by a sparse table: for every position it finds the best of the next 2, 4, 8 … samples, and covers a
/// window with two spans of the largest power of two that fits. No branch depends on a value.
fn extremes_by_doubling(values: &[f64], windows: &[Bounds], scratch: &mut Vec<f64>, column: &mut Column, better: impl Fn(f64, f64) -> f64) {
    let lengths = || windows.iter().map(Bounds::len).filter(|length| *length > 0);
    let (shortest, longest) = (lengths().min().unwrap_or(0), lengths().max().unwrap_or(0));
    scratch.clear();
    scratch.extend_from_slice(values);
    scratch.resize(2 * values.len(), 0.0);
    let (mut best, mut next) = scratch.split_at_mut(values.len());
    let mut span = 1;
    while span <= longest {
        if shortest < 2 * span {
            for (window, value) in windows.iter().zip(&mut column.floats) {
                if window.len() >= span && window.len() < 2 * span {
                    *value = better(best[window.from], best[window.to - span]);
                }
            }
        }
        // Positions after the last whole span are never read.
        for ((next, one), other) in next.iter_mut().zip(&best[..]).zip(&best[span..]) {
            *next = better(*one, *other);
        }
        std::mem::swap(&mut best, &mut next);
        span *= 2;
    }
}

/// Which of equal extremes counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ties {
    First,
    Last,
}

/// The position of the extreme in each window in O(samples + steps): a queue holds the positions that may still become
/// the extreme of a later window, best first. NaN only counts when there is nothing else: then the last one does.
fn extremes_by_queue(values: &[f64], windows: &[Bounds], extreme: Extreme, ties: Ties, mut found: impl FnMut(usize, usize)) {
    let mut queue = std::collections::VecDeque::<usize>::new();
    let mut entered = 0;
    for (step, window) in windows.iter().enumerate() {
        for position in entered.max(window.from)..window.to {
            let value = values[position];
            if value.is_nan() {
                continue;
            }
            let yields = |last: f64| extreme.is_beyond(value, last) || (ties == Ties::Last && value == last);
            while queue.back().is_some_and(|last| yields(values[*last])) {
                queue.pop_back();
            }
            queue.push_back(position);
        }
        entered = window.to;
        while queue.front().is_some_and(|first| *first < window.from) {
            queue.pop_front();
        }
        if window.len() > 0 {
            found(step, queue.front().copied().unwrap_or(window.to - 1));
        }
    }
}
