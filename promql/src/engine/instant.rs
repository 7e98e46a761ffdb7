//! Instant selection: the value of a series at a time is its last sample at or before it.

use std::sync::Arc;

use model::histogram::CounterResetHint;
use model::rollup::DownsampledRange;
use model::sample::{SampleValue, is_stale};

use super::budget::Ticker;
use super::column::Column;
use super::error::QueryError;
use super::functions::window::{Bounds, EvenSearch, SplitSeries, Subject};
use super::functions::{Monotonicity, interpolate, interpolate_histograms, monotonicity_of};
use super::grid::Grid;
use super::notes::Notes;
use super::plan::Selector;
use crate::source::SeriesBuffer;

/// For each step the position of the selected sample: the last one at or before the selector's time, not older than the lookback and not a
/// staleness marker.
pub fn for_each_holding(
    selector: &Selector,
    buffer: &SeriesBuffer,
    grid: &Grid,
    lookback_ms: i64,
    mut found: impl FnMut(usize, usize, Option<&Arc<model::histogram::FloatHistogram>>),
) {
    let times = &buffer.timestamps;
    let mut search = EvenSearch::default();
    let mut histograms = buffer.histograms.iter().peekable();
    for step in 0..grid.steps {
        let reference_ms = selector.reference_ms(grid.time_ms(step));
        let Some(position) = search.first_after(times, reference_ms).checked_sub(1) else { continue };
        while histograms.next_if(|(at, _)| (*at as usize) < position).is_some() {}
        let histogram = histograms.peek().filter(|(at, _)| *at as usize == position);
        // A downsampled histogram stays valid until the next one is due.
        let downsampled = histogram.and_then(|_| DownsampledRange::at(&buffer.downsampled, times[position]));
        if times[position] <= reference_ms - lookback_ms - downsampled.map_or(0, |downsampled| downsampled.distance_ms) {
            continue;
        }
        match histogram {
            Some((_, histogram)) if !is_stale(histogram.sum) => found(step, position, Some(histogram)),
            None if !is_stale(buffer.values[position]) => found(step, position, None),
            _ => {}
        }
    }
}

/// The values of a selector at all steps. `column` must be empty.
pub fn values_at_steps(selector: &Selector, buffer: &SeriesBuffer, grid: &Grid, lookback_ms: i64, column: &mut Column, notes: &mut Notes) {
    if buffer.histograms.is_empty() {
        floats_at_steps(selector, buffer, *grid, lookback_ms, &mut column.floats);
        notes.count_present(&column.floats);
    } else {
        for_each_holding(selector, buffer, grid, lookback_ms, |step, position, histogram| {
            let value = histogram.cloned().map_or(SampleValue::Float(buffer.values[position]), SampleValue::Histogram);
            column.set(step, Some(value));
            notes.count(step, histogram.map_or(1, |histogram| histogram.size_in_samples()));
        });
    }
    for_each_holding_bucket(selector, buffer, grid, lookback_ms, |step, _, value| {
        column.set(step, Some(SampleValue::Float(value)));
        notes.count(step, 1);
    });
}

/// A staleness marker needs no check: it is what marks a step as absent.
fn floats_at_steps(selector: &Selector, buffer: &SeriesBuffer, grid: Grid, lookback_ms: i64, floats: &mut [f64]) {
    let mut search = EvenSearch::default();
    for (step, float) in floats.iter_mut().enumerate() {
        let reference_ms = selector.reference_ms(grid.time_ms(step));
        let position = search.first_after(&buffer.timestamps, reference_ms).checked_sub(1);
        if let Some(position) = position.filter(|position| buffer.timestamps[*position] > reference_ms - lookback_ms) {
            *float = buffer.values[position];
        }
    }
}

/// For each step without a selected sample, the value from the last bucket that has begun: (step, timestamp, value). A bucket's first
/// sample applies until its last one, which then applies for the usual lookback.
pub fn for_each_holding_bucket(
    selector: &Selector,
    buffer: &SeriesBuffer,
    grid: &Grid,
    lookback_ms: i64,
    mut found: impl FnMut(usize, i64, f64),
) {
    let buckets = &buffer.buckets;
    let Some(&end_ms) = buckets.last_ms.last() else { return };
    let (mut begun, mut search) = (EvenSearch::default(), EvenSearch::default());
    for step in 0..grid.steps {
        let reference_ms = selector.reference_ms(grid.time_ms(step));
        if reference_ms - lookback_ms >= end_ms {
            break;
        }
        let Some(at) = begun.first_after(&buckets.first_ms, reference_ms).checked_sub(1) else { continue };
        let (time_ms, value) = match buckets.last_ms[at] {
            last_ms if reference_ms < last_ms => (buckets.first_ms[at], buckets.first[at]),
            last_ms if reference_ms - lookback_ms < last_ms => (last_ms, buckets.last[at]),
            _ => continue,
        };
        let samples = search.first_after(&buffer.timestamps, reference_ms);
        if samples == 0 || buffer.timestamps[samples - 1] < time_ms {
            found(step, time_ms, value);
        }
    }
}

/// The values of a `smoothed` selector: on the line between the samples before and after each step, when both are within
/// the lookback; without one after it, the sample before.
pub fn smoothed_values(
    selector: &Selector,
    series: &SplitSeries,
    (grid, lookback_ms): (&Grid, i64),
    column: &mut Column,
    subject: Subject,
    mut ticker: Ticker,
    notes: &mut Notes,
) -> Result<(), QueryError> {
    let (mut float_bounds, mut histogram_bounds) = (Bounds::default(), Bounds::default());
    for step in 0..grid.steps {
        let time = selector.reference_ms(grid.time_ms(step));
        float_bounds.advance(&series.floats.times, time - lookback_ms, time + lookback_ms);
        histogram_bounds.advance(&series.histograms.times, time - lookback_ms, time + lookback_ms);
        let (floats, histograms) = (series.floats_view(float_bounds), series.histograms_view(histogram_bounds));
        if !floats.is_empty() && !histograms.is_empty() {
            subject.mixed_floats_histograms(notes);
            continue;
        }
        if let Some(neighbours) = Neighbours::find(floats.times, time) {
            let sample = |position: usize| (floats.times[position], floats.values[position]);
            let value = match neighbours {
                Neighbours::At(position) | Neighbours::AfterLast(position) => floats.values[position],
                Neighbours::Between(before) => interpolate(sample(before), sample(before + 1), time, Monotonicity::Gauge),
            };
            column.set(step, Some(SampleValue::Float(value)));
        }
        if let Some(neighbours) = Neighbours::find(histograms.times, time) {
            let value = match neighbours {
                Neighbours::At(position) => Some(histograms.values[position].as_ref().clone()),
                Neighbours::AfterLast(position) => {
                    // The hint describes the stored sample, not its repetition at this step.
                    let mut histogram = histograms.values[position].as_ref().clone();
                    histogram.counter_reset_hint = CounterResetHint::Unknown;
                    Some(histogram)
                }
                Neighbours::Between(before) => {
                    let (first, second) = (&histograms.values[before], &histograms.values[before + 1]);
                    if first.uses_custom_buckets() != second.uses_custom_buckets() {
                        subject.mixed_schemas(notes);
                        continue;
                    }
                    let (first_time, second_time) = (histograms.times[before], histograms.times[before + 1]);
                    let monotonicity = monotonicity_of(first, second);
                    interpolate_histograms((first_time, first), (second_time, second), time, monotonicity, subject, notes)
                }
            };
            ticker.tick(value.as_ref().map_or(0, |histogram| histogram.size_in_samples()))?;
            column.set(step, value.map(|histogram| SampleValue::Histogram(Arc::new(histogram))));
        }
    }
    Ok(())
}

/// Where a time lies among samples.
enum Neighbours {
    /// At the time of a sample.
    At(usize),
    /// Between this sample and the next.
    Between(usize),
    /// After this sample, the last one.
    AfterLast(usize),
}

impl Neighbours {
    /// None: all samples are later, or there are none.
    fn find(times: &[i64], time: i64) -> Option<Neighbours> {
        let next = times.partition_point(|sample| *sample < time);
        if times.get(next) == Some(&time) {
            return Some(Neighbours::At(next));
        }
        let before = next.checked_sub(1)?;
        Some(if next < times.len() { Neighbours::Between(before) } else { Neighbours::AfterLast(before) })
    }
}
