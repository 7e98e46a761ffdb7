//! Measures the free space of a file system, and shares it among large writes that can wait for another time.

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::fault::{Result, StorageError};

/// The space of a file system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    pub free: u64,
    pub total: u64,
}

impl DiskSpace {
    /// The free and total bytes of the file system that `path` is on.
    pub fn of(path: &Path) -> io::Result<DiskSpace> {
        let path = CString::new(path.as_os_str().as_bytes())?;
        let mut answer = std::mem::MaybeUninit::<libc::statvfs>::uninit();
        // Safety: the path ends with a zero, and the structure is written whole when the call succeeds.
        let answer = unsafe {
            if libc::statvfs(path.as_ptr(), answer.as_mut_ptr()) != 0 {
                return Err(io::Error::last_os_error());
            }
            answer.assume_init()
        };
        Ok(DiskSpace { free: answer.f_bavail * answer.f_frsize, total: answer.f_blocks * answer.f_frsize })
    }
}

/// The bytes that concurrent compactions and snapshots are about to write.
#[derive(Default)]
pub(crate) struct PendingWrites(AtomicU64);

impl PendingWrites {
    /// Calls `write`, which writes up to `bytes` in `directory`. Fails with `NoSpace` instead if less than `left_min` would stay free.
    pub fn run<T>(&self, directory: Option<&Path>, bytes: u64, left_min: u64, write: impl FnOnce() -> Result<T>) -> Result<T> {
        let needed = (self.0.fetch_add(bytes, Ordering::SeqCst) + bytes).saturating_add(left_min);
        // Some file systems report no size.
        let disk = directory.and_then(|directory| DiskSpace::of(directory).ok()).filter(|disk| disk.total > 0);
        let result = match disk.map_or(0, |disk| needed.saturating_sub(disk.free)) {
            0 => write(),
            missing_bytes => Err(StorageError::NoSpace { missing_bytes }),
        };
        self.0.fetch_sub(bytes, Ordering::SeqCst);
        result
    }
}
