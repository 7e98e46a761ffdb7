//! Kubernetes: the objects of a cluster as targets.
//!
//! The caller lists a [`Kind`] at [`Kind::path`] with a [`ListReader`], watches it from the list's resource version, and lists again after
//! [`Event::Expired`]. It keeps the [`Object`]s; [`Cluster::groups`] makes one group of each object of a role.

mod object;
mod responses;
mod cluster;
mod pod;
mod service;
mod node;
mod ingress;
mod endpoint_pods;
mod endpoints;
mod endpoint_slice;
mod groups;

pub use cluster::{Cluster, FindObject};
pub use groups::kinds_needed;
pub use object::{Item, Kind, Object};
pub use responses::{Event, ListReader};
