//! Black-box testing of a Tern cluster: start it, load it, inject faults, and check the history.
//!
//! Nothing here links the server. Every check uses only what users have (HTTP and the process table), so a bug inside the server cannot
//! hide in this crate too. The integration tests and the benchmarks are built on it.
//!
//! The path of one run: [`run`] claims a name ([`leftovers`]) and builds a [`network`] of namespaces and [`disk`]s of its own; [`cluster`]
//! starts processes ([`process`]) there; each [`workload`] writes and reads through [`client`], which speaks remote write through the
//! encoder in [`remote_write`]; every call becomes a line of [`history`]; [`nemesis`] injects faults meanwhile; [`observers`] monitor the
//! nodes and read the Raft logs before they are purged; [`checker`] reads it all and reports which guarantee was violated, if any;
//! [`ledger`] keeps a line of the run. [`commands::failover`] measures how long writes stop. Tests use the same parts with a cluster on
//! loopback, at [`ports`] that nobody else takes.
//!
//! It deliberately has no model of Raft, shards or disks: it checks guarantees, not mechanisms.

pub mod wait;
pub mod shell;
pub mod history;
pub mod checker;
pub mod remote_write;
pub mod remote_write_messages;
mod wire;
pub mod histogram_chunk;
pub mod remote_read;
pub mod client;
pub mod ports;
pub mod process;
pub mod certificates;
pub mod peers;
pub mod network;
pub mod leftovers;
pub mod run_directory;
pub mod disk;
pub mod cluster;
pub mod workload;
pub mod nemesis;
pub mod observers;
pub mod stores;
pub mod ledger;
pub mod profile;
pub mod run;
pub mod commands;
