//! What operators and their tools call: health, the node's own metrics, the cluster's members, deleting, documents.
//!
//! Modules stand bottom-up: each imports only those above it.

pub mod health;
pub mod file_problems;
pub mod node_facts;
pub mod metric_families;
pub mod self_metrics;
pub mod cluster;
pub mod tsdb;
pub mod kv;
pub mod refused_samples;
