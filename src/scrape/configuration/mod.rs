//! The scrape configuration: read from one node's files and replicated to all.

pub mod document;
pub mod files;
pub mod check;
