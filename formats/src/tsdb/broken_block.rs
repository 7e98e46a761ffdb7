//! Why a file of a block cannot be read.

use thiserror::Error;

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BrokenBlock {
    #[error("{0} ends too early, or is damaged")]
    Cut(&'static str),
    #[error("{0} has a wrong checksum: it is damaged")]
    Checksum(&'static str),
    #[error("{0} does not begin as such a file does")]
    Magic(&'static str),
    #[error("{what} has format version {version}, and only {known} can be read")]
    Version { what: &'static str, version: u8, known: u8 },
    #[error("a chunk has the encoding {0}, and only 1 to 6, those of Prometheus 3.14, can be read: use a newer Tern")]
    Encoding(u8),
}
