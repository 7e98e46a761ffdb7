//! The directory of a run or test: data and logs of what failed stay there to be looked at.

use std::path::{Path, PathBuf};

use anyhow::Context;

/// Where a run keeps its files: removed after success, kept and named otherwise.
#[derive(Debug)]
pub struct RunDirectory {
    path: PathBuf,
    succeeded: bool,
}

impl RunDirectory {
    pub fn create() -> anyhow::Result<RunDirectory> {
        let directory = tempfile::Builder::new().prefix("tern-run-").tempdir().context("create run directory")?;
        Ok(RunDirectory { path: directory.keep(), succeeded: false })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Marks the run as successful, so that its files are removed.
    pub fn succeeded(&mut self) {
        self.succeeded = true;
    }
}

impl Drop for RunDirectory {
    fn drop(&mut self) {
        if !self.succeeded {
            eprintln!("data and logs of the failed run are kept in {}", self.path.display());
        } else if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprintln!("{} could not be removed: {error}", self.path.display());
        }
    }
}
