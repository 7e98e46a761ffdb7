//! Requests to others as an `http_config` of Prometheus says: TLS, proxies, redirects, credentials.
//!
//! Modules stand bottom-up: each imports only those above it.

pub mod destinations;
pub mod connections;
pub mod answer;
pub mod credentials;
mod client;

pub use client::{WebClient, read_http_config};
