//! `extra_label=NAME=VALUE` on writes: labels added to every series in the body.

use formats::url_labels::extra_label;

use crate::http::failure::native::NativeFailure;
use crate::http::params::Params;

/// In the order given, with any name that is given twice: an import refuses it, and a push takes the first.
pub fn extra_labels(params: &Params) -> Result<Vec<(String, String)>, NativeFailure> {
    let labels = params.filters().map_err(refused_address)?.filter(|(name, _)| *name == "extra_label");
    labels.map(|(_, text)| extra_label(text).map_err(refused_address)).collect()
}

fn refused_address(problem: impl ToString) -> NativeFailure {
    NativeFailure::bad_request(problem.to_string(), "e.g. ?extra_label=region=eu")
}
