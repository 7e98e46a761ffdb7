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
mod chain_limits;
mod material;
mod certificate;
mod expiry;
mod stream;
mod node;
mod web;
mod server_verifier;
mod client;
mod authority;

pub use authority::{Authority, Issued, subjects};
pub use client::{ClientSettings, ClientStream, ClientTls};
pub use expiry::Expiry;
pub use node::{NodeTls, node_name};
pub use stream::{TlsStream, in_turns, spend_budget};
pub use watched::{FileError, Watched};
pub use web::WebTls;
