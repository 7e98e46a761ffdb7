//! The meta group's state: the members, the placement of shards, and a small versioned key-value store.
//!
//! Group 0 spans all nodes and replicates one [`MetaState`] by applying [`MetaCommand`]s from its log. Everything in
//! this folder is a pure function of values: no clock, no randomness, no network, no openraft, ordered maps only. So
//! every replica computes the same bytes from the same log, and every rule here can be tested without a cluster.
//!
//! How a change of the cluster is made (a join, a removal, a replacement, a replica moved for balance):
//!
//! 1. An operator's request becomes a command: [`MetaCommand::Admit`] or [`MetaCommand::Drain`]. `apply` only records it; nothing has moved
//!    yet.
//! 2. The leader of group 0 observes the actual state of the groups ([`observed::Observed`]) and calls [`plan::next_actions`]. The result
//!    is either a command to propose (start a move of one group, record that a stage is complete) or an action for a group's leader (add a
//!    learner, change the voters, transfer leadership).
//! 3. It executes them and plans again, until there is nothing left to do.
//!
//! The log holds every stage ([`placement::MoveStage`]), and the actions are idempotent. If the leader of group 0 dies at any point, the
//! next one plans again and continues.
//!
//! This module does not call openraft and has no timers (the rest of the crate does). It does not split shards: their number is fixed when
//! the cluster is bootstrapped.

pub mod ids;
pub mod kv;
pub mod member;
pub mod placement;
pub mod initial;
pub mod command;
pub mod state;
pub mod encoding;
pub mod agreed_time;
pub mod apply;
pub mod shard_map;
pub mod observed;
pub mod balance;
pub mod target;
pub mod plan;
#[cfg(test)]
mod simulation;

pub use command::{MetaAnswer, MetaCommand, NewMember};
pub use encoding::{EncodingError, StateEncoder};
pub use ids::{GroupId, META_GROUP, NodeId, ShardId, group_name, group_of, shard_of_group};
pub use member::{Member, MemberState};
pub use placement::{Move, MoveStage, Placement};
pub use shard_map::ShardMap;
pub use state::MetaState;
