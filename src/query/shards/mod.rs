//! The series of every shard: read here from a local replica, or streamed from a node that has one.
//!
//! Modules are listed bottom-up: each imports only those above it.

pub mod convert;
pub mod histograms;
pub mod local;
pub mod ordered;
pub mod remote;
pub mod source;
