//! Converts columns to the values of a query result.

use super::budget::Budget;
use super::column::{Column, is_absent};
use super::error::QueryError;
use super::grid::Grid;
use crate::value::{Sample, Series};

/// A vector at one step.
pub fn samples(columns: Vec<Column>, time_ms: i64) -> Vec<Sample> {
    let sample = |column: Column| {
        let value = column.value(0)?;
        Some(Sample { labels: column.labels, time_ms, value })
    };
    columns.into_iter().filter_map(sample).collect()
}

/// A matrix, sorted by labels.
pub fn matrix(columns: Vec<Column>, grid: &Grid, budget: &Budget) -> Result<Vec<Series>, QueryError> {
    let mut matrix = series(columns, grid, budget)?;
    budget.sort(&mut matrix, |left, right| Ok(left.labels.cmp(&right.labels)))?;
    Ok(matrix)
}

/// The values of each column with their times, which doubles their memory.
pub fn series(columns: Vec<Column>, grid: &Grid, budget: &Budget) -> Result<Vec<Series>, QueryError> {
    columns.into_iter().map(|column| budget.check_column(&column).map(|()| series_of_column(column, grid))).collect()
}

fn series_of_column(column: Column, grid: &Grid) -> Series {
    let present = column.floats.iter().enumerate().filter(|(_, value)| !is_absent(**value));
    // Counted first: a list that grows by doubling may take twice the memory.
    let mut floats = Vec::with_capacity(present.clone().count());
    floats.extend(present.map(|(step, value)| (grid.time_ms(step), *value)));
    let histograms = column.histograms.into_iter().enumerate();
    let histograms = histograms.filter_map(|(step, histogram)| Some((grid.time_ms(step), histogram?))).collect();
    Series { labels: column.labels, floats, histograms }
}
