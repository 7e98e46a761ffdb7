//! Service discovery. Only the leader of the meta group runs it, so all nodes have the same targets and the registry has one client.
//!
//! `scraping::discovery` interprets the responses; this module makes the requests. After a failure, the previous targets are kept.

mod results;
mod large_answers;
mod dns_client;
mod files;
mod consul;
mod docker;
mod ec2;
mod kubernetes_access;
mod namespace_groups;
mod kubernetes;
mod provider;
mod discoverer;

pub use discoverer::Discoverer;
pub use provider::{Provider, providers};

#[cfg(test)]
mod tests;
