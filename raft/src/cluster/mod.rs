//! This node's part in the cluster: bootstrap, joining, membership changes, and the repair of damaged replicas.
//!
//! [`controller`] changes the cluster while this node leads the meta group, and [`replicas`] applies the changes on each node.

pub mod cluster_time;
pub mod check_results;
pub mod probes;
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
