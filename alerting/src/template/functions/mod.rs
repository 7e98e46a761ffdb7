//! The functions that templates may call.

mod call;
mod builtin;
mod comparison;
mod numbers;
mod text;
mod rules;
mod notifications;

use std::collections::BTreeMap;

pub use call::{Call, Function};
pub(super) use call::{integer, texts, wrong_type};
pub use rules::table_link;

/// Functions by name. Go's own (`printf`, `eq`, `len`, …) are always there.
#[derive(Clone, Default)]
pub struct FunctionTable(BTreeMap<&'static str, Function>);

impl FunctionTable {
    /// What labels and annotations of rules may call: `query`, `humanize` and so on.
    pub fn rules() -> FunctionTable {
        FunctionTable(rules::FUNCTIONS.into_iter().collect())
    }

    /// What notifications may call: `toUpper`, `join`, `date` and so on.
    pub fn notifications() -> FunctionTable {
        FunctionTable(notifications::FUNCTIONS.into_iter().collect())
    }

    /// The names of the functions, without Go's own.
    pub fn names(&self) -> Vec<&'static str> {
        self.0.keys().copied().collect()
    }

    /// Adds a function, or replaces the one of that name.
    pub fn with(mut self, name: &'static str, function: Function) -> FunctionTable {
        self.0.insert(name, function);
        self
    }

    /// A function of this table or of Go's own. `and` and `or` are not in the table, because they short-circuit.
    pub(super) fn get(&self, name: &str) -> Option<Function> {
        let built_in = || builtin::FUNCTIONS.iter().chain(&comparison::FUNCTIONS).find(|(known, _)| *known == name);
        self.0.get(name).copied().or_else(|| built_in().map(|(_, function)| *function))
    }
}
