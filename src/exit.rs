//! Exits the process without running C++'s static destructors.
//!
//! RocksDB has background threads and global objects. When `main` returns, the C library destroys these objects while a thread may still
//! use them, which turns a clean shutdown into SIGABRT.

/// Ends the process at once. Call it when the log is on disk and every task that writes has ended. State that is
/// only in memory is rebuilt from the log at the next start.
pub fn leave(code: u8) -> ! {
    // Safety: `_exit` takes an integer, returns never, and touches no memory of ours.
    unsafe { libc::_exit(i32::from(code)) }
}
