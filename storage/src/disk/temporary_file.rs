//! A temporary SST file that is to be ingested into the database.

use std::path::{Path, PathBuf};

/// The path of a sorted file that is being written or waits to be ingested. Dropping it removes the file if it is still there, so that
/// unfinished work leaves nothing behind.
pub(crate) struct TemporaryFile {
    path: PathBuf,
    /// False for a name on a disk in memory.
    is_real: bool,
}

impl TemporaryFile {
    /// A file that has yet to be written.
    pub fn new(path: PathBuf) -> Self {
        Self { path, is_real: true }
    }

    /// A path on an in-memory disk, which removes such files by itself.
    pub fn in_memory(path: PathBuf) -> Self {
        Self { path, is_real: false }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // An ingested file has been moved away by the database.
        if self.is_real
            && let Err(error) = std::fs::remove_file(&self.path)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(%error, file = %self.path.display(), "failed to remove a temporary file");
        }
    }
}
