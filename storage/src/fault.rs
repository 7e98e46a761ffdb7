//! Errors of one node's disk and databases. Errors of decoding are in `error.rs`.
//!
//! A malformed *payload* is never an error here: every replica receives the same bytes, so it is part of the outcome (see `PartOutcome`).
//! These errors concern this node alone, and differ in what the caller must do next.

use std::path::{Path, PathBuf};

/// A fault of this node's storage.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// RocksDB refused an operation. The caller stops using this node's replica: nothing may be
    /// acknowledged after a write that failed.
    #[error("{action}: {reason}")]
    Database {
        /// What was being done, verb first.
        action: &'static str,
        /// RocksDB's message.
        reason: String,
    },
    /// A plain file could not be read or written.
    #[error("{action} {}: {source}", path.display())]
    File {
        /// What was being done, verb first.
        action: &'static str,
        /// The file it was done to.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// Bytes on this disk are not what was written. The shard (or the whole log) must be fenced and
    /// rebuilt from the other replicas; it must not be served or voted with.
    #[error("corrupt {what}: {detail}")]
    Corrupt {
        /// Which thing is corrupt.
        what: &'static str,
        /// Where, and how it was noticed.
        detail: String,
    },
    /// Bytes could not be decoded: damaged on this disk, or written by a newer version. Fence the shard, or
    /// upgrade the node.
    #[error(transparent)]
    Format(#[from] crate::error::Error),
    /// An earlier write or sync failed, so the state on disk is unknown. Only a restart helps.
    #[error("storage is poisoned by an earlier failure: {0}")]
    Poisoned(String),
    /// The caller asked for something that does not exist or does not fit, for example an unknown
    /// shard, a hash key that contradicts the stored one, or a directory of another format version.
    #[error("{0}")]
    Refused(String),
    /// The work would leave too little disk space. No sample is lost or changed, and it can be tried again.
    #[error("too little free disk space: at least {} MiB more are needed; free some or enlarge the disk", missing_bytes.div_ceil(1 << 20))]
    NoSpace { missing_bytes: u64 },
    /// One series takes more memory in the range than the reader may use, in bytes.
    #[error("one series takes more than {} MiB in this range; ask for a shorter one", .0 >> 20)]
    SeriesTooLarge(usize),
    /// See [`Reader::cancel_when`](crate::Reader::cancel_when).
    #[error("the read was canceled")]
    Canceled,
}

/// Shorthand used by the whole crate.
pub type Result<T, E = StorageError> = std::result::Result<T, E>;

/// The `what` of damage in a file of the database itself, which affects more than one shard.
pub(crate) const DATABASE: &str = "database";
/// The `what` of damage in a file with chunks of one shard.
pub(crate) const TABLE_FILE: &str = "table file";

impl StorageError {
    /// Whether bytes on this disk are not what was written. (A newer version's bytes are fine.)
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::Format(crate::error::Error::Corrupt { .. }))
    }

    /// Whether this is [`Self::NoSpace`].
    pub fn is_no_space(&self) -> bool {
        matches!(self, Self::NoSpace { .. })
    }

    /// Whether the damage may reach beyond one shard.
    pub(crate) fn is_of_database(&self) -> bool {
        matches!(self, Self::Corrupt { what, .. } if *what == DATABASE)
    }

    /// Wraps an error of the operating system about `path`.
    pub(crate) fn file(action: &'static str, path: &Path, source: std::io::Error) -> Self {
        Self::File { action, path: path.to_path_buf(), source }
    }

    pub(crate) fn corrupt(what: &'static str, detail: impl std::fmt::Display) -> Self {
        Self::Corrupt { what, detail: detail.to_string() }
    }
}
