//! Workloads that record their operations, each for one checker.
//!
//! | | load | checked by |
//! |---|---|---|
//! | W1, W2 | [`streams`]: batches of samples over all shards, late, out of order, sent twice | sample set: lost, phantom, wrong, duplicate, unstable |
//! | W3 | [`sessions`] | read your writes, monotonic reads, by level |
//! | W4 | [`register`]: versions and compare-and-set | linearizability |
//! | W5 | counts in [`streams`] | bounds from what is known and what was attempted |
//! | W6 | [`alerts`]: episodes that the cluster's rules should send to a webhook | missed, late, too early, notified twice |
//! | W9 | [`prune`]: deletions among writes | nothing lost, nothing resurrected |
//! | | [`targets`]: what the cluster scrapes | missed, duplicated, false `up` or stale markers |
//! | | [`idle`]: shards that are left alone until all has expired | as W1 |
//!
//! W7 (membership), W8 (snapshots), W10 (power) and W11 (upgrade) are these loads under the nemeses of the same names.

mod values;
pub mod sample_set;
pub mod field;
pub mod streams;
pub mod sessions;
pub mod register;
pub mod prune;
pub mod alerts;
pub mod idle;
pub mod prometheus_config;
pub mod targets;
