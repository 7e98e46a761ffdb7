//! Observers that monitor a run: the nodes' processes, Raft logs, consistency checks and retention.

pub mod consistency;
pub mod expiry;
pub mod log_keeper;
pub mod watch;
pub mod pressure;
