//! TLS for connections between nodes, from users, and to other servers. Only this crate uses rustls.
//!
//! A node's certificate names the ids that the node may use ([`node_name`]); both ends of a connection between nodes check the other's
//! against one certificate authority. A connection uses the files' contents at the time it is opened ([`Watched`]), so a new certificate
//! needs no restart; open connections are unaffected.
//!
//! [`Authority`] creates a CA and certificates for `tern init`.
//!
//! This crate does no authorization, and contains no HTTP or gRPC code.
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
