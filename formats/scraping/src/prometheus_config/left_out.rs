//! Configuration errors, and which part of the configuration each one disables.
//!
//! Prometheus rejects a whole file for one error. Here one file serves a whole cluster, and may be written for a later version of
//! Prometheus, so the server drops the smallest self-contained part and uses the rest.

use std::fmt;
use std::path::{Path, PathBuf};

use yaml::YamlError;

/// Why a configuration, or a part of it, is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("{}:{line}: {message}", file.display())]
    Invalid { file: PathBuf, line: usize, message: String },
    #[error("{}: {reason}", file.display())]
    Unreadable { file: PathBuf, reason: String },
}

impl ConfigError {
    pub(super) fn at(path: &Path, error: YamlError) -> ConfigError {
        ConfigError::Invalid { file: path.to_owned(), line: error.position.line, message: error.message }
    }
}

/// A part of a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// A field that this version does not know.
    UnknownField,
    Job(String),
    /// Jobs whose names cannot be read.
    UnnamedJobs,
    /// An element of `remote_write`.
    RemoteWrite,
    Alerting,
    /// A setting on which others depend: a field of `global`, patterns of files, a misspelt section.
    Shared,
    /// A section that only Prometheus uses.
    Unused,
}

/// A part that cannot be used, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftOut {
    pub part: Part,
    pub error: ConfigError,
}

impl fmt::Display for LeftOut {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = match &self.part {
            Part::UnknownField => "this field",
            Part::Job(name) => &format!("the job {name:?}"),
            Part::UnnamedJobs => "the jobs there",
            Part::RemoteWrite => "this element of remote_write",
            Part::Alerting => "the section alerting",
            Part::Shared => "this setting",
            Part::Unused => "this section",
        };
        write!(out, "{} (left out: {part})", self.error)
    }
}
