//! The scrape configuration: read from one node's files and replicated to all.
//!
//! Modules stand bottom-up: each imports only those above it.

pub mod document;
pub mod files;
pub mod check;
