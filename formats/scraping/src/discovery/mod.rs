//! Service discovery: converts the responses of discovery services to target groups with their `__meta_…` labels.
//!
//! The caller handles requests, watches and intervals. A body that cannot be parsed is an error, and the old groups then stay. Label names
//! are those of Prometheus 3.14; in external names, every character but letters, digits and `_` becomes `_`. Source:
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
