//! Scrapes the targets of a Prometheus configuration file. Each target is scraped by one node.
//!
//! A node's file becomes the cluster's [`configuration`]. The leader of the meta group runs service [`discovery`] and sends the results to
//! all nodes. Every node computes all targets and finds its own in the list of live nodes ([`sharing`]). For each of them it runs a
//! [`scrape_loop`], which passes the samples to `ingest`.
//!
//! The crate `scraping` has the pure logic: the configuration file, relabeling, parsing and staleness. This module adds time, storage and
//! network.

mod metrics;
mod configuration;
mod discovery;
mod scrape_loop;
mod sharing;
mod scraper;
mod cluster_view;
mod peer_service;

pub use cluster_view::{ClusterHealth, TargetHealth};
pub use configuration::check::check_files;
pub use discovery::packed::PackedGroups;
pub use discovery::{Discoverer, Provider, providers};
pub use peer_service::ScrapeService;
pub use scraper::{Scraper, metadata_bytes};
pub use sharing::pools::Pool;
