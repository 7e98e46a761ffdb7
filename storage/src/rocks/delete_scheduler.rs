//! Turns on RocksDB's rate limit for deleting files, for which the crate `rocksdb` has no binding.
//!
//! A file system that is mounted with `discard` tells the disk about every block that it frees, and syncs of other files wait meanwhile
//! (<https://github.com/facebook/rocksdb/wiki/Slow-Deletion>).

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, Env, Options};

/// Makes a database rename its obsolete files to `*.trash`, and free them in the background, at most 64 MiB at a time. What is left when it
/// is closed is freed once it is open again.
pub(super) fn limit_deletions(options: &mut Options, bytes_per_second: i64) -> Result<(), rocksdb::Error> {
    let env = Env::new()?;
    // SAFETY: all pointers are of live objects. `options` gets its own reference to the manager, and the manager its own to the process's
    // file system and clock, so the handles may be destroyed.
    unsafe {
        let manager = ffi::rocksdb_sst_file_manager_create(env.as_raw_ptr());
        ffi::rocksdb_sst_file_manager_set_delete_rate_bytes_per_second(manager, bytes_per_second);
        // By default files are deleted at once while over a quarter of the database is trash, as it is after each purge of the log.
        ffi::rocksdb_sst_file_manager_set_max_trash_db_ratio(manager, f64::INFINITY);
        ffi::rocksdb_options_set_sst_file_manager(options.as_raw_ptr(), manager);
        ffi::rocksdb_sst_file_manager_destroy(manager);
    }
    Ok(())
}
