//! What the places where targets are registered answer, as groups of targets with their `__meta_…` labels.
//!
//! Requests, watches and intervals are the embedder's. A body that cannot be read is an error: the old groups
//! then stay. Names of labels are those of Prometheus 3.14; names from outside have every character but
//! letters, digits and `_` made `_`. Source:
//! <https://prometheus.io/docs/prometheus/latest/configuration/configuration/>

mod json;
pub mod limits;
pub mod target_list;
pub mod dns;
pub mod consul;
pub mod docker;
pub mod docker_swarm;
pub mod ec2;
pub mod kubernetes;

pub use json::DiscoveryError;

#[cfg(test)]
mod tests;
