//! The series of every shard: read here from a local replica, or streamed from a node that has one.

pub mod convert;
pub mod histograms;
pub mod label_memory;
mod growing_limit;
pub mod local;
pub mod ordered;
pub mod remote;
pub mod source;
