//! The one HTTP client: of scrapes, discovery, alerts, notifications, forwarding, backups and `tern admin`. It makes requests as an
//! `http_config` of Prometheus says.
//!
//! People bring servers that work with Prometheus, so it takes what Go's `net/http` takes. `reqwest` cannot be told to, which is why
//! this sits on `hyper`'s single connections.
//!
//! The way of a request: `client` adds credentials → `redirects` → `transport` takes a connection from the `pool`, or has one opened
//! (`connection`: `destinations`, `proxy`, TLS) → the caller reads the body with `answer`.
//!
//! No error shows an address: it may hold a password or, for a webhook, be one.
//!
//! Modules stand bottom-up: each imports only those above it.

mod address;
pub mod destinations;
pub mod request;
pub mod answer;
mod proxy;
mod tunnel;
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
pub use tls_files::TlsFiles;

#[cfg(test)]
mod tests;
