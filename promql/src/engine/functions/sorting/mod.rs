//! `sort`, `sort_desc`, `sort_by_label` and `sort_by_label_desc`, of instant vectors (one step).

mod natural_order;

use std::collections::HashSet;

use super::super::budget::Budget;
use super::super::column::Column;
use super::super::error::QueryError;
use super::super::plan::Text;
use crate::function_signatures::Function;
use natural_order::natural_order;

/// Sorts the series of a vector by their only value; histograms are dropped, NaN comes last.
pub fn sort_by_value(function: Function, columns: &mut Vec<Column>, budget: &Budget) -> Result<(), QueryError> {
    columns.retain(|column| !column.has_histograms());
    let descending = function == Function::SortDesc;
    budget.sort(columns, |left, right| {
        let (left, right) = (left.floats[0], right.floats[0]);
        Ok(match left.partial_cmp(&right) {
            Some(ordering) if descending => ordering.reverse(),
            Some(ordering) => ordering,
            None => left.is_nan().cmp(&right.is_nan()),
        })
    })
}

/// Sorts the series of a vector by the values of `labels`, in natural order; ties are broken by all labels.
pub fn sort_by_label(function: Function, columns: &mut [Column], labels: &[&Text], budget: &Budget) -> Result<(), QueryError> {
    let descending = function == Function::SortByLabelDesc;
    // Names that cannot affect the order are skipped: repeated ones, and those that no series has.
    let mut present: HashSet<&str> = columns.iter().flat_map(|column| &column.labels).map(|label| &*label.name).collect();
    let labels: Vec<&Text> = labels.iter().copied().filter(|name| present.remove(&*name.value)).collect();
    budget.sort(columns, |left, right| {
        let (left, right) = if descending { (&right.labels, &left.labels) } else { (&left.labels, &right.labels) };
        for name in &labels {
            let (left, right) = (left.get(&name.value), right.get(&name.value));
            budget.check_work(1 + left.len() + right.len())?;
            let ordering = natural_order(left, right);
            if ordering.is_ne() {
                return Ok(ordering);
            }
        }
        Ok(left.cmp(right))
    })
}
