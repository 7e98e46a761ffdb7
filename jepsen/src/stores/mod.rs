//! A real Prometheus and a real VictoriaMetrics as receivers of the cluster's remote write.
//!
//! [`server`] runs one of them, [`content`] reads its raw samples, and [`receivers`] restarts both during a run and records what they have
//! at the end. [`crate::checker::forwarding`] checks it.

pub mod server;
pub mod content;
pub mod receivers;
