//! YAML as people write it into configuration files: the one reader of the house.
//!
//! [`parse`] gives a tree whose parts know their places, so that errors can name them; [`from_str`] reads a type with
//! `serde`. Scalars stay texts until somebody wants a number, as in Go's YAML library (`regex: 1` is the text `1`).
//! Refused are keys that come twice, trees that are too deep, and aliases that would blow up the document.
//!
//! Modules stand from the bottom up; a module imports only modules listed above it.

mod error;
mod node;
mod events;
mod read;
mod typed;
mod write;

pub use error::{Position, YamlError};
pub use node::{Key, Kind, Node};
pub use read::{Documents, load, parse};
pub use typed::{from_slice, from_str};
pub use write::write;

#[cfg(test)]
mod tests;
