//! The web page, and the calls that it needs beside those of the other folders. Other clients may use them as well.
//!
//! Modules stand bottom-up: each imports only those above it.

pub mod account;
pub mod cluster_nodes;
pub mod saved;
pub mod moved;
pub mod changes;
pub mod files;
