//! Endpoints for operators and their tools: health, the node's own metrics, cluster membership, deletion and the key-value store.

pub mod health;
pub mod file_problems;
pub mod node_facts;
pub mod metric_families;
pub mod self_metrics;
pub mod cluster;
mod deletion;
pub mod tsdb;
pub mod kv;
pub mod refused_samples;
