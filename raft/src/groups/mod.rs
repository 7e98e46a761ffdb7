//! The Raft groups that are open on this node, and the proposers that join waiting batches into log entries.

mod elections;
pub mod group;
pub mod applied_entries;
pub mod proposer;
pub mod open_groups;
