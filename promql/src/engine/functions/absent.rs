//! `absent` and `absent_over_time`: a series of ones where there is nothing.

use std::collections::HashSet;

use model::labels::{Label, Labels, METRIC_NAME};
use model::matcher::{MatchOp, Matcher};

use super::super::column::{ABSENT, Column};

/// The labels that these matchers fix by equality. A later matcher for the same name removes the label.
pub fn labels_of_matchers(matchers: &[Matcher]) -> Labels {
    let mut seen = HashSet::new();
    let labels = matchers.iter().filter(|matcher| &*matcher.name != METRIC_NAME).map(|matcher| {
        let is_fixed = matcher.op == MatchOp::Equal && seen.insert(&matcher.name);
        Label::new(matcher.name.clone(), if is_fixed { matcher.value.clone() } else { "".into() })
    });
    labels.collect()
}

/// One at every step at which none of `present` was marked.
pub fn absence(labels: Labels, present: &[bool]) -> Column {
    let mut column = Column::empty(labels, present.len());
    for (value, present) in column.floats.iter_mut().zip(present) {
        *value = if *present { ABSENT } else { 1.0 };
    }
    column
}

/// Marks the steps at which a series has a value.
pub fn mark_present(column: &Column, present: &mut [bool]) {
    for (step, present) in present.iter_mut().enumerate() {
        *present |= column.is_present(step);
    }
}
