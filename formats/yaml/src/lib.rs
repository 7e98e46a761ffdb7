//! Parses YAML configuration files. All YAML in Tern is read by this crate.
//!
//! [`parse`] returns a tree whose nodes have positions for error messages; [`from_str`] deserializes a type with `serde`. Scalars stay
//! strings until a number is requested, as in Go's YAML library (`regex: 1` is the string `1`). Duplicate keys, too deep nesting and
//! aliases that would blow up the document are rejected.
//!
//! [`section!`] declares a section of a configuration, and [`http_config`] is the one that Prometheus' and Alertmanager's files share.

mod error;
mod node;
mod events;
mod dialect;
mod read;
mod typed;
mod write;
pub mod setting;
pub mod section;
pub mod web_url;
pub mod http_config;

pub use dialect::decode;
pub use error::{Position, YamlError};
pub use node::{Key, Kind, Node};
pub use read::{Documents, load, parse, parse_at_most};
pub use typed::{from_slice, from_str};
pub use write::write;

#[cfg(test)]
mod tests;
