//! Commands other than runs: a cluster for manual experiments, and the failover measurement.

pub mod by_hand;
pub mod failover;
