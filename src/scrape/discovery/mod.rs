//! Service discovery. Only the leader of the meta group runs it, so all nodes have the same targets and the registry has one client.
//!
//! `scraping::discovery` interprets the responses; this module makes the requests. After a failure, the previous targets are kept.
//!
//! Three limits for the whole node bound its memory: [`store`] for target groups, [`informer`] for Kubernetes objects, and [`turns`] for
//! answers that are being read or parsed.

pub mod packed;
mod store;
mod turns;
mod results;
mod dns_client;
mod files;
mod consul;
mod docker;
mod ec2;
mod kubernetes_access;
mod informer;
mod kubernetes;
mod provider;
mod manager;

pub use manager::{Discoverer, DiscoveryManager};
pub use provider::{Provider, providers};

#[cfg(test)]
mod tests;
