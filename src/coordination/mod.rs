//! What the nodes of a cluster agree on, built on the meta group's key-value store. Rules, scraping, the alert manager, remote write and
//! the push gateway use it.
//!
//! - [`store`]: versioned keys and transactions. [`quota`] divides the store among its users.
//! - [`ownership`]: which node does a piece of work, and under which epoch.
//! - [`publish`]: a node's files become the cluster's configuration.
//! - [`members`]: which nodes are alive. [`contact`] is the same from the view of a single node.
//!
//! Work is assigned by agreement (ARCHITECTURE.md, decision 17). If each node decided by itself which nodes are alive, some work would have
//! two owners and some none.

pub mod batcher;
pub mod quota;
pub mod store;
pub mod ownership;
pub mod publish;
pub mod members;
pub mod contact;
