//! Tracks active queries, recent queries, and which metrics they select.

pub mod times;
pub mod active;
pub mod history;
pub mod name_use;
