//! Scraping: the targets of a Prometheus configuration file, shared out over all nodes.
//!
//! The way of a target: a node's file becomes the [`configuration`] of the cluster. The leader of the meta group looks for targets
//! ([`discovery`]) and tells all nodes of them. Every node computes all targets from both and finds its own by the list of nodes that live
//! ([`sharing`]). For each of these it runs a loop that asks the [`target`] at its planned moments and hands the samples to `ingest`.
//!
//! What follows from its arguments alone (the file's meaning, relabelling, what answers mean, which samples and markers are written) is in the
//! crate `scraping`; here are clock, network and store.
//!
//! Modules stand bottom-up: each imports only those above it.

mod metrics;
mod configuration;
mod discovery;
mod target;
mod sharing;
mod scraper;
mod cluster_view;
mod peer_service;

pub use cluster_view::{Fate, Fates};
pub use configuration::check::check_files;
pub use discovery::{Provider, Search, providers};
pub use peer_service::ScrapeService;
pub use scraper::Scraper;
pub use sharing::pools::Pool;
