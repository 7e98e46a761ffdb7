//! The labels of the result of two matched series.

use model::labels::{Label, Labels};

use super::super::column::is_metadata;
use super::element::changes_meaning;
use crate::ast::{Cardinality, MatchingMode};

use super::super::plan::{VectorVector, has_name};

/// Whether the metric name is dropped at once or at the end of the query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameRemoval {
    Now,
    Later,
}

/// `many` is the series of the side that may have several; of one-to-one matches, the left one.
pub fn result_labels(operation: &VectorVector, many: &Labels, one: &Labels, removal: NameRemoval) -> Labels {
    let matching = &operation.matching;
    let drops_metadata = changes_meaning(operation.op) || (operation.return_bool && removal == NameRemoval::Now);
    let listed = |name: &str| has_name(&matching.labels, name);
    let is_kept = |name: &str| {
        !(drops_metadata && is_metadata(name))
            && (matching.cardinality != Cardinality::OneToOne || listed(name) == (matching.mode == MatchingMode::On))
    };
    if matching.include.is_empty() {
        return many.filter(is_kept);
    }
    let included = matching.include.iter().map(|name| Label::new(name.clone(), one.get_shared(name).cloned().unwrap_or_default()));
    many.iter().filter(|label| is_kept(&label.name)).cloned().chain(included).collect()
}
