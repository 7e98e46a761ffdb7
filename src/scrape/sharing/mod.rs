//! All targets: found by one node, known to all, each scraped by one.
//!
//! Modules stand bottom-up: each imports only those above it.

pub mod target_list;
pub mod pools;
pub mod knowledge;
pub mod leader;
pub mod own_targets;
