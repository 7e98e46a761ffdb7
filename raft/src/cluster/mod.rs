//! This node as a part of the cluster: how it is founded and joins, what its replicas should be, and how a damaged one is mended.
//!
//! [`controller`] changes the cluster while this node leads the meta group, and [`replicas`] follows what was decided.

pub mod cluster_time;
pub mod check_results;
pub mod context;
pub mod status;
pub mod members;
pub mod founding;
pub mod addresses;
pub mod replacement;
pub mod data_copy;
pub mod heal;
pub mod recovery;
pub mod replicas;
pub mod controller;
