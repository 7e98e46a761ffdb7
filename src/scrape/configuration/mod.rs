//! The configuration of scraping: read from a node's files, the same on all nodes.
//!
//! Modules stand bottom-up: each imports only those above it.

pub mod document;
pub mod files;
pub mod check;
