//! Reads of the native API: `/query/range` and `/query/instant`.
//!
//! Modules are listed bottom-up: each imports only those above it.

pub mod labels;
pub mod json;
pub mod query;
