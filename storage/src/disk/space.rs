//! Measures the free space of a file system, and checks every large write to the state database against it.
//!
//! RocksDB may not recover from a full disk. So seals, rollups, compactions and received snapshots fail with
//! [`StorageError::NoSpace`] before that, and can be tried again.

use std::cell::Cell;
use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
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

/// The free space of the state database's disk, shared by concurrent writers. The default is unlimited, for a database in memory.
#[derive(Default)]
pub(crate) struct FreeSpace {
    directory: Option<PathBuf>,
    /// The bytes that are being written.
    pending: AtomicU64,
}

impl FreeSpace {
    pub fn of(directory: &Path) -> Self {
        Self { directory: Some(directory.to_path_buf()), pending: AtomicU64::new(0) }
    }

    /// The free bytes now; `u64::MAX` if the file system reports no size.
    pub fn bytes(&self) -> u64 {
        let disk = self.directory.as_deref().and_then(|directory| DiskSpace::of(directory).ok());
        disk.filter(|disk| disk.total > 0).map_or(u64::MAX, |disk| disk.free)
    }

    /// Fails with `NoSpace` unless so many bytes are free beside those that are being written.
    pub fn check(&self, bytes: u64) -> Result<()> {
        match self.pending.load(Ordering::SeqCst).saturating_add(bytes).saturating_sub(self.bytes()) {
            0 => Ok(()),
            missing_bytes => Err(StorageError::NoSpace { missing_bytes }),
        }
    }

    /// Calls `write`, which writes up to `bytes`. Fails with `NoSpace` instead if less than `left_min` would stay free.
    pub fn write<T>(&self, bytes: u64, left_min: u64, write: impl FnOnce() -> Result<T>) -> Result<T> {
        self.pending.fetch_add(bytes, Ordering::SeqCst);
        let result = self.check(left_min).and_then(|()| write());
        self.pending.fetch_sub(bytes, Ordering::SeqCst);
        result
    }

    /// Begins a job that leaves up to `headroom` bytes free.
    pub fn job(&self, headroom: u64) -> DiskJob<'_> {
        DiskJob { space: self, headroom, bytes: Cell::new(0) }
    }
}

/// The writes of one seal, rollup or compaction. It leaves as much free as it takes, up to its headroom: a small job must succeed on a
/// nearly full disk, because that is how space is freed.
pub(crate) struct DiskJob<'a> {
    space: &'a FreeSpace,
    headroom: u64,
    bytes: Cell<u64>,
}

impl DiskJob<'_> {
    /// Calls `write`, which writes up to `bytes`, or fails with `NoSpace`.
    pub fn write<T>(&self, bytes: u64, write: impl FnOnce() -> Result<T>) -> Result<T> {
        self.bytes.set(self.bytes.get() + bytes);
        self.space.write(bytes, self.bytes().min(self.headroom), write)
    }

    /// The bytes so far, including a write that was refused.
    pub fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    /// The free space that the job needs to come this far.
    pub fn needed_bytes(&self) -> u64 {
        self.bytes() + self.bytes().min(self.headroom)
    }
}
