//! Who is on the other end: TLS for connections between nodes, from users, and to other servers. The only crate that knows rustls.
//!
//! A node's certificate names the ids that the node may use ([`node_name`]); both ends of a connection between nodes check the other's
//! against one certificate authority. A connection is made with what the files held when it began ([`Watched`]), so a new certificate
//! needs no restart; connections that are open stay open.
//!
//! [`Authority`] makes certificates for who has none (`tern init`).
//!
//! What this crate does not do: it decides nothing about what someone may do, and knows neither HTTP nor gRPC.
//!
//! Modules stand bottom-up: each imports only those above it.
#![forbid(unsafe_code)]

mod watched;
mod material;
mod certificate;
mod expiry;
mod node;
mod web;
mod server_verifier;
mod client;
mod authority;

pub use authority::{Authority, Issued, subjects};
pub use client::{ClientSettings, ClientStream, ClientTls};
pub use expiry::Expiry;
pub use node::{NodeTls, node_name};
pub use watched::{FileError, Watched};
pub use web::WebTls;

/// An encrypted connection, of either end.
pub type TlsStream = tokio_rustls::TlsStream<tokio::net::TcpStream>;
