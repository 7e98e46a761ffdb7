//! Kubernetes: the objects of a cluster as targets.
//!
//! [`Cluster`] holds the results of lists and watches; [`Cluster::groups`] returns one group per object of a role. The caller lists a
//! [`Kind`] at [`Kind::path`], watches it from the list's resource version, and lists again when a watch returns [`Change::Expired`].

mod cluster;
mod pod;
mod service;
mod node;
mod ingress;
mod endpoint_pods;
mod endpoints;
mod endpoint_slice;
mod groups;

pub use cluster::{Change, Cluster, Kind, NamespaceMemory};
pub use groups::kinds_needed;
