//! Those who look on while a run is under way: at the nodes' processes, and at their Raft logs.

pub mod expiry;
pub mod log_keeper;
pub mod watch;
