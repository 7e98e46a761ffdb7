//! `sort`, `sort_desc`, `sort_by_label` and `sort_by_label_desc`, of instant vectors (one step).

mod natural_order;

use std::cmp::Ordering;
use std::collections::HashSet;
use std::time::Duration;

use super::super::budget::Budget;
use super::super::column::Column;
use super::super::error::QueryError;
use super::super::plan::Text;
use crate::function_signatures::Function;
use natural_order::natural_order;

/// Sorts the series of a vector by their only value; histograms are dropped, NaN comes last.
pub fn sort_by_value(function: Function, columns: &mut Vec<Column>) {
    columns.retain(|column| !column.has_histograms());
    let descending = function == Function::SortDesc;
    columns.sort_by(|left, right| {
        let (left, right) = (left.floats[0], right.floats[0]);
        match left.partial_cmp(&right) {
            Some(ordering) if descending => ordering.reverse(),
            Some(ordering) => ordering,
            None => left.is_nan().cmp(&right.is_nan()),
        }
    });
}

/// Sorts the series of a vector by the values of `labels`, in natural order; ties are broken by all labels.
pub fn sort_by_label(function: Function, columns: &mut [Column], labels: &[&Text], budget: &Budget) -> Result<(), QueryError> {
    let descending = function == Function::SortByLabelDesc;
    // Sorting cannot be canceled, so names that cannot affect the order are skipped: repeated ones, and those that no series has.
    let mut present: HashSet<&str> = columns.iter().flat_map(|column| &column.labels).map(|label| &*label.name).collect();
    let labels: Vec<&Text> = labels.iter().copied().filter(|name| present.remove(&*name.value)).collect();
    // The natural order takes up to ten nanoseconds a byte, the order of all labels a tenth of one.
    let nanoseconds = |name: &str, bytes: usize| if present.contains(name) { bytes / 10 } else { bytes * 10 };
    let texts: usize = columns.iter().flat_map(|column| &column.labels).map(|label| nanoseconds(&label.name, label.value.len())).sum();
    let one_pass = Duration::from_nanos((texts + 10 * labels.len() * columns.len()) as u64);
    budget.check_time_for(one_pass * columns.len().max(1).ilog2())?;
    columns.sort_by(|left, right| {
        let by_label = |name: &&Text| natural_order(left.labels.get(&name.value), right.labels.get(&name.value));
        let ordering = labels.iter().map(by_label).find(|ordering| ordering.is_ne()).unwrap_or(Ordering::Equal);
        let ordering = ordering.then_with(|| left.labels.cmp(&right.labels));
        if descending { ordering.reverse() } else { ordering }
    });
    Ok(())
}
