//! Reads of the native API: `/query/range` and `/query/instant`.

pub mod labels;
pub mod json;
pub mod query;
