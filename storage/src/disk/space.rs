//! Measures the free space of a file system.

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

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
