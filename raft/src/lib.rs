//! Replication: many Raft groups on one node. The only crate that depends on openraft.
//!
//! A write: [`Node::write`] → `requests/proposals` → `requests/leaders` finds the leader (this node, or another one
//! through `requests/forward`) → `groups/proposer` joins waiting batches into one entry → Raft → `log/log_store` → `log/log_writer`, one
//! fsync for all groups → a majority has it → `state_machine` applies it to the shard and answers.
//! A read: [`Node::barrier`] → `requests/read_barrier` batches concurrent reads → `requests/confirmation` confirms the leader with a
//! majority → the caller reads [`Node::replica`].
//!
//! In the background, `cluster/replicas` opens the groups that the meta state (`meta`) assigns to this node, `cluster/controller` changes
//! the cluster while this node leads the meta group, and `maintenance/sealing` writes heads to disk and purges the log.
//!
//! This crate checks that a batch is well formed but does not interpret its samples, stores no samples, and knows no HTTP.
//!
//! Terms: the *meta group* is group 0, and its leader the *meta leader*. To *seal* is to write a shard's head to disk. The result is the
//! shard's *image*, which is also its Raft snapshot. The *marker*, stored with the log, says which entry the image reaches.

pub mod meta;
pub mod settings;
pub mod runtime;
pub mod types;
mod rate_limited_log;
mod space;
pub mod error;
mod batch_id;
mod convert;
mod log;
mod identity;
mod state_machine;
mod transport;
mod groups;
mod requests;
mod cluster;
mod maintenance;
mod service;
mod node_config;
mod node;
#[cfg(test)]
mod suite;

pub use cluster::probes::{ProbeRound, Probes};
pub use cluster::{recovery, replacement};
pub use error::{NodeError, ReadError, WriteError};
pub use groups::applied_entries::{AppliedEntry, AppliedLog};
pub use identity::node_id;
#[doc(hidden)]
pub use log::record;
pub use meta::{MetaAnswer, MetaCommand, MetaState, ShardMap};
pub use node::Node;
pub use node_config::{Bootstrap, NodeConfig};
pub use rate_limited_log::RateLimitedLog;
pub use settings::Settings;
pub use space::Space;
pub use transport::peers::PeerChannel;
pub use types::{EntryAt, GroupId, LogLine, META_GROUP, NodeId, ShardId, WriteConditions, Written, group_of, shard_of};
