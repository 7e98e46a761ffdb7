//! Between nodes: connections in both directions, who may use them, and Raft's messages and snapshots over them.

pub mod link;
pub mod dial;
pub mod call_streams;
pub mod address_hints;
pub mod peers;
pub mod transfer;
pub mod network;
pub mod incoming;
pub mod gate;
