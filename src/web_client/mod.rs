//! The HTTP client for scrapes, discovery, alerts, notifications, forwarding, backups and `tern admin`. It is configured by a Prometheus
//! `http_config`.
//!
//! Users have servers that work with Prometheus, so it accepts what Go's `net/http` accepts. `reqwest` cannot be configured that way, which
//! is why this is built on `hyper`'s connections.
//!
//! A request passes through: `client` adds credentials → `redirects` → `transport` takes a connection from the `pool`, or has one opened
//! (`connection`: `destinations`, `proxy`, TLS) → the caller reads the body with `answer`.
//!
//! No error shows a URL: it may contain a password or, for a webhook, be a secret itself.

mod address;
pub mod destinations;
pub mod request;
mod proxy;
mod tunnel;
mod tasks;
mod read_ahead;
pub mod answer;
mod secrets;
mod tls_files;
mod first_bytes;
mod connection;
mod pool;
mod transport;
mod redirects;
mod oauth2;
mod credentials;
mod client;

pub use client::{WebClient, read_http_config};
pub use connection::Limits;
pub use read_ahead::{HTTP2_KEPT_BYTES, OUT_OF_MEMORY};
pub use redirects::{REDIRECTED, UNPRIVILEGED};
pub use tls_files::TlsFiles;

#[cfg(test)]
mod tests;
