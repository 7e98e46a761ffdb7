//! Reading: PromQL and labels over all shards of the cluster.
//!
//! A query passes through: [`admission`] → [`runner`] (parse, read barrier, `results_cache`, `split`) → `promql`'s engine → (trait
//! `Source`) [`shards::source`] → for each shard `local` or `remote` → storage. [`peer_service`] is the other end of `remote`, where
//! [`pushdown`] evaluates parts of other nodes' queries.

pub mod failure;
mod inline_execution;
pub mod search;
pub mod replicas;
pub mod progress;
pub mod admission;
pub mod shards;
pub mod tracking;
mod parsed;
pub mod patterns;
mod split;
mod results_cache;
pub mod runner;
pub mod label_queries;
pub mod exemplars;
pub mod whole_series;
pub mod top_series;
pub mod movement;
pub mod pushdown;
mod peer_read;
pub mod peer_service;
#[cfg(test)]
mod summary_tests;
